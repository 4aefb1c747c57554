//! Parses user input leniently: quoted strings, text files, paths and lists.
//!
//! Values from flags, environment variables and files often carry quotes, invisible characters or another
//! encoding. The daemon and the client both use these functions, so that they accept the same input.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;
use tidings::internal::{MalformedText, decode_text};
use toml_parser::Source;
use toml_parser::lexer::TokenKind;

use crate::error::{CliError, ExitKind};

/// The maximum size of a file that a flag or a setting names.
const MAX_FILE_BYTES: usize = 16 << 20;
const MAX_TOML_TOKENS: usize = 1_500_000;
/// The maximum number of `[`, `{` and `.` in a TOML file. Each can open a table, which takes about a kilobyte.
const MAX_TOML_TABLES: usize = 100_000;
/// The longest duration, in years. It allows any spelling of "for ever", but cannot make a deadline overflow.
const MAX_DURATION_YEARS: u64 = 10_000;

/// Reads the file at `path`. Fails beyond 16 MiB, because the path may name a device or a pipe that never ends.
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    read_limited(File::open(path)?)
}

/// Reads `input` to its end, with the same limit as [`read_file`].
pub fn read_limited(input: impl io::Read) -> io::Result<Vec<u8>> {
    read_within(input, MAX_FILE_BYTES)
}

/// Reads `input` to its end, or fails beyond `max_bytes`.
pub fn read_within(input: impl io::Read, max_bytes: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if input.take(max_bytes as u64 + 1).read_to_end(&mut bytes)? > max_bytes {
        let message = format!("the file is larger than the limit of {} MiB", max_bytes >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Fails if the TOML `text` from `path` has too many items. Parsing takes up to 500 times the file's size.
pub fn check_toml_size(path: &Path, text: &str) -> Result<(), CliError> {
    let mut table_count = 0;
    for (index, token) in Source::new(text).lex().enumerate() {
        let opens_table = matches!(
            token.kind(),
            TokenKind::LeftSquareBracket | TokenKind::LeftCurlyBracket | TokenKind::Dot
        );
        table_count += usize::from(opens_table);
        if index > MAX_TOML_TOKENS || table_count > MAX_TOML_TABLES {
            let message = format!(
                "{} exceeds the limit of {MAX_TOML_TOKENS} TOML tokens or {MAX_TOML_TABLES} tables and lists",
                path.display()
            );
            return Err(CliError::new(ExitKind::Usage, message, "remove entries from the file"));
        }
    }
    Ok(())
}

/// Reads a PEM file. Malformed text is no error, because the comments in a bundle may have any encoding.
pub fn read_pem_file(path: &Path) -> io::Result<Vec<u8>> {
    let bytes = read_file(path)?;
    Ok(decode_text(&bytes).unwrap_or_else(MalformedText::into_lossy_text).into_owned().into())
}

/// Removes surrounding whitespace, byte order marks and zero-width spaces, and one pair of matching quotes.
pub fn trim_and_unquote(text: &str) -> &str {
    let is_padding = |c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}');
    let text = text.trim_matches(is_padding);
    let unquoted = ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
    unquoted.map_or(text, |inner| inner.trim_matches(is_padding))
}

/// Returns the text of a file that has these `bytes`. The error is a message for the user, with the fix.
pub fn decode_text_file(bytes: Vec<u8>) -> Result<String, String> {
    decode_text(&bytes).map(String::from).map_err(|error| format!("{error}: save the file as UTF-8"))
}

/// Parses a duration such as `500ms` or `1h 30m`. The error is a message for the user.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    match humantime::parse_duration(text) {
        Ok(duration) if duration.as_secs() <= MAX_DURATION_YEARS * 366 * 86_400 => Ok(duration),
        Ok(_) | Err(humantime::DurationError::NumberOverflow) => {
            Err(format!("the duration exceeds the limit of {MAX_DURATION_YEARS} years"))
        }
        Err(error) => Err(error.to_string()),
    }
}

/// Splits a tag of the form `KEY=VALUE`. As in Consul, a tag may also be a single word, which gets an empty
/// value. The error is the fix for a word that only seems to have an equals sign.
pub fn parse_tag(text: &str) -> Result<(String, String), String> {
    if text.contains('＝') && !text.contains('=') {
        return Err("`＝` (U+FF1D) is a full-width character; type `=` instead".to_owned());
    }
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    Ok((key.trim().to_owned(), value.trim().to_owned()))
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

/// Parses a string or an array of strings as a list. Strings are split at commas and line breaks, and empty
/// items are dropped. Returns `None` for any other JSON value.
pub fn parse_list(value: &Value) -> Option<Vec<&str>> {
    let items: Option<Vec<_>> = match value.as_str() {
        Some(list) => Some(vec![list]),
        None => value.as_array()?.iter().map(Value::as_str).collect(),
    };
    let items = items?.into_iter().flat_map(|item| item.split([',', '\n'])).map(str::trim);
    Some(items.filter(|item| !item.is_empty()).collect())
}
