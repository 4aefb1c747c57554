//! The hooks for simulators, and for checkers that verify the protocol's invariants at every step.
//!
//! They expose internal state by node id, and can start a large cluster without simulating each join.

use std::time::Duration;

use crate::gossiper::Gossiper;
use crate::protocol::peers::partner_selection::RoundTargets;
use crate::state::cluster::simulation_support::{Interner, PreloadedMembers};
use crate::state::phi_accrual::HeartbeatHistory;
use crate::state::replica::Replica;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::{Moment, Time};
use crate::types::version::HeartbeatState;
use crate::wire::message::{Body, Message};

/// The sizes of a node's internal tables and queues, apart from the replicas. Each is bounded and drains once
/// its work is done, so a checker can use these numbers to detect leaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BookkeepingStats {
    /// The number of gossip exchanges that await a response.
    pub exchanges: usize,
    /// The age of the oldest pending exchange, or zero if there is none.
    pub oldest_exchange: Duration,
    /// The number of suspected nodes.
    pub accused: usize,
    /// The number of nodes whose suspicion was refuted and whose refutation is still being spread.
    pub acquitted: usize,
    /// The number of owners in the list of recent changes.
    pub recent: usize,
    /// The number of death certificates held for forgotten nodes.
    pub certificates: usize,
    /// The number of open streams that this node initiated.
    pub fetching: usize,
    /// The number of open streams that other nodes initiated.
    pub serving: usize,
    /// The number of transmits, events, and request and query outputs that the driver has not polled yet.
    pub queued: usize,
    /// The number of requests in progress.
    pub requests: usize,
    /// The number of queries in progress, both this node's own and those received from other nodes.
    pub queries: usize,
    /// The number of owners with updates that this node still has to spread as rumors.
    pub hot: usize,
    /// The number of owners with updates that a rumor has advertised to this node, but that have not arrived
    /// yet.
    pub wanted: usize,
}

/// The methods of [`Gossiper`] for simulators and invariant checkers.
pub trait SimulatorHooks {
    /// Makes this node compact the tombstones of shared keys once more than `count` have names.
    fn limit_named_tombstones(&mut self, count: usize);

    /// Returns how many gossip rounds this node has run since it started, broken down by the kind of partner
    /// contacted.
    #[must_use]
    fn round_targets(&self) -> RoundTargets;

    /// Returns whether `message` is a rumor, or delivers updates that a rumor advertised. Call it before this
    /// node handles the message.
    #[must_use]
    fn is_rumor_delivery(&self, message: &Message) -> bool;

    /// Returns this node's replica of node `id`, or `None` if that node is unknown. For this node's own id,
    /// returns its own state.
    #[must_use]
    fn replica(&self, id: NodeId) -> Option<&Replica>;

    /// Returns the newest known generation and heartbeat of node `id`, or `None` if it is unknown.
    #[must_use]
    fn heartbeat_state(&self, id: NodeId) -> Option<HeartbeatState>;

    /// Returns the time by which node `id` will be marked as unreachable at the latest, if no further
    /// heartbeat arrives.
    ///
    /// The bound is conservative in three ways. Heartbeats may have been arriving at only half the current
    /// rate when this node last evaluated `id`. This node may re-evaluate `id` only once in three heartbeat
    /// intervals. And it marks no node as unreachable for a while after a local pause.
    #[must_use]
    fn silence_deadline(&self, id: NodeId) -> Option<Moment>;

    /// Returns when the unreachable node `id` stopped responding, as recorded when it was marked as
    /// unreachable. Returns `None` if it was not marked. The node becomes live again only on proof that it
    /// ran after this time.
    #[must_use]
    fn unanswered_since(&self, id: NodeId) -> Option<Moment>;

    /// Returns the sizes of this node's internal tables and queues at `now`.
    #[must_use]
    fn bookkeeping_stats(&self, now: Moment) -> BookkeepingStats;

    /// Lets this node share identical node records with all gossipers in this process that use the same
    /// `interner`. This saves memory and does not change behaviour. It has no benefit with one gossiper per
    /// process.
    fn set_interner(&mut self, interner: Interner);

