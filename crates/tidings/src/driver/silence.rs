//! Callers that wait until a live node does not answer. No event tells of that, and a timer of their own would wake an
//! idle node.

use std::time::Duration;

use tidings_core::{Gossiper, Moment, Silence};
use tokio::sync::oneshot;

/// All that wait.
#[derive(Debug, Default)]
pub(super) struct Waiters(Vec<Waiter>);

#[derive(Debug)]
struct Waiter {
    /// When the caller began to wait, or when the node last looked for it.
    since: Moment,
    every: Duration,
    reply: oneshot::Sender<Silence>,
}

impl Waiters {
    pub(super) fn add(&mut self, now: Moment, every: Duration, reply: oneshot::Sender<Silence>) {
        self.0.push(Waiter { since: now, every, reply });
    }

    /// Looks for silent nodes if that is due for a caller. Forgets the callers that have gone.
    pub(super) fn tell(&mut self, core: &Gossiper, now: Moment) {
        self.0.retain(|waiter| !waiter.reply.is_closed());
        let is_due = |waiter: &Waiter| now.since(waiter.since) >= waiter.every;
        if !self.0.iter().any(is_due) {
            return;
        }
        let silence = core.silent(now);
        if silence.nodes.is_empty() {
            self.0.iter_mut().filter(|waiter| is_due(waiter)).for_each(|waiter| waiter.since = now);
            return;
        }
        for waiter in self.0.extract_if(.., |waiter| is_due(waiter)) {
            // The caller may have gone just now.
            let _ = waiter.reply.send(silence.clone());
        }
    }
}
