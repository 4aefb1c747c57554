//! Orchestrates one test run: starts the cluster and its clients, injects the planned faults, and returns the
//! history.
//!
//! A background thread watches for stalls of the machine itself, so that the checker does not blame them on
//! the agents.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use fastrand::Rng;

use crate::agent_client::HTTP_ADDRESS;
use crate::child_processes::{AgentProcess, ServiceProcess};
use crate::fault_injection::inject_fault;
use crate::fault_plan::{FaultPlan, PREVIOUS_RELEASE_HOST, PlannedFault, TestService};
use crate::guarantee_checker::{DEGRADED_LINK_WINDOW_SECS, PROPAGATION_WINDOW_SECS};
use crate::network_namespaces::{self, Machine};
use crate::run_history::ClusterCondition::Stall;
use crate::run_history::{HOSTS, History, HistoryRecorder, Node, Port, Span};
use crate::workload::{self, send_until_acknowledged};

/// If the test's own thread wakes up this many seconds late, the test machine counts as stalled. Agents are
/// not blamed for delays during a stall.
const STALL_THRESHOLD_SECS: f64 = 0.5;
/// The CPU pressure (the percentage of time in which tasks wait for a processor) above which the test machine
/// counts as stalled. Overloaded agents deliberately send fewer failure detector probes, so they cannot be
/// held to the usual time limits.
const MAX_CPU_PRESSURE_PERCENT: f64 = 90.0;

/// The state that all threads of a test run share. It is never dropped, because the client threads run until
/// the process exits.
pub(crate) struct TestRun {
    pub(crate) agent_binary: PathBuf,
    /// The directory for the agents' logs and data directories.
    pub(crate) output_dir: PathBuf,
    pub(crate) plan: FaultPlan,
    pub(crate) recorder: HistoryRecorder,
    service_ports: BTreeMap<(Node, TestService), Port>,
    agents: [OnceLock<Mutex<AgentProcess>>; HOSTS.len()],
    service_processes: BTreeMap<(Node, TestService), Mutex<ServiceProcess>>,
    /// Every short-lived node (pod) started so far, with the simulated machine that it ran on.
    pods: Mutex<Vec<(Node, Machine)>>,
}

