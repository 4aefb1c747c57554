//! The `crash` workload: how long the other nodes take to detect a crash.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::Rng;

use crate::library_versions;
use crate::peer_libraries::chitchat_cluster::ChitchatCluster;
use crate::peer_libraries::foca_cluster::FocaCluster;
use crate::result_row::{BetterDirection, Row};
use crate::simulated_cluster::{Cluster, ClusterSetup, ROUND_INTERVAL};
use crate::statistics::SortedMeasurements;
use crate::tidings_nodes::cluster::TidingsCluster;
use crate::workload::{BenchContext, Job, Workload, run_in_parallel};

/// Crashes nodes of a converged cluster one after another, and measures when the first, the median and the
/// last of the other nodes detect each crash.
///
/// Each result is the median over all crashes that enough nodes detected. Crashes that some node does not
/// detect within 60 s are reported separately. chitchat is polled every 50 ms.
///
/// Each case runs with each library's default failure timeout, and with a timeout (`patience`) of two
/// seconds. foca then declares a suspect down after two seconds. chitchat's closest setting is a phi
/// threshold of two mean heartbeat intervals, with an initial interval of one second instead of five. With
/// that threshold, chitchat declares so many running nodes failed that its first detection is a matter of
/// chance: see the `false-convictions` workload.
pub(crate) const WORKLOAD: Workload = Workload { name: "crash", run };

/// How long a run waits for the last node to detect a crash.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The failure timeout (`patience`) that all libraries share in the cases that don't use their defaults.
pub(crate) const COMMON_FAILURE_TIMEOUT: Duration = Duration::from_secs(2);

fn run(bench: &BenchContext<'_>) -> Vec<Row> {
    let mut cases = Vec::new();
    // A thousand nodes run only without loss, because with loss foca renews identities so often that the case
    // takes minutes.
    for (node_count, loss_per_mille) in
        bench.full_or_quick(vec![(128, 0), (128, 250), (1_000, 0)], vec![(8, 0)])
    {
        for patience in [Some(COMMON_FAILURE_TIMEOUT), None] {
            cases.push(ClusterSetup {
                loss_per_mille,
                failure_timeout: patience,
                should_track_convictions: true,
                ..ClusterSetup::with_full_membership(node_count, 1)
            });
        }
    }
    let mut jobs: Vec<Job<'_, DetectionTimes>> = Vec::new();
    for setup in &cases {
        let report_case = move |implementation: &str| {
            let ClusterSetup { node_count, loss_per_mille, failure_timeout: patience, .. } = setup;
            bench.report_progress(&format!(
                "crash, {node_count} nodes, loss {} %, patience {}, {implementation}",
                loss_per_mille / 10,
                format_failure_timeout(*patience)
            ));
        };
        jobs.push(Box::new(move || {
            // By default, chitchat's estimate of the heartbeat interval starts at five seconds, and needs
            // time to come down.
            let warm_up_rounds =
                if setup.failure_timeout.is_some() { 10 } else { bench.full_or_quick(60, 20) };
            if setup.node_count > 500 {
                return DetectionTimes::default();
            }
            report_case("chitchat");
            measure_crash_detection::<ChitchatCluster>(setup, bench.full_or_quick(4, 1), warm_up_rounds)
        }));
        jobs.push(Box::new(move || {
            report_case("ours");
            measure_crash_detection::<TidingsCluster>(setup, bench.full_or_quick(15, 1), 10)
        }));
        jobs.push(Box::new(move || {
            report_case("foca");
            measure_crash_detection::<FocaCluster>(setup, bench.full_or_quick(10, 1), 10)
        }));
    }
    let results = run_in_parallel(jobs);
    let mut rows = Vec::new();
    for (setup, case_results) in cases.iter().zip(results.chunks(3)) {
        let [chitchat, ours, foca] = case_results else { continue };
        if chitchat.crash_count > 0 {
            rows.extend(comparison_rows(setup, ours, library_versions::chitchat_label(), chitchat));
        }
        rows.extend(comparison_rows(setup, ours, library_versions::foca_label(), foca));
    }
    rows
}

