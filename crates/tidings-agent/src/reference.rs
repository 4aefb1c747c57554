//! Holds the documentation to the command line: the list of all commands in it comes from the program, and each command in
//! an example can be typed.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use clap::{Arg, Command, CommandFactory as _};

use crate::cli::Cli;

/// Where the list begins in `docs/command-line.md`. It goes on to the end of the page.
const COMMAND_LIST_HEADING: &str = "## All commands\n";

/// The options that `members` has, and with it nearly every command. They stand once.
fn common_option_ids(all: &Command) -> BTreeSet<String> {
    let members = all.find_subcommand("members").expect("there is one");
    members.get_arguments().map(|arg| arg.get_id().to_string()).filter(|id| id != "all").collect()
}

fn format_argument(arg: &Arg) -> String {
    let names = arg.get_value_names().unwrap_or_default();
    let values: Vec<_> = names.iter().map(|name| name.as_str().to_owned()).collect();
    let takes = arg.get_num_args().is_some_and(|number| number.takes_values());
    let value = if takes { values.join(" ") } else { String::new() };
    let flag = match (arg.get_short(), arg.get_long()) {
        (Some(short), Some(long)) => format!("-{short}, --{long} {value}"),
        (None, Some(long)) => format!("--{long} {value}"),
        (Some(short), None) => format!("-{short} {value}"),
        (None, None) if arg.is_required_set() => value,
        (None, None) => format!("[{value}]"),
    };
    flag.trim().to_owned()
}

/// A cell of a table.
fn escape_table_cell(text: &str) -> String {
    text.replace('|', "\\|").replace('\n', " ").replace('<', "&lt;")
}

fn write_command_reference(command: &Command, path: &str, usual: &BTreeSet<String>, page: &mut String) {
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    writeln!(page, "\n### `{path}`\n\n{}.", escape_table_cell(&about)).unwrap();
    // The settings of an agent have a page of their own.
    let settings = path == "tidings agent" || path == "tidings doctor" || path == "tidings config show";
    let is_listed = |arg: &&Arg| {
        let id = arg.get_id().as_str();
        id != "help"
            && id != "version"
            && !usual.contains(id)
            && !arg.is_hide_set()
            && (!settings || id == "output")
    };
    let own: Vec<_> = command.get_arguments().filter(is_listed).collect();
    if settings {
        page.push_str("\nIts options are the [settings](configuration.md).\n");
    } else if !own.is_empty() {
        page.push_str("\n| | default | |\n|---|---|---|\n");
        for arg in own {
            let takes = arg.get_num_args().is_some_and(|number| number.takes_values());
            let default: Vec<_> = arg.get_default_values().iter().map(|one| one.to_string_lossy()).collect();
            let default =
                if takes && !default.is_empty() { format!("`{}`", default.join(" ")) } else { String::new() };
            let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
            writeln!(
                page,
                "| `{}` | {default} | {} |",
                format_argument(arg).replace('|', "\\|"),
                escape_table_cell(&help)
            )
            .unwrap();
        }
    }
    for one in command.get_subcommands().filter(|one| one.get_name() != "help") {
        write_command_reference(one, &format!("{path} {}", one.get_name()), usual, page);
    }
}

fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// To write the list anew: `UPDATE_DOCS=1 cargo test -p tidings-agent reference`.
#[test]
fn the_documentation_lists_all_commands() {
    let mut command = Cli::command();
    command.build();
    let usual = common_option_ids(&command);
    let mut list = format!(
        "{COMMAND_LIST_HEADING}\nCommands that ask an agent also have {}, as above. Every command has `--help`.\n",
        ["`--api`", "`--api-token-file`", "`--api-ca` and `-o`"].join(", ")
    );
    for one in command.get_subcommands().filter(|one| one.get_name() != "help") {
        write_command_reference(one, &format!("tidings {}", one.get_name()), &usual, &mut list);
    }
    let file = workspace_root().join("docs/command-line.md");
    let page = fs::read_to_string(&file).unwrap();
    let start = page.find(COMMAND_LIST_HEADING).unwrap_or(page.len());
    if std::env::var_os("UPDATE_DOCS").is_some() {
        return fs::write(&file, format!("{}{list}", &page[..start])).unwrap();
    }
    assert!(
        page[start..] == list,
        "the list is not today's: UPDATE_DOCS=1 cargo test -p tidings-agent reference"
    );
}

