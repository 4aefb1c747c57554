//! A bounded ring buffer of recent events, already encoded as SSE frames, that all readers of `/v1/events`
//! share.

use std::collections::VecDeque;

use crate::http::event_log::filter::EventFilter;
use crate::http::event_log::sse_frame::SseFrame;

/// The most recent events. Their sequence numbers are consecutive, starting at `first_seq`.
pub(crate) struct EventRing {
    first_seq: u64,
    entries: VecDeque<RingEntry>,
    total_bytes: usize,
}

/// One event in the ring, encoded for sending.
pub(crate) struct RingEntry {
    pub(crate) node: String,
    /// The key that the event concerns, or `None` for a membership event.
    pub(crate) key: Option<String>,
    pub(crate) frame: SseFrame,
}

/// The result of reading the next event from the ring.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RingReadResult {
    /// The next event that matches the reader's filter.
    Frame(SseFrame),
    /// The ring has no newer event that matches.
    UpToDate,
    /// The reader has fallen behind, and its next event has been dropped from the ring.
    Lagged,
}

impl EventRing {
    /// Creates an empty ring whose first event will have the sequence number `last_seq + 1`.
    pub(crate) fn new(last_seq: u64) -> Self {
        Self { first_seq: last_seq + 1, entries: VecDeque::new(), total_bytes: 0 }
    }

    /// Empties the ring. Its next event will have the sequence number `last_seq + 1`.
    pub(crate) fn clear_and_resume_after(&mut self, last_seq: u64) {
        *self = Self::new(last_seq);
    }

    /// Appends an event, and drops the oldest events if the ring exceeds its limits.
    pub(crate) fn push(&mut self, entry: RingEntry) {
        self.total_bytes += entry.frame.len();
        self.entries.push_back(entry);
        while self.entries.len() > MAX_ENTRIES || self.total_bytes > MAX_TOTAL_BYTES {
            let Some(oldest) = self.entries.pop_front() else { return };
            self.total_bytes -= oldest.frame.len();
            self.first_seq += 1;
        }
    }

    /// Returns the sequence number of the newest event.
    pub(crate) fn last_seq(&self) -> u64 {
        self.first_seq - 1 + self.entries.len() as u64
    }

    /// Returns the first event after `cursor_seq` that matches `filter`. Advances `cursor_seq`
    /// to that event, or to the newest event if none matches.
    pub(crate) fn read_next(&self, cursor_seq: &mut u64, filter: &EventFilter) -> RingReadResult {
        let Some(index) = (*cursor_seq + 1).checked_sub(self.first_seq) else {
            return RingReadResult::Lagged;
        };
        let index = usize::try_from(index).unwrap_or(usize::MAX);
        for entry in self.entries.iter().skip(index) {
            *cursor_seq += 1;
            if filter.matches(&entry.node, entry.key.as_deref()) {
                return RingReadResult::Frame(entry.frame.clone());
            }
        }
        RingReadResult::UpToDate
    }
}

/// The maximum number of events in the ring, and therefore how far a reader may fall behind.
const MAX_ENTRIES: usize = 4_096;
/// The maximum total size of the frames in the ring. With large values the ring holds fewer events, which
/// bounds the agent's memory use.
const MAX_TOTAL_BYTES: usize = 16 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn push_entry(ring: &mut EventRing, key: &str, id_len: usize) {
        ring.push(RingEntry {
            node: "ann".to_owned(),
            key: Some(key.to_owned()),
            frame: SseFrame::event(&"x".repeat(id_len), &""),
        });
    }

    #[test]
    fn read_skips_other_keys_and_advances_to_the_last_event() {
        let mut ring = EventRing::new(7);
        for key in ["a", "b", "a", "b"] {
            push_entry(&mut ring, key, 1);
        }
        let mut cursor_seq = 7;
        for expected_seq in [8, 10] {
            assert!(matches!(
                ring.read_next(&mut cursor_seq, &EventFilter::with_prefix("a")),
                RingReadResult::Frame(_)
            ));
            assert_eq!(cursor_seq, expected_seq);
        }
        assert_eq!(ring.read_next(&mut cursor_seq, &EventFilter::with_prefix("a")), RingReadResult::UpToDate);
        assert_eq!((cursor_seq, ring.last_seq()), (11, 11));
    }

    #[test]
    fn ring_is_bounded_by_entries_and_by_bytes() {
        let mut ring = EventRing::new(0);
        for _ in 0..=MAX_ENTRIES {
            push_entry(&mut ring, "a", 1);
        }
        assert_eq!(ring.read_next(&mut 0, &EventFilter::with_prefix("")), RingReadResult::Lagged);
        assert!(matches!(ring.read_next(&mut 1, &EventFilter::with_prefix("")), RingReadResult::Frame(_)));
        for _ in 0..3 {
            push_entry(&mut ring, "a", MAX_TOTAL_BYTES / 2 - 100);
        }
        assert_eq!(ring.entries.len(), 2);
        assert_eq!(ring.last_seq(), MAX_ENTRIES as u64 + 4);
    }

    #[test]
    fn reset_makes_older_cursors_read_as_lagged() {
        let mut ring = EventRing::new(0);
        push_entry(&mut ring, "a", 1);
        ring.clear_and_resume_after(9);
        assert_eq!(ring.read_next(&mut 1, &EventFilter::with_prefix("")), RingReadResult::Lagged);
        assert_eq!(ring.read_next(&mut 9, &EventFilter::with_prefix("")), RingReadResult::UpToDate);
    }
}
