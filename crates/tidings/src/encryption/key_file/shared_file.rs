//! The file in which the Python processes of one host save the encryption keys after a rotation.
//!
//! The file is named after the keys that the program passes, and stands in for only those. A program that passes other
//! keys, for example after a leak or for another installation, therefore gets exactly what it has passed.

use std::io;
use std::path::{Path, PathBuf};

use tidings_encryption::Keyring;

use super::file;
use crate::error::Error;

/// A key file that several nodes write, and that exists only once the cluster has changed its keys.
#[derive(Debug, Clone)]
pub(crate) struct SharedKeyFile {
    path: PathBuf,
    /// Each node has its own, because all of them save a change at the same time.
    temp_path: PathBuf,
}

impl SharedKeyFile {
    pub(crate) fn new(dir: &Path, initial_keys: &Keyring, node: &str) -> Self {
        let fingerprints: Vec<_> = initial_keys.fingerprints().iter().map(ToString::to_string).collect();
        Self {
            path: dir.join(format!("keyring-{}", fingerprints.join("-"))),
            temp_path: dir.join(format!("keyring.{node}.new")),
        }
    }

    /// Returns the saved keys and the time of their last change, or `None` if none are saved.
    pub(crate) fn read(&self) -> Result<Option<(Keyring, u64)>, Error> {
        self.path.exists().then(|| file::read(&self.path)).transpose()
    }

    pub(crate) fn save(&self, text: &str) -> io::Result<()> {
        file::replace(&self.path, &self.temp_path, text)
    }

    pub(crate) fn is_missing(&self) -> bool {
        matches!(self.path.try_exists(), Ok(false))
    }
}
