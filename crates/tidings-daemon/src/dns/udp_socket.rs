//! A UDP socket whose answers leave from the address that was asked. Where a machine has several, the system
//! would choose one by the way back, and clients drop what comes from another address than they asked.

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
        let state = UdpSocketState::new((&socket).into())?;
        // Long answers go in fragments over IPv4. Over IPv6, those that are too long for the link are refused.
        #[cfg(target_os = "linux")]
        set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::OMIT)?;
        Ok(Self { socket, socket_state: state })
    }

    /// Waits for datagrams, and says whose they are. There may be several of one client, each of `stride`
    /// bytes.
    pub(super) async fn receive(&self, buffer: &mut [u8]) -> io::Result<RecvMeta> {
        let mut about = [RecvMeta::default()];
        let receive =
            || self.socket_state.recv((&self.socket).into(), &mut [IoSliceMut::new(buffer)], &mut about);
        self.socket.async_io(Interest::READABLE, receive).await?;
        Ok(about[0])
    }

    /// Sends an answer to whoever `asked`.
    pub(super) async fn send_reply(&self, answer: &[u8], asked: &RecvMeta) -> io::Result<()> {
        let datagram = Transmit {
            destination: asked.addr,
            ecn: None,
            contents: answer,
            segment_size: None,
            src_ip: asked.dst_ip,
        };
        let send = || self.socket_state.try_send((&self.socket).into(), &datagram);
        self.socket.async_io(Interest::WRITABLE, send).await
    }
}
