//! Parses the value of `--api`, which tells a command how to reach the agent.
//!
//! The value may be a host with an optional port, an HTTP or HTTPS URL, or a Unix socket.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use tidings_api::listen_address::{
    format_unix_socket_url, is_loopback, parse_server_address, parse_unix_socket_url,
};
use tidings_api::user_input::trim_and_unquote;
use ureq::http::Uri;
use ureq::http::uri::Authority;

/// The endpoint at which the client reaches an agent's HTTP API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApiEndpoint {
    /// A TCP endpoint. `scheme` is `None` if the user did not specify one.
    Tcp { scheme: Option<&'static str>, authority: Authority },
    /// The path of a Unix socket.
    UnixSocket(PathBuf),
}

/// The default port of the HTTP API.
const DEFAULT_API_PORT: u16 = 8435;
/// The default port for gossip.
pub(super) const DEFAULT_GOSSIP_PORT: u16 = 8434;

const HTTP: &str = "http";
const HTTPS: &str = "https";

impl ApiEndpoint {
    /// Fills in the scheme if the user gave none: `https` if `has_custom_ca` is true (`--api-ca`), and `http`
    /// otherwise.
    pub(super) fn with_default_scheme(self, has_custom_ca: bool) -> Self {
        let default_scheme = if has_custom_ca { HTTPS } else { HTTP };
        match self {
            Self::Tcp { scheme, authority } => {
                Self::Tcp { scheme: Some(scheme.unwrap_or(default_scheme)), authority }
            }
            Self::UnixSocket(path) => Self::UnixSocket(path),
        }
    }

    /// If this endpoint has the default gossip port, returns the same host with the default API port.
    /// Otherwise returns `None`.
    pub(super) fn swap_gossip_port_for_api_port(&self) -> Option<Self> {
        let Self::Tcp { scheme, authority } = self else { return None };
        let host = authority.as_str().strip_suffix(&format!(":{DEFAULT_GOSSIP_PORT}"))?;
        Some(Self::Tcp { scheme: *scheme, authority: format!("{host}:{DEFAULT_API_PORT}").parse().ok()? })
    }

    /// Returns whether the host is a name that needs a DNS lookup, rather than an IP address.
    pub(super) fn has_hostname(&self) -> bool {
        let Self::Tcp { authority, .. } = self else { return false };
        authority.host().trim_matches(['[', ']']).parse::<IpAddr>().is_err()
    }

    /// Returns whether requests to this endpoint use HTTPS.
    pub(super) fn is_https(&self) -> bool {
        matches!(self, Self::Tcp { scheme: Some(HTTPS), .. })
    }

    /// Returns whether requests to this endpoint travel to another machine unencrypted.
    pub(super) fn is_remote_plaintext(&self) -> bool {
        self.is_remote() && !self.is_https()
    }

    /// Returns whether the host is anything other than a loopback address or `localhost`.
    pub(super) fn is_remote(&self) -> bool {
        let Self::Tcp { authority, .. } = self else { return false };
        let host = authority.host();
        let unbracketed_host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        // An agent may listen on 0.0.0.0, and connecting to that address reaches this machine.
        let is_local_ip = |ip: IpAddr| is_loopback(ip) || ip.is_unspecified();
        let is_local = unbracketed_host.parse().map_or(host.eq_ignore_ascii_case("localhost"), is_local_ip);
        !is_local
    }
}

impl FromStr for ApiEndpoint {
    type Err = String;

    /// Parses `HOST`, `HOST:PORT`, a URL or `unix:PATH`. A comma-separated list is also accepted, as in the
    /// agent's own `api` setting, but only its first item is used.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = trim_and_unquote(text)
            .split(',')
            .map(str::trim)
            .find(|text| !text.is_empty())
            .unwrap_or_default();
        if let Some(path) = parse_unix_socket_url(text) {
            return path
                .map(Self::UnixSocket)
                .ok_or_else(|| "the socket path is missing: use unix:PATH".to_owned());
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
                Ok(Self::Tcp { scheme, authority: authority.clone() })
            }
            _ => Err("the URL must not have a path or a query: end it after the port".to_owned()),
        }
    }
}

