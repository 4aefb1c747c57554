//! `tidings sim`: the command line of the deterministic simulator and its experiments.
//!
//! The simulator, in `tidings-sim`, runs whole clusters in virtual time and checks the protocol's promises
//! (its invariants). The submodules parse each subcommand's arguments and format its results.

use clap::Subcommand;
use serde_json::{Value, json};
use tidings_api::error::CliError;
use tidings_api::text_format::escape_for_terminal;
use tidings_sim::checker::Violation;

mod compare;
mod fuzz;
mod lab;
mod run;

/// The subcommands of `tidings sim`.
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

/// The default directory for generated files, such as reports and failing scenarios.
const DEFAULT_OUTPUT_DIR: &str = "tidings-lab";

/// Runs a subcommand of `tidings sim`.
pub(crate) fn run(command: &SimCommand) -> Result<(), CliError> {
    match command {
        SimCommand::Run(args) => run::run(args),
        SimCommand::Replay(args) => run::replay(args),
        SimCommand::Fuzz(args) => fuzz::run(args),
        SimCommand::Compare(args) => compare::run(args),
        SimCommand::Lab(args) => lab::run(args),
    }
}

/// Formats the hash of a simulation's event trace as 16 hexadecimal digits.
fn format_trace_hash(trace_hash: u64) -> String {
    format!("{trace_hash:016x}")
}

/// Converts a violation of one of the protocol's promises (invariants) to JSON.
fn violation_json(violation: &Violation) -> Value {
    json!({
        "promise": violation.promise.to_string(),
        "at_ms": u64::try_from(violation.at.as_millis()).unwrap_or(u64::MAX),
        "node": violation.place.map(|node_index| node_index.0),
        "what": violation.what,
    })
}

/// Formats a violation of one of the protocol's promises (invariants) as one line: the promise, the time, the
/// node and the details.
fn format_violation(violation: &Violation) -> String {
    let node_suffix =
        violation.place.map_or_else(String::new, |node_index| format!(", node {}", node_index.0));
    let seconds = violation.at.as_secs_f64();
    format!(
        "{} after {seconds:.3} s{node_suffix}: {}",
        violation.promise,
        escape_for_terminal(&violation.what)
    )
}

/// Joins `items` as in a sentence: `a, b and c`.
fn join_with_and(items: &[String]) -> String {
    match items {
        [] => String::new(),
        [only] => only.clone(),
        [others @ .., last] => format!("{} and {last}", others.join(", ")),
    }
}
