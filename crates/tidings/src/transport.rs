//! Transports of users, in the place of UDP and TCP.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures_core::Stream as _;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::sleep;

use crate::reader_stream::ReaderStream;

/// Carries what a node sends, in the place of UDP and TCP: over a relay, over Unix sockets, through a simulated network.
/// [`Builder::transport`](crate::Builder::transport) takes one. The example `relay` shows a whole one.
///
/// ```
/// use std::io;
/// use std::net::SocketAddr;
///
/// use tidings::{Node, Transport};
/// use tokio::net::UdpSocket;
///
/// struct Plain(UdpSocket, SocketAddr);
///
/// impl Transport for Plain {
///     fn address(&self) -> SocketAddr {
///         self.1
///     }
///
///     async fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
///         self.0.send_to(datagram, to).await.map(drop)
///     }
///
///     async fn receive(&self) -> io::Result<(Vec<u8>, SocketAddr)> {
///         let mut buffer = vec![0; 1_200];
///         let (len, from) = self.0.recv_from(&mut buffer).await?;
///         buffer.truncate(len);
///         Ok((buffer, from))
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let socket = UdpSocket::bind("127.0.0.1:0").await?;
/// let address = socket.local_addr()?;
/// let node = Node::builder("ann").transport(Plain(socket, address)).start().await?;
/// # assert_eq!(node.address(), address);
/// # Ok(())
/// # }
/// ```
///
/// What a transport has to promise:
///
/// - A datagram arrives whole, or not at all. It may be lost, late or repeated, and overtake others.
/// - It carries datagrams of up to 1,200 bytes, or of as many as [`Builder::datagram`](crate::Builder::datagram) says.
/// - Each node has an address of its own, which stays the same while the node runs. It need not be one of an IP network, but
///   its IP address must not be `0.0.0.0`, and its port not 0. All nodes of a cluster have IPv4 addresses, or all have IPv6
///   addresses.
///
/// Streams are optional. Without them, state that is too large for a datagram arrives in pieces, which takes longer.
///
/// The transport is dropped before [`Node::leave`](crate::Node::leave) and [`Node::stop`](crate::Node::stop) return.
pub trait Transport: Send + Sync + 'static {
    /// The address at which other nodes reach this one.
    fn address(&self) -> SocketAddr;

    /// Sends a datagram to the node at the address `to`. If no node is there, the datagram is lost, which is no error.
    ///
    /// The node does nothing else meanwhile, so lose a datagram rather than wait. After a tenth of a second, the node drops
    /// this future, and counts the datagram as lost.
    fn send(&self, datagram: &[u8], to: SocketAddr) -> impl Future<Output = io::Result<()>> + Send;

    /// Waits for the next datagram. Returns it with the [address](Self::address) of the node that sent it.
    ///
    /// The node drops this future only when it ends. After an error, it waits for a moment, and calls this again.
    fn receive(&self) -> impl Future<Output = io::Result<(Vec<u8>, SocketAddr)>> + Send;

    /// Opens a stream to the node at the address `to`, which gets it from [`accept`](Self::accept). By default, there are no
    /// streams.
    fn connect(&self, to: SocketAddr) -> impl Future<Output = io::Result<ByteStream>> + Send {
        let _ = to;
        std::future::ready(Err(io::ErrorKind::Unsupported.into()))
    }

    /// Waits for the next stream that another node opens. Returns it with the address of that node.
    ///
    /// The node drops this future only when it ends. After an error, it waits for a moment, and calls this again.
    fn accept(&self) -> impl Future<Output = io::Result<(ByteStream, SocketAddr)>> + Send {
        std::future::pending()
    }
}

/// A stream of a [`Transport`]: all bytes arrive, and in order.
pub struct ByteStream(pub(crate) Box<dyn Duplex>);

/// Reads and writes bytes.
pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

impl ByteStream {
    /// A stream over `stream`, such as tokio's `TcpStream`.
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

/// What a call of a transport will return.
type IoFuture<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// A [`Transport`] of any type.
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

/// A transport for one node. Clones of a builder share it, and the first one that starts takes it.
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

    pub(crate) fn take(&self) -> io::Result<Arc<dyn DynTransport>> {
        let taken = self.transport.lock().unwrap_or_else(PoisonError::into_inner).take();
        taken.ok_or_else(|| {
            io::Error::new(io::ErrorKind::ResourceBusy, "this transport was given to another node")
        })
    }
}

/// A call of a transport that waits for something.
type ReceiveFn<T> = for<'a> fn(&'a (dyn DynTransport + 'static)) -> IoFuture<'a, T>;

/// What comes in by a transport. A call goes on while nobody waits for it here, so that nothing is lost.
#[derive(Debug)]
pub(crate) struct Incoming<T>(Mutex<IncomingState<T>>);

type BoundReceiveFn<T> = (Arc<dyn DynTransport>, ReceiveFn<T>);

#[derive(Debug)]
struct IncomingState<T> {
    results: ReaderStream<BoundReceiveFn<T>, io::Result<T>>,
    /// The next result, once it is there.
    ready_result: Option<io::Result<T>>,
}

/// How long to wait after an error before the transport is called again.
const ERROR_BACKOFF: Duration = Duration::from_secs(1);

impl<T: Send + 'static> Incoming<T> {
    pub(crate) fn new(transport: &Arc<dyn DynTransport>, call: ReceiveFn<T>) -> Self {
        let results = ReaderStream::new((Arc::clone(transport), call), |(transport, call)| {
            Box::pin(async move {
                let result = call(&*transport).await;
                if result.is_err() {
                    sleep(ERROR_BACKOFF).await;
                }
                Some((result, (transport, call)))
            })
        });
        Self(Mutex::new(IncomingState { results, ready_result: None }))
    }

    /// Waits until there is a result to take.
    pub(crate) async fn ready(&self) {
        poll_fn(|context| self.poll_ready(context)).await;
    }

    /// The next result. None is lost if this future is dropped.
    pub(crate) async fn next(&self) -> io::Result<T> {
        loop {
            self.ready().await;
            if let Some(result) = self.try_next() {
                return result;
            }
        }
    }

    /// Takes a result, if there is one.
    pub(crate) fn try_next(&self) -> Option<io::Result<T>> {
        // Whoever waits for the next one asks again, and is woken.
        let _ = self.poll_ready(&mut Context::from_waker(Waker::noop()));
        self.lock_state().ready_result.take()
    }

    fn poll_ready(&self, context: &mut Context<'_>) -> Poll<()> {
        let IncomingState { results, ready_result: next } = &mut *self.lock_state();
        if next.is_none() {
            *next = ready!(Pin::new(results).poll_next(context));
        }
        Poll::Ready(())
    }

    fn lock_state(&self) -> MutexGuard<'_, IncomingState<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
