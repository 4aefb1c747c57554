//! Anti-entropy for stores that gossip cannot carry: what it costs, and over which links it works.

use std::num::NonZeroU32;

use tidings_core::{SharedError, SharedRecord, SharedWriteId, SharedWriteState};
use tidings_sim::{DiskAfterCrash, Links, NodeIndex, PerMille, Simulation, StreamFault};

use super::{assert_settles_on, get, join, key_count, set, start, start_with_key, status};
use crate::sample::{Sample, sampled_test};
use crate::{MINUTE, SECOND, config, durable_config};

const VALUE_LEN: usize = 500;

/// Sets `count` keys under `prefix` in one step, to values that do not compress.
pub(super) fn import(sim: &mut Simulation, node: NodeIndex, prefix: &str, count: usize) -> SharedWriteId {
    let mut rng = tidings_core::Rng::new(count as u64);
    let mut value =
        || Vec::from_iter((0..VALUE_LEN / 4).flat_map(|_| rng.next_u64().to_be_bytes()).take(VALUE_LEN));
    let keys: Vec<_> = (0..count).map(|index| (format!("{prefix}{index}"), value())).collect();
    sim.import_shared(node, keys.iter().map(|(name, value)| (name.as_str(), Some(&value[..])))).unwrap()
}

/// Returns the bytes that all nodes send, in datagrams and on streams, while `action` runs.
pub(super) fn traffic(sim: &mut Simulation, action: impl FnOnce(&mut Simulation)) -> usize {
    let total = |sim: &Simulation| sim.counts().bytes + sim.counts().stream_bytes;
    let before = total(sim);
    action(sim);
    usize::try_from(total(sim) - before).unwrap()
}

/// Runs until `node` is ready, and asserts that it then has `count` keys.
#[track_caller]
pub(super) fn assert_becomes_ready(
    sim: &mut Simulation,
    node: NodeIndex,
    count: usize,
    within: std::time::Duration,
) {
    sim.run_until(within, |sim| sim.core(node).check_shared_ready().is_ok()).expect("the node becomes ready");
    assert_eq!(status(sim, node).size.keys, count);
}

#[test]
fn large_import_is_confirmed_and_appears_whole_on_every_node() {
    let (mut sim, nodes) = start_with_key(12, &durable_config());
    sim.network.loss = PerMille(20);
    let id = import(&mut sim, nodes[5], "app/", 5_000);
    let has_spread = |sim: &Simulation| {
        let counts: Vec<_> = nodes.iter().map(|&node| status(sim, node).size.keys).collect();
        assert!(counts.iter().all(|count| [1, 5_001].contains(count)), "{counts:?}");
        !counts.contains(&1) && sim.core(nodes[5]).shared_batch_state(id) == SharedWriteState::Confirmed
    };
    sim.run_until(MINUTE, has_spread).expect("the import spreads");
}

fn traffic_follows_what_a_node_lacks(sample: Sample) {
    let count = sample.pick(10_000, 100_000);
    let (mut sim, nodes) = start_with_key(3, &durable_config());
    import(&mut sim, nodes[0], "app/", count);
    sim.run(MINUTE);
    let joining = traffic(&mut sim, |sim| {
        let new = join(sim, &durable_config(), nodes[0]);
        assert_becomes_ready(sim, new, count + 1, MINUTE);
        sim.run(10 * SECOND);
    });
    assert!(joining < count * VALUE_LEN * 5 / 4, "{joining}");

    let at_rest = traffic(&mut sim, |sim| sim.run(2 * MINUTE));
    let after_death = traffic(&mut sim, |sim| {
        sim.crash(nodes[2]);
        sim.run(2 * MINUTE);
    });
    assert!(after_death < at_rest + 50_000, "{after_death} {at_rest}");

    for index in 0..100 {
        set(&mut sim, nodes[0], &format!("app/{index}"), &"y".repeat(VALUE_LEN));
    }
    sim.run(2 * MINUTE);
    let restarting = traffic(&mut sim, |sim| {
        sim.restart(nodes[2], DiskAfterCrash::Kept);
        assert_becomes_ready(sim, nodes[2], count + 1, MINUTE);
    });
    assert_eq!(get(&sim, nodes[2], "app/99"), Ok(Some(&*"y".repeat(VALUE_LEN))));
    assert!(restarting < 300_000, "{restarting}");
}
sampled_test!(traffic_follows_what_a_node_lacks);

#[test]
fn new_node_gets_the_store_without_streams() {
    for fault in [StreamFault::Refused, StreamFault::Stalled, StreamFault::Broken(1)] {
        let (mut sim, nodes) = start_with_key(2, &config());
        sim.network.streams = fault;
        sim.network.loss = PerMille(10);
        import(&mut sim, nodes[0], "app/", 2_000);
        sim.write_shared(nodes[0], "large", Some(&vec![7; SharedRecord::MAX_VALUE_LEN])).unwrap();
        sim.run(MINUTE);
        assert_eq!(status(&sim, nodes[0]).unconfirmed_writes, 0, "{fault:?}");
        let new = join(&mut sim, &config(), nodes[0]);
        assert_becomes_ready(&mut sim, new, 2_002, MINUTE);
    }
}

