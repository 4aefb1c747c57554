//! The `update` workload: how fast one write spreads to all nodes, and at what cost.

use std::time::Duration;

use tidings_core::Rng;

use crate::library_versions;
use crate::peer_libraries::chitchat_cluster::ChitchatCluster;
use crate::peer_libraries::foca_cluster::FocaCluster;
use crate::result_row::{BetterDirection, Row};
use crate::simulated_cluster::{Cluster, ClusterSetup, update_id};
use crate::statistics::SortedMeasurements;
use crate::tidings_nodes::cluster::TidingsCluster;
use crate::workload::{BenchContext, Job, Workload, run_in_parallel};

/// Measures the spread of a 64-byte write, made at a random moment in a converged cluster.
///
/// The rows report:
///
/// - the time until half, 99 % and all of the nodes have the write, over the runs in which that many received
///   it;
/// - the copies of the value that were sent, per node;
/// - all payload bytes per node in the three seconds after the write, including idle traffic;
/// - the percentage of runs in which some node still lacked the write after 30 s.
///
/// Rounds last one second. Tidings contacts one node per round, and chitchat three. foca uses its recommended
/// LAN configuration, which broadcasts to three nodes every 200 ms. It does less than the others, because it
/// does not repair lost broadcasts. chitchat's latency is slightly higher, because its clock advances in
/// whole milliseconds. A thousand chitchat nodes take minutes of CPU time, so they run only with `--slow`.
pub(crate) const WORKLOAD: Workload = Workload { name: "update", run };

/// The footnote for the cases in which chitchat is skipped because `--slow` was not given.
const NEEDS_SLOW_FLAG_NOTE: &str =
    "skipped, because 1,000 chitchat nodes take minutes to simulate; pass --slow to include them";
/// How long a run waits for the write to reach the last node.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The time after a write during which bytes are counted.
const BYTE_COUNTING_WINDOW: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn run(bench: &BenchContext<'_>) -> Vec<Row> {
    // The largest cases start first, so that the smaller ones run in parallel with them.
    let mut cases = Vec::new();
    for node_count in bench.full_or_quick(vec![1_000, 128], vec![8]) {
        for loss_per_mille in bench.full_or_quick(vec![0, 100, 250], vec![0]) {
            cases.push(ClusterSetup {
                loss_per_mille,
                should_count_update_copies: true,
                ..ClusterSetup::with_full_membership(node_count, 1)
            });
        }
    }
    let mut jobs: Vec<Job<'_, UpdateSpreadResults>> = Vec::new();
    for setup in &cases {
        for implementation in [GossipLibrary::Chitchat, GossipLibrary::Tidings, GossipLibrary::Foca] {
            jobs.push(Box::new(move || implementation.measure(bench, setup)));
        }
    }
    let results = run_in_parallel(jobs);
    let mut rows = Vec::new();
    for (setup, case_results) in cases.iter().zip(results.chunks(3)).rev() {
        let [chitchat, ours, foca] = case_results else { continue };
        rows.extend(comparison_rows(setup, ours, chitchat, library_versions::chitchat_label(), true));
        rows.extend(comparison_rows(setup, ours, foca, library_versions::foca_label(), false));
    }
    rows
}

/// The library whose cluster is measured.
#[derive(Debug, Clone, Copy)]
enum GossipLibrary {
    Tidings,
    Chitchat,
    Foca,
}

impl GossipLibrary {
    fn measure(self, bench: &BenchContext<'_>, setup: &ClusterSetup) -> UpdateSpreadResults {
        let is_large = setup.node_count > 500;
        let runs = match (self, is_large) {
            (Self::Tidings, false) => 100,
            (Self::Tidings, true) => 30,
            (Self::Foca, false) if setup.loss_per_mille < 250 => 50,
            // With loss, most foca runs miss a node, and each of those lasts the full 30 seconds.
            (Self::Foca, _) => 12,
            (Self::Chitchat, false) => 15,
            (Self::Chitchat, true) if bench.includes_slow_cases => 3,
            (Self::Chitchat, true) => 0,
        };
        let runs = bench.full_or_quick(runs, 1);
        if runs > 0 {
            bench.report_progress(&format!(
                "update, {} nodes, loss {} %, {self:?}",
                setup.node_count,
                setup.loss_per_mille / 10
            ));
        }
        match self {
            Self::Tidings => measure_spread::<TidingsCluster>(setup, runs),
            Self::Chitchat => measure_spread::<ChitchatCluster>(setup, runs),
            Self::Foca => measure_spread::<FocaCluster>(setup, runs),
        }
    }
}

/// The measurements of all runs of one case. If a run's write never reached half, 99 % or all of the nodes,
/// the corresponding list of times has no entry for that run.
#[derive(Default)]
struct UpdateSpreadResults {
    seconds_to_half_nodes: Vec<f64>,
    seconds_to_99_percent: Vec<f64>,
    seconds_to_all_nodes: Vec<f64>,
    copies_per_node: Vec<f64>,
    bytes_per_node: Vec<f64>,
    runs_with_unreached_nodes: u32,
    run_count: u32,
}

