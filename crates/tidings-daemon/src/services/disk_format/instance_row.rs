//! The serialised form of a service instance in the snapshot and the journal.
//!
//! Earlier releases read these records too, so fields may be added but never renamed or removed.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings::services::{Label, Registration};
use tidings_api::timestamps::saturating_millis;

use crate::services::health_check::{CheckSchedule, HealthCheck};
use crate::services::local_instance::{
    CheckDefinitions, Listener, LocalInstance, RegistrationSource, consul_hostname,
};
use crate::services::restart_detection::DrainedProcessState;
use crate::services::ttl_heartbeat::TtlHeartbeat;

/// One line of the journal: the full new state of an instance, or its removal.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum JournalRecord {
    Registered(Box<InstanceRow>),
    Deregistered { service: String, id: String },
}

/// A [`LocalInstance`] as it is saved on disk.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct InstanceRow {
    pub(super) service: String,
    pub(super) id: String,
    #[serde(flatten)]
    registration: Registration,
    /// The host name of a native instance. That of a Consul instance is part of `consul`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    hostname: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    check: Option<String>,
    #[serde(default)]
    every_ms: u64,
    #[serde(default)]
    timeout_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    remove_after_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    heartbeat: Option<TtlHeartbeat>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    drained: Option<DrainedProcessState>,
    /// Whether the agent has seen a listener at the address of an instance without a check.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    listened: bool,
    from: RegistrationSource,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    maintenance_from_file: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    consul: Option<serde_json::Value>,
}

impl InstanceRow {
    pub(super) fn new(instance: &LocalInstance) -> Self {
        let LocalInstance {
            service,
            id,
            registration,
            hostname,
            checks: _,
            listener,
            drain_state,
            source,
            is_maintenance_from_file,
        } = instance;
        let schedule = instance.check_schedule();
        let consul = instance.consul_instance();
        let (interval, timeout) =
            schedule.map_or_else(Default::default, |schedule| (schedule.interval, schedule.timeout));
        let remove_after = schedule.and_then(|schedule| schedule.deregister_after_failing_for);
        Self {
            service: service.to_string(),
            id: id.to_string(),
            registration: registration.clone(),
            hostname: hostname.clone().filter(|_| consul.is_none()),
            check: schedule.map(|schedule| schedule.check.to_string()),
            every_ms: saturating_millis(interval),
            timeout_ms: saturating_millis(timeout),
            remove_after_ms: remove_after.map(saturating_millis),
            heartbeat: instance.last_ttl_heartbeat().map(|(_, heartbeat)| heartbeat),
            drained: drain_state.clone(),
            listened: *listener != Listener::Unseen,
            from: *source,
            maintenance_from_file: *is_maintenance_from_file,
            consul: consul.and_then(|consul| serde_json::to_value(consul).ok()),
        }
    }

    /// Converts the row back into a service instance, or returns `None` if any field is invalid. An invalid
    /// health check rejects the whole row, so that the instance is never restored without its check.
    pub(super) fn into_instance(self) -> Option<LocalInstance> {
        let check = match self.check.as_deref().map(HealthCheck::parse).transpose().ok()? {
            Some(check) if check.is_allowed_via_api() => Some(check),
            // Commands are taken only from the configuration file, which replaces or removes this instance at
            // each start.
            Some(_) if self.from != RegistrationSource::File => return None,
            Some(_) | None => None,
        };
        self.registration.check().ok()?;
        let to_duration = |ms: u64| Duration::from_millis(ms.max(100));
        let schedule = check.map(|check| CheckSchedule {
            check,
            interval: to_duration(self.every_ms),
            timeout: to_duration(self.timeout_ms),
            deregister_after_failing_for: self.remove_after_ms.map(to_duration),
        });
        let consul: Option<Box<tidings_consul::Instance>> =
            self.consul.map(serde_json::from_value).transpose().ok()?;
        let hostname = consul.as_deref().map_or(self.hostname, consul_hostname);
        let checks = match (consul, schedule) {
            (Some(consul), _) => CheckDefinitions::Consul(consul),
            (None, Some(schedule)) => CheckDefinitions::Native { schedule, last_heartbeat: self.heartbeat },
            (None, None) => CheckDefinitions::None,
        };
        Some(LocalInstance {
            service: Label::new(&self.service).ok()?,
            id: Label::new(&self.id).ok()?,
            registration: self.registration,
            hostname,
            checks,
            // The start looks for the listener, but cannot if the machine has lost the address.
            listener: if self.listened { Listener::Gone } else { Listener::Unseen },
            // A reboot has restarted every instance on the machine.
            drain_state: self.drained.filter(|drain| !drain.is_from_earlier_boot()),
            source: self.from,
            is_maintenance_from_file: self.maintenance_from_file,
        })
    }
}
