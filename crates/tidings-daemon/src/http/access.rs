//! Who may ask: the tokens that requests need, and the certificate of HTTPS. Both are in files, which are read again on
//! SIGHUP.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{Digest, SHA256, digest};
use axum::http::{HeaderMap, Method, header};
use rustls::ServerConfig;
use tidings_api::address::{ApiAddress, is_loopback};
use tidings_api::certificates::{self, TlsIdentity};
use tidings_api::error::CliError;
use tidings_api::tokens;

use crate::config::AgentConfig;
use crate::config::token_scope::TokenScope;
use crate::http::paths;
use crate::http::problem::{Problem, ProblemKind};

/// How a request came here. Each request has it as an extension.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionKind {
    /// Over plain HTTP, from this machine.
    PlainLoopback,
    /// Over plain HTTP, from another machine.
    PlainRemote,
    /// Over HTTPS.
    Tls,
    /// Over the Unix socket, which only the agent's user can open.
    UnixSocket,
}

/// What the agent has read from the files with its tokens, its certificate and its key.
pub struct AccessControl {
    /// The SHA-256 of each token. Since all of these have one length, comparing them tells nothing of the token's.
    /// Empty if no request needs a token.
    token_hashes: Vec<Digest>,
    token_scope: TokenScope,
    /// The certificate of HTTPS, and its file. `None` if the agent speaks plain HTTP.
    certificate: Option<(PathBuf, TlsIdentity)>,
}

/// Routes that need no token. Supervisors have none, and learn nothing but whether the agent is well.
const HEALTH_PROBE_PATHS: [&str; 2] = ["/livez", "/readyz"];

impl ConnectionKind {
    /// The way of a connection without TLS from `peer`.
    pub(super) fn from_plaintext_peer(peer: SocketAddr) -> Self {
        if is_loopback(peer.ip()) { Self::PlainLoopback } else { Self::PlainRemote }
    }
}

impl AccessControl {
    /// Reads the files that `config` names.
    pub fn load(config: &AgentConfig) -> Result<Self, CliError> {
        let tokens = match &config.api_token_file {
            Some(file) => tokens::read_token_file(file)?,
            None => Vec::new(),
        };
        let certificate = match (&config.api_cert, &config.api_key) {
            (Some(file), Some(key)) => Some((file.clone(), certificates::load_identity(file, key)?)),
            _ => None,
        };
        [&config.api_token_file, &config.api_key]
            .into_iter()
            .flatten()
            .for_each(|file| warn_if_readable_by_others(file));
        let tokens = tokens.iter().map(|token| digest(&SHA256, token.secret().as_bytes())).collect();
        Ok(Self { token_hashes: tokens, token_scope: config.api_token_scope, certificate })
    }

    /// Lets a request pass, or says that it needs a token.
    pub(super) fn authorize(
        &self,
        way: ConnectionKind,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
    ) -> Result<(), Problem> {
        let is_guarded = match self.token_scope {
            TokenScope::Writes => !method.is_safe(),
            TokenScope::All => !is_token_exempt(path),
        };
        if self.token_hashes.is_empty() || way == ConnectionKind::UnixSocket || !is_guarded {
            return Ok(());
        }
        let fix = "send a token of this agent in the header Authorization: Bearer TOKEN; for the commands of `tidings`, name a file with \
                   it by --api-token-file or TIDINGS_API_TOKEN_FILE";
        match bearer_token(headers) {
            Some(token) if self.is_valid_token(token) => Ok(()),
            Some(_) => {
                Err(Problem::new(ProblemKind::WrongToken, "the token is not valid for this agent", fix))
            }
            None => Err(Problem::new(ProblemKind::NoToken, "this agent requires a token", fix)),
        }
    }

    /// Whether `token` is one of the agent's.
    fn is_valid_token(&self, token: &str) -> bool {
        let given = digest(&SHA256, token.as_bytes());
        let is_given = |own: &Digest| verify_slices_are_equal(own.as_ref(), given.as_ref()).is_ok();
        // All are compared, so that the time does not tell which one it is.
        self.token_hashes.iter().fold(false, |is_known, own| is_known | is_given(own))
    }

    /// What connections need to speak TLS. `None` if they speak plain HTTP.
    pub(super) fn tls_config(&self) -> Option<Arc<ServerConfig>> {
        self.certificate.as_ref().map(|(_, identity)| Arc::clone(&identity.server_config))
    }

    /// The settings whose files have other contents than in `former`.
    pub(crate) fn changed_settings(&self, former: &Self) -> Vec<&'static str> {
        let tokens =
            |access: &Self| access.token_hashes.iter().map(|own| own.as_ref().to_vec()).collect::<Vec<_>>();
        let chain = |access: &Self| access.certificate.as_ref().map(|(_, identity)| identity.chain.clone());
        let mut keys = Vec::new();
        if tokens(self) != tokens(former) {
            keys.push("api_token_file");
        }
        if chain(self) != chain(former) {
            keys.push("api_cert");
        }
        keys
    }

    /// Whether other machines can use an API that is served at `api` without a token.
    pub(crate) fn is_exposed_without_token(&self, api: &ApiAddress) -> bool {
        self.token_hashes.is_empty() && api.address.is_some_and(|address| !is_loopback(address.ip()))
    }

    /// What the user should know about an API that is served at `api`, although the agent is well.
    pub(crate) fn warnings(&self, api: &ApiAddress) -> Vec<String> {
        let open = api.address.filter(|_| self.is_exposed_without_token(api)).map(|address| {
            format!(
                "whoever reaches {address} can read and write: ask for a token (api_token_file), or serve on loopback alone (api)"
            )
        });
        let expired = self.certificate.as_ref().and_then(|(file, identity)| {
            let end = identity.expires_at.filter(|end| *end <= SystemTime::now())?;
            let end = humantime::format_rfc3339_seconds(end);
            Some(format!(
                "the certificate {} has expired at {end}: renew the file, and send the agent SIGHUP",
                file.display()
            ))
        });
        open.into_iter().chain(expired).collect()
    }
}

