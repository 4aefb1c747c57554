//! Reads a topic out of the nodes' states: each publication once, by the order of its publisher, and what is missing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::cursor::{DeliveryCursor, TopicCursor};
use super::{CleanShutdowns, Publication, PublicationEntry, SequenceRange, Topic};
use crate::state::replica::Replica;
use crate::types::entry::Entry;
use crate::types::name::{NodeId, NodeName};
use crate::types::time::{Moment, Time, WallClock, saturating_millis};
use crate::types::version::{Generation, Version};
use crate::wire::{Reader, WireError, Writer};

/// What a reader of a topic gets.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Delivery {
    /// A publication.
    Message(Publication),
    /// Publications that this reader does not get.
    Gap(Gap),
}

/// Publications of one node that a reader does not get: it was away for longer than they were kept, or their node
/// crashed before any other one had them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gap {
    /// The node that published them.
    pub node: NodeName,
    /// How many there are. `None` if nobody knows that, which includes that there may be none.
    pub missed: Option<u64>,
    pub(crate) cursor: DeliveryCursor,
}

/// How far one reader has read a topic.
#[derive(Debug, Clone)]
pub struct TopicReader {
    topic: Topic,
    /// When this reader began. What was published before `from` is not read, of nodes that it has not read yet.
    started_at: Time,
    replay_from: Moment,
    /// How long this node keeps what is published.
    retention: Duration,
    publishers: BTreeMap<NodeId, PublisherProgress>,
    /// The nodes that were known when this reader began, and had not published on the topic, in rising order.
    initial_non_publishers: Arc<Vec<NodeId>>,
}

/// How far a reader has read one publisher at its present node.
#[derive(Debug, Clone, Copy, Default)]
struct PublisherProgress {
    cursor: TopicCursor,
    /// Up to where the publisher's state was looked through, in the life of `place`.
    scanned_through: Version,
    /// Whether nothing was read yet. Then what was published before `from` is passed over.
    is_unread: bool,
}

/// How many places a position names at most. As text, they make up a header that every web server takes.
const MAX_CURSORS_PER_POSITION: usize = 280;
/// By how much of its age a message may seem too old, since clocks differ.
const CLOCK_DRIFT_DIVISOR: u32 = 50;

/// How long it is from `then` to `now`, as far as clocks say. If they went back, nobody knows. Then it counts as longer
/// than messages are kept, so that a reader is told of a gap where there may be one.
fn elapsed_wall_time(then: WallClock, now: WallClock, retention: Duration) -> Duration {
    let went_back = then.since(now) > retention / CLOCK_DRIFT_DIVISOR;
    if went_back { retention * 2 } else { now.since(then) }
}

impl TopicReader {
    /// A reader of `topic` that gets what is published after `now`, and what was published in the last `since` before.
    pub(crate) fn new(topic: Topic, since: Duration, retention: Duration, now: Time) -> Self {
        let places = BTreeMap::new();
        let silent = Arc::default();
        Self {
            topic,
            started_at: now,
            replay_from: now.moment - since,
            retention,
            publishers: places,
            initial_non_publishers: silent,
        }
    }

    /// The topic that is read.
    #[must_use]
    pub fn topic(&self) -> &Topic {
        &self.topic
    }

    /// How far this reader has read at `wall`, as bytes with which
    /// [`resume_topic_reader`](crate::Gossiper::resume_topic_reader) goes on at any node.
    #[must_use]
    pub fn position(&self, wall: WallClock) -> Vec<u8> {
        let mut places: Vec<_> = self.publishers.iter().map(|(id, reached)| (reached.cursor, *id)).collect();
        // Those that were read last are the ones that matter.
        places.sort_by_key(|(place, id)| (std::cmp::Reverse(place.last_read_at), *id));
        let left_out =
            places.get(MAX_CURSORS_PER_POSITION).map_or(WallClock(0), |(place, _)| place.last_read_at);
        places.truncate(MAX_CURSORS_PER_POSITION);
        let lowest = places.iter().map(|(place, _)| place.last_read_seq).min().unwrap_or(0);
        let age = elapsed_wall_time(self.started_at.wall, wall, self.retention);
        let wanted = age + self.started_at.moment.since(self.replay_from);
        let mut out = Writer::default();
        out.write_varint(wall.0);
        out.write_varint(saturating_millis(age));
        // What was read of the publishers that are left out must not come again. Otherwise something older does no harm, and
        // the clocks of two nodes may differ.
        let is_whole = left_out == WallClock(0);
        out.write_varint(saturating_millis(if is_whole {
            wanted + self.retention
        } else {
            wall.since(left_out)
        }));
        out.write_varint(places.len() as u64);
        out.write_varint(lowest);
        for (place, id) in places {
            out.write_u64(id.0);
            place.encode(lowest, &mut out);
        }
        out.into_bytes()
    }

