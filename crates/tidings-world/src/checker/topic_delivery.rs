//! Checks the delivery guarantee of pub/sub topics (promise S12), by comparing what subscribers receive with
//! what was really published.
//!
//! A subscriber must receive each publisher's messages at most once and in order. It must be told of every
//! message that it misses (a gap), and every gap must have a legitimate cause.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{
    Config, Delivery, Generation, Gossiper, MemberState, Moment, NodeId, StateSize, Topic, TopicOverflow,
    Value, Version,
};

use super::{Checker, Promise};
use crate::sim_node::{NodeIndex, SimNode};

/// The ground truth for topics: every publication, and each subscriber's progress through the publications.
#[derive(Debug, Default)]
pub(super) struct TopicOracle {
    publications: BTreeMap<(Topic, NodeId), Vec<PublicationRecord>>,
    subscribers: Vec<SubscriberRecord>,
    /// The number of times that each publisher started a new incarnation without a complete record of its
    /// earlier publications.
    unclean_restart_counts: BTreeMap<NodeId, u32>,
    /// The number of times that each publisher has restarted.
    restart_counts: BTreeMap<NodeId, u32>,
    /// The publishers whose disk was rolled back to an older state. Such a publisher no longer knows of the
    /// messages that it published after that state.
    rolled_back_publishers: BTreeSet<NodeId>,
    /// The publishers that may drop messages before the retention period ends, each with the size of its space
    /// for topics.
    dropping_publishers: BTreeMap<NodeId, StateSize>,
    /// The nodes at which a save has failed.
    nodes_with_failed_saves: BTreeSet<NodeIndex>,
    /// Whether any node's wall clock was changed. If so, a resuming subscriber may not know how long it was
    /// disconnected.
    was_wall_clock_changed: bool,
}

/// One message that a node published to a topic.
#[derive(Debug)]
struct PublicationRecord {
    seq: u64,
    value: Value,
    published_at: Moment,
    incarnation: PublisherIncarnation,
}

/// An incarnation of a publisher, identified by its generation and restart count. The generation alone is
/// ambiguous, because a node without a disk may reuse one if its clock went backwards.
type PublisherIncarnation = (Generation, u32);

/// The checker's record of one subscriber to a topic.
#[derive(Debug)]
struct SubscriberRecord {
    topic: Topic,
    /// The node that the subscriber is attached to, or `None` if that node has crashed.
    node_index: Option<NodeIndex>,
    subscribed_at: Moment,
    retention: Duration,
    progress_by_publisher: BTreeMap<NodeId, ReadProgress>,
    /// Whether the next delivery is the gap for a position that is older than `forget_after`.
    is_position_outdated: bool,
}

/// One subscriber's progress through one publisher's messages.
#[derive(Debug, Clone, Copy, Default)]
struct ReadProgress {
    /// The index of the first publication that the subscriber has neither received nor skipped.
    next_publication_index: usize,
    /// Whether, when the subscription began, the subscriber's node already knew that this publisher publishes
    /// on the topic.
    knew_publisher_at_subscription: bool,
    /// Whether the subscriber has received any message from this publisher.
    has_received_message: bool,
    /// The number of messages that the subscriber was told it has missed, since the last message that it
    /// received.
    reported_missed_count: usize,
    /// When the subscriber was last told that it missed a known number of messages.
    last_gap_of_known_size_at: Moment,
    /// When the subscriber was last told that it missed an unknown number of messages, or `None` if that
    /// never happened.
    last_gap_of_unknown_size_at: Option<Moment>,
    /// How often the subscriber was told that it missed an unknown number of messages. Does not count reports
    /// made while its node held none of the publisher's state.
    unknown_size_gap_count: u32,
    /// Whether the subscriber's node has forgotten the publisher since the last received message.
    is_publisher_forgotten: bool,
    /// Whether the subscriber has read a replica of the publisher that had the publisher's departure.
    has_read_departure: bool,
}

/// The tolerance for clock drift, as a divisor of the measured duration: 25 allows for 4%.
const CLOCK_DRIFT_TOLERANCE_DIVISOR: u32 = 25;
/// An upper bound on the bytes that a message takes beside its payload.
const MESSAGE_OVERHEAD_BYTES: usize = 200;
/// An upper bound on the bytes of a topic's record, plus those that a publisher reserves for a new message
/// beside its payload.
const TOPIC_OVERHEAD_BYTES: usize = 1_024;

