//! Tests that a degraded node keeps reporting the truth about its services and itself: when its disk fails,
//! when it runs out of file descriptors or key space, and when it loses its seeds.

use std::fs;
use std::net::TcpListener;
use std::path::Path;

use serde_json::Value;

use crate::harness::wait::wait_until;
use crate::harness::{Agent, reserve_address, wait_for_log};

/// Registers the service `web` with a TCP check, which passes until the returned listener is dropped.
fn register_tcp_checked_service(agent: &Agent) -> TcpListener {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("an address").port();
    let address = format!(":{port}");
    let check_url = format!("tcp://:{port}");
    let flags =
        ["--id", "1", "--address", &address, "--check", &check_url, "--every", "100ms", "--timeout", "5s"];
    assert!(agent.run_cli_ok(&[&["service", "register", "web"][..], &flags].concat()).contains("is passing"));
    listener
}

fn has_health(instances: &Value, health: &str) -> bool {
    instances
        .as_array()
        .is_some_and(|instances| instances.iter().any(|instance| instance["health"] == health))
}

fn format_status_problems(status: &Value) -> String {
    status["reasons"].as_array().expect("reasons").iter().map(|reason| format!("{reason}\n")).collect()
}

/// Makes writes to the data directory fail, as on a full or read-only disk. With `should_hang`, they block
/// forever instead.
fn break_disk(dir: &Path, should_hang: bool) {
    for file in ["state-0", "state-1", "journal", "services.new"] {
        let file = dir.join(file);
        // The rename may fail, because `services.new` exists only while it is being written.
        let _ = fs::rename(&file, file.with_extension("kept"));
        if should_hang {
            assert!(std::process::Command::new("mkfifo").arg(&file).status().expect("it runs").success());
        } else {
            fs::create_dir(&file).expect("the path is free");
        }
    }
}

/// Operations on services must succeed while writes to the data directory fail or hang, and their effects
/// must reach the other nodes.
#[test]
fn health_changes_spread_while_the_disk_fails_or_hangs() {
    for should_hang in [false, true] {
        let dir = tempfile::tempdir().expect("a directory");
        let agent = Agent::start("one", &["--data-dir", dir.path().to_str().expect("text")]);
        let peer = Agent::start_with_seed("other", &agent, &[]);
        let web_listener = register_tcp_checked_service(&agent);
        peer.poll_json_until("/v1/services/web", |instances| has_health(instances, "passing"));
        break_disk(dir.path(), should_hang);
        drop(web_listener);
        peer.poll_json_until("/v1/services/web", |instances| has_health(instances, "failing"));
        assert!(
            agent
                .request("GET", "/metrics", b"")
                .body
                .contains("tidings_service_failing{service=\"web\",id=\"1\"} 1")
        );
        agent.run_cli_ok(&["service", "maintenance", "web", "on"]);
        peer.poll_json_until("/v1/services/web", |instances| has_health(instances, "maintenance"));
        agent.run_cli_ok(&["service", "load", "web", "12"]);
        agent.run_cli_ok(&["set", "session", "a", "--ephemeral"]);
        peer.wait_for_key("one/session=a");
        agent.run_cli_ok(&["service", "deregister", "web"]);
        peer.poll_json_until("/v1/services/web", |instances| instances == &Value::Array(Vec::new()));
        let expected_reason =
            if should_hang { "the disk has not responded" } else { "cannot save this node's state" };
        agent
            .poll_json_until("/v1/status", |status| format_status_problems(status).contains(expected_reason));
        agent.signal("TERM");
        peer.poll_json_until("/v1/members/one", |member| member["state"] == "departed");
    }
}

/// A failed health check must reach the other nodes even if the node's keys already fill its state size limit
/// (`max_bytes`) and ordinary writes are rejected.
#[test]
fn state_size_limit_does_not_hide_a_failing_service() {
    let agent = Agent::start("one", &["--max-bytes", "2KiB"]);
    let peer = Agent::start_with_seed("other", &agent, &[]);
    let web_listener = register_tcp_checked_service(&agent);
    let write_statuses =
        (0..).map(|index| agent.request("PUT", &format!("/v1/kv/one/k{index}"), &[b'x'; 64]).status);
    assert_eq!(write_statuses.take(100).find(|status| *status != 200), Some(507));
    drop(web_listener);
    peer.poll_json_until("/v1/services/web", |instances| has_health(instances, "failing"));
}

/// While a service fails its health check, `tidings status` on the node that runs the check must not say
/// "this node is healthy".
#[test]
fn status_reports_a_failing_service_as_a_problem() {
    let agent = Agent::start("a", &[]);
    let web_listener = register_tcp_checked_service(&agent);
    assert_eq!(agent.run_cli(&["status", "--check"]).exit_code, Some(0));
    drop(web_listener);
    let status = agent.poll_json_until("/v1/status", |status| status["ok"] == false);
    assert!(
        format_status_problems(&status)
            .contains("service web (ID 1) is failing (the health check cannot connect"),
        "{status}"
    );
    assert_eq!(agent.run_cli(&["status", "--check"]).exit_code, Some(1));
    agent.run_cli_ok(&["service", "maintenance", "web", "on"]);
    agent.poll_json_until("/v1/status", |status| status["ok"] == true);
}

