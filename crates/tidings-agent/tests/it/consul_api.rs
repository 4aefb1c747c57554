//! Tests the agent's Consul-compatible API with plain HTTP requests.
//!
//! The programs in `tests/consul` exercise the same API with real Consul client libraries.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::stub_server::RecordingServer;
use crate::harness::wait::sleep_between_polls;
use crate::harness::{Agent, HttpResponse, http_request};
use crate::process::resilience::{
    agent_launch_script, assert_exits_on_sigterm, metric_value, open_connections,
};

mod definition_edits;
mod definition_files;
mod definition_forms;
mod dns;
mod force_leave;
mod generated_definitions;
mod http_checks;
pub(crate) mod kv;
mod lookups;
mod migration;
mod new_cluster;
mod node_maintenance;
mod read_endpoints;
mod real_consul_command;
mod real_tls_servers;
mod registrations;
mod script_checks;
mod secure_checks;
mod server_compatibility;
mod service_names;
mod spring;

const CONSUL_FLAGS: [&str; 2] = ["--consul", "127.0.0.1:0"];

/// Sends a request for `/v1/{path}` to the agent's Consul API. A null `body` is sent as an empty body.
pub(crate) fn consul_request(agent: &Agent, method: &str, path: &str, body: &Value) -> HttpResponse {
    let consul_address = agent.consul_address.expect("it serves Consul's API");
    let body = if body.is_null() { String::new() } else { body.to_string() };
    http_request(
        consul_address,
        &format!("{method} /v1/{path} HTTP/1.1"),
        &[&format!("Host: {consul_address}")],
        body.as_bytes(),
    )
}

#[track_caller]
fn consul_put(agent: &Agent, path: &str, body: &Value) {
    let response = consul_request(agent, "PUT", path, body);
    assert_eq!((response.status, response.body.as_str()), (200, ""), "{path}");
}

#[track_caller]
fn consul_get(agent: &Agent, path: &str) -> Value {
    let response = consul_request(agent, "GET", path, &Value::Null);
    assert_eq!(response.status, 200, "{path}: {}", response.body);
    response.json()
}

/// Repeats a blocking query, as Consul clients do, until the body satisfies `condition`. Returns that body.
#[track_caller]
fn repeat_blocking_query_until(agent: &Agent, path: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let started_at = Instant::now();
    let separator = if path.contains('?') { '&' } else { '?' };
    let mut index = 0;
    loop {
        let response =
            consul_request(agent, "GET", &format!("{path}{separator}index={index}&wait=10s"), &Value::Null);
        // An agent that hears from no peer for a while has no answer, which a busy machine can bring about.
        if response.body.starts_with("No cluster leader") {
            sleep_between_polls();
            index = 0;
        } else if condition(&response.json()) {
            return response.json();
        } else {
            index = consul_index(&response);
        }
        assert!(
            started_at.elapsed() < Duration::from_secs(30),
            "{path} never did what it should: {}",
            response.body
        );
    }
}

fn consul_index(response: &HttpResponse) -> u64 {
    let header = response.headers.lines().find_map(|header| header.strip_prefix("x-consul-index: "));
    header.and_then(|index| index.parse().ok()).unwrap_or_else(|| panic!("no index: {}", response.headers))
}

fn array_len(list: &Value) -> usize {
    list.as_array().map_or(0, Vec::len)
}

/// Describes the first difference between `actual` and `pattern`, or returns `None` if they match.
///
/// A string in the pattern names a kind of JSON value, such as `number`. A string of the form `=TEXT` instead
/// requires exactly the string `TEXT`.
fn find_json_mismatch(pattern: &Value, actual: &Value) -> Option<String> {
    let is_match = match pattern {
        Value::Object(fields) => {
            let field_mismatch = |(name, pattern): (&String, &Value)| match actual.get(name) {
                None => Some(format!("there is no {name}")),
                Some(actual) => {
                    find_json_mismatch(pattern, actual).map(|mismatch| format!("{name}: {mismatch}"))
                }
            };
            return fields.iter().find_map(field_mismatch);
        }
        Value::Array(pattern) => {
            let Some(actual) = actual.as_array() else { return Some(format!("{actual} is no list")) };
            return match pattern.first() {
                Some(pattern) if !actual.is_empty() => {
                    actual.iter().find_map(|item| find_json_mismatch(pattern, item))
                }
                pattern => {
                    (pattern.is_some() == actual.is_empty()).then(|| format!("it has {} items", actual.len()))
                }
            };
        }
        Value::String(kind) => match (kind.as_str(), actual) {
            ("any", _)
            | ("map", Value::Null | Value::Object(_))
            | ("list", Value::Array(_))
            | ("boolean", Value::Bool(_)) => true,
            ("number", actual) => actual.is_u64(),
            ("text", Value::String(actual)) => !actual.is_empty(),
            ("place", Value::String(actual)) => actual.parse::<SocketAddr>().is_ok(),
            ("release", Value::String(actual)) => {
                actual.split('.').filter(|part| part.parse::<u32>().is_ok()).count() == 3
            }
            (text, Value::String(actual)) => text.strip_prefix('=') == Some(actual),
            _ => false,
        },
        Value::Null | Value::Bool(_) | Value::Number(_) => pattern == actual,
    };
    (!is_match).then(|| format!("{actual} is not {pattern}"))
}

