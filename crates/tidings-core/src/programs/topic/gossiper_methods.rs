//! The public methods that publish on topics and read them.
//!
//! The caller owns each [`TopicReader`], so the state machine keeps no state per subscriber.

use std::time::Duration;

use crate::gossiper::Gossiper;
use crate::gossiper::program_kernel::ProgramContext;
use crate::programs::shared::Participant;
use crate::programs::topic::departures::PublisherView;
use crate::programs::topic::state::TopicsState;
use crate::programs::topic::{Delivery, PublishError, PublisherSummary, Topic, TopicReader};
use crate::types::key_value::Value;
use crate::types::node_name::NodeId;
use crate::types::time::Time;
use crate::wire::WireError;

/// # Topics
///
/// A topic broadcasts messages to all nodes. A reader gets each publisher's messages in order and at most
/// once, and a [`Gap`](crate::Gap) in place of any that it missed.
///
/// To subscribe, create a [`topic_reader`](Self::topic_reader). Then call [`read_topic`](Self::read_topic)
/// for each publisher that [`poll_topic_update`](Self::poll_topic_update) returns, and afterwards
/// [`tidy_topic_reader`](Self::tidy_topic_reader).
impl Gossiper {
    /// Publishes `value` on `topic`, and returns its sequence number. The message is visible immediately, is
    /// saved with the next write, and is kept for the [retention](crate::Config::retention) time, unless
    /// it is [dropped early](crate::Config::topic_overflow).
    ///
    /// # Errors
    /// Returns a [`PublishError`], and publishes nothing, if the value is too long, if the node's space for
    /// publications is full, or if the node may not write now.
    pub fn publish(&mut self, now: Time, topic: &Topic, value: Value) -> Result<u64, PublishError> {
        let watermark = self.shared_state().map_or(0, Participant::own_watermark);
        self.run_program::<TopicsState, _>(now, |kernel| {
            kernel.check_writable()?;
            let ProgramContext { config, own_replica, state: topics, .. } = kernel.context();
            topics.ensure_capacity(config, own_replica, topic, &value, now)?;
            kernel.check_publish_rate(value.as_bytes().len())?;
            let ProgramContext { config, own_replica, state: topics, .. } = kernel.context();
            let (write, seq) = topics.publish(config, own_replica, topic, value, watermark, now);
            kernel.write_immediately(write);
            Ok(seq)
        })
    }

    /// Returns the sequence number of this node's latest message on `topic` that was
    /// [dropped early](crate::TopicOverflow::DropOldest). All earlier ones are gone too.
    #[must_use]
    pub fn last_dropped_seq(&self, topic: &Topic) -> Option<u64> {
        self.topics().last_dropped_seq(topic)
    }

    /// Returns a summary of each known node's publications on each topic, sorted by topic and then by node.
    #[must_use]
    pub fn publisher_summaries(&self) -> Vec<PublisherSummary> {
        let cluster = self.cluster();
        let endpoints = cluster.endpoints().ids().iter().filter_map(|id| cluster.endpoint(*id));
        let mut summaries: Vec<_> = endpoints
            .flat_map(|endpoint| PublisherSummary::from_replica(endpoint.name(), endpoint.replica()))
            .collect();
        summaries.sort_unstable_by(|left, right| (&left.topic, &left.node).cmp(&(&right.topic, &right.node)));
        summaries
    }

    /// Returns the next publisher that has something new to [read](Self::read_topic), together with the
    /// topic.
    ///
    /// A topic of `None` means that readers of all topics should read this publisher, because it has
    /// restarted, departed or been forgotten.
    pub fn poll_topic_update(&mut self) -> Option<(NodeId, Option<Topic>)> {
        self.program_context::<TopicsState>().state.poll_update()
    }

    /// Creates a reader of `topic` that gets all future messages, and the retained messages from the last
    /// `replay` before `now`.
    #[must_use]
    pub fn topic_reader(&self, now: Time, topic: Topic, replay: Duration) -> TopicReader {
        TopicReader::new(topic, replay, &self.publisher_view(now))
    }

    /// Creates a reader of `topic` that continues from an earlier reader's
    /// [`position`](TopicReader::position). That reader may have been on another node.
    ///
    /// # Errors
    /// Returns a [`WireError`] if `position` is malformed.
    pub fn resume_topic_reader(
        &self,
        now: Time,
        topic: Topic,
        position: &[u8],
    ) -> Result<TopicReader, WireError> {
        TopicReader::resume(topic, position, &self.publisher_view(now))
    }

    /// Returns the messages and gaps from `publisher` that `reader` has not had yet, and advances the reader.
    /// A message waits up to ten seconds for its publisher's earlier writes of shared keys.
    pub fn read_topic(&self, now: Time, reader: &mut TopicReader, publisher: NodeId) -> Vec<Delivery> {
        let view = self.publisher_view(now);
        let read = |reader: &mut TopicReader| self.topics().read(&view, reader, publisher);
        reader.read_after_writes(publisher, self.written_through(publisher), &view, read)
    }

    /// Shortens the position of `reader` by the publishers that are gone, and returns further publishers to
    /// [read](Self::read_topic), such as those that were forgotten while the reader was away.
    ///
    /// Call this whenever the reader has no unread publisher, and then at least once per gossip interval and after
    /// each [change of the shared keys](Self::poll_shared_change).
    pub fn tidy_topic_reader(&self, now: Time, reader: &mut TopicReader) -> Vec<NodeId> {
        let mut unread = reader.tidy(&self.publisher_view(now), self.has_joined());
        unread.extend(reader.ended_waits(|publisher| self.written_through(publisher), now.moment));
        unread
    }

    /// Returns the highest watermark with which a message of `publisher` need not wait, or `None` if all have to.
    fn written_through(&self, publisher: NodeId) -> Option<u64> {
        let cluster = self.cluster();
        let is_peer = publisher != cluster.local_id() && cluster.endpoint(publisher).is_some();
        self.shared_state()
            .filter(|_| is_peer)
            .map_or(Some(u64::MAX), |shared| shared.written_through(publisher))
    }

    pub(crate) fn publisher_view(&self, now: Time) -> PublisherView<'_> {
        self.topics().view(self.config(), self.cluster(), now)
    }
}
