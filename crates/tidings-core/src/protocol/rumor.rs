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
const MAX_TRACKED_OWNERS: usize = 1_024;
/// How many nodes are remembered that have the news of a hot owner.
const MAX_INFORMED_PEERS: usize = 16;
/// How many nodes are remembered that offered news which this one waits for.
const MAX_OFFERERS: usize = 4;
/// How much of a second's budget may be spent at once.
const BURST_WINDOW: Duration = Duration::from_millis(250);

/// The least time from one relay of news to the next, and the most that it becomes while the rate is high and all nodes
/// are near.
pub(crate) const MIN_RELAY_DELAY: Duration = Duration::from_millis(5);
pub(crate) const MAX_RELAY_DELAY: Duration = Duration::from_millis(40);

/// Owners to ask for, by the node to ask.
type RequestsByOfferer = BTreeMap<(Offerer, RumorClass), Vec<NodeId>>;

/// What news is about. Publications have a budget of their own, so that they never delay other news.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RumorClass {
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
    state_queue: RumorQueue,
    topic_queue: RumorQueue,
    awaited_updates: BTreeMap<NodeId, AwaitedUpdate>,
    request_schedule: BTreeSet<(Moment, NodeId)>,
}

/// The rumors about one [`RumorClass`].
#[derive(Debug)]
pub(crate) struct RumorQueue {
    hot_rumors: BTreeMap<NodeId, HotRumor>,
    /// When news was last told, and when the news of hot owners is told next.
    last_sent_at: Moment,
    next_send_at: Moment,
    /// How long news waits for more after some was told. It grows while there is always more.
    relay_delay: Duration,
    /// The budget of rumors, and the budget of requests and answers.
    offer_budget: SendBudget,
    request_budget: SendBudget,
}

/// An owner whose news has to be spread.
#[derive(Debug, Clone)]
pub(crate) struct HotRumor {
    /// The version at which nodes most likely are that have not heard the news. That is the `max_version` before, or
    /// zero if the owner was unknown.
    pub base_version: Version,
    /// When it became hot.
    pub queued_at: Moment,
    /// Some nodes that have the news already.
    pub informed_peers: Vec<NodeId>,
    /// How often the news was told, and how many of the random nodes that it was told to had it already.
    pub send_count: u32,
    pub redundant_sends: u32,
}

/// An owner whose news was offered to this node.
#[derive(Debug, Clone)]
struct AwaitedUpdate {
    class: RumorClass,
    /// The digest entry of the best offer.
    best_offer: DigestEntry,
    /// The nodes that offered it, which are asked in turn.
    offerers: Vec<Offerer>,
    /// How often a node was asked, and when the next one is.
    request_count: u32,
    next_request_at: Moment,
}

/// A node that offered news.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Offerer {
    pub address: SocketAddr,
    /// The number of its offer. In a request, it shows that this node is at its address.
    pub offer_token: u32,
    /// Whether the node is known to be at its address. A node that has not shown that is asked once.
    pub is_validated: bool,
}

impl RumorQueue {
    fn new(datagrams: u32, bytes: u32) -> Self {
        Self {
            hot_rumors: BTreeMap::new(),
            last_sent_at: Moment::default(),
            next_send_at: Moment::NEVER,
            relay_delay: MIN_RELAY_DELAY,
            offer_budget: SendBudget::new(datagrams, bytes),
            request_budget: SendBudget::new(datagrams, bytes),
        }
    }

    /// The owners that are hot.
    pub(crate) fn hot_rumors(&self) -> &BTreeMap<NodeId, HotRumor> {
        &self.hot_rumors
    }

    /// When news is told next.
    pub(crate) fn next_send_at(&self) -> Moment {
        if self.hot_rumors.is_empty() { Moment::NEVER } else { self.next_send_at }
    }

    /// Tells the news of hot owners at `due`.
    pub(crate) fn schedule_send(&mut self, due: Moment) {
        self.next_send_at = due;
    }

    /// When more news may be told at the earliest, which is `least` after the last time.
    pub(crate) fn earliest_send_at(&self, least: Duration) -> Moment {
        self.last_sent_at + self.relay_delay.max(least)
    }

    /// The news of hot owners is told at `now`. If there always is some as soon as it may be told, more is told at a
    /// time, and so in fewer datagrams. News waits up to `longest` for that.
    pub(crate) fn record_send(&mut self, now: Moment, longest: Duration) {
        let pause = now.since(self.last_sent_at);
        if pause < 2 * self.relay_delay {
            self.relay_delay = (self.relay_delay * 5 / 4).min(longest);
        } else if pause > 4 * self.relay_delay {
            self.relay_delay = MIN_RELAY_DELAY;
        }
        self.last_sent_at = now;
    }

