//! Bad weather: what ordinary operations and ordinary networks do to membership, and what nodes believe of each other meanwhile.

use std::time::Duration;

use tidings_core::{Config, EventKind, Gossiper, MemberState, Moment};
use tidings_sim::{
    DiskAfterCrash, LinkFault, Links, NodeIndex, PausedDelivery, PerMille, Rule, RuleId, Simulation,
};

use crate::{SECOND, config, standing};

/// A cluster on a local network that has known itself for a while.
fn lan(seed: u64, nodes: usize, config: &Config) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(seed);
    sim.network.latency = (SECOND / 2_000, SECOND * 3 / 2_000);
    let places = sim.start_with_known_members(nodes, config);
    sim.run(30 * config.interval + config.interval * u32::try_from(seed % 10).unwrap() / 10);
    (sim, places)
}

/// Lets nodes leave, and their processes end when they have.
fn leave(sim: &mut Simulation, places: &[NodeIndex]) {
    places.iter().for_each(|&place| sim.leave(place));
    for _ in 0..600 {
        sim.run(SECOND / 100);
        let ended = |place: &&NodeIndex| sim.is_up(**place) && sim.core(**place).has_left();
        let ended: Vec<_> = places.iter().filter(ended).copied().collect();
        ended.into_iter().for_each(|place| sim.crash(place));
    }
    assert!(places.iter().all(|&place| !sim.is_up(place)), "all have left within six seconds");
}

/// How often one of `by` came to believe that one of `of` is gone, or is back, since `since`.
fn changes(sim: &Simulation, by: &[NodeIndex], of: &[NodeIndex], since: Moment) -> Vec<usize> {
    let count = |by: NodeIndex, of: NodeIndex| {
        let is_change = |kind: &EventKind| matches!(kind, EventKind::Live | EventKind::Unreachable { .. });
        let events = sim.events(by).iter().filter(|(at, _)| *at > since);
        events.filter(|(_, event)| event.node == *sim.name(of) && is_change(&event.kind)).count()
    };
    let pairs = by.iter().flat_map(|&by| of.iter().map(move |&of| (by, of)));
    pairs.filter(|(by, of)| by != of).map(|(by, of)| count(by, of)).collect()
}

fn all_take_for(sim: &Simulation, by: &[NodeIndex], of: &[NodeIndex], wanted: MemberState) -> bool {
    by.iter().all(|&by| of.iter().all(|&of| by == of || standing(sim, by, of) == Some(wanted)))
}

/// When `holds` holds, to a fortieth of a second, if it does within `limit`: looking at all after each event would take long.
fn when(sim: &mut Simulation, limit: Duration, holds: impl Fn(&Simulation) -> bool) -> Option<Duration> {
    let begin = sim.now();
    while sim.now() < begin + limit {
        if holds(sim) {
            return Some(sim.now() - begin);
        }
        sim.run(SECOND / 40);
    }
    None
}

fn cut(sim: &mut Simulation, from: &[NodeIndex], to: &[NodeIndex]) -> RuleId {
    let links = Links::from_to(from.iter().copied(), to.iter().copied());
    sim.network.add_rule(Rule { links, trouble: LinkFault::Cut })
}

#[test]
fn whoever_leaves_with_others_is_departed_for_all_who_stay() {
    for (nodes, leavers, loss) in [(8, 5, 0), (10, 9, 0), (10, 9, 250), (40, 39, 250)] {
        for seed in 0..10 {
            let (mut sim, places) = lan(seed, nodes, &config());
            sim.network.loss = PerMille(loss);
            sim.run(10 * SECOND);
            leave(&mut sim, &places[..leavers]);
            let stay = &places[leavers..];
            let known = |sim: &Simulation| all_take_for(sim, stay, &places[..leavers], MemberState::Departed);
            when(&mut sim, 20 * SECOND, known)
                .unwrap_or_else(|| panic!("{leavers} of {nodes}, loss {loss}, seed {seed}"));
        }
    }
}

