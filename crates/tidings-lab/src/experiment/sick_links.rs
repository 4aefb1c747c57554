//! The `sick-links` experiment: the scenarios with which Suresh et al. 2018 (Rapid) compare membership
//! services.
//!
//! The scenarios are a few nodes with faulty links, ten simultaneous crashes, and a thousand nodes joining
//! through one seed. The first two run in both the full protocol and plain SWIM with memberlist's settings.
//! The results also list the paper's figures for other systems.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_core::{Config, Gossiper, MemberState};
use tidings_world::{LinkFault, Links, NodeIndex, PerMille, Rule, Simulation};

use crate::experiment::Experiment;
use crate::experiment::detection::{count_convictions_by_observers, start_lan_cluster};
use crate::findings::{Findings, Param, Row};
use crate::models::rng::LabRng;
use crate::models::swim_cluster::{self, SwimCluster};
use crate::report::figure::{Axis, Figure, Series, SeriesStyle};
use crate::runner::Lab;
use crate::statistics::Sample;
use crate::workloads::sim_cluster_setup::GOSSIP_INTERVAL;

const NODE_COUNT: usize = 300;
/// The number of nodes with faulty links, which is 1 % of the cluster.
const FAULTY_NODE_COUNT: usize = 3;
/// The number of nodes that crash at the same time in the simultaneous-crash scenario.
const CRASHED_NODE_COUNT: usize = 10;
/// The number of nodes in the simultaneous-crash and mass-join scenarios.
const LARGE_CLUSTER_SIZE: usize = 1_000;
/// The length of a faulty-link scenario, in gossip intervals.
const RUN_LENGTH_INTERVALS: u32 = 160;
/// The time between two samples of each healthy node's live member count, in gossip intervals.
const SAMPLE_EVERY_INTERVALS: u32 = 4;
/// The time that a suspected SWIM member has to refute the suspicion, in microseconds. Twelve protocol
/// periods is memberlist's value for hundreds of members on a LAN.
const SWIM_SUSPICION_TIMEOUT_MICROS: u64 = 12 * swim_cluster::MICROS_PER_SECOND;

/// The way in which the links of the faulty nodes misbehave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FaultPattern {
    /// The faulty nodes lose 80 % of the messages that they send.
    OutboundLoss,
    /// The faulty nodes receive nothing for 20 of every 40 gossip intervals.
    InboundOutages,
    /// All messages that the faulty nodes send are lost for 20 of every 40 gossip intervals.
    OutboundOutages,
}

/// The healthy nodes' view of the membership during one run with faulty links.
struct MembershipObservations {
    /// The number of times that a healthy node marked another healthy node as unreachable.
    false_convictions: f64,
    /// The distinct live member counts that any healthy node reported in any sample.
    observed_cluster_sizes: BTreeSet<usize>,
    /// The live member count at each sampling time, averaged over the healthy nodes.
    mean_cluster_size_series: Vec<f64>,
}

/// Runs the `sick-links` experiment.
pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = Vec::new();
    let mut figures = Vec::new();
    for fault in [FaultPattern::OutboundLoss, FaultPattern::InboundOutages, FaultPattern::OutboundOutages] {
        let measure = |detector: &str, simulate: fn(FaultPattern, &mut LabRng) -> MembershipObservations| {
            let label = format!("sick-links, {}, {detector}", fault.name());
            lab.collect_parallel_runs(&label, 1, |rng| simulate(fault, rng))
        };
        let protocol_runs = measure("protocol", simulate_tidings);
        let swim_runs = measure("swim", simulate_swim);
        for (detector, runs) in [("protocol", &protocol_runs), ("swim", &swim_runs)] {
            let row = |metric, measured| result_row(fault.name(), detector, NODE_COUNT, metric, measured);
            let false_convictions_row = row(
                "convictions_of_the_healthy_by_the_healthy",
                runs.iter().map(|run| run.false_convictions).sum(),
            );
            rows.push(if detector == "protocol" {
                false_convictions_row.with_expected(0.0).at_most(0.0)
            } else {
                false_convictions_row
            });
            let cluster_sizes =
                runs.iter().flat_map(|run| &run.observed_cluster_sizes).collect::<BTreeSet<_>>();
            rows.push(row("cluster_sizes_seen", cluster_sizes.len() as f64));
            rows.push(row("smallest_cluster_seen", cluster_sizes.first().map_or(0.0, |size| **size as f64)));
        }
        figures.push(build_figure(fault, &protocol_runs, &swim_runs));
    }
    rows.extend(measure_simultaneous_crashes(lab));
    rows.extend(measure_mass_join(lab));
    Findings { experiment: Experiment::SickLinks, rows, figures }
}

