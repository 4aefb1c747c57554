//! The reading side of topics: turns the replicas of publishers into a sequence of messages and gaps.
//!
//! A [`TopicReader`] keeps a cursor per publisher. It delivers each publication at most once and in the
//! publisher's order, and reports a gap wherever publications may be missing (docs/protocol/messages.md,
//! "Topics").

mod finished;
mod membership;
mod resumption;
mod write_waits;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::cursor::{DeliveryCursor, TopicCursor};
use super::departures::PublisherView;
use super::{CleanShutdownHistory, Publication, PublicationEntry, SequenceRange, Topic, numbering};
use crate::state::replica::Replica;
use crate::types::key_value::{Entry, Key};
use crate::types::node_name::{NodeId, NodeName};
use crate::types::time::{Moment, Time, WallClock};
use crate::types::version::{Generation, Version};
use finished::FinishedCursors;
use resumption::Unrestored;
use write_waits::WriteWait;

/// One item that a [`TopicReader`] produces: a message or a gap.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Delivery {
    /// A published message.
    Message(Publication),
    /// A notice that the reader has missed, or may have missed, some messages.
    Gap(Gap),
}

/// A run of one node's messages that a reader will never get. Either they expired or were dropped before the
/// reader got to them, or the publisher crashed before replicating them.
///
/// A gap of unknown size also comes before and after messages that overtake their publisher's writes of shared keys.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gap {
    /// The node that published the missed messages, or the reader's own node if their publishers are unknown.
    pub node: NodeName,
    /// The number of missed messages. `None` if the number is unknown, in which case it may be zero.
    pub missed: Option<u64>,
    /// `None` if the gap is about messages whose numbers no node remembers.
    pub(crate) cursor: Option<DeliveryCursor>,
    /// Whether no message is missing, but messages have overtaken writes of shared keys.
    pub(crate) is_about_writes: bool,
}

/// One subscriber's position in a topic. Create it with
/// [`Gossiper::topic_reader`](crate::Gossiper::topic_reader) and advance it with
/// [`Gossiper::read_topic`](crate::Gossiper::read_topic).
#[derive(Debug, Clone)]
pub struct TopicReader {
    topic: Topic,
    /// When this reader was created.
    started_at: Time,
    /// The start of the replay window: on its first read from each publisher, the reader skips messages
    /// published before this time.
    replay_from: Moment,
    /// How long this node retains publications.
    retention: Duration,
    /// The publishers from which more may come.
    publishers: BTreeMap<NodeId, PublisherProgress>,
    finished: FinishedCursors,
    unrestored: Option<Unrestored>,
    /// The nodes that were known when this reader was created or resumed and had not published on the
    /// topic, in ascending order.
    initial_non_publishers: Arc<Vec<NodeId>>,
    /// When this reader was created or resumed on this node.
    attached_at: Moment,
    /// When this reader had last read everything that its node knew of.
    caught_up_at: Time,
    /// A forgotten publisher without a cursor causes a gap if it ended at this time or later.
    forgotten_since: Moment,
    /// A forgotten node that this node never knew causes a gap if it was forgotten at this time or later.
    unseen_since: Moment,
    /// When the position was taken, if it is so old that publishers may have come and gone without a trace, and
    /// the gap for them is still to be reported.
    outdated_position_at: Option<WallClock>,
    /// Whether the gap for an omitted publisher that this node has never heard of is still to be reported.
    is_unknown_publisher_gap_due: bool,
    /// When to compare the cursors with the death certificates again.
    next_review_at: Moment,
    /// The publishers that have sent a message whose earlier writes of shared keys this node lacks.
    write_waits: BTreeMap<NodeId, WriteWait>,
    /// Counts the changes that [`advance_past`](Self::advance_past) cannot repeat in another reader.
    revision: u64,
}

