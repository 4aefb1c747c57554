//! A new generation replaces the old one whole, or not at all.
//!
//! In each test, the owner has far more state than fits in a datagram, and its peers are examined while that
//! state is in transit.

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::internal::{PlantedFault, SimulatorHooks, plant};
use tidings_core::{Config, EventKind, Generation, MemberState};
use tidings_sim::{
    DiskAfterCrash, LinkFault, Links, NodeIndex, PausedDelivery, Rule, RuleId, Simulation, StreamFault,
    ballast,
};

use crate::sample::{Sample, sampled_test};
use crate::{MINUTE, SECOND, durable_config, member_state, start_cluster, value_text};

const OWNER: NodeIndex = NodeIndex(1);
const PEER: NodeIndex = NodeIndex(0);
const OTHER_PEER: NodeIndex = NodeIndex(2);
const KEY_COUNT: usize = 100;

/// Starts three nodes at a round trip of 40 ms, of which [`OWNER`] has `key_count` keys of 100 bytes.
fn start_with_keys(seed: u64, key_count: usize, config: &Config) -> Simulation {
    let mut sim = Simulation::new(seed);
    sim.enable_checker();
    sim.network.latency = (SECOND / 50, SECOND / 50);
    start_cluster(&mut sim, 3, config);
    write_keys(&mut sim, OWNER, 0..key_count);
    settle(&mut sim);
    sim.run(15 * SECOND);
    sim
}

fn write_keys(sim: &mut Simulation, node: NodeIndex, indices: std::ops::Range<usize>) {
    for index in indices {
        sim.set(node, &format!("key/{index}"), &ballast(index as u64, 100));
    }
}

#[track_caller]
fn settle(sim: &mut Simulation) {
    sim.run(SECOND);
    sim.run_until(2 * MINUTE, Simulation::has_converged).expect("the cluster converges");
    assert_eq!(sim.first_violation(), None);
}

/// Limits the traffic on `links`, so that the transfer of [`KEY_COUNT`] keys takes several seconds.
fn slow_down(sim: &mut Simulation, links: Links) -> RuleId {
    sim.network.limit_bandwidth(links, NonZeroU32::new(2_000).unwrap())
}

fn stop_for_restart(sim: &mut Simulation) {
    sim.stop_for_restart(OWNER);
    sim.run_until(SECOND, |sim| sim.core(OWNER).has_left()).expect("the owner stops");
    sim.crash(OWNER);
}

fn restart(sim: &mut Simulation, disk: DiskAfterCrash) {
    stop_for_restart(sim);
    sim.restart(OWNER, disk);
}

/// Returns the generation and the number of keys that `viewer` shows for `owner`.
fn shown(sim: &Simulation, viewer: NodeIndex, owner: NodeIndex) -> Option<(Generation, usize)> {
    sim.member(viewer, owner).map(|member| (member.generation, member.keys))
}

/// Returns the events about [`OWNER`] that `viewer` has emitted since `start`, with their times.
fn events_since(sim: &Simulation, viewer: NodeIndex, start: Duration) -> Vec<(Duration, EventKind)> {
    let about_owner = sim.events(viewer).iter().filter(|(_, event)| event.node == *sim.name(OWNER));
    let timed =
        about_owner.map(|(at, event)| (at.since(tidings_core::Moment::default()), event.kind.clone()));
    timed.filter(|(at, kind)| *at >= start && !matches!(kind, EventKind::StreamFailed { .. })).collect()
}

fn event_kinds_since(sim: &Simulation, viewer: NodeIndex, start: Duration) -> Vec<EventKind> {
    events_since(sim, viewer, start).into_iter().map(|(_, kind)| kind).collect()
}

fn restart_with_unchanged_keys_causes_one_event_on_any_path(sample: Sample) {
    let faults = [
        None,
        Some(LinkFault::Streams(StreamFault::Refused)),
        Some(LinkFault::Streams(StreamFault::Stalled)),
        Some(LinkFault::Largest(512)),
    ];
    for (seed, fault) in (0..).zip(faults) {
        for key_count in [KEY_COUNT, sample.pick(500, 2_000)] {
            let mut sim = start_with_keys(seed, key_count, &durable_config());
            if let Some(fault) = fault {
                sim.network.add_rule(Rule { links: Links::All, fault });
            }
            let start = sim.now();
            restart(&mut sim, DiskAfterCrash::Kept);
            settle(&mut sim);
            sim.run(10 * SECOND);
            for viewer in [PEER, OTHER_PEER] {
                let kinds = event_kinds_since(&sim, viewer, start);
                assert_eq!(kinds, [EventKind::Restarted], "{key_count} keys with {fault:?}");
            }
        }
    }
}
sampled_test!(restart_with_unchanged_keys_causes_one_event_on_any_path);

