//! Tracks the queries that this node has received, including its own, and builds its replies.
//!
//! Topic queries are passed to the driver for its subscribers to answer. This module itself answers the two
//! diagnostic queries: for the node's view of the cluster, and for how a traced write arrived.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::cluster_views::ClusterViewReply;
use super::outgoing_replies::{OutgoingReply, ReceivedQuery};
use super::write_tracing::{TraceReport, TracedWrite};
use super::{ArrivalPath, Query, QueryEntry, QueryPayload};
use crate::state::cluster::Cluster;
use crate::types::delta::Delta;
use crate::types::key_value::Value;
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::types::time::Moment;
use crate::types::version::Version;
use crate::wire::message::QueryId;
use crate::wire::size;

/// The maximum number of queries that a node replies to at one time.
const MAX_RECEIVED_QUERIES: usize = 1_024;
/// The maximum total size of the replies that await acknowledgement, in bytes.
const MAX_UNACKED_BYTES: usize = 16 << 20;
/// The maximum random delay before a reply, per known node. The delay keeps all nodes from replying at once.
const REPLY_JITTER_PER_NODE: Duration = Duration::from_millis(1);
/// The minimum time to wait for the requester's acknowledgement (a receipt) before retransmitting a reply.
pub(super) const MIN_REPLY_ACK_TIMEOUT: Duration = Duration::from_millis(20);
/// The time to wait for the requester's acknowledgement of a reply, until a round-trip time has been
/// measured.
pub(super) const INITIAL_REPLY_ACK_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a node counts the duplicate copies of a traced write that it receives, before it reports to the
/// writer.
const TRACE_DUPLICATE_COUNT_WINDOW: Duration = Duration::from_secs(1);

/// The received queries that have not expired, with the state of this node's replies.
#[derive(Debug, Default)]
pub(crate) struct ReceivedQueries {
    pub(super) open_queries: BTreeMap<QueryId, ReceivedQuery>,
    /// The topic queries that the driver has not polled yet.
    unpolled_topic_queries: VecDeque<QueryId>,
    /// The queries that this node itself sent during the current `Gossiper` call, and to which it has yet to
    /// send its own reply.
    pub(super) new_own_queries: Vec<QueryId>,
    /// The writes whose arrival this node must report to the writer, each with the number of copies received
    /// so far. Keyed by writer and query.
    traced_writes: BTreeMap<(NodeId, QueryId), TracedWrite>,
}

/// The result of queueing a subscriber's answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueueAnswerOutcome {
    /// The query has ended or is unknown, or the subscriber index is out of range.
    NotExpected,
    /// The subscriber has already answered.
    Duplicate,
    /// The answer was dropped because too many bytes await acknowledgement.
    BufferFull,
    /// The answer was added to the reply.
    Queued,
}

impl ReceivedQueries {
    /// Returns the number of open queries.
    pub(crate) fn len(&self) -> usize {
        self.open_queries.len()
    }

    /// Returns the number of topic queries that have not been polled yet.
    pub(crate) fn unpolled_count(&self) -> usize {
        self.unpolled_topic_queries.len()
    }

    /// Returns when the next reply part or trace report is due, or the next query expires.
    pub(crate) fn next_deadline(&self) -> Moment {
        let query_deadlines =
            self.open_queries.values().map(|query| query.reply.next_send_at().min(query.deadline));
        let has_receipt = |id: &QueryId| {
            self.open_queries.get(id).is_some_and(|query| query.reply.first_part_arrival_window().is_some())
        };
        let report_deadlines = self
            .traced_writes
            .iter()
            .filter(|((_, id), _)| has_receipt(id))
            .map(|(_, traced)| traced.report_due_at);
        query_deadlines.chain(report_deadlines).min().unwrap_or(Moment::NEVER)
    }

    /// Returns the ids of the queries whose reply is due to be sent.
    pub(crate) fn ids_ready_to_send(&self, now: Moment) -> Vec<QueryId> {
        let ready = self.open_queries.iter().filter(|(_, query)| query.reply.next_send_at() <= now);
        ready.map(|(id, _)| *id).collect()
    }

    /// Returns the next topic query that has not been polled yet and is still open.
    pub(crate) fn poll_query(&mut self, cluster: &Cluster, now: Moment) -> Option<Query> {
        loop {
            let id = self.unpolled_topic_queries.pop_front()?;
            let Some(query) = self.open_queries.get(&id) else { continue };
            let Some(endpoint) = cluster.endpoint(query.requester) else { continue };
            let entry = endpoint.replica().entry(QueryEntry::slot_key(query.slot).as_str());
            let query_entry = entry.and_then(|entry| QueryEntry::decode(entry.value.as_ref()?).ok());
            if let Some(QueryEntry { payload: Some(QueryPayload::Topic(topic, value)), .. }) = query_entry {
                let node = endpoint.name().clone();
                let time_left = query.deadline.since(now);
                return Some(Query { node, id, topic, value, left: time_left });
            }
        }
    }

