//! Why a node is as it is, and how all nodes see each other.

use serde_json::{Value, json};

use crate::harness::Agent;

#[test]
fn why_still_explains_a_crash_after_the_agent_was_restarted() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().to_str().expect("text");
    let mut ann = Agent::start("ann", &["--data-dir", data, "--interval", "100ms"]);
    let bob = Agent::join("bob", &ann, &["--interval", "100ms"]);
    ann.wait_for_members(2);
    drop(bob);
    let path = "/v1/members/bob/history";
    let is_gone = |changes: &Value| {
        changes.as_array().is_some_and(|all| all.iter().any(|one| one["state"] == "unreachable"))
    };
    ann.fetch_until(path, is_gone);
    let members = ann.fetch("/v1/members");
    let bob = members.as_array().expect("a list").iter().find(|member| member["name"] == "bob").expect("bob");
    assert_eq!(bob["release"], env!("CARGO_PKG_VERSION"));
    assert!(bob["since"].is_string() && bob["place"].is_u64(), "{bob}");
    let gossip = ann.gossip.to_string();
    ann.signal("TERM");
    ann.ended();
    drop(ann);
    let ann = Agent::start("ann", &["--data-dir", data, "--interval", "100ms", "--advertise", &gossip]);
    let why = ann.ok(&["why", "bob"]);
    assert!(why.contains("unreachable: ") && why.contains("last contact "), "{why}");
    assert!(why.contains("failed probes: ") && why.contains(" by ann"), "{why}");
    same_everywhere(&ann, "bob");
    ann.run(&["why", "nobody"]).failed(1, "no node \"nobody\" is known");
}

/// Checks that the history of a node, the timeline and both commands have the same changes of it.
fn same_everywhere(agent: &Agent, node: &str) {
    let history = agent.fetch(&format!("/v1/members/{node}/history"));
    let timeline = agent.fetch("/v1/timeline?since=24h");
    let all = timeline["changes"].as_array().expect("an array").iter();
    let own: Vec<_> = all.filter(|one| one["node"] == node && one["state"].is_string()).collect();
    let history = history.as_array().expect("an array");
    assert_eq!(own.len(), history.len(), "{timeline}");
    for (one, other) in own.iter().zip(history) {
        for field in ["at", "state", "was", "cause", "phi", "accusers", "quiet_ms", "heard_through"] {
            assert_eq!(one[field], other[field], "{field} of {one}");
        }
    }
    // The time and the last column.
    let line = |line: &str| {
        let (at, said) = line.split_once("Z ")?;
        Some((at.to_owned(), said.rsplit("  ").next()?.trim().to_owned()))
    };
    let why = agent.ok(&["why", node]);
    let lines = agent.ok(&["timeline", "--since", "24h"]);
    let lines = lines.lines().filter(|line| line.contains(&format!("  {node}  "))).filter_map(line);
    let lines = lines.collect::<Vec<_>>();
    let why = why.lines().filter_map(line).collect::<Vec<_>>();
    assert_eq!(lines, why);
}

/// A node that stood still was heard again: by itself, or through the other one.
#[test]
fn why_tells_who_heard_from_a_node_that_is_back() {
    let ann = Agent::start("ann", &["--interval", "100ms"]);
    let others = ["bob", "cid"].map(|name| Agent::join(name, &ann, &["--interval", "100ms"]));
    ann.wait_for_members(3);
    let path = "/v1/members/cid/history";
    let last = |changes: &Value| changes.as_array().and_then(|all| all.last().cloned()).unwrap_or_default();
    others[1].signal("STOP");
    ann.fetch_until(path, |changes| last(changes)["state"] == "unreachable");
    let why = ann.ok(&["why", "cid"]);
    assert!(
        why.lines()
            .last()
            .is_some_and(|line| line.starts_with("now ") && line.contains("unreachable according to ann")),
        "{why}"
    );
    others[1].signal("CONT");
    let changes = ann.fetch_until(path, |changes| last(changes)["state"] == "live");
    same_everywhere(&ann, "cid");
    let through = last(&changes)["heard_through"].clone();
    assert!(through == "cid" || through == "bob", "{changes}");
    let why = ann.ok(&["why", "cid"]);
    assert!(why.contains(": it answered") || why.contains(": bob had contact with it"), "{why}");
    assert!(
        why.contains("\nnow ") && why.contains("  live according to ann"),
        "what was so before is not told as now: {why}"
    );
}

