//! Shared keys: writes, confirmations, readiness and leaving.

mod catch_up;
mod large_stores;
mod message_order;

use tidings_core::{Config, Key, SharedError, SharedRecord, SharedStatus, SharedWriteState, Value};
use tidings_sim::internal::generate_scenario;
use tidings_sim::{DiskAfterCrash, NodeIndex, PerMille, Simulation};

use crate::sample::{Sample, sampled_test};
use crate::{MINUTE, SECOND, config, durable_config, start_cluster};

fn start(count: usize, config: &Config) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(1);
    sim.enable_shared_keys();
    let nodes = start_cluster(&mut sim, count, config);
    sim.run(10 * SECOND);
    (sim, nodes)
}

/// Starts a cluster in which `color` is `red`. The best-ranked come first among the nodes.
fn start_with_key(count: usize, config: &Config) -> (Simulation, Vec<NodeIndex>) {
    let (mut sim, mut nodes) = start(count, config);
    set(&mut sim, nodes[0], "color", "red");
    sim.run(15 * SECOND);
    nodes.sort_by_key(|&node| sim.id(node));
    assert_eq!(status(&sim, nodes[0]).keepers.len(), count.min(3));
    (sim, nodes)
}

fn join(sim: &mut Simulation, config: &Config, seed: NodeIndex) -> NodeIndex {
    sim.start(&format!("node-{}", sim.node_indices().len()), config.clone(), &[seed])
}

fn set(sim: &mut Simulation, node: NodeIndex, name: &str, value: &str) -> SharedRecord {
    sim.write_shared(node, name, Some(value.as_bytes())).unwrap().unwrap()
}

fn get<'a>(sim: &'a Simulation, node: NodeIndex, name: &str) -> Result<Option<&'a str>, SharedError> {
    sim.core(node).check_shared_ready()?;
    let record = sim.core(node).shared_store().unwrap().record(name).filter(|record| !record.is_deleted());
    Ok(record.map(|record| str::from_utf8(record.value()).unwrap()))
}

fn status(sim: &Simulation, node: NodeIndex) -> SharedStatus {
    sim.core(node).shared_status().unwrap()
}

fn running(sim: &Simulation) -> Vec<NodeIndex> {
    sim.node_indices().into_iter().filter(|&node| sim.is_up(node)).collect()
}

/// Returns the number of records under `prefix`, including tombstones that have names.
fn key_count(sim: &Simulation, node: NodeIndex, prefix: &str) -> usize {
    sim.core(node).shared_store().unwrap().records(prefix).count()
}

#[track_caller]
fn assert_settles_on(sim: &mut Simulation, name: &str, value: Option<&str>) {
    sim.run(MINUTE);
    for node in running(sim) {
        assert_eq!(get(sim, node, name), Ok(value), "{node:?}");
    }
}

fn fill(sim: &mut Simulation, node: NodeIndex) {
    for index in 0..1_800 {
        set(sim, node, &format!("key{index}"), &"x".repeat(450));
    }
}

#[test]
fn write_that_is_being_saved_needs_a_handover() {
    let (mut sim, nodes) = start(3, &durable_config());
    set(&mut sim, nodes[0], "color", "red");
    assert_eq!(status(&sim, nodes[0]).unconfirmed_writes, 1);
    assert!(sim.begin_shared_handover(nodes[0]));
}

#[test]
fn records_that_are_saved_together_reach_every_node_together() {
    let (mut sim, nodes) = start_with_key(8, &durable_config());
    sim.network.loss = PerMille(100);
    for (round, writer) in nodes.iter().copied().enumerate() {
        // The following writes wait for the save of this one, and then share the next.
        set(&mut sim, writer, "color", "blue");
        let prefix = format!("{round}/");
        for index in 0..40 {
            set(&mut sim, writer, &format!("{prefix}{index}"), "a value of an ordinary length");
        }
        let has_spread = |sim: &Simulation| {
            let counts: Vec<_> = nodes.iter().map(|&node| key_count(sim, node, &prefix)).collect();
            assert!(counts.iter().all(|count| [0, 40].contains(count)), "{counts:?}");
            !counts.contains(&0)
        };
        assert!(sim.run_until(MINUTE, has_spread).is_some());
    }
}