    /// Records that `count` local subscribers may answer query `id`. Returns `false` if the count was already
    /// set, or the query is not open.
    pub(crate) fn set_subscriber_count(&mut self, id: QueryId, count: u32, now: Moment) -> bool {
        let open_query = self
            .open_queries
            .get_mut(&id)
            .filter(|query| query.deadline > now && query.subscriber_count.is_none());
        let Some(query) = open_query else { return false };
        query.subscriber_count = Some(count);
        if count == 0 {
            query.reply.shorten_initial_delay(now);
        }
        query.reply.push_subscriber_count(Some(count), now);
        true
    }

    /// Adds a local subscriber's answer to the reply to query `id`.
    pub(crate) fn queue_answer(
        &mut self,
        id: QueryId,
        subscriber_index: u32,
        value: &Value,
        now: Moment,
    ) -> QueueAnswerOutcome {
        let unacked_bytes: usize = self.open_queries.values().map(|query| query.reply.unacked_len()).sum();
        let accepts_answer = |query: &&mut ReceivedQuery| {
            query.deadline > now && query.subscriber_count.is_some_and(|count| subscriber_index < count)
        };
        let Some(query) = self.open_queries.get_mut(&id).filter(accepts_answer) else {
            return QueueAnswerOutcome::NotExpected;
        };
        if query.answered_subscribers.contains(&subscriber_index) {
            return QueueAnswerOutcome::Duplicate;
        }
        if unacked_bytes + value.as_bytes().len() > MAX_UNACKED_BYTES {
            return QueueAnswerOutcome::BufferFull;
        }
        query.answered_subscribers.insert(subscriber_index);
        query.reply.push_answer(subscriber_index, value, now);
        QueueAnswerOutcome::Queued
    }

    /// Handles a change of `requester`'s query key with the number `slot`. Closes the query that the key
    /// held, and opens the new one, if any. Returns the newly opened query and, if a query was dropped, the
    /// reason.
    pub(crate) fn on_entry_changed(
        &mut self,
        cluster: &Cluster,
        requester: NodeId,
        slot: u8,
        rng: &mut Rng,
        now: Moment,
    ) -> (Option<NewQuery>, Option<&'static str>) {
        let Some(endpoint) = cluster.endpoint(requester) else { return (None, None) };
        let entry = endpoint.replica().entry(QueryEntry::slot_key(slot).as_str());
        let entry = entry.filter(|entry| entry.expires != Moment::NEVER && entry.expires > now);
        let query_entry = entry.and_then(|entry| Some((QueryEntry::decode(entry.value.as_ref()?), entry)));
        let (query_entry, drop_reason) = match query_entry {
            Some((Ok(query_entry), entry)) => (Some((query_entry.id(requester), query_entry, entry)), None),
            Some((Err(_), _)) => (None, Some("malformed")),
            None => (None, None),
        };
        let id = query_entry.as_ref().map(|(id, ..)| *id);
        self.open_queries.retain(|open_id, query| {
            (query.requester, query.slot) != (requester, slot) || Some(*open_id) == id
        });
        let Some((id, query_entry, entry)) = query_entry else { return (None, drop_reason) };
        if self.open_queries.contains_key(&id) {
            return (None, None);
        }
        let deadline = entry.expires;
        let (has_capacity, drop_reason) = self.evict_if_full(deadline);
        if !has_capacity {
            return (None, drop_reason);
        }
        let is_own = requester == cluster.local_id();
        let node_count = u32::try_from(cluster.endpoints().len()).unwrap_or(u32::MAX);
        let max_jitter = (REPLY_JITTER_PER_NODE * node_count).min(deadline.since(now) / 4);
        let jitter = if is_own { Duration::ZERO } else { rng.random_fraction_of(max_jitter) };
        #[allow(clippy::cast_possible_truncation)] // The low 32 bits are random too.
        let responder_nonce = rng.next_u64() as u32;
        let reply = self.begin_reply(
            cluster,
            id,
            &query_entry,
            OutgoingReply::new(responder_nonce, now + jitter),
            now,
        );
        let query = ReceivedQuery {
            requester,
            slot,
            deadline,
            subscriber_count: None,
            answered_subscribers: BTreeSet::new(),
            reply,
        };
        self.open_queries.insert(id, query);
        let is_trace = query_entry.payload == Some(QueryPayload::WriteTrace);
        if is_trace && !is_own {
            let count_until = now + TRACE_DUPLICATE_COUNT_WINDOW.min(deadline.since(now) / 2);
            let traced = TracedWrite {
                version: entry.version,
                first_copy_at: now,
                report_due_at: count_until,
                first_arrival_path: None,
                copies: 0,
                bytes: 0,
            };
            self.traced_writes.insert((requester, id), traced);
        }
        (Some(NewQuery { id, is_own, is_write_trace: is_trace }), drop_reason)
    }

