//! The results that the observer reports for a scenario run: convergence, write propagation, crash detection
//! and traffic.

use std::time::Duration;

use tidings_core::{RequestOutcome, RoundTargets, UnansweredReason};

use crate::{NodeIndex, TrafficCounts};

/// The measured behaviour of a cluster during one scenario run. All times are simulated.
#[derive(Debug, Clone, PartialEq, Default)]
#[non_exhaustive]
pub struct Measurements {
    /// How long the cluster took to converge, or `None` if it did not converge or an invariant violation
    /// ended the run.
    pub convergence: Option<Convergence>,
    /// The groups of running nodes that did not know each other at the end. Empty if there was only one
    /// group.
    pub islands: Vec<Vec<NodeIndex>>,
    /// The number of nodes that were running at the end.
    pub running: usize,
    /// The propagation of each set and delete in the scenario, in chronological order.
    pub writes: Vec<WriteSpread>,
    /// The time that each message took to each subscriber, in no particular order.
    pub message_delays: Vec<Duration>,
    /// The result of each change request, in chronological order.
    pub requests: Vec<RequestResult>,
    /// The detection of each crash, in chronological order.
    pub crashes: Vec<CrashDetection>,
    /// The number of nodes that some peer marked as unreachable while they were running.
    pub marked_while_running: usize,
    /// The traffic of the whole run.
    pub traffic: Traffic,
    /// The traffic of the idle cluster during the last thirty gossip intervals, or `None` if the run ended
    /// before the cluster was idle for that long.
    pub at_rest: Option<Traffic>,
}

/// An event after which the nodes have to converge again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Disturbance {
    /// A node started or restarted.
    #[default]
    Start,
    /// A node crashed.
    Crash,
    /// A node began to leave, or was removed.
    Departure,
    /// A node set or deleted a key, or published a message.
    Write,
    /// A node asked another node to change one of that node's keys.
    Request,
    /// A fault ended.
    FaultEnd,
}

/// The time until all running nodes held the same state, considered each other live, and considered no
/// stopped node live.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Convergence {
    /// The last event that the nodes had to converge after, such as a write or a crash.
    pub after: Disturbance,
    /// The time from the last disturbance (the `after` field) until all nodes agreed.
    pub took: Duration,
}

/// The propagation of one write to the other nodes that were running when it was made.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct WriteSpread {
    /// The node that made the write.
    pub owner: NodeIndex,
    /// The written key, or the first key if the write changed several.
    pub key: String,
    /// When the write was made, measured from the start of the simulation.
    pub at: Duration,
    /// The number of nodes that first received the write through a rumor, which either carried the write or
    /// prompted the node to request it.
    pub by_rumor: usize,
    /// The number of nodes that first received the write in a gossip exchange or a transfer of large state.
    pub by_anti_entropy: usize,
    /// The number of nodes that never received the write, not counting nodes that stopped before it reached
    /// them.
    pub missing: usize,
    /// The time that the write took to reach the last node, or `None` if any node missed it or there was no
    /// receiver.
    pub took: Option<Duration>,
    /// The traffic of the whole cluster while the write was spreading, or `None` if `took` is `None`.
    pub traffic: Option<Traffic>,
}

/// The result of one change request, in which a node asked a key's owner to change that key.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct RequestResult {
    /// The node that sent the request.
    pub requester: NodeIndex,
    /// The owner of the key.
    pub owner: NodeIndex,
    /// The key to be changed.
    pub key: String,
    /// The outcome of the request, or `None` if the requester crashed or the run ended before there was one.
    pub answer: Option<Result<RequestOutcome, UnansweredReason>>,
}

/// How quickly one crash was detected by the nodes that considered the crashed node live when it crashed.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct CrashDetection {
    /// The node that crashed.
    pub node: NodeIndex,
    /// When the node crashed, measured from the start of the simulation.
    pub at: Duration,
    /// The number of nodes that marked the crashed node as unreachable before it restarted.
    pub detected_by: usize,
    /// The time from the crash until the last node detected it, or `None` if some node that kept running
    /// never detected it.
    pub took: Option<Duration>,
}

/// The combined traffic of all nodes during a period of the run.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
#[non_exhaustive]
pub struct Traffic {
    /// The number of messages of each type, and their total size.
    pub counts: TrafficCounts,
    /// The number of PULL messages. They are also included in [`TrafficCounts::syns`].
    pub pulls: u64,
    /// The number of gossip rounds, and how often they contacted a live node, an unreachable node or a seed.
    pub targets: RoundTargets,
    /// The running time during the period, summed over all nodes.
    pub uptime: Duration,
}

impl Traffic {
    /// Returns the average number of datagrams sent per node and second, or `None` if `uptime` is zero.
    #[must_use]
    pub fn messages_per_node_second(&self) -> Option<f64> {
        self.per_node_second(self.counts.messages())
    }

    /// Returns the average number of bytes sent per node and second, in datagrams and on streams, or `None`
    /// if `uptime` is zero.
    #[must_use]
    pub fn bytes_per_node_second(&self) -> Option<f64> {
        self.per_node_second(self.counts.bytes + self.counts.stream_bytes)
    }

    fn per_node_second(&self, total: u64) -> Option<f64> {
        (!self.uptime.is_zero()).then(|| total as f64 / self.uptime.as_secs_f64())
    }

    /// Returns the traffic since the `earlier` totals were recorded.
    pub(super) fn since(self, earlier: Self) -> Self {
        let mut targets = self.targets;
        targets.rounds -= earlier.targets.rounds;
        targets.live -= earlier.targets.live;
        targets.unreachable -= earlier.targets.unreachable;
        targets.seed -= earlier.targets.seed;
        Self {
            counts: self.counts - earlier.counts,
            pulls: self.pulls - earlier.pulls,
            targets,
            uptime: self.uptime - earlier.uptime,
        }
    }
}
