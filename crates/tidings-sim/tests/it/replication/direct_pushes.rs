//! Direct pushes, with which a busy writer in a small cluster avoids the delay of batching.

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::{Config, EventKind, Key, SharedWriteState};
use tidings_sim::scenario::Scenario;
use tidings_sim::{Links, NodeIndex, PausedDelivery, PerMille, Simulation};

use crate::{MINUTE, SECOND, config, offset_seed, start_cluster, value_text};

const MILLISECOND: Duration = Duration::from_millis(1);

/// Returns a converged cluster whose links have a latency of one millisecond.
fn cluster(count: usize) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(offset_seed(7));
    let nodes = sim.start_with_known_members(count, &config());
    sim.run(3 * SECOND);
    (sim, nodes)
}

fn value(number: u32) -> String {
    format!("{number:064}")
}

/// Lets `writer` find out that its uplink carries pushes to all peers.
fn finish_slow_start(sim: &mut Simulation, writer: NodeIndex) {
    for number in 0..30 {
        sim.set(writer, "warm-up", &value(number));
        sim.run(10 * MILLISECOND);
    }
    sim.run(SECOND / 10);
}

fn slowest_write(sim: &mut Simulation, nodes: &[NodeIndex], rate: u32, seconds: u32) -> Duration {
    write_delays(sim, nodes, rate, seconds).into_iter().max().unwrap()
}

/// Overwrites 1,000 keys at `rate` for `seconds`, and returns the time that each write took to each node.
fn write_delays(sim: &mut Simulation, nodes: &[NodeIndex], rate: u32, seconds: u32) -> Vec<Duration> {
    let mut written_at = Vec::new();
    for number in 0..rate * seconds {
        written_at.push(sim.moment());
        sim.set(nodes[0], &format!("key-{}", number % 1_000), &value(number));
        sim.run(SECOND / rate);
    }
    sim.run(2 * SECOND);
    let mut delays = Vec::new();
    for (at, event) in nodes[1..].iter().flat_map(|&node| sim.events(node)) {
        if let EventKind::Set { key, value, .. } = &event.kind
            && key.as_str().starts_with("key-")
        {
            delays.push(at.since(written_at[value.parse::<usize>().unwrap()]));
        }
    }
    assert_eq!(delays.len(), written_at.len() * (nodes.len() - 1));
    delays
}

#[test]
fn steady_writes_arrive_after_one_hop() {
    for rate in [100, 1_000] {
        let (mut sim, nodes) = cluster(3);
        assert_eq!(slowest_write(&mut sim, &nodes, rate, 5), MILLISECOND, "at {rate} a second");
        assert_eq!(sim.counts().asks, 0);
    }
}

#[test]
fn steady_messages_arrive_after_one_hop() {
    for rate in [100, 1_000] {
        let (mut sim, nodes) = cluster(3);
        let subscriber = sim.subscribe(nodes[2], "topic", Duration::ZERO);
        let mut due_at = Vec::new();
        for number in 0..2 * rate {
            due_at.push(sim.moment() + MILLISECOND);
            sim.publish(nodes[0], "topic", &value(number));
            sim.run(SECOND / rate);
        }
        sim.run(SECOND);
        let received_at: Vec<_> = sim.deliveries(subscriber).iter().map(|(at, _)| *at).collect();
        assert!(received_at == due_at, "at {rate} a second");
    }
}

#[test]
fn writes_of_ten_nodes_among_24_arrive_before_any_batch() {
    let (mut sim, nodes) = cluster(24);
    for &writer in &nodes[..10] {
        finish_slow_start(&mut sim, writer);
    }
    for number in 0..200 {
        let writer = nodes[number as usize % 10];
        sim.set(writer, "key", &value(number));
        sim.run(10 * MILLISECOND);
        let has_write = |&node| value_text(&sim, node, writer, "key") == Some(value(number));
        assert!(nodes.iter().all(has_write), "write {number}");
    }
}

/// With jitter, a request for a receipt often overtakes the push that it follows.
#[test]
fn jitter_does_not_pause_pushes() {
    let (mut sim, nodes) = cluster(17);
    sim.network.latency = (MILLISECOND / 10, MILLISECOND / 5);
    finish_slow_start(&mut sim, nodes[0]);
    let slowest = slowest_write(&mut sim, &nodes, 100, 5);
    assert!(slowest < MILLISECOND, "{slowest:?}");
}

