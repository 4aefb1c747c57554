//! The local state of the topics program.
//!
//! It wraps this node's [`Publisher`], and tracks which nodes have published something that local readers
//! have not been notified of.

use std::collections::{BTreeMap, BTreeSet};

use super::publisher::Publisher;
use super::{CleanShutdownHistory, Delivery, PublicationEntry, PublishError, Topic, TopicReader};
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
    /// The nodes with a new incarnation that has not been polled yet. Readers of all topics must check them,
    /// because a restart may have lost publications.
    new_incarnations: BTreeSet<NodeId>,
    /// The nodes whose new incarnation has not been fully replicated yet, so the record of their clean
    /// shutdowns may still be missing. Maps each node to the version that readers are waiting for, and the
    /// round in which the wait began.
    partially_synced_nodes: BTreeMap<NodeId, (Version, u64)>,
}

/// The maximum number of rounds for which topic readers wait for a restarted publisher's state to be
/// replicated to this node. The wait is limited because that state may never arrive.
const MAX_SYNC_WAIT_ROUNDS: u64 = 12;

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
            new_incarnations: BTreeSet::new(),
            partially_synced_nodes: BTreeMap::new(),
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
        now: Time,
    ) -> (WriteBatch, u64) {
        self.publisher.publish(own_replica, topic, value, config.retention_with_margin(), now)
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
        if let Some(id) = self.new_incarnations.pop_first() {
            return Some((id, None));
        }
        self.updated_topics.pop_first().map(|(id, topic)| (id, Some(topic)))
    }

    /// Returns the deliveries from `publisher` that `reader` has not had yet. Returns none while the
    /// publisher's new incarnation is only partly replicated.
    pub(crate) fn read(
        &self,
        cluster: &Cluster,
        reader: &mut TopicReader,
        publisher: NodeId,
        now: Time,
    ) -> Vec<Delivery> {
        if self.partially_synced_nodes.contains_key(&publisher) {
            return Vec::new();
        }
        if let Some(endpoint) = cluster.endpoint(publisher) {
            let is_own = publisher == cluster.local_id();
            return reader.read(endpoint.name(), endpoint.replica(), now, is_own);
        }
        let Some(stored) = cluster.death_certificates().get(publisher) else { return Vec::new() };
        reader.on_publisher_forgotten(&stored.certificate.name).into_iter().collect()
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

    /// Records that node `id` has a new incarnation. Readers are notified once its state has arrived up to
    /// `target_version`.
    pub(crate) fn on_remote_incarnation(&mut self, cluster: &Cluster, id: NodeId, target_version: Version) {
        self.partially_synced_nodes.insert(id, (target_version.max(Version(1)), cluster.round()));
        self.on_replica_updated(cluster, id);
    }

    /// Stops waiting for restarted publishers whose state has not fully arrived within
    /// `MAX_SYNC_WAIT_ROUNDS`, and tells topic readers to read what has arrived.
    pub(crate) fn begin_round(&mut self, round: u64) {
        self.partially_synced_nodes.retain(|id, (_, start_round)| {
            let has_timed_out = *start_round + MAX_SYNC_WAIT_ROUNDS <= round;
            if has_timed_out {
                self.new_incarnations.insert(*id);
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
            self.new_incarnations.insert(id);
        }
    }

    /// Drops the state for the forgotten node `id`. Notifies the readers of its [unfinished
    /// topics](Self::possibly_incomplete_topics), on which it may have published messages that never arrived.
    pub(crate) fn forget_node(&mut self, id: NodeId, unfinished_topics: Vec<Topic>) {
        self.partially_synced_nodes.remove(&id);
        self.updated_topics.extend(unfinished_topics.into_iter().map(|topic| (id, topic)));
    }

    /// Returns the topics on which node `id` may have published more than this node knows of. There are none
    /// if it shut down cleanly.
    pub(crate) fn possibly_incomplete_topics(cluster: &Cluster, id: NodeId) -> Vec<Topic> {
        let Some(replica) = cluster.endpoint(id).map(|endpoint| endpoint.replica()) else {
            return Vec::new();
        };
        if CleanShutdownHistory::from_replica(replica).0.first() == Some(&replica.generation()) {
            return Vec::new();
        }
        replica
            .entries_with_prefix(Key::TOPIC_SEQUENCE_PREFIX)
            .filter_map(|(key, _)| Topic::from_key(key))
            .collect()
    }
}
