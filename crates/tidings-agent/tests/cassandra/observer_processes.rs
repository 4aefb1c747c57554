//! Runs the three kinds of observer that the tests use: `tidings cassandra status`,
//! `tidings cassandra watch`, and an agent with a Cassandra seed.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use crate::WAIT_TIMEOUT;
use crate::process::{Process, isolated_command};
use crate::ring_harness::node_ip;

const SEED_IP: &str = "127.0.0.1";

/// Returns a command that runs the binary under test. The environment variable `TIDINGS` selects a different
/// binary, such as an earlier release.
fn tidings_command(args: &[&str]) -> Command {
    let mut command =
        isolated_command(std::env::var_os("TIDINGS").unwrap_or(env!("CARGO_BIN_EXE_tidings").into()));
    command.args(args).stdin(Stdio::null());
    command
}

pub(crate) fn run_cassandra_status(args: &[&str]) -> Output {
    tidings_command(&["cassandra", "status", "--seed", SEED_IP])
        .args(args)
        .output()
        .expect("the program runs")
}

/// A running `tidings cassandra watch`.
pub(crate) struct WatchProcess {
    pub(crate) process: Process,
}

impl WatchProcess {
    /// Starts `tidings cassandra watch`, and waits until it has printed the ring's initial state.
    pub(crate) fn start(listen_ip: &str) -> Self {
        let process = Process::spawn_reading(&mut tidings_command(&[
            "cassandra",
            "watch",
            "--seed",
            SEED_IP,
            "--listen",
            listen_ip,
            "-o",
            "json",
        ]));
        let watch = Self { process };
        watch.wait_for_events(&["synced"]);
        watch
    }

    /// Reads events until all of `expected` have occurred, in any order, and returns the unexpected events
    /// that it read meanwhile. An event is written as its type and the number of its node, such as `down 3`.
    #[track_caller]
    pub(crate) fn wait_for_events(&self, expected: &[&str]) -> Vec<String> {
        let mut missing = expected.to_vec();
        let mut other_events = Vec::new();
        while !missing.is_empty() {
            let Ok(line) = self.process.next_line_within(WAIT_TIMEOUT) else {
                panic!("watch did not report {missing:?}, only {other_events:?}")
            };
            let event: Value = serde_json::from_str(&line).expect("a JSON line");
            let node =
                event["node"].as_str().unwrap_or_default().replace("127.0.0.", " ").replace(":7000", "");
            let event = format!("{}{node}", event["type"].as_str().expect("a type"));
            match missing.iter().position(|expected| *expected == event) {
                Some(index) => {
                    missing.remove(index);
                }
                None => other_events.push(event),
            }
        }
        other_events
    }
}

/// A running agent that observes the Cassandra ring and serves its nodes over DNS.
pub(crate) struct ObservingAgent {
    pub(crate) process: Process,
    api_address: String,
    dns_address: SocketAddr,
}

impl ObservingAgent {
    pub(crate) fn start(listen_ip: &str) -> Self {
        let mut command = tidings_command(&[
            "agent",
            "--name",
            "observer",
            "--data-dir=off",
            "--cassandra-seed",
            SEED_IP,
            "--cassandra-listen",
            listen_ip,
        ]);
        for flag in ["--listen", "--api", "--dns"] {
            command.args([flag, "127.0.0.1:0"]);
        }
        command.env("TIDINGS_LOG", "error");
        let process = Process::spawn_reading(&mut command);
        let ready_line = process.next_line_within(WAIT_TIMEOUT).expect("the agent starts");
        let ready_line: Value = serde_json::from_str(&ready_line).expect("a JSON line");
        let api_address = ready_line["api"].as_str().expect("an address").to_owned();
        let dns_address = ready_line["dns"].as_str().expect("an address").parse().expect("an address");
        Self { process, api_address, dns_address }
    }

    /// Returns the sorted numbers of the Cassandra nodes that the agent's DNS server returns for the service.
    pub(crate) fn node_numbers_in_dns(&self) -> Vec<u8> {
        let mut dig = Command::new("dig");
        dig.args([
            &format!("@{}", self.dns_address.ip()),
            "-p",
            &self.dns_address.port().to_string(),
            "+short",
        ]);
        let output = dig.arg("cassandra.service.tidings").output().expect("dig is installed");
        let dig_output = String::from_utf8_lossy(&output.stdout).into_owned();
        let addresses: Vec<Ipv4Addr> =
            dig_output.lines().map(|line| line.parse().expect("an address")).collect();
        (1..=u8::MAX).filter(|node| addresses.contains(&node_ip(*node))).collect()
    }

    /// Returns the number of Cassandra instances that the agent marks as doubtful (it cannot confirm that
    /// they are healthy).
    pub(crate) fn doubtful_instance_count(&self) -> usize {
        let instances = self.run_json_command(&["services", "cassandra"]);
        instances.as_array().expect("a list").iter().filter(|instance| instance["doubtful"] == true).count()
    }

    /// Returns the problems that `tidings status` reports for this agent.
    pub(crate) fn status_problems(&self) -> Vec<String> {
        serde_json::from_value(self.run_json_command(&["status"])["reasons"].clone())
            .expect("a list of sentences")
    }

    fn run_json_command(&self, args: &[&str]) -> Value {
        let output = tidings_command(args)
            .args(["--api", &self.api_address, "-o", "json"])
            .output()
            .expect("the program runs");
        serde_json::from_slice(&output.stdout).expect("JSON")
    }
}
