//! What the slots and the journal of a directory can hold: a node's own state, or the shared keys.

use std::iter;

use tidings_core::internal::{Reader, Writer, read_shared_entries, write_shared_entries};
use tidings_core::{NodeName, SavedChanges, SavedState, SharedEntry, SharedStore};

use super::file_formats;

/// The first byte of each slot's body and each journal record's body that holds shared keys.
const STORE_FORMAT: u8 = 1;
const ENTRIES_PER_CHUNK: usize = 64;

/// A value that is read from a slot and from the changes in the journal. Decoding never panics.
pub(crate) trait StateFormat: Sized {
    type Changes;

    fn decode(bytes: &[u8]) -> Option<(NodeName, Self)>;
    fn decode_changes(bytes: &[u8]) -> Option<Self::Changes>;
    fn apply(self, changes: impl Iterator<Item = Self::Changes>) -> Self;
}

/// A value that is also saved.
pub(crate) trait EncodeState: StateFormat {
    /// Returns the length of the encoding, and its chunks.
    fn encode(&self, owner: &NodeName) -> (usize, impl Iterator<Item = Vec<u8>>);
    fn encode_changes(owner: &NodeName, changes: &Self::Changes) -> Vec<u8>;
}

/// What the shared keys can be read into. A list is much faster to fill than a store, but keeps overwritten entries.
pub(crate) trait SharedEntries: Default + FromIterator<SharedEntry> + Extend<SharedEntry> {}

impl SharedEntries for SharedStore {}
impl SharedEntries for Vec<SharedEntry> {}

impl StateFormat for SavedState {
    type Changes = SavedChanges;

    fn decode(bytes: &[u8]) -> Option<(NodeName, Self)> {
        file_formats::decode_state(bytes)
    }

    fn decode_changes(bytes: &[u8]) -> Option<SavedChanges> {
        file_formats::decode_changes(bytes)
    }

    fn apply(self, changes: impl Iterator<Item = SavedChanges>) -> Self {
        self.with_changes(changes)
    }
}

impl EncodeState for SavedState {
    fn encode(&self, owner: &NodeName) -> (usize, impl Iterator<Item = Vec<u8>>) {
        let body = file_formats::encode_state(owner, self);
        (body.len(), iter::once(body))
    }

    fn encode_changes(owner: &NodeName, changes: &SavedChanges) -> Vec<u8> {
        file_formats::encode_changes(owner, changes)
    }
}

impl<T: SharedEntries> StateFormat for T {
    type Changes = Vec<SharedEntry>;

    fn decode(bytes: &[u8]) -> Option<(NodeName, Self)> {
        Some((store_owner(), decode_entries(bytes)?))
    }

    fn decode_changes(bytes: &[u8]) -> Option<Vec<SharedEntry>> {
        decode_entries(bytes)
    }

    fn apply(mut self, changes: impl Iterator<Item = Vec<SharedEntry>>) -> Self {
        self.extend(changes.flatten());
        self
    }
}

impl EncodeState for SharedStore {
    fn encode(&self, _: &NodeName) -> (usize, impl Iterator<Item = Vec<u8>>) {
        let mut entries = self.entries();
        let chunks = iter::repeat_with(move || {
            let mut writer = Writer::default();
            write_shared_entries(&mut writer, entries.by_ref().take(ENTRIES_PER_CHUNK));
            writer.into_bytes()
        });
        (
            1 + self.encoded_len(),
            iter::once(vec![STORE_FORMAT]).chain(chunks.take_while(|chunk| !chunk.is_empty())),
        )
    }

    fn encode_changes(_: &NodeName, changes: &Vec<SharedEntry>) -> Vec<u8> {
        let mut writer = Writer::from_buffer(vec![STORE_FORMAT]);
        write_shared_entries(&mut writer, changes.iter().cloned());
        writer.into_bytes()
    }
}

/// The shared keys belong to no node, so they stay valid if their node is renamed.
pub(crate) fn store_owner() -> NodeName {
    NodeName::new("shared").expect("the name is valid")
}

fn decode_entries<T: FromIterator<SharedEntry>>(bytes: &[u8]) -> Option<T> {
    read_shared_entries(&mut Reader::new(bytes.strip_prefix(&[STORE_FORMAT])?)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Later releases must be able to read these bytes.
    #[test]
    fn store_matches_golden_bytes() {
        let compact = b"\x00\x01\x02\x03\x04\x05\x06\x07\x08\x09\x0a\x0b\x0c\0\0\0\0\0\0\x01\x01";
        let value = b"\x05color\x20\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x07\x03annred";
        let tombstone = b"\x04size\x1d\0\0\0\0\0\0\x01\x03\x01\0\0\0\0\0\0\x01\x03\0\0\0\0\0\0\0\0\x03bob";
        let golden = [&b"\x01"[..], compact, value, tombstone].concat();
        let (owner, store) = SharedStore::decode(&golden).unwrap();
        let color = store.record("color").unwrap();
        assert_eq!(
            (color.value(), color.writer(), color.flags(), color.stamp()),
            (&b"red"[..], "ann", 7, 258)
        );
        assert!(store.record("size").unwrap().is_deleted());
        let (len, chunks) = store.encode(&owner);
        assert_eq!((len, &chunks.flatten().collect::<Vec<_>>()), (golden.len(), &golden));
        let boundaries = [1, 1 + compact.len(), 1 + compact.len() + value.len()];
        for len in 0..golden.len() {
            assert_eq!(SharedStore::decode(&golden[..len]).is_some(), boundaries.contains(&len), "{len}");
        }
    }
}
