//! Tracks live nodes whose updates this node may have missed (docs/protocol/incomplete-state.md, "Outdated
//! owners").
//!
//! Heartbeats are relayed without the keys that go with them, so this node can know that another node is
//! running and still have an outdated replica of its keys. For example, the replica may list a service
//! instance that was taken out of service during a partition.

use std::time::Duration;

use super::{Needs, raise_target};
use crate::state::cluster::Cluster;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;
use crate::types::version::Revision;

/// Once this many owners are tracked as stale, a peer's report about an owner that this node does not know is
/// ignored.
const UNKNOWN_OWNER_TRACKING_LIMIT: usize = 64;

/// The reason why the local replica of an owner is, or may be, out of date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplicaLag {
    /// Contact with the owner has resumed, and the owner may have written in the meantime. The replica counts
    /// as possibly outdated until `until`.
    PossiblyBehind { until: Moment },
    /// Contact with the owner has resumed, and the local replica has not reached the version in `missing`
    /// yet.
    CatchingUp { missing: DigestEntry },
    /// This node has known since `since` that it lacks the version in `missing`. It learned this from a peer
    /// that does not respond to it, so it may be unable to request the update.
    NotYetRequested { missing: DigestEntry, since: Moment },
    /// A peer has reported that it cannot fetch the version in `missing`, which this node lacks too. The fault
    /// may be that peer's own, so the replica counts as outdated only from `overdue_at` on.
    ReportedByPeer { missing: DigestEntry, overdue_at: Moment },
    /// The owner has restarted, and its new generation, up to `missing`, has not arrived. The replica counts
    /// as outdated from `overdue_at` on, so that a prompt transfer goes unnoticed.
    Superseded { missing: DigestEntry, overdue_at: Moment },
}

impl Needs {
    /// Returns whether the local replica of `id` is tracked as possibly outdated.
    pub(crate) fn is_doubted(&self, id: NodeId) -> bool {
        self.doubt(id).is_some()
    }

    fn doubt(&self, id: NodeId) -> Option<ReplicaLag> {
        self.get(id)?.doubt
    }

    fn set_doubt(&mut self, id: NodeId, doubt: ReplicaLag) {
        self.update_or_insert(id, |need| need.doubt = Some(doubt));
    }

    /// Records that contact with the node `id` has resumed. Its replica counts as possibly outdated until
    /// `deadline`, unless the node confirms its version sooner.
    pub(crate) fn on_contact_resumed(&mut self, id: NodeId, deadline: Moment) {
        self.set_doubt(id, ReplicaLag::PossiblyBehind { until: deadline });
    }

    /// Records that a peer has `missing_entry`, a version of an owner that this node lacks.
    pub(crate) fn on_missing_version(&mut self, missing_entry: DigestEntry, now: Moment) {
        let lag = match self.doubt(missing_entry.id) {
            Some(ReplicaLag::PossiblyBehind { until }) if now < until => {
                ReplicaLag::CatchingUp { missing: missing_entry }
            }
            Some(ReplicaLag::PossiblyBehind { .. }) | None => {
                ReplicaLag::NotYetRequested { missing: missing_entry, since: now }
            }
            // Keep the first target, because this node might never catch up with a target that moves with
            // every write.
            Some(
                ReplicaLag::CatchingUp { .. }
                | ReplicaLag::NotYetRequested { .. }
                | ReplicaLag::ReportedByPeer { .. }
                | ReplicaLag::Superseded { .. },
            ) => return,
        };
        self.set_doubt(missing_entry.id, lag);
    }

    /// Records that a peer has `missing_entry`, a later generation of an owner than the local replica. Call
    /// [`on_missing_version`](Self::on_missing_version) first if the replica is already doubted.
    pub(crate) fn on_missing_generation(&mut self, missing_entry: DigestEntry, overdue_at: Moment) {
        let is_sooner = match self.doubt(missing_entry.id) {
            None | Some(ReplicaLag::NotYetRequested { .. }) => true,
            Some(ReplicaLag::ReportedByPeer { overdue_at: known_at, .. }) => overdue_at < known_at,
            Some(_) => false,
        };
        if is_sooner {
            self.set_doubt(missing_entry.id, ReplicaLag::Superseded { missing: missing_entry, overdue_at });
        }
    }

    /// Records a peer's report that it cannot fetch `missing`, and gives this node the time `wait` to fetch it. The
    /// owner may still be unknown here if this node is joining.
    pub(crate) fn on_peer_cannot_fetch(
        &mut self,
        cluster: &Cluster,
        missing: DigestEntry,
        now: Moment,
        wait: Duration,
    ) {
        let overdue_at = match self.doubt(missing.id).filter(|lag| !lag.is_resolved(cluster, now)) {
            None => now + wait,
            Some(ReplicaLag::PossiblyBehind { .. }) => now,
            Some(ReplicaLag::NotYetRequested { since, .. }) => since + wait,
            Some(ReplicaLag::ReportedByPeer { overdue_at, .. }) => overdue_at.min(now + wait),
            Some(ReplicaLag::Superseded { overdue_at, .. }) if overdue_at <= now => overdue_at,
            Some(ReplicaLag::CatchingUp { .. } | ReplicaLag::Superseded { .. }) => return,
        };
        if self.can_doubt(cluster, missing.id) {
            self.set_doubt(missing.id, ReplicaLag::ReportedByPeer { missing, overdue_at });
        }
    }

