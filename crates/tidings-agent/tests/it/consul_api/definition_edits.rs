//! Edits of definition files that break them, use unsupported features, or renumber checks.

use std::net::{SocketAddr, TcpListener};

use serde_json::{Value, json};

use super::definition_files::ConfigDir;
use super::{consul_get, consul_put};
use crate::harness::wait::wait_until;
use crate::harness::{Agent, reserve_address, run_tidings};

fn health(agent: &Agent) -> Value {
    let instances = agent.get_json("/v1/services?node=@self");
    let to_pair =
        |instance: &Value| (instance["id"].as_str().unwrap().to_owned(), instance["health"].clone());
    instances.as_array().unwrap().iter().map(to_pair).collect()
}

fn service(name: &str) -> String {
    json!({"service": {"name": name, "port": 80}}).to_string()
}

#[test]
fn broken_file_changes_nothing_that_it_may_define() {
    let services = r#"services = [{ name = "web" port = 80 }, { name = "api" port = 81 }]"#;
    let check = r#"check { id = "port" service_id = "db" ttl = "1h" }"#;
    let web_check = r#"{"check": {"id": "up", "service_id": "web", "ttl": "1h", "status": "passing"}}"#;
    let dir = ConfigDir::new(&[
        ("services.hcl", services),
        ("check.hcl", check),
        ("up.json", web_check),
        ("db.json", &service("db")),
        ("old.json", &service("old")),
    ]);
    let agent = dir.start_agent();
    consul_put(&agent, "agent/service/maintenance/api?enable=true", &Value::Null);

    dir.write("services.hcl", "services = [");
    dir.write("check.hcl", r#"check { id = "x" service_id = "named" tttl = "1h" }"#);
    dir.remove("old.json");
    dir.write("named.json", &service("named"));
    dir.write("name.json", &service("name"));
    let mut expected = json!({"web": "passing", "api": "maintenance", "db": "failing", "name": "passing"});
    agent.run_cli(&["reload"]).assert_failed(1, "tttl");
    assert_eq!(health(&agent), expected);
    assert_eq!(dir.show_config().exit_code, Some(0));
    assert_eq!(
        run_tidings(&[vec!["config", "show", "--strict", "--name", "a"], dir.flags()].concat()).exit_code,
        Some(2)
    );
    drop(agent);
    let agent = dir.start_agent();
    assert_eq!(health(&agent), expected);

    dir.write("services.hcl", services);
    dir.write("check.hcl", check);
    agent.run_cli_ok(&["reload"]);
    expected["named"] = json!("passing");
    assert_eq!(health(&agent), expected);
}

#[test]
fn unreadable_file_keeps_its_services_and_withholds_nothing() {
    let dir = ConfigDir::new(&[("web.hcl", &service("web"))]);
    drop(dir.start_agent());
    dir.remove("web.hcl");
    std::os::unix::fs::symlink("nowhere", dir.0.path().join("web.hcl")).unwrap();
    dir.write("new.json", &service("new"));
    let agent = dir.start_agent();
    assert!(agent.run_cli_ok(&["reload"]).contains("warning: skipping"));
    assert_eq!(health(&agent), json!({"web": "passing", "new": "passing"}));
}

#[test]
fn unsupported_entries_affect_only_their_own_services() {
    let file = |udp_check: &str| {
        format!(
            r#"
        services = [
            {{ name = "web" port = 80 }},
            {{ name = "db" port = 81 }},
            {{ name = "dns" port = 53 check {{ {udp_check} status = "passing" }} }},
        ]
        checks = [{{ name = "disk" ttl = "1h" }}, {{ name = "port" service_id = "db" ttl = "1h" }}]"#
        )
    };
    let dir = ConfigDir::new(&[("all.hcl", &file(r#"ttl = "1h""#))]);
    let agent = dir.start_agent();
    assert_eq!(health(&agent), json!({"web": "passing", "db": "failing", "dns": "passing"}));
    dir.write("all.hcl", &file(r#"udp = "localhost:53" interval = "1s""#));
    assert!(agent.run_cli_ok(&["reload"]).contains("does not support UDP"));
    assert_eq!(
        super::consul_request(&agent, "PUT", "agent/check/pass/service:dns", &Value::Null).status,
        500
    );
    assert_eq!(health(&agent), json!({"web": "passing", "db": "failing", "dns": "failing"}));
    assert!(agent.run_cli_ok(&["reload"]).contains("nothing changed"));
}

#[test]
fn results_follow_their_checks_when_default_ids_shift() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let probe = |name: &str| json!({"name": name, "tcp": listener.local_addr().unwrap(), "interval": "1h", "status": "passing"});
    let ttl = json!({"ttl": "1h", "status": "passing"});
    let file = |checks: Value| json!({"service": {"name": "web", "port": 80, "checks": checks}}).to_string();
    let dir = ConfigDir::new(&[("web.json", &file(json!([ttl, probe("a")])))]);
    let agent = dir.start_agent();
    consul_put(&agent, "agent/check/fail/service:web:1", &Value::Null);
    for (checks, ttl_id) in [
        (json!([probe("b"), ttl, probe("a")]), "service:web:2"),
        (json!([ttl]), "service:web"),
        (json!([probe("a"), ttl]), "service:web:2"),
        (json!([{"name": "renamed", "ttl": "1h"}, probe("c")]), "service:web:1"),
    ] {
        dir.write("web.json", &file(checks));
        agent.run_cli_ok(&["reload"]);
        assert_eq!(consul_get(&agent, "agent/checks")[ttl_id]["Status"], "critical", "{ttl_id}");
    }
}

#[test]
fn removing_one_of_several_ttl_checks_erases_no_failure() {
    let file = |ttls: &[&str]| {
        let checks: Vec<_> = ttls.iter().map(|ttl| json!({"ttl": ttl, "status": "passing"})).collect();
        json!({"service": {"name": "web", "port": 80, "checks": checks}}).to_string()
    };
    for (ttls, first_status) in [(["1h", "2h", "3h"], "passing"), (["1h"; 3], "critical")] {
        let dir = ConfigDir::new(&[("web.json", &file(&ttls))]);
        let agent = dir.start_agent();
        consul_put(&agent, "agent/check/fail/service:web:3", &Value::Null);
        dir.write("web.json", &file(&ttls[1..]));
        agent.run_cli_ok(&["reload"]);
        let checks = consul_get(&agent, "agent/checks");
        assert_eq!(checks["service:web:1"]["Status"], first_status);
        assert_eq!(checks["service:web:2"]["Status"], "critical");
    }
}

#[test]
fn deleted_and_skipped_services_do_not_keep_their_old_definitions() {
    let dir = ConfigDir::new(&[("web.hcl", &service("web")), ("http.json", &service("http"))]);
    let agent = dir.start_agent();
    dir.write("web.hcl", r#"service { name = "web" port = 90 connect { sidecar_service {} } }"#);
    dir.remove("http.json");
    dir.write("agent.hcl", "ports { http = 8500");
    agent.run_cli(&["reload"]).assert_failed(1, "agent.hcl");
    assert_eq!(health(&agent), json!({}));
}

/// Returns each local check as `SERVICE/CHECK=STATUS`, in order.
fn checks(agent: &Agent) -> Vec<String> {
    let describe = |check: &Value| {
        format!("{}/{}={}", check["ServiceID"], check["CheckID"], check["Status"]).replace('"', "")
    };
    let mut checks: Vec<_> =
        consul_get(agent, "agent/checks").as_object().unwrap().values().map(describe).collect();
    checks.sort();
    checks
}

#[test]
fn instances_that_share_a_check_id_each_run_their_own_probe() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let open = listener.local_addr().unwrap();
    let closed = reserve_address();
    let hcl = |id: &str, target: SocketAddr| {
        let check = format!(r#"{{ id = "ping" tcp = "{target}" interval = "1s" }}"#);
        format!(r#"services {{ name = "web" id = "{id}" port = 80 checks = [{check}] }}"#) + "\n"
    };
    let definition = |id: &str, target: SocketAddr| json!({"name": "web", "id": id, "port": 80, "check": {"id": "ping", "tcp": target, "interval": "1s"}});
    let dir = ConfigDir::new(&[("one.hcl", &(hcl("a", closed) + &hcl("b", open)))]);
    let agent = dir.start_agent();
    wait_until("b passes", || checks(&agent) == ["a/ping=critical", "b/ping=passing"]);

    dir.write("two.json", &json!({"services": [definition("c", open), definition("d", closed)]}).to_string());
    agent.run_cli_ok(&["reload"]);
    let expected = json!({"a": "failing", "b": "passing", "c": "passing", "d": "failing"});
    assert_eq!(health(&agent), expected);
    drop(agent);
    let agent = dir.start_agent();
    wait_until("the checks have run", || health(&agent) == expected);

    dir.remove("two.json");
    agent.run_cli_ok(&["reload"]);
    assert_eq!(checks(&agent), ["a/ping=critical", "b/ping=passing"]);
}

#[test]
fn heartbeat_reaches_every_instance_that_shares_its_check_id() {
    let dir = ConfigDir::new(&[
        ("a.json", r#"{"service": {"name": "a", "port": 80, "check": {"id": "beat", "ttl": "1h"}}}"#),
        ("b.json", &service("b")),
        ("check.hcl", r#"check { id = "beat" service_id = "b" ttl = "1h" }"#),
    ]);
    let agent = dir.start_agent();
    assert_eq!(checks(&agent), ["a/beat=critical", "b/beat=critical"]);
    consul_put(&agent, "agent/check/pass/beat", &Value::Null);
    agent.run_cli_ok(&["reload"]);
    assert_eq!(checks(&agent), ["a/beat=passing", "b/beat=passing"]);

    // The check moves between registrations, as in Consul, but neither from nor to a file's instance.
    for name in ["c", "d"] {
        let body = json!({"Name": name, "Port": 80, "Check": {"CheckID": "beat", "TTL": "1h"}});
        consul_put(&agent, "agent/service/register", &body);
    }
    dir.write("check.hcl", r#"check { id = "beat" service_id = "b" ttl = "2h" }"#);
    agent.run_cli_ok(&["reload"]);
    consul_put(&agent, "agent/check/fail/beat", &Value::Null);
    assert_eq!(checks(&agent), ["a/beat=critical", "b/beat=critical", "d/beat=critical"]);
}
