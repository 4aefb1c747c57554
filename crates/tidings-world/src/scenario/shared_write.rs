//! The `[[shared]]` tables of a scenario file, each of which sets or deletes a shared key.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::runner::ScenarioRunner;
use super::serde_duration;
use crate::ballast::ballast;
use crate::sim_node::NodeIndex;

/// A write of a shared key. It has no effect if its node is down, paused or not ready.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SharedWrite {
    /// The time of the write, which must be within the fault phase.
    #[serde(with = "serde_duration")]
    pub at: Duration,
    /// The node that writes.
    pub node: usize,
    /// The name of the shared key.
    pub key: String,
    /// The length of the value. Without it, the key is deleted.
    pub bytes: Option<usize>,
    /// With this, the write is one batch of that many keys, whose names are `key` and a number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u16>,
}

impl ScenarioRunner<'_> {
    pub(super) fn write_shared(&mut self, write: &SharedWrite) {
        let node_index = NodeIndex(write.node);
        let is_running =
            self.sim.nodes.get(write.node).is_some_and(|node| node.core.is_some() && node.pause.is_none());
        if is_running && !self.nodes_of_other_clusters.contains_key(&node_index) {
            let numbered = |count| Vec::from_iter((0..count).map(|index| format!("{}{index}", write.key)));
            let names = write.count.map_or_else(|| vec![write.key.clone()], numbered);
            let value = |index| write.bytes.map(|len| ballast(index, len));
            let values: Vec<_> = (0..names.len() as u64).map(value).collect();
            let writes = names
                .iter()
                .zip(&values)
                .map(|(name, value)| (name.as_str(), value.as_deref().map(str::as_bytes)));
            let result = self.sim.write_shared_batch(node_index, writes);
            let name = if result.is_ok() { "writes of shared keys" } else { "refused writes of shared keys" };
            *self.action_counts.entry(name).or_default() += 1;
        }
    }
}
