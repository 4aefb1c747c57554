//! Restarts in the worst moments: what an earlier life said comes late, disks and clocks are not what they were, and thousands
//! restart at once. All of it before the checker's eyes.

use std::time::Duration;

use tidings_core::{Config, EventKind, Generation, MemberState, NodeName, Rng};
use tidings_sim::checker::Violation;
use tidings_sim::{DiskAfterCrash, LinkFault, Links, NodeIndex, PerMille, Rule, Simulation};

use crate::{MINUTE, SECOND, cluster, config, durable, knows_all, live, standing, text};

const HOUR: i64 = 3_600_000;
const DAY: i64 = 24 * HOUR;
const YEAR: i64 = 365 * DAY;

/// A simulation that is held against the promises at every step.
fn checked(seed: u64) -> Simulation {
    let mut sim = Simulation::new(seed);
    sim.enable_checker();
    sim
}

/// Waits until all of `nodes` know all, in their present lives, and hold the same.
#[track_caller]
fn settle(sim: &mut Simulation, nodes: &[NodeIndex], limit: Duration) {
    // What was written just now is on its way to the disk, and not yet a difference.
    sim.run(SECOND / 10);
    let took = sim.run_until(limit, |sim| are_one(sim, nodes));
    assert_eq!(sim.first_violation(), None::<&Violation>);
    took.expect("all are one in time");
}

fn are_one(sim: &Simulation, nodes: &[NodeIndex]) -> bool {
    knows_all(sim, nodes) && sim.has_converged()
}

/// How long news takes to the last of so many nodes by rounds alone, in intervals of a second: log2 n + ln n.
fn t_last(nodes: usize) -> Duration {
    let nodes = nodes as f64;
    Duration::from_secs_f64(nodes.log2() + nodes.ln())
}

/// Holds back what `from` sends to `to`, until so much later.
fn delay(sim: &mut Simulation, from: &[NodeIndex], to: &[NodeIndex], by: Duration) -> tidings_sim::RuleId {
    let links = Links::from_to(from.iter().copied(), to.iter().copied());
    let until = sim.now() + by;
    sim.network.add_rule(Rule { links, trouble: LinkFault::Wait { until } })
}

/// Lets a node say good-bye, and ends it.
fn leave(sim: &mut Simulation, place: NodeIndex) {
    sim.leave(place);
    sim.run_until(20 * SECOND, |sim| sim.core(place).has_left()).expect("it leaves");
    sim.crash(place);
}

/// What `viewer` was told of the node `name` since `from`.
fn told(sim: &Simulation, viewer: NodeIndex, name: &str, from: Duration) -> Vec<EventKind> {
    let since = |at: tidings_core::Moment| at.since(tidings_core::Moment::default()) > from;
    let events = sim.events(viewer).iter().filter(|(at, event)| since(*at) && event.node.as_str() == name);
    events.map(|(_, event)| event.kind.clone()).collect()
}

/// R08: back at once after leaving, by way of one that heard the departure and one that could not, and that answers late.
#[test]
fn r08_a_return_by_peers_that_know_different_things_is_a_new_life() {
    for (seed, disk) in
        [DiskAfterCrash::Kept, DiskAfterCrash::Lost, DiskAfterCrash::Kept, DiskAfterCrash::Lost]
            .into_iter()
            .enumerate()
    {
        let mut sim = checked(800 + seed as u64);
        let mut nodes = cluster(&mut sim, 5, &durable());
        let last = sim.start("returns", durable(), &nodes[..2]);
        nodes.push(last);
        settle(&mut sim, &nodes, MINUTE);
        let before = sim.core(last).generation();
        sim.network.partition(&nodes[1..2], &[nodes[0], nodes[2], nodes[3], nodes[4], last]);
        leave(&mut sim, last);
        let heard = |sim: &Simulation, at| standing(sim, at, last) == Some(MemberState::Departed);
        sim.run_until(10 * SECOND, |sim| heard(sim, nodes[0])).expect("one of its seeds hears of it");
        assert!(!heard(&sim, nodes[1]), "and the other one can't");
        sim.network.heal();
        let late = delay(&mut sim, &nodes[seed % 2..=seed % 2], &[last], 3 * SECOND);
        sim.restart(last, disk);
        sim.run(3 * SECOND);
        sim.network.remove_rule(late);
        settle(&mut sim, &nodes, MINUTE);
        sim.run(MINUTE);
        assert!(are_one(&sim, &nodes), "and it stays");
        assert!(sim.core(last).generation() > before);
    }
}

