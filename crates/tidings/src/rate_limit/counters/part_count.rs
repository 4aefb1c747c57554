//! How the copies of one part's count are added to and merged (rule 2 in docs/protocol/counters.md).

use super::page::{PartCount, Tally};

impl PartCount {
    pub(super) fn sum(self) -> i64 {
        self.all_runs().sum
    }

    pub(super) fn has_room_for(self, amount: i64) -> bool {
        self.sum().checked_add(amount).and(self.latest.sum.checked_add(amount)).is_some()
    }

    /// Returns the count after the origin has added `amount` in its run `run`.
    pub(super) fn added(mut self, amount: i64, run: u64) -> Self {
        if self.run != run {
            // A clock that went back must not place this run before one that it includes.
            let run = run.max(self.run.saturating_add(1));
            self = Self { run, latest: Tally::default(), earlier: self.all_runs() };
        }
        Self { latest: self.latest.plus(Tally { revision: 1, sum: amount }), ..self }
    }

    /// Returns a count with everything that either copy knows.
    pub(super) fn merged(self, other: Self) -> Self {
        let (older, newer) = if self.run <= other.run { (self, other) } else { (other, self) };
        if older.run < newer.run {
            return Self { earlier: newer.earlier.max(older.all_runs()), ..newer };
        }
        Self { latest: newer.latest.max(older.latest), earlier: newer.earlier.max(older.earlier), ..newer }
    }

    fn all_runs(self) -> Tally {
        self.earlier.plus(self.latest)
    }
}

impl Tally {
    fn plus(self, other: Self) -> Self {
        Self {
            revision: self.revision.saturating_add(other.revision),
            sum: self.sum.saturating_add(other.sum),
        }
    }
}