#[test]
fn old_generation_stays_live_and_whole_during_the_transfer() {
    let mut sim = start_with_keys(1, KEY_COUNT, &durable_config());
    let old = shown(&sim, PEER, OWNER);
    let old_replica = sim.core(PEER).replica(sim.id(OWNER)).cloned();
    slow_down(&mut sim, Links::FromAny([OWNER].into()));
    restart(&mut sim, DiskAfterCrash::Kept);
    let elapsed = sim.run_until(MINUTE, |sim| {
        assert_eq!(member_state(sim, PEER, OWNER), Some(MemberState::Live));
        let has_switched = shown(sim, PEER, OWNER) != old;
        // The new generation occupies only a receive buffer until the switch.
        assert!(has_switched || sim.core(PEER).replica(sim.id(OWNER)) == old_replica.as_ref());
        has_switched
    });
    assert!(elapsed.unwrap() > 4 * SECOND, "the transfer must outlast the patience");
    assert_eq!(shown(&sim, PEER, OWNER), Some((sim.core(OWNER).generation(), KEY_COUNT)));
    settle(&mut sim);
}

#[test]
fn new_node_is_not_listed_without_its_initial_keys() {
    let mut sim = start_with_keys(2, 0, &durable_config());
    let new_node = sim.start("new", crate::config(), &[PEER]);
    write_keys(&mut sim, new_node, 0..KEY_COUNT);
    sim.run_until(MINUTE, |sim| shown(sim, PEER, new_node).is_some()).expect("the node joins");
    assert_eq!(shown(&sim, PEER, new_node).unwrap().1, KEY_COUNT);
    settle(&mut sim);
}

#[test]
fn owner_that_dies_during_the_transfer_leaves_the_old_keys() {
    let mut sim = start_with_keys(3, KEY_COUNT, &durable_config());
    let old = shown(&sim, PEER, OWNER);
    slow_down(&mut sim, Links::FromAny([OWNER].into()));
    restart(&mut sim, DiskAfterCrash::Kept);
    sim.run(2 * SECOND);
    sim.lose_machine(OWNER);
    let is_convicted = |sim: &Simulation| member_state(sim, PEER, OWNER) == Some(MemberState::Unreachable);
    sim.run_until(6 * SECOND, is_convicted).expect("the crash is detected");
    sim.run(MINUTE);
    assert_eq!([PEER, OTHER_PEER].map(|viewer| shown(&sim, viewer, OWNER)), [old, old]);
    assert_eq!(sim.first_violation(), None);
}

/// The kernel keeps sending what a process has written to its streams, even if that process hangs or has died.
#[test]
fn state_that_arrives_after_its_owner_stopped_is_no_sign_of_life() {
    for stop_after in (2..10).map(|step| step * SECOND / 2) {
        let mut sim = start_with_keys(3, KEY_COUNT, &durable_config());
        slow_down(&mut sim, Links::FromAny([OWNER].into()));
        restart(&mut sim, DiskAfterCrash::Kept);
        sim.run(stop_after);
        sim.pause(OWNER, PausedDelivery::AreLost);
        sim.run(6 * SECOND);
        let is_live = |sim: &Simulation| member_state(sim, PEER, OWNER) == Some(MemberState::Live);
        assert_eq!(sim.run_until(MINUTE, is_live), None, "stopped after {stop_after:?}");
        assert_eq!(sim.first_violation(), None);
    }
}

#[test]
fn another_peer_supplies_the_generation_of_an_owner_that_died() {
    let mut sim = start_with_keys(4, KEY_COUNT, &durable_config());
    slow_down(&mut sim, Links::ToAny([OTHER_PEER].into()));
    restart(&mut sim, DiskAfterCrash::Kept);
    let new = Some((sim.core(OWNER).generation(), KEY_COUNT));
    sim.run_until(MINUTE, |sim| shown(sim, PEER, OWNER) == new).expect("the fast peer gets the state");
    assert_ne!(shown(&sim, OTHER_PEER, OWNER), new);
    sim.lose_machine(OWNER);
    sim.run_until(MINUTE, |sim| shown(sim, OTHER_PEER, OWNER) == new).expect("the state is relayed");
    assert_eq!(sim.first_violation(), None);
}

