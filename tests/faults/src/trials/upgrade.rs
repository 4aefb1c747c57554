//! The subcommand `upgrade`, which takes a cluster from the previous release to this one by a rolling
//! restart, while clients write and read at the agents that are not restarting.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::net::TcpListener;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use rustix::process::Signal;
use serde_json::Value;

use super::agent::wait_for;
use super::{name_of, run_each};
use crate::clients::agent_api::{AgentClient, HTTP_ADDRESS};
use crate::cluster::agent::{Agent, tidings_command};
use crate::cluster::child_processes::serve_http_ok;
use crate::cluster::network_namespaces::{Machine, create_namespaces};
use crate::test_run::sleep_secs;

const AGENT_COUNT: u8 = 3;
const TOKEN: &str = "0123456789abcdef0123456789abcdef";
const SERVICE_PORT: u16 = 8080;

#[derive(clap::Args)]
pub(crate) struct UpgradeArgs {
    /// The `tidings` executable to test
    binary: PathBuf,
    /// The `tidings` executable of the previous release
    #[arg(long, value_name = "BINARY")]
    previous: PathBuf,
    /// Output directory. The agents' files go into its subdirectory `upgrade`
    #[arg(long, value_name = "DIR", default_value = "target/faults")]
    out: PathBuf,
    /// Run this trial in this process, which already has its own namespaces
    #[arg(long, hide = true)]
    isolated: Option<Choice>,
}

/// The settings that the cluster has before and after the upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Choice {
    /// Gossip is encrypted, and reads need the token.
    Private,
    /// Gossip is unencrypted, and reads are open.
    Open,
}

struct Host {
    /// Whoever restarts the agent holds this lock, which keeps the host's client away.
    agent: Mutex<Agent>,
    machine: Machine,
    dir: PathBuf,
}

/// What one client has done.
#[derive(Default)]
struct Traffic {
    /// The last acknowledged value at each path.
    values: BTreeMap<String, String>,
    /// The number of acknowledged instances of the service `added`.
    instance_count: usize,
    lookup_count: usize,
}

pub(crate) fn run(args: &UpgradeArgs) -> Result<ExitCode> {
    run_each([&args.binary, &args.previous], &[], args.isolated, |choice| run_trial(args, choice))
}

fn run_trial(args: &UpgradeArgs, choice: Choice) -> Result<bool> {
    create_namespaces(AGENT_COUNT)?;
    let dir = std::path::absolute(args.out.join("upgrade").join(name_of(&choice)))?;
    if dir.exists() {
        fs::remove_dir_all(&dir)?;
    }
    let hosts = start_cluster(&args.previous, choice, &dir)?;
    let is_done = AtomicBool::new(false);
    let traffic = thread::scope(|scope| {
        let clients: Vec<_> = hosts.iter().map(|host| scope.spawn(|| host.run_client(&is_done))).collect();
        let outcome = upgrade_hosts(args, &hosts);
        is_done.store(true, Ordering::Relaxed);
        let traffic = clients.into_iter().map(|client| client.join().expect("a panic ends the process"));
        outcome.and(traffic.collect::<Result<Vec<_>>>())
    })?;
    for host in &hosts {
        host.machine.run_inside(|| check_result(choice, &traffic))?;
    }
    println!(
        "{}: every agent has all {} keys and {} instances, and none of {} lookups was wrong",
        name_of(&choice),
        traffic.iter().map(|traffic| traffic.values.len()).sum::<usize>(),
        traffic.iter().map(|traffic| traffic.instance_count + 1).sum::<usize>(),
        traffic.iter().map(|traffic| traffic.lookup_count).sum::<usize>(),
    );
    for host in &hosts {
        host.agent.lock().expect("a panic ends the process").stop(Signal::TERM)?;
    }
    Ok(true)
}

