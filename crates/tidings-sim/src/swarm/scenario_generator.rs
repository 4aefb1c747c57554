//! Generates a random scenario from a seed, for swarm testing.
//!
//! The generator picks a cluster and its settings, adds writes, and then adds a random subset of faults. Most
//! steps fall into the scenario's fault phase (`chaos`), after which the cluster must converge.
//!
//! The order of the random draws defines which scenario a seed produces, so reordering any of them changes
//! the meaning of existing seeds.

use std::time::Duration;

use tidings_core::{Mode, Rng, RumorSpread, RumorStopRule};

use super::cluster_faults::ClusterFault;
use super::{crash_watch_faults, heavy_transfers, large_imports, stress_scenarios, uneven_link_faults};
use tidings_world::DiskAfterCrash;
use tidings_world::scenario::{
    Action, Scenario, Step, StreamFaultKind, Topology, WritePrecondition, defaults,
};

/// A limit on one node's state that is low enough for ordinary scenarios to reach it.
pub(super) const SMALL_MAX_BYTES: usize = 256 << 10;
/// A budget for rumors that is low enough for nodes to exhaust it, in datagrams per second.
const SMALL_DATAGRAM_BUDGET: u32 = 32;

/// Generates the scenario for `seed`. The same seed always gives the same scenario.
///
/// Most scenarios have random writes and faults, and some of those also have legacy nodes, service registrations,
/// small budgets, or a final transfer over uneven links. One seed in 25 instead gives a scenario in which nodes fail
/// while the others are under stress. From seed 10,000 on, another one in 25 moves a large state over bad links.
/// From seed 9,000,000 on, half of the other scenarios have shared keys. From seed 10,000,000 on, a further one in 25
/// imports them over bad links.
#[must_use]
pub fn generate_scenario(seed: u64) -> Scenario {
    let generators = [stress_scenarios::generate, heavy_transfers::generate, large_imports::generate];
    if let Some(scenario) = generators.iter().find_map(|generate| generate(seed)) {
        return scenario;
    }
    let mut scenario = random_writes_and_faults(seed);
    let mut rng = Rng::new(!seed.rotate_left(47));
    if rng.random_ratio(1, 5) {
        scenario.legacy_nodes = (0..scenario.nodes).filter(|_| rng.random_ratio(1, 2)).collect();
    }
    if rng.random_ratio(1, 3) {
        turn_keys_into_registrations(&mut scenario);
    }
    if rng.random_ratio(1, 3) {
        scenario.rumor_datagrams = SMALL_DATAGRAM_BUDGET;
        scenario.topic_datagrams = SMALL_DATAGRAM_BUDGET;
    }
    scenario.shared_writes = super::shared_writes::generate(&scenario);
    scenario.links = uneven_link_faults::append_transfer(&mut scenario);
    scenario.steps.sort_by_key(|step| step.at);
    scenario
}

/// Moves two of the keys to where services are registered, so that health notices meet every kind of fault.
fn turn_keys_into_registrations(scenario: &mut Scenario) {
    for step in &mut scenario.steps {
        if let Action::Set { key, bytes: Some(..=4_000), .. }
        | Action::SetFor { key, .. }
        | Action::Delete { key, .. } = &mut step.action
            && matches!(key.as_str(), "k4" | "k5")
        {
            key.insert_str(0, "service/web/");
        }
    }
}

