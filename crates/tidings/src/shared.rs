//! Shared keys: a map that any node may write, and that outlives its writers.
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

pub(crate) mod driver_io;
mod handover;
pub(crate) mod link;
pub(crate) mod node_methods;
pub(crate) mod other_stores;
pub(crate) mod packed_keys;
pub(crate) mod prefix;
mod previous_files;
pub(crate) mod reader;
pub(crate) mod scope;
pub(crate) mod scoped_reads;
pub(crate) mod spread;
pub(crate) mod store;
pub(crate) mod unheard_seed;
pub(crate) mod warnings;
pub(crate) mod watchers;
pub(crate) mod writing;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tidings_core::{Gossiper, SharedEffect, SharedStore, SharedWriteId, Value};
pub use tidings_core::{SharedError, SharedRecord, SharedStatus};

pub use self::reader::SharedReader;
use self::reader::SharedSnapshot;
pub use self::scope::SharedListing;
use self::scope::SharedScope;
use self::scoped_reads::{next_store, scope_changed};
use self::watchers::Subscription;
use self::writing::WriteRequest;
use crate::error::Error;
use crate::node::Node;

use crate::readers::snapshot::SnapshotReader;
use crate::runtime::reader_as_stream::impl_into_stream;

/// How long a read or a write waits for the node to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle to the cluster's shared keys, from [`Node::shared`]. It keeps the node running.
///
/// Until the node has the keys, reads and writes wait for up to two seconds, and then fail with
/// [`SharedError::NotJoined`], [`SharedError::SilentSeeds`] or [`SharedError::NotReady`]. A node without seeds first
/// waits out [`SharedError::Founding`]. All methods fail with [`Error::Stopped`] once the node has stopped.
#[derive(Debug, Clone)]
pub struct SharedKeys {
    node: Node,
}

/// A write that has taken effect on this node, and is on its disk if it has one.
#[derive(Debug, Clone)]
pub struct SharedWrite {
    keys: Arc<SharedKeys>,
    record: Option<SharedRecord>,
    effect: SharedEffect,
    id: SharedWriteId,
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
    /// Fails with [`Error::Shared`] if the name or the value is invalid, the store is full, or the disk fails.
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

    /// Sets several keys, each given by its name, value and [flags](SharedRecord::flags). Returns a write for each name.
    ///
    /// This node saves and applies all of them in one step, or none, even if the call is cancelled. That is no
    /// transaction: a node that is catching up can see the change in pieces, and each key can lose to another write.
    ///
    /// # Errors
    /// Fails like [`set`](Self::set) if any key is invalid, or if the keys together do not fit.
    pub async fn set_all(&self, keys: Vec<(String, Value, u64)>) -> Result<Vec<SharedWrite>, Error> {
        self.apply(WriteRequest::Set { keys, is_restore: false }).await
    }

    /// Restores keys from a backup. Unlike [`set_all`](Self::set_all), this also works while the node waits for keys
    /// that no live node has, for example after a lost disk. It ends that wait, and the imported values replace
    /// any that turn up later. Keys that the import does not change keep their writer and time. They are not even written
    /// again unless this node is catching up or a peer is unreachable, so they can lose to a write that has yet to arrive.
    pub async fn import(&self, keys: Vec<(String, Value, u64)>) -> Result<Vec<SharedWrite>, Error> {
        self.apply(WriteRequest::Set { keys, is_restore: true }).await
    }

    /// Deletes the shared key `name`, also if the store is full.
    ///
    /// If this node has never seen the name, the write has no [record](SharedWrite::record). A key of that name that
    /// is still on its way from another node then stays.
    pub async fn delete(&self, name: &str) -> Result<SharedWrite, Error> {
        self.write(name, None, 0).await
    }

    /// Deletes the keys whose names begin with `prefix`, in one step like [`set_all`](Self::set_all). The result
    /// includes recent earlier deletions, because they may not be confirmed yet.
    ///
    /// # Errors
    /// Returns [`Error::AmbiguousPrefix`] if `prefix` ends in a letter or a digit, because `envs/pr-4` would also
    /// delete `envs/pr-42/`.
    pub async fn delete_prefix(&self, prefix: &str) -> Result<Vec<SharedWrite>, Error> {
        prefix::check_deleted_prefix(prefix)?;
        writing::delete_starting_with(self, prefix).await
    }

