//! The methods of [`Node`] for shared keys, and the step that enables them when the node starts.

use std::path::Path;

use crate::driver::Driver;
use crate::error::Error;
use crate::node::Node;
use crate::shared::SharedKeys;
use crate::shared::link::SharedLink;
use crate::shared::store::SavedMap;

/// # Shared keys
impl Node {
    /// Returns a handle to the [keys that belong to the cluster](crate::shared).
    ///
    /// # Errors
    /// Fails with [`SharedError::Disabled`](super::SharedError::Disabled) unless the node was started with
    /// [`Builder::shared_keys`](crate::Builder::shared_keys).
    pub fn shared(&self) -> Result<SharedKeys, Error> {
        self.shared_link().map(|_| SharedKeys::new(self.clone()))
    }
}

/// Returns which shared keys the node found in its data directory when it started.
pub fn saved_map(node: &Node) -> Result<SavedMap, Error> {
    Ok(node.shared_link()?.saved_map)
}

impl Driver {
    pub(crate) fn enable_shared_keys(
        &mut self,
        data_dir: Option<&Path>,
        are_seeds_hosts: bool,
    ) -> SharedLink {
        self.stats.are_seeds_hosts = are_seeds_hosts;
        let link = self.shared_keys.enable(&mut self.core, self.clock.now(), &mut self.stats, data_dir);
        self.begin_seed_check();
        link
    }
}
