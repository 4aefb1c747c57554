//! What the protocol does, shown in virtual time. A test named `rNN_` is a failure that some gossip system had.

mod basics;
mod churn;
mod deletes;
mod encryption;
mod events;
mod forgery;
mod islands;
mod large;
mod liveness;
mod lives;
mod membership;
mod model;
mod modes;
mod names;
mod neighbours;
mod overload;
mod partitions;
mod paths;
mod planted;
mod present;
mod proof;
mod removal;
mod requests;
mod restarts;
mod routing;
mod rumors;
mod scenarios;
mod seeds;
mod services;
mod spread;
mod streams;
mod topics;
mod traces;
mod weather;

use std::time::Duration;

use tidings_core::{Config, MemberState};
use tidings_sim::{NodeIndex, Simulation};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

fn config() -> Config {
    Config::new("test")
}

fn durable() -> Config {
    Config { durable: true, ..config() }
}

/// Nodes that all have the first as their seed, and know each other.
fn cluster(sim: &mut Simulation, count: usize, config: &Config) -> Vec<NodeIndex> {
    let first = NodeIndex(sim.node_indices().len());
    let nodes: Vec<_> =
        (0..count).map(|n| sim.start(&format!("node-{}", first.0 + n), config.clone(), &[first])).collect();
    sim.run_until(2 * MINUTE, |sim| knows_all(sim, &nodes)).expect("the cluster forms");
    nodes
}

/// Whether each of `nodes` believes that all of them run.
fn knows_all(sim: &Simulation, nodes: &[NodeIndex]) -> bool {
    nodes.iter().all(|&viewer| live(sim, viewer) == nodes.len())
}

/// How many nodes `viewer` believes to run, itself included.
fn live(sim: &Simulation, viewer: NodeIndex) -> usize {
    sim.core(viewer).member_counts().iter().find(|(standing, _)| *standing == MemberState::Live).unwrap().1
}

/// What `viewer` believes of `subject`.
fn standing(sim: &Simulation, viewer: NodeIndex, subject: NodeIndex) -> Option<MemberState> {
    sim.member(viewer, subject).map(|member| member.standing)
}

/// What `viewer` sees under `key` of `owner`, as text.
fn text(sim: &Simulation, viewer: NodeIndex, owner: NodeIndex, key: &str) -> Option<String> {
    sim.value(viewer, owner, key).map(|shown| shown.value.to_string())
}
