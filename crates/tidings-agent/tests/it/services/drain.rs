//! Tests draining: an instance is taken out of service before its process stops, and returns to service
//! automatically when a new process replaces it.

use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::wait::poll_until_ok;
use crate::harness::{Agent, reserve_address};

mod crashed_instances;

/// Binds a listener that stands in for a service's process, and returns it with its address.
///
/// Binding is retried, because a child process that another test has forked holds a copy of an earlier
/// listener until it calls `exec`.
fn listen_on(address: SocketAddr) -> (TcpListener, SocketAddr) {
    let bind = || TcpListener::bind(address).map_err(|error| format!("the port is not free: {error}"));
    (poll_until_ok(Duration::from_secs(10), bind), address)
}

fn register_web_service(agent: &Agent, address: SocketAddr, extra_args: &[&str]) {
    let address = address.to_string();
    agent.run_cli_ok(
        &[&["service", "register", "web", "--id", "1", "--address", &address], extra_args].concat(),
    );
}

/// Returns the `health` and `reason` fields of the first instance in a lookup response.
fn health_and_reason(instances: &Value) -> (&str, Option<&str>) {
    (instances[0]["health"].as_str().unwrap_or("none"), instances[0]["reason"].as_str())
}

const DRAINED_HEALTH: (&str, Option<&str>) = ("maintenance", Some("it was drained"));
const IN_SERVICE_HEALTH: (&str, Option<&str>) = ("passing", None);

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn lookups_omit_a_drained_instance_until_process_replacement() {
    let owner = Agent::start("one", &[]);
    let peers = ["two", "three"].map(|name| Agent::start_with_seed(name, &owner, &[]));
    let (listener, address) = listen_on(reserve_address());
    register_web_service(&owner, address, &[]);
    for agent in &peers {
        agent.wait_for_live_members(3);
        agent.poll_json_until("/v1/services/web", |instances| {
            health_and_reason(instances) == IN_SERVICE_HEALTH
        });
    }
    let stdout = owner.run_cli_ok(&["service", "drain", "web"]);
    assert!(
        stdout.starts_with("drained web (ID 1) on one; confirmed by all 2 other live nodes after "),
        "{stdout}"
    );
    for agent in peers.iter().chain([&owner]) {
        assert_eq!(health_and_reason(&agent.get_json("/v1/services/web")), DRAINED_HEALTH, "{}", agent.name);
        agent.request("GET", "/v1/services/web/pick", b"").assert_problem_json(503, "none-live");
    }
    // The old process may keep sending heartbeats, and some clients send back the body that they received.
    // Neither may end the drain.
    register_web_service(&owner, address, &[]);
    let instance_body = owner.request("GET", "/v1/services/web/1", b"").body;
    assert_eq!(
        owner.request("PUT", "/v1/services/web/1", instance_body.as_bytes()).json()["reason"],
        "it was drained"
    );
    drop(listener);
    let _new_listener = listen_on(address);
    peers[0]
        .poll_json_until("/v1/services/web", |instances| health_and_reason(instances) == IN_SERVICE_HEALTH);

    owner.run_cli_ok(&["service", "drain", "web"]);
    owner.run_cli_ok(&["service", "maintenance", "web", "off"]);
    assert_eq!(health_and_reason(&owner.get_json("/v1/services/web")), IN_SERVICE_HEALTH);
    owner.run_cli_ok(&["service", "drain", "web"]);
    owner.run_cli_ok(&["service", "deregister", "web"]);
    register_web_service(&owner, address, &[]);
    assert_eq!(health_and_reason(&owner.get_json("/v1/services/web")), IN_SERVICE_HEALTH);
}

