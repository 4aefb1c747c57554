//! Sick links: the experiments by which Suresh et al. 2018 compare membership services. They run in the full protocol
//! and in plain SWIM with memberlist's settings. Beside the results stands what the paper reports of other services.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_core::{Config, Gossiper, MemberState};

use crate::experiment::Experiment;
use crate::failure_detection::{count_convictions_by, start_lan_cluster};
use crate::figure::{Axis, Figure, Series, SeriesStyle};
use crate::findings::{Findings, Param, Row};
use crate::full_protocol::GOSSIP_INTERVAL;
use crate::rng::LabRng;
use crate::runner::Lab;
use crate::sample::Sample;
use crate::swim_cluster::{self, SwimCluster};
use tidings_world::{LinkFault, Links, NodeIndex, PerMille, Rule, Simulation};

const NODE_COUNT: usize = 300;
/// How many nodes have sick links: one in a hundred.
const FAULTY_NODE_COUNT: usize = 3;
/// How many nodes crash at once, and how many nodes there are in that cluster.
const CRASHED_NODE_COUNT: usize = 10;
const LARGE_CLUSTER_SIZE: usize = 1_000;
/// For how many intervals a cluster is watched, and how many lie between two looks.
const OBSERVED_INTERVALS: u32 = 160;
const SAMPLE_EVERY_INTERVALS: u32 = 4;
/// How long a suspect has to refute: twelve periods, as memberlist has it for hundreds of members on a local network.
const SWIM_SUSPICION_TIMEOUT: u64 = 12 * swim_cluster::MICROS_PER_SECOND;

/// What is wrong with the links of the sick nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NodeFault {
    /// Four of five messages that they send are lost.
    OutboundLoss,
    /// For twenty of every forty intervals, nothing that is sent to them arrives.
    InboundOutages,
    /// For twenty of every forty intervals, nothing that they send arrives.
    OutboundOutages,
}

/// What the healthy nodes saw.
struct MembershipObservations {
    /// How often a healthy node convicted another healthy one.
    false_convictions: f64,
    /// All numbers of live nodes that any healthy node showed at any look.
    observed_cluster_sizes: BTreeSet<usize>,
    /// The mean of these numbers at each look.
    mean_cluster_size_series: Vec<f64>,
}

pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = Vec::new();
    let mut figures = Vec::new();
    for sickness in [NodeFault::OutboundLoss, NodeFault::InboundOutages, NodeFault::OutboundOutages] {
        let seen = |detector: &str, of: fn(NodeFault, &mut LabRng) -> MembershipObservations| {
            let what = format!("sick-links, {}, {detector}", sickness.name());
            lab.measure_runs(&what, 1, |chance| of(sickness, chance))
        };
        let protocol = seen("protocol", simulate_protocol);
        let swim = seen("swim", simulate_swim);
        for (detector, seen) in [("protocol", &protocol), ("swim", &swim)] {
            let of = |metric, measured| result_row(sickness.name(), detector, NODE_COUNT, metric, measured);
            let wrong = of(
                "convictions_of_the_healthy_by_the_healthy",
                seen.iter().map(|seen| seen.false_convictions).sum(),
            );
            rows.push(if detector == "protocol" { wrong.with_expected(0.0).at_most(0.0) } else { wrong });
            let sizes = seen.iter().flat_map(|seen| &seen.observed_cluster_sizes).collect::<BTreeSet<_>>();
            rows.push(of("cluster_sizes_seen", sizes.len() as f64));
            rows.push(of("smallest_cluster_seen", sizes.first().map_or(0.0, |size| **size as f64)));
        }
        figures.push(build_figure(sickness, &protocol, &swim));
    }
    rows.extend(measure_simultaneous_crashes(lab));
    rows.extend(measure_mass_join(lab));
    Findings { experiment: Experiment::SickLinks, rows, figures }
}

