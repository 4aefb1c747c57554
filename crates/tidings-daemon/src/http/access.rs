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
use tidings_api::address::{Served, is_loopback};
use tidings_api::certificates::{self, Identity};
use tidings_api::failure::Failure;
use tidings_api::tokens;

use crate::config::AgentConfig;
use crate::config::token_scope::TokenFor;
use crate::http::paths;
use crate::http::problem::{Kind, Problem};

/// How a request came here. Each request has it as an extension.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    /// Over plain HTTP, from this machine.
    Loopback,
    /// Over plain HTTP, from another machine.
    Network,
    /// Over HTTPS.
    Tls,
    /// Over the Unix socket, which only the agent's user can open.
    Socket,
}

/// What the agent has read from the files with its tokens, its certificate and its key.
pub struct Access {
    /// The SHA-256 of each token. Since all of these have one length, comparing them tells nothing of the token's.
    /// Empty if no request needs a token.
    tokens: Vec<Digest>,
    token_for: TokenFor,
    /// The certificate of HTTPS, and its file. `None` if the agent speaks plain HTTP.
    certificate: Option<(PathBuf, Identity)>,
}

/// Routes that need no token. Supervisors have none, and learn nothing but whether the agent is well.
const PROBES: [&str; 2] = ["/livez", "/readyz"];

impl Way {
    /// The way of a connection without TLS from `peer`.
    pub(super) fn plain(peer: SocketAddr) -> Self {
        if is_loopback(peer.ip()) { Self::Loopback } else { Self::Network }
    }
}

impl Access {
    /// Reads the files that `config` names.
    pub fn read(config: &AgentConfig) -> Result<Self, Failure> {
        let tokens = match &config.api_token_file {
            Some(file) => tokens::read(file)?,
            None => Vec::new(),
        };
        let certificate = match (&config.api_cert, &config.api_key) {
            (Some(file), Some(key)) => Some((file.clone(), certificates::identity(file, key)?)),
            _ => None,
        };
        [&config.api_token_file, &config.api_key].into_iter().flatten().for_each(|file| warn_if_open(file));
        let tokens = tokens.iter().map(|token| digest(&SHA256, token.secret().as_bytes())).collect();
        Ok(Self { tokens, token_for: config.api_token_for, certificate })
    }

    /// Lets a request pass, or says that it needs a token.
    pub(super) fn admit(
        &self,
        way: Way,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
    ) -> Result<(), Problem> {
        let is_guarded = match self.token_for {
            TokenFor::Writes => !method.is_safe(),
            TokenFor::All => !is_free(path),
        };
        if self.tokens.is_empty() || way == Way::Socket || !is_guarded {
            return Ok(());
        }
        let fix = "send a token of this agent in the header Authorization: Bearer TOKEN; for the commands of `tidings`, name a file with \
                   it by --api-token-file or TIDINGS_API_TOKEN_FILE";
        match bearer(headers) {
            Some(token) if self.knows(token) => Ok(()),
            Some(_) => Err(Problem::new(Kind::WrongToken, "the token is not valid for this agent", fix)),
            None => Err(Problem::new(Kind::NoToken, "this agent requires a token", fix)),
        }
    }

    /// Whether `token` is one of the agent's.
    fn knows(&self, token: &str) -> bool {
        let given = digest(&SHA256, token.as_bytes());
        let is_given = |own: &Digest| verify_slices_are_equal(own.as_ref(), given.as_ref()).is_ok();
        // All are compared, so that the time does not tell which one it is.
        self.tokens.iter().fold(false, |is_known, own| is_known | is_given(own))
    }

    /// What connections need to speak TLS. `None` if they speak plain HTTP.
    pub(super) fn tls(&self) -> Option<Arc<ServerConfig>> {
        self.certificate.as_ref().map(|(_, identity)| Arc::clone(&identity.tls))
    }

    /// The settings whose files have other contents than in `former`.
    pub(crate) fn differs_in(&self, former: &Self) -> Vec<&'static str> {
        let tokens =
            |access: &Self| access.tokens.iter().map(|own| own.as_ref().to_vec()).collect::<Vec<_>>();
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
    pub(crate) fn is_open_to_others(&self, api: &Served) -> bool {
        self.tokens.is_empty() && api.address.is_some_and(|address| !is_loopback(address.ip()))
    }

