//! The methods of [`Builder`] for encryption, and for the policy on change requests, in which another node
//! asks this node to change one of its keys.
//!
//! By default, traffic is not encrypted, and all change requests are refused.

#[cfg(feature = "encryption")]
use std::path::PathBuf;

use tidings_core::{IncomingRequest, RequestPolicy};

use super::Builder;
use crate::diagnostics::status::Encryption;
#[cfg(feature = "encryption")]
use crate::encryption::key_file::KeySource;
use crate::requests::handler::ChangeRequestHandler;

/// # Encryption and access
///
/// Protect the traffic between nodes, and choose which keys other nodes may ask to change.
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

    /// Sets whether a node with keys encrypts its traffic, and whether it accepts plaintext. The
    /// default is [`Encryption::On`]. Without keys, the node sends plaintext, and logs a warning if
    /// another mode was chosen here.
    #[must_use]
    pub fn encryption(mut self, encryption: Encryption) -> Self {
        self.encryption = encryption;
        self.is_encryption_requested = encryption != Encryption::Off;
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
