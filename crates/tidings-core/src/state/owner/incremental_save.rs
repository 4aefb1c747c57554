//! Incremental saves of the local node's state.
//!
//! A driver with a journal can append only what changed since the last save, instead of rewriting the whole
//! state. [`SavedState::with_changes`] replays such a journal.

use std::collections::BTreeMap;

use super::{PersistMark, SavedState};
use crate::types::key_value::{Entry, Key};
use crate::types::version::Version;
use crate::wire::size;

/// A request to save state, for a driver that can append changes to an earlier save. The writes and the
/// generation in the request take effect only after the driver confirms the save.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SaveRequest {
    /// The identifier that the driver reports back once the data is saved.
    pub mark: PersistMark,
    /// The data to save: either the whole state or the changes since the last save.
    pub what: SavePayload,
}

/// The data of a [`SaveRequest`]: either the whole state or the changes since the last save.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SavePayload {
    /// The whole state, which replaces everything saved before.
    Whole(SavedState),
    /// The changes since the last save.
    Changes(SavedChanges),
}

/// The difference between a node's current state and the state that it saved last.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SavedChanges {
    /// The state to save. Its `entries` hold only the keys that changed since the last save, while its other
    /// fields are complete.
    pub state: SavedState,
    /// The keys to remove from the saved state.
    pub dropped: Vec<Key>,
}

impl SavedState {
    /// Returns this state with all `changes` applied in order, for example to replay a journal.
    #[must_use]
    pub fn with_changes(self, changes: impl IntoIterator<Item = SavedChanges>) -> Self {
        let mut result = Self { entries: Vec::new(), ..self };
        let mut entries_by_key: BTreeMap<_, _> =
            self.entries.into_iter().map(|(key, entry)| (key, (self.wall, entry))).collect();
        for SavedChanges { state, dropped } in changes {
            for key in &dropped {
                entries_by_key.remove(key);
            }
            let changed_entries = state.entries.into_iter().map(|(key, entry)| (key, (state.wall, entry)));
            entries_by_key.extend(changed_entries);
            result = Self { entries: Vec::new(), ..state };
        }
        let entries = entries_by_key
            .into_iter()
            .map(|(key, (saved_at, entry))| (key, entry.with_ttl_reduced_by(result.wall.since(saved_at))));
        result.entries =
            entries.filter(|(_, entry)| entry.value.is_some() || entry.version > result.gc).collect();
        result
    }
}

impl SavedChanges {
    /// Returns an upper bound on the size of these changes on disk, in bytes.
    pub(super) fn max_encoded_len(&self) -> usize {
        const MAX_HEADER_LEN: usize = 7 * size::MAX_VARINT_LEN;
        let entry_lens =
            self.state.entries.iter().map(|(key, entry)| size::entry_len(Version(0), key, entry));
        let dropped_key_lens = self.dropped.iter().map(|key| 1 + key.as_str().len());
        MAX_HEADER_LEN + entry_lens.chain(dropped_key_lens).sum::<usize>()
    }
}

/// Returns whether an entry should be saved for the node's next incarnation.
pub(super) fn should_persist(key: &Key, entry: &Entry) -> bool {
    // The departure marker is not saved, because the next incarnation must not start as departed.
    // Nor is the holder's mark, which is true only if the shared keys are loaded too.
    ![Key::DEPARTED_KEY, Key::SHARED_HOLDER_KEY].contains(&key.as_str())
        && (!entry.is_ephemeral || planted!(PersistsEphemeralKeys))
}
