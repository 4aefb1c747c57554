//! The subcommand `detection`, which times how long agents under stress need to detect failures.

use std::path::PathBuf;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::ValueEnum;
use rustix::process::Signal;

use super::{name_of, run_each};
use crate::cluster::network_namespaces::run_shell;
use crate::cluster::stalls::Stalls;
use cluster::Cluster;

mod cluster;

const SECOND: Duration = Duration::from_secs(1);
/// How long a stress lasts before the failure.
const WARM_UP: Duration = Duration::from_secs(8);
/// The time after which a trial stops waiting for verdicts, and reports this time.
const TIME_LIMIT: Duration = Duration::from_secs(120);

#[derive(clap::Args)]
pub(crate) struct DetectionArgs {
    /// The `tidings` executable to test
    binary: PathBuf,
    /// The trials to run, separated by commas [default: all]
    #[arg(long, value_name = "TRIALS", value_delimiter = ',')]
    only: Vec<Trial>,
    /// How often to run each trial
    #[arg(long, default_value_t = 5)]
    runs: u32,
    /// Run this trial in this process, which already has its own namespaces
    #[arg(long, hide = true)]
    isolated: Option<Trial>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Trial {
    /// Five agents under a CPU quota watch 40 others hang
    Quota,
    /// One of five agents stalls for 1.55 s of every 1.9 s, and another is killed
    Stalls,
    /// One of three agents is disconnected, reconnected, and killed eight seconds later
    Reconnected,
    /// One of 2, 5 and 30 agents stalls for 1.5 s, and is killed four seconds later
    Stalled,
    /// Next to three agents, a short-lived one starts and is killed every 200 ms; the median counts
    Turnover,
}

/// One run of a trial, on a cluster that has settled.
type Measure = fn(&mut Cluster) -> Result<Detection>;

/// The result of one run.
#[derive(Debug, Clone, Copy, Default)]
struct Detection {
    delay: Duration,
    wrong_verdicts: usize,
}

pub(crate) fn run(args: &DetectionArgs) -> Result<ExitCode> {
    run_each([&args.binary], &args.only, args.isolated, |trial| run_trial(args, trial))
}

fn run_trial(args: &DetectionArgs, trial: Trial) -> Result<bool> {
    run_shell("ip link set lo up")?;
    let (agent_counts, goal, measure): (&[usize], _, Measure) = match trial {
        Trial::Quota => (&[45], 20 * SECOND, hang_under_quota),
        Trial::Stalls => (&[5], 20 * SECOND, kill_during_stalls),
        Trial::Reconnected => (&[3], SECOND, kill_after_reconnecting),
        Trial::Stalled => (&[2, 5, 30], SECOND / 10, kill_after_stall),
        Trial::Turnover => (&[3], 5 * SECOND, kill_short_lived_agents),
    };
    let mut has_passed = true;
    for &agent_count in agent_counts {
        let run_once = |_| measure(&mut Cluster::start(&args.binary, agent_count)?);
        let runs: Vec<_> = (0..args.runs).map(run_once).collect::<Result<_>>()?;
        let delays: Vec<_> = runs.iter().map(|run| run.delay).collect();
        let wrong_verdicts: usize = runs.iter().map(|run| run.wrong_verdicts).sum();
        println!(
            "{}, {agent_count} agents: {delays:.2?} (goal {goal:?}), {wrong_verdicts} wrong verdicts",
            name_of(&trial)
        );
        has_passed &= wrong_verdicts == 0 && delays.iter().all(|delay| *delay <= goal);
    }
    Ok(has_passed)
}

/// Stalls the first `stalled_count` agents, sends `signal` to all from `first_victim` on, and keeps stalling until
/// the others have detected that.
fn fail_during_stalls(
    cluster: &Cluster,
    stalls: Stalls,
    stalled_count: usize,
    first_victim: usize,
    signal: Signal,
) -> Detection {
    let stalled = &cluster.agents[..stalled_count];
    let started_at = Instant::now();
    stalls.apply_until(stalled, || started_at.elapsed() >= WARM_UP);
    let failed_at = cluster.signal_from(first_victim, signal);
    stalls.apply_until(stalled, || cluster.detection(first_victim, failed_at).is_some());
    cluster.wait_for_detection(first_victim, failed_at)
}

#[allow(clippy::unnecessary_wraps)] // All trials have the same signature.
fn hang_under_quota(cluster: &mut Cluster) -> Result<Detection> {
    Ok(fail_during_stalls(cluster, Stalls::CPU_QUOTA, 5, 5, Signal::STOP))
}

#[allow(clippy::unnecessary_wraps)] // All trials have the same signature.
fn kill_during_stalls(cluster: &mut Cluster) -> Result<Detection> {
    let stalls = Stalls { stopped: Duration::from_millis(1_550), running: Duration::from_millis(350) };
    Ok(fail_during_stalls(cluster, stalls, 1, 4, Signal::KILL))
}

fn kill_after_reconnecting(cluster: &mut Cluster) -> Result<Detection> {
    let ip = Cluster::ip_of(2);
    run_shell(&format!(
        "nft add table ip cut; nft add chain ip cut input '{{ type filter hook input priority 0; }}'
         nft add rule ip cut input ip saddr {ip} th sport != 8435 drop
         nft add rule ip cut input ip daddr {ip} th dport != 8435 drop"
    ))?;
    cluster.wait_for_detection(2, Instant::now());
    sleep(WARM_UP);
    run_shell("nft delete table ip cut")?;
    sleep(8 * SECOND);
    Ok(cluster.wait_for_detection(2, cluster.signal_from(2, Signal::KILL)))
}

#[allow(clippy::unnecessary_wraps)] // All trials have the same signature.
fn kill_after_stall(cluster: &mut Cluster) -> Result<Detection> {
    let victim = cluster.agents.len() - 1;
    cluster.signal_from(victim, Signal::STOP);
    sleep(SECOND * 3 / 2);
    cluster.signal_from(victim, Signal::CONT);
    sleep(4 * SECOND);
    Ok(cluster.wait_for_detection(victim, cluster.signal_from(victim, Signal::KILL)))
}

fn kill_short_lived_agents(cluster: &mut Cluster) -> Result<Detection> {
    let permanent_count = cluster.agents.len();
    let mut kill_times = Vec::new();
    for _ in 0..150 {
        let index = cluster.add_agent()?;
        sleep(SECOND / 5);
        kill_times.push((index, cluster.signal_from(index, Signal::KILL)));
    }
    cluster.wait_for_members(permanent_count)?;
    let mut delays: Vec<_> = kill_times
        .into_iter()
        .flat_map(|(index, killed_at)| cluster.verdict_delays(index, killed_at))
        .collect();
    delays.sort_unstable();
    let delay = delays.get(delays.len() / 2).copied().unwrap_or(TIME_LIMIT);
    Ok(Detection { delay, wrong_verdicts: cluster.wrong_verdict_count(permanent_count) })
}
