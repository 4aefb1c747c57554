//! The statistics of the phi accrual failure detector (Hayashibara et al. 2004), where phi is -log10 of a
//! probability.
//!
//! Unlike in Hayashibara et al., failed probes count too. Phi is the larger of two values, `S` and `A`.
//!
//! `S = 0.434 x (silence - lag) / mean` is the phi from missing heartbeats, which are modelled as a Poisson
//! process. `silence` is the time since the last heartbeat, `mean` is the mean time between heartbeats, and
//! `lag` is their usual age on arrival.
//!
//! `A = failures x -log10(q)` is the phi from failed probes. `failures` counts this node's unanswered
//! exchanges and those that other nodes report. `q` is the failure rate of probes to nodes that turn out to
//! be healthy. See [`crate::state::suspicion`].
//!
//! Only basic arithmetic is used, so that every machine computes the same results.

use std::sync::OnceLock;
use std::time::Duration;

use crate::state::suspicion::Suspicion;
use crate::state::trouble::{Outage, Trouble};
use crate::types::time::Moment;

/// log10(e): the amount by which phi rises for each mean heartbeat interval that passes without a heartbeat.
const LOG10_E: f64 = std::f64::consts::LOG10_E;

/// The inverse weight of a new sample in a moving average: each sample contributes one eighth.
const SMOOTHING_DIVISOR: u64 = 8;

/// The cap on a sampled heartbeat interval, as a multiple of the mean interval. Without it, one outage would
/// inflate the mean and blind the detector for a long time.
const MAX_INTERVAL_TO_MEAN_RATIO: u64 = 10;

/// The cap on a sampled heartbeat age, as a multiple of the mean interval. This cap is higher than the one on
/// intervals, because a heartbeat that is relayed over many hops can be old on arrival.
const MAX_AGE_TO_MEAN_RATIO: u64 = 100;

/// A duration in nanoseconds, which takes half the memory of a [`Duration`]. It saturates at about five
/// centuries.
type Nanos = u64;

/// The sentinel for a duration that has not been measured yet.
const UNKNOWN_NANOS: Nanos = Nanos::MAX;

/// The minimum time between two probes for them to count as separate failures.
pub(crate) const MIN_PROBE_SPACING: Duration = Duration::from_millis(50);

/// The failure detector's state for one node: statistics on its heartbeats, and any current trouble.
#[derive(Debug, Clone)]
pub(crate) struct HeartbeatHistory {
    /// The latest time at which the node is known to have been running.
    pub last_contact_at: Moment,
    /// When to check the node's liveness next. Missing heartbeats alone cannot make the node unreachable
    /// before then. [`Moment::NEVER`] if no check is scheduled.
    pub next_liveness_check_at: Moment,
    /// The moving average of the time between the node's received heartbeats, measured by when they were
    /// produced.
    mean_interval: Nanos,
    /// The moving average of the age of the node's heartbeats on arrival. Until the first sample, this is the
    /// age of the first heartbeat that was received for the node, or [`UNKNOWN_NANOS`].
    mean_arrival_age: Nanos,
    /// The mean deviation of heartbeat ages from `mean_arrival_age`, or [`UNKNOWN_NANOS`] until the first
    /// sample.
    arrival_age_deviation: Nanos,
    /// Only `FailureDetection::update_trouble` changes this, because it keeps the detector's indexes in step.
    pub trouble: Option<Box<Trouble>>,
}

impl HeartbeatHistory {
    /// Creates the history of a node whose first heartbeat was produced at `authored_at`. `expected_interval`
    /// is the initial estimate of the time between heartbeats.
    pub(crate) fn new(authored_at: Moment, expected_interval: Duration) -> Self {
        let mean_interval = saturating_nanos(expected_interval);
        let next_check_at = Moment::NEVER;
        Self {
            last_contact_at: authored_at,
            next_liveness_check_at: next_check_at,
            mean_interval,
            mean_arrival_age: UNKNOWN_NANOS,
            arrival_age_deviation: UNKNOWN_NANOS,
            trouble: None,
        }
    }

    /// Sets the expected age of heartbeats on arrival to `age`, the age of the first heartbeat that was
    /// received for the node. Later heartbeats may be just as old, because the peer that relayed it may not
    /// get them any sooner.
    pub(crate) fn set_initial_arrival_age(&mut self, age: Duration) {
        self.mean_arrival_age = saturating_nanos(age);
    }

    /// Returns the failed probes since the last contact with the node, or `None` if it is not suspected.
    pub(crate) fn suspicion(&self) -> Option<&Suspicion> {
        self.trouble.as_ref()?.suspicion.as_deref()
    }

