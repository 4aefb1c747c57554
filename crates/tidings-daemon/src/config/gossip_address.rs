//! The `advertise` and `listen` settings: parses them, and resolves `advertise` to IP addresses.
//!
//! `advertise` may name a host or a network interface instead of an IP address. In that case a background
//! task follows changes of its address while the agent runs.

use std::fmt;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::Path;
use std::time::Duration;

use tidings::{Error, Node};
use tidings_api::error::{CliError, ExitKind};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// The gossip port to use if `listen` has none.
pub(crate) const DEFAULT_GOSSIP_PORT: u16 = 8434;

/// The value of the `advertise` setting: the address at which other nodes reach this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdvertiseAddress {
    /// A fixed IP address and port. Port 0 stands for the port that the node listens on.
    Literal(SocketAddr),
    /// The name of a network interface or host, whose address is looked up. Port 0 stands for the port that
    /// the node listens on.
    InterfaceOrHost { name: String, port: u16 },
}

impl AdvertiseAddress {
    /// Parses values such as `10.0.0.7:8434`, `[::1]`, `eth0` and `node-1.example:8434`. A missing port
    /// becomes 0, which stands for the listen port.
    pub(super) fn parse(text: &str) -> Option<Self> {
        if let Some(address) = tidings::config::parse_address(text, 0) {
            return Some(Self::Literal(address));
        }
        let (name, port) = match text.rsplit_once(':') {
            Some((name, port)) => (name, port.parse().ok()?),
            None => (text, 0),
        };
        let is_name_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        let is_valid_name = !name.is_empty() && name.chars().all(is_name_char);
        is_valid_name.then(|| Self::InterfaceOrHost { name: name.to_owned(), port })
    }

    /// Looks up the current addresses, with IPv4 addresses first. This may block on DNS.
    ///
    /// The list is empty if the setting names a network interface that currently has no address.
    pub(crate) fn resolve(&self) -> Result<Vec<SocketAddr>, CliError> {
        let (name, port) = match self {
            Self::Literal(address) => return Ok(vec![*address]),
            Self::InterfaceOrHost { name, port } => (name, *port),
        };
        let addresses = interface_addresses(name, port);
        if !addresses.is_empty() || interface_exists(name) {
            return Ok(addresses);
        }
        resolve_host(name, port).ok_or_else(|| {
            let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
            let interface_names: Vec<_> = interfaces.into_iter().map(|interface| interface.name).collect();
            let message = format!(
                "cannot advertise {name}: it is neither a network interface of this machine nor a hostname \
                 that resolves"
            );
            CliError::new(
                ExitKind::Failed,
                message,
                format!(
                    "set `advertise` to an IP address, a hostname, or one of these network interfaces: {}",
                    sort_and_dedup(interface_names).join(", ")
                ),
            )
        })
    }

    /// Like [`resolve`](Self::resolve), but does not block.
    pub(crate) async fn resolve_once(&self) -> Result<Vec<SocketAddr>, CliError> {
        let advertise = self.clone();
        spawn_blocking(move || advertise.resolve()).await.expect("a look-up does not panic")
    }

    /// Like [`resolve`](Self::resolve), but waits until there is at least one address, because a machine may
    /// start its programs before its network is up.
    pub(crate) async fn wait_until_resolved(&self) -> Result<Vec<SocketAddr>, CliError> {
        let mut has_warned = false;
        loop {
            let addresses = self.resolve_once().await?;
            if !addresses.is_empty() {
                return Ok(addresses);
            }
            if !has_warned {
                has_warned = true;
                tracing::warn!("waiting for {self} (the `advertise` setting) to get an IP address");
            }
            sleep(INTERFACE_POLL_INTERVAL).await;
        }
    }

