//! Evaluates live nodes with the rule in `verdict`, and drops them from lookups or marks them as unreachable.
//!
//! A node that has contact with other nodes decides quickly, because the fault cannot be its own. An isolated
//! node holds its verdicts back. If the isolation lasts, it marks all other nodes as unreachable.

use crate::protocol::failure::detection::FailureDetection;
use crate::protocol::failure::detection_rules::{ISOLATION_TIMEOUT_INTERVALS, SILENCE_THRESHOLD_INTERVALS};
use crate::protocol::failure::verdict::Verdict;
use crate::state::event::{EventKind, UnreachableCause};
use crate::state::suspicion::MAX_REPORTED_FAILURES;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;

impl FailureDetection<'_> {
    /// Evaluates every suspected node, and every node that is due to be checked for missing heartbeats. Marks
    /// a node as unreachable if its failed probes or missing heartbeats justify that.
    pub(crate) fn evaluate_due_nodes(&mut self) {
        let now = self.now.moment;
        while let Some(id) = self.cluster.pop_due_liveness_check(now) {
            if self.convict_if_justified(id) {
                self.schedule_silence_check(id);
                self.expire_recovery(id);
            }
        }
        for id in self.detector.troubled.suspected().iter().copied().collect::<Vec<_>>() {
            self.convict_if_justified(id);
        }
        for (id, unanswered_since) in self.rules().nodes_to_drop() {
            self.begin_outage(id, unanswered_since, false);
        }
        self.mark_all_unreachable_if_isolated();
    }

    /// Forgets the recovery of the node `id` once it no longer matters for flap damping.
    fn expire_recovery(&mut self, id: NodeId) {
        if self.rules().trouble(id).is_some() && self.rules().recent_recovery(id).is_none() {
            self.update_trouble(id, |trouble| trouble.recovery = None);
        }
    }

    /// Marks the live node `id` as unreachable if its failed probes or missing heartbeats justify that. If only
    /// flap damping or this node's isolation holds the verdict back, drops the node from lookups. Returns whether
    /// the node is still live.
    pub(super) fn convict_if_justified(&mut self, id: NodeId) -> bool {
        let Some(input) = self.rules().verdict_input(id) else { return false };
        if planted!(NeverConvictsSomeNodes) && id.0.is_multiple_of(3) {
            return true;
        }
        match input.verdict() {
            Verdict::Unreachable { displayed_phi, cause, evidence_since } => {
                self.mark_unreachable(id, evidence_since, displayed_phi, cause);
                return false;
            }
            verdict @ (Verdict::RecentlyRecovered | Verdict::LocalNodePossiblyIsolated) => {
                let since =
                    input.failed_probes.map_or(input.last_contact_at, |probes| probes.first_failure_at);
                self.begin_outage(id, since, verdict == Verdict::RecentlyRecovered);
            }
            Verdict::BelowPhiThreshold
            | Verdict::ProbeFailuresTooRecent
            | Verdict::OwnProbePending
            | Verdict::UnconfirmedReports
            | Verdict::VerdictsSuspended => {}
        }
        true
    }

    pub(super) fn mark_unreachable(
        &mut self,
        id: NodeId,
        unanswered_since: Moment,
        phi: f64,
        cause: UnreachableCause,
    ) {
        self.set_unreachable(id, unanswered_since);
        self.report_failures_to_requesters(id, MAX_REPORTED_FAILURES);
        if !planted!(OmitsUnreachableEvent) {
            self.emit_event(id, EventKind::Unreachable { phi, cause });
        }
    }

    /// Marks all other nodes as unreachable if this node has been isolated for
    /// [`ISOLATION_TIMEOUT_INTERVALS`]. Nodes that recovered recently are exempt (flap damping). An overloaded
    /// node waits, because it has not searched for peers that are still running.
    ///
    /// For a node that stopped responding before the isolation, the time counts from its first failed probe.
    fn mark_all_unreachable_if_isolated(&mut self) {
        let timeout = ISOLATION_TIMEOUT_INTERVALS * self.config.interval + self.config.excused_silence();
        let time_without_messages = self.now.moment.since(self.detector.recent_contacts.last_message_at());
        if time_without_messages < SILENCE_THRESHOLD_INTERVALS * self.config.interval
            || self.detector.are_verdicts_suspended(self.now.moment)
            || self.detector.local_health.backoff_level() > 0
        {
            return;
        }
        if self.rules().isolation_duration().is_zero() && !self.rules().are_all_peers_silent() {
            return;
        }
        let last_message_at = self.detector.recent_contacts.last_message_at();
        for id in self.cluster.live_members().to_vec() {
            let own_suspicion =
                self.rules().suspicion(id).filter(|suspicion| suspicion.own_failed_probes > 0);
            let silent_since = own_suspicion
                .map_or(last_message_at, |suspicion| suspicion.first_failure_at.min(last_message_at));
            if self.now.moment.since(silent_since.max(self.detector.woke_at)) < timeout {
                continue;
            }
            if self.rules().is_flap_damped(id, self.last_contact_at(id)) {
                self.begin_outage(id, last_message_at, true);
                continue;
            }
            let phi = self.rules().silence_phi(id).max(self.config.threshold);
            self.mark_unreachable(id, last_message_at, phi, UnreachableCause::Attempts);
        }
    }
}
