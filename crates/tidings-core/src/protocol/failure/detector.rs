//! The state of failure detection, beside what is kept of each node in its [`HeartbeatHistory`](crate::state::phi::HeartbeatHistory).

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::failure::company::Company;
use crate::protocol::failure::rules::{least_heads, most_heads};
use crate::protocol::failure::strain::Strain;
use crate::state::phi::ProbeLoss;
use crate::types::config::Config;
use crate::types::name::NodeId;
use crate::types::time::Moment;

/// What a node keeps to find out which others run.
#[derive(Debug)]
pub(crate) struct Detector {
    pub probe_loss: ProbeLoss,
    pub strain: Strain,
    /// The suspected nodes: there is evidence against each of them, of this node or of others.
    pub(super) suspected: BTreeSet<NodeId>,
    /// Those of them that are live and failed probes of this node.
    pub(super) suspected_here: BTreeSet<NodeId>,
    /// Nodes that run, though others may suspect them: they answered some node after there was strong evidence against
    /// them, or they came back. Each has the time of the last contact with it, and the round since which that is told.
    pub(super) refuted: BTreeMap<NodeId, (Moment, u64)>,
    /// The nodes of which all others are to be told at once, and when that may be done next.
    pub(super) untold: BTreeSet<NodeId>,
    pub(super) alarm_after: Moment,
    pub company: Company,
    /// No node is marked as unreachable before this time.
    pub(super) hold_until: Moment,
    /// When this node last recovered from a pause or from being alone. Contacts from before then refute no evidence,
    /// because a pause shifts their times.
    pub(super) resumed: Moment,
    /// Until when this node is learning most of the cluster, and how many unknown nodes the last message named that told of
    /// state.
    pub(super) learns_until: Moment,
    pub(super) strangers: usize,
    /// How many answers came since the last round, and how many nodes this one last tried to see who is there.
    pub(super) answers: u32,
    pub(super) looks: u32,
    /// `heads` counts the heartbeats that came in since the last round. `supply` is how many come in during 256 rounds,
    /// smoothed over the last few.
    pub(super) heads: u32,
    pub(super) supply: u32,
    /// How many suspected nodes may still be probed again in this round, and how often another node may be asked for help
    /// with one.
    pub(super) retries: u32,
    pub(super) calls: u32,
}

/// How many suspected nodes are probed again in a round.
const RETRIES: u32 = 8;
/// How often nodes are asked for help in a round.
const CALLS: u32 = 128;

impl Detector {
    /// The state of a node that begins at `now`.
    pub(crate) fn new(now: Moment, config: &Config) -> Self {
        Self {
            probe_loss: ProbeLoss::new(),
            strain: Strain::default(),
            suspected: BTreeSet::new(),
            suspected_here: BTreeSet::new(),
            refuted: BTreeMap::new(),
            untold: BTreeSet::new(),
            alarm_after: Moment::default(),
            company: Company::new(now),
            hold_until: now,
            resumed: now,
            learns_until: now,
            strangers: 0,
            answers: 0,
            looks: 0,
            heads: 0,
            supply: most_heads(config),
            retries: RETRIES,
            calls: CALLS,
        }
    }

    /// A round begins. This many suspected nodes may be probed again in it, if this node is not overloaded.
    pub(crate) fn begin_round(&mut self, retries: u32) {
        self.retries = self.strain.of(retries).max(2);
        self.calls = self.strain.of(CALLS).max(2);
    }

    /// The suspected nodes: there is evidence against each of them.
    pub(crate) fn suspected(&self) -> &BTreeSet<NodeId> {
        &self.suspected
    }

    /// The nodes of which others are told that they run.
    pub(crate) fn refuted(&self) -> &BTreeMap<NodeId, (Moment, u64)> {
        &self.refuted
    }

    /// Whether no node is marked as unreachable for now.
    pub(crate) fn is_on_hold(&self, now: Moment) -> bool {
        now < self.hold_until
    }

    /// So many heartbeats came in.
    pub(crate) fn count_heads(&mut self, count: usize) {
        self.heads = self.heads.saturating_add(u32::try_from(count).unwrap_or(u32::MAX));
    }

    /// When all nodes may next be told of evidence, if there is any to tell.
    pub(crate) fn alarm_due(&self) -> Option<Moment> {
        (!self.untold.is_empty()).then_some(self.alarm_after)
    }

    /// Updates how many heartbeats come in, smoothed over some rounds. It counts no more than the answers to this
    /// node's own exchanges bring in a calm cluster, since it may rely on no others.
    pub(crate) fn reckon_supply(&mut self, config: &Config) {
        let most = most_heads(config);
        let heads = std::mem::take(&mut self.heads).min(most / 256);
        let supply = self.supply - self.supply / 16 + heads * 16;
        self.supply = supply.clamp(least_heads(config), most);
    }

    /// `id` is forgotten.
    pub(crate) fn forget(&mut self, id: NodeId) {
        self.suspected_here.remove(&id);
        self.suspected.remove(&id);
        self.refuted.remove(&id);
        self.company.forget(id);
    }
}
