//! Rumors: hot owners, whose news this node still has to spread; and owners whose news it was offered and waits for.
//!
//! Rumors are for speed alone. If one is lost, or dropped because there are too many, anti-entropy finds the news.

pub(crate) mod ring;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use crate::types::config::Config;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeId;
use crate::types::time::Moment;
use crate::types::version::Version;

/// How many owners are hot at most, and how many are waited for.
const MOST: usize = 1_024;
/// How many nodes are remembered that have the news of a hot owner.
const KNOWERS: usize = 16;
/// How many nodes are remembered that offered news which this one waits for.
const OFFERERS: usize = 4;
/// How much of a second's budget may be spent at once.
const BURST: Duration = Duration::from_millis(250);

/// The least time from one relay of news to the next, and the most that it becomes while the rate is high and all nodes
/// are near.
pub(crate) const RELAY: Duration = Duration::from_millis(5);
pub(crate) const LONGEST_RELAY: Duration = Duration::from_millis(40);

/// Owners to ask for, by the node to ask.
type Asks = BTreeMap<(Offerer, Subject), Vec<NodeId>>;

/// What news is about. Publications have a budget of their own, so that they never delay other news.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// Nodes and their keys.
    State,
    /// Publications alone.
    Topics,
}

/// The rumors of one node.
///
/// Invariants: `turns` has the owners in `wanted`, each at its `next`. No owner is hot in both lanes.
#[derive(Debug)]
pub(crate) struct Rumors {
    state: Lane,
    topics: Lane,
    wanted: BTreeMap<NodeId, Wanted>,
    turns: BTreeSet<(Moment, NodeId)>,
}

/// The rumors about one [`Subject`].
#[derive(Debug)]
pub(crate) struct Lane {
    hot: BTreeMap<NodeId, Hot>,
    /// When news was last told, and when the news of hot owners is told next.
    told: Moment,
    due: Moment,
    /// How long news waits for more after some was told. It grows while there is always more.
    relay: Duration,
    /// The budget of rumors, and the budget of requests and answers.
    offers: Budget,
    answers: Budget,
}

/// An owner whose news has to be spread.
#[derive(Debug, Clone)]
pub(crate) struct Hot {
    /// The version at which nodes most likely are that have not heard the news. That is the `max_version` before, or
    /// zero if the owner was unknown.
    pub since: Version,
    /// When it became hot.
    pub born: Moment,
    /// Some nodes that have the news already.
    pub knowers: Vec<NodeId>,
    /// How often the news was told, and how many of the random nodes that it was told to had it already.
    pub pushes: u32,
    pub misses: u32,
}

/// An owner whose news was offered to this node.
#[derive(Debug, Clone)]
struct Wanted {
    subject: Subject,
    /// The digest entry of the best offer.
    target: DigestEntry,
    /// The nodes that offered it, which are asked in turn.
    offerers: Vec<Offerer>,
    /// How often a node was asked, and when the next one is.
    asks: u32,
    next: Moment,
}

/// A node that offered news.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Offerer {
    pub address: SocketAddr,
    /// The number of its offer. In a request, it shows that this node is at its address.
    pub number: u32,
    /// Whether the node is known to be at its address. A node that has not shown that is asked once.
    pub is_there: bool,
}

impl Lane {
    fn new(datagrams: u32, bytes: u32) -> Self {
        Self {
            hot: BTreeMap::new(),
            told: Moment::default(),
            due: Moment::NEVER,
            relay: RELAY,
            offers: Budget::new(datagrams, bytes),
            answers: Budget::new(datagrams, bytes),
        }
    }

    /// The owners that are hot.
    pub(crate) fn hot(&self) -> &BTreeMap<NodeId, Hot> {
        &self.hot
    }

    /// When news is told next.
    pub(crate) fn due(&self) -> Moment {
        if self.hot.is_empty() { Moment::NEVER } else { self.due }
    }

    /// Tells the news of hot owners at `due`.
    pub(crate) fn tell_at(&mut self, due: Moment) {
        self.due = due;
    }

    /// When more news may be told at the earliest, which is `least` after the last time.
    pub(crate) fn free_at(&self, least: Duration) -> Moment {
        self.told + self.relay.max(least)
    }

