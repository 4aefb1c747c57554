//! Measures how long messages take to reach their subscribers.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::{Delivery, Moment, NodeId, Topic};

use crate::Simulation;

#[derive(Debug, Default)]
pub(crate) struct MessageTracker {
    /// When each message was published, by its publisher, topic and sequence number.
    published_at: BTreeMap<(NodeId, Topic, u64), Moment>,
}

impl MessageTracker {
    pub(crate) fn on_publish(&mut self, now: Moment, publisher: NodeId, topic: &Topic, seq: u64) {
        self.published_at.insert((publisher, topic.clone(), seq), now);
    }

    pub(super) fn finish(self, sim: &Simulation) -> Vec<Duration> {
        let mut delays = Vec::new();
        for subscription in &sim.subscriptions {
            for (at, delivery) in &subscription.deliveries {
                let Delivery::Message(message) = delivery else { continue };
                let id = (message.node.id(), subscription.reader.topic().clone(), message.seq);
                delays.extend(self.published_at.get(&id).map(|published_at| at.since(*published_at)));
            }
        }
        delays
    }
}
