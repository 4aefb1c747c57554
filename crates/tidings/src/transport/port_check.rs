//! Asks another machine's network stack whether a node's gossip ports are closed, for the crash watch.
//!
//! Only an explicit refusal counts. A timeout or any other error leaves the question open, because the
//! process may be paused or the network may be at fault.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

/// The time from the first attempt to the second. Each further attempt waits three times as long.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(5);
/// The number of attempts. One is not enough, because the kernel closes a dead process's sockets one after
/// the other, and limits the rate of its ICMP errors.
const MAX_ATTEMPTS: u32 = 5;
/// The time after which the protocol no longer uses the result.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns whether the machine at `address` refuses both UDP and TCP on that port.
///
/// Always returns false on Windows, which leaves crashes to the phi detector.
pub(crate) async fn are_ports_closed(address: SocketAddr) -> bool {
    // Windows retries a refused TCP connection for about two seconds, which exceeds `CHECK_TIMEOUT`. Under
    // Wine, tokio's read from a refused UDP socket also spins without yielding, which would hang the node.
    if cfg!(windows) {
        return false;
    }
    matches!(timeout(CHECK_TIMEOUT, test_ports(address)).await, Ok(Ok(true)))
}

async fn test_ports(address: SocketAddr) -> io::Result<bool> {
    let any_ip: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    // The operating system reports ICMP errors only to a connected socket.
    let socket = UdpSocket::bind((any_ip, 0)).await?;
    socket.connect(address).await?;
    for attempt in 0..MAX_ATTEMPTS {
        let retry_at = Instant::now() + FIRST_RETRY_DELAY * 3_u32.pow(attempt);
        // UDP comes first, so that a running node does not have to accept a connection.
        if timeout_at(retry_at, is_udp_refused(&socket)).await == Ok(true) && is_tcp_refused(address).await {
            return Ok(true);
        }
        sleep_until(retry_at).await;
    }
    Ok(false)
}

/// Sends an empty datagram, and waits for an error. A running node ignores the datagram, in which case this
/// function never returns.
async fn is_udp_refused(socket: &UdpSocket) -> bool {
    let exchange = async {
        socket.send(&[]).await?;
        socket.recv(&mut [0]).await
    };
    exchange
        .await
        .is_err_and(|error| matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset))
}

async fn is_tcp_refused(address: SocketAddr) -> bool {
    TcpStream::connect(address).await.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Uses a loopback address of its own, so that no other test takes the port once it is closed.
    #[tokio::test]
    async fn ports_count_as_closed_only_if_both_protocols_are_refused() {
        let udp_socket = UdpSocket::bind("127.0.64.1:0").await.unwrap();
        let address = udp_socket.local_addr().unwrap();
        assert!(!are_ports_closed(address).await, "a paused process keeps its UDP port open");

        let listener = TcpListener::bind("127.0.64.2:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        assert!(!are_ports_closed(address).await, "the TCP port is open");

        drop(listener);
        assert!(are_ports_closed(address).await);
    }
}
