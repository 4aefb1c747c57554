//! Tracks the queries that this node has sent.
//!
//! It allocates their slots, converts the decoded replies into [`QueryReply`] values for the caller, and
//! finds the queries that are complete or have timed out.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::incoming_replies::{PendingQuery, QueryKind, ReplyItem};
use super::write_tracing::TraceReport;
use super::{MAX_OWN_QUERIES, NodeView, QueryEntry, QueryPayload, QueryReply};
use crate::programs::topic::PublishError;
use crate::state::cluster::Cluster;
use crate::state::owner::WriteBatch;
use crate::types::key_value::{Entry, Key, Lifetime};
use crate::types::node_name::{NodeId, NodeName};
use crate::types::rng::Rng;
use crate::types::time::Moment;
use crate::wire::message::{QueryId, ReplyPart};

/// This node's queries in progress, and their replies that have not been polled yet.
#[derive(Debug, Default)]
pub(crate) struct OwnQueries {
    pending: BTreeMap<QueryId, PendingQuery>,
    replies: VecDeque<(QueryId, QueryReply)>,
}

impl OwnQueries {
    /// Returns the number of queries in progress.
    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Returns the number of replies that have not been polled yet.
    pub(crate) fn unpolled_count(&self) -> usize {
        self.replies.len()
    }

    /// Returns when the next query times out, or [`Moment::NEVER`] if there is none.
    pub(crate) fn next_expiry(&self) -> Moment {
        self.pending.values().map(|query| query.deadline).min().unwrap_or(Moment::NEVER)
    }

    /// Registers a new query in a free slot (one of this node's numbered query keys). Returns the query's id,
    /// and the entry that the caller must write to this node's state to send the query.
    ///
    /// # Errors
    /// Returns [`PublishError::TooManyQueries`] if all slots are in use.
    pub(crate) fn start_query(
        &mut self,
        local_id: NodeId,
        payload: &QueryPayload,
        kind: QueryKind,
        timeout: Duration,
        rng: &mut Rng,
        now: Moment,
    ) -> Result<(QueryId, (Key, Entry)), PublishError> {
        let is_free = |slot: &u8| self.pending.values().all(|query| query.slot != *slot);
        let Some(slot) = (0..MAX_OWN_QUERIES).find(is_free) else {
            return Err(PublishError::TooManyQueries { most: MAX_OWN_QUERIES.into() });
        };
        let ttl = Some(timeout.clamp(Lifetime::MIN_TTL, Lifetime::MAX_TTL));
        let nonce = rng.next_u64();
        let encoded = QueryEntry::encode(nonce, payload);
        let entry = Entry::new_unversioned(Some(encoded), Lifetime { ttl, is_ephemeral: true }, now);
        let id = QueryEntry { nonce, payload: None }.id(local_id);
        self.pending.insert(id, PendingQuery::new(slot, kind, entry.expires));
        Ok((id, (QueryEntry::slot_key(slot), entry)))
    }

    /// Removes a query that was registered but never sent, because writing it to this node's gossiped state
    /// failed.
    pub(crate) fn discard_unwritten_query(&mut self, id: QueryId) {
        self.pending.remove(&id);
    }

    /// Records that the write traced by query `id` became visible on this node at `visible_at`.
    pub(crate) fn record_trace_start(&mut self, id: QueryId, visible_at: Moment) {
        if let Some(query) = self.pending.get_mut(&id) {
            query.kind = QueryKind::WriteTrace(visible_at);
        }
    }

    /// Returns the next reply to any query, or `None` if the queue is empty.
    pub(crate) fn poll_reply(&mut self) -> Option<(QueryId, QueryReply)> {
        self.replies.pop_front()
    }

    /// Returns whether query `id` is still collecting replies.
    pub(crate) fn is_pending(&self, id: QueryId) -> bool {
        self.pending.contains_key(&id)
    }

