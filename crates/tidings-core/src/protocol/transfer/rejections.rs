//! Owners whose updates this node rejects. Its copies of them are out of date, although the owners may be live.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::state::cluster::Cluster;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::{NodeId, NodeName};
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// How many rejected owners are remembered that are no members here.
const MAX_UNKNOWN_OWNERS: usize = 64;
/// How long such an owner is remembered after its last rejection. That is longer than the wait between two fetches.
const UNKNOWN_OWNER_RETENTION: Duration = Duration::from_secs(15 * 60);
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
/// Invariant: at most [`MAX_UNKNOWN_OWNERS`] of them were unknown when they were added.
#[derive(Debug, Default)]
pub(crate) struct RejectedOwners(BTreeMap<NodeId, Rejection>);

#[derive(Debug)]
struct Rejection {
    owner: RejectedOwner,
    /// The rejection is over once this node has reached this digest entry.
    missing_entry: DigestEntry,
    /// From when on it counts. For this node's own rejections, that is the time of the last one.
    effective_since: Moment,
    /// What was on offer when the owner was last fetched, and when that was.
    last_fetch: Option<(DigestEntry, Moment)>,
}

impl RejectedOwners {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether this node itself has rejected an update of `id`, and has not caught up since.
    pub(crate) fn is_rejected_locally(&self, id: NodeId) -> bool {
        self.missing_entry(id).is_some()
    }

    /// The digest entry of `id` that this node failed to reach because of its own limits.
    pub(crate) fn missing_entry(&self, id: NodeId) -> Option<DigestEntry> {
        let own = self.0.get(&id).filter(|rejection| rejection.owner.cause != RejectionCause::Peers);
        own.map(|rejection| rejection.missing_entry)
    }

    /// Records that this node rejected an update on the way to `missing`.
    pub(crate) fn record_local_rejection(
        &mut self,
        cluster: &Cluster,
        owner: RejectedOwner,
        missing: DigestEntry,
        now: Moment,
    ) {
        if let Some(rejection) = self.0.get_mut(&missing.id) {
            if missing.known_revision() > rejection.missing_entry.known_revision() {
                rejection.missing_entry = missing;
            }
            rejection.owner = owner;
            rejection.effective_since = now;
        } else if cluster.endpoint(missing.id).is_some() || self.0.len() < MAX_UNKNOWN_OWNERS {
            self.0.insert(
                missing.id,
                Rejection { owner, missing_entry: missing, effective_since: now, last_fetch: None },
            );
        }
    }

    /// Records that a peer cannot reach `missing`. That counts from `since` on, unless this node gets there first.
    pub(crate) fn record_peer_rejection(&mut self, name: NodeName, missing: DigestEntry, since: Moment) {
        let owner = RejectedOwner { name, cause: RejectionCause::Peers };
        self.0.entry(missing.id).or_insert(Rejection {
            owner,
            missing_entry: missing,
            effective_since: since,
            last_fetch: None,
        });
    }

    /// Ends the rejection of `id` if an accepted update has made up for it.
    pub(crate) fn on_update(&mut self, cluster: &Cluster, id: NodeId) {
        if self
            .0
            .get(&id)
            .is_some_and(|rejection| cluster.compare_digest_entry(&rejection.missing_entry).is_ge())
        {
            self.0.remove(&id);
        }
    }

    /// Drops a peer's report of a version that the owner, which is at `entry`, never wrote.
    pub(crate) fn on_owner_answer(&mut self, entry: &DigestEntry) {
        let is_ahead = self
            .0
            .get(&entry.id)
            .is_some_and(|rejection| rejection.missing_entry.known_revision() > entry.known_revision());
        if is_ahead && !self.is_rejected_locally(entry.id) {
            self.0.remove(&entry.id);
        }
    }

    /// Drops the owners that were forgotten, and unknown ones that are no longer offered.
    pub(crate) fn expire(&mut self, cluster: &Cluster, now: Moment) {
        self.0.retain(|&id, rejection| {
            cluster.compare_digest_entry(&rejection.missing_entry).is_lt()
                && (cluster.endpoint(id).is_some()
                    || now.since(rejection.effective_since) < UNKNOWN_OWNER_RETENTION)
        });
    }

    /// Records that the owner of `offered` is being fetched.
    pub(crate) fn on_fetch(&mut self, offered: &DigestEntry, now: Moment) {
        if let Some(rejection) = self.0.get_mut(&offered.id) {
            rejection.last_fetch = Some((*offered, now));
        }
    }

    /// Whether the owner of `offered` has written since it was last fetched in vain, and that was long enough ago.
    pub(crate) fn is_worth_refetching(&self, offered: &DigestEntry, now: Moment) -> bool {
        let fetched = self.0.get(&offered.id).and_then(|rejection| rejection.last_fetch);
        fetched.is_some_and(|(entry, at)| {
            offered.known_revision() > entry.known_revision() && now.since(at) >= REFETCH_AFTER
        })
    }

    /// The rejections that count at `now`, with the digest entries that are missing. Owners that are gone are left out.
    /// An owner whose new incarnation is rejected only seems to be gone, so it stays in.
    pub(crate) fn active_rejections(
        &self,
        cluster: &Cluster,
        now: Moment,
    ) -> impl Iterator<Item = (&RejectedOwner, DigestEntry)> {
        let counts = move |rejection: &&Rejection| {
            let DigestEntry { id, generation, .. } = rejection.missing_entry;
            let is_restarted = generation > cluster.digest_entry(id).generation
                && now.since(rejection.effective_since) < UNKNOWN_OWNER_RETENTION;
            rejection.effective_since <= now
                && (is_restarted || cluster.member_state(id) == Some(MemberState::Live))
        };
        self.0.values().filter(counts).map(|rejection| (&rejection.owner, rejection.missing_entry))
    }
}