impl TopicOracle {
    /// Returns the publications of publisher `id`, with one slice for each topic.
    fn publications_by_topic(&self, id: NodeId) -> impl Iterator<Item = &[PublicationRecord]> {
        let topics = self.publications.iter().filter(move |((_, publisher), _)| *publisher == id);
        topics.map(|(_, publications)| publications.as_slice())
    }

    /// Returns whether publisher `id` was allowed to drop the first of `publications` early. The others are
    /// the later ones on the same topic.
    ///
    /// A full publisher drops from the topic that holds the most (C5), and that topic has at least an equal
    /// share of the space.
    fn may_have_dropped_first(
        &self,
        id: NodeId,
        publications: &[PublicationRecord],
        retention: Duration,
    ) -> bool {
        let (Some(space), Some(first)) = (self.dropping_publishers.get(&id), publications.first()) else {
            return false;
        };
        let max_age = retention + retention / CLOCK_DRIFT_TOLERANCE_DIVISOR;
        let held = &publications
            [..publications.partition_point(|later| later.published_at.since(first.published_at) <= max_age)];
        let payload_len = |publication: &PublicationRecord| publication.value.as_bytes().len();
        let max_payload_len = self.publications_by_topic(id).flatten().map(payload_len).max().unwrap_or(0);
        let held_bytes = held.iter().map(payload_len).sum::<usize>() + held.len() * MESSAGE_OVERHEAD_BYTES;
        // The topic's record and the new message need room too.
        let keys = held.len() + 2;
        let bytes = held_bytes + max_payload_len + TOPIC_OVERHEAD_BYTES;
        let topic_count = self.publications_by_topic(id).count();
        keys * topic_count > space.keys || bytes * topic_count > space.bytes
    }

    /// Returns whether publisher `id` was allowed to drop any message early.
    fn may_have_dropped_any(&self, id: NodeId, retention: Duration) -> bool {
        self.publications_by_topic(id).any(|publications| {
            (0..publications.len())
                .any(|start| self.may_have_dropped_first(id, &publications[start..], retention))
        })
    }

    /// Records that publisher `id` has started a new incarnation without a complete record of its earlier
    /// publications.
    fn record_unclean_restart(&mut self, id: NodeId) {
        *self.unclean_restart_counts.entry(id).or_default() += 1;
    }

    /// Returns the incarnation of publisher `id` that has `generation` and the current restart count.
    fn publisher_incarnation(&self, id: NodeId, generation: Generation) -> PublisherIncarnation {
        (generation, self.restart_counts.get(&id).copied().unwrap_or_default())
    }

    /// Records, for every subscriber at `node_index`, that the node has forgotten publisher `id`.
    pub(super) fn on_publisher_forgotten(&mut self, node_index: NodeIndex, id: NodeId) {
        for subscriber in
            self.subscribers.iter_mut().filter(|subscriber| subscriber.node_index == Some(node_index))
        {
            subscriber.progress_by_publisher.entry(id).or_default().is_publisher_forgotten = true;
        }
    }

    pub(super) fn on_disk_failure(&mut self, node_index: NodeIndex) {
        self.nodes_with_failed_saves.insert(node_index);
    }

    /// Checks that `subscriber` was correctly told about the messages of publisher `id` that it missed,
    /// between its last received message and `end_index`. Returns a description of the violation, if there is
    /// one.
    ///
    /// `incarnation` is that of the message at `end_index`, or the publisher's current one. `is_remote` means
    /// that the subscriber is not at the publisher's node. A remote subscriber may silently skip messages
    /// from a lower generation than it has already read, because they look like stale copies.
    fn find_gap_report_violation(
        &self,
        subscriber: &SubscriberRecord,
        (id, is_remote): (NodeId, bool),
        end_index: usize,
        incarnation: PublisherIncarnation,
    ) -> Option<String> {
        let violation = self.find_gap_report_violation_from_generation(
            Generation(0),
            subscriber,
            id,
            end_index,
            incarnation,
        )?;
        let progress = subscriber.progress_by_publisher.get(&id).copied().unwrap_or_default();
        let publications = self.publications.get(&(subscriber.topic.clone(), id))?;
        let read_publications = &publications[..progress.next_publication_index];
        let highest_read_generation =
            read_publications.iter().map(|publication| publication.incarnation.0).max();
        if is_remote
            && let Some(min_generation) = highest_read_generation
            && self
                .find_gap_report_violation_from_generation(
                    min_generation,
                    subscriber,
                    id,
                    end_index,
                    incarnation,
                )
                .is_none()
        {
            return None;
        }
        Some(violation)
    }