/// Returns a random cluster with its writes and a random subset of the faults.
fn random_writes_and_faults(seed: u64) -> Scenario {
    let mut rng = Rng::new(seed);
    let mut scenario = random_base_scenario(&mut rng, seed);
    let cluster_fault = ClusterFault::from_seed(seed);
    let mut cluster_fault_rng = Rng::new(!seed.rotate_left(7));
    cluster_fault.adjust_scenario(&mut cluster_fault_rng, &mut scenario);
    let mut generator = ScenarioGenerator { rng: &mut rng, scenario: &mut scenario };
    generator.add_writes();
    if seed % 16 == 15 {
        generator.add_cpu_overloads();
        crash_watch_faults::add_steps(&mut scenario);
        scenario.steps.sort_by_key(|step| step.at);
        return scenario;
    }
    match generator.rng.random_below(100) {
        0..8 => {}
        8..20 => generator.add_mild_packet_faults(),
        20..28 => generator.add_one_way_link(),
        _ => generator.add_mixed_faults(),
    }
    if generator.chance_one_in(3) {
        generator.add_load_phase();
    }
    let mut generator = ScenarioGenerator { rng: &mut rng, scenario: &mut scenario };
    if generator.chance_one_in(3) {
        generator.add_expiring_values();
    }
    if generator.chance_one_in(3) {
        generator.add_change_requests();
    }
    if generator.chance_one_in(3) {
        generator.add_long_node_absences();
    }
    cluster_fault.add_steps(&mut ScenarioGenerator { rng: &mut cluster_fault_rng, scenario: &mut scenario });
    // Topic steps use their own generator, so that adding them does not shift the scenario's other random
    // draws.
    let mut topic_rng = Rng::new(!seed.rotate_left(23));
    if topic_rng.random_ratio(1, 3) {
        ScenarioGenerator { rng: &mut topic_rng, scenario: &mut scenario }.add_topic_traffic();
    }
    crash_watch_faults::add_steps(&mut scenario);
    avoid_generation_reuse(&mut scenario);
    scenario.steps.sort_by_key(|step| step.at);
    scenario
}

/// If the scenario sets a clock back, replaces its restarts from a stale disk or a torn one (which lost its
/// last save) with restarts from an intact disk.
///
/// A clock that goes back, combined with such a disk, can give two incarnations of a node the same generation
/// number. No node could then tell the two incarnations apart.
fn avoid_generation_reuse(scenario: &mut Scenario) {
    let sets_clock_back =
        |step: &Step| matches!(step.action, Action::Clock { by: offset_secs, .. } if offset_secs < 0);
    if scenario.steps.iter().any(sets_clock_back) {
        for step in &mut scenario.steps {
            if let Action::Restart { disk: disk @ (DiskAfterCrash::Stale | DiskAfterCrash::Torn), .. } =
                &mut step.action
            {
                *disk = DiskAfterCrash::Kept;
            }
        }
    }
}

fn random_base_scenario(rng: &mut Rng, seed: u64) -> Scenario {
    let (min_nodes, max_nodes) = match rng.random_below(100) {
        0..60 => (2, 8),
        60..87 => (9, 16),
        87..98 => (17, 32),
        _ => (33, 64),
    };
    let node_count = sample_range(rng, min_nodes, max_nodes);
    let interval = choose_random(rng, &[1_000, 1_000, 1_000, 1_000, 200, 3_000]);
    let interval = Duration::from_millis(interval);
    // This draw always gives `Full`, but removing it would change the scenario of every seed.
    let topology = choose_random(rng, &[Topology::Full; 5]);
    let topology = if node_count <= 16 && rng.random_ratio(1, 6) {
        choose_random(rng, &[Topology::Ring, Topology::Line, Topology::Star])
    } else {
        topology
    };
    let max_latency = choose_random(rng, &[interval / 100, interval / 20, interval / 5]);
    let mode = choose_random(
        rng,
        &[Mode::PushPull, Mode::PushPull, Mode::PushPull, Mode::PushPull, Mode::Push, Mode::Pull],
    );
    let fault_phase = interval * u32::try_from(sample_range(rng, 30, 90)).unwrap_or(30);
    Scenario {
        seed,
        seeds: sample_range(rng, 1, node_count.min(3)),
        shape: topology,
        mode,
        mongering: random_rumor_spread(rng),
        interval,
        fanout: choose_random(rng, &[1, 1, 1, 2, 3]),
        datagram: choose_random(rng, &[1_200, 1_200, 1_200, 512, 1_400]),
        max_bytes: choose_random(rng, &[64 << 10, SMALL_MAX_BYTES]),
        disk: rng.random_ratio(1, 2),
        latency: (Duration::from_millis(1), max_latency.max(Duration::from_millis(2))),
        ..Scenario::new(format!("seed {seed}"), node_count, fault_phase)
    }
}

