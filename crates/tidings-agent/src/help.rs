//! Builds the command line's help: grouped commands, examples, shell completion scripts and manual pages.
//!
//! The commands and flags themselves are defined in `cli.rs`. This module adds what clap cannot derive from
//! them.

use std::fmt::Write as _;

use clap::{Arg, Command, CommandFactory as _};
use clap_complete::Shell;
use clap_mangen::Man;
use tidings_api::error::{CliError, ExitKind};
use tidings_cli::output;

use crate::cli::Cli;
use crate::shell_completion;

/// The headings of `tidings --help`, each with the commands listed under it.
const COMMAND_GROUPS: [(&str, &[&str]); 9] = [
    (
        "Cluster",
        &[
            "agent", "members", "status", "wait", "join", "leave", "remove", "keyring", "config", "reload",
            "restart",
        ],
    ),
    ("Services", &["service", "services", "maintenance", "pick", "route"]),
    ("Shared keys and counters", &["shared", "counter"]),
    ("Messages", &["publish", "subscribe", "topics", "query"]),
    ("Owned keys", &["get", "set", "delete", "state", "watch"]),
    ("Troubleshooting", &["doctor", "why", "timeline", "views", "trace"]),
    ("Simulator", &["demo", "sim"]),
    ("Other systems", &["cassandra"]),
    ("Shell", &["completions", "man"]),
];

/// The flags that `tidings agent -h` lists, by ID, each with a description that fits on one line.
const FIRST_CLUSTER_FLAGS: [(&str, &str); 8] = [
    ("name", "The node's unique name [default: the hostname]"),
    ("listen", "The address for gossip, over UDP and TCP"),
    ("seed", "A node through which to join the cluster"),
    ("data_dir", "Where the node keeps its data across restarts"),
    ("config", "Read settings from this TOML file"),
    ("api", "The address of the HTTP API and the web page"),
    ("cluster", "The cluster's name, which all its nodes share"),
    ("key_file", "The cluster's key, from `tidings keyring generate`"),
];

