//! Tests an agent that takes the place of a Consul agent: its definition files, reloading, and its hostnames.

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{CONSUL_FLAGS, array_len, consul_get, consul_put, consul_request, repeat_blocking_query_until};
use crate::harness::{Agent, CommandOutput, http_request, run_failing_agent, run_tidings, wait_for_log};

const WEB: &str = r#"{"service": {"name": "web", "port": 80, "check": {"ttl": "1h"}}}"#;
const DB: &str = r#"{"services": [{"name": "db", "port": 5432}]}"#;

/// A Consul configuration directory, which also holds the agent's log and data directory.
pub(super) struct ConfigDir(pub(super) TempDir);

impl ConfigDir {
    pub(super) fn new(files: &[(&str, &str)]) -> Self {
        let dir = Self(TempDir::new().expect("a directory"));
        for (name, text) in files {
            dir.write(name, text);
        }
        dir
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).expect("the file is written");
    }

    pub(super) fn remove(&self, name: &str) {
        fs::remove_file(self.0.path().join(name)).expect("the file exists");
    }

    pub(super) fn flags(&self) -> Vec<&str> {
        [CONSUL_FLAGS, ["--consul-config-dir", self.0.path().to_str().expect("UTF-8")]].concat()
    }

    pub(super) fn start_agent(&self) -> Agent {
        let data_flag = format!("--data-dir={}/data", self.0.path().display());
        Agent::start_with_log_file(
            "a",
            &[self.flags(), vec![&data_flag]].concat(),
            &self.0.path().join("log"),
        )
    }

    pub(super) fn show_config(&self) -> CommandOutput {
        run_tidings(&[vec!["config", "show", "--name", "a"], self.flags()].concat())
    }
}

fn ids(agent: &Agent, path: &str) -> Vec<String> {
    let mut ids: Vec<_> = consul_get(agent, path).as_object().expect("a map").keys().cloned().collect();
    ids.sort();
    ids
}

