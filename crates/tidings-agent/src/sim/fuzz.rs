//! `tidings sim fuzz`: draws scenarios from seeds, and checks the promises in them.

use std::fs;
use std::ops::Range;
use std::path::Path;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text::format_count;
use tidings_cli::output::{self, Column, OutputArgs, OutputFormat};
use tidings_sim::swarm::{Campaign, FailingSeed, Report, Shard};

use super::{format_trace_hash, violation_json};

/// The flags of `sim fuzz`.
#[derive(Debug, Args)]
pub(crate) struct FuzzArgs {
    /// The seeds, from the first one up to the second one, which is not among them
    #[arg(long, value_name = "A..B", value_parser = parse_seed_range)]
    seeds: Range<u64>,
    /// Run the K-th of N parts alone: a cluster's scheduler can share a campaign
    #[arg(long, value_name = "K/N", value_parser = parse_shard)]
    shard: Option<Shard>,
    /// On how many threads [default: all cores]. It changes how long it takes, and nothing else
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..))]
    threads: Option<u16>,
    #[command(flatten)]
    print: OutputArgs,
}

/// How many seeds one campaign has at most.
const MAX_SEEDS_PER_CAMPAIGN: u64 = 1_000_000_000;

fn parse_seed_range(text: &str) -> Result<Range<u64>, String> {
    let bounds = text.split_once("..").and_then(|(a, b)| Some(a.parse().ok()?..b.parse().ok()?));
    let seeds = bounds.filter(|seeds: &Range<u64>| !seeds.is_empty());
    let seeds = seeds.ok_or("give two numbers, the first one below the second, like 0..1000")?;
    if seeds.end - seeds.start > MAX_SEEDS_PER_CAMPAIGN {
        return Err(format!("that is more than {MAX_SEEDS_PER_CAMPAIGN} seeds: run them in several parts"));
    }
    Ok(seeds)
}

fn parse_shard(text: &str) -> Result<Shard, String> {
    let parts = text.split_once('/').and_then(|(k, n)| Some((k.parse().ok()?, n.parse().ok()?)));
    let shard = parts.filter(|(number, of)| (1..=*of).contains(number));
    let shard = shard.map(|(number, of)| Shard { number, of });
    shard.ok_or_else(|| "give which part of how many, like 3/16".to_owned())
}

/// `tidings sim fuzz`.
pub(crate) fn run(args: &FuzzArgs) -> Result<(), CliError> {
    let mut campaign = Campaign::new(args.seeds.clone());
    campaign.shard = args.shard.unwrap_or_default();
    campaign.threads = args.threads.map_or(campaign.threads, usize::from);
    let bar = ProgressBar::new(campaign.len());
    let style = ProgressStyle::with_template("{elapsed:>4} {bar:24} {pos}/{len} seeds, {eta} left");
    bar.set_style(style.expect("the template is right"));
    let report = campaign.run(&|done| bar.set_position(done));
    bar.finish_and_clear();
    match args.print.output {
        OutputFormat::Table | OutputFormat::Wide => output::print_line(&format_report(&report)?)?,
        OutputFormat::Json | OutputFormat::Jsonl => output::print_line(&report_json(&report).to_string())?,
    }
    check_failures_and_coverage(&report)
}

/// The command that runs a seed again, and tells what happens.
fn replay_command(seed: u64) -> String {
    format!("tidings sim replay {seed}")
}

fn report_json(report: &Report) -> Value {
    let failure = |found: &FailingSeed| {
        let mut body = violation_json(&found.broken);
        body["seed"] = found.seed.into();
        body["replay"] = replay_command(found.seed).into();
        body["is_smaller"] = found.is_shrunk.into();
        body["scenario"] = found.scenario.to_toml().into();
        body
    };
    json!({
        "seeds": report.seeds,
        "simulated_hours": report.simulated.as_secs_f64() / 3_600.0,
        "core_seconds": report.processor.as_secs_f64(),
        "coverage": report.coverage,
        "failures": report.failures.iter().map(failure).collect::<Vec<_>>(),
        "trace_hash": format_trace_hash(report.trace_hash),
    })
}

fn format_report(report: &Report) -> Result<String, CliError> {
    let columns = [Column::RightAligned("TIMES"), Column::LeftAligned("WHAT HAPPENED")];
    let rows = report.coverage.iter().map(|(name, count)| vec![count.to_string(), (*name).to_owned()]);
    let mut text = output::format_table(&columns, rows);
    let seconds = report.processor.as_secs_f64();
    #[allow(clippy::cast_precision_loss)] // Seeds are far fewer than a float counts.
    let each = seconds / (report.seeds.max(1)) as f64;
    text += &format!(
        "\n\n{} seeds, {:.1} hours simulated in {seconds:.1} core-seconds ({each:.3} each), trace {}",
        report.seeds,
        report.simulated.as_secs_f64() / 3_600.0,
        format_trace_hash(report.trace_hash),
    );
    if report.failures.is_empty() {
        text += "\nall promises kept";
    }
    for found in &report.failures {
        text += &save_and_describe_failure(found)?;
    }
    Ok(text)
}

fn save_and_describe_failure(found: &FailingSeed) -> Result<String, CliError> {
    let seed = found.seed;
    let broken = &found.broken;
    let path = Path::new(super::DEFAULT_OUTPUT_DIR).join(format!("seed-{seed}.toml"));
    let write = || {
        fs::create_dir_all(super::DEFAULT_OUTPUT_DIR)?;
        fs::write(&path, found.scenario.to_toml())
    };
    write().map_err(|error| {
        let fact = format!("{} can't be written: {error}", path.display());
        CliError::new(ExitKind::Failed, fact, "run it in a folder where you may write, or with -o json")
    })?;
    Ok(format!(
        "\n\nseed {seed} breaks {}\n  replay: {}\n  {}: {}, for `tidings sim run`",
        super::format_violation(broken),
        replay_command(seed),
        if found.is_shrunk { "smaller" } else { "scenario" },
        path.display(),
    ))
}

fn check_failures_and_coverage(report: &Report) -> Result<(), CliError> {
    let gaps = report.coverage_gaps();
    if !report.failures.is_empty() {
        let fact = format!("{} broke a promise", format_count(report.failures.len(), "seed"));
        return Err(CliError::new(ExitKind::Failed, fact, "replay one, and fix the cause"));
    }
    if !gaps.is_empty() {
        let fact = format!("in {} seeds these never happened: {}", report.seeds, gaps.join(", "));
        return Err(CliError::new(
            ExitKind::Failed,
            fact,
            "the generator of scenarios has to produce them again",
        ));
    }
    Ok(())
}
