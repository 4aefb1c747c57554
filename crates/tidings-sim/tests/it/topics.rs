//! Topics: each reader gets each message once, in order, or is told of a gap, whatever happens to the nodes.

use std::time::Duration;

use tidings_core::{Config, Delivery, EventKind, Gap, Moment};
use tidings_sim::{DiskAfterCrash, NodeIndex, PerMille, Simulation, SubscriberId, TrafficCounts};

use crate::{MINUTE, SECOND, cluster, config, durable, live, text};

const MILLISECOND: Duration = Duration::from_millis(1);

fn keeps(retention: Duration) -> Config {
    Config { retention, ..config() }
}

/// A watched cluster.
fn watched(seed: u64, count: usize, config: &Config) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(seed);
    sim.enable_checker();
    let nodes = cluster(&mut sim, count, config);
    (sim, nodes)
}

/// What a subscriber got, as text: messages, and how many are missing.
fn read(sim: &Simulation, subscriber: SubscriberId) -> Vec<String> {
    let text = |(_, delivery): &(Moment, Delivery)| match delivery {
        Delivery::Message(message) => message.value.to_string(),
        Delivery::Gap(Gap { missed: Some(missed), .. }) => format!("-{missed}"),
        Delivery::Gap(_) => "-?".to_owned(),
        _ => unreachable!("there are two kinds"),
    };
    sim.deliveries(subscriber).iter().map(text).collect()
}

fn numbers(from: usize, until: usize) -> Vec<String> {
    (from..until).map(|number| number.to_string()).collect()
}

/// Lets a node publish the numbers of a range, one after each `pause`.
fn publish(sim: &mut Simulation, place: NodeIndex, from: usize, until: usize, pause: Duration) {
    for number in from..until {
        sim.publish(place, "news", &number.to_string());
        sim.run(pause);
    }
}

fn ends_well(sim: &mut Simulation) {
    sim.run(10 * SECOND);
    assert_eq!(sim.first_violation(), None);
}

#[test]
fn slots_are_used_again_and_nobody_misses_anything() {
    let few = Config { topic_keys: 20, ..keeps(5 * SECOND) };
    let (mut sim, nodes) = watched(1, 4, &few);
    let readers = [sim.subscribe(nodes[1], "news", Duration::ZERO), sim.subscribe(nodes[0], "news", SECOND)];
    publish(&mut sim, nodes[0], 0, 200, SECOND * 2 / 5);
    let own = sim.core(nodes[0]).replica(sim.name(nodes[0]).id()).unwrap();
    assert!(own.entries().len() <= 20, "{} entries", own.entries().len());
    for reader in readers {
        assert_eq!(read(&sim, reader), numbers(0, 200));
    }
    ends_well(&mut sim);
}

/// A first state comes by stream, and its entries in the order of their keys. That is another one than they were published in.
#[test]
fn a_newcomer_reads_a_long_first_state_in_order() {
    let (mut sim, nodes) = watched(2, 3, &config());
    for number in 0..300 {
        sim.publish(nodes[0], "news", &format!("{number} {}", "-".repeat(100)));
        sim.publish(nodes[0], "other", "nobody reads this");
    }
    sim.run(5 * SECOND);
    let before = sim.counts();
    let new = sim.start("newcomer", config(), &[nodes[1]]);
    let reader = sim.subscribe(new, "news", MINUTE);
    sim.run(20 * SECOND);
    assert!((sim.counts() - before).streams > 0, "the state comes by stream");
    let order: Vec<_> =
        read(&sim, reader).iter().map(|text| text.split(' ').next().unwrap().to_owned()).collect();
    assert_eq!(order, numbers(0, 300));
    ends_well(&mut sim);
}

/// A restart after a departure leaves no gap, and one after a crash leaves one, also if nothing is published after it.
#[test]
fn a_gap_is_told_after_a_crash_and_not_after_a_departure() {
    for (seed, disk, leaves, expected) in [
        (3, DiskAfterCrash::Kept, true, None),
        (4, DiskAfterCrash::Kept, false, Some("-?")),
        (5, DiskAfterCrash::Lost, false, Some("-?")),
        (6, DiskAfterCrash::Lost, true, Some("-?")),
    ] {
        let (mut sim, nodes) = watched(seed, 4, &durable());
        let reader = sim.subscribe(nodes[1], "news", Duration::ZERO);
        publish(&mut sim, nodes[3], 0, 3, SECOND);
        sim.publish(nodes[3], "news", "3");
        if leaves {
            sim.leave(nodes[3]);
            sim.run_until(MINUTE, |sim| sim.core(nodes[3]).has_left()).unwrap();
        }
        sim.crash(nodes[3]);
        sim.run(5 * SECOND);
        sim.restart(nodes[3], disk);
        // A life without any state is told from one of which none has come so far after twelve rounds.
        sim.run(20 * SECOND);
        let mut all = numbers(0, if leaves { 4 } else { 3 });
        all.extend(expected.map(str::to_owned));
        assert_eq!(read(&sim, reader), all, "{disk:?}, {leaves}");
        publish(&mut sim, nodes[3], 4, 6, SECOND);
        all.extend(numbers(4, 6));
        assert_eq!(read(&sim, reader), all, "{disk:?}, {leaves}");
        ends_well(&mut sim);
    }
}

