//! Restarts under the worst conditions: messages of an earlier incarnation arrive late, disks are stale or
//! lost, clocks are wrong, and thousands of nodes restart at once.
//!
//! Most of these tests run with the invariant checker enabled.

use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{Config, EventKind, Generation, MemberState, Mode, NodeName, Rng};
use tidings_sim::internal::Violation;
use tidings_sim::{
    DiskAfterCrash, LinkFault, Links, NodeIndex, PerMille, Rule, Simulation, StreamFault, ballast,
};

use crate::sample::{Sample, sampled_test};
use crate::{
    MINUTE, SECOND, are_mutually_live, config, durable_config, live_member_count, member_state,
    start_cluster, value_text,
};

const HOUR_MILLIS: i64 = 3_600_000;
const DAY_MILLIS: i64 = 24 * HOUR_MILLIS;
const YEAR_MILLIS: i64 = 365 * DAY_MILLIS;

/// Returns a simulation that checks the protocol's invariants at every step.
fn simulation_with_invariant_checks(seed: u64) -> Simulation {
    let mut sim = Simulation::new(seed);
    sim.enable_checker();
    sim
}

/// Runs until all `nodes` see each other as live and hold the same state, and asserts that no invariant was
/// violated.
#[track_caller]
fn run_until_converged(sim: &mut Simulation, nodes: &[NodeIndex], limit: Duration) {
    // A write that is still on its way to the disk does not count as a difference yet.
    sim.run(SECOND / 10);
    let elapsed = sim.run_until(limit, |sim| are_live_and_converged(sim, nodes));
    assert_eq!(sim.first_violation(), None::<&Violation>);
    elapsed.expect("the cluster converges in time");
}

fn are_live_and_converged(sim: &Simulation, nodes: &[NodeIndex]) -> bool {
    are_mutually_live(sim, nodes) && sim.has_converged()
}

/// Returns the theoretical time for gossip rounds alone to spread a write to `node_count` nodes: log2 n + ln
/// n intervals of one second.
fn expected_spread_time(node_count: usize) -> Duration {
    let node_count = node_count as f64;
    Duration::from_secs_f64(node_count.log2() + node_count.ln())
}

/// Holds back all traffic from `senders` to `receivers` until `duration` has passed.
fn delay_links(
    sim: &mut Simulation,
    senders: &[NodeIndex],
    receivers: &[NodeIndex],
    duration: Duration,
) -> tidings_sim::RuleId {
    let links = Links::from_to(senders.iter().copied(), receivers.iter().copied());
    let release_at = sim.now() + duration;
    sim.network.add_rule(Rule { links, fault: LinkFault::Wait { until: release_at } })
}

/// Makes `node` leave gracefully, and then ends its process.
fn leave_and_stop(sim: &mut Simulation, node: NodeIndex) {
    sim.leave(node);
    sim.run_until(20 * SECOND, |sim| sim.core(node).has_left()).expect("the leave completes");
    sim.crash(node);
}

/// Returns the events that `viewer` emitted about the node called `name` after `start_time`.
fn events_since(sim: &Simulation, viewer: NodeIndex, name: &str, start_time: Duration) -> Vec<EventKind> {
    let is_recent =
        |event_at: tidings_core::Moment| event_at.since(tidings_core::Moment::default()) > start_time;
    let events = sim
        .events(viewer)
        .iter()
        .filter(|(event_at, event)| is_recent(*event_at) && event.node.as_str() == name);
    events.map(|(_, event)| event.kind.clone()).collect()
}

