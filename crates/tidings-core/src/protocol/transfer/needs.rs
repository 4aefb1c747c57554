//! The table of the versions that this node knows it lacks, and of the peers that have them.
//!
//! The table has one [`Need`] for each such owner. A node can wait for an owner for several reasons at once,
//! and each reason has its own target version: a join, for example, must not wait for later writes. One rule
//! ends them all, which is that the replica reaches the target. The submodules record the reasons, and
//! answer the queries about them.

pub(crate) mod fetches;
mod health_polls;
mod join_targets;
mod lag;
pub(crate) mod pulls;
pub(crate) mod rejections;
pub(crate) mod staleness;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::state::cluster::Cluster;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;

/// Everything that this node knows it lacks.
///
/// Invariant: each need has at least one reason. Each reason limits the unknown owners that it adds.
#[derive(Debug, Default)]
pub(crate) struct Needs {
    by_owner: BTreeMap<NodeId, Box<Need>>,
    /// The peers that this node is far behind. `None` unless it needs the whole state of such a peer.
    full_state_sources: Option<fetches::Sources>,
    /// The owners that have a `pull`, by the time of the next request.
    pull_schedule: BTreeSet<(Moment, NodeId)>,
    /// The owners that have a `fetch`.
    owners_to_fetch: BTreeSet<NodeId>,
    /// The number of owners that have a `health_poll`.
    health_poll_count: usize,
    /// How many of the two sets of join targets are in use.
    join_target_count: usize,
    /// Whether the state to fetch, or its sources, changed since the scheduler last ran.
    have_fetches_changed: bool,
}

/// The reasons why this node waits for one owner's updates, and the peers that have some of them.
#[derive(Debug, Default)]
struct Need {
    sources: fetches::Sources,
    lag: Option<lag::Lag>,
    pull: Option<pulls::Pull>,
    /// When the update that follows the replica was last requested. This outlasts a `pull` that the response
    /// has ended, because the next offer would only bring the same response.
    pulled_at: Option<Moment>,
    fetch: Option<fetches::FetchTarget>,
    health_poll: Option<health_polls::HealthPoll>,
    doubt: Option<staleness::ReplicaLag>,
    rejection: Option<rejections::OwnerRejection>,
    /// The versions that a joining node must reach, according to its first and its latest response.
    join_targets: [Option<DigestEntry>; 2],
    partial_state: Option<join_targets::PartialState>,
}

impl Need {
    fn has_reason(&self) -> bool {
        self.lag.is_some()
            || self.pull.is_some()
            || self.fetch.is_some()
            || self.health_poll.is_some()
            || self.doubt.is_some()
            || self.rejection.is_some()
            || self.partial_state.is_some()
            || self.join_targets.iter().any(Option::is_some)
    }

    /// Drops the reasons whose targets the replica has reached, and the sources that have nothing newer.
    fn drop_reached_targets(&mut self, owner: NodeId, cluster: &Cluster, now: Moment) {
        let is_reached = |target: &DigestEntry| cluster.compare_digest_entry(target).is_ge();
        self.sources.0.retain(|source| !is_reached(&source.held));
        self.lag = self.lag.and_then(|lag| lag.advance(is_reached, now));
        self.pull.take_if(|pull| is_reached(&pull.target));
        self.fetch.take_if(|fetch| is_reached(&fetch.target));
        self.health_poll.take_if(|poll| !poll.is_ahead_of(&cluster.digest_entry(owner)));
        self.doubt.take_if(|doubt| doubt.is_resolved(cluster, now));
        self.rejection.take_if(|rejection| is_reached(&rejection.missing_entry));
        if let Some(partial) = &mut self.partial_state {
            partial.advance(is_reached);
        }
        for target in &mut self.join_targets {
            target.take_if(|target| is_reached(target));
        }
    }
}

