//! Draws a scenario from a seed.

use std::time::Duration;

use tidings_core::{Mode, Rng, RumorSpread, RumorStopRule};

use super::cluster_faults::ClusterFault;
use tidings_world::DiskAfterCrash;
use tidings_world::scenario::{
    Action, Scenario, Step, StreamFaultKind, Topology, WritePrecondition, defaults,
};

/// The scenario of `seed`.
#[must_use]
pub fn generate_scenario(seed: u64) -> Scenario {
    let mut rng = Rng::new(seed);
    let mut scenario = random_cluster(&mut rng, seed);
    let weather = ClusterFault::from_seed(seed);
    let mut of_weather = Rng::new(!seed.rotate_left(7));
    weather.configure(&mut of_weather, &mut scenario);
    let mut draw = ScenarioGenerator { rng: &mut rng, scenario: &mut scenario };
    draw.add_writes();
    if seed % 16 == 15 {
        draw.add_overloads();
        scenario.steps.sort_by_key(|step| step.at);
        return scenario;
    }
    match draw.rng.random_below(100) {
        0..8 => {}
        8..20 => draw.add_mild_packet_faults(),
        20..28 => draw.add_one_way_link(),
        _ => draw.add_mixed_faults(),
    }
    if draw.chance_one_in(3) {
        draw.add_load_phase();
    }
    let mut draw = ScenarioGenerator { rng: &mut rng, scenario: &mut scenario };
    if draw.chance_one_in(3) {
        draw.add_expiring_values();
    }
    if draw.chance_one_in(3) {
        draw.add_change_requests();
    }
    if draw.chance_one_in(3) {
        draw.add_forgotten_nodes();
    }
    weather.add_steps(&mut ScenarioGenerator { rng: &mut of_weather, scenario: &mut scenario });
    // Topics have random numbers of their own, so all else of a seed is the same as without them.
    let mut of_topics = Rng::new(!seed.rotate_left(23));
    if of_topics.random_ratio(1, 3) {
        ScenarioGenerator { rng: &mut of_topics, scenario: &mut scenario }.add_topic_traffic();
    }
    avoid_generation_reuse(&mut scenario);
    scenario.steps.sort_by_key(|step| step.at);
    scenario
}

/// An old copy of a disk and a clock that went back can give the same generation twice, and no node can tell the two
/// lives apart. So no scenario has both.
fn avoid_generation_reuse(scenario: &mut Scenario) {
    let goes_back = |step: &Step| matches!(step.action, Action::Clock { by, .. } if by < 0);
    if scenario.steps.iter().any(goes_back) {
        for step in &mut scenario.steps {
            if let Action::Restart { disk: disk @ (DiskAfterCrash::Stale | DiskAfterCrash::Torn), .. } =
                &mut step.action
            {
                *disk = DiskAfterCrash::Kept;
            }
        }
    }
}

fn random_cluster(rng: &mut Rng, seed: u64) -> Scenario {
    let (least, most) = match rng.random_below(100) {
        0..60 => (2, 8),
        60..87 => (9, 16),
        87..98 => (17, 32),
        _ => (33, 64),
    };
    let nodes = sample_range(rng, least, most);
    let interval = choose(rng, &[1_000, 1_000, 1_000, 1_000, 200, 3_000]);
    let interval = Duration::from_millis(interval);
    let shape = choose(rng, &[Topology::Full; 5]);
    let shape = if nodes <= 16 && rng.random_ratio(1, 6) {
        choose(rng, &[Topology::Ring, Topology::Line, Topology::Star])
    } else {
        shape
    };
    let latest = choose(rng, &[interval / 100, interval / 20, interval / 5]);
    let mode = choose(
        rng,
        &[Mode::PushPull, Mode::PushPull, Mode::PushPull, Mode::PushPull, Mode::Push, Mode::Pull],
    );
    let chaos = interval * u32::try_from(sample_range(rng, 30, 90)).unwrap_or(30);
    Scenario {
        name: format!("seed {seed}"),
        seed,
        nodes,
        seeds: sample_range(rng, 1, nodes.min(3)),
        shape,
        mode,
        mongering: random_rumor_spread(rng),
        interval,
        fanout: choose(rng, &[1, 1, 1, 2, 3]),
        datagram: choose(rng, &[1_200, 1_200, 1_200, 512, 1_400]),
        max_bytes: choose(rng, &[64 << 10, 256 << 10]),
        max_nodes: defaults::max_nodes(),
        grace: defaults::grace(),
        forget_after: defaults::forget_after(),
        retention: defaults::retention(),
        disk: rng.random_ratio(1, 2),
        drift: Vec::new(),
        latency: (Duration::from_millis(1), latest.max(Duration::from_millis(2))),
        tail: Duration::ZERO,
        chaos,
        load: Duration::ZERO,
        steps: Vec::new(),
    }
}

