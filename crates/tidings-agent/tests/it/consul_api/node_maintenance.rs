//! Tests node maintenance, through the command line, the HTTP API and the Consul API.

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{CONSUL_FLAGS, array_len, consul_get, consul_put, repeat_blocking_query_until};
use crate::harness::Agent;

fn register(agent: &Agent, id: &str) {
    agent.run_cli_ok(&["service", "register", "web", "--id", id, "--address", ":80"]);
}

/// Returns the text field `name` of each item in `list`.
fn column<'a>(list: &'a Value, name: &str) -> Vec<&'a str> {
    list.as_array().into_iter().flatten().map(|item| item[name].as_str().unwrap_or_default()).collect()
}

#[track_caller]
fn assert_health(agent: &Agent, expected: &[&str]) {
    assert_eq!(column(&agent.get_json("/v1/services/web"), "health"), expected);
}

fn maintenance_check_ids(checks: &Value) -> Vec<&str> {
    column(checks, "CheckID").into_iter().filter(|id| id.contains("_maintenance")).collect()
}

#[test]
fn maintenance_covers_every_kind_of_instance_and_restores_its_own_state() {
    let owner = Agent::start("one", &CONSUL_FLAGS);
    let peer = Agent::start_with_seed("two", &owner, &[]);
    register(&owner, "a");
    register(&owner, "b");
    owner.run_cli_ok(&["service", "maintenance", "web", "--id", "b", "on"]);
    owner.run_cli_ok(&["set", "service/web/c", r#"{"port":80,"health":"failing","reason":"full","own":7}"#]);
    owner.run_cli_ok(&["maintenance", "on", "--reason", "new disk"]);
    register(&owner, "d");
    consul_put(&owner, "agent/service/register", &json!({"Name": "web", "ID": "e", "Port": 80}));
    owner.run_cli_ok(&["set", "service/web/f", r#"{"port":80}"#, "--ttl", "1h"]);
    owner.run_cli_ok(&["service", "maintenance", "web", "--id", "a", "off"]);
    let instances = peer.poll_json_until("/v1/services/web", |instances| array_len(instances) == 6);
    assert_eq!(column(&instances, "health"), ["maintenance"; 6]);
    assert!(peer.run_cli_ok(&["services"]).contains("its node is in maintenance: new disk"));
    assert!(owner.run_cli_ok(&["status", "--check"]).contains("one is in maintenance (new disk)"));

    assert_eq!(owner.run_cli_ok(&["maintenance", "off"]).trim(), "one is not in maintenance");
    assert_health(&owner, &["passing", "maintenance", "failing", "passing", "passing", "passing"]);
    assert_eq!(
        owner.run_cli_ok(&["get", "service/web/c"]).trim(),
        r#"{"health":"failing","own":7,"port":80,"reason":"full"}"#
    );
    assert!(owner.run_cli_json(&["get", "service/web/f"])["ttl_ms"].is_u64());
}

#[test]
fn a_restart_does_not_rewrite_instances_as_live() {
    let dir = TempDir::new().expect("a directory");
    let flags = ["--data-dir", dir.path().to_str().expect("UTF-8")];
    let agent = Agent::start("one", &flags);
    register(&agent, "a");
    agent.run_cli_ok(&["set", "service/web/b", r#"{"port":80}"#, "--ttl", "1h"]);
    agent.run_cli_ok(&["set", "service/web/c", r#"{"port":80,"checked":true}"#]);
    agent.run_cli_ok(&["maintenance", "on"]);
    let version = |agent: &Agent| agent.run_cli_json(&["get", "service/web/a"])["version"].as_u64();
    let saved_version = version(&agent).expect("a version");
    drop(agent);

    let agent = Agent::start("one", &flags);
    assert_health(&agent, &["maintenance"; 3]);
    register(&agent, "a");
    assert_eq!(version(&agent), Some(saved_version));
    agent.run_cli_ok(&["maintenance", "off"]);
    // Whatever checked the third instance may not have survived the restart.
    assert_health(&agent, &["passing", "passing", "failing"]);
}

#[test]
fn consul_clients_see_one_node_check_and_only_requested_service_maintenance() {
    let owner = Agent::start("one", &CONSUL_FLAGS);
    let peer = Agent::start_with_seed("two", &owner, &CONSUL_FLAGS);
    peer.wait_for_live_members(2);
    consul_put(&owner, "agent/maintenance?enable=true&reason=reboot", &Value::Null);
    assert_eq!(
        owner.run_cli_json(&["maintenance"]),
        json!({"node": "one", "maintenance": true, "reason": "reboot"})
    );
    repeat_blocking_query_until(&peer, "health/node/one", |checks| {
        maintenance_check_ids(checks) == ["_node_maintenance"]
    });
    for id in ["a", "b"] {
        consul_put(&owner, "agent/service/register", &json!({"Name": "web", "ID": id, "Port": 80}));
    }
    consul_put(&owner, "agent/service/maintenance/b?enable=true", &Value::Null);
    let checks = consul_get(&owner, "health/node/one");
    assert_eq!(maintenance_check_ids(&checks), ["_node_maintenance", "_service_maintenance:b"]);
    assert_eq!(consul_get(&owner, "health/service/web?passing"), json!([]));
    consul_put(&owner, "agent/maintenance?enable=false", &Value::Null);
    assert_health(&owner, &["passing", "maintenance"]);
}

#[test]
fn a_key_written_by_another_node_is_taken_out_of_service() {
    let owner = Agent::start("one", &["--allow-requests", "service/web/a"]);
    let peer = Agent::start_with_seed("two", &owner, &[]);
    peer.wait_for_live_members(2);
    owner.run_cli_ok(&["maintenance", "on"]);
    peer.run_cli_ok(&["set", "service/web/a", r#"{"port":80}"#, "--owner", "one"]);
    assert_health(&owner, &["maintenance"]);
}

#[test]
fn a_drain_outlasts_maintenance_but_an_echoed_response_does_not() {
    let agent = Agent::start("one", &[]);
    register(&agent, "a");
    register(&agent, "b");
    agent.run_cli_ok(&["maintenance", "on"]);
    agent.run_cli_ok(&["service", "drain", "web", "--id", "a"]);
    let response = agent.get_json("/v1/services/web/b").to_string();
    assert_eq!(agent.request("PUT", "/v1/services/web/b", response.as_bytes()).status, 200);
    agent.run_cli_ok(&["maintenance", "off"]);
    assert_eq!(column(&agent.get_json("/v1/services/web"), "reason"), ["it was drained", ""]);
}

#[test]
fn unusual_input_is_accepted_or_refused_with_a_fix() {
    let agent = Agent::start("one", &[]);
    register(&agent, "a");
    let reason = format!("a\r\n{}", "é".repeat(200));
    agent.run_cli_ok(&["maintenance", "ON", "--reason", &reason]);
    assert_health(&agent, &["maintenance"]);
    let response = agent.request("PUT", "/v1/maintenance", "\u{feff}On\r\n".as_bytes());
    assert_eq!(response.json()["reason"], reason);
    agent.run_cli(&["maintenance", "on", "--reason", &"x".repeat(1_025)]).assert_failed(1, "too long");
    agent.run_cli(&["maintenance", "--reason", "x"]).assert_failed(2, "only when turning maintenance on");
}
