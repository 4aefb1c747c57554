//! Finds the live nodes that have stopped responding although no verdict has marked them as unreachable (rule D8 in
//! docs/protocol/failure-detection.md).
//!
//! A verdict needs other nodes to agree. Lookups do not wait for that if this node's own failed probes reach the
//! same threshold. The module also produces the breakdown of a node's phi for diagnostics.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::protocol::failure::detection_rules::{
    DetectionRules, MAX_FAST_PROBES, SILENCE_THRESHOLD_INTERVALS,
};
use crate::state::suspicion::Suspicion;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::snapshot::{MemberState, PhiBreakdown};
use crate::types::time::Moment;

/// The number of consecutive probes that a node must leave unanswered, while it is known to be running,
/// before its link is reported as losing messages in one direction (`one_way`).
pub(crate) const ONE_WAY_LOSS_MIN_FAILED_PROBES: u8 = 12;
/// The number of gossip intervals of silence after which the failed probes of any two nodes suffice.
const CONFIRMED_SILENCE_INTERVALS: u32 = 4;

/// The nodes that still count as live, but do not respond or whose state may be out of date on this node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct UnresponsiveNodes {
    /// The silent nodes, which are not known to have responded to any node for three gossip intervals. Sorted
    /// by name.
    pub nodes: Vec<NodeName>,
    /// The subset of `nodes` that may only be stalled briefly, because they have been silent for less than
    /// the configured `patience`. Sorted by name. Service lookups still return their instances.
    pub within_patience: Vec<NodeName>,
    /// The nodes that are known to be running but do not respond to this node, because messages are lost in
    /// at least one direction. Sorted by name.
    pub one_way: Vec<NodeName>,
    /// Whether this node is isolated: it has received no message for three gossip intervals. Its own network
    /// is then the more likely cause of the silence.
    pub is_alone: bool,
    /// The nodes whose updates this node rejects, sorted by name. They may respond, but the local copies of
    /// their keys are out of date.
    pub rejected: Vec<NodeName>,
    /// The live nodes whose updates this node may have missed, sorted by name. Either contact with them has
    /// only just resumed, or they have updates that this node cannot request. A node is no longer listed once
    /// [lookups](crate::Gossiper::lookup_snapshot) have its health keys, even if other keys are in transit.
    pub outdated: Vec<NodeName>,
}

impl UnresponsiveNodes {
    /// Returns whether the node `name` has been silent for longer than the configured `patience`, in which
    /// case it should get no requests.
    #[must_use]
    pub fn excludes(&self, name: &NodeName) -> bool {
        self.nodes.binary_search(name).is_ok() && self.within_patience.binary_search(name).is_err()
    }

    /// Returns whether the keys of the node `name` can't be relied on, because the node is
    /// [rejected](Self::rejected) or [outdated](Self::outdated).
    #[must_use]
    pub fn is_stale(&self, name: &NodeName) -> bool {
        self.rejected.binary_search(name).is_ok() || self.outdated.binary_search(name).is_ok()
    }
}