/// An old copy of a disk is put back. What is published afterwards comes all the same, and nothing comes again.
#[test]
fn an_old_disk_that_is_put_back_repeats_nothing() {
    let (mut sim, nodes) = watched(7, 4, &durable());
    let reader = sim.subscribe(nodes[1], "news", Duration::ZERO);
    for number in 0..20 {
        publish(&mut sim, nodes[2], number, number + 1, SECOND / 4);
        sim.set(nodes[2], "key", &number.to_string());
        sim.run(SECOND / 4);
    }
    sim.crash(nodes[2]);
    sim.run(SECOND);
    sim.restart(nodes[2], DiskAfterCrash::Stale);
    sim.run(10 * SECOND);
    publish(&mut sim, nodes[2], 20, 30, SECOND / 4);
    sim.run(SECOND);
    let all = read(&sim, reader);
    assert_eq!(all.iter().filter(|text| *text == "-?").count(), 1, "{all:?}");
    let messages: Vec<_> = all.into_iter().filter(|text| text != "-?").collect();
    assert_eq!(messages, numbers(0, 30));
    ends_well(&mut sim);
}

#[test]
fn all_get_the_last_message_of_a_node_that_leaves() {
    for seed in 10..20 {
        let (mut sim, nodes) = watched(seed, 20, &config());
        let readers: Vec<_> = nodes.iter().map(|&node| sim.subscribe(node, "news", Duration::ZERO)).collect();
        publish(&mut sim, nodes[7], 0, 20, Duration::ZERO);
        sim.leave(nodes[7]);
        sim.run_until(MINUTE, |sim| sim.core(nodes[7]).has_left()).unwrap();
        sim.crash(nodes[7]);
        sim.run(10 * SECOND);
        for (node, reader) in nodes.iter().zip(readers) {
            assert_eq!(read(&sim, reader), numbers(0, 20), "{node:?}");
        }
        ends_well(&mut sim);
    }
}

/// A publisher leaves while it is cut off. Nobody hears of that, nor of its last message, until all forget it.
#[test]
fn a_gap_is_told_of_a_publisher_that_left_unheard() {
    let (mut sim, nodes) = watched(23, 4, &Config { forget_after: MINUTE, ..config() });
    let reader = sim.subscribe(nodes[1], "news", Duration::ZERO);
    publish(&mut sim, nodes[3], 0, 3, SECOND);
    sim.network.partition(&nodes[..3], &nodes[3..]);
    publish(&mut sim, nodes[3], 3, 4, 10 * SECOND);
    sim.leave(nodes[3]);
    sim.run_until(MINUTE, |sim| sim.core(nodes[3]).has_left()).unwrap();
    sim.crash(nodes[3]);
    sim.run(30 * SECOND);
    assert_eq!(read(&sim, reader), numbers(0, 3));
    sim.run(MINUTE);
    assert_eq!(read(&sim, reader), ["0", "1", "2", "-?"]);
    ends_well(&mut sim);
}

/// A reader whose node is cut off for less than the retention misses nothing. After more than that, it is told how much.
#[test]
fn a_partition_is_a_gap_only_if_it_is_longer_than_the_retention() {
    for (seed, cut, is_long) in [(20, 10, false), (21, 17, false), (22, 60, true)] {
        let (mut sim, nodes) = watched(seed, 6, &keeps(20 * SECOND));
        let reader = sim.subscribe(nodes[5], "news", Duration::ZERO);
        publish(&mut sim, nodes[0], 0, 10, SECOND / 2);
        sim.network.partition(&nodes[..5], &nodes[5..]);
        publish(&mut sim, nodes[0], 10, 10 + 2 * cut, SECOND / 2);
        sim.network.heal();
        publish(&mut sim, nodes[0], 10 + 2 * cut, 50 + 2 * cut, SECOND / 2);
        let all = read(&sim, reader);
        let gaps: Vec<usize> = all.iter().filter_map(|text| text.strip_prefix('-')?.parse().ok()).collect();
        assert_eq!(all.len() - gaps.len() + gaps.iter().sum::<usize>(), 50 + 2 * cut, "{all:?}");
        assert_eq!(!gaps.is_empty(), is_long, "{cut} s: {all:?}");
        ends_well(&mut sim);
    }
}