    /// Periodically looks up the addresses of the configured interface or host. If the advertised address is
    /// no longer among them, makes `node` advertise a new address.
    ///
    /// If the very first answer differs, the node has started with an outdated saved one, and `correct` moves it.
    /// Returns at once if the setting is a literal address.
    pub(crate) async fn track_address_changes<F>(self, node: Node, correct: impl FnOnce(SocketAddr) -> F)
    where
        F: Future<Output = Result<(), Error>>,
    {
        let mut correct = Some(correct);
        let Self::InterfaceOrHost { name, port } = self else { return };
        let is_interface = interface_exists(&name) || !interface_addresses(&name, port).is_empty();
        let (poll_interval, max_missed_polls) =
            if is_interface { (INTERFACE_POLL_INTERVAL, 12) } else { (HOST_LOOKUP_INTERVAL, 1) };
        let prefers_ipv4 = node.address().is_ipv4();
        let mut missed_polls = 0_u32;
        let mut reported_warnings = Vec::new();
        // The node may have started with a saved address, so the first lookup comes early.
        let mut delay = INTERFACE_POLL_INTERVAL;
        loop {
            sleep(std::mem::replace(&mut delay, poll_interval)).await;
            let name = name.clone();
            let look_up = move || {
                if is_interface { Some(interface_addresses(&name, port)) } else { resolve_host(&name, port) }
            };
            let addresses = spawn_blocking(look_up).await.ok().flatten().unwrap_or_default();
            let current_address = node.address();
            // Other nodes may be able to reach this node over one IP version only. So switch to the other
            // version only after the original one has been missing for several polls.
            let has_preferred_family = addresses.iter().any(|address| address.is_ipv4() == prefers_ipv4);
            missed_polls = if has_preferred_family { 0 } else { missed_polls.saturating_add(1) };
            let use_ipv4 = if missed_polls <= max_missed_polls { prefers_ipv4 } else { !prefers_ipv4 };
            let mut candidate_addresses = addresses.iter().filter(|address| address.is_ipv4() == use_ipv4);
            let is_still_assigned =
                candidate_addresses.clone().any(|address| address.ip() == current_address.ip());
            let replacement_address = if is_still_assigned { None } else { candidate_addresses.next() };
            let correct = correct.take_if(|_| is_still_assigned || replacement_address.is_some());
            let move_to = async |address| match correct {
                Some(correct) => correct(address).await,
                None => node.advertise(address).await,
            };
            let warnings = match replacement_address {
                None => Vec::new(),
                Some(new_address) => match move_to(*new_address).await {
                    Ok(()) => {
                        tracing::info!(from = %current_address, to = %node.address(), "the advertised address has changed");
                        Vec::new()
                    }
                    Err(Error::Stopped) => return,
                    Err(error) => match error.suggested_fix() {
                        Some(fix) => vec![format!("{error}: {fix}")],
                        None => vec![error.to_string()],
                    },
                },
            };
            if warnings != reported_warnings {
                for warning in &warnings {
                    tracing::warn!("{warning}");
                }
                if node.set_warnings("advertise", warnings.clone()).await.is_err() {
                    return;
                }
                reported_warnings = warnings;
            }
        }
    }
}

/// How often the addresses of a network interface are read.
const INTERFACE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often a host name is resolved again.
const HOST_LOOKUP_INTERVAL: Duration = Duration::from_secs(30);

/// Returns the addresses of the network interface `name` that other machines can use, with IPv4 addresses
/// first.
///
/// IPv6 link-local addresses are left out, because they only work together with a scope ID.
fn interface_addresses(name: &str, port: u16) -> Vec<SocketAddr> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default().into_iter();
    let ips = interfaces.filter(|interface| interface.name == name).map(|interface| interface.ip());
    let is_routable = |ip: &IpAddr| !matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local());
    sort_ipv4_first(ips.filter(is_routable).map(|ip| (ip, port).into()))
}

/// Returns whether this machine has a network interface called `name`, even one without an address. Always
/// `false` on systems other than Linux.
fn interface_exists(name: &str) -> bool {
    Path::new("/sys/class/net").join(name).join("address").exists()
}

/// Resolves a host name, with IPv4 addresses first. Returns `None` if the host is not found.
fn resolve_host(name: &str, port: u16) -> Option<Vec<SocketAddr>> {
    let addresses = (name, port).to_socket_addrs().ok()?;
    Some(sort_ipv4_first(addresses)).filter(|sorted| !sorted.is_empty())
}

fn sort_ipv4_first(addresses: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut sorted: Vec<_> = addresses.collect();
    sorted.sort_by_key(SocketAddr::is_ipv6);
    sorted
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

/// Parses the `listen` setting: an IP address with an optional port, which defaults to
/// [`DEFAULT_GOSSIP_PORT`].
pub(super) fn parse_listen_address(text: &str) -> Option<SocketAddr> {
    tidings::config::parse_address(text, DEFAULT_GOSSIP_PORT)
}

#[cfg(test)]
mod tests {
    use tidings_api::listen_address::add_missing_ipv6_brackets;

    use super::*;

    #[test]
    fn parses_addresses_hosts_and_interface_names() {
        for (text, expected) in [
            ("10.0.0.7:8434", "10.0.0.7:8434"),
            ("[10.0.0.7]:8434", "10.0.0.7:8434"),
            ("10.0.0.7", "10.0.0.7:0"),
            ("[::1]", "[::1]:0"),
            ("eth0", "eth0"),
            ("node-1.example:8434", "node-1.example:8434"),
        ] {
            assert_eq!(
                AdvertiseAddress::parse(text).map(|advertise| advertise.to_string()).as_deref(),
                Some(expected)
            );
        }
        for invalid in ["", ":1", "a b", "host:x", "http://a"] {
            assert_eq!(AdvertiseAddress::parse(invalid), None, "{invalid:?}");
        }
        assert_eq!(add_missing_ipv6_brackets("fd00::7:8434").as_deref(), Some("[fd00::7]:8434"));
        assert_eq!(add_missing_ipv6_brackets("10.0.0.7:8434"), None);
    }

    #[test]
    fn resolves_the_loopback_interface_name_to_an_address() {
        let interfaces = if_addrs::get_if_addrs().expect("there are interfaces");
        let loopback =
            interfaces.iter().find(|interface| interface.ip().is_loopback()).expect("loopback is one");
        let advertise = AdvertiseAddress::parse(&loopback.name).expect("a name");
        assert!(advertise.resolve().expect("it has an address")[0].ip().is_loopback());
        assert!(AdvertiseAddress::parse("no-such-interface.invalid").expect("a name").resolve().is_err());
    }
}
