//! TCP health checks. HTTP and gRPC checks open their connections through this module too.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::sleep;

use super::{
    CheckDeadline, CheckError, CheckErrorKind, PinnedHost, explain_lookup_error, is_local_resource_error,
    is_network_unreachable,
};

/// How long a connection attempt runs alone before the next address is tried too (RFC 8305, section 5).
const CONNECTION_ATTEMPT_DELAY: Duration = Duration::from_millis(250);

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
    connect_to_any(interleave_families(addresses).into_iter(), TcpStream::connect).await.map_err(|error| {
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

/// Alternates between IPv6 and IPv4 addresses, starting with the resolver's first choice, so that a broken
/// family delays a check only once (RFC 8305, section 4).
fn interleave_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let prefers_ipv6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (preferred, others): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| address.is_ipv6() == prefers_ipv6);
    let mut others = others.into_iter();
    let mut interleaved = Vec::new();
    for address in preferred {
        interleaved.push(address);
        interleaved.extend(others.next());
    }
    interleaved.extend(others);
    interleaved
}

/// Tries `addresses` in order, and returns the first connection that succeeds. The next attempt starts when
/// one fails, or after [`CONNECTION_ATTEMPT_DELAY`], because an address may silently drop packets.
///
/// If all attempts fail, returns an error caused by the instance in preference to an error caused by this
/// machine. For example, connecting to `::1` is a local error on a machine without IPv6. Returning that error
/// would make the check inconclusive, so a dead instance at `localhost` would never fail its check. An
/// unreachable network comes last, because an address that could not be tried may have worked.
async fn connect_to_any<T, F: Future<Output = io::Result<T>>>(
    mut addresses: impl ExactSizeIterator<Item = SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let rank = |error: &io::Error| (is_local_resource_error(error), is_network_unreachable(error));
    let mut best_error = None;
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.extend(addresses.next().map(&connect));
        let result = tokio::select! {
            result = attempts.next() => result,
            () = sleep(CONNECTION_ATTEMPT_DELAY), if addresses.len() > 0 => continue,
        };
        let Some(result) = result else { break };
        match result {
            Ok(stream) => return Ok(stream),
            Err(error) if best_error.as_ref().is_none_or(|best| rank(&error) < rank(best)) => {
                best_error = Some(error);
            }
            Err(_) => {}
        }
    }
    Err(best_error.unwrap_or_else(|| io::Error::other("the host has no address")))
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use rustix::io::Errno;

    use super::*;

    #[tokio::test]
    async fn reports_an_unresolvable_host_as_the_reason() {
        // The resolver rejects an empty label without asking a name server.
        let error = connect("no-such-host..invalid:1", None).await.expect_err("there is none");
        assert_eq!(error.gossiped_reason, "the host of its check is not found");
        assert!(error.to_string().contains("no-such-host..invalid"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_family_that_drops_packets_delays_the_connection_once() {
        let addresses = ["[::1]:1", "[::1]:2", "[::1]:3", "127.0.0.1:4"];
        let addresses = addresses.map(|address| address.parse().expect("an address"));
        let connect = |address: SocketAddr| async move {
            if address.is_ipv6() { pending().await } else { Ok(address) }
        };
        let attempts = connect_to_any(interleave_families(addresses.into()).into_iter(), connect);
        let result = tokio::time::timeout(CONNECTION_ATTEMPT_DELAY * 3 / 2, attempts).await;
        assert_eq!(result.expect("no timeout").expect("a connection"), addresses[3]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_attempt_continues_while_other_addresses_are_tried() {
        let addresses = (0..3).map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let connect = |address: SocketAddr| async move {
            if address.port() > 0 {
                return Err(Errno::CONNREFUSED.into());
            }
            sleep(4 * CONNECTION_ATTEMPT_DELAY).await;
            Ok(())
        };
        connect_to_any(addresses, connect).await.expect("the first address accepts");
    }

    #[tokio::test]
    async fn reports_connection_refused_rather_than_a_local_error() {
        let refused = Errno::CONNREFUSED;
        let unusable = Errno::ADDRNOTAVAIL;
        for (errors, expected) in [
            ([refused, unusable], refused),
            ([unusable, refused], refused),
            ([unusable, unusable], unusable),
            ([Errno::MFILE, Errno::NETUNREACH], Errno::MFILE),
            ([Errno::NETUNREACH, refused], refused),
        ] {
            let addresses = (0..2).map(|index| SocketAddr::from(([127, 0, 0, 1], index)));
            let failing_connect =
                |address: SocketAddr| ready(Err::<(), _>(errors[usize::from(address.port())].into()));
            let error = connect_to_any(addresses, failing_connect).await.expect_err("no address accepts");
            assert_eq!(Errno::from_io_error(&error), Some(expected));
        }
    }
}
