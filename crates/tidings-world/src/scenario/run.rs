//! Runs scenarios.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use tidings_core::{Config, Mode, NodeId, SeedRule};

use super::{Action, Disturbance, Measurements, Scenario, ScenarioFile, Setup, Step, Topology};
use crate::RuleId;
use crate::checker::{Checker, FaultAssumptions, HeavyWriteLoad, Promise, Violation, max_convergence_rounds};
use crate::{DiskAfterCrash, NodeIndex};
use crate::{Host, HostId, Simulation, TrafficCounts};

/// What came of a scenario.
#[derive(Debug, Clone, PartialEq)]
pub struct Outcome {
    /// The first broken promise, if there is one. The run ended there.
    pub broken: Option<Violation>,
    /// What went over the network.
    pub counts: TrafficCounts,
    /// How often each thing happened.
    pub coverage: BTreeMap<&'static str, u64>,
    /// The steps that never did anything: their node was down, was up already, or refused.
    pub idle: Vec<usize>,
    /// How much time passed in the simulation.
    pub simulated: Duration,
    /// A hash of all that happened: see [`Simulation::trace_hash`].
    pub trace_hash: u64,
}

/// Runs `scenario`.
#[must_use]
pub fn run(scenario: &Scenario) -> Outcome {
    ScenarioRunner::new(scenario, Setup::default()).run()
}

/// Runs `scenario`, and keeps the [trace](Simulation::trace).
#[must_use]
pub fn run_with_trace(scenario: &Scenario) -> (Outcome, String) {
    ScenarioRunner::new(scenario, Setup::default()).run_with_trace()
}

impl ScenarioFile {
    /// Runs the scenario, and measures how the cluster behaves.
    #[must_use]
    pub fn run(&self) -> (Outcome, Measurements) {
        let mut stage = ScenarioRunner::new(&self.scenario, self.setup);
        stage.sim.observer = Some(Box::default());
        let outcome = stage.run();
        let observer = stage.sim.observer.take().unwrap_or_default();
        let measurements = observer.finish(&stage.sim, outcome.broken.is_none());
        (outcome, measurements)
    }

    /// Runs the scenario, and keeps the [trace](Simulation::trace).
    #[must_use]
    pub fn run_with_trace(&self) -> (Outcome, String) {
        ScenarioRunner::new(&self.scenario, self.setup).run_with_trace()
    }
}

/// A scenario that is being run.
pub(super) struct ScenarioRunner<'a> {
    pub(super) scenario: &'a Scenario,
    setup: Setup,
    pub(super) sim: Simulation,
    /// Whether some fault lasts until the end of the chaos.
    has_open_ended_fault: bool,
    /// What is to happen, in order of time. Things of the same time come in the order in which they were put in.
    schedule: BTreeMap<(Duration, usize), ScheduledTask>,
    /// The host of all nodes, if it is ever overloaded.
    pub(super) shared_host: Option<HostId>,
    /// The nodes that stay down. And the strangers, each with the place whose address it has.
    pub(super) permanently_down: BTreeSet<NodeIndex>,
    pub(super) foreign_nodes: BTreeMap<NodeIndex, NodeIndex>,
    /// The nodes whose address a successor has taken. They can never start again.
    pub(super) replaced_nodes: BTreeSet<NodeIndex>,
    action_counts: BTreeMap<&'static str, u64>,
    /// The steps that did something, and those that did nothing at some time.
    effective_steps: BTreeSet<usize>,
    no_op_steps: BTreeSet<usize>,
}

/// One thing on the agenda.
#[derive(Debug)]
pub(super) enum ScheduledTask {
    ExecuteStep(usize),
    RemoveRule(RuleId),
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
        !matches!(self, Self::ExecuteStep(_) | Self::RestartNode(..) | Self::CrashNode(_))
    }
}

/// How many milliseconds a clock may be wrong for good: half of what other nodes believe.
const MAX_PLAUSIBLE_SKEW_MS: u64 = 12 * 3_600_000;

/// Within what time all nodes start.
const STARTUP_WINDOW: Duration = Duration::from_millis(500);

