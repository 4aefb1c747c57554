//! Tests of the protocol on simulated clusters, in virtual time.
//!
//! Each module covers one area of the protocol, and this file holds the helpers that they share.

mod membership;
mod network;
mod planted_faults;
mod programs;
mod regressions;
mod replication;
mod sample;
mod scenario_validation;
mod services;

use std::time::Duration;

use tidings_core::{Config, MemberState};
use tidings_sim::{NodeIndex, Simulation};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// Adds the environment variable `SEED_OFFSET` to `seed`, to show that a test does not depend on its seeds.
fn offset_seed(seed: u64) -> u64 {
    seed + std::env::var("SEED_OFFSET").map_or(0, |text| text.parse().expect("SEED_OFFSET must be a number"))
}

fn config() -> Config {
    Config::new("test")
}

fn durable_config() -> Config {
    Config { durable: true, ..config() }
}

/// Starts `count` nodes that use the first of them as their seed, and runs until they all see each other as
/// live.
fn start_cluster(sim: &mut Simulation, count: usize, config: &Config) -> Vec<NodeIndex> {
    let seed_node = NodeIndex(sim.node_indices().len());
    let nodes: Vec<_> = (0..count)
        .map(|offset| sim.start(&format!("node-{}", seed_node.0 + offset), config.clone(), &[seed_node]))
        .collect();
    sim.run_until(2 * MINUTE, |sim| are_mutually_live(sim, &nodes)).expect("the cluster forms");
    nodes
}

/// Returns whether each of `nodes` counts exactly as many live members as there are `nodes`.
fn are_mutually_live(sim: &Simulation, nodes: &[NodeIndex]) -> bool {
    nodes.iter().all(|&viewer| live_member_count(sim, viewer) == nodes.len())
}

/// Returns how many nodes `viewer` considers live, including itself.
fn live_member_count(sim: &Simulation, viewer: NodeIndex) -> usize {
    sim.core(viewer).member_counts().iter().find(|(state, _)| *state == MemberState::Live).unwrap().1
}

/// Returns the state of `subject` in the member list of `viewer`, or `None` if `viewer` does not know
/// `subject`.
fn member_state(sim: &Simulation, viewer: NodeIndex, subject: NodeIndex) -> Option<MemberState> {
    sim.member(viewer, subject).map(|member| member.standing)
}

/// Returns the value of `owner`'s `key` in the replica that `viewer` holds, as text.
fn value_text(sim: &Simulation, viewer: NodeIndex, owner: NodeIndex, key: &str) -> Option<String> {
    sim.value(viewer, owner, key).map(|versioned| versioned.value.to_string())
}
