//! Tells the whole cluster at once that a node has failed many probes (strong *evidence* against it), or that
//! it is alive after all (a *refutation*). See "Evidence broadcasts" in docs/protocol/failure-detection.md.
//!
//! These broadcasts correspond to SWIM's suspect and alive messages, but do not wait to be piggybacked.
//! [`poll_evidence_broadcast`](FailureDetection::poll_evidence_broadcast) returns what is due. Rumor messages
//! carry it along the ring of node ids, regardless of the rumor setting.

use std::time::Duration;

use crate::protocol::failure::detection::FailureDetection;
use crate::protocol::failure::detection_rules::DetectionRules;
use crate::state::suspicion::BroadcastStage;
use crate::state::trouble::Refutation;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::wire::message::Evidence;
use crate::wire::size;

/// The maximum number of times per gossip interval that a node broadcasts failed probes or refutations.
/// Anything that comes up between two broadcasts waits for the next one.
const MAX_BROADCASTS_PER_INTERVAL: u32 = 10;

impl FailureDetection<'_> {
    /// Queues a broadcast of the failed probes of the node `id` if their phi has reached a new stage. The
    /// stages are half the threshold ("strong"), and enough to mark the node as unreachable.
    pub(super) fn broadcast_if_evidence_escalated(&mut self, id: NodeId) {
        let due_stage = self.rules().due_broadcast_stage(id);
        let Some(suspicion) = self.suspicion_mut(id) else { return };
        if due_stage > suspicion.broadcast_stage {
            suspicion.broadcast_stage = due_stage;
            self.queue_broadcast(id);
        }
    }

    /// Queues a broadcast that the node `id` was running at `alive_at`, because other nodes may suspect it or
    /// consider it unreachable. Gossip messages repeat this for a few rounds.
    pub(super) fn broadcast_refutation(&mut self, id: NodeId, alive_at: Moment) {
        let refutation = Refutation { alive_at, round: self.cluster.round() };
        self.update_trouble(id, |trouble| trouble.refutation = Some(refutation));
        self.queue_broadcast(id);
    }

    /// Queues a broadcast that this node is alive, because other nodes suspect it.
    pub(super) fn refute_suspicion_of_self(&mut self) {
        self.queue_broadcast(self.cluster.local_id());
    }

    /// Compares a report of failed probes of the node `id` with this node's last contact with that node. The
    /// probes were sent from `first_failure_at` to `latest_failure_at`. Returns the time from which the
    /// failures count, or `None` if the contact refutes them.
    ///
    /// A contact after the first failure normally refutes the report, and the refutation is broadcast once.
    /// The exception is a report whose failures already span the configured `patience`. The node may then
    /// have crashed just after the contact, so the later failures still count.
    pub(super) fn first_unrefuted_failure_time(
        &mut self,
        id: NodeId,
        first_failure_at: Moment,
        latest_failure_at: Moment,
    ) -> Option<Moment> {
        let last_alive_at = self.last_contact_at(id);
        if last_alive_at < first_failure_at {
            return Some(first_failure_at);
        }
        if latest_failure_at.since(first_failure_at) >= self.config.patience_duration() {
            return (last_alive_at < latest_failure_at).then(|| last_alive_at + Duration::from_micros(1));
        }
        let refutation = self.rules().trouble(id).and_then(|trouble| trouble.refutation);
        if refutation.is_none_or(|refutation| refutation.alive_at < first_failure_at) {
            self.broadcast_refutation(id, last_alive_at);
        }
        None
    }

    fn queue_broadcast(&mut self, id: NodeId) {
        self.detector.pending_broadcasts.insert(id);
    }

    /// Returns the reports of failed probes and the refutations to broadcast now. Returns nothing if the
    /// previous broadcast was too recent.
    pub(crate) fn poll_evidence_broadcast(&mut self) -> Vec<Evidence> {
        if self.detector.broadcast_due_at().is_none_or(|due_at| due_at > self.now.moment) {
            return Vec::new();
        }
        let evidence = self.drain_broadcast_queue();
        if !evidence.is_empty() {
            // Under overload, broadcasts are spaced further apart, and gossip rounds carry most of the
            // evidence.
            let delay =
                self.detector.local_health.scale_delay(self.config.interval / MAX_BROADCASTS_PER_INTERVAL);
            self.detector.next_broadcast_at = self.now.moment + delay;
        }
        evidence
    }

    /// Removes as many nodes from the broadcast queue as one datagram can report on. Returns, for each node,
    /// a report of its failed probes or a refutation.
    fn drain_broadcast_queue(&mut self) -> Vec<Evidence> {
        let mut remaining_bytes =
            self.config.datagram.saturating_sub(size::MESSAGE_OVERHEAD + size::LIST_OVERHEAD);
        let mut batch = Vec::new();
        while let Some(&id) = self.detector.pending_broadcasts.first() {
            let rules = self.rules();
            let strong_evidence =
                rules.evidence_against(id).filter(|_| rules.has_strong_failure_evidence(id));
            if let Some(evidence) = strong_evidence.or_else(|| rules.refutation(id)) {
                let Some(bytes_left) = remaining_bytes.checked_sub(size::evidence_len(&evidence)) else {
                    return batch;
                };
                remaining_bytes = bytes_left;
                batch.push(evidence);
            }
            self.detector.pending_broadcasts.pop_first();
        }
        batch
    }
}

impl DetectionRules<'_> {
    /// Returns which broadcast, if any, the failed probes of the node `id` justify by now.
    ///
    /// Even many failures are not broadcast until two fifths of the configured `patience` have passed. By
    /// then, most suspicions caused by packet loss have been refuted. The remaining time still lets a node
    /// that reaches the suspect in its next round refute a false suspicion before the suspect is marked as
    /// unreachable.
    fn due_broadcast_stage(&self, id: NodeId) -> BroadcastStage {
        match self.suspicion(id).filter(|_| self.has_strong_failure_evidence(id)) {
            Some(_) if self.has_conclusive_probe_failures(id) => BroadcastStage::Verdict,
            Some(suspicion)
                if self.now.since(suspicion.first_failure_at) >= self.config.patience_duration() * 2 / 5 =>
            {
                BroadcastStage::StrongEvidence
            }
            Some(_) | None => BroadcastStage::NotBroadcast,
        }
    }

    /// Returns the refutation to broadcast for the node `id`, or `None` if none is recorded. This node can
    /// always vouch for itself.
    pub(super) fn refutation(&self, id: NodeId) -> Option<Evidence> {
        let is_local_node = id == self.cluster.local_id();
        let alive_at = if is_local_node { self.now } else { self.trouble(id)?.refutation?.alive_at };
        self.build_refutation(id, alive_at)
    }
}