    /// Returns the shared key `name`, or `None` if it does not exist.
    pub async fn get(&self, name: &str) -> Result<Option<SharedRecord>, Error> {
        SharedRecord::validate(name, b"")?;
        Ok(self.ready_store().await?.record(name).filter(|record| !record.is_deleted()).cloned())
    }

    /// Returns the shared keys whose names begin with `prefix`.
    pub async fn list(&self, prefix: &str) -> Result<SharedListing, Error> {
        Ok(SharedListing::of(&self.ready_store().await?, prefix))
    }

    /// Lists keys at once, even if the node is not ready. Returns `None` unless the node has a store that is complete,
    /// or was when it was saved. This lets a program start with its last configuration while the cluster is away.
    pub async fn list_last_known(&self, prefix: &str) -> Result<Option<SharedListing>, Error> {
        let is_holder = self.status().await?.is_holder;
        let store = self.snapshot()?.store;
        Ok(is_holder.then(|| SharedListing::of(&store, prefix)))
    }

    /// Returns a reader that any thread can use without `await`, for example once per request.
    pub fn reader(&self) -> Result<SharedReader, Error> {
        self.snapshots().map(SharedReader)
    }

    /// Merges the keys that another node of this cluster has saved in `data_dir`, and returns their number, including
    /// deleted ones. The directory stays as it is, and may be in use.
    ///
    /// The keys count as if this node had saved them itself. Unlike an import, they keep their stamps, and so lose to
    /// newer writes. Use this if processes on one machine can take different data directories after a restart.
    ///
    /// # Errors
    /// Fails with [`Error::DataDir`] if the saved keys are unreadable or damaged, and then merges nothing.
    pub async fn merge_saved(&self, data_dir: impl Into<PathBuf>) -> Result<usize, Error> {
        Ok(other_stores::merge(self, data_dir.into()).await?.name_count)
    }

    /// Returns a reader that yields the keys under `prefix` once the node is ready, and again after each change.
    #[must_use]
    pub fn watch(&self, prefix: &str) -> SharedWatch {
        SharedWatch { keys: self.clone(), prefix: prefix.to_owned(), index: 0 }
    }

    /// Waits until the node has the cluster's shared keys.
    pub async fn ready(&self) -> Result<(), Error> {
        self.snapshots()?.wait_for(|snapshot| snapshot.readiness.is_ok()).await.map(drop)
    }

    /// Waits until the [index](SharedListing::index) of `prefix` differs from `index`.
    pub async fn changed(&self, prefix: &str, index: u64) -> Result<(), Error> {
        scope_changed(self, SharedScope::Prefix(prefix.to_owned()), index).await
    }

    /// Waits until this node has the write of `name` with the given [`stamp`](SharedRecord::stamp), or a later one.
    pub async fn wait_for_stamp(&self, name: &str, stamp: u64) -> Result<(), Error> {
        self.wait_in(&SharedScope::Key(name.to_owned()), |store| store.stamp(name).unwrap_or(0) >= stamp)
            .await
    }

    /// Returns the node's readiness, its unconfirmed writes and the size of the store.
    pub async fn status(&self) -> Result<SharedStatus, Error> {
        Ok(self.node.inspect_state(|view| view.core.shared_status()).await?.ok_or(SharedError::Disabled)?)
    }

    /// Waits until this node's writes are confirmed, unless no peer takes part in the shared keys.
    pub(crate) async fn wait_for_confirmations(&self) -> Result<(), Error> {
        let is_settled = |status: SharedStatus| status.unconfirmed_writes == 0 || !status.has_peers;
        self.wait_for(move |core| core.shared_status().is_none_or(is_settled).then_some(())).await
    }

    async fn write(&self, name: &str, value: Option<Value>, flags: u64) -> Result<SharedWrite, Error> {
        let request = match value {
            Some(value) => {
                WriteRequest::Set { keys: vec![(name.to_owned(), value, flags)], is_restore: false }
            }
            None => WriteRequest::Delete(name.to_owned()),
        };
        let nothing = || SharedWrite {
            keys: Arc::new(self.clone()),
            record: None,
            effect: SharedEffect::Unchanged,
            id: SharedWriteId::default(),
        };
        Ok(self.apply(request).await?.pop().unwrap_or_else(nothing))
    }

