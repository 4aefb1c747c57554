//! Decides which parts go into this node's next recent page, and into which saved page.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::deferred::{DeferredHits, Unsent};
use super::page::{MAX_ROWS, PartId};
use super::parts::{Change, Duty};

/// The number of saved pages that a node always uses. They have room for a quarter more parts than an origin can have.
const MIN_SAVED_PAGES: usize = 1_024;
pub(super) const MAX_SAVED_PAGES: usize = 4 * MIN_SAVED_PAGES;
/// A node that publishes this many parts takes over no more, so that its own still fit.
pub(super) const MAX_PARTS_FOR_TAKEOVER: usize = 180_000;
/// A change below this fraction of the counter's value may wait until it is saved.
const PRECISION: u64 = 64;
/// How long a change waits for others with which to share a saved page. Deferred hits wait twice as long.
pub(super) const SAVE_DELAY: Duration = Duration::from_secs(1);
/// A longer queue holds many parts that no longer exist.
const MAX_QUEUE_LEN: usize = MAX_SAVED_PAGES * MAX_ROWS;

/// A queue of parts that wait for a saved page.
#[derive(Debug, Clone, Copy)]
pub(super) enum Queue {
    Changed,
    /// The parts that no live node publishes.
    Orphaned,
}

#[derive(Debug)]
pub(super) struct Outbox {
    /// The parts that wait for a recent page, each after its size.
    unannounced: BTreeSet<(u64, PartId)>,
    pub deferred: DeferredHits,
    changed: RoundRobin,
    /// Whether all parts in `changed` have only deferred hits.
    are_changes_deferred: bool,
    orphaned: RoundRobin,
    /// The parts that this node publishes in each saved page.
    pages: Vec<Vec<PartId>>,
    page_by_id: BTreeMap<PartId, usize>,
}

/// Yields parts in the order of their hashes, and continues where it stopped, so that busy counters starve no others.
#[derive(Debug, Default)]
struct RoundRobin {
    ids: BTreeSet<PartId>,
    next: PartId,
}

impl RoundRobin {
    fn pop(&mut self) -> Option<PartId> {
        let id = *self.ids.range(self.next..).next().or(self.ids.first())?;
        self.ids.remove(&id);
        self.next = PartId { started_at: id.started_at.wrapping_add(1), ..id };
        Some(id)
    }
}

impl Outbox {
    /// Nodes with a different `first_hash` start a takeover at different places, and so share the work.
    pub(super) fn new(first_hash: u64) -> Self {
        Self {
            unannounced: BTreeSet::new(),
            deferred: DeferredHits::default(),
            changed: RoundRobin::default(),
            are_changes_deferred: false,
            orphaned: RoundRobin {
                next: PartId { hash: first_hash, ..PartId::default() },
                ..RoundRobin::default()
            },
            pages: vec![Vec::new(); MAX_SAVED_PAGES],
            page_by_id: BTreeMap::new(),
        }
    }

    pub(super) fn record(&mut self, Change { id, before, after, total }: Change) {
        self.save_soon(id);
        let step_bits = (total.value / PRECISION).max(1).ilog2();
        let was_waiting = self.unannounced.remove(&(before.unsigned_abs(), id)) | self.deferred.remove(id);
        if was_waiting || before >> step_bits != after >> step_bits {
            self.announce(id, after);
        }
    }

    /// Records a `hit` on a counter with a limit, which only goes into a recent page if that may matter.
    pub(super) fn record_limited(&mut self, change: Change, hit: Unsent) {
        let Change { id, before, total, .. } = change;
        if self.unannounced.contains(&(before.unsigned_abs(), id)) || !self.deferred.add(id, hit, total.value)
        {
            self.record(change);
        } else {
            self.are_changes_deferred |= self.changed.ids.is_empty();
            self.changed.ids.insert(id);
        }
    }

    /// Queues a part with this `sum` for a recent page.
    pub(super) fn announce(&mut self, id: PartId, sum: i64) {
        self.unannounced.insert((sum.unsigned_abs(), id));
    }

    pub(super) fn has_unannounced(&self) -> bool {
        !self.unannounced.is_empty()
    }

    pub(super) fn record_clear(&mut self, id: PartId) {
        self.save_soon(id);
        self.unannounced.insert((u64::MAX, id));
    }

