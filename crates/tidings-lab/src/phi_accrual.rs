//! The phi accrual detector of Hayashibara, Défago, Yared and Katayama 2004. It fits a normal distribution to the last
//! thousand intervals between heartbeats.

use std::collections::VecDeque;

use crate::rng::LabRng;

/// How a detector did on a trace of heartbeats.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DetectorQuality {
    /// How often it suspected the living sender, per second.
    pub(crate) mistakes_per_second: f64,
    /// After how many seconds it detects a crash, as the mean over all moments at which the sender can crash.
    pub(crate) detection_time_secs: f64,
}

/// Thresholds. For each, the number of deviations above the mean at which a normal distribution reaches it.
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

/// The heartbeat interval of the paper's trace, in seconds.
const HEARTBEAT_INTERVAL_SECS: f64 = 0.1039;

/// How early or late a heartbeat is: a standard deviation, in seconds. That of the interval between two heartbeats is
/// larger by a factor of root two. The paper gives 0.104 s, which comes from its outages. This value is chosen so that
/// the gap after a single loss is beyond threshold 8 and within threshold 12. That is how the paper explains its cliff.
const HEARTBEAT_JITTER_SECS: f64 = 0.013;

/// How many intervals the detector remembers.
const WINDOW_SIZE: usize = 1_000;

/// Of a thousand heartbeats, four are lost: two one by one, and two in bursts. As in the paper, a burst has 28.7
/// heartbeats on average: it goes on with a chance of 277 in 287.
const SINGLE_LOSS_RATIO: (usize, usize) = (2, 1_000);
const BURST_START_RATIO: (usize, usize) = (2_000, 28_700_000);

/// Watches a trace with each of the thresholds. `heartbeats` is the length of the trace.
pub(crate) fn evaluate_thresholds(heartbeats: usize, chance: &mut LabRng) -> Vec<DetectorQuality> {
    let mut window = ArrivalWindow::default();
    let mut mistakes = [0_u32; PHI_THRESHOLDS.len()];
    let mut waits = [0.0; PHI_THRESHOLDS.len()];
    let mut last = 0.0;
    let mut heard = 0_u32;
    let mut in_burst = false;
    for number in 1..=heartbeats {
        in_burst = if in_burst {
            chance.gen_below(287) < 277
        } else {
            chance.gen_below(BURST_START_RATIO.1) < BURST_START_RATIO.0
        };
        if in_burst || chance.gen_below(SINGLE_LOSS_RATIO.1) < SINGLE_LOSS_RATIO.0 {
            continue;
        }
        let now =
            number as f64 * HEARTBEAT_INTERVAL_SECS + HEARTBEAT_JITTER_SECS * chance.gen_standard_normal();
        let gap = now - last;
        last = now;
        // A detector counts only once its window is full.
        if window.inter_arrival_times.len() == WINDOW_SIZE {
            heard += 1;
            for ((_, deviations), (mistakes, waits)) in
                PHI_THRESHOLDS.iter().zip(mistakes.iter_mut().zip(&mut waits))
            {
                let patience = window.mean() + deviations * window.std_deviation();
                *mistakes += u32::from(gap > patience);
                *waits += patience;
            }
        }
        window.push(gap);
    }
    let seconds = f64::from(heard) * HEARTBEAT_INTERVAL_SECS;
    let watched = |(mistakes, waits): (u32, f64)| DetectorQuality {
        mistakes_per_second: f64::from(mistakes) / seconds,
        // On average, a crash comes half a period after the last heartbeat.
        detection_time_secs: waits / f64::from(heard) - HEARTBEAT_INTERVAL_SECS / 2.0,
    };
    mistakes.into_iter().zip(waits).map(watched).collect()
}

/// The last intervals between heartbeats, with their sum and the sum of their squares.
#[derive(Debug, Default)]
struct ArrivalWindow {
    inter_arrival_times: VecDeque<f64>,
    sum: f64,
    sum_of_squares: f64,
}

impl ArrivalWindow {
    fn push(&mut self, gap: f64) {
        if self.inter_arrival_times.len() == WINDOW_SIZE
            && let Some(old) = self.inter_arrival_times.pop_front()
        {
            self.sum -= old;
            self.sum_of_squares -= old * old;
        }
        self.inter_arrival_times.push_back(gap);
        self.sum += gap;
        self.sum_of_squares += gap * gap;
    }

    fn mean(&self) -> f64 {
        self.sum / self.inter_arrival_times.len() as f64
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
    fn patience_costs_little_and_saves_mistakes() {
        let watched = evaluate_thresholds(300_000, &mut LabRng::new(1, "accrual", 0));
        for pair in watched.windows(2) {
            assert!(
                pair[0].mistakes_per_second >= pair[1].mistakes_per_second
                    && pair[0].detection_time_secs < pair[1].detection_time_secs
            );
        }
        let eight = watched[3];
        let twelve = watched[5];
        assert!(eight.mistakes_per_second > 3.0 * twelve.mistakes_per_second, "{eight:?} {twelve:?}");
        assert!(twelve.detection_time_secs < 2.5 * eight.detection_time_secs, "{eight:?} {twelve:?}");
    }

    #[test]
    fn the_window_forgets() {
        let mut window = ArrivalWindow::default();
        window.push(50.0);
        for number in 0..WINDOW_SIZE {
            window.push(if number % 2 == 0 { 1.0 } else { 3.0 });
        }
        assert!((window.mean() - 2.0).abs() < 1e-9 && (window.std_deviation() - 1.0).abs() < 1e-9);
    }
}
