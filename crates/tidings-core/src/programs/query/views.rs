//! Views: what a node lacks and believes, beside what the asker knew when it asked.

use std::collections::BTreeMap;

use crate::state::cluster::Cluster;
use crate::types::digest_entry::DigestEntry;
use crate::types::entry::Value;
use crate::types::name::{NodeId, NodeName};
use crate::types::snapshot::MemberState;
use crate::types::summary::Summary;
use crate::wire::{Reader, WireError, Writer, read_digest_entries, size, write_digest_entries};

/// How a node sees the others, beside what the asker knew when it asked.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeView {
    /// The node.
    pub node: NodeName,
    /// Whether it lacks nothing that the asker knew, as far as that was compared.
    pub agrees: bool,
    /// The owners of which it lacks something, and by how many versions at least.
    pub behind: BTreeMap<NodeName, u64>,
    /// The nodes that are not live for it.
    pub not_live: BTreeMap<NodeName, MemberState>,
}

/// What the asker knew when it asked: all digest entries, or the youngest ones if there are many.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ViewBaseline {
    pub digest_entries: Vec<DigestEntry>,
}

/// How many bytes of digest entries a question has at most, so that it fits a datagram.
const MAX_BASELINE_BYTES: usize = 600;
/// How many nodes that are not live an answer names, so that it is no longer than a value.
const MAX_NON_LIVE_NODES: usize = (Value::MAX_LEN - 4 * MAX_BASELINE_BYTES) / 9;

impl ViewBaseline {
    /// What `cluster` has.
    pub(crate) fn from_cluster(cluster: &Cluster) -> Self {
        let recent: Vec<_> = cluster.recent_changes().newest_first().map(|item| item.id).collect();
        let others = cluster.endpoints().ids().iter().copied().filter(|id| !recent.contains(id));
        let mut room = MAX_BASELINE_BYTES;
        let fits = |line: &DigestEntry| {
            let left = room.checked_sub(size::digest_entry_len(line));
            left.inspect(|left| room = *left).is_some()
        };
        let lines = recent.iter().copied().chain(others).map(|id| cluster.digest_entry(id));
        Self {
            digest_entries: lines.filter(|line| line.known_revision().is_some()).take_while(fits).collect(),
        }
    }
}

/// The answer of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ViewReply {
    summary: Summary,
    /// Its digest entries of the owners of which it lacks something.
    lagging_entries: Vec<DigestEntry>,
    non_live_nodes: Vec<(NodeId, MemberState)>,
}

const TAG_UNREACHABLE: u8 = 1;
const TAG_DEPARTED: u8 = 2;

impl ViewReply {
    /// What `cluster` answers to a node that knows `known`.
    pub(crate) fn from_cluster(cluster: &Cluster, known: &ViewBaseline) -> Self {
        let is_behind = |line: &&DigestEntry| cluster.compare_digest_entry(line).is_lt();
        let lacks =
            known.digest_entries.iter().filter(is_behind).map(|line| cluster.digest_entry(line.id)).collect();
        let gone = [MemberState::Unreachable, MemberState::Departed];
        let not_live =
            gone.into_iter().flat_map(|state| cluster.members_in(state).iter().map(move |&id| (id, state)));
        Self { summary: cluster.summary(), lagging_entries: lacks, non_live_nodes: not_live.collect() }
    }

    pub(crate) fn encode(&self) -> Value {
        let mut out = Writer::default();
        out.write_u64(self.summary.0);
        write_digest_entries(&mut out, &self.lagging_entries);
        for (id, state) in self.non_live_nodes.iter().take(MAX_NON_LIVE_NODES) {
            out.write_u8(if *state == MemberState::Departed { TAG_DEPARTED } else { TAG_UNREACHABLE });
            out.write_u64(id.0);
        }
        Value::from(out.into_bytes())
    }

    fn decode(value: &Value) -> Result<Self, WireError> {
        let bytes = &mut Reader::new(value.as_bytes());
        let summary = Summary(bytes.read_u64()?);
        let lacks = read_digest_entries(bytes)?;
        let mut not_live = Vec::new();
        while !bytes.is_empty() {
            let state = match bytes.read_u8()? {
                TAG_UNREACHABLE => MemberState::Unreachable,
                TAG_DEPARTED => MemberState::Departed,
                _ => return Err(WireError::Malformed("an unknown state")),
            };
            not_live.push((NodeId(bytes.read_u64()?), state));
        }
        Ok(Self { summary, lagging_entries: lacks, non_live_nodes: not_live })
    }
}

impl NodeView {
    /// The view of `node`, from its answer to a node that knew `known` and has `cluster` now.
    pub(crate) fn from_reply(
        node: NodeName,
        value: &Value,
        known: &ViewBaseline,
        cluster: &Cluster,
    ) -> Result<Self, WireError> {
        let ViewReply { summary, lagging_entries: lacks, non_live_nodes: not_live } =
            ViewReply::decode(value)?;
        let name = |id| cluster.endpoint(id).map(|endpoint| endpoint.name().clone());
        let behind = |theirs: &DigestEntry| {
            let line = known.digest_entries.iter().find(|line| line.id == theirs.id)?;
            let has = if line.generation == theirs.generation { theirs.max.0 } else { 0 };
            Some((name(line.id)?, line.max.0.saturating_sub(has).max(1)))
        };
        let agrees = lacks.is_empty() || summary == cluster.summary();
        Ok(Self {
            node,
            agrees,
            behind: lacks.iter().filter_map(behind).collect(),
            not_live: not_live.into_iter().filter_map(|(id, state)| Some((name(id)?, state))).collect(),
        })
    }
}
