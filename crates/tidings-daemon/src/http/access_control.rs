//! Access control for the HTTP API: bearer tokens (RFC 6750) and the TLS certificate.
//!
//! Both are read from files at startup and at each reload. The `middleware::auth` module calls
//! `AccessControl::authorize` for each request.

pub(crate) mod credential;
pub(super) mod exempt_paths;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{Digest, SHA256, digest};
use axum::http::{HeaderMap, Method, header};
use rustls::ServerConfig;
use tidings_api::bearer_tokens;
use tidings_api::certificates::{self, TlsIdentity};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::listen_address::is_loopback;

use crate::config::AgentConfig;
use crate::config::token_scope::TokenScope;
use crate::config::token_tables::Right;
use crate::http::problem_details::Problem;
use credential::{Credential, Need, Token};

/// The kind of connection on which a request arrived. The server attaches it to each request as an extension.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionKind {
    /// Plain HTTP from this machine.
    PlaintextLoopback,
    /// Plain HTTP from another machine.
    PlaintextRemote,
    /// HTTPS, from any machine.
    Tls,
    /// The Unix socket, which only the agent's user can open.
    UnixSocket,
}

/// The API's tokens and TLS identity, as loaded from their files.
pub struct AccessControl {
    tokens: Vec<Arc<Token>>,
    token_scope: TokenScope,
    /// The path of the certificate file and the TLS identity loaded from it. `None` if the agent serves plain
    /// HTTP.
    certificate: Option<(PathBuf, TlsIdentity)>,
    /// The absolute path of the file with the encryption keys.
    pub(super) key_file: Option<PathBuf>,
}

/// The paths of the liveness and readiness probes. These paths need no token, because supervisors have no
/// token and the responses reveal only whether the agent is healthy.
const HEALTH_PROBE_PATHS: [&str; 2] = ["/livez", "/readyz"];
/// Consul's status routes, which its clients request without their token. They reveal only the agent's address.
const CONSUL_STATUS_PATHS: [&str; 2] = ["/v1/status/leader", "/v1/status/peers"];

impl ConnectionKind {
    /// Classifies a connection without TLS by the address of its `peer`.
    pub(super) fn from_plaintext_peer(peer: SocketAddr) -> Self {
        if is_loopback(peer.ip()) { Self::PlaintextLoopback } else { Self::PlaintextRemote }
    }
}

impl AccessControl {
    /// Loads the token file, certificate and private key that `config` names.
    pub fn load(config: &AgentConfig) -> Result<Self, CliError> {
        let tokens = load_tokens(config)?;
        let certificate = match (&config.api_tls_cert_file, &config.api_tls_key_file) {
            (Some(file), Some(key)) => Some((file.clone(), certificates::load_identity(file, key)?)),
            _ => None,
        };
        if let Some(file) = &config.api_tls_key_file {
            warn_if_readable_by_others(file);
        }
        let key_file = config.encryption_key_file.as_ref().and_then(|file| std::path::absolute(file).ok());
        Ok(Self { tokens, token_scope: config.api_token_scope, certificate, key_file })
    }

    /// Checks that a request's token allows it, if it needs one, and returns what the request has shown. `need` is
    /// that of its route.
    pub(super) fn authorize(
        &self,
        connection_kind: ConnectionKind,
        (method, path, need): (&Method, &str, Need),
        headers: &HeaderMap,
    ) -> Result<Credential, Problem> {
        let credential = self.authenticate(connection_kind, headers);
        if !method.is_safe() && !matches!(need, Need::RightOrPreview(_)) {
            credential.check(need)?;
        } else if self.token_scope == TokenScope::All
            && !is_token_exempt(path)
            && !CONSUL_STATUS_PATHS.contains(&path)
        {
            credential.check_known()?;
        }
        Ok(credential)
    }

    fn authenticate(&self, connection_kind: ConnectionKind, headers: &HeaderMap) -> Credential {
        if !self.has_tokens()
            || self.token_scope == TokenScope::None
            || connection_kind == ConnectionKind::UnixSocket
        {
            return Credential::Trusted;
        }
        let Some(secret) = bearer_token(headers) else { return Credential::Missing };
        let hash = digest(&SHA256, secret.as_bytes());
        // All tokens are compared, so that the timing does not reveal which one matched.
        let matching = Vec::from_iter(self.tokens.iter().filter(|token| contains_hash(&token.hashes, &hash)));
        matching.first().map_or(Credential::Invalid, |token| Credential::Token(Arc::clone(token)))
    }

