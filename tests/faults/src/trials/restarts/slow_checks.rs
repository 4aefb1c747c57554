//! The trials in which five agents restart, whose instances take 1.2 s to answer their health checks.
//!
//! Each agent has one instance of `web` with a native check, and the only instance of a service of its own with a
//! Consul check. Clients read on all five agents.

use std::net::TcpListener;
use std::path::Path;
use std::time::Instant;
use std::{fs, thread};

use anyhow::Result;
use rustix::process::Signal;
use serde_json::json;

use super::readers::{Reader, Tally};
use super::{RestartArgs, prepare_agent};
use crate::cluster::agent::{Agent, tidings_command};
use crate::cluster::child_processes::serve_http_ok;
use crate::cluster::network_namespaces::Machine;
use crate::test_run::{run_in_parallel, sleep_secs};

pub(super) const AGENT_COUNT: u8 = 5;
const CHECK_SECS: f64 = 1.2;
const CHECK_PORT: u16 = 7_000;
const ROLLING_ROUNDS: u32 = 3;
const SIMULTANEOUS_ROUNDS: u32 = 8;
const MAX_READY_SECS: f64 = 8.0;

/// Restarts the agents as the manual's upgrade procedure does.
pub(super) fn restart_one_by_one(args: &RestartArgs, dir: &Path, tally: &'static Tally) -> Result<String> {
    let mut agents = start_cluster(args, dir, tally)?;
    let conditions = upgrade_conditions(&args.binary)?;
    for _ in 0..ROLLING_ROUNDS {
        for agent in &mut agents {
            agent.stop(Signal::TERM)?;
            agent.start()?;
            agent.wait(&conditions)?;
        }
    }
    Ok(format!("{ROLLING_ROUNDS} rounds"))
}

/// Returns the arguments of `tidings wait` that the manual gives for upgrades, as far as `binary` has them.
fn upgrade_conditions(binary: &Path) -> Result<Vec<&'static str>> {
    let help = tidings_command(binary).args(["wait", "--help"]).output()?.stdout;
    let conditions = ["--ready", "--converged", "--own-instances"].into_iter();
    Ok(conditions.filter(|condition| String::from_utf8_lossy(&help).contains(condition)).collect())
}

/// Restarts all agents at once. In later rounds the stops are up to 35 ms apart, so that the first agent is back
/// while the last is still stopping.
pub(super) fn restart_at_once(args: &RestartArgs, dir: &Path, tally: &'static Tally) -> Result<String> {
    let mut agents = start_cluster(args, dir, tally)?;
    let mut slowest_secs = 0.0_f64;
    for round in 0..SIMULTANEOUS_ROUNDS {
        let stopped_at = Instant::now();
        let restart = |agent: &mut Agent| {
            sleep_secs(0.005 * f64::from(round) * f64::from(agent.machine().0));
            agent.stop(Signal::TERM)?;
            agent.start()?;
            agent.wait(&["--ready", "--timeout", "2m"])
        };
        run_in_parallel(agents.iter_mut().map(|agent| || restart(agent)))?;
        let secs = stopped_at.elapsed().as_secs_f64();
        tally.record("ReadyInTime", secs <= MAX_READY_SECS, format_args!("ready after {secs:.1} s"));
        slowest_secs = slowest_secs.max(secs);
        // Each round stops the agents at another point of the check interval.
        sleep_secs(2.0 + 0.8 * f64::from(round));
    }
    Ok(format!(
        "{SIMULTANEOUS_ROUNDS} rounds, in each of which all agents were ready within {slowest_secs:.1} s"
    ))
}

fn start_cluster(args: &RestartArgs, dir: &Path, tally: &'static Tally) -> Result<Vec<Agent>> {
    let mut agents = Vec::new();
    let mut services = vec![("web".to_owned(), usize::from(AGENT_COUNT))];
    for index in 0..AGENT_COUNT {
        let mut agent = prepare_agent(&args.binary, dir, Machine(index), Machine::address)?;
        let agent_dir = dir.join(&agent.name);
        let listener = agent.machine().run_inside(|| Ok(TcpListener::bind(("0.0.0.0", CHECK_PORT))?))?;
        thread::spawn(move || serve_http_ok(&listener, CHECK_SECS));
        let check = format!("http://127.0.0.1:{CHECK_PORT}/");
        let port = 8_000 + u16::from(index);
        fs::write(
            agent_dir.join("tidings.toml"),
            format!("[[service]]\nname = 'web'\nport = {port}\ncheck = '{check}'"),
        )?;
        let name = format!("only{index}");
        let definition = json!({"service": {"name": name, "port": port + 1_000, "check": {"http": check, "interval": "5s"}}});
        fs::write(agent_dir.join("consul.d/only.json"), definition.to_string())?;
        services.push((name, 1));
        agent.start()?;
        agents.push(agent);
    }
    for agent in &agents {
        for (name, count) in &services {
            agent.wait(&["--service", &format!("{name}={count}")])?;
        }
    }
    // The crash watch needs a few rounds to connect.
    sleep_secs(5.0);
    for agent in &agents {
        Reader { tally, machine: agent.machine(), may_refuse: true, label: "" }
            .look_up_services(services.clone());
    }
    Ok(agents)
}
