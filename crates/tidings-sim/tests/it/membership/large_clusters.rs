//! Clusters of up to ten thousand nodes: datagrams stay within the size limit, and joins and writes still
//! reach every node.

use tidings_core::{Config, MemberState, Moment, RumorSpread};
use tidings_sim::{LinkFault, Links, NodeIndex, Rule, Simulation, StreamFault};

use crate::{MINUTE, SECOND, config, live_member_count};

/// With three thousand nodes, a full digest does not fit in a datagram. In other gossip systems, that has
/// made nodes stop responding. Here, a join and a write must still reach every node.
#[test]
#[ignore = "needs a large cluster"]
fn stress_join_and_write_reach_three_thousand_nodes() {
    let mut sim = Simulation::new(3_000);
    sim.network.latency = (SECOND / 100, SECOND / 10);
    let nodes = sim.start_with_known_members(3_000, &config());
    assert_eq!(live_member_count(&sim, nodes[2_999]), 3_000);

    let new_node = sim.start("newcomer", config(), &[nodes[7]]);
    let name = sim.name(new_node).clone();
    let discovery_times =
        sim.run_until_each(&nodes, MINUTE, |core| core.state(&name, Moment::default()).is_some());
    assert_eq!(discovery_times.len(), nodes.len(), "the newcomer is learnt by all");
    let has_all_members =
        |core: &tidings_core::Gossiper| core.member_counts()[0] == (MemberState::Live, 3_001);
    let join_times = sim.run_until_each(&[new_node], 5 * MINUTE, has_all_members);

    let writer = nodes[1_234];
    let owner = sim.name(writer).clone();
    sim.set(writer, "key", "value");
    let all_nodes: Vec<NodeIndex> = sim.node_indices();
    let arrival_times = sim.run_until_each(&all_nodes, MINUTE, |core| core.value(&owner, "key").is_some());
    assert_eq!(arrival_times.len(), all_nodes.len(), "the write reaches all");
    assert!(sim.counts().largest <= 1_200, "{} bytes", sim.counts().largest);
    println!(
        "learnt by all after {:?}, learns all after {:?}, a write reaches all after {:?}; largest datagram {} bytes",
        discovery_times.last().unwrap(),
        join_times.last().expect("the newcomer learns all"),
        arrival_times.last().unwrap(),
        sim.counts().largest
    );
}

/// A new node cannot open a stream to its seed, and datagrams from the seed carry only a few members at a
/// time. The node still joins quickly, because it also learns which state it lacks from any peer that opens a
/// stream to it.
#[test]
fn new_node_fetches_state_despite_a_seed_refusing_streams() {
    let mut sim = Simulation::new(600);
    sim.network.latency = (SECOND / 1_000, SECOND / 100);
    let nodes = sim.start_with_known_members(600, &config());
    let links = Links::ToAny([nodes[0]].into());
    sim.network.add_rule(Rule { links, fault: LinkFault::Streams(StreamFault::Refused) });
    let new_node = sim.start("newcomer", config(), &nodes[..1]);
    let has_all_members = |core: &tidings_core::Gossiper| core.member_counts()[0] == (MemberState::Live, 601);
    let join_times = sim.run_until_each(&[new_node], 5 * MINUTE, has_all_members);
    println!("{join_times:?}");
    assert!(join_times[0] <= 10 * SECOND, "{join_times:?}");
}

/// With rumors (eager pushes of new writes) off, gossip rounds spread a write to ten thousand nodes within
/// 1.15 times the 9.5 intervals that theory predicts for unsynchronised timers. The cluster then stays idle
/// for ten minutes.
#[test]
#[ignore = "takes minutes and gigabytes: run it with --release"]
fn ten_thousand_nodes_spread_a_write_in_the_expected_time() {
    const NODE_COUNT: usize = 10_000;
    let mut sim = Simulation::new(10);
    sim.network.latency = (SECOND / 10, SECOND / 10);
    let nodes = sim.start_with_known_members(NODE_COUNT, &Config { mongering: RumorSpread::Off, ..config() });
    sim.run(SECOND);
    let owner = sim.name(nodes[4_321]).clone();
    sim.set(nodes[4_321], "key", "value");
    let arrival_times = sim.run_until_each(&nodes, MINUTE, |core| core.value(&owner, "key").is_some());
    assert_eq!(arrival_times.len(), NODE_COUNT, "the write reaches all");
    let spread_secs = arrival_times[NODE_COUNT - 1].as_secs_f64();

    sim.run(2 * SECOND);
    let counts_before = sim.counts();
    let event_counts: Vec<_> = nodes.iter().map(|&node| sim.events(node).len()).collect();
    sim.run(10 * MINUTE);
    let counts = sim.counts() - counts_before;
    assert!(sim.has_converged() && counts.entries == 0, "{counts:?}");
    for (&node, event_count) in nodes.iter().zip(event_counts) {
        assert!(sim.core(node).is_converged() && sim.events(node).len() == event_count);
    }
    let bytes_per_node_second = counts.bytes as f64 / NODE_COUNT as f64 / 600.0;
    println!(
        "to all after {spread_secs:.2} intervals; then {bytes_per_node_second:.0} bytes for each node and second"
    );
    assert!(spread_secs <= 1.15 * 9.5, "{spread_secs:.2} intervals");
    assert!(
        bytes_per_node_second <= 128.0 && counts.largest <= 1_200,
        "{bytes_per_node_second:.0} bytes for each node and second"
    );
}

/// Nodes started by `start_with_known_members` hold identical state and exchange no entries, but still spread
/// writes and detect crashes.
#[test]
fn preconverged_cluster_spreads_writes_and_detects_crashes() {
    let mut sim = Simulation::new(100);
    sim.network.latency = (SECOND / 100, SECOND / 10);
    let nodes = sim.start_with_known_members(100, &config());
    assert!(nodes.iter().all(|&node| live_member_count(&sim, node) == 100 && sim.events(node).is_empty()));
    assert!(sim.has_converged());
    sim.run(10 * MINUTE);
    assert!(nodes.iter().all(|&node| sim.core(node).is_converged() && sim.events(node).is_empty()));
    assert_eq!(sim.counts().entries, 0);

    sim.set(nodes[17], "key", "value");
    let owner = sim.name(nodes[17]).clone();
    assert!(sim.value(nodes[18], nodes[17], "key").is_none(), "what they share is not their knowledge");
    let arrival_times = sim.run_until_each(&nodes, MINUTE, |core| core.value(&owner, "key").is_some());
    assert_eq!(arrival_times.len(), nodes.len(), "the write reaches all");
    sim.crash(nodes[42]);
    let others: Vec<_> = nodes.iter().copied().filter(|node| *node != nodes[42]).collect();
    let has_detected_crash =
        |core: &tidings_core::Gossiper| core.member_counts()[1] == (MemberState::Unreachable, 1);
    assert_eq!(
        sim.run_until_each(&others, MINUTE, has_detected_crash).len(),
        others.len(),
        "all see the crash"
    );
    sim.restart(nodes[42], tidings_sim::DiskAfterCrash::Lost);
    sim.run_until(MINUTE, |sim| nodes.iter().all(|&node| live_member_count(sim, node) == 100))
        .expect("all nodes see the restart");
}
