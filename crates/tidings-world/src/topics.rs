//! Nodes publish, and readers get what was published.

use std::time::Duration;

use tidings_core::{Delivery, Moment, NodeId, PublishError, Topic, TopicReader, Value};

use crate::node::Place;
use crate::simulation::Simulation;

/// The number of a subscriber in a simulation, from 0 on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Subscriber(pub usize);

/// A reader, and what it got.
#[derive(Debug)]
pub(crate) struct Subscription {
    /// The node that it is at, and whether that has not crashed since.
    place: Place,
    is_there: bool,
    reader: TopicReader,
    deliveries: Vec<(Moment, Delivery)>,
}

impl Subscription {
    fn is_at(&self, place: Place) -> bool {
        self.is_there && self.place == place
    }
}

impl Simulation {
    /// Lets a node publish `text` on `topic`.
    ///
    /// # Panics
    /// If the node refuses, or is down, or if there can be no such topic.
    pub fn publish(&mut self, place: Place, topic: &str, text: &str) -> u64 {
        self.try_publish(place, topic, text).expect("the node publishes")
    }

    /// Lets a node publish `text` on `topic`. Returns the number of the message.
    ///
    /// # Errors
    /// The node refuses.
    ///
    /// # Panics
    /// If the node is down, or if there can be no such topic.
    pub fn try_publish(&mut self, place: Place, topic: &str, text: &str) -> Result<u64, PublishError> {
        let topic = Topic::new(topic).expect("a proper topic");
        let value = Value::from(text);
        let node = &mut self.nodes[place.0];
        let now = node.time(self.now);
        let core = node.core_mut().expect("the node is up");
        let published = core.publish(now, &topic, value.clone());
        if let Ok(seq) = published {
            self.trace.line(self.now, place, format_args!("publishes {seq} on {topic}"));
            // The checker is told of it before any reader gets it.
            if let Some(checker) = &mut self.checker {
                checker.published(self.now, place, &topic, seq, value);
            }
        }
        self.touch(place);
        self.drain(place);
        published
    }

    /// Lets a reader at a node get what is published on `topic` from now on, and what was published in the last `since`.
    ///
    /// # Panics
    /// If the node is down, or if there can be no such topic.
    pub fn subscribe(&mut self, place: Place, topic: &str, since: Duration) -> Subscriber {
        let topic = Topic::new(topic).expect("a proper topic");
        let reader = self.core(place).reader(self.nodes[place.0].time(self.now), topic.clone(), since);
        let subscriber = Subscriber(self.subscriptions.len());
        self.subscriptions.push(Subscription { place, is_there: true, reader, deliveries: Vec::new() });
        if let Some(checker) = &mut self.checker {
            checker.subscribed(self.now, place, &self.nodes[place.0], topic);
        }
        self.read_all(subscriber);
        subscriber
    }

    /// Lets a subscriber go on at another node. It is gone from the one where it was.
    ///
    /// # Panics
    /// If the node is down.
    pub fn resubscribe(&mut self, Subscriber(number): Subscriber, place: Place) {
        let subscription = &mut self.subscriptions[number];
        let position = subscription.reader.position(self.nodes[subscription.place.0].time(self.now).wall);
        let node = &self.nodes[place.0];
        let core = node.core.as_ref().expect("the node is up");
        let now = node.time(self.now);
        let resumed = core.resumed_reader(now, subscription.reader.topic().clone(), &position);
        subscription.reader = resumed.expect("a position that was just made");
        subscription.place = place;
        subscription.is_there = true;
        if let Some(checker) = &mut self.checker {
            checker.resubscribed(number, Some(place));
        }
        self.read_all(Subscriber(number));
    }

    /// What a subscriber got, each with its time.
    #[must_use]
    pub fn deliveries(&self, Subscriber(number): Subscriber) -> &[(Moment, Delivery)] {
        &self.subscriptions[number].deliveries
    }

    /// The subscribers that are at a node, or were when it crashed.
    #[must_use]
    pub fn subscribers(&self, place: Place) -> Vec<Subscriber> {
        let here = self.subscriptions.iter().enumerate().filter(|(_, one)| one.place == place);
        here.map(|(number, _)| Subscriber(number)).collect()
    }

    /// A new reader looks at all nodes once.
    fn read_all(&mut self, Subscriber(number): Subscriber) {
        let place = self.subscriptions[number].place;
        let all = self.core(place).ids().to_vec();
        all.into_iter().for_each(|id| self.read(number, place, id));
    }

    /// Lets all readers at a node read what its core names.
    pub(crate) fn read_published(&mut self, place: Place) {
        while let Some((id, topic)) = self.nodes[place.0].core_mut().and_then(|core| core.poll_published()) {
            for number in 0..self.subscriptions.len() {
                let subscription = &self.subscriptions[number];
                if subscription.is_at(place)
                    && topic.as_ref().is_none_or(|topic| topic == subscription.reader.topic())
                {
                    self.read(number, place, id);
                }
            }
        }
    }

    fn read(&mut self, number: usize, place: Place, publisher: NodeId) {
        let node = &self.nodes[place.0];
        let Some(core) = &node.core else { return };
        let subscription = &mut self.subscriptions[number];
        for delivery in core.read(node.time(self.now), &mut subscription.reader, publisher) {
            match &delivery {
                Delivery::Message(message) => {
                    let node = &message.node;
                    let seq = message.seq;
                    self.trace.line(
                        self.now,
                        place,
                        format_args!("subscriber {number} reads {seq} of {node}"),
                    );
                }
                Delivery::Gap(gap) => {
                    let node = &gap.node;
                    let missed = gap.missed;
                    self.trace.line(
                        self.now,
                        place,
                        format_args!("subscriber {number} misses {missed:?} of {node}"),
                    );
                }
                _ => {}
            }
            if let Some(checker) = &mut self.checker {
                checker.delivered(self.now, number, publisher, &delivery);
            }
            subscription.deliveries.push((self.now, delivery));
        }
    }

    /// The readers at a node that crashes are gone. They can go on elsewhere by their position.
    pub(crate) fn end_subscriptions(&mut self, place: Place) {
        for (number, subscription) in self.subscriptions.iter_mut().enumerate() {
            if subscription.is_at(place) {
                subscription.is_there = false;
                if let Some(checker) = &mut self.checker {
                    checker.resubscribed(number, None);
                }
            }
        }
    }
}
