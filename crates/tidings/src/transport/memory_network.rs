//! [`Network`], an in-memory network for testing programs that embed nodes.
//!
//! Each node gets a [`MemoryTransport`], which delivers datagrams and streams over tokio channels. Nothing
//! touches a socket or waits in real time, so tests can run with tokio's clock paused.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use tokio::io::duplex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::net::{DEFAULT_PORT, parse_address};
use crate::runtime::clock::{self, Clock};
use crate::runtime::resource_reservations::{IN_PROCESS_RELEASE_TIMEOUT, RETRY_INTERVAL};
use crate::transport::{ByteStream, Transport};

/// An in-memory network for tests. Clones refer to the same network.
///
/// Nodes on it need no ports, use each other's names as seeds, and follow tokio's clock. With the clock
/// paused, a test that waits for minutes takes milliseconds. `#[tokio::test(start_paused = true)]` pauses it,
/// and needs tokio's `test-util` feature.
///
/// To simulate failures, [`cut`](Self::cut) partitions the network,
/// [`Node::inject_faults`](crate::Node::inject_faults) drops or delays a node's datagrams, and
/// [`Node::stop`](crate::Node::stop) acts as a crash.
///
/// # Examples
/// ```
/// use tidings::testing::Network;
/// use tidings::Node;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), tidings::Error> {
/// let network = Network::new();
/// let ann = Node::builder("ann").network(&network).start().await?;
/// let bob = Node::builder("bob").network(&network).seeds(["ann"]).start().await?;
/// bob.set("color", "green").await?;
/// let mut watcher = ann.live_nodes().await?;
/// watcher.wait_for(|nodes| nodes.get("bob").is_some_and(|bob| bob.get("color").is_some())).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// The network's own methods cannot fail. Starting a node on it returns
/// [`Error::NameTaken`](crate::Error::NameTaken) if a node of that name is running at the same address, and
/// [`Error::Bind`](crate::Error::Bind) if a different node is. As on a real network, datagrams are dropped
/// when the receiver's queue is full.
///
/// # Cancel safety
/// All methods are synchronous, so there is nothing to cancel.
#[derive(Debug, Clone, Default)]
pub struct Network {
    shared: Arc<SharedNetwork>,
    /// The Unix time at the origin for the nodes that are started with this handle, if it is not the system's.
    wall_clock_origin: Option<Duration>,
}

#[derive(Debug, Default)]
struct SharedNetwork {
    topology: Mutex<Topology>,
    /// When the first node started, as a tokio instant and as Unix time. All nodes derive their clocks from
    /// this.
    clock_origin: OnceLock<(Instant, Duration)>,
}

/// The nodes on a network, and the partitions between them.
#[derive(Debug, Default)]
struct Topology {
    /// The address of each node name, including names that so far only appeared as seeds.
    addresses_by_name: BTreeMap<String, SocketAddr>,
    endpoints: BTreeMap<SocketAddr, NodeEndpoint>,
    /// The node names on the two sides of each partition.
    partitions: Vec<[BTreeSet<String>; 2]>,
}

/// The name and the receive queues of a running node.
#[derive(Debug)]
struct NodeEndpoint {
    name: String,
    datagram_sender: mpsc::Sender<(Vec<u8>, SocketAddr)>,
    stream_sender: mpsc::Sender<(ByteStream, SocketAddr)>,
}

/// The number of datagrams that can be queued for a node. Further ones are dropped, as on a real network.
const DATAGRAM_QUEUE_CAPACITY: usize = 4_096;
/// The number of streams that can wait for a node to accept them. Further ones are refused.
const STREAM_BACKLOG: usize = 64;
/// The number of bytes that can be in flight in each direction of a stream.
const STREAM_BUFFER_BYTES: usize = 64 << 10;

