//! What this node published: which slots of its state that takes, and when they may be used again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::{Lives, Numbers, PublicationEntry, PublishError, Topic};
use crate::state::owner::{Saved, Write};
use crate::state::replica::Replica;
use crate::types::config::Config;
use crate::types::entry::{Entry, Key, Lifetime, Value};
use crate::types::limits::{Limits, weight};
use crate::types::time::{Moment, Time};
use crate::types::version::{Generation, Version};

/// The publications of this node.
///
/// Invariant: a slot is in `kept` or in `free`, if it is below `slots`, and in neither of them twice.
#[derive(Debug, Default)]
pub(crate) struct Publisher {
    /// What is kept, the oldest first.
    kept: VecDeque<Slot>,
    free: BTreeSet<u32>,
    slots: u32,
    /// The topics of this node, and when each last had a publication.
    topics: BTreeMap<Topic, Last>,
    /// Keys to delete with the next publication, to make room, and how many bytes they take.
    dropped: Vec<(Key, usize)>,
    /// The highest number that was given on any topic, or one below this life's generation.
    highest: u64,
    /// A row of numbers that begins below this one has ended.
    floor: u64,
    /// The length of all keys and values of topics, in bytes.
    bytes: usize,
    /// The same of the entry that names lives which ended well.
    of_lives: usize,
}

/// When a topic last had a publication, and how many bytes its numbers take with their key.
#[derive(Debug, Clone, Copy)]
struct Last {
    at: Moment,
    bytes: usize,
}

/// A slot with a publication.
#[derive(Debug, Clone, Copy)]
struct Slot {
    number: u32,
    at: Moment,
    bytes: usize,
}

/// How far above its generation a life may have begun its rows, that this node does not know. They are that far above
/// after as many publications since a clock went back.
const AHEAD: u64 = 1 << 20;

impl Publisher {
    /// What is known of the publications in `entries`, which an earlier life of this node saved, and the entries with which
    /// the life of `generation` begins. If the earlier life ended in a crash, it may have given more numbers than were
    /// saved. Then no topic goes on.
    pub(crate) fn restored(
        saved: &Saved,
        mut entries: Vec<(Key, Entry)>,
        generation: Generation,
    ) -> (Self, Vec<(Key, Entry)>) {
        let mut publisher = Self::default();
        // Earlier releases said in the entry of all lives that the last one ended well, too.
        let of_lives = |(key, _): &&(Key, Entry)| [Key::TOPIC, Key::ENDED].contains(&key.as_str());
        let mut lives = entries.iter().filter(of_lives).filter_map(|(_, entry)| entry.value.clone());
        let is_of_last = |lives: Lives| lives.0.first() == Some(&saved.generation);
        let ended = lives.rfind(|value| Lives::decode(value).is_ok_and(is_of_last));
        entries.retain(|(key, _)| key.as_str() != Key::ENDED);
        for (key, entry) in &entries {
            publisher.restore(key, entry);
        }
        publisher.begin_life(generation);
        if let Some(lives) = ended {
            publisher.floor = 0;
            // Others learn of a state by its versions. So they know from the start that the numbers go on.
            entries.retain(|(key, _)| key.as_str() != Key::TOPIC);
            publisher.of_lives = weight(&Lives::key(), Some(&lives));
            let at = entries.partition_point(|(key, _)| key.as_str() < Key::TOPIC);
            entries.insert(at, (Lives::key(), Entry::new(Some(lives), Version(1))));
        } else {
            entries.retain(|(key, _)| !key.as_str().starts_with(Key::TOPIC));
            publisher.bytes -= publisher.topics.values().map(|last| last.bytes).sum::<usize>();
            publisher.topics.clear();
        }
        publisher.kept.make_contiguous().sort_unstable_by_key(|slot| slot.at);
        let used: BTreeSet<_> = publisher.kept.iter().map(|slot| slot.number).collect();
        publisher.slots = used.last().map_or(0, |last| last + 1);
        publisher.free = (0..publisher.slots).filter(|slot| !used.contains(slot)).collect();
        (publisher, entries)
    }

