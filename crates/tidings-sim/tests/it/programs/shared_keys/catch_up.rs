//! A node that lacks much gets it whole, from a good source, and only once.

use std::num::NonZeroU32;

use tidings_core::SharedWriteState;
use tidings_core::internal::PlantedFault;
use tidings_sim::{DiskAfterCrash, Links, NodeIndex, Simulation};

use super::large_stores::{assert_becomes_ready, import, traffic};
use super::{get, join, key_count, set, start_with_key};
use crate::planted_faults::assert_fails_with;
use crate::{MINUTE, SECOND, config, durable_config};

/// One megabit per second.
const SLOW: NonZeroU32 = NonZeroU32::new(125_000).unwrap();

/// Returns whether all `nodes` have the `count` keys under `prefix`, and asserts that none has only some.
#[track_caller]
fn have_whole(sim: &Simulation, nodes: &[NodeIndex], prefix: &str, count: usize) -> bool {
    let counts = nodes.iter().map(|&node| sim.core(node).shared_store().unwrap().key_count(prefix));
    counts.inspect(|found| assert!([0, count].contains(found), "{found}")).filter(|found| *found == 0).count()
        == 0
}

#[test]
fn imports_arrive_whole_over_a_link_that_is_cut_after_every_megabyte() {
    let (mut sim, nodes) = start_with_key(2, &durable_config());
    let (away, others) = nodes.split_at(1);
    sim.network.partition(away, others);
    // The node's own import makes most of its buckets differ from the source's even after they have arrived.
    import(&mut sim, away[0], "left/", 6_001);
    import(&mut sim, others[0], "right/", 6_000);
    for _ in 0..6 {
        sim.run(MINUTE);
        sim.network.heal();
        let limits = [Links::ToAny([away[0]].into()), Links::FromAny([away[0]].into())]
            .map(|links| sim.network.limit_bandwidth(links, SLOW));
        let start = sim.counts();
        let is_done = |sim: &Simulation| {
            have_whole(sim, &nodes, "left/", 6_001) & have_whole(sim, &nodes, "right/", 6_000)
        };
        sim.run_until(MINUTE, |sim| {
            let counts = sim.counts() - start;
            is_done(sim) || counts.bytes + counts.stream_bytes > 2_000_000
        });
        if is_done(&sim) {
            return;
        }
        for limit in limits {
            sim.network.remove_rule(limit);
        }
        sim.network.partition(away, others);
    }
    panic!("the imports have not arrived");
}

#[test]
fn starting_node_takes_no_part_of_an_import_to_a_source_that_lacks_it() {
    let (mut sim, nodes) = start_with_key(3, &durable_config());
    let [writer, lagging, restarted] = nodes[..] else { unreachable!() };
    sim.crash(restarted);
    sim.network.partition(&[writer], &[lagging]);
    import(&mut sim, writer, "app/", 2_000);
    sim.run(SECOND);
    sim.network.limit_bandwidth(Links::ToAny([restarted].into()), NonZeroU32::new(20_000).unwrap());
    sim.restart(restarted, DiskAfterCrash::Kept);
    sim.run_until(3 * MINUTE, |sim| have_whole(sim, &nodes, "app/", 2_000)).expect("the import spreads");
}

#[test]
fn slow_uplink_carries_an_import_at_most_twice() {
    for writer in [0, 5, 9] {
        let (mut sim, nodes) = start_with_key(10, &durable_config());
        sim.network.limit_bandwidth(Links::FromAny([nodes[writer]].into()), SLOW);
        import(&mut sim, nodes[writer], "app/", 3_000);
        let two_copies = SECOND * (2 * 1_500_000 / SLOW.get());
        let time = sim.run_until(2 * MINUTE, |sim| have_whole(sim, &nodes, "app/", 3_000));
        assert!(time.is_some_and(|time| time < two_copies), "{time:?}");
    }
}

#[test]
fn running_node_leaves_a_slow_source() {
    let (mut sim, nodes) = start_with_key(3, &durable_config());
    let [slow, fast, reader] = nodes[..] else { unreachable!() };
    sim.network.partition(&[reader], &[slow, fast]);
    import(&mut sim, fast, "app/", 6_000);
    sim.run(2 * SECOND);
    sim.network.heal();
    sim.network.limit_bandwidth(Links::FromAny([slow].into()), NonZeroU32::new(20_000).unwrap());
    sim.network.partition(&[reader], &[fast]);
    sim.run(20 * SECOND);
    sim.network.heal();
    sim.network.limit_bandwidth(Links::FromAny([slow].into()), NonZeroU32::new(20_000).unwrap());
    sim.run_until(15 * SECOND, |sim| have_whole(sim, &nodes, "app/", 6_000))
        .expect("the fast source takes over");
}