#[test]
fn responses_include_the_required_consul_fields() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let steps_json =
        include_str!("consul_api/answers.json").replace("{id}", "tour-7").replace("{name}", "tour-wire");
    let steps: Vec<Value> = serde_json::from_str(&steps_json).expect("it is JSON");
    for step in &steps {
        let method = if step["put"].is_string() { "PUT" } else { "GET" };
        let path =
            step[method.to_lowercase()].as_str().and_then(|path| path.strip_prefix("/v1/")).expect("a path");
        let response = consul_request(&agent, method, path, &step["send"]);
        let description = &step["about"];
        assert_eq!(response.status, step["status"], "{description}: {}", response.body);
        if step["index"] == true {
            assert!(
                consul_index(&response) > 0 && response.headers.contains("x-consul-knownleader: true"),
                "{description}"
            );
        }
        if let Some(text) = step["text"].as_str() {
            assert!(response.body.contains(text), "{description}: {}", response.body);
            continue;
        }
        let body = if response.body.is_empty() { Value::Null } else { response.json() };
        if let Some(pattern) = step.get("body") {
            assert_eq!(find_json_mismatch(pattern, &body), None, "{description}: {body}");
        }
        assert!(step["count"].is_null() || step["count"] == array_len(&body), "{description}: {body}");
    }
}

#[test]
fn consul_and_native_apis_share_instances_across_nodes() {
    let agent_a = Agent::start("a", &CONSUL_FLAGS);
    let agent_b = Agent::start_with_seed("b", &agent_a, &CONSUL_FLAGS);
    for agent in [&agent_a, &agent_b] {
        agent.wait_for_live_members(2);
    }
    let registration = json!({
        "ID": "user.rpc:1", "Name": "user.rpc", "Port": 9000, "Address": "127.0.0.1", "Tags": ["primary", "version=2"],
        "Check": {"TTL": "1m", "Status": "passing"},
    });
    consul_put(&agent_a, "agent/service/register", &registration);
    agent_a.run_cli_ok(&["service", "register", "web", "--address", "127.0.0.1:8080", "--tag", "version=3"]);

    // An instance that was registered through one API is visible through the other.
    repeat_blocking_query_until(&agent_b, "health/service/user.rpc", |body| array_len(body) == 1);
    let instances = agent_b.poll_json_until("/v1/services/user-rpc?live=true", |body| array_len(body) == 1);
    assert_eq!(
        (&instances[0]["port"], &instances[0]["tags"]),
        (&json!(9000), &json!({"primary": "", "version": "2"}))
    );
    let web_service = &repeat_blocking_query_until(&agent_b, "health/service/web", |body| {
        array_len(body) == 1
    })[0]["Service"];
    assert_eq!(
        (&web_service["ID"], &web_service["Tags"], &web_service["Port"]),
        (&json!("web:8080"), &json!(["version=3"]), &json!(8080))
    );

    // A blocking query at the other node returns when the check changes.
    let response = consul_request(&agent_b, "GET", "health/service/user.rpc", &Value::Null);
    let index = consul_index(&response);
    let started_at = Instant::now();
    let update = thread::scope(|scope| {
        let blocking_query = scope.spawn(|| {
            consul_request(
                &agent_b,
                "GET",
                &format!("health/service/user.rpc?index={index}&wait=1m"),
                &Value::Null,
            )
        });
        consul_put(&agent_a, "agent/check/fail/service:user.rpc:1?note=down", &Value::Null);
        blocking_query.join().expect("an answer")
    });
    assert!(consul_index(&update) > index && started_at.elapsed() < Duration::from_secs(30));
    assert_eq!(update.json()[0]["Checks"][1]["Output"], "down");
    assert!(agent_a.run_cli_ok(&["services", "user-rpc"]).contains("down"));

    // Each API can deregister an instance that the other API registered.
    consul_put(&agent_a, "agent/service/maintenance/web:8080?enable=true", &Value::Null);
    agent_a.poll_json_until("/v1/services/web", |body| body[0]["health"] == "maintenance");
    consul_put(&agent_a, "agent/service/deregister/web:8080", &Value::Null);
    assert_eq!(agent_a.get_json("/v1/services"), agent_a.get_json("/v1/services/user-rpc"));
    agent_a.run_cli_ok(&["service", "deregister", "user-rpc"]);
    repeat_blocking_query_until(&agent_b, "catalog/services", |body| *body == json!({}));
    assert_eq!(
        consul_request(&agent_a, "PUT", "agent/check/pass/service:user.rpc:1", &Value::Null).status,
        404,
        "its client registers again"
    );
}

