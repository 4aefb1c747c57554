//! Counts of writes and nodes: of each ten seconds for an hour, and of each five minutes for a day.

use std::collections::VecDeque;
use std::time::Duration;

use tidings::WallClock;
use tidings_api::time::{millis, time_of, wall};
use tidings_api::timeline::{CountBody, CountsBody};
use tokio::time::Instant;

/// How long the spans are, and how many are kept of each length.
pub(super) const FINE: Duration = Duration::from_secs(10);
const FINE_KEPT: usize = 360;
const COARSE: Duration = Duration::from_secs(300);
const COARSE_KEPT: usize = 288;

/// How many nodes are live, the suspected ones among them, and how many are unreachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Health {
    pub(super) live: u32,
    pub(super) suspected: u32,
    pub(super) unreachable: u32,
}

#[derive(Debug)]
pub(super) struct Counts {
    began: Instant,
    health: Health,
    fine: Row,
    coarse: Row,
}

/// Spans of one length.
#[derive(Debug)]
struct Row {
    every: Duration,
    most: usize,
    spans: VecDeque<Span>,
}

#[derive(Debug, Clone, Copy)]
struct Span {
    /// Its number since the agent started.
    nth: u64,
    writes: u32,
    health: Health,
    /// How many changes of that time are no longer kept.
    omitted: u32,
}

impl Counts {
    pub(super) fn new() -> Self {
        let row = |every, most| Row { every, most, spans: VecDeque::new() };
        let fine = row(FINE, FINE_KEPT);
        let coarse = row(COARSE, COARSE_KEPT);
        Self { began: Instant::now(), health: Health::default(), fine, coarse }
    }

    fn each_present(&mut self, act: impl Fn(&mut Span)) {
        let elapsed = self.began.elapsed();
        act(self.fine.present(elapsed, self.health));
        act(self.coarse.present(elapsed, self.health));
    }

    /// Counts a write.
    pub(super) fn add_write(&mut self) {
        self.each_present(|span| span.writes = span.writes.saturating_add(1));
    }

    /// Takes how the nodes are now. A span keeps its worst moment.
    pub(super) fn note(&mut self, health: Health) {
        let wrong = |health: Health| health.suspected + health.unreachable;
        self.health = health;
        self.each_present(|span| {
            if wrong(health) >= wrong(span.health) {
                span.health = health;
            }
        });
    }

    /// Counts a change that happened `at` this time, and is no longer kept.
    pub(super) fn omit(&mut self, at: WallClock) {
        self.each_present(|_| {});
        let ago = Duration::from_millis(wall().saturating_sub(at.0));
        let elapsed = self.began.elapsed().saturating_sub(ago);
        for row in [&mut self.fine, &mut self.coarse] {
            let nth = row.number(elapsed);
            // Spans in which the agent stood still are missing.
            if let Some(span) = row.spans.iter_mut().rev().find(|span| span.nth <= nth) {
                span.omitted = span.omitted.saturating_add(1);
            }
        }
    }

    /// The counts of the last `span`, and how many changes of that time are no longer kept. `now` is what the wall clock shows.
    pub(super) fn tell(&mut self, span: Duration, now: u64) -> (CountsBody, u64) {
        self.each_present(|_| {});
        let elapsed = self.began.elapsed();
        let is_long = span > FINE * u32::try_from(FINE_KEPT).unwrap_or(u32::MAX);
        let row = if is_long { &self.coarse } else { &self.fine };
        let first = row.number(elapsed.saturating_sub(span));
        let wanted = row.spans.iter().filter(|span| span.nth >= first);
        let value = |span: &Span| {
            let ago = millis(elapsed).saturating_sub(millis(row.every) * span.nth);
            let Health { live, suspected, unreachable } = span.health;
            let at = time_of(WallClock(now.saturating_sub(ago)));
            CountBody { at, writes: span.writes, live, suspected, unreachable }
        };
        let omitted = wanted.clone().map(|span| u64::from(span.omitted)).sum();
        (CountsBody { every_ms: millis(row.every), values: wanted.map(value).collect() }, omitted)
    }
}

impl Row {
    /// The number of the span that has this time since the start in it.
    fn number(&self, elapsed: Duration) -> u64 {
        millis(elapsed) / millis(self.every)
    }

    /// The present span, which begins with `health` if it is new.
    fn present(&mut self, elapsed: Duration, health: Health) -> &mut Span {
        let nth = self.number(elapsed);
        if self.spans.back().is_none_or(|last| last.nth < nth) {
            if self.spans.len() == self.most {
                self.spans.pop_front();
            }
            self.spans.push_back(Span { nth, writes: 0, health, omitted: 0 });
        }
        self.spans.back_mut().expect("it is there")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn counts_are_fine_for_an_hour_and_coarse_for_a_day() {
        let mut counts = Counts::new();
        let bad = Health { live: 2, suspected: 0, unreachable: 1 };
        let good = Health { live: 3, ..Health::default() };
        for _ in 0..2 * 24 * 360 {
            (0..2).for_each(|_| counts.add_write());
            counts.note(bad);
            counts.note(good);
            tokio::time::advance(FINE).await;
        }
        assert_eq!((counts.fine.spans.len(), counts.coarse.spans.len()), (FINE_KEPT, COARSE_KEPT));
        let (fine, _) = counts.tell(Duration::from_secs(600), wall());
        assert_eq!((fine.every_ms, fine.values.len()), (10_000, 61));
        let value = &fine.values[1];
        assert_eq!((value.writes, value.live, value.unreachable), (2, 2, 1), "the worst moment counts");
        let (coarse, _) = counts.tell(Duration::from_secs(7_200), wall());
        assert_eq!((coarse.every_ms, coarse.values.len(), coarse.values[1].writes), (300_000, 25, 60));
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_dropped_is_counted_where_it_happened() {
        let mut counts = Counts::new();
        counts.note(Health::default());
        tokio::time::advance(Duration::from_secs(100)).await;
        counts.omit(WallClock(wall() - 95_000));
        let omitted = |counts: &mut Counts, seconds| counts.tell(Duration::from_secs(seconds), wall()).1;
        assert_eq!((omitted(&mut counts, 60), omitted(&mut counts, 3_600)), (0, 1));
    }
}