    /// What the user should know about an API that is served at `api`, although the agent is well.
    pub(crate) fn notes(&self, api: &Served) -> Vec<String> {
        let open = api.address.filter(|_| self.is_open_to_others(api)).map(|address| {
            format!(
                "whoever reaches {address} can read and write: ask for a token (api_token_file), or serve on loopback alone (api)"
            )
        });
        let expired = self.certificate.as_ref().and_then(|(file, identity)| {
            let end = identity.end.filter(|end| *end <= SystemTime::now())?;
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
pub(crate) fn is_free(path: &str) -> bool {
    PROBES.contains(&path) || paths::is_of_page(path) || path == paths::DOCUMENT_PATH
}

/// The token in a request.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let mut all = headers.get_all(header::AUTHORIZATION).iter().filter_map(|line| line.to_str().ok());
    all.find_map(|line| {
        let (scheme, token) = line.split_once(' ')?;
        scheme.eq_ignore_ascii_case("Bearer").then(|| token.trim())
    })
}

/// Warns if others than the owner of a file with a secret may read it.
fn warn_if_open(file: &Path) {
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

    fn access(token_for: TokenFor) -> Access {
        let tokens = [NEW, OLD].map(|token| digest(&SHA256, token.as_bytes())).to_vec();
        Access { tokens, token_for, certificate: None }
    }

    fn ask(
        access: &Access,
        way: Way,
        method: &Method,
        path: &str,
        authorization: Option<&str>,
    ) -> Option<Kind> {
        let headers = authorization
            .map(|line| (header::AUTHORIZATION, line.parse().expect("a header")))
            .into_iter()
            .collect();
        access.admit(way, method, path, &headers).err().map(|problem| problem.kind())
    }

    #[test]
    fn a_request_needs_one_of_the_tokens() {
        let access = access(TokenFor::Writes);
        let put = |line: Option<&str>| ask(&access, Way::Tls, &Method::PUT, "/v1/kv/@self/k", line);
        for token in [OLD, NEW] {
            assert_eq!(put(Some(&format!("Bearer {token}"))), None);
            assert_eq!(put(Some(&format!("bearer  {token}"))), None);
            assert_eq!(put(Some(&format!("Bearer {token}x"))), Some(Kind::WrongToken));
            assert_eq!(put(Some(&format!("Basic {token}"))), Some(Kind::NoToken));
        }
        assert_eq!(put(Some("Bearer ")), Some(Kind::WrongToken));
        assert_eq!(put(Some("Bearer")), Some(Kind::NoToken));
        assert_eq!(put(None), Some(Kind::NoToken));
    }

    #[test]
    fn reads_need_a_token_only_if_all_do() {
        let writes = access(TokenFor::Writes);
        let all = access(TokenFor::All);
        for (path, for_all) in [
            ("/v1/status", Some(Kind::NoToken)),
            ("/metrics", Some(Kind::NoToken)),
            ("/livez", None),
            ("/readyz", None),
            ("/", None),
            ("/ui/0/main.js", None),
            ("/openapi.json", None),
        ] {
            assert_eq!(ask(&writes, Way::Network, &Method::GET, path, Some("Bearer wrong")), None, "{path}");
            assert_eq!(ask(&all, Way::Network, &Method::GET, path, None), for_all, "{path}");
        }
        let open = Access { tokens: Vec::new(), ..access(TokenFor::All) };
        assert_eq!(ask(&open, Way::Network, &Method::PUT, "/v1/kv/@self/k", None), None);
        assert_eq!(ask(&all, Way::Socket, &Method::PUT, "/v1/kv/@self/k", None), None);
    }

    #[test]
    fn an_api_that_others_can_use_without_a_token_is_noted() {
        let at = |address: &str| Served { address: address.parse().ok(), socket: None };
        let open = Access { tokens: Vec::new(), ..access(TokenFor::Writes) };
        assert!(open.notes(&at("0.0.0.0:8435"))[0].starts_with("whoever reaches 0.0.0.0:8435 can"));
        assert_eq!(open.notes(&at("127.0.0.1:8435")), [""; 0]);
        assert_eq!(access(TokenFor::Writes).notes(&at("0.0.0.0:8435")), [""; 0]);
    }
}
