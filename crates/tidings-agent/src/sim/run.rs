//! `tidings sim run` and `tidings sim replay`: run one scenario in the simulator.
//!
//! `run` prints a summary and traffic counts, and `replay` prints the trace of events. Both fail if the run
//! violates one of the protocol's promises (invariants).

mod json;
mod summary;

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text_format::escape_for_terminal;
use tidings_cli::output::{self, Column, OutputArgs, OutputFormat};
use tidings_sim::scenario::{Measurements, Outcome, Scenario, ScenarioFile};
use tidings_sim::swarm;

use super::{format_trace_hash, format_violation, violation_json};

/// The arguments of `tidings sim run`.
#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// The scenario, in TOML
    file: String,
    /// The random seed, instead of that in the file
    #[arg(long, value_name = "NUMBER")]
    seed: Option<u64>,
    #[command(flatten)]
    output_args: OutputArgs,
}

/// The arguments of `tidings sim replay`.
#[derive(Debug, Args)]
pub(crate) struct ReplayArgs {
    /// A seed of `sim fuzz`, or a scenario's file
    #[arg(value_name = "SEED|FILE")]
    what: String,
    /// The random seed for a scenario's file, instead of that in the file
    #[arg(long, value_name = "NUMBER")]
    seed: Option<u64>,
    /// Print only what happens from this time on
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    from: Option<Duration>,
    /// Print only what happens until this time
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    to: Option<Duration>,
    /// Print only what happens at this node, by its number
    #[arg(long, value_name = "NUMBER")]
    node: Option<usize>,
    #[command(flatten)]
    output_args: OutputArgs,
}

/// Reads and parses the TOML scenario in `file`.
pub(super) fn read_scenario(file: &Path) -> Result<ScenarioFile, CliError> {
    let text = fs::read_to_string(file).map_err(|error| {
        let message = format!("{} can't be read: {error}", file.display());
        CliError::new(
            ExitKind::Usage,
            message,
            "name a scenario's file; there are some in the folder scenarios",
        )
    })?;
    ScenarioFile::parse(&text).map_err(|error| {
        let message = format!("{} is not a scenario: {error}", file.display());
        CliError::new(
            ExitKind::Usage,
            message,
            "correct the file; those in the folder scenarios show how it is written",
        )
    })
}

/// Runs `tidings sim run`.
pub(crate) fn run(args: &RunArgs) -> Result<(), CliError> {
    let mut scenario_file = read_scenario(Path::new(&args.file))?;
    scenario_file.scenario.seed = args.seed.unwrap_or(scenario_file.scenario.seed);
    let (outcome, measurements) = scenario_file.run();
    let scenario = &scenario_file.scenario;
    let report = match args.output_args.output {
        OutputFormat::Table | OutputFormat::Wide => format!(
            "{}\n\n{}\n\n{}",
            summary::summarise_outcome(scenario, &outcome, &measurements).join("\n"),
            summary::summarise_traffic(&measurements).join("\n"),
            format_counts_table(scenario, &outcome)
        ),
        OutputFormat::Json | OutputFormat::Jsonl => {
            report_json(scenario, &outcome, &measurements).to_string()
        }
    };
    output::print_line(&report)?;
    warn_about_skipped_steps(scenario, &outcome);
    fail_on_violation(scenario, &outcome, &replay_command(&args.file, args.seed))
}

/// Returns the command line that replays the scenario in `file`, quoting the path for the shell if necessary.
pub(super) fn replay_command(file: &str, seed: Option<u64>) -> String {
    let is_shell_safe = |character: char| character.is_ascii_alphanumeric() || "/._-+".contains(character);
    let quoted_file = if !file.is_empty() && file.chars().all(is_shell_safe) {
        file.to_owned()
    } else {
        format!("'{}'", file.replace('\'', r"'\''"))
    };
    match seed {
        Some(seed) => format!("tidings sim replay {quoted_file} --seed {seed}"),
        None => format!("tidings sim replay {quoted_file}"),
    }
}

/// Prints a note on stderr for each step of the scenario that had no effect.
fn warn_about_skipped_steps(scenario: &Scenario, outcome: &Outcome) {
    for step in outcome.idle.iter().filter_map(|step_index| scenario.steps.get(*step_index)) {
        let name = step.action.name();
        let step_time = humantime::format_duration(step.at);
        // If stderr is closed, the note cannot be delivered anyway.
        let _ = writeln!(
            io::stderr(),
            "note: the step of {step_time}, {name}, did nothing: its node was down, or up already, or refused it"
        );
    }
}

fn report_json(scenario: &Scenario, outcome: &Outcome, measurements: &Measurements) -> Value {
    let counts = outcome.counts;
    json!({
        "name": scenario.name,
        "seed": scenario.seed,
        "nodes": scenario.nodes,
        "simulated_ms": u64::try_from(outcome.simulated.as_millis()).unwrap_or(u64::MAX),
        "messages": counts.messages(),
        "bytes": counts.bytes,
        "copies": counts.entries,
        "largest": counts.largest,
        "syns": counts.syns,
        "acks": counts.acks,
        "ack2s": counts.ack2s,
        "pushes": counts.pushes,
        "help": counts.help,
        "pieces": counts.pieces,
        "streams": counts.streams,
        "stream_bytes": counts.stream_bytes,
        "refused": counts.refused,
        "lost": counts.lost,
        "coverage": outcome.coverage,
        "broken": outcome.broken.as_ref().map(violation_json),
        "trace_hash": format_trace_hash(outcome.trace_hash),
        "summary": summary::summarise_outcome(scenario, outcome, measurements),
        "measured": json::measurements_json(measurements),
    })
}

