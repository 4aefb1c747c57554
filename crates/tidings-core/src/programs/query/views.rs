//! Views: what a node lacks and believes, beside what the asker knew when it asked.

use std::collections::BTreeMap;

use crate::state::cluster::Cluster;
use crate::types::digest_entry::DigestEntry;
use crate::types::entry::Value;
use crate::types::name::{NodeId, NodeName};
use crate::types::snapshot::MemberState;
use crate::types::summary::Summary;
use crate::wire::{Reader, WireError, Writer, read_lines, size, write_lines};

/// How a node sees the others, beside what the asker knew when it asked.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct View {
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
pub(crate) struct Baseline {
    pub lines: Vec<DigestEntry>,
}

/// How many bytes of digest entries a question has at most, so that it fits a datagram.
const MOST: usize = 600;
/// How many nodes that are not live an answer names, so that it is no longer than a value.
const MOST_GONE: usize = (Value::MAX_LEN - 4 * MOST) / 9;

impl Baseline {
    /// What `cluster` has.
    pub(crate) fn of(cluster: &Cluster) -> Self {
        let recent: Vec<_> = cluster.recent().newest_first().map(|item| item.id).collect();
        let others = cluster.endpoints().ids().iter().copied().filter(|id| !recent.contains(id));
        let mut room = MOST;
        let fits = |line: &DigestEntry| {
            let left = room.checked_sub(size::line(line));
            left.inspect(|left| room = *left).is_some()
        };
        let lines = recent.iter().copied().chain(others).map(|id| cluster.line(id));
        Self { lines: lines.filter(|line| line.known().is_some()).take_while(fits).collect() }
    }
}

/// The answer of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Opinion {
    summary: Summary,
    /// Its digest entries of the owners of which it lacks something.
    lacks: Vec<DigestEntry>,
    not_live: Vec<(NodeId, MemberState)>,
}

const UNREACHABLE: u8 = 1;
const DEPARTED: u8 = 2;

impl Opinion {
    /// What `cluster` answers to a node that knows `known`.
    pub(crate) fn of(cluster: &Cluster, known: &Baseline) -> Self {
        let is_behind = |line: &&DigestEntry| cluster.compare(line).is_lt();
        let lacks = known.lines.iter().filter(is_behind).map(|line| cluster.line(line.id)).collect();
        let gone = [MemberState::Unreachable, MemberState::Departed];
        let not_live =
            gone.into_iter().flat_map(|state| cluster.roll(state).iter().map(move |&id| (id, state)));
        Self { summary: cluster.summary(), lacks, not_live: not_live.collect() }
    }

    pub(crate) fn encode(&self) -> Value {
        let mut out = Writer::default();
        out.word(self.summary.0);
        write_lines(&mut out, &self.lacks);
        for (id, state) in self.not_live.iter().take(MOST_GONE) {
            out.byte(if *state == MemberState::Departed { DEPARTED } else { UNREACHABLE });
            out.word(id.0);
        }
        Value::from(out.into_bytes())
    }

    fn decode(value: &Value) -> Result<Self, WireError> {
        let bytes = &mut Reader::new(value.as_bytes());
        let summary = Summary(bytes.word()?);
        let lacks = read_lines(bytes)?;
        let mut not_live = Vec::new();
        while !bytes.is_empty() {
            let state = match bytes.byte()? {
                UNREACHABLE => MemberState::Unreachable,
                DEPARTED => MemberState::Departed,
                _ => return Err(WireError::Malformed("an unknown state")),
            };
            not_live.push((NodeId(bytes.word()?), state));
        }
        Ok(Self { summary, lacks, not_live })
    }
}

impl View {
    /// The view of `node`, from its answer to a node that knew `known` and has `cluster` now.
    pub(crate) fn read(
        node: NodeName,
        value: &Value,
        known: &Baseline,
        cluster: &Cluster,
    ) -> Result<Self, WireError> {
        let Opinion { summary, lacks, not_live } = Opinion::decode(value)?;
        let name = |id| cluster.endpoint(id).map(|endpoint| endpoint.name().clone());
        let behind = |theirs: &DigestEntry| {
            let line = known.lines.iter().find(|line| line.id == theirs.id)?;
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
