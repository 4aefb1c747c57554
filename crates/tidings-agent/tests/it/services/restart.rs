//! What remains of registrations, checks and heartbeats after a crash, and after damage to the data directory.

use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{Agent, logged, look_again, reserved};

/// A data directory that outlasts its agents.
pub(super) struct DataDir(TempDir);

impl DataDir {
    pub(super) fn new() -> Self {
        Self(TempDir::new().expect("a directory"))
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(super) fn start(&self, flags: &[&str]) -> Agent {
        let dir = self.0.path().to_str().expect("UTF-8");
        Agent::start_logged("a", &[&["--data-dir", dir], flags].concat(), &self.file("log"))
    }

    /// Rewrites a file of an agent that does not run.
    pub(super) fn edit(&self, name: &str, edit: impl FnOnce(&str) -> String) {
        let before = fs::read_to_string(self.file(name)).expect("the file is there");
        let after = edit(&before);
        assert_ne!(after, before);
        fs::write(self.file(name), after).expect("the directory takes a file");
    }
}

pub(super) fn reasons(agent: &Agent) -> String {
    agent.fetch("/v1/status")["reasons"].to_string()
}

/// Returns once a TTL that starts now has run out. No agent runs meanwhile, so there is no event to wait for.
pub(super) fn outlast(ttl: Duration) {
    let deadline = Instant::now() + ttl;
    while Instant::now() <= deadline {
        look_again();
    }
}

#[track_caller]
fn register(agent: &Agent, id: &str, body: &Value) -> Value {
    let answer = agent.http("PUT", &format!("/v1/services/web/{id}"), body.to_string().as_bytes());
    assert_eq!(answer.status, 200, "{}", answer.body);
    answer.json()
}

fn with_ttl(port: u16) -> Value {
    json!({"port": port, "check": "ttl:1h"})
}

/// Each instance as `ID PORT HEALTH`.
fn instances(agent: &Agent) -> Vec<String> {
    let all = agent.fetch("/v1/services");
    let row = |one: &Value| format!("{} {} {}", one["id"], one["port"], one["health"]).replace('"', "");
    all.as_array().expect("an array").iter().map(row).collect()
}

/// Sends a registration to an agent that may be killed at any moment. Returns whether it was acknowledged.
fn try_to_register(api: SocketAddr, id: usize) -> bool {
    let body = with_ttl(80).to_string();
    let head = format!("PUT /v1/services/web/{id} HTTP/1.1\r\nHost: {api}\r\nConnection: close");
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let mut answer = String::new();
    let sent = TcpStream::connect(api).and_then(|mut stream| {
        stream.write_all(request.as_bytes())?;
        stream.read_to_string(&mut answer)
    });
    sent.is_ok() && answer.starts_with("HTTP/1.1 200")
}

#[test]
fn a_crash_never_separates_a_registration_from_its_check() {
    const CLIENTS: usize = 4;
    for round in 1..=10 {
        let data = DataDir::new();
        let agent = data.start(&[]);
        let api = agent.api;
        let (acknowledge, acknowledged) = mpsc::channel();
        let mut ids: Vec<usize> = std::thread::scope(|scope| {
            for client in 0..CLIENTS {
                let acknowledge = acknowledge.clone();
                scope.spawn(move || {
                    for id in (client..).step_by(CLIENTS).take_while(|id| try_to_register(api, *id)) {
                        acknowledge.send(id).expect("the test still listens");
                    }
                });
            }
            drop(acknowledge);
            let first = acknowledged.iter().take(round).collect();
            agent.signal("KILL");
            first
        });
        ids.extend(acknowledged);
        drop(agent);
        let agent = data.start(&[]);
        let all = agent.fetch("/v1/services/web?checks=true");
        let all = all.as_array().expect("an array");
        for one in all {
            assert_eq!(one["check"]["what"], "ttl:1h", "round {round}: {one}");
        }
        let listed: Vec<usize> = all.iter().filter_map(|one| one["id"].as_str()?.parse().ok()).collect();
        assert!(ids.iter().all(|id| listed.contains(id)), "round {round}: {listed:?} lacks some of {ids:?}");
    }
}

#[test]
fn a_damaged_journal_line_fails_only_its_own_instance() {
    let data = DataDir::new();
    let agent = data.start(&[]);
    for (id, port) in [("1", 8081), ("2", 8082), ("3", 8083)] {
        register(&agent, id, &with_ttl(port));
    }
    drop(agent);
    data.edit("services.journal", |text| text.replace("\"port\":8082", "\"port\":9082"));
    let agent = data.start(&[]);
    assert_eq!(instances(&agent), ["1 8081 passing", "2 8082 failing", "3 8083 passing"]);
    let said = reasons(&agent);
    assert!(said.contains("line 3 of `services.journal` is damaged"), "{said}");
    assert!(said.contains("the check of web 2 was lost"), "{said}");
    assert!(agent.http("GET", "/metrics", b"").body.contains("\ntidings_disk_ok 0\n"));
    assert_eq!(agent.fetch("/v1/status")["disk"], "damaged");

    // The files are whole again after another restart, and the instance still lacks its check.
    drop(agent);
    let agent = data.start(&[]);
    let said = reasons(&agent);
    assert!(said.contains("the check of web 2 was lost") && !said.contains("damaged"), "{said}");
    agent.http("PUT", "/v1/services/web/2", b"").is_problem(404, "no-such-service");
    assert_eq!(register(&agent, "2", &with_ttl(8082))["health"], "passing");
    assert_eq!(reasons(&agent), "[]");
}

#[test]
fn instances_fail_when_the_saved_services_are_empty_and_maintenance_stays() {
    let data = DataDir::new();
    let mut agent = data.start(&[]);
    for (id, body) in [("1", with_ttl(1)), ("2", with_ttl(2)), ("3", json!({"port": 3}))] {
        register(&agent, id, &body);
    }
    agent.ok(&["service", "maintenance", "web", "--id", "2", "on"]);
    agent.signal("TERM");
    agent.ended();
    // Stopping moves the journal into `services`, unless the disk is too slow for that.
    data.edit("services", |_| String::new());
    fs::remove_file(data.file("services.journal")).expect("there is a journal");
    let agent = data.start(&[]);
    assert_eq!(instances(&agent), ["1 1 failing", "2 2 maintenance", "3 3 passing"]);
    assert!(reasons(&agent).contains("the saved services are damaged"));
    assert_eq!(register(&agent, "2", &with_ttl(2))["health"], "maintenance");
    agent.ok(&["delete", "service/web/1"]);
    agent.fetch_until("/v1/status", |status| !status["reasons"].to_string().contains("was lost"));
}

#[test]
fn a_torn_journal_is_logged_and_its_last_instance_fails() {
    let data = DataDir::new();
    let agent = data.start(&[]);
    register(&agent, "1", &with_ttl(1));
    register(&agent, "2", &with_ttl(2));
    drop(agent);
    data.edit("services.journal", |text| text[..text.len() - 5].to_owned());
    // A power cut in the middle of a change never leaves the count ahead of the journal.
    data.edit("services.count", |_| String::new());
    let agent = data.start(&[]);
    assert_eq!(instances(&agent), ["1 1 passing", "2 2 failing"]);
    assert!(reasons(&agent).contains("the check of web 2 was lost"));
    logged(&data.file("log"), &["`services.journal` ends in the middle of a change"]);
    assert_eq!(agent.fetch("/v1/status")["disk"], "recovered");
}

#[test]
fn damage_does_not_undo_later_changes_to_an_instance() {
    let data = DataDir::new();
    let agent = data.start(&[]);
    for port in 1..=3 {
        register(&agent, &port.to_string(), &json!({"port": port}));
    }
    agent.ok(&["service", "deregister", "web", "--id", "1"]);
    agent.ok(&["service", "maintenance", "web", "--id", "2", "on"]);
    register(&agent, "3", &with_ttl(3));
    drop(agent);
    data.edit("services.journal", |text| {
        let damage =
            |(index, line): (usize, &str)| if index < 4 { format!("{line}\n") } else { format!("#{line}\n") };
        text.lines().enumerate().map(damage).collect()
    });
    assert_eq!(instances(&data.start(&[])), ["2 2 maintenance", "3 3 failing"]);
}

#[test]
fn a_heartbeat_outlasts_a_restart_and_an_expired_one_stays_expired() {
    let data = DataDir::new();
    let agent = data.start(&[]);
    register(&agent, "1", &with_ttl(1));
    register(&agent, "2", &json!({"port": 2, "check": "ttl:1h", "health": "failing"}));
    agent.ok(&["service", "renew", "web", "--id", "1"]);
    let last_heartbeat =
        |agent: &Agent| agent.fetch("/v1/services/web?checks=true")[0]["check"]["at"].clone();
    let before = last_heartbeat(&agent);
    register(&agent, "3", &json!({"port": 3, "check": "ttl:500ms"}));
    drop(agent);
    outlast(Duration::from_millis(500));
    for signal in ["TERM", "KILL"] {
        let mut agent = data.start(&[]);
        assert_eq!(instances(&agent), ["1 1 passing", "2 2 failing", "3 3 failing"]);
        assert_eq!(last_heartbeat(&agent), before, "a restart does not renew it");
        assert!(reasons(&agent).contains("web 3 fails its check (it was not registered again within 500ms)"));
        agent.signal(signal);
        agent.ended();
    }
}

/// The contents of `services` for these instances, in the format without checksums, which a test can write.
fn saved(rows: &[Value]) -> String {
    json!({"format": 1, "services": rows}).to_string()
}

#[test]
fn only_the_remaining_time_of_a_heartbeat_is_left_after_a_restart() {
    let data = DataDir::new();
    let almost_an_hour_ago = std::time::UNIX_EPOCH.elapsed().expect("a clock").as_secs() - 3_597;
    let row = json!({
        "service": "web", "id": "1", "port": 1, "check": "ttl:1h", "from": "api",
        "heartbeat": {"at_ms": almost_an_hour_ago * 1_000, "state": "passing"},
    });
    fs::write(data.file("services"), saved(&[row])).expect("the directory takes a file");
    let agent = data.start(&[]);
    agent.fetch_until("/v1/services/web", |all| all[0]["reason"] == "it was not registered again within 1h");
}

#[test]
fn an_instance_that_was_never_checked_is_a_reason() {
    let data = DataDir::new();
    // It accepts connections, and never answers.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = silent.local_addr().expect("an address").port();
    let file = format!(
        "[[service]]\nname = \"job\"\nport = 1\ncheck = \"ttl:1h\"\n\
         [[service]]\nname = \"slow\"\nport = 2\ncheck = \"http://:{port}/\"\ntimeout = \"1h\"\n"
    );
    fs::write(data.file("tidings.toml"), file).expect("the directory takes a file");
    let agent = data.start(&["--config", data.file("tidings.toml").to_str().expect("UTF-8")]);
    assert!(reasons(&agent).contains("job 1 has not sent a heartbeat yet"));
    agent.fetch_until("/v1/status", |status| {
        status["reasons"].to_string().contains("slow 2 has not answered its first check yet")
    });
}

#[test]
fn a_registration_that_does_not_fit_neither_returns_nor_prevents_a_start() {
    let flags = ["--max-bytes", "2KiB"];
    let tags: Value = (0..30).map(|tag| (tag.to_string(), json!("x".repeat(120)))).collect();
    let data = DataDir::new();
    let agent = data.start(&flags);
    let body = json!({"port": 1, "tags": tags}).to_string();
    assert_ne!(agent.http("PUT", "/v1/services/web/1", body.as_bytes()).status, 200);
    drop(agent);
    assert_eq!(instances(&data.start(&[])), Vec::<String>::new());

    // This is left if the agent crashes just before the node refuses the key.
    let large = json!({"service": "web", "id": "1", "port": 1, "tags": tags, "from": "api"});
    let small = json!({"service": "web", "id": "2", "port": 2, "from": "api"});
    data.edit("services", |_| saved(&[large, small]));
    let agent = data.start(&flags);
    assert_eq!(instances(&agent), ["2 2 passing"]);
    assert!(reasons(&agent).contains("the other nodes did not receive that web 1"));
    assert_eq!(agent.http("DELETE", "/v1/services/web/1", b"").status, 200);
    assert_eq!(reasons(&agent), "[]");
}

#[test]
fn frequent_registrations_do_not_postpone_a_check() {
    let agent = Agent::start("a", &[]);
    let server = TcpListener::bind(reserved()).expect("the port is free");
    let port = server.local_addr().expect("an address").port();
    let body =
        |weight| json!({"port": port, "weight": weight, "check": format!("tcp://:{port}"), "every": "2s"});
    register(&agent, "1", &body(1));
    agent.fetch_until("/v1/services/web", |all| all[0]["health"] == "passing");
    drop(server);
    let mut weights = 2..3_000;
    while register(&agent, "1", &body(weights.next().expect("the instance fails")))["health"] == "passing" {
        look_again();
    }
}

#[test]
fn the_next_agent_waits_until_the_previous_one_has_finished_writing() {
    let data = DataDir::new();
    let mut first = data.start(&[]);
    register(&first, "1", &with_ttl(1));
    // This request keeps the process running after its node has stopped.
    let mut stalled = TcpStream::connect(first.api).expect("the agent listens");
    let head = "PUT /v1/services/web/9 HTTP/1.1\r\nContent-Length: 9\r\nExpect: 100-continue";
    write!(stalled, "{head}\r\nHost: {}\r\n\r\n", first.api).expect("the agent reads");
    stalled
        .read_exact(&mut [0; b"HTTP/1.1 100 Continue\r\n\r\n".len()])
        .expect("the agent waits for the body");
    first.signal("TERM");
    let second = data.start(&["--wait-for-name", "1m"]);
    stalled.set_nonblocking(true).expect("a socket");
    let state = stalled.read(&mut [0]).map_err(|error| error.kind());
    assert_ne!(state, Err(ErrorKind::WouldBlock), "the first agent still runs");
    register(&second, "2", &with_ttl(2));
    first.ended();
    register(&second, "3", &with_ttl(3));
    drop(second);
    assert_eq!(instances(&data.start(&[])), ["1 1 passing", "2 2 passing", "3 3 passing"]);
}
