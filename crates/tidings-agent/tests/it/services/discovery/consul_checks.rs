//! Tests the results of checks that were registered through the Consul API: after a repeated registration,
//! after a restart, and after damage to the data directory.

use std::fs;
use std::net::TcpListener;
use std::time::Duration;

use serde_json::{Value, json};

use super::crash_recovery::{DataDir, sleep_until_ttl_expires, status_problems};
use crate::harness::{Agent, HttpResponse, http_request, reserve_address};

const CONSUL_FLAGS: [&str; 2] = ["--consul", "127.0.0.1:0"];

fn consul_request(agent: &Agent, method: &str, path: &str, body: &str) -> HttpResponse {
    let consul_address = agent.consul_address.expect("it serves Consul's API");
    http_request(
        consul_address,
        &format!("{method} /v1/{path} HTTP/1.1"),
        &[&format!("Host: {consul_address}")],
        body.as_bytes(),
    )
}

#[track_caller]
fn consul_put(agent: &Agent, path: &str, body: &str) {
    let response = consul_request(agent, "PUT", path, body);
    assert_eq!(response.status, 200, "{path}: {}", response.body);
}

/// Registers the service `name` with one check, whose ID is `service:NAME` unless `check` says otherwise.
#[track_caller]
fn register_service_with_check(agent: &Agent, name: &str, check: &Value) {
    consul_put(
        agent,
        "agent/service/register",
        &json!({"Name": name, "Port": 1, "Check": check}).to_string(),
    );
}

fn get_check(agent: &Agent, name: &str) -> Value {
    consul_request(agent, "GET", "agent/checks", "").json()[format!("service:{name}")].clone()
}

fn wait_for_health(agent: &Agent, name: &str, health: &str) {
    agent.poll_json_until(&format!("/v1/services/{name}"), |instances| instances[0]["health"] == health);
}

#[test]
fn failure_is_published_after_a_restart_with_lower_limits() {
    let dir = tempfile::tempdir().unwrap();
    let start = |max_bytes| {
        let flags = ["--data-dir", dir.path().to_str().unwrap(), "--max-bytes", max_bytes];
        Agent::start("a", &[&CONSUL_FLAGS[..], &flags].concat())
    };
    let agent = start("128KiB");
    register_service_with_check(&agent, "web", &json!({"TTL": "1h", "Status": "passing"}));
    for index in 0..4 {
        assert_eq!(agent.request("PUT", &format!("/v1/kv/@self/{index}"), &vec![b'x'; 32_000]).status, 200);
    }
    drop(agent);
    let agent = start("100KiB");
    assert_eq!(agent.get_json("/v1/services/web")[0]["health"], "passing");
    consul_request(&agent, "PUT", "agent/check/fail/service:web", "");
    assert_eq!(agent.get_json("/v1/services/web")[0]["health"], "failing");
}

#[test]
fn reregistration_keeps_the_current_check_result() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let failing_check = json!({"TCP": reserve_address().to_string(), "Interval": "1h", "Status": "passing"});
    register_service_with_check(&agent, "pay", &failing_check);
    wait_for_health(&agent, "pay", "failing");
    register_service_with_check(&agent, "pay", &failing_check);
    assert_eq!(get_check(&agent, "pay")["Status"], "critical");
}

#[test]
fn check_failing_from_the_start_reports_the_reason() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    register_service_with_check(
        &agent,
        "shop",
        &json!({"HTTP": format!("http://{}/health", reserve_address()), "Interval": "1h"}),
    );
    agent.poll_json_until("/v1/services/shop", |instances| {
        instances[0]["reason"].to_string().contains("refused")
    });
    register_service_with_check(&agent, "job", &json!({"TTL": "1h"}));
    for (index, verb) in ["fail"; 6].into_iter().chain(["pass"; 2]).enumerate() {
        let note = format!("note-{index}");
        consul_put(&agent, &format!("agent/check/{verb}/service:job?note={note}"), "");
        assert_eq!(get_check(&agent, "job")["Output"], note);
        if index < 2 {
            assert_eq!(agent.get_json("/v1/services/job")[0]["reason"], note, "other nodes learn it too");
        }
    }
}

#[test]
fn restart_restores_only_unexpired_ttl_heartbeats() {
    let data_dir = DataDir::new();
    let agent = data_dir.start_agent(&CONSUL_FLAGS);
    for (name, ttl) in [("long", "1h"), ("short", "2s")] {
        register_service_with_check(&agent, name, &json!({"TTL": ttl}));
        consul_put(&agent, &format!("agent/check/pass/service:{name}"), "");
    }
    // This heartbeat does not change the status, but its time must still be saved.
    consul_put(&agent, "agent/check/pass/service:long", "");
    let last_heartbeat =
        |agent: &Agent| agent.get_json("/v1/services/long?checks=true")[0]["check"]["at"].clone();
    let heartbeat_before_restart = last_heartbeat(&agent);
    drop(agent);
    sleep_until_ttl_expires(Duration::from_secs(2));
    let agent = data_dir.start_agent(&CONSUL_FLAGS);
    assert_eq!(get_check(&agent, "short")["Output"], "TTL expired");
    assert_eq!(get_check(&agent, "long")["Status"], "passing");
    assert_eq!(last_heartbeat(&agent), heartbeat_before_restart);
}