    /// Lets news wait for more for `least` from now on, but not longer than `most`.
    pub(crate) fn raise_relay_delay(&mut self, least: Duration, most: Duration) {
        self.relay_delay = self.relay_delay.max(least.min(most));
    }

    /// The budget of rumors.
    pub(crate) fn offer_budget(&mut self) -> &mut SendBudget {
        &mut self.offer_budget
    }

    /// The budget of requests and answers.
    pub(crate) fn request_budget(&mut self) -> &mut SendBudget {
        &mut self.request_budget
    }
}

impl Rumors {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            state_queue: RumorQueue::new(config.rumor_datagrams, config.rumor_bytes),
            topic_queue: RumorQueue::new(config.topic_datagrams, config.topic_rate),
            awaited_updates: BTreeMap::new(),
            request_schedule: BTreeSet::new(),
        }
    }

    /// Halves the budgets of rumors so many times, until the next call. Requests and answers keep theirs: they follow
    /// from rumors.
    pub(crate) fn set_backoff_level(&mut self, times: u32) {
        self.state_queue.offer_budget.backoff_level = times;
        self.topic_queue.offer_budget.backoff_level = times;
    }

    /// The rumors about `subject`.
    pub(crate) fn queue_mut(&mut self, subject: RumorClass) -> &mut RumorQueue {
        match subject {
            RumorClass::State => &mut self.state_queue,
            RumorClass::Topics => &mut self.topic_queue,
        }
    }

    /// There is news of `id`, from version `since` on, to be told by `due`. The node `from` has it.
    pub(crate) fn queue_rumor(
        &mut self,
        subject: RumorClass,
        id: NodeId,
        mut since: Version,
        from: Option<NodeId>,
        now: Moment,
        due: Moment,
    ) {
        // Whatever is told of an owner is told in the order of its versions. So what it published goes with other news.
        let subject = if self.state_queue.hot_rumors.contains_key(&id) { RumorClass::State } else { subject };
        if subject == RumorClass::State
            && let Some(published) = self.topic_queue.hot_rumors.remove(&id)
        {
            since = since.min(published.base_version);
        }
        let lane = self.queue_mut(subject);
        if lane.hot_rumors.len() >= MAX_TRACKED_OWNERS && !lane.hot_rumors.contains_key(&id) {
            return;
        }
        // If nothing is hot, the old `due` was for news that has been told.
        lane.next_send_at = lane.next_send_at().min(due);
        let new = || HotRumor {
            base_version: since,
            queued_at: now,
            informed_peers: Vec::new(),
            send_count: 0,
            redundant_sends: 0,
        };
        let hot = lane.hot_rumors.entry(id).or_insert_with(new);
        hot.base_version = hot.base_version.min(since);
        hot.send_count = 0;
        hot.redundant_sends = 0;
        hot.informed_peers.clear();
        hot.informed_peers.extend(from);
    }

    /// `who` has as much of `id` as this node does. Returns the owner, if it is hot.
    pub(crate) fn record_informed_peer(&mut self, id: NodeId, who: NodeId) -> Option<&mut HotRumor> {
        let hot = self.hot_rumor_mut(id)?;
        if hot.informed_peers.len() < MAX_INFORMED_PEERS && !hot.informed_peers.contains(&who) {
            hot.informed_peers.push(who);
        }
        Some(hot)
    }

    /// A hot owner.
    pub(crate) fn hot_rumor(&self, id: NodeId) -> Option<&HotRumor> {
        self.state_queue.hot_rumors.get(&id).or_else(|| self.topic_queue.hot_rumors.get(&id))
    }

    /// A hot owner, to be changed.
    pub(crate) fn hot_rumor_mut(&mut self, id: NodeId) -> Option<&mut HotRumor> {
        self.state_queue.hot_rumors.get_mut(&id).or_else(|| self.topic_queue.hot_rumors.get_mut(&id))
    }

    /// `id` is no longer hot: its news was told, or it is too late for that.
    pub(crate) fn retire_rumor(&mut self, id: NodeId) {
        self.state_queue.hot_rumors.remove(&id);
        self.topic_queue.hot_rumors.remove(&id);
    }

    /// Drops owners that became hot before `then`. By now, anti-entropy spreads their news.
    pub(crate) fn expire(&mut self, then: Moment) {
        self.state_queue.hot_rumors.retain(|_, hot| hot.queued_at >= then);
        self.topic_queue.hot_rumors.retain(|_, hot| hot.queued_at >= then);
    }

    /// A node offers `line`, of which this one has less. Returns whether to ask for it now, which is so if no other
    /// node was asked lately. The next node is asked at `next`.
    pub(crate) fn record_offer(
        &mut self,
        subject: RumorClass,
        line: &DigestEntry,
        from: Offerer,
        next: Moment,
    ) -> bool {
        if let Some(wanted) = self.awaited_updates.get_mut(&line.id) {
            if subject == RumorClass::State {
                wanted.class = subject;
            }
            if wanted.best_offer.known_revision() < line.known_revision() {
                wanted.best_offer = *line;
                wanted.offerers.clear();
            }
            if wanted.offerers.len() < MAX_OFFERERS
                && !wanted.offerers.iter().any(|o| o.address == from.address)
            {
                wanted.offerers.push(from);
            }
            return false;
        }
        if self.awaited_updates.len() >= MAX_TRACKED_OWNERS {
            return false;
        }
        self.awaited_updates.insert(
            line.id,
            AwaitedUpdate {
                class: subject,
                best_offer: *line,
                offerers: vec![from],
                request_count: 1,
                next_request_at: next,
            },
        );
        self.request_schedule.insert((next, line.id));
        true
    }

    /// Whether this node waits for news of `id` that was offered with this `number`.
    pub(crate) fn has_offer(&self, id: NodeId, number: u32) -> bool {
        let offerers = self.awaited_updates.get(&id).map_or(&[][..], |wanted| &wanted.offerers);
        offerers.iter().any(|offerer| offerer.offer_token == number)
    }

    /// Whether this node waits for news of `id`.
    pub(crate) fn is_awaited(&self, id: NodeId) -> bool {
        self.awaited_updates.contains_key(&id)
    }

    /// This node is at `line` now. If more was offered, it asks for the rest at `next`.
    pub(crate) fn on_update_applied(&mut self, line: &DigestEntry, next: Moment) {
        let Some(wanted) = self.awaited_updates.get_mut(&line.id) else { return };
        if wanted.best_offer.known_revision() <= line.known_revision() {
            self.stop_awaiting(line.id);
        } else {
            self.request_schedule.remove(&(wanted.next_request_at, line.id));
            self.request_schedule.insert((next, line.id));
            wanted.next_request_at = next;
        }
    }

    /// The owners to ask for by `now`, and the nodes to ask, in turn. Each owner is asked for again after `wait`, and a
    /// quarter more every time. Owners that were asked for `most` times are given up.
    pub(crate) fn poll_due_requests(&mut self, now: Moment, wait: Duration, most: u32) -> RequestsByOfferer {
        let mut due = Vec::new();
        while self.request_schedule.first().is_some_and(|(next, _)| *next <= now) {
            due.extend(self.request_schedule.pop_first().map(|(_, id)| id));
        }
        due.sort_unstable();
        let mut asks = RequestsByOfferer::new();
        for id in due {
            let Some(wanted) = self.awaited_updates.get_mut(&id) else { continue };
            wanted.offerers.retain(|offerer| offerer.is_validated);
            if wanted.request_count >= most || wanted.offerers.is_empty() {
                self.awaited_updates.remove(&id);
                continue;
            }
            wanted.offerers.rotate_left(1);
            asks.entry((wanted.offerers[0], wanted.class)).or_default().push(id);
            wanted.next_request_at = now + wait + wait * wanted.request_count / 4;
            self.request_schedule.insert((wanted.next_request_at, id));
            wanted.request_count += 1;
        }
        asks
    }

    /// When the next step is due.
    pub(crate) fn next_deadline(&self) -> Moment {
        let due = self.state_queue.next_send_at().min(self.topic_queue.next_send_at());
        self.request_schedule.first().map_or(due, |(next, _)| due.min(*next))
    }

    /// How many owners are hot, and how many are waited for.
    pub(crate) fn hot_and_awaited_counts(&self) -> (usize, usize) {
        (self.state_queue.hot_rumors.len() + self.topic_queue.hot_rumors.len(), self.awaited_updates.len())
    }

    /// `id` is no longer waited for: its news comes another way, or is not taken.
    pub(crate) fn stop_awaiting(&mut self, id: NodeId) {
        if let Some(wanted) = self.awaited_updates.remove(&id) {
            self.request_schedule.remove(&(wanted.next_request_at, id));
        }
    }
}