fn random_rumor_spread(rng: &mut Rng) -> RumorSpread {
    let stop_rule =
        choose_random(rng, &[RumorStopRule::Counter(1), RumorStopRule::Counter(3), RumorStopRule::Coin(2)]);
    let random_spread = RumorSpread::Random {
        partners: sample_range(rng, 1, 3),
        feedback: rng.random_ratio(1, 2),
        stop: stop_rule,
    };
    let ring = RumorSpread::Ring { eager: 0 };
    choose_random(
        rng,
        &[
            ring,
            ring,
            ring,
            ring,
            RumorSpread::Ring { eager: 2 },
            RumorSpread::Off,
            RumorSpread::Off,
            random_spread,
        ],
    )
}

/// A scenario under construction, with the random number generator that decides its steps.
pub(super) struct ScenarioGenerator<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) scenario: &'a mut Scenario,
}

/// A method that adds faults of one kind to the scenario.
type FaultGenerator<'a> = fn(&mut ScenarioGenerator<'a>);

impl<'a> ScenarioGenerator<'a> {
    pub(super) fn chance_one_in(&mut self, denominator: usize) -> bool {
        self.rng.random_ratio(1, denominator)
    }

    pub(super) fn random_in_range(&mut self, min: usize, max: usize) -> usize {
        sample_range(self.rng, min, max)
    }

    pub(super) fn random_node(&mut self) -> usize {
        self.rng.random_below(self.scenario.nodes)
    }

    /// Picks a random whole percentage from `min_percent` to `max_percent` inclusive, and returns it as a
    /// probability between 0 and 1.
    pub(super) fn random_probability(&mut self, min_percent: usize, max_percent: usize) -> f64 {
        let percent = u32::try_from(self.random_in_range(min_percent, max_percent)).unwrap_or_default();
        f64::from(percent) / 100.0
    }

    /// Returns a random duration of `min` to `max` gossip intervals, in steps of a tenth of an interval.
    pub(super) fn random_duration_in_intervals(&mut self, min: usize, max: usize) -> Duration {
        let tenths = u32::try_from(self.random_in_range(10 * min, 10 * max)).unwrap_or_default();
        self.scenario.interval * tenths / 10
    }

    /// Returns a random time within the scenario's fault phase, the initial period in which faults are
    /// injected.
    pub(super) fn random_fault_time(&mut self) -> Duration {
        self.scenario.chaos * u32::try_from(self.rng.random_below(1_000)).unwrap_or_default() / 1_000
    }

    /// Adds a step (a timed fault or write) to the scenario. The step is skipped if it could disconnect a
    /// sparse topology. After the scenario's fault phase, only writes are added.
    pub(super) fn add_step(&mut self, starts_at: Duration, duration: Option<Duration>, action: Action) {
        let fits_topology = self.scenario.shape == Topology::Full || !action.may_disconnect_topology();
        if fits_topology && (starts_at < self.scenario.chaos || action.is_write()) {
            self.scenario.steps.push(Step { at: starts_at, lasts: duration, every: None, action });
        }
    }

    /// Adds a step that alternates between applying `action` for `duration` and pausing for the same time.
    /// Adds nothing if `starts_at` is after the scenario's fault phase.
    pub(super) fn add_repeating_step(&mut self, starts_at: Duration, duration: Duration, action: Action) {
        if starts_at < self.scenario.chaos {
            self.scenario.steps.push(Step {
                at: starts_at,
                lasts: Some(duration),
                every: Some(2 * duration),
                action,
            });
        }
    }

    fn add_step_at_random_time(&mut self, action: Action) {
        let starts_at = self.random_fault_time();
        self.add_step(starts_at, None, action);
    }

    pub(super) fn add_temporary_fault(&mut self, action: Action) {
        let starts_at = self.random_fault_time();
        let duration = self.random_duration_in_intervals(1, 40);
        self.add_step(starts_at, Some(duration), action);
    }

