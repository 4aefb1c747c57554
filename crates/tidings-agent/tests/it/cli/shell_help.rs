//! Tests the shell completions and the man pages.

use crate::harness::process::isolated_command;
use crate::harness::{Agent, run_tidings};

/// The subcommands that the help, the completions and the man pages must list.
pub(crate) const EXPECTED_SUBCOMMANDS: [&str; 16] = [
    "demo",
    "agent",
    "members",
    "state",
    "get",
    "set",
    "delete",
    "watch",
    "status",
    "leave",
    "remove",
    "wait",
    "sim",
    "config",
    "completions",
    "man",
];

#[test]
fn completion_script_of_each_shell_lists_the_commands() {
    for shell in ["bash", "zsh", "fish", "powershell", "elvish"] {
        let output = run_tidings(&["completions", shell]);
        assert_eq!((output.exit_code, output.stderr.as_str()), (Some(0), ""), "{shell}");
        for word in EXPECTED_SUBCOMMANDS.into_iter().chain(["max-bytes"]) {
            assert!(output.stdout.contains(word), "{word} for {shell}");
        }
    }
    let bash_completions = run_tidings(&["completions", "bash"]).stdout;
    for values in ["adaptive two-choices least-load round-robin random", "on accept off", "text json"] {
        assert!(bash_completions.contains(values), "{values}");
    }
    run_tidings(&["completions", "tcsh"]).assert_failed(2, "tcsh");
}

/// The test's shell script calls the completion function in the same way as bash does when Tab is pressed.
#[test]
fn bash_completion_offers_node_key_and_service_names() {
    let ann = Agent::start("ann", &[]);
    ann.run_cli_ok(&["set", "my key: it's", "1"]);
    ann.run_cli_ok(&["service", "register", "web", "--address", "127.0.0.1:80"]);
    let script = r#"
        tidings() { "$TIDINGS" "$@"; }
        eval "$(tidings completions bash)"
        COMP_LINE=$1 COMP_POINT=${#1} COMP_WORDS=($1) COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
        _tidings tidings "$2" ""
        printf '%s|' "${COMPREPLY[@]}"
    "#;
    let complete = |line: &str, word: &str| {
        let mut bash = isolated_command("bash");
        bash.args(["-c", script, "bash", line, word]).env("TIDINGS", env!("CARGO_BIN_EXE_tidings"));
        let output = bash.env("TIDINGS_API", ann.api_address.to_string()).output().expect("there is a bash");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    assert_eq!(complete("tidings why a", "a"), "ann|");
    assert_eq!(complete("tidings get m", "m"), r"my\ key:\ it\'s|");
    assert_eq!(complete("tidings get 'my key:", "my key:"), r"my key: it'\''s|");
    assert_eq!(complete("tidings pick w", "w"), "web|");
    assert_eq!(complete("tidings memb", "memb"), "members|", "commands are completed as before");
    assert_eq!(complete("tidings why --api 127.0.0.1:1 a", "a"), "|", "no agent, no names");
}

#[test]
fn every_command_has_a_man_page() {
    let main_page = run_tidings(&["man"]);
    assert_eq!(main_page.exit_code, Some(0), "{}", main_page.stderr);
    assert!(main_page.stdout.contains(".TH tidings 1"), "{}", main_page.stdout);
    for command in EXPECTED_SUBCOMMANDS {
        assert!(main_page.stdout.contains(&format!("tidings\\-{command}(1)")), "{command}");
        assert!(
            run_tidings(&["man", command]).stdout.contains(&format!(".TH tidings-{command} 1")),
            "{command}"
        );
    }
    let config_show_page = run_tidings(&["man", "config", "show"]).stdout;
    assert!(
        config_show_page.contains("tidings config show") && config_show_page.contains("TIDINGS_MAX_BYTES"),
        "{config_show_page}"
    );
    let get_page = run_tidings(&["man", "get"]).stdout;
    assert!(get_page.contains("\n.SH EXAMPLES\n") && get_page.contains("tidings get color"), "{get_page}");
    run_tidings(&["man", "gossip"]).assert_failed(2, "there is no command `tidings gossip`");
}
