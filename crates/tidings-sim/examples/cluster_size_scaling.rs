//! Measures how idle cost, write latency and crash detection grow with the size of the cluster.
//!
//! Usage: `cluster_size_scaling [NODES]...`, by default `1000 2000 4000`. Prints one line per size.
//!
//! The one-way latency is 0.1 to 1 ms. Nodes know each other from the start, and each has one key. CPU times
//! cover the protocol in the simulator, without system calls.

use std::time::Duration;

use cpu_time::ThreadTime;
use tidings_core::{Config, EventKind, Gossiper, MemberState};
use tidings_sim::{NodeIndex, Simulation};

const SECOND: Duration = Duration::from_secs(1);

fn main() {
    let requested_sizes: Vec<usize> =
        std::env::args().skip(1).map(|arg| arg.parse().expect("NODES must be a number")).collect();
    let sizes = if requested_sizes.is_empty() { vec![1_000, 2_000, 4_000] } else { requested_sizes };
    println!(
        "  nodes | idle cost per node and second: bytes, CPU time | write reaches all, s | crash detected by \
         all, s | a tenth of the nodes crash: s until the first and the last node detect all, messages and \
         CPU time per node, false positives"
    );
    for node_count in sizes {
        measure_cluster_of_size(node_count);
    }
}

fn measure_cluster_of_size(node_count: usize) {
    const IDLE_SECS: u32 = 30;
    let mut sim = Simulation::new(node_count as u64);
    sim.network.latency = (SECOND / 10_000, SECOND / 1_000);
    let nodes = sim.start_with_known_members(node_count, &Config::new("size"));
    sim.run(20 * SECOND);

    let counts_before = sim.counts();
    let cpu_timer = ThreadTime::now();
    sim.run(IDLE_SECS * SECOND);
    let per_node_second = |amount: f64| amount / node_count as f64 / f64::from(IDLE_SECS);
    let idle_bytes = per_node_second((sim.counts() - counts_before).bytes as f64);
    let idle_cpu_micros = per_node_second(cpu_timer.elapsed().as_secs_f64() * 1e6);

    let writer = nodes[node_count / 3];
    let owner = sim.name(writer).clone();
    sim.set(writer, "key", "value");
    let write_secs = measure_secs_until_done(&mut sim, &nodes, |core| core.value(&owner, "key").is_some());

    let (crashed, survivors) = nodes.split_at(1);
    sim.crash(crashed[0]);
    let crash_detection_secs =
        measure_secs_until_done(&mut sim, survivors, |core| unreachable_count(core) == 1);

    let (crashed, survivors) = survivors.split_at(node_count / 10);
    for &node in crashed {
        sim.crash(node);
    }
    let messages_before = sim.counts().messages();
    let cpu_timer = ThreadTime::now();
    let detection_times =
        sim.run_until_each(survivors, 120 * SECOND, |core| unreachable_count(core) == crashed.len() + 1);
    let detection_summary = match (detection_times.first(), detection_times.last()) {
        (Some(first), Some(last)) if detection_times.len() == survivors.len() => {
            format!("{:.1} {:.1}", first.as_secs_f64(), last.as_secs_f64())
        }
        _ => format!(
            "{} of {} detected all crashes within two minutes",
            detection_times.len(),
            survivors.len()
        ),
    };
    let messages_per_node = (sim.counts().messages() - messages_before) as f64 / survivors.len() as f64;
    let cpu_ms_per_node = cpu_timer.elapsed().as_secs_f64() * 1e3 / survivors.len() as f64;
    let false_verdict_count: usize =
        survivors.iter().map(|&node| count_false_positives(&sim, node, survivors)).sum();
    println!(
        "{node_count:>7} | {idle_bytes:.0} B {idle_cpu_micros:.0} µs | {write_secs:.3} | {crash_detection_secs:.1} | \
         {detection_summary}, {messages_per_node:.0}, {cpu_ms_per_node:.0} ms, {false_verdict_count}"
    );
}

/// Runs the simulation until `is_done` holds at each of `nodes`, and returns the simulated time that took, in
/// seconds.
fn measure_secs_until_done(
    sim: &mut Simulation,
    nodes: &[NodeIndex],
    is_done: impl Fn(&Gossiper) -> bool,
) -> f64 {
    let times = sim.run_until_each(nodes, 60 * SECOND, is_done);
    assert_eq!(times.len(), nodes.len(), "every node must finish within a minute");
    times.last().map_or(0.0, Duration::as_secs_f64)
}

fn unreachable_count(core: &Gossiper) -> usize {
    core.member_counts()
        .into_iter()
        .find(|(state, _)| *state == MemberState::Unreachable)
        .map_or(0, |(_, count)| count)
}

/// Counts how often `node` marked one of the `running` nodes as unreachable.
fn count_false_positives(sim: &Simulation, node: NodeIndex, running: &[NodeIndex]) -> usize {
    let is_verdict = |kind: &EventKind| matches!(kind, EventKind::Unreachable { .. });
    let verdicts = sim.events(node).iter().filter(|(_, event)| is_verdict(&event.kind));
    verdicts.filter(|(_, event)| running.iter().any(|&other| *sim.name(other) == event.node)).count()
}
