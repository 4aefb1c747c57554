//! Clusters with high churn, such as Kubernetes pods that start and crash in waves.
//!
//! Dead nodes must not be reported as live, and must not slow down gossip between the surviving nodes.

use std::time::Duration;

use tidings_core::{Config, EventKind, MemberState};
use tidings_services::{Instance, Label, Registration, collect_instances};
use tidings_sim::{NodeIndex, PausedDelivery, Simulation};

use crate::{MINUTE, SECOND, config, live_member_count, member_state, start_cluster, value_text};

/// Starts `count` short-lived nodes (like Kubernetes pods) that join through the first node, and crashes them
/// after `lifetime`.
fn start_and_crash_pods(sim: &mut Simulation, count: usize, lifetime: Duration) -> Vec<NodeIndex> {
    let first_index = sim.node_indices().len();
    let start_pod = |number| sim.start(&format!("pod-{number}"), config(), &[NodeIndex(0)]);
    let pods: Vec<_> = (first_index..first_index + count).map(start_pod).collect();
    sim.run(lifetime);
    for &pod in &pods {
        sim.crash(pod);
    }
    pods
}

/// Returns a cluster of `count` nodes that has run for a minute.
fn settled_cluster(seed: u64, count: usize) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(seed);
    let nodes = start_cluster(&mut sim, count, &config());
    sim.run(MINUTE);
    (sim, nodes)
}

/// Runs until each of `survivors` reports only the survivors as live, and returns how long that took.
fn run_until_only_survivors_are_live(sim: &mut Simulation, survivors: &[NodeIndex]) -> Duration {
    let is_done =
        |sim: &Simulation| survivors.iter().all(|&node| live_member_count(sim, node) == survivors.len());
    sim.run_until(10 * MINUTE, is_done).expect("the dead are marked as unreachable")
}

fn was_reported_live_since(sim: &Simulation, viewer: NodeIndex, subject: NodeIndex, since: Duration) -> bool {
    let events =
        sim.events(viewer).iter().filter(|(event_at, _)| event_at.since(Default::default()) >= since);
    events
        .map(|(_, event)| event)
        .any(|event| event.node == *sim.name(subject) && event.kind == EventKind::Live)
}

#[test]
fn waves_of_crashed_pods_are_detected_within_fifteen_intervals() {
    for seed in 0..5 {
        let (mut sim, nodes) = settled_cluster(seed, 3);
        for _ in 0..5 {
            start_and_crash_pods(&mut sim, 20, SECOND / 2);
        }
        let elapsed = run_until_only_survivors_are_live(&mut sim, &nodes);
        assert!(elapsed <= 15 * SECOND, "seed {seed}: {elapsed:?}");
    }
}

#[test]
fn writes_between_survivors_do_not_wait_for_crashed_pods() {
    for seed in 0..5 {
        let (mut sim, nodes) = settled_cluster(seed, 3);
        for _ in 0..5 {
            start_and_crash_pods(&mut sim, 20, SECOND / 2);
        }
        // By now the survivors have probed most of the pods, but have marked few of them as unreachable.
        sim.run(4 * SECOND);
        for turn in 0..10 {
            let key = format!("key-{turn}");
            sim.set(nodes[0], &key, "1");
            let has_arrived =
                |sim: &Simulation| nodes.iter().all(|&node| value_text(sim, node, nodes[0], &key).is_some());
            let elapsed = sim.run_until(10 * MINUTE, has_arrived).expect("the write arrives");
            assert!(elapsed <= 2 * SECOND, "seed {seed}, write {turn}: {elapsed:?}");
            sim.run(SECOND / 2);
        }
    }
}

#[test]
fn a_partition_heals_quickly_among_hundreds_of_dead_members() {
    let (mut sim, nodes) = settled_cluster(1, 6);
    for _ in 0..15 {
        start_and_crash_pods(&mut sim, 20, SECOND);
        run_until_only_survivors_are_live(&mut sim, &nodes);
    }
    for attempt in 0..5 {
        // A node that recently came back is not marked as unreachable again for sixty intervals.
        sim.run(2 * MINUTE);
        sim.network.partition(&nodes[..3], &nodes[3..]);
        run_until_only_survivors_are_live(&mut sim, &nodes[..3]);
        run_until_only_survivors_are_live(&mut sim, &nodes[3..]);
        sim.network.heal();
        let elapsed = run_until_only_survivors_are_live(&mut sim, &nodes);
        assert!(elapsed <= 5 * SECOND, "attempt {attempt}: {elapsed:?}");
    }
}

/// A new node never reports already dead nodes as live. The test covers both transports: the state of one
/// dead node fits in a datagram, while the state of two hundred needs a stream.
#[test]
fn new_node_never_reports_known_dead_nodes_as_live() {
    for dead_count in [1, 20, 200] {
        let (mut sim, nodes) = settled_cluster(2, 3);
        let pods = start_and_crash_pods(&mut sim, dead_count, 5 * SECOND);
        run_until_only_survivors_are_live(&mut sim, &nodes);
        let new_node = sim.start("newcomer", config(), &nodes[..1]);
        sim.run(MINUTE);
        assert_eq!(live_member_count(&sim, new_node), 4);
        for pod in pods {
            assert_eq!(member_state(&sim, new_node, pod), Some(MemberState::Unreachable));
            assert!(
                !was_reported_live_since(&sim, new_node, pod, Duration::ZERO),
                "one of {dead_count} dead nodes was live"
            );
        }
    }
}

