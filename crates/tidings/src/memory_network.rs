//! A network in memory, for the tests of programs that embed nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use tokio::io::duplex;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::clock;
use crate::seeds::{DEFAULT_PORT, parse_address};
use crate::transport::{ByteStream, Transport};

/// A network in memory, for tests. Nodes in it need no ports, find each other by their names, and use tokio's clock.
/// With a paused clock, a test that waits for minutes takes milliseconds.
///
/// ```
/// use tidings::{Network, Node};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), tidings::Error> {
/// let network = Network::new();
/// let ann = Node::builder("ann").network(&network).start().await?;
/// let bob = Node::builder("bob").network(&network).seeds(["ann"]).start().await?;
/// bob.set("color", "green").await?;
/// let mut live = ann.live().await?;
/// live.wait_for(|nodes| nodes.get("bob").is_some_and(|bob| bob.get("color").is_some())).await?;
/// # Ok(())
/// # }
/// ```
///
/// In a test, `#[tokio::test(start_paused = true)]` pauses the clock. It needs tokio's feature `test-util`.
/// [`cut`](Self::cut) splits the network. [`Node::inject_faults`](crate::Node::inject_faults) loses and delays what a node sends, and
/// [`Node::stop`](crate::Node::stop) lets it crash.
#[derive(Debug, Clone, Default)]
pub struct Network(Arc<SharedNetwork>);

#[derive(Debug, Default)]
struct SharedNetwork {
    topology: Mutex<Topology>,
    /// When the first node started, on tokio's clock and on the wall clock. All nodes go by these.
    epoch: OnceLock<(Instant, Duration)>,
}

#[derive(Debug, Default)]
struct Topology {
    /// The addresses of names.
    addresses_by_name: BTreeMap<String, SocketAddr>,
    endpoints: BTreeMap<SocketAddr, Endpoint>,
    /// The nodes on both sides of each cut.
    partitions: Vec<[BTreeSet<String>; 2]>,
}

/// An address at which a node runs.
#[derive(Debug)]
struct Endpoint {
    name: String,
    datagrams: mpsc::Sender<(Vec<u8>, SocketAddr)>,
    streams: mpsc::Sender<(ByteStream, SocketAddr)>,
}

/// How many datagrams and streams wait for a node at most. What comes then is lost or refused, as on a real network.
const DATAGRAM_QUEUE_CAPACITY: usize = 4_096;
const STREAM_BACKLOG: usize = 64;
/// How many bytes are on their way on a stream.
const STREAM_BUFFER_BYTES: usize = 64 << 10;

impl Network {
    /// An empty network.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The address of the node `name` in this network: the one that its builder has for `listen`, or else a free one.
    #[must_use]
    pub fn address(&self, name: &str) -> SocketAddr {
        let mut places = self.lock_topology();
        let [.., b, c, d] =
            u32::try_from(places.addresses_by_name.len() + 1).unwrap_or(u32::MAX).to_be_bytes();
        *places.addresses_by_name.entry(name.to_owned()).or_insert(([10, b, c, d], DEFAULT_PORT).into())
    }

    /// Cuts the network between the nodes with these names: nothing from one side arrives at the other one, until
    /// [`heal`](Self::heal). Nodes that start later count, too. Earlier cuts stay. Streams that are open go on to their
    /// end.
    ///
    /// ```
    /// use tidings::{Error, Network, Node};
    ///
    /// #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// async fn main() -> Result<(), Error> {
    ///     let network = Network::new();
    ///     let ann = Node::builder("ann").network(&network).start().await?;
    ///     let bob = Node::builder("bob").network(&network).seeds(["ann"]).start().await?;
    ///     let mut live = ann.live().await?;
    ///     live.wait_for(|nodes| nodes.len() == 2).await?;
    ///     network.cut(["ann"], ["bob"]);
    ///     live.wait_for(|nodes| nodes.len() == 1).await?;
    ///     network.heal();
    ///     live.wait_for(|nodes| nodes.len() == 2).await?;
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

