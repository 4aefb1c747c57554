//! Draws a scenario from a seed.

use std::time::Duration;

use tidings_core::{Mode, Rng, RumorSpread, Stop};

use super::weather::Weather;
use tidings_world::Disk;
use tidings_world::scenario::{Action, Expected, Scenario, Shape, Step, Streams, defaults};

/// The scenario of `seed`.
#[must_use]
pub fn draw(seed: u64) -> Scenario {
    let mut rng = Rng::new(seed);
    let mut scenario = cluster(&mut rng, seed);
    let weather = Weather::of(seed);
    let mut of_weather = Rng::new(!seed.rotate_left(7));
    weather.settle(&mut of_weather, &mut scenario);
    let mut draw = Draw { rng: &mut rng, scenario: &mut scenario };
    draw.writes();
    if seed % 16 == 15 {
        draw.overloads();
        scenario.steps.sort_by_key(|step| step.at);
        return scenario;
    }
    match draw.rng.below(100) {
        0..8 => {}
        8..20 => draw.some_losses(),
        20..28 => draw.one_way(),
        _ => draw.chaos(),
    }
    if draw.one_in(3) {
        draw.load();
    }
    let mut draw = Draw { rng: &mut rng, scenario: &mut scenario };
    if draw.one_in(3) {
        draw.ends();
    }
    if draw.one_in(3) {
        draw.asks();
    }
    if draw.one_in(3) {
        draw.forgetting();
    }
    weather.come(&mut Draw { rng: &mut of_weather, scenario: &mut scenario });
    // Topics have random numbers of their own, so all else of a seed is the same as without them.
    let mut of_topics = Rng::new(!seed.rotate_left(23));
    if of_topics.chance(1, 3) {
        Draw { rng: &mut of_topics, scenario: &mut scenario }.topics();
    }
    spare_what_cannot_be_told_apart(&mut scenario);
    scenario.steps.sort_by_key(|step| step.at);
    scenario
}

/// An old copy of a disk and a clock that went back can give the same generation twice, and no node can tell the two
/// lives apart. So no scenario has both.
fn spare_what_cannot_be_told_apart(scenario: &mut Scenario) {
    let goes_back = |step: &Step| matches!(step.action, Action::Clock { by, .. } if by < 0);
    if scenario.steps.iter().any(goes_back) {
        for step in &mut scenario.steps {
            if let Action::Restart { disk: disk @ (Disk::Stale | Disk::Torn), .. } = &mut step.action {
                *disk = Disk::Kept;
            }
        }
    }
}

fn cluster(rng: &mut Rng, seed: u64) -> Scenario {
    let (least, most) = match rng.below(100) {
        0..60 => (2, 8),
        60..87 => (9, 16),
        87..98 => (17, 32),
        _ => (33, 64),
    };
    let nodes = between(rng, least, most);
    let interval = pick(rng, &[1_000, 1_000, 1_000, 1_000, 200, 3_000]);
    let interval = Duration::from_millis(interval);
    let shape = pick(rng, &[Shape::Full; 5]);
    let shape = if nodes <= 16 && rng.chance(1, 6) {
        pick(rng, &[Shape::Ring, Shape::Line, Shape::Star])
    } else {
        shape
    };
    let latest = pick(rng, &[interval / 100, interval / 20, interval / 5]);
    let mode =
        pick(rng, &[Mode::PushPull, Mode::PushPull, Mode::PushPull, Mode::PushPull, Mode::Push, Mode::Pull]);
    let chaos = interval * u32::try_from(between(rng, 30, 90)).unwrap_or(30);
    Scenario {
        name: format!("seed {seed}"),
        seed,
        nodes,
        seeds: between(rng, 1, nodes.min(3)),
        shape,
        mode,
        mongering: mongering(rng),
        interval,
        fanout: pick(rng, &[1, 1, 1, 2, 3]),
        datagram: pick(rng, &[1_200, 1_200, 1_200, 512, 1_400]),
        max_bytes: pick(rng, &[64 << 10, 256 << 10]),
        max_nodes: defaults::max_nodes(),
        grace: defaults::grace(),
        forget_after: defaults::forget_after(),
        retention: defaults::retention(),
        disk: rng.chance(1, 2),
        drift: Vec::new(),
        latency: (Duration::from_millis(1), latest.max(Duration::from_millis(2))),
        tail: Duration::ZERO,
        chaos,
        load: Duration::ZERO,
        steps: Vec::new(),
    }
}

