//! One run: starts the cluster and its clients, injects the planned faults, and returns the history.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use fastrand::Rng;

use crate::api::HTTP;
use crate::check::{LONG_WINDOW, WINDOW};
use crate::history::Condition::Stall;
use crate::history::{HOSTS, History, Node, Port, Recorder, Span};
use crate::inject::inject;
use crate::network::{self, Machine};
use crate::plan::{LEGACY_HOST, Plan, Service, Step};
use crate::process::{Agent, Server};
use crate::workload::{self, send_until_acknowledged};

/// A thread that wakes up this many seconds late shows that the machine, not an agent, is too slow.
const STALL_THRESHOLD: f64 = 0.5;
/// If tasks wait for a processor during this percentage of the time, agents deliberately probe less (D9 in PROTOCOL.md).
const MAX_CPU_PRESSURE: f64 = 90.0;

/// The state that all threads of a run share. It lives until the process exits, which also ends the clients.
pub(crate) struct Run {
    pub(crate) binary: PathBuf,
    /// Holds the agents' logs and data directories.
    pub(crate) dir: PathBuf,
    pub(crate) plan: Plan,
    pub(crate) recorder: Recorder,
    ports: BTreeMap<(Node, Service), Port>,
    agents: [OnceLock<Mutex<Agent>>; HOSTS.len()],
    servers: BTreeMap<(Node, Service), Mutex<Server>>,
    /// Every pod so far, and where it ran.
    pods: Mutex<Vec<(Node, Machine)>>,
}

impl Run {
    pub(crate) fn new(binary: PathBuf, dir: PathBuf, plan: Plan) -> &'static Self {
        let recorder = Recorder::new();
        let mut ports = BTreeMap::new();
        let mut servers = BTreeMap::new();
        for host in HOSTS {
            for service in Service::ALL {
                let port = recorder.new_instance(host, service.name());
                ports.insert((host, service), port);
                servers.insert((host, service), Mutex::new(Server::new(service, port)));
            }
        }
        let run = Self {
            binary,
            dir,
            plan,
            recorder,
            ports,
            agents: Default::default(),
            servers,
            pods: Mutex::default(),
        };
        Box::leak(Box::new(run))
    }

    pub(crate) fn port(&self, host: Node, service: Service) -> Port {
        self.ports[&(host, service)]
    }

    /// Locks a host's agent against other faults.
    pub(crate) fn agent(&self, host: Node) -> MutexGuard<'_, Agent> {
        lock(self.agents[host.0].wait())
    }

    /// Locks a service's process against other faults. To lock an agent as well, lock the service first.
    pub(crate) fn server(&self, host: Node, service: Service) -> MutexGuard<'_, Server> {
        lock(&self.servers[&(host, service)])
    }

    pub(crate) fn pods(&self) -> MutexGuard<'_, Vec<(Node, Machine)>> {
        lock(&self.pods)
    }

    /// Runs the plan. `previous` is the binary of the previous release.
    pub(crate) fn execute(&'static self, seed: u64, previous: Option<&Path>) -> Result<History> {
        network::create()?;
        thread::spawn(|| self.detect_stalls());
        let mut rng = Rng::with_seed(seed);
        in_parallel(HOSTS.map(|host| {
            let previous = previous.filter(|_| self.plan.mixed_releases && host == LEGACY_HOST);
            let rng = rng.fork();
            move || self.start_host(host, previous, rng)
        }))?;

        let start = self.recorder.now() + 5.0;
        thread::scope(|scope| {
            let mut faults = Vec::new();
            for step in &self.plan.steps {
                sleep(start + step.at - self.recorder.now());
                faults.push(scope.spawn(move || self.run_step(step)));
            }
            faults.into_iter().try_for_each(|fault| fault.join().expect("a panic ends the process"))
        })?;

        self.recorder.log(None, "all faults have ended");
        self.wait_until_calm();
        let mut history = self.recorder.history();
        history.end = self.recorder.now();
        Ok(std::mem::take(&mut *history))
    }

    fn start_host(&'static self, host: Node, previous: Option<&Path>, mut rng: Rng) -> Result<()> {
        let machine = Machine::of_host(host);
        machine.enter()?;
        let agent = Agent::start(self, host, machine, previous)?;
        self.agents[host.0].get_or_init(|| Mutex::new(agent));
        if previous.is_some() {
            self.recorder.log(Some(host), format!("{host} runs the previous release until it restarts"));
        }
        let [lookups, writes, messages] = std::array::from_fn(|_| rng.fork());
        thread::spawn(move || workload::look_up_services(self, host, lookups));
        send_until_acknowledged(self, host, "GET", HTTP, "/readyz", "");
        for service in Service::ALL {
            workload::register(self, host, service, self.port(host, service));
            self.server(host, service).start(self)?;
        }
        thread::spawn(move || workload::send_heartbeats(self, host));
        thread::spawn(move || workload::write_keys(self, host, writes));
        thread::spawn(move || workload::read_keys(self, host));
        thread::spawn(move || workload::watch_status(self, host));
        thread::spawn(move || workload::subscribe(self, host));
        thread::spawn(move || workload::publish(self, host, messages));
        Ok(())
    }

    fn run_step(&'static self, step: &Step) -> Result<()> {
        let host = step.fault.host();
        self.recorder.log(host, format!("begin: {}", step.fault));
        inject(self, step)?;
        self.recorder.log(host, format!("end:   {}", step.fault));
        Ok(())
    }

    /// Waits until the checker can judge every pair of nodes for a few seconds, or gives up if the machine keeps stalling.
    fn wait_until_calm(&self) {
        let start = self.recorder.now();
        loop {
            let now = self.recorder.now();
            let window = Span { start: now, end: now }.extend_back(WINDOW + 5.0);
            if (window.start > start && !self.recorder.history().ever(Stall, window))
                || now > start + 2.0 * LONG_WINDOW
            {
                return;
            }
            sleep(0.5);
        }
    }

    fn detect_stalls(&self) {
        let mut last = self.recorder.now();
        loop {
            sleep(0.05);
            let now = self.recorder.now();
            if now - last > STALL_THRESHOLD {
                self.recorder.history().add(Stall, last, now);
                self.recorder.log(None, format!("the machine stalled for {:.1} s", now - last));
            } else if now.floor() > last.floor()
                && cpu_pressure().is_some_and(|share| share > MAX_CPU_PRESSURE)
            {
                self.recorder.history().add(Stall, last, now);
                self.recorder.log(None, "the machine is overloaded");
            }
            last = now;
        }
    }
}

/// Sleeps for `seconds`, or not at all if that is negative.
pub(crate) fn sleep(seconds: f64) {
    thread::sleep(Duration::from_secs_f64(seconds.max(0.0)));
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic ends the process")
}

fn in_parallel<const N: usize>(tasks: [impl FnOnce() -> Result<()> + Send; N]) -> Result<()> {
    thread::scope(|scope| {
        let threads = tasks.map(|task| scope.spawn(task));
        threads.into_iter().try_for_each(|thread| thread.join().expect("a panic ends the process"))
    })
}

/// Returns the percentage of the last ten seconds in which some task waited for a processor, if the kernel reports it.
fn cpu_pressure() -> Option<f64> {
    let report = std::fs::read_to_string("/proc/pressure/cpu").ok()?;
    report.strip_prefix("some avg10=")?.split(' ').next()?.parse().ok()
}
