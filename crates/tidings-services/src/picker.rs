//! Chooses the instance that takes the next request.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use tidings_core::{Moment, Rng};

use crate::instance::{Instance, Load, usable};

/// Chooses among the live instances of a service, for one caller.
///
/// By default, it takes into account how old the load figures are (Dahlin, "Interpreting Stale Load Information",
/// 2000). Since an old figure was reported, many requests have come, and most of them went to instances that had little
/// to do then. So with fresh figures, requests go to the least loaded instance. With old figures, they go to all
/// instances in turn. In between, the less loaded an instance is, the more requests it gets.
#[derive(Debug)]
pub struct Picker {
    by: By,
    rng: Rng,
    /// The live instances, in the order in which they were given.
    servers: Vec<Server>,
    /// How many callers choose among them, this one included.
    callers: f64,
    /// How many requests this caller makes in a second.
    rate: f64,
    last: Option<Moment>,
}

/// How a [`Picker`] chooses an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[non_exhaustive]
pub enum By {
    /// By load, if the load figures are fresh enough. Otherwise in turn.
    #[default]
    Adaptive,
    /// The less loaded one of two random instances.
    TwoChoices,
    /// The least loaded instance. Callers that know the same load figures choose the same one, until their own requests
    /// have filled it.
    LeastLoad,
    /// All instances in turn, in proportion to their weights.
    RoundRobin,
    /// A random instance, in proportion to the weights.
    Random,
}

/// A text that names no way to choose.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("give adaptive, two-choices, least-load, round-robin or random")]
pub struct UnknownBy;

/// What a caller knows of an instance.
#[derive(Debug)]
struct Server {
    instance: Arc<Instance>,
    weight: f64,
    /// The last load figure, and when it came.
    load: Option<Load>,
    heard: Moment,
    /// How many requests of this caller are under way there, and how many were when the load figure came.
    under_way: u32,
    told: u32,
    /// How much of the next request the instance has earned.
    credit: f64,
}

/// The estimate of requests since the last load figures is multiplied by this. If the estimate is too high, the load is
/// spread too evenly. If it is too low, requests pile up at few instances.
const CAUTION: f64 = 2.0;
/// The time over which the caller's rate is averaged, in seconds.
const SPAN: f64 = 2.0;

impl Picker {
    /// A picker that knows no instance yet. Callers with different seeds do not all choose the same instance at the
    /// same time.
    #[must_use]
    pub fn new(by: By, seed: u64) -> Self {
        Self { by, rng: Rng::new(seed), servers: Vec::new(), callers: 1.0, rate: 0.0, last: None }
    }

    /// Sets the instances to choose among: the live ones of `instances`, or the doubtful ones if none is live. `callers` is how
    /// many callers choose among them, this one included. Requests that are under way at instances that stay still count.
    pub fn update(&mut self, instances: &[Instance], callers: usize, now: Moment) {
        self.update_from(instances, callers, now);
    }

