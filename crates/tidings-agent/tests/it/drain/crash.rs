//! Drained instances whose process had already crashed, or that come back somewhere else.

use serde_json::json;

use super::{IN, OUT, anywhere_else, health, register, serve};
use crate::harness::{Agent, reserved};

/// systemd runs `ExecStop`, and with it the drain, also after the process has died by itself.
#[cfg(target_os = "linux")]
#[test]
fn an_instance_that_crashed_before_its_drain_is_back_once_it_listens() {
    let agent = Agent::start("a", &[]);
    let address = reserved();
    register(&agent, address, &[]);
    agent.ok(&["service", "drain", "web"]);
    assert_eq!(health(&agent.fetch("/v1/services/web")), OUT);
    let _restarted = serve(address);
    agent.fetch_until("/v1/services/web", |all| health(all) == IN);
}

/// The agent sees no socket of an instance on another machine. Only the check, which stays on loopback here, shows the crash.
#[test]
fn one_refused_connection_shows_that_a_drained_instance_has_ended() {
    let agent = Agent::start("a", &[]);
    let (process, address) = serve(reserved());
    register(&agent, anywhere_else(), &["--check", &format!("tcp://{address}"), "--every", "20s"]);
    agent.fetch_until("/v1/services/web", |all| health(all) == IN);
    drop(process);
    // Programs that other tests start may still have a copy of the socket.
    drop(serve(address));
    agent.ok(&["service", "drain", "web"]);
    agent.fetch_until("/v1/services/web/1", |one| one["error"].is_string());
    let _restarted = serve(address);
    agent.fetch_until("/v1/services/web", |all| health(all) == IN);
}

#[test]
fn an_instance_whose_heartbeat_was_missed_before_its_drain_is_back_with_the_next_one() {
    let agent = Agent::start("a", &[]);
    register(&agent, anywhere_else(), &["--check", "ttl:200ms"]);
    agent.fetch_until("/v1/services/web", |all| health(all).0 == "failing");
    agent.ok(&["service", "drain", "web"]);
    assert_eq!(health(&agent.fetch("/v1/services/web")), OUT);
    let body = json!({"address": anywhere_else().to_string(), "check": "ttl:1h"}).to_string();
    assert_eq!(health(&json!([agent.http("PUT", "/v1/services/web/1", body.as_bytes()).json()])), IN);
}

#[test]
fn another_address_ends_a_drain_but_not_maintenance() {
    let agent = Agent::start("a", &[]);
    let first = ([192, 0, 2, 5], 9000).into();
    let second = ([192, 0, 2, 6], 9000).into();
    register(&agent, first, &[]);
    agent.ok(&["service", "drain", "web"]);
    register(&agent, second, &[]);
    assert_eq!(health(&agent.fetch("/v1/services/web")), IN);
    agent.ok(&["service", "maintenance", "web", "on"]);
    agent.ok(&["service", "drain", "web"]);
    register(&agent, first, &[]);
    assert_eq!(health(&agent.fetch("/v1/services/web")).0, "maintenance");
}
