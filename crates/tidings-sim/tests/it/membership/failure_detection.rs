//! Failure detection: crashed nodes are marked as unreachable quickly, and running nodes are not, despite
//! packet loss, pauses and cut links.
//!
//! Detection combines SWIM-style direct and indirect probes with a phi accrual detector. To convict a node
//! means to mark it as unreachable.

use std::time::Duration;

use tidings_core::{Config, EventKind, Gossiper, MemberState, Moment, RumorSpread, UnreachableCause};
use tidings_sim::{DiskAfterCrash, NodeIndex, PausedDelivery, PerMille, Simulation};

use crate::sample::{Sample, sampled_test};
use crate::{MINUTE, SECOND, config, member_state, start_cluster};

/// Returns how many times `viewer` has marked a node as unreachable since `start_time`.
fn count_unreachable_events(sim: &Simulation, viewer: NodeIndex, start_time: Duration) -> usize {
    let start_moment = Moment::default() + start_time;
    let events = sim.events(viewer).iter().filter(|(event_at, _)| *event_at >= start_moment);
    events.filter(|(_, event)| matches!(event.kind, EventKind::Unreachable { .. })).count()
}

#[test]
fn all_nodes_detect_a_crash_and_the_restart() {
    let mut sim = Simulation::new(1);
    let nodes = start_cluster(&mut sim, 5, &config());
    sim.set(nodes[4], "color", "green");
    sim.run(MINUTE);
    sim.crash(nodes[4]);
    let all_see_unreachable = |sim: &Simulation| {
        nodes[..4].iter().all(|&node| member_state(sim, node, nodes[4]) == Some(MemberState::Unreachable))
    };
    let elapsed = sim.run_until(5 * MINUTE, all_see_unreachable).expect("all nodes detect the crash");
    assert!(elapsed < 10 * SECOND, "{elapsed:?}");
    assert_eq!(sim.value(nodes[0], nodes[4], "color").unwrap().value.as_str(), Some("green"));
    let old_generation = sim.member(nodes[0], nodes[4]).unwrap().generation;
    sim.restart(nodes[4], DiskAfterCrash::Lost);
    let all_see_live = |sim: &Simulation| {
        nodes[..4].iter().all(|&node| member_state(sim, node, nodes[4]) == Some(MemberState::Live))
    };
    sim.run_until(MINUTE, all_see_live).expect("all nodes see the restart");
    assert!(sim.member(nodes[0], nodes[4]).unwrap().generation > old_generation);
}

/// A crash soon after a restart is detected as quickly as the first crash. Flap damping, which delays marking
/// the same node as unreachable twice, does not apply to a new incarnation.
#[test]
fn second_crash_is_detected_as_quickly_as_the_first() {
    let mut sim = Simulation::new(12);
    let nodes = start_cluster(&mut sim, 5, &config());
    let all_report_member_state = |sim: &Simulation, expected| {
        nodes[..4].iter().all(|&node| member_state(sim, node, nodes[4]) == Some(expected))
    };
    for _ in 0..2 {
        sim.run(15 * SECOND);
        sim.crash(nodes[4]);
        let elapsed = sim.run_until(2 * MINUTE, |sim| all_report_member_state(sim, MemberState::Unreachable));
        assert!(elapsed.is_some_and(|elapsed| elapsed < 10 * SECOND), "{elapsed:?}");
        sim.restart(nodes[4], DiskAfterCrash::Kept);
        sim.run_until(MINUTE, |sim| all_report_member_state(sim, MemberState::Live))
            .expect("all nodes see the restart");
    }
}

#[test]
fn crash_is_detected_in_a_two_node_cluster() {
    let mut sim = Simulation::new(2);
    let nodes = start_cluster(&mut sim, 2, &config());
    sim.run(MINUTE);
    sim.crash(nodes[1]);
    let is_crash_detected =
        |sim: &Simulation| member_state(sim, nodes[0], nodes[1]) == Some(MemberState::Unreachable);
    let elapsed = sim.run_until(MINUTE, is_crash_detected).expect("the crash is detected");
    assert!(elapsed < 10 * SECOND, "{elapsed:?}: its own attempts are enough where there is nobody to ask");
    let (_, last_event) = sim.events(nodes[0]).last().unwrap();
    assert!(
        matches!(last_event.kind, EventKind::Unreachable { cause: UnreachableCause::Attempts, .. }),
        "{last_event:?}"
    );
}

