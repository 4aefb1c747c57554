//! Direct probes: records this node's failed probes, schedules retries, and chooses additional nodes to
//! probe.
//!
//! Unlike in SWIM there is no separate ping message. Every gossip exchange that this node starts is a probe,
//! which fails if the ACK does not arrive in time.

use crate::protocol::exchange::pending::PendingExchange;
use crate::protocol::failure::detection::FailureDetection;
use crate::protocol::failure::detection_rules::QUIET_NODE_PROBE_LIMITS;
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
        let is_relevant = self.cluster.member_state(id) == Some(MemberState::Live)
            && self.heartbeat_history_mut(id).is_some_and(|history| history.last_contact_at <= sent_at);
        let now = self.now.moment;
        if !is_relevant {
            // A later contact excuses the failure, but is not the proof that a dropped node needs.
            if self.detector.troubled.dropped().contains(&id) {
                self.owe_probe(id, now);
            }
            return;
        }
        // With a very short interval, the usual spacing would make probes no quicker than silence.
        let spacing = (self.config.interval / 2).clamp(MIN_PROBE_SPACING / 2, MIN_PROBE_SPACING);
        let min_spacing = self.smoothed_rtt.unwrap_or_default().max(spacing);
        let retry_delay = self.config.interval / 10;
        let failed_probes = self.update_trouble(id, |trouble| {
            let suspicion =
                trouble.suspicion.get_or_insert_with(|| Box::new(Suspicion::new(sent_at, retry_delay)));
            if suspicion.own_failed_probes == 0 || sent_at.since(suspicion.last_own_failure_at) >= min_spacing
            {
                suspicion.own_failed_probes += 1;
                suspicion.last_own_failure_at = sent_at;
                suspicion.updated_at = now;
                suspicion.first_failure_at = suspicion.first_failure_at.min(sent_at);
                suspicion.latest_failure_at = suspicion.latest_failure_at.max(sent_at);
            }
            suspicion.own_failed_probes
        });
        self.schedule_retry(id, sent_at + min_spacing);
        self.report_failures_to_requesters(id, failed_probes.unwrap_or_default());
        self.request_indirect_probes(id);
        self.broadcast_if_evidence_escalated(id);
    }

    /// Schedules the next probe of the suspected node `id`, at `earliest_at` or later. Retries continue even when
    /// more failures would not raise the phi, because a response would also refute the suspicion at other nodes.
    fn schedule_retry(&mut self, id: NodeId, earliest_at: Moment) {
        let now = self.now.moment;
        let interval = self.config.interval;
        let patience = self.config.patience_duration();
        let failed_probes_before_backoff = self.rules().failed_probes_before_backoff(id);
        let Some(suspicion) = self.suspicion_mut(id) else { return };
        let retry_at = (now + suspicion.retry_delay).max(earliest_at);
        let patience_ends_at = suspicion.first_failure_at + patience;
        let due_at = if planted!(SkipsProbeBackoff) {
            now
        } else if suspicion.own_failed_probes < failed_probes_before_backoff {
            retry_at
        } else if failed_probes_before_backoff > 1 && suspicion.latest_failure_at < patience_ends_at {
            // The evidence only counts once a probe has also failed after the patience, and expires unless
            // probes keep failing until then.
            retry_at.max(patience_ends_at.min(now + SLOW_PROBE_INTERVALS * interval))
        } else {
            retry_at.max(now + SLOW_PROBE_INTERVALS * interval)
        };
        suspicion.retry_delay = (suspicion.retry_delay * 3 / 2).min(interval * 3 / 10);
        self.owe_probe(id, due_at);
    }

    /// Queues a probe of the node `id` for `due_at` or sooner, if this node may gossip with it.
    pub(crate) fn owe_probe(&mut self, id: NodeId, due_at: Moment) {
        if self.contacts.can_gossip_with(id) {
            self.detector.probe_queue.schedule(id, due_at);
        }
    }

    pub(crate) fn probe_live_nodes(&mut self) {
        for id in self.cluster.live_members().to_vec() {
            self.owe_probe(id, self.now.moment);
        }
    }

    /// Handles the response of the node `id` to `exchange`: updates the overload and packet loss estimates,
    /// and ends any suspicion against that node and any outage that began before the exchange.
    pub(crate) fn on_probe_answered(&mut self, id: NodeId, exchange: &PendingExchange) {
        let is_late = exchange.times_out_at.is_none();
        self.detector.probe_responses_this_round += 1;
        self.detector.local_health.record_answer(is_late);
        if exchange.expected_peer == Some(id) && !is_late {
            self.detector.probe_loss.record_answer();
        }
        self.detector.crash_checks.on_probe_answered(id, exchange.sent_at);
        self.detector.recent_contacts.set_current_sender(id);
        self.on_answer(id, exchange.sent_at);
    }

    /// Probes a random unreachable node if another node has recovered recently, because both may have been
    /// affected by the same fault.
    pub(crate) fn probe_unreachable_after_recovery(&mut self) {
        if self.now.moment < self.detector.expecting_recoveries_until
            && let Some(&id) = self.rng.pick(self.cluster.members_in(MemberState::Unreachable))
        {
            self.owe_probe(id, self.now.moment);
        }
    }

    /// If several nodes have stopped responding, returns additional nodes to probe: a random selection of
    /// live nodes without recent contact. After a mass failure, this lets the surviving nodes find each
    /// other.
    pub(crate) fn select_quiet_nodes_to_probe(&mut self) -> Vec<NodeId> {
        let suspect_count = self.detector.troubled.locally_suspected().len();
        let answer_count = std::mem::take(&mut self.detector.probe_responses_this_round);
        let is_small_cluster = self.rules().has_frequent_heartbeats();
        let min_suspects =
            if is_small_cluster { QUIET_PROBING_MIN_SUSPECTS - 1 } else { QUIET_PROBING_MIN_SUSPECTS };
        if suspect_count < min_suspects {
            self.detector.quiet_node_probes_per_round = 0;
            return Vec::new();
        }
        let now = self.now.moment;
        let interval = self.config.interval;
        let lacks_contact = |id: &NodeId| {
            let last_contact_at =
                self.cluster.endpoint(*id).map(|endpoint| endpoint.heartbeat_history.last_contact_at);
            !self.detector.troubled.suspected().contains(id)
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
