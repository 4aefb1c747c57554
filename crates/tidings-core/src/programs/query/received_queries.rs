//! The questions that this node has heard, its own ones included, and what it answers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::outgoing_replies::{OutgoingReply, ReceivedQuery};
use super::trace::{TraceReport, TracedWrite};
use super::views::ViewReply;
use super::{ArrivalPath, Query, QueryEntry, QueryPayload};
use crate::state::cluster::Cluster;
use crate::types::delta::Delta;
use crate::types::entry::Value;
use crate::types::name::NodeId;
use crate::types::rng::Rng;
use crate::types::time::Moment;
use crate::types::version::Version;
use crate::wire::message::QueryId;
use crate::wire::size;

/// How many questions a node answers at a time, and how many bytes of answers wait to be confirmed.
const MAX_RECEIVED_QUERIES: usize = 1_024;
const MAX_UNACKED_BYTES: usize = 16 << 20;
/// How long a node waits for each known node, at most, before it begins to answer. So not all answer at once.
const REPLY_JITTER_PER_NODE: Duration = Duration::from_millis(1);
/// How soon a reply is sent again at the earliest, and how soon while no round trip is known.
pub(super) const MIN_RECEIPT_TIMEOUT: Duration = Duration::from_millis(20);
pub(super) const INITIAL_RECEIPT_TIMEOUT: Duration = Duration::from_millis(100);
/// For how long a node counts the copies of a write that is traced.
const COPY_COUNT_DURATION: Duration = Duration::from_secs(1);

/// The questions that this node has heard.
#[derive(Debug, Default)]
pub(crate) struct ReceivedQueries {
    pub(super) open_queries: BTreeMap<QueryId, ReceivedQuery>,
    /// Those of them that the user has not heard of yet.
    unpolled: VecDeque<QueryId>,
    /// Those of them that this node asked in the present call.
    pub(super) new_own_queries: Vec<QueryId>,
    /// The writes whose copies are counted, by their nodes and the queries that ask for that.
    traced_writes: BTreeMap<(NodeId, QueryId), TracedWrite>,
}

/// What became of the answer of a subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AnswerStatus {
    /// Nobody waits for it, or there is no such subscriber.
    NotExpected,
    /// The subscriber has answered before.
    Duplicate,
    /// Too much waits to be sent.
    BufferFull,
    /// It is to be sent.
    Queued,
}

