//! The clock that the driver reads for the core.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tidings_core::{Moment, Time, WallClock};

use crate::network::Network;

/// The time since the node started, and the wall clock.
///
/// The first is tokio's clock, so that tests can pause it, and the time that this machine slept is added to it. So
/// values expire and silence counts even while a laptop is closed.
#[derive(Debug)]
pub(crate) struct Clock {
    began: tokio::time::Instant,
    /// The start on a clock that stands still while this machine sleeps, and on one that does not.
    awake: Instant,
    booted: Duration,
    /// How long this machine has slept since the start.
    slept: Duration,
    /// What the wall clock would have shown at the start, as it was last set. Sleep counts as setting it.
    set: Duration,
    /// Whether that changed since [`was_set`](Self::was_set) was last asked.
    was_set: bool,
    /// Whether the wall clock goes with tokio's, from these two moments on. So it does in a network in memory, whose
    /// nodes may live through hours in a moment.
    both: Option<(tokio::time::Instant, Duration)>,
}

/// By how much the wall clock has to be off to count as set.
const SET: Duration = Duration::from_secs(1);

/// What the wall clock shows.
pub(crate) fn wall() -> WallClock {
    clock(since_1970())
}

fn clock(since_1970: Duration) -> WallClock {
    WallClock(u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX))
}

impl Clock {
    pub(crate) fn start() -> Self {
        // The two clocks are read in this order here, and in the opposite one in `now`. So the time between
        // two readings never counts as sleep.
        let awake = Instant::now();
        let set = since_1970();
        let began = tokio::time::Instant::now();
        let booted = since_boot();
        Self { began, awake, booted, slept: Duration::ZERO, set, was_set: false, both: None }
    }

    /// A clock that shows the time of `network`, if there is one.
    pub(crate) fn of(network: Option<&Network>) -> Self {
        Self { both: network.map(Network::began), ..Self::start() }
    }

    pub(crate) fn now(&mut self) -> Time {
        if let Some((began, wall)) = self.both {
            let moment = Moment::default() + self.began.elapsed();
            return Time { moment, wall: clock(wall + began.elapsed()) };
        }
        let booted = since_boot();
        let wall = since_1970();
        let awake = self.awake.elapsed();
        self.notice_sleep(booted, awake);
        self.notice_set(wall, awake);
        Time { moment: Moment::default() + self.began.elapsed() + self.slept, wall: clock(wall) }
    }

    /// When `moment` is on tokio's clock. Anything later than a year from now, such as [`Moment::NEVER`], counts as a
    /// year from now.
    pub(crate) fn instant(&self, moment: Moment) -> tokio::time::Instant {
        const FAR: Duration = Duration::from_secs(365 * 24 * 3_600);
        let after = moment.since(Moment::default()).saturating_sub(self.slept);
        self.began + after.min(self.began.elapsed() + FAR)
    }

    fn notice_sleep(&mut self, booted: Duration, awake: Duration) {
        let ahead = booted.saturating_sub(self.booted).saturating_sub(awake);
        self.slept = self.slept.max(ahead);
    }

    fn notice_set(&mut self, wall: Duration, awake: Duration) {
        let set = wall.saturating_sub(awake);
        if set.abs_diff(self.set) >= SET {
            self.set = set;
            self.was_set = true;
        }
    }

    /// As if this machine had slept for an hour.
    #[cfg(all(test, feature = "encryption"))]
    pub(crate) fn sleep(&mut self) {
        let hour = Duration::from_secs(3_600);
        let awake = self.awake.elapsed();
        self.notice_sleep(self.booted + awake + hour, awake);
        self.notice_set(self.set + awake + hour, awake);
    }

    /// Whether this machine slept for a second, or its wall clock was set, since this was last asked. A virtual machine
    /// sees no more than that when it was copied, or put back to an earlier state.
    pub(crate) fn was_set(&mut self) -> bool {
        std::mem::take(&mut self.was_set)
    }
}

pub(crate) fn since_1970() -> Duration {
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
        let awake = clock.awake.elapsed();
        clock.notice_sleep(clock.booted + awake + hour, awake);
        let now = clock.now().moment;
        assert_eq!(now.since(began).as_secs(), 3_605);
        // A later reading does not take the sleep back. What is due in a second is still due in a second.
        clock.notice_sleep(clock.booted, awake);
        let due = clock.instant(now + Duration::from_secs(1));
        assert_eq!((due - tokio::time::Instant::now()).as_millis().div_ceil(10), 100);
    }

    #[test]
    fn a_wall_clock_that_is_set_is_noticed_once() {
        let mut clock = Clock::start();
        let hour = Duration::from_secs(3_600);
        let awake = Duration::from_secs(7);
        for wall in [clock.set + hour, clock.set] {
            clock.notice_set(wall + awake, awake);
            assert!(clock.was_set() && !clock.was_set());
            clock.notice_set(wall + awake + SET / 2, awake);
            assert!(!clock.was_set());
        }
    }
}
