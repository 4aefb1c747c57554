//! The `detection` experiment: the speed, false positives and network cost of failure detection in the full
//! protocol.
//!
//! To "convict" a node is to mark it as unreachable. This module measures crashes, paused nodes and bad
//! network conditions on a simulated LAN, for several values of the `patience` setting. It also includes the
//! rows of `failure_detection_incidents` and `swim_comparison`.

use std::time::Duration;

use tidings_core::{Config, EventKind, Gossiper, MemberState, Moment};
use tidings_world::{LinkFault, Links, NodeIndex, PausedDelivery, PerMille, Rule, Simulation};

use crate::experiment::Experiment;
use crate::findings::{Findings, Param, Row};
use crate::models::rng::LabRng;
use crate::report::figure::{Axis, Figure, Series, SeriesStyle};
use crate::runner::Lab;
use crate::statistics::Sample;
use crate::workloads::sim_cluster_setup::GOSSIP_INTERVAL;
use crate::workloads::{failure_detection_incidents, swim_comparison};

/// Runs the `detection` experiment.
pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = measure_crash_detection_times(lab);
    rows.extend(measure_paused_node_convictions(lab));
    rows.extend(measure_false_positives(lab));
    rows.extend(failure_detection_incidents::measure_incidents(lab));
    rows.extend(swim_comparison::compare_tidings_with_swim(lab));
    let figures = vec![plot_false_positive_tradeoff(&rows)];
    Findings { experiment: Experiment::Detection, rows, figures }
}

/// Starts a cluster on a simulated LAN with a one-way latency of 0.5 to 1.5 ms.
///
/// The nodes know each other from the start. The cluster runs for 30 to 31 intervals before this returns, so
/// that the failure detectors have adapted to the message `loss`.
pub(crate) fn start_lan_cluster(
    node_count: usize,
    config: &Config,
    loss: PerMille,
    rng: &mut LabRng,
) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(rng.next_u64());
    sim.network.latency = (GOSSIP_INTERVAL / 2_000, GOSSIP_INTERVAL * 3 / 2_000);
    let nodes = sim.start_with_known_members(node_count, config);
    sim.network.loss = loss;
    sim.run(30 * GOSSIP_INTERVAL + random_offset_within_interval(rng));
    (sim, nodes)
}

/// Returns a random fraction of the gossip interval, so that the next event is not in phase with the gossip
/// rounds.
fn random_offset_within_interval(rng: &mut LabRng) -> Duration {
    GOSSIP_INTERVAL * u32::try_from(rng.gen_below(1_000)).unwrap_or(0) / 1_000
}

