//! Parses the seeds of a Cassandra cluster, and resolves their host names.
//!
//! The observer's driver resolves the seeds at startup and then periodically, so that it follows changes in
//! DNS.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::join_all;
use tidings_api::listen_address::add_missing_ipv6_brackets;
use tidings_api::user_input::trim_and_unquote;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::config::cassandra::{DEFAULT_INTERNODE_PORT, parse_ip_address};

/// How long one name lookup may take. It leaves the system's resolver time to fall back to a second server.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The host and internode port of a Cassandra node to contact first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CassandraSeed {
    host: String,
    port: u16,
}

impl CassandraSeed {
    /// Parses `HOST` or `HOST:PORT`, where the host is a name or an IP address. The error says how to correct
    /// the value.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let text = trim_and_unquote(text);
        if let Some(address) =
            parse_ip_address(text, DEFAULT_INTERNODE_PORT).filter(|address| address.port() != 0)
        {
            return Ok(Self { host: address.ip().to_string(), port: address.port() });
        }
        if let Some(address) = add_missing_ipv6_brackets(text) {
            return Err(format!("an IPv6 address with a port must be in brackets: {address}"));
        }
        let (host, port) = text.rsplit_once(':').unwrap_or((text, "7000"));
        let is_name_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        let is_valid_host = !host.is_empty() && host.chars().all(is_name_char);
        match port.parse() {
            Ok(port) if port != 0 && is_valid_host => Ok(Self { host: host.to_owned(), port }),
            _ => {
                Err("use a hostname or an IP address, such as 10.0.0.7, db-1.example:7000 or [fd00::7]:7000"
                    .to_owned())
            }
        }
    }

    async fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        let addresses = timeout(LOOKUP_TIMEOUT, lookup_host((self.host.as_str(), self.port))).await??;
        Ok(addresses.collect())
    }
}

impl fmt::Display for CassandraSeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.parse::<IpAddr>() {
            Ok(ip) => SocketAddr::new(ip, self.port).fmt(f),
            Err(_) => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

/// The result of resolving all seeds.
#[derive(Debug, Default)]
pub(crate) struct ResolvedSeeds {
    /// The resolved addresses, without duplicates. IPv4 addresses come first, because Cassandra usually
    /// listens on IPv4 if its host has both IPv4 and IPv6.
    pub(crate) addresses: Vec<SocketAddr>,
    /// A message for each seed that did not resolve.
    pub(crate) errors: Vec<String>,
}

/// Resolves all seeds concurrently. A seed that does not resolve does not affect the others.
pub(crate) async fn resolve_all(seeds: &[CassandraSeed]) -> ResolvedSeeds {
    let results = join_all(seeds.iter().map(CassandraSeed::resolve)).await;
    let mut resolved = ResolvedSeeds::default();
    for (seed, result) in seeds.iter().zip(results) {
        match result {
            Ok(addresses) => {
                for address in addresses {
                    if !resolved.addresses.contains(&address) {
                        resolved.addresses.push(address);
                    }
                }
            }
            Err(error) => resolved.errors.push(format!("cannot resolve the hostname {}: {error}", seed.host)),
        }
    }
    resolved.addresses.sort_by_key(SocketAddr::is_ipv6);
    resolved
}

#[cfg(test)]
impl CassandraSeed {
    /// Returns a seed whose lookup fails without contacting a DNS server.
    pub(crate) fn unresolvable() -> Self {
        Self { host: "db\0".to_owned(), port: DEFAULT_INTERNODE_PORT }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_seeds_with_and_without_a_port() {
        for (text, expected) in [
            ("10.0.0.7", "10.0.0.7:7000"),
            (" 10.0.0.7:7001 ", "10.0.0.7:7001"),
            ("fd00::7", "[fd00::7]:7000"),
            ("[fd00::7]:7001", "[fd00::7]:7001"),
            ("db-1.example", "db-1.example:7000"),
            ("db-1.example:7001", "db-1.example:7001"),
        ] {
            assert_eq!(CassandraSeed::parse(text).map(|seed| seed.to_string()).as_deref(), Ok(expected));
        }
        for (invalid, expected_error) in [
            ("", "use a hostname"),
            ("a b", "use a hostname"),
            ("db-1:0", "use a hostname"),
            ("10.0.0.7:0", "use a hostname"),
            ("http://db-1:7000", "use a hostname"),
            ("fd00::7:17000", "must be in brackets: [fd00::7]:17000"),
        ] {
            assert!(
                CassandraSeed::parse(invalid).is_err_and(|error| error.contains(expected_error)),
                "{invalid:?}"
            );
        }
    }
}