/// Two example invocations for each command, keyed by the command's path. They appear at the end of its help.
const COMMAND_EXAMPLES: &[(&str, [&str; 2])] = &[
    ("agent", ["tidings agent --seed 10.0.0.7 --key-file keys", "tidings agent --config tidings.toml"]),
    ("members", ["tidings members --all -o wide", "tidings members --state unreachable --zone eu-1"]),
    ("status", ["tidings status", "tidings status --check --api 10.0.0.7"]),
    (
        "wait",
        ["tidings wait --at-least 3 --timeout 10s", "tidings wait --service web --key api-1/color=green"],
    ),
    ("join", ["tidings join 10.0.0.7", "tidings join 10.0.0.7 api-2.example.org:8434"]),
    ("reload", ["tidings reload", "tidings reload -o json"]),
    ("restart", ["tidings restart", "tidings restart --api 127.0.0.1:8445"]),
    ("leave", ["tidings leave", "tidings leave --api 127.0.0.1:8445"]),
    ("remove", ["tidings remove api-3", "tidings remove api-3.eu.example.org -o json"]),
    ("shared set", ["tidings shared set flags/dark-mode on", "tidings shared set config/rate 100 --wait 1m"]),
    ("shared get", ["tidings shared get flags/dark-mode", "tidings shared get flags/dark-mode -o wide"]),
    (
        "shared delete",
        ["tidings shared delete flags/dark-mode", "tidings shared delete --prefix previews/pr-42/"],
    ),
    ("shared list", ["tidings shared list", "tidings shared list flags/ -o json"]),
    ("shared watch", ["tidings shared watch", "tidings shared watch flags/ --exec ./on-change.sh"]),
    (
        "shared export",
        [
            "tidings shared export > backup.new && mv backup.new backup.json",
            "tidings shared export flags/ | jq .",
        ],
    ),
    (
        "shared import",
        ["tidings shared import backup.json", "tidings shared import flags.json --prune flags/ --dry-run"],
    ),
    (
        "counter increment",
        [
            "tidings counter increment login/192.0.2.7 --ttl 60s --limit 5",
            "tidings counter increment bytes/alice --ttl 1d --amount 4096",
        ],
    ),
    ("counter get", ["tidings counter get login/192.0.2.7", "tidings counter get bytes/alice -o wide"]),
    ("counter clear", ["tidings counter clear login/192.0.2.7", "tidings counter clear bytes/alice -o json"]),
    ("keyring generate", ["tidings keyring generate > keys", "tidings keyring generate >> keys"]),
    ("keyring list", ["tidings keyring list", "tidings keyring list -o json"]),
    (
        "keyring install",
        ["tidings keyring install keys", "tidings keyring install keys --api unix:/run/tidings.sock"],
    ),
    ("keyring use", ["tidings keyring use 1f007390", "tidings keyring use new-key"]),
    ("keyring remove", ["tidings keyring remove 1f007390", "tidings keyring remove old-key"]),
    ("config show", ["tidings config show", "tidings config show --config tidings.toml -o json"]),
    ("get", ["tidings get color", "tidings get api-2 color"]),
    ("set", ["tidings set color green", "tidings set lease/job api-1 --if-absent --ttl 30s"]),
    ("delete", ["tidings delete color", "tidings delete color --owner api-2"]),
    ("state", ["tidings state api-2", "tidings state --prefix config/"]),
    ("watch", ["tidings watch", "tidings watch config/ --changes -o jsonl"]),
    ("service list", ["tidings service list", "tidings service list web --live"]),
    (
        "service register",
        [
            "tidings service register web --address :8080 --check http://:8080/health",
            "tidings service register db --address 10.0.0.7:5432 --tag role=primary",
        ],
    ),
    ("service renew", ["tidings service renew web", "tidings service renew web --id 8080"]),
    ("service deregister", ["tidings service deregister web", "tidings service deregister web --id 8080"]),
    ("service drain", ["tidings service drain web", "tidings service drain web --id 8080 --linger 5s"]),
    ("service maintenance", ["tidings service maintenance web on", "tidings service maintenance web off"]),
    ("service load", ["tidings service load web 12", "tidings service load web 12 --id 8080"]),
    ("services", ["tidings services", "tidings services web --live --watch"]),
    ("maintenance", ["tidings maintenance on --reason reboot", "tidings maintenance off"]),
    ("pick", ["tidings pick web", "tidings pick web --by round-robin --tag version=2"]),
    ("route", ["tidings route alice", "tidings route alice -n 1 --service web"]),
    ("topics", ["tidings topics", "tidings topics -o json"]),
    ("publish", ["tidings publish deploy 'version 7'", "tail -f app.log | tidings publish log --lines"]),
    ("subscribe", ["tidings subscribe deploy", "tidings subscribe load --answer uptime"]),
    ("query", ["tidings query load", "tidings query load --wait 10s -o json"]),
    ("doctor", ["tidings doctor --seed 10.0.0.7", "tidings doctor --config tidings.toml"]),
    ("why", ["tidings why api-3", "tidings why api-3 -o wide"]),
    ("timeline", ["tidings timeline", "tidings timeline --since 10m"]),
    ("views", ["tidings views", "tidings views api-2"]),
    ("trace", ["tidings trace probe", "tidings trace color green"]),
    (
        "cassandra status",
        [
            "tidings cassandra status --seed db-1",
            "tidings cassandra status --seed db-1 --cluster prod -o json",
        ],
    ),
    (
        "cassandra watch",
        ["tidings cassandra watch --seed db-1", "tidings cassandra watch --seed db-1 -o jsonl"],
    ),
    ("demo", ["tidings demo", "tidings demo --nodes 50 --loss 25%"]),
    ("sim run", ["tidings sim run scenario.toml", "tidings sim run scenario.toml --seed 7"]),
    ("sim replay", ["tidings sim replay 4711", "tidings sim replay scenario.toml --from 2s --node 3"]),
    ("sim fuzz", ["tidings sim fuzz --seeds 0..1000", "tidings sim fuzz --seeds 0..1000 --threads 4"]),
    ("sim compare", ["tidings sim compare", "tidings sim compare scenarios --tolerance 10"]),
    ("sim lab", ["tidings sim lab spread --nodes 100,1000", "tidings sim lab all --no-report"]),
    ("completions", ["eval \"$(tidings completions bash)\"", "tidings completions fish | source"]),
    ("man", ["tidings man | man -l -", "tidings man config show | man -l -"]),
];

