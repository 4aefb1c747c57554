//! Measures how soon the survivors detect that a third of all nodes have crashed, on hosts with little spare
//! CPU.
//!
//! Usage: `mass_crash_detection [NODES]`, by default 2000.
//!
//! Each group of fifty nodes shares one processor, and gets four times the CPU time that it needs when idle.

use std::time::Duration;

use tidings_core::{Config, EventKind, MemberState};
use tidings_sim::{Host, NodeIndex, Simulation};

const SECOND: Duration = Duration::from_secs(1);
const NODES_PER_HOST: usize = 50;

fn main() {
    let node_count =
        std::env::args().nth(1).map_or(2_000, |arg| arg.parse().expect("NODES must be a number"));
    let mut sim = Simulation::new(node_count as u64);
    sim.network.latency = (SECOND / 10_000, SECOND / 1_000);
    let nodes = sim.start_with_known_members(node_count, &Config::new("third"));
    let mut hosts = Vec::new();
    for host_nodes in nodes.chunks(NODES_PER_HOST) {
        let host = sim.add_host(Host { processors: 1, ..Host::default() });
        sim.set_cpu_share(host, 4.0 * Host::IDLE_CPU_PER_INTERVAL.as_secs_f64() * host_nodes.len() as f64);
        sim.assign_to_host(host, host_nodes);
        hosts.push(host);
    }
    sim.run(10 * SECOND);

    // Multiplying by a prime scatters the crashed third over all hosts.
    let (crashed, survivors): (Vec<NodeIndex>, Vec<NodeIndex>) =
        nodes.iter().partition(|node| node.0 * 7_919 % 1_000 < 333);
    for &node in &crashed {
        sim.crash(node);
    }
    let messages_before = sim.counts().messages();
    let total_cpu_time =
        |sim: &Simulation| hosts.iter().map(|&host| sim.cpu_time_used(host)).sum::<Duration>();
    let cpu_time_before = total_cpu_time(&sim);
    for elapsed_secs in 1..=120 {
        sim.run(SECOND);
        let unreachable_counts: Vec<_> =
            survivors.iter().map(|&node| unreachable_count(&sim, node)).collect();
        let fully_informed = unreachable_counts.iter().filter(|count| **count >= crashed.len()).count();
        if elapsed_secs % 5 == 0 || fully_informed == survivors.len() {
            let detected_percent = 100.0 * unreachable_counts.iter().sum::<usize>() as f64
                / (crashed.len() * survivors.len()) as f64;
            let messages_per_node = (sim.counts().messages() - messages_before) / survivors.len() as u64;
            let cpu_ms_per_node =
                (total_cpu_time(&sim) - cpu_time_before).as_secs_f64() * 1e3 / survivors.len() as f64;
            println!(
                "{elapsed_secs:>4} s: {fully_informed} of {} running nodes have detected all {} crashes \
                 ({detected_percent:.2} % of all detections); {messages_per_node} messages and \
                 {cpu_ms_per_node:.0} ms of CPU time per node",
                survivors.len(),
                crashed.len()
            );
        }
        if fully_informed == survivors.len() {
            break;
        }
    }
    let false_verdict_count =
        survivors.iter().map(|&node| count_false_positives(&sim, node, &survivors)).sum::<usize>();
    println!("running nodes that were marked as unreachable: {false_verdict_count}");
}

/// Returns the number of nodes that `node` considers unreachable.
fn unreachable_count(sim: &Simulation, node: NodeIndex) -> usize {
    let counts = sim.core(node).member_counts();
    counts.into_iter().find(|(state, _)| *state == MemberState::Unreachable).map_or(0, |(_, count)| count)
}

/// Counts how often `node` marked one of the `survivors` as unreachable.
fn count_false_positives(sim: &Simulation, node: NodeIndex, survivors: &[NodeIndex]) -> usize {
    let verdicts =
        sim.events(node).iter().filter(|(_, event)| matches!(event.kind, EventKind::Unreachable { .. }));
    verdicts.filter(|(_, event)| survivors.iter().any(|&other| *sim.name(other) == event.node)).count()
}
