//! Merges entries into the store (SK2). Each merge appears at once, but a large one is built in slices, so that it
//! never holds up the node's other work.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::confirmations::Write;
use super::history::History;
use super::saves::Saves;
use super::status::SharedUpdate;
use crate::types::node_name::NodeId;
use crate::types::shared::entry::SharedEntry;
use crate::types::shared::record::SharedRecord;
use crate::types::shared::store::{MergeOutcome, SharedStore, StoreUsage};
use crate::types::time::{Moment, WallClock};
use crate::wire::store_message::WriteRange;

/// The number of entries that one call merges or compacts, which takes a few milliseconds.
pub(super) const SLICE_LEN: usize = 2_048;
/// How far merges may take the store beyond the limits on writes.
pub(super) const MERGE_LIMIT: StoreUsage = StoreUsage::LIMIT.times(4);

#[derive(Debug, Default)]
pub(super) struct Merges {
    queue: VecDeque<Merge>,
    /// The store with the part of the first merge that is done.
    next_store: Option<SharedStore>,
    /// The records that have entered the store since the driver last asked.
    updates: Vec<SharedUpdate>,
    has_unlisted_updates: bool,
    pub history: History,
}

#[derive(Debug)]
pub(super) struct Merge {
    parts: VecDeque<Arc<Vec<SharedEntry>>>,
    /// The number of entries of the first part that are done.
    position: usize,
    len: usize,
    started_at: Option<WallClock>,
    pub origin: Origin,
    pub has_changed_store: bool,
    /// Whether an entry was dropped for its implausible stamp.
    pub has_refused_entry: bool,
    /// Whether all entries were dropped, because the store would exceed [`MERGE_LIMIT`].
    pub is_too_large: bool,
}

/// Where a merge's entries come from, which decides what follows it.
#[derive(Debug)]
pub(super) enum Origin {
    /// This node's writes, which are already saved.
    Own(Vec<Write>),
    /// Offers, or the store that another node has saved.
    Other,
    /// This node's watermark. Unless it `needs_save`, it waits for the next one.
    Watermark {
        needs_save: bool,
    },
    Push {
        writer: NodeId,
        writes: WriteRange,
    },
    Pull(CompletedPull),
}

/// What a pull has learned of its source's snapshot.
#[derive(Debug, Clone, Copy)]
pub(super) struct CompletedPull {
    pub source: NodeId,
    pub digest: u64,
    pub started_at: Moment,
    pub receipt: Option<WriteRange>,
    /// Whether this node has received all that a ready holder had.
    pub is_whole: bool,
}

impl Merge {
    fn is_own(&self) -> bool {
        matches!(self.origin, Origin::Own(_) | Origin::Watermark { .. })
    }

    /// Returns whether `store` stays within [`MERGE_LIMIT`] with all entries, or at least does not grow.
    fn fits_into(&self, store: &SharedStore, now: WallClock) -> bool {
        let entries =
            || self.parts.iter().flat_map(|part| part.iter()).filter(|entry| entry.is_plausible(now));
        let has_room_for = |growth| store.usage().has_room_for(growth, MERGE_LIMIT);
        let max_growth = entries().map(|entry| StoreUsage::growth(None, entry));
        if has_room_for(max_growth.fold(StoreUsage::default(), StoreUsage::plus)) {
            return true;
        }
        let mut growth = StoreUsage::default();
        // An entry that is repeated must not free its key's space twice.
        let mut hashes = BTreeSet::new();
        for entry in entries().filter(|entry| !store.covers(entry)) {
            let previous = store.entry(entry.hash()).filter(|_| hashes.insert(entry.hash()));
            growth = growth.plus(StoreUsage::growth(previous.as_ref(), entry));
        }
        has_room_for(growth)
    }
}

