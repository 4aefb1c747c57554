//! `tidings sim lab`: runs experiments on the protocol, and prints the measurements next to the theoretical
//! values.
//!
//! The experiments are implemented in `tidings-lab`. This module selects them, prints the results, writes the
//! HTML report and plots, and fails if a measurement is outside its accepted range.

mod summary;

use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use indicatif::{ProgressBar, ProgressStyle};
use serde::{Serialize, Serializer};
use tidings::config::Mode;
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text_format::{format_count, parse_loss_rate};
use tidings_cli::output::{self, Column, OutputArgs, OutputFormat};
use tidings_sim::lab::{
    Experiment, Findings, Lab, Param, Progress, Row, SpreadSettings, render_html_report,
    render_markdown_page, render_page_figures,
};

use super::DEFAULT_OUTPUT_DIR;

/// The heading in `--help` for the options that only the `spread` experiment accepts.
const SPREAD_HELP_HEADING: &str = "Options for the spread experiment";

/// The arguments of `tidings sim lab`.
#[derive(Debug, Args)]
pub(crate) struct LabArgs {
    /// The experiment to run, or `all` to run every experiment. For example, `spread` measures how long a
    /// write takes to reach all nodes, and `detection` measures how quickly crashes are detected
    #[arg(value_parser = experiment_name_parser())]
    name: ExperimentSelection,
    /// The gossip modes to measure, separated by commas: push (nodes send updates to their peers), pull
    /// (nodes ask their peers for updates) or push-pull (both)
    #[arg(long, value_name = "MODE", value_delimiter = ',', value_parser = parse_mode, help_heading = SPREAD_HELP_HEADING)]
    mode: Vec<Mode>,
    /// The cluster sizes to measure, separated by commas, for example 100,1000
    #[arg(long, value_name = "NUMBER", value_delimiter = ',', value_parser = parse_node_count, help_heading = SPREAD_HELP_HEADING)]
    nodes: Vec<usize>,
    /// The number of peers that each node gossips with per gossip interval, from 1 to 32 [default: 1]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(1..=32),
          help_heading = SPREAD_HELP_HEADING)]
    fanout: Option<u8>,
    /// The fraction of messages that the simulated network drops at random, from 0 to 0.9 [default: 0]
    #[arg(long, value_name = "SHARE", value_parser = parse_loss_rate, allow_negative_numbers = true,
          help_heading = SPREAD_HELP_HEADING)]
    loss: Option<f64>,
    /// How many times to repeat each measurement, up to 1000000 [default: chosen by each experiment, so that
    /// its results are reliable]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    runs: Option<u32>,
    /// Seed for the random number generator; the same seed gives the same results on every machine
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    seed_number: u64,
    /// The directory for the HTML report and its charts. Pass this flag if you also want a report with -o
    /// json or -o jsonl, which otherwise write none [default: tidings-lab]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Only print the results, without writing the HTML report and its charts
    #[arg(long, conflicts_with = "out")]
    no_report: bool,
    /// Also write a Markdown report to this file, with its charts in a directory of the same name
    #[arg(long, value_name = "FILE", hide = true)]
    docs: Option<PathBuf>,
    #[command(flatten)]
    output_args: OutputArgs,
}

/// The experiments selected on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExperimentSelection {
    /// One experiment.
    One(Experiment),
    /// All experiments, one after the other.
    All,
}

/// One row of an experiment's results, in the JSON output.
#[derive(Debug, Serialize)]
struct ExperimentRowJson<'a> {
    experiment: &'static str,
    #[serde(serialize_with = "serialize_params")]
    params: &'a Row,
    measured: f64,
    expected: Option<f64>,
    low: Option<f64>,
    high: Option<f64>,
    ok: bool,
}

/// The experiment name on the command line that selects all experiments.
const ALL_EXPERIMENTS_NAME: &str = "all";

fn experiment_name_parser() -> impl clap::builder::TypedValueParser<Value = ExperimentSelection> {
    let names = Experiment::ALL.map(Experiment::name).into_iter().chain([ALL_EXPERIMENTS_NAME]);
    PossibleValuesParser::new(names)
        .map(|name| name.parse().map_or(ExperimentSelection::All, ExperimentSelection::One))
}

fn parse_mode(text: &str) -> Result<Mode, String> {
    text.parse().map_err(|error| format!("{error} (separate several modes with commas)"))
}

fn parse_node_count(text: &str) -> Result<usize, String> {
    let nodes = text.parse().ok().filter(|nodes| (2..=10_000_000).contains(nodes));
    nodes.ok_or_else(|| "expected a number from 2 to 10000000, or several separated by commas".to_owned())
}

