//! How stale copies become if messages have too little room, and how much participants can write at all.

use crate::experiment::Experiment;
use crate::figure::{Axis, Figure, Series, SeriesStyle};
use crate::findings::{Findings, Row};
use crate::overload;
use crate::rng::LabRng;
use crate::runner::Lab;
use crate::sample::Sample;
use crate::scuttlebutt::{ScuttlebuttModel, UpdateOrdering};

/// How often each thing is measured.
const RUN_COUNT: usize = 4;

/// With how many participants the four orderings are compared.
pub(crate) const NODE_COUNT: usize = 128;

/// How many updates go into a message.
const MAX_UPDATES_PER_MESSAGE: usize = 100;

/// How an ordering did under overload.
pub(crate) struct OverloadStats {
    /// How many copies were stale at a participant, at the end of each second.
    pub(crate) stale_copies_by_second: Vec<f64>,
    /// The greatest age of the stalest copy of one participant, in seconds: before the overload, and from then on.
    pub(crate) baseline_staleness_secs: f64,
    pub(crate) peak_staleness_secs: f64,
    /// After how many seconds nothing was stale any more.
    pub(crate) converged_after_secs: f64,
}

impl OverloadStats {
    pub(crate) fn new() -> Self {
        Self {
            stale_copies_by_second: Vec::new(),
            baseline_staleness_secs: 0.0,
            peak_staleness_secs: 0.0,
            converged_after_secs: f64::INFINITY,
        }
    }

    /// Notes the end of a second: how many copies are stale at a participant, and how old the stalest one is. Returns
    /// whether all is over: nothing is stale, and nothing more is written.
    pub(crate) fn record_second(&mut self, second: u64, stale: f64, stalest: f64) -> bool {
        self.stale_copies_by_second.push(stale);
        let worst =
            if second < 25 { &mut self.baseline_staleness_secs } else { &mut self.peak_staleness_secs };
        *worst = worst.max(stalest);
        let is_over = second >= 120 && stale == 0.0;
        if is_over {
            self.converged_after_secs = (second + 1) as f64;
        }
        is_over
    }

    /// Ends the run. The curves of all runs get the same length.
    pub(crate) fn finish(mut self) -> Self {
        self.stale_copies_by_second.resize(160, 0.0);
        self
    }
}

/// How often each participant writes in a second, by the schedule of the paper's figure 2.
pub(crate) fn writes_in_second(second: u64) -> usize {
    match second {
        0..25 | 75..120 => 1,
        25..75 => 2,
        _ => 0,
    }
}

pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = Vec::new();
    let mut series = Vec::new();
    let mut stale = Vec::new();
    for (colour, ordering) in UpdateOrdering::ALL.into_iter().enumerate() {
        let what = format!("staleness, {}, overload", ordering.name());
        let results = lab.measure_runs(&what, RUN_COUNT, |chance| simulate_overload(ordering, chance));
        let curve: Vec<f64> = (0..results[0].stale_copies_by_second.len())
            .map(|second| {
                Sample::new(results.iter().map(|result| result.stale_copies_by_second[second])).mean()
            })
            .collect();
        // The mean of three seconds around 75, as the paper's curves are drawn through more than one.
        let now = curve[73..76].iter().sum::<f64>() / 3.0;
        stale.push(now);
        rows.extend(compare_with_paper(ordering, now, &results));
        let points = curve.iter().enumerate().map(|(second, &stale)| (second as f64 + 1.0, stale));
        series.push(Series::new(ordering.name(), colour, SeriesStyle::Line, points.collect()));
    }
    rows.extend(ordering_rank_rows(&stale));
    rows.extend(overload::measure_protocol_overload(lab));
    rows.extend(measure_flow_control(lab));
    let figure = Figure {
        title: "Stale copies at one of 128, overloaded from 25 to 75 s".to_owned(),
        x: Axis::linear("seconds"),
        y: Axis::linear("stale copies"),
        series,
    };
    Findings { experiment: Experiment::Staleness, rows, figures: vec![figure] }
}

/// Overloads the participants. From 15 s on, messages have little room.
fn simulate_overload(ordering: UpdateOrdering, chance: &mut LabRng) -> OverloadStats {
    let mut world = ScuttlebuttModel::new(NODE_COUNT, ordering, chance);
    let phases = world.random_gossip_phases();
    let mut result = OverloadStats::new();
    for second in 0..160 {
        if second == 15 {
            world.max_updates_per_message = MAX_UPDATES_PER_MESSAGE;
        }
        world.run_second(second, &phases, |_| writes_in_second(second), |_, _, _| ());
        let stale = world.stale_copy_counts.iter().sum::<usize>() as f64 / NODE_COUNT as f64;
        if result.record_second(second, stale, world.max_staleness_secs(0, second)) {
            break;
        }
    }
    result.finish()
}

