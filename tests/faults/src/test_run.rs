//! Orchestrates one test run: starts the cluster and its clients, injects the planned faults, and returns the
//! history.
//!
//! A background thread watches for stalls of the machine itself, so that the checker does not blame them on
//! the agents.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use fastrand::Rng;
use rustix::process::Signal;

use crate::clients::agent_api::HTTP_ADDRESS;
use crate::clients::poll_pace::PollPace;
use crate::clients::shared_ledger::{SharedLedger, has_shared_keys};
use crate::clients::workload::{self, send_until_acknowledged};
use crate::clients::{event_mirror, service_polling, service_registration};
use crate::cluster::child_processes::{AgentProcess, ServiceProcess, generate_key_file};
use crate::cluster::network_namespaces::{self, Machine};
use crate::cluster::service_layout::{CheckKind, Instance, Service};
use crate::cluster::{name_resolver, service_definitions};
use crate::fault_injection::inject_fault;
use crate::fault_plan::{FaultPlan, PREVIOUS_RELEASE_HOST, PlannedFault};
use crate::guarantee_checker::bounds::{SCHEDULING_SECS, SETTLING_SECS, WATCH_SETUP_SECS};
use crate::guarantee_checker::{CheckResults, check_history};
use crate::results::run_history::ClusterCondition::{Overtime, Registered, ShortRetention, Stall};
use crate::results::run_history::{HOSTS, History, HistoryRecorder, Node, Port};
use crate::results::time_set::Span;

/// The CPU pressure (the percentage of time in which tasks wait for a processor) above which the test machine
/// counts as stalled. Overloaded agents deliberately send fewer failure detector probes, so they cannot be
/// held to the usual time limits.
const MAX_CPU_PRESSURE_PERCENT: f64 = 90.0;
/// The time over which the kernel averages the CPU pressure, in seconds.
const CPU_PRESSURE_WINDOW_SECS: f64 = 10.0;
/// For how long open findings can prolong a run, in seconds. Only stalls can keep one open for that long.
const MAX_OBSERVATION_SECS: f64 = 300.0;

/// The state that all threads of a test run share. It is never dropped, because the client threads run until
/// the process exits.
pub(crate) struct TestRun {
    pub(crate) agent_binary: PathBuf,
    /// The directory for the agents' logs and data directories.
    pub(crate) output_dir: PathBuf,
    pub(crate) plan: FaultPlan,
    pub(crate) recorder: HistoryRecorder,
    pub(crate) shared_ledger: SharedLedger,
    hosts: [Host; HOSTS.len()],
    services: Vec<HostedService>,
    /// Every short-lived node (pod) started so far, with the simulated machine that it ran on.
    pods: Mutex<Vec<(Node, Machine)>>,
}

/// The parts of a permanent node that faults act on.
#[derive(Default)]
struct Host {
    agent: OnceLock<Mutex<AgentProcess>>,
    maintenance_lock: Mutex<()>,
    definition_files_lock: Mutex<()>,
    are_names_broken: AtomicBool,
    poll_pace: PollPace,
}

/// A service instance on a permanent node, with its process.
pub(crate) struct HostedService {
    pub(crate) port: Port,
    pub(crate) instance: Instance,
    /// How often the instance's check has been edited.
    pub(crate) revision: AtomicU32,
    process: Mutex<ServiceProcess>,
}

impl HostedService {
    /// Locks the service's process, so that no other fault can act on it at the same time.
    pub(crate) fn lock_process(&self) -> MutexGuard<'_, ServiceProcess> {
        lock(&self.process)
    }
}

