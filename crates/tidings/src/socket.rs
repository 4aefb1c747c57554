//! Where datagrams and streams go: the network of this machine, or a transport of the user.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

#[cfg(unix)]
use tokio::io::{Interest, unix::AsyncFd};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::transport::{ByteStream, DynTransport, Incoming};

/// A socket for datagrams.
#[derive(Debug)]
pub(crate) enum DatagramSocket {
    Udp(Udp),
    Custom(Arc<dyn DynTransport>, Incoming<(Vec<u8>, SocketAddr)>),
}

/// A UDP socket that wakes its node only for what comes in. One of tokio also does so for each datagram that has left.
#[cfg(unix)]
#[derive(Debug)]
pub(crate) struct Udp {
    socket: AsyncFd<std::net::UdpSocket>,
    /// Where it is bound. The node asks for that in each round.
    address: SocketAddr,
}

#[cfg(not(unix))]
pub(crate) type Udp = UdpSocket;

/// A socket on which other nodes open streams.
#[derive(Debug)]
pub(crate) enum StreamListener {
    Tcp(TcpListener),
    Custom(Incoming<(ByteStream, SocketAddr)>),
}

/// Opens streams to other nodes.
#[derive(Debug, Clone)]
pub(crate) enum StreamConnector {
    Tcp,
    Custom(Arc<dyn DynTransport>),
}

/// What a node sends and receives with.
pub(crate) type Sockets = (DatagramSocket, StreamListener, StreamConnector);

/// How long a transport may take to send a datagram.
const TRANSPORT_SEND_TIMEOUT: Duration = Duration::from_millis(100);

/// Sends and receives by `transport`.
pub(crate) fn from_transport(transport: Arc<dyn DynTransport>) -> Sockets {
    let datagrams = Incoming::new(&transport, <dyn DynTransport>::receive);
    let streams = Incoming::new(&transport, <dyn DynTransport>::accept);
    (
        DatagramSocket::Custom(Arc::clone(&transport), datagrams),
        StreamListener::Custom(streams),
        StreamConnector::Custom(transport),
    )
}

#[cfg(unix)]
impl Udp {
    pub(crate) async fn bind(to: impl Into<SocketAddr>) -> io::Result<Self> {
        let socket = crate::net::bind_udp(to.into())?;
        let address = socket.local_addr()?;
        // It is deprecated, since it takes things that change their descriptor. A socket of std never does, and the function
        // in its place is unsafe.
        #[allow(deprecated)]
        AsyncFd::with_interest(socket, Interest::READABLE).map(|socket| Self { socket, address })
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    async fn readable(&self) -> io::Result<()> {
        self.socket.readable().await.map(drop)
    }

    fn try_recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.socket.try_io(Interest::READABLE, |socket| socket.recv_from(buffer))
    }

    async fn send_to(&self, bytes: &[u8], to: SocketAddr) -> io::Result<usize> {
        match self.socket.get_ref().send_to(bytes, to) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                // Hardly ever. Only now does it matter when there is room again.
                UdpSocket::from_std(self.socket.get_ref().try_clone()?)?.send_to(bytes, to).await
            }
            sent => sent,
        }
    }
}

impl DatagramSocket {
    /// Opens another socket of the same IP address, at any port.
    pub(crate) async fn bind_ephemeral_port(&self) -> io::Result<Self> {
        match self {
            Self::Udp(socket) => Ok(Self::Udp(Udp::bind((socket.local_addr()?.ip(), 0)).await?)),
            Self::Custom(..) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Udp(socket) => socket.local_addr(),
            Self::Custom(transport, _) => Ok(transport.address()),
        }
    }

    /// Waits until there is a datagram to read.
    pub(crate) async fn readable(&self) -> io::Result<()> {
        match self {
            Self::Udp(socket) => socket.readable().await,
            Self::Custom(_, datagrams) => {
                datagrams.ready().await;
                Ok(())
            }
        }
    }

    pub(crate) fn try_recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        match self {
            Self::Udp(socket) => socket.try_recv_from(buffer),
            Self::Custom(_, datagrams) => {
                let (bytes, from) = datagrams.try_next().ok_or(io::ErrorKind::WouldBlock)??;
                let len = bytes.len().min(buffer.len());
                buffer[..len].copy_from_slice(&bytes[..len]);
                Ok((len, from))
            }
        }
    }

    pub(crate) async fn send_to(&self, bytes: &[u8], to: SocketAddr) -> io::Result<()> {
        match self {
            Self::Udp(socket) => socket.send_to(bytes, to).await.map(drop),
            Self::Custom(transport, _) => {
                let late = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "the transport takes too long"));
                timeout(TRANSPORT_SEND_TIMEOUT, transport.send(bytes, to)).await.unwrap_or_else(late)
            }
        }
    }
}

impl StreamListener {
    /// Waits for the next stream that another node opens.
    pub(crate) async fn accept(&self) -> io::Result<(ByteStream, SocketAddr)> {
        match self {
            Self::Tcp(listener) => {
                listener.accept().await.map(|(stream, from)| (ByteStream::new(stream), from))
            }
            Self::Custom(streams) => streams.next().await,
        }
    }
}

impl StreamConnector {
    pub(crate) async fn connect(&self, to: SocketAddr) -> io::Result<ByteStream> {
        match self {
            Self::Tcp => TcpStream::connect(to).await.map(ByteStream::new),
            Self::Custom(transport) => transport.connect(to).await,
        }
    }
}
