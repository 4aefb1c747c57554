//! How the state machine and its users act on topics.

use std::time::Duration;

use crate::gossiper::Gossiper;
use crate::gossiper::kernel::ProgramContext;
use crate::programs::topic::state::TopicsState;
use crate::programs::topic::{Delivery, PublishError, PublisherSummary, Topic, TopicReader};
use crate::types::entry::Value;
use crate::types::name::NodeId;
use crate::types::time::Time;
use crate::wire::WireError;

impl Gossiper {
    /// Publishes `value` on `topic`, and returns its number. It is kept for the [retention](crate::Config::retention). It
    /// shows at once, and is saved with the next write.
    ///
    /// # Errors
    /// It is too long, the node may not write now, or there is room only in the place of something younger than the
    /// retention. Nothing was published.
    pub fn publish(&mut self, now: Time, topic: &Topic, value: Value) -> Result<u64, PublishError> {
        self.run_program::<TopicsState, _>(now, |kernel| {
            kernel.check_writable()?;
            let ProgramContext { config, own_replica: own, state: topics, .. } = kernel.context();
            topics.ensure_capacity(config, own, topic, &value, now)?;
            kernel.check_publish_rate(value.as_bytes().len())?;
            let ProgramContext { config, own_replica: own, state: topics, .. } = kernel.context();
            let (write, seq) = topics.publish(config, own, topic, value, now);
            kernel.write_immediately(write);
            Ok(seq)
        })
    }

    /// What the known nodes have published, by topic and then by node.
    #[must_use]
    pub fn publisher_summaries(&self) -> Vec<PublisherSummary> {
        let cluster = self.cluster();
        let known = cluster.endpoints().ids().iter().filter_map(|id| cluster.endpoint(*id));
        let mut all: Vec<_> =
            known.flat_map(|known| PublisherSummary::from_replica(known.name(), known.replica())).collect();
        all.sort_unstable_by(|a, b| (&a.topic, &a.node).cmp(&(&b.topic, &b.node)));
        all
    }

    /// The next node with something new to read, and the topic. `None` stands for all topics: the node is in a new
    /// incarnation, and may have lost what it published before. A node that was forgotten is among them, too.
    pub fn poll_topic_update(&mut self) -> Option<(NodeId, Option<Topic>)> {
        self.program_context::<TopicsState>().state.poll_update()
    }

    /// A reader of `topic` that gets what is published from now on, and what was published in the last `since`.
    #[must_use]
    pub fn topic_reader(&self, now: Time, topic: Topic, since: Duration) -> TopicReader {
        let cluster = self.cluster();
        let mut reader = TopicReader::new(topic, since, self.config().retention, now);
        for &id in cluster.endpoints().ids() {
            cluster
                .endpoint(id)
                .into_iter()
                .for_each(|known| reader.add_initial_publisher(id, known.replica()));
        }
        reader
    }

    /// A reader of `topic` that goes on at a [`position`](TopicReader::position), which may be of a reader at another
    /// node.
    ///
    /// # Errors
    /// The bytes are no position.
    pub fn resume_topic_reader(
        &self,
        now: Time,
        topic: Topic,
        position: &[u8],
    ) -> Result<TopicReader, WireError> {
        TopicReader::resume(topic, position, self.config().retention, now)
    }

    /// Reads on in what `publisher` published.
    pub fn read_topic(&self, now: Time, reader: &mut TopicReader, publisher: NodeId) -> Vec<Delivery> {
        self.topics().read(self.cluster(), reader, publisher, now)
    }
}