    pub(super) fn has_tokens(&self) -> bool {
        !self.tokens.is_empty()
    }

    /// Returns the TLS configuration for new connections, or `None` if the agent serves plain HTTP.
    pub(super) fn tls_config(&self) -> Option<Arc<ServerConfig>> {
        self.certificate.as_ref().map(|(_, identity)| Arc::clone(&identity.server_config))
    }

    /// Returns the names of the settings whose file contents differ from those in `previous`.
    pub(crate) fn changed_settings(&self, previous: &Self) -> Vec<&'static str> {
        let hashes = |access: &Self, setting| {
            let tokens = access.tokens.iter().filter(|token| token.setting == setting);
            Vec::from_iter(tokens.flat_map(|token| &token.hashes).map(|hash| hash.as_ref().to_vec()))
        };
        let certificate_chain =
            |access: &Self| access.certificate.as_ref().map(|(_, identity)| identity.chain.clone());
        let mut changed = vec!["api_token_file", "api_read_token_file", "token"];
        changed.retain(|setting| hashes(self, *setting) != hashes(previous, *setting));
        if certificate_chain(self) != certificate_chain(previous) {
            changed.push("api_cert");
        }
        changed
    }

    /// Returns a warning for the operator if the certificate has expired.
    pub(crate) fn expiry_warning(&self) -> Option<String> {
        let (file, identity) = self.certificate.as_ref()?;
        let expired_at = identity.expires_at.filter(|expired_at| *expired_at <= SystemTime::now())?;
        let expired_at = humantime::format_rfc3339_seconds(expired_at);
        Some(format!(
            "the API's TLS certificate {} expired at {expired_at}: replace the file, then \
             send the agent SIGHUP to reload it",
            file.display()
        ))
    }
}

fn load_tokens(config: &AgentConfig) -> Result<Vec<Arc<Token>>, CliError> {
    let mut tokens = Vec::<Arc<Token>>::new();
    let mut load = |name: &str, setting, file: &Path, rights: Option<Vec<Right>>| {
        let secrets = bearer_tokens::read_token_file(file)?;
        warn_if_readable_by_others(file);
        let hashes = Vec::from_iter(secrets.iter().map(|token| digest(&SHA256, token.secret().as_bytes())));
        if let Some(other) =
            tokens.iter().find(|other| hashes.iter().any(|hash| contains_hash(&other.hashes, hash)))
        {
            let message =
                format!("a token of {name} is also one of {}, so its rights are unclear", other.name);
            return Err(CliError::new(ExitKind::Usage, message, "put a different token into each file"));
        }
        tokens.push(Arc::new(Token { name: name.to_owned(), setting, hashes, rights }));
        Ok(())
    };
    for (setting, file, rights) in [
        ("api_token_file", &config.api_token_file, None),
        ("api_read_token_file", &config.api_read_token_file, Some(Vec::new())),
    ] {
        file.as_deref().map_or(Ok(()), |file| load(setting, setting, file, rights))?;
    }
    for token in &config.named_tokens {
        load(&token.name, "token", &token.file, Some(token.rights.clone()))?;
    }
    Ok(tokens)
}

/// Compares in constant time, and with all hashes, so that the timing does not reveal which one matched.
fn contains_hash(known_hashes: &[Digest], hash: &Digest) -> bool {
    let matches = |known_hash: &Digest| verify_slices_are_equal(known_hash.as_ref(), hash.as_ref()).is_ok();
    known_hashes.iter().fold(false, |is_known, known_hash| is_known | matches(known_hash))
}

/// Returns whether `path` can always be read without a token. That applies to the health probes, the web UI
/// (which holds no data and prompts for the token) and the OpenAPI document (which is the same on all
/// agents).
pub(crate) fn is_token_exempt(path: &str) -> bool {
    HEALTH_PROBE_PATHS.contains(&path) || exempt_paths::is_ui_path(path) || path == exempt_paths::OPENAPI_PATH
}

