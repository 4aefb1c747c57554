//! The driver's sockets and streams.

use std::net::SocketAddr;

use tidings_core::{Gossiper, MessageCodec, PortCheck, StreamId};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::alias_sockets::AliasSockets;
use super::seed_retry_socket::SeedRetrySocket;
use crate::runtime::resource_reservations::{ExclusiveResource, ResourceReservation};
use crate::testing::fault_injection::FaultInjector;
use crate::transport::peer_streams::{PeerStreams, StreamEvent};
use crate::transport::port_check::are_ports_closed;
use crate::transport::socket::{DatagramSocket, Sockets, StreamListener};

/// One of the sockets at which the node receives datagrams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SocketId {
    Main,
    SeedRetry,
    Alias(SocketAddr),
}

/// Everything through which the node reaches the network. Dropping it frees the node's ports, and then their
/// reservation.
pub(crate) struct NetworkIo {
    pub(super) socket: DatagramSocket,
    pub(super) seed_socket: SeedRetrySocket,
    pub(super) aliases: AliasSockets,
    /// The time until which the driver reads no datagrams, as a backoff after a receive error. `None` if
    /// there was no error.
    pub(super) receive_paused_until: Option<Instant>,
    pub(super) listener: StreamListener,
    _port_reservation: Option<ResourceReservation>,
    /// The time until which the driver accepts no streams, as a backoff after an accept error. `None` if
    /// there was no error.
    pub(super) accept_paused_until: Option<Instant>,
    pub(crate) streams: PeerStreams,
    pub(super) stream_events: mpsc::Receiver<(StreamId, StreamEvent)>,
    /// The running tests of other nodes' ports. Each task returns its check if the ports are closed.
    pub(super) port_checks: JoinSet<Option<PortCheck>>,
}

impl NetworkIo {
    pub(super) fn new(sockets: Sockets, codec: MessageCodec, max_stream_message_len: usize) -> Self {
        let (socket, listener, connector) = sockets;
        let (streams, stream_events) = PeerStreams::new(codec, max_stream_message_len, connector);
        Self {
            _port_reservation: bound_port_resource(&socket).map(ExclusiveResource::reserve),
            socket,
            seed_socket: SeedRetrySocket::default(),
            aliases: AliasSockets::default(),
            receive_paused_until: None,
            listener,
            accept_paused_until: None,
            streams,
            stream_events,
            port_checks: JoinSet::new(),
        }
    }

    /// Starts the tests of other nodes' ports that the core requests, except across an injected partition.
    pub(super) fn start_port_checks(&mut self, core: &mut Gossiper, fault_injector: Option<&FaultInjector>) {
        while let Some(check) = core.poll_port_check() {
            if !fault_injector.is_some_and(|injector| injector.is_blocked(check.address)) {
                self.port_checks.spawn(async move { are_ports_closed(check.address).await.then_some(check) });
            }
        }
    }
}

/// Returns the UDP port that `socket` occupies on this machine, or `None` for a custom transport.
fn bound_port_resource(socket: &DatagramSocket) -> Option<ExclusiveResource> {
    let is_udp = matches!(socket, DatagramSocket::Udp(_));
    let address = socket.local_addr().ok()?;
    is_udp.then(|| ExclusiveResource::Port(address.port()))
}
