//! Runs a scenario with the invariant checker enabled: first its faults, then its fault-free writes, and
//! finally a quiet phase in which the cluster must converge.
//!
//! The runner keeps a schedule of steps and of the tasks that end their faults. It also derives from the
//! scenario which assumptions the checker may make, and reports a panic as a violation of promise S10
//! (nothing panics).

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{Config, Mode, NodeId};

use super::{Action, Disturbance, LinkLimit, Measurements, Scenario, SharedWrite, Step, Topology};
use crate::RuleId;
use crate::checker::{
    Checker, FaultAssumptions, MAX_PLAUSIBLE_SKEW_MS, Promise, StarvationCheck, Violation,
    max_convergence_rounds,
};
use crate::{DiskAfterCrash, NodeIndex};
use crate::{Host, HostId, Simulation, TrafficCounts};

/// The result of running a scenario.
#[derive(Debug, Clone, PartialEq)]
pub struct Outcome {
    /// The first invariant violation, which ended the run, or `None` if there was none.
    pub violation: Option<Violation>,
    /// The counters of all network traffic during the run.
    pub counts: TrafficCounts,
    /// How often each action, fault and notable protocol event occurred, keyed by name.
    pub coverage: BTreeMap<&'static str, u64>,
    /// The indices of the scenario steps that never had an effect. For example, a step's node may have been
    /// down for a write, already running for a restart, or may have refused the action.
    pub idle: Vec<usize>,
    /// The total simulated time of the run.
    pub simulated: Duration,
    /// A hash of everything that the nodes did, for comparing runs. See [`Simulation::trace_hash`].
    pub trace_hash: u64,
}

impl Scenario {
    /// Runs the scenario without taking measurements, which is faster than [`run`](Self::run).
    #[must_use]
    pub fn run_unmeasured(&self) -> Outcome {
        ScenarioRunner::new(self).run()
    }

    /// Runs the scenario, and returns the outcome together with measurements of the cluster's behaviour.
    #[must_use]
    pub fn run(&self) -> (Outcome, Measurements) {
        let mut runner = ScenarioRunner::new(self);
        runner.sim.observer = Some(Box::default());
        let outcome = runner.run();
        let observer = runner.sim.observer.take().unwrap_or_default();
        let measurements = observer.finish(&runner.sim, outcome.violation.is_none());
        (outcome, measurements)
    }

    /// Runs the scenario, and returns the outcome together with the text [trace](Simulation::trace).
    #[must_use]
    pub fn run_with_trace(&self) -> (Outcome, String) {
        let mut runner = ScenarioRunner::new(self);
        runner.sim.enable_trace();
        (runner.run(), runner.sim.trace().to_owned())
    }
}

/// The state of one scenario run: the simulation, the schedule of pending tasks, and the effects of past
/// steps.
pub(super) struct ScenarioRunner<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) sim: Simulation,
    /// Whether some fault has no duration, and therefore lasts until the fault phase ends.
    has_fault_without_duration: bool,
    /// The pending tasks, keyed by due time and by a sequence number that orders tasks with equal times.
    schedule: BTreeMap<(Duration, usize), ScheduledTask>,
    /// The host that all nodes share, or `None` if the scenario has no overload step.
    shared_host: Option<HostId>,
    /// The nodes that are not restarted at the end of the fault phase.
    pub(super) permanently_down_nodes: BTreeSet<NodeIndex>,
    /// The nodes of other clusters, each mapped to the node whose address it has taken.
    pub(super) nodes_of_other_clusters: BTreeMap<NodeIndex, NodeIndex>,
    /// The crashed nodes that can never restart, because a new node has taken their address.
    pub(super) replaced_nodes: BTreeSet<NodeIndex>,
    pub(super) action_counts: BTreeMap<&'static str, u64>,
    /// The indices of the steps that had an effect at least once.
    steps_with_effect: BTreeSet<usize>,
    /// The indices of the steps that had no effect at least once.
    steps_without_effect: BTreeSet<usize>,
}

