//! Measures the full protocol: real cores, real messages, virtual time.

use std::time::Duration;

use tidings_core::{Config, RumorSpread};

use crate::rng::LabRng;
use crate::sync_epidemic::EpidemicOutcome;
use tidings_world::{NodeIndex, PerMille, Simulation};

/// The gossip interval.
pub(crate) const GOSSIP_INTERVAL: Duration = Duration::from_secs(1);

/// The configuration of nodes that gossip in rounds alone, as the models do.
pub(crate) fn config_without_rumors() -> Config {
    Config { mongering: RumorSpread::Off, ..Config::new("lab") }
}

/// A cluster whose nodes have known each other for a while. A message takes a tenth of the interval.
pub(crate) fn start_warm_cluster(
    nodes: usize,
    config: &Config,
    chance: &mut LabRng,
) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(chance.next_u64());
    sim.network.latency = (GOSSIP_INTERVAL / 10, GOSSIP_INTERVAL / 10);
    let places = sim.start_warm(nodes, config);
    // This is no whole number of intervals, so that nothing happens in step with the rounds.
    sim.run(
        3 * GOSSIP_INTERVAL + GOSSIP_INTERVAL * u32::try_from(chance.gen_below(1_000)).unwrap_or(0) / 1_000,
    );
    (sim, places)
}

/// Lets one write spread to all nodes.
///
/// # Panics
/// If a node does not have it after five minutes.
pub(crate) fn simulate_write_spread(
    nodes: usize,
    fanout: usize,
    loss: PerMille,
    chance: &mut LabRng,
) -> EpidemicOutcome {
    let (mut sim, places) = start_warm_cluster(nodes, &Config { fanout, ..config_without_rumors() }, chance);
    sim.network.loss = loss;
    let writer = places[chance.gen_below(nodes)];
    let owner = sim.name(writer).clone();
    let before = sim.counts().entries;
    sim.set(writer, "key", "value");
    let times =
        sim.run_until_each(&places, 300 * GOSSIP_INTERVAL, |core| core.value(&owner, "key").is_some());
    assert_eq!(times.len(), nodes, "all have it within 300 intervals");
    let others = times.iter().map(Duration::as_secs_f64);
    EpidemicOutcome {
        time_to_last_node: others.clone().fold(0.0, f64::max),
        mean_time_to_node: others.sum::<f64>() / (nodes - 1) as f64,
        copies_per_node: (sim.counts().entries - before) as f64 / nodes as f64,
        differing_exchanges_per_node: f64::NAN,
    }
}