/// Crashes are detected even under a write load so heavy that every gossip reply says that more updates are
/// pending. That backlog must not suspend failure detection.
#[test]
fn crash_is_detected_under_heavy_write_load() {
    let mut sim = Simulation::new(11);
    let config = Config { mongering: RumorSpread::Off, ..config() };
    let nodes = start_cluster(&mut sim, 8, &config);
    let value = "v".repeat(200);
    let write_burst = |sim: &mut Simulation, nodes: &[NodeIndex]| {
        for &node in nodes {
            for key in 0..40 {
                sim.set(node, &format!("key-{key}"), &value);
            }
        }
        sim.run(SECOND / 4);
    };
    for _ in 0..80 {
        write_burst(&mut sim, &nodes);
    }
    sim.crash(nodes[7]);
    for _ in 0..24 {
        write_burst(&mut sim, &nodes[..7]);
    }
    for &viewer in &nodes[..7] {
        assert_eq!(member_state(&sim, viewer, nodes[7]), Some(MemberState::Unreachable));
    }
    assert!(sim.counts().streams > 50, "{:?}", sim.counts());
}

#[test]
fn graceful_leave_is_not_reported_as_a_crash() {
    let mut sim = Simulation::new(3);
    let nodes = start_cluster(&mut sim, 6, &config());
    sim.set(nodes[2], "color", "green");
    sim.run(10 * SECOND);
    sim.leave(nodes[2]);
    sim.run_until(10 * SECOND, |sim| sim.core(nodes[2]).has_left()).expect("the leave completes");
    sim.crash(nodes[2]);
    let others: Vec<_> = nodes.iter().copied().filter(|&node| node != nodes[2]).collect();
    let all_see_departed = |sim: &Simulation| {
        others.iter().all(|&node| member_state(sim, node, nodes[2]) == Some(MemberState::Departed))
    };
    sim.run_until(MINUTE, all_see_departed).expect("all nodes see the leave");
    let started_at = sim.now();
    sim.run(5 * MINUTE);
    assert!(all_see_departed(&sim), "the node stays departed");
    assert!(others.iter().all(|&node| count_unreachable_events(&sim, node, started_at) == 0));
}

/// A node that resumes from a pause has heard nothing from its peers, but does not mark them as unreachable.
/// This holds whether their datagrams were queued or lost.
#[test]
fn resumed_node_marks_no_peer_unreachable() {
    for paused_delivery in [PausedDelivery::Wait, PausedDelivery::AreLost] {
        for (seed, seconds) in [1, 3, 10, 30, 60, 300].into_iter().enumerate() {
            let mut sim = Simulation::new(460 + seed as u64);
            let nodes = start_cluster(&mut sim, 8, &config());
            sim.run(MINUTE);
            sim.pause(nodes[3], paused_delivery);
            sim.run(Duration::from_secs(seconds));
            let resumed_at = sim.now();
            sim.resume(nodes[3]);
            sim.run(2 * MINUTE);
            assert_eq!(
                count_unreachable_events(&sim, nodes[3], resumed_at),
                0,
                "after {seconds} s, datagrams {paused_delivery:?}"
            );
            assert!(nodes.iter().all(|&node| member_state(&sim, node, nodes[3]) == Some(MemberState::Live)));
        }
    }
}

/// With a very high phi threshold, a crashed node is probed for a long time before it is marked as
/// unreachable. No counter overflows meanwhile.
#[test]
fn hour_of_failed_probes_causes_no_overflow() {
    let mut sim = Simulation::new(6);
    let high_threshold_config = Config { threshold: 100.0, ..config() };
    let nodes = start_cluster(&mut sim, 3, &high_threshold_config);
    sim.crash(nodes[2]);
    sim.run(60 * MINUTE);
    assert_eq!(member_state(&sim, nodes[0], nodes[2]), Some(MemberState::Unreachable));
}

fn no_false_positives_under_lasting_25_percent_loss(sample: Sample) {
    for node_count in [2, 5, 32] {
        let mut sim = Simulation::new(250 + node_count as u64);
        sim.network.latency = (SECOND / 1_000, SECOND / 50);
        let nodes = start_cluster(&mut sim, node_count, &config());
        sim.network.loss = PerMille(250);
        let started_at = sim.now();
        sim.run(sample.pick(10, 60) * MINUTE);
        assert!(
            nodes.iter().all(|&node| count_unreachable_events(&sim, node, started_at) == 0),
            "{node_count} nodes"
        );
    }
}
sampled_test!(no_false_positives_under_lasting_25_percent_loss);

