//! Parses a JSON document, which may have comments and trailing commas.

use std::rc::Rc;

use jsonc_parser::ast::Value;
use jsonc_parser::common::Ranged as _;
use jsonc_parser::{CollectOptions, ParseOptions, parse_to_ast};

use super::Fault;
use super::document::{Content, Entry, Lines, Node, null};

pub(super) fn parse(text: &str) -> Result<Option<Rc<Node>>, Fault> {
    // A missing comma is more likely a slip than a dialect, and so is the backslash in "\d", which would vanish.
    let options = ParseOptions {
        allow_missing_commas: false,
        allow_extended_string_escapes: false,
        ..ParseOptions::default()
    };
    let parsed = parse_to_ast(text, &CollectOptions::default(), &options)
        .map_err(|error| Fault::syntax(error.line_display(), error.kind()))?;
    parsed.value.map(|root| convert(root, &Lines::new(text))).transpose()
}

fn convert(value: Value<'_>, lines: &Lines) -> Result<Rc<Node>, Fault> {
    let line = lines.of(value.start());
    let content = match value {
        Value::StringLit(string) => Content::Quoted(string.value.into_owned()),
        Value::NumberLit(number) => Content::Bare(number.value.to_owned()),
        Value::BooleanLit(boolean) => Content::Bare(boolean.value.to_string()),
        Value::NullKeyword(_) => return Err(null(line)),
        Value::Array(array) => Content::List(
            array.elements.into_iter().map(|item| convert(item, lines)).collect::<Result<_, _>>()?,
        ),
        Value::Object(object) => {
            let mut entries = Vec::new();
            for property in object.properties {
                let line = lines.of(property.start());
                entries.push(Entry {
                    name: property.name.as_str().into(),
                    line,
                    value: convert(property.value, lines)?,
                });
            }
            Content::Table(entries)
        }
    };
    Node::new(line, content)
}
