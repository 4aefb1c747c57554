//! Node descriptions: one opaque value per node, which the embedding application uses for metadata.
//!
//! The value is an ephemeral reserved key. This is the smallest program, and a good model for writing a new
//! one with a [`ProgramKernel`](crate::gossiper::kernel::ProgramKernel).

mod gossiper_methods;

use std::collections::BTreeSet;

use crate::state::cluster::Cluster;
use crate::types::key_value::{Key, Value};
use crate::types::node_name::{NodeId, NodeName};

/// The nodes whose description (an opaque value that each node shares about itself) has changed since the
/// driver last polled it.
#[derive(Debug, Default)]
pub(crate) struct DescriptionChanges(BTreeSet<NodeId>);

impl DescriptionChanges {
    /// Records that the description of node `id` has changed.
    pub(crate) fn record_change(&mut self, id: NodeId) {
        self.0.insert(id);
    }
}

fn read_description(cluster: &Cluster, id: NodeId) -> Option<(NodeName, Value)> {
    let endpoint = cluster.endpoint(id)?;
    let value = endpoint.replica().entry(Key::NODE_DESCRIPTION_KEY)?.value.clone()?;
    Some((endpoint.name().clone(), value))
}
