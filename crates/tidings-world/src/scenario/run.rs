//! Runs scenarios.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use tidings_core::{Config, Mode, NodeId, SeedRule};

use super::{Action, Disturbance, Measurements, Scenario, ScenarioFile, Setup, Shape, Step};
use crate::RuleId;
use crate::checker::{Broken, Checker, Expectation, Load, Promise, rounds};
use crate::{Counts, Host, HostId, Simulation};
use crate::{Disk, Place};

/// What came of a scenario.
#[derive(Debug, Clone, PartialEq)]
pub struct Outcome {
    /// The first broken promise, if there is one. The run ended there.
    pub broken: Option<Broken>,
    /// What went over the network.
    pub counts: Counts,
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
    Stage::new(scenario, Setup::default()).run()
}

/// Runs `scenario`, and keeps the [trace](Simulation::trace).
#[must_use]
pub fn run_with_trace(scenario: &Scenario) -> (Outcome, String) {
    Stage::new(scenario, Setup::default()).run_with_trace()
}

impl ScenarioFile {
    /// Runs the scenario, and measures how the cluster behaves.
    #[must_use]
    pub fn run(&self) -> (Outcome, Measurements) {
        let mut stage = Stage::new(&self.scenario, self.setup);
        stage.sim.observer = Some(Box::default());
        let outcome = stage.run();
        let observer = stage.sim.observer.take().unwrap_or_default();
        let measurements = observer.finish(&stage.sim, outcome.broken.is_none());
        (outcome, measurements)
    }

    /// Runs the scenario, and keeps the [trace](Simulation::trace).
    #[must_use]
    pub fn run_with_trace(&self) -> (Outcome, String) {
        Stage::new(&self.scenario, self.setup).run_with_trace()
    }
}

/// A scenario that is being run.
pub(super) struct Stage<'a> {
    pub(super) scenario: &'a Scenario,
    setup: Setup,
    pub(super) sim: Simulation,
    /// Whether some fault lasts until the end of the chaos.
    has_open_ended_fault: bool,
    /// What is to happen, in order of time. Things of the same time come in the order in which they were put in.
    agenda: BTreeMap<(Duration, usize), Turn>,
    /// The host of all nodes, if it is ever overloaded.
    pub(super) host: Option<HostId>,
    /// The nodes that stay down. And the strangers, each with the place whose address it has.
    pub(super) staying: BTreeSet<Place>,
    pub(super) strangers: BTreeMap<Place, Place>,
    /// The nodes whose address a successor has taken. They can never start again.
    pub(super) succeeded: BTreeSet<Place>,
    done: BTreeMap<&'static str, u64>,
    /// The steps that did something, and those that did nothing at some time.
    acted: BTreeSet<usize>,
    idle: BTreeSet<usize>,
}

/// One thing on the agenda.
#[derive(Debug)]
pub(super) enum Turn {
    Step(usize),
    Lift(RuleId),
    Resume(Place),
    Hurry(Place),
    Relieve,
    Unthrottle,
    MendDisk(Place),
    Start(Place, Disk),
    Crash(Place),
}

impl Turn {
    fn ends_fault(&self) -> bool {
        !matches!(self, Self::Step(_) | Self::Start(..) | Self::Crash(_))
    }
}

/// How many milliseconds a clock may be wrong for good: half of what other nodes believe.
const BELIEVABLE: u64 = 12 * 3_600_000;

/// Within what time all nodes start.
const STARTS: Duration = Duration::from_millis(500);

impl<'a> Stage<'a> {
    fn new(scenario: &'a Scenario, setup: Setup) -> Self {
        let mut sim = Simulation::new(scenario.seed);
        sim.network.latency = scenario.latency;
        sim.network.tail = scenario.tail;
        sim.checker = Some(Box::new(Checker::new(expectation(scenario))));
        // After the chaos, steps only write.
        let in_time = |step: &Step| step.at < scenario.chaos || step.action.is_write();
        let steps = scenario.steps.iter().enumerate().filter(|(_, step)| in_time(step));
        let turns = steps.flat_map(|(number, step)| {
            let end = if step.at < scenario.chaos { scenario.chaos } else { scenario.chaos + scenario.load };
            step.times(end).map(move |at| ((at, number), Turn::Step(number)))
        });
        let agenda = turns.collect();
        let staying = BTreeSet::new();
        let strangers = BTreeMap::new();
        Self {
            scenario,
            setup,
            sim,
            has_open_ended_fault: !scenario.tail.is_zero(),
            agenda,
            host: None,
            staying,
            strangers,
            succeeded: BTreeSet::new(),
            done: BTreeMap::new(),
            acted: BTreeSet::new(),
            idle: BTreeSet::new(),
        }
    }

