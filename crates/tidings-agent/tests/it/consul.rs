//! Consul's clients at an agent. `tests/consul` has tours with the real ones.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{Agent, Answer, http};
use crate::outside::{after, connect, end, figure};

mod http_checks;
mod lookups;

const CONSUL: [&str; 2] = ["--consul", "127.0.0.1:0"];

fn ask(agent: &Agent, method: &str, path: &str, body: &Value) -> Answer {
    let to = agent.consul.expect("it serves Consul's API");
    let body = if body.is_null() { String::new() } else { body.to_string() };
    http(to, &format!("{method} /v1/{path} HTTP/1.1"), &[&format!("Host: {to}")], body.as_bytes())
}

#[track_caller]
fn put(agent: &Agent, path: &str, body: &Value) {
    let answer = ask(agent, "PUT", path, body);
    assert_eq!((answer.status, answer.body.as_str()), (200, ""), "{path}");
}

#[track_caller]
fn get(agent: &Agent, path: &str) -> Value {
    let answer = ask(agent, "GET", path, &Value::Null);
    assert_eq!(answer.status, 200, "{path}: {}", answer.body);
    answer.json()
}

/// Asks until `holds`, by waiting requests as clients have them.
#[track_caller]
fn watch(agent: &Agent, path: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let begun = Instant::now();
    let mut index = 0;
    loop {
        let answer = ask(agent, "GET", &format!("{path}?index={index}&wait=10s"), &Value::Null);
        let body = answer.json();
        if holds(&body) {
            return body;
        }
        assert!(begun.elapsed() < Duration::from_secs(30), "{path} never did what it should: {body}");
        index = index_of(&answer);
    }
}

fn index_of(answer: &Answer) -> u64 {
    let line = answer.head.lines().find_map(|line| line.strip_prefix("x-consul-index: "));
    line.and_then(|index| index.parse().ok()).unwrap_or_else(|| panic!("no index: {}", answer.head))
}

fn len(list: &Value) -> usize {
    list.as_array().map_or(0, Vec::len)
}

/// How `have` differs from `want`. That has for each field what it is: a word for a kind, `=TEXT` for a text.
fn differs(want: &Value, have: &Value) -> Option<String> {
    let is_so = match want {
        Value::Object(fields) => {
            let differs = |(name, want): (&String, &Value)| match have.get(name) {
                None => Some(format!("there is no {name}")),
                Some(have) => differs(want, have).map(|why| format!("{name}: {why}")),
            };
            return fields.iter().find_map(differs);
        }
        Value::Array(want) => {
            let Some(have) = have.as_array() else { return Some(format!("{have} is no list")) };
            return match want.first() {
                Some(want) if !have.is_empty() => have.iter().find_map(|one| differs(want, one)),
                want => (want.is_some() == have.is_empty()).then(|| format!("it has {} items", have.len())),
            };
        }
        Value::String(kind) => match (kind.as_str(), have) {
            ("any", _)
            | ("map", Value::Null | Value::Object(_))
            | ("list", Value::Array(_))
            | ("boolean", Value::Bool(_)) => true,
            ("number", have) => have.is_u64(),
            ("text", Value::String(have)) => !have.is_empty(),
            ("place", Value::String(have)) => have.parse::<SocketAddr>().is_ok(),
            ("release", Value::String(have)) => {
                have.split('.').filter(|part| part.parse::<u32>().is_ok()).count() == 3
            }
            (text, Value::String(have)) => text.strip_prefix('=') == Some(have),
            _ => false,
        },
        Value::Null | Value::Bool(_) | Value::Number(_) => want == have,
    };
    (!is_so).then(|| format!("{have} is not {want}"))
}

#[test]
fn answers_have_what_clients_need() {
    let agent = Agent::start("a", &CONSUL);
    let text = include_str!("consul/answers.json").replace("{id}", "tour-7").replace("{name}", "tour-wire");
    let steps: Vec<Value> = serde_json::from_str(&text).expect("it is JSON");
    for step in &steps {
        let method = if step["put"].is_string() { "PUT" } else { "GET" };
        let path =
            step[method.to_lowercase()].as_str().and_then(|path| path.strip_prefix("/v1/")).expect("a path");
        let answer = ask(&agent, method, path, &step["send"]);
        let about = &step["about"];
        assert_eq!(answer.status, step["status"], "{about}: {}", answer.body);
        if step["index"] == true {
            assert!(index_of(&answer) > 0 && answer.head.contains("x-consul-knownleader: true"), "{about}");
        }
        if let Some(text) = step["text"].as_str() {
            assert!(answer.body.contains(text), "{about}: {}", answer.body);
            continue;
        }
        let body = if answer.body.is_empty() { Value::Null } else { answer.json() };
        if let Some(want) = step.get("body") {
            assert_eq!(differs(want, &body), None, "{about}: {body}");
        }
        assert!(step["count"].is_null() || step["count"] == len(&body), "{about}: {body}");
    }
}