impl ReceivedQueries {
    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.open_queries.len()
    }

    /// How many wait to be polled.
    pub(crate) fn unpolled_count(&self) -> usize {
        self.unpolled.len()
    }

    /// When the next part of an answer is to be sent.
    pub(crate) fn next_deadline(&self) -> Moment {
        let parts = self.open_queries.values().map(|asked| asked.reply.next_send_at().min(asked.deadline));
        let is_heard = |id: &QueryId| {
            self.open_queries.get(id).is_some_and(|asked| asked.reply.first_contact_window().is_some())
        };
        let reports = self
            .traced_writes
            .iter()
            .filter(|((_, id), _)| is_heard(id))
            .map(|(_, traced)| traced.count_until);
        parts.chain(reports).min().unwrap_or(Moment::NEVER)
    }

    /// The questions of which a part of the answer is due.
    pub(crate) fn ids_ready_to_send(&self, now: Moment) -> Vec<QueryId> {
        let due = self.open_queries.iter().filter(|(_, asked)| asked.reply.next_send_at() <= now);
        due.map(|(id, _)| *id).collect()
    }

    /// The next question to the subscribers of a topic, each once.
    pub(crate) fn poll_query(&mut self, cluster: &Cluster, now: Moment) -> Option<Query> {
        loop {
            let id = self.unpolled.pop_front()?;
            let Some(asked) = self.open_queries.get(&id) else { continue };
            let Some(endpoint) = cluster.endpoint(asked.requester) else { continue };
            let entry = endpoint.replica().entry(QueryEntry::slot_key(asked.slot).as_str());
            let question = entry.and_then(|entry| QueryEntry::decode(entry.value.as_ref()?).ok());
            if let Some(QueryEntry { payload: Some(QueryPayload::Topic(topic, value)), .. }) = question {
                let node = endpoint.name().clone();
                let left = asked.deadline.since(now);
                return Some(Query { node, id, topic, value, left });
            }
        }
    }

    /// `count` subscribers of this node may answer. Returns whether that is news.
    pub(crate) fn set_subscriber_count(&mut self, id: QueryId, count: u32, now: Moment) -> bool {
        let open = self
            .open_queries
            .get_mut(&id)
            .filter(|asked| asked.deadline > now && asked.subscriber_count.is_none());
        let Some(asked) = open else { return false };
        asked.subscriber_count = Some(count);
        if count == 0 {
            asked.reply.shorten_initial_delay(now);
        }
        asked.reply.push_subscriber_count(Some(count), now);
        true
    }

    /// The `nth` subscriber of this node answers.
    pub(crate) fn queue_answer(&mut self, id: QueryId, nth: u32, value: &Value, now: Moment) -> AnswerStatus {
        let waiting: usize = self.open_queries.values().map(|asked| asked.reply.unacked_len()).sum();
        let may_answer = |asked: &&mut ReceivedQuery| {
            asked.deadline > now && asked.subscriber_count.is_some_and(|count| nth < count)
        };
        let Some(asked) = self.open_queries.get_mut(&id).filter(may_answer) else {
            return AnswerStatus::NotExpected;
        };
        if asked.answered_subscribers.contains(&nth) {
            return AnswerStatus::Duplicate;
        }
        if waiting + value.as_bytes().len() > MAX_UNACKED_BYTES {
            return AnswerStatus::BufferFull;
        }
        asked.answered_subscribers.insert(nth);
        asked.reply.push_answer(nth, value, now);
        AnswerStatus::Queued
    }

    /// What `asker` asks in `slot` has changed. Returns the question if it is new, and how often something was dropped
    /// for which reason.
    pub(crate) fn on_entry_changed(
        &mut self,
        cluster: &Cluster,
        asker: NodeId,
        slot: u8,
        rng: &mut Rng,
        now: Moment,
    ) -> (Option<NewQuery>, Option<&'static str>) {
        let Some(endpoint) = cluster.endpoint(asker) else { return (None, None) };
        let entry = endpoint.replica().entry(QueryEntry::slot_key(slot).as_str());
        let entry = entry.filter(|entry| entry.expires != Moment::NEVER && entry.expires > now);
        let question = entry.and_then(|entry| Some((QueryEntry::decode(entry.value.as_ref()?), entry)));
        let (question, dropped) = match question {
            Some((Ok(question), entry)) => (Some((question.id(asker), question, entry)), None),
            Some((Err(_), _)) => (None, Some("malformed")),
            None => (None, None),
        };
        let id = question.as_ref().map(|(id, ..)| *id);
        self.open_queries
            .retain(|other, asked| (asked.requester, asked.slot) != (asker, slot) || Some(*other) == id);
        let Some((id, question, entry)) = question else { return (None, dropped) };
        if self.open_queries.contains_key(&id) {
            return (None, None);
        }
        let until = entry.expires;
        let (has_room, dropped) = self.evict_if_full(until);
        if !has_room {
            return (None, dropped);
        }
        let is_own = asker == cluster.local_id();
        let nodes = u32::try_from(cluster.endpoints().len()).unwrap_or(u32::MAX);
        let most = (REPLY_JITTER_PER_NODE * nodes).min(until.since(now) / 4);
        let wait = if is_own { Duration::ZERO } else { rng.random_fraction_of(most) };
        #[allow(clippy::cast_possible_truncation)] // The low half of a random word is as random.
        let start = rng.next_u64() as u32;
        let reply = self.begin_reply(cluster, id, &question, OutgoingReply::new(start, now + wait), now);
        let asked = ReceivedQuery {
            requester: asker,
            slot,
            deadline: until,
            subscriber_count: None,
            answered_subscribers: BTreeSet::new(),
            reply,
        };
        self.open_queries.insert(id, asked);
        let is_trace = question.payload == Some(QueryPayload::Trace);
        if is_trace && !is_own {
            let until = now + COPY_COUNT_DURATION.min(until.since(now) / 2);
            let traced = TracedWrite {
                version: entry.version,
                first_copy_at: now,
                count_until: until,
                first_path: None,
                copies: 0,
                bytes: 0,
            };
            self.traced_writes.insert((asker, id), traced);
        }
        (Some(NewQuery { id, is_own, is_trace }), dropped)
    }

    /// What can be said at once.
    fn begin_reply(
        &mut self,
        cluster: &Cluster,
        id: QueryId,
        question: &QueryEntry,
        mut reply: OutgoingReply,
        now: Moment,
    ) -> OutgoingReply {
        match &question.payload {
            Some(QueryPayload::Views(known)) => {
                reply.push_subscriber_count(Some(1), now);
                reply.push_answer(0, &ViewReply::from_cluster(cluster, known).encode(), now);
            }
            Some(QueryPayload::Trace) => reply.push_subscriber_count(Some(1), now),
            Some(QueryPayload::Topic(..)) => {
                // A user who never asks for them must not make them pile up.
                self.unpolled.retain(|id| self.open_queries.contains_key(id));
                self.unpolled.push_back(id);
            }
            None => reply.push_subscriber_count(None, now),
        }
        reply
    }

    /// Makes room for a question that ends at `until`, if there are too many. The one that ends last goes, and that may be
    /// the new one.
    fn evict_if_full(&mut self, until: Moment) -> (bool, Option<&'static str>) {
        if self.open_queries.len() < MAX_RECEIVED_QUERIES {
            return (true, None);
        }
        let last = self.open_queries.iter().max_by_key(|(_, asked)| asked.deadline);
        let last = last.filter(|(_, asked)| asked.deadline > until).map(|(id, _)| *id);
        (last.is_some_and(|id| self.open_queries.remove(&id).is_some()), Some("query_full"))
    }

    /// Drops the questions whose time is over.
    pub(crate) fn expire(&mut self, now: Moment) {
        self.open_queries.retain(|_, asked| asked.deadline > now);
        self.traced_writes.retain(|(_, id), _| self.open_queries.contains_key(id));
    }

    /// Counts `delta` as a copy of each write in it that is traced.
    pub(crate) fn count_traced_copies(&mut self, delta: &Delta, way: ArrivalPath) {
        if self.traced_writes.is_empty() {
            return; // As nearly always.
        }
        let of_owner = (delta.owner, QueryId(0))..=(delta.owner, QueryId(u64::MAX));
        for traced in self.traced_writes.range_mut(of_owner).map(|(_, traced)| traced) {
            let of_version = delta.entries.iter().filter(|(_, entry)| entry.version == traced.version);
            let before = Version(traced.version.0.saturating_sub(1));
            let lens = of_version
                .map(|(key, entry)| (QueryEntry::parse_slot(key), size::entry_len(before, key, entry)));
            let mut is_copy = false;
            let mut len = 0;
            for (slot, more) in lens {
                is_copy = true;
                len += if slot.is_none() { more } else { 0 };
            }
            if is_copy {
                traced.record_copy(way, len);
            }
        }
    }

    /// Answers the writers whose time to count copies is over, if they are known to have heard from this node. Returns
    /// their questions.
    pub(crate) fn queue_due_trace_reports(&mut self, now: Moment) -> Vec<QueryId> {
        let due = self.traced_writes.iter().filter(|(_, traced)| traced.count_until <= now);
        let due: Vec<_> = due.map(|(key, _)| *key).collect();
        let mut reported = Vec::new();
        for (asker, id) in due {
            let heard = self.open_queries.get(&id).map(|asked| asked.reply.first_contact_window());
            if matches!(heard, Some(None)) {
                continue;
            }
            let traced = self.traced_writes.remove(&(asker, id));
            if let Some(report) = heard.flatten().and_then(|heard| traced?.to_report(heard)) {
                self.queue_trace_report(id, report, now);
                reported.push(id);
            }
        }
        reported
    }

    /// Answers how a write came here.
    pub(crate) fn queue_trace_report(&mut self, id: QueryId, report: TraceReport, now: Moment) {
        if let Some(asked) = self.open_queries.get_mut(&id) {
            asked.reply.push_answer(0, &report.encode(), now);
        }
    }
}

/// A question that is new to this node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NewQuery {
    pub id: QueryId,
    /// Whether this node asks.
    pub is_own: bool,
    /// Whether it asks how a write came here.
    pub is_trace: bool,
}
