//! The `encryption` workload: the CPU time that encryption adds to an idle agent.

use std::io;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use crate::cpu_time::as_micros_f64;
use crate::result_row::{BetterDirection, Row};
use crate::tidings_nodes::agent_processes::{AgentCluster, AgentOptions, generate_encryption_key};
use crate::workload::{BenchContext, Workload};

/// Measures the CPU time per second of idle agents, including system calls, with and without encryption.
///
/// The agents run at the same time on loopback, in clusters of eight, and half of the clusters have a key
/// file. They are processes of the binary that the option `--agent` names, and without that binary the
/// rows have no measurement. This workload has no peer library.
///
/// Tidings misses its target of at most 5 % more CPU time with encryption. An idle agent sends and receives
/// two datagrams per second, and the cipher accounts for less than half of the overhead. The rest is looking
/// up the receiver or the sender of a datagram, and checking for replays.
pub(crate) const WORKLOAD: Workload = Workload { name: "encryption", run };

/// The number of agents in each cluster.
const AGENTS_PER_CLUSTER: usize = 8;

fn run(bench: &BenchContext<'_>) -> Vec<Row> {
    let cluster_count = bench.full_or_quick(5, 1);
    let duration = Duration::from_secs(bench.full_or_quick(60, 1));
    let agent_count = cluster_count * AGENTS_PER_CLUSTER;
    bench.report_progress(&format!(
        "encryption, {agent_count} agents with encryption and {agent_count} without"
    ));
    let cpu_micros = measure_idle_cpu(
        bench.agent,
        cluster_count,
        duration,
        bench.full_or_quick(Duration::from_secs(15), Duration::ZERO),
    );
    let row = |measure, unit, value: Option<f64>| {
        let row = Row::new(measure, unit, BetterDirection::Less, value).with_param("agents", agent_count);
        let row = row.with_param("seconds", duration.as_secs());
        match &cpu_micros {
            Ok(_) => row,
            Err(error) => row.with_note(format!("cannot measure the agents: {error}")),
        }
    };
    let [plain, encrypted] = [0, 1].map(|index| cpu_micros.as_ref().ok().map(|cpu_micros| cpu_micros[index]));
    let ratio = plain.zip(encrypted).map(|(plain, encrypted)| encrypted / plain);
    vec![
        row("encryption/cpu", "µs/agent-s", plain).with_param("keys", false),
        row("encryption/cpu", "µs/agent-s", encrypted).with_param("keys", true),
        row("encryption/ratio", "x without keys", ratio).with_goal(Some(1.05)),
    ]
}

/// Returns the CPU microseconds per agent and second, first without encryption and then with it, measured
/// over `duration`. The agents first run for `warm_up`, in which nearly all agents of a cluster contact each
/// other.
fn measure_idle_cpu(
    program: &Path,
    cluster_count: usize,
    duration: Duration,
    warm_up: Duration,
) -> io::Result<[f64; 2]> {
    let key = generate_encryption_key(program)?;
    let with_key = AgentOptions { key: Some(&key), ..AgentOptions::default() };
    let mut cluster_pairs = Vec::new();
    for number in 0..cluster_count {
        // The two kinds of cluster start alternately, so that neither has run for longer.
        let plain = AgentCluster::start(
            program,
            &format!("plain-{number}"),
            AGENTS_PER_CLUSTER,
            &AgentOptions::default(),
        )?;
        cluster_pairs.push([
            plain,
            AgentCluster::start(program, &format!("encrypted-{number}"), AGENTS_PER_CLUSTER, &with_key)?,
        ]);
    }
    thread::sleep(warm_up);
    let total_cpu_time =
        |index: usize| cluster_pairs.iter().map(|pair| pair[index].cpu_time()).sum::<io::Result<Duration>>();
    let started_at = Instant::now();
    let cpu_before = [total_cpu_time(0)?, total_cpu_time(1)?];
    thread::sleep(duration);
    let elapsed = started_at.elapsed();
    let cpu_after = [total_cpu_time(0)?, total_cpu_time(1)?];
    let agent_seconds = (cluster_count * AGENTS_PER_CLUSTER) as f64 * elapsed.as_secs_f64();
    Ok([0, 1].map(|index| as_micros_f64(cpu_after[index] - cpu_before[index]) / agent_seconds))
}
