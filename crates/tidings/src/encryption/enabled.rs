//! Sealer between nodes: reads the keys of the cluster, and seals messages with them.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tidings_core::wire::{BARE, decode_bare, encode_bare};
use tidings_core::{Config, ConfigError, Message, Moment};
use tidings_encryption::{Datagrams, Keyring};
pub(crate) use tidings_encryption::{MORE, StreamCipher};

use crate::error::Error;
use crate::key_file::{self, KeyChange};
use crate::recent::RECENT;

/// How long a reload waits for the key file.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// What seals the datagrams of a node, and opens those of others.
#[derive(Debug)]
pub(crate) struct Sealer {
    file: key_file::Reader,
    datagrams: Datagrams,
    ciphers: Ciphers,
    /// Since when the keys are as they are, in milliseconds since 1970.
    since: u64,
    /// The keys as they were last changed by command, sealed for all nodes.
    keyring: Option<String>,
}

/// A reload of the key file that has yet to read it. That happens outside the driver, since it can hang.
#[derive(Debug)]
pub(crate) struct Reload {
    file: key_file::Reader,
    /// The last change by command when the reload began.
    last_change: Option<String>,
}

/// What a [`Reload`] found in the key file.
#[derive(Debug)]
pub(crate) struct ReloadedKeys {
    keys: Keyring,
    since: u64,
    last_change: Option<String>,
}

impl Reload {
    pub(crate) async fn read(self) -> Result<ReloadedKeys, Error> {
        let (keys, since) = self.file.read(RELOAD_TIMEOUT).await?;
        Ok(ReloadedKeys { keys, since, last_change: self.last_change })
    }
}

/// Makes the ciphers of streams.
#[derive(Debug, Clone)]
pub(crate) struct Ciphers {
    keys: Keyring,
    cluster: String,
}

/// The encryption of a node with this configuration and the key file at `path`, if it has one. Leaves room for it in
/// each datagram.
pub(crate) async fn open(path: Option<&Path>, config: &mut Config) -> Result<Option<Sealer>, Error> {
    let Some(path) = path else { return Ok(None) };
    let least = Config::DATAGRAM.start() + MORE;
    let most = *Config::DATAGRAM.end();
    if !(least..=most).contains(&config.datagram) {
        return Err(Error::Config(ConfigError::Range {
            what: "the datagram size with encryption",
            given: config.datagram.to_string(),
            least: least.to_string(),
            most: most.to_string(),
        }));
    }
    config.datagram -= MORE;
    Sealer::open(path, &config.cluster, config.max_nodes).await.map(Some)
}

impl Sealer {
    /// For a node of the cluster named `cluster`, with the key file at `path`, that knows `most` nodes at most.
    async fn open(path: &Path, cluster: &str, most: usize) -> Result<Self, Error> {
        let file = key_file::Reader::new(path);
        // The file may be a pipe from a program that takes its time to fetch the secret.
        let (keys, since) = file.read(Duration::MAX).await?;
        let wrong =
            |error: getrandom::Error| Error::Keys { path: path.to_owned(), reason: error.to_string() };
        let entropy = random().map_err(wrong)?;
        let datagrams = Datagrams::new(cluster, &keys, entropy, most);
        let ciphers = Ciphers { keys, cluster: cluster.to_owned() };
        Ok(Self { file, datagrams, ciphers, since, keyring: None })
    }

    /// Begins to reload the key file. [`finish_reload`](Self::finish_reload) takes what was read.
    pub(crate) fn begin_reload(&self) -> Reload {
        Reload { file: self.file.clone(), last_change: self.keyring.clone() }
    }

    /// Uses the reloaded keys from now on, unless a command changed the keys during the read: that change is newer, and
    /// replaces the file. Returns whether the keys changed.
    pub(crate) fn finish_reload(&mut self, reloaded: ReloadedKeys) -> bool {
        let is_outdated = self.keyring.is_some() && self.keyring != reloaded.last_change;
        let has_changed = !is_outdated && reloaded.keys != self.ciphers.keys;
        if has_changed {
            self.keyring = None;
            self.take_keys(reloaded.keys, reloaded.since);
        }
        has_changed
    }