#[test]
fn one_of_two_that_comes_back_and_leaves_at_once_is_departed() {
    for seed in 0..10 {
        let (mut sim, places) = lan(seed, 2, &config());
        leave(&mut sim, &places[1..]);
        sim.restart(places[1], DiskAfterCrash::Kept);
        sim.run(SECOND / 2);
        leave(&mut sim, &places[1..]);
        sim.run(5 * SECOND);
        assert_eq!(standing(&sim, places[0], places[1]), Some(MemberState::Departed), "seed {seed}");
    }
}

/// A machine is frozen for a minute before anybody heard that its node leaves.
#[test]
fn whoever_sleeps_while_it_leaves_is_departed() {
    for seed in 0..10 {
        let (mut sim, places) = lan(seed, 5, &config());
        let link = cut(&mut sim, &places[4..], &places[..4]);
        sim.leave(places[4]);
        sim.run(SECOND / 10);
        sim.pause(places[4], PausedDelivery::AreLost);
        sim.network.remove_rule(link);
        sim.run(60 * SECOND);
        sim.resume(places[4]);
        let is_over = |sim: &Simulation| sim.core(places[4]).has_left();
        sim.run_until(3 * SECOND, is_over).expect("it leaves soon after it wakes up");
        assert!(sim.core(places[4]).is_departure_confirmed(), "seed {seed}");
        sim.crash(places[4]);
        sim.run(5 * SECOND);
        assert!(all_take_for(&sim, &places[..4], &places[4..], MemberState::Departed), "seed {seed}");
    }
}

#[test]
fn those_who_are_left_know_it_soon_whatever_share_crashes() {
    for (nodes, dead, seeds) in [(6, 3, 6), (3, 2, 6), (13, 10, 6), (43, 40, 4), (100, 50, 2)] {
        for seed in 0..seeds {
            let (mut sim, places) = lan(seed, nodes, &config());
            let since = sim.moment();
            places[..dead].iter().for_each(|&place| sim.crash(place));
            let known = |sim: &Simulation| {
                all_take_for(sim, &places[dead..], &places[..dead], MemberState::Unreachable)
            };
            let took = when(&mut sim, 40 * SECOND, known).expect("they know it at last");
            println!("{dead} of {nodes}, seed {seed}: {took:?}");
            // Where many are dead, nodes do little about each, and the last few verdicts take longer.
            let limit = if dead >= 16 { 30 } else { 12 };
            assert!(took <= limit * SECOND, "{dead} of {nodes}, seed {seed}: {took:?}");
            sim.run(60 * SECOND);
            let most = changes(&sim, &places[dead..], &places[..dead], since).into_iter().max();
            assert_eq!(most, Some(1), "{dead} of {nodes}, seed {seed}: nobody is back from the dead");
        }
    }
}

#[test]
fn pairs_that_are_parted_give_each_other_up_within_twelve_intervals() {
    for seed in 0..10 {
        let (mut sim, places) = lan(seed, 4, &config());
        sim.network.partition(&places[..2], &places[2..]);
        sim.run(12 * SECOND);
        let (one, other) = places.split_at(2);
        assert!(all_take_for(&sim, one, other, MemberState::Unreachable), "seed {seed}");
        assert!(all_take_for(&sim, other, one, MemberState::Unreachable), "seed {seed}");
        assert!(
            all_take_for(&sim, one, one, MemberState::Live)
                && all_take_for(&sim, other, other, MemberState::Live)
        );
    }
}