    /// Checks that a subscriber was told about the messages that it missed, like
    /// [`Self::find_gap_report_violation`], but ignores publications from generations below `min_generation`.
    fn find_gap_report_violation_from_generation(
        &self,
        min_generation: Generation,
        subscriber: &SubscriberRecord,
        id: NodeId,
        end_index: usize,
        incarnation: PublisherIncarnation,
    ) -> Option<String> {
        let progress = subscriber.progress_by_publisher.get(&id).copied().unwrap_or_default();
        let publications = self.publications.get(&(subscriber.topic.clone(), id))?;
        let is_in_scope = |publication: &&PublicationRecord| publication.incarnation.0 >= min_generation;
        let skipped: Vec<&PublicationRecord> = publications
            [progress.next_publication_index..end_index.max(progress.next_publication_index)]
            .iter()
            .filter(is_in_scope)
            .collect();
        let must_be_reported = |publication: &&PublicationRecord| {
            // No gap can be expected for an incarnation that the node never knew to be a publisher.
            let is_known = progress.knew_publisher_at_subscription
                || progress.has_received_message
                || publication.incarnation == incarnation;
            // A forgotten publisher's messages are covered by the gap that was reported when it was
            // forgotten.
            let is_covered_by_gap = progress.is_publisher_forgotten
                || progress
                    .last_gap_of_unknown_size_at
                    .is_some_and(|gap_at| publication.published_at <= gap_at);
            publication.published_at > subscriber.subscribed_at && is_known && !is_covered_by_gap
        };
        let expected_count = skipped.iter().copied().filter(must_be_reported).count();
        // The lost messages may lie between messages that were received after the gap.
        let has_read_past = |gap_at| {
            progress.next_publication_index > 0
                && publications[progress.next_publication_index - 1].published_at > gap_at
        };
        let is_exact = progress.has_received_message
            && !progress.is_publisher_forgotten
            && progress.last_gap_of_unknown_size_at.is_none_or(has_read_past);
        let has_unreported_loss = expected_count > progress.reported_missed_count;
        if has_unreported_loss
            || progress.reported_missed_count > skipped.len()
            || is_exact && progress.reported_missed_count != skipped.len()
        {
            let missed = progress.reported_missed_count;
            let skipped_count = skipped.len();
            return Some(format!(
                "missed between {expected_count} and {skipped_count} messages, but was told that it missed \
                 {missed}"
            ));
        }
        let unclean_restarts = self.unclean_restart_counts.get(&id).copied().unwrap_or_default();
        let is_retained = |publication: &PublicationRecord| {
            progress.last_gap_of_known_size_at.since(publication.published_at)
                < subscriber.retention - subscriber.retention / CLOCK_DRIFT_TOLERANCE_DIVISOR
        };
        let retained = skipped
            .iter()
            .rev()
            .take(progress.reported_missed_count)
            .find(|publication| is_retained(publication));
        if is_exact
            && unclean_restarts == 0
            && let Some(retained) = retained
            && let Some(index) = publications.iter().rposition(|other| other.seq == retained.seq)
            && !self.may_have_dropped_first(id, &publications[index..], subscriber.retention)
        {
            return Some(format!(
                "missed message {}, which was still within the retention period",
                retained.seq
            ));
        }
        None
    }
}

impl Checker {
    /// Records a publication. Must be called before any subscriber can receive the message.
    pub(crate) fn on_publish(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        topic: &Topic,
        seq: u64,
        value: Value,
        config: &Config,
    ) {
        let (Some(own_id), Some(own_heartbeat)) = (
            self.node_observations_mut(node_index).node_id,
            self.node_observations_mut(node_index).last_checked_heartbeat,
        ) else {
            return;
        };
        if config.topic_overflow == TopicOverflow::DropOldest {
            let space = StateSize {
                keys: config.topic_keys.min(config.max_keys / 2),
                bytes: config.topic_bytes.min(config.max_bytes / 2),
            };
            self.topic_oracle.dropping_publishers.insert(own_id, space);
        }
        let publication = PublicationRecord {
            seq,
            value,
            published_at: now,
            incarnation: self.topic_oracle.publisher_incarnation(own_id, own_heartbeat.generation),
        };
        self.topic_oracle.publications.entry((topic.clone(), own_id)).or_default().push(publication);
    }

