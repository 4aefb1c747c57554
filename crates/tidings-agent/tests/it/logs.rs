//! Tests that the log records membership changes, as text and as JSON.

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Agent, wait_for_log};

#[test]
fn logs_each_membership_change() {
    let dir = TempDir::new().expect("a directory");
    let log_path = dir.path().join("log");
    let agent = Agent::start_with_log_file("api-1", &[], &log_path);
    let departed = Agent::start_with_seed("api-2", &agent, &[]);
    let crashed = Agent::start_with_seed("api-3", &agent, &[]);
    agent.wait_for_live_members(3);
    departed.run_cli_ok(&["leave"]);
    drop(crashed);
    agent.wait_for_live_members(1);
    let _restarted = Agent::start_with_seed("api-3", &agent, &[]);
    let expected_lines = [
        "a node is live node=api-2",
        "a node departed (left the cluster gracefully) node=api-2",
        "a node is unreachable node=api-3 phi=",
        "a node is live again node=api-3 away_s=",
    ];
    let log = wait_for_log(&log_path, &expected_lines);
    assert_eq!(log.matches("a node is unreachable").count(), 1, "{log}");
}

#[test]
fn json_log_format_writes_one_object_per_line() {
    let dir = TempDir::new().expect("a directory");
    let log_path = dir.path().join("log");
    let script = format!("TIDINGS_LOG=info exec \"$0\" \"$@\" 2>{}", log_path.display());
    let agent = Agent::start_via_shell(&script, "api-1", &["--log-format", "json"]);
    let _peer = Agent::start_with_seed("api-2", &agent, &[]);
    let log = wait_for_log(&log_path, &["a node is live"]);
    let records = log.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let live_nodes =
        records.filter(|record| record["message"] == "a node is live").map(|record| record["node"].clone());
    assert_eq!(live_nodes.collect::<Vec<_>>(), ["api-2"]);
}
