//! The state for rumor mongering (Demers et al. 1987), which spreads updates between gossip rounds.
//!
//! An owner (the node that wrote an update) is *hot* while this node still has to spread that update. An idle
//! node pushes the update along the [`broadcast_tree`]. Unlike in Demers et al., other rumors by default do
//! not carry the update. They only *offer* it, by sending a digest entry along the [`ring_overlay`], and
//! receivers request what they lack. This module tracks the updates to spread and the send budgets. Rumors
//! only add speed: if one is lost or dropped, anti-entropy delivers the update.

pub(crate) mod broadcast_tree;
pub(crate) mod direct_pushes;
pub(crate) mod handler;
pub(crate) mod paced_offers;
pub(crate) mod ring_overlay;
mod uplink_check;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::types::config::Config;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::types::version::Version;
use direct_pushes::DirectPushes;
use paced_offers::PacedOffers;

/// The maximum number of nodes whose updates one queue holds for spreading. The same limit applies to the
/// nodes whose updates this node has requested and is waiting for.
pub(crate) const MAX_TRACKED_OWNERS: usize = 1_024;
/// The maximum number of peers that a rumor remembers as already having its update.
const MAX_INFORMED_PEERS: usize = 16;
/// The maximum number of peers that are remembered as waiting for a large transfer.
const MAX_FETCHING_PEERS: usize = 64;
/// The time for which a peer is only offered updates after it has asked for one that is too large.
const FETCHING_PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// The rate of RUMORs and ASKs to one peer beyond which ASKs wait. With a burst, this is nearly the 256 a second that
/// a peer accepts from one address, beyond which it would drop this node's probes too.
const MAX_REQUESTS_PER_PEER: u32 = 192;
/// The part of that burst which ASKs for publications leave to other ASKs.
const KEY_PULL_RESERVE: Duration = Duration::from_millis(100);
/// The burst size of the rumor rate limiters: a node may send at once as much as the configured rate allows
/// in this time.
const BURST_WINDOW: Duration = Duration::from_millis(250);

/// The minimum time between two sends of relayed updates.
pub(crate) const MIN_RELAY_DELAY: Duration = Duration::from_millis(5);
/// The limit to which the time between sends grows under a high update rate, if round-trip times are short.
pub(crate) const MAX_RELAY_DELAY: Duration = Duration::from_millis(40);
/// The minimum time between two sends if the second goes out ahead of its queue's schedule. A peer accepts 256
/// messages a second from one address.
const MIN_EARLY_SPACING: Duration = Duration::from_millis(10);

/// The kind of updates that a rumor carries. Topic publications have a separate budget, so that they never
/// delay other updates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RumorClass {
    /// Changes of membership and of ordinary keys.
    MembershipAndKeys,
    /// Only topic publications.
    Topics,
}

/// The updates that one node has to spread, and its send budgets.
///
/// Invariant: no owner has a rumor in both queues.
#[derive(Debug)]
pub(crate) struct Rumors {
    state_queue: RumorQueue,
    topic_queue: RumorQueue,
    /// The rate limits for the peers that have recently been sent RUMORs or ASKs.
    peer_budgets: BTreeMap<SocketAddr, SendBudget>,
    /// The peers that are waiting for a large transfer, and until when that is assumed.
    fetching_peers: BTreeMap<NodeId, Moment>,
    pub direct_pushes: DirectPushes,
}

/// The rumors still to be spread, the send schedule and the rate limits for one [`RumorClass`].
#[derive(Debug)]
pub(crate) struct RumorQueue {
    hot_rumors: BTreeMap<NodeId, HotRumor>,
    /// The time at which rumors were last sent.
    last_sent_at: Moment,
    /// The time at which to send rumors next. It is ignored while the queue is empty.
    next_send_at: Moment,
    /// The minimum time between two sends, during which updates are batched. It grows while updates keep
    /// arriving.
    relay_delay: Duration,
    /// The rate limit for outgoing rumors.
    rumor_budget: SendBudget,
    /// The rate limit for requesting the updates that rumors announce, and for responding to such requests.
    request_budget: SendBudget,
    /// When this node last queued a write of its own.
    pub last_own_write_at: Option<Moment>,
    /// When this node last queued an update that another node wrote.
    pub last_received_update_at: Option<Moment>,
    /// The update to push at the end of the current call, given as its owner's digest entry before the update.
    pub pending_push: Option<DigestEntry>,
    pub paced_offers: PacedOffers,
}

