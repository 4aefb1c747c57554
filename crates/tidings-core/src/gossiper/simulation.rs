//! Answers for simulators, and for checkers that look at every step whether the promises are kept.

use std::time::Duration;

use super::Gossiper;
use crate::protocol::peers::selection::RoundTargets;
use crate::state::cluster::warm_start::{Interner, PreloadedMembers};
use crate::state::phi::HeartbeatHistory;
use crate::state::replica::Replica;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::{Moment, Time};
use crate::types::version::HeartbeatState;
use crate::wire::message::{Body, Message};

/// What a node keeps beside the states of nodes. All of it is bounded, and is dropped once it has served.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BookkeepingStats {
    /// Exchanges that are not over.
    pub exchanges: usize,
    /// How long ago the oldest of these exchanges began.
    pub oldest_exchange: Duration,
    /// Nodes with evidence against them.
    pub accused: usize,
    /// Nodes that are no longer suspected, as long as other nodes are notified of that.
    pub acquitted: usize,
    /// Owners that changed here lately.
    pub recent: usize,
    /// Death certificates of forgotten nodes.
    pub certificates: usize,
    /// Streams that this node opened.
    pub fetching: usize,
    /// Streams that other nodes opened.
    pub serving: usize,
    /// Messages, events, answers, questions and replies that wait to be polled.
    pub queued: usize,
    /// Requests to owners that are under way.
    pub requests: usize,
    /// Queries that are not over: of this node, and of others as far as it knows them.
    pub queries: usize,
    /// Owners with updates that this node still has to spread.
    pub hot: usize,
    /// Owners with updates that were offered to this node and have not arrived yet.
    pub wanted: usize,
}

impl Gossiper {
    /// Returns the rounds that this node has run since it started, with their targets.
    #[must_use]
    pub fn round_targets(&self) -> RoundTargets {
        self.round_targets
    }

    /// Returns whether `message`, which this node is about to handle, is a rumor or delivers what a rumor offered.
    #[must_use]
    pub fn is_rumor_delivery(&self, message: &Message) -> bool {
        if let Body::Ack2(news) = &message.body {
            return news
                .deltas
                .first()
                .is_some_and(|delta| self.rumors.has_offer(delta.owner, message.exchange));
        }
        matches!(message.body, Body::Rumor(_))
    }

    /// The ids of all known nodes, this one included, in rising order.
    #[must_use]
    pub fn node_ids(&self) -> &[NodeId] {
        self.cluster.endpoints().ids()
    }

    /// This node's replica of `id`. For this node's own id, its own state.
    #[must_use]
    pub fn replica(&self, id: NodeId) -> Option<&Replica> {
        Some(self.cluster.endpoint(id)?.replica())
    }

    /// The newest known heartbeat of `id`.
    #[must_use]
    pub fn heartbeat_state(&self, id: NodeId) -> Option<HeartbeatState> {
        Some(self.cluster.endpoint(id)?.heartbeat_state())
    }

    /// What is believed of `id`. `None` for this node itself, and for an unknown node.
    #[must_use]
    pub fn member_state(&self, id: NodeId) -> Option<MemberState> {
        self.cluster.member_state(id)
    }

    /// The latest time at which silence alone will have marked `id` as unreachable. This node may have reckoned with
    /// half as many heartbeats when it last looked at `id`. It looks again once in three times the spacing of
    /// heartbeats. After a pause, it first waits until it may mark nodes as unreachable again.
    #[must_use]
    pub fn silence_deadline(&self, id: NodeId) -> Option<Moment> {
        self.detection_rules(self.schedule.now).silence_verdict_deadline(id)
    }

    /// Since when `id` had not answered when it was marked as unreachable, if it was. It is live again only if it ran
    /// after that.
    #[must_use]
    pub fn unanswered_since(&self, id: NodeId) -> Option<Moment> {
        self.detector.recent_contacts.unanswered_since(id)
    }

    /// What this node keeps at `now` beside the states of nodes.
    #[must_use]
    pub fn bookkeeping_stats(&self, now: Moment) -> BookkeepingStats {
        BookkeepingStats {
            exchanges: self.exchanges.len(),
            oldest_exchange: self.exchanges.oldest_sent_at().map_or(Duration::ZERO, |sent| now.since(sent)),
            accused: self.detector.suspected().len(),
            acquitted: self.detector.refutations().len(),
            recent: self.cluster.recent_changes().len(),
            certificates: self.cluster.certificates().len(),
            fetching: self.streams.outbound.len(),
            serving: self.streams.inbound.len(),
            queued: self.outbox.transmits.len()
                + self.outbox.events.len()
                + self.programs.requests.unpolled_count()
                + self.programs.queries.unpolled_count(),
            requests: self.programs.requests.len(),
            queries: self.programs.queries.len(),
            hot: self.rumors.hot_and_awaited_counts().0,
            wanted: self.rumors.hot_and_awaited_counts().1,
        }
    }
}

impl Gossiper {
    /// Lets this node share equal records of nodes with all cores in this process that have the same `interner`. This
    /// saves memory, and changes nothing else. A core that has a process of its own does not need it.
    pub fn set_interner(&mut self, interner: Interner) {
        self.cluster.set_interner(interner);
    }

    /// These nodes as they are now, to be made known to each of them: see [`acquaint`](Self::acquaint).
    #[must_use]
    pub fn warm_start_nodes<'a>(nodes: impl IntoIterator<Item = &'a Self>) -> PreloadedMembers {
        PreloadedMembers::new(
            nodes.into_iter().map(|node| (node.cluster.local_id(), node.cluster.own_endpoint())),
        )
    }

    /// Makes all nodes in `with` known from `now` on, as if this node had known them for long. They are live for it,
    /// and it has no events and no updates of them. Simulations that begin with a large cluster use this. Nodes that
    /// are known already stay as they are.
    pub fn warm_start(&mut self, now: Time, with: &PreloadedMembers) {
        self.begin_call(now);
        let floor = self
            .detection_rules(now.moment)
            .expected_heartbeat_interval_for(self.cluster.live_members().len() + with.members().len());
        let mut pulse = HeartbeatHistory::new(now.moment, floor);
        pulse.next_check_at = pulse.silence_deadline(self.config.threshold, floor);
        self.cluster.preload_members(with, now.moment, &pulse);
        // All nodes have the same list of live nodes. Each should relay other heartbeats.
        self.heartbeat_cursor = self.rng.random_below(self.cluster.live_members().len().max(1));
        self.short_heartbeat_cursor = self.heartbeat_cursor;
        self.needs_deep_digest = false;
        self.has_caught_up = true;
        self.joining.mark_joined();
        self.end_call(now);
    }
}
