//! Checks that a change of shared keys arrives whole (S15), and before its writer's later messages (S16).
//!
//! Gossip carries only the latest offer of a key. Both promises therefore exempt a key in a small write, once the same
//! node has written it again.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_core::internal::is_about_writes;
use tidings_core::{
    Delivery, Generation, Gossiper, Moment, NodeId, SharedBatch, SharedEntry, SharedRecord, SharedWriteId,
    SharedWriteState, Topic,
};

use super::{Checker, Promise};
use crate::shared_keys::Records;
use crate::sim_node::{NodeIndex, SimNode};

/// The size of names and values above which a write is certainly not offered.
const MAX_SMALL_WRITE_BYTES: usize = 64 << 10;
/// How long a message waits for writes, less the drift of a clock.
const MIN_WAIT: Duration = Duration::from_millis(9_500);

/// The number of unread messages that can take half of the smallest space for topics, which ends that wait.
const MIN_CROWDING_MESSAGES: usize = 32;

#[derive(Debug, Default)]
pub(super) struct WriteOracle {
    writes: Vec<Write>,
    write_by_record: BTreeMap<SharedRecord, usize>,
    /// When each message was published, and which writes had taken effect in its publisher's process.
    messages: BTreeMap<(Topic, NodeId, u64), (Moment, Vec<usize>)>,
    /// By subscriber and publisher.
    readers: BTreeMap<(usize, NodeId), Reader>,
}

#[derive(Debug)]
struct Write {
    process: Process,
    id: SharedWriteId,
    /// The records that are not exempt.
    records: Vec<SharedRecord>,
    is_small: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Process {
    node_index: NodeIndex,
    boot_count: u32,
    generation: Generation,
}

#[derive(Debug, Default)]
struct Reader {
    has_had_gap: bool,
    /// The writes that messages have overtaken, until a gap follows their arrival.
    overtaken: Vec<usize>,
}

impl Process {
    fn at(node_index: NodeIndex, nodes: &[SimNode]) -> Option<Self> {
        let node = &nodes[node_index.0];
        let core = node.core.as_ref().filter(|core| !core.has_left())?;
        Some(Self { node_index, boot_count: node.boot_count, generation: core.generation() })
    }
}

impl Write {
    fn first_missing(&self, core: &Gossiper) -> Option<&SharedRecord> {
        let store = core.shared_store()?;
        self.records.iter().find(|&record| !store.covers(&record.clone().into()))
    }
}

impl WriteOracle {
    pub(super) fn on_write(
        &mut self,
        node_index: NodeIndex,
        nodes: &[SimNode],
        id: SharedWriteId,
        batch: &SharedBatch,
    ) {
        let Some(process) = Process::at(node_index, nodes) else { return };
        for earlier in
            self.writes.iter_mut().filter(|write| write.is_small && write.process.node_index == node_index)
        {
            earlier.records.retain(|old| batch.records().all(|new| new.name() != old.name()));
        }
        self.write_by_record.extend(batch.records().map(|record| (record.clone(), self.writes.len())));
        let len: usize = batch.records().map(|record| record.name().len() + record.value().len()).sum();
        let records = batch.records().cloned().collect();
        self.writes.push(Write { process, id, records, is_small: len <= MAX_SMALL_WRITE_BYTES });
    }

    /// Returns a record that `map` lacks, although it has gained another of the same write since `previous`.
    pub(super) fn find_partial_write(&self, previous: &Records, map: &Records) -> Option<&SharedRecord> {
        let new_records = map.iter().filter(|entry| !previous.covers(entry)).filter_map(SharedEntry::record);
        let mut indexes: Vec<_> = new_records.filter_map(|record| self.write_by_record.get(record)).collect();
        indexes.sort_unstable();
        indexes.dedup();
        let mut records = indexes.into_iter().flat_map(|&index| &self.writes[index].records);
        records.find(|&record| !map.covers(&record.clone().into()))
    }
}

impl Checker {
    pub(crate) fn on_publish_after_writes(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        nodes: &[SimNode],
        message: (&Topic, u64),
    ) {
        let Some(core) = &nodes[node_index.0].core else { return };
        let has_taken_effect = |write: &Write| {
            Some(write.process) == Process::at(node_index, nodes)
                && core.shared_batch_state(write.id) != SharedWriteState::Saving
                && write.first_missing(core).is_none()
        };
        let writes = &self.shared.order.writes;
        let earlier = (0..writes.len()).filter(|&index| has_taken_effect(&writes[index])).collect();
        self.shared.order.messages.insert((message.0.clone(), core.name().id(), message.1), (now, earlier));
    }

