//! Services and owners of keys, as each node of a cluster knows them.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_core::{Config, NodeName, UnresponsiveNodes};
use tidings_services::{Label, Registration, Ring, collect_instances};
use tidings_sim::{DiskAfterCrash, NodeIndex, PausedDelivery, PerMille, Simulation};

use crate::{MINUTE, SECOND, cluster, config};

/// The nodes whose instances `viewer` lists as live.
fn live(sim: &Simulation, viewer: NodeIndex) -> BTreeSet<NodeName> {
    let core = sim.core(viewer);
    let now = sim.moment();
    let all = collect_instances(
        &core.snapshot_with_prefix(Registration::PREFIX, now).nodes,
        &core.unresponsive_nodes(now),
    );
    all.into_iter().filter(|instance| instance.is_live).map(|instance| instance.node).collect()
}

fn names(sim: &Simulation, places: &[NodeIndex]) -> BTreeSet<NodeName> {
    places.iter().map(|place| sim.name(*place).clone()).collect()
}

fn register(sim: &mut Simulation, place: NodeIndex) {
    let label = |text| Label::new(text).expect("a label");
    let key = Registration::key(&label("web"), &label("1"));
    let value = Registration::new(8080).to_value();
    sim.set(place, key.as_str(), value.as_str().expect("it is JSON"));
}

/// Nobody lists an instance as live for long that can't be asked, and none of the others vanishes meanwhile.
#[test]
fn instances_of_nodes_that_are_gone_are_live_nowhere() {
    let mut sim = Simulation::new(7);
    let nodes = cluster(&mut sim, 20, &config());
    nodes.iter().for_each(|node| register(&mut sim, *node));
    let all = names(&sim, &nodes);
    assert!(sim.run_until(MINUTE, |sim| nodes.iter().all(|node| live(sim, *node) == all)).is_some());

    let (gone, left) = nodes.split_at(4);
    gone[..2].iter().for_each(|node| sim.crash(*node));
    gone[2..].iter().for_each(|node| sim.leave(*node));
    let begun = sim.now();
    let stay = names(&sim, left);
    while !left.iter().all(|node| live(&sim, *node) == stay) {
        sim.run(SECOND / 10);
        assert!(sim.now() - begun < 8 * SECOND, "somebody still lists who is gone");
        assert!(left.iter().all(|node| live(&sim, *node).is_superset(&stay)), "somebody misses who is there");
    }
}

/// Runs for `span`, and counts how often one of the `healthy` nodes leaves another one out of its lookups.
fn count_omissions(
    sim: &mut Simulation,
    healthy: &[NodeIndex],
    viewers: &[NodeIndex],
    span: Duration,
) -> usize {
    let end = sim.now() + span;
    let healthy = names(sim, healthy);
    let mut omissions = 0;
    while sim.now() < end {
        sim.run(SECOND / 10);
        for &viewer in viewers {
            omissions += healthy.difference(&live(sim, viewer)).count();
        }
    }
    omissions
}

/// Healthy nodes pause in turn for nine tenths of the patience, while datagrams are lost and two other nodes crash.
#[test]
fn healthy_instances_stay_live_through_loss_short_pauses_and_crashes_of_others() {
    for (count, patience, loss) in
        [(5, 2, 0), (5, 2, 250), (5, 10, 100), (16, 2, 250), (40, 2, 0), (40, 6, 100)]
    {
        let mut sim = Simulation::new(9);
        let nodes = cluster(&mut sim, count, &Config { patience, ..config() });
        for &node in &nodes {
            register(&mut sim, node);
        }
        sim.network.loss = PerMille(loss);
        sim.run(2 * MINUTE);
        let (healthy, doomed) = nodes.split_at(count - 2);
        for turn in 0..20 {
            let paused = healthy[turn % healthy.len()];
            let viewers: Vec<_> = healthy.iter().copied().filter(|&node| node != paused).take(4).collect();
            let crashing = if turn % 2 == 0 { doomed } else { &[] };
            for &node in crashing {
                sim.crash(node);
            }
            let mut omissions = count_omissions(&mut sim, healthy, &viewers, SECOND);
            sim.pause(paused, PausedDelivery::Wait);
            omissions += count_omissions(&mut sim, healthy, &viewers, patience * SECOND * 9 / 10);
            sim.resume(paused);
            omissions += count_omissions(&mut sim, healthy, &viewers, 5 * SECOND);
            assert_eq!(omissions, 0, "{count} nodes, patience {patience}, loss {loss}, turn {turn}");
            for &node in crashing {
                sim.restart(node, DiskAfterCrash::Lost);
            }
        }
    }
}

/// Nodes that know the same members find the same owners, and what a node owned goes to others while the rest stays.
#[test]
fn nodes_agree_on_owners() {
    let mut sim = Simulation::new(8);
    let nodes = cluster(&mut sim, 12, &config());
    let owners = |sim: &Simulation, viewer: NodeIndex| -> Vec<Vec<NodeName>> {
        let members = sim.core(viewer).members(sim.moment());
        let ring = Ring::from_nodes(&members, &Default::default(), &UnresponsiveNodes::default());
        (0..200_u32).map(|key| ring.owners(key.to_be_bytes(), 3).into_iter().cloned().collect()).collect()
    };
    let before = owners(&sim, nodes[0]);
    assert!(nodes.iter().all(|node| owners(&sim, *node) == before));
    let gone = sim.name(nodes[5]).clone();
    sim.crash(nodes[5]);
    let rest: Vec<_> = nodes.iter().copied().filter(|node| *node != nodes[5]).collect();
    let is_seen = |sim: &Simulation| {
        rest.iter().all(|node| owners(sim, *node) == owners(sim, rest[0]) && owners(sim, *node) != before)
    };
    assert!(sim.run_until(MINUTE, is_seen).is_some());
    for (old, new) in before.iter().zip(owners(&sim, rest[0])) {
        let kept: Vec<_> = old.iter().filter(|node| **node != gone).collect();
        assert!(new.iter().take(kept.len()).eq(kept), "{old:?} became {new:?}");
    }
}
