//! Explains why the value of a setting was refused, and warns about accepted values that are probably mistakes.

use std::fmt::Write as _;

use serde_json::Value;
use tidings_api::likely_mistakes::{
    describe_lookalike, describe_lookalike_char, describe_mistyped_ip, describe_month_unit,
    describe_unexpanded_variable,
};
use tidings_api::listen_address::{add_missing_ipv6_brackets, parse_port_only};
use tidings_api::user_input::{parse_duration, parse_list, trim_and_unquote};

use crate::config::settings_table::SettingSpec;
use crate::config::units::{describe_invalid_size, describe_missing_size_unit};

/// Returns the reason why `setting` refuses `text`, if the description of its valid values does not make that
/// obvious.
pub(super) fn describe_refusal(setting: &SettingSpec, text: &str) -> Option<String> {
    if setting.key == "name" {
        return describe_invalid_node_name(text);
    }
    let text = trim_and_unquote(text);
    describe_lookalike(text).or_else(|| describe_unexpanded_variable(text)).or_else(|| {
        match setting.value_name {
            "DURATION" => describe_month_unit(text)
                .or_else(|| parse_duration(text).err().filter(|e| e.contains("limit"))),
            "SIZE" => describe_invalid_size(text),
            name if name.contains(":PORT") => describe_invalid_address(text),
            _ => None,
        }
    })
}

fn describe_invalid_address(text: &str) -> Option<String> {
    if parse_port_only(text).is_some() {
        return Some("this setting needs an address before the port".to_owned());
    }
    let address = add_missing_ipv6_brackets(text)?;
    Some(format!("an IPv6 address with a port must be in brackets: {address}"))
}

/// Returns a warning for each item of an accepted `value` that may not mean what the user intended.
pub(super) fn collect_warnings(setting: &SettingSpec, value: &Value) -> Vec<String> {
    if setting.is_repeatable {
        let items = parse_list(value).unwrap_or_default();
        return items.into_iter().filter_map(|item| describe_likely_mistake(setting, item)).collect();
    }
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    describe_likely_mistake(setting, &text).into_iter().collect()
}

fn describe_likely_mistake(setting: &SettingSpec, text: &str) -> Option<String> {
    let text = trim_and_unquote(text);
    describe_unexpanded_variable(text).or_else(|| match setting.value_name {
        "DURATION" => describe_month_unit(text),
        "SIZE" => describe_missing_size_unit(text),
        "HOST:PORT" | "HOST[:PORT]" => describe_mistyped_ip(text),
        // In Go programs such as Consul, `:PORT` stands for all interfaces.
        "IP:PORT" => parse_port_only(text).map(|port| {
            format!(
                "{text} listens on loopback only; write 127.0.0.1:{port} if that is intended, or use an IP \
                 address of this machine to serve other machines"
            )
        }),
        "PATTERN" => text.matches(['，', '、', '＊', '／', '“', '‘']).find_map(describe_lookalike),
        // Names and paths may contain any punctuation, but rarely start with a quote or a full-width tilde.
        _ => text.chars().next().filter(|first| "“‘～／".contains(*first)).and_then(describe_lookalike_char),
    })
}

/// Explains why a node name is invalid: it is too long, or has forbidden characters. Returns `None` if
/// neither is the case.
///
/// Up to five forbidden characters are listed, because some are invisible or look like allowed ones.
pub(super) fn describe_invalid_node_name(name: &str) -> Option<String> {
    let len = name.chars().count();
    if len > 64 {
        return Some(format!("the name is {len} characters long, but the limit is 64"));
    }
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let invalid_chars: Vec<char> = name.chars().filter(|c| !is_name_char(*c)).collect();
    let mut char_list = String::new();
    for c in invalid_chars.iter().take(5) {
        let _ = write!(char_list, "{}{c:?}", if char_list.is_empty() { "" } else { ", " });
    }
    (!invalid_chars.is_empty()).then(|| format!("a node name cannot contain {char_list}"))
}
