//! What a node does with topics. It publishes, and notes where other nodes published something that its readers have not
//! seen.

use std::collections::{BTreeMap, BTreeSet};

use super::publisher::Publisher;
use super::{Delivery, Lives, PublicationEntry, PublishError, Topic, TopicReader};
use crate::state::cluster::Cluster;
use crate::state::owner::{Saved, Write};
use crate::state::replica::Replica;
use crate::types::bounds;
use crate::types::config::Config;
use crate::types::entry::{Entry, Key, Value, WriteError};
use crate::types::limits::Limits;
use crate::types::name::NodeId;
use crate::types::time::{Moment, Time};
use crate::types::version::{Generation, Version};

/// The topics of a node.
#[derive(Debug)]
pub(crate) struct Topics {
    publisher: Publisher,
    /// Where something new was published.
    published: BTreeSet<(NodeId, Topic)>,
    /// Nodes in a new incarnation, at which readers of all topics have to look. They may have lost what they published.
    begun: BTreeSet<NodeId>,
    /// Nodes of whose new incarnation not all has come that was there when it was first heard of. The part that says how the
    /// incarnations before it ended may be missing. Each has the version up to which that is, and the round since which
    /// readers wait for it.
    partial: BTreeMap<NodeId, (Version, u64)>,
}

/// For how many rounds readers wait at most. After that, there may be no such state.
const PATIENCE: u64 = 12;

impl Topics {
    /// The topics of a node that starts, and the entries with which its state begins: see [`Publisher::restored`].
    pub(crate) fn restored(
        saved: &Saved,
        entries: Vec<(Key, Entry)>,
        generation: Generation,
    ) -> (Self, Vec<(Key, Entry)>) {
        let (publisher, entries) = Publisher::restored(saved, entries, generation);
        let published = BTreeSet::new();
        let begun = BTreeSet::new();
        let partial = BTreeMap::new();
        (Self { publisher, published, begun, partial }, entries)
    }

    /// How many keys and bytes of this node's state they take.
    pub(crate) fn size(&self, config: &Config, now: Moment) -> Limits {
        self.publisher.size(config.keeps_for(), now)
    }

    /// This node begins another incarnation.
    pub(crate) fn begin_own_life(&mut self, generation: Generation) {
        self.publisher.begin_after_unknown(generation);
    }

    /// Makes room for a publication of `value` by the node whose state is `own`.
    ///
    /// # Errors
    /// It is too long, or there is room only in the place of something younger than the retention.
    pub(crate) fn make_room(
        &mut self,
        config: &Config,
        own: &Replica,
        topic: &Topic,
        value: &Value,
        now: Time,
    ) -> Result<(), PublishError> {
        let len = value.as_bytes().len();
        let most = config.max_value.min(Value::MAX_LEN - PublicationEntry::MORE);
        if len > most {
            return Err(PublishError::TooLong { len, most });
        }
        let next = Version(own.max_version().0.saturating_add(1));
        if next > bounds::highest_version(now.wall) {
            return Err(WriteError::TooManyWrites.into());
        }
        self.publisher.make_room(config, topic, len, now.moment)
    }

    /// What to write to publish `value`, for which there is [room](Self::make_room), and its number.
    pub(crate) fn publish(
        &mut self,
        config: &Config,
        own: &Replica,
        topic: &Topic,
        value: Value,
        now: Time,
    ) -> (Write, u64) {
        self.publisher.publish(own, topic, value, config.keeps_for(), now)
    }

    /// What to write to say that all that was published is in the state `own`.
    pub(crate) fn end(&self, own: &Replica, now: Moment) -> Write {
        self.publisher.end(own, now)
    }

    /// The next node with something new to read, and the topic; `None` for all topics.
    pub(crate) fn next(&mut self) -> Option<(NodeId, Option<Topic>)> {
        let begun = self.begun.pop_first().map(|id| (id, None));
        begun.or_else(|| self.published.pop_first().map(|(id, topic)| (id, Some(topic))))
    }

    /// Reads on in what `publisher` published.
    pub(crate) fn read(
        &self,
        cluster: &Cluster,
        reader: &mut TopicReader,
        publisher: NodeId,
        now: Time,
    ) -> Vec<Delivery> {
        if self.partial.contains_key(&publisher) {
            return Vec::new();
        }
        if let Some(known) = cluster.endpoint(publisher) {
            let is_own = publisher == cluster.me();
            return reader.read(known.name(), known.replica(), now, is_own);
        }
        let forgotten = cluster.certificates().get(publisher);
        forgotten.and_then(|held| reader.lose(&held.certificate.name)).into_iter().collect()
    }

    /// `id` published on `topic`.
    pub(crate) fn note(&mut self, id: NodeId, topic: Topic) {
        self.published.insert((id, topic));
    }

    /// `id` is in an incarnation that is new here, and had state up to version `max` then. Readers look at that once it is
    /// here.
    pub(crate) fn see_life_begin(&mut self, cluster: &Cluster, id: NodeId, max: Version) {
        self.partial.insert(id, (max.max(Version(1)), cluster.round()));
        self.see_state(cluster, id);
    }

    /// Lets readers look at nodes of which they have waited for state for long enough.
    pub(crate) fn begin_round(&mut self, round: u64) {
        let begun = &mut self.begun;
        self.partial.retain(|id, (_, since)| {
            let is_over = *since + PATIENCE <= round;
            begun.extend(is_over.then_some(*id));
            !is_over
        });
    }

    /// State of `id` came in.
    pub(crate) fn see_state(&mut self, cluster: &Cluster, id: NodeId) {
        if self.partial.get(&id).is_some_and(|(max, _)| cluster.line(id).max >= *max) {
            self.partial.remove(&id);
            self.begun.insert(id);
        }
    }

    /// `id` is forgotten. Readers look at the topics that were [open](Self::open_at) there.
    pub(crate) fn forget(&mut self, id: NodeId, open: Vec<Topic>) {
        self.partial.remove(&id);
        self.published.extend(open.into_iter().map(|topic| (id, topic)));
    }

    /// The topics on which `id` may have published more than is known here. There are none if it left.
    pub(crate) fn open_at(cluster: &Cluster, id: NodeId) -> Vec<Topic> {
        let Some(replica) = cluster.endpoint(id).map(|known| known.replica()) else { return Vec::new() };
        if Lives::of(replica).0.first() == Some(&replica.generation()) {
            return Vec::new();
        }
        replica.entries_under(Key::TOPIC).filter_map(|(key, _)| Topic::of_key(key)).collect()
    }
}