/// An update of one owner that this node still has to spread.
#[derive(Debug, Clone)]
pub(crate) struct HotRumor {
    /// The version that peers without the update most likely have: the owner's `max_version` before the
    /// update, or zero if the owner was unknown.
    pub base_version: Version,
    /// The time at which the rumor was queued.
    pub queued_at: Moment,
    /// Some of the peers that are known to have the update already.
    pub informed_peers: Vec<NodeId>,
    /// The number of times that this node has sent the update.
    pub send_count: u32,
    /// The number of sends to random peers that turned out to have the update already.
    pub redundant_send_count: u32,
}

/// A peer that offered an update in a rumor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OfferingPeer {
    pub id: NodeId,
    pub address: SocketAddr,
    /// The exchange id of the peer's rumor. Repeating this id in the request validates this node's address to
    /// the peer.
    pub offer_token: u32,
    /// Whether the peer's address has been validated. An unvalidated address gets only one request.
    pub is_validated: bool,
}

impl RumorQueue {
    fn new(datagrams_per_second: u32, bytes_per_second: u32) -> Self {
        Self {
            hot_rumors: BTreeMap::new(),
            last_sent_at: Moment::default(),
            next_send_at: Moment::NEVER,
            relay_delay: MIN_RELAY_DELAY,
            rumor_budget: SendBudget::new(datagrams_per_second, bytes_per_second),
            request_budget: SendBudget::new(datagrams_per_second, bytes_per_second),
            last_own_write_at: None,
            last_received_update_at: None,
            pending_push: None,
            paced_offers: PacedOffers::default(),
        }
    }

    /// Returns the updates that still have to be spread, by owner.
    pub(crate) fn hot_rumors(&self) -> &BTreeMap<NodeId, HotRumor> {
        &self.hot_rumors
    }

    /// Returns when rumors should be sent next, or `Moment::NEVER` if the queue is empty.
    pub(crate) fn next_send_at(&self) -> Moment {
        if self.hot_rumors.is_empty() { Moment::NEVER } else { self.next_send_at }
    }

    /// Schedules the next send of this queue's rumors for `send_at`.
    pub(crate) fn schedule_send(&mut self, send_at: Moment) {
        self.next_send_at = send_at;
    }

    /// Returns the earliest time for the next send: the last send plus the relay delay, or plus `min_delay`
    /// if that is longer.
    pub(crate) fn earliest_send_at(&self, min_delay: Duration) -> Moment {
        self.last_sent_at + self.relay_delay.max(min_delay)
    }

    /// Records that rumors were sent at `now`, and adapts the relay delay. While sends follow each other
    /// closely, the delay grows up to `max_delay`, so that more updates share a datagram. A quiet period
    /// resets the delay.
    pub(crate) fn record_send(&mut self, now: Moment, max_delay: Duration) {
        let time_since_last_send = now.since(self.last_sent_at);
        if time_since_last_send < 2 * self.relay_delay {
            self.relay_delay = (self.relay_delay * 5 / 4).min(max_delay);
        } else if time_since_last_send > 4 * self.relay_delay {
            self.relay_delay = MIN_RELAY_DELAY;
        }
        self.last_sent_at = now;
    }

    /// Raises the relay delay (the minimum time between two sends of rumors) to `min_delay` or to
    /// `max_delay`, whichever is smaller. Never lowers the delay.
    pub(crate) fn raise_relay_delay(&mut self, min_delay: Duration, max_delay: Duration) {
        self.relay_delay = self.relay_delay.max(min_delay.min(max_delay));
    }

    /// Returns the rate limiter for outgoing rumors.
    pub(crate) fn rumor_budget(&mut self) -> &mut SendBudget {
        &mut self.rumor_budget
    }

