//! Decides when a failed handler runs again, and which of its failures are logged.

use std::time::{Duration, Instant};

const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// The longest pause, and so the longest time for which a proxy stays out of date after its handler was repaired.
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// The time between two warnings about a handler that keeps failing.
const WARNING_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Exponential backoff over the failures since the handler last succeeded.
#[derive(Default)]
pub(super) struct RetryBackoff {
    failures: u32,
    warned_at: Option<Instant>,
}

impl RetryBackoff {
    /// Records a failed run, and returns a warning if one is due.
    pub(super) fn record_failure(&mut self, reason: &str, now: Instant) -> Option<String> {
        self.failures = self.failures.saturating_add(1);
        let warning = match self.warned_at {
            None => format!("the --exec command failed ({reason}); it will run again until it exits with 0"),
            Some(warned_at) if now.duration_since(warned_at) < WARNING_INTERVAL => return None,
            Some(_) => format!("the --exec command has failed {} times in a row ({reason})", self.failures),
        };
        self.warned_at = Some(now);
        Some(warning)
    }

    /// Records a successful run, and returns a message if that ends a series of failures.
    pub(super) fn record_success(&mut self) -> Option<String> {
        let failures = std::mem::take(self).failures;
        (failures > 0)
            .then(|| format!("the --exec command succeeded at attempt {}", failures.saturating_add(1)))
    }

    /// Returns how long to wait after the last failure.
    pub(super) fn pause(&self) -> Duration {
        FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(self.failures.saturating_sub(1))).min(MAX_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_grows_to_five_seconds_and_a_day_of_failures_logs_six_lines_an_hour() {
        let mut backoff = RetryBackoff::default();
        let start = Instant::now();
        let mut now = start;
        let mut pauses = Vec::new();
        let mut warnings = Vec::new();
        while now - start < Duration::from_secs(24 * 3600) {
            warnings.extend(backoff.record_failure("exit status: 1", now));
            pauses.push(backoff.pause().as_millis());
            now += backoff.pause();
        }
        assert_eq!(pauses[..5], [250, 500, 1000, 2000, 4000]);
        assert!(pauses[5..].iter().all(|&pause| pause == 5000));
        assert_eq!(warnings.len(), 24 * 6);
        assert_eq!(warnings[1], "the --exec command has failed 125 times in a row (exit status: 1)");

        assert!(backoff.record_success().is_some());
        assert_eq!(backoff.record_success(), None);
        assert_eq!(backoff.record_failure("exit status: 1", now).as_ref(), Some(&warnings[0]));
        assert_eq!(backoff.pause(), FIRST_PAUSE);
    }
}