fn measure_spread<C: Cluster>(setup: &ClusterSetup, runs: u32) -> UpdateSpreadResults {
    let mut results = UpdateSpreadResults { run_count: runs, ..UpdateSpreadResults::default() };
    if runs == 0 {
        return results;
    }
    let mut cluster = C::start(setup);
    let mut rng = Rng::new(setup.seed);
    for run in 0..runs {
        cluster.run_for(Duration::from_millis(rng.random_below(1_000) as u64));
        let writer = rng.random_below(setup.node_count);
        measure_one_update(&mut cluster, setup, update_id(writer, run + 1), writer, &mut results);
    }
    results
}

fn measure_one_update(
    cluster: &mut impl Cluster,
    setup: &ClusterSetup,
    update_id: u64,
    writer: usize,
    results: &mut UpdateSpreadResults,
) {
    cluster.take_update_arrivals();
    let written_at = cluster.now();
    let traffic_before = cluster.traffic();
    cluster.write_update(writer, update_id);
    // The writer has the update at time zero.
    let mut arrival_seconds = vec![0.0];
    let mut window_bytes = None;
    loop {
        cluster.run_for(POLL_INTERVAL);
        for arrival in cluster.take_update_arrivals() {
            if arrival.update_id == update_id {
                arrival_seconds.push((arrival.arrived_at - written_at).as_secs_f64());
            }
        }
        let elapsed = cluster.now() - written_at;
        if elapsed >= BYTE_COUNTING_WINDOW {
            window_bytes.get_or_insert(cluster.traffic().payload_bytes - traffic_before.payload_bytes);
        }
        if elapsed >= SPREAD_TIMEOUT
            || (elapsed >= BYTE_COUNTING_WINDOW && arrival_seconds.len() >= setup.node_count)
        {
            break;
        }
    }
    arrival_seconds.sort_by(f64::total_cmp);
    let seconds_to_percent =
        |percent: usize| arrival_seconds.get((setup.node_count * percent).div_ceil(100) - 1).copied();
    results.seconds_to_half_nodes.extend(seconds_to_percent(50));
    results.seconds_to_99_percent.extend(seconds_to_percent(99));
    results.seconds_to_all_nodes.extend(seconds_to_percent(100));
    results.runs_with_unreached_nodes += u32::from(arrival_seconds.len() < setup.node_count);
    let node_count = setup.node_count as f64;
    results
        .copies_per_node
        .push((cluster.traffic().update_copies_sent - traffic_before.update_copies_sent) as f64 / node_count);
    results.bytes_per_node.push(window_bytes.unwrap_or_default() as f64 / node_count);
}

fn comparison_rows(
    setup: &ClusterSetup,
    ours: &UpdateSpreadResults,
    theirs: &UpdateSpreadResults,
    peer: String,
    is_comparable: bool,
) -> Vec<Row> {
    let node_count = setup.node_count;
    let loss_per_mille = setup.loss_per_mille;
    let row = |measure, unit, metric: fn(&UpdateSpreadResults) -> Option<f64>, resolution, goal| {
        let row =
            Row::new(measure, unit, BetterDirection::Less, metric(ours)).with_param("nodes", node_count);
        let row = row.with_param("loss", f64::from(loss_per_mille) / 1_000.0).with_peer(
            peer.clone(),
            metric(theirs),
            resolution,
        );
        let row = row
            .with_param("our runs", ours.run_count)
            .with_param("their runs", theirs.run_count)
            .with_goal(goal);
        match (is_comparable, theirs.run_count) {
            (true, 0) => row.with_note(NEEDS_SLOW_FLAG_NOTE),
            (true, _) => row,
            (false, _) => row.mark_not_comparable(),
        }
    };
    let p99_goal = match (node_count, loss_per_mille) {
        (128, 0) => Some(0.10),
        (1_000, 0) => Some(0.12),
        (128, 250) => Some(1.2),
        _ => None,
    };
    let copies_goal = (loss_per_mille == 0).then_some(1.6);
    let all_goal = (node_count == 128 && loss_per_mille == 250).then_some(0.2);
    let missed_goal = (loss_per_mille == 0 || node_count == 128).then_some(0.0);
    vec![
        row("update/half", "s", |results| median(&results.seconds_to_half_nodes), 0.0, None),
        row("update/99-percent", "s", |results| median(&results.seconds_to_99_percent), 0.0, None),
        row("update/all", "s", |results| median(&results.seconds_to_all_nodes), 0.0, all_goal),
        row(
            "update/all-p99",
            "s",
            |results| SortedMeasurements::new(results.seconds_to_all_nodes.iter().copied()).percentile(99),
            0.0,
            p99_goal,
        ),
        row("update/copies", "copies/node", |results| median(&results.copies_per_node), 0.0, copies_goal),
        row("update/bytes", "B/node in 3 s", |results| median(&results.bytes_per_node), 0.0, None),
        row(
            "update/missed",
            "of 100 runs",
            UpdateSpreadResults::percent_of_runs_with_unreached_nodes,
            1.0,
            missed_goal,
        ),
    ]
}

impl UpdateSpreadResults {
    /// Returns the percentage of runs in which the write did not reach every node, or `None` if there were no
    /// runs.
    fn percent_of_runs_with_unreached_nodes(&self) -> Option<f64> {
        (self.run_count > 0)
            .then(|| 100.0 * f64::from(self.runs_with_unreached_nodes) / f64::from(self.run_count))
    }
}

fn median(measurements: &[f64]) -> Option<f64> {
    SortedMeasurements::new(measurements.iter().copied()).median()
}
