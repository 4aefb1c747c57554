//! The processes under test: the agents, and the small HTTP servers that act as their services.
//!
//! Starting and stopping a process also records the matching conditions in the history. A monitor thread
//! samples each agent's resource use.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Result, ensure};
use rustix::process::Signal;

use crate::clients::agent_api::{CONSUL_ADDRESS, DNS_ADDRESS};
use crate::cluster::agent::{Agent, send_signal, tidings_command};
use crate::cluster::network_namespaces::Machine;
use crate::cluster::service_definitions;
use crate::cluster::service_layout::SLOW_RESPONSE_SECS;
use crate::fault_plan::{
    LOW_SIZE_LIMIT_HOST, SEEDLESS_HOST, SHORT_FORGET_AFTER_SECS, SHORT_GRACE_SECS, SHORT_RETENTION_SECS,
};
use crate::results::run_history::ClusterCondition::{
    Departed, LowLimits, MaybeOut, Out, PlannedRestart, Process, Running, Seedless,
};
use crate::results::run_history::{HOSTS, Node, Outage, Port, ResourceSample, UNEXPECTED_EXIT};
use crate::results::time_set::Span;
use crate::test_run::{TestRun, sleep_secs};

/// How long an agent may take to exit after SIGTERM, in seconds. This is a generous margin over the eight
/// seconds that the manual allows.
const LEAVE_TIMEOUT_SECS: f64 = 20.0;

/// A running agent, whose start and stop are recorded in the history.
pub(crate) struct AgentProcess {
    node: Node,
    pub(crate) agent: Agent,
}

impl AgentProcess {
    /// Starts an agent on `machine`, along with a thread that monitors it.
    ///
    /// Runs `previous_binary` if one is given, and the binary under test otherwise.
    pub(crate) fn start(
        run: &'static TestRun,
        node: Node,
        machine: Machine,
        previous_binary: Option<&Path>,
    ) -> Result<Self> {
        let binary = previous_binary.unwrap_or(&run.agent_binary);
        let mut agent = Agent::new(binary, node.to_string(), machine);
        agent.add_args(["--dns", DNS_ADDRESS, "--consul", CONSUL_ADDRESS, "--ready-alone-after", "never"]);
        if run.plan.has_seedless_host && node == SEEDLESS_HOST {
            run.recorder.begin_condition(Seedless(node));
        } else {
            for host in HOSTS {
                agent.add_flag("--seed", Machine::from_host(host).address().to_string());
            }
        }
        if !node.is_pod() {
            agent.add_flag("--data-dir", data_dir(run, node));
            agent.add_flag("--config", service_definitions::config_file(run, node));
            agent.add_flag("--consul-config-dir", service_definitions::consul_config_dir(run, node));
        }
        if run.plan.has_encryption {
            agent.add_flag("--key-file", key_file(run));
        }
        if run.plan.has_short_retention {
            agent.add_flag("--grace", format!("{SHORT_GRACE_SECS}s"));
            agent.add_flag("--forget-after", format!("{SHORT_FORGET_AFTER_SECS}s"));
            agent.add_flag("--retention", format!("{SHORT_RETENTION_SECS}s"));
        }
        if run.plan.has_unequal_size_limits && node == LOW_SIZE_LIMIT_HOST {
            agent.add_flag("--max-bytes", "512KiB");
            run.recorder.begin_condition(LowLimits(node));
        }
        agent.log = Some(run.output_dir.join(format!("{node}.log")));
        agent.env.push(("TIDINGS_LEAVE_ON_INTERRUPT", "off".to_owned()));

        run.recorder.end_conditions(&[Departed(node), PlannedRestart(node)]);
        run.recorder.begin_conditions(&[Process(node), Running(node)]);
        let pid = agent.start()?;
        hurry_clients(run, node);
        std::thread::spawn(move || monitor_agent(run, node, pid));
        Ok(Self { node, agent })
    }

    /// Sends SIGKILL, SIGTERM or SIGINT, and waits for the agent to exit.
    pub(crate) fn stop(&mut self, run: &TestRun, signal: Signal) -> Result<()> {
        run.recorder.end_condition(Running(self.node));
        if signal == Signal::INT {
            run.recorder.begin_condition(PlannedRestart(self.node));
        } else if signal != Signal::KILL {
            run.recorder.begin_condition(Departed(self.node));
        }
        self.agent.signal(signal);
        hurry_clients(run, self.node);
        let deadline = run.recorder.now() + LEAVE_TIMEOUT_SECS;
        while self.agent.is_running()? {
            if run.recorder.now() > deadline {
                run.recorder.record_process_failure(self.node, "ignored the signal to stop");
                self.agent.stop(Signal::KILL)?;
            }
            sleep_secs(0.005);
        }
        run.recorder.end_condition(Process(self.node));
        Ok(())
    }
}