/// R09: all that a life said at its end comes when the next life is known: nobody takes that one for departed.
#[test]
fn r09_a_departure_that_comes_after_the_next_life_does_not_end_it() {
    for seed in 0..10 {
        let mut sim = checked(900 + seed);
        let nodes = cluster(&mut sim, 6, &durable());
        settle(&mut sim, &nodes, MINUTE);
        let last = nodes[5];
        let others = &nodes[..5];
        let late = delay(&mut sim, &[last], others, 20 * SECOND);
        leave(&mut sim, last);
        sim.network.remove_rule(late);
        sim.restart(last, if seed % 2 == 0 { DiskAfterCrash::Kept } else { DiskAfterCrash::Lost });
        let generation = sim.core(last).generation();
        let known = |sim: &Simulation| {
            others.iter().all(|&viewer| {
                let member = sim.member(viewer, last);
                member.is_some_and(|m| m.generation == generation && m.standing == MemberState::Live)
            })
        };
        sim.run_until(10 * SECOND, known).expect("the new life is known first");
        let since = sim.now();
        sim.run(MINUTE);
        assert_eq!(sim.first_violation(), None);
        for &viewer in others {
            assert_eq!(told(&sim, viewer, "node-5", since), [], "seed {seed}: the late departure is no news");
        }
        assert!(are_one(&sim, &nodes));
    }
}

/// R10: two owners of one name with the same key and with keys of their own, that ran apart: once they meet, one is left within
/// some rounds: the one that began first, since the other has just begun. Until then each may go above the other's generation once or
/// twice (G2), so that an observer sees a value change four times at most, and never again.
#[test]
fn r10_values_of_two_owners_of_one_name_come_to_rest() {
    let mut slowest = Duration::ZERO;
    for seed in 0..40 {
        let mut sim = Simulation::new(1_000 + seed);
        let nodes = cluster(&mut sim, 6, &config());
        sim.network.partition(&[NodeIndex(6)], &nodes);
        let twin = sim.start("node-3", config(), &[nodes[0]]);
        sim.run(10 * SECOND);
        for (owner, value) in [(nodes[3], "first"), (twin, "second")] {
            sim.set(owner, "same", value);
            sim.set(owner, value, "own");
        }
        sim.run(10 * SECOND);
        sim.network.heal();
        let since = sim.now();
        let conflict = |sim: &Simulation, place| sim.core(place).name_conflict().is_some();
        let met = |sim: &Simulation| conflict(sim, nodes[3]) || conflict(sim, twin);
        slowest = slowest.max(sim.run_until(20 * SECOND, met).expect("one of them gives way"));
        assert!(!(conflict(&sim, nodes[3]) && conflict(&sim, twin)), "and only one");
        assert!(conflict(&sim, twin), "seed {seed}: whoever has just begun gives way");
        let loser = twin;
        sim.crash(loser);
        sim.run(MINUTE);
        for &viewer in nodes.iter().filter(|&&node| node != nodes[3]) {
            let told = told(&sim, viewer, "node-3", since);
            let same = told
                .iter()
                .filter(|kind| matches!(kind, EventKind::Set { key, .. } if key.as_str() == "same"));
            assert!(same.count() <= 4, "seed {seed}: {told:?}");
            let own = ["first", "second"].map(|key| text(&sim, viewer, nodes[3], key).is_some());
            assert!(own[0] != own[1], "one owner's keys, and nothing of the other one");
        }
    }
    println!("one of two gave way after {:.1} intervals at most", slowest.as_secs_f64());
}

/// R10: two processes of one name that know of nobody, until a third one comes that knows both.
#[test]
fn r10_of_two_owners_that_a_newcomer_brings_together_the_elder_stays() {
    for seed in 0..200 {
        let mut sim = Simulation::new(1_200 + seed);
        let elder = sim.start("twin", config(), &[]);
        sim.run(10 * SECOND);
        let younger = sim.start("twin", config(), &[]);
        sim.run(SECOND / 3);
        sim.start("between", config(), &[elder, younger]);
        let conflict = |sim: &Simulation, place| sim.core(place).name_conflict().is_some();
        let met = |sim: &Simulation| conflict(sim, elder) || conflict(sim, younger);
        sim.run_until(20 * SECOND, met).expect("one of them gives way");
        assert!(!conflict(&sim, elder), "seed {seed}: the one that began first stays");
    }
}

