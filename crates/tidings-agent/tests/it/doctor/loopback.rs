//! What an agent on loopback says about other machines. The default address needs hosts of its own: see `hosts/first_cluster.rs`.

use serde_json::json;
use tempfile::TempDir;

use super::{doctor, report};
use crate::harness::{Agent, logged, run};

const CANNOT_JOIN: &str = "so other machines cannot join: ";

#[test]
fn a_user_who_chose_loopback_is_informed_but_not_warned() {
    let dir = TempDir::new().expect("a directory");
    let log = dir.path().join("log");
    let agent = Agent::start_logged("ann", &[], &log);
    let lines = logged(&log, &[CANNOT_JOIN]);
    let line = lines.lines().find(|line| line.contains(CANNOT_JOIN)).expect("it was logged");
    assert!(line.contains("INFO") && line.contains("listening on loopback only (flag --listen)"), "{line}");

    let status = agent.fetch("/v1/status");
    assert_eq!((&status["ok"], &status["loopback"]["chosen"]), (&json!(true), &json!(true)));
    for table in [agent.ok(&["status", "--check"]), doctor(&[]).out] {
        assert!(table.starts_with("all is well\n"), "{table}");
        assert!(table.contains(" (loopback only; to let other machines join, use --listen "), "{table}");
    }
}

#[test]
fn the_notice_names_the_file_that_chose_loopback() {
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("tidings.toml").display().to_string();
    std::fs::write(&file, "api = \"127.0.0.1:0\"\nlisten = \"127.0.0.1:0\"\n").expect("the file is written");
    let agent = Agent::start_with_file("exec \"$0\" \"$@\"", "ann", &file);
    let message = agent.fetch("/v1/status")["loopback"]["message"].to_string();
    assert!(message.contains(&format!("(file {file}:2), {CANNOT_JOIN}")), "{message}");
}

#[test]
fn doctor_does_not_deny_the_seeds_of_the_running_agent() {
    let bob = Agent::start("bob", &[]);
    let ann = Agent::join("ann", &bob, &[]);
    ann.wait_for_members(2);
    let done = doctor(&["--listen", &ann.gossip.to_string(), "--api", &ann.place, "-o", "json"]);
    let notes = report(&done)["notes"].to_string();
    assert!(notes.contains(&format!("such as --seed {}", bob.gossip)), "{notes}");
    assert!(!notes.contains("there are no seeds"), "{notes}");
}

#[test]
fn serf_commands_and_flags_are_answered_with_their_counterparts() {
    run(&["join", "127.0.0.1:1"]).failed(2, "fix: run `tidings agent --seed 127.0.0.1:1`");
    run(&["join"]).failed(2, "fix: run `tidings agent --seed ADDRESS`");
    for (theirs, ours) in [
        ("-join", "--seed"),
        ("--retry-join=127.0.0.1:1", "--seed"),
        ("-bind", "--listen"),
        ("-node=a", "--name"),
    ] {
        run(&["agent", theirs]).failed(2, &format!("fix: use {ours} instead"));
    }
    run(&["agent", "--sede", "-join"]).failed(2, "unexpected argument '--sede'");
}
