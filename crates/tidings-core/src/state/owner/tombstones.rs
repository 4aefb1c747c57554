//! When an owner collects its tombstones.

use std::time::Duration;

use crate::types::time::Moment;

/// Decides when tombstones are collected. They are collected all at once, since a node that has not heard of one of
/// them gets the whole state anew in any case.
#[derive(Debug, Default)]
pub(crate) struct TombstoneCollector {
    /// Since when there have been tombstones, if there are any.
    oldest_tombstone_at: Option<Moment>,
    /// When something was written last.
    last_write_at: Option<Moment>,
    /// When tombstones were last collected.
    last_collection_at: Option<Moment>,
}

impl TombstoneCollector {
    /// Notes a write at `now`, and whether there are tombstones after it.
    pub(crate) fn on_write(&mut self, leaves_tombstones: bool, now: Moment) {
        self.last_write_at = Some(now);
        self.track_tombstones(leaves_tombstones, now);
    }

    /// Notes whether there are tombstones at `now`.
    pub(crate) fn track_tombstones(&mut self, has_tombstones: bool, now: Moment) {
        self.oldest_tombstone_at = has_tombstones.then(|| self.oldest_tombstone_at.unwrap_or(now));
    }

    /// Notes that the tombstones are collected at `now`.
    pub(crate) fn on_collection(&mut self, now: Moment) {
        self.oldest_tombstone_at = None;
        self.last_collection_at = Some(now);
    }

    /// Whether the oldest tombstone is older than `grace`, and the last write had the time to `spread`. Otherwise many
    /// nodes would lack that write, and need the whole state. The collection waits for that for a quarter of the grace
    /// at most. Between two collections there is a quarter of the grace at least.
    pub(crate) fn is_collection_due(&self, now: Moment, grace: Duration, spread: Duration) -> bool {
        let Some(age) = self.oldest_tombstone_at.map(|since| now.since(since)) else { return false };
        let has_passed = |since: Option<Moment>, span| since.is_none_or(|since| now.since(since) >= span);
        let is_told = has_passed(self.last_write_at, spread) || age >= grace + grace / 4;
        age >= grace && is_told && has_passed(self.last_collection_at, grace / 4)
    }

    /// Whether tombstones may be collected earlier, since they leave no room. That needs a time of `span` since the
    /// last collection.
    pub(crate) fn can_collect_early(&self, now: Moment, span: Duration) -> bool {
        self.last_collection_at.is_none_or(|collected| now.since(collected) >= span)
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
        let mut collector = TombstoneCollector::default();
        let is_due =
            |collector: &TombstoneCollector, seconds| collector.is_collection_due(at(seconds), GRACE, SPREAD);
        collector.on_write(false, at(0));
        assert!(!is_due(&collector, 1_000), "there is none");
        collector.on_write(true, at(1_000));
        collector.on_write(true, at(1_395));
        assert!(!is_due(&collector, 1_399), "none is old");
        assert!(!is_due(&collector, 1_400), "something is on its way");
        assert!(is_due(&collector, 1_405));
        collector.on_write(true, at(1_499));
        assert!(!is_due(&collector, 1_499));
        assert!(is_due(&collector, 1_500), "but not for ever");
        collector.on_collection(at(1_500));
        assert!(!is_due(&collector, 9_000));
        assert!(
            !collector.can_collect_early(at(1_509), SPREAD) && collector.can_collect_early(at(1_510), SPREAD)
        );
    }
}
