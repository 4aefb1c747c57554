//! Changes the encryption keys of a running cluster.

use std::time::Duration;

use tidings_core::MemberState;
use tokio::time::{Instant, sleep};

use crate::driver::Command;
use crate::error::Error;
use crate::key_file::KeyChange;
use crate::node::Node;

/// How often to look whether all nodes have the same keys.
const KEY_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Node {
    /// Reads the key file of this node again, and uses its keys from now on. Without a key file, this does nothing.
    /// Returns whether the keys changed.
    ///
    /// # Errors
    /// The file has no keys to use, or can't be read within five seconds ([`Error::Keys`]), and the node goes on with the
    /// keys that it has. Or the node has stopped.
    pub async fn reload_keys(&self) -> Result<bool, Error> {
        let Some(reload) = self.call_driver(Command::BeginKeyReload).await? else { return Ok(false) };
        let keys = tokio::select! {
            keys = reload.read() => keys?,
            () = self.stopped() => return Err(Error::Stopped),
        };
        self.call_driver(|reply| Command::FinishKeyReload(keys, reply)).await
    }

    /// Requires encryption from all nodes from now on, or also accepts nodes without it: see
    /// [`Encryption`](crate::Encryption). Without keys, this does nothing.
    ///
    /// # Errors
    /// Live nodes would be locked out ([`Error::LockedOut`]), and nothing has changed. Or the node has stopped.
    pub async fn require_encryption(&self, demands: bool) -> Result<(), Error> {
        let nodes = self.call_driver(|reply| Command::RequireEncryption(demands, reply)).await?;
        if nodes.is_empty() { Ok(()) } else { Err(Error::LockedOut { nodes }) }
    }

    /// Has the whole cluster encrypt with a new key, and forget all others: installs it on all nodes, uses it, and removes the
    /// former ones. Before each step, all live nodes have saved what the step before changed. `key` is a line of a key file.
    ///
    /// ```no_run
    /// # #[cfg(feature = "encryption")]
    /// # async fn example(node: tidings::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// node.rotate_keys(&tidings::random_key()?, std::time::Duration::from_secs(30)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`Error::KeysLate`]: after `wait`, some nodes have not made a step yet.
    /// - [`Error::LockedOut`]: a known node lacks the new key, such as one that is unreachable or has left. Let it
    ///   come back, or [remove](Self::remove) it.
    /// - [`Error::Keys`], [`Error::NoKeys`] and [`Error::Stopped`], as for [`install_keys`](Self::install_keys).
    ///
    /// After an error, call this again with the same key to go on.
    #[cfg(feature = "encryption")]
    pub async fn rotate_keys(&self, key: &str, wait: Duration) -> Result<(), Error> {
        self.install_keys(key).await?;
        self.wait_for_key_sync(wait).await?;
        let new = crate::fingerprints(key).expect("they were installed just now");
        self.use_key(&new[0], false).await?;
        self.wait_for_key_sync(wait).await?;
        let about = self.descriptions().await?;
        let all = about.get(self.name()).map(|own| own.keys.clone()).unwrap_or_default();
        for former in all.iter().filter(|key| !new.contains(key)) {
            self.remove_key(former, false).await?;
        }
        self.wait_for_key_sync(wait).await
    }

    /// Installs the keys in `keys` on all nodes that encrypt, after those that they have. `keys` is the text of a key
    /// file. Each node saves them in its own key file. This returns before the other nodes have the keys:
    /// [`wait_for_key_sync`](Self::wait_for_key_sync) waits for them. [`descriptions`](Self::descriptions) says which node has which keys.
    /// `rotate_keys` does the whole change.
    ///
    /// # Errors
    /// The text has no keys ([`Error::Keys`]), or this node encrypts nothing ([`Error::NoKeys`]). Or the node has
    /// stopped.
    pub async fn install_keys(&self, keys: impl Into<String>) -> Result<(), Error> {
        let change = KeyChange::Install(keys.into());
        self.call_driver(|reply| Command::ChangeKeyring(change, false, reply)).await?
    }

    /// Waits until all live nodes that encrypt have the same keys as this one, in the same order, and have saved them.
    /// That ends each step of a change: [`install_keys`](Self::install_keys), [`use_key`](Self::use_key) and
    /// [`remove_key`](Self::remove_key).
    ///
    /// # Errors
    /// After `wait`, some nodes still have other keys, or have not saved them ([`Error::KeysLate`]). The change goes on
    /// all the same. This returns sooner if all that is left are nodes that tried to save them and could not. Or this
    /// node encrypts nothing ([`Error::NoKeys`]), or has stopped.
    pub async fn wait_for_key_sync(&self, wait: Duration) -> Result<(), Error> {
        let until = Instant::now() + wait;
        loop {
            let about = self.descriptions().await?;
            let members = self.inspect(|view| view.core.members(view.now.moment)).await?;
            let own = about.get(self.name()).filter(|own| !own.keys.is_empty()).ok_or(Error::NoKeys)?;
            let live = members.into_iter().filter(|member| member.standing == MemberState::Live);
            let late = live.filter_map(|member| {
                let about = about.get(&member.name).filter(|about| !about.keys.is_empty())?;
                let is_late = about.keys != own.keys || about.keys_unsaved;
                is_late.then_some((member.name, about.keys_save_failed && about.keys_since == own.keys_since))
            });
            let (nodes, failed): (Vec<_>, Vec<_>) = late.unzip();
            if nodes.is_empty() {
                return Ok(());
            }
            if Instant::now() >= until || failed.into_iter().all(|failed| failed) {
                return Err(Error::KeysLate { nodes });
            }
            sleep(KEY_POLL_INTERVAL).await;
        }
    }

    /// Lets all nodes encrypt with the key that has this fingerprint. `is_forced` does that even if a node lacks it.
    ///
    /// A node that has left counts until it is [removed](Self::remove) or forgotten, since it may only be rebooting. If
    /// this node never saw its keys, it is assumed to lack the key.
    ///
    /// # Errors
    /// A known node lacks the key, and would be locked out ([`Error::LockedOut`]). Or this node lacks it
    /// ([`Error::UnknownKey`]), encrypts nothing ([`Error::NoKeys`]), or has stopped.
    pub async fn use_key(&self, fingerprint: impl Into<String>, is_forced: bool) -> Result<(), Error> {
        let change = KeyChange::Use(fingerprint.into());
        self.call_driver(|reply| Command::ChangeKeyring(change, is_forced, reply)).await?
    }

    /// Removes the key that has this fingerprint from all nodes. `is_forced` does that even if a node encrypts with it.
    ///
    /// # Errors
    /// As for [`use_key`](Self::use_key). A node that encrypts with the key would be locked out.
    pub async fn remove_key(&self, fingerprint: impl Into<String>, is_forced: bool) -> Result<(), Error> {
        let change = KeyChange::Remove(fingerprint.into());
        self.call_driver(|reply| Command::ChangeKeyring(change, is_forced, reply)).await?
    }
}
