//! `tidings sim run` and `tidings sim replay`: run a scenario, and tell what happens in it.

mod json;
mod summary;

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use tidings_api::failure::{Exit, Failure};
use tidings_api::text::visible;
use tidings_cli::output::{self, Column, Format, Print};
use tidings_sim::scenario::{Measurements, Outcome, Scenario, ScenarioFile};
use tidings_sim::swarm;

use super::{broken_body, hash, tell};

/// The flags of `sim run`.
#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// The scenario, in TOML
    file: String,
    /// The random seed, instead of that in the file
    #[arg(long, value_name = "NUMBER")]
    seed: Option<u64>,
    #[command(flatten)]
    print: Print,
}

/// The flags of `sim replay`.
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
    print: Print,
}

/// Reads the scenario in `file`.
pub(super) fn read(file: &Path) -> Result<ScenarioFile, Failure> {
    let text = fs::read_to_string(file).map_err(|error| {
        let fact = format!("{} can't be read: {error}", file.display());
        Failure::new(Exit::Usage, fact, "name a scenario's file; there are some in the folder scenarios")
    })?;
    ScenarioFile::parse(&text).map_err(|error| {
        let fact = format!("{} is not a scenario: {error}", file.display());
        Failure::new(
            Exit::Usage,
            fact,
            "correct the file; those in the folder scenarios show how it is written",
        )
    })
}

/// `tidings sim run`.
pub(crate) fn run(args: &RunArgs) -> Result<(), Failure> {
    let mut file = read(Path::new(&args.file))?;
    file.scenario.seed = args.seed.unwrap_or(file.scenario.seed);
    let (outcome, measured) = file.run();
    let scenario = &file.scenario;
    let report = match args.print.output {
        Format::Table | Format::Wide => format!(
            "{}\n\n{}\n\n{}",
            summary::result(scenario, &outcome, &measured).join("\n"),
            summary::traffic(&measured).join("\n"),
            table(scenario, &outcome)
        ),
        Format::Json | Format::Jsonl => body(scenario, &outcome, &measured).to_string(),
    };
    output::line(&report)?;
    tell_idle(scenario, &outcome);
    judge(scenario, &outcome, &again(&args.file, args.seed))
}

/// The command that runs the scenario of a file again, and tells what happens.
pub(super) fn again(file: &str, seed: Option<u64>) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+".contains(c);
    let file = if !file.is_empty() && file.chars().all(is_plain) {
        file.to_owned()
    } else {
        format!("'{}'", file.replace('\'', r"'\''"))
    };
    seed.map_or_else(
        || format!("tidings sim replay {file}"),
        |seed| format!("tidings sim replay {file} --seed {seed}"),
    )
}

/// Says which steps did nothing.
fn tell_idle(scenario: &Scenario, outcome: &Outcome) {
    for step in outcome.idle.iter().filter_map(|number| scenario.steps.get(*number)) {
        let name = step.action.name();
        let at = humantime::format_duration(step.at);
        // With stderr closed there is nobody to tell.
        let _ = writeln!(
            io::stderr(),
            "note: the step of {at}, {name}, did nothing: its node was down, or up already, or refused it"
        );
    }
}

fn body(scenario: &Scenario, outcome: &Outcome, measured: &Measurements) -> Value {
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
        "broken": outcome.broken.as_ref().map(broken_body),
        "trace_hash": hash(outcome.trace_hash),
        "summary": summary::result(scenario, outcome, measured),
        "measured": json::measurements(measured),
    })
}

fn table(scenario: &Scenario, outcome: &Outcome) -> String {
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
    let columns = [Column::Right("COUNT"), Column::Left("WHAT")];
    let verdict = outcome
        .broken
        .as_ref()
        .map_or("all promises kept".to_owned(), |broken| format!("breaks {}", tell(broken)));
    format!(
        "{}, seed {}\n\n{}\n\n{verdict}, trace {}",
        visible(&scenario.name),
        scenario.seed,
        output::table(&columns, rows),
        hash(outcome.trace_hash)
    )
}

/// Explains the names in [`Outcome::coverage`] that are jargon. JSON output keeps the short names.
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

pub(super) fn judge(scenario: &Scenario, outcome: &Outcome, again: &str) -> Result<(), Failure> {
    let Some(broken) = &outcome.broken else { return Ok(()) };
    let fact = format!("{} breaks {}", visible(&scenario.name), tell(broken));
    Err(Failure::new(Exit::Refused, fact, format!("`{again}` prints what happened before")))
}

/// `tidings sim replay`.
pub(crate) fn replay(args: &ReplayArgs) -> Result<(), Failure> {
    let mut file = match args.what.parse() {
        Ok(drawn) if args.seed.is_none() => swarm::draw(drawn).into(),
        Ok(_) => {
            let fact = format!("{} is a seed already", args.what);
            return Err(Failure::new(Exit::Usage, fact, "leave out --seed, or name a scenario's file"));
        }
        Err(_) => read(Path::new(&args.what))?,
    };
    file.scenario.seed = args.seed.unwrap_or(file.scenario.seed);
    let (outcome, trace) = file.run_with_trace();
    let shown = |line: &&str| {
        let mut words = line.split_whitespace();
        let at = words.next().and_then(|at| at.parse().ok()).map(Duration::from_micros);
        let node = words.next().and_then(|node| node.parse::<usize>().ok());
        let is_in_time =
            at.is_none_or(|at| args.from.is_none_or(|from| at >= from) && args.to.is_none_or(|to| at <= to));
        is_in_time && args.node.is_none_or(|asked| node == Some(asked))
    };
    let lines: Vec<&str> = trace.lines().filter(shown).collect();
    match args.print.output {
        Format::Table | Format::Wide => {
            // A seed draws its scenario, which no file shows.
            if args.what.parse::<u64>().is_ok() {
                output::line(&file.scenario.to_toml())?;
            }
            output::line("          us NODE WHAT HAPPENS")?;
            lines.iter().try_for_each(|line| output::line(&visible(line)))?;
            let kept = || "all promises kept".to_owned();
            output::line(
                &outcome.broken.as_ref().map_or_else(kept, |broken| format!("breaks {}", tell(broken))),
            )?;
        }
        Format::Json | Format::Jsonl => {
            let broken = outcome.broken.as_ref().map(broken_body);
            let body = json!({ "trace_hash": hash(outcome.trace_hash), "broken": broken, "lines": lines });
            output::line(&body.to_string())?;
        }
    }
    judge(&file.scenario, &outcome, &again(&args.what, args.seed))
}
