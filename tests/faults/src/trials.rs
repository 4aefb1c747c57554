//! The subcommands that run fixed trials, each in its own process and namespaces.

use std::path::PathBuf;
use std::process::{ExitCode, Stdio};

use anyhow::Result;
use clap::ValueEnum;

use crate::cluster::isolation;
use crate::results::finding_class::FindingClass;

mod agent;
pub(crate) mod changes;
pub(crate) mod detection;
pub(crate) mod measurement;
mod parallel;
pub(crate) mod restarts;
pub(crate) mod shared_keys;
pub(crate) mod storm;
mod summary;
pub(crate) mod transfers;
pub(crate) mod upgrade;

/// Runs the trials in `only`, or all if it is empty, one after the other, and fails unless all of them pass.
///
/// Each trial repeats this program's command line with `--isolated TRIAL` in new namespaces. In that process,
/// `isolated` is the trial, and `run_trial` runs it and returns whether it passed.
fn run_each<'a, T: ValueEnum>(
    binaries: impl IntoIterator<Item = &'a PathBuf>,
    only: &[T],
    isolated: Option<T>,
    run_trial: impl FnOnce(T) -> Result<bool>,
) -> Result<ExitCode> {
    if let Some(trial) = isolated {
        isolation::init_child()?;
        return run_trial(trial).map(exit_code);
    }
    isolation::check_prerequisites(binaries)?;
    let mut has_passed = true;
    for trial in if only.is_empty() { T::value_variants() } else { only } {
        has_passed &= isolation::reexec(&["--isolated", &name_of(trial)], Stdio::inherit())?.status.success();
    }
    Ok(exit_code(has_passed))
}

/// Fails the run if `error` says that the test gave up waiting for the agents, and passes on any other error.
pub(crate) fn fail_if_stuck(error: anyhow::Error, seed: u64) -> Result<ExitCode> {
    let timeout: agent::WaitTimeout = error.downcast()?;
    println!("  {}: {timeout}\nseed {seed}: FAILED", FindingClass::Stuck);
    Ok(ExitCode::FAILURE)
}

/// Returns the name of `trial` on the command line.
fn name_of(trial: &impl ValueEnum) -> String {
    trial.to_possible_value().expect("no variant is skipped").get_name().to_owned()
}

fn exit_code(has_passed: bool) -> ExitCode {
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
