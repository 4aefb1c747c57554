//! Converts a Consul configuration file from HCL 1 to the JSON that Consul treats as equivalent.
//!
//! The maintained crates parse HCL 2, which forbids repeated keys and has other literals. This parser is a little
//! more lenient than Consul's, for example about commas and unquoted durations.

mod tokens;

use serde_json::{Map, Value};

use self::tokens::{Token, Tokenizer};
use super::{INTEGER_KEYS, is_one_of};
use crate::warnings::Warnings;

/// The deepest nesting that is parsed. The parser is recursive, and real files need about six levels.
const MAX_DEPTH: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Syntax {
    Hcl,
    /// JSON in an HCL file, where repeated keys add up as they do in HCL.
    JsonAsHcl,
    Json,
}

/// Parses `text`. The error is a message with a line number.
pub(super) fn to_json(text: &str) -> Result<(Value, Warnings), String> {
    let text = text.replace("\r\n", "\n");
    let is_json = text.trim_start().starts_with('{');
    parse(&text, if is_json { Syntax::JsonAsHcl } else { Syntax::Hcl })
}

/// Returns a warning for each key that replaces an earlier one in the JSON object `text`.
pub(super) fn repeated_json_keys(text: &str) -> Warnings {
    parse(text, Syntax::Json).map(|(_, warnings)| warnings).unwrap_or_default()
}

fn parse(text: &str, syntax: Syntax) -> Result<(Value, Warnings), String> {
    let tokens = Tokenizer::new(text, syntax == Syntax::Hcl);
    let mut parser = Parser { tokens, syntax, warnings: Warnings::default() };
    let document = if parser.is_json() {
        let first = parser.tokens.next_token()?;
        parser.parse_value(first, "", 0)?
    } else {
        parser.parse_object(&Token::End, 0)?
    };
    if parser.next_after_commas()? != Token::End {
        return Err(parser.expected("the end of the file"));
    }
    if let Some(line) = parser.tokens.swallowing_comment_line {
        parser.warnings.push(format!(
            "ignoring the text after the comment at line {line}, as Consul does, because a bare CR does not end a \
             comment: save the file with LF or CRLF line ends"
        ));
    }
    Ok((document, parser.warnings))
}

struct Parser<'a> {
    tokens: Tokenizer<'a>,
    syntax: Syntax,
    warnings: Warnings,
}

impl<'a> Parser<'a> {
    fn is_json(&self) -> bool {
        matches!(self.syntax, Syntax::Json | Syntax::JsonAsHcl)
    }

    fn expected(&self, what: &str) -> String {
        format!("expected {what} at line {}", self.tokens.line())
    }

    fn next_after_commas(&mut self) -> Result<Token<'a>, String> {
        loop {
            let token = self.tokens.next_token()?;
            if token != Token::Symbol(',') {
                return Ok(token);
            }
        }
    }

    fn descend(&self, depth: usize) -> Result<usize, String> {
        if depth == MAX_DEPTH {
            return Err(format!("more than {MAX_DEPTH} levels of nesting at line {}", self.tokens.line()));
        }
        Ok(depth + 1)
    }

    fn parse_object(&mut self, end: &Token<'_>, depth: usize) -> Result<Value, String> {
        let assignment = Token::Symbol(if self.is_json() { ':' } else { '=' });
        let mut object = Map::new();
        loop {
            let key = match self.next_after_commas()? {
                token if token == *end => return Ok(object.into()),
                Token::Word(key) => key.to_owned(),
                Token::Text(key) => key,
                Token::Symbol(_) => return Err(self.expected("a key")),
                Token::End => return Err(self.expected("`}`")),
            };
            let token = self.next_after_commas()?;
            let value = if token == assignment {
                let first = self.next_after_commas()?;
                self.parse_value(first, &key, depth)?
            } else {
                self.parse_block(token, depth)?
            };
            match object.get_mut(&key) {
                Some(earlier) => self.merge(&key, earlier, value),
                None => _ = object.insert(key, value),
            }
        }
    }

    /// Parses what follows the name of a block. Each label adds one level of nesting.
    fn parse_block(&mut self, first: Token<'a>, depth: usize) -> Result<Value, String> {
        let depth = self.descend(depth)?;
        let label = match first {
            Token::Symbol('{') => return self.parse_object(&Token::Symbol('}'), depth),
            Token::Word(label) => label.to_owned(),
            Token::Text(label) => label,
            Token::Symbol(_) | Token::End => {
                return Err(self.expected(if self.is_json() { "`:`" } else { "`key = value` or a block" }));
            }
        };
        let next = self.next_after_commas()?;
        Ok(Map::from_iter([(label, self.parse_block(next, depth)?)]).into())
    }

    fn parse_value(&mut self, first: Token<'a>, key: &str, depth: usize) -> Result<Value, String> {
        match first {
            Token::Symbol('{') => self.parse_block(first, depth),
            Token::Symbol('[') => self.parse_list(self.descend(depth)?),
            Token::Text(text) => Ok(text.into()),
            Token::Word(word @ ("true" | "false")) => Ok((word == "true").into()),
            Token::Word("null") if self.is_json() => Ok(Value::Null),
            Token::Word(word) if word.starts_with(|c| matches!(c, '0'..='9' | '-' | '.')) => {
                // Anything else stays text, so that the version `1.10` does not become `1.1`.
                let number = parse_prefixed_integer(word).filter(|_| is_one_of(key, INTEGER_KEYS));
                Ok(number.or_else(|| word.parse().ok()).map_or_else(|| word.into(), Value::from))
            }
            Token::Word(word) => {
                Err(format!("invalid value {word} at line {}: put text in double quotes", self.tokens.line()))
            }
            Token::Symbol(_) | Token::End => Err(self.expected("a value")),
        }
    }

    fn parse_list(&mut self, depth: usize) -> Result<Value, String> {
        let mut items = Vec::new();
        let mut needs_comma = false;
        loop {
            let token = self.tokens.next_token()?;
            if token == Token::Symbol(']') {
                return Ok(items.into());
            } else if token == Token::Symbol(',') {
                needs_comma = false;
            } else if needs_comma {
                return Err(self.expected("`,` or `]`"));
            } else {
                items.push(self.parse_value(token, "", depth)?);
                needs_comma = !self.is_json();
            }
        }
    }

    /// Handles a repeated key. In HCL, lists and blocks add up. Any other value replaces the earlier one.
    fn merge(&mut self, key: &str, earlier: &mut Value, value: Value) {
        let is_collection = |value: &Value| value.is_array() || value.is_object();
        if self.syntax != Syntax::Json && is_collection(earlier) && is_collection(&value) {
            let mut items = into_items(earlier.take());
            items.extend(into_items(value));
            *earlier = items.into();
            return;
        }
        if *earlier != value && !self.warnings.is_full() {
            self.warnings.push(format!(
                "ignoring all but the last {key:?} up to line {}, as Consul does: write each key once, and list \
                 several definitions in `services` or `checks`",
                self.tokens.line()
            ));
        }
        *earlier = value;
    }
}

