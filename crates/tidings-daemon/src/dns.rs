//! A DNS server that resolves services and nodes under the domain `tidings.`, over UDP and TCP.
//!
//! | name | records |
//! |---|---|
//! | `web.service.tidings.` | A, AAAA and SRV of the live instances, in random order |
//! | `_web._tcp.service.tidings.` | the same, as RFC 2782 names it |
//! | `primary.web.service.tidings.`, `_web._primary.service.tidings.` | the same, for one tag |
//! | `api-1.node.tidings.` | A or AAAA of a live node |
//! | `0a000007.addr.tidings.` | the address 10.0.0.7: what SRV records point to |
//!
//! While the Consul API is enabled, the server also answers for Consul's names under `consul.`.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use domain::base::iana::Rtype;
use quinn_udp::RecvMeta;
use tidings::Node;
use tidings::internal::net::{bind_tcp, bind_udp};
use tidings_api::error::{CliError, ExitKind};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::http::{ConnectionLimiter, ConnectionPermit};
use crate::limits;
use crate::services::ServiceCatalog;
use message::DnsTransport;
use records::{DnsLookupResult, DnsName, Zone, lowercase_labels};
pub(crate) use served_names::ServedNames;
use udp_response_limits::LocalNetworks;
use udp_socket::DnsUdpSocket;

#[cfg(feature = "consul")]
mod consul_names;
#[cfg(feature = "consul")]
mod consul_zone;
mod message;
mod name_resolution;
mod records;
mod served_names;
mod udp_response_limits;
mod udp_socket;

/// The agent's DNS server, which answers from the service catalog and the node's member list.
pub(crate) struct DnsServer {
    pub(crate) node: Node,
    pub(crate) catalog: Arc<ServiceCatalog>,
    pub(crate) served_names: ServedNames,
    /// The source of the names under `consul.`, or `None` if the Consul API is disabled.
    #[cfg(feature = "consul")]
    pub(crate) consul: Option<crate::consul::DnsCatalog>,
}

/// The bound UDP and TCP sockets of the DNS server, which share one address.
pub struct DnsSockets {
    udp_socket: DnsUdpSocket,
    tcp_listener: TcpListener,
    pub(crate) address: SocketAddr,
}

/// How long a TCP connection may be idle before it is closed.
const TCP_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before accepting again after `accept` has failed.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);

impl DnsSockets {
    /// Opens a UDP and a TCP socket at `address`. Port 0 stands for any port that is free for both.
    pub fn bind(address: SocketAddr) -> Result<Self, CliError> {
        let bind_error = |error: io::Error| {
            let fix = if error.kind() == io::ErrorKind::AddrInUse {
                "stop the process that uses this port, or choose another with --dns"
            } else if error.kind() == io::ErrorKind::PermissionDenied {
                "choose a port of 1024 or above with --dns, or give the agent CAP_NET_BIND_SERVICE"
            } else {
                "set --dns to a free port on one of this machine's IP addresses"
            };
            CliError::new(ExitKind::Failed, format!("cannot bind {address} for DNS: {error}"), fix)
        };
        let mut retries = 0;
        loop {
            let udp = bind_udp(address).and_then(UdpSocket::from_std).map_err(bind_error)?;
            let bound_address = udp.local_addr().map_err(bind_error)?;
            match bind_tcp(bound_address).and_then(TcpListener::from_std) {
                Ok(tcp) => {
                    return Ok(Self {
                        udp_socket: DnsUdpSocket::new(udp).map_err(bind_error)?,
                        tcp_listener: tcp,
                        address: bound_address,
                    });
                }
                Err(_) if retries < max_bind_retries(address) => retries += 1,
                Err(error) => return Err(bind_error(error)),
            }
        }
    }
}

/// Returns how many times to bind `requested` again if the UDP port turns out to be taken for TCP. Retrying
/// helps only with port 0, where each attempt gets a different port.
fn max_bind_retries(requested: SocketAddr) -> u32 {
    if requested.port() == 0 { 32 } else { 0 }
}

impl DnsServer {
    /// Answers queries over UDP and TCP until the agent exits.
    pub(crate) async fn serve(self, sockets: DnsSockets) {
        let DnsSockets { udp_socket: udp, tcp_listener: tcp, address } = sockets;
        if !address.ip().is_loopback() {
            tracing::warn!(
                %address,
                "the DNS server is not limited to loopback, so anyone who can reach its address can look \
                 up all services and nodes"
            );
        }
        let dns = Arc::new(self);
        // UDP and TCP are served concurrently, so that neither blocks the other.
        tokio::join!(dns.serve_udp(&udp), dns.serve_tcp(&tcp));
    }

