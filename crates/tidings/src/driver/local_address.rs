//! Tracks this node's own address, and moves the node when its machine gets another one, such as a new DHCP
//! lease.
//!
//! A node that chose its listen address automatically rebinds its sockets and announces the new address to
//! the cluster. A node with a configured address only warns when the machine loses that address.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use tidings_core::Gossiper;
use tidings_services::NodeDescription;
use tokio::time::Instant;

use super::alias_sockets::AliasSockets;
use super::own_description::publish_own_description;
use super::{Driver, SeedRetrySocket};
use crate::diagnostics::socket_errors::SocketErrors;
use crate::diagnostics::status_builder::DriverStats;
use crate::error::Error;
use crate::net::{is_local_ip, socket_address_family, source_address};
use crate::runtime::clock::Clock;
use crate::seeds::ContactPoints;
use crate::transport::binding::{bind_sockets, choose_advertised_address};
use crate::transport::socket::{DatagramSocket, StreamListener};

/// The minimum and maximum time between two checks that the machine still has the node's address. Within this
/// range, the check runs whenever the driver's timer fires for another reason.
const ADDRESS_CHECK_INTERVAL_RANGE: (Duration, Duration) =
    (Duration::from_millis(500), Duration::from_secs(2));
/// The maximum number of remote addresses, per IP version, whose routes are looked up when choosing a new
/// address.
const MAX_ROUTE_LOOKUPS: usize = 32;
/// How long a node that lost its IP address waits for a new address of the same IP version, before it
/// switches between IPv4 and IPv6. The wait matters because some peers may be reachable over the original
/// version only.
const IP_VERSION_SWITCH_DELAY: Duration = Duration::from_secs(5);

/// The node's advertised address, which the driver updates and the `Node` handles read.
#[derive(Debug, Clone)]
pub(crate) struct SharedAdvertisedAddress(Arc<RwLock<SocketAddr>>);

impl SharedAdvertisedAddress {
    pub(crate) fn new(address: SocketAddr) -> Self {
        Self(Arc::new(RwLock::new(address)))
    }

    pub(crate) fn get(&self) -> SocketAddr {
        *self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, address: SocketAddr) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = address;
    }
}

/// The node's own address, how it was chosen, and the state of the checks that the machine still has it.
#[derive(Debug)]
pub(crate) struct LocalAddressState {
    pub(crate) address: SharedAdvertisedAddress,
    /// Whether the node chose its listen address automatically, and may therefore move to another one.
    pub(crate) is_auto_selected: bool,
    /// Whether the node started with an IPv4 address.
    pub(crate) started_on_ipv4: bool,
    /// When the node last checked that the machine still has its address.
    pub(crate) last_checked_at: Instant,
    /// When the node noticed that the machine had lost the listen address. `None` while the machine has the
    /// address.
    pub(crate) address_lost_at: Option<Instant>,
    /// The addresses that the user configured for advertising. The first one that suits the socket's IP
    /// version is used.
    pub(crate) advertise_candidates: Vec<SocketAddr>,
    /// Whether the HTTP API is served on the node's own IP, so that the advertised API address changes with
    /// that IP.
    pub(crate) api_uses_node_ip: bool,
    /// The advertised IP, if it has been seen on this machine. An IP that was never local, such as that of a
    /// NAT router, is not reported as lost.
    pub(crate) verified_local_ip: Option<IpAddr>,
}

impl LocalAddressState {
    pub(crate) fn new(address: SocketAddr) -> Self {
        Self {
            address: SharedAdvertisedAddress::new(address),
            is_auto_selected: false,
            started_on_ipv4: address.is_ipv4(),
            last_checked_at: Instant::now(),
            address_lost_at: None,
            advertise_candidates: Vec::new(),
            api_uses_node_ip: false,
            verified_local_ip: None,
        }
    }

    /// Returns the latest time at which the driver must next check that the machine still has the node's IP
    /// address.
    pub(super) fn address_check_deadline(&self) -> Instant {
        self.last_checked_at + ADDRESS_CHECK_INTERVAL_RANGE.1
    }
}

impl Driver {
    /// Returns an [`AddressUpdater`] that borrows the driver fields that an address change needs.
    pub(super) fn address_updater(&mut self) -> AddressUpdater<'_> {
        AddressUpdater {
            contact_points: &self.contact_points,
            core: &mut self.core,
            clock: &mut self.clock,
            local_address: &mut self.local_address,
            socket: &mut self.network.socket,
            listener: &mut self.network.listener,
            seed_socket: &mut self.network.seed_socket,
            aliases: &mut self.network.aliases,
            own_description: &mut self.own_description,
            stats: &mut self.stats,
        }
    }

    /// Updates the [`AliasSockets`], unless that was done recently or the user has chosen one address to listen on.
    pub(super) async fn bind_aliases_if_due(&mut self) {
        let DatagramSocket::Udp(main) = &self.network.socket else { return };
        let is_wildcard = main.local_addr().is_ok_and(|listen| listen.ip().is_unspecified());
        if !(self.local_address.is_auto_selected || is_wildcard) || !self.network.aliases.is_search_due() {
            return;
        }
        let mut seeds: BTreeSet<_> =
            self.stats.seeds.iter().flat_map(|seeds| seeds.borrow().addresses()).collect();
        if is_wildcard {
            // The main socket stays in charge of the members' traffic.
            seeds.remove(&self.core.address());
        }
        self.network.aliases.search(&seeds, main).await;
    }
}