#[test]
fn a_lossy_network_loses_no_message() {
    let (mut sim, nodes) = watched(30, 30, &config());
    sim.network.loss = PerMille(250);
    let readers: Vec<_> = nodes.iter().map(|&node| sim.subscribe(node, "news", Duration::ZERO)).collect();
    publish(&mut sim, nodes[3], 0, 100, SECOND / 20);
    sim.run(20 * SECOND);
    for reader in readers {
        assert_eq!(read(&sim, reader), numbers(0, 100));
    }
    ends_well(&mut sim);
}

/// A reader moves from node to node, also away from one that has crashed. It gets everything once.
#[test]
fn a_reader_moves_and_misses_nothing() {
    let (mut sim, nodes) = watched(31, 5, &config());
    let reader = sim.subscribe(nodes[1], "news", Duration::ZERO);
    for number in 0..50 {
        publish(&mut sim, nodes[number % 2 * 4], number, number + 1, SECOND / 10);
        if number % 10 == 9 {
            sim.resubscribe(reader, nodes[number / 10 % 3 + 1]);
        }
    }
    sim.crash(nodes[2]);
    publish(&mut sim, nodes[0], 50, 55, SECOND / 10);
    sim.resubscribe(reader, nodes[3]);
    sim.run(SECOND);
    assert_eq!(read(&sim, reader), numbers(0, 55));
    ends_well(&mut sim);
}

/// Nodes on a local network that have known each other for a while.
fn warm(seed: u64, count: usize, config: &Config, latency: Duration) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(seed);
    sim.network.latency = (latency, latency * 11 / 10);
    let nodes = sim.start_with_known_members(count, config);
    sim.run(5 * SECOND);
    (sim, nodes)
}

/// Without loss, each node is sent one copy of a lone message, in a few datagrams, at once.
#[test]
fn a_lone_message_is_sent_to_each_node_once() {
    let mut copies = 0;
    let mut told = 0;
    let mut last = Duration::ZERO;
    for seed in 0..20 {
        let (mut sim, nodes) = warm(seed, 30, &config(), MILLISECOND);
        let readers: Vec<_> = nodes.iter().map(|&node| sim.subscribe(node, "news", Duration::ZERO)).collect();
        let before = sim.counts();
        let begun = sim.now();
        sim.publish(nodes[usize::try_from(seed).unwrap()], "news", &"v".repeat(100));
        sim.run(SECOND / 4);
        let spent = sim.counts() - before;
        copies += spent.published;
        told = told + spent.rumors + spent.asks + spent.ack2s;
        for reader in readers {
            let (at, _) = sim.deliveries(reader)[0];
            last = last.max(at.since(Moment::default()) - begun);
        }
    }
    println!("{copies} copies and {told} datagrams for 20 messages to 30 nodes, {last:?} at most");
    assert!(copies <= 20 * 30, "{copies} copies");
    assert!(told <= 20 * 30 * 7, "{told} datagrams");
    assert!(last <= 60 * MILLISECOND, "{last:?}");
}

/// What a node that does not publish tells and is told, while others publish `rate` messages a second: how long its write
/// takes to all, how long until all know that a node crashed, and until all know that it is back.
fn beside(seed: u64, rate: u32) -> [Duration; 3] {
    let (mut sim, nodes) = warm(seed, 30, &keeps(10 * SECOND), MILLISECOND);
    let (publishers, others) = nodes.split_at(25);
    let mut turn = 0;
    let mut until = |sim: &mut Simulation, done: &dyn Fn(&Simulation) -> bool| {
        let begun = sim.now();
        while !done(sim) {
            assert!(sim.now() - begun < MINUTE, "it takes too long");
            if rate > 0 {
                sim.publish(publishers[turn * 7 % 25], "busy", &"v".repeat(100));
                turn += 1;
            }
            sim.run(SECOND / 500);
        }
        sim.now() - begun
    };
    // The topic is busy for a while.
    let begun = sim.now();
    until(&mut sim, &|sim| sim.now() - begun > 3 * SECOND);
    sim.set(others[0], "key", "value");
    let has_it = |sim: &Simulation, node: &NodeIndex| text(sim, *node, others[0], "key").is_some();
    let write = until(&mut sim, &|sim| nodes.iter().all(|node| has_it(sim, node)));
    sim.crash(others[1]);
    let all_know = |sim: &Simulation, count| {
        nodes.iter().filter(|node| sim.is_up(**node)).all(|&node| live(sim, node) == count)
    };
    let crash = until(&mut sim, &|sim| all_know(sim, 29));
    sim.restart(others[1], DiskAfterCrash::Lost);
    let back = until(&mut sim, &|sim| all_know(sim, 30));
    let is_conviction = |kind: &EventKind| matches!(kind, EventKind::Unreachable { .. });
    let convicted = sim.events(nodes[0]).iter().filter(|(_, event)| is_conviction(&event.kind)).count();
    assert_eq!(convicted, 1, "only the node that crashed");
    [write, crash, back]
}