fn random_rumor_spread(rng: &mut Rng) -> RumorSpread {
    let stop = choose(rng, &[RumorStopRule::Counter(1), RumorStopRule::Counter(3), RumorStopRule::Coin(2)]);
    let random =
        RumorSpread::Random { partners: sample_range(rng, 1, 3), feedback: rng.random_ratio(1, 2), stop };
    let ring = RumorSpread::Ring { eager: 0 };
    choose(
        rng,
        &[ring, ring, ring, ring, RumorSpread::Ring { eager: 2 }, RumorSpread::Off, RumorSpread::Off, random],
    )
}

/// A scenario that is being drawn.
pub(super) struct ScenarioGenerator<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) scenario: &'a mut Scenario,
}

/// A function that adds faults of one kind.
type FaultGenerator<'a> = fn(&mut ScenarioGenerator<'a>);

impl<'a> ScenarioGenerator<'a> {
    pub(super) fn chance_one_in(&mut self, many: usize) -> bool {
        self.rng.random_ratio(1, many)
    }

    pub(super) fn random_in_range(&mut self, least: usize, most: usize) -> usize {
        sample_range(self.rng, least, most)
    }

    fn random_node(&mut self) -> usize {
        self.rng.random_below(self.scenario.nodes)
    }

    /// A random share between two numbers of hundredths.
    pub(super) fn random_probability(&mut self, least: usize, most: usize) -> f64 {
        let hundredths = u32::try_from(self.random_in_range(least, most)).unwrap_or_default();
        f64::from(hundredths) / 100.0
    }

    /// A random time between two numbers of intervals, in tenths of an interval.
    pub(super) fn random_duration_in_intervals(&mut self, least: usize, most: usize) -> Duration {
        let tenths = u32::try_from(self.random_in_range(10 * least, 10 * most)).unwrap_or_default();
        self.scenario.interval * tenths / 10
    }

    /// A random moment of the chaos.
    pub(super) fn random_fault_time(&mut self) -> Duration {
        self.scenario.chaos * u32::try_from(self.rng.random_below(1_000)).unwrap_or_default() / 1_000
    }

    pub(super) fn add_step(&mut self, at: Duration, lasts: Option<Duration>, action: Action) {
        let may = self.scenario.shape == Topology::Full || !action.may_disconnect_topology();
        if may && (at < self.scenario.chaos || action.is_write()) {
            self.scenario.steps.push(Step { at, lasts, every: None, action });
        }
    }

    /// Lets `action` happen again and again from `at` on, for half of the time.
    pub(super) fn add_repeating_step(&mut self, at: Duration, lasts: Duration, action: Action) {
        if at < self.scenario.chaos {
            self.scenario.steps.push(Step { at, lasts: Some(lasts), every: Some(2 * lasts), action });
        }
    }

    fn add_at_random_time(&mut self, action: Action) {
        let at = self.random_fault_time();
        self.add_step(at, None, action);
    }

    pub(super) fn add_temporary_fault(&mut self, action: Action) {
        let at = self.random_fault_time();
        let lasts = self.random_duration_in_intervals(1, 40);
        self.add_step(at, Some(lasts), action);
    }

    fn add_writes(&mut self) {
        let count = self.random_in_range(5, 50);
        let are_large = self.chance_one_in(4);
        for _ in 0..count {
            let node = self.random_node();
            let key = format!("k{}", self.rng.random_below(6));
            let bytes = match self.rng.random_below(100) {
                0..5 if are_large => self.random_in_range(10_000, 60_000),
                0..30 if are_large => self.random_in_range(1_000, 4_000),
                _ => self.random_in_range(2, 120),
            };
            let action = match self.rng.random_below(10) {
                0..6 => Action::Set { node, key, value: None, bytes: Some(bytes) },
                6..8 => {
                    let keys = (0..3).map(|n| format!("m{n}")).collect();
                    Action::SetMany { node, keys, bytes: Some(bytes) }
                }
                _ => Action::Delete { node, key },
            };
            self.add_at_random_time(action);
        }
    }

