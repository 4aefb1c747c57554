//! State that is too large for a datagram. It travels over a stream, or in datagram-sized pieces when streams
//! fail.

mod congested_links;
mod join_completion;
mod oversized_state_rejection;
mod resumption;
mod slow_uplinks;
mod uneven_links;

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::{Config, EventKind, Lifetime, MemberState, Mode, StreamEnd};
use tidings_sim::{DiskAfterCrash, NodeIndex, PerMille, Simulation, StreamFault, TrafficCounts, ballast};

use crate::sample::{Sample, sampled_test};
use crate::{MINUTE, SECOND, config, start_cluster, value_text};

const LARGE_VALUE_BYTES: usize = 64 << 10;

fn large_value(seed: u64) -> String {
    ballast(seed, LARGE_VALUE_BYTES)
}

fn kbit_per_second(kbit: u32) -> NonZeroU32 {
    NonZeroU32::new(kbit * 125).unwrap()
}

fn write_values(sim: &mut Simulation, owner: NodeIndex, count: usize, value_bytes: usize) {
    for index in 0..count {
        sim.set(owner, &format!("key-{index}"), &ballast(index as u64, value_bytes));
    }
}

/// Restarts `owner` with its keys, and then writes the key "marker".
fn restart_with_marker(sim: &mut Simulation, owner: NodeIndex) {
    sim.crash(owner);
    sim.restart(owner, DiskAfterCrash::Kept);
    sim.run(SECOND / 10);
    sim.set(owner, "marker", "x");
}

/// Asserts that `measure` stays within `limit` for five seeds.
fn assert_runs_within(limit: Duration, measure: impl Fn(&mut Simulation) -> Option<Duration>) {
    assert_sample_within(Sample::Full, limit, measure);
}

fn assert_sample_within(
    sample: Sample,
    limit: Duration,
    measure: impl Fn(&mut Simulation) -> Option<Duration>,
) {
    let measure_run = |seed| {
        let mut sim = Simulation::new(crate::offset_seed(seed));
        sim.network.latency = (SECOND / 1_000, SECOND / 200);
        measure(&mut sim).expect("the transfer finishes")
    };
    let times: Vec<_> = (0..sample.pick(1, 5)).map(measure_run).collect();
    println!("{times:.1?}");
    assert!(times.iter().all(|time| *time <= limit), "{times:.1?}");
}

/// A value of the maximum size arrives under every kind of stream fault, and so does a later write.
#[test]
fn value_larger_than_a_datagram_arrives_despite_stream_faults() {
    let faults = [
        (StreamFault::None, None),
        (StreamFault::Slow(SECOND), None),
        (StreamFault::Refused, Some(StreamEnd::Refused)),
        (StreamFault::Stalled, Some(StreamEnd::Stalled)),
        (StreamFault::Broken(0), Some(StreamEnd::Broken)),
    ];
    for (seed, (fault, expected_end)) in faults.into_iter().enumerate() {
        let mut sim = Simulation::new(61 + seed as u64);
        sim.network.latency = (SECOND / 1_000, SECOND / 50);
        sim.network.streams = fault;
        let nodes = start_cluster(&mut sim, 3, &config());
        sim.set(nodes[0], "large", &large_value(0));
        sim.set(nodes[0], "small", "y");
        let has_arrived = |sim: &Simulation| {
            nodes.iter().all(|&node| value_text(sim, node, nodes[0], "small").as_deref() == Some("y"))
        };
        sim.run_until(3 * MINUTE, has_arrived).unwrap_or_else(|| panic!("{fault:?}: {:?}", sim.counts()));
        assert!(nodes.iter().all(|&node| value_text(&sim, node, nodes[0], "large") == Some(large_value(0))));
        assert!(sim.has_converged());
        let stream_failure = |node: &NodeIndex| {
            sim.events(*node).iter().find_map(|(_, event)| {
                if let EventKind::StreamFailed { end, .. } = event.kind { Some(end) } else { None }
            })
        };
        assert_eq!(nodes.iter().find_map(stream_failure), expected_end, "{fault:?}");
        assert_eq!(sim.counts().pieces > 0, expected_end.is_some(), "{fault:?}");
        if expected_end.is_some() {
            assert!(nodes.iter().any(|&node| !sim.core(node).blocked_streams(sim.moment()).is_empty()));
        }
    }
}

