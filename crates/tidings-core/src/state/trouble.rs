//! The failure detector's record of a troubled peer: one that fails probes, is down, or has recently recovered.
//!
//! Most peers have no such record.

use crate::state::suspicion::Suspicion;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::time::Moment;

/// Everything that the failure detector remembers about one peer, apart from the statistics of its heartbeats.
#[derive(Debug, Clone, Default)]
pub(crate) struct Trouble {
    /// The failed probes since the last contact with the peer.
    pub suspicion: Option<Box<Suspicion>>,
    /// Present while lookups omit the peer and introductions call it unreachable. An unreachable peer always has
    /// an outage, and a live peer has one while the verdict on it is held back.
    pub outage: Option<Outage>,
    pub recovery: Option<Recovery>,
    pub refutation: Option<Refutation>,
}

impl Trouble {
    pub(crate) fn is_empty(&self) -> bool {
        self.suspicion.is_none()
            && self.outage.is_none()
            && self.recovery.is_none()
            && self.refutation.is_none()
    }
}

/// The time for which a peer is considered down. Only fresh proof that the peer is running ends it.
#[derive(Debug, Clone)]
pub(crate) struct Outage {
    pub began_at: Moment,
    /// When the peer stopped responding. Earlier signs of life are no news.
    pub unanswered_since: Moment,
    /// When the first news arrived that the peer may be back. A sign of life that is produced later is proof.
    pub news_at: Option<Moment>,
    /// Whether the evidence justified a verdict on the current incarnation, so that its return starts flap
    /// damping.
    pub is_conclusive: bool,
    /// Present if the crash watch found that the process has ended.
    pub crash: Option<CrashEvidence>,
}

impl Outage {
    pub(crate) fn new(now: Moment, unanswered_since: Moment) -> Self {
        Self { began_at: now, unanswered_since, news_at: None, is_conclusive: false, crash: None }
    }
}

/// The end of an outage, which flap damping follows.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Recovery {
    pub at: Moment,
    /// The node whose message brought the proof.
    pub reporter: NodeId,
}

/// A sign of life that this node spreads, because other nodes suspect the peer or consider it unreachable.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Refutation {
    pub alive_at: Moment,
    /// The round in which this node began to spread it.
    pub round: u64,
}

/// The reasons for concluding that an unreachable node's process has ended.
///
/// In addition to what the fields say, the node's machine refused both TCP and UDP on the gossip port, and a
/// probe got no response.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct CrashEvidence {
    /// Whether the local node saw its own watch connection to the crashed node close. Otherwise, another
    /// node's report started the check.
    pub was_watch_closed: bool,
    /// The first other node that also found the ports closed. `None` if no other node was live.
    pub confirmed_by: Option<NodeName>,
}
