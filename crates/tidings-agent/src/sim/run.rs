//! `tidings sim run` and `tidings sim replay`: run one scenario in the simulator.
//!
//! `run` prints a summary and traffic counts, and `replay` prints the trace of events. Both fail if the run
//! violates one of the protocol's promises (invariants).

mod json;
mod summary;

use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::likely_mistakes::{describe_lookalike_in_syntax, parse_duration_arg};
use tidings_api::text_format::escape_for_terminal;
use tidings_api::user_input::{check_toml_size, decode_text_file, read_file};
use tidings_cli::output::{self, Column, OutputArgs, OutputFormat};
use tidings_sim::internal::generate_scenario;
use tidings_sim::scenario::{Measurements, Outcome, Scenario, ScenarioError};

use super::{ALL_PROMISES_KEPT, event_label, format_trace_hash, format_violation, violation_json};

/// The arguments of `tidings sim run`.
#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// The scenario file (TOML), for example scenarios/crash.toml
    file: String,
    /// Seed for the random number generator; overrides `seed` in the scenario file
    #[arg(long, value_name = "NUMBER")]
    seed: Option<u64>,
    #[command(flatten)]
    output_args: OutputArgs,
}

/// The arguments of `tidings sim replay`.
#[derive(Debug, Args)]
pub(crate) struct ReplayArgs {
    /// A random seed from `sim fuzz`, such as 4711, or the path of a scenario file
    #[arg(value_name = "SEED|FILE")]
    what: String,
    /// Seed for the random number generator; overrides `seed` in the scenario file
    #[arg(long, value_name = "NUMBER")]
    seed: Option<u64>,
    /// Print only events at or after this simulated time, for example 2s
    #[arg(long, value_name = "TIME", value_parser = parse_duration_arg)]
    from: Option<Duration>,
    /// Print only events up to this simulated time, for example 10s
    #[arg(long, value_name = "TIME", value_parser = parse_duration_arg)]
    to: Option<Duration>,
    /// Print only events on the node with this number (nodes are numbered from 0)
    #[arg(long, value_name = "NUMBER")]
    node: Option<usize>,
    #[command(flatten)]
    output_args: OutputArgs,
}

/// Reads and parses the TOML scenario in `file`.
pub(super) fn read_scenario(file: &Path) -> Result<Scenario, CliError> {
    let bytes = read_file(file).map_err(|error| {
        let message = format!("cannot read the scenario file {}: {error}", file.display());
        CliError::new(
            ExitKind::Usage,
            message,
            "pass the path of a scenario file; the scenarios directory of the source tree has examples",
        )
    })?;
    let text = decode_text_file(bytes).map_err(|fix| {
        CliError::new(
            ExitKind::Usage,
            format!("the scenario file {} is not a text file", file.display()),
            fix,
        )
    })?;
    check_toml_size(file, &text)?;
    Scenario::parse(&text).map_err(|error| {
        let message = format!("invalid scenario file {}: {error}", file.display());
        CliError::new(ExitKind::Usage, message, scenario_error_advice(&error))
    })
}

/// Returns the advice for a scenario file that was rejected with `error`.
fn scenario_error_advice(error: &ScenarioError) -> String {
    match error {
        ScenarioError::Syntax(message) => {
            // The parser quotes the invalid line as `NUMBER | TEXT`.
            let quoted_line = message.lines().find_map(|line| line.split_once(" | "));
            quoted_line
                .and_then(|(_, line)| describe_lookalike_in_syntax(line))
                .unwrap_or_else(|| syntax_error_advice(message).to_owned())
        }
        ScenarioError::Range { what: "start", .. } => {
            "in the scenario file, lower `start`, or raise `chaos` (the length of the fault phase)".to_owned()
        }
        ScenarioError::Range { what, .. } => format!("set `{what}` to a value in the allowed range"),
        ScenarioError::Step { number, what, .. } => match *what {
            "at" => format!(
                "give step {number} an earlier `at` time, or raise `chaos` (the length of the fault phase)"
            ),
            "for" => format!("change or remove `for` in step {number}"),
            "every" => format!(
                "change the interval `every` in step {number}, or set a duration `for` that fits the \
                 interval"
            ),
            "shape" => format!("remove step {number}, or set `shape = \"full\"`"),
            "node" => format!("use the number of an existing node in step {number}, or raise `nodes`"),
            "value" => format!("remove either `value` or `bytes` from step {number}"),
            field => format!("change `{field}` in step {number}"),
        },
    }
}

