//! Nodes over transports that are written here, with public names alone.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tidings::{ByteStream, Error, Node, Transport};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy, duplex, split};
use tokio::sync::Mutex as AsyncMutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::Instant;

/// Where the datagrams and the streams of a node come in.
type Doors = (UnboundedSender<(Vec<u8>, SocketAddr)>, UnboundedSender<(ByteStream, SocketAddr)>);

/// Carries datagrams between nodes. Of ten, it loses one, repeats one, and lets another one wait for the next.
#[derive(Default)]
struct Hub {
    doors: BTreeMap<SocketAddr, Doors>,
    datagrams: usize,
    longest: usize,
    late: Option<(Vec<u8>, SocketAddr, SocketAddr)>,
}

impl Hub {
    fn deliver(&self, datagram: Vec<u8>, from: SocketAddr, to: SocketAddr) {
        // Nobody may be there any more.
        let _ = self.doors.get(&to).map(|(datagrams, _)| datagrams.send((datagram, from)));
    }
}

/// A node's place at the hub.
struct Place {
    hub: Arc<Mutex<Hub>>,
    address: SocketAddr,
    has_streams: bool,
    datagrams: AsyncMutex<UnboundedReceiver<(Vec<u8>, SocketAddr)>>,
    streams: AsyncMutex<UnboundedReceiver<(ByteStream, SocketAddr)>>,
}

impl Place {
    fn new(hub: &Arc<Mutex<Hub>>, last: u8, has_streams: bool) -> Self {
        let address = ([10, 0, 0, last], 1).into();
        let (datagrams, inbox) = unbounded_channel();
        let (streams, opened) = unbounded_channel();
        hub.lock().unwrap().doors.insert(address, (datagrams, streams));
        Self { hub: Arc::clone(hub), address, has_streams, datagrams: inbox.into(), streams: opened.into() }
    }
}

impl Transport for Place {
    fn address(&self) -> SocketAddr {
        self.address
    }

    async fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        let mut hub = self.hub.lock().unwrap();
        hub.datagrams += 1;
        hub.longest = hub.longest.max(datagram.len());
        match hub.datagrams % 10 {
            3 => {}
            5 => hub.late = Some((datagram.to_vec(), self.address, to)),
            7 => (0..2).for_each(|_| hub.deliver(datagram.to_vec(), self.address, to)),
            _ => hub.deliver(datagram.to_vec(), self.address, to),
        }
        if hub.datagrams % 10 != 5
            && let Some((datagram, from, to)) = hub.late.take()
        {
            hub.deliver(datagram, from, to);
        }
        Ok(())
    }

    async fn receive(&self) -> io::Result<(Vec<u8>, SocketAddr)> {
        self.datagrams.lock().await.recv().await.ok_or(io::ErrorKind::BrokenPipe.into())
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<ByteStream> {
        if !self.has_streams {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let (here, there) = duplex(1_000);
        let hub = self.hub.lock().unwrap();
        let (_, streams) = hub.doors.get(&to).ok_or(io::ErrorKind::ConnectionRefused)?;
        let opened = streams.send((ByteStream::new(there), self.address));
        opened.map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(ByteStream::new(here))
    }

    async fn accept(&self) -> io::Result<(ByteStream, SocketAddr)> {
        self.streams.lock().await.recv().await.ok_or(io::ErrorKind::BrokenPipe.into())
    }
}

/// Ann writes the largest value, and the others get it. Then one of them crashes.
async fn share_and_crash(has_streams: bool) -> (Vec<Node>, Arc<Mutex<Hub>>) {
    let hub = Arc::default();
    let mut nodes = Vec::new();
    for (last, name) in [(1, "ann"), (2, "bob"), (3, "cyd")] {
        let builder = Node::builder(name).transport(Place::new(&hub, last, has_streams));
        nodes.push(builder.seeds(["10.0.0.1:1"]).start().await.unwrap());
    }
    let large = vec![7; 64 << 10];
    nodes[0].set("large", &large).await.unwrap();
    for node in &nodes {
        let mut live = node.live_nodes().await.unwrap();
        let all = live.wait_for(|live| live.len() == 3 && live.get("ann").unwrap().get("large").is_some());
        assert_eq!(all.await.unwrap().get("ann").unwrap().get("large").unwrap().as_bytes(), large);
    }
    nodes.remove(2).stop().await;
    for node in &nodes {
        node.live_nodes().await.unwrap().wait_for(|live| live.len() == 2).await.unwrap();
    }
    (nodes, hub)
}

#[tokio::test(start_paused = true)]
async fn datagrams_are_enough() {
    let (nodes, hub) = share_and_crash(false).await;
    let status = nodes[1].status().await.unwrap();
    assert_eq!((status.warnings, status.blocked_streams), (vec![], vec![]));
    assert_eq!(status.received.stream_bytes, 0);
    assert!((1_000..=1_200).contains(&hub.lock().unwrap().longest));
}

#[tokio::test(start_paused = true)]
async fn streams_carry_what_is_large() {
    let (nodes, _) = share_and_crash(true).await;
    let status = nodes[1].status().await.unwrap();
    assert!(status.received.stream_bytes > 64 << 10, "{status:?}");
    assert_eq!(status.warnings, Vec::<String>::new());
}

/// What stands still in a [`Stuck`] transport.
#[derive(Clone, Copy, PartialEq)]
enum Still {
    Sending,
    Connecting,
    Receiving,
}

/// A transport of which a part does not work.
struct Stuck {
    place: Place,
    still: Still,
    /// Its clones count whether the transport is still there.
    _there: Arc<()>,
}

impl Transport for Stuck {
    fn address(&self) -> SocketAddr {
        self.place.address
    }

    async fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        if self.still == Still::Sending {
            std::future::pending::<()>().await;
        }
        self.place.send(datagram, to).await
    }

    async fn receive(&self) -> io::Result<(Vec<u8>, SocketAddr)> {
        let received = self.place.receive().await;
        if self.still == Still::Receiving { Err(io::Error::other("torn")) } else { received }
    }

    async fn connect(&self, _: SocketAddr) -> io::Result<ByteStream> {
        std::future::pending().await
    }
}

