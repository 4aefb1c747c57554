//! The failure detector's state that concerns the whole cluster: queues, estimates and per-round budgets. The
//! state for each individual node is in its [`HeartbeatHistory`](crate::state::phi_accrual::HeartbeatHistory).

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::failure::crash_check::CrashChecks;
use crate::protocol::failure::detection_rules::{max_heartbeat_rate, min_heartbeat_rate};
use crate::protocol::failure::local_health::LocalHealth;
use crate::protocol::failure::local_stalls::LocalStalls;
use crate::protocol::failure::probe_queue::ProbeQueue;
use crate::protocol::failure::recent_contacts::RecentContacts;
use crate::protocol::failure::troubled_peers::TroubledPeers;
use crate::state::cluster::Cluster;
use crate::state::phi_accrual::ProbeLossEstimate;
use crate::state::trouble::Trouble;
use crate::types::config::Config;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::types::version::HeartbeatState;

/// The long-lived state of a node's failure detector, apart from the per-node heartbeat histories.
#[derive(Debug)]
pub(crate) struct DetectorState {
    pub probe_loss: ProbeLossEstimate,
    pub local_health: LocalHealth,
    pub crash_checks: CrashChecks,
    pub local_stalls: LocalStalls,
    pub troubled: TroubledPeers,
    pub probe_queue: ProbeQueue,
    /// The nodes about which a cluster-wide broadcast is waiting to be sent: either a report of failed probes
    /// or a refutation.
    pub(super) pending_broadcasts: BTreeSet<NodeId>,
    /// The earliest time at which this node may next broadcast failed probes or refutations.
    pub(super) next_broadcast_at: Moment,
    pub recent_contacts: RecentContacts,
    /// The newest heartbeat of each live node that has restarted, and when it was produced. It is kept until the
    /// state of that incarnation arrives.
    pub(super) restart_heartbeats: BTreeMap<NodeId, (HeartbeatState, Moment)>,
    /// When this node started, or last woke from sleep.
    pub woke_at: Moment,
    /// Until when this node relays more heartbeats, because its peers may have slept too.
    pub extra_heartbeats_until: Moment,
    /// For each peer that may have run while this node slept, the time of its last heartbeat plus that sleep.
    pub may_have_run_until: BTreeMap<NodeId, Moment>,
    /// No node is marked as unreachable before this time.
    pub(super) verdicts_suspended_until: Moment,
    /// The time until which this node probes additional unreachable nodes, because one has recovered.
    pub(super) expecting_recoveries_until: Moment,
    /// The time until which this node is assumed to be still discovering most of the cluster. Until then, a
    /// lack of heartbeats from a newly discovered node is no sign of failure.
    pub(super) discovering_members_until: Moment,
    /// The number of unknown nodes mentioned in the last message that carried state.
    pub(super) unknown_nodes_in_last_message: usize,
    /// The number of probe responses received in the current round.
    pub(super) probe_responses_this_round: u32,
    /// The number of extra probes per round for live nodes without recent contact. Such probes find the
    /// surviving nodes after a mass failure. The number varies, and this field holds its most recent value.
    pub(super) quiet_node_probes_per_round: u32,
    /// The number of heartbeats received in the current round.
    pub(super) heartbeats_this_round: u32,
    /// The smoothed rate of received heartbeats, per 256 rounds.
    pub(super) heartbeats_per_256_rounds: u32,
    /// The remaining budget of indirect probe requests for the current round.
    pub(super) indirect_probes_left: u32,
}

/// The lower and upper bound of the per-round budget of the probe queue, which is otherwise the number of known
/// nodes.
const QUEUED_PROBE_LIMITS: (u32, u32) = (8, 64);
/// The maximum number of indirect probe requests that a node sends per round.
const MAX_INDIRECT_PROBES_PER_ROUND: u32 = 128;

