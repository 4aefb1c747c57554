//! The clock that the driver reads on behalf of the core, which never reads a clock itself.
//!
//! It provides monotonic time that includes system suspend, and detects jumps of the wall clock.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tidings_core::{Moment, Time, WallClock};
use tokio::task::JoinHandle;

/// The source of the node's monotonic time and wall-clock time.
///
/// Monotonic time is tokio's clock, so that tests can pause it, plus the time that the machine spent
/// suspended. Values therefore expire, and silent nodes are noticed, even across the time that a laptop was
/// closed.
#[derive(Debug)]
pub(crate) struct Clock {
    started_at: tokio::time::Instant,
    /// When this `Clock` was created, as read from a system clock that stops while the machine is suspended.
    started_at_excluding_suspend: Instant,
    /// The machine's uptime, including time spent suspended, when this `Clock` was created.
    uptime_at_start: Duration,
    /// The total time that the machine has spent suspended since the start.
    total_suspended_time: Duration,
    /// The Unix time at which this clock started, recalculated after each jump of the wall clock. A system
    /// suspend counts as a jump.
    wall_clock_at_start: Duration,
    /// Whether the wall clock has jumped since the last call of
    /// [`take_clock_jump_flag`](Self::take_clock_jump_flag).
    has_wall_clock_jumped: bool,
    /// A tokio instant and the Unix time at that instant, if the wall clock follows tokio's clock. This is
    /// set on an in-memory network, where hours of virtual time can pass at once. `None` means the system's
    /// wall clock is used.
    simulated_wall_clock_origin: Option<(tokio::time::Instant, Duration)>,
}

/// The smallest change of the wall clock, relative to monotonic time, that counts as a jump.
const MIN_CLOCK_JUMP: Duration = Duration::from_secs(1);

/// Returns the current time of the system's wall clock.
pub(crate) fn wall_clock_now() -> WallClock {
    to_wall_clock(unix_time())
}

fn to_wall_clock(since_epoch: Duration) -> WallClock {
    WallClock(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}

impl Clock {
    pub(crate) fn start() -> Self {
        // The awake clock is read before the uptime here, and after it in `now`, so that the time between the
        // two readings never counts as suspend.
        let started_at_excluding_suspend = Instant::now();
        let wall_clock_at_start = unix_time();
        let started_at = tokio::time::Instant::now();
        let uptime_at_start = since_boot();
        Self {
            started_at,
            started_at_excluding_suspend,
            uptime_at_start,
            total_suspended_time: Duration::ZERO,
            wall_clock_at_start,
            has_wall_clock_jumped: false,
            simulated_wall_clock_origin: None,
        }
    }

    /// Creates a clock whose wall time follows tokio's clock from `origin`, a tokio instant and its Unix time.
    pub(crate) fn simulated(origin: (tokio::time::Instant, Duration)) -> Self {
        Self { simulated_wall_clock_origin: Some(origin), ..Self::start() }
    }

    pub(crate) fn is_simulated(&self) -> bool {
        self.simulated_wall_clock_origin.is_some()
    }

    /// Runs `work` on a blocking thread. In simulated time, it runs as an ordinary task instead, because a thread would
    /// finish at another point in each run of a test.
    pub(crate) fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        if self.is_simulated() { tokio::spawn(async { work() }) } else { tokio::task::spawn_blocking(work) }
    }

    pub(crate) fn now(&mut self) -> Time {
        if let Some((epoch_instant, epoch_unix_time)) = self.simulated_wall_clock_origin {
            let moment = Moment::default() + self.started_at.elapsed();
            return Time { moment, wall: to_wall_clock(epoch_unix_time + epoch_instant.elapsed()) };
        }
        let uptime = since_boot();
        let wall_time = unix_time();
        let awake_for = self.started_at_excluding_suspend.elapsed();
        self.detect_suspend(uptime, awake_for);
        self.detect_clock_jump(wall_time, awake_for);
        Time {
            moment: Moment::default() + self.started_at.elapsed() + self.total_suspended_time,
            wall: to_wall_clock(wall_time),
        }
    }

    /// Converts `moment` to an instant on tokio's clock. The result is capped at one year from now, so that
    /// [`Moment::NEVER`] does not overflow.
    pub(crate) fn to_instant(&self, moment: Moment) -> tokio::time::Instant {
        const MAX_TIMER_DELAY: Duration = Duration::from_secs(365 * 24 * 3_600);
        let since_start = moment.since(Moment::default()).saturating_sub(self.total_suspended_time);
        self.started_at + since_start.min(self.started_at.elapsed() + MAX_TIMER_DELAY)
    }

    fn detect_suspend(&mut self, uptime: Duration, awake_for: Duration) {
        let suspended_for = uptime.saturating_sub(self.uptime_at_start).saturating_sub(awake_for);
        self.total_suspended_time = self.total_suspended_time.max(suspended_for);
    }

    fn detect_clock_jump(&mut self, wall_time: Duration, awake_for: Duration) {
        let implied_start = wall_time.saturating_sub(awake_for);
        if implied_start.abs_diff(self.wall_clock_at_start) >= MIN_CLOCK_JUMP {
            self.wall_clock_at_start = implied_start;
            self.has_wall_clock_jumped = true;
        }
    }

    /// Updates the clock as if the machine had been suspended for an hour.
    #[cfg(all(test, feature = "encryption"))]
    pub(crate) fn simulate_suspend(&mut self) {
        let hour = Duration::from_secs(3_600);
        let awake_for = self.started_at_excluding_suspend.elapsed();
        self.detect_suspend(self.uptime_at_start + awake_for + hour, awake_for);
        self.detect_clock_jump(self.wall_clock_at_start + awake_for + hour, awake_for);
    }

    /// Returns whether the wall clock has jumped by a second or more since the last call, because the clock
    /// was set or the machine was suspended.
    ///
    /// Inside a virtual machine, such a jump is the only sign that the machine was cloned or restored from a
    /// snapshot.
    pub(crate) fn take_clock_jump_flag(&mut self) -> bool {
        std::mem::take(&mut self.has_wall_clock_jumped)
    }
}

