//! A stop for a restart, the restart of a whole cluster, and copies of a node that keep trying to start.

use std::time::Duration;

use tidings_core::{Config, Delivery, EventKind, MemberState};
use tidings_sim::{DiskAfterCrash, LinkFault, Links, NodeIndex, Rule, Simulation, StreamFault, ballast};

use crate::{MINUTE, SECOND, durable_config, member_state, start_cluster};

fn start_watched_cluster(seed: u64, count: usize) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(seed);
    sim.enable_checker();
    sim.network.latency = (SECOND / 50, SECOND / 50);
    let nodes = start_cluster(&mut sim, count, &Config { crash_watch: true, ..durable_config() });
    sim.run(15 * SECOND);
    (sim, nodes)
}

fn stop_for_restart(sim: &mut Simulation, node: NodeIndex) {
    sim.stop_for_restart(node);
    sim.run_until(SECOND, |sim| sim.core(node).has_left()).expect("the node stops");
    sim.crash(node);
}

#[test]
fn planned_restarts_within_the_patience_cause_no_verdict_and_no_departure() {
    for seed in 0..5 {
        let (mut sim, nodes) = start_watched_cluster(seed, 5);
        let observer = nodes[0];
        let earlier_event_count = sim.events(observer).len();
        for &node in nodes[1..].iter().cycle().take(12) {
            stop_for_restart(&mut sim, node);
            sim.run(SECOND);
            sim.restart(node, DiskAfterCrash::Kept);
            sim.run(4 * SECOND);
        }
        let kinds = sim.events(observer)[earlier_event_count..].iter().map(|(_, event)| event.kind.clone());
        assert_eq!(kinds.collect::<Vec<_>>(), vec![EventKind::Restarted; 12], "seed {seed}");
        assert_eq!(sim.first_violation(), None);
    }
}

#[test]
fn node_that_never_returns_counts_as_crashed() {
    let (mut sim, nodes) = start_watched_cluster(1, 3);
    stop_for_restart(&mut sim, nodes[1]);
    let is_convicted =
        |sim: &Simulation| member_state(sim, nodes[0], nodes[1]) == Some(MemberState::Unreachable);
    let elapsed = sim.run_until(6 * SECOND, is_convicted).expect("the node is marked as unreachable");
    assert!(elapsed >= 2 * SECOND, "the crash watch must stay quiet");
}

#[test]
fn last_message_before_a_planned_restart_is_delivered_without_a_gap() {
    let (mut sim, nodes) = start_watched_cluster(2, 3);
    let subscriber = sim.subscribe(nodes[0], "news", Duration::ZERO);
    for text in ["first", "last"] {
        sim.publish(nodes[1], "news", text);
    }
    stop_for_restart(&mut sim, nodes[1]);
    sim.restart(nodes[1], DiskAfterCrash::Kept);
    sim.run(5 * SECOND);
    sim.publish(nodes[1], "news", "after");
    sim.run(5 * SECOND);
    let deliveries = sim.deliveries(subscriber);
    assert_eq!(deliveries.len(), 3, "{deliveries:?}");
    assert!(deliveries.iter().all(|(_, delivery)| !matches!(delivery, Delivery::Gap { .. })));
}

#[test]
fn leave_during_a_stop_for_a_restart_still_departs() {
    let (mut sim, nodes) = start_watched_cluster(3, 3);
    sim.stop_for_restart(nodes[1]);
    sim.leave(nodes[1]);
    sim.run(SECOND);
    assert_eq!(member_state(&sim, nodes[0], nodes[1]), Some(MemberState::Departed));
}

#[test]
fn restarting_cluster_does_not_wait_for_the_last_node_that_was_still_joined() {
    let mut sim = Simulation::new(4);
    sim.enable_checker();
    let nodes @ [straggler, first] = [NodeIndex(0), NodeIndex(1)];
    for name in ["ann", "bob"] {
        sim.start(name, durable_config(), &nodes);
    }
    // Only the straggler has this node's state, and stops before that can be fetched.
    let late = sim.start("cid", durable_config(), &nodes);
    sim.run(15 * SECOND);
    for index in 0..100 {
        sim.set(late, &format!("key/{index}"), &ballast(index, 100));
    }
    sim.run(5 * SECOND);
    sim.crash(late);
    let stall =
        sim.network.add_rule(Rule { links: Links::All, fault: LinkFault::Streams(StreamFault::Stalled) });
    sim.crash(first);
    sim.restart(first, DiskAfterCrash::Kept);
    sim.run_until(5 * SECOND, |sim| sim.core(first).is_joining()).expect("the straggler responds");
    sim.crash(straggler);
    sim.network.remove_rule(stall);
    sim.restart(straggler, DiskAfterCrash::Kept);
    let have_joined = |sim: &Simulation| nodes.iter().all(|&node| sim.core(node).has_joined());
    sim.run_until(15 * SECOND, have_joined).expect("the nodes form a cluster");
    assert_eq!(sim.first_violation(), None);
}

#[test]
fn copy_that_keeps_trying_to_start_is_reported_until_it_stops() {
    let (mut sim, nodes) = start_watched_cluster(5, 3);
    let original = nodes[1];
    let reports = |sim: &Simulation| {
        [nodes[0], original].map(|viewer| {
            let contested = sim.core(viewer).contested_names(sim.moment());
            contested.into_iter().map(|contested| (contested.name, contested.claimant)).collect::<Vec<_>>()
        })
    };
    let copy = sim.start_from_disk_copy(original, &[nodes[0]]);
    sim.run(SECOND);
    assert!(sim.core(copy).name_conflict().is_some());
    assert_eq!(reports(&sim), [[], []], "one attempt looks like a restart at another address");

    sim.crash(copy);
    sim.restart(copy, DiskAfterCrash::Kept);
    sim.run(SECOND);
    let expected = [(sim.name(original).clone(), sim.address(copy))];
    assert_eq!(reports(&sim), [expected.clone(), expected]);

    sim.crash(copy);
    sim.run(MINUTE);
    assert_eq!(reports(&sim), [[], []]);
}

#[test]
fn large_patience_holds_and_then_ends() {
    for (count, stopped_count) in [(2, 1), (5, 1), (3, 2), (40, 1)] {
        let mut sim = Simulation::new(6);
        let nodes = start_cluster(&mut sim, count, &Config { patience: 60, ..durable_config() });
        sim.run(70 * SECOND);
        for &node in &nodes[1..=stopped_count] {
            stop_for_restart(&mut sim, node);
        }
        let is_dropped = |sim: &Simulation| {
            member_state(sim, nodes[0], nodes[1]) != Some(MemberState::Live)
                || sim.core(nodes[0]).unresponsive_nodes(sim.moment()).excludes(sim.name(nodes[1]))
        };
        let elapsed = sim.run_until(70 * SECOND, is_dropped).expect("the patience ends");
        assert!(elapsed >= 58 * SECOND, "{elapsed:?} among {count} nodes");
    }
}

#[test]
fn crashed_members_do_not_delay_a_restart_of_all_live_ones() {
    let mut sim = Simulation::new(7);
    let seeds: Vec<_> = (0..60).map(NodeIndex).collect();
    let nodes = ["ann", "bob", "cid"].map(|name| sim.start(name, durable_config(), &seeds));
    let has_met = |sim: &Simulation| nodes.iter().all(|&node| crate::live_member_count(sim, node) > 1);
    sim.run_until(MINUTE, has_met).expect("the nodes meet");
    let have_joined = |sim: &Simulation| nodes.iter().all(|&node| sim.core(node).has_joined());
    sim.run_until(7 * SECOND, have_joined).expect("the search ends");
}