fn random_scenarios_keep_the_promises(sample: Sample) {
    let scenarios =
        (9_000_000..).map(generate_scenario).filter(|scenario| !scenario.shared_writes.is_empty());
    for scenario in scenarios.take(sample.pick(8, 40)) {
        assert_eq!(scenario.run_unmeasured().violation, None, "{}", scenario.name);
    }
}
sampled_test!(random_scenarios_keep_the_promises);

#[test]
fn write_beats_one_from_a_clock_that_is_hours_ahead() {
    let (mut sim, nodes) = start_with_key(4, &config());
    sim.set_clock_skew(nodes[3], 5 * 3_600_000);
    set(&mut sim, nodes[3], "color", "future");
    sim.run(5 * SECOND);
    set(&mut sim, nodes[0], "color", "present");
    assert_settles_on(&mut sim, "color", Some("present"));
}

#[test]
fn absurd_stamp_is_ignored() {
    let (mut sim, nodes) = start_with_key(4, &config());
    sim.set_clock_skew(nodes[3], 1 << 52);
    set(&mut sim, nodes[3], "color", "absurd");
    sim.set_clock_skew(nodes[3], 0);
    sim.run(5 * SECOND);
    assert_eq!(get(&sim, nodes[0], "color"), Ok(Some("red")));
}

#[test]
fn deleted_key_does_not_return_with_an_old_disk() {
    let (mut sim, nodes) = start_with_key(4, &durable_config());
    let old = NodeIndex(3);
    sim.crash(old);
    sim.write_shared(NodeIndex(0), "color", None).unwrap();
    sim.run(MINUTE);
    sim.restart(old, DiskAfterCrash::Kept);
    assert_eq!(sim.write_shared(old, "size", Some(b"")), Err(SharedError::NotJoined));
    assert_eq!(sim.run_until(MINUTE, |sim| get(sim, old, "color") == Ok(Some("red"))), None);
    assert_settles_on(&mut sim, "color", None);
    assert_eq!(sim.write_shared(nodes[0], "unknown", None), Ok(None));
}

#[test]
fn both_sides_of_a_partition_confirm_writes_and_merge_them() {
    let (mut sim, nodes) = start_with_key(8, &config());
    sim.network.partition(&nodes[..4], &nodes[4..]);
    let writes =
        [(nodes[3], "left"), (nodes[7], "right")].map(|(node, name)| (node, set(&mut sim, node, name, "1")));
    sim.run(MINUTE);
    for (node, record) in writes {
        assert_eq!(sim.core(node).shared_write_state(&record), SharedWriteState::Confirmed);
    }
    sim.network.heal();
    assert_settles_on(&mut sim, "left", Some("1"));
    assert_settles_on(&mut sim, "right", Some("1"));
}

#[test]
fn write_is_confirmed_only_once_another_disk_has_it() {
    for fail in [Simulation::hang_disk, Simulation::break_disk] {
        let (mut sim, nodes) = start_with_key(2, &durable_config());
        fail(&mut sim, nodes[1], true);
        let record = set(&mut sim, nodes[0], "color", "green");
        sim.run(10 * SECOND);
        assert_eq!(sim.core(nodes[0]).shared_write_state(&record), SharedWriteState::Unconfirmed);
        assert_eq!(status(&sim, nodes[0]).keepers, [sim.core(nodes[0]).name().clone()]);
        assert_eq!(status(&sim, nodes[0]).missing_copies, 1);
        assert_eq!(sim.write_shared(nodes[1], "color", Some(b"tan")), Err(SharedError::Disk));
        fail(&mut sim, nodes[1], false);
        assert_settles_on(&mut sim, "color", Some("green"));
        assert_eq!(sim.core(nodes[0]).shared_write_state(&record), SharedWriteState::Confirmed);
    }
}

#[test]
fn write_that_cannot_be_saved_changes_nothing() {
    let (mut sim, nodes) = start_with_key(3, &durable_config());
    sim.break_disk(nodes[0], true);
    let record = set(&mut sim, nodes[0], "color", "green");
    sim.run(SECOND);
    assert_eq!(sim.core(nodes[0]).shared_write_state(&record), SharedWriteState::Failed);
    sim.break_disk(nodes[0], false);
    assert_settles_on(&mut sim, "color", Some("red"));
}