    /// Nodes that share a host, from which something else takes most of the processors for a while. Nothing else goes wrong.
    fn add_overloads(&mut self) {
        (self.scenario.shape, self.scenario.nodes) =
            (Topology::Full, self.scenario.nodes.max(self.random_in_range(8, 64)));
        for _ in 0..self.random_in_range(1, 2) {
            let action = Action::Overload { left: self.random_probability(1, 50) };
            self.add_temporary_fault(action);
        }
    }

    /// Values that end by themselves, and tombstones that are collected. All of that is over long before the end of the
    /// calm.
    fn add_expiring_values(&mut self) {
        if self.chance_one_in(2) {
            self.scenario.grace = self.random_duration_in_intervals(1, 10);
        }
        for _ in 0..self.random_in_range(1, 20) {
            let node = self.random_node();
            let key = format!("k{}", self.rng.random_below(6));
            let ephemeral = self.chance_one_in(3);
            let ttl = Some(self.random_duration_in_intervals(0, 10).max(Duration::from_millis(1)))
                .filter(|_| !ephemeral || self.chance_one_in(2));
            self.add_at_random_time(Action::SetFor { node, key, ttl, ephemeral });
            if self.chance_one_in(2) {
                let node = self.random_node();
                let key = format!("k{}", self.rng.random_below(6));
                self.add_at_random_time(Action::Delete { node, key });
            }
        }
        let node = self.random_node();
        let key = "brief".to_owned();
        let at = self.random_fault_time();
        if node >= self.scenario.seeds {
            let after = self.random_duration_in_intervals(2, 10);
            self.add_step(at, None, Action::SetFor { node, key, ttl: None, ephemeral: true });
            self.add_step(at + after, None, Action::Leave { node });
        }
    }

    /// Nodes ask owners to change keys that the owners write, too. At times, all of them ask the same owner. All of
    /// that is over long before the end of the calm.
    fn add_change_requests(&mut self) {
        let one = self.random_node();
        let is_one = self.chance_one_in(2);
        for _ in 0..self.random_in_range(1, 15) {
            let node = self.random_node();
            let owner = if is_one { one } else { self.random_node() };
            // Owners grant requests only for keys that begin with `k`.
            let key = if self.chance_one_in(8) {
                "m0".to_owned()
            } else {
                format!("k{}", self.rng.random_below(6))
            };
            let action = Action::Request {
                node,
                owner,
                key,
                delete: self.chance_one_in(5),
                expected: choose(
                    self.rng,
                    &[
                        WritePrecondition::Any,
                        WritePrecondition::Any,
                        WritePrecondition::Seen,
                        WritePrecondition::Never,
                    ],
                ),
                ttl: Some(self.random_duration_in_intervals(0, 10).max(Duration::from_millis(1)))
                    .filter(|_| self.chance_one_in(5)),
                ephemeral: self.chance_one_in(8),
                wait: if self.chance_one_in(4) {
                    self.random_duration_in_intervals(0, 1)
                } else {
                    self.random_duration_in_intervals(2, 20)
                },
            };
            let at = self.random_fault_time();
            for _ in 0..choose(self.rng, &[1, 1, 3]) {
                self.add_step(at, None, action.clone());
            }
        }
    }

