//! Topics (publish and subscribe): a subscriber receives each message once and in order, or is notified of a
//! gap, whatever happens to the nodes.

mod high_rates;

use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{Config, Delivery, EventKind, Gap, Moment};
use tidings_sim::{DiskAfterCrash, NodeIndex, PerMille, Simulation, SubscriberId, TrafficCounts};

use crate::{MINUTE, SECOND, config, durable_config, live_member_count, start_cluster, value_text};

const MILLISECOND: Duration = Duration::from_millis(1);

fn config_with_retention(retention: Duration) -> Config {
    Config { retention, ..config() }
}

/// Returns a cluster of `count` nodes with the invariant checker enabled.
fn cluster_with_invariant_checks(seed: u64, count: usize, config: &Config) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(seed);
    sim.enable_checker();
    let nodes = start_cluster(&mut sim, count, config);
    (sim, nodes)
}

/// Returns the deliveries of `subscriber` as text: each message's value, `-N` for a gap of N messages, and
/// `-?` for a gap of unknown size.
fn deliveries_as_text(sim: &Simulation, subscriber: SubscriberId) -> Vec<String> {
    let format_delivery = |(_, delivery): &(Moment, Delivery)| match delivery {
        Delivery::Message(message) => message.value.to_string(),
        Delivery::Gap(Gap { missed: Some(missed), .. }) => format!("-{missed}"),
        Delivery::Gap(_) => "-?".to_owned(),
        _ => unreachable!("there are two kinds"),
    };
    sim.deliveries(subscriber).iter().map(format_delivery).collect()
}

fn number_range_as_strings(start: usize, end: usize) -> Vec<String> {
    (start..end).map(|number| number.to_string()).collect()
}

/// Publishes the numbers in `start..end` on the topic `news`, and runs for `spacing` after each.
fn publish_numbers(sim: &mut Simulation, publisher: NodeIndex, start: usize, end: usize, spacing: Duration) {
    for number in start..end {
        sim.publish(publisher, "news", &number.to_string());
        sim.run(spacing);
    }
}

fn assert_cluster_settles(sim: &mut Simulation) {
    sim.run(10 * SECOND);
    assert_eq!(sim.first_violation(), None);
}

#[test]
fn reusing_publication_keys_loses_no_message() {
    let few_slots_config = Config { topic_keys: 20, ..config_with_retention(5 * SECOND) };
    let (mut sim, nodes) = cluster_with_invariant_checks(1, 4, &few_slots_config);
    let subscribers =
        [sim.subscribe(nodes[1], "news", Duration::ZERO), sim.subscribe(nodes[0], "news", SECOND)];
    publish_numbers(&mut sim, nodes[0], 0, 200, SECOND * 2 / 5);
    let own_replica = sim.core(nodes[0]).replica(sim.name(nodes[0]).id()).unwrap();
    assert!(own_replica.entries().len() <= 20, "{} entries", own_replica.entries().len());
    for subscriber in subscribers {
        assert_eq!(deliveries_as_text(&sim, subscriber), number_range_as_strings(0, 200));
    }
    assert_cluster_settles(&mut sim);
}

/// A new node receives earlier topic messages in the order of publication, although its initial state arrives
/// over a stream in key order.
#[test]
fn new_node_receives_a_long_backlog_in_publication_order() {
    let (mut sim, nodes) = cluster_with_invariant_checks(2, 3, &config());
    for number in 0..300 {
        sim.publish(nodes[0], "news", &format!("{number} {}", "-".repeat(100)));
        sim.publish(nodes[0], "other", "nobody reads this");
    }
    sim.run(5 * SECOND);
    let counts_before = sim.counts();
    let new_node = sim.start("newcomer", config(), &[nodes[1]]);
    let subscriber = sim.subscribe(new_node, "news", MINUTE);
    sim.run(20 * SECOND);
    assert!((sim.counts() - counts_before).streams > 0, "the state comes by stream");
    let received_numbers: Vec<_> = deliveries_as_text(&sim, subscriber)
        .iter()
        .map(|text| text.split(' ').next().unwrap().to_owned())
        .collect();
    assert_eq!(received_numbers, number_range_as_strings(0, 300));
    assert_cluster_settles(&mut sim);
}

