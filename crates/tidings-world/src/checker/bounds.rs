//! What nodes send and what they keep: B1, B2, B3, B5, S9.

use std::time::Duration;

use tidings_core::{Body, Config, Generation, Gossiper, Message, Moment, Rumor, Version};

use super::{Checker, Promise};
use crate::node::{NodeIndex, SimNode};

/// How much a node began of late.
#[derive(Debug, Default)]
pub(super) struct SendRates {
    /// The exchanges of the present interval.
    exchanges: WindowedCounter,
    /// How many exchanges it has begun since all had come true.
    pub exchanges_since_convergence: u32,
    last_checked_at: Moment,
    /// The rumors of the present second, those of them that are of publications alone, and the requests for news.
    rumors: WindowedCounter,
    topic_rumors: WindowedCounter,
    rumor_requests: WindowedCounter,
    /// How often it told of publications alone at the cost of other news.
    misbudgeted_rumors: u32,
    /// The alarms of the present interval.
    evidence_broadcasts: WindowedCounter,
}

/// How often that may be: an owner of which there was other news goes on to be told of with that for a while. So does one
/// whose first publication was overwritten before it came, since nothing then says what it was.
const MAX_MISBUDGETED_RUMORS: u32 = 8;

impl SendRates {
    /// Counts a rumor that took the budget of others. Returns whether there were too many.
    fn record_misbudgeted_rumor(&mut self) -> bool {
        self.misbudgeted_rumors += 1;
        self.misbudgeted_rumors > MAX_MISBUDGETED_RUMORS
    }
}

/// How often something happened in the present span of time.
#[derive(Debug, Default)]
struct WindowedCounter {
    window_start: Moment,
    count: u32,
}

impl WindowedCounter {
    /// Counts one more at `now`. Returns how many there were since the present `span` began.
    fn increment(&mut self, now: Moment, span: Duration) -> u32 {
        if now.since(self.window_start) >= span {
            *self = Self { window_start: now, count: 0 };
        }
        self.count += 1;
        self.count
    }
}

/// How many alarms a node gives in an interval at most.
const MAX_BROADCASTS_PER_INTERVAL: u32 = 10;

/// How many exchanges a node may begin (B3).
#[derive(Debug, Clone, Copy)]
pub(super) struct ExchangeLimits {
    /// In a round.
    per_round: u32,
    /// Beside the rounds, from one round to the next: retries, repeated exchanges and repairs.
    between_rounds: u32,
}

impl ExchangeLimits {
    /// The limits for `config`, if `known` nodes are known.
    pub(super) fn from_config(config: &Config, known: usize) -> Self {
        let fanout = u32::try_from(config.fanout).unwrap_or(u32::MAX);
        // Retries of suspects. If several nodes do not answer, as many attempts to find out which nodes are there.
        let tried = u32::try_from(known.clamp(8, 64)).unwrap_or(u32::MAX);
        // The exchanges of the fan-out, one with an unreachable node, and one with a seed.
        Self { per_round: fanout.saturating_add(2), between_rounds: 2 * tried + 4 + 4 }
    }

    /// In an interval of the simulation, in which two rounds may lie.
    fn max_per_interval(self) -> u32 {
        2 * (self.per_round + self.between_rounds)
    }

    /// In `intervals` intervals of the calm, if the node's clock is a little too fast.
    pub(super) fn max_after_convergence(self, intervals: u32) -> u32 {
        self.per_round * (intervals + 2) + self.between_rounds
    }
}

/// How many messages a leaving node may send beside its rounds, until another node has confirmed the departure.
const MAX_LEAVE_MESSAGES: u32 = 48;
/// How many exchanges a node has under way at most.
const MAX_PENDING_EXCHANGES: usize = 256;
/// How many RUMORs one turn may send beyond the budget: to both sides of the ring, or to all neighbours.
const RUMOR_BURST_ALLOWANCE: u32 = 64;
/// How many streams a node has opened at most.
const MAX_OUTGOING_STREAMS: usize = 4;
/// How many streams a node serves at most.
const MAX_INCOMING_STREAMS: usize = 16;

