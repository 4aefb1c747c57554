//! The local state of the topics program.
//!
//! It wraps this node's [`Publisher`], and tracks which nodes have published something that local readers
//! have not been notified of.

use std::collections::{BTreeMap, BTreeSet};

use super::departures::{Departures, ForgottenPublisher, PublisherView};
use super::publisher::Publisher;
use super::{Delivery, PublicationEntry, PublishError, Topic, TopicReader};
use crate::state::cluster::Cluster;
use crate::state::owner::{SavedState, WriteBatch};
use crate::state::replica::Replica;
use crate::types::config::Config;
use crate::types::counter_plausibility;
use crate::types::key_value::{Entry, Key, Value, WriteError};
use crate::types::node_name::NodeId;
use crate::types::state_size::StateSize;
use crate::types::time::{Moment, Time};
use crate::types::version::{Generation, Version};

/// This node's state as a publisher of topic messages, and the pending notifications for its topic readers.
#[derive(Debug)]
pub(crate) struct TopicsState {
    publisher: Publisher,
    /// The publishers and topics with new publications that have not been polled yet.
    updated_topics: BTreeSet<(NodeId, Topic)>,
    /// The nodes that have restarted, departed or been forgotten, and have not been polled yet. Readers of all
    /// topics must check them.
    changed_members: BTreeSet<NodeId>,
    /// The nodes whose new incarnation has not been fully replicated yet, so the record of their clean
    /// shutdowns may still be missing. Maps each node to the version that readers are waiting for, and the
    /// round in which the wait began.
    partially_synced_nodes: BTreeMap<NodeId, (Version, u64)>,
    departures: Departures,
}

/// The maximum number of rounds for which topic readers wait for a restarted publisher's state to be
/// replicated to this node. The wait is limited because that state may never arrive.
const MAX_SYNC_WAIT_ROUNDS: u64 = 12;
/// How many rounds pass between two searches for expired records of forgotten nodes.
const EXPIRY_ROUNDS: u64 = 16;

impl TopicsState {
    /// Restores the state of a starting node, and returns it with the entries that the node starts with. See
    /// [`Publisher::from_saved`].
    pub(crate) fn from_saved(
        saved: &SavedState,
        entries: Vec<(Key, Entry)>,
        generation: Generation,
    ) -> (Self, Vec<(Key, Entry)>) {
        let (publisher, entries) = Publisher::from_saved(saved, entries, generation);
        let state = Self {
            publisher,
            updated_topics: BTreeSet::new(),
            changed_members: BTreeSet::new(),
            partially_synced_nodes: BTreeMap::new(),
            departures: Departures::default(),
        };
        (state, entries)
    }

    /// Returns how many keys and bytes of this node's state are used by topics.
    pub(crate) fn state_usage(&self, config: &Config, now: Moment) -> StateSize {
        self.publisher.state_usage(config.retention_with_margin(), now)
    }

    /// Starts a new range of sequence numbers for every topic, because this node has begun a new incarnation
    /// while running.
    pub(crate) fn begin_incarnation(&mut self, generation: Generation) {
        self.publisher.begin_after_unknown_incarnation(generation);
    }

    /// Checks that `value` can be published on `topic`, and frees space for it.
    ///
    /// # Errors Fails if the value is too long, if this node cannot assign a version to the write now, or if
    /// the space for topics is full of publications younger than the retention time.
    pub(crate) fn ensure_capacity(
        &mut self,
        config: &Config,
        own_replica: &Replica,
        topic: &Topic,
        value: &Value,
        now: Time,
    ) -> Result<(), PublishError> {
        let len = value.as_bytes().len();
        let max_len = config.max_value.min(Value::MAX_LEN - PublicationEntry::MAX_OVERHEAD_BYTES);
        if len > max_len {
            return Err(PublishError::TooLong { len, most: max_len });
        }
        let next_version = Version(own_replica.max_version().0.saturating_add(1));
        if next_version > counter_plausibility::max_plausible_version(now.wall) {
            return Err(WriteError::TooManyWrites.into());
        }
        self.publisher.ensure_capacity(config, topic, len, now.moment)
    }

    /// Returns the write that publishes `value`, and its sequence number. Call
    /// [`ensure_capacity`](Self::ensure_capacity) first.
    pub(crate) fn publish(
        &mut self,
        config: &Config,
        own_replica: &Replica,
        topic: &Topic,
        value: Value,
        watermark: u64,
        now: Time,
    ) -> (WriteBatch, u64) {
        self.publisher.publish(own_replica, topic, value, watermark, config.retention_with_margin(), now)
    }

    /// See [`Publisher::last_dropped_seq`].
    pub(crate) fn last_dropped_seq(&self, topic: &Topic) -> Option<u64> {
        self.publisher.last_dropped_seq(topic)
    }

    /// Returns the write that records a clean shutdown. It tells readers that this incarnation published
    /// nothing beyond what `own_replica` shows.
    pub(crate) fn clean_shutdown_write(&self, own_replica: &Replica, now: Moment) -> WriteBatch {
        self.publisher.clean_shutdown_write(own_replica, now)
    }

