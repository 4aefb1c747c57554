//! Shared setup for experiments on the full protocol.
//!
//! "Full protocol" means real Tidings cores that exchange encoded messages on the simulator's virtual
//! network, as opposed to the lab's simplified models.

use std::time::Duration;

use tidings_core::{Config, RumorSpread};
use tidings_world::{NodeIndex, PerMille, Simulation};

use crate::models::rng::LabRng;
use crate::models::sync_epidemic::EpidemicOutcome;

/// The time between two gossip rounds of a node, and the unit in which most experiments report times.
pub(crate) const GOSSIP_INTERVAL: Duration = Duration::from_secs(1);

/// Returns a configuration with rumors disabled, so that updates spread only through gossip rounds, as in the
/// lab's simplified epidemic models.
pub(crate) fn config_without_rumors() -> Config {
    Config { mongering: RumorSpread::Off, ..Config::new("lab") }
}

/// Starts a simulated cluster whose nodes already know each other, and runs it for three to four gossip
/// intervals. The one-way latency is a tenth of the interval.
pub(crate) fn start_converged_cluster(
    node_count: usize,
    config: &Config,
    rng: &mut LabRng,
) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(rng.next_u64());
    sim.network.latency = (GOSSIP_INTERVAL / 10, GOSSIP_INTERVAL / 10);
    // Like rumors, health notices travel between the rounds, which some experiments measure alone.
    let config = Config { health_notices: config.mongering != RumorSpread::Off, ..config.clone() };
    let nodes = sim.start_warm(node_count, &config);
    // The random fraction of an interval keeps the experiment from starting in phase with the gossip rounds.
    let phase = GOSSIP_INTERVAL * u32::try_from(rng.gen_below(1_000)).unwrap_or(0) / 1_000;
    sim.run(3 * GOSSIP_INTERVAL + phase);
    (sim, nodes)
}

/// Writes one key at a random node, and measures how the write spreads to all nodes through gossip rounds
/// alone.
///
/// # Panics
/// Panics if any node still lacks the write after 300 gossip intervals.
pub(crate) fn simulate_write_spread(
    node_count: usize,
    fanout: usize,
    loss: PerMille,
    rng: &mut LabRng,
) -> EpidemicOutcome {
    let (mut sim, nodes) =
        start_converged_cluster(node_count, &Config { fanout, ..config_without_rumors() }, rng);
    sim.network.loss = loss;
    let writer = nodes[rng.gen_below(node_count)];
    let owner = sim.name(writer).clone();
    let entries_before = sim.counts().entries;
    sim.set(writer, "key", "value");
    let arrival_times =
        sim.run_until_each(&nodes, 300 * GOSSIP_INTERVAL, |core| core.value(&owner, "key").is_some());
    assert_eq!(arrival_times.len(), node_count, "all have it within 300 intervals");
    let arrival_secs = arrival_times.iter().map(Duration::as_secs_f64);
    EpidemicOutcome {
        time_to_last_node: arrival_secs.clone().fold(0.0, f64::max),
        mean_arrival_time: arrival_secs.sum::<f64>() / (node_count - 1) as f64,
        copies_per_node: (sim.counts().entries - entries_before) as f64 / node_count as f64,
        informed_uninformed_exchanges_per_node: f64::NAN,
    }
}
