//! Owners whose updates this node rejects. Its copies of them are out of date, although the owners may be live.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::state::cluster::Cluster;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::{NodeId, NodeName};
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// How many rejected owners are remembered that are no members here.
const MAX_UNKNOWN: usize = 64;
/// How long such an owner is remembered after its last rejection. That is longer than the wait between two fetches.
const UNKNOWN_FOR: Duration = Duration::from_secs(15 * 60);
/// How long after a fetch a rejected owner is fetched again if it has written since. It may have shrunk.
const REFETCH_AFTER: Duration = Duration::from_secs(30);

/// An owner whose updates a node rejects. [`Gossiper::rejected_owners`](crate::Gossiper::rejected_owners) returns it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RejectedOwner {
    /// The owner's name.
    pub name: NodeName,
    /// Why its updates are rejected.
    pub cause: RejectionCause,
}

/// Why the updates of an owner are rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum RejectionCause {
    /// The owner has more than twice this node's [`max_bytes`](crate::Config::max_bytes).
    Bytes,
    /// The owner has more than twice this node's [`max_keys`](crate::Config::max_keys).
    Keys,
    /// This node already knows [`max_nodes`](crate::Config::max_nodes) nodes.
    Nodes,
    /// Other nodes reject the updates, and this node has not received them from anywhere else.
    Peers,
}

/// The rejected owners.
///
/// Invariant: at most [`MAX_UNKNOWN`] of them were unknown when they were added.
#[derive(Debug, Default)]
pub(crate) struct Rejections(BTreeMap<NodeId, Rejection>);

#[derive(Debug)]
struct Rejection {
    owner: RejectedOwner,
    /// The rejection is over once this node has reached this digest entry.
    missing: DigestEntry,
    /// From when on it counts. For this node's own rejections, that is the time of the last one.
    since: Moment,
    /// What was on offer when the owner was last fetched, and when that was.
    fetched: Option<(DigestEntry, Moment)>,
}

impl Rejections {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether this node itself has rejected an update of `id`, and has not caught up since.
    pub(crate) fn is_own(&self, id: NodeId) -> bool {
        self.missing(id).is_some()
    }

    /// The digest entry of `id` that this node failed to reach because of its own limits.
    pub(crate) fn missing(&self, id: NodeId) -> Option<DigestEntry> {
        let own = self.0.get(&id).filter(|rejection| rejection.owner.cause != RejectionCause::Peers);
        own.map(|rejection| rejection.missing)
    }

    /// Records that this node rejected an update on the way to `missing`.
    pub(crate) fn add(&mut self, cluster: &Cluster, owner: RejectedOwner, missing: DigestEntry, now: Moment) {
        if let Some(rejection) = self.0.get_mut(&missing.id) {
            if missing.known() > rejection.missing.known() {
                rejection.missing = missing;
            }
            rejection.owner = owner;
            rejection.since = now;
        } else if cluster.endpoint(missing.id).is_some() || self.0.len() < MAX_UNKNOWN {
            self.0.insert(missing.id, Rejection { owner, missing, since: now, fetched: None });
        }
    }

    /// Records that a peer cannot reach `missing`. That counts from `since` on, unless this node gets there first.
    pub(crate) fn add_report(&mut self, name: NodeName, missing: DigestEntry, since: Moment) {
        let owner = RejectedOwner { name, cause: RejectionCause::Peers };
        self.0.entry(missing.id).or_insert(Rejection { owner, missing, since, fetched: None });
    }

    /// Ends the rejection of `id` if an accepted update has made up for it.
    pub(crate) fn on_update(&mut self, cluster: &Cluster, id: NodeId) {
        if self.0.get(&id).is_some_and(|rejection| cluster.compare(&rejection.missing).is_ge()) {
            self.0.remove(&id);
        }
    }

    /// Drops a peer's report of a version that the owner, which is at `entry`, never wrote.
    pub(crate) fn on_owner_answer(&mut self, entry: &DigestEntry) {
        let is_ahead =
            self.0.get(&entry.id).is_some_and(|rejection| rejection.missing.known() > entry.known());
        if is_ahead && !self.is_own(entry.id) {
            self.0.remove(&entry.id);
        }
    }

    /// Drops the owners that were forgotten, and unknown ones that are no longer offered.
    pub(crate) fn expire(&mut self, cluster: &Cluster, now: Moment) {
        self.0.retain(|&id, rejection| {
            cluster.compare(&rejection.missing).is_lt()
                && (cluster.endpoint(id).is_some() || now.since(rejection.since) < UNKNOWN_FOR)
        });
    }

    /// Records that the owner of `offered` is being fetched.
    pub(crate) fn on_fetch(&mut self, offered: &DigestEntry, now: Moment) {
        if let Some(rejection) = self.0.get_mut(&offered.id) {
            rejection.fetched = Some((*offered, now));
        }
    }

    /// Whether the owner of `offered` has written since it was last fetched in vain, and that was long enough ago.
    pub(crate) fn is_worth_refetching(&self, offered: &DigestEntry, now: Moment) -> bool {
        let fetched = self.0.get(&offered.id).and_then(|rejection| rejection.fetched);
        fetched.is_some_and(|(entry, at)| offered.known() > entry.known() && now.since(at) >= REFETCH_AFTER)
    }

    /// The rejections that count at `now`, with the digest entries that are missing. Owners that are gone are left out.
    /// An owner whose new incarnation is rejected only seems to be gone, so it stays in.
    pub(crate) fn current(
        &self,
        cluster: &Cluster,
        now: Moment,
    ) -> impl Iterator<Item = (&RejectedOwner, DigestEntry)> {
        let counts = move |rejection: &&Rejection| {
            let DigestEntry { id, generation, .. } = rejection.missing;
            let is_restarted =
                generation > cluster.line(id).generation && now.since(rejection.since) < UNKNOWN_FOR;
            rejection.since <= now && (is_restarted || cluster.standing(id) == Some(MemberState::Live))
        };
        self.0.values().filter(counts).map(|rejection| (&rejection.owner, rejection.missing))
    }
}
