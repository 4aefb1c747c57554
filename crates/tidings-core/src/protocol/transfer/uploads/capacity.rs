//! What the uploads of one transfer have shown about the speed of the uplink and of the receivers.

use std::time::Duration;

use crate::types::time::Moment;

/// How many times as fast as any receiver the uplink must have been. A shaper's burst can double its speed.
const MIN_RATIO: f64 = 3.0;
/// Measuring over a shorter time would exaggerate a speed.
const MIN_TIME: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Capacity {
    started_at: Moment,
    /// The bytes in the first reports of all fetches, including those that got no place.
    first_report_bytes: usize,
    uplink_rate: f64,
    receiver_rate: f64,
    /// Whether a receiver has had the uplink to itself. Until then, many slow shares prove nothing.
    has_lone_rate: bool,
}

impl Capacity {
    pub(super) fn new(now: Moment) -> Self {
        Self { started_at: now, ..Self::default() }
    }

    pub(super) fn on_first_report(&mut self, bytes: usize, rate: f64, now: Moment) {
        self.first_report_bytes = self.first_report_bytes.saturating_add(bytes);
        let total_rate = rate_of(self.first_report_bytes, now.since(self.started_at));
        self.on_rates(total_rate, rate, false);
    }

    pub(super) fn on_rates(&mut self, total_rate: f64, best_rate: f64, is_alone: bool) {
        self.uplink_rate = self.uplink_rate.max(total_rate);
        self.receiver_rate = self.receiver_rate.max(best_rate);
        self.has_lone_rate |= is_alone;
    }

    /// Returns whether the uplink has carried several times as much as the fastest receiver.
    pub(super) fn exceeds_receivers(&self) -> bool {
        self.has_lone_rate && self.uplink_rate > MIN_RATIO * self.receiver_rate
    }
}

/// Returns the bytes per second.
pub(super) fn rate_of(bytes: usize, time: Duration) -> f64 {
    bytes as f64 / time.max(MIN_TIME).as_secs_f64()
}