/// A reader's cursor for one publisher, together with state that is valid only on this node.
#[derive(Debug, Clone, Copy, Default)]
struct PublisherProgress {
    cursor: TopicCursor,
    /// The version up to which the publisher's replica has been scanned, in the cursor's generation.
    last_scanned_version: Version,
    /// Whether nothing has been read from this publisher yet. If so, messages published before the reader's
    /// `replay_from` time are skipped.
    is_first_read: bool,
}

/// The tolerance for clock drift: a measured duration may be wrong by one part in this many.
const CLOCK_DRIFT_DIVISOR: u32 = 50;

/// Returns whether the publisher has recently dropped messages, on any topic, within their retention time.
fn has_dropped_early(replica: &Replica) -> bool {
    replica
        .entries_with_prefix(Key::PUBLICATION_PREFIX)
        .filter_map(|(_, entry)| PublicationEntry::from_entry(entry))
        .any(|(publication, _)| publication.has_displaced_another)
}

impl TopicReader {
    /// Creates a reader that starts now and has no cursors.
    fn empty(topic: Topic, view: &PublisherView<'_>) -> Self {
        let now = view.now;
        Self {
            topic,
            started_at: now,
            replay_from: now.moment,
            retention: view.config.retention,
            publishers: BTreeMap::new(),
            finished: FinishedCursors::default(),
            unrestored: None,
            initial_non_publishers: Arc::default(),
            attached_at: now.moment,
            caught_up_at: now,
            forgotten_since: now.moment,
            unseen_since: now.moment,
            outdated_position_at: None,
            is_unknown_publisher_gap_due: false,
            next_review_at: now.moment,
            write_waits: BTreeMap::new(),
            revision: 0,
        }
    }

    /// Returns the topic that this reader reads.
    #[must_use]
    pub fn topic(&self) -> &Topic {
        &self.topic
    }

    /// Moves this reader to just after `delivery`, which another reader of the same topic produced.
    pub fn advance_past(&mut self, delivery: &Delivery) {
        match delivery {
            Delivery::Message(message) => self.set_cursor(message.node.id(), message.cursor.0),
            Delivery::Gap(Gap { node, cursor: Some(cursor), .. }) => self.set_cursor(node.id(), cursor.0),
            Delivery::Gap(Gap { cursor: None, .. }) => self.outdated_position_at = None,
        }
    }

    /// Makes this copy of `original`, which has advanced past all of its deliveries, as compact as `original`.
    pub fn catch_up_with(&mut self, original: &Self) {
        if self.revision == original.revision {
            self.caught_up_at = original.caught_up_at;
        } else {
            self.clone_from(original);
        }
    }

    fn has_cursor(&self, id: NodeId) -> bool {
        self.publishers.contains_key(&id) || self.finished.get(id).is_some()
    }

    fn has_published(&self, replica: &Replica) -> bool {
        self.sequence_range(replica).is_some() || !self.publications_after(replica, Version(0)).is_empty()
    }

    /// Returns whether this reader has a place in the messages of `publisher`, without which it notices no loss.
    #[must_use]
    pub fn follows(&self, publisher: NodeId) -> bool {
        self.publishers.get(&publisher).is_some_and(|progress| !progress.is_first_read)
    }

    /// Moves this reader back to just before `message`.
    pub fn rewind_to(&mut self, message: &Publication) {
        let cursor = TopicCursor { last_read_seq: message.seq - 1, ..message.cursor.0 };
        self.set_cursor(message.node.id(), cursor);
    }

    /// Sets the starting cursor for a node that is already known when the reader is created. Nodes must be
    /// added in ascending order of id.
    fn add_initial_publisher(&mut self, id: NodeId, replica: &Replica) {
        let publications = self.publications_after(replica, Version(0));
        let Some(SequenceRange { first, last }) = self.sequence_range(replica) else {
            // After a crash, a publisher has its messages but no range. The first read judges those by their age.
            if publications.is_empty() {
                Arc::make_mut(&mut self.initial_non_publishers).push(id);
            }
            return;
        };
        let first_replayed = publications.iter().find(|(_, published_at)| *published_at >= self.replay_from);
        let (first, last) = first_replayed
            .map_or((first, last), |(publication, _)| (publication.first_seq, publication.seq - 1));
        let mut cursor = TopicCursor {
            range_start_seq: first,
            last_read_seq: last,
            last_read_at: self.started_at.wall,
            ..TopicCursor::default()
        };
        cursor.init_generation(&CleanShutdownHistory::from_replica(replica), replica.generation());
        self.publishers.insert(id, PublisherProgress { cursor, ..PublisherProgress::default() });
    }