    fn run(&mut self) -> Outcome {
        let panicked = quietly(|| catch_unwind(AssertUnwindSafe(|| self.perform())));
        let broken = match panicked {
            Ok(()) => self.sim.broken().cloned(),
            Err(panic) => {
                let text = panic.downcast_ref::<String>().map(String::as_str);
                let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic");
                Some(Broken { promise: Promise::S10, at: self.sim.now(), place: None, what: text.to_owned() })
            }
        };
        self.outcome(broken)
    }

    fn run_with_trace(mut self) -> (Outcome, String) {
        self.sim.keep_trace();
        (self.run(), self.sim.trace().to_owned())
    }

    /// The configuration of each node.
    pub(super) fn config(&self) -> Config {
        let seed_rule = if self.setup.seed_rule { SeedRule::NoSeedOrFewLive } else { SeedRule::NoSeed };
        Config { seed_rule, ..self.scenario.config() }
    }

    fn perform(&mut self) {
        self.start_all();
        self.act_until(self.scenario.chaos);
        if only_hinders_transfers(self.scenario) {
            self.sim.check_flow();
        }
        self.heal();
        let only_overloaded =
            |step: &Step| step.action.is_write() || matches!(step.action, Action::Overload { .. });
        if let Some(host) = self.host.filter(|_| self.scenario.steps.iter().all(only_overloaded)) {
            self.sim.look_at_relief(host, self.scenario.interval, self.power() / 4.0);
        }
        if !self.scenario.load.is_zero() {
            self.load();
        }
        let slowness = slowness(self.scenario);
        let down = self.down();
        self.sim.calm(&down, slowness);
    }

    fn outcome(&self, broken: Option<Broken>) -> Outcome {
        let sim = &self.sim;
        let counts = self.sim.counts();
        let mut coverage = self.done.clone();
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
        let idle = self.idle.difference(&self.acted).copied().collect();
        let simulated = sim.now();
        let trace_hash = sim.trace_hash();
        Outcome { broken, counts, coverage, idle, simulated, trace_hash }
    }

    /// The processors that all nodes need in an interval at rest, four times.
    pub(super) fn power(&self) -> f64 {
        let rounds = Host::AT_REST.as_secs_f64() / self.scenario.interval.as_secs_f64();
        4.0 * rounds
            * f64::from(u32::try_from(self.scenario.nodes * self.scenario.fanout).unwrap_or(u32::MAX))
    }

    /// Leaves the nodes all of their host again.
    fn relieve(&mut self) {
        if let Some(host) = self.host {
            self.sim.leave_to_nodes(host, self.power());
        }
    }

    fn start_all(&mut self) {
        if self.scenario.steps.iter().any(|step| matches!(step.action, Action::Overload { .. })) {
            self.host = Some(self.sim.add_host(Host { processors: 1, ..Host::default() }));
            self.relieve();
        }
        let seeds = self.seeds();
        for number in 0..self.scenario.nodes {
            let place = self.sim.add(&format!("node-{number}"), self.config(), &seeds);
            self.host.into_iter().for_each(|host| self.sim.put_on_host(host, &[place]));
            self.sim.drift(place, self.scenario.drift.get(number).copied().unwrap_or(0));
            if let Some(neighbours) = neighbours(self.scenario, number) {
                self.sim.nodes[place.0].neighbours = Some(neighbours);
            }
        }
        self.act_until(self.setup.start);
        for number in 0..self.scenario.nodes {
            // A `restart` step may have started the node early.
            if !self.sim.is_up(Place(number)) {
                self.sim.boot(Place(number));
            }
            self.sim.run(STARTS / u32::try_from(self.scenario.nodes).unwrap_or(u32::MAX));
        }
    }

