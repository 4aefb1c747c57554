//! A node that wakes from a long pause must not act on what it knew before.

use tidings_core::{Config, EventKind, MemberState};
use tidings_sim::scenario::Scenario;
use tidings_sim::{NodeIndex, PausedDelivery, Simulation};

use crate::sample::{Sample, sampled_test};
use crate::{MINUTE, SECOND, config, member_state, offset_seed, start_cluster};

fn forgetful_config() -> Config {
    Config { forget_after: 2 * MINUTE, ..config() }
}

fn settled_cluster(size: usize) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(offset_seed(1));
    let nodes = start_cluster(&mut sim, size, &forgetful_config());
    sim.run(3 * MINUTE);
    (sim, nodes)
}

fn trusts(sim: &Simulation, viewer: NodeIndex, peer: NodeIndex) -> bool {
    let unresponsive = sim.core(viewer).unresponsive_nodes(sim.moment());
    member_state(sim, viewer, peer) == Some(MemberState::Live)
        && !unresponsive.excludes(sim.name(peer))
        && !unresponsive.is_stale(sim.name(peer))
}

fn has_forgotten_any(sim: &Simulation, node: NodeIndex) -> bool {
    sim.events(node).iter().any(|(_, event)| matches!(event.kind, EventKind::Forgotten { .. }))
}

fn sleeper_causes_no_early_forgetting(sample: Sample) {
    for text in [
        include_str!("../regressions/sleeper-misses-a-departure.toml"),
        include_str!("../regressions/sleeper-wakes-before-its-network.toml"),
    ] {
        let mut scenario = Scenario::parse(text).unwrap();
        for seed in 1..=sample.pick(10, 200) {
            scenario.seed = seed;
            assert_eq!(scenario.run_unmeasured().violation, None, "seed {seed}");
        }
    }
}
sampled_test!(sleeper_causes_no_early_forgetting);

#[test]
fn two_offline_sleepers_forget_none_of_many_stopped_nodes_early() {
    let (mut sim, nodes) = settled_cluster(60);
    let (survivors, stopped) = nodes.split_at(5);
    for &sleeper in &nodes[..2] {
        sim.pause(sleeper, PausedDelivery::AreLost);
    }
    sim.run(3 * MINUTE);
    for &node in stopped {
        sim.crash(node);
    }
    sim.network.partition(&nodes[..2], &nodes[2..]);
    for &sleeper in &nodes[..2] {
        sim.resume(sleeper);
    }
    sim.run(MINUTE);
    sim.network.heal();
    sim.run(45 * SECOND);
    let knows_all = |node| stopped.iter().all(|&peer| sim.member(node, peer).is_some());
    assert!(survivors.iter().copied().all(knows_all));
    sim.run(30 * SECOND);
    assert!(survivors.iter().all(|&node| sim.core(node).node_ids().len() == survivors.len()));
}

#[test]
fn sleeper_trusts_and_introduces_only_the_peers_that_still_run() {
    for size in [3, 9, 40] {
        for delivery in [PausedDelivery::AreLost, PausedDelivery::Wait] {
            let (mut sim, nodes) = settled_cluster(size);
            let (sleeper, dead) = (nodes[0], nodes[1]);
            sim.pause(sleeper, delivery);
            sim.run(SECOND);
            sim.lose_machine(dead);
            sim.run(6 * SECOND);
            sim.resume(sleeper);
            sim.run(SECOND / 1_000);
            let viewers = [sleeper, sim.start("joiner", forgetful_config(), &[sleeper])];
            let trusts_dead = |sim: &Simulation| viewers.iter().any(|&viewer| trusts(sim, viewer, dead));
            assert_eq!(sim.run_until(SECOND, trusts_dead), None, "{size} nodes");
            assert!(nodes[2..].iter().all(|&peer| trusts(&sim, sleeper, peer)), "{size} nodes");
            assert_eq!(sim.run_until(15 * SECOND, trusts_dead), None, "{size} nodes");
        }
    }
}

#[test]
fn node_that_joins_through_a_sleeper_waits_for_the_current_state() {
    let (mut sim, nodes) = settled_cluster(3);
    sim.pause(nodes[0], PausedDelivery::AreLost);
    sim.set(nodes[1], "missed", "1");
    sim.run(10 * SECOND);
    let joiner = sim.start("joiner", forgetful_config(), &nodes[..1]);
    sim.network.partition(&[nodes[0], joiner], &nodes[1..]);
    sim.resume(nodes[0]);
    assert_eq!(sim.run_until(2 * SECOND, |sim| sim.core(joiner).has_joined()), None);
    sim.network.heal();
    sim.run_until(5 * SECOND, |sim| sim.core(joiner).has_joined()).unwrap();
    assert!(sim.value(joiner, nodes[1], "missed").is_some());
}

#[test]
fn only_a_pause_of_more_than_five_intervals_causes_doubt() {
    for (seconds, is_trusted) in [(4, true), (6, false)] {
        let (mut sim, nodes) = settled_cluster(2);
        sim.pause(nodes[0], PausedDelivery::AreLost);
        sim.run(seconds * SECOND);
        sim.network.partition(&nodes[..1], &nodes[1..]);
        sim.resume(nodes[0]);
        sim.run(SECOND / 100);
        assert_eq!(trusts(&sim, nodes[0], nodes[1]), is_trusted);
    }
}

#[test]
fn cluster_that_slept_together_recovers_without_a_verdict() {
    let (mut sim, nodes) = settled_cluster(5);
    let event_count = sim.events(nodes[0]).len();
    for &node in &nodes {
        sim.pause(node, PausedDelivery::AreLost);
    }
    sim.run(10 * MINUTE);
    sim.resume(nodes[0]);
    sim.run(5 * SECOND);
    for &node in &nodes[1..] {
        sim.resume(node);
    }
    sim.run(2 * SECOND);
    assert!(nodes[1..].iter().all(|&peer| trusts(&sim, nodes[0], peer) && trusts(&sim, peer, nodes[0])));
    assert_eq!(sim.events(nodes[0])[event_count..], []);
}

#[test]
fn jump_of_the_wall_clock_prompts_probes_and_no_forgetting() {
    let (mut sim, nodes) = settled_cluster(30);
    for &node in &nodes[1..] {
        sim.lose_machine(node);
    }
    sim.set_clock_skew(nodes[0], 86_400_000);
    sim.run(SECOND * 3 / 2);
    let contacts = sim.core(nodes[0]).contact_ages(sim.moment());
    assert_eq!(contacts.values().filter(|(_, failing_for)| failing_for.is_some()).count(), 29);
    sim.run(MINUTE);
    assert!(!has_forgotten_any(&sim, nodes[0]));
}
