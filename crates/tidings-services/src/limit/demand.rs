//! How many requests a second a node needs.

use std::time::Duration;

use tidings_core::Moment;

/// Estimates how many requests come in a second. The estimate stays as it is until what comes can't be chance any more. So
/// nothing changes while the demand stands still, and a jump is noticed at once.
#[derive(Debug, Clone)]
pub(super) struct Demand {
    /// What has come since `at`: the requests, and their squares.
    came: [f64; 2],
    at: Moment,
    /// Means over the [`SPANS`], the shortest first.
    means: [Mean; SPANS.len()],
    estimate: [f64; 2],
    /// When something came last.
    last: Moment,
}

/// What came in a second, as a mean over the last `seconds`.
#[derive(Debug, Clone, Copy, Default)]
struct Mean {
    came: [f64; 2],
    seconds: f64,
}

/// The times over which means are taken, in seconds.
const SPANS: [f64; 4] = [0.05, 0.5, 2.0, 20.0];
/// A shorter time says nothing.
const SHORTEST: Duration = Duration::from_millis(40);
/// After how long without a request the demand is over.
const OVER: Duration = Duration::from_secs(10);
/// How many standard deviations are no chance any more.
const CHANCE: f64 = 3.0;

impl Demand {
    pub(super) fn new(now: Moment) -> Self {
        let came = [0.0; 2];
        let means = [Mean::default(); SPANS.len()];
        let estimate = [0.0; 2];
        Self { came, at: now, means, estimate, last: now }
    }

    /// Counts a request.
    pub(super) fn count(&mut self, n: f64) {
        self.came[0] += n;
        self.came[1] += n * n;
    }

    /// Whether nothing has come for long.
    pub(super) fn is_over(&self, now: Moment) -> bool {
        self.came[0] <= 0.0 && now.since(self.last) > OVER
    }

    /// The requests that come in a second, and half a standard deviation more, since they don't come evenly.
    pub(super) fn estimate(&mut self, now: Moment) -> f64 {
        let passed = now.since(self.at);
        if passed >= SHORTEST {
            if self.came[0] > 0.0 {
                self.last = now;
            }
            let seconds = passed.as_secs_f64();
            let came = self.came.map(|came| came / seconds);
            self.means.iter_mut().zip(SPANS).for_each(|(mean, span)| mean.add(came, seconds, span));
            self.came = [0.0; 2];
            self.at = now;
            if let Some(place) = (0..SPANS.len()).find(|place| self.means[*place].differs(self.estimate)) {
                self.estimate = self.means[place].came;
                // The longer means have much of what was before. They begin anew.
                let newest = self.means[0];
                self.means.fill(newest);
            }
        }
        let [requests, squares] = self.estimate;
        requests + squares.sqrt() / 2.0
    }
}

impl Mean {
    fn add(&mut self, came: [f64; 2], seconds: f64, span: f64) {
        self.seconds = (self.seconds + seconds).min(span.max(seconds));
        let part = seconds / self.seconds;
        self.came.iter_mut().zip(came).for_each(|(mean, came)| *mean += part * (came - *mean));
    }

    /// Whether it is no chance that this is another number than `estimate`.
    fn differs(&self, estimate: [f64; 2]) -> bool {
        let deviation = (self.came[1].max(estimate[1]) / self.seconds).sqrt();
        (self.came[0] - estimate[0]).abs() > CHANCE * deviation
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_is_noticed_and_chance_is_not() {
        let mut now = Moment::default();
        let mut demand = Demand::new(Moment::default());
        let mut rng = tidings_core::Rng::new(1);
        let mut run = |rate: usize, millis: u64| {
            let mut changes = 0;
            for step in 0..millis {
                now = now + Duration::from_millis(1);
                if rng.chance(rate, 1_000) {
                    demand.count(1.0);
                }
                if step % 50 == 0 {
                    let before = demand.estimate;
                    demand.estimate(now);
                    changes += u32::from(demand.estimate != before);
                }
            }
            (demand.estimate[0], changes)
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