    /// Resolves `name` in the zone that contains it. Returns `None` if this server has no such zone.
    async fn resolve(&self, name: &DnsName, query_type: Rtype) -> Option<(Zone<'_>, DnsLookupResult)> {
        match lowercase_labels(name).last()?.as_str() {
            name_resolution::DOMAIN => {
                Some((name_resolution::ZONE, self.resolve_name(name, query_type).await))
            }
            #[cfg(feature = "consul")]
            consul_zone::DOMAIN => {
                let catalog = self.consul.as_ref()?;
                let zone = Zone { domain: consul_zone::DOMAIN, datacenter: Some(catalog.datacenter()) };
                let resolver = consul_zone::ConsulResolver { server: self, catalog, zone, query_type };
                Some((zone, resolver.resolve(name).await))
            }
            _ => None,
        }
    }

    async fn serve_udp(&self, udp: &DnsUdpSocket) {
        let mut buffer = vec![0; usize::from(u16::MAX)];
        let mut networks = LocalNetworks::default();
        loop {
            let metadata = match udp.receive(&mut buffer).await {
                Ok(metadata) => metadata,
                Err(error) => {
                    // The error refers to a response that was sent earlier. The socket still works.
                    tracing::debug!(%error, "cannot receive a DNS query over UDP");
                    continue;
                }
            };
            let max_bytes = networks.max_response_bytes(metadata.addr.ip());
            for query in buffer[..metadata.len].chunks(metadata.stride.max(1)) {
                self.answer_udp_query(query, &metadata, max_bytes, udp).await;
            }
        }
    }

    /// Answers one UDP query with at most `max_bytes`. If the kernel refuses a datagram of that size, sends a
    /// truncated response instead.
    async fn answer_udp_query(&self, query: &[u8], metadata: &RecvMeta, max_bytes: u16, udp: &DnsUdpSocket) {
        for max_bytes in [max_bytes, udp_response_limits::MAX_REMOTE_RESPONSE_BYTES] {
            let Some(response) = self
                .build_response(
                    query,
                    metadata.addr.ip(),
                    DnsTransport::Udp { max_response_bytes: max_bytes },
                )
                .await
            else {
                return;
            };
            // A failure to send a small response is ignored, because the client may be gone.
            if udp.send_reply(&response, metadata).await.is_ok()
                || response.len() <= udp_response_limits::MAX_REMOTE_RESPONSE_BYTES.into()
            {
                return;
            }
        }
    }

    /// Accepts and serves TCP connections. At the connection limit, the connection that has been idle longest
    /// is closed (RFC 7766, 6.2.3).
    async fn serve_tcp(self: &Arc<Self>, tcp: &TcpListener) {
        let limiter = ConnectionLimiter::new(limits::max_dns_connections());
        loop {
            match tcp.accept().await {
                Ok((stream, _)) => {
                    limiter.wait_for_capacity().await;
                    if limiter.are_all_connections_busy() {
                        continue;
                    }
                    let permit = limiter.acquire_permit();
                    let dns = Arc::clone(self);
                    tokio::spawn(async move {
                        tokio::select! {
                            _ = dns.serve_tcp_connection(stream, &permit) => {}
                            () = permit.wait_for_eviction() => {}
                        }
                    });
                    limiter.wait_for_evicted_to_close().await;
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a DNS connection over TCP");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Answers the queries on one TCP connection, one at a time.
    async fn serve_tcp_connection(
        &self,
        mut stream: TcpStream,
        permit: &Arc<ConnectionPermit>,
    ) -> io::Result<()> {
        let client = stream.peer_addr()?.ip();
        loop {
            let len = timeout(TCP_IDLE_TIMEOUT, stream.read_u16()).await??;
            let mut query = vec![0; usize::from(len)];
            timeout(TCP_IDLE_TIMEOUT, stream.read_exact(&mut query)).await??;
            let active_request = permit.begin_request();
            let Some(response) = self.build_response(&query, client, DnsTransport::Tcp).await else {
                return Ok(());
            };
            // A client that does not read its response counts as idle.
            drop(active_request);
            let len = u16::try_from(response.len()).map_err(io::Error::other)?;
            timeout(TCP_IDLE_TIMEOUT, stream.write_all(&[&len.to_be_bytes(), response.as_slice()].concat()))
                .await??;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_binding_only_if_any_port_will_do() {
        let retries_for = |port: u16| max_bind_retries(SocketAddr::from(([127, 0, 0, 1], port)));
        assert_eq!((retries_for(0), retries_for(8600)), (32, 0));
    }
}
