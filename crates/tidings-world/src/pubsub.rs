//! Publishing and subscribing to topics in a simulation.
//!
//! Simulated subscribers read from their node's core after each step, and keep all deliveries for tests to
//! inspect. A subscriber can resume at another node, for example after a crash.

use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{Delivery, Moment, NodeId, PublishError, Topic, TopicReader, Value};

use crate::sim_node::NodeIndex;
use crate::simulation::Simulation;

/// The zero-based index of a subscriber within a simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SubscriberId(pub usize);

/// A simulated subscriber: its topic reader, and everything delivered to it so far.
#[derive(Debug)]
pub(crate) struct Subscription {
    /// The node that the subscriber reads from, or last read from.
    node_index: NodeIndex,
    /// Whether the subscriber is still reading. False from the crash of its node until it resubscribes.
    is_attached: bool,
    pub(crate) reader: TopicReader,
    pub(crate) deliveries: Vec<(Moment, Delivery)>,
}

impl Subscription {
    fn is_attached_to(&self, node_index: NodeIndex) -> bool {
        self.is_attached && self.node_index == node_index
    }
}

impl Simulation {
    /// Publishes `text` to `topic` at a node, and returns the message's sequence number.
    ///
    /// # Panics
    /// If the node refuses the message or is down, or if the topic name is invalid.
    pub fn publish(&mut self, node_index: NodeIndex, topic: &str, text: &str) -> u64 {
        self.try_publish(node_index, topic, text).expect("the node publishes")
    }

    /// Publishes `text` to `topic` at a node, and returns the message's sequence number.
    ///
    /// # Errors
    /// If the node refuses the message.
    ///
    /// # Panics
    /// If the node is down, or if the topic name is invalid.
    pub fn try_publish(
        &mut self,
        node_index: NodeIndex,
        topic: &str,
        text: &str,
    ) -> Result<u64, PublishError> {
        let topic = Topic::new(topic).expect("a proper topic");
        let value = Value::from(text);
        let node = &mut self.nodes[node_index.0];
        let now = node.local_time(self.now);
        let core = node.core_mut().expect("the node is up");
        let result = core.publish(now, &topic, value.clone());
        if let Ok(seq) = result {
            self.trace.record_event_as_text(self.now, node_index, format_args!("publishes {seq} on {topic}"));
            self.with_observer(|observer, sim| {
                observer.message_tracker.on_publish(sim.now, sim.id(node_index), &topic, seq);
            });
            // The checker must know of the message before any subscriber receives it.
            if let Some(checker) = &mut self.checker {
                let config = &self.nodes[node_index.0].config;
                checker.on_publish(self.now, node_index, &topic, seq, value, config);
                checker.on_publish_after_writes(self.now, node_index, &self.nodes, (&topic, seq));
            }
        }
        self.mark_node_for_recheck(node_index);
        self.drain_core_output(node_index);
        result
    }

    /// Subscribes to `topic` at a node. The subscriber receives future messages, and those published within
    /// the last `lookback`.
    ///
    /// # Panics
    /// If the node is down, or if the topic name is invalid.
    pub fn subscribe(&mut self, node_index: NodeIndex, topic: &str, lookback: Duration) -> SubscriberId {
        let topic = Topic::new(topic).expect("a proper topic");
        let reader = self.core(node_index).topic_reader(
            self.nodes[node_index.0].local_time(self.now),
            topic.clone(),
            lookback,
        );
        let subscriber = SubscriberId(self.subscriptions.len());
        self.subscriptions.push(Subscription {
            node_index,
            is_attached: true,
            reader,
            deliveries: Vec::new(),
        });
        if let Some(checker) = &mut self.checker {
            checker.on_subscribe(self.now, node_index, &self.nodes[node_index.0], topic);
        }
        self.read_from_all_publishers(subscriber);
        subscriber
    }

    /// Moves a subscriber to the node at `node_index`, where it resumes from its current position.
    ///
    /// # Panics
    /// If the node is down.
    pub fn resubscribe(&mut self, SubscriberId(subscriber_index): SubscriberId, node_index: NodeIndex) {
        let subscription = &mut self.subscriptions[subscriber_index];
        let taken_at = self.nodes[subscription.node_index.0].local_time(self.now).wall;
        let position = subscription.reader.position(taken_at);
        let node = &self.nodes[node_index.0];
        let core = node.core.as_ref().expect("the node is up");
        let now = node.local_time(self.now);
        let resumed = core.resume_topic_reader(now, subscription.reader.topic().clone(), &position);
        subscription.reader = resumed.expect("a position that was just made");
        subscription.node_index = node_index;
        subscription.is_attached = true;
        if let Some(checker) = &mut self.checker {
            checker.on_resubscribe(subscriber_index, Some(node_index));
            if now.wall.since(taken_at) > core.config().effective_forget_after() {
                checker.on_outdated_position(subscriber_index);
            }
        }
        self.read_from_all_publishers(SubscriberId(subscriber_index));
    }

