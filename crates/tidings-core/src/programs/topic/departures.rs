//! What a node remembers of publishers that have left or were forgotten, so that a reader can tell whether it
//! has read all of their messages.

use std::collections::{BTreeMap, BTreeSet};

use super::{CleanShutdownHistory, PublicationEntry, SequenceRange, Topic};
use crate::state::cluster::Cluster;
use crate::state::cluster::endpoint_state::EndpointState;
use crate::state::replica::Replica;
use crate::types::config::Config;
use crate::types::key_value::Key;
use crate::types::node_name::NodeId;
use crate::types::time::{Moment, Time, WallClock, saturating_millis};
use crate::types::version::Generation;

/// A node is assumed to have run for at most this many gossip intervals after its last known heartbeat.
const MAX_INTERVALS_AFTER_HEARTBEAT: u32 = 2;

/// The departures that this node has seen, and the last sequence numbers of the nodes that it has forgotten.
#[derive(Debug, Default)]
pub(super) struct Departures {
    /// When this node learned of each departed member's departure.
    seen_at: BTreeMap<NodeId, Moment>,
    /// Each record is kept for as long as the node's death certificate.
    forgotten: BTreeMap<NodeId, ForgottenPublisher>,
    /// Where each publisher's latest incarnations ended. A position that omits a publisher refers to one of
    /// them if the publisher has returned since.
    incarnations: BTreeMap<NodeId, BTreeMap<Generation, EndedIncarnation>>,
    /// The members that this node knew only by their death certificates before they returned.
    returned_strangers: BTreeSet<NodeId>,
}

/// The last sequence numbers of an incarnation that departed, or was replaced or forgotten.
#[derive(Debug)]
struct EndedIncarnation {
    ranges: BTreeMap<Topic, SequenceRange>,
    at: Moment,
}

/// What remains of a forgotten node's replica.
#[derive(Debug)]
pub(crate) struct ForgottenPublisher {
    pub(super) generation: Generation,
    /// Whether the replica had the node's departure, which is its last write, and therefore every message.
    pub(super) has_departed: bool,
    pub(super) ranges: BTreeMap<Topic, SequenceRange>,
    pub(super) end: PublisherEnd,
}

/// When a publisher stopped.
#[derive(Debug, Clone, Copy)]
pub(super) struct PublisherEnd {
    /// An estimate by this node's clock.
    pub at: Moment,
    /// A time that no retained message of the publisher exceeds in its own timestamp.
    pub published_through: WallClock,
}

impl Departures {
    pub(super) fn on_departure(&mut self, id: NodeId, now: Moment) {
        self.seen_at.entry(id).or_insert(now);
    }

    pub(super) fn on_return_after_removal(&mut self, id: NodeId) {
        if !self.forgotten.contains_key(&id) {
            self.returned_strangers.insert(id);
        }
    }

    pub(super) fn on_incarnation(&mut self, id: NodeId) {
        self.seen_at.remove(&id);
        self.forgotten.remove(&id);
    }

    pub(super) fn on_forgotten(&mut self, id: NodeId, remains: ForgottenPublisher) {
        self.seen_at.remove(&id);
        self.record_incarnation(id, &remains);
        self.forgotten.insert(id, remains);
    }

    pub(super) fn record_incarnation(&mut self, id: NodeId, remains: &ForgottenPublisher) {
        if remains.ranges.is_empty() && !self.incarnations.contains_key(&id) {
            return;
        }
        let incarnations = self.incarnations.entry(id).or_default();
        let ended = EndedIncarnation { ranges: remains.ranges.clone(), at: remains.end.at };
        incarnations.insert(remains.generation, ended);
        if incarnations.len() > CleanShutdownHistory::MAX_GENERATIONS {
            incarnations.pop_first();
        }
    }

    /// Drops the records whose death certificates have expired.
    pub(super) fn expire(&mut self, cluster: &Cluster) {
        self.forgotten.retain(|id, _| cluster.death_certificates().get(*id).is_some());
        let is_remembered = |id: &NodeId| cluster.endpoint(*id).is_some() || self.forgotten.contains_key(id);
        self.incarnations.retain(|id, _| is_remembered(id));
        self.returned_strangers.retain(is_remembered);
    }
}

/// A node's knowledge of the present and former publishers, at the time `now`.
pub(crate) struct PublisherView<'a> {
    pub(super) config: &'a Config,
    pub(super) cluster: &'a Cluster,
    pub(super) departures: &'a Departures,
    pub(super) now: Time,
}

