//! Decides when the local node garbage-collects its tombstones.
//!
//! Only the owner starts a collection. Other nodes drop their copies when they learn the owner's new
//! `gc_version`.

use std::time::Duration;

use crate::types::time::Moment;

/// The schedule for garbage-collecting the local node's tombstones. All tombstones are collected at once,
/// because a peer that missed even one collected tombstone needs the whole state again anyway.
#[derive(Debug, Default)]
pub(crate) struct TombstoneCollector {
    /// When the oldest uncollected tombstone was created. `None` if there are no tombstones.
    oldest_tombstone_at: Option<Moment>,
    /// When the local node last wrote. `None` if it has not written yet.
    last_write_at: Option<Moment>,
    /// When tombstones were last collected.
    last_collection_at: Option<Moment>,
}

impl TombstoneCollector {
    /// Records a write at `now`, and whether the state contains tombstones afterwards.
    pub(crate) fn on_write(&mut self, leaves_tombstones: bool, now: Moment) {
        self.last_write_at = Some(now);
        self.track_tombstones(leaves_tombstones, now);
    }

    /// Records whether the state contains tombstones at `now`, which starts or clears the grace period.
    pub(crate) fn track_tombstones(&mut self, has_tombstones: bool, now: Moment) {
        self.oldest_tombstone_at = has_tombstones.then(|| self.oldest_tombstone_at.unwrap_or(now));
    }

    /// Records that the tombstones were collected at `now`.
    pub(crate) fn on_collection(&mut self, now: Moment) {
        self.oldest_tombstone_at = None;
        self.last_collection_at = Some(now);
    }

    /// Returns whether tombstones should be collected now, which requires that the oldest one is older than
    /// `grace`.
    ///
    /// The last write must also be `propagation_time` old, because peers that still lack it would need the
    /// whole state after a collection. That condition delays a collection by at most a quarter of `grace`.
    /// Collections are at least a quarter of `grace` apart.
    pub(crate) fn is_collection_due(&self, now: Moment, grace: Duration, propagation_time: Duration) -> bool {
        let Some(age) = self.oldest_tombstone_at.map(|oldest_at| now.since(oldest_at)) else { return false };
        let has_elapsed =
            |start: Option<Moment>, duration| start.is_none_or(|start| now.since(start) >= duration);
        let has_propagated = has_elapsed(self.last_write_at, propagation_time) || age >= grace + grace / 4;
        age >= grace && has_propagated && has_elapsed(self.last_collection_at, grace / 4)
    }

    /// Returns how long it takes until tombstones may be collected before their grace period ends, to free space
    /// for a write. Such a collection must follow the last one by at least `min_interval`.
    pub(crate) fn wait_for_early_collection(&self, now: Moment, min_interval: Duration) -> Duration {
        self.last_collection_at
            .map_or(Duration::ZERO, |collected_at| (collected_at + min_interval).since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(400);
    const PROPAGATION_TIME: Duration = Duration::from_secs(10);

    #[test]
    fn collection_waits_for_grace_period_and_write_propagation() {
        let at_second = |seconds: i64| Moment::from_micros(seconds * 1_000_000);
        let mut collector = TombstoneCollector::default();
        let is_due = |collector: &TombstoneCollector, seconds| {
            collector.is_collection_due(at_second(seconds), GRACE, PROPAGATION_TIME)
        };
        collector.on_write(false, at_second(0));
        assert!(!is_due(&collector, 1_000), "there are no tombstones");
        collector.on_write(true, at_second(1_000));
        collector.on_write(true, at_second(1_395));
        assert!(!is_due(&collector, 1_399), "no tombstone is old enough");
        assert!(!is_due(&collector, 1_400), "the last write is still propagating");
        assert!(is_due(&collector, 1_405));
        collector.on_write(true, at_second(1_499));
        assert!(!is_due(&collector, 1_499));
        assert!(is_due(&collector, 1_500), "the delay is bounded");
        collector.on_collection(at_second(1_500));
        assert!(!is_due(&collector, 9_000));
        assert_eq!(
            [1_509, 1_510]
                .map(|second| collector.wait_for_early_collection(at_second(second), PROPAGATION_TIME)),
            [Duration::from_secs(1), Duration::ZERO]
        );
    }
}
