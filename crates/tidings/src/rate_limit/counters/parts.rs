//! The parts of all counters, and which node publishes each. A counter's value is the sum of its parts.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use tidings_core::{Lifetime, Moment, NodeId, Time};

use super::Count;
use super::page::{Page, PartCount, PartId, Row};

/// An origin with this many parts loses the smallest of them, down to [`KEPT_PARTS`].
const MAX_PARTS_PER_ORIGIN: usize = 50_000;
pub(super) const KEPT_PARTS: usize = MAX_PARTS_PER_ORIGIN / 8 * 7;
/// Beyond this many parts, those of other origins are ignored, because a peer can make up origins.
const MAX_PARTS: usize = 80 * MAX_PARTS_PER_ORIGIN;
/// The number of parts that a scan visits while it holds the lock.
const SLICE_LEN: usize = 4_096;
/// The origin of clears. A clear counts nothing, and cancels the counter's parts that started before it.
const CLEAR_ORIGIN: u64 = 0;
/// How long a clear outlives the counts that it cancels, whose copies do not all expire at the same instant.
const CLEAR_MARGIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Parts {
    own_id: NodeId,
    own_run: u64,
    by_id: BTreeMap<PartId, Part>,
    len_by_origin: BTreeMap<u64, usize>,
    has_dropped: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Part {
    count: PartCount,
    ends_at: Moment,
    /// The highest-ranking live node that publishes this count.
    publisher: Option<NodeId>,
    /// Whether this node has published the part. Others may rely on that row even after this node has released it.
    has_published: bool,
}

/// An increment of this node's own part.
#[derive(Debug, Clone, Copy)]
pub(super) struct Change {
    pub id: PartId,
    pub before: i64,
    pub after: i64,
    pub total: Count,
}

/// What this node has to do about a part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Duty {
    /// Save the part, which is its own or a clear.
    Save(PartId),
    /// Publish the part, unless another node does so first.
    TakeOver(PartId),
    /// Leave the part to another node.
    Release(PartId),
}

fn ids_of(hash: u64) -> RangeInclusive<PartId> {
    PartId { hash, ..PartId::default() }..=PartId { hash, origin: u64::MAX, started_at: u64::MAX }
}

impl Parts {
    pub(super) fn new(own_id: NodeId, own_run: u64) -> Self {
        Self { own_id, own_run, by_id: BTreeMap::new(), len_by_origin: BTreeMap::new(), has_dropped: false }
    }

    pub(super) fn total(&self, hash: u64, now: Moment) -> Count {
        let (sum, last_end) = self.sum_and_last_end(hash, now);
        Count { value: sum.max(0).cast_unsigned(), expires_in: last_end.since(now) }
    }

    pub(super) fn is_live(&self, id: PartId, now: Moment) -> bool {
        self.live_part(id, now).is_some()
    }

    /// Returns the sum of a live part.
    pub(super) fn sum(&self, id: PartId, now: Moment) -> Option<i64> {
        self.live_part(id, now).map(|part| part.count.sum())
    }

    /// Returns whether `row` has everything that this node knows of its part.
    pub(super) fn is_current(&self, row: &Row) -> bool {
        self.by_id.get(&row.id).is_some_and(|part| part.count == row.count)
    }

    /// Changes this node's part, so that the counter grows by `amount` but stays at zero or above. Returns `None` if
    /// that changes nothing.
    pub(super) fn add(&mut self, hash: u64, amount: i64, ttl: Duration, now: Time) -> Option<Change> {
        let (sum, last_end) = self.sum_and_last_end(hash, now.moment);
        let value = sum.max(0).saturating_add(amount).max(0);
        if value == sum.max(0) {
            return None;
        }
        let amount = value.saturating_sub(sum);
        let own_parts = || self.live_parts(hash, now.moment).filter(|(id, _)| id.origin == self.own_id.0);
        // Other nodes' refunds can leave a part too full for `amount`, although the counter is not.
        let own = own_parts().find(|(_, part)| part.count.has_room_for(amount));
        let (id, part) = own.unwrap_or_else(|| {
            let cleared_at = self.live_clear(hash, now.moment).map_or(0, |clear| clear.started_at);
            let unused_from = own_parts().last().map_or(0, |(id, _)| id.started_at.saturating_add(1));
            let started_at = now.wall.0.max(cleared_at).max(unused_from);
            let is_window_open =
                last_end > now.moment && !self.has_own_part_ended_with(hash, last_end, ttl, now.moment);
            let ends_at = if is_window_open { last_end } else { now.moment + ttl };
            (PartId { hash, origin: self.own_id.0, started_at }, Part { ends_at, ..Part::default() })
        });
        let count = part.count.added(amount, self.own_run);
        self.insert(id, Part { count, ..part }, now.moment);
        Some(Change { id, before: part.count.sum(), after: count.sum(), total: self.total(hash, now.moment) })
    }