impl<'a> ScenarioRunner<'a> {
    fn new(scenario: &'a Scenario, setup: Setup) -> Self {
        let mut sim = Simulation::new(scenario.seed);
        sim.network.latency = scenario.latency;
        sim.network.tail = scenario.tail;
        sim.checker = Some(Box::new(Checker::new(derive_assumptions(scenario))));
        // After the chaos, steps only write.
        let in_time = |step: &Step| step.at < scenario.chaos || step.action.is_write();
        let steps = scenario.steps.iter().enumerate().filter(|(_, step)| in_time(step));
        let turns = steps.flat_map(|(number, step)| {
            let end = if step.at < scenario.chaos { scenario.chaos } else { scenario.chaos + scenario.load };
            step.occurrence_times(end).map(move |at| ((at, number), ScheduledTask::ExecuteStep(number)))
        });
        let agenda = turns.collect();
        let staying = BTreeSet::new();
        let strangers = BTreeMap::new();
        Self {
            scenario,
            setup,
            sim,
            has_open_ended_fault: !scenario.tail.is_zero(),
            schedule: agenda,
            shared_host: None,
            permanently_down: staying,
            foreign_nodes: strangers,
            replaced_nodes: BTreeSet::new(),
            action_counts: BTreeMap::new(),
            effective_steps: BTreeSet::new(),
            no_op_steps: BTreeSet::new(),
        }
    }

    fn run(&mut self) -> Outcome {
        let panicked = with_panic_output_suppressed(|| catch_unwind(AssertUnwindSafe(|| self.run_phases())));
        let broken = match panicked {
            Ok(()) => self.sim.first_violation().cloned(),
            Err(panic) => {
                let text = panic.downcast_ref::<String>().map(String::as_str);
                let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic");
                Some(Violation {
                    promise: Promise::S10,
                    at: self.sim.now(),
                    place: None,
                    what: text.to_owned(),
                })
            }
        };
        self.build_outcome(broken)
    }

    fn run_with_trace(mut self) -> (Outcome, String) {
        self.sim.enable_trace();
        (self.run(), self.sim.trace().to_owned())
    }

    /// The configuration of each node.
    pub(super) fn node_config(&self) -> Config {
        let seed_rule = if self.setup.seed_rule { SeedRule::NoSeedOrFewLive } else { SeedRule::NoSeed };
        Config { seed_rule, ..self.scenario.node_config() }
    }

    fn run_phases(&mut self) {
        self.start_initial_nodes();
        self.run_schedule_until(self.scenario.chaos);
        if has_only_transfer_faults(self.scenario) {
            self.sim.check_replication_progress();
        }
        self.end_all_faults();
        let only_overloaded =
            |step: &Step| step.action.is_write() || matches!(step.action, Action::Overload { .. });
        if let Some(host) = self.shared_host.filter(|_| self.scenario.steps.iter().all(only_overloaded)) {
            self.sim.check_overload_recovery(
                host,
                self.scenario.interval,
                self.provisioned_cpu_share() / 4.0,
            );
        }
        if !self.scenario.load.is_zero() {
            self.run_load_phase();
        }
        let slowness = topology_slowdown_factor(self.scenario);
        let down = self.down_node_ids();
        self.sim.run_convergence_phase(&down, slowness);
    }

    fn build_outcome(&self, broken: Option<Violation>) -> Outcome {
        let sim = &self.sim;
        let counts = self.sim.counts();
        let mut coverage = self.action_counts.clone();
        let counted = [
            ("lost datagrams", counts.lost),
            ("doubled datagrams", counts.twice),
            ("late datagrams", counts.late),
            ("damaged datagrams", counts.damaged),
            ("refused messages", counts.refused),
            ("streams", counts.streams),
            ("pieces", counts.pieces),
            ("pushes", counts.pushes),
            ("calls for help", counts.help),
            ("refusals", counts.refusals),
        ];
        coverage.extend(counted);
        if let Some(checker) = &sim.checker {
            coverage.extend(checker.coverage());
        }
        let idle = self.no_op_steps.difference(&self.effective_steps).copied().collect();
        let simulated = sim.now();
        let trace_hash = sim.trace_hash();
        Outcome { broken, counts, coverage, idle, simulated, trace_hash }
    }

