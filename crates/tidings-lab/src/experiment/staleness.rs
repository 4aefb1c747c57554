//! The `staleness` experiment: reproduces figures 2 and 3 of the Scuttlebutt paper (van Renesse et al. 2008).
//!
//! It measures how stale copies become under each update ordering when messages cannot carry all updates, and
//! the write rate that the paper's flow control settles on. `scuttlebutt.rs` holds the model, and
//! `write_overload.rs` runs the same overload in the full protocol.

use crate::experiment::Experiment;
use crate::findings::{Findings, Row};
use crate::models::rng::LabRng;
use crate::models::scuttlebutt::{ScuttlebuttModel, UpdateOrdering};
use crate::report::figure::{Axis, Figure, Series, SeriesStyle};
use crate::runner::Lab;
use crate::statistics::Sample;
use crate::workloads::write_overload;

/// The number of runs for each measurement.
const RUN_COUNT: usize = 4;

/// The number of nodes in the overload scenario, which compares Scuttlebutt's four update orderings.
pub(crate) const NODE_COUNT: usize = 128;

/// The number of updates that fit in one message, from the moment at which the scenario starts to limit the
/// message size.
const MAX_UPDATES_PER_MESSAGE: usize = 100;

/// The staleness measured during one run of the Scuttlebutt paper's overload scenario, in which nodes write
/// faster than gossip messages can carry the updates.
pub(crate) struct OverloadStaleness {
    /// The number of keys of which a node holds an outdated copy, at the end of each second.
    pub(crate) stale_copies_by_second: Vec<f64>,
    /// The peak age of the stalest copy of a key at one sampled node, before the write overload begins at 25
    /// s, in seconds.
    pub(crate) baseline_staleness_secs: f64,
    /// The peak age of the stalest copy of a key at one sampled node, once the write overload has begun at 25
    /// s, in seconds.
    pub(crate) peak_staleness_secs: f64,
    /// The time from the start of the run until writes had stopped and no copy was stale, in seconds.
    /// Infinite if that never happened.
    pub(crate) converged_after_secs: f64,
}

impl OverloadStaleness {
    pub(crate) fn new() -> Self {
        Self {
            stale_copies_by_second: Vec::new(),
            baseline_staleness_secs: 0.0,
            peak_staleness_secs: 0.0,
            converged_after_secs: f64::INFINITY,
        }
    }

    /// Records the number of stale copies at a node and the age of the stalest copy at the end of `second`.
    /// Returns whether the run is over, because writes have stopped and no copy is stale.
    pub(crate) fn record_second(&mut self, second: u64, stale_copies: f64, max_staleness_secs: f64) -> bool {
        self.stale_copies_by_second.push(stale_copies);
        let peak_secs =
            if second < 25 { &mut self.baseline_staleness_secs } else { &mut self.peak_staleness_secs };
        *peak_secs = peak_secs.max(max_staleness_secs);
        let has_converged = second >= 120 && stale_copies == 0.0;
        if has_converged {
            self.converged_after_secs = (second + 1) as f64;
        }
        has_converged
    }

    /// Pads the per-second series with zeros, so that all runs have the same length and can be averaged.
    pub(crate) fn pad_series_to_run_length(mut self) -> Self {
        self.stale_copies_by_second.resize(160, 0.0);
        self
    }
}

/// Returns the number of writes that each node makes during `second`, following the schedule in figure 2 of
/// the Scuttlebutt paper.
pub(crate) fn writes_in_second(second: u64) -> usize {
    match second {
        0..25 | 75..120 => 1,
        25..75 => 2,
        _ => 0,
    }
}