    /// Cancels all parts of a counter, and returns the clear that says so. Returns `None` if there is nothing to cancel.
    pub(super) fn clear(&mut self, hash: u64, now: Time) -> Option<PartId> {
        self.live_parts(hash, now.moment).find(|(id, _)| id.origin != CLEAR_ORIGIN)?;
        let last_start = self.live_parts(hash, now.moment).map(|(id, _)| id.started_at).max()?;
        let id =
            PartId { hash, origin: CLEAR_ORIGIN, started_at: now.wall.0.max(last_start.saturating_add(1)) };
        // The size decides which clears a full origin keeps.
        let count = PartCount::default().added(self.sum_and_last_end(hash, now.moment).0, 0);
        self.insert(id, Part { count, ends_at: now.moment + CLEAR_MARGIN, ..Part::default() }, now.moment);
        self.cancel_parts_before(id, now.moment);
        Some(id)
    }

    /// Merges a row of a page that expires after `ttl`. `publisher` is the live node that has the page, if any.
    pub(super) fn merge(
        &mut self,
        row: &Row,
        ttl: Duration,
        publisher: Option<NodeId>,
        now: Moment,
    ) -> Option<Duty> {
        let id = row.id;
        let remaining = ttl.checked_sub(Duration::from_millis(row.millis_before_expiry));
        let ends_at = now + remaining.filter(|remaining| !remaining.is_zero())?;
        let known = self.live_part(id, now);
        if known.is_none() {
            if let Some(clear) =
                self.live_clear(id.hash, now).filter(|clear| clear.started_at > id.started_at)
            {
                return self.extend_clear(clear, id, ends_at).then_some(Duty::Save(clear));
            }
            if self.by_id.len() >= MAX_PARTS {
                self.has_dropped = true;
                return None;
            }
        }
        let count = known.map_or(row.count, |known| known.count.merged(row.count));
        let is_news = known.is_none_or(|known| known.count != count);
        let mut part = known.unwrap_or(Part { ends_at, ..Part::default() });
        let previous_publisher = part.publisher;
        if is_news {
            part = Part { count, ends_at: ends_at.max(part.ends_at), publisher: None, ..part };
        }
        // The origin ranks highest, and then the lowest id.
        let publishers = part.publisher.into_iter().chain(publisher.filter(|_| count == row.count));
        part.publisher = publishers.min_by_key(|node| (node.0 != id.origin, node.0));
        let is_published_here = part.publisher == Some(self.own_id);
        part.has_published |= is_published_here;
        self.insert(id, part, now);
        if id.origin == CLEAR_ORIGIN && self.cancel_parts_before(id, now) {
            return Some(Duty::Save(id));
        }
        if is_published_here {
            None
        } else if self.is_always_saved(id) {
            is_news.then_some(Duty::Save(id))
        } else if part.publisher.is_none() {
            is_news.then_some(Duty::TakeOver(id))
        } else {
            let was_due_here = known.is_some() && previous_publisher.is_none_or(|node| node == self.own_id);
            was_due_here.then_some(Duty::Release(id))
        }
    }

    /// Divides all IDs into ranges that have about [`SLICE_LEN`] parts each.
    pub(super) fn slices(&self) -> Vec<RangeInclusive<PartId>> {
        let count = (self.by_id.len() / SLICE_LEN + 1) as u64;
        let width = u64::MAX / count;
        let last_hash = |index| if index + 1 == count { u64::MAX } else { (index + 1) * width - 1 };
        (0..count).map(|index| *ids_of(index * width).start()..=*ids_of(last_hash(index)).end()).collect()
    }

    /// Stops relying on the other nodes for which `is_lost` holds, and returns the duties for their parts in `slice`.
    pub(super) fn lose_publishers(
        &mut self,
        slice: RangeInclusive<PartId>,
        is_lost: impl Fn(NodeId) -> bool,
    ) -> Vec<Duty> {
        let mut ids = Vec::new();
        for (id, part) in self.by_id.range_mut(slice) {
            if part.publisher.is_some_and(|node| node != self.own_id && is_lost(node)) {
                part.publisher = part.has_published.then_some(self.own_id);
                ids.push(*id);
            }
        }
        ids.into_iter().filter(|id| !self.is_always_saved(*id)).map(Duty::TakeOver).collect()
    }

