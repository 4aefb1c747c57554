//! The methods of `Node` that change the encryption keys of a running cluster.
//!
//! A rotation has the same three steps as in Consul's keyring: install the new key, use it, and remove the
//! old one.

use std::time::Duration;

use tidings_core::MemberState;
use tokio::time::Instant;

use crate::encryption::KeyFileReload;
use crate::encryption::installation::Installation;
use crate::encryption::key_file::KeyChange;
use crate::error::Error;
use crate::node::Node;

/// The interval at which `wait_for_key_sync` checks whether all nodes have the same keys.
const KEY_SYNC_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// # Encryption keys
///
/// Reload this node's key file, and rotate the keys of the whole cluster. A cancelled call can leave a
/// rotation between two steps. All nodes can still talk to each other then, and repeating the call resumes
/// it.
impl Node {
    /// Reads this node's key file again and switches to its keys. Returns whether the keys changed. Does
    /// nothing if the node has no key file.
    ///
    /// If live nodes cannot communicate with this node under the new keys, a warning is logged. The keys are
    /// still applied, because those nodes may be about to get them too.
    ///
    /// # Errors
    /// - [`Error::Keys`]: the file has no usable keys, or cannot be read within five seconds. The node keeps
    ///   its current keys.
    /// - [`Error::OtherInstallation`]: the data directory has been used with none of the file's keys. The node
    ///   keeps its current keys.
    /// - [`Error::DataDir`]: the new keys cannot be recorded in the data directory. The node keeps its current keys.
    /// - [`Error::Stopped`]: the node has stopped.
    pub async fn reload_keys(&self) -> Result<bool, Error> {
        let (has_changed, warning) = reload_keys_and_check_peers(self, None).await?;
        if let Some(warning) = warning {
            tracing::warn!("{warning}");
        }
        Ok(has_changed)
    }

    /// Sets whether this node requires encryption from all nodes, or also accepts unencrypted traffic. See
    /// [`Encryption`](crate::diagnostics::Encryption). Does nothing if the node has no keys.
    ///
    /// # Errors
    /// - [`Error::LockedOut`]: the change would lock out live nodes, so it was not made.
    /// - [`Error::DataDir`]: the change was made, but cannot be recorded in the data directory.
    /// - [`Error::Stopped`]: the node has stopped.
    pub async fn require_encryption(&self, is_required: bool) -> Result<(), Error> {
        let locked_out = self
            .run_in_driver(move |driver, _| driver.keyring_manager().require_encryption(is_required))
            .await?;
        if !locked_out.is_empty() {
            return Err(Error::LockedOut { nodes: locked_out });
        }
        self.update_installation(move |installation| installation.record_encryption_required(is_required))
            .await
    }

    /// Runs `update` on a blocking thread, if the node has a data directory.
    async fn update_installation(
        &self,
        update: impl FnOnce(&Installation) -> Result<(), Error> + Send + Sync + 'static,
    ) -> Result<(), Error> {
        let Some(installation) = self.run_in_driver(|driver, _| driver.installation.clone()).await? else {
            return Ok(());
        };
        let task = async move { tokio::task::spawn_blocking(move || update(&installation)).await };
        self.runtime().run(task).await?.unwrap_or(Err(Error::Stopped))
    }

