//! Parses a YAML document, with its aliases and merge keys.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use granit_parser::{Event, Options, Parser, ScalarStyle, StrInput, Tag};

use super::Fault;
use super::document::{Content, Entry, MAX_DEPTH, MAX_VALUES, Node, null, too_deep, too_many_values};

struct Loader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    anchors: HashMap<usize, Rc<Node>>,
    /// The number of entries that merge keys have copied.
    merged_count: usize,
}

pub(super) fn parse(text: &str) -> Result<Option<Rc<Node>>, Fault> {
    let mut options = Options::default();
    options.block_scalar_eof_without_line_feed = true;
    let mut loader = Loader {
        parser: Parser::new_from_str_with_options(text, options),
        anchors: HashMap::new(),
        merged_count: 0,
    };
    let mut root = None;
    loop {
        let (event, line) = loader.next()?;
        if let Event::StreamEnd { .. } = event {
            return Ok(root);
        }
        if let Event::DocumentStart { .. } = event {
            if root.is_some() {
                return Err(Fault::new(
                    "a second document begins",
                    "put each document into a file of its own",
                )
                .at(line));
            }
            let first = loader.next()?;
            root = Some(loader.load(first, 0)?);
        }
    }
}

impl<'a> Loader<'a> {
    /// Returns the next event with its line.
    fn next(&mut self) -> Result<(Event<'a>, usize), Fault> {
        match self.parser.next_event() {
            Some(Ok((event, span))) => Ok((event, span.start.line())),
            Some(Err(error)) => Err(Fault::syntax(error.marker().line(), error.info())),
            None => Err(Fault::new("it ends early", "correct the syntax")),
        }
    }

    /// Loads the value that begins with `event`.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other event begins a value")]
    fn load(&mut self, (event, line): (Event<'a>, usize), depth: usize) -> Result<Rc<Node>, Fault> {
        if depth > MAX_DEPTH {
            return Err(too_deep(line));
        }
        let (content, anchor) = match event {
            Event::Alias { anchor_id: anchor, .. } => {
                return self
                    .anchors
                    .get(&anchor)
                    .cloned()
                    .ok_or_else(|| Fault::syntax(line, "a value contains itself"));
            }
            Event::Scalar { value: text, style, anchor_id: anchor, tag, .. } => {
                let is_bare = read_tag(tag.as_deref(), line)? != Some("str")
                    && matches!(style, ScalarStyle::Plain { .. });
                if is_bare && matches!(&*text, "" | "~" | "null" | "Null" | "NULL") {
                    return Err(null(line));
                }
                (if is_bare { Content::Bare(text.into()) } else { Content::Quoted(text.into()) }, anchor)
            }
            Event::SequenceStart { anchor_id: anchor, tag, .. } => {
                read_tag(tag.as_deref(), line)?;
                let mut items = Vec::new();
                while let Some(first) =
                    Some(self.next()?).filter(|(event, _)| !matches!(event, Event::SequenceEnd { .. }))
                {
                    items.push(self.load(first, depth + 1)?);
                }
                (Content::List(items), anchor)
            }
            Event::MappingStart { anchor_id: anchor, tag, .. } => {
                read_tag(tag.as_deref(), line)?;
                (Content::Table(self.load_entries(depth)?), anchor)
            }
            _ => return Err(Fault::syntax(line, "a value is missing")),
        };
        let node = Node::new(line, content)?;
        self.anchors.insert(anchor, Rc::clone(&node));
        Ok(node)
    }

    fn load_entries(&mut self, depth: usize) -> Result<Vec<Entry>, Fault> {
        let mut entries = Vec::new();
        let mut merged = None;
        while let Some(first) =
            Some(self.next()?).filter(|(event, _)| !matches!(event, Event::MappingEnd { .. }))
        {
            let line = first.1;
            let name = self.load(first, depth + 1)?;
            let first = self.next()?;
            // An empty value has the position of whatever follows it.
            let is_empty = matches!(&first.0, Event::Scalar { value, .. } if matches!(&**value, "" | "~"));
            let value = self.load((first.0, if is_empty { line } else { first.1 }), depth + 1)?;
            match &name.content {
                Content::Bare(name) if name == "<<" => {
                    if merged.replace((value, line)).is_some() {
                        return Err(Fault::duplicate(name).at(line));
                    }
                }
                Content::Bare(name) | Content::Quoted(name) => {
                    entries.push(Entry { name: name.as_str().into(), line, value });
                }
                Content::List(_) | Content::Table(_) => {
                    return Err(Fault::syntax(line, "a name must be text"));
                }
            }
        }
        if let Some((sources, line)) = merged {
            self.merge(&mut entries, &sources, line)?;
        }
        Ok(entries)
    }

    /// Adds the entries of the table or the tables in `sources`. The first entry of each name wins.
    fn merge(&mut self, entries: &mut Vec<Entry>, sources: &Rc<Node>, line: usize) -> Result<(), Fault> {
        let mut names = HashSet::<_>::from_iter(entries.iter().map(|entry| Rc::clone(&entry.name)));
        let tables =
            if let Content::List(tables) = &sources.content { tables } else { std::slice::from_ref(sources) };
        for table in tables {
            let Content::Table(inherited) = &table.content else {
                return Err(Fault::syntax(line, "`<<` needs a table, or a list of tables"));
            };
            self.merged_count += inherited.len() + 1;
            if self.merged_count > MAX_VALUES {
                return Err(too_many_values(line));
            }
            entries.extend(inherited.iter().filter(|entry| names.insert(Rc::clone(&entry.name))).cloned());
        }
        Ok(())
    }
}

/// Returns the name of a standard tag. Any other stands for a value that only its own program can work out.
fn read_tag(tag: Option<&Tag>, line: usize) -> Result<Option<&str>, Fault> {
    const KEEP_TEXT: [&str; 7] = ["str", "int", "float", "bool", "timestamp", "seq", "map"];
    let Some(tag) = tag else { return Ok(None) };
    if tag.is_yaml_core_schema() && KEEP_TEXT.contains(&tag.suffix()) {
        return Ok(Some(tag.suffix()));
    }
    let fix = "write the value itself, or put the text in quotes if it begins with `!`";
    Err(Fault::new(format!("the meaning of the tag !{} is unknown", tag.suffix()), fix).at(line))
}