/// A drain keeps an instance out of service until its process has restarted. The agent cannot see the socket
/// of a service instance on another machine, so it detects the instance's restart from its TTL heartbeats.
#[test]
fn drain_ends_when_ttl_heartbeats_stop_and_then_resume() {
    let agent = Agent::start("a", &[]);
    let instance_address = remote_address();
    register_web_service(&agent, instance_address, &["--check", "ttl:1h"]);
    agent.run_cli_ok(&["service", "drain", "web"]);
    agent.run_cli_ok(&["service", "renew", "web"]);
    assert_eq!(health_and_reason(&agent.get_json("/v1/services/web")), DRAINED_HEALTH);
    // From here on, the TTL may expire at any moment, so only the response to a heartbeat shows that
    // heartbeat's effect.
    let put_instance =
        |body: &str| json!([agent.request("PUT", "/v1/services/web/1", body.as_bytes()).json()]);
    let short_ttl_definition = json!({ "address": instance_address.to_string(), "check": "ttl:200ms" });
    assert_eq!(health_and_reason(&put_instance(&short_ttl_definition.to_string())), DRAINED_HEALTH);
    agent.poll_json_until("/v1/services/web", |instances| health_and_reason(instances).0 == "failing");
    assert_eq!(health_and_reason(&put_instance("")), IN_SERVICE_HEALTH);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn agent_restart_preserves_drained_and_undrained_states() {
    let dir = tempfile::tempdir().expect("a directory");
    let flags = ["--data-dir", dir.path().to_str().expect("UTF-8")];
    let mut agent = Agent::start("a", &flags);
    let (web_listener, address) = listen_on(reserve_address());
    let (_db_listener, db_address) = listen_on(reserve_address());
    register_web_service(&agent, address, &[]);
    agent.run_cli_ok(&["service", "register", "db", "--address", &db_address.to_string()]);
    agent.run_cli_ok(&["service", "drain", "web"]);
    let restart = |agent: &mut Agent| {
        agent.signal("TERM");
        assert!(agent.wait_for_exit().success());
        *agent = Agent::start("a", &flags);
    };
    restart(&mut agent);
    assert_eq!(health_and_reason(&agent.get_json("/v1/services/web")), DRAINED_HEALTH);
    assert_eq!(
        health_and_reason(&agent.get_json("/v1/services/db")),
        IN_SERVICE_HEALTH,
        "only its agent was away"
    );
    // This time, the instance's process is replaced while no agent is running.
    agent.signal("TERM");
    assert!(agent.wait_for_exit().success());
    drop(web_listener);
    let _new_listener = listen_on(address);
    let agent = Agent::start("a", &flags);
    agent.poll_json_until("/v1/services/web", |instances| health_and_reason(instances) == IN_SERVICE_HEALTH);
}

#[test]
fn drain_command_reports_missing_node_confirmations() {
    // The long interval keeps the stopped node live for its peers, however busy the machine is.
    let slow_gossip_flags = ["--interval", "10s"];
    let owner = Agent::start("one", &slow_gossip_flags);
    let peers = ["two", "three"].map(|name| Agent::start_with_seed(name, &owner, &slow_gossip_flags));
    owner.wait_for_live_members(3);
    register_web_service(&owner, remote_address(), &[]);
    peers[1].signal("STOP");
    let output = owner.run_cli(&["service", "drain", "web", "--timeout", "500ms"]);
    peers[1].signal("CONT");
    assert_eq!(output.exit_code, Some(4), "{}{}", output.stdout, output.stderr);
    assert!(
        output.stderr.contains("1 node did not confirm the drain within 500ms: three"),
        "{}",
        output.stderr
    );
    assert!(output.stdout.contains("confirmed by 1 of 2 other live nodes"), "{}", output.stdout);
    owner.run_cli(&["service", "drain", "no"]).assert_failed(1, "no service named no is registered");
    owner
        .run_cli(&["service", "drain", "web", "--id", "7"])
        .assert_failed(1, "service web has no instance with ID 7");
    owner.request("POST", "/v1/services/web/1/drain?wait=2h", b"").assert_problem_json(400, "bad-request");
}

/// Returns an address that is reserved for documentation, and therefore not on this machine.
fn remote_address() -> SocketAddr {
    ([192, 0, 2, 1], 80).into()
}
