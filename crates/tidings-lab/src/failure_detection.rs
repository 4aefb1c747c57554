//! How soon all nodes see a crash, how often living nodes are convicted, and what that costs, in the full protocol.

use std::time::Duration;

use tidings_core::{Config, EventKind, Gossiper, MemberState, Moment};

use crate::experiment::Experiment;
use crate::figure::{Axis, Figure, Series, SeriesStyle};
use crate::findings::{Findings, Param, Row};
use crate::full_protocol::GOSSIP_INTERVAL;
use crate::rng::LabRng;
use crate::runner::Lab;
use crate::sample::Sample;
use crate::{lifeguard, membership_incidents};
use tidings_world::{LinkFault, Links, NodeIndex, PausedDelivery, PerMille, Rule, Simulation};

pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = measure_crashes(lab);
    rows.extend(measure_stalls(lab));
    rows.extend(measure_false_positives(lab));
    rows.extend(membership_incidents::measure_incidents(lab));
    rows.extend(lifeguard::measure_against_swim(lab));
    let figures = vec![build_figure(&rows)];
    Findings { experiment: Experiment::Detection, rows, figures }
}

/// A cluster on a local network, where a message takes 0.5 to 1.5 ms. Its nodes have known each other for a while, and
/// have got used to the losses.
pub(crate) fn start_lan_cluster(
    nodes: usize,
    config: &Config,
    loss: PerMille,
    chance: &mut LabRng,
) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(chance.next_u64());
    sim.network.latency = (GOSSIP_INTERVAL / 2_000, GOSSIP_INTERVAL * 3 / 2_000);
    let places = sim.start_with_known_members(nodes, config);
    sim.network.loss = loss;
    sim.run(
        30 * GOSSIP_INTERVAL + GOSSIP_INTERVAL * u32::try_from(chance.gen_below(1_000)).unwrap_or(0) / 1_000,
    );
    (sim, places)
}

