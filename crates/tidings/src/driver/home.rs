//! The address of this node. One that chose by itself where to listen follows its machine to another address.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use tokio::time::Instant;

use super::keys::describe;
use super::{Driver, OtherPort};
use crate::builder::{reachable_at, sockets};
use crate::clock::Clock;
use crate::error::Error;
use crate::net;
use crate::refused::Refused;
use crate::seeds::Contacts;
use crate::seeds::{reach_of, way_to};
use crate::socket::Listener;
use crate::socket::Socket;
use crate::view::Books;
use tidings_core::Gossiper;
use tidings_services::About;

/// How long a node waits at least, and at most, until it looks again whether its machine still has its address. In between,
/// it does so when it wakes for something else.
const LOOKS: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(2));
/// To how many others it looks for a way.
const MOST: usize = 32;
/// For how long it waits for an address of the same IP version. Others may know it by this one alone.
const PATIENT: Duration = Duration::from_secs(5);

/// Where a node is reached, as its handles see it.
#[derive(Debug, Clone)]
pub(crate) struct Address(Arc<RwLock<SocketAddr>>);

impl Address {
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
pub(crate) struct Home {
    pub(crate) address: Address,
    /// Whether the node itself chose where to listen.
    pub(crate) is_chosen: bool,
    /// Whether the node began with an IPv4 address.
    pub(crate) is_v4: bool,
    /// When the node last looked whether its machine has its address.
    pub(crate) looked_at: Instant,
    /// Since when this machine lacks the address on which the node listens.
    pub(crate) lost_at: Option<Instant>,
    /// What the user says to advertise: the first of these that the socket's IP version allows.
    pub(crate) advertised: Vec<SocketAddr>,
    /// Whether HTTP is served at the address of the node, whichever that is.
    pub(crate) has_api: bool,
    /// The advertised address, once this machine had it. A router may have it as well.
    pub(crate) was_here: Option<IpAddr>,
}

impl Home {
    pub(crate) fn new(address: SocketAddr) -> Self {
        Self {
            address: Address::new(address),
            is_chosen: false,
            is_v4: address.is_ipv4(),
            looked_at: Instant::now(),
            lost_at: None,
            advertised: Vec::new(),
            has_api: false,
            was_here: None,
        }
    }

    /// By when the node has to wake, since it has to look whether its machine has its address.
    pub(super) fn look_by(&self) -> Instant {
        self.looked_at + LOOKS.1
    }
}

impl Driver {
    /// Borrows what a change of address may change.
    pub(super) fn relocator(&mut self) -> Relocator<'_> {
        Relocator {
            contacts: &self.contacts,
            core: &mut self.core,
            clock: &mut self.clock,
            home: &mut self.home,
            socket: &mut self.socket,
            listener: &mut self.listener,
            other_port: &mut self.other_port,
            about: &mut self.about,
            books: &mut self.books,
        }
    }
}

/// Whether this machine has the address `ip`. `None` if that can't be found out, as when no more files can be opened.
pub(crate) fn has_address(ip: IpAddr) -> Option<bool> {
    if ip.is_loopback() || ip.is_unspecified() {
        return Some(true);
    }
    net::has_address((ip, 0).into())
}

/// Follows the machine to another address, and tells the cluster.
pub(super) struct Relocator<'a> {
    contacts: &'a Contacts,
    core: &'a mut Gossiper,
    clock: &'a mut Clock,
    home: &'a mut Home,
    socket: &'a mut Socket,
    listener: &'a mut Listener,
    other_port: &'a mut OtherPort,
    about: &'a mut About,
    books: &'a mut Books,
}