/// A new node learns from its peers about a node that died long ago, and never reports that node as live.
#[test]
fn new_node_never_reports_a_long_dead_node_as_live() {
    let mut sim = Simulation::new(5);
    let nodes = start_cluster(&mut sim, 5, &config());
    sim.crash(nodes[4]);
    sim.run(2 * MINUTE);
    let new_node = sim.start("newcomer", config(), &[nodes[0]]);
    sim.run_until(MINUTE, |sim| member_state(sim, new_node, nodes[4]).is_some()).expect("the update arrives");
    sim.run(MINUTE);
    assert_eq!(member_state(&sim, new_node, nodes[4]), Some(MemberState::Unreachable));
    let is_live_event = |kind: &EventKind| matches!(kind, EventKind::Live);
    let name = sim.name(nodes[4]);
    assert!(!sim.events(new_node).iter().any(|(_, event)| event.node == *name && is_live_event(&event.kind)));
}

/// In a large cluster, the latest heartbeat that peers hold for a node can be old. A new node, which does not
/// know the size of the cluster yet, must not mark running nodes as unreachable because of that.
#[test]
fn new_node_sees_all_members_of_an_idle_cluster_as_live() {
    for (node_count, key_count) in [(20, 0), (60, 0), (60, 10), (200, 0), (200, 2)] {
        let mut sim = Simulation::new(7);
        sim.network.latency = (SECOND / 1_000, SECOND / 200);
        let nodes = sim.start_with_known_members(node_count, &config());
        for &node in &nodes {
            for key in 0..key_count {
                sim.set(node, &format!("key-{key}"), "a value of thirty-two bytes, or so");
            }
        }
        sim.run(MINUTE);
        let new_node = sim.start("newcomer", config(), &nodes[..1]);
        sim.run(MINUTE);
        assert_eq!(sim.core(new_node).member_counts()[0], (MemberState::Live, node_count + 1));
        assert_eq!(
            count_unreachable_events(&sim, new_node, Duration::ZERO),
            0,
            "{node_count} nodes with {key_count} keys"
        );
    }
}

/// A hundred nodes tell each other about failed probes, so all of them detect a crash within a few gossip
/// intervals (mean of twenty runs). Detection takes one interval until the first probe, two intervals of
/// waiting for a reply (the `patience` setting), and the time to spread the failure reports.
fn hundred_nodes_detect_a_crash_within_twelve_intervals(sample: Sample) {
    let mut total_secs = 0.0;
    let runs = sample.pick(4, 20);
    for seed in 0..runs {
        let mut sim = Simulation::new(seed);
        sim.network.latency = (SECOND / 1_000, SECOND / 50);
        let nodes = sim.start_warm(100, &config());
        sim.run(MINUTE + u32::try_from(seed).unwrap() * SECOND / 20);
        let victim = nodes[usize::try_from(seed).unwrap() * 5];
        sim.crash(victim);
        let name = sim.name(victim).clone();
        let others: Vec<_> = nodes.iter().copied().filter(|&node| node != victim).collect();
        let is_crash_detected = |core: &Gossiper| {
            core.state(&name, Moment::default())
                .is_some_and(|state| state.member.standing == MemberState::Unreachable)
        };
        let detection_times = sim.run_until_each(&others, 5 * MINUTE, is_crash_detected);
        assert_eq!(detection_times.len(), others.len());
        total_secs += detection_times.last().unwrap().as_secs_f64();
    }
    println!("seen by all after {:.1} intervals", total_secs / runs as f64);
    assert!(total_secs / runs as f64 <= 12.0, "{:.1}", total_secs / runs as f64);
}
sampled_test!(hundred_nodes_detect_a_crash_within_twelve_intervals);

/// No node marks a peer as unreachable if the peer stalls for less than the tolerated time (the `patience`
/// setting).
#[test]
fn short_stall_is_not_reported_as_a_crash() {
    for seed in 0..10 {
        let mut sim = Simulation::new(600 + seed);
        let nodes = start_cluster(&mut sim, 16, &config());
        sim.run(MINUTE);
        let started_at = sim.now();
        for turn in 0..20 {
            sim.pause(nodes[turn % 16], PausedDelivery::Wait);
            sim.run(Duration::from_millis(1_900));
            sim.resume(nodes[turn % 16]);
            sim.run(10 * SECOND);
        }
        assert!(
            nodes.iter().all(|&node| count_unreachable_events(&sim, node, started_at) == 0),
            "seed {seed}"
        );
    }
}