/// Subscribers see no gap if the publisher leaves gracefully and restarts with its disk intact. They are told
/// of a gap if it crashes or loses its disk, even if it publishes nothing afterwards.
#[test]
fn only_unclean_publisher_restart_causes_a_delivery_gap() {
    for (seed, disk, leaves_gracefully, expected_gap) in [
        (3, DiskAfterCrash::Kept, true, None),
        (4, DiskAfterCrash::Kept, false, Some("-?")),
        (5, DiskAfterCrash::Lost, false, Some("-?")),
        (6, DiskAfterCrash::Lost, true, Some("-?")),
    ] {
        let (mut sim, nodes) = cluster_with_invariant_checks(seed, 4, &durable_config());
        let subscriber = sim.subscribe(nodes[1], "news", Duration::ZERO);
        publish_numbers(&mut sim, nodes[3], 0, 2, SECOND);
        publish_numbers(&mut sim, nodes[3], 2, 3, 10 * MILLISECOND);
        // This message has reached no other node when the node stops.
        sim.network.partition(&nodes[..3], &nodes[3..]);
        publish_numbers(&mut sim, nodes[3], 3, 4, 5 * MILLISECOND);
        sim.network.heal();
        if leaves_gracefully {
            sim.leave(nodes[3]);
            sim.run_until(MINUTE, |sim| sim.core(nodes[3]).has_left()).unwrap();
        }
        sim.crash(nodes[3]);
        sim.run(5 * SECOND);
        sim.restart(nodes[3], disk);
        // It takes twelve rounds to tell an incarnation without state from one whose state has not arrived
        // yet.
        sim.run(20 * SECOND);
        let mut expected = number_range_as_strings(0, if leaves_gracefully { 4 } else { 3 });
        expected.extend(expected_gap.map(str::to_owned));
        assert_eq!(deliveries_as_text(&sim, subscriber), expected, "{disk:?}, {leaves_gracefully}");
        publish_numbers(&mut sim, nodes[3], 4, 6, SECOND);
        expected.extend(number_range_as_strings(4, 6));
        assert_eq!(deliveries_as_text(&sim, subscriber), expected, "{disk:?}, {leaves_gracefully}");
        assert_cluster_settles(&mut sim);
    }
}

/// A publisher restarts from a stale copy of its disk. Its later messages are delivered, and no earlier
/// message is delivered twice.
#[test]
fn restoring_a_stale_disk_redelivers_no_message() {
    let (mut sim, nodes) = cluster_with_invariant_checks(7, 4, &durable_config());
    let subscriber = sim.subscribe(nodes[1], "news", Duration::ZERO);
    for number in 0..20 {
        publish_numbers(&mut sim, nodes[2], number, number + 1, SECOND / 4);
        sim.set(nodes[2], "key", &number.to_string());
        sim.run(SECOND / 4);
    }
    sim.crash(nodes[2]);
    sim.run(SECOND);
    sim.restart(nodes[2], DiskAfterCrash::Stale);
    sim.run(10 * SECOND);
    publish_numbers(&mut sim, nodes[2], 20, 30, SECOND / 4);
    sim.run(SECOND);
    let received = deliveries_as_text(&sim, subscriber);
    assert_eq!(received.iter().filter(|text| *text == "-?").count(), 1, "{received:?}");
    let messages: Vec<_> = received.into_iter().filter(|text| text != "-?").collect();
    assert_eq!(messages, number_range_as_strings(0, 30));
    assert_cluster_settles(&mut sim);
}

#[test]
fn all_subscribers_get_the_last_message_of_a_leaving_node() {
    for seed in 10..20 {
        let (mut sim, nodes) = cluster_with_invariant_checks(seed, 20, &config());
        let subscribers: Vec<_> =
            nodes.iter().map(|&node| sim.subscribe(node, "news", Duration::ZERO)).collect();
        publish_numbers(&mut sim, nodes[7], 0, 20, Duration::ZERO);
        sim.leave(nodes[7]);
        sim.run_until(MINUTE, |sim| sim.core(nodes[7]).has_left()).unwrap();
        sim.crash(nodes[7]);
        sim.run(10 * SECOND);
        for (node, subscriber) in nodes.iter().zip(subscribers) {
            assert_eq!(deliveries_as_text(&sim, subscriber), number_range_as_strings(0, 20), "{node:?}");
        }
        assert_cluster_settles(&mut sim);
    }
}

