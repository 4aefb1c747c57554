//! What this node published: which slots of its state that takes, and when they may be used again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::{CleanShutdowns, PublicationEntry, PublishError, SequenceRange, Topic};
use crate::state::owner::{SavedState, WriteBatch};
use crate::state::replica::Replica;
use crate::types::config::Config;
use crate::types::entry::{Entry, Key, Lifetime, Value};
use crate::types::state_size::{StateSize, key_value_bytes};
use crate::types::time::{Moment, Time};
use crate::types::version::{Generation, Version};

/// The publications of this node.
///
/// Invariant: a slot is in `kept` or in `free`, if it is below `slots`, and in neither of them twice.
#[derive(Debug, Default)]
pub(crate) struct Publisher {
    /// What is kept, the oldest first.
    occupied_slots: VecDeque<PublicationSlot>,
    free_slots: BTreeSet<u32>,
    slot_count: u32,
    /// The topics of this node, and when each last had a publication.
    topics: BTreeMap<Topic, TopicActivity>,
    /// Keys to delete with the next publication, to make room, and how many bytes they take.
    pending_deletes: Vec<(Key, usize)>,
    /// The highest number that was given on any topic, or one below this life's generation.
    highest_seq: u64,
    /// A row of numbers that begins below this one has ended.
    min_open_range_start: u64,
    /// The length of all keys and values of topics, in bytes.
    total_bytes: usize,
    /// The same of the entry that names lives which ended well.
    clean_shutdowns_bytes: usize,
}

/// When a topic last had a publication, and how many bytes its numbers take with their key.
#[derive(Debug, Clone, Copy)]
struct TopicActivity {
    last_published_at: Moment,
    entry_bytes: usize,
}

/// A slot with a publication.
#[derive(Debug, Clone, Copy)]
struct PublicationSlot {
    index: u32,
    published_at: Moment,
    entry_bytes: usize,
}

/// How far above its generation a life may have begun its rows, that this node does not know. They are that far above
/// after as many publications since a clock went back.
const UNKNOWN_INCARNATION_SEQ_MARGIN: u64 = 1 << 20;

impl Publisher {
    /// What is known of the publications in `entries`, which an earlier life of this node saved, and the entries with which
    /// the life of `generation` begins. If the earlier life ended in a crash, it may have given more numbers than were
    /// saved. Then no topic goes on.
    pub(crate) fn from_saved(
        saved: &SavedState,
        mut entries: Vec<(Key, Entry)>,
        generation: Generation,
    ) -> (Self, Vec<(Key, Entry)>) {
        let mut publisher = Self::default();
        // Earlier releases said in the entry of all lives that the last one ended well, too.
        let of_lives =
            |(key, _): &&(Key, Entry)| [Key::TOPIC_PREFIX, Key::TOPICS_ENDED_KEY].contains(&key.as_str());
        let mut lives = entries.iter().filter(of_lives).filter_map(|(_, entry)| entry.value.clone());
        let is_of_last = |lives: CleanShutdowns| lives.0.first() == Some(&saved.generation);
        let ended = lives.rfind(|value| CleanShutdowns::decode(value).is_ok_and(is_of_last));
        entries.retain(|(key, _)| key.as_str() != Key::TOPICS_ENDED_KEY);
        for (key, entry) in &entries {
            publisher.restore_entry(key, entry);
        }
        publisher.begin_incarnation(generation);
        if let Some(lives) = ended {
            publisher.min_open_range_start = 0;
            // Others learn of a state by its versions. So they know from the start that the numbers go on.
            entries.retain(|(key, _)| key.as_str() != Key::TOPIC_PREFIX);
            publisher.clean_shutdowns_bytes = key_value_bytes(&CleanShutdowns::key(), Some(&lives));
            let at = entries.partition_point(|(key, _)| key.as_str() < Key::TOPIC_PREFIX);
            entries.insert(at, (CleanShutdowns::key(), Entry::new(Some(lives), Version(1))));
        } else {
            entries.retain(|(key, _)| !key.as_str().starts_with(Key::TOPIC_PREFIX));
            publisher.total_bytes -= publisher.topics.values().map(|last| last.entry_bytes).sum::<usize>();
            publisher.topics.clear();
        }
        publisher.occupied_slots.make_contiguous().sort_unstable_by_key(|slot| slot.published_at);
        let used: BTreeSet<_> = publisher.occupied_slots.iter().map(|slot| slot.index).collect();
        publisher.slot_count = used.last().map_or(0, |last| last + 1);
        publisher.free_slots = (0..publisher.slot_count).filter(|slot| !used.contains(slot)).collect();
        (publisher, entries)
    }