    fn add_writes(&mut self) {
        let write_count = self.random_in_range(5, 50);
        let has_large_values = self.chance_one_in(4);
        for _ in 0..write_count {
            let node = self.random_node();
            let key = format!("k{}", self.rng.random_below(6));
            let value_bytes = match self.rng.random_below(100) {
                0..5 if has_large_values => self.random_in_range(10_000, 60_000),
                0..30 if has_large_values => self.random_in_range(1_000, 4_000),
                _ => self.random_in_range(2, 120),
            };
            let action = match self.rng.random_below(10) {
                0..6 => Action::Set { node, key, value: None, bytes: Some(value_bytes) },
                6..8 => {
                    let keys = (0..3).map(|index| format!("m{index}")).collect();
                    Action::SetMany { node, keys, bytes: Some(value_bytes) }
                }
                _ => Action::Delete { node, key },
            };
            self.add_step_at_random_time(action);
        }
    }

    /// Adds periods in which other work takes most of the CPU of a host that the nodes share. Scenarios with
    /// these overloads have no other faults.
    fn add_cpu_overloads(&mut self) {
        self.scenario.shape = Topology::Full;
        self.scenario.nodes = self.scenario.nodes.max(self.random_in_range(8, 64));
        for _ in 0..self.random_in_range(1, 2) {
            let action = Action::Overload { left: self.random_probability(1, 50) };
            self.add_temporary_fault(action);
        }
    }

    /// Adds keys with a TTL, ephemeral keys and deletes, and sometimes shortens the tombstone grace period.
    /// All values expire, and all tombstones are collected, well before the scenario ends.
    fn add_expiring_values(&mut self) {
        if self.chance_one_in(2) {
            self.scenario.grace = self.random_duration_in_intervals(1, 10);
        }
        for _ in 0..self.random_in_range(1, 20) {
            let node = self.random_node();
            let key = format!("k{}", self.rng.random_below(6));
            let ephemeral = self.chance_one_in(3);
            let ttl = self.random_duration_in_intervals(0, 10).max(Duration::from_millis(1));
            let has_ttl = !ephemeral || self.chance_one_in(2);
            let ttl = has_ttl.then_some(ttl);
            self.add_step_at_random_time(Action::SetFor { node, key, ttl, ephemeral });
            if self.chance_one_in(2) {
                let node = self.random_node();
                let key = format!("k{}", self.rng.random_below(6));
                self.add_step_at_random_time(Action::Delete { node, key });
            }
        }
        let node = self.random_node();
        let key = "brief".to_owned();
        let starts_at = self.random_fault_time();
        if node >= self.scenario.seeds {
            let delay = self.random_duration_in_intervals(2, 10);
            self.add_step(starts_at, None, Action::SetFor { node, key, ttl: None, ephemeral: true });
            self.add_step(starts_at + delay, None, Action::Leave { node });
        }
    }

    /// Adds change requests, in which one node asks another (the owner) to write one of the owner's keys. The
    /// owner also writes those keys itself. In half of the scenarios, all requests go to the same owner. All
    /// requests finish well before the scenario ends.
    fn add_change_requests(&mut self) {
        let shared_owner = self.random_node();
        let uses_shared_owner = self.chance_one_in(2);
        for _ in 0..self.random_in_range(1, 15) {
            let node = self.random_node();
            let owner = if uses_shared_owner { shared_owner } else { self.random_node() };
            // Owners grant requests only for keys that begin with `k`.
            let key = if self.chance_one_in(8) {
                "m0".to_owned()
            } else {
                format!("k{}", self.rng.random_below(6))
            };
            let delete = self.chance_one_in(5);
            let expected = choose_random(
                self.rng,
                &[
                    WritePrecondition::Any,
                    WritePrecondition::Any,
                    WritePrecondition::Seen,
                    WritePrecondition::Never,
                ],
            );
            let ttl = self.random_duration_in_intervals(0, 10).max(Duration::from_millis(1));
            let ttl = self.chance_one_in(5).then_some(ttl);
            let ephemeral = self.chance_one_in(8);
            let wait = if self.chance_one_in(4) {
                self.random_duration_in_intervals(0, 1)
            } else {
                self.random_duration_in_intervals(2, 20)
            };
            let action = Action::Request { node, owner, key, delete, expected, ttl, ephemeral, wait };
            let starts_at = self.random_fault_time();
            for _ in 0..choose_random(self.rng, &[1, 1, 3]) {
                self.add_step(starts_at, None, action.clone());
            }
        }
    }

