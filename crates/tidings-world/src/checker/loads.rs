//! What nodes send and what they keep: B1, B2, B3, B5, S9.

use std::time::Duration;

use tidings_core::{Body, Config, Generation, Gossiper, Message, Moment, Rumor, Version};

use super::{Checker, Promise};
use crate::node::{Place, SimNode};

/// How much a node began of late.
#[derive(Debug, Default)]
pub(super) struct Rate {
    /// The exchanges of the present interval.
    begun: Window,
    /// How many exchanges it has begun since all had come true.
    pub in_calm: u32,
    looked_at: Moment,
    /// The rumors of the present second, those of them that are of publications alone, and the requests for news.
    rumors: Window,
    of_topics: Window,
    asks: Window,
    /// How often it told of publications alone at the cost of other news.
    misplaced: u32,
    /// The alarms of the present interval.
    alarms: Window,
}

/// How often that may be: an owner of which there was other news goes on to be told of with that for a while. So does one
/// whose first publication was overwritten before it came, since nothing then says what it was.
const MISPLACED: u32 = 8;

impl Rate {
    /// Counts a rumor that took the budget of others. Returns whether there were too many.
    fn misplaces(&mut self) -> bool {
        self.misplaced += 1;
        self.misplaced > MISPLACED
    }
}

/// How often something happened in the present span of time.
#[derive(Debug, Default)]
struct Window {
    since: Moment,
    count: u32,
}

impl Window {
    /// Counts one more at `now`. Returns how many there were since the present `span` began.
    fn add(&mut self, now: Moment, span: Duration) -> u32 {
        if now.since(self.since) >= span {
            *self = Self { since: now, count: 0 };
        }
        self.count += 1;
        self.count
    }
}

/// How many alarms a node gives in an interval at most.
const ALARMS: u32 = 10;

/// How many exchanges a node may begin (B3).
#[derive(Debug, Clone, Copy)]
pub(super) struct Most {
    /// In a round.
    round: u32,
    /// Beside the rounds, from one round to the next: retries, repeated exchanges and repairs.
    beside: u32,
}

impl Most {
    /// The limits for `config`, if `known` nodes are known.
    pub(super) fn of(config: &Config, known: usize) -> Self {
        let fanout = u32::try_from(config.fanout).unwrap_or(u32::MAX);
        // Retries of suspects. If several nodes do not answer, as many attempts to find out which nodes are there.
        let tried = u32::try_from(known.clamp(8, 64)).unwrap_or(u32::MAX);
        // The exchanges of the fan-out, one with an unreachable node, and one with a seed.
        Self { round: fanout.saturating_add(2), beside: 2 * tried + 4 + 4 }
    }

    /// In an interval of the simulation, in which two rounds may lie.
    fn in_an_interval(self) -> u32 {
        2 * (self.round + self.beside)
    }

    /// In `intervals` intervals of the calm, if the node's clock is a little too fast.
    pub(super) fn in_calm(self, intervals: u32) -> u32 {
        self.round * (intervals + 2) + self.beside
    }
}

/// How many messages a leaving node may send beside its rounds, until another node has confirmed the departure.
const FAREWELL: u32 = 48;
/// How many exchanges a node has under way at most.
const EXCHANGES: usize = 256;
/// How many RUMORs one turn may send beyond the budget: to both sides of the ring, or to all neighbours.
const TURN: u32 = 64;
/// How many streams a node has opened at most.
const FETCHING: usize = 4;
/// How many streams a node serves at most.
const SERVING: usize = 16;