impl PublisherView<'_> {
    /// Returns what remains of node `id`, if this node held its replica and then forgot it.
    pub(super) fn forgotten(&self, id: NodeId) -> Option<&ForgottenPublisher> {
        self.departures.forgotten.get(&id)
    }

    pub(super) fn all_forgotten(&self) -> impl Iterator<Item = (NodeId, &ForgottenPublisher)> {
        self.departures.forgotten.iter().map(|(id, remains)| (*id, remains))
    }

    /// Returns the generation, the range on `topic` and the end of the last incarnation of node `id` that had
    /// started by `time`, among those that this node saw end.
    pub(super) fn incarnation_as_of(
        &self,
        id: NodeId,
        topic: &Topic,
        time: WallClock,
    ) -> Option<(Generation, Option<SequenceRange>, Moment)> {
        let (generation, ended) =
            self.departures.incarnations.get(&id)?.range(..=Generation(time.0)).next_back()?;
        Some((*generation, ended.ranges.get(topic).copied(), ended.at))
    }

    /// Returns the ranges on `topic` with which the incarnations of node `id` before `generation` ended after `time`.
    pub(super) fn ranges_ended_after(
        &self,
        id: NodeId,
        generation: Generation,
        topic: &Topic,
        time: Moment,
    ) -> impl Iterator<Item = SequenceRange> {
        let earlier =
            self.departures.incarnations.get(&id).into_iter().flat_map(move |all| all.range(..generation));
        earlier
            .filter(move |(_, ended)| ended.at > time)
            .filter_map(|(_, ended)| ended.ranges.get(topic).copied())
    }

    /// Returns whether the member `id` has started since `time`, and may have published on `topic` in an
    /// incarnation before that time.
    pub(super) fn may_have_returned_since(
        &self,
        id: NodeId,
        endpoint: &EndpointState,
        topic: &Topic,
        time: WallClock,
    ) -> bool {
        let has_unknown_past = if id == self.cluster.local_id() {
            !self.config.durable || endpoint.replica().entry(topic.sequence_key().as_str()).is_some()
        } else {
            endpoint.generation() < self.cluster.own_endpoint().generation()
                || self.departures.returned_strangers.contains(&id)
        };
        let has_published =
            self.incarnation_as_of(id, topic, time).is_some_and(|(_, range, _)| range.is_some());
        endpoint.generation().0 > time.0 && (has_unknown_past || has_published)
    }

    pub(super) fn members(&self) -> impl Iterator<Item = (NodeId, &EndpointState)> {
        self.cluster.endpoints().ids().iter().filter_map(|&id| Some((id, self.cluster.endpoint(id)?)))
    }

    /// Returns whether node `id` is a member or has a death certificate.
    pub(super) fn knows(&self, id: NodeId) -> bool {
        self.cluster.endpoint(id).is_some() || self.cluster.death_certificates().get(id).is_some()
    }

    /// Estimates when the member `id` stopped. The arrival of a departure is the more exact time, unless this
    /// node learned of it late.
    pub(super) fn ended_at(&self, id: NodeId, endpoint: &EndpointState) -> Moment {
        let latest = endpoint.heartbeat_authored_at + MAX_INTERVALS_AFTER_HEARTBEAT * self.config.interval;
        self.departures.seen_at.get(&id).map_or(latest, |seen_at| latest.min(*seen_at))
    }

    pub(super) fn end_of(&self, id: NodeId, endpoint: &EndpointState) -> PublisherEnd {
        let mut end = self.end_at(self.ended_at(id, endpoint));
        let entries = endpoint.replica().entries_with_prefix(Key::PUBLICATION_PREFIX);
        for (publication, published_at) in
            entries.filter_map(|(_, entry)| PublicationEntry::from_entry(entry))
        {
            end.at = end.at.max(published_at);
            end.published_through = end.published_through.max(publication.published_at);
        }
        end
    }

    /// Returns the end of a publisher that stopped at `at` and has no retained message.
    pub(super) fn end_at(&self, at: Moment) -> PublisherEnd {
        let age_millis = saturating_millis(self.now.moment.since(at));
        PublisherEnd { at, published_through: WallClock(self.now.wall.0.saturating_sub(age_millis)) }
    }

    /// Returns what to remember of the member `id`, if the incarnation `generation` would replace it.
    pub(crate) fn remains_if_replaced(
        &self,
        id: NodeId,
        generation: Generation,
    ) -> Option<ForgottenPublisher> {
        self.cluster.endpoint(id).filter(|endpoint| endpoint.generation() < generation)?;
        let mut remains = self.remains_of(id)?;
        remains.end.at = remains.end.at.min(self.now.moment);
        Some(remains)
    }

    /// Returns what to remember of the member `id` once it is forgotten.
    pub(crate) fn remains_of(&self, id: NodeId) -> Option<ForgottenPublisher> {
        let endpoint = self.cluster.endpoint(id)?;
        Some(ForgottenPublisher {
            generation: endpoint.generation(),
            has_departed: endpoint.has_departed(),
            ranges: sequence_ranges(endpoint.replica()).collect(),
            end: self.end_of(id, endpoint),
        })
    }
}

fn sequence_ranges(replica: &Replica) -> impl Iterator<Item = (Topic, SequenceRange)> {
    replica
        .entries_with_prefix(Key::TOPIC_SEQUENCE_PREFIX)
        .filter_map(|(key, entry)| Some((Topic::from_key(key)?, SequenceRange::from_entry(entry)?)))
}
