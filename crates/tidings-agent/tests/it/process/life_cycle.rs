//! Drives agents through the states of docs/readiness.md, and checks that all interfaces agree.

use std::fs;

use tempfile::TempDir;

use crate::harness::Agent;

/// Checks the column "Cut off" at an agent that has the key `color`.
fn assert_is_cut_off(agent: &Agent) {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("keys.json");
    fs::write(&file, r#"{"keys": [{"key": "color", "value": "blue"}]}"#).unwrap();
    let preview = ["shared", "import", file.to_str().unwrap(), "--dry-run"];
    for (args, exit_code) in
        [(&["shared", "export"][..], 6), (&preview, 6), (&["wait", "--converged", "--timeout", "0s"], 4)]
    {
        agent.run_cli(args).assert_failed(exit_code, "cut off");
        agent.run_cli_ok(&[args, &["--stale"]].concat());
    }
    for path in ["/v1/shared/color", "/v1/counters/logins"] {
        let response = agent.request("GET", path, b"");
        assert_eq!(response.status, 200, "{}", response.body);
        assert!(response.headers.contains("tidings-warning: possibly stale"), "{}", response.headers);
    }
    assert_eq!(agent.request("PUT", "/v1/shared/size?wait=10ms", b"9").status, 202);
    assert!(agent.run_cli(&["counter", "increment", "logins", "--ttl", "1h"]).stderr.contains("cut off"));
    assert_eq!(agent.request("DELETE", "/v1/counters/logins", b"").status, 202);
    assert_eq!(agent.run_cli(&["counter", "clear", "logins"]).exit_code, Some(4));
}

fn wait_until_cut_off(agent: &Agent) {
    agent.poll_json_until("/v1/status", |status| status["cut_off"] == true);
    agent.run_cli_ok(&["wait", "--shared"]);
    agent.poll_json_until("/v1/counters/logins", |counter| counter["cut_off"] == true);
    agent.poll_json_until("/v1/shared/color", |key| key["warning"].is_string());
}

#[test]
fn agent_that_is_cut_off_answers_alike_before_and_after_a_restart() {
    let dir = TempDir::new().unwrap();
    let flags = ["--data-dir", dir.path().to_str().unwrap()];
    let peer = Agent::start("peer", &[]);
    let mut agent = Agent::start_with_seed("ann", &peer, &flags);
    agent.run_cli_ok(&["wait", "--shared", "--members", "2"]);
    agent.run_cli_ok(&["shared", "set", "color", "red"]);
    agent.run_cli_ok(&["shared", "export"]);

    peer.signal("STOP");
    wait_until_cut_off(&agent);
    assert_is_cut_off(&agent);
    let output = agent.run_cli(&["leave"]);
    assert!(output.stderr.contains("last writes are unconfirmed"), "{}", output.stderr);
    agent.wait_for_exit();

    let agent = Agent::start_with_seed("ann", &peer, &flags);
    wait_until_cut_off(&agent);
    assert_is_cut_off(&agent);

    peer.signal("CONT");
    agent.run_cli_ok(&["wait", "--converged"]);
    peer.poll_json_until("/v1/shared?prefix=size", |listing| listing["keys"][0]["value"] == "9");
}