    /// Returns a page with the live parts among `ids` and its time to live, or `None` if there is none. This node
    /// becomes their publisher.
    pub(super) fn publish(&mut self, ids: &[PartId], now: Moment) -> Option<(Page, Duration)> {
        let mut parts = Vec::new();
        for id in ids {
            if let Some(part) = self.by_id.get_mut(id).filter(|part| part.ends_at > now) {
                part.publisher = Some(self.own_id);
                part.has_published = true;
                let remaining = part.ends_at.since(now).min(Lifetime::MAX_TTL);
                parts.push((*id, part.count, u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX)));
            }
        }
        parts.sort_unstable_by_key(|(id, count, _)| (id.origin, count.run, id.started_at));
        let ttl_millis = parts.iter().map(|(.., millis)| *millis).max().filter(|millis| *millis > 0)?;
        let to_row = |(id, count, millis)| Row { id, count, millis_before_expiry: ttl_millis - millis };
        Some((Page { rows: parts.into_iter().map(to_row).collect() }, Duration::from_millis(ttl_millis)))
    }

    pub(super) fn remove_expired(&mut self, slice: RangeInclusive<PartId>, now: Moment) {
        let expired = self.by_id.range(slice).filter(|(_, part)| part.ends_at <= now);
        for id in expired.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.remove(id);
        }
    }

    /// Returns whether live parts have had to be dropped since there was last room to spare.
    pub(super) fn review_drops(&mut self) -> bool {
        self.len_by_origin.retain(|_, len| *len > 0);
        let has_dropped = self.has_dropped;
        self.has_dropped &= self.len_by_origin.values().any(|len| *len >= KEPT_PARTS);
        has_dropped
    }

    /// Returns whether this node's part of the window that lasts until `end` has expired. The copies of other nodes'
    /// parts then remain only because they have spent time in transit.
    fn has_own_part_ended_with(&self, hash: u64, end: Moment, ttl: Duration, now: Moment) -> bool {
        let mut own_parts = self.by_id.range(ids_of(hash)).filter(|(id, _)| id.origin == self.own_id.0);
        own_parts.any(|(_, part)| part.ends_at <= now && end <= part.ends_at + CLEAR_MARGIN.min(ttl / 2))
    }

    /// Every node saves each clear, because any node's disk may have a copy of what it cancels.
    fn is_always_saved(&self, id: PartId) -> bool {
        id.origin == self.own_id.0 || id.origin == CLEAR_ORIGIN
    }

    fn live_part(&self, id: PartId, now: Moment) -> Option<Part> {
        self.by_id.get(&id).copied().filter(|part| part.ends_at > now)
    }

    fn live_parts(&self, hash: u64, now: Moment) -> impl Iterator<Item = (PartId, Part)> {
        self.by_id
            .range(ids_of(hash))
            .map(|(id, part)| (*id, *part))
            .filter(move |(_, part)| part.ends_at > now)
    }

    /// A counter has at most one clear, which sorts before its other parts.
    fn live_clear(&self, hash: u64, now: Moment) -> Option<PartId> {
        self.live_parts(hash, now).next().map(|(id, _)| id).filter(|id| id.origin == CLEAR_ORIGIN)
    }

    fn sum_and_last_end(&self, hash: u64, now: Moment) -> (i64, Moment) {
        let mut sum = 0_i128;
        let mut last_end = now;
        for (_, part) in self.live_parts(hash, now).filter(|(id, _)| id.origin != CLEAR_ORIGIN) {
            sum += i128::from(part.count.sum());
            last_end = last_end.max(part.ends_at);
        }
        (i64::try_from(sum).unwrap_or(if sum < 0 { i64::MIN } else { i64::MAX }), last_end)
    }

    /// Removes the parts that `clear` cancels, and returns whether it had to be extended for them.
    fn cancel_parts_before(&mut self, clear: PartId, now: Moment) -> bool {
        let cancelled: Vec<_> =
            self.live_parts(clear.hash, now).filter(|(id, _)| id.started_at < clear.started_at).collect();
        let mut is_extended = false;
        for (id, part) in cancelled {
            self.remove(id);
            is_extended |= self.extend_clear(clear, id, part.ends_at);
        }
        is_extended
    }

    /// Lets `clear` outlive the part `cancelled`, which lasts until `ends_at`. Returns whether it had to be extended.
    fn extend_clear(&mut self, clear: PartId, cancelled: PartId, ends_at: Moment) -> bool {
        let margin = if cancelled.origin == CLEAR_ORIGIN { Duration::ZERO } else { CLEAR_MARGIN };
        let is_too_short = |part: &&mut Part| part.ends_at < ends_at + margin / 2;
        let Some(part) = self.by_id.get_mut(&clear).filter(is_too_short) else { return false };
        part.ends_at = ends_at + margin;
        part.count = part.count.added(0, 0);
        true
    }

    fn remove(&mut self, id: PartId) {
        if self.by_id.remove(&id).is_some() {
            self.len_by_origin.entry(id.origin).and_modify(|len| *len -= 1);
        }
    }

    fn insert(&mut self, id: PartId, part: Part, now: Moment) {
        if self.by_id.insert(id, part).is_some() {
            return;
        }
        *self.len_by_origin.entry(id.origin).or_default() += 1;
        // Short windows would otherwise pile up until the next sweep.
        self.remove_expired(ids_of(id.hash), now);
        if self.len_by_origin[&id.origin] >= MAX_PARTS_PER_ORIGIN {
            self.drop_smallest_parts(id.origin, now);
        }
    }

    /// Large counts stay, so that a flood of new clients does not release those that have reached their limit.
    fn drop_smallest_parts(&mut self, origin: u64, now: Moment) {
        let rank = |(id, part): (&PartId, &Part)| {
            (part.ends_at > now, part.count.sum().unsigned_abs(), part.ends_at, *id)
        };
        let mut ranks: Vec<_> = self.by_id.iter().filter(|(id, _)| id.origin == origin).map(rank).collect();
        let excess = ranks.len() - KEPT_PARTS;
        ranks.select_nth_unstable(excess);
        for &(is_live, _, _, id) in &ranks[..excess] {
            self.remove(id);
            self.has_dropped |= is_live;
        }
    }
}