impl Checker {
    /// A node sends a datagram of `len` bytes.
    pub(crate) fn sends(&mut self, now: Moment, place: Place, node: &SimNode, message: &Message, len: usize) {
        if len > node.config.datagram {
            let what = format_args!("sends a datagram of {len} bytes: {} are allowed", node.config.datagram);
            self.break_promise(Promise::B2, now, place, what);
        }
        self.look_at_heads(now, place, message);
        self.look_at_saved(now, place, node, message);
        if matches!(&message.body, Body::Rumor(rumor) if !rumor.evidence.is_empty()) {
            self.look_at_alarms(now, place, node);
        } else if matches!(message.body, Body::Rumor(_) | Body::Ask(_)) {
            self.look_at_rumors(now, place, node, message);
        }
        if matches!(message.body, Body::Syn(_) | Body::Push(_)) {
            let interval = node.config.interval;
            let of_farewell = if self.view(place).is_leaving { FAREWELL } else { 0 };
            let most = Most::of(&node.config, self.views.len()).in_an_interval() + of_farewell;
            let rate = &mut self.view(place).rate;
            rate.in_calm += 1;
            let begun = rate.begun.add(now, interval);
            if begun > most {
                let what = format_args!("begins {begun} exchanges in an interval: {most} are allowed");
                self.break_promise(Promise::B3, now, place, what);
            }
        }
    }

    /// B3: a node gives ten alarms in an interval at most. Each goes to eight nodes, or to the nodes on both sides of
    /// the ring.
    fn look_at_alarms(&mut self, now: Moment, place: Place, node: &SimNode) {
        let interval = node.config.interval;
        let each = (usize::BITS - self.views.len().leading_zeros()).max(8);
        let most = (2 * ALARMS + 1) * each;
        let told = self.view(place).rate.alarms.add(now, interval);
        if told > most {
            let what = format_args!("gives alarms {told} times in an interval: {most} are allowed");
            self.break_promise(Promise::B3, now, place, what);
        }
    }

    /// B3: RUMORs and ASKs keep to their budgets. A quarter of a second of each may be spent in advance. Some RUMORs are
    /// answers. News of publications alone has budgets of its own.
    fn look_at_rumors(&mut self, now: Moment, place: Place, node: &SimNode, message: &Message) {
        let others = node.config.rumor_datagrams;
        let topics = node.config.topic_datagrams;
        let rate = &mut self.view(place).rate;
        let (window, budget) = if let Body::Rumor(rumor) = &message.body {
            let of_topics = (&mut rate.of_topics, 2 * topics);
            if rumor.is_of_topics { of_topics } else { (&mut rate.rumors, 2 * others) }
        } else {
            (&mut rate.asks, others + topics)
        };
        let told = window.add(now, Duration::from_secs(1));
        let most = budget * 5 / 4 + TURN;
        if told > most {
            let what = format_args!("tells or asks for {told} rumors in a second: {most} are allowed");
            self.break_promise(Promise::B3, now, place, what);
        } else if let Body::Rumor(rumor) = &message.body
            && !rumor.is_of_topics
            && message.exchange != 0
            && self.tells_of_topics_alone(now, place, rumor)
            && self.view(place).rate.misplaces()
        {
            let what = format_args!("tells of publications at the cost of other news");
            self.break_promise(Promise::B3, now, place, what);
        }
    }

    /// Notes whether a node did more than publish since it was in the life and at the version `before`.
    pub(super) fn look_at_own_news(
        &mut self,
        now: Moment,
        place: Place,
        before: (Option<Generation>, Version),
    ) {
        let view = self.view(place);
        let now_at = (view.own.map(|own| own.generation), view.own_max);
        let Some(me) = view.me.filter(|_| now_at != before) else { return };
        let life = now_at.0.and_then(|life| self.ghost(me)?.lives.get(&life));
        let published = life.is_some_and(|life| life.published_all(before.1, now_at.1));
        let is_other = now_at.0 != before.0 || !published;
        let seen = self.view(place).seen.entry(me).or_default();
        let at = if is_other { &mut seen.other_news_at } else { &mut seen.published_at };
        *at = Some(now);
    }

    /// Whether a node learned publications of all the owners in `rumor`, and nothing else, for as long as news is hot.
    fn tells_of_topics_alone(&mut self, now: Moment, place: Place, rumor: &Rumor) -> bool {
        // That a node was forgotten is other news, too.
        if rumor.lines.iter().any(|line| line.max.0 >= 1 << 63) {
            return false;
        }
        let view = self.view(place);
        let told = rumor.lines.iter().map(|line| line.id);
        let mut owners: Vec<_> = told.chain(rumor.deltas.iter().map(|delta| delta.owner)).collect();
        owners.extend(view.me.filter(|_| owners.is_empty()));
        // News is hot for four intervals, and waits while a node sleeps.
        let hot = (10 * view.interval).max(Duration::from_secs(3));
        if view.slept_at.is_some_and(|at| now.since(at) <= hot) {
            return false;
        }
        owners.iter().all(|id| {
            let Some(seen) = view.seen.get(id) else { return false };
            let is_hot = |at: Moment| now.since(at) <= hot;
            seen.published_at.is_some_and(is_hot) && seen.other_news_at.is_some_and(|at| !is_hot(at))
        })
    }

