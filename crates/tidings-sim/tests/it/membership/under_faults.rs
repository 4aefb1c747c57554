//! Membership under everyday operations and imperfect networks: simultaneous leaves, mass crashes,
//! partitions, one-way and flapping links, sudden loss, high latency and suspended machines.

use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{Config, EventKind, Gossiper, MemberState, Moment};
use tidings_sim::{
    DiskAfterCrash, LinkFault, Links, NodeIndex, PausedDelivery, PerMille, Rule, RuleId, Simulation,
};

use crate::sample::{Sample, sampled_test};
use crate::{SECOND, config, member_state};

/// Returns a converged cluster with LAN latencies that has run for about thirty gossip intervals.
fn lan_cluster(seed: u64, node_count: usize, config: &Config) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(seed);
    sim.network.latency = (SECOND / 2_000, SECOND * 3 / 2_000);
    let nodes = sim.start_with_known_members(node_count, config);
    sim.run(30 * config.interval + config.interval * u32::try_from(seed % 10).unwrap() / 10);
    (sim, nodes)
}

/// Makes all `nodes` leave at once, and ends each process as soon as its leave is complete.
fn leave_and_stop(sim: &mut Simulation, nodes: &[NodeIndex]) {
    for &node in nodes {
        sim.leave(node);
    }
    for _ in 0..600 {
        sim.run(SECOND / 100);
        let has_left = |node: &&NodeIndex| sim.is_up(**node) && sim.core(**node).has_left();
        let departed: Vec<_> = nodes.iter().filter(has_left).copied().collect();
        for node in departed {
            sim.crash(node);
        }
    }
    assert!(nodes.iter().all(|&node| !sim.is_up(node)), "all have left within six seconds");
}

/// Counts how often each of `viewers` has marked each of `subjects` as unreachable or live after `since`.
/// Returns one count per pair of distinct nodes.
fn state_change_counts(
    sim: &Simulation,
    viewers: &[NodeIndex],
    subjects: &[NodeIndex],
    since: Moment,
) -> Vec<usize> {
    let count_changes = |viewer: NodeIndex, subject: NodeIndex| {
        let is_change = |kind: &EventKind| matches!(kind, EventKind::Live | EventKind::Unreachable { .. });
        let events = sim.events(viewer).iter().filter(|(event_at, _)| *event_at > since);
        events.filter(|(_, event)| event.node == *sim.name(subject) && is_change(&event.kind)).count()
    };
    let pairs = viewers.iter().flat_map(|&viewer| subjects.iter().map(move |&subject| (viewer, subject)));
    pairs
        .filter(|(viewer, subject)| viewer != subject)
        .map(|(viewer, subject)| count_changes(viewer, subject))
        .collect()
}

fn all_report_member_state(
    sim: &Simulation,
    viewers: &[NodeIndex],
    subjects: &[NodeIndex],
    expected: MemberState,
) -> bool {
    viewers.iter().all(|&viewer| {
        subjects
            .iter()
            .all(|&subject| viewer == subject || member_state(sim, viewer, subject) == Some(expected))
    })
}

/// Runs until `condition` holds and returns how long that took, or `None` if it does not hold within `limit`.
///
/// The condition is checked forty times per second, because checking it after every event would be slow.
fn poll_until(
    sim: &mut Simulation,
    limit: Duration,
    condition: impl Fn(&Simulation) -> bool,
) -> Option<Duration> {
    let started_at = sim.now();
    while sim.now() < started_at + limit {
        if condition(sim) {
            return Some(sim.now() - started_at);
        }
        sim.run(SECOND / 40);
    }
    None
}

fn cut_one_way(sim: &mut Simulation, senders: &[NodeIndex], receivers: &[NodeIndex]) -> RuleId {
    let links = Links::from_to(senders.iter().copied(), receivers.iter().copied());
    sim.network.add_rule(Rule { links, fault: LinkFault::Cut })
}

