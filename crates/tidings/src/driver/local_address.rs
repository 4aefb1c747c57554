//! The address of this node. One that chose by itself where to listen follows its machine to another address.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use tokio::time::Instant;

use super::key_manager::publish_description;
use super::{Driver, SeedSocket};
use crate::builder::{advertised_address, bind_sockets};
use crate::clock::Clock;
use crate::error::Error;
use crate::net;
use crate::seeds::ContactPoints;
use crate::seeds::{socket_address_family, source_ip_for};
use crate::socket::DatagramSocket;
use crate::socket::StreamListener;
use crate::socket_errors::SocketErrors;
use crate::status_report::DriverStats;
use tidings_core::Gossiper;
use tidings_services::NodeDescription;

/// How long a node waits at least, and at most, until it looks again whether its machine still has its address. In between,
/// it does so when it wakes for something else.
const CHECK_INTERVAL_RANGE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(2));
/// To how many others it looks for a way.
const MAX_ROUTE_LOOKUPS: usize = 32;
/// For how long it waits for an address of the same IP version. Others may know it by this one alone.
const IP_VERSION_SWITCH_DELAY: Duration = Duration::from_secs(5);

/// Where a node is reached, as its handles see it.
#[derive(Debug, Clone)]
pub(crate) struct SharedAddress(Arc<RwLock<SocketAddr>>);

impl SharedAddress {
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

/// How a node came to its address.
#[derive(Debug)]
pub(crate) struct LocalAddress {
    pub(crate) address: SharedAddress,
    /// Whether the node itself chose where to listen.
    pub(crate) is_auto_selected: bool,
    /// Whether the node began with an IPv4 address.
    pub(crate) started_on_ipv4: bool,
    /// When the node last looked whether its machine has its address.
    pub(crate) checked_at: Instant,
    /// Since when this machine lacks the address on which the node listens.
    pub(crate) lost_at: Option<Instant>,
    /// What the user says to advertise: the first of these that the socket's IP version allows.
    pub(crate) advertise_candidates: Vec<SocketAddr>,
    /// Whether HTTP is served at the address of the node, whichever that is.
    pub(crate) api_follows_address: bool,
    /// The advertised address, once this machine had it. A router may have it as well.
    pub(crate) verified_local_ip: Option<IpAddr>,
}

impl LocalAddress {
    pub(crate) fn new(address: SocketAddr) -> Self {
        Self {
            address: SharedAddress::new(address),
            is_auto_selected: false,
            started_on_ipv4: address.is_ipv4(),
            checked_at: Instant::now(),
            lost_at: None,
            advertise_candidates: Vec::new(),
            api_follows_address: false,
            verified_local_ip: None,
        }
    }

    /// By when the node has to wake, since it has to look whether its machine has its address.
    pub(super) fn check_deadline(&self) -> Instant {
        self.checked_at + CHECK_INTERVAL_RANGE.1
    }
}

impl Driver {
    /// Borrows what a change of address may change.
    pub(super) fn relocator(&mut self) -> Relocator<'_> {
        Relocator {
            contact_points: &self.contact_points,
            core: &mut self.core,
            clock: &mut self.clock,
            local_address: &mut self.local_address,
            socket: &mut self.socket,
            listener: &mut self.listener,
            seed_socket: &mut self.seed_socket,
            description: &mut self.description,
            stats: &mut self.stats,
        }
    }
}

/// Whether this machine has the address `ip`. `None` if that can't be found out, as when no more files can be opened.
pub(crate) fn is_local_ip(ip: IpAddr) -> Option<bool> {
    if ip.is_loopback() || ip.is_unspecified() {
        return Some(true);
    }
    net::has_address((ip, 0).into())
}

/// Follows the machine to another address, and tells the cluster.
pub(super) struct Relocator<'a> {
    contact_points: &'a ContactPoints,
    core: &'a mut Gossiper,
    clock: &'a mut Clock,
    local_address: &'a mut LocalAddress,
    socket: &'a mut DatagramSocket,
    listener: &'a mut StreamListener,
    seed_socket: &'a mut SeedSocket,
    description: &'a mut NodeDescription,
    stats: &'a mut DriverStats,
}

