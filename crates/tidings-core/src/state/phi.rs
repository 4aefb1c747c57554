//! Phi as evidence: how improbable it is that a node runs, given what was heard of it, and what was not.
//!
//! `phi = max(S, A)`, in the unit of Hayashibara et al. (2004): -log10 of a probability.
//!
//! * Silence, `S = 0.434 x (quiet - lag) / mean`: heartbeats come in like a Poisson stream, `mean` apart and `lag` old.
//! * Probes, `A = failures x -log10(q)`: a failure is an exchange without an answer, of this node or of another one
//!   that reports it. q is how often that happens with nodes that turn out to be well. See
//!   [`crate::state::evidence`].
//!
//! All of it is sums, products and quotients, so that every machine gets the same results.

use std::sync::OnceLock;
use std::time::Duration;

use crate::state::evidence::Suspicion;
use crate::types::time::Moment;

/// log10(e): what a mean interval of silence adds to S.
const LOG10_E: f64 = std::f64::consts::LOG10_E;

/// How much a new interval counts in the mean.
const SMOOTHING_DIVISOR: u64 = 8;

/// An interval counts as at most this many means, so that one outage does not blind the detector for long.
const MAX_INTERVAL_TO_MEAN_RATIO: u64 = 10;

/// The same for ages. Over many links, heartbeats are on their way for long.
const MAX_AGE_TO_MEAN_RATIO: u64 = 100;

/// A time span, in half the room of a [`Duration`]. It has five centuries at most, and longer spans count as that.
type Nanos = u64;

/// No span is known.
const UNKNOWN_NANOS: Nanos = Nanos::MAX;

/// Probes that are closer together than this count as one.
pub(crate) const MIN_PROBE_SPACING: Duration = Duration::from_millis(50);

/// What is kept of a node's heartbeats.
#[derive(Debug, Clone)]
pub(crate) struct HeartbeatHistory {
    /// Since when nothing newer was heard. This is when the newest heartbeat was authored, or later by the time that
    /// this node itself slept.
    pub last_contact_at: Moment,
    /// When to look at the node again. Silence cannot mark it as unreachable before. [`Moment::NEVER`] while no look is
    /// planned.
    pub next_check_at: Moment,
    /// The smoothed interval between its heartbeats, as authored.
    mean_interval: Nanos,
    /// The smoothed age of its heartbeats on arrival, and by how much they differ from that. [`UNKNOWN_NANOS`] before the
    /// first one. If no heartbeat came since the node was met, the lag is how old the news of it was.
    mean_lag: Nanos,
    lag_deviation: Nanos,
    /// The evidence against it since it was last heard of.
    pub suspicion: Option<Box<Suspicion>>,
}

impl HeartbeatHistory {
    /// The history of a node whose first heartbeat was authored at `authored`. Heartbeats are expected `mean` apart.
    pub(crate) fn new(authored: Moment, mean: Duration) -> Self {
        let mean = saturating_nanos(mean);
        let look_at = Moment::NEVER;
        Self {
            last_contact_at: authored,
            next_check_at: look_at,
            mean_interval: mean,
            mean_lag: UNKNOWN_NANOS,
            lag_deviation: UNKNOWN_NANOS,
            suspicion: None,
        }
    }

    /// The node was met when its heartbeat was `age` old. The node that told of it may not hear of it more often.
    pub(crate) fn set_initial_lag(&mut self, age: Duration) {
        self.mean_lag = saturating_nanos(age);
    }

    /// The node is in a new life, whose first heartbeat was authored at `authored`.
    pub(crate) fn begin_incarnation(&mut self, authored: Moment) {
        self.last_contact_at = authored;
        self.suspicion = None;
    }

