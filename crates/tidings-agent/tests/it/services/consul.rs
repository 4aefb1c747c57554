//! The results of checks that came by Consul's API: after a new registration, after a restart, and after damage.

use std::fs;
use std::net::TcpListener;
use std::time::Duration;

use serde_json::{Value, json};

use super::restart::{DataDir, outlast, reasons};
use crate::harness::{Agent, Answer, http, reserved};

const CONSUL: [&str; 2] = ["--consul", "127.0.0.1:0"];

fn ask(agent: &Agent, method: &str, path: &str, body: &str) -> Answer {
    let to = agent.consul.expect("it serves Consul's API");
    http(to, &format!("{method} /v1/{path} HTTP/1.1"), &[&format!("Host: {to}")], body.as_bytes())
}

#[track_caller]
fn put(agent: &Agent, path: &str, body: &str) {
    let answer = ask(agent, "PUT", path, body);
    assert_eq!(answer.status, 200, "{path}: {}", answer.body);
}

/// Registers the service `name` with one check, whose ID is `service:NAME` unless `check` says otherwise.
#[track_caller]
fn register(agent: &Agent, name: &str, check: &Value) {
    put(agent, "agent/service/register", &json!({"Name": name, "Port": 1, "Check": check}).to_string());
}

fn check(agent: &Agent, name: &str) -> Value {
    ask(agent, "GET", "agent/checks", "").json()[format!("service:{name}")].clone()
}

fn wait_for_health(agent: &Agent, name: &str, health: &str) {
    agent.fetch_until(&format!("/v1/services/{name}"), |all| all[0]["health"] == health);
}

#[test]
fn registering_again_with_a_status_keeps_the_result() {
    let agent = Agent::start("a", &CONSUL);
    let dead = json!({"TCP": reserved().to_string(), "Interval": "1h", "Status": "passing"});
    register(&agent, "pay", &dead);
    wait_for_health(&agent, "pay", "failing");
    register(&agent, "pay", &dead);
    assert_eq!(check(&agent, "pay")["Status"], "critical");
}

#[test]
fn a_check_that_never_passed_says_why() {
    let agent = Agent::start("a", &CONSUL);
    register(&agent, "shop", &json!({"HTTP": format!("http://{}/health", reserved()), "Interval": "1h"}));
    agent.fetch_until("/v1/services/shop", |all| all[0]["reason"].to_string().contains("refused"));
    register(&agent, "job", &json!({"TTL": "1h"}));
    for (index, verb) in ["fail"; 6].into_iter().chain(["pass"; 2]).enumerate() {
        let note = format!("note-{index}");
        put(&agent, &format!("agent/check/{verb}/service:job?note={note}"), "");
        assert_eq!(check(&agent, "job")["Output"], note);
        if index < 2 {
            assert_eq!(agent.fetch("/v1/services/job")[0]["reason"], note, "other nodes learn it too");
        }
    }
}

#[test]
fn a_restart_neither_cancels_nor_revives_a_heartbeat() {
    let data = DataDir::new();
    let agent = data.start(&CONSUL);
    for (name, ttl) in [("long", "1h"), ("short", "2s")] {
        register(&agent, name, &json!({"TTL": ttl}));
        put(&agent, &format!("agent/check/pass/service:{name}"), "");
    }
    // This one does not change the status, and still has to be saved.
    put(&agent, "agent/check/pass/service:long", "");
    let last_heartbeat =
        |agent: &Agent| agent.fetch("/v1/services/long?checks=true")[0]["check"]["at"].clone();
    let before = last_heartbeat(&agent);
    drop(agent);
    outlast(Duration::from_secs(2));
    let agent = data.start(&CONSUL);
    assert_eq!(check(&agent, "short")["Output"], "TTL expired");
    assert_eq!(check(&agent, "long")["Status"], "passing");
    assert_eq!(last_heartbeat(&agent), before);
}

