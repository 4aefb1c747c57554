//! Connects the driver to the `tidings-encryption` crate, which does no I/O itself.
//!
//! This module loads the cluster's keys, supplies randomness, encrypts and decrypts datagrams, creates the
//! ciphers of streams, and applies changes to the keyring.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::{
    BARE_SAVED_BYTES, Config, ConfigError, Message, Moment, WallClock, decode_bare, encode_bare,
};
pub(crate) use tidings_encryption::{DATAGRAM_OVERHEAD_BYTES, StreamCipher};
use tidings_encryption::{DatagramCipher, Key, Keyring};

use crate::encryption::key_file::{self, KeyChange, KeySource, SharedKeyFile};
use crate::error::Error;

/// How long a reload waits for the key file to be read.
const KEY_FILE_RELOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// A node's encryption state: its keys, the cipher for its datagrams, and the factory for the ciphers of its
/// streams.
#[derive(Debug)]
pub(crate) struct Encryptor {
    /// `None` if the keys were passed from memory.
    key_file: Option<key_file::KeyFileReader>,
    /// Where changes to keys from memory are saved, with the keys that the program has passed.
    shared_file: Option<(SharedKeyFile, Keyring)>,
    datagram_cipher: DatagramCipher,
    cipher_factory: StreamCipherFactory,
    /// When the keys last changed, in milliseconds since the Unix epoch.
    keys_changed_at_ms: u64,
    /// The keyring that resulted from the latest [`KeyChange`] (installing, promoting or removing a key),
    /// encrypted for distribution to all nodes. `None` if the current keys came from the key file.
    encrypted_keyring: Option<String>,
}

/// A key file reload that has started but not yet read the file. The read runs outside the driver, because it
/// can hang.
#[derive(Debug)]
pub(crate) struct KeyFileReload {
    key_file: key_file::KeyFileReader,
    /// The encryptor's `encrypted_keyring` when the reload started, used to detect a key change during the
    /// read.
    encrypted_keyring_at_start: Option<String>,
}

/// The keys that a [`KeyFileReload`] read from the key file.
#[derive(Debug)]
pub(crate) struct ReloadedKeys {
    keys: Keyring,
    keys_changed_at_ms: u64,
    encrypted_keyring_at_start: Option<String>,
}

impl ReloadedKeys {
    pub(crate) fn fingerprints(&self) -> Vec<String> {
        self.keys.fingerprints().iter().map(ToString::to_string).collect()
    }
}

impl KeyFileReload {
    pub(crate) async fn read(self) -> Result<ReloadedKeys, Error> {
        let (keys, changed_at_ms) = self.key_file.read(KEY_FILE_RELOAD_TIMEOUT).await?;
        key_file::warn_if_readable_by_others(self.key_file.path());
        Ok(ReloadedKeys {
            keys,
            keys_changed_at_ms: changed_at_ms,
            encrypted_keyring_at_start: self.encrypted_keyring_at_start,
        })
    }
}

/// A factory that creates one cipher per stream from the cluster's keys.
#[derive(Debug, Clone)]
pub(crate) struct StreamCipherFactory {
    keys: Keyring,
    cluster: String,
}

/// Creates the encryptor with the keys from `source`, or returns `None` without one. Reduces
/// `config.datagram` by the encryption overhead, so that encrypted datagrams still fit the configured size.
pub(crate) async fn load_encryptor(
    source: Option<&KeySource>,
    config: &mut Config,
    now: WallClock,
) -> Result<Option<Encryptor>, Error> {
    let Some(source) = source else { return Ok(None) };
    let min_size = Config::DATAGRAM_SIZE_RANGE.start() + DATAGRAM_OVERHEAD_BYTES;
    let max_size = *Config::DATAGRAM_SIZE_RANGE.end();
    if !(min_size..=max_size).contains(&config.datagram) {
        return Err(Error::Config(ConfigError::Range {
            what: "the datagram size (with encryption enabled)",
            given: config.datagram.to_string(),
            least: min_size.to_string(),
            most: max_size.to_string(),
        }));
    }
    config.datagram -= DATAGRAM_OVERHEAD_BYTES;
    Encryptor::new(source, &config.cluster, config.max_nodes, now).await.map(Some)
}

