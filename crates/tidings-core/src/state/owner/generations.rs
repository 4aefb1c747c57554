//! The lives of a node whose state the present one goes on with.
//!
//! Whoever expects a write names the life that made it. So that a lease outlives restarts of its owner, the owner keeps
//! how far it got in each life. On disk, that stands among its entries, under a key of its own. Earlier releases keep
//! that entry as it is, and it is of no use to them.

use std::collections::VecDeque;

use super::SavedState;
use crate::types::entry::{Entry, Key, Value};
use crate::types::version::{Generation, Revision, Version};
use crate::wire::{Reader, WireError, Writer};

/// The latest lives before the present one, each with its newest write. The latest is first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct PastGenerations(VecDeque<Revision>);

/// How many earlier lives count.
const MAX_PAST_GENERATIONS: usize = 32;

impl PastGenerations {
    /// The lives before one that begins with what was `saved`. Earlier releases saved only the last one of them.
    pub(crate) fn from_saved(saved: &SavedState) -> Self {
        let entry = saved.entries.iter().find(|(key, _)| key.as_str() == Key::PAST_GENERATIONS_KEY);
        let value = entry.and_then(|(_, entry)| entry.value.as_ref());
        let mut lives = value.and_then(|value| Self::decode(value).ok()).unwrap_or_default();
        lives.record_final_revision((saved.generation, saved.max));
        lives
    }

    /// A life has ended, with this newest write.
    pub(crate) fn record_final_revision(&mut self, last: Revision) {
        // Nobody can expect a write where there was no life before, or a life without any.
        if last.0 > Generation(0) && last.1 > Version(0) {
            self.0.truncate(MAX_PAST_GENERATIONS - 1);
            self.0.push_front(last);
        }
    }

    /// Whether the state goes on from the one after `write`, which was made in an earlier life. A key that still has its
    /// version shows it.
    pub(crate) fn contains_revision(&self, write: Revision) -> bool {
        self.0.iter().any(|(life, last)| *life == write.0 && write.1 <= *last)
    }

    /// Puts these lives among the entries of the state `saved`, which is that of the life `own`.
    pub(crate) fn store_in(&self, own: Generation, saved: &mut SavedState) {
        let mut lives = self.clone();
        if own != saved.generation {
            // The next life is saved before it begins.
            lives.record_final_revision((own, saved.max));
        }
        if !lives.0.is_empty() {
            let at = saved.entries.partition_point(|(key, _)| key.as_str() < Key::PAST_GENERATIONS_KEY);
            let entry = Entry::new(Some(lives.encode()), saved.max);
            saved.entries.insert(at, (Key::new_reserved(Key::PAST_GENERATIONS_KEY), entry));
        }
    }

    fn encode(&self) -> Value {
        let mut out = Writer::default();
        out.write_varint(self.0.len() as u64);
        for (life, last) in &self.0 {
            out.write_varint(life.0);
            out.write_varint(last.0);
        }
        Value::from(out.into_bytes())
    }

    fn decode(value: &Value) -> Result<Self, WireError> {
        let mut bytes = Reader::new(value.as_bytes());
        let count = bytes.read_item_count(2)?;
        let read = |_| Ok((Generation(bytes.read_varint()?), Version(bytes.read_varint()?)));
        Ok(Self((0..count).map(read).collect::<Result<_, WireError>>()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saved(life: u64, last: u64) -> SavedState {
        SavedState { generation: Generation(life), max: Version(last), ..SavedState::default() }
    }

    /// A life that is saved before it begins counts from then on, and so does the one before it.
    #[test]
    fn lives_are_saved_with_the_state() {
        let mut state = saved(1, 3);
        PastGenerations::from_saved(&SavedState::default()).store_in(Generation(1), &mut state);
        assert_eq!(state.entries, [], "there was none before");
        let mut next = saved(7, 5);
        PastGenerations::from_saved(&state).store_in(Generation(6), &mut next);
        let lives = PastGenerations::from_saved(&next);
        assert_eq!(lives.0, [(7, 5), (6, 5), (1, 3)].map(|(life, last)| (Generation(life), Version(last))));
        assert!(
            lives.contains_revision((Generation(1), Version(3)))
                && !lives.contains_revision((Generation(1), Version(4)))
        );
        assert!(!lives.contains_revision((Generation(2), Version(3))));
    }

    #[test]
    fn the_latest_lives_are_kept() {
        let mut state = saved(1, 1);
        for life in 2..100 {
            let before = PastGenerations::from_saved(&state);
            state = saved(life, life);
            before.store_in(Generation(life), &mut state);
        }
        let lives = PastGenerations::from_saved(&state);
        assert_eq!((lives.0.len(), lives.0[0]), (MAX_PAST_GENERATIONS, (Generation(99), Version(99))));
    }
}