/// A node restarts right after leaving. Only one of its two seeds knows that it left, and the replies of one
/// seed are delayed. The test tries delaying each of the two.
#[test]
fn departed_node_rejoins_despite_disagreeing_seeds() {
    for (seed, disk) in
        [DiskAfterCrash::Kept, DiskAfterCrash::Lost, DiskAfterCrash::Kept, DiskAfterCrash::Lost]
            .into_iter()
            .enumerate()
    {
        let mut sim = simulation_with_invariant_checks(800 + seed as u64);
        let mut nodes = start_cluster(&mut sim, 5, &durable_config());
        let restarted = sim.start("returns", durable_config(), &nodes[..2]);
        nodes.push(restarted);
        run_until_converged(&mut sim, &nodes, MINUTE);
        let old_generation = sim.core(restarted).generation();
        sim.network.partition(&nodes[1..2], &[nodes[0], nodes[2], nodes[3], nodes[4], restarted]);
        leave_and_stop(&mut sim, restarted);
        let sees_departed =
            |sim: &Simulation, viewer| member_state(sim, viewer, restarted) == Some(MemberState::Departed);
        sim.run_until(10 * SECOND, |sim| sees_departed(sim, nodes[0])).expect("one seed sees the leave");
        assert!(!sees_departed(&sim, nodes[1]), "the partitioned seed does not see the leave");
        sim.network.heal();
        let delay_rule = delay_links(&mut sim, &nodes[seed % 2..=seed % 2], &[restarted], 3 * SECOND);
        sim.restart(restarted, disk);
        sim.run(3 * SECOND);
        sim.network.remove_rule(delay_rule);
        run_until_converged(&mut sim, &nodes, MINUTE);
        sim.run(MINUTE);
        assert!(are_live_and_converged(&sim, &nodes), "the cluster stays converged");
        assert!(sim.core(restarted).generation() > old_generation);
    }
}

/// The leave messages of one incarnation arrive after the next incarnation is known. No node marks the new
/// incarnation as departed.
#[test]
fn delayed_leave_does_not_affect_the_next_incarnation() {
    for seed in 0..10 {
        let mut sim = simulation_with_invariant_checks(900 + seed);
        let nodes = start_cluster(&mut sim, 6, &durable_config());
        run_until_converged(&mut sim, &nodes, MINUTE);
        let restarted = nodes[5];
        let others = &nodes[..5];
        let delay_rule = delay_links(&mut sim, &[restarted], others, 20 * SECOND);
        leave_and_stop(&mut sim, restarted);
        sim.network.remove_rule(delay_rule);
        sim.restart(restarted, if seed % 2 == 0 { DiskAfterCrash::Kept } else { DiskAfterCrash::Lost });
        let generation = sim.core(restarted).generation();
        let all_see_new_incarnation = |sim: &Simulation| {
            others.iter().all(|&viewer| {
                let member = sim.member(viewer, restarted);
                member.is_some_and(|member| {
                    member.generation == generation && member.standing == MemberState::Live
                })
            })
        };
        sim.run_until(10 * SECOND, all_see_new_incarnation).expect("the new incarnation is known first");
        let started_at = sim.now();
        sim.run(MINUTE);
        assert_eq!(sim.first_violation(), None);
        for &viewer in others {
            assert_eq!(
                events_since(&sim, viewer, "node-5", started_at),
                [],
                "seed {seed}: the late departure is no news"
            );
        }
        assert!(are_live_and_converged(&sim, &nodes));
    }
}

/// Two processes with the same node name run without knowing of each other. Both write one common key and one
/// key of their own. When they meet, the more recently started one gives up the name within a few rounds.
///
/// Until then, each may raise its generation above the other's once or twice. An observer therefore sees the
/// value of the common key change at most four times.
#[test]
fn values_stop_flapping_after_a_name_conflict() {
    let mut slowest = Duration::ZERO;
    for seed in 0..40 {
        let mut sim = Simulation::new(1_000 + seed);
        let nodes = start_cluster(&mut sim, 6, &config());
        sim.network.partition(&[NodeIndex(6)], &nodes);
        let duplicate = sim.start("node-3", config(), &[nodes[0]]);
        sim.run(10 * SECOND);
        for (owner, value) in [(nodes[3], "first"), (duplicate, "second")] {
            sim.set(owner, "same", value);
            sim.set(owner, value, "own");
        }
        sim.run(10 * SECOND);
        sim.network.heal();
        let started_at = sim.now();
        let has_conflict = |sim: &Simulation, node| sim.core(node).name_conflict().is_some();
        let is_conflict_detected =
            |sim: &Simulation| has_conflict(sim, nodes[3]) || has_conflict(sim, duplicate);
        slowest = slowest.max(sim.run_until(20 * SECOND, is_conflict_detected).expect("one process yields"));
        assert!(!(has_conflict(&sim, nodes[3]) && has_conflict(&sim, duplicate)), "only one process yields");
        assert!(has_conflict(&sim, duplicate), "seed {seed}: whoever has just begun gives way");
        let loser = duplicate;
        sim.crash(loser);
        sim.run(MINUTE);
        for &viewer in nodes.iter().filter(|&&node| node != nodes[3]) {
            let events = events_since(&sim, viewer, "node-3", started_at);
            let shared_key_events = events
                .iter()
                .filter(|kind| matches!(kind, EventKind::Set { key, .. } if key.as_str() == "same"));
            assert!(shared_key_events.count() <= 4, "seed {seed}: {events:?}");
            let has_own_keys =
                ["first", "second"].map(|key| value_text(&sim, viewer, nodes[3], key).is_some());
            assert!(has_own_keys[0] != has_own_keys[1], "one owner's keys, and nothing of the other one");
        }
    }
    println!("one of two gave way after {:.1} intervals at most", slowest.as_secs_f64());
}

