//! `tidings sim compare`: compares what scenarios take now with what they took before.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidings_api::error::{CliError, ExitKind};
use tidings_cli::output::{self, Column, OutputArgs, OutputFormat};

use super::run::{fail_on_violation, read_scenario, replay_command};

/// The flags of `sim compare`.
#[derive(Debug, Args)]
pub(crate) struct CompareArgs {
    /// The folder with the scenarios, and with the recorded figures: baseline.toml
    #[arg(value_name = "DIR", default_value = "scenarios")]
    folder: PathBuf,
    /// Record the present figures
    #[arg(long)]
    update: bool,
    /// By how many per cent a figure may differ
    #[arg(long, value_name = "PER CENT", default_value_t = 5.0, value_parser = parse_tolerance_percent)]
    tolerance: f64,
    #[command(flatten)]
    print: OutputArgs,
}

fn parse_tolerance_percent(text: &str) -> Result<f64, String> {
    let number = text.trim_end_matches('%').parse().ok();
    number.filter(|number| (0.0..=1_000.0).contains(number)).ok_or_else(|| "give a number like 5".to_owned())
}

/// The figures of each scenario, by the name of its file.
type Baseline = BTreeMap<String, ScenarioCost>;

/// How much time and traffic a scenario takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct ScenarioCost {
    /// How many intervals the run took, with the calm at its end.
    rounds: u64,
    messages: u64,
    bytes: u64,
    copies: u64,
    streams: u64,
}

/// A figure, and what it was before.
struct MetricComparison {
    scenario: String,
    metric_name: &'static str,
    baseline_value: Option<u64>,
    current_value: u64,
}

impl ScenarioCost {
    fn from_scenario_run(file: &Path) -> Result<Self, CliError> {
        let parsed = read_scenario(file)?;
        let scenario = &parsed.scenario;
        let (outcome, _) = parsed.run();
        fail_on_violation(scenario, &outcome, &replay_command(&file.to_string_lossy(), None))?;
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
    /// By how many per cent the figure has changed. `None` if there was none before.
    #[allow(clippy::cast_precision_loss)] // Counts of a short run.
    fn change_percent(&self) -> Option<f64> {
        let before = self.baseline_value?;
        Some((self.current_value as f64 - before as f64) / (before.max(1)) as f64 * 100.0)
    }
}

/// `tidings sim compare`.
pub(crate) fn run(args: &CompareArgs) -> Result<(), CliError> {
    let path = args.folder.join("baseline.toml");
    let mut now = Baseline::new();
    for file in list_scenario_files(&args.folder)? {
        let name = file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        now.insert(name, ScenarioCost::from_scenario_run(&file)?);
    }
    if args.update {
        let text = toml::to_string(&now).map_err(|error| write_error(&path, &error.to_string()))?;
        fs::write(&path, text).map_err(|error| write_error(&path, &error.to_string()))?;
    }
    let before = read_baseline(&path)?;
    if let Some(gone) = before.keys().find(|name| !now.contains_key(*name)) {
        let fact = format!("{} has {gone}, and there is no {gone}.toml", path.display());
        return Err(CliError::new(
            ExitKind::Failed,
            fact,
            "restore the file, or record the present scenarios with --update",
        ));
    }
    let all: Vec<_> =
        now.iter().flat_map(|(name, now)| compare_with_baseline(name, *now, before.get(name))).collect();
    match args.print.output {
        OutputFormat::Table | OutputFormat::Wide => output::print_line(&format_table(&all))?,
        OutputFormat::Json => {
            output::print_line(&json!(all.iter().map(comparison_json).collect::<Vec<_>>()).to_string())?;
        }
        OutputFormat::Jsonl => {
            all.iter().try_for_each(|c| output::print_line(&comparison_json(c).to_string()))?;
        }
    }
    let is_off =
        |c: &&MetricComparison| c.change_percent().is_none_or(|difference| difference.abs() > args.tolerance);
    match all.iter().filter(is_off).count() {
        0 => Ok(()),
        off => Err(CliError::new(
            ExitKind::Failed,
            format!(
                "{off} of {} figures differ by more than {} % from {}",
                all.len(),
                args.tolerance,
                path.display()
            ),
            "find out why. If the change is intended, record the new figures with --update",
        )),
    }
}

fn comparison_json(c: &MetricComparison) -> Value {
    json!({
        "scenario": c.scenario, "figure": c.metric_name, "before": c.baseline_value, "now": c.current_value,
        "difference_percent": c.change_percent(),
    })
}

fn compare_with_baseline(
    name: &str,
    now: ScenarioCost,
    before: Option<&ScenarioCost>,
) -> Vec<MetricComparison> {
    let before = before.map(|before| before.named_metrics());
    let figures = now.named_metrics().into_iter().enumerate();
    let one = |(place, (figure, now)): (usize, (&'static str, u64))| MetricComparison {
        scenario: name.to_owned(),
        metric_name: figure,
        baseline_value: before.map(|before| before[place].1),
        current_value: now,
    };
    figures.map(one).collect()
}

fn format_table(all: &[MetricComparison]) -> String {
    let columns = [
        Column::LeftAligned("SCENARIO"),
        Column::LeftAligned("FIGURE"),
        Column::RightAligned("BEFORE"),
        Column::RightAligned("NOW"),
        Column::RightAligned("DIFFERENCE"),
    ];
    let row = |c: &MetricComparison| {
        let before = c.baseline_value.map_or_else(|| "-".to_owned(), |before| before.to_string());
        let difference = c.change_percent().map_or_else(|| "new".to_owned(), |d| format!("{d:+.1} %"));
        vec![c.scenario.clone(), c.metric_name.to_owned(), before, c.current_value.to_string(), difference]
    };
    output::format_table(&columns, all.iter().map(row))
}

/// The scenarios of a folder, by name.
fn list_scenario_files(folder: &Path) -> Result<Vec<PathBuf>, CliError> {
    let unreadable = |error: std::io::Error| {
        let fact = format!("{} can't be read: {error}", folder.display());
        CliError::new(ExitKind::Usage, fact, "name a folder of scenarios")
    };
    let entries = fs::read_dir(folder).map_err(unreadable)?;
    let paths = entries.map(|entry| entry.map(|entry| entry.path())).collect::<Result<Vec<_>, _>>();
    let is_scenario = |path: &PathBuf| {
        path.extension().is_some_and(|end| end == "toml") && path.file_stem() != Some("baseline".as_ref())
    };
    let mut files: Vec<_> = paths.map_err(unreadable)?.into_iter().filter(is_scenario).collect();
    files.sort();
    if files.is_empty() {
        let fact = format!("{} has no scenarios", folder.display());
        return Err(CliError::new(ExitKind::Usage, fact, "name a folder with files that end in .toml"));
    }
    Ok(files)
}

fn read_baseline(path: &Path) -> Result<Baseline, CliError> {
    let fix = "record the present figures with --update";
    let text = fs::read_to_string(path).map_err(|error| {
        CliError::new(ExitKind::Usage, format!("{} can't be read: {error}", path.display()), fix)
    })?;
    toml::from_str(&text).map_err(|error| {
        CliError::new(
            ExitKind::Usage,
            format!("{} is not a baseline: {}", path.display(), error.to_string().trim()),
            fix,
        )
    })
}

fn write_error(path: &Path, error: &str) -> CliError {
    let fact = format!("{} can't be written: {error}", path.display());
    CliError::new(ExitKind::Failed, fact, "run it in a folder where you may write")
}