#[test]
fn workers_of_one_machine_download_the_store_and_each_change_once() {
    const MIB: u32 = 1 << 20;
    let (mut sim, first) = start_with_key(1, &config());
    let start_workers = |sim: &mut Simulation, host, count| {
        let names = sim.node_indices().len()..;
        Vec::from_iter(
            names.take(count).map(|index| sim.start_beside(host, &format!("w{index}"), config(), &first)),
        )
    };
    let old = [first.clone(), start_workers(&mut sim, first[0], 3)].concat();
    import(&mut sim, old[0], "one/", 15_000);
    sim.run(20 * SECOND);
    let host = join(&mut sim, &config(), old[0]);
    let new = [vec![host], start_workers(&mut sim, host, 5)].concat();
    let links = Links::FromTo(old.iter().copied().collect(), new.iter().copied().collect());
    sim.network.limit_bandwidth(links, NonZeroU32::new(MIB).unwrap());
    for (prefix, count, writer) in [("one/", 15_000, None), ("two/", 15_001, Some(old[2]))] {
        writer.map(|writer| import(&mut sim, writer, prefix, count));
        let time = sim.run_until(2 * MINUTE, |sim| have_whole(sim, &new, prefix, count));
        assert!(time.is_some_and(|time| time < 14 * SECOND), "{prefix} {time:?}");
    }
}

#[test]
fn busy_writers_do_not_keep_a_node_from_what_it_has_missed() {
    let (mut sim, nodes) = start_with_key(5, &config());
    let (keepers, others) = nodes.split_at(3);
    sim.network.partition(keepers, others);
    import(&mut sim, others[0], "app/", 200);
    sim.run(30 * SECOND);
    for turn in 0..1_000 {
        if turn == 50 {
            sim.network.heal();
        }
        for &keeper in keepers {
            set(&mut sim, keeper, &format!("busy{}", keeper.0), &format!("{turn:5}").repeat(20_000));
        }
        sim.run(SECOND / 100);
    }
    assert!(have_whole(&sim, &nodes, "app/", 200));
}

#[test]
fn sixteen_dead_readers_delay_a_new_node_by_seconds() {
    let (mut sim, nodes) = start_with_key(1, &config());
    let large = vec![7; 200_000];
    let names = Vec::from_iter((0..100).map(|index| format!("app/{index}")));
    sim.write_shared_batch(nodes[0], names.iter().map(|name| (name.as_str(), Some(&large[..])))).unwrap();
    let uncompressed = tidings_core::Config { compression: false, ..config() };
    let readers: Vec<_> = (0..16).map(|_| join(&mut sim, &uncompressed, nodes[0])).collect();
    let before = sim.counts().stream_bytes;
    sim.run_until(MINUTE, |sim| sim.counts().stream_bytes > before + 16 * 500_000).unwrap();
    for reader in readers {
        sim.lose_machine(reader);
    }
    let new = join(&mut sim, &config(), nodes[0]);
    assert_becomes_ready(&mut sim, new, 101, 15 * SECOND);
}

#[test]
fn repeated_import_sends_only_what_has_changed() {
    let (mut sim, nodes) = start_with_key(3, &durable_config());
    import(&mut sim, nodes[2], "app/", 10_000);
    sim.run(10 * SECOND);
    let at_rest = traffic(&mut sim, |sim| sim.run(8 * SECOND));
    for (changed_key, max_bytes) in [("color", 10_000), ("app/7", 10_000)] {
        set(&mut sim, nodes[0], changed_key, "green");
        sim.run(8 * SECOND);
        let bytes = traffic(&mut sim, |sim| {
            let id = import(sim, nodes[2], "app/", 10_000);
            assert_eq!(sim.core(nodes[2]).shared_batch_state(id), SharedWriteState::Saving);
            sim.run(8 * SECOND);
            assert_eq!(sim.core(nodes[2]).shared_batch_state(id), SharedWriteState::Confirmed);
        });
        assert!(bytes < at_rest + 2 * max_bytes, "{bytes} {at_rest}");
    }
    assert_eq!(sim.core(nodes[1]).shared_store().unwrap().record("app/7").unwrap().value().len(), 500);
}

