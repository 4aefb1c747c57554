//! What is published, and what readers get of it: S12.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_core::{Delivery, Generation, Gossiper, MemberState, Moment, NodeId, Topic, Value, Version};

use super::{Checker, Promise};
use crate::node::{NodeIndex, SimNode};

/// All that was published, and how far readers are.
#[derive(Debug, Default)]
pub(super) struct TopicOracle {
    publications: BTreeMap<(Topic, NodeId), Vec<PublicationRecord>>,
    subscribers: Vec<SubscriberRecord>,
    /// How often a publisher began a life after one that had not ended well.
    unclean_restarts: BTreeMap<NodeId, u32>,
    /// How often a publisher was started again.
    restarts: BTreeMap<NodeId, u32>,
    /// Publishers that got an old copy of their disk. It hides what was published after it was made.
    rolled_back_publishers: BTreeSet<NodeId>,
    /// Nodes whose disks failed.
    failed_disks: BTreeSet<NodeIndex>,
    /// Whether the clock of a node was set. A reader that goes on may not know then how long it was away.
    was_clock_set: bool,
}

/// What a node published.
#[derive(Debug)]
struct PublicationRecord {
    seq: u64,
    value: Value,
    published_at: Moment,
    incarnation: PublisherIncarnation,
}

/// A life of a publisher. Without a disk, and if its clock went back, one that starts again may use a generation again. So the
/// number of starts before it counts, too.
type PublisherIncarnation = (Generation, u32);

/// A reader of a topic.
#[derive(Debug)]
struct SubscriberRecord {
    topic: Topic,
    /// The node that it is at. `None` if that crashed.
    node_index: Option<NodeIndex>,
    subscribed_at: Moment,
    retention: Duration,
    progress_by_publisher: BTreeMap<NodeId, ReadProgress>,
}

/// How far a reader has read a publisher.
#[derive(Debug, Clone, Copy, Default)]
struct ReadProgress {
    /// How many publications are behind it.
    next_index: usize,
    /// Whether its node knew that the publisher publishes, when it began or later.
    is_publisher_known: bool,
    /// Whether it got a message.
    has_received_message: bool,
    /// How many messages it was told to miss since the last one that it got, and when.
    reported_missed: usize,
    last_sized_gap_at: Moment,
    /// When it was last told of a gap of an unknown number, and how often it was.
    last_unsized_gap_at: Option<Moment>,
    unsized_gaps: u32,
    /// Whether its node has forgotten the publisher.
    is_publisher_forgotten: bool,
}

/// How clocks may differ, as a part of the time.
const CLOCK_DRIFT_DIVISOR: u32 = 25;

impl TopicOracle {
    /// The publisher `id` goes on without knowing all that it published.
    fn record_unclean_restart(&mut self, id: NodeId) {
        *self.unclean_restarts.entry(id).or_default() += 1;
    }

    /// The life of `id` in `generation`, since it was last started.
    fn publisher_incarnation(&self, id: NodeId, generation: Generation) -> PublisherIncarnation {
        (generation, self.restarts.get(&id).copied().unwrap_or_default())
    }

    /// The node at `place` forgot `id`.
    pub(super) fn on_publisher_forgotten(&mut self, place: NodeIndex, id: NodeId) {
        for reader in self.subscribers.iter_mut().filter(|reader| reader.node_index == Some(place)) {
            reader.progress_by_publisher.entry(id).or_default().is_publisher_forgotten = true;
        }
    }

    pub(super) fn on_disk_failure(&mut self, place: NodeIndex) {
        self.failed_disks.insert(place);
    }

