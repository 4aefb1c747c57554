//! Client-side load balancing among the instances of a service.
//!
//! The default strategy follows Dahlin, "Interpreting Stale Load Information" (2000), because gossiped load
//! reports are always somewhat out of date. The power of two choices, least load, weighted round robin and
//! weighted random are also available.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use tidings_core::{Moment, Rng};

use crate::service_instance::{Instance, Load, live_or_else_doubtful_instances};

/// A client-side load balancer, which chooses among the live instances of a service for one caller.
///
/// Call [`update`](Self::update) whenever the instances change, [`pick`](Self::pick) for each request, and
/// [`release`](Self::release) when the request has finished.
///
/// The default strategy accounts for the age of the load reports (Dahlin, "Interpreting Stale Load
/// Information", 2000), because an instance that was idle some time ago has probably received many requests
/// since. With fresh reports, requests go to the least loaded instance. With old reports, they go to all
/// instances in turn. In between, less loaded instances get more requests.
#[derive(Debug)]
pub struct Picker {
    strategy: BalancingStrategy,
    rng: Rng,
    /// The usable instances, in the order in which they were passed to `update`.
    backends: Vec<Backend>,
    /// The number of clients that send requests to the service's instances, including the client that owns
    /// this load balancer.
    client_count: f64,
    /// A moving average of the requests per second that are sent through this load balancer.
    request_rate: f64,
    last_request_at: Option<Moment>,
}

/// The algorithm by which a [`Picker`] chooses an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[non_exhaustive]
pub enum BalancingStrategy {
    /// Prefers less loaded instances while the load reports are fresh, and approaches round robin as they
    /// age.
    #[default]
    Adaptive,
    /// Chooses the less loaded of two random instances (the power of two choices).
    TwoChoices,
    /// Chooses the instance with the least load per unit of weight, and breaks ties in proportion to the
    /// weights. Callers with the same load reports all choose the same instance, until their own requests
    /// have raised its load.
    LeastLoad,
    /// Chooses the instances in turn, in proportion to their weights.
    RoundRobin,
    /// Chooses a random instance, with a probability proportional to its weight.
    Random,
}

/// The error for a string that is not the name of a [`BalancingStrategy`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected adaptive, two-choices, least-load, round-robin or random")]
pub struct ParseStrategyError;

/// The load balancer's state for one instance.
#[derive(Debug)]
struct Backend {
    instance: Arc<Instance>,
    weight: f64,
    /// The instance's most recent load report, if it has one.
    load: Option<Load>,
    load_received_at: Moment,
    /// The number of requests that this load balancer has assigned to the instance and that have not
    /// finished.
    in_flight: u32,
    /// The value of `in_flight` when the load report arrived. The report is assumed to include those
    /// requests.
    in_flight_at_load_report: u32,
    /// The credit for smooth weighted round robin. The backend with the most credit gets the next request.
    round_robin_credit: f64,
}

/// The safety factor by which the picker multiplies its estimate of how many requests were sent since the
/// last load reports. An overestimate only spreads the load too evenly, whereas an underestimate piles
/// requests onto a few instances.
const REQUEST_ESTIMATE_SAFETY_FACTOR: f64 = 2.0;
/// The time constant of the moving average of the caller's request rate, in seconds.
const RATE_WINDOW_SECONDS: f64 = 2.0;

impl Picker {
    /// Creates a picker without instances. Give each caller a different `seed`, so that callers do not all
    /// choose the same instance at the same time.
    #[must_use]
    pub fn new(strategy: BalancingStrategy, seed: u64) -> Self {
        Self {
            strategy,
            rng: Rng::new(seed),
            backends: Vec::new(),
            client_count: 1.0,
            request_rate: 0.0,
            last_request_at: None,
        }
    }

    /// Sets the instances to choose from: the live `instances`. If none is live, the picker uses the doubtful
    /// ones, which were last known to be healthy but cannot be confirmed.
    ///
    /// `client_count` is the number of callers that balance over these instances, including this one. An
    /// instance that the picker already had keeps its count of requests in flight.
    pub fn update(&mut self, instances: &[Instance], client_count: usize, now: Moment) {
        self.update_from_iter(instances, client_count, now);
    }

