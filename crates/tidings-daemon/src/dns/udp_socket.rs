//! A UDP socket that sends each response from the address at which the query arrived.
//!
//! On a machine with several addresses, the kernel would choose the source address by the return route, and
//! DNS clients drop a response that comes from a different address than the one they queried.

use std::io::{self, IoSliceMut};

use quinn_udp::{RecvMeta, Transmit, UdpSocketState};
use tokio::io::Interest;
use tokio::net::UdpSocket;

#[cfg(target_os = "linux")]
use rustix::net::sockopt::{Ipv4PathMtuDiscovery, set_ip_mtu_discover};

pub(super) struct DnsUdpSocket {
    socket: UdpSocket,
    socket_state: UdpSocketState,
}

impl DnsUdpSocket {
    pub(super) fn new(socket: UdpSocket) -> io::Result<Self> {
        let socket_state = UdpSocketState::new((&socket).into())?;
        // Large responses are fragmented over IPv4. Over IPv6, sending fails if a response exceeds the link's
        // MTU.
        #[cfg(target_os = "linux")]
        set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::OMIT)?;
        Ok(Self { socket, socket_state })
    }

    /// Receives datagrams into `buffer`, and returns their sender and length. The buffer may hold several
    /// datagrams from one client, each [`RecvMeta::stride`] bytes long.
    pub(super) async fn receive(&self, buffer: &mut [u8]) -> io::Result<RecvMeta> {
        let mut metadata = [RecvMeta::default()];
        let receive =
            || self.socket_state.recv((&self.socket).into(), &mut [IoSliceMut::new(buffer)], &mut metadata);
        self.socket.async_io(Interest::READABLE, receive).await?;
        Ok(metadata[0])
    }

    /// Sends `response` to the sender of a query, from the address at which the query arrived.
    pub(super) async fn send_reply(&self, response: &[u8], query_metadata: &RecvMeta) -> io::Result<()> {
        let datagram = Transmit {
            destination: query_metadata.addr,
            ecn: None,
            contents: response,
            segment_size: None,
            src_ip: query_metadata.dst_ip,
        };
        let send = || self.socket_state.try_send((&self.socket).into(), &datagram);
        self.socket.async_io(Interest::WRITABLE, send).await
    }
}
