//! Sick links: the experiments by which Suresh et al. 2018 compare membership services. They run in the full protocol
//! and in plain SWIM with memberlist's settings. Beside the results stands what the paper reports of other services.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_core::{Config, Gossiper, MemberState};

use crate::chance::Chance;
use crate::crew::Lab;
use crate::detection::{cluster, convictions_by};
use crate::experiment::Experiment;
use crate::figure::{Axis, Figure, Marks, Series};
use crate::pings::{self, Pings};
use crate::protocol::INTERVAL;
use crate::row::{Findings, Param, Row};
use crate::sample::Sample;
use tidings_world::{Links, Place, Rule, Share, Simulation, Trouble};

const NODES: usize = 300;
/// How many nodes have sick links: one in a hundred.
const ILL: usize = 3;
/// How many nodes crash at once, and how many nodes there are in that cluster.
const DEAD: usize = 10;
const MANY: usize = 1_000;
/// For how many intervals a cluster is watched, and how many lie between two looks.
const WATCHED: u32 = 160;
const LOOK: u32 = 4;
/// How long a suspect has to refute: twelve periods, as memberlist has it for hundreds of members on a local network.
const SUSPICION: u64 = 12 * pings::SECOND;

/// What is wrong with the links of the sick nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sickness {
    /// Four of five messages that they send are lost.
    Lossy,
    /// For twenty of every forty intervals, nothing that is sent to them arrives.
    Deaf,
    /// For twenty of every forty intervals, nothing that they send arrives.
    Mute,
}

/// What the healthy nodes saw.
struct Seen {
    /// How often a healthy node convicted another healthy one.
    wrong: f64,
    /// All numbers of live nodes that any healthy node showed at any look.
    sizes: BTreeSet<usize>,
    /// The mean of these numbers at each look.
    course: Vec<f64>,
}

pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = Vec::new();
    let mut figures = Vec::new();
    for sickness in [Sickness::Lossy, Sickness::Deaf, Sickness::Mute] {
        let seen = |detector: &str, of: fn(Sickness, &mut Chance) -> Seen| {
            let what = format!("sick-links, {}, {detector}", sickness.name());
            lab.measure(&what, 1, |chance| of(sickness, chance))
        };
        let protocol = seen("protocol", of_protocol);
        let swim = seen("swim", of_swim);
        for (detector, seen) in [("protocol", &protocol), ("swim", &swim)] {
            let of = |metric, measured| row(sickness.name(), detector, NODES, metric, measured);
            let wrong =
                of("convictions_of_the_healthy_by_the_healthy", seen.iter().map(|seen| seen.wrong).sum());
            rows.push(if detector == "protocol" { wrong.expect(0.0).at_most(0.0) } else { wrong });
            let sizes = seen.iter().flat_map(|seen| &seen.sizes).collect::<BTreeSet<_>>();
            rows.push(of("cluster_sizes_seen", sizes.len() as f64));
            rows.push(of("smallest_cluster_seen", sizes.first().map_or(0.0, |size| **size as f64)));
        }
        figures.push(figure(sickness, &protocol, &swim));
    }
    rows.extend(crashes(lab));
    rows.extend(joins(lab));
    Findings { experiment: Experiment::SickLinks, rows, figures }
}

fn row(what: &str, detector: &str, nodes: usize, metric: &str, measured: f64) -> Row {
    let params: Vec<(&'static str, Param)> = vec![
        ("what", what.into()),
        ("nodes", nodes.into()),
        ("detector", detector.into()),
        ("metric", metric.into()),
    ];
    Row::new(Experiment::SickLinks, params, measured)
}

impl Sickness {
    fn name(self) -> &'static str {
        match self {
            Self::Lossy => "3 lose 80 % of what they send",
            Self::Deaf => "3 are deaf for 20 of 40",
            Self::Mute => "3 are mute for 20 of 40",
        }
    }

    /// Whether links are sick in `interval`.
    fn is_on(self, interval: u32) -> bool {
        self == Self::Lossy || interval % 40 < 20
    }
}

fn of_protocol(sickness: Sickness, chance: &mut Chance) -> Seen {
    let (mut sim, places) = cluster(NODES, &Config::new("lab"), Share(0), chance);
    let (ill, well) = places.split_at(ILL);
    let since = sim.moment();
    let mut rule = None;
    let mut sizes = BTreeSet::new();
    let mut course = Vec::new();
    for interval in (0..WATCHED).step_by(LOOK as usize) {
        match rule {
            None if sickness.is_on(interval) => {
                let [ill, all] = [ill, &places].map(|of| of.iter().copied());
                let links = if sickness == Sickness::Deaf {
                    Links::from_to(all, ill)
                } else {
                    Links::from_to(ill, all)
                };
                let trouble =
                    if sickness == Sickness::Lossy { Trouble::Loss(Share(800)) } else { Trouble::Cut };
                rule = Some(sim.network.impose(Rule { links, trouble }));
            }
            Some(holds) if !sickness.is_on(interval) => {
                sim.network.lift(holds);
                rule = None;
            }
            Some(_) | None => {}
        }
        sim.run(LOOK * INTERVAL);
        course.push(look(&sim, well, &mut sizes));
    }
    let wrong = convictions_by(&sim, since, |place| place.0 >= ILL, |place| place.0 >= ILL) as f64;
    Seen { wrong, sizes, course }
}