/// R11: another name at a known address, and what the old one said there comes before the newcomer, or after it.
#[test]
fn r11_late_words_of_the_old_name_at_an_address_do_not_mix_the_two_up() {
    for seed in 0..10 {
        let mut sim = checked(1_100 + seed);
        let nodes = cluster(&mut sim, 5, &config());
        sim.set(nodes[3], "mine", "old");
        settle(&mut sim, &nodes, MINUTE);
        let place = nodes[3];
        let rest = [0, 1, 2, 4].map(|n| nodes[n]);
        let late = delay(&mut sim, &[place], &rest, if seed % 2 == 0 { Duration::ZERO } else { 6 * SECOND });
        sim.set(place, "mine", "older");
        sim.run(2 * SECOND);
        sim.crash(place);
        sim.network.remove_rule(late);
        sim.rename(place, "other");
        let old = NodeName::new("node-3").unwrap();
        let told_apart = |sim: &Simulation| {
            rest.iter().all(|&viewer| {
                let state = sim.core(viewer).state(&old, sim.moment());
                let gone = state.is_some_and(|state| state.member.standing == MemberState::Unreachable);
                gone && standing(sim, viewer, place) == Some(MemberState::Live)
            })
        };
        sim.run_until(2 * MINUTE, told_apart).expect("both are known for what they are");
        sim.run(2 * MINUTE);
        assert_eq!(sim.first_violation(), None);
        assert!(told_apart(&sim) && rest.iter().all(|&viewer| text(&sim, viewer, place, "mine").is_none()));
    }
}

/// R13: a node that lost its disk comes back, where it was or elsewhere: one member, in a new life, and none of its old keys.
#[test]
fn r13_a_wiped_node_is_the_same_member_in_a_new_life() {
    for (seed, elsewhere) in [false, true, false, true].into_iter().enumerate() {
        let mut sim = checked(1_300 + seed as u64);
        let mut nodes = cluster(&mut sim, 5, &durable());
        sim.set_many(nodes[4], &[("kept", "1"), ("again", "1")]);
        settle(&mut sim, &nodes, MINUTE);
        let before = sim.core(nodes[4]).generation();
        sim.crash(nodes[4]);
        sim.run(SECOND * u32::try_from(seed).unwrap());
        if elsewhere {
            nodes[4] = sim.start("node-4", durable(), &[nodes[0]]);
        } else {
            sim.restart(nodes[4], DiskAfterCrash::Lost);
        }
        sim.run_until(10 * SECOND, |sim| sim.core(nodes[4]).has_started()).expect("it begins");
        sim.set(nodes[4], "again", "2");
        settle(&mut sim, &nodes, MINUTE);
        for &viewer in &nodes {
            let members = sim.core(viewer).members(sim.moment());
            assert_eq!(members.len(), 5);
            assert!(sim.member(viewer, nodes[4]).unwrap().generation > before);
            assert_eq!(text(&sim, viewer, nodes[4], "kept"), None);
            assert_eq!(text(&sim, viewer, nodes[4], "again").as_deref(), Some("2"));
        }
    }
}

/// R35: what was answered to an earlier life comes to the next one: it asked for none of it.
#[test]
fn r35_answers_to_the_life_before_change_nothing_of_the_next() {
    for seed in 0..10 {
        let mut sim = checked(3_500 + seed);
        let mut nodes = cluster(&mut sim, 5, &durable());
        let late = delay(&mut sim, &nodes, &[NodeIndex(5)], 8 * SECOND);
        let last = sim.start("late", durable(), &nodes[..2]);
        nodes.push(last);
        sim.run(SECOND * u32::try_from(1 + seed % 5).unwrap());
        sim.crash(last);
        sim.network.remove_rule(late);
        sim.restart(last, if seed % 2 == 0 { DiskAfterCrash::Kept } else { DiskAfterCrash::Lost });
        let generation = sim.core(last).generation();
        settle(&mut sim, &nodes, MINUTE);
        sim.run(MINUTE);
        assert!(are_one(&sim, &nodes));
        assert_eq!(sim.core(last).generation(), generation, "no late answer moved it to another life");
        assert!(sim.core(last).name_conflict().is_none(), "nor made it give way to itself");
    }
}

