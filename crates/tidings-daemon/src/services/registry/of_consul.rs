//! Instances that came by Consul's API. They have checks of their own, whose results come from outside.

use std::sync::Arc;

use tidings::{Error, Label, Registration, WallClock};
use tidings_api::check::CheckBody;
use tidings_api::time::{millis, time_of, wall};
use tidings_consul::{Instance, Status};

use crate::services::check::shortened;
use crate::services::checks::{ANSWERED, NONE};
use crate::services::registry::{REASON, Registry};
use crate::services::wanted::Own;

/// The output of a check that nothing runs.
const SUSPENDED: &str = "the agent was restarted without Consul's API, so this check does not run";

/// What has to follow from a change to an instance.
#[cfg(feature = "consul")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Only this agent needs to know it, and only until it ends.
    Local,
    /// It has to survive a restart.
    Save,
    /// It has to survive a restart, and all nodes have to know it.
    Publish,
}

impl Own {
    /// Whether a check is critical, for another reason than that the agent has just started.
    pub(in crate::services) fn fails_consul_check(&self) -> bool {
        let mut checks = self.consul.iter().flat_map(|consul| consul.checks());
        checks.any(|check| check.status == Status::Critical && !check.awaits_recheck())
    }

    /// Brings saved checks up to date after a restart. `is_legacy` says that the times of heartbeats were not saved.
    pub(in crate::services) fn resume_consul_checks(&mut self, now_ms: u64, is_legacy: bool) {
        let Some(consul) = &mut self.consul else { return };
        if is_legacy {
            consul.renew_ttls(now_ms);
        }
        consul.resume(now_ms);
    }

    /// Makes all checks critical, because nothing will run them.
    pub(in crate::services) fn suspend_consul_checks(&mut self) {
        let Some(consul) = &mut self.consul else { return };
        let ids: Vec<_> = consul.checks().iter().map(|check| check.id.clone()).collect();
        for id in ids {
            consul.hear(&id, Status::Critical, SUSPENDED, wall());
        }
    }

    pub(super) fn told_of_consul(&self, consul: &Instance) -> Registration {
        let mut told = self.registration.clone();
        if !self.is_in_maintenance() {
            let (health, reason) = consul.health();
            let plain = |reason: String| shortened(&reason.replace(char::is_control, " "), REASON).to_owned();
            (told.health, told.reason) = (health, reason.map(plain));
        }
        (told.checked, told.consul) = (Some(!consul.checks().is_empty()), Some(consul.told()));
        told
    }

    /// The check that decides how the instance is: the worst one.
    pub(super) fn check_of_consul(&self) -> CheckBody {
        let checks = self.consul.iter().flat_map(|consul| consul.checks());
        let Some(worst) = checks.max_by_key(|check| check.status) else { return CheckBody::of_state(NONE) };
        CheckBody {
            at: worst.heard.map(|heard| time_of(WallClock(heard))),
            passed: Some(worst.status < Status::Critical),
            output: Some(worst.output.clone()).filter(|output| !output.is_empty()),
            what: Some(worst.to_string()),
            every_ms: Some(millis(worst.every)),
            ..CheckBody::of_state(ANSWERED)
        }
    }

    /// What is wrong with it, for the status of the node. An instance that only Tidings' clients can't use is well.
    pub(in crate::services) fn trouble_of_consul(&self) -> Option<String> {
        let worst = self.consul.iter().flat_map(|consul| consul.checks()).max_by_key(|check| check.status)?;
        let is_critical = worst.status == Status::Critical;
        is_critical.then(|| {
            let (Self { service, id, .. }, output) = (self, &worst.output);
            let why = if output.is_empty() { &worst.name } else { output };
            format!("{service} {id} fails a check of Consul's clients ({why}): see whether it runs, and sends its heartbeats")
        })
    }
}

#[cfg(feature = "consul")]
impl Registry {
    /// The instances that came by Consul's API.
    pub(crate) async fn all_of_consul(&self) -> Vec<Own> {
        let entries = self.entries.lock().await;
        entries.values().filter(|entry| entry.own.consul.is_some()).map(|entry| entry.own.clone()).collect()
    }

    /// Changes what Consul's clients know of an instance. `None` if there is no such instance.
    pub(crate) async fn revise<T>(
        self: &Arc<Self>,
        names: &(Label, Label),
        change: impl FnOnce(&mut Instance) -> (Effect, T),
    ) -> Option<T> {
        let mut entries = self.entries.lock().await;
        let entry = entries.get_mut(names)?;
        let was_down = entry.own.fails_consul_check();
        let consul = entry.own.consul.as_mut()?;
        let (mut effect, answer) = change(consul);
        let passes = consul.checks().iter().all(|check| check.status != Status::Critical);
        // A drained instance that fails has ended. It is back with the first check that passes.
        let has_ended = !was_down && entry.own.fails_consul_check() && entry.own.drained.take().is_some();
        if has_ended || passes && entry.own.return_if_restarted() {
            (entry.drained_since, effect) = (None, Effect::Publish);
        }
        // What could not be told before is repeated.
        if effect == Effect::Publish || entry.untold.is_some() {
            // The calling task is aborted if its check is replaced. The next result then repeats the update.
            entry.untold = Some("the update was interrupted".to_owned());
            let told = self.tell(&names.0, &names.1, &entry.own.told(&entry.results)).await;
            if let Err(error) = &told {
                let (service, id) = (names.0.as_str(), names.1.as_str());
                tracing::warn!(service, id, %error, "the health of an instance can't be sent to other nodes");
            }
            entry.untold = told.err().map(|error: Error| error.to_string());
        } else if effect == Effect::Local {
            return Some(answer);
        }
        let saved = self.save(&entries, names);
        self.report(&entries).await;
        drop(entries);
        saved.await;
        Some(answer)
    }
}
