//! Estimates a node's demand for a shared rate limit, in requests per second.
//!
//! The estimator compares moving averages over several windows with its current estimate, and changes the
//! estimate only when the difference is statistically significant.

use std::time::Duration;

use tidings_core::Moment;

/// An estimator of the request rate that ignores random fluctuation.
///
/// The estimate stays constant under steady demand, which avoids needless gossip, but follows a jump at once.
#[derive(Debug, Clone)]
pub(super) struct DemandEstimator {
    /// The sum of the costs of the requests since `sampled_at`, and the sum of the squared costs, which gives
    /// the variance. A request's cost is the number of rate-limit tokens that it needs.
    unsampled_cost_and_square_sums: [f64; 2],
    sampled_at: Moment,
    /// One moving average for each of the [`AVERAGING_WINDOW_SECONDS`], shortest first.
    moving_averages: [MovingAverage; AVERAGING_WINDOW_SECONDS.len()],
    /// The current estimate, as `[sum of request costs per second, sum of squared costs per second]`. The
    /// first is the demand, and the second gives its variance. A request's cost is the number of rate-limit
    /// tokens that it needs.
    estimated_cost_and_square_rates: [f64; 2],
    /// When the estimator last sampled the demand and found that at least one request had arrived.
    last_request_at: Moment,
}

/// A moving average, over the last `window_seconds`, of the rate-limit tokens requested per second. It also
/// averages the square of each request's token count, to estimate the variance.
#[derive(Debug, Clone, Copy, Default)]
struct MovingAverage {
    cost_and_square_rates: [f64; 2],
    window_seconds: f64,
}

/// The lengths of the windows over which the request rate is averaged, in seconds.
const AVERAGING_WINDOW_SECONDS: [f64; 4] = [0.05, 0.5, 2.0, 20.0];
/// The minimum time between two samples of the request rate, because a shorter sample would be mostly noise.
const MIN_SAMPLE_INTERVAL: Duration = Duration::from_millis(40);
/// The time without requests after which the node counts as idle.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of standard deviations by which a moving average must differ from the current demand estimate
/// before the average becomes the new estimate.
const SIGNIFICANT_STD_DEVS: f64 = 3.0;

impl DemandEstimator {
    pub(super) fn new(now: Moment) -> Self {
        let pending_sums = [0.0; 2];
        let moving_averages = [MovingAverage::default(); AVERAGING_WINDOW_SECONDS.len()];
        let estimated_sums = [0.0; 2];
        Self {
            unsampled_cost_and_square_sums: pending_sums,
            sampled_at: now,
            moving_averages,
            estimated_cost_and_square_rates: estimated_sums,
            last_request_at: now,
        }
    }

    /// Records a request that needs `cost` rate-limit tokens.
    pub(super) fn record_request(&mut self, cost: f64) {
        self.unsampled_cost_and_square_sums[0] += cost;
        self.unsampled_cost_and_square_sums[1] += cost * cost;
    }

    /// Returns whether no request has arrived for [`IDLE_TIMEOUT`].
    pub(super) fn is_idle(&self, now: Moment) -> bool {
        self.unsampled_cost_and_square_sums[0] <= 0.0 && now.since(self.last_request_at) > IDLE_TIMEOUT
    }

    /// Updates and returns the estimated demand in requests per second. It includes half a standard deviation
    /// of headroom, because requests do not arrive evenly.
    pub(super) fn estimate_rate(&mut self, now: Moment) -> f64 {
        let elapsed = now.since(self.sampled_at);
        if elapsed >= MIN_SAMPLE_INTERVAL {
            if self.unsampled_cost_and_square_sums[0] > 0.0 {
                self.last_request_at = now;
            }
            let seconds = elapsed.as_secs_f64();
            let sample = self.unsampled_cost_and_square_sums.map(|sum| sum / seconds);
            for (average, max_window_seconds) in self.moving_averages.iter_mut().zip(AVERAGING_WINDOW_SECONDS)
            {
                average.add_sample(sample, seconds, max_window_seconds);
            }
            self.unsampled_cost_and_square_sums = [0.0; 2];
            self.sampled_at = now;
            if let Some(index) = (0..AVERAGING_WINDOW_SECONDS.len()).find(|index| {
                self.moving_averages[*index].differs_significantly(self.estimated_cost_and_square_rates)
            }) {
                self.estimated_cost_and_square_rates = self.moving_averages[index].cost_and_square_rates;
                // Restart the longer averages, because they mostly reflect the demand before the change.
                let shortest = self.moving_averages[0];
                self.moving_averages.fill(shortest);
            }
        }
        let [requests, squares] = self.estimated_cost_and_square_rates;
        requests + squares.sqrt() / 2.0
    }
}

impl MovingAverage {
    fn add_sample(&mut self, sample: [f64; 2], seconds: f64, max_window_seconds: f64) {
        self.window_seconds = (self.window_seconds + seconds).min(max_window_seconds.max(seconds));
        let sample_weight = seconds / self.window_seconds;
        for (mean, value) in self.cost_and_square_rates.iter_mut().zip(sample) {
            *mean += sample_weight * (value - *mean);
        }
    }

    /// Returns whether this average differs from `estimate` by more than [`SIGNIFICANT_STD_DEVS`] standard
    /// deviations.
    fn differs_significantly(&self, estimate: [f64; 2]) -> bool {
        let deviation = (self.cost_and_square_rates[1].max(estimate[1]) / self.window_seconds).sqrt();
        (self.cost_and_square_rates[0] - estimate[0]).abs() > SIGNIFICANT_STD_DEVS * deviation
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_follows_rate_jumps_but_ignores_noise() {
        let mut now = Moment::default();
        let mut estimator = DemandEstimator::new(Moment::default());
        let mut rng = tidings_core::Rng::new(1);
        let mut run_at_rate = |rate: usize, millis: u64| {
            let mut changes = 0;
            for step in 0..millis {
                now = now + Duration::from_millis(1);
                if rng.random_ratio(rate, 1_000) {
                    estimator.record_request(1.0);
                }
                if step % 50 == 0 {
                    let previous_sums = estimator.estimated_cost_and_square_rates;
                    estimator.estimate_rate(now);
                    changes += u32::from(estimator.estimated_cost_and_square_rates != previous_sums);
                }
            }
            (estimator.estimated_cost_and_square_rates[0], changes)
        };
        run_at_rate(60, 20_000);
        let (estimate, changes) = run_at_rate(60, 120_000);
        assert!((50.0..70.0).contains(&estimate) && changes <= 4, "{estimate} after {changes} changes");
        let (estimate, _) = run_at_rate(500, 400);
        assert!((400.0..=600.0).contains(&estimate), "{estimate}");
        let (estimate, _) = run_at_rate(0, 200);
        assert!(estimate < 20.0, "{estimate}");
    }
}
