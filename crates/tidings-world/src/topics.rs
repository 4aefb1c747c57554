//! Nodes publish, and readers get what was published.

use std::time::Duration;

use tidings_core::{Delivery, Moment, NodeId, PublishError, Topic, TopicReader, Value};

use crate::node::NodeIndex;
use crate::simulation::Simulation;

/// The number of a subscriber in a simulation, from 0 on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SubscriberId(pub usize);

/// A reader, and what it got.
#[derive(Debug)]
pub(crate) struct Subscription {
    /// The node that it is at, and whether that has not crashed since.
    node_index: NodeIndex,
    is_attached: bool,
    reader: TopicReader,
    deliveries: Vec<(Moment, Delivery)>,
}

impl Subscription {
    fn is_attached_to(&self, place: NodeIndex) -> bool {
        self.is_attached && self.node_index == place
    }
}

impl Simulation {
    /// Lets a node publish `text` on `topic`.
    ///
    /// # Panics
    /// If the node refuses, or is down, or if there can be no such topic.
    pub fn publish(&mut self, place: NodeIndex, topic: &str, text: &str) -> u64 {
        self.try_publish(place, topic, text).expect("the node publishes")
    }

    /// Lets a node publish `text` on `topic`. Returns the number of the message.
    ///
    /// # Errors
    /// The node refuses.
    ///
    /// # Panics
    /// If the node is down, or if there can be no such topic.
    pub fn try_publish(&mut self, place: NodeIndex, topic: &str, text: &str) -> Result<u64, PublishError> {
        let topic = Topic::new(topic).expect("a proper topic");
        let value = Value::from(text);
        let node = &mut self.nodes[place.0];
        let now = node.local_time(self.now);
        let core = node.core_mut().expect("the node is up");
        let published = core.publish(now, &topic, value.clone());
        if let Ok(seq) = published {
            self.trace.record_line(self.now, place, format_args!("publishes {seq} on {topic}"));
            // The checker is told of it before any reader gets it.
            if let Some(checker) = &mut self.checker {
                checker.on_publish(self.now, place, &topic, seq, value);
            }
        }
        self.mark_changed(place);
        self.drain_core_output(place);
        published
    }

    /// Lets a reader at a node get what is published on `topic` from now on, and what was published in the last `since`.
    ///
    /// # Panics
    /// If the node is down, or if there can be no such topic.
    pub fn subscribe(&mut self, place: NodeIndex, topic: &str, since: Duration) -> SubscriberId {
        let topic = Topic::new(topic).expect("a proper topic");
        let reader =
            self.core(place).topic_reader(self.nodes[place.0].local_time(self.now), topic.clone(), since);
        let subscriber = SubscriberId(self.subscriptions.len());
        self.subscriptions.push(Subscription {
            node_index: place,
            is_attached: true,
            reader,
            deliveries: Vec::new(),
        });
        if let Some(checker) = &mut self.checker {
            checker.on_subscribe(self.now, place, &self.nodes[place.0], topic);
        }
        self.read_all_publishers(subscriber);
        subscriber
    }

    /// Lets a subscriber go on at another node. It is gone from the one where it was.
    ///
    /// # Panics
    /// If the node is down.
    pub fn resubscribe(&mut self, SubscriberId(number): SubscriberId, place: NodeIndex) {
        let subscription = &mut self.subscriptions[number];
        let position =
            subscription.reader.position(self.nodes[subscription.node_index.0].local_time(self.now).wall);
        let node = &self.nodes[place.0];
        let core = node.core.as_ref().expect("the node is up");
        let now = node.local_time(self.now);
        let resumed = core.resume_topic_reader(now, subscription.reader.topic().clone(), &position);
        subscription.reader = resumed.expect("a position that was just made");
        subscription.node_index = place;
        subscription.is_attached = true;
        if let Some(checker) = &mut self.checker {
            checker.on_resubscribe(number, Some(place));
        }
        self.read_all_publishers(SubscriberId(number));
    }

    /// What a subscriber got, each with its time.
    #[must_use]
    pub fn deliveries(&self, SubscriberId(number): SubscriberId) -> &[(Moment, Delivery)] {
        &self.subscriptions[number].deliveries
    }

    /// The subscribers that are at a node, or were when it crashed.
    #[must_use]
    pub fn subscribers(&self, place: NodeIndex) -> Vec<SubscriberId> {
        let here = self.subscriptions.iter().enumerate().filter(|(_, one)| one.node_index == place);
        here.map(|(number, _)| SubscriberId(number)).collect()
    }

    /// A new reader looks at all nodes once.
    fn read_all_publishers(&mut self, SubscriberId(number): SubscriberId) {
        let place = self.subscriptions[number].node_index;
        let all = self.core(place).node_ids().to_vec();
        all.into_iter().for_each(|id| self.read_publisher(number, place, id));
    }

    /// Lets all readers at a node read what its core names.
    pub(crate) fn deliver_publications(&mut self, place: NodeIndex) {
        while let Some((id, topic)) = self.nodes[place.0].core_mut().and_then(|core| core.poll_topic_update())
        {
            for number in 0..self.subscriptions.len() {
                let subscription = &self.subscriptions[number];
                if subscription.is_attached_to(place)
                    && topic.as_ref().is_none_or(|topic| topic == subscription.reader.topic())
                {
                    self.read_publisher(number, place, id);
                }
            }
        }
    }

    fn read_publisher(&mut self, number: usize, place: NodeIndex, publisher: NodeId) {
        let node = &self.nodes[place.0];
        let Some(core) = &node.core else { return };
        let subscription = &mut self.subscriptions[number];
        for delivery in core.read_topic(node.local_time(self.now), &mut subscription.reader, publisher) {
            match &delivery {
                Delivery::Message(message) => {
                    let node = &message.node;
                    let seq = message.seq;
                    self.trace.record_line(
                        self.now,
                        place,
                        format_args!("subscriber {number} reads {seq} of {node}"),
                    );
                }
                Delivery::Gap(gap) => {
                    let node = &gap.node;
                    let missed = gap.missed;
                    self.trace.record_line(
                        self.now,
                        place,
                        format_args!("subscriber {number} misses {missed:?} of {node}"),
                    );
                }
                _ => {}
            }
            if let Some(checker) = &mut self.checker {
                checker.on_delivery(self.now, number, publisher, &delivery);
            }
            subscription.deliveries.push((self.now, delivery));
        }
    }

    /// The readers at a node that crashes are gone. They can go on elsewhere by their position.
    pub(crate) fn end_subscriptions(&mut self, place: NodeIndex) {
        for (number, subscription) in self.subscriptions.iter_mut().enumerate() {
            if subscription.is_attached_to(place) {
                subscription.is_attached = false;
                if let Some(checker) = &mut self.checker {
                    checker.on_resubscribe(number, None);
                }
            }
        }
    }
}