/// Runs `tidings sim lab`.
pub(crate) fn run(args: &LabArgs) -> Result<(), CliError> {
    let experiments = match args.name {
        ExperimentSelection::One(experiment) => vec![experiment],
        ExperimentSelection::All => Experiment::ALL.to_vec(),
    };
    let spread = spread_experiment_settings(args)?;
    // The folder is created first, so that an error appears immediately rather than after a long measurement.
    let folder = report_dir(args);
    if let Some(folder) = folder {
        with_write_error_context(folder, || fs::create_dir_all(folder))?;
    }
    let findings = run_experiments(args, &experiments, &spread)?;
    if args.output_args.output == OutputFormat::Json {
        let rows: Vec<_> =
            findings.iter().flat_map(|findings| &findings.rows).map(ExperimentRowJson::from).collect();
        output::print_line(&to_json(&rows)?)?;
    }
    if let Some(folder) = folder {
        let path = write_html_report(folder, args, &findings)?;
        if args.output_args.output.is_human_readable() {
            output::print_line(&format!(
                "report: {} (the charts are in the same directory)",
                path.display()
            ))?;
        }
    }
    if let Some(file) = &args.docs {
        write_markdown_page(file, args, &findings)?;
    }
    fail_if_measurement_out_of_range(&findings)
}

/// Builds the settings of the `spread` experiment from the flags. Fails if those flags are given for another
/// experiment.
fn spread_experiment_settings(args: &LabArgs) -> Result<SpreadSettings, CliError> {
    let LabArgs { mode, nodes, fanout, loss, .. } = args;
    let has_no_spread_flags = mode.is_empty() && nodes.is_empty() && fanout.is_none() && loss.is_none();
    if args.name != ExperimentSelection::One(Experiment::Spread) && !has_no_spread_flags {
        return Err(CliError::new(
            ExitKind::Usage,
            "--mode, --nodes, --fanout and --loss apply only to the `spread` experiment",
            "remove these flags, or run `tidings sim lab spread`",
        ));
    }
    let defaults = SpreadSettings::default();
    Ok(SpreadSettings {
        modes: if mode.is_empty() { defaults.modes } else { mode.clone() },
        nodes: if nodes.is_empty() { defaults.nodes } else { nodes.clone() },
        fanout: fanout.map_or(defaults.fanout, usize::from),
        loss: loss.unwrap_or(defaults.loss),
    })
}

/// Returns the folder for the report, or `None` if no report should be written. JSON output has no report by
/// default, so that scripts do not write files unexpectedly.
fn report_dir(args: &LabArgs) -> Option<&Path> {
    let writes_report_by_default = !args.no_report && args.output_args.output.is_human_readable();
    args.out.as_deref().or_else(|| writes_report_by_default.then_some(Path::new(DEFAULT_OUTPUT_DIR)))
}

/// Runs the experiments, and prints each one's results as soon as it finishes. With `-o json` nothing is
/// printed here, because the caller prints all results as one document.
fn run_experiments(
    args: &LabArgs,
    experiments: &[Experiment],
    spread: &SpreadSettings,
) -> Result<Vec<Findings>, CliError> {
    let progress_bar = ProgressBar::new(1);
    let style = ProgressStyle::with_template("{elapsed:>4} {bar:24} {pos}/{len} {msg}");
    progress_bar.set_style(style.expect("the progress bar template is valid"));
    let on_progress = |progress: &Progress<'_>| {
        if progress.done == 0 {
            progress_bar.set_length(progress.runs as u64);
            progress_bar.set_message(progress.what.to_owned());
        }
        progress_bar.set_position(progress.done as u64);
    };
    let runs = args.runs.and_then(|runs| usize::try_from(runs).ok());
    let lab = Lab { seed: args.seed_number, runs, progress: &on_progress, ..Lab::default() };
    let mut all_findings = Vec::new();
    for &experiment in experiments {
        let is_spread = experiment == Experiment::Spread;
        let findings = if is_spread { lab.run_spread(spread) } else { lab.run(experiment) };
        progress_bar.suspend(|| print_findings(args.output_args.output, &findings))?;
        all_findings.push(findings);
    }
    progress_bar.finish_and_clear();
    Ok(all_findings)
}

fn print_findings(format: OutputFormat, findings: &Findings) -> Result<(), CliError> {
    match format {
        OutputFormat::Table | OutputFormat::Wide => output::print_line(&format_findings(findings)),
        OutputFormat::Json => Ok(()),
        OutputFormat::Jsonl => {
            for row in &findings.rows {
                output::print_line(&to_json(&ExperimentRowJson::from(row))?)?;
            }
            Ok(())
        }
    }
}