/// If the agent cannot run a health check, it has learned nothing about the instance, so the instance's
/// health must not change.
#[cfg(target_os = "linux")]
#[test]
fn file_descriptor_exhaustion_leaves_service_health_unchanged() {
    let dir = tempfile::tempdir().expect("a directory");
    let log_path = dir.path().join("log");
    let agent = Agent::start_with_log_file("one", &[], &log_path);
    let peer = Agent::start_with_seed("other", &agent, &[]);
    let web_listener = register_tcp_checked_service(&agent);
    peer.poll_json_until("/v1/services/web", |instances| has_health(instances, "passing"));
    // Waits for the check at registration and for the first periodic check.
    assert_eq!(web_listener.incoming().take(2).flatten().count(), 2);
    let original_limit = agent.set_open_file_limit(1);
    let early_log = wait_for_log(&log_path, &["cannot run a service instance's health check"]);
    assert!(
        early_log.contains("Too many open files") && !early_log.contains("cannot connect"),
        "{early_log}"
    );
    agent.set_open_file_limit(original_limit);
    agent.poll_json_until("/v1/status", |status| status["ok"] == true);
    let log = fs::read_to_string(&log_path).expect("there is a log");
    assert!(!log.contains("is failing its health check"), "{log}");
}

/// Behind NAT, the advertised address is never assigned to the machine itself. The agent must not report that
/// address as lost just because a shortage of file descriptors briefly kept it from checking the machine's
/// addresses.
#[cfg(target_os = "linux")]
#[test]
fn file_descriptor_exhaustion_is_not_reported_as_ip_address_loss() {
    use std::io::{BufReader, Write as _};

    // The agent knows no other node, so nothing is sent from or to this address.
    let agent = Agent::start("one", &["--advertise", "192.0.2.1:8434"]);
    let mut connection =
        BufReader::new(std::net::TcpStream::connect(agent.api_address).expect("the agent listens"));
    let mut read_heartbeat = || {
        let request = format!("GET /v1/members/one HTTP/1.1\r\nHost: {}\r\n\r\n", agent.api_address);
        connection.get_mut().write_all(request.as_bytes()).expect("the agent reads");
        let member: Value =
            serde_json::from_slice(&crate::http::event_stream::read_response_body(&mut connection))
                .expect("JSON");
        member["heartbeat"].as_u64().expect("a number")
    };
    // The agent checks its address at least once in ten rounds.
    let mut wait_ten_rounds = || {
        let initial_heartbeat = read_heartbeat();
        wait_until("ten rounds have passed", || read_heartbeat() >= initial_heartbeat + 10);
    };
    wait_ten_rounds();
    let original_limit = agent.set_open_file_limit(1);
    wait_ten_rounds();
    agent.set_open_file_limit(original_limit);
    wait_ten_rounds();
    let status = agent.get_json("/v1/status");
    assert!(!format_status_problems(&status).contains("no longer has the IP address"), "{status}");
}

#[test]
fn agent_logs_seed_outage_and_recovery() {
    let dir = tempfile::tempdir().expect("a directory");
    let log_path = dir.path().join("log");
    let seed = reserve_address().to_string();
    let _agent = Agent::start_with_log_file("one", &["--seed", &seed], &log_path);
    wait_for_log(&log_path, &[&format!("no seed has answered: {seed} never answered")]);
    let _seed = Agent::start("seed", &["--listen", &seed]);
    wait_for_log(&log_path, &["the seeds are answering again"]);
}

/// A node that is cut off for longer than `forget_after` has forgotten all its unreachable members. It must
/// still report that its seeds do not respond.
#[test]
fn isolated_node_reports_a_problem_after_the_removal_of_all_peers() {
    let seed = Agent::start("one", &[]);
    let peer = Agent::start_with_seed("other", &seed, &[]);
    peer.wait_for_live_members(2);
    seed.signal("STOP");
    peer.wait_for_live_members(1);
    peer.run_cli_ok(&["remove", "one"]);
    let status =
        peer.poll_json_until("/v1/status", |status| format_status_problems(status).contains("seeds"));
    let reasons = format_status_problems(&status);
    assert!(
        reasons.contains("lost contact with all other nodes, including the seeds: ")
            && reasons.contains("stopped answering"),
        "{reasons}"
    );
}

/// A seed's DNS name may resolve to this node before it resolves to the other nodes. With `ready_alone_after`
/// set to `never`, the node does not start a new cluster on its own in that case.
#[test]
fn self_seeded_node_becomes_ready_unless_peers_are_required() {
    let own_address = reserve_address().to_string();
    let readyz_status = |args: &[&str]| {
        let agent =
            Agent::start("one", &[&["--listen", &own_address, "--seed", &own_address][..], args].concat());
        agent.poll_json_until("/v1/status", |status| status["rounds"].as_u64() > Some(5));
        agent.request("GET", "/readyz", b"").status
    };
    assert_eq!(readyz_status(&[]), 200);
    assert_eq!(readyz_status(&["--ready-alone-after", "never"]), 503);
    assert_eq!(readyz_status(&["--ready-alone-after", "0s"]), 200);
}
