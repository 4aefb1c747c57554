//! Rumor mongering, which spreads an update immediately instead of waiting for the next gossip round.
//!
//! The tests put bounds on latency and message counts. They cover the default strategy and the randomised
//! strategies from Demers et al., "Epidemic Algorithms for Replicated Database Maintenance".

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::internal::{
    Body, Delta, DigestEntry, HeartbeatState, MessageParts, Rumor, Sender, SimulatorHooks,
};
use tidings_core::{
    Config, EventKind, Generation, Heartbeat, Key, MemberState, Message, MessageCodec, Moment, NodeId,
    RumorSpread, Version,
};
use tidings_sim::{NodeIndex, PerMille, Simulation, TrafficCounts};

use crate::{MINUTE, SECOND, config, live_member_count, offset_seed, start_cluster, value_text};

const MILLISECOND: Duration = Duration::from_millis(1);

fn config_with_rumors(strategy: &str) -> Config {
    Config { mongering: strategy.parse().unwrap(), ..config() }
}

/// Returns a converged cluster with LAN latencies that has run for a few seconds.
fn lan_cluster(seed: u64, count: usize, config: &Config) -> (Simulation, Vec<NodeIndex>) {
    start_on_lan(Simulation::new(seed), seed, count, config)
}

/// Returns a cluster like [`lan_cluster`], in which busy nodes have only rumors.
fn lan_cluster_without_direct_pushes(
    seed: u64,
    count: usize,
    config: &Config,
) -> (Simulation, Vec<NodeIndex>) {
    start_on_lan(Simulation::new(seed), seed, count, &Config { push_datagrams: 0, ..config.clone() })
}

fn start_on_lan(
    mut sim: Simulation,
    seed: u64,
    count: usize,
    config: &Config,
) -> (Simulation, Vec<NodeIndex>) {
    sim.network.latency = (MILLISECOND / 2, MILLISECOND * 3 / 2);
    let nodes = sim.start_with_known_members(count, config);
    sim.run(3 * SECOND + u32::try_from(seed).unwrap() * SECOND / 64);
    (sim, nodes)
}

/// Writes a 64-byte value on `writer`. Returns the time until the last of `nodes` has it, and the traffic
/// until then.
fn measure_write_spread(
    sim: &mut Simulation,
    nodes: &[NodeIndex],
    writer: NodeIndex,
) -> (Duration, TrafficCounts) {
    let owner = sim.name(writer).clone();
    let counts_before = sim.counts();
    sim.set(writer, "key", &"v".repeat(64));
    let arrival_times = sim.run_until_each(nodes, MINUTE, |core| core.value(&owner, "key").is_some());
    assert_eq!(arrival_times.len(), nodes.len());
    (arrival_times[arrival_times.len() - 1], sim.counts() - counts_before)
}

/// Without loss, every node has a write within a few hops, and receives one copy of it.
#[test]
fn rumor_reaches_all_nodes_quickly_with_one_copy_each() {
    for (count, runs, max_rumors_per_node, limit_millis) in [(128, 30, 4.8, 10), (1_000, 3, 7.2, 14)] {
        let mut copies = 0;
        let mut rumor_count = 0;
        for seed in 0..runs {
            let (mut sim, nodes) = lan_cluster(seed, count, &config());
            let (last_arrival, traffic) =
                measure_write_spread(&mut sim, &nodes, nodes[usize::try_from(seed).unwrap() * 7 % count]);
            assert!(last_arrival < limit_millis * MILLISECOND, "seed {seed}: {last_arrival:?}");
            // The offers that follow the push count too.
            let counts_at_arrival = sim.counts();
            sim.run(100 * MILLISECOND);
            let later_traffic = sim.counts() - counts_at_arrival;
            copies += traffic.entries + later_traffic.entries;
            rumor_count += traffic.rumors + later_traffic.rumors;
        }
        let per_node = |total: u64| total as f64 / (count as u64 * runs) as f64;
        println!("{count} nodes: {:.2} copies, {:.2} rumors each", per_node(copies), per_node(rumor_count));
        assert!(
            per_node(copies) <= 1.02 && per_node(rumor_count) <= max_rumors_per_node,
            "{} {}",
            per_node(copies),
            per_node(rumor_count)
        );
    }
}

