//! TCP health checks. HTTP and gRPC checks open their connections through this module too.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpStream, lookup_host};

use super::{
    CheckDeadline, CheckError, CheckErrorKind, PinnedHost, explain_lookup_error, is_local_resource_error,
};

/// Passes if `host_port` accepts a TCP connection within `timeout`.
pub(super) async fn run_tcp_check(
    host_port: &str,
    pinned: Option<&PinnedHost>,
    timeout: Duration,
) -> Result<(), CheckError> {
    CheckDeadline::after(timeout).run(connect(host_port, pinned)).await.map(drop)
}

/// Resolves `host_port`, and connects to the first of its addresses that accepts the connection.
pub(super) async fn connect(host_port: &str, pinned: Option<&PinnedHost>) -> Result<TcpStream, CheckError> {
    let addresses = resolve(host_port, pinned).await?;
    connect_to_any(addresses.into_iter(), TcpStream::connect).await.map_err(|error| {
        CheckError::from_io_error(CheckErrorKind::ConnectFailed, "it takes no connection", host_port, &error)
    })
}

async fn resolve(host_port: &str, pinned: Option<&PinnedHost>) -> Result<Vec<SocketAddr>, CheckError> {
    if let Some(pinned) = pinned
        && let Some((host, port)) = host_port.rsplit_once(':')
        && let Ok(port) = port.parse()
        && pinned.matches(host)
    {
        return Ok(vec![SocketAddr::new(pinned.ip, port)]);
    }
    let addresses = lookup_host(host_port).await.map_err(|error| {
        let reason = "the host of its check is not found";
        CheckError::from_io_error(CheckErrorKind::Unhealthy, reason, host_port, &explain_lookup_error(error))
    })?;
    Ok(addresses.collect())
}

/// Tries `addresses` in order, and returns the first connection that succeeds.
///
/// If all attempts fail, returns an error caused by the instance in preference to an error caused by this
/// machine. For example, connecting to `::1` is a local error on a machine without IPv6. Returning that error
/// would make the check inconclusive, so a dead instance at `localhost` would never fail its check.
async fn connect_to_any<T, F: Future<Output = io::Result<T>>>(
    addresses: impl Iterator<Item = SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let mut best_error = None;
    for address in addresses {
        match connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) if best_error.as_ref().is_none_or(is_local_resource_error) => best_error = Some(error),
            Err(_) => {}
        }
    }
    Err(best_error.unwrap_or_else(|| io::Error::other("the host has no address")))
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use rustix::io::Errno;

    use super::*;

    #[tokio::test]
    async fn reports_an_unresolvable_host_as_the_reason() {
        // The resolver rejects an empty label without asking a name server.
        let error = connect("no-such-host..invalid:1", None).await.expect_err("there is none");
        assert_eq!(error.gossiped_reason, "the host of its check is not found");
        assert!(error.to_string().contains("no-such-host..invalid"), "{error}");
    }

    #[tokio::test]
    async fn reports_connection_refused_rather_than_a_local_error() {
        let refused = Errno::CONNREFUSED;
        let unusable = Errno::ADDRNOTAVAIL;
        for (errors, expected) in
            [([refused, unusable], refused), ([unusable, refused], refused), ([unusable, unusable], unusable)]
        {
            let addresses = (0..2).map(|index| SocketAddr::from(([127, 0, 0, 1], index)));
            let failing_connect =
                |address: SocketAddr| ready(Err::<(), _>(errors[usize::from(address.port())].into()));
            let error = connect_to_any(addresses, failing_connect).await.expect_err("no address accepts");
            assert_eq!(Errno::from_io_error(&error), Some(expected));
        }
    }
}
