//! Exit codes, by which a script tells "no" from "broken".

use std::fs;

use serde_json::json;
use tempfile::TempDir;

use crate::harness::stub_server::RecordingServer;
use crate::harness::wait::wait_until;
use crate::harness::{Agent, run_tidings};

#[test]
fn refused_or_unusable_token_exits_with_5() {
    let dir = TempDir::new().unwrap();
    let [write, read, wrong, missing] =
        ["write", "read", "wrong", "missing"].map(|name| dir.path().join(name).to_str().unwrap().to_owned());
    for (file, character) in [(&write, "a"), (&read, "b"), (&wrong, "c")] {
        fs::write(file, character.repeat(32)).unwrap();
    }
    let agent = Agent::start("ann", &["--api-token-file", &write, "--api-read-token-file", &read]);
    let exit_code = |command: &str, file: &str| {
        agent.run_cli(&Vec::from_iter(command.split(' ').chain(["--api-token-file", file]))).exit_code
    };
    for command in [
        "get ann color",
        "shared get color",
        "counter increment logins --ttl 1m --limit 1",
        "wait --key ann/color",
        "watch",
        "watch --exec true",
        "shared watch",
        "services web --watch",
        "subscribe news",
    ] {
        assert_eq!([exit_code(command, &wrong), exit_code(command, &missing)], [Some(5); 2], "{command}");
    }
    assert_eq!(exit_code("set color red", &read), Some(5));
    assert_eq!(exit_code("get ann color", &read), Some(1));
}

#[test]
fn agent_that_has_lost_its_peer_cannot_deny_what_others_may_have() {
    let ann = Agent::start("ann", &[]);
    let bob = Agent::start_with_seed("bob", &ann, &[]);
    ann.wait_for_live_members(2);
    ann.run_cli_ok(&["shared", "set", "known", "1"]);
    let exit_code = |command: &str| ann.run_cli(&Vec::from_iter(command.split(' '))).exit_code;
    let commands = ["shared get color", "shared export app/", "get bob color", "get carl color", "pick web"];
    assert_eq!(commands.map(exit_code), [Some(1); 5]);
    bob.signal("STOP");
    wait_until("ann doubts its view", || exit_code(commands[0]) == Some(6));
    assert_eq!(commands.map(exit_code), [Some(6); 5]);
    assert_eq!(["shared get known", "get ann color"].map(exit_code), [Some(0), Some(1)]);
}

#[test]
fn only_a_definite_answer_exits_with_1() {
    for (status, kind, expected) in [
        (404, Some("no-such-key"), 1),
        (429, Some("over-limit"), 1),
        (403, Some("refused"), 1),
        (503, Some("none-live"), 1),
        (507, Some("no-room"), 1),
        (404, None, 3),
        (421, Some("foreign-host"), 3),
        (504, Some("no-answer"), 4),
        (403, None, 5),
        (503, Some("starting"), 6),
        (503, Some("shared-unknown"), 6),
        (503, Some("leaving"), 6),
        (507, Some("disk-failing"), 6),
        (502, None, 6),
        (200, None, 6),
    ] {
        let body = kind.map_or_else(String::new, |kind| {
            let kind = format!("urn:tidings:problem:{kind}");
            json!({"type": kind, "title": "", "status": status, "detail": "", "fix": ""}).to_string()
        });
        let server = RecordingServer::start(move |_| {
            format!(
                "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            )
        });
        let output = run_tidings(&["shared", "get", "color", "--api", &server.address.to_string()]);
        assert_eq!(output.exit_code, Some(expected), "{status} {kind:?}: {}", output.stderr);
    }
}