/// Two processes with the same node name know no peers, until a third node starts with both as its seeds. The
/// older process keeps the name.
#[test]
fn older_process_wins_a_late_discovered_name_conflict() {
    for seed in 0..200 {
        let mut sim = Simulation::new(1_200 + seed);
        let older = sim.start("twin", config(), &[]);
        sim.run(10 * SECOND);
        let younger = sim.start("twin", config(), &[]);
        sim.run(SECOND / 3);
        sim.start("between", config(), &[older, younger]);
        let has_conflict = |sim: &Simulation, node| sim.core(node).name_conflict().is_some();
        let is_conflict_detected = |sim: &Simulation| has_conflict(sim, older) || has_conflict(sim, younger);
        sim.run_until(20 * SECOND, is_conflict_detected).expect("one process yields");
        assert!(!has_conflict(&sim, older), "seed {seed}: the one that began first stays");
    }
}

/// A node with a new name takes over a known address. The previous node's last messages arrive either before
/// or after the new node's.
#[test]
fn delayed_messages_from_a_reused_address_preserve_node_identities() {
    for seed in 0..10 {
        let mut sim = simulation_with_invariant_checks(1_100 + seed);
        let nodes = start_cluster(&mut sim, 5, &config());
        sim.set(nodes[3], "mine", "old");
        run_until_converged(&mut sim, &nodes, MINUTE);
        let reused = nodes[3];
        let others = [0, 1, 2, 4].map(|index| nodes[index]);
        let delay_rule = delay_links(
            &mut sim,
            &[reused],
            &others,
            if seed % 2 == 0 { Duration::ZERO } else { 6 * SECOND },
        );
        sim.set(reused, "mine", "older");
        sim.run(2 * SECOND);
        sim.crash(reused);
        sim.network.remove_rule(delay_rule);
        sim.rename(reused, "other");
        let old_name = NodeName::new("node-3").unwrap();
        let are_distinguished = |sim: &Simulation| {
            others.iter().all(|&viewer| {
                let state = sim.core(viewer).state(&old_name, sim.moment());
                let is_old_unreachable =
                    state.is_some_and(|state| state.member.standing == MemberState::Unreachable);
                is_old_unreachable && member_state(sim, viewer, reused) == Some(MemberState::Live)
            })
        };
        sim.run_until(2 * MINUTE, are_distinguished)
            .expect("the old node is unreachable and the new one is live");
        sim.run(2 * MINUTE);
        assert_eq!(sim.first_violation(), None);
        assert!(
            are_distinguished(&sim)
                && others.iter().all(|&viewer| value_text(&sim, viewer, reused, "mine").is_none())
        );
    }
}

/// A node that lost its disk returns, at the same address or a new one. It is still one member, with a new
/// incarnation and none of its old keys.
#[test]
fn node_rejoins_as_the_same_member_after_disk_loss() {
    for (seed, at_new_address) in [false, true, false, true].into_iter().enumerate() {
        let mut sim = simulation_with_invariant_checks(1_300 + seed as u64);
        let mut nodes = start_cluster(&mut sim, 5, &durable_config());
        sim.set_many(nodes[4], &[("kept", "1"), ("again", "1")]);
        run_until_converged(&mut sim, &nodes, MINUTE);
        let old_generation = sim.core(nodes[4]).generation();
        sim.crash(nodes[4]);
        sim.run(SECOND * u32::try_from(seed).unwrap());
        if at_new_address {
            nodes[4] = sim.start("node-4", durable_config(), &[nodes[0]]);
        } else {
            sim.restart(nodes[4], DiskAfterCrash::Lost);
        }
        sim.run_until(10 * SECOND, |sim| sim.core(nodes[4]).has_started()).expect("the node starts");
        sim.set(nodes[4], "again", "2");
        run_until_converged(&mut sim, &nodes, MINUTE);
        for &viewer in &nodes {
            let members = sim.core(viewer).members(sim.moment());
            assert_eq!(members.len(), 5);
            assert!(sim.member(viewer, nodes[4]).unwrap().generation > old_generation);
            assert_eq!(value_text(&sim, viewer, nodes[4], "kept"), None);
            assert_eq!(value_text(&sim, viewer, nodes[4], "again").as_deref(), Some("2"));
        }
    }
}

