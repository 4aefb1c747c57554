//! A message does not overtake its publisher's earlier writes, or else its subscribers get gaps.

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::internal::{PlantedFault, plant};
use tidings_core::{Delivery, SharedRecord};
use tidings_sim::internal::Promise;
use tidings_sim::{Links, NodeIndex, Simulation};

use super::large_stores::import;
use super::set;
use crate::{MINUTE, SECOND, config, start_cluster};

/// Starts a checked cluster that has a store, and in which all nodes but the first subscribe.
fn start(count: usize) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(1);
    sim.enable_checker();
    sim.enable_shared_keys();
    let nodes = start_cluster(&mut sim, count, &config());
    sim.run(10 * SECOND);
    set(&mut sim, nodes[0], "color", "red");
    sim.run(10 * SECOND);
    for &node in &nodes[1..] {
        sim.subscribe(node, "reload", Duration::ZERO);
    }
    (sim, nodes)
}

/// Returns what the subscriber at `node` has got, with `m` for a message and `g` for a gap.
fn deliveries(sim: &Simulation, node: NodeIndex) -> String {
    let deliveries = sim.deliveries(sim.subscribers(node)[0]).iter();
    deliveries.map(|(_, delivery)| if matches!(delivery, Delivery::Message(_)) { 'm' } else { 'g' }).collect()
}

/// Asserts that each subscriber gets what is `expected`, and that the checker objects once `fault` is planted.
fn assert_order(expected: &str, fault: PlantedFault, run: fn() -> (Simulation, Vec<NodeIndex>)) {
    let (sim, nodes) = run();
    assert_eq!(sim.first_violation(), None);
    for &node in &nodes[1..] {
        assert_eq!(deliveries(&sim, node), expected);
    }
    plant(Some(fault));
    let (sim, _) = run();
    plant(None);
    assert_eq!(sim.first_violation().map(|violation| violation.promise), Some(Promise::S16));
}

#[test]
fn message_waits_for_a_large_write() {
    assert_order(&"m".repeat(20), PlantedFault::IgnoresWatermarks, || {
        let (mut sim, nodes) = start(8);
        for turn in 0..20 {
            sim.write_shared(nodes[0], "document", Some(&vec![turn; SharedRecord::MAX_VALUE_LEN])).unwrap();
            sim.publish(nodes[0], "reload", "");
            sim.run(u32::from(turn) * SECOND / 20);
        }
        sim.run(5 * SECOND);
        (sim, nodes)
    });
}

#[test]
fn message_waits_for_a_small_write_behind_a_large_merge() {
    assert_order("m", PlantedFault::IgnoresUnmergedOffers, || {
        let (mut sim, nodes) = start(2);
        sim.network.latency = (Duration::from_micros(10), Duration::from_micros(10));
        import(&mut sim, nodes[1], "app/", 10_000);
        set(&mut sim, nodes[0], "color", "green");
        sim.publish(nodes[0], "reload", "");
        sim.run(5 * SECOND);
        (sim, nodes)
    });
}

#[test]
fn message_waits_for_a_write_whose_offer_has_expired() {
    assert_order("m", PlantedFault::IgnoresMissedOffers, || {
        let (mut sim, nodes) = start(3);
        sim.network.partition(&nodes[..2], &nodes[2..]);
        set(&mut sim, nodes[0], "color", "green");
        sim.run(40 * SECOND);
        sim.publish(nodes[0], "reload", "");
        sim.run(30 * SECOND);
        sim.network.heal();
        sim.run(30 * SECOND);
        (sim, nodes)
    });
}

#[test]
fn slow_write_causes_a_gap_before_the_messages_and_another_on_its_arrival() {
    let (mut sim, nodes) = start(2);
    sim.network.limit_bandwidth(Links::All, NonZeroU32::new(30_000).unwrap());
    import(&mut sim, nodes[0], "app/", 2_000);
    for (seconds, expected) in [(9, ""), (3, "gmm"), (1, "gmmm"), (60, "gmmmmg"), (1, "gmmmmgm")] {
        sim.publish(nodes[0], "reload", "");
        sim.run(seconds * SECOND);
        assert_eq!(deliveries(&sim, nodes[1]), expected);
    }
    sim.run(MINUTE);
    assert_eq!(sim.first_violation(), None);
}
