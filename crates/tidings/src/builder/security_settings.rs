//! The methods of [`Builder`] for encryption, and for the policy on change requests, in which another node
//! asks this node to change one of its keys.
//!
//! By default, a node needs an encryption key unless it stays on loopback, and refuses all change requests.

use std::path::PathBuf;

use tidings_core::{IncomingRequest, RequestPolicy};

use super::Builder;
#[cfg(feature = "encryption")]
use crate::encryption::key_file::KeySource;
use crate::encryption::mode::Encryption;
use crate::requests::handler::ChangeRequestHandler;

/// # Encryption and access
///
/// Keep other machines out of the cluster, and choose which keys other nodes may ask to change. A node that other
/// machines can reach starts only with an encryption key, or with [encryption](Self::encryption) turned off.
impl Builder {
    /// Encrypts all traffic between nodes with the keys in `file`, and rejects unencrypted traffic.
    ///
    /// The file has one key per line, each 32 random bytes in base64. The first key encrypts, and every key
    /// can decrypt. All nodes of a cluster need the same keys.
    ///
    /// The node replaces the file when the keys change. On Unix, only its owner can read the new file. On
    /// Windows, the new file inherits the permissions of its directory, so restrict access to the directory.
    #[cfg(feature = "encryption")]
    #[must_use]
    pub fn key_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.key_source = Some(KeySource::File(file.into()));
        self
    }

    /// Encrypts like [`key_file`](Self::key_file), but with keys from memory, for example from a secret store.
    /// `keys` has the format of a key file. Of this method and `key_file`, the last call counts.
    ///
    /// Such a node cannot save changed keys, so [`rotate_keys`](crate::Node::rotate_keys) refuses to
    /// start. Rotate with three rolling restarts instead: add the new key as the second line, make it the
    /// first, and then remove the old key.
    #[cfg(feature = "encryption")]
    #[must_use]
    pub fn encryption_keys(mut self, keys: impl Into<String>) -> Self {
        self.key_source = Some(KeySource::Memory(keys.into()));
        self
    }

    /// Sets whether the node encrypts its traffic, and whether it accepts plaintext. The default is
    /// [`Encryption::On`].
    ///
    /// A node without keys needs [`Encryption::Off`] to start, unless it stays on loopback, or uses an in-memory
    /// network or a custom transport.
    #[must_use]
    pub fn encryption(mut self, encryption: Encryption) -> Self {
        self.encryption = encryption;
        self.is_encryption_requested = encryption != Encryption::Off;
        self
    }

    /// Lets the node keep the contents of its data directory under the encryption key with this `fingerprint`, or
    /// without a key if it is `none`.
    ///
    /// A data directory remembers the keys that it has been used with, and refuses a node that has none of them, so
    /// that one installation's data never reaches another. Call this if the cluster is still the same, for example
    /// after a leaked key was replaced. [`Error::OtherInstallation`](crate::Error::OtherInstallation) and
    /// [`Error::LoopbackStore`](crate::Error::LoopbackStore) have the fingerprint. One start with it is enough.
    #[must_use]
    pub fn adopt_key(mut self, fingerprint: impl Into<String>) -> Self {
        self.adopted_key = Some(fingerprint.into());
        self
    }

    /// Allows other nodes to [request](crate::Node::request) changes to keys that match any of `patterns`. In
    /// a pattern, `*` matches any text, as in `config/*`.
    ///
    /// By default, all requests are refused. This replaces earlier patterns, and any callback set with
    /// [`decide_requests`](Self::decide_requests).
    #[must_use]
    pub fn allow_requests<S: Into<String>>(mut self, patterns: impl IntoIterator<Item = S>) -> Self {
        self.config.requests = RequestPolicy::Keys(patterns.into_iter().map(Into::into).collect());
        self.request_handler = None;
        self
    }

    /// Sets a callback that decides each change request, in which another node asks this node to change one
    /// of its keys. The callback grants the request, or refuses it with a reason for the requester.
    ///
    /// The callback runs on tokio's blocking thread pool, for one request at a time. If it panics, the
    /// request is refused. This replaces any patterns set with [`allow_requests`](Self::allow_requests).
    #[must_use]
    pub fn decide_requests(
        mut self,
        decide: impl Fn(&IncomingRequest) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.config.requests = RequestPolicy::Decided;
        self.request_handler = Some(ChangeRequestHandler::new(decide));
        self
    }
}

/// Makes all data directories in `dir` belong to one installation, for nodes that merge each other's saved keys.
/// If the cluster changes encryption keys that came from memory, the nodes save the result there.
#[must_use]
pub fn installation_dir(mut builder: Builder, dir: impl Into<PathBuf>) -> Builder {
    builder.installation_dir = Some(dir.into());
    builder
}
