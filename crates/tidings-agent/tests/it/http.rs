//! The routes, as `curl` and other languages meet them.

use serde_json::json;

use crate::harness::{Agent, http};

#[test]
fn values_are_put_got_and_deleted() {
    let agent = Agent::start("api-1", &[]);
    let put = agent.http("PUT", "/v1/kv/@self/a/b", b"raw");
    assert_eq!(put.status, 200, "{}", put.body);
    assert_eq!(agent.http("PUT", "/v1/kv/api-1/a%2Fc", b"escaped").status, 200);
    assert_eq!(agent.fetch("/v1/kv/@self/a%2fb")["value"], "raw");
    assert_eq!(agent.fetch("/v1/kv/api-1/a/c")["value"], "escaped");
    assert_eq!(agent.http("DELETE", "/v1/kv/@self/a/b", b"").status, 200);
    agent.http("GET", "/v1/kv/@self/a/b", b"").is_problem(404, "no-such-key");
    agent.http("DELETE", "/v1/kv/@self/a/b", b"").is_problem(404, "no-such-key");
}

#[test]
fn keys_are_listed_by_owner_and_prefix() {
    let agent = Agent::start("api-1", &[]);
    for key in ["a/1", "a/2", "b/1"] {
        agent.http("PUT", &format!("/v1/kv/@self/{key}"), b"v");
    }
    let keys = |query: &str| {
        let state = agent.fetch(&format!("/v1/kv{query}"));
        let entries = state[0]["entries"].as_array().expect("an array").clone();
        entries.iter().map(|entry| entry["key"].as_str().expect("text").to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(keys(""), ["a/1", "a/2", "b/1"]);
    assert_eq!(keys("?prefix=a/"), ["a/1", "a/2"]);
    assert_eq!(keys("?owner=@self&prefix=b"), ["b/1"]);
    assert_eq!(keys("?owner=api-1"), ["a/1", "a/2", "b/1"]);
    agent.http("GET", "/v1/kv?owner=nobody", b"").is_problem(404, "no-such-node");
    agent.http("GET", "/v1/kv?owner=a&owner=b", b"").is_problem(400, "bad-request");
}

#[test]
fn a_member_has_a_route_of_its_own() {
    let agent = Agent::start("api-1", &[]);
    assert_eq!(agent.fetch("/v1/members/api-1")["self"], true);
    assert_eq!(agent.fetch("/v1/members/@self")["name"], "api-1");
    agent.http("GET", "/v1/members/nobody", b"").is_problem(404, "no-such-node");
}

#[test]
fn bodies_are_bounded() {
    let agent = Agent::start("api-1", &[]);
    assert_eq!(agent.http("PUT", "/v1/kv/@self/k", &[b'v'; 900]).status, 200);
    agent.http("PUT", "/v1/kv/@self/k", &[b'v'; 65_537]).is_problem(413, "too-large");
}

#[test]
fn what_is_no_key_is_refused() {
    let agent = Agent::start("api-1", &[]);
    for path in ["/v1/kv/@self/", "/v1/kv/@self", "/v1/kv/@self/tidings/x", "/v1/kv/@self/a%0Ab"] {
        agent.http("PUT", path, b"v").is_problem(400, "bad-key");
    }
    agent.http("PUT", "/v1/kv/@self/%ff", b"v").is_problem(400, "bad-request");
}

#[test]
fn unknown_routes_and_methods_are_problems() {
    let agent = Agent::start("api-1", &[]);
    agent.http("GET", "/v2/status", b"").is_problem(404, "no-such-route");
    let answer = agent.http("POST", "/v1/status", b"");
    answer.is_problem(405, "no-such-method");
    assert!(answer.head.contains("allow: get"), "{}", answer.head);
}

#[test]
fn foreign_hosts_are_refused() {
    let agent = Agent::start("api-1", &[]);
    let ask = |host: &str| http(agent.api, "GET /v1/status HTTP/1.1", &[&format!("Host: {host}")], b"");
    let port = agent.api.port();
    // An address is no name that a stranger could lead here: containers and routers are asked by theirs.
    let loopback = format!("127.0.0.1:{port}");
    for host in [&loopback, "localhost", &format!("LocalHost:{port}"), "localhost.", "[::1]:1", "10.1.2.3"] {
        assert_eq!(ask(host).status, 200, "{host}");
    }
    for host in ["evil.example", "localhost.evil.example", "api-1", "10.1.2.3.evil.example"] {
        let answer = ask(host);
        answer.is_problem(421, "foreign-host");
        assert!(answer.body.contains(&format!("--api-host {host}")), "{}", answer.body);
    }
    http(agent.api, "GET /v1/status HTTP/1.1", &[], b"").is_problem(400, "bad-request");
    http(agent.api, "GET /v1/status HTTP/1.1", &["Host: localhost", "Host: localhost"], b"")
        .is_problem(400, "bad-request");
    http(agent.api, "GET http://evil.example/v1/status HTTP/1.1", &["Host: localhost"], b"")
        .is_problem(421, "foreign-host");
}

#[test]
fn proxies_and_probes_that_name_another_host_or_none_are_served() {
    let agent = Agent::start("api-1", &["--api-host", "Tidings.Example", "--api-host", "upstream"]);
    for host in ["tidings.example", "tidings.example:443", "UPSTREAM."] {
        let answer = http(agent.api, "GET /v1/status HTTP/1.1", &[&format!("Host: {host}")], b"");
        assert_eq!(answer.status, 200, "{host}: {}", answer.body);
        assert!(answer.head.contains("tidings-node: api-1\r\n"), "{}", answer.head);
    }
    // HAProxy checks, and nginx asks, in the old way unless they are told otherwise.
    assert_eq!(http(agent.api, "GET /v1/status HTTP/1.0", &[], b"").status, 200);
    for path in ["/livez", "/readyz", "/metrics"] {
        let answer = http(agent.api, &format!("GET {path} HTTP/1.1"), &["Host: pod-7.svc.example"], b"");
        assert_eq!(answer.status, 200, "{path}: {}", answer.body);
    }
    http(agent.api, "GET /v1/status HTTP/1.1", &["Host: other.example"], b"").is_problem(421, "foreign-host");
    let all = Agent::start("api-2", &["--api-host", "*"]);
    assert_eq!(http(all.api, "GET /v1/status HTTP/1.1", &["Host: other.example"], b"").status, 200);
}

#[test]
fn pages_of_other_sites_can_not_write() {
    let agent = Agent::start("api-1", &[]);
    let host = format!("Host: {}", agent.api);
    let ask_at = |host: &str, origin: &str| {
        let origin = format!("Origin: {origin}");
        http(agent.api, "PUT /v1/kv/@self/k HTTP/1.1", &[host, &origin], b"v")
    };
    let ask = |origin: &str| ask_at(&host, origin);
    ask("http://evil.example").is_problem(403, "foreign-site");
    ask("null").is_problem(403, "foreign-site");
    assert_eq!(ask(&format!("http://{}", agent.api)).status, 200);
    // A proxy took the page's TLS away.
    assert_eq!(ask_at("Host: localhost", "https://localhost").status, 200);
    ask_at("Host: localhost", "https://localhost:8443").is_problem(403, "foreign-site");
}

#[test]
fn nothing_is_taken_for_a_page() {
    let agent = Agent::start("api-1", &[]);
    agent.http("PUT", "/v1/kv/@self/page", b"<script>alert(1)</script>");
    for path in ["/v1/kv/@self/page", "/v1/kv", "/v1/status", "/nowhere"] {
        let head = agent.http("GET", path, b"").head;
        assert!(head.contains("x-content-type-options: nosniff\r\n"), "{path}: {head}");
        assert!(head.contains("content-type: application/"), "{path}: {head}");
    }
}

#[test]
fn probes_answer() {
    let agent = Agent::start("api-1", &[]);
    assert_eq!(agent.fetch("/livez"), json!({"ok": true}));
    assert_eq!(agent.fetch("/readyz"), json!({"ok": true}));
    agent.ok(&["wait", "--ready"]);
}

#[test]
fn a_node_that_does_not_find_its_cluster_is_not_ready_until_it_may_be_alone() {
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").expect("a port is free");
    let seed = silent.local_addr().expect("it is bound").to_string();
    let lonely = Agent::start("lonely", &["--seed", &seed, "--ready-alone-after", "never"]);
    lonely.http("GET", "/readyz", b"").is_problem(503, "alone");
    lonely.run(&["wait", "--ready", "--timeout", "10ms"]).failed(4, "timed out after 10ms: ");
    let patient = Agent::start("patient", &["--seed", &seed, "--ready-alone-after", "0s"]);
    patient.ok(&["wait", "--ready"]);
}

#[test]
fn leave_answers_and_then_the_agent_ends() {
    let mut agent = Agent::start("api-1", &[]);
    let answer = agent.http("POST", "/v1/leave", b"");
    assert_eq!((answer.status, answer.json()), (200, json!({"name": "api-1", "state": "departed"})));
    assert_eq!(agent.ended().code(), Some(0));
}

#[test]
fn a_put_answers_200_for_a_new_key_and_for_an_existing_one() {
    let agent = Agent::start("api-1", &[]);
    for value in ["new", "replaced"] {
        assert_eq!(agent.http("PUT", "/v1/kv/@self/k", value.as_bytes()).status, 200, "{value}");
    }
}

#[test]
fn routes_that_always_ignored_unknown_parameters_still_do() {
    let agent = Agent::start("api-1", &[]);
    agent.ok(&["set", "k", "v"]);
    agent.ok(&["service", "register", "web", "--address", ":80"]);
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
        assert_eq!(agent.http("GET", &format!("{path}?refresh=30s"), b"").status, 200, "{path}");
    }
    assert_eq!(agent.fetch("/v1/sd/prometheus?job=x&service=web")[0]["targets"], json!(["127.0.0.1:80"]));
}

#[test]
fn a_target_that_its_owner_marks_as_doubtful_is_not_live_for_prometheus() {
    let agent = Agent::start("api-1", &[]);
    let doubtful = tidings::services::Registration::new(80).doubtful("no answer").to_value();
    assert_eq!(agent.http("PUT", "/v1/kv/@self/service/web/1", doubtful.as_bytes()).status, 200);
    let path = "/v1/sd/prometheus?service=web&live=true";
    let labels = agent.fetch(path)[0]["labels"].clone();
    assert_eq!(labels["__meta_tidings_live"], "false");
    assert_eq!(labels["__meta_tidings_health"], "passing");
    agent.ok(&["service", "register", "web", "--address", ":81"]);
    let targets = agent.fetch(path);
    assert_eq!((&targets[0]["targets"], targets.get(1)), (&json!(["127.0.0.1:81"]), None));
}
