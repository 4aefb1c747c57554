//! The file `restart`, which tells the next start of the agent which checks were passing.
//!
//! A running agent keeps the file up to date, so that these instances are doubtful rather than failing after a
//! crash. An agent that stops for a restart adds the time, so that they stay live. The file is not synced to disk,
//! because it is void after a reboot anyway. A missing or damaged file only means that instances are failing until
//! their first check.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings::services::Registration;
use tidings_api::timestamps::saturating_millis;
use tidings_consul::Status;
use tidings_services::internal::AgentFields as _;

use crate::durable_fs::create_file;
use crate::services::local_instance::{InstanceKey, LocalInstance};

const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// The checks that were passing when the agent last ran.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct RestartRecord {
    /// The ID of the machine's boot, or `None` on systems without one. No instance survives a reboot.
    boot_id: Option<String>,
    /// When the agent stopped for a restart. `None` after a crash or a departure.
    stopped_at_ms: Option<u64>,
    /// When the agent that wrote the record began to accept heartbeats.
    #[serde(default)]
    started_at_ms: u64,
    instances: Vec<RecordedInstance>,
    /// How long after its next result was due a check still counts as current. It comes from the settings of
    /// the agent that reads the record.
    #[serde(skip)]
    patience: Duration,
    /// The instances whose host names resolved in time for that agent's start. The others have their saved addresses.
    #[serde(skip)]
    pub(super) resolved: BTreeSet<InstanceKey>,
    /// The IDs of the TTL checks that an earlier run has seen expire.
    #[serde(skip)]
    pub(super) expired: BTreeMap<InstanceKey, Vec<String>>,
}

#[derive(Debug, Serialize, Deserialize)]
struct RecordedInstance {
    identity: InstanceIdentity,
    checks: Vec<PassingCheck>,
}

/// What must be unchanged for the health of an instance to be about the same process.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct InstanceIdentity {
    service: String,
    id: String,
    address: Option<IpAddr>,
    port: u16,
}

/// The last success of a check that the agent runs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct PassingCheck {
    /// The ID of a Consul check. Empty for a native check, of which an instance has only one.
    pub(super) id: String,
    /// What the check tests.
    pub(super) definition: String,
    pub(super) passed_at_ms: u64,
    /// Whether the success was already doubted, for example because the check could no longer run.
    pub(super) was_doubted: bool,
    /// The status and the output of a Consul check, which clients see. `None` for a native check.
    pub(super) consul_result: Option<(Status, String)>,
}

/// The part of a [`RestartRecord`] that is about one instance.
#[derive(Debug, Clone, Copy)]
pub(super) struct CarriedHealth<'a> {
    record: &'a RestartRecord,
    checks: &'a [PassingCheck],
}

impl InstanceIdentity {
    fn of(instance: &LocalInstance) -> Self {
        Self {
            service: instance.service.to_string(),
            id: instance.id.to_string(),
            address: instance.registration.address,
            port: instance.registration.port,
        }
    }
}

impl RestartRecord {
    pub(super) fn path_in(data_dir: &Path) -> PathBuf {
        data_dir.join("restart")
    }

    /// Creates the record of an agent that keeps running, or that stops for a restart at `stopped_at_ms`.
    pub(super) fn new(
        instances: impl Iterator<Item = (LocalInstance, Vec<PassingCheck>)>,
        stopped_at_ms: Option<u64>,
    ) -> Self {
        let to_recorded =
            |(instance, checks)| RecordedInstance { identity: InstanceIdentity::of(&instance), checks };
        let instances = instances.map(to_recorded).filter(|recorded| !recorded.checks.is_empty()).collect();
        Self {
            boot_id: current_boot_id(),
            stopped_at_ms,
            started_at_ms: 0,
            instances,
            patience: Duration::ZERO,
            resolved: BTreeSet::new(),
            expired: BTreeMap::new(),
        }
    }

    /// Notes the expiries that an instance's last key reports, unless the instance was `saved` with a later heartbeat.
    pub(super) fn note_expired_ttls(&mut self, saved: &LocalInstance, published: &Registration) {
        // Earlier releases give a reason, but do not say which expiries they saw.
        let is_reported =
            |id: &String| published.expired_ttls().map_or(published.reason.is_some(), |ids| ids.contains(id));
        self.expired.insert(saved.key(), saved.silent_check_ids().into_iter().filter(is_reported).collect());
    }

    pub(super) fn with_start_time(self, started_at_ms: u64) -> Self {
        Self { started_at_ms, ..self }
    }

    /// Forgets the checks of the instances that use their node's address, because that address has changed.
    pub(super) fn forget_node_address(&mut self) {
        self.instances.retain(|recorded| recorded.identity.address.is_some());
    }

