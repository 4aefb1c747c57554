//! Notices when the driver task is kept from running, which on a runtime that it shares with the application
//! usually means that another task has blocked the workers.

use std::time::Duration;

use tokio::time::Instant;

use crate::transport::recent_message_drops::DROP_WARNING_WINDOW;

/// The shortest delay that is reported. Other nodes begin to doubt a node after about this long.
const MIN_STALL: Duration = Duration::from_secs(2);

/// Compares when the driver wanted to wake up with when it did.
#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    pub(crate) is_enabled: bool,
    wakeup_due_at: Option<Instant>,
    /// When the last stall ended, and how long it was.
    last_stall: Option<(Instant, Duration)>,
}

impl StallDetector {
    /// Records that the driver is about to wait until `deadline` at the latest, or indefinitely.
    pub(crate) fn expect_wakeup(&mut self, deadline: Option<Instant>) {
        self.wakeup_due_at =
            deadline.filter(|_| self.is_enabled).map(|deadline| deadline.max(Instant::now()));
    }

    pub(crate) fn on_wakeup(&mut self) {
        let Some(delay) = self.wakeup_due_at.take().map(|due_at| due_at.elapsed()) else { return };
        if delay >= MIN_STALL {
            self.last_stall = Some((Instant::now(), delay));
            tracing::warn!("{}", describe_stall(delay));
        }
    }

    /// Returns a warning if there was a stall recently.
    pub(crate) fn warning(&self) -> Option<String> {
        let (ended_at, delay) = self.last_stall?;
        (ended_at.elapsed() < DROP_WARNING_WINDOW).then(|| describe_stall(delay))
    }
}

fn describe_stall(delay: Duration) -> String {
    format!(
        "this node could not run for {:.1} s, so other nodes may have marked it as unreachable: unless the \
         whole process was paused, a task has blocked the tokio runtime; move blocking work to \
         `spawn_blocking`, or start the node with `Builder::dedicated_thread`",
        delay.as_secs_f64()
    )
}