#[test]
fn simultaneous_leaves_reach_all_remaining_nodes() {
    for (node_count, leaver_count, loss) in [(8, 5, 0), (10, 9, 0), (10, 9, 250), (40, 39, 250)] {
        for seed in 0..10 {
            let (mut sim, nodes) = lan_cluster(seed, node_count, &config());
            sim.network.loss = PerMille(loss);
            sim.run(10 * SECOND);
            leave_and_stop(&mut sim, &nodes[..leaver_count]);
            let remaining = &nodes[leaver_count..];
            let all_detected = |sim: &Simulation| {
                all_report_member_state(sim, remaining, &nodes[..leaver_count], MemberState::Departed)
            };
            poll_until(&mut sim, 20 * SECOND, all_detected)
                .unwrap_or_else(|| panic!("{leaver_count} of {node_count}, loss {loss}, seed {seed}"));
        }
    }
}

#[test]
fn sole_peer_notices_a_leave_right_after_a_restart() {
    for seed in 0..10 {
        let (mut sim, nodes) = lan_cluster(seed, 2, &config());
        leave_and_stop(&mut sim, &nodes[1..]);
        sim.restart(nodes[1], DiskAfterCrash::Kept);
        sim.run(SECOND / 2);
        leave_and_stop(&mut sim, &nodes[1..]);
        sim.run(5 * SECOND);
        assert_eq!(member_state(&sim, nodes[0], nodes[1]), Some(MemberState::Departed), "seed {seed}");
    }
}

/// A node starts to leave, and its machine is suspended for a minute before any peer has learned of that. The
/// leave completes soon after the machine resumes.
#[test]
fn leave_completes_after_a_pause() {
    for seed in 0..10 {
        let (mut sim, nodes) = lan_cluster(seed, 5, &config());
        let cut_rule = cut_one_way(&mut sim, &nodes[4..], &nodes[..4]);
        sim.leave(nodes[4]);
        sim.run(SECOND / 10);
        sim.pause(nodes[4], PausedDelivery::AreLost);
        sim.network.remove_rule(cut_rule);
        sim.run(60 * SECOND);
        sim.resume(nodes[4]);
        let has_left = |sim: &Simulation| sim.core(nodes[4]).has_left();
        sim.run_until(3 * SECOND, has_left).expect("the leave completes soon after the node resumes");
        assert!(sim.core(nodes[4]).is_departure_confirmed(), "seed {seed}");
        sim.crash(nodes[4]);
        sim.run(5 * SECOND);
        assert!(
            all_report_member_state(&sim, &nodes[..4], &nodes[4..], MemberState::Departed),
            "seed {seed}"
        );
    }
}

fn survivors_detect_a_mass_crash_quickly(sample: Sample) {
    for (node_count, crash_count, seed_count) in
        [(6, 3, 6), (3, 2, 6), (13, 10, 6), (43, 40, 4), (100, 50, 2)]
    {
        for seed in 0..sample.pick(1, seed_count) {
            let (mut sim, nodes) = lan_cluster(seed, node_count, &config());
            let started_at = sim.moment();
            for &node in &nodes[..crash_count] {
                sim.crash(node);
            }
            let all_detected = |sim: &Simulation| {
                all_report_member_state(
                    sim,
                    &nodes[crash_count..],
                    &nodes[..crash_count],
                    MemberState::Unreachable,
                )
            };
            let elapsed =
                poll_until(&mut sim, 40 * SECOND, all_detected).expect("the survivors detect every crash");
            println!("{crash_count} of {node_count}, seed {seed}: {elapsed:?}");
            // When many nodes have crashed, each gets fewer probes, so the last few verdicts take longer.
            let limit_secs = if crash_count >= 16 { 30 } else { 12 };
            assert!(
                elapsed <= limit_secs * SECOND,
                "{crash_count} of {node_count}, seed {seed}: {elapsed:?}"
            );
            sim.run(60 * SECOND);
            let max_changes =
                state_change_counts(&sim, &nodes[crash_count..], &nodes[..crash_count], started_at)
                    .into_iter()
                    .max();
            assert_eq!(
                max_changes,
                Some(1),
                "{crash_count} of {node_count}, seed {seed}: nobody is back from the dead"
            );
        }
    }
}
sampled_test!(survivors_detect_a_mass_crash_quickly);