/// Returns the advice for a [`ScenarioError::Syntax`]. The TOML parser reports its errors only as text, whose
/// last line states the cause.
fn syntax_error_advice(message: &str) -> &'static str {
    let cause = message.lines().last().unwrap_or_default();
    if cause.starts_with("unknown field") {
        "rename or remove that field; settings of the whole scenario must come before the first [[step]]"
    } else if cause.starts_with("missing field") {
        "add the missing field; docs/reference/scenarios.md lists the fields of a scenario, and links to those of each step"
    } else if cause.starts_with("unknown variant") {
        "use one of the values that the error lists"
    } else if cause.contains("expected") && cause.starts_with("invalid ") {
        "replace the value with one of the expected kind"
    } else if message.starts_with("TOML parse error") {
        "edit the line shown above; text and durations need quotes, as in `chaos = \"40s\"`"
    } else {
        "change that setting to an allowed value"
    }
}

/// Runs `tidings sim run`.
pub(crate) fn run(args: &RunArgs) -> Result<(), CliError> {
    let mut scenario = read_scenario(Path::new(&args.file))?;
    scenario.seed = args.seed.unwrap_or(scenario.seed);
    let (outcome, measurements) = scenario.run();
    let report = match args.output_args.output {
        OutputFormat::Table | OutputFormat::Wide => format!(
            "{}\n\n{}\n\n{}",
            summary::summarise_outcome(&scenario, &outcome, &measurements).join("\n"),
            summary::summarise_traffic(&measurements).join("\n"),
            format_counts_table(&scenario, &outcome)
        ),
        OutputFormat::Json | OutputFormat::Jsonl => {
            report_json(&scenario, &outcome, &measurements).to_string()
        }
    };
    output::print_line(&report)?;
    warn_about_skipped_steps(&scenario, &outcome);
    fail_on_violation(&scenario, &outcome, &replay_command(&args.file, args.seed))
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
        let name = event_label(step.action.name());
        let step_time = humantime::format_duration(step.at);
        // If stderr is closed, the note cannot be delivered anyway.
        let _ = writeln!(
            io::stderr(),
            "note: the step at {step_time} ({name}) had no effect, because its node was down, was already \
             running, or refused the action"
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
        "broken": outcome.violation.as_ref().map(violation_json),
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
        ("bytes sent over streams (TCP)", counts.stream_bytes),
        ("copies of values sent", counts.entries),
    ];
    let events = outcome.coverage.iter().map(|(name, count)| (event_label(name), *count));
    let rows = totals.into_iter().chain(events).filter(|(_, count)| *count > 0);
    let rows = rows.map(|(label, count)| vec![count.to_string(), label.to_owned()]);
    let columns = [Column::RightAligned("COUNT"), Column::LeftAligned("WHAT")];
    let verdict = outcome.violation.as_ref().map_or(ALL_PROMISES_KEPT.to_owned(), |violation| {
        format!("the protocol broke {}", format_violation(violation))
    });
    format!(
        "{}, seed {}\n\n{}\n\n{verdict}, trace hash {}",
        escape_for_terminal(&scenario.name),
        scenario.seed,
        output::format_table(&columns, rows),
        format_trace_hash(outcome.trace_hash)
    )
}

pub(super) fn fail_on_violation(
    scenario: &Scenario,
    outcome: &Outcome,
    replay_command_line: &str,
) -> Result<(), CliError> {
    let Some(violation) = &outcome.violation else { return Ok(()) };
    let message = format!(
        "in the scenario \"{}\", the protocol broke {}",
        escape_for_terminal(&scenario.name),
        format_violation(violation)
    );
    Err(CliError::new(
        ExitKind::Failed,
        message,
        format!("run `{replay_command_line}` to see the events that led to the violation"),
    ))
}