    /// Returns the messages and gaps (notices of missed messages) delivered to a subscriber so far, each with
    /// its time.
    #[must_use]
    pub fn deliveries(&self, SubscriberId(subscriber_index): SubscriberId) -> &[(Moment, Delivery)] {
        &self.subscriptions[subscriber_index].deliveries
    }

    /// Returns the subscribers that are attached to a node, or were attached when it crashed.
    #[must_use]
    pub fn subscribers(&self, node_index: NodeIndex) -> Vec<SubscriberId> {
        let local_subscriptions = self
            .subscriptions
            .iter()
            .enumerate()
            .filter(|(_, subscription)| subscription.node_index == node_index);
        local_subscriptions.map(|(subscriber_index, _)| SubscriberId(subscriber_index)).collect()
    }

    /// Makes a subscriber read the pending messages of every publisher that its node knows, so that a new or
    /// resumed subscriber catches up.
    fn read_from_all_publishers(&mut self, SubscriberId(subscriber_index): SubscriberId) {
        let node_index = self.subscriptions[subscriber_index].node_index;
        let publishers = self.core(node_index).node_ids().to_vec();
        for publisher in publishers {
            self.read_messages_from_publisher(subscriber_index, node_index, publisher);
        }
        self.tidy_reader(subscriber_index, node_index);
    }

    /// Tidies a subscriber's reader, and reads the publishers that this reveals.
    fn tidy_reader(&mut self, subscriber_index: usize, node_index: NodeIndex) {
        let node = &self.nodes[node_index.0];
        let Some(core) = &node.core else { return };
        let reader = &mut self.subscriptions[subscriber_index].reader;
        for publisher in core.tidy_topic_reader(node.local_time(self.now), reader) {
            self.read_messages_from_publisher(subscriber_index, node_index, publisher);
        }
    }

    /// Polls a node's core for topic updates, and delivers them to the node's subscribers of those topics.
    pub(crate) fn deliver_publications(&mut self, node_index: NodeIndex) {
        while let Some((publisher, topic)) =
            self.nodes[node_index.0].core_mut().and_then(|core| core.poll_topic_update())
        {
            for subscriber_index in 0..self.subscriptions.len() {
                let subscription = &self.subscriptions[subscriber_index];
                if subscription.is_attached_to(node_index)
                    && topic.as_ref().is_none_or(|topic| topic == subscription.reader.topic())
                {
                    self.read_messages_from_publisher(subscriber_index, node_index, publisher);
                }
            }
        }
        for subscriber_index in 0..self.subscriptions.len() {
            if self.subscriptions[subscriber_index].is_attached_to(node_index) {
                self.tidy_reader(subscriber_index, node_index);
            }
        }
    }

    fn read_messages_from_publisher(
        &mut self,
        subscriber_index: usize,
        node_index: NodeIndex,
        publisher: NodeId,
    ) {
        let node = &self.nodes[node_index.0];
        let Some(core) = &node.core else { return };
        let subscription = &mut self.subscriptions[subscriber_index];
        for delivery in core.read_topic(node.local_time(self.now), &mut subscription.reader, publisher) {
            match &delivery {
                Delivery::Message(message) => {
                    let publisher_name = &message.node;
                    let seq = message.seq;
                    self.trace.record_event_as_text(
                        self.now,
                        node_index,
                        format_args!("subscriber {subscriber_index} reads {seq} of {publisher_name}"),
                    );
                }
                Delivery::Gap(gap) => {
                    let publisher_name = &gap.node;
                    let missed = gap.missed;
                    self.trace.record_event_as_text(
                        self.now,
                        node_index,
                        format_args!("subscriber {subscriber_index} misses {missed:?} of {publisher_name}"),
                    );
                }
                _ => {}
            }
            let reader = (subscriber_index, subscription.reader.topic());
            if let Some(checker) = &mut self.checker
                && !checker.check_write_order(
                    self.now,
                    reader,
                    (node_index, &self.nodes),
                    (publisher, &delivery),
                )
            {
                let is_forgotten = core.replica(publisher).is_none();
                checker.on_delivery(self.now, subscriber_index, publisher, &delivery, is_forgotten);
            }
            subscription.deliveries.push((self.now, delivery));
        }
        let departure = core.replica(publisher).and_then(|replica| replica.entry("tidings/departed"));
        if let Some(checker) = self.checker.as_mut().filter(|_| departure.is_some()) {
            checker.on_departure_read(subscriber_index, publisher);
        }
    }

    /// Detaches the subscribers of a node that crashes. They keep their positions, so they can resume at
    /// another node.
    pub(crate) fn detach_subscribers(&mut self, node_index: NodeIndex) {
        for (subscriber_index, subscription) in self.subscriptions.iter_mut().enumerate() {
            if subscription.is_attached_to(node_index) {
                subscription.is_attached = false;
                if let Some(checker) = &mut self.checker {
                    checker.on_resubscribe(subscriber_index, None);
                }
            }
        }
    }
}
