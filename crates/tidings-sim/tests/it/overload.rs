//! Nodes that share processors: what they do where there is too little of these, and when many of them die at once.

use tidings_core::{Config, EventKind, Gossiper, MemberState};
use tidings_sim::{Host, HostId, NodeIndex, Simulation};

use crate::{SECOND, config, knows_all, standing};

/// Puts all nodes on one host, which has `times` what they need at rest.
fn crowd(sim: &mut Simulation, places: &[NodeIndex], times: f64) -> HostId {
    let host = sim.add_host(Host { processors: 1, ..Host::default() });
    let at_rest = Host::IDLE_CPU_PER_INTERVAL.as_secs_f64() * f64::from(u32::try_from(places.len()).unwrap());
    sim.set_cpu_share(host, times * at_rest);
    sim.assign_to_host(host, places);
    host
}

/// Whoever starts many nodes on one machine has them at rest soon, and nobody is taken for dead on the way.
#[test]
fn nodes_that_start_together_on_one_host_come_to_rest() {
    let mut sim = Simulation::new(11);
    let mut places = Vec::new();
    for number in 0..200 {
        let seeds: Vec<_> = places.first().copied().into_iter().collect();
        places.push(sim.start(&format!("n{number}"), config(), &seeds));
    }
    crowd(&mut sim, &places, 5.0);
    let all_live =
        |sim: &Simulation| places.iter().all(|&place| sim.core(place).member_counts()[0].1 == places.len());
    let mut waited = 0;
    while !all_live(&sim) {
        waited += 1;
        assert!(waited <= 15, "they know each other within fifteen seconds");
        sim.run(SECOND);
    }
    sim.run(5 * SECOND);
    let before = sim.counts().messages();
    sim.run(10 * SECOND);
    let sent = sim.counts().messages() - before;
    assert!(sent <= 3 * 10 * places.len() as u64, "at rest, a round takes two messages or three: {sent}");
    let given_up = |place: &&NodeIndex| {
        sim.events(**place).iter().any(|(_, event)| matches!(event.kind, EventKind::Unreachable { .. }))
    };
    assert_eq!(places.iter().find(given_up), None);
}

/// Nodes that join at once tell of each other in few and short messages.
#[test]
fn many_that_join_at_once_send_little() {
    let mut sim = Simulation::new(14);
    sim.network.latency = (SECOND / 2_000, SECOND * 3 / 2_000);
    let start = |number: usize| sim.start(&format!("n{number}"), config(), &[NodeIndex(0)][..number.min(1)]);
    let places: Vec<_> = (0..128).map(start).collect();
    let took = sim.run_until(10 * SECOND, |sim| knows_all(sim, &places)).expect("they know each other");
    let counts = sim.counts();
    let bytes = (counts.bytes + counts.stream_bytes) / 128;
    let messages = counts.messages() / 128;
    println!("{took:?}, {bytes} bytes and {messages} messages each");
    assert!(bytes <= 11_500, "{bytes} bytes each");
    assert!(messages <= 40, "{messages} messages each");
}

/// A third of all nodes crash, on hosts with little to spare. The others find out soon, at a low cost, and take no running node
/// for dead.
#[test]
fn all_learn_that_a_third_crashed_on_busy_hosts() {
    let mut sim = Simulation::new(200);
    sim.network.latency = (SECOND / 10_000, SECOND / 1_000);
    let places = sim.start_with_known_members(200, &config());
    for group in places.chunks(50) {
        crowd(&mut sim, group, 2.5);
    }
    sim.run(10 * SECOND);
    let (dead, left): (Vec<NodeIndex>, Vec<NodeIndex>) = places.iter().partition(|place| place.0 % 3 == 0);
    dead.iter().for_each(|&place| sim.crash(place));
    let before = sim.counts().messages();
    let unreachable = |sim: &Simulation, place| sim.core(place).member_counts()[1].1;
    let took =
        sim.run_until(25 * SECOND, |sim| left.iter().all(|&place| unreachable(sim, place) == dead.len()));
    let sent = (sim.counts().messages() - before) / left.len() as u64;
    assert!(took.is_some() && sent <= 450, "{took:?}, {sent} messages each");
    let is_gone = |place: &&NodeIndex| {
        dead.iter()
            .any(|&gone| sim.core(**place).member_state(sim.id(gone)) != Some(MemberState::Unreachable))
    };
    assert_eq!(left.iter().find(is_gone), None, "they are the right ones");
}

/// A node that does not get its turn in time knows that, and no longer once it does.
#[test]
fn who_is_overloaded_knows_it() {
    let mut sim = Simulation::new(13);
    let places = sim.start_with_known_members(20, &config());
    let host = crowd(&mut sim, &places, 20.0);
    sim.run(10 * SECOND);
    let late = |sim: &Simulation| places.iter().filter(|&&place| sim.core(place).late_rounds() >= 3).count();
    assert_eq!(late(&sim), 0);
    sim.set_cpu_share(host, 0.000_5);
    sim.run(20 * SECOND);
    assert!(late(&sim) > 10, "{}", late(&sim));
    sim.set_cpu_share(host, 1.0);
    sim.run(5 * SECOND);
    assert_eq!(late(&sim), 0);
}

/// A third of a cluster dies at once. The others know it soon, take nobody else for dead, and do not try everybody.
#[test]
fn the_death_of_a_third_costs_the_others_little() {
    let mut sim = Simulation::new(12);
    sim.network.latency = (SECOND / 5_000, SECOND / 500);
    let places = sim.start_with_known_members(300, &Config { ..config() });
    crowd(&mut sim, &places, 20.0);
    sim.run(10 * SECOND);
    let (dead, left): (Vec<_>, Vec<_>) = places.iter().partition(|place| place.0 % 3 == 0);
    dead.iter().for_each(|&place| sim.crash(place));
    let before = sim.counts().messages();
    sim.run(12 * SECOND);
    let sent = (sim.counts().messages() - before) / left.len() as u64;
    let pairs = left.iter().flat_map(|&by| dead.iter().map(move |&of| (by, of)));
    let known = pairs.filter(|&(by, of)| standing(&sim, by, of) == Some(MemberState::Unreachable)).count();
    let is_wrong = |&(by, of): &(NodeIndex, NodeIndex)| standing(&sim, by, of) != Some(MemberState::Live);
    let others = left.iter().flat_map(|&by| left.iter().map(move |&of| (by, of)));
    assert_eq!(others.filter(|(by, of)| by != of).find(is_wrong), None);
    println!("{sent} messages each, {known} of {} known", dead.len() * left.len());
    assert!(100 * known >= 98 * dead.len() * left.len(), "{known} verdicts of {}", dead.len() * left.len());
    assert!(sent <= 1_500, "{sent} messages for each that is left");
}

/// Reports and evidence get lost where processors have little to spare. In the end, all know of each death all the same.
#[test]
fn all_know_who_died_where_there_is_little_to_spare() {
    let mut sim = Simulation::new(156);
    let places = sim.start_with_known_members(150, &config());
    for places in places.chunks(50) {
        crowd(&mut sim, places, 4.0);
    }
    sim.run(10 * SECOND);
    let (dead, left): (Vec<_>, Vec<_>) = places.iter().partition(|place| place.0 % 3 == 0);
    dead.iter().for_each(|&place| sim.crash(place));
    let knows = |core: &Gossiper| core.member_counts()[1].1 == dead.len();
    let times = sim.run_until_each(&left, 45 * SECOND, knows);
    assert_eq!(times.len(), left.len(), "nodes that know all deaths");
}
