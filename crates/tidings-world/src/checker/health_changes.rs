//! Checks that lookups stop returning a withdrawn or changed registration within seconds (promise L1), however
//! much of the owner's other data is still in transit, and that they return only what the owner wrote.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{Generation, Gossiper, Key, MemberState, Moment, NodeId, NodeName, RumorSpread, Version};

use super::allowances::Allowance;
use super::available_sources::send_time;
use super::{Checker, Promise, max_convergence_rounds};
use crate::sim_node::NodeIndex;
use crate::simulation::Simulation;

/// The number of seconds, or of gossip intervals if those are longer, within which a change must show.
const MAX_DELAY: u32 = 5;
/// The round trips for hearing of a change and asking for it.
const ROUND_TRIPS: u32 = 2;

/// A registration that a node's lookups return although its owner has replaced or deleted it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StaleRegistration {
    viewer: NodeIndex,
    owner: NodeIndex,
    key: Key,
    revision: (Generation, Version),
}

impl Checker {
    /// Checks that what lookups return for `key` ahead of the replica is a write of `owner` (S1), and is no older
    /// than the replica's value (S2).
    pub(crate) fn on_lookup_change(
        &mut self,
        now: Moment,
        viewer: NodeIndex,
        core: &Gossiper,
        owner: &NodeName,
        key: &Key,
    ) {
        let Some((generation, shown)) = core.lookup_value(owner, key.as_str()) else { return };
        let version = shown.version;
        let incarnation =
            self.owner_history(owner.id()).and_then(|history| history.incarnations.get(&generation));
        let written = incarnation.and_then(|incarnation| incarnation.writes.get(&(version, key.clone())));
        let replicated =
            core.value(owner, key.as_str()).map(|(generation, value)| (generation, value.version));
        let (promise, problem) = if written != Some(&Some(shown.value)) {
            (Promise::S1, "which the owner never wrote")
        } else if replicated > Some((generation, version)) {
            (Promise::S2, "which is older than the replica")
        } else {
            return;
        };
        let description =
            format_args!("the node's lookups return version {version} of {key} of {owner}, {problem}");
        self.record_violation(promise, now, viewer, description);
    }

    /// Checks that lookups show the replica of the node `id`, if that node is running. Call this after convergence.
    pub(super) fn check_lookups_match_replica(
        &mut self,
        now: Moment,
        viewer: NodeIndex,
        core: &Gossiper,
        id: NodeId,
    ) {
        let Some(history) = self.owner_history(id).filter(|history| !history.running_processes.is_empty())
        else {
            return;
        };
        let name = history.name.clone();
        let mut keys = history.incarnations.values().flat_map(|incarnation| incarnation.latest_writes.keys());
        let differs = |key: &&Key| {
            key.is_health_key() && core.lookup_value(&name, key.as_str()) != core.value(&name, key.as_str())
        };
        if let Some(key) = keys.find(differs).cloned() {
            let description =
                format_args!("the node's lookups and its replica disagree about {key} of {name}");
            self.record_violation(Promise::L1, now, viewer, description);
        }
    }
}

impl Simulation {
    /// Adds `elapsed` to the age of each stale registration among the `working` nodes, and checks its deadline.
    pub(super) fn check_health_changes(&mut self, working: &[NodeIndex], elapsed: Duration) {
        let Some(checker) = &mut self.checker else { return };
        let previous = std::mem::take(&mut checker.stale_registrations);
        let mut nodes = working.to_vec();
        // Without health notices, a change waits behind the owner's earlier writes.
        nodes.retain(|&node| !self.legacy_nodes.contains(&node) && self.core(node).has_joined());
        let stale: Vec<_> =
            nodes.iter().flat_map(|&viewer| self.stale_registrations(viewer, &nodes)).collect();
        let mut ages = BTreeMap::new();
        for registration in stale {
            let StaleRegistration { viewer, owner, key, .. } = &registration;
            let mut sources = self.available_sources(*viewer, &nodes);
            sources.retain(|source| !source.path.is_lossy);
            let Some(direct) = sources.iter().find(|source| source.node == *owner) else { continue };
            let useful_time = self.useful_gossip_time(*viewer, sources.len(), elapsed);
            let age = previous.get(&registration).map_or(Duration::ZERO, |age| *age + useful_time);
            let has_all_relays = sources.len() + 1 == self.running_nodes().len();
            let request_time = self.news_time(*viewer, has_all_relays) + ROUND_TRIPS * direct.path.round_trip;
            if age > request_time + self.health_transfer_time(*owner, *viewer, &nodes) {
                let name = self.name(*owner).clone();
                let description = format_args!(
                    "the node's lookups still return {key} {age:.1?} after {name} withdrew or changed it"
                );
                self.record_violation(Promise::L1, *viewer, description);
            } else if age > request_time + self.health_transfer_time(*owner, *viewer, &[]) {
                self.use_allowance(Allowance::SharedBottleneck);
            }
            ages.insert(registration, age);
        }
        if let Some(checker) = &mut self.checker {
            checker.stale_registrations = ages;
        }
    }

    /// Returns the time within which `viewer` must hear of a write. Unless a rumor is sure to reach it, that
    /// depends on random gossip.
    fn news_time(&self, viewer: NodeIndex, has_all_relays: bool) -> Duration {
        let config = &self.nodes[viewer.0].config;
        let has_rumors = has_all_relays && matches!(config.mongering, RumorSpread::Ring { .. });
        let rounds = if has_rumors { MAX_DELAY } else { max_convergence_rounds(self.nodes.len()) };
        (config.interval * rounds).max(Duration::from_secs(1) * MAX_DELAY)
    }

    /// Returns the time that all registrations of `owner` need on half of the path to `viewer`.
    fn health_transfer_time(&self, owner: NodeIndex, viewer: NodeIndex, rivals: &[NodeIndex]) -> Duration {
        let entries =
            self.core(owner).replica(self.id(owner)).into_iter().flat_map(|replica| replica.entries());
        let values =
            entries.filter(|(key, _)| key.is_health_key()).filter_map(|(_, entry)| entry.value.as_ref());
        let bytes = values.map(|value| value.as_bytes().len()).sum();
        2 * send_time(bytes, self.bandwidth_share(owner, viewer, rivals))
    }

    fn stale_registrations(&self, viewer: NodeIndex, owners: &[NodeIndex]) -> Vec<StaleRegistration> {
        let core = self.core(viewer);
        let mut stale = Vec::new();
        for &owner in owners {
            let name = self.name(owner);
            if self.replica_revision(viewer, owner) >= self.replica_revision(owner, owner)
                || core.member_state(self.id(owner)) != Some(MemberState::Live)
                || core.rejected_owners().iter().any(|rejected| rejected.name == *name)
            {
                continue;
            }
            let Some(replica) = core.replica(self.id(owner)) else { continue };
            for (key, _) in replica.entries().filter(|(key, _)| key.is_health_key()) {
                let Some((generation, shown)) = core.lookup_value(name, key.as_str()) else { continue };
                if self.value(owner, owner, key.as_str()).is_none_or(|latest| latest.value != shown.value) {
                    let revision = (generation, shown.version);
                    stale.push(StaleRegistration { viewer, owner, key: key.clone(), revision });
                }
            }
        }
        stale
    }
}