/// A node that crashes soon after it returned stays suspected for 60 intervals, which is ample time to look at it.
#[test]
fn a_suspected_node_is_not_called_live() {
    let args = ["--interval", "500ms"];
    let ann = Agent::start("ann", &args);
    let bob = Agent::join("bob", &ann, &args);
    ann.wait_for_members(2);
    bob.signal("STOP");
    ann.wait_for_members(1);
    bob.signal("CONT");
    ann.wait_for_members(2);
    bob.signal("KILL");
    ann.fetch_until("/v1/members/bob", |bob| bob["answers"] == false);

    let why = ann.ok(&["why", "bob"]);
    let now = why.lines().last().and_then(|line| line.strip_prefix("now")).expect("a line for the present");
    assert!(now.trim_start().starts_with("suspected, last contact ") && now.ends_with(" s ago"), "{why}");
    let members = ann.ok(&["members"]);
    assert!(members.contains("\n1 live · 1 suspected · 0 unreachable"), "{members}");
    let views = ann.ok(&["views"]);
    assert!(views.ends_with("\nsuspected by ann: bob\n") && !views.contains("all are live"), "{views}");
    let waited = ann.ok(&["wait", "--members", "2"]);
    assert!(waited.starts_with("1 live and 1 suspected, after "), "{waited}");

    // In JSON, a suspected node still counts as live.
    assert_eq!(ann.member("bob")["state"], "live");
    let status = ann.fetch("/v1/status");
    assert_eq!((&status["live"], &status["silent"]), (&json!(2), &json!(1)));
}

#[test]
fn views_show_who_lacks_what_and_who_is_gone() {
    let ann = Agent::start("ann", &["--interval", "100ms"]);
    let bob = Agent::join("bob", &ann, &["--interval", "100ms"]);
    let cid = Agent::join("cid", &ann, &["--interval", "100ms"]);
    ann.wait_for_members(3);
    bob.wait_for_members(3);
    let agree = |views: &Value| {
        views["nodes"].as_array().is_some_and(|all| all.iter().all(|one| one["agrees"] == true))
    };
    let views = ann.fetch_until("/v1/views", agree);
    let names: Vec<_> = views["nodes"].as_array().expect("a list").iter().map(|one| &one["name"]).collect();
    assert_eq!(views["asker"], "ann");
    assert_eq!(names, ["ann", "bob", "cid"]);
    drop(cid);
    let gone = |views: &Value| {
        let all = views["nodes"].as_array().expect("a list");
        all.len() == 2 && all.iter().all(|one| one["not_live"] == json!({"cid": "unreachable"}))
    };
    ann.fetch_until("/v1/views", gone);
    assert_eq!(
        ann.ok(&["views"]),
        "the 2 nodes that answered agree: cid is unreachable\nnot asked, because unreachable from ann: cid\n"
    );
    let table = ann.ok(&["views", "bob"]);
    let rows: Vec<_> = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>()).collect();
    assert_eq!(
        rows[..3],
        [vec!["NODE", "STATE", "UPDATES"], vec!["ann", "live", "all"], vec!["cid", "unreachable", "all"]]
    );
    assert_eq!(ann.json(&["views", "bob"])["nodes"][0]["name"], "bob");
    ann.run(&["views", "eve"]).failed(1, "no live node \"eve\" is known");
}

#[test]
fn exchanges_say_with_whom_a_node_talked() {
    let ann = Agent::start("ann", &[]);
    let _bob = Agent::join("bob", &ann, &[]);
    let is_answered = |all: &Value| {
        let all = all.as_array().expect("an array");
        all.iter().any(|one| one["from"] == "ann" && one["to"] == "bob" && one["answered"] == true)
    };
    ann.fetch_until("/v1/exchanges", is_answered);
}

#[test]
fn why_as_json_has_an_entry_live_for_a_node_that_joined() {
    let ann = Agent::start("ann", &[]);
    let bob = Agent::join("bob", &ann, &[]);
    ann.wait_for_members(2);
    bob.wait_for_members(2);
    let states = |agent: &Agent, node: &str| -> Vec<_> {
        let changes = agent.json(&["why", node]);
        changes.as_array().expect("a list").iter().map(|change| change["state"].clone()).collect()
    };
    assert_eq!(states(&ann, "bob")[..2], ["joined", "live"]);
    assert_eq!(states(&bob, "ann")[..1], ["live"], "ann was there first");
    assert!(states(&ann, "ann").is_empty());
}
