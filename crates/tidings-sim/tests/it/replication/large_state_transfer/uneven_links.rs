//! One bad link must not delay a transfer that another peer could serve.

use std::time::Duration;

use tidings_core::Config;
use tidings_core::internal::SimulatorHooks;
use tidings_sim::{LinkFault, Links, NodeIndex, Rule, Simulation, ballast};

use super::kbit_per_second;
use crate::{MINUTE, SECOND, config, start_cluster, value_text};

const VALUE_BYTES: usize = 60_000;

/// Asserts that `measure` stays within `limit` for ten random seeds.
fn assert_always_within(limit: Duration, measure: impl Fn(&mut Simulation, usize) -> Option<Duration>) {
    let measure_run = |run: usize| {
        let mut sim = Simulation::new(run as u64);
        sim.network.latency = (SECOND / 1_000, SECOND / 200);
        measure(&mut sim, run).expect("the transfer finishes")
    };
    let times: Vec<_> = (0..10).map(measure_run).collect();
    println!("{times:.1?}");
    assert!(times.iter().all(|time| *time <= limit), "{times:.1?}");
}

/// Starts `count` nodes that all hold 3 MB of the first one.
fn start_seeds(sim: &mut Simulation, count: usize) -> Vec<NodeIndex> {
    let seeds = start_cluster(sim, count, &Config { grace: SECOND, ..config() });
    for index in 0..50 {
        sim.set(seeds[0], &format!("key-{index}"), &ballast(index, VALUE_BYTES));
    }
    sim.run(10 * SECOND);
    seeds
}

fn join_time(sim: &mut Simulation, seeds: &[NodeIndex]) -> Option<Duration> {
    let joiner = sim.start("joiner", config(), seeds);
    sim.run_until(5 * MINUTE, |sim| {
        sim.core(joiner).has_joined() && sim.value(joiner, seeds[0], "key-49").is_some()
    })
}

#[test]
fn write_behind_a_large_value_bypasses_a_slow_link() {
    assert_always_within(5 * SECOND, |sim, run| {
        let peers = start_cluster(sim, 2, &config());
        let owner = peers[run % 2];
        let viewer = sim.start("viewer", config(), &peers);
        sim.run(10 * SECOND);
        sim.network.limit_bandwidth(Links::from_to([owner], [viewer]), kbit_per_second(32));
        sim.set(owner, "large", &ballast(0, VALUE_BYTES));
        sim.set(owner, "health", "failing");
        sim.run_until(MINUTE, |sim| value_text(sim, viewer, owner, "health").is_some())
    });
}

fn join_time_with_slow_seed(
    sim: &mut Simulation,
    seeds: &[NodeIndex],
    slow_seed: NodeIndex,
) -> Option<Duration> {
    sim.network.limit_bandwidth(Links::FromAny([slow_seed].into()), kbit_per_second(128));
    join_time(sim, seeds)
}

#[test]
fn slow_seed_does_not_delay_a_join() {
    assert_always_within(10 * SECOND, |sim, run| {
        let seeds = start_seeds(sim, 3);
        join_time_with_slow_seed(sim, &seeds, seeds[run % 3])
    });
}

#[test]
fn slow_seed_does_not_delay_a_join_that_needs_a_reset() {
    assert_always_within(10 * SECOND, |sim, run| {
        let seeds = start_seeds(sim, 3);
        sim.delete(seeds[0], "key-0");
        sim.run(10 * SECOND);
        join_time_with_slow_seed(sim, &seeds, seeds[run % 3])
    });
}

#[test]
fn seeds_that_drop_full_sized_packets_do_not_delay_a_join() {
    assert_always_within(5 * SECOND, |sim, run| {
        let seeds = start_seeds(sim, 4);
        let bad_seeds = seeds.iter().copied().filter(|seed| seed.0 != run % 4);
        sim.network
            .add_rule(Rule { links: Links::FromAny(bad_seeds.collect()), fault: LinkFault::Largest(1_300) });
        join_time(sim, &seeds)
    });
}

/// Cuts `bad_links` until `owner` has deleted a key and collected its tombstone, and leaves them slow
/// afterwards. Returns how long `viewer` then needs to catch up.
fn catch_up_time_after_collection(
    sim: &mut Simulation,
    owner: NodeIndex,
    viewer: NodeIndex,
    bad_links: Links,
) -> Option<Duration> {
    let gc_version =
        |sim: &Simulation, node| sim.core(node).replica(sim.name(owner).id()).unwrap().gc_version();
    let old_gc_version = gc_version(sim, owner);
    let outage = sim.network.add_rule(Rule { links: bad_links.clone(), fault: LinkFault::Cut });
    sim.delete(owner, "key-0");
    sim.run_until(MINUTE, |sim| gc_version(sim, owner) > old_gc_version)?;
    sim.set(owner, "later", "value");
    sim.run(SECOND / 10);
    assert!(value_text(sim, viewer, owner, "key-0").is_some(), "the viewer has missed the delete");
    sim.network.remove_rule(outage);
    sim.network.limit_bandwidth(bad_links, kbit_per_second(256));
    let time = sim.run_until(10 * MINUTE, |sim| value_text(sim, viewer, owner, "later").is_some());
    assert_eq!(value_text(sim, viewer, owner, "key-0"), None);
    assert_eq!(gc_version(sim, viewer), gc_version(sim, owner));
    time
}

#[test]
fn owner_behind_a_slow_link_sends_no_reset_after_a_recent_collection() {
    assert_always_within(5 * SECOND, |sim, _| {
        let [owner, viewer, _] = start_seeds(sim, 3)[..] else { unreachable!("there are three") };
        catch_up_time_after_collection(sim, owner, viewer, Links::FromAny([owner].into()))
    });
}

#[test]
fn relay_sends_no_reset_after_a_recent_collection() {
    assert_always_within(5 * SECOND, |sim, _| {
        let [owner, viewer, _] = start_seeds(sim, 3)[..] else { unreachable!("there are three") };
        sim.network.cut(owner, viewer);
        catch_up_time_after_collection(sim, owner, viewer, Links::ToAny([viewer].into()))
    });
}
