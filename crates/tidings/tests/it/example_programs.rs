//! Runs the crate's examples as child processes, and checks that they do what their documentation says.

use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A running example program, which is killed when this is dropped.
struct ExampleProcess {
    child: Child,
    gossip_address: String,
    http_address: String,
}

/// Returns the command that runs the example `name`, building the example first if necessary.
fn example_command(name: &str) -> Command {
    // Cargo puts examples in a directory next to that of the test binaries.
    let mut program: PathBuf = std::env::current_exe().expect("this test is a program");
    program.pop();
    program.set_file_name("examples");
    program.push(name);
    if !program.exists() {
        // The examples are not built when only this test target is run.
        let args = ["build", "-q", "-p", "tidings", "--features", "serde", "--example", name];
        let build_status = Command::new(env!("CARGO")).args(args).status();
        assert!(build_status.expect("cargo runs").success());
    }
    Command::new(program)
}

impl ExampleProcess {
    fn start_kv(name: &str, seeds: &[&str]) -> Self {
        Self::spawn("kv", name, seeds)
    }

    fn spawn(program: &str, name: &str, seeds: &[&str]) -> Self {
        let mut command = example_command(program);
        command.args([name, "127.0.0.1:0", "127.0.0.1:0"]).args(seeds).stdout(Stdio::piped());
        let child = command.spawn().expect("it is built");
        let mut process = Self { child, gossip_address: String::new(), http_address: String::new() };
        let mut line = String::new();
        let stdout = process.child.stdout.as_mut().expect("it is piped");
        BufReader::new(stdout).read_line(&mut line).expect("a line");
        let words: Vec<_> =
            line.split_whitespace().map(|word| word.trim_end_matches(',').to_owned()).collect();
        process.gossip_address = words[3].clone();
        process.http_address = words[7].clone();
        process
    }

    fn send_signal(&self, send_signal: &str) {
        let kill_status =
            Command::new("kill").args(["-s", send_signal, &self.child.id().to_string()]).status();
        assert!(kill_status.expect("kill runs").success());
    }

    fn http_get_value(&self, key: &str) -> Option<String> {
        ureq::get(format!("http://{}/{key}", self.http_address)).call().ok()?.body_mut().read_to_string().ok()
    }
}