    /// Rotates the whole cluster to a new encryption key: installs `key` on all nodes, makes it the primary
    /// key, and removes all other keys. After each step, waits up to `timeout` until all live nodes have
    /// saved the change. `key` is one line of a key file.
    ///
    /// ```no_run
    /// # #[cfg(feature = "encryption")]
    /// # async fn example(node: tidings::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// node.rotate_keys(&tidings::config::random_key()?, std::time::Duration::from_secs(30)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`Error::KeysInMemory`]: this node has no key file. Nothing was changed.
    /// - [`Error::KeysLate`]: some nodes did not complete a step within `timeout`.
    /// - [`Error::LockedOut`]: a known node lacks the new key, for example because it is unreachable or has
    ///   left. Wait for that node to come back, or [remove](Self::remove) it.
    /// - [`Error::Keys`], [`Error::NoKeys`] and [`Error::Stopped`], as for
    ///   [`install_keys`](Self::install_keys).
    ///
    /// After an error, call this method again with the same key to resume the rotation.
    #[cfg(feature = "encryption")]
    pub async fn rotate_keys(&self, key: &str, timeout: Duration) -> Result<(), Error> {
        let has_key_file = self.begin_key_file_reload().await?.is_some();
        if !has_key_file
            && self.descriptions().await?.get(self.name()).is_some_and(|own| !own.keys.is_empty())
        {
            return Err(Error::KeysInMemory);
        }
        self.install_keys(key).await?;
        self.wait_for_key_sync(timeout).await?;
        let new_fingerprints = crate::config::fingerprints(key).expect("they were installed just now");
        self.use_key(&new_fingerprints[0], false).await?;
        self.wait_for_key_sync(timeout).await?;
        let descriptions = self.descriptions().await?;
        let installed_fingerprints = descriptions
            .get(self.name())
            .map(|own_description| own_description.keys.clone())
            .unwrap_or_default();
        for old_fingerprint in
            installed_fingerprints.iter().filter(|fingerprint| !new_fingerprints.contains(fingerprint))
        {
            self.remove_key(old_fingerprint, false).await?;
        }
        self.wait_for_key_sync(timeout).await
    }

    /// Installs additional keys on all nodes that use encryption, without changing the primary key. `keys` is
    /// the text of a key file. Each node saves the keys in its own key file.
    ///
    /// This method returns before the other nodes have the keys.
    /// [`wait_for_key_sync`](Self::wait_for_key_sync) waits for them, and
    /// [`descriptions`](Self::descriptions) shows which node has which keys. `rotate_keys` performs a
    /// complete rotation.
    ///
    /// # Errors
    /// - [`Error::Keys`]: the text contains no valid keys.
    /// - [`Error::NoKeys`]: this node does not use encryption.
    /// - [`Error::Stopped`]: the node has stopped.
    pub async fn install_keys(&self, keys: impl Into<String>) -> Result<(), Error> {
        let change = KeyChange::Install(keys.into());
        self.change_keyring(change, false).await
    }

    /// Waits until all live nodes that use encryption have saved the same keys as this node, in the same
    /// order. Call this after each step of a key change: [`install_keys`](Self::install_keys),
    /// [`use_key`](Self::use_key) and [`remove_key`](Self::remove_key).
    ///
    /// # Errors
    /// - [`Error::KeysLate`]: after `timeout`, some nodes still have other keys or have not saved them. The
    ///   change continues to spread regardless. The error comes early if all remaining nodes have failed to
    ///   save the keys.
    /// - [`Error::NoKeys`]: this node does not use encryption.
    /// - [`Error::Stopped`]: the node has stopped.
    pub async fn wait_for_key_sync(&self, timeout: Duration) -> Result<(), Error> {
        let deadline = Instant::now() + timeout;
        loop {
            let descriptions = self.descriptions().await?;
            let members = self.inspect_state(|view| view.core.members(view.now.moment)).await?;
            let own_description = descriptions
                .get(self.name())
                .filter(|own_description| !own_description.keys.is_empty())
                .ok_or(Error::NoKeys)?;
            let mut late_nodes = Vec::new();
            let mut all_failed_to_save = true;
            for member in members.into_iter().filter(|member| member.standing == MemberState::Live) {
                let Some(description) = descriptions.get(&member.name) else { continue };
                let is_late = description.keys != own_description.keys || description.keys_unsaved;
                if is_late && !description.keys.is_empty() {
                    all_failed_to_save &=
                        description.keys_save_failed && description.keys_since == own_description.keys_since;
                    late_nodes.push(member.name);
                }
            }
            if late_nodes.is_empty() {
                return Ok(());
            }
            if Instant::now() >= deadline || all_failed_to_save {
                return Err(Error::KeysLate { nodes: late_nodes });
            }
            self.runtime().sleep(KEY_SYNC_POLL_INTERVAL).await?;
        }
    }

