//! What a node does with topics. It publishes, and notes where other nodes published something that its readers have not
//! seen.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::publisher::Publisher;
use super::{Delivery, Lives, PublicationEntry, PublishError, Published, Topic, TopicReader};
use crate::bounds;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::entry::{Entry, Key, Value, WriteError};
use crate::gossiper::{Gossiper, Parts};
use crate::name::NodeId;
use crate::owner::{Saved, Write};
use crate::replica::{Limits, Replica};
use crate::time::{Moment, Time};
use crate::version::{Generation, Version};
use crate::wire::WireError;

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

impl Gossiper {
    /// Publishes `value` on `topic`, and returns its number. It is kept for the [retention](crate::Config::retention). It
    /// shows at once, and is saved with the next write.
    ///
    /// # Errors
    /// It is too long, the node may not write now, or there is room only in the place of something younger than the
    /// retention. Nothing was published.
    pub fn publish(&mut self, now: Time, topic: &Topic, value: Value) -> Result<u64, PublishError> {
        self.call::<Topics, _>(now, |kernel| {
            kernel.may_write()?;
            let Parts { config, own, data: topics, .. } = kernel.parts();
            topics.make_room(config, own, (topic, &value), now)?;
            kernel.admit(value.as_bytes().len())?;
            let Parts { config, own, data: topics, .. } = kernel.parts();
            let (write, seq) = topics.publish(config, own, (topic, value), now);
            kernel.show(write);
            Ok(seq)
        })
    }

    /// What the known nodes have published, by topic and then by node.
    #[must_use]
    pub fn published(&self) -> Vec<Published> {
        let cluster = self.cluster();
        let known = cluster.endpoints().ids().iter().filter_map(|id| cluster.endpoint(*id));
        let mut all: Vec<_> = known.flat_map(|known| Published::by(known.name(), known.replica())).collect();
        all.sort_unstable_by(|a, b| (&a.topic, &a.node).cmp(&(&b.topic, &b.node)));
        all
    }

    /// The next node with something new to read, and the topic. `None` stands for all topics: the node is in a new
    /// incarnation, and may have lost what it published before. A node that was forgotten is among them, too.
    pub fn poll_published(&mut self) -> Option<(NodeId, Option<Topic>)> {
        self.parts::<Topics>().data.next()
    }

    /// A reader of `topic` that gets what is published from now on, and what was published in the last `since`.
    #[must_use]
    pub fn reader(&self, now: Time, topic: Topic, since: Duration) -> TopicReader {
        let cluster = self.cluster();
        let mut reader = TopicReader::new(topic, since, self.config().retention, now);
        for &id in cluster.endpoints().ids() {
            cluster.endpoint(id).into_iter().for_each(|known| reader.begin(id, known.replica()));
        }
        reader
    }

    /// A reader of `topic` that goes on at a [`position`](TopicReader::position), which may be of a reader at another
    /// node.
    ///
    /// # Errors
    /// The bytes are no position.
    pub fn resumed_reader(&self, now: Time, topic: Topic, position: &[u8]) -> Result<TopicReader, WireError> {
        TopicReader::resume(topic, position, self.config().retention, now)
    }

    /// Reads on in what `publisher` published.
    pub fn read(&self, now: Time, reader: &mut TopicReader, publisher: NodeId) -> Vec<Delivery> {
        self.topics().read(self.cluster(), reader, publisher, now)
    }
}

impl Topics {
    /// The topics of a node that starts, and the entries with which its state begins: see [`Publisher::restored`].
    pub(crate) fn restored(
        saved: &Saved,
        entries: Vec<(Key, Entry)>,
        generation: Generation,
    ) -> (Self, Vec<(Key, Entry)>) {
        let (publisher, entries) = Publisher::restored(saved, entries, generation);
        let (published, begun, partial) = (BTreeSet::new(), BTreeSet::new(), BTreeMap::new());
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
        (topic, value): (&Topic, &Value),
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
        (topic, value): (&Topic, Value),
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
