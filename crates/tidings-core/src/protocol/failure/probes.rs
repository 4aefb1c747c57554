//! Failed probes of this node's own, and which nodes it probes next.

use std::time::Duration;

use crate::protocol::failure::detection::FailureDetection;
use crate::protocol::failure::rules::QUIET_NODE_PROBE_LIMITS;
use crate::protocol::peers::pending_exchanges::PendingExchange;
use crate::state::evidence::Suspicion;
use crate::state::phi::MIN_PROBE_SPACING;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// How many intervals there are between probes that would add nothing to the evidence. They are to refute it.
const SLOW_PROBE_INTERVALS: u32 = 5;
/// How many nodes have to leave this one without an answer before it searches for those that run. In a small cluster, one
/// less is enough.
const MIN_SUSPECTS_TO_PROBE_QUIET_NODES: usize = 3;

impl FailureDetection<'_> {
    /// A probe of `id`, sent at `sent`, failed. Probes that are too close to each other fail by the same bad luck, and
    /// count once.
    pub(crate) fn record_failed_probe(&mut self, id: NodeId, sent: Moment) {
        if self.cluster.member_state(id) != Some(MemberState::Live) {
            return; // Nobody waits for more evidence.
        }
        let now = self.now.moment;
        let apart = self.smoothed_rtt.unwrap_or(MIN_PROBE_SPACING).max(MIN_PROBE_SPACING);
        let interval = self.config.interval;
        let most = if planted!(SkipsProbeBackoff) { u32::MAX } else { self.rules().fast_probe_limit(id) };
        let patience = self.config.patience_duration();
        let Some(pulse) = self.heartbeat_history_mut(id).filter(|pulse| pulse.last_contact_at <= sent) else {
            return;
        };
        let suspicion = pulse.suspicion.get_or_insert_with(|| Box::new(Suspicion::new(sent, interval / 10)));
        if suspicion.own_failed_probes == 0 || sent.since(suspicion.last_own_failure_at) >= apart {
            suspicion.own_failed_probes += 1;
            suspicion.last_own_failure_at = sent;
            suspicion.updated_at = now;
            suspicion.first_failure_at = suspicion.first_failure_at.min(sent);
            suspicion.latest_failure_at = suspicion.latest_failure_at.max(sent);
        }
        // The next probe has to be apart from this one. The time spent waiting for the answer counts for that.
        let rest = apart.saturating_sub(now.since(sent));
        let wait = if planted!(SkipsProbeBackoff) { Duration::ZERO } else { suspicion.retry_delay.max(rest) };
        let wait = match (suspicion.first_failure_at + patience).since(now) {
            _ if suspicion.own_failed_probes < most => wait,
            // The evidence counts once there is a failed probe after the patience.
            rest if most > 1 && !rest.is_zero() => wait.max(rest),
            _ => wait.max(SLOW_PROBE_INTERVALS * interval),
        };
        suspicion.next_probe_at = Some(now + wait);
        let failed = suspicion.own_failed_probes;
        if !planted!(SkipsProbeBackoff) {
            suspicion.retry_delay = (suspicion.retry_delay * 3 / 2).min(interval * 3 / 10);
        }
        self.detector.locally_suspected.insert(id);
        self.detector.suspected.insert(id);
        self.report_failures_to_requesters(id, failed);
        self.request_indirect_probes(id);
        self.broadcast_if_escalated(id);
    }

    /// `id` answered `exchange`.
    pub(crate) fn on_probe_answered(&mut self, id: NodeId, exchange: &PendingExchange) {
        let is_late = exchange.times_out_at.is_none();
        self.detector.answers_this_round += 1;
        self.detector.local_health.record_answer(is_late);
        if exchange.expected_peer == Some(id) && !is_late {
            self.detector.probe_loss.record_answer();
        }
        self.report_answer_to_requesters(id);
    }

    /// Whether to probe the suspected node `id` again by now, beside the rounds.
    pub(crate) fn claim_due_retry(&mut self, id: NodeId) -> bool {
        let is_due = self.rules().retry_due_at(id).is_some_and(|next| next <= self.now.moment);
        self.detector.probe_retries_left -= u32::from(is_due && !planted!(SkipsProbeBackoff));
        is_due && self.begin_probe(id)
    }

    /// The suspected node `id` is to be probed now. Returns whether this node may do that.
    pub(super) fn begin_probe(&mut self, id: NodeId) -> bool {
        if let Some(suspicion) = self.heartbeat_history_mut(id).and_then(|pulse| pulse.suspicion.as_mut()) {
            suspicion.next_probe_at = None;
        }
        self.contacts.can_gossip_with(id)
    }

    /// Probes one of the unreachable nodes if another one came back lately: what kept them away may have been the same.
    pub(crate) fn probe_unreachable_after_recovery(&mut self) {
        let gone = self.cluster.members_in(MemberState::Unreachable);
        let then = self.now.moment - SLOW_PROBE_INTERVALS * self.config.interval;
        if gone.is_empty() || !self.detector.recent_contacts.has_recovery_since(then) {
            return;
        }
        if let Some(&id) = self.rng.pick(gone) {
            self.request_probe(id);
        }
    }

    /// Probes `id` beside the rounds, unless this round's retries are used up.
    pub(crate) fn request_probe(&mut self, id: NodeId) {
        if self.detector.probe_retries_left > 0 {
            self.detector.probe_retries_left -= 1;
            self.outbox.probe_targets.push(id);
        }
    }

    /// Nodes without recent contact, to probe them if several others do not answer. The nodes that are left have to find
    /// each other.
    pub(crate) fn select_quiet_nodes_to_probe(&mut self) -> Vec<NodeId> {
        let failed = self.detector.locally_suspected.len();
        let answers = std::mem::take(&mut self.detector.answers_this_round);
        let hears_of_all = self.rules().has_frequent_heartbeats();
        let some = if hears_of_all {
            MIN_SUSPECTS_TO_PROBE_QUIET_NODES - 1
        } else {
            MIN_SUSPECTS_TO_PROBE_QUIET_NODES
        };
        if failed < some || 3 * failed < answers as usize {
            return Vec::new();
        }
        let now = self.now.moment;
        let interval = self.config.interval;
        let lacks_contact = |id: &NodeId| {
            let heard = self.cluster.endpoint(*id).map(|endpoint| endpoint.heartbeat_history.last_contact_at);
            !self.detector.suspected.contains(id) && heard.is_some_and(|at| at + interval < now)
        };
        let mut found: Vec<_> = self.rules().live_partners().iter().copied().filter(lacks_contact).collect();
        self.rng.shuffle(&mut found);
        // All that are left do the same. Only if hardly any of the last probes was answered, few are left.
        let last = if planted!(IgnoresLocalHealth) {
            QUIET_NODE_PROBE_LIMITS.1
        } else {
            self.detector.quiet_node_probe_count
        };
        let next = if 3 * answers <= last || planted!(IgnoresLocalHealth) { 4 * last } else { last / 2 };
        let least = if hears_of_all { 2 * QUIET_NODE_PROBE_LIMITS.0 } else { QUIET_NODE_PROBE_LIMITS.0 };
        self.detector.quiet_node_probe_count = next.clamp(least, QUIET_NODE_PROBE_LIMITS.1);
        found
            .truncate(self.detector.local_health.scale_budget(self.detector.quiet_node_probe_count) as usize);
        found
    }
}