    /// Goes on behind `delivery`, which another reader of the topic read.
    pub fn advance_past(&mut self, delivery: &Delivery) {
        let (node, place) = match delivery {
            Delivery::Message(message) => (&message.node, message.cursor.0),
            Delivery::Gap(gap) => (&gap.node, gap.cursor.0),
        };
        self.publishers
            .insert(node.id(), PublisherProgress { cursor: place, ..PublisherProgress::default() });
    }

    /// A reader that goes on at a [`position`](Self::position).
    pub(crate) fn resume(
        topic: Topic,
        position: &[u8],
        retention: Duration,
        now: Time,
    ) -> Result<Self, WireError> {
        let bytes = &mut Reader::new(position);
        let then = WallClock(bytes.read_varint()?);
        let age = bytes.read_varint()?;
        let wanted = Duration::from_millis(bytes.read_varint()?);
        let count = bytes.read_item_count(size_of::<u64>() + TopicCursor::MIN_ENCODED_BYTES)?;
        let lowest = bytes.read_varint()?;
        let mut places = BTreeMap::new();
        for _ in 0..count {
            let id = NodeId(bytes.read_u64()?);
            let place = TopicCursor::decode(lowest, bytes)?;
            places.insert(id, PublisherProgress { cursor: place, ..PublisherProgress::default() });
        }
        if !bytes.is_empty() {
            return Err(WireError::Malformed("a position with a rest"));
        }
        let age = Duration::from_millis(age);
        let away = elapsed_wall_time(then, now.wall, retention);
        let then = now.moment - away;
        let wall = WallClock(now.wall.0.saturating_sub(saturating_millis(away + age)));
        let began = Time { moment: then - age, wall };
        Ok(Self {
            topic,
            started_at: began,
            replay_from: then - wanted,
            retention,
            publishers: places,
            initial_non_publishers: Arc::default(),
        })
    }

    /// Begins with a node that is known when the reader begins. These come in rising order.
    pub(crate) fn add_initial_publisher(&mut self, id: NodeId, replica: &Replica) {
        let Some(SequenceRange { first, last }) = self.sequence_range(replica) else {
            return Arc::make_mut(&mut self.initial_non_publishers).push(id);
        };
        let posts = self.publications_after(replica, Version(0));
        let wanted = posts.iter().find(|(_, at)| *at >= self.replay_from);
        let (first, last) = wanted.map_or((first, last), |(post, _)| (post.first_seq, post.seq - 1));
        let mut place = TopicCursor {
            range_start: first,
            last_read_seq: last,
            last_read_at: self.started_at.wall,
            ..TopicCursor::default()
        };
        place.init_generation(&CleanShutdowns::from_replica(replica), replica.generation());
        self.publishers.insert(id, PublisherProgress { cursor: place, ..PublisherProgress::default() });
    }

