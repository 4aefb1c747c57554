//! How users read and write what nodes say about themselves.

use std::collections::BTreeMap;

use crate::gossiper::Gossiper;
use crate::gossiper::kernel::ProgramContext;
use crate::programs::description::{DescriptionChanges, read_description};
use crate::types::entry::{Entry, Key, Lifetime, Value, WriteError};
use crate::types::name::NodeName;
use crate::types::time::Time;
use crate::types::version::Version;

impl Gossiper {
    /// Says what this node is, in bytes that mean something to the programs around the protocol. All nodes know it for
    /// as long as this incarnation of the node lasts. [`descriptions`](Self::descriptions) has what each node said.
    ///
    /// # Errors
    /// As for [`set`](Self::set).
    pub fn describe(&mut self, now: Time, about: Value) -> Result<Version, WriteError> {
        let entry = Entry::new_unversioned(Some(about), Lifetime::ephemeral(), now.moment);
        self.run_program::<DescriptionChanges, _>(now, |kernel| {
            kernel.write_keys(vec![(Key::new_reserved(Key::DESCRIPTION_KEY), entry)])
        })
    }

    /// The next node that said something new of itself, with what it said.
    pub fn poll_description(&mut self) -> Option<(NodeName, Value)> {
        let ProgramContext { cluster, state: descriptions, .. } =
            self.program_context::<DescriptionChanges>();
        std::iter::from_fn(|| descriptions.0.pop_first()).find_map(|id| read_description(cluster, id))
    }

    /// What each node says of itself, if it does: see [`describe`](Self::describe).
    #[must_use]
    pub fn descriptions(&self) -> BTreeMap<NodeName, Value> {
        let cluster = self.cluster();
        cluster.endpoints().ids().iter().filter_map(|&id| read_description(cluster, id)).collect()
    }
}
