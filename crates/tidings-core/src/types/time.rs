//! The core's time types: a monotonic clock and a wall clock.
//!
//! The core never reads a clock. The driver passes in the current time, which lets the simulator run on
//! virtual time.

use std::ops::{Add, Sub};
use std::time::Duration;

/// The current time on the node's monotonic clock and on its wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Time {
    /// The time on the monotonic clock, which is used for all intervals, ages and deadlines.
    pub moment: Moment,
    /// The time on the wall clock, which is used to choose new generations and to reject implausible
    /// generations from other nodes.
    pub wall: WallClock,
}

/// A point in time on the monotonic clock, in microseconds since an origin that the driver chooses.
///
/// The value is signed, because a peer may report an event that happened before the origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Moment(i64);

impl Moment {
    /// The latest possible moment, used for deadlines that never arrive.
    pub const NEVER: Self = Self(i64::MAX);

    /// Creates the moment that is `micros` microseconds after the origin.
    #[must_use]
    pub const fn from_micros(micros: i64) -> Self {
        Self(micros)
    }

    /// Returns the number of microseconds since the origin.
    #[must_use]
    pub const fn as_micros(self) -> i64 {
        self.0
    }

    /// Returns the time elapsed from `earlier` to this moment, or zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0))
    }
}

impl Add<Duration> for Moment {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(saturating_micros(duration)))
    }
}

impl Sub<Duration> for Moment {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(saturating_micros(duration)))
    }
}

/// Converts `duration` to whole milliseconds, saturating at `u64::MAX`.
pub(crate) fn saturating_millis(duration: Duration) -> u64 {
    duration.as_secs().saturating_mul(1_000).saturating_add(duration.subsec_millis().into())
}

/// Converts `duration` to whole microseconds, saturating at `i64::MAX`.
fn saturating_micros(duration: Duration) -> i64 {
    let micros = duration.as_secs().saturating_mul(1_000_000).saturating_add(duration.subsec_micros().into());
    i64::try_from(micros).unwrap_or(i64::MAX)
}

/// A wall-clock time, in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct WallClock(pub u64);

impl WallClock {
    /// Returns the time elapsed from `earlier` to this time, or zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for WallClock {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(saturating_millis(duration)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elapsed_time_is_correct_before_the_clock_origin() {
        let now = Moment::from_micros(5);
        let hour_ago = now - Duration::from_secs(3600);
        assert_eq!(now.since(hour_ago), Duration::from_secs(3600));
    }

    #[test]
    fn time_arithmetic_saturates() {
        let now = Moment::from_micros(5);
        assert_eq!(now.since(now + Duration::from_secs(1)), Duration::ZERO);
        assert_eq!(now + Duration::MAX, Moment::from_micros(i64::MAX));
        assert_eq!(WallClock(7).since(WallClock(9)), Duration::ZERO);
    }
}