    /// The processors that all nodes need in an interval at rest, four times.
    pub(super) fn provisioned_cpu_share(&self) -> f64 {
        let rounds = Host::IDLE_CPU_PER_INTERVAL.as_secs_f64() / self.scenario.interval.as_secs_f64();
        4.0 * rounds
            * f64::from(u32::try_from(self.scenario.nodes * self.scenario.fanout).unwrap_or(u32::MAX))
    }

    /// Leaves the nodes all of their host again.
    fn end_overload(&mut self) {
        if let Some(host) = self.shared_host {
            self.sim.set_cpu_share(host, self.provisioned_cpu_share());
        }
    }

    fn start_initial_nodes(&mut self) {
        if self.scenario.steps.iter().any(|step| matches!(step.action, Action::Overload { .. })) {
            self.shared_host = Some(self.sim.add_host(Host { processors: 1, ..Host::default() }));
            self.end_overload();
        }
        let seeds = self.seeds();
        for number in 0..self.scenario.nodes {
            let place = self.sim.add_node(&format!("node-{number}"), self.node_config(), &seeds);
            self.shared_host.into_iter().for_each(|host| self.sim.assign_to_host(host, &[place]));
            self.sim.set_clock_drift(place, self.scenario.drift.get(number).copied().unwrap_or(0));
            if let Some(neighbours) = neighbours(self.scenario, number) {
                self.sim.nodes[place.0].neighbours = Some(neighbours);
            }
        }
        self.run_schedule_until(self.setup.start);
        for number in 0..self.scenario.nodes {
            // A `restart` step may have started the node early.
            if !self.sim.is_up(NodeIndex(number)) {
                self.sim.boot(NodeIndex(number));
            }
            self.sim.run(STARTUP_WINDOW / u32::try_from(self.scenario.nodes).unwrap_or(u32::MAX));
        }
    }

    /// The seeds of all nodes.
    pub(super) fn seeds(&self) -> Vec<NodeIndex> {
        (0..self.scenario.seeds).map(NodeIndex).collect()
    }

    /// Lets everything happen that is due before `end`.
    fn run_schedule_until(&mut self, end: Duration) {
        let interval = self.scenario.interval;
        while self.sim.now() < end && self.has_no_violation() {
            let next = self.schedule.first_key_value().map_or(end, |((at, _), _)| (*at).min(end));
            // Nodes that gave way, or left, end soon after that, as their processes would. The simulation counts in
            // microseconds, so each pause has one at least.
            let pause = next.saturating_sub(self.sim.now()).clamp(Duration::from_micros(1), interval);
            self.sim.run(pause);
            self.sim.stop_exited_nodes();
            self.sim.check_detection_time();
            while let Some(entry) =
                self.schedule.first_entry().filter(|entry| entry.key().0 <= self.sim.now())
            {
                if entry.key().0 >= end {
                    break;
                }
                let turn = entry.remove();
                self.execute_task(turn);
            }
        }
    }

    /// The faults of one rule are over, or those of all rules.
    fn record_link_fault_ended(&mut self, rule: Option<RuleId>) {
        let now = self.sim.now;
        if let Some(checker) = &mut self.sim.checker {
            checker.on_link_fault_ended(now, rule);
        }
    }

    fn has_no_violation(&self) -> bool {
        self.sim.checker.as_ref().is_none_or(|checker| checker.first_violation().is_none())
    }

    /// Puts `turn` on the agenda. Without `after` it is not needed, since the end of the chaos does the same.
    pub(super) fn schedule_after(&mut self, after: Option<Duration>, turn: ScheduledTask) -> Option<()> {
        if let Some(after) = after {
            let number = self.scenario.steps.len() + self.schedule.len();
            let at = self.sim.now() + after;
            let number = (number..).find(|number| !self.schedule.contains_key(&(at, *number)));
            self.schedule.insert((at, number.unwrap_or_default()), turn);
        }
        Some(())
    }

    /// Restarts the measurement of convergence after a step. The simulation itself records starts and crashes.
    fn record_step(&mut self, step: &Step) {
        let action = &step.action;
        if matches!(action, Action::Request { .. }) {
            self.sim.record_disturbance(Disturbance::Request);
        } else if action.is_write() {
            self.sim.record_disturbance(Disturbance::Write);
        } else if matches!(action, Action::Leave { .. } | Action::Remove { .. }) {
            self.sim.record_disturbance(Disturbance::Departure);
        } else if action.can_have_duration() && step.lasts.is_none() {
            self.has_open_ended_fault = true;
        }
    }

