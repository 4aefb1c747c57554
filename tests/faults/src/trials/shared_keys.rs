//! The third part of the fault test: shared keys outlive their writers, their disks and whole clusters.
//!
//! Clients write and read at every machine throughout. The steps come in a random order, some with packet loss.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context as _, Result, ensure};
use fastrand::Rng;
use rustix::process::Signal;
use serde_json::Value;

use super::agent::wait_for;
use crate::clients::shared_ledger::{SharedLedger, has_shared_keys};
use crate::cluster::agent::{Agent, signal_all};
use crate::cluster::network_namespaces::{Machine, create_namespaces, with_packets_dropped};
use crate::results::finding_class::FindingClass;
use crate::test_run::sleep_secs;

const AGENT_COUNT: u8 = 5;
/// A replacement needs one spare machine.
const MACHINE_COUNT: u8 = AGENT_COUNT + 1;

type Step = fn(&mut Cluster) -> Result<()>;

struct Cluster {
    binary: PathBuf,
    previous: Option<PathBuf>,
    output_dir: PathBuf,
    agents: Vec<Agent>,
    spare: Machine,
    started_count: usize,
    ledger: &'static SharedLedger,
    rng: Rng,
}

pub(crate) fn run(binary: &Path, previous: Option<&Path>, seed: u64, output_dir: &Path) -> Result<ExitCode> {
    create_namespaces(MACHINE_COUNT)?;
    let mut cluster = Cluster {
        binary: binary.to_owned(),
        previous: previous.map(Path::to_owned),
        output_dir: output_dir.to_owned(),
        agents: Vec::new(),
        spare: Machine(AGENT_COUNT),
        started_count: 0,
        ledger: Box::leak(Box::default()),
        rng: Rng::with_seed(seed),
    };
    for index in 0..AGENT_COUNT {
        let agent = cluster.start_agent(Machine(index), true)?;
        cluster.agents.push(agent);
    }
    cluster.agents[0].wait(&["--members", &AGENT_COUNT.to_string()])?;
    if !has_shared_keys(&Machine(0)) {
        println!("seed {seed}, shared keys: skipped, because this release has none");
        return Ok(ExitCode::SUCCESS);
    }
    for index in 0..MACHINE_COUNT {
        cluster.ledger.start_clients(Machine(index), 0.5, cluster.rng.fork());
    }
    for _ in 0..30 {
        cluster.write_until_confirmed(0)?;
    }
    let mut steps: Vec<(&str, Step)> = vec![
        ("a writer is killed and removed", Cluster::remove_writer),
        ("all agents are killed, and one loses its data directory", Cluster::kill_all),
        ("both sides of a partition write", Cluster::partition),
        ("an agent returns from an old backup", Cluster::restore_backup),
        ("an agent's clock is five hours ahead", Cluster::skew_clock),
    ];
    if previous.is_some() {
        steps.push(("all agents are downgraded, and upgraded again", Cluster::downgrade));
    }
    cluster.rng.shuffle(&mut steps);
    steps.push(("all agents are replaced three times, without data directories", Cluster::replace_all));
    for (description, step) in steps {
        cluster.settle()?;
        cluster.rng.shuffle(&mut cluster.agents);
        let loss_percent = cluster.rng.u32(..20).saturating_sub(10);
        println!("{description}, while {loss_percent}% of packets are lost");
        with_packets_dropped(0, &[format!("numgen random mod 100 < {loss_percent}")], || {
            step(&mut cluster)
        })??;
    }
    cluster.settle()?;
    Ok(super::exit_code(cluster.ledger.report(&format!("seed {seed}, shared keys through losses of nodes"))))
}

impl Cluster {
    fn start_agent(&mut self, machine: Machine, has_disk: bool) -> Result<Agent> {
        self.started_count += 1;
        let mut agent = Agent::new(&self.binary, format!("agent-{}", self.started_count), machine);
        agent.log = Some(self.output_dir.join(format!("{}.log", agent.name)));
        // A new store waits for all its seeds, and only the diskless replacements use the spare machine.
        for index in 0..if has_disk { AGENT_COUNT } else { MACHINE_COUNT } {
            agent.add_flag("--seed", Machine(index).address().to_string());
        }
        if has_disk {
            agent.add_flag("--data-dir", self.output_dir.join(&agent.name));
        }
        agent.start()?;
        Ok(agent)
    }