impl Network {
    /// Creates an empty network.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the address of the node `name` on this network. This is its [listen
    /// address](crate::Builder::listen) if it was started with one, and otherwise an address that is assigned
    /// on first use.
    #[must_use]
    pub fn address(&self, name: &str) -> SocketAddr {
        let mut topology = self.lock_topology();
        let [.., b, c, d] =
            u32::try_from(topology.addresses_by_name.len() + 1).unwrap_or(u32::MAX).to_be_bytes();
        *topology.addresses_by_name.entry(name.to_owned()).or_insert(([10, b, c, d], DEFAULT_PORT).into())
    }

    /// Partitions the network: no traffic passes between the nodes named in `one_side` and those in
    /// `other_side`, until [`heal`](Self::heal) is called.
    ///
    /// The partition also applies to nodes that start later, and earlier partitions remain. Streams that are
    /// already open are not interrupted.
    ///
    /// # Examples
    /// ```
    /// use tidings::testing::Network;
    /// use tidings::{Error, Node};
    ///
    /// #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// async fn main() -> Result<(), Error> {
    ///     let network = Network::new();
    ///     let ann = Node::builder("ann").network(&network).start().await?;
    ///     let bob = Node::builder("bob").network(&network).seeds(["ann"]).start().await?;
    ///     let mut watcher = ann.live_nodes().await?;
    ///     watcher.wait_for(|nodes| nodes.len() == 2).await?;
    ///     network.cut(["ann"], ["bob"]);
    ///     watcher.wait_for(|nodes| nodes.len() == 1).await?;
    ///     network.heal();
    ///     watcher.wait_for(|nodes| nodes.len() == 2).await?;
    ///     Ok(())
    /// }
    /// ```
    pub fn cut<A: Into<String>, B: Into<String>>(
        &self,
        one_side: impl IntoIterator<Item = A>,
        other_side: impl IntoIterator<Item = B>,
    ) {
        let one_side = one_side.into_iter().map(Into::into).collect();
        let other_side = other_side.into_iter().map(Into::into).collect();
        self.lock_topology().partitions.push([one_side, other_side]);
    }

    /// Removes all partitions.
    pub fn heal(&self) {
        self.lock_topology().partitions.clear();
    }

    pub(crate) fn has_several_nodes(&self) -> bool {
        self.lock_topology().endpoints.len() > 1
    }

    /// Resolves a seed, which is an IP address or a node name, with or without a port.
    pub(crate) fn resolve_seed(&self, seed: &str) -> SocketAddr {
        let name = seed.rsplit_once(':').map_or(seed, |(name, _)| name);
        parse_address(seed, DEFAULT_PORT).unwrap_or_else(|| self.address(name))
    }

    /// Waits briefly until no node called `name` runs at `address`, and returns whether that is so. A node whose
    /// last handle was dropped keeps its address until its task has ended.
    pub(crate) async fn wait_until_vacated(&self, name: &str, address: SocketAddr) -> bool {
        let deadline = Instant::now() + IN_PROCESS_RELEASE_TIMEOUT;
        while self.has_node_at(name, address) {
            if Instant::now() >= deadline {
                return false;
            }
            sleep(RETRY_INTERVAL).await;
        }
        true
    }

    /// Returns whether `address` is assigned to the node `name`, and a node is running there.
    fn has_node_at(&self, name: &str, address: SocketAddr) -> bool {
        let topology = self.lock_topology();
        topology.addresses_by_name.get(name) == Some(&address) && topology.endpoints.contains_key(&address)
    }

    /// Attaches the node `name` to the network at `address`, and returns its transport.
    pub(crate) fn bind(&self, name: &str, address: SocketAddr) -> io::Result<MemoryTransport> {
        let mut topology = self.lock_topology();
        topology.addresses_by_name.insert(name.to_owned(), address);
        if topology.endpoints.contains_key(&address) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let (datagrams, datagram_receiver) = mpsc::channel(DATAGRAM_QUEUE_CAPACITY);
        let (streams, stream_receiver) = mpsc::channel(STREAM_BACKLOG);
        topology.endpoints.insert(
            address,
            NodeEndpoint { name: name.to_owned(), datagram_sender: datagrams, stream_sender: streams },
        );
        Ok(MemoryTransport {
            network: self.clone(),
            address,
            incoming_datagrams: datagram_receiver.into(),
            incoming_streams: stream_receiver.into(),
        })
    }