/// A 64 KiB value arrives in datagram-sized pieces under 25 % loss, while its owner keeps writing other keys.
#[test]
fn fragmented_value_arrives_despite_packet_loss() {
    let mut sim = Simulation::new(5);
    let nodes = start_cluster(&mut sim, 4, &config());
    sim.network.streams = StreamFault::Refused;
    sim.network.loss = PerMille(250);
    sim.network.duplicates = PerMille(100);
    sim.network.latency = (SECOND / 1_000, SECOND / 20);
    sim.set(nodes[1], "large", &large_value(0));
    for turn in 0..20 {
        sim.set(nodes[1], "turn", &turn.to_string());
        sim.run(SECOND);
    }
    sim.run_until(3 * MINUTE, Simulation::has_converged).expect("the cluster converges");
    assert!(nodes.iter().all(|&node| value_text(&sim, node, nodes[1], "large") == Some(large_value(0))));
    assert!(sim.counts().largest <= 1_200);
}

/// When a delta is split into datagram-sized pieces, the pieces are built once and reused for all nodes that
/// request the delta. A node that fetches them late must still get only the TTL that remains at that time.
#[test]
fn fragmented_transfer_does_not_extend_a_ttl() {
    let mut sim = Simulation::new(9);
    sim.enable_checker();
    sim.network.streams = StreamFault::Refused;
    let owner = sim.start("owner", config(), &[]);
    sim.run(3 * SECOND);
    sim.set_for(owner, "large", &large_value(0), Lifetime::ttl(MINUTE));
    let written_at = sim.moment();
    let mut received_count = 0;
    let new_nodes: Vec<NodeIndex> = (0..9)
        .map(|index| {
            let new_node = sim.start(&format!("n{index}"), config(), &[owner]);
            sim.run(6 * SECOND);
            received_count += usize::from(value_text(&sim, new_node, owner, "large").is_some());
            new_node
        })
        .collect();
    assert!(received_count > 6 && sim.counts().pieces > 0, "{received_count} have it");
    sim.run(MINUTE.saturating_sub(sim.moment().since(written_at)) + 2 * SECOND);
    assert!(new_nodes.iter().all(|&new_node| value_text(&sim, new_node, owner, "large").is_none()));
    assert_eq!(sim.first_violation(), None);
}

/// Each node fetches a large value once, from a node that advertised it. No copy goes to a node that already
/// has the value or has requested it elsewhere.
#[test]
fn each_node_fetches_a_large_value_once() {
    let mut sim = Simulation::new(6);
    let nodes = start_cluster(&mut sim, 32, &config());
    sim.run(10 * SECOND);
    let counts_before = sim.counts();
    sim.set(nodes[3], "large", &large_value(0));
    sim.run_until(MINUTE, Simulation::has_converged).expect("all nodes have the write");
    let TrafficCounts { entries, stream_bytes, .. } = sim.counts() - counts_before;
    assert_eq!(entries, 31, "copies");
    assert!(stream_bytes < 32 * (LARGE_VALUE_BYTES as u64 + 1_000), "{stream_bytes}");
}

/// In a converged cluster of three hundred nodes, ten write a 64 KiB value. All values spread, both with and
/// without streams.
fn many_nodes_replicate_large_values_with_or_without_streams(sample: Sample) {
    for (seed, fault) in [StreamFault::None, StreamFault::Refused].into_iter().enumerate() {
        let mut sim = Simulation::new(300 + seed as u64);
        sim.network.latency = (SECOND / 1_000, SECOND / 100);
        sim.network.streams = fault;
        let nodes = sim.start_warm(sample.pick(60, 300), &config());
        for &node in nodes.iter().step_by(30) {
            sim.set(node, "large", &large_value(0));
        }
        let has_all_values = |core: &tidings_core::Gossiper| {
            nodes.iter().step_by(30).all(|&owner| {
                let name = tidings_core::NodeName::new(&format!("node-{}", owner.0)).unwrap();
                core.value(&name, "large").is_some()
            })
        };
        let arrival_times = sim.run_until_each(&nodes, MINUTE, has_all_values);
        assert_eq!(arrival_times.len(), nodes.len(), "{fault:?}: {:?}", sim.counts());
        println!("{fault:?}: all after {:?}, {:?}", arrival_times.last().unwrap(), sim.counts());
        assert!(sim.counts().largest <= 1_200);
    }
}
sampled_test!(many_nodes_replicate_large_values_with_or_without_streams);