#[test]
fn partitioned_pairs_mark_each_other_unreachable_within_twelve_intervals() {
    for seed in 0..10 {
        let (mut sim, nodes) = lan_cluster(seed, 4, &config());
        sim.network.partition(&nodes[..2], &nodes[2..]);
        sim.run(12 * SECOND);
        let (left, right) = nodes.split_at(2);
        assert!(all_report_member_state(&sim, left, right, MemberState::Unreachable), "seed {seed}");
        assert!(all_report_member_state(&sim, right, left, MemberState::Unreachable), "seed {seed}");
        assert!(
            all_report_member_state(&sim, left, left, MemberState::Live)
                && all_report_member_state(&sim, right, right, MemberState::Live)
        );
    }
}

/// A node that loses contact with all peers reports after three gossip intervals that it is alone. It marks
/// no peer as unreachable for eight intervals, and has marked them all after twelve.
#[test]
fn node_reports_isolation_before_marking_peers_unreachable() {
    for (seed, node_count) in [(0, 3), (1, 5), (2, 12), (3, 40)] {
        let (mut sim, nodes) = lan_cluster(seed, node_count, &config());
        let isolated = &nodes[..1];
        let others = &nodes[1..];
        let started_at = sim.moment();
        sim.network.partition(isolated, others);
        sim.run(SECOND * 31 / 10);
        let unresponsive = sim.core(nodes[0]).unresponsive_nodes(sim.moment());
        assert!(
            unresponsive.is_alone && unresponsive.nodes.len() == others.len(),
            "{node_count} nodes: {unresponsive:?}"
        );
        sim.run(SECOND * 49 / 10);
        assert_eq!(
            state_change_counts(&sim, isolated, others, started_at).into_iter().max(),
            Some(0),
            "{node_count} nodes"
        );
        sim.network.heal();
        sim.run(30 * SECOND);
        assert_eq!(
            state_change_counts(&sim, isolated, others, started_at).into_iter().max(),
            Some(0),
            "{node_count} nodes"
        );
        assert!(sim.core(nodes[0]).unresponsive_nodes(sim.moment()).nodes.is_empty());
        sim.network.partition(isolated, others);
        sim.run(12 * SECOND);
        assert!(
            all_report_member_state(&sim, isolated, others, MemberState::Unreachable),
            "{node_count} nodes"
        );
    }
}

/// Ten of twelve nodes crash. After about three gossip intervals, the two survivors list all ten as
/// unresponsive (not answering probes) or unreachable.
#[test]
fn crashed_nodes_are_listed_unresponsive_before_unreachable() {
    let mut detection_times = Vec::new();
    for seed in 0..40 {
        let (mut sim, nodes) = lan_cluster(seed, 12, &config());
        for &node in &nodes[..10] {
            sim.crash(node);
        }
        let all_reported = |sim: &Simulation| {
            let reported_count = |core: &Gossiper| {
                core.unresponsive_nodes(sim.moment()).nodes.len() + core.member_counts()[1].1
            };
            nodes[10..].iter().all(|&viewer| reported_count(sim.core(viewer)) == 10)
        };
        detection_times
            .push(poll_until(&mut sim, 12 * SECOND, all_reported).expect("the crashed nodes are reported"));
    }
    detection_times.sort_unstable();
    println!("median {:?}, worst {:?}", detection_times[20], detection_times[39]);
    assert!(
        detection_times[20] <= SECOND * 31 / 10 && detection_times[39] <= 5 * SECOND,
        "{detection_times:?}"
    );
}