    fn settle(&mut self) -> Result<()> {
        self.write_until_confirmed(0)?;
        self.ledger.settle(self.agents.iter().map(Agent::machine));
        // An agent shows a peer's write just before it has saved it.
        sleep_secs(0.5);
        Ok(())
    }

    fn write_until_confirmed(&mut self, index: usize) -> Result<()> {
        let machine = self.agents[index].machine();
        machine.run_inside(|| wait_for("a confirmed write", || self.ledger.write(&mut self.rng)))
    }

    fn remove_writer(&mut self) -> Result<()> {
        self.write_until_confirmed(0)?;
        self.agents[0].stop(Signal::KILL)?;
        self.agents[1].send("DELETE", &format!("/v1/members/{}", self.agents[0].name), "")?;
        self.agents[0] = self.start_agent(self.agents[0].machine(), true)?;
        Ok(())
    }

    fn kill_all(&mut self) -> Result<()> {
        self.write_until_confirmed(0)?;
        signal_all(&self.agents, Signal::KILL);
        self.agents.iter_mut().try_for_each(|agent| agent.stop(Signal::KILL))?;
        fs::remove_dir_all(self.output_dir.join(&self.agents[0].name))?;
        self.rng.shuffle(&mut self.agents);
        for agent in &mut self.agents {
            agent.start()?;
            sleep_secs(self.rng.f64());
        }
        Ok(())
    }

    fn partition(&mut self) -> Result<()> {
        let side = format!("{{ port{}, port{} }}", self.agents[0].machine().0, self.agents[1].machine().0);
        let rules =
            [format!("iifname {side} oifname != {side}"), format!("iifname != {side} oifname {side}")];
        with_packets_dropped(1, &rules, || {
            (0..self.agents.len()).try_for_each(|index| self.write_until_confirmed(index))
        })?
    }

    fn restore_backup(&mut self) -> Result<()> {
        let data_dir = self.output_dir.join(&self.agents[0].name);
        let backup = self.output_dir.join("backup");
        self.agents[0].stop(Signal::TERM)?;
        ensure!(
            Command::new("cp").arg("-r").args([&data_dir, &backup]).status()?.success(),
            "could not make a backup"
        );
        self.agents[0].start()?;
        for _ in 0..20 {
            self.write_until_confirmed(0)?;
        }
        self.settle()?;
        self.agents[0].stop(Signal::KILL)?;
        fs::remove_dir_all(&data_dir)?;
        fs::rename(backup, data_dir)?;
        self.agents[0].start().map(drop)
    }

    /// The clock stays ahead for the rest of the agent's life.
    fn skew_clock(&mut self) -> Result<()> {
        const PATH: &str = "/v1/shared/clock";
        let output = Command::new("faketime").args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]).output();
        let library = String::from_utf8(output.context("could not run faketime; install it")?.stdout)?;
        self.agents[0].stop(Signal::TERM)?;
        let env =
            [("LD_PRELOAD", library.trim()), ("FAKETIME", "+5h"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")];
        self.agents[0].env = env.map(|(name, value)| (name, value.to_owned())).into();
        self.agents[0].start()?;
        let mut times = Vec::new();
        for writer in &self.agents[..2] {
            writer.send("PUT", PATH, &writer.name)?;
            let has_write = |agent: &Agent| agent.get(PATH).is_ok_and(|entry| entry["value"] == *writer.name);
            if wait_for("the write", || self.agents.iter().all(has_write)).is_err() {
                self.ledger.add_violation(
                    FindingClass::Wrong,
                    &format!("the write at {} lost to an earlier one", writer.name),
                );
                return Ok(());
            }
            times.push(writer.get(PATH)?["written_at"].take());
        }
        ensure!(!times.iter().map(Value::as_str).is_sorted(), "faketime had no effect on the agent");
        Ok(())
    }

    fn downgrade(&mut self) -> Result<()> {
        for binary in self.previous.iter().chain([&self.binary]) {
            for agent in &mut self.agents {
                agent.stop(Signal::TERM)?;
                agent.binary.clone_from(binary);
                agent.start()?;
                agent.wait(&["--ready"])?;
            }
        }
        Ok(())
    }

    fn replace_all(&mut self) -> Result<()> {
        for _ in 0..3 * AGENT_COUNT {
            let agent = self.start_agent(self.spare, false)?;
            agent.wait(&["--shared"])?;
            self.agents.push(agent);
            self.write_until_confirmed(0)?;
            let mut old_agent = self.agents.remove(0);
            old_agent.stop(Signal::TERM)?;
            self.spare = old_agent.machine();
        }
        Ok(())
    }
}