/// Runs the `staleness` experiment.
pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = Vec::new();
    let mut series = Vec::new();
    let mut stale_copies_by_ordering = Vec::new();
    for (colour, ordering) in UpdateOrdering::ALL.into_iter().enumerate() {
        let label = format!("staleness, {}, overload", ordering.name());
        let runs = lab.collect_parallel_runs(&label, RUN_COUNT, |rng| simulate_overload(ordering, rng));
        let mean_stale_copies: Vec<f64> = (0..runs[0].stale_copies_by_second.len())
            .map(|second| Sample::new(runs.iter().map(|stats| stats.stale_copies_by_second[second])).mean())
            .collect();
        // Average the three seconds around 75 s, because the paper's curves also span more than one second.
        let stale_at_75_secs = mean_stale_copies[73..76].iter().sum::<f64>() / 3.0;
        stale_copies_by_ordering.push(stale_at_75_secs);
        rows.extend(compare_with_paper(ordering, stale_at_75_secs, &runs));
        let points = mean_stale_copies
            .iter()
            .enumerate()
            .map(|(second, &stale_copies)| (second as f64 + 1.0, stale_copies));
        series.push(Series::new(ordering.name(), colour, SeriesStyle::Line, points.collect()));
    }
    rows.extend(update_ordering_ranking_rows(&stale_copies_by_ordering));
    rows.extend(write_overload::measure_tidings_overload(lab));
    rows.extend(measure_flow_control(lab));
    let figure = Figure {
        title: "Stale copies per node (128 nodes, overloaded from 25 to 75 s)".to_owned(),
        x: Axis::linear("seconds"),
        y: Axis::linear("stale copies"),
        series,
    };
    Findings { experiment: Experiment::Staleness, rows, figures: vec![figure] }
}

/// Runs the Scuttlebutt paper's overload scenario with the given update ordering. The message size is limited
/// from 15 s on.
fn simulate_overload(ordering: UpdateOrdering, rng: &mut LabRng) -> OverloadStaleness {
    let mut model = ScuttlebuttModel::new(NODE_COUNT, ordering, rng);
    let phases = model.random_gossip_phases();
    let mut stats = OverloadStaleness::new();
    for second in 0..160 {
        if second == 15 {
            model.max_updates_per_message = MAX_UPDATES_PER_MESSAGE;
        }
        model.run_second(second, &phases, |_| writes_in_second(second), |_, _, _| ());
        let stale_copies = model.stale_replica_counts.iter().sum::<usize>() as f64 / NODE_COUNT as f64;
        if stats.record_second(second, stale_copies, model.max_staleness_secs(0, second)) {
            break;
        }
    }
    stats.pad_series_to_run_length()
}

fn compare_with_paper(
    ordering: UpdateOrdering,
    stale_at_75_secs: f64,
    runs: &[OverloadStaleness],
) -> Vec<Row> {
    let row = |metric: &str, measured| {
        let params = vec![
            ("ordering", ordering.name().into()),
            ("nodes", NODE_COUNT.into()),
            ("room", MAX_UPDATES_PER_MESSAGE.into()),
        ];
        Row::new(Experiment::Staleness, params, measured).with_param("metric", metric)
    };
    // These values are read by eye from the paper's figures 2b and 2a, which show a single run.
    let (published_stale_copies, low, high, published_peak_secs) = match ordering {
        UpdateOrdering::PreciseOldest => (3_250.0, 2_900.0, 3_300.0, 44.0),
        UpdateOrdering::PreciseNewest => (2_100.0, 1_700.0, 2_100.0, 73.0),
        UpdateOrdering::ScuttleBreadth => (3_050.0, 2_500.0, 3_100.0, 62.0),
        UpdateOrdering::ScuttleDepth => (2_230.0, 1_900.0, 2_600.0, 23.0),
    };
    let peak_row =
        row("peak_staleness_s", Sample::new(runs.iter().map(|stats| stats.peak_staleness_secs)).mean());
    let peak_row = match ordering {
        UpdateOrdering::ScuttleDepth => peak_row.with_expected(published_peak_secs).at_most(55.0),
        UpdateOrdering::PreciseOldest | UpdateOrdering::PreciseNewest | UpdateOrdering::ScuttleBreadth => {
            peak_row.with_expected(published_peak_secs).at_least(60.0)
        }
    };
    let baseline_staleness = Sample::new(runs.iter().map(|stats| stats.baseline_staleness_secs)).mean();
    let converged_after = Sample::new(runs.iter().map(|stats| stats.converged_after_secs)).mean();
    vec![
        row("staleness_at_normal_load_s", baseline_staleness).with_expected(5.0).at_most(9.0),
        row("stale_at_75_s", stale_at_75_secs).with_expected(published_stale_copies).within(low, high),
        peak_row,
        row("all_fresh_after_s", converged_after).at_most(132.0),
    ]
}