#[test]
fn without_direct_pushes_only_the_first_write_is_sent_at_once() {
    let config = Config { hold: 50 * MILLISECOND, interval: MINUTE, push_datagrams: 0, ..config() };
    let mut sim = Simulation::new(1);
    let nodes = sim.start_with_known_members(3, &config);
    sim.run(3 * SECOND);
    let spread_time = |sim: &mut Simulation, key: &str| {
        sim.set(nodes[0], key, "value");
        let has_spread =
            |sim: &Simulation| nodes.iter().all(|&node| value_text(sim, node, nodes[0], key).is_some());
        sim.run_until(SECOND, has_spread).expect("the write arrives")
    };
    let one_hop = 2 * MILLISECOND;
    assert!(spread_time(&mut sim, "first") < one_hop);
    assert_eq!(sim.counts().asks, 0);

    let batched = spread_time(&mut sim, "second");
    assert!((config.hold - one_hop..config.hold + 3 * one_hop).contains(&batched), "{batched:?}");

    sim.run(config.hold);
    assert!(spread_time(&mut sim, "third") < one_hop);
}

/// A crashed node does not pass a push on, so the nodes below it in the broadcast tree depend on offers.
#[test]
fn offers_reach_the_nodes_that_the_push_missed() {
    let (mut sim, nodes) = lan_cluster(1, 64, &config());
    let (survivors, crashed) = nodes.split_at(56);
    for &node in crashed {
        sim.crash(node);
    }
    let (last_arrival, traffic) = measure_write_spread(&mut sim, survivors, survivors[0]);
    assert!(traffic.asks > 0 && last_arrival < 50 * MILLISECOND, "{last_arrival:?} {traffic:?}");
}

#[test]
fn push_bypasses_nodes_that_are_known_to_be_gone() {
    let (mut sim, nodes) = lan_cluster(1, 40, &config());
    let (remaining, departed) = nodes.split_at(25);
    for &node in departed {
        sim.leave(node);
    }
    sim.run(30 * SECOND);
    let (last_arrival, _) = measure_write_spread(&mut sim, remaining, remaining[0]);
    assert!(last_arrival < 7 * MILLISECOND, "{last_arrival:?}");
}

/// Under 25 % loss, a write reaches all nodes within 200 ms in the median run. At most one run takes longer
/// than 1.2 seconds, and the write eventually arrives in every run.
#[test]
fn write_reaches_all_nodes_despite_25_percent_loss() {
    let mut arrival_times = Vec::new();
    for seed in 0..40 {
        let (mut sim, nodes) = lan_cluster(seed, 128, &config());
        sim.network.loss = PerMille(250);
        sim.run(10 * SECOND);
        arrival_times.push(measure_write_spread(&mut sim, &nodes, nodes[0]).0);
    }
    arrival_times.sort_unstable();
    println!("{:?} {:?}", arrival_times[20], arrival_times[39]);
    assert!(
        arrival_times[20] <= 200 * MILLISECOND && arrival_times[38] <= 1_200 * MILLISECOND,
        "{arrival_times:?}"
    );
}

/// However many writes there are, a node sends no more rumors than its rumor rate limit allows, and every
/// write still arrives.
#[test]
fn rumors_respect_the_rate_limit_under_load() {
    let limited_config = Config { rumor_datagrams: 40, ..config() };
    let (mut sim, nodes) = lan_cluster_without_direct_pushes(1, 32, &limited_config);
    let counts_before = sim.counts();
    let seconds = 10;
    for step in 0..100 * seconds {
        sim.set(nodes[step % 32], &format!("key-{}", step / 32), &"v".repeat(64));
        sim.run(SECOND / 100);
    }
    let traffic = sim.counts() - counts_before;
    let max_datagrams = 32 * (40 * seconds as u64 + 40);
    assert!(traffic.rumors <= max_datagrams && traffic.asks <= max_datagrams, "{traffic:?}, {max_datagrams}");
    assert!(traffic.rumors > max_datagrams / 2, "the budget is used: {traffic:?}");
    sim.run_until(MINUTE, Simulation::has_converged).expect("nothing is lost");
}

