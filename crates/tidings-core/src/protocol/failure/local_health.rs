//! How overloaded this node and its peers are, and how much it may therefore do besides its rounds.
//!
//! A node that gets no answer asks again, asks others to ask, and looks who is there at all. That finds dead nodes soon.
//! Where nodes are too busy to answer in time, it keeps them busy: overload would go on after its cause is gone. A dead
//! node never answers, and a busy one answers late. So after each interval in which many answers were late, or this node's
//! own round was, the node does a quarter as much besides its rounds. After each other interval it does twice as much again,
//! up to the usual. It gives up faster than it takes back: otherwise the nodes of a busy machine fill it again as soon as
//! there is a little room.

use std::time::Duration;

/// How much less than usual a node does besides its rounds.
#[derive(Debug, Default)]
pub(crate) struct LocalHealth {
    /// How often the usual was halved.
    backoff_level: u32,
    /// The answers since the last round: those that came in time, and those that came late. And how many did not come
    /// in time.
    timely_answers: u32,
    late_answers: u32,
    missed_answers: u32,
    /// How many rounds in a row began late, and whether this node slept since the last one.
    consecutive_late_rounds: u32,
    was_paused: bool,
}

/// How often the usual is halved at most.
const MAX_BACKOFF_LEVEL: u32 = 8;

impl LocalHealth {
    /// An exchange was answered.
    pub(crate) fn record_answer(&mut self, is_late: bool) {
        *(if is_late { &mut self.late_answers } else { &mut self.timely_answers }) += 1;
    }

    /// This many exchanges were not answered in time.
    pub(crate) fn record_missed_answers(&mut self, count: usize) {
        self.missed_answers = self.missed_answers.saturating_add(u32::try_from(count).unwrap_or(u32::MAX));
    }

    /// This node was told the time long after its round was due.
    pub(crate) fn record_pause(&mut self) {
        self.was_paused = true;
    }

    /// A round begins, so much later than planned. Answers take as long as `trip` now.
    pub(crate) fn begin_round(&mut self, behind: Duration, trip: Duration, interval: Duration) {
        let is_behind = behind > (interval / 8).max(Duration::from_millis(20));
        let has_slept = std::mem::take(&mut self.was_paused);
        self.consecutive_late_rounds =
            if is_behind || has_slept { self.consecutive_late_rounds.saturating_add(1) } else { 0 };
        // Where many nodes fill a machine together, no one of them has to wait for long. But their answers do.
        let is_full =
            self.missed_answers > self.timely_answers && trip > interval / 20 && behind > interval / 200;
        let is_strained = is_behind || is_full || 2 * self.late_answers > self.timely_answers;
        self.backoff_level = match is_strained && !planted!(IgnoresLocalHealth) {
            true => (self.backoff_level + 2).min(MAX_BACKOFF_LEVEL),
            false => self.backoff_level.saturating_sub(1),
        };
        self.timely_answers = 0;
        self.late_answers = 0;
        self.missed_answers = 0;
    }

    /// What is left of `usual`.
    pub(crate) fn scale_budget(&self, usual: u32) -> u32 {
        usual >> self.backoff_level
    }

    /// How long to wait now where `usual` is enough without strain.
    pub(crate) fn scale_delay(&self, usual: Duration) -> Duration {
        usual * (1 << self.backoff_level)
    }

    /// How many rounds in a row began late.
    pub(crate) fn consecutive_late_rounds(&self) -> u32 {
        self.consecutive_late_rounds
    }

    /// How often the usual is halved now.
    pub(crate) fn backoff_level(&self) -> u32 {
        self.backoff_level
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn late_answers_quarter_what_is_done_and_timely_ones_double_it() {
        let mut strain = LocalHealth::default();
        let mut left = |late: bool| {
            strain.record_answer(late);
            strain.begin_round(Duration::ZERO, Duration::ZERO, SECOND);
            strain.scale_budget(64)
        };
        assert_eq!(
            [true, true, true, false, true, false, false, false].map(&mut left),
            [16, 4, 1, 2, 0, 1, 2, 4]
        );
        assert_eq!([true; 9].map(&mut left).last(), Some(&0));
    }

    /// A dead node never answers, however many there are.
    #[test]
    fn answers_that_never_come_change_nothing() {
        let mut strain = LocalHealth::default();
        for _ in 0..9 {
            strain.begin_round(Duration::from_millis(5), Duration::ZERO, SECOND);
        }
        assert_eq!((strain.scale_budget(64), strain.consecutive_late_rounds()), (64, 0));
        strain.record_missed_answers(2);
        strain.begin_round(SECOND / 40, SECOND / 40, SECOND);
        assert_eq!(strain.scale_budget(64), 64, "two dead nodes");
        strain.record_missed_answers(2);
        strain.begin_round(SECOND / 40, SECOND / 4, SECOND);
        assert_eq!((strain.scale_budget(64), strain.consecutive_late_rounds()), (16, 0), "two busy ones");
        strain.begin_round(SECOND / 40, Duration::ZERO, SECOND);
        strain.begin_round(SECOND / 40, Duration::ZERO, SECOND);
        strain.begin_round(SECOND / 4, Duration::ZERO, SECOND);
        strain.begin_round(SECOND / 4, Duration::ZERO, SECOND);
        assert_eq!((strain.scale_budget(64), strain.consecutive_late_rounds()), (4, 2));
        assert_eq!(strain.scale_delay(SECOND), 16 * SECOND);
        strain.record_pause();
        strain.begin_round(SECOND / 4, Duration::ZERO, SECOND);
        strain.begin_round(Duration::ZERO, Duration::ZERO, SECOND);
        assert_eq!(strain.consecutive_late_rounds(), 0, "a sleep counts for one round");
    }
}
