//! What is found, as users see it.

use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::NodeName;

use crate::error::Error;

/// What [`Builder::diagnose`](crate::Builder::diagnose) found.
#[derive(Debug)]
#[non_exhaustive]
pub struct Diagnosis {
    /// The name of the node.
    pub name: NodeName,
    /// The address that it listens on, or would.
    pub listen: SocketAddr,
    /// The address that it advertises to others.
    pub advertised: SocketAddr,
    /// Whether it runs already. Then its port was taken, and the others were asked from another one. So what a firewall or
    /// a router does with its own port is not known.
    pub runs: bool,
    /// Why the node could not start here now, or not with its keys.
    pub faults: Vec<Error>,
    /// The address of another process that has the node's name.
    pub namesake: Option<SocketAddr>,
    /// The length of the longest datagram that the node sends.
    pub datagram: usize,
    /// The seeds, or the neighbours.
    pub seeds: Vec<SeedDiagnosis>,
}

/// What is known of a seed.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct SeedDiagnosis {
    /// The seed, with its port.
    pub seed: String,
    /// Why its name was not found.
    pub error: Option<String>,
    /// Its addresses, 16 at most, and what came of asking there.
    pub addresses: Vec<AddressDiagnosis>,
}

/// How the node at an address is reached.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct AddressDiagnosis {
    /// The address.
    pub address: SocketAddr,
    /// Whether it leads back to the node that asks.
    pub is_self: bool,
    /// Whether the node listens for this family of IP. If not, nobody was asked.
    pub is_covered: bool,
    /// Whether a datagram was answered.
    pub answers: bool,
    /// Why this machine sends no datagram there.
    pub unsent: Option<String>,
    /// What came of a stream.
    pub stream: StreamDiagnosis,
    /// The length of the longest datagram that was answered by one as long, or by the longest that the other node sends.
    /// `None` if the other node is of a release that does not say how datagrams arrive.
    pub longest: Option<usize>,
    /// The address from which the other node saw the question come.
    pub seen: Option<SocketAddr>,
    /// How far the clock there is ahead.
    pub clock: Option<ClockDifference>,
    /// The fingerprint of the key that is in use there, if this node does not have it.
    pub other_key: Option<String>,
    /// Whether the node there understands only what is not encrypted, although this one encrypts.
    pub is_plain: bool,
}

/// What came of opening a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StreamDiagnosis {
    /// A node of the cluster answered.
    Answered,
    /// Something took the stream, and did not answer as a node of the cluster does.
    Opened,
    /// It was refused: nothing listens there, or the way there ends.
    Refused,
    /// Nothing came back.
    Silent,
}

/// How far two clocks are apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClockDifference {
    /// By how many milliseconds the other clock is ahead. Negative if it is behind.
    pub ahead: i64,
    /// How wrong that can be: half of the time that the answer took, and two milliseconds.
    pub error: Duration,
}

impl ClockDifference {
    /// From which difference on the node that is behind ignores the clock of the other one.
    pub const MAX_TOLERATED: Duration = Duration::from_secs(24 * 3_600);

    /// How far the clocks are apart, whichever is ahead.
    #[must_use]
    pub fn magnitude(&self) -> Duration {
        Duration::from_millis(self.ahead.unsigned_abs())
    }
}