/// The part of the driver that moves the node to a new address of its machine, and announces the move to the
/// cluster.
pub(super) struct AddressUpdater<'a> {
    contact_points: &'a ContactPoints,
    core: &'a mut Gossiper,
    clock: &'a mut Clock,
    local_address: &'a mut LocalAddressState,
    socket: &'a mut DatagramSocket,
    listener: &'a mut StreamListener,
    seed_socket: &'a mut SeedRetrySocket,
    aliases: &'a mut AliasSockets,
    own_description: &'a mut NodeDescription,
    stats: &'a mut DriverStats,
}

impl AddressUpdater<'_> {
    /// Checks that the machine still has the node's IP address, unless the last check was very recent. If the
    /// address was chosen automatically, moves the node to another address when the current one is lost or
    /// has no route to any other node. Also updates the status warning about a lost address.
    pub(super) async fn check_local_address(&mut self) {
        if self.local_address.last_checked_at.elapsed() < ADDRESS_CHECK_INTERVAL_RANGE.0 {
            return;
        }
        self.local_address.last_checked_at = Instant::now();
        let DatagramSocket::Udp(socket) = &self.socket else { return };
        let Ok(mut listen_address) = socket.local_addr() else { return };
        let mut warning = None;
        // Each `is_local_ip` call opens a socket, so the result is reused below.
        let Some(is_local) = is_local_ip(listen_address.ip()) else { return };
        let mut is_lost = !is_local;
        if let Some(new_address) = self.choose_new_address(listen_address, is_lost) {
            // The new address may be an alias so far.
            *self.aliases = AliasSockets::default();
            match bind_sockets(new_address).await {
                Ok((socket, listener, _)) => {
                    tracing::info!(
                        from = %listen_address, to = %new_address,
                        "this machine's IP address has changed: the node now listens on the new address"
                    );
                    *self.socket = socket;
                    *self.listener = listener;
                    *self.seed_socket = SeedRetrySocket::default();
                    listen_address = new_address;
                    is_lost = false;
                    self.core.handle_reach(self.clock.now(), socket_address_family(new_address));
                    self.reapply_seeds();
                    if let Err(error) = self.publish_address_if_changed() {
                        warning = Some(error.to_string());
                    }
                }
                Err(error) => {
                    warning = Some(format!(
                        "cannot listen for gossip on this machine's new address {new_address}: {error}"
                    ));
                }
            }
        }
        let warning = warning.or_else(|| self.lost_address_warning(listen_address.ip(), is_lost));
        match (&self.stats.lost_address_warning, &warning) {
            (None, Some(warning)) => tracing::warn!("{warning}"),
            (Some(_), None) => tracing::info!("the node's gossip address is available on this machine again"),
            _ => {}
        }
        self.stats.lost_address_warning = warning;
    }

    /// Returns a new address to listen on if the current one is lost or has no route to any other node.
    /// Returns `None` if the node should stay, or if the user configured its address.
    fn choose_new_address(&mut self, listen_address: SocketAddr, is_lost: bool) -> Option<SocketAddr> {
        let [(_, live_count), ..] = self.core.member_counts();
        self.local_address.address_lost_at =
            is_lost.then(|| self.local_address.address_lost_at.unwrap_or_else(Instant::now));
        let may_move = self.local_address.is_auto_selected && !listen_address.ip().is_loopback();
        let is_address_working = !is_lost && live_count > 1;
        if !may_move || is_address_working {
            return None;
        }
        let is_lost_for_long = self
            .local_address
            .address_lost_at
            .is_some_and(|lost_at| lost_at.elapsed() >= IP_VERSION_SWITCH_DELAY);
        let started_on_ipv4 = self.local_address.started_on_ipv4;
        let remote_addresses = self.seed_and_peer_addresses();
        let mut ip_versions = vec![started_on_ipv4];
        if is_lost_for_long || listen_address.is_ipv4() != started_on_ipv4 {
            ip_versions.push(!started_on_ipv4);
        }
        for is_ipv4 in ip_versions {
            let routes: Vec<_> = remote_addresses
                .iter()
                .filter(|remote| remote.is_ipv4() == is_ipv4)
                .take(MAX_ROUTE_LOOKUPS)
                .filter_map(|remote| source_address(*remote).map(|source_ip| (remote.ip(), source_ip)))
                .collect();
            if !is_lost && routes.iter().any(|(_, source_ip)| *source_ip == listen_address.ip()) {
                return None;
            }
            // A seed may be this machine itself. A route to any other machine is a better guide.
            if let Some((_, source_ip)) =
                routes.into_iter().min_by_key(|(ip, _)| is_local_ip(*ip) == Some(true))
            {
                return Some((source_ip, listen_address.port()).into());
            }
        }
        None
    }

    /// Returns the addresses of the seeds and of some peers, without loopback addresses.
    fn seed_and_peer_addresses(&self) -> Vec<SocketAddr> {
        let seeds = self.stats.seeds.as_ref().map_or_else(Vec::new, |seeds| seeds.borrow().addresses());
        let remote_addresses = seeds.into_iter().chain(self.core.peer_addresses(MAX_ROUTE_LOOKUPS));
        remote_addresses.filter(|remote| !remote.ip().is_loopback()).collect()
    }

    /// Returns a warning if this machine has lost `listen_ip`, or the IP that the node advertises.
    fn lost_address_warning(&mut self, listen_ip: IpAddr, is_lost: bool) -> Option<String> {
        let advertised_ip = self.core.address().ip();
        if is_lost {
            return Some(if self.local_address.is_auto_selected {
                let remote_addresses = self.seed_and_peer_addresses();
                let ip_version_note = match remote_addresses.first().map(SocketAddr::is_ipv4) {
                    Some(is_ipv4) if remote_addresses.iter().any(|remote| remote.is_ipv4() != is_ipv4) => "",
                    Some(true) => " (which are known only by IPv4 addresses)",
                    Some(false) => " (which are known only by IPv6 addresses)",
                    None => "",
                };
                format!(
                    "this machine no longer has the IP address {listen_ip}, and has no other address with a \
                     route to the other nodes{ip_version_note}: check this machine's network"
                )
            } else {
                format!(
                    "this machine no longer has the IP address {listen_ip}, on which this node listens: \
                     restart the node with the machine's current address"
                )
            });
        }
        let is_advertised_ip_local =
            if advertised_ip == listen_ip { Some(true) } else { is_local_ip(advertised_ip) };
        let Some(is_advertised_ip_local) = is_advertised_ip_local else {
            return self.stats.lost_address_warning.clone();
        };
        if is_advertised_ip_local {
            self.local_address.verified_local_ip = Some(advertised_ip);
            return None;
        }
        (self.local_address.verified_local_ip == Some(advertised_ip)).then(|| {
            format!(
                "this machine no longer has the IP address {advertised_ip}, which this node advertises: \
                 advertise the machine's current address instead"
            )
        })
    }

    /// Advertises `address` to the cluster from now on. On error, the previous address stays in use.
    pub(super) fn advertise(&mut self, address: SocketAddr) -> Result<(), Error> {
        let previous_candidates =
            std::mem::replace(&mut self.local_address.advertise_candidates, vec![address]);
        self.publish_address_if_changed()
            .inspect_err(|_| self.local_address.advertise_candidates = previous_candidates)
    }

    /// Announces the node's advertised address to the cluster, if that address has changed.
    fn publish_address_if_changed(&mut self) -> Result<(), Error> {
        let listen_address = self
            .socket
            .local_addr()
            .map_err(|source| Error::Bind { address: self.core.address(), source })?;
        let address = choose_advertised_address(&self.local_address.advertise_candidates, listen_address)?;
        if address == self.core.address() {
            return Ok(());
        }
        let now = self.clock.now();
        let name = self.core.name().clone();
        self.core.handle_address_changed(now, &name, address);
        self.local_address.address.set(address);
        self.local_address.verified_local_ip = Some(address.ip()).filter(|ip| is_local_ip(*ip) == Some(true));
        // Send errors from the old address say nothing about the new one.
        self.stats.send_errors = SocketErrors::default();
        self.own_description.moved_to = Some(address);
        if self.local_address.api_uses_node_ip
            && let Some(api_address) = &mut self.own_description.api
        {
            api_address.set_ip(address.ip());
        }
        publish_own_description(self.core, self.clock.now(), self.own_description);
        self.reapply_seeds();
        Ok(())
    }

    /// Passes the seed addresses to the core again after an address change. The change can affect which seed
    /// is this node itself, and which seeds the socket's IP version can reach.
    fn reapply_seeds(&mut self) {
        if let Some(seeds) = &self.stats.seeds {
            let addresses = seeds.borrow().addresses();
            let now = self.clock.now();
            self.contact_points.apply_to_core(self.core, now, addresses);
        }
    }
}
