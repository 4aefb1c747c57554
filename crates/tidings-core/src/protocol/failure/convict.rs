//! Evaluates live nodes with the rule in `verdict`, and marks them as unreachable.
//!
//! A node that has contact with other nodes decides quickly, because the fault cannot be its own. An isolated
//! node marks no individual node as unreachable. If the isolation lasts, it marks all of them together.

use crate::protocol::failure::detection::FailureDetection;
use crate::protocol::failure::detection_rules::SILENCE_THRESHOLD_INTERVALS;
use crate::protocol::failure::verdict::Verdict;
use crate::state::event::{EventKind, UnreachableCause};
use crate::state::suspicion::MAX_REPORTED_FAILURES;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// The number of gossip intervals without any message after which an isolated node marks all other nodes as
/// unreachable.
const ISOLATION_TIMEOUT_INTERVALS: u32 = 10;

impl FailureDetection<'_> {
    /// Evaluates every suspected node, and every node that is due to be checked for missing heartbeats. Marks
    /// a node as unreachable if its failed probes or missing heartbeats justify that.
    pub(crate) fn evaluate_due_nodes(&mut self) {
        let now = self.now.moment;
        while let Some(id) = self.cluster.pop_due_liveness_check(now) {
            if self.convict_if_justified(id) {
                self.schedule_silence_check(id);
            }
        }
        for id in self.detector.suspected.iter().copied().collect::<Vec<_>>() {
            self.convict_if_justified(id);
        }
    }

    /// Marks the live node `id` as unreachable if its failed probes or missing heartbeats justify that.
    /// Returns whether the node is still live.
    pub(super) fn convict_if_justified(&mut self, id: NodeId) -> bool {
        let Some(input) = self.rules().verdict_input(id) else { return false };
        if planted!(NeverConvictsSomeNodes) && id.0.is_multiple_of(3) {
            return true;
        }
        let verdict = input.verdict();
        if verdict == Verdict::RecentlyRecovered {
            self.record_flap_damped_verdict(id);
        }
        let Verdict::Unreachable { displayed_phi: phi, cause, evidence_since } = verdict else {
            let persistence_threshold =
                self.config.patience_duration() + SILENCE_THRESHOLD_INTERVALS * self.config.interval;
            if let Some(suspicion) =
                self.heartbeat_history_mut(id).and_then(|history| history.suspicion.as_mut())
            {
                suspicion.is_verdict_overdue = suspicion.has_failures_spanning(persistence_threshold);
            }
            return true;
        };
        self.mark_unreachable(id, evidence_since, phi, cause);
        false
    }

    /// Records that only flap damping (extra time for a node that recovered recently) keeps the node `id`
    /// from being marked as unreachable. If the node responds after this, that counts as another recovery.
    fn record_flap_damped_verdict(&mut self, id: NodeId) {
        if let Some(suspicion) = self.heartbeat_history_mut(id).and_then(|history| history.suspicion.as_mut())
        {
            suspicion.is_verdict_flap_damped = true;
        }
    }

    pub(super) fn mark_unreachable(
        &mut self,
        id: NodeId,
        unanswered_since: Moment,
        phi: f64,
        cause: UnreachableCause,
    ) {
        self.stop_monitoring(id, MemberState::Unreachable);
        self.detector.recent_contacts.record_unreachable(id, unanswered_since);
        self.report_failures_to_requesters(id, MAX_REPORTED_FAILURES);
        if !planted!(OmitsUnreachableEvent) {
            self.emit_event(id, EventKind::Unreachable { phi, cause });
        }
    }

    /// Marks all other nodes as unreachable if this node has been isolated for
    /// [`ISOLATION_TIMEOUT_INTERVALS`]. Nodes that recovered recently are exempt (flap damping).
    pub(crate) fn mark_all_unreachable_if_isolated(&mut self) {
        let interval = self.config.interval;
        let time_without_messages = self.now.moment.since(self.detector.recent_contacts.last_message_at());
        if time_without_messages < ISOLATION_TIMEOUT_INTERVALS * interval
            || self.detector.are_verdicts_suspended(self.now.moment)
        {
            return;
        }
        if self.rules().isolation_duration() < ISOLATION_TIMEOUT_INTERVALS * interval
            && !self.rules().are_all_peers_silent()
        {
            return;
        }
        let last_message_at = self.detector.recent_contacts.last_message_at();
        for id in self.cluster.live_members().to_vec() {
            let last_contact_at = self
                .cluster
                .endpoint(id)
                .map_or(last_message_at, |endpoint| endpoint.heartbeat_history.last_contact_at);
            if self.rules().is_flap_damped(id, last_contact_at) {
                self.record_flap_damped_verdict(id);
                continue;
            }
            let phi = self.rules().silence_phi(id).max(self.config.threshold);
            self.mark_unreachable(id, last_message_at, phi, UnreachableCause::Attempts);
        }
    }
}