/// Returns rows that check the Scuttlebutt paper's ranking of the update orderings by number of stale copies.
///
/// From most to fewest, the order is precise-oldest, scuttle-breadth, scuttle-depth and precise-newest.
/// Precise-newest has the fewest stale copies, but those copies stay stale for a long time.
fn update_ordering_ranking_rows(stale_copies_by_ordering: &[f64]) -> Vec<Row> {
    let stale_copies_with = |ordering| {
        UpdateOrdering::ALL
            .iter()
            .position(|&other| other == ordering)
            .map_or(0.0, |index| stale_copies_by_ordering[index])
    };
    let descending = [
        UpdateOrdering::PreciseOldest,
        UpdateOrdering::ScuttleBreadth,
        UpdateOrdering::ScuttleDepth,
        UpdateOrdering::PreciseNewest,
    ];
    let rank_rows = descending.windows(2).map(|pair| {
        let params = vec![
            ("ordering", pair[0].name().into()),
            ("nodes", NODE_COUNT.into()),
            ("room", MAX_UPDATES_PER_MESSAGE.into()),
        ];
        let row =
            Row::new(Experiment::Staleness, params, stale_copies_with(pair[0]) - stale_copies_with(pair[1]));
        row.with_param("metric", &format!("stale_at_75_s more than {}", pair[1].name())).at_least(0.0)
    });
    rank_rows.collect()
}

/// Measures the write rate that nodes reach with the Scuttlebutt paper's flow control. According to the
/// paper's figure 3a, the total write rate per gossip interval is 1.28 times the number of updates that fit
/// in a message.
fn measure_flow_control(lab: &Lab<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for node_count in [64, 128] {
        let label = format!("staleness, capacity of {node_count}");
        let runs = lab.collect_parallel_runs(&label, RUN_COUNT, |rng| simulate_flow_control(node_count, rng));
        for (message_capacity, capacity_index) in [(100, 0), (50, 1)] {
            let row = |metric: &str, metric_of: fn(&FlowControlStats) -> f64| {
                let params = vec![
                    ("ordering", "scuttle-depth".into()),
                    ("nodes", node_count.into()),
                    ("room", message_capacity.into()),
                ];
                let mean = Sample::new(runs.iter().map(|stats| metric_of(&stats[capacity_index]))).mean();
                Row::new(Experiment::Staleness, params, mean).with_param("metric", metric)
            };
            let node_count = node_count as f64;
            let rate_row = row("writes_per_interval", |stats| stats.writes_per_owner_interval);
            let rate_row = Row { measured: rate_row.measured * node_count, ..rate_row };
            let staleness = row("adapted_staleness_s", |stats| stats.peak_staleness_secs);
            rows.extend([
                rate_row.with_relative_tolerance(1.28 * message_capacity as f64, 0.1),
                row("fairness", |stats| stats.jain_fairness).with_expected(1.0).at_least(0.95),
                // In the paper, staleness peaks at 21 s after the message capacity is halved.
                if capacity_index == 0 {
                    staleness.with_expected(5.0).at_most(10.0)
                } else {
                    staleness.at_most(25.0)
                },
            ]);
        }
    }
    rows
}

/// The write rate, fairness and staleness that the Scuttlebutt paper's flow control reaches at one message
/// capacity.
#[derive(Debug, Clone, Copy, Default)]
struct FlowControlStats {
    /// The mean number of writes that each owner is allowed per gossip interval.
    writes_per_owner_interval: f64,
    /// Jain's fairness index of the allowed write rates, which is 1 if all owners have the same rate.
    jain_fairness: f64,
    /// The peak age of the stalest copy of a key at one sampled node, in seconds.
    peak_staleness_secs: f64,
}

