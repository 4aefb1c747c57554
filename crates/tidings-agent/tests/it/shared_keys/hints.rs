//! Likely mistakes get help, and keep their exit codes.

use serde_json::{Value, json};

use super::start_pair;
use crate::harness::Agent;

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
fn habits_from_other_stores_get_a_warning() {
    let agent = Agent::start("ann", &[]);
    assert_hint(&agent, "shared set config @app.yaml", 0, "`tidings shared set config - <app.yaml`");
    assert_hint(&agent, "shared list /flags/", 0, "remove it from the prefix");
    assert_hint(
        &agent,
        "shared export backup.json",
        0,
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