pub(crate) fn result_row(what: &str, params: Vec<(&'static str, Param)>, metric: &str, measured: f64) -> Row {
    let mut all = vec![("what", what.into())];
    all.extend(params);
    all.push(("metric", metric.into()));
    Row::new(Experiment::Detection, all, measured)
}

/// When a crash was convicted by the first of the other nodes, by half of them, and by the last, in intervals. And how
/// many datagrams each node sent in that time beside its rounds.
struct CrashDetectionStats {
    first_observer_intervals: f64,
    median_observer_intervals: f64,
    last_observer_intervals: f64,
    extra_messages_per_node: f64,
}

fn measure_crashes(lab: &Lab<'_>) -> Vec<Row> {
    let at_two = [5, 30, 128, 1_000].into_iter().flat_map(|nodes| [0, 100, 250].map(|loss| (nodes, loss, 2)));
    let others = [0, 5].into_iter().flat_map(|patience| [0, 100, 250].map(|loss| (128, loss, patience)));
    let mut rows = Vec::new();
    for (nodes, loss, patience) in at_two.chain(others).chain([(10_000, 0, 2)]) {
        let what = format!("detection, a crash among {nodes}, loss {loss} in 1000, patience {patience}");
        let runs = (8_000 / nodes).clamp(1, 60);
        let seen =
            lab.measure_runs(&what, runs, |chance| simulate_crashes(nodes, PerMille(loss), patience, chance));
        let seen: Vec<_> = seen.into_iter().flatten().collect();
        let of = |metric: &str, measured: f64| {
            let loss = f64::from(loss) / 1_000.0;
            let patience = patience as usize;
            let params = vec![("nodes", nodes.into()), ("loss", loss.into()), ("patience", patience.into())];
            result_row("crash", params, metric, measured)
        };
        let sample = |of: fn(&CrashDetectionStats) -> f64| Sample::new(seen.iter().map(of));
        let median = sample(|seen| seen.median_observer_intervals).median();
        let last = sample(|seen| seen.last_observer_intervals).median();
        let goal = patience == 2 && nodes <= 1_000;
        rows.extend([
            of("first_observer_intervals", sample(|seen| seen.first_observer_intervals).median()),
            if goal {
                of("median_observer_intervals", median).with_expected(2.9).at_most(3.2)
            } else {
                of("median_observer_intervals", median)
            },
            if goal {
                of("last_observer_intervals", last).with_expected(2.9).at_most(3.5)
            } else {
                of("last_observer_intervals", last)
            },
            of("last_observer_p90", sample(|seen| seen.last_observer_intervals).percentile(90)),
            of(
                "last_after_first_intervals",
                Sample::new(seen.iter().map(|s| s.last_observer_intervals - s.first_observer_intervals))
                    .mean(),
            ),
            of("messages_per_node_beside_rounds", sample(|seen| seen.extra_messages_per_node).mean()),
        ]);
    }
    rows
}

/// Crashes in one cluster. A large cluster has several of them, one after the other.
fn simulate_crashes(
    nodes: usize,
    loss: PerMille,
    patience: u32,
    chance: &mut LabRng,
) -> Vec<CrashDetectionStats> {
    let config = Config { patience, ..Config::new("lab") };
    let (mut sim, mut places) = start_lan_cluster(nodes, &config, loss, chance);
    let crashes = if nodes < 1_000 { 1 } else { 5 };
    (0..crashes).map(|_| simulate_one_crash(&mut sim, &mut places, chance)).collect()
}

fn simulate_one_crash(
    sim: &mut Simulation,
    places: &mut Vec<NodeIndex>,
    chance: &mut LabRng,
) -> CrashDetectionStats {
    sim.run(GOSSIP_INTERVAL + GOSSIP_INTERVAL * u32::try_from(chance.gen_below(1_000)).unwrap_or(0) / 1_000);
    let victim = places.swap_remove(chance.gen_below(places.len()));
    let id = sim.id(victim);
    let before = sim.counts();
    sim.crash(victim);
    let convicts = |core: &Gossiper| core.member_state(id) == Some(MemberState::Unreachable);
    let times = sim.run_until_each(places, 600 * GOSSIP_INTERVAL, convicts);
    assert_eq!(times.len(), places.len(), "all convict it within 600 intervals");
    let at = |number: usize| times[number].as_secs_f64();
    let counts = sim.counts() - before;
    let last = at(times.len() - 1);
    let beside = (counts.syns + counts.help + counts.pushes) as f64 / places.len() as f64 - last;
    CrashDetectionStats {
        first_observer_intervals: at(0),
        median_observer_intervals: at(times.len() / 2),
        last_observer_intervals: last,
        extra_messages_per_node: beside,
    }
}

/// How often the nodes for which `of` is true were convicted. Each observer counts.
pub(crate) fn count_convictions(sim: &Simulation, since: Moment, of: impl Fn(NodeIndex) -> bool) -> usize {
    count_convictions_by(sim, since, |_| true, of)
}

/// The same, but only the observers count for which `by` is true.
pub(crate) fn count_convictions_by(
    sim: &Simulation,
    since: Moment,
    by: impl Fn(NodeIndex) -> bool,
    of: impl Fn(NodeIndex) -> bool,
) -> usize {
    let subjects: Vec<_> =
        sim.node_indices().into_iter().filter(|&place| of(place)).map(|p| sim.name(p)).collect();
    let at = |place: NodeIndex| {
        let events = sim.events(place).iter().filter(|(at, _)| *at >= since);
        let convicts = |kind: &EventKind| matches!(kind, EventKind::Unreachable { .. });
        events.filter(|(_, event)| convicts(&event.kind) && subjects.contains(&&event.node)).count()
    };
    sim.node_indices().into_iter().filter(|&place| by(place)).map(at).sum()
}

/// The share of stalls that end in a conviction.
fn measure_stalls(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for (patience, tenths, expected) in
        [(2, 19, 0.0), (2, 25, 0.28), (2, 40, 0.84), (5, 25, 0.0), (5, 40, 0.0)]
    {
        let what = format!("detection, stalls of {tenths} tenths, patience {patience}");
        let ended = lab.measure_runs(&what, 8, |chance| {
            simulate_stalls(patience, GOSSIP_INTERVAL * tenths / 10, chance)
        });
        let params = vec![
            ("nodes", 64.into()),
            ("patience", (patience as usize).into()),
            ("stall", (f64::from(tenths) / 10.0).into()),
        ];
        let row =
            result_row("stall", params, "share_convicted", Sample::new(ended).mean()).with_expected(expected);
        rows.push(if tenths < patience * 10 { row.at_most(0.02) } else { row });
    }
    rows
}

fn simulate_stalls(patience: u32, length: Duration, chance: &mut LabRng) -> f64 {
    const STALLS_PER_RUN: usize = 20;
    let config = Config { patience, ..Config::new("lab") };
    let (mut sim, places) = start_lan_cluster(64, &config, PerMille(10), chance);
    let mut convicted = 0;
    for _ in 0..STALLS_PER_RUN {
        let victim = places[chance.gen_below(places.len())];
        let since = sim.moment();
        sim.pause(victim, PausedDelivery::Wait);
        sim.run(length);
        sim.resume(victim);
        sim.run(
            12 * GOSSIP_INTERVAL
                + GOSSIP_INTERVAL * u32::try_from(chance.gen_below(1_000)).unwrap_or(0) / 1_000,
        );
        convicted += usize::from(count_convictions(&sim, since, |place| place == victim) > 0);
    }
    convicted as f64 / STALLS_PER_RUN as f64
}

/// What is wrong with the network, or with some nodes, while no node crashes.
#[derive(Debug, Clone, Copy)]
enum NetworkConditions {
    /// Each message is lost with the same chance, in thousandths.
    Loss(u16),
    /// For a tenth of the time, links lose everything: five messages in a row on average.
    Bursts,
    /// One node loses four of five messages, both ways.
    LossyNode,
    /// Thirty links carry nothing, one way.
    OneWay,
    /// Four nodes stall for two and a half intervals, one after the other, again and again. What counts is whether the
    /// other nodes are convicted.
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

    fn apply(self, sim: &mut Simulation, places: &[NodeIndex], chance: &mut LabRng) {
        let mut impose = |links, trouble| {
            sim.network.add_rule(Rule { links, trouble });
        };
        match self {
            Self::Loss(share) => sim.network.loss = PerMille(share),
            Self::Bursts => impose(
                Links::All,
                LinkFault::Bursts { begins: PerMille(22), ends: PerMille(200), loss: PerMille(1_000) },
            ),
            Self::LossyNode => {
                let others = places[1..].iter().copied();
                impose(Links::between([places[0]], others), LinkFault::Loss(PerMille(800)));
            }
            Self::OneWay => {
                for _ in 0..30 {
                    let from = chance.gen_below(places.len());
                    let to = chance.gen_index_excluding(from, places.len());
                    impose(Links::from_to([places[from]], [places[to]]), LinkFault::Cut);
                }
            }
            Self::StalledObservers => {}
        }
    }

    /// Whether the node at `place` is not healthy in this weather.
    fn is_faulty_node(self, place: NodeIndex) -> bool {
        match self {
            Self::Loss(_) | Self::Bursts | Self::OneWay => false,
            Self::LossyNode => place.0 == 0,
            Self::StalledObservers => place.0 < 4,
        }
    }
}

/// What a run in bad weather brought: convictions for each node-hour, and messages and bytes for each node-second.
struct FalsePositiveStats {
    healthy_convictions_per_node_hour: f64,
    faulty_convictions_per_node_hour: f64,
    probes_per_node_second: f64,
    bytes_per_node_second: f64,
}

fn measure_false_positives(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for weather in NetworkConditions::ALL {
        for patience in [0, 2, 5] {
            let what = format!("detection, {weather:?}, patience {patience}");
            // The rows that are judged need hours of many nodes.
            let runs = if patience == 2 { 4 } else { 2 };
            let calms =
                lab.measure_runs(&what, runs, |chance| simulate_without_crashes(weather, patience, chance));
            let mean = |of: fn(&FalsePositiveStats) -> f64| Sample::new(calms.iter().map(of)).mean();
            let of = |metric: &str, measured| {
                let loss = if let NetworkConditions::Loss(share) = weather {
                    f64::from(share) / 1_000.0
                } else {
                    0.0
                };
                let params = vec![
                    ("nodes", 64.into()),
                    ("loss", loss.into()),
                    ("patience", (patience as usize).into()),
                ];
                result_row(weather.name(), params, metric, measured)
            };
            let healthy =
                of("false_convictions_per_node_hour", mean(|calm| calm.healthy_convictions_per_node_hour));
            rows.push(match weather {
                NetworkConditions::Loss(0 | 100) if patience == 2 => healthy.with_expected(0.0).at_most(0.0),
                NetworkConditions::Loss(250) if patience == 2 => healthy.with_expected(0.0).at_most(0.01),
                NetworkConditions::Loss(_)
                | NetworkConditions::Bursts
                | NetworkConditions::LossyNode
                | NetworkConditions::OneWay
                | NetworkConditions::StalledObservers => healthy,
            });
            if matches!(weather, NetworkConditions::LossyNode | NetworkConditions::StalledObservers) {
                rows.push(of(
                    "convictions_of_the_ill_per_node_hour",
                    mean(|calm| calm.faulty_convictions_per_node_hour),
                ));
            }
            rows.push(of("probes_per_node_second", mean(|calm| calm.probes_per_node_second)));
            rows.push(of("bytes_per_node_second", mean(|calm| calm.bytes_per_node_second)));
        }
    }
    rows
}

fn simulate_without_crashes(
    weather: NetworkConditions,
    patience: u32,
    chance: &mut LabRng,
) -> FalsePositiveStats {
    const RUN_DURATION_SECS: u32 = 900;
    let config = Config { patience, ..Config::new("lab") };
    let (mut sim, places) = start_lan_cluster(64, &config, PerMille(0), chance);
    weather.apply(&mut sim, &places, chance);
    sim.run(30 * GOSSIP_INTERVAL);
    let since = sim.moment();
    let before = sim.counts();
    let mut left = RUN_DURATION_SECS;
    while left > 0 {
        if let NetworkConditions::StalledObservers = weather {
            let ill = places[(left / 10 % 4) as usize];
            sim.pause(ill, PausedDelivery::Wait);
            sim.run(GOSSIP_INTERVAL * 5 / 2);
            sim.resume(ill);
            sim.run(GOSSIP_INTERVAL * 15 / 2);
            left = left.saturating_sub(10);
        } else {
            sim.run(left * GOSSIP_INTERVAL);
            left = 0;
        }
    }
    let counts = sim.counts() - before;
    let seconds = f64::from(RUN_DURATION_SECS) * places.len() as f64;
    let count =
        |is_ill: bool| count_convictions(&sim, since, |place| weather.is_faulty_node(place) == is_ill) as f64;
    FalsePositiveStats {
        healthy_convictions_per_node_hour: count(false) * 3_600.0 / seconds,
        faulty_convictions_per_node_hour: count(true) * 3_600.0 / seconds,
        probes_per_node_second: (counts.syns + counts.help) as f64 / seconds,
        bytes_per_node_second: counts.bytes as f64 / seconds,
    }
}

/// False convictions beside the time to detect a crash, by patience, for each loss.
fn build_figure(rows: &[Row]) -> Figure {
    let find = |what: &str, metric: &str, loss: f64, patience: f64| {
        let is_it = |row: &&Row| {
            let nodes = row.numeric_param("nodes");
            row.param_equals("what", what)
                && row.param_equals("metric", metric)
                && (nodes == 128.0 || nodes == 64.0)
                && row.numeric_param("loss") == loss
                && row.numeric_param("patience") == patience
        };
        rows.iter().find(is_it).map(|row| row.measured)
    };
    let series = |(colour, loss): (usize, f64)| {
        let point = |patience: f64| {
            let time = find("crash", "median_observer_intervals", loss, patience)?;
            Some((time, find("loss", "false_convictions_per_node_hour", loss, patience)?))
        };
        let points = [0.0, 2.0, 5.0].into_iter().filter_map(point).collect();
        Series::new(
            format!("{} % lost, patience 0, 2 and 5", loss * 100.0),
            colour,
            SeriesStyle::Points,
            points,
        )
    };
    Figure {
        title: "False convictions and the time to detect".to_owned(),
        x: Axis::linear("intervals until the median observer convicts a crash"),
        y: Axis::linear("false convictions per node-hour"),
        series: [0.0, 0.1, 0.25].into_iter().enumerate().map(series).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_see_a_crash_when_the_first_does() {
        let seen = &simulate_crashes(40, PerMille(0), 2, &mut LabRng::new(1, "crash", 0))[0];
        assert!(
            seen.first_observer_intervals >= 2.0
                && seen.last_observer_intervals - seen.first_observer_intervals < 0.15,
            "{} {}",
            seen.first_observer_intervals,
            seen.last_observer_intervals
        );
    }

    #[test]
    fn weather_is_counted() {
        let calm = simulate_without_crashes(NetworkConditions::Loss(0), 2, &mut LabRng::new(1, "calm", 0));
        assert!(
            calm.healthy_convictions_per_node_hour == 0.0
                && calm.probes_per_node_second > 0.9
                && calm.bytes_per_node_second > 100.0
        );
    }
}
