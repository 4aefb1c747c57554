//! An agent that a trial can stop and start again.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Result, ensure};
use rustix::process::Signal;

use crate::agent_client::{CONSUL_ADDRESS, DNS_ADDRESS};
use crate::child_processes::send_signal;
use crate::network_namespaces::Machine;

/// An agent with a data directory, for which SIGTERM means a planned restart. Its process ends with the trial's
/// PID namespace.
pub(super) struct Agent {
    pub(super) name: String,
    pub(super) machine: Machine,
    /// The directory with the agent's files.
    pub(super) dir: PathBuf,
    binary: PathBuf,
    advertised_ip: Ipv4Addr,
    seed: Option<Ipv4Addr>,
    process: Option<Child>,
}

impl Agent {
    /// Prepares the agent of `machine`, which other nodes reach at `address_of` it. The agent of the first
    /// machine has no seeds, and is the seed of all others.
    pub(super) fn new(
        binary: &Path,
        trial_dir: &Path,
        machine: Machine,
        address_of: fn(Machine) -> Ipv4Addr,
    ) -> Result<Self> {
        let name = format!("agent-{}", machine.0);
        let dir = trial_dir.join(&name);
        fs::create_dir_all(dir.join("consul.d"))?;
        fs::write(dir.join("tidings.toml"), "")?;
        let seed = (machine.0 > 0).then(|| address_of(Machine(0)));
        Ok(Self {
            name,
            machine,
            dir,
            binary: binary.to_owned(),
            advertised_ip: address_of(machine),
            seed,
            process: None,
        })
    }

    pub(super) fn start(&mut self) -> Result<()> {
        let mut command =
            self.command(&["agent", "--name", &self.name, "--dns", DNS_ADDRESS, "--consul", CONSUL_ADDRESS]);
        command.args([
            "--listen",
            &self.machine.address().to_string(),
            "--advertise",
            &self.advertised_ip.to_string(),
        ]);
        command.args(self.seed.iter().flat_map(|seed| ["--seed".to_owned(), seed.to_string()]));
        command.arg("--data-dir").arg(self.dir.join("data"));
        command.arg("--config").arg(self.dir.join("tidings.toml"));
        command.arg("--consul-config-dir").arg(self.dir.join("consul.d"));
        // Unlike a flag, an unknown variable does not keep an earlier release from starting.
        command.env("TIDINGS_LEAVE_ON_TERMINATE", "off");
        command.stderr(File::options().create(true).append(true).open(self.dir.join("log"))?);
        self.process = Some(self.machine.run_inside(|| Ok(command.spawn()?))?);
        Ok(())
    }

    /// Sends `signal` to the agent, and waits until it has exited.
    pub(super) fn stop(&mut self, signal: Signal) -> Result<()> {
        if let Some(mut process) = self.process.take() {
            send_signal(&process, signal);
            let status = process.wait()?;
            ensure!(status.success() || signal == Signal::KILL, "{} exited with {status}", self.name);
        }
        Ok(())
    }

    /// Runs `tidings wait` with `conditions` against this agent.
    pub(super) fn wait(&self, conditions: &[&str]) -> Result<()> {
        let mut command = self.command(&["wait"]);
        let status = self.machine.run_inside(|| Ok(command.args(conditions).status()?))?;
        ensure!(status.success(), "`tidings wait {}` failed on {}", conditions.join(" "), self.name);
        Ok(())
    }

    /// Returns a command that runs the agent's executable with `args`. Spawn it inside the agent's machine.
    pub(super) fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(args).stdin(Stdio::null()).stdout(Stdio::null());
        command
    }

    /// Returns the arguments of `tidings wait` that the manual gives for upgrades, as far as the executable has
    /// them.
    pub(super) fn upgrade_conditions(&self) -> Result<Vec<&'static str>> {
        let help = Command::new(&self.binary).args(["wait", "--help"]).output()?.stdout;
        let conditions = ["--ready", "--converged", "--own-instances"].into_iter();
        Ok(conditions.filter(|condition| String::from_utf8_lossy(&help).contains(condition)).collect())
    }
}
