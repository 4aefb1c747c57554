//! The observer's sockets: one listener for replies, and an outbound connection to each node that it polls.
//!
//! Cassandra's connections are unidirectional. A node replies on a connection that it opens to the address in
//! our handshake.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use tidings_api::timestamps::unix_time_ms;
use tidings_cassandra::{
    Accept, DecodeError, FrameDecoder, Initiate, MAX_MESSAGING_VERSION, Message, encode_frame,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// How long connecting and the handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an unused connection stays open. The observer polls one node per second, so this timeout also
/// limits the number of open connections in a large cluster.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a transfer may stall in the middle of a message.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How many inbound connections may be open. Each node opens up to two.
const MAX_INBOUND_CONNECTIONS: usize = 4_096;
/// The maximum number of large (multi-frame) messages that are read concurrently.
const MAX_CONCURRENT_LARGE_READS: usize = 4;
/// The capacity, in messages, of each node's outbound queue and of the observer's event queue.
const QUEUE_LEN: usize = 8;

/// Why no connection to a node could be established.
#[derive(Debug)]
pub(super) enum ConnectError {
    /// The TCP connection failed or timed out.
    Io(io::Error),
    /// The node closed the connection without answering the handshake.
    ClosedDuringHandshake,
    /// The node's answer to the handshake was not valid.
    InvalidHandshake(DecodeError),
}

/// An event that the connection tasks report to the observer's driver.
#[derive(Debug)]
pub(super) enum TransportEvent {
    /// A message arrived from the node with this address.
    Message(SocketAddr, Message),
    /// An attempt to connect to this node has finished.
    ConnectFinished(SocketAddr, Result<(), ConnectError>),
}

/// The listener and the connections through which the observer talks to Cassandra nodes. Dropping the
/// transport closes all of them.
#[derive(Debug)]
pub(super) struct Transport {
    connector: Connector,
    outbound_queues: BTreeMap<SocketAddr, mpsc::Sender<Message>>,
    writer_tasks: JoinSet<()>,
    /// Owns the task that accepts connections.
    _accept_task: JoinSet<()>,
    event_receiver: mpsc::Receiver<TransportEvent>,
    event_sender: mpsc::Sender<TransportEvent>,
}

impl Transport {
    /// Creates a transport that listens on `listen` and opens outbound connections from `source_ip`.
    ///
    /// The handshake asks each node to send its replies to `advertise`, or to `source_ip` if `advertise` is
    /// `None`. The port for replies defaults to the listen port.
    pub(super) fn bind(
        listen: SocketAddr,
        source_ip: IpAddr,
        advertise: Option<SocketAddr>,
    ) -> io::Result<Self> {
        let listener = TcpListener::from_std(tidings::internal::net::bind_tcp(listen)?)?;
        let mut reply_address = advertise.unwrap_or((source_ip, 0).into());
        if reply_address.port() == 0 {
            reply_address.set_port(listener.local_addr()?.port());
        }
        let (event_sender, event_receiver) = mpsc::channel(QUEUE_LEN);
        let mut accept_task = JoinSet::new();
        accept_task.spawn(accept_connections(listener, event_sender.clone()));
        Ok(Self {
            connector: Connector {
                source_ip,
                reply_address,
                peer_messaging_version: Arc::new(AtomicU8::new(MAX_MESSAGING_VERSION)),
            },
            outbound_queues: BTreeMap::new(),
            writer_tasks: JoinSet::new(),
            _accept_task: accept_task,
            event_receiver,
            event_sender,
        })
    }

    /// Returns the address that Cassandra nodes are asked to send their replies to.
    pub(super) fn reply_address(&self) -> SocketAddr {
        self.connector.reply_address
    }

    /// Returns the local IP address that outbound connections come from.
    pub(super) fn source_ip(&self) -> IpAddr {
        self.connector.source_ip
    }

    /// Makes new connections come from `ip`. The reply address changes to `ip` too, unless a different one is
    /// advertised.
    pub(super) fn set_source_ip(&mut self, ip: IpAddr) {
        if self.connector.reply_address.ip() == self.connector.source_ip {
            self.connector.reply_address.set_ip(ip);
        }
        self.connector.source_ip = ip;
    }

    /// Returns the highest messaging version supported by the node that most recently completed a handshake.
    pub(super) fn peer_messaging_version(&self) -> u8 {
        self.connector.peer_messaging_version.load(Ordering::Relaxed)
    }

    /// Waits for the next event. This method is cancel safe.
    pub(super) async fn recv(&mut self) -> TransportEvent {
        self.event_receiver.recv().await.expect("the transport holds a sender")
    }

    /// Queues a message, and connects to the node if necessary. The message is dropped if the queue is full.
    pub(super) fn send(&mut self, to: SocketAddr, message: Message) {
        while self.writer_tasks.try_join_next().is_some() {}
        self.outbound_queues.retain(|_, queue| !queue.is_closed());
        let queue = self.outbound_queues.entry(to).or_insert_with(|| {
            let (queue, messages) = mpsc::channel(QUEUE_LEN);
            self.writer_tasks.spawn(write_messages(
                self.connector.clone(),
                to,
                messages,
                self.event_sender.clone(),
            ));
            queue
        });
        let _ = queue.try_send(message);
    }

    /// Closes all outbound connections, so that the next message opens a new one. After a network outage,
    /// reconnecting is faster than waiting for TCP's retransmission backoff on the old connection.
    pub(super) fn close_outbound(&mut self) {
        self.outbound_queues.clear();
        self.writer_tasks.abort_all();
    }
}

/// Returns the local IP address from which this machine reaches `destination`. No packet is sent.
pub(super) fn source_ip_for_destination(destination: SocketAddr) -> io::Result<IpAddr> {
    let wildcard: IpAddr = if destination.is_ipv4() { [0; 4].into() } else { [0; 16].into() };
    let socket = UdpSocket::bind((wildcard, 0))?;
    socket.connect(destination)?;
    Ok(socket.local_addr()?.ip())
}

/// Opens outbound connections.
#[derive(Debug, Clone)]
struct Connector {
    source_ip: IpAddr,
    reply_address: SocketAddr,
    /// The highest messaging version supported by the node that most recently completed a handshake.
    peer_messaging_version: Arc<AtomicU8>,
}

impl Connector {
    /// Connects to a Cassandra node. Returns the connection and its messaging version.
    ///
    /// A node records the highest messaging version that each peer announces. The lowest recorded version
    /// decides which features the node enables. For example, a lone node in `CASSANDRA_4` mode would accept
    /// TTLs beyond 2038 if we announced version 13. To avoid changing the node's behaviour, we announce the
    /// node's own version, and repeat the handshake if we guessed that version wrong.
    async fn connect(&self, to: SocketAddr) -> Result<(TcpStream, u8), ConnectError> {
        let guessed_version = self.peer_messaging_version.load(Ordering::Relaxed).min(MAX_MESSAGING_VERSION);
        let (stream, accept) = self.handshake(to, guessed_version).await?;
        self.peer_messaging_version.store(accept.highest, Ordering::Relaxed);
        let actual_version = accept.highest.clamp(accept.version, MAX_MESSAGING_VERSION);
        if actual_version == guessed_version {
            return Ok((stream, accept.version));
        }
        // The node records the version after it has answered. Once it closes the connection, it has done so.
        close_gracefully(stream).await;
        let (stream, accept) = self.handshake(to, actual_version).await?;
        Ok((stream, accept.version))
    }

    async fn handshake(
        &self,
        to: SocketAddr,
        highest_version: u8,
    ) -> Result<(TcpStream, Accept), ConnectError> {
        let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
        let socket = socket.map_err(ConnectError::Io)?;
        // Firewalls know the observer by its listen address.
        if self.source_ip.is_ipv4() == to.is_ipv4() {
            socket.bind((self.source_ip, 0).into()).map_err(ConnectError::Io)?;
        }
        let mut stream = socket.connect(to).await.map_err(ConnectError::Io)?;
        let initiate = Initiate { highest: highest_version, ..Initiate::new(self.reply_address) };
        stream.write_all(&initiate.encode()).await.map_err(ConnectError::Io)?;
        let mut accept_bytes = [0; Accept::LEN];
        stream.read_exact(&mut accept_bytes).await.map_err(|_| ConnectError::ClosedDuringHandshake)?;
        let accept = Accept::decode(&accept_bytes).map_err(ConnectError::InvalidHandshake)?;
        Ok((stream, accept))
    }
}

/// Closes a connection, and waits until the other side has closed it too.
async fn close_gracefully(mut stream: TcpStream) {
    if stream.shutdown().await.is_ok() {
        let _ = stream.read(&mut [0; 1]).await;
    }
}

/// Connects to a node and sends it `messages`, until the connection fails or is idle.
async fn write_messages(
    connector: Connector,
    to: SocketAddr,
    mut messages: mpsc::Receiver<Message>,
    events: mpsc::Sender<TransportEvent>,
) {
    let connect_result = timeout(HANDSHAKE_TIMEOUT, connector.connect(to)).await;
    let (mut stream, version) =
        match connect_result.unwrap_or_else(|elapsed| Err(ConnectError::Io(elapsed.into()))) {
            Ok(connection) => connection,
            Err(error) => {
                let _ = events.send(TransportEvent::ConnectFinished(to, Err(error))).await;
                return;
            }
        };
    let _ = events.send(TransportEvent::ConnectFinished(to, Ok(()))).await;
    let mut unexpected_byte = [0; 1];
    loop {
        let next_message = tokio::select! {
            next_message = messages.recv() => next_message,
            () = sleep(IDLE_TIMEOUT) => None,
            // A node never sends data on this connection, so a completed read means that the node has closed
            // it.
            _ = stream.read(&mut unexpected_byte) => None,
        };
        let Some(mut message) = next_message else { return };
        message.created = u32::try_from(unix_time_ms() & u64::from(u32::MAX)).unwrap_or_default();
        let bytes = encode_frame(&message.encode(version));
        if !matches!(timeout(STALL_TIMEOUT, stream.write_all(&bytes)).await, Ok(Ok(()))) {
            return;
        }
    }
}

async fn accept_connections(listener: TcpListener, events: mpsc::Sender<TransportEvent>) {
    let connection_permits = Arc::new(Semaphore::new(MAX_INBOUND_CONNECTIONS));
    let large_read_permits = Arc::new(Semaphore::new(MAX_CONCURRENT_LARGE_READS));
    let mut reader_tasks = JoinSet::new();
    loop {
        let permit = Arc::clone(&connection_permits).acquire_owned().await;
        let Ok((stream, _)) = listener.accept().await else {
            // The process is probably out of file descriptors.
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        let events = events.clone();
        let large_read_permits = Arc::clone(&large_read_permits);
        reader_tasks.spawn(async move {
            // Whatever ends the connection, the node opens another one for its next reply.
            if let Err(error) = read_messages(stream, &events, &large_read_permits).await {
                tracing::debug!(%error, "closed a connection from a Cassandra node");
            }
            drop(permit);
        });
        while reader_tasks.try_join_next().is_some() {}
    }
}

async fn accept_handshake(stream: &mut TcpStream) -> io::Result<Initiate> {
    let mut prefix = [0; Initiate::PREFIX_LEN];
    stream.read_exact(&mut prefix).await?;
    let mut remaining_bytes = vec![0; Initiate::remaining_len(&prefix).map_err(io::Error::other)?];
    stream.read_exact(&mut remaining_bytes).await?;
    let initiate = Initiate::decode(&[&prefix[..], &remaining_bytes].concat()).map_err(io::Error::other)?;
    stream.write_all(&Accept::negotiate(&initiate).map_err(io::Error::other)?.encode()).await?;
    Ok(initiate)
}

/// Reads messages from an inbound connection and forwards them to `events`, until the connection closes,
/// fails or is idle.
async fn read_messages(
    mut stream: TcpStream,
    events: &mpsc::Sender<TransportEvent>,
    large_read_permits: &Semaphore,
) -> io::Result<()> {
    let initiate = timeout(HANDSHAKE_TIMEOUT, accept_handshake(&mut stream)).await??;
    let mut decoder = FrameDecoder::new(initiate.framing);
    let mut buffer = vec![0; 16 << 10];
    let mut large_read_permit = None;
    loop {
        let read_timeout = if large_read_permit.is_some() { STALL_TIMEOUT } else { IDLE_TIMEOUT };
        let len = timeout(read_timeout, stream.read(&mut buffer)).await??;
        if len == 0 {
            return Ok(());
        }
        decoder.push(&buffer[..len]);
        while let Some(message) = decoder.next_message().map_err(io::Error::other)? {
            if events.send(TransportEvent::Message(initiate.from, message)).await.is_err() {
                return Ok(());
            }
        }
        if !decoder.is_mid_message() {
            large_read_permit = None;
        } else if large_read_permit.is_none() {
            large_read_permit = large_read_permits.acquire().await.ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tidings_cassandra::{Body, MIN_MESSAGING_VERSION};

    use super::*;

    const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    /// Sends a message to a fake node that supports messaging versions up to `highest_version`. Returns the
    /// handshakes that the node received.
    async fn capture_handshakes(transport: &mut Transport, highest_version: u8) -> Vec<Initiate> {
        let listener = TcpListener::bind((LOOPBACK, 0)).await.expect("a free port");
        transport.send(listener.local_addr().expect("an address"), Message::new(1, Body::EchoRequest));
        let mut handshakes = Vec::new();
        loop {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let mut bytes = Initiate::new((LOOPBACK, 0).into()).encode();
            stream.read_exact(&mut bytes).await.expect("a handshake");
            let initiate = Initiate::decode(&bytes).expect("a valid handshake");
            let accept = Accept { highest: highest_version, version: highest_version.min(initiate.highest) };
            stream.write_all(&accept.encode()).await.expect("an open connection");
            handshakes.push(initiate);
            if stream.read(&mut bytes).await.expect("a message or the end") > 0 {
                return handshakes;
            }
        }
    }

    #[tokio::test]
    async fn handshake_announces_the_messaging_version_of_the_peer() {
        let mut transport = Transport::bind((LOOPBACK, 0).into(), LOOPBACK, None).expect("a free port");
        for (node_version, expected) in [
            (MIN_MESSAGING_VERSION, &[MAX_MESSAGING_VERSION, MIN_MESSAGING_VERSION][..]),
            (MIN_MESSAGING_VERSION, &[MIN_MESSAGING_VERSION]),
            (MAX_MESSAGING_VERSION, &[MIN_MESSAGING_VERSION, MAX_MESSAGING_VERSION]),
            (MAX_MESSAGING_VERSION + 1, &[MAX_MESSAGING_VERSION]),
        ] {
            let handshakes = capture_handshakes(&mut transport, node_version).await;
            let announced: Vec<_> = handshakes.iter().map(|initiate| initiate.highest).collect();
            assert_eq!(announced, expected, "to a node with version {node_version}");
        }
    }

    #[tokio::test]
    async fn the_handshake_asks_for_replies_at_the_advertised_address() {
        let public_address = SocketAddr::from(([192, 0, 2, 9], 7400));
        let mut transport =
            Transport::bind((LOOPBACK, 0).into(), LOOPBACK, Some(public_address)).expect("a free port");
        assert_eq!(capture_handshakes(&mut transport, MAX_MESSAGING_VERSION).await[0].from, public_address);
    }
}
