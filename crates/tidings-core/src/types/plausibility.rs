//! Which numbers from strangers are believable. A forged or corrupt counter near its maximum has crippled several
//! gossip systems. Here the bound of each counter follows from the wall clock, and from nothing that was heard.

use std::time::Duration;

use crate::types::config::Config;
use crate::types::digest_entry::DigestEntry;
use crate::types::time::{WallClock, saturating_millis};
use crate::types::version::{Generation, Heartbeat, HeartbeatState, Version};

/// How far clocks may be apart. Numbers are measured against this node's own clock, never against what is stored. So a
/// node that restarts after a year is as welcome as any.
pub(crate) const MAX_CLOCK_SKEW: Duration = Duration::from_secs(24 * 3_600);

/// The writes per second that an owner may average since [`VERSION_EPOCH`]. Each owner keeps to that itself.
const MAX_WRITES_PER_SECOND: u64 = 10_000;

/// 2025-01-01, in milliseconds since 1970: no Tidings cluster is older.
const VERSION_EPOCH: WallClock = WallClock(1_735_689_600_000);

/// The highest generation that is believable at `wall`.
pub(crate) fn max_plausible_generation(wall: WallClock) -> Generation {
    Generation((wall + MAX_CLOCK_SKEW).0)
}

/// The highest heartbeat that is believable at `wall` for a life that began at `generation`.
pub(crate) fn max_plausible_heartbeat(wall: WallClock, generation: Generation) -> Heartbeat {
    let lived = saturating_millis(MAX_CLOCK_SKEW).saturating_add(wall.0.saturating_sub(generation.0));
    Heartbeat(lived / saturating_millis(Config::MIN_INTERVAL))
}

/// The highest version that is believable at `wall`.
pub(crate) fn max_plausible_version(wall: WallClock) -> Version {
    let passed = saturating_millis(MAX_CLOCK_SKEW).saturating_add(wall.0.saturating_sub(VERSION_EPOCH.0));
    Version((passed / 1_000).saturating_mul(MAX_WRITES_PER_SECOND))
}

/// Whether an owner can have come as far as `line` says by `wall`.
pub(crate) fn is_plausible_digest_entry(wall: WallClock, line: &DigestEntry) -> bool {
    let (head, max) = line.claimed_progress();
    is_plausible(wall, head, max)
}

/// Whether an owner can have come as far as this by `wall`.
pub(crate) fn is_plausible(wall: WallClock, head: HeartbeatState, max: Version) -> bool {
    head.generation <= max_plausible_generation(wall)
        && head.heartbeat <= max_plausible_heartbeat(wall, head.generation)
        && max <= max_plausible_version(wall)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: WallClock = WallClock(1_795_000_000_000);

    fn head(generation: u64, heartbeat: u64) -> HeartbeatState {
        HeartbeatState { generation: Generation(generation), heartbeat: Heartbeat(heartbeat) }
    }

    #[test]
    fn a_life_of_a_year_is_believed_and_a_counter_near_its_maximum_is_not() {
        let year = 365 * 24 * 3_600 * 1_000;
        assert!(is_plausible(NOW, head(NOW.0 - year, year / 1_000), Version(1_000_000)));
        assert!(is_plausible(NOW, head(NOW.0 + 3_600_000, 0), Version(0)));
        for k in 0..4 {
            assert!(!is_plausible(NOW, head(u64::MAX - k, 0), Version(0)));
            assert!(!is_plausible(NOW, head(NOW.0, u64::MAX - k), Version(0)));
            assert!(!is_plausible(NOW, head(NOW.0, 0), Version(u64::MAX - k)));
        }
        assert!(!is_plausible(NOW, head(NOW.0 + (1 << 30), 0), Version(0)));
    }

    #[test]
    fn a_clock_before_the_dawn_gives_a_day_of_everything() {
        assert_eq!(max_plausible_generation(WallClock(0)), Generation(86_400_000));
        assert_eq!(max_plausible_version(WallClock(0)), Version(864_000_000));
    }
}