/// A task in the runner's schedule: a scenario step, the end of a fault, or a delayed crash or restart.
#[derive(Debug)]
pub(super) enum ScheduledTask {
    ExecuteStep(usize),
    LimitLinks(LinkLimit),
    WriteShared(SharedWrite),
    RemoveNetworkRule(RuleId),
    ResumeNode(NodeIndex),
    EndSlowdown(NodeIndex),
    EndOverload,
    EndBandwidthLimit,
    RepairDisk(NodeIndex),
    RestartNode(NodeIndex, DiskAfterCrash),
    CrashNode(NodeIndex),
}

impl ScheduledTask {
    fn ends_fault(&self) -> bool {
        !matches!(
            self,
            Self::ExecuteStep(_)
                | Self::LimitLinks(_)
                | Self::WriteShared(_)
                | Self::RestartNode(..)
                | Self::CrashNode(_)
        )
    }
}

/// The period over which the starts of the initial nodes are spread.
const STARTUP_WINDOW: Duration = Duration::from_millis(500);

impl<'a> ScenarioRunner<'a> {
    fn new(scenario: &'a Scenario) -> Self {
        let mut sim = Simulation::new(scenario.seed);
        sim.network.latency = scenario.latency;
        sim.network.tail = scenario.tail;
        sim.set_legacy_nodes(scenario.legacy_nodes.iter().copied().map(NodeIndex));
        sim.checker = Some(Box::new(Checker::new(derive_fault_assumptions(scenario))));
        // Only writes are allowed after the fault phase.
        let is_allowed = |step: &Step| step.at < scenario.chaos || step.action.is_write();
        let steps = scenario.steps.iter().enumerate().filter(|(_, step)| is_allowed(step));
        let occurrences = steps.flat_map(|(step_index, step)| {
            let phase_end =
                if step.at < scenario.chaos { scenario.chaos } else { scenario.chaos + scenario.load };
            step.occurrence_times(phase_end)
                .map(move |due_at| ((due_at, step_index), ScheduledTask::ExecuteStep(step_index)))
        });
        let mut runner = Self {
            scenario,
            sim,
            has_fault_without_duration: !scenario.tail.is_zero(),
            schedule: occurrences.collect(),
            shared_host: None,
            permanently_down_nodes: BTreeSet::new(),
            nodes_of_other_clusters: BTreeMap::new(),
            replaced_nodes: BTreeSet::new(),
            action_counts: BTreeMap::new(),
            steps_with_effect: BTreeSet::new(),
            steps_without_effect: BTreeSet::new(),
        };
        for limit in &scenario.links {
            runner.schedule_after(Some(limit.at), ScheduledTask::LimitLinks(limit.clone()));
        }
        for write in &scenario.shared_writes {
            runner.sim.enable_shared_keys();
            // Scenarios are too short to reach the real limit.
            runner.sim.max_named_tombstones = Some(2);
            runner.schedule_after(Some(write.at), ScheduledTask::WriteShared(write.clone()));
        }
        runner
    }

    fn run(&mut self) -> Outcome {
        let result = with_panic_output_suppressed(|| catch_unwind(AssertUnwindSafe(|| self.run_phases())));
        let violation = match result {
            Ok(()) => self.sim.first_violation().cloned(),
            Err(panic) => {
                let message = panic.downcast_ref::<String>().map(String::as_str);
                let message = message.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic");
                Some(Violation {
                    promise: Promise::S10,
                    at: self.sim.now(),
                    place: None,
                    description: message.to_owned(),
                })
            }
        };
        self.build_outcome(violation)
    }

    /// Returns the protocol configuration for the next node that is added.
    pub(super) fn node_config(&self) -> Config {
        let crash_watch = self.scenario.has_crash_watch_at(self.sim.nodes.len());
        Config { crash_watch, ..self.scenario.node_config() }
    }

