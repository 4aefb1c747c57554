//! `tidings sim compare`: a regression check on the time and traffic that scenarios take.
//!
//! Every scenario in a folder is run, and its metrics are compared with those in the folder's
//! `baseline.toml`. The command fails if any metric differs by more than the tolerance. The module `ordinary`
//! compares statistics over many random seeds instead.

mod ordinary;
mod run_figures;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::user_input::{check_toml_size, decode_text_file, read_file};
use tidings_cli::output::{self, Column, OutputArgs, OutputFormat};

use super::run::{fail_on_violation, read_scenario, replay_command};

/// The arguments of `tidings sim compare`.
#[derive(Debug, Args)]
pub(crate) struct CompareArgs {
    /// The directory that contains the scenario files and the recorded baseline (baseline.toml or recorded.json)
    #[arg(value_name = "DIR", default_value = "scenarios")]
    folder: PathBuf,
    /// Save the results of this run as the directory's new baseline
    #[arg(long)]
    update: bool,
    /// How far a result may differ from baseline.toml before the command fails, in per cent
    #[arg(long, value_name = "PERCENT", default_value_t = 5.0, value_parser = parse_tolerance_percent)]
    tolerance: f64,
    /// How many random seeds to run for each scenario that is compared with recorded.json, such as those in
    /// scenarios/ordinary [default: 2, or 200 with --update]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..))]
    runs: Option<u16>,
    #[command(flatten)]
    output_args: OutputArgs,
}

fn parse_tolerance_percent(text: &str) -> Result<f64, String> {
    let percent = text.trim_end_matches('%').parse().ok();
    percent
        .filter(|percent| (0.0..=1_000.0).contains(percent))
        .ok_or_else(|| "expected a percentage from 0 to 1000, such as 5".to_owned())
}

/// The contents of `baseline.toml`: each scenario's simulated duration and traffic, keyed by its file name
/// without the extension.
type Baseline = BTreeMap<String, ScenarioCost>;

/// The simulated time and the traffic that one run of a scenario takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct ScenarioCost {
    /// The length of the run in gossip intervals, including the final period in which the cluster is left to
    /// converge.
    rounds: u64,
    messages: u64,
    bytes: u64,
    copies: u64,
    streams: u64,
}

/// One metric of one scenario, with its baseline value and its current value.
struct MetricComparison {
    scenario: String,
    metric_name: String,
    baseline_value: Option<u64>,
    current_value: u64,
    /// The highest value that passes, for a metric to which the tolerance does not apply.
    limit: Option<u64>,
}

impl ScenarioCost {
    fn from_scenario_run(file: &Path) -> Result<Self, CliError> {
        let scenario = read_scenario(file)?;
        let (outcome, _) = scenario.run();
        fail_on_violation(&scenario, &outcome, &replay_command(&file.to_string_lossy(), None))?;
        let rounds = outcome.simulated.as_millis() / scenario.interval.as_millis().max(1);
        Ok(Self {
            rounds: u64::try_from(rounds).unwrap_or(u64::MAX),
            messages: outcome.counts.messages(),
            bytes: outcome.counts.bytes,
            copies: outcome.counts.entries,
            streams: outcome.counts.streams,
        })
    }

    fn named_metrics(self) -> [(&'static str, u64); 5] {
        let Self { rounds, messages, bytes, copies, streams } = self;
        [
            ("rounds", rounds),
            ("messages", messages),
            ("bytes", bytes),
            ("copies", copies),
            ("streams", streams),
        ]
    }
}

impl MetricComparison {
    /// Returns the change from the baseline in per cent, or `None` if the metric has no baseline value.
    #[allow(clippy::cast_precision_loss)] // The counts of a short run are exact in an `f64`.
    fn change_percent(&self) -> Option<f64> {
        let baseline_value = self.baseline_value?;
        Some((self.current_value as f64 - baseline_value as f64) / (baseline_value.max(1)) as f64 * 100.0)
    }

