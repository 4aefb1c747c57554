//! Tracks the times at which this process did not run, so that its peers are not blamed for them.
//!
//! After any stall, responses may be waiting in the socket, so the node judges nothing until it has had time to
//! read them. Longer pauses are also subtracted from every peer's silence.

use std::collections::VecDeque;
use std::time::Duration;

use crate::types::time::Moment;

/// The time that the driver gets to read the datagrams that arrived during a stall.
const DRAIN_TIME: Duration = Duration::from_millis(10);
/// The number of pauses that are remembered. The heartbeat statistics have adapted to the earlier ones.
const MAX_PAUSES: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct LocalStalls {
    /// When the process resumed after a stall. `None` once the socket counts as drained.
    resumed_at: Option<Moment>,
    /// The end and the length of each recent pause, oldest first.
    pauses: VecDeque<(Moment, Duration)>,
}

impl LocalStalls {
    /// Records that a timer is long overdue at `now`.
    pub(crate) fn on_stall(&mut self, now: Moment) {
        self.resumed_at.get_or_insert(now);
    }

    /// Returns until when the socket is being drained, or `None` if there was no stall.
    pub(crate) fn draining_until(&self) -> Option<Moment> {
        self.resumed_at.map(|resumed_at| resumed_at + DRAIN_TIME)
    }

    pub(crate) fn finish_drain(&mut self) {
        self.resumed_at = None;
    }

    /// Records a pause that ended at `now`.
    pub(super) fn record_pause(&mut self, now: Moment, duration: Duration) {
        if self.pauses.len() == MAX_PAUSES {
            self.pauses.pop_front();
        }
        self.pauses.push_back((now, duration));
    }

    /// Returns for how long this process has been paused since `start`.
    pub(super) fn paused_since(&self, start: Moment) -> Duration {
        let later_pauses = self.pauses.iter().rev().take_while(|(ended_at, _)| *ended_at > start);
        later_pauses.map(|(ended_at, duration)| ended_at.since(start).min(*duration)).sum()
    }
}