    /// Records that a peer's lookups have the change `missing`, which this joining node lacks. Returns whether
    /// the owner is now doubted.
    pub(crate) fn on_health_change_missed(&mut self, cluster: &Cluster, missing: DigestEntry) -> bool {
        let is_catching_up = matches!(self.doubt(missing.id), Some(ReplicaLag::CatchingUp { .. }));
        if !is_catching_up && self.can_doubt(cluster, missing.id) {
            self.set_doubt(missing.id, ReplicaLag::CatchingUp { missing });
        }
        self.is_doubted(missing.id)
    }

    /// Records that an owner has reached `missing` while an earlier state of it was being transferred.
    pub(crate) fn on_transfer_overtaken(&mut self, mut missing: DigestEntry) {
        if let Some(known) = self.doubt(missing.id).and_then(ReplicaLag::missing) {
            raise_target(&mut missing, known);
        }
        self.set_doubt(missing.id, ReplicaLag::CatchingUp { missing });
    }

    /// Returns whether this node is still asking for health keys without which it has to doubt an owner.
    pub(crate) fn is_polling_doubted_owner(&self, cluster: &Cluster) -> bool {
        self.by_owner.iter().any(|(&id, need)| {
            matches!(need.doubt, Some(ReplicaLag::CatchingUp { .. }))
                && need.health_poll.is_some()
                && cluster.endpoint(id).is_some()
                && !self.is_rejected_locally(id)
        })
    }

    fn can_doubt(&self, cluster: &Cluster, id: NodeId) -> bool {
        cluster.endpoint(id).is_some()
            || self.count(|need| need.doubt.is_some()) < UNKNOWN_OWNER_TRACKING_LIMIT
    }

    /// Stops tracking the owner `id`, because the owner itself has stated a version that this node already
    /// has.
    pub(crate) fn confirm_up_to_date(&mut self, id: NodeId) {
        self.update(id, |need| {
            need.doubt = None;
            need.lag = None;
        });
    }

    /// Ends the doubt about the owner `id` if its health keys have reached the missing version. Lookups are
    /// then right, although the other keys are still in transit.
    pub(crate) fn on_health_revision(&mut self, id: NodeId, revision: Revision) {
        let missing = self.doubt(id).and_then(ReplicaLag::missing);
        if missing.is_some_and(|missing| missing.known_revision() <= Some(revision)) {
            self.update(id, |need| need.doubt = None);
        }
    }

    /// Records that the owner `id` has responded, so its updates can be requested. If the owner already
    /// counts as outdated, it remains so until those updates have arrived.
    pub(crate) fn on_owner_response(&mut self, id: NodeId, is_outdated: bool) {
        if let Some(
            ReplicaLag::NotYetRequested { missing, .. } | ReplicaLag::ReportedByPeer { missing, .. },
        ) = self.doubt(id)
        {
            self.update(id, |need| need.doubt = is_outdated.then_some(ReplicaLag::CatchingUp { missing }));
        }
    }

    /// Returns the live owners whose local replicas are, or may be, out of date at `now`, each with the
    /// reason.
    pub(crate) fn doubted_owners(
        &self,
        cluster: &Cluster,
        now: Moment,
    ) -> impl Iterator<Item = (NodeId, ReplicaLag)> {
        let tracked_owners = self.by_owner.iter().filter_map(|(&id, need)| Some((id, need.doubt?)));
        tracked_owners.filter(move |(id, lag)| {
            cluster.member_state(*id) == Some(MemberState::Live) && !lag.is_resolved(cluster, now)
        })
    }
}

impl ReplicaLag {
    fn missing(self) -> Option<DigestEntry> {
        match self {
            Self::PossiblyBehind { .. } => None,
            Self::CatchingUp { missing }
            | Self::NotYetRequested { missing, .. }
            | Self::ReportedByPeer { missing, .. }
            | Self::Superseded { missing, .. } => Some(missing),
        }
    }

    pub(super) fn is_resolved(&self, cluster: &Cluster, now: Moment) -> bool {
        match self {
            Self::PossiblyBehind { until } => *until <= now,
            Self::CatchingUp { missing }
            | Self::NotYetRequested { missing, .. }
            | Self::ReportedByPeer { missing, .. }
            | Self::Superseded { missing, .. } => cluster.compare_digest_entry(missing).is_ge(),
        }
    }
}