/// How many datagrams, and how many bytes, may be sent in a second. Each datagram takes its part of the second, and a
/// quarter of a second may be taken in advance.
#[derive(Debug)]
pub(crate) struct SendBudget {
    time_per_datagram: Duration,
    time_per_byte: Duration,
    /// How often the budget is halved for now.
    backoff_level: u32,
    /// Until when all time is taken.
    spent_until: Moment,
}

impl SendBudget {
    fn new(datagrams: u32, bytes: u32) -> Self {
        let part = |count: u32| Duration::from_secs(1) / count.max(1);
        Self {
            time_per_datagram: part(datagrams),
            time_per_byte: part(bytes),
            backoff_level: 0,
            spent_until: Moment::default(),
        }
    }

    /// When the next datagram may be sent.
    pub(crate) fn earliest_send_at(&self) -> Moment {
        self.spent_until - BURST_WINDOW
    }

    /// Whether a datagram of `len` bytes may be sent at `now`. If so, it counts as sent.
    pub(crate) fn try_spend(&mut self, now: Moment, len: usize) -> bool {
        let is_free = self.earliest_send_at() <= now;
        if is_free {
            self.spend(now, len);
        }
        is_free
    }

    /// A datagram of `len` bytes is sent at `now`.
    pub(crate) fn spend(&mut self, now: Moment, len: usize) {
        let bytes = u32::try_from(len).unwrap_or(u32::MAX);
        if planted!(IgnoresRumorBudget) {
            return;
        }
        let taken = self.spent_until.max(now)
            + self.time_per_datagram.max(self.time_per_byte * bytes) * (1 << self.backoff_level);
        // Alarms are sent without asking, and must not silence all else for long.
        self.spent_until = taken.min(now + 4 * BURST_WINDOW * (1 << self.backoff_level.min(4)));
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
        Offerer { address: ([10, 0, 0, 1], port).into(), offer_token: port.into(), is_validated: true }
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
        assert!(rumors.record_offer(RumorClass::State, &line(2), offerer(1), at(15)));
        assert!(!rumors.record_offer(RumorClass::State, &line(2), offerer(2), at(16)));
        assert!(rumors.poll_due_requests(at(14), WAIT, 3).is_empty());
        for (now, asked) in [(15, 2), (34, 1)] {
            let asks = rumors.poll_due_requests(at(now), WAIT, 3);
            assert_eq!(asks, BTreeMap::from([((offerer(asked), RumorClass::State), vec![NodeId(1)])]));
        }
        assert!(rumors.poll_due_requests(at(57), WAIT, 3).is_empty());
        assert!(!rumors.is_awaited(NodeId(1)), "it is given up");
        assert_eq!(rumors.next_deadline(), Moment::NEVER);
    }