    /// What is wrong with what a reader misses of `id` between the message that it got last and the one numbered `end`.
    /// That is of `life`, or the publisher is in it now. The reader may be `elsewhere`, and not at the publisher's node.
    /// Elsewhere, an incarnation below the one that was read can look like an old copy. Then it may be passed over.
    fn find_gap_violation(
        &self,
        reader: &SubscriberRecord,
        (id, elsewhere): (NodeId, bool),
        end: usize,
        life: PublisherIncarnation,
    ) -> Option<String> {
        let wrong = self.find_gap_violation_from_generation(Generation(0), reader, id, end, life)?;
        let read = reader.progress_by_publisher.get(&id).copied().unwrap_or_default();
        let all = self.publications.get(&(reader.topic.clone(), id))?;
        let highest = all[..read.next_index].iter().map(|one| one.incarnation.0).max().filter(|_| elsewhere);
        highest
            .is_none_or(|least| {
                self.find_gap_violation_from_generation(least, reader, id, end, life).is_some()
            })
            .then_some(wrong)
    }

    /// The same, if what was published in generations below `least` does not count.
    fn find_gap_violation_from_generation(
        &self,
        least: Generation,
        reader: &SubscriberRecord,
        id: NodeId,
        end: usize,
        life: PublisherIncarnation,
    ) -> Option<String> {
        let read = reader.progress_by_publisher.get(&id).copied().unwrap_or_default();
        let all = self.publications.get(&(reader.topic.clone(), id))?;
        let counts = |one: &&PublicationRecord| one.incarnation.0 >= least;
        let skipped: Vec<&PublicationRecord> =
            all[read.next_index..end.max(read.next_index)].iter().filter(counts).collect();
        let is_due = |one: &&PublicationRecord| {
            // A life of which the node never heard that it published leaves no trace.
            let is_known = read.is_publisher_known || read.has_received_message || one.incarnation == life;
            // What a forgotten node publishes belongs to the gap that was told then.
            let is_told = read.is_publisher_forgotten
                || read.last_unsized_gap_at.is_some_and(|at| one.published_at <= at);
            one.published_at > reader.subscribed_at && is_known && !is_told
        };
        let due = skipped.iter().copied().filter(is_due).count();
        // What was lost may lie between messages that were read afterwards.
        let is_past = |at| read.next_index > 0 && all[read.next_index - 1].published_at > at;
        let is_exact = read.has_received_message
            && !read.is_publisher_forgotten
            && read.last_unsized_gap_at.is_none_or(is_past);
        let untold = due > read.reported_missed;
        if untold || read.reported_missed > skipped.len() || is_exact && read.reported_missed != skipped.len()
        {
            let missed = read.reported_missed;
            let lacks = skipped.len();
            return Some(format!("lacks {due} to {lacks} messages, and was told of {missed}"));
        }
        let breaks = self.unclean_restarts.get(&id).copied().unwrap_or_default();
        let is_young = |one: &PublicationRecord| {
            read.last_sized_gap_at.since(one.published_at)
                < reader.retention - reader.retention / CLOCK_DRIFT_DIVISOR
        };
        let young = skipped.iter().rev().take(read.reported_missed).find(|one| is_young(one));
        if let Some(young) = young.filter(|_| is_exact && breaks == 0) {
            return Some(format!("misses message {}, which was young", young.seq));
        }
        None
    }
}

impl Checker {
    /// A node published something. No reader can have got it yet.
    pub(crate) fn on_publish(
        &mut self,
        now: Moment,
        place: NodeIndex,
        topic: &Topic,
        seq: u64,
        value: Value,
    ) {
        let (Some(me), Some(own)) =
            (self.node_record_mut(place).node_id, self.node_record_mut(place).own_heartbeat)
        else {
            return;
        };
        let one = PublicationRecord {
            seq,
            value,
            published_at: now,
            incarnation: self.topics.publisher_incarnation(me, own.generation),
        };
        self.topics.publications.entry((topic.clone(), me)).or_default().push(one);
    }