fn mongering(rng: &mut Rng) -> RumorSpread {
    let stop = pick(rng, &[Stop::Counter(1), Stop::Counter(3), Stop::Coin(2)]);
    let random = RumorSpread::Random { partners: between(rng, 1, 3), feedback: rng.chance(1, 2), stop };
    let ring = RumorSpread::Ring { eager: 0 };
    pick(
        rng,
        &[ring, ring, ring, ring, RumorSpread::Ring { eager: 2 }, RumorSpread::Off, RumorSpread::Off, random],
    )
}

/// A scenario that is being drawn.
pub(super) struct Draw<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) scenario: &'a mut Scenario,
}

/// A function that adds faults of one kind.
type Group<'a> = fn(&mut Draw<'a>);

impl<'a> Draw<'a> {
    pub(super) fn one_in(&mut self, many: usize) -> bool {
        self.rng.chance(1, many)
    }

    pub(super) fn number(&mut self, least: usize, most: usize) -> usize {
        between(self.rng, least, most)
    }

    fn node(&mut self) -> usize {
        self.rng.below(self.scenario.nodes)
    }

    /// A random share between two numbers of hundredths.
    pub(super) fn share(&mut self, least: usize, most: usize) -> f64 {
        let hundredths = u32::try_from(self.number(least, most)).unwrap_or_default();
        f64::from(hundredths) / 100.0
    }

    /// A random time between two numbers of intervals, in tenths of an interval.
    pub(super) fn intervals(&mut self, least: usize, most: usize) -> Duration {
        let tenths = u32::try_from(self.number(10 * least, 10 * most)).unwrap_or_default();
        self.scenario.interval * tenths / 10
    }

    /// A random moment of the chaos.
    pub(super) fn moment(&mut self) -> Duration {
        self.scenario.chaos * u32::try_from(self.rng.below(1_000)).unwrap_or_default() / 1_000
    }

    pub(super) fn at(&mut self, at: Duration, lasts: Option<Duration>, action: Action) {
        let may = self.scenario.shape == Shape::Full || !action.may_sever();
        if may && (at < self.scenario.chaos || action.is_write()) {
            self.scenario.steps.push(Step { at, lasts, every: None, action });
        }
    }

    /// Lets `action` happen again and again from `at` on, for half of the time.
    pub(super) fn again_and_again(&mut self, at: Duration, lasts: Duration, action: Action) {
        if at < self.scenario.chaos {
            self.scenario.steps.push(Step { at, lasts: Some(lasts), every: Some(2 * lasts), action });
        }
    }

    fn sometime(&mut self, action: Action) {
        let at = self.moment();
        self.at(at, None, action);
    }

    pub(super) fn for_a_while(&mut self, action: Action) {
        let at = self.moment();
        let lasts = self.intervals(1, 40);
        self.at(at, Some(lasts), action);
    }

    fn writes(&mut self) {
        let count = self.number(5, 50);
        let are_large = self.one_in(4);
        for _ in 0..count {
            let node = self.node();
            let key = format!("k{}", self.rng.below(6));
            let bytes = match self.rng.below(100) {
                0..5 if are_large => self.number(10_000, 60_000),
                0..30 if are_large => self.number(1_000, 4_000),
                _ => self.number(2, 120),
            };
            let action = match self.rng.below(10) {
                0..6 => Action::Set { node, key, value: None, bytes: Some(bytes) },
                6..8 => {
                    let keys = (0..3).map(|n| format!("m{n}")).collect();
                    Action::SetMany { node, keys, bytes: Some(bytes) }
                }
                _ => Action::Delete { node, key },
            };
            self.sometime(action);
        }
    }

    /// Nodes that share a host, from which something else takes most of the processors for a while. Nothing else goes wrong.
    fn overloads(&mut self) {
        (self.scenario.shape, self.scenario.nodes) =
            (Shape::Full, self.scenario.nodes.max(self.number(8, 64)));
        for _ in 0..self.number(1, 2) {
            let action = Action::Overload { left: self.share(1, 50) };
            self.for_a_while(action);
        }
    }