fn into_items(value: Value) -> Vec<Value> {
    if let Value::Array(items) = value { items } else { vec![value] }
}

/// Parses a hexadecimal or octal integer.
fn parse_prefixed_integer(word: &str) -> Option<u64> {
    let digits = word.strip_prefix('0')?;
    let (digits, radix) = digits.strip_prefix(['x', 'X']).map_or((digits, 8), |digits| (digits, 16));
    u64::from_str_radix(digits, radix).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reads_the_layouts_that_consul_accepts() {
        for (text, expected) in [
            ("", json!({})),
            ("# a\n// b\n/* c\n { */", json!({})),
            (r#"service { name = "a" port = 1 }"#, json!({"service": {"name": "a", "port": 1}})),
            (
                "\"service\" = { name = \"a\", \r\n port = -1, }",
                json!({"service": {"name": "a", "port": "-1"}}),
            ),
            ("check {} check { a = true, } check = [{}]", json!({"check": [{}, {"a": true}, {}]})),
            (
                r#"a = [{ header { X-Y = ["1", "2",] } }, {}]"#,
                json!({"a": [{"header": {"X-Y": ["1", "2"]}}, {}]}),
            ),
            (r#"meta { "a/b" = "c" d.e = 1.10 }"#, json!({"meta": {"a/b": "c", "d.e": "1.10"}})),
            (r##"a = "${HOME} %{b} \"#\" \\ 日本""##, json!({"a": "${HOME} %{b} \"#\" \\ 日本"})),
            (
                "a = <<EOF\n \"${x}\"\nEOF\nb = <<-END\n  1\n   2\n  END\n",
                json!({"a": " \"${x}\"\n", "b": "1\n 2\n"}),
            ),
            (r#"audit { sink "file" { a = 1 } }"#, json!({"audit": {"sink": {"file": {"a": 1}}}})),
            (r#" {"a": [1,], "a": [2], "b": "${", "c": null,}"#, json!({"a": [1, 2], "b": "${", "c": null})),
            (r#"ttl { "*" = "5s" } größe = .5"#, json!({"ttl": {"*": "5s"}, "größe": ".5"})),
            (
                "a = [{ b {} b {} }] c = 1 c = 2 d = [1] d = [2]",
                json!({"a": [{"b": [{}, {}]}], "c": 2, "d": [1, 2]}),
            ),
            ("port = 0x1F90 passing = 010 id = 0x1F", json!({"port": 8080, "passing": 8, "id": "0x1F"})),
            (r#"a = "\x41\101\xc3\xa9\u00e9\U0001F600\v""#, json!({"a": "AAéé😀\u{b}"})),
            (r#"a = "${meta["x\n"]}\n""#, json!({"a": "${meta[\"x\\n\"]}\n"})),
            ("a = <<-END\r\n  1\r\n\r\n  END\r\nb = <<X\n1\n X", json!({"a": "1\n\n", "b": "1\n "})),
            // Consul refuses these.
            (r#"s { a = "$" } ,, ttl = 10s b = "\/""#, json!({"s": {"a": "$"}, "ttl": "10s", "b": "/"})),
        ] {
            assert_eq!(to_json(text).map(|(document, _)| document), Ok(expected), "{text}");
        }
    }

    #[test]
    fn errors_name_the_line_or_the_value() {
        for (text, expected) in [
            ("a = 1\nb = “2”", "unexpected '“' at line 2"),
            ("a { b = 1 c = 2 }\n\nd = = 3", "at line 3"),
            ("a {\n b = 1\n", "at line"),
            ("} } a = 1", "at line 1"),
            ("a = web", "invalid value web at line 1: put text in double quotes"),
            ("\na = <<EOF\nb", "the heredoc at line 2 has no end"),
            ("\na = \"${\"", "the string at line 2 has no end"),
            (&format!("a = {}", "[".repeat(100_000)), "more than 64 levels"),
            (&"label ".repeat(100_000), "more than 64 levels"),
        ] {
            let error = to_json(text).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
