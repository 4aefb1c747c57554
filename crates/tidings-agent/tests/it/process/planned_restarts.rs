//! Tests the stop for a restart, what the next start restores, and what an agent answers until it has joined.

mod carried_state;
mod renames;
mod requests;
mod unknown_state;

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::stub_server::RecordingServer;
use crate::harness::wait::wait_until;
use crate::harness::{Agent, http_request, reserve_address, run_failing_agent, wait_for_log};

const RESTART_ON_INTERRUPT: [&str; 2] = ["--leave-on-interrupt", "off"];
/// Settings with which no restart or pause of a test makes a node unreachable, even on a busy machine.
const LONG_PATIENCE: [&str; 4] = ["--patience", "600", "--interval", "1s"];
const OWN_WEB: &str = "/v1/services/web?node=@self";

/// The data directory and the gossip address of a node that is started several times.
struct Machine {
    dir: TempDir,
    gossip_address: String,
}

impl Machine {
    fn new() -> Self {
        Self { dir: TempDir::new().unwrap(), gossip_address: reserve_address().to_string() }
    }

    fn start(&self, name: &str, args: &[&str]) -> Agent {
        let own_args = ["--data-dir", self.dir.path().to_str().unwrap(), "--listen", &self.gossip_address];
        Agent::start(name, &[&own_args, args].concat())
    }
}

fn stop(mut agent: Agent, signal: &str) {
    agent.signal(signal);
    assert!(agent.wait_for_exit().success());
}

/// Registers `web` with a check that runs at each start, and then not again during a test.
fn register_web(agent: &Agent, service: &RecordingServer) {
    let check = format!("http://{}/", service.address);
    let definition = json!({"port": service.address.port(), "check": check, "every": "10m", "timeout": "1m"});
    let response = agent.request("PUT", "/v1/services/web/1", definition.to_string().as_bytes());
    assert!(response.status < 300, "{}", response.body);
    agent.run_cli_ok(&["wait", "--own-instances"]);
}

fn event_kinds(agent: &Agent, node: &str) -> Vec<Value> {
    let history = agent.get_json(&format!("/v1/members/{node}/history"));
    history.as_array().unwrap().iter().map(|change| change["state"].clone()).collect()
}