    fn restore(&mut self, key: &Key, entry: &Entry) {
        let bytes = weight(key, entry.value.as_ref());
        let number = key.as_str().strip_prefix(Key::MESSAGE).and_then(|number| number.parse().ok());
        if let (Some(number), Some((post, at))) = (number, PublicationEntry::of(entry)) {
            self.kept.push_back(Slot { number, at, bytes });
            self.highest = self.highest.max(post.seq);
            self.bytes += bytes;
        } else if let (Some(topic), Some(numbers)) = (Topic::of_key(key), Numbers::of(entry)) {
            self.topics.insert(topic, Last { at: Moment::default(), bytes });
            self.highest = self.highest.max(numbers.last);
            self.bytes += bytes;
        }
    }

    /// How many keys and bytes of this node's state topics take at `now`. `ttl` is how long a publication is kept.
    pub(crate) fn size(&self, ttl: Duration, now: Moment) -> Limits {
        let expired = self.kept.partition_point(|slot| now.since(slot.at) >= ttl);
        let keys = self.kept.len() - expired + self.topics.len() + self.dropped.len();
        let dropped: usize = self.dropped.iter().map(|(_, bytes)| bytes).sum();
        Limits { keys: keys + usize::from(self.of_lives > 0), bytes: self.bytes + dropped + self.of_lives }
    }

    /// The life of `generation` begins, and nobody knows which numbers earlier ones gave. So each topic begins a new row.
    pub(crate) fn begin_life(&mut self, generation: Generation) {
        self.highest = self.highest.max(generation.0.saturating_sub(1));
        if flaw!(NumbersReused) {
            self.highest = 0;
        }
        self.floor = self.highest + 1;
    }

    /// The life of `generation` begins, because other nodes know of one that this node does not know. That one may have
    /// begun its rows above its generation.
    pub(crate) fn begin_after_unknown(&mut self, generation: Generation) {
        self.begin_life(Generation(generation.0.saturating_add(AHEAD)));
    }