    /// Returns the node's current outage, or `None` if it is not considered down.
    pub(crate) fn outage(&self) -> Option<&Outage> {
        self.trouble.as_ref()?.outage.as_ref()
    }

    /// Updates the averages with a new heartbeat, which was produced `interval` after the previous one and
    /// was `age` old on arrival.
    pub(crate) fn record_heartbeat(&mut self, interval: Duration, age: Duration) {
        let interval =
            saturating_nanos(interval).min(self.mean_interval.saturating_mul(MAX_INTERVAL_TO_MEAN_RATIO));
        let age = saturating_nanos(age).min(self.mean_interval.saturating_mul(MAX_AGE_TO_MEAN_RATIO));
        self.mean_interval = moving_average(self.mean_interval, interval);
        if self.arrival_age_deviation == UNKNOWN_NANOS {
            // This is the first sample, and a measured interval is better evidence than the initial estimate.
            self.mean_interval = self.mean_interval.max(interval);
            self.mean_arrival_age = age;
            self.arrival_age_deviation = age / 2;
        } else {
            // The deviation is measured against the previous mean, so it is updated first.
            self.arrival_age_deviation =
                moving_average(self.arrival_age_deviation, self.mean_arrival_age.abs_diff(age));
            self.mean_arrival_age = moving_average(self.mean_arrival_age, age);
        }
    }

    /// Returns the mean time between the node's heartbeats, but at least `min_interval`.
    fn mean_interval(&self, min_interval: Duration) -> Duration {
        Duration::from_nanos(self.mean_interval).max(min_interval)
    }

    /// Returns the mean age of heartbeats on arrival plus four mean deviations, the margin that Jacobson
    /// (1988) uses for TCP's retransmission timeout.
    fn arrival_age_with_margin(&self) -> Duration {
        let or_zero = |nanos: Nanos| if nanos == UNKNOWN_NANOS { 0 } else { nanos };
        Duration::from_nanos(
            or_zero(self.mean_arrival_age)
                .saturating_add(or_zero(self.arrival_age_deviation).saturating_mul(4)),
        )
    }

    /// Returns the phi that results from the time without a heartbeat of the node, as of `now`.
    pub(crate) fn silence_phi(&self, now: Moment, min_interval: Duration) -> f64 {
        let silence = now.since(self.last_contact_at).saturating_sub(self.arrival_age_with_margin());
        LOG10_E * silence.as_secs_f64() / self.mean_interval(min_interval).as_secs_f64()
    }

    /// Returns when missing heartbeats alone will raise the node's phi to `phi`, if there is no contact
    /// before then.
    pub(crate) fn time_when_silence_reaches_phi(&self, phi: f64, min_interval: Duration) -> Moment {
        let millis = self.mean_interval(min_interval).as_secs_f64() * phi / LOG10_E * 1_000.0;
        // The cast saturates, so even a huge mean or threshold cannot overflow.
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        let millis = millis as u64;
        self.last_contact_at
            + self.arrival_age_with_margin()
            + Duration::from_millis(millis.saturating_add(1))
    }
}

fn saturating_nanos(duration: Duration) -> Nanos {
    duration
        .as_secs()
        .saturating_mul(1_000_000_000)
        .saturating_add(duration.subsec_nanos().into())
        .min(UNKNOWN_NANOS - 1)
}

/// Returns the exponentially weighted moving `average`, updated with `sample`.
fn moving_average(average: Nanos, sample: Nanos) -> Nanos {
    average - average / SMOOTHING_DIVISOR + sample / SMOOTHING_DIVISOR
}

/// An estimate of how often probes of healthy nodes fail, which measures the network's packet loss. Old
/// observations decay exponentially.
#[derive(Debug, Clone)]
pub(crate) struct ProbeLossEstimate {
    answered_count: f64,
    failed_count: f64,
    /// The cached result of `phi_per_failure`, which is needed several times for each suspected node.
    cached_phi_per_failure: OnceLock<f64>,
}

impl ProbeLossEstimate {
    /// Creates an estimate that starts pessimistically at two failures in five probes, so that a lossy
    /// network is not mistaken for a crash before there are measurements.
    pub(crate) fn new() -> Self {
        Self { answered_count: 3.0, failed_count: 2.0, cached_phi_per_failure: OnceLock::new() }
    }

    /// Records that a probe was answered.
    pub(crate) fn record_answer(&mut self) {
        self.decay();
        self.answered_count += 1.0;
    }