#[test]
fn both_see_the_same_instances_on_all_nodes() {
    let a = Agent::start("a", &CONSUL);
    let b = Agent::join("b", &a, &CONSUL);
    for agent in [&a, &b] {
        agent.wait_for_members(2);
    }
    let user = json!({
        "ID": "user.rpc:1", "Name": "user.rpc", "Port": 9000, "Address": "127.0.0.1", "Tags": ["primary", "version=2"],
        "Check": {"TTL": "1m", "Status": "passing"},
    });
    put(&a, "agent/service/register", &user);
    a.ok(&["service", "register", "web", "--address", "127.0.0.1:8080", "--tag", "version=3"]);

    // What each of them wrote is there for the other one.
    watch(&b, "health/service/user.rpc", |all| len(all) == 1);
    let found = b.fetch_until("/v1/services/user-rpc?live=true", |all| len(all) == 1);
    assert_eq!(
        (&found[0]["port"], &found[0]["tags"]),
        (&json!(9000), &json!({"primary": "", "version": "2"}))
    );
    let web = &watch(&b, "health/service/web", |all| len(all) == 1)[0]["Service"];
    assert_eq!(
        (&web["ID"], &web["Tags"], &web["Port"]),
        (&json!("web:8080"), &json!(["version=3"]), &json!(8080))
    );

    // A client at the other node waits, and hears of a change here.
    let answer = ask(&b, "GET", "health/service/user.rpc", &Value::Null);
    let index = index_of(&answer);
    let begun = Instant::now();
    let told = thread::scope(|scope| {
        let waiting = scope.spawn(|| {
            ask(&b, "GET", &format!("health/service/user.rpc?index={index}&wait=1m"), &Value::Null)
        });
        put(&a, "agent/check/fail/service:user.rpc:1?note=down", &Value::Null);
        waiting.join().expect("an answer")
    });
    assert!(index_of(&told) > index && begun.elapsed() < Duration::from_secs(30));
    assert_eq!(told.json()[0]["Checks"][1]["Output"], "down");
    assert!(a.ok(&["services", "user-rpc"]).contains("down"));

    // Each can take out what the other one registered.
    put(&a, "agent/service/maintenance/web:8080?enable=true", &Value::Null);
    a.fetch_until("/v1/services/web", |all| all[0]["health"] == "maintenance");
    put(&a, "agent/service/deregister/web:8080", &Value::Null);
    assert_eq!(a.fetch("/v1/services"), a.fetch("/v1/services/user-rpc"));
    a.ok(&["service", "deregister", "user-rpc"]);
    watch(&b, "catalog/services", |all| *all == json!({}));
    assert_eq!(
        ask(&a, "PUT", "agent/check/pass/service:user.rpc:1", &Value::Null).status,
        404,
        "its client registers again"
    );
}

#[test]
fn an_instance_survives_a_restart_and_the_loss_of_a_node_shows() {
    let dir = TempDir::new().expect("a directory");
    let dir = dir.path().to_str().expect("a path in UTF-8");
    let a = Agent::start("a", &CONSUL);
    let seed = a.gossip.to_string();
    let flags = [&CONSUL[..], &["--seed", &seed, "--data-dir", dir]].concat();
    let b = Agent::start("b", &flags);
    let check = json!({"CheckID": "beat", "TTL": "1h", "Status": "passing"});
    put(
        &b,
        "agent/service/register",
        &json!({"Name": "Web", "Port": 80, "Meta": {"owner": "me"}, "Check": check}),
    );
    watch(&a, "health/service/Web", |all| len(all) == 1);
    let index = index_of(&ask(&b, "GET", "health/service/Web", &Value::Null));
    drop(b);
    let is = |status: &'static str| move |all: &Value| all[0]["Checks"][0]["Status"] == status;
    watch(&a, "health/service/Web", is("critical"));
    assert_eq!(get(&a, "health/service/Web?passing"), json!([]));

    let b = Agent::start("b", &flags);
    watch(&a, "health/service/Web", is("passing"));
    put(&b, "agent/check/pass/beat", &Value::Null);
    let answer = watch(&b, "health/service/Web", |all| len(all) == 1);
    assert_eq!(
        (&answer[0]["Service"]["Meta"]["owner"], &answer[0]["Checks"][1]["Status"]),
        (&json!("me"), &json!("passing"))
    );
    assert!(
        index_of(&ask(&b, "GET", &format!("health/service/Web?index={index}&wait=1m"), &Value::Null)) > index
    );
    end(b);
    watch(&a, "health/service/Web", |all| len(all) == 0);
}

