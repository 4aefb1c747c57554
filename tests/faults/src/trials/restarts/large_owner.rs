//! The trials in which one agent with a large state restarts, while clients read on the other agents.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Result, ensure};
use fastrand::Rng;
use rustix::process::Signal;
use serde_json::Value;

use super::readers::{Reader, Tally};
use super::{RestartArgs, delay_proxy, prepare_agent};
use crate::clients::agent_api::{AgentClient, HTTP_ADDRESS};
use crate::clients::ballast::incompressible_text;
use crate::clients::service_lookup::lookup_instances;
use crate::cluster::agent::Agent;
use crate::cluster::network_namespaces::Machine;
use crate::guarantee_checker::bounds::SILENCE_SECS;
use crate::results::run_history::{ListedHealth, LookupInterface, RequestOutcome};
use crate::test_run::sleep_secs;

const KEY_COUNT: usize = 2_000;
const SERVICE_COUNT: usize = 30;
const KILL_COUNT: u32 = 5;
/// A bandwidth at which the owner's state needs several seconds.
const SLOW_KBIT_PER_SEC: u32 = 400;

struct Cluster {
    owner: Agent,
    observers: [Agent; 2],
    /// An observer that runs the previous release.
    old_observer: Option<Agent>,
}

/// Restarts the owner as soon as both observers have its new state, again and again.
pub(super) fn restart_repeatedly(args: &RestartArgs, dir: &Path, tally: &'static Tally) -> Result<String> {
    let mut cluster = Cluster::start(args, dir)?;
    cluster.start_key_readers(tally, &["deleted", "departed", "unreachable"]);
    let services: Vec<_> = (0..SERVICE_COUNT).map(|index| (format!("svc{index}"), 1)).collect();
    for observer in &cluster.observers {
        Reader { tally, machine: observer.machine(), may_refuse: false, label: "" }
            .look_up_services(services.clone());
    }
    let counts_file = start_exec_handler(&cluster.observers[0], dir)?;
    let mut slowest_secs = 0.0_f64;
    for _ in 0..args.restarts {
        let stopped_at = Instant::now();
        cluster.owner.stop(Signal::TERM)?;
        cluster.owner.start()?;
        cluster.wait_until_owner_is_known()?;
        slowest_secs = slowest_secs.max(stopped_at.elapsed().as_secs_f64());
    }
    for count in fs::read_to_string(counts_file)?.lines() {
        tally.record("ExecHandler", count.trim().parse() == Ok(KEY_COUNT), format_args!("{count} keys"));
    }
    Ok(format!("{} restarts, each complete on all nodes within {slowest_secs:.1} s", args.restarts))
}

/// Kills the owner while its new state crosses a slow link.
pub(super) fn kill_during_transfer(args: &RestartArgs, dir: &Path, tally: &'static Tally) -> Result<String> {
    let mut cluster = Cluster::start(args, dir)?;
    cluster.start_key_readers(tally, &["deleted"]);
    let mut slowest_secs = 0.0_f64;
    for index in 0..KILL_COUNT {
        cluster.owner.stop(Signal::TERM)?;
        cluster.owner.machine().limit_bandwidth(Some(SLOW_KBIT_PER_SEC))?;
        cluster.owner.start()?;
        sleep_secs(1.0 + 0.4 * f64::from(index));
        cluster.owner.stop(Signal::KILL)?;
        let secs = secs_until_no_instance_is_live(&cluster.observers)?;
        tally.record("NotLiveInTime", secs <= SILENCE_SECS, format_args!("live for {secs:.1} s"));
        slowest_secs = slowest_secs.max(secs);
        cluster.owner.machine().limit_bandwidth(None)?;
        cluster.owner.start()?;
        cluster.wait_until_owner_is_known()?;
        // The next stop must not come while the peers still doubt the node.
        sleep_secs(3.0);
    }
    Ok(format!("{KILL_COUNT} kills, after which instances were live for at most {slowest_secs:.1} s"))
}

