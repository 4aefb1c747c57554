//! Direct probes: records this node's failed probes, schedules retries, and chooses additional nodes to
//! probe.
//!
//! Unlike in SWIM there is no separate ping message. Every gossip exchange that this node starts is a probe,
//! which fails if the ACK does not arrive in time.

use std::time::Duration;

use crate::protocol::failure::detection::FailureDetection;
use crate::protocol::failure::detection_rules::QUIET_NODE_PROBE_LIMITS;
use crate::protocol::peers::pending_exchanges::PendingExchange;
use crate::state::phi_accrual::MIN_PROBE_SPACING;
use crate::state::suspicion::Suspicion;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// The number of gossip intervals between probes of a suspected node, once further failures would not raise
/// its phi. These probes only give the node a chance to refute the suspicion.
const SLOW_PROBE_INTERVALS: u32 = 5;
/// The number of nodes that must fail this node's probes before this node assumes a mass failure. It then
/// searches for surviving nodes by probing those without recent contact. In a small cluster, the number is
/// one lower.
const QUIET_PROBING_MIN_SUSPECTS: usize = 3;

impl FailureDetection<'_> {
    /// Records that the probe sent to the node `id` at `sent_at` has timed out, and schedules a retry. As
    /// needed, requests indirect probes, and reports the failure to the nodes that asked for this probe.
    /// Probes sent in quick succession count once, because the same network glitch can fail them all.
    pub(crate) fn record_failed_probe(&mut self, id: NodeId, sent_at: Moment) {
        if self.cluster.member_state(id) != Some(MemberState::Live) {
            return; // Evidence only matters for live nodes.
        }
        let now = self.now.moment;
        let min_spacing = self.smoothed_rtt.unwrap_or(MIN_PROBE_SPACING).max(MIN_PROBE_SPACING);
        let interval = self.config.interval;
        let failed_probes_before_backoff = if planted!(SkipsProbeBackoff) {
            u32::MAX
        } else {
            self.rules().failed_probes_before_backoff(id)
        };
        let patience = self.config.patience_duration();
        let Some(history) =
            self.heartbeat_history_mut(id).filter(|history| history.last_contact_at <= sent_at)
        else {
            return;
        };
        let suspicion =
            history.suspicion.get_or_insert_with(|| Box::new(Suspicion::new(sent_at, interval / 10)));
        if suspicion.own_failed_probes == 0 || sent_at.since(suspicion.last_own_failure_at) >= min_spacing {
            suspicion.own_failed_probes += 1;
            suspicion.last_own_failure_at = sent_at;
            suspicion.updated_at = now;
            suspicion.first_failure_at = suspicion.first_failure_at.min(sent_at);
            suspicion.latest_failure_at = suspicion.latest_failure_at.max(sent_at);
        }
        // The next probe must be spaced from this one, and the time spent waiting for the response counts
        // towards that.
        let remaining_spacing = min_spacing.saturating_sub(now.since(sent_at));
        let retry_delay = if planted!(SkipsProbeBackoff) {
            Duration::ZERO
        } else {
            suspicion.retry_delay.max(remaining_spacing)
        };
        let remaining_patience = (suspicion.first_failure_at + patience).since(now);
        let next_probe_delay = if suspicion.own_failed_probes < failed_probes_before_backoff {
            retry_delay
        } else if failed_probes_before_backoff > 1 && !remaining_patience.is_zero() {
            // The evidence only counts once a probe has also failed after the patience.
            retry_delay.max(remaining_patience)
        } else {
            retry_delay.max(SLOW_PROBE_INTERVALS * interval)
        };
        suspicion.next_probe_at = Some(now + next_probe_delay);
        let failed_probes = suspicion.own_failed_probes;
        if !planted!(SkipsProbeBackoff) {
            suspicion.retry_delay = (suspicion.retry_delay * 3 / 2).min(interval * 3 / 10);
        }
        self.detector.locally_suspected.insert(id);
        self.detector.suspected.insert(id);
        self.report_failures_to_requesters(id, failed_probes);
        self.request_indirect_probes(id);
        self.broadcast_if_evidence_escalated(id);
    }

    /// Handles the response of the node `id` to `exchange`: updates the overload and packet loss estimates,
    /// and ends any suspicion against that node.
    pub(crate) fn on_probe_answered(&mut self, id: NodeId, exchange: &PendingExchange) {
        let is_late = exchange.times_out_at.is_none();
        self.detector.probe_responses_this_round += 1;
        self.detector.local_health.record_answer(is_late);
        if exchange.expected_peer == Some(id) && !is_late {
            self.detector.probe_loss.record_answer();
        }
        self.detector.crash_checks.on_probe_answered(id, exchange.sent_at);
        self.report_answer_to_requesters(id);
    }

    /// Returns whether the caller should retry probing the suspected node `id` now. A due retry is charged to
    /// this round's budget.
    pub(crate) fn try_start_due_probe_retry(&mut self, id: NodeId) -> bool {
        let is_due = self.rules().probe_retry_due_at(id).is_some_and(|retry_at| retry_at <= self.now.moment);
        if !is_due {
            return false;
        }
        if !planted!(SkipsProbeBackoff) {
            self.detector.probe_retries_left -= 1;
        }
        self.clear_scheduled_probe(id)
    }

    /// Clears the scheduled probe of the suspected node `id`, because that probe is about to be sent. Returns
    /// whether this node may gossip with that node.
    pub(super) fn clear_scheduled_probe(&mut self, id: NodeId) -> bool {
        if let Some(suspicion) = self.heartbeat_history_mut(id).and_then(|history| history.suspicion.as_mut())
        {
            suspicion.next_probe_at = None;
        }
        self.contacts.can_gossip_with(id)
    }

    /// Probes a random unreachable node if another node has recovered recently, because both may have been
    /// affected by the same fault.
    pub(crate) fn probe_unreachable_after_recovery(&mut self) {
        let unreachable_ids = self.cluster.members_in(MemberState::Unreachable);
        let cutoff = self.now.moment - SLOW_PROBE_INTERVALS * self.config.interval;
        if unreachable_ids.is_empty() || !self.detector.recent_contacts.has_recovery_since(cutoff) {
            return;
        }
        if let Some(&id) = self.rng.pick(unreachable_ids) {
            self.queue_extra_probe(id);
        }
    }

    /// Queues an additional probe of the node `id`, unless this round's retry budget is used up.
    pub(crate) fn queue_extra_probe(&mut self, id: NodeId) {
        if self.detector.probe_retries_left > 0 {
            self.detector.probe_retries_left -= 1;
            self.outbox.probe_targets.push(id);
        }
    }

    /// If several nodes have stopped responding, returns additional nodes to probe: a random selection of
    /// live nodes without recent contact. After a mass failure, this lets the surviving nodes find each
    /// other.
    pub(crate) fn select_quiet_nodes_to_probe(&mut self) -> Vec<NodeId> {
        let suspect_count = self.detector.locally_suspected.len();
        let answer_count = std::mem::take(&mut self.detector.probe_responses_this_round);
        let is_small_cluster = self.rules().has_frequent_heartbeats();
        let min_suspects =
            if is_small_cluster { QUIET_PROBING_MIN_SUSPECTS - 1 } else { QUIET_PROBING_MIN_SUSPECTS };
        if suspect_count < min_suspects || 3 * suspect_count < answer_count as usize {
            return Vec::new();
        }
        let now = self.now.moment;
        let interval = self.config.interval;
        let lacks_contact = |id: &NodeId| {
            let last_contact_at =
                self.cluster.endpoint(*id).map(|endpoint| endpoint.heartbeat_history.last_contact_at);
            !self.detector.suspected.contains(id)
                && last_contact_at.is_some_and(|contact_at| contact_at + interval < now)
        };
        let mut quiet_nodes: Vec<_> =
            self.rules().live_gossip_partners().iter().copied().filter(lacks_contact).collect();
        self.rng.shuffle(&mut quiet_nodes);
        // Every survivor searches too, so widen the search only if few of the last probes were answered,
        // which means that few nodes are left.
        let previous_count = if planted!(IgnoresLocalHealth) {
            QUIET_NODE_PROBE_LIMITS.1
        } else {
            self.detector.quiet_node_probes_per_round
        };
        let next_count = if 3 * answer_count <= previous_count || planted!(IgnoresLocalHealth) {
            4 * previous_count
        } else {
            previous_count / 2
        };
        let min_count =
            if is_small_cluster { 2 * QUIET_NODE_PROBE_LIMITS.0 } else { QUIET_NODE_PROBE_LIMITS.0 };
        self.detector.quiet_node_probes_per_round = next_count.clamp(min_count, QUIET_NODE_PROBE_LIMITS.1);
        quiet_nodes.truncate(
            self.detector.local_health.scale_budget(self.detector.quiet_node_probes_per_round) as usize,
        );
        quiet_nodes
    }
}
