//! Runs the script `deploy/migrate-from-consul` against a real Consul agent.

use std::collections::BTreeMap;
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{CONSUL_FLAGS, consul_get, consul_put, repeat_blocking_query_until};
use crate::harness::process::Process;
use crate::harness::wait::wait_until;
use crate::harness::{Agent, CommandOutput, http_request, reserve_address, run_tidings, wait_for_log};

/// A Consul server on loopback, which is killed when this handle is dropped.
pub(super) struct RealConsul {
    _process: Process,
    pub(super) address: SocketAddr,
    dir: TempDir,
}

impl RealConsul {
    fn start() -> Self {
        let service =
            r#"service { name = "web" id = "file" port = 80 check { ttl = "1h" status = "passing" } }"#;
        Self::with_files(&[("web.hcl", service)])
    }

    /// Starts Consul with these further `files` in its configuration directory.
    pub(super) fn with_files(files: &[(&str, &str)]) -> Self {
        let dir = TempDir::new().expect("a directory");
        let address = reserve_address();
        let config = json!({
            "server": true, "bootstrap": true, "bind_addr": "127.0.0.1", "disable_update_check": true,
            "data_dir": dir.path().join("data"),
            "ports": {
                "http": address.port(), "server": reserve_address().port(),
                "serf_lan": reserve_address().port(), "serf_wan": -1, "dns": -1,
            },
            "enable_local_script_checks": true,
        });
        for (name, text) in files {
            fs::write(dir.path().join(name), text).expect("the file is written");
        }
        fs::write(dir.path().join("consul.json"), config.to_string()).expect("the file is written");
        let log_path = dir.path().join("log");
        let log = fs::File::create(&log_path).expect("the file is created");
        let process =
            Process::spawn(Command::new("consul").args(["agent", "-config-dir"]).arg(dir.path()).stdout(log));
        wait_for_log(&log_path, &["Consul agent running"]);
        Self { _process: process, address, dir }
    }

    fn put(&self, path: &str, body: &Value) {
        let request_line = format!("PUT /v1/agent/{path} HTTP/1.1");
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = http_request(self.address, &request_line, &["Host: localhost"], body.as_bytes());
        assert_eq!(response.status, 200, "{path}: {}", response.body);
    }

    fn register(&self, id: &str, port: u16, check: &Value) {
        let weights = json!({"Passing": 7, "Warning": 2});
        self.put(
            "service/register",
            &json!({"Name": "web", "ID": id, "Port": port, "Weights": weights, "Check": check}),
        );
    }

    fn script_command(&self, agent: &Agent, args: &[&str]) -> Command {
        let mut command = Command::new("bash");
        command
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/migrate-from-consul"))
            .args(args)
            .env("CONSUL", format!("http://{}", self.address))
            .env("TIDINGS", format!("http://{}", agent.consul_address.expect("it serves Consul's API")))
            .env("CONSUL_DATA", self.dir.path().join("data"));
        command
    }

    fn run_script(&self, agent: &Agent, args: &[&str]) -> CommandOutput {
        self.script_command(agent, args).output().expect("bash runs").into()
    }

    #[track_caller]
    fn run_script_ok(&self, agent: &Agent, args: &[&str]) {
        let output = self.run_script(agent, args);
        assert_eq!(output.exit_code, Some(0), "{args:?}: {}{}", output.stdout, output.stderr);
    }
}

/// Returns the overall state of each instance in a response of `health/service`, by ID.
fn states(instances: &Value) -> BTreeMap<&str, &str> {
    let mut states = BTreeMap::new();
    for instance in instances.as_array().expect("a list") {
        let checks = instance["Checks"].as_array().expect("a list");
        let state = ["maintenance", "critical", "warning"]
            .into_iter()
            .find(|state| checks.iter().any(|check| check["Type"] == *state || check["Status"] == *state));
        states.insert(instance["Service"]["ID"].as_str().expect("an ID"), state.unwrap_or("passing"));
    }
    states
}

