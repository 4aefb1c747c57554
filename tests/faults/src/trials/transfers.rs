//! `tidings-faults transfers`: times large transfers over bad links, and compares the results with their goals.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use super::summary::Sample;
use super::{name_of, parallel};
use crate::cluster::isolation;
use cluster::Cluster;
use slow_owners::Trigger;

mod cluster;
mod receiver_links;
mod slow_owners;

#[derive(clap::Args)]
pub(crate) struct TransferArgs {
    /// The `tidings` executable to measure
    binary: PathBuf,
    /// The situations to run, separated by commas [default: all]
    #[arg(long, value_name = "SITUATIONS", value_delimiter = ',')]
    only: Vec<Situation>,
    /// How often to run each situation
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
    /// How long a run waits for the transfer that it times
    #[arg(long, default_value = "200s", value_parser = humantime::parse_duration)]
    time_limit: Duration,
    /// Run this executable on the owners in run 0, on their peers in run 1, on every second peer in run 2, and
    /// so on in rotation
    #[arg(long, value_name = "BINARY")]
    previous: Option<PathBuf>,
    /// How many clusters run at once
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..))]
    jobs: u16,
    /// A further argument for every agent, such as `--log-level=debug`
    #[arg(long, value_name = "ARGUMENT", allow_hyphen_values = true)]
    agent_arg: Vec<String>,
    /// Output directory. The agents' logs go into its subdirectory `transfers-PID`
    #[arg(long, value_name = "DIR", default_value = "target/faults")]
    out: PathBuf,
    /// Run this trial, given as JSON, in this process, which already has its own namespaces
    #[arg(long, hide = true)]
    isolated: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
enum Situation {
    /// An owner of 1 MB is killed and restarted. A peer has 128 kbit/s, and its connections break every 40 s
    BrokenConnections,
    /// Without TCP, a node on 2 Mbit/s joins a restarted owner of 1 MB that writes 2 kB every 100 ms
    JoinNoTcp,
    /// Among 20 nodes, an owner of 500 kB makes a planned restart behind an uplink of 256 kbit/s
    UplinkRestart20,
    /// The same among 40 nodes
    UplinkRestart40,
    /// Among 20 nodes, that owner leaves and returns
    UplinkReturn20,
    /// Among 20 nodes, that owner is killed and restarted
    UplinkCrash20,
    /// The same among 40 nodes
    UplinkCrash40,
    /// Among 20 nodes, that owner writes its 500 kB
    UplinkWrites20,
    /// The same among 40 nodes
    UplinkWrites40,
    /// A fast owner of 500 kB makes a planned restart, and each of its twelve peers has 256 kbit/s
    SlowReceivers,
    /// The same, but the owner leaves and returns
    SlowReceiversReturn,
    /// A fast owner of 1 MB makes a planned restart, and its eight peers have 128 kbit/s to 1 Mbit/s
    UnequalReceivers,
    /// Two fast nodes exchange 2 kB while three owners of 1 MB restart behind uplinks of 512 kbit/s
    SlowOwners,
    /// A peer on 128 kbit/s is cut off for 85 s from an owner of 16,000 keys that deletes ten more per second
    Collections,
    /// Without TCP, a backlog of 100 kB of small values crosses a fast link
    BacklogNoTcp,
    /// While a node on 2 Mbit/s joins 2 MB through good peers, an owner behind 256 kbit/s writes 1 MB
    JoinBehindBacklog,
}

type Trial = parallel::Trial<Situation>;

pub(crate) fn run(args: &TransferArgs) -> Result<ExitCode> {
    if let Some(trial) = &args.isolated {
        return parallel::run_isolated(trial, |trial| measure(args, trial));
    }
    isolation::check_prerequisites([&args.binary].into_iter().chain(&args.previous))?;
    let situations = if args.only.is_empty() { Situation::value_variants() } else { &args.only };
    let output_dir = args.out.join(format!("transfers-{}", std::process::id()));
    let mut trials = Vec::new();
    for run_index in 0..args.runs {
        for &situation in situations {
            let log_dir = output_dir.join(format!("{}-{run_index}", name_of(&situation)));
            trials.push(Trial { situation, run_index, is_baseline: false, log_dir });
        }
    }
    // The longest trials start first, so that they overlap with all others.
    trials.sort_by_key(|trial| trial.situation != Situation::Collections);
    parallel::run_all(&trials, args.jobs)
}

fn measure(args: &TransferArgs, trial: &Trial) -> Result<Vec<Sample>> {
    let cluster = &Cluster { args, trial };
    match trial.situation {
        Situation::BrokenConnections => receiver_links::broken_connections(cluster),
        Situation::JoinNoTcp => receiver_links::join_without_tcp(cluster),
        Situation::UplinkRestart20 => slow_owners::one_uplink(cluster, 20, Trigger::PlannedRestart),
        Situation::UplinkRestart40 => slow_owners::one_uplink(cluster, 40, Trigger::PlannedRestart),
        Situation::UplinkReturn20 => slow_owners::one_uplink(cluster, 20, Trigger::Departure),
        Situation::UplinkCrash20 => slow_owners::one_uplink(cluster, 20, Trigger::Crash),
        Situation::UplinkCrash40 => slow_owners::one_uplink(cluster, 40, Trigger::Crash),
        Situation::UplinkWrites20 => slow_owners::one_uplink(cluster, 20, Trigger::Writes),
        Situation::UplinkWrites40 => slow_owners::one_uplink(cluster, 40, Trigger::Writes),
        Situation::SlowReceivers => receiver_links::slow_receivers(cluster, &[256; 12], 10, Signal::INT),
        Situation::SlowReceiversReturn => {
            receiver_links::slow_receivers(cluster, &[256; 12], 10, Signal::TERM)
        }
        Situation::UnequalReceivers => {
            let rates = [1_000, 500, 400, 256, 256, 128, 128, 128];
            receiver_links::slow_receivers(cluster, &rates, 20, Signal::INT)
        }
        Situation::SlowOwners => slow_owners::three_restarts(cluster),
        Situation::Collections => receiver_links::collections(cluster),
        Situation::BacklogNoTcp => receiver_links::backlog_without_tcp(cluster),
        Situation::JoinBehindBacklog => slow_owners::join_behind_backlog(cluster),
    }
}