/// Updates that one node writes within a short time share one rumor, and so one datagram.
#[test]
fn writes_in_quick_succession_share_a_rumor() {
    let (mut sim, nodes) = lan_cluster_without_direct_pushes(2, 32, &config());
    let owner = sim.name(nodes[3]).clone();
    let counts_before = sim.counts();
    for key in 0..20 {
        sim.set(nodes[3], &format!("key-{key}"), "value");
        sim.run(MILLISECOND / 2);
    }
    sim.run_until_each(&nodes, SECOND, |core| core.value(&owner, "key-19").is_some());
    let traffic = sim.counts() - counts_before;
    assert!(traffic.rumors <= 32 * 6 && traffic.asks <= 40, "{traffic:?}");
}

/// After a partition heals, the first exchange between the halves carries the missed write, and rumors then
/// spread it through the other half at once.
#[test]
fn update_found_by_anti_entropy_spreads_as_a_rumor() {
    let (mut sim, nodes) = lan_cluster(3, 40, &Config { patience: 1_000, threshold: 100.0, ..config() });
    let (left, right) = nodes.split_at(20);
    sim.network.partition(left, right);
    sim.set(nodes[0], "key", "value");
    sim.run(20 * SECOND);
    assert!(right.iter().all(|&node| value_text(&sim, node, nodes[0], "key").is_none()));
    sim.network.heal();
    let owner = sim.name(nodes[0]).clone();
    let arrival_times = sim.run_until_each(right, MINUTE, |core| core.value(&owner, "key").is_some());
    let first_arrival = arrival_times[0];
    let last_arrival = arrival_times[19];
    assert!(last_arrival - first_arrival < 100 * MILLISECOND, "{first_arrival:?} and {last_arrival:?}");
}

/// All nodes learn of a new node right after the first member learns of it, and a leave spreads just as fast.
#[test]
fn joins_and_leaves_spread_as_rumors() {
    let (mut sim, mut nodes) = lan_cluster(4, 60, &config());
    let new_node = sim.start("newcomer", config(), &[nodes[0]]);
    let id = sim.name(new_node).id();
    let arrival_times = sim.run_until_each(&nodes, MINUTE, |core| core.member_state(id).is_some());
    assert!(
        arrival_times[59] - arrival_times[0] < 60 * MILLISECOND,
        "{:?} and {:?}",
        arrival_times[0],
        arrival_times[59]
    );
    nodes.push(new_node);
    sim.run(5 * SECOND);
    assert_eq!(live_member_count(&sim, new_node), 61);
    let leaver = nodes.swap_remove(7);
    let id = sim.name(leaver).id();
    sim.leave(leaver);
    let arrival_times =
        sim.run_until_each(&nodes, MINUTE, |core| core.member_state(id) == Some(MemberState::Departed));
    assert!(arrival_times[59] < 100 * MILLISECOND, "{:?}", arrival_times[59]);
}

/// A rumor advertises the version of a value that is larger than a datagram, as for any other value.
/// Receivers then fetch the value over a stream.
#[test]
fn large_value_is_advertised_by_rumor_and_then_fetched() {
    let (mut sim, nodes) = lan_cluster(5, 16, &config());
    let owner = sim.name(nodes[2]).clone();
    let counts_before = sim.counts();
    sim.set(nodes[2], "large", &"v".repeat(20_000));
    let arrival_times = sim.run_until_each(&nodes, MINUTE, |core| core.value(&owner, "large").is_some());
    let traffic = sim.counts() - counts_before;
    assert_eq!(arrival_times.len(), 16);
    assert!(arrival_times[15] < SECOND && traffic.largest <= 1_200, "{:?} {traffic:?}", arrival_times[15]);
}