/// Builds a row of the `detection` experiment, with `scenario` as its first parameter and `metric` as its
/// last.
pub(crate) fn result_row(
    scenario: &str,
    params: Vec<(&'static str, Param)>,
    metric: &str,
    measured: f64,
) -> Row {
    let mut all_params = vec![("what", scenario.into())];
    all_params.extend(params);
    all_params.push(("metric", metric.into()));
    Row::new(Experiment::Detection, all_params, measured)
}

/// The detection times and message cost of one crash. The times are those at which the first, the median and
/// the last observer marked the node as unreachable, in gossip intervals after the crash. The cost is the
/// number of extra datagrams that each node sent meanwhile, beyond its regular rounds.
struct CrashDetectionStats {
    first_observer_intervals: f64,
    median_observer_intervals: f64,
    last_observer_intervals: f64,
    extra_messages_per_node: f64,
}

fn measure_crash_detection_times(lab: &Lab<'_>) -> Vec<Row> {
    let default_patience_cases = [5, 30, 128, 1_000]
        .into_iter()
        .flat_map(|node_count| [0, 100, 250].map(|loss| (node_count, loss, 2)));
    let other_patience_cases =
        [0, 5].into_iter().flat_map(|patience| [0, 100, 250].map(|loss| (128, loss, patience)));
    let mut rows = Vec::new();
    for (node_count, loss, patience) in
        default_patience_cases.chain(other_patience_cases).chain([(10_000, 0, 2)])
    {
        let label =
            format!("detection, a crash among {node_count}, loss {loss} in 1000, patience {patience}");
        let runs = (8_000 / node_count).clamp(1, 60);
        let stats_by_run = lab.collect_parallel_runs(&label, runs, |rng| {
            simulate_crashes(node_count, PerMille(loss), patience, rng)
        });
        let crash_stats: Vec<_> = stats_by_run.into_iter().flatten().collect();
        let row = |metric: &str, measured: f64| {
            let loss = f64::from(loss) / 1_000.0;
            let patience = patience as usize;
            let params =
                vec![("nodes", node_count.into()), ("loss", loss.into()), ("patience", patience.into())];
            result_row("crash", params, metric, measured)
        };
        let sample = |metric: fn(&CrashDetectionStats) -> f64| Sample::new(crash_stats.iter().map(metric));
        let median_observer = sample(|stats| stats.median_observer_intervals).median();
        let last_observer = sample(|stats| stats.last_observer_intervals).median();
        let has_goal = patience == 2 && node_count <= 1_000;
        rows.extend([
            row("first_observer_intervals", sample(|stats| stats.first_observer_intervals).median()),
            if has_goal {
                row("median_observer_intervals", median_observer).with_expected(2.9).at_most(3.2)
            } else {
                row("median_observer_intervals", median_observer)
            },
            if has_goal {
                row("last_observer_intervals", last_observer).with_expected(2.9).at_most(3.5)
            } else {
                row("last_observer_intervals", last_observer)
            },
            row("last_observer_p90", sample(|stats| stats.last_observer_intervals).percentile(90)),
            row(
                "last_after_first_intervals",
                Sample::new(
                    crash_stats
                        .iter()
                        .map(|stats| stats.last_observer_intervals - stats.first_observer_intervals),
                )
                .mean(),
            ),
            row("messages_per_node_beside_rounds", sample(|stats| stats.extra_messages_per_node).mean()),
        ]);
    }
    rows
}

/// Starts a cluster, crashes nodes in it, and returns the measurements of each crash. A cluster of 1,000
/// nodes or more has five crashes in sequence, and a smaller one has a single crash.
fn simulate_crashes(
    node_count: usize,
    loss: PerMille,
    patience: u32,
    rng: &mut LabRng,
) -> Vec<CrashDetectionStats> {
    let config = Config { patience, ..Config::new("lab") };
    let (mut sim, mut nodes) = start_lan_cluster(node_count, &config, loss, rng);
    let crash_count = if node_count < 1_000 { 1 } else { 5 };
    (0..crash_count).map(|_| simulate_one_crash(&mut sim, &mut nodes, rng)).collect()
}

fn simulate_one_crash(
    sim: &mut Simulation,
    nodes: &mut Vec<NodeIndex>,
    rng: &mut LabRng,
) -> CrashDetectionStats {
    sim.run(GOSSIP_INTERVAL + random_offset_within_interval(rng));
    let victim = nodes.swap_remove(rng.gen_below(nodes.len()));
    let victim_id = sim.id(victim);
    let counts_before = sim.counts();
    sim.crash(victim);
    let has_convicted = |core: &Gossiper| core.member_state(victim_id) == Some(MemberState::Unreachable);
    let times = sim.run_until_each(nodes, 600 * GOSSIP_INTERVAL, has_convicted);
    assert_eq!(times.len(), nodes.len(), "all convict it within 600 intervals");
    let intervals_at_rank = |rank: usize| times[rank].as_secs_f64();
    let counts = sim.counts() - counts_before;
    let last_observer_intervals = intervals_at_rank(times.len() - 1);
    // Each node sends one SYN per interval anyway, so subtract the number of elapsed intervals.
    let extra_messages_per_node =
        (counts.syns + counts.help + counts.pushes) as f64 / nodes.len() as f64 - last_observer_intervals;
    CrashDetectionStats {
        first_observer_intervals: intervals_at_rank(0),
        median_observer_intervals: intervals_at_rank(times.len() / 2),
        last_observer_intervals,
        extra_messages_per_node,
    }
}

/// Counts how often nodes selected by `is_subject` were marked as unreachable at or after `since`. If several
/// observers mark the same node, each counts separately.
pub(crate) fn count_convictions(
    sim: &Simulation,
    since: Moment,
    is_subject: impl Fn(NodeIndex) -> bool,
) -> usize {
    count_convictions_by_observers(sim, since, |_| true, is_subject)
}

/// Counts how often nodes selected by `is_observer` marked nodes selected by `is_subject` as unreachable, at
/// or after `since`.
pub(crate) fn count_convictions_by_observers(
    sim: &Simulation,
    since: Moment,
    is_observer: impl Fn(NodeIndex) -> bool,
    is_subject: impl Fn(NodeIndex) -> bool,
) -> usize {
    let subject_names: Vec<_> =
        sim.node_indices().into_iter().filter(|&node| is_subject(node)).map(|node| sim.name(node)).collect();
    let count_by_observer = |node: NodeIndex| {
        let events = sim.events(node).iter().filter(|(emitted_at, _)| *emitted_at >= since);
        let is_conviction = |kind: &EventKind| matches!(kind, EventKind::Unreachable { .. });
        events.filter(|(_, event)| is_conviction(&event.kind) && subject_names.contains(&&event.node)).count()
    };
    sim.node_indices().into_iter().filter(|&node| is_observer(node)).map(count_by_observer).sum()
}

/// Measures the fraction of temporary pauses of a node that end with the node being marked as unreachable.
fn measure_paused_node_convictions(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for (patience, stall_tenths, expected) in
        [(2, 19, 0.0), (2, 25, 0.28), (2, 40, 0.84), (5, 25, 0.0), (5, 40, 0.0)]
    {
        let label = format!("detection, stalls of {stall_tenths} tenths, patience {patience}");
        let convicted_fractions = lab.collect_parallel_runs(&label, 8, |rng| {
            simulate_node_pauses(patience, GOSSIP_INTERVAL * stall_tenths / 10, rng)
        });
        let params = vec![
            ("nodes", 64.into()),
            ("patience", (patience as usize).into()),
            ("stall", (f64::from(stall_tenths) / 10.0).into()),
        ];
        let row = result_row("stall", params, "share_convicted", Sample::new(convicted_fractions).mean())
            .with_expected(expected);
        rows.push(if stall_tenths < patience * 10 { row.at_most(0.02) } else { row });
    }
    rows
}

fn simulate_node_pauses(patience: u32, stall_duration: Duration, rng: &mut LabRng) -> f64 {
    const STALLS_PER_RUN: usize = 20;
    let config = Config { patience, ..Config::new("lab") };
    let (mut sim, nodes) = start_lan_cluster(64, &config, PerMille(10), rng);
    let mut convicted_stalls = 0;
    for _ in 0..STALLS_PER_RUN {
        let victim = nodes[rng.gen_below(nodes.len())];
        let since = sim.moment();
        sim.pause(victim, PausedDelivery::Wait);
        sim.run(stall_duration);
        sim.resume(victim);
        sim.run(12 * GOSSIP_INTERVAL + random_offset_within_interval(rng));
        convicted_stalls += usize::from(count_convictions(&sim, since, |node| node == victim) > 0);
    }
    convicted_stalls as f64 / STALLS_PER_RUN as f64
}

/// A network or node fault under which false positives are measured. No node crashes under any of them.
///
/// Do not rename the variants: their `Debug` text seeds the random numbers of each measurement.
#[derive(Debug, Clone, Copy)]
enum NetworkConditions {
    /// Each message is lost independently with this probability, in thousandths.
    Loss(u16),
    /// Links drop all messages for a tenth of the time, in bursts of five messages on average.
    Bursts,
    /// One node loses 80 % of the messages that it sends and receives.
    LossyNode,
    /// Thirty random links drop all messages in one direction.
    OneWay,
    /// Four nodes take turns pausing for two and a half gossip intervals. This shows whether the other,
    /// healthy nodes are wrongly marked as unreachable as a result.
    StalledObservers,
}

impl NetworkConditions {
    const ALL: [Self; 7] = [
        Self::Loss(0),
        Self::Loss(100),
        Self::Loss(250),
        Self::Bursts,
        Self::LossyNode,
        Self::OneWay,
        Self::StalledObservers,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Loss(_) => "loss",
            Self::Bursts => "bursts",
            Self::LossyNode => "one lossy node",
            Self::OneWay => "one-way links",
            Self::StalledObservers => "stalled observers",
        }
    }

    fn apply(self, sim: &mut Simulation, nodes: &[NodeIndex], rng: &mut LabRng) {
        let mut add_fault = |links, fault| {
            sim.network.add_rule(Rule { links, fault });
        };
        match self {
            Self::Loss(loss_permille) => sim.network.loss = PerMille(loss_permille),
            Self::Bursts => add_fault(
                Links::All,
                LinkFault::Bursts { begins: PerMille(22), ends: PerMille(200), loss: PerMille(1_000) },
            ),
            Self::LossyNode => {
                let others = nodes[1..].iter().copied();
                add_fault(Links::between([nodes[0]], others), LinkFault::Loss(PerMille(800)));
            }
            Self::OneWay => {
                for _ in 0..30 {
                    let from = rng.gen_below(nodes.len());
                    let to = rng.gen_index_excluding(from, nodes.len());
                    add_fault(Links::from_to([nodes[from]], [nodes[to]]), LinkFault::Cut);
                }
            }
            Self::StalledObservers => {}
        }
    }

    /// Returns whether these conditions make `node` itself faulty, in which case marking it as unreachable is
    /// not a false positive.
    fn is_faulty_node(self, node: NodeIndex) -> bool {
        match self {
            Self::Loss(_) | Self::Bursts | Self::OneWay => false,
            Self::LossyNode => node.0 == 0,
            Self::StalledObservers => node.0 < 4,
        }
    }
}