    /// Nodes publish on two topics, and others read. Some leave or crash right after a message, and some readers move.
    fn add_topic_traffic(&mut self) {
        // Messages have to be over before the end of the calm if their tombstones are collected soon.
        if self.scenario.grace < defaults::grace() || self.chance_one_in(2) {
            self.scenario.retention = self.random_duration_in_intervals(3, 8).max(Duration::from_millis(100));
        }
        for _ in 0..self.random_in_range(1, 4) {
            let node = self.random_node();
            let topic = self.random_topic();
            let at = self.random_duration_in_intervals(0, 20);
            let since = Some(self.random_duration_in_intervals(1, 10)).filter(|_| self.chance_one_in(4));
            self.add_step(at, None, Action::Subscribe { node, topic, since });
            if self.chance_one_in(3) {
                let to = self.random_node();
                let at = self.random_fault_time();
                self.add_step(at, None, Action::MoveSubscribers { node, to });
            }
        }
        for _ in 0..self.random_in_range(1, 3) {
            let node = self.random_node();
            let topic = self.random_topic();
            let at = self.random_fault_time() / 2;
            let publish = Action::Publish { node, topic, bytes: Some(self.random_in_range(1, 200)) };
            if self.chance_one_in(2) {
                let every = Some(self.random_duration_in_intervals(0, 3).max(self.scenario.interval / 5));
                self.scenario.steps.push(Step { at, lasts: None, every, action: publish.clone() });
            }
            for _ in 0..self.random_in_range(1, 10) {
                self.add_at_random_time(publish.clone());
            }
            let at = self.random_fault_time();
            self.add_step(at, None, publish);
            match self.rng.random_below(4) {
                0 if node >= self.scenario.seeds => self.add_step(at, None, Action::Leave { node }),
                0 | 1 => self.add_step(at, None, Action::Crash { node, stays: false }),
                _ => {}
            }
            if self.chance_one_in(2) {
                let after = self.random_duration_in_intervals(3, 15);
                let disk =
                    choose(self.rng, &[DiskAfterCrash::Kept, DiskAfterCrash::Kept, DiskAfterCrash::Lost]);
                self.add_step(at + after, None, Action::Restart { node, disk });
            }
        }
    }

    fn random_topic(&mut self) -> String {
        format!("t{}", self.rng.random_below(2))
    }

    /// Nodes go for good, or for long, and are forgotten: by themselves in the calm at the latest, or because another
    /// node removes them. Some that only seemed to be gone come back.
    fn add_forgotten_nodes(&mut self) {
        self.scenario.forget_after = self.random_duration_in_intervals(60, 90);
        if self.chance_one_in(4) {
            // The partition lasts so long that each side forgets the other one.
            self.extend_fault_phase();
            let action = self.random_partition();
            let at = self.random_duration_in_intervals(2, 10);
            let lasts = self.random_duration_in_intervals(80, 110);
            self.add_step(at, Some(lasts), action);
        }
        for _ in 0..self.random_in_range(1, 3) {
            let node = self.random_node();
            let by = self.random_node();
            let at = self.random_fault_time();
            let after = self.random_duration_in_intervals(3, 20);
            match self.rng.random_below(3) {
                0 => self.add_step(at, Some(after * 2), Action::Pause { node, lossy: true }),
                1 if node >= self.scenario.seeds => self.add_step(at, None, Action::Leave { node }),
                _ => {
                    let stays = node >= self.scenario.seeds;
                    self.add_step(at, None, Action::Crash { node, stays });
                }
            }
            self.add_step(at + after, None, Action::Remove { node, by });
            if self.chance_one_in(3) {
                let again = self.random_duration_in_intervals(1, 30);
                self.add_step(at + after + again, None, Action::Restart { node, disk: DiskAfterCrash::Kept });
            }
        }
    }

    /// Makes the chaos long enough for faults in what the protocol counts in sixty intervals.
    fn extend_fault_phase(&mut self) {
        self.scenario.chaos = self.scenario.interval * 120;
    }

    fn add_mild_packet_faults(&mut self) {
        self.extend_fault_phase();
        let share = self.random_probability(1, 10);
        let most = self.scenario.interval / 5;
        self.add_step(Duration::ZERO, None, Action::Loss { share });
        let twice = self.random_probability(0, 10);
        let held = self.random_probability(0, 10);
        self.add_step(Duration::ZERO, None, Action::Duplicates { share: twice });
        self.add_step(Duration::ZERO, None, Action::Hold { share: held, most });
    }

    fn add_one_way_link(&mut self) {
        self.extend_fault_phase();
        let one = self.random_node();
        let other = (one + self.random_in_range(1, self.scenario.nodes - 1)) % self.scenario.nodes;
        let action = Action::OneWay { from: vec![one], to: vec![other] };
        let at = self.random_duration_in_intervals(5, 10);
        self.add_step(at, None, action);
    }