fn compare_with_paper(ordering: UpdateOrdering, now: f64, results: &[OverloadStats]) -> Vec<Row> {
    let row = |metric: &str, measured| {
        let params = vec![
            ("ordering", ordering.name().into()),
            ("nodes", NODE_COUNT.into()),
            ("room", MAX_UPDATES_PER_MESSAGE.into()),
        ];
        Row::new(Experiment::Staleness, params, measured).with_param("metric", metric)
    };
    // The paper's figures 2b and 2a, read by eye. They show one run.
    let (stale, low, high, peak) = match ordering {
        UpdateOrdering::PreciseOldest => (3_250.0, 2_900.0, 3_300.0, 44.0),
        UpdateOrdering::PreciseNewest => (2_100.0, 1_700.0, 2_100.0, 73.0),
        UpdateOrdering::ScuttleBreadth => (3_050.0, 2_500.0, 3_100.0, 62.0),
        UpdateOrdering::ScuttleDepth => (2_230.0, 1_900.0, 2_600.0, 23.0),
    };
    let peaks =
        row("peak_staleness_s", Sample::new(results.iter().map(|result| result.peak_staleness_secs)).mean());
    let peaks = match ordering {
        UpdateOrdering::ScuttleDepth => peaks.with_expected(peak).at_most(55.0),
        UpdateOrdering::PreciseOldest | UpdateOrdering::PreciseNewest | UpdateOrdering::ScuttleBreadth => {
            peaks.with_expected(peak).at_least(60.0)
        }
    };
    let normal = Sample::new(results.iter().map(|result| result.baseline_staleness_secs)).mean();
    let settled = Sample::new(results.iter().map(|result| result.converged_after_secs)).mean();
    vec![
        row("staleness_at_normal_load_s", normal).with_expected(5.0).at_most(9.0),
        row("stale_at_75_s", now).with_expected(stale).within(low, high),
        peaks,
        row("all_fresh_after_s", settled).at_most(132.0),
    ]
}

/// The oldest first leaves most copies stale, then comes breadth, then depth. The newest first leaves fewest, but these
/// starve.
fn ordering_rank_rows(stale: &[f64]) -> Vec<Row> {
    let at = |ordering| {
        UpdateOrdering::ALL.iter().position(|&other| other == ordering).map_or(0.0, |at| stale[at])
    };
    let descending = [
        UpdateOrdering::PreciseOldest,
        UpdateOrdering::ScuttleBreadth,
        UpdateOrdering::ScuttleDepth,
        UpdateOrdering::PreciseNewest,
    ];
    let pairs = descending.windows(2).map(|pair| {
        let params = vec![
            ("ordering", pair[0].name().into()),
            ("nodes", NODE_COUNT.into()),
            ("room", MAX_UPDATES_PER_MESSAGE.into()),
        ];
        let row = Row::new(Experiment::Staleness, params, at(pair[0]) - at(pair[1]));
        row.with_param("metric", &format!("stale_at_75_s more than {}", pair[1].name())).at_least(0.0)
    });
    pairs.collect()
}

/// How much owners can write in an interval if they adapt. By figure 3a, all together write 1.28 times the room of a
/// message.
fn measure_flow_control(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for nodes in [64, 128] {
        let what = format!("staleness, capacity of {nodes}");
        let results = lab.measure_runs(&what, RUN_COUNT, |chance| simulate_flow_control(nodes, chance));
        for (room, at) in [(100, 0), (50, 1)] {
            let row = |metric: &str, of: fn(&FlowControlStats) -> f64| {
                let params = vec![
                    ("ordering", "scuttle-depth".into()),
                    ("nodes", nodes.into()),
                    ("room", room.into()),
                ];
                let mean = Sample::new(results.iter().map(|result| of(&result[at]))).mean();
                Row::new(Experiment::Staleness, params, mean).with_param("metric", metric)
            };
            let nodes = nodes as f64;
            let rate = row("writes_per_interval", |adapted| adapted.writes_per_owner_interval);
            let rate = Row { measured: rate.measured * nodes, ..rate };
            let staleness = row("adapted_staleness_s", |adapted| adapted.peak_staleness_secs);
            rows.extend([
                rate.with_relative_tolerance(1.28 * room as f64, 0.1),
                row("fairness", |adapted| adapted.jain_fairness).with_expected(1.0).at_least(0.95),
                // In the paper, it is 21 s at most once the room was halved.
                if at == 0 { staleness.with_expected(5.0).at_most(10.0) } else { staleness.at_most(25.0) },
            ]);
        }
    }
    rows
}

