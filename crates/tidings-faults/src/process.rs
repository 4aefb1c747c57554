//! The processes under test: agents, and the small HTTP servers that stand for services.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process};

use crate::api;
use crate::history::Condition::{Healthy, LowLimits, MaybeHealthy, PreviousRelease, Running};
use crate::history::{HOSTS, Node, Port, Sample};
use crate::network::Machine;
use crate::plan::{SMALL_HOST, Service};
use crate::run::{Run, sleep};

/// The manual allows an agent eight seconds to leave.
const LEAVE_TIMEOUT: f64 = 20.0;

pub(crate) fn signal(child: &Child, signal: Signal) {
    // This only fails if the process has exited, which the monitor reports.
    let _ = kill_process(Pid::from_child(child), signal);
}

/// A running agent.
pub(crate) struct Agent {
    node: Node,
    pub(crate) child: Child,
}

impl Agent {
    /// Starts an agent on the calling thread's machine, along with a thread that monitors it.
    pub(crate) fn start(
        run: &'static Run,
        node: Node,
        machine: Machine,
        previous: Option<&Path>,
    ) -> Result<Self> {
        let binary = previous.unwrap_or(&run.binary);
        let mut command = Command::new(binary);
        command.args(["agent", "--name", &node.to_string(), "--listen", &machine.address().to_string()]);
        command.args(["--dns", api::DNS, "--consul", api::CONSUL, "--ready-alone-after", "never"]);
        for host in HOSTS {
            command.args(["--seed", &Machine::of_host(host).address().to_string()]);
        }
        if !node.is_pod() {
            command.arg("--data-dir").arg(data_dir(run, node));
        }
        if run.plan.ageing {
            command.args(["--grace", "5s", "--forget-after", "60s", "--retention", "10s"]);
        }
        if run.plan.unequal_limits && node == SMALL_HOST {
            command.args(["--max-bytes", "512KiB"]);
            run.recorder.begin(LowLimits(node));
        }
        let log = File::options().create(true).append(true).open(run.dir.join(format!("{node}.log")))?;
        command.env_clear().stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);

        run.recorder.begin(Running(node));
        if previous.is_some() {
            run.recorder.begin(PreviousRelease(node));
        }
        let child = command.spawn().with_context(|| format!("could not run {}", binary.display()))?;
        let pid = child.id();
        std::thread::spawn(move || monitor(run, node, pid));
        Ok(Self { node, child })
    }

    /// Sends SIGKILL or SIGTERM, and waits for the agent to exit.
    pub(crate) fn stop(&mut self, run: &Run, how: Signal) -> Result<()> {
        run.recorder.end(Running(self.node));
        signal(&self.child, how);
        let deadline = run.recorder.now() + LEAVE_TIMEOUT;
        while self.child.try_wait()?.is_none() {
            if run.recorder.now() > deadline {
                run.recorder.process_failed(self.node, "ignored SIGTERM");
                self.child.kill()?;
                self.child.wait()?;
            }
            sleep(0.005);
        }
        run.recorder.end(PreviousRelease(self.node));
        Ok(())
    }
}

pub(crate) fn data_dir(run: &Run, host: Node) -> PathBuf {
    run.dir.join(host.to_string())
}

/// Samples an agent's resources until it exits, and reports an exit that nobody asked for.
fn monitor(run: &Run, node: Node, pid: u32) {
    let start = run.recorder.now();
    // Just after the spawn, the process may still show the memory of the test itself.
    sleep(0.1);
    while let Some(sample) = measure(run, node, pid) {
        run.recorder.history().samples.entry((node, pid)).or_default().push(sample);
        sleep(1.0);
    }
    let lifetime = crate::history::Span { start, end: run.recorder.now() };
    // `stop` collects the exit status, so a process that is still listed was not stopped by the test.
    if Path::new(&format!("/proc/{pid}")).exists() && run.recorder.history().always(Running(node), lifetime) {
        run.recorder.process_failed(node, "exited by itself");
    }
}

fn measure(run: &Run, node: Node, pid: u32) -> Option<Sample> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let memory = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    let files = fs::read_dir(data_dir(run, node)).into_iter().flatten().flatten();
    Some(Sample {
        time: run.recorder.now(),
        memory_kib: memory.split_whitespace().next()?.parse().ok()?,
        descriptors: fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count() as u64,
        disk_kib: files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum::<u64>() / 1024,
    })
}

/// The process of a service on a host.
pub(crate) struct Server {
    service: Service,
    pub(crate) port: Port,
    child: Option<Child>,
}

impl Server {
    pub(crate) fn new(service: Service, port: Port) -> Self {
        Self { service, port, child: None }
    }

    /// Starts the server on the calling thread's machine.
    pub(crate) fn start(&mut self, run: &Run) -> Result<()> {
        self.record_up(run);
        self.child = Some(Command::new("/proc/self/exe").args(["--serve", &self.port.to_string()]).spawn()?);
        Ok(())
    }

    pub(crate) fn kill(&mut self, run: &Run) -> Result<()> {
        self.record_down(run);
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    pub(crate) fn pause(&self, run: &Run, duration: f64) {
        let Some(child) = &self.child else { return };
        self.record_down(run);
        signal(child, Signal::STOP);
        sleep(duration);
        self.record_up(run);
        signal(child, Signal::CONT);
    }

    /// Records that the instance is healthy. For the job, its heartbeats decide that instead.
    pub(crate) fn record_up(&self, run: &Run) {
        if self.service != Service::Job {
            run.recorder.begin(MaybeHealthy(self.port));
            run.recorder.begin(Healthy(self.port));
        }
    }

    fn record_down(&self, run: &Run) {
        if self.service != Service::Job {
            run.recorder.end(Healthy(self.port));
            run.recorder.end(MaybeHealthy(self.port));
        }
    }
}

/// Answers every request on `port` with 200. This is the main function of a service process.
pub(crate) fn serve(port: Port) -> Result<()> {
    for mut stream in TcpListener::bind(("0.0.0.0", port))?.incoming().flatten() {
        // Each connection has its own thread, so that one silent client cannot make the service look unhealthy.
        std::thread::spawn(move || {
            let _request_len = stream.read(&mut [0; 4096])?;
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
        });
    }
    Ok(())
}
