//! F6: a node that leaves is departed for all nodes that stay.

use tidings_core::{Gossiper, MemberState, Moment, NodeId};

use super::{Checker, Promise};
use crate::node::NodeIndex;
use crate::simulation::Simulation;

impl Checker {
    /// A node has left. Some running node holds its departure, and also the departures that it knew of. If nothing goes
    /// badly wrong, a node has confirmed that.
    pub(super) fn check_departure(&mut self, now: Moment, place: NodeIndex, core: &Gossiper) {
        let Some(me) = self.node_record_mut(place).node_id.filter(|_| core.has_left()) else { return };
        if std::mem::replace(&mut self.node_record_mut(place).has_left, true) {
            return;
        }
        if self.owner_history(me).is_some_and(|ghost| ghost.running_processes.len() > 1) {
            return; // Another process has its name, and may stay.
        }
        let stays = |other: &NodeIndex| {
            let view = &self.node_records[other.0];
            let ghost = view.node_id.and_then(|id| self.owner_histories.get(&id));
            *other != place
                && ghost.is_some_and(|ghost| {
                    ghost.running_processes.contains(other) && ghost.cluster == core.config().cluster
                })
                && !view.has_left
        };
        let staying: Vec<_> = (0..self.node_records.len()).map(NodeIndex).filter(stays).collect();
        if core.is_departure_confirmed() {
            let gone = core
                .node_ids()
                .iter()
                .copied()
                .filter(|id| core.member_state(*id) == Some(MemberState::Departed));
            let gone: Vec<_> = gone.chain([me]).collect();
            let knows_somebody = core.member_counts()[0].1 > 1;
            // The node that confirmed the departure may have crashed since.
            let is_gone = |other: &NodeIndex| {
                let view = &self.node_records[other.0];
                let ghost = view.node_id.and_then(|id| self.owner_histories.get(&id));
                let since = now - 2 * view.interval;
                !view.has_left
                    && ghost.is_some_and(|ghost| {
                        ghost.running_processes.is_empty()
                            && ghost.last_unavailable_at.is_some_and(|at| at > since)
                    })
            };
            let told: Vec<_> = (0..self.node_records.len())
                .map(NodeIndex)
                .filter(|other| stays(other) || is_gone(other))
                .collect();
            let is_lost = |id: &NodeId| !told.iter().any(|other| self.has_observed_departure(*other, *id));
            if let Some(id) = gone
                .into_iter()
                .find(is_lost)
                .filter(|_| self.assumptions.is_believed && knows_somebody && !staying.is_empty())
            {
                let what = format!("ends, and nobody who runs holds that {} departed", self.display_name(id));
                self.record_violation(Promise::F6, now, place, format_args!("{what}"));
            }
            return;
        }
        self.count_coverage("departures that nobody confirmed");
        let is_there = |other: &&NodeIndex| {
            let view = &self.node_records[other.0];
            let is_known = view.node_id.is_some_and(|id| core.member_state(id) == Some(MemberState::Live));
            !view.is_leaving
                && is_known
                && view.node_id.is_some_and(|id| self.has_run_undisturbed_for(now, id, 12 * view.interval))
        };
        if let Some(other) = staying.iter().find(is_there).filter(|_| self.assumptions.is_heard) {
            let what = format!("leaves, and {other:?}, which stays, did not confirm it");
            self.record_violation(Promise::F6, now, place, format_args!("{what}"));
        }
    }

    /// Whether the node at `place` was told that `id` departed, or has forgotten `id`.
    fn has_observed_departure(&self, place: NodeIndex, id: NodeId) -> bool {
        let seen = self.node_records[place.0].observed_members.get(&id);
        seen.is_some_and(|seen| seen.departed_generation.is_some() || seen.death_certificate.is_some())
    }
}

impl Simulation {
    /// The name of a node that is unreachable for the node at `place`, and departed for another running node, in the
    /// same life or in a later one.
    pub(super) fn find_missed_departure(&self, place: NodeIndex, running: &[NodeIndex]) -> Option<String> {
        let core = self.core(place);
        let lives = |core: &Gossiper, id| core.replica(id).map(tidings_core::Replica::generation);
        let is_missed = |id: &&NodeId| {
            let is_gone =
                |other: &&NodeIndex| self.core(**other).member_state(**id) == Some(MemberState::Departed);
            core.member_state(**id) == Some(MemberState::Unreachable)
                && running
                    .iter()
                    .find(is_gone)
                    .is_some_and(|other| lives(self.core(*other), **id) >= lives(core, **id))
        };
        let id = core.node_ids().iter().find(is_missed)?;
        Some(self.checker.as_ref()?.display_name(*id))
    }
}
