//! When news must have arrived, and when news that is still missing counts as stuck.

use crate::results::finding_class::stuck_after_secs;
use crate::results::time_set::{DISTANT_FUTURE, DISTANT_PAST, ElapsedSecs, TimeSet};

/// The times from which one missing result is late, and stuck.
#[derive(Debug, Clone, Copy)]
pub(super) struct DueTimes {
    pub(super) late_at: ElapsedSecs,
    pub(super) stuck_at: ElapsedSecs,
}

impl DueTimes {
    /// Returns the times for a deadline of `secs` that passed at `late_at`, and that no fault interrupts.
    pub(super) fn missed_at(late_at: ElapsedSecs, secs: f64) -> Self {
        Self { late_at, stuck_at: late_at - secs + stuck_after_secs(secs) }
    }
}

/// A promise that news arrives once the circumstances in `applies` have lasted for `secs`.
#[derive(Clone)]
struct Deadline {
    applies: TimeSet,
    secs: f64,
    /// The times that do not count towards `secs`.
    backlog: TimeSet,
}

/// The deadlines for one kind of news, of which the first to pass counts.
#[derive(Default, Clone)]
pub(super) struct Deadlines(Vec<Deadline>);

impl Deadlines {
    pub(super) fn or(self, applies: TimeSet, secs: f64) -> Self {
        self.or_behind(&TimeSet::default(), applies, secs)
    }

    pub(super) fn or_behind(mut self, backlog: &TimeSet, applies: TimeSet, secs: f64) -> Self {
        self.0.push(Deadline { applies, secs, backlog: backlog.clone() });
        self
    }

    /// Returns the time before which all news must have arrived by `now`.
    pub(super) fn horizon(&self, now: ElapsedSecs) -> ElapsedSecs {
        let horizons = self
            .0
            .iter()
            .map(|deadline| deadline.applies.last_stretch_start(now, deadline.secs, &deadline.backlog));
        horizons.fold(DISTANT_PAST, f64::max)
    }

    /// Returns when news from `published_at` is due. The `detection_secs` that its owner had before then are
    /// part of the deadline.
    pub(super) fn due_times(&self, published_at: ElapsedSecs, detection_secs: f64) -> DueTimes {
        let mut due = DueTimes { late_at: DISTANT_FUTURE, stuck_at: DISTANT_FUTURE };
        for Deadline { applies, secs, backlog } in &self.0 {
            let late_at = applies.first_stretch_end_excluding(published_at, *secs, backlog);
            // A fault suspends the count until the deadline has passed again. If it reset the count, frequent faults
            // would keep every result from becoming stuck.
            let excused = applies.delay_starts(*secs).complement().union(backlog);
            let max_overdue_secs = stuck_after_secs(detection_secs + secs) - detection_secs - secs;
            let stuck_at = TimeSet::default().complement().first_stretch_end_excluding(
                late_at,
                max_overdue_secs,
                &excused,
            );
            due = DueTimes { late_at: due.late_at.min(late_at), stuck_at: due.stuck_at.min(stuck_at) };
        }
        due
    }

    /// Returns the due times of a doubt that first shows at `now`, as if its correction had just become late.
    pub(super) fn missed_at(&self, now: ElapsedSecs, detection_secs: f64) -> DueTimes {
        DueTimes { late_at: now, ..self.due_times(self.horizon(now), detection_secs) }
    }
}
