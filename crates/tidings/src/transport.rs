//! Custom transports, for nodes that cannot reach each other over UDP and TCP.
//!
//! Implement [`Transport`] and pass it to [`Builder::transport`](crate::Builder::transport). For tests, the
//! in-memory [`Network`](crate::testing::Network) is simpler.

pub(crate) mod binding;
pub(crate) mod memory_network;
pub(crate) mod peer_streams;
pub(crate) mod port_check;
pub(crate) mod recent_message_drops;
pub(crate) mod socket;

// `DynTransport` erases the transport's type. `TransportReceiver` keeps a receive or accept call alive across
// the driver's `select!`, so that implementations do not have to be cancel safe.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use std::{fmt, io};

use futures_core::Stream as _;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::sleep;

use crate::runtime::reader_as_stream::ReaderAsStream;

/// A custom way to carry a node's traffic instead of UDP and TCP, such as a relay, Unix sockets or a
/// simulated network.
///
/// Pass it to [`Builder::transport`](crate::Builder::transport). The crate's `relay` example has a complete
/// implementation.
///
/// An implementation must guarantee the following:
///
/// - A datagram arrives whole or not at all. It may be lost, delayed, duplicated or reordered.
/// - Datagrams can have up to 1,200 bytes, or the size set with
///   [`Builder::datagram`](crate::Builder::datagram).
/// - Each node has a unique address that does not change while the node runs. It need not be a real network
///   address, but its IP address must not be `0.0.0.0` and its port must not be 0. All nodes of a cluster use
///   the same IP version.
///
/// Streams are optional. Without them, state that is too large for one datagram is split across several
/// datagrams, which takes longer.
///
/// The transport is dropped before [`Node::leave`](crate::Node::leave) or [`Node::stop`](crate::Node::stop)
/// returns.
///
/// # Examples
/// ```no_run
/// use std::io;
/// use std::net::SocketAddr;
///
/// use tidings::transport::Transport;
/// use tidings::Node;
/// use tokio::net::UdpSocket;
///
/// struct UdpOnly {
///     socket: UdpSocket,
///     address: SocketAddr,
/// }
///
/// impl Transport for UdpOnly {
///     fn address(&self) -> SocketAddr {
///         self.address
///     }
///
///     async fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
///         self.socket.send_to(datagram, to).await.map(drop)
///     }
///
///     async fn receive(&self) -> io::Result<(Vec<u8>, SocketAddr)> {
///         let mut buffer = vec![0; 1_200];
///         let (len, from) = loop {
///             match self.socket.recv_from(&mut buffer).await {
///                 // On Windows, this only means that an earlier datagram was sent to a closed port.
///                 Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {}
///                 result => break result?,
///             }
///         };
///         buffer.truncate(len);
///         Ok((buffer, from))
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let socket = UdpSocket::bind("127.0.0.1:0").await?;
/// let address = socket.local_addr()?;
/// let node = Node::builder("ann").transport(UdpOnly { socket, address }).start().await?;
/// assert_eq!(node.address(), address);
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// An error from the transport never stops the node. A failed send counts as a lost datagram, and a failed
/// `receive` or `accept` is retried after a pause.
///
/// # Cancel safety
/// [`receive`](Self::receive) and [`accept`](Self::accept) need not be cancel safe, because the node drops
/// their futures only when it stops. The futures of [`send`](Self::send) and [`connect`](Self::connect) can
/// be dropped at any `await`, and the transport must remain usable after that.
pub trait Transport: Send + Sync + 'static {
    /// Returns the address at which other nodes reach this node.
    fn address(&self) -> SocketAddr;

    /// Sends a datagram to the node at `to`.
    ///
    /// The node does nothing else during this call, so drop the datagram rather than wait.
    ///
    /// # Errors
    /// Return an error for a local failure. If no node is at `to`, the datagram is simply lost, which is not
    /// an error.
    ///
    /// # Cancel safety
    /// After 100 ms, the node drops the future and counts the datagram as lost.
    fn send(&self, datagram: &[u8], to: SocketAddr) -> impl Future<Output = io::Result<()>> + Send;

    /// Waits for the next datagram, and returns it with the [address](Self::address) of its sender.
    ///
    /// # Errors
    /// After an error, the node pauses for about a second, and calls this method again.
    ///
    /// # Cancel safety
    /// The node drops the future only when it stops.
    fn receive(&self) -> impl Future<Output = io::Result<(Vec<u8>, SocketAddr)>> + Send;

    /// Opens a stream to the node at `to`, which receives it from [`accept`](Self::accept).
    ///
    /// # Errors
    /// Return an error if the stream cannot be opened. The default implementation returns
    /// [`io::ErrorKind::Unsupported`], which tells the node that this transport has no streams.
    ///
    /// # Cancel safety
    /// The node drops the future when it gives up on the stream, or stops.
    fn connect(&self, to: SocketAddr) -> impl Future<Output = io::Result<ByteStream>> + Send {
        let _ = to;
        std::future::ready(Err(io::ErrorKind::Unsupported.into()))
    }

    /// Waits for the next stream that another node opens, and returns it with that node's address. The
    /// default implementation never completes.
    ///
    /// # Errors
    /// After an error, the node pauses for a second or two, and calls this method again.
    ///
    /// # Cancel safety
    /// The node drops the future only when it stops.
    fn accept(&self) -> impl Future<Output = io::Result<(ByteStream, SocketAddr)>> + Send {
        std::future::pending()
    }
}

/// A reliable, ordered, bidirectional byte stream between two nodes, as provided by a [`Transport`].
pub struct ByteStream(pub(crate) Box<dyn AsyncReadWrite>);

