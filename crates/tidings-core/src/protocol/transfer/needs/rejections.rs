//! Tracks the owners whose updates this node rejects because they exceed its limits
//! (docs/protocol/incomplete-state.md, "Rejected owners").
//!
//! The local replicas of these owners are out of date although the owners may be live. The node therefore
//! reports them to its user and its peers until it has caught up.

use std::time::Duration;

use super::{Needs, raise_target};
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
/// The same if the node has restarted since. Until that fetch, it appears to be down rather than rejected.
const MIN_REFETCH_INTERVAL_AFTER_RESTART: Duration = Duration::from_secs(5);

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

#[derive(Debug)]
pub(super) struct OwnerRejection {
    owner: RejectedOwner,
    /// The digest entry of the rejected update. The owner counts as rejected until the local replica reaches
    /// this version.
    pub(super) missing_entry: DigestEntry,
    /// The time from which the owner is listed as rejected. If this node itself rejected the owner's updates,
    /// this is the last time that it did so.
    reportable_since: Moment,
    /// The digest entry up to which the owner's state was last fetched, and the time of that fetch. `None`
    /// before the first fetch.
    pub(super) last_fetch: Option<(DigestEntry, Moment)>,
}

impl OwnerRejection {
    fn is_oversized(&self) -> bool {
        matches!(self.owner.cause, RejectionCause::Bytes | RejectionCause::Keys)
    }

    /// Returns whether the rejection is recent enough to be kept for an unknown owner or incarnation.
    pub(super) fn is_recent(&self, now: Moment) -> bool {
        now.since(self.reportable_since) < UNKNOWN_OWNER_RETENTION
    }
}

impl Needs {
    pub(crate) fn has_rejections(&self) -> bool {
        self.rejections().next().is_some()
    }

    /// Returns the owners whose updates this node or a peer has rejected, even if they are not listed yet.
    pub(crate) fn owners_with_rejections(&self) -> impl Iterator<Item = NodeId> {
        self.rejections().map(|rejection| rejection.missing_entry.id)
    }

    fn rejections(&self) -> impl Iterator<Item = &OwnerRejection> {
        self.by_owner.values().filter_map(|need| need.rejection.as_ref())
    }

    fn rejection(&self, id: NodeId) -> Option<&OwnerRejection> {
        self.get(id)?.rejection.as_ref()
    }

    /// Returns whether this node itself has rejected an update of the owner `id`, and has not caught up
    /// since.
    pub(crate) fn is_rejected_locally(&self, id: NodeId) -> bool {
        self.rejection(id).is_some_and(|rejection| rejection.owner.cause != RejectionCause::Peers)
    }

    /// Returns the digest entries of the updates that this node rejected because their owners are too large.
    pub(crate) fn oversized_entries(&self) -> impl Iterator<Item = DigestEntry> {
        self.rejections()
            .filter(|rejection| rejection.is_oversized())
            .map(|rejection| rejection.missing_entry)
    }

    pub(crate) fn is_oversized(&self, owner: NodeId) -> bool {
        self.rejection(owner).is_some_and(OwnerRejection::is_oversized)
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
        let id = missing_entry.id;
        let is_known = cluster.endpoint(id).is_some() || self.rejection(id).is_some();
        if !is_known && self.rejections().count() >= MAX_UNKNOWN_OWNERS {
            return;
        }
        self.update_or_insert(id, |need| {
            let mut rejection =
                OwnerRejection { owner, missing_entry, reportable_since: now, last_fetch: None };
            if let Some(previous) = &need.rejection {
                raise_target(&mut rejection.missing_entry, previous.missing_entry);
                rejection.last_fetch = previous.last_fetch;
            }
            need.rejection = Some(rejection);
        });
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
        self.update_or_insert(missing_entry.id, |need| {
            need.rejection.get_or_insert(OwnerRejection {
                owner,
                missing_entry,
                reportable_since: effective_since,
                last_fetch: None,
            });
        });
    }

    /// Records that updates of `owner` are arriving at `now`. While they keep arriving, the one that a peer has
    /// rejected is merely queued behind them, so the owner is not listed before `effective_since`.
    pub(crate) fn postpone_peer_rejection(&mut self, owner: NodeId, now: Moment, effective_since: Moment) {
        self.update(owner, |need| {
            if let Some(rejection) =
                need.rejection.as_mut().filter(|rejection| rejection.reportable_since > now)
            {
                rejection.reportable_since = effective_since;
            }
        });
    }

    /// Handles a direct response from a rejected owner. `owner_entry` is the owner's digest entry for itself.
    /// If a peer reported rejecting a higher version, that report is dropped, because the owner never wrote
    /// that version.
    pub(crate) fn on_rejected_owner_response(&mut self, owner_entry: &DigestEntry) {
        let is_report_ahead = self
            .rejection(owner_entry.id)
            .is_some_and(|rejection| rejection.missing_entry.known_revision() > owner_entry.known_revision());
        if is_report_ahead && !self.is_rejected_locally(owner_entry.id) {
            self.update(owner_entry.id, |need| need.rejection = None);
        }
    }

    /// Returns whether to fetch a rejected owner's state again. This requires that a peer's digest entry for
    /// it, `offered_entry`, is newer than at the last fetch, and that enough time has passed.
    pub(crate) fn is_worth_refetching(&self, offered_entry: &DigestEntry, now: Moment) -> bool {
        let last_fetch = self.rejection(offered_entry.id).and_then(|rejection| rejection.last_fetch);
        last_fetch.is_some_and(|(fetched_entry, fetched_at)| {
            let has_restarted = offered_entry.generation > fetched_entry.generation;
            let min_interval =
                if has_restarted { MIN_REFETCH_INTERVAL_AFTER_RESTART } else { MIN_REFETCH_INTERVAL };
            offered_entry.known_revision() > fetched_entry.known_revision()
                && now.since(fetched_at) >= min_interval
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
            let is_restarted = generation > cluster.digest_entry(id).generation && rejection.is_recent(now);
            rejection.reportable_since <= now
                && (is_restarted || cluster.member_state(id) == Some(MemberState::Live))
        };
        self.rejections().filter(is_active).map(|rejection| (&rejection.owner, rejection.missing_entry))
    }
}
