//! The publications that this node retains, in order of age and by topic.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::Topic;
use crate::types::state_size::StateSize;
use crate::types::time::Moment;

/// One of this node's numbered message keys (slots) that holds a publication.
#[derive(Debug, Clone)]
pub(super) struct OccupiedMessageSlot {
    pub index: u32,
    pub topic: Topic,
    pub seq: u64,
    pub published_at: Moment,
    pub entry_bytes: usize,
}

/// The slots that hold this node's publications. Each topic gives up its slots oldest first, so a reader
/// never finds a hole among a topic's retained messages.
#[derive(Debug, Default)]
pub(super) struct RetainedPublications {
    /// All slots, oldest first, each with an ordinal that increases in that order.
    slots: VecDeque<(u64, OccupiedMessageSlot)>,
    /// The topics that have at least one slot.
    shares: BTreeMap<Topic, TopicShare>,
    next_ordinal: u64,
}

/// The slots of one topic.
#[derive(Debug, Default)]
struct TopicShare {
    /// The ordinals of the slots, oldest first.
    ordinals: VecDeque<u64>,
    bytes: usize,
}

impl RetainedPublications {
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn count_expired(&self, ttl: Duration, now: Moment) -> usize {
        self.slots.partition_point(|(_, slot)| now.since(slot.published_at) >= ttl)
    }

    /// Adds the newest publication.
    pub(super) fn push(&mut self, slot: OccupiedMessageSlot) {
        let share = self.shares.entry(slot.topic.clone()).or_default();
        share.ordinals.push_back(self.next_ordinal);
        share.bytes += slot.entry_bytes;
        self.slots.push_back((self.next_ordinal, slot));
        self.next_ordinal += 1;
    }

    pub(super) fn oldest(&self) -> Option<&OccupiedMessageSlot> {
        self.slots.front().map(|(_, slot)| slot)
    }

    /// Returns the oldest publication of the topic that holds the most, as `weigh` measures it. Among equal
    /// topics, the oldest publication wins.
    pub(super) fn oldest_of_largest_topic(
        &self,
        weigh: impl Fn(&Topic, StateSize) -> usize,
    ) -> Option<&OccupiedMessageSlot> {
        let (_, largest) = self.shares.iter().max_by_key(|(topic, share)| {
            let size = StateSize { keys: share.ordinals.len(), bytes: share.bytes };
            (weigh(topic, size), Reverse(share.ordinals[0]))
        })?;
        Some(&self.slots[self.position_of(largest.ordinals[0])].1)
    }

    /// Removes the oldest publication of `topic`, which must have one.
    pub(super) fn remove_oldest_of(&mut self, topic: &Topic) -> OccupiedMessageSlot {
        let ordinal = self.shares[topic].ordinals[0];
        let (_, slot) = self.slots.remove(self.position_of(ordinal)).expect("each ordinal has a slot");
        let share = self.shares.get_mut(topic).expect("the topic has a publication");
        share.ordinals.pop_front();
        share.bytes -= slot.entry_bytes;
        if share.ordinals.is_empty() {
            self.shares.remove(topic);
        }
        slot
    }

    fn position_of(&self, ordinal: u64) -> usize {
        self.slots.partition_point(|(other, _)| *other < ordinal)
    }
}
