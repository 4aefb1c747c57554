//! Shows where batching begins, by varying one aspect of a steady load at a time.
//!
//! The one-way latency is 0.1 to 0.2 ms. For keys and for messages, each row has the mean and the 99th percentile of
//! the time to a peer, and the cluster's datagrams per write. It ends with the mean time of consecutive confirmed
//! shared writes, and the requests that any node dropped as a flood.

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::{Config, Delivery, EventKind, Key, Moment, Rng, SharedWriteState};
use tidings_sim::{Links, NodeIndex, Simulation, ballast};

const SECOND: Duration = Duration::from_secs(1);
const TOPIC: &str = "topic";
/// The digits at the start of each value, which number the write.
const NUMBER_LEN: usize = 8;
const SHARED_WRITES: usize = 100;

#[derive(Clone, Copy)]
struct Load {
    nodes: usize,
    bytes: usize,
    /// The writes a second of all writers together, which take turns.
    rate: u32,
    writers: usize,
    /// The uplink of the first writer, in bytes per second.
    uplink: Option<NonZeroU32>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Key,
    Message,
}

fn main() {
    let base = Load { nodes: 3, bytes: 64, rate: 100, writers: 1, uplink: None };
    let mut loads = Vec::new();
    loads.extend([3, 10, 17, 18, 24, 30, 48, 65, 66, 100].map(|nodes| Load { nodes, ..base }));
    loads.extend([256, 512, 1_000, 2_000, 8_000].map(|bytes| Load { bytes, ..base }));
    loads.extend([1, 10, 50, 60, 300, 1_000].map(|rate| Load { rate, ..base }));
    loads.extend([10, 18, 24, 48, 65, 66, 100].map(|nodes| Load { nodes, writers: 10, ..base }));
    loads.extend([3, 10, 30].map(|nodes| Load { nodes, uplink: NonZeroU32::new(125_000), ..base }));
    println!(
        "nodes bytes  rate writers  uplink |     keys (ms) datagrams | messages (ms) datagrams | shared floods"
    );
    for load in loads {
        let Load { nodes, bytes, rate, writers, uplink } = load;
        let uplink = uplink.map_or_else(|| "-".to_owned(), |uplink| uplink.to_string());
        print!("{nodes:5} {bytes:5} {rate:5} {writers:7} {uplink:>7} |");
        let mut flood_count = 0;
        for kind in [Kind::Key, Kind::Message] {
            let mut sim = start_cluster(load);
            let datagrams_before = sim.counts().messages();
            let delays = write_steadily(&mut sim, load, kind);
            let write_count = delays.len() / (nodes - 1);
            let datagrams = (sim.counts().messages() - datagrams_before) as f64 / write_count as f64;
            print!(" {:6.1} {:6.1} {datagrams:9.1} |", mean_ms(&delays), p99_ms(&delays));
            flood_count += count_floods(&sim);
        }
        let mut sim = start_cluster(load);
        let delays = write_shared_keys(&mut sim, load);
        println!(" {:6.1} {:6}", mean_ms(&delays), flood_count + count_floods(&sim));
    }
}

fn start_cluster(load: Load) -> Simulation {
    let mut sim = Simulation::new(1);
    sim.network.latency = (Duration::from_micros(100), Duration::from_micros(200));
    sim.enable_shared_keys();
    sim.start_with_known_members(load.nodes, &Config::new("sweep"));
    sim.run(10 * SECOND);
    if let Some(uplink) = load.uplink {
        sim.network.limit_bandwidth(Links::FromAny([NodeIndex(0)].into()), uplink);
    }
    sim
}

fn numbered_value(number: usize, bytes: usize) -> String {
    format!("{number:0NUMBER_LEN$}{}", ballast(number as u64, bytes - NUMBER_LEN))
}

/// Writes at random moments for about four seconds or more, and returns the time that each write took to each other node.
fn write_steadily(sim: &mut Simulation, load: Load, kind: Kind) -> Vec<Duration> {
    let nodes = sim.node_indices();
    let subscribers: Vec<_> = nodes.iter().map(|&node| sim.subscribe(node, TOPIC, Duration::ZERO)).collect();
    let mut writes: Vec<(NodeIndex, Moment)> = Vec::new();
    let mut rng = Rng::new(1);
    for number in 0..(4 * load.rate as usize).max(20) {
        let writer = nodes[number % load.writers];
        let value = numbered_value(number, load.bytes);
        writes.push((writer, sim.moment()));
        match kind {
            Kind::Key => sim.set(writer, &format!("key-{number}"), &value),
            Kind::Message => drop(sim.publish(writer, TOPIC, &value)),
        }
        // Even gaps would keep the writes in step with the batches, so that every second one would never wait.
        let percent = u32::try_from(rng.random_below(201)).expect("it is small");
        sim.run(SECOND / load.rate * percent / 100);
    }
    sim.run(SECOND / 10);
    sim.run_until(60 * SECOND, Simulation::has_converged).expect("all writes arrive");

    let mut delays = Vec::new();
    for (&node, &subscriber) in nodes.iter().zip(&subscribers) {
        let keys = sim.events(node).iter().filter_map(|(at, event)| {
            let EventKind::Set { key, value, .. } = &event.kind else { return None };
            (!key.as_str().starts_with(Key::RESERVED_PREFIX)).then_some((at, value))
        });
        let messages = sim.deliveries(subscriber).iter().filter_map(|(at, delivery)| {
            let Delivery::Message(message) = delivery else { return None };
            Some((at, &message.value))
        });
        for (at, value) in keys.chain(messages) {
            let number: usize =
                value.to_string()[..NUMBER_LEN].parse().expect("a value begins with its number");
            let (writer, written_at) = writes[number];
            delays.extend((writer != node).then(|| at.since(written_at)));
        }
    }
    assert_eq!(delays.len(), writes.len() * (nodes.len() - 1), "every write arrives once");
    delays
}

/// Writes shared keys one after the other, and returns the time until each was confirmed.
fn write_shared_keys(sim: &mut Simulation, load: Load) -> Vec<Duration> {
    let writer = NodeIndex(0);
    let mut delays = Vec::new();
    for number in 0..=SHARED_WRITES {
        let value = numbered_value(number, load.bytes);
        let record = sim.write_shared(writer, &format!("key-{}", number % 10), Some(value.as_bytes()));
        let record = record.ok().flatten().expect("the write is accepted");
        let is_confirmed =
            |sim: &Simulation| sim.core(writer).shared_write_state(&record) == SharedWriteState::Confirmed;
        let delay = sim.run_until(60 * SECOND, is_confirmed).expect("the write is confirmed");
        if number == 0 {
            // The first write makes every other node pull the store.
            sim.run(10 * SECOND);
        } else {
            delays.push(delay);
        }
    }
    delays
}

fn count_floods(sim: &Simulation) -> u64 {
    sim.node_indices().into_iter().filter_map(|node| sim.core(node).drop_counts().get("flood").copied()).sum()
}

fn mean_ms(delays: &[Duration]) -> f64 {
    delays.iter().sum::<Duration>().as_secs_f64() * 1_000.0 / delays.len() as f64
}

fn p99_ms(delays: &[Duration]) -> f64 {
    let mut delays = delays.to_vec();
    delays.sort_unstable();
    delays[(delays.len() * 99).div_ceil(100) - 1].as_secs_f64() * 1_000.0
}
