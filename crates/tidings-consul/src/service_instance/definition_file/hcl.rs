//! Converts a Consul configuration file from HCL to the JSON that Consul treats as equivalent.
//!
//! Consul reads version 1 of HCL, whereas the parser implements version 2, which is stricter about layout and
//! gives `${` a meaning. The text is therefore rewritten token by token before it is parsed.

use std::sync::LazyLock;

use hcl_edit::expr::Expression;
use hcl_edit::structure::{Body, Structure};
use regex_lite::Regex;
use serde_json::{Map, Value};

/// The deepest nesting that is parsed. The parser is recursive, and real files need about six levels.
const MAX_DEPTH: usize = 24;
/// The blocks whose keys are chosen by the user, and therefore need not be identifiers.
const FREE_FORM_BLOCKS: [&str; 3] = ["header", "meta", "node_meta"];

/// Matches one token of HCL 1, or the space or comment before one.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"^(?:(?<skip>\s+|(?:#|//)[^\n]*|/\*(?s:.*?)\*/)|<<-?(?<heredoc>\w+)\r?\n|"(?:[^"\\\n]|\\.)*"|-?\w[\w.+-]*|[{}\[\]=,])"#;
    Regex::new(pattern).expect("the pattern is valid")
});

/// A token in the syntax of HCL 2, with the number of the line on which it was written.
struct Token {
    text: String,
    line: usize,
}

/// What an open bracket contains.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Block,
    Object,
    List,
}

/// Parses `text`. The error is a message with a line number.
pub(super) fn to_json(text: &str) -> Result<Value, String> {
    let (rewritten, source_lines) = rewrite(&tokenize(text)?)?;
    let body = hcl_edit::parser::parse_body(&rewritten).map_err(|error| {
        let line = source_lines.get(error.location().line() - 1).or(source_lines.last());
        format!("{} at line {}", error.message(), line.unwrap_or(&1))
    })?;
    body_to_json(&body)
}

fn tokenize(mut text: &str) -> Result<Vec<Token>, String> {
    let mut tokens = Vec::new();
    let mut line = 1;
    while let Some(first) = text.chars().next() {
        let token = TOKEN.captures(text).ok_or_else(|| format!("unexpected {first:?} at line {line}"))?;
        let mut len = token[0].len();
        if let Some(marker) = token.name("heredoc") {
            let (content, content_len) = read_heredoc(&text[len..], marker.as_str(), text.starts_with("<<-"))
                .ok_or_else(|| format!("the heredoc at line {line} has no end"))?;
            len += content_len;
            tokens.push(Token { text: escape_templates(&Value::from(content).to_string()), line });
        } else if matches!(first, '0'..='9' | '-') && token[0].parse::<u64>().is_err() {
            // The version `1.10` must not become `1.1`, and `-` must not become an operator.
            tokens.push(Token { text: format!("\"{}\"", &token[0]), line });
        } else if token.name("skip").is_none() {
            tokens.push(Token { text: escape_templates(&token[0]), line });
        }
        line += text[..len].matches('\n').count();
        text = &text[len..];
    }
    Ok(tokens)
}

/// Returns the content of a heredoc that starts `text`, and its length including the closing `marker`.
fn read_heredoc(text: &str, marker: &str, is_indented: bool) -> Option<(String, usize)> {
    let lines: Vec<_> = text.split_inclusive('\n').take_while(|line| line.trim() != marker).collect();
    let len: usize = lines.iter().map(|line| line.len()).sum();
    let marker_offset = text[len..].find(marker)?;
    let indent = if is_indented { &text[len..len + marker_offset] } else { "" };
    let content = lines.iter().map(|line| line.strip_prefix(indent).unwrap_or(line)).collect();
    Some((content, len + marker_offset + marker.len()))
}

/// Escapes the characters that start a template in HCL 2, because Consul takes them literally.
fn escape_templates(token: &str) -> String {
    token.replace('$', "\\u0024").replace('%', "\\u0025")
}