    /// Returns the rate limiter for requesting the updates that rumors announce, and for responding to such
    /// requests.
    pub(crate) fn request_budget(&mut self) -> &mut SendBudget {
        &mut self.request_budget
    }
}

impl Rumors {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            state_queue: RumorQueue::new(config.rumor_datagrams, config.rumor_bytes),
            topic_queue: RumorQueue::new(config.topic_datagrams, config.topic_rate),
            peer_budgets: BTreeMap::new(),
            fetching_peers: BTreeMap::new(),
            direct_pushes: DirectPushes::new(config.push_datagrams),
        }
    }

    /// Divides the budgets for outgoing rumors by `2^level`, until the next call. The budgets for requests
    /// and responses stay the same, because fewer rumors already cause fewer requests.
    pub(crate) fn set_backoff_level(&mut self, level: u32) {
        self.state_queue.rumor_budget.backoff_level = level;
        self.topic_queue.rumor_budget.backoff_level = level;
    }

    /// Returns the rate limiter for the RUMORs and ASKs to `peer`.
    pub(crate) fn peer_budget(&mut self, peer: SocketAddr, now: Moment) -> &mut SendBudget {
        self.peer_budgets.retain(|_, budget| budget.spent_until > now);
        self.peer_budgets.entry(peer).or_insert_with(|| SendBudget::new(MAX_REQUESTS_PER_PEER, u32::MAX))
    }

    /// Charges an ASK to the rate limit for `peer`. Returns whether it may be sent.
    pub(crate) fn try_spend_pull(&mut self, class: RumorClass, peer: SocketAddr, now: Moment) -> bool {
        let reserve = if class == RumorClass::Topics { KEY_PULL_RESERVE } else { Duration::ZERO };
        let budget = self.peer_budget(peer, now);
        budget.earliest_send_at() + reserve <= now && budget.try_spend(now, 0)
    }

    /// Records that `peer` has to fetch a large update. It could not apply the deltas that follow that update,
    /// so pushing them would only slow the transfer down.
    pub(crate) fn record_fetching_peer(&mut self, peer: NodeId, now: Moment) {
        self.fetching_peers.retain(|_, until| *until > now);
        if self.fetching_peers.len() < MAX_FETCHING_PEERS {
            self.fetching_peers.insert(peer, now + FETCHING_PEER_TIMEOUT);
        }
    }

    pub(crate) fn is_peer_fetching(&self, peer: NodeId, now: Moment) -> bool {
        self.fetching_peers.get(&peer).is_some_and(|until| *until > now)
    }

    /// Returns the queue for rumors of the given class.
    pub(crate) fn queue_mut(&mut self, class: RumorClass) -> &mut RumorQueue {
        match class {
            RumorClass::MembershipAndKeys => &mut self.state_queue,
            RumorClass::Topics => &mut self.topic_queue,
        }
    }

    /// Queues a rumor, so that the updates of the node `owner_id` after `base_version` are spread by
    /// `send_at`. `informed_peer` is a peer that already has the updates, such as the peer that sent them.
    /// Does nothing if the queue is full.
    pub(crate) fn queue_rumor(
        &mut self,
        class: RumorClass,
        owner_id: NodeId,
        mut base_version: Version,
        informed_peer: Option<NodeId>,
        now: Moment,
        send_at: Moment,
    ) {
        // An owner's updates are sent in version order, so its publications move to the state queue while it
        // has other updates. `send_at` then ignores that queue's last send, and so needs a lower bound.
        let (class, send_at) = if class == RumorClass::Topics
            && self.state_queue.hot_rumors.contains_key(&owner_id)
        {
            (RumorClass::MembershipAndKeys, send_at.max(self.state_queue.last_sent_at + MIN_EARLY_SPACING))
        } else {
            (class, send_at)
        };
        if class == RumorClass::MembershipAndKeys
            && let Some(topic_rumor) = self.topic_queue.hot_rumors.remove(&owner_id)
        {
            base_version = base_version.min(topic_rumor.base_version);
        }
        let queue = self.queue_mut(class);
        if queue.hot_rumors.len() >= MAX_TRACKED_OWNERS && !queue.hot_rumors.contains_key(&owner_id) {
            return;
        }
        // The getter ignores the stored time if no owner is hot, because that time belongs to rumors that
        // were already sent.
        queue.next_send_at = queue.next_send_at().min(send_at);
        let new_rumor = || HotRumor {
            base_version,
            queued_at: now,
            informed_peers: Vec::new(),
            send_count: 0,
            redundant_send_count: 0,
        };
        let rumor = queue.hot_rumors.entry(owner_id).or_insert_with(new_rumor);
        rumor.base_version = rumor.base_version.min(base_version);
        rumor.send_count = 0;
        rumor.redundant_send_count = 0;
        rumor.informed_peers.clear();
        rumor.informed_peers.extend(informed_peer);
    }

    /// Moves the rumor about `owner_id` forward to `now`, or to `spacing` after the last rumors of either class.
    pub(crate) fn send_early(&mut self, owner_id: NodeId, spacing: Duration, now: Moment) {
        let last_sent_at = self.state_queue.last_sent_at.max(self.topic_queue.last_sent_at);
        let send_at = now.max(last_sent_at + spacing.max(MIN_EARLY_SPACING));
        for queue in [&mut self.state_queue, &mut self.topic_queue] {
            if queue.hot_rumors.contains_key(&owner_id) {
                queue.next_send_at = queue.next_send_at.min(send_at);
            }
        }
    }

    /// Records that `peer_id` already has all updates of the node `owner_id` that this node has. Returns the
    /// queued rumor about `owner_id`, or `None` if there is none.
    pub(crate) fn record_informed_peer(
        &mut self,
        owner_id: NodeId,
        peer_id: NodeId,
    ) -> Option<&mut HotRumor> {
        let rumor = self.hot_rumor_mut(owner_id)?;
        if rumor.informed_peers.len() < MAX_INFORMED_PEERS && !rumor.informed_peers.contains(&peer_id) {
            rumor.informed_peers.push(peer_id);
        }
        Some(rumor)
    }

    /// Returns the rumor about the node `owner_id` from either queue, or `None` if none is queued.
    pub(crate) fn hot_rumor(&self, owner_id: NodeId) -> Option<&HotRumor> {
        self.state_queue.hot_rumors.get(&owner_id).or_else(|| self.topic_queue.hot_rumors.get(&owner_id))
    }

    /// Returns the rumor about the node `owner_id` from either queue for modification, or `None` if none is
    /// queued.
    pub(crate) fn hot_rumor_mut(&mut self, owner_id: NodeId) -> Option<&mut HotRumor> {
        self.state_queue
            .hot_rumors
            .get_mut(&owner_id)
            .or_else(|| self.topic_queue.hot_rumors.get_mut(&owner_id))
    }

    /// Stops spreading an owner's update, because it has been sent or is too old.
    pub(crate) fn retire_rumor(&mut self, owner_id: NodeId) {
        self.state_queue.hot_rumors.remove(&owner_id);
        self.topic_queue.hot_rumors.remove(&owner_id);
    }

    /// Drops the rumors that were queued before `cutoff`, and leaves their updates to anti-entropy.
    pub(crate) fn expire(&mut self, cutoff: Moment) {
        self.state_queue.hot_rumors.retain(|_, rumor| rumor.queued_at >= cutoff);
        self.topic_queue.hot_rumors.retain(|_, rumor| rumor.queued_at >= cutoff);
    }

    /// Returns the time of the next scheduled rumor, or `Moment::NEVER` if there is none.
    pub(crate) fn next_deadline(&self) -> Moment {
        let next_batch_at = self.state_queue.next_send_at().min(self.topic_queue.next_send_at());
        let pause_ends_at =
            self.state_queue.paced_offers.next_deadline().min(self.topic_queue.paced_offers.next_deadline());
        next_batch_at.min(self.direct_pushes.next_send_at()).min(pause_ends_at)
    }

    /// Returns the number of queued rumors.
    pub(crate) fn hot_count(&self) -> usize {
        self.state_queue.hot_rumors.len() + self.topic_queue.hot_rumors.len()
    }
}