impl Cluster {
    fn start(args: &RestartArgs, dir: &Path) -> Result<Self> {
        delay_proxy::start(4)?;
        let new_agent =
            |binary, index| prepare_agent(binary, dir, Machine(index), delay_proxy::proxy_address);
        let mut cluster = Self {
            observers: [new_agent(&args.binary, 0)?, new_agent(&args.binary, 1)?],
            owner: new_agent(&args.binary, 2)?,
            old_observer: args.previous.as_ref().map(|binary| new_agent(binary, 3)).transpose()?,
        };
        let mut service_tables = String::new();
        for index in 0..SERVICE_COUNT {
            // The checks connect to the agent's own gossip port, which is open whenever they run.
            let check = format!("tcp://{}:8434", cluster.owner.machine().address());
            writeln!(
                service_tables,
                "[[service]]\nname = 'svc{index}'\nport = {}\ncheck = '{check}'",
                9_000 + index
            )?;
        }
        fs::write(dir.join(&cluster.owner.name).join("tidings.toml"), service_tables)?;
        for agent in cluster.observers.iter_mut().chain([&mut cluster.owner]).chain(&mut cluster.old_observer)
        {
            agent.start()?;
            agent.wait(&["--ready"])?;
        }
        cluster.owner.machine().run_inside(write_keys)?;
        let last_key = format!("{}/data/{}", cluster.owner.name, KEY_COUNT - 1);
        for observer in cluster.observers.iter().chain(&cluster.old_observer) {
            observer.wait(&["--key", &last_key, "--converged"])?;
        }
        sleep_secs(3.0);
        Ok(cluster)
    }

    /// Starts the readers of keys and events.
    fn start_key_readers(&self, tally: &'static Tally, forbidden_events: &'static [&'static str]) {
        let observers = self.observers.iter().map(|observer| (observer, ""));
        let old_observer = self.old_observer.iter().map(|observer| (observer, "Previous release: "));
        for (observer, label) in observers.chain(old_observer) {
            let reader = Reader { tally, machine: observer.machine(), may_refuse: false, label };
            reader.read_keys(self.owner.name.clone(), KEY_COUNT);
            reader.follow_events(forbidden_events);
        }
    }

    /// Waits until the owner is ready, and all observers have its current generation.
    fn wait_until_owner_is_known(&self) -> Result<()> {
        self.owner.wait(&["--ready"])?;
        let path = format!("/v1/members/{}", self.owner.name);
        let generation_at = |agent: &Agent| {
            agent.machine().run_inside(|| {
                Ok(AgentClient::new().get_json::<Value>(HTTP_ADDRESS, &path)?["generation"].take())
            })
        };
        let generation = generation_at(&self.owner)?;
        let started_at = Instant::now();
        for observer in self.observers.iter().chain(&self.old_observer) {
            while generation_at(observer)? != generation {
                ensure!(started_at.elapsed().as_secs() < 60, "{} did not notice the restart", observer.name);
                sleep_secs(0.05);
            }
        }
        Ok(())
    }
}

fn write_keys() -> Result<()> {
    let client = AgentClient::for_polling();
    let mut rng = Rng::with_seed(0);
    for index in 0..KEY_COUNT {
        let value = incompressible_text(100, &mut rng);
        let path = format!("/v1/kv/@self/data/{index}");
        // Flow control may refuse a write for a while.
        while client.send_request("PUT", HTTP_ADDRESS, &path, &value) != RequestOutcome::Acknowledged {
            sleep_secs(0.05);
        }
    }
    Ok(())
}

/// Starts `tidings watch --exec` with a handler that counts its keys, and returns the file with those counts.
fn start_exec_handler(observer: &Agent, dir: &Path) -> Result<std::path::PathBuf> {
    let counts_file = dir.join(&observer.name).join("exec-counts");
    let handler = format!("grep -o '\"data/[0-9]*\"' | wc -l >>'{}'", counts_file.display());
    observer.run(&["watch", "data/", "--exec", &handler], Command::spawn)?;
    sleep_secs(1.0);
    Ok(counts_file)
}

fn secs_until_no_instance_is_live(observers: &[Agent]) -> Result<f64> {
    let started_at = Instant::now();
    for observer in observers {
        let list = || lookup_instances(&AgentClient::new(), LookupInterface::HttpCatalog, "");
        while observer.machine().run_inside(list)?.values().any(|health| *health == ListedHealth::Live) {
            ensure!(started_at.elapsed().as_secs() < 60, "the instances of a killed agent stay live");
            sleep_secs(0.05);
        }
    }
    Ok(started_at.elapsed().as_secs_f64())
}
