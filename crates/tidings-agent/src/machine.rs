//! Whether this machine has an address.

use std::io;
use std::net::{SocketAddr, UdpSocket};

/// Whether this machine has the IP of `address`. `None` if that can't be found out, as when no more files can be opened.
pub(crate) fn has_address(mut address: SocketAddr) -> Option<bool> {
    address.set_port(0);
    match UdpSocket::bind(address) {
        Ok(_) => Some(true),
        Err(error) => (error.kind() == io::ErrorKind::AddrNotAvailable).then_some(false),
    }
}
