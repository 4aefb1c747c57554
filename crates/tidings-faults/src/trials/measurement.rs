//! `tidings-faults measure`: times fixed situations with bad links, and compares the results with their goals.
//!
//! Each trial (one run of one situation) has its own process and namespaces. Trials mostly wait, so many run
//! at once.

use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::sync::Mutex;
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum as _;
use serde::{Deserialize, Serialize};

use super::exit_code;
use crate::isolation;
use crate::test_run::sleep_secs;
use cluster::Cluster;
use situation::Situation;
use summary::{Sample, Summary};

mod agent;
mod cluster;
mod costs;
mod health_delays;
mod join_delays;
mod situation;
mod summary;

/// The least time between the starts of two trials, in seconds. Setting up a cluster is what needs the CPU.
const TRIAL_SPACING_SECS: f64 = 0.5;

#[derive(clap::Args)]
pub(crate) struct MeasureArgs {
    /// The `tidings` executable to measure
    binary: PathBuf,
    /// The situations to run, separated by commas [default: all that have a goal with the given executables]
    #[arg(long, value_name = "SITUATIONS", value_delimiter = ',')]
    only: Vec<Situation>,
    /// How often to run each situation
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
    /// Run this executable on all nodes except the observed one
    #[arg(long, value_name = "BINARY")]
    previous: Option<PathBuf>,
    /// Compare the costs of joining and of idling with those of a cluster that runs this executable
    #[arg(long, value_name = "BINARY")]
    baseline: Option<PathBuf>,
    /// How many clusters run at once
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..))]
    jobs: u16,
    /// A further argument for every agent, such as `--log-level=debug`
    #[arg(long, value_name = "ARGUMENT", allow_hyphen_values = true)]
    agent_arg: Vec<String>,
    /// Output directory. The agents' logs go into its subdirectory `measure-PID`
    #[arg(long, value_name = "DIR", default_value = "target/faults")]
    out: PathBuf,
    /// Run this trial, given as JSON, in this process, which already has its own namespaces
    #[arg(long, hide = true)]
    isolated: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Trial {
    situation: Situation,
    run_index: u16,
    is_baseline: bool,
    log_dir: PathBuf,
}

pub(crate) fn run(args: &MeasureArgs) -> Result<ExitCode> {
    if let Some(trial) = &args.isolated {
        isolation::init_child()?;
        let trial: Trial = serde_json::from_str(trial)?;
        let samples = trial.situation.measure(&Cluster::create(args, &trial)?)?;
        println!("{}", serde_json::to_string(&samples)?);
        return Ok(ExitCode::SUCCESS);
    }
    isolation::check_prerequisites([&args.binary].into_iter().chain(&args.previous).chain(&args.baseline))?;
    let trials = plan_trials(args);
    let queue = Mutex::new(trials.iter());
    let next_trial =
        || queue.lock().expect("no worker panics").next().inspect(|_| sleep_secs(TRIAL_SPACING_SECS));
    let mut summary = Summary::default();
    let mut failed_count = 0;
    thread::scope(|scope| {
        let (sender, results) = std::sync::mpsc::channel();
        for _ in 0..args.jobs {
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

/// Interleaves the situations and the two executables, so that all meet the same load on the machine.
fn plan_trials(args: &MeasureArgs) -> Vec<Trial> {
    let is_selected = |situation: &&Situation| {
        if !args.only.is_empty() {
            args.only.contains(situation)
        } else if situation.is_cost() {
            args.baseline.is_some()
        } else {
            args.previous.is_none() || !situation.needs_health_notices()
        }
    };
    let output_dir = args.out.join(format!("measure-{}", std::process::id()));
    let mut trials = Vec::new();
    for run_index in 0..args.runs {
        for &situation in Situation::value_variants().iter().filter(is_selected) {
            let log_dir = output_dir.join(format!("{situation}-{run_index}"));
            if situation.is_cost() && args.baseline.is_some() {
                let log_dir = log_dir.with_extension("baseline");
                trials.push(Trial { situation, run_index, is_baseline: true, log_dir });
            }
            trials.push(Trial { situation, run_index, is_baseline: false, log_dir });
        }
    }
    trials
}

fn run_trial(trial: &Trial) -> Result<Vec<Sample>> {
    fs::create_dir_all(&trial.log_dir).context("could not create the directory")?;
    let output = isolation::reexec(&["--isolated", &serde_json::to_string(trial)?], Stdio::piped())?;
    ensure!(output.status.success(), "the trial could not be completed");
    Ok(serde_json::from_slice(&output.stdout)?)
}
