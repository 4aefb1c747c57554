//! Queries: a question to all nodes, whose answers go directly to the requester, as in Serf
//! (docs/protocol/messages.md, "Queries").
//!
//! A query is an entry `tidings/query/SLOT` in the requester's own state, so it spreads like any write, and
//! expires when the requester stops waiting. Each node's reply is a byte stream that is sent in
//! datagram-sized parts and retransmitted until the requester acknowledges it.

mod cluster_views;
mod gossiper_methods;
mod incoming_replies;
mod outgoing_replies;
mod own_queries;
mod received_queries;
mod write_tracing;

use std::fmt;
use std::time::Duration;

use crate::programs::topic::Topic;
use crate::types::delta::Delta;
use crate::types::key_value::{Key, Value};
use crate::types::node_name::{NodeId, NodeName, sha256_prefix_u64};
use crate::types::time::Moment;
use crate::wire::message::QueryId;
use crate::wire::{Reader, WireError, Writer, read_digest_entries, write_digest_entries};
use cluster_views::ClusterViewBaseline;
use own_queries::OwnQueries;
use received_queries::ReceivedQueries;

pub use cluster_views::NodeView;
pub use write_tracing::{ArrivalPath, TraceArrival};

/// The state of cluster-wide queries: this node's own queries and the queries that it has received.
#[derive(Debug, Default)]
pub(crate) struct QueriesState {
    own: OwnQueries,
    received: ReceivedQueries,
}

impl QueriesState {
    /// Returns the number of queries in progress, both own and received.
    pub(crate) fn len(&self) -> usize {
        self.own.len() + self.received.len()
    }

    /// Returns the number of received queries and replies that have not been polled yet.
    pub(crate) fn unpolled_count(&self) -> usize {
        self.own.unpolled_count() + self.received.unpolled_count()
    }

    /// Returns when the next of this node's own queries times out.
    pub(crate) fn next_expiry(&self) -> Moment {
        self.own.next_expiry()
    }

    /// Returns when the next query expires or the next reply is due to be sent.
    pub(crate) fn next_deadline(&self) -> Moment {
        self.own.next_expiry().min(self.received.next_deadline())
    }

    /// Counts `delta` as one received copy of each traced write that it contains. A traced write is one whose
    /// arrival every node reports to the writer.
    pub(crate) fn count_traced_write_copies(&mut self, delta: &Delta, arrival_path: ArrivalPath) {
        self.received.count_traced_write_copies(delta, arrival_path);
    }
}

/// The maximum number of its own queries that a node may have in progress.
pub(crate) const MAX_OWN_QUERIES: u8 = 16;

/// A question that some node has sent to the subscribers of a topic on all nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Query {
    /// The node that sent the query, which may be this one.
    pub node: NodeName,
    /// The id to pass to [`Gossiper::answer_query`](crate::Gossiper::answer_query).
    pub id: QueryId,
    /// The topic whose subscribers are asked.
    pub topic: Topic,
    /// The query's payload.
    pub value: Value,
    /// How much longer the requester waits for answers.
    pub left: Duration,
}

/// One result of a query that this node sent.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum QueryReply {
    /// A node has received the query and reports how many of its subscribers may answer. Each node reports
    /// this once, before its answers.
    Subscribers {
        /// The responding node.
        node: NodeName,
        /// The number of subscribers on that node, which may be zero.
        count: u32,
    },
    /// A subscriber's answer. Each subscriber answers at most once.
    Answer {
        /// The node that the subscriber runs on.
        node: NodeName,
        /// The zero-based index of the subscriber on that node.
        nth: u32,
        /// The answer's payload.
        value: Value,
    },
    /// The updates that a node lacks and the nodes that it considers not live, in response to
    /// [`Gossiper::query_views`](crate::Gossiper::query_views).
    View(NodeView),
    /// How one of this node's writes reached a node, in response to
    /// [`Gossiper::trace_write`](crate::Gossiper::trace_write).
    Arrival(TraceArrival),
    /// A node has received the query, but runs a release that does not understand it.
    NotUnderstood {
        /// The responding node.
        node: NodeName,
    },
    /// The rest of a node's reply was dropped, because it was malformed or the replies to this query exceed
    /// their total size limit.
    Dropped {
        /// The responding node.
        node: NodeName,
    },
    /// The query has ended. No further replies follow.
    Over,
}

impl QueryId {
    /// Derives the id of the query that `requester` made with this `nonce`. The id depends on both, so that
    /// no node can reuse the id of another node's query.
    fn from_nonce(requester: NodeId, nonce: u64) -> Self {
        Self(sha256_prefix_u64(&[b"tidings query ", &requester.0.to_be_bytes(), &nonce.to_be_bytes()]))
    }
}

impl fmt::Display for QueryId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:016x}", self.0)
    }
}

/// A query as it is stored under one of the requester's numbered query keys (slots).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct QueryEntry {
    /// The random number from which the [`QueryId`] is derived.
    pub nonce: u64,
    /// The query's content. `None` if this release does not understand it.
    pub payload: Option<QueryPayload>,
}

/// The content of a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum QueryPayload {
    /// An application's question to the subscribers of a topic.
    Topic(Topic, Value),
    /// A request for each node to report which nodes it considers not live, and which updates it lacks
    /// compared with the requester. Holds the requester's digest entries to compare with.
    ClusterViews(ClusterViewBaseline),
    /// A request for each node to report how one write reached it. The requester stores that write and this
    /// query atomically, under one version.
    WriteTrace,
}

/// The wire tag of [`QueryPayload::Topic`].
const KIND_TOPIC: u8 = 1;
/// The wire tag of [`QueryPayload::ClusterViews`].
const KIND_CLUSTER_VIEWS: u8 = 2;
/// The wire tag of [`QueryPayload::WriteTrace`].
const KIND_WRITE_TRACE: u8 = 3;

