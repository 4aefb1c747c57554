//! A model of the phi accrual failure detector (Hayashibara, Défago, Yared and Katayama 2004), for the
//! `detect` experiment.
//!
//! The detector fits a normal distribution to the last 1,000 intervals between heartbeats. The paper's
//! recorded heartbeat trace is not available, so this module generates a trace with the same mean interval
//! and loss pattern.

use std::collections::VecDeque;

use crate::models::rng::LabRng;

/// The accuracy and speed of a phi accrual detector with one threshold, measured on a trace of heartbeats.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DetectorQuality {
    /// The number of times per second that the detector wrongly suspected the running sender.
    pub(crate) false_suspicions_per_second: f64,
    /// The time from a crash until the detector suspects the sender, in seconds, averaged over all possible
    /// crash times.
    pub(crate) detection_time_secs: f64,
}

/// The thresholds to evaluate, as `(phi, z)` pairs. Phi reaches the threshold when a heartbeat is `z`
/// standard deviations later than the mean interval.
pub(crate) const PHI_THRESHOLDS: [(f64, f64); 8] = [
    (1.0, 1.2816),
    (2.0, 2.3263),
    (4.0, 3.7190),
    (8.0, 5.6120),
    (10.0, 6.3613),
    (12.0, 7.0345),
    (14.0, 7.6506),
    (16.0, 8.2221),
];

/// The mean heartbeat interval in the trace that Hayashibara et al. 2004 recorded, in seconds.
const HEARTBEAT_INTERVAL_SECS: f64 = 0.1039;

/// The standard deviation of a heartbeat's arrival time, in seconds. The standard deviation of the interval
/// between two heartbeats is √2 times as large.
///
/// Hayashibara et al. 2004 report 0.104 s, but that figure comes from network outages. With the value used
/// here, a single lost heartbeat raises phi above 8 but not to 12. That matches their explanation of the
/// sharp drop in mistakes between those two thresholds.
const HEARTBEAT_JITTER_SECS: f64 = 0.013;

/// The number of recent heartbeat intervals from which the detector estimates their distribution.
const WINDOW_SIZE: usize = 1_000;

/// The probability that an isolated heartbeat is lost, as `(numerator, denominator)`.
const SINGLE_LOSS_PROBABILITY: (usize, usize) = (2, 1_000);
/// The probability that a burst of losses starts at a heartbeat, as `(numerator, denominator)`.
///
/// As in Hayashibara et al. 2004, a burst lasts 28.7 heartbeats on average, because it continues with a
/// probability of 277/287. Bursts therefore lose two of every thousand heartbeats, in addition to the
/// isolated losses.
const LOSS_BURST_PROBABILITY: (usize, usize) = (2_000, 28_700_000);