impl DetectionRules<'_> {
    /// Returns the live nodes that have stopped responding, or whose link works in one direction only. A
    /// healthy node is wrongly listed here about as rarely as it is wrongly marked as unreachable. The caller
    /// fills in `rejected` and `outdated`.
    pub(crate) fn unresponsive_nodes(&self) -> UnresponsiveNodes {
        let is_alone = self.is_isolated();
        let dropped_ids = self.detector.troubled.dropped();
        let mut silent_ids: BTreeSet<_> = self.silent_suspects().into_iter().map(|(id, _)| id).collect();
        silent_ids.extend(dropped_ids);
        if is_alone {
            silent_ids.extend(self.cluster.live_members());
        }
        let is_within_patience = |id: &NodeId| {
            let is_lost_in_isolation = is_alone && self.silence(*id) >= self.config.patience_duration();
            !dropped_ids.contains(id) && !is_lost_in_isolation
        };
        UnresponsiveNodes {
            within_patience: self.sorted_names(silent_ids.iter().copied().filter(is_within_patience)),
            nodes: self.sorted_names(silent_ids.into_iter()),
            one_way: self.nodes_with_one_way_loss(),
            is_alone,
            ..UnresponsiveNodes::default()
        }
    }

    /// Returns the live nodes that lookups must now omit, each with the time of its first failed probe. These are
    /// the silent suspects whose failures no stall within the configured `patience` can explain.
    pub(super) fn nodes_to_drop(&self) -> Vec<(NodeId, Moment)> {
        let patience = self.config.patience_duration();
        let has_outlasted_patience = |(_, suspicion): &(NodeId, &Suspicion)| {
            // In a mass failure, the probe that would complete the patience may be sent late.
            suspicion.has_failures_spanning(patience)
                || self.now.since(suspicion.first_failure_at) >= patience + self.config.interval
        };
        let suspects = self.silent_suspects().into_iter().filter(has_outlasted_patience);
        suspects.map(|(id, suspicion)| (id, suspicion.first_failure_at)).collect()
    }

    /// Returns the live nodes that have been without contact for [`SILENCE_THRESHOLD_INTERVALS`], and whose phi
    /// from this node's own failed probes reaches the threshold, that have missed all its fast probes, or whose
    /// silence another node confirms.
    fn silent_suspects(&self) -> Vec<(NodeId, &Suspicion)> {
        let interval = self.config.interval;
        let has_lost_contact = |(id, suspicion): &(NodeId, &Suspicion)| {
            self.silence(*id) >= SILENCE_THRESHOLD_INTERVALS * interval
                && self.now.since(suspicion.first_failure_at) >= interval / 4
        };
        let mut suspects: Vec<_> = self.local_suspicions().filter(has_lost_contact).collect();
        // The chance that several running nodes are all silent is the product of their individual chances, so
        // their phi values add up. This is only valid if three intervals of silence are significant.
        let are_judged_together = self.has_frequent_heartbeats() || self.is_isolated();
        if !(are_judged_together && self.do_own_failures_reach_threshold(suspects.iter().copied())) {
            // A node that cannot send learns to expect failures, and its probes slow down before they suffice.
            suspects.retain(|&(id, suspicion)| {
                suspicion.own_failed_probes >= MAX_FAST_PROBES
                    || self.is_silence_confirmed(id, suspicion)
                    || self.do_own_failures_reach_threshold([(id, suspicion)])
            });
        }
        suspects
    }

    /// Returns whether the node `id` has long been silent, and fails the probes of another node too.
    ///
    /// Behind a full queue, probes take long to time out, and each adds little phi because answers are often late.
    /// A late answer still ends a silence, however, so silence remains good evidence.
    fn is_silence_confirmed(&self, id: NodeId, suspicion: &Suspicion) -> bool {
        let min_silence = CONFIRMED_SILENCE_INTERVALS * self.config.interval + self.config.excused_silence();
        self.do_responses_carry_all_heartbeats() && suspicion.has_reports() && self.silence(id) >= min_silence
    }

    fn local_suspicions(&self) -> impl Iterator<Item = (NodeId, &Suspicion)> {
        self.detector.troubled.locally_suspected().iter().filter_map(|&id| Some((id, self.suspicion(id)?)))
    }

    fn do_own_failures_reach_threshold<'a>(
        &self,
        suspects: impl IntoIterator<Item = (NodeId, &'a Suspicion)>,
    ) -> bool {
        let failed_probes: u32 = suspects.into_iter().map(|(_, suspicion)| suspicion.own_failed_probes).sum();
        f64::from(failed_probes) * self.detector.probe_loss.phi_per_failure() >= self.config.threshold
    }

    /// Returns for how long this node has been running without contact with the node `id`.
    pub(crate) fn silence(&self, id: NodeId) -> Duration {
        self.cluster.endpoint(id).map_or(Duration::ZERO, |endpoint| {
            let history = &endpoint.heartbeat_history;
            self.now_without_pauses(history).since(history.last_contact_at)
        })
    }

    pub(crate) fn sorted_names(&self, ids: impl Iterator<Item = NodeId>) -> Vec<NodeName> {
        let mut names: Vec<_> =
            ids.filter_map(|id| Some(self.cluster.endpoint(id)?.name().clone())).collect();
        names.sort_unstable();
        names
    }

    /// Returns the sorted names of the live nodes that have recent signs of life, but have missed
    /// [`ONE_WAY_LOSS_MIN_FAILED_PROBES`] of this node's probes in a row.
    fn nodes_with_one_way_loss(&self) -> Vec<NodeName> {
        let contact_window = SILENCE_THRESHOLD_INTERVALS * self.config.interval;
        let name_if_recently_alive = |id: NodeId| {
            let endpoint = self.cluster.endpoint(id)?;
            let has_recent_contact =
                self.now.since(endpoint.heartbeat_history.last_contact_at) < contact_window;
            let is_live = self.cluster.member_state(id) == Some(MemberState::Live);
            (has_recent_contact && is_live).then(|| endpoint.name().clone())
        };
        // Probes that a node missed while it was unreachable say nothing about its links now.
        let unanswering_ids = self
            .contacts
            .nodes_with_missed_answers(ONE_WAY_LOSS_MIN_FAILED_PROBES)
            .filter(|id| self.recent_recovery(*id).is_none());
        let mut names: Vec<_> = unanswering_ids.filter_map(name_if_recently_alive).collect();
        names.sort_unstable();
        names
    }

    /// Returns whether this node is cut off from all others. It must have received no message for
    /// [`SILENCE_THRESHOLD_INTERVALS`]. In addition, either sending must have failed locally, or the combined
    /// phi of its failed probes must reach the threshold.
    fn is_isolated(&self) -> bool {
        self.isolation_duration() >= SILENCE_THRESHOLD_INTERVALS * self.config.interval
            && (self.do_own_failures_reach_threshold(self.local_suspicions())
                || self.has_recent_send_failure())
    }

    /// Returns the components of the phi of the node `id`, for diagnostics. Returns `None` for this node
    /// itself, and for a departed or unknown node.
    pub(crate) fn phi_breakdown(&self, id: NodeId) -> Option<PhiBreakdown> {
        self.cluster.member_state(id).filter(|member_state| *member_state != MemberState::Departed)?;
        let display_name = |id: NodeId| {
            let known_name = self.cluster.endpoint(id).map(|endpoint| endpoint.name().to_string());
            known_name.unwrap_or_else(|| format!("{:016x}", id.0))
        };
        let local_id = self.cluster.local_id();
        let reports =
            self.suspicion(id).map(|suspicion| suspicion.failure_reports(local_id)).unwrap_or_default();
        // The crash watch decides without phi, but a node that it has convicted must not look healthy.
        let has_crashed = self.outage(id).is_some_and(|outage| outage.crash.is_some());
        let min_phi = if has_crashed { self.config.threshold } else { 0.0 };
        Some(PhiBreakdown {
            silence: self.silence_phi(id),
            attempts: self.failed_probe_phi(id).max(min_phi),
            threshold: self.config.threshold,
            quiet: self.now.since(self.cluster.endpoint(id)?.heartbeat_history.last_contact_at),
            accusers: reports
                .into_iter()
                .map(|(reporter, failed_probes)| (display_name(reporter), failed_probes))
                .collect(),
        })
    }
}
