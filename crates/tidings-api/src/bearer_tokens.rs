//! Reads the file with the bearer tokens of the HTTP API.
//!
//! The file has one token, or two during a rotation. The agent accepts either, and the client sends the
//! first.

use std::fmt;
use std::path::Path;

use crate::error::{CliError, ExitKind};
use crate::user_input::{decode_text_file, read_file};

/// A bearer token for the HTTP API. Its `Debug` output hides the secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(String);

/// The maximum number of tokens in a file. Two allow a rotation: the new token, and the old one until no
/// client sends it any more.
const MAX_TOKENS: usize = 2;
/// The minimum length of a token, in characters.
const MIN_TOKEN_LEN: usize = 16;
/// The maximum length of a token, in characters. A token of this length still fits into the request headers.
const MAX_TOKEN_LEN: usize = 4_096;

impl Token {
    /// Returns the secret text of the token, for sending or comparing it.
    pub fn secret(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(…)")
    }
}

/// Reads the tokens in the file at `path`. Fails unless it has one or two valid tokens.
pub fn read_token_file(path: &Path) -> Result<Vec<Token>, CliError> {
    let file_error = |message: String, fix: &str| {
        CliError::new(ExitKind::Failed, format!("the token file {} {message}", path.display()), fix)
    };
    let bytes = read_file(path).map_err(|error| {
        file_error(
            format!("cannot be read: {error}"),
            "check that the path is that of the token file, and that this user can read it",
        )
    })?;
    let text = decode_text_file(bytes)
        .map_err(|reason| file_error(format!("is not a text file: {reason}"), INVALID_TOKEN_FILE_HINT))?;
    parse_tokens(&text).map_err(|reason| file_error(reason, INVALID_TOKEN_FILE_HINT))
}

/// The suggested fix for a file that has no valid token.
const INVALID_TOKEN_FILE_HINT: &str = "put a token of at least 16 random characters in the file, for \
     example with: (umask 077; openssl rand -hex 32 >FILE)";

/// Parses one token per line, skipping blank lines and `#` comments. The error says why the text is not a
/// valid token file, without revealing any part of a token.
fn parse_tokens(text: &str) -> Result<Vec<Token>, String> {
    let is_padding = |c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}');
    let mut tokens = Vec::new();
    for (line_index, line) in text.split('\n').enumerate() {
        let line = line.trim_matches(is_padding);
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let line_error = |reason: &str| Err(format!("is invalid at line {}: {reason}", line_index + 1));
        let (token, rest) = line.split_once(is_padding).unwrap_or((line, "#"));
        if !rest.trim_start_matches(is_padding).starts_with('#') {
            return line_error("the token contains a space");
        }
        if !token.chars().all(|c| c.is_ascii_graphic()) {
            return line_error("a token may contain only printable ASCII characters");
        }
        if !(MIN_TOKEN_LEN..=MAX_TOKEN_LEN).contains(&token.len()) {
            let len = token.len();
            return line_error(&format!(
                "the token has {len} characters, but must have {MIN_TOKEN_LEN} to {MAX_TOKEN_LEN}"
            ));
        }
        tokens.push(Token(token.to_owned()));
    }
    match tokens.len() {
        0 => Err("contains no token".to_owned()),
        count if count > MAX_TOKENS => {
            Err(format!("contains {count} tokens, but at most {MAX_TOKENS} are allowed"))
        }
        _ => Ok(tokens),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST_TOKEN: &str = "0123456789abcdef";
    const SECOND_TOKEN: &str = "fedcba9876543210#=/+";

    fn parse_secrets(text: &str) -> Result<Vec<String>, String> {
        parse_tokens(text).map(|tokens| tokens.iter().map(|token| token.secret().to_owned()).collect())
    }

    #[test]
    fn ignores_comments_blank_lines_and_surrounding_whitespace() {
        for text in [
            format!("{FIRST_TOKEN}\n{SECOND_TOKEN}\n"),
            format!("{FIRST_TOKEN}\r\n{SECOND_TOKEN}"),
            format!("\u{feff}{FIRST_TOKEN}\r\n\r\n  {SECOND_TOKEN}\t \r\n"),
            format!("# the new one\n{FIRST_TOKEN}   # since May\n\n#{FIRST_TOKEN}\n{SECOND_TOKEN} #\n"),
        ] {
            assert_eq!(
                parse_secrets(&text),
                Ok(vec![FIRST_TOKEN.to_owned(), SECOND_TOKEN.to_owned()]),
                "{text:?}"
            );
        }
        assert_eq!(parse_secrets(FIRST_TOKEN), Ok(vec![FIRST_TOKEN.to_owned()]));
    }

    #[test]
    fn errors_name_the_line_without_revealing_the_token() {
        for (text, expected) in [
            (String::new(), "contains no token"),
            ("\n # none\r\n".to_owned(), "contains no token"),
            ("\n0123456789abcde".to_owned(), "line 2: the token has 15 characters, but must have 16 to 4096"),
            ("x".repeat(4_097), "line 1: the token has 4097 characters"),
            (format!("Bearer {FIRST_TOKEN}"), "line 1: the token contains a space"),
            (format!("{FIRST_TOKEN}é"), "line 1: a token may contain only printable ASCII characters"),
            (
                format!("{FIRST_TOKEN}\n{SECOND_TOKEN}\n{FIRST_TOKEN}x"),
                "contains 3 tokens, but at most 2 are allowed",
            ),
        ] {
            let error = parse_secrets(&text).expect_err("the file is invalid");
            assert!(error.contains(expected) && !error.contains(FIRST_TOKEN), "{text:?}: {error}");
        }
    }

    #[test]
    fn debug_output_hides_the_token() {
        assert_eq!(format!("{:?}", parse_tokens(FIRST_TOKEN)), "Ok([Token(…)])");
    }
}
