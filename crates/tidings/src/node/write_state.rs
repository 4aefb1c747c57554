//! The methods of [`Node`] that write the node's own keys.
//!
//! Each write is one command to the driver, which replies once the write can be read. A write that flow
//! control rejects is retried here, in the caller's task.

use tidings_core::{Key, Lifetime, Request, Revision, Value, Version, WriteError};

use super::{Node, WRITE_RETRY_TIMEOUT};
use crate::driver::Command;
use crate::error::Error;
use crate::shared::prefix::check_deleted_prefix;

/// # Writing own keys
///
/// Change the keys that this node owns. Gossip carries each write to all other nodes.
impl Node {
    /// Sets one of this node's keys, and returns the version of the write.
    ///
    /// The method returns once the write is visible on this node. With a data directory, the write is durable
    /// by then. Other nodes receive it later, by gossip.
    ///
    /// While the cluster produces more updates than it can spread, the write waits for up to three seconds:
    /// see [`Builder::flow_control`](crate::Builder::flow_control). It waits in the same way while the tombstones
    /// of deleted keys fill the node's state.
    ///
    /// # Errors
    /// - [`Error::Write`] if the key is invalid, the write exceeds a limit, or it would have to wait for
    ///   longer ([`WriteError::Busy`]). Nothing was written.
    /// - [`Error::Disk`] if the write could not be saved. It is not visible.
    /// - [`Error::Stopped`] if the node has stopped. The write may have been made just before.
    ///
    /// # Cancel safety
    /// The change may still take effect if the future is dropped: see [`Node`](Node#cancel-safety).
    pub async fn set(&self, key: impl AsRef<str>, value: impl Into<Value>) -> Result<Version, Error> {
        self.set_many([(key, value)]).await
    }

