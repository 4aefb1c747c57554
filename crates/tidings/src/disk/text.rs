//! Turns the bytes of a file or of a request body into text.

use std::borrow::Cow;

/// Input that is not text in a supported encoding.
#[derive(Debug, thiserror::Error)]
#[error("line {line} is not text in UTF-8, or in UTF-16 with a byte order mark")]
pub struct MalformedText {
    line: usize,
    lossy_text: String,
}

impl MalformedText {
    /// Returns the text with U+FFFD in place of the malformed bytes. This suits formats that are ASCII apart from
    /// their comments, because their parsers refuse that character wherever it matters.
    #[must_use]
    pub fn into_lossy_text<'a>(self) -> Cow<'a, str> {
        self.lossy_text.into()
    }
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, which is what PowerShell's `>` writes. The text does not
/// include the mark.
///
/// # Errors
/// Fails if the bytes are malformed, or if the text has a null character.
pub fn decode_text(bytes: &[u8]) -> Result<Cow<'_, str>, MalformedText> {
    let (text, is_malformed) = decode_lossy(bytes);
    match text.find(|c| c == '\0' || is_malformed && c == char::REPLACEMENT_CHARACTER) {
        None => Ok(text),
        Some(offset) => {
            let line = text[..offset].matches('\n').count() + 1;
            Err(MalformedText { line, lossy_text: text.into_owned() })
        }
    }
}

#[cfg(feature = "utf16")]
fn decode_lossy(bytes: &[u8]) -> (Cow<'_, str>, bool) {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    (text, is_malformed)
}

#[cfg(not(feature = "utf16"))]
fn decode_lossy(bytes: &[u8]) -> (Cow<'_, str>, bool) {
    let text = String::from_utf8_lossy(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes));
    let is_malformed = matches!(text, Cow::Owned(_));
    (text, is_malformed)
}

#[cfg(all(test, feature = "utf16"))]
mod tests {
    use super::*;

    #[test]
    fn decodes_utf8_and_utf16_without_the_mark() {
        let text = "name = \"é😀\u{fffd}\"\r\n";
        let marked = format!("\u{feff}{text}");
        for bytes in [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ] {
            assert_eq!(decode_text(&bytes).unwrap(), text);
        }
    }

    #[test]
    fn error_names_the_first_malformed_line() {
        let latin1 = b"a\n# \xe9\n\xe9";
        let unmarked_utf16 = b"a\0\n\0";
        let lone_surrogate = b"\xff\xfe\n\0\n\0\0\xd8";
        let odd_length = b"\xfe\xff\0a\0";
        for (bytes, line) in [(&latin1[..], 2), (unmarked_utf16, 1), (lone_surrogate, 3), (odd_length, 1)] {
            assert_eq!(decode_text(bytes).unwrap_err().line, line, "{bytes:?}");
        }
        assert_eq!(decode_text(latin1).unwrap_err().into_lossy_text(), "a\n# \u{fffd}\n\u{fffd}");
    }
}
