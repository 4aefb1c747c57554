//! The publishing side of topics: allocates slots and sequence numbers for this node's publications.
//!
//! Each publication occupies a numbered key, called a slot, until it expires. Slots are then reused, which
//! keeps the number of keys bounded.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::retained::{OccupiedMessageSlot, RetainedPublications};
use super::{CleanShutdownHistory, PublicationEntry, PublishError, SequenceRange, Topic, numbering};
use crate::state::owner::{SavedState, WriteBatch};
use crate::state::replica::Replica;
use crate::types::config::rumor_spread::RumorSpread;
use crate::types::config::{Config, TopicOverflow};
use crate::types::key_value::{Entry, Key, Lifetime, Value, WriteError};
use crate::types::state_size::{StateSize, key_value_bytes};
use crate::types::time::{Moment, Time};
use crate::types::version::{Generation, Version};

/// This node's state as a publisher: which of its numbered message keys (slots) hold publications, and which
/// sequence numbers it has used.
///
/// Invariant: each index below `slot_count` appears exactly once in either `occupied_slots` or `free_slots`.
#[derive(Debug, Default)]
pub(crate) struct Publisher {
    occupied_slots: RetainedPublications,
    free_slots: BTreeSet<u32>,
    slot_count: u32,
    /// The topics that this node has published on, each with the time of its last publication.
    topics: BTreeMap<Topic, TopicActivity>,
    /// The keys to delete with the next publication in order to free space, each with its size in bytes.
    pending_deletes: Vec<(Key, usize)>,
    /// Whether a publication within its retention time was dropped to make room for the next one.
    has_dropped_early: bool,
    /// The highest sequence number used on any topic, or the number before this incarnation's first if that
    /// is higher.
    highest_seq: u64,
    /// The threshold that keeps sequence numbers from being reused, for example after a crash. A topic's next
    /// message continues its range of consecutive numbers only if that range starts at or above this value,
    /// and otherwise starts a new range.
    min_continuable_range_start: u64,
    /// The total size of the keys and values of all publications and sequence ranges, in bytes.
    total_bytes: usize,
    /// The size of the entry that lists which of this node's earlier incarnations shut down cleanly, in
    /// bytes, or 0 if there is none.
    clean_shutdowns_bytes: usize,
}

/// The time of a topic's last publication, and the size of the entry that stores the topic's sequence
/// numbers. The size includes the key.
#[derive(Debug, Clone, Copy)]
struct TopicActivity {
    last_published_at: Moment,
    entry_bytes: usize,
    /// The sequence number of the topic's latest publication that was dropped within its retention time.
    last_dropped_seq: Option<u64>,
}

/// How far sequence numbers jump ahead when peers report an incarnation of this node that this node has no
/// record of.
///
/// Sequence numbers are derived from the generation. After a clock went back, the unknown incarnation may
/// have started higher, by as many messages as were published since.
const UNKNOWN_INCARNATION_SEQ_MARGIN: u64 = 1 << 20;

/// How long other nodes get to fetch a publication after its rumor, before it may be dropped early. This
/// covers a delayed rumor, a few round trips and a busy processor.
const FETCH_ALLOWANCE: Duration = Duration::from_millis(280);
/// The number of gossip intervals that a publication gets to spread if rumors are off.
const SPREAD_INTERVALS_WITHOUT_RUMORS: u32 = 3;

