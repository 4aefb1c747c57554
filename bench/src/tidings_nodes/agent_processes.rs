//! Starts real agents on loopback, as processes of the release binary, and measures their CPU time through
//! `/proc`.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;

/// The path of the `tidings` binary that `cargo build --release` produces in the main workspace.
const AGENT_BINARY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/release/tidings");

/// The agent processes of one cluster. Dropping this value kills them.
#[derive(Debug, Default)]
pub(crate) struct AgentCluster(Vec<Child>);

/// Generates an encryption key, and returns it as a line of a key file.
pub(crate) fn generate_encryption_key() -> io::Result<String> {
    let output = run_to_success(tidings_command().args(["keyring", "generate"]))?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

impl AgentCluster {
    /// Starts `count` agents with default settings on ephemeral ports, and waits until they all know each
    /// other. The agents encrypt their traffic if `key` is given.
    pub(crate) fn start(cluster_name: &str, count: usize, key: Option<&str>) -> io::Result<Self> {
        let mut agents = Self::default();
        let mut seed_address: Option<String> = None;
        let mut api_addresses = Vec::new();
        for number in 0..count {
            let mut command = tidings_command();
            command.args(["agent", "--cluster", cluster_name, "--name", &format!("{cluster_name}-{number}")]);
            command.args(["--listen", "127.0.0.1:0", "--api", "127.0.0.1:0"]);
            if let Some(seed_address) = &seed_address {
                command.args(["--seed", seed_address]);
            }
            if key.is_some() {
                // Passing the key on stdin leaves no file to clean up.
                command.args(["--key-file", "/dev/stdin"]);
            }
            let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
            agents.0.push(child);
            let ready_line = wait_until_ready(&mut agents.0[number], key.unwrap_or_default())?;
            let address = |field: &str| ready_line[field].as_str().unwrap_or_default().to_owned();
            seed_address.get_or_insert_with(|| address("gossip"));
            api_addresses.push(address("api"));
        }
        for api_address in &api_addresses {
            run_to_success(tidings_command().args([
                "wait",
                "--members",
                &count.to_string(),
                "--api",
                api_address,
            ]))?;
        }
        Ok(agents)
    }

    /// Returns the total CPU time that all threads of all agents have used so far.
    pub(crate) fn cpu_time(&self) -> io::Result<Duration> {
        let mut nanos = 0;
        for agent in &self.0 {
            for thread in fs::read_dir(format!("/proc/{}/task", agent.id()))? {
                nanos += thread_cpu_nanos(&thread?.path())?;
            }
        }
        Ok(Duration::from_nanos(nanos))
    }
}

impl Drop for AgentCluster {
    fn drop(&mut self) {
        for agent in &mut self.0 {
            // The agent may have exited already.
            let _ = agent.kill();
            let _ = agent.wait();
        }
    }
}

/// Writes `key` to the agent's stdin, and returns the JSON line that the agent prints when it is ready.
fn wait_until_ready(agent: &mut Child, key: &str) -> io::Result<Value> {
    let mut stdin = agent.stdin.take().expect("stdin is piped");
    let stdout = agent.stdout.as_mut().expect("stdout is piped");
    stdin.write_all(key.as_bytes())?;
    drop(stdin);
    let mut line = String::new();
    BufReader::new(stdout).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

/// Returns the CPU time in nanoseconds of the thread whose `/proc` directory is `thread_dir`.
fn thread_cpu_nanos(thread_dir: &Path) -> io::Result<u64> {
    let schedstat = fs::read_to_string(thread_dir.join("schedstat"))?;
    let cpu_nanos = schedstat.split_whitespace().next().and_then(|nanos| nanos.parse().ok());
    cpu_nanos.ok_or_else(|| io::Error::other(format!("cannot find the CPU time in {schedstat:?}")))
}

/// Returns a command that runs the `tidings` binary without any inherited `TIDINGS_` variables.
fn tidings_command() -> Command {
    let mut command = Command::new(AGENT_BINARY);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("TIDINGS_")) {
        command.env_remove(name);
    }
    command
}

/// Runs `command` and returns its output. Fails with the command's stderr if it exits unsuccessfully.
fn run_to_success(command: &mut Command) -> io::Result<Output> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(output);
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned()))
}