/// Makes the clients of a starting or stopping agent poll quickly. A pod's client sets its own pace.
fn hurry_clients(run: &TestRun, node: Node) {
    if !node.is_pod() {
        run.poll_pace(node).hurry(1.5);
    }
}

fn key_file(run: &TestRun) -> PathBuf {
    run.output_dir.join("keys")
}

/// Generates the encryption key that all agents of the run share.
pub(crate) fn generate_key_file(run: &TestRun) -> Result<()> {
    let file = File::options().write(true).create_new(true).mode(0o600).open(key_file(run))?;
    let output = tidings_command(&run.agent_binary).args(["keyring", "generate"]).stdout(file).output()?;
    ensure!(output.status.success(), "could not generate an encryption key");
    Ok(())
}

pub(crate) fn data_dir(run: &TestRun, host: Node) -> PathBuf {
    run.output_dir.join(host.to_string())
}

/// Samples an agent's resource use every second until it exits, and records a failure if the test did not
/// request that exit.
fn monitor_agent(run: &TestRun, node: Node, pid: u32) {
    let started_at = run.recorder.now();
    // Just after the spawn, the process may still show the memory of the test itself.
    sleep_secs(0.1);
    while let Some(sample) = sample_resources(run, node, pid) {
        run.recorder.lock_history().resource_samples.entry((node, pid)).or_default().push(sample);
        sleep_secs(1.0);
    }
    let lifetime = Span { start: started_at, end: run.recorder.now() };
    // `stop` collects the exit status, so a process that is still listed was not stopped by the test.
    if Path::new(&format!("/proc/{pid}")).exists()
        && run.recorder.lock_history().times(Running(node)).covers(lifetime)
    {
        run.recorder.record_process_failure(node, UNEXPECTED_EXIT);
        run.recorder.end_conditions(&[Process(node), Running(node)]);
    }
}

fn sample_resources(run: &TestRun, node: Node, pid: u32) -> Option<ResourceSample> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let rss_anon = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    let files = fs::read_dir(data_dir(run, node)).into_iter().flatten().flatten();
    Some(ResourceSample {
        time: run.recorder.now(),
        memory_kib: rss_anon.split_whitespace().next()?.parse().ok()?,
        open_fd_count: fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count() as u64,
        disk_kib: files.filter_map(|entry| entry.metadata().ok()).map(|entry| entry.len()).sum::<u64>()
            / 1024,
    })
}

/// The HTTP server process behind one service instance on a host.
pub(crate) struct ServiceProcess {
    port: Port,
    is_slow: bool,
    child: Option<Child>,
}

impl ServiceProcess {
    pub(crate) fn new(port: Port, is_slow: bool) -> Self {
        Self { port, is_slow, child: None }
    }

    /// Starts the service's HTTP server in the calling thread's network namespace, and waits until it listens.
    pub(crate) fn start(&mut self, run: &TestRun) -> Result<()> {
        run.recorder.end_condition(Out(self.port, Outage::Exit));
        let mut command = Command::new("/proc/self/exe");
        command.args(["--serve", &self.port.to_string()]).args(self.is_slow.then_some("--slow"));
        let child = self.child.insert(command.spawn()?);
        while TcpStream::connect(("127.0.0.1", self.port)).is_err() {
            ensure!(child.try_wait()?.is_none(), "the service on port {} did not start", self.port);
            sleep_secs(0.01);
        }
        run.recorder.end_condition(MaybeOut(self.port, Outage::Exit));
        Ok(())
    }

    pub(crate) fn kill(&mut self, run: &TestRun) -> Result<()> {
        run.recorder.begin_condition(MaybeOut(self.port, Outage::Exit));
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        run.recorder.begin_condition(Out(self.port, Outage::Exit));
        Ok(())
    }

    pub(crate) fn pause(&self, run: &TestRun, duration_secs: f64) {
        let Some(child) = &self.child else { return };
        run.recorder.record_during(&[MaybeOut(self.port, Outage::Hang)], || {
            send_signal(child, Signal::STOP);
            run.recorder.record_during(&[Out(self.port, Outage::Hang)], || sleep_secs(duration_secs));
            send_signal(child, Signal::CONT);
        });
    }
}

/// Answers every request on `port` with 200. This is the main function of a service process.
pub(crate) fn run_service(port: Port, is_slow: bool) -> Result<()> {
    serve_http_ok(&TcpListener::bind(("0.0.0.0", port))?, if is_slow { SLOW_RESPONSE_SECS } else { 0.0 });
    Ok(())
}

pub(crate) fn serve_http_ok(listener: &TcpListener, delay_secs: f64) {
    for mut stream in listener.incoming().flatten() {
        // Each connection has its own thread, so that one silent client cannot make the service look
        // unhealthy.
        std::thread::spawn(move || {
            let _request_len = stream.read(&mut [0; 4096])?;
            sleep_secs(delay_secs);
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
        });
    }
}