#[test]
fn new_node_does_not_inherit_a_seeds_false_positive() {
    let (mut sim, nodes) = settled_cluster(3, 4);
    sim.network.partition(&nodes[..2], &nodes[2..]);
    run_until_only_survivors_are_live(&mut sim, &nodes[..2]);
    // The new node is on neither side of the partition, so it reaches all four nodes.
    let new_node = sim.start("newcomer", config(), &nodes[..1]);
    let elapsed = sim
        .run_until(MINUTE, |sim| live_member_count(sim, new_node) == 5)
        .expect("the new node finds the other side");
    assert!(elapsed <= 10 * SECOND, "{elapsed:?}");
}

#[test]
fn address_reuse_does_not_delay_crash_detection() {
    for seed in 0..5 {
        let (mut sim, nodes) = settled_cluster(seed, 4);
        sim.crash(nodes[3]);
        sim.run(SECOND * 3 / 10);
        let successor = sim.start_at_address_of(nodes[3], "successor", config(), &nodes[..1]);
        let is_detected = |sim: &Simulation| {
            let mut viewers = nodes[..3].iter().chain([&successor]);
            viewers.all(|&node| member_state(sim, node, nodes[3]) == Some(MemberState::Unreachable))
        };
        let elapsed = sim.run_until(MINUTE, is_detected).expect("the crash is detected");
        assert!(elapsed <= 6 * SECOND, "seed {seed}: {elapsed:?}");
    }
}

#[test]
fn lookup_fallback_skips_dead_instances_at_reused_addresses() {
    let (mut sim, nodes) = settled_cluster(4, 3);
    let label = |text| Label::new(text).expect("a label");
    let mut register = |id, registration: Registration| {
        let key = Registration::key(&label("pay"), &label(id));
        sim.set(nodes[2], key.as_str(), registration.to_value().as_str().expect("it is JSON"));
    };
    register("local", Registration::new(8080));
    register("remote", Registration::new(8080).with_address([192, 0, 2, 1]));
    let fallback_ids = |sim: &Simulation| -> Vec<String> {
        let core = sim.core(nodes[0]);
        let now = sim.moment();
        let instances = collect_instances(&core.snapshot(now).nodes, &core.unresponsive_nodes(now));
        instances
            .iter()
            .filter(|instance| instance.is_doubtful)
            .map(|instance: &Instance| instance.id.to_string())
            .collect()
    };
    sim.run(SECOND);
    sim.crash(nodes[2]);
    sim.run(20 * SECOND);
    assert_eq!(fallback_ids(&sim), ["local", "remote"]);

    let successor = sim.start_at_address_of(nodes[2], "blog", config(), &nodes[..1]);
    sim.run(5 * SECOND);
    assert_eq!(fallback_ids(&sim), ["remote"]);

    sim.crash(successor);
    sim.run(20 * SECOND);
    assert_eq!(fallback_ids(&sim), ["remote"], "the first node does not get its address back");
}

/// Pauses the first node, crashes the last node one interval later, and resumes the first node after `pause`.
/// The paused node's socket then holds the dead node's last heartbeats.
///
/// Returns the simulation, its nodes and the time at which the first node resumed.
fn simulate_crash_during_pause(
    seed: u64,
    config: &Config,
    pause: Duration,
) -> (Simulation, Vec<NodeIndex>, Duration) {
    let mut sim = Simulation::new(seed);
    let nodes = start_cluster(&mut sim, 4, config);
    sim.run(60 * config.interval);
    sim.pause(nodes[0], PausedDelivery::Wait);
    sim.run(config.interval);
    sim.crash(nodes[3]);
    sim.run(pause);
    let resumed_at = sim.now();
    sim.resume(nodes[0]);
    sim.run(60 * config.interval);
    (sim, nodes, resumed_at)
}

#[test]
fn datagrams_queued_during_a_pause_do_not_revive_a_dead_node() {
    let config = Config { forget_after: MINUTE, ..config() };
    // After the longer pause, the others have forgotten the dead node and dropped its death certificate.
    for pause in [8 * SECOND, 5 * MINUTE] {
        for seed in 0..20 {
            let (sim, nodes, resumed_at) = simulate_crash_during_pause(seed, &config, pause);
            for &viewer in &nodes[1..3] {
                assert!(
                    !was_reported_live_since(&sim, viewer, nodes[3], resumed_at),
                    "seed {seed}, pause {pause:?}"
                );
                assert_eq!(member_state(&sim, viewer, nodes[0]), Some(MemberState::Live));
            }
        }
    }
}

#[test]
fn datagrams_queued_during_a_pause_are_not_counted_as_a_flood() {
    let config = Config { interval: SECOND / 10, ..config() };
    let (sim, nodes, _) = simulate_crash_during_pause(0, &config, MINUTE);
    assert_eq!(sim.core(nodes[0]).drop_counts().get("flood"), None);
}