/// A rate limiter for both datagrams and bytes per second. Each datagram costs a span of time, according to
/// the stricter of the two rates, and up to [`BURST_WINDOW`] may be spent in advance.
#[derive(Debug)]
pub(crate) struct SendBudget {
    time_per_datagram: Duration,
    time_per_byte: Duration,
    /// The number of times that the rate is currently halved because of overload.
    backoff_level: u32,
    /// The time up to which the budget is already spent. Each datagram moves this time forward by as long as
    /// the datagram takes at the allowed rate.
    spent_until: Moment,
}

impl SendBudget {
    fn new(datagrams_per_second: u32, bytes_per_second: u32) -> Self {
        let time_per_unit = |per_second: u32| Duration::from_secs(1) / per_second.max(1);
        Self {
            time_per_datagram: time_per_unit(datagrams_per_second),
            time_per_byte: time_per_unit(bytes_per_second),
            backoff_level: 0,
            spent_until: Moment::default(),
        }
    }

    /// Returns the earliest time at which the budget allows another datagram.
    pub(crate) fn earliest_send_at(&self) -> Moment {
        self.spent_until - BURST_WINDOW
    }

    /// Charges a datagram of `len` bytes if the budget allows one at `now`. Returns whether the datagram may
    /// be sent.
    pub(crate) fn try_spend(&mut self, now: Moment, len: usize) -> bool {
        let has_budget = self.earliest_send_at() <= now;
        if has_budget {
            self.spend(now, len);
        }
        has_budget
    }