#[test]
fn relay_passes_on_nothing_of_a_partly_received_generation() {
    let mut sim = start_with_keys(5, KEY_COUNT, &durable_config());
    let old = shown(&sim, PEER, OWNER);
    sim.network.partition(&[OWNER], &[OTHER_PEER]);
    slow_down(&mut sim, Links::FromAny([OWNER].into()));
    restart(&mut sim, DiskAfterCrash::Kept);
    let new = Some((sim.core(OWNER).generation(), KEY_COUNT));
    let has_arrived = sim.run_until(MINUTE, |sim| {
        let at_third_party = shown(sim, OTHER_PEER, OWNER);
        assert!(at_third_party == old || at_third_party == new && shown(sim, PEER, OWNER) == new);
        at_third_party == new
    });
    assert!(has_arrived.is_some());
}

#[test]
fn switch_reports_the_restart_the_recovery_and_the_real_differences_together() {
    let mut sim = start_with_keys(6, KEY_COUNT, &durable_config());
    sim.lose_machine(OWNER);
    sim.run(10 * SECOND);
    let start = sim.now();
    slow_down(&mut sim, Links::FromAny([OWNER].into()));
    sim.restart(OWNER, DiskAfterCrash::Kept);
    sim.set(OWNER, "key/1", "changed");
    sim.delete(OWNER, "key/2");
    sim.run_until(MINUTE, |sim| !events_since(sim, PEER, start).is_empty()).expect("the owner is back");
    let events = events_since(&sim, PEER, start);
    let kinds = event_kinds_since(&sim, PEER, start);
    assert!(
        matches!(
            &kinds[..],
            [EventKind::Restarted, EventKind::Live, EventKind::Deleted { key: deleted, .. }, EventKind::Set { key: set, .. }]
                if deleted.as_str() == "key/2" && set.as_str() == "key/1"
        ),
        "{kinds:?}"
    );
    assert!(events.iter().all(|(at, _)| *at == events[0].0));
    settle(&mut sim);
}

#[test]
fn owner_without_a_disk_keeps_only_its_initial_keys() {
    let mut sim = start_with_keys(7, KEY_COUNT, &crate::config());
    let start = sim.now();
    restart(&mut sim, DiskAfterCrash::Lost);
    write_keys(&mut sim, OWNER, 0..KEY_COUNT / 2);
    settle(&mut sim);
    let is_deletion = |kind: &&EventKind| matches!(kind, EventKind::Deleted { .. });
    assert_eq!(event_kinds_since(&sim, PEER, start).iter().filter(is_deletion).count(), KEY_COUNT / 2);
    assert_eq!(shown(&sim, PEER, OWNER).unwrap().1, KEY_COUNT / 2);
}

#[test]
fn later_collection_of_tombstones_reaches_a_peer_that_missed_the_restart() {
    let mut sim = start_with_keys(8, KEY_COUNT, &Config { grace: 10 * SECOND, ..durable_config() });
    sim.network.partition(&[OWNER, PEER], &[OTHER_PEER]);
    restart(&mut sim, DiskAfterCrash::Kept);
    sim.run(5 * SECOND);
    sim.delete(OWNER, "key/2");
    sim.run(30 * SECOND);
    assert!(sim.core(OWNER).replica(sim.id(OWNER)).unwrap().entry("key/2").is_none());
    let start = sim.now();
    sim.network.heal();
    settle(&mut sim);
    let is_key_event = |kind: &&EventKind| matches!(kind, EventKind::Deleted { .. } | EventKind::Set { .. });
    assert_eq!(event_kinds_since(&sim, OTHER_PEER, start).iter().filter(is_key_event).count(), 1);
    assert_eq!(value_text(&sim, OTHER_PEER, OWNER, "key/2"), None);
}

#[test]
fn generation_that_exceeds_the_limits_is_rejected_and_the_old_one_stays() {
    let mut sim = start_with_keys(9, KEY_COUNT, &durable_config());
    let small_node = sim.start("small", Config { max_keys: KEY_COUNT, ..durable_config() }, &[PEER]);
    settle(&mut sim);
    let old = shown(&sim, small_node, OWNER);
    restart(&mut sim, DiskAfterCrash::Kept);
    write_keys(&mut sim, OWNER, KEY_COUNT..3 * KEY_COUNT);
    sim.run(20 * SECOND);
    assert_eq!(shown(&sim, small_node, OWNER), old);
    assert_eq!(member_state(&sim, small_node, OWNER), Some(MemberState::Live));
    let rejected: Vec<_> =
        sim.core(small_node).rejected_owners().into_iter().map(|owner| owner.name).collect();
    assert_eq!(rejected, [sim.name(OWNER).clone()]);
}