    /// Adds publishers and subscribers on two topics. Some publishers leave or crash right after publishing,
    /// and some subscribers move to another node.
    fn add_topic_traffic(&mut self) {
        // With a short tombstone grace period, messages must expire before the convergence phase ends.
        if self.scenario.grace < defaults::grace() || self.chance_one_in(2) {
            self.scenario.retention = self.random_duration_in_intervals(3, 8).max(Duration::from_millis(100));
        }
        for _ in 0..self.random_in_range(1, 4) {
            let node = self.random_node();
            let topic = self.random_topic();
            let starts_at = self.random_duration_in_intervals(0, 20);
            let replay_duration = self.random_duration_in_intervals(1, 10);
            let replay_duration = self.chance_one_in(4).then_some(replay_duration);
            self.add_step(starts_at, None, Action::Subscribe { node, topic, since: replay_duration });
            if self.chance_one_in(3) {
                let target = self.random_node();
                let starts_at = self.random_fault_time();
                self.add_step(starts_at, None, Action::MoveSubscribers { node, to: target });
            }
        }
        for _ in 0..self.random_in_range(1, 3) {
            let node = self.random_node();
            let topic = self.random_topic();
            let starts_at = self.random_fault_time() / 2;
            let publish = Action::Publish { node, topic, bytes: Some(self.random_in_range(1, 200)) };
            if self.chance_one_in(2) {
                let period = Some(self.random_duration_in_intervals(0, 3).max(self.scenario.interval / 5));
                self.scenario.steps.push(Step {
                    at: starts_at,
                    lasts: None,
                    every: period,
                    action: publish.clone(),
                });
            }
            for _ in 0..self.random_in_range(1, 10) {
                self.add_step_at_random_time(publish.clone());
            }
            let starts_at = self.random_fault_time();
            self.add_step(starts_at, None, publish);
            match self.rng.random_below(4) {
                0 if node >= self.scenario.seeds => self.add_step(starts_at, None, Action::Leave { node }),
                0 | 1 => self.add_step(starts_at, None, Action::Crash { node, stays: false }),
                _ => {}
            }
            if self.chance_one_in(2) {
                let delay = self.random_duration_in_intervals(3, 15);
                let disk = choose_random(
                    self.rng,
                    &[DiskAfterCrash::Kept, DiskAfterCrash::Kept, DiskAfterCrash::Lost],
                );
                self.add_step(starts_at + delay, None, Action::Restart { node, disk });
            }
        }
    }

    fn random_topic(&mut self) -> String {
        format!("t{}", self.rng.random_below(2))
    }

    /// Adds nodes that go away permanently or for a long time, and are then forgotten (dropped from the
    /// member lists).
    ///
    /// A node is forgotten when another node removes it, or when `forget_after` elapses. That timeout elapses
    /// in the scenario's final convergence phase at the latest. Some of the nodes come back afterwards.
    fn add_long_node_absences(&mut self) {
        self.scenario.forget_after = self.random_duration_in_intervals(60, 90);
        if self.chance_one_in(4) {
            // The partition lasts long enough for each side to forget the other.
            self.extend_fault_phase();
            let action = self.random_partition();
            let starts_at = self.random_duration_in_intervals(2, 10);
            let duration = self.random_duration_in_intervals(80, 110);
            self.add_step(starts_at, Some(duration), action);
        }
        for _ in 0..self.random_in_range(1, 3) {
            let node = self.random_node();
            let remover = self.random_node();
            let starts_at = self.random_fault_time();
            let delay = self.random_duration_in_intervals(3, 20);
            match self.rng.random_below(3) {
                0 => self.add_step(starts_at, Some(delay * 2), Action::Pause { node, lossy: true }),
                1 if node >= self.scenario.seeds => self.add_step(starts_at, None, Action::Leave { node }),
                _ => {
                    let stays_down = node >= self.scenario.seeds;
                    self.add_step(starts_at, None, Action::Crash { node, stays: stays_down });
                }
            }
            self.add_step(starts_at + delay, None, Action::Remove { node, by: remover });
            if self.chance_one_in(3) {
                let restart_delay = self.random_duration_in_intervals(1, 30);
                self.add_step(
                    starts_at + delay + restart_delay,
                    None,
                    Action::Restart { node, disk: DiskAfterCrash::Kept },
                );
            }
        }
    }