#[test]
#[ignore = "needs consul, curl and jq"]
fn real_consul_instances_keep_their_states_checks_and_weights() {
    let consul = RealConsul::start();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let tcp_check = json!({"TCP": listener.local_addr().expect("an address"), "Interval": "1s"});
    let ttl_check = json!({"TTL": "1h", "Status": "passing"});
    let missing_page = format!("http://{}/v1/missing", consul.address);
    consul.register("good/1 &", 81, &tcp_check);
    consul.register("sick", 82, &json!({"HTTP": missing_page, "Interval": "1s"}));
    // Maintenance hides this check, so nothing below waits until Consul has run it.
    let mut passing_tcp_check = tcp_check.clone();
    passing_tcp_check["Status"] = json!("passing");
    consul.register("drained", 83, &passing_tcp_check);
    consul.register("portless", 0, &ttl_check);
    consul.register("udp", 53, &Value::Null);
    consul.register("failed", 84, &ttl_check);
    consul.register("slow", 85, &ttl_check);
    consul.put("check/fail/service:failed", &Value::Null);
    consul.put("check/fail/service:file", &Value::Null);
    consul.put("check/warn/service:slow", &Value::Null);
    consul.put("service/maintenance/drained?enable=true&reason=disk+%26+fan", &Value::Null);
    let expected = BTreeMap::from([
        ("good/1 &", "passing"),
        ("sick", "critical"),
        ("drained", "maintenance"),
        ("portless", "passing"),
        ("udp", "passing"),
        ("failed", "critical"),
        ("slow", "warning"),
        ("file", "critical"),
    ]);
    let dir = TempDir::new().expect("a directory");
    let dir_flags = ["--consul-config-dir", dir.path().to_str().expect("UTF-8")];
    let agent = Agent::start("a", &[CONSUL_FLAGS, dir_flags].concat());

    std::thread::scope(|scope| {
        // A client watches from the first copy until the last mirror check is gone.
        scope.spawn(|| {
            repeat_blocking_query_until(&agent, "health/service/web", |instances| {
                for (id, state) in states(instances) {
                    assert!(state == "critical" || state == expected[id], "{id} is {state}");
                }
                states(instances) == expected && !instances.to_string().contains("consul:")
            })
        });
        consul.run_script_ok(&agent, &["copy"]);
        repeat_blocking_query_until(&agent, "health/service/web", |instances| states(instances) == expected);
        assert!(consul.run_script(&agent, &["finish", "file"]).stderr.contains("at Tidings: service:file"));
        for name in ["consul.json", "web.hcl"] {
            fs::copy(consul.dir.path().join(name), dir.path().join(name)).expect("it is copied");
        }
        consul_put(&agent, "agent/reload", &Value::Null);
        // The file's initial status must not revive the instance.
        assert_eq!(consul.run_script(&agent, &["finish", "file"]).exit_code, Some(1));
        consul_put(&agent, "agent/check/fail/service:file", &Value::Null);
        for id in expected.keys() {
            consul.run_script_ok(&agent, &["finish", id]);
        }
    });
    drop(consul);

    assert_eq!(states(&consul_get(&agent, "health/service/web")), expected);
    assert_eq!(consul_get(&agent, "agent/service/sick")["Weights"], json!({"Passing": 7, "Warning": 2}));
    assert_eq!(consul_get(&agent, "agent/checks")["_service_maintenance:drained"]["Notes"], "disk & fan");
    drop(listener);
    repeat_blocking_query_until(&agent, "health/service/web", |instances| {
        states(instances)["good/1 &"] == "critical"
    });
}