#[test]
fn deletion_is_tried_after_a_failed_save_but_not_during_a_hung_one() {
    let (mut sim, nodes) = start_with_key(2, &durable_config());
    sim.break_disk(nodes[0], true);
    sim.hang_disk(nodes[1], true);
    for &node in &nodes {
        set(&mut sim, node, "size", "9");
    }
    sim.run(5 * SECOND + SECOND / 2);
    assert_eq!(sim.write_shared(nodes[1], "color", None), Err(SharedError::Disk));
    sim.break_disk(nodes[0], false);
    assert_eq!(sim.write_shared(nodes[0], "color", Some(b"")), Err(SharedError::Disk));
    sim.write_shared(nodes[0], "color", None).unwrap();
    sim.run(SECOND / 10);
    assert_eq!(get(&sim, nodes[0], "color"), Ok(None));
}

/// Starts five nodes and crashes the worst-ranked, whose disk alone has `size`.
fn start_with_stranded_write() -> (Simulation, Vec<NodeIndex>) {
    let (mut sim, nodes) = start_with_key(5, &durable_config());
    sim.network.partition(&nodes[..4], &nodes[4..]);
    set(&mut sim, nodes[4], "size", "9");
    sim.run(SECOND / 10);
    sim.crash(nodes[4]);
    sim.network.heal();
    (sim, nodes)
}

#[test]
fn holder_restores_a_record_that_nobody_publishes() {
    let (mut sim, nodes) = start_with_stranded_write();
    sim.restart(nodes[4], DiskAfterCrash::Kept);
    assert_settles_on(&mut sim, "size", Some("9"));
}

#[test]
fn after_an_outage_nobody_is_ready_without_what_a_live_holder_saved() {
    let (mut sim, nodes) = start_with_stranded_write();
    for &node in &nodes[..4] {
        sim.crash(node);
    }
    let mut new_nodes = vec![sim.start_from_disk_copy(nodes[4], &[])];
    sim.run(5 * SECOND);
    new_nodes.extend(nodes[..4].iter().map(|&node| sim.start_from_disk_copy(node, &[NodeIndex(5)])));
    assert_eq!(
        sim.run_until(MINUTE, |sim| new_nodes.iter().any(|&node| get(sim, node, "size") == Ok(None))),
        None
    );
    assert_settles_on(&mut sim, "size", Some("9"));
}

#[test]
fn holder_with_a_failing_disk_still_restores_its_record() {
    let (mut sim, nodes) = start_with_stranded_write();
    set(&mut sim, nodes[0], "color", "green");
    sim.restart(nodes[4], DiskAfterCrash::Kept);
    sim.run_until(MINUTE, |sim| sim.core(nodes[4]).has_started()).unwrap();
    sim.break_disk(nodes[4], true);
    assert_settles_on(&mut sim, "size", Some("9"));
}

#[test]
fn restarted_founder_waits_for_its_cluster_but_a_new_one_becomes_ready() {
    let founder = NodeIndex(0);
    let (mut sim, _) = start_with_key(3, &config());
    fill(&mut sim, founder);
    for _ in 0..5 {
        sim.run(10 * SECOND);
        sim.crash(founder);
        sim.restart(founder, DiskAfterCrash::Lost);
        sim.run_until(MINUTE, |sim| get(sim, founder, "color").is_ok()).unwrap();
        assert_eq!(status(&sim, founder).size, status(&sim, NodeIndex(1)).size);
    }
    let (sim, _) = start(1, &config());
    assert_eq!(get(&sim, founder, "color"), Ok(None));
}

#[test]
fn new_node_waits_for_departed_holders_until_they_are_removed() {
    let (mut sim, nodes) = start_with_key(2, &durable_config());
    sim.set_legacy_nodes([NodeIndex(nodes.len())]);
    let relay = join(&mut sim, &config(), nodes[0]);
    for &node in &nodes {
        sim.run(10 * SECOND);
        sim.leave(node);
        sim.run(5 * SECOND);
        sim.crash(node);
    }
    let newcomer = join(&mut sim, &config(), relay);
    sim.run(MINUTE);
    let awaited = vec!["node-0".parse().unwrap(), "node-1".parse().unwrap()];
    assert_eq!(get(&sim, newcomer, "color"), Err(SharedError::NotReady { awaited }));
    for node in nodes {
        sim.remove(newcomer, node).unwrap();
    }
    assert_eq!(get(&sim, newcomer, "color"), Ok(None));
}

