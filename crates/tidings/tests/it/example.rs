//! The examples do what they say. Of `kv`: whatever becomes of one of its nodes, each value is there.

use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A process of the example, killed when dropped.
struct Process {
    child: Child,
    gossip: String,
    http: String,
}

/// The command that runs an example.
fn example(name: &str) -> Command {
    // Beside the tests' own folder, where cargo puts examples.
    let mut program: PathBuf = std::env::current_exe().expect("this test is a program");
    program.pop();
    program.set_file_name("examples");
    program.push(name);
    if !program.exists() {
        // Whoever runs these tests alone has not built it.
        let args = ["build", "-q", "-p", "tidings", "--features", "serde", "--example", name];
        let built = Command::new(env!("CARGO")).args(args).status();
        assert!(built.expect("cargo runs").success());
    }
    Command::new(program)
}

impl Process {
    fn start(name: &str, seeds: &[&str]) -> Self {
        Self::run("kv", name, seeds)
    }

    fn run(program: &str, name: &str, seeds: &[&str]) -> Self {
        let mut command = example(program);
        command.args([name, "127.0.0.1:0", "127.0.0.1:0"]).args(seeds).stdout(Stdio::piped());
        let child = command.spawn().expect("it is built");
        let mut process = Self { child, gossip: String::new(), http: String::new() };
        let mut line = String::new();
        let out = process.child.stdout.as_mut().expect("it is piped");
        BufReader::new(out).read_line(&mut line).expect("a line");
        let words: Vec<_> =
            line.split_whitespace().map(|word| word.trim_end_matches(',').to_owned()).collect();
        process.gossip = words[3].clone();
        process.http = words[7].clone();
        process
    }

    fn signal(&self, signal: &str) {
        let sent = Command::new("kill").args(["-s", signal, &self.child.id().to_string()]).status();
        assert!(sent.expect("kill runs").success());
    }

    fn get(&self, key: &str) -> Option<String> {
        ureq::get(format!("http://{}/{key}", self.http)).call().ok()?.body_mut().read_to_string().ok()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn survives(signal: &str) {
    let first = Process::start("n0", &[]);
    let seed = first.gossip.clone();
    let mut all = vec![first];
    all.extend((1..5).map(|number| Process::start(&format!("n{number}"), &[&seed])));
    let key = |number: usize| format!("key-{number}");
    let put = |process: &Process, number: usize| {
        let url = format!("http://{}/{}", process.http, key(number));
        ureq::put(url).send(format!("value {number}")).is_ok()
    };
    let deadline = Instant::now() + Duration::from_secs(20);
    for number in 0..40 {
        while !put(&all[number % 5], number) {
            assert!(Instant::now() < deadline, "{number} is never kept");
        }
    }
    all[2].signal(signal);
    for number in 0..40 {
        let asked = &all[[0, 1, 3, 4][number % 4]];
        let begun = Instant::now();
        assert_eq!(asked.get(&key(number)), Some(format!("value {number}")), "{number} after {signal}");
        assert!(begun.elapsed() < Duration::from_secs(2), "{number} took {:?}", begun.elapsed());
    }
}

#[test]
fn values_survive_a_killed_node() {
    survives("KILL");
}

#[test]
fn values_survive_a_stopped_node() {
    survives("STOP");
}

/// What an example prints until it ends by itself.
fn printed(name: &str) -> String {
    let done = example(name).output().expect("it runs");
    assert!(done.status.success(), "{done:?}");
    String::from_utf8(done.stdout).expect("text")
}

#[test]
fn the_balancer_goes_on_without_the_server_that_crashed() {
    let printed = printed("balancer");
    let lines: Vec<_> = printed.lines().collect();
    let [before, crash, after] = lines[..] else { panic!("{printed}") };
    assert!(["8081", "8082", "8083"].iter().all(|port| before.contains(port)), "{before}");
    assert_eq!(crash, "web-8081 crashes");
    assert_eq!(after, "asked: {127.0.0.1:8082: 4, 127.0.0.1:8083: 4}");
}

#[test]
fn each_node_decides_on_its_settings() {
    let printed = printed("settings");
    for line in [
        "api-1: 8 workers, version ",
        "api-2: not 1000: give a number from 1 to 64",
        "api-1: 16 instead of 8: true",
        "api-1: 32 instead of 8: false",
    ] {
        assert!(printed.contains(line), "{printed}");
    }
}

#[test]
fn services_find_each_other_until_one_leaves() {
    let printed = printed("service");
    let greetings = ["ann", "bob", "cyd"].map(|name| format!("hello from {name}\n")).concat();
    assert_eq!(printed, greetings + "still there: ann and cyd\n");
}

/// Each key is worked out once, and again only if its server has left.
#[test]
fn the_cache_keeps_each_key_in_one_place() {
    let printed = printed("cache");
    let lines: Vec<_> = printed.lines().collect();
    assert_eq!(lines.len(), 9, "{printed}");
    for (key, first) in ["red", "green", "blue"].into_iter().zip(&lines) {
        let place = first.strip_prefix(&format!("{key}: worked out by ")).expect("a place");
        let found = format!("{key}: found by {place}");
        let of_key: Vec<_> = lines.iter().filter(|line| line.starts_with(key)).collect();
        assert_eq!(*of_key[1], found);
        assert_eq!(*of_key[2] == found, place != "cache-3", "{printed}");
    }
}

#[test]
fn another_worker_leads_once_the_lease_has_run_out() {
    let printed = printed("leader");
    let (before, after) = printed.split_once("ann crashes\n").expect("a crash");
    let leads = |lines: &str, name: &str| {
        !lines.is_empty() && lines.lines().all(|line| line == format!("{name} leads"))
    };
    assert!(leads(before, "ann") && leads(after, "bob"), "{printed}");
}

#[test]
fn a_split_gives_no_two_primaries() {
    let printed = printed("split");
    let all = |primary: &str, names: &[&str]| {
        names.iter().map(|name| format!("{name}: {primary}\n")).collect::<String>()
    };
    let five = all("Some(\"ann\")", &["ann", "bob", "cyd", "dan", "eve"]);
    let apart = all("None", &["ann", "bob"]) + &all("Some(\"cyd\")", &["cyd", "dan", "eve"]);
    assert_eq!(printed, format!("{five}{apart}{five}"));
}

#[test]
fn the_state_server_shows_what_another_one_was_told() {
    let ann = Process::run("state_server", "ann", &[]);
    let bob = Process::run("state_server", "bob", &[&ann.gossip]);
    assert_eq!(ann.get("set_kv?key=color&value=green").as_deref(), Some(""));
    let deadline = Instant::now() + Duration::from_secs(20);
    while !bob.get("").is_some_and(|state| state.contains(r#""color":{"value":"green""#)) {
        assert!(Instant::now() < deadline, "{:?}", bob.get(""));
    }
    assert_eq!(ann.get("delete_kv?key=color").as_deref(), Some(""));
    assert_eq!(ann.get("delete_kv?key=color"), None);
}

#[test]
fn nodes_reach_each_other_through_a_relay() {
    assert_eq!(printed("relay"), "bob has green\nwithout the relay, ann is alone\n");
}