/// The mean number of nodes that the `well` nodes take for live. Adds all such numbers to `sizes`.
fn look(sim: &Simulation, well: &[Place], sizes: &mut BTreeSet<usize>) -> f64 {
    let live: Vec<_> = well.iter().map(|&place| sim.core(place).counts()[0].1).collect();
    sizes.extend(&live);
    live.iter().sum::<usize>() as f64 / live.len() as f64
}

fn of_swim(sickness: Sickness, chance: &mut Chance) -> Seen {
    const BEGIN: u64 = 30 * pings::SECOND;
    let mut swim = Pings::new(NODES, SUSPICION, chance);
    swim.run(BEGIN);
    let mut sizes = BTreeSet::new();
    let mut course = Vec::new();
    for interval in (0..WATCHED).step_by(LOOK as usize) {
        let is_on = sickness.is_on(interval);
        for member in 0..ILL {
            match sickness {
                Sickness::Lossy => swim.lose(member, 800, 0),
                Sickness::Deaf => swim.lose(member, 0, if is_on { 1_000 } else { 0 }),
                Sickness::Mute => swim.lose(member, if is_on { 1_000 } else { 0 }, 0),
            }
        }
        swim.run(BEGIN + u64::from(interval + LOOK) * pings::SECOND);
        let live: Vec<_> = (ILL..NODES).map(|member| swim.alive(member)).collect();
        sizes.extend(&live);
        course.push(live.iter().sum::<usize>() as f64 / live.len() as f64);
    }
    let wrong = swim.convictions.iter().filter(|(_, by, of)| *by >= ILL && *of >= ILL);
    Seen { wrong: wrong.count() as f64, sizes, course }
}

/// Ten nodes crash at once. Measures when all others know of all ten.
fn crashes(lab: &Lab<'_>) -> Vec<Row> {
    const WHAT: &str = "10 crash at once";
    let protocol = lab.measure("sick-links, 10 crash, protocol", 4, |chance| {
        let (mut sim, places) = cluster(MANY, &Config::new("lab"), Share(0), chance);
        let (dead, others) = places.split_at(DEAD);
        let before = sim.counts();
        let begin = sim.now();
        dead.iter().for_each(|&place| sim.crash(place));
        let knows = |core: &Gossiper| core.counts()[1] == (MemberState::Unreachable, DEAD);
        let times = sim.until_each(others, 600 * INTERVAL, knows);
        assert_eq!(times.len(), others.len(), "all know of all");
        let passed = (sim.now() - begin).as_secs_f64();
        let bytes = (sim.counts() - before).bytes as f64 / others.len() as f64 / passed;
        (times[times.len() - 1].as_secs_f64(), bytes / 1e3)
    });
    let swim = lab.measure("sick-links, 10 crash, swim", 4, |chance| {
        let begin = 30 * pings::SECOND + chance.word() % pings::SECOND;
        let mut swim = Pings::new(MANY, SUSPICION, chance);
        swim.run(begin);
        (0..DEAD).for_each(|member| swim.crash(member));
        swim.run(begin + 120 * pings::SECOND);
        let last =
            swim.convictions.iter().filter(|(_, by, of)| *by >= DEAD && *of < DEAD).map(|(at, ..)| *at).max();
        last.map_or(f64::NAN, |last| (last - begin) as f64 / pings::SECOND as f64)
    });
    let of = |detector, metric, measured| row(WHAT, detector, MANY, metric, measured);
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
fn joins(lab: &Lab<'_>) -> Vec<Row> {
    const WHAT: &str = "all join through one seed";
    let runs = lab.measure("sick-links, 1000 join", 2, |chance| {
        let mut sim = Simulation::new(chance.word());
        sim.network.latency = (INTERVAL / 2_000, INTERVAL * 3 / 2_000);
        let start = |number| sim.start(&format!("node-{number}"), Config::new("lab"), &[Place(0)]);
        let places: Vec<_> = (0..MANY).map(start).collect();
        let mut sizes = BTreeSet::new();
        while look(&sim, &places, &mut sizes) < MANY as f64 {
            assert!(sim.now() < 120 * INTERVAL, "all know all within 120 intervals");
            sim.run(Duration::from_millis(50));
        }
        let received: Vec<_> = places.iter().map(|&place| sim.received(place) as f64).collect();
        let mean = received.iter().sum::<f64>() / MANY as f64;
        (sim.now().as_secs_f64(), sizes.len() as f64, received[0] / mean)
    });
    let of = |detector, metric, measured| row(WHAT, detector, MANY, metric, measured);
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
        rows.push(row(WHAT, who, 2 * MANY, "all_know_all_seconds", time));
    }
    rows
}

fn figure(sickness: Sickness, protocol: &[Seen], swim: &[Seen]) -> Figure {
    let series = |(colour, (name, seen)): (usize, (&str, &[Seen]))| {
        let points = seen[0].course.iter().enumerate();
        let points = points.map(|(look, live)| ((look + 1) as f64 * f64::from(LOOK), *live)).collect();
        Series::new(name, colour, Marks::Line, points)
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
        let chance = &mut Chance::new(1, "deaf", 0);
        let mut swim = Pings::new(32, 2 * pings::SECOND, chance);
        swim.lose(0, 0, 1_000);
        swim.run(60 * pings::SECOND);
        assert!(swim.alive(0) < 32 && (1..32).all(|member| swim.alive(member) >= 30));
    }
}
