//! The progress of this node's graceful departure.
//!
//! `gossiper/leave.rs` creates and advances this state.

use std::time::Duration;

use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::types::version::Version;

/// The progress of this node's departure, from the call to `leave` onwards. A stop for a restart takes the same
/// steps, except that the node does not mark itself as departed.
#[derive(Debug)]
pub(crate) struct LeaveState {
    pub is_restart: bool,
    /// When the current phase times out: first the final save, then the wait for a confirmation.
    pub deadline: Moment,
    /// When the departure is next announced. [`Moment::NEVER`] until this node has made its last write.
    pub next_announce_at: Moment,
    /// The minimum delay between the next two announcements of this node's departure. The delay grows with
    /// each attempt.
    pub retry_delay: Duration,
    /// Whether the departure is confirmed, or there is no node to announce it to.
    pub is_confirmed: bool,
    /// The most up-to-date of the peers that have responded, with the version of this node's state that it
    /// held. Every announcement of the departure also goes to this peer, so that one node ends up with this
    /// node's whole state.
    pub most_current_peer: Option<(Version, NodeId)>,
}

impl LeaveState {
    /// Returns whether the node has made its last write, and is spreading its final state.
    pub(crate) fn is_announcing(&self) -> bool {
        self.next_announce_at != Moment::NEVER
    }

    pub(crate) fn is_most_current_peer(&self, id: NodeId) -> bool {
        self.most_current_peer.is_some_and(|(_, peer_id)| peer_id == id)
    }
}