    fn restore_entry(&mut self, key: &Key, entry: &Entry) {
        let bytes = key_value_bytes(key, entry.value.as_ref());
        let number =
            key.as_str().strip_prefix(Key::PUBLICATION_PREFIX).and_then(|number| number.parse().ok());
        if let (Some(number), Some((post, at))) = (number, PublicationEntry::from_entry(entry)) {
            self.occupied_slots.push_back(PublicationSlot {
                index: number,
                published_at: at,
                entry_bytes: bytes,
            });
            self.highest_seq = self.highest_seq.max(post.seq);
            self.total_bytes += bytes;
        } else if let (Some(topic), Some(numbers)) = (Topic::from_key(key), SequenceRange::from_entry(entry))
        {
            self.topics
                .insert(topic, TopicActivity { last_published_at: Moment::default(), entry_bytes: bytes });
            self.highest_seq = self.highest_seq.max(numbers.last);
            self.total_bytes += bytes;
        }
    }

    /// How many keys and bytes of this node's state topics take at `now`. `ttl` is how long a publication is kept.
    pub(crate) fn state_usage(&self, ttl: Duration, now: Moment) -> StateSize {
        let expired = self.occupied_slots.partition_point(|slot| now.since(slot.published_at) >= ttl);
        let keys = self.occupied_slots.len() - expired + self.topics.len() + self.pending_deletes.len();
        let dropped: usize = self.pending_deletes.iter().map(|(_, bytes)| bytes).sum();
        StateSize {
            keys: keys + usize::from(self.clean_shutdowns_bytes > 0),
            bytes: self.total_bytes + dropped + self.clean_shutdowns_bytes,
        }
    }

    /// The life of `generation` begins, and nobody knows which numbers earlier ones gave. So each topic begins a new row.
    pub(crate) fn begin_incarnation(&mut self, generation: Generation) {
        self.highest_seq = self.highest_seq.max(generation.0.saturating_sub(1));
        if planted!(ReusesSequenceNumbers) {
            self.highest_seq = 0;
        }
        self.min_open_range_start = self.highest_seq + 1;
    }

    /// The life of `generation` begins, because other nodes know of one that this node does not know. That one may have
    /// begun its rows above its generation.
    pub(crate) fn begin_after_unknown_incarnation(&mut self, generation: Generation) {
        self.begin_incarnation(Generation(generation.0.saturating_add(UNKNOWN_INCARNATION_SEQ_MARGIN)));
    }

    /// Makes room for a publication of `len` bytes on `topic`.
    ///
    /// # Errors
    /// All that is in its way is younger than the retention.
    pub(crate) fn ensure_capacity(
        &mut self,
        config: &Config,
        topic: &Topic,
        len: usize,
        now: Moment,
    ) -> Result<(), PublishError> {
        let most = config.topic_limits();
        let len = len + PublicationEntry::MAX_OVERHEAD_BYTES + 2 * Key::MAX_LEN;
        let is_new = !self.topics.contains_key(topic);
        loop {
            let keys = self.occupied_slots.len() + self.topics.len() + 1 + usize::from(is_new);
            let is_full = keys > most.keys || self.total_bytes + len > most.bytes;
            let oldest = self.occupied_slots.front().map(|slot| (slot.published_at, slot.index));
            match oldest {
                Some((at, number)) if now.since(at) >= config.retention_with_margin() => {
                    self.release_oldest_slot(number);
                }
                Some((at, number)) if is_full && now.since(at) >= config.retention => {
                    let bytes = self.release_oldest_slot(number);
                    self.pending_deletes.push((PublicationEntry::slot_key(number), bytes));
                }
                Some((_, number)) if planted!(ReusesTopicSlotEarly) && self.occupied_slots.len() > 2 => {
                    self.release_oldest_slot(number);
                }
                _ if !is_full => return Ok(()),
                _ if self.drop_idle_topic(topic, config.retention, now) => {}
                oldest => {
                    let free_at = oldest.map_or(now, |(at, _)| at) + config.retention;
                    return Err(PublishError::Full {
                        wait: free_at.since(now).max(Duration::from_millis(1)),
                    });
                }
            }
        }
    }

    /// Frees the slot of the oldest publication. Returns how many bytes it takes.
    fn release_oldest_slot(&mut self, number: u32) -> usize {
        let bytes = self.occupied_slots.pop_front().map_or(0, |slot| slot.entry_bytes);
        self.total_bytes -= bytes;
        self.free_slots.insert(number);
        bytes
    }

    /// Drops the numbers of the topic that had no publication for the longest time, if that is longer than `retention`.
    fn drop_idle_topic(&mut self, but: &Topic, retention: Duration, now: Moment) -> bool {
        let idle = |(topic, last): &(&Topic, &TopicActivity)| {
            *topic != but && now.since(last.last_published_at) >= retention
        };
        let idle = self.topics.iter().filter(idle).min_by_key(|(_, last)| last.last_published_at);
        let Some((idle, TopicActivity { entry_bytes: bytes, .. })) =
            idle.map(|(topic, last)| (topic.clone(), *last))
        else {
            return false;
        };
        self.topics.remove(&idle);
        self.total_bytes -= bytes;
        self.pending_deletes.push((idle.sequence_key().clone(), bytes));
        true
    }

