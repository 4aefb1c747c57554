//! Time series of write counts and node counts, for the timeline.
//!
//! There are two resolutions: 10-second buckets for the last hour, and 5-minute buckets for the last day.

use std::collections::VecDeque;
use std::time::Duration;

use tidings::topics::WallClock;
use tidings_api::bodies::timeline::{CountBucketBody, CountSeriesBody};
use tidings_api::timestamps::{format_timestamp, saturating_millis, unix_time_ms};
use tokio::time::Instant;

/// The width of the time buckets that hold the last hour's write counts and node counts.
pub(super) const FINE_BUCKET_WIDTH: Duration = Duration::from_secs(10);
const MAX_FINE_BUCKETS: usize = 360;
/// The width of the time buckets that hold the last day's write counts and node counts.
const COARSE_BUCKET_WIDTH: Duration = Duration::from_secs(300);
const MAX_COARSE_BUCKETS: usize = 288;

/// The numbers of live, suspected and unreachable nodes. Suspected nodes also count as live.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct NodeCounts {
    pub(super) live: u32,
    pub(super) suspected: u32,
    pub(super) unreachable: u32,
}

/// The write counts and node counts over time, in 10-second buckets for the last hour and in 5-minute buckets
/// for the last day.
#[derive(Debug)]
pub(super) struct ActivityCounts {
    started_at: Instant,
    node_counts: NodeCounts,
    fine_series: BucketSeries,
    coarse_series: BucketSeries,
}

/// A bounded series of time buckets of equal width, oldest first.
#[derive(Debug)]
struct BucketSeries {
    bucket_width: Duration,
    max_buckets: usize,
    buckets: VecDeque<CountBucket>,
}

#[derive(Debug, Clone, Copy)]
struct CountBucket {
    /// The number of bucket widths between the agent's start and the start of this bucket.
    index: u64,
    write_count: u32,
    node_counts: NodeCounts,
    /// The number of state changes that happened during this bucket and have since been evicted from the
    /// bounded change history.
    evicted_change_count: u32,
}

impl ActivityCounts {
    pub(super) fn new() -> Self {
        let new_series =
            |bucket_width, max_buckets| BucketSeries { bucket_width, max_buckets, buckets: VecDeque::new() };
        let fine_series = new_series(FINE_BUCKET_WIDTH, MAX_FINE_BUCKETS);
        let coarse_series = new_series(COARSE_BUCKET_WIDTH, MAX_COARSE_BUCKETS);
        Self { started_at: Instant::now(), node_counts: NodeCounts::default(), fine_series, coarse_series }
    }

    fn update_current_buckets(&mut self, update: impl Fn(&mut CountBucket)) {
        let elapsed = self.started_at.elapsed();
        update(self.fine_series.current_bucket(elapsed, self.node_counts));
        update(self.coarse_series.current_bucket(elapsed, self.node_counts));
    }

    /// Counts one key write in the current 10-second and 5-minute time buckets.
    pub(super) fn record_write(&mut self) {
        self.update_current_buckets(|bucket| bucket.write_count = bucket.write_count.saturating_add(1));
    }

    /// Records the current node counts. Each time bucket keeps the counts from the moment at which the most
    /// nodes were suspected or unreachable.
    pub(super) fn record_node_counts(&mut self, node_counts: NodeCounts) {
        let unhealthy_count = |node_counts: NodeCounts| node_counts.suspected + node_counts.unreachable;
        self.node_counts = node_counts;
        self.update_current_buckets(|bucket| {
            if unhealthy_count(node_counts) >= unhealthy_count(bucket.node_counts) {
                bucket.node_counts = node_counts;
            }
        });
    }

    /// Counts a node or instance state change that was evicted from the bounded change history, in the time
    /// buckets that contain `changed_at`.
    pub(super) fn record_evicted_change(&mut self, changed_at: WallClock) {
        self.update_current_buckets(|_| {});
        let age = Duration::from_millis(unix_time_ms().saturating_sub(changed_at.0));
        let elapsed = self.started_at.elapsed().saturating_sub(age);
        for series in [&mut self.fine_series, &mut self.coarse_series] {
            let index = series.bucket_index(elapsed);
            // There are no buckets for periods in which the agent was stalled, so the closest earlier one is
            // used.
            if let Some(bucket) = series.buckets.iter_mut().rev().find(|bucket| bucket.index <= index) {
                bucket.evicted_change_count = bucket.evicted_change_count.saturating_add(1);
            }
        }
    }

