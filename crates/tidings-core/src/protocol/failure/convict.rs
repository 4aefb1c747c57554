//! When nodes are judged, and what follows.
//!
//! A node that has contact with others decides quickly, since the fault is not its own. A node that is alone marks no
//! single node as unreachable. After a while, it marks all others together.

use crate::protocol::failure::detection::FailureDetection;
use crate::protocol::failure::indirect_probes::MAX_REPORTED_FAILURES;
use crate::protocol::failure::rules::SILENCE_INTERVALS;
use crate::protocol::failure::verdict::Verdict;
use crate::state::event::{EventKind, UnreachableCause};
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// For how many intervals a node is alone before it marks all others as unreachable.
const ISOLATION_VERDICT_INTERVALS: u32 = 10;

impl FailureDetection<'_> {
    /// Marks nodes as unreachable if there is enough evidence against them.
    pub(crate) fn evaluate_due_nodes(&mut self) {
        let now = self.now.moment;
        while let Some(id) = self.cluster.pop_due_check(now) {
            if self.evaluate_node(id) {
                self.schedule_check(id);
            }
        }
        for id in self.detector.suspected.iter().copied().collect::<Vec<_>>() {
            self.evaluate_node(id);
        }
    }

    /// Marks `id` as unreachable if it is live and there is enough evidence against it. Returns whether it is still
    /// live.
    pub(super) fn evaluate_node(&mut self, id: NodeId) -> bool {
        let Some(case) = self.rules().verdict_input(id) else { return false };
        if planted!(NeverConvictsSomeNodes) && id.0.is_multiple_of(3) {
            return true;
        }
        let verdict = case.verdict();
        if verdict == Verdict::RecentlyRecovered {
            self.defer_verdict(id);
        }
        let Verdict::Unreachable { displayed_phi: phi, cause, evidence_since: since } = verdict else {
            let span = self.config.patience_duration() + SILENCE_INTERVALS * self.config.interval;
            if let Some(suspicion) = self.heartbeat_history_mut(id).and_then(|pulse| pulse.suspicion.as_mut())
            {
                suspicion.is_persistent = suspicion.has_failures_spanning(span);
            }
            return true;
        };
        self.mark_unreachable(id, since, phi, cause);
        false
    }

    /// The evidence against `id` would be enough if it had not come back lately. If it answers now, that counts as another
    /// return.
    fn defer_verdict(&mut self, id: NodeId) {
        if let Some(suspicion) = self.heartbeat_history_mut(id).and_then(|pulse| pulse.suspicion.as_mut()) {
            suspicion.is_verdict_deferred = true;
        }
    }

    fn mark_unreachable(&mut self, id: NodeId, first: Moment, phi: f64, cause: UnreachableCause) {
        self.stop_monitoring(id, MemberState::Unreachable);
        self.detector.recent_contacts.record_unreachable(id, first);
        self.report_failures_to_requesters(id, MAX_REPORTED_FAILURES);
        if !planted!(OmitsUnreachableEvent) {
            self.emit_event(id, EventKind::Unreachable { phi, cause });
        }
    }

    /// Marks all other nodes as unreachable together, if this node has been alone for ten intervals.
    pub(crate) fn mark_all_unreachable_if_isolated(&mut self) {
        let interval = self.config.interval;
        let unheard_for = self.now.moment.since(self.detector.recent_contacts.last_message_at());
        if unheard_for < ISOLATION_VERDICT_INTERVALS * interval
            || self.detector.are_verdicts_suspended(self.now.moment)
        {
            return;
        }
        if self.rules().isolation_duration() < ISOLATION_VERDICT_INTERVALS * interval
            && !self.rules().are_all_peers_silent()
        {
            return;
        }
        let first = self.detector.recent_contacts.last_message_at();
        for id in self.cluster.live_members().to_vec() {
            let last_contact = self
                .cluster
                .endpoint(id)
                .map_or(first, |endpoint| endpoint.heartbeat_history.last_contact_at);
            if self.rules().is_flap_damped(id, last_contact) {
                self.defer_verdict(id);
                continue;
            }
            let phi = self.rules().silence_phi(id).max(self.config.threshold);
            self.mark_unreachable(id, first, phi, UnreachableCause::Attempts);
        }
    }
}