/// Who hears nobody says so after three intervals, decides nothing for eight, and takes all for unreachable after ten.
#[test]
fn a_node_whose_own_network_is_gone_says_so_and_waits() {
    for (seed, nodes) in [(0, 3), (1, 5), (2, 12), (3, 40)] {
        let (mut sim, places) = lan(seed, nodes, &config());
        let alone = &places[..1];
        let others = &places[1..];
        let since = sim.moment();
        sim.network.partition(alone, others);
        sim.run(SECOND * 31 / 10);
        let silence = sim.core(places[0]).unresponsive_nodes(sim.moment());
        assert!(silence.is_alone && silence.nodes.len() == others.len(), "{nodes} nodes: {silence:?}");
        sim.run(SECOND * 49 / 10);
        assert_eq!(changes(&sim, alone, others, since).into_iter().max(), Some(0), "{nodes} nodes");
        sim.network.heal();
        sim.run(30 * SECOND);
        assert_eq!(changes(&sim, alone, others, since).into_iter().max(), Some(0), "{nodes} nodes");
        assert!(sim.core(places[0]).unresponsive_nodes(sim.moment()).nodes.is_empty());
        sim.network.partition(alone, others);
        sim.run(12 * SECOND);
        assert!(all_take_for(&sim, alone, others, MemberState::Unreachable), "{nodes} nodes");
    }
}

/// Ten of twelve crash: the two that are left name them after three intervals, and one that is alone among the dead does.
#[test]
fn whoever_does_not_answer_is_named_before_it_is_given_up() {
    let mut times = Vec::new();
    for seed in 0..40 {
        let (mut sim, places) = lan(seed, 12, &config());
        places[..10].iter().for_each(|&place| sim.crash(place));
        let named = |sim: &Simulation| {
            let named = |core: &Gossiper| {
                core.unresponsive_nodes(sim.moment()).nodes.len() + core.member_counts()[1].1
            };
            places[10..].iter().all(|&viewer| named(sim.core(viewer)) == 10)
        };
        times.push(when(&mut sim, 12 * SECOND, named).expect("they are named"));
    }
    times.sort_unstable();
    println!("median {:?}, worst {:?}", times[20], times[39]);
    assert!(times[20] <= SECOND * 31 / 10 && times[39] <= 5 * SECOND, "{times:?}");
}

/// Whoever was said not to answer, or was given up, is never said to answer again, though it stalled once shortly before.
#[test]
fn the_dead_never_answer_again() {
    for (seed, nodes) in (0..60).zip([2, 3, 3, 5, 8, 12].into_iter().cycle()) {
        let mut sim = Simulation::new(seed);
        let places = sim.start_warm(nodes, &config());
        sim.run(5 * SECOND + SECOND * u32::try_from(seed % 7).unwrap() / 7);
        sim.pause(places[1], PausedDelivery::Wait);
        sim.run(4 * SECOND);
        sim.resume(places[1]);
        sim.run(3 * SECOND);
        let viewer = places[0];
        let dead = &places[1..];
        let since = sim.now();
        dead.iter().for_each(|&place| sim.crash(place));
        let answers = |sim: &Simulation, place: NodeIndex| {
            let silent = sim.core(viewer).unresponsive_nodes(sim.moment()).nodes;
            standing(sim, viewer, place) == Some(MemberState::Live) && !silent.contains(sim.name(place))
        };
        let mut named = vec![None; dead.len()];
        for _ in 0..80 * 20 {
            sim.run(SECOND / 20);
            for (named, &place) in named.iter_mut().zip(dead) {
                let does_answer = answers(&sim, place);
                assert!(
                    !does_answer || named.is_none(),
                    "{nodes} nodes, seed {seed}: {place:?} was named at {named:?}, and not at {:?}",
                    sim.now()
                );
                *named = named.or((!does_answer).then(|| sim.now()));
            }
        }
        let is_soon = |named: &Option<Duration>| named.is_some_and(|at| at <= since + 12 * SECOND);
        assert!(named.iter().all(is_soon), "{nodes} nodes, seed {seed}: {named:?}, since {since:?}");
    }
}

