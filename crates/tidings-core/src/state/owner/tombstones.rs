//! When an owner collects its tombstones.

use std::time::Duration;

use crate::types::time::Moment;

/// Decides when tombstones are collected. They are collected all at once, since a node that has not heard of one of
/// them gets the whole state anew in any case.
#[derive(Debug, Default)]
pub(crate) struct Collector {
    /// Since when there have been tombstones, if there are any.
    since: Option<Moment>,
    /// When something was written last.
    wrote: Option<Moment>,
    /// When tombstones were last collected.
    collected: Option<Moment>,
}

impl Collector {
    /// Notes a write at `now`, and whether there are tombstones after it.
    pub(crate) fn wrote(&mut self, leaves_tombstones: bool, now: Moment) {
        self.wrote = Some(now);
        self.look(leaves_tombstones, now);
    }

    /// Notes whether there are tombstones at `now`.
    pub(crate) fn look(&mut self, has_tombstones: bool, now: Moment) {
        self.since = has_tombstones.then(|| self.since.unwrap_or(now));
    }

    /// Notes that the tombstones are collected at `now`.
    pub(crate) fn collects(&mut self, now: Moment) {
        self.since = None;
        self.collected = Some(now);
    }

    /// Whether the oldest tombstone is older than `grace`, and the last write had the time to `spread`. Otherwise many
    /// nodes would lack that write, and need the whole state. The collection waits for that for a quarter of the grace
    /// at most. Between two collections there is a quarter of the grace at least.
    pub(crate) fn is_due(&self, now: Moment, grace: Duration, spread: Duration) -> bool {
        let Some(age) = self.since.map(|since| now.since(since)) else { return false };
        let has_passed = |since: Option<Moment>, span| since.is_none_or(|since| now.since(since) >= span);
        let is_told = has_passed(self.wrote, spread) || age >= grace + grace / 4;
        age >= grace && is_told && has_passed(self.collected, grace / 4)
    }

    /// Whether tombstones may be collected earlier, since they leave no room. That needs a time of `span` since the
    /// last collection.
    pub(crate) fn may_be_early(&self, now: Moment, span: Duration) -> bool {
        self.collected.is_none_or(|collected| now.since(collected) >= span)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(400);
    const SPREAD: Duration = Duration::from_secs(10);

    #[test]
    fn the_oldest_decides_and_what_was_just_written_is_waited_for() {
        let at = |seconds: i64| Moment::from_micros(seconds * 1_000_000);
        let mut collector = Collector::default();
        let is_due = |collector: &Collector, seconds| collector.is_due(at(seconds), GRACE, SPREAD);
        collector.wrote(false, at(0));
        assert!(!is_due(&collector, 1_000), "there is none");
        collector.wrote(true, at(1_000));
        collector.wrote(true, at(1_395));
        assert!(!is_due(&collector, 1_399), "none is old");
        assert!(!is_due(&collector, 1_400), "something is on its way");
        assert!(is_due(&collector, 1_405));
        collector.wrote(true, at(1_499));
        assert!(!is_due(&collector, 1_499));
        assert!(is_due(&collector, 1_500), "but not for ever");
        collector.collects(at(1_500));
        assert!(!is_due(&collector, 9_000));
        assert!(!collector.may_be_early(at(1_509), SPREAD) && collector.may_be_early(at(1_510), SPREAD));
    }
}