/// `AsyncRead` and `AsyncWrite` as one trait, so that a trait object can have both.
pub(crate) trait AsyncReadWrite: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> AsyncReadWrite for T {}

impl ByteStream {
    /// Wraps any async stream, such as tokio's `TcpStream`.
    #[must_use]
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Self {
        Self(Box::new(stream))
    }
}

impl fmt::Debug for ByteStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ByteStream").finish_non_exhaustive()
    }
}

/// The boxed future that the async methods of [`DynTransport`] return.
type IoFuture<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// A dyn-compatible version of [`Transport`], with boxed futures.
pub(crate) trait DynTransport: Send + Sync {
    fn address(&self) -> SocketAddr;
    fn send<'a>(&'a self, datagram: &'a [u8], to: SocketAddr) -> IoFuture<'a, ()>;
    fn receive(&self) -> IoFuture<'_, (Vec<u8>, SocketAddr)>;
    fn connect(&self, to: SocketAddr) -> IoFuture<'_, ByteStream>;
    fn accept(&self) -> IoFuture<'_, (ByteStream, SocketAddr)>;
}

impl<T: Transport> DynTransport for T {
    fn address(&self) -> SocketAddr {
        Transport::address(self)
    }

    fn send<'a>(&'a self, datagram: &'a [u8], to: SocketAddr) -> IoFuture<'a, ()> {
        Box::pin(Transport::send(self, datagram, to))
    }

    fn receive(&self) -> IoFuture<'_, (Vec<u8>, SocketAddr)> {
        Box::pin(Transport::receive(self))
    }

    fn connect(&self, to: SocketAddr) -> IoFuture<'_, ByteStream> {
        Box::pin(Transport::connect(self, to))
    }

    fn accept(&self) -> IoFuture<'_, (ByteStream, SocketAddr)> {
        Box::pin(Transport::accept(self))
    }
}

impl fmt::Debug for dyn DynTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Transport({})", self.address())
    }
}

/// A transport that only one node can use. Clones of a builder share it, and the first to start takes it.
#[derive(Debug, Clone)]
pub(crate) struct SingleUseTransport {
    address: SocketAddr,
    transport: Arc<Mutex<Option<Arc<dyn DynTransport>>>>,
}

impl SingleUseTransport {
    pub(crate) fn new(transport: impl Transport) -> Self {
        let transport: Arc<dyn DynTransport> = Arc::new(transport);
        Self { address: transport.address(), transport: Arc::new(Mutex::new(Some(transport))) }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Takes the transport, or fails if another node has already taken it.
    pub(crate) fn take(&self) -> io::Result<Arc<dyn DynTransport>> {
        let transport = self.transport.lock().unwrap_or_else(PoisonError::into_inner).take();
        transport.ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::ResourceBusy,
                "this transport has already been used by another node",
            )
        })
    }
}

/// A transport method that waits for input: `receive` or `accept`.
type ReceiveFn<T> = for<'a> fn(&'a (dyn DynTransport + 'static)) -> IoFuture<'a, T>;

/// The datagrams or streams that arrive on a transport, behind a cancel-safe interface.
///
/// The pending call of the transport is stored here, so it survives when a waiter is cancelled.
#[derive(Debug)]
pub(crate) struct TransportReceiver<T>(Mutex<TransportReceiverState<T>>);

/// A transport together with the method to call on it repeatedly.
type TransportAndReceiveFn<T> = (Arc<dyn DynTransport>, ReceiveFn<T>);

#[derive(Debug)]
struct TransportReceiverState<T> {
    results: ReaderAsStream<TransportAndReceiveFn<T>, io::Result<T>>,
    /// An incoming datagram, stream or error that the transport has returned, but that has not been taken
    /// yet.
    ready_result: Option<io::Result<T>>,
}

/// How long to wait after an error before calling the transport again.
const ERROR_BACKOFF: Duration = Duration::from_secs(1);

impl<T: Send + 'static> TransportReceiver<T> {
    pub(crate) fn new(transport: &Arc<dyn DynTransport>, receive: ReceiveFn<T>) -> Self {
        let results = ReaderAsStream::new((Arc::clone(transport), receive), |(transport, receive)| {
            Box::pin(async move {
                let result = receive(&*transport).await;
                if result.is_err() {
                    sleep(ERROR_BACKOFF).await;
                }
                Some((result, (transport, receive)))
            })
        });
        Self(Mutex::new(TransportReceiverState { results, ready_result: None }))
    }

    /// Waits until [`try_next`](Self::try_next) has a result to return.
    pub(crate) async fn ready(&self) {
        poll_fn(|context| self.poll_ready(context)).await;
    }

    /// Waits for the transport's next incoming datagram, stream or error. This method is cancel safe.
    pub(crate) async fn next(&self) -> io::Result<T> {
        loop {
            self.ready().await;
            if let Some(result) = self.try_next() {
                return result;
            }
        }
    }

    /// Returns the transport's next incoming datagram, stream or error if one has arrived, without waiting.
    pub(crate) fn try_next(&self) -> Option<io::Result<T>> {
        // A no-op waker is enough, because a caller that wants to wait polls again with its own waker.
        let _ = self.poll_ready(&mut Context::from_waker(Waker::noop()));
        self.lock_state().ready_result.take()
    }

    fn poll_ready(&self, context: &mut Context<'_>) -> Poll<()> {
        let TransportReceiverState { results, ready_result } = &mut *self.lock_state();
        if ready_result.is_none() {
            *ready_result = ready!(Pin::new(results).poll_next(context));
        }
        Poll::Ready(())
    }

    fn lock_state(&self) -> MutexGuard<'_, TransportReceiverState<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