fn new_node_gets_the_store_over_a_slow_link_that_breaks_twice(sample: Sample) {
    const BYTES_PER_SECOND: u32 = 125_000;
    let count: u32 = sample.pick(10_000, 100_000);
    let transfer_time = SECOND * (count * 550 / BYTES_PER_SECOND);
    let (mut sim, nodes) = start_with_key(3, &config());
    import(&mut sim, nodes[0], "app/", count as usize);
    sim.run(MINUTE);
    let new = join(&mut sim, &config(), nodes[0]);
    let rate = NonZeroU32::new(BYTES_PER_SECOND).unwrap();
    let started_at = sim.now();
    for _ in 0..2 {
        let limit = sim.network.limit_bandwidth(Links::ToAny([new].into()), rate);
        sim.run(transfer_time / 3);
        assert!(matches!(get(&sim, new, "color"), Err(SharedError::NotReady { .. })));
        sim.network.remove_rule(limit);
        sim.network.partition(&[new], &nodes);
        sim.run(20 * SECOND);
        sim.network.heal();
    }
    sim.network.limit_bandwidth(Links::ToAny([new].into()), rate);
    let deadline = (transfer_time * 3 / 2 + 40 * SECOND) - (sim.now() - started_at);
    assert_becomes_ready(&mut sim, new, count as usize + 1, deadline);
}
sampled_test!(new_node_gets_the_store_over_a_slow_link_that_breaks_twice);

#[test]
fn more_new_nodes_than_snapshots_join_during_constant_writes() {
    let (mut sim, nodes) = start_with_key(1, &config());
    import(&mut sim, nodes[0], "app/", 1_000);
    let new: Vec<_> = (0..40).map(|_| join(&mut sim, &config(), nodes[0])).collect();
    for turn in 0..1_000 {
        set(&mut sim, nodes[0], "color", &turn.to_string());
        sim.run(SECOND / 50);
    }
    for node in new {
        assert_eq!((status(&sim, node).not_ready, status(&sim, node).size.keys), (None, 1_001));
    }
}

fn deleted_names_free_their_space_and_never_return(sample: Sample) {
    let (mut sim, nodes) = start_with_key(3, &durable_config());
    import(&mut sim, nodes[0], "job-0/", 10_000);
    sim.run(10 * SECOND);
    let stamp = sim.core(nodes[0]).shared_store().unwrap().stamp("job-0/0");
    sim.crash(nodes[2]);
    let rounds = sample.pick(3, 100);
    for round in 0..rounds {
        let names: Vec<_> = (0..10_000).map(|index| format!("job-{round}/{index}")).collect();
        for value in [Some(&b"v"[..]), None] {
            sim.write_shared_batch(nodes[0], names.iter().map(|name| (name.as_str(), value))).unwrap();
            sim.run(5 * SECOND);
        }
    }
    sim.restart(nodes[2], DiskAfterCrash::Kept);
    let new = join(&mut sim, &durable_config(), nodes[0]);
    assert_settles_on(&mut sim, "job-0/0", None);
    for node in nodes.iter().copied().chain([new]) {
        let store = sim.core(node).shared_store().unwrap();
        // The writer's watermark takes a name too.
        assert_eq!((status(&sim, node).size.keys, status(&sim, node).names), (1, rounds * 10_000 + 2));
        assert!(key_count(&sim, node, "") <= 8_193 && store.record("job-0/0").is_none());
        assert!(store.stamp("job-0/0") > stamp && store.prefix_index("job-0/") > 1);
    }
    set(&mut sim, new, "job-0/0", "again");
    assert_settles_on(&mut sim, "job-0/0", Some("again"));
}
sampled_test!(deleted_names_free_their_space_and_never_return);

fn store_adds_at_most_twenty_bytes_a_second_at_rest(sample: Sample) {
    const UDP_AND_IP_HEADERS: u64 = 28;
    let count = sample.pick(30, 1_000);
    let bytes_per_second = |key_count| {
        let mut sim = Simulation::new(1);
        sim.enable_shared_keys();
        let nodes = sim.start_with_known_members(count, &config());
        sim.run(20 * SECOND);
        if key_count > 0 {
            import(&mut sim, nodes[0], "app/", key_count);
        }
        sim.run(2 * MINUTE);
        assert!(nodes.iter().all(|&node| key_count == status(&sim, node).size.keys));
        let before = sim.counts();
        sim.run(MINUTE);
        let counts = sim.counts() - before;
        (counts.bytes + counts.stream_bytes + UDP_AND_IP_HEADERS * counts.messages()) / 60 / count as u64
    };
    let (without_store, with_store) = (bytes_per_second(0), bytes_per_second(200));
    println!(
        "{count} nodes each send {without_store} bytes a second without a store, and {with_store} with one"
    );
    assert!(with_store <= without_store + 20);
}
sampled_test!(store_adds_at_most_twenty_bytes_a_second_at_rest);

#[test]
fn full_stores_merge_and_take_writes_that_do_not_enlarge_them() {
    let (mut sim, nodes) = start(2, &config());
    set(&mut sim, nodes[0], "color", "red");
    sim.run(10 * SECOND);
    sim.network.partition(&nodes[..1], &nodes[1..]);
    let value = vec![b'x'; SharedRecord::MAX_VALUE_LEN];
    for (node, prefix) in [(nodes[0], "left"), (nodes[1], "right")] {
        let mut results =
            (0..).map(|index| sim.write_shared(node, &format!("{prefix}{index}"), Some(&value)));
        assert!(matches!(results.find_map(Result::err), Some(SharedError::Full { .. })));
    }
    sim.network.heal();
    sim.run(MINUTE);
    assert!(matches!(sim.write_shared(nodes[0], "size", Some(b"9")), Err(SharedError::Full { .. })));
    set(&mut sim, nodes[0], "color", "tan");
    sim.write_shared(nodes[1], "right0", None).unwrap();
    assert_settles_on(&mut sim, "color", Some("tan"));
    assert_eq!(status(&sim, nodes[0]).size.keys, 2 * 127);
}