impl Relocator<'_> {
    /// Looks whether this machine still has the address of this node, unless it did so just now. If the node may listen
    /// on another one, it does.
    pub(super) async fn check_local_address(&mut self) {
        if self.local_address.checked_at.elapsed() < CHECK_INTERVAL_RANGE.0 {
            return;
        }
        self.local_address.checked_at = Instant::now();
        let DatagramSocket::Udp(socket) = &self.socket else { return };
        let Ok(mut here) = socket.local_addr() else { return };
        let mut trouble = None;
        // Each such question opens a socket, so it is asked once.
        let Some(mut is_lost) = is_local_ip(here.ip()).map(|has| !has) else { return };
        if let Some(new) = self.choose_new_address(here, is_lost) {
            match bind_sockets(new).await {
                Ok((socket, listener, _)) => {
                    tracing::info!(from = %here, to = %new, "this machine has another address: the node listens there now");
                    *self.socket = socket;
                    *self.listener = listener;
                    *self.seed_socket = SeedSocket::default();
                    here = new;
                    is_lost = false;
                    self.core.handle_reach(self.clock.now(), socket_address_family(new));
                    self.reapply_seeds();
                    if let Err(error) = self.publish_address() {
                        trouble = Some(error.to_string());
                    }
                }
                Err(error) => {
                    trouble = Some(format!("this node can't listen on its new address {new}: {error}"));
                }
            }
        }
        let trouble = trouble.or_else(|| self.lost_address_warning(here.ip(), is_lost));
        match (&self.stats.lost_address_warning, &trouble) {
            (None, Some(trouble)) => tracing::warn!("{trouble}"),
            (Some(_), None) => tracing::info!("this machine has the address of the node"),
            _ => {}
        }
        self.stats.lost_address_warning = trouble;
    }

    /// Another address to listen on, if the node may choose it, and the present one is gone or leads to nobody.
    fn choose_new_address(&mut self, here: SocketAddr, is_lost: bool) -> Option<SocketAddr> {
        let [(_, live), ..] = self.core.member_counts();
        self.local_address.lost_at = is_lost.then(|| self.local_address.lost_at.unwrap_or_else(Instant::now));
        if !self.local_address.is_auto_selected || here.ip().is_loopback() || !is_lost && live > 1 {
            return None;
        }
        let is_lost_for_long =
            self.local_address.lost_at.is_some_and(|at| at.elapsed() >= IP_VERSION_SWITCH_DELAY);
        let usual = self.local_address.started_on_ipv4;
        let others = self.remote_addresses();
        let mut versions = vec![usual];
        if is_lost_for_long || here.is_ipv4() != usual {
            versions.push(!usual);
        }
        for is_v4 in versions {
            let others = others.iter().filter(|to| to.is_ipv4() == is_v4).take(MAX_ROUTE_LOOKUPS);
            let ways = others.filter_map(|to| source_ip_for(*to).map(|from| (from == to.ip(), from)));
            let ways: Vec<_> = ways.collect();
            if !is_lost && ways.iter().any(|(_, from)| *from == here.ip()) {
                return None;
            }
            // A seed may be this machine itself. Any other one is a better guide.
            if let Some((_, ip)) = ways.into_iter().min_by_key(|(is_self, _)| *is_self) {
                return Some((ip, here.port()).into());
            }
        }
        None
    }

    /// The addresses of seeds and other nodes on other machines.
    fn remote_addresses(&self) -> Vec<SocketAddr> {
        let seeds = self.stats.seeds.as_ref().map_or_else(Vec::new, |seeds| seeds.borrow().addresses());
        let others = seeds.into_iter().chain(self.core.peer_addresses(MAX_ROUTE_LOOKUPS));
        others.filter(|to| !to.ip().is_loopback()).collect()
    }

    /// What is wrong if this machine has lost the address `here`, at which the node listens, or the one that it advertises.
    fn lost_address_warning(&mut self, here: IpAddr, is_lost: bool) -> Option<String> {
        let told = self.core.address().ip();
        if is_lost {
            return Some(if self.local_address.is_auto_selected {
                let others = self.remote_addresses();
                let alone = match others.first().map(SocketAddr::is_ipv4) {
                    Some(is_v4) if others.iter().any(|to| to.is_ipv4() != is_v4) => "",
                    Some(true) => ", of which only IPv4 addresses are known",
                    Some(false) => ", of which only IPv6 addresses are known",
                    None => "",
                };
                format!(
                    "this machine no longer has the address {here}, and no other one leads to the other nodes{alone}: check its network"
                )
            } else {
                format!(
                    "this machine no longer has the address {here}, on which this node listens: restart the node with the present one"
                )
            });
        }
        let has_told = if told == here { Some(true) } else { is_local_ip(told) };
        let Some(has_told) = has_told else { return self.stats.lost_address_warning.clone() };
        if has_told {
            self.local_address.verified_local_ip = Some(told);
            return None;
        }
        (self.local_address.verified_local_ip == Some(told)).then(|| {
            format!("this machine no longer has the address {told}, which this node advertises: advertise the present one")
        })
    }

    /// Advertises `address` from now on.
    pub(super) fn advertise(&mut self, address: SocketAddr) -> Result<(), Error> {
        let before = std::mem::replace(&mut self.local_address.advertise_candidates, vec![address]);
        self.publish_address().inspect_err(|_| self.local_address.advertise_candidates = before)
    }

    /// Tells all where this node is reached, if that has changed.
    fn publish_address(&mut self) -> Result<(), Error> {
        let local = self
            .socket
            .local_addr()
            .map_err(|source| Error::Bind { address: self.core.address(), source })?;
        let address = advertised_address(&self.local_address.advertise_candidates, local)?;
        if address == self.core.address() {
            return Ok(());
        }
        let now = self.clock.now();
        let name = self.core.name().clone();
        self.core.handle_address_changed(now, &name, address);
        self.local_address.address.set(address);
        self.local_address.verified_local_ip = Some(address.ip()).filter(|ip| is_local_ip(*ip) == Some(true));
        // What this machine refused before says nothing of the new address.
        self.stats.send_errors = SocketErrors::default();
        self.description.moved_to = Some(address);
        self.description
            .api
            .iter_mut()
            .filter(|_| self.local_address.api_follows_address)
            .for_each(|api| api.set_ip(address.ip()));
        publish_description(self.core, self.clock.now(), self.description);
        self.reapply_seeds();
        Ok(())
    }

    /// Tells the core the addresses of the seeds again. One may have been this node until now, or may be this node from now
    /// on. And others may be within the reach of the socket now.
    fn reapply_seeds(&mut self) {
        if let Some(seeds) = &self.stats.seeds {
            let addresses = seeds.borrow().addresses();
            let now = self.clock.now();
            self.contact_points.apply_to_core(self.core, now, addresses);
        }
    }
}
