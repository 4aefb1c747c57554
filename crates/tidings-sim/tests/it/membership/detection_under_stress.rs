//! Failures are detected correctly while the observers are throttled, stalled or busy, and while nodes come and go.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{EventKind, Gossiper, MemberState};
use tidings_sim::{Links, NodeIndex, PausedDelivery, Simulation, ballast};

use crate::membership::cpu_overload::place_on_shared_host;
use crate::{SECOND, config, live_member_count, member_state};

fn lan_cluster(seed: u64, node_count: usize) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(seed);
    sim.network.latency = (SECOND / 10_000, SECOND / 2_000);
    let nodes = sim.start_with_known_members(node_count, &config());
    sim.run(20 * SECOND);
    (sim, nodes)
}

/// A pattern in which nodes are stopped again and again. All times are multiples of ten milliseconds.
struct Stalls {
    stall_millis: usize,
    period_millis: usize,
    /// How much later the stalls of each node begin than those of the previous node.
    offset_millis: usize,
}

impl Stalls {
    /// Stalls `nodes` until `is_done` holds at the end of a period, or `limit` has passed. Returns whether it held.
    fn run_until(
        &self,
        sim: &mut Simulation,
        nodes: &[NodeIndex],
        limit: Duration,
        is_done: impl Fn(&Simulation) -> bool,
    ) -> bool {
        let deadline = sim.now() + limit;
        while !is_done(sim) && sim.now() < deadline {
            for millis in (0..self.period_millis).step_by(10) {
                for (position, &node) in nodes.iter().enumerate() {
                    match (millis + position * self.offset_millis) % self.period_millis {
                        0 => sim.pause(node, PausedDelivery::Wait),
                        phase if phase == self.stall_millis => sim.resume(node),
                        _ => {}
                    }
                }
                sim.run(SECOND / 100);
            }
        }
        is_done(sim)
    }
}

/// Returns whether the lookups of `viewer` omit `subject`.
fn is_omitted(sim: &Simulation, viewer: NodeIndex, subject: NodeIndex) -> bool {
    member_state(sim, viewer, subject) == Some(MemberState::Unreachable)
        || sim.core(viewer).unresponsive_nodes(sim.moment()).excludes(sim.name(subject))
}

/// Returns how often `viewers` have marked one of `subjects` as unreachable.
fn verdict_count(sim: &Simulation, viewers: &[NodeIndex], subjects: &[NodeIndex]) -> usize {
    let events = viewers.iter().flat_map(|&viewer| sim.events(viewer));
    let verdicts = events.filter(|(_, event)| matches!(event.kind, EventKind::Unreachable { .. }));
    verdicts.filter(|(_, event)| subjects.iter().any(|&subject| *sim.name(subject) == event.node)).count()
}

#[test]
fn nodes_under_a_cpu_quota_detect_a_mass_failure_within_fifteen_intervals() {
    for (seed, offset_millis) in [(0, 0), (1, 90)] {
        let (mut sim, nodes) = lan_cluster(seed, 45);
        let (survivors, lost) = nodes.split_at(5);
        let quota = Stalls { stall_millis: 370, period_millis: 430, offset_millis };
        quota.run_until(&mut sim, survivors, 12 * SECOND, |_| false);
        for &node in lost {
            sim.lose_machine(node);
        }
        let is_detected = |sim: &Simulation| survivors.iter().all(|&node| live_member_count(sim, node) <= 5);
        assert!(quota.run_until(&mut sim, survivors, 15 * SECOND, is_detected), "seed {seed}");
        assert_eq!(verdict_count(&sim, survivors, survivors), 0, "seed {seed}");
    }
}

#[test]
fn answers_that_wait_in_the_socket_during_a_stall_are_not_failed_probes() {
    let (mut sim, nodes) = lan_cluster(0, 5);
    sim.run_until(2 * SECOND, |sim| sim.core(nodes[0]).bookkeeping_stats(sim.moment()).exchanges > 0)
        .unwrap();
    // The answer arrives just after the node resumes, as if its timer had run before it read the socket.
    sim.network.latency = (SECOND / 5 + SECOND / 500, SECOND / 5 + SECOND / 400);
    sim.pause(nodes[0], PausedDelivery::Wait);
    sim.run(SECOND / 1_000);
    sim.network.latency = (SECOND / 10_000, SECOND / 2_000);
    sim.run(SECOND / 5);
    sim.resume(nodes[0]);
    assert_eq!(sim.core(nodes[0]).bookkeeping_stats(sim.moment()).accused, 0);
}

#[test]
fn node_that_keeps_stalling_detects_a_crash_within_twelve_intervals() {
    for node_count in [2, 5] {
        let (mut sim, nodes) = lan_cluster(0, node_count);
        let stalls = Stalls { stall_millis: 1_550, period_millis: 1_900, offset_millis: 0 };
        stalls.run_until(&mut sim, &nodes[..1], 10 * SECOND, |_| false);
        sim.lose_machine(nodes[1]);
        let is_detected =
            |sim: &Simulation| member_state(sim, nodes[0], nodes[1]) == Some(MemberState::Unreachable);
        assert!(stalls.run_until(&mut sim, &nodes[..1], 12 * SECOND, is_detected), "{node_count} nodes");
    }
}