#[test]
fn consecutive_shared_writes_that_exceed_a_datagram_do_not_wait_for_hold() {
    let mut sim = Simulation::new(offset_seed(7));
    sim.network.latency = (MILLISECOND / 10, MILLISECOND / 5);
    sim.enable_shared_keys();
    let writer = start_cluster(&mut sim, 3, &config())[0];
    sim.run(10 * SECOND);
    sim.write_shared(writer, "key", Some(b"first")).unwrap();
    sim.run(10 * SECOND);
    let started_at = sim.now();
    for number in 0..200 {
        let record = sim.write_shared(writer, "key", Some(&[number; 2_000])).unwrap().unwrap();
        let is_confirmed =
            |sim: &Simulation| sim.core(writer).shared_write_state(&record) == SharedWriteState::Confirmed;
        sim.run_until(SECOND, is_confirmed).unwrap();
    }
    let mean = (sim.now() - started_at) / 200;
    assert!(mean < 15 * MILLISECOND, "{mean:?}");
    assert_no_drops(&sim);
}

#[test]
fn a_flooding_publisher_stays_within_the_request_limits_of_all_nodes() {
    for (count, bytes, rate) in [(3, 64, 10_000), (3, 500, 2_000), (3, 2_000, 500), (10, 64, 5_000)] {
        let mut sim = Simulation::new(offset_seed(7));
        sim.network.latency = (MILLISECOND / 10, MILLISECOND / 5);
        let nodes = start_cluster(&mut sim, count, &config());
        for number in 0..3 * rate {
            // The publisher may be throttled.
            let _ = sim.try_publish(nodes[0], "topic", &"x".repeat(bytes));
            if number % (rate / 100) == 0 {
                sim.set(nodes[0], "key", &value(number));
            }
            sim.run(SECOND / rate);
        }
        assert_no_drops(&sim);
    }
}

/// Returns a scenario in which some of three nodes publish messages of 500 bytes, and write values of 2 kB.
fn publishers_with_large_writes(publisher_count: usize, message_spacing: &str) -> String {
    let steps = (0..publisher_count).map(|node| {
        format!(
            "{{ at = '10.00{node}s', do = 'publish', node = {node}, topic = 't', bytes = 500, every = '{message_spacing}' }},
            {{ at = '10.0{node}7s', do = 'set', node = {node}, key = 'large', bytes = 2000, every = '50ms' }},"
        )
    });
    let steps = steps.collect::<Vec<_>>().concat();
    format!("name = 'x'\nnodes = 3\nchaos = '14s'\nlatency = ['100us', '300us']\nstep = [{steps}]")
}

#[test]
fn offers_and_requests_together_stay_within_the_limit_of_each_peer() {
    for spacing in ["4ms", "1ms"] {
        let (_, measurements) = Scenario::parse(&publishers_with_large_writes(3, spacing)).unwrap().run();
        assert_eq!(measurements.traffic.counts.refused, 0, "with a message every {spacing}");
    }
}

#[test]
fn pushes_continue_between_large_writes() {
    let (_, measurements) = Scenario::parse(&publishers_with_large_writes(1, "2ms")).unwrap().run();
    let counts = measurements.traffic.counts;
    assert!(counts.ack2s > 3_600 && counts.asks < 600, "{counts:?}");
}

#[test]
fn early_offers_are_not_batched_again_by_the_nodes_that_relay_them() {
    let text = "name = 'x'\nnodes = 5\nchaos = '13s'\nlatency = ['200us', '1ms']
        step = [{ at = '10s', do = 'set', node = 0, key = 'k', bytes = 2000, every = '10ms' }]";
    let (_, measurements) = Scenario::parse(text).unwrap().run();
    let slowest = measurements.writes.iter().map(|write| write.took.unwrap()).max().unwrap();
    assert!(slowest < 20 * MILLISECOND, "{slowest:?}");
}

#[track_caller]
fn assert_no_drops(sim: &Simulation) {
    for node in sim.node_indices() {
        let drops = sim.core(node).drop_counts();
        assert!(drops.is_empty(), "{drops:?} at {node:?} of {}", sim.node_indices().len());
    }
}

#[test]
fn writes_beyond_the_budget_share_a_datagram() {
    let (mut sim, nodes) = cluster(10);
    finish_slow_start(&mut sim, nodes[0]);
    let slowest = slowest_write(&mut sim, &nodes, 1_000, 4);
    assert!(slowest < 10 * MILLISECOND, "{slowest:?}");
    assert!(nodes.iter().all(|&node| sim.core(node).drop_counts().is_empty()));
}

#[test]
fn pushes_stay_within_their_budget() {
    let mut sim = Simulation::new(7);
    sim.enable_checker();
    let nodes = start_cluster(&mut sim, 10, &config());
    for number in 0..1_500 {
        sim.set(nodes[0], &format!("key-{}", number % 10), &value(number));
        sim.run(MILLISECOND);
    }
    assert_eq!(sim.first_violation(), None);
    assert!(sim.counts().ack2s > 3_000, "the budget is used: {:?}", sim.counts());
}