/// The results of one run in which no node crashed: how often nodes were nevertheless marked as unreachable,
/// and the network traffic.
struct FalsePositiveStats {
    healthy_node_convictions_per_node_hour: f64,
    faulty_node_convictions_per_node_hour: f64,
    probes_per_node_second: f64,
    bytes_per_node_second: f64,
}

fn measure_false_positives(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for conditions in NetworkConditions::ALL {
        for patience in [0, 2, 5] {
            let label = format!("detection, {conditions:?}, patience {patience}");
            // Only the rows with a patience of 2 have an accepted range, and checking it needs many
            // node-hours.
            let runs = if patience == 2 { 4 } else { 2 };
            let stats_by_run = lab.collect_parallel_runs(&label, runs, |rng| {
                simulate_without_crashes(conditions, patience, rng)
            });
            let mean =
                |metric: fn(&FalsePositiveStats) -> f64| Sample::new(stats_by_run.iter().map(metric)).mean();
            let row = |metric: &str, measured| {
                let loss = if let NetworkConditions::Loss(loss_permille) = conditions {
                    f64::from(loss_permille) / 1_000.0
                } else {
                    0.0
                };
                let params = vec![
                    ("nodes", 64.into()),
                    ("loss", loss.into()),
                    ("patience", (patience as usize).into()),
                ];
                result_row(conditions.name(), params, metric, measured)
            };
            let healthy_row = row(
                "false_convictions_per_node_hour",
                mean(|stats| stats.healthy_node_convictions_per_node_hour),
            );
            rows.push(match conditions {
                NetworkConditions::Loss(0 | 100) if patience == 2 => {
                    healthy_row.with_expected(0.0).at_most(0.0)
                }
                NetworkConditions::Loss(250) if patience == 2 => healthy_row.with_expected(0.0).at_most(0.01),
                NetworkConditions::Loss(_)
                | NetworkConditions::Bursts
                | NetworkConditions::LossyNode
                | NetworkConditions::OneWay
                | NetworkConditions::StalledObservers => healthy_row,
            });
            if matches!(conditions, NetworkConditions::LossyNode | NetworkConditions::StalledObservers) {
                rows.push(row(
                    "convictions_of_the_ill_per_node_hour",
                    mean(|stats| stats.faulty_node_convictions_per_node_hour),
                ));
            }
            rows.push(row("probes_per_node_second", mean(|stats| stats.probes_per_node_second)));
            rows.push(row("bytes_per_node_second", mean(|stats| stats.bytes_per_node_second)));
        }
    }
    rows
}

