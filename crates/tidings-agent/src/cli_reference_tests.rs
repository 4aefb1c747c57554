//! Tests that keep the documentation in step with the command line.
//!
//! The command list in `docs/command-line.md` must match the one generated from clap's definitions, and every
//! `tidings` command in a console example must parse. Chinese pages must have the same structure as the
//! English ones.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use clap::{Arg, Command, CommandFactory as _};

use crate::cli::Cli;

/// The heading at which the generated command list starts in `docs/command-line.md`. The list runs to the end
/// of the page.
const COMMAND_LIST_HEADING: &str = "## All commands\n";

/// Returns the IDs of the options that nearly every command shares, taken from the `tidings members` command.
/// `docs/command-line.md` describes these options once instead of under each command.
fn common_option_ids(root_command: &Command) -> BTreeSet<String> {
    let members = root_command.find_subcommand("members").expect("the `members` command exists");
    members.get_arguments().map(|arg| arg.get_id().to_string()).filter(|id| id != "all").collect()
}

fn format_argument(arg: &Arg) -> String {
    let names = arg.get_value_names().unwrap_or_default();
    let values: Vec<_> = names.iter().map(|name| name.as_str().to_owned()).collect();
    let takes_value = arg.get_num_args().is_some_and(|range| range.takes_values());
    let value = if takes_value { values.join(" ") } else { String::new() };
    let flag = match (arg.get_short(), arg.get_long()) {
        (Some(short), Some(long)) => format!("-{short}, --{long} {value}"),
        (None, Some(long)) => format!("--{long} {value}"),
        (Some(short), None) => format!("-{short} {value}"),
        (None, None) if arg.is_required_set() => value,
        (None, None) => format!("[{value}]"),
    };
    flag.trim().to_owned()
}

/// Escapes text for use in a cell of a Markdown table.
fn escape_table_cell(text: &str) -> String {
    text.replace('|', "\\|").replace('\n', " ").replace('<', "&lt;")
}

fn write_command_reference(
    command: &Command,
    path: &str,
    common_options: &BTreeSet<String>,
    page: &mut String,
) {
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    writeln!(page, "\n### `{path}`\n\n{}.", escape_table_cell(&about)).unwrap();
    // The settings of an agent have a page of their own.
    let takes_agent_settings =
        path == "tidings agent" || path == "tidings doctor" || path == "tidings config show";
    let is_listed = |arg: &&Arg| {
        let id = arg.get_id().as_str();
        id != "help"
            && id != "version"
            && !common_options.contains(id)
            && !arg.is_hide_set()
            && (!takes_agent_settings || id == "output")
    };
    let listed_args: Vec<_> = command.get_arguments().filter(is_listed).collect();
    if takes_agent_settings {
        page.push_str(
            "\nThis command accepts every agent setting as a flag. See [Configuration](configuration.md).\n",
        );
    } else if !listed_args.is_empty() {
        page.push_str("\n| Argument or option | Default | Description |\n|---|---|---|\n");
        for arg in listed_args {
            let takes_value = arg.get_num_args().is_some_and(|range| range.takes_values());
            let default_values: Vec<_> =
                arg.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
            let default_cell = if takes_value && !default_values.is_empty() {
                format!("`{}`", default_values.join(" "))
            } else {
                String::new()
            };
            let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
            writeln!(
                page,
                "| `{}` | {default_cell} | {} |",
                format_argument(arg).replace('|', "\\|"),
                escape_table_cell(&help)
            )
            .unwrap();
        }
    }
    for subcommand in command.get_subcommands().filter(|subcommand| subcommand.get_name() != "help") {
        write_command_reference(
            subcommand,
            &format!("{path} {}", subcommand.get_name()),
            common_options,
            page,
        );
    }
}

fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Checks that the command list in `docs/command-line.md` matches clap's definitions. To regenerate the list,
/// run `UPDATE_DOCS=1 cargo test -p tidings-agent reference`.
#[test]
fn documented_command_list_is_up_to_date() {
    let mut command = Cli::command();
    command.build();
    let common_options = common_option_ids(&command);
    let mut command_list = format!(
        "{COMMAND_LIST_HEADING}\nEvery command accepts `--help`. Commands that connect to an agent also accept {}, which are described above. \
         \"This node\" means the node of the agent that the command connects to.\n",
        ["`--api`", "`--api-token-file`", "`--api-ca` and `-o`"].join(", ")
    );
    for subcommand in command.get_subcommands().filter(|subcommand| subcommand.get_name() != "help") {
        write_command_reference(
            subcommand,
            &format!("tidings {}", subcommand.get_name()),
            &common_options,
            &mut command_list,
        );
    }
    let page_path = workspace_root().join("docs/command-line.md");
    let page = fs::read_to_string(&page_path).unwrap();
    let list_start = page.find(COMMAND_LIST_HEADING).unwrap_or(page.len());
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&page_path, format!("{}{command_list}", &page[..list_start])).unwrap();
        return;
    }
    assert!(
        page[list_start..] == command_list,
        "the command list is out of date; run UPDATE_DOCS=1 cargo test -p tidings-agent reference"
    );
}