#[test]
fn a_large_cluster_batches_steady_writes() {
    let datagrams_per_copy = |count| {
        let (mut sim, nodes) = cluster(count);
        let counts_before = sim.counts();
        slowest_write(&mut sim, &nodes, 100, 1);
        (sim.counts() - counts_before).ack2s as f64 / (100 * (count - 1)) as f64
    };
    let [pushed, batched] = [20, 66].map(datagrams_per_copy);
    // Batches travel as rumors, so only the replies to requests remain as ACK2s.
    assert!(pushed > 0.9 && batched < 0.5, "{pushed} and {batched} ACK2s for each write and peer");
}

/// The writes alone fit through the link, but not with a datagram for each.
#[test]
fn pushes_do_not_fill_the_queue_of_a_slow_link() {
    let (mut sim, nodes) = cluster(3);
    sim.network.bandwidth = NonZeroU32::new(1_000_000 / 8);
    let slowest = slowest_write(&mut sim, &nodes, 1_000, 10);
    assert!(slowest < SECOND / 3, "{slowest:?}");
}

/// The uplink carries the batches, but not a datagram for each write and peer.
#[test]
fn pushes_do_not_slow_down_a_writer_with_a_slow_uplink() {
    for count in [10, 24, 50] {
        let [batched, pushed] = [0, config().push_datagrams].map(|push_datagrams| {
            let mut sim = Simulation::new(offset_seed(7));
            let nodes = sim.start_with_known_members(count, &Config { push_datagrams, ..config() });
            sim.run(3 * SECOND);
            let uplink = Links::FromAny([nodes[0]].into());
            sim.network.limit_bandwidth(uplink, NonZeroU32::new(1_000_000 / 8).unwrap());
            let delays = write_delays(&mut sim, &nodes, 90, 10);
            let mean = delays.iter().sum::<Duration>() / u32::try_from(delays.len()).unwrap();
            (mean, delays.into_iter().max().unwrap())
        });
        let summary = format!("{pushed:?} instead of {batched:?} among {count}");
        assert!(pushed.0 < batched.0 * 6 / 5 && pushed.1 < batched.1 + SECOND / 10, "{summary}");
    }
}

#[test]
fn pushes_resume_soon_after_each_stall_of_all_peers() {
    let mut sim = Simulation::new(offset_seed(7));
    // With rare rounds, the stalls cause no suspicions, which would also stop pushes.
    let nodes = sim.start_with_known_members(10, &Config { interval: MINUTE, ..config() });
    sim.run(3 * MINUTE);
    let count_pushes = |sim: &mut Simulation, write_count| {
        let counts_before = sim.counts();
        for number in 0..write_count {
            sim.set(nodes[0], "key", &value(number));
            sim.run(10 * MILLISECOND);
        }
        (sim.counts() - counts_before).ack2s
    };
    for stall in 0..6 {
        for &peer in &nodes[1..] {
            sim.pause(peer, PausedDelivery::Wait);
        }
        count_pushes(&mut sim, 20);
        for &peer in &nodes[1..] {
            sim.resume(peer);
        }
        count_pushes(&mut sim, 100);
        assert!(count_pushes(&mut sim, 100) >= 900, "after stall {stall}");
    }
}

#[test]
fn late_receipts_of_distant_peers_do_not_stop_pushes() {
    let text = "name = 'x'\nnodes = 4\nchaos = '15s'\nlatency = ['1ms', '1ms']
        link = [{ to = [2], latency = ['42ms', '42ms'] }, { to = [3], latency = ['145ms', '145ms'] }]
        step = [{ at = '10s', do = 'set', node = 0, key = 'k', bytes = 64, every = '10ms' }]";
    let (_, measurements) = Scenario::parse(text).unwrap().run();
    let counts = measurements.traffic.counts;
    assert!(counts.ack2s >= 3 * 490, "{counts:?}");
}

#[test]
fn a_write_storm_causes_no_verdict_and_loses_nothing() {
    for (bandwidth, loss) in [(0, 0), (1_000_000 / 8, 0), (0, 250)] {
        let (mut sim, nodes) = cluster(4);
        sim.network.bandwidth = NonZeroU32::new(bandwidth);
        sim.network.loss = PerMille(loss);
        let mut last_accepted = vec![None; 1_000];
        for number in 0..5_000 * 6 {
            let index = number as usize % 1_000;
            let key = Key::new(&format!("key-{index}")).unwrap();
            if sim.try_set(nodes[0], vec![(key, value(number).into())]).is_ok() {
                last_accepted[index] = Some(value(number));
            }
            sim.run(SECOND / 5_000);
        }
        sim.run_until(MINUTE, Simulation::has_converged).expect("the peers catch up");
        let mut events = nodes.iter().flat_map(|&node| sim.events(node));
        assert_eq!(events.find(|(_, event)| matches!(event.kind, EventKind::Unreachable { .. })), None);
        for (index, expected) in last_accepted.iter().enumerate() {
            for &node in &nodes {
                assert_eq!(value_text(&sim, node, nodes[0], &format!("key-{index}")), *expected);
            }
        }
    }
}
