//! Sets up the cluster of one trial: up to four seeds, and the observer, on which times are measured.

use std::fs::File;
use std::path::Path;

use anyhow::{Result, ensure};

use super::{MeasureArgs, Trial};
use crate::cluster::agent::Agent;
use crate::cluster::network_namespaces::{self, Machine};
use crate::test_run::sleep_secs;
use crate::trials::agent::{MEASUREMENT_TIMEOUT_SECS, secs_until, wait_for};

pub(super) const OBSERVER_MACHINE: Machine = Machine(4);
/// The last key that each seed writes. Updates arrive in order, so a node that has this key has the others.
const FINAL_KEY: &str = "final";

/// What the seeds hold when the observer joins.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SeedState {
    /// Four seeds own 100 kB each.
    SmallOwners,
    /// One of three seeds owns 3 MB.
    LargeOwner,
    /// Like `LargeOwner`, but the owner has collected a tombstone, so a joiner needs a reset.
    LargeReset,
}

pub(super) struct Cluster<'a> {
    args: &'a MeasureArgs,
    trial: &'a Trial,
}

impl<'a> Cluster<'a> {
    pub(super) fn create(args: &'a MeasureArgs, trial: &'a Trial) -> Result<Self> {
        network_namespaces::create_namespaces(OBSERVER_MACHINE.0 + 1)?;
        Ok(Self { args, trial })
    }

    pub(super) fn run_index(&self) -> usize {
        self.trial.run_index.into()
    }

    /// Starts `count` agents with `flags`, and waits until they are ready.
    pub(super) fn start_seeds(&self, count: u8, flags: &[&str]) -> Result<Vec<Agent>> {
        let binary = self.args.previous.as_ref().unwrap_or(&self.args.binary);
        let mut seeds = Vec::new();
        for index in 0..count {
            let seed = self.start_agent(&format!("seed{index}"), Machine(index), binary, &seeds, flags)?;
            wait_for("a seed to become ready", || seed.is_ready())?;
            seeds.push(seed);
        }
        Ok(seeds)
    }

    pub(super) fn start_seeds_with(&self, state: SeedState) -> Result<Vec<Agent>> {
        let seeds = match state {
            SeedState::SmallOwners => self.start_seeds(4, &[])?,
            SeedState::LargeOwner => self.start_seeds(3, &[])?,
            SeedState::LargeReset => self.start_seeds(3, &["--grace", "1s"])?,
        };
        if state == SeedState::SmallOwners {
            for seed in &seeds {
                seed.write_ballast(20, 5_000)?;
            }
        } else {
            seeds[0].write_ballast(50, 60_000)?;
        }
        if state == SeedState::LargeReset {
            seeds[0].send("PUT", "/v1/kv/@self/deleted", "")?;
            seeds[0].send("DELETE", "/v1/kv/@self/deleted", "")?;
            sleep_secs(3.0);
        }
        self.settle(&seeds)?;
        Ok(seeds)
    }

    /// Waits until all seeds have each other's writes, and their rumors have died down.
    pub(super) fn settle(&self, seeds: &[Agent]) -> Result<()> {
        for owner in seeds {
            owner.send("PUT", &format!("/v1/kv/@self/{FINAL_KEY}"), "")?;
        }
        wait_for("the seeds to converge", || seeds.iter().all(|seed| has_state_of(seed, seeds)))?;
        // Each run continues at another point of the gossip interval.
        sleep_secs(2.0 + f64::from(self.trial.run_index) / f64::from(self.args.runs));
        Ok(())
    }

    pub(super) fn start_observer(&self, seeds: &[Agent]) -> Result<Agent> {
        let flags = ["--ready-alone-after", "never"];
        self.start_agent("observer", OBSERVER_MACHINE, &self.args.binary, seeds, &flags)
    }

    fn start_agent(
        &self,
        role: &str,
        machine: Machine,
        binary: &Path,
        seeds: &[Agent],
        flags: &[&str],
    ) -> Result<Agent> {
        let binary = self.args.baseline.as_deref().filter(|_| self.trial.is_baseline).unwrap_or(binary);
        // Names determine the order of the ring along which rumors travel, so each run has its own.
        let mut agent = Agent::new(binary, format!("{role}-{}", self.trial.run_index), machine);
        for seed in seeds {
            agent.add_flag("--seed", seed.machine().address().to_string());
        }
        agent.add_args(flags);
        agent.add_args(&self.args.agent_arg);
        // The log of an observer that is started again covers only the measured attempt.
        File::create(agent.log.insert(self.trial.log_dir.join(format!("{role}.log"))))?;
        agent.start()?;
        Ok(agent)
    }
}

/// Returns the seconds from the start of `joiner` until it is ready, or `None` after a timeout. Fails if the
/// joiner becomes ready without the state of the settled `seeds`.
pub(super) fn join_secs(joiner: &Agent, seeds: &[Agent]) -> Result<Option<f64>> {
    let secs = secs_until(joiner.started_at, MEASUREMENT_TIMEOUT_SECS, || joiner.is_ready());
    ensure!(secs.is_none() || has_state_of(joiner, seeds), "the joiner is ready without the seeds' state");
    Ok(secs)
}

fn has_state_of(agent: &Agent, owners: &[Agent]) -> bool {
    owners.iter().all(|owner| agent.has_key(owner, FINAL_KEY))
}
