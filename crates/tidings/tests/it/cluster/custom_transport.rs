//! Tests of nodes on custom transports, which are implemented here with only the public API.

mod lookup_state_after_join;
mod lookup_state_during_backlog;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tidings::transport::{ByteStream, Transport};
use tidings::{Error, Node};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy, duplex, split};
use tokio::sync::Mutex as AsyncMutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::Instant;

/// The senders that deliver incoming datagrams and streams to one node.
type InboundSenders = (UnboundedSender<(Vec<u8>, SocketAddr)>, UnboundedSender<(ByteStream, SocketAddr)>);

/// An in-process network between nodes. Of every ten datagrams, it drops one, duplicates one, and delays one
/// until after the next.
#[derive(Default)]
struct LossyNetwork {
    senders_by_address: BTreeMap<SocketAddr, InboundSenders>,
    /// Whether to deliver every datagram once and in order instead.
    is_reliable: bool,
    datagram_count: usize,
    max_datagram_bytes: usize,
    delayed_datagram: Option<(Vec<u8>, SocketAddr, SocketAddr)>,
}

impl LossyNetwork {
    fn deliver(&self, datagram: Vec<u8>, from: SocketAddr, to: SocketAddr) {
        if let Some((datagram_sender, _)) = self.senders_by_address.get(&to) {
            // The destination node may have stopped.
            let _ = datagram_sender.send((datagram, from));
        }
    }
}

/// The transport that connects one node to the [`LossyNetwork`].
struct LossyNetworkTransport {
    network: Arc<Mutex<LossyNetwork>>,
    address: SocketAddr,
    supports_streams: bool,
    datagrams: AsyncMutex<UnboundedReceiver<(Vec<u8>, SocketAddr)>>,
    streams: AsyncMutex<UnboundedReceiver<(ByteStream, SocketAddr)>>,
}

impl LossyNetworkTransport {
    fn new(hub: &Arc<Mutex<LossyNetwork>>, last_octet: u8, has_streams: bool) -> Self {
        let address = ([10, 0, 0, last_octet], 1).into();
        let (datagram_sender, datagram_receiver) = unbounded_channel();
        let (stream_sender, stream_receiver) = unbounded_channel();
        hub.lock().unwrap().senders_by_address.insert(address, (datagram_sender, stream_sender));
        Self {
            network: Arc::clone(hub),
            address,
            supports_streams: has_streams,
            datagrams: datagram_receiver.into(),
            streams: stream_receiver.into(),
        }
    }
}

impl Transport for LossyNetworkTransport {
    fn address(&self) -> SocketAddr {
        self.address
    }

