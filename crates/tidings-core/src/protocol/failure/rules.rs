//! What the rules of failure detection read, and the rules that others build upon: how often a node is heard of, who helps,
//! and what is tried again.

use std::borrow::Cow;
use std::time::Duration;

use crate::protocol::failure::detector::DetectorState;
use crate::protocol::peers::address_book::AddressBook;
use crate::state::cluster::Cluster;
use crate::state::evidence::{FAILURES_FOR_FULL_WEIGHT, Suspicion};
use crate::types::config::{Config, Mode};
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// All that the rules of failure detection read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DetectionRules<'a> {
    pub now: Moment,
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub contacts: &'a AddressBook,
    pub detector: &'a DetectorState,
}

/// How many nodes are asked for help.
pub(crate) const HELPER_COUNT: usize = 8;
/// After how many failed probes a node is probed seldom, and all helpers are asked again.
pub(super) const MAX_FAST_PROBES: u32 = 16;
/// From how many suspected nodes on what is done about each has to be little, as all others do it, too.
const MASS_FAILURE_SUSPECTS: usize = 16;
/// For how many intervals a node is without contact before it is silent, or alone.
pub(super) const SILENCE_INTERVALS: u32 = 3;
/// The least and the most nodes that a node probes in an interval to find those that run.
pub(super) const QUIET_NODE_PROBE_LIMITS: (u32, u32) = (4, 64);
/// The least and the most suspected nodes that may be probed again in a round.
const PROBE_RETRY_LIMITS: (usize, usize) = (8, 32);