#[test]
fn service_instance_is_critical_until_the_crashed_node_restarts() {
    let dir = TempDir::new().expect("a directory");
    let dir = dir.path().to_str().expect("a path in UTF-8");
    let agent_a = Agent::start("a", &CONSUL_FLAGS);
    // Without a second peer, `a` could not rule out that it is the one that has lost its network.
    let _witness = Agent::start_with_seed("c", &agent_a, &[]);
    agent_a.wait_for_live_members(2);
    let seed = agent_a.gossip_address.to_string();
    let flags = [&CONSUL_FLAGS[..], &["--seed", &seed, "--data-dir", dir]].concat();
    let agent_b = Agent::start("b", &flags);
    let check = json!({"CheckID": "beat", "TTL": "1h", "Status": "passing"});
    consul_put(
        &agent_b,
        "agent/service/register",
        &json!({"Name": "Web", "Port": 80, "Meta": {"owner": "me"}, "Check": check}),
    );
    repeat_blocking_query_until(&agent_a, "health/service/Web", |body| array_len(body) == 1);
    let index = consul_index(&consul_request(&agent_b, "GET", "health/service/Web", &Value::Null));
    drop(agent_b);
    let has_node_status = |status: &'static str| move |body: &Value| body[0]["Checks"][0]["Status"] == status;
    repeat_blocking_query_until(&agent_a, "health/service/Web", has_node_status("critical"));
    repeat_blocking_query_until(&agent_a, "health/service/Web?passing", |body| *body == json!([]));

    let agent_b = Agent::start("b", &flags);
    repeat_blocking_query_until(&agent_a, "health/service/Web", has_node_status("passing"));
    consul_put(&agent_b, "agent/check/pass/beat", &Value::Null);
    let instances = repeat_blocking_query_until(&agent_b, "health/service/Web", |body| array_len(body) == 1);
    assert_eq!(
        (&instances[0]["Service"]["Meta"]["owner"], &instances[0]["Checks"][1]["Status"]),
        (&json!("me"), &json!("passing"))
    );
    assert!(
        consul_index(&consul_request(
            &agent_b,
            "GET",
            &format!("health/service/Web?index={index}&wait=1m"),
            &Value::Null
        )) > index
    );
    assert_exits_on_sigterm(agent_b);
    repeat_blocking_query_until(&agent_a, "health/service/Web", |body| array_len(body) == 0);
}

/// Starts an HTTP server that redirects `/old` and responds to all other requests with the current `status`.
fn spawn_http_server(status: &Arc<AtomicU16>) -> SocketAddr {
    let status = Arc::clone(status);
    let server = RecordingServer::start(move |target| {
        let location_header = if target == "/old" { "Location: /new\r\n" } else { "" };
        let status = if location_header.is_empty() { status.load(Relaxed) } else { 301 };
        format!("HTTP/1.1 {status} x\r\n{location_header}Content-Length: 4\r\n\r\nwell")
    });
    server.address
}