#[test]
fn registers_definitions_as_consul_reads_them() {
    let api = json!({"Service": [{
        "name": "api", "port": 81, "address": "::1", "weights": {"passing": 7}, "meta": [{"Git_Sha": "1"}],
        "check": {"name": "single", "ttl": "1h"}, "checks": [{"name": "listed", "ttl": "1h"}],
    }]});
    let dir = ConfigDir::new(&[
        ("0.json", r#"{"check": {"id": "disk", "service_id": "db", "ttl": "1h"}}"#),
        ("agent.json", r#"{"server": true, "watches": [{"type": "event", "name": "deploy"}]}"#),
        ("api.json", &format!("\u{feff}{api:#}").replace('\n', "\r\n")),
        ("db.json", DB),
        ("override.json", &DB.replace("5432", "5433")),
        ("web.json.bak", WEB),
    ]);
    let agent = dir.start_agent();
    assert_eq!(ids(&agent, "agent/services"), ["api", "db"]);
    let services = consul_get(&agent, "agent/services");
    assert_eq!(services["api"]["Weights"], json!({"Passing": 7, "Warning": 1}));
    assert_eq!(services["api"]["Meta"], json!({"Git_Sha": "1"}));
    assert_eq!(services["db"]["Port"], 5433);
    let checks = consul_get(&agent, "agent/checks");
    assert_eq!(checks["service:api:2"]["Name"], "single");
    assert_eq!(checks["disk"]["ServiceID"], "db");
}

#[test]
fn an_unusable_hcl_file_is_reported_and_takes_nothing_away() {
    let check = r#"check { id = "disk" service_id = "db" ttl = "1h" }"#;
    let sidecar = r#"service { name = "mesh" connect { sidecar_service {} } }"#;
    let dir = ConfigDir::new(&[("db.json", DB), ("check.hcl", check), ("mesh.hcl", sidecar)]);
    let agent = dir.start_agent();
    assert_eq!([ids(&agent, "agent/services"), ids(&agent, "agent/checks")], [["db"], ["disk"]]);
    let skipped = format!(
        "skipping an entry of {}/mesh.hcl: service \"mesh\": Tidings has no service mesh",
        dir.0.path().display()
    );
    agent.run_cli(&["status", "--check"]).assert_failed(1, &skipped);
    assert!(agent.run_cli_ok(&["reload"]).contains(&skipped));
    assert!(dir.show_config().stderr.contains(&skipped));

    dir.remove("mesh.hcl");
    dir.write("check.hcl", &check.replace('}', ""));
    agent.run_cli(&["reload"]).assert_failed(1, "check.hcl: invalid HCL");
    assert_eq!(ids(&agent, "agent/checks"), ["disk"]);

    dir.remove("check.hcl");
    dir.write("agent.hcl", "server = maybe");
    agent.run_cli(&["reload"]).assert_failed(1, "agent.hcl: invalid HCL");
    assert_eq!(consul_get(&agent, "agent/checks"), json!({}));
    agent.run_cli_ok(&["status", "--check"]);
}

#[test]
fn ignored_settings_that_change_answers_are_reported() {
    let dir = ConfigDir::new(&[
        (
            "a.json",
            r#"{"dns_config": {"only_passing": true}, "node_meta": {"Name": "db-1"}, "datacenter": "DC1"}"#,
        ),
        ("b.hcl", "datacenter = \"eu\"\nnode_name = \"a\"\nacl { enabled = false }"),
    ]);
    let warnings = dir.show_config().stderr;
    let settings: Vec<_> =
        warnings.lines().filter_map(|line| line.split("setting ").nth(1)?.split(' ').next()).collect();
    assert_eq!(settings, ["dns_config.only_passing", "node_meta", "datacenter"], "{warnings}");
    assert!(dir.start_agent().run_cli_ok(&["status", "--check"]).contains("node_meta is ignored"));
}

#[test]
fn scripts_run_only_from_files_and_only_while_they_are_allowed() {
    let script = r#"service { name = "db" port = 1 check { args = ["echo", "$HOME; a"] interval = "1h" } }"#;
    let dir = ConfigDir::new(&[("db.hcl", script), ("tidings.toml", "")]);
    let config_flag = format!("--config={}/tidings.toml", dir.0.path().display());
    let agent = Agent::start("a", &[dir.flags(), vec![&config_flag]].concat());
    agent.run_cli(&["status", "--check"]).assert_failed(1, "set `consul_local_script_checks` to on");

    dir.write("tidings.toml", "consul_local_script_checks = true");
    assert_eq!(agent.run_cli_json(&["reload"])["needs_restart"], json!([]));
    repeat_blocking_query_until(&agent, "health/checks/db", |checks| checks[0]["Status"] == "passing");
    assert_eq!(consul_get(&agent, "agent/checks")["service:db"]["Output"], "$HOME; a\n");
    let over_http = json!({"Name": "web", "Check": {"Args": ["true"], "Interval": "1h"}});
    assert_eq!(consul_request(&agent, "PUT", "agent/service/register", &over_http).status, 400);

    // A registration over HTTP keeps the instance's script, which must still end with the permission.
    consul_put(&agent, "agent/service/register", &json!({"Name": "db", "Port": 2}));
    dir.write("tidings.toml", "");
    agent.run_cli_ok(&["reload"]);
    let check = &consul_get(&agent, "agent/checks")["service:db"];
    assert_eq!([&check["Status"], &check["Type"]], ["critical", "ttl"]);
}

#[test]
fn reload_and_restart_remove_only_what_left_the_files() {
    for restarts in [false, true] {
        let old_check = r#"{"checks": [{"name": "old", "service_id": "web", "ttl": "1h"}]}"#;
        let dir = ConfigDir::new(&[("web.json", WEB), ("db.json", DB), ("old.json", old_check)]);
        let mut agent = dir.start_agent();
        consul_put(&agent, "agent/service/register", &json!({"Name": "own", "Port": 1}));
        consul_put(
            &agent,
            "agent/check/register",
            &json!({"Name": "added", "ServiceID": "web", "TTL": "1h"}),
        );
        consul_put(&agent, "agent/check/pass/service:web", &Value::Null);
        consul_put(&agent, "agent/service/maintenance/web?enable=true&reason=disk", &Value::Null);
        dir.remove("db.json");
        dir.remove("old.json");
        if restarts {
            drop(agent);
            agent = dir.start_agent();
        } else {
            consul_put(&agent, "agent/reload", &Value::Null);
        }
        assert_eq!(ids(&agent, "agent/services"), ["own", "web"]);
        assert_eq!(ids(&agent, "agent/checks"), ["_service_maintenance:web", "added", "service:web"]);
        let checks = consul_get(&agent, "agent/checks");
        assert_eq!(checks["service:web"]["Status"], "passing");
        assert_eq!(checks["_service_maintenance:web"]["Notes"], "disk");

        agent.signal("HUP");
        wait_for_log(&dir.0.path().join("log"), &["nothing changed"]);
        dir.write("db.json", DB);
        agent.signal("HUP");
        repeat_blocking_query_until(&agent, "health/service/db", |instances| array_len(instances) == 1);
    }
}

#[test]
fn invalid_file_is_named_and_changes_nothing() {
    let dir = ConfigDir::new(&[("web.json", WEB)]);
    let agent = dir.start_agent();
    dir.write("db.json", DB);
    for (text, reason) in [
        ("{", "invalid JSON"),
        ("[]", "the file is not a JSON object"),
        (r#"{"Name": "web"}"#, r#"unknown top-level key "Name""#),
        (&WEB.replace("service", "servce"), r#"unknown top-level key "servce""#),
        (&WEB.replace("check", "chek"), r#"unknown key "chek""#),
        (&WEB.replace(r#""1h""#, "10"), "ttl is 10, which has no unit"),
        (&WEB.replace("80", "80000"), r#"service "web": port"#),
        (r#"{"check": {"name": "c", "ttl": "1h"}}"#, r#"check "c" has no service_id"#),
        (r#"{"check": {"name": "c", "service_id": "x"}}"#, r#"check "c" belongs to the unknown service"#),
    ] {
        dir.write("web.json", text);
        let message = format!("web.json: {reason}");
        let response = consul_request(&agent, "PUT", "agent/reload", &Value::Null);
        assert!(response.status == 500 && response.body.contains(&message), "{text}: {}", response.body);
        assert_eq!(ids(&agent, "agent/services"), ["web"]);
        dir.show_config().assert_failed(2, &message);
    }
    run_failing_agent(&[vec!["--name", "b"], dir.flags()].concat()).assert_failed(2, "web.json");
}

#[test]
fn directory_must_exist_and_needs_the_consul_api() {
    let dir = ConfigDir::new(&[]);
    run_failing_agent(&[&["--name", "a"], &dir.flags()[2..]].concat())
        .assert_failed(2, "the Consul API is off");
    fs::remove_dir(dir.0.path()).expect("the directory is empty");
    dir.show_config().assert_failed(2, "cannot read the directory");
}

#[test]
fn consul_hostnames_are_hosts_of_the_consul_port_but_not_origins() {
    let agent = Agent::start("a", &CONSUL_FLAGS);
    let address = agent.consul_address.expect("it serves Consul's API");
    let register = |headers: &[&str]| {
        http_request(address, "PUT /v1/agent/service/register HTTP/1.1", headers, br#"{"Name": "web"}"#)
            .status
    };
    for name in ["consul", "consul:8500", "Consul.Service.CONSUL.:8500"] {
        let host = format!("Host: {name}");
        let origin = format!("Origin: http://{name}");
        assert_eq!(register(&[&host]), 200, "{name}");
        assert_eq!(register(&[&host, &origin]), 403, "{name}");
        assert_eq!(register(&["Host: localhost", &origin]), 403, "{name}");
        assert_eq!(http_request(agent.api_address, "GET /v1/status HTTP/1.1", &[&host], b"").status, 421);
    }
    for host in ["Host: myconsul", "Host: consul.example"] {
        assert_eq!(register(&[host]), 421, "{host}");
    }
}

#[test]
fn a_hostname_cannot_forge_a_log_line() {
    let dir = ConfigDir::new(&[]);
    let agent = dir.start_agent();
    let address = "x..\nFORGED\u{1b}[2J\r";
    consul_put(&agent, "agent/service/register", &json!({"Name": "w", "Port": 80, "Address": address}));
    let log = wait_for_log(&dir.0.path().join("log"), &["FORGED", "does not resolve; retrying"]);
    assert!(!log.contains("\nFORGED") && !log.contains(['\u{1b}', '\r']), "{log}");
}