fn result_row(what: &str, detector: &str, nodes: usize, metric: &str, measured: f64) -> Row {
    let params: Vec<(&'static str, Param)> = vec![
        ("what", what.into()),
        ("nodes", nodes.into()),
        ("detector", detector.into()),
        ("metric", metric.into()),
    ];
    Row::new(Experiment::SickLinks, params, measured)
}

impl NodeFault {
    fn name(self) -> &'static str {
        match self {
            Self::OutboundLoss => "3 lose 80 % of what they send",
            Self::InboundOutages => "3 are deaf for 20 of 40",
            Self::OutboundOutages => "3 are mute for 20 of 40",
        }
    }

    /// Whether links are sick in `interval`.
    fn is_active_in(self, interval: u32) -> bool {
        self == Self::OutboundLoss || interval % 40 < 20
    }
}

fn simulate_protocol(sickness: NodeFault, chance: &mut LabRng) -> MembershipObservations {
    let (mut sim, places) = start_lan_cluster(NODE_COUNT, &Config::new("lab"), PerMille(0), chance);
    let (ill, well) = places.split_at(FAULTY_NODE_COUNT);
    let since = sim.moment();
    let mut rule = None;
    let mut sizes = BTreeSet::new();
    let mut course = Vec::new();
    for interval in (0..OBSERVED_INTERVALS).step_by(SAMPLE_EVERY_INTERVALS as usize) {
        match rule {
            None if sickness.is_active_in(interval) => {
                let [ill, all] = [ill, &places].map(|of| of.iter().copied());
                let links = if sickness == NodeFault::InboundOutages {
                    Links::from_to(all, ill)
                } else {
                    Links::from_to(ill, all)
                };
                let trouble = if sickness == NodeFault::OutboundLoss {
                    LinkFault::Loss(PerMille(800))
                } else {
                    LinkFault::Cut
                };
                rule = Some(sim.network.add_rule(Rule { links, trouble }));
            }
            Some(holds) if !sickness.is_active_in(interval) => {
                sim.network.remove_rule(holds);
                rule = None;
            }
            Some(_) | None => {}
        }
        sim.run(SAMPLE_EVERY_INTERVALS * GOSSIP_INTERVAL);
        course.push(sample_live_counts(&sim, well, &mut sizes));
    }
    let wrong = count_convictions_by(
        &sim,
        since,
        |place| place.0 >= FAULTY_NODE_COUNT,
        |place| place.0 >= FAULTY_NODE_COUNT,
    ) as f64;
    MembershipObservations {
        false_convictions: wrong,
        observed_cluster_sizes: sizes,
        mean_cluster_size_series: course,
    }
}

/// The mean number of nodes that the `well` nodes take for live. Adds all such numbers to `sizes`.
fn sample_live_counts(sim: &Simulation, well: &[NodeIndex], sizes: &mut BTreeSet<usize>) -> f64 {
    let live: Vec<_> = well.iter().map(|&place| sim.core(place).member_counts()[0].1).collect();
    sizes.extend(&live);
    live.iter().sum::<usize>() as f64 / live.len() as f64
}