impl TestRun {
    pub(crate) fn new(binary: PathBuf, output_dir: PathBuf, plan: FaultPlan) -> &'static Self {
        let recorder = HistoryRecorder::new();
        let host_service = |&instance: &Instance| {
            let port = recorder.allocate_instance(instance);
            let process = Mutex::new(ServiceProcess::new(port, instance.is_slow));
            HostedService { port, instance, revision: AtomicU32::new(0), process }
        };
        let services = plan.instances.iter().map(host_service).collect();
        let run = Self {
            agent_binary: binary,
            output_dir,
            plan,
            recorder,
            shared_ledger: SharedLedger::default(),
            hosts: Default::default(),
            services,
            pods: Mutex::default(),
        };
        Box::leak(Box::new(run))
    }

    pub(crate) fn services_on(&self, host: Node) -> impl Iterator<Item = &HostedService> {
        self.services.iter().filter(move |hosted| hosted.instance.node == host)
    }

    pub(crate) fn service(&self, host: Node, service: Service) -> &HostedService {
        let mut hosted_services = self.services_on(host);
        hosted_services.find(|hosted| hosted.instance.service == service).expect("the host runs the service")
    }

    /// Locks a host's agent process, so that no other fault can act on it at the same time.
    pub(crate) fn lock_agent(&self, host: Node) -> MutexGuard<'_, AgentProcess> {
        lock(self.hosts[host.0].agent.wait())
    }

    /// Reserves the right to change a host's drains and maintenance modes. A caller that also locks a process
    /// must take this lock first, to avoid a deadlock.
    pub(crate) fn lock_maintenance(&self, host: Node) -> MutexGuard<'_, ()> {
        lock(&self.hosts[host.0].maintenance_lock)
    }

    pub(crate) fn lock_definition_files(&self, host: Node) -> MutexGuard<'_, ()> {
        lock(&self.hosts[host.0].definition_files_lock)
    }

    /// Returns the switch that makes a host's resolver answer SERVFAIL.
    pub(crate) fn are_names_broken(&self, host: Node) -> &AtomicBool {
        &self.hosts[host.0].are_names_broken
    }

    pub(crate) fn poll_pace(&self, host: Node) -> &PollPace {
        &self.hosts[host.0].poll_pace
    }

    pub(crate) fn lock_pods(&self) -> MutexGuard<'_, Vec<(Node, Machine)>> {
        lock(&self.pods)
    }

    /// Starts the cluster, injects the planned faults, waits for the cluster to recover, and returns the
    /// history with its results. `previous_binary` is the executable of the previous release, or `None` if none was given.
    pub(crate) fn execute(
        &'static self,
        seed: u64,
        previous_binary: Option<&Path>,
    ) -> Result<(History, CheckResults)> {
        network_namespaces::create_namespaces(Machine::COUNT)?;
        name_resolver::replace_system_resolver(&self.output_dir)?;
        if self.plan.has_encryption {
            generate_key_file(self)?;
        }
        if self.plan.has_short_retention {
            self.recorder.begin_condition(ShortRetention);
        }
        thread::spawn(|| self.detect_machine_stalls());
        let mut rng = Rng::with_seed(seed);
        run_in_parallel(HOSTS.map(|host| {
            let previous_binary =
                previous_binary.filter(|_| self.plan.has_mixed_releases && host == PREVIOUS_RELEASE_HOST);
            let rng = rng.fork();
            move || self.start_host(host, previous_binary, rng)
        }))?;

        let machines = HOSTS.map(Machine::from_host);
        for machine in machines {
            self.shared_ledger.start_clients(machine, 5.0, rng.fork());
        }
        sleep_secs(WATCH_SETUP_SECS + 1.0);
        self.shared_ledger.settle(machines.into_iter().filter(has_shared_keys));
        thread::scope(|scope| {
            // A fault moves its thread into a host's namespace.
            run_in_parallel([|| self.run_planned_fault(&PlannedFault::OPENING_CRASH)])?;
            let faults_start_at = self.recorder.now() + 5.0;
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
        let judged_history = self.observe_until_findings_close();
        self.shared_ledger.settle(machines.into_iter().filter(has_shared_keys));
        // The cluster would otherwise compete with parallel runs for the processors.
        for host in HOSTS {
            self.lock_agent(host).stop(self, Signal::KILL)?;
        }
        Ok(judged_history)
    }

    /// Lets the clients go on until every late result has either arrived or become stuck.
    fn observe_until_findings_close(&self) -> (History, CheckResults) {
        let give_up_at = self.recorder.now() + MAX_OBSERVATION_SECS;
        loop {
            self.wait_for_stall_free_period();
            let ended_at = self.recorder.now();
            // The clients need a moment to record the requests that were in progress.
            sleep_secs(2.0);
            let history = History { ended_at, ..self.recorder.lock_history().clone() };
            let results = check_history(&history);
            if !results.has_open_finding(&history) || ended_at > give_up_at {
                return (history, results);
            }
            self.recorder.begin_condition(Overtime);
            self.recorder.log_event(None, "a late result is still missing, so the run goes on");
        }
    }

    fn start_host(&'static self, host: Node, previous_binary: Option<&Path>, mut rng: Rng) -> Result<()> {
        let machine = Machine::from_host(host);
        machine.enter_namespace()?;
        name_resolver::start(self.are_names_broken(host), name_resolver::Failure::Servfail)?;
        for hosted in self.services_on(host) {
            hosted.lock_process().start(self)?;
        }
        service_definitions::write_files(self, host)?;
        let agent = AgentProcess::start(self, host, machine, previous_binary)?;
        self.hosts[host.0].agent.get_or_init(|| Mutex::new(agent));
        if previous_binary.is_some() {
            self.recorder
                .log_event(Some(host), format!("{host} runs the previous release until it restarts"));
        }
        service_polling::start_host_pollers(self, host);
        event_mirror::start(self, host);
        send_until_acknowledged(self, host, "GET", HTTP_ADDRESS, "/readyz", "");
        for hosted in self.services_on(host) {
            service_registration::register_until_acknowledged(self, hosted);
            self.recorder.begin_condition(Registered(hosted.port));
            if hosted.instance.check == CheckKind::Ttl {
                thread::spawn(move || service_registration::send_ttl_heartbeats(self, hosted));
            }
        }
        workload::write_initial_keys(self, host);
        let [read_rng, write_rng, publish_rng] = std::array::from_fn(|_| rng.fork());
        thread::spawn(move || service_registration::restore_removed_instances(self, host));
        thread::spawn(move || workload::run_key_writer(self, host, write_rng));
        thread::spawn(move || workload::run_key_reader(self, host));
        thread::spawn(move || workload::run_single_key_reader(self, host, read_rng));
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

    /// Waits until the test machine has run without a stall for `SETTLING_SECS`,
    /// so that the checker can check every pair of nodes. Gives up after two minutes if the machine keeps
    /// stalling.
    fn wait_for_stall_free_period(&self) {
        let started_at = self.recorder.now();
        loop {
            let now = self.recorder.now();
            let window = Span::at(now).extend_into_past(SETTLING_SECS + 1.0);
            let has_settled =
                window.start > started_at && !self.recorder.lock_history().times(Stall).overlaps(window);
            let has_timed_out = now > started_at + 120.0;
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
            if now - last_wakeup_at > SCHEDULING_SECS {
                self.recorder.lock_history().add_span(Stall, last_wakeup_at, now);
                self.recorder
                    .log_event(None, format!("the test machine stalled for {:.1} s", now - last_wakeup_at));
            } else if now.floor() > last_wakeup_at.floor()
                && cpu_pressure().is_some_and(|percent| percent > MAX_CPU_PRESSURE_PERCENT)
            {
                self.recorder.lock_history().add_span(Stall, now - CPU_PRESSURE_WINDOW_SECS, now);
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

pub(crate) fn run_in_parallel<T: Send>(
    tasks: impl IntoIterator<Item = impl FnOnce() -> Result<T> + Send>,
) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let threads: Vec<_> = tasks.into_iter().map(|task| scope.spawn(task)).collect();
        threads.into_iter().map(|thread| thread.join().expect("a panic ends the process")).collect()
    })
}

/// Returns the percentage of the last ten seconds in which some task waited for a processor, if the kernel
/// reports it.
fn cpu_pressure() -> Option<f64> {
    let pressure_report = std::fs::read_to_string("/proc/pressure/cpu").ok()?;
    pressure_report.strip_prefix("some avg10=")?.split(' ').next()?.parse().ok()
}
