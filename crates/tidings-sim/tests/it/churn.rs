//! Clusters whose nodes come and go, as pods do. The dead must not be reported as live, and must not slow down the living.

use std::time::Duration;

use tidings_core::{Config, EventKind, MemberState};
use tidings_services::{Instance, Label, Registration, collect_instances};
use tidings_sim::{NodeIndex, PausedDelivery, Simulation};

use crate::{MINUTE, SECOND, cluster, config, live, standing, text};

/// Starts `count` pods that join through the first node, and crashes them after `lifetime`.
fn wave(sim: &mut Simulation, count: usize, lifetime: Duration) -> Vec<NodeIndex> {
    let first = sim.node_indices().len();
    let start = |number| sim.start(&format!("pod-{number}"), config(), &[NodeIndex(0)]);
    let pods: Vec<_> = (first..first + count).map(start).collect();
    sim.run(lifetime);
    for &pod in &pods {
        sim.crash(pod);
    }
    pods
}

/// A cluster of `count` nodes that has run for a minute.
fn settled(seed: u64, count: usize) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(seed);
    let nodes = cluster(&mut sim, count, &config());
    sim.run(MINUTE);
    (sim, nodes)
}

/// Runs until each of `survivors` reports only the survivors as live, and returns how long that took.
fn until_only_survivors_are_live(sim: &mut Simulation, survivors: &[NodeIndex]) -> Duration {
    let is_done = |sim: &Simulation| survivors.iter().all(|&node| live(sim, node) == survivors.len());
    sim.run_until(10 * MINUTE, is_done).expect("the dead are marked as unreachable")
}

fn was_ever_live(sim: &Simulation, viewer: NodeIndex, subject: NodeIndex, since: Duration) -> bool {
    let events = sim.events(viewer).iter().filter(|(at, _)| at.since(Default::default()) >= since);
    events
        .map(|(_, event)| event)
        .any(|event| event.node == *sim.name(subject) && event.kind == EventKind::Live)
}

#[test]
fn waves_of_crashed_pods_are_detected_within_fifteen_intervals() {
    for seed in 0..5 {
        let (mut sim, nodes) = settled(seed, 3);
        for _ in 0..5 {
            wave(&mut sim, 20, SECOND / 2);
        }
        let took = until_only_survivors_are_live(&mut sim, &nodes);
        assert!(took <= 15 * SECOND, "seed {seed}: {took:?}");
    }
}

#[test]
fn writes_between_survivors_do_not_wait_for_crashed_pods() {
    for seed in 0..5 {
        let (mut sim, nodes) = settled(seed, 3);
        for _ in 0..5 {
            wave(&mut sim, 20, SECOND / 2);
        }
        // By now the survivors have probed most of the pods, but have marked few of them as unreachable.
        sim.run(4 * SECOND);
        for turn in 0..10 {
            let key = format!("key-{turn}");
            sim.set(nodes[0], &key, "1");
            let arrived =
                |sim: &Simulation| nodes.iter().all(|&node| text(sim, node, nodes[0], &key).is_some());
            let took = sim.run_until(10 * MINUTE, arrived).expect("the write arrives");
            assert!(took <= 2 * SECOND, "seed {seed}, write {turn}: {took:?}");
            sim.run(SECOND / 2);
        }
    }
}

#[test]
fn a_partition_heals_quickly_among_hundreds_of_dead_members() {
    let (mut sim, nodes) = settled(1, 6);
    for _ in 0..15 {
        wave(&mut sim, 20, SECOND);
        until_only_survivors_are_live(&mut sim, &nodes);
    }
    for attempt in 0..5 {
        // A node that came back lately is not marked as unreachable again for sixty intervals.
        sim.run(2 * MINUTE);
        sim.network.partition(&nodes[..3], &nodes[3..]);
        until_only_survivors_are_live(&mut sim, &nodes[..3]);
        until_only_survivors_are_live(&mut sim, &nodes[3..]);
        sim.network.heal();
        let took = until_only_survivors_are_live(&mut sim, &nodes);
        assert!(took <= 5 * SECOND, "attempt {attempt}: {took:?}");
    }
}

/// One dead node fits a datagram, and two hundred come over a stream.
#[test]
fn a_newcomer_never_reports_as_live_what_its_peers_know_to_be_dead() {
    for dead in [1, 20, 200] {
        let (mut sim, nodes) = settled(2, 3);
        let pods = wave(&mut sim, dead, 5 * SECOND);
        until_only_survivors_are_live(&mut sim, &nodes);
        let newcomer = sim.start("newcomer", config(), &nodes[..1]);
        sim.run(MINUTE);
        assert_eq!(live(&sim, newcomer), 4);
        for pod in pods {
            assert_eq!(standing(&sim, newcomer, pod), Some(MemberState::Unreachable));
            assert!(!was_ever_live(&sim, newcomer, pod, Duration::ZERO), "one of {dead} dead nodes was live");
        }
    }
}

