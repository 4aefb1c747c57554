//! Tests durability with real processes and files: `kill -9` at arbitrary moments, and a disk that accepts no
//! writes.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Stdio;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::process::isolated_command;
use crate::harness::{Agent, CommandOutput, tidings_command};

mod deleted_files;

const KILL_RESTART_CYCLES: u64 = 200;
/// The number of concurrent writers. With several, a kill is likely to interrupt some writes.
const WRITER_COUNT: usize = 3;

/// A write for which the agent returned status 200.
struct AcknowledgedWrite {
    writer: usize,
    value: u64,
    version: u64,
    generation: u64,
}

/// The value and version of one writer's key, as last acknowledged or read from the agent.
#[derive(Default, Clone, Copy)]
struct KeyState {
    value: u64,
    version: u64,
}

/// A linear congruential generator, which makes the test's random choices repeatable.
struct LinearCongruentialRng(u64);

impl LinearCongruentialRng {
    fn next_below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }
}

/// Sets a key and returns the response body, or `None` if the connection fails before a complete response
/// arrives.
fn try_set_key(api: SocketAddr, key: &str, value: &str) -> Option<Value> {
    let mut stream = TcpStream::connect(api).ok()?;
    let len = value.len();
    let request_head = format!(
        "PUT /v1/kv/@self/{key} HTTP/1.1\r\nHost: {api}\r\nConnection: close\r\nContent-Length: {len}"
    );
    stream.write_all(format!("{request_head}\r\n\r\n{value}").as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (headers, body) = response.split_once("\r\n\r\n")?;
    assert!(headers.starts_with("HTTP/1.1 200 "), "{response}");
    serde_json::from_str(body).ok()
}

/// Spawns a thread that writes increasing numbers to one key until the agent dies, and sends each
/// acknowledged write to `ack_sender`.
fn spawn_writer(
    api: SocketAddr,
    writer: usize,
    first_value: u64,
    ack_sender: Sender<AcknowledgedWrite>,
) -> JoinHandle<()> {
    std::thread::spawn(move || {
        for value in first_value.. {
            // The values vary in length, so that the stored state grows and shrinks.
            let text = format!("{value}{}", " ".repeat(usize::try_from(value % 7).expect("small") * 300));
            let Some(body) = try_set_key(api, &format!("key-{writer}"), &text) else { return };
            let number = |field: &str| body[field].as_u64().expect(field);
            let version = number("version");
            let generation = number("generation");
            if ack_sender.send(AcknowledgedWrite { writer, value, version, generation }).is_err() {
                return;
            }
        }
    })
}

/// Starts an agent and kills it during startup. To delay the kill slightly, this function first reads the
/// agent's state file `delay_reads` times.
fn kill_while_starting(dir: &Path, delay_reads: u64) {
    let mut command = tidings_command();
    command.args(["agent", "--name", "node", "--listen", "127.0.0.1:0", "--api", "127.0.0.1:0"]);
    let mut child =
        command.arg("--data-dir").arg(dir).stdout(Stdio::null()).spawn().expect("the binary runs");
    for _ in 0..delay_reads {
        // The file may not exist yet.
        let _ = fs::read(dir.join("state-0"));
    }
    child.kill().and_then(|()| child.wait()).expect("it is our child");
}

/// Returns the agent's generation, and the state of each writer's key.
fn read_recovered_state(agent: &Agent) -> (u64, Vec<KeyState>) {
    let state = &agent.get_json("/v1/kv?owner=@self")[0];
    let mut keys = vec![KeyState::default(); WRITER_COUNT];
    for entry in state["entries"].as_array().expect("entries") {
        let key = entry["key"].as_str().and_then(|key| key.strip_prefix("key-")).expect("a writer's key");
        let value = entry["value"].as_str().expect("text").trim_end().parse().expect("a number");
        keys[key.parse::<usize>().expect("a number")] =
            KeyState { value, version: entry["version"].as_u64().expect("a version") };
    }
    (state["generation"].as_u64().expect("a generation"), keys)
}

/// Checks rule S9 of PROTOCOL.md (a durable generation) by killing an agent 200 times, during writes or
/// during startup.
///
/// The agent must keep every acknowledged write, and must never reuse a generation, lower a key's version, or
/// give one version to two writes.
#[test]
fn repeated_kills_preserve_acknowledged_writes_and_unique_generations() {
    let dir = TempDir::new().expect("a directory");
    let path = dir.path().to_str().expect("a path in UTF-8");
    let mut rng = LinearCongruentialRng(69);
    let mut expected_keys = vec![KeyState::default(); WRITER_COUNT];
    let mut writes_by_version = BTreeMap::new();
    let mut latest_generation = 0;
    let mut acknowledged_count = 0;
    let mut recovered_in_flight = 0;
    for incarnation in 0..KILL_RESTART_CYCLES {
        if incarnation % 4 == 3 {
            kill_while_starting(dir.path(), rng.next_below(1_500));
        }
        let agent = Agent::start("node", &["--data-dir", path]);
        let (generation, recovered_keys) = read_recovered_state(&agent);
        assert!(
            generation > latest_generation,
            "life {incarnation}: generation {generation} after {latest_generation}"
        );
        latest_generation = generation;
        for (writer, (expected, recovered)) in expected_keys.iter().zip(&recovered_keys).enumerate() {
            // An unacknowledged write may have reached the disk, but each writer had at most one in flight.
            let is_next = recovered.value == expected.value + 1 && recovered.version > expected.version;
            let is_same = (recovered.value, recovered.version) == (expected.value, expected.version);
            assert!(
                is_same || is_next,
                "life {incarnation}: key-{writer} is {} after {}",
                recovered.value,
                expected.value
            );
            recovered_in_flight += u64::from(is_next);
        }
        expected_keys = recovered_keys;
        for write in write_until_killed(agent, &expected_keys, rng.next_below(12)) {
            acknowledged_count += 1;
            assert_eq!(write.generation, generation);
            let duplicate = writes_by_version.insert(write.version, (write.writer, write.value));
            assert_eq!(duplicate, None, "version {} was acknowledged twice", write.version);
            let key = &mut expected_keys[write.writer];
            assert!(write.version > key.version && write.value == key.value + 1);
            *key = KeyState { value: write.value, version: write.version };
        }
    }
    println!(
        "{acknowledged_count} writes acknowledged; {recovered_in_flight} more were found that were on their way"
    );
    assert!(acknowledged_count > KILL_RESTART_CYCLES && recovered_in_flight > 0);
}

/// Writes to the agent, and kills it after `ack_count` acknowledgements. Returns all writes that were
/// acknowledged before it died.
fn write_until_killed(agent: Agent, keys: &[KeyState], ack_count: u64) -> Vec<AcknowledgedWrite> {
    let (ack_sender, ack_receiver): (_, Receiver<AcknowledgedWrite>) = channel();
    let threads: Vec<_> = keys
        .iter()
        .enumerate()
        .map(|(writer, key)| spawn_writer(agent.api_address, writer, key.value + 1, ack_sender.clone()))
        .collect();
    drop(ack_sender);
    let mut acknowledged: Vec<_> =
        (0..ack_count).map(|_| ack_receiver.recv().expect("the agent takes writes")).collect();
    // Dropping the agent sends SIGKILL.
    drop(agent);
    for thread in threads {
        thread.join().expect("a writer ends with the agent");
    }
    acknowledged.extend(ack_receiver);
    acknowledged
}

/// With a file size limit of zero, the agent cannot save a new generation, so it must report an error instead
/// of starting.
#[test]
fn startup_fails_if_the_generation_cannot_be_saved() {
    let dir = TempDir::new().expect("a directory");
    let path = dir.path().to_str().expect("a path in UTF-8");
    let script = "trap '' XFSZ; ulimit -f 0; exec \"$0\" \"$@\"";
    let mut shell = isolated_command("sh");
    shell.args(["-c", script, env!("CARGO_BIN_EXE_tidings"), "agent", "--name", "node", "--data-dir", path]);
    shell.args(["--listen", "127.0.0.1:0", "--api", "127.0.0.1:0"]).env("TIDINGS_LOG", "off");
    let output: CommandOutput = shell.stdin(Stdio::null()).output().expect("there is a shell").into();
    output.assert_failed(1, &format!("cannot use the data directory {path}: "));
    output.assert_failed(
        1,
        "\nfix: free some space on the disk that holds the data directory, then start the node again\n",
    );
    assert_eq!(output.stdout, "", "it was never ready");
    let agent = Agent::start("node", &["--data-dir", path]);
    agent.run_cli_ok(&["set", "there is", "room"]);
}

/// While the running agent cannot save its state, writes fail and its status reports a disk problem. Once the
/// disk works again, writes succeed and the problem disappears.
#[test]
fn agent_reports_disk_failure_until_the_disk_recovers() {
    let dir = TempDir::new().expect("a directory");
    let agent = Agent::start("node", &["--data-dir", dir.path().to_str().expect("a path in UTF-8")]);
    agent.run_cli_ok(&["set", "color", "green"]);
    let files = ["state-0", "state-1", "journal"]
        .map(|file| (dir.path().join(file), dir.path().join(format!("{file}.kept"))));
    for (file, backup) in &files {
        // Writing to a directory fails, which simulates a full disk.
        fs::rename(file, backup).and_then(|()| fs::create_dir(file)).expect("the test owns the directory");
    }
    agent.run_cli(&["set", "color", "red"]).assert_failed(6, "cannot save the write to the data directory: ");
    agent.request("PUT", "/v1/kv/@self/color", b"red").assert_problem_json(507, "disk-failing");
    let table = agent.run_cli_ok(&["status"]);
    assert!(
        table.contains("  ! cannot save this node's state to the data directory (")
            && table.contains("\ndisk        failing (writes cannot be saved)\n"),
        "{table}"
    );
    assert_eq!(agent.run_cli_ok(&["get", "@self", "color"]), "green");
    for (file, backup) in &files {
        fs::remove_dir(file).and_then(|()| fs::rename(backup, file)).expect("the test owns the directory");
    }
    agent.poll_json_until("/v1/status", |status| status["disk"] == "well");
    agent.run_cli_ok(&["set", "color", "blue"]);
    assert!(agent.run_cli_ok(&["status"]).contains("\ndisk        healthy\n"));
}

#[test]
fn a_change_request_names_the_owners_failing_disk() {
    let dir = TempDir::new().unwrap();
    let owner = Agent::start("ann", &["--data-dir", dir.path().to_str().unwrap(), "--allow-requests", "*"]);
    let requester = Agent::start_with_seed("bob", &owner, &[]);
    requester.wait_for_live_members(2);
    for file in ["state-0", "state-1", "journal"].map(|name| dir.path().join(name)) {
        fs::remove_file(&file).and_then(|()| fs::create_dir(&file)).unwrap();
    }
    // The first request reveals the failure, and the second is refused at once.
    for path in ["/v1/kv/ann/lease?ttl=1h&wait=3s", "/v1/kv/ann/session?ephemeral=true&wait=1h"] {
        let response = requester.request("PUT", path, b"");
        response.assert_problem_json(507, "disk-failing");
        assert!(response.body.contains("its disk is full or failing"), "{}", response.body);
    }
}
