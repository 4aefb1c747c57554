//! Broadcasts strong evidence and its refutations to the whole cluster at once ("Alarms" in PROTOCOL.md).
//!
//! These correspond to SWIM's suspect and alive messages, but do not wait to be piggybacked.
//! [`poll_evidence_broadcast`](FailureDetection::poll_evidence_broadcast) returns what is due, and rumors
//! carry it along the ring of ids, regardless of the rumor setting.

use std::time::Duration;

use crate::protocol::failure::detection::FailureDetection;
use crate::protocol::failure::rules::DetectionRules;
use crate::state::evidence::BroadcastStage;
use crate::types::name::NodeId;
use crate::types::time::Moment;
use crate::wire::message::Evidence;
use crate::wire::size;

/// The maximum number of evidence broadcasts per gossip interval. Evidence that arrives in between waits for
/// the next one.
const MAX_BROADCASTS_PER_INTERVAL: u32 = 10;

impl FailureDetection<'_> {
    /// Queues a broadcast if the evidence against the node `id` has reached a new stage: strong, or
    /// sufficient for a verdict.
    pub(super) fn broadcast_if_escalated(&mut self, id: NodeId) {
        let due_stage = self.rules().due_broadcast_stage(id);
        let Some(suspicion) = self.heartbeat_history_mut(id).and_then(|history| history.suspicion.as_mut())
        else {
            return;
        };
        if due_stage > suspicion.broadcast_stage {
            suspicion.broadcast_stage = due_stage;
            self.queue_broadcast(id);
        }
    }

    /// Queues a broadcast that the node `id` is live again, because other nodes may still consider it
    /// unreachable.
    pub(super) fn broadcast_recovery(&mut self, id: NodeId) {
        let last_alive_at = self
            .cluster
            .endpoint(id)
            .map_or(self.now.moment, |endpoint| endpoint.heartbeat_history.last_contact_at);
        self.detector.refutations.insert(id, (last_alive_at, self.cluster.round()));
        self.queue_broadcast(id);
    }

    /// Queues a broadcast that this node is alive, in response to evidence against it.
    pub(super) fn refute_own_suspicion(&mut self) {
        self.queue_broadcast(self.cluster.local_id());
    }

    /// Checks reported failed probes of the node `id`, sent from `first_failure_at` to `latest_failure_at`,
    /// against this node's last contact with it. Returns the time from which the failures count, or `None` if
    /// that contact refutes them.
    ///
    /// A contact after the first failure refutes the evidence, and this is broadcast once. If the failures
    /// already span the patience, however, the node may have crashed just after that contact, so the later
    /// failures still count.
    pub(super) fn unrefuted_evidence_start(
        &mut self,
        id: NodeId,
        first_failure_at: Moment,
        latest_failure_at: Moment,
    ) -> Option<Moment> {
        let endpoint = self.cluster.endpoint(id)?;
        // A pause shifts the time of the last contact, so only the heartbeat says when the node really ran.
        let is_shifted = endpoint.heartbeat_history.last_contact_at <= self.detector.resumed_at;
        let last_alive_at = if is_shifted {
            endpoint.heartbeat_authored_at
        } else {
            endpoint.heartbeat_history.last_contact_at
        };
        if last_alive_at < first_failure_at {
            return Some(first_failure_at);
        }
        if latest_failure_at.since(first_failure_at) >= self.config.patience_duration() {
            return (last_alive_at < latest_failure_at).then(|| last_alive_at + Duration::from_micros(1));
        }
        if self.detector.refutations.get(&id).is_none_or(|(alive_at, _)| *alive_at < first_failure_at) {
            self.detector.refutations.insert(id, (last_alive_at, self.cluster.round()));
            self.queue_broadcast(id);
        }
        None
    }

    fn queue_broadcast(&mut self, id: NodeId) {
        self.detector.pending_broadcasts.insert(id);
    }

    /// Returns the evidence and refutations to broadcast now. Returns nothing if the previous broadcast was
    /// too recent.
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

    /// Removes nodes from the broadcast queue and returns their strong evidence or refutations, as many as
    /// fit in one datagram.
    fn drain_broadcast_queue(&mut self) -> Vec<Evidence> {
        let mut remaining_bytes =
            self.config.datagram.saturating_sub(size::MESSAGE_OVERHEAD + size::LIST_OVERHEAD);
        let mut batch = Vec::new();
        while let Some(&id) = self.detector.pending_broadcasts.first() {
            let rules = self.rules();
            let strong_evidence = rules.evidence_against(id).filter(|_| rules.has_strong_evidence(id));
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
    /// Returns the broadcast stage that the evidence against the node `id` has reached.
    ///
    /// Even strong evidence is held back for two fifths of the patience. By then most evidence that is due to
    /// packet loss has been refuted, and nodes that have contact with the suspect in their next round can
    /// still refute the rest in time.
    fn due_broadcast_stage(&self, id: NodeId) -> BroadcastStage {
        match self.suspicion(id).filter(|_| self.has_strong_evidence(id)) {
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
    fn refutation(&self, id: NodeId) -> Option<Evidence> {
        let is_local_node = id == self.cluster.local_id();
        let alive_at = if is_local_node { self.now } else { self.detector.refutations.get(&id)?.0 };
        self.alive_evidence(id, alive_at)
    }
}
