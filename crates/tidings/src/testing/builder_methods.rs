//! The methods of [`Builder`] for tests and demonstrations.
//!
//! They replace the network, make random choices reproducible, and simulate packet loss.

use crate::builder::Builder;
use crate::transport::memory_network::Network;

/// # Testing
///
/// Run the node in tests and demonstrations.
impl Builder {
    /// Runs the node on an in-memory [`Network`] instead of UDP and TCP. Seeds can then be node names as well
    /// as addresses.
    #[must_use]
    pub fn network(mut self, network: &Network) -> Self {
        self.network = Some(network.clone());
        self.transport = None;
        self
    }

    /// Seeds this node's random number generator, to make its choices reproducible. By default, the seed is
    /// random, or derived from the node's name on an in-memory [`Network`].
    #[must_use]
    pub fn rng_seed(mut self, rng_seed: u64) -> Self {
        self.rng_seed = Some(rng_seed);
        self
    }

    /// Makes the node drop this fraction of the datagrams that it sends, from 0 (the default) to 0.9.
    ///
    /// The datagrams are chosen at random, reproducibly with [`rng_seed`](Self::rng_seed). The status counts
    /// them as sent, because a real sender cannot see network loss, and also as dropped with the reason
    /// `lost`. Streams are not affected.
    #[must_use]
    pub fn packet_loss(mut self, loss_rate: f64) -> Self {
        self.packet_loss = loss_rate;
        self
    }
}