#[test]
fn owner_of_an_earlier_release_still_converges_after_a_restart() {
    let mut sim = Simulation::new(11);
    start_cluster(&mut sim, 3, &durable_config());
    write_keys(&mut sim, OWNER, 0..KEY_COUNT);
    settle(&mut sim);
    let start = sim.now();
    plant(Some(PlantedFault::BeginsWithoutReset));
    restart(&mut sim, DiskAfterCrash::Kept);
    settle(&mut sim);
    plant(None);
    let is_deletion = |kind: &EventKind| matches!(kind, EventKind::Deleted { .. });
    assert!(event_kinds_since(&sim, PEER, start).iter().any(is_deletion));
    assert_eq!(shown(&sim, PEER, OWNER), Some((sim.core(OWNER).generation(), KEY_COUNT)));
}

#[test]
fn old_generation_is_outdated_once_the_new_one_is_an_interval_late() {
    let mut sim = start_with_keys(12, KEY_COUNT, &durable_config());
    // Without health notices, nothing tells the peer earlier what the owner's instances are.
    sim.set_legacy_nodes([NodeIndex(sim.node_indices().len())]);
    let viewer = sim.start("viewer", durable_config(), &[PEER]);
    settle(&mut sim);
    slow_down(&mut sim, Links::ToAny([viewer].into()));
    restart(&mut sim, DiskAfterCrash::Kept);
    let is_outdated =
        |sim: &Simulation| sim.core(viewer).unresponsive_nodes(sim.moment()).is_stale(sim.name(OWNER));
    let elapsed = sim.run_until(3 * SECOND, is_outdated).expect("the old generation is doubted");
    assert!(elapsed >= SECOND);
    settle(&mut sim);
    assert!(!is_outdated(&sim));
}

#[test]
fn owner_that_restarts_at_another_address_is_fetched_from_there() {
    let mut sim = start_with_keys(13, KEY_COUNT, &durable_config());
    stop_for_restart(&mut sim);
    // The old machine is gone, so a stream to it would wait for its timeout.
    sim.lose_machine(OWNER);
    let moved = sim.start_from_disk_copy(OWNER, &[PEER]);
    sim.run_until(3 * SECOND, |sim| sim.core(moved).has_started()).expect("the owner starts");
    let new = Some((sim.core(moved).generation(), KEY_COUNT));
    sim.run_until(SECOND / 2, |sim| shown(sim, PEER, OWNER) == new).expect("the state arrives at once");
}

#[test]
fn departed_owner_that_is_fetched_in_pieces_is_not_forgotten_early() {
    let config = Config { forget_after: 2 * MINUTE, ..durable_config() };
    let mut sim = start_with_keys(14, KEY_COUNT, &config);
    restart(&mut sim, DiskAfterCrash::Kept);
    settle(&mut sim);
    sim.network.add_rule(Rule { links: Links::All, fault: LinkFault::Streams(StreamFault::Refused) });
    sim.leave(OWNER);
    sim.run(5 * SECOND);
    let new_node = sim.start("new", config, &[PEER]);
    sim.run(100 * SECOND);
    assert_eq!(member_state(&sim, new_node, OWNER), Some(MemberState::Departed));
}

#[test]
fn pieces_from_a_relay_introduce_a_running_owner_as_live_and_a_dead_one_as_unreachable() {
    for (seed, is_running) in (14..22).flat_map(|seed| [(seed, true), (seed, false)]) {
        let mut sim = start_with_keys(seed, KEY_COUNT, &durable_config());
        // After a restart, the keys are part of the initial state, which needs pieces.
        restart(&mut sim, DiskAfterCrash::Kept);
        settle(&mut sim);
        sim.run(5 * SECOND);
        sim.network.add_rule(Rule { links: Links::All, fault: LinkFault::Streams(StreamFault::Refused) });
        if !is_running {
            sim.lose_machine(OWNER);
            sim.run(10 * SECOND);
        }
        let new_node = sim.start("new", durable_config(), &[PEER]);
        sim.run_until(MINUTE, |sim| sim.core(new_node).has_joined()).expect("the node joins");
        let kinds = event_kinds_since(&sim, new_node, Duration::ZERO);
        assert_eq!(kinds.contains(&EventKind::Live), is_running, "seed {seed}");
        assert_eq!(kinds.iter().any(|kind| matches!(kind, EventKind::Unreachable { .. })), !is_running);
    }
}
