//! Cleans values of what shells, editors and container platforms add to them. There is one rule for flags, variables
//! and the file.

use std::fmt::Write as _;

use serde_json::Value;
use tidings_api::input::trim_and_unquote;

/// A value without the white space and invisible marks around it, and without quotes around the whole.
pub(super) fn normalise_value(value: Value) -> Value {
    match value {
        Value::String(text) => Value::String(trim_and_unquote(&text).to_owned()),
        Value::Array(items) => items.into_iter().map(normalise_value).collect(),
        other @ (Value::Null | Value::Bool(_) | Value::Number(_) | Value::Object(_)) => other,
    }
}

/// Whether a container platform sets this variable for a service whose name begins with `tidings`. Kubernetes does.
pub(super) fn is_container_platform_variable(variable: &str) -> bool {
    let ends = ["_SERVICE_HOST", "_SERVICE_PORT", "_PORT"].iter().any(|end| variable.ends_with(end));
    ends || variable.contains("_SERVICE_PORT_")
        || variable.contains("_PORT_") && {
            let after = variable.rsplit_once("_PORT_").map_or("", |(_, after)| after);
            after.starts_with(|c: char| c.is_ascii_digit())
        }
}

/// What is wrong with a name: its length, or the characters that it cannot have. They are listed, since some are
/// invisible or look like allowed ones.
pub(super) fn describe_invalid_name(name: &str) -> Option<String> {
    let len = name.chars().count();
    if len > 64 {
        return Some(format!("it has {len} characters, and at most 64 are allowed"));
    }
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let wrong: Vec<char> = name.chars().filter(|c| !plain(*c)).collect();
    let mut text = String::new();
    for c in wrong.iter().take(5) {
        let _ = write!(text, "{}{c:?}", if text.is_empty() { "" } else { ", " });
    }
    (!wrong.is_empty()).then(|| format!("it has {text}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use tidings_api::input::decode_text_file;

    use super::*;

    #[test]
    fn what_is_around_a_value_is_none_of_it() {
        for text in ["prod", " prod\r", "\"prod\"", "'prod'\r\n", "\u{feff}prod", "\" prod \""] {
            assert_eq!(normalise_value(json!(text)), json!("prod"), "{text:?}");
        }
        assert_eq!(normalise_value(json!(["a:1 ", "'b:2'"])), json!(["a:1", "b:2"]));
        assert_eq!(normalise_value(json!("it's")), json!("it's"));
        assert_eq!(normalise_value(json!(5)), json!(5));
    }

    #[test]
    fn files_are_read_as_they_are_saved() {
        let text = "name = \"é\"\n";
        let wide = |order: fn(u16) -> [u8; 2], mark: [u8; 2]| -> Vec<u8> {
            mark.into_iter().chain(text.encode_utf16().flat_map(order)).collect()
        };
        for bytes in [
            text.as_bytes().to_vec(),
            wide(u16::to_le_bytes, [0xff, 0xfe]),
            wide(u16::to_be_bytes, [0xfe, 0xff]),
        ] {
            assert_eq!(decode_text_file(bytes).as_deref(), Ok(text));
        }
        assert!(decode_text_file(b"a\0b\0".to_vec()).is_err_and(|why| why.contains("UTF-16")));
        assert_eq!(
            decode_text_file(b"a\n\xe9".to_vec()),
            Err("line 2 is not UTF-8: save it as UTF-8".to_owned())
        );
    }

    #[test]
    fn the_platforms_variables_are_known() {
        for name in [
            "TIDINGS_SERVICE_HOST",
            "TIDINGS_SERVICE_PORT",
            "TIDINGS_SERVICE_PORT_GOSSIP",
            "TIDINGS_PORT",
            "TIDINGS_PORT_8434_UDP",
            "TIDINGS_PORT_8434_UDP_ADDR",
            "TIDINGS_API_SERVICE_HOST",
        ] {
            assert!(is_container_platform_variable(name), "{name}");
        }
        assert!(
            !is_container_platform_variable("TIDINGS_DATADIR")
                && !is_container_platform_variable("TIDINGS_PORTS")
        );
    }
}