    async fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        let mut hub = self.network.lock().unwrap();
        if hub.is_reliable {
            hub.deliver(datagram.to_vec(), self.address, to);
            return Ok(());
        }
        hub.datagram_count += 1;
        hub.max_datagram_bytes = hub.max_datagram_bytes.max(datagram.len());
        match hub.datagram_count % 10 {
            3 => {}
            5 => hub.delayed_datagram = Some((datagram.to_vec(), self.address, to)),
            7 => {
                hub.deliver(datagram.to_vec(), self.address, to);
                hub.deliver(datagram.to_vec(), self.address, to);
            }
            _ => hub.deliver(datagram.to_vec(), self.address, to),
        }
        if hub.datagram_count % 10 != 5
            && let Some((datagram, from, to)) = hub.delayed_datagram.take()
        {
            hub.deliver(datagram, from, to);
        }
        Ok(())
    }

    async fn receive(&self) -> io::Result<(Vec<u8>, SocketAddr)> {
        self.datagrams.lock().await.recv().await.ok_or(io::ErrorKind::BrokenPipe.into())
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<ByteStream> {
        if !self.supports_streams {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let (local_end, remote_end) = duplex(1_000);
        let hub = self.network.lock().unwrap();
        let (_, stream_sender) = hub.senders_by_address.get(&to).ok_or(io::ErrorKind::ConnectionRefused)?;
        let send_result = stream_sender.send((ByteStream::new(remote_end), self.address));
        send_result.map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(ByteStream::new(local_end))
    }

    async fn accept(&self) -> io::Result<(ByteStream, SocketAddr)> {
        self.streams.lock().await.recv().await.ok_or(io::ErrorKind::BrokenPipe.into())
    }
}

/// Returns a value of the maximum size that compression cannot shorten.
fn incompressible_value() -> Vec<u8> {
    let mut rng = tidings_core::Rng::new(7);
    (0..8 << 10).flat_map(|_| rng.next_u64().to_le_bytes()).collect()
}

/// Starts three nodes, replicates a value of the maximum size, and then crashes the third node. Returns the
/// two remaining nodes and the network that connects them.
async fn replicate_large_value_and_crash_a_node(has_streams: bool) -> (Vec<Node>, Arc<Mutex<LossyNetwork>>) {
    let hub = Arc::default();
    let mut nodes = Vec::new();
    for (last_octet, name) in [(1, "ann"), (2, "bob"), (3, "cyd")] {
        let builder =
            Node::builder(name).transport(LossyNetworkTransport::new(&hub, last_octet, has_streams));
        nodes.push(builder.seeds(["10.0.0.1:1"]).start().await.unwrap());
        nodes[0].found().await.unwrap();
    }
    let large_value = incompressible_value();
    nodes[0].set("large", &large_value).await.unwrap();
    for node in &nodes {
        let mut live_nodes = node.live_nodes().await.unwrap();
        let replicated = live_nodes.wait_for(|live_nodes| {
            live_nodes.len() == 3 && live_nodes.get("ann").unwrap().get("large").is_some()
        });
        assert_eq!(
            replicated.await.unwrap().get("ann").unwrap().get("large").unwrap().as_bytes(),
            large_value
        );
    }
    nodes.remove(2).stop().await;
    for node in &nodes {
        node.live_nodes().await.unwrap().wait_for(|live_nodes| live_nodes.len() == 2).await.unwrap();
    }
    (nodes, hub)
}

#[tokio::test(start_paused = true)]
async fn a_transport_without_streams_replicates_large_values() {
    let (nodes, hub) = replicate_large_value_and_crash_a_node(false).await;
    let status = nodes[1].status().await.unwrap();
    assert_eq!((status.warnings, status.blocked_streams), (vec![], vec![]));
    assert_eq!(status.received.stream_bytes, 0);
    assert!((1_000..=1_200).contains(&hub.lock().unwrap().max_datagram_bytes));
}

#[tokio::test(start_paused = true)]
async fn large_values_use_streams_when_supported() {
    let (nodes, _) = replicate_large_value_and_crash_a_node(true).await;
    let status = nodes[1].status().await.unwrap();
    assert!(status.received.stream_bytes > 64 << 10, "{status:?}");
    assert_eq!(status.warnings, Vec::<String>::new());
}

/// The operation that hangs or fails in a [`FaultyTransport`].
#[derive(Clone, Copy, PartialEq)]
enum FaultyOperation {
    Sending,
    Connecting,
    Receiving,
}

/// A transport whose `connect` always hangs. Optionally, `send` also hangs, or `receive` fails.
struct FaultyTransport {
    inner: LossyNetworkTransport,
    faulty_operation: FaultyOperation,
    /// A token whose reference count shows the test whether this transport has been dropped.
    _drop_token: Arc<()>,
}

impl Transport for FaultyTransport {
    fn address(&self) -> SocketAddr {
        self.inner.address
    }

    async fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        if self.faulty_operation == FaultyOperation::Sending {
            std::future::pending::<()>().await;
        }
        self.inner.send(datagram, to).await
    }

    async fn receive(&self) -> io::Result<(Vec<u8>, SocketAddr)> {
        let received = self.inner.receive().await;
        if self.faulty_operation == FaultyOperation::Receiving {
            Err(io::Error::other("torn"))
        } else {
            received
        }
    }

    async fn connect(&self, _: SocketAddr) -> io::Result<ByteStream> {
        std::future::pending().await
    }
}

