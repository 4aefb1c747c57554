//! The callers of `Node::wait_for_silent`, which wait until some live node stops responding.
//!
//! The core emits no event for a silent node, so the driver polls on their behalf. It does so when its timer
//! fires anyway, because a separate timer would wake an idle node.

use std::time::Duration;

use tidings_core::{Gossiper, Moment, UnresponsiveNodes};
use tokio::sync::oneshot;

/// The callers that are waiting for any live node to stop responding.
#[derive(Debug, Default)]
pub(super) struct UnresponsiveNodeWaiters(Vec<UnresponsiveNodeWaiter>);

#[derive(Debug)]
struct UnresponsiveNodeWaiter {
    /// When the driver last checked for unresponsive nodes on behalf of this caller, or when the caller
    /// started waiting.
    checked_at: Moment,
    check_interval: Duration,
    reply: oneshot::Sender<UnresponsiveNodes>,
}

impl UnresponsiveNodeWaiters {
    pub(super) fn add(
        &mut self,
        now: Moment,
        check_interval: Duration,
        reply: oneshot::Sender<UnresponsiveNodes>,
    ) {
        self.0.push(UnresponsiveNodeWaiter { checked_at: now, check_interval, reply });
    }

    /// Checks for unresponsive nodes if any caller's check interval has elapsed. If it finds any, replies to
    /// the callers that were due. Also removes callers that have stopped waiting.
    pub(super) fn notify_if_any_node_unresponsive(&mut self, core: &Gossiper, now: Moment) {
        self.0.retain(|waiter| !waiter.reply.is_closed());
        let is_due = |waiter: &UnresponsiveNodeWaiter| now.since(waiter.checked_at) >= waiter.check_interval;
        if !self.0.iter().any(is_due) {
            return;
        }
        let unresponsive = core.unresponsive_nodes(now);
        if unresponsive.nodes.is_empty() {
            for waiter in self.0.iter_mut().filter(|waiter| is_due(waiter)) {
                waiter.checked_at = now;
            }
            return;
        }
        for waiter in self.0.extract_if(.., |waiter| is_due(waiter)) {
            // The caller may have gone since the check above.
            let _ = waiter.reply.send(unresponsive.clone());
        }
    }
}
