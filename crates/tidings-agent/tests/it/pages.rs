//! Finds the examples on the pages of the documentation, and where each of them is typed.

use std::path::{Path, PathBuf};

use crate::machines::MACHINES;

/// A block of code.
pub(crate) struct Example {
    /// Its language.
    pub(crate) kind: String,
    pub(crate) text: String,
    /// The machines that the paragraph above it names with "on", or else those of the example before.
    pub(crate) machines: Vec<&'static str>,
}

/// A command, and what it prints.
pub(crate) struct Command {
    pub(crate) text: String,
    pub(crate) output: String,
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The README and the pages in `docs/`, without translations. `reference.rs` checks that those have the same examples.
pub(crate) fn all() -> Vec<String> {
    let files = std::fs::read_dir(root().join("docs")).expect("the folder is there");
    let names = files.map(|file| format!("docs/{}", file.expect("it can be read").file_name().display()));
    let is_page = |name: &String| name.ends_with(".md") && !name.ends_with(".zh-CN.md");
    names.filter(is_page).chain(["README.md".to_owned()]).collect()
}

pub(crate) fn read(page: &str) -> String {
    std::fs::read_to_string(root().join(page)).unwrap_or_else(|error| panic!("{page}: {error}"))
}

pub(crate) fn is_rust(kind: &str) -> bool {
    kind.split(',').next() == Some("rust")
}

/// The examples of a page, in its order.
pub(crate) fn examples(page: &str) -> Vec<Example> {
    let parts: Vec<_> = page.split("\n```").collect();
    let mut machines = vec![MACHINES[0]];
    let example = |pair: &[&str]| {
        let above = pair[0].trim_end().rsplit("\n\n").next().unwrap_or_default().to_lowercase();
        let is_all = above.contains("on each machine");
        let named = MACHINES.into_iter().filter(|name| is_all || above.contains(&format!("on {name}")));
        let named: Vec<_> = named.collect();
        if !named.is_empty() {
            machines = named;
        }
        let (kind, text) = pair[1].split_once('\n').expect("a block has lines");
        Example { kind: kind.to_owned(), text: format!("{text}\n"), machines: machines.clone() }
    };
    parts.chunks_exact(2).map(example).collect()
}

/// The commands of a console, each with the lines below it. One that ends with `\` goes on in the next line.
pub(crate) fn commands(console: &str) -> Vec<Command> {
    let mut all = Vec::<Command>::new();
    for line in console.lines() {
        let typed = line.strip_prefix("$ ").or_else(|| line.strip_prefix("# "));
        match (typed, all.last_mut()) {
            (Some(text), _) => all.push(Command { text: text.to_owned(), output: String::new() }),
            (None, Some(last)) if last.text.ends_with('\\') => last.text += &format!("\n{line}"),
            (None, last) => last.expect("a command comes first").output += &format!("{line}\n"),
        }
    }
    all
}
