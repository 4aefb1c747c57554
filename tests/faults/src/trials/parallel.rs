//! Runs timed trials, each in its own process and namespaces. Trials mostly wait, so many run at once.

use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::sync::Mutex;
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::exit_code;
use super::summary::{Sample, Summary};
use crate::cluster::isolation;
use crate::test_run::sleep_secs;

/// The least time between the starts of two trials, in seconds. Setting up a cluster is what needs the CPU.
const TRIAL_SPACING_SECS: f64 = 0.5;

/// One run of one situation.
#[derive(Serialize, Deserialize)]
pub(super) struct Trial<S> {
    pub(super) situation: S,
    pub(super) run_index: u16,
    pub(super) is_baseline: bool,
    pub(super) log_dir: PathBuf,
}

/// Runs `trials`, `jobs` at a time, and prints their summary. Each trial repeats this program's command line
/// with `--isolated JSON`, which the subcommand must pass to [`run_isolated`].
pub(super) fn run_all<S: ValueEnum + Copy + Ord + Serialize + Sync>(
    trials: &[Trial<S>],
    jobs: u16,
) -> Result<ExitCode> {
    let queue = Mutex::new(trials.iter());
    let next_trial =
        || queue.lock().expect("no worker panics").next().inspect(|_| sleep_secs(TRIAL_SPACING_SECS));
    let mut summary = Summary::new();
    let mut failed_count = 0;
    thread::scope(|scope| {
        let (sender, results) = std::sync::mpsc::channel();
        for _ in 0..jobs {
            let sender = sender.clone();
            scope.spawn(move || {
                while let Some(trial) = next_trial() {
                    let _ = sender.send((trial, run_trial(trial)));
                }
            });
        }
        drop(sender);
        for (trial, result) in results {
            match result {
                Ok(samples) => {
                    let texts: Vec<_> = samples.iter().map(Sample::to_string).collect();
                    eprintln!("{}: {}", trial.log_dir.display(), texts.join(", "));
                    summary.add(trial.situation, trial.is_baseline, samples);
                }
                Err(error) => {
                    eprintln!("{}: {error:#}", trial.log_dir.display());
                    failed_count += 1;
                }
            }
        }
    });
    print!("{summary}");
    ensure!(failed_count == 0, "{failed_count} of {} trials could not be completed", trials.len());
    Ok(exit_code(!summary.has_missed_goal()))
}

fn run_trial(trial: &Trial<impl Serialize>) -> Result<Vec<Sample>> {
    fs::create_dir_all(&trial.log_dir).context("could not create the directory")?;
    let output = isolation::reexec(&["--isolated", &serde_json::to_string(trial)?], Stdio::piped())?;
    ensure!(output.status.success(), "the trial could not be completed");
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Measures one trial in this process, and prints its samples for the parent process.
pub(super) fn run_isolated<S: DeserializeOwned>(
    trial_json: &str,
    measure: impl FnOnce(&Trial<S>) -> Result<Vec<Sample>>,
) -> Result<ExitCode> {
    isolation::init_child()?;
    let samples = measure(&serde_json::from_str(trial_json)?)?;
    println!("{}", serde_json::to_string(&samples)?);
    Ok(ExitCode::SUCCESS)
}
