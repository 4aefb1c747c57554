//! Notices that a node's link is full, and makes its peers send less (docs/protocol/transfers.md, "Congested
//! links").
//!
//! Rumors and retries do not slow down by themselves. Once a link's queue is full, they alone can keep it so, and
//! streams stall. Each peer sees too few round trips to notice that, so the congested node tells them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::types::node_name::NodeId;
use crate::types::time::Moment;

/// The time that responses must spend in queues for a link to count as congested.
const MIN_QUEUE_DELAY: Duration = Duration::from_millis(500);
/// The share of exchanges that must fail too. A long queue that loses nothing may be that of other programs, and
/// sending less would then only delay updates.
const MIN_LOSS_SHARE: f64 = 0.3;
/// The share that keeps a link congested, because sending less reduces the losses.
const MIN_LASTING_LOSS_SHARE: f64 = 0.1;
/// The weight that earlier exchanges keep with each response.
const LOSS_DECAY: f64 = 0.8;
/// The maximum number of unanswered exchanges that are remembered.
const MAX_UNANSWERED: usize = 16;
/// How much the estimate of an idle link's round trip rises with each sample, so that it follows a new route.
const BASE_RTT_DRIFT: Duration = Duration::from_millis(2);
/// The number of rounds in which a delay must be seen. The responses that waited out a pause end sooner.
const MIN_DELAYED_ROUNDS: u32 = 2;
/// The number of rounds in which rumors must outweigh a running fetch to count as starving it.
const MIN_STARVED_ROUNDS: u32 = 3;
/// The bytes of rumors per round below which they starve nothing.
const MIN_STARVING_BYTES: usize = 4 << 10;
/// The number of rounds for which a peer counts as congested after it has said so. If its queue fills up again
/// afterwards, it needs about half as long to notice that.
const NOTICE_ROUNDS: u32 = 8;
/// The maximum number of peers that are told in one round.
const MAX_NOTICES_PER_ROUND: usize = 16;
/// The time that a congested peer is assumed to need for a response.
const CONGESTED_RTT: Duration = Duration::from_secs(1);

/// What a node knows about the congestion of its own link, and of its peers' links.
#[derive(Debug, Default)]
pub(crate) struct Congestion {
    last_sample: Option<(NodeId, Duration)>,
    /// The time that both of the last two peers to respond have needed. The smoothed round-trip time would be slow
    /// to show it, because few responses get through a full link.
    shared_rtt: Duration,
    base_rtt: Option<Duration>,
    /// The number of rounds since the first of the responses that have all been delayed.
    delayed_rounds: u32,
    /// When each exchange with a live peer began, unless it or a later one has been answered.
    unanswered: VecDeque<Moment>,
    answered_count: f64,
    lost_count: f64,
    is_lossy: bool,
    /// The bytes that have arrived in this round, in messages of which peers could send fewer.
    rumor_bytes: usize,
    starved_rounds: u32,
    notified_peers: BTreeSet<NodeId>,
    /// The number of rounds for which each of these known nodes still counts as congested.
    congested_peers: BTreeMap<NodeId, u32>,
}

impl Congestion {
    pub(crate) fn on_exchange_started(&mut self, now: Moment) {
        if self.unanswered.len() == MAX_UNANSWERED {
            self.unanswered.pop_front();
        }
        self.unanswered.push_back(now);
    }

    /// Counts the exchanges before the one that began at `sent_at` as lost, because a queue keeps their order.
    pub(crate) fn on_exchange_answered(&mut self, sent_at: Moment) {
        let Some(earlier_count) = self.unanswered.iter().position(|&at| at == sent_at) else { return };
        self.unanswered.drain(..=earlier_count);
        self.answered_count = LOSS_DECAY * self.answered_count + 1.0;
        self.lost_count = LOSS_DECAY * self.lost_count + earlier_count as f64;
        let min_share = if self.is_own_link_congested() { MIN_LASTING_LOSS_SHARE } else { MIN_LOSS_SHARE };
        self.is_lossy = self.loses(min_share);
    }

    pub(crate) fn record_sample(&mut self, peer: NodeId, rtt: Duration) {
        let other_peer_sample = self.last_sample.replace((peer, rtt)).filter(|(other, _)| *other != peer);
        self.shared_rtt = rtt.min(other_peer_sample.map_or(self.shared_rtt, |(_, other_rtt)| other_rtt));
        self.base_rtt = Some(self.base_rtt.map_or(rtt, |base_rtt| rtt.min(base_rtt + BASE_RTT_DRIFT)));
        self.delayed_rounds = if self.is_delayed(rtt) { self.delayed_rounds.max(1) } else { 0 };
    }

    fn is_delayed(&self, rtt: Duration) -> bool {
        self.base_rtt.is_some_and(|base_rtt| rtt >= base_rtt + MIN_QUEUE_DELAY)
    }

    pub(crate) fn on_rumor_bytes(&mut self, len: usize) {
        self.rumor_bytes = self.rumor_bytes.saturating_add(len);
    }

    /// Ends a round in which fetches have brought `fetched_bytes`, or `None` if they cannot be starved.
    pub(crate) fn begin_round(&mut self, fetched_bytes: Option<usize>) {
        let rumor_bytes = std::mem::take(&mut self.rumor_bytes);
        let is_starved = fetched_bytes.is_some_and(|bytes| rumor_bytes > bytes.max(MIN_STARVING_BYTES));
        self.starved_rounds = if is_starved { self.starved_rounds.saturating_add(1) } else { 0 };
        self.delayed_rounds = self.delayed_rounds.saturating_add(u32::from(self.delayed_rounds > 0));
        self.notified_peers.clear();
        self.congested_peers.retain(|_, rounds_left| {
            *rounds_left -= 1;
            *rounds_left > 0
        });
    }

