//! How a node enters and leaves a cluster: it checks that its name is free, joins, departs, and is forgotten.

pub(crate) mod join_progress;
pub(crate) mod join_tracker;
pub(crate) mod leave_handler;
pub(crate) mod leave_state;
pub(crate) mod name_checker;
pub(crate) mod name_claims;
pub(crate) mod name_conflict;
pub(crate) mod retention;

use crate::protocol::lifecycle::join_progress::{JoinProgress, JoinStage};
use crate::protocol::lifecycle::join_tracker::is_lone_founder;
use crate::protocol::lifecycle::leave_state::LeaveState;
use crate::protocol::lifecycle::name_claims::NameClaims;
use crate::protocol::lifecycle::name_conflict::NameConflictDetector;
use crate::protocol::peers::address_book::AddressBook;
use crate::state::cluster::Cluster;
use crate::types::config::Config;
use crate::types::contact::ContactState;
use crate::types::rng::Rng;
use crate::types::time::Moment;

/// How far this node has come in acquiring its name, joining and leaving.
#[derive(Debug)]
pub(crate) struct Lifecycle {
    pub name_check: NameConflictDetector,
    pub name_claims: NameClaims,
    pub join_progress: JoinProgress,
    pub leave_state: Option<LeaveState>,
    pub contact: ContactState,
    /// The earliest time at which this node forgets an absent node.
    pub forgets_from: Moment,
}

impl Lifecycle {
    pub(crate) fn new(now: Moment, config: &Config, rng: &mut Rng) -> Self {
        Self {
            name_check: NameConflictDetector::new(config.interval, rng, now),
            name_claims: NameClaims::default(),
            join_progress: JoinProgress::default(),
            leave_state: None,
            contact: ContactState::default(),
            forgets_from: now,
        }
    }

    /// Returns whether this node has begun to leave, or to stop for a restart.
    pub(crate) fn is_leaving(&self) -> bool {
        self.leave_state.is_some()
    }

    /// Returns when the next step of the departure is due, or `None` if this node is not leaving.
    pub(crate) fn next_leave_deadline(&self) -> Option<Moment> {
        self.leave_state.as_ref().map(|leave| leave.next_announce_at.min(leave.deadline))
    }

    pub(crate) fn join_stage(&self, cluster: &Cluster, address_book: &AddressBook) -> JoinStage {
        // A declared founder waits to catch up only while there is a peer to catch up with.
        let is_declared_and_alone =
            self.join_progress.is_declared_founder && cluster.live_members().is_empty();
        if self.join_progress.is_unsynced_founder && !is_declared_and_alone {
            JoinStage::Contacted
        } else if self.join_progress.has_joined() {
            JoinStage::Synced
        } else if is_lone_founder(&self.join_progress, address_book) {
            JoinStage::Alone
        } else {
            JoinStage::Joining
        }
    }
}