impl Needs {
    /// Records that the replica of `owner` has changed.
    pub(crate) fn on_update(&mut self, cluster: &Cluster, owner: NodeId, now: Moment) {
        self.update(owner, |need| {
            need.drop_reached_targets(owner, cluster, now);
            need.pulled_at = None;
            if let Some(pull) = &mut need.pull {
                pull.on_progress(now);
            }
            if let Some(fetch) = &mut need.fetch {
                fetch.was_refused = false;
            }
        });
    }

    /// Records that this node refused an update of `owner`, so asking for it again is pointless.
    pub(crate) fn on_refused_update(&mut self, owner: NodeId) {
        self.update(owner, |need| {
            need.pull = None;
            need.join_targets = [None; 2];
            need.partial_state = None;
            if let Some(fetch) = &mut need.fetch {
                fetch.was_refused = true;
            }
        });
    }

    /// Drops the reasons that have timed out or whose owners are unknown. Call it once in each round.
    pub(crate) fn expire(&mut self, cluster: &Cluster, has_joined: bool, now: Moment) {
        self.update_all(|owner, need| {
            need.drop_reached_targets(owner, cluster, now);
            if cluster.endpoint(owner).is_none() {
                need.lag = None;
                need.health_poll.take_if(|_| has_joined);
                need.partial_state = None;
                need.doubt.take_if(|_| has_joined);
                need.rejection.take_if(|rejection| !rejection.is_recent(now));
            }
        });
    }

    /// Returns the owners, known or not, whose updates this node expects to receive.
    pub(crate) fn awaited_owners(&self) -> impl Iterator<Item = NodeId> {
        let is_awaited = |need: &Need| {
            need.rejection.is_none() && (need.lag.is_some() || need.pull.is_some() || need.fetch.is_some())
        };
        self.by_owner.iter().filter(move |(_, need)| is_awaited(need)).map(|(owner, _)| *owner)
    }

    fn get(&self, owner: NodeId) -> Option<&Need> {
        self.by_owner.get(&owner).map(Box::as_ref)
    }

    /// Applies `change` to the need for `owner`, if there is one. Every change goes through this method,
    /// which keeps the indexes right and removes a need that has no reason left.
    fn update(&mut self, owner: NodeId, change: impl FnOnce(&mut Need)) {
        let Some(need) = self.by_owner.get_mut(&owner) else { return };
        let schedule_entry = |need: &Need| need.pull.as_ref().map(|pull| (pull.next_request_at, owner));
        let old_schedule_entry = schedule_entry(need);
        self.health_poll_count -= usize::from(need.health_poll.is_some());
        change(need);
        self.health_poll_count += usize::from(need.health_poll.is_some());
        if schedule_entry(need) != old_schedule_entry {
            if let Some(entry) = old_schedule_entry {
                self.pull_schedule.remove(&entry);
            }
            self.pull_schedule.extend(schedule_entry(need));
        }
        if need.fetch.is_some() {
            self.owners_to_fetch.insert(owner);
            self.have_fetches_changed = true;
        } else {
            self.have_fetches_changed |= self.owners_to_fetch.remove(&owner);
        }
        if !need.has_reason() {
            self.by_owner.remove(&owner);
        }
    }

    fn update_or_insert(&mut self, owner: NodeId, change: impl FnOnce(&mut Need)) {
        self.by_owner.entry(owner).or_default();
        self.update(owner, change);
    }

    fn update_all(&mut self, mut change: impl FnMut(NodeId, &mut Need)) {
        let owners: Vec<_> = self.by_owner.keys().copied().collect();
        for owner in owners {
            self.update(owner, |need| change(owner, need));
        }
    }

    fn count(&self, predicate: impl Fn(&Need) -> bool) -> usize {
        self.by_owner.values().filter(|need| predicate(need)).count()
    }
}

/// Raises `target` to `entry` if that is newer. Returns whether it was.
fn raise_target(target: &mut DigestEntry, entry: DigestEntry) -> bool {
    let is_newer = entry.known_revision() > target.known_revision();
    if is_newer {
        *target = entry;
    }
    is_newer
}