    fn run_phases(&mut self) {
        self.start_initial_nodes();
        self.run_schedule_until(self.scenario.chaos);
        self.end_all_faults();
        let is_write_or_overload = |step: &Step| {
            step.action.is_write()
                || matches!(step.action, Action::Overload { .. } | Action::CrashWatch { .. })
        };
        if let Some(host) = self.shared_host
            && self.scenario.steps.iter().all(is_write_or_overload)
        {
            self.sim.check_overload_recovery(
                host,
                self.scenario.interval,
                self.provisioned_cpu_share() / 4.0,
                topology_slowdown_factor(self.scenario),
            );
        }
        if !self.scenario.load.is_zero() {
            self.run_load_phase();
        }
        let slowdown_factor = topology_slowdown_factor(self.scenario);
        let down_nodes = self.down_node_ids();
        self.sim.run_convergence_phase(&down_nodes, slowdown_factor);
    }

    fn build_outcome(&self, violation: Option<Violation>) -> Outcome {
        let sim = &self.sim;
        let counts = self.sim.counts();
        let mut coverage = self.action_counts.clone();
        let network_counters = [
            ("lost datagrams", counts.lost),
            ("doubled datagrams", counts.twice),
            ("late datagrams", counts.late),
            ("damaged datagrams", counts.damaged),
            ("refused messages", counts.refused),
            ("streams", counts.streams - counts.watches),
            ("pieces", counts.pieces),
            ("pushes", counts.pushes),
            ("calls for help", counts.help),
            ("refusals", counts.refusals),
        ];
        coverage.extend(network_counters);
        if let Some(checker) = &sim.checker {
            coverage.extend(checker.coverage());
        }
        let idle_steps = self.steps_without_effect.difference(&self.steps_with_effect).copied().collect();
        let simulated = sim.now();
        let trace_hash = sim.trace_hash();
        Outcome { violation, counts, coverage, idle: idle_steps, simulated, trace_hash }
    }

    /// Returns the CPU capacity that the nodes' shared host normally provides, as a share of one processor.
    /// It is four times what all nodes need when idle.
    fn provisioned_cpu_share(&self) -> f64 {
        let idle_cpu_per_node =
            Host::IDLE_CPU_PER_INTERVAL.as_secs_f64() / self.scenario.interval.as_secs_f64();
        4.0 * idle_cpu_per_node
            * f64::from(u32::try_from(self.scenario.nodes * self.scenario.fanout).unwrap_or(u32::MAX))
    }

    /// Gives the nodes the fraction `share` of their host's usual CPU capacity. Does nothing if the nodes do not
    /// share a host.
    pub(super) fn set_cpu_share(&mut self, share: f64) {
        let Some(host) = self.shared_host else { return };
        self.sim.set_cpu_share(host, share * self.provisioned_cpu_share());
        if let Some(checker) = &mut self.sim.checker {
            checker.on_cpu_share_changed(self.sim.now, share);
        }
    }

    fn start_initial_nodes(&mut self) {
        if self.scenario.steps.iter().any(|step| matches!(step.action, Action::Overload { .. })) {
            self.shared_host = Some(self.sim.add_host(Host { processors: 1, ..Host::default() }));
            self.set_cpu_share(1.0);
        }
        let seeds = self.seed_nodes();
        for index in 0..self.scenario.nodes {
            let node_index = self.sim.add_node(&format!("node-{index}"), self.node_config(), &seeds);
            if let Some(host) = self.shared_host {
                self.sim.assign_to_host(host, &[node_index]);
            }
            self.sim.set_clock_drift(node_index, self.scenario.drift.get(index).copied().unwrap_or(0));
            if let Some(neighbours) = neighbours(self.scenario, index) {
                self.sim.nodes[node_index.0].neighbours = Some(neighbours);
            }
        }
        self.run_schedule_until(self.scenario.start);
        for index in 0..self.scenario.nodes {
            // A `restart` step may have started the node early.
            if !self.sim.is_up(NodeIndex(index)) {
                self.sim.boot(NodeIndex(index));
            }
            self.sim.run(STARTUP_WINDOW / u32::try_from(self.scenario.nodes).unwrap_or(u32::MAX));
        }
    }

