//! A second UDP socket, for contacting seeds that are behind a load balancer.
//!
//! A load balancer picks its backend by the datagram's source port, and may pick the sender itself. When a
//! seed leads back to this node, the driver therefore contacts that seed again from a new ephemeral port.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

use crate::transport::socket::DatagramSocket;

/// The maximum number of immediate retries for a seed whose address turned out to reach this node itself.
/// After that, the core retries the seed on its normal schedule.
const MAX_IMMEDIATE_RETRIES: u8 = 8;

/// An extra UDP socket on an ephemeral port, for contacting seeds behind a load balancer. If a load balancer
/// routes this node's datagrams back to it, another source port may reach another node. Also counts, per
/// seed, how often datagrams came back.
#[derive(Debug, Default)]
pub(super) struct SeedRetrySocket {
    socket: Option<DatagramSocket>,
    self_contact_counts_by_seed: BTreeMap<SocketAddr, u8>,
}

impl SeedRetrySocket {
    /// Returns this extra socket if datagrams to `to` must be sent from it, or `None` if they go through the
    /// node's gossip socket.
    pub(super) fn socket_for(&self, to: SocketAddr) -> Option<&DatagramSocket> {
        let socket = self.socket.as_ref()?;
        self.self_contact_counts_by_seed.contains_key(&to).then_some(socket)
    }

    pub(super) fn socket(&self) -> Option<&DatagramSocket> {
        self.socket.as_ref()
    }

    /// Waits until this extra socket for retrying seeds is readable. Never completes if the socket is not
    /// bound.
    pub(super) async fn readable(&self) -> io::Result<()> {
        match &self.socket {
            Some(socket) => socket.readable().await,
            None => std::future::pending().await,
        }
    }

    /// Binds a new ephemeral port on the IP of `main_socket`, because a datagram to `seed` came back to this
    /// node. If `seed` is a load balancer, it may route the new port to another node. Returns whether the
    /// seed should be retried immediately.
    pub(super) async fn rebind(
        &mut self,
        main_socket: &DatagramSocket,
        seed: SocketAddr,
    ) -> io::Result<bool> {
        self.socket = Some(main_socket.bind_ephemeral_port().await?);
        let loopback_count = self.self_contact_counts_by_seed.entry(seed).or_default();
        *loopback_count = loopback_count.saturating_add(1);
        Ok(*loopback_count <= MAX_IMMEDIATE_RETRIES)
    }
}
