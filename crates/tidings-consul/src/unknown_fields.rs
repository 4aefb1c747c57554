//! Decides which unknown fields of a registration can safely be ignored.
//!
//! Consul refuses every unknown field, but scripts written for earlier releases of Tidings may send
//! annotations such as `Comment`. A field is therefore refused only if ignoring it could change an answer.

use serde_json::Value;

use crate::error::RequestError;
use crate::json_fields::{Field, JsonFields, decode_error};

/// The fields that select the kind of a health check.
const CHECK_KIND_FIELDS: [&str; 4] = ["grpc", "http", "tcp", "ttl"];
/// The fields that name the target of a check that runs at an interval.
const CHECK_TARGET_FIELDS: [&str; 6] = ["args", "grpc", "http", "script", "scriptargs", "tcp"];

/// Fails if one of the `fields` that were not parsed looks like a misspelling of a name in
/// `significant_names`, selects another namespace, or holds a check. An instance whose check is silently
/// dropped would always be passing.
pub(crate) fn reject_significant(fields: JsonFields, significant_names: &[&str]) -> Result<(), RequestError> {
    for (name, Field { spelling, value }) in fields.into_remaining() {
        let is_significant = if name == "namespace" || name == "partition" {
            !value.as_str().is_some_and(|text| text.eq_ignore_ascii_case("default"))
        } else {
            let mut known_names = significant_names.iter().chain(&CHECK_KIND_FIELDS);
            known_names.any(|known_name| resembles(&name, known_name)) || holds_a_check(&value)
        };
        if is_significant {
            return Err(decode_error(&format!(
                "unknown field {spelling:?}: Tidings does not support it, so correct or remove it"
            )));
        }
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

/// Returns whether `value` is a check definition, or a list with one. A check has either a TTL, or a target
/// and an interval.
fn holds_a_check(value: &Value) -> bool {
    match value {
        Value::Object(object) => {
            let has_field =
                |name: &str| object.keys().any(|key| key.replace('_', "").eq_ignore_ascii_case(name));
            has_field("ttl") || has_field("interval") && CHECK_TARGET_FIELDS.into_iter().any(has_field)
        }
        Value::Array(items) => items.iter().any(holds_a_check),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
    }
}
