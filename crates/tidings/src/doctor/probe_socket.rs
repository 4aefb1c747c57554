//! The port of the node, and a socket to ask from.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::net::UdpSocket;

use crate::error::Error;
use crate::net::{bind_tcp, bind_udp};

/// The node's own port, or another one if the node can't have that.
#[derive(Debug)]
pub(super) struct ProbeSocket {
    pub socket: UdpSocket,
    /// Where the node listens, or would.
    pub listen_address: SocketAddr,
    /// Why it cannot listen there now.
    pub bind_error: Option<Error>,
}

impl ProbeSocket {
    /// Opens a socket at `listen`, as the node does. If that is refused, it takes any port of the same address, and then
    /// of any address.
    pub(super) fn open(listen: SocketAddr) -> Result<Self, Error> {
        let refused = match bind_udp_and_check_tcp(listen) {
            Ok((socket, listens)) => return Ok(Self { socket, listen_address: listens, bind_error: None }),
            Err(refused) => refused,
        };
        let anywhere: SocketAddr = match listen {
            SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
            SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
        };
        let mut other = listen;
        other.set_port(0);
        let socket = bind_udp(other).or_else(|_| bind_udp(anywhere)).and_then(UdpSocket::from_std);
        let bind = |source| Error::Bind { address: listen, source };
        Ok(Self { socket: socket.map_err(bind)?, listen_address: listen, bind_error: Some(bind(refused)) })
    }

    /// Where to ask who has the port.
    pub(super) fn local_probe_address(&self) -> SocketAddr {
        let mut here = self.listen_address;
        if here.ip().is_unspecified() {
            here.set_ip(if here.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
        }
        here
    }
}

/// A socket for datagrams, if streams can be had at the same port.
fn bind_udp_and_check_tcp(listen: SocketAddr) -> io::Result<(UdpSocket, SocketAddr)> {
    let socket = UdpSocket::from_std(bind_udp(listen)?)?;
    let listens = socket.local_addr()?;
    // With port 0, a node goes on until it finds a port that is free for both.
    if listen.port() != 0 {
        bind_tcp(listens)?;
    }
    Ok((socket, listens))
}