    /// Records a new subscriber to `topic` at a node, along with the publishers that the node already knows.
    pub(crate) fn on_subscribe(&mut self, now: Moment, node_index: NodeIndex, node: &SimNode, topic: Topic) {
        let key = format!("tidings/topic/{topic}");
        let is_publisher =
            |core: &Gossiper, id| core.replica(id).is_some_and(|replica| replica.entry(&key).is_some());
        let known_publishers = node
            .core
            .iter()
            .flat_map(|core| core.node_ids().iter().copied().filter(move |id| is_publisher(core, *id)));
        let progress = ReadProgress { knew_publisher_at_subscription: true, ..ReadProgress::default() };
        let progress_by_publisher = known_publishers.map(|id| (id, progress)).collect();
        let retention = node.config.retention;
        self.topic_oracle.subscribers.push(SubscriberRecord {
            topic,
            node_index: Some(node_index),
            subscribed_at: now,
            retention,
            progress_by_publisher,
            is_position_outdated: false,
        });
    }

    /// Records that a subscriber has resumed its subscription at the node `node_index`. `None` means that the
    /// subscriber's node has crashed.
    pub(crate) fn on_resubscribe(&mut self, subscriber_index: usize, node_index: Option<NodeIndex>) {
        self.reset_write_order(subscriber_index);
        let subscriber = &mut self.topic_oracle.subscribers[subscriber_index];
        subscriber.node_index = node_index;
        // The new node may forget a publisher without having seen its departure.
        for progress in subscriber.progress_by_publisher.values_mut() {
            progress.has_read_departure = false;
        }
    }

    pub(super) fn subscriber_node(&self, subscriber_index: usize) -> Option<NodeIndex> {
        self.topic_oracle.subscribers[subscriber_index].node_index
    }

    /// Returns the number of the last message that a subscriber has had from `publisher`, or 0.
    pub(super) fn last_read_seq(&self, subscriber_index: usize, publisher: NodeId) -> u64 {
        let subscriber = &self.topic_oracle.subscribers[subscriber_index];
        let last_read = || {
            let index =
                subscriber.progress_by_publisher.get(&publisher)?.next_publication_index.checked_sub(1)?;
            self.topic_oracle.publications.get(&(subscriber.topic.clone(), publisher))?.get(index)
        };
        last_read().map_or(0, |publication| publication.seq)
    }

    /// Records that a subscriber has resumed from a position that its node's clock finds older than `forget_after`.
    pub(crate) fn on_outdated_position(&mut self, subscriber_index: usize) {
        self.topic_oracle.subscribers[subscriber_index].is_position_outdated = true;
    }

    /// Records that a subscriber has read all that `publisher` published before it departed.
    pub(crate) fn on_departure_read(&mut self, subscriber_index: usize, publisher: NodeId) {
        let subscriber = &mut self.topic_oracle.subscribers[subscriber_index];
        subscriber.progress_by_publisher.entry(publisher).or_default().has_read_departure = true;
    }

    /// Records that some node's wall clock was changed.
    pub(crate) fn on_wall_clock_changed(&mut self) {
        self.topic_oracle.was_wall_clock_changed = true;
    }

    /// Records that the running node `id` has changed its generation because of its peers' messages.
    /// Subscribers may then miss messages, just as after a crash.
    pub(super) fn on_generation_change(&mut self, id: NodeId) {
        self.increment_coverage_counter("generation changes");
        self.topic_oracle.record_unclean_restart(id);
    }

    /// Records the restart of publisher `id`. The restart is clean only if the previous incarnation left
    /// gracefully and its disk is intact. Otherwise, the publisher may not know all the messages that it
    /// published before.
    pub(super) fn on_publisher_restart(
        &mut self,
        node_index: NodeIndex,
        id: NodeId,
        has_intact_disk: bool,
        has_left: bool,
        is_disk_rolled_back: bool,
    ) {
        *self.topic_oracle.restart_counts.entry(id).or_default() += 1;
        if !(has_intact_disk && has_left) || self.topic_oracle.nodes_with_failed_saves.contains(&node_index) {
            self.topic_oracle.record_unclean_restart(id);
        }
        if is_disk_rolled_back {
            self.topic_oracle.rolled_back_publishers.insert(id);
        }
    }

