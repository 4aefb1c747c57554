//! The file with the tokens of the API. An agent accepts each of them, and a command sends the first one.

use std::path::Path;
use std::{fmt, fs};

use crate::error::{CliError, ExitKind};
use crate::input::decode_text_file;

/// A token of the API. `{:?}` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(String);

/// How many tokens a file may have: the new one, and the old one until nobody sends it any more.
const MAX_TOKENS: usize = 2;
/// The length of a token in characters. The longest one fits into the head of a request.
const MIN_TOKEN_LEN: usize = 16;
const MAX_TOKEN_LEN: usize = 4_096;

impl Token {
    /// The token itself, to send or to compare.
    pub fn secret(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(…)")
    }
}

/// Reads the tokens in the file `path`: at least one, and two at most.
pub fn read_token_file(path: &Path) -> Result<Vec<Token>, CliError> {
    let refuse = |fact: String, fix: &str| {
        CliError::new(ExitKind::Failed, format!("the token file {} {fact}", path.display()), fix)
    };
    let bytes = fs::read(path).map_err(|error| {
        refuse(format!("can't be read: {error}"), "name a file with a token that this user may read")
    })?;
    let text = decode_text_file(bytes)
        .map_err(|why| refuse(format!("is not text: {why}"), INVALID_TOKEN_FILE_HINT))?;
    parse_tokens(&text).map_err(|fault| refuse(fault, INVALID_TOKEN_FILE_HINT))
}

/// What to do about a file that has no proper token.
const INVALID_TOKEN_FILE_HINT: &str =
    "write a line of 16 or more random characters into it, as by: (umask 077; openssl rand -hex 32 >FILE)";

/// Reads the tokens in a text: one a line, beside empty lines and comments. The error says what is wrong with the file,
/// and shows nothing of a token.
fn parse_tokens(text: &str) -> Result<Vec<Token>, String> {
    let is_around = |c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}');
    let mut tokens = Vec::new();
    for (number, line) in text.split('\n').enumerate() {
        let line = line.trim_matches(is_around);
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let refuse = |fault: &str| Err(format!("is wrong in line {}: {fault}", number + 1));
        let (token, rest) = line.split_once(is_around).unwrap_or((line, "#"));
        if !rest.trim_start_matches(is_around).starts_with('#') {
            return refuse("there is a space in the token");
        }
        if !token.chars().all(|c| c.is_ascii_graphic()) {
            return refuse("a token has only visible ASCII characters");
        }
        if !(MIN_TOKEN_LEN..=MAX_TOKEN_LEN).contains(&token.len()) {
            let len = token.len();
            return refuse(&format!(
                "the token has {len} characters, and has to have {MIN_TOKEN_LEN} to {MAX_TOKEN_LEN}"
            ));
        }
        tokens.push(Token(token.to_owned()));
    }
    match tokens.len() {
        0 => Err("has no token".to_owned()),
        number if number > MAX_TOKENS => {
            Err(format!("has {number} tokens, and at most {MAX_TOKENS} are allowed"))
        }
        _ => Ok(tokens),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "0123456789abcdef";
    const TWO: &str = "fedcba9876543210#=/+";

    fn tokens(text: &str) -> Result<Vec<String>, String> {
        parse_tokens(text).map(|tokens| tokens.iter().map(|token| token.secret().to_owned()).collect())
    }

    #[test]
    fn files_are_read_as_people_save_them() {
        for text in [
            format!("{ONE}\n{TWO}\n"),
            format!("{ONE}\r\n{TWO}"),
            format!("\u{feff}{ONE}\r\n\r\n  {TWO}\t \r\n"),
            format!("# the new one\n{ONE}   # since May\n\n#{ONE}\n{TWO} #\n"),
        ] {
            assert_eq!(tokens(&text), Ok(vec![ONE.to_owned(), TWO.to_owned()]), "{text:?}");
        }
        assert_eq!(tokens(ONE), Ok(vec![ONE.to_owned()]));
    }

    #[test]
    fn what_is_wrong_is_told_with_its_line_and_without_the_token() {
        for (text, fault) in [
            (String::new(), "has no token"),
            ("\n # none\r\n".to_owned(), "has no token"),
            (
                "\n0123456789abcde".to_owned(),
                "line 2: the token has 15 characters, and has to have 16 to 4096",
            ),
            ("x".repeat(4_097), "line 1: the token has 4097 characters"),
            (format!("Bearer {ONE}"), "line 1: there is a space in the token"),
            (format!("{ONE}é"), "line 1: a token has only visible ASCII characters"),
            (format!("{ONE}\n{TWO}\n{ONE}x"), "has 3 tokens, and at most 2 are allowed"),
        ] {
            let said = tokens(&text).expect_err("it is wrong");
            assert!(said.contains(fault) && !said.contains(ONE), "{text:?}: {said}");
        }
    }

    #[test]
    fn a_token_is_not_shown() {
        assert_eq!(format!("{:?}", parse_tokens(ONE)), "Ok([Token(…)])");
    }
}
