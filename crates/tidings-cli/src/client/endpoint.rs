//! Where an agent serves HTTP, as the user of a command says it.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use tidings_api::address::{is_loopback, parse_unix_socket_url, socket_url};
use tidings_api::input::trim_and_unquote;
use ureq::http::Uri;
use ureq::http::uri::Authority;

/// The place at which an agent serves HTTP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApiEndpoint {
    /// A host with its port, and the scheme if one is given.
    Network { scheme: Option<&'static str>, authority: Authority },
    /// The path of a Unix socket.
    UnixSocket(PathBuf),
}

/// The port of an API, unless its agent was given another one.
const DEFAULT_API_PORT: u16 = 8435;
/// The same for gossip.
pub(super) const DEFAULT_GOSSIP_PORT: u16 = 8434;

const HTTP: &str = "http";
const HTTPS: &str = "https";

impl ApiEndpoint {
    /// The same place. If no scheme was given, it is `https` where the user says whom to trust, and `http` elsewhere.
    pub(super) fn with_default_scheme(self, has_authority: bool) -> Self {
        let usual = if has_authority { HTTPS } else { HTTP };
        match self {
            Self::Network { scheme, authority } => {
                Self::Network { scheme: Some(scheme.unwrap_or(usual)), authority }
            }
            Self::UnixSocket(path) => Self::UnixSocket(path),
        }
    }

    /// If this is the usual port for gossip, the place on the same host where an API usually is.
    pub(super) fn swap_gossip_port_for_api_port(&self) -> Option<Self> {
        let Self::Network { authority, .. } = self else { return None };
        let host = authority.as_str().strip_suffix(&format!(":{DEFAULT_GOSSIP_PORT}"))?;
        format!("{host}:{DEFAULT_API_PORT}").parse().ok()
    }

    /// Whether a name server has to be asked for its address.
    pub(super) fn has_hostname(&self) -> bool {
        let Self::Network { authority, .. } = self else { return false };
        authority.host().trim_matches(['[', ']']).parse::<IpAddr>().is_err()
    }

    /// Whether it is asked over HTTPS.
    pub(super) fn is_https(&self) -> bool {
        matches!(self, Self::Network { scheme: Some(HTTPS), .. })
    }

    /// Whether others could read what is sent there: it goes to another machine, without encryption.
    pub(super) fn is_remote_plaintext(&self) -> bool {
        let Self::Network { authority, .. } = self else { return false };
        let host = authority.host();
        let literal = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        // 0.0.0.0, at which an agent may serve, leads to this machine when it is asked.
        let is_here = |ip: IpAddr| is_loopback(ip) || ip.is_unspecified();
        let is_here = literal.parse().map_or(host.eq_ignore_ascii_case("localhost"), is_here);
        !is_here && !self.is_https()
    }
}

impl FromStr for ApiEndpoint {
    type Err = String;

    /// Reads `HOST_LOOKUP_INTERVAL`, `HOST:PORT`, a URL or `unix:PATH`. Of several with commas between them, as an agent accepts them, it is the
    /// first one.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = trim_and_unquote(text)
            .split(',')
            .map(str::trim)
            .find(|text| !text.is_empty())
            .unwrap_or_default();
        if let Some(path) = parse_unix_socket_url(text) {
            return path
                .map(Self::UnixSocket)
                .ok_or_else(|| "unix: needs the path of a socket after it".to_owned());
        }
        let scheme = match text.split_once("://") {
            Some((HTTP, _)) => Some(HTTP),
            Some((HTTPS, _)) => Some(HTTPS),
            Some((scheme, _)) => {
                return Err(format!("{scheme}:// is not supported: use http:// or https://"));
            }
            None => None,
        };
        let url = match scheme {
            Some(_) => text.to_owned(),
            None => format!(
                "{HTTP}://{}",
                with_default_port(text).ok_or_else(|| INVALID_ENDPOINT_MESSAGE.to_owned())?
            ),
        };
        let uri: Uri = url.parse().map_err(|error| format!("{INVALID_ENDPOINT_MESSAGE}: {error}"))?;
        match uri.authority() {
            Some(authority) if matches!(uri.path(), "" | "/") && uri.query().is_none() => {
                Ok(Self::Network { scheme, authority: authority.clone() })
            }
            _ => Err("an agent has no path: end the URL after the port".to_owned()),
        }
    }
}

