//! The names of earlier releases, so that existing programs keep compiling.
//!
//! Everything here is hidden from the documentation. The crate root re-exports the aliases, and each method
//! forwards to its current name.

use std::net::SocketAddr;

use tidings_core::Moment;

use crate::{
    DatagramCipher, DecryptError, Fingerprint, Key, KeyError, KeyHint, Keyring, KeyringError, StreamCipher,
};

#[doc(hidden)]
pub use crate::{
    DATAGRAM_OVERHEAD_BYTES as MORE, DatagramCipher as Datagrams, DecryptError as Refused, KeyHint as Note,
};

#[doc(hidden)]
impl KeyHint {
    pub fn read(bytes: &[u8], from: SocketAddr, at: Moment) -> Option<Self> {
        Self::parse(bytes, from, at)
    }
}

#[doc(hidden)]
impl DatagramCipher {
    pub fn accept_plain(&mut self, accepts: bool) {
        self.set_accept_plaintext(accepts);
    }

    pub fn is_sealed(&self, to: SocketAddr) -> bool {
        self.is_encrypted_to(to)
    }

    pub fn renew(&mut self, entropy: [u8; 32]) {
        self.renew_session(entropy);
    }

    pub fn take(
        &mut self,
        now: Moment,
        from: SocketAddr,
        bytes: &[u8],
    ) -> Result<Option<Vec<u8>>, DecryptError> {
        self.receive(now, from, bytes)
    }

    pub fn note(&self) -> Option<KeyHint> {
        self.key_hint()
    }
}

#[doc(hidden)]
impl Key {
    pub fn read(text: &str) -> Result<Self, KeyError> {
        Self::from_base64(text)
    }

    pub fn text(&self) -> String {
        self.to_base64()
    }
}

#[doc(hidden)]
impl Keyring {
    pub const MOST: usize = Self::MAX_KEYS;

    pub fn read(text: &str) -> Result<Self, KeyringError> {
        Self::parse(text)
    }

    pub fn with(&self, other: &Self) -> Result<Self, KeyringError> {
        self.merged_with(other)
    }

    pub fn led_by(&self, print: Fingerprint) -> Option<Self> {
        self.with_primary(print)
    }

    pub fn file(&self, time: u64) -> String {
        self.to_key_file(time)
    }

    pub fn time_of_file(text: &str) -> Option<u64> {
        Self::parse_file_timestamp(text)
    }
}

#[doc(hidden)]
impl StreamCipher {
    pub fn take(&mut self, bytes: &[u8]) -> Result<Vec<u8>, DecryptError> {
        self.receive(bytes)
    }
}
