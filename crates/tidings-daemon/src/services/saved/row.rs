//! An instance as it is saved. Earlier releases read these fields too, so they may only be added to.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings::{Label, Registration};
use tidings_api::time::millis;

use crate::services::check::{Check, Checked};
use crate::services::drained::Drained;
use crate::services::heartbeat::Heartbeat;
use crate::services::wanted::{Own, Source};

/// A line of the journal.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Change {
    Registered(Box<Row>),
    Deregistered { service: String, id: String },
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) service: String,
    pub(super) id: String,
    #[serde(flatten)]
    registration: Registration,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    check: Option<String>,
    #[serde(default)]
    every_ms: u64,
    #[serde(default)]
    timeout_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    remove_after_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    heartbeat: Option<Heartbeat>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    drained: Option<Drained>,
    from: Source,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    consul: Option<serde_json::Value>,
}

impl Row {
    pub(super) fn new(own: &Own) -> Self {
        let Own { service, id, registration, checked, heartbeat, drained, source, consul } = own;
        let (every, limit) = checked.as_ref().map_or_else(Default::default, |one| (one.every, one.limit));
        let remove_after = checked.as_ref().and_then(|checked| checked.remove_after);
        Self {
            service: service.to_string(),
            id: id.to_string(),
            registration: registration.clone(),
            check: checked.as_ref().map(|checked| checked.check.to_string()),
            every_ms: millis(every),
            timeout_ms: millis(limit),
            remove_after_ms: remove_after.map(millis),
            heartbeat: *heartbeat,
            drained: drained.clone(),
            from: *source,
            consul: consul.as_ref().and_then(|consul| serde_json::to_value(consul).ok()),
        }
    }

    /// The instance, or `None` if any part of it is unusable. An instance is never restored without its check.
    pub(super) fn restore(self) -> Option<Own> {
        let check = match self.check.as_deref().map(Check::read).transpose().ok()? {
            Some(check) if check.is_for_all() => Some(check),
            // Commands are taken only from the configuration file, which replaces or removes this instance at each start.
            Some(_) if self.from != Source::File => return None,
            Some(_) | None => None,
        };
        self.registration.check().ok()?;
        let span = |ms: u64| Duration::from_millis(ms.max(100));
        let checked = check.map(|check| Checked {
            check,
            every: span(self.every_ms),
            limit: span(self.timeout_ms),
            remove_after: self.remove_after_ms.map(span),
        });
        Some(Own {
            service: Label::new(&self.service).ok()?,
            id: Label::new(&self.id).ok()?,
            registration: self.registration,
            checked,
            heartbeat: self.heartbeat,
            // A reboot has restarted every instance on the machine.
            drained: self.drained.filter(|drained| !drained.is_of_another_boot()),
            source: self.from,
            // This fails in a build without Consul's API, which could not run the checks.
            consul: self.consul.map(serde_json::from_value).transpose().ok()?,
        })
    }
}
