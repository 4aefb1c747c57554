//! The keys of the node and of its cluster: read, changed, heard of and saved.

use std::collections::BTreeMap;
use std::io;

use tidings_core::{Member, MemberState, Moment, NodeName};
use tidings_services::NodeDescription;

use super::Driver;
use crate::clock::Clock;
use crate::encryption::{Encryptor, KeyReload, ReloadedKeys};
use crate::error::{Error, format_node_names};
use crate::key_file::KeyChange;
use crate::status_report::DriverStats;
use crate::status_report::DriverView;
use crate::streams::Streams;
use std::sync::Arc;
use tidings_core::Event;
use tidings_core::Gossiper;
use tidings_core::Time;
use tokio::sync::broadcast;
use tokio::task::JoinHandle;

impl Driver {
    /// Borrows what key management may change.
    pub(super) fn key_manager(&mut self) -> KeyManager<'_> {
        KeyManager {
            events: &self.events,
            core: &mut self.core,
            clock: &mut self.clock,
            encryption: &mut self.encryption,
            description: &mut self.description,
            keyring_save_task: &mut self.keyring_save_task,
            saved_fingerprints: &mut self.saved_fingerprints,
            streams: &mut self.streams,
            stats: &mut self.stats,
        }
    }
}

/// Returns the present moment, for what is sealed or opened now. If this machine may have been copied since the last one,
/// the node first parts from its copies.
pub(super) fn now_for_encryption(clock: &mut Clock, encryption: &mut Option<Encryptor>) -> Moment {
    let now = clock.now().moment;
    if let (true, Some(encryption)) = (clock.take_jump_flag(), encryption) {
        tracing::debug!("this machine slept, or its clock was set: what others sealed before is refused");
        encryption.renew_session();
    }
    now
}

/// Publishes what this node says about itself.
pub(super) fn publish_description(core: &mut Gossiper, now: Time, about: &NodeDescription) {
    if let Err(error) = core.describe(now, about.to_value()) {
        tracing::warn!(%error, "the other nodes can't be informed of this node's encryption keys or address");
    }
}

/// Reads, changes and saves the encryption keys, and applies what other nodes say about themselves.
pub(super) struct KeyManager<'a> {
    events: &'a broadcast::Sender<Arc<Event>>,
    core: &'a mut Gossiper,
    clock: &'a mut Clock,
    encryption: &'a mut Option<Encryptor>,
    description: &'a mut NodeDescription,
    keyring_save_task: &'a mut Option<JoinHandle<io::Result<()>>>,
    saved_fingerprints: &'a mut BTreeMap<NodeName, Vec<String>>,
    streams: &'a mut Streams,
    stats: &'a mut DriverStats,
}

