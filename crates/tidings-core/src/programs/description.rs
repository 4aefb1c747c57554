//! What nodes say of themselves, in bytes that mean something to the programs around the protocol.
//!
//! This is the smallest program on the protocol, and shows how one is made: see [`Kernel`](crate::gossiper::kernel::Kernel).

mod calls;

use std::collections::BTreeSet;

use crate::state::cluster::Cluster;
use crate::types::entry::{Key, Value};
use crate::types::name::{NodeId, NodeName};

/// The nodes that said something new of themselves.
#[derive(Debug, Default)]
pub(crate) struct Descriptions(BTreeSet<NodeId>);

impl Descriptions {
    /// `id` said something new of itself.
    pub(crate) fn hear(&mut self, id: NodeId) {
        self.0.insert(id);
    }
}

fn description(cluster: &Cluster, id: NodeId) -> Option<(NodeName, Value)> {
    let endpoint = cluster.endpoint(id)?;
    let value = endpoint.replica().entry(Key::ABOUT)?.value.clone()?;
    Some((endpoint.name().clone(), value))
}
