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
const MAX_WITH_UNKNOWN: usize = 64;

/// The owners whose copies may be out of date. Apart from a few reports, only known nodes are tracked.
#[derive(Debug, Default)]
pub(crate) struct Staleness(BTreeMap<NodeId, Lag>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lag {
    /// Contact with the owner has resumed, and it is not known yet whether the owner wrote in the meantime.
    Unconfirmed { until: Moment },
    /// Contact with the owner has resumed, and this node has yet to reach `missing`.
    CatchingUp { missing: DigestEntry },
    /// A peer that does not answer this node has shown `missing`, so this node may be unable to request it.
    Unrequested { missing: DigestEntry, since: Moment },
    /// A peer has reported that it can't get `missing`, which this node lacks too.
    Reported { missing: DigestEntry },
}

impl Staleness {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn is_tracked(&self, id: NodeId) -> bool {
        self.0.contains_key(&id)
    }

    /// Records that contact with `id` has resumed. Its copy is in doubt until `until`, unless the owner confirms it sooner.
    pub(crate) fn on_return(&mut self, id: NodeId, until: Moment) {
        self.0.insert(id, Lag::Unconfirmed { until });
    }

    /// Records that a peer has reached `missing`, which this node lacks.
    pub(crate) fn on_missing(&mut self, missing: DigestEntry, now: Moment) {
        let lag = match self.0.get(&missing.id) {
            Some(&Lag::Unconfirmed { until }) if now < until => Lag::CatchingUp { missing },
            Some(Lag::Unconfirmed { .. }) | None => Lag::Unrequested { missing, since: now },
            // The target stays fixed, so that constant writes can't outrun this node.
            Some(Lag::CatchingUp { .. } | Lag::Unrequested { .. } | Lag::Reported { .. }) => return,
        };
        self.0.insert(missing.id, lag);
    }

    /// Records a peer's report. A newcomer may get it before it knows the owner.
    pub(crate) fn on_report(&mut self, cluster: &Cluster, missing: DigestEntry) {
        let has_room = cluster.endpoint(missing.id).is_some() || self.0.len() < MAX_WITH_UNKNOWN;
        if has_room && !matches!(self.0.get(&missing.id), Some(Lag::CatchingUp { .. })) {
            self.0.insert(missing.id, Lag::Reported { missing });
        }
    }

    /// Records that the owner itself has named a version that this node holds.
    pub(crate) fn confirm(&mut self, id: NodeId) {
        self.0.remove(&id);
    }

    /// Records that `id` has answered, so that its updates can be requested. If it `is_outdated` already, it stays so until
    /// they have arrived.
    pub(crate) fn on_answer(&mut self, id: NodeId, is_outdated: bool) {
        if let Some(&(Lag::Unrequested { missing, .. } | Lag::Reported { missing })) = self.0.get(&id) {
            self.0.remove(&id);
            if is_outdated {
                self.0.insert(id, Lag::CatchingUp { missing });
            }
        }
    }

    /// Drops the owners that are up to date. Once this node has joined, it also drops those that it does not know.
    pub(crate) fn expire(&mut self, cluster: &Cluster, has_joined: bool, now: Moment) {
        self.0
            .retain(|&id, lag| (!has_joined || cluster.endpoint(id).is_some()) && !lag.is_over(cluster, now));
    }

    /// Returns the live owners behind which this node is, or may be, at `now`.
    pub(crate) fn current(&self, cluster: &Cluster, now: Moment) -> impl Iterator<Item = (NodeId, Lag)> {
        let all = self.0.iter().map(|(&id, &lag)| (id, lag));
        all.filter(move |(id, lag)| {
            cluster.standing(*id) == Some(MemberState::Live) && !lag.is_over(cluster, now)
        })
    }
}

impl Lag {
    fn is_over(&self, cluster: &Cluster, now: Moment) -> bool {
        match self {
            Self::Unconfirmed { until } => *until <= now,
            Self::CatchingUp { missing } | Self::Unrequested { missing, .. } | Self::Reported { missing } => {
                cluster.compare(missing).is_ge()
            }
        }
    }
}