/// The words of a line for a shell, as far as documentation has them, up to a comment.
fn split_shell_words(line: &str) -> Vec<String> {
    let mut all = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    let mut is_word = false;
    for c in line.chars() {
        match (quote, c) {
            (Some(end), _) if c == end => quote = None,
            (None, '"' | '\'') => (quote, is_word) = (Some(c), true),
            (None, '#') if !is_word => return all,
            (None, ' ' | '|' | '&' | ';' | '(' | ')' | '>' | '<') => {
                if std::mem::take(&mut is_word) {
                    all.push(std::mem::take(&mut word));
                }
                if c != ' ' {
                    all.push(c.to_string());
                }
            }
            _ => (is_word, _) = (true, word.push(c)),
        }
    }
    if is_word {
        all.push(word);
    }
    all
}

/// The commands of `tidings` in a line, each as the words that the program gets.
fn extract_tidings_commands(line: &str) -> Vec<Vec<String>> {
    let mut all = Vec::new();
    // A command inside a string counts, too.
    let line = line.replace("$(", " ( ").replace("\"http://", "http://").replace(")/\"", ") /");
    for part in
        split_shell_words(&line).split(|word| ["|", "&", ";", "(", ")", ">", "<"].contains(&word.as_str()))
    {
        if part.first().is_some_and(|word| word == "tidings") {
            all.push(part.to_vec());
        }
    }
    all
}

#[test]
fn each_command_in_the_documentation_can_be_typed() {
    let mut pages: Vec<_> =
        fs::read_dir(workspace_root().join("docs")).unwrap().map(|file| file.unwrap().path()).collect();
    pages.extend(["README.md", "README.zh-CN.md", "CONTRIBUTING.md"].map(|page| workspace_root().join(page)));
    let mut number = 0;
    for page in pages.iter().filter(|page| page.extension().is_some_and(|kind| kind == "md")) {
        let text = fs::read_to_string(page).unwrap();
        let mut is_console = false;
        for line in text.lines() {
            if line.starts_with("```") {
                is_console = line == "```console";
            }
            for words in line
                .strip_prefix("$ ")
                .filter(|_| is_console)
                .map(extract_tidings_commands)
                .unwrap_or_default()
            {
                number += 1;
                if let Err(error) = Cli::command().try_get_matches_from(&words) {
                    panic!("{}: {words:?}\n{error}", page.display());
                }
            }
        }
    }
    assert!(number > 60, "{number} were found");
}

#[test]
fn words_are_found_as_a_shell_finds_them() {
    let typed =
        "curl \"http://$(tidings pick web)/\" >x; tidings set a 'b c' | tidings get @self \"a\"   # shows it";
    assert_eq!(
        extract_tidings_commands(typed),
        [
            vec!["tidings", "pick", "web"],
            vec!["tidings", "set", "a", "b c"],
            vec!["tidings", "get", "@self", "a"]
        ]
    );
}

/// What two translations of a page have in common: headings by level, code, rows of tables, and where links lead.
fn markdown_structure(page: &str) -> Vec<String> {
    let mut all = Vec::new();
    let mut is_code = false;
    for line in page.lines() {
        let is_fence = line.starts_with("```");
        if is_fence || is_code {
            is_code ^= is_fence;
            // Comments are for people.
            all.push(line.split(" # ").next().unwrap_or_default().trim_end().to_owned());
            continue;
        }
        if let Some((level, _)) = line.split_once(' ').filter(|(level, _)| level.starts_with('#')) {
            all.push(level.to_owned());
        }
        if line.starts_with('|') {
            all.push("a row".to_owned());
        }
        let links = line.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0.to_owned()));
        all.extend(links.map(|link| link.split('#').next().unwrap_or_default().replace(".zh-CN", "")));
    }
    all
}

#[test]
fn chinese_pages_have_the_same_sections_examples_and_links() {
    for page in ["README", "docs/how-gossip-works"] {
        let [english, chinese] = [".md", ".zh-CN.md"].map(|suffix| {
            markdown_structure(&fs::read_to_string(workspace_root().join(format!("{page}{suffix}"))).unwrap())
        });
        let difference = english.iter().zip(&chinese).find(|(english, chinese)| english != chinese);
        assert_eq!(difference, None, "{page}");
        assert_eq!(english.len(), chinese.len(), "{page}");
    }
}
