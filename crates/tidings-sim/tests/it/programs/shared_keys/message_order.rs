//! A message does not overtake its publisher's earlier writes, or else its subscribers get gaps.

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::internal::{PlantedFault, plant};
use tidings_core::{Delivery, SharedRecord};
use tidings_sim::internal::Promise;
use tidings_sim::{DiskAfterCrash, Links, NodeIndex, Simulation};

use super::large_stores::import;
use super::{key_count, set, start_with_key};
use crate::{MINUTE, SECOND, config, durable_config, start_cluster};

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

#[test]
fn message_waits_for_the_keys_that_an_import_has_left_alone() {
    let (mut sim, nodes) = start(3);
    sim.network.limit_bandwidth(Links::ToAny([nodes[2]].into()), NonZeroU32::new(200_000).unwrap());
    import(&mut sim, nodes[1], "app/", 2_000);
    sim.run(2 * SECOND);
    import(&mut sim, nodes[0], "app/", 2_000);
    sim.publish(nodes[0], "reload", "");
    sim.run_until(MINUTE, |sim| deliveries(sim, nodes[2]) == "m").unwrap();
    assert_eq!(key_count(&sim, nodes[2], "app/"), 2_000);
}

#[test]
fn busy_publisher_ends_the_wait_before_it_drops_messages() {
    let (mut sim, nodes) = start(2);
    sim.network.limit_bandwidth(Links::All, NonZeroU32::new(1_500_000).unwrap());
    let names = Vec::from_iter((0..400).map(|index| format!("app/{index}")));
    let mut rng = tidings_core::Rng::new(1);
    let value = Vec::from_iter((0..12_000).flat_map(|_| rng.next_u64().to_be_bytes()));
    sim.write_shared_batch(nodes[0], names.iter().map(|name| (name.as_str(), Some(&value[..])))).unwrap();
    for _ in 0..400 {
        sim.publish(nodes[0], "reload", &"x".repeat(10_000));
        sim.run(SECOND / 50);
    }
    sim.run(MINUTE);
    assert_eq!(deliveries(&sim, nodes[1]), format!("g{}g", "m".repeat(400)));
}

#[test]
fn message_waits_for_a_write_from_before_a_restart() {
    let (mut sim, nodes) = start_with_key(2, &durable_config());
    sim.network.limit_bandwidth(Links::All, NonZeroU32::new(30_000).unwrap());
    import(&mut sim, nodes[0], "app/", 3_000);
    sim.run(SECOND);
    sim.crash(nodes[0]);
    sim.restart(nodes[0], DiskAfterCrash::Kept);
    sim.run(5 * SECOND);
    sim.subscribe(nodes[1], "reload", Duration::ZERO);
    sim.publish(nodes[0], "reload", "");
    sim.run(2 * MINUTE);
    assert_eq!(deliveries(&sim, nodes[1]), "gmg");
}
