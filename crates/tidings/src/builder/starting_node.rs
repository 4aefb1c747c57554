//! What the Tidings agent needs to know to restore its instances.

use std::net::SocketAddr;

use tidings_core::Gossiper;
use tidings_services::{Label, Registration};

use crate::services::maintenance_mask::unmask;

/// A node that has chosen its address and read its data directory, but has not gossiped yet.
#[derive(Debug)]
pub struct StartingNode<'a> {
    pub(super) core: &'a Gossiper,
    pub(super) has_intact_state: bool,
}

impl StartingNode<'_> {
    /// Returns the address that the node will advertise.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.core.address()
    }

    /// Returns whether the node has restored its keys without a sign of lost writes.
    #[must_use]
    pub fn has_intact_state(&self) -> bool {
        self.has_intact_state
    }

    /// Returns an instance as the node last published it, apart from node maintenance.
    #[must_use]
    pub fn saved_registration(&self, service: &Label, id: &Label) -> Option<Registration> {
        let (_, saved) = self.core.value(self.core.name(), &Registration::key(service, id))?;
        Registration::from_value(&unmask(&saved.value))
    }
}
