//! The methods of [`Builder`] that say which cluster to join, and on which addresses.
//!
//! They only store their arguments. `start` validates them.

use std::net::SocketAddr;

use super::Builder;
use crate::transport::{SingleUseTransport, Transport};

/// # Cluster and addresses
///
/// Choose which cluster the node joins, and how other nodes reach it.
impl Builder {
    /// Sets the cluster name, which has 1 to 64 bytes. The default is `tidings`. Nodes of different clusters
    /// ignore each other.
    #[must_use]
    pub fn cluster(mut self, name: impl Into<String>) -> Self {
        self.config.cluster = name.into();
        self
    }

    /// Adds seeds: the nodes to contact first in order to join the cluster. One live seed is enough.
    ///
    /// A seed is `host:port`, a host alone (for port 8434), or the name of SRV records such as
    /// `_tidings._udp.example.org`. Names are resolved again periodically while the node runs. A node may be
    /// its own seed, so that all nodes can share one list.
    #[must_use]
    pub fn seeds<S: Into<String>>(mut self, seeds: impl IntoIterator<Item = S>) -> Self {
        self.seeds.extend(seeds.into_iter().map(Into::into));
        self
    }

    /// Adds neighbours, as `host:port`, and restricts the node to gossiping with them.
    ///
    /// Use this in networks where not every node can reach every other. The node still receives the state of
    /// all nodes, provided that the neighbour links form a connected graph. A node cannot have both
    /// neighbours and seeds.
    #[must_use]
    pub fn neighbours<S: Into<String>>(mut self, neighbours: impl IntoIterator<Item = S>) -> Self {
        self.neighbours.extend(neighbours.into_iter().map(Into::into));
        self
    }

    /// Sets whether this node must meet another node before it counts as
    /// [joined](crate::diagnostics::Status::joined).
    ///
    /// By default, a node whose seeds are all its own addresses counts as joined, unless its data directory
    /// lists other nodes. Enable this if the node is never alone in its cluster, for example when the seed is
    /// a DNS name for several machines and the others may still be starting.
    #[must_use]
    pub fn expect_others(mut self, expects_others: bool) -> Self {
        self.expects_other_nodes = expects_others;
        self
    }

    /// Sets the address on which the node listens for gossip, over both UDP and TCP. Port 0 picks a free
    /// port.
    ///
    /// By default, the node listens on port 8434 of the local IP address that routes to the first remote
    /// seed. If no remote seed is known yet, [`start`](Self::start) waits for the seeds' names to resolve. If
    /// all seeds are on this machine, the node uses a seed's non-loopback IP address, or else 127.0.0.1. It also
    /// answers at any other address of its machine that is a seed.
    ///
    /// If the machine loses an automatically chosen address, the node moves to the address that then routes
    /// to the other nodes, within the same IP version.
    #[must_use]
    pub fn listen(mut self, address: impl Into<SocketAddr>) -> Self {
        self.listen = Some(address.into());
        self
    }

    /// Sets the address at which other nodes reach this node, if that differs from the listen address.
    ///
    /// Port 0 stands for the listen port. This setting is required if the node listens on `0.0.0.0` or
    /// `[::]`.
    #[must_use]
    pub fn advertise(mut self, address: impl Into<SocketAddr>) -> Self {
        self.advertise = vec![address.into()];
        self
    }

    /// Sets several candidate addresses to [advertise](Self::advertise). The node uses the first one of an IP
    /// version that it listens on, so you can pass all addresses of a dual-stack host or interface.
    #[must_use]
    pub fn advertise_one_of(mut self, addresses: impl IntoIterator<Item = SocketAddr>) -> Self {
        self.advertise = addresses.into_iter().collect();
        self
    }

    /// Sets whether the node takes part in the [shared keys](crate::shared). By default, it only relays recent
    /// writes, unless it has [neighbours](Self::neighbours), which may depend on it for the rest.
    ///
    /// A node that takes part holds the whole store, and saves it in its data directory. If you turn this on, also
    /// call [`data_dir`](Self::data_dir) or [`in_memory`](Self::in_memory), unless the node is on a test
    /// [network](Self::network).
    #[must_use]
    pub fn shared_keys(mut self, is_enabled: bool) -> Self {
        self.has_shared_keys = is_enabled;
        self
    }

    /// Runs the node on a custom [`Transport`] instead of UDP and TCP.
    ///
    /// The node uses the transport's address, and ignores [`listen`](Self::listen). A transport can be used
    /// only once: if the builder is cloned, only the first clone to start gets it.
    #[must_use]
    pub fn transport(mut self, transport: impl Transport) -> Self {
        self.network = None;
        self.transport = Some(SingleUseTransport::new(transport));
        self
    }
}

/// Lets a seed count as answered once any port of its host has, for seeds that list ports where a node may run.
#[must_use]
pub fn seeds_are_hosts(builder: Builder) -> Builder {
    Builder { are_seeds_hosts: true, ..builder }
}