impl QueryEntry {
    /// The maximum size of an encoded query without the application's value, in bytes.
    pub(crate) const MAX_OVERHEAD_BYTES: usize = 1 + 8 + (2 + Topic::MAX_LEN) + 3;

    /// Returns the reserved key `tidings/query/SLOT`, under which a node stores one of its queries in
    /// progress.
    pub(crate) fn slot_key(slot: u8) -> Key {
        Key::new_reserved(&format!("{}{slot}", Key::QUERY_PREFIX))
    }

    /// Returns the slot number in a `key` of the form `tidings/query/SLOT`, or `None` if it is not a valid
    /// query key.
    pub(crate) fn parse_slot(key: &Key) -> Option<u8> {
        let slot = key.as_str().strip_prefix(Key::QUERY_PREFIX)?.parse().ok()?;
        Some(slot).filter(|slot| *slot < MAX_OWN_QUERIES && Self::slot_key(*slot) == *key)
    }

    /// Returns the id of this query, given the node that sent it.
    pub(crate) fn id(&self, requester: NodeId) -> QueryId {
        QueryId::from_nonce(requester, self.nonce)
    }

    /// Encodes a query with this `nonce` and `payload` as the value of an entry.
    pub(crate) fn encode(nonce: u64, payload: &QueryPayload) -> Value {
        let mut writer = Writer::default();
        match payload {
            QueryPayload::Topic(topic, value) => {
                writer.write_u8(KIND_TOPIC);
                writer.write_u64(nonce);
                writer.write_length_prefixed(topic.as_str().as_bytes());
                writer.write_length_prefixed(value.as_bytes());
            }
            QueryPayload::ClusterViews(baseline) => {
                writer.write_u8(KIND_CLUSTER_VIEWS);
                writer.write_u64(nonce);
                write_digest_entries(&mut writer, &baseline.digest_entries);
            }
            QueryPayload::WriteTrace => {
                writer.write_u8(KIND_WRITE_TRACE);
                writer.write_u64(nonce);
            }
        }
        Value::from(writer.into_bytes())
    }

    /// Decodes the value of a query entry. A payload that cannot be decoded is not an error, because a later
    /// release may have written it.
    pub(crate) fn decode(value: &Value) -> Result<Self, WireError> {
        let reader = &mut Reader::new(value.as_bytes());
        let kind = reader.read_u8()?;
        let nonce = reader.read_u64()?;
        let payload = match kind {
            KIND_TOPIC => decode_topic_payload(reader).ok(),
            KIND_CLUSTER_VIEWS => decode_views_payload(reader).ok(),
            KIND_WRITE_TRACE if reader.is_empty() => Some(QueryPayload::WriteTrace),
            _ => None,
        };
        Ok(Self { nonce, payload })
    }
}

fn decode_views_payload(reader: &mut Reader<'_>) -> Result<QueryPayload, WireError> {
    let digest_entries = read_digest_entries(reader)?;
    if reader.is_empty() {
        Ok(QueryPayload::ClusterViews(ClusterViewBaseline { digest_entries }))
    } else {
        Err(WireError::Malformed("trailing bytes after a query"))
    }
}

fn decode_topic_payload(reader: &mut Reader<'_>) -> Result<QueryPayload, WireError> {
    let name = std::str::from_utf8(reader.read_length_prefixed()?)
        .map_err(|_| WireError::Malformed("text that is not UTF-8"))?;
    let topic = Topic::new(name).map_err(|_| WireError::Malformed("an invalid topic name"))?;
    let value = Value::from(reader.read_length_prefixed()?);
    if reader.is_empty() {
        Ok(QueryPayload::Topic(topic, value))
    } else {
        Err(WireError::Malformed("trailing bytes after a query"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_entry_round_trips_and_flags_malformed_payloads() {
        let topic = Topic::new("news").unwrap();
        let value = Value::from("who is there?");
        let payload = QueryPayload::Topic(topic, value);
        let encoded = QueryEntry::encode(7, &payload);
        assert_eq!(QueryEntry::decode(&encoded), Ok(QueryEntry { nonce: 7, payload: Some(payload) }));
        let not_understood = Ok(QueryEntry { nonce: 7, payload: None });
        for len in 0..encoded.as_bytes().len() {
            let decoded = QueryEntry::decode(&Value::from(&encoded.as_bytes()[..len]));
            assert!(
                if len < 9 { decoded.is_err() } else { decoded == not_understood },
                "cut at {len}: {decoded:?}"
            );
        }
        assert_eq!(QueryEntry::decode(&Value::from([encoded.as_bytes(), &[0]].concat())), not_understood);
        let mut unknown_kind = encoded.as_bytes().to_vec();
        unknown_kind[0] = 200;
        assert_eq!(QueryEntry::decode(&Value::from(unknown_kind)), not_understood);
    }

    #[test]
    fn query_keys_are_validated_and_ids_depend_on_requester() {
        assert!(
            (0..MAX_OWN_QUERIES)
                .all(|slot| QueryEntry::parse_slot(&QueryEntry::slot_key(slot)) == Some(slot))
        );
        for key in
            ["tidings/query/16", "tidings/query/01", "tidings/query/", "tidings/query/x", "tidings/msg/1"]
        {
            assert_eq!(QueryEntry::parse_slot(&Key::new(key).unwrap()), None, "{key}");
        }
        assert_ne!(QueryId::from_nonce(NodeId(1), 7), QueryId::from_nonce(NodeId(2), 7));
        assert_eq!(QueryId(0xab).to_string(), "00000000000000ab");
    }
}