impl Checker {
    /// A node sends a datagram of `len` bytes.
    pub(crate) fn on_datagram_sent(
        &mut self,
        now: Moment,
        place: NodeIndex,
        node: &SimNode,
        message: &Message,
        len: usize,
    ) {
        if len > node.config.datagram {
            let what = format_args!("sends a datagram of {len} bytes: {} are allowed", node.config.datagram);
            self.record_violation(Promise::B2, now, place, what);
        }
        self.check_sent_heartbeats(now, place, message);
        self.check_generation_saved(now, place, node, message);
        if matches!(&message.body, Body::Rumor(rumor) if !rumor.evidence.is_empty()) {
            self.check_evidence_broadcast_rate(now, place, node);
        } else if matches!(message.body, Body::Rumor(_) | Body::Ask(_)) {
            self.check_rumor_budgets(now, place, node, message);
        }
        if matches!(message.body, Body::Syn(_) | Body::Push(_)) {
            let interval = node.config.interval;
            let of_farewell = if self.node_record_mut(place).is_leaving { MAX_LEAVE_MESSAGES } else { 0 };
            let most = ExchangeLimits::from_config(&node.config, self.node_records.len()).max_per_interval()
                + of_farewell;
            let rate = &mut self.node_record_mut(place).send_rates;
            rate.exchanges_since_convergence += 1;
            let begun = rate.exchanges.increment(now, interval);
            if begun > most {
                let what = format_args!("begins {begun} exchanges in an interval: {most} are allowed");
                self.record_violation(Promise::B3, now, place, what);
            }
        }
    }

    /// B3: a node gives ten alarms in an interval at most. Each goes to eight nodes, or to the nodes on both sides of
    /// the ring.
    fn check_evidence_broadcast_rate(&mut self, now: Moment, place: NodeIndex, node: &SimNode) {
        let interval = node.config.interval;
        let each = (usize::BITS - self.node_records.len().leading_zeros()).max(8);
        let most = (2 * MAX_BROADCASTS_PER_INTERVAL + 1) * each;
        let told = self.node_record_mut(place).send_rates.evidence_broadcasts.increment(now, interval);
        if told > most {
            let what = format_args!("gives alarms {told} times in an interval: {most} are allowed");
            self.record_violation(Promise::B3, now, place, what);
        }
    }

    /// B3: RUMORs and ASKs keep to their budgets. A quarter of a second of each may be spent in advance. Some RUMORs are
    /// answers. News of publications alone has budgets of its own.
    fn check_rumor_budgets(&mut self, now: Moment, place: NodeIndex, node: &SimNode, message: &Message) {
        let others = node.config.rumor_datagrams;
        let topics = node.config.topic_datagrams;
        let rate = &mut self.node_record_mut(place).send_rates;
        let (window, budget) = if let Body::Rumor(rumor) = &message.body {
            let of_topics = (&mut rate.topic_rumors, 2 * topics);
            if rumor.is_of_topics { of_topics } else { (&mut rate.rumors, 2 * others) }
        } else {
            (&mut rate.rumor_requests, others + topics)
        };
        let told = window.increment(now, Duration::from_secs(1));
        let most = budget * 5 / 4 + RUMOR_BURST_ALLOWANCE;
        if told > most {
            let what = format_args!("tells or asks for {told} rumors in a second: {most} are allowed");
            self.record_violation(Promise::B3, now, place, what);
        } else if let Body::Rumor(rumor) = &message.body
            && !rumor.is_of_topics
            && message.exchange != 0
            && self.carries_only_publications(now, place, rumor)
            && self.node_record_mut(place).send_rates.record_misbudgeted_rumor()
        {
            let what = format_args!("tells of publications at the cost of other news");
            self.record_violation(Promise::B3, now, place, what);
        }
    }

    /// Notes whether a node did more than publish since it was in the life and at the version `before`.
    pub(super) fn record_own_update(
        &mut self,
        now: Moment,
        place: NodeIndex,
        before: (Option<Generation>, Version),
    ) {
        let view = self.node_record_mut(place);
        let now_at = (view.own_heartbeat.map(|own| own.generation), view.own_max_version);
        let Some(me) = view.node_id.filter(|_| now_at != before) else { return };
        let life = now_at.0.and_then(|life| self.owner_history(me)?.incarnations.get(&life));
        let published = life.is_some_and(|life| life.has_only_publications_between(before.1, now_at.1));
        let is_other = now_at.0 != before.0 || !published;
        let seen = self.node_record_mut(place).observed_members.entry(me).or_default();
        let at = if is_other { &mut seen.last_other_update_at } else { &mut seen.last_publication_at };
        *at = Some(now);
    }