impl<'a> DetectionRules<'a> {
    /// The live nodes that this one may gossip with.
    pub(super) fn live_partners(&self) -> Cow<'a, [NodeId]> {
        self.contacts.partners_in(self.cluster, MemberState::Live)
    }

    /// The evidence against `id`.
    pub(crate) fn suspicion(&self, id: NodeId) -> Option<&'a Suspicion> {
        if self.detector.suspected.is_empty() {
            return None; // As mostly, and without a search.
        }
        self.cluster.endpoint(id)?.heartbeat_history.suspicion.as_deref()
    }

    // How often a node is heard of.

    /// S of `id`: the phi that its silence gives.
    pub(crate) fn silence_phi(&self, id: NodeId) -> f64 {
        self.cluster.endpoint(id).map_or(0.0, |endpoint| {
            endpoint.heartbeat_history.silence_phi(self.now, self.expected_heartbeat_interval())
        })
    }

    /// The interval at which heartbeats of one node can be expected. It is the interval of the rounds, or longer if
    /// many nodes share the heartbeats that come in. A push brings no answer, which would have some, too.
    pub(crate) fn expected_heartbeat_interval(&self) -> Duration {
        self.expected_heartbeat_interval_for(self.cluster.live_members().len())
    }

    /// The same, if this many nodes are live.
    pub(crate) fn expected_heartbeat_interval_for(&self, live: usize) -> Duration {
        self.heartbeat_interval_at_rate(live, self.detector.heartbeats_per_256_rounds)
    }

    /// How far apart the heartbeats of each of `live` nodes are, if `supply` heartbeats of all of them come in during
    /// 256 rounds.
    fn heartbeat_interval_at_rate(&self, live: usize, supply: u32) -> Duration {
        let rounds = (256 * live).div_ceil(supply as usize).max(1);
        self.config.interval * u32::try_from(rounds).unwrap_or(u32::MAX)
    }

    /// The same, if as many come in as can.
    pub(super) fn min_heartbeat_interval(&self) -> Duration {
        self.heartbeat_interval_at_rate(self.cluster.live_members().len(), max_heartbeat_rate(self.config))
    }

    /// Whether so few nodes are live that each is heard of every three intervals.
    pub(super) fn has_frequent_heartbeats(&self) -> bool {
        self.min_heartbeat_interval() <= SILENCE_INTERVALS * self.config.interval
    }

    /// The latest time at which silence alone will have marked `id` as unreachable. This node may have reckoned with
    /// half as many heartbeats when it last looked at `id`. It looks again once in three times the spacing of
    /// heartbeats. After a pause, it first waits until it may mark nodes as unreachable again.
    pub(crate) fn silence_verdict_deadline(&self, id: NodeId) -> Option<Moment> {
        let pulse = &self.cluster.endpoint(id)?.heartbeat_history;
        let fewest = (self.detector.heartbeats_per_256_rounds / 2).max(min_heartbeat_rate(self.config));
        let widest = self.heartbeat_interval_at_rate(self.cluster.live_members().len(), fewest);
        let enough =
            pulse.silence_deadline(self.config.threshold, widest).max(self.detector.verdicts_suspended_until);
        let damped =
            self.flap_damped_until(id, pulse.last_contact_at).map_or(enough, |until| enough.max(until));
        Some(damped + 3 * widest)
    }

    // Who is probed, and by whom.

    /// When the next suspected node is to be probed again.
    pub(crate) fn next_retry_at(&self) -> Option<Moment> {
        self.detector.suspected.iter().filter_map(|&id| self.retry_due_at(id)).min()
    }

    /// When `id` is to be probed again, while it is live. That goes on even when the failed ones amount to all that one node
    /// may say, since an answer ends what others may have made of them.
    pub(super) fn retry_due_at(&self, id: NodeId) -> Option<Moment> {
        if self.detector.probe_retries_left == 0 {
            return None; // As for most of the time if many are suspected, and without a search.
        }
        self.suspicion(id)?.next_probe_at.filter(|_| self.cluster.member_state(id) == Some(MemberState::Live))
    }

    /// How many suspected nodes may be probed again in a round.
    pub(crate) fn retry_budget(&self) -> u32 {
        let most =
            if self.is_among_few_survivors() { 2 * PROBE_RETRY_LIMITS.1 } else { PROBE_RETRY_LIMITS.1 };
        u32::try_from(self.detector.suspected.len().clamp(PROBE_RETRY_LIMITS.0, most))
            .expect("sixty-four at most")
    }

    /// After how many failed probes `id` is probed seldom. If many nodes are suspected, its helpers decide: they go on until
    /// more would add nothing to the evidence, and other nodes leave it at one.
    pub(super) fn fast_probe_limit(&self, id: NodeId) -> u32 {
        match self.is_mass_failure() {
            false => MAX_FAST_PROBES,
            true if self.is_helper_for(id) => self.failures_for_full_weight(id),
            true => 1,
        }
    }

    /// After how many failed probes this node has all the weight against `id` that it may have.
    fn failures_for_full_weight(&self, id: NodeId) -> u32 {
        let cap = self
            .max_phi_per_reporter(id, self.suspicion(id).map_or(self.now, |known| known.first_failure_at));
        let weight = self.detector.probe_loss.phi_per_failure();
        (FAILURES_FOR_FULL_WEIGHT..MAX_FAST_PROBES)
            .find(|failed| f64::from(*failed) * weight >= cap)
            .unwrap_or(MAX_FAST_PROBES)
    }

    /// Whether so many nodes are suspected that something befell the cluster, and not a node.
    pub(crate) fn is_mass_failure(&self) -> bool {
        self.detector.suspected.len() >= MASS_FAILURE_SUSPECTS && !planted!(IgnoresLocalHealth)
    }

    /// Whether hardly any of the nodes answers that this one searched for lately. The fewer are left, the more falls to each.
    fn is_among_few_survivors(&self) -> bool {
        self.detector.quiet_node_probe_count >= QUIET_NODE_PROBE_LIMITS.1 / 2
            && self.detector.local_health.backoff_level() == 0
    }

    /// Some live nodes that answer here and stand around `id` on the ring of ids. All of them, if there are few. Nodes
    /// that know the same cluster choose the same helpers.
    pub(super) fn helpers_for(&self, id: NodeId) -> Vec<NodeId> {
        let live = self.live_partners();
        if live.len() <= HELPER_COUNT {
            return live.iter().copied().filter(|&other| other != id).collect();
        }
        let may_help = |other| self.is_unsuspected(other) && self.contacts.can_gossip_with(other);
        crate::protocol::rumor::ring::select_linked_nodes(
            self.cluster.endpoints().ids(),
            id,
            may_help,
            HELPER_COUNT,
        )
    }

    /// Whether others ask this node for help with `id`.
    fn is_helper_for(&self, id: NodeId) -> bool {
        let me = self.cluster.local_id();
        let may_help = |other| other == me || self.is_unsuspected(other);
        crate::protocol::rumor::ring::select_linked_nodes(
            self.cluster.endpoints().ids(),
            id,
            may_help,
            HELPER_COUNT,
        )
        .contains(&me)
    }

    /// Whether `id` is live, and no probe of this node's own has failed since the last contact.
    pub(crate) fn is_unsuspected(&self, id: NodeId) -> bool {
        self.cluster.member_state(id) == Some(MemberState::Live)
            && !self.detector.locally_suspected.contains(&id)
    }

    // Whether the fault is this node's own.

    /// How long this node has had contact with no other one, though it asked and there are several.
    pub(super) fn isolation_duration(&self) -> Duration {
        let asks = !self.detector.locally_suspected.is_empty() && self.live_partners().len() > 1;
        if asks { self.now.since(self.detector.recent_contacts.last_message_at()) } else { Duration::ZERO }
    }

    /// Whether the silence of each other node is enough to mark it as unreachable. A node that only pushes asks nobody, and
    /// has nothing else to go by.
    pub(super) fn are_all_peers_silent(&self) -> bool {
        let live = self.cluster.live_members();
        live.len() > 1 && live.iter().all(|id| self.silence_phi(*id) >= self.config.threshold)
    }

    /// Whether this machine lately refused to send this node's datagrams.
    pub(super) fn has_recent_send_failure(&self) -> bool {
        let unsent_at = self.detector.recent_contacts.last_send_failure_at();
        unsent_at.is_some_and(|at| self.now.since(at) < SILENCE_INTERVALS * self.config.interval)
    }
}

/// The most heartbeats that can come in during 256 rounds.
pub(super) fn max_heartbeat_rate(config: &Config) -> u32 {
    256 * u32::try_from(config.fanout * config.heads).unwrap_or(u32::MAX)
}

/// Lower bound for the expected supply of heartbeats. Without it, a node that receives no heartbeats would never
/// mark any node as unreachable. It is lower in the mode push: a leaf of a star hears of the others only when its
/// hub happens to push to it.
pub(super) fn min_heartbeat_rate(config: &Config) -> u32 {
    max_heartbeat_rate(config) / if config.mode == Mode::Push { 16 } else { 4 }
}