    /// Does the same as [`update`](Self::update), for instances that are not in one slice.
    pub(crate) fn update_from_iter<'a>(
        &mut self,
        instances: impl IntoIterator<Item = &'a Instance>,
        client_count: usize,
        now: Moment,
    ) {
        self.client_count = f64::from(u32::try_from(client_count.max(1)).unwrap_or(u32::MAX));
        let mut previous_backends = std::mem::take(&mut self.backends);
        for instance in live_or_else_doubtful_instances(instances) {
            let previous_index =
                previous_backends.iter().position(|backend| backend.instance.has_same_identity(instance));
            let mut backend = match previous_index {
                Some(index) => previous_backends.swap_remove(index),
                None => self.new_backend(instance, now),
            };
            if instance.load != backend.load {
                backend.load = instance.load;
                backend.load_received_at = now;
                backend.in_flight_at_load_report = backend.in_flight;
            }
            if *backend.instance != *instance {
                backend.instance = Arc::new(instance.clone());
                backend.weight = f64::from(instance.weight);
            }
            self.backends.push(backend);
        }
    }

    fn new_backend(&mut self, instance: &Instance, now: Moment) -> Backend {
        #[allow(clippy::cast_precision_loss)] // The number is below 1,000, so the cast is exact.
        let initial_credit = -(self.rng.random_below(1_000) as f64) / 1_000.0;
        Backend {
            instance: Arc::new(instance.clone()),
            weight: f64::from(instance.weight),
            load: None,
            load_received_at: now,
            in_flight: 0,
            in_flight_at_load_report: 0,
            round_robin_credit: initial_credit,
        }
    }

    /// Chooses the instance for a request that starts at `now`, or returns `None` if there are no candidates.
    ///
    /// Call [`release`](Self::release) when the request has finished.
    pub fn pick(&mut self, now: Moment) -> Option<Arc<Instance>> {
        self.record_request(now);
        let index = match self.strategy {
            _ if self.backends.is_empty() => return None,
            BalancingStrategy::Adaptive => {
                let shares = self.adaptive_traffic_fractions(now);
                self.pick_round_robin(&shares)
            }
            BalancingStrategy::RoundRobin => {
                let total_weight: f64 = self.backends.iter().map(|backend| backend.weight).sum();
                let shares: Vec<_> =
                    self.backends.iter().map(|backend| backend.weight / total_weight).collect();
                self.pick_round_robin(&shares)
            }
            BalancingStrategy::TwoChoices => {
                let first = self.pick_random();
                let second = self.pick_random();
                let mean_load = self.mean_load();
                if self.backends[first].load_per_unit_weight(mean_load)
                    <= self.backends[second].load_per_unit_weight(mean_load)
                {
                    first
                } else {
                    second
                }
            }
            BalancingStrategy::LeastLoad => self.pick_least_loaded(),
            BalancingStrategy::Random => self.pick_random(),
        };
        let backend = &mut self.backends[index];
        backend.in_flight += 1;
        Some(Arc::clone(&backend.instance))
    }

    /// Records that a request to `instance` has finished. Does nothing if an update has since removed the
    /// instance from the picker.
    pub fn release(&mut self, instance: &Instance) {
        if let Some(backend) =
            self.backends.iter_mut().find(|backend| backend.instance.has_same_identity(instance))
        {
            backend.in_flight = backend.in_flight.saturating_sub(1);
            backend.in_flight_at_load_report = backend.in_flight_at_load_report.min(backend.in_flight);
        }
    }

    /// Returns the instances among which the picker currently chooses.
    #[must_use]
    pub fn instances(&self) -> Vec<Arc<Instance>> {
        self.backends.iter().map(|backend| Arc::clone(&backend.instance)).collect()
    }

    /// Updates the moving average of this load balancer's request rate for a request at `now`.
    fn record_request(&mut self, now: Moment) {
        let elapsed_seconds = self
            .last_request_at
            .map_or(RATE_WINDOW_SECONDS, |last_request_at| now.since(last_request_at).as_secs_f64());
        self.request_rate =
            self.request_rate * libm::exp(-elapsed_seconds / RATE_WINDOW_SECONDS) + 1.0 / RATE_WINDOW_SECONDS;
        self.last_request_at = Some(now);
    }

    /// Computes the fraction of the next requests that each backend should get, by the water-filling
    /// algorithm.
    ///
    /// The function estimates how many requests were sent since the last load reports. It distributes that
    /// number over the least loaded backends, so that they reach a common load level. Each backend's share is
    /// proportional to how far its load is below that level.
    fn adaptive_traffic_fractions(&self, now: Moment) -> Vec<f64> {
        let ages: Vec<_> = self.backends.iter().filter_map(|backend| backend.load_report_age(now)).collect();
        let report_count = u32::try_from(ages.len()).unwrap_or(u32::MAX).max(1);
        let mean_age = (ages.iter().sum::<Duration>() / report_count).as_secs_f64();
        let expected_requests =
            (REQUEST_ESTIMATE_SAFETY_FACTOR * self.request_rate * self.client_count * mean_age).max(1.0);
        let mean_load = self.mean_load();
        let mut loads_and_weights: Vec<_> = self
            .backends
            .iter()
            .map(|backend| (backend.load_per_unit_weight(mean_load), backend.weight))
            .collect();
        loads_and_weights.sort_unstable_by(|a, b| a.0.total_cmp(&b.0));
        let mut filled_weight = 0.0;
        let mut filled_load = 0.0;
        let mut target_load = 0.0;
        for (load, weight) in loads_and_weights {
            if filled_weight > 0.0 && load >= target_load {
                break;
            }
            filled_weight += weight;
            filled_load += load * weight;
            target_load = (expected_requests + filled_load) / filled_weight;
        }
        self.backends
            .iter()
            .map(|backend| {
                (target_load - backend.load_per_unit_weight(mean_load)).max(0.0) * backend.weight
                    / expected_requests
            })
            .collect()
    }

    /// Picks a backend by smooth weighted round robin, and returns its index. Each backend's credit grows by
    /// its share. The backend with the most credit is picked, and its credit is reduced by one request.
    fn pick_round_robin(&mut self, shares: &[f64]) -> usize {
        for (backend, share) in self.backends.iter_mut().zip(shares) {
            backend.round_robin_credit += share;
        }
        let credit_of = |index: &usize| self.backends[*index].round_robin_credit;
        let eligible = (0..shares.len()).filter(|index| shares[*index] > 0.0);
        let index = eligible.max_by(|a, b| credit_of(a).total_cmp(&credit_of(b))).unwrap_or(0);
        self.backends[index].round_robin_credit -= 1.0;
        index
    }

    /// Returns the mean load per unit of weight among the backends that report a load. Backends without a
    /// report are assumed to have this load.
    fn mean_load(&self) -> f64 {
        let mut requests = 0.0;
        let mut total_weight = 0.0;
        for backend in &self.backends {
            if let Some(load) = backend.load {
                requests += load.requests;
                total_weight += backend.weight;
            }
        }
        if total_weight > 0.0 { requests / total_weight } else { 0.0 }
    }

    fn pick_least_loaded(&mut self) -> usize {
        let mean_load = self.mean_load();
        let weighted_loads = self.backends.iter().map(|backend| backend.load_per_unit_weight(mean_load));
        let min_load = weighted_loads.fold(f64::INFINITY, f64::min);
        #[allow(clippy::float_cmp)] // `min_load` is one of these values, so exact comparison is correct.
        let is_least_loaded = |backend: &Backend| backend.load_per_unit_weight(mean_load) == min_load;
        self.pick_random_among(is_least_loaded)
    }

    fn pick_random(&mut self) -> usize {
        self.pick_random_among(|_| true)
    }

    /// Returns the index of a random eligible backend, chosen with a probability proportional to its weight.
    fn pick_random_among(&mut self, is_eligible: impl Fn(&Backend) -> bool) -> usize {
        let eligible = self.backends.iter().enumerate().filter(|(_, backend)| is_eligible(backend));
        let weights = eligible.map(|(index, backend)| (index, usize::from(backend.instance.weight)));
        let total_weight: usize = weights.clone().map(|(_, weight)| weight).sum();
        let mut remaining = self.rng.random_below(total_weight.max(1));
        for (index, weight) in weights {
            if remaining < weight {
                return index;
            }
            remaining -= weight;
        }
        0
    }
}

