//! The progress of this node's departure.

use std::time::Duration;

use crate::types::name::NodeId;
use crate::types::time::Moment;
use crate::types::version::Version;

/// This node's departure, while it is announced.
#[derive(Debug)]
pub(super) struct LeaveState {
    /// When the node has left, even without a confirmation.
    pub(super) deadline: Moment,
    /// When the next nodes are told, and how long after that the ones after them are. This begins when the departure
    /// shows.
    pub(super) next_announce_at: Moment,
    pub(super) retry_delay: Duration,
    /// Whether no other node has to be told any more.
    pub(super) is_confirmed: bool,
    /// The node that answered with most of this node's state, and up to which version that was. It is told each time, so
    /// that one node comes to hold all.
    pub(super) most_current_peer: Option<(Version, NodeId)>,
}

impl LeaveState {
    pub(super) fn is_most_current_peer(&self, id: NodeId) -> bool {
        self.most_current_peer.is_some_and(|(_, nearest)| nearest == id)
    }
}
