//! Direct pushes, with which a busy writer in a small cluster avoids the delay of batching.

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::{EventKind, Key};
use tidings_sim::{NodeIndex, PerMille, Simulation};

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

/// Overwrites 1,000 keys at `rate` for `seconds`, and returns the longest time that a write took to any node.
fn slowest_write(sim: &mut Simulation, nodes: &[NodeIndex], rate: u32, seconds: u32) -> Duration {
    let mut written_at = Vec::new();
    for number in 0..rate * seconds {
        written_at.push(sim.moment());
        sim.set(nodes[0], &format!("key-{}", number % 1_000), &value(number));
        sim.run(SECOND / rate);
    }
    sim.run(2 * SECOND);
    let mut slowest = Duration::ZERO;
    for &node in &nodes[1..] {
        let mut received_count = 0;
        for (at, event) in sim.events(node) {
            if let EventKind::Set { value, .. } = &event.kind {
                slowest = slowest.max(at.since(written_at[value.parse::<usize>().unwrap()]));
                received_count += 1;
            }
        }
        assert_eq!(received_count, written_at.len());
    }
    slowest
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
fn writes_beyond_the_budget_share_a_datagram() {
    let (mut sim, nodes) = cluster(10);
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
    let [pushed, batched] = [17, 18].map(datagrams_per_copy);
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