    /// A few groups of faults, some of them more than once.
    fn add_mixed_faults(&mut self) {
        let mut groups: [FaultGenerator<'a>; 14] = [
            Self::add_packet_loss,
            Self::add_reordering_and_duplicates,
            Self::add_corruption,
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

        self.rng.shuffle(&mut groups);
        let count = self.random_in_range(1, 5);
        for group in groups.into_iter().take(count) {
            for _ in 0..self.random_in_range(1, 3) {
                group(self);
            }
        }
        if self.chance_one_in(4) {
            self.scenario.tail = self.scenario.interval / 10;
        }
    }

    fn add_packet_loss(&mut self) {
        let share = self.random_probability(5, 50);
        let bursts = Action::Bursts {
            begins: self.random_probability(1, 5),
            ends: self.random_probability(5, 30),
            loss: self.random_probability(50, 100),
        };
        let action = if self.chance_one_in(3) { bursts } else { Action::Loss { share } };
        self.add_temporary_fault(action);
    }

    fn add_reordering_and_duplicates(&mut self) {
        let share = self.random_probability(5, 30);
        let most = self.random_duration_in_intervals(0, 5);
        self.add_temporary_fault(Action::Hold { share, most });
        let share = self.random_probability(2, 15);
        self.add_temporary_fault(Action::Duplicates { share });
    }

    fn add_corruption(&mut self) {
        let share = self.random_probability(1, 5);
        self.add_temporary_fault(Action::Damage { share });
        if self.chance_one_in(2) {
            let bytes = self.random_in_range(300, 1_100);
            self.add_temporary_fault(Action::Largest { bytes });
        }
    }

    fn add_stream_faults(&mut self) {
        let fault = choose(
            self.rng,
            &[
                StreamFaultKind::Refused,
                StreamFaultKind::Stalled,
                StreamFaultKind::Slow,
                StreamFaultKind::Cut,
            ],
        );
        self.add_temporary_fault(Action::Streams { fault });
        // A value that no datagram carries.
        let node = self.random_node();
        let bytes = self.random_in_range(2_000, 30_000);
        self.add_at_random_time(Action::Set {
            node,
            key: "large".to_owned(),
            value: None,
            bytes: Some(bytes),
        });
    }

    fn add_partition(&mut self) {
        let action = self.random_partition();
        self.add_temporary_fault(action);
    }

    fn random_partition(&mut self) -> Action {
        let mut all: Vec<usize> = (0..self.scenario.nodes).collect();
        self.rng.shuffle(&mut all);
        let half = all.len().div_ceil(2);
        match self.rng.random_below(6) {
            // Two halves, a single node, or many sides.
            0 => Action::Split { sides: vec![all[..half].to_vec(), all[half..].to_vec()] },
            1 => Action::Split { sides: vec![vec![all[0]], all[1..].to_vec()] },
            2 => Action::Split { sides: all.chunks(2).map(<[usize]>::to_vec).collect() },
            // A bridge: one node that sees both halves.
            3 => Action::Split { sides: vec![all[1..half].to_vec(), all[half..].to_vec()] },
            4 => Action::OneWay { from: all[..half].to_vec(), to: all[half..].to_vec() },
            _ => Action::Ring { reach: self.scenario.nodes / 4 + 1 },
        }
    }

    fn add_flapping_partition(&mut self) {
        let action = self.random_partition();
        let mut at = self.random_fault_time();
        let span = self.random_duration_in_intervals(1, 8);
        for _ in 0..4 {
            self.add_step(at, Some(span), action.clone());
            at += 2 * span;
        }
    }

    fn add_crashes(&mut self) {
        let node = self.random_node();
        let at = self.random_fault_time();
        let stays = self.chance_one_in(3) && node >= self.scenario.seeds;
        self.add_step(at, None, Action::Crash { node, stays });
        if !stays && self.chance_one_in(2) {
            let disk = choose(self.rng, &[DiskAfterCrash::Kept, DiskAfterCrash::Kept, DiskAfterCrash::Lost]);
            let after = self.random_duration_in_intervals(0, 30);
            self.add_step(at + after, None, Action::Restart { node, disk });
        }
        if self.chance_one_in(6) {
            let disk = choose(self.rng, &[DiskAfterCrash::Kept, DiskAfterCrash::Lost]);
            let within = self.random_duration_in_intervals(1, 5);
            self.add_at_random_time(Action::MassRestart { disk, within });
        }
    }

    fn add_disk_faults(&mut self) {
        self.scenario.disk = true;
        let node = self.random_node();
        let at = self.random_fault_time();
        let after = self.random_duration_in_intervals(0, 10);
        if self.chance_one_in(4) {
            return self.add_temporary_fault(Action::BreakDisk { node });
        }
        let disk =
            choose(self.rng, &[DiskAfterCrash::Torn, DiskAfterCrash::Stale, DiskAfterCrash::Collected]);
        self.add_step(at, None, Action::Crash { node, stays: false });
        self.add_step(at + after, None, Action::Restart { node, disk });
    }

    fn add_pauses(&mut self) {
        let node = self.random_node();
        let lossy = self.chance_one_in(2);
        let at = self.random_fault_time();
        let lasts = self.random_duration_in_intervals(1, 60);
        self.add_step(at, Some(lasts), Action::Pause { node, lossy });
        if self.chance_one_in(2) {
            let node = self.random_node();
            let tenths = u32::try_from(self.random_in_range(1, 5)).unwrap_or(1);
            let work = self.scenario.interval * tenths / 20;
            self.add_temporary_fault(Action::Slow { node, work });
        }
    }

    fn add_clock_faults(&mut self) {
        const YEAR_SECS: i64 = 365 * 24 * 3_600;
        let node = self.random_node();
        let at = self.random_fault_time();
        // At most one clock is wrong by years. Two such nodes would believe each other.
        let is_wrong = |step: &Step| matches!(step.action, Action::Clock { by, .. } if by.abs() >= YEAR_SECS);
        let choices = [10, -10, 3_600, -3_600, -YEAR_SECS, YEAR_SECS, 10 * YEAR_SECS, -10 * YEAR_SECS];
        let few = if self.scenario.steps.iter().any(is_wrong) { 4 } else { choices.len() };
        let by = choose(self.rng, &choices[..few]);
        self.add_step(at, None, Action::Clock { node, by });
        if self.chance_one_in(2) {
            let disk = choose(self.rng, &[DiskAfterCrash::Kept, DiskAfterCrash::Lost]);
            let after = self.random_duration_in_intervals(1, 5);
            self.add_step(at, None, Action::Crash { node, stays: false });
            self.add_step(at + after, None, Action::Restart { node, disk });
        }
        if self.chance_one_in(2) {
            let drift = choose(self.rng, &[10_000, -10_000, 2_000, -2_000]);
            self.scenario.drift = vec![drift, -drift, 0, drift];
        }
    }

    fn add_churn(&mut self) {
        for _ in 0..self.random_in_range(1, 3) {
            self.add_at_random_time(Action::Join {});
            let node = self.random_node();
            if node >= self.scenario.seeds {
                self.add_at_random_time(Action::Leave { node });
            }
        }
    }

    fn add_name_conflict(&mut self) {
        // A seed gets no namesake, since that newcomer might have no other node to ask.
        let node = self.random_node();
        if node >= self.scenario.seeds {
            self.add_at_random_time(Action::Namesake { node });
        }
    }

    fn add_address_reuse(&mut self) {
        let one = self.random_node();
        let other = self.random_node();
        if self.chance_one_in(2) && one >= self.scenario.seeds {
            return self.add_at_random_time(Action::Stranger { node: one });
        }
        self.add_at_random_time(Action::Swap { one, other });
    }

    /// One node writes much for a while, and other nodes write a little.
    fn add_load_phase(&mut self) {
        self.scenario.load = self.scenario.interval * 30;
        let writer = self.random_node();
        let begin = self.scenario.chaos;
        // Less than exchanges carry, about as much, or more than that.
        let each_time = choose(self.rng, &[200, 500, 1_000]);
        for turn in 0..90_u32 {
            let at = begin + self.scenario.load * turn / 90;
            let key = format!("load{turn}");
            let bytes = self.random_in_range(each_time / 2, each_time);
            self.add_step(at, None, Action::Set { node: writer, key, value: None, bytes: Some(bytes) });
        }
        for turn in 0..4_u32 {
            let node = self.random_node();
            let at = begin + self.scenario.load * (turn + 1) / 12;
            self.add_step(
                at,
                None,
                Action::Set { node, key: "light".to_owned(), value: None, bytes: Some(20) },
            );
        }
    }
}

pub(super) fn sample_range(rng: &mut Rng, least: usize, most: usize) -> usize {
    least + rng.random_below(most.saturating_sub(least) + 1)
}

pub(super) fn choose<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.random_below(items.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_again() {
        for seed in 0..300 {
            let scenario = generate_scenario(seed);
            assert_eq!(Scenario::parse(&scenario.to_toml()), Ok(scenario));
        }
    }
}
