//! What nodes say of themselves, in bytes that mean something to the programs around the protocol.
//!
//! This is the smallest program on the protocol, and shows how one is made: see [`ProgramKernel`](crate::gossiper::kernel::ProgramKernel).

mod api;

use std::collections::BTreeSet;

use crate::state::cluster::Cluster;
use crate::types::entry::{Key, Value};
use crate::types::name::{NodeId, NodeName};

/// The nodes that said something new of themselves.
#[derive(Debug, Default)]
pub(crate) struct DescriptionChanges(BTreeSet<NodeId>);

impl DescriptionChanges {
    /// `id` said something new of itself.
    pub(crate) fn record_change(&mut self, id: NodeId) {
        self.0.insert(id);
    }
}

fn read_description(cluster: &Cluster, id: NodeId) -> Option<(NodeName, Value)> {
    let endpoint = cluster.endpoint(id)?;
    let value = endpoint.replica().entry(Key::DESCRIPTION_KEY)?.value.clone()?;
    Some((endpoint.name().clone(), value))
}
