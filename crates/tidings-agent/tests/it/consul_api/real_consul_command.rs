//! Runs the real `consul` command against Tidings agents, and checks the effects on another node.

use std::process::Command;

use serde_json::json;
use tempfile::TempDir;

use super::lookups::sorted_ids;
use super::{CONSUL_FLAGS, consul_get};
use crate::harness::Agent;
use crate::harness::process::Process;
use crate::harness::wait::wait_until;

pub(super) fn consul_command(agent: &Agent, args: &[&str]) -> Command {
    let address = agent.consul_address.expect("it serves Consul's API");
    let mut command = Command::new("consul");
    command.args(args).env("CONSUL_HTTP_ADDR", address.to_string());
    command
}

#[track_caller]
pub(super) fn run_consul(agent: &Agent, args: &[&str]) -> String {
    let output = consul_command(agent, args).output().expect("consul is in PATH");
    assert!(output.status.success(), "consul {args:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns one column of a table that `consul` printed, without the heading.
fn column(table: &str, position: usize) -> Vec<&str> {
    table.lines().skip(1).filter_map(|row| row.split_whitespace().nth(position)).collect()
}

#[test]
#[ignore = "needs the consul command"]
fn members_catalog_services_watch_and_maint_work() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let peer = Agent::start_with_seed("b", &agent, &CONSUL_FLAGS);
    peer.wait_for_live_members(2);
    let watch_args = ["watch", "-type=service", "-service=web", "-passingonly=true", "cat"];
    let watch = Process::spawn_reading(&mut consul_command(&peer, &watch_args));
    let wait_for_instances = |ids: &[&str]| while sorted_ids(&watch.next_json()) != ids {};
    wait_for_instances(&[]);

    run_consul(&agent, &["services", "register", "-name=web", "-id=w1", "-port=81", "-tag=blue"]);
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("web.hcl");
    std::fs::write(&file, r#"service { name = "web" id = "w2" port = 82 }"#).expect("the file is written");
    run_consul(&agent, &["services", "register", file.to_str().expect("a path in UTF-8")]);
    wait_for_instances(&["w1", "w2"]);

    let members = run_consul(&peer, &["members"]);
    assert_eq!(column(&members, 0), ["a", "b"]);
    assert_eq!(column(&members, 2), ["alive", "alive"]);
    assert_eq!(column(&members, 3), ["client", "client"]);
    assert!(run_consul(&peer, &["info"]).contains("members = 2"));
    assert_eq!(run_consul(&peer, &["catalog", "datacenters"]), "dc1\n");
    assert_eq!(column(&run_consul(&peer, &["catalog", "nodes", "-near=_agent"]), 0), ["b", "a"]);
    let services = run_consul(&peer, &["catalog", "services", "-tags"]);
    assert_eq!(services.split_whitespace().collect::<Vec<_>>(), ["web", "blue"]);

    run_consul(&agent, &["maint", "-enable", "-service=w1", "-reason=deploy"]);
    wait_for_instances(&["w2"]);
    run_consul(&agent, &["maint", "-enable", "-reason=kernel"]);
    wait_for_instances(&[]);
    let listing = run_consul(&agent, &["maint"]);
    assert!(listing.contains("deploy") && listing.contains("kernel") && !listing.contains("w2"), "{listing}");
    run_consul(&agent, &["maint", "-disable"]);
    wait_for_instances(&["w2"]);
    run_consul(&agent, &["maint", "-disable", "-service=w1"]);
    wait_for_instances(&["w1", "w2"]);

    run_consul(&agent, &["services", "deregister", "-id=w1"]);
    wait_for_instances(&["w2"]);
    assert_eq!(consul_get(&peer, "catalog/services"), json!({"web": []}));

    agent.signal("KILL");
    peer.wait_for_live_members(1);
    run_consul(&peer, &["force-leave", "-prune", "a"]);
    wait_until("the node is gone", || column(&run_consul(&peer, &["members"]), 0) == ["b"]);
}
