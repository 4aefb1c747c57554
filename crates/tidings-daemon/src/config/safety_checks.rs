//! Refuses settings that would open the agent to others, or cut off its clients, without the user having said so.
//!
//! The library checks the gossip address and the data directory's installation.

use std::net::SocketAddr;

use tidings_api::error::{CliError, ExitKind};
use tidings_api::listen_address::is_loopback;

use crate::config::ResolvedConfig;
use crate::config::token_scope::TokenScope;

/// The commands that give a cluster its encryption key.
pub(crate) const KEY_FILE_FIX: &str = "run `tidings keyring generate >keys` once, copy that file to every machine, and \
    pass it with `--key-file keys` or `key_file`; a running cluster first needs `encryption = \"accept\"` on every \
    agent (see docs/security.md); to let others join without a key, set `encryption = \"off\"`";

impl ResolvedConfig {
    /// Checks the settings of the API.
    pub(crate) fn check_safety(&self) -> Result<(), CliError> {
        self.check_token_scope()?;
        let fallback = self.api_address_from_file.as_ref().and_then(|address| address.tcp_address);
        self.check_addresses_need_token(fallback.map(|address| ("api", address)))?;
        self.check_addresses_need_token(self.config.http_addresses())?;
        self.check_gossip_is_as_private_as_api()
    }

    /// Fails if other machines could use one of `addresses` without a token. Each comes with its setting's name.
    pub(crate) fn check_addresses_need_token(
        &self,
        addresses: impl IntoIterator<Item = (&'static str, SocketAddr)>,
    ) -> Result<(), CliError> {
        if self.config.has_token_file() || self.config.api_token_scope == TokenScope::None {
            return Ok(());
        }
        let Some((key, address)) = addresses.into_iter().find(|(_, address)| !is_loopback(address.ip()))
        else {
            return Ok(());
        };
        refuse(
            format!(
                "refusing to serve {address} (the `{key}` setting) without a token, because any machine could read \
                 and change the cluster's data"
            ),
            "run `(umask 077; openssl rand -hex 32 >token)`, and pass that file with `--api-token-file token` or \
             `api_token_file`; to let every machine in, set `api_token_for = \"none\"`",
        )
    }

    fn check_token_scope(&self) -> Result<(), CliError> {
        let config = &self.config;
        let is_chosen = self.setting_origin("api_token_for").is_some();
        match config.api_token_scope {
            TokenScope::All if is_chosen && !config.has_token_file() => refuse(
                "api_token_for is set to \"all\", but api_token_file is not set",
                "set api_token_file to a file that contains a token, or remove api_token_for",
            ),
            TokenScope::None if config.has_token_file() => refuse(
                "api_token_for is set to \"none\", so the token file would protect nothing",
                "remove api_token_for to require a token, or remove the token file",
            ),
            TokenScope::All | TokenScope::Writes | TokenScope::None => Ok(()),
        }
    }

    /// Another user of this machine could get around the API's protection by joining the cluster.
    fn check_gossip_is_as_private_as_api(&self) -> Result<(), CliError> {
        let config = &self.config;
        let is_api_private = config.has_token_file() || config.api_address.tcp_address.is_none();
        if !is_api_private || config.encryption_key_file.is_some() || config.is_encryption_declined {
            return Ok(());
        }
        let protection = if config.has_token_file() { "token" } else { "socket" };
        refuse(
            format!(
                "refusing to gossip without an encryption key, because others could get around the API's \
                 {protection} by joining the cluster"
            ),
            KEY_FILE_FIX,
        )
    }
}

fn refuse(message: impl Into<String>, fix: &str) -> Result<(), CliError> {
    Err(CliError::new(ExitKind::Usage, message.into(), fix))
}