#[test]
fn a_probe_has_to_pass_again_after_a_restart() {
    let data = DataDir::new();
    let agent = data.start(&CONSUL);
    let server = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let place = server.local_addr().expect("an address");
    let careful =
        json!({"TCP": place.to_string(), "Interval": "1h", "Status": "passing", "SuccessBeforePassing": 3});
    register(&agent, "up", &careful);
    // The server never answers this request, so the check has no result.
    let hanging =
        json!({"HTTP": format!("http://{place}/"), "Interval": "1h", "Timeout": "1h", "Status": "passing"});
    register(&agent, "hangs", &hanging);
    drop(agent);
    let agent = data.start(&CONSUL);
    assert_eq!(check(&agent, "hangs")["Status"], "critical");
    wait_for_health(&agent, "up", "passing");
}

#[test]
fn a_check_that_nothing_runs_fails() {
    let data = DataDir::new();
    let passing = json!({"TTL": "1h", "Status": "passing"});
    register(&data.start(&CONSUL), "web", &passing);
    let agent = data.start(&[]);
    assert_eq!(agent.fetch("/v1/services/web")[0]["health"], "failing");
    assert!(reasons(&agent).contains("without Consul's API"));
    drop(agent);

    put(&data.start(&CONSUL), "agent/check/pass/service:web", "");
    for file in ["services", "services.journal"] {
        fs::remove_file(data.file(file)).expect("it is there");
    }
    let agent = data.start(&CONSUL);
    assert_eq!(ask(&agent, "GET", "health/service/web?passing", "").json(), json!([]));
    assert_eq!(
        ask(&agent, "PUT", "agent/check/pass/service:web", "").status,
        404,
        "its client registers again"
    );
    register(&agent, "web", &passing);
    assert_eq!((check(&agent, "web")["Status"].as_str(), reasons(&agent).as_str()), (Some("passing"), "[]"));
}

#[test]
fn a_heartbeat_saved_by_an_earlier_release_still_passes() {
    let data = DataDir::new();
    let file = "{\n  \"format\": 1,\n  \"written\": 1798278321118404,\n  \"services\": []\n}";
    let journal = r#"1798278321118404
{"registered":{"service":"pay","id":"pay-723afa39","port":81,"health":"passing","every_ms":0,"timeout_ms":0,"from":"api","consul":{"ID":"Pay","Port":81,"Service":"Pay","checks":[{"every":{"nanos":0,"secs":3600},"heard":1000,"id":"service:Pay","kind":"Ttl","limit":{"nanos":0,"secs":10},"name":"Service 'Pay' check","needed":[1,1],"output":"","remove_after":null,"status":"passing"}]}}}
"#;
    for (name, content) in [("services", file), ("services.journal", journal)] {
        fs::write(data.file(name), content).expect("the directory takes a file");
    }
    // That release saved only changes of the status, so `heard` is not the time of the last heartbeat.
    let agent = data.start(&CONSUL);
    assert_eq!((check(&agent, "Pay")["Status"].as_str(), reasons(&agent).as_str()), (Some("passing"), "[]"));
}

#[test]
fn each_instance_with_a_shared_check_id_expires() {
    let agent = Agent::start("a", &CONSUL);
    for name in ["one", "two"] {
        register(&agent, name, &json!({"CheckID": "alive", "TTL": "1s", "Status": "passing"}));
    }
    for name in ["one", "two"] {
        wait_for_health(&agent, name, "failing");
    }
}

#[test]
fn maintenance_follows_an_id_to_another_service() {
    let agent = Agent::start("a", &CONSUL);
    let body = |name| json!({"Name": name, "ID": "x", "Port": 1}).to_string();
    put(&agent, "agent/service/register", &body("old"));
    put(&agent, "agent/service/maintenance/x?enable=true", "");
    put(&agent, "agent/service/register", &body("new"));
    let all = agent.fetch("/v1/services");
    assert_eq!(
        (&all[0]["service"], &all[0]["health"], all.get(1)),
        (&json!("new"), &json!("maintenance"), None)
    );
}

#[test]
fn an_instance_that_had_crashed_before_its_drain_comes_back() {
    let agent = Agent::start("a", &CONSUL);
    register(&agent, "web", &json!({"TTL": "1h"}));
    agent.ok(&["service", "drain", "web"]);
    put(&agent, "agent/check/pass/service:web", "");
    assert_eq!(agent.fetch("/v1/services/web")[0]["health"], "passing");
}
