//! Likely mistakes get help, and keep their exit codes.

use std::process::Stdio;

use serde_json::{Value, json};

use super::start_pair;
use crate::harness::process::Process;
use crate::harness::{Agent, tidings_command};

#[track_caller]
fn assert_hint(agent: &Agent, command: &str, exit_code: i32, hint: &str) {
    let output = agent.run_cli(&command.split(' ').collect::<Vec<_>>());
    assert_eq!(output.exit_code, Some(exit_code), "{command}: {}", output.stderr);
    assert!(output.stderr.contains(hint), "{command}: {}", output.stderr);
}

#[test]
fn each_kind_of_key_points_to_the_other() {
    let (ann, bob) = start_pair(&[]);
    assert_hint(&ann, "get flags/a", 1, "`tidings shared get flags/a`");
    assert_hint(&ann, "delete flags/a", 1, "`tidings shared delete flags/a`");
    for key in ["flags/a=1", "ann/flags/a", "flags/a --owner ann"] {
        assert_hint(&ann, &format!("wait --timeout 0s --key {key}"), 4, "`tidings shared watch flags/a`");
    }
    assert_hint(&ann, "set flags/a 2", 0, "`tidings shared set flags/a");
    bob.wait_for_key("ann/flags/a");
    assert_hint(&bob, "get flags/a", 1, "`tidings shared get flags/a`; ann has this key");
    assert_hint(&ann, "delete flags/a", 0, "`tidings shared delete flags/a`");

    assert_eq!(ann.run_cli(&["set", "color", "red"]).stderr, "");
    bob.wait_for_key("ann/color");
    for (command, exit_code) in
        [("shared get color", 1), ("shared delete color", 0), ("shared set color blue", 0)]
    {
        assert_hint(&bob, command, exit_code, "`tidings get ann color`");
    }
    assert_hint(&bob, "wait --key color", 2, "`tidings shared watch color`");
}

#[test]
fn commands_that_find_no_owned_key_mention_the_shared_one() {
    let (ann, _bob) = start_pair(&[]);
    assert_hint(&ann, "state --key flags/a", 0, "`tidings shared get flags/a`");
    assert_hint(&ann, "state flags/a", 1, "`tidings shared get flags/a`");
    assert_hint(&ann, "get shared flags/a", 1, "`tidings shared get flags/a`");
    assert_hint(&ann, "set flags/a 2 --if-version 1:1", 1, "`tidings shared set flags/a`");
    for command in ["state --prefix flags/", "state bob --prefix flags/ -o json", "state --prefix flags/*"] {
        assert_hint(&ann, command, 0, "`tidings shared list flags/`");
    }
    assert_eq!(ann.run_cli(&["state", "--prefix", "other/"]).stderr, "");
    assert_hint(&ann, "trace flags/a", 0, "`tidings shared set flags/a`");
    assert_eq!(ann.run_cli(&["state", "--prefix", "flags/"]).stderr, "");
}

/// Returns what a watch has printed on stderr by the time of its first line on stdout.
fn warnings_of_watch(agent: &Agent, command: &str) -> String {
    let mut watch = Process::spawn_reading(
        tidings_command()
            .args(command.split(' '))
            .args(["--api", &agent.api_endpoint])
            .stderr(Stdio::piped()),
    );
    watch.next_line();
    watch.child.kill().expect("the watch runs");
    String::from_utf8(watch.wait_with_output().stderr).expect("text")
}

#[test]
fn watch_of_the_wrong_kind_of_key_or_of_a_pattern_gets_a_warning() {
    let (ann, _bob) = start_pair(&[]);
    ann.run_cli_ok(&["set", "lease/a", "1"]);
    for (command, hint) in [
        ("watch flags/", "`tidings shared watch flags/`"),
        ("watch flags/ --exec cat", "`tidings shared watch flags/`"),
        ("watch lease/*", "remove the `*`"),
        ("shared watch flags/* --exec cat", "remove the `*`"),
        ("shared watch lease/ --exec cat", "`tidings watch lease/`"),
    ] {
        let warnings = warnings_of_watch(&ann, command);
        assert!(warnings.contains(hint), "{command}: {warnings}");
    }
    assert_hint(&ann, "shared list lease/", 0, "`tidings state --prefix lease/`");
    ann.run_cli_ok(&["set", "flags/b", "1"]);
    ann.run_cli_ok(&["set", "star*", "1"]);
    for command in
        ["watch flags/", "watch star*", "watch new/", "shared watch flags/", "shared watch new/ -o json"]
    {
        assert_eq!(warnings_of_watch(&ann, command), "", "{command}");
    }
}

#[test]
fn habits_from_other_stores_get_a_warning() {
    let agent = Agent::start("ann", &[]);
    assert_hint(&agent, "shared set config @app.yaml", 0, "`tidings shared set config - <app.yaml`");
    assert_hint(&agent, "shared list /flags/", 0, "remove it from the prefix");
    assert_hint(
        &agent,
        "shared export backup.json",
        1,
        "`tidings shared export >FILE.new && mv FILE.new FILE`",
    );
    assert_eq!(agent.run_cli(&["shared", "set", "schedule", "@daily"]).stderr, "");
}

#[test]
fn deleting_an_unknown_name_is_not_confirmed() {
    let (ann, _bob) = start_pair(&[]);
    let response = ann.request("DELETE", "/v1/shared/unknown", b"");
    let body = response.json();
    assert_eq!((response.status, &body["confirmed"], &body["warning"]), (200, &json!(false), &Value::Null));
    assert_hint(&ann, "shared delete unknown", 0, "delete it there");
    assert_eq!(ann.get_json("/v1/status")["shared"]["keys"], 1);
}

#[test]
fn default_cluster_name_gets_a_note_that_fails_no_check() {
    let agent = Agent::start("ann", &["--cluster", "tidings"]);
    let has_note = || agent.run_cli_ok(&["status", "--check"]).contains("default cluster name");
    assert!(!has_note());
    assert_hint(&agent, "shared set color red", 0, "shop-production");
    assert!(has_note());
}