/// Simulates the flow control of section 4 of the Scuttlebutt paper. Returns the results for a capacity of
/// 100 updates per message, and for the following period with 50.
///
/// Two nodes that gossip average their allowed write rates. After three consecutive exchanges whose updates
/// do not fit in a message, their initiator reduces its rate by a quarter. After three that fit, it increases
/// its rate by 0.2 writes per interval.
fn simulate_flow_control(node_count: usize, rng: &mut LabRng) -> [FlowControlStats; 2] {
    let mut model = ScuttlebuttModel::new(node_count, UpdateOrdering::ScuttleDepth, rng);
    let phases = model.random_gossip_phases();
    let mut allowed_rates = vec![0.0_f64; node_count];
    let mut write_credits = vec![0.0_f64; node_count];
    let mut streaks = vec![(0, 0); node_count];
    let mut stats_by_capacity = [FlowControlStats::default(); 2];
    for second in 0..180 {
        model.max_updates_per_message = match second {
            0..15 => usize::MAX,
            15..90 => MAX_UPDATES_PER_MESSAGE,
            _ => MAX_UPDATES_PER_MESSAGE / 2,
        };
        let max_rate = model.max_updates_per_message.min(MAX_UPDATES_PER_MESSAGE * 1_000) as f64;
        let mut writes_by_node = vec![0; node_count];
        for node in 0..node_count {
            write_credits[node] += if second < 15 { 0.0 } else { allowed_rates[node] };
            while write_credits[node] >= 1.0 {
                write_credits[node] -= 1.0;
                writes_by_node[node] += 1;
            }
        }
        model.run_second(
            second,
            &phases,
            |node| writes_by_node[node],
            |initiator, peer, overflowed| {
                let mean_rate = (allowed_rates[initiator] + allowed_rates[peer]) / 2.0;
                allowed_rates[initiator] = mean_rate;
                allowed_rates[peer] = mean_rate;
                let (overflow_streak, underflow_streak) = &mut streaks[initiator];
                if overflowed {
                    *overflow_streak += 1;
                    *underflow_streak = 0;
                } else {
                    *overflow_streak = 0;
                    *underflow_streak += 1;
                }
                if *overflow_streak >= 3 {
                    *overflow_streak = 0;
                    allowed_rates[initiator] *= 0.75;
                }
                if *underflow_streak >= 3 {
                    *underflow_streak = 0;
                    allowed_rates[initiator] = (allowed_rates[initiator] + 0.2).min(max_rate);
                }
            },
        );
        let mean_rate = allowed_rates.iter().sum::<f64>() / node_count as f64;
        let mean_square_rate = allowed_rates.iter().map(|rate| rate * rate).sum::<f64>() / node_count as f64;
        let (stats, averaged_secs) = match second {
            0..60 => continue,
            60..90 => (&mut stats_by_capacity[0], 30.0),
            90..130 => (&mut stats_by_capacity[1], 0.0),
            _ => (&mut stats_by_capacity[1], 50.0),
        };
        stats.peak_staleness_secs = stats.peak_staleness_secs.max(model.max_staleness_secs(0, second));
        if averaged_secs > 0.0 {
            stats.writes_per_owner_interval += mean_rate / averaged_secs;
            stats.jain_fairness += mean_rate * mean_rate / mean_square_rate / averaged_secs;
        }
    }
    stats_by_capacity
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flow_control_adapts_the_write_rate_to_message_capacity() {
        let [full_capacity, half_capacity] = simulate_flow_control(64, &mut LabRng::new(1, "capacity", 0));
        assert!(
            (full_capacity.writes_per_owner_interval * 64.0 - 128.0).abs() < 15.0
                && full_capacity.jain_fairness > 0.95,
            "{full_capacity:?}"
        );
        assert!(
            (half_capacity.writes_per_owner_interval * 64.0 - 64.0).abs() < 8.0
                && half_capacity.peak_staleness_secs < 25.0,
            "{half_capacity:?}"
        );
    }

    #[test]
    fn scuttle_depth_ordering_has_lower_peak_staleness_than_newest_first() {
        let run_with = |ordering| simulate_overload(ordering, &mut LabRng::new(1, "overload", 0));
        let scuttle_depth = run_with(UpdateOrdering::ScuttleDepth);
        let precise_newest = run_with(UpdateOrdering::PreciseNewest);
        assert!(
            scuttle_depth.peak_staleness_secs <= 55.0 && precise_newest.peak_staleness_secs >= 60.0,
            "{} {}",
            scuttle_depth.peak_staleness_secs,
            precise_newest.peak_staleness_secs
        );
        assert!(
            scuttle_depth.stale_copies_by_second[74] > precise_newest.stale_copies_by_second[74]
                && scuttle_depth.converged_after_secs <= 132.0
        );
    }
}
