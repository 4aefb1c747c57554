//! The processes under test: the agents, and the small HTTP servers that act as their services.
//!
//! Starting and stopping a process also records the matching conditions in the history. A monitor thread
//! samples each agent's resource use.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process};

use crate::agent_client;
use crate::fault_plan::{LOW_SIZE_LIMIT_HOST, TestService};
use crate::network_namespaces::Machine;
use crate::run_history::ClusterCondition::{Healthy, LowLimits, MaybeHealthy, PreviousRelease, Running};
use crate::run_history::{HOSTS, Node, Port, ResourceSample};
use crate::test_run::{TestRun, sleep_secs};

/// How long an agent may take to exit after SIGTERM, in seconds. This is a generous margin over the eight
/// seconds that the manual allows.
const LEAVE_TIMEOUT_SECS: f64 = 20.0;

pub(crate) fn send_signal(child: &Child, signal: Signal) {
    // This only fails if the process has exited, which the monitor reports.
    let _ = kill_process(Pid::from_child(child), signal);
}

/// The child process of a running agent.
pub(crate) struct AgentProcess {
    node: Node,
    pub(crate) child: Child,
}

impl AgentProcess {
    /// Starts an agent in the calling thread's network namespace, along with a thread that monitors it.
    ///
    /// Runs `previous_binary` if one is given, and the binary under test otherwise.
    pub(crate) fn start(
        run: &'static TestRun,
        node: Node,
        machine: Machine,
        previous_binary: Option<&Path>,
    ) -> Result<Self> {
        let binary = previous_binary.unwrap_or(&run.agent_binary);
        let mut command = Command::new(binary);
        command.args(["agent", "--name", &node.to_string(), "--listen", &machine.address().to_string()]);
        command.args([
            "--dns",
            agent_client::DNS_ADDRESS,
            "--consul",
            agent_client::CONSUL_ADDRESS,
            "--ready-alone-after",
            "never",
        ]);
        for host in HOSTS {
            command.args(["--seed", &Machine::from_host(host).address().to_string()]);
        }
        if !node.is_pod() {
            command.arg("--data-dir").arg(data_dir(run, node));
        }
        if run.plan.has_short_retention {
            command.args(["--grace", "5s", "--forget-after", "60s", "--retention", "10s"]);
        }
        if run.plan.has_unequal_size_limits && node == LOW_SIZE_LIMIT_HOST {
            command.args(["--max-bytes", "512KiB"]);
            run.recorder.begin_condition(LowLimits(node));
        }
        let log_file =
            File::options().create(true).append(true).open(run.output_dir.join(format!("{node}.log")))?;
        command.env_clear().stdin(Stdio::null()).stdout(Stdio::null()).stderr(log_file);

        run.recorder.begin_condition(Running(node));
        if previous_binary.is_some() {
            run.recorder.begin_condition(PreviousRelease(node));
        }
        let child = command.spawn().with_context(|| format!("could not run {}", binary.display()))?;
        let pid = child.id();
        std::thread::spawn(move || monitor_agent(run, node, pid));
        Ok(Self { node, child })
    }

    /// Sends SIGKILL or SIGTERM, and waits for the agent to exit.
    pub(crate) fn stop(&mut self, run: &TestRun, signal: Signal) -> Result<()> {
        run.recorder.end_condition(Running(self.node));
        send_signal(&self.child, signal);
        let deadline = run.recorder.now() + LEAVE_TIMEOUT_SECS;
        while self.child.try_wait()?.is_none() {
            if run.recorder.now() > deadline {
                run.recorder.record_process_failure(self.node, "ignored SIGTERM");
                self.child.kill()?;
                self.child.wait()?;
            }
            sleep_secs(0.005);
        }
        run.recorder.end_condition(PreviousRelease(self.node));
        Ok(())
    }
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
    let lifetime = crate::run_history::Span { start: started_at, end: run.recorder.now() };
    // `stop` collects the exit status, so a process that is still listed was not stopped by the test.
    if Path::new(&format!("/proc/{pid}")).exists()
        && run.recorder.lock_history().was_true_throughout(Running(node), lifetime)
    {
        run.recorder.record_process_failure(node, "exited unexpectedly");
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
    service: TestService,
    pub(crate) port: Port,
    child: Option<Child>,
}

impl ServiceProcess {
    pub(crate) fn new(service: TestService, port: Port) -> Self {
        Self { service, port, child: None }
    }

    /// Starts the service's HTTP server in the calling thread's network namespace.
    pub(crate) fn start(&mut self, run: &TestRun) -> Result<()> {
        self.record_instance_healthy(run);
        self.child = Some(Command::new("/proc/self/exe").args(["--serve", &self.port.to_string()]).spawn()?);
        Ok(())
    }

    pub(crate) fn kill(&mut self, run: &TestRun) -> Result<()> {
        self.record_instance_unhealthy(run);
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    pub(crate) fn pause(&self, run: &TestRun, duration_secs: f64) {
        let Some(child) = &self.child else { return };
        self.record_instance_unhealthy(run);
        send_signal(child, Signal::STOP);
        sleep_secs(duration_secs);
        self.record_instance_healthy(run);
        send_signal(child, Signal::CONT);
    }

    /// Records that the instance is healthy from now on. Does nothing for the `job` service, which is healthy
    /// only while the test renews its TTL check.
    pub(crate) fn record_instance_healthy(&self, run: &TestRun) {
        if self.service != TestService::NativeTtl {
            run.recorder.begin_condition(MaybeHealthy(self.port));
            run.recorder.begin_condition(Healthy(self.port));
        }
    }

    fn record_instance_unhealthy(&self, run: &TestRun) {
        if self.service != TestService::NativeTtl {
            run.recorder.end_condition(Healthy(self.port));
            run.recorder.end_condition(MaybeHealthy(self.port));
        }
    }
}

/// Answers every request on `port` with 200. This is the main function of a service process.
pub(crate) fn serve_http_ok(port: Port) -> Result<()> {
    for mut stream in TcpListener::bind(("0.0.0.0", port))?.incoming().flatten() {
        // Each connection has its own thread, so that one silent client cannot make the service look
        // unhealthy.
        std::thread::spawn(move || {
            let _request_len = stream.read(&mut [0; 4096])?;
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
        });
    }
    Ok(())
}
