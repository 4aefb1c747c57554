//! What a node does with topics. It publishes, and notes where other nodes published something that its readers have not
//! seen.

use std::collections::{BTreeMap, BTreeSet};

use super::publisher::Publisher;
use super::{CleanShutdowns, Delivery, PublicationEntry, PublishError, Topic, TopicReader};
use crate::state::cluster::Cluster;
use crate::state::owner::{SavedState, WriteBatch};
use crate::state::replica::Replica;
use crate::types::config::Config;
use crate::types::entry::{Entry, Key, Value, WriteError};
use crate::types::name::NodeId;
use crate::types::plausibility;
use crate::types::state_size::StateSize;
use crate::types::time::{Moment, Time};
use crate::types::version::{Generation, Version};

/// The topics of a node.
#[derive(Debug)]
pub(crate) struct TopicsState {
    publisher: Publisher,
    /// Where something new was published.
    updated_topics: BTreeSet<(NodeId, Topic)>,
    /// Nodes in a new incarnation, at which readers of all topics have to look. They may have lost what they published.
    new_incarnations: BTreeSet<NodeId>,
    /// Nodes of whose new incarnation not all has come that was there when it was first heard of. The part that says how the
    /// incarnations before it ended may be missing. Each has the version up to which that is, and the round since which
    /// readers wait for it.
    partially_synced: BTreeMap<NodeId, (Version, u64)>,
}

/// For how many rounds readers wait at most. After that, there may be no such state.
const MAX_SYNC_WAIT_ROUNDS: u64 = 12;

impl TopicsState {
    /// The topics of a node that starts, and the entries with which its state begins: see [`Publisher::from_saved`].
    pub(crate) fn from_saved(
        saved: &SavedState,
        entries: Vec<(Key, Entry)>,
        generation: Generation,
    ) -> (Self, Vec<(Key, Entry)>) {
        let (publisher, entries) = Publisher::from_saved(saved, entries, generation);
        let published = BTreeSet::new();
        let begun = BTreeSet::new();
        let partial = BTreeMap::new();
        (
            Self { publisher, updated_topics: published, new_incarnations: begun, partially_synced: partial },
            entries,
        )
    }

    /// How many keys and bytes of this node's state they take.
    pub(crate) fn state_usage(&self, config: &Config, now: Moment) -> StateSize {
        self.publisher.state_usage(config.retention_with_margin(), now)
    }

    /// This node begins another incarnation.
    pub(crate) fn begin_incarnation(&mut self, generation: Generation) {
        self.publisher.begin_after_unknown_incarnation(generation);
    }

    /// Makes room for a publication of `value` by the node whose state is `own`.
    ///
    /// # Errors
    /// It is too long, or there is room only in the place of something younger than the retention.
    pub(crate) fn ensure_capacity(
        &mut self,
        config: &Config,
        own: &Replica,
        topic: &Topic,
        value: &Value,
        now: Time,
    ) -> Result<(), PublishError> {
        let len = value.as_bytes().len();
        let most = config.max_value.min(Value::MAX_LEN - PublicationEntry::MAX_OVERHEAD_BYTES);
        if len > most {
            return Err(PublishError::TooLong { len, most });
        }
        let next = Version(own.max_version().0.saturating_add(1));
        if next > plausibility::max_plausible_version(now.wall) {
            return Err(WriteError::TooManyWrites.into());
        }
        self.publisher.ensure_capacity(config, topic, len, now.moment)
    }

    /// What to write to publish `value`, for which there is [room](Self::ensure_capacity), and its number.
    pub(crate) fn publish(
        &mut self,
        config: &Config,
        own: &Replica,
        topic: &Topic,
        value: Value,
        now: Time,
    ) -> (WriteBatch, u64) {
        self.publisher.publish(own, topic, value, config.retention_with_margin(), now)
    }

    /// What to write to say that all that was published is in the state `own`.
    pub(crate) fn clean_shutdown_write(&self, own: &Replica, now: Moment) -> WriteBatch {
        self.publisher.clean_shutdown_write(own, now)
    }

    /// The next node with something new to read, and the topic; `None` for all topics.
    pub(crate) fn poll_update(&mut self) -> Option<(NodeId, Option<Topic>)> {
        let begun = self.new_incarnations.pop_first().map(|id| (id, None));
        begun.or_else(|| self.updated_topics.pop_first().map(|(id, topic)| (id, Some(topic))))
    }

    /// Reads on in what `publisher` published.
    pub(crate) fn read(
        &self,
        cluster: &Cluster,
        reader: &mut TopicReader,
        publisher: NodeId,
        now: Time,
    ) -> Vec<Delivery> {
        if self.partially_synced.contains_key(&publisher) {
            return Vec::new();
        }
        if let Some(known) = cluster.endpoint(publisher) {
            let is_own = publisher == cluster.local_id();
            return reader.read(known.name(), known.replica(), now, is_own);
        }
        let forgotten = cluster.certificates().get(publisher);
        forgotten.and_then(|held| reader.on_publisher_forgotten(&held.certificate.name)).into_iter().collect()
    }

    /// `id` published on `topic`.
    pub(crate) fn record_publication(&mut self, id: NodeId, topic: Topic) {
        self.updated_topics.insert((id, topic));
    }

    /// `id` is in an incarnation that is new here, and had state up to version `max` then. Readers look at that once it is
    /// here.
    pub(crate) fn on_remote_incarnation(&mut self, cluster: &Cluster, id: NodeId, max: Version) {
        self.partially_synced.insert(id, (max.max(Version(1)), cluster.round()));
        self.on_replica_updated(cluster, id);
    }

    /// Lets readers look at nodes of which they have waited for state for long enough.
    pub(crate) fn begin_round(&mut self, round: u64) {
        let begun = &mut self.new_incarnations;
        self.partially_synced.retain(|id, (_, since)| {
            let is_over = *since + MAX_SYNC_WAIT_ROUNDS <= round;
            begun.extend(is_over.then_some(*id));
            !is_over
        });
    }

    /// State of `id` came in.
    pub(crate) fn on_replica_updated(&mut self, cluster: &Cluster, id: NodeId) {
        if self.partially_synced.get(&id).is_some_and(|(max, _)| cluster.digest_entry(id).max >= *max) {
            self.partially_synced.remove(&id);
            self.new_incarnations.insert(id);
        }
    }

    /// `id` is forgotten. Readers look at the topics that were [open](Self::unfinished_topics) there.
    pub(crate) fn forget_node(&mut self, id: NodeId, open: Vec<Topic>) {
        self.partially_synced.remove(&id);
        self.updated_topics.extend(open.into_iter().map(|topic| (id, topic)));
    }

    /// The topics on which `id` may have published more than is known here. There are none if it left.
    pub(crate) fn unfinished_topics(cluster: &Cluster, id: NodeId) -> Vec<Topic> {
        let Some(replica) = cluster.endpoint(id).map(|known| known.replica()) else { return Vec::new() };
        if CleanShutdowns::from_replica(replica).0.first() == Some(&replica.generation()) {
            return Vec::new();
        }
        replica.entries_with_prefix(Key::TOPIC_PREFIX).filter_map(|(key, _)| Topic::from_key(key)).collect()
    }
}
