//! The `Cluster` trait, through which workloads drive a simulated cluster of Tidings, chitchat or foca nodes.
//!
//! Every implementation runs in virtual time, with the same network latency, loss and round interval.

use std::time::Duration;

/// The parameters of a simulated cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClusterSetup {
    /// The number of nodes in the cluster.
    pub(crate) node_count: usize,
    /// The random seed for loss, latency and start times.
    pub(crate) seed: u64,
    /// The number of messages out of a thousand that are lost.
    pub(crate) loss_per_mille: u16,
    /// How long an unresponsive node is given before it is declared failed. `None` uses the library's
    /// default.
    pub(crate) failure_timeout: Option<Duration>,
    /// Whether to count how many times an update is sent over the network. Counting is slow for chitchat and
    /// foca.
    pub(crate) should_count_update_copies: bool,
    /// Whether the workload calls [`Cluster::take_convictions`] to learn which nodes were declared failed.
    /// chitchat has to be polled for that.
    pub(crate) should_track_convictions: bool,
    /// Whether the nodes already know each other when the workload begins. Otherwise they all start at once,
    /// with node 0 as their seed.
    pub(crate) starts_with_full_membership: bool,
}

impl ClusterSetup {
    /// Returns the setup for `node_count` nodes that already know each other. It has no message loss and the
    /// library's default failure timeout, and tracks neither update copies nor convictions.
    pub(crate) fn with_full_membership(node_count: usize, seed: u64) -> Self {
        Self {
            node_count,
            seed,
            loss_per_mille: 0,
            failure_timeout: None,
            should_count_update_copies: false,
            should_track_convictions: false,
            starts_with_full_membership: true,
        }
    }
}

/// Returns the id of the update that `node` writes with the sequence number `sequence`. The high 32 bits of
/// the id are the node's index.
pub(crate) fn update_id(node: usize, sequence: u32) -> u64 {
    (node as u64) << 32 | u64::from(sequence)
}

/// The arrival of an update at one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UpdateArrival {
    /// The id of the update, as returned by [`update_id`].
    pub(crate) update_id: u64,
    /// The virtual time of the arrival.
    pub(crate) arrived_at: Duration,
}

/// One node's decision that another node has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Conviction {
    /// The index of the node that declared `subject` failed.
    pub(crate) observer: usize,
    /// The index of the node that was declared failed.
    pub(crate) subject: usize,
    /// The virtual time at which `observer` declared `subject` failed.
    pub(crate) convicted_at: Duration,
}

/// The total traffic of a cluster since its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct TrafficTotals {
    /// The payload bytes of all messages, without UDP and IP headers.
    pub(crate) payload_bytes: u64,
    /// The number of times that an update was included in a message.
    pub(crate) update_copies_sent: u64,
}

/// A simulated cluster of one library's nodes. Rounds last one second, and a message takes 0.5 to 1.5 ms.
pub(crate) trait Cluster {
    /// Starts a cluster as described by `setup`.
    fn start(setup: &ClusterSetup) -> Self
    where
        Self: Sized;

    /// Runs the cluster for `duration` of virtual time.
    fn run_for(&mut self, duration: Duration);

    /// Returns the virtual time since the cluster started.
    fn now(&self) -> Duration;

    /// Makes `node` write the 64-byte update `update_id`, which replaces the node's previous update.
    fn write_update(&mut self, node: usize, update_id: u64);

    /// Returns the arrivals of updates since the previous call. A writer's own update does not count as an
    /// arrival.
    fn take_update_arrivals(&mut self) -> Vec<UpdateArrival>;

    /// Stops `node` permanently, without notifying the other nodes.
    fn crash(&mut self, node: usize);

    /// Pauses `node` for `duration`. Its incoming messages are queued until it resumes.
    fn stall(&mut self, node: usize, duration: Duration);

    /// Returns the convictions (one node declaring another failed) since the previous call.
    fn take_convictions(&mut self) -> Vec<Conviction>;

    /// Returns the total traffic since the cluster started.
    fn traffic(&self) -> TrafficTotals;

    /// Returns whether every node knows all other nodes and considers them live.
    fn has_full_membership(&mut self) -> bool;
}

/// The minimum and maximum one-way latency of a message, in microseconds.
pub(crate) const LATENCY_RANGE_MICROS: (u32, u32) = (500, 1_500);
/// The time between two gossip rounds of a node.
pub(crate) const ROUND_INTERVAL: Duration = Duration::from_secs(1);