/// Returns `text` as `HOST:PORT`, adding [`DEFAULT_API_PORT`] if it has no port. Returns `None` if `text` is
/// not a valid host.
fn with_default_port(text: &str) -> Option<String> {
    if let Some(address) = parse_server_address(text, DEFAULT_API_PORT) {
        return Some(address.to_string());
    }
    if text.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok()) {
        return Some(text.to_owned());
    }
    let is_hostname_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    // A bare number is a port, not a host name.
    let is_hostname = text.chars().all(is_hostname_char) && text.chars().any(|c| !c.is_ascii_digit());
    is_hostname.then(|| format!("{text}:{DEFAULT_API_PORT}"))
}

const INVALID_ENDPOINT_MESSAGE: &str = "expected HOST, HOST:PORT, an http:// or https:// URL, or unix:PATH";

impl fmt::Display for ApiEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { scheme, authority } => write!(f, "{}://{authority}", scheme.unwrap_or(HTTP)),
            Self::UnixSocket(path) => f.write_str(&format_unix_socket_url(path)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_and_format(text: &str) -> Result<String, String> {
        text.parse::<ApiEndpoint>().map(|endpoint| endpoint.to_string())
    }

    #[test]
    fn parses_addresses_urls_and_unix_sockets() {
        assert_eq!(parse_and_format("127.0.0.1:8435").as_deref(), Ok("http://127.0.0.1:8435"));
        assert_eq!(parse_and_format("[::1]:8435").as_deref(), Ok("http://[::1]:8435"));
        assert_eq!(parse_and_format("10.0.0.7").as_deref(), Ok("http://10.0.0.7:8435"));
        assert_eq!(parse_and_format("[::1]").as_deref(), Ok("http://[::1]:8435"));
        assert_eq!(parse_and_format("node-1.example").as_deref(), Ok("http://node-1.example:8435"));
        assert_eq!(parse_and_format("http://localhost:8435/").as_deref(), Ok("http://localhost:8435"));
        assert_eq!(parse_and_format("https://node-1.example").as_deref(), Ok("https://node-1.example"));
        assert_eq!(parse_and_format("unix:/run/t.sock").as_deref(), Ok("unix:/run/t.sock"));
        assert_eq!(parse_and_format("unix:/run/t.sock, 127.0.0.1:8435").as_deref(), Ok("unix:/run/t.sock"));
        for text in ["\"127.0.0.1:8435\"", " 127.0.0.1:8435\r\n", "' http://127.0.0.1:8435 '"] {
            assert_eq!(
                parse_and_format(text).as_deref(),
                Ok("http://127.0.0.1:8435"),
                "{text:?}: as an agent reads it"
            );
        }
    }

    #[test]
    fn rejects_invalid_endpoints_with_a_suggested_fix() {
        assert_eq!(
            parse_and_format("ftp://a:1").unwrap_err(),
            "ftp:// is not supported: use http:// or https://"
        );
        assert_eq!(
            parse_and_format("http://a:1/v1").unwrap_err(),
            "the URL must not have a path or a query: end it after the port"
        );
        for text in ["", ",", "8435", "a b", "a:b", "http://", "http:// :1", "unix:"] {
            assert!(parse_and_format(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn defaults_to_https_only_with_a_custom_ca() {
        let url_for = |text: &str, has_custom_ca| {
            text.parse::<ApiEndpoint>()
                .expect("a valid endpoint")
                .with_default_scheme(has_custom_ca)
                .to_string()
        };
        assert_eq!(url_for("a:1", true), "https://a:1");
        assert_eq!(url_for("a:1", false), "http://a:1");
        assert_eq!(url_for("http://a:1", true), "http://a:1");
        assert_eq!(url_for("https://a:1", false), "https://a:1");
    }

    #[test]
    fn swaps_only_the_default_gossip_port_for_the_api_port() {
        let swap_port = |text: &str| {
            text.parse::<ApiEndpoint>()
                .expect("a valid endpoint")
                .swap_gossip_port_for_api_port()
                .map(|endpoint| endpoint.to_string())
        };
        assert_eq!(swap_port("10.0.0.8:8434").as_deref(), Some("http://10.0.0.8:8435"));
        assert_eq!(swap_port("[::1]:8434").as_deref(), Some("http://[::1]:8435"));
        assert_eq!(
            (swap_port("10.0.0.8:18434"), swap_port("10.0.0.8"), swap_port("unix:/a:8434")),
            (None, None, None)
        );
    }

    #[test]
    fn only_http_to_other_machines_counts_as_remote_plaintext() {
        for (text, expected) in [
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
                    .expect("a valid endpoint")
                    .with_default_scheme(false)
                    .is_remote_plaintext(),
                expected,
                "{text}"
            );
        }
    }
}
