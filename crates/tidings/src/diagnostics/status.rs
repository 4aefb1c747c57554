//! The types in which a node reports on itself: [`Status`] and its parts.
//!
//! They are plain data, which `status_builder` fills in. With the `serde` feature, they serialise as in the
//! agent's HTTP API.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::{Generation, Mode, NodeName, StreamEnd};

/// A report on a node's health, membership and traffic at one moment. Returned by
/// [`Node::status`](crate::Node::status).
///
/// # Examples
/// ```
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), tidings::Error> {
/// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
/// let status = node.status().await?;
/// println!("{} live and {} unreachable nodes", status.live, status.unreachable);
/// for warning in &status.warnings {
///     eprintln!("warning: {warning}");
/// }
/// // A node without seeds forms a cluster of its own.
/// assert!(status.joined);
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Problems such as a failing disk or unreachable seeds do not make [`Node::status`](crate::Node::status)
/// fail. They appear in [`warnings`](Self::warnings).
///
/// # Cancel safety
/// This type is plain data, and [`Node::status`](crate::Node::status) is cancel safe.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Status {
    /// The node's name.
    pub name: NodeName,
    /// The name of the node's cluster.
    pub cluster: String,
    /// The gossip address at which other nodes reach this node.
    pub gossip: SocketAddr,
    /// The node's generation: the number of its current incarnation, which increases with every start.
    pub generation: Generation,
    /// The number of live nodes, including this one.
    pub live: usize,
    /// The number of live nodes that have stopped responding: see
    /// [`Node::unresponsive_nodes`](crate::Node::unresponsive_nodes).
    pub silent: usize,
    /// The number of unreachable nodes, which have crashed or are cut off.
    pub unreachable: usize,
    /// The number of nodes that have left the cluster and are not yet forgotten.
    pub departed: usize,
    /// A hash of the state that this node holds for all live nodes, excluding heartbeats. Two nodes with the
    /// same digest hold the same state.
    pub digest: String,
    /// The size of this node's own state, to which the [state limits](crate::Builder::state_limits) apply.
    pub own_state: StateSize,
    /// The total size of the state that this node holds for all known nodes, including itself.
    pub cluster_state: StateSize,
    /// Whether this node appears to hold the same state as its peers.
    ///
    /// This is true if all of the following hold:
    ///
    /// - The node has [joined](Self::joined).
    /// - Its latest gossip exchanges with eight different peers (or all live peers, if there are fewer) found
    ///   no difference.
    /// - Its state has not changed since those exchanges.
    pub converged: bool,
    /// The time since this node last caught up fully with a peer in a gossip exchange. A few gossip intervals
    /// are normal. It is zero if there are no peers.
    #[cfg_attr(feature = "serde", serde(rename = "lag_ms", serialize_with = "crate::serde_impls::millis"))]
    pub lag: Duration,
    /// Whether the node has joined its cluster. A node joins by fetching the state of a node that has already
    /// joined, or by starting a new cluster together with other new nodes.
    ///
    /// The nodes that the data directory lists count as seeds. A node without any seeds counts as joined. So
    /// does a node whose only seed is itself, unless it [expects others](crate::Builder::expect_others).
    pub joined: bool,
    /// Whether the node has found its cluster, but is still fetching the cluster's state and therefore has
    /// not [joined](Self::joined) yet.
    pub joining: bool,
    /// Whether the node encrypts everything that it sends, and accepts only traffic that is encrypted with
    /// one of its keys.
    pub encrypted: bool,
    /// The live nodes with which this node communicates in plaintext although it has keys: see
    /// [`Encryption::Accept`](super::Encryption::Accept).
    pub unencrypted: Vec<NodeName>,
    /// The number of gossip rounds since the node started.
    pub rounds: u64,
    /// Whether the node's gossip rounds push updates, pull them, or do both.
    #[cfg_attr(feature = "serde", serde(serialize_with = "crate::serde_impls::text"))]
    pub mode: Mode,
    /// The number of times that the node pulled state outside its gossip rounds, because a message showed
    /// that state was missing.
    pub repairs: u64,
    /// The number of bytes of keys and values that flow control lets the node write per gossip interval.
    /// `None` unless the cluster produces more updates than it can spread.
    pub write_limit: Option<u64>,
    /// The health of the node's data directory.
    pub disk: DiskHealth,
    /// The addresses to which streams have failed recently. State that is too large for one datagram is
    /// fetched from them in several datagrams instead.
    pub blocked_streams: Vec<BlockedStream>,
    /// The live nodes to which the [crash watch](crate::Builder::crash_watch) has a connection, sorted by
    /// name. There are normally two.
    pub watched: Vec<NodeName>,
    /// The number of dropped datagrams, messages or parts of messages, by reason.
    pub dropped: BTreeMap<&'static str, u64>,
    /// The traffic that the node has sent since it started.
    pub sent: Traffic,
    /// The traffic that the node has received since it started, including rejected datagrams.
    pub received: Traffic,
    /// One message for each current problem, with advice on how to fix it. Empty if the node is healthy.
    pub warnings: Vec<String>,
}