/// Once a crashed node has been listed as unresponsive or unreachable, it never appears responsive again.
/// This holds even if it stalled and recovered shortly before the crash.
#[test]
fn crashed_node_never_appears_responsive_again() {
    for (seed, node_count) in (0..60).zip([2, 3, 3, 5, 8, 12].into_iter().cycle()) {
        let mut sim = Simulation::new(seed);
        let nodes = sim.start_warm(node_count, &config());
        sim.run(5 * SECOND + SECOND * u32::try_from(seed % 7).unwrap() / 7);
        sim.pause(nodes[1], PausedDelivery::Wait);
        sim.run(4 * SECOND);
        sim.resume(nodes[1]);
        sim.run(3 * SECOND);
        let viewer = nodes[0];
        let crashed = &nodes[1..];
        let started_at = sim.now();
        for &node in crashed {
            sim.crash(node);
        }
        let appears_responsive = |sim: &Simulation, node: NodeIndex| {
            let silent = sim.core(viewer).unresponsive_nodes(sim.moment()).nodes;
            member_state(sim, viewer, node) == Some(MemberState::Live) && !silent.contains(sim.name(node))
        };
        let mut first_reported = vec![None; crashed.len()];
        for _ in 0..80 * 20 {
            sim.run(SECOND / 20);
            for (reported_at, &node) in first_reported.iter_mut().zip(crashed) {
                let is_responsive = appears_responsive(&sim, node);
                assert!(
                    !is_responsive || reported_at.is_none(),
                    "{node_count} nodes, seed {seed}: {node:?} was named at {reported_at:?}, and not at {:?}",
                    sim.now()
                );
                if reported_at.is_none() && !is_responsive {
                    *reported_at = Some(sim.now());
                }
            }
        }
        let is_soon = |reported_at: &Option<Duration>| {
            reported_at.is_some_and(|reported_at| reported_at <= started_at + 12 * SECOND)
        };
        assert!(
            first_reported.iter().all(is_soon),
            "{node_count} nodes, seed {seed}: {first_reported:?}, since {started_at:?}"
        );
    }
}

/// No running node is listed as unresponsive during up to an hour of 25 % packet loss.
fn running_nodes_stay_responsive_under_25_percent_loss(sample: Sample) {
    for (seed, node_count, minutes) in [(0, 2, 60), (1, 3, 60), (2, 12, 60), (3, 40, 20), (4, 300, 2)] {
        let (mut sim, nodes) = lan_cluster(seed, node_count, &config());
        sim.network.loss = PerMille(250);
        sim.run(30 * SECOND);
        for _ in 0..sample.pick(6, 60) * minutes {
            sim.run(SECOND);
            let silent_peers = |&node: &NodeIndex| sim.core(node).unresponsive_nodes(sim.moment()).nodes;
            let silent: Vec<_> = nodes.iter().flat_map(silent_peers).collect();
            assert!(silent.is_empty(), "{silent:?}: {node_count} nodes, at {:?}", sim.now());
        }
    }
}
sampled_test!(running_nodes_stay_responsive_under_25_percent_loss);

/// Five of a hundred nodes cannot send, or cannot receive, for twenty seconds out of every forty. Those five
/// may mark others as unreachable, and be marked themselves. The other nodes must keep seeing each other as
/// live.
fn flapping_one_way_links_do_not_affect_healthy_nodes(sample: Sample) {
    for is_inbound_cut in [true, false] {
        let (mut sim, nodes) = lan_cluster(4, sample.pick(30, 100), &config());
        let (faulty, healthy) = nodes.split_at(5);
        let started_at = sim.moment();
        for _ in 0..3 {
            let rule = if is_inbound_cut {
                cut_one_way(&mut sim, healthy, faulty)
            } else {
                cut_one_way(&mut sim, faulty, healthy)
            };
            sim.run(20 * SECOND);
            sim.network.remove_rule(rule);
            sim.run(20 * SECOND);
        }
        assert_eq!(
            state_change_counts(&sim, healthy, healthy, started_at).into_iter().max(),
            Some(0),
            "deaf: {is_inbound_cut}"
        );
        let flaps = state_change_counts(&sim, healthy, faulty, started_at).into_iter().max();
        assert!(flaps <= Some(2), "deaf: {is_inbound_cut}: {flaps:?} changes of a state");
    }
}
sampled_test!(flapping_one_way_links_do_not_affect_healthy_nodes);