    /// Whether a node learned publications of all the owners in `rumor`, and nothing else, for as long as news is hot.
    fn carries_only_publications(&mut self, now: Moment, place: NodeIndex, rumor: &Rumor) -> bool {
        // That a node was forgotten is other news, too.
        if rumor.lines.iter().any(|line| line.max.0 >= 1 << 63) {
            return false;
        }
        let view = self.node_record_mut(place);
        let told = rumor.lines.iter().map(|line| line.id);
        let mut owners: Vec<_> = told.chain(rumor.deltas.iter().map(|delta| delta.owner)).collect();
        owners.extend(view.node_id.filter(|_| owners.is_empty()));
        // News is hot for four intervals, and waits while a node sleeps.
        let hot = (10 * view.interval).max(Duration::from_secs(3));
        if view.last_stalled_at.is_some_and(|at| now.since(at) <= hot) {
            return false;
        }
        owners.iter().all(|id| {
            let Some(seen) = view.observed_members.get(id) else { return false };
            let is_hot = |at: Moment| now.since(at) <= hot;
            seen.last_publication_at.is_some_and(is_hot)
                && seen.last_other_update_at.is_some_and(|at| !is_hot(at))
        })
    }

    /// A node sends a message of `len` bytes on a stream.
    pub(crate) fn on_frame_sent(
        &mut self,
        now: Moment,
        place: NodeIndex,
        node: &SimNode,
        message: &Message,
        len: usize,
    ) {
        let most = node.config.max_stream_message_len();
        if len > most {
            let what = format_args!("sends {len} bytes in a frame: {most} are allowed");
            self.record_violation(Promise::B2, now, place, what);
        }
        self.check_generation_saved(now, place, node, message);
    }

    /// S9: a generation is saved before it is told.
    fn check_generation_saved(&mut self, now: Moment, place: NodeIndex, node: &SimNode, message: &Message) {
        if !node.config.durable {
            return;
        }
        let generation = message.sender.head.generation;
        let told = &mut self.node_record_mut(place).highest_sent_generation;
        *told = (*told).max(generation);
        let saved = node.disk.as_ref().map(|saved| saved.generation).unwrap_or_default();
        if generation > saved {
            let what = format_args!("tells generation {generation}, and {saved} is on its disk");
            self.record_violation(Promise::S9, now, place, what);
        }
    }

    /// B1, B5: what a node keeps is within its bounds.
    pub(super) fn check_memory_bounds(
        &mut self,
        now: Moment,
        place: NodeIndex,
        node: &SimNode,
        core: &Gossiper,
    ) {
        let view = self.node_record_mut(place);
        let interval = view.interval;
        if now.since(view.send_rates.last_checked_at) < interval / 2 {
            return;
        }
        view.send_rates.last_checked_at = now;
        self.check_propagation_deadlines(now);
        let view = self.node_record_mut(place);
        let kept = 12 * interval.max(Duration::from_millis(100));
        let rested =
            view.paused_at.is_none() && view.last_stalled_at.is_none_or(|at| now.since(at) > 2 * kept);
        let load = core.bookkeeping_stats(node.local_moment(now));
        let known = core.node_ids().len();
        let most = node.config.max_nodes;
        if known > most {
            self.record_violation(
                Promise::B1,
                now,
                place,
                format_args!("knows {known} nodes: {most} are allowed"),
            );
        }
        if load.certificates > most {
            let what = format_args!("keeps {} certificates: {most} are allowed", load.certificates);
            self.record_violation(Promise::B1, now, place, what);
        }
        if load.recent > known + load.certificates {
            let what = format_args!("keeps {} changes of {known} nodes", load.recent);
            self.record_violation(Promise::B1, now, place, what);
        }
        let is_old = rested && load.oldest_exchange > kept;
        if load.exchanges > MAX_PENDING_EXCHANGES || is_old {
            let what = format_args!(
                "keeps {} exchanges, one of them for {:?}",
                load.exchanges, load.oldest_exchange
            );
            self.record_violation(Promise::B5, now, place, what);
        }
        if load.fetching > MAX_OUTGOING_STREAMS || load.serving > MAX_INCOMING_STREAMS || load.queued > 0 {
            self.record_violation(Promise::B5, now, place, format_args!("keeps {load:?}"));
        }
        if load.accused > known || load.acquitted > known {
            self.record_violation(Promise::B5, now, place, format_args!("keeps {load:?} of {known} nodes"));
        }
    }

    /// All has come true. From now on, only rounds begin exchanges.
    pub(super) fn reset_exchange_counts(&mut self) {
        self.node_records.iter_mut().for_each(|view| view.send_rates.exchanges_since_convergence = 0);
    }

    /// B3: in the calm, a node begins the exchanges of its rounds, and few others.
    pub(super) fn check_idle_exchange_rate(&mut self, now: Moment, place: NodeIndex, most: u32) {
        let begun = self.node_record_mut(place).send_rates.exchanges_since_convergence;
        if begun > most {
            let what = format_args!("begins {begun} exchanges in the calm: {most} are allowed");
            self.record_violation(Promise::B3, now, place, what);
        }
    }
}
