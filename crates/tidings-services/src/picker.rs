//! Chooses the instance that takes the next request.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use tidings_core::{Moment, Rng};

use crate::instance::{Instance, Load, usable_instances};

/// Chooses among the live instances of a service, for one caller.
///
/// By default, it takes into account how old the load figures are (Dahlin, "Interpreting Stale Load Information",
/// 2000). Since an old figure was reported, many requests have come, and most of them went to instances that had little
/// to do then. So with fresh figures, requests go to the least loaded instance. With old figures, they go to all
/// instances in turn. In between, the less loaded an instance is, the more requests it gets.
#[derive(Debug)]
pub struct Picker {
    strategy: BalancingStrategy,
    rng: Rng,
    /// The live instances, in the order in which they were given.
    backends: Vec<Backend>,
    /// How many callers choose among them, this one included.
    caller_count: f64,
    /// How many requests this caller makes in a second.
    request_rate: f64,
    last_request_at: Option<Moment>,
}

/// How a [`Picker`] chooses an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[non_exhaustive]
pub enum BalancingStrategy {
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
pub struct ParseStrategyError;

/// What a caller knows of an instance.
#[derive(Debug)]
struct Backend {
    instance: Arc<Instance>,
    weight: f64,
    /// The last load figure, and when it came.
    load: Option<Load>,
    load_received_at: Moment,
    /// How many requests of this caller are under way there, and how many were when the load figure came.
    in_flight: u32,
    in_flight_at_load_report: u32,
    /// How much of the next request the instance has earned.
    round_robin_credit: f64,
}

/// The estimate of requests since the last load figures is multiplied by this. If the estimate is too high, the load is
/// spread too evenly. If it is too low, requests pile up at few instances.
const REQUEST_ESTIMATE_FACTOR: f64 = 2.0;
/// The time over which the caller's rate is averaged, in seconds.
const RATE_WINDOW_SECONDS: f64 = 2.0;

impl Picker {
    /// A picker that knows no instance yet. Callers with different seeds do not all choose the same instance at the
    /// same time.
    #[must_use]
    pub fn new(by: BalancingStrategy, seed: u64) -> Self {
        Self {
            strategy: by,
            rng: Rng::new(seed),
            backends: Vec::new(),
            caller_count: 1.0,
            request_rate: 0.0,
            last_request_at: None,
        }
    }

    /// Sets the instances to choose among: the live ones of `instances`, or the doubtful ones if none is live. `callers` is how
    /// many callers choose among them, this one included. Requests that are under way at instances that stay still count.
    pub fn update(&mut self, instances: &[Instance], callers: usize, now: Moment) {
        self.update_from_iter(instances, callers, now);
    }

    /// The same for instances that are not next to each other.
    pub(crate) fn update_from_iter<'a>(
        &mut self,
        instances: impl IntoIterator<Item = &'a Instance>,
        callers: usize,
        now: Moment,
    ) {
        self.caller_count = f64::from(u32::try_from(callers.max(1)).unwrap_or(u32::MAX));
        let mut known = std::mem::take(&mut self.backends);
        for instance in usable_instances(instances) {
            let found = known.iter().position(|server| server.instance.has_same_identity(instance));
            let mut server =
                found.map_or_else(|| self.new_backend(instance, now), |place| known.swap_remove(place));
            if instance.load != server.load {
                server.load = instance.load;
                server.load_received_at = now;
                server.in_flight_at_load_report = server.in_flight;
            }
            if *server.instance != *instance {
                server.instance = Arc::new(instance.clone());
                server.weight = f64::from(instance.weight);
            }
            self.backends.push(server);
        }
    }

    fn new_backend(&mut self, instance: &Instance, now: Moment) -> Backend {
        #[allow(clippy::cast_precision_loss)] // A random part needs no more bits.
        let credit = -(self.rng.random_below(1_000) as f64) / 1_000.0;
        Backend {
            instance: Arc::new(instance.clone()),
            weight: f64::from(instance.weight),
            load: None,
            load_received_at: now,
            in_flight: 0,
            in_flight_at_load_report: 0,
            round_robin_credit: credit,
        }
    }

    /// The instance that takes the next request at `now`. `None` if no instance is live. Call [`release`](Self::release) when
    /// the request is over.
    pub fn pick(&mut self, now: Moment) -> Option<Arc<Instance>> {
        self.record_request(now);
        let place = match self.strategy {
            _ if self.backends.is_empty() => return None,
            BalancingStrategy::Adaptive => {
                let shares = self.adaptive_shares(now);
                self.pick_round_robin(&shares)
            }
            BalancingStrategy::RoundRobin => {
                let weights: f64 = self.backends.iter().map(|server| server.weight).sum();
                let shares: Vec<_> = self.backends.iter().map(|server| server.weight / weights).collect();
                self.pick_round_robin(&shares)
            }
            BalancingStrategy::TwoChoices => {
                let one = self.pick_random();
                let other = self.pick_random();
                let usual = self.mean_load();
                if self.backends[one].weighted_load(usual) <= self.backends[other].weighted_load(usual) {
                    one
                } else {
                    other
                }
            }
            BalancingStrategy::LeastLoad => self.pick_least_loaded(),
            BalancingStrategy::Random => self.pick_random(),
        };
        let server = &mut self.backends[place];
        server.in_flight += 1;
        Some(Arc::clone(&server.instance))
    }

