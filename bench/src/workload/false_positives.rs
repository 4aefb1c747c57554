//! The `false-convictions` workload: how often a running node is wrongly declared failed.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::Rng;

use crate::library_versions;
use crate::peer_libraries::chitchat_cluster::ChitchatCluster;
use crate::peer_libraries::foca_cluster::FocaCluster;
use crate::result_row::{BetterDirection, Row};
use crate::simulated_cluster::{Cluster, ClusterSetup, ROUND_INTERVAL};
use crate::tidings_nodes::cluster::TidingsCluster;
use crate::workload::crash_detection::{COMMON_FAILURE_TIMEOUT, format_failure_timeout};
use crate::workload::{BenchContext, Job, Workload, run_in_parallel};

/// Measures false positives per node-hour in a cluster in which no node crashes.
///
/// A false positive is a node that another node declares failed, or that learns of being declared failed. All
/// such declarations about one node within five seconds count as one, however many nodes make them. Each case
/// has either message loss or stalls. With stalls, one node per second pauses for 1.5 s and then finds its
/// messages queued. As in the `crash` workload, each case runs with a failure timeout (`patience`) of two
/// seconds and with each library's default.
///
/// A result of zero only means that no false positive occurred in the simulated node-hours, which the row's
/// parameters give.
pub(crate) const WORKLOAD: Workload = Workload { name: "false-convictions", run };

/// If a node is declared failed several times within this window, that counts as one false positive.
const DEDUPLICATION_WINDOW: Duration = Duration::from_secs(5);
/// The length of one pause of a node.
const STALL_DURATION: Duration = Duration::from_millis(1_500);

fn run(bench: &BenchContext<'_>) -> Vec<Row> {
    let mut cases = Vec::new();
    let node_count = bench.full_or_quick(64, 8);
    for patience in [Some(COMMON_FAILURE_TIMEOUT), None] {
        let conditions = vec![(0, false), (100, false), (250, false), (0, true)];
        for (loss_per_mille, has_stalls) in bench.full_or_quick(conditions, vec![(250, true)]) {
            cases.push((
                ClusterSetup {
                    loss_per_mille,
                    failure_timeout: patience,
                    should_track_convictions: true,
                    ..ClusterSetup::with_full_membership(node_count, 1)
                },
                has_stalls,
            ));
        }
    }
    let mut jobs: Vec<Job<'_, FalsePositiveCount>> = Vec::new();
    for (setup, has_stalls) in &cases {
        jobs.push(Box::new(move || {
            let loss_percent = setup.loss_per_mille / 10;
            let patience = format_failure_timeout(setup.failure_timeout);
            bench.report_progress(&format!(
                "false positives, loss {loss_percent} %, stalls {has_stalls}, patience {patience}"
            ));
            count_false_positives::<ChitchatCluster>(setup, *has_stalls, bench.full_or_quick(90, 10))
        }));
        jobs.push(Box::new(move || {
            count_false_positives::<TidingsCluster>(setup, *has_stalls, bench.full_or_quick(3_600, 10))
        }));
        jobs.push(Box::new(move || {
            count_false_positives::<FocaCluster>(setup, *has_stalls, bench.full_or_quick(600, 10))
        }));
    }
    let results = run_in_parallel(jobs);
    let mut rows = Vec::new();
    for ((setup, has_stalls), case_results) in cases.iter().zip(results.chunks(3)) {
        let [chitchat, ours, foca] = case_results else { continue };
        rows.push(comparison_row(setup, *has_stalls, ours, library_versions::chitchat_label(), chitchat));
        rows.push(comparison_row(setup, *has_stalls, ours, library_versions::foca_label(), foca));
    }
    rows
}

fn comparison_row(
    setup: &ClusterSetup,
    has_stalls: bool,
    ours: &FalsePositiveCount,
    peer: String,
    theirs: &FalsePositiveCount,
) -> Row {
    let rounded_hours = |count: &FalsePositiveCount| (count.node_hours * 10.0).round() / 10.0;
    let goal = match (setup.failure_timeout, setup.loss_per_mille, has_stalls) {
        (Some(_), 100, false) => Some(0.0),
        (Some(_), 250, false) => Some(0.01),
        _ => None,
    };
    Row::new("false-convictions", "per node-hour", BetterDirection::Less, Some(ours.per_node_hour()))
        .with_param("nodes", setup.node_count)
        .with_param("loss", f64::from(setup.loss_per_mille) / 1_000.0)
        .with_param("stalls", has_stalls)
        .with_param("patience", format_failure_timeout(setup.failure_timeout))
        .with_param("our node-hours", rounded_hours(ours))
        .with_param("their node-hours", rounded_hours(theirs))
        .with_peer(peer, Some(theirs.per_node_hour()), 1.0 / theirs.node_hours.min(ours.node_hours))
        .with_goal(goal)
}

/// The number of false positives in one run, and the node-hours that the run simulated.
struct FalsePositiveCount {
    convictions: u32,
    node_hours: f64,
}

impl FalsePositiveCount {
    fn per_node_hour(&self) -> f64 {
        f64::from(self.convictions) / self.node_hours
    }
}

fn count_false_positives<C: Cluster>(
    setup: &ClusterSetup,
    has_stalls: bool,
    seconds: u32,
) -> FalsePositiveCount {
    let mut cluster = C::start(setup);
    let mut rng = Rng::new(setup.seed);
    let mut last_stall_at = vec![Duration::ZERO; setup.node_count];
    cluster.run_for(10 * ROUND_INTERVAL);
    cluster.take_convictions();
    let mut last_counted_at: BTreeMap<usize, Duration> = BTreeMap::new();
    let mut convictions = 0;
    for _ in 0..seconds {
        if has_stalls {
            let node = rng.random_below(setup.node_count);
            // A node that has just stalled gets time to recover before its next stall.
            if last_stall_at[node] + 2 * STALL_DURATION < cluster.now() {
                last_stall_at[node] = cluster.now();
                cluster.stall(node, STALL_DURATION);
            }
        }
        cluster.run_for(ROUND_INTERVAL);
        for conviction in cluster.take_convictions() {
            // Convictions that continue beyond the window count as a new false positive.
            if last_counted_at
                .get(&conviction.subject)
                .is_none_or(|&counted_at| counted_at + DEDUPLICATION_WINDOW < conviction.convicted_at)
            {
                last_counted_at.insert(conviction.subject, conviction.convicted_at);
                convictions += 1;
            }
        }
    }
    FalsePositiveCount { convictions, node_hours: f64::from(seconds) * setup.node_count as f64 / 3_600.0 }
}