    /// Adds `part` to the reply from `responder`, and queues the results. Returns the offset to acknowledge
    /// and the reasons for anything that was dropped, or `None` if the part was ignored.
    pub(crate) fn receive_part(
        &mut self,
        cluster: &Cluster,
        responder: NodeId,
        part: &ReplyPart,
        now: Moment,
    ) -> Option<(u32, Vec<&'static str>)> {
        let node = cluster.endpoint(responder)?.name();
        let query = self.pending.get_mut(&part.query)?;
        let (acked_offset, items) = query.receive_part(now, responder, part)?;
        let first_reply_at = query.first_reply_at(responder).unwrap_or(now);
        let mut drop_reasons = Vec::new();
        for item in items {
            match to_query_reply(cluster, node, item, &query.kind, first_reply_at) {
                Ok(Some(reply)) => self.replies.push_back((part.query, reply)),
                Ok(None) => {}
                Err(reason) => {
                    drop_reasons.push(reason);
                    self.replies.push_back((part.query, QueryReply::Dropped { node: node.clone() }));
                }
            }
        }
        Some((acked_offset, drop_reasons))
    }

    /// Returns the ids of the queries that have timed out.
    pub(crate) fn expired_ids(&self, now: Moment) -> Vec<QueryId> {
        let expired = self.pending.iter().filter(|(_, query)| query.deadline <= now);
        expired.map(|(id, _)| *id).collect()
    }

    /// Returns the ids of the queries that all live nodes have answered.
    pub(crate) fn fully_answered_ids(&self, cluster: &Cluster) -> Vec<QueryId> {
        let is_answered =
            |query: &PendingQuery| query.is_fully_answered(cluster.local_id(), cluster.live_members());
        self.pending.iter().filter(|(_, query)| is_answered(query)).map(|(id, _)| *id).collect()
    }

    /// Returns the ids of all queries in progress.
    pub(crate) fn pending_ids(&self) -> Vec<QueryId> {
        self.pending.keys().copied().collect()
    }

    /// Ends query `id`, and returns the write that deletes the query from this node's gossiped state. Returns
    /// `None` if the query is not in progress.
    pub(crate) fn end_query(&mut self, id: QueryId) -> Option<WriteBatch> {
        let query = self.pending.remove(&id)?;
        self.replies.push_back((id, QueryReply::Over));
        Some(vec![(QueryEntry::slot_key(query.slot), Entry::new_tombstone())])
    }
}

/// Converts an `item` from `node` into the reply that the caller gets, or `None` for the subscriber count of
/// a query that is not about a topic. `first_reply_at` is when the node's reply began to arrive. The error is
/// the reason for dropping the item.
pub(super) fn to_query_reply(
    cluster: &Cluster,
    node: &NodeName,
    item: ReplyItem,
    kind: &QueryKind,
    first_reply_at: Moment,
) -> Result<Option<QueryReply>, &'static str> {
    let node = node.clone();
    let reply = match (item, kind) {
        (ReplyItem::SubscriberCount(count), QueryKind::Topic) => QueryReply::Subscribers { node, count },
        (ReplyItem::SubscriberCount(_), QueryKind::ClusterViews(_) | QueryKind::WriteTrace(_)) => {
            return Ok(None);
        }
        (ReplyItem::NotUnderstood, _) => QueryReply::NotUnderstood { node },
        (ReplyItem::Answer(nth, value), QueryKind::Topic) => QueryReply::Answer { node, nth, value },
        (ReplyItem::Answer(_, value), QueryKind::ClusterViews(baseline)) => QueryReply::View(
            NodeView::from_reply(node, &value, baseline, cluster).map_err(|error| error.reason())?,
        ),
        (ReplyItem::Answer(_, value), QueryKind::WriteTrace(visible_at)) => {
            let report = TraceReport::decode(&value).map_err(|error| error.reason())?;
            QueryReply::Arrival(report.into_arrival(node, first_reply_at.since(*visible_at)))
        }
        (ReplyItem::Dropped(reason), _) => return Err(reason),
    };
    Ok(Some(reply))
}