/// Returns the error for unusable keys, which names the key file if there is one.
fn key_error(key_file: Option<&key_file::KeyFileReader>, reason: String) -> Error {
    match key_file {
        Some(key_file) => Error::Keys { path: key_file.path().to_owned(), reason },
        None => Error::InvalidKeys { reason },
    }
}

impl Encryptor {
    /// Creates an encryptor with the keys from `source`, for a cluster with up to `max_nodes` nodes.
    async fn new(source: &KeySource, cluster: &str, max_nodes: usize, now: WallClock) -> Result<Self, Error> {
        let (key_file, mut keys, mut changed_at_ms) = match source {
            KeySource::File(path) => {
                let key_file = key_file::KeyFileReader::new(path);
                // There is no timeout, because the file may be a pipe from a program that is slow to fetch the
                // secret.
                let (keys, changed_at_ms) = key_file.read(Duration::MAX).await?;
                (Some(key_file), keys, changed_at_ms)
            }
            KeySource::Memory(text) | KeySource::SharedDir { initial_keys: text, .. } => {
                let keys = Keyring::parse(text).map_err(|error| key_error(None, error.to_string()))?;
                (None, keys, Keyring::parse_file_timestamp(text).unwrap_or(now.0))
            }
        };
        let mut shared_file = None;
        if let KeySource::SharedDir { dir, node, .. } = source {
            let file = SharedKeyFile::new(dir, &keys, node);
            let saved = file.read()?;
            shared_file = Some((file, keys.clone()));
            (keys, changed_at_ms) = saved.unwrap_or((keys, changed_at_ms));
        }
        let entropy = random_bytes().map_err(|error| key_error(key_file.as_ref(), error.to_string()))?;
        let datagram_cipher = DatagramCipher::new(cluster, &keys, entropy, max_nodes);
        let cipher_factory = StreamCipherFactory { keys, cluster: cluster.to_owned() };
        Ok(Self {
            key_file,
            shared_file,
            datagram_cipher,
            cipher_factory,
            keys_changed_at_ms: changed_at_ms,
            encrypted_keyring: None,
        })
    }

    /// Starts a reload of the key file, if there is one. Pass the keys that it reads to
    /// [`finish_reload`](Self::finish_reload).
    pub(crate) fn begin_reload(&self) -> Option<KeyFileReload> {
        Some(KeyFileReload {
            key_file: self.key_file.clone()?,
            encrypted_keyring_at_start: self.encrypted_keyring.clone(),
        })
    }

    /// Switches to the reloaded keys, and returns whether the keys changed. The reloaded keys are ignored if
    /// a command changed the keys during the read, because that change is newer and overwrites the file.
    pub(crate) fn finish_reload(&mut self, reloaded: ReloadedKeys) -> bool {
        let is_outdated =
            self.encrypted_keyring.is_some() && self.encrypted_keyring != reloaded.encrypted_keyring_at_start;
        let has_changed = !is_outdated && reloaded.keys != self.cipher_factory.keys;
        if has_changed {
            self.encrypted_keyring = None;
            self.set_keys(reloaded.keys, reloaded.keys_changed_at_ms);
        }
        has_changed
    }

