//! Tracks the owners whose updates this node rejects because they exceed its limits (PROTOCOL.md, "Rejected
//! owners").
//!
//! The local replicas of these owners are out of date although the owners may be live. The node therefore
//! reports them to its user and its peers until it has caught up.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::state::cluster::Cluster;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// Once this many rejections are tracked, no more are added for owners that are not known members of the
/// cluster.
const MAX_UNKNOWN_OWNERS: usize = 64;
/// The time for which an unknown owner is remembered after its last rejection. This is longer than the
/// maximum backoff between two fetches.
const UNKNOWN_OWNER_RETENTION: Duration = Duration::from_secs(15 * 60);
/// The minimum time between two fetches of a node's state that was rejected as too large. It is fetched again
/// only if the node has written since, because its state may then have shrunk.
const MIN_REFETCH_INTERVAL: Duration = Duration::from_secs(30);

/// An owner whose updates this node rejects, as returned by
/// [`Gossiper::rejected_owners`](crate::Gossiper::rejected_owners).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RejectedOwner {
    /// The node name of the rejected owner.
    pub name: NodeName,
    /// The reason why the owner's updates are rejected.
    pub cause: RejectionCause,
}

/// The reason why a node rejects the updates of an owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum RejectionCause {
    /// The owner's keys and values take more than twice this node's [`max_bytes`](crate::Config::max_bytes).
    Bytes,
    /// The owner has more keys than twice this node's [`max_keys`](crate::Config::max_keys).
    Keys,
    /// The owner is new, and this node already knows [`max_nodes`](crate::Config::max_nodes) nodes.
    Nodes,
    /// Peers reject the owner's updates and therefore do not relay them, and this node has not received them
    /// any other way.
    Peers,
}

/// The owners whose updates this node or its peers have rejected, by id.
///
/// Invariant: at most [`MAX_UNKNOWN_OWNERS`] of them were unknown when they were added.
#[derive(Debug, Default)]
pub(crate) struct RejectedOwners(BTreeMap<NodeId, OwnerRejection>);

#[derive(Debug)]
struct OwnerRejection {
    owner: RejectedOwner,
    /// The digest entry of the rejected update. The owner counts as rejected until the local replica reaches
    /// this version.
    missing_entry: DigestEntry,
    /// The time from which the owner is listed as rejected. If this node itself rejected the owner's updates,
    /// this is the last time that it did so.
    reportable_since: Moment,
    /// The digest entry up to which the owner's state was last fetched, and the time of that fetch. `None`
    /// before the first fetch.
    last_fetch: Option<(DigestEntry, Moment)>,
}

impl RejectedOwners {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether this node itself has rejected an update of the owner `id`, and has not caught up
    /// since.
    pub(crate) fn is_rejected_locally(&self, id: NodeId) -> bool {
        self.missing_entry(id).is_some()
    }

    /// Returns the digest entry of the update of the node `id` that this node rejected for exceeding its
    /// limits, if there is one.
    pub(crate) fn missing_entry(&self, id: NodeId) -> Option<DigestEntry> {
        let local_rejection =
            self.0.get(&id).filter(|rejection| rejection.owner.cause != RejectionCause::Peers);
        local_rejection.map(|rejection| rejection.missing_entry)
    }

    /// Records that this node rejected an update of `owner`, and therefore cannot reach the version in
    /// `missing_entry`.
    pub(crate) fn record_local_rejection(
        &mut self,
        cluster: &Cluster,
        owner: RejectedOwner,
        missing_entry: DigestEntry,
        now: Moment,
    ) {
        if let Some(rejection) = self.0.get_mut(&missing_entry.id) {
            if missing_entry.known_revision() > rejection.missing_entry.known_revision() {
                rejection.missing_entry = missing_entry;
            }
            rejection.owner = owner;
            rejection.reportable_since = now;
        } else if cluster.endpoint(missing_entry.id).is_some() || self.0.len() < MAX_UNKNOWN_OWNERS {
            self.0.insert(
                missing_entry.id,
                OwnerRejection { owner, missing_entry, reportable_since: now, last_fetch: None },
            );
        }
    }

