//! Skips the ICMP errors that Windows reports on unconnected UDP sockets.
//!
//! After a datagram is sent to a closed port, the next read fails with `ConnectionReset`. This happens with
//! every probe of a crashed node, and the socket remains usable.

use std::io;
use std::net::SocketAddr;

use tokio::net::UdpSocket;

/// The maximum number of errors to skip in a row, so that a flood of them cannot starve other work.
const MAX_SKIPPED_ERRORS: usize = 64;

/// Calls the non-blocking `receive` until it returns something other than an ICMP error.
///
/// Gives up with `WouldBlock` after [`MAX_SKIPPED_ERRORS`]. The socket then still counts as readable.
pub(super) fn skip<T>(receive: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    std::iter::repeat_with(receive)
        .take(MAX_SKIPPED_ERRORS)
        .find(|result| !result.as_ref().is_err_and(is_icmp_error))
        .unwrap_or_else(|| Err(io::ErrorKind::WouldBlock.into()))
}

/// Waits for a datagram like [`UdpSocket::recv_from`], but skips ICMP errors. This function is cancel safe.
pub(crate) async fn recv_from(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
    loop {
        match socket.recv_from(buffer).await {
            Err(error) if is_icmp_error(&error) => tokio::task::yield_now().await,
            result => return result,
        }
    }
}

fn is_icmp_error(error: &io::Error) -> bool {
    // Reports that a datagram's TTL expired. std has no `ErrorKind` for it.
    const WSAENETRESET: i32 = 10_052;
    error.kind() == io::ErrorKind::ConnectionReset
        || (cfg!(windows) && error.raw_os_error() == Some(WSAENETRESET))
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{self, ConnectionReset, OutOfMemory, WouldBlock};

    use super::*;

    /// Reads from a socket that fails with each of `errors`, and then has a datagram.
    fn receive_after(errors: &[ErrorKind]) -> Result<(), ErrorKind> {
        let mut errors = errors.iter();
        skip(|| errors.next().map_or(Ok(()), |&kind| Err(kind.into()))).map_err(|error| error.kind())
    }

    #[test]
    fn skips_connection_resets_but_no_other_errors() {
        assert_eq!(receive_after(&[ConnectionReset, ConnectionReset]), Ok(()));
        assert_eq!(receive_after(&[ConnectionReset, WouldBlock]), Err(WouldBlock));
        assert_eq!(receive_after(&[ConnectionReset, OutOfMemory]), Err(OutOfMemory));
    }

    #[test]
    fn yields_to_other_work_during_a_flood_of_resets() {
        assert_eq!(receive_after(&[ConnectionReset; 1_000]), Err(WouldBlock));
    }
}
