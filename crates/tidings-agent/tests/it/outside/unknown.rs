//! A node that has not joined its cluster does not know what the others have.

mod transfers;

use serde_json::json;
use tempfile::TempDir;

use crate::harness::{Agent, logged};

/// A seed where nobody answers.
pub(crate) const NOBODY: [&str; 2] = ["--seed", "127.0.0.1:9"];

#[test]
fn what_a_node_can_not_know_is_not_told_as_no() {
    let dir = TempDir::new().expect("a directory");
    let log = dir.path().join("log");
    let args = [&NOBODY[..], &["--ready-alone-after", "never"]].concat();
    let agent = Agent::start_logged("a", &args, &log);
    for path in [
        "/v1/services",
        "/v1/services/web",
        "/v1/services/web/pick",
        "/v1/route/user",
        "/v1/route/user?service=web",
        "/v1/sd/prometheus",
        "/v1/sd/prometheus?service=web",
    ] {
        agent.http("GET", path, b"").is_problem(503, "starting");
    }
    // It knows itself, and what is wrong with it.
    agent.ok(&["service", "register", "web", "--address", "10.0.0.7:80"]);
    agent.ok(&["service", "maintenance", "web", "on"]);
    agent.http("GET", "/v1/kv/@self/key", b"").is_problem(404, "no-such-key");
    assert_eq!(agent.fetch("/v1/members")[0]["name"], "a");
    logged(&log, &["the node has not joined its cluster", "127.0.0.1:9 never answered"]);
    // Whoever waits for a service goes on until the node knows.
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| agent.ok(&["wait", "--service", "db"]));
        let other = Agent::join("b", &agent, &[]);
        other.ok(&["service", "register", "db", "--address", "10.0.0.8:80"]);
        waiting.join().expect("it is there");
    });
}

#[test]
fn a_node_that_counts_as_ready_tells_what_it_has_and_denies_nothing() {
    let args = [&NOBODY[..], &["--ready-alone-after", "100ms"]].concat();
    let agent = Agent::start("a", &args);
    agent.ok(&["service", "register", "web", "--address", "10.0.0.7:80"]);
    assert_eq!(agent.fetch("/v1/services/web")[0]["live"], true);
    assert_eq!(agent.fetch("/v1/services").as_array().map(Vec::len), Some(1));
    for path in ["/v1/services/db", "/v1/sd/prometheus?service=web", "/v1/sd/prometheus"] {
        agent.http("GET", path, b"").is_problem(503, "starting");
    }
}

/// Prometheus decides for itself what is up.
#[test]
fn what_fails_stays_a_target_until_it_leaves() {
    let agent = Agent::start("a", &[]);
    let mut other = Agent::join("b", &agent, &[]);
    let third = Agent::join("c", &agent, &[]);
    for (one, address) in [(&other, "10.0.0.7:80"), (&third, "10.0.0.8:80")] {
        one.ok(&["service", "register", "web", "--address", address]);
    }
    let path = "/v1/sd/prometheus?service=web";
    agent.fetch_until(path, |all| all.as_array().is_some_and(|all| all.len() == 2));
    drop(third);
    let all = agent.fetch_until(path, |all| all[1]["labels"]["__meta_tidings_live"] == "false");
    assert_eq!(all[1]["targets"], json!(["10.0.0.8:80"]));
    assert_eq!(all[1]["labels"]["__meta_tidings_health"], "passing");
    let live = agent.fetch(&format!("{path}&live=true"));
    assert_eq!((&live[0]["targets"], live.get(1)), (&json!(["10.0.0.7:80"]), None));
    other.ok(&["leave"]);
    assert!(other.ended().success());
    agent.fetch_until(path, |all| all.as_array().is_some_and(|all| all.len() == 1));
}
