//! The subcommand `storm`, which overwrites keys at a high rate, and checks the verdicts and the final values.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use clap::ValueEnum;
use fastrand::Rng;
use serde_json::Value;

use super::run_each;
use crate::clients::agent_api::{AgentClient, HTTP_ADDRESS};
use crate::clients::ballast::incompressible_text;
use crate::cluster::agent::Agent;
use crate::cluster::network_namespaces::{Machine, create_namespaces, with_packets_dropped};
use crate::results::run_history::RequestOutcome;
use crate::test_run::run_in_parallel;

const WRITER: Machine = Machine(0);
const AGENT_COUNT: u8 = 3;
const KEY_COUNT: u32 = 1_000;
const WRITES_PER_SECOND: u32 = 5_000;
/// The number of connections that write. It divides [`KEY_COUNT`], so that each key has one writer.
const CONNECTIONS: u32 = 8;
const VALUE_BYTES: usize = 64;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of events in which an agent has marked another as unreachable.
static VERDICT_COUNT: AtomicUsize = AtomicUsize::new(0);

#[derive(clap::Args)]
pub(crate) struct StormArgs {
    /// The `tidings` executable to test
    binary: PathBuf,
    /// A `tidings` executable of the previous release, which the writer's peers then run
    #[arg(long, value_name = "BINARY")]
    previous: Option<PathBuf>,
    /// How long to write in each trial
    #[arg(long, default_value = "30s", value_parser = humantime::parse_duration)]
    duration: Duration,
    /// Run this trial in this process, which already has its own namespaces
    #[arg(long, hide = true)]
    isolated: Option<Network>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Network {
    Clean,
    /// The writer's link carries 1 Mbit/s.
    SlowWriter,
    /// One peer's link carries 1 Mbit/s.
    SlowPeer,
    /// A quarter of all packets are lost.
    Lossy,
}

/// The writes that the agent has acknowledged.
#[derive(Default)]
struct Accepted {
    count: usize,
    last_values: BTreeMap<u32, String>,
}

pub(crate) fn run(args: &StormArgs) -> Result<ExitCode> {
    let binaries = [&args.binary].into_iter().chain(&args.previous);
    run_each(binaries, &[], args.isolated, |network| run_trial(args, network))
}

fn run_trial(args: &StormArgs, network: Network) -> Result<bool> {
    create_namespaces(AGENT_COUNT)?;
    let mut agents = Vec::new();
    for machine in (0..AGENT_COUNT).map(Machine) {
        let previous = args.previous.as_ref().filter(|_| machine != WRITER);
        let mut agent = Agent::new(previous.unwrap_or(&args.binary), machine.0.to_string(), machine);
        agent.add_flag("--seed", WRITER.address().to_string());
        agent.start()?;
        agents.push(agent);
    }
    for agent in &agents {
        agent.wait(&["--members", &AGENT_COUNT.to_string()])?;
        let machine = agent.machine();
        thread::spawn(move || machine.run_inside(count_verdicts));
    }
    let mut dropped_packets = Vec::new();
    match network {
        Network::Clean => {}
        Network::SlowWriter => WRITER.limit_bandwidth(Some(1_000))?,
        Network::SlowPeer => agents[1].machine().limit_bandwidth(Some(1_000))?,
        Network::Lossy => dropped_packets.push("numgen random mod 100 < 25".to_owned()),
    }
    with_packets_dropped(0, &dropped_packets, || {
        let accepted = WRITER.run_inside(|| write_storm(args.duration))?;
        let ended_at = Instant::now();
        for machine in agents.iter().map(Agent::machine) {
            machine.run_inside(|| wait_for_values(&accepted.last_values, ended_at + CATCH_UP_TIMEOUT))?;
        }
        let verdict_count = VERDICT_COUNT.load(Ordering::Relaxed);
        println!(
            "{network:?}: {:.0} writes accepted per second, all last values found after {:.1?}, \
             {verdict_count} wrong verdicts",
            accepted.count as f64 / args.duration.as_secs_f64(),
            ended_at.elapsed(),
        );
        Ok(verdict_count == 0)
    })?
}

fn count_verdicts() -> Result<()> {
    AgentClient::new().read_events(HTTP_ADDRESS, "/v1/events?prefix=none", &mut String::new(), |data| {
        if serde_json::from_str::<Value>(data).is_ok_and(|event| event["type"] == "unreachable") {
            VERDICT_COUNT.fetch_add(1, Ordering::Relaxed);
        }
    })
}

/// Overwrites all keys in rotation for `duration`. Flow control may delay or refuse writes.
fn write_storm(duration: Duration) -> Result<Accepted> {
    let started_at = Instant::now();
    let write_share = |first_number: u32| {
        let client = AgentClient::for_polling();
        let mut rng = Rng::with_seed(first_number.into());
        let mut accepted = Accepted::default();
        for number in (first_number..).step_by(CONNECTIONS as usize) {
            sleep(
                (Duration::from_secs(number.into()) / WRITES_PER_SECOND).saturating_sub(started_at.elapsed()),
            );
            if started_at.elapsed() >= duration {
                break;
            }
            let key = number % KEY_COUNT;
            let value = incompressible_text(VALUE_BYTES, &mut rng);
            match client.send_request("PUT", HTTP_ADDRESS, &format!("/v1/kv/@self/storm/{key}"), &value) {
                RequestOutcome::Acknowledged => {
                    accepted.count += 1;
                    accepted.last_values.insert(key, value);
                }
                RequestOutcome::Refused => {}
                RequestOutcome::Unknown => bail!("a write of key {key} failed"),
            }
        }
        Ok(accepted)
    };
    let mut total = Accepted::default();
    for share in run_in_parallel((0..CONNECTIONS).map(|index| move || write_share(index)))? {
        total.count += share.count;
        total.last_values.extend(share.last_values);
    }
    Ok(total)
}

fn wait_for_values(expected: &BTreeMap<u32, String>, deadline: Instant) -> Result<()> {
    let client = AgentClient::for_polling();
    for (key, value) in expected {
        let path = format!("/v1/kv/{}/storm/{key}", WRITER.0);
        while !client.get_json::<Value>(HTTP_ADDRESS, &path).is_ok_and(|entry| entry["value"] == *value) {
            ensure!(Instant::now() < deadline, "an agent lacks the last value of key {key}");
            sleep(Duration::from_millis(50));
        }
    }
    Ok(())
}