/// Writes `tokens` with one item on each line. Returns the text, and the original number of each line.
fn rewrite(tokens: &[Token]) -> Result<(String, Vec<usize>), String> {
    let mut text = String::new();
    let mut source_lines = vec![1];
    let mut scopes = vec![Scope::Block];
    let mut previous = "";
    let mut is_after_item = false;
    for Token { text: token, line } in tokens {
        let scope = scopes.last().copied().unwrap_or(Scope::Block);
        if token == "," && scope != Scope::List {
            continue;
        }
        if (is_after_item && scope != Scope::List) || ["{", "[", ","].contains(&previous) {
            text.push('\n');
            source_lines.push(*line);
        }
        is_after_item = previous == "=";
        match token.as_str() {
            "{" | "[" => {
                let is_value = scope == Scope::List || previous == "=";
                let is_object = is_value || scope == Scope::Object || FREE_FORM_BLOCKS.contains(&previous);
                if token == "{" && is_object && !is_value {
                    text.push_str(" =");
                }
                let inner = if is_object { Scope::Object } else { Scope::Block };
                scopes.push(if token == "[" { Scope::List } else { inner });
                is_after_item = false;
            }
            "}" | "]" => is_after_item = scopes.pop().is_some(),
            _ => {}
        }
        if scopes.len() > MAX_DEPTH {
            return Err(format!("more than {MAX_DEPTH} levels of brackets at line {line}"));
        }
        // HCL 1 allows quotes around any key, and dots in a key without quotes.
        let is_key = text.is_empty() || text.ends_with('\n');
        text.push(' ');
        match scope {
            Scope::Block if is_key => text.push_str(token.trim_matches('"')),
            Scope::Object if is_key && token.starts_with(char::is_alphanumeric) => {
                text.extend(["\"", token, "\""]);
            }
            Scope::Block | Scope::Object | Scope::List => text.push_str(token),
        }
        previous = token;
    }
    Ok((text + "\n", source_lines))
}

/// Converts a body to an object. A block that appears more than once becomes a list.
fn body_to_json(body: &Body) -> Result<Value, String> {
    let mut object = Map::new();
    for structure in body {
        let (key, value) = match structure {
            Structure::Attribute(attribute) => {
                (attribute.key.as_str(), expression_to_json(&attribute.value)?)
            }
            Structure::Block(block) => {
                let mut value = body_to_json(&block.body)?;
                for label in block.labels.iter().rev() {
                    value = Map::from_iter([(label.as_str().to_owned(), value)]).into();
                }
                (block.ident.as_str(), value)
            }
        };
        let value = match object.remove(key) {
            Some(earlier) => [earlier, value].into_iter().flat_map(into_items).collect(),
            None => value,
        };
        object.insert(key.to_owned(), value);
    }
    Ok(object.into())
}

fn into_items(value: Value) -> Vec<Value> {
    if let Value::Array(items) = value { items } else { vec![value] }
}

fn expression_to_json(expression: &Expression) -> Result<Value, String> {
    let invalid_value =
        || format!("invalid value {}: put text in double quotes", expression.to_string().trim());
    if let Some(items) = expression.as_array() {
        return items.iter().map(expression_to_json).collect();
    }
    if let Some(entries) = expression.as_object() {
        let mut object = Map::new();
        for (key, value) in entries.iter() {
            let key = key.as_expr().and_then(Expression::as_str).ok_or_else(invalid_value)?;
            object.insert(key.to_owned(), expression_to_json(value.expr())?);
        }
        return Ok(object.into());
    }
    let number = || expression.as_number()?.as_u64().map(Value::from);
    let scalar =
        expression.as_str().map(Value::from).or(expression.as_bool().map(Value::from)).or_else(number);
    scalar.ok_or_else(invalid_value)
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
        ] {
            assert_eq!(to_json(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn errors_name_the_line_or_the_value() {
        for (text, expected) in [
            ("a = 1\nb = “2”", "unexpected '“' at line 2"),
            ("a { b = 1 c = 2 }\n\nd = = 3", "at line 3"),
            ("a {\n b = 1\n", "at line"),
            ("} } a = 1", "at line 1"),
            ("a = web", "invalid value web: put text in double quotes"),
            ("\na = <<EOF\nb", "the heredoc at line 2 has no end"),
            (&format!("a = {}", "[".repeat(100_000)), "more than 24 levels"),
        ] {
            let error = to_json(text).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