/// During a partition, each side marks the other as unreachable. That reflects only the cut links, so those
/// verdicts must not spread to other nodes after healing. Soon all nodes see each other as live again.
fn healing_a_partition_causes_no_false_positives(sample: Sample) {
    for (seed, seconds) in [(0, 3), (1, 6), (2, 10), (3, 20), (4, 60), (54, 60)] {
        let (mut sim, nodes) = lan_cluster(seed, sample.pick(30, 100), &config());
        let (minority, majority) = nodes.split_at(5);
        let started_at = sim.moment();
        sim.network.partition(minority, majority);
        sim.run(seconds * SECOND);
        sim.network.heal();
        poll_until(&mut sim, 10 * SECOND, |sim| {
            all_report_member_state(sim, &nodes, &nodes, MemberState::Live)
        })
        .unwrap_or_else(|| panic!("not all are live ten seconds after a cut of {seconds} s"));
        sim.run(50 * SECOND);
        assert_eq!(
            state_change_counts(&sim, majority, majority, started_at).into_iter().max(),
            Some(0),
            "{seconds} s"
        );
        assert_eq!(
            state_change_counts(&sim, minority, minority, started_at).into_iter().max(),
            Some(0),
            "{seconds} s"
        );
        assert!(all_report_member_state(&sim, &nodes, &nodes, MemberState::Live), "{seconds} s");
    }
}
sampled_test!(healing_a_partition_causes_no_false_positives);

/// Once a partition has healed, no node warns about one-way links between its two sides.
#[test]
fn healed_partition_leaves_no_one_way_link_warnings() {
    let (mut sim, nodes) = lan_cluster(3, 60, &config());
    let (left, right) = nodes.split_at(30);
    sim.network.partition(left, right);
    sim.run(60 * SECOND);
    sim.network.heal();
    sim.run_until(60 * SECOND, |sim| all_report_member_state(sim, &nodes, &nodes, MemberState::Live))
        .expect("all are back");
    for _ in 0..60 {
        let one_way_counts =
            nodes.iter().map(|&node| sim.core(node).unresponsive_nodes(sim.moment()).one_way.len());
        assert_eq!(one_way_counts.sum::<usize>(), 0, "at {:?}", sim.now());
        sim.run(SECOND);
    }
}

fn sudden_packet_loss_causes_no_false_positives(sample: Sample) {
    for loss in [250, 400, 500] {
        let (mut sim, nodes) = lan_cluster(6, sample.pick(30, 100), &config());
        sim.run(600 * SECOND);
        let started_at = sim.moment();
        sim.network.loss = PerMille(loss);
        sim.run(60 * SECOND);
        assert_eq!(
            state_change_counts(&sim, &nodes, &nodes, started_at).into_iter().max(),
            Some(0),
            "loss {loss}"
        );
    }
}
sampled_test!(sudden_packet_loss_causes_no_false_positives);

/// Even if the round trip takes longer than half a gossip interval, no node is suspected once the round-trip
/// time is known. A crash is still detected.
#[test]
fn probe_timeout_adapts_to_high_latency() {
    let interval = Duration::from_millis(200);
    for (seed, latency_millis) in [(0, 50), (1, 60), (2, 90)] {
        let config = Config { interval, ..config() };
        let mut sim = Simulation::new(seed);
        sim.network.latency =
            (Duration::from_millis(latency_millis), Duration::from_millis(latency_millis + 10));
        let nodes = sim.start_with_known_members(8, &config);
        sim.run(60 * interval);
        let started_at = sim.moment();
        for _ in 0..300 {
            sim.run(interval);
            let suspected_count = nodes
                .iter()
                .map(|&node| sim.core(node).bookkeeping_stats(sim.moment()).accused)
                .sum::<usize>();
            assert_eq!(suspected_count, 0, "{latency_millis} ms one way, at {:?}", sim.now());
        }
        assert_eq!(state_change_counts(&sim, &nodes, &nodes, started_at).into_iter().max(), Some(0));
        sim.crash(nodes[0]);
        sim.run(12 * interval);
        assert!(
            all_report_member_state(&sim, &nodes[1..], &nodes[..1], MemberState::Unreachable),
            "{latency_millis} ms one way"
        );
    }
}

