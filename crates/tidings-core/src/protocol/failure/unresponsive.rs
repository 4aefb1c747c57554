//! What users are told of nodes that do not answer, before any of them is marked as unreachable.

use crate::protocol::failure::rules::{DetectionRules, SILENCE_INTERVALS};
use crate::state::evidence::Suspicion;
use crate::types::name::{NodeId, NodeName};
use crate::types::snapshot::{MemberState, PhiBreakdown};

/// How many answers in a row a running node has to miss before it is reported as `one_way`.
pub(crate) const ONE_WAY_MISSED_ANSWERS: u8 = 12;

/// Live nodes that do not answer.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct UnresponsiveNodes {
    /// Nodes that are known to have answered no node for three intervals, sorted by name.
    pub nodes: Vec<NodeName>,
    /// Those of `nodes` whose silence a pause shorter than the patience would explain, sorted by name. Lookups still use
    /// them.
    pub within_patience: Vec<NodeName>,
    /// Nodes that are known to run, but no longer answer this node. Messages get lost on the way there or on the way
    /// back.
    pub one_way: Vec<NodeName>,
    /// Whether this node has received no message from any node for three intervals. Then its own network is the
    /// likelier cause.
    pub is_alone: bool,
    /// Nodes whose updates this node rejects, sorted by name. They may answer, but their keys are out of date here.
    pub rejected: Vec<NodeName>,
    /// Live nodes whose updates this node may have missed, sorted by name. Either contact with them has only just resumed,
    /// or they have updates that this node can't request.
    pub outdated: Vec<NodeName>,
}

impl UnresponsiveNodes {
    /// Returns whether the node `name` has been silent for longer than the patience, so that it should get no requests.
    #[must_use]
    pub fn excludes(&self, name: &NodeName) -> bool {
        self.nodes.binary_search(name).is_ok() && self.within_patience.binary_search(name).is_err()
    }

    /// Returns whether the keys of the node `name` can't be relied on, because the node is [rejected](Self::rejected) or
    /// [outdated](Self::outdated).
    #[must_use]
    pub fn is_stale(&self, name: &NodeName) -> bool {
        self.rejected.binary_search(name).is_ok() || self.outdated.binary_search(name).is_ok()
    }
}

