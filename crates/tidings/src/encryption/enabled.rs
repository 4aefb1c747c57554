//! Sealer between nodes: reads the keys of the cluster, and seals messages with them.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tidings_core::wire::{BARE_SAVED_BYTES, decode_bare, encode_bare};
use tidings_core::{Config, ConfigError, Message, Moment};
pub(crate) use tidings_encryption::{DATAGRAM_OVERHEAD_BYTES, StreamCipher};
use tidings_encryption::{DatagramCipher, Keyring};

use crate::error::Error;
use crate::key_file::{self, KeyChange};
use crate::recent_drops::WARNING_WINDOW;

/// How long a reload waits for the key file.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// What seals the datagrams of a node, and opens those of others.
#[derive(Debug)]
pub(crate) struct Encryptor {
    key_file: key_file::KeyFileReader,
    datagrams: DatagramCipher,
    cipher_factory: StreamCipherFactory,
    /// Since when the keys are as they are, in milliseconds since 1970.
    keys_changed_at_ms: u64,
    /// The keys as they were last changed by command, sealed for all nodes.
    sealed_keyring: Option<String>,
}

/// A reload of the key file that has yet to read it. That happens outside the driver, since it can hang.
#[derive(Debug)]
pub(crate) struct KeyReload {
    key_file: key_file::KeyFileReader,
    /// The last change by command when the reload began.
    sealed_keyring_at_start: Option<String>,
}

/// What a [`KeyReload`] found in the key file.
#[derive(Debug)]
pub(crate) struct ReloadedKeys {
    keys: Keyring,
    keys_changed_at_ms: u64,
    sealed_keyring_at_start: Option<String>,
}

impl KeyReload {
    pub(crate) async fn read(self) -> Result<ReloadedKeys, Error> {
        let (keys, since) = self.key_file.read(RELOAD_TIMEOUT).await?;
        Ok(ReloadedKeys {
            keys,
            keys_changed_at_ms: since,
            sealed_keyring_at_start: self.sealed_keyring_at_start,
        })
    }
}

/// Makes the ciphers of streams.
#[derive(Debug, Clone)]
pub(crate) struct StreamCipherFactory {
    keys: Keyring,
    cluster: String,
}

/// The encryption of a node with this configuration and the key file at `path`, if it has one. Leaves room for it in
/// each datagram.
pub(crate) async fn load_encryptor(
    path: Option<&Path>,
    config: &mut Config,
) -> Result<Option<Encryptor>, Error> {
    let Some(path) = path else { return Ok(None) };
    let least = Config::DATAGRAM_SIZE_RANGE.start() + DATAGRAM_OVERHEAD_BYTES;
    let most = *Config::DATAGRAM_SIZE_RANGE.end();
    if !(least..=most).contains(&config.datagram) {
        return Err(Error::Config(ConfigError::Range {
            what: "the datagram size with encryption",
            given: config.datagram.to_string(),
            least: least.to_string(),
            most: most.to_string(),
        }));
    }
    config.datagram -= DATAGRAM_OVERHEAD_BYTES;
    Encryptor::from_key_file(path, &config.cluster, config.max_nodes).await.map(Some)
}

impl Encryptor {
    /// For a node of the cluster named `cluster`, with the key file at `path`, that knows `most` nodes at most.
    async fn from_key_file(path: &Path, cluster: &str, most: usize) -> Result<Self, Error> {
        let file = key_file::KeyFileReader::new(path);
        // The file may be a pipe from a program that takes its time to fetch the secret.
        let (keys, since) = file.read(Duration::MAX).await?;
        let wrong =
            |error: getrandom::Error| Error::Keys { path: path.to_owned(), reason: error.to_string() };
        let entropy = random_bytes().map_err(wrong)?;
        let datagrams = DatagramCipher::new(cluster, &keys, entropy, most);
        let ciphers = StreamCipherFactory { keys, cluster: cluster.to_owned() };
        Ok(Self {
            key_file: file,
            datagrams,
            cipher_factory: ciphers,
            keys_changed_at_ms: since,
            sealed_keyring: None,
        })
    }

    /// Begins to reload the key file. [`finish_reload`](Self::finish_reload) takes what was read.
    pub(crate) fn begin_reload(&self) -> KeyReload {
        KeyReload { key_file: self.key_file.clone(), sealed_keyring_at_start: self.sealed_keyring.clone() }
    }

    /// Uses the reloaded keys from now on, unless a command changed the keys during the read: that change is newer, and
    /// replaces the file. Returns whether the keys changed.
    pub(crate) fn finish_reload(&mut self, reloaded: ReloadedKeys) -> bool {
        let is_outdated =
            self.sealed_keyring.is_some() && self.sealed_keyring != reloaded.sealed_keyring_at_start;
        let has_changed = !is_outdated && reloaded.keys != self.cipher_factory.keys;
        if has_changed {
            self.sealed_keyring = None;
            self.set_keys(reloaded.keys, reloaded.keys_changed_at_ms);
        }
        has_changed
    }