impl Backend {
    /// Returns the age of the backend's load report, capped at the maximum age that the report specifies
    /// ([`Load::holds`]). Returns `None` if there is no report.
    fn load_report_age(&self, now: Moment) -> Option<Duration> {
        let since_received = now.since(self.load_received_at);
        self.load.map(|load| load.holds.map_or(since_received, |max_age| since_received.min(max_age)))
    }

    /// Estimates the backend's load per unit of weight: its reported load, or `mean_load` if it has none,
    /// plus the requests that this load balancer has assigned to it since the report.
    fn load_per_unit_weight(&self, mean_load: f64) -> f64 {
        let sent_since_report = f64::from(self.in_flight - self.in_flight_at_load_report.min(self.in_flight));
        self.load.map_or(mean_load, |load| load.requests / self.weight) + sent_since_report / self.weight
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
        let name = Self::NAMES.iter().find(|(_, strategy)| strategy == self).map_or("", |(name, _)| name);
        f.pad(name)
    }
}

impl FromStr for BalancingStrategy {
    type Err = ParseStrategyError;

    fn from_str(text: &str) -> Result<Self, ParseStrategyError> {
        let matches_text = |(name, _): &&(&str, Self)| name.eq_ignore_ascii_case(text.trim());
        Self::NAMES.iter().find(matches_text).map(|(_, strategy)| *strategy).ok_or(ParseStrategyError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_strategy_divides_requests_among_idle_instances_by_weight() {
        let instances = [9, 1].map(|weight: u16| {
            let id = weight.to_string().parse().unwrap();
            let address = ([10, 0, 0, 1], weight).into();
            Instance { weight, ..Instance::new("web".parse().unwrap(), id, "a".parse().unwrap(), address) }
        });
        for (_, strategy) in BalancingStrategy::NAMES {
            let mut picker = Picker::new(strategy, 1);
            picker.update(&instances, 1, Moment::default());
            let mut light_picks = 0;
            for _ in 0..1_000 {
                let instance = picker.pick(Moment::default()).unwrap();
                light_picks += usize::from(instance.weight == 1);
                picker.release(&instance);
            }
            assert!((70..=130).contains(&light_picks), "{strategy}: {light_picks} of 1,000");
        }
    }
}