    /// Checks a `delivery` to a subscriber of `topic` at a node. Returns whether it is only about writes.
    pub(crate) fn check_write_order(
        &mut self,
        now: Moment,
        (subscriber, topic): (usize, &Topic),
        (node_index, nodes): (NodeIndex, &[SimNode]),
        (publisher, delivery): (NodeId, &Delivery),
    ) -> bool {
        let Some(core) = &nodes[node_index.0].core else { return false };
        let last_read_seq = self.last_read_seq(subscriber, publisher);
        let WriteOracle { writes, messages, readers, .. } = &mut self.shared.order;
        let reader = readers.entry((subscriber, publisher)).or_default();
        let mut problem = None;
        if let Delivery::Gap(gap) = delivery
            && is_about_writes(gap)
        {
            let mut unread = messages
                .range((topic.clone(), publisher, last_read_seq + 1)..=(topic.clone(), publisher, u64::MAX));
            if !reader.has_had_gap
                && unread.clone().count() < MIN_CROWDING_MESSAGES
                && !unread.any(|(_, (published_at, _))| now.since(*published_at) >= MIN_WAIT)
            {
                problem = Some("got a gap for writes without waiting for them".to_owned());
            }
            reader.has_had_gap = true;
            reader.overtaken.retain(|&index| writes[index].first_missing(core).is_some());
        } else if let Delivery::Message(message) = delivery
            && let Some((_, earlier)) = messages.get(&(topic.clone(), publisher, message.seq))
            && core.check_shared_ready().is_ok()
        {
            for &index in earlier {
                let write = &writes[index];
                // Offers end with their writer's incarnation.
                let is_exempt =
                    write.is_small && Process::at(write.process.node_index, nodes) != Some(write.process);
                if let Some(record) = write.first_missing(core).filter(|_| !is_exempt) {
                    reader.overtaken.push(index);
                    let name = record.name();
                    problem = (!reader.has_had_gap)
                        .then(|| format!("got message {} before the write of {name}", message.seq));
                }
            }
        }
        if let Some(problem) = problem {
            let description =
                format!("for publisher {}, subscriber {subscriber} {problem}", self.display_name(publisher));
            self.record_violation(Promise::S16, now, node_index, format_args!("{description}"));
        }
        matches!(delivery, Delivery::Gap(gap) if is_about_writes(gap))
    }

    /// Forgets what a subscriber has been told, because a new subscription has no record of it.
    pub(super) fn reset_write_order(&mut self, subscriber: usize) {
        self.shared.order.readers.retain(|(other, _), _| *other != subscriber);
    }

    /// Checks that each overtaken write has caused a gap on its arrival.
    pub(super) fn check_gaps_after_late_writes(&mut self, now: Moment, nodes: &[SimNode]) {
        let WriteOracle { writes, readers, .. } = &self.shared.order;
        let violation = readers.iter().find_map(|(&(subscriber, _), reader)| {
            let node_index = self.subscriber_node(subscriber)?;
            let core = nodes[node_index.0].core.as_ref()?;
            let is_late = |write: &Write| {
                write.first_missing(core).is_none()
                    && Process::at(write.process.node_index, nodes) == Some(write.process)
            };
            reader.overtaken.iter().any(|&index| is_late(&writes[index])).then_some((node_index, subscriber))
        });
        if let Some((node_index, subscriber)) = violation {
            let description =
                format_args!("subscriber {subscriber} got no gap when an overtaken write arrived");
            self.record_violation(Promise::S16, now, node_index, description);
        }
    }
}
