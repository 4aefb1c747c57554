//! Tests of requests whose `Content-Length` exceeds the limit of their route.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

use tempfile::TempDir;

use crate::harness::{Agent, tidings_command};

/// Announces a terabyte without sending any of it, and expects a refusal that names a limit.
#[track_caller]
fn assert_refused(mut stream: impl Read + Write, request: &str) {
    let head = format!("{request} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000000000000\r\n\r\n");
    stream.write_all(head.as_bytes()).expect("the agent reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("the agent closes the connection");
    assert!(response.starts_with("HTTP/1.1 413 "), "{request}: {response}");
    let limit = response.split_once("larger than ").and_then(|(_, rest)| rest.split_once(" bytes"));
    assert!(limit.is_some_and(|(limit, _)| limit.parse::<u32>().is_ok()), "{request}: {response}");
}

#[test]
fn every_route_refuses_an_impossible_length_without_waiting_for_the_body() {
    let agent = Agent::start("a", &[]);
    let connect = || TcpStream::connect(agent.api_address).expect("the agent listens");
    assert_refused(connect(), "PUT /v1/kv/@self/k");
    assert_refused(connect(), "GET /");
    for (path, operations) in agent.get_json("/openapi.json")["paths"].as_object().expect("a map") {
        let path = path.replace(['{', '}'], "");
        for method in operations.as_object().expect("a map").keys() {
            assert_refused(connect(), &format!("{} {path}", method.to_uppercase()));
        }
    }
}

#[test]
fn unix_socket_refuses_an_impossible_length() {
    let dir = TempDir::new().expect("a directory");
    let path = dir.path().join("api.sock");
    let mut command = tidings_command();
    command.args(["agent", "--name=a", "--listen=127.0.0.1:0", "--data-dir=off", "--encryption=off"]);
    command.arg(format!("--api=unix:{}", path.display()));
    let _agent = Agent::spawn("a", command);
    assert_refused(UnixStream::connect(path).expect("the agent listens"), "PUT /v1/services/web/1");
}

#[test]
#[cfg(feature = "consul")]
fn consul_port_refuses_an_impossible_length() {
    let agent = Agent::start("a", &["--consul", "127.0.0.1:0"]);
    let address = agent.consul_address.expect("it serves Consul's API");
    for request in ["PUT /v1/agent/service/register", "PUT /v1/kv/k", "GET /v1/catalog/services", "GET /"] {
        assert_refused(TcpStream::connect(address).expect("the agent listens"), request);
    }
}

#[test]
fn client_that_sends_an_oversized_body_first_can_read_the_refusal() {
    let agent = Agent::start("a", &[]);
    agent.request("PUT", "/v1/kv/@self/k", &vec![b'v'; 1 << 20]).assert_problem_json(413, "too-large");
}
