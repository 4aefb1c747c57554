//! Ties a data directory to one installation, so that a machine that moves does not bring its saved keys along.
//!
//! The encryption key identifies an installation. The file `installation` lists the fingerprint of every key that
//! the directory has been used with, and a node needs one of them. A rotation always overlaps, so it passes.
//!
//! ```text
//! encryption on
//! loopback
//! key 1f007390
//! ```
//!
//! The first line has the mode of the latest run. `loopback` is present until the node first runs on a network. A
//! directory without the file, such as one from release 0.1.5, takes the keys of the next start. So does one that has
//! neither shared keys nor peers, because nothing in it could affect another installation's data.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::{fmt, iter};

use tidings_core::{Key, NodeName, SavedState, SharedStore};

use crate::disk::file_system::add_file_name_context;
use crate::disk::state_format::StateFormat;
use crate::disk::{Disk, LOCK_FILE, PEER_ADDRESSES_FILE, STORE_FILES_DIR};
use crate::disk::{file_formats, fsync, is_shared_map_dir, permissions};
use crate::encryption::mode::Encryption;
use crate::error::Error;

const FILE_NAME: &str = "installation";
/// Stands for the fingerprint of a node without encryption keys.
const NO_KEY: &str = "none";

/// Returns whether `data_dir` has shared keys, or keys or services of the node's own.
#[must_use]
pub fn has_saved_keys(data_dir: &Path) -> bool {
    let has_owned_key = |state: &SavedState| {
        state.entries.iter().any(|(key, _)| !key.as_str().starts_with(Key::RESERVED_PREFIX))
    };
    may_have(data_dir, has_owned_key) || Installation::new(data_dir, None, None).has_shared_keys()
}

/// The contents of the file, or the same facts about a node that wants to use the directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InstallationRecord {
    pub(crate) encryption: Encryption,
    pub(crate) is_loopback_only: bool,
    /// A node's primary key comes first.
    pub(crate) fingerprints: Vec<String>,
}

impl InstallationRecord {
    fn parse(text: &str) -> Self {
        let values = |name| text.lines().filter_map(move |line| line.strip_prefix(name)).map(str::trim);
        Self {
            // The strictest mode makes a damaged file admit only the keys that it still lists.
            encryption: values("encryption ").find_map(|mode| mode.parse().ok()).unwrap_or(Encryption::On),
            is_loopback_only: values("loopback").next().is_some(),
            fingerprints: values("key ").map(str::to_owned).collect(),
        }
    }

    /// On a network, running without encryption is an installation of its own, which `accept` leads into and out of.
    fn recognises(&self, node: &Self) -> bool {
        if node.fingerprints.is_empty() {
            return self.encryption != Encryption::On;
        }
        let may_take_first_key = self.is_loopback_only || node.encryption == Encryption::Accept;
        (self.encryption == Encryption::Off && may_take_first_key)
            || node.fingerprints.iter().any(|key| self.fingerprints.contains(key))
    }

    fn add_fingerprints(&mut self, fingerprints: &[String]) {
        for fingerprint in fingerprints {
            if !self.fingerprints.contains(fingerprint) {
                self.fingerprints.push(fingerprint.clone());
            }
        }
    }
}

impl fmt::Display for InstallationRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "encryption {}", self.encryption)?;
        if self.is_loopback_only {
            writeln!(f, "loopback")?;
        }
        self.fingerprints.iter().try_for_each(|key| writeln!(f, "key {key}"))
    }
}

/// The file `installation` of one node. All methods block.
#[derive(Debug)]
pub(crate) struct Installation {
    data_dir: PathBuf,
    /// The directory with the file: `data_dir`, or its parent if the nodes in there merge each other's keys.
    root: PathBuf,
    /// The fingerprint that the user allows, although the directory does not know it.
    adopted_key: Option<String>,
    /// What the file should hold, in case it is deleted.
    saved: Mutex<Option<InstallationRecord>>,
}