impl Drop for ExampleProcess {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn assert_kv_values_survive_signal_to_one_node(signal: &str) {
    let first_node = ExampleProcess::start_kv("n0", &[]);
    let seed = first_node.gossip_address.clone();
    let mut processes = vec![first_node];
    processes.extend((1..5).map(|index| ExampleProcess::start_kv(&format!("n{index}"), &[&seed])));
    let key_name = |index: usize| format!("key-{index}");
    let put = |process: &ExampleProcess, index: usize| {
        let url = format!("http://{}/{}", process.http_address, key_name(index));
        ureq::put(url).send(format!("value {index}")).is_ok()
    };
    let deadline = Instant::now() + Duration::from_secs(20);
    for index in 0..40 {
        while !put(&processes[index % 5], index) {
            assert!(Instant::now() < deadline, "{index} is never kept");
        }
    }
    processes[2].send_signal(signal);
    for index in 0..40 {
        let survivor = &processes[[0, 1, 3, 4][index % 4]];
        let started_at = Instant::now();
        assert_eq!(
            survivor.http_get_value(&key_name(index)),
            Some(format!("value {index}")),
            "{index} after {signal}"
        );
        assert!(started_at.elapsed() < Duration::from_secs(2), "{index} took {:?}", started_at.elapsed());
    }
}

#[test]
fn kv_example_values_survive_a_killed_node() {
    assert_kv_values_survive_signal_to_one_node("KILL");
}

#[test]
fn kv_example_values_survive_a_suspended_node() {
    assert_kv_values_survive_signal_to_one_node("STOP");
}

/// Runs the example `name` to completion, and returns its standard output.
fn run_example(name: &str) -> String {
    let output = example_command(name).output().expect("it runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn the_balancer_example_avoids_the_crashed_server() {
    let output = run_example("balancer");
    let lines: Vec<_> = output.lines().collect();
    let [before_crash, crash_line, after_crash] = lines[..] else { panic!("{output}") };
    assert!(["8081", "8082", "8083"].iter().all(|port| before_crash.contains(port)), "{before_crash}");
    assert_eq!(crash_line, "web-8081 crashes");
    assert_eq!(after_crash, "requests per instance: {127.0.0.1:8082: 4, 127.0.0.1:8083: 4}");
}

#[test]
fn the_settings_example_lets_each_node_validate_changes() {
    let output = run_example("settings");
    for line in [
        "api-1: 8 workers, version ",
        "api-2: refused 1000: use a number from 1 to 64",
        "api-1: 16 instead of 8: true",
        "api-1: 32 instead of 8: false",
    ] {
        assert!(output.contains(line), "{output}");
    }
}

#[test]
fn the_service_example_discovers_instances_and_notices_a_departure() {
    let output = run_example("service");
    let greetings = ["ann", "bob", "cyd"].map(|name| format!("hello from {name}\n")).concat();
    assert_eq!(output, greetings + "still live: ann and cyd\n");
}

/// Each value is computed once, and is computed again only if its server has left.
#[test]
fn the_cache_example_assigns_each_key_to_one_server() {
    let output = run_example("cache");
    let lines: Vec<_> = output.lines().collect();
    assert_eq!(lines.len(), 9, "{output}");
    for (key, first_line) in ["red", "green", "blue"].into_iter().zip(&lines) {
        let server = first_line.strip_prefix(&format!("{key}: computed by ")).expect("a place");
        let cache_hit_line = format!("{key}: found by {server}");
        let key_lines: Vec<_> = lines.iter().filter(|line| line.starts_with(key)).collect();
        assert_eq!(*key_lines[1], cache_hit_line);
        assert_eq!(*key_lines[2] == cache_hit_line, server != "cache-3", "{output}");
    }
}

#[test]
fn the_leader_example_fails_over_when_the_lease_expires() {
    let output = run_example("leader");
    let (before_crash, after_crash) = output.split_once("ann crashes\n").expect("a crash");
    let is_only_leader = |lines: &str, name: &str| {
        !lines.is_empty() && lines.lines().all(|line| line == format!("{name} leads"))
    };
    assert!(is_only_leader(before_crash, "ann") && is_only_leader(after_crash, "bob"), "{output}");
}

#[test]
fn the_split_example_never_elects_two_primaries() {
    let output = run_example("split");
    let primary_lines = |primary: &str, names: &[&str]| {
        names.iter().map(|name| format!("{name}: {primary}\n")).collect::<String>()
    };
    let healthy_output = primary_lines("Some(\"ann\")", &["ann", "bob", "cyd", "dan", "eve"]);
    let partitioned_output =
        primary_lines("None", &["ann", "bob"]) + &primary_lines("Some(\"cyd\")", &["cyd", "dan", "eve"]);
    assert_eq!(output, format!("{healthy_output}{partitioned_output}{healthy_output}"));
}

#[test]
fn the_state_server_example_replicates_a_write() {
    let ann = ExampleProcess::spawn("state_server", "ann", &[]);
    let bob = ExampleProcess::spawn("state_server", "bob", &[&ann.gossip_address]);
    assert_eq!(ann.http_get_value("set_kv?key=color&value=green").as_deref(), Some(""));
    let deadline = Instant::now() + Duration::from_secs(20);
    while !bob.http_get_value("").is_some_and(|state| state.contains(r#""color":{"value":"green""#)) {
        assert!(Instant::now() < deadline, "{:?}", bob.http_get_value(""));
    }
    assert_eq!(ann.http_get_value("delete_kv?key=color").as_deref(), Some(""));
    assert_eq!(ann.http_get_value("delete_kv?key=color"), None);
}

#[test]
fn the_relay_example_connects_nodes_through_a_relay() {
    assert_eq!(run_example("relay"), "bob has green\nwithout the relay, ann is alone\n");
}

#[test]
fn the_tasks_example_follows_the_tasks_of_all_live_nodes() {
    let expected = [
        "tasks in the cluster: 0",
        "added task/logs on indexer-1: running",
        "added task/traces on indexer-1: starting",
        "tasks in the cluster: 2",
        "added task/metrics on indexer-2: running",
        "tasks in the cluster: 3",
        "changed task/traces on indexer-1: running",
        "removed task/logs on indexer-1: running",
        "tasks in the cluster: 2",
        "removed task/metrics on indexer-2: running",
        "tasks in the cluster: 1",
    ];
    assert_eq!(run_example("tasks").lines().collect::<Vec<_>>(), expected);
}
