//! The node's sockets: UDP and TCP, or a custom transport that the application supplies.
//!
//! The enums in this module hide that choice from the driver.

pub(crate) mod icmp_errors;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

#[cfg(unix)]
use tokio::io::{Interest, unix::AsyncFd};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::transport::{ByteStream, DynTransport, TransportReceiver};

/// A socket for datagrams: UDP, or a custom transport with its queue of incoming datagrams.
#[derive(Debug)]
pub(crate) enum DatagramSocket {
    Udp(Udp),
    Custom(Arc<dyn DynTransport>, TransportReceiver<(Vec<u8>, SocketAddr)>),
}

/// A UDP socket that is registered for readability only. Tokio's `UdpSocket` would also wake the runtime
/// after each datagram that is sent.
#[cfg(unix)]
#[derive(Debug)]
pub(crate) struct Udp {
    socket: AsyncFd<std::net::UdpSocket>,
    /// The bound address, cached because the driver reads it in every gossip round.
    address: SocketAddr,
}

#[cfg(not(unix))]
#[derive(Debug)]
pub(crate) struct Udp(UdpSocket);

/// A listener that accepts streams from other nodes, over TCP or a custom transport.
#[derive(Debug)]
pub(crate) enum StreamListener {
    Tcp(TcpListener),
    Custom(TransportReceiver<(ByteStream, SocketAddr)>),
}

/// A connector that opens streams to other nodes, over TCP or a custom transport.
#[derive(Debug, Clone)]
pub(crate) enum StreamConnector {
    Tcp,
    Custom(Arc<dyn DynTransport>),
}

/// A node's network endpoints: its datagram socket, stream listener and stream connector.
pub(crate) type Sockets = (DatagramSocket, StreamListener, StreamConnector);

/// How long a custom transport may take to send one datagram.
const TRANSPORT_SEND_TIMEOUT: Duration = Duration::from_millis(100);

/// Creates the sockets of a node that uses a custom `transport`.
pub(crate) fn from_transport(transport: Arc<dyn DynTransport>) -> Sockets {
    let datagrams = TransportReceiver::new(&transport, <dyn DynTransport>::receive);
    let streams = TransportReceiver::new(&transport, <dyn DynTransport>::accept);
    (
        DatagramSocket::Custom(Arc::clone(&transport), datagrams),
        StreamListener::Custom(streams),
        StreamConnector::Custom(transport),
    )
}

#[cfg(unix)]
impl Udp {
    pub(crate) async fn bind(bind_address: impl Into<SocketAddr>) -> io::Result<Self> {
        Self::from_std(crate::net::bind_udp(bind_address.into())?)
    }

    /// Binds `address`, whose port this socket has bound on all addresses.
    pub(crate) fn bind_beside(&self, address: SocketAddr) -> io::Result<Self> {
        Self::from_std(crate::net::bind_udp_beside(&self.socket.get_ref().into(), address)?)
    }

    fn from_std(socket: std::net::UdpSocket) -> io::Result<Self> {
        let address = socket.local_addr()?;
        // `with_interest` is deprecated because it accepts types that can change their file descriptor. A std
        // socket never does, and the replacement function is unsafe.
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
                // The send buffer is full, which is rare. Only now is a copy of the socket registered for
                // writability.
                UdpSocket::from_std(self.socket.get_ref().try_clone()?)?.send_to(bytes, to).await
            }
            result => result,
        }
    }
}

#[cfg(not(unix))]
impl Udp {
    pub(crate) async fn bind(bind_address: impl Into<SocketAddr>) -> io::Result<Self> {
        crate::net::bind_udp(bind_address.into()).and_then(UdpSocket::from_std).map(Self)
    }

    pub(crate) fn bind_beside(&self, address: SocketAddr) -> io::Result<Self> {
        crate::net::bind_udp_beside(&(&self.0).into(), address).and_then(UdpSocket::from_std).map(Self)
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    async fn readable(&self) -> io::Result<()> {
        self.0.readable().await
    }

    fn try_recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.0.try_recv_from(buffer)
    }

    async fn send_to(&self, bytes: &[u8], to: SocketAddr) -> io::Result<usize> {
        self.0.send_to(bytes, to).await
    }
}

impl DatagramSocket {
    /// Binds another UDP socket on the same IP address and an ephemeral port. Fails for a custom transport.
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
            Self::Udp(socket) => icmp_errors::skip(|| socket.try_recv_from(buffer)),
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
                let timeout_error = |_| {
                    Err(io::Error::new(
                        io::ErrorKind::TimedOut,
                        "the custom transport timed out while sending",
                    ))
                };
                timeout(TRANSPORT_SEND_TIMEOUT, transport.send(bytes, to)).await.unwrap_or_else(timeout_error)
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