/// C4: a busy topic delays no write, no alarm and no return of other nodes.
#[test]
fn a_busy_topic_delays_no_other_news() {
    const SEEDS: u32 = 4;
    let mean = |rate| {
        let all: Vec<_> = (0..SEEDS).map(|seed| beside(seed.into(), rate)).collect();
        [0, 1, 2].map(|what| all.iter().map(|times| times[what]).sum::<Duration>() / SEEDS)
    };
    let calm = mean(0);
    let busy = mean(500);
    println!("a write, a crash and a return take {calm:?}, and {busy:?} beside a busy topic");
    assert!(busy[0] <= calm[0] + 10 * MILLISECOND, "{calm:?} {busy:?}");
    assert!(busy[1] <= calm[1] + SECOND, "{calm:?} {busy:?}");
    assert!(busy[2] <= calm[2] + 10 * MILLISECOND, "{calm:?} {busy:?}");
}

/// What a busy topic costs.
struct Cost {
    median: Duration,
    last: Duration,
    spent: TrafficCounts,
    messages: u32,
}

/// All of `count` nodes publish `rate` messages a second together for five seconds, and all read them.
fn cost(count: usize, rate: u32, latency: Duration) -> Cost {
    let (mut sim, nodes) = warm(50, count, &keeps(5 * SECOND), latency);
    let readers: Vec<_> = nodes.iter().map(|&node| sim.subscribe(node, "busy", Duration::ZERO)).collect();
    let messages = 5 * rate;
    let before = sim.counts();
    let begun = sim.now();
    for turn in 0..messages {
        let text = format!("{turn:0100}");
        sim.publish(nodes[turn as usize * 7 % count], "busy", &text);
        sim.run(SECOND / rate);
    }
    sim.run(SECOND);
    let spent = sim.counts() - before;
    let mut last = vec![Duration::ZERO; messages as usize];
    for reader in readers {
        assert_eq!(sim.deliveries(reader).len(), messages as usize);
        for (at, delivery) in sim.deliveries(reader) {
            let Delivery::Message(message) = delivery else { panic!("{delivery:?}") };
            let turn: u32 = message.value.as_str().unwrap().parse().unwrap();
            let took = at.since(Moment::default()) - begun - SECOND / rate * turn;
            last[turn as usize] = last[turn as usize].max(took);
        }
    }
    last.sort_unstable();
    Cost { median: last[last.len() / 2], last: last[last.len() - 1], spent, messages }
}

/// Even if all nodes publish at once, all have a message soon, in one copy each.
#[test]
fn a_busy_topic_is_fast_and_sends_one_copy_to_each_node() {
    let Cost { median, last, spent, messages } = cost(25, 500, MILLISECOND);
    println!("{median:?}, {last:?} at most, {spent:?}");
    assert!(median <= 120 * MILLISECOND && last <= 300 * MILLISECOND, "{median:?} {last:?}");
    assert!(spent.published <= u64::from(messages) * 25 * 105 / 100, "{} copies", spent.published);
}

/// The figures by which the budgets and the pauses of relays were chosen.
#[test]
#[ignore = "it measures"]
fn what_a_busy_topic_costs() {
    println!(
        "| nodes | messages/s | link | median | longest | datagrams/s | KB/s | copies |\n|---|---|---|---|---|---|---|---|"
    );
    for latency in [1, 50] {
        for (count, rate) in [(25, 100), (30, 100), (25, 500), (30, 500)] {
            let Cost { median, last, spent, messages } = cost(count, rate, latency * MILLISECOND);
            let each = |sum: u64| sum as f64 / count as f64 / 6.0;
            println!(
                "| {count} | {rate} | {latency} ms | {} ms | {} ms | {:.0} | {:.0} | {:.2} |",
                median.as_millis(),
                last.as_millis(),
                each(spent.messages()),
                each(spent.bytes) / 1_000.0,
                spent.published as f64 / f64::from(messages) / (count - 1) as f64
            );
        }
    }
}
