//! Points, spans and sets of time within a run.

use serde::{Deserialize, Serialize};

/// A point in time, as the number of seconds since the start of the run.
pub(crate) type ElapsedSecs = f64;

/// A time before every run. Unlike an infinity, it can be saved as JSON.
pub(crate) const DISTANT_PAST: ElapsedSecs = -1e9;
/// A time after every run.
pub(crate) const DISTANT_FUTURE: ElapsedSecs = 1e9;

/// A closed interval of time.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Span {
    pub(crate) start: ElapsedSecs,
    pub(crate) end: ElapsedSecs,
}

impl Span {
    pub(crate) fn at(time: ElapsedSecs) -> Self {
        Self { start: time, end: time }
    }

    pub(crate) fn secs(self) -> f64 {
        self.end - self.start
    }

    /// Returns this span, extended `seconds` into the past.
    pub(crate) fn extend_into_past(self, seconds: f64) -> Self {
        Self { start: self.start - seconds, end: self.end }
    }
}

/// A set of times, stored as sorted spans that do not touch.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct TimeSet(Vec<Span>);

impl FromIterator<Span> for TimeSet {
    /// Merges spans in any order, and drops those without a positive length.
    fn from_iter<T: IntoIterator<Item = Span>>(spans: T) -> Self {
        let mut spans: Vec<_> = spans.into_iter().filter(|span| span.start < span.end).collect();
        spans.sort_by(|left, right| left.start.total_cmp(&right.start));
        let mut merged: Vec<Span> = Vec::new();
        for span in spans {
            match merged.last_mut() {
                Some(last) if last.end >= span.start => last.end = last.end.max(span.end),
                _ => merged.push(span),
            }
        }
        Self(merged)
    }
}

impl FromIterator<Self> for TimeSet {
    fn from_iter<T: IntoIterator<Item = Self>>(sets: T) -> Self {
        sets.into_iter().flat_map(|set| set.0).collect()
    }
}