fn simulate_without_crashes(
    conditions: NetworkConditions,
    patience: u32,
    rng: &mut LabRng,
) -> FalsePositiveStats {
    const RUN_DURATION_SECS: u32 = 900;
    let config = Config { patience, ..Config::new("lab") };
    let (mut sim, nodes) = start_lan_cluster(64, &config, PerMille(0), rng);
    conditions.apply(&mut sim, &nodes, rng);
    sim.run(30 * GOSSIP_INTERVAL);
    let since = sim.moment();
    let counts_before = sim.counts();
    let mut remaining_secs = RUN_DURATION_SECS;
    while remaining_secs > 0 {
        if let NetworkConditions::StalledObservers = conditions {
            let stalled_node = nodes[(remaining_secs / 10 % 4) as usize];
            sim.pause(stalled_node, PausedDelivery::Wait);
            sim.run(GOSSIP_INTERVAL * 5 / 2);
            sim.resume(stalled_node);
            sim.run(GOSSIP_INTERVAL * 15 / 2);
            remaining_secs = remaining_secs.saturating_sub(10);
        } else {
            sim.run(remaining_secs * GOSSIP_INTERVAL);
            remaining_secs = 0;
        }
    }
    let counts = sim.counts() - counts_before;
    let node_seconds = f64::from(RUN_DURATION_SECS) * nodes.len() as f64;
    let conviction_count = |is_faulty: bool| {
        count_convictions(&sim, since, |node| conditions.is_faulty_node(node) == is_faulty) as f64
    };
    FalsePositiveStats {
        healthy_node_convictions_per_node_hour: conviction_count(false) * 3_600.0 / node_seconds,
        faulty_node_convictions_per_node_hour: conviction_count(true) * 3_600.0 / node_seconds,
        probes_per_node_second: (counts.syns + counts.help) as f64 / node_seconds,
        bytes_per_node_second: counts.bytes as f64 / node_seconds,
    }
}

