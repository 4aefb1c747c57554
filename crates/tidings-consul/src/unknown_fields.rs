//! Decides which unknown fields of a registration can be ignored.
//!
//! Consul refuses every unknown field, but earlier releases of Tidings accepted them all. A field is therefore
//! refused only if ignoring it would lose a health check, or would send clients to the wrong place.

use serde_json::Value;

use crate::error::RequestError;
use crate::json_fields::{Field, JsonFields, decode_error};
use crate::warnings::Warnings;

/// The fields that select the kind of a health check.
const CHECK_KIND_FIELDS: [&str; 4] = ["grpc", "http", "tcp", "ttl"];
/// The fields that name the target of a check that runs at an interval.
const CHECK_TARGET_FIELDS: [&str; 6] = ["args", "grpc", "http", "script", "scriptargs", "tcp"];

/// Adds a warning for each of the `fields` that were not parsed.
///
/// Fails if one of them holds a check, because the instance would always be passing without it. Also fails if
/// one selects another namespace, or looks like a misspelling of a field in `missing_fields`.
pub(crate) fn ignore_or_reject(
    fields: JsonFields,
    missing_fields: &[&str],
    warnings: &mut Warnings,
) -> Result<(), RequestError> {
    for (name, Field { spelling, value }) in fields.into_remaining() {
        let is_scope = name == "namespace" || name == "partition";
        if is_scope && value.as_str().is_some_and(|text| text.eq_ignore_ascii_case("default")) {
            continue;
        }
        let is_misspelt = missing_fields.iter().any(|missing| resembles(&name, missing));
        if is_scope || is_misspelt || is_check_kind(&name, &value) || holds_a_check(&name, &value) {
            return Err(decode_error(&format!(
                "unknown field {spelling:?}: Tidings does not support it, so correct or remove it"
            )));
        }
        warnings.push(format!("ignoring the unknown field {spelling:?}"));
    }
    Ok(())
}

/// Returns whether `name` is at most one edit away from `known_name`. The first letters must match, because
/// a different one usually makes another word, such as `Sort` for `Port`.
fn resembles(name: &str, known_name: &str) -> bool {
    // Comparing the lengths first keeps very long names cheap.
    name.len().abs_diff(known_name.len()) <= 1
        && name.chars().next() == known_name.chars().next()
        && strsim::osa_distance(name, known_name) <= 1
}

/// Returns whether the field is a check's TTL or target, but misplaced or misspelt, such as `HTTPS`.
fn is_check_kind(name: &str, value: &Value) -> bool {
    (value.is_string() || name == "ttl") && CHECK_KIND_FIELDS.iter().any(|kind| resembles(name, kind))
}

/// Returns whether the field `name` holds a check definition, or a list with one.
///
/// A target with an interval is always a check. Many other things have a TTL, such as a cache, so a TTL counts
/// only if `name` suggests a check.
fn holds_a_check(name: &str, value: &Value) -> bool {
    match value {
        Value::Object(object) => {
            let has_field =
                |field: &str| object.keys().any(|key| key.replace('_', "").eq_ignore_ascii_case(field));
            let has_target = CHECK_TARGET_FIELDS.into_iter().any(has_field);
            let suggests_check = ["check", "checks", "health", "heartbeat", "probe"]
                .iter()
                .any(|word| name.contains(word) || resembles(name, word));
            has_target && has_field("interval") || suggests_check && (has_target || has_field("ttl"))
        }
        Value::Array(items) => items.iter().any(|item| holds_a_check(name, item)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
    }
}
