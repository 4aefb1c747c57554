//! Tests reading keys across nodes, and the filters of `tidings members`.

use serde_json::Value;

use crate::harness::{Agent, reserve_address};

/// Returns `OWNER/KEY` for each entry in the JSON of `tidings state`.
pub(crate) fn key_paths(nodes: &Value) -> Vec<String> {
    let nodes = nodes.as_array().expect("a list of nodes");
    let entries = nodes.iter().flat_map(|node| node["entries"].as_array().expect("a list of entries"));
    entries.map(|entry| ["owner", "key"].map(|field| entry[field].as_str().expect(field)).join("/")).collect()
}

/// Starts two agents, and waits until the second has the keys of the first.
fn start_agents_with_keys() -> [Agent; 2] {
    let first = Agent::start("api-1", &[]);
    let second = Agent::start_with_seed("api-2", &first, &[]);
    second.run_cli_ok(&["set", "colors", "2"]);
    for key in ["a b&c", "colors", "color"] {
        first.run_cli_ok(&["set", key, "1"]);
        second.wait_for_key(&format!("api-1/{key}"));
    }
    [first, second]
}

#[test]
fn state_selects_keys_by_prefix_or_name() {
    let [_first, second] = start_agents_with_keys();
    let search = |args: &[&str]| key_paths(&second.run_cli_json(&[&["state"], args].concat()));
    assert_eq!(search(&["--prefix", "col"]), ["api-1/color", "api-1/colors", "api-2/colors"]);
    assert_eq!(search(&["--key", "color"]), ["api-1/color"]);
    assert_eq!(search(&["--key", "a b&c"]), ["api-1/a b&c"]);
    assert_eq!(search(&["api-2", "--key", "colors"]), ["api-2/colors"]);
    assert!(search(&["--key", "col"]).is_empty());
    let table = second.run_cli_ok(&["state", "--key", "color"]);
    assert!(table.ends_with("1 key from 1 node, as seen by api-2\n"), "{table}");
}

#[test]
fn search_warns_if_the_agent_has_not_joined() {
    let seed = reserve_address().to_string();
    let agent = Agent::start("api-1", &["--seed", &seed, "--ready-alone-after", "never"]);
    let stderr = agent.run_cli(&["state", "--key", "color"]).stderr;
    assert!(stderr.starts_with("warning: the keys and services of other nodes may be missing"), "{stderr}");
}

#[test]
fn failed_reads_name_the_nodes_that_have_the_key() {
    let [first, second] = start_agents_with_keys();
    second.run_cli(&["get", "color"]).assert_failed(1, "api-1 has this key: run `tidings get api-1 color`");
    second.run_cli(&["get", "a b&c"]).assert_failed(1, "`tidings get api-1 'a b&c'`");
    second.run_cli(&["get", "api-1/color"]).assert_failed(1, "arguments: `tidings get api-1 color`");
    second.run_cli(&["state", "color"]).assert_failed(1, "`tidings state --key color`");

    let third = Agent::start_with_seed("api-3", &second, &[]);
    third.wait_for_key("api-1/colors");
    third.wait_for_key("api-2/colors");
    first.run_cli_ok(&["leave"]);
    third.poll_json_until("/v1/members/api-1", |member| member["state"] == "departed");
    third.run_cli(&["get", "colors"]).assert_failed(1, "api-2, api-1 (departed) have this key");
}

#[test]
fn members_filters_by_state_and_zone() {
    let first = Agent::start("api-1", &["--zone", "eu"]);
    let second = Agent::start_with_seed("api-2", &first, &["--zone", "us"]);
    first.poll_json_until("/v1/members", |members| members[1]["zone"] == "us");
    let names = |args: &[&str]| -> Vec<Value> {
        let members = first.run_cli_json(&[&["members"], args].concat());
        members.as_array().expect("a list").iter().map(|member| member["name"].clone()).collect()
    };
    assert_eq!(names(&["--zone", "US"]), ["api-2"]);
    assert!(first.run_cli(&["members", "--zone", "ue"]).stderr.contains("the known zones are eu, us"));

    second.run_cli_ok(&["leave"]);
    first.poll_json_until("/v1/members/api-2", |member| member["state"] == "departed");
    assert_eq!(names(&["--status", "Alive"]), ["api-1"]);
    assert_eq!(names(&["--state", "live,departed"]), ["api-1", "api-2"]);
    assert!(names(&["--state", "departed", "--zone", "eu"]).is_empty());
    let table = first.run_cli_ok(&["members", "--state", "departed"]);
    let summary = "1 node listed, out of 1 live · 0 unreachable · 1 departed, as seen by api-1";
    assert_eq!(table.lines().nth(2), Some(summary));

    first.run_cli_ok(&["remove", "api-2"]);
    assert_eq!(names(&["--state", "forgotten"]), ["api-2"]);
}