    /// A reader begins at a node.
    pub(crate) fn on_subscribe(&mut self, now: Moment, place: NodeIndex, node: &SimNode, topic: Topic) {
        let key = format!("tidings/topic/{topic}");
        let publishes =
            |core: &Gossiper, id| core.replica(id).is_some_and(|known| known.entry(&key).is_some());
        let known = node
            .core
            .iter()
            .flat_map(|core| core.node_ids().iter().copied().filter(move |id| publishes(core, *id)));
        let read = ReadProgress { is_publisher_known: true, ..ReadProgress::default() };
        let of = known.map(|id| (id, read)).collect();
        let retention = node.config.retention;
        self.topics.subscribers.push(SubscriberRecord {
            topic,
            node_index: Some(place),
            subscribed_at: now,
            retention,
            progress_by_publisher: of,
        });
    }

    /// A reader goes on at another node, or its node crashed.
    pub(crate) fn on_resubscribe(&mut self, number: usize, place: Option<NodeIndex>) {
        self.topics.subscribers[number].node_index = place;
    }

    /// The clock of a node was set.
    pub(crate) fn on_clock_set(&mut self) {
        self.topics.was_clock_set = true;
    }

    /// The node `id` begins another life, because other nodes know of one that it does not know.
    pub(super) fn on_generation_change(&mut self, id: NodeId) {
        self.count_coverage("generation changes");
        self.topics.record_unclean_restart(id);
    }

    /// A node begins to run. If its life before had not left, it does not know all that it published.
    pub(super) fn on_publisher_restart(
        &mut self,
        place: NodeIndex,
        id: NodeId,
        is_kept: bool,
        has_left: bool,
        is_old: bool,
    ) {
        *self.topics.restarts.entry(id).or_default() += 1;
        if !(is_kept && has_left) || self.topics.failed_disks.contains(&place) {
            self.topics.record_unclean_restart(id);
        }
        if is_old {
            self.topics.rolled_back_publishers.insert(id);
        }
    }

    /// A reader gets something of `publisher`.
    pub(crate) fn on_delivery(&mut self, now: Moment, number: usize, publisher: NodeId, delivery: &Delivery) {
        let reader = &self.topics.subscribers[number];
        let place = reader.node_index;
        let mut read = reader.progress_by_publisher.get(&publisher).copied().unwrap_or_default();
        let wrong = match delivery {
            Delivery::Message(message) => {
                self.count_coverage("messages read");
                let reader = &self.topics.subscribers[number];
                let all = self.topics.publications.get(&(reader.topic.clone(), publisher));
                let is_it = |one: &PublicationRecord| (one.seq, &one.value) == (message.seq, &message.value);
                // If a disk is lost and a clock goes back, numbers may come again.
                let found = all.and_then(|all| all.iter().rposition(is_it));
                let wrong = match found {
                    None => Some("gets what was never published".to_owned()),
                    Some(found) if found < read.next_index => Some("gets it again, or too late".to_owned()),
                    Some(found) => {
                        let life = all.map_or((Generation(0), 0), |all| all[found].incarnation);
                        self.topics.find_gap_violation(
                            reader,
                            (publisher, self.is_remote_publisher(place, publisher)),
                            found,
                            life,
                        )
                    }
                };
                let next = found.map_or(read.next_index, |found| found + 1);
                read = ReadProgress {
                    next_index: next,
                    has_received_message: true,
                    reported_missed: 0,
                    is_publisher_forgotten: false,
                    ..read
                };
                wrong.map(|wrong| format!("{wrong}: message {}", message.seq))
            }
            Delivery::Gap(gap) => match gap.missed {
                Some(missed) => {
                    self.count_coverage("gaps of a known number");
                    read.reported_missed += usize::try_from(missed).unwrap_or(usize::MAX / 2);
                    read.last_sized_gap_at = now;
                    None
                }
                None => {
                    self.count_coverage("gaps of an unknown number");
                    let is_blank = self.has_empty_replica(place, publisher);
                    read.last_unsized_gap_at = Some(now);
                    read.unsized_gaps += u32::from(!is_blank);
                    let wrong = !is_blank && !self.is_unsized_gap_justified(now, number, publisher, read);
                    wrong.then(|| "is told of a gap, and nothing was lost".to_owned())
                }
            },
            _ => None,
        };
        self.topics.subscribers[number].progress_by_publisher.insert(publisher, read);
        if let Some(wrong) = wrong.filter(|_| self.has_linear_history(publisher)) {
            let what = format!("reader {number} of {} {wrong}", self.display_name(publisher));
            self.record_violation(Promise::S12, now, place, format_args!("{what}"));
        }
    }