    /// A node sends a message of `len` bytes on a stream.
    pub(crate) fn sends_frame(
        &mut self,
        now: Moment,
        place: Place,
        node: &SimNode,
        message: &Message,
        len: usize,
    ) {
        let most = node.config.longest_message();
        if len > most {
            let what = format_args!("sends {len} bytes in a frame: {most} are allowed");
            self.break_promise(Promise::B2, now, place, what);
        }
        self.look_at_saved(now, place, node, message);
    }

    /// S9: a generation is saved before it is told.
    fn look_at_saved(&mut self, now: Moment, place: Place, node: &SimNode, message: &Message) {
        if !node.config.durable {
            return;
        }
        let generation = message.sender.head.generation;
        let told = &mut self.view(place).told;
        *told = (*told).max(generation);
        let saved = node.disk.as_ref().map(|saved| saved.generation).unwrap_or_default();
        if generation > saved {
            let what = format_args!("tells generation {generation}, and {saved} is on its disk");
            self.break_promise(Promise::S9, now, place, what);
        }
    }

    /// B1, B5: what a node keeps is within its bounds.
    pub(super) fn look_at_load(&mut self, now: Moment, place: Place, node: &SimNode, core: &Gossiper) {
        let view = self.view(place);
        let interval = view.interval;
        if now.since(view.rate.looked_at) < interval / 2 {
            return;
        }
        view.rate.looked_at = now;
        self.look_at_urgent(now);
        let view = self.view(place);
        let kept = 12 * interval.max(Duration::from_millis(100));
        let rested = view.paused_at.is_none() && view.slept_at.is_none_or(|at| now.since(at) > 2 * kept);
        let load = core.load(node.moment(now));
        let known = core.ids().len();
        let most = node.config.max_nodes;
        if known > most {
            self.break_promise(
                Promise::B1,
                now,
                place,
                format_args!("knows {known} nodes: {most} are allowed"),
            );
        }
        if load.certificates > most {
            let what = format_args!("keeps {} certificates: {most} are allowed", load.certificates);
            self.break_promise(Promise::B1, now, place, what);
        }
        if load.recent > known + load.certificates {
            let what = format_args!("keeps {} changes of {known} nodes", load.recent);
            self.break_promise(Promise::B1, now, place, what);
        }
        let is_old = rested && load.oldest_exchange > kept;
        if load.exchanges > EXCHANGES || is_old {
            let what = format_args!(
                "keeps {} exchanges, one of them for {:?}",
                load.exchanges, load.oldest_exchange
            );
            self.break_promise(Promise::B5, now, place, what);
        }
        if load.fetching > FETCHING || load.serving > SERVING || load.queued > 0 {
            self.break_promise(Promise::B5, now, place, format_args!("keeps {load:?}"));
        }
        if load.accused > known || load.acquitted > known {
            self.break_promise(Promise::B5, now, place, format_args!("keeps {load:?} of {known} nodes"));
        }
    }

    /// All has come true. From now on, only rounds begin exchanges.
    pub(super) fn forget_rates(&mut self) {
        self.views.iter_mut().for_each(|view| view.rate.in_calm = 0);
    }

    /// B3: in the calm, a node begins the exchanges of its rounds, and few others.
    pub(super) fn look_at_rate(&mut self, now: Moment, place: Place, most: u32) {
        let begun = self.view(place).rate.in_calm;
        if begun > most {
            let what = format_args!("begins {begun} exchanges in the calm: {most} are allowed");
            self.break_promise(Promise::B3, now, place, what);
        }
    }
}
