//! Replies to the callers of `Node::joined` once the node has joined its cluster.

use tokio::sync::oneshot;

use crate::diagnostics::status_builder::DriverStateView;
use crate::driver::{Driver, respond};

impl Driver {
    /// Replies to the waiting callers if the node has joined. Call it after the events have been emitted, so
    /// that the callers find the cluster's state in the snapshot.
    pub(crate) fn notify_join_waiters(&mut self) {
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

    pub(super) fn add_join_waiter(&mut self, reply: oneshot::Sender<()>) {
        // Callers that retry with a timeout must not accumulate.
        self.replies.join_waiters.retain(|waiter| !waiter.is_closed());
        self.replies.join_waiters.push(reply);
    }
}