impl KeyManager<'_> {
    pub(super) fn set_accept_plaintext(&mut self, accepts: bool) {
        if let Some(encryption) = &mut self.encryption {
            encryption.set_accept_plaintext(accepts);
            self.stats.accepts_plaintext = accepts;
        }
    }

    /// Demands encryption of all nodes, or no longer does. Returns the live nodes that this would lock out. If there are
    /// some, nothing has changed.
    pub(super) fn require_encryption(&mut self, demands: bool) -> Vec<NodeName> {
        let now = self.clock.now();
        let view = DriverView { core: self.core, now, stats: self.stats, events: self.events };
        let without = if demands { view.nodes_without_primary_key() } else { Vec::new() };
        if without.is_empty() {
            self.set_accept_plaintext(!demands);
        }
        without
    }

    pub(super) fn begin_reload(&self) -> Option<KeyReload> {
        self.encryption.as_ref().map(Encryptor::begin_reload)
    }

    /// Uses the keys that were read from the key file. Returns whether they changed.
    pub(super) fn finish_reload(&mut self, keys: ReloadedKeys) -> bool {
        let has_changed = self.encryption.as_mut().is_some_and(|encryption| encryption.finish_reload(keys));
        if has_changed {
            self.apply_current_keys();
        }
        has_changed
    }

    /// Gives the keys to the streams that begin from now on, and tells the status of them.
    pub(super) fn apply_current_keys(&mut self) {
        if let Some(encryption) = &self.encryption {
            self.streams.set_cipher_factory(encryption.cipher_factory());
            self.stats.key_fingerprints = encryption.fingerprints();
            self.stats.unknown_peer_key = encryption.unknown_peer_key(self.clock.now().moment);
            self.description.keys.clone_from(&self.stats.key_fingerprints);
            let (keyring, since) = encryption.sealed_keyring();
            self.description.keyring = keyring;
            self.description.keys_since = since;
            publish_description(self.core, self.clock.now(), self.description);
        }
    }

    /// Changes the keys of the cluster, unless that locks out a node. All nodes hear of it.
    pub(super) fn change_keys(&mut self, change: &KeyChange, is_forced: bool) -> Result<(), Error> {
        let now = self.clock.now();
        let said = self.core.descriptions().into_iter();
        let about: BTreeMap<_, _> =
            said.map(|(name, about)| (name, NodeDescription::from_value(&about))).collect();
        let nodes = self.nodes_locked_out_by(change, &about, now.moment);
        let Some(encryption) = &mut self.encryption else { return Err(Error::NoKeys) };
        if !is_forced && !nodes.is_empty() {
            return Err(Error::LockedOut { nodes });
        }
        let newest = about.values().map(|about| about.keys_since).max().unwrap_or_default();
        encryption.change_keys(change, now.wall.0, newest)?;
        tracing::info!("the encryption keys of the cluster were changed");
        if !nodes.is_empty() {
            tracing::warn!(
                "the key change was forced: copy the key file to {} before they rejoin",
                format_node_names(&nodes)
            );
        }
        self.save_keys();
        self.apply_current_keys();
        Ok(())
    }

    /// The known nodes that could no longer take part after `change`. Those that left count, since a node also leaves for
    /// a reboot.
    fn nodes_locked_out_by(
        &self,
        change: &KeyChange,
        about: &BTreeMap<NodeName, NodeDescription>,
        now: Moment,
    ) -> Vec<NodeName> {
        let is_locked_out = |member: &Member| {
            if member.standing != MemberState::Departed {
                return about.get(&member.name).is_some_and(|about| change.locks_out(&about.keys));
            }
            match self.saved_fingerprints.get(&member.name) {
                Some(keys) => change.locks_out(keys),
                None => change.may_lock_out_unknown_node(&self.stats.key_fingerprints),
            }
        };
        self.core.members(now).into_iter().filter(is_locked_out).map(|member| member.name).collect()
    }

    /// Takes over what other nodes tell of: the address to which they moved, and newer keys.
    pub(super) fn apply_peer_descriptions(&mut self) {
        while let Some((node, about)) = self.core.poll_description() {
            if node == *self.core.name() {
                continue;
            }
            let NodeDescription { keyring, moved_to, keys, keys_unsaved, .. } =
                NodeDescription::from_value(&about);
            if let Some(address) = moved_to {
                self.core.handle_address_changed(self.clock.now(), &node, address);
            }
            let Some(encryption) = &mut self.encryption else { continue };
            if !keys_unsaved {
                self.saved_fingerprints.insert(node.clone(), keys);
            }
            if keyring.is_some_and(|keyring| encryption.adopt_keyring_if_newer(&keyring)) {
                tracing::info!(by = %node, "the keys of the cluster were changed");
                self.save_keys();
                self.apply_current_keys();
            }
        }
    }

    /// Saves the keys. If they change meanwhile, they are saved again.
    fn save_keys(&mut self) {
        self.stats.keys_changed_during_save = true;
        self.description.keys_unsaved = true;
        self.description.keys_save_failed = false;
        if let (Some(encryption), None) = (&self.encryption, &self.keyring_save_task) {
            self.stats.keys_changed_during_save = false;
            *self.keyring_save_task = Some(tokio::task::spawn_blocking(encryption.save_keys_job()));
        }
    }

    pub(super) fn on_keys_saved(&mut self, saved: io::Result<()>) {
        if let Err(error) = &saved {
            tracing::error!(%error, "the key file can't be written: after a restart, this node has its former keys");
        }
        self.stats.keyring_save_error = saved.err().map(|error| error.to_string());
        if self.stats.keys_changed_during_save {
            return self.save_keys();
        }
        let is_unsaved = self.stats.keyring_save_error.is_some();
        if self.description.keys_unsaved != is_unsaved || self.description.keys_save_failed != is_unsaved {
            self.description.keys_unsaved = is_unsaved;
            self.description.keys_save_failed = is_unsaved;
            publish_description(self.core, self.clock.now(), self.description);
        }
    }
}