fn result_row(scenario: &str, detector: &str, node_count: usize, metric: &str, measured: f64) -> Row {
    let params: Vec<(&'static str, Param)> = vec![
        ("what", scenario.into()),
        ("nodes", node_count.into()),
        ("detector", detector.into()),
        ("metric", metric.into()),
    ];
    Row::new(Experiment::SickLinks, params, measured)
}

impl FaultPattern {
    fn name(self) -> &'static str {
        match self {
            Self::OutboundLoss => "3 lose 80 % of what they send",
            Self::InboundOutages => "3 are deaf for 20 of 40",
            Self::OutboundOutages => "3 are mute for 20 of 40",
        }
    }

    /// Returns whether the fault is active during gossip interval number `interval`.
    fn is_active_in_interval(self, interval: u32) -> bool {
        self == Self::OutboundLoss || interval % 40 < 20
    }
}

fn simulate_tidings(fault: FaultPattern, rng: &mut LabRng) -> MembershipObservations {
    let (mut sim, nodes) = start_lan_cluster(NODE_COUNT, &Config::new("lab"), PerMille(0), rng);
    let (faulty_nodes, healthy_nodes) = nodes.split_at(FAULTY_NODE_COUNT);
    let since = sim.moment();
    let mut active_rule = None;
    let mut cluster_sizes = BTreeSet::new();
    let mut mean_cluster_sizes = Vec::new();
    for interval in (0..RUN_LENGTH_INTERVALS).step_by(SAMPLE_EVERY_INTERVALS as usize) {
        match active_rule {
            None if fault.is_active_in_interval(interval) => {
                let [faulty_nodes, all_nodes] = [faulty_nodes, &nodes].map(|group| group.iter().copied());
                let links = if fault == FaultPattern::InboundOutages {
                    Links::from_to(all_nodes, faulty_nodes)
                } else {
                    Links::from_to(faulty_nodes, all_nodes)
                };
                let link_fault = if fault == FaultPattern::OutboundLoss {
                    LinkFault::Loss(PerMille(800))
                } else {
                    LinkFault::Cut
                };
                active_rule = Some(sim.network.add_rule(Rule { links, fault: link_fault }));
            }
            Some(rule_id) if !fault.is_active_in_interval(interval) => {
                sim.network.remove_rule(rule_id);
                active_rule = None;
            }
            Some(_) | None => {}
        }
        sim.run(SAMPLE_EVERY_INTERVALS * GOSSIP_INTERVAL);
        mean_cluster_sizes.push(sample_live_member_counts(&sim, healthy_nodes, &mut cluster_sizes));
    }
    let false_convictions = count_convictions_by_observers(
        &sim,
        since,
        |node| node.0 >= FAULTY_NODE_COUNT,
        |node| node.0 >= FAULTY_NODE_COUNT,
    ) as f64;
    MembershipObservations {
        false_convictions,
        observed_cluster_sizes: cluster_sizes,
        mean_cluster_size_series: mean_cluster_sizes,
    }
}

/// Returns the mean live member count of `healthy_nodes`, and adds each node's count to `cluster_sizes`.
fn sample_live_member_counts(
    sim: &Simulation,
    healthy_nodes: &[NodeIndex],
    cluster_sizes: &mut BTreeSet<usize>,
) -> f64 {
    let live_counts: Vec<_> = healthy_nodes.iter().map(|&node| sim.core(node).member_counts()[0].1).collect();
    cluster_sizes.extend(&live_counts);
    live_counts.iter().sum::<usize>() as f64 / live_counts.len() as f64
}