impl Installation {
    pub(crate) fn new(data_dir: &Path, root: Option<&Path>, adopted_key: Option<String>) -> Self {
        let root = root.unwrap_or(data_dir).to_owned();
        Self { data_dir: data_dir.to_owned(), root, adopted_key, saved: Mutex::default() }
    }

    /// Fails if `node` may not use the directory, and otherwise returns what the file should hold. Changes nothing.
    pub(crate) fn check(&self, node: &InstallationRecord) -> Result<InstallationRecord, Error> {
        self.check_adopting(node, self.adopted_key.as_deref())
    }

    /// Checks `node`, and records its keys.
    pub(crate) fn admit(&self, node: &InstallationRecord) -> Result<(), Error> {
        let mut saved = self.lock();
        self.write(saved.insert(self.check(node)?)).map_err(|source| self.to_error(source))
    }

    /// Checks and records the keys that a running node has read from its key file.
    pub(crate) fn admit_keys(
        &self,
        fingerprints: Vec<String>,
        adopted_key: Option<&str>,
    ) -> Result<(), Error> {
        let mut saved = self.lock();
        let Some(current) = saved.clone() else { return Ok(()) };
        let node = InstallationRecord { fingerprints, ..current };
        let next = self.check_adopting(&node, adopted_key.or(self.adopted_key.as_deref()))?;
        self.write(&next).map_err(|source| self.to_error(source))?;
        *saved = Some(next);
        Ok(())
    }

    /// Records keys that the node has got from its own cluster.
    pub(crate) fn record_keys(&self, fingerprints: &[String]) -> io::Result<()> {
        self.update(|saved| saved.add_fingerprints(fingerprints))
    }

    /// Records whether a node that has keys rejects unencrypted traffic.
    pub(crate) fn record_encryption_required(&self, is_required: bool) -> Result<(), Error> {
        let change = |saved: &mut InstallationRecord| {
            if saved.encryption != Encryption::Off {
                saved.encryption = if is_required { Encryption::On } else { Encryption::Accept };
            }
        };
        self.update(change).map_err(|source| self.to_error(source))
    }

    /// Writes the file again if it has been deleted.
    pub(crate) fn restore(&self) -> io::Result<()> {
        if matches!(self.path().try_exists(), Ok(false)) { self.update(|_| ()) } else { Ok(()) }
    }

    fn check_adopting(
        &self,
        node: &InstallationRecord,
        adopted_key: Option<&str>,
    ) -> Result<InstallationRecord, Error> {
        let Some(saved) = self.read().map_err(|source| self.to_error(source))? else {
            // Nothing shows where existing keys were written.
            let is_loopback_only = node.is_loopback_only && !self.has_shared_keys();
            return Ok(InstallationRecord { is_loopback_only, ..node.clone() });
        };
        let fingerprint = node.fingerprints.first().map_or(NO_KEY, String::as_str);
        let is_adopted = adopted_key.is_some_and(|adopted_key| {
            let mut candidates = iter::once(fingerprint).chain(node.fingerprints.iter().map(String::as_str));
            candidates.any(|candidate| candidate.eq_ignore_ascii_case(adopted_key.trim()))
        });
        let leaves_loopback = saved.is_loopback_only && !node.is_loopback_only;
        if !is_adopted && (leaves_loopback || !saved.recognises(node)) {
            let path = self.root.clone();
            let fingerprint = fingerprint.to_owned();
            if leaves_loopback && self.has_shared_keys() {
                return Err(Error::LoopbackStore { path, fingerprint });
            }
            let has_state = !leaves_loopback && (self.has_shared_keys() || self.has_peers());
            if has_state || (!saved.recognises(node) && self.has_running_sibling()) {
                return Err(Error::OtherInstallation { path, fingerprint });
            }
            // The directory has nothing to bring along, and must not keep a way back to its former installation.
            return Ok(node.clone());
        }
        let is_loopback_only = saved.is_loopback_only && node.is_loopback_only;
        let mut next = InstallationRecord { encryption: node.encryption, is_loopback_only, ..saved };
        next.add_fingerprints(&node.fingerprints);
        Ok(next)
    }

