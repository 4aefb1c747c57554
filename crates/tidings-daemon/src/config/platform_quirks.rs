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

    use tidings_api::user_input::decode_text_file;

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
    fn decodes_utf8_and_utf16_files_and_rejects_other_encodings() {
        let text = "name = \"é\"\n";
        let encode_utf16 = |to_bytes: fn(u16) -> [u8; 2], byte_order_mark: [u8; 2]| -> Vec<u8> {
            byte_order_mark.into_iter().chain(text.encode_utf16().flat_map(to_bytes)).collect()
        };
        for bytes in [
            text.as_bytes().to_vec(),
            encode_utf16(u16::to_le_bytes, [0xff, 0xfe]),
            encode_utf16(u16::to_be_bytes, [0xfe, 0xff]),
        ] {
            assert_eq!(decode_text_file(bytes).as_deref(), Ok(text));
        }
        assert!(decode_text_file(b"a\0b\0".to_vec()).is_err_and(|error| error.contains("UTF-16")));
        assert_eq!(
            decode_text_file(b"a\n\xe9".to_vec()),
            Err("line 2 is not valid UTF-8: save the file as UTF-8".to_owned())
        );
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