    /// Reads on in the state of `name`, which `is_own` if it is of this reader's node.
    pub(crate) fn read(
        &mut self,
        name: &NodeName,
        replica: &Replica,
        now: Time,
        is_own: bool,
    ) -> Vec<Delivery> {
        let id = name.id();
        let life = replica.generation();
        let known = self.publishers.get(&id).copied();
        let numbers = self.sequence_range(replica);
        // This node may know less than the one where the reader was before. Numbers only rise, also if the publisher took
        // back a life that others did not believe.
        let has_read_on = |place: &TopicCursor| {
            life < place.generation
                && !is_own
                && numbers.is_none_or(|given| given.last <= place.last_read_seq)
        };
        if known.is_some_and(|known| has_read_on(&known.cursor)) {
            return Vec::new();
        }
        let seen = known
            .filter(|known| known.cursor.generation == life)
            .map_or(Version(0), |known| known.scanned_through);
        let posts = self.publications_after(replica, seen);
        if known.is_none() && numbers.is_none() && posts.is_empty() {
            return Vec::new();
        }
        let new = || {
            // All that a node publishes is news, if it had not published when the reader began.
            let is_new = self.initial_non_publishers.binary_search(&id).is_err();
            PublisherProgress {
                cursor: TopicCursor { generation: life, ..TopicCursor::default() },
                is_unread: is_new,
                ..PublisherProgress::default()
            }
        };
        let PublisherProgress { cursor: place, is_unread: is_new, .. } = known.unwrap_or_else(new);
        let mut reading = DeliveryCollector {
            publisher: name,
            cursor: place,
            is_unread: is_new,
            clean_shutdowns: CleanShutdowns::from_replica(replica),
            now,
            deliveries: Vec::new(),
        };
        // After a crash, each topic begins another row. So where the row goes on, the life before ended well, even if the
        // entry that says so is still on its way.
        let goes_on = numbers.is_some_and(|numbers| numbers.first == place.range_start);
        if goes_on || reading.clean_shutdowns.0.contains(&place.generation) {
            reading.cursor.generation = life;
        }
        if let Some(given) = numbers.filter(|given| is_own && given.last < reading.cursor.last_read_seq) {
            // This node lost its memory, and its clock went back. So it gives lower numbers than those that were read.
            reading.advance_generation(life);
            let before = given.first - 1;
            reading.cursor.range_start = before;
            reading.cursor.last_read_seq = before;
        }
        let may_be_gone = now.moment.since(self.started_at.moment) > self.retention;
        for (post, at) in posts {
            // What is left of the row that was read comes first.
            if post.first_seq > reading.cursor.range_start {
                reading.advance_generation(life);
            }
            let is_wanted = at + now.moment.since(at) / CLOCK_DRIFT_DIVISOR >= self.replay_from;
            reading.deliver_publication(post, is_wanted, may_be_gone);
        }
        reading.advance_generation(life);
        match numbers {
            Some(numbers) => reading.report_trailing_gap(numbers, may_be_gone),
            // The publisher had no room for the topic. A life that began a moment ago may just not be known so far.
            None if replica.entry(self.topic.sequence_key().as_str()).is_some() => reading.close_range(),
            None => {}
        }
        let DeliveryCollector { cursor: place, is_unread: is_new, deliveries: all, .. } = reading;
        self.publishers.insert(
            id,
            PublisherProgress { cursor: place, scanned_through: replica.max_version(), is_unread: is_new },
        );
        all
    }

    /// The node `name` was forgotten, and had not left. So nobody knows whether it published more.
    pub(crate) fn on_publisher_forgotten(&mut self, name: &NodeName) -> Option<Delivery> {
        let reached =
            self.publishers.get_mut(&name.id()).filter(|reached| !reached.cursor.is_gap_reported)?;
        reached.cursor.is_gap_reported = true;
        Some(Delivery::Gap(Gap { node: name.clone(), missed: None, cursor: DeliveryCursor(reached.cursor) }))
    }

    fn sequence_range(&self, replica: &Replica) -> Option<SequenceRange> {
        SequenceRange::from_entry(replica.entry(self.topic.sequence_key().as_str())?)
    }

    /// What is kept of the topic above version `after`, by number. Also when each was published.
    fn publications_after(&self, replica: &Replica, after: Version) -> Vec<(PublicationEntry, Moment)> {
        let of_topic =
            |entry: &Entry| PublicationEntry::from_entry(entry).filter(|(post, _)| post.topic == self.topic);
        let messages = replica.entries_after(after).filter(|(key, _)| key.is_publication());
        let mut posts: Vec<_> = messages.filter_map(|(_, entry)| of_topic(entry)).collect();
        posts.sort_unstable_by_key(|(post, _)| (post.first_seq, post.seq));
        posts
    }
}