    /// Applies `change` to the local keys, and encrypts the resulting keyring for distribution to the other
    /// nodes.
    ///
    /// `latest_change_ms` is the time of the latest key change that any node reports, in Unix milliseconds.
    /// The new change is timestamped after it, so that all nodes adopt it even if their clocks differ.
    pub(crate) fn change_keys(
        &mut self,
        change: &KeyChange,
        now_ms: u64,
        latest_change_ms: u64,
    ) -> Result<(), Error> {
        let key_error = |reason: String| key_error(self.key_file.as_ref(), reason);
        let current_keys = &self.cipher_factory.keys;
        let parse_fingerprint =
            |key: &String| key.parse().map_err(|_| Error::UnknownKey { key: key.clone() });
        let unknown_key_error = |key: &String| Error::UnknownKey { key: key.clone() };
        let keys = match change {
            KeyChange::Install(text) => {
                let new_keys = Keyring::parse(text).map_err(|error| {
                    key_error(format!("the encryption keys to install are invalid: {error}"))
                })?;
                current_keys.merged_with(&new_keys).map_err(|error| key_error(error.to_string()))?
            }
            KeyChange::MakePrimary(key) => {
                current_keys.with_primary(parse_fingerprint(key)?).ok_or_else(|| unknown_key_error(key))?
            }
            KeyChange::Remove(key) => {
                let fingerprint = parse_fingerprint(key)?;
                if !current_keys.fingerprints().contains(&fingerprint) {
                    return Err(unknown_key_error(key));
                }
                current_keys.without(fingerprint).ok_or_else(|| {
                    key_error("the last remaining encryption key cannot be removed".to_owned())
                })?
            }
        };
        // The addition saturates because another node may report any timestamp.
        let changed_at_ms = now_ms.max(latest_change_ms.saturating_add(1));
        // The previous primary key encrypts the new keyring, because it is the key that all nodes have.
        self.encrypted_keyring =
            Some(keys.seal(&current_keys.keys()[0], &self.cipher_factory.cluster, changed_at_ms));
        self.set_keys(keys, changed_at_ms);
        Ok(())
    }

    /// Adopts a keyring that another node published, if it can be decrypted and is newer than the local keys.
    /// Returns whether the keyring was adopted.
    pub(crate) fn adopt_keyring_if_newer(&mut self, encrypted_keyring: &str) -> bool {
        if self.encrypted_keyring.as_deref() == Some(encrypted_keyring) {
            return false;
        }
        let Some((keys, changed_at_ms)) =
            self.cipher_factory.keys.open(&self.cipher_factory.cluster, encrypted_keyring)
        else {
            return false;
        };
        if changed_at_ms <= self.keys_changed_at_ms {
            return false;
        }
        self.encrypted_keyring = Some(encrypted_keyring.to_owned());
        self.set_keys(keys, changed_at_ms);
        true
    }

    fn set_keys(&mut self, keys: Keyring, changed_at_ms: u64) {
        self.datagram_cipher.change_keys(&keys);
        self.cipher_factory.keys = keys;
        self.keys_changed_at_ms = changed_at_ms;
    }