    /// Checks a message or gap (a notice of missed messages) that a subscriber receives from `publisher`, and
    /// advances the subscriber's progress. `is_forgotten` means that the subscriber's node has no replica of the
    /// publisher.
    pub(crate) fn on_delivery(
        &mut self,
        now: Moment,
        subscriber_index: usize,
        publisher: NodeId,
        delivery: &Delivery,
        is_forgotten: bool,
    ) {
        let is_outdated =
            std::mem::take(&mut self.topic_oracle.subscribers[subscriber_index].is_position_outdated);
        if is_outdated && matches!(delivery, Delivery::Gap(gap) if gap.missed.is_none()) {
            return;
        }
        let subscriber = &self.topic_oracle.subscribers[subscriber_index];
        let node_index = subscriber.node_index;
        let mut progress = subscriber.progress_by_publisher.get(&publisher).copied().unwrap_or_default();
        let violation = match delivery {
            Delivery::Message(message) => {
                self.increment_coverage_counter("messages read");
                let subscriber = &self.topic_oracle.subscribers[subscriber_index];
                let publications = self.topic_oracle.publications.get(&(subscriber.topic.clone(), publisher));
                let matches_message = |publication: &PublicationRecord| {
                    (publication.seq, &publication.value) == (message.seq, &message.value)
                };
                // Sequence numbers may repeat if a disk is lost and the clock goes backwards.
                let position =
                    publications.and_then(|publications| publications.iter().rposition(matches_message));
                let violation = match position {
                    None => Some("received a message that was never published".to_owned()),
                    Some(position) if position < progress.next_publication_index => {
                        Some("received a message twice or out of order".to_owned())
                    }
                    Some(position) => {
                        let incarnation = publications
                            .map_or((Generation(0), 0), |publications| publications[position].incarnation);
                        self.topic_oracle.find_gap_report_violation(
                            subscriber,
                            (publisher, self.is_remote_publisher(node_index, publisher)),
                            position,
                            incarnation,
                        )
                    }
                };
                let next_index = position.map_or(progress.next_publication_index, |position| position + 1);
                progress = ReadProgress {
                    next_publication_index: next_index,
                    has_received_message: true,
                    reported_missed_count: 0,
                    is_publisher_forgotten: false,
                    ..progress
                };
                violation.map(|violation| format!("{violation} (message {})", message.seq))
            }
            Delivery::Gap(gap) => match gap.missed {
                Some(missed) => {
                    self.increment_coverage_counter("gaps of a known number");
                    progress.reported_missed_count += usize::try_from(missed).unwrap_or(usize::MAX / 2);
                    progress.last_gap_of_known_size_at = now;
                    None
                }
                None => {
                    self.increment_coverage_counter("gaps of an unknown number");
                    let is_replica_empty = self.has_empty_replica(node_index, publisher);
                    progress.last_gap_of_unknown_size_at = Some(now);
                    progress.unknown_size_gap_count += u32::from(!is_replica_empty);
                    progress.is_publisher_forgotten |= is_forgotten;
                    let is_unjustified = (is_forgotten || !is_replica_empty)
                        && !self.is_gap_of_unknown_size_justified(now, subscriber_index, publisher, progress);
                    is_unjustified.then(|| "was told that it missed messages, but none were lost".to_owned())
                }
            },
            _ => None,
        };
        self.topic_oracle.subscribers[subscriber_index].progress_by_publisher.insert(publisher, progress);
        if let Some(violation) = violation
            && self.has_no_name_conflict_or_disk_rollback(publisher)
        {
            let description = format!(
                "for publisher {}, subscriber {subscriber_index} {violation}",
                self.display_name(publisher)
            );
            self.record_violation(Promise::S12, now, node_index, format_args!("{description}"));
        }
    }

    /// Returns whether `publisher` runs on a node other than `node_index`. Also true if `node_index` is
    /// `None`.
    fn is_remote_publisher(&self, node_index: Option<NodeIndex>, publisher: NodeId) -> bool {
        node_index.is_none_or(|node_index| self.node_observations[node_index.0].node_id != Some(publisher))
    }

    /// Returns whether node `id` has only ever had one process at a time, and its disk was never rolled back.
    fn has_no_name_conflict_or_disk_rollback(&self, id: NodeId) -> bool {
        !self.topic_oracle.rolled_back_publishers.contains(&id)
            && self.owner_history(id).is_some_and(|history| history.max_concurrent_processes == 1)
    }

