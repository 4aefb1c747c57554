//! Reports live nodes that have stopped responding, before any verdict marks them as unreachable (rule D8 in
//! PROTOCOL.md, "Unresponsive nodes").
//!
//! This is an early warning for users and for service lookups, and never changes a node's member state. The
//! module also produces the breakdown of a node's phi for diagnostics.

use crate::protocol::failure::detection_rules::{DetectionRules, SILENCE_THRESHOLD_INTERVALS};
use crate::state::suspicion::Suspicion;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::snapshot::{MemberState, PhiBreakdown};

/// The number of consecutive probes that a node must leave unanswered, while it is known to be running,
/// before its link is reported as losing messages in one direction (`one_way`).
pub(crate) const ONE_WAY_LOSS_MIN_FAILED_PROBES: u8 = 12;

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
        let one_way = self.nodes_with_one_way_loss();
        let has_recent_message = self.now.since(self.detector.recent_contacts.last_message_at())
            < SILENCE_THRESHOLD_INTERVALS * self.config.interval;
        if self.detector.suspected.is_empty() && has_recent_message && !self.was_recently_isolated() {
            return UnresponsiveNodes { one_way, ..UnresponsiveNodes::default() }; // This is the common case.
        }
        let is_alone = self.is_isolated();
        let may_be_silent = |id: &&NodeId| is_alone || self.has_lost_contact_with(**id);
        let candidates: Vec<_> = self
            .cluster
            .live_members()
            .iter()
            .filter(may_be_silent)
            .map(|&id| (id, self.uncapped_phi(id)))
            .collect();
        // The chance that several running nodes are all silent is the product of their individual chances, so
        // their phi values add up. This is only valid if heartbeats are so frequent that three intervals of
        // silence are significant.
        let combined_phi = candidates.iter().map(|(_, phi)| phi).sum::<f64>();
        let are_jointly_conclusive = self.has_frequent_heartbeats()
            && (combined_phi >= self.config.threshold || self.was_recently_isolated());
        // A node that recovered recently has most likely failed again. Flap damping keeps it live for a long
        // time, so it must be reported early here.
        let has_recently_recovered = |id| self.detector.recent_contacts.recovered_at(id).is_some();
        let is_silent = |id, phi: f64| {
            is_alone
                || are_jointly_conclusive
                || phi >= 2.0 * self.config.threshold
                || has_recently_recovered(id)
        };
        let silent_ids: Vec<_> =
            candidates.iter().filter(|(id, phi)| is_silent(*id, *phi)).map(|(id, _)| *id).collect();
        let within_patience =
            silent_ids.iter().copied().filter(|&id| self.could_be_short_pause(id, is_alone));
        UnresponsiveNodes {
            within_patience: self.sorted_names(within_patience),
            nodes: self.sorted_names(silent_ids.iter().copied()),
            one_way,
            is_alone,
            ..UnresponsiveNodes::default()
        }
    }

    pub(crate) fn sorted_names(&self, ids: impl Iterator<Item = NodeId>) -> Vec<NodeName> {
        let mut names: Vec<_> =
            ids.filter_map(|id| Some(self.cluster.endpoint(id)?.name().clone())).collect();
        names.sort_unstable();
        names
    }

    /// Returns whether the silent node `id` could merely be stalled rather than down, because its silence or
    /// its failed probes have not yet lasted for the configured `patience`.
    fn could_be_short_pause(&self, id: NodeId, is_alone: bool) -> bool {
        let patience = self.config.patience_duration();
        match self.suspicion(id).filter(|_| !is_alone) {
            // In a mass failure, the probe that would complete the patience may be sent late, so elapsed time
            // also ends it.
            Some(suspicion) => {
                !suspicion.has_failures_spanning(patience)
                    && self.now.since(suspicion.first_failure_at) < patience + self.config.interval
            }
            None => self.cluster.endpoint(id).is_some_and(|endpoint| {
                self.now.since(endpoint.heartbeat_history.last_contact_at) < patience
            }),
        }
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
            .filter(|id| self.detector.recent_contacts.recovered_at(*id).is_none());
        let mut names: Vec<_> = unanswering_ids.filter_map(name_if_recently_alive).collect();
        names.sort_unstable();
        names
    }

    /// Returns whether this node is cut off from all others. It must have received no message for
    /// [`SILENCE_THRESHOLD_INTERVALS`]. In addition, either sending must have failed locally, or the combined
    /// phi of its failed probes must reach the threshold.
    fn is_isolated(&self) -> bool {
        let own_failures =
            |id: &NodeId| self.suspicion(*id).map_or(0, |suspicion| suspicion.own_failed_probes);
        let failed_probes: u32 = self.detector.locally_suspected.iter().map(own_failures).sum();
        let combined_phi = f64::from(failed_probes) * self.detector.probe_loss.phi_per_failure();
        self.isolation_duration() >= SILENCE_THRESHOLD_INTERVALS * self.config.interval
            && (combined_phi >= self.config.threshold || self.has_recent_send_failure())
    }

    /// Returns whether this node has had no contact with the node `id` for [`SILENCE_THRESHOLD_INTERVALS`],
    /// and has a second sign of trouble. That sign is one of the following: probes have failed for a quarter
    /// of a gossip interval, the phi from missing heartbeats has reached the threshold, or this node was
    /// recently isolated.
    fn has_lost_contact_with(&self, id: NodeId) -> bool {
        let last_contact_at =
            self.cluster.endpoint(id).map(|endpoint| endpoint.heartbeat_history.last_contact_at);
        let was_isolated = self.was_recently_isolated();
        let suspicion_age = |suspicion: &Suspicion| self.now.since(suspicion.first_failure_at);
        let are_probes_failing =
            self.suspicion(id).is_some_and(|suspicion| suspicion_age(suspicion) >= self.config.interval / 4);
        last_contact_at.is_some_and(|contact_at| {
            self.now.since(contact_at) >= SILENCE_THRESHOLD_INTERVALS * self.config.interval
        }) && (are_probes_failing || was_isolated || self.silence_phi(id) >= self.config.threshold)
    }

    /// Returns whether this node's isolation ended less than two gossip intervals ago. This node dropped all
    /// its suspicions at that point, although some nodes may still be down.
    fn was_recently_isolated(&self) -> bool {
        self.detector
            .recent_contacts
            .isolation_ended_at()
            .is_some_and(|ended_at| self.now.since(ended_at) < 2 * self.config.interval)
    }

    /// Returns the phi of the node `id` from missing heartbeats or from failed probes, whichever is larger.
    /// Unlike in the phi that marks a node as unreachable, the contribution of each probing node is not
    /// capped. The maximum heartbeat rate is assumed, because a drop in that rate must not lower the phi.
    fn uncapped_phi(&self, id: NodeId) -> f64 {
        let probe_phi = |suspicion: &Suspicion| {
            suspicion.total_phi(self.detector.probe_loss.phi_per_failure(), f64::INFINITY, |_| true)
        };
        let heartbeat_interval = self.min_heartbeat_interval();
        let silence_phi = self
            .cluster
            .endpoint(id)
            .map_or(0.0, |endpoint| endpoint.heartbeat_history.silence_phi(self.now, heartbeat_interval));
        silence_phi.max(self.suspicion(id).map_or(0.0, probe_phi))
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
        let has_crashed = self.detector.crash_checks.verdicts.contains_key(&id);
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
