//! The status of a node.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use tidings_core::{Generation, Mode, NodeName, StreamEnd};

/// The status of a node at one moment. [`Node::status`](crate::Node::status) returns it.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Status {
    /// The node's name.
    pub name: NodeName,
    /// The name of its cluster.
    pub cluster: String,
    /// The address at which other nodes reach it.
    pub gossip: SocketAddr,
    /// Its generation: the number of its incarnation, which grows with each start.
    pub generation: Generation,
    /// How many nodes are live, this one included.
    pub live: usize,
    /// How many of the live nodes do not answer: see [`Node::unresponsive_nodes`](crate::Node::unresponsive_nodes).
    pub silent: usize,
    /// How many nodes are unreachable: they crashed, or are cut off.
    pub unreachable: usize,
    /// How many nodes have departed.
    pub departed: usize,
    /// A hash of all that the node holds of live nodes, without heartbeats. If two nodes have the same digest, they
    /// hold the same.
    pub digest: String,
    /// Whether this node and others hold the same. That is so if the node has [joined](Self::joined), the last
    /// exchanges with min(live peers, 8) different nodes found nothing to send either way, and nothing changed here
    /// since.
    pub converged: bool,
    /// The time since this node last had everything that another node had, after an exchange with it. Some intervals
    /// are normal. It is zero if there is no other node to ask.
    #[cfg_attr(feature = "serde", serde(rename = "lag_ms", serialize_with = "crate::serialized::millis"))]
    pub lag: Duration,
    /// Whether the node has joined its cluster: it has fetched the state of a node that had joined, or has founded the
    /// cluster together with other newcomers. A node without seeds has no other node to join, and counts as joined.
    /// So does one with no seed but itself, unless it
    /// [expects others](crate::Builder::expect_others), or its data directory names some.
    pub joined: bool,
    /// Whether the node has found its cluster, and has not [joined](Self::joined) only because it is still fetching the
    /// cluster's state.
    pub joining: bool,
    /// Whether it takes only what is encrypted with a key of its own, and encrypts all that it sends.
    pub encrypted: bool,
    /// The live nodes with which it communicates without encryption, although it has keys: see [`Encryption::Accept`].
    pub unencrypted: Vec<NodeName>,
    /// How many rounds it has had since it started.
    pub rounds: u64,
    /// In which direction updates are exchanged in its rounds.
    #[cfg_attr(feature = "serde", serde(serialize_with = "crate::serialized::text"))]
    pub mode: Mode,
    /// How often the node pulled state beside its rounds, because a message showed that the state was missing.
    pub repairs: u64,
    /// How many bytes of keys and values the node may write in an interval. There is a limit while the cluster gets
    /// more updates than it can spread, and `None` otherwise.
    pub write_limit: Option<u64>,
    /// The state of its data directory.
    pub disk: DiskHealth,
    /// Addresses to which no stream worked lately. State that is too large for a datagram comes from there in pieces.
    pub blocked_streams: Vec<BlockedStream>,
    /// How many datagrams, messages or parts of messages were dropped, by the reason.
    pub dropped: BTreeMap<&'static str, u64>,
    /// What it sent.
    pub sent: Traffic,
    /// What it received, refused datagrams included.
    pub received: Traffic,
    /// What is wrong, and what to do about it, in a sentence each. Empty if all is well.
    pub warnings: Vec<String>,
}

/// What a node sent and dropped. [`Node::counters`](crate::Node::counters) returns it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Counters {
    /// What it sent.
    pub sent: Traffic,
    /// How many datagrams, messages or parts of messages were dropped, by the reason.
    pub dropped: BTreeMap<&'static str, u64>,
}

/// A node's contact with another one. [`Node::contacts`](crate::Node::contacts) returns it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Contact {
    /// How long ago the other node last showed that it runs, to this node or to one that this node had contact with.
    pub quiet: Duration,
    /// For how long the other node has been suspected. `None` if it is not: see [`Node::unresponsive_nodes`](crate::Node::unresponsive_nodes).
    pub suspected_for: Option<Duration>,
}

/// A seed or a neighbour of a node. [`Node::seeds`](crate::Node::seeds) returns it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SeedContact {
    /// The seed as it was given, with its port.
    pub seed: String,
    /// Its addresses. There are none while its name is not found.
    pub addresses: Vec<SocketAddr>,
    /// How many exchanges this node began there since the last answer.
    pub attempts: u64,
    /// How long ago a node last answered there. `None` if none ever did.
    pub answered: Option<Duration>,
}

/// Whether a node with keys encrypts what goes between nodes. Its [text](fmt::Display) is `off`, `accept` or `on`, and
/// is read back from that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Encryption {
    /// It does not use its keys.
    Off,
    /// It encrypts for all nodes that can decrypt, and sends plain text to the others. This is for the time in which a
    /// running cluster begins to encrypt, or ends it.
    Accept,
    /// It takes nothing else, and sends nothing else.
    #[default]
    On,
}

impl fmt::Display for Encryption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Off => "off",
            Self::Accept => "accept",
            Self::On => "on",
        })
    }
}

impl FromStr for Encryption {
    type Err = UnknownEncryption;

    fn from_str(text: &str) -> Result<Self, UnknownEncryption> {
        let named = |mode: &Self| mode.to_string().eq_ignore_ascii_case(text);
        [Self::Off, Self::Accept, Self::On].into_iter().find(named).ok_or(UnknownEncryption)
    }
}

/// A text that names no [`Encryption`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("give off, accept or on")]
pub struct UnknownEncryption;

/// The state of a data directory. Its [text](fmt::Display) is one word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskHealth {
    /// There is no data directory. Nothing survives a restart.
    None,
    /// All acknowledged writes are saved.
    Well,
    /// Writes are saved. But at the start, a file was damaged or unreadable, and the node recovered its state from the
    /// others. If acknowledged writes were lost, [`Status::warnings`] says so. The log has the details.
    Recovered,
    /// At the start, a damaged file was set aside. What it held is lost.
    Damaged,
    /// The state cannot be saved, and writes are refused. Or the disk does not answer, and they wait.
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

/// An address to which no stream works.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct BlockedStream {
    /// The address.
    pub address: SocketAddr,
    /// How the last stream ended.
    pub end: StreamEnd,
}

/// How much was sent or received, without the headers of UDP, TCP and IP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct Traffic {
    /// The number of datagrams.
    pub datagrams: u64,
    /// The bytes in datagrams.
    pub datagram_bytes: u64,
    /// The number of streams.
    pub streams: u64,
    /// The bytes in streams.
    pub stream_bytes: u64,
}

impl Traffic {
    /// Counts a datagram of this many bytes.
    pub(crate) fn record_datagram(&mut self, bytes: usize) {
        self.datagrams += 1;
        self.datagram_bytes += bytes as u64;
    }
}