/// Replies to an earlier incarnation's requests arrive at the next incarnation, which must ignore them.
#[test]
fn restarted_node_ignores_replies_to_an_earlier_incarnation() {
    for seed in 0..10 {
        let mut sim = simulation_with_invariant_checks(3_500 + seed);
        let mut nodes = start_cluster(&mut sim, 5, &durable_config());
        let delay_rule = delay_links(&mut sim, &nodes, &[NodeIndex(5)], 8 * SECOND);
        let restarted = sim.start("late", durable_config(), &nodes[..2]);
        nodes.push(restarted);
        sim.run(SECOND * u32::try_from(1 + seed % 5).unwrap());
        sim.crash(restarted);
        sim.network.remove_rule(delay_rule);
        sim.restart(restarted, if seed % 2 == 0 { DiskAfterCrash::Kept } else { DiskAfterCrash::Lost });
        let generation = sim.core(restarted).generation();
        run_until_converged(&mut sim, &nodes, MINUTE);
        sim.run(MINUTE);
        assert!(are_live_and_converged(&sim, &nodes));
        assert_eq!(
            sim.core(restarted).generation(),
            generation,
            "a late reply must not start a new incarnation"
        );
        assert!(sim.core(restarted).name_conflict().is_none(), "a late reply must not cause a name conflict");
    }
}

/// A new node crashes during its startup, at a different moment in each run. A node with another name
/// immediately starts at the same address, and must be able to join.
#[test]
fn crash_during_startup_does_not_block_address_reuse() {
    let mut undiscovered_count = 0;
    let mut discovered_count = 0;
    for step in 0..250 {
        let mut sim = simulation_with_invariant_checks(4_200 + step);
        let mut nodes = sim.start_warm(5, &durable_config());
        let orphan = sim.start("orphan", durable_config(), &nodes[..2]);
        // Messages take one millisecond, and saving two.
        sim.run(Duration::from_micros(150 * step));
        sim.crash(orphan);
        sim.rename(orphan, "successor");
        nodes.push(orphan);
        run_until_converged(&mut sim, &nodes, 30 * SECOND);
        let old_name = NodeName::new("orphan").unwrap();
        let is_old_unreachable = |sim: &Simulation| {
            let states = nodes.iter().filter_map(|&viewer| sim.core(viewer).state(&old_name, sim.moment()));
            states.into_iter().all(|state| state.member.standing == MemberState::Unreachable)
        };
        sim.run_until(30 * SECOND, |sim| is_old_unreachable(sim) && are_mutually_live(sim, &nodes))
            .expect("the crashed node is marked as unreachable");
        let is_known = sim.core(nodes[0]).state(&old_name, sim.moment()).is_some();
        if is_known {
            discovered_count += 1;
        } else {
            undiscovered_count += 1;
        }
        assert_eq!(sim.first_violation(), None);
    }
    println!("nobody had heard of {undiscovered_count} orphans, and of {discovered_count} all had");
    assert!(undiscovered_count > 20 && discovered_count > 20);
}

