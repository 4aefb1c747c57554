//! A fault test for real agents, in the style of Jepsen. Its README explains how to run it and read
//! its output.
//!
//! The test knows nothing about the agent's internals. It runs any `tidings` binary in network namespaces,
//! and uses only signals, files, HTTP, DNS and the Consul API.
//!
//! `fault_plan` turns a random seed into a schedule of faults. `test_run` starts the `cluster` and the `clients`,
//! and `fault_injection` applies the faults. All of them write to the history in `results`, which records both
//! the truth and the agents' answers. `guarantee_checker` is a pure function of that history.
//! Read it to see exactly what is demanded of an agent.
//!
//! The subcommands in `trials` use the same namespaces to run a few fixed situations.

use std::fs;
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};

use crate::fault_plan::FaultPlan;
use crate::guarantee_checker::{CheckResults, check_history};
use crate::results::finding_class::{FindingClass, describe_outcome};
use crate::results::report::TestRunReport;
use crate::results::run_history::History;
use crate::test_run::TestRun;
use crate::trials::{detection, measurement, restarts, storm, transfers, upgrade};

mod clients;
mod cluster;
mod fault_injection;
mod fault_plan;
mod guarantee_checker;
mod results;
mod test_run;
mod trials;

/// The exit code of a run that could neither confirm nor refute the guarantees. A run with a wrong or stuck
/// result exits with 1.
const EXIT_INCONCLUSIVE: u8 = 2;

/// Runs real agents under random faults, and checks their responses against the guarantees in the manual.
///
/// Requires Linux, root, iproute2, nftables and faketime. Exits with 1 if a result was wrong or stuck, and with 2
/// if the test could not run or was inconclusive. Late results are reported, and `batch` judges how often they occur.
#[derive(Parser)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// The `tidings` executable to test
    #[arg(required_unless_present_any = ["serve", "judge"])]
    binary: Option<PathBuf>,
    /// Random seed that determines the cluster's configuration and the schedule of faults
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How long to inject faults, such as `90s` or `1h`. Cluster startup and recovery add about a minute
    #[arg(long, default_value = "3m", value_parser = humantime::parse_duration)]
    duration: Duration,
    /// A `tidings` executable of the previous release, for testing upgrades. For half of the random seeds, one host starts
    /// with this executable
    #[arg(long, value_name = "BINARY")]
    previous: Option<PathBuf>,
    /// Check for resource leaks: inject every kind of fault, but never restart two of the agents, and check that their
    /// memory, file descriptors and disk use stop growing. Needs a --duration of at least 30 minutes
    #[arg(long)]
    soak: bool,
    /// Run only the second part of the test, in which agents restart while something else changes
    #[arg(long)]
    only_changes: bool,
    /// Run only the third part of the test, in which shared keys have to outlive nodes and disks
    #[arg(long, conflicts_with = "only_changes")]
    only_shared: bool,
    /// Output directory. The agents' logs and the recorded responses go into its subdirectory `seed-N`
    #[arg(long, value_name = "DIR", default_value = "target/faults")]
    out: PathBuf,
    /// Judge the `history.jsonl` of an earlier run again, instead of starting agents
    #[arg(long, value_name = "FILE", conflicts_with = "binary")]
    judge: Option<PathBuf>,
    /// Run a dummy HTTP service on this port
    #[arg(long, hide = true)]
    serve: Option<u16>,
    /// Make the dummy service respond slowly
    #[arg(long, hide = true)]
    slow: bool,
    /// Run the test in this process, which already has its own namespaces
    #[arg(long, hide = true)]
    isolated: bool,
}

#[derive(Subcommand)]
enum Command {
    /// Compare finished runs with the recorded shares of late results, and exit with 1 if one has risen significantly
    Batch(results::batch::BatchArgs),
    /// Time fixed situations with bad links, and exit with 1 if one misses its goal
    Measure(measurement::MeasureArgs),
    /// Restart agents while clients keep reading, and exit with 1 if a client notices
    Restarts(restarts::RestartArgs),
    /// Time the detection of failures under stress, and exit with 1 if a trial misses its goal
    Detection(detection::DetectionArgs),
    /// Overwrite keys faster than bad links can carry, and exit with 1 after a wrong verdict or a lost write
    Storm(storm::StormArgs),
    /// Time large transfers over bad links, and exit with 1 if one misses its goal
    Transfers(transfers::TransferArgs),
    /// Upgrade a cluster of the previous release under load, and exit with 1 if a client notices
    Upgrade(upgrade::UpgradeArgs),
}

