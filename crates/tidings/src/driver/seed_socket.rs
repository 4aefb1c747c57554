//! Another port, for seeds behind a load balancer. The load balancer chooses a node by the port that a datagram comes
//! from, and may choose the node that asks. Then this node asks again from another port.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

use crate::socket::DatagramSocket;

/// How many times a seed is asked again at once. After that, it is asked as often as any other seed that led back.
const MAX_IMMEDIATE_RETRIES: u8 = 8;

/// The other port, and how often each seed that is asked from it has led back to this node.
#[derive(Debug, Default)]
pub(super) struct SeedSocket {
    socket: Option<DatagramSocket>,
    loopbacks_by_seed: BTreeMap<SocketAddr, u8>,
}

impl SeedSocket {
    /// The socket for datagrams to `to`, if they leave from the other port.
    pub(super) fn socket_for(&self, to: SocketAddr) -> Option<&DatagramSocket> {
        let socket = self.socket.as_ref()?;
        self.loopbacks_by_seed.contains_key(&to).then_some(socket)
    }

    pub(super) fn socket(&self) -> Option<&DatagramSocket> {
        self.socket.as_ref()
    }

    /// Waits until a datagram can be read at the other port. Waits for ever if there is none.
    pub(super) async fn readable(&self) -> io::Result<()> {
        match &self.socket {
            Some(socket) => socket.readable().await,
            None => std::future::pending().await,
        }
    }

    /// Opens a new port on the IP address of `usual`, because `seed` led back to this node. Returns whether to ask the
    /// seed again at once.
    pub(super) async fn rebind(&mut self, usual: &DatagramSocket, seed: SocketAddr) -> io::Result<bool> {
        self.socket = Some(usual.bind_ephemeral_port().await?);
        let tries = self.loopbacks_by_seed.entry(seed).or_default();
        *tries = tries.saturating_add(1);
        Ok(*tries <= MAX_IMMEDIATE_RETRIES)
    }
}