/// A node restarts from a stale copy of its disk, with its clock either correct or set back. It continues
/// with the keys in the copy, in a generation higher than any that it has used before.
///
/// The writes that it made after the copy was taken disappear on all nodes, and other nodes' writes are
/// untouched. The invariant checker verifies that no version stands for two different writes.
#[test]
fn node_restored_from_a_stale_disk_uses_a_higher_generation() {
    for (seed, skew_millis) in [0, 0, -HOUR_MILLIS, -HOUR_MILLIS].into_iter().enumerate() {
        let mut sim = simulation_with_invariant_checks(5_000 + seed as u64);
        let nodes = start_cluster(&mut sim, 5, &durable_config());
        let restarted = nodes[4];
        for turn in 0..12 {
            sim.set(restarted, &format!("turn-{turn}"), "old");
            sim.set(nodes[0], "others", &turn.to_string());
            sim.run(SECOND);
        }
        run_until_converged(&mut sim, &nodes, MINUTE);
        let old_generation = sim.core(restarted).generation();
        sim.crash(restarted);
        sim.run(SECOND * 10);
        sim.set_clock_skew(restarted, skew_millis);
        sim.restart(restarted, DiskAfterCrash::Stale);
        sim.run_until(10 * SECOND, |sim| sim.core(restarted).has_started()).expect("the node starts");
        sim.set(restarted, "turn-11", "new");
        run_until_converged(&mut sim, &nodes, MINUTE);
        assert!(sim.core(restarted).generation() > old_generation);
        for &viewer in &nodes {
            assert_eq!(value_text(&sim, viewer, restarted, "turn-0").as_deref(), Some("old"));
            assert_eq!(value_text(&sim, viewer, restarted, "turn-10"), None, "the copy was made before");
            assert_eq!(value_text(&sim, viewer, restarted, "turn-11").as_deref(), Some("new"));
            assert_eq!(value_text(&sim, viewer, nodes[0], "others").as_deref(), Some("11"));
        }
    }
}

/// An isolated node starts with its clock ten years ahead, so no peer can refuse that generation and the node
/// saves it. After a restart with the correct clock, all peers see the node within twice the time that a
/// write needs to spread. No peer ever adopts the implausible generation.
#[test]
fn node_recovers_from_a_saved_far_future_generation() {
    let mut slowest = Duration::ZERO;
    for seed in 0..20 {
        let mut sim = simulation_with_invariant_checks(200 + seed);
        let nodes = start_cluster(&mut sim, 8, &durable_config());
        let restarted = nodes[7];
        let others = &nodes[..7];
        sim.set(restarted, "before", "1");
        run_until_converged(&mut sim, &nodes, MINUTE);
        let old_generation = sim.core(restarted).generation();
        sim.crash(restarted);
        sim.network.partition(&[restarted], others);
        sim.set_clock_skew(restarted, 10 * YEAR_MILLIS);
        sim.restart(restarted, DiskAfterCrash::Kept);
        sim.run_until(10 * SECOND, |sim| sim.core(restarted).has_started())
            .expect("the isolated node starts");
        assert!(sim.core(restarted).generation().0 > old_generation.0 + YEAR_MILLIS.unsigned_abs());
        sim.set(restarted, "ahead", "1");
        sim.run(10 * SECOND);
        sim.crash(restarted);
        sim.network.heal();
        sim.set_clock_skew(restarted, 0);
        sim.restart(restarted, DiskAfterCrash::Kept);
        sim.run_until(5 * SECOND, |sim| sim.core(restarted).has_started()).expect("the node starts");
        sim.set(restarted, "after", "1");
        let max_plausible = Generation(old_generation.0 + 2 * DAY_MILLIS.unsigned_abs());
        let all_see_restart = |sim: &Simulation| {
            let sees_restart = |&viewer: &NodeIndex| {
                let known_generation = sim.member(viewer, restarted).unwrap().generation;
                assert!(known_generation < max_plausible, "{known_generation} is adopted");
                let keys = ["before", "ahead", "after"];
                keys.iter().all(|key| value_text(sim, viewer, restarted, key).is_some())
                    && member_state(sim, viewer, restarted) == Some(MemberState::Live)
            };
            others.iter().all(sees_restart)
        };
        let elapsed = sim.run_until(MINUTE, all_see_restart).expect("it is seen");
        assert_eq!(sim.first_violation(), None);
        slowest = slowest.max(elapsed);
    }
    println!("seen by all {:.1} intervals after its start at most", slowest.as_secs_f64());
    assert!(slowest <= 2 * expected_spread_time(8), "{slowest:?}");
}

/// Starts nodes that share a clock, as those of one host do, and restarts them while it is two days ahead.
fn start_cluster_two_days_ahead(sim: &mut Simulation, count: usize, config: &Config) -> Vec<NodeIndex> {
    let nodes = start_cluster(sim, count, config);
    restart_together(sim, &nodes, 2 * DAY_MILLIS);
    for &node in &nodes {
        sim.set(node, "ahead", "1");
    }
    run_until_converged(sim, &nodes, MINUTE);
    nodes
}