fn main() -> ExitCode {
    let args = Args::parse();
    let result = if let Some(Command::Batch(args)) = &args.command {
        results::batch::run(args)
    } else if let Some(Command::Measure(args)) = &args.command {
        measurement::run(args)
    } else if let Some(Command::Restarts(args)) = &args.command {
        restarts::run(args)
    } else if let Some(Command::Detection(args)) = &args.command {
        detection::run(args)
    } else if let Some(Command::Storm(args)) = &args.command {
        storm::run(args)
    } else if let Some(Command::Transfers(args)) = &args.command {
        transfers::run(args)
    } else if let Some(Command::Upgrade(args)) = &args.command {
        upgrade::run(args)
    } else if let Some(port) = args.serve {
        cluster::child_processes::run_service(port, args.slow).map(|()| ExitCode::SUCCESS)
    } else if let Some(path) = &args.judge {
        results::history_file::load(path)
            .map(|history| judge_history(&history, &check_history(&history), &path.display().to_string()))
    } else if args.isolated {
        run_test(&args)
    } else {
        reexec_in_namespaces(&args)
    };
    result.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        EXIT_INCONCLUSIVE.into()
    })
}

fn reexec_in_namespaces(args: &Args) -> Result<ExitCode> {
    cluster::isolation::check_prerequisites(args.binary.iter().chain(&args.previous))?;
    let run_part = |flags: &[&str]| {
        let status = cluster::isolation::reexec(flags, Stdio::inherit())?.status;
        anyhow::Ok(
            status.code().and_then(|exit_code| u8::try_from(exit_code).ok()).unwrap_or(EXIT_INCONCLUSIVE),
        )
    };
    let mut exit_codes = vec![run_part(&["--isolated"])?];
    if !args.only_changes && !args.only_shared {
        for part in ["--only-changes", "--only-shared"] {
            exit_codes.push(run_part(&["--isolated", part])?);
        }
    }
    // A violation outweighs an inconclusive part.
    Ok(exit_codes.into_iter().filter(|&exit_code| exit_code != 0).min().unwrap_or(0).into())
}

fn run_test(args: &Args) -> Result<ExitCode> {
    cluster::isolation::init_child()?;
    let seed = args.seed;
    let mut output_dir = args.out.join(format!("seed-{seed}"));
    output_dir.extend(args.only_changes.then_some("changes").or(args.only_shared.then_some("shared")));
    if output_dir.exists() {
        fs::remove_dir_all(&output_dir)?;
    }
    fs::create_dir_all(&output_dir).with_context(|| format!("could not create {}", output_dir.display()))?;

    let plan = FaultPlan::generate(seed, args.duration.as_secs_f64(), args.soak);
    let FaultPlan {
        has_short_retention,
        has_unequal_size_limits: has_unequal_limits,
        has_seedless_host,
        has_encryption,
        ..
    } = plan;
    let has_mixed_releases = plan.has_mixed_releases && args.previous.is_some();
    if args.only_changes || args.only_shared {
        let run = if args.only_changes { trials::changes::run } else { trials::shared_keys::run };
        let previous = args.previous.as_deref().filter(|_| has_mixed_releases);
        return run(args.binary.as_ref().expect("it is required"), previous, seed, &output_dir)
            .or_else(|error| trials::fail_if_stuck(error, seed));
    }
    let fault_count = plan.planned_faults.len();
    println!(
        "seed {seed}: {fault_count} faults, short retention: {has_short_retention}, unequal size limits: {has_unequal_limits}, mixed releases: {has_mixed_releases}, a host without seeds: {has_seedless_host}, encryption: {has_encryption}"
    );
    let run = TestRun::new(args.binary.clone().expect("it is required"), output_dir.clone(), plan);
    let (history, results) = run.execute(seed, args.previous.as_deref())?;

    fs::write(output_dir.join("timeline.txt"), results::report::format_timeline(&history))?;
    let exit_code = judge_history(&history, &results, &format!("seed {seed}"));
    results::history_file::save(history, &output_dir.join("history.jsonl"))?;
    println!("The logs are in {}", output_dir.display());
    let are_shared_keys_clean =
        run.shared_ledger.report(&format!("seed {seed}, shared keys under these faults"));
    Ok(if are_shared_keys_clean { exit_code } else { ExitCode::FAILURE })
}

/// Prints the report of a history, and returns the exit code for its outcome.
fn judge_history(history: &History, results: &CheckResults, run_name: &str) -> ExitCode {
    print!("{}", TestRunReport { history, results }.format_summary());
    let worst = results.worst_class();
    let (outcome, exit_code) = if worst.is_some_and(FindingClass::fails_run) {
        (describe_outcome(worst).to_owned(), ExitCode::FAILURE)
    } else if let Some(reason) = guarantee_checker::why_inconclusive(history, results) {
        (format!("inconclusive, because {reason}"), EXIT_INCONCLUSIVE.into())
    } else {
        (describe_outcome(worst).to_owned(), ExitCode::SUCCESS)
    };
    let judged: usize = results.answers.values().map(|count| count.judged).sum();
    let recorded: usize = results.answers.values().map(|count| count.recorded).sum();
    println!("\n{run_name}: {outcome}; {judged} of {recorded} answers were judged");
    exit_code
}