    fn save_soon(&mut self, id: PartId) {
        self.changed.ids.insert(id);
        self.are_changes_deferred = false;
    }

    /// Returns how long the changed parts may wait for a saved page, or `None` if there are none.
    pub(super) fn save_delay(&self) -> Option<Duration> {
        match self.changed.ids.len() {
            0 => None,
            MAX_ROWS.. => Some(Duration::ZERO),
            _ if self.are_changes_deferred => Some(2 * SAVE_DELAY),
            _ => Some(SAVE_DELAY),
        }
    }

    pub(super) fn assign(&mut self, duty: Duty) {
        match duty {
            Duty::Save(id) => self.save_soon(id),
            Duty::TakeOver(id) => drop(self.orphaned.ids.insert(id)),
            Duty::Release(id) => {
                self.changed.ids.remove(&id);
                self.orphaned.ids.remove(&id);
                self.remove_from_page(id);
            }
        }
    }

    /// Returns how many parts of `queue` can be saved.
    pub(super) fn len(&self, queue: Queue) -> usize {
        match queue {
            Queue::Changed => self.changed.ids.len(),
            Queue::Orphaned => {
                self.orphaned.ids.len().min(MAX_PARTS_FOR_TAKEOVER.saturating_sub(self.page_by_id.len()))
            }
        }
    }

    pub(super) fn has_pages(&self) -> bool {
        !self.page_by_id.is_empty()
    }

    pub(super) fn lacks_room_for_takeover(&self) -> bool {
        self.len(Queue::Orphaned) == 0 && !self.orphaned.ids.is_empty()
    }

    /// Returns whether a queue holds so many dropped parts that [`retain`](Self::retain) is due.
    pub(super) fn is_overgrown(&self) -> bool {
        self.changed.ids.len().max(self.unannounced.len()).max(self.deferred.len()) > MAX_QUEUE_LEN
    }

    /// Returns the parts for the next recent page. The largest go first, because they are nearest to a limit.
    pub(super) fn take_recent(&mut self) -> Vec<PartId> {
        std::iter::from_fn(|| self.unannounced.pop_last()).take(MAX_ROWS).map(|(_, id)| id).collect()
    }

    /// Moves the parts of `queue` into the first page with room for all of them, or else into the emptiest. Returns
    /// the page's number and all its parts.
    pub(super) fn take_saved(&mut self, queue: Queue) -> (usize, Vec<PartId>) {
        let waiting = self.len(queue);
        let max_len = MAX_ROWS.saturating_sub(waiting);
        let page_count = (self.page_by_id.len() / MAX_ROWS * 5 / 4).clamp(MIN_SAVED_PAGES, MAX_SAVED_PAGES);
        let number =
            (0..page_count).min_by_key(|&number| self.pages[number].len().max(max_len)).unwrap_or_default();
        for _ in 0..waiting.min(MAX_ROWS.saturating_sub(self.pages[number].len())) {
            let id = match queue {
                Queue::Changed => self.changed.pop(),
                Queue::Orphaned => self.orphaned.pop(),
            };
            self.move_to_page(id.expect("the queue is long enough"), number);
        }
        (number, self.pages[number].clone())
    }

    pub(super) fn save_again(&mut self, ids: &[PartId]) {
        self.changed.ids.extend(ids.iter().filter(|id| self.page_by_id.contains_key(id)));
    }

    pub(super) fn move_to_page(&mut self, id: PartId, number: usize) {
        self.remove_from_page(id);
        self.page_by_id.insert(id, number);
        self.pages[number].push(id);
    }

    /// Forgets the parts that are not live, because they have expired, or were cancelled or dropped.
    pub(super) fn retain(&mut self, is_live: impl Fn(PartId) -> bool) {
        self.unannounced.retain(|&(_, id)| is_live(id));
        self.deferred.retain(&is_live);
        self.changed.ids.retain(|&id| is_live(id));
        self.orphaned.ids.retain(|&id| is_live(id));
        self.page_by_id.retain(|&id, _| is_live(id));
        for page in &mut self.pages {
            page.retain(|id| self.page_by_id.contains_key(id));
        }
    }

    fn remove_from_page(&mut self, id: PartId) {
        if let Some(number) = self.page_by_id.remove(&id) {
            self.pages[number].retain(|other| *other != id);
        }
    }
}
