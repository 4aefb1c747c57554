//! What a restart does to the saved heartbeats of TTL checks.

use tidings_api::timestamps::unix_time_ms;
use tidings_consul::{Check, Status};

use crate::services::local_instance::{CheckDefinitions, LocalInstance};
use crate::services::restart_record::RestartRecord;
use crate::services::ttl_heartbeat::{
    NO_HEARTBEAT_OUTPUT, TtlHeartbeat, TtlHeartbeatState, silent_check_ids,
};

impl LocalInstance {
    pub(in crate::services) fn silent_check_ids(&self) -> Vec<String> {
        silent_check_ids(self.last_ttl_heartbeat().map(|(_, heartbeat)| heartbeat), self.consul_instance())
    }

    /// Expires the TTL check `check_id`, whatever its saved heartbeat says.
    pub(super) fn expire_ttl(&mut self, check_id: &str, now_ms: u64) {
        match &mut self.checks {
            CheckDefinitions::Native { schedule, last_heartbeat } if schedule.ttl().is_some() => {
                *last_heartbeat = Some(TtlHeartbeat { at_ms: now_ms, state: TtlHeartbeatState::Missed });
            }
            CheckDefinitions::Consul(consul) => {
                consul.record_check_result(check_id, Status::Critical, Check::TTL_EXPIRED, now_ms);
            }
            CheckDefinitions::Native { .. } | CheckDefinitions::None => {}
        }
    }

    /// Makes the TTL checks fail until their next heartbeat, because the saved one no longer proves anything.
    pub(in crate::services) fn forget_heartbeats(&mut self) {
        match &mut self.checks {
            CheckDefinitions::None => {}
            CheckDefinitions::Native { last_heartbeat, .. } => {
                last_heartbeat.take_if(|heartbeat| !heartbeat.is_missed());
            }
            CheckDefinitions::Consul(consul) => {
                for check in running_ttls(consul) {
                    consul.record_check_result(
                        &check.id,
                        Status::Critical,
                        NO_HEARTBEAT_OUTPUT,
                        unix_time_ms(),
                    );
                }
            }
        }
    }

    /// Gives the running TTLs the time back that a planned restart has taken.
    pub(super) fn extend_ttls(&mut self, record: &RestartRecord, now_ms: u64) {
        match &mut self.checks {
            CheckDefinitions::None => {}
            CheckDefinitions::Native { schedule, last_heartbeat } => {
                if let Some((ttl, heartbeat)) = schedule.ttl().zip(last_heartbeat.as_mut())
                    && !heartbeat.is_missed()
                {
                    heartbeat.at_ms = record.ttl_start(heartbeat.at_ms, ttl, now_ms);
                }
            }
            CheckDefinitions::Consul(consul) => {
                for check in running_ttls(consul) {
                    let Some(heard_ms) = check.last_heartbeat_at else { continue };
                    let start_ms = record.ttl_start(heard_ms, check.interval, now_ms);
                    consul.record_check_result(&check.id, check.status, &check.output, start_ms);
                }
            }
        }
    }

    /// Expires the TTL checks whose TTL ran out while the agent was down.
    ///
    /// `is_legacy_format` means that an earlier release saved Consul checks without the times of their
    /// heartbeats, so all their TTLs start over.
    pub(in crate::services) fn expire_overdue_ttl_checks(&mut self, now_ms: u64, is_legacy_format: bool) {
        match &mut self.checks {
            CheckDefinitions::None => {}
            CheckDefinitions::Native { schedule, last_heartbeat } => {
                if let Some((ttl, heartbeat)) = schedule.ttl().zip(last_heartbeat.as_mut()) {
                    *heartbeat = heartbeat.expire_if_overdue(ttl, now_ms);
                }
            }
            CheckDefinitions::Consul(consul) => {
                if is_legacy_format {
                    consul.renew_ttls(now_ms);
                }
                consul.resume_after_restart(now_ms);
            }
        }
    }
}

fn running_ttls(instance: &tidings_consul::Instance) -> Vec<Check> {
    instance
        .checks()
        .iter()
        .filter(|check| check.is_ttl() && check.status != Status::Critical)
        .cloned()
        .collect()
}