impl Publisher {
    /// Restores the publisher from the `entries` that an earlier incarnation saved. Returns it with the
    /// entries that the new incarnation starts with.
    ///
    /// After a crash, more sequence numbers may have been used than were saved, so every topic then starts a
    /// new range.
    pub(crate) fn from_saved(
        saved: &SavedState,
        mut entries: Vec<(Key, Entry)>,
        generation: Generation,
    ) -> (Self, Vec<(Key, Entry)>) {
        let mut publisher = Self::default();
        // Earlier releases recorded the last clean shutdown under the key that lists all of them, so both
        // keys are checked.
        let is_shutdown_entry = |(key, _): &&(Key, Entry)| {
            [Key::TOPIC_SEQUENCE_PREFIX, Key::CLEAN_SHUTDOWN_KEY].contains(&key.as_str())
        };
        let mut shutdown_values =
            entries.iter().filter(is_shutdown_entry).filter_map(|(_, entry)| entry.value.clone());
        let ends_with_saved_generation =
            |shutdowns: CleanShutdownHistory| shutdowns.0.first() == Some(&saved.generation);
        let clean_shutdowns = shutdown_values
            .rfind(|value| CleanShutdownHistory::decode(value).is_ok_and(ends_with_saved_generation));
        entries.retain(|(key, _)| key.as_str() != Key::CLEAN_SHUTDOWN_KEY);
        let mut restored_slots = Vec::new();
        for (key, entry) in &entries {
            restored_slots.extend(publisher.restore_entry(key, entry));
        }
        publisher.begin_incarnation(generation);
        if let Some(encoded_shutdowns) = clean_shutdowns {
            publisher.min_continuable_range_start = 0;
            // Version 1 is replicated first, so peers know from the start that the ranges continue.
            entries.retain(|(key, _)| key.as_str() != Key::TOPIC_SEQUENCE_PREFIX);
            publisher.clean_shutdowns_bytes =
                key_value_bytes(&CleanShutdownHistory::key(), Some(&encoded_shutdowns));
            let index = entries.partition_point(|(key, _)| key.as_str() < Key::TOPIC_SEQUENCE_PREFIX);
            entries.insert(
                index,
                (CleanShutdownHistory::key(), Entry::new(Some(encoded_shutdowns), Version(1))),
            );
        } else {
            entries.retain(|(key, _)| !key.as_str().starts_with(Key::TOPIC_SEQUENCE_PREFIX));
            publisher.total_bytes -=
                publisher.topics.values().map(|activity| activity.entry_bytes).sum::<usize>();
            publisher.topics.clear();
        }
        restored_slots.sort_unstable_by_key(|slot| (slot.published_at, slot.seq));
        let used_slots: BTreeSet<_> = restored_slots.iter().map(|slot| slot.index).collect();
        for slot in restored_slots {
            publisher.occupied_slots.push(slot);
        }
        publisher.slot_count = used_slots.last().map_or(0, |last_index| last_index + 1);
        publisher.free_slots = (0..publisher.slot_count).filter(|slot| !used_slots.contains(slot)).collect();
        (publisher, entries)
    }

    /// Accounts for a saved entry, and returns its slot if the entry is a publication.
    fn restore_entry(&mut self, key: &Key, entry: &Entry) -> Option<OccupiedMessageSlot> {
        let entry_bytes = key_value_bytes(key, entry.value.as_ref());
        let slot_index =
            key.as_str().strip_prefix(Key::PUBLICATION_PREFIX).and_then(|digits| digits.parse().ok());
        if let (Some(index), Some((publication, published_at))) =
            (slot_index, PublicationEntry::from_entry(entry))
        {
            let PublicationEntry { topic, seq, .. } = publication;
            self.highest_seq = self.highest_seq.max(seq);
            self.total_bytes += entry_bytes;
            return Some(OccupiedMessageSlot { index, topic, seq, published_at, entry_bytes });
        }
        if let (Some(topic), Some(range)) = (Topic::from_key(key), SequenceRange::from_entry(entry)) {
            let activity =
                TopicActivity { last_published_at: Moment::default(), entry_bytes, last_dropped_seq: None };
            self.topics.insert(topic, activity);
            self.highest_seq = self.highest_seq.max(range.last);
            self.total_bytes += entry_bytes;
        }
        None
    }

    /// Returns the sequence number of the latest publication on `topic` that was dropped within its retention
    /// time.
    pub(crate) fn last_dropped_seq(&self, topic: &Topic) -> Option<u64> {
        self.topics.get(topic)?.last_dropped_seq
    }

    /// Returns how many keys and bytes of this node's state are used by topics at `now`. `ttl` is how long a
    /// publication is retained.
    pub(crate) fn state_usage(&self, ttl: Duration, now: Moment) -> StateSize {
        let expired_count = self.occupied_slots.count_expired(ttl, now);
        let keys = self.occupied_slots.len() - expired_count + self.topics.len() + self.pending_deletes.len();
        let pending_delete_bytes: usize =
            self.pending_deletes.iter().map(|(_, entry_bytes)| entry_bytes).sum();
        StateSize {
            keys: keys + usize::from(self.clean_shutdowns_bytes > 0),
            bytes: self.total_bytes + pending_delete_bytes + self.clean_shutdowns_bytes,
        }
    }

    /// Makes every topic start a new sequence range in the incarnation `generation`, because the numbers that
    /// earlier incarnations used are unknown.
    pub(crate) fn begin_incarnation(&mut self, generation: Generation) {
        self.start_ranges_from(numbering::first_seq_of(generation));
    }

    fn start_ranges_from(&mut self, min_seq: u64) {
        self.highest_seq = self.highest_seq.max(min_seq - 1);
        if planted!(ReusesSequenceNumbers) {
            self.highest_seq = 0;
        }
        self.min_continuable_range_start = self.highest_seq + 1;
    }

