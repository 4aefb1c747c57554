//! `tidings sim`: whole clusters in virtual time, and the laboratory.

use clap::Subcommand;
use serde_json::{Value, json};
use tidings_api::error::CliError;
use tidings_api::text::escape_for_terminal;
use tidings_sim::checker::Violation;

mod compare;
mod fuzz;
mod lab;
mod run;

/// What there is to simulate.
#[derive(Debug, Subcommand)]
pub(crate) enum SimCommand {
    /// Run a scenario, and check its promises at each step
    ///
    /// A scenario describes in TOML what happens to a cluster: see docs/simulator.md and the folder scenarios. Exit code 1 if a
    /// promise is broken.
    Run(run::RunArgs),
    /// Run a scenario or a seed of `sim fuzz` again, and print each event
    Replay(run::ReplayArgs),
    /// Run random scenarios, and check the promises of the protocol at each step
    ///
    /// Prints how often each event happened. Exit code 1 if a promise is broken, with the command that replays it and a
    /// smaller scenario; also if an event never happened in two hundred seeds or more.
    Fuzz(fuzz::FuzzArgs),
    /// Run all scenarios of a folder, and compare their cost with the saved one
    #[command(hide = true)]
    Compare(compare::CompareArgs),
    /// Measure the protocol, and compare it with theory
    ///
    /// Writes a report with plots. Exit code 1 if a measurement is outside of its accepted range.
    Lab(lab::LabArgs),
}

/// The folder for files, if the user gives none.
const DEFAULT_OUTPUT_DIR: &str = "tidings-lab";

/// `tidings sim`.
pub(crate) fn run(command: &SimCommand) -> Result<(), CliError> {
    match command {
        SimCommand::Run(args) => run::run(args),
        SimCommand::Replay(args) => run::replay(args),
        SimCommand::Fuzz(args) => fuzz::run(args),
        SimCommand::Compare(args) => compare::run(args),
        SimCommand::Lab(args) => lab::run(args),
    }
}

/// The hash of a trace as text.
fn format_trace_hash(trace: u64) -> String {
    format!("{trace:016x}")
}

/// A broken promise as JSON.
fn violation_json(broken: &Violation) -> Value {
    json!({
        "promise": broken.promise.to_string(),
        "at_ms": u64::try_from(broken.at.as_millis()).unwrap_or(u64::MAX),
        "node": broken.place.map(|place| place.0),
        "what": broken.what,
    })
}

/// A broken promise as a line for people.
fn format_violation(broken: &Violation) -> String {
    let node = broken.place.map_or_else(String::new, |place| format!(", node {}", place.0));
    let at = broken.at.as_secs_f64();
    format!("{} after {at:.3} s{node}: {}", broken.promise, escape_for_terminal(&broken.what))
}

/// Joins `items` as in a sentence: `a, b and c`.
fn join_with_and(items: &[String]) -> String {
    match items {
        [] => String::new(),
        [only] => only.clone(),
        [others @ .., last] => format!("{} and {last}", others.join(", ")),
    }
}