/// The size of replicated state. It includes topic messages, the protocol's own keys, and the tombstones of
/// deleted keys that have not been collected yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct StateSize {
    /// The number of keys.
    pub keys: usize,
    /// The total length of the keys and their values, in bytes.
    pub bytes: usize,
}

/// A node's counters of sent traffic and dropped messages. Returned by
/// [`Node::counters`](crate::Node::counters).
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Counters {
    /// The traffic that the node has sent since it started.
    pub sent: Traffic,
    /// The number of dropped datagrams, messages or parts of messages, by reason.
    pub dropped: BTreeMap<&'static str, u64>,
}

/// What the failure detector knows about contact with one other node. Returned by
/// [`Node::contacts`](crate::Node::contacts).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Contact {
    /// The time since the other node last showed that it is running, either directly or through another node.
    pub quiet: Duration,
    /// How long the other node has been suspected, or `None` if it is not suspected: see
    /// [`Node::unresponsive_nodes`](crate::Node::unresponsive_nodes).
    pub suspected_for: Option<Duration>,
}

/// A seed or neighbour, and whether it responds. Returned by [`Node::seeds`](crate::Node::seeds).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SeedContact {
    /// The seed as it was configured, including its port.
    pub seed: String,
    /// The addresses that the seed resolves to. Empty while its name cannot be resolved.
    pub addresses: Vec<SocketAddr>,
    /// The number of exchanges that this node has initiated with the seed since the last response.
    pub attempts: u64,
    /// The time since the seed last responded, or `None` if it never has.
    pub answered: Option<Duration>,
}

/// The health of a node's data directory. It is displayed as one lowercase word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskHealth {
    /// The node has no data directory, so nothing survives a restart.
    None,
    /// All acknowledged writes are saved.
    Well,
    /// Writes are being saved, but at startup a file was damaged or unreadable, and the node recovered its
    /// state from the remaining files. If acknowledged writes were lost, [`Status::warnings`] says so. The
    /// log has the details.
    Recovered,
    /// A file was missing at startup, or was damaged and moved aside, and its content is lost.
    Damaged,
    /// The disk is failing. Either saves return errors and writes are rejected, or the disk does not respond
    /// and writes wait.
    Failing,
}

impl fmt::Display for DiskHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Well => "well",
            Self::Recovered => "recovered",
            Self::Damaged => "damaged",
            Self::Failing => "failing",
        })
    }
}

/// A peer address to which streams (normally TCP connections) fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct BlockedStream {
    /// The address of the peer.
    pub address: SocketAddr,
    /// How the most recent stream to the peer ended.
    pub end: StreamEnd,
}

/// The amount of traffic in one direction, excluding UDP, TCP and IP headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct Traffic {
    /// The number of datagrams.
    pub datagrams: u64,
    /// The total size of the datagrams, in bytes.
    pub datagram_bytes: u64,
    /// The number of streams.
    pub streams: u64,
    /// The number of bytes transferred on streams.
    pub stream_bytes: u64,
}

impl Traffic {
    /// Counts one datagram of `bytes` bytes.
    pub(crate) fn record_datagram(&mut self, bytes: usize) {
        self.datagrams += 1;
        self.datagram_bytes += bytes as u64;
    }
}