impl Relocator<'_> {
    /// Looks whether this machine still has the address of this node, unless it did so just now. If the node may listen
    /// on another one, it does.
    pub(super) async fn look_home(&mut self) {
        if self.home.looked_at.elapsed() < LOOKS.0 {
            return;
        }
        self.home.looked_at = Instant::now();
        let Socket::Udp(socket) = &self.socket else { return };
        let Ok(mut here) = socket.local_addr() else { return };
        let mut trouble = None;
        // Each such question opens a socket, so it is asked once.
        let Some(mut is_lost) = has_address(here.ip()).map(|has| !has) else { return };
        if let Some(new) = self.new_home(here, is_lost) {
            match sockets(new).await {
                Ok((socket, listener, _)) => {
                    tracing::info!(from = %here, to = %new, "this machine has another address: the node listens there now");
                    *self.socket = socket;
                    *self.listener = listener;
                    *self.other_port = OtherPort::default();
                    here = new;
                    is_lost = false;
                    self.core.handle_reach(self.clock.now(), reach_of(new));
                    self.tell_seeds();
                    if let Err(error) = self.tell_address() {
                        trouble = Some(error.to_string());
                    }
                }
                Err(error) => {
                    trouble = Some(format!("this node can't listen on its new address {new}: {error}"));
                }
            }
        }
        let trouble = trouble.or_else(|| self.lost_address(here.ip(), is_lost));
        match (&self.books.lost_address, &trouble) {
            (None, Some(trouble)) => tracing::warn!("{trouble}"),
            (Some(_), None) => tracing::info!("this machine has the address of the node"),
            _ => {}
        }
        self.books.lost_address = trouble;
    }

    /// Another address to listen on, if the node may choose it, and the present one is gone or leads to nobody.
    fn new_home(&mut self, here: SocketAddr, is_lost: bool) -> Option<SocketAddr> {
        let [(_, live), ..] = self.core.counts();
        self.home.lost_at = is_lost.then(|| self.home.lost_at.unwrap_or_else(Instant::now));
        if !self.home.is_chosen || here.ip().is_loopback() || !is_lost && live > 1 {
            return None;
        }
        let is_lost_for_long = self.home.lost_at.is_some_and(|at| at.elapsed() >= PATIENT);
        let usual = self.home.is_v4;
        let others = self.known_addresses();
        let mut versions = vec![usual];
        if is_lost_for_long || here.is_ipv4() != usual {
            versions.push(!usual);
        }
        for is_v4 in versions {
            let others = others.iter().filter(|to| to.is_ipv4() == is_v4).take(MOST);
            let ways = others.filter_map(|to| way_to(*to).map(|from| (from == to.ip(), from)));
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
    fn known_addresses(&self) -> Vec<SocketAddr> {
        let seeds = self.books.seeds.as_ref().map_or_else(Vec::new, |seeds| seeds.borrow().addresses());
        let others = seeds.into_iter().chain(self.core.peer_addresses(MOST));
        others.filter(|to| !to.ip().is_loopback()).collect()
    }

    /// What is wrong if this machine has lost the address `here`, at which the node listens, or the one that it advertises.
    fn lost_address(&mut self, here: IpAddr, is_lost: bool) -> Option<String> {
        let told = self.core.address().ip();
        if is_lost {
            return Some(if self.home.is_chosen {
                let others = self.known_addresses();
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
        let has_told = if told == here { Some(true) } else { has_address(told) };
        let Some(has_told) = has_told else { return self.books.lost_address.clone() };
        if has_told {
            self.home.was_here = Some(told);
            return None;
        }
        (self.home.was_here == Some(told)).then(|| {
            format!("this machine no longer has the address {told}, which this node advertises: advertise the present one")
        })
    }

    /// Advertises `address` from now on.
    pub(super) fn advertise(&mut self, address: SocketAddr) -> Result<(), Error> {
        let before = std::mem::replace(&mut self.home.advertised, vec![address]);
        self.tell_address().inspect_err(|_| self.home.advertised = before)
    }

    /// Tells all where this node is reached, if that has changed.
    fn tell_address(&mut self) -> Result<(), Error> {
        let local = self
            .socket
            .local_addr()
            .map_err(|source| Error::Bind { address: self.core.address(), source })?;
        let address = reachable_at(&self.home.advertised, local)?;
        if address == self.core.address() {
            return Ok(());
        }
        let now = self.clock.now();
        let name = self.core.name().clone();
        self.core.handle_moved(now, &name, address);
        self.home.address.set(address);
        self.home.was_here = Some(address.ip()).filter(|ip| has_address(*ip) == Some(true));
        // What this machine refused before says nothing of the new address.
        self.books.unsent = Refused::default();
        self.about.moved_to = Some(address);
        self.about.api.iter_mut().filter(|_| self.home.has_api).for_each(|api| api.set_ip(address.ip()));
        describe(self.core, self.clock.now(), self.about);
        self.tell_seeds();
        Ok(())
    }

    /// Tells the core the addresses of the seeds again. One may have been this node until now, or may be this node from now
    /// on. And others may be within the reach of the socket now.
    fn tell_seeds(&mut self) {
        if let Some(seeds) = &self.books.seeds {
            let addresses = seeds.borrow().addresses();
            let now = self.clock.now();
            self.contacts.tell(self.core, now, addresses);
        }
    }
}