impl DetectorState {
    /// Creates the detector state for a node that starts at `now`.
    pub(crate) fn new(now: Moment, config: &Config) -> Self {
        Self {
            probe_loss: ProbeLossEstimate::new(),
            local_health: LocalHealth::default(),
            crash_checks: CrashChecks::default(),
            local_stalls: LocalStalls::default(),
            troubled: TroubledPeers::default(),
            probe_queue: ProbeQueue::default(),
            pending_broadcasts: BTreeSet::new(),
            next_broadcast_at: Moment::default(),
            recent_contacts: RecentContacts::new(now),
            restart_heartbeats: BTreeMap::new(),
            woke_at: now,
            extra_heartbeats_until: now,
            may_have_run_until: BTreeMap::new(),
            verdicts_suspended_until: now,
            expecting_recoveries_until: now,
            discovering_members_until: now,
            unknown_nodes_in_last_message: 0,
            probe_responses_this_round: 0,
            quiet_node_probes_per_round: 0,
            heartbeats_this_round: 0,
            heartbeats_per_256_rounds: max_heartbeat_rate(config),
            indirect_probes_left: MAX_INDIRECT_PROBES_PER_ROUND,
        }
    }

    /// Resets the per-round budgets of queued and indirect probes for a cluster of `node_count` nodes. Both are
    /// scaled down while this node is overloaded.
    pub(crate) fn begin_round(&mut self, node_count: usize) {
        let (min_probes, max_probes) = QUEUED_PROBE_LIMITS;
        let probe_budget = u32::try_from(node_count).unwrap_or(u32::MAX).clamp(min_probes, max_probes);
        self.probe_queue.set_budget(self.local_health.scale_budget(probe_budget).max(2));
        self.indirect_probes_left = self.local_health.scale_budget(MAX_INDIRECT_PROBES_PER_ROUND).max(2);
    }

    /// Returns whether marking nodes as unreachable is suspended at `now`, for example after a local pause.
    pub(crate) fn are_verdicts_suspended(&self, now: Moment) -> bool {
        now < self.verdicts_suspended_until
    }

    /// Returns the time from which `forget_after` counts for the node `id`, or `None` if the node is unknown.
    pub(crate) fn absent_since(&self, cluster: &Cluster, id: NodeId) -> Option<Moment> {
        let heartbeat_at = cluster.endpoint(id)?.heartbeat_authored_at;
        self.may_have_run_until.get(&id).copied().max(Some(heartbeat_at))
    }

    /// Adds `count` to the number of heartbeats received in the current round.
    pub(crate) fn count_heartbeats(&mut self, count: usize) {
        self.heartbeats_this_round =
            self.heartbeats_this_round.saturating_add(u32::try_from(count).unwrap_or(u32::MAX));
    }

    /// Returns the earliest time for the next broadcast of failed probes or refutations, or `None` if there
    /// is nothing to broadcast.
    pub(crate) fn broadcast_due_at(&self) -> Option<Moment> {
        (!self.pending_broadcasts.is_empty()).then_some(self.next_broadcast_at)
    }

    /// Folds the last round's heartbeat count into the smoothed rate. The count is capped at what the
    /// responses to this node's own exchanges normally carry, because other sources of heartbeats are not
    /// dependable.
    pub(crate) fn update_heartbeat_rate(&mut self, config: &Config) {
        let max_rate = max_heartbeat_rate(config);
        let heartbeat_count = std::mem::take(&mut self.heartbeats_this_round).min(max_rate / 256);
        let smoothed_rate =
            self.heartbeats_per_256_rounds - self.heartbeats_per_256_rounds / 16 + heartbeat_count * 16;
        self.heartbeats_per_256_rounds = smoothed_rate.clamp(min_heartbeat_rate(config), max_rate);
    }

    /// Removes all detector state for the forgotten node `id`.
    pub(crate) fn forget_node(&mut self, id: NodeId) {
        self.troubled.index(id, &Trouble::default(), false);
        self.probe_queue.cancel(id);
        self.may_have_run_until.remove(&id);
    }
}