    /// Extends the fault phase to 120 gossip intervals, so that a fault can outlast the protocol's
    /// 60-interval measurement windows.
    fn extend_fault_phase(&mut self) {
        self.scenario.chaos = self.scenario.interval * 120;
    }

    fn add_mild_packet_faults(&mut self) {
        self.extend_fault_phase();
        let probability = self.random_probability(1, 10);
        let max_delay = self.scenario.interval / 5;
        self.add_step(Duration::ZERO, None, Action::Loss { share: probability });
        let duplicate_probability = self.random_probability(0, 10);
        let delay_probability = self.random_probability(0, 10);
        self.add_step(Duration::ZERO, None, Action::Duplicates { share: duplicate_probability });
        self.add_step(Duration::ZERO, None, Action::Hold { share: delay_probability, most: max_delay });
    }

    fn add_one_way_link(&mut self) {
        self.extend_fault_phase();
        let sender = self.random_node();
        let receiver = (sender + self.random_in_range(1, self.scenario.nodes - 1)) % self.scenario.nodes;
        let action = Action::OneWay { from: vec![sender], to: vec![receiver] };
        let starts_at = self.random_duration_in_intervals(5, 10);
        self.add_step(starts_at, None, action);
    }

    /// Picks one to five kinds of fault at random, and adds each of them one to three times.
    fn add_mixed_faults(&mut self) {
        let mut fault_generators: [FaultGenerator<'a>; 14] = [
            Self::add_packet_loss,
            Self::add_reordering_and_duplicates,
            Self::add_datagram_corruption,
            Self::add_stream_faults,
            Self::add_partition,
            Self::add_flapping_partition,
            Self::add_crashes,
            Self::add_crashes,
            Self::add_disk_faults,
            Self::add_pauses,
            Self::add_clock_faults,
            Self::add_churn,
            Self::add_name_conflict,
            Self::add_address_reuse,
        ];

        self.rng.shuffle(&mut fault_generators);
        let fault_kind_count = self.random_in_range(1, 5);
        for add_fault in fault_generators.into_iter().take(fault_kind_count) {
            for _ in 0..self.random_in_range(1, 3) {
                add_fault(self);
            }
        }
        if self.chance_one_in(4) {
            self.scenario.tail = self.scenario.interval / 10;
        }
    }

    fn add_packet_loss(&mut self) {
        let probability = self.random_probability(5, 50);
        let bursts = Action::Bursts {
            begins: self.random_probability(1, 5),
            ends: self.random_probability(5, 30),
            loss: self.random_probability(50, 100),
        };
        let action = if self.chance_one_in(3) { bursts } else { Action::Loss { share: probability } };
        self.add_temporary_fault(action);
    }

    fn add_reordering_and_duplicates(&mut self) {
        let probability = self.random_probability(5, 30);
        let max_delay = self.random_duration_in_intervals(0, 5);
        self.add_temporary_fault(Action::Hold { share: probability, most: max_delay });
        let probability = self.random_probability(2, 15);
        self.add_temporary_fault(Action::Duplicates { share: probability });
    }

    fn add_datagram_corruption(&mut self) {
        let probability = self.random_probability(1, 5);
        self.add_temporary_fault(Action::Damage { share: probability });
        if self.chance_one_in(2) {
            let path_mtu = self.random_in_range(300, 1_100);
            self.add_temporary_fault(Action::Largest { bytes: path_mtu });
        }
    }