    /// Changes the keys here, and for all nodes that hear of it. `newest` is since when the keys of any node are as they
    /// are.
    pub(crate) fn change(&mut self, change: &KeyChange, now: u64, newest: u64) -> Result<(), Error> {
        let wrong = |reason: String| Error::Keys { path: self.file.path().to_owned(), reason };
        let own = &self.ciphers.keys;
        let print = |key: &String| key.parse().map_err(|_| Error::UnknownKey { key: key.clone() });
        let unknown = |key: &String| Error::UnknownKey { key: key.clone() };
        let keys = match change {
            KeyChange::Install(text) => {
                let new =
                    Keyring::read(text).map_err(|error| wrong(format!("of the keys to install: {error}")))?;
                own.with(&new).map_err(|error| wrong(error.to_string()))?
            }
            KeyChange::Use(key) => own.led_by(print(key)?).ok_or_else(|| unknown(key))?,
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
        self.keyring = Some(keys.seal(&own.keys()[0], &self.ciphers.cluster, since));
        self.take_keys(keys, since);
        Ok(())
    }

    /// Takes the keys that another node tells of, if they are newer. Returns whether they are.
    pub(crate) fn hear(&mut self, keyring: &str) -> bool {
        if self.keyring.as_deref() == Some(keyring) {
            return false;
        }
        let Some((keys, since)) = self.ciphers.keys.open(&self.ciphers.cluster, keyring) else {
            return false;
        };
        if since <= self.since {
            return false;
        }
        self.keyring = Some(keyring.to_owned());
        self.take_keys(keys, since);
        true
    }

    fn take_keys(&mut self, keys: Keyring, since: u64) {
        self.datagrams.change_keys(&keys);
        self.ciphers.keys = keys;
        self.since = since;
    }

    /// What saves the present keys in the key file. It may take a while.
    pub(crate) fn saving(&self) -> impl FnOnce() -> std::io::Result<()> + Send + 'static {
        let path = self.file.path().to_owned();
        let text = self.ciphers.keys.file(self.since);
        move || key_file::save(&path, &text)
    }

    /// The keys as they were last changed by command, sealed for all nodes, and since when the keys are as they are.
    pub(crate) fn keyring(&self) -> (Option<String>, u64) {
        (self.keyring.clone(), self.since)
    }

    /// Seals `message` for the process at `to`.
    pub(crate) fn send(&mut self, now: Moment, to: SocketAddr, message: &Message) {
        self.datagrams.send(now, to, encode_bare(message));
    }

    /// Parts this process from its copies: what is sealed for one of them is then worth nothing at another.
    pub(crate) fn renew(&mut self) {
        self.datagrams.renew(random().expect(HAD_RANDOM));
    }

    /// Sets whether this node also speaks without encryption.
    pub(crate) fn accept_plain(&mut self, accepts: bool) {
        self.datagrams.accept_plain(accepts);
    }

    /// Whether a stream to `to` is encrypted.
    pub(crate) fn is_sealed(&self, to: SocketAddr) -> bool {
        self.datagrams.is_sealed(to)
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
    pub(crate) fn take(
        &mut self,
        now: Moment,
        from: SocketAddr,
        bytes: &[u8],
    ) -> Result<Option<(Message, usize)>, &'static str> {
        let content = self.datagrams.take(now, from, bytes).map_err(|refused| refused.reason())?;
        let Some(content) = content else { return Ok(None) };
        let message = decode_bare(&content).map_err(|error| error.reason())?;
        Ok(Some((message, content.len() + BARE)))
    }

    /// The fingerprints of the keys of this node. The first one seals.
    pub(crate) fn fingerprints(&self) -> Vec<String> {
        self.ciphers.keys.fingerprints().iter().map(ToString::to_string).collect()
    }

    /// The key that another node said is in use there, if this node does not have it. Anybody can say so. So it counts
    /// for as long as other warnings do.
    pub(crate) fn key_in_use(&self, now: Moment) -> Option<String> {
        let note = self.datagrams.note().filter(|note| now.since(note.at) < RECENT)?;
        Some(note.key.to_string())
    }

    /// What makes the ciphers of streams.
    pub(crate) fn ciphers(&self) -> Ciphers {
        self.ciphers.clone()
    }
}

impl Ciphers {
    /// The cipher of a new stream. `is_opener` says whether this node opened it.
    pub(crate) fn stream(&self, is_opener: bool) -> StreamCipher {
        StreamCipher::new(&self.cluster, &self.keys, is_opener, random().expect(HAD_RANDOM))
    }
}

const HAD_RANDOM: &str = "the system had random bytes at the start";

fn random<const LEN: usize>() -> Result<[u8; LEN], getrandom::Error> {
    let mut bytes = [0; LEN];
    getrandom::fill(&mut bytes).map(|()| bytes)
}