/// R42: a newcomer crashes at every step of its start, and another node comes up at its address at once.
#[test]
fn r42_a_crash_at_any_step_of_a_start_does_not_hinder_the_successor() {
    let mut unknown = 0;
    let mut known = 0;
    for step in 0..250 {
        let mut sim = checked(4_200 + step);
        let mut nodes = sim.start_warm(5, &durable());
        let orphan = sim.start("orphan", durable(), &nodes[..2]);
        // Messages take one millisecond, and saving two.
        sim.run(Duration::from_micros(150 * step));
        sim.crash(orphan);
        sim.rename(orphan, "successor");
        nodes.push(orphan);
        settle(&mut sim, &nodes, 30 * SECOND);
        let old = NodeName::new("orphan").unwrap();
        let gone = |sim: &Simulation| {
            let states = nodes.iter().filter_map(|&viewer| sim.core(viewer).state(&old, sim.moment()));
            states.into_iter().all(|state| state.member.standing == MemberState::Unreachable)
        };
        sim.run_until(30 * SECOND, |sim| gone(sim) && knows_all(sim, &nodes))
            .expect("the orphan is given up");
        let is_known = sim.core(nodes[0]).state(&old, sim.moment()).is_some();
        *(if is_known { &mut known } else { &mut unknown }) += 1;
        assert_eq!(sim.first_violation(), None);
    }
    println!("nobody had heard of {unknown} orphans, and of {known} all had");
    assert!(unknown > 20 && known > 20);
}

/// A stale copy of the disk, with the clock as it was, or set back: the node goes on in a life above all that it had, with what
/// the copy has; what it wrote since is gone everywhere, and what others wrote is not touched. No version means two things: the
/// checker looks at each.
#[test]
fn a_stale_copy_of_a_disk_goes_on_above_what_was_told() {
    for (seed, skew) in [0, 0, -HOUR, -HOUR].into_iter().enumerate() {
        let mut sim = checked(5_000 + seed as u64);
        let nodes = cluster(&mut sim, 5, &durable());
        let last = nodes[4];
        for turn in 0..12 {
            sim.set(last, &format!("turn-{turn}"), "old");
            sim.set(nodes[0], "others", &turn.to_string());
            sim.run(SECOND);
        }
        settle(&mut sim, &nodes, MINUTE);
        let before = sim.core(last).generation();
        sim.crash(last);
        sim.run(SECOND * 10);
        sim.set_clock_skew(last, skew);
        sim.restart(last, DiskAfterCrash::Stale);
        sim.run_until(10 * SECOND, |sim| sim.core(last).has_started()).expect("it begins");
        sim.set(last, "turn-11", "new");
        settle(&mut sim, &nodes, MINUTE);
        assert!(sim.core(last).generation() > before);
        for &viewer in &nodes {
            assert_eq!(text(&sim, viewer, last, "turn-0").as_deref(), Some("old"));
            assert_eq!(text(&sim, viewer, last, "turn-10"), None, "the copy was made before");
            assert_eq!(text(&sim, viewer, last, "turn-11").as_deref(), Some("new"));
            assert_eq!(text(&sim, viewer, nodes[0], "others").as_deref(), Some("11"));
        }
    }
}

/// I2: a node begins a life with its clock ten years ahead, alone, so that nobody can refuse it and it saves that generation.
/// Its next life, with the right clock, is seen by all within twice the time that news takes; and nobody ever adopted a generation
/// beyond belief.
#[test]
fn i2_a_boot_ten_years_ahead_is_over_soon_after_the_clock_is_right() {
    let mut slowest = Duration::ZERO;
    for seed in 0..20 {
        let mut sim = checked(200 + seed);
        let nodes = cluster(&mut sim, 8, &durable());
        let last = nodes[7];
        let others = &nodes[..7];
        sim.set(last, "before", "1");
        settle(&mut sim, &nodes, MINUTE);
        let right = sim.core(last).generation();
        sim.crash(last);
        sim.network.partition(&[last], others);
        sim.set_clock_skew(last, 10 * YEAR);
        sim.restart(last, DiskAfterCrash::Kept);
        sim.run_until(10 * SECOND, |sim| sim.core(last).has_started()).expect("it begins, alone");
        assert!(sim.core(last).generation().0 > right.0 + YEAR.unsigned_abs());
        sim.set(last, "ahead", "1");
        sim.run(10 * SECOND);
        sim.crash(last);
        sim.network.heal();
        sim.set_clock_skew(last, 0);
        sim.restart(last, DiskAfterCrash::Kept);
        sim.run_until(5 * SECOND, |sim| sim.core(last).has_started()).expect("it begins");
        sim.set(last, "after", "1");
        let bound = Generation(right.0 + 2 * DAY.unsigned_abs());
        let is_seen = |sim: &Simulation| {
            let seen = |&viewer: &NodeIndex| {
                let believed = sim.member(viewer, last).unwrap().generation;
                assert!(believed < bound, "{believed} is adopted");
                let all = ["before", "ahead", "after"];
                all.iter().all(|key| text(sim, viewer, last, key).is_some())
                    && standing(sim, viewer, last) == Some(MemberState::Live)
            };
            others.iter().all(seen)
        };
        let took = sim.run_until(MINUTE, is_seen).expect("it is seen");
        assert_eq!(sim.first_violation(), None);
        slowest = slowest.max(took);
    }
    println!("seen by all {:.1} intervals after its start at most", slowest.as_secs_f64());
    assert!(slowest <= 2 * t_last(8), "{slowest:?}");
}

