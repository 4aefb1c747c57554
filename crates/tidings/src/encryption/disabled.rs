//! The types of a build without encryption. They are uninhabited, so an `Option` of one is always `None`.

use std::net::SocketAddr;
use std::path::Path;

use tidings_core::{Config, Message, Moment};

use crate::error::Error;
use crate::key_file::KeyChange;

/// It has no value.
#[derive(Debug, Clone)]
enum Never {}

#[derive(Debug)]
pub(crate) struct Sealer(Never);

#[derive(Debug, Clone)]
pub(crate) struct Ciphers(Never);

#[derive(Debug)]
pub(crate) struct StreamCipher(Never);

#[derive(Debug)]
pub(crate) struct Refused(Never);

#[derive(Debug)]
pub(crate) struct Reload(Never);

#[derive(Debug)]
pub(crate) struct ReloadedKeys(Never);

/// Encrypts nothing: without the feature, no node has keys.
pub(crate) async fn open(_: Option<&Path>, _: &mut Config) -> Result<Option<Sealer>, Error> {
    Ok(None)
}

impl Refused {
    pub(crate) fn reason(self) -> &'static str {
        match self.0 {}
    }
}

impl Reload {
    pub(crate) async fn read(self) -> Result<ReloadedKeys, Error> {
        match self.0 {}
    }
}

impl Sealer {
    pub(crate) fn begin_reload(&self) -> Reload {
        match self.0 {}
    }

    pub(crate) fn finish_reload(&mut self, _: ReloadedKeys) -> bool {
        match self.0 {}
    }

    pub(crate) fn send(&mut self, _: Moment, _: SocketAddr, _: &Message) {
        match self.0 {}
    }

    pub(crate) fn change(&mut self, _: &KeyChange, _: u64, _: u64) -> Result<(), Error> {
        match self.0 {}
    }

    pub(crate) fn hear(&mut self, _: &str) -> bool {
        match self.0 {}
    }

    pub(crate) fn saving(&self) -> fn() -> std::io::Result<()> {
        match self.0 {}
    }

    pub(crate) fn keyring(&self) -> (Option<String>, u64) {
        match self.0 {}
    }

    pub(crate) fn renew(&mut self) {
        match self.0 {}
    }

    pub(crate) fn accept_plain(&mut self, _: bool) {
        match self.0 {}
    }

    pub(crate) fn is_sealed(&self, _: SocketAddr) -> bool {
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

    pub(crate) fn poll_dropped(&mut self) -> Option<(&'static str, u64)> {
        match self.0 {}
    }

    pub(crate) fn take(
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

    pub(crate) fn key_in_use(&self, _: Moment) -> Option<String> {
        match self.0 {}
    }

    pub(crate) fn ciphers(&self) -> Ciphers {
        match self.0 {}
    }
}

impl Ciphers {
    pub(crate) fn stream(&self, _: bool) -> StreamCipher {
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

    pub(crate) fn take(&mut self, _: &[u8]) -> Result<Vec<u8>, Refused> {
        match self.0 {}
    }
}
