//! Decides which of this node's changed parts go into the next recent page, and into which saved page.

use std::collections::{BTreeMap, BTreeSet};

use super::page::MAX_ROWS;
use super::parts::Change;

/// The number of saved pages, which have room for a quarter more parts than an origin can have.
pub(super) const SAVED_PAGES: usize = 1_024;
/// A change below this fraction of the counter's value may wait until it is saved.
const PRECISION: u64 = 64;
/// A longer queue holds many hashes of parts that no longer exist.
const MAX_QUEUE_LEN: usize = SAVED_PAGES * MAX_ROWS;

#[derive(Debug)]
pub(super) struct Outbox {
    /// The sizes and hashes of the parts that wait for a recent page.
    unannounced: BTreeSet<(u64, u64)>,
    unsaved: BTreeSet<u64>,
    /// The hash that was saved last. The next save continues from there, so that busy counters starve no others.
    save_cursor: u64,
    /// The hashes whose current row is in each saved page.
    pages: Vec<Vec<u64>>,
    page_by_hash: BTreeMap<u64, usize>,
}

impl Outbox {
    pub(super) fn new() -> Self {
        Self {
            unannounced: BTreeSet::new(),
            unsaved: BTreeSet::new(),
            save_cursor: 0,
            pages: vec![Vec::new(); SAVED_PAGES],
            page_by_hash: BTreeMap::new(),
        }
    }

    pub(super) fn record(&mut self, hash: u64, Change { before, after, total }: Change) {
        self.unsaved.insert(hash);
        let step_bits = (total.value / PRECISION).max(1).ilog2();
        let was_waiting = self.unannounced.remove(&(before.unsigned_abs(), hash));
        if was_waiting || before >> step_bits != after >> step_bits {
            self.unannounced.insert((after.unsigned_abs(), hash));
        }
    }

    pub(super) fn unsaved_len(&self) -> usize {
        self.unsaved.len()
    }

    /// Returns whether a queue holds so many hashes of dropped parts that [`retain`](Self::retain) is due.
    pub(super) fn is_overgrown(&self) -> bool {
        self.unsaved.len().max(self.unannounced.len()) > MAX_QUEUE_LEN
    }

    /// Returns the hashes for the next recent page. The largest parts go first, because they are nearest to a limit.
    pub(super) fn take_recent(&mut self) -> Vec<u64> {
        std::iter::from_fn(|| self.unannounced.pop_last()).take(MAX_ROWS).map(|(_, hash)| hash).collect()
    }

    /// Moves waiting hashes into the first page with room for all of them, or else into the emptiest. Returns the
    /// page's number and all its hashes.
    pub(super) fn take_saved(&mut self) -> (usize, Vec<u64>) {
        let max_len = MAX_ROWS.saturating_sub(self.unsaved.len());
        let number =
            (0..SAVED_PAGES).min_by_key(|&number| self.pages[number].len().max(max_len)).unwrap_or_default();
        let waiting = self.unsaved.range(self.save_cursor..).chain(self.unsaved.range(..self.save_cursor));
        let hashes: Vec<_> = waiting.take(MAX_ROWS - self.pages[number].len()).copied().collect();
        for hash in hashes {
            self.unsaved.remove(&hash);
            self.save_cursor = hash.wrapping_add(1);
            self.move_to_page(hash, number);
        }
        (number, self.pages[number].clone())
    }

    pub(super) fn save_again(&mut self, hashes: &[u64]) {
        self.unsaved.extend(hashes);
    }

    pub(super) fn move_to_page(&mut self, hash: u64, number: usize) {
        if let Some(previous) = self.page_by_hash.insert(hash, number) {
            self.pages[previous].retain(|other| *other != hash);
        }
        self.pages[number].push(hash);
    }

    /// Forgets the parts for which `own_count` returns `None`, because they have expired or been dropped.
    pub(super) fn retain(&mut self, own_count: impl Fn(u64) -> Option<i64>) {
        self.unannounced.retain(|&(size, hash)| own_count(hash).map(i64::unsigned_abs) == Some(size));
        self.unsaved.retain(|&hash| own_count(hash).is_some());
        self.page_by_hash.retain(|&hash, _| own_count(hash).is_some());
        for page in &mut self.pages {
            page.retain(|hash| self.page_by_hash.contains_key(hash));
        }
    }
}