    /// Ends a request that `instance` took.
    pub fn release(&mut self, instance: &Instance) {
        if let Some(server) =
            self.backends.iter_mut().find(|server| server.instance.has_same_identity(instance))
        {
            server.in_flight = server.in_flight.saturating_sub(1);
            server.in_flight_at_load_report = server.in_flight_at_load_report.min(server.in_flight);
        }
    }

    /// The instances to choose among.
    #[must_use]
    pub fn instances(&self) -> Vec<Arc<Instance>> {
        self.backends.iter().map(|server| Arc::clone(&server.instance)).collect()
    }

    /// Updates the rate of this caller for a request at `now`.
    fn record_request(&mut self, now: Moment) {
        let since = self.last_request_at.map_or(RATE_WINDOW_SECONDS, |last| now.since(last).as_secs_f64());
        self.request_rate =
            self.request_rate * libm::exp(-since / RATE_WINDOW_SECONDS) + 1.0 / RATE_WINDOW_SECONDS;
        self.last_request_at = Some(now);
    }

    /// Which part of the next requests each server should get. All requests since the last load figures are taken to
    /// have brought the least loaded servers to one level. Each server gets what it lacked to that level.
    fn adaptive_shares(&self, now: Moment) -> Vec<f64> {
        let ages: Vec<_> = self.backends.iter().filter_map(|server| server.load_age(now)).collect();
        let all = u32::try_from(ages.len()).unwrap_or(u32::MAX).max(1);
        let age = (ages.iter().sum::<Duration>() / all).as_secs_f64();
        let came = (REQUEST_ESTIMATE_FACTOR * self.request_rate * self.caller_count * age).max(1.0);
        let usual = self.mean_load();
        let mut levels: Vec<_> =
            self.backends.iter().map(|server| (server.weighted_load(usual), server.weight)).collect();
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
        self.backends
            .iter()
            .map(|server| (level - server.weighted_load(usual)).max(0.0) * server.weight / came)
            .collect()
    }

    /// The server that has earned the most, once each has got its share of one request.
    fn pick_round_robin(&mut self, shares: &[f64]) -> usize {
        for (server, share) in self.backends.iter_mut().zip(shares) {
            server.round_robin_credit += share;
        }
        let owed = |place: &usize| self.backends[*place].round_robin_credit;
        let with_share = (0..shares.len()).filter(|place| shares[*place] > 0.0);
        let place = with_share.max_by(|a, b| owed(a).total_cmp(&owed(b))).unwrap_or(0);
        self.backends[place].round_robin_credit -= 1.0;
        place
    }

    /// The mean load of the servers that report one, in proportion to their weights. A server without a load figure
    /// counts as this busy.
    fn mean_load(&self) -> f64 {
        let told = self.backends.iter().filter_map(|server| Some((server.load?.requests, server.weight)));
        let (requests, weights) = told.fold((0.0, 0.0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
        if weights > 0.0 { requests / weights } else { 0.0 }
    }

    fn pick_least_loaded(&mut self) -> usize {
        let usual = self.mean_load();
        let levels = self.backends.iter().map(|server| server.weighted_load(usual));
        let least = levels.fold(f64::INFINITY, f64::min);
        #[allow(clippy::float_cmp)] // `least` is one of these levels.
        let all: Vec<_> = (0..self.backends.len())
            .filter(|place| self.backends[*place].weighted_load(usual) == least)
            .collect();
        all[self.rng.random_below(all.len())]
    }

    /// A random server, by weight.
    fn pick_random(&mut self) -> usize {
        let weights: usize = self.backends.iter().map(|server| usize::from(server.instance.weight)).sum();
        let mut left = self.rng.random_below(weights.max(1));
        let hit = self.backends.iter().position(|server| {
            let weight = usize::from(server.instance.weight);
            let is_hit = left < weight;
            left = left.saturating_sub(weight);
            is_hit
        });
        hit.unwrap_or(0)
    }
}

impl Backend {
    /// How old the server's load figure can be at most. `None` if it has none.
    fn load_age(&self, now: Moment) -> Option<Duration> {
        let heard = now.since(self.load_received_at);
        self.load.map(|load| load.holds.map_or(heard, |holds| heard.min(holds)))
    }

    /// How busy the server is, in proportion to its weight. This is its load figure, or `usual` if it has none, and
    /// what this caller has sent there since.
    fn weighted_load(&self, usual: f64) -> f64 {
        let own = f64::from(self.in_flight - self.in_flight_at_load_report.min(self.in_flight));
        self.load.map_or(usual, |load| load.requests / self.weight) + own / self.weight
    }
}

impl BalancingStrategy {
    const NAMES: [(&'static str, Self); 5] = [
        ("adaptive", Self::Adaptive),
        ("two-choices", Self::TwoChoices),
        ("least-load", Self::LeastLoad),
        ("round-robin", Self::RoundRobin),
        ("random", Self::Random),
    ];
}

impl fmt::Display for BalancingStrategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = Self::NAMES.iter().find(|(_, by)| by == self).map_or("", |(name, _)| name);
        f.pad(name)
    }
}

impl FromStr for BalancingStrategy {
    type Err = ParseStrategyError;

    fn from_str(text: &str) -> Result<Self, ParseStrategyError> {
        let named = |(name, _): &&(&str, Self)| name.eq_ignore_ascii_case(text.trim());
        Self::NAMES.iter().find(named).map(|(_, by)| *by).ok_or(ParseStrategyError)
    }
}