/// A server that answers any request with a status.
fn server(status: &Arc<AtomicU16>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let place = listener.local_addr().expect("an address");
    let status = Arc::clone(status);
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = [0; 4_096];
            let len = stream.read(&mut request).unwrap_or_default();
            let request = String::from_utf8_lossy(&request[..len]).into_owned();
            let to = if request.starts_with("GET /old ") { "Location: /new\r\n" } else { "" };
            let status = if to.is_empty() { status.load(Relaxed) } else { 301 };
            // Who only connects reads nothing.
            let _ = write!(stream, "HTTP/1.1 {status} x\r\n{to}Content-Length: 4\r\n\r\nwell");
        }
    });
    place
}

#[test]
fn checks_are_made_as_consul_makes_them() {
    let agent = Agent::start("a", &CONSUL);
    let status = Arc::new(AtomicU16::new(200));
    let place = server(&status);
    let checks = json!([
        {"HTTP": format!("http://{place}/old"), "Interval": "100ms"},
        {"TCP": place.to_string(), "Interval": "100ms"},
    ]);
    put(&agent, "agent/service/register", &json!({"Name": "web", "Port": place.port(), "Checks": checks}));
    let is = |http: &'static str, tcp: &'static str| {
        move |all: &Value| all[0]["Status"] == http && all[1]["Status"] == tcp
    };
    let all = watch(&agent, "health/checks/web", is("passing", "passing"));
    assert!(all[0]["Output"].as_str().is_some_and(|output| output.ends_with("Output: well")), "{all}");
    status.store(429, Relaxed);
    watch(&agent, "health/checks/web", is("warning", "passing"));
    assert_eq!(agent.fetch("/v1/services/web")[0]["health"], "passing", "a warning is none for Tidings");
    assert_eq!(get(&agent, "health/service/web?passing"), json!([]));
    status.store(500, Relaxed);
    watch(&agent, "health/checks/web", is("critical", "passing"));
    assert_eq!(agent.fetch("/v1/services/web")[0]["health"], "failing", "once is enough");
    assert!(agent.ok(&["status"]).contains("web web fails a check of Consul's clients"));
}

#[test]
fn an_agent_that_has_not_joined_says_so() {
    // Nobody is there.
    let agent = Agent::start("a", &[&CONSUL[..], &["--seed", "127.0.0.1:9"]].concat());
    let answer = ask(&agent, "GET", "health/service/web", &Value::Null);
    assert!(answer.status == 500 && answer.body.starts_with("No cluster leader"), "{}", answer.body);
    assert_eq!(get(&agent, "status/leader"), json!(""));
    put(&agent, "agent/service/register", &json!({"Name": "web", "Port": 80}));
    assert_eq!(get(&agent, "agent/services")["web"]["Port"], 80, "its own are known");
}

#[test]
fn writes_need_the_token_that_the_agent_wants() {
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("token");
    std::fs::write(&file, "secret-of-this-test\n").expect("the directory takes a file");
    let agent =
        Agent::start("a", &[&CONSUL[..], &["--api-token-file", file.to_str().expect("a path")]].concat());
    let to = agent.consul.expect("it serves Consul's API");
    let register = |query: &str, header: &str| {
        let request = format!("PUT /v1/agent/service/register{query} HTTP/1.1");
        http(to, &request, &[&format!("Host: {to}"), header], br#"{"Name": "web", "Port": 80}"#)
    };
    let refused = register("", "X-Consul-Token: wrong");
    assert!(refused.status == 403 && refused.body.starts_with("Permission denied"), "{}", refused.body);
    for (query, header) in [
        ("", "X-Consul-Token: secret-of-this-test"),
        ("?token=secret-of-this-test", "X-Test: 1"),
        ("", "Authorization: Bearer secret-of-this-test"),
    ] {
        let answer = register(query, header);
        assert_eq!(answer.status, 200, "{query} {header}: {}", answer.body);
    }
    let foreign = http(to, "GET /v1/agent/self HTTP/1.1", &["Host: consul.example"], b"");
    assert!(foreign.status == 421 && foreign.body.contains("--api-host consul.example"), "{}", foreign.body);
}

#[test]
fn those_who_wait_leave_descriptors_to_others() {
    let agent = Agent::start_by(&after("ulimit -n 96"), "a", &CONSUL);
    let to = agent.consul.expect("it serves Consul's API");
    let index = index_of(&ask(&agent, "GET", "health/service/web", &Value::Null));
    let clients = connect(to, 150, Some(&format!("/v1/health/service/web?index={index}&wait=5m")));
    assert_eq!(crate::outside::ask(&agent, "/livez").expect("the agent answers").status, 200);
    let open = figure(&agent, "process_open_fds");
    assert!(open < 80.0, "{open} of 96 are in use");
    drop::<Vec<TcpStream>>(clients);
    end(agent);
}

#[test]
fn a_port_that_is_taken_is_named() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let place = taken.local_addr().expect("an address").to_string();
    crate::harness::fail_to_start(&["--name", "a", "--consul", &place])
        .failed(1, "Consul's API can't be served on");
}
