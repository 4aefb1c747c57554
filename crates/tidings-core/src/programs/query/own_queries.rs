//! The queries of this node: how all nodes are asked, and what they answer.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::incoming_replies::{PendingQuery, QueryKind, ReplyItem};
use super::trace::TraceReport;
use super::{MAX_OWN_QUERIES, NodeView, QueryEntry, QueryPayload, QueryReply};
use crate::programs::topic::PublishError;
use crate::state::cluster::Cluster;
use crate::state::owner::WriteBatch;
use crate::types::entry::{Entry, Key, Lifetime};
use crate::types::name::{NodeId, NodeName};
use crate::types::rng::Rng;
use crate::types::time::Moment;
use crate::wire::message::{QueryId, ReplyPart};

/// The queries of this node.
#[derive(Debug, Default)]
pub(crate) struct OwnQueries {
    pending: BTreeMap<QueryId, PendingQuery>,
    replies: VecDeque<(QueryId, QueryReply)>,
}

impl OwnQueries {
    /// How many are under way.
    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }

    /// How many replies wait to be polled.
    pub(crate) fn unpolled_count(&self) -> usize {
        self.replies.len()
    }

    /// When the next one is over.
    pub(crate) fn next_expiry(&self) -> Moment {
        self.pending.values().map(|asking| asking.deadline).min().unwrap_or(Moment::NEVER)
    }

    /// Begins a query of the node `me`. Returns the entry with the question, which has to be written next.
    ///
    /// # Errors
    /// Too many are under way.
    pub(crate) fn start_query(
        &mut self,
        me: NodeId,
        content: &QueryPayload,
        purpose: QueryKind,
        wait: Duration,
        rng: &mut Rng,
        now: Moment,
    ) -> Result<(QueryId, (Key, Entry)), PublishError> {
        let is_free = |slot: &u8| self.pending.values().all(|asking| asking.slot != *slot);
        let Some(slot) = (0..MAX_OWN_QUERIES).find(is_free) else {
            let wait = self.next_expiry().since(now).max(Duration::from_millis(1));
            return Err(PublishError::Full { wait });
        };
        let ttl = Some(wait.clamp(Lifetime::MIN_TTL, Lifetime::MAX_TTL));
        let word = rng.next_u64();
        let question = QueryEntry::encode(word, content);
        let entry = Entry::new_unversioned(Some(question), Lifetime { ttl, is_ephemeral: true }, now);
        let id = QueryEntry { nonce: word, payload: None }.id(me);
        self.pending.insert(id, PendingQuery::new(slot, purpose, entry.expires));
        Ok((id, (QueryEntry::slot_key(slot), entry)))
    }

    /// A question was not written.
    pub(crate) fn discard_unwritten(&mut self, id: QueryId) {
        self.pending.remove(&id);
    }

    /// The write that a query traces shows since `shown`.
    pub(crate) fn record_trace_start(&mut self, id: QueryId, shown: Moment) {
        if let Some(asking) = self.pending.get_mut(&id) {
            asking.kind = QueryKind::Trace(shown);
        }
    }

    /// What came next of the queries.
    pub(crate) fn poll_reply(&mut self) -> Option<(QueryId, QueryReply)> {
        self.replies.pop_front()
    }

    /// Whether answers to this query are awaited.
    pub(crate) fn is_pending(&self, id: QueryId) -> bool {
        self.pending.contains_key(&id)
    }

    /// Takes a part of what the node `id` answers. Returns how much of all is confirmed by that, and the reasons why some
    /// of it was dropped.
    pub(crate) fn receive_part(
        &mut self,
        cluster: &Cluster,
        id: NodeId,
        part: &ReplyPart,
        now: Moment,
    ) -> Option<(u32, Vec<&'static str>)> {
        let node = cluster.endpoint(id)?.name();
        let asking = self.pending.get_mut(&part.query)?;
        let (through, said) = asking.receive_part(now, id, part)?;
        let heard = asking.first_reply_at(id).unwrap_or(now);
        let mut dropped = Vec::new();
        for said in said {
            let reply = to_query_reply(cluster, node, said, &asking.kind, heard).unwrap_or_else(|reason| {
                dropped.push(reason);
                Some(QueryReply::Dropped { node: node.clone() })
            });
            self.replies.extend(reply.map(|reply| (part.query, reply)));
        }
        Some((through, dropped))
    }

    /// The queries whose time is over.
    pub(crate) fn expired_ids(&self, now: Moment) -> Vec<QueryId> {
        let over = self.pending.iter().filter(|(_, asking)| asking.deadline <= now);
        over.map(|(id, _)| *id).collect()
    }

    /// The queries to which all nodes have answered that are live for `cluster`.
    pub(crate) fn fully_answered_ids(&self, cluster: &Cluster) -> Vec<QueryId> {
        let is_answered =
            |asking: &PendingQuery| asking.is_answered(cluster.local_id(), cluster.live_members());
        self.pending.iter().filter(|(_, asking)| is_answered(asking)).map(|(id, _)| *id).collect()
    }

    /// All queries under way.
    pub(crate) fn pending_ids(&self) -> Vec<QueryId> {
        self.pending.keys().copied().collect()
    }

    /// Ends a query. Returns what takes its question out of this node's state.
    pub(crate) fn end_query(&mut self, id: QueryId) -> Option<WriteBatch> {
        let asking = self.pending.remove(&id)?;
        self.replies.push_back((id, QueryReply::Over));
        Some(vec![(QueryEntry::slot_key(asking.slot), Entry::new_tombstone())])
    }
}

/// What the user hears of this, if anything. The first word of `node` came at `heard`.
pub(super) fn to_query_reply(
    cluster: &Cluster,
    node: &NodeName,
    said: ReplyItem,
    purpose: &QueryKind,
    heard: Moment,
) -> Result<Option<QueryReply>, &'static str> {
    let node = node.clone();
    let reply = match (said, purpose) {
        (ReplyItem::SubscriberCount(count), QueryKind::Topic) => QueryReply::Subscribers { node, count },
        (ReplyItem::SubscriberCount(_), QueryKind::Views(_) | QueryKind::Trace(_)) => return Ok(None),
        (ReplyItem::NotUnderstood, _) => QueryReply::NotUnderstood { node },
        (ReplyItem::Answer(nth, value), QueryKind::Topic) => QueryReply::Answer { node, nth, value },
        (ReplyItem::Answer(_, value), QueryKind::Views(known)) => QueryReply::View(
            NodeView::from_reply(node, &value, known, cluster).map_err(|error| error.reason())?,
        ),
        (ReplyItem::Answer(_, value), QueryKind::Trace(shown)) => {
            let report = TraceReport::decode(&value).map_err(|error| error.reason())?;
            QueryReply::Arrival(report.into_arrival(node, heard.since(*shown)))
        }
        (ReplyItem::Dropped(reason), _) => return Err(reason),
    };
    Ok(Some(reply))
}