/// Builds the clap command for `tidings`, with grouped subcommands and examples in its help.
pub(crate) fn build_command() -> Command {
    let mut root_command =
        Cli::command().mut_subcommand("agent", |agent| agent.mut_args(with_short_agent_help));
    for (path, examples) in COMMAND_EXAMPLES {
        let path: Vec<_> = path.split(' ').collect();
        root_command =
            with_examples(root_command, &path, &format!("Examples:\n  {}\n  {}", examples[0], examples[1]));
    }
    let groups = format_command_groups(&root_command);
    root_command.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{groups}Options:\n{{options}}{{after-help}}"
    ))
}

/// Returns the agent's `flag` with one line in `-h` if a first cluster needs it, and otherwise with none.
fn with_short_agent_help(flag: Arg) -> Arg {
    let Some((_, summary)) = FIRST_CLUSTER_FLAGS.iter().find(|(id, _)| flag.get_id() == id) else {
        return flag.hide_short_help(true);
    };
    // Clap can hide a variable only in both kinds of help.
    let variable = flag.get_env().map(|name| format!("\n\n[env: {}]", name.display())).unwrap_or_default();
    let description = format!("{}{variable}", flag.get_help().unwrap_or_default());
    flag.help(*summary).long_help(description).hide_env(true)
}

/// Returns `command` with `examples` appended to the help of the subcommand at `path`.
fn with_examples(command: Command, path: &[&str], examples: &str) -> Command {
    match path {
        [] => command.after_help(examples.to_owned()),
        // The subcommand is missing if its feature, such as the simulator, is disabled in this build.
        [name, ..] if command.find_subcommand(name).is_none() => command,
        [name, remaining_path @ ..] => {
            command.mut_subcommand(name, |subcommand| with_examples(subcommand, remaining_path, examples))
        }
    }
}

/// Formats the command list of `tidings --help`: each group's heading, then its commands with their
/// descriptions.
fn format_command_groups(root_command: &Command) -> String {
    let mut text = String::new();
    for (title, names) in COMMAND_GROUPS {
        let _ = writeln!(text, "{title}:");
        for command in names.iter().filter_map(|name| root_command.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(text, "  {:<11}  {about}", command.get_name());
        }
        text.push('\n');
    }
    text
}

/// Runs `tidings completions`. Without `words`, it prints the completion script for `shell`. The script
/// itself calls this command with the `words` typed so far, and the command then prints the completion
/// candidates.
pub(crate) fn print_completions(shell: Shell, words: &[String]) -> Result<(), CliError> {
    if !words.is_empty() {
        let names = shell_completion::completion_candidates(shell, words);
        return output::print_bytes(
            names.iter().flat_map(|name| [name.as_str(), "\n"]).collect::<String>().as_bytes(),
        );
    }
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut build_command(), "tidings", &mut script);
    output::print_bytes(
        shell_completion::add_dynamic_completion(shell, &String::from_utf8_lossy(&script)).as_bytes(),
    )
}

/// Runs `tidings man`. Prints the manual page of the subcommand at `path`, or of `tidings` if `path` is
/// empty.
pub(crate) fn print_man_page(path: &[String]) -> Result<(), CliError> {
    let mut command = build_command();
    command.build();
    let mut subcommand = &command;
    for name in path {
        subcommand = subcommand.find_subcommand(name).ok_or_else(|| {
            CliError::new(
                ExitKind::Usage,
                format!("there is no command `tidings {}`", path.join(" ")),
                "list the commands with `tidings --help`",
            )
        })?;
    }
    let mut roff = Vec::new();
    Man::new(subcommand.clone()).source(concat!("tidings ", env!("CARGO_PKG_VERSION"))).render(&mut roff)?;
    // `clap_mangen` puts the examples under the generic heading EXTRA.
    let roff = String::from_utf8_lossy(&roff).replace(".SH EXTRA\nExamples:\n", ".SH EXAMPLES\n");
    output::print_bytes(format!("{roff}{}", format_see_also(&command, path)).as_bytes())
}