/// A node is partitioned repeatedly, for up to thirty gossip intervals each time. Its reported member state
/// changes at most twice, and it is live again after each partition.
#[test]
fn member_state_flapping_is_damped() {
    for (seed, phase_secs) in [(12, 12), (20, 15), (30, 30)].into_iter().enumerate() {
        let (mut sim, nodes) = lan_cluster(seed as u64, 20, &config());
        let (flapping, others) = nodes.split_at(1);
        let started_at = sim.moment();
        for _ in 0..6 {
            sim.network.partition(flapping, others);
            sim.run(phase_secs.0 * SECOND);
            sim.network.heal();
            sim.run(phase_secs.1 * SECOND);
            assert!(
                all_report_member_state(&sim, others, flapping, MemberState::Live),
                "{phase_secs:?}: it is back"
            );
        }
        let max_changes = state_change_counts(&sim, others, flapping, started_at).into_iter().max();
        assert!(max_changes <= Some(2), "{phase_secs:?}: {max_changes:?} changes");
    }
}

/// With twenty rounds per second, the median time to detect a crash is at most half a second.
#[test]
fn short_interval_detects_a_crash_within_half_a_second() {
    let interval = Duration::from_millis(50);
    for node_count in [2, 5, 30] {
        let mut detection_times = Vec::new();
        for seed in 0..15 {
            let (mut sim, nodes) = lan_cluster(seed, node_count, &Config { interval, ..config() });
            sim.crash(nodes[0]);
            let all_detected = |sim: &Simulation| {
                all_report_member_state(sim, &nodes[1..], &nodes[..1], MemberState::Unreachable)
            };
            detection_times.push(poll_until(&mut sim, 5 * SECOND, all_detected).expect("it is seen"));
        }
        detection_times.sort_unstable();
        println!("{node_count} nodes: median {:?}, worst {:?}", detection_times[7], detection_times[14]);
        assert!(detection_times[7] <= SECOND / 2, "{node_count} nodes: {detection_times:?}");
    }
}

/// When a suspended machine resumes, its node accounts for the time that passed. Keys that expired meanwhile
/// are gone, and the node marks no peer as unreachable for not having heard from it.
#[test]
fn ttl_expires_while_a_machine_is_suspended() {
    let (mut sim, nodes) = lan_cluster(9, 5, &config());
    let lease = tidings_core::Lifetime::ttl(20 * SECOND);
    sim.set_for(nodes[0], "lease", "held", lease);
    sim.run(3 * SECOND);
    let started_at = sim.moment();
    sim.pause(nodes[0], PausedDelivery::AreLost);
    sim.run(3_600 * SECOND);
    sim.network.partition(&nodes[..1], &nodes[1..]);
    sim.resume(nodes[0]);
    assert!(sim.value(nodes[0], nodes[0], "lease").is_none(), "its own lease is over");
    sim.run(SECOND);
    assert_eq!(state_change_counts(&sim, &nodes[..1], &nodes[1..], started_at).into_iter().max(), Some(0));
}

#[test]
fn four_nodes_that_leave_together_stop_promptly() {
    let is_slow = |&seed: &u64| {
        let mut sim = Simulation::new(crate::offset_seed(seed));
        let nodes = crate::start_cluster(&mut sim, 4, &config());
        sim.run(10 * SECOND);
        for &node in &nodes {
            sim.leave(node);
            sim.run(Duration::from_millis(seed % 5));
        }
        sim.run_until(SECOND * 45 / 100, |sim| nodes.iter().all(|&node| sim.core(node).has_left())).is_none()
    };
    let slow_count = (0..200).filter(is_slow).count();
    println!("{slow_count} of 200 runs were slow");
    assert!(slow_count <= 10);
}
