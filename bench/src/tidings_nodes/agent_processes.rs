//! Starts real agents on loopback.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use serde::Deserialize;
use tempfile::TempDir;

use crate::process_usage::ProcessUsage;

/// The agent processes of one cluster. Dropping this value kills them and deletes their data directories.
#[derive(Debug, Default)]
pub(crate) struct AgentCluster {
    processes: Vec<Child>,
    agents: Vec<ReadyAgent>,
    data_dirs: BTreeMap<usize, TempDir>,
}

/// The ways in which the agents of a cluster differ from the default settings.
#[derive(Debug, Default)]
pub(crate) struct AgentOptions<'a> {
    /// The key with which the agents encrypt their traffic.
    pub(crate) key: Option<&'a str>,
    /// Whether each agent gets a temporary data directory, instead of keeping its data in memory.
    pub(crate) has_data_dir: bool,
    /// Further flags for `tidings agent`.
    pub(crate) flags: &'a [&'a str],
}

/// The name and addresses that an agent prints when it is ready.
#[derive(Debug, Deserialize)]
pub(crate) struct ReadyAgent {
    pub(crate) name: String,
    gossip: String,
    pub(crate) api: SocketAddr,
    pub(crate) consul: Option<SocketAddr>,
}

/// Generates an encryption key, and returns it as a line of a key file.
pub(crate) fn generate_encryption_key(program: &Path) -> io::Result<String> {
    let output = run_to_success(tidings_command(program).args(["keyring", "generate"]))?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

impl AgentCluster {
    /// Starts `count` agents of the executable `program` on ephemeral ports, and waits until they all know
    /// each other.
    pub(crate) fn start(
        program: &Path,
        cluster_name: &str,
        count: usize,
        options: &AgentOptions<'_>,
    ) -> io::Result<Self> {
        let mut cluster = Self::default();
        for _ in 0..count {
            cluster.add_agent(program, cluster_name, options)?;
        }
        for agent in &cluster.agents {
            run_to_success(tidings_command(program).args([
                "wait",
                "--members",
                &count.to_string(),
                "--api",
                &agent.api.to_string(),
            ]))?;
        }
        Ok(cluster)
    }

    /// Starts one more agent, and returns its index. The agent may not have joined the others yet.
    pub(crate) fn add_agent(
        &mut self,
        program: &Path,
        cluster_name: &str,
        options: &AgentOptions<'_>,
    ) -> io::Result<usize> {
        let number = self.processes.len();
        if options.has_data_dir {
            self.data_dirs.insert(number, TempDir::with_prefix("tidings-bench-")?);
        }
        self.processes.push(self.spawn(number, program, cluster_name, options)?);
        self.agents.push(wait_until_ready(&mut self.processes[number], options)?);
        Ok(number)
    }

    /// Starts the [killed](Self::kill) agent at `index` again, with its data directory and new ports.
    pub(crate) fn restart(
        &mut self,
        index: usize,
        program: &Path,
        cluster_name: &str,
        options: &AgentOptions<'_>,
    ) -> io::Result<()> {
        self.processes[index].wait()?;
        self.processes[index] = self.spawn(index, program, cluster_name, options)?;
        self.agents[index] = wait_until_ready(&mut self.processes[index], options)?;
        Ok(())
    }

    fn spawn(
        &self,
        number: usize,
        program: &Path,
        cluster_name: &str,
        options: &AgentOptions<'_>,
    ) -> io::Result<Child> {
        let mut command = tidings_command(program);
        command.args(["agent", "--cluster", cluster_name, "--name", &format!("{cluster_name}-{number}")]);
        command.args(["--listen", "127.0.0.1:0", "--api", "127.0.0.1:0"]);
        command.args(options.flags);
        if let Some(seed) = self.agents.first() {
            command.args(["--seed", &seed.gossip]);
        }
        if let Some(data_dir) = self.data_dirs.get(&number) {
            command.arg("--data-dir").arg(data_dir.path());
        } else {
            command.args(["--data-dir", "off"]);
        }
        if options.key.is_some() {
            // Passing the key on stdin leaves no file to clean up.
            command.args(["--key-file", "/dev/stdin"]);
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()
    }

    /// Returns the resource usage of the agent at `index`.
    pub(crate) fn usage(&self, index: usize) -> ProcessUsage {
        ProcessUsage::of(&self.processes[index])
    }

    /// Returns the agents in the order in which they started.
    pub(crate) fn agents(&self) -> &[ReadyAgent] {
        &self.agents
    }

    /// Sends SIGKILL to the agent at `index`.
    pub(crate) fn kill(&mut self, index: usize) -> io::Result<()> {
        self.processes[index].kill()
    }

    /// Returns the total CPU time that all threads of all agents have used so far.
    pub(crate) fn cpu_time(&self) -> io::Result<Duration> {
        self.processes.iter().map(|agent| ProcessUsage::of(agent).cpu_time()).sum()
    }
}

impl Drop for AgentCluster {
    fn drop(&mut self) {
        for agent in &mut self.processes {
            // The agent may have exited already.
            let _ = agent.kill();
            let _ = agent.wait();
        }
    }
}

/// Writes any encryption key to the agent's stdin, and parses the line that the agent prints when it is ready.
fn wait_until_ready(agent: &mut Child, options: &AgentOptions<'_>) -> io::Result<ReadyAgent> {
    let mut stdin = agent.stdin.take().expect("stdin is piped");
    let stdout = agent.stdout.as_mut().expect("stdout is piped");
    stdin.write_all(options.key.unwrap_or_default().as_bytes())?;
    drop(stdin);
    let mut line = String::new();
    if BufReader::new(stdout).read_line(&mut line)? == 0 {
        let status = agent.wait()?;
        return Err(io::Error::other(format!(
            "an agent with the flags {:?} did not start ({status})",
            options.flags
        )));
    }
    Ok(serde_json::from_str(&line)?)
}

/// Returns a command that runs the `tidings` binary without any inherited `TIDINGS_` variables.
fn tidings_command(program: &Path) -> Command {
    let mut command = Command::new(program);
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
