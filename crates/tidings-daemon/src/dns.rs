//! DNS answers about services and nodes, under the domain `tidings.`.
//!
//! | name | records |
//! |---|---|
//! | `web.service.tidings.` | A, AAAA and SRV of the live instances, in random order |
//! | `_web._tcp.service.tidings.` | the same, as RFC 2782 names it |
//! | `api-1.node.tidings.` | A or AAAA of a live node |
//! | `0a000007.addr.tidings.` | the address 10.0.0.7: what SRV records point to |

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn_udp::RecvMeta;
use tidings::Node;
use tidings::net::{bind_tcp, bind_udp};
use tidings_api::error::{CliError, ExitKind};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::http::{ConnectionLimiter, ConnectionPermit};
use crate::limits;
use crate::services::ServiceCatalog;
use message::DnsTransport;
use size_limits::LocalNetworks;
use udp_socket::DnsUdpSocket;

mod message;
mod names;
mod size_limits;
mod udp_socket;

/// The DNS server of an agent.
pub(crate) struct DnsServer {
    pub(crate) node: Node,
    pub(crate) catalog: Arc<ServiceCatalog>,
}

/// The sockets of the DNS server.
pub struct DnsSockets {
    udp: DnsUdpSocket,
    tcp: TcpListener,
    pub(crate) address: SocketAddr,
}

/// How long a connection may be idle, and how long to wait after one could not be accepted.
const TCP_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);

impl DnsSockets {
    /// Opens a UDP and a TCP socket at `address`. Port 0 stands for any port that is free for both.
    pub fn bind(address: SocketAddr) -> Result<Self, CliError> {
        let failed = |error: io::Error| {
            let fix = "choose another address with --dns, or stop the process that uses this one; ports below 1024 need rights";
            CliError::new(ExitKind::Failed, format!("DNS can't be served on {address}: {error}"), fix)
        };
        let mut tries = 0;
        loop {
            let udp = bind_udp(address).and_then(UdpSocket::from_std).map_err(failed)?;
            let address = udp.local_addr().map_err(failed)?;
            match bind_tcp(address).and_then(TcpListener::from_std) {
                Ok(tcp) => return Ok(Self { udp: DnsUdpSocket::new(udp).map_err(failed)?, tcp, address }),
                Err(_) if tries < 32 && address.port() != 0 => tries += 1,
                Err(error) => return Err(failed(error)),
            }
        }
    }
}

impl DnsServer {
    /// Answers until the agent ends.
    pub(crate) async fn serve(self, sockets: DnsSockets) {
        let DnsSockets { udp, tcp, address } = sockets;
        if !address.ip().is_loopback() {
            tracing::warn!(%address, "everybody who reaches this address can look up all services and nodes");
        }
        let dns = Arc::new(self);
        // Neither waits for the other one.
        tokio::join!(dns.serve_udp(&udp), dns.serve_tcp(&tcp));
    }

    async fn serve_udp(&self, udp: &DnsUdpSocket) {
        let mut buffer = vec![0; usize::from(u16::MAX)];
        let mut networks = LocalNetworks::default();
        loop {
            let asked = match udp.receive(&mut buffer).await {
                Ok(asked) => asked,
                Err(error) => {
                    // The error is about an answer that was sent earlier. The socket still works.
                    tracing::debug!(%error, "a question over UDP was lost");
                    continue;
                }
            };
            let most = networks.max_response_bytes(asked.addr.ip());
            for question in buffer[..asked.len].chunks(asked.stride.max(1)) {
                self.answer_udp_query(question, &asked, most, udp).await;
            }
        }
    }

    /// Answers with up to `most` bytes. If the system sends no datagram of that size, the answer is cut.
    async fn answer_udp_query(&self, question: &[u8], asked: &RecvMeta, most: u16, udp: &DnsUdpSocket) {
        for most in [most, size_limits::MAX_REMOTE_RESPONSE_BYTES] {
            let Some(answer) =
                self.build_response(question, DnsTransport::Udp { max_response_bytes: most }).await
            else {
                return;
            };
            // Whoever asked may be gone.
            if udp.send_reply(&answer, asked).await.is_ok()
                || answer.len() <= size_limits::MAX_REMOTE_RESPONSE_BYTES.into()
            {
                return;
            }
        }
    }

    /// Serves TCP. At the connection limit, the longest idle connection gives way (RFC 7766, 6.2.3).
    async fn serve_tcp(self: &Arc<Self>, tcp: &TcpListener) {
        let room = ConnectionLimiter::new(limits::max_dns_connections());
        loop {
            match tcp.accept().await {
                Ok((stream, _)) => {
                    room.wait_for_capacity().await;
                    if room.is_saturated() {
                        continue;
                    }
                    let place = room.acquire_permit();
                    let dns = Arc::clone(self);
                    tokio::spawn(async move {
                        tokio::select! {
                            _ = dns.serve_tcp_connection(stream, &place) => {}
                            () = place.wait_for_eviction() => {}
                        }
                    });
                    room.wait_for_evicted_to_close().await;
                }
                Err(error) => {
                    tracing::debug!(%error, "a connection for DNS was lost");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Answers on a connection, one question after the other.
    async fn serve_tcp_connection(
        &self,
        mut stream: TcpStream,
        place: &Arc<ConnectionPermit>,
    ) -> io::Result<()> {
        loop {
            let len = timeout(TCP_IDLE_TIMEOUT, stream.read_u16()).await??;
            let mut question = vec![0; usize::from(len)];
            timeout(TCP_IDLE_TIMEOUT, stream.read_exact(&mut question)).await??;
            let busy = place.begin_request();
            let Some(answer) = self.build_response(&question, DnsTransport::Tcp).await else { return Ok(()) };
            // A client that does not read its answer counts as idle.
            drop(busy);
            let len = u16::try_from(answer.len()).map_err(io::Error::other)?;
            timeout(TCP_IDLE_TIMEOUT, stream.write_all(&[&len.to_be_bytes(), answer.as_slice()].concat()))
                .await??;
        }
    }
}
