//! `tidings sim fuzz`: generates a random scenario from each random seed, and checks the protocol's promises
//! (invariants) while it runs.
//!
//! For each failing seed, the text output gives a replay command and saves the scenario, shrunk if possible.
//! The command also fails if some kind of event never occurred, because that is a gap in coverage.

use std::fs;
use std::ops::Range;
use std::path::Path;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text_format::format_count;
use tidings_cli::output::{self, Column, OutputArgs, OutputFormat};
use tidings_sim::internal::{ALLOWANCE_PREFIX, Campaign, FailingSeed, Report, Shard};

use super::{ALL_PROMISES_KEPT, event_label, format_trace_hash, violation_json};

/// The arguments of `tidings sim fuzz`.
#[derive(Debug, Args)]
pub(crate) struct FuzzArgs {
    /// The range of random seeds to generate scenarios from, for example 0..1000 (the end is excluded)
    #[arg(long, value_name = "A..B", value_parser = parse_seed_range)]
    seeds: Range<u64>,
    /// The number of threads, which affects only the speed and not the results. At most four per CPU core are
    /// used [default: one per CPU core]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..))]
    threads: Option<u16>,
    /// Split the seeds into N parts and run only part K, for example 3/16, to spread the work over several
    /// machines
    #[arg(long, value_name = "K/N", value_parser = parse_shard, help_heading = "Advanced options")]
    shard: Option<Shard>,
    #[command(flatten)]
    output_args: OutputArgs,
}

/// The maximum number of random seeds in the range given to `--seeds`.
const MAX_SEEDS_PER_CAMPAIGN: u64 = 1_000_000_000;
/// The limit on `--threads`, relative to the number of CPU cores.
const MAX_THREADS_PER_CORE: usize = 4;

fn parse_seed_range(text: &str) -> Result<Range<u64>, String> {
    let bounds = text.split_once("..").and_then(|(start, end)| Some(start.parse().ok()?..end.parse().ok()?));
    let seeds = bounds.filter(|seeds: &Range<u64>| !seeds.is_empty());
    let seeds = seeds.ok_or("expected a range START..END with START below END, such as 0..1000")?;
    if seeds.end - seeds.start > MAX_SEEDS_PER_CAMPAIGN {
        return Err(format!(
            "the range has more than {MAX_SEEDS_PER_CAMPAIGN} seeds; split it into smaller ranges"
        ));
    }
    Ok(seeds)
}

fn parse_shard(text: &str) -> Result<Shard, String> {
    let parts =
        text.split_once('/').and_then(|(number, count)| Some((number.parse().ok()?, count.parse().ok()?)));
    let shard = parts.filter(|(number, count)| (1..=*count).contains(number));
    let shard = shard.map(|(number, count)| Shard { number, of: count });
    shard.ok_or_else(|| "expected K/N with K from 1 to N, such as 3/16 for the third of 16 parts".to_owned())
}

/// Runs `tidings sim fuzz`.
pub(crate) fn run(args: &FuzzArgs) -> Result<(), CliError> {
    let mut campaign = Campaign::new(args.seeds.clone());
    campaign.shard = args.shard.unwrap_or_default();
    // The default is one thread per core. Many more would only use up memory.
    let max_threads = campaign.threads * MAX_THREADS_PER_CORE;
    campaign.threads = args.threads.map_or(campaign.threads, |threads| max_threads.min(threads.into()));
    let progress_bar = ProgressBar::new(campaign.len());
    let style = ProgressStyle::with_template("{elapsed:>4} {bar:24} {pos}/{len} seeds, {eta} left");
    progress_bar.set_style(style.expect("the progress bar template is valid"));
    let report = campaign.run(&|completed| progress_bar.set_position(completed));
    progress_bar.finish_and_clear();
    match args.output_args.output {
        OutputFormat::Table | OutputFormat::Wide => output::print_line(&format_report(&report)?)?,
        OutputFormat::Json | OutputFormat::Jsonl => output::print_line(&report_json(&report).to_string())?,
    }
    check_failures_and_coverage(&report)
}

/// Returns the command line that replays the scenario generated from `seed`.
fn replay_command(seed: u64) -> String {
    format!("tidings sim replay {seed}")
}