/// Starts a cluster with a token, in which each host has a key, a shared key and an instance of
/// `web` with a health check.
fn start_cluster(binary: &Path, choice: Choice, dir: &Path) -> Result<Vec<Host>> {
    let key = tidings_command(binary).args(["keyring", "generate"]).output()?.stdout;
    let hosts = (0..AGENT_COUNT).map(|index| Host::start(binary, choice, &key, Machine(index), dir));
    let hosts = hosts.collect::<Result<Vec<_>>>()?;
    for host in &hosts {
        let name = name_of_agent(host.machine);
        let check = format!("http://:{SERVICE_PORT}/");
        host.with_agent(|agent| {
            agent.wait(&["--members", &AGENT_COUNT.to_string(), "--ready", "--shared"])?;
            run_ok(agent, &["set", "first", &name])?;
            run_ok(agent, &["shared", "set", &format!("{name}/first"), &name])?;
            let address = format!(":{SERVICE_PORT}");
            run_ok(agent, &["service", "register", "web", "--address", &address, "--check", &check])
        })?;
    }
    let client = || AgentClient::with_token(TOKEN);
    for host in &hosts {
        host.machine.run_inside(|| wait_for("the first writes", || look_up(&client()).is_ok()))?;
    }
    Ok(hosts)
}

fn upgrade_hosts(args: &UpgradeArgs, hosts: &[Host]) -> Result<()> {
    for host in hosts {
        host.install(&args.binary)?;
        host.restart()?;
    }
    let version = tidings_command(&args.binary).arg("--version").output()?.stdout;
    let version = String::from_utf8_lossy(&version);
    let members: Vec<Value> = hosts[0]
        .machine
        .run_inside(|| AgentClient::with_token(TOKEN).get_json(HTTP_ADDRESS, "/v1/members"))?;
    let is_upgraded = |member: &Value| member["release"].as_str().is_some_and(|text| version.contains(text));
    ensure!(members.iter().all(is_upgraded), "not every agent runs {version}: {members:?}");
    Ok(())
}

/// Checks that the agent in the calling thread's namespace has the chosen settings, and every write.
fn check_result(choice: Choice, traffic: &[Traffic]) -> Result<()> {
    let client = AgentClient::with_token(TOKEN);
    let status: Value = client.get_json(HTTP_ADDRESS, "/v1/status")?;
    ensure!(status["encrypted"].as_bool().unwrap_or(false) == (choice == Choice::Private), "{status}");
    let are_reads_open = AgentClient::new().status().is_ok();
    ensure!(are_reads_open == (choice == Choice::Open), "`api_token_for` has no effect");
    for (path, value) in traffic.iter().flat_map(|traffic| &traffic.values) {
        wait_for(&format!("{path} to be {value}"), || has_value(&client, path, value).is_ok())?;
    }
    let instance_count = traffic.iter().map(|traffic| traffic.instance_count).sum();
    wait_for("all instances", || has_live_instances(&client, "added", instance_count).is_ok())?;
    look_up(&client)
}

impl Host {
    fn start(binary: &Path, choice: Choice, key: &[u8], machine: Machine, trial_dir: &Path) -> Result<Self> {
        let dir = trial_dir.join(name_of_agent(machine));
        fs::create_dir_all(&dir)?;
        write_secret(&dir.join("token"), TOKEN.as_bytes())?;
        let listener = machine.run_inside(|| Ok(TcpListener::bind(("0.0.0.0", SERVICE_PORT))?))?;
        thread::spawn(move || serve_http_ok(&listener, 0.0));

        let mut agent = Agent::new(&dir.join("tidings"), name_of_agent(machine), machine);
        agent.log = Some(dir.join("log"));
        agent.env.push(("TIDINGS_API_TOKEN_FILE", dir.join("token").display().to_string()));
        agent.add_flag("--seed", Machine(0).address().to_string());
        agent.add_flag("--data-dir", dir.join("data"));
        match choice {
            Choice::Private => {
                write_secret(&dir.join("keys"), key)?;
                agent.add_flag("--key-file", dir.join("keys"));
                agent.add_flag("--api-token-for", "all");
            }
            Choice::Open => agent.add_flag("--api-token-for", "writes"),
        }
        let host = Self { agent: Mutex::new(agent), machine, dir };
        host.install(binary)?;
        host.with_agent(Agent::start)?;
        Ok(host)
    }

