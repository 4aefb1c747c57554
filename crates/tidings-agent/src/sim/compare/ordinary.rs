//! Compares the statistics of many runs of each scenario with those in the directory's `recorded.json`.
//!
//! Any change to the protocol gives every random seed a new run, so only populations can be compared.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};
use tidings_api::error::{CliError, ExitKind};

use super::run_figures::{RunFigures, TIME_SUFFIX, measure_runs};
use super::{
    MetricComparison, check_scenarios_exist, file_write_error, invalid_baseline_error, list_scenario_files,
    read_baseline,
};

const FILE_NAME: &str = "recorded.json";
const DEFAULT_RUNS: u16 = 2;
const DEFAULT_RECORDED_RUNS: u16 = 200;

const TIME_MARGIN: f64 = 0.25;
/// This is half of what an update waits on average if it is batched.
const MIN_TIME_MARGIN_MS: f64 = 5.0;
const TRAFFIC_MARGIN: f64 = 0.1;
/// No margin is narrower than this many standard errors, which matters only for a few runs.
const NOISE_MARGIN: f64 = 4.0;

/// The statistics of each scenario, by its file name without the extension.
type Record = BTreeMap<String, ScenarioStatistics>;

#[derive(Serialize, Deserialize)]
struct ScenarioStatistics {
    runs: usize,
    late_runs: usize,
    figures: BTreeMap<String, Distribution>,
}

/// The mean of a figure, and its standard deviation between runs.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Distribution {
    mean: u64,
    deviation: u64,
}

impl Distribution {
    fn of(values: &[f64]) -> Self {
        let count = values.len() as f64;
        let mean = values.iter().sum::<f64>() / count;
        let variance = values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / count;
        Self { mean: round(mean), deviation: round(variance.sqrt()) }
    }
}

impl ScenarioStatistics {
    fn of(runs: &[RunFigures]) -> Self {
        let mut figures = BTreeMap::new();
        for name in runs.iter().flat_map(|run| run.values.keys()) {
            figures.entry(name.clone()).or_insert_with(|| {
                Distribution::of(
                    &runs.iter().filter_map(|run| run.values.get(name).copied()).collect::<Vec<_>>(),
                )
            });
        }
        Self { runs: runs.len(), late_runs: runs.iter().filter(|run| run.is_late).count(), figures }
    }

    fn expected_late_runs(&self, runs: usize) -> f64 {
        self.late_runs as f64 * runs as f64 / self.runs.max(1) as f64
    }

    /// Returns the most late runs among `runs` for which `new - old <= 3 * sqrt(new + old)`.
    fn max_late_runs(&self, runs: usize) -> u64 {
        let old = self.expected_late_runs(runs);
        round((old + 4.5 + 3.0 * (2.0 * old + 2.25).sqrt()).floor())
    }

    /// Returns the highest mean of the figure `name` that passes in a sample of `runs`.
    fn max_mean(&self, name: &str, runs: usize) -> Option<u64> {
        let recorded = self.figures.get(name)?;
        let mean = recorded.mean as f64;
        let margin = if name.ends_with(TIME_SUFFIX) {
            (TIME_MARGIN * mean).max(MIN_TIME_MARGIN_MS)
        } else {
            TRAFFIC_MARGIN * mean
        };
        let standard_error =
            recorded.deviation as f64 * (1.0 / runs as f64 + 1.0 / self.runs.max(1) as f64).sqrt();
        Some(round(mean + margin.max(NOISE_MARGIN * standard_error)))
    }

    fn compare_with(
        &self,
        recorded: Option<&Self>,
        scenario: &str,
    ) -> Result<Vec<MetricComparison>, CliError> {
        let mut recorded_names = recorded.iter().flat_map(|recorded| recorded.figures.keys());
        if let Some(name) = recorded_names.find(|name| !self.figures.contains_key(*name)) {
            return Err(CliError::new(
                ExitKind::Failed,
                format!("no run of the scenario {scenario} has a result for the recorded figure {name:?}"),
                "restore the scenario file, or pass its directory and --update",
            ));
        }
        let late_runs = MetricComparison {
            scenario: scenario.to_owned(),
            metric_name: "late runs".to_owned(),
            baseline_value: recorded.map(|recorded| round(recorded.expected_late_runs(self.runs))),
            current_value: self.late_runs as u64,
            limit: recorded.map(|recorded| recorded.max_late_runs(self.runs)),
        };
        let figures = self.figures.iter().map(|(name, current)| MetricComparison {
            scenario: scenario.to_owned(),
            metric_name: name.clone(),
            baseline_value: recorded.and_then(|recorded| Some(recorded.figures.get(name)?.mean)),
            current_value: current.mean,
            limit: recorded.and_then(|recorded| recorded.max_mean(name, self.runs)),
        });
        Ok([late_runs].into_iter().chain(figures).collect())
    }
}

#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // No figure is negative, and the cast saturates.
fn round(value: f64) -> u64 {
    value.round() as u64
}

pub(super) fn is_recorded(dir: &Path) -> bool {
    dir.join(FILE_NAME).exists()
}

/// Runs each scenario in `dir`, and compares it with the record. With `update`, the results replace the record.
pub(super) fn compare(
    dir: &Path,
    runs: Option<u16>,
    update: bool,
) -> Result<Vec<MetricComparison>, CliError> {
    let path = dir.join(FILE_NAME);
    let files = list_scenario_files(dir)?;
    let recorded = if update { None } else { Some(read_record(&path)?) };
    let runs = runs.unwrap_or(if update { DEFAULT_RECORDED_RUNS } else { DEFAULT_RUNS });
    let mut current = Record::new();
    for file in files {
        let name = file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        current.insert(name, ScenarioStatistics::of(&measure_runs(&file, runs)?));
    }
    if update {
        let text = serde_json::to_string_pretty(&current).expect("a record has only text and integers");
        fs::write(&path, text + "\n").map_err(|error| file_write_error(&path, &error.to_string()))?;
    }
    let recorded = recorded.as_ref().unwrap_or(&current);
    check_scenarios_exist(&path, recorded, &current)?;
    let mut comparisons = Vec::new();
    for (name, statistics) in &current {
        comparisons.extend(statistics.compare_with(recorded.get(name), name)?);
    }
    Ok(comparisons)
}

fn read_record(path: &Path) -> Result<Record, CliError> {
    serde_json::from_str(&read_baseline(path)?)
        .map_err(|error| invalid_baseline_error(path, &error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn margins_depend_on_the_kind_of_figure_and_widen_for_few_runs() {
        let limit = |name: &str, mean, runs| {
            let figures = [(name.to_owned(), Distribution { mean, deviation: mean / 10 })].into();
            ScenarioStatistics { runs: 200, late_runs: 0, figures }.max_mean(name, runs).unwrap()
        };
        assert_eq!(limit("bytes", 1_000, 200), 1_100);
        assert_eq!(limit("p50 (ms)", 1_000, 200), 1_250);
        assert_eq!(limit("p50 (ms)", 10, 200), 15);
        assert_eq!(limit("p50 (ms)", 1_000, 1), 1_401);
    }

    #[test]
    fn late_runs_may_rise_by_three_standard_deviations() {
        let recorded = |late_runs| ScenarioStatistics { runs: 200, late_runs, figures: BTreeMap::new() };
        assert_eq!(recorded(0).max_late_runs(200), 9);
        assert_eq!(recorded(10).max_late_runs(40), 14);
    }
}
