//! The key file, which holds the cluster's encryption keys, and the commands that change those keys.
//!
//! The file is read at startup and on each reload, and is rewritten when a command changes the keys.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::disk::secret_file;

#[cfg(feature = "encryption")]
pub use file::{fingerprints, random_key};
#[cfg(feature = "encryption")]
pub(crate) use {file::save, reader::KeyFileReader, shared_file::SharedKeyFile};

#[cfg(feature = "encryption")]
mod reader;
#[cfg(feature = "encryption")]
mod shared_file;

/// Where a node gets its encryption keys from.
#[derive(Clone)]
#[cfg_attr(not(feature = "encryption"), allow(dead_code, reason = "no node has keys then"))]
pub(crate) enum KeySource {
    File(PathBuf),
    /// Text in the format of a key file.
    Memory(String),
    /// Like `Memory`, until the cluster changes the keys. The nodes that share `dir` then save them there.
    SharedDir {
        initial_keys: String,
        dir: PathBuf,
        node: String,
    },
}

impl fmt::Debug for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => f.debug_tuple("File").field(path).finish(),
            Self::Memory(_) => f.debug_tuple("Memory").finish_non_exhaustive(),
            Self::SharedDir { dir, .. } => {
                f.debug_struct("SharedDir").field("dir", dir).finish_non_exhaustive()
            }
        }
    }
}

pub(crate) fn warn_if_readable_by_others(path: &Path) {
    if let Some(fix) = secret_file::permission_fix(path) {
        tracing::warn!(path = %path.display(), "other users can read the key file: {fix}");
    }
}

/// A command that changes the encryption keys of a cluster.
#[derive(Debug)]
#[cfg_attr(not(feature = "encryption"), allow(dead_code, reason = "no node has keys then"))]
pub(crate) enum KeyChange {
    /// Adds the keys in the given text, which has the format of a key file.
    Install(String),
    /// Makes the key with the given fingerprint the primary key, which encrypts.
    MakePrimary(String),
    /// Removes the key with the given fingerprint.
    Remove(String),
}

impl KeyChange {
    /// Returns whether this change would leave a node unable to communicate with the cluster. `fingerprints`
    /// identifies that node's encryption keys, primary key first.
    ///
    /// Returns false for a node without keys, because the change makes no difference to it.
    pub(crate) fn would_lock_out_node(&self, fingerprints: &[String]) -> bool {
        match self {
            Self::Install(_) => false,
            Self::MakePrimary(fingerprint) => {
                !fingerprints.is_empty()
                    && !fingerprints.iter().any(|candidate| matches_fingerprint(candidate, fingerprint))
            }
            Self::Remove(fingerprint) => {
                fingerprints.first().is_some_and(|candidate| matches_fingerprint(candidate, fingerprint))
            }
        }
    }

    /// Returns whether this change could lock out a node whose keys are unknown. `fingerprints` are the
    /// cluster's current keys, primary key first.
    pub(crate) fn may_lock_out_unknown_node(&self, fingerprints: &[String]) -> bool {
        match self {
            Self::Install(_) => false,
            Self::MakePrimary(fingerprint) => {
                fingerprints.iter().skip(1).any(|candidate| matches_fingerprint(candidate, fingerprint))
            }
            Self::Remove(fingerprint) => {
                fingerprints.iter().any(|candidate| matches_fingerprint(candidate, fingerprint))
            }
        }
    }
}

fn matches_fingerprint(key_fingerprint: &str, user_input: &str) -> bool {
    key_fingerprint.eq_ignore_ascii_case(user_input.trim())
}

#[cfg(feature = "encryption")]
mod file {
    use std::fs::{self, File};
    use std::io::{self, Read as _, Write as _};
    use std::path::Path;
    use std::time::UNIX_EPOCH;

    use tidings_encryption::{Key, Keyring};

    use crate::disk::text::{MalformedText, decode_text};
    use crate::disk::{fsync, permissions};
    use crate::error::Error;

    /// The maximum size of a key file, in bytes.
    const MAX_KEY_FILE_BYTES: u64 = 64 << 10;

    /// Generates a random encryption key, encoded as one line of a key file.
    ///
    /// # Errors
    /// Fails if the operating system cannot provide random bytes.
    pub fn random_key() -> io::Result<String> {
        let mut bytes = [0; Key::LEN];
        getrandom::fill(&mut bytes)?;
        Ok(Key::new(bytes).to_base64())
    }

    /// Returns the fingerprints of the keys in the text of a key file. A fingerprint identifies a key without
    /// revealing it.
    ///
    /// # Errors
    /// Fails if the text is not a valid key file, for example because it contains no keys.
    pub fn fingerprints(text: &str) -> io::Result<Vec<String>> {
        let keys = Keyring::parse(text).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        Ok(keys.fingerprints().iter().map(ToString::to_string).collect())
    }

    /// Reads the key file at `path`. Returns the keys and the time of their last change, in milliseconds
    /// since the Unix epoch.
    ///
    /// A file that a node wrote contains this timestamp. For other files, the modification time is used.
    pub(super) fn read(path: &Path) -> Result<(Keyring, u64), Error> {
        let key_error = |reason: String| Error::Keys { path: path.to_owned(), reason };
        let io_error = |error: io::Error| key_error(error.to_string());
        let mut text = Vec::new();
        let file = File::open(path).map_err(io_error)?;
        let modified_at = file.metadata().and_then(|metadata| metadata.modified()).map_err(io_error)?;
        file.take(MAX_KEY_FILE_BYTES + 1).read_to_end(&mut text).map_err(io_error)?;
        if text.len() as u64 > MAX_KEY_FILE_BYTES {
            return Err(key_error(format!("the file is larger than {MAX_KEY_FILE_BYTES} bytes")));
        }
        if !cfg!(feature = "utf16") && text.contains(&0) {
            return Err(key_error("a file in UTF-16 needs the Cargo feature `utf16` of tidings".to_owned()));
        }
        // A comment may have any encoding.
        let text = decode_text(&text).unwrap_or_else(MalformedText::into_lossy_text);
        let keys = Keyring::parse(&text).map_err(|error| key_error(error.to_string()))?;
        let modified_at_ms = modified_at.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let changed_at_ms =
            Keyring::parse_file_timestamp(&text).unwrap_or(u64::try_from(modified_at_ms).unwrap_or(u64::MAX));
        Ok((keys, changed_at_ms))
    }

    /// Atomically replaces the file at `path` with `text`. After a crash, the file has either its old or its
    /// new contents.
    pub(crate) fn save(path: &Path, text: &str) -> io::Result<()> {
        // If the path is a symbolic link, its target is replaced and the link stays.
        let path = fs::canonicalize(path)?;
        let mut temp_name = path.file_name().unwrap_or_default().to_owned();
        temp_name.push(".new");
        replace(&path, &path.with_file_name(temp_name), text)
    }

    /// Writes `text` to `temp_path`, and renames that file to `path`.
    pub(super) fn replace(path: &Path, temp_path: &Path, text: &str) -> io::Result<()> {
        let mut file = permissions::private_file().truncate(true).open(temp_path)?;
        // The private mode applies only to a new file, and the temporary file may be left over from an earlier
        // save.
        #[cfg(unix)]
        file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
        file.write_all(text.as_bytes())?;
        fsync::sync_all(&file)?;
        fs::rename(temp_path, path)?;
        fsync::sync_dir(path.parent().unwrap_or(Path::new("/")))
    }
}
