//! Callers that wait until a live node does not answer. No event tells of that, and a timer of their own would wake an
//! idle node.

use std::time::Duration;

use tidings_core::{Gossiper, Moment, UnresponsiveNodes};
use tokio::sync::oneshot;

/// All that wait.
#[derive(Debug, Default)]
pub(super) struct SilenceWaiters(Vec<SilenceWaiter>);

#[derive(Debug)]
struct SilenceWaiter {
    /// When the caller began to wait, or when the node last looked for it.
    checked_at: Moment,
    check_interval: Duration,
    reply: oneshot::Sender<UnresponsiveNodes>,
}

impl SilenceWaiters {
    pub(super) fn add(&mut self, now: Moment, every: Duration, reply: oneshot::Sender<UnresponsiveNodes>) {
        self.0.push(SilenceWaiter { checked_at: now, check_interval: every, reply });
    }

    /// Looks for silent nodes if that is due for a caller. Forgets the callers that have gone.
    pub(super) fn check_and_notify(&mut self, core: &Gossiper, now: Moment) {
        self.0.retain(|waiter| !waiter.reply.is_closed());
        let is_due = |waiter: &SilenceWaiter| now.since(waiter.checked_at) >= waiter.check_interval;
        if !self.0.iter().any(is_due) {
            return;
        }
        let silence = core.unresponsive_nodes(now);
        if silence.nodes.is_empty() {
            self.0.iter_mut().filter(|waiter| is_due(waiter)).for_each(|waiter| waiter.checked_at = now);
            return;
        }
        for waiter in self.0.extract_if(.., |waiter| is_due(waiter)) {
            // The caller may have gone just now.
            let _ = waiter.reply.send(silence.clone());
        }
    }
}
