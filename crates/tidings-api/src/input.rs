//! Reads text, lists and paths as people type and save them.

use std::path::PathBuf;

use serde_json::Value;

/// The same for a text.
pub fn trim_and_unquote(text: &str) -> &str {
    let is_around = |c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}');
    let text = text.trim_matches(is_around);
    let quoted = ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
    quoted.map_or(text, |inner| inner.trim_matches(is_around))
}

/// The text of a file, in UTF-8 or, as some editors and shells save it, in UTF-16.
pub fn decode_text_file(bytes: Vec<u8>) -> Result<String, String> {
    let units = |order: fn([u8; 2]) -> u16| {
        let units =
            bytes[2..].chunks(2).map(|pair| order([pair[0], pair.get(1).copied().unwrap_or_default()]));
        char::decode_utf16(units)
            .collect::<Result<String, _>>()
            .map_err(|_| "it is damaged UTF-16".to_owned())
    };
    match bytes.as_slice() {
        [0xff, 0xfe, ..] => return units(u16::from_le_bytes),
        [0xfe, 0xff, ..] => return units(u16::from_be_bytes),
        _ if bytes.contains(&0) => {
            return Err("it is UTF-16 without a mark, or not text: save it as UTF-8".to_owned());
        }
        _ => {}
    }
    String::from_utf8(bytes).map_err(|error| {
        let at = error.utf8_error().valid_up_to();
        let line = error.as_bytes()[..at].iter().filter(|byte| **byte == b'\n').count() + 1;
        format!("line {line} is not UTF-8: save it as UTF-8")
    })
}

/// A path. `~` stands for the home directory, as in a shell.
pub fn parse_path(text: &str) -> Option<PathBuf> {
    let home = || std::env::home_dir().filter(|home| !home.as_os_str().is_empty());
    match text.strip_prefix('~') {
        Some("") => home(),
        Some(rest) if rest.starts_with('/') => Some(home()?.join(rest.trim_start_matches('/'))),
        _ => (!text.is_empty()).then(|| PathBuf::from(text)),
    }
}

/// Reads a list. In a text, commas separate the items. Empty items are left out.
pub fn parse_list(given: &Value) -> Option<Vec<&str>> {
    let items: Option<Vec<_>> = match given.as_str() {
        Some(list) => Some(list.split(',').collect()),
        None => given.as_array()?.iter().map(Value::as_str).collect(),
    };
    let items = items?.into_iter().flat_map(|item| item.split(',')).map(str::trim);
    Some(items.filter(|item| !item.is_empty()).collect())
}
