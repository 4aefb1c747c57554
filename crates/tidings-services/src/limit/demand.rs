//! How many requests a second a node needs.

use std::time::Duration;

use tidings_core::Moment;

/// Estimates how many requests come in a second. The estimate stays as it is until what comes can't be chance any more. So
/// nothing changes while the demand stands still, and a jump is noticed at once.
#[derive(Debug, Clone)]
pub(super) struct DemandEstimator {
    /// What has come since `at`: the requests, and their squares.
    pending_sums: [f64; 2],
    sampled_at: Moment,
    /// Means over the [`WINDOW_SECONDS`], the shortest first.
    moving_averages: [MovingAverage; WINDOW_SECONDS.len()],
    estimated_sums: [f64; 2],
    /// When something came last.
    last_request_at: Moment,
}

/// What came in a second, as a mean over the last `seconds`.
#[derive(Debug, Clone, Copy, Default)]
struct MovingAverage {
    sums_per_second: [f64; 2],
    window_seconds: f64,
}

/// The times over which means are taken, in seconds.
const WINDOW_SECONDS: [f64; 4] = [0.05, 0.5, 2.0, 20.0];
/// A shorter time says nothing.
const MIN_SAMPLE_INTERVAL: Duration = Duration::from_millis(40);
/// After how long without a request the demand is over.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How many standard deviations are no chance any more.
const SIGNIFICANT_STD_DEVS: f64 = 3.0;

impl DemandEstimator {
    pub(super) fn new(now: Moment) -> Self {
        let came = [0.0; 2];
        let means = [MovingAverage::default(); WINDOW_SECONDS.len()];
        let estimate = [0.0; 2];
        Self {
            pending_sums: came,
            sampled_at: now,
            moving_averages: means,
            estimated_sums: estimate,
            last_request_at: now,
        }
    }

    /// Counts a request.
    pub(super) fn record_request(&mut self, n: f64) {
        self.pending_sums[0] += n;
        self.pending_sums[1] += n * n;
    }

    /// Whether nothing has come for long.
    pub(super) fn is_idle(&self, now: Moment) -> bool {
        self.pending_sums[0] <= 0.0 && now.since(self.last_request_at) > IDLE_TIMEOUT
    }

    /// The requests that come in a second, and half a standard deviation more, since they don't come evenly.
    pub(super) fn estimate_rate(&mut self, now: Moment) -> f64 {
        let passed = now.since(self.sampled_at);
        if passed >= MIN_SAMPLE_INTERVAL {
            if self.pending_sums[0] > 0.0 {
                self.last_request_at = now;
            }
            let seconds = passed.as_secs_f64();
            let came = self.pending_sums.map(|came| came / seconds);
            self.moving_averages
                .iter_mut()
                .zip(WINDOW_SECONDS)
                .for_each(|(mean, span)| mean.add_sample(came, seconds, span));
            self.pending_sums = [0.0; 2];
            self.sampled_at = now;
            if let Some(place) = (0..WINDOW_SECONDS.len())
                .find(|place| self.moving_averages[*place].differs_significantly(self.estimated_sums))
            {
                self.estimated_sums = self.moving_averages[place].sums_per_second;
                // The longer means have much of what was before. They begin anew.
                let newest = self.moving_averages[0];
                self.moving_averages.fill(newest);
            }
        }
        let [requests, squares] = self.estimated_sums;
        requests + squares.sqrt() / 2.0
    }
}

impl MovingAverage {
    fn add_sample(&mut self, came: [f64; 2], seconds: f64, span: f64) {
        self.window_seconds = (self.window_seconds + seconds).min(span.max(seconds));
        let part = seconds / self.window_seconds;
        self.sums_per_second.iter_mut().zip(came).for_each(|(mean, came)| *mean += part * (came - *mean));
    }

    /// Whether it is no chance that this is another number than `estimate`.
    fn differs_significantly(&self, estimate: [f64; 2]) -> bool {
        let deviation = (self.sums_per_second[1].max(estimate[1]) / self.window_seconds).sqrt();
        (self.sums_per_second[0] - estimate[0]).abs() > SIGNIFICANT_STD_DEVS * deviation
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_is_noticed_and_chance_is_not() {
        let mut now = Moment::default();
        let mut demand = DemandEstimator::new(Moment::default());
        let mut rng = tidings_core::Rng::new(1);
        let mut run = |rate: usize, millis: u64| {
            let mut changes = 0;
            for step in 0..millis {
                now = now + Duration::from_millis(1);
                if rng.random_ratio(rate, 1_000) {
                    demand.record_request(1.0);
                }
                if step % 50 == 0 {
                    let before = demand.estimated_sums;
                    demand.estimate_rate(now);
                    changes += u32::from(demand.estimated_sums != before);
                }
            }
            (demand.estimated_sums[0], changes)
        };
        run(60, 20_000);
        let (estimate, changes) = run(60, 120_000);
        assert!((50.0..70.0).contains(&estimate) && changes <= 4, "{estimate} after {changes} changes");
        let (estimate, _) = run(500, 400);
        assert!((400.0..=600.0).contains(&estimate), "{estimate}");
        let (estimate, _) = run(0, 200);
        assert!(estimate < 20.0, "{estimate}");
    }
}