/// Splits a shell line into words and operators, stopping at a comment. Supports only the shell syntax that
/// the documentation uses.
fn split_shell_words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    let mut is_in_word = false;
    for character in line.chars() {
        match (quote, character) {
            (Some(open_quote), _) if character == open_quote => quote = None,
            (None, '"' | '\'') => {
                quote = Some(character);
                is_in_word = true;
            }
            (None, '#') if !is_in_word => return words,
            (None, ' ' | '|' | '&' | ';' | '(' | ')' | '>' | '<') => {
                if std::mem::take(&mut is_in_word) {
                    words.push(std::mem::take(&mut word));
                }
                if character != ' ' {
                    words.push(character.to_string());
                }
            }
            _ => {
                is_in_word = true;
                word.push(character);
            }
        }
    }
    if is_in_word {
        words.push(word);
    }
    words
}

/// Returns the argument list of each `tidings` invocation in a shell line, including the program's name.
fn extract_tidings_commands(line: &str) -> Vec<Vec<String>> {
    let mut commands = Vec::new();
    // Command substitutions inside a quoted URL must be found too.
    let line = line.replace("$(", " ( ").replace("\"http://", "http://").replace(")/\"", ") /");
    for command_words in
        split_shell_words(&line).split(|word| ["|", "&", ";", "(", ")", ">", "<"].contains(&word.as_str()))
    {
        if command_words.first().is_some_and(|word| word == "tidings") {
            commands.push(command_words.to_vec());
        }
    }
    commands
}

#[test]
fn every_documented_command_parses() {
    let mut pages: Vec<_> =
        fs::read_dir(workspace_root().join("docs")).unwrap().map(|entry| entry.unwrap().path()).collect();
    pages.extend(["README.md", "README.zh-CN.md", "CONTRIBUTING.md"].map(|page| workspace_root().join(page)));
    let mut command_count = 0;
    for page in pages.iter().filter(|page| page.extension().is_some_and(|extension| extension == "md")) {
        let text = fs::read_to_string(page).unwrap();
        let mut is_in_console_block = false;
        for line in text.lines() {
            if line.starts_with("```") {
                is_in_console_block = line == "```console";
            }
            if !is_in_console_block {
                continue;
            }
            let Some(command_line) = line.strip_prefix("$ ") else { continue };
            for words in extract_tidings_commands(command_line) {
                command_count += 1;
                if let Err(error) = Cli::command().try_get_matches_from(&words) {
                    panic!("{}: {words:?}\n{error}", page.display());
                }
            }
        }
    }
    assert!(command_count > 60, "only {command_count} commands were found");
}

#[test]
fn extracts_commands_from_pipes_quotes_and_substitutions() {
    let line =
        "curl \"http://$(tidings pick web)/\" >x; tidings set a 'b c' | tidings get @self \"a\"   # shows it";
    assert_eq!(
        extract_tidings_commands(line),
        [
            vec!["tidings", "pick", "web"],
            vec!["tidings", "set", "a", "b c"],
            vec!["tidings", "get", "@self", "a"]
        ]
    );
}

/// Returns the parts of a Markdown page that a translation must preserve: heading levels, code, table rows
/// and link targets.
fn translation_invariant_parts(page: &str) -> Vec<String> {
    let mut structure = Vec::new();
    let mut is_in_code_block = false;
    for line in page.lines() {
        let is_fence = line.starts_with("```");
        if is_fence || is_in_code_block {
            is_in_code_block ^= is_fence;
            // Comments in code blocks are translated, so they are left out.
            structure.push(line.split(" # ").next().unwrap_or_default().trim_end().to_owned());
            continue;
        }
        if let Some((level, _)) = line.split_once(' ').filter(|(level, _)| level.starts_with('#')) {
            structure.push(level.to_owned());
        }
        if line.starts_with('|') {
            structure.push("a row".to_owned());
        }
        let links = line.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0.to_owned()));
        structure.extend(links.map(|link| link.split('#').next().unwrap_or_default().replace(".zh-CN", "")));
    }
    structure
}

#[test]
fn chinese_pages_have_the_same_sections_examples_and_links() {
    for page in ["README", "docs/how-gossip-works"] {
        let [english, chinese] = [".md", ".zh-CN.md"].map(|suffix| {
            translation_invariant_parts(
                &fs::read_to_string(workspace_root().join(format!("{page}{suffix}"))).unwrap(),
            )
        });
        let difference = english.iter().zip(&chinese).find(|(english, chinese)| english != chinese);
        assert_eq!(difference, None, "{page}");
        assert_eq!(english.len(), chinese.len(), "{page}");
    }
}
