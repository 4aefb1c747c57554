//! Replies to the callers of `Node::joined` once the node has joined its cluster.

use super::{Driver, respond};
use crate::diagnostics::status_builder::DriverStateView;

impl Driver {
    /// Replies to the waiting callers if the node has joined. Call it after the events have been emitted, so
    /// that the callers find the cluster's state in the snapshot.
    pub(super) fn notify_join_waiters(&mut self) {
        if self.replies.join_waiters.is_empty() {
            return;
        }
        let view = DriverStateView { core: &self.core, now: self.clock.now(), stats: &self.stats };
        if view.has_joined() {
            for reply in self.replies.join_waiters.drain(..) {
                respond(reply, ());
            }
        }
    }
}
