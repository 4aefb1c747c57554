//! The public methods that set and read node descriptions.
//!
//! They write the reserved description key of this node, and read it from the replicas of the others.

use std::collections::BTreeMap;

use crate::gossiper::Gossiper;
use crate::gossiper::program_kernel::ProgramContext;
use crate::programs::node_description::{DescriptionChanges, read_description};
use crate::types::key_value::{Entry, Key, Lifetime, Value, WriteError};
use crate::types::node_name::NodeName;
use crate::types::time::Time;
use crate::types::version::Version;

/// # Node descriptions
///
/// Each node can share one opaque value about itself, apart from its keys. The protocol does not interpret
/// it.
impl Gossiper {
    /// Sets this node's description, which all nodes can read with [`descriptions`](Self::descriptions) until
    /// this incarnation ends. Returns the version of the write.
    ///
    /// # Errors
    /// Fails like [`set`](Self::set), but never with [`WriteError::Busy`], because flow control does not apply.
    pub fn describe(&mut self, now: Time, description: Value) -> Result<Version, WriteError> {
        let entry = Entry::new_unversioned(Some(description), Lifetime::ephemeral(), now.moment);
        self.run_program::<DescriptionChanges, _>(now, |kernel| {
            let write = vec![(Key::new_reserved(Key::NODE_DESCRIPTION_KEY), entry)];
            kernel.check_writable()?;
            kernel.ensure_capacity(&write)?;
            Ok(kernel.write_paced(write))
        })
    }

    /// Returns the last description that [`describe`](Self::describe) accepted, even if it is not visible yet
    /// because it is queued behind writes that wait for the disk.
    pub fn accepted_description(&mut self) -> Option<Value> {
        let ProgramContext { own_replica, .. } = self.program_context::<DescriptionChanges>();
        own_replica.entry(Key::NODE_DESCRIPTION_KEY)?.value.clone()
    }

    /// Returns the next node whose description has changed, with the new description. Returns `None` if there
    /// is no such node.
    pub fn poll_description(&mut self) -> Option<(NodeName, Value)> {
        let ProgramContext { cluster, state: descriptions, .. } =
            self.program_context::<DescriptionChanges>();
        std::iter::from_fn(|| descriptions.0.pop_first()).find_map(|id| read_description(cluster, id))
    }

    /// Returns the description of the node `name`, if that node is known and has [set one](Self::describe).
    #[must_use]
    pub fn description_of(&self, name: &NodeName) -> Option<Value> {
        read_description(self.cluster(), name.id()).map(|(_, description)| description)
    }

    /// Returns the description of each known node that has [set one](Self::describe).
    #[must_use]
    pub fn descriptions(&self) -> BTreeMap<NodeName, Value> {
        let cluster = self.cluster();
        cluster.endpoints().ids().iter().filter_map(|&id| read_description(cluster, id)).collect()
    }
}