    /// Returns the new messages and gaps in the `replica` of the publisher `name`, and advances its cursor.
    /// `is_own` says whether the publisher is the node that this reader runs on.
    fn read_replica(&mut self, name: &NodeName, replica: &Replica, now: Time, is_own: bool) -> Vec<Delivery> {
        let id = name.id();
        let generation = replica.generation();
        let progress = self.publishers.get(&id).copied();
        let range = self.sequence_range(replica);
        // This node may be behind the node on which the reader ran before. Sequence numbers only rise, even
        // if the publisher withdrew a generation that its peers refused.
        let is_ahead_of_replica = |cursor: &TopicCursor| {
            generation < cursor.generation
                && !is_own
                && range.is_none_or(|range| range.last <= cursor.last_read_seq)
        };
        if progress.is_some_and(|progress| is_ahead_of_replica(&progress.cursor)) {
            return Vec::new();
        }
        let scanned_through = progress
            .filter(|progress| progress.cursor.generation == generation)
            .map_or(Version(0), |progress| progress.last_scanned_version);
        let publications = self.publications_after(replica, scanned_through);
        if progress.is_none() && range.is_none() && publications.is_empty() {
            return Vec::new();
        }
        let PublisherProgress { cursor, is_first_read: is_unread, .. } =
            progress.unwrap_or_else(|| PublisherProgress {
                cursor: TopicCursor { generation, ..TopicCursor::default() },
                // Nothing is skipped for a node that had not published when the reader was created.
                is_first_read: self.initial_non_publishers.binary_search(&id).is_err(),
                ..PublisherProgress::default()
            });
        let mut collector = DeliveryCollector {
            publisher: name,
            cursor,
            is_first_read: is_unread,
            has_dropped_early: is_unread && has_dropped_early(replica),
            is_place_unknown: cursor.range_start_seq == 0
                && cursor.is_gap_reported
                && range
                    .is_some_and(|range| numbering::latest_generation_of(range.first) <= cursor.generation),
            clean_shutdowns: CleanShutdownHistory::from_replica(replica),
            read_through: self.unrestored.as_ref().map(Unrestored::read_through),
            now,
            deliveries: Vec::new(),
        };
        // After a crash, each topic starts a new range. If the range continues, the previous incarnation
        // therefore shut down cleanly, even if the record of that has not arrived yet.
        let range_continues = range.is_some_and(|range| range.first == cursor.range_start_seq);
        if range_continues || collector.clean_shutdowns.0.contains(&cursor.generation) {
            collector.cursor.generation = generation;
        }
        if let Some(range) = range {
            collector.rewind_if_renumbered(range, generation, is_own);
        }
        let may_have_expired = now.moment.since(self.started_at.moment) > self.retention;
        for (publication, published_at) in publications {
            // The rest of the range being read is delivered before the gap for a crash.
            if publication.first_seq > collector.cursor.range_start_seq {
                collector.advance_generation(generation);
            }
            let is_in_replay_window =
                published_at + now.moment.since(published_at) / CLOCK_DRIFT_DIVISOR >= self.replay_from;
            collector.deliver_publication(publication, is_in_replay_window, may_have_expired);
        }
        collector.advance_generation(generation);
        match range {
            Some(range) => collector.report_trailing_gap(range, may_have_expired),
            // The publisher dropped the topic to free space. An absent entry proves nothing, because a new
            // incarnation may not be fully replicated yet.
            None if replica.entry(self.topic.sequence_key().as_str()).is_some() => collector.close_range(),
            None => {}
        }
        let DeliveryCollector { cursor, is_first_read: is_unread, deliveries, .. } = collector;
        self.publishers.insert(
            id,
            PublisherProgress {
                cursor,
                last_scanned_version: replica.max_version(),
                is_first_read: is_unread,
            },
        );
        deliveries
    }

