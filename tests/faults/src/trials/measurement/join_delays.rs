//! How long a node takes to join if some of its seeds are behind bad links.

use anyhow::{Result, bail};
use rustix::process::Signal;

use super::cluster::{Cluster, OBSERVER_MACHINE, SeedState, join_secs};
use crate::cluster::agent::{Agent, signal_all};
use crate::cluster::network_namespaces::with_packets_dropped;
use crate::test_run::sleep_secs;
use crate::trials::agent::secs_until;
use crate::trials::summary::{Goal, Sample};

/// The longest time for which the good seeds are held back, in seconds.
const MAX_HEAD_START_SECS: f64 = 0.4;
/// A joiner picks its first seeds at random, and is started again if none of them is bad.
const MAX_JOINER_STARTS: u32 = 30;

pub(super) fn slow_seed(cluster: &Cluster<'_>, state: SeedState) -> Result<Vec<Sample>> {
    let mut seeds = cluster.start_seeds_with(state)?;
    // The slow seed is the owner of the state in every third run.
    seeds.rotate_left(cluster.run_index() % 3);
    seeds[0].machine().limit_bandwidth(Some(128))?;
    time_join(cluster, &seeds, 1, Goal::Worst(10.0))
}

pub(super) fn low_mtu_seeds(cluster: &Cluster<'_>) -> Result<Vec<Sample>> {
    let mut seeds = cluster.start_seeds_with(SeedState::SmallOwners)?;
    seeds.rotate_left(cluster.run_index() % 4);
    let good_address = seeds[3].machine().address();
    let rule =
        format!("ip saddr != {good_address} ip daddr {} meta length > 1300", OBSERVER_MACHINE.address());
    with_packets_dropped(0, &[rule], || time_join(cluster, &seeds, 3, Goal::Worst(5.0)))?
}

/// Times a join through `seeds`, of which the first `bad_count` are behind bad links.
///
/// In four of five runs, the good seeds are paused until a bad one has answered, as if they were further away.
/// The pauses count towards the measured time.
fn time_join(cluster: &Cluster<'_>, seeds: &[Agent], bad_count: usize, goal: Goal) -> Result<Vec<Sample>> {
    if cluster.run_index() % 5 == 4 {
        return Ok(vec![Sample::new("ready", join_secs(&cluster.start_observer(seeds)?, seeds)?, "s", goal)]);
    }
    let (bad_seeds, good_seeds) = seeds.split_at(bad_count);
    for _ in 0..MAX_JOINER_STARTS {
        // A joiner gossips once all seeds have said that its name is free, so the bad ones must say it last.
        signal_all(bad_seeds, Signal::STOP);
        let mut joiner = cluster.start_observer(seeds)?;
        sleep_secs(0.15);
        signal_all(good_seeds, Signal::STOP);
        signal_all(bad_seeds, Signal::CONT);
        let answered_after = secs_until(joiner.started_at, MAX_HEAD_START_SECS, || has_answer(&joiner));
        if answered_after.is_some() {
            // The first answer only validates the joiner's address. The next exchange starts the fetch.
            sleep_secs(0.05);
            signal_all(good_seeds, Signal::CONT);
            return Ok(vec![
                Sample::new("ready", join_secs(&joiner, seeds)?, "s", goal),
                Sample::new("a bad seed answers first", answered_after, "s", Goal::None),
            ]);
        }
        joiner.stop(Signal::KILL)?;
        signal_all(good_seeds, Signal::CONT);
        sleep_secs(0.5);
    }
    bail!("none of {MAX_JOINER_STARTS} joiners asked a bad seed first")
}

fn has_answer(joiner: &Agent) -> bool {
    joiner.get("/v1/status").is_ok_and(|status| status["seeds"].to_string().contains("\"answered_at\":\""))
}