    /// The news of hot owners is told at `now`. If there always is some as soon as it may be told, more is told at a
    /// time, and so in fewer datagrams. News waits up to `longest` for that.
    pub(crate) fn tell(&mut self, now: Moment, longest: Duration) {
        let pause = now.since(self.told);
        if pause < 2 * self.relay {
            self.relay = (self.relay * 5 / 4).min(longest);
        } else if pause > 4 * self.relay {
            self.relay = RELAY;
        }
        self.told = now;
    }

    /// Lets news wait for more for `least` from now on, but not longer than `most`.
    pub(crate) fn slow_down(&mut self, least: Duration, most: Duration) {
        self.relay = self.relay.max(least.min(most));
    }

    /// The budget of rumors.
    pub(crate) fn offers(&mut self) -> &mut Budget {
        &mut self.offers
    }

    /// The budget of requests and answers.
    pub(crate) fn answers(&mut self) -> &mut Budget {
        &mut self.answers
    }
}

impl Rumors {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            state: Lane::new(config.rumor_datagrams, config.rumor_bytes),
            topics: Lane::new(config.topic_datagrams, config.topic_rate),
            wanted: BTreeMap::new(),
            turns: BTreeSet::new(),
        }
    }

    /// Halves the budgets of rumors so many times, until the next call. Requests and answers keep theirs: they follow
    /// from rumors.
    pub(crate) fn halve(&mut self, times: u32) {
        self.state.offers.halved = times;
        self.topics.offers.halved = times;
    }

    /// The rumors about `subject`.
    pub(crate) fn about(&mut self, subject: Subject) -> &mut Lane {
        match subject {
            Subject::State => &mut self.state,
            Subject::Topics => &mut self.topics,
        }
    }

    /// There is news of `id`, from version `since` on, to be told by `due`. The node `from` has it.
    pub(crate) fn heat(
        &mut self,
        subject: Subject,
        id: NodeId,
        mut since: Version,
        from: Option<NodeId>,
        now: Moment,
        due: Moment,
    ) {
        // Whatever is told of an owner is told in the order of its versions. So what it published goes with other news.
        let subject = if self.state.hot.contains_key(&id) { Subject::State } else { subject };
        if subject == Subject::State
            && let Some(published) = self.topics.hot.remove(&id)
        {
            since = since.min(published.since);
        }
        let lane = self.about(subject);
        if lane.hot.len() >= MOST && !lane.hot.contains_key(&id) {
            return;
        }
        // If nothing is hot, the old `due` was for news that has been told.
        lane.due = lane.due().min(due);
        let new = || Hot { since, born: now, knowers: Vec::new(), pushes: 0, misses: 0 };
        let hot = lane.hot.entry(id).or_insert_with(new);
        hot.since = hot.since.min(since);
        hot.pushes = 0;
        hot.misses = 0;
        hot.knowers.clear();
        hot.knowers.extend(from);
    }

    /// `who` has as much of `id` as this node does. Returns the owner, if it is hot.
    pub(crate) fn knows(&mut self, id: NodeId, who: NodeId) -> Option<&mut Hot> {
        let hot = self.hot_mut(id)?;
        if hot.knowers.len() < KNOWERS && !hot.knowers.contains(&who) {
            hot.knowers.push(who);
        }
        Some(hot)
    }

    /// A hot owner.
    pub(crate) fn hot(&self, id: NodeId) -> Option<&Hot> {
        self.state.hot.get(&id).or_else(|| self.topics.hot.get(&id))
    }

    /// A hot owner, to be changed.
    pub(crate) fn hot_mut(&mut self, id: NodeId) -> Option<&mut Hot> {
        self.state.hot.get_mut(&id).or_else(|| self.topics.hot.get_mut(&id))
    }

    /// `id` is no longer hot: its news was told, or it is too late for that.
    pub(crate) fn cool(&mut self, id: NodeId) {
        self.state.hot.remove(&id);
        self.topics.hot.remove(&id);
    }

    /// Drops owners that became hot before `then`. By now, anti-entropy spreads their news.
    pub(crate) fn expire(&mut self, then: Moment) {
        self.state.hot.retain(|_, hot| hot.born >= then);
        self.topics.hot.retain(|_, hot| hot.born >= then);
    }

    /// A node offers `line`, of which this one has less. Returns whether to ask for it now, which is so if no other
    /// node was asked lately. The next node is asked at `next`.
    pub(crate) fn want(&mut self, subject: Subject, line: &DigestEntry, from: Offerer, next: Moment) -> bool {
        if let Some(wanted) = self.wanted.get_mut(&line.id) {
            if subject == Subject::State {
                wanted.subject = subject;
            }
            if wanted.target.known() < line.known() {
                wanted.target = *line;
                wanted.offerers.clear();
            }
            if wanted.offerers.len() < OFFERERS && !wanted.offerers.iter().any(|o| o.address == from.address)
            {
                wanted.offerers.push(from);
            }
            return false;
        }
        if self.wanted.len() >= MOST {
            return false;
        }
        self.wanted.insert(line.id, Wanted { subject, target: *line, offerers: vec![from], asks: 1, next });
        self.turns.insert((next, line.id));
        true
    }

    /// Whether this node waits for news of `id` that was offered with this `number`.
    pub(crate) fn is_offered(&self, id: NodeId, number: u32) -> bool {
        let offerers = self.wanted.get(&id).map_or(&[][..], |wanted| &wanted.offerers);
        offerers.iter().any(|offerer| offerer.number == number)
    }

    /// Whether this node waits for news of `id`.
    pub(crate) fn is_wanted(&self, id: NodeId) -> bool {
        self.wanted.contains_key(&id)
    }

    /// This node is at `line` now. If more was offered, it asks for the rest at `next`.
    pub(crate) fn learned(&mut self, line: &DigestEntry, next: Moment) {
        let Some(wanted) = self.wanted.get_mut(&line.id) else { return };
        if wanted.target.known() <= line.known() {
            self.forget(line.id);
        } else {
            self.turns.remove(&(wanted.next, line.id));
            self.turns.insert((next, line.id));
            wanted.next = next;
        }
    }

    /// The owners to ask for by `now`, and the nodes to ask, in turn. Each owner is asked for again after `wait`, and a
    /// quarter more every time. Owners that were asked for `most` times are given up.
    pub(crate) fn asks(&mut self, now: Moment, wait: Duration, most: u32) -> Asks {
        let mut due = Vec::new();
        while self.turns.first().is_some_and(|(next, _)| *next <= now) {
            due.extend(self.turns.pop_first().map(|(_, id)| id));
        }
        due.sort_unstable();
        let mut asks = Asks::new();
        for id in due {
            let Some(wanted) = self.wanted.get_mut(&id) else { continue };
            wanted.offerers.retain(|offerer| offerer.is_there);
            if wanted.asks >= most || wanted.offerers.is_empty() {
                self.wanted.remove(&id);
                continue;
            }
            wanted.offerers.rotate_left(1);
            asks.entry((wanted.offerers[0], wanted.subject)).or_default().push(id);
            wanted.next = now + wait + wait * wanted.asks / 4;
            self.turns.insert((wanted.next, id));
            wanted.asks += 1;
        }
        asks
    }

    /// When the next step is due.
    pub(crate) fn next_due(&self) -> Moment {
        let due = self.state.due().min(self.topics.due());
        self.turns.first().map_or(due, |(next, _)| due.min(*next))
    }

    /// How many owners are hot, and how many are waited for.
    pub(crate) fn len(&self) -> (usize, usize) {
        (self.state.hot.len() + self.topics.hot.len(), self.wanted.len())
    }

    /// `id` is no longer waited for: its news comes another way, or is not taken.
    pub(crate) fn forget(&mut self, id: NodeId) {
        if let Some(wanted) = self.wanted.remove(&id) {
            self.turns.remove(&(wanted.next, id));
        }
    }
}

