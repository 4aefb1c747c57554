//! A short list that bounds the memory of unfinished transfers.

use std::collections::VecDeque;

use crate::types::state_size::StateSize;
use crate::types::time::Moment;

/// A list of at most `max_len` items, of at most `max_size` in total, that evicts the least recently used
/// item. The newest item stays whatever its size.
#[derive(Debug)]
pub(crate) struct LruList<T> {
    /// The most recently used item comes first.
    slots: VecDeque<Slot<T>>,
    max_len: usize,
    max_size: StateSize,
}

#[derive(Debug)]
struct Slot<T> {
    item: T,
    size: StateSize,
    used_at: Moment,
}

impl<T> LruList<T> {
    pub(crate) fn new(max_len: usize, max_size: StateSize) -> Self {
        Self { slots: VecDeque::new(), max_len, max_size }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().map(|slot| &slot.item)
    }

    /// Removes and returns the first item that matches. Inserting it again marks it as used.
    pub(crate) fn take(&mut self, is_match: impl Fn(&T) -> bool) -> Option<T> {
        let index = self.iter().position(is_match)?;
        self.slots.remove(index).map(|slot| slot.item)
    }

    pub(crate) fn insert(&mut self, item: T, size: StateSize, now: Moment) {
        self.slots.push_front(Slot { item, size, used_at: now });
        let mut total = StateSize { keys: 0, bytes: 0 };
        let fitting_slots = self.slots.iter().take(self.max_len).take_while(|slot| {
            total.keys += slot.size.keys;
            total.bytes += slot.size.bytes;
            total.is_within(self.max_size)
        });
        self.slots.truncate(fitting_slots.count().max(1));
    }

    /// Drops the items that have not been used after `cutoff`.
    pub(crate) fn expire(&mut self, cutoff: Moment) {
        self.slots.retain(|slot| slot.used_at > cutoff);
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(&T) -> bool) {
        self.slots.retain(|slot| is_kept(&slot.item));
    }
}
