//! Parses an import as it arrives, so that memory holds its keys but never its whole text.
//!
//! `serde_json` can read incrementally only a byte at a time, from a blocking source. So this module finds where each
//! key's object ends, and passes one object at a time.

use std::collections::BTreeMap;

use encoding_rs::{Decoder, DecoderResult};
use serde::de::IgnoredAny;
use tidings::internal::shared::PackedKeys;
use tidings::shared::SharedRecord;

use super::{Collector, ConsulEntry, ImportError, MAX_SHOWN_NAME_LEN};
use crate::bodies::shared_keys::SharedImportBody;

/// More than any value takes in JSON. The parser copies a misplaced string into its error, at six times the size.
const MAX_STRING_BYTES: usize = 8 * SharedRecord::MAX_VALUE_LEN;
/// The limit on the text of one key, together with all that is outside of keys.
const MAX_KEPT_BYTES: usize = 4 * MAX_STRING_BYTES;

/// The keys' objects, as the outline has them.
type EmptyObjects = Vec<BTreeMap<String, IgnoredAny>>;

/// Turns the bytes of an export into keys.
pub struct Parser {
    decoder: Decoder,
    /// The text before `pending`, in which only the line breaks remain of each key's object.
    outline: String,
    pending: String,
    /// The position in `pending` up to which brackets are counted. It is never within a string.
    scanned_len: usize,
    depth: usize,
    first_bracket: Option<u8>,
    collector: Collector,
}

impl Default for Parser {
    fn default() -> Self {
        Self {
            decoder: encoding_rs::UTF_8.new_decoder(),
            outline: String::new(),
            pending: String::new(),
            scanned_len: 0,
            depth: 0,
            first_bracket: None,
            collector: Collector::default(),
        }
    }
}

impl Parser {
    /// How much to [push](Self::push) at a time. That takes about a millisecond. Each push searches an unfinished
    /// string again, so much smaller ones would be slow.
    pub const CHUNK_LEN: usize = 256 << 10;

    /// Takes in the next `bytes`, and fails as soon as the import is malformed or too large.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), ImportError> {
        self.decode(bytes, false)?;
        let text = std::mem::take(&mut self.pending);
        let consumed_len = self.scan(&text)?;
        self.pending = text;
        self.pending.drain(..consumed_len);
        self.scanned_len -= consumed_len;
        if self.outline.len() + self.pending.len() > MAX_KEPT_BYTES {
            self.outline.push_str(&self.pending);
            return Err(self.outline_error_or("it has megabytes of text that are no key".to_owned()));
        }
        Ok(())
    }

    /// Returns the keys. This takes time if there are many.
    pub fn finish(mut self) -> Result<PackedKeys, ImportError> {
        self.decode(b"", true)?;
        self.outline.push_str(&self.pending);
        self.parse_outline().map_err(|error| ImportError::Malformed(describe(&error, 1)))?;
        self.collector.finish()
    }

    fn decode(&mut self, bytes: &[u8], is_last: bool) -> Result<(), ImportError> {
        let start = self.pending.len();
        self.pending
            .reserve(self.decoder.max_utf8_buffer_length_without_replacement(bytes.len()).unwrap_or(0));
        let (result, _) =
            self.decoder.decode_to_string_without_replacement(bytes, &mut self.pending, is_last);
        match self.pending[start..].find('\0') {
            Some(offset) => {
                Err(ImportError::NotText { line: self.line_after(&self.pending[..start + offset]) })
            }
            None if result == DecoderResult::InputEmpty => Ok(()),
            None => Err(ImportError::NotText { line: self.line_after(&self.pending) }),
        }
    }

    /// Collects the keys that end in `text`, and returns the length of what it has dealt with.
    fn scan(&mut self, text: &str) -> Result<usize, ImportError> {
        let mut consumed_len = 0;
        while let Some(&byte) = text.as_bytes().get(self.scanned_len) {
            let at = self.scanned_len;
            let key_depth = if self.is_list() { 2 } else { 3 };
            match byte {
                b'"' => {
                    let len = string_len(&text[at + 1..]);
                    if len.unwrap_or(text.len() - at) > MAX_STRING_BYTES {
                        return Err(ImportError::HugeString {
                            line: self.line_after(&text[consumed_len..at]),
                        });
                    }
                    let Some(len) = len else { break };
                    self.scanned_len += len + 1;
                }
                b'{' | b'[' => {
                    self.first_bracket.get_or_insert(byte);
                    self.depth += 1;
                    if self.depth == key_depth {
                        self.outline.push_str(&text[consumed_len..at]);
                        consumed_len = at;
                    }
                }
                b'}' | b']' => {
                    if self.depth == key_depth {
                        self.add_key(&text[consumed_len..=at])?;
                        consumed_len = at + 1;
                    }
                    self.depth = self.depth.saturating_sub(1);
                }
                _ => {}
            }
            self.scanned_len += 1;
        }
        Ok(consumed_len)
    }

    /// Returns whether the export is a list, like Consul's, instead of an object with a list.
    fn is_list(&self) -> bool {
        self.first_bracket == Some(b'[')
    }

    fn add_key(&mut self, object: &str) -> Result<(), ImportError> {
        let key = if self.is_list() {
            serde_json::from_str(object).map(|ConsulEntry(key)| key)
        } else {
            serde_json::from_str(object)
        };
        let key = key.map_err(|error| {
            let description = describe(&error, self.line_after(""));
            self.outline_error_or(format!("{description}, in key number {}", self.collector.count + 1))
        })?;
        self.collector.add(key);
        self.outline.push('{');
        self.outline.extend(object.matches('\n'));
        self.outline.push('}');
        self.collector.check_size()
    }

    fn parse_outline(&self) -> serde_json::Result<()> {
        if self.is_list() {
            serde_json::from_str::<EmptyObjects>(&self.outline).map(drop)
        } else {
            serde_json::from_str::<SharedImportBody<EmptyObjects>>(&self.outline).map(drop)
        }
    }

    /// Returns the mistake in the unfinished outline, which comes first, or else `description`.
    fn outline_error_or(&self, description: String) -> ImportError {
        let error = self.parse_outline().err().filter(|error| !error.is_eof());
        ImportError::Malformed(error.map_or(description, |error| describe(&error, 1)))
    }

    /// Returns the number of the line in which `text` ends, if it follows the outline.
    fn line_after(&self, text: &str) -> usize {
        1 + self.outline.matches('\n').count() + text.matches('\n').count()
    }
}