pub(crate) fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns the machine's uptime, including time spent suspended.
///
/// On operating systems that this function's `cfg` excludes, a fallback returns zero. They either have no
/// uptime clock that runs during suspend, or their monotonic clock already includes suspend.
#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
fn since_boot() -> Duration {
    use rustix::time::{ClockId, clock_gettime};

    #[cfg(target_vendor = "apple")]
    let clock_id = ClockId::Monotonic;
    #[cfg(not(target_vendor = "apple"))]
    let clock_id = ClockId::Boottime;
    Duration::try_from(clock_gettime(clock_id)).unwrap_or_default()
}

#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
fn since_boot() -> Duration {
    Duration::ZERO
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn elapsed_time_includes_system_suspend() {
        let mut clock = Clock::start();
        let started_at = clock.now().moment;
        let hour = Duration::from_millis(3_600_500);
        tokio::time::advance(Duration::from_secs(5)).await;
        assert_eq!(clock.now().moment.since(started_at).as_secs(), 5);
        let awake_for = clock.started_at_excluding_suspend.elapsed();
        clock.detect_suspend(clock.uptime_at_start + awake_for + hour, awake_for);
        let now = clock.now().moment;
        assert_eq!(now.since(started_at).as_secs(), 3_605);
        // A later reading must not undo the suspend, and a deadline one second ahead stays one second ahead.
        clock.detect_suspend(clock.uptime_at_start, awake_for);
        let deadline = clock.to_instant(now + Duration::from_secs(1));
        assert_eq!((deadline - tokio::time::Instant::now()).as_millis().div_ceil(10), 100);
    }

    #[test]
    fn reports_each_wall_clock_jump_once() {
        let mut clock = Clock::start();
        let hour = Duration::from_secs(3_600);
        let awake_for = Duration::from_secs(7);
        for wall_time in [clock.wall_clock_at_start + hour, clock.wall_clock_at_start] {
            clock.detect_clock_jump(wall_time + awake_for, awake_for);
            assert!(clock.take_clock_jump_flag() && !clock.take_clock_jump_flag());
            clock.detect_clock_jump(wall_time + awake_for + MIN_CLOCK_JUMP / 2, awake_for);
            assert!(!clock.take_clock_jump_flag());
        }
    }
}