fn format_counts_table(scenario: &Scenario, outcome: &Outcome) -> String {
    let counts = outcome.counts;
    let totals = [
        ("nodes at the start", scenario.nodes as u64),
        ("simulated seconds", outcome.simulated.as_secs()),
        ("datagrams", counts.messages()),
        ("bytes in datagrams", counts.bytes),
        ("bytes in the largest datagram", counts.largest as u64),
        ("bytes on streams", counts.stream_bytes),
        ("copies of values sent", counts.entries),
    ];
    let events = outcome.coverage.iter().map(|(name, count)| (event_label(name), *count));
    let rows = totals.into_iter().chain(events).filter(|(_, count)| *count > 0);
    let rows = rows.map(|(label, count)| vec![count.to_string(), label.to_owned()]);
    let columns = [Column::RightAligned("COUNT"), Column::LeftAligned("WHAT")];
    let verdict = outcome.broken.as_ref().map_or("all promises kept".to_owned(), |violation| {
        format!("breaks {}", format_violation(violation))
    });
    format!(
        "{}, seed {}\n\n{}\n\n{verdict}, trace {}",
        escape_for_terminal(&scenario.name),
        scenario.seed,
        output::format_table(&columns, rows),
        format_trace_hash(outcome.trace_hash)
    )
}

/// Returns a readable label for an event name in [`Outcome::coverage`]. JSON output keeps the short names.
fn event_label(name: &str) -> &str {
    match name {
        "calls for help" => "messages of indirect probes",
        "convictions" => "times a node marked another as unreachable",
        "false convictions" => "times the marked node was in fact running",
        "revivals" => "times a node saw an unreachable node as live again",
        "restarts seen" => "times a node noticed that another had restarted",
        "departures seen" => "times a node noticed that another had left",
        "pushes" => "PUSH messages",
        "pieces" => "messages that request or carry a piece of a large delta",
        "sets" => "writes of one key",
        "sets of several keys" => "writes of several keys",
        "sets for a time" => "writes of a key that expires",
        "requests" => "change requests",
        other => other,
    }
}

pub(super) fn fail_on_violation(
    scenario: &Scenario,
    outcome: &Outcome,
    replay_command_line: &str,
) -> Result<(), CliError> {
    let Some(violation) = &outcome.broken else { return Ok(()) };
    let message = format!("{} breaks {}", escape_for_terminal(&scenario.name), format_violation(violation));
    Err(CliError::new(
        ExitKind::Failed,
        message,
        format!("`{replay_command_line}` prints what happened before"),
    ))
}

/// Runs `tidings sim replay`.
pub(crate) fn replay(args: &ReplayArgs) -> Result<(), CliError> {
    let mut scenario_file = match args.what.parse() {
        Ok(fuzz_seed) if args.seed.is_none() => swarm::generate_scenario(fuzz_seed).into(),
        Ok(_) => {
            let message = format!("{} is a seed already", args.what);
            return Err(CliError::new(
                ExitKind::Usage,
                message,
                "leave out --seed, or name a scenario's file",
            ));
        }
        Err(_) => read_scenario(Path::new(&args.what))?,
    };
    scenario_file.scenario.seed = args.seed.unwrap_or(scenario_file.scenario.seed);
    let (outcome, trace) = scenario_file.run_with_trace();
    let matches_filters = |line: &&str| {
        let mut words = line.split_whitespace();
        let event_time =
            words.next().and_then(|event_time| event_time.parse().ok()).map(Duration::from_micros);
        let node = words.next().and_then(|node| node.parse::<usize>().ok());
        let is_in_time_range = event_time.is_none_or(|event_time| {
            args.from.is_none_or(|from| event_time >= from) && args.to.is_none_or(|to| event_time <= to)
        });
        is_in_time_range && args.node.is_none_or(|selected_node| node == Some(selected_node))
    };
    let lines: Vec<&str> = trace.lines().filter(matches_filters).collect();
    match args.output_args.output {
        OutputFormat::Table | OutputFormat::Wide => {
            // A scenario generated from a random seed exists in no file, so it is printed here.
            if args.what.parse::<u64>().is_ok() {
                output::print_line(&scenario_file.scenario.to_toml())?;
            }
            output::print_line("          us NODE WHAT HAPPENS")?;
            for line in &lines {
                output::print_line(&escape_for_terminal(line))?;
            }
            let verdict = match &outcome.broken {
                Some(violation) => format!("breaks {}", format_violation(violation)),
                None => "all promises kept".to_owned(),
            };
            output::print_line(&verdict)?;
        }
        OutputFormat::Json | OutputFormat::Jsonl => {
            let violation = outcome.broken.as_ref().map(violation_json);
            let body = json!({ "trace_hash": format_trace_hash(outcome.trace_hash), "broken": violation, "lines": lines });
            output::print_line(&body.to_string())?;
        }
    }
    fail_on_violation(&scenario_file.scenario, &outcome, &replay_command(&args.what, args.seed))
}
