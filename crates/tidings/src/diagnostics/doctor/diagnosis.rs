//! The public result types of [`Builder::diagnose`](crate::Builder::diagnose), which checks why a node cannot
//! reach its cluster.

use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::NodeName;

use crate::error::Error;

/// The findings of [`Builder::diagnose`](crate::Builder::diagnose) about this machine and the node's seeds.
#[derive(Debug)]
#[non_exhaustive]
pub struct Diagnosis {
    /// The name of the diagnosed node.
    pub name: NodeName,
    /// The address on which the node listens, or would listen if it were started.
    pub listen: SocketAddr,
    /// The address that the node advertises to other nodes.
    pub advertised: SocketAddr,
    /// Whether the node is already running. If so, its port was in use and the probes were sent from another
    /// port, so they do not show how a firewall or router treats the node's own port.
    pub runs: bool,
    /// The errors that would prevent the node from starting on this machine now, including errors in its key
    /// file.
    pub faults: Vec<Error>,
    /// The address of another process that uses the node's name, if there is one.
    pub namesake: Option<SocketAddr>,
    /// The size of the largest datagram that the node sends, in bytes.
    pub datagram: usize,
    /// The findings for each seed, or for each neighbour if the node has neighbours.
    pub seeds: Vec<SeedDiagnosis>,
}

/// The findings for one seed: whether its name resolves, and how its addresses respond.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct SeedDiagnosis {
    /// The seed's hostname or IP address, with its port.
    pub seed: String,
    /// The error from resolving the seed's name. `None` if the name resolved.
    pub error: Option<String>,
    /// The findings for each of the seed's addresses, up to 16.
    pub addresses: Vec<AddressDiagnosis>,
}

/// The results of probing one address of a seed with datagrams and a stream.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct AddressDiagnosis {
    /// The address that was probed.
    pub address: SocketAddr,
    /// Whether the address leads back to the diagnosed node itself.
    pub is_self: bool,
    /// Whether the node's socket supports the IP version of this address. If not, the address was not probed.
    pub is_covered: bool,
    /// Whether a node at this address answered a datagram.
    pub answers: bool,
    /// The error with which this machine refused to send a datagram to the address, if any.
    pub unsent: Option<String>,
    /// The result of opening a stream to the address.
    pub stream: StreamDiagnosis,
    /// The size in bytes of the largest test datagram that reached the other node and was answered.
    ///
    /// The other node pads its reply to the same size, up to its own maximum datagram size. `None` if no test
    /// datagram was answered, for example because the other node runs an older release.
    pub longest: Option<usize>,
    /// This machine's source address as the other node saw it, which reveals NAT. `None` if the other node
    /// answered none of the datagrams that test the path's size limit.
    pub seen: Option<SocketAddr>,
    /// The offset of the other node's clock from this machine's clock. `None` if the other node answered none
    /// of the datagrams that test the path's size limit.
    pub clock: Option<ClockDifference>,
    /// The fingerprint of the other node's encryption key, if the diagnosed node lacks that key.
    pub other_key: Option<String>,
    /// Whether the other node accepts only unencrypted traffic, although the diagnosed node encrypts.
    pub is_plain: bool,
}

/// The result of opening a stream (a TCP connection) to a seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StreamDiagnosis {
    /// A node of this cluster answered on the stream.
    Answered,
    /// The stream was accepted, but the other side did not answer like a node of this cluster.
    Opened,
    /// The stream was refused, because nothing listens on the port or there is no route to it.
    Refused,
    /// The connection attempt got no response.
    Silent,
}

/// The measured offset between another node's wall clock and this machine's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClockDifference {
    /// The number of milliseconds by which the other clock is ahead. Negative if that clock is behind.
    pub ahead: i64,
    /// The maximum error of the measurement: half the round-trip time plus two milliseconds.
    pub error: Duration,
}

impl ClockDifference {
    /// The largest tolerated difference between two nodes' clocks. If they differ by this much or more, the
    /// node whose clock is behind ignores the other node's clock.
    pub const MAX_TOLERATED: Duration = Duration::from_secs(24 * 3_600);

    /// Returns the absolute difference between the two clocks.
    #[must_use]
    pub fn magnitude(&self) -> Duration {
        Duration::from_millis(self.ahead.unsigned_abs())
    }
}