    /// Appends whatever can be answered immediately to `reply`, and returns `reply`. A topic query is queued
    /// for the driver instead.
    fn begin_reply(
        &mut self,
        cluster: &Cluster,
        id: QueryId,
        query_entry: &QueryEntry,
        mut reply: OutgoingReply,
        now: Moment,
    ) -> OutgoingReply {
        match &query_entry.payload {
            Some(QueryPayload::ClusterViews(baseline)) => {
                reply.push_subscriber_count(Some(1), now);
                reply.push_answer(0, &ClusterViewReply::from_cluster(cluster, baseline).encode(), now);
            }
            Some(QueryPayload::WriteTrace) => reply.push_subscriber_count(Some(1), now),
            Some(QueryPayload::Topic(..)) => {
                // Closed queries are removed, so that the queue stays bounded even if the driver never polls
                // it.
                self.unpolled_topic_queries.retain(|id| self.open_queries.contains_key(id));
                self.unpolled_topic_queries.push_back(id);
            }
            None => reply.push_subscriber_count(None, now),
        }
        reply
    }

    /// Makes space for a new query with this `deadline` if this node already holds the maximum number of
    /// received queries. Evicts the query with the latest deadline, which may be the new query. Returns
    /// whether the new query fits and, if a query was dropped, the reason.
    fn evict_if_full(&mut self, deadline: Moment) -> (bool, Option<&'static str>) {
        if self.open_queries.len() < MAX_RECEIVED_QUERIES {
            return (true, None);
        }
        let latest = self.open_queries.iter().max_by_key(|(_, query)| query.deadline);
        match latest {
            Some((&id, query)) if query.deadline > deadline => {
                self.open_queries.remove(&id);
                (true, Some("query_full"))
            }
            _ => (false, Some("query_full")),
        }
    }

    /// Drops the queries that have timed out, and stops counting received copies of any write whose arrival
    /// those queries asked about.
    pub(crate) fn expire(&mut self, now: Moment) {
        self.open_queries.retain(|_, query| query.deadline > now);
        self.traced_writes.retain(|(_, id), _| self.open_queries.contains_key(id));
    }

    /// Counts `delta` as one received copy of each traced write that it contains. A traced write is one whose
    /// arrival every node reports to the writer.
    pub(crate) fn count_traced_write_copies(&mut self, delta: &Delta, arrival_path: ArrivalPath) {
        if self.traced_writes.is_empty() {
            return;
        }
        let owner_range = (delta.owner, QueryId(0))..=(delta.owner, QueryId(u64::MAX));
        for traced in self.traced_writes.range_mut(owner_range).map(|(_, traced)| traced) {
            let previous_version = Version(traced.version.0.saturating_sub(1));
            let mut is_copy = false;
            let mut copy_bytes = 0;
            for (key, entry) in delta.entries.iter().filter(|(_, entry)| entry.version == traced.version) {
                is_copy = true;
                // The trace query shares the write's version, but is not part of the write.
                if QueryEntry::parse_slot(key).is_none() {
                    copy_bytes += size::entry_len(previous_version, key, entry);
                }
            }
            if is_copy {
                traced.record_copy(arrival_path, copy_bytes);
            }
        }
    }

    /// Queues the due reports on traced writes (writes whose arrival every node reports to the writer). A
    /// report is due once this node has finished counting the duplicates of the write. The writer must first
    /// have acknowledged the start of this node's reply. Returns the ids of the queries that got a report.
    pub(crate) fn queue_due_trace_reports(&mut self, now: Moment) -> Vec<QueryId> {
        let due_traces = self.traced_writes.iter().filter(|(_, traced)| traced.report_due_at <= now);
        let due_traces: Vec<_> = due_traces.map(|(key, _)| *key).collect();
        let mut reported = Vec::new();
        for (requester, id) in due_traces {
            let Some(query) = self.open_queries.get(&id) else {
                self.traced_writes.remove(&(requester, id));
                continue;
            };
            let Some(first_contact) = query.reply.first_part_arrival_window() else { continue };
            let traced = self.traced_writes.remove(&(requester, id));
            if let Some(report) = traced.and_then(|traced| traced.to_report(first_contact)) {
                self.queue_trace_report(id, report, now);
                reported.push(id);
            }
        }
        reported
    }

    /// Adds `report` to the reply to the trace query `id`.
    pub(crate) fn queue_trace_report(&mut self, id: QueryId, report: TraceReport, now: Moment) {
        if let Some(query) = self.open_queries.get_mut(&id) {
            query.reply.push_answer(0, &report.encode(), now);
        }
    }
}

/// A query that this node has just received.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NewQuery {
    pub id: QueryId,
    /// Whether this node itself sent the query.
    pub is_own: bool,
    /// Whether the query asks each node to report when and how a write reached it.
    pub is_write_trace: bool,
}