    /// Returns the time from which a `ttl` counts at `now_ms`, if it counted from `heartbeat_ms` before the restart.
    ///
    /// No heartbeat could arrive during a planned restart, so that pause does not count, up to the patience. Only
    /// the run that received a heartbeat extends it, or repeated restarts could keep a dead instance live.
    pub(super) fn ttl_start(&self, heartbeat_ms: u64, ttl: Duration, now_ms: u64) -> u64 {
        let expires_at_ms = heartbeat_ms.saturating_add(saturating_millis(ttl));
        let stopped_at_ms =
            self.stopped_at_ms.filter(|&at_ms| heartbeat_ms > self.started_at_ms && at_ms < expires_at_ms);
        let pause_ms = stopped_at_ms.map_or(0, |at_ms| now_ms.saturating_sub(at_ms.max(heartbeat_ms)));
        heartbeat_ms + pause_ms.min(saturating_millis(self.patience))
    }

    pub(super) fn with_patience(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    pub(super) fn with_resolved(self, resolved: BTreeSet<InstanceKey>) -> Self {
        Self { resolved, ..self }
    }

    /// Replaces the file at `path` atomically, or deletes it if there is nothing to carry over.
    pub(super) fn save(&self, path: &Path) -> io::Result<()> {
        if self.instances.is_empty() && self.stopped_at_ms.is_none() {
            return fs::remove_file(path)
                .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) });
        }
        let temporary_path = path.with_extension("tmp");
        create_file(&temporary_path)?.write_all(&serde_json::to_vec(self)?)?;
        fs::rename(temporary_path, path)
    }

    /// Reads the record at `path`. The result is empty if there is none, or it is damaged or from another boot.
    pub(super) fn load(path: &Path) -> Self {
        match fs::read(path).and_then(|bytes| Ok(serde_json::from_slice::<Self>(&bytes)?)) {
            Ok(record) if record.boot_id == current_boot_id() => record,
            Ok(_) => Self::default(),
            Err(error) => {
                if error.kind() != io::ErrorKind::NotFound {
                    tracing::warn!(
                        %error, path = %path.display(),
                        "cannot read the health that the service instances had before the restart, so they are \
                         failing until their first check"
                    );
                }
                Self::default()
            }
        }
    }

    pub(super) fn health_of(&self, instance: &LocalInstance) -> CarriedHealth<'_> {
        let identity = InstanceIdentity::of(instance);
        let recorded = self.instances.iter().find(|recorded| recorded.identity == identity);
        CarriedHealth { record: self, checks: recorded.map_or(&[], |recorded| &recorded.checks) }
    }
}

impl<'a> CarriedHealth<'a> {
    pub(super) fn find(self, check_id: &str) -> Option<&'a PassingCheck> {
        self.checks.iter().find(|check| check.id == check_id)
    }

    /// Returns whether the success of `check`, which now has this `definition`, `interval` and `timeout`, is still
    /// current. That takes a planned restart and an unchanged check.
    ///
    /// The next result was due one interval after the success, or at the stop if the check was running then.
    /// The success is current until the patience has passed since, just as peers wait that long for a node.
    pub(super) fn is_current(
        self,
        check: &PassingCheck,
        definition: &str,
        interval: Duration,
        timeout: Duration,
        now_ms: u64,
    ) -> bool {
        let is_trusted = !check.was_doubted && check.definition == definition;
        let Some(stopped_at_ms) = self.record.stopped_at_ms.filter(|_| is_trusted) else { return false };
        let age_at_stop = Duration::from_millis(stopped_at_ms.saturating_sub(check.passed_at_ms));
        let due_after = age_at_stop.clamp(interval, interval.saturating_add(timeout));
        let max_age_ms = saturating_millis(due_after.saturating_add(self.record.patience));
        // If the clock was set back, the age is unknown.
        now_ms >= stopped_at_ms && now_ms.saturating_sub(check.passed_at_ms) <= max_age_ms
    }
}

fn current_boot_id() -> Option<String> {
    fs::read_to_string(BOOT_ID_PATH).ok().map(|boot_id| boot_id.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn planned_restart_extends_a_running_ttl_once_and_by_at_most_the_patience() {
        let ttl_start = |started_at_ms, stopped_at_ms, now_ms| {
            let record = RestartRecord::new(std::iter::empty(), stopped_at_ms).with_start_time(started_at_ms);
            record.with_patience(Duration::from_secs(2)).ttl_start(10_000, Duration::from_secs(1), now_ms)
        };
        assert_eq!(ttl_start(0, Some(10_900), 11_400), 10_500);
        assert_eq!(ttl_start(0, Some(10_900), 60_000), 12_000);
        assert_eq!(ttl_start(0, None, 11_400), 10_000, "after a crash");
        assert_eq!(ttl_start(0, Some(11_100), 11_400), 10_000, "after the expiry");
        assert_eq!(ttl_start(10_000, Some(10_900), 11_400), 10_000, "after an earlier restart");
        assert_eq!(ttl_start(0, Some(10_900), 5_000), 10_000, "after the clock was set back");
    }
}
