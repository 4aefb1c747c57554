//! `tidings-faults measure`: times fixed situations with bad links, and compares the results with their goals.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::ValueEnum as _;

use super::parallel;
use crate::cluster::isolation;
use cluster::Cluster;
use situation::Situation;

mod cluster;
mod costs;
mod health_delays;
mod join_delays;
mod situation;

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

type Trial = parallel::Trial<Situation>;

pub(crate) fn run(args: &MeasureArgs) -> Result<ExitCode> {
    if let Some(trial) = &args.isolated {
        return parallel::run_isolated(trial, |trial: &Trial| {
            trial.situation.measure(&Cluster::create(args, trial)?)
        });
    }
    isolation::check_prerequisites([&args.binary].into_iter().chain(&args.previous).chain(&args.baseline))?;
    parallel::run_all(&plan_trials(args), args.jobs)
}

/// Interleaves the situations and the two executables, so that all meet the same load on the machine.
fn plan_trials(args: &MeasureArgs) -> Vec<Trial> {
    let is_selected = |situation: &&Situation| {
        if args.only.is_empty() {
            args.baseline.is_some() || !situation.is_cost()
        } else {
            args.only.contains(situation)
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
