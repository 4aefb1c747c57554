//! Evidence that all nodes should hear of at once: new strong evidence, and news that refutes it.
//!
//! [`poll_evidence_broadcast`](FailureDetection::poll_evidence_broadcast) says what there is to tell. Rumors carry it along the ring of ids, however other news is
//! told.

use std::time::Duration;

use crate::protocol::failure::detection::FailureDetection;
use crate::protocol::failure::rules::DetectionRules;
use crate::state::evidence::BroadcastStage;
use crate::types::name::NodeId;
use crate::types::time::Moment;
use crate::wire::message::Evidence;
use crate::wire::size;

/// How many alarms are given in an interval at most. Evidence that comes in between waits for the next alarm.
const MAX_BROADCASTS_PER_INTERVAL: u32 = 10;

impl FailureDetection<'_> {
    /// Lets all nodes be told, if the evidence against `id` became strong, or the patience with it is over.
    pub(super) fn broadcast_if_escalated(&mut self, id: NodeId) {
        let due = self.rules().due_broadcast_stage(id);
        let Some(suspicion) = self.heartbeat_history_mut(id).and_then(|pulse| pulse.suspicion.as_mut())
        else {
            return;
        };
        if due > suspicion.broadcast_stage {
            suspicion.broadcast_stage = due;
            self.queue_broadcast(id);
        }
    }

    /// `id` is back, and other nodes may not have heard that.
    pub(super) fn broadcast_recovery(&mut self, id: NodeId) {
        let heard = self
            .cluster
            .endpoint(id)
            .map_or(self.now.moment, |endpoint| endpoint.heartbeat_history.last_contact_at);
        self.detector.refutations.insert(id, (heard, self.cluster.round()));
        self.queue_broadcast(id);
    }

    /// Another node suspects this one. This node says that it runs.
    pub(super) fn refute_own_suspicion(&mut self) {
        self.queue_broadcast(self.cluster.local_id());
    }

    /// The time from which on failed probes of `id` count, of those sent between `first` and `latest`. `None` if
    /// none count. If this node heard from `id` meanwhile, it says so, once. After the patience is over, that is too
    /// late, and `id` may have stopped just then. So the probes since count.
    pub(super) fn unrefuted_evidence_start(
        &mut self,
        id: NodeId,
        first: Moment,
        latest: Moment,
    ) -> Option<Moment> {
        let endpoint = self.cluster.endpoint(id)?;
        // A pause shifts the time of the last contact, so only the heartbeat says when the node really ran.
        let is_shifted = endpoint.heartbeat_history.last_contact_at <= self.detector.resumed_at;
        let heard = if is_shifted {
            endpoint.heartbeat_authored_at
        } else {
            endpoint.heartbeat_history.last_contact_at
        };
        if heard < first {
            return Some(first);
        }
        if latest.since(first) >= self.config.patience_duration() {
            return (heard < latest).then(|| heard + Duration::from_micros(1));
        }
        if self.detector.refutations.get(&id).is_none_or(|(at, _)| *at < first) {
            self.detector.refutations.insert(id, (heard, self.cluster.round()));
            self.queue_broadcast(id);
        }
        None
    }

    fn queue_broadcast(&mut self, id: NodeId) {
        self.detector.pending_broadcasts.insert(id);
    }

    /// What to tell all nodes now, unless there was an alarm just now.
    pub(crate) fn poll_evidence_broadcast(&mut self) -> Vec<Evidence> {
        if self.detector.broadcast_due_at().is_none_or(|due| due > self.now.moment) {
            return Vec::new();
        }
        let evidence = self.drain_broadcast_queue();
        if !evidence.is_empty() {
            // Under strain, rounds tell most of it.
            let wait =
                self.detector.local_health.scale_delay(self.config.interval / MAX_BROADCASTS_PER_INTERVAL);
            self.detector.next_broadcast_at = self.now.moment + wait;
        }
        evidence
    }

    /// Evidence that is strong and was not told yet, or news that refutes what was told: as much as fits a datagram. It
    /// counts as told from now on.
    fn drain_broadcast_queue(&mut self) -> Vec<Evidence> {
        let mut room = self.config.datagram.saturating_sub(size::MESSAGE_OVERHEAD + size::LIST_OVERHEAD);
        let mut news = Vec::new();
        while let Some(&id) = self.detector.pending_broadcasts.first() {
            let rules = self.rules();
            let strong = rules.evidence_against(id).filter(|_| rules.has_strong_evidence(id));
            if let Some(evidence) = strong.or_else(|| rules.refutation(id)) {
                let Some(left) = room.checked_sub(size::evidence_len(&evidence)) else { return news };
                room = left;
                news.push(evidence);
            }
            self.detector.pending_broadcasts.pop_first();
        }
        news
    }
}

impl DetectionRules<'_> {
    /// What all nodes should know of `id` by now. Even strong evidence is not told before two fifths of the patience are
    /// over. By then, most evidence that looks strong through losses is refuted. And nodes that hear from `id` in their
    /// next round still have time to say so.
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

    /// The news that `id` ran after it was suspected.
    fn refutation(&self, id: NodeId) -> Option<Evidence> {
        let is_me = id == self.cluster.local_id();
        let (at, _) = if is_me { (self.now, 0) } else { *self.detector.refutations.get(&id)? };
        self.alive_evidence(id, at)
    }
}