/// What owners that adapt come to.
#[derive(Debug, Clone, Copy, Default)]
struct FlowControlStats {
    /// How much each owner may write in an interval, on average.
    writes_per_owner_interval: f64,
    /// How evenly that is shared: Jain's index, which is 1 if all may write as much.
    jain_fairness: f64,
    /// The greatest age of the stalest copy of one participant, in seconds.
    peak_staleness_secs: f64,
}

/// Section 4 of the paper: two owners that gossip share evenly what they may write. After three exchanges with too
/// little room, the owner that began them may write a quarter less. After three with enough room, it may write a fifth
/// of a write more. Returns what comes of it with a room of 100, and then with half of that.
fn simulate_flow_control(nodes: usize, chance: &mut LabRng) -> [FlowControlStats; 2] {
    let mut world = ScuttlebuttModel::new(nodes, UpdateOrdering::ScuttleDepth, chance);
    let phases = world.random_gossip_phases();
    let mut rates = vec![0.0_f64; nodes];
    let mut credits = vec![0.0_f64; nodes];
    let mut streaks = vec![(0, 0); nodes];
    let mut adapted = [FlowControlStats::default(); 2];
    for second in 0..180 {
        world.max_updates_per_message = match second {
            0..15 => usize::MAX,
            15..90 => MAX_UPDATES_PER_MESSAGE,
            _ => MAX_UPDATES_PER_MESSAGE / 2,
        };
        let most = world.max_updates_per_message.min(MAX_UPDATES_PER_MESSAGE * 1_000) as f64;
        let mut writes = vec![0; nodes];
        for node in 0..nodes {
            credits[node] += if second < 15 { 0.0 } else { rates[node] };
            while credits[node] >= 1.0 {
                credits[node] -= 1.0;
                writes[node] += 1;
            }
        }
        world.run_second(
            second,
            &phases,
            |node| writes[node],
            |one, other, is_full| {
                let shared = (rates[one] + rates[other]) / 2.0;
                rates[one] = shared;
                rates[other] = shared;
                let (full, roomy) = &mut streaks[one];
                (*full, *roomy) = if is_full { (*full + 1, 0) } else { (0, *roomy + 1) };
                if *full >= 3 {
                    *full = 0;
                    rates[one] *= 0.75;
                }
                if *roomy >= 3 {
                    *roomy = 0;
                    rates[one] = (rates[one] + 0.2).min(most);
                }
            },
        );
        let mean = rates.iter().sum::<f64>() / nodes as f64;
        let squares = rates.iter().map(|rate| rate * rate).sum::<f64>() / nodes as f64;
        let (phase, settled) = match second {
            0..60 => continue,
            60..90 => (&mut adapted[0], 30.0),
            90..130 => (&mut adapted[1], 0.0),
            _ => (&mut adapted[1], 50.0),
        };
        phase.peak_staleness_secs = phase.peak_staleness_secs.max(world.max_staleness_secs(0, second));
        if settled > 0.0 {
            phase.writes_per_owner_interval += mean / settled;
            phase.jain_fairness += mean * mean / squares / settled;
        }
    }
    adapted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_that_adapt_write_as_much_as_fits() {
        let [full, half] = simulate_flow_control(64, &mut LabRng::new(1, "capacity", 0));
        assert!(
            (full.writes_per_owner_interval * 64.0 - 128.0).abs() < 15.0 && full.jain_fairness > 0.95,
            "{full:?}"
        );
        assert!(
            (half.writes_per_owner_interval * 64.0 - 64.0).abs() < 8.0 && half.peak_staleness_secs < 25.0,
            "{half:?}"
        );
    }

    #[test]
    fn depth_keeps_the_stalest_copy_fresher_than_newest_does() {
        let one = |ordering| simulate_overload(ordering, &mut LabRng::new(1, "overload", 0));
        let depth = one(UpdateOrdering::ScuttleDepth);
        let newest = one(UpdateOrdering::PreciseNewest);
        assert!(
            depth.peak_staleness_secs <= 55.0 && newest.peak_staleness_secs >= 60.0,
            "{} {}",
            depth.peak_staleness_secs,
            newest.peak_staleness_secs
        );
        assert!(
            depth.stale_copies_by_second[74] > newest.stale_copies_by_second[74]
                && depth.converged_after_secs <= 132.0
        );
    }
}
