//! Tests `tidings why`, which explains a node's state, and `tidings views`, which compares how the nodes see
//! each other.

use serde_json::{Value, json};

use crate::harness::Agent;

#[test]
fn why_command_explains_a_peer_crash_after_an_agent_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let data_dir = dir.path().to_str().expect("text");
    let mut ann = Agent::start("ann", &["--data-dir", data_dir, "--interval", "100ms"]);
    let bob = Agent::start_with_seed("bob", &ann, &["--crash-watch", "off"]);
    ann.wait_for_live_members(2);
    drop(bob);
    let path = "/v1/members/bob/history";
    let was_unreachable = |changes: &Value| {
        changes
            .as_array()
            .is_some_and(|changes| changes.iter().any(|change| change["state"] == "unreachable"))
    };
    ann.poll_json_until(path, was_unreachable);
    let members = ann.get_json("/v1/members");
    let bob_member =
        members.as_array().expect("a list").iter().find(|member| member["name"] == "bob").expect("bob");
    assert_eq!(bob_member["release"], env!("CARGO_PKG_VERSION"));
    assert!(bob_member["since"].is_string() && bob_member["place"].is_u64(), "{bob_member}");
    // Ann has lost her only peer, so she cannot know who has joined since.
    ann.run_cli(&["why", "nobody"]).assert_failed(6, "unknown node \"nobody\"");
    let gossip_address = ann.gossip_address.to_string();
    ann.signal("TERM");
    ann.wait_for_exit();
    drop(ann);
    let ann =
        Agent::start("ann", &["--data-dir", data_dir, "--interval", "100ms", "--advertise", &gossip_address]);
    let why_output = ann.run_cli_ok(&["why", "bob"]);
    assert!(why_output.contains("unreachable: ") && why_output.contains("last contact "), "{why_output}");
    assert!(why_output.contains("failed probes: ") && why_output.contains(" by ann"), "{why_output}");
    assert_history_is_consistent(&ann, "bob");
    // Only bob could tell the restarted node which other nodes exist.
    ann.run_cli(&["why", "nobody"]).assert_failed(6, "has not joined its cluster");
}

/// Asserts that the history route, the timeline route, `tidings why` and `tidings timeline` report the same
/// state changes for `node`.
fn assert_history_is_consistent(agent: &Agent, node: &str) {
    let history = agent.get_json(&format!("/v1/members/{node}/history"));
    let timeline = agent.get_json("/v1/timeline?since=24h");
    let timeline_changes = timeline["changes"].as_array().expect("an array").iter();
    let node_changes: Vec<_> =
        timeline_changes.filter(|change| change["node"] == node && change["state"].is_string()).collect();
    let history = history.as_array().expect("an array");
    assert_eq!(node_changes.len(), history.len(), "{timeline}");
    for (timeline_change, history_change) in node_changes.iter().zip(history) {
        for field in ["at", "state", "was", "cause", "phi", "accusers", "quiet_ms", "heard_through"] {
            assert_eq!(timeline_change[field], history_change[field], "{field} of {timeline_change}");
        }
    }
    let time_and_last_column = |line: &str| {
        let (time, columns) = line.split_once("Z ")?;
        Some((time.to_owned(), columns.rsplit("  ").next()?.trim().to_owned()))
    };
    let why_output = agent.run_cli_ok(&["why", node]);
    let timeline_output = agent.run_cli_ok(&["timeline", "--since", "24h"]);
    let node_lines = timeline_output.lines().filter(|line| line.contains(&format!("  {node}  ")));
    let timeline_rows: Vec<_> = node_lines.filter_map(time_and_last_column).collect();
    let why_rows: Vec<_> = why_output.lines().filter_map(time_and_last_column).collect();
    assert_eq!(timeline_rows, why_rows);
}

/// Pauses and resumes the node `cid`. `tidings why` on the node `ann` must say how `ann` learned of the
/// recovery: directly from `cid`, or through their peer `bob`.
#[test]
fn why_command_names_the_witness_of_a_node_recovery() {
    let ann = Agent::start("ann", &["--interval", "100ms"]);
    let peers = ["bob", "cid"].map(|name| Agent::start_with_seed(name, &ann, &["--interval", "100ms"]));
    ann.wait_for_live_members(3);
    let path = "/v1/members/cid/history";
    let latest_change =
        |changes: &Value| changes.as_array().and_then(|changes| changes.last().cloned()).unwrap_or_default();
    peers[1].signal("STOP");
    ann.poll_json_until(path, |changes| latest_change(changes)["state"] == "unreachable");
    let why_output = ann.run_cli_ok(&["why", "cid"]);
    assert!(
        why_output
            .lines()
            .last()
            .is_some_and(|line| line.starts_with("now ") && line.contains("unreachable according to ann")),
        "{why_output}"
    );
    peers[1].signal("CONT");
    let changes = ann.poll_json_until(path, |changes| latest_change(changes)["state"] == "live");
    assert_history_is_consistent(&ann, "cid");
    let heard_through = latest_change(&changes)["heard_through"].clone();
    assert!(heard_through == "cid" || heard_through == "bob", "{changes}");
    let why_output = ann.run_cli_ok(&["why", "cid"]);
    assert!(
        why_output.contains(": cid replied directly") || why_output.contains(": bob had contact with cid"),
        "{why_output}"
    );
    assert!(
        why_output.contains("\nnow ") && why_output.contains("  live according to ann"),
        "what was so before is not told as now: {why_output}"
    );
}