    fn add_stream_faults(&mut self) {
        let fault = choose_random(
            self.rng,
            &[
                StreamFaultKind::Refused,
                StreamFaultKind::Stalled,
                StreamFaultKind::Slow,
                StreamFaultKind::Cut,
            ],
        );
        self.add_temporary_fault(Action::Streams { fault });
        // The value is too large for a datagram, so that it needs a stream.
        let node = self.random_node();
        let value_bytes = self.random_in_range(2_000, 30_000);
        self.add_step_at_random_time(Action::Set {
            node,
            key: "large".to_owned(),
            value: None,
            bytes: Some(value_bytes),
        });
    }

    fn add_partition(&mut self) {
        let action = self.random_partition();
        self.add_temporary_fault(action);
    }

    fn random_partition(&mut self) -> Action {
        let mut shuffled_nodes: Vec<usize> = (0..self.scenario.nodes).collect();
        self.rng.shuffle(&mut shuffled_nodes);
        let half = shuffled_nodes.len().div_ceil(2);
        match self.rng.random_below(6) {
            // The first three cases split into two halves, isolate one node, and split into pairs.
            0 => Action::Split {
                sides: vec![shuffled_nodes[..half].to_vec(), shuffled_nodes[half..].to_vec()],
            },
            1 => Action::Split { sides: vec![vec![shuffled_nodes[0]], shuffled_nodes[1..].to_vec()] },
            2 => Action::Split { sides: shuffled_nodes.chunks(2).map(<[usize]>::to_vec).collect() },
            // The node that is on neither side is a bridge that reaches both halves.
            3 => Action::Split {
                sides: vec![shuffled_nodes[1..half].to_vec(), shuffled_nodes[half..].to_vec()],
            },
            4 => {
                Action::OneWay { from: shuffled_nodes[..half].to_vec(), to: shuffled_nodes[half..].to_vec() }
            }
            _ => Action::Ring { reach: self.scenario.nodes / 4 + 1 },
        }
    }

    fn add_flapping_partition(&mut self) {
        let action = self.random_partition();
        let mut starts_at = self.random_fault_time();
        let duration = self.random_duration_in_intervals(1, 8);
        for _ in 0..4 {
            self.add_step(starts_at, Some(duration), action.clone());
            starts_at += 2 * duration;
        }
    }

    fn add_crashes(&mut self) {
        let node = self.random_node();
        let starts_at = self.random_fault_time();
        let stays_down = self.chance_one_in(3) && node >= self.scenario.seeds;
        self.add_step(starts_at, None, Action::Crash { node, stays: stays_down });
        if !stays_down && self.chance_one_in(2) {
            let disk =
                choose_random(self.rng, &[DiskAfterCrash::Kept, DiskAfterCrash::Kept, DiskAfterCrash::Lost]);
            let delay = self.random_duration_in_intervals(0, 30);
            self.add_step(starts_at + delay, None, Action::Restart { node, disk });
        }
        if self.chance_one_in(6) {
            let disk = choose_random(self.rng, &[DiskAfterCrash::Kept, DiskAfterCrash::Lost]);
            let restart_window = self.random_duration_in_intervals(1, 5);
            self.add_step_at_random_time(Action::MassRestart { disk, within: restart_window });
        }
    }

    fn add_disk_faults(&mut self) {
        self.scenario.disk = true;
        let node = self.random_node();
        let starts_at = self.random_fault_time();
        let delay = self.random_duration_in_intervals(0, 10);
        if self.chance_one_in(4) {
            self.add_temporary_fault(Action::BreakDisk { node });
            return;
        }
        let disk = choose_random(
            self.rng,
            &[DiskAfterCrash::Torn, DiskAfterCrash::Stale, DiskAfterCrash::Collected],
        );
        self.add_step(starts_at, None, Action::Crash { node, stays: false });
        self.add_step(starts_at + delay, None, Action::Restart { node, disk });
    }

    fn add_pauses(&mut self) {
        let node = self.random_node();
        let lossy = self.chance_one_in(2);
        let starts_at = self.random_fault_time();
        let duration = self.random_duration_in_intervals(1, 60);
        self.add_step(starts_at, Some(duration), Action::Pause { node, lossy });
        if self.chance_one_in(2) {
            let node = self.random_node();
            let twentieths = u32::try_from(self.random_in_range(1, 5)).unwrap_or(1);
            let processing_time = self.scenario.interval * twentieths / 20;
            self.add_temporary_fault(Action::Slow { node, work: processing_time });
        }
    }

