//! The failure detector's state that concerns the whole cluster: the suspected nodes, pending refutations and
//! per-round budgets. The state for each individual node is in its
//! [`HeartbeatHistory`](crate::state::phi::HeartbeatHistory).

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::failure::crash_check::CrashChecks;
use crate::protocol::failure::detection_rules::{max_heartbeat_rate, min_heartbeat_rate};
use crate::protocol::failure::local_health::LocalHealth;
use crate::protocol::failure::recent_contacts::RecentContacts;
use crate::state::phi_accrual::ProbeLossEstimate;
use crate::types::config::Config;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;

/// The long-lived state of a node's failure detector, apart from the per-node heartbeat histories.
#[derive(Debug)]
pub(crate) struct DetectorState {
    pub probe_loss: ProbeLossEstimate,
    pub local_health: LocalHealth,
    pub crash_checks: CrashChecks,
    /// The nodes that have failed probes, either this node's own probes or those reported by other nodes.
    pub(super) suspected: BTreeSet<NodeId>,
    /// The suspected nodes that are still live and have failed this node's own probes.
    pub(super) locally_suspected: BTreeSet<NodeId>,
    /// The nodes that this node announces as alive, because they responded after being strongly suspected or
    /// unreachable. Each value is the time of the last contact with the node, and the round in which the
    /// entry was added.
    pub(super) refutations: BTreeMap<NodeId, (Moment, u64)>,
    /// The nodes about which a cluster-wide broadcast is waiting to be sent: either a report of failed probes
    /// or a refutation.
    pub(super) pending_broadcasts: BTreeSet<NodeId>,
    /// The earliest time at which this node may next broadcast failed probes or refutations.
    pub(super) next_broadcast_at: Moment,
    pub recent_contacts: RecentContacts,
    /// No node is marked as unreachable before this time.
    pub(super) verdicts_suspended_until: Moment,
    /// The time at which this node last recovered from a pause or from isolation. A contact from before this
    /// time cannot refute a suspicion, because a pause shifts the recorded contact times.
    pub(super) resumed_at: Moment,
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
    /// The remaining budget of additional probes, such as retries, for the current round.
    pub(super) probe_retries_left: u32,
    /// The remaining budget of indirect probe requests for the current round.
    pub(super) indirect_probes_left: u32,
}

/// The budget of probe retries until the first round begins.
const INITIAL_PROBE_RETRIES: u32 = 8;
/// The maximum number of indirect probe requests that a node sends per round.
const MAX_INDIRECT_PROBES_PER_ROUND: u32 = 128;

impl DetectorState {
    /// Creates the detector state for a node that starts at `now`.
    pub(crate) fn new(now: Moment, config: &Config) -> Self {
        Self {
            probe_loss: ProbeLossEstimate::new(),
            local_health: LocalHealth::default(),
            crash_checks: CrashChecks::default(),
            suspected: BTreeSet::new(),
            locally_suspected: BTreeSet::new(),
            refutations: BTreeMap::new(),
            pending_broadcasts: BTreeSet::new(),
            next_broadcast_at: Moment::default(),
            recent_contacts: RecentContacts::new(now),
            verdicts_suspended_until: now,
            resumed_at: now,
            discovering_members_until: now,
            unknown_nodes_in_last_message: 0,
            probe_responses_this_round: 0,
            quiet_node_probes_per_round: 0,
            heartbeats_this_round: 0,
            heartbeats_per_256_rounds: max_heartbeat_rate(config),
            probe_retries_left: INITIAL_PROBE_RETRIES,
            indirect_probes_left: MAX_INDIRECT_PROBES_PER_ROUND,
        }
    }

    /// Resets the per-round budgets of probe retries and indirect probes. Both are scaled down while this
    /// node is overloaded.
    pub(crate) fn begin_round(&mut self, retry_budget: u32) {
        self.probe_retries_left = self.local_health.scale_budget(retry_budget).max(2);
        self.indirect_probes_left = self.local_health.scale_budget(MAX_INDIRECT_PROBES_PER_ROUND).max(2);
    }

    /// Returns the nodes that have failed probes, either this node's own probes or those reported by other
    /// nodes.
    pub(crate) fn suspected(&self) -> &BTreeSet<NodeId> {
        &self.suspected
    }

    /// Returns the nodes that this node currently announces as alive, to refute suspicions against them. Each
    /// value is the time of the last contact with the node, and the round in which the entry was added.
    pub(crate) fn refutations(&self) -> &BTreeMap<NodeId, (Moment, u64)> {
        &self.refutations
    }

    /// Returns whether marking nodes as unreachable is suspended at `now`, for example after a local pause.
    pub(crate) fn are_verdicts_suspended(&self, now: Moment) -> bool {
        now < self.verdicts_suspended_until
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
        self.locally_suspected.remove(&id);
        self.suspected.remove(&id);
        self.refutations.remove(&id);
        self.crash_checks.verdicts.remove(&id);
        self.recent_contacts.forget_node(id);
    }
}