    /// A newer heartbeat came in. It was authored `interval` after the one before, and was `age` old on arrival.
    pub(crate) fn record_heartbeat(&mut self, interval: Duration, age: Duration) {
        let interval =
            saturating_nanos(interval).min(self.mean_interval.saturating_mul(MAX_INTERVAL_TO_MEAN_RATIO));
        let age = saturating_nanos(age).min(self.mean_interval.saturating_mul(MAX_AGE_TO_MEAN_RATIO));
        self.mean_interval = moving_average(self.mean_interval, interval);
        (self.mean_lag, self.lag_deviation) = if self.lag_deviation == UNKNOWN_NANOS {
            // It is not known yet how often heartbeats come. The first interval says more than what was expected.
            self.mean_interval = self.mean_interval.max(interval);
            (age, age / 2)
        } else {
            (
                moving_average(self.mean_lag, age),
                moving_average(self.lag_deviation, self.mean_lag.abs_diff(age)),
            )
        };
    }

    /// The node ran at `at`. Returns the suspicion that this refutes.
    pub(crate) fn record_contact(&mut self, at: Moment) -> Option<Box<Suspicion>> {
        self.last_contact_at = self.last_contact_at.max(at);
        self.suspicion.take_if(|suspicion| suspicion.first_failure_at <= at)
    }

    /// The mean interval, not below `floor`.
    pub(crate) fn mean_interval(&self, floor: Duration) -> Duration {
        Duration::from_nanos(self.mean_interval).max(floor)
    }

    /// How long its heartbeats are on their way, with the margin that Jacobson (1988) gives a round trip: four times
    /// the mean deviation.
    fn lag_with_margin(&self) -> Duration {
        let known = |nanos: Nanos| if nanos == UNKNOWN_NANOS { 0 } else { nanos };
        Duration::from_nanos(known(self.mean_lag).saturating_add(known(self.lag_deviation).saturating_mul(4)))
    }

    /// S: the phi that the silence gives at `now`.
    pub(crate) fn silence_phi(&self, now: Moment, floor: Duration) -> f64 {
        let quiet = now.since(self.last_contact_at).saturating_sub(self.lag_with_margin());
        LOG10_E * quiet.as_secs_f64() / self.mean_interval(floor).as_secs_f64()
    }

    /// When silence alone will have reached `phi`.
    pub(crate) fn silence_deadline(&self, phi: f64, floor: Duration) -> Moment {
        let millis = self.mean_interval(floor).as_secs_f64() * phi / LOG10_E * 1_000.0;
        // The cast limits the float to the range of the integer, so that no mean and no threshold is too large.
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        let millis = millis as u64;
        self.last_contact_at + self.lag_with_margin() + Duration::from_millis(millis.saturating_add(1))
    }
}

fn saturating_nanos(span: Duration) -> Nanos {
    span.as_secs()
        .saturating_mul(1_000_000_000)
        .saturating_add(span.subsec_nanos().into())
        .min(UNKNOWN_NANOS - 1)
}

/// The smoothed value that `old` becomes with `new`.
fn moving_average(old: Nanos, new: Nanos) -> Nanos {
    old - old / SMOOTHING_DIVISOR + new / SMOOTHING_DIVISOR
}

/// How often probes fail on nodes that turn out to be well. Old observations fade.
#[derive(Debug, Clone)]
pub(crate) struct ProbeLoss {
    answered_count: f64,
    failed_count: f64,
    /// The weight, once it was asked for. Each suspected node asks for it several times.
    cached_phi_per_failure: OnceLock<f64>,
}

impl ProbeLoss {
    /// The values before the first probe: two failures in five, so that a bad network is not taken for a crash at
    /// first.
    pub(crate) fn new() -> Self {
        Self { answered_count: 3.0, failed_count: 2.0, cached_phi_per_failure: OnceLock::new() }
    }

    /// A probe was answered.
    pub(crate) fn record_answer(&mut self) {
        self.decay();
        self.answered_count += 1.0;
    }

    /// This many probes failed on a node that turns out to be well.
    pub(crate) fn record_failures(&mut self, count: u32) {
        for _ in 0..count {
            self.decay();
            self.failed_count += 1.0;
        }
    }

    fn decay(&mut self) {
        const DECAY_FACTOR: f64 = 0.995;
        self.answered_count *= DECAY_FACTOR;
        self.failed_count *= DECAY_FACTOR;
        self.cached_phi_per_failure.take();
    }