/// The link between two nodes is cut in one or both directions, while all other nodes reach both. Neither is
/// marked as unreachable.
#[test]
fn single_cut_link_makes_neither_end_unreachable() {
    for (seed, cut_directions) in [(true, false), (false, true), (true, true)].into_iter().enumerate() {
        let mut sim = Simulation::new(700 + seed as u64);
        let nodes = start_cluster(&mut sim, 8, &config());
        sim.run(MINUTE);
        let started_at = sim.now();
        if cut_directions.0 {
            sim.network.cut(nodes[2], nodes[5]);
        }
        if cut_directions.1 {
            sim.network.cut(nodes[5], nodes[2]);
        }
        sim.run(30 * MINUTE);
        assert!(
            nodes.iter().all(|&node| count_unreachable_events(&sim, node, started_at) == 0),
            "{cut_directions:?}"
        );
        sim.set(nodes[2], "color", "green");
        sim.run_until(MINUTE, |sim| sim.value(nodes[5], nodes[2], "color").is_some())
            .expect("the write arrives through other nodes");
    }
}

/// Under 25 % loss, some nodes need more failed probes than others to mark a crashed node as unreachable.
/// Nodes that have already done so keep probing it. Their reports let the others follow soon, instead of
/// waiting for the phi accrual detector.
#[test]
fn five_nodes_detect_a_crash_despite_25_percent_loss() {
    let mut detection_times = Vec::new();
    for seed in 0..40_u32 {
        let mut sim = Simulation::new(1_500 + u64::from(seed));
        sim.network.latency = (SECOND / 1_000, SECOND / 50);
        let nodes = start_cluster(&mut sim, 5, &config());
        sim.network.loss = PerMille(250);
        sim.run(10 * SECOND + seed * SECOND / 40);
        sim.crash(nodes[3]);
        let others: Vec<_> = nodes.iter().copied().filter(|node| *node != nodes[3]).collect();
        let is_crash_detected = |sim: &Simulation| {
            others.iter().all(|&node| member_state(sim, node, nodes[3]) == Some(MemberState::Unreachable))
        };
        detection_times
            .push(sim.run_until(5 * MINUTE, is_crash_detected).expect("all nodes detect the crash"));
    }
    detection_times.sort_unstable();
    println!("seen by all: median {:?}, worst {:?}", detection_times[20], detection_times[39]);
    assert!(detection_times[20] < 8 * SECOND && detection_times[39] < 16 * SECOND, "{detection_times:?}");
}

/// The replication lag that a node reports stays at a few gossip intervals while all nodes write. On a
/// partitioned node, the lag grows until the node marks its peers as unreachable.
#[test]
fn replication_lag_grows_only_during_a_partition() {
    let mut sim = Simulation::new(7);
    let nodes = sim.start_warm(16, &config());
    let lag = |sim: &Simulation, node: NodeIndex| sim.core(node).lag(sim.moment());
    for second in 0..60 {
        for &node in &nodes {
            sim.set(node, "count", &second.to_string());
        }
        sim.run(SECOND);
        let max_lag = nodes.iter().map(|&node| lag(&sim, node)).max().expect("there are nodes");
        assert!(max_lag < 12 * SECOND, "after {second} s: {max_lag:?}");
    }
    sim.network.partition(&nodes[..1], &nodes[1..]);
    sim.run(8 * SECOND);
    assert!(lag(&sim, nodes[0]) > 7 * SECOND);
    assert!(lag(&sim, nodes[1]) < 12 * SECOND);
}

/// A node that cannot send still hears its peers, so it takes its failed probes for packet loss.
#[test]
fn node_that_cannot_send_drops_a_crashed_peer_from_lookups() {
    for seed in 0..5 {
        let mut sim = Simulation::new(seed);
        let nodes = start_cluster(&mut sim, 5, &config());
        sim.run(46 * SECOND);
        for &peer in &nodes[1..] {
            sim.network.cut(nodes[0], peer);
        }
        sim.run(18 * SECOND);
        sim.crash(nodes[4]);
        let is_dropped = |sim: &Simulation| {
            member_state(sim, nodes[0], nodes[4]) != Some(MemberState::Live)
                || sim.core(nodes[0]).unresponsive_nodes(sim.moment()).nodes.contains(sim.name(nodes[4]))
        };
        let elapsed = sim.run_until(MINUTE, is_dropped).expect("the peer is dropped");
        assert!(elapsed <= 10 * SECOND, "seed {seed}: {elapsed:?}");
    }
}
