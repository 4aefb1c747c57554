//! Resolves the host name of a service instance to the one IP address that lookups return.

use std::io;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::services::health_check::CheckError;
use crate::services::local_instance::LocalInstance;

/// How long a registration, a reload or the agent's start waits for host names. After that, the instance is
/// registered without a new address, and its name is resolved in the background.
const REGISTRATION_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long each address of a name has to accept a connection, when one of several has to be chosen.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of addresses of one name that are tried.
const MAX_ADDRESSES_TO_TRY: usize = 8;

/// Bounds the threads that a hanging resolver can block, because saving to disk needs the same thread pool.
static RESOLVER_THREADS: Semaphore = Semaphore::const_new(32);

/// One lookup of an instance's host name.
#[derive(Debug)]
pub(super) struct HostnameLookup {
    pub(super) hostname: String,
    /// The instance's address so far. It is kept for as long as the name has it, so that the order of DNS
    /// records does not matter.
    pub(super) current_address: Option<IpAddr>,
    /// If set, and the name has several addresses, one that accepts connections on this port is preferred.
    pub(super) port_to_try: Option<u16>,
}

impl HostnameLookup {
    /// Resolves the name. The error is inconclusive unless the resolver says that the name has no address.
    pub(super) async fn run(&self) -> Result<IpAddr, CheckError> {
        let reason = format!("cannot resolve the host name {}", self.hostname);
        let addresses = resolve(self.hostname.clone()).await;
        let addresses = addresses.map_err(|error| CheckError::from_lookup_error(&reason, error))?;
        self.choose(addresses).await.ok_or_else(|| CheckError::new(reason, "it has no usable address"))
    }

    async fn choose(&self, mut addresses: Vec<IpAddr>) -> Option<IpAddr> {
        addresses.retain(|ip| !ip.is_unspecified() && !ip.is_multicast());
        // IPv4 comes first, because more clients can use it.
        addresses.sort_by_key(|ip| (Some(*ip) != self.current_address, ip.is_ipv6()));
        addresses.dedup();
        addresses.truncate(MAX_ADDRESSES_TO_TRY);
        if let Some(port) = self.port_to_try.filter(|_| addresses.len() > 1) {
            let connect = |ip: &IpAddr| timeout(CONNECT_TIMEOUT, TcpStream::connect((*ip, port)));
            let attempts = join_all(addresses.iter().map(connect)).await;
            let accepting = attempts.iter().position(|attempt| matches!(attempt, Ok(Ok(_))));
            return addresses.get(accepting.unwrap_or(0)).copied();
        }
        addresses.first().copied()
    }
}

async fn resolve(hostname: String) -> io::Result<Vec<IpAddr>> {
    let permit = RESOLVER_THREADS.acquire().await;
    let lookup = spawn_blocking(move || {
        // The thread stays blocked even if the caller gives up.
        let _permit = permit;
        Ok((hostname.as_str(), 0).to_socket_addrs()?.map(|address| address.ip()).collect())
    });
    lookup.await?
}

impl LocalInstance {
    /// Gives the instance the address of its host name, if it has one that resolves in time.
    /// `current_address` is the address that the instance has been published with so far. Returns whether the name
    /// has resolved.
    pub(super) async fn resolve_hostname(&mut self, current_address: Option<IpAddr>) -> bool {
        let Some(hostname) = self.hostname.clone() else { return false };
        let has_probe = self.check_schedule().is_some_and(|schedule| schedule.ttl().is_none())
            || self
                .consul_instance()
                .is_some_and(|consul| consul.checks().iter().any(|check| !check.is_ttl()));
        let port_to_try = (has_probe && current_address.is_none()).then_some(self.registration.port);
        let lookup = HostnameLookup { hostname, current_address, port_to_try };
        let Ok(Ok(ip)) = timeout(REGISTRATION_LOOKUP_TIMEOUT, lookup.run()).await else { return false };
        self.set_resolved_address(ip);
        true
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};

    use super::*;

    const IPV4: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
    const IPV6: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);

    async fn choose(
        addresses: &[IpAddr],
        current_address: Option<IpAddr>,
        port_to_try: Option<u16>,
    ) -> Option<IpAddr> {
        HostnameLookup { hostname: String::new(), current_address, port_to_try }
            .choose(addresses.to_vec())
            .await
    }

    #[tokio::test]
    async fn keeps_the_current_address_and_otherwise_prefers_ipv4() {
        assert_eq!(choose(&[IPV6, IPV4], None, None).await, Some(IPV4));
        assert_eq!(choose(&[IPV4, IPV6], Some(IPV6), None).await, Some(IPV6));
        assert_eq!(choose(&[IPV4], Some(IPV6), None).await, Some(IPV4));
        assert_eq!(choose(&[Ipv4Addr::UNSPECIFIED.into()], None, None).await, None);
    }

    #[tokio::test]
    async fn leaves_an_address_that_refuses_connections_for_one_that_accepts_them() {
        let listener = TcpListener::bind((IPV4, 0)).expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        assert_eq!(choose(&[IPV6, IPV4], Some(IPV6), Some(port)).await, Some(IPV4));
    }
}