/// A publisher leaves while it is partitioned, so subscribers receive neither its last message nor the news
/// that it left. They are told of the gap when their node forgets the publisher.
#[test]
fn publisher_leaving_during_a_partition_causes_a_delivery_gap() {
    let (mut sim, nodes) = cluster_with_invariant_checks(23, 4, &Config { forget_after: MINUTE, ..config() });
    let subscriber = sim.subscribe(nodes[1], "news", Duration::ZERO);
    publish_numbers(&mut sim, nodes[3], 0, 3, SECOND);
    sim.network.partition(&nodes[..3], &nodes[3..]);
    publish_numbers(&mut sim, nodes[3], 3, 4, 10 * SECOND);
    sim.leave(nodes[3]);
    sim.run_until(MINUTE, |sim| sim.core(nodes[3]).has_left()).unwrap();
    sim.crash(nodes[3]);
    sim.run(30 * SECOND);
    assert_eq!(deliveries_as_text(&sim, subscriber), number_range_as_strings(0, 3));
    sim.run(MINUTE);
    assert_eq!(deliveries_as_text(&sim, subscriber), ["0", "1", "2", "-?"]);
    assert_cluster_settles(&mut sim);
}

#[test]
fn forgetting_a_departed_publisher_causes_no_gap() {
    let (mut sim, nodes) = cluster_with_invariant_checks(24, 4, &Config { forget_after: MINUTE, ..config() });
    let subscriber = sim.subscribe(nodes[1], "news", Duration::ZERO);
    publish_numbers(&mut sim, nodes[3], 0, 3, SECOND);
    sim.leave(nodes[3]);
    sim.run_until(MINUTE, |sim| sim.core(nodes[3]).has_left()).unwrap();
    sim.crash(nodes[3]);
    sim.run(2 * MINUTE);
    assert!(sim.core(nodes[1]).replica(sim.name(nodes[3]).id()).is_none());
    sim.resubscribe(subscriber, nodes[2]);
    assert_cluster_settles(&mut sim);
    assert_eq!(deliveries_as_text(&sim, subscriber), number_range_as_strings(0, 3));
}

/// A subscriber misses nothing if its node is partitioned for less than the topic's retention period. After a
/// longer partition, the subscriber learns how many messages it missed.
#[test]
fn only_partitions_outlasting_retention_cause_delivery_gaps() {
    for (seed, partition_secs, exceeds_retention) in [(20, 10, false), (21, 17, false), (22, 60, true)] {
        let (mut sim, nodes) = cluster_with_invariant_checks(seed, 6, &config_with_retention(20 * SECOND));
        let subscriber = sim.subscribe(nodes[5], "news", Duration::ZERO);
        publish_numbers(&mut sim, nodes[0], 0, 10, SECOND / 2);
        sim.network.partition(&nodes[..5], &nodes[5..]);
        publish_numbers(&mut sim, nodes[0], 10, 10 + 2 * partition_secs, SECOND / 2);
        sim.network.heal();
        publish_numbers(&mut sim, nodes[0], 10 + 2 * partition_secs, 50 + 2 * partition_secs, SECOND / 2);
        let received = deliveries_as_text(&sim, subscriber);
        let gaps: Vec<usize> =
            received.iter().filter_map(|text| text.strip_prefix('-')?.parse().ok()).collect();
        assert_eq!(
            received.len() - gaps.len() + gaps.iter().sum::<usize>(),
            50 + 2 * partition_secs,
            "{received:?}"
        );
        assert_eq!(!gaps.is_empty(), exceeds_retention, "{partition_secs} s: {received:?}");
        assert_cluster_settles(&mut sim);
    }
}

#[test]
fn a_lossy_network_loses_no_message() {
    let (mut sim, nodes) = cluster_with_invariant_checks(30, 30, &config());
    sim.network.loss = PerMille(250);
    let subscribers: Vec<_> = nodes.iter().map(|&node| sim.subscribe(node, "news", Duration::ZERO)).collect();
    publish_numbers(&mut sim, nodes[3], 0, 100, SECOND / 20);
    sim.run(20 * SECOND);
    for subscriber in subscribers {
        assert_eq!(deliveries_as_text(&sim, subscriber), number_range_as_strings(0, 100));
    }
    assert_cluster_settles(&mut sim);
}

