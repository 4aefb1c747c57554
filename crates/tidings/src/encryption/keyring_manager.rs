//! The driver's management of encryption keys: reloading the key file, changing the cluster's keyring and
//! saving it.
//!
//! A key change spreads by gossip. The changing node publishes the new keyring, encrypted, in its node
//! description, and the other nodes adopt it if it is newer than their own. The same descriptions also
//! announce address changes, so those are applied here too.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use tidings_core::{Gossiper, Member, MemberState, Moment, NodeName};
use tidings_services::NodeDescription;
use tokio::task::JoinHandle;

use crate::diagnostics::status_builder::{DriverStateView, DriverStats};
use crate::driver::Driver;
use crate::driver::own_description::publish_own_description;
use crate::encryption::installation::Installation;
use crate::encryption::key_file::KeyChange;
use crate::encryption::{Encryptor, KeyFileReload, ReloadedKeys};
use crate::error::{Error, format_node_names};
use crate::membership::missing_members::adopt_missing_members;
use crate::runtime::clock::Clock;
use crate::transport::peer_streams::PeerStreams;
use crate::transport::recent_message_drops::DROP_WARNING_WINDOW;

impl Driver {
    /// Returns a [`KeyringManager`] that borrows the driver fields that key management needs.
    pub(crate) fn keyring_manager(&mut self) -> KeyringManager<'_> {
        KeyringManager {
            core: &mut self.core,
            clock: &mut self.clock,
            encryptor: &mut self.encryptor,
            own_description: &mut self.own_description,
            keyring_save_task: &mut self.keyring_save_task,
            installation: &self.installation,
            saved_key_fingerprints_by_node: &mut self.saved_key_fingerprints_by_node,
            streams: &mut self.network.streams,
            stats: &mut self.stats,
        }
    }

    /// Sets the encryptor for all traffic (`None` for no encryption), and the description that this node
    /// publishes about itself.
    pub(crate) fn with_encryption(
        mut self,
        encryption: Option<Encryptor>,
        accepts_plaintext: bool,
        description: NodeDescription,
    ) -> Self {
        self.encryptor = encryption;
        self.own_description = description;
        self.keyring_manager().set_accept_plaintext(accepts_plaintext);
        self.keyring_manager().apply_current_encryption_keys();
        self
    }

    pub(crate) fn with_installation(mut self, installation: Option<Arc<Installation>>) -> Self {
        self.installation = installation;
        self
    }
}

/// Returns the current time for encrypting or decrypting a datagram. If the clock has jumped, the machine may
/// have been cloned or restored from a snapshot, so the encryption session is renewed first.
pub(crate) fn read_clock_and_renew_session_if_jumped(
    clock: &mut Clock,
    encryption: &mut Option<Encryptor>,
) -> Moment {
    let now = clock.now().moment;
    let has_clock_jumped = clock.take_clock_jump_flag();
    if has_clock_jumped && let Some(encryption) = encryption {
        tracing::debug!(
            "the clock jumped, for example because this machine was suspended: renewing the encryption \
             session, so datagrams encrypted for the old session will be rejected"
        );
        encryption.renew_session();
    }
    now
}

/// Returns `HOST` if `name` has the form `HOST-SLOT`, as the names of Python processes do.
fn python_host(name: &NodeName) -> Option<&str> {
    let (host, slot) = name.as_str().rsplit_once('-')?;
    slot.parse::<u32>().is_ok().then_some(host)
}

/// The part of the driver that reloads, changes and saves the encryption keys. It also adopts the keyrings
/// and address changes that other nodes publish in their metadata.
pub(crate) struct KeyringManager<'a> {
    core: &'a mut Gossiper,
    clock: &'a mut Clock,
    encryptor: &'a mut Option<Encryptor>,
    own_description: &'a mut NodeDescription,
    keyring_save_task: &'a mut Option<JoinHandle<io::Result<()>>>,
    installation: &'a Option<Arc<Installation>>,
    saved_key_fingerprints_by_node: &'a mut BTreeMap<NodeName, Vec<String>>,
    streams: &'a mut PeerStreams,
    stats: &'a mut DriverStats,
}

