//! The last changes, written out for all readers.

use std::collections::VecDeque;

use crate::http::event_log::frame::SseFrame;

/// The last changes. Invariant: their numbers are `first`, `first + 1` and so on.
pub(crate) struct EventRing {
    first_seq: u64,
    entries: VecDeque<RingEntry>,
    total_bytes: usize,
}

/// A change, as it is sent.
pub(crate) struct RingEntry {
    /// The key that it is about, if it is about one.
    pub(crate) key: Option<String>,
    pub(crate) frame: SseFrame,
}

/// What a reader finds.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RingRead {
    /// The next change that it wants.
    Frame(SseFrame),
    /// Nothing new.
    UpToDate,
    /// The next change is no longer here.
    Lagged,
}

impl EventRing {
    /// A ring that begins after the change `last`.
    pub(crate) fn new(last: u64) -> Self {
        Self { first_seq: last + 1, entries: VecDeque::new(), total_bytes: 0 }
    }

    /// Begins again after the change `last`.
    pub(crate) fn reset_after(&mut self, last: u64) {
        *self = Self::new(last);
    }

    /// Adds the next change, and drops the oldest ones if there are too many.
    pub(crate) fn push(&mut self, entry: RingEntry) {
        self.total_bytes += entry.frame.len();
        self.entries.push_back(entry);
        while self.entries.len() > MAX_ENTRIES || self.total_bytes > MAX_TOTAL_BYTES {
            let Some(oldest) = self.entries.pop_front() else { return };
            self.total_bytes -= oldest.frame.len();
            self.first_seq += 1;
        }
    }

    /// The number of the last change.
    pub(crate) fn last_seq(&self) -> u64 {
        self.first_seq - 1 + self.entries.len() as u64
    }

    /// The next change after `seq` that a reader of keys with `prefix` wants. `seq` moves on to it, or to the last
    /// change if there is none.
    pub(crate) fn read_next(&self, seq: &mut u64, prefix: &str) -> RingRead {
        let Some(index) = (*seq + 1).checked_sub(self.first_seq) else { return RingRead::Lagged };
        let index = usize::try_from(index).unwrap_or(usize::MAX);
        for entry in self.entries.iter().skip(index) {
            *seq += 1;
            if entry.matches_prefix(prefix) {
                return RingRead::Frame(entry.frame.clone());
            }
        }
        RingRead::UpToDate
    }
}

impl RingEntry {
    /// Whether a reader of keys with `prefix` wants it.
    fn matches_prefix(&self, prefix: &str) -> bool {
        self.key.as_ref().is_none_or(|key| key.starts_with(prefix))
    }
}

/// How many changes a reader may be behind.
const MAX_ENTRIES: usize = 4_096;
/// How many bytes the changes may have together. If values are large, fewer changes are kept, since the agent needs
/// memory for other things, too.
const MAX_TOTAL_BYTES: usize = 16 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn push(ring: &mut EventRing, key: &str, len: usize) {
        ring.push(RingEntry { key: Some(key.to_owned()), frame: SseFrame::event(&"x".repeat(len), &"") });
    }

    #[test]
    fn a_reader_passes_over_other_keys_and_ends_at_the_last_change() {
        let mut ring = EventRing::new(7);
        for key in ["a", "b", "a", "b"] {
            push(&mut ring, key, 1);
        }
        let mut seq = 7;
        for expected in [8, 10] {
            assert!(matches!(ring.read_next(&mut seq, "a"), RingRead::Frame(_)));
            assert_eq!(seq, expected);
        }
        assert_eq!(ring.read_next(&mut seq, "a"), RingRead::UpToDate);
        assert_eq!((seq, ring.last_seq()), (11, 11));
    }

    #[test]
    fn a_ring_has_a_bound_in_changes_and_one_in_bytes() {
        let mut ring = EventRing::new(0);
        (0..=MAX_ENTRIES).for_each(|_| push(&mut ring, "a", 1));
        assert_eq!(ring.read_next(&mut 0, ""), RingRead::Lagged);
        assert!(matches!(ring.read_next(&mut 1, ""), RingRead::Frame(_)));
        (0..3).for_each(|_| push(&mut ring, "a", MAX_TOTAL_BYTES / 2 - 100));
        assert_eq!(ring.entries.len(), 2);
        assert_eq!(ring.last_seq(), MAX_ENTRIES as u64 + 4);
    }

    #[test]
    fn what_lies_before_a_new_beginning_is_lost() {
        let mut ring = EventRing::new(0);
        push(&mut ring, "a", 1);
        ring.reset_after(9);
        assert_eq!(ring.read_next(&mut 1, ""), RingRead::Lagged);
        assert_eq!(ring.read_next(&mut 9, ""), RingRead::UpToDate);
    }
}