/// I3: four hundred days pass by the wall clocks, and all restart one after the other: nobody refuses anybody.
#[test]
fn i3_a_rolling_restart_after_four_hundred_days_rejects_nobody() {
    let mut sim = checked(300);
    let nodes = cluster(&mut sim, 9, &durable());
    for &node in &nodes {
        sim.set(node, "kept", "1");
    }
    settle(&mut sim, &nodes, MINUTE);
    for &node in &nodes {
        sim.set_clock_skew(node, 400 * DAY);
    }
    sim.run(10 * SECOND);
    for (turn, &node) in nodes.iter().enumerate() {
        let before = sim.core(node).generation();
        sim.crash(node);
        sim.run(SECOND * u32::try_from(turn % 4).unwrap());
        let disk = if turn % 3 == 2 { DiskAfterCrash::Lost } else { DiskAfterCrash::Kept };
        sim.restart(node, disk);
        settle(&mut sim, &nodes, 20 * SECOND);
        assert!(sim.core(node).generation() > before);
        assert_eq!(text(&sim, nodes[0], node, "kept").is_some(), disk == DiskAfterCrash::Kept);
    }
    assert_eq!(sim.counts().refusals, 0);
    for &node in &nodes {
        assert_eq!(sim.core(node).drop_counts().get("unbelievable"), None);
    }
}

/// All of `count` nodes restart within ten seconds, in random order, and without disks. How long after the last restart it took until
/// each saw each of the others live, in its present life.
fn restart_storm(count: usize, seed: u64) -> Duration {
    let mut sim = Simulation::new(seed);
    sim.network.latency = (SECOND / 1_000, SECOND / 50);
    sim.network.loss = PerMille(10);
    let nodes = sim.start_with_known_members(count, &Config { max_nodes: 2 * count, ..config() });
    let mut order = nodes.clone();
    Rng::new(seed).shuffle(&mut order);
    let pause = 10 * SECOND / u32::try_from(count).unwrap();
    for &node in &order {
        sim.crash(node);
        sim.restart(node, DiskAfterCrash::Lost);
        sim.run(pause);
    }
    let since = sim.now();
    let limit = 3 * t_last(count);
    while !(nodes.iter().all(|&viewer| live(&sim, viewer) == count) && sim.has_converged()) {
        assert!(sim.now() - since <= limit, "somebody is not seen by everybody after {limit:?}");
        sim.run(SECOND / 2);
    }
    let lives: Vec<_> =
        nodes.iter().map(|&node| (sim.name(node).id(), sim.core(node).generation())).collect();
    for &viewer in &nodes {
        let core = sim.core(viewer);
        for &(id, generation) in &lives {
            assert_eq!(core.heartbeat_state(id).map(|head| head.generation), Some(generation));
        }
    }
    sim.now() - since
}

/// I4: see below; three hundred of them.
#[test]
fn i4_three_hundred_nodes_that_restart_at_once_all_see_each_other() {
    let took = restart_storm(300, 400);
    println!("each saw each {:.1} intervals after the last restart", took.as_secs_f64());
}

/// I4: 4,500 nodes restart within ten seconds in random order. Each sees each 5 intervals after the last restart, where
/// 3 `t_last` are 61. That takes seventeen minutes of processor time and eleven gigabytes; both grow with the square of the nodes.
#[test]
#[ignore = "it takes a quarter of an hour and eleven gigabytes"]
fn i4_four_thousand_five_hundred_nodes_that_restart_at_once_all_see_each_other() {
    let took = restart_storm(4_500, 450);
    println!("each saw each {:.1} intervals after the last restart", took.as_secs_f64());
}