    /// Values that end by themselves, and tombstones that are collected. All of that is over long before the end of the
    /// calm.
    fn ends(&mut self) {
        if self.one_in(2) {
            self.scenario.grace = self.intervals(1, 10);
        }
        for _ in 0..self.number(1, 20) {
            let node = self.node();
            let key = format!("k{}", self.rng.below(6));
            let ephemeral = self.one_in(3);
            let ttl = Some(self.intervals(0, 10).max(Duration::from_millis(1)))
                .filter(|_| !ephemeral || self.one_in(2));
            self.sometime(Action::SetFor { node, key, ttl, ephemeral });
            if self.one_in(2) {
                let node = self.node();
                let key = format!("k{}", self.rng.below(6));
                self.sometime(Action::Delete { node, key });
            }
        }
        let node = self.node();
        let key = "brief".to_owned();
        let at = self.moment();
        if node >= self.scenario.seeds {
            let after = self.intervals(2, 10);
            self.at(at, None, Action::SetFor { node, key, ttl: None, ephemeral: true });
            self.at(at + after, None, Action::Leave { node });
        }
    }

    /// Nodes ask owners to change keys that the owners write, too. At times, all of them ask the same owner. All of
    /// that is over long before the end of the calm.
    fn asks(&mut self) {
        let one = self.node();
        let is_one = self.one_in(2);
        for _ in 0..self.number(1, 15) {
            let node = self.node();
            let owner = if is_one { one } else { self.node() };
            // Owners grant requests only for keys that begin with `k`.
            let key = if self.one_in(8) { "m0".to_owned() } else { format!("k{}", self.rng.below(6)) };
            let action = Action::Request {
                node,
                owner,
                key,
                delete: self.one_in(5),
                expected: pick(self.rng, &[Expected::Any, Expected::Any, Expected::Seen, Expected::Never]),
                ttl: Some(self.intervals(0, 10).max(Duration::from_millis(1))).filter(|_| self.one_in(5)),
                ephemeral: self.one_in(8),
                wait: if self.one_in(4) { self.intervals(0, 1) } else { self.intervals(2, 20) },
            };
            let at = self.moment();
            for _ in 0..pick(self.rng, &[1, 1, 3]) {
                self.at(at, None, action.clone());
            }
        }
    }

    /// Nodes publish on two topics, and others read. Some leave or crash right after a message, and some readers move.
    fn topics(&mut self) {
        // Messages have to be over before the end of the calm if their tombstones are collected soon.
        if self.scenario.grace < defaults::grace() || self.one_in(2) {
            self.scenario.retention = self.intervals(3, 8).max(Duration::from_millis(100));
        }
        for _ in 0..self.number(1, 4) {
            let node = self.node();
            let topic = self.topic();
            let at = self.intervals(0, 20);
            let since = Some(self.intervals(1, 10)).filter(|_| self.one_in(4));
            self.at(at, None, Action::Subscribe { node, topic, since });
            if self.one_in(3) {
                let to = self.node();
                let at = self.moment();
                self.at(at, None, Action::MoveSubscribers { node, to });
            }
        }
        for _ in 0..self.number(1, 3) {
            let node = self.node();
            let topic = self.topic();
            let at = self.moment() / 2;
            let publish = Action::Publish { node, topic, bytes: Some(self.number(1, 200)) };
            if self.one_in(2) {
                let every = Some(self.intervals(0, 3).max(self.scenario.interval / 5));
                self.scenario.steps.push(Step { at, lasts: None, every, action: publish.clone() });
            }
            for _ in 0..self.number(1, 10) {
                self.sometime(publish.clone());
            }
            let at = self.moment();
            self.at(at, None, publish);
            match self.rng.below(4) {
                0 if node >= self.scenario.seeds => self.at(at, None, Action::Leave { node }),
                0 | 1 => self.at(at, None, Action::Crash { node, stays: false }),
                _ => {}
            }
            if self.one_in(2) {
                let after = self.intervals(3, 15);
                let disk = pick(self.rng, &[Disk::Kept, Disk::Kept, Disk::Lost]);
                self.at(at + after, None, Action::Restart { node, disk });
            }
        }
    }

    fn topic(&mut self) -> String {
        format!("t{}", self.rng.below(2))
    }

    /// Nodes go for good, or for long, and are forgotten: by themselves in the calm at the latest, or because another
    /// node removes them. Some that only seemed to be gone come back.
    fn forgetting(&mut self) {
        self.scenario.forget_after = self.intervals(60, 90);
        if self.one_in(4) {
            // The partition lasts so long that each side forgets the other one.
            self.last_long();
            let action = self.some_partition();
            let at = self.intervals(2, 10);
            let lasts = self.intervals(80, 110);
            self.at(at, Some(lasts), action);
        }
        for _ in 0..self.number(1, 3) {
            let node = self.node();
            let by = self.node();
            let at = self.moment();
            let after = self.intervals(3, 20);
            match self.rng.below(3) {
                0 => self.at(at, Some(after * 2), Action::Pause { node, lossy: true }),
                1 if node >= self.scenario.seeds => self.at(at, None, Action::Leave { node }),
                _ => {
                    let stays = node >= self.scenario.seeds;
                    self.at(at, None, Action::Crash { node, stays });
                }
            }
            self.at(at + after, None, Action::Remove { node, by });
            if self.one_in(3) {
                let again = self.intervals(1, 30);
                self.at(at + after + again, None, Action::Restart { node, disk: Disk::Kept });
            }
        }
    }