    fn sequence_range(&self, replica: &Replica) -> Option<SequenceRange> {
        SequenceRange::from_entry(replica.entry(self.topic.sequence_key().as_str())?)
    }

    /// Returns the retained publications on this topic with a version above `after`, sorted by sequence
    /// number, each with its publication time.
    fn publications_after(&self, replica: &Replica, after: Version) -> Vec<(PublicationEntry, Moment)> {
        let decode_if_on_topic = |entry: &Entry| {
            let name = PublicationEntry::peek_topic_name(entry.value.as_ref()?)?;
            if name == self.topic.as_str() { PublicationEntry::from_entry(entry) } else { None }
        };
        let publication_entries = replica.entries_after(after).filter(|(key, _)| key.is_publication());
        let mut publications: Vec<_> =
            publication_entries.filter_map(|(_, entry)| decode_if_on_topic(entry)).collect();
        publications.sort_unstable_by_key(|(publication, _)| (publication.first_seq, publication.seq));
        publications
    }
}

/// Collects the deliveries and advances the cursor during one call of [`TopicReader::read_replica`].
struct DeliveryCollector<'a> {
    publisher: &'a NodeName,
    cursor: TopicCursor,
    is_first_read: bool,
    /// Whether the publisher has dropped messages within their retention time. Only set on the first read.
    has_dropped_early: bool,
    /// Whether a forgotten publisher has returned with a range in which the reader has no place. Skipped messages
    /// cannot be counted then, because the reader may have read some of them before it resumed.
    is_place_unknown: bool,
    /// The publisher's earlier incarnations that shut down cleanly.
    clean_shutdowns: CleanShutdownHistory,
    /// See [`Unrestored::read_through`].
    read_through: Option<WallClock>,
    now: Time,
    deliveries: Vec<Delivery>,
}

