//! Parses and formats the addresses on which an agent serves its HTTP API.
//!
//! The daemon's configuration and the client's `--api` flag share this syntax. The module also has small
//! helpers for IP addresses in general.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::user_input::{parse_list, parse_path};

/// The listeners of an agent's HTTP API: a TCP address, a Unix socket, or both. At least one is set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiAddress {
    /// The TCP address, or `None` if the agent serves only on a Unix socket.
    pub tcp_address: Option<SocketAddr>,
    /// The path of the Unix socket, or `None` if the agent serves only on TCP.
    pub unix_socket: Option<PathBuf>,
}

impl ApiAddress {
    /// Parses the `api` setting: a string or a list that contains a TCP address, a Unix socket, or one of
    /// each.
    ///
    /// The scheme `https://` is accepted only if `has_certificate` is true, meaning that a TLS certificate is
    /// configured. Returns `None` for invalid input.
    pub fn parse(setting: &Value, has_certificate: bool) -> Option<Self> {
        let mut api_address = Self { tcp_address: None, unix_socket: None };
        for text in parse_list(setting)? {
            let is_duplicate = match parse_unix_socket_url(text) {
                Some(path) => api_address.unix_socket.replace(path?).is_some(),
                None => api_address.tcp_address.replace(parse_http_address(text, has_certificate)?).is_some(),
            };
            if is_duplicate {
                return None;
            }
        }
        (api_address.tcp_address.is_some() || api_address.unix_socket.is_some()).then_some(api_address)
    }

    /// Returns the value as a configuration file would have it: a string for one listener, or a list for two.
    pub fn to_json(&self) -> Value {
        match (&self.tcp_address, self.unix_socket_url()) {
            (Some(address), Some(socket)) => json!([address, socket]),
            (Some(address), None) => json!(address),
            (None, socket) => json!(socket),
        }
    }

    /// Returns the Unix socket, if there is one, in the form `unix:PATH` that `--api` accepts.
    pub fn unix_socket_url(&self) -> Option<String> {
        self.unix_socket.as_ref().map(|path| format_unix_socket_url(path))
    }

    /// Returns whether every listener of `other` is also a listener of `self`.
    pub fn includes_listeners_of(&self, other: &Self) -> bool {
        (other.tcp_address.is_none() || self.tcp_address == other.tcp_address)
            && (other.unix_socket.is_none() || self.unix_socket == other.unix_socket)
    }
}

impl fmt::Display for ApiAddress {
    /// Writes the TCP address, or the Unix socket if there is no TCP address.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.tcp_address, self.unix_socket_url()) {
            (Some(address), _) => write!(f, "{address}"),
            (None, Some(socket)) => f.write_str(&socket),
            (None, None) => Ok(()),
        }
    }
}

/// Formats the path of a Unix socket as `unix:PATH`, the form that `--api` accepts.
pub fn format_unix_socket_url(path: &Path) -> String {
    format!("unix:{}", path.display())
}

/// Extracts the path from `unix:PATH` or `unix://PATH`.
///
/// Returns `None` if `text` does not start with `unix:`, and `Some(None)` if it does but the path is invalid.
pub fn parse_unix_socket_url(text: &str) -> Option<Option<PathBuf>> {
    let path = text.strip_prefix("unix:")?;
    Some(parse_path(path.strip_prefix("//").unwrap_or(path)))
}

fn parse_http_address(text: &str, has_certificate: bool) -> Option<SocketAddr> {
    let without_scheme =
        text.strip_prefix("http://").or_else(|| text.strip_prefix("https://").filter(|_| has_certificate));
    let authority =
        without_scheme.map(|without_scheme| without_scheme.strip_suffix('/').unwrap_or(without_scheme));
    match authority {
        Some(authority) => tidings::config::parse_address(authority, 8435),
        None => parse_server_address(text, 8435),
    }
}

/// Parses the address of the HTTP, DNS or Consul server: `IP`, `IP:PORT` or `:PORT`.
///
/// `:PORT` means loopback rather than all interfaces, because these servers need no credentials by default.
pub fn parse_server_address(text: &str, default_port: u16) -> Option<SocketAddr> {
    match parse_port_only(text) {
        Some(port) => Some((Ipv4Addr::LOCALHOST, port).into()),
        None => tidings::config::parse_address(text, default_port),
    }
}

/// Returns the port if `text` has the form `:PORT`.
pub fn parse_port_only(text: &str) -> Option<u16> {
    text.strip_prefix(':')?.parse().ok()
}

/// Rewrites an IPv6 address with a port but without brackets, so that `::1:80` becomes `[::1]:80`. Returns
/// `None` for any other text.
pub fn add_missing_ipv6_brackets(text: &str) -> Option<String> {
    let (ip, port) = text.rsplit_once(':')?;
    let is_bare_ipv6 = !text.starts_with('[') && ip.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6());
    (is_bare_ipv6 && port.parse::<u16>().is_ok()).then(|| format!("[{ip}]:{port}"))
}

/// Returns whether `ip` is a loopback address, including IPv4 loopback addresses that are mapped to IPv6.
pub fn is_loopback(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_to_json(setting: &Value) -> Option<Value> {
        ApiAddress::parse(setting, false).map(|api_address| api_address.to_json())
    }

    #[test]
    fn accepts_a_tcp_address_a_unix_socket_or_both() {
        let tcp_and_unix = json!(["127.0.0.1:1", "unix:/run/t.sock"]);
        for (setting, expected) in [
            (json!("127.0.0.1:1"), json!("127.0.0.1:1")),
            (json!("http://127.0.0.1:1/"), json!("127.0.0.1:1")),
            (json!("unix:/run/t.sock"), json!("unix:/run/t.sock")),
            (json!("unix:///run/t.sock"), json!("unix:/run/t.sock")),
            (json!("unix:/run/t.sock, 127.0.0.1:1"), tcp_and_unix.clone()),
            (tcp_and_unix.clone(), tcp_and_unix.clone()),
        ] {
            assert_eq!(parse_to_json(&setting), Some(expected), "{setting}");
        }
    }

    #[test]
    fn rejects_empty_duplicate_and_malformed_addresses() {
        for setting in [
            json!(""),
            json!([]),
            json!("unix:"),
            json!(["127.0.0.1:1", "127.0.0.1:2"]),
            json!(["unix:/a", "unix:/b"]),
            json!("http://localhost:1"),
            json!("https://127.0.0.1:1"),
            json!(["127.0.0.1:1", 5]),
        ] {
            assert_eq!(parse_to_json(&setting), None, "{setting}");
        }
        assert!(ApiAddress::parse(&json!("https://127.0.0.1:1"), true).is_some());
    }

    #[test]
    fn includes_listeners_of_requires_every_listener() {
        let parse_address = |text: &str| ApiAddress::parse(&json!(text), false).expect("a valid address");
        let tcp_and_unix = parse_address("127.0.0.1:1,unix:/a");
        for (other, is_included) in
            [("unix:/a", true), ("127.0.0.1:1", true), ("unix:/b", false), ("127.0.0.1:2,unix:/a", false)]
        {
            assert_eq!(tcp_and_unix.includes_listeners_of(&parse_address(other)), is_included, "{other}");
        }
        assert!(!parse_address("unix:/a").includes_listeners_of(&tcp_and_unix));
    }
}
