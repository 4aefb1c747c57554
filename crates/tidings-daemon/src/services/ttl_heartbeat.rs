//! The last heartbeat of an instance with a `ttl:` check.
//!
//! The heartbeat is saved with the instance, so that restarting the agent neither renews nor cancels it.
//! These heartbeats come from service instances, and are unrelated to the gossip heartbeats of nodes.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings::services::Health;
use tidings_api::timestamps::saturating_millis;
use tidings_consul::{Check, Instance, Status};

use crate::services::health_check::CheckError;

/// The output of a Consul TTL check whose saved heartbeat no longer proves anything.
pub(super) const NO_HEARTBEAT_OUTPUT: &str = "no heartbeat since the agent started";

/// The output recorded for a Consul check while the Consul API is disabled.
pub(super) const SUSPENDED_CHECK_OUTPUT: &str =
    "the agent was restarted without Consul's API, so this check does not run";

/// Stands for an instance's native check, which has no ID.
pub(super) const NATIVE_CHECK_ID: &str = "ttl";

/// Returns the IDs of the checks that lack a heartbeat, given a `native` check's last one or a `consul` instance.
pub(super) fn silent_check_ids(native: Option<TtlHeartbeat>, consul: Option<&Instance>) -> Vec<String> {
    let native_id = native.is_some_and(TtlHeartbeat::is_missed).then(|| NATIVE_CHECK_ID.to_owned());
    let consul_checks = consul.into_iter().flat_map(Instance::checks).filter(|check| is_silent(check));
    consul_checks.map(|check| check.id.clone()).chain(native_id).collect()
}

/// Returns whether a Consul check is failing for lack of a heartbeat.
pub(super) fn is_silent(check: &Check) -> bool {
    check.is_ttl()
        && check.status == Status::Critical
        && (check.output.starts_with(Check::TTL_EXPIRED) || check.output == NO_HEARTBEAT_OUTPUT)
}

/// The time and the state of an instance's last TTL heartbeat, or the time at which its TTL expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TtlHeartbeat {
    /// The time in milliseconds since the Unix epoch. The wall clock is used because no other clock is
    /// comparable across a reboot.
    pub(super) at_ms: u64,
    pub(super) state: TtlHeartbeatState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum TtlHeartbeatState {
    Passing,
    /// The instance reported itself as failing.
    Failing,
    /// The TTL ran out. This is saved so that setting the clock back cannot revive the instance.
    Missed,
}

impl TtlHeartbeat {
    pub(super) fn is_missed(self) -> bool {
        self.state == TtlHeartbeatState::Missed
    }

    /// Returns how much of `ttl` is left at `now_ms`. The result is at most `ttl`, even if the clock was set
    /// back.
    pub(super) fn remaining_ttl(self, ttl: Duration, now_ms: u64) -> Duration {
        ttl.saturating_sub(Duration::from_millis(now_ms.saturating_sub(self.at_ms)))
    }

    /// Returns this heartbeat as it counts after its check's TTL was edited from `old_ttl` to `new_ttl`.
    pub(super) fn adapt_to_new_ttl(self, old_ttl: Duration, new_ttl: Duration, now_ms: u64) -> Self {
        if self.is_missed() {
            return self;
        }
        Self { at_ms: ttl_start_after_edit(self.at_ms, old_ttl, new_ttl, now_ms), ..self }
    }

    /// Returns this heartbeat marked as missed if `ttl` has run out by `now_ms`, and unchanged otherwise.
    pub(super) fn expire_if_overdue(self, ttl: Duration, now_ms: u64) -> Self {
        if self.is_missed() || !self.remaining_ttl(ttl, now_ms).is_zero() {
            return self;
        }
        Self { at_ms: self.at_ms.saturating_add(saturating_millis(ttl)), state: TtlHeartbeatState::Missed }
    }
}

/// Returns the time from which an edited TTL counts, if the last heartbeat arrived at `heartbeat_ms`.
///
/// An edit is no sign of life, so the TTL normally keeps counting from that heartbeat. A shorter TTL must not
/// expire before the instance could comply with it, so it ends one new TTL after the edit, or when the old TTL
/// would have ended if that is sooner.
pub(super) fn ttl_start_after_edit(
    heartbeat_ms: u64,
    old_ttl: Duration,
    new_ttl: Duration,
    now_ms: u64,
) -> u64 {
    let shortened_by_ms = saturating_millis(old_ttl.saturating_sub(new_ttl));
    heartbeat_ms.saturating_add(shortened_by_ms.min(now_ms.saturating_sub(heartbeat_ms)))
}

impl TtlHeartbeatState {
    /// Returns the state of a heartbeat from an instance that is registered with `health`.
    pub(super) fn reporting(health: Health) -> Self {
        if health == Health::Failing { Self::Failing } else { Self::Passing }
    }

    /// Converts this heartbeat state into the result of a health check.
    pub(super) fn to_check_result(self, ttl: Duration) -> Result<(), CheckError> {
        match self {
            Self::Passing => Ok(()),
            Self::Failing => Err(CheckError::new("reported as failing", "")),
            Self::Missed => {
                let ttl = humantime::format_duration(ttl);
                Err(CheckError::new(format!("it was not registered again within {ttl}"), ""))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_follows_the_wall_clock_but_is_never_extended() {
        let ttl = Duration::from_secs(8);
        let heartbeat = TtlHeartbeat { at_ms: 100_000, state: TtlHeartbeatState::Passing };
        assert_eq!(heartbeat.remaining_ttl(ttl, 103_000), Duration::from_secs(5));
        assert_eq!(heartbeat.expire_if_overdue(ttl, 107_999), heartbeat);
        let missed = heartbeat.expire_if_overdue(ttl, 113_000);
        assert_eq!(missed, TtlHeartbeat { at_ms: 108_000, state: TtlHeartbeatState::Missed });
        // The clock is set back.
        assert_eq!(heartbeat.remaining_ttl(ttl, 0), ttl);
        assert_eq!(missed.expire_if_overdue(ttl, 0), missed);
    }
}
