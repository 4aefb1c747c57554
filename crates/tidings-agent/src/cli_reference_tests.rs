//! Tests that keep the documentation in step with the command line.
//!
//! `docs/reference/commands.md` must match the page that is generated from clap's definitions, and every
//! `tidings` command in a console example must parse. Chinese pages must have the same structure as the
//! English ones.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use clap::{Arg, Command, CommandFactory as _};
use tidings_daemon::config::settings_table::SETTINGS;

use crate::cli::Cli;

const INTRODUCTION: &str = "\
# Commands

<!-- Generated from the code. To update this page, see CONTRIBUTING.md. -->

Every command accepts `--help`. \"This node\" means the node of the agent that the command connects to.
[The command line](../command-line.md) explains output formats and exit codes.

## Client options

The commands that connect to an agent share these options:
";

/// The flags that all client commands have. The reference describes them once instead of under each command.
const CLIENT_FLAGS: [&str; 4] = ["api", "api-token-file", "api-ca", "output"];

fn is_client_flag(arg: &Arg) -> bool {
    arg.get_long().is_some_and(|flag| CLIENT_FLAGS.contains(&flag))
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

/// The link to the section that first describes an option, by the option's name and description.
type DescribedOptions = HashMap<(String, String), String>;

fn write_argument_table(
    page: &mut String,
    args: &[&Arg],
    section_link: &str,
    described: &mut DescribedOptions,
) {
    if !args.is_empty() {
        page.push_str("\n| Argument or option | Default | Description |\n|---|---|---|\n");
    }
    for arg in args {
        let mut description = arg.get_help().map(ToString::to_string).unwrap_or_default();
        let mut default_cell = String::new();
        if arg.get_num_args().is_some_and(|range| range.takes_values()) {
            for value in arg.get_default_values().iter().filter(|value| !value.is_empty()) {
                write!(default_cell, "`{}`", value.display()).unwrap();
            }
            let values = arg.get_possible_values().into_iter().filter(|value| !value.is_hide_set());
            let values: Vec<_> = values.map(|value| format!("`{}`", value.get_name())).collect();
            if !values.is_empty() {
                write!(description, ". Values: {}", values.join(", ")).unwrap();
            }
        }
        let name = escape_table_cell(&format_argument(arg));
        if !arg.is_positional() {
            let link =
                described.entry((name.clone(), description.clone())).or_insert(section_link.to_owned());
            if link != section_link {
                description = format!("See {link}");
            }
        }
        writeln!(page, "| `{name}` | {default_cell} | {} |", escape_table_cell(&description)).unwrap();
    }
}

/// Describes each subcommand of `parent`, which is invoked as `parent_path`, and then its own subcommands.
fn write_subcommands(
    page: &mut String,
    parent: &Command,
    parent_path: &str,
    described: &mut DescribedOptions,
) {
    for command in parent.get_subcommands().filter(|command| command.get_name() != "help") {
        let path = format!("{parent_path} {}", command.get_name());
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        write!(page, "\n## `{path}`\n\n{about}.").unwrap();
        let mut args: Vec<_> =
            command.get_arguments().filter(|arg| arg.get_id() != "help" && !arg.is_hide_set()).collect();
        let is_setting = |arg: &&Arg| SETTINGS.iter().any(|setting| arg.get_id() == setting.key);
        if args.iter().any(|arg| arg.get_id() == "data_dir") {
            page.push_str(" Accepts every [setting](settings.md) as a flag.");
            args.retain(|arg| !is_setting(arg));
        } else if args.iter().filter(|arg| is_client_flag(arg)).count() == CLIENT_FLAGS.len() {
            page.push_str(" Accepts the [client options](#client-options).");
            args.retain(|arg| !is_client_flag(arg));
        }
        page.push('\n');
        write_argument_table(page, &args, &format!("[`{path}`](#{})", path.replace(' ', "-")), described);
        write_subcommands(page, command, &path, described);
    }
}

fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

#[test]
#[cfg_attr(not(all(feature = "cassandra", feature = "sim")), ignore = "needs the default features")]
fn command_reference_is_up_to_date() {
    let mut root = Cli::command();
    root.build();
    let mut page = INTRODUCTION.to_owned();
    let members = root.find_subcommand("members").expect("the `members` command exists");
    let client_args = Vec::from_iter(members.get_arguments().filter(|arg| is_client_flag(arg)));
    let mut described = DescribedOptions::new();
    write_argument_table(&mut page, &client_args, "[Client options](#client-options)", &mut described);
    write_subcommands(&mut page, &root, "tidings", &mut described);
    expect_test::expect_file!["../../../docs/reference/commands.md"].assert_eq(&page);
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