    /// Returns the seed nodes, which are the same for every node.
    pub(super) fn seed_nodes(&self) -> Vec<NodeIndex> {
        (0..self.scenario.seeds).map(NodeIndex).collect()
    }

    /// Runs the simulation until `end` or the first violation, and executes the scheduled tasks that are due
    /// before `end`.
    fn run_schedule_until(&mut self, end: Duration) {
        let interval = self.scenario.interval;
        while self.sim.now() < end && self.has_no_violation() {
            let next_due_at =
                self.schedule.first_key_value().map_or(end, |((due_at, _), _)| (*due_at).min(end));
            // Time advances by at most one interval, so that nodes that have left or yielded their name are
            // stopped soon, as their processes would exit. It advances by at least one microsecond, the
            // resolution of the clock.
            let advance_by =
                next_due_at.saturating_sub(self.sim.now()).clamp(Duration::from_micros(1), interval);
            self.sim.run(advance_by);
            self.sim.stop_exited_nodes();
            self.sim.check_failure_detection(interval);
            self.sim.check_replication_progress(interval);
            while let Some(entry) =
                self.schedule.first_entry().filter(|entry| entry.key().0 <= self.sim.now())
            {
                if entry.key().0 >= end {
                    break;
                }
                let task = entry.remove();
                self.execute_task(task);
            }
        }
    }

    /// Reports to the checker that the fault of `rule` has ended, or that all link faults have ended if
    /// `rule` is `None`.
    fn record_link_fault_ended(&mut self, rule: Option<RuleId>) {
        let now = self.sim.now;
        if let Some(checker) = &mut self.sim.checker {
            checker.on_link_fault_ended(now, rule);
        }
    }

    fn has_no_violation(&self) -> bool {
        self.sim.checker.as_ref().is_none_or(|checker| checker.first_violation().is_none())
    }

    /// Schedules `task`, which usually ends a fault, to run after `delay`. Does nothing if `delay` is `None`,
    /// because all faults are lifted at the end of the fault phase anyway.
    ///
    /// Always returns `Some(())`, which a caller can return to signal that its step had an effect.
    pub(super) fn schedule_after(&mut self, delay: Option<Duration>, task: ScheduledTask) -> Option<()> {
        if let Some(delay) = delay {
            let sequence = self.scenario.steps.len() + self.schedule.len();
            let due_at = self.sim.now() + delay;
            let sequence = (sequence..).find(|sequence| !self.schedule.contains_key(&(due_at, *sequence)));
            self.schedule.insert((due_at, sequence.unwrap_or_default()), task);
        }
        Some(())
    }

    /// Updates the measurement of the convergence time after `step` was executed. Depending on the step, this
    /// either restarts the timer, or records that the step's fault lasts until the fault phase ends. Node
    /// starts and crashes are not handled here, because the simulation records them itself.
    fn record_step_as_disturbance(&mut self, step: &Step) {
        let action = &step.action;
        if matches!(action, Action::Request { .. }) {
            self.sim.restart_convergence_timer(Disturbance::Request);
        } else if action.is_write() {
            self.sim.restart_convergence_timer(Disturbance::Write);
        } else if matches!(action, Action::Leave { .. } | Action::Remove { .. }) {
            self.sim.restart_convergence_timer(Disturbance::Departure);
        } else if action.can_have_duration() && step.lasts.is_none() {
            self.has_fault_without_duration = true;
        }
    }

