//! Shared keys: a small map that any node may write, and that outlives its writers.
//!
//! Use it for configuration, such as feature flags. Reads are local and may be stale, and **of two concurrent
//! writes to one key, one silently loses**. There are no locks, conditional writes or times to live.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), tidings::Error> {
//! use tidings::Node;
//!
//! let network = tidings::testing::Network::new();
//! let ann = Node::builder("ann").network(&network).shared_keys(true).start().await?;
//! let bob = Node::builder("bob").network(&network).shared_keys(true).seeds(["ann"]).start().await?;
//!
//! ann.shared()?.set("config/color", "green").await?.confirmed().await?;
//! ann.stop().await;
//!
//! let color = bob.shared()?.get("config/color").await?.unwrap();
//! assert_eq!((color.value(), color.writer()), (&b"green"[..], "ann"));
//! # Ok(())
//! # }
//! ```

pub(crate) mod store;
pub(crate) mod warnings;

use std::time::Duration;

use tidings_core::{Gossiper, SharedWriteState, Value};
pub use tidings_core::{SharedError, SharedRecord, SharedStatus};

#[doc(hidden)]
pub use self::store::read_saved_records;
use crate::driver::Command;
use crate::error::Error;
use crate::node::Node;
use crate::reader_as_stream::impl_into_stream;

/// How long a read or a write waits for the node to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle to the cluster's shared keys, from [`Node::shared`]. It keeps the node running.
///
/// Until the node has the keys, reads and writes wait for up to two seconds, and then fail with
/// [`SharedError::NotJoined`] or [`SharedError::NotReady`]. A node without seeds first waits out
/// [`SharedError::Founding`]. All methods fail with [`Error::Stopped`] once the node has stopped.
#[derive(Debug, Clone)]
pub struct SharedKeys {
    node: Node,
}

/// A write that has taken effect on this node, and is on its disk if it has one.
#[derive(Debug, Clone)]
pub struct SharedWrite {
    keys: SharedKeys,
    record: Option<SharedRecord>,
    /// Whether the record was already in the map, so that this process may not have followed its confirmation.
    is_earlier_write: bool,
}

/// The shared keys under a prefix, at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharedListing {
    /// The keys, sorted by name. Deleted ones are left out.
    pub records: Vec<SharedRecord>,
    /// A number that rises whenever one of these keys changes. Each node counts for itself.
    pub index: u64,
}

/// Follows the shared keys under a prefix. See [`SharedKeys::watch`].
#[derive(Debug)]
pub struct SharedWatch {
    keys: SharedKeys,
    prefix: String,
    index: u64,
}

impl SharedKeys {
    pub(crate) fn new(node: Node) -> Self {
        Self { node }
    }

    /// Sets the shared key `name`. Wait until the write is [confirmed](SharedWrite::confirmed) if it has to survive
    /// this node.
    ///
    /// # Errors
    /// Fails with [`Error::Shared`] if the name or the value is invalid, the map is full, or the disk fails.
    ///
    /// # Cancel safety
    /// A cancelled write may still take effect. A write waits for as long as its own save hangs.
    pub async fn set(&self, name: &str, value: impl Into<Value>) -> Result<SharedWrite, Error> {
        self.write(name, Some(value.into()), 0).await
    }

    /// Sets a key like [`set`](Self::set), and stores [`flags`](SharedRecord::flags) with it.
    pub async fn set_with_flags(
        &self,
        name: &str,
        value: impl Into<Value>,
        flags: u64,
    ) -> Result<SharedWrite, Error> {
        self.write(name, Some(value.into()), flags).await
    }

    /// Deletes the shared key `name`, also if the map is full. Its name goes on counting towards the limit.
    pub async fn delete(&self, name: &str) -> Result<SharedWrite, Error> {
        self.write(name, None, 0).await
    }

    /// Deletes the keys whose names begin with `prefix`, one after another. The result includes earlier deletions,
    /// because they may not be confirmed yet.
    pub async fn delete_prefix(&self, prefix: &str) -> Result<Vec<SharedWrite>, Error> {
        let prefix = prefix.to_owned();
        let records: Vec<_> = self.read(move |core| core.shared_records(&prefix).cloned().collect()).await?;
        let mut writes = Vec::new();
        for record in records {
            writes.push(if record.is_deleted() {
                SharedWrite { keys: self.clone(), record: Some(record), is_earlier_write: true }
            } else {
                self.delete(record.name()).await?
            });
        }
        Ok(writes)
    }

    /// Returns the shared key `name`, or `None` if it does not exist.
    pub async fn get(&self, name: &str) -> Result<Option<SharedRecord>, Error> {
        SharedRecord::validate(name, b"")?;
        let name = name.to_owned();
        self.read(move |core| core.shared_record(&name).filter(|record| !record.is_deleted()).cloned()).await
    }

    /// Returns the shared keys whose names begin with `prefix`.
    pub async fn list(&self, prefix: &str) -> Result<SharedListing, Error> {
        let prefix = prefix.to_owned();
        self.read(move |core| SharedListing::read(core, &prefix)).await
    }

    /// Lists keys at once, even if the node is not ready. Returns `None` unless the node has a map that is complete,
    /// or was when it was saved. This lets a program start with its last configuration while the cluster is away.
    pub async fn list_last_known(&self, prefix: &str) -> Result<Option<SharedListing>, Error> {
        let prefix = prefix.to_owned();
        let read = move |core: &Gossiper| {
            core.shared_status()?.is_holder.then(|| SharedListing::read(core, &prefix))
        };
        self.node.inspect_state(move |view| read(view.core)).await
    }

    /// Returns a reader that yields the keys under `prefix` once the node is ready, and again after each change.
    #[must_use]
    pub fn watch(&self, prefix: &str) -> SharedWatch {
        SharedWatch { keys: self.clone(), prefix: prefix.to_owned(), index: 0 }
    }

