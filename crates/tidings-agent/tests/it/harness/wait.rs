//! Polls until something has happened, and fails the test if it does not happen in time.

use std::time::{Duration, Instant};

/// Repeats `attempt` until it succeeds, and returns its value. Panics with the last error after `timeout`.
#[track_caller]
pub(crate) fn poll_until_ok<T>(timeout: Duration, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + timeout;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "after {timeout:?}: {error}"),
        }
        sleep_between_polls();
    }
}

/// Waits up to a minute until `condition` holds.
#[track_caller]
pub(crate) fn wait_until(description: &str, condition: impl FnMut() -> bool) {
    wait_within(Duration::from_secs(60), description, condition);
}

/// Waits up to `timeout` until `condition` holds.
#[track_caller]
pub(crate) fn wait_within(timeout: Duration, description: &str, mut condition: impl FnMut() -> bool) {
    poll_until_ok(timeout, || {
        condition().then_some(()).ok_or_else(|| format!("still waiting until {description}"))
    });
}

/// Sleeps briefly, so that a polling loop leaves the CPU to the process that it waits for.
pub(crate) fn sleep_between_polls() {
    std::thread::sleep(Duration::from_millis(10));
}
