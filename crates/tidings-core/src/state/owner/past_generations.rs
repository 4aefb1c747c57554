//! Remembers the earlier incarnations whose state the current one inherited.
//!
//! A conditional write names the generation and version that it expects. For a lease to survive its owner's
//! restarts, the owner must know the last version of each earlier incarnation. The list is saved among the
//! node's entries under a reserved key, which earlier releases preserve but do not use.

use std::collections::VecDeque;

use super::SavedState;
use crate::types::key_value::{Entry, Key, Value};
use crate::types::version::{Generation, Revision, Version};
use crate::wire::{Reader, WireError, Writer};

/// The final revision (generation and last version) of each recent earlier incarnation, newest first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct PastGenerations(VecDeque<Revision>);

/// The maximum number of earlier incarnations that are remembered.
const MAX_PAST_GENERATIONS: usize = 32;

impl PastGenerations {
    /// Returns the past generations for an incarnation that starts from `saved`. They include the generation
    /// that wrote `saved`, which may be the only one known if an earlier release wrote it.
    pub(crate) fn from_saved(saved: &SavedState) -> Self {
        let entry = saved.entries.iter().find(|(key, _)| key.as_str() == Key::PAST_GENERATIONS_KEY);
        let value = entry.and_then(|(_, entry)| entry.value.as_ref());
        let mut past_generations = value.and_then(|value| Self::decode(value).ok()).unwrap_or_default();
        past_generations.record_final_revision((saved.generation, saved.max));
        past_generations
    }

    /// Records that an incarnation has ended, with `final_revision` as its newest write.
    pub(crate) fn record_final_revision(&mut self, final_revision: Revision) {
        // Skip a first start and an incarnation without writes, because no conditional write can refer to
        // them.
        if final_revision.0 > Generation(0) && final_revision.1 > Version(0) {
            self.0.truncate(MAX_PAST_GENERATIONS - 1);
            self.0.push_front(final_revision);
        }
    }

    /// Returns whether `revision` was written by one of these incarnations and inherited by the current one.
    /// If so, a key that still has that version still holds that write.
    pub(crate) fn contains_revision(&self, revision: Revision) -> bool {
        self.0.iter().any(|(generation, max_version)| *generation == revision.0 && revision.1 <= *max_version)
    }

    /// Adds this list to the entries of `saved`, under its reserved key. `own_generation` is the generation
    /// that the node is currently running in.
    pub(crate) fn write_to_saved_state(&self, own_generation: Generation, saved: &mut SavedState) {
        let mut past_generations = self.clone();
        if own_generation != saved.generation {
            // A new generation is saved before it begins, so the running one must be recorded as past.
            past_generations.record_final_revision((own_generation, saved.max));
        }
        if !past_generations.0.is_empty() {
            let index = saved.entries.partition_point(|(key, _)| key.as_str() < Key::PAST_GENERATIONS_KEY);
            let entry = Entry::new(Some(past_generations.encode()), saved.max);
            saved.entries.insert(index, (Key::new_reserved(Key::PAST_GENERATIONS_KEY), entry));
        }
    }

    fn encode(&self) -> Value {
        let mut writer = Writer::default();
        writer.write_varint(self.0.len() as u64);
        for (generation, max_version) in &self.0 {
            writer.write_varint(generation.0);
            writer.write_varint(max_version.0);
        }
        Value::from(writer.into_bytes())
    }

    fn decode(value: &Value) -> Result<Self, WireError> {
        let mut reader = Reader::new(value.as_bytes());
        let count = reader.read_item_count(2)?;
        let read_revision = |_| Ok((Generation(reader.read_varint()?), Version(reader.read_varint()?)));
        Ok(Self((0..count).map(read_revision).collect::<Result<_, WireError>>()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saved_state(generation: u64, max_version: u64) -> SavedState {
        SavedState { generation: Generation(generation), max: Version(max_version), ..SavedState::default() }
    }

    /// A running node can save a new generation before it switches to it. If the node restarts then, both the
    /// new generation and the one that was running count as past.
    #[test]
    fn past_generations_round_trip_through_the_saved_state() {
        let mut state = saved_state(1, 3);
        PastGenerations::from_saved(&SavedState::default()).write_to_saved_state(Generation(1), &mut state);
        assert_eq!(state.entries, [], "there was none before");
        let mut next_state = saved_state(7, 5);
        PastGenerations::from_saved(&state).write_to_saved_state(Generation(6), &mut next_state);
        let past_generations = PastGenerations::from_saved(&next_state);
        assert_eq!(
            past_generations.0,
            [(7, 5), (6, 5), (1, 3)]
                .map(|(generation, max_version)| (Generation(generation), Version(max_version)))
        );
        assert!(
            past_generations.contains_revision((Generation(1), Version(3)))
                && !past_generations.contains_revision((Generation(1), Version(4)))
        );
        assert!(!past_generations.contains_revision((Generation(2), Version(3))));
    }

    #[test]
    fn keeps_only_the_most_recent_generations() {
        let mut state = saved_state(1, 1);
        for generation in 2..100 {
            let earlier_generations = PastGenerations::from_saved(&state);
            state = saved_state(generation, generation);
            earlier_generations.write_to_saved_state(Generation(generation), &mut state);
        }
        let past_generations = PastGenerations::from_saved(&state);
        assert_eq!(
            (past_generations.0.len(), past_generations.0[0]),
            (MAX_PAST_GENERATIONS, (Generation(99), Version(99)))
        );
    }
}