    /// Starts new ranges of sequence numbers, after peers reported an incarnation of this node that this node
    /// has no record of. The new ranges start well above the first number of `generation`, because the
    /// unknown incarnation may have used that number.
    pub(crate) fn begin_after_unknown_incarnation(&mut self, generation: Generation) {
        self.start_ranges_from(numbering::first_seq_of(generation) + UNKNOWN_INCARNATION_SEQ_MARGIN);
    }

    /// Frees space for a publication of `payload_len` bytes on `topic`, by dropping old publications and idle
    /// topics.
    ///
    /// # Errors
    /// Returns [`PublishError::Full`] if everything that could be dropped is younger than the retention time.
    /// With [`TopicOverflow::DropOldest`], returns [`WriteError::Busy`] instead while the publication that
    /// has to make room is still spreading.
    pub(crate) fn ensure_capacity(
        &mut self,
        config: &Config,
        topic: &Topic,
        payload_len: usize,
        now: Moment,
    ) -> Result<(), PublishError> {
        let limits = config.topic_limits();
        let is_new_topic = !self.topics.contains_key(topic);
        let needed =
            StateSize { keys: 1 + usize::from(is_new_topic), bytes: Self::max_bytes_of(payload_len) };
        loop {
            let keys = self.occupied_slots.len() + self.topics.len() + needed.keys;
            let is_full = keys > limits.keys || self.total_bytes + needed.bytes > limits.bytes;
            let oldest = self.occupied_slots.oldest().map(|slot| (slot.published_at, slot.topic.clone()));
            match oldest {
                Some((published_at, oldest_topic))
                    if now.since(published_at) >= config.retention_with_margin() =>
                {
                    self.release_oldest_slot(&oldest_topic);
                }
                Some((published_at, oldest_topic))
                    if is_full && now.since(published_at) >= config.retention =>
                {
                    self.delete_oldest_publication(&oldest_topic);
                }
                Some((_, oldest_topic))
                    if planted!(ReusesTopicSlotEarly) && self.occupied_slots.len() > 2 =>
                {
                    self.release_oldest_slot(&oldest_topic);
                }
                _ if !is_full => return Ok(()),
                Some(_)
                    if config.topic_overflow == TopicOverflow::DropOldest
                        && self.fits_without_publications(needed, limits) =>
                {
                    // Dropping an idle topic gives its readers a gap, so a busy topic must not cause that.
                    let has_many_topics = !self
                        .range_usage()
                        .is_within(StateSize { keys: limits.keys / 2, bytes: limits.bytes / 2 });
                    if !(has_many_topics && self.drop_idle_topic(topic, config.retention, now)) {
                        self.drop_from_largest_topic(config, topic, payload_len, now)?;
                    }
                }
                _ if self.drop_idle_topic(topic, config.retention, now) => {}
                oldest => {
                    let free_at = oldest.map_or(now, |(published_at, _)| published_at) + config.retention;
                    return Err(PublishError::Full {
                        wait: free_at.since(now).max(Duration::from_millis(1)),
                    });
                }
            }
        }
    }

    /// Returns the space that the sequence ranges of all topics take.
    fn range_usage(&self) -> StateSize {
        let bytes = self.topics.values().map(|activity| activity.entry_bytes).sum();
        StateSize { keys: self.topics.len(), bytes }
    }

    /// Returns whether dropping all publications would leave room for `needed`.
    fn fits_without_publications(&self, needed: StateSize, limits: StateSize) -> bool {
        let ranges = self.range_usage();
        StateSize { keys: ranges.keys + needed.keys, bytes: ranges.bytes + needed.bytes }.is_within(limits)
    }

    /// Drops the oldest publication of the topic that holds the most, to make room for `payload_len` bytes on
    /// `new_topic`. Topics are compared by bytes if bytes are short, and otherwise by keys. The new
    /// publication counts towards its topic.
    ///
    /// # Errors
    /// Returns [`WriteError::Busy`] while that publication is still spreading. Taking an older one from
    /// another topic instead would let a burst evict a quiet topic.
    fn drop_from_largest_topic(
        &mut self,
        config: &Config,
        new_topic: &Topic,
        payload_len: usize,
        now: Moment,
    ) -> Result<(), WriteError> {
        let lacks_bytes = self.total_bytes + Self::max_bytes_of(payload_len) > config.topic_limits().bytes;
        let weigh = |topic: &Topic, held: StateSize| {
            if planted!(DropsFromQuietTopic) {
                return 0;
            }
            let new_count = usize::from(topic == new_topic);
            if lacks_bytes { held.bytes + new_count * payload_len } else { held.keys + new_count }
        };
        let OccupiedMessageSlot { topic, seq, published_at, .. } =
            self.occupied_slots.oldest_of_largest_topic(weigh).expect("a slot is occupied").clone();
        let wait = (published_at + self.spread_time(config)).since(now);
        if !wait.is_zero() {
            return Err(WriteError::Busy { wait });
        }
        self.delete_oldest_publication(&topic);
        self.has_dropped_early = true;
        if let Some(activity) = self.topics.get_mut(&topic) {
            activity.last_dropped_seq = Some(seq);
        }
        Ok(())
    }