fn report_json(report: &Report) -> Value {
    let failure_json = |failure: &FailingSeed| {
        let mut body = violation_json(&failure.violation);
        body["seed"] = failure.seed.into();
        body["replay"] = replay_command(failure.seed).into();
        body["is_smaller"] = failure.is_shrunk.into();
        body["scenario"] = failure.scenario.to_toml().into();
        body
    };
    json!({
        "seeds": report.seeds,
        "simulated_hours": report.simulated.as_secs_f64() / 3_600.0,
        "core_seconds": report.processor.as_secs_f64(),
        "coverage": report.coverage,
        "failures": report.failures.iter().map(failure_json).collect::<Vec<_>>(),
        "trace_hash": format_trace_hash(report.trace_hash),
    })
}

fn format_report(report: &Report) -> Result<String, CliError> {
    let columns = [Column::RightAligned("COUNT"), Column::LeftAligned("EVENT")];
    let events = report.coverage.iter().filter(|(name, _)| !name.starts_with(ALLOWANCE_PREFIX));
    let rows = events.map(|(name, count)| vec![count.to_string(), event_label(name).to_owned()]);
    let mut text = output::format_table(&columns, rows);
    if report.allowances().next().is_some() {
        let columns = [Column::RightAligned("COUNT"), Column::LeftAligned("ALLOWANCE")];
        let rows = report.allowances().map(|(reason, count)| vec![count.to_string(), reason.to_owned()]);
        text += "\n\n";
        text += &output::format_table(&columns, rows);
    }
    let seconds = report.processor.as_secs_f64();
    #[allow(clippy::cast_precision_loss)] // The number of seeds is small enough to be exact in an `f64`.
    let seconds_per_seed = seconds / (report.seeds.max(1)) as f64;
    text += &format!(
        "\n\n{} seeds, {:.1} hours simulated in {seconds:.1} s of CPU time ({seconds_per_seed:.3} s per seed), trace hash {}",
        report.seeds,
        report.simulated.as_secs_f64() / 3_600.0,
        format_trace_hash(report.trace_hash),
    );
    if report.failures.is_empty() {
        text += "\n";
        text += ALL_PROMISES_KEPT;
    }
    for failure in &report.failures {
        text += &save_and_describe_failure(failure)?;
    }
    Ok(text)
}

fn save_and_describe_failure(failure: &FailingSeed) -> Result<String, CliError> {
    let seed = failure.seed;
    let violation = &failure.violation;
    let path = Path::new(super::DEFAULT_OUTPUT_DIR).join(format!("seed-{seed}.toml"));
    let save_scenario = || {
        fs::create_dir_all(super::DEFAULT_OUTPUT_DIR)?;
        fs::write(&path, failure.scenario.to_toml())
    };
    save_scenario().map_err(|error| {
        let message = format!("cannot save the failing scenario to {}: {error}", path.display());
        CliError::new(
            ExitKind::Failed,
            message,
            "run the command in a writable directory, or use -o json to print the scenario instead",
        )
    })?;
    Ok(format!(
        "\n\nwith seed {seed}, the protocol broke {}\n  replay: {}\n  {}: {} (run it with `tidings sim run`)",
        super::format_violation(violation),
        replay_command(seed),
        if failure.is_shrunk { "minimised scenario" } else { "scenario" },
        path.display(),
    ))
}

fn check_failures_and_coverage(report: &Report) -> Result<(), CliError> {
    let gaps = report.coverage_gaps();
    if !report.failures.is_empty() {
        let message = format!(
            "{} produced a scenario in which the protocol broke a promise (an invariant)",
            format_count(report.failures.len(), "seed")
        );
        return Err(CliError::new(
            ExitKind::Failed,
            message,
            "run `tidings sim replay SEED` with a failing seed to see the events that led to the violation",
        ));
    }
    if !gaps.is_empty() {
        let message = format!(
            "the scenarios of {} seeds never triggered these kinds of event, so they went untested: {}",
            report.seeds,
            gaps.join(", ")
        );
        return Err(CliError::new(
            ExitKind::Failed,
            message,
            "try a larger range with --seeds; if the events still never occur, the scenario generator needs \
             fixing",
        ));
    }
    Ok(())
}