fn simulate_swim(sickness: NodeFault, chance: &mut LabRng) -> MembershipObservations {
    const WARMUP_MICROS: u64 = 30 * swim_cluster::MICROS_PER_SECOND;
    let mut swim = SwimCluster::new(NODE_COUNT, SWIM_SUSPICION_TIMEOUT, chance);
    swim.run_until(WARMUP_MICROS);
    let mut sizes = BTreeSet::new();
    let mut course = Vec::new();
    for interval in (0..OBSERVED_INTERVALS).step_by(SAMPLE_EVERY_INTERVALS as usize) {
        let is_on = sickness.is_active_in(interval);
        for member in 0..FAULTY_NODE_COUNT {
            match sickness {
                NodeFault::OutboundLoss => swim.set_loss_permille(member, 800, 0),
                NodeFault::InboundOutages => swim.set_loss_permille(member, 0, if is_on { 1_000 } else { 0 }),
                NodeFault::OutboundOutages => {
                    swim.set_loss_permille(member, if is_on { 1_000 } else { 0 }, 0);
                }
            }
        }
        swim.run_until(
            WARMUP_MICROS + u64::from(interval + SAMPLE_EVERY_INTERVALS) * swim_cluster::MICROS_PER_SECOND,
        );
        let live: Vec<_> =
            (FAULTY_NODE_COUNT..NODE_COUNT).map(|member| swim.live_member_count(member)).collect();
        sizes.extend(&live);
        course.push(live.iter().sum::<usize>() as f64 / live.len() as f64);
    }
    let wrong =
        swim.convictions.iter().filter(|(_, by, of)| *by >= FAULTY_NODE_COUNT && *of >= FAULTY_NODE_COUNT);
    MembershipObservations {
        false_convictions: wrong.count() as f64,
        observed_cluster_sizes: sizes,
        mean_cluster_size_series: course,
    }
}

/// Ten nodes crash at once. Measures when all others know of all ten.
fn measure_simultaneous_crashes(lab: &Lab<'_>) -> Vec<Row> {
    const SCENARIO_LABEL: &str = "10 crash at once";
    let protocol = lab.measure_runs("sick-links, 10 crash, protocol", 4, |chance| {
        let (mut sim, places) =
            start_lan_cluster(LARGE_CLUSTER_SIZE, &Config::new("lab"), PerMille(0), chance);
        let (dead, others) = places.split_at(CRASHED_NODE_COUNT);
        let before = sim.counts();
        let begin = sim.now();
        dead.iter().for_each(|&place| sim.crash(place));
        let knows =
            |core: &Gossiper| core.member_counts()[1] == (MemberState::Unreachable, CRASHED_NODE_COUNT);
        let times = sim.run_until_each(others, 600 * GOSSIP_INTERVAL, knows);
        assert_eq!(times.len(), others.len(), "all know of all");
        let passed = (sim.now() - begin).as_secs_f64();
        let bytes = (sim.counts() - before).bytes as f64 / others.len() as f64 / passed;
        (times[times.len() - 1].as_secs_f64(), bytes / 1e3)
    });
    let swim = lab.measure_runs("sick-links, 10 crash, swim", 4, |chance| {
        let begin =
            30 * swim_cluster::MICROS_PER_SECOND + chance.next_u64() % swim_cluster::MICROS_PER_SECOND;
        let mut swim = SwimCluster::new(LARGE_CLUSTER_SIZE, SWIM_SUSPICION_TIMEOUT, chance);
        swim.run_until(begin);
        (0..CRASHED_NODE_COUNT).for_each(|member| swim.crash(member));
        swim.run_until(begin + 120 * swim_cluster::MICROS_PER_SECOND);
        let last = swim
            .convictions
            .iter()
            .filter(|(_, by, of)| *by >= CRASHED_NODE_COUNT && *of < CRASHED_NODE_COUNT)
            .map(|(at, ..)| *at)
            .max();
        last.map_or(f64::NAN, |last| (last - begin) as f64 / swim_cluster::MICROS_PER_SECOND as f64)
    });
    let of = |detector, metric, measured| {
        result_row(SCENARIO_LABEL, detector, LARGE_CLUSTER_SIZE, metric, measured)
    };
    let sample = |of: fn(&(f64, f64)) -> f64| Sample::new(protocol.iter().map(of)).median();
    vec![
        of("protocol", "all_know_intervals", sample(|run| run.0)).at_most(12.0),
        of("swim", "all_know_intervals", Sample::new(swim).median()),
        of("protocol", "kilobytes_sent_per_node_second", sample(|run| run.1)),
        of("memberlist, published", "kilobytes_sent_per_node_second", 0.64),
        of("Rapid, published", "kilobytes_sent_per_node_second", 0.71),
    ]
}

