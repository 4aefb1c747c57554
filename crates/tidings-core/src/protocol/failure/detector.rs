//! The state of failure detection, beside what is kept of each node in its [`HeartbeatHistory`](crate::state::phi::HeartbeatHistory).

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::failure::local_health::LocalHealth;
use crate::protocol::failure::recent_contacts::RecentContacts;
use crate::protocol::failure::rules::{max_heartbeat_rate, min_heartbeat_rate};
use crate::state::phi::ProbeLoss;
use crate::types::config::Config;
use crate::types::name::NodeId;
use crate::types::time::Moment;

/// What a node keeps to find out which others run.
#[derive(Debug)]
pub(crate) struct DetectorState {
    pub probe_loss: ProbeLoss,
    pub local_health: LocalHealth,
    /// The suspected nodes: there is evidence against each of them, of this node or of others.
    pub(super) suspected: BTreeSet<NodeId>,
    /// Those of them that are live and failed probes of this node.
    pub(super) locally_suspected: BTreeSet<NodeId>,
    /// Nodes that run, though others may suspect them: they answered some node after there was strong evidence against
    /// them, or they came back. Each has the time of the last contact with it, and the round since which that is told.
    pub(super) refutations: BTreeMap<NodeId, (Moment, u64)>,
    /// The nodes of which all others are to be told at once, and when that may be done next.
    pub(super) pending_broadcasts: BTreeSet<NodeId>,
    pub(super) next_broadcast_at: Moment,
    pub recent_contacts: RecentContacts,
    /// No node is marked as unreachable before this time.
    pub(super) verdicts_suspended_until: Moment,
    /// When this node last recovered from a pause or from being alone. Contacts from before then refute no evidence,
    /// because a pause shifts their times.
    pub(super) resumed_at: Moment,
    /// Until when this node is learning most of the cluster, and how many unknown nodes the last message named that told of
    /// state.
    pub(super) discovering_members_until: Moment,
    pub(super) unknown_node_count: usize,
    /// How many answers came since the last round, and how many nodes this one last tried to see who is there.
    pub(super) answers_this_round: u32,
    pub(super) quiet_node_probe_count: u32,
    /// `heads` counts the heartbeats that came in since the last round. `supply` is how many come in during 256 rounds,
    /// smoothed over the last few.
    pub(super) heartbeats_this_round: u32,
    pub(super) heartbeats_per_256_rounds: u32,
    /// How many suspected nodes may still be probed again in this round, and how often another node may be asked for help
    /// with one.
    pub(super) probe_retries_left: u32,
    pub(super) indirect_probes_left: u32,
}

/// How many suspected nodes are probed again in a round.
const INITIAL_PROBE_RETRIES: u32 = 8;
/// How often nodes are asked for help in a round.
const MAX_INDIRECT_PROBES_PER_ROUND: u32 = 128;

impl DetectorState {
    /// The state of a node that begins at `now`.
    pub(crate) fn new(now: Moment, config: &Config) -> Self {
        Self {
            probe_loss: ProbeLoss::new(),
            local_health: LocalHealth::default(),
            suspected: BTreeSet::new(),
            locally_suspected: BTreeSet::new(),
            refutations: BTreeMap::new(),
            pending_broadcasts: BTreeSet::new(),
            next_broadcast_at: Moment::default(),
            recent_contacts: RecentContacts::new(now),
            verdicts_suspended_until: now,
            resumed_at: now,
            discovering_members_until: now,
            unknown_node_count: 0,
            answers_this_round: 0,
            quiet_node_probe_count: 0,
            heartbeats_this_round: 0,
            heartbeats_per_256_rounds: max_heartbeat_rate(config),
            probe_retries_left: INITIAL_PROBE_RETRIES,
            indirect_probes_left: MAX_INDIRECT_PROBES_PER_ROUND,
        }
    }

    /// A round begins. This many suspected nodes may be probed again in it, if this node is not overloaded.
    pub(crate) fn begin_round(&mut self, retries: u32) {
        self.probe_retries_left = self.local_health.scale_budget(retries).max(2);
        self.indirect_probes_left = self.local_health.scale_budget(MAX_INDIRECT_PROBES_PER_ROUND).max(2);
    }

    /// The suspected nodes: there is evidence against each of them.
    pub(crate) fn suspected(&self) -> &BTreeSet<NodeId> {
        &self.suspected
    }

    /// The nodes of which others are told that they run.
    pub(crate) fn refutations(&self) -> &BTreeMap<NodeId, (Moment, u64)> {
        &self.refutations
    }

    /// Whether no node is marked as unreachable for now.
    pub(crate) fn are_verdicts_suspended(&self, now: Moment) -> bool {
        now < self.verdicts_suspended_until
    }

    /// So many heartbeats came in.
    pub(crate) fn count_heartbeats(&mut self, count: usize) {
        self.heartbeats_this_round =
            self.heartbeats_this_round.saturating_add(u32::try_from(count).unwrap_or(u32::MAX));
    }

    /// When all nodes may next be told of evidence, if there is any to tell.
    pub(crate) fn broadcast_due_at(&self) -> Option<Moment> {
        (!self.pending_broadcasts.is_empty()).then_some(self.next_broadcast_at)
    }

    /// Updates how many heartbeats come in, smoothed over some rounds. It counts no more than the answers to this
    /// node's own exchanges bring in a calm cluster, since it may rely on no others.
    pub(crate) fn update_heartbeat_rate(&mut self, config: &Config) {
        let most = max_heartbeat_rate(config);
        let heads = std::mem::take(&mut self.heartbeats_this_round).min(most / 256);
        let supply = self.heartbeats_per_256_rounds - self.heartbeats_per_256_rounds / 16 + heads * 16;
        self.heartbeats_per_256_rounds = supply.clamp(min_heartbeat_rate(config), most);
    }

    /// `id` is forgotten.
    pub(crate) fn forget_node(&mut self, id: NodeId) {
        self.locally_suspected.remove(&id);
        self.suspected.remove(&id);
        self.refutations.remove(&id);
        self.recent_contacts.forget_node(id);
    }
}
