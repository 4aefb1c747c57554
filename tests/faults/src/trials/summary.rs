//! Collects the samples of all trials into a table that compares them with their goals.

use std::collections::BTreeMap;
use std::fmt;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::name_of;

/// An upper limit for a measured quantity.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Goal {
    None,
    /// For every run.
    Worst(f64),
    /// For the median, as a multiple of the baseline's median.
    MedianRatio(f64),
}

/// One quantity, as measured in one trial.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Sample {
    quantity: String,
    /// `None` if the awaited event did not happen.
    value: Option<f64>,
    unit: String,
    goal: Goal,
}

impl Sample {
    pub(super) fn new(quantity: &str, value: Option<f64>, unit: &str, goal: Goal) -> Self {
        Self { quantity: quantity.to_owned(), value, unit: unit.to_owned(), goal }
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.quantity, format_value(self.value.unwrap_or(f64::INFINITY), &self.unit))
    }
}

#[derive(Clone, Copy)]
struct Statistics {
    median: f64,
    worst: f64,
}

impl Statistics {
    fn of(samples: &[Sample]) -> Option<Self> {
        let mut values: Vec<_> = samples.iter().map(|sample| sample.value.unwrap_or(f64::INFINITY)).collect();
        values.sort_by(f64::total_cmp);
        let worst = *values.last()?;
        Some(Self { median: values[(values.len() - 1) / 2].midpoint(values[values.len() / 2]), worst })
    }
}

/// The samples of one quantity in one situation.
#[derive(Default)]
struct Row {
    measured: Vec<Sample>,
    baseline: Vec<Sample>,
}

impl Row {
    /// Returns `None` if there is nothing to compare with.
    fn meets_goal(&self) -> Option<bool> {
        let Statistics { median, worst } = Statistics::of(&self.measured)?;
        let baseline = Statistics::of(&self.baseline);
        let is_within_limit = match self.measured[0].goal {
            Goal::None => return None,
            Goal::Worst(limit) => worst <= limit,
            Goal::MedianRatio(ratio) => median <= ratio * baseline?.median,
        };
        Some(is_within_limit && worst.is_finite())
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(Statistics { median, worst }) = Statistics::of(&self.measured) else { return Ok(()) };
        let Sample { quantity, unit, goal, .. } = &self.measured[0];
        let format = |value| format_value(value, unit);
        let goal = match *goal {
            Goal::None => String::new(),
            Goal::Worst(limit) => format!("{limit} {unit}"),
            Goal::MedianRatio(ratio) => format!("{ratio:.2}x"),
        };
        let verdict = self.meets_goal().map_or("", |is_met| if is_met { "met" } else { "MISSED" });
        let runs = self.measured.len();
        write!(f, "{quantity:<26}{runs:>4}{:>12}{:>12}{goal:>9}  {verdict}", format(median), format(worst))?;
        if let Some(baseline) = Statistics::of(&self.baseline) {
            write!(f, " (median {:.3}x of {}", median / baseline.median, format(baseline.median))?;
            write!(f, ", worst {:.3}x of {})", worst / baseline.worst, format(baseline.worst))?;
        }
        Ok(())
    }
}

/// The rows by situation, and by the position of their quantity among a trial's samples.
pub(super) struct Summary<S>(BTreeMap<(S, usize), Row>);

impl<S: Copy + Ord> Summary<S> {
    pub(super) fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(super) fn add(&mut self, situation: S, is_baseline: bool, samples: Vec<Sample>) {
        for (position, sample) in samples.into_iter().enumerate() {
            let row = self.0.entry((situation, position)).or_default();
            let series = if is_baseline { &mut row.baseline } else { &mut row.measured };
            series.push(sample);
        }
    }

    pub(super) fn has_missed_goal(&self) -> bool {
        self.0.values().any(|row| row.meets_goal() == Some(false))
    }
}

impl<S: ValueEnum> fmt::Display for Summary<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<24}{:<26}RUNS{:>12}{:>12}{:>9}", "SITUATION", "QUANTITY", "MEDIAN", "WORST", "GOAL")?;
        for ((situation, _), row) in &self.0 {
            writeln!(f, "{:<24}{row}", name_of(situation))?;
        }
        Ok(())
    }
}

fn format_value(value: f64, unit: &str) -> String {
    let decimals = if value < 10.0 { 2 } else { 1 };
    if value.is_finite() { format!("{value:.decimals$} {unit}") } else { "timed out".to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meets(goal: Goal, measured: &[Option<f64>], baseline: &[Option<f64>]) -> Option<bool> {
        let samples =
            |values: &[_]| values.iter().map(|&value| Sample::new("ready", value, "s", goal)).collect();
        Row { measured: samples(measured), baseline: samples(baseline) }.meets_goal()
    }

    #[test]
    fn one_slow_or_unfinished_run_misses_a_goal() {
        assert_eq!(meets(Goal::Worst(5.0), &[Some(1.0), Some(5.0), Some(1.0)], &[]), Some(true));
        assert_eq!(meets(Goal::Worst(5.0), &[Some(1.0), Some(5.1), Some(1.0)], &[]), Some(false));
        assert_eq!(meets(Goal::Worst(5.0), &[Some(1.0), None, Some(1.0)], &[]), Some(false));
    }

    #[test]
    fn a_relative_goal_is_judged_against_the_baseline() {
        let measured = [Some(11.0), Some(20.0), Some(9.0)];
        assert_eq!(meets(Goal::MedianRatio(1.2), &measured, &[Some(10.0)]), Some(true));
        assert_eq!(meets(Goal::MedianRatio(1.0), &measured, &[Some(10.0)]), Some(false));
        assert_eq!(meets(Goal::MedianRatio(1.2), &[Some(9.0), None, Some(9.0)], &[Some(10.0)]), Some(false));
        assert_eq!(meets(Goal::MedianRatio(1.2), &measured, &[]), None);
    }
}
