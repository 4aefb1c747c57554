//! The parts of all counters. A counter's value is the sum of the parts that its origins have counted.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::Moment;

use super::Count;
use super::page::{Page, Row};

/// An origin with this many parts loses the smallest of them, down to [`KEPT_PARTS`].
const MAX_PARTS_PER_ORIGIN: usize = 50_000;
pub(super) const KEPT_PARTS: usize = MAX_PARTS_PER_ORIGIN / 8 * 7;
/// Beyond this many parts, those of other origins are ignored, because a peer can make up origins.
const MAX_PARTS: usize = 80 * MAX_PARTS_PER_ORIGIN;

#[derive(Debug)]
pub(super) struct Parts {
    own_origin: u64,
    /// The sequence number of this origin's last page.
    sequence: u64,
    by_hash_and_origin: BTreeMap<(u64, u64), Part>,
    len_by_origin: BTreeMap<u64, usize>,
    has_dropped: bool,
}

#[derive(Debug, Clone, Copy)]
struct Part {
    count: i64,
    ends_at: Moment,
    /// The sequence number of the page that the part came from.
    sequence: u64,
}

/// A change of this node's own part.
#[derive(Debug, Clone, Copy)]
pub(super) struct Change {
    pub before: i64,
    pub after: i64,
    pub total: Count,
}

impl Parts {
    pub(super) fn new(own_origin: u64, sequence: u64) -> Self {
        Self {
            own_origin,
            sequence,
            by_hash_and_origin: BTreeMap::new(),
            len_by_origin: BTreeMap::new(),
            has_dropped: false,
        }
    }

    pub(super) fn own_origin(&self) -> u64 {
        self.own_origin
    }

    pub(super) fn total(&self, hash: u64, now: Moment) -> Count {
        let (sum, last_end) = self.sum_and_last_end(hash, now);
        Count { value: sum.max(0).cast_unsigned(), expires_in: last_end.since(now) }
    }

    pub(super) fn own_count(&self, hash: u64, now: Moment) -> Option<i64> {
        self.own_part(hash, now).map(|part| part.count)
    }

    /// Changes this node's part, so that the counter has `value`. A new part joins the window of the others, but lasts
    /// at most `ttl`.
    pub(super) fn set_total(&mut self, hash: u64, value: u64, ttl: Duration, now: Moment) -> Change {
        let part = self.own_part(hash, now).unwrap_or_else(|| {
            let ends_at = self.live_parts(hash, now).map(|part| part.ends_at).fold(now + ttl, Moment::min);
            Part { count: 0, ends_at, sequence: self.sequence }
        });
        let (sum, last_end) = self.sum_and_last_end(hash, now);
        let after = part.count.saturating_sub(sum).saturating_add_unsigned(value);
        self.insert(hash, self.own_origin, Part { count: after, ..part }, now);
        let total = Count { value, expires_in: last_end.max(part.ends_at).since(now) };
        Change { before: part.count, after, total }
    }

    /// Applies those rows of `page` that are newer than the known ones, and returns whether there were any.
    pub(super) fn merge(&mut self, page: &Page, ttl: Duration, now: Moment) -> bool {
        let mut has_news = false;
        for row in &page.rows {
            let is_wanted = match self.by_hash_and_origin.get(&(row.hash, page.origin)) {
                Some(known) => known.sequence < page.sequence,
                None => self.by_hash_and_origin.len() < MAX_PARTS,
            };
            if is_wanted {
                has_news = true;
                let ends_at = now + ttl.saturating_sub(Duration::from_millis(row.millis_before_expiry));
                self.insert(
                    row.hash,
                    page.origin,
                    Part { count: row.count, ends_at, sequence: page.sequence },
                    now,
                );
            }
        }
        self.has_dropped |= self.by_hash_and_origin.len() >= MAX_PARTS;
        has_news
    }

    /// Returns a page with this node's live parts among `hashes` and its time to live, or `None` if there is none.
    pub(super) fn build_page(&mut self, hashes: &[u64], now: Moment) -> Option<(Page, Duration)> {
        let parts: Vec<_> =
            hashes.iter().filter_map(|&hash| Some((hash, self.own_part(hash, now)?))).collect();
        let millis_left =
            |part: &Part| u64::try_from(part.ends_at.since(now).as_millis()).unwrap_or(u64::MAX);
        let ttl_millis =
            parts.iter().map(|(_, part)| millis_left(part)).max().filter(|millis| *millis > 0)?;
        let to_row = |(hash, part): &(u64, Part)| Row {
            hash: *hash,
            count: part.count,
            millis_before_expiry: ttl_millis - millis_left(part),
        };
        self.sequence = self.sequence.saturating_add(1);
        let page = Page {
            origin: self.own_origin,
            sequence: self.sequence,
            rows: parts.iter().map(to_row).collect(),
        };
        Some((page, Duration::from_millis(ttl_millis)))
    }

    /// Removes the expired parts. Returns whether live parts have had to be dropped since there was last room to spare.
    pub(super) fn sweep(&mut self, now: Moment) -> bool {
        self.by_hash_and_origin.retain(|_, part| part.ends_at > now);
        self.len_by_origin.clear();
        for (_, origin) in self.by_hash_and_origin.keys() {
            *self.len_by_origin.entry(*origin).or_default() += 1;
        }
        let has_dropped = self.has_dropped;
        self.has_dropped &= self.len_by_origin.values().any(|len| *len >= KEPT_PARTS);
        has_dropped
    }

    fn live_parts(&self, hash: u64, now: Moment) -> impl Iterator<Item = &Part> {
        let parts = self.by_hash_and_origin.range((hash, 0)..=(hash, u64::MAX));
        parts.map(|(_, part)| part).filter(move |part| part.ends_at > now)
    }

    fn own_part(&self, hash: u64, now: Moment) -> Option<Part> {
        self.by_hash_and_origin.get(&(hash, self.own_origin)).copied().filter(|part| part.ends_at > now)
    }

    fn sum_and_last_end(&self, hash: u64, now: Moment) -> (i64, Moment) {
        let add = |(sum, last_end): (i64, Moment), part: &Part| {
            (sum.saturating_add(part.count), last_end.max(part.ends_at))
        };
        self.live_parts(hash, now).fold((0, now), add)
    }

    fn insert(&mut self, hash: u64, origin: u64, part: Part, now: Moment) {
        let is_new = self.by_hash_and_origin.insert((hash, origin), part).is_none();
        let len = self.len_by_origin.entry(origin).or_default();
        *len += usize::from(is_new);
        if *len < MAX_PARTS_PER_ORIGIN {
            return;
        }
        // Large counts stay, so that a flood of new clients does not release those that have reached their limit.
        let rank = |(&(hash, _), part): (&(u64, u64), &Part)| {
            (part.ends_at > now, part.count.unsigned_abs(), part.ends_at, hash)
        };
        let mut ranks: Vec<_> =
            self.by_hash_and_origin.iter().filter(|(key, _)| key.1 == origin).map(rank).collect();
        ranks.select_nth_unstable(*len - KEPT_PARTS);
        for &(is_live, _, _, hash) in &ranks[..*len - KEPT_PARTS] {
            self.by_hash_and_origin.remove(&(hash, origin));
            self.has_dropped |= is_live;
        }
        *len = KEPT_PARTS;
    }
}
