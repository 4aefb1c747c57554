//! Counts of writes and nodes: of each ten seconds for an hour, and of each five minutes for a day.

use std::collections::VecDeque;
use std::time::Duration;

use tidings::WallClock;
use tidings_api::time::{format_timestamp, saturating_millis, unix_time_ms};
use tidings_api::timeline::{CountBucketBody, CountSeriesBody};
use tokio::time::Instant;

/// How long the spans are, and how many are kept of each length.
pub(super) const FINE_BUCKET_WIDTH: Duration = Duration::from_secs(10);
const MAX_FINE_BUCKETS: usize = 360;
const COARSE_BUCKET_WIDTH: Duration = Duration::from_secs(300);
const MAX_COARSE_BUCKETS: usize = 288;

/// How many nodes are live, the suspected ones among them, and how many are unreachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct NodeCounts {
    pub(super) live: u32,
    pub(super) suspected: u32,
    pub(super) unreachable: u32,
}

#[derive(Debug)]
pub(super) struct ActivityCounts {
    started_at: Instant,
    node_counts: NodeCounts,
    fine_series: BucketSeries,
    coarse_series: BucketSeries,
}

/// Spans of one length.
#[derive(Debug)]
struct BucketSeries {
    bucket_width: Duration,
    max_buckets: usize,
    buckets: VecDeque<CountBucket>,
}

#[derive(Debug, Clone, Copy)]
struct CountBucket {
    /// Its number since the agent started.
    index: u64,
    writes: u32,
    node_counts: NodeCounts,
    /// How many changes of that time are no longer kept.
    evicted_changes: u32,
}

impl ActivityCounts {
    pub(super) fn new() -> Self {
        let row =
            |every, most| BucketSeries { bucket_width: every, max_buckets: most, buckets: VecDeque::new() };
        let fine = row(FINE_BUCKET_WIDTH, MAX_FINE_BUCKETS);
        let coarse = row(COARSE_BUCKET_WIDTH, MAX_COARSE_BUCKETS);
        Self {
            started_at: Instant::now(),
            node_counts: NodeCounts::default(),
            fine_series: fine,
            coarse_series: coarse,
        }
    }

    fn update_current_buckets(&mut self, act: impl Fn(&mut CountBucket)) {
        let elapsed = self.started_at.elapsed();
        act(self.fine_series.current_bucket(elapsed, self.node_counts));
        act(self.coarse_series.current_bucket(elapsed, self.node_counts));
    }

    /// Counts a write.
    pub(super) fn record_write(&mut self) {
        self.update_current_buckets(|span| span.writes = span.writes.saturating_add(1));
    }

    /// Takes how the nodes are now. A span keeps its worst moment.
    pub(super) fn record_node_counts(&mut self, health: NodeCounts) {
        let wrong = |health: NodeCounts| health.suspected + health.unreachable;
        self.node_counts = health;
        self.update_current_buckets(|span| {
            if wrong(health) >= wrong(span.node_counts) {
                span.node_counts = health;
            }
        });
    }

    /// Counts a change that happened `at` this time, and is no longer kept.
    pub(super) fn record_evicted_change(&mut self, at: WallClock) {
        self.update_current_buckets(|_| {});
        let ago = Duration::from_millis(unix_time_ms().saturating_sub(at.0));
        let elapsed = self.started_at.elapsed().saturating_sub(ago);
        for row in [&mut self.fine_series, &mut self.coarse_series] {
            let nth = row.bucket_index(elapsed);
            // Spans in which the agent stood still are missing.
            if let Some(span) = row.buckets.iter_mut().rev().find(|span| span.index <= nth) {
                span.evicted_changes = span.evicted_changes.saturating_add(1);
            }
        }
    }

    /// The counts of the last `span`, and how many changes of that time are no longer kept. `now` is what the wall clock shows.
    pub(super) fn report_recent_counts(&mut self, span: Duration, now: u64) -> (CountSeriesBody, u64) {
        self.update_current_buckets(|_| {});
        let elapsed = self.started_at.elapsed();
        let is_long = span > FINE_BUCKET_WIDTH * u32::try_from(MAX_FINE_BUCKETS).unwrap_or(u32::MAX);
        let row = if is_long { &self.coarse_series } else { &self.fine_series };
        let first = row.bucket_index(elapsed.saturating_sub(span));
        let wanted = row.buckets.iter().filter(|span| span.index >= first);
        let value = |span: &CountBucket| {
            let ago =
                saturating_millis(elapsed).saturating_sub(saturating_millis(row.bucket_width) * span.index);
            let NodeCounts { live, suspected, unreachable } = span.node_counts;
            let at = format_timestamp(WallClock(now.saturating_sub(ago)));
            CountBucketBody { at, writes: span.writes, live, suspected, unreachable }
        };
        let omitted = wanted.clone().map(|span| u64::from(span.evicted_changes)).sum();
        (
            CountSeriesBody {
                every_ms: saturating_millis(row.bucket_width),
                values: wanted.map(value).collect(),
            },
            omitted,
        )
    }
}

impl BucketSeries {
    /// The number of the span that has this time since the start in it.
    fn bucket_index(&self, elapsed: Duration) -> u64 {
        saturating_millis(elapsed) / saturating_millis(self.bucket_width)
    }

    /// The present span, which begins with `health` if it is new.
    fn current_bucket(&mut self, elapsed: Duration, health: NodeCounts) -> &mut CountBucket {
        let nth = self.bucket_index(elapsed);
        if self.buckets.back().is_none_or(|last| last.index < nth) {
            if self.buckets.len() == self.max_buckets {
                self.buckets.pop_front();
            }
            self.buckets.push_back(CountBucket {
                index: nth,
                writes: 0,
                node_counts: health,
                evicted_changes: 0,
            });
        }
        self.buckets.back_mut().expect("it is there")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn counts_are_fine_for_an_hour_and_coarse_for_a_day() {
        let mut counts = ActivityCounts::new();
        let bad = NodeCounts { live: 2, suspected: 0, unreachable: 1 };
        let good = NodeCounts { live: 3, ..NodeCounts::default() };
        for _ in 0..2 * 24 * 360 {
            (0..2).for_each(|_| counts.record_write());
            counts.record_node_counts(bad);
            counts.record_node_counts(good);
            tokio::time::advance(FINE_BUCKET_WIDTH).await;
        }
        assert_eq!(
            (counts.fine_series.buckets.len(), counts.coarse_series.buckets.len()),
            (MAX_FINE_BUCKETS, MAX_COARSE_BUCKETS)
        );
        let (fine, _) = counts.report_recent_counts(Duration::from_secs(600), unix_time_ms());
        assert_eq!((fine.every_ms, fine.values.len()), (10_000, 61));
        let value = &fine.values[1];
        assert_eq!((value.writes, value.live, value.unreachable), (2, 2, 1), "the worst moment counts");
        let (coarse, _) = counts.report_recent_counts(Duration::from_secs(7_200), unix_time_ms());
        assert_eq!((coarse.every_ms, coarse.values.len(), coarse.values[1].writes), (300_000, 25, 60));
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_dropped_is_counted_where_it_happened() {
        let mut counts = ActivityCounts::new();
        counts.record_node_counts(NodeCounts::default());
        tokio::time::advance(Duration::from_secs(100)).await;
        counts.record_evicted_change(WallClock(unix_time_ms() - 95_000));
        let omitted = |counts: &mut ActivityCounts, seconds| {
            counts.report_recent_counts(Duration::from_secs(seconds), unix_time_ms()).1
        };
        assert_eq!((omitted(&mut counts, 60), omitted(&mut counts, 3_600)), (0, 1));
    }
}
