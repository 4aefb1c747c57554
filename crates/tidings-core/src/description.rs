//! What nodes say of themselves, in bytes that mean something to the programs around the protocol.
//!
//! This is the smallest program on the protocol, and shows how one is made: see [`Kernel`](crate::gossiper::Kernel).

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::Cluster;
use crate::entry::{Entry, Key, Lifetime, Value, WriteError};
use crate::gossiper::{Gossiper, Parts};
use crate::name::{NodeId, NodeName};
use crate::time::Time;
use crate::version::Version;

/// The nodes that said something new of themselves.
#[derive(Debug, Default)]
pub(crate) struct Descriptions(BTreeSet<NodeId>);

impl Gossiper {
    /// Says what this node is, in bytes that mean something to the programs around the protocol. All nodes know it for
    /// as long as this incarnation of the node lasts. [`descriptions`](Self::descriptions) has what each node said.
    ///
    /// # Errors
    /// As for [`set`](Self::set).
    pub fn describe(&mut self, now: Time, about: Value) -> Result<Version, WriteError> {
        let entry = Entry::write(Some(about), Lifetime::ephemeral(), now.moment);
        self.call::<Descriptions, _>(now, |kernel| kernel.put(vec![(Key::of_protocol(Key::ABOUT), entry)]))
    }

    /// The next node that said something new of itself, with what it said.
    pub fn poll_description(&mut self) -> Option<(NodeName, Value)> {
        let Parts { cluster, data: descriptions, .. } = self.parts::<Descriptions>();
        std::iter::from_fn(|| descriptions.0.pop_first()).find_map(|id| description(cluster, id))
    }

    /// What each node says of itself, if it does: see [`describe`](Self::describe).
    #[must_use]
    pub fn descriptions(&self) -> BTreeMap<NodeName, Value> {
        let cluster = self.cluster();
        cluster.endpoints().ids().iter().filter_map(|&id| description(cluster, id)).collect()
    }
}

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