    /// Ends all cuts.
    pub fn heal(&self) {
        self.lock_topology().partitions.clear();
    }

    /// The address of a seed: an address, or the name of a node, with or without a port.
    pub(crate) fn resolve_seed(&self, seed: &str) -> SocketAddr {
        let name = seed.rsplit_once(':').map_or(seed, |(name, _)| name);
        parse_address(seed, DEFAULT_PORT).unwrap_or_else(|| self.address(name))
    }

    /// Whether a node of this name runs at `address`.
    pub(crate) fn has_node_at(&self, name: &str, address: SocketAddr) -> bool {
        let places = self.lock_topology();
        places.addresses_by_name.get(name) == Some(&address) && places.endpoints.contains_key(&address)
    }

    /// Gives the node `name` the place at `address`.
    pub(crate) fn bind(&self, name: &str, address: SocketAddr) -> io::Result<MemoryTransport> {
        let mut places = self.lock_topology();
        places.addresses_by_name.insert(name.to_owned(), address);
        if places.endpoints.contains_key(&address) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let (datagrams, inbox) = mpsc::channel(DATAGRAM_QUEUE_CAPACITY);
        let (streams, opened) = mpsc::channel(STREAM_BACKLOG);
        places.endpoints.insert(address, Endpoint { name: name.to_owned(), datagrams, streams });
        Ok(MemoryTransport {
            network: self.clone(),
            address,
            incoming_datagrams: inbox.into(),
            incoming_streams: opened.into(),
        })
    }

    /// When the clocks of all nodes began: tokio's, and the wall clock since 1970.
    pub(crate) fn epoch(&self) -> (Instant, Duration) {
        *self.0.epoch.get_or_init(|| (Instant::now(), clock::unix_time()))
    }

    fn lock_topology(&self) -> MutexGuard<'_, Topology> {
        self.0.topology.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Topology {
    /// What is open at `to`, if nothing is cut on the way from `from`.
    fn reachable_endpoint(&self, from: SocketAddr, to: SocketAddr) -> Option<&Endpoint> {
        let there = self.endpoints.get(&to)?;
        let here = self.endpoints.get(&from).map(|open| &open.name);
        let is_between = |[one, other]: &[BTreeSet<String>; 2]| {
            let has =
                |side: &BTreeSet<String>, name: Option<&String>| name.is_some_and(|name| side.contains(name));
            has(one, here) && other.contains(&there.name) || has(other, here) && one.contains(&there.name)
        };
        Some(there).filter(|_| !self.partitions.iter().any(is_between))
    }
}

/// Where a node is in a network. Its address is free again once this is dropped.
#[derive(Debug)]
pub(crate) struct MemoryTransport {
    network: Network,
    address: SocketAddr,
    incoming_datagrams: Inbox<Vec<u8>>,
    incoming_streams: Inbox<ByteStream>,
}

/// What came in, and from where.
type Inbox<T> = tokio::sync::Mutex<mpsc::Receiver<(T, SocketAddr)>>;

impl Transport for MemoryTransport {
    fn address(&self) -> SocketAddr {
        self.address
    }

    async fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        if let Some(there) = self.network.lock_topology().reachable_endpoint(self.address, to) {
            // If there is no room, the datagram is lost.
            let _ = there.datagrams.try_send((datagram.to_vec(), self.address));
        }
        Ok(())
    }

    async fn receive(&self) -> io::Result<(Vec<u8>, SocketAddr)> {
        receive_from_inbox(&self.incoming_datagrams).await
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<ByteStream> {
        let (here, there) = duplex(STREAM_BUFFER_BYTES);
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let places = self.network.lock_topology();
        let open = places.reachable_endpoint(self.address, to).ok_or_else(refused)?;
        open.streams.try_send((ByteStream::new(there), self.address)).map_err(|_| refused())?;
        Ok(ByteStream::new(here))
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
    // The network has the other end as long as the place is there.
    inbox.lock().await.recv().await.ok_or(io::ErrorKind::BrokenPipe.into())
}