#[test]
fn node_that_rejects_all_holders_does_not_serve_an_empty_store() {
    let (mut sim, nodes) = start_with_key(3, &config());
    for &node in &nodes {
        let pair = |index| (Key::new(&format!("own{index}")).unwrap(), Value::from([0; 1_000]));
        sim.try_set(node, (0..500).map(pair).collect()).unwrap();
    }
    sim.run(20 * SECOND);
    let small = join(&mut sim, &Config { max_bytes: 64 << 10, ..config() }, nodes[0]);
    assert_eq!(sim.run_until(MINUTE, |sim| get(sim, small, "color") == Ok(None)), None);
}

#[test]
fn leaving_node_refuses_writes_and_waits_only_if_peers_may_need_it() {
    let (mut sim, nodes) = start_with_key(6, &config());
    assert!(!sim.begin_shared_handover(nodes[3]));
    assert!(!sim.begin_shared_handover(nodes[0]));
    assert_eq!(sim.write_shared(nodes[0], "color", None), Err(SharedError::Leaving));
    sim.run(SECOND);
    assert!(!status(&sim, nodes[5]).keepers.contains(sim.core(nodes[0]).name()));
    set(&mut sim, nodes[5], "color", "green");
    assert!(sim.begin_shared_handover(nodes[5]));
    sim.run(SECOND);
    assert_eq!(status(&sim, nodes[5]).unconfirmed_writes, 0);
}

#[test]
fn leaving_holder_passes_on_what_only_it_has_left() {
    let (mut sim, nodes) = start_with_key(3, &config());
    sim.network.partition(&nodes[..2], &nodes[2..]);
    set(&mut sim, nodes[0], "size", "9");
    sim.run(SECOND / 10);
    sim.crash(nodes[0]);
    sim.network.heal();
    assert!(sim.begin_shared_handover(nodes[1]));
    sim.run_until(SECOND, |sim| status(sim, nodes[1]).unconfirmed_writes == 0).unwrap();
    assert_eq!(get(&sim, nodes[2], "size"), Ok(Some("9")));
}

#[test]
fn writes_beyond_the_allowance_for_offers_spread_and_leave_room_for_the_owners_keys() {
    let config = Config { max_keys: 256, max_bytes: 128 << 10, ..config() };
    let (mut sim, nodes) = start_with_key(6, &config);
    fill(&mut sim, nodes[5]);
    let pair = |index| (Key::new(&format!("own{index}")).unwrap(), Value::from([0; 500]));
    sim.try_set(nodes[5], (0..256).map(pair).collect()).unwrap();
    assert!(sim.try_set(nodes[5], vec![pair(256)]).is_err());
    sim.try_announce(nodes[5], "service/web/1", Some("up")).unwrap();
    sim.run(10 * SECOND);
    assert!(nodes.iter().all(|&node| key_count(&sim, node, "key") == 1_800));
}

#[test]
fn crash_of_two_first_writers_does_not_block_their_peers() {
    let (mut sim, nodes) = start(4, &config());
    set(&mut sim, nodes[2], "color", "red");
    set(&mut sim, nodes[3], "size", "9");
    sim.run(SECOND / 25);
    sim.crash(nodes[2]);
    sim.crash(nodes[3]);
    sim.run(MINUTE);
    assert_eq!(get(&sim, nodes[0], "shape"), Ok(None));
}

#[test]
fn store_survives_the_replacement_of_a_hundred_nodes_without_disks() {
    let (mut sim, mut nodes) = start(100, &config());
    set(&mut sim, nodes[50], "color", "red");
    sim.run(5 * SECOND);
    for old_nodes in nodes.clone().chunks(10) {
        let seed = *nodes.last().unwrap();
        nodes.extend(old_nodes.iter().map(|_| join(&mut sim, &config(), seed)));
        sim.run(4 * SECOND);
        for step in [
            |sim: &mut Simulation, node| _ = sim.begin_shared_handover(node),
            Simulation::leave,
            Simulation::crash,
        ] {
            for &node in old_nodes {
                step(&mut sim, node);
            }
            sim.run(SECOND / 2);
        }
    }
    assert_settles_on(&mut sim, "color", Some("red"));
}