async fn beside_ann(still: Still) -> (Node, Node, Arc<()>) {
    let hub = Arc::default();
    let there = Arc::new(());
    let ann = Node::builder("ann").transport(Place::new(&hub, 1, true)).start().await.unwrap();
    ann.set("large", vec![7; 64 << 10]).await.unwrap();
    let stuck = Stuck { place: Place::new(&hub, 2, true), still, _there: Arc::clone(&there) };
    let bob = Node::builder("bob").transport(stuck).seeds(["10.0.0.1:1"]).start().await.unwrap();
    (ann, bob, there)
}

#[tokio::test(start_paused = true)]
async fn a_transport_that_hangs_keeps_no_node_from_answering() {
    let (_ann, bob, _) = beside_ann(Still::Sending).await;
    bob.set("color", "green").await.unwrap();
    let status = bob.status().await.unwrap();
    assert!(status.dropped["unsendable"] > 0);
    assert!(status.warnings.iter().any(|text| text.contains("(the transport takes too long)")), "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn a_transport_is_asked_again_after_an_error() {
    let (ann, bob, _) = beside_ann(Still::Receiving).await;
    loop {
        tokio::time::sleep(Duration::from_millis(1)).await;
        let asked = Instant::now();
        let errors = bob.status().await.unwrap().dropped.get("socket").copied().unwrap_or_default();
        assert!(asked.elapsed().is_zero(), "the node answers while it rests from an error");
        if errors == 3 {
            break;
        }
    }
    assert!(ann.status().await.unwrap().received.datagrams > 0);
}

/// What it holds is free again, also if a stream was just being opened.
#[tokio::test(start_paused = true)]
async fn a_transport_ends_with_its_node() {
    let (_ann, bob, there) = beside_ann(Still::Connecting).await;
    while bob.status().await.unwrap().sent.streams == 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(Arc::strong_count(&there), 2);
    bob.stop().await;
    assert_eq!(Arc::strong_count(&there), 1);
}

#[tokio::test]
async fn what_cannot_work_is_refused_with_its_fix() {
    let hub = Arc::default();
    let builder = Node::builder("ann").transport(Place::new(&hub, 1, false));
    let _ann = builder.clone().start().await.unwrap();
    let error = builder.clone().start().await.unwrap_err();
    assert!(error.to_string().contains("was given to another node"), "{error}");
    assert_eq!(error.suggested_fix().unwrap(), "make another transport for each start");
    let error = builder.diagnose().await.expect_err("there is no UDP");
    assert!(matches!(error, Error::Bind { .. }) && error.to_string().contains("only UDP and TCP"), "{error}");
    let nowhere = Place { address: ([10, 0, 0, 1], 0).into(), ..Place::new(&hub, 1, false) };
    let error = Node::builder("ann").transport(nowhere).start().await.unwrap_err();
    assert!(matches!(error, Error::Advertise { .. }));
}

/// A transport whose streams bring 1,000 bytes, and then pause for this long.
struct Throttled(Place, Duration);

impl Transport for Throttled {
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
        let (here, near) = duplex(1_000);
        let (far, there) = duplex(1_000);
        let opened = self.0.hub.lock().unwrap().doors[&to].1.send((ByteStream::new(there), self.0.address));
        opened.map_err(|_| io::ErrorKind::ConnectionRefused)?;
        let (mut requests, mut to_here) = split(near);
        let (mut answers, mut to_there) = split(far);
        let pause = self.1;
        tokio::spawn(async move { copy(&mut requests, &mut to_there).await });
        tokio::spawn(async move {
            let mut chunk = [0; 1_000];
            while let Ok(len @ 1..) = answers.read(&mut chunk).await {
                to_here.write_all(&chunk[..len]).await?;
                tokio::time::sleep(pause).await;
            }
            io::Result::Ok(())
        });
        Ok(ByteStream::new(here))
    }
}

/// The status of bob once he has joined ann, who has a value of 64 KiB, over throttled streams.
async fn join_over_throttled_streams(pause: Duration) -> tidings::Status {
    let hub = Arc::default();
    let ann = Node::builder("ann").transport(Place::new(&hub, 1, true)).start().await.unwrap();
    ann.set("large", vec![7; 64 << 10]).await.unwrap();
    let throttled = Throttled(Place::new(&hub, 2, true), pause);
    let bob = Node::builder("bob").transport(throttled).seeds(["10.0.0.1:1"]).start().await.unwrap();
    while !bob.status().await.unwrap().joined {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(bob.get("ann", "large").await.unwrap().is_some(), "it has joined without the state");
    bob.status().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_message_may_take_more_than_a_minute_on_a_slow_stream() {
    let status = join_over_throttled_streams(Duration::from_secs(1)).await;
    assert!(status.received.stream_bytes > 64 << 10, "{status:?}");
    assert_eq!((status.sent.streams, status.blocked_streams), (1, vec![]));
}

#[tokio::test(start_paused = true)]
async fn the_status_names_the_node_whose_stream_stalled() {
    let status = join_over_throttled_streams(Duration::from_secs(3_600)).await;
    let is_named = |warning: &String| warning.starts_with("a stream to 10.0.0.1:1 (ann) stalled: ");
    assert!(status.warnings.iter().any(is_named), "{status:?}");
}