/// Partners are random, so only many runs include one in which nobody draws the lost node for a while. Its late
/// answers have also raised its peers' probe timeouts.
#[test]
fn throttled_node_that_is_cut_off_is_always_omitted_within_six_intervals() {
    for seed in 0..300 {
        let (mut sim, nodes) = lan_cluster(seed, 5);
        let (lost, viewers) = nodes.split_at(2);
        let throttled = lost[0];
        let quota = Stalls { stall_millis: 370, period_millis: 430, offset_millis: 0 };
        quota.run_until(&mut sim, &[throttled], 35 * SECOND, |_| false);
        assert_eq!(verdict_count(&sim, &nodes, &nodes), 0, "seed {seed}");
        sim.network.partition(lost, viewers);
        sim.run(6 * SECOND);
        assert!(viewers.iter().all(|&viewer| is_omitted(&sim, viewer, throttled)), "seed {seed}");
    }
}

/// The node's answers are late, so its probes time out slowly, and each failure means little.
#[test]
fn node_behind_a_full_link_is_omitted_within_six_intervals_of_silence() {
    for seed in 0..20 {
        let (mut sim, nodes) = lan_cluster(seed, 5);
        let (&slow, viewers) = nodes.split_first().unwrap();
        for links in [Links::FromAny([slow].into()), Links::ToAny([slow].into())] {
            sim.network.limit_bandwidth(links, NonZeroU32::new(2_000).unwrap());
        }
        sim.set(slow, "large", &ballast(seed, 60_000));
        for number in 0..100 {
            sim.set(nodes[number % nodes.len()], "counter", &number.to_string());
            sim.run(SECOND / 4);
            assert!(!viewers.iter().any(|&viewer| is_omitted(&sim, viewer, slow)), "seed {seed}");
        }
        sim.lose_machine(slow);
        // The node is not silent until its last datagrams have left the queue.
        let max_queue_delay = SECOND;
        sim.run(max_queue_delay + 6 * SECOND);
        assert!(viewers.iter().all(|&viewer| is_omitted(&sim, viewer, slow)), "seed {seed}");
    }
}

#[test]
#[ignore = "a median needs its full sample"]
fn stress_dead_nodes_stay_dead_when_a_third_of_150_are_lost_on_busy_hosts() {
    let mut detection_times = Vec::new();
    for seed in 0..5 {
        let (mut sim, nodes) = lan_cluster(seed, 150);
        let (survivors, lost) = nodes.split_at(100);
        for group in survivors.chunks(50) {
            place_on_shared_host(&mut sim, group, 2.5);
        }
        sim.run(12 * SECOND);
        for &node in lost {
            sim.lose_machine(node);
        }
        let has_detected_all = |core: &Gossiper| core.member_counts()[1].1 == lost.len();
        let times = sim.run_until_each(survivors, 60 * SECOND, has_detected_all);
        detection_times.push(times[survivors.len() - 1]);
        sim.run(10 * SECOND);
        assert!(survivors.iter().all(|&node| has_detected_all(sim.core(node))), "seed {seed}");
        assert_eq!(verdict_count(&sim, survivors, &nodes), survivors.len() * lost.len(), "seed {seed}");
    }
    detection_times.sort_unstable();
    println!("{detection_times:?}");
    assert!(detection_times[2] <= 30 * SECOND, "{detection_times:?}");
}

/// Each short-lived node is gone before it could confirm the failure of another.
#[test]
fn rapid_turnover_does_not_keep_dead_nodes_live() {
    let (mut sim, permanent) = lan_cluster(0, 3);
    let mut stopped_at = BTreeMap::new();
    for number in 0..75 {
        let node = sim.start(&format!("job-{number}"), config(), &permanent);
        sim.run(SECOND / 5);
        sim.crash(node);
        stopped_at.insert(sim.name(node).clone(), sim.moment());
    }
    sim.run(15 * SECOND);
    assert_eq!(live_member_count(&sim, permanent[0]), 3);
    let verdicts = sim
        .events(permanent[0])
        .iter()
        .filter(|(_, event)| matches!(event.kind, EventKind::Unreachable { .. }));
    let mut delays: Vec<_> = verdicts.map(|(at, event)| at.since(stopped_at[&event.node])).collect();
    delays.sort_unstable();
    assert!(delays[delays.len() / 2] <= 4 * SECOND, "{delays:?}");
}

/// Deltas could fill every response to this node, and leave no room for the verdicts that it has missed.
#[test]
fn resumed_node_with_a_backlog_omits_lost_nodes_within_six_intervals() {
    for seed in 0..20 {
        let (mut sim, nodes) = lan_cluster(seed, 13);
        let (&paused, peers) = nodes.split_first().unwrap();
        let (lost, writers) = peers.split_at(3);
        sim.pause(paused, PausedDelivery::Wait);
        for &node in lost {
            sim.lose_machine(node);
        }
        for number in 0..300 {
            for &writer in writers {
                sim.set(writer, &format!("key-{number}"), &ballast(number, 40));
            }
        }
        sim.run(30 * SECOND);
        sim.network.limit_bandwidth(Links::ToAny([paused].into()), NonZeroU32::new(18_000).unwrap());
        sim.resume(paused);
        sim.run(6 * SECOND);
        assert!(lost.iter().all(|&node| is_omitted(&sim, paused, node)), "seed {seed}");
        assert_eq!(verdict_count(&sim, &[paused], writers), 0, "seed {seed}");
    }
}
