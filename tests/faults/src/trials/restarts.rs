//! The subcommand `restarts`, which restarts agents while clients keep reading, and counts the wrong answers
//! (guarantee 8).
//!
//! Unlike the random fault test, each trial repeats one kind of restart many times, with a large state or a
//! slow health check.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Result;
use clap::ValueEnum;

use super::{name_of, run_each};
use crate::clients::agent_api::{CONSUL_ADDRESS, DNS_ADDRESS};
use crate::cluster::agent::Agent;
use crate::cluster::network_namespaces::{self, Machine};

mod delay_proxy;
mod large_owner;
mod readers;
mod slow_checks;

#[derive(clap::Args)]
pub(crate) struct RestartArgs {
    /// The `tidings` executable to test
    binary: PathBuf,
    /// The trials to run, separated by commas [default: all]
    #[arg(long, value_name = "TRIALS", value_delimiter = ',')]
    only: Vec<Trial>,
    /// How often the trial `repeated` restarts its agent
    #[arg(long, default_value_t = 100)]
    restarts: u32,
    /// Add an observer that runs this executable, and check its keys and events too
    #[arg(long, value_name = "BINARY")]
    previous: Option<PathBuf>,
    /// Output directory. The agents' files go into its subdirectory `restarts`
    #[arg(long, value_name = "DIR", default_value = "target/faults")]
    out: PathBuf,
    /// Run this trial in this process, which already has its own namespaces
    #[arg(long, hide = true)]
    isolated: Option<Trial>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Trial {
    /// Planned restarts of an agent with 2,000 keys and 30 services, at a round trip of 40 ms
    Repeated,
    /// That agent is killed while its peers fetch its new state
    Killed,
    /// Five agents with a check of 1.2 s restart one after the other
    Rolling,
    /// Those five agents restart at once
    Simultaneous,
}

pub(crate) fn run(args: &RestartArgs) -> Result<ExitCode> {
    let binaries = [&args.binary].into_iter().chain(&args.previous);
    run_each(binaries, &args.only, args.isolated, |trial| run_trial(args, trial))
}

fn run_trial(args: &RestartArgs, trial: Trial) -> Result<bool> {
    network_namespaces::create_namespaces(slow_checks::AGENT_COUNT)?;
    let dir = args.out.join("restarts").join(name_of(&trial));
    if dir.exists() {
        fs::remove_dir_all(&dir)?;
    }
    fs::create_dir_all(&dir)?;
    let tally = readers::Tally::new_static();
    let details = match trial {
        Trial::Repeated => large_owner::restart_repeatedly(args, &dir, tally)?,
        Trial::Killed => large_owner::kill_during_transfer(args, &dir, tally)?,
        Trial::Rolling => slow_checks::restart_one_by_one(args, &dir, tally)?,
        Trial::Simultaneous => slow_checks::restart_at_once(args, &dir, tally)?,
    };
    println!("{}: {details}\n{}", name_of(&trial), tally.format_table());
    Ok(tally.is_clean())
}

/// Prepares the agent of `machine`, which other nodes reach at `address_of` it, and for which SIGTERM means a
/// planned restart. Its files are in the subdirectory of `trial_dir` that has its name.
///
/// The agent of the first machine has no seeds, and is the seed of all others.
fn prepare_agent(
    binary: &Path,
    trial_dir: &Path,
    machine: Machine,
    address_of: fn(Machine) -> Ipv4Addr,
) -> Result<Agent> {
    let mut agent = Agent::new(binary, format!("agent-{}", machine.0), machine);
    let dir = trial_dir.join(&agent.name);
    fs::create_dir_all(dir.join("consul.d"))?;
    fs::write(dir.join("tidings.toml"), "")?;
    agent.add_args(["--dns", DNS_ADDRESS, "--consul", CONSUL_ADDRESS]);
    agent.add_flag("--advertise", address_of(machine).to_string());
    if machine.0 > 0 {
        agent.add_flag("--seed", address_of(Machine(0)).to_string());
    }
    agent.add_flag("--data-dir", dir.join("data"));
    agent.add_flag("--config", dir.join("tidings.toml"));
    agent.add_flag("--consul-config-dir", dir.join("consul.d"));
    agent.env.push(("TIDINGS_LEAVE_ON_TERMINATE", "off".to_owned()));
    agent.log = Some(dir.join("log"));
    Ok(agent)
}