    fn new_writes<'a>(
        &self,
        records: impl IntoIterator<Item = (&'a SharedRecord, SharedEffect)>,
        id: SharedWriteId,
    ) -> Vec<SharedWrite> {
        let keys = Arc::new(self.clone());
        let to_write = |(record, effect): (&SharedRecord, _)| SharedWrite {
            keys: Arc::clone(&keys),
            record: Some(record.clone()),
            effect,
            id,
        };
        records.into_iter().map(to_write).collect()
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let clock = self.node.new_clock();
        let result = self.node.runtime().run(async move { clock.spawn_blocking(work).await }).await?;
        result.map_err(|_| Error::Stopped)
    }

    fn snapshots(&self) -> Result<SnapshotReader<SharedSnapshot>, Error> {
        Ok(SnapshotReader::new(self.node.shared_link()?.snapshots.clone(), self.node.runtime().clone()))
    }

    fn snapshot(&self) -> Result<SharedSnapshot, Error> {
        self.snapshots()?.current()
    }

    async fn ready_store(&self) -> Result<SharedStore, Error> {
        self.once_ready(|| async { Ok(self.snapshot()?.into_ready_store()) }).await
    }

    /// Makes an attempt, and a second one if the first found that the node was not ready.
    async fn once_ready<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<Result<T, SharedError>, Error>>,
    {
        match attempt().await? {
            Err(SharedError::NotJoined) => self.node.wait_out_search().await?,
            Err(SharedError::SilentSeeds { .. } | SharedError::NotReady { .. } | SharedError::Overgrown) => {}
            Err(SharedError::Founding) => {
                self.snapshots()?
                    .wait_for(|snapshot| snapshot.readiness != Err(SharedError::Founding))
                    .await?;
            }
            result => return Ok(result?),
        }
        tokio::select! {
            biased;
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
        let mut changes = self.node.shared_link()?.snapshots.clone();
        loop {
            changes.mark_unchanged();
            let check = check.clone();
            if let Some(value) = self.node.inspect_state(move |view| check(view.core)).await? {
                return Ok(value);
            }
            changes.changed().await.map_err(|_| Error::Stopped)?;
        }
    }

    /// Waits until the store passes a `check` that depends only on the keys in `scope`.
    async fn wait_in(&self, scope: &SharedScope, check: impl Fn(&SharedStore) -> bool) -> Result<(), Error> {
        let mut subscription = Subscription::new(&self.node.shared_link()?.watchers, scope)?;
        while !check(&self.snapshot()?.store) {
            subscription.changes.changed().await.map_err(|_| Error::Stopped)?;
        }
        Ok(())
    }
}

impl SharedWrite {
    /// Returns what was written, or `None` after deleting a name that this node has never seen.
    #[must_use]
    pub fn record(&self) -> Option<&SharedRecord> {
        self.record.as_ref()
    }

    /// Waits until another node keeps this write, or a later one of the same key, on its disk if it has one. If any node on
    /// another machine takes part in the shared keys, it has to be such a node.
    ///
    /// That never happens while the node is alone or cut off, so use a timeout. Cancelling does not undo the write.
    /// A deletion without a [record](Self::record) has nothing to confirm, and returns at once.
    pub async fn confirmed(&self) -> Result<(), Error> {
        // A caller may check each of the many writes of one batch.
        let is_confirmed = self.keys.node.shared_link()?.snapshots.borrow().last_confirmed >= self.id;
        if !is_confirmed {
            self.keys.snapshots()?.wait_for(|snapshot| snapshot.last_confirmed >= self.id).await?;
        }
        Ok(())
    }

    /// Waits until this write is [confirmed](Self::confirmed), or until no live node could confirm
    /// it. Returns whether it is confirmed. If not, it may exist only on this node.
    ///
    /// A peer that has crashed or is cut off counts as live for some seconds, so use a timeout.
    pub async fn confirmed_or_alone(&self) -> Result<bool, Error> {
        let check_alone = |core: &Gossiper| (!core.shared_status()?.has_live_peers).then_some(false);
        tokio::select! {
            biased;
            result = self.confirmed() => result.map(|()| true),
            result = self.keys.wait_for(check_alone) => result,
        }
    }
}

impl SharedWatch {
    /// Returns the current keys once they have changed, or `None` if the node has stopped. A slow reader skips
    /// intermediate states.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<SharedListing> {
        let store = next_store(self).await?;
        Some(SharedListing::of(&store, &self.prefix))
    }
}

impl_into_stream!(SharedWatch, SharedListing);