fn format_findings(findings: &Findings) -> String {
    let columns = findings.column_names();
    let aligned_column = |title: &&'static str| match *title {
        "measured" | "expected" | "nodes" | "fanout" | "loss" => Column::RightAligned(title),
        title => Column::LeftAligned(title),
    };
    let columns: Vec<_> = columns.iter().map(aligned_column).collect();
    let judged_count = findings.rows.iter().filter(|row| row.has_accepted_range()).count();
    let verdict = match (judged_count, findings.failure_count()) {
        (0, _) => "none checked, because there were too few runs or nodes to compare with theory".to_owned(),
        (_, 0) => format!("{judged_count} checked against an accepted range, all ok"),
        (_, failures) => format!("{judged_count} checked against an accepted range, {failures} NOT OK"),
    };
    let summary =
        summary::summarise_findings(findings).map(|lines| lines.join("\n") + "\n\n").unwrap_or_default();
    format!(
        "{summary}{}: {}\n\n{}\n\n{}: {}, {verdict}\n",
        findings.experiment,
        findings.experiment.description().what,
        output::format_table(&columns, findings.formatted_rows()),
        findings.experiment,
        format_count(findings.rows.len(), "row"),
    )
}

fn write_html_report(folder: &Path, args: &LabArgs, findings: &[Findings]) -> Result<PathBuf, CliError> {
    for (name, svg) in findings.iter().flat_map(Findings::render_figures) {
        let path = folder.join(name);
        with_write_error_context(&path, || fs::write(&path, svg))?;
    }
    let name = match args.name {
        ExperimentSelection::One(experiment) => experiment.name(),
        ExperimentSelection::All => ALL_EXPERIMENTS_NAME,
    };
    let path = folder.join(name).with_extension("html");
    with_write_error_context(&path, || fs::write(&path, render_html_report(findings, args.seed_number)))?;
    Ok(path)
}

fn write_markdown_page(file: &Path, args: &LabArgs, findings: &[Findings]) -> Result<(), CliError> {
    let folder = file.with_extension("");
    with_write_error_context(&folder, || fs::create_dir_all(&folder))?;
    for (name, svg) in render_page_figures(findings) {
        let path = folder.join(name);
        with_write_error_context(&path, || fs::write(&path, svg))?;
    }
    let name = folder.file_name().unwrap_or_default().to_string_lossy();
    with_write_error_context(file, || {
        fs::write(file, render_markdown_page(findings, args.seed_number, &name))
    })
}

fn with_write_error_context(path: &Path, write: impl FnOnce() -> io::Result<()>) -> Result<(), CliError> {
    write().map_err(|error| {
        CliError::new(
            ExitKind::Failed,
            format!("cannot write {}: {error}", path.display()),
            "choose a writable location with --out or --docs, or skip the report with --no-report",
        )
    })
}

fn fail_if_measurement_out_of_range(findings: &[Findings]) -> Result<(), CliError> {
    let row_count: usize = findings.iter().map(|findings| findings.rows.len()).sum();
    match findings.iter().map(Findings::failure_count).sum() {
        0 => Ok(()),
        failures => Err(CliError::new(
            ExitKind::Failed,
            format!("{failures} of {} fell outside the accepted range", format_count(row_count, "row")),
            "look at the rows marked NOT OK; a measurement can miss its range by chance, so try more --runs \
             or another --seed-number",
        )),
    }
}

fn to_json(body: &impl Serialize) -> Result<String, CliError> {
    serde_json::to_string(body).map_err(|error| CliError::from(io::Error::from(error)))
}

fn serialize_params<S: Serializer>(row: &Row, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(row.params.iter().map(|(name, param)| (name, ExperimentParamJson::from(param))))
}

/// The value of an experiment's parameter, serialised as a plain JSON string or number.
#[derive(Debug, Serialize)]
#[serde(untagged)]
enum ExperimentParamJson<'a> {
    Word(&'a str),
    Whole(u64),
    Real(f64),
}

impl<'a> From<&'a Param> for ExperimentParamJson<'a> {
    fn from(param: &'a Param) -> Self {
        match param {
            Param::Word(word) => Self::Word(word),
            Param::Whole(number) => Self::Whole(*number),
            Param::Real(number) => Self::Real(*number),
        }
    }
}

impl<'a> From<&'a Row> for ExperimentRowJson<'a> {
    fn from(row: &'a Row) -> Self {
        Self {
            experiment: row.experiment.name(),
            params: row,
            measured: row.measured,
            expected: row.expected,
            low: row.low,
            high: row.high,
            ok: row.is_accepted(),
        }
    }
}