#[test]
fn instance_stays_live_through_a_planned_restart_until_its_first_check_fails() {
    let peer = Agent::start("peer", &LONG_PATIENCE);
    let seed = peer.gossip_address.to_string();
    let machine = Machine::new();
    let args = [&RESTART_ON_INTERRUPT[..], &LONG_PATIENCE, &["--seed", &seed]].concat();
    let agent = machine.start("api-1", &args);
    let service = RecordingServer::start_ok();
    register_web(&agent, &service);
    let registration = peer.get_json("/v1/kv/api-1/service/web/1");
    service.hold_requests();

    stop(agent, "INT");
    assert_eq!(peer.get_json("/v1/services/web")[0]["live"], true);
    let agent = machine.start("api-1", &args);
    peer.poll_json_until("/v1/kv/api-1/service/web/1", |entry| {
        entry["generation"] != registration["generation"]
    });
    assert_eq!(peer.get_json("/v1/kv/api-1/service/web/1")["version"], registration["version"]);
    assert_eq!(peer.get_json("/v1/services/web")[0]["live"], true);
    assert!(!event_kinds(&peer, "api-1").iter().any(|kind| kind == "departed" || kind == "unreachable"));
    wait_until("the planned restart is no longer on record", || {
        fs::read_to_string(machine.dir.path().join("restart")).unwrap().contains(r#""stopped_at_ms":null"#)
    });

    let wait = agent.run_cli(&["wait", "--own-instances", "--timeout", "0s"]);
    assert_eq!(wait.exit_code, Some(4), "the check has not run yet: {}", wait.stdout);
    service.answer_held_request(500);
    peer.poll_json_until("/v1/services/web", |instances| instances[0]["health"] == "failing");
}

#[test]
fn wait_for_own_instances_ends_only_once_peers_have_them() {
    let peer = Agent::start("peer", &[]);
    let seed = peer.gossip_address.to_string();
    let machine = Machine::new();
    let agent = machine.start("api-1", &["--seed", &seed]);
    let service = RecordingServer::start_ok();
    register_web(&agent, &service);
    service.hold_requests();
    stop(agent, "TERM");

    let agent = machine.start("api-1", &[&LONG_PATIENCE[..], &["--seed", &seed]].concat());
    agent.run_cli_ok(&["wait", "--ready", "--converged"]);
    agent
        .run_cli(&["wait", "--own-instances", "--timeout", "0s"])
        .assert_failed(4, "no passing check of web/1");
    peer.signal("STOP");
    service.answer_held_request(200);
    agent.poll_json_until(OWN_WEB, |instances| instances[0]["live"] == true);
    agent.run_cli(&["wait", "--own-instances", "--timeout", "3s"]).assert_failed(4, "not confirmed");
    peer.signal("CONT");
    agent.run_cli_ok(&["wait", "--ready", "--converged", "--own-instances"]);
    assert_eq!(peer.get_json("/v1/services/web")[0]["live"], true);
}

#[test]
fn other_ways_to_stop_still_depart() {
    let peer = Agent::start("peer", &[]);
    let seed_address = peer.gossip_address.to_string();
    let seed = ["--seed", &seed_address];
    let has_departed = |name: &str| peer.member(name)["state"] == "departed";
    let machines = [(); 2].map(|()| Machine::new());

    let terminated = machines[0].start("terminated", &[RESTART_ON_INTERRUPT, seed].concat());
    terminated.wait_for_live_members(2);
    stop(terminated, "TERM");
    assert!(has_departed("terminated"));

    let mut asked = machines[1].start("asked", &[["--leave-on-terminate", "off"], seed].concat());
    asked.wait_for_live_members(2);
    asked.run_cli_ok(&["leave"]);
    assert!(asked.wait_for_exit().success() && has_departed("asked"));

    let diskless = Agent::start("diskless", &[RESTART_ON_INTERRUPT, seed].concat());
    diskless.wait_for_live_members(2);
    stop(diskless, "INT");
    assert!(has_departed("diskless"));
}

#[test]
fn instance_is_only_a_fallback_once_the_gap_exceeds_the_patience() {
    let peer = Agent::start("peer", &["--consul", "127.0.0.1:0"]);
    let machine = Machine::new();
    let agent =
        machine.start("api-1", &["--leave-on-terminate", "off", "--seed", &peer.gossip_address.to_string()]);
    let _bystander = Agent::start_with_seed("bystander", &peer, &[]);
    peer.wait_for_live_members(3);
    register_web(&agent, &RecordingServer::start_ok());
    stop(agent, "TERM");

    peer.poll_json_until("/v1/members/api-1", |member| member["state"] == "unreachable");
    let fallback = &peer.get_json("/v1/services/web?live=true")[0];
    assert_eq!([&fallback["live"], &fallback["doubtful"]], [false, true]);
    let consul_address = peer.consul_address.unwrap();
    let host = format!("Host: {consul_address}");
    wait_until("Consul's clients get no instance", || {
        let response =
            http_request(consul_address, "GET /v1/health/service/web?passing HTTP/1.1", &[&host], b"");
        // On a busy machine, the bystander can be silent for so long that the agent counts as cut off.
        !response.body.starts_with("No cluster leader") && response.json() == json!([])
    });
}

#[test]
fn restart_file_from_another_boot_or_with_damage_restores_nothing() {
    let machine = Machine::new();
    let service = RecordingServer::start_ok();
    let path = machine.dir.path().join("restart");
    let args = [&RESTART_ON_INTERRUPT[..], &LONG_PATIENCE].concat();
    let mut agent = machine.start("api-1", &args);
    register_web(&agent, &service);
    service.hold_requests();
    let edits = [
        ("boot_id", "boot_id", "passing"),
        (r#""boot_id":"#, r#""boot_id":"other","unknown":"#, "failing"),
        ("{", "", "failing"),
    ];
    for (old_text, new_text, expected_health) in edits {
        stop(agent, "INT");
        fs::write(&path, fs::read_to_string(&path).unwrap().replacen(old_text, new_text, 1)).unwrap();
        agent = machine.start("api-1", &args);
        assert_eq!(agent.get_json(OWN_WEB)[0]["health"], expected_health);
        service.answer_held_request(200);
        agent.run_cli_ok(&["wait", "--own-instances"]);
    }
}

#[test]
fn agent_without_seeds_denies_nothing_until_it_has_found_the_peer_that_it_joined() {
    let peer = Agent::start("peer", &[]);
    peer.run_cli_ok(&["set", "color", "green"]);
    let machine = Machine::new();
    let agent = machine.start("api-1", &[]);
    agent.run_cli_ok(&["join", &peer.gossip_address.to_string()]);
    drop(agent);

    peer.signal("STOP");
    let agent = machine.start("api-1", &["--ready-alone-after", "never"]);
    for path in [
        "/readyz",
        "/v1/services/web",
        "/v1/kv/peer/color",
        "/v1/kv",
        "/v1/kv?owner=peer",
        "/v1/members/peer",
    ] {
        assert_eq!(agent.request("GET", path, b"").status, 503, "{path}");
    }
    assert_eq!(agent.request("GET", "/v1/kv/@self/color", b"").status, 404);
    assert_eq!(agent.get_json("/v1/status")["joined"], false);
    peer.signal("CONT");
    agent.run_cli_ok(&["wait", "--key", "peer/color=green", "--ready"]);
    assert_eq!(agent.request("GET", "/v1/kv/peer/size", b"").status, 404);
}

#[test]
fn original_and_peer_warn_while_a_copy_keeps_trying_to_start() {
    let peer = Agent::start("peer", &[]);
    let seed = peer.gossip_address.to_string();
    let logs = TempDir::new().unwrap();
    let log_path = logs.path().join("log");
    let original = Agent::start_with_log_file("api-1", &["--seed", &seed], &log_path);
    peer.wait_for_live_members(2);
    for _ in 0..2 {
        assert_eq!(peer.get_json("/v1/status")["warnings"], json!([]));
        let args = ["--name", "api-1", "--seed", &seed, "--listen", "127.0.0.1:0", "--api", "127.0.0.1:0"];
        assert_eq!(run_failing_agent(&args).exit_code, Some(1));
    }
    let warning = "keeps trying to start under the name of the running node api-1";
    for agent in [&peer, &original] {
        assert!(agent.get_json("/v1/status")["warnings"].to_string().contains(warning), "{}", agent.name);
    }
    wait_for_log(&log_path, &[warning]);
}