/// The CLI's tables must show a suspected node as suspected, not as live. The test pauses a node twice,
/// because a node that hangs soon after a recovery stays suspected for 60 gossip intervals,
/// which leaves ample time to run the commands.
#[test]
fn cli_tables_distinguish_suspected_from_live_nodes() {
    let args = ["--interval", "500ms"];
    let ann = Agent::start("ann", &args);
    let bob = Agent::start_with_seed("bob", &ann, &args);
    ann.wait_for_live_members(2);
    bob.signal("STOP");
    ann.wait_for_live_members(1);
    bob.signal("CONT");
    ann.wait_for_live_members(2);
    bob.signal("STOP");
    ann.poll_json_until("/v1/members/bob", |member| member["answers"] == false);

    let why_output = ann.run_cli_ok(&["why", "bob"]);
    let current_state =
        why_output.lines().last().and_then(|line| line.strip_prefix("now")).expect("a line for the present");
    assert!(
        current_state.trim_start().starts_with("suspected, last contact ")
            && current_state.ends_with(" s ago"),
        "{why_output}"
    );
    let members = ann.run_cli_ok(&["members"]);
    assert!(members.contains("\n1 live · 1 suspected · 0 unreachable"), "{members}");
    let views = ann.run_cli_ok(&["views"]);
    assert!(views.ends_with("\nsuspected by ann: bob\n") && !views.contains("all nodes are live"), "{views}");
    let wait_output = ann.run_cli_ok(&["wait", "--members", "2"]);
    assert!(wait_output.starts_with("2 live, including 1 suspected, "), "{wait_output}");

    // In JSON, a suspected node still counts as live.
    assert_eq!(ann.member("bob")["state"], "live");
    let status = ann.get_json("/v1/status");
    assert_eq!((&status["live"], &status["silent"]), (&json!(2), &json!(1)));
}

#[test]
fn views_command_shows_agreement_and_unreachable_nodes() {
    let ann = Agent::start("ann", &["--interval", "100ms"]);
    let bob = Agent::start_with_seed("bob", &ann, &["--interval", "100ms"]);
    let cid = Agent::start_with_seed("cid", &ann, &["--interval", "100ms"]);
    ann.wait_for_live_members(3);
    bob.wait_for_live_members(3);
    let all_agree = |views: &Value| {
        views["nodes"].as_array().is_some_and(|nodes| nodes.iter().all(|view| view["agrees"] == true))
    };
    let views = ann.poll_json_until("/v1/views", all_agree);
    let names: Vec<_> = views["nodes"].as_array().expect("a list").iter().map(|view| &view["name"]).collect();
    assert_eq!(views["asker"], "ann");
    assert_eq!(names, ["ann", "bob", "cid"]);
    drop(cid);
    let all_see_cid_unreachable = |views: &Value| {
        let nodes = views["nodes"].as_array().expect("a list");
        nodes.len() == 2 && nodes.iter().all(|view| view["not_live"] == json!({"cid": "unreachable"}))
    };
    ann.poll_json_until("/v1/views", all_see_cid_unreachable);
    assert_eq!(
        ann.run_cli_ok(&["views"]),
        "the 2 nodes that replied agree: cid is unreachable\nnot queried, because unreachable from ann: cid\n"
    );
    let table = ann.run_cli_ok(&["views", "bob"]);
    let rows: Vec<_> = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>()).collect();
    assert_eq!(
        rows[..3],
        [
            vec!["NODE", "STATE", "UPDATES"],
            vec!["ann", "live", "up", "to", "date"],
            vec!["cid", "unreachable", "up", "to", "date"]
        ]
    );
    assert_eq!(ann.run_cli_json(&["views", "bob"])["nodes"][0]["name"], "bob");
    ann.run_cli(&["views", "eve"]).assert_failed(1, "there is no live node named \"eve\"");
}

#[test]
fn exchanges_endpoint_lists_recent_gossip_peers() {
    let ann = Agent::start("ann", &[]);
    let _bob = Agent::start_with_seed("bob", &ann, &[]);
    let has_answered_exchange = |exchanges: &Value| {
        let exchanges = exchanges.as_array().expect("an array");
        exchanges.iter().any(|exchange| {
            exchange["from"] == "ann" && exchange["to"] == "bob" && exchange["answered"] == true
        })
    };
    ann.poll_json_until("/v1/exchanges", has_answered_exchange);
}

#[test]
fn why_command_prints_a_new_nodes_history_as_json() {
    let ann = Agent::start("ann", &[]);
    let bob = Agent::start_with_seed("bob", &ann, &[]);
    ann.wait_for_live_members(2);
    bob.wait_for_live_members(2);
    let states = |agent: &Agent, node: &str| -> Vec<_> {
        let changes = agent.run_cli_json(&["why", node]);
        changes.as_array().expect("a list").iter().map(|change| change["state"].clone()).collect()
    };
    assert_eq!(states(&ann, "bob")[..2], ["joined", "live"]);
    assert_eq!(states(&bob, "ann")[..1], ["live"], "ann was there first");
    assert!(states(&ann, "ann").is_empty());
}
