//! Tests the basic HTTP routes with raw requests, as `curl` or a client in another language would send them.

use serde_json::json;

use crate::harness::{Agent, http_request};

#[test]
fn put_get_and_delete_work_on_a_key() {
    let agent = Agent::start("api-1", &[]);
    let put_response = agent.request("PUT", "/v1/kv/@self/a/b", b"raw");
    assert_eq!(put_response.status, 200, "{}", put_response.body);
    assert_eq!(agent.request("PUT", "/v1/kv/api-1/a%2Fc", b"escaped").status, 200);
    assert_eq!(agent.get_json("/v1/kv/@self/a%2fb")["value"], "raw");
    assert_eq!(agent.get_json("/v1/kv/api-1/a/c")["value"], "escaped");
    assert_eq!(agent.request("DELETE", "/v1/kv/@self/a/b", b"").status, 200);
    agent.request("GET", "/v1/kv/@self/a/b", b"").assert_problem_json(404, "no-such-key");
    agent.request("DELETE", "/v1/kv/@self/a/b", b"").assert_problem_json(404, "no-such-key");
}

#[test]
fn keys_are_listed_by_owner_and_prefix() {
    let agent = Agent::start("api-1", &[]);
    for key in ["a/1", "a/2", "b/1"] {
        agent.request("PUT", &format!("/v1/kv/@self/{key}"), b"v");
    }
    let list_keys = |query: &str| {
        let state = agent.get_json(&format!("/v1/kv{query}"));
        let entries = state[0]["entries"].as_array().expect("an array").clone();
        entries.iter().map(|entry| entry["key"].as_str().expect("text").to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(list_keys(""), ["a/1", "a/2", "b/1"]);
    assert_eq!(list_keys("?prefix=a/"), ["a/1", "a/2"]);
    assert_eq!(list_keys("?owner=@self&prefix=b"), ["b/1"]);
    assert_eq!(list_keys("?owner=api-1"), ["a/1", "a/2", "b/1"]);
    agent.request("GET", "/v1/kv?owner=nobody", b"").assert_problem_json(404, "no-such-node");
    agent.request("GET", "/v1/kv?owner=a&owner=b", b"").assert_problem_json(400, "bad-request");
}

#[test]
fn returns_a_single_member_by_name() {
    let agent = Agent::start("api-1", &[]);
    assert_eq!(agent.get_json("/v1/members/api-1")["self"], true);
    assert_eq!(agent.get_json("/v1/members/@self")["name"], "api-1");
    agent.request("GET", "/v1/members/nobody", b"").assert_problem_json(404, "no-such-node");
}

#[test]
fn rejects_an_oversized_request_body() {
    let agent = Agent::start("api-1", &[]);
    assert_eq!(agent.request("PUT", "/v1/kv/@self/k", &[b'v'; 900]).status, 200);
    agent.request("PUT", "/v1/kv/@self/k", &[b'v'; 65_537]).assert_problem_json(413, "too-large");
}

#[test]
fn rejects_invalid_keys() {
    let agent = Agent::start("api-1", &[]);
    for path in ["/v1/kv/@self/", "/v1/kv/@self", "/v1/kv/@self/tidings/x", "/v1/kv/@self/a%0Ab"] {
        agent.request("PUT", path, b"v").assert_problem_json(400, "bad-key");
    }
    agent.request("PUT", "/v1/kv/@self/%ff", b"v").assert_problem_json(400, "bad-request");
}

#[test]
fn unknown_routes_and_methods_return_problem_json() {
    let agent = Agent::start("api-1", &[]);
    agent.request("GET", "/v2/status", b"").assert_problem_json(404, "no-such-route");
    let response = agent.request("POST", "/v1/status", b"");
    response.assert_problem_json(405, "no-such-method");
    assert!(response.headers.contains("allow: get"), "{}", response.headers);
}

#[test]
fn rejects_an_unknown_host_header() {
    let agent = Agent::start("api-1", &[]);
    let get_with_host = |host: &str| {
        http_request(agent.api_address, "GET /v1/status HTTP/1.1", &[&format!("Host: {host}")], b"")
    };
    let port = agent.api_address.port();
    // IP addresses are accepted, because DNS rebinding needs a name, and containers and routers are reached
    // by address.
    let loopback = format!("127.0.0.1:{port}");
    for host in [&loopback, "localhost", &format!("LocalHost:{port}"), "localhost.", "[::1]:1", "10.1.2.3"] {
        assert_eq!(get_with_host(host).status, 200, "{host}");
    }
    for host in ["evil.example", "localhost.evil.example", "api-1", "10.1.2.3.evil.example"] {
        let response = get_with_host(host);
        response.assert_problem_json(421, "foreign-host");
        assert!(response.body.contains(&format!("--api-host {host}")), "{}", response.body);
    }
    http_request(agent.api_address, "GET /v1/status HTTP/1.1", &[], b"")
        .assert_problem_json(400, "bad-request");
    http_request(agent.api_address, "GET /v1/status HTTP/1.1", &["Host: localhost", "Host: localhost"], b"")
        .assert_problem_json(400, "bad-request");
    http_request(agent.api_address, "GET http://evil.example/v1/status HTTP/1.1", &["Host: localhost"], b"")
        .assert_problem_json(421, "foreign-host");
}

#[test]
fn host_header_check_exempts_configured_names_old_clients_and_probes() {
    let agent = Agent::start("api-1", &["--api-host", "Tidings.Example", "--api-host", "upstream"]);
    for host in ["tidings.example", "tidings.example:443", "UPSTREAM."] {
        let response =
            http_request(agent.api_address, "GET /v1/status HTTP/1.1", &[&format!("Host: {host}")], b"");
        assert_eq!(response.status, 200, "{host}: {}", response.body);
        assert!(response.headers.contains("tidings-node: api-1\r\n"), "{}", response.headers);
    }
    // By default, HAProxy's checks and nginx's upstream requests use HTTP/1.0, where `Host` is optional.
    assert_eq!(http_request(agent.api_address, "GET /v1/status HTTP/1.0", &[], b"").status, 200);
    for path in ["/livez", "/readyz", "/metrics"] {
        let response = http_request(
            agent.api_address,
            &format!("GET {path} HTTP/1.1"),
            &["Host: pod-7.svc.example"],
            b"",
        );
        assert_eq!(response.status, 200, "{path}: {}", response.body);
    }
    http_request(agent.api_address, "GET /v1/status HTTP/1.1", &["Host: other.example"], b"")
        .assert_problem_json(421, "foreign-host");
    let wildcard_agent = Agent::start("api-2", &["--api-host", "*"]);
    assert_eq!(
        http_request(wildcard_agent.api_address, "GET /v1/status HTTP/1.1", &["Host: other.example"], b"")
            .status,
        200
    );
}

#[test]
fn rejects_cross_origin_writes() {
    let agent = Agent::start("api-1", &[]);
    let host = format!("Host: {}", agent.api_address);
    let put_with_headers = |host: &str, origin: &str| {
        let origin = format!("Origin: {origin}");
        http_request(agent.api_address, "PUT /v1/kv/@self/k HTTP/1.1", &[host, &origin], b"v")
    };
    let put_with_origin = |origin: &str| put_with_headers(&host, origin);
    put_with_origin("http://evil.example").assert_problem_json(403, "foreign-site");
    put_with_origin("null").assert_problem_json(403, "foreign-site");
    assert_eq!(put_with_origin(&format!("http://{}", agent.api_address)).status, 200);
    // The origin has `https` if a proxy terminates TLS in front of the agent.
    assert_eq!(put_with_headers("Host: localhost", "https://localhost").status, 200);
    put_with_headers("Host: localhost", "https://localhost:8443").assert_problem_json(403, "foreign-site");
}

#[test]
fn responses_cannot_be_sniffed_as_html() {
    let agent = Agent::start("api-1", &[]);
    agent.request("PUT", "/v1/kv/@self/page", b"<script>alert(1)</script>");
    for path in ["/v1/kv/@self/page", "/v1/kv", "/v1/status", "/nowhere"] {
        let headers = agent.request("GET", path, b"").headers;
        assert!(headers.contains("x-content-type-options: nosniff\r\n"), "{path}: {headers}");
        assert!(headers.contains("content-type: application/"), "{path}: {headers}");
    }
}

#[test]
fn liveness_and_readiness_probes_succeed() {
    let agent = Agent::start("api-1", &[]);
    assert_eq!(agent.get_json("/livez"), json!({"ok": true}));
    assert_eq!(agent.get_json("/readyz"), json!({"ok": true}));
    agent.run_cli_ok(&["wait", "--ready"]);
}

#[test]
fn unresponsive_seeds_delay_readiness_until_the_join_timeout() {
    let silent_seed = std::net::UdpSocket::bind("127.0.0.1:0").expect("a port is free");
    let seed = silent_seed.local_addr().expect("it is bound").to_string();
    let waiting_agent = Agent::start("lonely", &["--seed", &seed, "--ready-alone-after", "never"]);
    waiting_agent.request("GET", "/readyz", b"").assert_problem_json(503, "alone");
    waiting_agent
        .run_cli(&["wait", "--ready", "--timeout", "10ms"])
        .assert_failed(4, "timed out after 10ms: ");
    let ready_agent = Agent::start("patient", &["--seed", &seed, "--ready-alone-after", "0s"]);
    ready_agent.run_cli_ok(&["wait", "--ready"]);
}

#[test]
fn leave_responds_before_the_agent_exits() {
    let mut agent = Agent::start("api-1", &[]);
    let response = agent.request("POST", "/v1/leave", b"");
    assert_eq!((response.status, response.json()), (200, json!({"name": "api-1", "state": "departed"})));
    assert_eq!(agent.wait_for_exit().code(), Some(0));
}

#[test]
fn put_returns_200_for_new_and_existing_keys() {
    let agent = Agent::start("api-1", &[]);
    for value in ["new", "replaced"] {
        assert_eq!(agent.request("PUT", "/v1/kv/@self/k", value.as_bytes()).status, 200, "{value}");
    }
}

#[test]
fn legacy_routes_ignore_unknown_query_parameters() {
    let agent = Agent::start("api-1", &[]);
    agent.run_cli_ok(&["set", "k", "v"]);
    agent.run_cli_ok(&["service", "register", "web", "--address", ":80"]);
    for path in [
        "/v1/sd/prometheus",
        "/v1/status",
        "/v1/members",
        "/v1/members/api-1",
        "/v1/members/api-1/history",
        "/v1/views",
        "/v1/exchanges",
        "/v1/kv",
        "/v1/kv/@self/k",
        "/v1/topics",
        "/v1/services/web/80",
        "/metrics",
        "/openapi.json",
        "/livez",
        "/readyz",
    ] {
        assert_eq!(agent.request("GET", &format!("{path}?refresh=30s"), b"").status, 200, "{path}");
    }
    assert_eq!(agent.get_json("/v1/sd/prometheus?job=x&service=web")[0]["targets"], json!(["127.0.0.1:80"]));
}

#[test]
fn prometheus_target_with_unconfirmed_health_is_not_live() {
    let agent = Agent::start("api-1", &[]);
    let doubtful_registration = tidings::services::Registration::new(80).doubtful("no answer").to_value();
    assert_eq!(
        agent.request("PUT", "/v1/kv/@self/service/web/1", doubtful_registration.as_bytes()).status,
        200
    );
    let path = "/v1/sd/prometheus?service=web&live=true";
    let labels = agent.get_json(path)[0]["labels"].clone();
    assert_eq!(labels["__meta_tidings_live"], "false");
    assert_eq!(labels["__meta_tidings_health"], "passing");
    agent.run_cli_ok(&["service", "register", "web", "--address", ":81"]);
    let targets = agent.get_json(path);
    assert_eq!((&targets[0]["targets"], targets.get(1)), (&json!(["127.0.0.1:81"]), None));
}