/// When a pushed delta builds on a missing version, the receiver requests that version from the sender, which
/// takes one round trip.
#[test]
fn rumor_receiver_repairs_a_version_gap_in_one_round_trip() {
    let mut sim = Simulation::new(6);
    let nodes = start_cluster(&mut sim, 2, &config_with_rumors("ring+1"));
    sim.run(10 * SECOND);
    // The first write is lost on its way.
    sim.network.cut(nodes[0], nodes[1]);
    sim.set(nodes[0], "first", "1");
    sim.run(100 * MILLISECOND);
    sim.network.heal();
    assert_eq!(value_text(&sim, nodes[1], nodes[0], "first"), None);
    sim.set(nodes[0], "second", "2");
    let elapsed = sim
        .run_until(SECOND, |sim| value_text(sim, nodes[1], nodes[0], "first").is_some())
        .expect("the missing write arrives");
    // The limit is one hop for the push, and a round trip for the request.
    assert!(elapsed <= 4 * MILLISECOND, "{elapsed:?}");
    assert_eq!(value_text(&sim, nodes[1], nodes[0], "second").as_deref(), Some("2"));
}

/// Rumors that go to random peers (Demers et al.) die out before they reach every node. Regular gossip rounds
/// reach the remaining nodes.
#[test]
fn gossip_rounds_reach_nodes_missed_by_random_rumors() {
    for (strategy, min_reached_share, max_copies_per_node) in [
        ("blind-counter-3", 0.9, 3.2),
        ("blind-coin-3", 0.85, 3.6),
        ("feedback-counter-2", 0.9, 3.2),
        ("feedback-coin-3", 0.9, 4.0),
        ("blind-counter-2x3", 0.85, 3.2),
    ] {
        let mut reached_count = 0;
        let mut copies = 0;
        for seed in 0..6 {
            let (mut sim, nodes) = lan_cluster(seed, 100, &config_with_rumors(strategy));
            let owner = sim.name(nodes[9]).clone();
            let counts_before = sim.counts();
            sim.set(nodes[9], "key", "value");
            reached_count +=
                sim.run_until_each(&nodes, SECOND / 2, |core| core.value(&owner, "key").is_some()).len();
            copies += (sim.counts() - counts_before).entries;
            sim.run_until(MINUTE, Simulation::has_converged).expect("the rounds reach all");
        }
        println!("{strategy}: {reached_count} of 600, {copies} copies");
        assert!(reached_count as f64 >= min_reached_share * 600.0, "{strategy}: {reached_count}");
        assert!(copies as f64 <= max_copies_per_node * 600.0, "{strategy}: {copies}");
    }
}

/// An ASK message requests the updates that a rumor advertised. If an ASK matches no rumor that its receiver
/// sent, its source address counts as unvalidated, so the reply may be at most three times as large as the
/// ASK.
#[test]
fn unsolicited_update_requests_respect_the_amplification_limit() {
    let mut sim = Simulation::new(7);
    let nodes = start_cluster(&mut sim, 2, &config());
    sim.set(nodes[0], "key", &"v".repeat(900));
    sim.run(SECOND);
    let codec = MessageCodec::new("test");
    let heartbeat_state = HeartbeatState { generation: Generation(1), heartbeat: Heartbeat(1) };
    let sender = Sender { id: NodeId(77), heartbeat: heartbeat_state, max: Version(0) };
    let ask = Body::RumorRequest(vec![DigestEntry::unknown(sim.name(nodes[0]).id())]);
    let bytes = codec.encode(&Message::new(sender, 1_234, ask));
    let counts_before = sim.counts();
    sim.inject(nodes[0], NodeIndex(9).address(), &bytes);
    let traffic = sim.counts() - counts_before;
    assert!(traffic.bytes <= 3 * bytes.len() as u64, "{traffic:?}");
}

/// A forged rumor from an unvalidated address advertises a version that does not exist. The receiver requests
/// that version once, and then gives up.
#[test]
fn version_advertised_by_a_forged_rumor_is_requested_only_once() {
    let mut sim = Simulation::new(8);
    let nodes = start_cluster(&mut sim, 2, &config());
    let codec = MessageCodec::new("test");
    let heartbeat_state = HeartbeatState { generation: Generation(1), heartbeat: Heartbeat(1) };
    let sender = Sender { id: NodeId(77), heartbeat: heartbeat_state, max: Version(0) };
    let digest_entry = DigestEntry {
        max: Version(99),
        ..DigestEntry {
            id: sim.name(nodes[1]).id(),
            generation: sim.core(nodes[1]).generation(),
            max: Version(0),
        }
    };
    let rumor = Rumor { digest_entries: vec![digest_entry], deltas: Vec::<Delta>::new(), ..Rumor::default() };
    let bytes = codec.encode(&Message::new(sender, 5, Body::Rumor(rumor)));
    let counts_before = sim.counts();
    sim.inject(nodes[0], NodeIndex(9).address(), &bytes);
    sim.run(10 * SECOND);
    let traffic = sim.counts() - counts_before;
    assert_eq!(traffic.asks, 1, "{traffic:?}");
    assert_eq!(sim.core(nodes[0]).bookkeeping_stats(sim.moment()).wanted, 0);
}

