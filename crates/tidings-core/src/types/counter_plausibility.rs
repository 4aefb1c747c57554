//! Upper bounds for the generations, heartbeats and versions that other nodes report.
//!
//! A forged or corrupt counter near its maximum has crippled several gossip systems. To prevent that, each
//! bound is derived from the local wall clock alone, and never from anything received.

use std::time::Duration;

use crate::types::config::Config;
use crate::types::digest_entry::DigestEntry;
use crate::types::time::{WallClock, saturating_millis};
use crate::types::version::{Generation, Heartbeat, HeartbeatState, Version};

/// The maximum tolerated difference between two nodes' wall clocks.
///
/// Counters are compared with this node's clock and never with stored values, so a node that restarts after a
/// year is accepted like any other.
pub(crate) const MAX_CLOCK_SKEW: Duration = Duration::from_secs(24 * 3_600);

/// The maximum write rate of an owner, averaged since [`VERSION_EPOCH`]. Each owner also enforces this limit
/// on its own writes.
const MAX_WRITES_PER_SECOND: u64 = 10_000;

/// The start of 2025, in Unix milliseconds. The bound on versions counts from here, because no Tidings
/// cluster is older.
const VERSION_EPOCH: WallClock = WallClock(1_735_689_600_000);

/// Returns the highest generation that any node can have at the time `wall_clock`.
pub(crate) fn max_plausible_generation(wall_clock: WallClock) -> Generation {
    Generation((wall_clock + MAX_CLOCK_SKEW).0)
}

/// Returns the highest heartbeat that an incarnation can have reached by the time `wall_clock`, taking its
/// `generation` as its start time.
pub(crate) fn max_plausible_heartbeat(wall_clock: WallClock, generation: Generation) -> Heartbeat {
    let max_uptime_ms =
        saturating_millis(MAX_CLOCK_SKEW).saturating_add(wall_clock.0.saturating_sub(generation.0));
    Heartbeat(max_uptime_ms / saturating_millis(Config::MIN_INTERVAL))
}

/// Returns the highest version that any owner can have reached by the time `wall_clock`.
pub(crate) fn max_plausible_version(wall_clock: WallClock) -> Version {
    let elapsed_ms =
        saturating_millis(MAX_CLOCK_SKEW).saturating_add(wall_clock.0.saturating_sub(VERSION_EPOCH.0));
    Version((elapsed_ms / 1_000).saturating_mul(MAX_WRITES_PER_SECOND))
}

/// Returns whether an owner can have reached the numbers in `digest_entry` by the time `wall_clock`.
pub(crate) fn is_plausible_digest_entry(wall_clock: WallClock, digest_entry: &DigestEntry) -> bool {
    let (heartbeat_state, max_version) = digest_entry.implied_heartbeat_and_version();
    are_counters_plausible(wall_clock, heartbeat_state, max_version)
}

/// Returns whether an owner can have reached this generation, heartbeat and version by the time `wall_clock`.
pub(crate) fn are_counters_plausible(
    wall_clock: WallClock,
    heartbeat_state: HeartbeatState,
    max_version: Version,
) -> bool {
    heartbeat_state.generation <= max_plausible_generation(wall_clock)
        && heartbeat_state.heartbeat <= max_plausible_heartbeat(wall_clock, heartbeat_state.generation)
        && max_version <= max_plausible_version(wall_clock)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: WallClock = WallClock(1_795_000_000_000);

    fn heartbeat_state(generation: u64, heartbeat: u64) -> HeartbeatState {
        HeartbeatState { generation: Generation(generation), heartbeat: Heartbeat(heartbeat) }
    }

    #[test]
    fn year_of_uptime_is_plausible_but_huge_counters_are_not() {
        let year_ms = 365 * 24 * 3_600 * 1_000;
        assert!(are_counters_plausible(
            NOW,
            heartbeat_state(NOW.0 - year_ms, year_ms / 1_000),
            Version(1_000_000)
        ));
        assert!(are_counters_plausible(NOW, heartbeat_state(NOW.0 + 3_600_000, 0), Version(0)));
        for offset in 0..4 {
            assert!(!are_counters_plausible(NOW, heartbeat_state(u64::MAX - offset, 0), Version(0)));
            assert!(!are_counters_plausible(NOW, heartbeat_state(NOW.0, u64::MAX - offset), Version(0)));
            assert!(!are_counters_plausible(NOW, heartbeat_state(NOW.0, 0), Version(u64::MAX - offset)));
        }
        assert!(!are_counters_plausible(NOW, heartbeat_state(NOW.0 + (1 << 30), 0), Version(0)));
    }

    #[test]
    fn zero_wall_clock_allows_one_day_of_counter_growth() {
        assert_eq!(max_plausible_generation(WallClock(0)), Generation(86_400_000));
        assert_eq!(max_plausible_version(WallClock(0)), Version(864_000_000));
    }
}