    fn execute_task(&mut self, task: ScheduledTask) {
        let ends_fault = task.ends_fault();
        match task {
            ScheduledTask::ExecuteStep(step_index) => {
                let step = &self.scenario.steps[step_index];
                if self.execute_step(step_index, step) {
                    *self.action_counts.entry(step.action.name()).or_default() += 1;
                    self.steps_with_effect.insert(step_index);
                    self.record_step_as_disturbance(step);
                } else {
                    self.steps_without_effect.insert(step_index);
                }
            }
            ScheduledTask::LimitLinks(limit) => {
                self.has_fault_without_duration |= limit.lasts.is_none();
                self.limit_links(&limit);
            }
            ScheduledTask::WriteShared(write) => {
                self.write_shared(&write);
                self.sim.restart_convergence_timer(Disturbance::Write);
            }
            ScheduledTask::RemoveNetworkRule(rule) => {
                self.sim.network.remove_rule(rule);
                self.record_link_fault_ended(Some(rule));
            }
            ScheduledTask::ResumeNode(node_index) => self.sim.resume(node_index),
            ScheduledTask::EndSlowdown(node_index) => {
                self.sim.set_processing_delay(node_index, Duration::ZERO);
            }
            ScheduledTask::EndOverload => self.set_cpu_share(1.0),
            ScheduledTask::EndBandwidthLimit => self.sim.network.bandwidth = None,
            ScheduledTask::RepairDisk(node_index) => {
                self.sim.break_disk(node_index, false);
                self.sim.hang_disk(node_index, false);
            }
            ScheduledTask::CrashNode(node_index) => {
                self.crash(node_index.0, true);
            }
            ScheduledTask::RestartNode(node_index, disk) => {
                if !self.sim.is_up(node_index) {
                    self.sim.restart(node_index, disk);
                }
            }
        }
        if ends_fault {
            self.sim.restart_convergence_timer(Disturbance::FaultEnd);
        }
    }

    /// Ends the fault phase: lifts all faults, corrects implausible clocks, and restarts the crashed nodes
    /// that are not meant to stay down.
    fn end_all_faults(&mut self) {
        let mut ends_fault =
            self.has_fault_without_duration || self.schedule.values().any(ScheduledTask::ends_fault);
        self.set_cpu_share(1.0);
        self.sim.network.heal();
        self.record_link_fault_ended(None);
        self.sim.network.tail = Duration::ZERO;
        self.sim.network.bandwidth = None;
        self.reset_node_size_limits();
        for (foreign_node, node_index) in std::mem::take(&mut self.nodes_of_other_clusters) {
            if self.sim.is_up(foreign_node) {
                self.sim.crash(foreign_node);
            }
            self.permanently_down_nodes.insert(foreign_node);
            self.sim.reclaim_address(node_index);
        }
        let remaining_tasks: Vec<_> = std::mem::take(&mut self.schedule).into_iter().collect();
        for (schedule_key, task) in remaining_tasks {
            if matches!(task, ScheduledTask::ExecuteStep(_)) && schedule_key.0 >= self.scenario.chaos {
                self.schedule.insert(schedule_key, task);
            }
        }
        for node_index in self.sim.node_indices() {
            self.sim.break_disk(node_index, false);
            self.sim.hang_disk(node_index, false);
            self.sim.set_processing_delay(node_index, Duration::ZERO);
            self.sim.resume(node_index);
            // Peers would never accept the generations of a node whose clock is this far off.
            if self.sim.nodes[node_index.0].clock_skew_ms.unsigned_abs() > MAX_PLAUSIBLE_SKEW_MS {
                self.sim.set_clock_skew(node_index, 0);
                ends_fault = true;
            }
            let has_yielded_name = self.sim.nodes[node_index.0].has_lost_name_conflict;
            if !self.sim.is_up(node_index)
                && !self.permanently_down_nodes.contains(&node_index)
                && !has_yielded_name
            {
                let id = self.sim.id(node_index);
                let is_name_in_use =
                    self.sim.running_nodes().into_iter().any(|other| self.sim.id(other) == id);
                if is_name_in_use {
                    // Two processes with one name must not start in the same millisecond, or their peers
                    // could not tell them apart.
                    self.sim.run(Duration::from_millis(1));
                }
                self.sim.restart(node_index, DiskAfterCrash::Kept);
            }
        }
        for node_index in self.sim.node_indices() {
            self.sim.refresh_seeds_and_neighbours(node_index);
        }
        if ends_fault {
            self.sim.restart_convergence_timer(Disturbance::FaultEnd);
        }
    }