    /// Charges a datagram of `len` bytes, even if the budget is exhausted.
    pub(crate) fn spend(&mut self, now: Moment, len: usize) {
        let bytes = u32::try_from(len).unwrap_or(u32::MAX);
        if planted!(IgnoresRumorBudget) {
            return;
        }
        let cost = self.time_per_datagram.max(self.time_per_byte * bytes) * (1 << self.backoff_level);
        let spent_until = self.spent_until.max(now) + cost;
        // Cap the debt, because evidence broadcasts ignore the budget and must not block other rumors for
        // long.
        self.spent_until = spent_until.min(now + 4 * BURST_WINDOW * (1 << self.backoff_level.min(4)));
    }
}

/// The number of nodes discovered since the last round began, and in the round before.
#[derive(Debug, Default)]
pub(crate) struct NewNodeCounts {
    pub this_round: u32,
    pub last_round: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_rumors() -> Rumors {
        let config = Config { rumor_datagrams: 100, rumor_bytes: 50_000, ..Config::new("test") };
        Rumors::new(&config)
    }

    fn at_millis(millis: u64) -> Moment {
        Moment::default() + Duration::from_millis(millis)
    }

    #[test]
    fn send_budget_limits_datagrams_and_bytes_per_second() {
        for (len, datagrams_per_second) in [(1, 100), (1_000, 50)] {
            let mut budget = new_rumors().state_queue.rumor_budget;
            let mut sent_count = 0;
            for now in 0..4_000 {
                while budget.earliest_send_at() <= at_millis(now) {
                    budget.spend(at_millis(now), len);
                    sent_count += 1;
                }
            }
            let burst_allowance = datagrams_per_second / 4 + 1;
            assert!(
                (4 * datagrams_per_second..=4 * datagrams_per_second + burst_allowance).contains(&sent_count),
                "{sent_count} of {len} bytes"
            );
        }
    }

    #[test]
    fn bounds_the_number_of_tracked_owners_and_informed_peers() {
        let mut rumors = new_rumors();
        for id in 0..10_000 {
            rumors.queue_rumor(
                RumorClass::MembershipAndKeys,
                NodeId(id),
                Version(0),
                None,
                at_millis(0),
                at_millis(0),
            );
            rumors.record_informed_peer(NodeId(1), NodeId(id));
        }
        assert_eq!(rumors.hot_count(), MAX_TRACKED_OWNERS);
        assert_eq!(rumors.hot_rumor(NodeId(1)).unwrap().informed_peers.len(), MAX_INFORMED_PEERS);
    }
}
