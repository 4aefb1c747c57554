//! The clock that the driver reads for the core.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tidings_core::{Moment, Time, WallClock};

use crate::memory_network::Network;

/// The time since the node started, and the wall clock.
///
/// The first is tokio's clock, so that tests can pause it, and the time that this machine slept is added to it. So
/// values expire and silence counts even while a laptop is closed.
#[derive(Debug)]
pub(crate) struct Clock {
    started_at: tokio::time::Instant,
    /// The start on a clock that stands still while this machine sleeps, and on one that does not.
    started_at_awake: Instant,
    uptime_at_start: Duration,
    /// How long this machine has slept since the start.
    suspended_for: Duration,
    /// What the wall clock would have shown at the start, as it was last set. Sleep counts as setting it.
    wall_clock_at_start: Duration,
    /// Whether that changed since [`was_set`](Self::was_set) was last asked.
    has_jumped: bool,
    /// Whether the wall clock goes with tokio's, from these two moments on. So it does in a network in memory, whose
    /// nodes may live through hours in a moment.
    virtual_epoch: Option<(tokio::time::Instant, Duration)>,
}

/// By how much the wall clock has to be off to count as set.
const MIN_CLOCK_JUMP: Duration = Duration::from_secs(1);

/// What the wall clock shows.
pub(crate) fn wall_clock_now() -> WallClock {
    to_wall_clock(unix_time())
}

fn to_wall_clock(since_1970: Duration) -> WallClock {
    WallClock(u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX))
}

impl Clock {
    pub(crate) fn start() -> Self {
        // The two clocks are read in this order here, and in the opposite one in `now`. So the time between
        // two readings never counts as sleep.
        let awake = Instant::now();
        let set = unix_time();
        let began = tokio::time::Instant::now();
        let booted = since_boot();
        Self {
            started_at: began,
            started_at_awake: awake,
            uptime_at_start: booted,
            suspended_for: Duration::ZERO,
            wall_clock_at_start: set,
            has_jumped: false,
            virtual_epoch: None,
        }
    }

    /// A clock that shows the time of `network`, if there is one.
    pub(crate) fn for_network(network: Option<&Network>) -> Self {
        Self { virtual_epoch: network.map(Network::epoch), ..Self::start() }
    }

    pub(crate) fn now(&mut self) -> Time {
        if let Some((began, wall)) = self.virtual_epoch {
            let moment = Moment::default() + self.started_at.elapsed();
            return Time { moment, wall: to_wall_clock(wall + began.elapsed()) };
        }
        let booted = since_boot();
        let wall = unix_time();
        let awake = self.started_at_awake.elapsed();
        self.detect_suspend(booted, awake);
        self.detect_clock_jump(wall, awake);
        Time {
            moment: Moment::default() + self.started_at.elapsed() + self.suspended_for,
            wall: to_wall_clock(wall),
        }
    }

    /// When `moment` is on tokio's clock. Anything later than a year from now, such as [`Moment::NEVER`], counts as a
    /// year from now.
    pub(crate) fn to_instant(&self, moment: Moment) -> tokio::time::Instant {
        const MAX_TIMER_DELAY: Duration = Duration::from_secs(365 * 24 * 3_600);
        let after = moment.since(Moment::default()).saturating_sub(self.suspended_for);
        self.started_at + after.min(self.started_at.elapsed() + MAX_TIMER_DELAY)
    }

    fn detect_suspend(&mut self, booted: Duration, awake: Duration) {
        let ahead = booted.saturating_sub(self.uptime_at_start).saturating_sub(awake);
        self.suspended_for = self.suspended_for.max(ahead);
    }

    fn detect_clock_jump(&mut self, wall: Duration, awake: Duration) {
        let set = wall.saturating_sub(awake);
        if set.abs_diff(self.wall_clock_at_start) >= MIN_CLOCK_JUMP {
            self.wall_clock_at_start = set;
            self.has_jumped = true;
        }
    }

    /// As if this machine had slept for an hour.
    #[cfg(all(test, feature = "encryption"))]
    pub(crate) fn simulate_suspend(&mut self) {
        let hour = Duration::from_secs(3_600);
        let awake = self.started_at_awake.elapsed();
        self.detect_suspend(self.uptime_at_start + awake + hour, awake);
        self.detect_clock_jump(self.wall_clock_at_start + awake + hour, awake);
    }

    /// Whether this machine slept for a second, or its wall clock was set, since this was last asked. A virtual machine
    /// sees no more than that when it was copied, or put back to an earlier state.
    pub(crate) fn take_jump_flag(&mut self) -> bool {
        std::mem::take(&mut self.has_jumped)
    }
}

pub(crate) fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// How long this machine has been up, with the time that it slept. It is always zero on systems where no clock tells
/// that, or where the usual clock does not stop during sleep.
#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
fn since_boot() -> Duration {
    use rustix::time::{ClockId, clock_gettime};

    #[cfg(target_vendor = "apple")]
    let clock = ClockId::Monotonic;
    #[cfg(not(target_vendor = "apple"))]
    let clock = ClockId::Boottime;
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
fn since_boot() -> Duration {
    Duration::ZERO
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_the_machine_slept_has_passed() {
        let mut clock = Clock::start();
        let began = clock.now().moment;
        let hour = Duration::from_millis(3_600_500);
        tokio::time::advance(Duration::from_secs(5)).await;
        assert_eq!(clock.now().moment.since(began).as_secs(), 5);
        let awake = clock.started_at_awake.elapsed();
        clock.detect_suspend(clock.uptime_at_start + awake + hour, awake);
        let now = clock.now().moment;
        assert_eq!(now.since(began).as_secs(), 3_605);
        // A later reading does not take the sleep back. What is due in a second is still due in a second.
        clock.detect_suspend(clock.uptime_at_start, awake);
        let due = clock.to_instant(now + Duration::from_secs(1));
        assert_eq!((due - tokio::time::Instant::now()).as_millis().div_ceil(10), 100);
    }

    #[test]
    fn a_wall_clock_that_is_set_is_noticed_once() {
        let mut clock = Clock::start();
        let hour = Duration::from_secs(3_600);
        let awake = Duration::from_secs(7);
        for wall in [clock.wall_clock_at_start + hour, clock.wall_clock_at_start] {
            clock.detect_clock_jump(wall + awake, awake);
            assert!(clock.take_jump_flag() && !clock.take_jump_flag());
            clock.detect_clock_jump(wall + awake + MIN_CLOCK_JUMP / 2, awake);
            assert!(!clock.take_jump_flag());
        }
    }
}