    /// Resets every node's `max_bytes` to the scenario's value, and crashes the nodes that had a different
    /// limit so that they restart with the new one.
    fn reset_node_size_limits(&mut self) {
        for node_index in self.sim.node_indices() {
            let config = &mut self.sim.nodes[node_index.0].config;
            let previous_max_bytes = std::mem::replace(&mut config.max_bytes, self.scenario.max_bytes);
            if previous_max_bytes != self.scenario.max_bytes && self.sim.is_up(node_index) {
                self.sim.crash(node_index);
            }
        }
    }

    /// Runs the load phase, in which nodes write without faults, and checks that heavy writers do not starve
    /// light writers (L4).
    fn run_load_phase(&mut self) {
        let convergence_time = self.scenario.interval
            * max_convergence_rounds(self.sim.nodes.len())
            * topology_slowdown_factor(self.scenario);
        let load_tasks = std::mem::take(&mut self.schedule);
        self.run_schedule_until(self.sim.now() + convergence_time);
        let offset = self.sim.now().saturating_sub(self.scenario.chaos);
        self.schedule = load_tasks
            .into_iter()
            .map(|((due_at, sequence), task)| ((due_at + offset, sequence), task))
            .collect();
        let running_nodes: BTreeSet<_> =
            self.sim.node_indices().into_iter().filter(|&node_index| self.sim.is_up(node_index)).collect();
        // An owner is exempt while some node still lacks its earlier writes, because its new writes may have
        // to wait for those.
        let is_current = |node_index: &&NodeIndex| {
            let id = self.sim.id(**node_index);
            let revision_at = |node_index: &NodeIndex| {
                let replica = self.sim.core(*node_index).replica(id);
                replica.map(|replica| (replica.generation(), replica.max_version()))
            };
            running_nodes.iter().all(|peer| revision_at(peer) == revision_at(node_index))
        };
        let light_writers = running_nodes
            .iter()
            .filter(|node_index| self.load_phase_bytes_written(**node_index) <= MAX_LIGHT_WRITER_BYTES)
            .filter(is_current);
        let light_writers = light_writers.map(|&node_index| self.sim.id(node_index)).collect();
        // In push-only or pull-only mode, half of the messages carry nothing and the rest fill up.
        let max_propagation_time =
            if self.scenario.mode == Mode::PushPull { convergence_time } else { 2 * convergence_time };
        let load = StarvationCheck { max_propagation_time, receivers: running_nodes, light_writers };
        if let Some(checker) = &mut self.sim.checker {
            checker.set_starvation_check(Some(load));
        }
        self.run_schedule_until(offset + self.scenario.chaos + self.scenario.load);
        if let Some(checker) = &mut self.sim.checker {
            checker.set_starvation_check(None);
        }
    }

    /// Returns the number of value bytes that a node's steps write during the load phase.
    fn load_phase_bytes_written(&self, node_index: NodeIndex) -> usize {
        let steps = self.scenario.steps.iter().filter(|step| step.at >= self.scenario.chaos);
        steps.map(|step| step.action.bytes_written_by(node_index)).sum()
    }

    /// Returns the ids of the nodes for which no process is running.
    fn down_node_ids(&self) -> BTreeSet<NodeId> {
        let (running_nodes, down_nodes): (Vec<_>, Vec<_>) =
            self.sim.node_indices().into_iter().partition(|&node_index| self.sim.is_up(node_index));
        let running_ids: BTreeSet<_> =
            running_nodes.into_iter().map(|node_index| self.sim.id(node_index)).collect();
        down_nodes
            .into_iter()
            .map(|node_index| self.sim.id(node_index))
            .filter(|id| !running_ids.contains(id))
            .collect()
    }
}

/// The maximum number of bytes that a node may write during the load phase and still count as a light writer,
/// whose writes must not be starved by heavier ones (promise L4).
const MAX_LIGHT_WRITER_BYTES: usize = 1_000;