/// Returns the bearer token from the `Authorization` header, if there is one.
fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let mut values =
        headers.get_all(header::AUTHORIZATION).iter().filter_map(|header_value| header_value.to_str().ok());
    values.find_map(|header_value| {
        let (scheme, token) = header_value.split_once(' ')?;
        scheme.eq_ignore_ascii_case("Bearer").then(|| token.trim())
    })
}

/// Logs a warning if a file that holds a secret is accessible to users who do not need it.
fn warn_if_readable_by_others(file: &Path) {
    if let Some(fix) = tidings::internal::secret_file::permission_fix(file) {
        let file = file.display();
        tracing::warn!("{file} contains a secret, but other users of this machine can access it: {fix}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::problem_details::ProblemKind;

    const OLD_TOKEN: &str = "the token of old";
    const NEW_TOKEN: &str = "the token of new";

    fn access_with_scope(token_scope: TokenScope) -> AccessControl {
        let hashes = [NEW_TOKEN, OLD_TOKEN].map(|token| digest(&SHA256, token.as_bytes())).to_vec();
        let token = Token { name: "full".to_owned(), setting: "api_token_file", hashes, rights: None };
        AccessControl { tokens: vec![Arc::new(token)], token_scope, certificate: None, key_file: None }
    }

    fn rejection_kind(
        access: &AccessControl,
        connection_kind: ConnectionKind,
        method: &Method,
        path: &str,
        authorization: Option<&str>,
    ) -> Option<ProblemKind> {
        let headers = authorization
            .map(|header_value| (header::AUTHORIZATION, header_value.parse().expect("a header")))
            .into_iter()
            .collect();
        access
            .authorize(connection_kind, (method, path, Need::FullToken), &headers)
            .err()
            .map(|problem| problem.kind())
    }

    #[test]
    fn write_requires_one_of_the_configured_bearer_tokens() {
        let access = access_with_scope(TokenScope::Writes);
        let put = |header_value: Option<&str>| {
            rejection_kind(&access, ConnectionKind::Tls, &Method::PUT, "/v1/kv/@self/k", header_value)
        };
        for token in [OLD_TOKEN, NEW_TOKEN] {
            assert_eq!(put(Some(&format!("Bearer {token}"))), None);
            assert_eq!(put(Some(&format!("bearer  {token}"))), None);
            assert_eq!(put(Some(&format!("Bearer {token}x"))), Some(ProblemKind::InvalidToken));
            assert_eq!(put(Some(&format!("Basic {token}"))), Some(ProblemKind::MissingToken));
        }
        assert_eq!(put(Some("Bearer ")), Some(ProblemKind::InvalidToken));
        assert_eq!(put(Some("Bearer")), Some(ProblemKind::MissingToken));
        assert_eq!(put(None), Some(ProblemKind::MissingToken));
    }

    #[test]
    fn reads_require_a_token_only_if_the_scope_is_all() {
        let writes_protected = access_with_scope(TokenScope::Writes);
        let all_protected = access_with_scope(TokenScope::All);
        for (path, expected_rejection) in [
            ("/v1/status", Some(ProblemKind::MissingToken)),
            ("/metrics", Some(ProblemKind::MissingToken)),
            ("/livez", None),
            ("/readyz", None),
            ("/", None),
            ("/ui/0/main.js", None),
            ("/openapi.json", None),
        ] {
            assert_eq!(
                rejection_kind(
                    &writes_protected,
                    ConnectionKind::PlaintextRemote,
                    &Method::GET,
                    path,
                    Some("Bearer wrong")
                ),
                None,
                "{path}"
            );
            assert_eq!(
                rejection_kind(&all_protected, ConnectionKind::PlaintextRemote, &Method::GET, path, None),
                expected_rejection,
                "{path}"
            );
        }
        let without_tokens = AccessControl { tokens: Vec::new(), ..access_with_scope(TokenScope::All) };
        assert_eq!(
            rejection_kind(
                &without_tokens,
                ConnectionKind::PlaintextRemote,
                &Method::PUT,
                "/v1/kv/@self/k",
                None
            ),
            None
        );
        assert_eq!(
            rejection_kind(&all_protected, ConnectionKind::UnixSocket, &Method::PUT, "/v1/kv/@self/k", None),
            None
        );
    }
}
