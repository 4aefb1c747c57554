//! Marks instances as failing when their health check or their program did not survive a restart of their node.
//!
//! Otherwise such an instance would keep its last health forever, although nothing checks it.

use serde_json::{Value as Json, json};
use tidings_core::Value;

use crate::registration::{Health, Registration};

const LOST_HEALTH_CHECK_REASON: &str = "its check was lost in a restart";
const UNREGISTERED_REASON: &str = "its program has restarted, and has not registered it again";

/// Marks the serialised registration `value` as failing, because its health check no longer runs. Returns the
/// new value, which preserves fields that this release does not know.
///
/// Returns `None` if there is nothing to change: the instance has no check, is in maintenance, or `value` is
/// not a valid registration.
#[must_use]
pub fn mark_check_lost(value: &Value) -> Option<Value> {
    Registration::from_value(value).filter(|registration| registration.checked == Some(true))?;
    mark_failing(value, LOST_HEALTH_CHECK_REASON)
}

/// Like [`mark_check_lost`], for an instance with or without a check, whose program has ended.
#[must_use]
pub fn mark_unregistered(value: &Value) -> Option<Value> {
    mark_failing(value, UNREGISTERED_REASON)
}

fn mark_failing(value: &Value, reason: &str) -> Option<Value> {
    Registration::from_value(value).filter(|registration| registration.health != Health::Maintenance)?;
    let mut fields: serde_json::Map<_, _> = serde_json::from_slice(value.as_bytes()).ok()?;
    fields.insert("health".to_owned(), json!(Health::Failing));
    fields.insert("reason".to_owned(), json!(reason));
    // Consul clients see only these check results, each of which is `[id, name, status, output]`.
    let checks = fields.get_mut("consul").and_then(|consul| consul.get_mut("Checks")?.as_array_mut());
    for check in checks.into_iter().flatten().filter_map(Json::as_array_mut) {
        if let [_, _, status, output, ..] = check.as_mut_slice() {
            *status = json!("critical");
            *output = json!(reason);
        }
    }
    Some(Value::from(serde_json::to_vec(&fields).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_check_marks_only_checked_instances_outside_maintenance_as_failing() {
        let checked = r#"{"port":80,"checked":true,"consul":{"Checks":[["a","b","passing",""]]},"later":1}"#;
        let failed = mark_check_lost(&Value::from(checked)).expect("it claims a check");
        let expected = json!({
            "port": 80, "checked": true, "health": "failing", "reason": LOST_HEALTH_CHECK_REASON, "later": 1,
            "consul": {"Checks": [["a", "b", "critical", LOST_HEALTH_CHECK_REASON]]},
        });
        assert_eq!(serde_json::from_slice::<Json>(failed.as_bytes()).ok(), Some(expected));
        for unchanged in [
            r#"{"port":80}"#,
            r#"{"port":80,"checked":false}"#,
            r#"{"port":80,"checked":true,"health":"maintenance"}"#,
            "10.0.0.7:80",
        ] {
            assert_eq!(mark_check_lost(&Value::from(unchanged)), None, "{unchanged}");
        }
    }
}