/// Returns the only peers that node `index` may gossip with in the scenario's topology, or `None` if it may
/// gossip with all nodes.
fn neighbours(scenario: &Scenario, index: usize) -> Option<Vec<NodeIndex>> {
    let node_count = scenario.nodes;
    let adjacent = [(index + node_count - 1) % node_count, (index + 1) % node_count];
    let adjacent = adjacent.into_iter().filter(|&peer| peer != index);
    match scenario.shape {
        Topology::Full => None,
        Topology::Ring => Some(adjacent.map(NodeIndex).collect()),
        Topology::Line => Some(adjacent.filter(|peer| peer.abs_diff(index) == 1).map(NodeIndex).collect()),
        Topology::Star if index == 0 => Some((1..node_count).map(NodeIndex).collect()),
        Topology::Star => Some(vec![NodeIndex(0)]),
    }
}

/// Returns how many times longer updates take to spread in the scenario's topology than in a full mesh. The
/// factor grows with the diameter.
fn topology_slowdown_factor(scenario: &Scenario) -> u32 {
    let diameter = match scenario.shape {
        Topology::Full => 1,
        Topology::Ring => scenario.nodes / 2,
        Topology::Line => scenario.nodes.saturating_sub(1),
        Topology::Star if scenario.mode == Mode::PushPull => 2,
        // In push-only mode, the hub contacts one leaf at a time, and sends it only some of the owners.
        Topology::Star if scenario.mode == Mode::Push => scenario.nodes + 1,
        Topology::Star => scenario.nodes / 2 + 1,
    };
    u32::try_from(diameter.max(1)).unwrap_or(u32::MAX)
}

/// Returns what the invariant checker may assume despite the faults in `scenario`, for example that no
/// running node gets marked as unreachable.
fn derive_fault_assumptions(scenario: &Scenario) -> FaultAssumptions {
    let max_harmless_delay = scenario.interval / 5;
    let is_network_benign = scenario.tail.is_zero()
        && scenario.latency.1 <= max_harmless_delay
        && scenario.links.iter().filter_map(|link| link.latency).all(|(_, max)| max <= max_harmless_delay)
        && scenario.shape == Topology::Full;
    let mut actions = scenario.steps.iter().map(|step| &step.action);
    // Nodes whose clocks are too far apart reject each other's generations, and of two processes with one
    // name, one exits.
    let breaks_identity = |action: &Action| {
        let is_implausible_jump =
            matches!(action, Action::Clock { by, .. } if by.unsigned_abs() >= MAX_PLAUSIBLE_SKEW_MS / 1_000);
        is_implausible_jump || matches!(action, Action::Namesake { .. })
    };
    FaultAssumptions {
        no_false_conviction: is_network_benign
            && actions.clone().all(|action| action.is_harmless_to_failure_detection(max_harmless_delay)),
        is_believed: !actions.clone().any(breaks_identity),
        is_heard: is_network_benign
            && actions.clone().all(|action| {
                action.is_harmless_to_failure_detection(max_harmless_delay) && !action.is_stream_fault()
            }),
        is_close: is_network_benign && scenario.mode != Mode::Push && !actions.clone().any(breaks_identity),
        is_prompt: is_network_benign && scenario.drift.is_empty() && actions.all(Action::adds_no_delay),
    }
}

/// Calls `action`, and suppresses the messages of any panics on this thread while it runs.
fn with_panic_output_suppressed<T>(action: impl FnOnce() -> T) -> T {
    use std::cell::Cell;
    use std::sync::Once;
    static INSTALL_PANIC_HOOK: Once = Once::new();
    thread_local! {
        static SUPPRESS_PANIC_OUTPUT: Cell<bool> = const { Cell::new(false) };
    }
    INSTALL_PANIC_HOOK.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if !SUPPRESS_PANIC_OUTPUT.get() {
                previous_hook(panic);
            }
        }));
    });
    SUPPRESS_PANIC_OUTPUT.set(true);
    let result = action();
    SUPPRESS_PANIC_OUTPUT.set(false);
    result
}