/// Returns a note on how to filter a replay that printed `event_count` events, if that is too many to read.
fn long_trace_note(event_count: usize) -> Option<String> {
    const MAX_READABLE_EVENTS: usize = 1_000;
    (event_count > MAX_READABLE_EVENTS)
        .then(|| format!("note: printed {event_count} events; use --from, --to or --node to see fewer"))
}

/// Runs `tidings sim replay`.
pub(crate) fn replay(args: &ReplayArgs) -> Result<(), CliError> {
    let mut scenario = match args.what.parse() {
        Ok(fuzz_seed) if args.seed.is_none() => generate_scenario(fuzz_seed),
        Ok(_) => {
            let message = format!(
                "--seed applies only to a scenario file, but {} is itself a random seed (a number \
                 from which the simulator generates a scenario)",
                args.what
            );
            return Err(CliError::new(
                ExitKind::Usage,
                message,
                "remove --seed to replay the random scenario that the number generates, or replace \
                 the number with the path of a scenario file",
            ));
        }
        Err(_) => read_scenario(Path::new(&args.what))?,
    };
    scenario.seed = args.seed.unwrap_or(scenario.seed);
    let (outcome, trace) = scenario.run_with_trace();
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
                output::print_line(&scenario.to_toml())?;
            }
            output::print_line("   TIME (us) NODE EVENT")?;
            for line in &lines {
                output::print_line(&escape_for_terminal(line))?;
            }
            let verdict = match &outcome.violation {
                Some(violation) => format!("the protocol broke {}", format_violation(violation)),
                None => ALL_PROMISES_KEPT.to_owned(),
            };
            output::print_line(&verdict)?;
            if let Some(note) = long_trace_note(lines.len()).filter(|_| io::stdout().is_terminal()) {
                // If stderr is closed, the note cannot be delivered anyway.
                let _ = writeln!(io::stderr(), "{note}");
            }
        }
        OutputFormat::Json | OutputFormat::Jsonl => {
            let violation = outcome.violation.as_ref().map(violation_json);
            let body = json!({ "trace_hash": format_trace_hash(outcome.trace_hash), "broken": violation, "lines": lines });
            output::print_line(&body.to_string())?;
        }
    }
    fail_on_violation(&scenario, &outcome, &replay_command(&args.what, args.seed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_scenario_gets_a_fix_for_its_mistake() {
        for (extra_toml, expected_fix) in [
            ("fanuot = 2", "rename or remove that field"),
            ("interval = 1s", "edit the line shown above"),
            ("interval = \"1\"", "replace the value"),
            ("fanout = 99", "change that setting"),
            ("seeds = 4", "set `seeds` to a value in the allowed range"),
            ("[[step]]\nat = \"1s\"\ndo = \"crash\"", "add the missing field"),
            ("[[step]]\nat = \"1s\"\ndo = \"crush\"", "use one of the values"),
            ("[[step]]\nat = \"20s\"\ndo = \"crash\"\nnode = 1", "give step 1 an earlier `at`"),
            (
                "[[step]]\nat = \"1s\"\ndo = \"crash\"\nnode = 3",
                "use the number of an existing node in step 1",
            ),
        ] {
            let toml = format!("name = \"x\"\nnodes = 3\nchaos = \"10s\"\n{extra_toml}\n");
            let error = Scenario::parse(&toml).expect_err(&toml);
            let fix = scenario_error_advice(&error);
            assert!(fix.starts_with(expected_fix), "{error}: {fix}");
        }
    }

    #[test]
    fn only_a_long_replay_suggests_filters() {
        assert_eq!(long_trace_note(1_000), None);
        assert!(long_trace_note(1_001).is_some_and(|note| note.contains("--from, --to or --node")));
    }
}