    /// The same for instances that are not next to each other.
    pub(crate) fn update_from<'a>(
        &mut self,
        instances: impl IntoIterator<Item = &'a Instance>,
        callers: usize,
        now: Moment,
    ) {
        self.callers = f64::from(u32::try_from(callers.max(1)).unwrap_or(u32::MAX));
        let mut known = std::mem::take(&mut self.servers);
        for instance in usable(instances) {
            let found = known.iter().position(|server| server.instance.is_same(instance));
            let mut server =
                found.map_or_else(|| self.newcomer(instance, now), |place| known.swap_remove(place));
            if instance.load != server.load {
                server.load = instance.load;
                server.heard = now;
                server.told = server.under_way;
            }
            if *server.instance != *instance {
                server.instance = Arc::new(instance.clone());
                server.weight = f64::from(instance.weight);
            }
            self.servers.push(server);
        }
    }

    fn newcomer(&mut self, instance: &Instance, now: Moment) -> Server {
        #[allow(clippy::cast_precision_loss)] // A random part needs no more bits.
        let credit = -(self.rng.below(1_000) as f64) / 1_000.0;
        Server {
            instance: Arc::new(instance.clone()),
            weight: f64::from(instance.weight),
            load: None,
            heard: now,
            under_way: 0,
            told: 0,
            credit,
        }
    }

    /// The instance that takes the next request at `now`. `None` if no instance is live. Call [`done`](Self::done) when
    /// the request is over.
    pub fn pick(&mut self, now: Moment) -> Option<Arc<Instance>> {
        self.count(now);
        let place = match self.by {
            _ if self.servers.is_empty() => return None,
            By::Adaptive => {
                let shares = self.shares(now);
                self.in_turn(&shares)
            }
            By::RoundRobin => {
                let weights: f64 = self.servers.iter().map(|server| server.weight).sum();
                let shares: Vec<_> = self.servers.iter().map(|server| server.weight / weights).collect();
                self.in_turn(&shares)
            }
            By::TwoChoices => {
                let one = self.any();
                let other = self.any();
                let usual = self.usual();
                if self.servers[one].level(usual) <= self.servers[other].level(usual) { one } else { other }
            }
            By::LeastLoad => self.least(),
            By::Random => self.any(),
        };
        let server = &mut self.servers[place];
        server.under_way += 1;
        Some(Arc::clone(&server.instance))
    }

    /// Ends a request that `instance` took.
    pub fn done(&mut self, instance: &Instance) {
        if let Some(server) = self.servers.iter_mut().find(|server| server.instance.is_same(instance)) {
            server.under_way = server.under_way.saturating_sub(1);
            server.told = server.told.min(server.under_way);
        }
    }

    /// The instances to choose among.
    #[must_use]
    pub fn instances(&self) -> Vec<Arc<Instance>> {
        self.servers.iter().map(|server| Arc::clone(&server.instance)).collect()
    }

    /// Updates the rate of this caller for a request at `now`.
    fn count(&mut self, now: Moment) {
        let since = self.last.map_or(SPAN, |last| now.since(last).as_secs_f64());
        self.rate = self.rate * libm::exp(-since / SPAN) + 1.0 / SPAN;
        self.last = Some(now);
    }

    /// Which part of the next requests each server should get. All requests since the last load figures are taken to
    /// have brought the least loaded servers to one level. Each server gets what it lacked to that level.
    fn shares(&self, now: Moment) -> Vec<f64> {
        let ages: Vec<_> = self.servers.iter().filter_map(|server| server.age(now)).collect();
        let all = u32::try_from(ages.len()).unwrap_or(u32::MAX).max(1);
        let age = (ages.iter().sum::<Duration>() / all).as_secs_f64();
        let came = (CAUTION * self.rate * self.callers * age).max(1.0);
        let usual = self.usual();
        let mut levels: Vec<_> =
            self.servers.iter().map(|server| (server.level(usual), server.weight)).collect();
        levels.sort_unstable_by(|a, b| a.0.total_cmp(&b.0));
        let mut weights = 0.0;
        let mut loads = 0.0;
        let mut level = 0.0;
        for (own, weight) in levels {
            if weights > 0.0 && own >= level {
                break;
            }
            weights += weight;
            loads += own * weight;
            level = (came + loads) / weights;
        }
        self.servers
            .iter()
            .map(|server| (level - server.level(usual)).max(0.0) * server.weight / came)
            .collect()
    }

    /// The server that has earned the most, once each has got its share of one request.
    fn in_turn(&mut self, shares: &[f64]) -> usize {
        for (server, share) in self.servers.iter_mut().zip(shares) {
            server.credit += share;
        }
        let owed = |place: &usize| self.servers[*place].credit;
        let with_share = (0..shares.len()).filter(|place| shares[*place] > 0.0);
        let place = with_share.max_by(|a, b| owed(a).total_cmp(&owed(b))).unwrap_or(0);
        self.servers[place].credit -= 1.0;
        place
    }

    /// The mean load of the servers that report one, in proportion to their weights. A server without a load figure
    /// counts as this busy.
    fn usual(&self) -> f64 {
        let told = self.servers.iter().filter_map(|server| Some((server.load?.requests, server.weight)));
        let (requests, weights) = told.fold((0.0, 0.0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
        if weights > 0.0 { requests / weights } else { 0.0 }
    }

    fn least(&mut self) -> usize {
        let usual = self.usual();
        let levels = self.servers.iter().map(|server| server.level(usual));
        let least = levels.fold(f64::INFINITY, f64::min);
        #[allow(clippy::float_cmp)] // `least` is one of these levels.
        let all: Vec<_> =
            (0..self.servers.len()).filter(|place| self.servers[*place].level(usual) == least).collect();
        all[self.rng.below(all.len())]
    }

    /// A random server, by weight.
    fn any(&mut self) -> usize {
        let weights: usize = self.servers.iter().map(|server| usize::from(server.instance.weight)).sum();
        let mut left = self.rng.below(weights.max(1));
        let hit = self.servers.iter().position(|server| {
            let weight = usize::from(server.instance.weight);
            let is_hit = left < weight;
            left = left.saturating_sub(weight);
            is_hit
        });
        hit.unwrap_or(0)
    }
}

impl Server {
    /// How old the server's load figure can be at most. `None` if it has none.
    fn age(&self, now: Moment) -> Option<Duration> {
        let heard = now.since(self.heard);
        self.load.map(|load| load.holds.map_or(heard, |holds| heard.min(holds)))
    }

    /// How busy the server is, in proportion to its weight. This is its load figure, or `usual` if it has none, and
    /// what this caller has sent there since.
    fn level(&self, usual: f64) -> f64 {
        let own = f64::from(self.under_way - self.told.min(self.under_way));
        self.load.map_or(usual, |load| load.requests / self.weight) + own / self.weight
    }
}

impl By {
    const ALL: [(&'static str, Self); 5] = [
        ("adaptive", Self::Adaptive),
        ("two-choices", Self::TwoChoices),
        ("least-load", Self::LeastLoad),
        ("round-robin", Self::RoundRobin),
        ("random", Self::Random),
    ];
}

impl fmt::Display for By {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = Self::ALL.iter().find(|(_, by)| by == self).map_or("", |(name, _)| name);
        f.pad(name)
    }
}

impl FromStr for By {
    type Err = UnknownBy;

    fn from_str(text: &str) -> Result<Self, UnknownBy> {
        let named = |(name, _): &&(&str, Self)| name.eq_ignore_ascii_case(text.trim());
        Self::ALL.iter().find(named).map(|(_, by)| *by).ok_or(UnknownBy)
    }
}