    fn with_agent<T>(&self, action: impl FnOnce(&mut Agent) -> T) -> T {
        action(&mut self.agent.lock().expect("a panic ends the process"))
    }

    /// Replaces the host's executable by a rename, as a package manager does.
    fn install(&self, binary: &Path) -> Result<()> {
        let new_file = self.dir.join("tidings.new");
        fs::copy(binary, &new_file)?;
        Ok(fs::rename(new_file, self.dir.join("tidings"))?)
    }

    fn restart(&self) -> Result<()> {
        self.with_agent(|agent| {
            run_ok(agent, &["restart"])?;
            // `--converged` may never hold while the other agents write.
            run_ok(agent, &["wait", "--ready", "--shared", "--own-instances"])
        })?;
        // The clients need some time with each mixture of releases.
        sleep_secs(2.0);
        Ok(())
    }

    /// Writes and reads at this host's agent until `is_done`. Fails at the first error or wrong answer.
    fn run_client(&self, is_done: &AtomicBool) -> Result<Traffic> {
        self.machine.enter_namespace()?;
        let client = AgentClient::with_token(TOKEN);
        let name = name_of_agent(self.machine);
        let mut traffic = Traffic::default();
        while !is_done.load(Ordering::Relaxed) {
            self.with_agent(|_| traffic.write_and_look_up(&client, &name)).with_context(|| name.clone())?;
            sleep_secs(0.05);
        }
        Ok(traffic)
    }
}

impl Traffic {
    fn write_and_look_up(&mut self, client: &AgentClient, name: &str) -> Result<()> {
        let number = self.lookup_count;
        for path in [format!("/v1/kv/{name}/{number}"), format!("/v1/shared/{name}/{number}")] {
            client.send_for_json("PUT", &path, &number.to_string()).with_context(|| format!("PUT {path}"))?;
            self.values.insert(path, number.to_string());
        }
        if number.is_multiple_of(20) {
            let path = format!("/v1/services/added/{number}");
            client
                .send_for_json("PUT", &path, r#"{"address": ":1"}"#)
                .with_context(|| format!("PUT {path}"))?;
            self.instance_count += 1;
        }
        self.lookup_count += 1;
        look_up(client)
    }
}

/// Checks that the agent in the calling thread's namespace has what [`start_cluster`] wrote at every host.
fn look_up(client: &AgentClient) -> Result<()> {
    for name in (0..AGENT_COUNT).map(Machine).map(name_of_agent) {
        has_value(client, &format!("/v1/kv/{name}/first"), &name)?;
        has_value(client, &format!("/v1/shared/{name}/first"), &name)?;
    }
    has_live_instances(client, "web", AGENT_COUNT.into())
}

fn has_value(client: &AgentClient, path: &str, value: &str) -> Result<()> {
    let entry: Value = client.get_json(HTTP_ADDRESS, path).with_context(|| format!("GET {path}"))?;
    ensure!(entry["value"] == value, "{path} is {entry}, and not {value}");
    Ok(())
}

fn has_live_instances(client: &AgentClient, service: &str, count: usize) -> Result<()> {
    let path = format!("/v1/services/{service}");
    let instances: Vec<Value> =
        client.get_json(HTTP_ADDRESS, &path).with_context(|| format!("GET {path}"))?;
    let live_count = instances.iter().filter(|instance| instance["live"] == true).count();
    ensure!(live_count == count, "{live_count} of {count} instances of {service} are live: {instances:?}");
    Ok(())
}

fn name_of_agent(machine: Machine) -> String {
    format!("agent-{}", machine.0)
}

fn run_ok(agent: &Agent, args: &[&str]) -> Result<()> {
    let output = agent.run(args, |command: &mut Command| command.stderr(Stdio::piped()).output())?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`tidings {}` failed on {}: {error}", args.join(" "), agent.name);
    Ok(())
}

fn write_secret(path: &Path, secret: &[u8]) -> Result<()> {
    Ok(File::options().write(true).create_new(true).mode(0o600).open(path)?.write_all(secret)?)
}