    /// Makes the chaos long enough for faults in what the protocol counts in sixty intervals.
    fn last_long(&mut self) {
        self.scenario.chaos = self.scenario.interval * 120;
    }

    fn some_losses(&mut self) {
        self.last_long();
        let share = self.share(1, 10);
        let most = self.scenario.interval / 5;
        self.at(Duration::ZERO, None, Action::Loss { share });
        let twice = self.share(0, 10);
        let held = self.share(0, 10);
        self.at(Duration::ZERO, None, Action::Duplicates { share: twice });
        self.at(Duration::ZERO, None, Action::Hold { share: held, most });
    }

    fn one_way(&mut self) {
        self.last_long();
        let one = self.node();
        let other = (one + self.number(1, self.scenario.nodes - 1)) % self.scenario.nodes;
        let action = Action::OneWay { from: vec![one], to: vec![other] };
        let at = self.intervals(5, 10);
        self.at(at, None, action);
    }

    /// A few groups of faults, some of them more than once.
    fn chaos(&mut self) {
        let mut groups: [Group<'a>; 14] = [
            Self::losses,
            Self::disorder,
            Self::damage,
            Self::streams,
            Self::partition,
            Self::flapping,
            Self::crashes,
            Self::crashes,
            Self::disks,
            Self::pauses,
            Self::clocks,
            Self::churn,
            Self::names,
            Self::addresses,
        ];

        self.rng.shuffle(&mut groups);
        let count = self.number(1, 5);
        for group in groups.into_iter().take(count) {
            for _ in 0..self.number(1, 3) {
                group(self);
            }
        }
        if self.one_in(4) {
            self.scenario.tail = self.scenario.interval / 10;
        }
    }

    fn losses(&mut self) {
        let share = self.share(5, 50);
        let bursts =
            Action::Bursts { begins: self.share(1, 5), ends: self.share(5, 30), loss: self.share(50, 100) };
        let action = if self.one_in(3) { bursts } else { Action::Loss { share } };
        self.for_a_while(action);
    }

    fn disorder(&mut self) {
        let share = self.share(5, 30);
        let most = self.intervals(0, 5);
        self.for_a_while(Action::Hold { share, most });
        let share = self.share(2, 15);
        self.for_a_while(Action::Duplicates { share });
    }

    fn damage(&mut self) {
        let share = self.share(1, 5);
        self.for_a_while(Action::Damage { share });
        if self.one_in(2) {
            let bytes = self.number(300, 1_100);
            self.for_a_while(Action::Largest { bytes });
        }
    }

    fn streams(&mut self) {
        let fault = pick(self.rng, &[Streams::Refused, Streams::Stalled, Streams::Slow, Streams::Cut]);
        self.for_a_while(Action::Streams { fault });
        // A value that no datagram carries.
        let node = self.node();
        let bytes = self.number(2_000, 30_000);
        self.sometime(Action::Set { node, key: "large".to_owned(), value: None, bytes: Some(bytes) });
    }

    fn partition(&mut self) {
        let action = self.some_partition();
        self.for_a_while(action);
    }

