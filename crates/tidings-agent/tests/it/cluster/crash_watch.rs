//! Tests that agents detect a killed process through the crash watch, and explain that verdict.
//!
//! `multiple_hosts::connection_resets` tests that network faults cause no such verdict.

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster::keyring::{generate_key, write_key_file};
use crate::harness::{Agent, wait_for_log};

/// With these flags, neither failed probes nor missing heartbeats lead to a verdict before a test times out.
const PATIENT_FLAGS: [&str; 4] = ["--interval", "2s", "--patience", "1000"];

fn wait_for_watched_nodes(agent: &Agent, count: usize) {
    agent.poll_json_until("/v1/status", |status| status["watched"].as_array().map(Vec::len) == Some(count));
}

/// Waits until each of the `agents` watches all the others, and would reach a verdict on them.
pub(crate) fn wait_until_crashes_are_detectable(agents: &[&Agent]) {
    for agent in agents {
        wait_for_watched_nodes(agent, agents.len() - 1);
    }
    // An agent that has just discovered its cluster suspends all verdicts for two intervals.
    let rounds = agents[0].get_json("/v1/status")["rounds"].as_u64().expect("a number");
    agents[0].poll_json_until("/v1/status", |status| status["rounds"].as_u64() >= Some(rounds + 3));
}

/// Waits until the latest entry in the history of `node` has the given `state`, and returns that entry.
fn wait_for_state_change(agent: &Agent, node: &str, state: &str) -> Value {
    let latest_change = |history: &Value| history.as_array().and_then(|changes| changes.last().cloned());
    let history = agent.poll_json_until(&format!("/v1/members/{node}/history"), |history| {
        latest_change(history).is_some_and(|change| change["state"] == state)
    });
    latest_change(&history).expect("the history is not empty")
}

#[test]
fn killed_agent_becomes_unreachable_with_the_evidence_of_two_nodes() {
    let dir = TempDir::new().expect("a directory");
    let log_path = dir.path().join("log");
    let ann = Agent::start_with_log_file("ann", &PATIENT_FLAGS, &log_path);
    let [bob, cid] = ["bob", "cid"].map(|name| Agent::start_with_seed(name, &ann, &PATIENT_FLAGS));
    cid.run_cli_ok(&["service", "register", "web", "--address", ":80"]);
    ann.run_cli_ok(&["wait", "--service", "web"]);
    wait_until_crashes_are_detectable(&[&ann, &bob, &cid]);
    let status_table = ann.run_cli_ok(&["status", "--verbose"]);
    assert!(status_table.contains("\nwatching    bob, cid (for crashes)\n"), "{status_table}");

    cid.signal("KILL");
    for (observer, witness) in [(&ann, "bob"), (&bob, "ann")] {
        let change = wait_for_state_change(observer, "cid", "unreachable");
        assert_eq!(change["crash"], json!({"watch_closed": true, "confirmed_by": witness}), "{change}");
    }
    let member = ann.member("cid");
    assert!(member["phi"].as_f64() >= Some(8.0), "{member}");
    assert_eq!(ann.get_json("/v1/services/web")[0]["doubtful"], true);

    let explanation = "unreachable: the process appears to have ended; watch connection closed; \
                       gossip port refused UDP and TCP, confirmed by bob; ";
    for command in [&["why", "cid"][..], &["why", "cid", "-o", "wide"], &["timeline"]] {
        let output = ann.run_cli_ok(command);
        assert!(output.contains(explanation) && !output.contains("phi"), "{output}");
    }
    wait_for_log(
        &log_path,
        &["a node is unreachable node=cid phi=8.0 cause=crash watch evidence=the process"],
    );
}

#[test]
fn encrypted_pair_detects_a_crash_and_the_following_restart() {
    let dir = TempDir::new().expect("a directory");
    let key = generate_key();
    let key_files = ["ann", "bob"].map(|name| write_key_file(&dir, name, &[&key]));
    let [ann_flags, bob_flags] =
        key_files.each_ref().map(|key_file| [&PATIENT_FLAGS[..], &["--key-file", key_file]].concat());
    let ann = Agent::start("ann", &ann_flags);
    let bob = Agent::start_with_seed("bob", &ann, &bob_flags);
    wait_until_crashes_are_detectable(&[&ann, &bob]);

    bob.signal("KILL");
    let change = wait_for_state_change(&ann, "bob", "unreachable");
    assert_eq!(change["crash"], json!({"watch_closed": true}), "no third node can confirm: {change}");

    let _restarted = Agent::start_with_seed("bob", &ann, &bob_flags);
    ann.wait_for_live_members(2);
    wait_for_watched_nodes(&ann, 1);
}

#[test]
fn terminated_agent_departs_without_becoming_unreachable() {
    let ann = Agent::start("ann", &PATIENT_FLAGS);
    let mut bob = Agent::start_with_seed("bob", &ann, &PATIENT_FLAGS);
    wait_until_crashes_are_detectable(&[&ann, &bob]);

    bob.signal("TERM");
    assert!(bob.wait_for_exit().success());
    wait_for_state_change(&ann, "bob", "departed");
    wait_for_watched_nodes(&ann, 0);
    let history = ann.get_json("/v1/members/bob/history").to_string();
    assert!(!history.contains("unreachable"), "{history}");
}

#[test]
fn agent_with_the_crash_watch_off_neither_watches_nor_is_watched() {
    let ann = Agent::start("ann", &["--crash-watch", "off"]);
    let [bob, cid] = ["bob", "cid"].map(|name| Agent::start_with_seed(name, &ann, &[]));
    bob.poll_json_until("/v1/status", |status| {
        status["watched"] == json!(["cid"]) && status["rounds"].as_u64() >= Some(20)
    });
    assert_eq!(ann.get_json("/v1/status")["watched"], json!([]));

    cid.signal("KILL");
    let change = wait_for_state_change(&ann, "cid", "unreachable");
    assert!(change["crash"].is_null(), "{change}");
}