/// A thousand nodes start at once, and know the first one alone.
fn measure_mass_join(lab: &Lab<'_>) -> Vec<Row> {
    const SCENARIO_LABEL: &str = "all join through one seed";
    let runs = lab.measure_runs("sick-links, 1000 join", 2, |chance| {
        let mut sim = Simulation::new(chance.next_u64());
        sim.network.latency = (GOSSIP_INTERVAL / 2_000, GOSSIP_INTERVAL * 3 / 2_000);
        let start = |number| sim.start(&format!("node-{number}"), Config::new("lab"), &[NodeIndex(0)]);
        let places: Vec<_> = (0..LARGE_CLUSTER_SIZE).map(start).collect();
        let mut sizes = BTreeSet::new();
        while sample_live_counts(&sim, &places, &mut sizes) < LARGE_CLUSTER_SIZE as f64 {
            assert!(sim.now() < 120 * GOSSIP_INTERVAL, "all know all within 120 intervals");
            sim.run(Duration::from_millis(50));
        }
        let received: Vec<_> = places.iter().map(|&place| sim.received_bytes(place) as f64).collect();
        let mean = received.iter().sum::<f64>() / LARGE_CLUSTER_SIZE as f64;
        (sim.now().as_secs_f64(), sizes.len() as f64, received[0] / mean)
    });
    let of = |detector, metric, measured| {
        result_row(SCENARIO_LABEL, detector, LARGE_CLUSTER_SIZE, metric, measured)
    };
    let mean = |of: fn(&(f64, f64, f64)) -> f64| Sample::new(runs.iter().map(of)).mean();
    let mut rows = vec![
        of("protocol", "all_know_all_seconds", mean(|run| run.0)).at_most(15.0),
        of("protocol", "cluster_sizes_seen", mean(|run| run.1)),
        of("protocol", "datagram_bytes_at_the_seed_over_mean", mean(|run| run.2)),
    ];
    for (who, sizes) in
        [("memberlist, published", 901.0), ("ZooKeeper, published", 1_000.0), ("Rapid, published", 4.0)]
    {
        rows.push(of(who, "cluster_sizes_seen", sizes));
    }
    // The published times are of two thousand nodes.
    for (who, time) in [("memberlist, published", 95.0), ("Rapid, published", 45.0)] {
        rows.push(result_row(SCENARIO_LABEL, who, 2 * LARGE_CLUSTER_SIZE, "all_know_all_seconds", time));
    }
    rows
}

fn build_figure(
    sickness: NodeFault,
    protocol: &[MembershipObservations],
    swim: &[MembershipObservations],
) -> Figure {
    let series = |(colour, (name, seen)): (usize, (&str, &[MembershipObservations]))| {
        let points = seen[0].mean_cluster_size_series.iter().enumerate();
        let points = points
            .map(|(look, live)| ((look + 1) as f64 * f64::from(SAMPLE_EVERY_INTERVALS), *live))
            .collect();
        Series::new(name, colour, SeriesStyle::Line, points)
    };
    Figure {
        title: format!("Nodes that the healthy take for live: {}", sickness.name()),
        x: Axis::linear("intervals"),
        y: Axis::linear("mean over 297 healthy nodes"),
        series: [("the full protocol", protocol), ("plain SWIM, as memberlist has it", swim)]
            .into_iter()
            .enumerate()
            .map(series)
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deaf_member_of_swim_is_told_nothing() {
        let chance = &mut LabRng::new(1, "deaf", 0);
        let mut swim = SwimCluster::new(32, 2 * swim_cluster::MICROS_PER_SECOND, chance);
        swim.set_loss_permille(0, 0, 1_000);
        swim.run_until(60 * swim_cluster::MICROS_PER_SECOND);
        assert!(swim.live_member_count(0) < 32 && (1..32).all(|member| swim.live_member_count(member) >= 30));
    }
}
