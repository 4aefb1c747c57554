//! The phi accrual detector of Hayashibara, Défago, Yared and Katayama 2004. It fits a normal distribution to the last
//! thousand intervals between heartbeats.

use std::collections::VecDeque;

use crate::chance::Chance;

/// How a detector did on a trace of heartbeats.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Watched {
    /// How often it suspected the living sender, per second.
    pub(crate) mistakes: f64,
    /// After how many seconds it detects a crash, as the mean over all moments at which the sender can crash.
    pub(crate) detection: f64,
}

/// Thresholds. For each, the number of deviations above the mean at which a normal distribution reaches it.
pub(crate) const THRESHOLDS: [(f64, f64); 8] = [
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
const PERIOD: f64 = 0.1039;

/// How early or late a heartbeat is: a standard deviation, in seconds. That of the interval between two heartbeats is
/// larger by a factor of root two. The paper gives 0.104 s, which comes from its outages. This value is chosen so that
/// the gap after a single loss is beyond threshold 8 and within threshold 12. That is how the paper explains its cliff.
const JITTER: f64 = 0.013;

/// How many intervals the detector remembers.
const WINDOW: usize = 1_000;

/// Of a thousand heartbeats, four are lost: two one by one, and two in bursts. As in the paper, a burst has 28.7
/// heartbeats on average: it goes on with a chance of 277 in 287.
const SINGLE: (usize, usize) = (2, 1_000);
const BURST: (usize, usize) = (2_000, 28_700_000);

/// Watches a trace with each of the thresholds. `heartbeats` is the length of the trace.
pub(crate) fn watch(heartbeats: usize, chance: &mut Chance) -> Vec<Watched> {
    let mut window = Window::default();
    let mut mistakes = [0_u32; THRESHOLDS.len()];
    let mut waits = [0.0; THRESHOLDS.len()];
    let mut last = 0.0;
    let mut heard = 0_u32;
    let mut in_burst = false;
    for number in 1..=heartbeats {
        in_burst = if in_burst { chance.below(287) < 277 } else { chance.below(BURST.1) < BURST.0 };
        if in_burst || chance.below(SINGLE.1) < SINGLE.0 {
            continue;
        }
        let now = number as f64 * PERIOD + JITTER * chance.normal();
        let gap = now - last;
        last = now;
        // A detector counts only once its window is full.
        if window.gaps.len() == WINDOW {
            heard += 1;
            for ((_, deviations), (mistakes, waits)) in
                THRESHOLDS.iter().zip(mistakes.iter_mut().zip(&mut waits))
            {
                let patience = window.mean() + deviations * window.deviation();
                *mistakes += u32::from(gap > patience);
                *waits += patience;
            }
        }
        window.push(gap);
    }
    let seconds = f64::from(heard) * PERIOD;
    let watched = |(mistakes, waits): (u32, f64)| Watched {
        mistakes: f64::from(mistakes) / seconds,
        // On average, a crash comes half a period after the last heartbeat.
        detection: waits / f64::from(heard) - PERIOD / 2.0,
    };
    mistakes.into_iter().zip(waits).map(watched).collect()
}

/// The last intervals between heartbeats, with their sum and the sum of their squares.
#[derive(Debug, Default)]
struct Window {
    gaps: VecDeque<f64>,
    sum: f64,
    squares: f64,
}

impl Window {
    fn push(&mut self, gap: f64) {
        if self.gaps.len() == WINDOW
            && let Some(old) = self.gaps.pop_front()
        {
            self.sum -= old;
            self.squares -= old * old;
        }
        self.gaps.push_back(gap);
        self.sum += gap;
        self.squares += gap * gap;
    }

    fn mean(&self) -> f64 {
        self.sum / self.gaps.len() as f64
    }

    fn deviation(&self) -> f64 {
        (self.squares / self.gaps.len() as f64 - self.mean() * self.mean()).max(0.0).sqrt()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patience_costs_little_and_saves_mistakes() {
        let watched = watch(300_000, &mut Chance::new(1, "accrual", 0));
        for pair in watched.windows(2) {
            assert!(pair[0].mistakes >= pair[1].mistakes && pair[0].detection < pair[1].detection);
        }
        let eight = watched[3];
        let twelve = watched[5];
        assert!(eight.mistakes > 3.0 * twelve.mistakes, "{eight:?} {twelve:?}");
        assert!(twelve.detection < 2.5 * eight.detection, "{eight:?} {twelve:?}");
    }

    #[test]
    fn the_window_forgets() {
        let mut window = Window::default();
        window.push(50.0);
        for number in 0..WINDOW {
            window.push(if number % 2 == 0 { 1.0 } else { 3.0 });
        }
        assert!((window.mean() - 2.0).abs() < 1e-9 && (window.deviation() - 1.0).abs() < 1e-9);
    }
}