/// A host with the port that is given, or else with [`DEFAULT_API_PORT`].
fn with_default_port(text: &str) -> Option<String> {
    if let Some(address) = tidings::config::parse_address(text, DEFAULT_API_PORT) {
        return Some(address.to_string());
    }
    if text.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok()) {
        return Some(text.to_owned());
    }
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    // A number alone is a port.
    let is_host = text.chars().all(plain) && text.chars().any(|c| !c.is_ascii_digit());
    is_host.then(|| format!("{text}:{DEFAULT_API_PORT}"))
}

const INVALID_ENDPOINT_MESSAGE: &str = "neither HOST:PORT, nor an http:// or https:// URL, nor unix:PATH";

impl fmt::Display for ApiEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Network { scheme, authority } => write!(f, "{}://{authority}", scheme.unwrap_or(HTTP)),
            Self::UnixSocket(path) => f.write_str(&socket_url(path)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn api(text: &str) -> Result<String, String> {
        text.parse::<ApiEndpoint>().map(|api| api.to_string())
    }

    #[test]
    fn an_agent_is_named_by_address_url_or_socket() {
        assert_eq!(api("127.0.0.1:8435").as_deref(), Ok("http://127.0.0.1:8435"));
        assert_eq!(api("[::1]:8435").as_deref(), Ok("http://[::1]:8435"));
        assert_eq!(api("10.0.0.7").as_deref(), Ok("http://10.0.0.7:8435"));
        assert_eq!(api("[::1]").as_deref(), Ok("http://[::1]:8435"));
        assert_eq!(api("node-1.example").as_deref(), Ok("http://node-1.example:8435"));
        assert_eq!(api("http://localhost:8435/").as_deref(), Ok("http://localhost:8435"));
        assert_eq!(api("https://node-1.example").as_deref(), Ok("https://node-1.example"));
        assert_eq!(api("unix:/run/t.sock").as_deref(), Ok("unix:/run/t.sock"));
        assert_eq!(api("unix:/run/t.sock, 127.0.0.1:8435").as_deref(), Ok("unix:/run/t.sock"));
        for text in ["\"127.0.0.1:8435\"", " 127.0.0.1:8435\r\n", "' http://127.0.0.1:8435 '"] {
            assert_eq!(api(text).as_deref(), Ok("http://127.0.0.1:8435"), "{text:?}: as an agent reads it");
        }
    }

    #[test]
    fn what_names_no_agent_is_refused_with_the_fix() {
        assert_eq!(api("ftp://a:1").unwrap_err(), "ftp:// is not supported: use http:// or https://");
        assert_eq!(api("http://a:1/v1").unwrap_err(), "an agent has no path: end the URL after the port");
        for text in ["", ",", "8435", "a b", "a:b", "http://", "http:// :1", "unix:"] {
            assert!(api(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn the_scheme_follows_from_whom_to_trust_unless_it_is_given() {
        let asked = |text: &str, has_authority| {
            text.parse::<ApiEndpoint>().expect("a place").with_default_scheme(has_authority).to_string()
        };
        assert_eq!(asked("a:1", true), "https://a:1");
        assert_eq!(asked("a:1", false), "http://a:1");
        assert_eq!(asked("http://a:1", true), "http://a:1");
        assert_eq!(asked("https://a:1", false), "https://a:1");
    }

    #[test]
    fn the_port_for_gossip_is_beside_that_of_the_api() {
        let beside = |text: &str| {
            text.parse::<ApiEndpoint>()
                .expect("a place")
                .swap_gossip_port_for_api_port()
                .map(|api| api.to_string())
        };
        assert_eq!(beside("10.0.0.8:8434").as_deref(), Some("http://10.0.0.8:8435"));
        assert_eq!(beside("[::1]:8434").as_deref(), Some("http://[::1]:8435"));
        assert_eq!(
            (beside("10.0.0.8:18434"), beside("10.0.0.8"), beside("unix:/a:8434")),
            (None, None, None)
        );
    }

    #[test]
    fn only_plain_http_to_other_machines_is_open() {
        for (text, is_open) in [
            ("10.0.0.7:1", true),
            ("node-1.example:1", true),
            ("http://[fd00::7]:1", true),
            ("https://10.0.0.7:1", false),
            ("127.0.0.1:1", false),
            ("0.0.0.0:1", false),
            ("[::1]:1", false),
            ("LocalHost:1", false),
            ("unix:/a", false),
        ] {
            assert_eq!(
                text.parse::<ApiEndpoint>()
                    .expect("a place")
                    .with_default_scheme(false)
                    .is_remote_plaintext(),
                is_open,
                "{text}"
            );
        }
    }
}