    /// Returns the most that a publication of `payload_len` bytes can add to this node's state.
    fn max_bytes_of(payload_len: usize) -> usize {
        payload_len + PublicationEntry::MAX_OVERHEAD_BYTES + 2 * Key::MAX_LEN
    }

    /// Returns how long a publication is kept before it may be dropped early.
    ///
    /// This paces the publisher, which can refill its space only once in this time. The time depends on
    /// nothing that other nodes do, so a slow node cannot hold the publisher back.
    fn spread_time(&self, config: &Config) -> Duration {
        let announce_time = if config.mongering == RumorSpread::Off {
            SPREAD_INTERVALS_WITHOUT_RUMORS * config.interval
        } else {
            config.hold
        };
        let transfer_time = Duration::from_secs(self.total_bytes as u64) / config.topic_rate;
        (announce_time + FETCH_ALLOWANCE).max(transfer_time).min(config.retention)
    }

    /// Frees the slot of the oldest publication on `topic`, before that publication expires. The next
    /// publication overwrites or deletes its entry.
    fn delete_oldest_publication(&mut self, topic: &Topic) {
        let slot = self.release_oldest_slot(topic);
        self.pending_deletes.push((PublicationEntry::slot_key(slot.index), slot.entry_bytes));
    }

    /// Frees the slot of the oldest publication on `topic`, and returns that slot.
    fn release_oldest_slot(&mut self, topic: &Topic) -> OccupiedMessageSlot {
        let slot = self.occupied_slots.remove_oldest_of(topic);
        self.total_bytes -= slot.entry_bytes;
        self.free_slots.insert(slot.index);
        slot
    }

    /// Drops the stored sequence numbers of the topic that has been idle longest, if it has been idle for at
    /// least `retention`. Never drops the topic `except`. Returns whether a topic was dropped.
    fn drop_idle_topic(&mut self, except: &Topic, retention: Duration, now: Moment) -> bool {
        let is_idle = |(topic, activity): &(&Topic, &TopicActivity)| {
            *topic != except && now.since(activity.last_published_at) >= retention
        };
        let longest_idle =
            self.topics.iter().filter(is_idle).min_by_key(|(_, activity)| activity.last_published_at);
        let Some((idle_topic, TopicActivity { entry_bytes, .. })) =
            longest_idle.map(|(topic, activity)| (topic.clone(), *activity))
        else {
            return false;
        };
        self.topics.remove(&idle_topic);
        self.total_bytes -= entry_bytes;
        self.pending_deletes.push((idle_topic.sequence_key().clone(), entry_bytes));
        true
    }

    /// Allocates a slot (one of this node's numbered message keys) and a sequence number for `value`. Returns
    /// the write that publishes it, and the sequence number.
    pub(crate) fn publish(
        &mut self,
        own_replica: &Replica,
        topic: &Topic,
        value: Value,
        watermark: u64,
        ttl: Duration,
        now: Time,
    ) -> (WriteBatch, u64) {
        let current_range =
            own_replica.entry(topic.sequence_key().as_str()).and_then(SequenceRange::from_entry);
        let range = self.allocate_sequence_number(current_range);
        let SequenceRange { first: first_seq, last: seq } = range;
        let slot_index = self.free_slots.pop_first().unwrap_or_else(|| {
            self.slot_count += 1;
            self.slot_count - 1
        });
        let publication = PublicationEntry {
            topic: topic.clone(),
            first_seq,
            seq,
            ttl,
            published_at: now.wall,
            value,
            has_displaced_another: std::mem::take(&mut self.has_dropped_early),
            watermark,
        };
        let key = PublicationEntry::slot_key(slot_index);
        let value = publication.encode();
        let entry_bytes = key_value_bytes(&key, Some(&value));
        self.occupied_slots.push(OccupiedMessageSlot {
            index: slot_index,
            topic: topic.clone(),
            seq,
            published_at: now.moment,
            entry_bytes,
        });
        let encoded_range = range.encode();
        let activity = TopicActivity {
            last_published_at: now.moment,
            entry_bytes: key_value_bytes(topic.sequence_key(), Some(&encoded_range)),
            last_dropped_seq: self.last_dropped_seq(topic),
        };
        let previous_entry_bytes =
            self.topics.insert(topic.clone(), activity).map_or(0, |previous| previous.entry_bytes);
        self.total_bytes = self.total_bytes + entry_bytes + activity.entry_bytes - previous_entry_bytes;
        let deletes = std::mem::take(&mut self.pending_deletes).into_iter();
        let deletes = deletes.filter(|(deleted_key, _)| {
            *deleted_key != key && deleted_key != topic.sequence_key() && own_replica.has_value(deleted_key)
        });
        let mut write: WriteBatch =
            deletes.map(|(deleted_key, _)| (deleted_key, Entry::new_tombstone())).collect();
        write.push((key, Entry::new_unversioned(Some(value), Lifetime::ttl(ttl), now.moment)));
        write.push((
            topic.sequence_key().clone(),
            Entry::new_unversioned(Some(encoded_range), Lifetime::default(), now.moment),
        ));
        (write, seq)
    }