/// Plots the false positive rate against the crash detection time, with one series per loss rate and one
/// point per value of the `patience` setting (the suspicion timeout).
fn plot_false_positive_tradeoff(rows: &[Row]) -> Figure {
    let find_measured = |scenario: &str, metric: &str, loss: f64, patience: f64| {
        let is_match = |row: &&Row| {
            let node_count = row.numeric_param("nodes");
            row.param_equals("what", scenario)
                && row.param_equals("metric", metric)
                && (node_count == 128.0 || node_count == 64.0)
                && row.numeric_param("loss") == loss
                && row.numeric_param("patience") == patience
        };
        rows.iter().find(is_match).map(|row| row.measured)
    };
    let series_for_loss = |(colour, loss): (usize, f64)| {
        let point = |patience: f64| {
            let detection_intervals = find_measured("crash", "median_observer_intervals", loss, patience)?;
            Some((
                detection_intervals,
                find_measured("loss", "false_convictions_per_node_hour", loss, patience)?,
            ))
        };
        let points = [0.0, 2.0, 5.0].into_iter().filter_map(point).collect();
        Series::new(
            format!("{} % loss; patience of 0, 2 and 5 intervals", loss * 100.0),
            colour,
            SeriesStyle::Points,
            points,
        )
    };
    Figure {
        title: "False positives against detection time".to_owned(),
        x: Axis::linear("gossip intervals until the median node detects a crash"),
        y: Axis::linear("false positives per node-hour"),
        series: [0.0, 0.1, 0.25].into_iter().enumerate().map(series_for_loss).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_nodes_detect_a_crash_at_nearly_the_same_time() {
        let stats = &simulate_crashes(40, PerMille(0), 2, &mut LabRng::new(1, "crash", 0))[0];
        assert!(
            stats.first_observer_intervals >= 2.0
                && stats.last_observer_intervals - stats.first_observer_intervals < 0.15,
            "{} {}",
            stats.first_observer_intervals,
            stats.last_observer_intervals
        );
    }

    #[test]
    fn lossless_run_has_traffic_but_no_false_positives() {
        let stats = simulate_without_crashes(NetworkConditions::Loss(0), 2, &mut LabRng::new(1, "calm", 0));
        assert!(
            stats.healthy_node_convictions_per_node_hour == 0.0
                && stats.probes_per_node_second > 0.9
                && stats.bytes_per_node_second > 100.0
        );
    }
}
