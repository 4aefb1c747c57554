//! A document in JSON, TOML or YAML, whose tables become folders and whose other values become keys.

use std::collections::HashSet;
use std::rc::Rc;

use serde_json::value::RawValue;
use tidings::shared::SharedRecord;

use super::{Fault, Keys};

pub(super) const MAX_DEPTH: usize = 64;
/// The number of values in a document, once its aliases are expanded.
pub(super) const MAX_VALUES: usize = 1 << 21;

/// A value. Aliases share theirs.
#[derive(Debug)]
pub(super) struct Node {
    pub line: usize,
    pub content: Content,
    depth: usize,
    expanded_len: usize,
}

#[derive(Debug)]
pub(super) enum Content {
    /// A string, without its quotes and escapes.
    Quoted(String),
    /// A number, a date or a word, as its author wrote it.
    Bare(String),
    List(Vec<Rc<Node>>),
    Table(Vec<Entry>),
}

#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub name: Rc<str>,
    pub line: usize,
    pub value: Rc<Node>,
}

/// Finds the line of a position in a text.
pub(super) struct Lines(Vec<usize>);

impl Lines {
    pub(super) fn new(text: &str) -> Self {
        Self(text.match_indices('\n').map(|(offset, _)| offset).collect())
    }

    pub(super) fn of(&self, offset: usize) -> usize {
        self.0.partition_point(|end| *end < offset) + 1
    }
}

impl Node {
    /// Fails if a table has a name twice, or if the value is too deep or too large.
    pub(super) fn new(line: usize, content: Content) -> Result<Rc<Self>, Fault> {
        let mut names = HashSet::new();
        let children = match &content {
            Content::Quoted(_) | Content::Bare(_) => Vec::new(),
            Content::List(items) => items.iter().collect(),
            Content::Table(entries) => {
                if let Some(entry) = entries.iter().find(|entry| !names.insert(&entry.name)) {
                    return Err(Fault::duplicate(&entry.name).at(entry.line));
                }
                entries.iter().map(|entry| &entry.value).collect()
            }
        };
        let depth = 1 + children.iter().map(|child| child.depth).max().unwrap_or(0);
        let expanded_len = children.iter().fold(1_usize, |len, child| len.saturating_add(child.expanded_len));
        if depth > MAX_DEPTH {
            return Err(too_deep(line));
        }
        if expanded_len > MAX_VALUES {
            return Err(too_many_values(line));
        }
        Ok(Rc::new(Self { line, content, depth, expanded_len }))
    }

    fn write_json(&self, json: &mut String) -> Result<(), Fault> {
        match &self.content {
            Content::Bare(text) if is_json_scalar(text) => json.push_str(text),
            Content::Quoted(text) | Content::Bare(text) => write_json_string(text, json),
            Content::List(items) => {
                json.push('[');
                for (index, item) in items.iter().enumerate() {
                    json.extend((index > 0).then_some(','));
                    item.write_json(json)?;
                }
                json.push(']');
            }
            Content::Table(entries) => {
                json.push('{');
                for (index, entry) in entries.iter().enumerate() {
                    json.extend((index > 0).then_some(','));
                    write_json_string(&entry.name, json);
                    json.push(':');
                    entry.value.write_json(json)?;
                }
                json.push('}');
            }
        }
        if json.len() > SharedRecord::MAX_VALUE_LEN {
            return Err(Fault::too_large(format!(
                "a list holds at most {} KiB",
                SharedRecord::MAX_VALUE_LEN >> 10
            )));
        }
        Ok(())
    }
}

pub(super) fn null(line: usize) -> Fault {
    let fix = "write \"\" for an empty value or \"null\" for that word, or remove the entry";
    Fault::new("a null could mean an empty value, or no key", fix).at(line)
}

pub(super) fn too_deep(line: usize) -> Fault {
    Fault::new(format!("the values are nested more than {MAX_DEPTH} deep"), "flatten the document").at(line)
}

pub(super) fn too_many_values(line: usize) -> Fault {
    Fault::too_large(format!("it expands to more than {MAX_VALUES} values")).at(line)
}

/// Adds a key for each scalar and each list in the table `root`.
pub(super) fn add_keys(root: &Node, keys: &mut Keys<'_>) -> Result<(), Fault> {
    let Content::Table(entries) = &root.content else {
        let fix = "give the value a name, or store the file as one key with `tidings shared set KEY - <FILE`";
        return Err(Fault::new("the document is not a table of names and values", fix).at(root.line));
    };
    add_entries(entries, "", keys)
}

fn add_entries(entries: &[Entry], folder: &str, keys: &mut Keys<'_>) -> Result<(), Fault> {
    for Entry { name, line, value } in entries {
        if name.is_empty() || folder.len() + name.len() > SharedRecord::MAX_NAME_LEN {
            return Err(Fault::new("the name is empty, or too long for a key", "rename the entry").at(*line));
        }
        let name = [folder, name].concat();
        let result = match &value.content {
            Content::Quoted(text) | Content::Bare(text) => keys.add(&name, text.as_bytes()),
            Content::List(_) => {
                let mut json = String::new();
                value.write_json(&mut json).and_then(|()| keys.add(&name, json.as_bytes()))
            }
            Content::Table(entries) => add_entries(entries, &(name + "/"), keys),
        };
        result.map_err(|fault| fault.at(*line))?;
    }
    Ok(())
}

/// Returns whether JSON can spell `text` as a number or a Boolean. Anything else, such as `010`, stays text.
fn is_json_scalar(text: &str) -> bool {
    let is_number = text.starts_with(|first: char| first == '-' || first.is_ascii_digit());
    matches!(text, "true" | "false") || is_number && serde_json::from_str::<&RawValue>(text).is_ok()
}

fn write_json_string(text: &str, json: &mut String) {
    json.push_str(&serde_json::to_string(text).expect("text can be serialized"));
}
