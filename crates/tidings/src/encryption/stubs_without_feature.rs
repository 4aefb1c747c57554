//! Stand-ins for the encryption types in a build without the `encryption` feature.
//!
//! The types are uninhabited, so an `Option` of one is always `None` and their methods can never be called.

use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::{Config, Message, Moment, WallClock};

use crate::encryption::key_file::{KeyChange, KeySource};
use crate::error::Error;

/// An uninhabited type: a struct that contains it can never be constructed.
#[derive(Debug, Clone)]
enum Never {}

#[derive(Debug)]
pub(crate) struct Encryptor(Never);

#[derive(Debug, Clone)]
pub(crate) struct StreamCipherFactory(Never);

#[derive(Debug)]
pub(crate) struct StreamCipher(Never);

#[derive(Debug)]
pub(crate) struct DecryptError(Never);

#[derive(Debug)]
pub(crate) struct KeyFileReload(Never);

#[derive(Debug)]
pub(crate) struct ReloadedKeys(Never);

/// Returns `None`, because a build without the `encryption` feature never has keys.
pub(crate) async fn load_encryptor(
    _: Option<&KeySource>,
    _: &mut Config,
    _: WallClock,
) -> Result<Option<Encryptor>, Error> {
    Ok(None)
}

impl DecryptError {
    pub(crate) fn reason(self) -> &'static str {
        match self.0 {}
    }
}

impl ReloadedKeys {
    pub(crate) fn fingerprints(&self) -> Vec<String> {
        match self.0 {}
    }
}

impl KeyFileReload {
    pub(crate) async fn read(self) -> Result<ReloadedKeys, Error> {
        match self.0 {}
    }
}

impl Encryptor {
    pub(crate) fn begin_reload(&self) -> Option<KeyFileReload> {
        match self.0 {}
    }

    pub(crate) fn finish_reload(&mut self, _: ReloadedKeys) -> bool {
        match self.0 {}
    }

    pub(crate) fn send(&mut self, _: Moment, _: SocketAddr, _: &Message) {
        match self.0 {}
    }

    pub(crate) fn change_keys(&mut self, _: &KeyChange, _: u64, _: u64) -> Result<(), Error> {
        match self.0 {}
    }

    pub(crate) fn adopt_keyring_if_newer(&mut self, _: &str) -> bool {
        match self.0 {}
    }

    pub(crate) fn save_keys_job(&self) -> fn() -> std::io::Result<()> {
        match self.0 {}
    }

    pub(crate) fn restore_keys_job(&self) -> Option<fn() -> std::io::Result<()>> {
        match self.0 {}
    }

    pub(crate) fn encrypted_keyring(&self) -> (Option<String>, u64) {
        match self.0 {}
    }

    pub(crate) fn renew_session(&mut self) {
        match self.0 {}
    }

    pub(crate) fn set_accept_plaintext(&mut self, _: bool) {
        match self.0 {}
    }

    pub(crate) fn should_encrypt_to(&self, _: SocketAddr) -> bool {
        match self.0 {}
    }

    pub(crate) fn poll_timeout(&self) -> Moment {
        match self.0 {}
    }

    pub(crate) fn handle_timeout(&mut self, _: Moment) {
        match self.0 {}
    }

    pub(crate) fn poll_datagram(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        match self.0 {}
    }

    pub(crate) fn poll_dropped_message_count(&mut self) -> Option<(&'static str, u64)> {
        match self.0 {}
    }

    pub(crate) fn decrypt_datagram(
        &mut self,
        _: Moment,
        _: SocketAddr,
        _: &[u8],
    ) -> Result<Option<(Message, usize)>, &'static str> {
        match self.0 {}
    }

    pub(crate) fn fingerprints(&self) -> Vec<String> {
        match self.0 {}
    }

    pub(crate) fn has_key(&self, _: &str) -> bool {
        match self.0 {}
    }

    pub(crate) fn unknown_peer_key_fingerprint(&self, _: Moment, _: Duration) -> Option<String> {
        match self.0 {}
    }

    pub(crate) fn cipher_factory(&self) -> StreamCipherFactory {
        match self.0 {}
    }
}

impl StreamCipherFactory {
    pub(crate) fn new_cipher(&self, _: bool) -> StreamCipher {
        match self.0 {}
    }
}

impl StreamCipher {
    pub(crate) fn hello(&self) -> Vec<u8> {
        match self.0 {}
    }

    pub(crate) fn is_ready(&self) -> bool {
        match self.0 {}
    }

    pub(crate) fn seal(&mut self, _: &[u8]) -> Vec<u8> {
        match self.0 {}
    }

    pub(crate) fn receive(&mut self, _: &[u8]) -> Result<Vec<u8>, DecryptError> {
        match self.0 {}
    }
}