    /// Records that a peer has rejected the update that `missing_entry` describes. From `effective_since` on,
    /// this node lists the update's owner as rejected too, unless the update has arrived by then.
    pub(crate) fn record_peer_rejection(
        &mut self,
        name: NodeName,
        missing_entry: DigestEntry,
        effective_since: Moment,
    ) {
        let owner = RejectedOwner { name, cause: RejectionCause::Peers };
        self.0.entry(missing_entry.id).or_insert(OwnerRejection {
            owner,
            missing_entry,
            reportable_since: effective_since,
            last_fetch: None,
        });
    }

    /// Ends the rejection of the owner `id` if an accepted update has brought its replica up to the missing
    /// version.
    pub(crate) fn on_update(&mut self, cluster: &Cluster, id: NodeId) {
        let Some(rejection) = self.0.get(&id) else { return };
        if cluster.compare_digest_entry(&rejection.missing_entry).is_ge() {
            self.0.remove(&id);
        }
    }

    /// Handles a direct response from a rejected owner. `owner_entry` is the owner's digest entry for itself.
    /// If a peer reported rejecting a higher version, that report is dropped, because the owner never wrote
    /// that version.
    pub(crate) fn on_owner_response(&mut self, owner_entry: &DigestEntry) {
        let is_report_ahead = self
            .0
            .get(&owner_entry.id)
            .is_some_and(|rejection| rejection.missing_entry.known_revision() > owner_entry.known_revision());
        if is_report_ahead && !self.is_rejected_locally(owner_entry.id) {
            self.0.remove(&owner_entry.id);
        }
    }

    /// Drops the rejections that have been resolved or whose owners were forgotten, and those of unknown
    /// owners that have not been rejected recently.
    pub(crate) fn expire(&mut self, cluster: &Cluster, now: Moment) {
        self.0.retain(|&id, rejection| {
            cluster.compare_digest_entry(&rejection.missing_entry).is_lt()
                && (cluster.endpoint(id).is_some()
                    || now.since(rejection.reportable_since) < UNKNOWN_OWNER_RETENTION)
        });
    }

    /// Records that this node has started to fetch an owner up to the version in `offered_entry`.
    pub(crate) fn on_fetch_started(&mut self, offered_entry: &DigestEntry, now: Moment) {
        if let Some(rejection) = self.0.get_mut(&offered_entry.id) {
            rejection.last_fetch = Some((*offered_entry, now));
        }
    }

    /// Returns whether to fetch a rejected owner's state again. This requires that a peer's digest entry for
    /// it, `offered_entry`, is newer than at the last fetch, and that [`MIN_REFETCH_INTERVAL`] has passed.
    pub(crate) fn is_worth_refetching(&self, offered_entry: &DigestEntry, now: Moment) -> bool {
        let last_fetch = self.0.get(&offered_entry.id).and_then(|rejection| rejection.last_fetch);
        last_fetch.is_some_and(|(fetched_entry, fetched_at)| {
            offered_entry.known_revision() > fetched_entry.known_revision()
                && now.since(fetched_at) >= MIN_REFETCH_INTERVAL
        })
    }

    /// Returns the rejected owners to report at `now`, each with the digest entry of the update that this
    /// node lacks.
    ///
    /// Owners that are not live are omitted, with one exception. If an owner restarted and the state of its
    /// new incarnation was rejected, the owner only appears to be down, so it is included.
    pub(crate) fn active_rejections(
        &self,
        cluster: &Cluster,
        now: Moment,
    ) -> impl Iterator<Item = (&RejectedOwner, DigestEntry)> {
        let is_active = move |rejection: &&OwnerRejection| {
            let DigestEntry { id, generation, .. } = rejection.missing_entry;
            let is_restarted = generation > cluster.digest_entry(id).generation
                && now.since(rejection.reportable_since) < UNKNOWN_OWNER_RETENTION;
            rejection.reportable_since <= now
                && (is_restarted || cluster.member_state(id) == Some(MemberState::Live))
        };
        self.0.values().filter(is_active).map(|rejection| (&rejection.owner, rejection.missing_entry))
    }
}
