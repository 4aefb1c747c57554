//! How node maintenance appears in the gossiped state.
//!
//! A node is in maintenance while it has the key [`NODE_MAINTENANCE_KEY`]. Earlier releases ignore that key,
//! so the node also *masks* each of its registrations: it publishes the health `maintenance`, and moves the
//! instance's own health and reason to the field `own`, from which it restores them afterwards.

use std::collections::BTreeMap;

use serde_json::{Map, Value as Json, json};
use tidings_core::{Gossiper, Key, Value};
use tidings_services::{Health, Registration};

/// The key that a node has while it is [in maintenance](crate::Node::set_maintenance). Its value is the
/// reason, which may be empty.
pub const NODE_MAINTENANCE_KEY: &str = "service/_maintenance";

/// The start of the `reason` of every instance whose node is [in maintenance](crate::Node::set_maintenance).
pub const NODE_MAINTENANCE_REASON: &str = "its node is in maintenance";

/// The fields of a registration that the mask replaces.
const MASKED_FIELDS: [&str; 3] = ["health", "reason", "own"];
/// The longest reason that [`Registration::check`] accepts.
const MAX_INSTANCE_REASON_BYTES: usize = 128;

/// Rewrites registrations to match their node's maintenance mode.
#[derive(Debug)]
pub(crate) struct MaintenanceMask {
    /// The reason that masked instances show, or `None` if the node is in service.
    instance_reason: Option<String>,
}

impl MaintenanceMask {
    /// Creates the mask of a node whose [`NODE_MAINTENANCE_KEY`] has the value `reason`.
    pub(crate) fn new(reason: Option<&Value>) -> Self {
        let instance_reason = reason.map(|reason| {
            let reason = String::from_utf8_lossy(reason.as_bytes()).replace(char::is_control, " ");
            let text = match reason.trim() {
                "" => NODE_MAINTENANCE_REASON.to_owned(),
                reason => format!("{NODE_MAINTENANCE_REASON}: {reason}"),
            };
            truncate(&text, MAX_INSTANCE_REASON_BYTES).to_owned()
        });
        Self { instance_reason }
    }

    /// Returns the mask for the local node's current maintenance mode.
    pub(crate) fn current(core: &Gossiper) -> Self {
        Self::new(current_reason(core).as_ref())
    }

    /// Returns what the node publishes when `value` is written to `key`. Only valid registrations change.
    pub(crate) fn apply(&self, key: &Key, value: &Value) -> Value {
        if Registration::parse_key(key.as_str()).is_none() {
            return value.clone();
        }
        if self.is_applied_to(value) {
            return value.clone();
        }
        let own_value = unmask(value);
        self.instance_reason.as_ref().and_then(|reason| mask(&own_value, reason)).unwrap_or(own_value)
    }

    fn is_applied_to(&self, value: &Value) -> bool {
        self.instance_reason.is_some()
            && Registration::from_value(value).is_some_and(|registration| {
                registration.health == Health::Maintenance && registration.reason == self.instance_reason
            })
    }
}

/// Returns the value of the local node's [`NODE_MAINTENANCE_KEY`].
pub(crate) fn current_reason(core: &Gossiper) -> Option<Value> {
    core.value(core.name(), NODE_MAINTENANCE_KEY).map(|(_, entry)| entry.value)
}

fn mask(value: &Value, reason: &str) -> Option<Value> {
    let registration = Registration::from_value(value)?;
    // Serde also accepts a registration that is written as an array.
    let mut fields = parse_object(value).or_else(|| parse_object(&registration.to_value()))?;
    let mut own: Map<_, _> = MASKED_FIELDS.into_iter().filter_map(|name| fields.remove_entry(name)).collect();
    own.insert("health".to_owned(), json!(registration.health));
    fields.insert("health".to_owned(), json!(Health::Maintenance));
    fields.insert("reason".to_owned(), json!(reason));
    fields.insert("own".to_owned(), Json::Object(own));
    Some(to_value(fields))
}

/// Returns the registration `value` with the instance's own health and reason.
pub(crate) fn unmask(value: &Value) -> Value {
    let mut value = value.clone();
    // Removing every layer keeps `apply` idempotent, even for a value that was written with nested masks.
    while let Some(inner) = remove_one_mask(&value) {
        value = inner;
    }
    value
}

fn remove_one_mask(value: &Value) -> Option<Value> {
    // Most values are not masked, and need not be parsed.
    if !value.as_str()?.contains(NODE_MAINTENANCE_REASON) {
        return None;
    }
    let mut fields = parse_object(value)?;
    if !fields.remove("reason")?.as_str()?.starts_with(NODE_MAINTENANCE_REASON) {
        return None;
    }
    let Json::Object(own) = fields.remove("own")? else { return None };
    fields.extend(own);
    Some(to_value(fields))
}

fn parse_object(value: &Value) -> Option<BTreeMap<String, Json>> {
    serde_json::from_slice(value.as_bytes()).ok()
}

fn to_value(fields: BTreeMap<String, Json>) -> Value {
    Value::from(Json::from_iter(fields).to_string())
}

/// Returns the longest prefix of `text` that has at most `max_bytes`.
pub(crate) fn truncate(text: &str, max_bytes: usize) -> &str {
    (0..=max_bytes.min(text.len())).rev().find_map(|end| text.get(..end)).unwrap_or_default()
}