impl TimeSet {
    pub(crate) fn spans(&self) -> impl Iterator<Item = Span> + '_ {
        self.0.iter().copied()
    }

    pub(crate) fn union(&self, other: &Self) -> Self {
        self.spans().chain(other.spans()).collect()
    }

    pub(crate) fn complement(&self) -> Self {
        let starts = [DISTANT_PAST].into_iter().chain(self.spans().map(|span| span.end));
        let ends = self.spans().map(|span| span.start).chain([DISTANT_FUTURE]);
        starts.zip(ends).map(|(start, end)| Span { start, end }).collect()
    }

    pub(crate) fn minus(&self, other: &Self) -> Self {
        self.complement().union(other).complement()
    }

    pub(crate) fn intersection(&self, other: &Self) -> Self {
        self.minus(&other.complement())
    }

    /// Returns the times that are in exactly one of the two sets.
    pub(crate) fn symmetric_difference(&self, other: &Self) -> Self {
        self.minus(other).union(&other.minus(self))
    }

    /// Moves the end of every span by `seconds`, which may be negative.
    pub(crate) fn move_ends(&self, seconds: f64) -> Self {
        self.spans().map(|span| Span { start: span.start, end: span.end + seconds }).collect()
    }

    /// Removes the first `seconds` of every span.
    pub(crate) fn delay_starts(&self, seconds: f64) -> Self {
        self.spans().map(|span| Span { start: span.start + seconds, end: span.end }).collect()
    }

    /// Joins the spans that are at most `seconds` apart.
    pub(crate) fn close_gaps(&self, seconds: f64) -> Self {
        self.move_ends(seconds).move_ends(-seconds)
    }

    pub(crate) fn longer_than(&self, seconds: f64) -> Self {
        self.spans().filter(|span| span.secs() > seconds).collect()
    }

    /// Returns the span of this set that contains `time`.
    pub(crate) fn span_at(&self, time: ElapsedSecs) -> Option<Span> {
        self.first_span_ending_after(time).filter(|span| span.start <= time)
    }

    pub(crate) fn contains(&self, time: ElapsedSecs) -> bool {
        self.span_at(time).is_some()
    }

    /// Returns the last time up to `time` at which one of this set's spans began or ended, or [`DISTANT_PAST`].
    pub(crate) fn last_change(&self, time: ElapsedSecs) -> ElapsedSecs {
        let last_span = self.spans_begun_by(time).last();
        last_span.map_or(DISTANT_PAST, |span| if span.end < time { span.end } else { span.start })
    }

    /// Returns whether some moment of `window` is in this set.
    pub(crate) fn overlaps(&self, window: Span) -> bool {
        self.first_span_ending_after(window.start).is_some_and(|span| span.start <= window.end)
    }

    /// Returns whether all of `window` is in this set.
    pub(crate) fn covers(&self, window: Span) -> bool {
        self.span_at(window.start).is_some_and(|span| window.end <= span.end)
    }

    /// Returns the first time at which this set has held for `seconds` in a row since `from`, or
    /// [`DISTANT_FUTURE`] if it never does.
    pub(crate) fn first_stretch_end(&self, from: ElapsedSecs, seconds: f64) -> ElapsedSecs {
        self.first_stretch_end_excluding(from, seconds, &Self::default())
    }

    /// Like `first_stretch_end`, but the `excluded` times neither count towards a stretch nor interrupt it.
    pub(crate) fn first_stretch_end_excluding(
        &self,
        from: ElapsedSecs,
        seconds: f64,
        excluded: &Self,
    ) -> ElapsedSecs {
        let stretch_end = |span: Span| {
            let start = span.start.max(from);
            let mut end = start + seconds;
            for skipped in excluded.spans().filter(|skipped| skipped.end > start) {
                if skipped.start >= end {
                    break;
                }
                end += skipped.end - skipped.start.max(start);
            }
            (end <= span.end).then_some(end)
        };
        self.spans().find_map(stretch_end).unwrap_or(DISTANT_FUTURE)
    }

    /// Returns the last time from which this set held for `seconds` in a row before `until`, or
    /// [`DISTANT_PAST`] if it never did. The `excluded` times neither count towards a stretch nor interrupt it.
    pub(crate) fn last_stretch_start(
        &self,
        until: ElapsedSecs,
        seconds: f64,
        excluded: &Self,
    ) -> ElapsedSecs {
        let stretch_start = |span: &Span| {
            let end = span.end.min(until);
            let mut start = end - seconds;
            for skipped in excluded.spans_begun_by(end).iter().rev() {
                if skipped.end <= start {
                    break;
                }
                start -= skipped.end.min(end) - skipped.start;
            }
            (start >= span.start).then_some(start)
        };
        self.spans_begun_by(until).iter().rev().find_map(stretch_start).unwrap_or(DISTANT_PAST)
    }

    fn spans_begun_by(&self, time: ElapsedSecs) -> &[Span] {
        &self.0[..self.0.partition_point(|span| span.start <= time)]
    }

    fn first_span_ending_after(&self, time: ElapsedSecs) -> Option<Span> {
        self.0.get(self.0.partition_point(|span| span.end < time)).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(spans: &[(f64, f64)]) -> TimeSet {
        spans.iter().map(|&(start, end)| Span { start, end }).collect()
    }

    #[test]
    fn set_operations_merge_and_split_spans() {
        let left = set(&[(5.0, 9.0), (1.0, 3.0), (2.0, 4.0)]);
        let right = set(&[(3.0, 6.0)]);
        assert_eq!(left.union(&right), set(&[(1.0, 9.0)]));
        assert_eq!(left.minus(&right), set(&[(1.0, 3.0), (6.0, 9.0)]));
        assert_eq!(left.intersection(&right), set(&[(3.0, 4.0), (5.0, 6.0)]));
        assert_eq!(left.symmetric_difference(&left), TimeSet::default());
        assert_eq!(left.close_gaps(1.0), set(&[(1.0, 9.0)]));
    }

    #[test]
    fn a_stretch_must_fit_into_one_span() {
        let times = set(&[(0.0, 5.0), (6.0, 8.0), (10.0, 20.0)]);
        assert_eq!(times.first_stretch_end(3.0, 3.0), 13.0);
        assert_eq!(times.first_stretch_end(18.0, 3.0), DISTANT_FUTURE);
        assert_eq!(times.last_stretch_start(12.0, 3.0, &set(&[])), 2.0);
        assert_eq!(times.last_stretch_start(2.0, 3.0, &set(&[])), DISTANT_PAST);
    }

    #[test]
    fn excluded_times_lengthen_a_stretch() {
        let times = set(&[(0.0, 20.0)]);
        let excluded = set(&[(1.0, 4.0), (5.0, 7.0), (12.0, 19.0)]);
        assert_eq!(times.first_stretch_end_excluding(2.0, 3.0, &excluded), 9.0);
        assert_eq!(times.first_stretch_end_excluding(11.0, 3.0, &excluded), DISTANT_FUTURE);
        assert_eq!(times.last_stretch_start(15.0, 5.5, &excluded), 4.5);
    }
}
