//! Addresses as users and platforms give them, with or without a port. In the place of an IP address, there can be a
//! host or a network interface.

use std::fmt;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::Path;
use std::time::Duration;

use tidings::{Error, Node};
use tidings_api::error::{CliError, ExitKind};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// The port for gossip, if none is given.
const DEFAULT_GOSSIP_PORT: u16 = 8434;

/// Where other nodes reach a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdvertiseAddress {
    /// At an address. Port 0 stands for the port that the node listens on.
    Literal(SocketAddr),
    /// At the address of a network interface, or of a host, of this name.
    InterfaceOrHost { name: String, port: u16 },
}

impl AdvertiseAddress {
    /// Reads `10.0.0.7:8434`, `[::1]`, `eth0`, `node-1.example:8434`. If the port is missing, it is the one that the
    /// node listens on.
    pub(super) fn parse(text: &str) -> Option<Self> {
        if let Some(address) = tidings::config::parse_address(text, 0) {
            return Some(Self::Literal(address));
        }
        let (name, port) =
            text.rsplit_once(':').map_or(Some((text, 0)), |(name, port)| Some((name, port.parse().ok()?)))?;
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        (!name.is_empty() && name.chars().all(plain))
            .then(|| Self::InterfaceOrHost { name: name.to_owned(), port })
    }

    /// Looks up the present addresses, those of IPv4 first. There are none if this is a network interface that has none
    /// now.
    pub(crate) fn resolve(&self) -> Result<Vec<SocketAddr>, CliError> {
        let (name, port) = match self {
            Self::Literal(address) => return Ok(vec![*address]),
            Self::InterfaceOrHost { name, port } => (name, *port),
        };
        let found = interface_addresses(name, port);
        if !found.is_empty() || interface_exists(name) {
            return Ok(found);
        }
        resolve_host(name, port).ok_or_else(|| {
            let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
            let names: Vec<_> = interfaces.into_iter().map(|interface| interface.name).collect();
            let fact = format!("advertise is {name}, which is neither a network interface of this machine nor a host that can be found");
            CliError::new(ExitKind::Failed, fact, format!("give an address, a host, or one of {}", sort_and_dedup(names).join(", ")))
        })
    }

    /// Does the same, and waits until there is an address: a machine may start its programs before its network.
    pub(crate) async fn wait_until_resolved(&self) -> Result<Vec<SocketAddr>, CliError> {
        let mut is_told = false;
        loop {
            let place = self.clone();
            let found = spawn_blocking(move || place.resolve()).await.expect("a look-up does not panic")?;
            if !found.is_empty() {
                return Ok(found);
            }
            if !std::mem::replace(&mut is_told, true) {
                tracing::warn!("{self}, which `advertise` names, has no address: waiting for one");
            }
            sleep(INTERFACE_POLL_INTERVAL).await;
        }
    }

    /// Has `node` advertise another address once this interface or host has lost the one that it advertises.
    pub(crate) async fn track_address_changes(self, node: Node) {
        let Self::InterfaceOrHost { name, port } = self else { return };
        let is_interface = interface_exists(&name) || !interface_addresses(&name, port).is_empty();
        let (every, patience) =
            if is_interface { (INTERFACE_POLL_INTERVAL, 12) } else { (HOST_LOOKUP_INTERVAL, 1) };
        let usual = node.address().is_ipv4();
        let mut missing = 0_u32;
        let mut said = Vec::new();
        loop {
            sleep(every).await;
            let name = name.clone();
            let look = move || {
                if is_interface { Some(interface_addresses(&name, port)) } else { resolve_host(&name, port) }
            };
            let found = spawn_blocking(look).await.ok().flatten().unwrap_or_default();
            let now = node.address();
            // Others may know this node by one IP version only. So it takes the other one only if that stays away.
            let has_usual = found.iter().any(|address| address.is_ipv4() == usual);
            missing = if has_usual { 0 } else { missing.saturating_add(1) };
            let version = usual == (missing <= patience);
            let mut fitting = found.iter().filter(|address| address.is_ipv4() == version);
            let is_here = fitting.clone().any(|address| address.ip() == now.ip());
            let trouble = match fitting.next().filter(|_| !is_here) {
                None => Vec::new(),
                Some(new) => match node.advertise(*new).await {
                    Ok(()) => {
                        tracing::info!(from = %now, to = %node.address(), "the advertised address has changed");
                        Vec::new()
                    }
                    Err(Error::Stopped) => return,
                    Err(error) => vec![
                        [Some(error.to_string()), error.suggested_fix()]
                            .into_iter()
                            .flatten()
                            .collect::<Vec<_>>()
                            .join(": "),
                    ],
                },
            };
            if trouble != said {
                trouble.iter().for_each(|trouble| tracing::warn!("{trouble}"));
                if node.set_warnings("advertise", trouble.clone()).await.is_err() {
                    return;
                }
                said = trouble;
            }
        }
    }
}

