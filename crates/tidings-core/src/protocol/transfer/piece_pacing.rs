//! The congestion control of a fetch in pieces.
//!
//! It goes by delay and not by loss, because pieces have to cross lossy paths at full speed.

use std::time::Duration;

use crate::types::time::Moment;

/// The maximum number of pieces that are requested at a time.
pub(super) const MAX_WINDOW: u32 = 16;
pub(crate) const MIN_WINDOW: u32 = 2;
/// The time for which one burst should occupy a link, because probes have to queue behind it. On a long path it
/// may take as long as the timeout, or the link would be idle for most of each round trip.
const BURST_TIME: Duration = Duration::from_millis(120);
/// The maximum delay before pieces are requested again, unless the round-trip timeout is longer.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// How many pieces a fetch requests at a time, and how long it waits for them.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PiecePacing {
    window: u32,
    /// When the last piece of the current burst arrived. `None` before its first.
    last_piece_at: Option<Moment>,
    /// The time between two pieces of a burst, which shows the speed of the link.
    piece_spacing: Option<Duration>,
    /// The time that pieces spend in queues, as far as needless retries have revealed it.
    queue_delay: Duration,
}

impl PiecePacing {
    pub(crate) fn window(&self) -> u32 {
        self.window.max(MIN_WINDOW)
    }

    /// Returns how long to wait for the next piece, given the `timeout` for an idle link.
    pub(crate) fn retry_delay(&self, timeout: Duration, retry_count: u32) -> Duration {
        let delay = timeout.max(2 * self.piece_spacing.unwrap_or_default()) + self.queue_delay;
        (delay * (1 << retry_count)).min(MAX_BACKOFF).max(timeout)
    }

    /// Returns whether the link is so fast that repeating a whole burst costs less than a round trip for each gap.
    pub(crate) fn can_repeat_bursts(&self) -> bool {
        self.piece_spacing.is_some_and(|spacing| spacing * MAX_WINDOW + self.queue_delay < BURST_TIME / 4)
    }

    pub(super) fn has_burst_begun(&self) -> bool {
        self.last_piece_at.is_some()
    }

    pub(crate) fn on_request(&mut self) {
        self.last_piece_at = None;
        self.queue_delay -= self.queue_delay / 8;
    }

    pub(crate) fn on_new_piece(&mut self, now: Moment, timeout: Duration) {
        let Some(previous_at) = self.last_piece_at.replace(now) else { return };
        let pause = now.since(previous_at);
        let spacing = self.piece_spacing.map_or(pause, |earlier| (3 * earlier + pause) / 4);
        self.piece_spacing = Some(spacing);
        let window = self.window();
        self.window =
            if spacing * window < BURST_TIME.max(timeout) { MAX_WINDOW.min(window + 2) } else { window - 1 };
    }

    /// Records that a piece was requested again although it was on its way.
    pub(crate) fn on_needless_retry(&mut self, timeout: Duration) {
        self.window /= 2;
        self.queue_delay = (2 * self.queue_delay + timeout).min(MAX_BACKOFF);
    }
}
