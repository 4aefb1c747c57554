//! View queries: each node reports which updates it lacks and which nodes it considers not live.
//!
//! The requester sends its own digest entries as a baseline, and each node replies only with its differences
//! from them.

use std::collections::BTreeMap;

use crate::state::cluster::Cluster;
use crate::types::digest_entry::DigestEntry;
use crate::types::digest_summary::Summary;
use crate::types::key_value::Value;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::snapshot::MemberState;
use crate::wire::{Reader, WireError, Writer, read_digest_entries, size, write_digest_entries};

/// One node's view of the cluster, compared with the requester's state at the time of the query.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeView {
    /// The node whose view this is.
    pub node: NodeName,
    /// Whether the node has every version listed in the digest entries that the requester sent with the
    /// query. In a large cluster, only the most recently changed owners are compared.
    pub agrees: bool,
    /// The owners for which the node lacks updates, each with a lower bound on the number of missing
    /// versions.
    pub behind: BTreeMap<NodeName, u64>,
    /// The nodes that `node` considers unreachable or departed.
    pub not_live: BTreeMap<NodeName, MemberState>,
}

/// The requester's digest entries, which each node compares with its own to answer a cluster view query. If
/// not all entries fit, only the most recently changed owners are included.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClusterViewBaseline {
    pub digest_entries: Vec<DigestEntry>,
}

/// The maximum size of the digest entries in a cluster view query, in bytes, so that the query fits into a
/// datagram.
const MAX_BASELINE_BYTES: usize = 600;
/// The maximum number of non-live nodes in a reply, so that it fits into one value.
const MAX_NON_LIVE_NODES: usize = (Value::MAX_LEN - 4 * MAX_BASELINE_BYTES) / 9;

impl ClusterViewBaseline {
    /// Collects the digest entries to send in a cluster view query, most recently changed owners first.
    pub(crate) fn from_cluster(cluster: &Cluster) -> Self {
        let recent_ids: Vec<_> = cluster.recent_changes().newest_first().map(|change| change.id).collect();
        let other_ids = cluster.endpoints().ids().iter().copied().filter(|id| !recent_ids.contains(id));
        let mut remaining_bytes = MAX_BASELINE_BYTES;
        let mut digest_entries = Vec::new();
        for id in recent_ids.iter().copied().chain(other_ids) {
            let digest_entry = cluster.digest_entry(id);
            if digest_entry.known_revision().is_none() {
                continue;
            }
            let entry_bytes = size::digest_entry_len(&digest_entry);
            if entry_bytes > remaining_bytes {
                break;
            }
            remaining_bytes -= entry_bytes;
            digest_entries.push(digest_entry);
        }
        Self { digest_entries }
    }
}

/// A node's reply to a cluster view query: the updates that it lacks, and the nodes that it considers not
/// live.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClusterViewReply {
    summary: Summary,
    /// The responder's digest entries for the owners on which it is behind the requester.
    lagging_entries: Vec<DigestEntry>,
    non_live_nodes: Vec<(NodeId, MemberState)>,
}

const TAG_UNREACHABLE: u8 = 1;
const TAG_DEPARTED: u8 = 2;

impl ClusterViewReply {
    /// Builds this node's reply by comparing `cluster` with the requester's `baseline`.
    pub(crate) fn from_cluster(cluster: &Cluster, baseline: &ClusterViewBaseline) -> Self {
        let is_behind = |digest_entry: &&DigestEntry| cluster.compare_digest_entry(digest_entry).is_lt();
        let lagging_entries = baseline
            .digest_entries
            .iter()
            .filter(is_behind)
            .map(|digest_entry| cluster.digest_entry(digest_entry.id))
            .collect();
        let non_live_states = [MemberState::Unreachable, MemberState::Departed];
        let non_live_nodes = non_live_states
            .into_iter()
            .flat_map(|state| cluster.members_in(state).iter().map(move |&id| (id, state)));
        Self { summary: cluster.summary(), lagging_entries, non_live_nodes: non_live_nodes.collect() }
    }

    pub(crate) fn encode(&self) -> Value {
        let mut writer = Writer::default();
        writer.write_u64(self.summary.0);
        write_digest_entries(&mut writer, &self.lagging_entries);
        for (id, state) in self.non_live_nodes.iter().take(MAX_NON_LIVE_NODES) {
            writer.write_u8(if *state == MemberState::Departed { TAG_DEPARTED } else { TAG_UNREACHABLE });
            writer.write_u64(id.0);
        }
        Value::from(writer.into_bytes())
    }

    fn decode(value: &Value) -> Result<Self, WireError> {
        let reader = &mut Reader::new(value.as_bytes());
        let summary = Summary(reader.read_u64()?);
        let lagging_entries = read_digest_entries(reader)?;
        let mut non_live_nodes = Vec::new();
        while !reader.is_empty() {
            let state = match reader.read_u8()? {
                TAG_UNREACHABLE => MemberState::Unreachable,
                TAG_DEPARTED => MemberState::Departed,
                _ => return Err(WireError::Malformed("an unknown node state")),
            };
            non_live_nodes.push((NodeId(reader.read_u64()?), state));
        }
        Ok(Self { summary, lagging_entries, non_live_nodes })
    }
}

impl NodeView {
    /// Decodes the reply `value` from `node` to a cluster view query. `baseline` holds the digest entries
    /// that were sent with the query, and `cluster` is the requester's current state.
    pub(crate) fn from_reply(
        node: NodeName,
        value: &Value,
        baseline: &ClusterViewBaseline,
        cluster: &Cluster,
    ) -> Result<Self, WireError> {
        let ClusterViewReply { summary, lagging_entries, non_live_nodes } = ClusterViewReply::decode(value)?;
        let name_of = |id| cluster.endpoint(id).map(|endpoint| endpoint.name().clone());
        let versions_behind = |peer_entry: &DigestEntry| {
            let digest_entry =
                baseline.digest_entries.iter().find(|digest_entry| digest_entry.id == peer_entry.id)?;
            let peer_version =
                if digest_entry.generation == peer_entry.generation { peer_entry.max.0 } else { 0 };
            Some((name_of(digest_entry.id)?, digest_entry.max.0.saturating_sub(peer_version).max(1)))
        };
        let agrees = lagging_entries.is_empty() || summary == cluster.summary();
        Ok(Self {
            node,
            agrees,
            behind: lagging_entries.iter().filter_map(versions_behind).collect(),
            not_live: non_live_nodes
                .into_iter()
                .filter_map(|(id, state)| Some((name_of(id)?, state)))
                .collect(),
        })
    }
}