    fn update(&self, change: impl FnOnce(&mut InstallationRecord)) -> io::Result<()> {
        let mut saved = self.lock();
        let Some(record) = saved.as_mut() else { return Ok(()) };
        change(record);
        // Another node may share the file.
        if let Some(on_disk) = self.read()? {
            record.add_fingerprints(&on_disk.fingerprints);
        }
        self.write(record)
    }

    fn read(&self) -> io::Result<Option<InstallationRecord>> {
        match fs::read(self.path()) {
            Ok(bytes) => Ok(Some(InstallationRecord::parse(&String::from_utf8_lossy(&bytes)))),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Leaves an unchanged file alone, so that a node can start on a full disk.
    fn write(&self, record: &InstallationRecord) -> io::Result<()> {
        if self.read()?.as_ref() == Some(record) {
            return Ok(());
        }
        // Only this node writes in its data directory.
        let temp_path = self.data_dir.join(FILE_NAME).with_extension("new");
        let mut file = permissions::private_file().truncate(true).open(&temp_path)?;
        file.write_all(record.to_string().as_bytes())?;
        fsync::sync_data(&file)?;
        fs::rename(temp_path, self.path())?;
        fsync::sync_dir(&self.root)
    }

    /// Returns the data directories that the file covers.
    fn data_dirs(&self) -> Vec<PathBuf> {
        if self.root == self.data_dir { vec![self.root.clone()] } else { subdirectories(&self.root) }
    }

    /// A deleted key counts, because its tombstone would delete the other installation's value.
    fn has_shared_keys(&self) -> bool {
        let dirs = self.data_dirs().into_iter().flat_map(|dir| subdirectories(&dir));
        dirs.filter(|dir| dir.file_name().is_some_and(|name| is_shared_map_dir(&name.to_string_lossy()))).any(
            |dir| {
                may_have(&dir.join(STORE_FILES_DIR), |store: &SharedStore| !store.is_empty())
                    || may_have(&dir, |state: &SavedState| !state.entries.is_empty())
            },
        )
    }

    fn has_peers(&self) -> bool {
        self.data_dirs().iter().any(|dir| {
            let bytes = fs::read(dir.join(PEER_ADDRESSES_FILE)).unwrap_or_default();
            let peers =
                file_formats::decode_checksummed_file(&bytes).and_then(file_formats::decode_peer_addresses);
            peers.is_some_and(|peers| !peers.is_empty())
        })
    }

    /// A running node can get its installation's keys at any moment.
    fn has_running_sibling(&self) -> bool {
        self.data_dirs().iter().filter(|dir| **dir != self.data_dir).any(|dir| {
            File::open(dir.join(LOCK_FILE))
                .is_ok_and(|lock| matches!(lock.try_lock(), Err(TryLockError::WouldBlock)))
        })
    }

    fn path(&self) -> PathBuf {
        self.root.join(FILE_NAME)
    }

    fn to_error(&self, source: io::Error) -> Error {
        Error::DataDir { path: self.root.clone(), source: add_file_name_context(FILE_NAME)(source) }
    }

    fn lock(&self) -> MutexGuard<'_, Option<InstallationRecord>> {
        self.saved.lock().expect("saving does not panic")
    }
}

/// Returns whether the state that is saved in `dir` satisfies `condition`, or is too damaged to tell.
fn may_have<S: StateFormat>(dir: &Path, condition: impl Fn(&S) -> bool) -> bool {
    // An inspection ignores whose state it is.
    let any_name = NodeName::new("any").expect("the name is valid");
    Disk::inspect_completed_writes(dir, any_name).map_or(true, |state| state.as_ref().is_some_and(condition))
}

fn subdirectories(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| path.is_dir()).collect()
}
