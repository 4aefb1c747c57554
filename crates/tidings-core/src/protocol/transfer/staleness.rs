//! Tracks live owners whose updates this node may have missed (PROTOCOL.md, "Outdated owners").
//!
//! Heartbeats are relayed without the state that goes with them. A node can therefore know that an owner runs, while its
//! copy still shows an instance that the owner took out of service during a partition.

use std::collections::BTreeMap;

use crate::state::cluster::Cluster;
use crate::types::digest_entry::DigestEntry;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// Reports of nodes that are not known here are ignored while this many owners are tracked.
const MAX_TRACKED_WITH_UNKNOWN_OWNERS: usize = 64;

/// The owners whose copies may be out of date. Apart from a few reports, only known nodes are tracked.
#[derive(Debug, Default)]
pub(crate) struct StaleOwners(BTreeMap<NodeId, ReplicaLag>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplicaLag {
    /// Contact with the owner has resumed, and it is not known yet whether the owner wrote in the meantime.
    Unconfirmed { until: Moment },
    /// Contact with the owner has resumed, and this node has yet to reach `missing`.
    CatchingUp { missing: DigestEntry },
    /// A peer that does not answer this node has shown `missing`, so this node may be unable to request it.
    Unrequested { missing: DigestEntry, since: Moment },
    /// A peer has reported that it can't get `missing`, which this node lacks too.
    Reported { missing: DigestEntry },
}

impl StaleOwners {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn is_tracked(&self, id: NodeId) -> bool {
        self.0.contains_key(&id)
    }

    /// Records that contact with `id` has resumed. Its copy is in doubt until `until`, unless the owner confirms it sooner.
    pub(crate) fn on_contact_resumed(&mut self, id: NodeId, until: Moment) {
        self.0.insert(id, ReplicaLag::Unconfirmed { until });
    }

    /// Records that a peer has reached `missing`, which this node lacks.
    pub(crate) fn on_missing_version(&mut self, missing: DigestEntry, now: Moment) {
        let lag = match self.0.get(&missing.id) {
            Some(&ReplicaLag::Unconfirmed { until }) if now < until => ReplicaLag::CatchingUp { missing },
            Some(ReplicaLag::Unconfirmed { .. }) | None => ReplicaLag::Unrequested { missing, since: now },
            // The target stays fixed, so that constant writes can't outrun this node.
            Some(
                ReplicaLag::CatchingUp { .. } | ReplicaLag::Unrequested { .. } | ReplicaLag::Reported { .. },
            ) => return,
        };
        self.0.insert(missing.id, lag);
    }

    /// Records a peer's report. A newcomer may get it before it knows the owner.
    pub(crate) fn on_peer_report(&mut self, cluster: &Cluster, missing: DigestEntry) {
        let has_room =
            cluster.endpoint(missing.id).is_some() || self.0.len() < MAX_TRACKED_WITH_UNKNOWN_OWNERS;
        if has_room && !matches!(self.0.get(&missing.id), Some(ReplicaLag::CatchingUp { .. })) {
            self.0.insert(missing.id, ReplicaLag::Reported { missing });
        }
    }

    /// Records that the owner itself has named a version that this node holds.
    pub(crate) fn confirm_up_to_date(&mut self, id: NodeId) {
        self.0.remove(&id);
    }

    /// Records that `id` has answered, so that its updates can be requested. If it `is_outdated` already, it stays so until
    /// they have arrived.
    pub(crate) fn on_owner_answer(&mut self, id: NodeId, is_outdated: bool) {
        if let Some(&(ReplicaLag::Unrequested { missing, .. } | ReplicaLag::Reported { missing })) =
            self.0.get(&id)
        {
            self.0.remove(&id);
            if is_outdated {
                self.0.insert(id, ReplicaLag::CatchingUp { missing });
            }
        }
    }

    /// Drops the owners that are up to date. Once this node has joined, it also drops those that it does not know.
    pub(crate) fn expire(&mut self, cluster: &Cluster, has_joined: bool, now: Moment) {
        self.0.retain(|&id, lag| {
            (!has_joined || cluster.endpoint(id).is_some()) && !lag.is_resolved(cluster, now)
        });
    }

    /// Returns the live owners behind which this node is, or may be, at `now`.
    pub(crate) fn lagging_owners(
        &self,
        cluster: &Cluster,
        now: Moment,
    ) -> impl Iterator<Item = (NodeId, ReplicaLag)> {
        let all = self.0.iter().map(|(&id, &lag)| (id, lag));
        all.filter(move |(id, lag)| {
            cluster.member_state(*id) == Some(MemberState::Live) && !lag.is_resolved(cluster, now)
        })
    }
}

impl ReplicaLag {
    fn is_resolved(&self, cluster: &Cluster, now: Moment) -> bool {
        match self {
            Self::Unconfirmed { until } => *until <= now,
            Self::CatchingUp { missing } | Self::Unrequested { missing, .. } | Self::Reported { missing } => {
                cluster.compare_digest_entry(missing).is_ge()
            }
        }
    }
}
