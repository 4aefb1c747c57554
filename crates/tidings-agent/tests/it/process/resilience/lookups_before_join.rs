//! Tests that a node that has not joined its cluster reports other nodes' services as unknown rather than
//! absent.

mod incomplete_state;

use serde_json::json;
use tempfile::TempDir;

use crate::harness::{Agent, wait_for_log};

/// The flags that give an agent a seed at which nothing listens.
pub(crate) const UNREACHABLE_SEED_FLAGS: [&str; 2] = ["--seed", "127.0.0.1:9"];

#[test]
fn lookups_return_503_instead_of_an_empty_result_before_joining() {
    let dir = TempDir::new().expect("a directory");
    let log_path = dir.path().join("log");
    let args = [&UNREACHABLE_SEED_FLAGS[..], &["--ready-alone-after", "never"]].concat();
    let agent = Agent::start_with_log_file("a", &args, &log_path);
    for path in [
        "/v1/services",
        "/v1/services/web",
        "/v1/services/web/pick",
        "/v1/route/user",
        "/v1/route/user?service=web",
        "/v1/sd/prometheus",
        "/v1/sd/prometheus?service=web",
    ] {
        agent.request("GET", path, b"").assert_problem_json(503, "starting");
    }
    // Requests about the node itself work before it has joined.
    agent.run_cli_ok(&["service", "register", "web", "--address", "10.0.0.7:80"]);
    agent.run_cli_ok(&["service", "maintenance", "web", "on"]);
    agent.request("GET", "/v1/kv/@self/key", b"").assert_problem_json(404, "no-such-key");
    assert_eq!(agent.get_json("/v1/members")[0]["name"], "a");
    wait_for_log(&log_path, &["this node has not joined its cluster", "127.0.0.1:9 never answered"]);
    // `tidings wait --service` keeps waiting until the node has joined and knows the service.
    std::thread::scope(|scope| {
        let wait_command = scope.spawn(|| agent.run_cli_ok(&["wait", "--service", "db"]));
        let peer = Agent::start_with_seed("b", &agent, &[]);
        peer.run_cli_ok(&["service", "register", "db", "--address", "10.0.0.8:80"]);
        wait_command.join().expect("it is there");
    });
}

#[test]
fn unjoined_ready_node_serves_only_local_instances() {
    let args = [&UNREACHABLE_SEED_FLAGS[..], &["--ready-alone-after", "100ms"]].concat();
    let agent = Agent::start("a", &args);
    agent.run_cli_ok(&["service", "register", "web", "--address", "10.0.0.7:80"]);
    assert_eq!(agent.get_json("/v1/services/web")[0]["live"], true);
    assert_eq!(agent.get_json("/v1/services").as_array().map(Vec::len), Some(1));
    for path in ["/v1/services/db", "/v1/sd/prometheus?service=web", "/v1/sd/prometheus"] {
        agent.request("GET", path, b"").assert_problem_json(503, "starting");
    }
}

/// Prometheus detects failed targets itself, so a crashed node must stay in the target list that the agent
/// gives to Prometheus.
#[test]
fn prometheus_targets_keep_crashed_nodes_and_drop_departed_nodes() {
    let agent = Agent::start("a", &[]);
    let mut leaving_peer = Agent::start_with_seed("b", &agent, &[]);
    let crashing_peer = Agent::start_with_seed("c", &agent, &[]);
    for (peer, address) in [(&leaving_peer, "10.0.0.7:80"), (&crashing_peer, "10.0.0.8:80")] {
        peer.run_cli_ok(&["service", "register", "web", "--address", address]);
    }
    let path = "/v1/sd/prometheus?service=web";
    agent.poll_json_until(path, |targets| targets.as_array().is_some_and(|targets| targets.len() == 2));
    drop(crashing_peer);
    let targets =
        agent.poll_json_until(path, |targets| targets[1]["labels"]["__meta_tidings_live"] == "false");
    assert_eq!(targets[1]["targets"], json!(["10.0.0.8:80"]));
    assert_eq!(targets[1]["labels"]["__meta_tidings_health"], "passing");
    // Until the agent has heard from its other peer again, it may take itself for cut off and keep both.
    let live_targets =
        agent.poll_json_until(&format!("{path}&live=true"), |targets| targets.get(1).is_none());
    assert_eq!(live_targets[0]["targets"], json!(["10.0.0.7:80"]));
    leaving_peer.run_cli_ok(&["leave"]);
    assert!(leaving_peer.wait_for_exit().success());
    agent.poll_json_until(path, |targets| targets.as_array().is_some_and(|targets| targets.len() == 1));
}