    /// Returns a blocking closure that writes the current keys to the key file.
    pub(crate) fn save_keys_job(&self) -> impl FnOnce() -> io::Result<()> + Send + 'static {
        let path = self.key_file.as_ref().map(|key_file| key_file.path().to_owned());
        let text = self.cipher_factory.keys.to_key_file(self.keys_changed_at_ms);
        let shared_file = self.shared_file.as_ref().map(|(file, _)| file.clone());
        move || match (path, shared_file) {
            (Some(path), _) => key_file::save(&path, &text),
            (None, Some(file)) => file.save(&text),
            (None, None) => Err(io::Error::other("no key file is set: the keys were passed in from memory")),
        }
    }

    /// Returns a blocking closure that writes the shared key file if it is missing, or `None` if no start needs one.
    pub(crate) fn restore_keys_job(&self) -> Option<impl FnOnce() -> io::Result<()> + Send + 'static> {
        let (file, initial_keys) = self.shared_file.as_ref()?;
        (*initial_keys != self.cipher_factory.keys).then(|| {
            let file = file.clone();
            let save = self.save_keys_job();
            move || if file.is_missing() { save() } else { Ok(()) }
        })
    }

    /// Returns the encrypted keyring from the latest key change command, if any, and the time at which the
    /// keys last changed, in milliseconds since the Unix epoch.
    pub(crate) fn encrypted_keyring(&self) -> (Option<String>, u64) {
        (self.encrypted_keyring.clone(), self.keys_changed_at_ms)
    }

    /// Encrypts `message` for the node at `to`, and queues it for [`poll_datagram`](Self::poll_datagram).
    pub(crate) fn send(&mut self, now: Moment, to: SocketAddr, message: &Message) {
        self.datagram_cipher.send(now, to, encode_bare(message));
    }

    /// Starts a new encryption session with fresh randomness. If this process was cloned, for example with
    /// its virtual machine, a datagram encrypted for one clone is then rejected by the others.
    pub(crate) fn renew_session(&mut self) {
        self.datagram_cipher.renew_session(random_bytes().expect(RNG_EXPECT_MESSAGE));
    }

    /// Sets whether this node also exchanges unencrypted traffic.
    pub(crate) fn set_accept_plaintext(&mut self, accepts_plaintext: bool) {
        self.datagram_cipher.set_accept_plaintext(accepts_plaintext);
    }

    /// Returns whether a stream to the address `to` should be encrypted.
    pub(crate) fn should_encrypt_to(&self, to: SocketAddr) -> bool {
        self.datagram_cipher.is_encrypted_to(to)
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) must be called next.
    pub(crate) fn poll_timeout(&self) -> Moment {
        self.datagram_cipher.poll_timeout()
    }

    pub(crate) fn handle_timeout(&mut self, now: Moment) {
        self.datagram_cipher.handle_timeout(now);
    }

    /// Returns the next queued datagram and its destination.
    pub(crate) fn poll_datagram(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        self.datagram_cipher.poll_datagram()
    }

    /// Returns one reason for which outgoing messages were dropped, with the number of such drops, and resets
    /// that number.
    pub(crate) fn poll_dropped_message_count(&mut self) -> Option<(&'static str, u64)> {
        self.datagram_cipher.poll_dropped()
    }

    /// Decrypts a received datagram. Returns its message and its unencrypted length in bytes, or `None` for a
    /// datagram without a message, such as a handshake. An error is the reason for dropping the datagram.
    pub(crate) fn decrypt_datagram(
        &mut self,
        now: Moment,
        from: SocketAddr,
        bytes: &[u8],
    ) -> Result<Option<(Message, usize)>, &'static str> {
        let content = self.datagram_cipher.receive(now, from, bytes).map_err(|error| error.reason())?;
        let Some(content) = content else { return Ok(None) };
        let message = decode_bare(&content, 0).map_err(|error| error.reason())?;
        Ok(Some((message, content.len() + BARE_SAVED_BYTES)))
    }

    /// Returns the fingerprints of this node's keys. The first is that of the primary key, which encrypts.
    pub(crate) fn fingerprints(&self) -> Vec<String> {
        self.cipher_factory.keys.fingerprints().iter().map(ToString::to_string).collect()
    }

    /// Returns whether `base64` is one of this node's keys.
    pub(crate) fn has_key(&self, base64: &str) -> bool {
        Key::from_base64(base64).is_ok_and(|key| self.cipher_factory.keys.contains(&key))
    }

    /// Returns the fingerprint of a key that another node claims to use and this node lacks. The claim is
    /// unauthenticated, so it is reported only for `max_age`.
    pub(crate) fn unknown_peer_key_fingerprint(&self, now: Moment, max_age: Duration) -> Option<String> {
        let hint = self.datagram_cipher.key_hint().filter(|hint| now.since(hint.at) < max_age)?;
        Some(hint.key.to_string())
    }

    /// Returns a factory for stream ciphers that uses the current keys.
    pub(crate) fn cipher_factory(&self) -> StreamCipherFactory {
        self.cipher_factory.clone()
    }
}

impl StreamCipherFactory {
    /// Creates the cipher for a new stream. `is_initiator` is true if this node opened the stream.
    pub(crate) fn new_cipher(&self, is_initiator: bool) -> StreamCipher {
        StreamCipher::new(&self.cluster, &self.keys, is_initiator, random_bytes().expect(RNG_EXPECT_MESSAGE))
    }
}

const RNG_EXPECT_MESSAGE: &str = "the system had random bytes at the start";

fn random_bytes<const LEN: usize>() -> Result<[u8; LEN], getrandom::Error> {
    let mut bytes = [0; LEN];
    getrandom::fill(&mut bytes).map(|()| bytes)
}