/// Whether a path never needs a token to be read: the probes, the page, which holds no data and asks for the token, and the
/// description of the routes, which is the same at all agents.
pub(crate) fn is_token_exempt(path: &str) -> bool {
    HEALTH_PROBE_PATHS.contains(&path) || paths::is_ui_path(path) || path == paths::OPENAPI_PATH
}

/// The token in a request.
fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let mut all = headers.get_all(header::AUTHORIZATION).iter().filter_map(|line| line.to_str().ok());
    all.find_map(|line| {
        let (scheme, token) = line.split_once(' ')?;
        scheme.eq_ignore_ascii_case("Bearer").then(|| token.trim())
    })
}

/// Warns if others than the owner of a file with a secret may read it.
fn warn_if_readable_by_others(file: &Path) {
    let Ok(found) = fs::metadata(file) else { return };
    if found.is_file() && found.permissions().mode() & 0o077 != 0 {
        let file = file.display();
        tracing::warn!("other users of this machine may read {file}: forbid it by chmod 600 {file}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "the token of old";
    const NEW: &str = "the token of new";

    fn access(token_for: TokenScope) -> AccessControl {
        let tokens = [NEW, OLD].map(|token| digest(&SHA256, token.as_bytes())).to_vec();
        AccessControl { token_hashes: tokens, token_scope: token_for, certificate: None }
    }

    fn ask(
        access: &AccessControl,
        way: ConnectionKind,
        method: &Method,
        path: &str,
        authorization: Option<&str>,
    ) -> Option<ProblemKind> {
        let headers = authorization
            .map(|line| (header::AUTHORIZATION, line.parse().expect("a header")))
            .into_iter()
            .collect();
        access.authorize(way, method, path, &headers).err().map(|problem| problem.kind())
    }

    #[test]
    fn a_request_needs_one_of_the_tokens() {
        let access = access(TokenScope::Writes);
        let put =
            |line: Option<&str>| ask(&access, ConnectionKind::Tls, &Method::PUT, "/v1/kv/@self/k", line);
        for token in [OLD, NEW] {
            assert_eq!(put(Some(&format!("Bearer {token}"))), None);
            assert_eq!(put(Some(&format!("bearer  {token}"))), None);
            assert_eq!(put(Some(&format!("Bearer {token}x"))), Some(ProblemKind::WrongToken));
            assert_eq!(put(Some(&format!("Basic {token}"))), Some(ProblemKind::NoToken));
        }
        assert_eq!(put(Some("Bearer ")), Some(ProblemKind::WrongToken));
        assert_eq!(put(Some("Bearer")), Some(ProblemKind::NoToken));
        assert_eq!(put(None), Some(ProblemKind::NoToken));
    }

    #[test]
    fn reads_need_a_token_only_if_all_do() {
        let writes = access(TokenScope::Writes);
        let all = access(TokenScope::All);
        for (path, for_all) in [
            ("/v1/status", Some(ProblemKind::NoToken)),
            ("/metrics", Some(ProblemKind::NoToken)),
            ("/livez", None),
            ("/readyz", None),
            ("/", None),
            ("/ui/0/main.js", None),
            ("/openapi.json", None),
        ] {
            assert_eq!(
                ask(&writes, ConnectionKind::PlainRemote, &Method::GET, path, Some("Bearer wrong")),
                None,
                "{path}"
            );
            assert_eq!(ask(&all, ConnectionKind::PlainRemote, &Method::GET, path, None), for_all, "{path}");
        }
        let open = AccessControl { token_hashes: Vec::new(), ..access(TokenScope::All) };
        assert_eq!(ask(&open, ConnectionKind::PlainRemote, &Method::PUT, "/v1/kv/@self/k", None), None);
        assert_eq!(ask(&all, ConnectionKind::UnixSocket, &Method::PUT, "/v1/kv/@self/k", None), None);
    }

    #[test]
    fn an_api_that_others_can_use_without_a_token_is_noted() {
        let at = |address: &str| ApiAddress { address: address.parse().ok(), unix_socket: None };
        let open = AccessControl { token_hashes: Vec::new(), ..access(TokenScope::Writes) };
        assert!(open.warnings(&at("0.0.0.0:8435"))[0].starts_with("whoever reaches 0.0.0.0:8435 can"));
        assert_eq!(open.warnings(&at("127.0.0.1:8435")), [""; 0]);
        assert_eq!(access(TokenScope::Writes).warnings(&at("0.0.0.0:8435")), [""; 0]);
    }
}
