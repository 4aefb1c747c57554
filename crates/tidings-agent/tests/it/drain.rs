//! Instances that are taken out of service before they end, and that are back by themselves.

use std::net::{SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::harness::{Agent, look_again, reserved};

mod crash;

/// Serves something: whoever knows its port can connect. Programs that other tests start have a copy of a former socket until
/// they run.
fn serve(at: SocketAddr) -> (TcpListener, SocketAddr) {
    let begun = Instant::now();
    loop {
        match TcpListener::bind(at) {
            Ok(listener) => return (listener, at),
            Err(error) => assert!(begun.elapsed() < Duration::from_secs(10), "the port is not free: {error}"),
        }
        look_again();
    }
}

fn register(agent: &Agent, address: SocketAddr, more: &[&str]) {
    let address = address.to_string();
    agent.ok(&[&["service", "register", "web", "--id", "1", "--address", &address], more].concat());
}

fn health(all: &Value) -> (&str, Option<&str>) {
    (all[0]["health"].as_str().unwrap_or("none"), all[0]["reason"].as_str())
}

const OUT: (&str, Option<&str>) = ("maintenance", Some("it was drained"));
const IN: (&str, Option<&str>) = ("passing", None);

#[test]
fn no_agent_names_a_drained_instance_until_its_process_is_another_one() {
    let one = Agent::start("one", &[]);
    let others = ["two", "three"].map(|name| Agent::join(name, &one, &[]));
    let (process, address) = serve(reserved());
    register(&one, address, &[]);
    for agent in &others {
        agent.wait_for_members(3);
        agent.fetch_until("/v1/services/web", |all| health(all) == IN);
    }
    let said = one.ok(&["service", "drain", "web"]);
    assert!(said.starts_with("web 1 of one is drained: all 2 other live nodes know it after "), "{said}");
    for agent in others.iter().chain([&one]) {
        assert_eq!(health(&agent.fetch("/v1/services/web")), OUT, "{}", agent.name);
        agent.http("GET", "/v1/services/web/pick", b"").is_problem(503, "none-live");
    }
    // The process may send heartbeats until it ends, and some send back what an answer shows.
    register(&one, address, &[]);
    let shown = one.http("GET", "/v1/services/web/1", b"").body;
    assert_eq!(one.http("PUT", "/v1/services/web/1", shown.as_bytes()).json()["reason"], "it was drained");
    drop(process);
    let _again = serve(address);
    others[0].fetch_until("/v1/services/web", |all| health(all) == IN);

    one.ok(&["service", "drain", "web"]);
    one.ok(&["service", "maintenance", "web", "off"]);
    assert_eq!(health(&one.fetch("/v1/services/web")), IN);
    one.ok(&["service", "drain", "web"]);
    one.ok(&["service", "deregister", "web"]);
    register(&one, address, &[]);
    assert_eq!(health(&one.fetch("/v1/services/web")), IN);
}

/// An instance on another machine has no socket here.
#[test]
fn an_instance_is_back_once_its_heartbeat_was_missed_and_comes_again() {
    let agent = Agent::start("a", &[]);
    let elsewhere = anywhere_else();
    register(&agent, elsewhere, &["--check", "ttl:1h"]);
    agent.ok(&["service", "drain", "web"]);
    agent.ok(&["service", "renew", "web"]);
    assert_eq!(health(&agent.fetch("/v1/services/web")), OUT);
    // From here on, a heartbeat may be missed at any moment. Only the answer to one shows what it did.
    let told = |body: &str| json!([agent.http("PUT", "/v1/services/web/1", body.as_bytes()).json()]);
    let brief = json!({ "address": elsewhere.to_string(), "check": "ttl:200ms" });
    assert_eq!(health(&told(&brief.to_string())), OUT);
    agent.fetch_until("/v1/services/web", |all| health(all).0 == "failing");
    assert_eq!(health(&told("")), IN);
}

#[test]
fn a_drain_survives_a_restart_of_the_agent_and_a_departure_drains_until_then() {
    let dir = tempfile::tempdir().expect("a directory");
    let flags = ["--data-dir", dir.path().to_str().expect("UTF-8")];
    let mut agent = Agent::start("a", &flags);
    let (first, address) = serve(reserved());
    let (_second, other) = serve(reserved());
    register(&agent, address, &[]);
    agent.ok(&["service", "register", "db", "--address", &other.to_string()]);
    agent.ok(&["service", "drain", "web"]);
    let restart = |agent: &mut Agent| {
        agent.signal("TERM");
        assert!(agent.ended().success());
        *agent = Agent::start("a", &flags);
    };
    restart(&mut agent);
    assert_eq!(health(&agent.fetch("/v1/services/web")), OUT);
    assert_eq!(health(&agent.fetch("/v1/services/db")), IN, "only its agent was away");
    // This time, the instance is replaced while no agent looks.
    agent.signal("TERM");
    assert!(agent.ended().success());
    drop(first);
    let _again = serve(address);
    let agent = Agent::start("a", &flags);
    agent.fetch_until("/v1/services/web", |all| health(all) == IN);
}

#[test]
fn an_agent_that_does_not_answer_is_named() {
    // However busy the machine is, the one that is stopped stays live for the others.
    let patient = ["--interval", "10s"];
    let one = Agent::start("one", &patient);
    let others = ["two", "three"].map(|name| Agent::join(name, &one, &patient));
    one.wait_for_members(3);
    register(&one, anywhere_else(), &[]);
    others[1].signal("STOP");
    let done = one.run(&["service", "drain", "web", "--timeout", "500ms"]);
    others[1].signal("CONT");
    assert_eq!(done.code, Some(4), "{}{}", done.out, done.err);
    assert!(done.err.contains("1 node did not answer within 500ms: three"), "{}", done.err);
    assert!(done.out.contains("1 of 2 other live nodes say that they know it"), "{}", done.out);
    one.run(&["service", "drain", "no"]).failed(1, "no service no is registered");
    one.run(&["service", "drain", "web", "--id", "7"]).failed(1, "has not registered web with the ID 7");
    one.http("POST", "/v1/services/web/1/drain?wait=2h", b"").is_problem(400, "bad-request");
}

fn anywhere_else() -> SocketAddr {
    ([192, 0, 2, 1], 80).into()
}