    /// Sets several of this node's keys atomically, under one version: a reader on any node sees all of these
    /// writes or none, except that a lagging node can skip a key that a later write has overwritten.
    /// Otherwise this behaves like [`set`](Self::set).
    ///
    /// # Errors
    /// Fails like [`set`](Self::set).
    ///
    /// # Cancel safety
    /// The change may still take effect if the future is dropped: see [`Node`](Node#cancel-safety).
    pub async fn set_many<K: AsRef<str>, V: Into<Value>>(
        &self,
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Version, Error> {
        self.set_with_lifetime(pairs, Lifetime::default()).await
    }

    /// Sets several of this node's keys atomically, like [`set_many`](Self::set_many), with a limited
    /// [`Lifetime`].
    ///
    /// The values expire after their time to live. Ephemeral values also expire when the node restarts or
    /// leaves.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use tidings::Lifetime;
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
    /// node.set_with_lifetime([("lease", "7")], Lifetime::ttl(Duration::from_secs(30))).await?;
    /// node.set_with_lifetime([("session", "a"), ("role", "b")], Lifetime::ephemeral()).await?;
    /// let lease = node.get("api-1", "lease").await?.expect("the key was just set");
    /// assert!(lease.lifetime.ttl <= Some(Duration::from_secs(30)));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails like [`set`](Self::set), and also if the time to live is shorter than a millisecond or longer
    /// than ten years.
    ///
    /// # Cancel safety
    /// The change may still take effect if the future is dropped: see [`Node`](Node#cancel-safety).
    pub async fn set_with_lifetime<K: AsRef<str>, V: Into<Value>>(
        &self,
        pairs: impl IntoIterator<Item = (K, V)>,
        lifetime: Lifetime,
    ) -> Result<Version, Error> {
        let pairs = parse_pairs(pairs)?;
        self.retry_write_while_throttled(WRITE_RETRY_TIMEOUT, |reply| {
            Command::Set(pairs.clone(), lifetime, reply)
        })
        .await
        .map(|(_, version)| version)
    }

    /// Replaces all of this node's keys that start with `prefix` by `pairs`, and returns the version from which
    /// its state is as requested.
    ///
    /// Only the difference is written, as one batch: new and changed keys are set, and keys that `pairs` lacks
    /// are deleted. If there is no difference, nothing is written, so a program can publish its whole list
    /// whenever it likes. The new values are permanent, like those of [`set`](Self::set).
    ///
    /// The keys of registrations (`service/`) and rate limits (`limit/`) are deleted only if `prefix` starts with
    /// that text. The node's maintenance is never deleted.
    ///
    /// Deleted keys count towards the [limits](crate::Builder::state_limits) during the write, so the node needs
    /// room for the old and the new keys together. Without that room, first replace the list with an empty one.
    ///
    /// A reader on any node sees the whole batch or none of it, with one exception. A key that a later write has
    /// changed no longer travels with its earlier batch. A node that is several batches behind can therefore
    /// see the rest of a batch before such a key, until it has caught up.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
    /// node.replace_prefix("task/", [("task/1", "running"), ("task/2", "running")]).await?;
    /// // This deletes `task/1`, leaves `task/2` alone, and sets `task/3`.
    /// node.replace_prefix("task/", [("task/2", "running"), ("task/3", "queued")]).await?;
    /// assert_eq!(node.get("api-1", "task/1").await?, None);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::AmbiguousPrefix`] if `prefix` ends in a letter or a digit, because `task` would also replace
    /// `tasks/`, and [`Error::OutsidePrefix`] if a key does not start with `prefix`. Otherwise fails like
    /// [`set`](Self::set).
    ///
    /// # Cancel safety
    /// The change may still take effect if the future is dropped: see [`Node`](Node#cancel-safety).
    pub async fn replace_prefix<K: AsRef<str>, V: Into<Value>>(
        &self,
        prefix: &str,
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Version, Error> {
        check_deleted_prefix(prefix)?;
        let pairs = parse_pairs(pairs)?;
        if let Some((key, _)) = pairs.iter().find(|(key, _)| !key.starts_with(prefix)) {
            return Err(Error::OutsidePrefix { key: key.clone(), prefix: prefix.to_owned() });
        }
        self.retry_write_while_throttled(WRITE_RETRY_TIMEOUT, |reply| {
            Command::ReplacePrefix(prefix.to_owned(), pairs.clone(), reply)
        })
        .await
        .map(|(_, version)| version)
    }

    /// Deletes one of this node's keys, and returns the version of the deletion. It waits for the disk and
    /// for flow control like [`set`](Self::set).
    ///
    /// # Errors
    /// Returns [`WriteError::Absent`] if the key does not exist. Otherwise fails like [`set`](Self::set).
    ///
    /// # Cancel safety
    /// The change may still take effect if the future is dropped: see [`Node`](Node#cancel-safety).
    pub async fn delete(&self, key: impl AsRef<str>) -> Result<Version, Error> {
        let key = Key::new(key.as_ref()).map_err(WriteError::Key)?;
        self.change(Request::new(key, None)).await.map(|(_, version)| version)
    }

    /// Sets or deletes one of this node's keys, as a compare-and-swap if `request`
    /// [expects](Request::expecting) a revision.
    ///
    /// Returns the revision of the change, which the next change can expect. It waits for the disk and for
    /// flow control like [`set`](Self::set).
    ///
    /// # Errors
    /// Returns [`WriteError::Conflict`] if the key has a different revision, and [`WriteError::Absent`] if
    /// there is no key to delete. Otherwise fails like [`set`](Self::set).
    ///
    /// # Cancel safety
    /// The change may still take effect if the future is dropped: see [`Node`](Node#cancel-safety).
    pub async fn change(&self, request: Request) -> Result<Revision, Error> {
        self.retry_write_while_throttled(WRITE_RETRY_TIMEOUT, |reply| {
            Command::ChangeKey(request.clone(), reply)
        })
        .await
    }
}

fn parse_pairs<K: AsRef<str>, V: Into<Value>>(
    pairs: impl IntoIterator<Item = (K, V)>,
) -> Result<Vec<(Key, Value)>, WriteError> {
    pairs.into_iter().map(|(key, value)| Ok((Key::new(key.as_ref())?, value.into()))).collect()
}
