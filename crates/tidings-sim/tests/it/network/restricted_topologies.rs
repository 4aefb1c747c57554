//! Restricted topologies (line, ring and star), in which each node gossips only with its neighbours but still
//! learns the state of every node.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_core::internal::{Body, DeltaBatch, HeartbeatState, MessageParts, Sender, SimulatorHooks};
use tidings_core::{Config, EventKind, Heartbeat, Message, MessageCodec, Mode, Moment, RumorSpread, Version};
use tidings_sim::{NodeIndex, Simulation};

use crate::sample::{Sample, sampled_test};
use crate::{MINUTE, SECOND, are_mutually_live, config};

const NODE_COUNT: usize = 16;

/// The indices of each node's neighbours.
type AdjacencyList = Vec<Vec<usize>>;

fn line_topology(count: usize) -> AdjacencyList {
    let neighbours =
        |index: usize| index.checked_sub(1).into_iter().chain(Some(index + 1).filter(|&next| next < count));
    (0..count).map(|index| neighbours(index).collect()).collect()
}

fn ring_topology() -> AdjacencyList {
    (0..NODE_COUNT)
        .map(|index| vec![(index + NODE_COUNT - 1) % NODE_COUNT, (index + 1) % NODE_COUNT])
        .collect()
}

fn star_topology(count: usize) -> AdjacencyList {
    (0..count).map(|index| if index == 0 { (1..count).collect() } else { vec![0] }).collect()
}

/// Starts a cluster with tracing enabled, so that [`assert_traffic_matches_links`] can check its datagrams.
fn start_topology_with_tracing(seed: u64, links: &AdjacencyList) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(seed);
    sim.enable_trace();
    start_topology(sim, links, &config())
}

fn start_topology_with_config(
    seed: u64,
    links: &AdjacencyList,
    config: &Config,
) -> (Simulation, Vec<NodeIndex>) {
    start_topology(Simulation::new(seed), links, config)
}

fn start_topology(
    mut sim: Simulation,
    links: &AdjacencyList,
    config: &Config,
) -> (Simulation, Vec<NodeIndex>) {
    let nodes: Vec<_> =
        (0..links.len()).map(|index| sim.start(&format!("node-{index}"), config.clone(), &[])).collect();
    for (&node, neighbours) in nodes.iter().zip(links) {
        sim.set_neighbours(node, &neighbours.iter().map(|&index| nodes[index]).collect::<Vec<_>>());
    }
    (sim, nodes)
}

/// Asserts that datagrams travelled only between neighbours, and that every link carried some.
fn assert_traffic_matches_links(sim: &Simulation, links: &AdjacencyList) {
    let mut used_links = BTreeSet::new();
    for line in sim.trace().lines() {
        if let Some((sender_part, receiver_part)) = line.split_once(" -> ") {
            let endpoints =
                (sender_part.rsplit(' ').next().unwrap(), receiver_part.split(' ').next().unwrap());
            used_links.insert((endpoints.0.parse::<usize>().unwrap(), endpoints.1.parse::<usize>().unwrap()));
        }
    }
    let expected_links =
        links.iter().enumerate().flat_map(|(from, neighbours)| neighbours.iter().map(move |&to| (from, to)));
    assert_eq!(used_links, expected_links.collect());
}

/// Asserts that no node has marked another as unreachable after `since`, and that every node reports itself
/// as converged.
fn assert_converged_without_false_positives(sim: &Simulation, nodes: &[NodeIndex], since: Duration) {
    for &node in nodes {
        let is_recent = |event_at: &Moment| event_at.since(Moment::default()) > since;
        let convictions = sim.events(node).iter().filter(|(event_at, event)| {
            is_recent(event_at) && matches!(event.kind, EventKind::Unreachable { .. })
        });
        assert_eq!(convictions.count(), 0, "node {node:?} of {}", nodes.len());
        assert!(sim.core(node).is_converged());
    }
}

/// Heartbeats are old when they reach the far end of a long chain of nodes, in which each gossips only with
/// its neighbours. The failure detector must not mistake that delay for a crash.
fn long_line_topology_has_no_false_positives(sample: Sample) {
    let (mut sim, nodes) = start_topology_with_config(9, &line_topology(60), &config());
    sim.run_until(20 * MINUTE, |sim| are_mutually_live(sim, &nodes))
        .expect("all nodes see each other as live");
    sim.run(10 * MINUTE);
    let started_at = sim.now();
    sim.run(sample.pick(5, 60) * MINUTE);
    assert_converged_without_false_positives(&sim, &nodes, started_at);
}
sampled_test!(long_line_topology_has_no_false_positives);

/// A line, a ring and a star converge from a cold start, have no false positives for an hour, and send
/// datagrams only between neighbours.
#[test]
fn line_ring_and_star_converge_without_false_positives() {
    for (seed, links) in
        [line_topology(NODE_COUNT), ring_topology(), star_topology(NODE_COUNT)].into_iter().enumerate()
    {
        let (mut sim, nodes) = start_topology_with_tracing(seed as u64, &links);
        sim.run_until(10 * MINUTE, |sim| are_mutually_live(sim, &nodes))
            .expect("all nodes see each other as live");
        sim.run(2 * MINUTE);
        let started_at = sim.now();
        for &node in &nodes {
            sim.set(node, "color", "green");
        }
        sim.run_until(MINUTE, Simulation::has_converged).expect("the cluster converges");
        sim.run(60 * MINUTE);
        assert_converged_without_false_positives(&sim, &nodes, started_at);
        assert_traffic_matches_links(&sim, &links);
    }
}

