//! `tidings sim`: the command line of the deterministic simulator and its experiments.
//!
//! The simulator, in `tidings-sim`, runs whole clusters in virtual time and checks the protocol's promises
//! (its invariants). The submodules parse each subcommand's arguments and format its results.

use clap::Subcommand;
use serde_json::{Value, json};
use tidings_api::error::CliError;
use tidings_api::text_format::escape_for_terminal;
use tidings_sim::internal::Violation;

mod compare;
mod fuzz;
mod lab;
mod run;

/// The subcommands of `tidings sim`.
#[derive(Debug, Subcommand)]
pub(crate) enum SimCommand {
    /// Simulate a cluster as described in a scenario file
    ///
    /// A scenario is a TOML file that describes a cluster and what happens to it, such as writes, crashes and
    /// network partitions. See docs/simulator.md, and the examples in the scenarios directory of the source
    /// tree. After every step, the simulator checks the invariants of the gossip protocol, which it reports
    /// as promises. The exit code is 1 if an invariant is violated.
    Run(run::RunArgs),
    /// Rerun a simulation and print every event, given a scenario file or a random seed
    ///
    /// Simulations are deterministic, so a replay shows exactly what happened in the original run. The output
    /// often has thousands of lines; narrow it down with --from, --to and --node.
    Replay(run::ReplayArgs),
    /// Measure simulated gossip, such as how fast a write spreads or a crash is detected
    ///
    /// Prints each measurement next to its expected value, which comes from a mathematical model of gossip, a
    /// published paper or a target set for Tidings. Also writes an HTML report with charts. The exit code is
    /// 1 if a measurement is outside its accepted range.
    Lab(lab::LabArgs),
    /// Search for protocol bugs by simulating randomly generated scenarios
    ///
    /// Generates one scenario from each random seed, checks the invariants of the gossip protocol after every
    /// step, and prints how often each kind of event occurred. If an invariant is violated, the command saves
    /// the scenario, prints how to replay it, and exits with code 1. With 200 seeds or more, it also exits
    /// with code 1 if some kind of event never occurred, because that is a gap in test coverage.
    Fuzz(fuzz::FuzzArgs),
    /// Run every scenario in a directory, and compare its duration and traffic with a recorded baseline
    #[command(hide = true)]
    Compare(compare::CompareArgs),
}

/// The message printed when a simulation violated none of the protocol's invariants.
const ALL_PROMISES_KEPT: &str = "the protocol kept all its promises (invariants)";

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
        "what": violation.description,
    })
}

/// Formats a violation of one of the protocol's promises (invariants) as one line: the promise, the time, the
/// node and the details.
fn format_violation(violation: &Violation) -> String {
    let node_suffix =
        violation.place.map_or_else(String::new, |node_index| format!(" on node {}", node_index.0));
    let seconds = violation.at.as_secs_f64();
    format!(
        "promise {} at {seconds:.3} s{node_suffix}: {}",
        violation.promise,
        escape_for_terminal(&violation.description)
    )
}

/// Returns a readable label for `name`, one of the kinds of event that the simulator counts to measure test
/// coverage. JSON output keeps the short names.
fn event_label(name: &str) -> &str {
    match name {
        "black holes" => "limits on the packet size of some links",
        "bottlenecks" => "limits on the bandwidth of some links",
        "calls for help" => "messages of indirect probes",
        "convictions" => "times a node marked another as unreachable",
        "false convictions" => "times the marked node was in fact running",
        "revivals" => "times a node saw an unreachable node as live again",
        "restarts seen" => "times a node noticed that another had restarted",
        "departures seen" => "times a node noticed that another had departed",
        "pushes" => "PUSH messages",
        "pieces" => "messages that request or carry a piece of a large delta",
        "sets" => "writes of one key",
        "sets of several keys" => "writes of several keys",
        "sets for a time" => "writes of a key that expires",
        "requests" => "change requests",
        "cuts" => "deltas truncated to fit a message",
        "resets" => "deltas that replace the whole copy of a node's state",
        "refusals" => "messages that reject a node's generation as implausibly high",
        "refutations" => "times a node raised its generation to refute a claim about it",
        "generation changes" => "times a running node changed its generation",
        "generations given up" => "times a node fell back to a lower generation",
        "replacements" => "times a new process took over the name of a stopped node",
        "successors" => "new nodes at the address of a crashed node",
        "streams" => "streams (TCP connections) opened",
        "streams given up" => "streams that failed",
        "refused messages" => "messages rejected by the receiver",
        "doubled datagrams" => "duplicated datagrams",
        "late datagrams" => "delayed datagrams",
        "damaged datagrams" => "corrupted datagrams",
        "departures that nobody confirmed" => "departures that no other node confirmed",
        "forgotten nodes" => "times a node forgot another node",
        "forgotten nodes that ran" => "times the forgotten node was in fact running",
        "forgotten nodes that came back" => "times a forgotten node reappeared",
        "gaps of a known number" => "times a subscriber missed a known number of messages",
        "gaps of an unknown number" => "times a subscriber missed an unknown number of messages",
        "messages read" => "messages delivered to subscribers",
        "requests applied" => "change requests granted",
        "requests refused" => "change requests refused",
        "requests in conflict" => "change requests based on a stale version",
        "requests unanswered" => "change requests without a reply",
        "leaves" => "departures",
        "splits" => "network partitions",
        "splits into many" => "network partitions with more than two sides",
        "small paths" => "periods with a small path MTU",
        "losses" => "periods of packet loss",
        "bursts of losses" => "periods of bursty packet loss",
        "duplications" => "periods of packet duplication",
        "reorderings" => "periods of packet reordering",
        "corruptions" => "periods of packet corruption",
        "overloads" => "periods of CPU overload",
        "joins with a lower limit" => "joins of a node with a lower `max_bytes` limit",
        other => other,
    }
}

/// Joins `items` as in a sentence: `a, b and c`.
fn join_with_and(items: &[String]) -> String {
    match items {
        [] => String::new(),
        [only] => only.clone(),
        [others @ .., last] => format!("{} and {last}", others.join(", ")),
    }
}