impl DeliveryCollector<'_> {
    /// Moves the cursor back to the start of `range` if the publisher has restarted with lower numbers than
    /// those already read. It has then lost its state and its clock went back, which only its own node can tell
    /// from a stale replica.
    fn rewind_if_renumbered(&mut self, range: SequenceRange, generation: Generation, is_own: bool) {
        if is_own && range.last < self.cursor.last_read_seq {
            self.advance_generation(generation);
            self.cursor.range_start_seq = range.first - 1;
            self.cursor.last_read_seq = range.first - 1;
        }
    }

    /// Moves the cursor to the publisher's `generation`. Reports a gap if the cursor was still in another
    /// generation, because the publisher did not end that generation with a clean shutdown.
    fn advance_generation(&mut self, generation: Generation) {
        if self.cursor.generation != generation {
            self.cursor.generation = generation;
            self.report_unknown_size_gap();
        }
    }

    /// Delivers a retained publication, preceded by a gap if sequence numbers were skipped. Does nothing if
    /// it has been read already.
    fn deliver_publication(
        &mut self,
        publication: PublicationEntry,
        is_in_replay_window: bool,
        may_have_expired: bool,
    ) {
        if (publication.first_seq, publication.seq)
            <= (self.cursor.range_start_seq, self.cursor.last_read_seq)
        {
            return;
        }
        // A lagging node can receive further messages that were read elsewhere.
        let may_be_read = self.cursor.is_gap_reported && Some(publication.published_at) <= self.read_through;
        if may_be_read || self.is_first_read && !is_in_replay_window {
            self.cursor.range_start_seq = publication.first_seq;
            self.cursor.last_read_seq = publication.seq;
            if may_be_read && self.deliveries.is_empty() {
                self.report_unknown_size_gap();
            }
            return;
        }
        if self.is_first_read {
            self.init_cursor(publication.first_seq, publication.seq - 1, may_have_expired);
        }
        self.advance_to_range(publication.first_seq);
        self.skip_missed_publications(publication.seq - self.cursor.last_read_seq - 1);
        self.cursor.last_read_seq = publication.seq;
        self.cursor.is_gap_reported = false;
        self.cursor.last_read_at = self.now.wall.max(publication.published_at);
        let PublicationEntry { seq, published_at, value, watermark, .. } = publication;
        let node = self.publisher.clone();
        let cursor = DeliveryCursor(self.cursor);
        self.deliveries.push(Delivery::Message(Publication {
            node,
            seq,
            at: published_at,
            value,
            cursor,
            watermark,
        }));
    }

    /// Reports a gap if the publisher's latest messages are unread and no longer retained.
    fn report_trailing_gap(&mut self, SequenceRange { first, last }: SequenceRange, may_have_expired: bool) {
        if self.is_first_read {
            self.init_cursor(first, last, may_have_expired);
        }
        if first >= self.cursor.range_start_seq {
            self.advance_to_range(first);
            self.skip_missed_publications(last.saturating_sub(self.cursor.last_read_seq));
        }
    }

    /// Starts reading just after `last_read_seq`, in the range that begins at `range_start`. Reports a gap if
    /// earlier messages may have been published and lost since this reader was created.
    fn init_cursor(&mut self, range_start: u64, last_read_seq: u64, may_have_expired: bool) {
        let may_have_missed = (may_have_expired && self.cursor.range_start_seq != range_start)
            || (self.has_dropped_early && last_read_seq > self.cursor.last_read_seq);
        if last_read_seq >= range_start && may_have_missed {
            self.report_unknown_size_gap();
        }
        self.cursor.range_start_seq = range_start;
        self.cursor.last_read_seq = last_read_seq;
        self.is_first_read = false;
        self.cursor.init_generation(&self.clean_shutdowns, self.cursor.generation);
    }

    /// Moves the cursor to the range of sequence numbers that begins at `range_start`, if that range is later
    /// than the cursor's current one.
    ///
    /// A range ends with a crash, or when the publisher drops the topic to free space. Either way the last
    /// messages of the range may be lost, so the reader gets a gap here unless it has had one since the last
    /// message.
    fn advance_to_range(&mut self, range_start: u64) {
        if range_start <= self.cursor.range_start_seq {
            return;
        }
        let has_started_reading = self.cursor.range_start_seq > 0;
        if has_started_reading {
            self.close_range();
        }
        self.cursor.range_start_seq = range_start;
        self.cursor.last_read_seq = range_start - 1;
        self.cursor.is_gap_reported = false;
        if !has_started_reading {
            self.cursor.init_generation(&self.clean_shutdowns, self.cursor.generation);
        }
    }

    /// Ends the current range of sequence numbers by reporting a gap of unknown size. Reports nothing if such
    /// a gap was already reported, or if no message has been read.
    fn close_range(&mut self) {
        if !self.cursor.is_gap_reported && !self.is_first_read {
            self.report_unknown_size_gap();
        }
    }

    fn report_unknown_size_gap(&mut self) {
        self.cursor.is_gap_reported = true;
        self.push_gap(None);
    }

    fn skip_missed_publications(&mut self, missed: u64) {
        if missed > 0 {
            self.cursor.last_read_seq += missed;
            self.cursor.is_gap_reported = false;
            self.push_gap((!self.is_place_unknown).then_some(missed));
        }
    }

    fn push_gap(&mut self, missed: Option<u64>) {
        if !planted!(OmitsTopicGap) {
            self.deliveries.push(Delivery::Gap(Gap {
                node: self.publisher.clone(),
                missed,
                cursor: Some(DeliveryCursor(self.cursor)),
                is_about_writes: false,
            }));
        }
    }
}