#[test]
fn a_newcomer_corrects_a_verdict_that_its_seed_got_wrong() {
    let (mut sim, nodes) = settled(3, 4);
    sim.network.partition(&nodes[..2], &nodes[2..]);
    until_only_survivors_are_live(&mut sim, &nodes[..2]);
    // The newcomer is on neither side, so it reaches all four.
    let newcomer = sim.start("newcomer", config(), &nodes[..1]);
    let took = sim.run_until(MINUTE, |sim| live(sim, newcomer) == 5).expect("it finds the other side");
    assert!(took <= 10 * SECOND, "{took:?}");
}

#[test]
fn a_crash_is_detected_as_usual_when_another_node_takes_the_address() {
    for seed in 0..5 {
        let (mut sim, nodes) = settled(seed, 4);
        sim.crash(nodes[3]);
        sim.run(SECOND * 3 / 10);
        let successor = sim.start_at_address_of(nodes[3], "successor", config(), &nodes[..1]);
        let is_detected = |sim: &Simulation| {
            let mut viewers = nodes[..3].iter().chain([&successor]);
            viewers.all(|&node| standing(sim, node, nodes[3]) == Some(MemberState::Unreachable))
        };
        let took = sim.run_until(MINUTE, is_detected).expect("the crash is detected");
        assert!(took <= 6 * SECOND, "seed {seed}: {took:?}");
    }
}

#[test]
fn an_instance_is_no_fallback_once_another_node_has_its_address() {
    let (mut sim, nodes) = settled(4, 3);
    let label = |text| Label::new(text).expect("a label");
    let mut register = |id, registration: Registration| {
        let key = Registration::key(&label("pay"), &label(id));
        sim.set(nodes[2], key.as_str(), registration.to_value().as_str().expect("it is JSON"));
    };
    register("local", Registration::new(8080));
    register("remote", Registration::new(8080).with_address([192, 0, 2, 1]));
    let fallbacks = |sim: &Simulation| -> Vec<String> {
        let core = sim.core(nodes[0]);
        let now = sim.moment();
        let all = collect_instances(&core.snapshot(now).nodes, &core.unresponsive_nodes(now));
        all.iter().filter(|one| one.is_doubtful).map(|one: &Instance| one.id.to_string()).collect()
    };
    sim.run(SECOND);
    sim.crash(nodes[2]);
    sim.run(20 * SECOND);
    assert_eq!(fallbacks(&sim), ["local", "remote"]);

    let successor = sim.start_at_address_of(nodes[2], "blog", config(), &nodes[..1]);
    sim.run(5 * SECOND);
    assert_eq!(fallbacks(&sim), ["remote"]);

    sim.crash(successor);
    sim.run(20 * SECOND);
    assert_eq!(fallbacks(&sim), ["remote"], "the first node does not get its address back");
}

/// Pauses the first node while the last one runs a little longer and crashes. The sleeper's socket then holds the dead
/// node's last heartbeats.
fn sleep_through_a_crash(
    seed: u64,
    config: &Config,
    pause: Duration,
) -> (Simulation, Vec<NodeIndex>, Duration) {
    let mut sim = Simulation::new(seed);
    let nodes = cluster(&mut sim, 4, config);
    sim.run(60 * config.interval);
    sim.pause(nodes[0], PausedDelivery::Wait);
    sim.run(config.interval);
    sim.crash(nodes[3]);
    sim.run(pause);
    let woke = sim.now();
    sim.resume(nodes[0]);
    sim.run(60 * config.interval);
    (sim, nodes, woke)
}

#[test]
fn datagrams_that_waited_for_a_sleeper_do_not_bring_back_the_dead() {
    let config = Config { forget_after: MINUTE, ..config() };
    // After the longer pause, the others have forgotten the dead node and dropped its death certificate.
    for pause in [8 * SECOND, 5 * MINUTE] {
        for seed in 0..20 {
            let (sim, nodes, woke) = sleep_through_a_crash(seed, &config, pause);
            for &viewer in &nodes[1..3] {
                assert!(!was_ever_live(&sim, viewer, nodes[3], woke), "seed {seed}, pause {pause:?}");
                assert_eq!(standing(&sim, viewer, nodes[0]), Some(MemberState::Live));
            }
        }
    }
}

#[test]
fn a_sleeper_does_not_blame_its_peers_for_the_datagrams_that_waited() {
    let config = Config { interval: SECOND / 10, ..config() };
    let (sim, nodes, _) = sleep_through_a_crash(0, &config, MINUTE);
    assert_eq!(sim.core(nodes[0]).drop_counts().get("flood"), None);
}
