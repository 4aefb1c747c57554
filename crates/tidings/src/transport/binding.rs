//! Binds the node's sockets, and chooses the address that it advertises.

use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio::net::TcpListener;

use crate::error::Error;
use crate::net::{self, canonical_address, socket_address_family};
use crate::transport::socket::{DatagramSocket, Sockets, StreamConnector, StreamListener, Udp};

/// Chooses the address to advertise for a socket that is bound to `local`.
///
/// This is the first address in `advertise` that is not link-local and whose IP version the socket supports,
/// or `local` itself if `advertise` is empty. Port 0 is replaced by the socket's port.
pub(crate) fn choose_advertised_address(
    advertise: &[SocketAddr],
    local: SocketAddr,
) -> Result<SocketAddr, Error> {
    let mut candidates = advertise.iter().copied().map(canonical_address);
    let is_link_local =
        |address: &SocketAddr| matches!(address.ip(), IpAddr::V6(ip) if ip.is_unicast_link_local());
    let is_usable =
        |address: &SocketAddr| socket_address_family(local).covers(*address) && !is_link_local(address);
    let mut address = match candidates.clone().find(is_usable) {
        Some(address) => address,
        None => match candidates.next() {
            Some(address) if is_link_local(&address) => return Err(Error::LinkLocal { address }),
            Some(address) => return Err(Error::OtherFamily { address, listen: local }),
            None => canonical_address(local),
        },
    };
    if address.port() == 0 {
        address.set_port(local.port());
    }
    let is_unreachable = address.ip().is_unspecified() || address.ip().is_multicast() || address.port() == 0;
    if is_unreachable { Err(Error::Advertise { address }) } else { Ok(address) }
}

/// Binds a UDP socket and a TCP listener to the same port. For port 0, it tries several ports until one is
/// free for both.
pub(crate) async fn bind_sockets(listen: SocketAddr) -> io::Result<Sockets> {
    const MAX_BIND_ATTEMPTS: usize = 32;
    let mut failed_attempts = 0;
    loop {
        let socket = Udp::bind(listen).await?;
        match net::bind_tcp(socket.local_addr()?).and_then(TcpListener::from_std) {
            Ok(listener) => {
                return Ok((
                    DatagramSocket::Udp(socket),
                    StreamListener::Tcp(listener),
                    StreamConnector::Tcp,
                ));
            }
            Err(error) if listen.port() != 0 || failed_attempts == MAX_BIND_ATTEMPTS => return Err(error),
            Err(_) => failed_attempts += 1,
        }
    }
}
