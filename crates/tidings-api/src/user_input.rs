//! Parses user input leniently: quoted strings, text files, paths and lists.
//!
//! Values from flags, environment variables and files often carry quotes, invisible characters or another
//! encoding. The daemon and the client both use these functions, so that they accept the same input.

use std::path::PathBuf;

use serde_json::Value;

/// Removes surrounding whitespace, byte order marks and zero-width spaces, and one pair of matching quotes.
pub fn trim_and_unquote(text: &str) -> &str {
    let is_padding = |c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}');
    let text = text.trim_matches(is_padding);
    let unquoted = ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
    unquoted.map_or(text, |inner| inner.trim_matches(is_padding))
}

/// Decodes a text file as UTF-8, or as UTF-16 if it starts with a UTF-16 byte order mark, as some editors and
/// shells write it. The error is a message for the user.
pub fn decode_text_file(bytes: Vec<u8>) -> Result<String, String> {
    let decode_utf16 = |unit_from_bytes: fn([u8; 2]) -> u16| {
        let code_units = bytes[2..]
            .chunks(2)
            .map(|pair| unit_from_bytes([pair[0], pair.get(1).copied().unwrap_or_default()]));
        char::decode_utf16(code_units)
            .collect::<Result<String, _>>()
            .map_err(|_| "the file starts with a UTF-16 byte order mark but is not valid UTF-16".to_owned())
    };
    match bytes.as_slice() {
        [0xff, 0xfe, ..] => return decode_utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => return decode_utf16(u16::from_be_bytes),
        _ if bytes.contains(&0) => {
            return Err(
                "the file is binary, or UTF-16 without a byte order mark: save it as UTF-8".to_owned()
            );
        }
        _ => {}
    }
    String::from_utf8(bytes).map_err(|error| {
        let valid_len = error.utf8_error().valid_up_to();
        let line_number = error.as_bytes()[..valid_len].iter().filter(|byte| **byte == b'\n').count() + 1;
        format!("line {line_number} is not valid UTF-8: save the file as UTF-8")
    })
}

/// Parses a path, expanding a leading `~` to the home directory as a shell does. Returns `None` if `text` is
/// empty, or needs a home directory and there is none.
pub fn parse_path(text: &str) -> Option<PathBuf> {
    let home_dir = || std::env::home_dir().filter(|home_dir| !home_dir.as_os_str().is_empty());
    match text.strip_prefix('~') {
        Some("") => home_dir(),
        Some(rest) if rest.starts_with('/') => Some(home_dir()?.join(rest.trim_start_matches('/'))),
        _ => (!text.is_empty()).then(|| PathBuf::from(text)),
    }
}

/// Parses a string or an array of strings as a list. Strings are split at commas, and empty items are
/// dropped. Returns `None` for any other JSON value.
pub fn parse_list(value: &Value) -> Option<Vec<&str>> {
    let items: Option<Vec<_>> = match value.as_str() {
        Some(list) => Some(list.split(',').collect()),
        None => value.as_array()?.iter().map(Value::as_str).collect(),
    };
    let items = items?.into_iter().flat_map(|item| item.split(',')).map(str::trim);
    Some(items.filter(|item| !item.is_empty()).collect())
}
