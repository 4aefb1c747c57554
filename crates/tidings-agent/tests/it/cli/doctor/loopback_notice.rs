//! Tests the message that tells the user that other machines cannot join an agent that listens on loopback.
//! Testing the default listen address needs separate hosts, and is done in
//! `multiple_hosts/first_time_setup.rs`.

use serde_json::json;
use tempfile::TempDir;

use super::{parse_report, run_doctor};
use crate::harness::{Agent, run_tidings, wait_for_log};

const CANNOT_JOIN_MESSAGE: &str = "so other machines cannot join: ";

#[test]
fn explicit_loopback_address_is_reported_without_a_warning() {
    let dir = TempDir::new().expect("a directory");
    let log_path = dir.path().join("log");
    let agent = Agent::start_with_log_file("ann", &[], &log_path);
    let log = wait_for_log(&log_path, &[CANNOT_JOIN_MESSAGE]);
    let line = log.lines().find(|line| line.contains(CANNOT_JOIN_MESSAGE)).expect("it was logged");
    assert!(line.contains("INFO") && line.contains("listening on loopback only (flag --listen)"), "{line}");

    let status = agent.get_json("/v1/status");
    assert_eq!((&status["ok"], &status["loopback"]["chosen"]), (&json!(true), &json!(true)));
    for (table, headline) in [
        (agent.run_cli_ok(&["status", "--check"]), "this node is healthy\n"),
        (run_doctor(&[]).stdout, "no problems found\n"),
    ] {
        assert!(table.starts_with(headline), "{table}");
        assert!(table.contains(" (loopback only; to let other machines join, use --listen "), "{table}");
    }
}

#[test]
fn loopback_notice_names_the_responsible_config_file() {
    let dir = TempDir::new().expect("a directory");
    let config_path = dir.path().join("tidings.toml").display().to_string();
    std::fs::write(&config_path, "api = \"127.0.0.1:0\"\nlisten = \"127.0.0.1:0\"\n")
        .expect("the file is written");
    let agent = Agent::start_with_config_file("exec \"$0\" \"$@\"", "ann", &config_path);
    let message = agent.get_json("/v1/status")["loopback"]["message"].to_string();
    assert!(message.contains(&format!("(file {config_path}:2), {CANNOT_JOIN_MESSAGE}")), "{message}");
}

#[test]
fn doctor_suggests_the_seeds_of_the_running_agent() {
    let bob = Agent::start("bob", &[]);
    let ann = Agent::start_with_seed("ann", &bob, &[]);
    ann.wait_for_live_members(2);
    let output =
        run_doctor(&["--listen", &ann.gossip_address.to_string(), "--api", &ann.api_endpoint, "-o", "json"]);
    let notes = parse_report(&output)["notes"].to_string();
    assert!(notes.contains(&format!("such as --seed {}", bob.gossip_address)), "{notes}");
    assert!(!notes.contains("no seeds are configured"), "{notes}");
}

#[test]
fn errors_for_serf_syntax_suggest_the_tidings_equivalent() {
    for (serf_flag, tidings_flag) in [
        ("-join", "--seed"),
        ("--retry-join=127.0.0.1:1", "--seed"),
        ("-bind", "--listen"),
        ("-node=a", "--name"),
    ] {
        run_tidings(&["agent", serf_flag]).assert_failed(2, &format!("fix: use {tidings_flag} instead"));
    }
    run_tidings(&["agent", "--sede", "-join"]).assert_failed(2, "unexpected argument '--sede'");
}