    /// Changes the keys here, and for all nodes that hear of it. `newest` is since when the keys of any node are as they
    /// are.
    pub(crate) fn change_keys(&mut self, change: &KeyChange, now: u64, newest: u64) -> Result<(), Error> {
        let wrong = |reason: String| Error::Keys { path: self.key_file.path().to_owned(), reason };
        let own = &self.cipher_factory.keys;
        let print = |key: &String| key.parse().map_err(|_| Error::UnknownKey { key: key.clone() });
        let unknown = |key: &String| Error::UnknownKey { key: key.clone() };
        let keys = match change {
            KeyChange::Install(text) => {
                let new = Keyring::parse(text)
                    .map_err(|error| wrong(format!("of the keys to install: {error}")))?;
                own.merged_with(&new).map_err(|error| wrong(error.to_string()))?
            }
            KeyChange::Use(key) => own.with_primary(print(key)?).ok_or_else(|| unknown(key))?,
            KeyChange::Remove(key) => {
                let print = print(key)?;
                if !own.fingerprints().contains(&print) {
                    return Err(unknown(key));
                }
                own.without(print).ok_or_else(|| wrong("no key would be left".to_owned()))?
            }
        };
        // Another node may claim any time.
        let since = now.max(newest.saturating_add(1));
        // The key that sealed until now is the one that all nodes have.
        self.sealed_keyring = Some(keys.seal(&own.keys()[0], &self.cipher_factory.cluster, since));
        self.set_keys(keys, since);
        Ok(())
    }

    /// Takes the keys that another node tells of, if they are newer. Returns whether they are.
    pub(crate) fn adopt_keyring_if_newer(&mut self, keyring: &str) -> bool {
        if self.sealed_keyring.as_deref() == Some(keyring) {
            return false;
        }
        let Some((keys, since)) = self.cipher_factory.keys.open(&self.cipher_factory.cluster, keyring) else {
            return false;
        };
        if since <= self.keys_changed_at_ms {
            return false;
        }
        self.sealed_keyring = Some(keyring.to_owned());
        self.set_keys(keys, since);
        true
    }

    fn set_keys(&mut self, keys: Keyring, since: u64) {
        self.datagrams.change_keys(&keys);
        self.cipher_factory.keys = keys;
        self.keys_changed_at_ms = since;
    }

    /// What saves the present keys in the key file. It may take a while.
    pub(crate) fn save_keys_job(&self) -> impl FnOnce() -> std::io::Result<()> + Send + 'static {
        let path = self.key_file.path().to_owned();
        let text = self.cipher_factory.keys.to_key_file(self.keys_changed_at_ms);
        move || key_file::save(&path, &text)
    }

    /// The keys as they were last changed by command, sealed for all nodes, and since when the keys are as they are.
    pub(crate) fn sealed_keyring(&self) -> (Option<String>, u64) {
        (self.sealed_keyring.clone(), self.keys_changed_at_ms)
    }

    /// Seals `message` for the process at `to`.
    pub(crate) fn send(&mut self, now: Moment, to: SocketAddr, message: &Message) {
        self.datagrams.send(now, to, encode_bare(message));
    }

    /// Parts this process from its copies: what is sealed for one of them is then worth nothing at another.
    pub(crate) fn renew_session(&mut self) {
        self.datagrams.renew_session(random_bytes().expect(RNG_WORKED_AT_STARTUP));
    }

    /// Sets whether this node also speaks without encryption.
    pub(crate) fn set_accept_plaintext(&mut self, accepts: bool) {
        self.datagrams.set_accept_plaintext(accepts);
    }

    /// Whether a stream to `to` is encrypted.
    pub(crate) fn is_encrypted_to(&self, to: SocketAddr) -> bool {
        self.datagrams.is_encrypted_to(to)
    }

    /// When to call [`handle_timeout`](Self::handle_timeout) next.
    pub(crate) fn poll_timeout(&self) -> Moment {
        self.datagrams.poll_timeout()
    }

    pub(crate) fn handle_timeout(&mut self, now: Moment) {
        self.datagrams.handle_timeout(now);
    }

    /// The next datagram to send.
    pub(crate) fn poll_datagram(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        self.datagrams.poll_datagram()
    }

    /// Why messages were dropped before they could be sent, and how many since this last told.
    pub(crate) fn poll_dropped(&mut self) -> Option<(&'static str, u64)> {
        self.datagrams.poll_dropped()
    }

    /// Takes a datagram that came in. Returns the message in it, if there is one, and how long it would be without
    /// encryption. An error is the reason why the datagram is dropped.
    pub(crate) fn decrypt_datagram(
        &mut self,
        now: Moment,
        from: SocketAddr,
        bytes: &[u8],
    ) -> Result<Option<(Message, usize)>, &'static str> {
        let content = self.datagrams.receive(now, from, bytes).map_err(|refused| refused.reason())?;
        let Some(content) = content else { return Ok(None) };
        let message = decode_bare(&content).map_err(|error| error.reason())?;
        Ok(Some((message, content.len() + BARE_SAVED_BYTES)))
    }

    /// The fingerprints of the keys of this node. The first one seals.
    pub(crate) fn fingerprints(&self) -> Vec<String> {
        self.cipher_factory.keys.fingerprints().iter().map(ToString::to_string).collect()
    }

    /// The key that another node said is in use there, if this node does not have it. Anybody can say so. So it counts
    /// for as long as other warnings do.
    pub(crate) fn unknown_peer_key(&self, now: Moment) -> Option<String> {
        let note = self.datagrams.key_hint().filter(|note| now.since(note.at) < WARNING_WINDOW)?;
        Some(note.key.to_string())
    }

    /// What makes the ciphers of streams.
    pub(crate) fn cipher_factory(&self) -> StreamCipherFactory {
        self.cipher_factory.clone()
    }
}

impl StreamCipherFactory {
    /// The cipher of a new stream. `is_opener` says whether this node opened it.
    pub(crate) fn new_cipher(&self, is_opener: bool) -> StreamCipher {
        StreamCipher::new(&self.cluster, &self.keys, is_opener, random_bytes().expect(RNG_WORKED_AT_STARTUP))
    }
}

const RNG_WORKED_AT_STARTUP: &str = "the system had random bytes at the start";

fn random_bytes<const LEN: usize>() -> Result<[u8; LEN], getrandom::Error> {
    let mut bytes = [0; LEN];
    getrandom::fill(&mut bytes).map(|()| bytes)
}