    /// Records `count` failed probes of a node that turned out to be healthy.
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

    /// Returns the fraction of probes that fail although the probed node is healthy.
    fn loss_rate(&self) -> f64 {
        self.failed_count / (self.answered_count + self.failed_count)
    }

    /// Returns the phi that one failed probe adds. The more packets the network loses, the smaller this is.
    pub(crate) fn phi_per_failure(&self) -> f64 {
        *self.cached_phi_per_failure.get_or_init(|| -log10(self.loss_rate().clamp(0.01, 0.6)))
    }

    /// Returns whether the network loses enough messages that sending twice pays off. The threshold is 30 %
    /// of probes, or about one message in six.
    pub(crate) fn is_lossy(&self) -> bool {
        self.loss_rate() > 0.3
    }
}

/// Returns the base-10 logarithm of `x`, for 0.001 < x < 1,000. Uses the series of the inverse hyperbolic
/// tangent instead of the platform's function, whose results may differ between machines.
fn log10(x: f64) -> f64 {
    let mut x = x;
    let mut natural_log = 0.0;
    while x < 0.75 {
        x *= 2.0;
        natural_log -= std::f64::consts::LN_2;
    }
    while x > 1.5 {
        x /= 2.0;
        natural_log += std::f64::consts::LN_2;
    }
    let ratio = (x - 1.0) / (x + 1.0);
    let mut power = ratio;
    let mut exponent = 1.0;
    while exponent < 30.0 {
        natural_log += 2.0 * power / exponent;
        power *= ratio * ratio;
        exponent += 2.0;
    }
    natural_log * LOG10_E
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn silence_of_eighteen_mean_intervals_reaches_phi_eight() {
        let history = HeartbeatHistory::new(Moment::default(), SECOND);
        let deadline = history.time_when_silence_reaches_phi(8.0, SECOND);
        assert_eq!(deadline.as_micros() / 1_000, 18_421);
        assert!((history.silence_phi(deadline, SECOND) - 8.0).abs() < 0.01);
    }

    /// The mean interval neither drifts over ten million heartbeats nor stays high after an outlier.
    #[test]
    fn mean_interval_does_not_drift_and_recovers_from_an_outlier() {
        let mut history = HeartbeatHistory::new(Moment::default(), SECOND);
        for _ in 0..10_000_000 {
            history.record_heartbeat(SECOND, Duration::ZERO);
        }
        assert!(history.mean_interval(Duration::ZERO).abs_diff(SECOND) < Duration::from_micros(1));
        history.record_heartbeat(Duration::from_secs(1_000_000), Duration::ZERO);
        assert!(history.mean_interval(Duration::ZERO) < Duration::from_millis(2_126));
        for _ in 0..100 {
            history.record_heartbeat(SECOND, Duration::ZERO);
        }
        assert!(history.mean_interval(Duration::ZERO).abs_diff(SECOND) < Duration::from_millis(1));
    }

    /// After a long partition, the first heartbeat that arrives from a node may be very old.
    #[test]
    fn one_stale_heartbeat_barely_delays_crash_detection() {
        let mut history = HeartbeatHistory::new(Moment::default(), SECOND);
        for _ in 0..20 {
            history.record_heartbeat(SECOND, SECOND / 100);
        }
        history.record_heartbeat(SECOND, Duration::from_secs(86_400));
        for _ in 0..20 {
            history.record_heartbeat(SECOND, SECOND / 100);
        }
        assert!(history.time_when_silence_reaches_phi(8.0, SECOND) < Moment::default() + 60 * SECOND);
    }

    #[test]
    fn failed_probe_adds_less_phi_on_a_lossy_network() {
        let mut probe_loss = ProbeLossEstimate::new();
        assert!((probe_loss.phi_per_failure() - 0.398).abs() < 0.01);
        for _ in 0..10_000 {
            probe_loss.record_answer();
        }
        assert!((probe_loss.phi_per_failure() - 2.0).abs() < 0.001);
        for _ in 0..10_000 {
            probe_loss.record_answer();
            probe_loss.record_failures(1);
        }
        assert!((probe_loss.phi_per_failure() - 0.301).abs() < 0.01);
    }

    #[test]
    fn log10_matches_known_values() {
        for (x, expected) in
            [(0.01, -2.0), (0.1, -1.0), (0.5, -std::f64::consts::LOG10_2), (1.0, 0.0), (100.0, 2.0)]
        {
            assert!((log10(x) - expected).abs() < 1e-12, "{x}");
        }
    }
}
