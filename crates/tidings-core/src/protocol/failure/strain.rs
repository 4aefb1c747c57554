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
pub(crate) struct Strain {
    /// How often the usual was halved.
    halved: u32,
    /// The answers since the last round: those that came in time, and those that came late. And how many did not come
    /// in time.
    timely: u32,
    late: u32,
    missed: u32,
    /// How many rounds in a row began late, and whether this node slept since the last one.
    behind: u32,
    has_slept: bool,
}

/// How often the usual is halved at most.
const MOST: u32 = 8;

impl Strain {
    /// An exchange was answered.
    pub(crate) fn answered(&mut self, is_late: bool) {
        *(if is_late { &mut self.late } else { &mut self.timely }) += 1;
    }

    /// This many exchanges were not answered in time.
    pub(crate) fn missed(&mut self, count: usize) {
        self.missed = self.missed.saturating_add(u32::try_from(count).unwrap_or(u32::MAX));
    }

    /// This node was told the time long after its round was due.
    pub(crate) fn slept(&mut self) {
        self.has_slept = true;
    }

    /// A round begins, so much later than planned. Answers take as long as `trip` now.
    pub(crate) fn begin_round(&mut self, behind: Duration, trip: Duration, interval: Duration) {
        let is_behind = behind > (interval / 8).max(Duration::from_millis(20));
        let has_slept = std::mem::take(&mut self.has_slept);
        self.behind = if is_behind || has_slept { self.behind.saturating_add(1) } else { 0 };
        // Where many nodes fill a machine together, no one of them has to wait for long. But their answers do.
        let is_full = self.missed > self.timely && trip > interval / 20 && behind > interval / 200;
        let is_strained = is_behind || is_full || 2 * self.late > self.timely;
        self.halved = match is_strained && !flaw!(Unrelenting) {
            true => (self.halved + 2).min(MOST),
            false => self.halved.saturating_sub(1),
        };
        self.timely = 0;
        self.late = 0;
        self.missed = 0;
    }

    /// What is left of `usual`.
    pub(crate) fn of(&self, usual: u32) -> u32 {
        usual >> self.halved
    }

    /// How long to wait now where `usual` is enough without strain.
    pub(crate) fn stretched(&self, usual: Duration) -> Duration {
        usual * (1 << self.halved)
    }

    /// How many rounds in a row began late.
    pub(crate) fn behind(&self) -> u32 {
        self.behind
    }

    /// How often the usual is halved now.
    pub(crate) fn halved(&self) -> u32 {
        self.halved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn late_answers_quarter_what_is_done_and_timely_ones_double_it() {
        let mut strain = Strain::default();
        let mut left = |late: bool| {
            strain.answered(late);
            strain.begin_round(Duration::ZERO, Duration::ZERO, SECOND);
            strain.of(64)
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
        let mut strain = Strain::default();
        for _ in 0..9 {
            strain.begin_round(Duration::from_millis(5), Duration::ZERO, SECOND);
        }
        assert_eq!((strain.of(64), strain.behind()), (64, 0));
        strain.missed(2);
        strain.begin_round(SECOND / 40, SECOND / 40, SECOND);
        assert_eq!(strain.of(64), 64, "two dead nodes");
        strain.missed(2);
        strain.begin_round(SECOND / 40, SECOND / 4, SECOND);
        assert_eq!((strain.of(64), strain.behind()), (16, 0), "two busy ones");
        strain.begin_round(SECOND / 40, Duration::ZERO, SECOND);
        strain.begin_round(SECOND / 40, Duration::ZERO, SECOND);
        strain.begin_round(SECOND / 4, Duration::ZERO, SECOND);
        strain.begin_round(SECOND / 4, Duration::ZERO, SECOND);
        assert_eq!((strain.of(64), strain.behind()), (4, 2));
        assert_eq!(strain.stretched(SECOND), 16 * SECOND);
        strain.slept();
        strain.begin_round(SECOND / 4, Duration::ZERO, SECOND);
        strain.begin_round(Duration::ZERO, Duration::ZERO, SECOND);
        assert_eq!(strain.behind(), 0, "a sleep counts for one round");
    }
}
