//! A copy of the shared keys that any thread can read without calling the driver.

use tidings_core::{Gossiper, SharedError, SharedRecord, SharedStore, SharedWriteId};

use crate::error::Error;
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
    pub(super) readiness: Result<(), SharedError>,
    pub(super) store: SharedStore,
    pub(super) last_confirmed: SharedWriteId,
    pub(super) is_overgrown: bool,
}

impl SharedReader {
    /// Returns the shared key `name`, or `None` if it does not exist.
    pub fn get(&self, name: &str) -> Result<Option<SharedRecord>, Error> {
        SharedRecord::validate(name, b"")?;
        Ok(self.store()?.record(name).filter(|record| !record.is_deleted()).cloned())
    }

    /// Returns the shared keys whose names begin with `prefix`, sorted by name.
    pub fn list(&self, prefix: &str) -> Result<Vec<SharedRecord>, Error> {
        Ok(self.store()?.records(prefix).filter(|record| !record.is_deleted()).cloned().collect())
    }

    fn store(&self) -> Result<SharedStore, Error> {
        Ok(self.0.current()?.into_ready_store()?)
    }
}

impl Default for SharedSnapshot {
    fn default() -> Self {
        let readiness = Err(SharedError::Disabled);
        Self {
            readiness,
            store: SharedStore::default(),
            last_confirmed: SharedWriteId::default(),
            is_overgrown: false,
        }
    }
}

impl SharedSnapshot {
    pub(super) fn of(core: &Gossiper) -> Self {
        Self {
            readiness: core.check_shared_ready(),
            store: core.shared_store().cloned().unwrap_or_default(),
            last_confirmed: core.last_confirmed_shared_batch(),
            is_overgrown: core.is_shared_store_overgrown(),
        }
    }

    pub(super) fn into_ready_store(self) -> Result<SharedStore, SharedError> {
        self.readiness.map(|()| self.store)
    }
}