/// A new node fetches the whole state over one stream. If streams fail, it fetches the state in datagrams.
#[test]
fn new_node_fetches_the_initial_state_over_one_stream() {
    for (seed, fault) in
        [StreamFault::None, StreamFault::Refused, StreamFault::Broken(3)].into_iter().enumerate()
    {
        let mut sim = Simulation::new(80 + seed as u64);
        sim.network.streams = fault;
        let ann = sim.start("ann", config(), &[]);
        for turn in 0..3_000 {
            sim.set(ann, &format!("key-{turn}"), &ballast(turn, 100));
        }
        sim.set(ann, "large", &large_value(0));
        let bob = sim.start("bob", config(), &[ann]);
        let elapsed = sim.run_until(10 * MINUTE, Simulation::has_converged).expect("the cluster converges");
        assert_eq!(sim.member(bob, ann).unwrap().keys, 3_001);
        if fault == StreamFault::None {
            assert!(elapsed < 3 * SECOND, "{elapsed:?}");
            assert!(sim.counts().stream_bytes < 420_000, "the state has 400 kB: {:?}", sim.counts());
        }
    }
}

/// Keys that are written in one batch share a version, and arrive atomically even if they exceed a datagram.
#[test]
fn multi_datagram_write_arrives_atomically() {
    let mut sim = Simulation::new(7);
    let nodes = start_cluster(&mut sim, 3, &config());
    let pairs: Vec<(String, String)> =
        (0..40).map(|index| (format!("key-{index}"), ballast(index, 5_000))).collect();
    let pairs: Vec<(&str, &str)> = pairs.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
    sim.set_many(nodes[1], &pairs);
    sim.run_until(MINUTE, |sim| {
        let key_count = sim.member(nodes[2], nodes[1]).unwrap().keys;
        assert!(key_count == 0 || key_count == 40, "{key_count}");
        key_count == 40
    })
    .expect("they arrive");
}

/// A partition that interrupts a stream only delays the value in transit. The cluster converges after
/// healing, and again after the value's owner restarts without its disk.
#[test]
fn cluster_converges_after_a_stream_is_interrupted() {
    let mut sim = Simulation::new(8);
    sim.network.latency = (SECOND / 100, SECOND / 50);
    let nodes = start_cluster(&mut sim, 6, &config());
    sim.network.streams = StreamFault::Slow(5 * SECOND);
    sim.set(nodes[0], "large", &large_value(0));
    sim.run_until(MINUTE, |sim| sim.counts().streams > 0).expect("some node opens a stream");
    sim.run(SECOND / 10);
    sim.network.partition(&nodes[..1], &nodes[1..]);
    sim.run(30 * SECOND);
    sim.network.heal();
    sim.network.streams = StreamFault::None;
    sim.run_until(3 * MINUTE, Simulation::has_converged).expect("all nodes have the write");
    sim.crash(nodes[0]);
    sim.restart(nodes[0], DiskAfterCrash::Lost);
    sim.run_until(3 * MINUTE, Simulation::has_converged).expect("all viewers forget the node");
}

/// When more streams arrive than a node serves at once, it refuses the excess. Those peers retry, and all get
/// the large value that they were fetching.
#[test]
fn a_node_serves_a_bounded_number_of_streams() {
    let mut sim = Simulation::new(9);
    sim.network.streams = StreamFault::Slow(2 * SECOND);
    let ann = sim.start("ann", Config { fanout: 32, ..config() }, &[]);
    sim.set(ann, "large", &large_value(0));
    let new_nodes: Vec<_> =
        (0..60).map(|index| sim.start(&format!("node-{index}"), config(), &[ann])).collect();
    sim.run_until(5 * MINUTE, |sim| {
        new_nodes.iter().all(|&node| value_text(sim, node, ann, "large").is_some())
    })
    .expect("all nodes have the write");
    assert!(sim.core(ann).drop_counts()["stream_refused"] > 0, "some were turned away");
    sim.run(Duration::from_secs(5));
}

/// A single write of four million bytes arrives in datagram-sized pieces, over a link with a round-trip time
/// of 100 ms.
#[test]
fn four_megabyte_write_arrives_in_datagram_pieces() {
    let mut sim = Simulation::new(10);
    sim.network.streams = StreamFault::Refused;
    sim.network.latency = (SECOND / 20, SECOND / 20);
    let ann = sim.start("ann", config(), &[]);
    let pairs: Vec<(String, String)> =
        (0..100).map(|index| (format!("key-{index}"), ballast(index, 40_000))).collect();
    let pairs: Vec<(&str, &str)> = pairs.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
    sim.set_many(ann, &pairs);
    let bob = sim.start("bob", config(), &[ann]);
    let elapsed =
        sim.run_until(2 * MINUTE, |sim| sim.member(bob, ann).is_some_and(|member| member.keys == 100));
    assert!(elapsed.is_some(), "{:?}", sim.counts());
}

