//! The UDP socket from which a diagnosis sends its probes. Opening it also checks whether the node's port is
//! free.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::net::UdpSocket;

use crate::error::Error;
use crate::net::{bind_tcp, bind_udp};

/// A UDP socket on the node's own port, or on an ephemeral port if the node's port is unavailable.
#[derive(Debug)]
pub(super) struct ProbeSocket {
    pub socket: UdpSocket,
    /// The address on which the node listens, or would listen if it were started.
    pub listen_address: SocketAddr,
    /// The error that the node would get from binding its address now. `None` if the address is available.
    pub bind_error: Option<Error>,
}

impl ProbeSocket {
    /// Binds `listen_address` as the node would. If that fails, falls back to an ephemeral port on the same
    /// IP, and then on the wildcard address.
    pub(super) fn open(listen_address: SocketAddr) -> Result<Self, Error> {
        let listen_error = match bind_udp_and_check_tcp(listen_address) {
            Ok((socket, bound_address)) => {
                return Ok(Self { socket, listen_address: bound_address, bind_error: None });
            }
            Err(listen_error) => listen_error,
        };
        let wildcard_address: SocketAddr = match listen_address {
            SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
            SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
        };
        let mut ephemeral_address = listen_address;
        ephemeral_address.set_port(0);
        let socket =
            bind_udp(ephemeral_address).or_else(|_| bind_udp(wildcard_address)).and_then(UdpSocket::from_std);
        let to_bind_error = |source| Error::Bind { address: listen_address, source };
        Ok(Self {
            socket: socket.map_err(to_bind_error)?,
            listen_address,
            bind_error: Some(to_bind_error(listen_error)),
        })
    }

    /// Returns the local address to probe in order to find out which process holds the node's port.
    pub(super) fn port_holder_address(&self) -> SocketAddr {
        let mut address = self.listen_address;
        if address.ip().is_unspecified() {
            address.set_ip(if address.is_ipv4() {
                Ipv4Addr::LOCALHOST.into()
            } else {
                Ipv6Addr::LOCALHOST.into()
            });
        }
        address
    }
}

/// Binds a UDP socket, and checks that the TCP port with the same number is free. Returns the socket and its
/// address.
fn bind_udp_and_check_tcp(listen_address: SocketAddr) -> io::Result<(UdpSocket, SocketAddr)> {
    let socket = UdpSocket::from_std(bind_udp(listen_address)?)?;
    let bound_address = socket.local_addr()?;
    // Port 0 needs no check, because a node then retries until it finds a port that is free for both UDP and
    // TCP.
    if listen_address.port() != 0 {
        bind_tcp(bound_address)?;
    }
    Ok((socket, bound_address))
}