    /// Returns the write counts and node counts of the last `period` by time bucket, and how many state
    /// changes from that period were evicted from the bounded change history. `now_ms` is the current Unix
    /// time in milliseconds.
    pub(super) fn report_recent_counts(&mut self, period: Duration, now_ms: u64) -> (CountSeriesBody, u64) {
        self.update_current_buckets(|_| {});
        let elapsed = self.started_at.elapsed();
        let needs_coarse_series =
            period > FINE_BUCKET_WIDTH * u32::try_from(MAX_FINE_BUCKETS).unwrap_or(u32::MAX);
        let series = if needs_coarse_series { &self.coarse_series } else { &self.fine_series };
        let first_index = series.bucket_index(elapsed.saturating_sub(period));
        let buckets = series.buckets.iter().filter(|bucket| bucket.index >= first_index);
        let to_body = |bucket: &CountBucket| {
            let age_ms = saturating_millis(elapsed)
                .saturating_sub(saturating_millis(series.bucket_width) * bucket.index);
            let NodeCounts { live, suspected, unreachable } = bucket.node_counts;
            let at = format_timestamp(WallClock(now_ms.saturating_sub(age_ms)));
            CountBucketBody { at, writes: bucket.write_count, live, suspected, unreachable }
        };
        let evicted_change_count = buckets.clone().map(|bucket| u64::from(bucket.evicted_change_count)).sum();
        (
            CountSeriesBody {
                every_ms: saturating_millis(series.bucket_width),
                values: buckets.map(to_body).collect(),
            },
            evicted_change_count,
        )
    }
}

impl BucketSeries {
    /// Returns the index of the bucket that contains the time `elapsed` after the agent's start.
    fn bucket_index(&self, elapsed: Duration) -> u64 {
        saturating_millis(elapsed) / saturating_millis(self.bucket_width)
    }

    /// Returns the current bucket, creating it with `node_counts` if it does not exist yet.
    fn current_bucket(&mut self, elapsed: Duration, node_counts: NodeCounts) -> &mut CountBucket {
        let index = self.bucket_index(elapsed);
        if self.buckets.back().is_none_or(|last| last.index < index) {
            if self.buckets.len() == self.max_buckets {
                self.buckets.pop_front();
            }
            self.buckets.push_back(CountBucket {
                index,
                write_count: 0,
                node_counts,
                evicted_change_count: 0,
            });
        }
        self.buckets.back_mut().expect("it is there")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn keeps_fine_buckets_for_an_hour_and_coarse_buckets_for_a_day() {
        let mut counts = ActivityCounts::new();
        let degraded = NodeCounts { live: 2, suspected: 0, unreachable: 1 };
        let healthy = NodeCounts { live: 3, ..NodeCounts::default() };
        for _ in 0..2 * 24 * 360 {
            counts.record_write();
            counts.record_write();
            counts.record_node_counts(degraded);
            counts.record_node_counts(healthy);
            tokio::time::advance(FINE_BUCKET_WIDTH).await;
        }
        assert_eq!(
            (counts.fine_series.buckets.len(), counts.coarse_series.buckets.len()),
            (MAX_FINE_BUCKETS, MAX_COARSE_BUCKETS)
        );
        let (fine, _) = counts.report_recent_counts(Duration::from_secs(600), unix_time_ms());
        assert_eq!((fine.every_ms, fine.values.len()), (10_000, 61));
        let bucket = &fine.values[1];
        assert_eq!((bucket.writes, bucket.live, bucket.unreachable), (2, 2, 1), "the worst moment counts");
        let (coarse, _) = counts.report_recent_counts(Duration::from_secs(7_200), unix_time_ms());
        assert_eq!((coarse.every_ms, coarse.values.len(), coarse.values[1].writes), (300_000, 25, 60));
    }

    #[tokio::test(start_paused = true)]
    async fn evicted_change_is_counted_in_the_original_time_bucket() {
        let mut counts = ActivityCounts::new();
        counts.record_node_counts(NodeCounts::default());
        tokio::time::advance(Duration::from_secs(100)).await;
        counts.record_evicted_change(WallClock(unix_time_ms() - 95_000));
        let count_evicted = |counts: &mut ActivityCounts, seconds| {
            counts.report_recent_counts(Duration::from_secs(seconds), unix_time_ms()).1
        };
        assert_eq!((count_evicted(&mut counts, 60), count_evicted(&mut counts, 3_600)), (0, 1));
    }
}
