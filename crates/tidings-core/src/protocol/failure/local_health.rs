//! Detects overload and throttles the traffic beyond the regular gossip rounds, such as retries, indirect
//! probes and rumors.
//!
//! That traffic finds crashed nodes quickly, but can keep busy nodes overloaded after the cause is gone. A
//! crashed node never responds, whereas a busy one responds late. So a gossip interval with many late
//! responses, or in which the node cannot get CPU time, quarters the budgets, and any other interval doubles them again. Recovery
//! is slower than backoff, because otherwise the nodes on a busy machine would saturate it again at once. The
//! idea is Lifeguard's local health multiplier, but it scales budgets instead of probe timeouts.

use std::time::Duration;

/// An estimate of how overloaded this node and its peers are, which scales down probes and rumors.
#[derive(Debug, Default)]
pub(crate) struct LocalHealth {
    /// The number of times that the budgets for probes and rumors are currently halved.
    backoff_level: u32,
    /// The number of responses that arrived in time during the current round.
    timely_answers: u32,
    /// The number of responses that arrived after their timeout during the current round.
    late_answers: u32,
    /// The number of exchanges that timed out during the current round.
    missed_answers: u32,
    /// The number of consecutive rounds that began late or after a pause.
    consecutive_late_rounds: u32,
    /// Whether this process was paused during the current round.
    was_paused: bool,
    /// The shortest delay in the current round of a timer that was set right after a stall. `None` if there was
    /// no stall.
    delay_after_stall: Option<Duration>,
    /// The delay that even this node's promptest timers had when it was last measured.
    standing_delay: Duration,
}

/// The maximum number of times that overload halves the budgets for probes and rumors.
const MAX_BACKOFF_LEVEL: u32 = 8;

/// Returns the delay beyond which a timer counts as late, and its process as stalled.
pub(crate) fn max_timer_delay(interval: Duration) -> Duration {
    (interval / 8).max(Duration::from_millis(20))
}

impl LocalHealth {
    /// Counts a response to an exchange as either timely or late.
    pub(crate) fn record_answer(&mut self, is_late: bool) {
        if is_late {
            self.late_answers += 1;
        } else {
            self.timely_answers += 1;
        }
    }

    /// Counts `count` exchanges that timed out without a response.
    pub(crate) fn record_missed_answers(&mut self, count: usize) {
        self.missed_answers = self.missed_answers.saturating_add(u32::try_from(count).unwrap_or(u32::MAX));
    }

    /// Records that this process was paused, so that it ran long after its round was due.
    pub(crate) fn record_pause(&mut self) {
        self.was_paused = true;
    }

    /// Records the delay of a timer that was set right after a stall.
    pub(crate) fn record_delay_after_stall(&mut self, delay: Duration) {
        self.delay_after_stall = Some(self.delay_after_stall.map_or(delay, |shortest| shortest.min(delay)));
    }

    /// Adjusts the backoff level from the last round's observations, and resets the counters. `round_delay`
    /// is how much later than scheduled the new round begins.
    pub(crate) fn begin_round(&mut self, round_delay: Duration, rtt: Duration, interval: Duration) {
        let is_round_late = round_delay > max_timer_delay(interval);
        let was_paused = std::mem::take(&mut self.was_paused);
        self.consecutive_late_rounds =
            if is_round_late || was_paused { self.consecutive_late_rounds.saturating_add(1) } else { 0 };
        // A process that is merely stopped now and then, as under a CPU quota, runs promptly in between. As in
        // CoDel, only a delay that never goes away means that work is queueing up.
        if let Some(delay) = self.delay_after_stall.take() {
            self.standing_delay = delay;
        } else if self.consecutive_late_rounds == 0 {
            self.standing_delay = round_delay;
        }
        let standing_delay = if planted!(ThrottlesOnLateTimers) { round_delay } else { self.standing_delay };
        // When many nodes saturate one machine together, each round is only slightly late, but responses are
        // slow.
        let is_machine_saturated = self.missed_answers > self.timely_answers
            && rtt > interval / 20
            && standing_delay > interval / 200;
        let is_starved = standing_delay > max_timer_delay(interval);
        let are_answers_late = 2 * self.late_answers > self.timely_answers;
        let is_overloaded = is_starved || is_machine_saturated || are_answers_late;
        self.backoff_level = if is_overloaded && !planted!(IgnoresLocalHealth) {
            (self.backoff_level + 2).min(MAX_BACKOFF_LEVEL)
        } else {
            self.backoff_level.saturating_sub(1)
        };
        self.timely_answers = 0;
        self.late_answers = 0;
        self.missed_answers = 0;
    }