fn simulate_swim(fault: FaultPattern, rng: &mut LabRng) -> MembershipObservations {
    const WARMUP_MICROS: u64 = 30 * swim_cluster::MICROS_PER_SECOND;
    let mut swim = SwimCluster::new(NODE_COUNT, SWIM_SUSPICION_TIMEOUT_MICROS, rng);
    swim.run_until(WARMUP_MICROS);
    let mut cluster_sizes = BTreeSet::new();
    let mut mean_cluster_sizes = Vec::new();
    for interval in (0..RUN_LENGTH_INTERVALS).step_by(SAMPLE_EVERY_INTERVALS as usize) {
        let is_active = fault.is_active_in_interval(interval);
        for member in 0..FAULTY_NODE_COUNT {
            match fault {
                FaultPattern::OutboundLoss => swim.set_loss_permille(member, 800, 0),
                FaultPattern::InboundOutages => {
                    swim.set_loss_permille(member, 0, if is_active { 1_000 } else { 0 });
                }
                FaultPattern::OutboundOutages => {
                    swim.set_loss_permille(member, if is_active { 1_000 } else { 0 }, 0);
                }
            }
        }
        swim.run_until(
            WARMUP_MICROS + u64::from(interval + SAMPLE_EVERY_INTERVALS) * swim_cluster::MICROS_PER_SECOND,
        );
        let live_counts: Vec<_> =
            (FAULTY_NODE_COUNT..NODE_COUNT).map(|member| swim.live_member_count(member)).collect();
        cluster_sizes.extend(&live_counts);
        mean_cluster_sizes.push(live_counts.iter().sum::<usize>() as f64 / live_counts.len() as f64);
    }
    let false_convictions = swim
        .convictions
        .iter()
        .filter(|(_, observer, subject)| *observer >= FAULTY_NODE_COUNT && *subject >= FAULTY_NODE_COUNT);
    MembershipObservations {
        false_convictions: false_convictions.count() as f64,
        observed_cluster_sizes: cluster_sizes,
        mean_cluster_size_series: mean_cluster_sizes,
    }
}

/// Crashes ten nodes at once, and measures the time until every survivor has marked all ten as unreachable.
fn measure_simultaneous_crashes(lab: &Lab<'_>) -> Vec<Row> {
    const SCENARIO_LABEL: &str = "10 crash at once";
    let protocol_runs = lab.collect_parallel_runs("sick-links, 10 crash, protocol", 4, |rng| {
        let (mut sim, nodes) = start_lan_cluster(LARGE_CLUSTER_SIZE, &Config::new("lab"), PerMille(0), rng);
        let (crashed_nodes, survivors) = nodes.split_at(CRASHED_NODE_COUNT);
        let counts_before = sim.counts();
        let crashed_at = sim.now();
        for &node in crashed_nodes {
            sim.crash(node);
        }
        let has_convicted_all =
            |core: &Gossiper| core.member_counts()[1] == (MemberState::Unreachable, CRASHED_NODE_COUNT);
        let times = sim.run_until_each(survivors, 600 * GOSSIP_INTERVAL, has_convicted_all);
        assert_eq!(times.len(), survivors.len(), "all know of all");
        let elapsed_secs = (sim.now() - crashed_at).as_secs_f64();
        let bytes_per_node_second =
            (sim.counts() - counts_before).bytes as f64 / survivors.len() as f64 / elapsed_secs;
        (times[times.len() - 1].as_secs_f64(), bytes_per_node_second / 1e3)
    });
    let swim_runs = lab.collect_parallel_runs("sick-links, 10 crash, swim", 4, |rng| {
        let crashed_at =
            30 * swim_cluster::MICROS_PER_SECOND + rng.next_u64() % swim_cluster::MICROS_PER_SECOND;
        let mut swim = SwimCluster::new(LARGE_CLUSTER_SIZE, SWIM_SUSPICION_TIMEOUT_MICROS, rng);
        swim.run_until(crashed_at);
        for member in 0..CRASHED_NODE_COUNT {
            swim.crash(member);
        }
        swim.run_until(crashed_at + 120 * swim_cluster::MICROS_PER_SECOND);
        let last_conviction_at = swim
            .convictions
            .iter()
            .filter(|(_, observer, subject)| *observer >= CRASHED_NODE_COUNT && *subject < CRASHED_NODE_COUNT)
            .map(|(convicted_at, ..)| *convicted_at)
            .max();
        last_conviction_at.map_or(f64::NAN, |last_conviction_at| {
            (last_conviction_at - crashed_at) as f64 / swim_cluster::MICROS_PER_SECOND as f64
        })
    });
    let row = |detector, metric, measured| {
        result_row(SCENARIO_LABEL, detector, LARGE_CLUSTER_SIZE, metric, measured)
    };
    let protocol_median =
        |metric: fn(&(f64, f64)) -> f64| Sample::new(protocol_runs.iter().map(metric)).median();
    vec![
        row("protocol", "all_know_intervals", protocol_median(|run| run.0)).at_most(12.0),
        row("swim", "all_know_intervals", Sample::new(swim_runs).median()),
        row("protocol", "kilobytes_sent_per_node_second", protocol_median(|run| run.1)),
        row("memberlist, published", "kilobytes_sent_per_node_second", 0.64),
        row("Rapid, published", "kilobytes_sent_per_node_second", 0.71),
    ]
}