    /// Returns the next publisher with something new to read, and the topic. A topic of `None` stands for all
    /// topics.
    pub(crate) fn poll_update(&mut self) -> Option<(NodeId, Option<Topic>)> {
        if let Some(id) = self.changed_members.pop_first() {
            return Some((id, None));
        }
        self.updated_topics.pop_first().map(|(id, topic)| (id, Some(topic)))
    }

    /// Returns the deliveries from `publisher` that `reader` has not had yet. Returns none while the
    /// publisher's new incarnation is only partly replicated.
    pub(crate) fn read(
        &self,
        view: &PublisherView<'_>,
        reader: &mut TopicReader,
        publisher: NodeId,
    ) -> Vec<Delivery> {
        if self.partially_synced_nodes.contains_key(&publisher) {
            return Vec::new();
        }
        reader.read(publisher, view)
    }

    pub(crate) fn view<'a>(
        &'a self,
        config: &'a Config,
        cluster: &'a Cluster,
        now: Time,
    ) -> PublisherView<'a> {
        PublisherView { config, cluster, departures: &self.departures, now }
    }

    /// Records that node `id` has published on `topic`.
    pub(crate) fn record_publication(&mut self, id: NodeId, topic: Topic) {
        self.updated_topics.insert((id, topic));
    }

    /// Records that the encoded `publication` of node `id` has arrived.
    ///
    /// Readers cannot wait for the topic's sequence range instead. That key always has the publisher's newest
    /// version, so it does not arrive for as long as this node lags behind a busy publisher.
    pub(crate) fn on_publication_stored(&mut self, id: NodeId, publication: &Value) {
        let Some(name) = PublicationEntry::peek_topic_name(publication) else { return };
        // Publications arrive in long runs on one topic, so this check saves most allocations.
        let is_recorded = self
            .updated_topics
            .last()
            .is_some_and(|(last_id, topic)| *last_id == id && topic.as_str() == name);
        if !is_recorded && let Ok(topic) = Topic::new(name) {
            self.record_publication(id, topic);
        }
    }

    /// Records the `remains` of the incarnation of node `id` that a restart has replaced.
    pub(crate) fn on_incarnation_replaced(&mut self, id: NodeId, remains: &ForgottenPublisher) {
        self.departures.record_incarnation(id, remains);
    }

    /// Records that the forgotten node `id` is a member again.
    pub(crate) fn on_return_after_removal(&mut self, id: NodeId) {
        self.departures.on_return_after_removal(id);
    }

    /// Records that node `id` has a new incarnation. Readers are notified once its state has arrived up to
    /// `target_version`.
    pub(crate) fn on_remote_incarnation(&mut self, cluster: &Cluster, id: NodeId, target_version: Version) {
        self.departures.on_incarnation(id);
        self.partially_synced_nodes.insert(id, (target_version.max(Version(1)), cluster.round()));
        self.on_replica_updated(cluster, id);
    }

    /// Stops waiting for restarted publishers whose state has not fully arrived within
    /// `MAX_SYNC_WAIT_ROUNDS`, and tells topic readers to read what has arrived.
    pub(crate) fn begin_round(&mut self, cluster: &Cluster) {
        let round = cluster.round();
        if round.is_multiple_of(EXPIRY_ROUNDS) {
            self.departures.expire(cluster);
        }
        self.partially_synced_nodes.retain(|id, (_, start_round)| {
            let has_timed_out = *start_round + MAX_SYNC_WAIT_ROUNDS <= round;
            if has_timed_out {
                self.changed_members.insert(*id);
            }
            !has_timed_out
        });
    }

    /// Notifies topic readers of the new incarnation of node `id`, once its replica has reached the version
    /// that was passed to [`on_remote_incarnation`](Self::on_remote_incarnation).
    pub(crate) fn on_replica_updated(&mut self, cluster: &Cluster, id: NodeId) {
        if self
            .partially_synced_nodes
            .get(&id)
            .is_some_and(|(target_version, _)| cluster.digest_entry(id).max >= *target_version)
        {
            self.partially_synced_nodes.remove(&id);
            self.changed_members.insert(id);
        }
    }

    /// Notifies topic readers that the departure of node `id` has arrived, so that they can finish its cursor.
    pub(crate) fn on_departure(&mut self, config: &Config, cluster: &Cluster, id: NodeId, now: Time) {
        self.departures.on_departure(id, now.moment);
        if let Some(remains) = self.view(config, cluster, now).remains_of(id) {
            self.departures.record_incarnation(id, &remains);
        }
        self.changed_members.insert(id);
    }

    /// Replaces the state for the forgotten node `id` with its `remains`, and notifies topic readers.
    pub(crate) fn forget_node(&mut self, id: NodeId, remains: Option<ForgottenPublisher>) {
        self.partially_synced_nodes.remove(&id);
        self.changed_members.insert(id);
        if let Some(remains) = remains {
            self.departures.on_forgotten(id, remains);
        }
    }
}