    /// Waits until the node has the cluster's shared keys.
    pub async fn ready(&self) -> Result<(), Error> {
        self.wait_for(|core| core.check_shared_ready().ok()).await
    }

    /// Waits until the [index](SharedListing::index) of `prefix` differs from `index`.
    pub async fn changed(&self, prefix: &str, index: u64) -> Result<(), Error> {
        let prefix = prefix.to_owned();
        self.wait_for(move |core| (core.shared_index(&prefix) != index).then_some(())).await
    }

    /// Waits until this node has the write of `name` with the given [`stamp`](SharedRecord::stamp), or a later one.
    pub async fn wait_for_stamp(&self, name: &str, stamp: u64) -> Result<(), Error> {
        let name = name.to_owned();
        self.wait_for(move |core| {
            (core.shared_record(&name).map_or(0, SharedRecord::stamp) >= stamp).then_some(())
        })
        .await
    }

    /// Returns the node's readiness, the keepers and the size of the map.
    pub async fn status(&self) -> Result<SharedStatus, Error> {
        Ok(self.node.inspect_state(|view| view.core.shared_status()).await?.ok_or(SharedError::Disabled)?)
    }

    /// Waits until this node's writes are confirmed, unless no peer takes part in the shared keys.
    pub(crate) async fn wait_for_confirmations(&self) -> Result<(), Error> {
        let is_settled = |status: SharedStatus| status.unconfirmed_writes == 0 || !status.has_peers;
        self.wait_for(move |core| core.shared_status().is_none_or(is_settled).then_some(())).await
    }

    async fn write(&self, name: &str, value: Option<Value>, flags: u64) -> Result<SharedWrite, Error> {
        let build_command = |reply| Command::WriteShared(name.to_owned(), value.clone(), flags, reply);
        let record = self.once_ready(|| self.node.call_driver(build_command)).await?;
        let write = SharedWrite { keys: self.clone(), record, is_earlier_write: false };
        write.wait_while(SharedWriteState::Saving).await?;
        Ok(write)
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl Fn(&Gossiper) -> T + Clone + Send + Sync + 'static,
    ) -> Result<T, Error> {
        let attempt = || {
            let read = read.clone();
            self.node.inspect_state(move |view| view.core.check_shared_ready().map(|()| read(view.core)))
        };
        self.once_ready(attempt).await
    }

    /// Makes an attempt, and a second one if the first found that the node was not ready.
    async fn once_ready<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<Result<T, SharedError>, Error>>,
    {
        match attempt().await? {
            Err(SharedError::NotJoined | SharedError::NotReady { .. }) => {}
            Err(SharedError::Founding) => {
                self.wait_for(|core| (core.check_shared_ready() != Err(SharedError::Founding)).then_some(()))
                    .await?;
            }
            result => return Ok(result?),
        }
        tokio::select! {
            result = self.ready() => result?,
            result = self.node.runtime().sleep(READY_TIMEOUT) => result?,
        }
        Ok(attempt().await??)
    }

    /// Runs `check` now and after each change, until it returns a value.
    async fn wait_for<T: Send + 'static>(
        &self,
        check: impl Fn(&Gossiper) -> Option<T> + Clone + Send + 'static,
    ) -> Result<T, Error> {
        let mut changes = self.node.shared_changes()?;
        loop {
            changes.mark_unchanged();
            let check = check.clone();
            if let Some(value) = self.node.inspect_state(move |view| check(view.core)).await? {
                return Ok(value);
            }
            changes.changed().await.map_err(|_| Error::Stopped)?;
        }
    }
}

impl SharedWrite {
    /// Returns what was written, or `None` after deleting a name that was never set.
    #[must_use]
    pub fn record(&self) -> Option<&SharedRecord> {
        self.record.as_ref()
    }

    /// Waits until another node keeps this write, or a later one of the same key, on its disk if it has one.
    ///
    /// That never happens while the node is alone or cut off, so use a timeout. Cancelling does not undo the write.
    pub async fn confirmed(&self) -> Result<(), Error> {
        if let Some(record) = self.record.clone().filter(|_| self.is_earlier_write) {
            return self.keys.wait_for(move |core| core.is_shared_record_kept(&record).then_some(())).await;
        }
        self.wait_while(SharedWriteState::Unconfirmed).await
    }

    async fn wait_while(&self, state: SharedWriteState) -> Result<(), Error> {
        let Some(record) = self.record.clone() else { return Ok(()) };
        let next_state =
            move |core: &Gossiper| Some(core.shared_write_state(&record)).filter(|next| *next != state);
        if self.keys.wait_for(next_state).await? == SharedWriteState::Failed {
            return Err(SharedError::Disk.into());
        }
        Ok(())
    }
}

impl SharedListing {
    fn read(core: &Gossiper, prefix: &str) -> Self {
        let records = core.shared_records(prefix).filter(|record| !record.is_deleted()).cloned().collect();
        Self { records, index: core.shared_index(prefix) }
    }
}

impl SharedWatch {
    /// Returns the current keys once they have changed, or `None` if the node has stopped. A slow reader skips
    /// intermediate states.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<SharedListing> {
        let prefix = self.prefix.clone();
        let index = self.index;
        let read_if_changed = move |core: &Gossiper| {
            let has_changed = core.check_shared_ready().is_ok() && core.shared_index(&prefix) != index;
            has_changed.then(|| SharedListing::read(core, &prefix))
        };
        let listing = self.keys.wait_for(read_if_changed).await.ok()?;
        self.index = listing.index;
        Some(listing)
    }
}

impl_into_stream!(SharedWatch, SharedListing);
