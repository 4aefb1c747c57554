//! Sets up the cluster of one trial: the owners of large state, and their peers.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use fastrand::Rng;

use super::{TransferArgs, Trial};
use crate::clients::agent_api::{AgentClient, HTTP_ADDRESS};
use crate::clients::ballast::incompressible_text;
use crate::cluster::agent::Agent;
use crate::cluster::network_namespaces::{Machine, create_namespaces};
use crate::results::run_history::RequestOutcome;
use crate::test_run::{run_in_parallel, sleep_secs};
use crate::trials::agent::{secs_until, wait_for, while_cut_off};
use crate::trials::summary::{Goal, Sample};

/// The machine that stays free for a node that joins later.
pub(super) const JOINER_MACHINE: Machine = Machine(0);
const FIRST_PEER_MACHINE: Machine = Machine(1);
/// The parent of the owners' data directories. It is on the private tmpfs that [`create_namespaces`] mounts, so
/// that parallel trials do not wait for the disk.
const DATA_ROOT: &str = "/run/netns/data";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Owner,
    Peer,
}

pub(super) struct Cluster<'a> {
    pub(super) args: &'a TransferArgs,
    pub(super) trial: &'a Trial,
}

impl Cluster<'_> {
    /// Creates the network, and returns the owners and their peers once all are ready.
    pub(super) fn start<const OWNERS: usize>(&self, peer_count: u8) -> Result<([Agent; OWNERS], Vec<Agent>)> {
        let first_owner = FIRST_PEER_MACHINE.0 + peer_count;
        let machine_count = first_owner + u8::try_from(OWNERS)?;
        create_namespaces(machine_count)?;
        let mut agents = Vec::new();
        for index in FIRST_PEER_MACHINE.0..machine_count {
            let role = if index < first_owner { Role::Peer } else { Role::Owner };
            let agent = self.start_agent(role, Machine(index), agents.first())?;
            wait_for("an agent to become ready", || agent.is_ready())?;
            agents.push(agent);
        }
        let owners = agents.split_off(peer_count.into()).try_into().ok().context("an owner is missing")?;
        Ok((owners, agents))
    }

    pub(super) fn start_joiner<'a>(&self, seeds: impl IntoIterator<Item = &'a Agent>) -> Result<Agent> {
        self.start_agent(Role::Peer, JOINER_MACHINE, seeds)
    }

    fn start_agent<'a>(
        &self,
        role: Role,
        machine: Machine,
        seeds: impl IntoIterator<Item = &'a Agent>,
    ) -> Result<Agent> {
        let is_previous = match self.trial.run_index % 3 {
            0 => role == Role::Owner,
            1 => role == Role::Peer,
            _ => role == Role::Peer && machine.0.is_multiple_of(2),
        };
        let binary = self.args.previous.as_ref().filter(|_| is_previous).unwrap_or(&self.args.binary);
        let prefix = if role == Role::Owner { "owner" } else { "peer" };
        // Names determine the order of the ring along which rumors travel, so each run has its own.
        let mut agent =
            Agent::new(binary, format!("{prefix}{}-{}", machine.0, self.trial.run_index), machine);
        for seed in seeds {
            agent.add_flag("--seed", seed.machine().address().to_string());
        }
        if role == Role::Owner {
            agent.add_flag("--data-dir", format!("{DATA_ROOT}/{}", agent.name));
            agent.add_flag("--leave-on-interrupt", "off");
        }
        agent.add_args(&self.args.agent_arg);
        agent.log = Some(self.trial.log_dir.join(format!("{}.log", agent.name)));
        agent.start()?;
        Ok(agent)
    }

    /// Waits until `peers` have all writes of `owner`, and the rumors have died down. Returns a key that marks
    /// that state.
    pub(super) fn settle(&self, owner: &Agent, peers: &[Agent]) -> Result<String> {
        let marker = write_marker(owner, 0)?;
        for peer in peers {
            wait_for("the cluster to converge", || peer.has_key(owner, &marker))?;
        }
        // Each run continues at another point of the gossip interval.
        sleep_secs(5.0 + f64::from(self.trial.run_index) / f64::from(self.args.runs));
        Ok(marker)
    }

    /// Returns the seconds from `start` until `condition` has held for each of `agents`, or `None` at the time
    /// limit. Only one agent is polled at a time, which keeps large clusters cheap.
    pub(super) fn secs_until_all<'a>(
        &self,
        start: Instant,
        agents: impl IntoIterator<Item = &'a Agent>,
        mut condition: impl FnMut(&Agent) -> bool,
    ) -> Option<f64> {
        for agent in agents {
            secs_until(start, self.args.time_limit.as_secs_f64(), || condition(agent))?;
        }
        Some(start.elapsed().as_secs_f64())
    }
}

/// Writes a new key, and returns its name. Updates arrive in order, so a node that has this key has the owner's
/// earlier writes too.
pub(super) fn write_marker(owner: &Agent, value_bytes: usize) -> Result<String> {
    let key = format!("marker/{}", fastrand::u64(..));
    write_value(owner, &key, value_bytes)?;
    Ok(key)
}

pub(super) fn write_value(owner: &Agent, key: &str, value_bytes: usize) -> Result<()> {
    owner.send("PUT", &format!("/v1/kv/@self/{key}"), &incompressible_text(value_bytes, &mut Rng::new()))
}

/// Writes many keys as fast as possible. The owner is cut off meanwhile, so that its peers neither keep up nor
/// trigger its flow control.
pub(super) fn write_backlog(owner: &Agent, key_count: usize, value_bytes: usize) -> Result<()> {
    const CONNECTIONS: usize = 16;
    let write_share = |first_index| {
        owner.machine().enter_namespace()?;
        let client = AgentClient::for_polling();
        for index in (first_index..key_count).step_by(CONNECTIONS) {
            let path = format!("/v1/kv/@self/backlog/{index}");
            let value = incompressible_text(value_bytes, &mut Rng::new());
            wait_for("the owner to accept a write", || {
                client.send_request("PUT", HTTP_ADDRESS, &path, &value) == RequestOutcome::Acknowledged
            })?;
        }
        Ok(())
    };
    while_cut_off(owner.machine(), || {
        run_in_parallel((0..CONNECTIONS).map(|index| move || write_share(index)))
    })?
    .map(drop)
}

/// Runs `measure`, while another thread calls `action` at the end of every `period`.
pub(super) fn while_repeating<T>(
    period: Duration,
    mut action: impl FnMut() -> Result<()> + Send,
    measure: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let (stop_sender, stop_receiver) = mpsc::channel::<()>();
    thread::scope(|scope| {
        let repeater = scope.spawn(move || {
            let mut due_at = Instant::now() + period;
            while stop_receiver.recv_timeout(due_at.saturating_duration_since(Instant::now()))
                == Err(RecvTimeoutError::Timeout)
            {
                action()?;
                due_at += period;
            }
            Ok(())
        });
        let result = measure();
        drop(stop_sender);
        repeater.join().expect("a panic ends the process").and(result)
    })
}

/// Returns the traffic on the link of `agent` since its counter was at `bytes_before`.
pub(super) fn traffic_since(agent: &Agent, bytes_before: u64) -> Result<Sample> {
    let bytes = agent.machine().traffic_bytes()? - bytes_before;
    Ok(Sample::new("traffic on the slow link", Some(bytes as f64 / 1e6), "MB", Goal::None))
}
