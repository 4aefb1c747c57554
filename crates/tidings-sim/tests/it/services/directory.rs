//! Service instances and the assignment of keys to nodes (rendezvous hashing), as each node of a cluster sees
//! them.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_core::{Config, NodeName, UnresponsiveNodes};
use tidings_services::{Label, Registration, Ring, collect_instances};
use tidings_sim::{DiskAfterCrash, NodeIndex, PausedDelivery, PerMille, Simulation};

use crate::sample::{Sample, sampled_test};
use crate::{MINUTE, SECOND, config, start_cluster};

/// Returns the nodes whose service instances `viewer` lists as live.
fn nodes_with_live_instances(sim: &Simulation, viewer: NodeIndex) -> BTreeSet<NodeName> {
    let core = sim.core(viewer);
    let now = sim.moment();
    let instances = collect_instances(
        &core.snapshot_with_prefix(Registration::PREFIX, now).nodes,
        &core.unresponsive_nodes(now),
    );
    instances.into_iter().filter(|instance| instance.is_live).map(|instance| instance.node).collect()
}

fn node_names(sim: &Simulation, nodes: &[NodeIndex]) -> BTreeSet<NodeName> {
    nodes.iter().map(|node| sim.name(*node).clone()).collect()
}

fn register_instance(sim: &mut Simulation, node: NodeIndex) {
    let label = |text| Label::new(text).expect("a label");
    let key = Registration::key(&label("web"), &label("1"));
    let value = Registration::new(8080).to_value();
    sim.set(node, key.as_str(), value.as_str().expect("it is JSON"));
}

/// Instances on crashed or departed nodes stop being live everywhere within eight seconds, and no other
/// instance disappears meanwhile.
#[test]
fn instances_of_crashed_and_departed_nodes_stop_being_live() {
    let mut sim = Simulation::new(7);
    let nodes = start_cluster(&mut sim, 20, &config());
    for &node in &nodes {
        register_instance(&mut sim, node);
    }
    let all_names = node_names(&sim, &nodes);
    assert!(
        sim.run_until(MINUTE, |sim| nodes
            .iter()
            .all(|node| nodes_with_live_instances(sim, *node) == all_names))
            .is_some()
    );

    let (stopped, survivors) = nodes.split_at(4);
    for &node in &stopped[..2] {
        sim.crash(node);
    }
    for &node in &stopped[2..] {
        sim.leave(node);
    }
    let started_at = sim.now();
    let survivor_names = node_names(&sim, survivors);
    while !survivors.iter().all(|node| nodes_with_live_instances(&sim, *node) == survivor_names) {
        sim.run(SECOND / 10);
        assert!(sim.now() - started_at < 8 * SECOND, "a stopped node's instance is still live");
        assert!(
            survivors.iter().all(|node| nodes_with_live_instances(&sim, *node).is_superset(&survivor_names)),
            "a running node's instance is missing"
        );
    }
}

/// Runs for `duration`, and counts how often a service lookup at one of `viewers` omits a `healthy` node.
/// Samples ten times per second.
fn count_lookup_omissions(
    sim: &mut Simulation,
    healthy: &[NodeIndex],
    viewers: &[NodeIndex],
    duration: Duration,
) -> usize {
    let deadline = sim.now() + duration;
    let healthy_names = node_names(sim, healthy);
    let mut omissions = 0;
    while sim.now() < deadline {
        sim.run(SECOND / 10);
        for &viewer in viewers {
            omissions += healthy_names.difference(&nodes_with_live_instances(sim, viewer)).count();
        }
    }
    omissions
}

/// Returns whether any running viewer knows of an unanswered probe of `subject` since its last sign of life.
fn has_failed_probes(sim: &Simulation, viewers: &[NodeIndex], subject: NodeIndex) -> bool {
    let mut phis = viewers
        .iter()
        .filter(|&&viewer| sim.is_up(viewer))
        .filter_map(|&viewer| sim.core(viewer).state(sim.name(subject), sim.moment())?.suspected);
    phis.any(|phi| !phi.accusers.is_empty())
}

