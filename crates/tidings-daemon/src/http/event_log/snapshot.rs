//! The state that an event stream starts with.
//!
//! Readers connect at different times, so each needs its own snapshot, but consecutive snapshots are nearly equal. They
//! are therefore split into chunks at content-defined boundaries, and readers share every chunk that has not changed.

use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{Arc, Weak};

use tidings::{Event, EventKind, Key, NodeName};

use crate::http::budget::{Budget, Charge};

/// The average size of a chunk in bytes.
const CHUNK_BYTES: u64 = 32 << 10;

/// The part of the state that one reader has not been sent yet.
pub(crate) struct Snapshot {
    chunks: VecDeque<Arc<Chunk>>,
    /// The index of the next event in the first chunk.
    next: usize,
    _charge: Charge,
}

/// Consecutive events of one node: either its membership, or some of its keys.
struct Chunk {
    events: Vec<Event>,
    _charge: Charge,
}

/// The newest version of each chunk that a reader still holds, by its node and first key.
#[derive(Default)]
pub(super) struct SharedChunks(HashMap<(NodeName, Option<Key>), Weak<Chunk>>);

impl SharedChunks {
    /// Makes a snapshot of `state`. Only the chunks that no other reader holds are charged to `budget`.
    pub(super) fn snapshot(&mut self, state: &[Event], budget: &Arc<Budget>) -> Snapshot {
        budget.record_response_size(state.iter().map(size).sum());
        self.0.retain(|_, chunk| chunk.strong_count() > 0);
        let chunks: VecDeque<_> =
            state.chunk_by(are_in_one_chunk).map(|events| self.share(events, budget)).collect();
        let charge = budget.charge(chunks.capacity() * size_of::<Arc<Chunk>>());
        Snapshot { chunks, next: 0, _charge: charge }
    }

    fn share(&mut self, events: &[Event], budget: &Arc<Budget>) -> Arc<Chunk> {
        let known = self.0.entry((events[0].node.clone(), key_of(&events[0]).cloned())).or_default();
        if let Some(chunk) = known.upgrade().filter(|chunk| chunk.has(events)) {
            return chunk;
        }
        let charge = budget.charge(events.iter().map(size).sum());
        let chunk = Arc::new(Chunk { events: events.to_vec(), _charge: charge });
        *known = Arc::downgrade(&chunk);
        chunk
    }
}

impl Chunk {
    /// Compares all but `at`, which is only the time at which the state was read.
    fn has(&self, events: &[Event]) -> bool {
        let own = self.events.iter().map(|event| (event.generation, &event.kind));
        own.eq(events.iter().map(|event| (event.generation, &event.kind)))
    }
}

impl Iterator for Snapshot {
    type Item = Event;

    /// The next event. Its `at` may be that of an earlier snapshot.
    fn next(&mut self) -> Option<Event> {
        let events = &self.chunks.front()?.events;
        let event = events[self.next].clone();
        self.next += 1;
        if self.next == events.len() {
            self.chunks.pop_front();
            self.next = 0;
        }
        Some(event)
    }
}

/// Whether a chunk ends after a key depends on that entry alone, so a write does not move the other boundaries.
fn are_in_one_chunk(event: &Event, next: &Event) -> bool {
    let is_boundary = |key: &Key| {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        hasher.finish() % CHUNK_BYTES < size(event) as u64
    };
    event.node == next.node
        && key_of(event).is_some() == key_of(next).is_some()
        && !key_of(event).is_some_and(is_boundary)
}

/// The key that an event of the state sets, if any.
pub(super) fn key_of(event: &Event) -> Option<&Key> {
    if let EventKind::Set { key, .. } = &event.kind { Some(key) } else { None }
}

/// The memory that an event keeps alive. Its value is shared with the node, but only until the key is overwritten.
fn size(event: &Event) -> usize {
    let entry = if let EventKind::Set { key, value, .. } = &event.kind {
        key.as_str().len() + value.as_bytes().len()
    } else {
        0
    };
    size_of::<Event>() + entry
}

#[cfg(test)]
mod tests {
    use tidings::{Network, Node};

    use super::*;

    #[tokio::test]
    async fn snapshots_share_what_is_unchanged_and_each_keeps_its_own_state() {
        let node = Node::builder("ann").network(&Network::new()).start().await.unwrap();
        for number in 0..1_000 {
            node.set(format!("key/{number}"), "x".repeat(1_000)).await.unwrap();
        }
        let budget = Budget::new(0);
        let mut shared = SharedChunks::default();
        let mut readers = Vec::new();
        for number in 0..20 {
            node.set("key/500", number.to_string()).await.unwrap();
            let state = node.watch("").await.unwrap().take_state();
            readers.push((shared.snapshot(&state, &budget), state));
        }
        assert!((1_000_000..5_000_000).contains(&budget.used()), "{} bytes", budget.used());
        for (snapshot, state) in readers {
            assert!(snapshot.map(|event| event.kind).eq(state.into_iter().map(|event| event.kind)));
        }
        assert_eq!(budget.used(), 0);
    }
}
