//! How soon the others know that a third of all nodes crashed, on hosts with little to spare: `third [NODES]`, by default
//! 2000.
//!
//! Fifty nodes share a processor. Together they have four times what they need at rest.

use std::time::Duration;

use tidings_core::{Config, EventKind, MemberState};
use tidings_sim::{Host, NodeIndex, Simulation};

const SECOND: Duration = Duration::from_secs(1);
const ON_A_HOST: usize = 50;

fn main() {
    let nodes = std::env::args().nth(1).map_or(2_000, |arg| arg.parse().expect("NODES is a number"));
    let mut sim = Simulation::new(nodes as u64);
    sim.network.latency = (SECOND / 10_000, SECOND / 1_000);
    let places = sim.start_with_known_members(nodes, &Config::new("third"));
    let mut hosts = Vec::new();
    for group in places.chunks(ON_A_HOST) {
        let host = sim.add_host(Host { processors: 1, ..Host::default() });
        sim.set_cpu_share(host, 4.0 * Host::IDLE_CPU_PER_INTERVAL.as_secs_f64() * group.len() as f64);
        sim.assign_to_host(host, group);
        hosts.push(host);
    }
    sim.run(10 * SECOND);

    let (gone, left): (Vec<NodeIndex>, Vec<NodeIndex>) =
        places.iter().partition(|place| place.0 * 7_919 % 1_000 < 333);
    gone.iter().for_each(|&place| sim.crash(place));
    let messages = sim.counts().messages();
    let worked = |sim: &Simulation| hosts.iter().map(|&host| sim.cpu_time_used(host)).sum::<Duration>();
    let before = worked(&sim);
    for seconds in 1..=120 {
        sim.run(SECOND);
        let known: Vec<_> = left.iter().map(|&place| unreachable(&sim, place)).collect();
        let all = known.iter().filter(|known| **known >= gone.len()).count();
        if seconds % 5 == 0 || all == left.len() {
            let share = 100.0 * known.iter().sum::<usize>() as f64 / (gone.len() * left.len()) as f64;
            let sent = (sim.counts().messages() - messages) / left.len() as u64;
            let work = (worked(&sim) - before).as_secs_f64() * 1e3 / left.len() as f64;
            println!(
                "{seconds:>4} s: {all} of {} know all {}, {share:.2} % is known; {sent} messages and {work:.0} ms each",
                left.len(),
                gone.len()
            );
        }
        if all == left.len() {
            break;
        }
    }
    let wrong = left.iter().map(|&place| false_verdicts(&sim, place, &left)).sum::<usize>();
    println!("running nodes that were marked as unreachable: {wrong}");
}

/// How many nodes are unreachable for the one at `place`.
fn unreachable(sim: &Simulation, place: NodeIndex) -> usize {
    let counts = sim.core(place).member_counts();
    counts.into_iter().find(|(state, _)| *state == MemberState::Unreachable).map_or(0, |(_, count)| count)
}

/// How often the node at `place` marked one of `left` as unreachable.
fn false_verdicts(sim: &Simulation, place: NodeIndex, left: &[NodeIndex]) -> usize {
    let verdicts =
        sim.events(place).iter().filter(|(_, event)| matches!(event.kind, EventKind::Unreachable { .. }));
    verdicts.filter(|(_, event)| left.iter().any(|&other| *sim.name(other) == event.node)).count()
}