#[test]
#[ignore = "needs consul, curl and jq"]
fn real_consul_node_maintenance_is_copied_and_a_departed_instance_keeps_its_mirror() {
    let consul = RealConsul::start();
    consul.put("maintenance?enable=true&reason=new+kernel", &Value::Null);
    let agent = Agent::start("a", &CONSUL_FLAGS);
    consul.run_script_ok(&agent, &["copy"]);
    consul.put("service/deregister/file", &Value::Null);
    assert!(consul.run_script(&agent, &["finish", "file"]).stderr.contains("is not in Consul"));
    let checks = consul_get(&agent, "agent/checks");
    assert_eq!(checks["_node_maintenance"]["Notes"], "new kernel");
    assert_eq!(checks["consul:file"]["Status"], "critical");
}

#[test]
#[ignore = "needs consul, curl and jq"]
fn real_consul_tokens_reach_both_agents_and_the_mirror_check_but_no_command_line() {
    const CONSUL_TOKEN: &str = "secret-token-of-consul";
    const TIDINGS_TOKEN: &str = "secret-token-of-tidings";
    let acl = json!({"primary_datacenter": "dc1", "acl": {
        "enabled": true, "default_policy": "deny", "tokens": {"master": CONSUL_TOKEN},
    }});
    let consul = RealConsul::with_files(&[("acl.json", &acl.to_string())]);
    let request = |address, token: &str, request_line: &str, body: &str| {
        let headers = ["Host: localhost", &format!("X-Consul-Token: {token}")];
        http_request(address, &format!("{request_line} HTTP/1.1"), &headers, body.as_bytes())
    };
    let web = json!({"Name": "web", "Port": 80, "Check": {"TTL": "1h", "Status": "passing"}}).to_string();
    wait_until("Consul knows its token", || {
        request(consul.address, CONSUL_TOKEN, "PUT /v1/agent/service/register", &web).status == 200
    });

    let dir = TempDir::new().expect("a directory");
    let write = |name: &str, text: &str| {
        let path = dir.path().join(name);
        fs::write(&path, text).expect("the file is written");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).expect("the test owns the file");
        path.display().to_string()
    };
    let key_file = write("keys", &run_tidings(&["keyring", "generate"]).stdout);
    let consul_token_file = write("consul-token", CONSUL_TOKEN);
    let token_file = write("token", &format!("# a comment\n{TIDINGS_TOKEN}\nanother-token-of-tidings\n"));
    for program in ["curl", "jq"] {
        write(
            program,
            &format!(
                "#!/bin/sh\necho \"$@\" >>\"${{0%/*}}/arguments\"\nPATH=${{PATH#*:}} exec {program} \"$@\""
            ),
        );
    }
    let agent = Agent::start(
        "a",
        &[&CONSUL_FLAGS[..], &["--key-file", &key_file, "--api-token-file", &token_file]].concat(),
    );
    let run_script = |args: &[&str]| {
        let output = consul
            .script_command(&agent, args)
            .env("PATH", format!("{}:{}", dir.path().display(), std::env::var("PATH").expect("it is set")))
            .env("CONSUL_HTTP_TOKEN_FILE", &consul_token_file)
            .env("TIDINGS_API_TOKEN_FILE", &token_file)
            .output()
            .expect("bash runs");
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    };
    let consul_address = agent.consul_address.expect("it serves Consul's API");
    let checks = || request(consul_address, TIDINGS_TOKEN, "GET /v1/agent/checks", "").json();

    run_script(&["copy"]);
    wait_until("the mirror check passes", || checks()["consul:web"]["Status"] == "passing");
    let gossiped = agent.run_cli_ok(&["state", "-o", "json", "--api-token-file", &token_file]);
    assert!(gossiped.contains("consul:web") && !gossiped.contains(CONSUL_TOKEN), "{gossiped}");
    run_script(&["finish", "web"]);
    assert_eq!(checks()["service:web"]["Status"], "passing");
    assert_eq!(checks()["consul:web"], Value::Null);
    let arguments = fs::read_to_string(dir.path().join("arguments")).expect("the script ran both programs");
    assert!(!arguments.contains("secret-token"), "{arguments}");
}