    /// Returns `normal_budget`, halved once for each backoff level.
    pub(crate) fn scale_budget(&self, normal_budget: u32) -> u32 {
        normal_budget >> self.backoff_level
    }

    /// Returns `normal_delay`, doubled once for each backoff level.
    pub(crate) fn scale_delay(&self, normal_delay: Duration) -> Duration {
        normal_delay * (1 << self.backoff_level)
    }

    /// Returns the number of consecutive rounds that began late or after a pause.
    pub(crate) fn consecutive_late_rounds(&self) -> u32 {
        self.consecutive_late_rounds
    }

    /// Returns whether the budgets are at their minimum, which takes several overloaded rounds.
    pub(crate) fn is_starved(&self) -> bool {
        self.backoff_level == MAX_BACKOFF_LEVEL
    }

    /// Returns how many times the budgets for probes and rumors are currently halved. Zero means no overload.
    pub(crate) fn backoff_level(&self) -> u32 {
        self.backoff_level
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn budget_shrinks_on_late_answers_and_recovers_on_timely_answers() {
        let mut health = LocalHealth::default();
        let mut budget_after_round = |is_late: bool| {
            health.record_answer(is_late);
            health.begin_round(Duration::ZERO, Duration::ZERO, SECOND);
            health.scale_budget(64)
        };
        assert_eq!(
            [true, true, true, false, true, false, false, false].map(&mut budget_after_round),
            [16, 4, 1, 2, 0, 1, 2, 4]
        );
        assert_eq!([true; 9].map(&mut budget_after_round).last(), Some(&0));
    }

    /// Crashed nodes never respond, so missing responses alone must not count as overload.
    #[test]
    fn missed_answers_reduce_the_budget_only_with_signs_of_overload() {
        let mut health = LocalHealth::default();
        for _ in 0..9 {
            health.begin_round(Duration::from_millis(5), Duration::ZERO, SECOND);
        }
        assert_eq!((health.scale_budget(64), health.consecutive_late_rounds()), (64, 0));
        health.record_missed_answers(2);
        health.begin_round(SECOND / 40, SECOND / 40, SECOND);
        assert_eq!(health.scale_budget(64), 64, "two dead nodes");
        health.record_missed_answers(2);
        health.begin_round(SECOND / 40, SECOND / 4, SECOND);
        assert_eq!((health.scale_budget(64), health.consecutive_late_rounds()), (16, 0), "two busy ones");
        health.begin_round(SECOND / 40, Duration::ZERO, SECOND);
        health.begin_round(SECOND / 40, Duration::ZERO, SECOND);
        for _ in 0..2 {
            health.record_delay_after_stall(SECOND / 4);
            health.begin_round(SECOND / 4, Duration::ZERO, SECOND);
        }
        assert_eq!((health.scale_budget(64), health.consecutive_late_rounds()), (4, 2));
        assert_eq!(health.scale_delay(SECOND), 16 * SECOND);
        health.record_pause();
        health.begin_round(SECOND / 4, Duration::ZERO, SECOND);
        health.begin_round(Duration::ZERO, Duration::ZERO, SECOND);
        assert_eq!(health.consecutive_late_rounds(), 0, "a sleep counts for one round");
    }
}
