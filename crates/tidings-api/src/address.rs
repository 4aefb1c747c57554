//! Addresses: where an agent serves HTTP, and checks that apply to any address.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::input::{parse_list, parse_path};

/// Where an agent serves HTTP. There is one place at least.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiAddress {
    pub address: Option<SocketAddr>,
    /// The path of the Unix socket.
    pub unix_socket: Option<PathBuf>,
}

impl ApiAddress {
    /// Reads a text or a list with an address, a Unix socket, or one of each. `https://` is accepted if the agent
    /// `has_certificate`.
    pub fn parse(given: &Value, has_certificate: bool) -> Option<Self> {
        let mut served = Self { address: None, unix_socket: None };
        for text in parse_list(given)? {
            let is_second = match parse_unix_socket_url(text) {
                Some(path) => served.unix_socket.replace(path?).is_some(),
                None => served.address.replace(parse_http_address(text, has_certificate)?).is_some(),
            };
            if is_second {
                return None;
            }
        }
        (served.address.is_some() || served.unix_socket.is_some()).then_some(served)
    }

    /// As it is given: a text, or a list if there are two places.
    pub fn to_json(&self) -> Value {
        match (&self.address, self.socket_url()) {
            (Some(address), Some(socket)) => json!([address, socket]),
            (Some(address), None) => json!(address),
            (None, socket) => json!(socket),
        }
    }

    /// The Unix socket as commands take it: `unix:PATH`.
    pub fn socket_url(&self) -> Option<String> {
        self.unix_socket.as_ref().map(|path| socket_url(path))
    }

    /// Whether each place of `other` is also one of these.
    pub fn includes(&self, other: &Self) -> bool {
        (other.address.is_none() || self.address == other.address)
            && (other.unix_socket.is_none() || self.unix_socket == other.unix_socket)
    }
}

impl fmt::Display for ApiAddress {
    /// Writes the address. Where there is none, it writes the Unix socket.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.address, self.socket_url()) {
            (Some(address), _) => write!(f, "{address}"),
            (None, Some(socket)) => f.write_str(&socket),
            (None, None) => Ok(()),
        }
    }
}

/// The Unix socket `path` as commands take it.
pub fn socket_url(path: &Path) -> String {
    format!("unix:{}", path.display())
}

/// The path in `unix:PATH` or `unix://PATH`. The outer `None` says that `text` names no Unix socket, and the inner one
/// that its path can't be one.
pub fn parse_unix_socket_url(text: &str) -> Option<Option<PathBuf>> {
    let rest = text.strip_prefix("unix:")?;
    Some(parse_path(rest.strip_prefix("//").unwrap_or(rest)))
}

fn parse_http_address(text: &str, has_certificate: bool) -> Option<SocketAddr> {
    let rest =
        text.strip_prefix("http://").or_else(|| text.strip_prefix("https://").filter(|_| has_certificate));
    let authority = rest.map(|rest| rest.strip_suffix('/').unwrap_or(rest));
    tidings::config::parse_address(authority.unwrap_or(text), 8435)
}

/// `text` with the brackets that it lacks, if it is an IPv6 address with a port. `None` if it lacks none.
pub fn add_missing_ipv6_brackets(text: &str) -> Option<String> {
    let (ip, port) = text.rsplit_once(':')?;
    let is_one = !text.starts_with('[') && ip.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6());
    (is_one && port.parse::<u16>().is_ok()).then(|| format!("[{ip}]:{port}"))
}

/// Whether only this machine can be at `ip`.
pub fn is_loopback(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(given: &Value) -> Option<Value> {
        ApiAddress::parse(given, false).map(|served| served.to_json())
    }

    #[test]
    fn an_address_and_a_socket_may_be_given() {
        let both = json!(["127.0.0.1:1", "unix:/run/t.sock"]);
        for (given, shown) in [
            (json!("127.0.0.1:1"), json!("127.0.0.1:1")),
            (json!("http://127.0.0.1:1/"), json!("127.0.0.1:1")),
            (json!("unix:/run/t.sock"), json!("unix:/run/t.sock")),
            (json!("unix:///run/t.sock"), json!("unix:/run/t.sock")),
            (json!("unix:/run/t.sock, 127.0.0.1:1"), both.clone()),
            (both.clone(), both.clone()),
        ] {
            assert_eq!(read(&given), Some(shown), "{given}");
        }
    }

    #[test]
    fn two_of_a_kind_and_what_is_none_are_refused() {
        for given in [
            json!(""),
            json!([]),
            json!("unix:"),
            json!(["127.0.0.1:1", "127.0.0.1:2"]),
            json!(["unix:/a", "unix:/b"]),
            json!("http://localhost:1"),
            json!("https://127.0.0.1:1"),
            json!(["127.0.0.1:1", 5]),
        ] {
            assert_eq!(read(&given), None, "{given}");
        }
        assert!(ApiAddress::parse(&json!("https://127.0.0.1:1"), true).is_some());
    }

    #[test]
    fn a_part_is_included() {
        let served = |text: &str| ApiAddress::parse(&json!(text), false).expect("places");
        let both = served("127.0.0.1:1,unix:/a");
        for (other, is_included) in
            [("unix:/a", true), ("127.0.0.1:1", true), ("unix:/b", false), ("127.0.0.1:2,unix:/a", false)]
        {
            assert_eq!(both.includes(&served(other)), is_included, "{other}");
        }
        assert!(!served("unix:/a").includes(&both));
    }
}