/// Healthy nodes pause in turn for 90 % of the tolerated stall time (the `patience` setting), while datagrams
/// are lost and two other nodes crash. Their service instances stay live.
///
/// No pause begins right after a lost probe. The peers could not tell that loss from the start of the pause, so
/// they would see a silence that exceeds the patience (guarantee 2 in `docs/guarantees.md`).
fn healthy_instances_survive_loss_pauses_and_peer_crashes(sample: Sample) {
    for (count, patience, loss) in
        [(5, 2, 0), (5, 2, 250), (5, 10, 100), (16, 2, 250), (40, 2, 0), (40, 6, 100)]
    {
        let mut sim = Simulation::new(9);
        let nodes = start_cluster(&mut sim, count, &Config { patience, ..config() });
        for &node in &nodes {
            register_instance(&mut sim, node);
        }
        sim.network.loss = PerMille(loss);
        sim.run(2 * MINUTE);
        let (healthy, crash_candidates) = nodes.split_at(count - 2);
        for turn in 0..sample.pick(4, 20) {
            let paused = healthy[turn % healthy.len()];
            let viewers: Vec<_> = healthy.iter().copied().filter(|&node| node != paused).take(4).collect();
            let crashing = if turn % 2 == 0 { crash_candidates } else { &[] };
            for &node in crashing {
                sim.crash(node);
            }
            let mut omissions = count_lookup_omissions(&mut sim, healthy, &viewers, SECOND);
            while omissions == 0 && has_failed_probes(&sim, &nodes, paused) {
                omissions += count_lookup_omissions(&mut sim, healthy, &viewers, SECOND / 10);
            }
            sim.pause(paused, PausedDelivery::Wait);
            omissions += count_lookup_omissions(&mut sim, healthy, &viewers, patience * SECOND * 9 / 10);
            sim.resume(paused);
            omissions += count_lookup_omissions(&mut sim, healthy, &viewers, 5 * SECOND);
            assert_eq!(omissions, 0, "{count} nodes, patience {patience}, loss {loss}, turn {turn}");
            for &node in crashing {
                sim.restart(node, DiskAfterCrash::Lost);
            }
        }
    }
}
sampled_test!(healthy_instances_survive_loss_pauses_and_peer_crashes);

/// Nodes with the same member list assign each key to the same nodes. When a node crashes, only the keys that
/// were assigned to that node move.
#[test]
fn nodes_agree_on_key_assignment_before_and_after_a_crash() {
    let mut sim = Simulation::new(8);
    let nodes = start_cluster(&mut sim, 12, &config());
    let assignments = |sim: &Simulation, viewer: NodeIndex| -> Vec<Vec<NodeName>> {
        let members = sim.core(viewer).members(sim.moment());
        let ring = Ring::from_nodes(&members, &Default::default(), &UnresponsiveNodes::default());
        (0..200_u32).map(|key| ring.owners(key.to_be_bytes(), 3).into_iter().cloned().collect()).collect()
    };
    let original = assignments(&sim, nodes[0]);
    assert!(nodes.iter().all(|node| assignments(&sim, *node) == original));
    let crashed_name = sim.name(nodes[5]).clone();
    sim.crash(nodes[5]);
    let survivors: Vec<_> = nodes.iter().copied().filter(|node| *node != nodes[5]).collect();
    let has_reassigned = |sim: &Simulation| {
        survivors.iter().all(|node| {
            assignments(sim, *node) == assignments(sim, survivors[0]) && assignments(sim, *node) != original
        })
    };
    assert!(sim.run_until(MINUTE, has_reassigned).is_some());
    for (old_owners, new_owners) in original.iter().zip(assignments(&sim, survivors[0])) {
        let remaining_owners: Vec<_> = old_owners.iter().filter(|node| **node != crashed_name).collect();
        assert!(
            new_owners.iter().take(remaining_owners.len()).eq(remaining_owners),
            "{old_owners:?} became {new_owners:?}"
        );
    }
}