#[test]
fn active_check_must_pass_again_after_a_restart() {
    let data_dir = DataDir::new();
    let agent = data_dir.start_agent(&CONSUL_FLAGS);
    let server = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = server.local_addr().expect("an address");
    let three_successes_check =
        json!({"TCP": address.to_string(), "Interval": "1h", "Status": "passing", "SuccessBeforePassing": 3});
    register_service_with_check(&agent, "up", &three_successes_check);
    // The server never answers this request, so the check has no result.
    let hanging_check =
        json!({"HTTP": format!("http://{address}/"), "Interval": "1h", "Timeout": "1h", "Status": "passing"});
    register_service_with_check(&agent, "hangs", &hanging_check);
    drop(agent);
    let agent = data_dir.start_agent(&CONSUL_FLAGS);
    assert_eq!(get_check(&agent, "hangs")["Status"], "critical");
    wait_for_health(&agent, "up", "passing");
}

#[test]
fn missing_or_unrunnable_check_fails_the_instance() {
    let data_dir = DataDir::new();
    let passing_check = json!({"TTL": "1h", "Status": "passing"});
    register_service_with_check(&data_dir.start_agent(&CONSUL_FLAGS), "web", &passing_check);
    let agent = data_dir.start_agent(&[]);
    assert_eq!(agent.get_json("/v1/services/web")[0]["health"], "failing");
    assert!(status_problems(&agent).contains("with its Consul API disabled"));
    drop(agent);

    consul_put(&data_dir.start_agent(&CONSUL_FLAGS), "agent/check/pass/service:web", "");
    for file in ["services", "services.journal"] {
        fs::remove_file(data_dir.file(file)).expect("it is there");
    }
    let agent = data_dir.start_agent(&CONSUL_FLAGS);
    assert_eq!(consul_request(&agent, "GET", "health/service/web?passing", "").json(), json!([]));
    assert_eq!(
        consul_request(&agent, "PUT", "agent/check/pass/service:web", "").status,
        404,
        "its client registers again"
    );
    register_service_with_check(&agent, "web", &passing_check);
    assert_eq!(get_check(&agent, "web")["Status"], "passing");
    let problems = status_problems(&agent);
    assert!(problems.contains("`services` is missing") && !problems.contains("check was lost"), "{problems}");
}

#[test]
fn legacy_ttl_heartbeat_record_keeps_the_check_passing() {
    let data_dir = DataDir::new();
    let services_file = "{\n  \"format\": 1,\n  \"written\": 1798278321118404,\n  \"services\": []\n}";
    let journal = r#"1798278321118404
{"registered":{"service":"pay","id":"pay-723afa39","port":81,"health":"passing","every_ms":0,"timeout_ms":0,"from":"api","consul":{"ID":"Pay","Port":81,"Service":"Pay","checks":[{"every":{"nanos":0,"secs":3600},"heard":1000,"id":"service:Pay","kind":"Ttl","limit":{"nanos":0,"secs":10},"name":"Service 'Pay' check","needed":[1,1],"output":"","remove_after":null,"status":"passing"}]}}}
"#;
    for (name, content) in [("services", services_file), ("services.journal", journal)] {
        fs::write(data_dir.file(name), content).expect("the file is written");
    }
    // That release saved only changes of the status, so `heard` is not the time of the last heartbeat.
    let agent = data_dir.start_agent(&CONSUL_FLAGS);
    assert_eq!(
        (get_check(&agent, "Pay")["Status"].as_str(), status_problems(&agent).as_str()),
        (Some("passing"), "[]")
    );
}

#[test]
fn registrations_saved_by_the_previous_release_open_unchanged() {
    let data_dir = DataDir::new();
    fs::write(data_dir.file("services"), include_str!("consul_services_0_1_0.json")).expect("it is written");
    // The second start reads the files that the first one wrote.
    drop(data_dir.start_agent(&CONSUL_FLAGS));
    let agent = data_dir.start_agent(&CONSUL_FLAGS);
    let get = |path: &str| consul_request(&agent, "GET", path, "").json();

    let pay = get("agent/service/Pay");
    assert_eq!(pay["Meta"], json!({"a.b": "c"}), "a new registration could not have this key");
    assert_eq!(pay["Weights"], json!({"Passing": 7, "Warning": 1}));
    assert_eq!(get_check(&agent, "Pay")["Status"], "warning");
    assert_eq!(get("agent/checks")["_service_maintenance:Pay"]["Notes"], "upgrade");

    // These two instances share a check ID, until one of them registers the check again.
    let statuses = || ["one", "two"].map(|name| get(&format!("health/checks/{name}"))[0]["Status"].clone());
    assert_eq!(statuses(), ["passing", "passing"]);
    consul_put(&agent, "agent/check/fail/alive", "");
    assert_eq!(statuses(), ["critical", "critical"]);
    register_service_with_check(&agent, "one", &json!({"CheckID": "alive", "TTL": "1h"}));
    assert_eq!(statuses(), [json!("critical"), Value::Null]);
}

#[test]
fn maintenance_mode_survives_a_service_name_change() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let body = |name| json!({"Name": name, "ID": "x", "Port": 1}).to_string();
    consul_put(&agent, "agent/service/register", &body("old"));
    consul_put(&agent, "agent/service/maintenance/x?enable=true", "");
    consul_put(&agent, "agent/service/register", &body("new"));
    let instances = agent.get_json("/v1/services");
    assert_eq!(
        (&instances[0]["service"], &instances[0]["health"], instances.get(1)),
        (&json!("new"), &json!("maintenance"), None)
    );
}

#[test]
fn passing_check_ends_the_drain_of_a_critical_instance() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    register_service_with_check(&agent, "web", &json!({"TTL": "1h"}));
    agent.run_cli_ok(&["service", "drain", "web"]);
    consul_put(&agent, "agent/check/pass/service:web", "");
    assert_eq!(agent.get_json("/v1/services/web")[0]["health"], "passing");
}
