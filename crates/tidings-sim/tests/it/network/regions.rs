//! Distance and light packet loss must not be mistaken for a full link, or let bulk data delay small writes.

use tidings_core::MessageCodec;
use tidings_sim::scenario::Scenario;
use tidings_sim::{PerMille, Simulation, ballast};

use crate::{SECOND, config, offset_seed, start_cluster};

#[test]
fn nearly_idle_links_do_not_count_as_congested() {
    let mut sim = Simulation::new(offset_seed(1));
    sim.network.latency = (SECOND * 40 / 1_000, SECOND * 75 / 1_000);
    sim.network.loss = PerMille(30);
    let nodes = start_cluster(&mut sim, 12, &config());
    sim.enable_capture();
    for turn in 0..120 {
        for &node in &nodes {
            sim.set(node, "key", &ballast(turn, if node.0 < 9 { 200 } else { 2_000 }));
            sim.run(SECOND / 48);
        }
    }
    let codec = MessageCodec::new(&config().cluster);
    let messages = sim.captured().iter().map(|datagram| codec.decode(&datagram.bytes, 0).unwrap());
    // The section that carries a notice is private to the core.
    assert_eq!(messages.filter(|message| format!("{message:?}").contains("Congested")).count(), 0);
}

#[test]
fn bulk_data_of_distant_owners_hardly_delays_a_small_write() {
    let mut scenario =
        Scenario::parse(include_str!("../../../../../scenarios/ordinary/mixed-writes.toml")).unwrap();
    scenario.seed = offset_seed(1);
    let (outcome, measurements) = scenario.run();
    assert_eq!(outcome.violation, None);
    let [at_rest, beside_bulk] = ["at-rest", "beside-bulk"].map(|key| {
        let writes = measurements.writes.iter().filter(|write| write.key == key);
        writes.map(|write| write.took.unwrap()).max().unwrap()
    });
    assert!(beside_bulk <= at_rest + SECOND / 4, "{beside_bulk:?} against {at_rest:?}");
}
