//! Tests which registrations, health checks and TTL heartbeats survive an agent's crash or damage to its data
//! directory.

use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::wait::sleep_between_polls;
use crate::harness::{Agent, reserve_address, wait_for_log};

const LOST_CHECK_WARNING: &str =
    "service web (ID 2) is out of service because its saved health check was lost";

/// A temporary data directory that several agents use one after another.
pub(super) struct DataDir(TempDir);

impl DataDir {
    pub(super) fn new() -> Self {
        Self(TempDir::new().expect("a directory"))
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(super) fn start_agent(&self, flags: &[&str]) -> Agent {
        let dir = self.0.path().to_str().expect("UTF-8");
        Agent::start_with_log_file("a", &[&["--data-dir", dir], flags].concat(), &self.file("log"))
    }

    /// Replaces the contents of the file `name` with the result of `transform`. No agent may be running.
    pub(super) fn edit_file(&self, name: &str, transform: impl FnOnce(&str) -> String) {
        let original = fs::read_to_string(self.file(name)).expect("the file is there");
        let edited = transform(&original);
        assert_ne!(edited, original);
        fs::write(self.file(name), edited).expect("the file is written");
    }
}

pub(super) fn status_problems(agent: &Agent) -> String {
    agent.get_json("/v1/status")["reasons"].to_string()
}

/// Sleeps until a TTL that starts now has expired. No agent runs in the meantime, so there is no event to
/// wait for.
pub(super) fn sleep_until_ttl_expires(ttl: Duration) {
    let deadline = Instant::now() + ttl;
    while Instant::now() <= deadline {
        sleep_between_polls();
    }
}

#[track_caller]
fn register_service(agent: &Agent, id: &str, body: &Value) -> Value {
    let response = agent.request("PUT", &format!("/v1/services/web/{id}"), body.to_string().as_bytes());
    assert_eq!(response.status, 200, "{}", response.body);
    response.json()
}

fn service_definition_with_ttl(port: u16) -> Value {
    json!({"port": port, "check": "ttl:1h"})
}

/// Returns each instance that the agent knows, formatted as `ID PORT HEALTH`.
fn instance_summaries(agent: &Agent) -> Vec<String> {
    let instances = agent.get_json("/v1/services");
    let format_row = |instance: &Value| {
        format!("{} {} {}", instance["id"], instance["port"], instance["health"]).replace('"', "")
    };
    instances.as_array().expect("an array").iter().map(format_row).collect()
}

/// Sends a registration to an agent that may be killed at any moment. Returns whether it was acknowledged.
fn try_to_register(api: SocketAddr, id: usize) -> bool {
    let body = service_definition_with_ttl(80).to_string();
    let request_head = format!("PUT /v1/services/web/{id} HTTP/1.1\r\nHost: {api}\r\nConnection: close");
    let request = format!("{request_head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let mut response = String::new();
    let result = TcpStream::connect(api).and_then(|mut stream| {
        stream.write_all(request.as_bytes())?;
        stream.read_to_string(&mut response)
    });
    result.is_ok() && response.starts_with("HTTP/1.1 200")
}

#[test]
fn registration_and_health_check_are_saved_atomically() {
    const CLIENT_COUNT: usize = 4;
    for round in 1..=10 {
        let data_dir = DataDir::new();
        let agent = data_dir.start_agent(&[]);
        let api = agent.api_address;
        let (ack_sender, ack_receiver) = mpsc::channel();
        let mut acknowledged_ids: Vec<usize> = std::thread::scope(|scope| {
            for client in 0..CLIENT_COUNT {
                let ack_sender = ack_sender.clone();
                scope.spawn(move || {
                    for id in (client..).step_by(CLIENT_COUNT).take_while(|id| try_to_register(api, *id)) {
                        ack_sender.send(id).expect("the test still listens");
                    }
                });
            }
            drop(ack_sender);
            let first_ids = ack_receiver.iter().take(round).collect();
            agent.signal("KILL");
            first_ids
        });
        acknowledged_ids.extend(ack_receiver);
        drop(agent);
        let agent = data_dir.start_agent(&[]);
        let instances = agent.get_json("/v1/services/web?checks=true");
        let instances = instances.as_array().expect("an array");
        for instance in instances {
            assert_eq!(instance["check"]["what"], "ttl:1h", "round {round}: {instance}");
        }
        let listed_ids: Vec<usize> =
            instances.iter().filter_map(|instance| instance["id"].as_str()?.parse().ok()).collect();
        assert!(
            acknowledged_ids.iter().all(|id| listed_ids.contains(id)),
            "round {round}: {listed_ids:?} lacks some of {acknowledged_ids:?}"
        );
    }
}

#[test]
fn corrupt_journal_line_affects_only_one_instance() {
    let data_dir = DataDir::new();
    let agent = data_dir.start_agent(&[]);
    for (id, port) in [("1", 8081), ("2", 8082), ("3", 8083)] {
        register_service(&agent, id, &service_definition_with_ttl(port));
    }
    drop(agent);
    data_dir.edit_file("services.journal", |text| text.replace("\"port\":8082", "\"port\":9082"));
    let agent = data_dir.start_agent(&[]);
    assert_eq!(instance_summaries(&agent), ["1 8081 passing", "2 8082 failing", "3 8083 passing"]);
    let reasons = status_problems(&agent);
    assert!(reasons.contains("line 3 of `services.journal` is damaged"), "{reasons}");
    assert!(reasons.contains(LOST_CHECK_WARNING), "{reasons}");
    assert!(agent.request("GET", "/metrics", b"").body.contains("\ntidings_disk_ok 0\n"));
    assert_eq!(agent.get_json("/v1/status")["disk"], "damaged");

    // The previous start repaired the files, but the instance still lacks its check.
    drop(agent);
    let agent = data_dir.start_agent(&[]);
    let reasons = status_problems(&agent);
    assert!(reasons.contains(LOST_CHECK_WARNING) && !reasons.contains("damaged"), "{reasons}");
    agent.request("PUT", "/v1/services/web/2", b"").assert_problem_json(404, "no-such-service");
    assert_eq!(register_service(&agent, "2", &service_definition_with_ttl(8082))["health"], "passing");
    assert_eq!(status_problems(&agent), "[]");
}

#[test]
fn empty_services_file_fails_health_checks_but_keeps_maintenance() {
    let data_dir = DataDir::new();
    let mut agent = data_dir.start_agent(&[]);
    for (id, body) in [
        ("1", service_definition_with_ttl(1)),
        ("2", service_definition_with_ttl(2)),
        ("3", json!({"port": 3})),
    ] {
        register_service(&agent, id, &body);
    }
    agent.run_cli_ok(&["service", "maintenance", "web", "--id", "2", "on"]);
    agent.signal("TERM");
    agent.wait_for_exit();
    data_dir.edit_file("services", |_| String::new());
    fs::remove_file(data_dir.file("services.journal")).expect("there is a journal");
    let agent = data_dir.start_agent(&[]);
    assert_eq!(instance_summaries(&agent), ["1 1 failing", "2 2 maintenance", "3 3 passing"]);
    assert!(status_problems(&agent).contains("the saved service registrations are damaged"));
    assert_eq!(register_service(&agent, "2", &service_definition_with_ttl(2))["health"], "maintenance");
    agent.run_cli_ok(&["delete", "service/web/1"]);
    agent.poll_json_until("/v1/status", |status| !status["reasons"].to_string().contains("was lost"));
}

#[test]
fn instance_whose_key_was_deleted_does_not_return() {
    let data_dir = DataDir::new();
    let agent = data_dir.start_agent(&[]);
    register_service(&agent, "1", &service_definition_with_ttl(1));
    register_service(&agent, "2", &service_definition_with_ttl(2));
    agent.run_cli_ok(&["delete", "service/web/1"]);
    drop(agent);
    let agent = data_dir.start_agent(&[]);
    assert_eq!(instance_summaries(&agent), ["2 2 passing"]);
}

#[test]
fn torn_journal_write_is_logged_and_fails_the_affected_instance() {
    let data_dir = DataDir::new();
    let agent = data_dir.start_agent(&[]);
    register_service(&agent, "1", &service_definition_with_ttl(1));
    register_service(&agent, "2", &service_definition_with_ttl(2));
    drop(agent);
    data_dir.edit_file("services.journal", |text| text[..text.len() - 5].to_owned());
    // A power cut in the middle of a change never leaves the count ahead of the journal.
    data_dir.edit_file("services.count", |_| String::new());
    let agent = data_dir.start_agent(&[]);
    assert_eq!(instance_summaries(&agent), ["1 1 passing", "2 2 failing"]);
    assert!(status_problems(&agent).contains(LOST_CHECK_WARNING));
    wait_for_log(&data_dir.file("log"), &["the last change in the file `services.journal` is incomplete"]);
    assert_eq!(agent.get_json("/v1/status")["disk"], "recovered");
}

#[test]
fn file_damage_does_not_undo_later_changes_to_an_instance() {
    let data_dir = DataDir::new();
    let agent = data_dir.start_agent(&[]);
    for port in 1..=3 {
        register_service(&agent, &port.to_string(), &json!({"port": port}));
    }
    agent.run_cli_ok(&["service", "deregister", "web", "--id", "1"]);
    agent.run_cli_ok(&["service", "maintenance", "web", "--id", "2", "on"]);
    register_service(&agent, "3", &service_definition_with_ttl(3));
    drop(agent);
    data_dir.edit_file("services.journal", |text| {
        let damage_line =
            |(index, line): (usize, &str)| if index < 4 { format!("{line}\n") } else { format!("#{line}\n") };
        text.lines().enumerate().map(damage_line).collect()
    });
    assert_eq!(instance_summaries(&data_dir.start_agent(&[])), ["2 2 maintenance", "3 3 failing"]);
}

#[test]
fn restart_restores_only_unexpired_ttl_heartbeats() {
    let data_dir = DataDir::new();
    let agent = data_dir.start_agent(&[]);
    register_service(&agent, "1", &service_definition_with_ttl(1));
    register_service(&agent, "2", &json!({"port": 2, "check": "ttl:1h", "health": "failing"}));
    agent.run_cli_ok(&["service", "renew", "web", "--id", "1"]);
    let last_heartbeat =
        |agent: &Agent| agent.get_json("/v1/services/web?checks=true")[0]["check"]["at"].clone();
    let heartbeat_before_restart = last_heartbeat(&agent);
    register_service(&agent, "3", &json!({"port": 3, "check": "ttl:500ms"}));
    drop(agent);
    sleep_until_ttl_expires(Duration::from_millis(500));
    for signal in ["TERM", "KILL"] {
        let mut agent = data_dir.start_agent(&[]);
        assert_eq!(instance_summaries(&agent), ["1 1 passing", "2 2 failing", "3 3 failing"]);
        assert_eq!(last_heartbeat(&agent), heartbeat_before_restart, "a restart does not renew it");
        assert!(
            status_problems(&agent)
                .contains("service web (ID 3) is failing (no heartbeat arrived within the TTL of 500ms)")
        );
        agent.signal(signal);
        agent.wait_for_exit();
    }
}

/// Returns the contents of a `services` file with these records. It uses format 1, which has no checksums and
/// is therefore easy to write.
fn services_file_contents(records: &[Value]) -> String {
    json!({"format": 1, "services": records}).to_string()
}

#[test]
fn restart_does_not_reset_the_ttl() {
    let data_dir = DataDir::new();
    let almost_an_hour_ago = std::time::UNIX_EPOCH.elapsed().expect("a clock").as_secs() - 3_597;
    let record = json!({
        "service": "web", "id": "1", "port": 1, "check": "ttl:1h", "from": "api",
        "heartbeat": {"at_ms": almost_an_hour_ago * 1_000, "state": "passing"},
    });
    fs::write(data_dir.file("services"), services_file_contents(&[record])).expect("the file is written");
    let agent = data_dir.start_agent(&[]);
    agent.poll_json_until("/v1/services/web", |instances| {
        instances[0]["reason"] == "it was not registered again within 1h"
    });
}

#[test]
fn status_reports_instances_awaiting_a_first_check_result() {
    let data_dir = DataDir::new();
    // This listener accepts connections and never responds.
    let mute_listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = mute_listener.local_addr().expect("an address").port();
    let config = format!(
        "[[service]]\nname = \"job\"\nport = 1\ncheck = \"ttl:1h\"\n\
         [[service]]\nname = \"slow\"\nport = 2\ncheck = \"http://:{port}/\"\ntimeout = \"1h\"\n"
    );
    fs::write(data_dir.file("tidings.toml"), config).expect("the file is written");
    let agent = data_dir.start_agent(&["--config", data_dir.file("tidings.toml").to_str().expect("UTF-8")]);
    assert!(
        status_problems(&agent)
            .contains("job (ID 1) is failing because its TTL check has not received a heartbeat yet")
    );
    agent.poll_json_until("/v1/status", |status| {
        status["reasons"]
            .to_string()
            .contains("slow (ID 2) is failing because it has not responded to its first health check yet")
    });
}

#[test]
fn startup_skips_an_oversized_saved_registration() {
    let flags = ["--max-bytes", "2KiB"];
    let tags: Value = (0..30).map(|tag| (tag.to_string(), json!("x".repeat(120)))).collect();
    let data_dir = DataDir::new();
    let agent = data_dir.start_agent(&flags);
    let body = json!({"port": 1, "tags": tags}).to_string();
    assert_ne!(agent.request("PUT", "/v1/services/web/1", body.as_bytes()).status, 200);
    drop(agent);
    assert_eq!(instance_summaries(&data_dir.start_agent(&[])), Vec::<String>::new());

    // The oversized record stays in the file if the agent crashes just before the node rejects the key.
    let oversized_record = json!({"service": "web", "id": "1", "port": 1, "tags": tags, "from": "api"});
    let small_record = json!({"service": "web", "id": "2", "port": 2, "from": "api"});
    data_dir.edit_file("services", |_| services_file_contents(&[oversized_record, small_record]));
    let agent = data_dir.start_agent(&flags);
    assert_eq!(instance_summaries(&agent), ["2 2 passing"]);
    assert!(
        status_problems(&agent).contains("cannot tell other nodes that the health of service web (ID 1)")
    );
    assert_eq!(agent.request("DELETE", "/v1/services/web/1", b"").status, 200);
    assert_eq!(status_problems(&agent), "[]");
}

#[test]
fn frequent_registrations_do_not_postpone_a_check() {
    let agent = Agent::start("a", &[]);
    let server = TcpListener::bind(reserve_address()).expect("the port is free");
    let port = server.local_addr().expect("an address").port();
    let body =
        |weight| json!({"port": port, "weight": weight, "check": format!("tcp://:{port}"), "every": "2s"});
    register_service(&agent, "1", &body(1));
    agent.poll_json_until("/v1/services/web", |instances| instances[0]["health"] == "passing");
    drop(server);
    let mut weights = 2..3_000;
    while register_service(&agent, "1", &body(weights.next().expect("the instance fails")))["health"]
        == "passing"
    {
        sleep_between_polls();
    }
}

#[test]
fn new_agent_waits_for_the_old_agents_disk_writes() {
    let data_dir = DataDir::new();
    let mut old_agent = data_dir.start_agent(&[]);
    register_service(&old_agent, "1", &service_definition_with_ttl(1));
    // This request keeps the process running after its node has stopped.
    let mut stalled_request = TcpStream::connect(old_agent.api_address).expect("the agent listens");
    let request_head = "PUT /v1/services/web/9 HTTP/1.1\r\nContent-Length: 9\r\nExpect: 100-continue";
    write!(stalled_request, "{request_head}\r\nHost: {}\r\n\r\n", old_agent.api_address)
        .expect("the agent reads");
    stalled_request
        .read_exact(&mut [0; b"HTTP/1.1 100 Continue\r\n\r\n".len()])
        .expect("the agent waits for the body");
    old_agent.signal("TERM");
    let new_agent = data_dir.start_agent(&["--wait-for-name", "1m"]);
    stalled_request.set_nonblocking(true).expect("a socket");
    let read_result = stalled_request.read(&mut [0]).map_err(|error| error.kind());
    assert_ne!(read_result, Err(ErrorKind::WouldBlock), "the first agent still runs");
    register_service(&new_agent, "2", &service_definition_with_ttl(2));
    old_agent.wait_for_exit();
    register_service(&new_agent, "3", &service_definition_with_ttl(3));
    drop(new_agent);
    assert_eq!(instance_summaries(&data_dir.start_agent(&[])), ["1 1 passing", "2 2 passing", "3 3 passing"]);
}
