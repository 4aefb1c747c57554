//! Tests that `--owner` works in every command, and that the habits of other tools work or get a pointer.

use crate::harness::{Agent, CommandOutput, run_tidings, tidings_command};

#[test]
fn owner_names_another_nodes_key_in_every_command() {
    let ann = Agent::start("ann", &[]);
    let bob = Agent::start_with_seed("bob", &ann, &["--allow-requests", "color"]);
    ann.wait_for_live_members(2);
    ann.run_cli_ok(&["set", "color", "green"]);
    ann.run_cli_ok(&["set", "color", "red", "--owner", "bob"]);
    ann.run_cli_ok(&["wait", "--key", "color=red", "--owner", "bob"]);
    assert_eq!(ann.run_cli_ok(&["get", "color", "--owner", "bob"]), "red");
    let nodes = ann.run_cli_json(&["state", "--owner", "bob"]);
    assert_eq!((nodes.as_array().unwrap().len(), nodes[0]["name"].as_str()), (1, Some("bob")));
    ann.run_cli(&["trace", "color", "--owner", "bob"]).assert_failed(2, "with the --api of that node");

    let hint = "`color --owner bob`";
    ann.run_cli(&["delete", "bob/color"]).assert_failed(1, "fix: if you mean the key");
    for args in [&["delete", "bob/color"][..], &["set", "bob/color", "red"], &["state", "--key", "bob/color"]]
    {
        assert!(ann.run_cli(args).stderr.contains(hint), "{args:?}");
    }
    assert_eq!(bob.run_cli(&["set", "bob/color", "red"]).stderr, "");

    let refusal = ann.run_cli(&["set", "it's *", "1", "--owner", "bob"]);
    refusal.assert_failed(1, "run `tidings reload` there");
    refusal.assert_failed(1, r#"--allow-requests "it's *""#);
}

#[test]
fn commands_and_flags_of_other_tools_get_a_pointer() {
    for (args, pointer) in [
        ("services register web", "tidings service register"),
        ("put a 1", "tidings set KEY VALUE"),
        ("force-leave a", "tidings remove NODE"),
        ("agent -data-dir=x", "write --data-dir"),
        ("agent -config-dir x", "--consul-config-dir"),
        ("service register web -address :80", "write --address"),
        ("get --prefix a", "tidings state --prefix"),
        ("members -http-addr=a", "with --api"),
        ("route a -n 0", "a number of nodes from 1"),
    ] {
        run_tidings(&args.split(' ').collect::<Vec<_>>()).assert_failed(2, pointer);
    }
    let agent = Agent::start("a", &[]);
    assert!(agent.run_cli(&["services", "list"]).stderr.contains("run it without a name"));
    agent.run_cli(&["get", "nodes"]).assert_failed(1, "run `tidings members`");
}

#[test]
fn only_a_value_or_a_message_gets_the_tip_to_escape_its_dash() {
    for (args, has_tip) in [
        ("set options -Xmx1g --api 127.0.0.1:1", true),
        ("shared set options --quiet", true),
        ("publish deploy --force", true),
        ("shared set a b --ttl 3s", false),
        ("publish deploy --retain hello", false),
        ("get --quiet", false),
        ("join --seed a", false),
    ] {
        let output = run_tidings(&args.split(' ').collect::<Vec<_>>());
        output.assert_failed(2, "unexpected argument");
        assert_eq!(output.stderr.contains("as a value"), has_tip, "{args}: {}", output.stderr);
    }
}

#[test]
fn following_the_tip_writes_a_value_that_begins_with_a_dash() {
    let agent = Agent::start("a", &[]);
    for value in ["-Xmx1g", "-hello", "--level=3"] {
        agent.run_cli(&["set", "options", value]).assert_failed(2, &format!("to pass '{value}' as a value"));
        agent.run_cli(&["set", "options", "--", value]).assert_failed(2, "--api follows `--`");
        run_tidings(&["set", "options", "--api", &agent.api_endpoint, "--", value]);
        assert_eq!(agent.run_cli_ok(&["get", "options"]).trim_end(), value);
    }
    assert!(agent.run_cli_ok(&["set", "options", "-h"]).contains("Usage:"));
}

#[test]
fn common_flags_may_precede_the_command() {
    let agent = Agent::start("a", &[]);
    let output =
        run_tidings(&["-o", "json", &format!("--api={}", agent.api_endpoint), "set", "--", "-k", "v"]);
    assert!(output.stdout.contains(r#""key":"-k""#), "{}", output.stderr);
    assert!(agent.run_cli_ok(&["-ojson", "members"]).starts_with('['));
}

#[test]
fn seeds_may_come_from_a_file_with_one_on_each_line() {
    let mut command = tidings_command();
    command
        .args(["config", "show", "--name", "a", "-o", "json"])
        .env("TIDINGS_SEED", "# EU\r\na:1\r\n\nb:2\n");
    let output = CommandOutput::from(command.output().unwrap());
    assert!(output.stdout.contains(r#"["a:1","b:2"]"#), "{}", output.stderr);
}
