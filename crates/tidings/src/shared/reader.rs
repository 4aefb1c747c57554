//! A copy of the shared keys that any thread can read without calling the driver.

use rpds::RedBlackTreeMapSync as Map;
use tidings_core::{Gossiper, SharedError, SharedRecord, SharedUpdate};

use crate::error::Error;
use crate::membership::live_nodes::entries_with_prefix;
use crate::readers::snapshot::SnapshotReader;

/// An always up-to-date view of the shared keys. Created by [`SharedKeys::reader`](super::SharedKeys::reader).
///
/// The reader never waits. It shows each write of this node by the time that the write returns, and a batch all at
/// once. It does not keep the node running.
///
/// # Examples
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), tidings::Error> {
/// # let network = tidings::testing::Network::new();
/// # let node = tidings::Node::builder("ann").network(&network).shared_keys(true).start().await?;
/// # node.found().await?;
/// let settings = node.shared()?.reader()?;
/// node.shared()?.set("config/color", "green").await?;
/// assert_eq!(settings.get("config/color")?.unwrap().value(), b"green");
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Reads fail with [`Error::Shared`] while the node is not [ready](super::SharedKeys::ready), and with
/// [`Error::Stopped`] once it has stopped. A ready node without any keys is briefly not ready again when it learns of
/// the cluster's first write.
#[derive(Debug, Clone)]
pub struct SharedReader(pub(super) SnapshotReader<SharedSnapshot>);

#[derive(Debug, Clone)]
pub(crate) struct SharedSnapshot {
    readiness: Result<(), SharedError>,
    records: Map<String, SharedRecord>,
}

impl SharedReader {
    /// Returns the shared key `name`, or `None` if it does not exist.
    pub fn get(&self, name: &str) -> Result<Option<SharedRecord>, Error> {
        SharedRecord::validate(name, b"")?;
        Ok(self.records()?.get(name).cloned())
    }

    /// Returns the shared keys whose names begin with `prefix`, sorted by name.
    pub fn list(&self, prefix: &str) -> Result<Vec<SharedRecord>, Error> {
        Ok(entries_with_prefix(&self.records()?, prefix).map(|(_, record)| record.clone()).collect())
    }

    fn records(&self) -> Result<Map<String, SharedRecord>, Error> {
        let snapshot = self.0.current()?;
        snapshot.readiness?;
        Ok(snapshot.records)
    }
}

impl Default for SharedSnapshot {
    fn default() -> Self {
        Self { readiness: Err(SharedError::Disabled), records: Map::default() }
    }
}

impl SharedSnapshot {
    /// Catches up with `core`, which has just reported `updates`. Returns whether anything has changed.
    pub(crate) fn update(&mut self, core: &Gossiper, updates: &[SharedUpdate]) -> bool {
        for SharedUpdate { record, .. } in updates {
            if record.is_deleted() {
                self.records.remove_mut(record.name());
            } else {
                self.records.insert_mut(record.name().to_owned(), record.clone());
            }
        }
        let previous = std::mem::replace(&mut self.readiness, core.check_shared_ready());
        previous != self.readiness || !updates.is_empty()
    }
}