async fn start_with_faulty_transport(faulty_operation: FaultyOperation) -> (Node, Node, Arc<()>) {
    let hub = Arc::default();
    let drop_token = Arc::new(());
    let ann =
        Node::builder("ann").transport(LossyNetworkTransport::new(&hub, 1, true)).start().await.unwrap();
    ann.set("large", incompressible_value()).await.unwrap();
    let transport = FaultyTransport {
        inner: LossyNetworkTransport::new(&hub, 2, true),
        faulty_operation,
        _drop_token: Arc::clone(&drop_token),
    };
    let bob = Node::builder("bob").transport(transport).seeds(["10.0.0.1:1"]).start().await.unwrap();
    (ann, bob, drop_token)
}

#[tokio::test(start_paused = true)]
async fn the_node_stays_responsive_while_sends_hang() {
    let (_ann, bob, _) = start_with_faulty_transport(FaultyOperation::Sending).await;
    bob.set("color", "green").await.unwrap();
    let status = bob.status().await.unwrap();
    assert!(status.dropped["unsendable"] > 0);
    assert!(
        status
            .warnings
            .iter()
            .any(|warning| warning.contains("(the custom transport timed out while sending)")),
        "{status:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn keeps_receiving_after_transport_errors() {
    let (ann, bob, _) = start_with_faulty_transport(FaultyOperation::Receiving).await;
    loop {
        tokio::time::sleep(Duration::from_millis(1)).await;
        let requested_at = Instant::now();
        let error_count = bob.status().await.unwrap().dropped.get("socket").copied().unwrap_or_default();
        assert!(requested_at.elapsed().is_zero(), "the node answers while it rests from an error");
        if error_count == 3 {
            break;
        }
    }
    assert!(ann.status().await.unwrap().received.datagrams > 0);
}

/// The transport must be released even if a stream is still connecting.
#[tokio::test(start_paused = true)]
async fn stopping_a_node_drops_the_transport() {
    let (_ann, bob, drop_token) = start_with_faulty_transport(FaultyOperation::Connecting).await;
    while bob.status().await.unwrap().sent.streams == 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(Arc::strong_count(&drop_token), 2);
    bob.stop().await;
    assert_eq!(Arc::strong_count(&drop_token), 1);
}

#[tokio::test]
async fn custom_transport_rejects_reuse_diagnosis_and_port_zero() {
    let hub = Arc::default();
    let builder = Node::builder("ann").transport(LossyNetworkTransport::new(&hub, 1, false));
    let _ann = builder.clone().start().await.unwrap();
    let error = builder.clone().start().await.unwrap_err();
    assert!(error.to_string().contains("already been used by another node"), "{error}");
    assert_eq!(error.suggested_fix().unwrap(), "create a new transport each time you start a node");
    let error = builder.diagnose().await.expect_err("there is no UDP");
    assert!(
        matches!(error, Error::Bind { .. }) && error.to_string().contains("only over UDP and TCP"),
        "{error}"
    );
    let portless_transport = LossyNetworkTransport {
        address: ([10, 0, 0, 1], 0).into(),
        ..LossyNetworkTransport::new(&hub, 1, false)
    };
    let error = Node::builder("ann").transport(portless_transport).start().await.unwrap_err();
    assert!(matches!(error, Error::Advertise { .. }));
}

/// A transport whose streams pause for the given time after every 1,000 bytes that they receive.
struct ThrottledTransport(LossyNetworkTransport, Duration);

impl Transport for ThrottledTransport {
    fn address(&self) -> SocketAddr {
        self.0.address
    }

    async fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        self.0.send(datagram, to).await
    }

    async fn receive(&self) -> io::Result<(Vec<u8>, SocketAddr)> {
        self.0.receive().await
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<ByteStream> {
        let (local_end, relay_local_end) = duplex(1_000);
        let (relay_remote_end, remote_end) = duplex(1_000);
        let send_result = self.0.network.lock().unwrap().senders_by_address[&to]
            .1
            .send((ByteStream::new(remote_end), self.0.address));
        send_result.map_err(|_| io::ErrorKind::ConnectionRefused)?;
        let (mut requests, mut to_local) = split(relay_local_end);
        let (mut responses, mut to_remote) = split(relay_remote_end);
        let pause = self.1;
        tokio::spawn(async move { copy(&mut requests, &mut to_remote).await });
        tokio::spawn(async move {
            let mut chunk = [0; 1_000];
            while let Ok(len @ 1..) = responses.read(&mut chunk).await {
                to_local.write_all(&chunk[..len]).await?;
                tokio::time::sleep(pause).await;
            }
            io::Result::Ok(())
        });
        Ok(ByteStream::new(local_end))
    }
}

/// Starts a node with a 64 KiB value, and a new node that joins it over throttled streams. Returns the new
/// node's status once it has joined.
async fn join_over_throttled_streams(pause: Duration) -> tidings::diagnostics::Status {
    let hub = Arc::default();
    let ann =
        Node::builder("ann").transport(LossyNetworkTransport::new(&hub, 1, true)).start().await.unwrap();
    ann.set("large", incompressible_value()).await.unwrap();
    let transport = ThrottledTransport(LossyNetworkTransport::new(&hub, 2, true), pause);
    let bob = Node::builder("bob").transport(transport).seeds(["10.0.0.1:1"]).start().await.unwrap();
    while !bob.status().await.unwrap().joined {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(bob.get("ann", "large").await.unwrap().is_some(), "it has joined without the state");
    bob.status().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_slow_but_progressing_stream_does_not_time_out() {
    let status = join_over_throttled_streams(Duration::from_secs(1)).await;
    assert!((64 << 10..68 << 10).contains(&status.received.stream_bytes), "one copy: {status:?}");
    assert_eq!(status.blocked_streams, []);
}

#[tokio::test(start_paused = true)]
async fn status_names_the_peer_of_a_stalled_stream() {
    let status = join_over_throttled_streams(Duration::from_secs(3_600)).await;
    let is_stall_warning =
        |warning: &String| warning.starts_with("a TCP transfer to 10.0.0.1:1 (ann) stalled: ");
    assert!(status.warnings.iter().any(is_stall_warning), "{status:?}");
}

/// A transport that takes 90 ms for each datagram that it sends, like a node that is starved of CPU time.
struct SlowTransport(LossyNetworkTransport);

impl Transport for SlowTransport {
    fn address(&self) -> SocketAddr {
        self.0.address()
    }

    async fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        tokio::time::sleep(Duration::from_millis(90)).await;
        self.0.send(datagram, to).await
    }

    async fn receive(&self) -> io::Result<(Vec<u8>, SocketAddr)> {
        self.0.receive().await
    }
}

#[tokio::test(start_paused = true)]
async fn overloaded_seed_drops_its_backlog_and_answers_a_new_node() {
    let hub = Arc::default();
    let transport = |last_octet| LossyNetworkTransport::new(&hub, last_octet, false);
    let eavesdropper = transport(9);
    let _bob = Node::builder("bob").transport(transport(2)).seeds(["10.0.0.9:1"]).start().await.unwrap();
    let (request, _) = eavesdropper.receive().await.unwrap();

    let seed = Node::builder("ann").transport(SlowTransport(transport(1))).start().await.unwrap();
    // Answering all of these would take 27 seconds.
    for port in 1_000..1_300 {
        hub.lock().unwrap().deliver(request.clone(), ([10, 0, 0, 2], port).into(), seed.address());
    }
    let cyd = Node::builder("cyd").transport(transport(3)).seeds(["10.0.0.1:1"]).start().await.unwrap();
    tokio::time::timeout(Duration::from_secs(10), cyd.joined()).await.expect("cyd joins").unwrap();
    assert!(seed.status().await.unwrap().dropped["stale"] > 200);
}
