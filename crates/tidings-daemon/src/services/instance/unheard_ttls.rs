//! Tells a TTL that expired because its instance fell silent from one that expired because the agent was down.
//!
//! Both make the instance fail, but only the first shows a drain that the instance's process has stopped.

use std::collections::BTreeMap;

use tidings_consul::Status;

use super::checks::Checks;
use super::task::{Now, Task, TaskId, Timer, Work};
use crate::services::ttl_heartbeat::{
    NATIVE_CHECK_ID, SUSPENDED_CHECK_OUTPUT, TtlHeartbeat, is_silent, silent_check_ids,
};

/// The TTL checks that have had neither a heartbeat nor a whole TTL since the agent started, by ID.
#[derive(Debug, Clone, Default)]
pub(super) struct UnheardTtls(BTreeMap<String, Timer>);

impl UnheardTtls {
    /// Starts the wait for each TTL among the restored `checks`.
    pub(super) fn new(checks: &Checks, now: Now) -> Self {
        let ttls = match checks {
            Checks::None => Vec::new(),
            Checks::Native(check) => Vec::from_iter(check.schedule.ttl().map(|ttl| (NATIVE_CHECK_ID, ttl))),
            Checks::Consul(checks) => {
                let ttl_checks = checks.instance().checks().iter().filter(|check| check.is_ttl());
                ttl_checks.map(|check| (check.id.as_str(), check.interval)).collect()
            }
        };
        Self(ttls.into_iter().map(|(id, ttl)| (id.to_owned(), Timer::after(ttl, now))).collect())
    }

    pub(super) fn remove(&mut self, check_id: &str) {
        self.0.remove(check_id);
    }

    /// Returns whether the task `id` was one of the waits, which has then ended.
    pub(super) fn finish_task(&mut self, id: TaskId) -> bool {
        let count = self.0.len();
        self.0.retain(|_, timer| timer.id != id);
        self.0.len() < count
    }

    pub(super) fn tasks(&self) -> impl Iterator<Item = Task> {
        self.0.values().map(|timer| timer.task(Work::Expire))
    }

    /// Returns the IDs of the checks that have been silent for a whole TTL while an agent was running. They are
    /// published, because a key is saved even if the disk is full.
    pub(super) fn observed_expiries(&self, checks: &Checks) -> Option<Vec<String>> {
        let silent_ids = match checks {
            Checks::None => Vec::new(),
            Checks::Native(check) => silent_check_ids(check.last_heartbeat, None),
            Checks::Consul(checks) => silent_check_ids(None, Some(checks.instance())),
        };
        (!silent_ids.is_empty())
            .then(|| silent_ids.into_iter().filter(|id| !self.0.contains_key(id)).collect())
    }

    /// Returns whether any of `checks` is failing for a reason other than the agent's restart.
    pub(super) fn is_known_down(&self, checks: &Checks) -> bool {
        match checks {
            Checks::None => false,
            Checks::Native(check) => {
                let is_silent = check.last_heartbeat.is_some_and(TtlHeartbeat::is_missed);
                checks.is_down() && !(is_silent && self.0.contains_key(NATIVE_CHECK_ID))
            }
            Checks::Consul(checks) => checks.instance().checks().iter().any(|check| {
                let is_unknown = check.awaits_recheck()
                    || check.output == SUSPENDED_CHECK_OUTPUT
                    || is_silent(check) && self.0.contains_key(&check.id);
                check.status == Status::Critical && !is_unknown
            }),
        }
    }
}