/// A write needs about one gossip round per hop.
///
/// In a line of sixteen nodes it crosses fifteen links. Each link carries one exchange per interval on
/// average, because each end uses it in half of its rounds. A ring halves the distance. A star has two hops,
/// and each leaf uses its link in every round.
#[test]
fn write_takes_about_one_round_per_hop() {
    for (links, writer, min_intervals, max_intervals) in [
        (line_topology(NODE_COUNT), 0, 9.0, 19.0),
        (ring_topology(), 0, 5.0, 10.0),
        (star_topology(NODE_COUNT), 1, 1.0, 2.5),
    ] {
        let mut total_secs = 0.0;
        for seed in 0..40 {
            let no_rumors_config = Config { mongering: RumorSpread::Off, ..config() };
            let (mut sim, nodes) = start_topology_with_config(1_000 + seed, &links, &no_rumors_config);
            sim.run_until(10 * MINUTE, |sim| are_mutually_live(sim, &nodes))
                .expect("all nodes see each other as live");
            sim.run(MINUTE + u32::try_from(seed).unwrap() * SECOND / 40);
            sim.set(nodes[writer], "color", "green");
            total_secs += sim
                .run_until(10 * MINUTE, Simulation::has_converged)
                .expect("the write arrives")
                .as_secs_f64();
        }
        println!("{:.2} intervals", total_secs / 40.0);
        assert!((min_intervals..max_intervals).contains(&(total_secs / 40.0)), "{:.2}", total_secs / 40.0);
    }
}

/// All nodes detect a crash and the later restart, including nodes that never gossiped with the crashed node.
#[test]
fn crash_is_detected_beyond_direct_neighbours() {
    let (mut sim, nodes) = start_topology_with_tracing(7, &ring_topology());
    sim.network.latency = (SECOND / 1_000, SECOND / 50);
    sim.run_until(10 * MINUTE, |sim| are_mutually_live(sim, &nodes))
        .expect("all nodes see each other as live");
    sim.run(2 * MINUTE);
    sim.crash(nodes[5]);
    let others: Vec<_> = nodes.iter().copied().filter(|&node| node != nodes[5]).collect();
    let is_crash_detected = |sim: &Simulation| {
        others.iter().all(|&node| {
            crate::member_state(sim, node, nodes[5]) == Some(tidings_core::MemberState::Unreachable)
        })
    };
    sim.run_until(5 * MINUTE, is_crash_detected).expect("all nodes detect the crash");
    sim.restart(nodes[5], tidings_sim::DiskAfterCrash::Kept);
    sim.run_until(5 * MINUTE, |sim| are_mutually_live(sim, &nodes)).expect("all nodes are live again");
    assert_traffic_matches_links(&sim, &ring_topology());
}

/// A datagram that comes from a neighbour's address but carries another node's id does not make that node a
/// neighbour.
#[test]
fn forged_sender_id_does_not_create_a_neighbour() {
    let (mut sim, nodes) = start_topology_with_tracing(8, &line_topology(5));
    sim.run_until(10 * MINUTE, |sim| are_mutually_live(sim, &nodes))
        .expect("all nodes see each other as live");
    let id = sim.name(nodes[4]).id();
    let heartbeat_state =
        HeartbeatState { generation: sim.core(nodes[4]).generation(), heartbeat: Heartbeat(1) };
    let message = Message::new(
        Sender { id, heartbeat: heartbeat_state, max: Version(0) },
        7,
        Body::Ack2(DeltaBatch::default()),
    );
    for _ in 0..60 {
        sim.inject(nodes[0], nodes[1].address(), &MessageCodec::new("test").encode(&message));
        sim.run(SECOND);
    }
    assert_traffic_matches_links(&sim, &line_topology(5));
}

/// In a star topology, the hub replies to its leaves in a fixed order, with eight heartbeats per reply. The
/// hub must vary whose heartbeats it sends, so that every leaf eventually receives every heartbeat. With 48
/// leaves, a heartbeat can arrive about thirty rounds late.
#[test]
fn star_hub_relays_all_heartbeats_to_each_leaf() {
    for (seed, (count, fanout)) in [(13, 3), (17, 1), (25, 1), (49, 1)].into_iter().enumerate() {
        let config = Config { fanout, ..config() };
        let (mut sim, nodes) = start_topology_with_config(seed as u64, &star_topology(count), &config);
        sim.run(3 * MINUTE);
        let known_heartbeat = |viewer: NodeIndex, subject: NodeIndex| {
            sim.core(viewer)
                .heartbeat_state(sim.name(subject).id())
                .map_or(0, |heartbeat_state| heartbeat_state.heartbeat.0)
        };
        for &subject in &nodes[1..] {
            let oldest_heartbeat =
                nodes[1..].iter().map(|&viewer| known_heartbeat(viewer, subject)).min().unwrap();
            assert!(
                oldest_heartbeat + 45 > known_heartbeat(subject, subject),
                "{count} nodes: {oldest_heartbeat} of {}",
                known_heartbeat(subject, subject)
            );
        }
    }
}

/// In push mode, a leaf of a star topology receives heartbeats only when the hub happens to push to it. Its
/// failure detector allows for those long gaps.
#[test]
fn star_leaves_have_no_false_positives_in_push_mode() {
    for seed in 0..8 {
        let config = Config { mode: Mode::Push, ..config() };
        let (mut sim, nodes) = start_topology_with_config(seed, &star_topology(13), &config);
        sim.run(20 * MINUTE);
        assert_converged_without_false_positives(&sim, &nodes, Duration::ZERO);
    }
}