/// Nobody who runs is said not to answer, in an hour in which a quarter of all messages is lost.
#[test]
fn whoever_runs_answers_also_where_a_quarter_is_lost() {
    for (seed, nodes, minutes) in [(0, 2, 60), (1, 3, 60), (2, 12, 60), (3, 40, 20), (4, 300, 2)] {
        let (mut sim, places) = lan(seed, nodes, &config());
        sim.network.loss = PerMille(250);
        sim.run(30 * SECOND);
        for _ in 0..60 * minutes {
            sim.run(SECOND);
            let silent = |&place: &NodeIndex| sim.core(place).unresponsive_nodes(sim.moment()).nodes;
            let silent: Vec<_> = places.iter().flat_map(silent).collect();
            assert!(silent.is_empty(), "{silent:?}: {nodes} nodes, at {:?}", sim.now());
        }
    }
}

/// Five of a hundred send nothing, or hear nothing, for twenty seconds out of every forty. They may give others up, and be given up.
#[test]
fn links_that_come_and_go_one_way_convict_no_bystander() {
    for is_deaf in [true, false] {
        let (mut sim, places) = lan(4, 100, &config());
        let (ill, well) = places.split_at(5);
        let since = sim.moment();
        for _ in 0..3 {
            let rule = if is_deaf { cut(&mut sim, well, ill) } else { cut(&mut sim, ill, well) };
            sim.run(20 * SECOND);
            sim.network.remove_rule(rule);
            sim.run(20 * SECOND);
        }
        assert_eq!(changes(&sim, well, well, since).into_iter().max(), Some(0), "deaf: {is_deaf}");
        let flaps = changes(&sim, well, ill, since).into_iter().max();
        assert!(flaps <= Some(2), "deaf: {is_deaf}: {flaps:?} changes of a state");
    }
}

/// What those say who were cut off is about their own links. Soon all take each other for live again.
#[test]
fn the_end_of_a_cut_convicts_nobody() {
    for (seed, seconds) in [(0, 3), (1, 6), (2, 10), (3, 20), (4, 60), (54, 60)] {
        let (mut sim, places) = lan(seed, 100, &config());
        let (few, many) = places.split_at(5);
        let since = sim.moment();
        sim.network.partition(few, many);
        sim.run(seconds * SECOND);
        sim.network.heal();
        when(&mut sim, 10 * SECOND, |sim| all_take_for(sim, &places, &places, MemberState::Live))
            .unwrap_or_else(|| panic!("not all are live ten seconds after a cut of {seconds} s"));
        sim.run(50 * SECOND);
        assert_eq!(changes(&sim, many, many, since).into_iter().max(), Some(0), "{seconds} s");
        assert_eq!(changes(&sim, few, few, since).into_iter().max(), Some(0), "{seconds} s");
        assert!(all_take_for(&sim, &places, &places, MemberState::Live), "{seconds} s");
    }
}

/// Once a cut has healed, nobody is told to mend the links between its sides.
#[test]
fn the_end_of_a_cut_leaves_no_advice_behind() {
    let (mut sim, places) = lan(3, 60, &config());
    let (one, other) = places.split_at(30);
    sim.network.partition(one, other);
    sim.run(60 * SECOND);
    sim.network.heal();
    sim.run_until(60 * SECOND, |sim| all_take_for(sim, &places, &places, MemberState::Live))
        .expect("all are back");
    for _ in 0..60 {
        let told = places.iter().map(|&place| sim.core(place).unresponsive_nodes(sim.moment()).one_way.len());
        assert_eq!(told.sum::<usize>(), 0, "at {:?}", sim.now());
        sim.run(SECOND);
    }
}

#[test]
fn loss_that_begins_suddenly_convicts_nobody() {
    for loss in [250, 400, 500] {
        let (mut sim, places) = lan(6, 100, &config());
        sim.run(600 * SECOND);
        let since = sim.moment();
        sim.network.loss = PerMille(loss);
        sim.run(60 * SECOND);
        assert_eq!(changes(&sim, &places, &places, since).into_iter().max(), Some(0), "loss {loss}");
    }
}