    fn execute_task(&mut self, turn: ScheduledTask) {
        let ends_fault = turn.ends_fault();
        match turn {
            ScheduledTask::ExecuteStep(number) => {
                let step = &self.scenario.steps[number];
                if self.execute_step(number, step) {
                    *self.action_counts.entry(step.action.name()).or_default() += 1;
                    self.effective_steps.insert(number);
                    self.record_step(step);
                } else {
                    self.no_op_steps.insert(number);
                }
            }
            ScheduledTask::RemoveRule(rule) => {
                self.sim.network.remove_rule(rule);
                self.record_link_fault_ended(Some(rule));
            }
            ScheduledTask::ResumeNode(place) => self.sim.resume(place),
            ScheduledTask::EndSlowdown(place) => self.sim.set_processing_delay(place, Duration::ZERO),
            ScheduledTask::EndOverload => self.end_overload(),
            ScheduledTask::EndBandwidthLimit => self.sim.network.bandwidth = None,
            ScheduledTask::RepairDisk(place) => {
                self.sim.break_disk(place, false);
                self.sim.hang_disk(place, false);
            }
            ScheduledTask::CrashNode(place) => {
                self.crash(place.0, true);
            }
            ScheduledTask::RestartNode(place, disk) => {
                if !self.sim.is_up(place) {
                    self.sim.restart(place, disk);
                }
            }
        }
        if ends_fault {
            self.sim.record_disturbance(Disturbance::FaultEnd);
        }
    }

    /// Ends all faults, sets clocks right, and starts the nodes that crashed.
    fn end_all_faults(&mut self) {
        let mut ends_fault =
            self.has_open_ended_fault || self.schedule.values().any(ScheduledTask::ends_fault);
        self.end_overload();
        self.sim.network.heal();
        self.record_link_fault_ended(None);
        self.sim.network.tail = Duration::ZERO;
        self.sim.network.bandwidth = None;
        self.equalize_limits();
        for (stranger, place) in std::mem::take(&mut self.foreign_nodes) {
            if self.sim.is_up(stranger) {
                self.sim.crash(stranger);
            }
            self.permanently_down.insert(stranger);
            self.sim.reclaim_address(place);
        }
        let turns: Vec<_> = std::mem::take(&mut self.schedule).into_iter().collect();
        for (at, turn) in turns {
            if matches!(turn, ScheduledTask::ExecuteStep(_)) && at.0 >= self.scenario.chaos {
                self.schedule.insert(at, turn);
            }
        }
        for place in self.sim.node_indices() {
            self.sim.break_disk(place, false);
            self.sim.hang_disk(place, false);
            self.sim.set_processing_delay(place, Duration::ZERO);
            self.sim.resume(place);
            // A clock that is so wrong is set right, since other nodes would never believe its generations.
            if self.sim.nodes[place.0].clock_skew_ms.unsigned_abs() > MAX_PLAUSIBLE_SKEW_MS {
                self.sim.set_clock_skew(place, 0);
                ends_fault = true;
            }
            let lost = self.sim.nodes[place.0].has_yielded_name;
            if !self.sim.is_up(place) && !self.permanently_down.contains(&place) && !lost {
                let id = self.sim.id(place);
                if self
                    .sim
                    .node_indices()
                    .into_iter()
                    .any(|other| self.sim.is_up(other) && self.sim.id(other) == id)
                {
                    // Two processes of one name must not begin in the same millisecond, or other nodes take them for
                    // one.
                    self.sim.run(Duration::from_millis(1));
                }
                self.sim.restart(place, DiskAfterCrash::Kept);
            }
        }
        self.sim.node_indices().into_iter().for_each(|place| self.sim.refresh_seeds_and_neighbours(place));
        if ends_fault {
            self.sim.record_disturbance(Disturbance::FaultEnd);
        }
        let now = self.sim.now;
        if let Some(checker) = &mut self.sim.checker {
            checker.on_faults_ended(now);
        }
    }