    /// Captures the current state of `nodes`, to pass to [`warm_start`](Self::warm_start) on each of them.
    #[must_use]
    fn warm_start_nodes<'a>(nodes: impl IntoIterator<Item = &'a Self>) -> PreloadedMembers
    where
        Self: 'a;

    /// Returns whether the node `id` has recovered so recently that flap damping may apply to it.
    #[must_use]
    fn has_recovered_recently(&self, id: NodeId) -> bool;

    /// Adds all `members` as live nodes, as if this node had known them for a long time. This produces no
    /// events and no rumors, and leaves already known nodes unchanged. Simulations use it to begin with a
    /// large cluster.
    fn warm_start(&mut self, now: Time, members: &PreloadedMembers);
}

impl SimulatorHooks for Gossiper {
    fn limit_named_tombstones(&mut self, count: usize) {
        if let Some(shared) = &mut self.programs.shared {
            shared.max_named_tombstones = count;
        }
    }

    fn round_targets(&self) -> RoundTargets {
        self.rounds.targets
    }

    fn is_rumor_delivery(&self, message: &Message) -> bool {
        if let Body::Ack2(batch) = &message.body {
            return batch.deltas.first().is_some_and(|delta| {
                self.transfers.needs.is_update_awaited_from_rumor(delta.owner, message.exchange)
            });
        }
        matches!(message.body, Body::Rumor(_))
    }

    fn replica(&self, id: NodeId) -> Option<&Replica> {
        Some(self.cluster.endpoint(id)?.replica())
    }

    fn heartbeat_state(&self, id: NodeId) -> Option<HeartbeatState> {
        Some(self.cluster.endpoint(id)?.heartbeat_state())
    }

    fn silence_deadline(&self, id: NodeId) -> Option<Moment> {
        self.detection_rules(self.rounds.now).silence_detection_deadline(id)
    }

    fn unanswered_since(&self, id: NodeId) -> Option<Moment> {
        let outage = self.detection_rules(self.rounds.now).outage(id)?;
        (self.member_state(id) == Some(MemberState::Unreachable)).then_some(outage.unanswered_since)
    }

    fn bookkeeping_stats(&self, now: Moment) -> BookkeepingStats {
        BookkeepingStats {
            exchanges: self.exchanges.pending.len(),
            oldest_exchange: self
                .exchanges
                .pending
                .oldest_sent_at()
                .map_or(Duration::ZERO, |sent_at| now.since(sent_at)),
            accused: self.detector.troubled.suspected().len(),
            acquitted: self.detector.troubled.refuted().len(),
            recent: self.cluster.recent_changes().len(),
            certificates: self.cluster.death_certificates().len(),
            fetching: self.transfers.streams.outbound.len(),
            serving: self.transfers.streams.inbound.len(),
            queued: self.outbox.transmits.len()
                + self.outbox.events.len()
                + self.programs.requests.unpolled_count()
                + self.programs.queries.unpolled_count(),
            requests: self.programs.requests.len(),
            queries: self.programs.queries.len(),
            hot: self.rumors.hot_count(),
            wanted: self.transfers.needs.pull_count(),
        }
    }

    fn set_interner(&mut self, interner: Interner) {
        self.cluster.set_interner(interner);
    }

    fn warm_start_nodes<'a>(nodes: impl IntoIterator<Item = &'a Self>) -> PreloadedMembers {
        PreloadedMembers::new(
            nodes.into_iter().map(|node| (node.cluster.local_id(), node.cluster.own_endpoint())),
        )
    }

    fn has_recovered_recently(&self, id: NodeId) -> bool {
        self.detection_rules(self.rounds.now).recent_recovery(id).is_some()
    }

    fn warm_start(&mut self, now: Time, members: &PreloadedMembers) {
        self.begin_call(now);
        let expected_interval = self
            .detection_rules(now.moment)
            .expected_heartbeat_interval_for(self.cluster.live_members().len() + members.members().len());
        let mut heartbeat_history = HeartbeatHistory::new(now.moment, expected_interval);
        heartbeat_history.next_liveness_check_at =
            heartbeat_history.time_when_silence_reaches_phi(self.config.threshold, expected_interval);
        self.cluster.preload_members(members, now.moment, &heartbeat_history);
        // All nodes have the same list of live nodes, so a random start makes them relay different
        // heartbeats.
        self.exchanges.heartbeat_cursor = self.rng.random_below(self.cluster.live_members().len().max(1));
        self.exchanges.short_heartbeat_cursor = self.exchanges.heartbeat_cursor;
        self.exchanges.needs_deep_digest = false;
        self.exchanges.has_caught_up = true;
        self.lifecycle.join_progress.mark_joined();
        self.end_call(now);
    }
}