/// Starts a thousand nodes at once with the first node as their only seed, and measures the time until every
/// node sees all others as live.
fn measure_mass_join(lab: &Lab<'_>) -> Vec<Row> {
    const SCENARIO_LABEL: &str = "all join through one seed";
    let runs = lab.collect_parallel_runs("sick-links, 1000 join", 2, |rng| {
        let mut sim = Simulation::new(rng.next_u64());
        sim.network.latency = (GOSSIP_INTERVAL / 2_000, GOSSIP_INTERVAL * 3 / 2_000);
        let start_node = |index| sim.start(&format!("node-{index}"), Config::new("lab"), &[NodeIndex(0)]);
        let nodes: Vec<_> = (0..LARGE_CLUSTER_SIZE).map(start_node).collect();
        let mut cluster_sizes = BTreeSet::new();
        while sample_live_member_counts(&sim, &nodes, &mut cluster_sizes) < LARGE_CLUSTER_SIZE as f64 {
            assert!(sim.now() < 120 * GOSSIP_INTERVAL, "all know all within 120 intervals");
            sim.run(Duration::from_millis(50));
        }
        let received_bytes: Vec<_> = nodes.iter().map(|&node| sim.received_bytes(node) as f64).collect();
        let mean_received_bytes = received_bytes.iter().sum::<f64>() / LARGE_CLUSTER_SIZE as f64;
        (sim.now().as_secs_f64(), cluster_sizes.len() as f64, received_bytes[0] / mean_received_bytes)
    });
    let row = |detector, metric, measured| {
        result_row(SCENARIO_LABEL, detector, LARGE_CLUSTER_SIZE, metric, measured)
    };
    let mean = |metric: fn(&(f64, f64, f64)) -> f64| Sample::new(runs.iter().map(metric)).mean();
    let mut rows = vec![
        row("protocol", "all_know_all_seconds", mean(|run| run.0)).at_most(15.0),
        row("protocol", "cluster_sizes_seen", mean(|run| run.1)),
        row("protocol", "datagram_bytes_at_the_seed_over_mean", mean(|run| run.2)),
    ];
    for (system, size_count) in
        [("memberlist, published", 901.0), ("ZooKeeper, published", 1_000.0), ("Rapid, published", 4.0)]
    {
        rows.push(row(system, "cluster_sizes_seen", size_count));
    }
    // The paper's join times are for two thousand nodes.
    for (system, seconds) in [("memberlist, published", 95.0), ("Rapid, published", 45.0)] {
        rows.push(result_row(
            SCENARIO_LABEL,
            system,
            2 * LARGE_CLUSTER_SIZE,
            "all_know_all_seconds",
            seconds,
        ));
    }
    rows
}

fn build_figure(
    fault: FaultPattern,
    protocol_runs: &[MembershipObservations],
    swim_runs: &[MembershipObservations],
) -> Figure {
    let to_series = |(colour, (name, runs)): (usize, (&str, &[MembershipObservations]))| {
        let points = runs[0].mean_cluster_size_series.iter().enumerate();
        let points = points
            .map(|(sample_index, mean_size)| {
                ((sample_index + 1) as f64 * f64::from(SAMPLE_EVERY_INTERVALS), *mean_size)
            })
            .collect();
        Series::new(name, colour, SeriesStyle::Line, points)
    };
    Figure {
        title: format!("Live nodes as seen by healthy nodes: {}", fault.name()),
        x: Axis::linear("gossip intervals"),
        y: Axis::linear("mean over 297 healthy nodes"),
        series: [("Tidings", protocol_runs), ("plain SWIM with memberlist's settings", swim_runs)]
            .into_iter()
            .enumerate()
            .map(to_series)
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inbound_outage_makes_swim_member_declare_healthy_members_failed() {
        let rng = &mut LabRng::new(1, "deaf", 0);
        let mut swim = SwimCluster::new(32, 2 * swim_cluster::MICROS_PER_SECOND, rng);
        swim.set_loss_permille(0, 0, 1_000);
        swim.run_until(60 * swim_cluster::MICROS_PER_SECOND);
        assert!(swim.live_member_count(0) < 32 && (1..32).all(|member| swim.live_member_count(member) >= 30));
    }
}