    /// Returns whether the node at `node_index` knows an incarnation of `publisher` but holds none of its
    /// state. If the replica stays empty for twelve gossip rounds, the node may tell its subscribers that
    /// they missed an unknown number of messages, as it does after a publisher's crash.
    fn has_empty_replica(&self, node_index: Option<NodeIndex>, publisher: NodeId) -> bool {
        let observed = node_index
            .and_then(|node_index| self.node_observations[node_index.0].observed_members.get(&publisher));
        observed.is_some_and(|observed| observed.replica_revision.1 == Version(0))
    }

    /// Returns whether it is legitimate to tell the subscriber that it missed an unknown number of
    /// `publisher`'s messages. That is the case only if the number cannot be known, for example because the
    /// publisher crashed, dropped the topic, or was forgotten before the subscriber had read up to its departure.
    fn is_gap_of_unknown_size_justified(
        &self,
        now: Moment,
        subscriber_index: usize,
        publisher: NodeId,
        progress: ReadProgress,
    ) -> bool {
        let subscriber = &self.topic_oracle.subscribers[subscriber_index];
        let unclean_restarts =
            self.topic_oracle.unclean_restart_counts.get(&publisher).copied().unwrap_or_default();
        let may_have_missed_expired = !progress.has_received_message
            && (now.since(subscriber.subscribed_at) > subscriber.retention
                || self.topic_oracle.may_have_dropped_any(publisher, subscriber.retention)
                || self.topic_oracle.was_wall_clock_changed);
        let key = format!("tidings/topic/{}", subscriber.topic);
        let was_topic_dropped =
            self.owner_history(publisher).is_some_and(|history| history.has_deleted(&key));
        let has_read_everything = progress.has_read_departure
            && unclean_restarts == 0
            && !self.topic_oracle.restart_counts.contains_key(&publisher);
        progress.unknown_size_gap_count.max(1) <= 2 * unclean_restarts
            || progress.is_publisher_forgotten && !has_read_everything
            || may_have_missed_expired
            || was_topic_dropped
    }

    /// Checks at the end of a scenario that each subscriber at a `running` node has either received every
    /// message or was told that it missed it (promise S12).
    ///
    /// Publishers that are down without a known departure are exempt. Their last messages may have reached no
    /// node, and that cannot be detected until they return.
    pub(super) fn check_subscribers_caught_up(&mut self, now: Moment, running: &[NodeIndex]) {
        let mut violation = None;
        for (subscriber_index, subscriber) in self.topic_oracle.subscribers.iter().enumerate() {
            let Some(node_index) = subscriber.node_index.filter(|node_index| running.contains(node_index))
            else {
                continue;
            };
            for ((_, id), publications) in
                self.topic_oracle.publications.iter().filter(|((topic, _), _)| *topic == subscriber.topic)
            {
                let history = self.owner_history(*id);
                let latest_incarnation = history.and_then(|history| history.incarnations.last_key_value());
                let generation = latest_incarnation.map_or(Generation(0), |(generation, _)| *generation);
                let is_running = history.is_some_and(|history| !history.running_processes.is_empty());
                // The departure is a node's last write. A node that never received it must treat the
                // publisher as crashed.
                let has_left =
                    self.node_observations[node_index.0].observed_members.get(id).is_some_and(|observed| {
                        (observed.state_from_events.generation, observed.state_from_events.member_state)
                            == (Some(generation), Some(MemberState::Departed))
                    });
                let must_be_complete = is_running || has_left;
                let publisher_and_remoteness = (*id, self.is_remote_publisher(Some(node_index), *id));
                let problem = self.topic_oracle.find_gap_report_violation(
                    subscriber,
                    publisher_and_remoteness,
                    publications.len(),
                    self.topic_oracle.publisher_incarnation(*id, generation),
                );
                if let Some(problem) = problem
                    && must_be_complete
                    && self.has_no_name_conflict_or_disk_rollback(*id)
                {
                    violation = Some((
                        node_index,
                        format!(
                            "for publisher {}, subscriber {subscriber_index} {problem}",
                            self.display_name(*id)
                        ),
                    ));
                }
            }
        }
        if let Some((node_index, description)) = violation {
            self.record_violation(
                Promise::S12,
                now,
                node_index,
                format_args!("{description} at the end of the run"),
            );
        }
    }
}