fn restart_together(sim: &mut Simulation, nodes: &[NodeIndex], skew_millis: i64) {
    for &node in nodes {
        sim.crash(node);
        sim.set_clock_skew(node, skew_millis);
    }
    sim.run(SECOND);
    for &node in nodes {
        sim.restart(node, DiskAfterCrash::Kept);
    }
    run_until_converged(sim, nodes, MINUTE);
}

/// Nodes accept each other's generations while their common clock is ahead. Once it is corrected, they give those
/// generations up and keep their keys, whether none, one or all of them restart.
#[test]
fn nodes_that_accepted_each_other_recover_once_their_clock_is_corrected() {
    for (count, mode) in [(2, Mode::PushPull), (5, Mode::PushPull), (3, Mode::Push)] {
        for (seed, restart_count) in [0, 1, count].into_iter().enumerate() {
            let mut sim = Simulation::new(600 + seed as u64);
            // A node that keeps running sees its peers' generations decrease, which is an exception to S2 and S5.
            if restart_count == count {
                sim.enable_checker();
            }
            let nodes = start_cluster_two_days_ahead(&mut sim, count, &Config { mode, ..durable_config() });
            let generation_ahead = sim.core(nodes[0]).generation();
            for &node in &nodes {
                sim.set_clock_skew(node, 0);
            }
            for &node in &nodes[count - restart_count..] {
                sim.crash(node);
                sim.restart(node, DiskAfterCrash::Kept);
            }
            sim.run(SECOND * 3);
            for &node in &nodes {
                sim.set(node, "corrected", "1");
            }
            run_until_converged(&mut sim, &nodes, MINUTE);
            restart_together(&mut sim, &nodes, 0);
            for &owner in &nodes {
                assert!(sim.core(owner).generation().0 < generation_ahead.0 - DAY_MILLIS.unsigned_abs());
                for key in ["ahead", "corrected"] {
                    assert!(nodes.iter().all(|&viewer| value_text(&sim, viewer, owner, key).is_some()));
                }
            }
        }
    }
}

/// Neither a node's own clock nor a peer's is enough to give up an accepted generation.
#[test]
fn one_clock_that_is_behind_changes_no_generation() {
    let mut sim = simulation_with_invariant_checks(610);
    let nodes = start_cluster(&mut sim, 2, &durable_config());
    sim.run(5 * SECOND);
    let generations = |sim: &Simulation| [0, 1].map(|index| sim.core(nodes[index]).generation());
    let before = generations(&sim);
    sim.set_clock_skew(nodes[0], -2 * DAY_MILLIS);
    sim.run(MINUTE);
    sim.set_clock_skew(nodes[0], 0);
    run_until_converged(&mut sim, &nodes, MINUTE);
    assert_eq!(generations(&sim), before);
}

/// If all clocks go back by mistake, the nodes give up generations that were right. They lose no key, and move
/// above those generations once the clocks are corrected.
#[test]
fn nodes_recover_after_their_common_clock_was_behind() {
    let mut sim = Simulation::new(620);
    let nodes = start_cluster(&mut sim, 4, &durable_config());
    sim.run(5 * SECOND);
    let (host, observer) = (&nodes[1..], nodes[0]);
    for &node in host {
        sim.set_clock_skew(node, -2 * DAY_MILLIS);
    }
    sim.run(MINUTE);
    for &node in host {
        sim.set(node, "behind", "1");
        sim.set_clock_skew(node, 0);
    }
    run_until_converged(&mut sim, &nodes, 2 * MINUTE);
    assert!(host.iter().all(|&owner| value_text(&sim, observer, owner, "behind").is_some()));
}

/// All wall clocks advance by four hundred days, and the nodes then restart one by one. No generation is
/// refused.
#[test]
fn rolling_restart_after_four_hundred_days_rejects_no_node() {
    let mut sim = simulation_with_invariant_checks(300);
    let nodes = start_cluster(&mut sim, 9, &durable_config());
    for &node in &nodes {
        sim.set(node, "kept", "1");
    }
    run_until_converged(&mut sim, &nodes, MINUTE);
    for &node in &nodes {
        sim.set_clock_skew(node, 400 * DAY_MILLIS);
    }
    sim.run(10 * SECOND);
    for (turn, &node) in nodes.iter().enumerate() {
        let old_generation = sim.core(node).generation();
        sim.crash(node);
        sim.run(SECOND * u32::try_from(turn % 4).unwrap());
        let disk = if turn % 3 == 2 { DiskAfterCrash::Lost } else { DiskAfterCrash::Kept };
        sim.restart(node, disk);
        run_until_converged(&mut sim, &nodes, 20 * SECOND);
        assert!(sim.core(node).generation() > old_generation);
        assert_eq!(value_text(&sim, nodes[0], node, "kept").is_some(), disk == DiskAfterCrash::Kept);
    }
    assert_eq!(sim.counts().refusals, 0);
    for &node in &nodes {
        assert_eq!(sim.core(node).drop_counts().get("unbelievable"), None);
    }
}