    /// Makes the key with the given fingerprint the primary key, with which all nodes encrypt. With
    /// `is_forced`, the change is made even if some node lacks the key.
    ///
    /// A node that has left is taken into account until it is [removed](Self::remove) or forgotten, because
    /// it may only be rebooting. If this node never saw that node's keys, it assumes that the key is missing
    /// there.
    ///
    /// # Errors
    /// - [`Error::LockedOut`]: a known node lacks the key and would be locked out.
    /// - [`Error::UnknownKey`]: this node lacks the key.
    /// - [`Error::NoKeys`]: this node does not use encryption.
    /// - [`Error::Stopped`]: the node has stopped.
    pub async fn use_key(&self, fingerprint: impl Into<String>, is_forced: bool) -> Result<(), Error> {
        let change = KeyChange::MakePrimary(fingerprint.into());
        self.change_keyring(change, is_forced).await
    }

    /// Removes the key with the given fingerprint from all nodes. With `is_forced`, the key is removed even
    /// if some node still encrypts with it.
    ///
    /// # Errors
    /// As for [`use_key`](Self::use_key), except that [`Error::LockedOut`] means that a node still encrypts
    /// with the key.
    pub async fn remove_key(&self, fingerprint: impl Into<String>, is_forced: bool) -> Result<(), Error> {
        let change = KeyChange::Remove(fingerprint.into());
        self.change_keyring(change, is_forced).await
    }

    /// Changes the keys of the cluster. With `is_forced`, it does so even if that locks out some nodes.
    async fn change_keyring(&self, change: KeyChange, is_forced: bool) -> Result<(), Error> {
        self.run_in_driver(move |driver, _| driver.keyring_manager().change_keys(&change, is_forced)).await?
    }

    /// Starts a reload of the key file. Returns `None` if the node has no key file.
    async fn begin_key_file_reload(&self) -> Result<Option<KeyFileReload>, Error> {
        self.run_in_driver(|driver, _| driver.keyring_manager().begin_key_file_reload()).await
    }
}

/// Does the same as [`reload_keys`](Node::reload_keys), but returns the warning instead of logging it.
/// `adopted_key` replaces the one from [`Builder::adopt_key`](crate::Builder::adopt_key).
pub async fn reload_keys_and_check_peers(
    node: &Node,
    adopted_key: Option<String>,
) -> Result<(bool, Option<String>), Error> {
    let Some(reload) = node.begin_key_file_reload().await? else { return Ok((false, None)) };
    let keys = node.runtime().run(reload.read()).await??;
    let fingerprints = keys.fingerprints();
    node.update_installation(move |installation| {
        installation.admit_keys(fingerprints, adopted_key.as_deref())
    })
    .await?;
    if !node.run_in_driver(|driver, _| driver.keyring_manager().finish_key_file_reload(keys)).await? {
        return Ok((false, None));
    }
    Ok((true, node.inspect_state(|view| view.key_lockout_warning()).await?))
}

/// Returns whether `base64` is one of the node's encryption keys. Fails with [`Error::NoKeys`] if it has none.
pub async fn is_current_key(node: &Node, base64: String) -> Result<bool, Error> {
    node.run_in_driver(move |driver, _| driver.keyring_manager().has_key(&base64)).await?
}

/// Writes the files again that a start needs after a rotation, if they have been deleted. The node would do so within
/// five seconds anyway, and it reports a failure among its warnings.
pub async fn restore_key_files(node: &Node) -> Result<(), Error> {
    node.update_installation(|installation| {
        let _ = installation.restore();
        Ok(())
    })
    .await?;
    // A save that is already running may have written the file before its deletion.
    while !node.run_in_driver(|driver, _| driver.keyring_manager().restore_shared_key_file()).await? {
        node.runtime().sleep(KEY_SYNC_POLL_INTERVAL).await?;
    }
    while node.run_in_driver(|driver, _| driver.keyring_save_task.is_some()).await? {
        node.runtime().sleep(KEY_SYNC_POLL_INTERVAL).await?;
    }
    Ok(())
}