    /// Stops the nodes that joined with another limit, so that they restart with the limit of the scenario.
    fn equalize_limits(&mut self) {
        for place in self.sim.node_indices() {
            let config = &mut self.sim.nodes[place.0].config;
            let limit = std::mem::replace(&mut config.max_bytes, self.scenario.max_bytes);
            if limit != self.scenario.max_bytes && self.sim.is_up(place) {
                self.sim.crash(place);
            }
        }
    }

    /// Lets nodes write while nothing goes wrong. The writes of nodes that write little must not wait for those of
    /// others that write much.
    fn run_load_phase(&mut self) {
        let settle = self.scenario.interval
            * max_convergence_rounds(self.sim.nodes.len())
            * topology_slowdown_factor(self.scenario);
        let writes = std::mem::take(&mut self.schedule);
        self.run_schedule_until(self.sim.now() + settle);
        let offset = self.sim.now().saturating_sub(self.scenario.chaos);
        self.schedule =
            writes.into_iter().map(|((at, number), turn)| ((at + offset, number), turn)).collect();
        let places: BTreeSet<_> =
            self.sim.node_indices().into_iter().filter(|&place| self.sim.is_up(place)).collect();
        // If a node still lacks earlier writes of an owner, later writes of that owner may wait for these.
        let is_current = |place: &&NodeIndex| {
            let id = self.sim.id(**place);
            let at = |place: &NodeIndex| {
                let replica = self.sim.core(*place).replica(id);
                replica.map(|replica| (replica.generation(), replica.max_version()))
            };
            places.iter().all(|other| at(other) == at(place))
        };
        let light = places
            .iter()
            .filter(|place| self.load_phase_bytes_written(**place) <= MAX_LIGHT_WRITER_BYTES)
            .filter(is_current);
        let light = light.map(|&place| self.sim.id(place)).collect();
        // By push or pull alone, half of the messages carry nothing, and the others fill up.
        let span = if self.scenario.mode == Mode::PushPull { settle } else { 2 * settle };
        let load = HeavyWriteLoad { max_propagation_time: span, receivers: places, light_writers: light };
        if let Some(checker) = &mut self.sim.checker {
            checker.set_heavy_write_load(Some(load));
        }
        self.run_schedule_until(offset + self.scenario.chaos + self.scenario.load);
        if let Some(checker) = &mut self.sim.checker {
            checker.set_heavy_write_load(None);
        }
    }

    /// How many bytes a node writes in the load.
    fn load_phase_bytes_written(&self, place: NodeIndex) -> usize {
        let steps = self.scenario.steps.iter().filter(|step| step.at >= self.scenario.chaos);
        steps.map(|step| step.action.bytes_written_by(place)).sum()
    }

    /// The ids whose nodes do not run.
    fn down_node_ids(&self) -> BTreeSet<NodeId> {
        let (up, down): (Vec<_>, Vec<_>) =
            self.sim.node_indices().into_iter().partition(|&place| self.sim.is_up(place));
        let up: BTreeSet<_> = up.into_iter().map(|place| self.sim.id(place)).collect();
        down.into_iter().map(|place| self.sim.id(place)).filter(|id| !up.contains(id)).collect()
    }
}

/// How many bytes a node may write in the load and still count as one that writes little.
const MAX_LIGHT_WRITER_BYTES: usize = 1_000;

/// The only nodes that a node may gossip with. `None` if it may gossip with all.
fn neighbours(scenario: &Scenario, number: usize) -> Option<Vec<NodeIndex>> {
    let n = scenario.nodes;
    let beside = [(number + n - 1) % n, (number + 1) % n];
    let beside = beside.into_iter().filter(|&other| other != number);
    match scenario.shape {
        Topology::Full => None,
        Topology::Ring => Some(beside.map(NodeIndex).collect()),
        Topology::Line => Some(beside.filter(|other| other.abs_diff(number) == 1).map(NodeIndex).collect()),
        Topology::Star if number == 0 => Some((1..n).map(NodeIndex).collect()),
        Topology::Star => Some(vec![NodeIndex(0)]),
    }
}

