//! What changed of an owner's state since it was saved, so that the disk need not be told all of it again.

use std::collections::BTreeMap;

use super::{PersistMark, SavedState};
use crate::types::entry::{Entry, Key};
use crate::types::version::Version;
use crate::wire::size;

/// Something to save on disk, for a disk that can add changes to a state that it has. What depends on it can happen only
/// afterwards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SaveRequest {
    /// The mark to report once it is saved.
    pub mark: PersistMark,
    /// What to save.
    pub what: SavePayload,
}

/// A whole state, or what changed of the last one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SavePayload {
    /// A state that takes the place of all that was saved before.
    Whole(SavedState),
    /// What changed of the state that was saved last.
    Changes(SavedChanges),
}

/// What changed of a state that was saved.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SavedChanges {
    /// The new state, with only those entries that are not as they were.
    pub state: SavedState,
    /// The keys that are not saved any more.
    pub dropped: Vec<Key>,
}

impl SavedState {
    /// This state after all of `changes`, in their order.
    #[must_use]
    pub fn with_changes(self, changes: impl IntoIterator<Item = SavedChanges>) -> Self {
        let mut now = Self { entries: Vec::new(), ..self };
        let mut held: BTreeMap<_, _> =
            self.entries.into_iter().map(|(key, entry)| (key, (self.wall, entry))).collect();
        for SavedChanges { state, dropped } in changes {
            dropped.iter().for_each(|key| drop(held.remove(key)));
            let news = state.entries.into_iter().map(|(key, entry)| (key, (state.wall, entry)));
            held.extend(news);
            now = Self { entries: Vec::new(), ..state };
        }
        let entries = held
            .into_iter()
            .map(|(key, (saved, entry))| (key, entry.with_ttl_reduced_by(now.wall.since(saved))));
        now.entries = entries.filter(|(_, entry)| entry.value.is_some() || entry.version > now.gc).collect();
        now
    }
}

impl SavedChanges {
    /// What they take on disk, and a little more.
    pub(super) fn max_encoded_len(&self) -> usize {
        const MAX_HEADER_LEN: usize = 7 * size::MAX_VARINT_LEN;
        let entries = self.state.entries.iter().map(|(key, entry)| size::entry_len(Version(0), key, entry));
        let dropped = self.dropped.iter().map(|key| 1 + key.as_str().len());
        MAX_HEADER_LEN + entries.chain(dropped).sum::<usize>()
    }
}

/// Whether an entry is there for the next life of its owner.
pub(super) fn should_persist(key: &Key, entry: &Entry) -> bool {
    // The next life does not begin as departed.
    key.as_str() != Key::DEPARTED_KEY && (!entry.is_ephemeral || planted!(PersistsEphemeralKeys))
}