/// Where an answer takes longer than half an interval, nobody is accused once the way is known, and a crash is still seen.
#[test]
fn long_links_are_waited_for() {
    let interval = Duration::from_millis(200);
    for (seed, one_way) in [(0, 50), (1, 60), (2, 90)] {
        let config = Config { interval, ..config() };
        let mut sim = Simulation::new(seed);
        sim.network.latency = (Duration::from_millis(one_way), Duration::from_millis(one_way + 10));
        let places = sim.start_with_known_members(8, &config);
        sim.run(60 * interval);
        let since = sim.moment();
        for _ in 0..300 {
            sim.run(interval);
            let accused = places
                .iter()
                .map(|&place| sim.core(place).bookkeeping_stats(sim.moment()).accused)
                .sum::<usize>();
            assert_eq!(accused, 0, "{one_way} ms one way, at {:?}", sim.now());
        }
        assert_eq!(changes(&sim, &places, &places, since).into_iter().max(), Some(0));
        sim.crash(places[0]);
        sim.run(12 * interval);
        assert!(
            all_take_for(&sim, &places[1..], &places[..1], MemberState::Unreachable),
            "{one_way} ms one way"
        );
    }
}

/// Cuts of up to thirty intervals that come and go change what is believed of a node twice at most, and a return takes no longer
/// than it does otherwise.
#[test]
fn flapping_is_damped() {
    for (seed, spans) in [(12, 12), (20, 15), (30, 30)].into_iter().enumerate() {
        let (mut sim, places) = lan(seed as u64, 20, &config());
        let (flapping, others) = places.split_at(1);
        let since = sim.moment();
        for _ in 0..6 {
            sim.network.partition(flapping, others);
            sim.run(spans.0 * SECOND);
            sim.network.heal();
            sim.run(spans.1 * SECOND);
            assert!(all_take_for(&sim, others, flapping, MemberState::Live), "{spans:?}: it is back");
        }
        let most = changes(&sim, others, flapping, since).into_iter().max();
        assert!(most <= Some(2), "{spans:?}: {most:?} changes");
    }
}

/// Twenty rounds a second: a crash is seen within half a second.
#[test]
fn short_intervals_see_a_crash_within_half_a_second() {
    let interval = Duration::from_millis(50);
    for nodes in [2, 5, 30] {
        let mut times = Vec::new();
        for seed in 0..15 {
            let (mut sim, places) = lan(seed, nodes, &Config { interval, ..config() });
            sim.crash(places[0]);
            let known =
                |sim: &Simulation| all_take_for(sim, &places[1..], &places[..1], MemberState::Unreachable);
            times.push(when(&mut sim, 5 * SECOND, known).expect("it is seen"));
        }
        times.sort_unstable();
        println!("{nodes} nodes: median {:?}, worst {:?}", times[7], times[14]);
        assert!(times[7] <= SECOND / 2, "{nodes} nodes: {times:?}");
    }
}

/// A machine that slept knows that time has passed: what was to end meanwhile has ended, and nobody is convicted for it.
#[test]
fn what_was_to_end_while_a_machine_slept_has_ended() {
    let (mut sim, places) = lan(9, 5, &config());
    let lease = tidings_core::Lifetime::ttl(20 * SECOND);
    sim.set_for(places[0], "lease", "held", lease);
    sim.run(3 * SECOND);
    let since = sim.moment();
    sim.pause(places[0], PausedDelivery::AreLost);
    sim.run(3_600 * SECOND);
    sim.network.partition(&places[..1], &places[1..]);
    sim.resume(places[0]);
    assert!(sim.value(places[0], places[0], "lease").is_none(), "its own lease is over");
    sim.run(SECOND);
    assert_eq!(changes(&sim, &places[..1], &places[1..], since).into_iter().max(), Some(0));
}