/// A subscriber moves from node to node, including away from a crashed one, and receives every message once.
#[test]
fn moving_a_subscriber_between_nodes_loses_no_message() {
    let (mut sim, nodes) = cluster_with_invariant_checks(31, 5, &config());
    let subscriber = sim.subscribe(nodes[1], "news", Duration::ZERO);
    for number in 0..50 {
        publish_numbers(&mut sim, nodes[number % 2 * 4], number, number + 1, SECOND / 10);
        if number % 10 == 9 {
            sim.resubscribe(subscriber, nodes[number / 10 % 3 + 1]);
        }
    }
    sim.crash(nodes[2]);
    publish_numbers(&mut sim, nodes[0], 50, 55, SECOND / 10);
    sim.resubscribe(subscriber, nodes[3]);
    sim.run(SECOND);
    assert_eq!(deliveries_as_text(&sim, subscriber), number_range_as_strings(0, 55));
    assert_cluster_settles(&mut sim);
}

/// Returns a converged cluster with the given one-way `latency` that has run for five seconds.
fn converged_cluster(
    seed: u64,
    count: usize,
    config: &Config,
    latency: Duration,
) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(seed);
    sim.network.latency = (latency, latency * 11 / 10);
    let nodes = sim.start_with_known_members(count, config);
    sim.run(5 * SECOND);
    (sim, nodes)
}

/// Without loss, each node quickly receives one copy of a single message, at the cost of a few datagrams.
#[test]
fn single_published_message_is_sent_to_each_node_once() {
    let mut copies = 0;
    let mut datagram_count = 0;
    let mut max_latency = Duration::ZERO;
    for seed in 0..20 {
        let (mut sim, nodes) = converged_cluster(seed, 30, &config(), MILLISECOND);
        let subscribers: Vec<_> =
            nodes.iter().map(|&node| sim.subscribe(node, "news", Duration::ZERO)).collect();
        let counts_before = sim.counts();
        let started_at = sim.now();
        sim.publish(nodes[usize::try_from(seed).unwrap()], "news", &"v".repeat(100));
        sim.run(SECOND / 4);
        let traffic = sim.counts() - counts_before;
        copies += traffic.published;
        datagram_count = datagram_count + traffic.rumors + traffic.asks + traffic.ack2s;
        for subscriber in subscribers {
            let (delivered_at, _) = sim.deliveries(subscriber)[0];
            max_latency = max_latency.max(delivered_at.since(Moment::default()) - started_at);
        }
    }
    println!(
        "{copies} copies and {datagram_count} datagrams for 20 messages to 30 nodes, {max_latency:?} at most"
    );
    assert!(copies <= 20 * 30, "{copies} copies");
    assert!(datagram_count <= 20 * 30 * 7, "{datagram_count} datagrams");
    assert!(max_latency <= 60 * MILLISECOND, "{max_latency:?}");
}

/// Measures three latencies while other nodes publish `rate` topic messages per second. They are the times
/// until all nodes have received a write, have detected a crash, and have seen the crashed node return.
fn measure_latencies_under_topic_load(seed: u64, rate: u32) -> [Duration; 3] {
    let (mut sim, nodes) = converged_cluster(seed, 30, &config_with_retention(10 * SECOND), MILLISECOND);
    let (publishers, others) = nodes.split_at(25);
    let mut turn = 0;
    let mut publish_until = |sim: &mut Simulation, is_done: &dyn Fn(&Simulation) -> bool| {
        let started_at = sim.now();
        while !is_done(sim) {
            assert!(sim.now() - started_at < MINUTE, "it takes too long");
            if rate > 0 {
                sim.publish(publishers[turn * 7 % 25], "busy", &"v".repeat(100));
                turn += 1;
            }
            sim.run(SECOND / 500);
        }
        sim.now() - started_at
    };
    // Let the topic load build up before measuring.
    let started_at = sim.now();
    publish_until(&mut sim, &|sim| sim.now() - started_at > 3 * SECOND);
    sim.set(others[0], "key", "value");
    let has_write = |sim: &Simulation, node: &NodeIndex| value_text(sim, *node, others[0], "key").is_some();
    let write_time = publish_until(&mut sim, &|sim| nodes.iter().all(|node| has_write(sim, node)));
    sim.crash(others[1]);
    let all_count_live = |sim: &Simulation, count| {
        nodes.iter().filter(|node| sim.is_up(**node)).all(|&node| live_member_count(sim, node) == count)
    };
    let detection_time = publish_until(&mut sim, &|sim| all_count_live(sim, 29));
    sim.restart(others[1], DiskAfterCrash::Lost);
    let return_time = publish_until(&mut sim, &|sim| all_count_live(sim, 30));
    let is_conviction = |kind: &EventKind| matches!(kind, EventKind::Unreachable { .. });
    let conviction_count =
        sim.events(nodes[0]).iter().filter(|(_, event)| is_conviction(&event.kind)).count();
    assert_eq!(conviction_count, 1, "only the node that crashed");
    [write_time, detection_time, return_time]
}