    /// Returns the origin of all nodes' clocks, as a tokio instant and as Unix time.
    fn clock_origin(&self) -> (Instant, Duration) {
        let (instant, unix_time) =
            *self.shared.clock_origin.get_or_init(|| (Instant::now(), clock::unix_time()));
        (instant, self.wall_clock_origin.unwrap_or(unix_time))
    }

    fn lock_topology(&self) -> MutexGuard<'_, Topology> {
        self.shared.topology.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Topology {
    /// Returns the endpoint at `to`, unless no node runs there or a partition separates it from `from`.
    fn reachable_endpoint(&self, from: SocketAddr, to: SocketAddr) -> Option<&NodeEndpoint> {
        let receiver = self.endpoints.get(&to)?;
        let Some(sender) = self.endpoints.get(&from) else { return Some(receiver) };
        let separates_endpoints = |[one_side, other_side]: &[BTreeSet<String>; 2]| {
            (one_side.contains(&sender.name) && other_side.contains(&receiver.name))
                || (other_side.contains(&sender.name) && one_side.contains(&receiver.name))
        };
        if self.partitions.iter().any(separates_endpoints) { None } else { Some(receiver) }
    }
}

/// A node's connection to a [`Network`]. Dropping it frees the node's address.
#[derive(Debug)]
pub(crate) struct MemoryTransport {
    network: Network,
    address: SocketAddr,
    incoming_datagrams: Inbox<Vec<u8>>,
    incoming_streams: Inbox<ByteStream>,
}

/// A queue of received datagrams or streams, each with its sender's address.
type Inbox<T> = tokio::sync::Mutex<mpsc::Receiver<(T, SocketAddr)>>;

impl Transport for MemoryTransport {
    fn address(&self) -> SocketAddr {
        self.address
    }

    async fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        if let Some(endpoint) = self.network.lock_topology().reachable_endpoint(self.address, to) {
            // A full queue drops the datagram, as a real network would.
            let _ = endpoint.datagram_sender.try_send((datagram.to_vec(), self.address));
        }
        Ok(())
    }

    async fn receive(&self) -> io::Result<(Vec<u8>, SocketAddr)> {
        receive_from_inbox(&self.incoming_datagrams).await
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<ByteStream> {
        let (local_end, remote_end) = duplex(STREAM_BUFFER_BYTES);
        let connection_refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let topology = self.network.lock_topology();
        let endpoint = topology.reachable_endpoint(self.address, to).ok_or_else(connection_refused)?;
        endpoint
            .stream_sender
            .try_send((ByteStream::new(remote_end), self.address))
            .map_err(|_| connection_refused())?;
        Ok(ByteStream::new(local_end))
    }

    async fn accept(&self) -> io::Result<(ByteStream, SocketAddr)> {
        receive_from_inbox(&self.incoming_streams).await
    }
}

impl Drop for MemoryTransport {
    fn drop(&mut self) {
        self.network.lock_topology().endpoints.remove(&self.address);
    }
}

async fn receive_from_inbox<T>(inbox: &Inbox<T>) -> io::Result<(T, SocketAddr)> {
    // The channel stays open while the transport exists, because the network holds the sender.
    inbox.lock().await.recv().await.ok_or(io::ErrorKind::BrokenPipe.into())
}

/// Creates a clock that follows the virtual time of `network`, or the system's time if `network` is `None`.
pub(crate) fn clock_for(network: Option<&Network>) -> Clock {
    network.map(Network::clock_origin).map_or_else(Clock::start, Clock::simulated)
}

/// Returns a handle to `network` whose nodes have a clock of their own. It showed `unix_time` when the network's first
/// node started.
#[must_use]
pub fn with_wall_clock(network: &Network, unix_time: Duration) -> Network {
    Network { wall_clock_origin: Some(unix_time), ..network.clone() }
}