impl TestRun {
    pub(crate) fn new(binary: PathBuf, output_dir: PathBuf, plan: FaultPlan) -> &'static Self {
        let recorder = HistoryRecorder::new();
        let mut ports = BTreeMap::new();
        let mut service_processes = BTreeMap::new();
        for host in HOSTS {
            for service in TestService::ALL {
                let port = recorder.allocate_instance(host, service.name());
                ports.insert((host, service), port);
                service_processes.insert((host, service), Mutex::new(ServiceProcess::new(service, port)));
            }
        }
        let run = Self {
            agent_binary: binary,
            output_dir,
            plan,
            recorder,
            service_ports: ports,
            agents: Default::default(),
            service_processes,
            pods: Mutex::default(),
        };
        Box::leak(Box::new(run))
    }

    pub(crate) fn service_port(&self, host: Node, service: TestService) -> Port {
        self.service_ports[&(host, service)]
    }

    /// Locks a host's agent process, so that no other fault can act on it at the same time.
    pub(crate) fn lock_agent(&self, host: Node) -> MutexGuard<'_, AgentProcess> {
        lock(self.agents[host.0].wait())
    }

    /// Locks a service's process, so that no other fault can act on it at the same time. A caller that also
    /// needs the agent must lock the service first, to avoid a deadlock.
    pub(crate) fn lock_service(&self, host: Node, service: TestService) -> MutexGuard<'_, ServiceProcess> {
        lock(&self.service_processes[&(host, service)])
    }

    pub(crate) fn lock_pods(&self) -> MutexGuard<'_, Vec<(Node, Machine)>> {
        lock(&self.pods)
    }

    /// Starts the cluster, injects the planned faults, waits for the cluster to recover, and returns the
    /// history. `previous_binary` is the executable of the previous release, or `None` if none was given.
    pub(crate) fn execute(&'static self, seed: u64, previous_binary: Option<&Path>) -> Result<History> {
        network_namespaces::create_namespaces()?;
        thread::spawn(|| self.detect_machine_stalls());
        let mut rng = Rng::with_seed(seed);
        run_in_parallel(HOSTS.map(|host| {
            let previous_binary =
                previous_binary.filter(|_| self.plan.has_mixed_releases && host == PREVIOUS_RELEASE_HOST);
            let rng = rng.fork();
            move || self.start_host(host, previous_binary, rng)
        }))?;

        let faults_start_at = self.recorder.now() + 5.0;
        thread::scope(|scope| {
            let mut fault_threads = Vec::new();
            for step in &self.plan.planned_faults {
                sleep_secs(faults_start_at + step.start_at - self.recorder.now());
                fault_threads.push(scope.spawn(move || self.run_planned_fault(step)));
            }
            for fault_thread in fault_threads {
                fault_thread.join().expect("a panic ends the process")?;
            }
            anyhow::Ok(())
        })?;

        self.recorder.log_event(None, "all faults have ended");
        self.wait_for_stall_free_period();
        let mut history = self.recorder.lock_history();
        history.ended_at = self.recorder.now();
        Ok(std::mem::take(&mut *history))
    }

    fn start_host(&'static self, host: Node, previous_binary: Option<&Path>, mut rng: Rng) -> Result<()> {
        let machine = Machine::from_host(host);
        machine.enter_namespace()?;
        let agent = AgentProcess::start(self, host, machine, previous_binary)?;
        self.agents[host.0].get_or_init(|| Mutex::new(agent));
        if previous_binary.is_some() {
            self.recorder
                .log_event(Some(host), format!("{host} runs the previous release until it restarts"));
        }
        let [lookup_rng, write_rng, publish_rng] = std::array::from_fn(|_| rng.fork());
        thread::spawn(move || workload::run_service_lookups(self, host, lookup_rng));
        send_until_acknowledged(self, host, "GET", HTTP_ADDRESS, "/readyz", "");
        for service in TestService::ALL {
            workload::register_service(self, host, service, self.service_port(host, service));
            self.lock_service(host, service).start(self)?;
        }
        thread::spawn(move || workload::send_ttl_heartbeats(self, host));
        thread::spawn(move || workload::run_key_writer(self, host, write_rng));
        thread::spawn(move || workload::run_key_reader(self, host));
        thread::spawn(move || workload::watch_for_rejected_updates(self, host));
        thread::spawn(move || workload::run_subscriber(self, host));
        thread::spawn(move || workload::run_publisher(self, host, publish_rng));
        Ok(())
    }

    fn run_planned_fault(&'static self, step: &PlannedFault) -> Result<()> {
        let host = step.fault.affected_host();
        self.recorder.log_event(host, format!("begin: {}", step.fault));
        inject_fault(self, step)?;
        self.recorder.log_event(host, format!("end:   {}", step.fault));
        Ok(())
    }

    /// Waits until the test machine has run without a stall for `PROPAGATION_WINDOW_SECS` plus a few seconds,
    /// so that the checker can check every pair of nodes. Gives up after two minutes if the machine keeps
    /// stalling.
    fn wait_for_stall_free_period(&self) {
        let started_at = self.recorder.now();
        loop {
            let now = self.recorder.now();
            let window = Span { start: now, end: now }.extend_into_past(PROPAGATION_WINDOW_SECS + 5.0);
            let has_settled =
                window.start > started_at && !self.recorder.lock_history().was_true_during(Stall, window);
            let has_timed_out = now > started_at + 2.0 * DEGRADED_LINK_WINDOW_SECS;
            if has_settled || has_timed_out {
                return;
            }
            sleep_secs(0.5);
        }
    }

    fn detect_machine_stalls(&self) {
        let mut last_wakeup_at = self.recorder.now();
        loop {
            sleep_secs(0.05);
            let now = self.recorder.now();
            if now - last_wakeup_at > STALL_THRESHOLD_SECS {
                self.recorder.lock_history().add_span(Stall, last_wakeup_at, now);
                self.recorder
                    .log_event(None, format!("the test machine stalled for {:.1} s", now - last_wakeup_at));
            } else if now.floor() > last_wakeup_at.floor()
                && cpu_pressure().is_some_and(|percent| percent > MAX_CPU_PRESSURE_PERCENT)
            {
                self.recorder.lock_history().add_span(Stall, last_wakeup_at, now);
                self.recorder.log_event(None, "the test machine is overloaded");
            }
            last_wakeup_at = now;
        }
    }
}

/// Sleeps for `seconds`, or not at all if that is negative.
pub(crate) fn sleep_secs(seconds: f64) {
    thread::sleep(Duration::from_secs_f64(seconds.max(0.0)));
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic ends the process")
}

fn run_in_parallel<const N: usize>(tasks: [impl FnOnce() -> Result<()> + Send; N]) -> Result<()> {
    thread::scope(|scope| {
        let threads = tasks.map(|task| scope.spawn(task));
        threads.into_iter().try_for_each(|thread| thread.join().expect("a panic ends the process"))
    })
}

/// Returns the percentage of the last ten seconds in which some task waited for a processor, if the kernel
/// reports it.
fn cpu_pressure() -> Option<f64> {
    let pressure_report = std::fs::read_to_string("/proc/pressure/cpu").ok()?;
    pressure_report.strip_prefix("some avg10=")?.split(' ').next()?.parse().ok()
}
