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
use tidings_api::failure::{Exit, Failure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::http::{Place, Room};
use crate::limits;
use crate::services::Catalog;
use clients::Networks;
use datagrams::Datagrams;
use message::Way;

mod clients;
mod datagrams;
mod message;
mod names;

/// The DNS server of an agent.
pub(crate) struct Dns {
    pub(crate) node: Node,
    pub(crate) catalog: Arc<Catalog>,
}

/// The sockets of the DNS server.
pub struct Sockets {
    udp: Datagrams,
    tcp: TcpListener,
    pub(crate) address: SocketAddr,
}

/// How long a connection may be idle, and how long to wait after one could not be accepted.
const IDLE: Duration = Duration::from_secs(10);
const REST: Duration = Duration::from_millis(200);

impl Sockets {
    /// Opens a UDP and a TCP socket at `address`. Port 0 stands for any port that is free for both.
    pub fn open(address: SocketAddr) -> Result<Self, Failure> {
        let failed = |error: io::Error| {
            let fix = "choose another address with --dns, or stop the process that uses this one; ports below 1024 need rights";
            Failure::new(Exit::Refused, format!("DNS can't be served on {address}: {error}"), fix)
        };
        let mut tries = 0;
        loop {
            let udp = bind_udp(address).and_then(UdpSocket::from_std).map_err(failed)?;
            let address = udp.local_addr().map_err(failed)?;
            match bind_tcp(address).and_then(TcpListener::from_std) {
                Ok(tcp) => return Ok(Self { udp: Datagrams::new(udp).map_err(failed)?, tcp, address }),
                Err(_) if tries < 32 && address.port() != 0 => tries += 1,
                Err(error) => return Err(failed(error)),
            }
        }
    }
}

impl Dns {
    /// Answers until the agent ends.
    pub(crate) async fn serve(self, sockets: Sockets) {
        let Sockets { udp, tcp, address } = sockets;
        if !address.ip().is_loopback() {
            tracing::warn!(%address, "everybody who reaches this address can look up all services and nodes");
        }
        let dns = Arc::new(self);
        // Neither waits for the other one.
        tokio::join!(dns.answer_datagrams(&udp), dns.take_connections(&tcp));
    }

    async fn answer_datagrams(&self, udp: &Datagrams) {
        let mut buffer = vec![0; usize::from(u16::MAX)];
        let mut networks = Networks::default();
        loop {
            let asked = match udp.receive(&mut buffer).await {
                Ok(asked) => asked,
                Err(error) => {
                    // The error is about an answer that was sent earlier. The socket still works.
                    tracing::debug!(%error, "a question over UDP was lost");
                    continue;
                }
            };
            let most = networks.longest_for(asked.addr.ip());
            for question in buffer[..asked.len].chunks(asked.stride.max(1)) {
                self.answer_datagram(question, &asked, most, udp).await;
            }
        }
    }

    /// Answers with up to `most` bytes. If the system sends no datagram of that size, the answer is cut.
    async fn answer_datagram(&self, question: &[u8], asked: &RecvMeta, most: u16, udp: &Datagrams) {
        for most in [most, clients::ANYWHERE] {
            let Some(answer) = self.answer(question, Way::Datagram { most }).await else { return };
            // Whoever asked may be gone.
            if udp.answer(&answer, asked).await.is_ok() || answer.len() <= clients::ANYWHERE.into() {
                return;
            }
        }
    }

    /// Serves TCP. At the connection limit, the longest idle connection gives way (RFC 7766, 6.2.3).
    async fn take_connections(self: &Arc<Self>, tcp: &TcpListener) {
        let room = Room::new(limits::dns_connections());
        loop {
            match tcp.accept().await {
                Ok((stream, _)) => {
                    room.make_way().await;
                    if room.is_saturated() {
                        continue;
                    }
                    let place = room.enter();
                    let dns = Arc::clone(self);
                    tokio::spawn(async move {
                        tokio::select! {
                            _ = dns.converse(stream, &place) => {}
                            () = place.ended() => {}
                        }
                    });
                    room.settle().await;
                }
                Err(error) => {
                    tracing::debug!(%error, "a connection for DNS was lost");
                    tokio::time::sleep(REST).await;
                }
            }
        }
    }

    /// Answers on a connection, one question after the other.
    async fn converse(&self, mut stream: TcpStream, place: &Arc<Place>) -> io::Result<()> {
        loop {
            let len = timeout(IDLE, stream.read_u16()).await??;
            let mut question = vec![0; usize::from(len)];
            timeout(IDLE, stream.read_exact(&mut question)).await??;
            let busy = place.answer();
            let Some(answer) = self.answer(&question, Way::Stream).await else { return Ok(()) };
            // A client that does not read its answer counts as idle.
            drop(busy);
            let len = u16::try_from(answer.len()).map_err(io::Error::other)?;
            timeout(IDLE, stream.write_all(&[&len.to_be_bytes(), answer.as_slice()].concat())).await??;
        }
    }
}
