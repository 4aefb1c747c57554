//! Basic properties: simulations are deterministic, batched writes are atomic, a new node fetches all state,
//! and deletes spread.

use std::time::Duration;

use tidings_sim::{PerMille, Simulation};

use crate::{MINUTE, SECOND, config, start_cluster, value_text};

#[test]
fn random_seed_determines_the_simulation_trace() {
    let trace_for_seed = |seed| {
        let mut sim = Simulation::new(seed);
        sim.enable_trace();
        sim.network.latency = (Duration::from_millis(1), Duration::from_millis(90));
        sim.network.loss = PerMille(100);
        sim.network.duplicates = PerMille(50);
        sim.network.held = PerMille(50);
        sim.network.hold = SECOND;
        let seed_node = sim.start("node-0", config(), &[]);
        let nodes: Vec<_> =
            (1..8).map(|index| sim.start(&format!("node-{index}"), config(), &[seed_node])).collect();
        sim.run(5 * SECOND);
        sim.set(nodes[2], "color", "green");
        sim.crash(nodes[4]);
        sim.run(30 * SECOND);
        sim.trace().to_owned()
    };
    assert_eq!(trace_for_seed(7), trace_for_seed(7));
    assert_ne!(trace_for_seed(7), trace_for_seed(8));
}

/// Keys that are written in one batch become visible together on every node, even when deltas are truncated
/// to fit a datagram.
#[test]
fn keys_written_in_one_batch_become_visible_atomically() {
    let mut sim = Simulation::new(16);
    let nodes = start_cluster(&mut sim, 6, &config());
    sim.network.loss = PerMille(200);
    sim.network.duplicates = PerMille(100);
    sim.network.latency = (Duration::from_millis(1), Duration::from_millis(400));
    let padding = "x".repeat(300);
    for turn in 0..60 {
        let value = format!("{turn}{padding}");
        for (pair, &owner) in nodes.iter().take(4).enumerate() {
            sim.set_many(owner, &[(&format!("left-{pair}"), &value), (&format!("right-{pair}"), &value)]);
        }
        let deadline = sim.now() + SECOND / 4;
        sim.run_until(MINUTE, |sim| {
            for (pair, &owner) in nodes.iter().take(4).enumerate() {
                for &viewer in &nodes {
                    let [left, right] =
                        ["left", "right"].map(|side| sim.value(viewer, owner, &format!("{side}-{pair}")));
                    assert_eq!(left, right, "pair {pair} at {viewer:?}");
                }
            }
            sim.now() >= deadline
        });
    }
    sim.run_until(MINUTE, Simulation::has_converged).expect("the cluster converges");
    let last_value = format!("59{padding}");
    assert_eq!(value_text(&sim, nodes[5], nodes[0], "right-0"), Some(last_value));
}

/// A new node fetches state that needs many datagrams, and no datagram exceeds the size limit.
#[test]
fn new_node_fetches_multi_datagram_state() {
    let mut sim = Simulation::new(3);
    let ann = sim.start("ann", config(), &[]);
    for index in 0..500 {
        sim.set(ann, &format!("key-{index}"), &"v".repeat(100));
    }
    let bob = sim.start("bob", config(), &[ann]);
    let elapsed = sim.run_until(5 * MINUTE, Simulation::has_converged).expect("the cluster converges");
    assert!(elapsed < 30 * SECOND, "{elapsed:?}");
    assert_eq!(sim.member(bob, ann).unwrap().keys, 500);
    assert!(sim.counts().largest <= 1_200);
}

#[test]
fn delete_reaches_all_nodes_after_a_partition_heals() {
    let mut sim = Simulation::new(4);
    let nodes = start_cluster(&mut sim, 8, &config());
    sim.set(nodes[0], "color", "green");
    sim.run_until(MINUTE, |sim| nodes.iter().all(|&node| value_text(sim, node, nodes[0], "color").is_some()))
        .expect("the update arrives");
    sim.network.partition(&nodes[..4], &nodes[4..]);
    sim.delete(nodes[0], "color");
    sim.run(MINUTE);
    assert!(value_text(&sim, nodes[5], nodes[0], "color").is_some());
    sim.network.heal();
    sim.run_until(2 * MINUTE, Simulation::has_converged).expect("both halves agree");
    sim.run(MINUTE);
    assert!(nodes.iter().all(|&node| value_text(&sim, node, nodes[0], "color").is_none()));
}