/// With rumors turned off, no RUMOR or ASK message is sent.
#[test]
fn writes_spread_by_rounds_when_rumors_are_off() {
    let (mut sim, nodes) = lan_cluster(9, 30, &config_with_rumors("off"));
    let (last_arrival, traffic) = measure_write_spread(&mut sim, &nodes, nodes[0]);
    assert!(last_arrival > SECOND && traffic.rumors + traffic.asks == 0, "{last_arrival:?} {traffic:?}");
    assert_eq!("off".parse(), Ok(RumorSpread::Off));
}

/// Runs the "efficient broadcast" challenges 3d and 3e of Gossip Glomers (fly.io/dist-sys): 25 nodes, 100 ms
/// latency, and 100 operations per second, half of them writes.
///
/// One configuration meets the targets of both challenges: fewer than 20 messages per operation, a median
/// latency below 400 ms, and a maximum below 600 ms. Rumors choose their targets at random, so about one run
/// in ten has a slower write.
#[test]
fn one_configuration_passes_both_gossip_glomers_broadcast_challenges() {
    let mut runs: Vec<_> = (10..17).map(|seed| run_broadcast_challenge(offset_seed(seed))).collect();
    let mean_messages = runs.iter().map(|run| run.messages_per_operation).sum::<f64>() / runs.len() as f64;
    assert!(mean_messages < 20.0, "{runs:?}");
    assert!(runs.iter().all(|run| run.median < 400 * MILLISECOND), "{runs:?}");
    runs.sort_by_key(|run| run.max);
    assert!(runs[runs.len() / 2].max < 600 * MILLISECOND, "{runs:?}");
}

#[derive(Debug)]
struct BroadcastRun {
    messages_per_operation: f64,
    median: Duration,
    max: Duration,
}

fn run_broadcast_challenge(seed: u64) -> BroadcastRun {
    let hold = 80 * MILLISECOND;
    let (mut sim, nodes) = {
        let mut sim = Simulation::new(seed);
        sim.network.latency = (100 * MILLISECOND, 100 * MILLISECOND);
        let config = Config { hold, rumor_datagrams: 100, ..config_with_rumors("blind-counter-10x5") };
        let nodes = sim.start_with_known_members(25, &config);
        (sim, nodes)
    };
    sim.run(5 * SECOND);
    let counts_before = sim.counts();
    let write_count = 1_000;
    for write_index in 0..write_count {
        sim.set(nodes[write_index * 7 % 25], &format!("key-{write_index}"), "value");
        sim.run(SECOND / 50);
    }
    let messages_per_operation = (sim.counts() - counts_before).messages() as f64 / (2 * write_count) as f64;
    sim.run(10 * SECOND);
    let mut arrivals_by_key = BTreeMap::<Key, Vec<Moment>>::new();
    for &node in &nodes {
        for (event_at, event) in sim.events(node) {
            if let EventKind::Set { key, .. } = &event.kind {
                arrivals_by_key.entry(key.clone()).or_default().push(*event_at);
            }
        }
    }
    let spread_time = |arrival_times: &Vec<Moment>| {
        assert_eq!(arrival_times.len(), 25, "every node receives every write");
        arrival_times.iter().max().unwrap().since(*arrival_times.iter().min().unwrap())
    };
    let mut spread_times: Vec<_> = arrivals_by_key.values().map(spread_time).collect();
    spread_times.sort_unstable();
    BroadcastRun {
        messages_per_operation,
        median: spread_times[write_count / 2],
        max: spread_times[write_count - 1],
    }
}
