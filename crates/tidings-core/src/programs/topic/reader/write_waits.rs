//! Keeps a message from overtaking its publisher's earlier writes of shared keys (C7).

use std::time::Duration;

use super::{Delivery, Gap, TopicReader};
use crate::programs::topic::departures::PublisherView;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::state_size::{StateSize, key_value_bytes};
use crate::types::time::Moment;
use crate::types::version::Version;

const MAX_WAIT: Duration = Duration::from_secs(10);

/// A reader's wait for the writes of one publisher.
#[derive(Debug, Clone)]
pub(super) struct WriteWait {
    publisher: NodeName,
    watermark: u64,
    stage: Stage,
}

#[derive(Debug, Clone, Copy)]
enum Stage {
    /// The cursor is before the first message with the watermark.
    Holding {
        until: Moment,
        /// The version that the publisher's replica had at the start of the wait.
        version: Version,
    },
    /// Messages up to the watermark have passed while the store was at `written_through`. What the subscriber has
    /// read from the store since then may be out of date, so it gets a gap whenever the store gains on them.
    Overtaken { written_through: Option<u64> },
}

impl WriteWait {
    fn has_ended(&self, written_through: Option<u64>, now: Moment) -> bool {
        match self.stage {
            Stage::Holding { until, .. } => until <= now || written_through >= Some(self.watermark),
            Stage::Overtaken { written_through: earlier } => written_through > earlier,
        }
    }

    /// Returns whether later messages have taken half of the publisher's space, so that it may soon drop the held ones.
    fn is_crowded(&self, view: &PublisherView<'_>) -> bool {
        let (Stage::Holding { version, .. }, Some(endpoint)) =
            (self.stage, view.cluster.endpoint(self.publisher.id()))
        else {
            return false;
        };
        let mut size = StateSize { keys: 0, bytes: 0 };
        for (key, entry) in
            endpoint.replica().unordered_entries_after(version).filter(|(key, _)| key.is_publication())
        {
            size.keys += 1;
            size.bytes += key_value_bytes(key, entry.value.as_ref());
        }
        !size.times(2).is_within(view.config.topic_limits())
    }

    fn is_holding(&self) -> bool {
        matches!(self.stage, Stage::Holding { .. })
    }

    fn gap(&self) -> Delivery {
        Delivery::Gap(Gap { node: self.publisher.clone(), missed: None, cursor: None, is_about_writes: true })
    }
}

impl TopicReader {
    /// Returns those deliveries of `read` that need not wait, given that the store has the writes of `publisher` up to
    /// the watermark `written_through`. Its gaps come first, because a caller may rewind to any message.
    pub(crate) fn read_after_writes(
        &mut self,
        publisher: NodeId,
        written_through: Option<u64>,
        view: &PublisherView<'_>,
        read: impl FnOnce(&mut Self) -> Vec<Delivery>,
    ) -> Vec<Delivery> {
        let now = view.now.moment;
        let wait = self.write_waits.get(&publisher);
        let has_ended =
            wait.is_some_and(|wait| wait.has_ended(written_through, now) || wait.is_crowded(view));
        if !has_ended && wait.is_some_and(WriteWait::is_holding) {
            return Vec::new();
        }
        let mut deliveries = read(self);
        let is_early = |watermark| written_through < Some(watermark) && !planted!(IgnoresWatermarks);
        let mut early_messages =
            deliveries.iter().enumerate().filter_map(|(index, delivery)| match delivery {
                Delivery::Message(message) => is_early(message.watermark).then_some((index, message)),
                Delivery::Gap(_) => None,
            });
        match self.write_waits.remove(&publisher) {
            Some(wait) if is_early(wait.watermark) => {
                let watermark =
                    early_messages.map(|(_, message)| message.watermark).fold(wait.watermark, u64::max);
                deliveries.splice(..0, has_ended.then(|| wait.gap()));
                let stage = Stage::Overtaken { written_through };
                self.write_waits.insert(publisher, WriteWait { watermark, stage, ..wait });
            }
            wait => {
                if let Some((index, message)) = early_messages.next() {
                    self.rewind_to(message);
                    let stage = Stage::Holding {
                        until: now + MAX_WAIT,
                        version: view.cluster.digest_entry(publisher).max,
                    };
                    let wait =
                        WriteWait { publisher: message.node.clone(), watermark: message.watermark, stage };
                    self.write_waits.insert(publisher, wait);
                    deliveries.truncate(index);
                }
                let overtaken = wait.filter(|wait| !wait.is_holding() && !planted!(OmitsGapForLateWrite));
                deliveries.splice(..0, overtaken.map(|wait| wait.gap()));
            }
        }
        deliveries
    }

    /// Returns the publishers to read again, because their writes have arrived or are overdue.
    pub(crate) fn ended_waits(
        &self,
        written_through: impl Fn(NodeId) -> Option<u64>,
        now: Moment,
    ) -> impl Iterator<Item = NodeId> {
        self.write_waits
            .iter()
            .filter(move |(id, wait)| wait.has_ended(written_through(**id), now))
            .map(|(id, _)| *id)
    }

    pub(super) fn is_holding_back(&self) -> bool {
        self.write_waits.values().any(WriteWait::is_holding)
    }
}