impl KeyringManager<'_> {
    pub(super) fn set_accept_plaintext(&mut self, accepts_plaintext: bool) {
        if let Some(encryption) = &mut self.encryptor {
            encryption.set_accept_plaintext(accepts_plaintext);
            self.stats.accepts_plaintext = accepts_plaintext;
        }
    }

    /// Sets whether all nodes must use encryption. Returns the live nodes that this would lock out; if there
    /// are any, the setting is left unchanged.
    pub(super) fn require_encryption(&mut self, is_required: bool) -> Vec<NodeName> {
        let now = self.clock.now();
        let view = DriverStateView { core: self.core, now, stats: self.stats };
        let locked_out = if is_required { view.nodes_without_primary_key() } else { Vec::new() };
        if locked_out.is_empty() {
            self.set_accept_plaintext(!is_required);
        }
        locked_out
    }

    pub(super) fn has_key(&self, base64: &str) -> Result<bool, Error> {
        Ok(self.encryptor.as_ref().ok_or(Error::NoKeys)?.has_key(base64))
    }

    pub(super) fn begin_key_file_reload(&self) -> Option<KeyFileReload> {
        self.encryptor.as_ref().and_then(Encryptor::begin_reload)
    }

    /// Applies the keys that a reload read from the key file. Returns whether the keys changed.
    pub(super) fn finish_key_file_reload(&mut self, keys: ReloadedKeys) -> bool {
        let has_changed = self.encryptor.as_mut().is_some_and(|encryption| encryption.finish_reload(keys));
        if has_changed {
            self.apply_current_encryption_keys();
        }
        has_changed
    }

    /// Makes new streams use the current encryption keys. Also updates the key fingerprints in the status and
    /// in this node's published metadata.
    pub(crate) fn apply_current_encryption_keys(&mut self) {
        if let Some(encryption) = &self.encryptor {
            self.streams.set_cipher_factory(encryption.cipher_factory());
            self.stats.key_fingerprints = encryption.fingerprints();
            self.stats.unknown_peer_key_fingerprint =
                encryption.unknown_peer_key_fingerprint(self.clock.now().moment, DROP_WARNING_WINDOW);
            self.own_description.keys.clone_from(&self.stats.key_fingerprints);
            let (encrypted_keyring, changed_at_ms) = encryption.encrypted_keyring();
            self.own_description.keyring = encrypted_keyring;
            self.own_description.keys_since = changed_at_ms;
            publish_own_description(self.core, self.clock.now(), self.own_description);
        }
    }

    /// Changes the cluster's encryption keys, saves them and publishes them to all nodes. Fails if the change
    /// would lock out a node, unless `is_forced` is true.
    pub(super) fn change_keys(&mut self, change: &KeyChange, is_forced: bool) -> Result<(), Error> {
        let now = self.clock.now();
        let descriptions: BTreeMap<_, _> = self
            .core
            .descriptions()
            .into_iter()
            .map(|(name, value)| (name, NodeDescription::from_value(&value)))
            .collect();
        let locked_out = self.nodes_locked_out_by(change, &descriptions, now.moment);
        let Some(encryption) = &mut self.encryptor else { return Err(Error::NoKeys) };
        if !is_forced && !locked_out.is_empty() {
            return Err(Error::LockedOut { nodes: locked_out });
        }
        let latest_change_ms =
            descriptions.values().map(|description| description.keys_since).max().unwrap_or_default();
        encryption.change_keys(change, now.wall.0, latest_change_ms)?;
        tracing::info!("changed the cluster's encryption keys");
        if !locked_out.is_empty() {
            tracing::warn!(
                "the change of encryption keys was forced and has locked out some nodes: copy the key file \
                 to {} before they rejoin",
                format_node_names(&locked_out)
            );
        }
        self.save_keys();
        self.apply_current_encryption_keys();
        Ok(())
    }

    /// Returns the known nodes that could no longer communicate with the cluster after `change`. Departed
    /// nodes are included, because a node also leaves when it reboots. A Python process that is down is not, if a live
    /// one saves the keys for their host.
    fn nodes_locked_out_by(
        &self,
        change: &KeyChange,
        descriptions: &BTreeMap<NodeName, NodeDescription>,
        now: Moment,
    ) -> Vec<NodeName> {
        let members = self.core.members(now);
        let saves_keys_for_host = |member: &&Member| {
            member.standing == MemberState::Live
                && descriptions
                    .get(&member.name)
                    .is_some_and(|description| description.python && !description.keys_unsaved)
        };
        let python_hosts: BTreeSet<_> = members
            .iter()
            .filter(saves_keys_for_host)
            .filter_map(|member| python_host(&member.name))
            .collect();
        let is_locked_out = |member: &&Member| {
            if member.standing != MemberState::Live
                && python_host(&member.name).is_some_and(|host| python_hosts.contains(host))
            {
                return false;
            }
            if member.standing != MemberState::Departed {
                return descriptions
                    .get(&member.name)
                    .is_some_and(|description| change.would_lock_out_node(&description.keys));
            }
            match self.saved_key_fingerprints_by_node.get(&member.name) {
                Some(fingerprints) => change.would_lock_out_node(fingerprints),
                None => change.may_lock_out_unknown_node(&self.stats.key_fingerprints),
            }
        };
        members.iter().filter(is_locked_out).map(|member| member.name.clone()).collect()
    }

    /// Applies changes in the metadata that other nodes publish about themselves: the new address of a node
    /// that moved, or a newer keyring.
    pub(crate) fn apply_peer_descriptions(&mut self) {
        while let Some((node, description)) = self.core.poll_description() {
            if node == *self.core.name() {
                continue;
            }
            let description = NodeDescription::from_value(&description);
            adopt_missing_members(self.core, self.stats, &node);
            self.stats.life_cycle.on_description(node.id(), &description);
            let NodeDescription { keyring, moved_to, keys, keys_unsaved, disk, .. } = description;
            self.stats.has_seed_news = true;
            if disk {
                self.stats.nodes_with_disk.insert(node.clone());
            } else {
                self.stats.nodes_with_disk.remove(&node);
            }
            if let Some(address) = moved_to {
                self.core.handle_address_changed(self.clock.now(), &node, address);
            }
            let Some(encryption) = &mut self.encryptor else { continue };
            if !keys_unsaved {
                self.saved_key_fingerprints_by_node.insert(node.clone(), keys);
            }
            if keyring.is_some_and(|keyring| encryption.adopt_keyring_if_newer(&keyring)) {
                tracing::info!(by = %node, "received new encryption keys from another node");
                self.save_keys();
                self.apply_current_encryption_keys();
            }
        }
    }

    /// Starts saving the keys to the key file in the background. If a save is already running, another one
    /// follows it.
    fn save_keys(&mut self) {
        self.stats.keyring_changed_during_save = true;
        self.own_description.keys_unsaved = true;
        self.own_description.keys_save_failed = false;
        if let (Some(encryption), None) = (&self.encryptor, &self.keyring_save_task) {
            self.stats.keyring_changed_during_save = false;
            let save_key_file = encryption.save_keys_job();
            let fingerprints = encryption.fingerprints();
            let installation = self.installation.clone();
            // The data directory comes first, so that it knows whichever key file a crash leaves behind.
            let save = move || {
                let recorded =
                    installation.map_or(Ok(()), |installation| installation.record_keys(&fingerprints));
                save_key_file().and(recorded)
            };
            *self.keyring_save_task = Some(tokio::task::spawn_blocking(save));
        }
    }

    /// Starts writing a shared key file again if it has been deleted, or if the last attempt has failed. Returns false
    /// if another save is still running.
    pub(crate) fn restore_shared_key_file(&mut self) -> bool {
        if self.keyring_save_task.is_some() {
            return false;
        }
        match self.encryptor.as_ref().and_then(Encryptor::restore_keys_job) {
            Some(_) if self.own_description.keys_unsaved => self.save_keys(),
            Some(restore) => *self.keyring_save_task = Some(tokio::task::spawn_blocking(restore)),
            None => {}
        }
        true
    }

    pub(crate) fn on_keys_saved(&mut self, result: io::Result<()>) {
        if let Err(error) = &result {
            tracing::error!(
                %error,
                "cannot write the key file, so this node will revert to its previous encryption keys when \
                 it restarts"
            );
        }
        self.stats.keyring_save_error = result.err().map(|error| error.to_string());
        if self.stats.keyring_changed_during_save {
            self.save_keys();
            return;
        }
        let has_failed = self.stats.keyring_save_error.is_some();
        if self.own_description.keys_unsaved != has_failed
            || self.own_description.keys_save_failed != has_failed
        {
            self.own_description.keys_unsaved = has_failed;
            self.own_description.keys_save_failed = has_failed;
            publish_own_description(self.core, self.clock.now(), self.own_description);
        }
    }
}