    fn fails(&self, tolerance: f64) -> bool {
        match self.limit {
            Some(limit) => self.current_value > limit,
            None => self.change_percent().is_none_or(|difference| difference.abs() > tolerance),
        }
    }
}

/// Runs `tidings sim compare`.
pub(crate) fn run(args: &CompareArgs) -> Result<(), CliError> {
    let baseline_path = args.folder.join("baseline.toml");
    let is_ordinary = !baseline_path.exists() && (args.runs.is_some() || ordinary::is_recorded(&args.folder));
    let costs = if is_ordinary { Vec::new() } else { compare_costs(args, &baseline_path)? };
    let ordinary_dir = if is_ordinary { args.folder.clone() } else { args.folder.join("ordinary") };
    // An update of the costs leaves the subdirectory alone, so that small losses there cannot accumulate.
    let statistics = if is_ordinary || (!args.update && ordinary::is_recorded(&ordinary_dir)) {
        ordinary::compare(&ordinary_dir, args.runs, args.update)?
    } else if args.runs.is_some() {
        return Err(CliError::new(
            ExitKind::Usage,
            format!("--runs does not apply to {}", baseline_path.display()),
            "omit --runs, or name a directory without that file, such as scenarios/ordinary",
        ));
    } else {
        Vec::new()
    };
    print_comparisons(&costs.iter().chain(&statistics).collect::<Vec<_>>(), args)?;
    let count_failures = |comparisons: &[MetricComparison]| {
        comparisons.iter().filter(|comparison| comparison.fails(args.tolerance)).count()
    };
    match (count_failures(&costs), count_failures(&statistics)) {
        (0, 0) => Ok(()),
        (changed_count, 0) => Err(CliError::new(
            ExitKind::Failed,
            format!(
                "{changed_count} of {} figures differ by more than {} % from the baseline in {}",
                costs.len(),
                args.tolerance,
                baseline_path.display()
            ),
            "check the differences in the table; if they are intended, record a new baseline with --update",
        )),
        (_, worse_count) => Err(CliError::new(
            ExitKind::Failed,
            format!(
                "{worse_count} of {} figures in {} are new, or worse than their limits",
                statistics.len(),
                ordinary_dir.display()
            ),
            "confirm the differences with more --runs; if they are intended, pass that directory and --update",
        )),
    }
}

fn compare_costs(args: &CompareArgs, baseline_path: &Path) -> Result<Vec<MetricComparison>, CliError> {
    let mut current_costs = Baseline::new();
    for file in list_scenario_files(&args.folder)? {
        let name = file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        current_costs.insert(name, ScenarioCost::from_scenario_run(&file)?);
    }
    if args.update {
        let text = toml::to_string(&current_costs)
            .map_err(|error| file_write_error(baseline_path, &error.to_string()))?;
        fs::write(baseline_path, text)
            .map_err(|error| file_write_error(baseline_path, &error.to_string()))?;
    }
    let text = read_baseline(baseline_path)?;
    check_toml_size(baseline_path, &text)?;
    let baseline: Baseline =
        toml::from_str(&text).map_err(|error| invalid_baseline_error(baseline_path, &error.to_string()))?;
    check_scenarios_exist(baseline_path, &baseline, &current_costs)?;
    Ok(current_costs
        .iter()
        .flat_map(|(name, cost)| compare_with_baseline(name, *cost, baseline.get(name)))
        .collect())
}

fn check_scenarios_exist<T>(
    baseline_path: &Path,
    baseline: &BTreeMap<String, T>,
    current: &BTreeMap<String, T>,
) -> Result<(), CliError> {
    if let Some(missing_name) = baseline.keys().find(|name| !current.contains_key(*name)) {
        let message = format!(
            "the baseline {} lists the scenario {missing_name}, but {missing_name}.toml does not exist",
            baseline_path.display()
        );
        return Err(CliError::new(
            ExitKind::Failed,
            message,
            "restore the scenario file, or record a new baseline with --update",
        ));
    }
    Ok(())
}

fn print_comparisons(comparisons: &[&MetricComparison], args: &CompareArgs) -> Result<(), CliError> {
    match args.output_args.output {
        OutputFormat::Table | OutputFormat::Wide => {
            output::print_line(&format_table(comparisons, args.tolerance))?;
        }
        OutputFormat::Json => {
            output::print_line(
                &json!(comparisons.iter().copied().map(comparison_json).collect::<Vec<_>>()).to_string(),
            )?;
        }
        OutputFormat::Jsonl => {
            for comparison in comparisons {
                output::print_line(&comparison_json(comparison).to_string())?;
            }
        }
    }
    Ok(())
}

fn comparison_json(comparison: &MetricComparison) -> Value {
    json!({
    "scenario": comparison.scenario,
    "figure": comparison.metric_name,
    "before": comparison.baseline_value,
    "now": comparison.current_value,
    "difference_percent": comparison.change_percent(),
    "limit": comparison.limit,
    })
}

fn compare_with_baseline(
    name: &str,
    current_cost: ScenarioCost,
    baseline_cost: Option<&ScenarioCost>,
) -> Vec<MetricComparison> {
    let baseline_metrics = baseline_cost.map(|cost| cost.named_metrics());
    let mut comparisons = Vec::new();
    for (index, (metric_name, current_value)) in current_cost.named_metrics().into_iter().enumerate() {
        comparisons.push(MetricComparison {
            scenario: name.to_owned(),
            metric_name: metric_name.to_owned(),
            baseline_value: baseline_metrics.map(|metrics| metrics[index].1),
            current_value,
            limit: None,
        });
    }
    comparisons
}

fn format_table(comparisons: &[&MetricComparison], tolerance: f64) -> String {
    let columns = [
        Column::LeftAligned("SCENARIO"),
        Column::LeftAligned("FIGURE"),
        Column::RightAligned("BASELINE"),
        Column::RightAligned("NOW"),
        Column::RightAligned("DIFFERENCE"),
        Column::RightAligned("LIMIT"),
        Column::LeftAligned("RESULT"),
    ];
    let table_row = |comparison: &MetricComparison| {
        let baseline_text =
            comparison.baseline_value.map_or_else(|| "-".to_owned(), |value| value.to_string());
        let difference = comparison
            .change_percent()
            .map_or_else(|| "new".to_owned(), |percent| format!("{percent:+.1} %"));
        vec![
            comparison.scenario.clone(),
            comparison.metric_name.clone(),
            baseline_text,
            comparison.current_value.to_string(),
            difference,
            comparison.limit.map_or_else(|| format!("±{tolerance} %"), |limit| limit.to_string()),
            if comparison.fails(tolerance) { "FAILED" } else { "ok" }.to_owned(),
        ]
    };
    output::format_table(&columns, comparisons.iter().copied().map(table_row))
}

/// Returns the sorted paths of the scenario files in `folder`. Fails if there are none.
fn list_scenario_files(folder: &Path) -> Result<Vec<PathBuf>, CliError> {
    let read_error = |error: std::io::Error| {
        let message = format!("cannot read the directory {}: {error}", folder.display());
        CliError::new(ExitKind::Usage, message, "pass a directory that contains scenario files")
    };
    let entries = fs::read_dir(folder).map_err(read_error)?;
    let paths = entries.map(|entry| entry.map(|entry| entry.path())).collect::<Result<Vec<_>, _>>();
    let is_scenario = |path: &PathBuf| {
        path.extension().is_some_and(|extension| extension == "toml")
            && path.file_stem() != Some("baseline".as_ref())
    };
    let mut files: Vec<_> = paths.map_err(read_error)?.into_iter().filter(is_scenario).collect();
    files.sort();
    if files.is_empty() {
        let message = format!("the directory {} contains no scenario files", folder.display());
        return Err(CliError::new(
            ExitKind::Usage,
            message,
            "pass a directory that contains scenario files (*.toml)",
        ));
    }
    Ok(files)
}

const UPDATE_HINT: &str = "record a new baseline with --update";

fn read_baseline(path: &Path) -> Result<String, CliError> {
    read_file(path).map_err(|error| error.to_string()).and_then(decode_text_file).map_err(|error| {
        CliError::new(
            ExitKind::Usage,
            format!("cannot read the baseline {}: {error}", path.display()),
            UPDATE_HINT,
        )
    })
}

fn invalid_baseline_error(path: &Path, error: &str) -> CliError {
    CliError::new(
        ExitKind::Usage,
        format!("invalid baseline {}: {}", path.display(), error.trim()),
        UPDATE_HINT,
    )
}

fn file_write_error(path: &Path, error: &str) -> CliError {
    let message = format!("cannot write the baseline {}: {error}", path.display());
    CliError::new(ExitKind::Failed, message, "make the scenario directory and its baseline writable")
}
