//! The snapshot of the state that an event stream starts with.
//!
//! Readers connect at different times, so each needs its own snapshot, but consecutive snapshots are nearly
//! equal. They are therefore split into chunks at content-defined boundaries, and readers share every chunk
//! that has not changed.

use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{Arc, Weak};

use tidings::{Event, EventKind, Key, NodeName};

use crate::http::memory_budget::{MemoryBudget, MemoryCharge};

/// The average size in bytes of the chunks into which a cluster state snapshot is split.
const AVERAGE_CHUNK_BYTES: u64 = 32 << 10;

/// The part of a cluster state snapshot that has not yet been sent to one event stream client.
pub(crate) struct ChunkedSnapshot {
    chunks: VecDeque<Arc<SnapshotChunk>>,
    /// The index of the next event in the first chunk.
    next_event_index: usize,
    _memory_charge: MemoryCharge,
}

/// A piece of a snapshot: consecutive events about one node. The events describe either the node's membership
/// state or some of the node's keys.
struct SnapshotChunk {
    events: Vec<Event>,
    _memory_charge: MemoryCharge,
}

/// The snapshot chunks that readers still hold, keyed by the chunk's node and first key. Only the newest
/// version of each chunk is listed.
#[derive(Default)]
pub(super) struct SharedSnapshotChunks(HashMap<(NodeName, Option<Key>), Weak<SnapshotChunk>>);

impl SharedSnapshotChunks {
    /// Splits `state` into chunks for one event stream client, reusing identical chunks that other clients
    /// still hold. Only the new chunks count against the memory `budget`.
    pub(super) fn build_snapshot(&mut self, state: &[Event], budget: &Arc<MemoryBudget>) -> ChunkedSnapshot {
        budget.record_response_size(state.iter().map(event_memory_size).sum());
        self.0.retain(|_, chunk| chunk.strong_count() > 0);
        let chunks: VecDeque<_> =
            state.chunk_by(are_in_one_chunk).map(|events| self.get_or_insert_chunk(events, budget)).collect();
        let charge = budget.charge(chunks.capacity() * size_of::<Arc<SnapshotChunk>>());
        ChunkedSnapshot { chunks, next_event_index: 0, _memory_charge: charge }
    }

    fn get_or_insert_chunk(&mut self, events: &[Event], budget: &Arc<MemoryBudget>) -> Arc<SnapshotChunk> {
        let slot = self.0.entry((events[0].node.clone(), event_key(&events[0]).cloned())).or_default();
        if let Some(chunk) = slot.upgrade().filter(|chunk| chunk.has_same_events(events)) {
            return chunk;
        }
        let charge = budget.charge(events.iter().map(event_memory_size).sum());
        let chunk = Arc::new(SnapshotChunk { events: events.to_vec(), _memory_charge: charge });
        *slot = Arc::downgrade(&chunk);
        chunk
    }
}

impl SnapshotChunk {
    /// Returns whether the chunk holds the same `events`. Ignores their `at` field, which is only the time at
    /// which the state was read.
    fn has_same_events(&self, events: &[Event]) -> bool {
        let own_events = self.events.iter().map(|event| (event.generation, &event.kind));
        own_events.eq(events.iter().map(|event| (event.generation, &event.kind)))
    }
}

impl Iterator for ChunkedSnapshot {
    type Item = Event;

    /// Returns the next event. Its `at` timestamp may predate this snapshot, because unchanged chunks of
    /// events are reused from earlier snapshots.
    fn next(&mut self) -> Option<Event> {
        let events = &self.chunks.front()?.events;
        let event = events[self.next_event_index].clone();
        self.next_event_index += 1;
        if self.next_event_index == events.len() {
            self.chunks.pop_front();
            self.next_event_index = 0;
        }
        Some(event)
    }
}

/// Returns whether two consecutive events belong to the same snapshot chunk.
///
/// This is content-defined chunking: whether a chunk ends after a key depends on that key's hash and its
/// event's size, not on its position. Writing one key therefore does not move the other chunk boundaries.
fn are_in_one_chunk(event: &Event, next: &Event) -> bool {
    let is_boundary = |key: &Key| {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        hasher.finish() % AVERAGE_CHUNK_BYTES < event_memory_size(event) as u64
    };
    event.node == next.node
        && event_key(event).is_some() == event_key(next).is_some()
        && !event_key(event).is_some_and(is_boundary)
}

/// Returns the key that a snapshot event sets, or `None` for a membership event.
pub(super) fn event_key(event: &Event) -> Option<&Key> {
    if let EventKind::Set { key, .. } = &event.kind { Some(key) } else { None }
}

/// Estimates the bytes of memory that an event keeps alive. The estimate includes the key's value, because
/// the event alone keeps the value alive once the key is overwritten.
fn event_memory_size(event: &Event) -> usize {
    let entry_bytes = if let EventKind::Set { key, value, .. } = &event.kind {
        key.as_str().len() + value.as_bytes().len()
    } else {
        0
    };
    size_of::<Event>() + entry_bytes
}

#[cfg(test)]
mod tests {
    use tidings::Node;
    use tidings::testing::Network;

    use super::*;

    #[tokio::test]
    async fn snapshots_share_only_unchanged_chunks() {
        let node = Node::builder("ann").network(&Network::new()).start().await.unwrap();
        for index in 0..1_000 {
            node.set(format!("key/{index}"), "x".repeat(1_000)).await.unwrap();
        }
        let budget = MemoryBudget::new(0);
        let mut shared_chunks = SharedSnapshotChunks::default();
        let mut readers = Vec::new();
        for index in 0..20 {
            node.set("key/500", index.to_string()).await.unwrap();
            let state = node.watch("").await.unwrap().take_state();
            readers.push((shared_chunks.build_snapshot(&state, &budget), state));
        }
        assert!((1_000_000..5_000_000).contains(&budget.used_bytes()), "{} bytes", budget.used_bytes());
        for (snapshot, state) in readers {
            assert!(snapshot.map(|event| event.kind).eq(state.into_iter().map(|event| event.kind)));
        }
        assert_eq!(budget.used_bytes(), 0);
    }
}