    /// Makes room for a publication of `len` bytes on `topic`.
    ///
    /// # Errors
    /// All that is in its way is younger than the retention.
    pub(crate) fn make_room(
        &mut self,
        config: &Config,
        topic: &Topic,
        len: usize,
        now: Moment,
    ) -> Result<(), PublishError> {
        let most = config.most_of_topics();
        let len = len + PublicationEntry::MORE + 2 * Key::MAX_LEN;
        let is_new = !self.topics.contains_key(topic);
        loop {
            let keys = self.kept.len() + self.topics.len() + 1 + usize::from(is_new);
            let is_full = keys > most.keys || self.bytes + len > most.bytes;
            let oldest = self.kept.front().map(|slot| (slot.at, slot.number));
            match oldest {
                Some((at, number)) if now.since(at) >= config.keeps_for() => {
                    self.release(number);
                }
                Some((at, number)) if is_full && now.since(at) >= config.retention => {
                    let bytes = self.release(number);
                    self.dropped.push((PublicationEntry::key(number), bytes));
                }
                Some((_, number)) if flaw!(SlotReused) && self.kept.len() > 2 => {
                    self.release(number);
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
    fn release(&mut self, number: u32) -> usize {
        let bytes = self.kept.pop_front().map_or(0, |slot| slot.bytes);
        self.bytes -= bytes;
        self.free.insert(number);
        bytes
    }

    /// Drops the numbers of the topic that had no publication for the longest time, if that is longer than `retention`.
    fn drop_idle_topic(&mut self, but: &Topic, retention: Duration, now: Moment) -> bool {
        let idle = |(topic, last): &(&Topic, &Last)| *topic != but && now.since(last.at) >= retention;
        let idle = self.topics.iter().filter(idle).min_by_key(|(_, last)| last.at);
        let Some((idle, Last { bytes, .. })) = idle.map(|(topic, last)| (topic.clone(), *last)) else {
            return false;
        };
        self.topics.remove(&idle);
        self.bytes -= bytes;
        self.dropped.push((idle.key().clone(), bytes));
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
    ) -> (Write, u64) {
        let known = own.entry(topic.key().as_str()).and_then(Numbers::of);
        let numbers = self.next(known);
        let Numbers { first, last: seq } = numbers;
        let number = self.free.pop_first().unwrap_or_else(|| {
            self.slots += 1;
            self.slots - 1
        });
        let kept = PublicationEntry { topic: topic.clone(), first, seq, ttl, at: now.wall, value };
        let key = PublicationEntry::key(number);
        let value = kept.encode();
        let bytes = weight(&key, Some(&value));
        self.kept.push_back(Slot { number, at: now.moment, bytes });
        let numbers = numbers.encode();
        let last = Last { at: now.moment, bytes: weight(topic.key(), Some(&numbers)) };
        let was = self.topics.insert(topic.clone(), last).map_or(0, |last| last.bytes);
        self.bytes = self.bytes + bytes + last.bytes - was;
        let dropped = std::mem::take(&mut self.dropped).into_iter();
        let dropped = dropped.filter(|(old, _)| *old != key && old != topic.key() && own.shows(old));
        let mut write: Write = dropped.map(|(old, _)| (old, Entry::delete())).collect();
        write.push((key, Entry::write(Some(value), Lifetime::ttl(ttl), now.moment)));
        write.push((topic.key().clone(), Entry::write(Some(numbers), Lifetime::default(), now.moment)));
        (write, seq)
    }

    /// The numbers of a topic with the next one. `known` are those that this node's state has.
    fn next(&mut self, known: Option<Numbers>) -> Numbers {
        let next = self.highest + 1;
        let goes_on = known.filter(|known| known.first >= self.floor);
        let numbers = goes_on.map_or(Numbers { first: next, last: next }, |Numbers { first, last }| {
            Numbers { first, last: last + 1 }
        });
        self.highest = self.highest.max(numbers.last);
        numbers
    }

    /// The entry that says that this life ended well.
    pub(crate) fn end(&self, own: &Replica, now: Moment) -> Write {
        if self.topics.is_empty() {
            return Vec::new();
        }
        let mut lives = Lives::of(own);
        lives.0.insert(0, own.generation());
        lives.0.truncate(Lives::MOST);
        vec![(Key::of_protocol(Key::ENDED), Entry::write(Some(lives.encode()), Lifetime::default(), now))]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Earlier releases name the last life under the key that names all lives.
    #[test]
    fn numbers_go_on_after_a_life_that_ended_well_whichever_key_says_so() {
        let topic = Topic::new("news").unwrap();
        let numbers = Numbers { first: 5, last: 7 }.encode();
        let entry = |value| Entry::new(Some(value), Version(9));
        for (key, goes_on) in [(Some(Key::TOPIC), true), (Some(Key::ENDED), true), (None, false)] {
            let saved = Saved { generation: Generation(4), ..Saved::default() };
            let lives = key.map(|key| (Key::of_protocol(key), entry(Lives(vec![Generation(4)]).encode())));
            let mut entries: Vec<_> = lives.into_iter().collect();
            entries.push((topic.key().clone(), entry(numbers.clone())));
            let (mut publisher, entries) = Publisher::restored(&saved, entries, Generation(6));
            let named = entries.iter().find(|(key, _)| key.as_str() == Key::TOPIC);
            assert_eq!(named.map(|(_, entry)| entry.version), goes_on.then_some(Version(1)), "{key:?}");
            assert!(entries.iter().all(|(key, _)| key.as_str() != Key::ENDED));
            let next = publisher.next(Some(Numbers { first: 5, last: 7 }));
            assert_eq!((next.first, next.last), if goes_on { (5, 8) } else { (8, 8) }, "{key:?}");
        }
    }
}
