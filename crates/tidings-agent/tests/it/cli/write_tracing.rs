//! Tests `tidings trace`, which follows a write through a cluster of real agents.

use serde_json::{Value, json};

use crate::harness::Agent;

#[test]
fn trace_reports_when_and_how_each_node_received_a_write() {
    let ann = Agent::start("ann", &["--interval", "100ms"]);
    let peers = ["bob", "cid"].map(|name| Agent::start_with_seed(name, &ann, &["--interval", "100ms"]));
    ann.wait_for_live_members(3);
    for peer in &peers {
        peer.wait_for_live_members(3);
    }
    let trace = ann.run_cli_json(&["trace", "a/key", "green"]);
    assert_eq!((&trace["owner"], &trace["key"]), (&json!("ann"), &json!("a/key")));
    let nodes = trace["nodes"].as_array().expect("a list");
    assert_eq!((&nodes[0]["name"], &nodes[0]["by"]), (&json!("ann"), &json!("own")));
    let mut names: Vec<_> = nodes.iter().map(|node| node["name"].clone()).collect();
    names.sort_by_key(Value::to_string);
    assert_eq!(names, ["ann", "bob", "cid"]);
    for node in &nodes[1..] {
        assert!(node["after_ms"].as_f64() >= Some(0.0) && node["error_ms"].as_f64() > Some(0.0), "{node}");
        assert!(node["copies"].as_u64() >= Some(1), "{node}");
    }
    let last_expectation =
        trace["expected"].as_array().and_then(|expectations| expectations.last()).expect("an expectation");
    assert_eq!(last_expectation["nodes"], 3);
    assert!(last_expectation["least_ms"].as_f64() <= last_expectation["after_ms"].as_f64());
    let table = ann.run_cli_ok(&["trace", "a/key"]);
    assert!(table.starts_with("NODE ") && table.contains("\nall nodes had the write after "), "{table}");
    assert_eq!(peers[0].run_cli_json(&["get", "ann", "a/key"])["value"], "green");
}

#[test]
fn tracing_an_existing_key_preserves_value_and_ttl() {
    let ann = Agent::start("ann", &[]);
    ann.run_cli_ok(&["set", "lease", "mine", "--ttl", "10m", "--ephemeral"]);
    let entry_before = ann.run_cli_json(&["get", "@self", "lease"]);
    let table = ann.run_cli_ok(&["trace", "lease"]);
    assert!(table.ends_with("ann is the only live node, so the write was not sent anywhere\n"), "{table}");
    let entry_after = ann.run_cli_json(&["get", "@self", "lease"]);
    assert_eq!((&entry_after["value"], &entry_after["ephemeral"]), (&json!("mine"), &json!(true)));
    assert!(
        entry_after["ttl_ms"].as_u64() <= entry_before["ttl_ms"].as_u64()
            && entry_after["version"] != entry_before["version"]
    );
    ann.run_cli_ok(&["trace", "new"]);
    assert!(
        ann.run_cli_json(&["get", "@self", "new"])["value"].as_str().is_some_and(|time| time.ends_with('Z'))
    );
    ann.run_cli(&["trace", ""]).assert_failed(1, "the key is empty");
    ann.run_cli(&["trace", "tidings/x", "y"]).assert_failed(1, "belong to the protocol");
}