/// How many times longer news takes than where all nodes gossip with all others. It grows with the diameter.
fn topology_slowdown_factor(scenario: &Scenario) -> u32 {
    let diameter = match scenario.shape {
        Topology::Full => 1,
        Topology::Ring => scenario.nodes / 2,
        Topology::Line => scenario.nodes.saturating_sub(1),
        Topology::Star if scenario.mode == Mode::PushPull => 2,
        // By push alone, the hub turns to one leaf at a time, and shows it a part of all owners.
        Topology::Star if scenario.mode == Mode::Push => scenario.nodes + 1,
        Topology::Star => scenario.nodes / 2 + 1,
    };
    u32::try_from(diameter.max(1)).unwrap_or(u32::MAX)
}

/// Whether the only faults are slow links, narrow paths and unequal limits, and the last write or join leaves enough
/// of the chaos for all state to arrive in spite of them.
fn has_only_transfer_faults(scenario: &Scenario) -> bool {
    /// The time for convergence, apart from the time that the bytes take on a slow link.
    const MIN_CONVERGENCE_TIME: Duration = Duration::from_secs(120);
    let mut is_hindered = false;
    let mut bandwidth = usize::MAX;
    let mut written = 0;
    let mut last_change = Duration::ZERO;
    for Step { at, every, action, .. } in &scenario.steps {
        if every.is_some() {
            return false;
        } else if action.is_write() || action.is_join() {
            last_change = last_change.max(*at);
            written += action
                .referenced_nodes()
                .into_iter()
                .map(|node| action.bytes_written_by(NodeIndex(node)))
                .sum::<usize>();
            is_hindered |= matches!(action, Action::JoinWithLimit { .. });
        } else if let Action::Bandwidth { bytes } = action {
            bandwidth = bandwidth.min(bytes.get() as usize);
            is_hindered = true;
        } else if let Action::Largest { bytes: 512.. } = action {
            is_hindered = true;
        } else if !matches!(action, Action::Streams { .. }) {
            return false;
        }
    }
    let needed = MIN_CONVERGENCE_TIME.max(120 * scenario.interval)
        + Duration::from_secs(2 * (written / bandwidth) as u64);
    let is_usual = scenario.shape == Topology::Full && scenario.mode == Mode::PushPull;
    is_hindered && is_usual && bandwidth >= 4_000 && last_change + needed <= scenario.chaos
}

/// What the checker may expect, given the faults of the scenario.
fn derive_assumptions(scenario: &Scenario) -> FaultAssumptions {
    let short = scenario.interval / 5;
    let is_calm = scenario.tail.is_zero() && scenario.latency.1 <= short && scenario.shape == Topology::Full;
    let mut actions = scenario.steps.iter().map(|step| &step.action);
    // Nodes whose clocks are too far apart do not believe each other. And of two processes with one name, one stops.
    let is_wrong = |action: &Action| {
        let is_beyond_belief =
            matches!(action, Action::Clock { by, .. } if by.unsigned_abs() >= MAX_PLAUSIBLE_SKEW_MS / 1_000);
        is_beyond_belief || matches!(action, Action::Namesake { .. })
    };
    FaultAssumptions {
        no_false_conviction: is_calm
            && actions.clone().all(|action| action.cannot_cause_false_conviction(short)),
        is_believed: !actions.clone().any(is_wrong),
        is_heard: is_calm
            && actions.clone().all(|action| {
                action.cannot_cause_false_conviction(short) && !matches!(action, Action::Streams { .. })
            }),
        is_close: is_calm && scenario.mode != Mode::Push && !actions.clone().any(is_wrong),
        is_prompt: is_calm && scenario.drift.is_empty() && actions.all(Action::adds_no_delay),
    }
}

/// Runs `something` that may panic, and keeps the message of the panic off the terminal.
fn with_panic_output_suppressed<T>(something: impl FnOnce() -> T) -> T {
    use std::cell::Cell;
    use std::sync::Once;
    static INSTALL_PANIC_HOOK: Once = Once::new();
    thread_local! {
        static QUIET: Cell<bool> = const { Cell::new(false) };
    }
    INSTALL_PANIC_HOOK.call_once(|| {
        let loud = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if !QUIET.get() {
                loud(panic);
            }
        }));
    });
    QUIET.set(true);
    let result = something();
    QUIET.set(false);
    result
}
