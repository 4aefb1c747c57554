//! What an observed run measured.

use std::time::Duration;

use tidings_core::{RequestOutcome, RoundTargets, UnansweredReason};

use crate::{NodeIndex, TrafficCounts};

/// How a cluster behaved during a scenario. All times are simulated.
#[derive(Debug, Clone, PartialEq, Default)]
#[non_exhaustive]
pub struct Measurements {
    /// When the cluster converged. `None` if it did not, or if a broken promise ended the run.
    pub convergence: Option<Convergence>,
    /// The groups of running nodes that did not know each other at the end. Empty if there was only one group.
    pub islands: Vec<Vec<NodeIndex>>,
    /// How many nodes were running at the end.
    pub running: usize,
    /// The sets and deletes of the scenario, in order of time.
    pub writes: Vec<WriteSpread>,
    /// The change requests, in order of time.
    pub requests: Vec<RequestResult>,
    /// The crashes, in order of time.
    pub crashes: Vec<CrashDetection>,
    /// How many nodes were marked as unreachable by some node while they were running.
    pub marked_while_running: usize,
    /// The traffic of the whole run.
    pub traffic: Traffic,
    /// The traffic of the last thirty intervals, in which nothing changes. `None` if the run did not get that far.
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
    /// A node requested a change.
    Request,
    /// A fault ended.
    FaultEnd,
}

/// How soon all running nodes held the same state, saw each other as live, and saw no stopped node as live.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Convergence {
    /// The last disturbance of the run.
    pub after: Disturbance,
    /// The time from that disturbance until the nodes agreed.
    pub took: Duration,
}

/// How one write spread to the other nodes that were running when it was made.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct WriteSpread {
    /// The node that wrote.
    pub owner: NodeIndex,
    /// The key, or the first of several keys.
    pub key: String,
    /// When it was written.
    pub at: Duration,
    /// How many nodes first received it in a rumor, or by asking for what a rumor offered.
    pub by_rumor: usize,
    /// How many nodes first received it in an exchange, or in a transfer of large state.
    pub by_anti_entropy: usize,
    /// How many nodes never received it. Nodes that stopped before it could reach them are not counted.
    pub missing: usize,
    /// How long it took to reach the last node. `None` if some node never received it, or none did.
    pub took: Option<Duration>,
    /// All traffic of the cluster during that time.
    pub traffic: Option<Traffic>,
}

/// What became of a change request.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct RequestResult {
    /// The node that asked.
    pub requester: NodeIndex,
    /// The owner of the key.
    pub owner: NodeIndex,
    /// The key.
    pub key: String,
    /// The answer. `None` if the requester crashed, or the run ended, before there was one.
    pub answer: Option<Result<RequestOutcome, UnansweredReason>>,
}

/// How a crash was detected by the nodes that saw the crashed node as live.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct CrashDetection {
    /// The node that crashed.
    pub node: NodeIndex,
    /// When it crashed.
    pub at: Duration,
    /// How many nodes marked it as unreachable before it restarted.
    pub detected_by: usize,
    /// How long the last of them took. `None` unless all nodes that kept running detected the crash.
    pub took: Option<Duration>,
}

/// What all nodes together sent during some time.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
#[non_exhaustive]
pub struct Traffic {
    /// The messages and their bytes.
    pub counts: TrafficCounts,
    /// How many of [`TrafficCounts::syns`] were PULLs.
    pub pulls: u64,
    /// The gossip rounds and their targets.
    pub targets: RoundTargets,
    /// How long the nodes ran, summed over all nodes.
    pub uptime: Duration,
}

impl Traffic {
    /// The datagrams that an average node sent per second. `None` if no time passed.
    #[must_use]
    pub fn messages_per_node_second(&self) -> Option<f64> {
        self.per_node_second(self.counts.messages())
    }

    /// The bytes that an average node sent per second, in datagrams and on streams. `None` if no time passed.
    #[must_use]
    pub fn bytes_per_node_second(&self) -> Option<f64> {
        self.per_node_second(self.counts.bytes + self.counts.stream_bytes)
    }

    fn per_node_second(&self, total: u64) -> Option<f64> {
        (!self.uptime.is_zero()).then(|| total as f64 / self.uptime.as_secs_f64())
    }

    /// What was added since the totals were `earlier`.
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