/// Returns the length of `text` up to the quote that ends a string, if there is one.
fn string_len(text: &str) -> Option<usize> {
    let is_unescaped =
        |&at: &usize| text[..at].bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 0;
    text.match_indices('"').map(|(at, _)| at).find(is_unescaped)
}

/// Describes an `error` in a text that begins in `first_line`. Leaves out the string that it may quote, which could be
/// a secret.
fn describe(error: &serde_json::Error, first_line: usize) -> String {
    let message = error.to_string();
    let message = message.rsplit_once(" at line ").map_or(&*message, |(message, _)| message);
    let line = first_line + error.line().saturating_sub(1);
    match message.strip_prefix("invalid type: string").and_then(|rest| rest.rsplit_once(", expected ")) {
        Some((_, expected)) => format!("found a string, expected {expected} at line {line}"),
        None => format!("{} at line {line}", String::from_iter(message.chars().take(MAX_SHOWN_NAME_LEN))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_bytewise(bytes: &[u8]) -> Result<Vec<(String, Vec<u8>)>, String> {
        let mut parser = Parser::default();
        let keys = bytes.chunks(1).try_for_each(|byte| parser.push(byte)).and_then(|()| parser.finish());
        let keys = keys.map_err(|error| error.to_string())?;
        Ok(keys.iter().map(|(name, value, _)| (name.to_owned(), value.to_vec())).collect())
    }

    #[test]
    fn import_may_be_split_anywhere() {
        let text =
            r#"{"hint": "[{", "keys": [{"key": "é}", "value": "\\\"]\\"}, {"key": "😀", "value": ""}]}"#;
        let expected = vec![("é}".to_owned(), br#"\"]\"#.to_vec()), ("😀".to_owned(), Vec::new())];
        let utf16: Vec<_> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            assert_eq!(parse_bytewise(bytes), Ok(expected.clone()));
        }
        for len in 0..text.len() {
            assert!(parse_bytewise(&text.as_bytes()[..len]).is_err(), "{len}");
        }
    }

    #[test]
    fn error_names_the_line_of_the_first_mistake() {
        let key = "{\"key\": \"a\",\n\"value\": \"\"}";
        for (text, expected) in [
            (format!("[{key}\n{key}]"), "expected `,` or `]` at line 3"),
            (format!("[{key},\n{{\n\"key\": 1}}]"), "expected a string at line 4, in key number 2"),
            ("{\"keys\": []}\n[]".to_owned(), "trailing characters at line 2"),
            (format!("[{key},\n\"secret\"]"), "found a string, expected a map at line 3"),
            (format!("[{key}]\n[]"), "trailing characters at line 3"),
            (format!("[{key},\n\0"), "line 3 is not text"),
            (r#"{"folders": [{"prefix": "a/"}]}"#.to_owned(), "unknown field `folders`"),
        ] {
            let error = parse_bytewise(text.as_bytes()).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn import_is_refused_at_its_first_excess_key() {
        let key = format!(r#"{{"key": "a", "value": "{}"}},"#, "x".repeat(SharedRecord::MAX_VALUE_LEN));
        let mut parser = Parser::default();
        parser.push(br#"{"keys": ["#).unwrap();
        let errors = (0..1_000).map(|_| parser.push(key.as_bytes()));
        assert_eq!(errors.take_while(Result::is_ok).count(), 127);
    }
}
