//! Tests draining a service instance whose process has already crashed, and a drained instance that comes
//! back at another address.

use serde_json::json;

use super::{
    DRAINED_HEALTH, IN_SERVICE_HEALTH, health_and_reason, listen_on, register_web_service, remote_address,
};
use crate::harness::{Agent, reserve_address};

/// An instance that is drained after it has crashed must return to service once its port is open again.
/// systemd runs a unit's `ExecStop` command, which drains the instance, even if the process has already
/// crashed.
#[cfg(target_os = "linux")]
#[test]
fn draining_a_crashed_instance_ends_when_the_port_reopens() {
    let agent = Agent::start("a", &[]);
    let address = reserve_address();
    register_web_service(&agent, address, &[]);
    agent.run_cli_ok(&["service", "drain", "web"]);
    assert_eq!(health_and_reason(&agent.get_json("/v1/services/web")), DRAINED_HEALTH);
    let _new_listener = listen_on(address);
    agent.poll_json_until("/v1/services/web", |instances| health_and_reason(instances) == IN_SERVICE_HEALTH);
}

/// A drained instance must return to service after its health check is refused once and then connects again.
/// The agent cannot see the socket of an instance on another machine, so only the check reveals that the
/// process exited. The test registers a remote address, but points the check at a loopback listener.
#[test]
fn one_refused_connection_marks_a_drained_process_as_exited() {
    let agent = Agent::start("a", &[]);
    let (listener, address) = listen_on(reserve_address());
    register_web_service(
        &agent,
        remote_address(),
        &["--check", &format!("tcp://{address}"), "--every", "20s"],
    );
    agent.poll_json_until("/v1/services/web", |instances| health_and_reason(instances) == IN_SERVICE_HEALTH);
    drop(listener);
    // Binding again waits until no child process of another test holds a copy of the socket.
    drop(listen_on(address));
    agent.run_cli_ok(&["service", "drain", "web"]);
    agent.poll_json_until("/v1/services/web/1", |instance| instance["error"].is_string());
    let _new_listener = listen_on(address);
    agent.poll_json_until("/v1/services/web", |instances| health_and_reason(instances) == IN_SERVICE_HEALTH);
}

#[test]
fn draining_an_expired_instance_ends_on_the_next_ttl_heartbeat() {
    let agent = Agent::start("a", &[]);
    register_web_service(&agent, remote_address(), &["--check", "ttl:200ms"]);
    agent.poll_json_until("/v1/services/web", |instances| health_and_reason(instances).0 == "failing");
    agent.run_cli_ok(&["service", "drain", "web"]);
    assert_eq!(health_and_reason(&agent.get_json("/v1/services/web")), DRAINED_HEALTH);
    let body = json!({"address": remote_address().to_string(), "check": "ttl:1h"}).to_string();
    assert_eq!(
        health_and_reason(&json!([agent.request("PUT", "/v1/services/web/1", body.as_bytes()).json()])),
        IN_SERVICE_HEALTH
    );
}

#[test]
fn registering_a_new_address_ends_a_drain_but_not_maintenance() {
    let agent = Agent::start("a", &[]);
    let first_address = ([192, 0, 2, 5], 9000).into();
    let second_address = ([192, 0, 2, 6], 9000).into();
    register_web_service(&agent, first_address, &[]);
    agent.run_cli_ok(&["service", "drain", "web"]);
    register_web_service(&agent, second_address, &[]);
    assert_eq!(health_and_reason(&agent.get_json("/v1/services/web")), IN_SERVICE_HEALTH);
    agent.run_cli_ok(&["service", "maintenance", "web", "on"]);
    agent.run_cli_ok(&["service", "drain", "web"]);
    register_web_service(&agent, first_address, &[]);
    assert_eq!(health_and_reason(&agent.get_json("/v1/services/web")).0, "maintenance");
}