    /// The entries for a publication of `value`, and its number. `own` is this node's state.
    pub(crate) fn publish(
        &mut self,
        own: &Replica,
        topic: &Topic,
        value: Value,
        ttl: Duration,
        now: Time,
    ) -> (WriteBatch, u64) {
        let known = own.entry(topic.sequence_key().as_str()).and_then(SequenceRange::from_entry);
        let numbers = self.allocate_sequence_number(known);
        let SequenceRange { first, last: seq } = numbers;
        let number = self.free_slots.pop_first().unwrap_or_else(|| {
            self.slot_count += 1;
            self.slot_count - 1
        });
        let kept = PublicationEntry {
            topic: topic.clone(),
            first_seq: first,
            seq,
            ttl,
            published_at: now.wall,
            value,
        };
        let key = PublicationEntry::slot_key(number);
        let value = kept.encode();
        let bytes = key_value_bytes(&key, Some(&value));
        self.occupied_slots.push_back(PublicationSlot {
            index: number,
            published_at: now.moment,
            entry_bytes: bytes,
        });
        let numbers = numbers.encode();
        let last = TopicActivity {
            last_published_at: now.moment,
            entry_bytes: key_value_bytes(topic.sequence_key(), Some(&numbers)),
        };
        let was = self.topics.insert(topic.clone(), last).map_or(0, |last| last.entry_bytes);
        self.total_bytes = self.total_bytes + bytes + last.entry_bytes - was;
        let dropped = std::mem::take(&mut self.pending_deletes).into_iter();
        let dropped =
            dropped.filter(|(old, _)| *old != key && old != topic.sequence_key() && own.has_value(old));
        let mut write: WriteBatch = dropped.map(|(old, _)| (old, Entry::new_tombstone())).collect();
        write.push((key, Entry::new_unversioned(Some(value), Lifetime::ttl(ttl), now.moment)));
        write.push((
            topic.sequence_key().clone(),
            Entry::new_unversioned(Some(numbers), Lifetime::default(), now.moment),
        ));
        (write, seq)
    }

    /// The numbers of a topic with the next one. `known` are those that this node's state has.
    fn allocate_sequence_number(&mut self, known: Option<SequenceRange>) -> SequenceRange {
        let next = self.highest_seq + 1;
        let goes_on = known.filter(|known| known.first >= self.min_open_range_start);
        let numbers = goes_on
            .map_or(SequenceRange { first: next, last: next }, |SequenceRange { first, last }| {
                SequenceRange { first, last: last + 1 }
            });
        self.highest_seq = self.highest_seq.max(numbers.last);
        numbers
    }

    /// The entry that says that this life ended well.
    pub(crate) fn clean_shutdown_write(&self, own: &Replica, now: Moment) -> WriteBatch {
        if self.topics.is_empty() {
            return Vec::new();
        }
        let mut lives = CleanShutdowns::from_replica(own);
        lives.0.insert(0, own.generation());
        lives.0.truncate(CleanShutdowns::MAX_GENERATIONS);
        vec![(
            Key::new_reserved(Key::TOPICS_ENDED_KEY),
            Entry::new_unversioned(Some(lives.encode()), Lifetime::default(), now),
        )]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Earlier releases name the last life under the key that names all lives.
    #[test]
    fn numbers_go_on_after_a_life_that_ended_well_whichever_key_says_so() {
        let topic = Topic::new("news").unwrap();
        let numbers = SequenceRange { first: 5, last: 7 }.encode();
        let entry = |value| Entry::new(Some(value), Version(9));
        for (key, goes_on) in
            [(Some(Key::TOPIC_PREFIX), true), (Some(Key::TOPICS_ENDED_KEY), true), (None, false)]
        {
            let saved = SavedState { generation: Generation(4), ..SavedState::default() };
            let lives =
                key.map(|key| (Key::new_reserved(key), entry(CleanShutdowns(vec![Generation(4)]).encode())));
            let mut entries: Vec<_> = lives.into_iter().collect();
            entries.push((topic.sequence_key().clone(), entry(numbers.clone())));
            let (mut publisher, entries) = Publisher::from_saved(&saved, entries, Generation(6));
            let named = entries.iter().find(|(key, _)| key.as_str() == Key::TOPIC_PREFIX);
            assert_eq!(named.map(|(_, entry)| entry.version), goes_on.then_some(Version(1)), "{key:?}");
            assert!(entries.iter().all(|(key, _)| key.as_str() != Key::TOPICS_ENDED_KEY));
            let next = publisher.allocate_sequence_number(Some(SequenceRange { first: 5, last: 7 }));
            assert_eq!((next.first, next.last), if goes_on { (5, 8) } else { (8, 8) }, "{key:?}");
        }
    }
}