/// What one call of [`TopicReader::read`] finds.
struct DeliveryCollector<'a> {
    publisher: &'a NodeName,
    cursor: TopicCursor,
    is_unread: bool,
    /// The lives of the publisher before this one that ended well.
    clean_shutdowns: CleanShutdowns,
    now: Time,
    deliveries: Vec<Delivery>,
}

impl DeliveryCollector<'_> {
    /// Goes on to another life of the publisher, after one that did not end well. So messages may be lost.
    fn advance_generation(&mut self, life: Generation) {
        if self.cursor.generation != life {
            self.cursor.generation = life;
            self.report_unknown_gap();
        }
    }

    /// Reads a message that is kept, unless it was read.
    fn deliver_publication(&mut self, post: PublicationEntry, is_wanted: bool, may_be_gone: bool) {
        if (post.first_seq, post.seq) <= (self.cursor.range_start, self.cursor.last_read_seq) {
            return;
        }
        if self.is_unread && !is_wanted {
            self.cursor.range_start = post.first_seq;
            self.cursor.last_read_seq = post.seq;
            return;
        }
        if self.is_unread {
            self.init_cursor(post.first_seq, post.seq - 1, may_be_gone);
        }
        self.advance_to_range(post.first_seq);
        self.skip_missed_publications(post.seq - self.cursor.last_read_seq - 1);
        self.cursor.last_read_seq = post.seq;
        self.cursor.is_gap_reported = false;
        self.cursor.last_read_at = self.now.wall;
        let PublicationEntry { seq, published_at: at, value, .. } = post;
        let node = self.publisher.clone();
        let mark = DeliveryCursor(self.cursor);
        self.deliveries.push(Delivery::Message(Publication { node, seq, at, value, cursor: mark }));
    }

    /// The publisher gave these numbers. Those of messages that are not kept are missing.
    fn report_trailing_gap(&mut self, SequenceRange { first, last }: SequenceRange, may_be_gone: bool) {
        if self.is_unread {
            self.init_cursor(first, last, may_be_gone);
        }
        if first >= self.cursor.range_start {
            self.advance_to_range(first);
            self.skip_missed_publications(last.saturating_sub(self.cursor.last_read_seq));
        }
    }

    /// Begins to read behind the number `last`. If nothing older is kept, there may have been more since this reader
    /// began.
    fn init_cursor(&mut self, first: u64, last: u64, may_be_gone: bool) {
        if self.cursor.last_read_seq == 0 && last >= first && may_be_gone {
            self.report_unknown_gap();
        }
        self.cursor.range_start = first;
        self.cursor.last_read_seq = last;
        self.is_unread = false;
        self.cursor.init_generation(&self.clean_shutdowns, self.cursor.generation);
    }

    /// Goes on to the row of numbers that begins with `first`, if it is later than that of the place.
    ///
    /// A row ends with a crash, or because there was no room for the topic. Either way its last messages may be lost, so
    /// the reader gets a gap here unless it has had one since the last message.
    fn advance_to_range(&mut self, first: u64) {
        if first <= self.cursor.range_start {
            return;
        }
        let has_begun = self.cursor.range_start > 0;
        if has_begun {
            self.close_range();
        }
        self.cursor.range_start = first;
        self.cursor.last_read_seq = first - 1;
        self.cursor.is_gap_reported = false;
        if !has_begun {
            self.cursor.init_generation(&self.clean_shutdowns, self.cursor.generation);
        }
    }

    /// The publisher no longer has the numbers of the topic.
    fn close_range(&mut self) {
        if !self.cursor.is_gap_reported && !self.is_unread {
            self.report_unknown_gap();
        }
    }

    fn report_unknown_gap(&mut self) {
        self.cursor.is_gap_reported = true;
        self.push_gap(None);
    }

    fn skip_missed_publications(&mut self, missed: u64) {
        if missed > 0 {
            self.cursor.last_read_seq += missed;
            self.cursor.is_gap_reported = false;
            self.push_gap(Some(missed));
        }
    }

    fn push_gap(&mut self, missed: Option<u64>) {
        if !planted!(OmitsTopicGap) {
            self.deliveries.push(Delivery::Gap(Gap {
                node: self.publisher.clone(),
                missed,
                cursor: DeliveryCursor(self.cursor),
            }));
        }
    }
}
