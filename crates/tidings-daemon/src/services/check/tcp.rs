//! TCP health checks, and the connections of HTTP checks.

use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use tokio::net::{TcpStream, lookup_host};

use super::{CheckDeadline, CheckError, is_local_resource_error};

/// Passes if `place`, a `HOST:PORT`, accepts a connection within `limit`.
pub(crate) async fn check(place: &str, limit: Duration) -> Result<(), CheckError> {
    CheckDeadline::after(limit).run(connect(place)).await.map(drop)
}

/// Resolves `place` and connects to the first of its addresses that accepts.
pub(super) async fn connect(place: &str) -> Result<TcpStream, CheckError> {
    let fault = |reason, error| CheckError::from_io_error(reason, format_args!("{place}: "), &error);
    let addresses = lookup_host(place).await.map_err(|error| {
        // Without a free file descriptor, the system's resolver may claim that the name does not exist.
        let shortage = UnixDatagram::unbound().err().filter(is_local_resource_error);
        fault("the host of its check is not found", shortage.unwrap_or(error))
    })?;
    connect_to_any(addresses, TcpStream::connect)
        .await
        .map_err(|error| fault("it takes no connection", error))
}

/// If all addresses fail, prefers an error that says something about the instance. Otherwise a dead instance at `localhost`
/// would never fail its check on a machine without IPv6, where the attempt at `::1` is the agent's own failure.
async fn connect_to_any<T, F: Future<Output = io::Result<T>>>(
    addresses: impl Iterator<Item = SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let mut failure = None;
    for address in addresses {
        match connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) if failure.as_ref().is_none_or(is_local_resource_error) => failure = Some(error),
            Err(_) => {}
        }
    }
    Err(failure.unwrap_or_else(|| io::Error::other("the host has no address")))
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use rustix::io::Errno;

    use super::*;

    #[tokio::test]
    async fn a_host_that_is_not_found_is_the_reason() {
        // The resolver rejects an empty label without asking a name server.
        let fault = connect("no-such-host..invalid:1").await.expect_err("there is none");
        assert_eq!(fault.reason, "the host of its check is not found");
        assert!(fault.to_string().contains("no-such-host..invalid"), "{fault}");
    }

    #[tokio::test]
    async fn a_refusal_counts_although_another_address_is_unusable() {
        let refused = Errno::CONNREFUSED;
        let unusable = Errno::ADDRNOTAVAIL;
        for (errors, expected) in
            [([refused, unusable], refused), ([unusable, refused], refused), ([unusable, unusable], unusable)]
        {
            let addresses = (0..2).map(|index| SocketAddr::from(([127, 0, 0, 1], index)));
            let fail = |address: SocketAddr| ready(Err::<(), _>(errors[usize::from(address.port())].into()));
            let error = connect_to_any(addresses, fail).await.expect_err("no address accepts");
            assert_eq!(Errno::from_io_error(&error), Some(expected));
        }
    }
}