    /// Whether `place` is not where `publisher` runs.
    fn is_remote_publisher(&self, place: Option<NodeIndex>, publisher: NodeId) -> bool {
        place.is_none_or(|place| self.node_records[place.0].node_id != Some(publisher))
    }

    /// Whether a name has one process at a time, whose disk was never put back to an earlier state.
    fn has_linear_history(&self, id: NodeId) -> bool {
        !self.topics.rolled_back_publishers.contains(&id)
            && self.owner_history(id).is_some_and(|ghost| ghost.max_concurrent_processes == 1)
    }

    /// Whether the node at `place` has heard of a life of `publisher`, and has no state of it. After twelve rounds, that
    /// counts as a crash.
    fn has_empty_replica(&self, place: Option<NodeIndex>, publisher: NodeId) -> bool {
        let seen = place.and_then(|place| self.node_records[place.0].observed_members.get(&publisher));
        seen.is_some_and(|seen| seen.replica_revision.1 == Version(0))
    }

    /// Whether nobody may know what a reader misses of `publisher`.
    fn is_unsized_gap_justified(
        &self,
        now: Moment,
        number: usize,
        publisher: NodeId,
        read: ReadProgress,
    ) -> bool {
        let reader = &self.topics.subscribers[number];
        let breaks = self.topics.unclean_restarts.get(&publisher).copied().unwrap_or_default();
        let is_unknown = !read.has_received_message
            && (now.since(reader.subscribed_at) > reader.retention || self.topics.was_clock_set);
        let key = format!("tidings/topic/{}", reader.topic);
        let is_dropped = self.owner_history(publisher).is_some_and(|ghost| ghost.has_deleted(&key));
        read.unsized_gaps <= 2 * breaks || read.is_publisher_forgotten || is_unknown || is_dropped
    }

    /// S12: at the end of the calm, no reader lacks anything of which it was not told. `running` are the nodes that run.
    /// What a node published just before it crashed, or left unheard, may have reached nobody, and nobody knows that while
    /// the node is down.
    pub(super) fn check_subscribers_caught_up(&mut self, now: Moment, running: &[NodeIndex]) {
        let mut wrong = None;
        for (number, reader) in self.topics.subscribers.iter().enumerate() {
            let Some(place) = reader.node_index.filter(|place| running.contains(place)) else { continue };
            for ((_, id), all) in
                self.topics.publications.iter().filter(|((topic, _), _)| *topic == reader.topic)
            {
                let ghost = self.owner_history(*id);
                let life = ghost.and_then(|ghost| ghost.incarnations.last_key_value());
                let life = life.map_or(Generation(0), |(life, _)| *life);
                let is_running = ghost.is_some_and(|ghost| !ghost.running_processes.is_empty());
                // A departure is its node's last write. Where it never came, the node is as one that crashed.
                let has_left = self.node_records[place.0].observed_members.get(id).is_some_and(|seen| {
                    (seen.event_view.generation, seen.event_view.member_state)
                        == (Some(life), Some(MemberState::Departed))
                });
                let is_whole = is_running || has_left;
                let whose = (*id, self.is_remote_publisher(Some(place), *id));
                let lacks = self.topics.find_gap_violation(
                    reader,
                    whose,
                    all.len(),
                    self.topics.publisher_incarnation(*id, life),
                );
                if let Some(lacks) = lacks.filter(|_| is_whole && self.has_linear_history(*id)) {
                    wrong = Some((place, format!("reader {number} {lacks}, of {}", self.display_name(*id))));
                }
            }
        }
        if let Some((place, what)) = wrong {
            self.record_violation(Promise::S12, now, place, format_args!("{what} at the end of the calm"));
        }
    }
}
