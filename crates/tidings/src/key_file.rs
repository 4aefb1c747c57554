//! The key file: read at the start and when it was changed, and written when the keys are changed by command.

#[cfg(feature = "encryption")]
pub use file::{fingerprints, random_key};
#[cfg(feature = "encryption")]
pub(crate) use {file::save, reader::KeyFileReader};

#[cfg(feature = "encryption")]
mod reader;

/// A change of the keys of a cluster.
#[derive(Debug)]
#[cfg_attr(not(feature = "encryption"), allow(dead_code, reason = "no node has keys then"))]
pub(crate) enum KeyChange {
    /// Adds the keys in this text.
    Install(String),
    /// Encrypts with the key that has this fingerprint.
    Use(String),
    /// Removes the key that has this fingerprint.
    Remove(String),
}

impl KeyChange {
    /// Whether a node that opens `keys`, and encrypts with the first of them, could no longer speak with the others. A
    /// node without keys never could.
    pub(crate) fn locks_out(&self, keys: &[String]) -> bool {
        match self {
            Self::Install(_) => false,
            Self::Use(print) => !keys.is_empty() && !keys.iter().any(|key| has_fingerprint(key, print)),
            Self::Remove(print) => keys.first().is_some_and(|key| has_fingerprint(key, print)),
        }
    }

    /// Whether this could lock out a node whose keys are unknown, in a cluster that has `keys` now.
    pub(crate) fn may_lock_out_unknown_node(&self, keys: &[String]) -> bool {
        match self {
            Self::Install(_) => false,
            Self::Use(print) => keys.iter().skip(1).any(|key| has_fingerprint(key, print)),
            Self::Remove(print) => keys.iter().any(|key| has_fingerprint(key, print)),
        }
    }
}

fn has_fingerprint(key: &str, given: &str) -> bool {
    key.eq_ignore_ascii_case(given.trim())
}

#[cfg(feature = "encryption")]
mod file {
    use std::fs::{self, File};
    use std::io::{self, Read as _, Write as _};
    use std::path::Path;
    use std::time::UNIX_EPOCH;

    use tidings_encryption::{Key, Keyring};

    use crate::disk::fsync;
    use crate::error::Error;

    /// The most bytes that a key file may have.
    const MAX_KEY_FILE_BYTES: u64 = 64 << 10;

    /// A new random key, as a line of a key file.
    ///
    /// # Errors
    /// The system has no random bytes.
    pub fn random_key() -> io::Result<String> {
        let mut bytes = [0; Key::LEN];
        getrandom::fill(&mut bytes)?;
        Ok(Key::new(bytes).to_base64())
    }

    /// The fingerprints of the keys in the text of a key file. They name the keys, and reveal nothing of them.
    ///
    /// # Errors
    /// The text has no keys.
    pub fn fingerprints(text: &str) -> io::Result<Vec<String>> {
        let keys = Keyring::parse(text).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        Ok(keys.fingerprints().iter().map(ToString::to_string).collect())
    }

    /// Reads the key file at `path`. Also returns since when the keys are as they are, in milliseconds since 1970. If
    /// no node wrote the file, that is when it was last changed.
    pub(super) fn read(path: &Path) -> Result<(Keyring, u64), Error> {
        let wrong = |reason: String| Error::Keys { path: path.to_owned(), reason };
        let failed = |error: io::Error| wrong(error.to_string());
        let mut text = Vec::new();
        let file = File::open(path).map_err(failed)?;
        let changed = file.metadata().and_then(|metadata| metadata.modified()).map_err(failed)?;
        file.take(MAX_KEY_FILE_BYTES + 1).read_to_end(&mut text).map_err(failed)?;
        if text.len() as u64 > MAX_KEY_FILE_BYTES {
            return Err(wrong(format!("it has more than {MAX_KEY_FILE_BYTES} bytes")));
        }
        let text = String::from_utf8_lossy(&text);
        let keys = Keyring::parse(&text).map_err(|error| wrong(error.to_string()))?;
        warn_if_readable_by_others(path);
        let changed = changed.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let since =
            Keyring::parse_file_timestamp(&text).unwrap_or(u64::try_from(changed).unwrap_or(u64::MAX));
        Ok((keys, since))
    }

    /// Puts `text` in the place of the file at `path`. After a crash, the file has either its old or its new text.
    pub(crate) fn save(path: &Path, text: &str) -> io::Result<()> {
        // If the path is a link, the file that it leads to is replaced.
        let path = fs::canonicalize(path)?;
        let dir = path.parent().unwrap_or(Path::new("/"));
        let mut name = path.file_name().unwrap_or_default().to_owned();
        name.push(".new");
        let beside = dir.join(name);
        let mut options = File::options();
        options.write(true).create(true).truncate(true);
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let mut file = options.open(&beside)?;
        // A file that was there before keeps its mode otherwise.
        #[cfg(unix)]
        file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
        file.write_all(text.as_bytes())?;
        fsync::sync_all(&file)?;
        fs::rename(&beside, &path)?;
        fsync::sync_dir(dir)
    }

    /// Warns if users other than the owner may read the key file.
    fn warn_if_readable_by_others(path: &Path) {
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt as _;
            let mode = fs::metadata(path).map_or(0, |metadata| metadata.permissions().mode());
            if mode & 0o077 != 0 {
                tracing::warn!(path = %path.display(), "other users may read the key file: take that away with chmod 600");
            }
        }
        #[cfg(not(unix))]
        let _ = path;
    }
}