    /// q: the share of probes that fail on nodes which turn out to be well.
    fn loss_rate(&self) -> f64 {
        self.failed_count / (self.answered_count + self.failed_count)
    }

    /// What one failed probe adds to A.
    pub(crate) fn phi_per_failure(&self) -> f64 {
        *self.cached_phi_per_failure.get_or_init(|| -log10(self.loss_rate().clamp(0.01, 0.6)))
    }

    /// Whether so many messages are lost that it pays to say things twice: every sixth one or more.
    pub(crate) fn is_lossy(&self) -> bool {
        self.loss_rate() > 0.3
    }
}

/// The logarithm of `x` to base ten, for 0.001 < x < 1,000. It uses the series of the area tangent, and no function of
/// the platform.
fn log10(x: f64) -> f64 {
    let mut x = x;
    let mut ln = 0.0;
    while x < 0.75 {
        x *= 2.0;
        ln -= std::f64::consts::LN_2;
    }
    while x > 1.5 {
        x /= 2.0;
        ln += std::f64::consts::LN_2;
    }
    let t = (x - 1.0) / (x + 1.0);
    let mut power = t;
    let mut k = 1.0;
    while k < 30.0 {
        ln += 2.0 * power / k;
        power *= t * t;
        k += 2.0;
    }
    ln * LOG10_E
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn silence_of_eighteen_means_is_a_phi_of_eight() {
        let pulse = HeartbeatHistory::new(Moment::default(), SECOND);
        let at = pulse.silence_deadline(8.0, SECOND);
        assert_eq!(at.as_micros() / 1_000, 18_421);
        assert!((pulse.silence_phi(at, SECOND) - 8.0).abs() < 0.01);
    }

    /// R49: the mean neither drifts nor sticks, over years of heartbeats.
    #[test]
    fn r49_the_mean_stays_the_mean() {
        let mut pulse = HeartbeatHistory::new(Moment::default(), SECOND);
        for _ in 0..10_000_000 {
            pulse.record_heartbeat(SECOND, Duration::ZERO);
        }
        assert!(pulse.mean_interval(Duration::ZERO).abs_diff(SECOND) < Duration::from_micros(1));
        pulse.record_heartbeat(Duration::from_secs(1_000_000), Duration::ZERO);
        assert!(pulse.mean_interval(Duration::ZERO) < Duration::from_millis(2_126));
        for _ in 0..100 {
            pulse.record_heartbeat(SECOND, Duration::ZERO);
        }
        assert!(pulse.mean_interval(Duration::ZERO).abs_diff(SECOND) < Duration::from_millis(1));
    }

    /// After a long partition, the first news of a node may be old.
    #[test]
    fn one_old_heartbeat_does_not_hide_a_crash_for_long() {
        let mut pulse = HeartbeatHistory::new(Moment::default(), SECOND);
        (0..20).for_each(|_| pulse.record_heartbeat(SECOND, SECOND / 100));
        pulse.record_heartbeat(SECOND, Duration::from_secs(86_400));
        (0..20).for_each(|_| pulse.record_heartbeat(SECOND, SECOND / 100));
        assert!(pulse.silence_deadline(8.0, SECOND) < Moment::default() + 60 * SECOND);
    }

    #[test]
    fn a_failure_weighs_less_where_failures_are_common() {
        let mut odds = ProbeLoss::new();
        assert!((odds.phi_per_failure() - 0.398).abs() < 0.01);
        (0..10_000).for_each(|_| odds.record_answer());
        assert!((odds.phi_per_failure() - 2.0).abs() < 0.001);
        for _ in 0..10_000 {
            odds.record_answer();
            odds.record_failures(1);
        }
        assert!((odds.phi_per_failure() - 0.301).abs() < 0.01);
    }

    #[test]
    fn the_logarithm_is_one() {
        for (x, log) in
            [(0.01, -2.0), (0.1, -1.0), (0.5, -std::f64::consts::LOG10_2), (1.0, 0.0), (100.0, 2.0)]
        {
            assert!((log10(x) - log).abs() < 1e-12, "{x}");
        }
    }
}