    /// The seeds of all nodes.
    pub(super) fn seeds(&self) -> Vec<Place> {
        (0..self.scenario.seeds).map(Place).collect()
    }

    /// Lets everything happen that is due before `end`.
    fn act_until(&mut self, end: Duration) {
        let interval = self.scenario.interval;
        while self.sim.now() < end && self.is_well() {
            let next = self.agenda.first_key_value().map_or(end, |((at, _), _)| (*at).min(end));
            // Nodes that gave way, or left, end soon after that, as their processes would. The simulation counts in
            // microseconds, so each pause has one at least.
            let pause = next.saturating_sub(self.sim.now()).clamp(Duration::from_micros(1), interval);
            self.sim.run(pause);
            self.sim.end_the_superfluous();
            self.sim.check_detection_time();
            while let Some(entry) = self.agenda.first_entry().filter(|entry| entry.key().0 <= self.sim.now())
            {
                if entry.key().0 >= end {
                    break;
                }
                let turn = entry.remove();
                self.take(turn);
            }
        }
    }

    /// The faults of one rule are over, or those of all rules.
    fn pass(&mut self, rule: Option<RuleId>) {
        let now = self.sim.now;
        if let Some(checker) = &mut self.sim.checker {
            checker.passes(now, rule);
        }
    }

    fn is_well(&self) -> bool {
        self.sim.checker.as_ref().is_none_or(|checker| checker.broken().is_none())
    }

    /// Puts `turn` on the agenda. Without `after` it is not needed, since the end of the chaos does the same.
    pub(super) fn later(&mut self, after: Option<Duration>, turn: Turn) -> Option<()> {
        if let Some(after) = after {
            let number = self.scenario.steps.len() + self.agenda.len();
            let at = self.sim.now() + after;
            let number = (number..).find(|number| !self.agenda.contains_key(&(at, *number)));
            self.agenda.insert((at, number.unwrap_or_default()), turn);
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
        } else if action.lasts() && step.lasts.is_none() {
            self.has_open_ended_fault = true;
        }
    }