/// How many datagrams, and how many bytes, may be sent in a second. Each datagram takes its part of the second, and a
/// quarter of a second may be taken in advance.
#[derive(Debug)]
pub(crate) struct Budget {
    of_datagram: Duration,
    of_byte: Duration,
    /// How often the budget is halved for now.
    halved: u32,
    /// Until when all time is taken.
    taken: Moment,
}

impl Budget {
    fn new(datagrams: u32, bytes: u32) -> Self {
        let part = |count: u32| Duration::from_secs(1) / count.max(1);
        Self { of_datagram: part(datagrams), of_byte: part(bytes), halved: 0, taken: Moment::default() }
    }

    /// When the next datagram may be sent.
    pub(crate) fn free_at(&self) -> Moment {
        self.taken - BURST
    }

    /// Whether a datagram of `len` bytes may be sent at `now`. If so, it counts as sent.
    pub(crate) fn pays(&mut self, now: Moment, len: usize) -> bool {
        let is_free = self.free_at() <= now;
        if is_free {
            self.spend(now, len);
        }
        is_free
    }

    /// A datagram of `len` bytes is sent at `now`.
    pub(crate) fn spend(&mut self, now: Moment, len: usize) {
        let bytes = u32::try_from(len).unwrap_or(u32::MAX);
        if flaw!(Spendthrift) {
            return;
        }
        let taken = self.taken.max(now) + self.of_datagram.max(self.of_byte * bytes) * (1 << self.halved);
        // Alarms are sent without asking, and must not silence all else for long.
        self.taken = taken.min(now + 4 * BURST * (1 << self.halved.min(4)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::version::Generation;

    const WAIT: Duration = Duration::from_millis(15);

    fn rumors() -> Rumors {
        Rumors::new(&Config { rumor_datagrams: 100, rumor_bytes: 50_000, ..Config::new("test") })
    }

    fn offerer(port: u16) -> Offerer {
        Offerer { address: ([10, 0, 0, 1], port).into(), number: port.into(), is_there: true }
    }

    fn line(max: u64) -> DigestEntry {
        DigestEntry { id: NodeId(1), generation: Generation(1), max: Version(max) }
    }

    fn at(millis: u64) -> Moment {
        Moment::default() + Duration::from_millis(millis)
    }

    #[test]
    fn those_who_offer_are_asked_in_turn_until_it_is_given_up() {
        let mut rumors = rumors();
        assert!(rumors.want(Subject::State, &line(2), offerer(1), at(15)));
        assert!(!rumors.want(Subject::State, &line(2), offerer(2), at(16)));
        assert!(rumors.asks(at(14), WAIT, 3).is_empty());
        for (now, asked) in [(15, 2), (34, 1)] {
            let asks = rumors.asks(at(now), WAIT, 3);
            assert_eq!(asks, BTreeMap::from([((offerer(asked), Subject::State), vec![NodeId(1)])]));
        }
        assert!(rumors.asks(at(57), WAIT, 3).is_empty());
        assert!(!rumors.is_wanted(NodeId(1)), "it is given up");
        assert_eq!(rumors.next_due(), Moment::NEVER);
    }

    #[test]
    fn what_came_is_waited_for_no_longer_and_the_rest_of_it_is_asked_for() {
        let mut rumors = rumors();
        rumors.want(Subject::State, &line(5), offerer(1), at(15));
        rumors.learned(&line(4), at(7));
        assert_eq!(rumors.next_due(), at(7));
        rumors.learned(&line(5), at(8));
        assert!(!rumors.is_wanted(NodeId(1)));
        assert_eq!(rumors.next_due(), Moment::NEVER);
    }

    #[test]
    fn a_second_has_room_for_so_many_datagrams_and_so_many_bytes() {
        for (len, count) in [(1, 100), (1_000, 50)] {
            let mut budget = rumors().state.offers;
            let mut sent = 0;
            for now in 0..4_000 {
                while budget.free_at() <= at(now) {
                    budget.spend(at(now), len);
                    sent += 1;
                }
            }
            let in_advance = count / 4 + 1;
            assert!((4 * count..=4 * count + in_advance).contains(&sent), "{sent} of {len} bytes");
        }
    }

    #[test]
    fn everything_is_bounded() {
        let mut rumors = rumors();
        for id in 0..10_000 {
            rumors.heat(Subject::State, NodeId(id), Version(0), None, at(0), at(0));
            rumors.want(Subject::State, &DigestEntry { id: NodeId(id), ..line(1) }, offerer(1), at(1));
            rumors.knows(NodeId(1), NodeId(id));
        }
        assert_eq!(rumors.len(), (MOST, MOST));
        assert_eq!(rumors.hot(NodeId(1)).unwrap().knowers.len(), KNOWERS);
    }
}