/// Generates a trace of `heartbeat_count` heartbeats, and returns the detector's quality on that trace for
/// each of [`PHI_THRESHOLDS`].
pub(crate) fn evaluate_phi_thresholds(heartbeat_count: usize, rng: &mut LabRng) -> Vec<DetectorQuality> {
    let mut window = ArrivalWindow::default();
    let mut mistake_counts = [0_u32; PHI_THRESHOLDS.len()];
    let mut timeout_sums = [0.0; PHI_THRESHOLDS.len()];
    let mut last_arrival_secs = 0.0;
    let mut evaluated_heartbeats = 0_u32;
    let mut in_burst = false;
    for sequence_number in 1..=heartbeat_count {
        in_burst = if in_burst {
            rng.gen_below(287) < 277
        } else {
            rng.gen_below(LOSS_BURST_PROBABILITY.1) < LOSS_BURST_PROBABILITY.0
        };
        if in_burst || rng.gen_below(SINGLE_LOSS_PROBABILITY.1) < SINGLE_LOSS_PROBABILITY.0 {
            continue;
        }
        let now = sequence_number as f64 * HEARTBEAT_INTERVAL_SECS
            + HEARTBEAT_JITTER_SECS * rng.gen_standard_normal();
        let inter_arrival_secs = now - last_arrival_secs;
        last_arrival_secs = now;
        // The detector is evaluated only once its window is full.
        if window.inter_arrival_times.len() == WINDOW_SIZE {
            evaluated_heartbeats += 1;
            for (index, &(_, deviations)) in PHI_THRESHOLDS.iter().enumerate() {
                let timeout_secs = window.mean() + deviations * window.std_deviation();
                mistake_counts[index] += u32::from(inter_arrival_secs > timeout_secs);
                timeout_sums[index] += timeout_secs;
            }
        }
        window.push(inter_arrival_secs);
    }
    let evaluated_secs = f64::from(evaluated_heartbeats) * HEARTBEAT_INTERVAL_SECS;
    let to_quality = |(mistake_count, timeout_sum): (u32, f64)| DetectorQuality {
        false_suspicions_per_second: f64::from(mistake_count) / evaluated_secs,
        // On average, a crash happens half a heartbeat interval after the last heartbeat.
        detection_time_secs: timeout_sum / f64::from(evaluated_heartbeats) - HEARTBEAT_INTERVAL_SECS / 2.0,
    };
    mistake_counts.into_iter().zip(timeout_sums).map(to_quality).collect()
}

/// A sliding window of the most recent intervals between heartbeats, with running sums for their mean and
/// variance.
#[derive(Debug, Default)]
struct ArrivalWindow {
    inter_arrival_times: VecDeque<f64>,
    inter_arrival_sum_secs: f64,
    sum_of_squares: f64,
}

impl ArrivalWindow {
    fn push(&mut self, inter_arrival_secs: f64) {
        if self.inter_arrival_times.len() == WINDOW_SIZE
            && let Some(evicted) = self.inter_arrival_times.pop_front()
        {
            self.inter_arrival_sum_secs -= evicted;
            self.sum_of_squares -= evicted * evicted;
        }
        self.inter_arrival_times.push_back(inter_arrival_secs);
        self.inter_arrival_sum_secs += inter_arrival_secs;
        self.sum_of_squares += inter_arrival_secs * inter_arrival_secs;
    }

    fn mean(&self) -> f64 {
        self.inter_arrival_sum_secs / self.inter_arrival_times.len() as f64
    }

    fn std_deviation(&self) -> f64 {
        (self.sum_of_squares / self.inter_arrival_times.len() as f64 - self.mean() * self.mean())
            .max(0.0)
            .sqrt()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn higher_phi_threshold_gives_fewer_false_suspicions_but_slower_detection() {
        let qualities = evaluate_phi_thresholds(300_000, &mut LabRng::new(1, "accrual", 0));
        for pair in qualities.windows(2) {
            assert!(
                pair[0].false_suspicions_per_second >= pair[1].false_suspicions_per_second
                    && pair[0].detection_time_secs < pair[1].detection_time_secs
            );
        }
        let at_threshold_8 = qualities[3];
        let at_threshold_12 = qualities[5];
        assert!(
            at_threshold_8.false_suspicions_per_second > 3.0 * at_threshold_12.false_suspicions_per_second,
            "{at_threshold_8:?} {at_threshold_12:?}"
        );
        assert!(
            at_threshold_12.detection_time_secs < 2.5 * at_threshold_8.detection_time_secs,
            "{at_threshold_8:?} {at_threshold_12:?}"
        );
    }

    #[test]
    fn window_evicts_the_oldest_interval_when_full() {
        let mut window = ArrivalWindow::default();
        window.push(50.0);
        for index in 0..WINDOW_SIZE {
            window.push(if index % 2 == 0 { 1.0 } else { 3.0 });
        }
        assert!((window.mean() - 2.0).abs() < 1e-9 && (window.std_deviation() - 1.0).abs() < 1e-9);
    }
}