    fn take(&mut self, turn: Turn) {
        let ends_fault = turn.ends_fault();
        match turn {
            Turn::Step(number) => {
                let step = &self.scenario.steps[number];
                if self.act(number, step) {
                    *self.done.entry(step.action.name()).or_default() += 1;
                    self.acted.insert(number);
                    self.record_step(step);
                } else {
                    self.idle.insert(number);
                }
            }
            Turn::Lift(rule) => {
                self.sim.network.lift(rule);
                self.pass(Some(rule));
            }
            Turn::Resume(place) => self.sim.resume(place),
            Turn::Hurry(place) => self.sim.slow(place, Duration::ZERO),
            Turn::Relieve => self.relieve(),
            Turn::Unthrottle => self.sim.network.bandwidth = None,
            Turn::MendDisk(place) => {
                self.sim.break_disk(place, false);
                self.sim.hang_disk(place, false);
            }
            Turn::Crash(place) => {
                self.crash(place.0, true);
            }
            Turn::Start(place, disk) => {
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
    fn heal(&mut self) {
        let mut ends_fault = self.has_open_ended_fault || self.agenda.values().any(Turn::ends_fault);
        self.relieve();
        self.sim.network.heal();
        self.pass(None);
        self.sim.network.tail = Duration::ZERO;
        self.sim.network.bandwidth = None;
        self.equalize_limits();
        for (stranger, place) in std::mem::take(&mut self.strangers) {
            if self.sim.is_up(stranger) {
                self.sim.crash(stranger);
            }
            self.staying.insert(stranger);
            self.sim.reclaim(place);
        }
        let turns: Vec<_> = std::mem::take(&mut self.agenda).into_iter().collect();
        for (at, turn) in turns {
            if matches!(turn, Turn::Step(_)) && at.0 >= self.scenario.chaos {
                self.agenda.insert(at, turn);
            }
        }
        for place in self.sim.places() {
            self.sim.break_disk(place, false);
            self.sim.hang_disk(place, false);
            self.sim.slow(place, Duration::ZERO);
            self.sim.resume(place);
            // A clock that is so wrong is set right, since other nodes would never believe its generations.
            if self.sim.nodes[place.0].skew.unsigned_abs() > BELIEVABLE {
                self.sim.skew(place, 0);
                ends_fault = true;
            }
            let lost = self.sim.nodes[place.0].has_given_way;
            if !self.sim.is_up(place) && !self.staying.contains(&place) && !lost {
                let id = self.sim.id(place);
                if self
                    .sim
                    .places()
                    .into_iter()
                    .any(|other| self.sim.is_up(other) && self.sim.id(other) == id)
                {
                    // Two processes of one name must not begin in the same millisecond, or other nodes take them for
                    // one.
                    self.sim.run(Duration::from_millis(1));
                }
                self.sim.restart(place, Disk::Kept);
            }
        }
        self.sim.places().into_iter().for_each(|place| self.sim.look_up(place));
        if ends_fault {
            self.sim.record_disturbance(Disturbance::FaultEnd);
        }
        let now = self.sim.now;
        if let Some(checker) = &mut self.sim.checker {
            checker.faults_ended(now);
        }
    }

    /// Stops the nodes that joined with another limit, so that they restart with the limit of the scenario.
    fn equalize_limits(&mut self) {
        for place in self.sim.places() {
            let config = &mut self.sim.nodes[place.0].config;
            let limit = std::mem::replace(&mut config.max_bytes, self.scenario.max_bytes);
            if limit != self.scenario.max_bytes && self.sim.is_up(place) {
                self.sim.crash(place);
            }
        }
    }

    /// Lets nodes write while nothing goes wrong. The writes of nodes that write little must not wait for those of
    /// others that write much.
    fn load(&mut self) {
        let settle = self.scenario.interval * rounds(self.sim.nodes.len()) * slowness(self.scenario);
        let writes = std::mem::take(&mut self.agenda);
        self.act_until(self.sim.now() + settle);
        let offset = self.sim.now().saturating_sub(self.scenario.chaos);
        self.agenda = writes.into_iter().map(|((at, number), turn)| ((at + offset, number), turn)).collect();
        let places: BTreeSet<_> =
            self.sim.places().into_iter().filter(|&place| self.sim.is_up(place)).collect();
        // If a node still lacks earlier writes of an owner, later writes of that owner may wait for these.
        let is_current = |place: &&Place| {
            let id = self.sim.id(**place);
            let at = |place: &Place| {
                let replica = self.sim.core(*place).replica(id);
                replica.map(|replica| (replica.generation(), replica.max_version()))
            };
            places.iter().all(|other| at(other) == at(place))
        };
        let light = places.iter().filter(|place| self.written_by(**place) <= LITTLE).filter(is_current);
        let light = light.map(|&place| self.sim.id(place)).collect();
        // By push or pull alone, half of the messages carry nothing, and the others fill up.
        let span = if self.scenario.mode == Mode::PushPull { settle } else { 2 * settle };
        let load = Load { span, places, light };
        if let Some(checker) = &mut self.sim.checker {
            checker.expect_load(Some(load));
        }
        self.act_until(offset + self.scenario.chaos + self.scenario.load);
        if let Some(checker) = &mut self.sim.checker {
            checker.expect_load(None);
        }
    }

    /// How many bytes a node writes in the load.
    fn written_by(&self, place: Place) -> usize {
        let steps = self.scenario.steps.iter().filter(|step| step.at >= self.scenario.chaos);
        steps.map(|step| step.action.writes(place)).sum()
    }

    /// The ids whose nodes do not run.
    fn down(&self) -> BTreeSet<NodeId> {
        let (up, down): (Vec<_>, Vec<_>) =
            self.sim.places().into_iter().partition(|&place| self.sim.is_up(place));
        let up: BTreeSet<_> = up.into_iter().map(|place| self.sim.id(place)).collect();
        down.into_iter().map(|place| self.sim.id(place)).filter(|id| !up.contains(id)).collect()
    }
}

/// How many bytes a node may write in the load and still count as one that writes little.
const LITTLE: usize = 1_000;

/// The only nodes that a node may gossip with. `None` if it may gossip with all.
fn neighbours(scenario: &Scenario, number: usize) -> Option<Vec<Place>> {
    let n = scenario.nodes;
    let beside = [(number + n - 1) % n, (number + 1) % n];
    let beside = beside.into_iter().filter(|&other| other != number);
    match scenario.shape {
        Shape::Full => None,
        Shape::Ring => Some(beside.map(Place).collect()),
        Shape::Line => Some(beside.filter(|other| other.abs_diff(number) == 1).map(Place).collect()),
        Shape::Star if number == 0 => Some((1..n).map(Place).collect()),
        Shape::Star => Some(vec![Place(0)]),
    }
}

/// How many times longer news takes than where all nodes gossip with all others. It grows with the diameter.
fn slowness(scenario: &Scenario) -> u32 {
    let diameter = match scenario.shape {
        Shape::Full => 1,
        Shape::Ring => scenario.nodes / 2,
        Shape::Line => scenario.nodes.saturating_sub(1),
        Shape::Star if scenario.mode == Mode::PushPull => 2,
        // By push alone, the hub turns to one leaf at a time, and shows it a part of all owners.
        Shape::Star if scenario.mode == Mode::Push => scenario.nodes + 1,
        Shape::Star => scenario.nodes / 2 + 1,
    };
    u32::try_from(diameter.max(1)).unwrap_or(u32::MAX)
}

/// Whether the only faults are slow links, narrow paths and unequal limits, and the last write or join leaves enough
/// of the chaos for all state to arrive in spite of them.
fn only_hinders_transfers(scenario: &Scenario) -> bool {
    /// The time for convergence, apart from the time that the bytes take on a slow link.
    const QUIET: Duration = Duration::from_secs(120);
    let mut is_hindered = false;
    let mut bandwidth = usize::MAX;
    let mut written = 0;
    let mut last_change = Duration::ZERO;
    for Step { at, every, action, .. } in &scenario.steps {
        if every.is_some() {
            return false;
        } else if action.is_write() || action.is_join() {
            last_change = last_change.max(*at);
            written += action.nodes().into_iter().map(|node| action.writes(Place(node))).sum::<usize>();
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
    let needed = QUIET.max(120 * scenario.interval) + Duration::from_secs(2 * (written / bandwidth) as u64);
    let is_usual = scenario.shape == Shape::Full && scenario.mode == Mode::PushPull;
    is_hindered && is_usual && bandwidth >= 4_000 && last_change + needed <= scenario.chaos
}

/// What the checker may expect, given the faults of the scenario.
fn expectation(scenario: &Scenario) -> Expectation {
    let short = scenario.interval / 5;
    let is_calm = scenario.tail.is_zero() && scenario.latency.1 <= short && scenario.shape == Shape::Full;
    let mut actions = scenario.steps.iter().map(|step| &step.action);
    // Nodes whose clocks are too far apart do not believe each other. And of two processes with one name, one stops.
    let is_wrong = |action: &Action| {
        let is_beyond_belief =
            matches!(action, Action::Clock { by, .. } if by.unsigned_abs() >= BELIEVABLE / 1_000);
        is_beyond_belief || matches!(action, Action::Namesake { .. })
    };
    Expectation {
        no_false_conviction: is_calm && actions.clone().all(|action| action.is_harmless(short)),
        is_believed: !actions.clone().any(is_wrong),
        is_heard: is_calm
            && actions
                .clone()
                .all(|action| action.is_harmless(short) && !matches!(action, Action::Streams { .. })),
        is_close: is_calm && scenario.mode != Mode::Push && !actions.clone().any(is_wrong),
        is_prompt: is_calm && scenario.drift.is_empty() && actions.all(Action::is_prompt),
    }
}

/// Runs `something` that may panic, and keeps the message of the panic off the terminal.
fn quietly<T>(something: impl FnOnce() -> T) -> T {
    use std::cell::Cell;
    use std::sync::Once;
    static HOOK: Once = Once::new();
    thread_local! {
        static QUIET: Cell<bool> = const { Cell::new(false) };
    }
    HOOK.call_once(|| {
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