impl Merges {
    pub(super) fn new(now: WallClock, loaded: &SharedStore) -> Self {
        let mut history = History::new(now);
        if !loaded.is_empty() {
            history.note_earlier_writes();
        }
        Self { history, ..Self::default() }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn push(&mut self, entries: Vec<SharedEntry>, origin: Origin) {
        self.push_parts([Arc::new(entries)].into(), origin);
    }

    pub(super) fn push_own(&mut self, writes: Vec<Write>) {
        let parts = writes.iter().map(|write| Arc::clone(&write.batch.entries)).collect();
        self.push_parts(parts, Origin::Own(writes));
    }

    fn push_parts(&mut self, parts: VecDeque<Arc<Vec<SharedEntry>>>, origin: Origin) {
        let len = parts.iter().map(|part| part.len()).sum();
        let merge = Merge {
            parts,
            position: 0,
            len,
            started_at: None,
            origin,
            has_changed_store: false,
            has_refused_entry: false,
            is_too_large: false,
        };
        self.queue.push_back(merge);
    }

    /// Returns this node's writes that are saved, but not visible yet.
    pub(super) fn own_writes(&self) -> impl Iterator<Item = &Write> {
        self.queue
            .iter()
            .flat_map(|merge| if let Origin::Own(writes) = &merge.origin { &writes[..] } else { &[] })
    }

    /// Returns the number of entries of the next merge.
    pub(super) fn next_len(&self) -> Option<usize> {
        self.queue.front().map(|merge| merge.len)
    }

    /// Does one slice of the next merge, and returns that merge if it has now taken effect in `store`, or is refused.
    pub(super) fn advance(
        &mut self,
        store: &mut SharedStore,
        saves: &mut Saves,
        now: WallClock,
    ) -> Option<Merge> {
        let mut merge = self.queue.pop_front()?;
        if self.next_store.is_none() && !merge.is_own() && !merge.fits_into(store, now) {
            return Some(Merge { is_too_large: true, ..merge });
        }
        let mut next_store = self.next_store.take().unwrap_or_else(|| store.clone());
        let mut budget = SLICE_LEN;
        while let Some(part) = merge.parts.front().cloned() {
            let slice = &part[merge.position..part.len().min(merge.position + budget)];
            for entry in slice {
                self.merge_entry(&mut merge, entry, &mut next_store, saves, now);
            }
            budget -= slice.len();
            merge.position += slice.len();
            if merge.position < part.len() {
                self.next_store = Some(next_store);
                self.queue.push_front(merge);
                return None;
            }
            merge.parts.pop_front();
            merge.position = 0;
        }
        *store = next_store;
        self.has_unlisted_updates |= merge.len > SLICE_LEN && merge.has_changed_store;
        Some(merge)
    }

    fn merge_entry(
        &mut self,
        merge: &mut Merge,
        entry: &SharedEntry,
        store: &mut SharedStore,
        saves: &mut Saves,
        now: WallClock,
    ) {
        if !merge.is_own() && !entry.is_plausible(now) {
            merge.has_refused_entry = true;
            return;
        }
        let previous = store.entry(entry.hash());
        let outcome = store.merge(entry);
        if outcome == MergeOutcome::Changed {
            self.history.record(previous.as_ref(), entry, *merge.started_at.get_or_insert(now));
        }
        if outcome != MergeOutcome::Lost {
            merge.has_changed_store = true;
            match merge.origin {
                Origin::Own(_) => {}
                Origin::Watermark { needs_save: false } => saves.include(entry),
                Origin::Watermark { .. } | Origin::Other | Origin::Push { .. } | Origin::Pull(_) => {
                    saves.queue(entry);
                }
            }
            if merge.len <= SLICE_LEN && !entry.record().is_some_and(SharedRecord::is_watermark) {
                self.list_update(entry, outcome == MergeOutcome::Changed);
            }
        }
    }

    fn list_update(&mut self, entry: &SharedEntry, is_content_changed: bool) {
        match entry.record().filter(|_| self.updates.len() < SLICE_LEN) {
            Some(record) => self.updates.push(SharedUpdate { record: record.clone(), is_content_changed }),
            None => self.has_unlisted_updates = true,
        }
    }

    /// Returns the updates since the last call, or `None` if not all of them can be listed.
    pub(super) fn take_updates(&mut self) -> Option<Vec<SharedUpdate>> {
        let updates = std::mem::take(&mut self.updates);
        (!std::mem::take(&mut self.has_unlisted_updates)).then_some(updates)
    }
}