    #[test]
    fn what_came_is_waited_for_no_longer_and_the_rest_of_it_is_asked_for() {
        let mut rumors = rumors();
        rumors.record_offer(RumorClass::State, &line(5), offerer(1), at(15));
        rumors.on_update_applied(&line(4), at(7));
        assert_eq!(rumors.next_deadline(), at(7));
        rumors.on_update_applied(&line(5), at(8));
        assert!(!rumors.is_awaited(NodeId(1)));
        assert_eq!(rumors.next_deadline(), Moment::NEVER);
    }

    #[test]
    fn a_second_has_room_for_so_many_datagrams_and_so_many_bytes() {
        for (len, count) in [(1, 100), (1_000, 50)] {
            let mut budget = rumors().state_queue.offer_budget;
            let mut sent = 0;
            for now in 0..4_000 {
                while budget.earliest_send_at() <= at(now) {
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
            rumors.queue_rumor(RumorClass::State, NodeId(id), Version(0), None, at(0), at(0));
            rumors.record_offer(
                RumorClass::State,
                &DigestEntry { id: NodeId(id), ..line(1) },
                offerer(1),
                at(1),
            );
            rumors.record_informed_peer(NodeId(1), NodeId(id));
        }
        assert_eq!(rumors.hot_and_awaited_counts(), (MAX_TRACKED_OWNERS, MAX_TRACKED_OWNERS));
        assert_eq!(rumors.hot_rumor(NodeId(1)).unwrap().informed_peers.len(), MAX_INFORMED_PEERS);
    }
}
