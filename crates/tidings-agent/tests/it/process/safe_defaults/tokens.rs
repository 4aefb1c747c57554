//! Tests that a token protects reads too, and that an open port needs one.

use std::net::SocketAddr;

use super::Machine;
use crate::harness::{HttpResponse, http_request};

const TOKEN: &str = "the-token-that-can-write";
const READ_TOKEN: &str = "the-token-that-can-only-read";
const WITH_TOKEN: [&str; 4] = ["--key-file", "keys", "--api-token-file", "token"];

fn machine_with_secrets() -> Machine {
    let machine = Machine::new();
    machine.new_key_file("keys");
    machine.write_secret("token", TOKEN);
    machine.write_secret("read-token", READ_TOKEN);
    machine
}

fn request(server: SocketAddr, method_and_path: &str, token: &str) -> HttpResponse {
    let authorization = format!("Authorization: Bearer {token}");
    let headers = ["Host: localhost", &authorization];
    let count = if token.is_empty() { 1 } else { 2 };
    http_request(server, &format!("{method_and_path} HTTP/1.1"), &headers[..count], b"")
}

#[test]
fn reads_need_a_token_and_a_read_token_changes_nothing() {
    let machine = machine_with_secrets();
    let agent = machine.start(&[&WITH_TOKEN[..], &["--api-read-token-file", "read-token"]].concat());
    let api = agent.api_address;
    for read in
        ["GET /v1/status", "GET /v1/members", "GET /metrics", "GET /v1/sd/prometheus", "GET /v1/counters/a"]
    {
        request(api, read, "").assert_problem_json(401, "no-token");
        assert_eq!([TOKEN, READ_TOKEN].map(|token| request(api, read, token).status), [200; 2], "{read}");
    }
    for write in [
        "PUT /v1/kv/@self/color",
        "PUT /v1/shared/a",
        "POST /v1/counters/a?ttl=1h",
        "DELETE /v1/counters/a",
        "POST /v1/leave",
        "POST /v1/restart",
    ] {
        request(api, write, READ_TOKEN).assert_problem_json(403, "read-only-token");
    }
    assert_eq!(request(api, "PUT /v1/kv/@self/color", TOKEN).status / 100, 2);
    assert_eq!(request(api, "GET /livez", "").status, 200);

    machine.write_secret("read-token", "another-token-that-can-only-read");
    assert_eq!(request(api, "POST /v1/reload", TOKEN).json()["changed"][0], "api_read_token_file");
    request(api, "GET /v1/status", READ_TOKEN).assert_problem_json(401, "wrong-token");
}

#[test]
fn read_token_must_differ_from_the_token_that_can_write() {
    let args = [&WITH_TOKEN[..], &["--api-read-token-file", "token"]].concat();
    machine_with_secrets().assert_refuses(&args, &["put a different token into each file"]);
}

#[test]
#[cfg(feature = "consul")]
fn consul_port_has_the_same_rules() {
    let machine = machine_with_secrets();
    machine.assert_refuses(&["--consul", "0.0.0.0:0"], &["the `consul` setting", "--api-token-file token"]);
    let flags = ["--api-read-token-file", "read-token", "--consul", "127.0.0.1:0"];
    let agent = machine.start(&[&WITH_TOKEN[..], &flags].concat());
    let consul = agent.consul_address.unwrap();
    assert_eq!(
        ["", READ_TOKEN].map(|token| request(consul, "GET /v1/agent/services", token).status),
        [403, 200]
    );
    let response = request(consul, "PUT /v1/agent/maintenance?enable=true", READ_TOKEN);
    assert!(response.status == 403 && response.body.starts_with("Permission denied"), "{}", response.body);
}

#[test]
fn open_port_needs_a_token_or_an_explicit_none() {
    let machine = machine_with_secrets();
    let fix = ["--api-token-file token", "api_token_for = \"none\""];
    machine.assert_refuses(&["--api", "0.0.0.0:0"], &fix);
    machine.assert_refuses(&["--api", "0.0.0.0:0", "--api-token-for", "writes"], &fix);
    machine.assert_refuses(
        &[&WITH_TOKEN[..], &["--api-token-for", "none"]].concat(),
        &["would protect nothing"],
    );
    let shown = machine.run(&["config", "show"], &["--api", "0.0.0.0:0", "--api-token-for", "none"]);
    assert_eq!((shown.exit_code, shown.stderr.as_str()), (Some(0), ""));
}

#[test]
fn reload_does_not_take_the_token_off_a_port_that_stays_open() {
    let machine = machine_with_secrets();
    machine.write_secret("tidings.toml", "key_file = 'keys'\napi = '0.0.0.0:0'\napi_token_file = 'token'");
    let mut command = crate::harness::tidings_command();
    command.current_dir(machine.0.path());
    command.args(["agent", "--name", "api-1", "--listen", "127.0.0.1:0", "--config", "tidings.toml"]);
    let agent = crate::harness::Agent::spawn("api-1", command);
    let api = SocketAddr::from(([127, 0, 0, 1], agent.api_address.port()));
    machine.write_secret("tidings.toml", "key_file = 'keys'\napi = '127.0.0.1:0'");
    assert!(request(api, "POST /v1/reload", TOKEN).body.contains("without a token"));
    assert_eq!(request(api, "GET /v1/status", "").status, 401);
}