    fn add_clock_faults(&mut self) {
        const YEAR_SECS: i64 = 365 * 24 * 3_600;
        let node = self.random_node();
        let starts_at = self.random_fault_time();
        // At most one clock may be off by years, because two such nodes would find each other's times
        // plausible.
        let is_off_by_years = |step: &Step| matches!(step.action, Action::Clock { by: offset_secs, .. } if offset_secs.abs() >= YEAR_SECS);
        let offsets_secs = [10, -10, 3_600, -3_600, -YEAR_SECS, YEAR_SECS, 10 * YEAR_SECS, -10 * YEAR_SECS];
        let choice_count =
            if self.scenario.steps.iter().any(is_off_by_years) { 4 } else { offsets_secs.len() };
        let offset_secs = choose_random(self.rng, &offsets_secs[..choice_count]);
        self.add_step(starts_at, None, Action::Clock { node, by: offset_secs });
        if self.chance_one_in(2) {
            let disk = choose_random(self.rng, &[DiskAfterCrash::Kept, DiskAfterCrash::Lost]);
            let delay = self.random_duration_in_intervals(1, 5);
            self.add_step(starts_at, None, Action::Crash { node, stays: false });
            self.add_step(starts_at + delay, None, Action::Restart { node, disk });
        }
        if self.chance_one_in(2) {
            let drift = choose_random(self.rng, &[10_000, -10_000, 2_000, -2_000]);
            self.scenario.drift = vec![drift, -drift, 0, drift];
        }
    }

    fn add_churn(&mut self) {
        for _ in 0..self.random_in_range(1, 3) {
            self.add_step_at_random_time(Action::Join {});
            let node = self.random_node();
            if node >= self.scenario.seeds {
                self.add_step_at_random_time(Action::Leave { node });
            }
        }
    }

    fn add_name_conflict(&mut self) {
        // A seed node's name is never reused, because the conflicting node might have no other seed to
        // contact.
        let node = self.random_node();
        if node >= self.scenario.seeds {
            self.add_step_at_random_time(Action::Namesake { node });
        }
    }

    fn add_address_reuse(&mut self) {
        let first_node = self.random_node();
        let second_node = self.random_node();
        if self.chance_one_in(2) && first_node >= self.scenario.seeds {
            self.add_step_at_random_time(Action::Stranger { node: first_node });
            return;
        }
        self.add_step_at_random_time(Action::Swap { one: first_node, other: second_node });
    }

    /// Adds a load phase after the fault phase, in which one node writes heavily and random nodes make a few
    /// small writes.
    fn add_load_phase(&mut self) {
        self.scenario.load = self.scenario.interval * 30;
        let writer = self.random_node();
        let load_starts_at = self.scenario.chaos;
        // These sizes give less load than exchanges can carry, about as much, or more.
        let max_value_bytes = choose_random(self.rng, &[200, 500, 1_000]);
        for write_index in 0..90_u32 {
            let starts_at = load_starts_at + self.scenario.load * write_index / 90;
            let key = format!("load{write_index}");
            let value_bytes = self.random_in_range(max_value_bytes / 2, max_value_bytes);
            self.add_step(
                starts_at,
                None,
                Action::Set { node: writer, key, value: None, bytes: Some(value_bytes) },
            );
        }
        for write_index in 0..4_u32 {
            let node = self.random_node();
            let starts_at = load_starts_at + self.scenario.load * (write_index + 1) / 12;
            self.add_step(
                starts_at,
                None,
                Action::Set { node, key: "light".to_owned(), value: None, bytes: Some(20) },
            );
        }
    }
}

pub(super) fn sample_range(rng: &mut Rng, min: usize, max: usize) -> usize {
    min + rng.random_below(max.saturating_sub(min) + 1)
}

pub(super) fn choose_random<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.random_below(items.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_scenarios_round_trip_through_toml() {
        for seed in 0..300 {
            let scenario = generate_scenario(seed);
            assert_eq!(Scenario::parse(&scenario.to_toml()), Ok(scenario));
        }
    }
}
