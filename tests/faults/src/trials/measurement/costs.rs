//! What joining and idling cost where no choice of peer can help, compared with a baseline executable.

use std::time::Instant;

use anyhow::Result;
use fastrand::Rng;
use serde_json::json;

use super::cluster::{Cluster, OBSERVER_MACHINE, SeedState, join_secs};
use crate::cluster::agent::Agent;
use crate::test_run::sleep_secs;
use crate::trials::summary::{Goal, Sample};

/// The goal for traffic that must not grow. The number of TCP acknowledgements, and of gossip rounds within
/// the measured time, varies between runs of the same executable.
const UNCHANGED: Goal = Goal::MedianRatio(1.02);

pub(super) fn slow_joiner(cluster: &Cluster<'_>, state: SeedState) -> Result<Vec<Sample>> {
    let seeds = cluster.start_seeds_with(state)?;
    OBSERVER_MACHINE.limit_bandwidth(Some(1_000))?;
    let secs = join_secs(&cluster.start_observer(&seeds)?, &seeds)?;
    Ok(vec![Sample::new("ready", secs, "s", Goal::MedianRatio(1.2))])
}

pub(super) fn join_bytes(cluster: &Cluster<'_>) -> Result<Vec<Sample>> {
    measure_join_traffic(cluster, &cluster.start_seeds_with(SeedState::SmallOwners)?, UNCHANGED)
}

pub(super) fn catalog_bytes(cluster: &Cluster<'_>) -> Result<Vec<Sample>> {
    let seeds = cluster.start_seeds(4, &[])?;
    for seed in &seeds {
        register_typical_instances(seed, 250)?;
    }
    cluster.settle(&seeds)?;
    // The catalog is small when compressed, so the gossip around the join varies the total by 5 %.
    measure_join_traffic(cluster, &seeds, Goal::MedianRatio(1.1))
}

pub(super) fn idle_bytes(cluster: &Cluster<'_>) -> Result<Vec<Sample>> {
    let mut agents = cluster.start_seeds(4, &[])?;
    agents.push(cluster.start_observer(&agents)?);
    for agent in &agents {
        register_typical_instances(agent, 4)?;
        // A withdrawal that every node has received must cause no further traffic.
        agent.send("PUT", "/v1/services/web/8080", r#"{"address": ":8080"}"#)?;
        agent.send("PUT", "/v1/services/web/8080/maintenance", "on")?;
    }
    cluster.settle(&agents)?;
    sleep_secs(8.0);
    let total_bytes = || agents.iter().map(|agent| agent.machine().traffic_bytes()).sum::<Result<u64>>();
    let bytes_before = total_bytes()?;
    let start = Instant::now();
    // Peers and probes are chosen at random, so the traffic of 20 s varies by more than twice the goal's margin.
    sleep_secs(200.0);
    let rate = (total_bytes()? - bytes_before) as f64 / start.elapsed().as_secs_f64() / agents.len() as f64;
    Ok(vec![Sample::new("sent and received", Some(rate), "B/s", UNCHANGED)])
}

fn measure_join_traffic(cluster: &Cluster<'_>, seeds: &[Agent], goal: Goal) -> Result<Vec<Sample>> {
    let bytes_before = OBSERVER_MACHINE.traffic_bytes()?;
    let secs = join_secs(&cluster.start_observer(seeds)?, seeds)?;
    // A redundant fetch may still be running.
    sleep_secs(0.5);
    let kilobytes = (OBSERVER_MACHINE.traffic_bytes()? - bytes_before) as f64 / 1_000.0;
    Ok(vec![Sample::new("sent and received", secs.and(Some(kilobytes)), "kB", goal)])
}

/// Registers instances of 40 services in random order, each with its own port, a zone and three tags.
fn register_typical_instances(agent: &Agent, count: usize) -> Result<()> {
    const TEAMS: [&str; 8] =
        ["billing", "search", "orders", "accounts", "catalog", "mail", "media", "shipping"];
    const ROLES: [&str; 5] = ["api", "web", "worker", "cache", "db"];
    let mut rng = Rng::with_seed(agent.machine().0.into());
    for port in (20_000..).take(count) {
        let team_index = rng.usize(..TEAMS.len());
        let role_index = rng.usize(..ROLES.len());
        let team = TEAMS[team_index];
        let definition = json!({
            "address": format!(":{port}"),
            "zone": format!("eu-west-{}", agent.machine().0 % 3 + 1),
            "tags": {"env": "production", "team": team, "version": format!("2.{team_index}.{role_index}")},
        });
        let path = format!("/v1/services/{team}-{}/{port}", ROLES[role_index]);
        agent.send("PUT", &path, &definition.to_string())?;
    }
    Ok(())
}