/// Restarts all `count` nodes within ten seconds, in random order and without their disks. Returns the time
/// from the last restart until all nodes see each other's new incarnations as live.
fn measure_restart_storm_recovery(count: usize, seed: u64) -> Duration {
    let mut sim = Simulation::new(seed);
    sim.network.latency = (SECOND / 1_000, SECOND / 50);
    sim.network.loss = PerMille(10);
    let nodes = sim.start_with_known_members(count, &Config { max_nodes: 2 * count, ..config() });
    let mut restart_order = nodes.clone();
    Rng::new(seed).shuffle(&mut restart_order);
    let restart_spacing = 10 * SECOND / u32::try_from(count).unwrap();
    for &node in &restart_order {
        sim.crash(node);
        sim.restart(node, DiskAfterCrash::Lost);
        sim.run(restart_spacing);
    }
    let started_at = sim.now();
    let limit = 3 * expected_spread_time(count);
    while !(nodes.iter().all(|&viewer| live_member_count(&sim, viewer) == count) && sim.has_converged()) {
        assert!(sim.now() - started_at <= limit, "somebody is not seen by everybody after {limit:?}");
        sim.run(SECOND / 2);
    }
    let generations: Vec<_> =
        nodes.iter().map(|&node| (sim.name(node).id(), sim.core(node).generation())).collect();
    for &viewer in &nodes {
        let core = sim.core(viewer);
        for &(id, generation) in &generations {
            assert_eq!(
                core.heartbeat_state(id).map(|heartbeat_state| heartbeat_state.generation),
                Some(generation)
            );
        }
    }
    sim.now() - started_at
}

/// A smaller version of [`restart_storm_of_4500_nodes_converges`].
fn restart_storm_converges(sample: Sample) {
    let elapsed = measure_restart_storm_recovery(sample.pick(100, 300), 400);
    println!("each saw each {:.1} intervals after the last restart", elapsed.as_secs_f64());
}
sampled_test!(restart_storm_converges);

/// 4,500 nodes restart within ten seconds, in random order. They must all see each other within 61 intervals
/// of the last restart (three times `expected_spread_time`), and in practice need 5.
///
/// The test takes seventeen minutes of CPU time and eleven gigabytes of memory. Both grow with the square of
/// the number of nodes.
#[test]
#[ignore = "takes a quarter of an hour and eleven gigabytes"]
fn restart_storm_of_4500_nodes_converges() {
    let elapsed = measure_restart_storm_recovery(4_500, 450);
    println!("each saw each {:.1} intervals after the last restart", elapsed.as_secs_f64());
}

#[test]
fn restarts_are_not_mistaken_for_a_narrow_path() {
    let mut sim = Simulation::new(1);
    let nodes = start_cluster(&mut sim, 3, &durable_config());
    for &node in &nodes {
        sim.set(node, "service", &ballast(0, 600));
    }
    for _ in 0..30 {
        sim.run(3 * SECOND);
        assert!(nodes.iter().all(|&node| sim.core(node).reduced_path_mtus(sim.moment()).is_empty()));
        sim.crash(nodes[2]);
        sim.restart(nodes[2], DiskAfterCrash::Kept);
    }
}

#[test]
fn restart_clears_the_refusal_of_a_stream() {
    let mut sim = Simulation::new(1);
    let nodes = start_cluster(&mut sim, 2, &config());
    sim.network.streams = StreamFault::Refused;
    sim.set(nodes[1], "large", &ballast(0, 5_000));
    sim.run(3 * SECOND);
    assert_eq!(sim.core(nodes[0]).blocked_streams(sim.moment()).len(), 1);
    sim.crash(nodes[1]);
    sim.restart(nodes[1], DiskAfterCrash::Kept);
    sim.run(3 * SECOND);
    assert_eq!(sim.core(nodes[0]).blocked_streams(sim.moment()), []);
}
