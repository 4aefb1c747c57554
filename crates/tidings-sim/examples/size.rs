//! How large a cluster may be: `size [NODES]...`, by default 1000 2000 4000. Prints a line for each size.
//!
//! A message takes between 0.1 and 1 ms. Nodes know each other from the start, and each has one key. Processor times
//! are those of the protocol in the simulator, without system calls.

use std::time::Duration;

use cpu_time::ThreadTime;
use tidings_core::{Config, EventKind, Gossiper, MemberState};
use tidings_sim::{NodeIndex, Simulation};

const SECOND: Duration = Duration::from_secs(1);

fn main() {
    let given: Vec<usize> =
        std::env::args().skip(1).map(|arg| arg.parse().expect("NODES is a number")).collect();
    let sizes = if given.is_empty() { vec![1_000, 2_000, 4_000] } else { given };
    println!(
        "  nodes | at rest, a node and second: bytes, processor time | a write, ms | a crash, s | \
         a tenth killed: first and last know all, s, messages, processor time, false verdicts"
    );
    sizes.into_iter().for_each(measure);
}

fn measure(nodes: usize) {
    const REST: u32 = 30;
    let mut sim = Simulation::new(nodes as u64);
    sim.network.latency = (SECOND / 10_000, SECOND / 1_000);
    let places = sim.start_with_known_members(nodes, &Config::new("size"));
    sim.run(20 * SECOND);

    let before = sim.counts();
    let start = ThreadTime::now();
    sim.run(REST * SECOND);
    let each = |amount: f64| amount / nodes as f64 / f64::from(REST);
    let bytes = each((sim.counts() - before).bytes as f64);
    let rest = each(start.elapsed().as_secs_f64() * 1e6);

    let writer = places[nodes / 3];
    let owner = sim.name(writer).clone();
    sim.set(writer, "key", "value");
    let write = last(&mut sim, &places, |core| core.value(&owner, "key").is_some());

    let (gone, left) = places.split_at(1);
    sim.crash(gone[0]);
    let crash = last(&mut sim, left, |core| unreachable(core) == 1);

    let (gone, left) = left.split_at(nodes / 10);
    gone.iter().for_each(|&place| sim.crash(place));
    let before = sim.counts().messages();
    let start = ThreadTime::now();
    let times = sim.run_until_each(left, 120 * SECOND, |core| unreachable(core) == gone.len() + 1);
    let ends = times.first().zip(times.last()).filter(|_| times.len() == left.len());
    let ends = ends.map_or_else(
        || format!("{} of {} know all after two minutes", times.len(), left.len()),
        |(first, last)| format!("{:.1} {:.1}", first.as_secs_f64(), last.as_secs_f64()),
    );
    let sent = (sim.counts().messages() - before) as f64 / left.len() as f64;
    let work = start.elapsed().as_secs_f64() * 1e3 / left.len() as f64;
    let wrong: usize = left.iter().map(|&place| false_verdicts(&sim, place, left)).sum();
    println!(
        "{nodes:>7} | {bytes:.0} B {rest:.0} µs | {write:.3} | {crash:.1} | {ends}, {sent:.0}, {work:.0} ms, {wrong}"
    );
}

/// After how many seconds the last of `places` is `done`.
fn last(sim: &mut Simulation, places: &[NodeIndex], done: impl Fn(&Gossiper) -> bool) -> f64 {
    let times = sim.run_until_each(places, 60 * SECOND, done);
    assert_eq!(times.len(), places.len(), "all are done within a minute");
    times.last().map_or(0.0, Duration::as_secs_f64)
}

fn unreachable(core: &Gossiper) -> usize {
    core.member_counts()
        .into_iter()
        .find(|(state, _)| *state == MemberState::Unreachable)
        .map_or(0, |(_, count)| count)
}

/// How often the node at `place` took one of those that run for unreachable.
fn false_verdicts(sim: &Simulation, place: NodeIndex, running: &[NodeIndex]) -> usize {
    let is_verdict = |kind: &EventKind| matches!(kind, EventKind::Unreachable { .. });
    let verdicts = sim.events(place).iter().filter(|(_, event)| is_verdict(&event.kind));
    verdicts.filter(|(_, event)| running.iter().any(|&other| *sim.name(other) == event.node)).count()
}
