//! Parses a TOML document.

use std::rc::Rc;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::Fault;
use super::document::{Content, Entry, Lines, Node};

pub(super) fn parse(text: &str) -> Result<Option<Rc<Node>>, Fault> {
    let lines = Lines::new(text);
    let root = DeTable::parse(text).map_err(|error| {
        Fault::syntax(lines.of(error.span().map_or(0, |span| span.start)), error.message())
    })?;
    Node::new(1, convert_table(root.get_ref(), text, &lines)?).map(Some)
}

fn convert(value: &Spanned<DeValue<'_>>, text: &str, lines: &Lines) -> Result<Rc<Node>, Fault> {
    let content = match value.get_ref() {
        DeValue::String(string) => Content::Quoted(string.to_string()),
        DeValue::Integer(_) | DeValue::Float(_) | DeValue::Boolean(_) | DeValue::Datetime(_) => {
            Content::Bare(text[value.span()].to_owned())
        }
        DeValue::Array(items) => {
            Content::List(items.iter().map(|item| convert(item, text, lines)).collect::<Result<_, _>>()?)
        }
        DeValue::Table(table) => convert_table(table, text, lines)?,
    };
    Node::new(lines.of(value.span().start), content)
}

fn convert_table(table: &DeTable<'_>, text: &str, lines: &Lines) -> Result<Content, Fault> {
    let mut fields = Vec::from_iter(table);
    fields.sort_by_key(|(name, _)| name.span().start);
    let mut entries = Vec::new();
    for (name, value) in fields {
        let line = lines.of(name.span().start);
        entries.push(Entry {
            name: name.get_ref().as_ref().into(),
            line,
            value: convert(value, text, lines)?,
        });
    }
    Ok(Content::Table(entries))
}