    /// Returns the round-trip time to the quickest peer, or `None` before the first response.
    pub(crate) fn base_rtt(&self) -> Option<Duration> {
        self.base_rtt
    }

    /// Returns the round-trip time over this node's link if that is congested, and otherwise zero.
    pub(crate) fn own_link_rtt(&self) -> Duration {
        if self.is_own_link_congested() { self.shared_rtt } else { Duration::ZERO }
    }

    pub(crate) fn is_peer_congested(&self, peer: NodeId) -> bool {
        self.congested_peers.contains_key(&peer)
    }

    fn has_long_queue(&self) -> bool {
        self.delayed_rounds > MIN_DELAYED_ROUNDS && self.is_delayed(self.shared_rtt)
    }

    /// Returns whether long datagrams are probably lost. Short exchanges may still fit into the queue.
    pub(crate) fn is_own_link_full(&self) -> bool {
        self.has_long_queue() || self.is_own_link_congested()
    }

    pub(crate) fn is_own_link_congested(&self) -> bool {
        // No delay shows if the queue is short, or was already full when this node started.
        let is_fetch_starved = self.starved_rounds >= MIN_STARVED_ROUNDS;
        self.has_long_queue() && self.is_lossy || is_fetch_starved && self.loses(MIN_LASTING_LOSS_SHARE)
    }

    fn loses(&self, share: f64) -> bool {
        self.lost_count > share * (self.lost_count + self.answered_count)
    }

    /// Returns whether this node's link or that of `peer` is congested.
    pub(crate) fn is_path_congested(&self, peer: NodeId) -> bool {
        self.is_own_link_congested() || self.is_peer_congested(peer)
    }

    /// Returns the time that a round trip to `peer` takes at least, as far as congestion is concerned.
    pub(crate) fn min_rtt(&self, peer: NodeId) -> Duration {
        if self.is_peer_congested(peer) { CONGESTED_RTT } else { self.shared_rtt }
    }

    /// Returns whether to tell `peer` now that this node is congested, and counts it as told.
    pub(crate) fn try_notify(&mut self, peer: NodeId) -> bool {
        self.is_own_link_congested()
            && self.notified_peers.len() < MAX_NOTICES_PER_ROUND
            && self.notified_peers.insert(peer)
    }

    pub(crate) fn on_notice(&mut self, peer: NodeId) {
        self.congested_peers.insert(peer, NOTICE_ROUNDS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(9);

    /// Runs one round for each list of responses, given as peers and milliseconds. One exchange is lost before
    /// each if `is_lossy`. Returns whether the node ends up congested.
    fn is_congested_after(is_lossy: bool, rounds: &[&[(u64, u64)]]) -> bool {
        let mut congestion = Congestion::default();
        let mut now = Moment::default();
        for samples in rounds {
            congestion.begin_round(None);
            for &(peer, millis) in *samples {
                for _ in 0..=u8::from(is_lossy) {
                    now = now + Duration::from_millis(1);
                    congestion.on_exchange_started(now);
                }
                congestion.on_exchange_answered(now);
                congestion.record_sample(NodeId(peer), Duration::from_millis(millis));
            }
        }
        congestion.try_notify(PEER)
    }

    #[test]
    fn link_is_congested_while_rumors_starve_a_fetch_and_exchanges_are_lost() {
        let is_congested = |lost_count: u64, rumor_bytes, fetched_bytes| {
            let mut congestion = Congestion::default();
            let moment = |millis| Moment::default() + Duration::from_millis(millis);
            for millis in 0..=lost_count {
                congestion.on_exchange_started(moment(millis));
            }
            congestion.on_exchange_answered(moment(lost_count));
            for _ in 0..3 {
                congestion.on_rumor_bytes(rumor_bytes);
                congestion.begin_round(fetched_bytes);
            }
            congestion.try_notify(PEER)
        };
        assert!(is_congested(1, 12_000, Some(1_000)));
        assert!(!is_congested(0, 12_000, Some(1_000)), "the source is slow");
        assert!(!is_congested(1, 12_000, Some(20_000)), "the fetch has its share");
        assert!(!is_congested(1, 12_000, None), "nothing is fetched");
        assert!(!is_congested(1, 2_000, Some(0)), "there are few rumors");
    }

    #[test]
    fn link_is_congested_while_several_peers_respond_late_and_exchanges_are_lost() {
        let late = &[(2, 900), (3, 900)][..];
        assert!(is_congested_after(true, &[&[(1, 1)], late, &[], &[]]));
        assert!(!is_congested_after(false, &[&[(1, 1)], late, &[], &[]]), "nothing is lost");
        assert!(!is_congested_after(true, &[&[(1, 1)], late, &[], &[(3, 1)]]), "the link has recovered");
        assert!(!is_congested_after(true, &[&[(1, 1)], &[(2, 900), (2, 900)], &[], &[]]), "one peer is slow");
        assert!(!is_congested_after(true, &[&[(1, 900)], late, &[], &[]]), "the path is long");
        assert!(!is_congested_after(true, &[&[(1, 1)], late, &[]]), "the node was paused");
    }
}
