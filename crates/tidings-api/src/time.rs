//! Wall-clock times as the API writes them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tidings::topics::WallClock;

/// What a wall clock shows, as RFC 3339 writes it.
pub fn format_timestamp(at: WallClock) -> String {
    // There are no years of more than four digits.
    let at = Duration::from_millis(at.0.min(MAX_TIMESTAMP_MS));
    humantime::format_rfc3339_millis(UNIX_EPOCH + at).to_string()
}

/// What a wall clock shows at `time`, as [`format_timestamp`] writes it. `None` if it is no time.
pub fn parse_timestamp(time: &str) -> Option<WallClock> {
    let time = humantime::parse_rfc3339(time).ok()?;
    Some(WallClock(saturating_millis(time.duration_since(UNIX_EPOCH).unwrap_or_default())))
}

/// What the wall clock of this machine shows now.
pub fn timestamp_now() -> String {
    timestamp_ago(Duration::ZERO)
}

/// What the wall clock of this machine showed so long ago.
pub fn timestamp_ago(span: Duration) -> String {
    format_timestamp(WallClock(unix_time_ms().saturating_sub(saturating_millis(span))))
}

/// What the wall clock of this machine shows now, in milliseconds since 1970.
pub fn unix_time_ms() -> u64 {
    saturating_millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// How long ago `time` was, as an agent writes times. `None` if it is no time.
pub fn elapsed_since(time: &str) -> Option<Duration> {
    let time = humantime::parse_rfc3339(time).ok()?;
    // The clocks of two machines may differ.
    Some(SystemTime::now().duration_since(time).unwrap_or_default())
}

/// The last second of the year 9999, in milliseconds.
const MAX_TIMESTAMP_MS: u64 = 253_402_300_799_000;

pub fn saturating_millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