/// Formats the SEE ALSO section of the manual page for the subcommand at `path`.
///
/// A page refers to its parent commands and to its siblings. The siblings of a top-level command are the other
/// commands of its group in `tidings --help`. The main page refers to the commands that a new user needs first.
fn format_see_also(root_command: &Command, path: &[String]) -> String {
    let page_name =
        |path: &[String]| path.iter().fold("tidings".to_owned(), |page, name| format!("{page}-{name}"));
    let parent_path = &path[..path.len().saturating_sub(1)];
    let related_names: Vec<&str> = match path {
        [] => vec!["agent", "demo", "doctor", "status"],
        [name] => {
            let group = COMMAND_GROUPS.iter().find(|(_, names)| names.contains(&name.as_str()));
            group.map(|(_, names)| names.to_vec()).unwrap_or_default()
        }
        _ => {
            let parent =
                parent_path.iter().try_fold(root_command, |command, name| command.find_subcommand(name));
            parent.into_iter().flat_map(Command::get_subcommands).map(Command::get_name).collect()
        }
    };
    let parent_pages = (0..path.len()).map(|depth| page_name(&path[..depth]));
    let related_pages = related_names
        .into_iter()
        .filter(|name| *name != "help" && path.last().is_none_or(|own_name| own_name != name))
        .map(|name| format!("{}-{name}", page_name(parent_path)));
    // `deploy/package` treats a line of the form `NAME(1)` as a subcommand, so these references use `.BR`.
    let references: Vec<_> = parent_pages
        .chain(related_pages)
        .map(|page| format!(".BR {} (1)", page.replace('-', "\\-")))
        .collect();
    format!(".SH \"SEE ALSO\"\n{}\n", references.join(",\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the paths of all commands that have no subcommands, for example `config show`.
    fn leaf_command_paths(command: &Command, path: &str) -> Vec<String> {
        let subcommands = command.get_subcommands().filter(|subcommand| subcommand.get_name() != "help");
        let paths: Vec<_> = subcommands
            .flat_map(|subcommand| {
                leaf_command_paths(subcommand, &format!("{path} {}", subcommand.get_name()))
            })
            .collect();
        if paths.is_empty() { vec![path.trim().to_owned()] } else { paths }
    }

    #[test]
    fn each_command_has_a_group_and_examples() {
        let root_command = build_command();
        let mut grouped_names: Vec<_> =
            COMMAND_GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        let mut names: Vec<_> = root_command.get_subcommands().map(Command::get_name).collect();
        grouped_names.sort_unstable();
        names.sort_unstable();
        assert_eq!(grouped_names, names);
        for path in leaf_command_paths(&root_command, "") {
            assert!(
                COMMAND_EXAMPLES.iter().any(|(example_path, _)| *example_path == path)
                    || !cfg!(feature = "sim"),
                "{path}"
            );
        }
    }

    #[test]
    fn every_help_example_parses() {
        for (path, examples) in
            COMMAND_EXAMPLES.iter().filter(|(path, _)| cfg!(feature = "sim") || !path.starts_with("sim"))
        {
            for example in examples {
                let arguments = example.split_once("tidings ").expect("it is a command").1;
                let arguments =
                    arguments.split(['|', '>', ')']).next().unwrap_or_default().replace("'version 7'", "7");
                assert!(arguments.starts_with(path), "{example}");
                let words = std::iter::once("tidings").chain(arguments.split_whitespace());
                if let Err(error) = build_command().try_get_matches_from(words) {
                    panic!("{example}: {error}");
                }
            }
        }
    }

    #[test]
    fn short_help_of_the_agent_fits_one_screen_and_the_long_one_has_all_flags() {
        let mut agent = build_command().find_subcommand("agent").unwrap().clone().term_width(80);
        let short_help = agent.render_help().to_string();
        assert!(short_help.lines().count() < 24, "{short_help}");
        assert_eq!(short_help.matches("      --").count(), FIRST_CLUSTER_FLAGS.len(), "{short_help}");
        let long_help = agent.render_long_help().to_string();
        for flag in agent.get_arguments().filter(|flag| !flag.is_hide_set()) {
            assert!(long_help.contains(&format!("--{}", flag.get_long().unwrap())), "{flag}");
            assert!(flag.get_env().is_none_or(|name| long_help.contains(name.to_str().unwrap())), "{flag}");
        }
    }

    #[test]
    fn command_list_fits_in_92_columns() {
        let text = format_command_groups(&build_command());
        for line in text.lines() {
            assert!(line.chars().count() <= 92, "{line}");
        }
    }
}