    /// Extends a topic's `current_range` by one sequence number. Starts a new range instead if the topic has
    /// none, or if its range starts below `min_continuable_range_start`, in which case an earlier incarnation
    /// may already have used the next number.
    fn allocate_sequence_number(&mut self, current_range: Option<SequenceRange>) -> SequenceRange {
        let next_seq = self.highest_seq + 1;
        let range = match current_range {
            Some(SequenceRange { first, last }) if first >= self.min_continuable_range_start => {
                SequenceRange { first, last: last + 1 }
            }
            _ => SequenceRange { first: next_seq, last: next_seq },
        };
        self.highest_seq = self.highest_seq.max(range.last);
        range
    }

    /// Returns the write that records a clean shutdown of this incarnation. It is empty if this node has no
    /// topics.
    pub(crate) fn clean_shutdown_write(&self, own_replica: &Replica, now: Moment) -> WriteBatch {
        if self.topics.is_empty() {
            return Vec::new();
        }
        let mut shutdowns = CleanShutdownHistory::from_replica(own_replica);
        shutdowns.0.insert(0, own_replica.generation());
        shutdowns.0.truncate(CleanShutdownHistory::MAX_GENERATIONS);
        vec![(
            Key::new_reserved(Key::CLEAN_SHUTDOWN_KEY),
            Entry::new_unversioned(Some(shutdowns.encode()), Lifetime::default(), now),
        )]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Earlier releases saved the last clean shutdown under the key that lists all clean shutdowns. A
    /// publisher restored from such state must continue its sequence numbers too.
    #[test]
    fn sequence_numbers_continue_from_both_saved_shutdown_formats() {
        let topic = Topic::new("news").unwrap();
        let encoded_range = SequenceRange { first: 5, last: 7 }.encode();
        let new_entry = |value| Entry::new(Some(value), Version(9));
        for (key, should_continue) in
            [(Some(Key::TOPIC_SEQUENCE_PREFIX), true), (Some(Key::CLEAN_SHUTDOWN_KEY), true), (None, false)]
        {
            let saved = SavedState { generation: Generation(4), ..SavedState::default() };
            let shutdown_entry = key.map(|key| {
                (Key::new_reserved(key), new_entry(CleanShutdownHistory(vec![Generation(4)]).encode()))
            });
            let mut entries: Vec<_> = shutdown_entry.into_iter().collect();
            entries.push((topic.sequence_key().clone(), new_entry(encoded_range.clone())));
            let (mut publisher, entries) = Publisher::from_saved(&saved, entries, Generation(6));
            let shutdown_record = entries.iter().find(|(key, _)| key.as_str() == Key::TOPIC_SEQUENCE_PREFIX);
            assert_eq!(
                shutdown_record.map(|(_, entry)| entry.version),
                should_continue.then_some(Version(1)),
                "{key:?}"
            );
            assert!(entries.iter().all(|(key, _)| key.as_str() != Key::CLEAN_SHUTDOWN_KEY));
            let new_start = numbering::first_seq_of(Generation(6));
            let next_range = publisher.allocate_sequence_number(Some(SequenceRange { first: 5, last: 7 }));
            assert_eq!(
                (next_range.first, next_range.last),
                if should_continue { (5, 8) } else { (new_start, new_start) },
                "{key:?}"
            );
        }
    }
}
