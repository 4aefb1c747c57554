//! For how long this node has known that it lacks an owner's updates.

use std::time::Duration;

use super::{Needs, raise_target};
use crate::state::cluster::Cluster;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// The time that one of an owner's updates takes to arrive. A node can keep up with a busy owner and yet
/// never have its newest write, so one fixed version is timed, and then the next.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lag {
    timed: DigestEntry,
    since: Moment,
    newest: DigestEntry,
    /// How long the previously timed version took, so that a long lag does not seem to end when it arrives.
    previous_wait: Duration,
}

impl Lag {
    /// Returns the lag that remains after an update, or `None` if the replica has caught up.
    pub(super) fn advance(self, is_reached: impl Fn(&DigestEntry) -> bool, now: Moment) -> Option<Self> {
        if is_reached(&self.newest) {
            None
        } else if is_reached(&self.timed) {
            Some(Self { timed: self.newest, since: now, previous_wait: now.since(self.since), ..self })
        } else {
            Some(self)
        }
    }
}

impl Needs {
    /// Records that this node lacks `missing`, a version of a known owner.
    pub(crate) fn record_lag(&mut self, missing: DigestEntry, now: Moment) {
        self.update_or_insert(missing.id, |need| {
            let new_lag = Lag { timed: missing, since: now, newest: missing, previous_wait: Duration::ZERO };
            raise_target(&mut need.lag.get_or_insert(new_lag).newest, missing);
        });
    }

    /// Returns the live owners whose updates this node is waiting for, each with the time that they take.
    /// Rejected owners are omitted, because waiting does not help there.
    pub(crate) fn lags(&self, cluster: &Cluster, now: Moment) -> impl Iterator<Item = (NodeId, Duration)> {
        self.by_owner.iter().filter_map(move |(&owner, need)| {
            let lag = need.lag.filter(|_| need.rejection.is_none())?;
            let is_live = cluster.member_state(owner) == Some(MemberState::Live);
            is_live.then(|| (owner, now.since(lag.since).max(lag.previous_wait)))
        })
    }
}