#[test]
fn repeated_import_is_not_confirmed_before_the_first() {
    let (mut sim, nodes) = start_with_key(2, &config());
    sim.network.partition(&nodes[..1], &nodes[1..]);
    import(&mut sim, nodes[0], "app/", 10);
    let id = import(&mut sim, nodes[0], "app/", 10);
    sim.run(SECOND);
    assert_eq!(sim.core(nodes[0]).shared_batch_state(id), SharedWriteState::Unconfirmed);
}

#[test]
fn import_during_a_partition_beats_the_other_side() {
    let (mut sim, nodes) = start_with_key(2, &config());
    sim.network.partition(&nodes[..1], &nodes[1..]);
    set(&mut sim, nodes[1], "color", "green");
    sim.run(30 * SECOND);
    sim.import_shared(nodes[0], [("color", Some(&b"red"[..]))]).unwrap();
    sim.network.heal();
    sim.run(MINUTE);
    assert_eq!((get(&sim, nodes[1], "color"), key_count(&sim, nodes[1], "")), (Ok(Some("red")), 1));
}

#[test]
fn changed_key_of_an_import_does_not_overtake_its_unchanged_ones() {
    let (mut sim, nodes) = start_with_key(2, &config());
    sim.network.limit_bandwidth(Links::All, SLOW);
    import(&mut sim, nodes[0], "app/", 2_000);
    sim.run(SECOND);
    let store = sim.core(nodes[0]).shared_store().unwrap().clone();
    let keys = store.records("app/").map(|record| (record.name(), Some(record.value())));
    sim.import_shared(nodes[0], keys.chain([("app/route", Some(&b"/admin"[..]))])).unwrap();
    sim.run_until(MINUTE, |sim| get(sim, nodes[1], "app/route") == Ok(Some("/admin"))).unwrap();
    assert_eq!(key_count(&sim, nodes[1], "app/"), 2_001);
}

#[test]
fn small_push_passes_a_slow_catch_up() {
    let (mut sim, nodes) = start_with_key(3, &config());
    let push = |sim: &mut Simulation, route: &[u8]| {
        sim.import_shared(nodes[0], [("web/auth", Some(&b"on"[..])), ("web/route", Some(route))]).unwrap();
    };
    push(&mut sim, b"/public");
    sim.network.limit_bandwidth(Links::ToAny([nodes[2]].into()), SLOW);
    import(&mut sim, nodes[1], "app/", 6_000);
    sim.run(3 * SECOND);
    push(&mut sim, b"/admin");
    sim.run_until(2 * SECOND, |sim| get(sim, nodes[2], "web/route") == Ok(Some("/admin"))).unwrap();
}

#[test]
fn claim_lasts_through_a_long_pull() {
    let (mut sim, nodes) = start_with_key(2, &config());
    let mut workers = vec![nodes[1]];
    workers.extend((0..5).map(|index| sim.start_beside(nodes[1], &format!("w{index}"), config(), &nodes)));
    sim.run(20 * SECOND);
    sim.network.limit_bandwidth(Links::FromAny([nodes[0]].into()), SLOW);
    import(&mut sim, nodes[0], "app/", 10_000);
    // One copy takes 42 seconds.
    let time = sim.run_until(5 * MINUTE, |sim| have_whole(sim, &workers, "app/", 10_000));
    assert!(time.is_some_and(|time| time < 46 * SECOND), "{time:?}");
}

#[test]
fn planted_faults_of_catching_up_are_found() {
    assert_fails_with(PlantedFault::NeverGivesWay, running_node_leaves_a_slow_source);
    assert_fails_with(PlantedFault::IgnoresClaims, claim_lasts_through_a_long_pull);
    assert_fails_with(PlantedFault::ServesAllPullsAtOnce, slow_uplink_carries_an_import_at_most_twice);
    assert_fails_with(PlantedFault::NeverRestampsImports, import_during_a_partition_beats_the_other_side);
    assert_fails_with(
        PlantedFault::RefusesDeletionOnFullDisk,
        super::deletion_is_tried_after_a_failed_save_but_not_during_a_hung_one,
    );
}
