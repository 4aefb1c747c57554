//! Tests that logging never blocks the agent, and that the last log lines are written before it exits.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::net::UdpSocket;
use std::process::Command;

use tempfile::TempDir;

use super::{agent_launch_script, assert_exits_on_sigterm, metric_value, try_get};
use crate::harness::Agent;

/// Makes the agent log until it has dropped more than `lost_before` lines in total, and returns the new
/// total.
fn overflow_log_buffer(agent: &Agent, lost_before: f64) -> f64 {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    loop {
        for _ in 0..2_000 {
            socket.send_to(b"no message", agent.gossip_address).expect("it is sent");
        }
        let lost_lines = metric_value(agent, LOST_LINES_METRIC);
        if lost_lines > lost_before {
            return lost_lines;
        }
    }
}

const LOST_LINES_METRIC: &str = "tidings_log_lines_lost_total";

#[test]
fn blocked_log_drops_lines_instead_of_stalling_the_agent() {
    let dir = TempDir::new().expect("a directory");
    let pipe = dir.path().join("log");
    assert!(Command::new("mkfifo").arg(&pipe).status().expect("it is there").success());
    // Opening a FIFO for both reading and writing does not block.
    let pipe_reader = File::options().read(true).write(true).open(&pipe).expect("the test owns the file");
    let setup = format!("exec 2>{}; export TIDINGS_LOG=tidings=debug", pipe.display());
    let agent = Agent::start_via_shell(&agent_launch_script(&setup), "a", &[]);
    let lost_lines = overflow_log_buffer(&agent, 0.0);
    let peer = Agent::start_with_seed("b", &agent, &[]);
    peer.wait_for_live_members(2);
    let mut lines = BufReader::new(&pipe_reader).lines().map(|line| line.expect("text"));
    assert!(lines.any(|line| line.contains("log lines, because the program that reads the log")));
    let notes = try_get(&agent, "/v1/status").expect("it answers").json()["notes"].to_string();
    assert!(notes.contains("log lines were dropped"), "{notes}");
    overflow_log_buffer(&agent, lost_lines);
    assert_exits_on_sigterm(agent);
}

#[test]
fn log_is_flushed_before_the_agent_exits() {
    let dir = TempDir::new().expect("a directory");
    let log_path = dir.path().join("log");
    let agent = Agent::start_with_log_file("a", &[], &log_path);
    assert_exits_on_sigterm(agent);
    let log = fs::read_to_string(&log_path).expect("there is a log");
    assert!(log.trim_end().ends_with(" left"), "{log}");
}
