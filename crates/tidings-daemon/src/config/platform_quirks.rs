//! Recognises what shells, editors and container platforms add to the settings: characters such as quotes and
//! carriage returns, and the environment variables that Kubernetes sets.
//!
//! The same rules apply to flags, environment variables and the configuration file.

use serde_json::Value;
use tidings_api::user_input::trim_and_unquote;

/// Strips surrounding whitespace, invisible marks and enclosing quotes from a string, or from each string in
/// an array.
pub(super) fn trim_and_unquote_value(value: Value) -> Value {
    match value {
        Value::String(text) => Value::String(trim_and_unquote(&text).to_owned()),
        Value::Array(items) => items.into_iter().map(trim_and_unquote_value).collect(),
        other @ (Value::Null | Value::Bool(_) | Value::Number(_) | Value::Object(_)) => other,
    }
}

/// Returns whether `variable` looks like one that Kubernetes sets for a service whose name begins with
/// `tidings`, for example `TIDINGS_SERVICE_HOST`.
pub(super) fn is_kubernetes_service_variable(variable: &str) -> bool {
    let has_known_suffix =
        ["_SERVICE_HOST", "_SERVICE_PORT", "_PORT"].iter().any(|suffix| variable.ends_with(suffix));
    let has_port_number = variable
        .rsplit_once("_PORT_")
        .is_some_and(|(_, rest)| rest.starts_with(|c: char| c.is_ascii_digit()));
    has_known_suffix || variable.contains("_SERVICE_PORT_") || has_port_number
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn strips_whitespace_quotes_and_byte_order_marks() {
        for text in ["prod", " prod\r", "\"prod\"", "'prod'\r\n", "\u{feff}prod", "\" prod \""] {
            assert_eq!(trim_and_unquote_value(json!(text)), json!("prod"), "{text:?}");
        }
        assert_eq!(trim_and_unquote_value(json!(["a:1 ", "'b:2'"])), json!(["a:1", "b:2"]));
        assert_eq!(trim_and_unquote_value(json!("it's")), json!("it's"));
        assert_eq!(trim_and_unquote_value(json!(5)), json!(5));
    }

    #[test]
    fn recognises_kubernetes_service_variables() {
        for name in [
            "TIDINGS_SERVICE_HOST",
            "TIDINGS_SERVICE_PORT",
            "TIDINGS_SERVICE_PORT_GOSSIP",
            "TIDINGS_PORT",
            "TIDINGS_PORT_8434_UDP",
            "TIDINGS_PORT_8434_UDP_ADDR",
            "TIDINGS_API_SERVICE_HOST",
        ] {
            assert!(is_kubernetes_service_variable(name), "{name}");
        }
        assert!(
            !is_kubernetes_service_variable("TIDINGS_DATADIR")
                && !is_kubernetes_service_variable("TIDINGS_PORTS")
        );
    }
}