    fn some_partition(&mut self) -> Action {
        let mut all: Vec<usize> = (0..self.scenario.nodes).collect();
        self.rng.shuffle(&mut all);
        let half = all.len().div_ceil(2);
        match self.rng.below(6) {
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

    fn flapping(&mut self) {
        let action = self.some_partition();
        let mut at = self.moment();
        let span = self.intervals(1, 8);
        for _ in 0..4 {
            self.at(at, Some(span), action.clone());
            at += 2 * span;
        }
    }

    fn crashes(&mut self) {
        let node = self.node();
        let at = self.moment();
        let stays = self.one_in(3) && node >= self.scenario.seeds;
        self.at(at, None, Action::Crash { node, stays });
        if !stays && self.one_in(2) {
            let disk = pick(self.rng, &[Disk::Kept, Disk::Kept, Disk::Lost]);
            let after = self.intervals(0, 30);
            self.at(at + after, None, Action::Restart { node, disk });
        }
        if self.one_in(6) {
            let disk = pick(self.rng, &[Disk::Kept, Disk::Lost]);
            let within = self.intervals(1, 5);
            self.sometime(Action::MassRestart { disk, within });
        }
    }

    fn disks(&mut self) {
        self.scenario.disk = true;
        let node = self.node();
        let at = self.moment();
        let after = self.intervals(0, 10);
        if self.one_in(4) {
            return self.for_a_while(Action::BreakDisk { node });
        }
        let disk = pick(self.rng, &[Disk::Torn, Disk::Stale, Disk::Collected]);
        self.at(at, None, Action::Crash { node, stays: false });
        self.at(at + after, None, Action::Restart { node, disk });
    }

    fn pauses(&mut self) {
        let node = self.node();
        let lossy = self.one_in(2);
        let at = self.moment();
        let lasts = self.intervals(1, 60);
        self.at(at, Some(lasts), Action::Pause { node, lossy });
        if self.one_in(2) {
            let node = self.node();
            let tenths = u32::try_from(self.number(1, 5)).unwrap_or(1);
            let work = self.scenario.interval * tenths / 20;
            self.for_a_while(Action::Slow { node, work });
        }
    }

    fn clocks(&mut self) {
        const YEAR: i64 = 365 * 24 * 3_600;
        let node = self.node();
        let at = self.moment();
        // At most one clock is wrong by years. Two such nodes would believe each other.
        let is_wrong = |step: &Step| matches!(step.action, Action::Clock { by, .. } if by.abs() >= YEAR);
        let choices = [10, -10, 3_600, -3_600, -YEAR, YEAR, 10 * YEAR, -10 * YEAR];
        let few = if self.scenario.steps.iter().any(is_wrong) { 4 } else { choices.len() };
        let by = pick(self.rng, &choices[..few]);
        self.at(at, None, Action::Clock { node, by });
        if self.one_in(2) {
            let disk = pick(self.rng, &[Disk::Kept, Disk::Lost]);
            let after = self.intervals(1, 5);
            self.at(at, None, Action::Crash { node, stays: false });
            self.at(at + after, None, Action::Restart { node, disk });
        }
        if self.one_in(2) {
            let drift = pick(self.rng, &[10_000, -10_000, 2_000, -2_000]);
            self.scenario.drift = vec![drift, -drift, 0, drift];
        }
    }

    fn churn(&mut self) {
        for _ in 0..self.number(1, 3) {
            self.sometime(Action::Join {});
            let node = self.node();
            if node >= self.scenario.seeds {
                self.sometime(Action::Leave { node });
            }
        }
    }

    fn names(&mut self) {
        // A seed gets no namesake, since that newcomer might have no other node to ask.
        let node = self.node();
        if node >= self.scenario.seeds {
            self.sometime(Action::Namesake { node });
        }
    }

    fn addresses(&mut self) {
        let one = self.node();
        let other = self.node();
        if self.one_in(2) && one >= self.scenario.seeds {
            return self.sometime(Action::Stranger { node: one });
        }
        self.sometime(Action::Swap { one, other });
    }

    /// One node writes much for a while, and other nodes write a little.
    fn load(&mut self) {
        self.scenario.load = self.scenario.interval * 30;
        let writer = self.node();
        let begin = self.scenario.chaos;
        // Less than exchanges carry, about as much, or more than that.
        let each_time = pick(self.rng, &[200, 500, 1_000]);
        for turn in 0..90_u32 {
            let at = begin + self.scenario.load * turn / 90;
            let key = format!("load{turn}");
            let bytes = self.number(each_time / 2, each_time);
            self.at(at, None, Action::Set { node: writer, key, value: None, bytes: Some(bytes) });
        }
        for turn in 0..4_u32 {
            let node = self.node();
            let at = begin + self.scenario.load * (turn + 1) / 12;
            self.at(at, None, Action::Set { node, key: "light".to_owned(), value: None, bytes: Some(20) });
        }
    }
}

pub(super) fn between(rng: &mut Rng, least: usize, most: usize) -> usize {
    least + rng.below(most.saturating_sub(least) + 1)
}

pub(super) fn pick<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.below(items.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_again() {
        for seed in 0..300 {
            let scenario = draw(seed);
            assert_eq!(Scenario::parse(&scenario.to_toml()), Ok(scenario));
        }
    }
}
