//! Extracts the code examples from the documentation's pages, and determines on which machines each one runs.
//! `docs_examples.rs` runs them.

use std::path::{Path, PathBuf};

use crate::manual::simulated_machines::MACHINE_NAMES;

/// A fenced code block of a documentation page.
pub(crate) struct DocCodeBlock {
    /// The block's info string, for example `console` or `toml`.
    pub(crate) language: String,
    pub(crate) text: String,
    /// The machines on which the example runs, as named in the paragraph before it ("On api-2:"). If that
    /// paragraph names none, the machines of the previous example apply.
    pub(crate) machines: Vec<&'static str>,
}

/// A command of a `console` block, with the output that the page shows for it.
pub(crate) struct ConsoleCommand {
    pub(crate) text: String,
    pub(crate) expected_output: String,
}

fn repository_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the paths of the README and the pages in `docs/`, without translations. `cli_reference_tests.rs`
/// checks that translations have the same examples.
pub(crate) fn all_doc_page_paths() -> Vec<String> {
    let files = std::fs::read_dir(repository_root().join("docs")).expect("the folder is there");
    let names = files.map(|file| format!("docs/{}", file.expect("it can be read").file_name().display()));
    let is_page = |name: &String| name.ends_with(".md") && !name.ends_with(".zh-CN.md");
    names.filter(is_page).chain(["README.md".to_owned()]).collect()
}

pub(crate) fn read_page(page: &str) -> String {
    std::fs::read_to_string(repository_root().join(page)).unwrap_or_else(|error| panic!("{page}: {error}"))
}

pub(crate) fn is_rust(language: &str) -> bool {
    language.split(',').next() == Some("rust")
}

/// Removes the indentation of the code blocks that are inside a list.
fn dedent_code_blocks(markdown: &str) -> String {
    let mut open_fence_indent = None;
    let mut dedented = String::new();
    for line in markdown.split_inclusive('\n') {
        let fence_indent =
            line.split_once("```").map(|(indent, _)| indent).filter(|text| text.trim().is_empty());
        let indent = open_fence_indent.or(fence_indent).unwrap_or_default();
        dedented.push_str(line.strip_prefix(indent).unwrap_or(line));
        if fence_indent.is_some() {
            open_fence_indent = open_fence_indent.xor(fence_indent);
        }
    }
    dedented
}

/// Returns the examples of a Markdown page, in order.
pub(crate) fn parse_examples(markdown: &str) -> Vec<DocCodeBlock> {
    let markdown = dedent_code_blocks(markdown);
    let parts: Vec<_> = markdown.split("\n```").collect();
    let mut machines = vec![MACHINE_NAMES[0]];
    let parse_example = |prose_and_block: &[&str]| {
        let paragraph_above =
            prose_and_block[0].trim_end().rsplit("\n\n").next().unwrap_or_default().to_lowercase();
        let is_for_all_machines = paragraph_above.contains("on each machine");
        let named_machines = MACHINE_NAMES
            .into_iter()
            .filter(|name| is_for_all_machines || paragraph_above.contains(&format!("on {name}")));
        let named_machines: Vec<_> = named_machines.collect();
        if !named_machines.is_empty() {
            machines = named_machines;
        }
        let (language, text) = prose_and_block[1].split_once('\n').expect("a block has lines");
        DocCodeBlock { language: language.to_owned(), text: format!("{text}\n"), machines: machines.clone() }
    };
    parts.chunks_exact(2).map(parse_example).collect()
}

/// Splits a `console` block into commands and their output. A command that ends with `\` continues on the
/// next line.
pub(crate) fn parse_commands(console: &str) -> Vec<ConsoleCommand> {
    let mut commands = Vec::<ConsoleCommand>::new();
    for line in console.lines() {
        let command_text = line.strip_prefix("$ ").or_else(|| line.strip_prefix("# "));
        match (command_text, commands.last_mut()) {
            (Some(text), _) => {
                commands.push(ConsoleCommand { text: text.to_owned(), expected_output: String::new() });
            }
            (None, Some(last)) if last.text.ends_with('\\') => last.text += &format!("\n{line}"),
            (None, last) => last.expect("a command comes first").expected_output += &format!("{line}\n"),
        }
    }
    commands
}