#[cfg(all(test, feature = "encryption"))]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};
    use std::sync::Arc;

    use tidings_core::{Config, Gossiper, Identity, MessageCodec};
    use tidings_encryption::{DatagramCipher, Key, Keyring};
    use tokio::net::TcpListener;
    use tokio::sync::{broadcast, mpsc, oneshot};

    use super::*;
    use crate::driver::DriverSetup;
    use crate::encryption;
    use crate::seeds::{ContactPoints, IsolationFlag};
    use crate::socket::{DatagramSocket, StreamConnector, StreamListener, Udp};

    async fn driver(keys: &Keyring) -> Driver {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("keys");
        let mut config = Config::new("test");
        std::fs::write(&path, keys.to_key_file(0)).expect("it is written");
        let sealer = encryption::load_encryptor(Some(&path), &mut config).await.expect("a key");
        let listen = (Ipv4Addr::LOCALHOST, 0);
        let socket = Udp::bind(listen).await.expect("a port");
        let listener = TcpListener::bind(listen).await.expect("a port");
        let name = NodeName::new("ann").expect("a name");
        let me = Identity { name, address: socket.local_addr().expect("an address"), saved: None };
        let (handle, commands) = mpsc::channel(1);
        let mut clock = Clock::start();
        let core = Gossiper::new(config, me, 1, clock.now()).expect("it works");
        Driver::new(DriverSetup {
            core,
            codec: MessageCodec::new("test"),
            sockets: (DatagramSocket::Udp(socket), StreamListener::Tcp(listener), StreamConnector::Tcp),
            clock,
            commands,
            command_sender: handle.downgrade(),
            events: broadcast::channel(1).0,
            disk: None,
            contact_points: ContactPoints {
                are_neighbours: false,
                resolved: None,
                isolation: IsolationFlag::default(),
            },
            startup_reply: oneshot::channel().0,
            name_conflict: Arc::default(),
        })
        .with_encryption(sealer, false, NodeDescription::default())
    }

    /// Sends `content` from `other` to `driver`, and carries greetings. Returns why datagrams were refused.
    fn send(other: &mut DatagramCipher, driver: &mut Driver, content: &[u8]) -> Vec<&'static str> {
        let here = driver.core.address();
        let there = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let now = now_for_encryption(&mut driver.clock, &mut driver.encryption);
        other.send(now, here, content.to_vec());
        while let Some((_, bytes)) = other.poll_datagram() {
            driver.receive_datagram(&bytes, there);
            while let Some((_, bytes)) = driver.encryption.as_mut().and_then(Encryptor::poll_datagram) {
                other.receive(now, here, &bytes).expect("it is for the other one");
            }
        }
        std::mem::take(&mut driver.stats.dropped).into_keys().collect()
    }

    /// No message, so that a node that can open it refuses what is in it.
    const CONTENT: &[u8] = &[0xff; 40];

    #[tokio::test]
    async fn a_node_parts_from_its_copies_after_the_machine_slept() {
        let keys = Keyring::new([Key::new([7; 32])]).expect("a key");
        let mut driver = driver(&keys).await;
        let mut other = DatagramCipher::new("test", &keys, [1; 32], 10);
        let opened = send(&mut other, &mut driver, CONTENT);
        assert!(opened.len() == 1 && opened != ["unauthentic"]);
        assert_eq!(send(&mut other, &mut driver, CONTENT), opened);
        driver.clock.simulate_suspend();
        assert_eq!(send(&mut other, &mut driver, CONTENT), ["unauthentic"], "it was sealed before");
        assert_eq!(send(&mut other, &mut driver, CONTENT), opened, "after one greeting");
    }
}
