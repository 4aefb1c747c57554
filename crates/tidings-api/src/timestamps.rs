//! Formats and parses the timestamps of the HTTP API.
//!
//! All timestamps use RFC 3339, in UTC and with millisecond precision.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tidings::topics::WallClock;

/// Formats a wall-clock time as an RFC 3339 timestamp with milliseconds.
pub fn format_timestamp(time: WallClock) -> String {
    // RFC 3339 allows only four-digit years.
    let since_epoch = Duration::from_millis(time.0.min(MAX_TIMESTAMP_MS));
    humantime::format_rfc3339_millis(UNIX_EPOCH + since_epoch).to_string()
}

/// Parses a timestamp written by [`format_timestamp`]. Returns `None` if it is malformed.
pub fn parse_timestamp(timestamp: &str) -> Option<WallClock> {
    let time = humantime::parse_rfc3339(timestamp).ok()?;
    Some(WallClock(saturating_millis(time.duration_since(UNIX_EPOCH).unwrap_or_default())))
}

/// Returns the current system time as an RFC 3339 timestamp.
pub fn timestamp_now() -> String {
    timestamp_ago(Duration::ZERO)
}

/// Returns the current system time minus `age` as an RFC 3339 timestamp.
pub fn timestamp_ago(age: Duration) -> String {
    format_timestamp(WallClock(unix_time_ms().saturating_sub(saturating_millis(age))))
}

/// Returns the current system time in milliseconds since the Unix epoch.
pub fn unix_time_ms() -> u64 {
    saturating_millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// Returns the time that has passed since an RFC 3339 `timestamp`, or `None` if the timestamp is malformed.
pub fn elapsed_since(timestamp: &str) -> Option<Duration> {
    let time = humantime::parse_rfc3339(timestamp).ok()?;
    // The timestamp may be in the future, because it can come from another machine's clock.
    Some(SystemTime::now().duration_since(time).unwrap_or_default())
}

/// The last second of the year 9999, in milliseconds since the Unix epoch.
const MAX_TIMESTAMP_MS: u64 = 253_402_300_799_000;

/// Converts `duration` to whole milliseconds, saturating at `u64::MAX`.
pub fn saturating_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
