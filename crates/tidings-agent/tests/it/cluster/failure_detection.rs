//! Tests failure detection between real agents: that an agent shows why it suspects a node, and that it does
//! not blame its peers for its own pause.

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::Agent;

#[test]
fn state_command_shows_phi_components_and_failure_witnesses() {
    let witness = Agent::start("witness", &[]);
    let peers = [Agent::start_with_seed("a", &witness, &[]), Agent::start_with_seed("b", &witness, &[])];
    for agent in [&witness, &peers[0], &peers[1]] {
        agent.wait_for_live_members(3);
    }
    assert_eq!(
        witness.get_json("/v1/kv?owner=witness")[0]["suspected"],
        Value::Null,
        "nobody suspects itself"
    );
    let initial_suspicion = witness.run_cli_json(&["state", "b"])[0]["suspected"].clone();
    assert!(
        initial_suspicion["quiet_ms"].is_u64() && initial_suspicion["phi"].is_number(),
        "{initial_suspicion}"
    );
    let wide_table = witness.run_cli_ok(&["state", "b", "-o", "wide"]);
    assert!(
        wide_table.contains("  PHI  THRESHOLD\nb  ") && !wide_table.contains("SUSPECTED"),
        "{wide_table}"
    );

    let [survivor, victim] = peers;
    // The crash watch would detect a killed agent before any probe has failed.
    victim.signal("STOP");
    let suspicion_of = |nodes: &Value| nodes[0]["suspected"].clone();
    let accusers = |nodes: &Value| suspicion_of(nodes)["accusers"].as_array().expect("an array").clone();
    let accused_state = witness.poll_json_until("/v1/kv?owner=b", |nodes| !accusers(nodes).is_empty());
    for accuser in accusers(&accused_state) {
        assert!(["witness", "a"].contains(&accuser["name"].as_str().expect("a name")), "{accused_state}");
        assert!(accuser["failed"].as_u64() > Some(0), "{accused_state}");
    }
    witness.poll_json_until("/v1/members/b", |member| member["state"] == "unreachable");
    // The witness's own phi can still be below the threshold at that moment.
    witness.poll_json_until("/v1/kv?owner=b", |nodes| suspicion_of(nodes)["phi"].as_f64() >= Some(8.0));
    let suspicion = suspicion_of(&witness.run_cli_json(&["state", "b"]));
    let number = |field: &str| suspicion[field].as_f64().expect("a number");
    assert!(number("phi") >= 8.0 && number("threshold") >= 8.0, "{suspicion}");
    assert!((number("phi") - number("silence").max(number("attempts"))).abs() < 1e-9, "{suspicion}");
    assert!(number("quiet_ms") >= 200.0, "longer than the patience: {suspicion}");
    let table = witness.run_cli_ok(&["state"]);
    assert!(table.contains("\nNODE  LAST CONTACT  FAILED PROBES  ") && table.contains("\nb  "), "{table}");
    assert!(
        survivor.run_cli_ok(&["state", "witness", "-o", "wide"]).contains("\nwitness  "),
        "a wide table has all"
    );
}

/// An agent that is paused by SIGSTOP hears nothing from its peers. It must not take that as a sign that they
/// have failed.
#[test]
fn agent_marks_no_peer_unreachable_after_a_local_pause() {
    let dir = TempDir::new().expect("a directory");
    let log_path = |name: &str| dir.path().join(name);
    let observer = Agent::start_with_log_file("judge", &[], &log_path("judge"));
    let seed = observer.gossip_address.to_string();
    let peer = Agent::start_with_seed("other", &observer, &[]);
    let stopped = Agent::start_with_log_file("stopped", &["--seed", &seed], &log_path("stopped"));
    for agent in [&observer, &peer, &stopped] {
        agent.wait_for_live_members(3);
    }
    let rounds = |status: &Value| status["rounds"].as_u64().expect("a number");
    stopped.signal("STOP");
    observer.wait_for_live_members(2);
    assert_eq!(observer.member("stopped")["state"], "unreachable");
    // The pause lasts long enough that silence alone would make the paused agent convict all its peers.
    let rounds_at_verdict = rounds(&observer.get_json("/v1/status"));
    observer.poll_json_until("/v1/status", |status| rounds(status) >= rounds_at_verdict + 30);
    stopped.signal("CONT");
    let rounds_at_resume = rounds(&stopped.get_json("/v1/status"));
    stopped.poll_json_until("/v1/status", |status| {
        assert_eq!((&status["live"], &status["unreachable"]), (&json!(3), &json!(0)));
        rounds(status) >= rounds_at_resume + 10
    });
    observer.wait_for_live_members(3);
    // The log also reveals any state change between two polls.
    let read_log = |name: &str| fs::read_to_string(log_path(name)).expect("the agent wrote it");
    assert!(read_log("judge").contains("kind=Unreachable"), "{}", read_log("judge"));
    assert!(read_log("stopped").contains("kind=Live"), "{}", read_log("stopped"));
    assert!(!read_log("stopped").contains("kind=Unreachable"), "{}", read_log("stopped"));
}