/// A node with lower size limits than its peers rejects the state of an owner that exceeds those limits, and
/// does not keep fetching that state.
#[test]
fn oversized_state_is_not_fetched_repeatedly() {
    for mode in [Mode::PushPull, Mode::Push, Mode::Pull] {
        let mut sim = Simulation::new(11);
        let nodes = start_cluster(&mut sim, 5, &Config { mode, ..config() });
        let limited_node = sim.start("small", Config { mode, max_bytes: 1_000, ..config() }, &[nodes[0]]);
        sim.run(10 * SECOND);
        sim.set(nodes[1], "large", &large_value(0));
        sim.run(10 * MINUTE);
        assert!(
            sim.core(limited_node).drop_counts()["too_large"] < 20,
            "{mode}: {:?}",
            sim.core(limited_node).drop_counts()
        );
        assert!(
            sim.core(limited_node).repair_count() < 40,
            "{mode}: {}",
            sim.core(limited_node).repair_count()
        );
        sim.set(nodes[2], "color", "green");
        sim.run_until(MINUTE, |sim| value_text(sim, limited_node, nodes[2], "color").is_some())
            .expect("other owners' writes arrive");
    }
}

/// Once an owner has garbage-collected a tombstone, a new node must receive the owner's whole state as a
/// reset. That takes 84 seconds at 200 kbit/s, and the reset must be sent only once.
#[test]
fn full_state_crosses_a_slow_link_in_a_single_transfer() {
    for fault in [StreamFault::None, StreamFault::Refused] {
        let mut sim = Simulation::new(12);
        let owner = sim.start("hq", Config { grace: SECOND, ..config() }, &[]);
        for index in 0..33 {
            sim.set(owner, &format!("key-{index}"), &large_value(index));
        }
        sim.delete(owner, "key-0");
        sim.run(10 * SECOND);
        sim.network.streams = fault;
        sim.network.bandwidth = NonZeroU32::new(25_000);
        let edge = sim.start("edge", config(), &[owner]);
        let elapsed =
            sim.run_until(2 * MINUTE, |sim| sim.member(edge, owner).is_some_and(|member| member.keys == 32));
        assert!(elapsed.is_some(), "{fault:?}: {:?}", sim.counts());
        if fault == StreamFault::None {
            assert!(sim.counts().stream_bytes < 33 * LARGE_VALUE_BYTES as u64, "{:?}", sim.counts());
            assert_eq!(sim.counts().pieces, 0);
        } else {
            assert!(sim.counts().pieces < 2_400, "2,010 are needed: {:?}", sim.counts());
        }
    }
}

#[test]
fn slow_state_transfer_does_not_revive_a_crashed_owner() {
    let mut sim = Simulation::new(13);
    let relay = sim.start("relay", config(), &[]);
    let owner = sim.start("owner", Config { grace: SECOND, ..config() }, &[relay]);
    for index in 0..12 {
        sim.set(owner, &format!("key-{index}"), &large_value(index));
    }
    sim.delete(owner, "key-0");
    sim.run(15 * SECOND);
    sim.network.bandwidth = NonZeroU32::new(2_000);
    let edge = sim.start("edge", config(), &[relay]);
    sim.run(3 * SECOND);
    sim.crash(owner);
    sim.run_until(10 * MINUTE, |sim| sim.member(edge, owner).is_some()).expect("its state arrives");
    assert_eq!(sim.member(edge, owner).unwrap().standing, MemberState::Unreachable);
}

#[test]
fn backlog_of_large_values_waits_for_only_one_stalled_stream() {
    let mut sim = Simulation::new(14);
    let nodes = start_cluster(&mut sim, 12, &config());
    sim.run(10 * SECOND);
    sim.network.partition(&nodes[..11], &nodes[11..]);
    for index in 0..30 {
        sim.set(nodes[0], &format!("key-{index}"), &ballast(index, 2_000));
    }
    sim.run(10 * SECOND);
    sim.network.heal();
    sim.network.streams = StreamFault::Stalled;
    sim.run_until(19 * SECOND, |sim| value_text(sim, nodes[11], nodes[0], "key-29").is_some())
        .expect("all values follow the first one");
    assert!(sim.counts().pieces >= 60);
}