impl DetectionRules<'_> {
    /// The live nodes that answer no node at `now`. A running node is listed by chance as rarely as one is marked as
    /// unreachable.
    pub(crate) fn unresponsive_nodes(&self) -> UnresponsiveNodes {
        let one_way = self.one_way_nodes();
        let is_heard = self.now.since(self.detector.recent_contacts.last_message_at())
            < SILENCE_INTERVALS * self.config.interval;
        if self.detector.suspected.is_empty() && is_heard && !self.was_recently_isolated() {
            return UnresponsiveNodes { one_way, ..UnresponsiveNodes::default() }; // As mostly.
        }
        let is_alone = self.is_isolated();
        let may_be_silent = |id: &&NodeId| is_alone || self.has_lost_contact_with(**id);
        let found: Vec<_> = self
            .cluster
            .live_members()
            .iter()
            .filter(may_be_silent)
            .map(|&id| (id, self.uncapped_phi(id)))
            .collect();
        // Several running nodes that are unlucky at once are as unlikely as all their bad luck together, so the doubts
        // are added up. This counts only if every node is heard of so often that three intervals of silence say
        // something.
        let sum = found.iter().map(|(_, phi)| phi).sum::<f64>();
        let are_many =
            self.has_frequent_heartbeats() && (sum >= self.config.threshold || self.was_recently_isolated());
        // A node that came back lately is most likely gone again. It stays live for long, so this has to say so soon.
        let was_gone = |id| self.detector.recent_contacts.recovered_at(id).is_some();
        let is_silent =
            |id, phi: f64| is_alone || are_many || phi >= 2.0 * self.config.threshold || was_gone(id);
        let silent: Vec<_> =
            found.iter().filter(|(id, phi)| is_silent(*id, *phi)).map(|(id, _)| *id).collect();
        let within_patience = silent.iter().copied().filter(|&id| self.is_within_patience(id, is_alone));
        UnresponsiveNodes {
            within_patience: self.sorted_names(within_patience),
            nodes: self.sorted_names(silent.iter().copied()),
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

    /// Whether a pause shorter than the patience would explain the silence of `id`.
    fn is_within_patience(&self, id: NodeId, is_alone: bool) -> bool {
        let patience = self.config.patience_duration();
        match self.suspicion(id).filter(|_| !is_alone) {
            // While many nodes are suspected, the probe that would show that the patience is over can come late.
            Some(suspicion) => {
                !suspicion.has_failures_spanning(patience)
                    && self.now.since(suspicion.first_failure_at) < patience + self.config.interval
            }
            None => self
                .cluster
                .endpoint(id)
                .is_some_and(|known| self.now.since(known.heartbeat_history.last_contact_at) < patience),
        }
    }

    /// Live nodes that were heard of just now, but did not answer so often in a row that it is no chance.
    fn one_way_nodes(&self) -> Vec<NodeName> {
        let interval = SILENCE_INTERVALS * self.config.interval;
        let heard_of = |id: NodeId| {
            let endpoint = self
                .cluster
                .endpoint(id)
                .filter(|known| self.now.since(known.heartbeat_history.last_contact_at) < interval);
            endpoint
                .filter(|_| self.cluster.member_state(id) == Some(MemberState::Live))
                .map(|known| known.name().clone())
        };
        // What a node missed while it was unreachable says nothing of its links now.
        let missed = self
            .contacts
            .nodes_with_missed_answers(ONE_WAY_MISSED_ANSWERS)
            .filter(|id| self.detector.recent_contacts.recovered_at(*id).is_none());
        let mut names: Vec<_> = missed.filter_map(heard_of).collect();
        names.sort_unstable();
        names
    }

    /// Whether this node is alone: no other one answers it. All its failed probes together have to be as improbable as those
    /// of a node that is unreachable.
    fn is_isolated(&self) -> bool {
        let failed = |id: &NodeId| self.suspicion(*id).map_or(0, |suspicion| suspicion.own_failed_probes);
        let failed: u32 = self.detector.locally_suspected.iter().map(failed).sum();
        self.isolation_duration() >= SILENCE_INTERVALS * self.config.interval
            && (f64::from(failed) * self.detector.probe_loss.phi_per_failure() >= self.config.threshold
                || self.has_recent_send_failure())
    }

    /// Whether there was no contact with `id` for three intervals, and probes have failed for the last quarter of one.
    fn has_lost_contact_with(&self, id: NodeId) -> bool {
        let last_contact =
            self.cluster.endpoint(id).map(|endpoint| endpoint.heartbeat_history.last_contact_at);
        let was_alone = self.was_recently_isolated();
        let since = |suspicion: &Suspicion| self.now.since(suspicion.first_failure_at);
        let is_tried =
            self.suspicion(id).is_some_and(|suspicion| since(suspicion) >= self.config.interval / 4);
        last_contact.is_some_and(|at| self.now.since(at) >= SILENCE_INTERVALS * self.config.interval)
            && (is_tried || was_alone || self.silence_phi(id) >= self.config.threshold)
    }

    /// Whether this node was alone until just now. Then its own evidence is void, and the other nodes may
    /// still be gone.
    fn was_recently_isolated(&self) -> bool {
        self.detector
            .recent_contacts
            .isolation_ended_at()
            .is_some_and(|at| self.now.since(at) < 2 * self.config.interval)
    }

    /// How unlikely it is that `id` runs, by its silence or by all probes on it. Only the verdict limits how
    /// much each reporting node counts. That no heartbeats come in any more is no reason to expect fewer.
    fn uncapped_phi(&self, id: NodeId) -> f64 {
        let sum = |suspicion: &Suspicion| {
            suspicion.total_phi(self.detector.probe_loss.phi_per_failure(), f64::INFINITY, |_| true)
        };
        let spacing = self.min_heartbeat_interval();
        let silence = self
            .cluster
            .endpoint(id)
            .map_or(0.0, |known| known.heartbeat_history.silence_phi(self.now, spacing));
        silence.max(self.suspicion(id).map_or(0.0, sum))
    }

    /// The evidence against `id`. `None` for this node itself, and for a departed node.
    pub(crate) fn phi_breakdown(&self, id: NodeId) -> Option<PhiBreakdown> {
        self.cluster.member_state(id).filter(|standing| *standing != MemberState::Departed)?;
        let name = |id: NodeId| {
            let known = self.cluster.endpoint(id).map(|endpoint| endpoint.name().to_string());
            known.unwrap_or_else(|| format!("{:016x}", id.0))
        };
        let me = self.cluster.local_id();
        let reports = self.suspicion(id).map(|suspicion| suspicion.failure_reports(me)).unwrap_or_default();
        Some(PhiBreakdown {
            silence: self.silence_phi(id),
            attempts: self.failed_probe_phi(id),
            threshold: self.config.threshold,
            quiet: self.now.since(self.cluster.endpoint(id)?.heartbeat_history.last_contact_at),
            accusers: reports.into_iter().map(|(reporter, failed)| (name(reporter), failed)).collect(),
        })
    }
}