/// Formats `patience` for a row's parameters, for example `2 s`, or `default` for `None`.
pub(crate) fn format_failure_timeout(patience: Option<Duration>) -> String {
    patience.map_or_else(|| "default".to_owned(), |patience| format!("{} s", patience.as_secs()))
}

fn comparison_rows(
    setup: &ClusterSetup,
    ours: &DetectionTimes,
    peer: String,
    theirs: &DetectionTimes,
) -> Vec<Row> {
    let row = |measure, unit, metric: fn(&DetectionTimes) -> Option<f64>, resolution, goal| {
        Row::new(measure, unit, BetterDirection::Less, metric(ours))
            .with_param("nodes", setup.node_count)
            .with_param("loss", f64::from(setup.loss_per_mille) / 1_000.0)
            .with_param("patience", format_failure_timeout(setup.failure_timeout))
            .with_peer(peer.clone(), metric(theirs), resolution)
            .with_goal(goal)
    };
    vec![
        row("crash/first", "s", |detection| median(&detection.first_observer_seconds), 0.0, None),
        row("crash/median", "s", |detection| median(&detection.median_observer_seconds), 0.0, Some(3.2)),
        row("crash/last", "s", |detection| median(&detection.last_observer_seconds), 0.0, Some(3.5)),
        row(
            "crash/unseen",
            "of 100 crashes",
            |detection| Some(detection.undetected_crash_percent()),
            1.0,
            None,
        ),
    ]
}

fn median(measurements: &[f64]) -> Option<f64> {
    SortedMeasurements::new(measurements.iter().copied()).median()
}

/// The seconds from each crash until the first, the median and the last of the other nodes detected it. A
/// crash is left out of a list if too few nodes detected it.
#[derive(Default)]
struct DetectionTimes {
    first_observer_seconds: Vec<f64>,
    median_observer_seconds: Vec<f64>,
    last_observer_seconds: Vec<f64>,
    crash_count: u32,
}

impl DetectionTimes {
    /// Returns the percentage of crashes that at least one node did not detect in time.
    fn undetected_crash_percent(&self) -> f64 {
        100.0 - 100.0 * self.last_observer_seconds.len() as f64 / f64::from(self.crash_count)
    }
}

fn measure_crash_detection<C: Cluster>(
    setup: &ClusterSetup,
    crash_count: u32,
    warm_up_rounds: u32,
) -> DetectionTimes {
    let mut cluster = C::start(setup);
    cluster.run_for(warm_up_rounds * ROUND_INTERVAL);
    let mut rng = Rng::new(setup.seed);
    let mut detection = DetectionTimes { crash_count, ..DetectionTimes::default() };
    let mut running_nodes: Vec<usize> = (0..setup.node_count).collect();
    for _ in 0..crash_count {
        cluster.run_for(Duration::from_millis(1_000 + rng.random_below(1_000) as u64));
        // Node 0 never crashes, because it is the seed of all other nodes.
        let victim = running_nodes.remove(1 + rng.random_below(running_nodes.len() - 1));
        cluster.take_convictions();
        let crashed_at = cluster.now();
        cluster.crash(victim);
        let mut delay_by_observer = BTreeMap::new();
        while delay_by_observer.len() < running_nodes.len() && cluster.now() - crashed_at < DETECTION_TIMEOUT
        {
            cluster.run_for(POLL_INTERVAL);
            for conviction in cluster.take_convictions() {
                if conviction.subject == victim && running_nodes.contains(&conviction.observer) {
                    delay_by_observer
                        .entry(conviction.observer)
                        .or_insert((conviction.convicted_at - crashed_at).as_secs_f64());
                }
            }
        }
        let mut delays: Vec<f64> = delay_by_observer.into_values().collect();
        delays.sort_by(f64::total_cmp);
        detection.first_observer_seconds.extend(delays.first());
        detection.median_observer_seconds.extend(delays.get(running_nodes.len() / 2));
        detection.last_observer_seconds.extend(delays.get(running_nodes.len() - 1));
    }
    detection
}