#[test]
fn http_and_tcp_checks_behave_as_in_consul() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let status = Arc::new(AtomicU16::new(200));
    let address = spawn_http_server(&status);
    let checks = json!([
        {"HTTP": format!("http://{address}/old"), "Interval": "100ms"},
        {"TCP": address.to_string(), "Interval": "100ms"},
    ]);
    consul_put(
        &agent,
        "agent/service/register",
        &json!({"Name": "web", "Port": address.port(), "Checks": checks}),
    );
    let has_statuses = |http_status: &'static str, tcp_status: &'static str| {
        move |body: &Value| body[0]["Status"] == http_status && body[1]["Status"] == tcp_status
    };
    let checks = repeat_blocking_query_until(&agent, "health/checks/web", has_statuses("passing", "passing"));
    assert!(checks[0]["Output"].as_str().is_some_and(|output| output.ends_with("Output: well")), "{checks}");
    status.store(429, Relaxed);
    repeat_blocking_query_until(&agent, "health/checks/web", has_statuses("warning", "passing"));
    assert_eq!(agent.get_json("/v1/services/web")[0]["health"], "passing", "a warning is none for Tidings");
    assert_eq!(consul_get(&agent, "health/service/web?passing"), json!([]));
    status.store(500, Relaxed);
    repeat_blocking_query_until(&agent, "health/checks/web", has_statuses("critical", "passing"));
    assert_eq!(agent.get_json("/v1/services/web")[0]["health"], "failing", "once is enough");
    assert!(
        agent.run_cli_ok(&["status"]).contains("service web (ID web) has a critical Consul health check")
    );
}

#[test]
fn reports_no_cluster_leader_before_joining() {
    // No agent listens at this seed address.
    let agent = Agent::start("a", &[&CONSUL_FLAGS[..], &["--seed", "127.0.0.1:9"]].concat());
    let response = consul_request(&agent, "GET", "health/service/web", &Value::Null);
    assert!(response.status == 500 && response.body.starts_with("No cluster leader"), "{}", response.body);
    assert_eq!(consul_get(&agent, "status/leader"), json!(""));
    consul_put(&agent, "agent/service/register", &json!({"Name": "web", "Port": 80}));
    assert_eq!(consul_get(&agent, "agent/services")["web"]["Port"], 80, "its own are known");
}

#[test]
fn consul_writes_require_the_api_token() {
    let dir = TempDir::new().expect("a directory");
    let token_file = dir.path().join("token");
    std::fs::write(&token_file, "secret-of-this-test\n").expect("the file is written");
    let agent = Agent::start(
        "a",
        &[&CONSUL_FLAGS[..], &["--api-token-file", token_file.to_str().expect("a path")]].concat(),
    );
    let consul_address = agent.consul_address.expect("it serves Consul's API");
    let register = |query: &str, header: &str| {
        let request = format!("PUT /v1/agent/service/register{query} HTTP/1.1");
        http_request(
            consul_address,
            &request,
            &[&format!("Host: {consul_address}"), header],
            br#"{"Name": "web", "Port": 80}"#,
        )
    };
    let denied = register("", "X-Consul-Token: wrong");
    assert!(denied.status == 403 && denied.body.starts_with("Permission denied"), "{}", denied.body);
    for (query, header) in [
        ("", "X-Consul-Token: secret-of-this-test"),
        ("?token=secret-of-this-test", "X-Test: 1"),
        ("", "Authorization: Bearer secret-of-this-test"),
    ] {
        let response = register(query, header);
        assert_eq!(response.status, 200, "{query} {header}: {}", response.body);
    }
    let foreign_host_response =
        http_request(consul_address, "GET /v1/agent/self HTTP/1.1", &["Host: consul.example"], b"");
    assert!(
        foreign_host_response.status == 421
            && foreign_host_response.body.contains("--api-host consul.example"),
        "{}",
        foreign_host_response.body
    );
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn blocking_queries_cannot_exhaust_file_descriptors() {
    let agent = Agent::start_via_shell(&agent_launch_script("ulimit -n 96"), "a", &CONSUL_FLAGS);
    let consul_address = agent.consul_address.expect("it serves Consul's API");
    let index = consul_index(&consul_request(&agent, "GET", "health/service/web", &Value::Null));
    let clients =
        open_connections(consul_address, 150, Some(&format!("/v1/health/service/web?index={index}&wait=5m")));
    assert_eq!(crate::process::resilience::try_get(&agent, "/livez").expect("the agent answers").status, 200);
    let open_fds = metric_value(&agent, "process_open_fds");
    assert!(open_fds < 80.0, "{open_fds} of 96 are in use");
    drop::<Vec<TcpStream>>(clients);
    assert_exits_on_sigterm(agent);
}

#[test]
fn startup_fails_if_the_consul_port_is_in_use() {
    let occupying_listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = occupying_listener.local_addr().expect("an address").to_string();
    crate::harness::run_failing_agent(&["--name", "a", "--consul", &address])
        .assert_failed(1, &format!("cannot bind {address} for the Consul API: "));
}