/// Heavy traffic on a topic does not slow down ordinary writes, crash detection, or the rejoining of a
/// crashed node.
#[test]
#[ignore = "a mean needs its full sample"]
fn stress_busy_topic_does_not_delay_writes_or_membership_changes() {
    const SEED_COUNT: u32 = 4;
    let mean_latencies = |rate| {
        let samples: Vec<_> =
            (0..SEED_COUNT).map(|seed| measure_latencies_under_topic_load(seed.into(), rate)).collect();
        [0, 1, 2].map(|metric| samples.iter().map(|times| times[metric]).sum::<Duration>() / SEED_COUNT)
    };
    let idle = mean_latencies(0);
    let busy = mean_latencies(500);
    println!("a write, a crash and a return take {idle:?}, and {busy:?} beside a busy topic");
    assert!(busy[0] <= idle[0] + 10 * MILLISECOND, "{idle:?} {busy:?}");
    assert!(busy[1] <= idle[1] + SECOND, "{idle:?} {busy:?}");
    assert!(busy[2] <= idle[2] + 10 * MILLISECOND, "{idle:?} {busy:?}");
}

/// The latency and traffic of a busy topic.
struct TopicCost {
    median_latency: Duration,
    max_latency: Duration,
    traffic: TrafficCounts,
    message_count: u32,
}

/// Measures a topic on which `count` nodes together publish `rate` messages per second for five seconds, with
/// a subscriber on every node.
fn measure_topic_cost(count: usize, rate: u32, latency: Duration) -> TopicCost {
    let (mut sim, nodes) = converged_cluster(50, count, &config_with_retention(5 * SECOND), latency);
    let subscribers: Vec<_> = nodes.iter().map(|&node| sim.subscribe(node, "busy", Duration::ZERO)).collect();
    let message_count = 5 * rate;
    let counts_before = sim.counts();
    let started_at = sim.now();
    for turn in 0..message_count {
        let text = format!("{turn:0100}");
        sim.publish(nodes[turn as usize * 7 % count], "busy", &text);
        sim.run(SECOND / rate);
    }
    sim.run(SECOND);
    let traffic = sim.counts() - counts_before;
    let mut latencies = vec![Duration::ZERO; message_count as usize];
    for subscriber in subscribers {
        assert_eq!(sim.deliveries(subscriber).len(), message_count as usize);
        for (delivered_at, delivery) in sim.deliveries(subscriber) {
            let Delivery::Message(message) = delivery else { panic!("{delivery:?}") };
            let turn: u32 = message.value.as_str().unwrap().parse().unwrap();
            let delivery_latency = delivered_at.since(Moment::default()) - started_at - SECOND / rate * turn;
            latencies[turn as usize] = latencies[turn as usize].max(delivery_latency);
        }
    }
    latencies.sort_unstable();
    TopicCost {
        median_latency: latencies[latencies.len() / 2],
        max_latency: latencies[latencies.len() - 1],
        traffic,
        message_count,
    }
}

/// Even when all nodes publish at once, every node receives each message quickly, and about once.
#[test]
fn busy_topic_quickly_delivers_one_copy_per_node() {
    let TopicCost { median_latency, max_latency, traffic, message_count } =
        measure_topic_cost(25, 500, MILLISECOND);
    println!("{median_latency:?}, {max_latency:?} at most, {traffic:?}");
    assert!(
        median_latency <= 120 * MILLISECOND && max_latency <= 300 * MILLISECOND,
        "{median_latency:?} {max_latency:?}"
    );
    assert!(traffic.published <= u64::from(message_count) * 25 * 105 / 100, "{} copies", traffic.published);
}