/// How often to look for the address of an interface, and for that of a host.
const INTERFACE_POLL_INTERVAL: Duration = Duration::from_millis(500);
const HOST_LOOKUP_INTERVAL: Duration = Duration::from_secs(30);

/// The addresses of a network interface that other machines can use. They can't use a link-local one, which needs the
/// name of the link.
fn interface_addresses(name: &str, port: u16) -> Vec<SocketAddr> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default().into_iter();
    let ips = interfaces.filter(|interface| interface.name == name).map(|interface| interface.ip());
    let is_told = |ip: &IpAddr| !matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local());
    sort_ipv4_first(ips.filter(is_told).map(|ip| (ip, port).into()))
}

/// Whether this machine has a network interface of this name, with an address or without one. Only Linux tells of the latter.
fn interface_exists(name: &str) -> bool {
    Path::new("/sys/class/net").join(name).join("address").exists()
}

/// The addresses of a host. `None` if it is not found.
fn resolve_host(name: &str, port: u16) -> Option<Vec<SocketAddr>> {
    let found = (name, port).to_socket_addrs().ok()?;
    Some(sort_ipv4_first(found)).filter(|all| !all.is_empty())
}

fn sort_ipv4_first(addresses: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut all: Vec<_> = addresses.collect();
    all.sort_by_key(SocketAddr::is_ipv6);
    all
}

impl fmt::Display for AdvertiseAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Literal(address) => write!(f, "{address}"),
            Self::InterfaceOrHost { name, port: 0 } => f.write_str(name),
            Self::InterfaceOrHost { name, port } => write!(f, "{name}:{port}"),
        }
    }
}

fn sort_and_dedup(mut names: Vec<String>) -> Vec<String> {
    names.sort_unstable();
    names.dedup();
    names
}

/// Reads an address to listen on.
pub(super) fn parse_listen_address(text: &str) -> Option<SocketAddr> {
    tidings::config::parse_address(text, DEFAULT_GOSSIP_PORT)
}

#[cfg(test)]
mod tests {
    use tidings_api::address::add_missing_ipv6_brackets;

    use super::*;

    #[test]
    fn places_are_read_as_they_are_written() {
        for (text, shown) in [
            ("10.0.0.7:8434", "10.0.0.7:8434"),
            ("[10.0.0.7]:8434", "10.0.0.7:8434"),
            ("10.0.0.7", "10.0.0.7:0"),
            ("[::1]", "[::1]:0"),
            ("eth0", "eth0"),
            ("node-1.example:8434", "node-1.example:8434"),
        ] {
            assert_eq!(AdvertiseAddress::parse(text).map(|place| place.to_string()).as_deref(), Some(shown));
        }
        for wrong in ["", ":1", "a b", "host:x", "http://a"] {
            assert_eq!(AdvertiseAddress::parse(wrong), None, "{wrong:?}");
        }
        assert_eq!(add_missing_ipv6_brackets("fd00::7:8434").as_deref(), Some("[fd00::7]:8434"));
        assert_eq!(add_missing_ipv6_brackets("10.0.0.7:8434"), None);
    }

    #[test]
    fn the_loopback_interface_has_its_address() {
        let all = if_addrs::get_if_addrs().expect("there are interfaces");
        let loopback = all.iter().find(|interface| interface.ip().is_loopback()).expect("loopback is one");
        let place = AdvertiseAddress::parse(&loopback.name).expect("a name");
        assert!(place.resolve().expect("it has an address")[0].ip().is_loopback());
        assert!(AdvertiseAddress::parse("no-such-interface.invalid").expect("a name").resolve().is_err());
    }
}
