//! Measures the CPU time of the current thread, which other processes on the machine affect less than
//! wall-clock time.

use std::time::Duration;

use cpu_time::ThreadTime;

/// Runs `operation`, and returns its result with the CPU time that the current thread spent on it.
pub(crate) fn measure_cpu_time<T>(operation: impl FnOnce() -> T) -> (T, Duration) {
    let started_at = ThreadTime::now();
    let result = operation();
    (result, started_at.elapsed())
}

/// Converts `duration` to fractional microseconds.
pub(crate) fn as_micros_f64(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e6
}
