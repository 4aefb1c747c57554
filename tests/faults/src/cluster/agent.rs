//! The launcher, through which the random fault test and all trials run a `tidings` executable.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::clients::agent_api::AgentClient;
use crate::cluster::network_namespaces::Machine;

/// Returns a command that runs the `tidings` executable `binary`. It inherits only `PATH`, because the
/// caller's `TIDINGS_` variables would change an agent's settings, or send a client to another agent.
pub(crate) fn tidings_command(binary: &Path) -> Command {
    let mut command = Command::new(binary);
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path))).stdin(Stdio::null());
    command
}

pub(crate) fn send_signal(child: &Child, signal: Signal) {
    // This only fails if the process has exited.
    let _ = kill_process(Pid::from_child(child), signal);
}

pub(crate) fn signal_all(agents: &[Agent], signal: Signal) {
    for agent in agents {
        agent.signal(signal);
    }
}

/// An agent that can be started and stopped repeatedly. Dropping it leaves its process running, until the
/// test's PID namespace ends.
pub(crate) struct Agent {
    pub(crate) name: String,
    pub(crate) binary: PathBuf,
    /// The variables that the agent and its client commands get.
    pub(crate) env: Vec<(&'static str, String)>,
    /// The file to which the agent appends its log. Without one, the log is discarded.
    pub(crate) log: Option<PathBuf>,
    pub(crate) started_at: Instant,
    /// A client that keeps its connection open. Use it inside the agent's machine.
    pub(crate) client: AgentClient,
    machine: Option<Machine>,
    flags: Vec<OsString>,
    process: Option<Child>,
}

impl Agent {
    /// Prepares an agent that runs on `machine`, and listens on its address.
    pub(crate) fn new(binary: &Path, name: String, machine: Machine) -> Self {
        Self { machine: Some(machine), ..Self::without_machine(binary, name, machine.address()) }
    }

    /// Prepares an agent that runs in the caller's network namespace, and listens on `ip`.
    pub(crate) fn without_machine(binary: &Path, name: String, ip: Ipv4Addr) -> Self {
        Self {
            flags: ["--name", &name, "--listen", &ip.to_string()].map(OsString::from).into(),
            name,
            binary: binary.to_owned(),
            env: Vec::new(),
            log: None,
            started_at: Instant::now(),
            client: AgentClient::for_polling(),
            machine: None,
            process: None,
        }
    }

    pub(crate) fn machine(&self) -> Machine {
        self.machine.expect("the agent has a machine")
    }

    /// Makes the agent listen on `ip` from its next start on.
    pub(crate) fn move_to(&mut self, ip: Ipv4Addr) {
        let position = self.flags.iter().position(|flag| flag == "--listen").expect("every agent has it");
        self.flags[position + 1] = ip.to_string().into();
    }

    pub(crate) fn add_flag(&mut self, flag: &str, value: impl AsRef<OsStr>) {
        self.add_args([flag.as_ref(), value.as_ref()]);
    }

    pub(crate) fn add_args(&mut self, args: impl IntoIterator<Item = impl Into<OsString>>) {
        self.flags.extend(args.into_iter().map(Into::into));
    }

    /// Starts the agent, and returns its process ID. It encrypts only if it has the flag `--key-file`, and uses a
    /// disk only if it has `--data-dir`.
    pub(crate) fn start(&mut self) -> Result<u32> {
        let has_flag = |name: &str| self.flags.iter().any(|flag| flag.to_string_lossy().starts_with(name));
        let mut extra_flags = Vec::new();
        if !has_flag("--key-file") {
            extra_flags.push("--encryption=off");
        }
        if !has_flag("--data-dir") {
            extra_flags.push("--data-dir=off");
        }
        let stderr = match &self.log {
            Some(path) => File::options().create(true).append(true).open(path)?.into(),
            None => Stdio::null(),
        };
        self.started_at = Instant::now();
        let child = self
            .run(&["agent"], |command| command.args(&self.flags).args(extra_flags).stderr(stderr).spawn())?;
        Ok(self.process.insert(child).id())
    }

    pub(crate) fn signal(&self, signal: Signal) {
        if let Some(process) = &self.process {
            send_signal(process, signal);
        }
    }

    /// Sends `signal` to the agent, and waits until it has exited.
    pub(crate) fn stop(&mut self, signal: Signal) -> Result<()> {
        if let Some(mut process) = self.process.take() {
            send_signal(&process, signal);
            let status = process.wait()?;
            ensure!(status.success() || signal == Signal::KILL, "{} exited with {status}", self.name);
        }
        Ok(())
    }

    pub(crate) fn is_running(&mut self) -> Result<bool> {
        let Some(process) = &mut self.process else { return Ok(false) };
        Ok(process.try_wait()?.is_none())
    }

    /// Runs `tidings wait` with `conditions` against this agent.
    pub(crate) fn wait(&self, conditions: &[&str]) -> Result<()> {
        let status = self.run(&["wait"], |command| command.args(conditions).status())?;
        ensure!(status.success(), "`tidings wait {}` failed on {}", conditions.join(" "), self.name);
        Ok(())
    }

    /// Runs the agent's executable with `args` in the agent's network namespace, and discards its stdout.
    /// `launch` starts the process, as [`Command::spawn`] and [`Command::output`] do.
    pub(crate) fn run<T: Send>(
        &self,
        args: &[&str],
        launch: impl FnOnce(&mut Command) -> std::io::Result<T> + Send,
    ) -> Result<T> {
        let mut command = tidings_command(&self.binary);
        command.args(args).envs(self.env.iter().cloned()).stdout(Stdio::null());
        let run = || launch(&mut command).with_context(|| format!("could not run {}", self.binary.display()));
        match self.machine {
            Some(machine) => machine.run_inside(run),
            None => run(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A test cannot safely set a variable, so those that Cargo sets stand in for the caller's `TIDINGS_` ones.
    #[test]
    fn a_launched_process_inherits_no_variable_but_path() {
        let mut agent = Agent::without_machine(Path::new("env"), "a".to_owned(), Ipv4Addr::LOCALHOST);
        agent.env.push(("TIDINGS_API", "own".to_owned()));
        let output = agent.run(&[], |command| command.stdout(Stdio::piped()).output()).unwrap();
        let variables = String::from_utf8_lossy(&output.stdout);
        let mut names: Vec<_> = variables.lines().filter_map(|line| Some(line.split_once('=')?.0)).collect();
        names.sort_unstable();
        assert_eq!(names, ["PATH", "TIDINGS_API"]);
    }
}
