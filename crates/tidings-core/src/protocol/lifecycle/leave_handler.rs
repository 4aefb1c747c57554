//! Chooses the nodes to which a departure is announced, and decides when they have confirmed it.

use std::net::SocketAddr;
use std::time::Duration;

use crate::protocol::exchange::pending::PendingExchange;
use crate::protocol::lifecycle::leave_state::LeaveState;
use crate::protocol::peers::address_book::AddressBook;
use crate::protocol::peers::route_table::RouteTable;
use crate::state::cluster::Cluster;
use crate::state::cluster::recent_changes::{self, RecentChange};
use crate::types::config::Config;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::types::snapshot::MemberState;
use crate::wire::message::{Ack, Syn};
use crate::wire::size;

/// The number of nodes that each announcement of this node's departure is sent to.
const LEAVE_FANOUT: usize = 4;

/// Chooses the nodes to which this node announces its departure, and checks whether their ACKs confirm it.
pub(crate) struct LeaveHandler<'a> {
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub address_book: &'a AddressBook,
    pub routes: RouteTable<'a>,
    pub leave_state: &'a mut Option<LeaveState>,
    pub rng: &'a mut Rng,
}

impl LeaveHandler<'_> {
    /// Extends the departure's deadline by the length of a `pause` of this process, during which nothing was
    /// announced.
    pub(crate) fn extend_leave_deadline(&mut self, pause: Duration) {
        if let Some(leave) = self.leave_state.as_mut().filter(|leave| leave.is_announcing()) {
            leave.deadline = leave.deadline + pause;
        }
    }

    /// Chooses the addresses to announce the departure to, each with the node expected there. These are live
    /// nodes or, if there are none, unreachable nodes plus seeds and peer addresses saved before a restart.
    pub(crate) fn choose_leave_targets(&mut self) -> Vec<(SocketAddr, Option<NodeId>)> {
        let mut candidates = self.routes.gossip_partners().into_owned();
        let is_alone = candidates.is_empty();
        if is_alone {
            candidates = self
                .address_book
                .gossip_partners_in_state(self.cluster, MemberState::Unreachable)
                .into_owned();
        }
        self.rng.shuffle(&mut candidates);
        let most_current_peer = self.leave_state.as_ref().and_then(|leave| leave.most_current_peer);
        if let Some(index) =
            most_current_peer.and_then(|(_, id)| candidates.iter().position(|candidate| *candidate == id))
        {
            candidates.swap(0, index);
        }
        let known_targets =
            candidates.into_iter().filter_map(|id| Some((self.routes.address_to_try(id)?, Some(id))));
        let mut targets: Vec<_> = known_targets.take(LEAVE_FANOUT).collect();
        if is_alone {
            let departed_ids = self.cluster.members_in(MemberState::Departed).iter();
            let departed_addresses: Vec<_> =
                departed_ids.filter_map(|&id| Some(self.cluster.endpoint(id)?.address())).collect();
            let mut extra_addresses =
                [self.address_book.usable_seeds(), self.address_book.remembered_addresses()].concat();
            extra_addresses.retain(|address| {
                !departed_addresses.contains(address)
                    && targets.iter().all(|(target_address, _)| target_address != address)
            });
            self.rng.shuffle(&mut extra_addresses);
            targets.extend(extra_addresses.into_iter().take(LEAVE_FANOUT).map(|address| (address, None)));
        }
        targets
    }

    /// Checks whether an ACK confirms this node's departure. It does if `sender` is not leaving too, and has
    /// recorded both this departure and all other departures that this node knows of.
    pub(crate) fn check_leave_confirmation(
        &mut self,
        sender: &DigestEntry,
        exchange: &PendingExchange,
        ack: &Ack,
    ) {
        if !self.leave_state.as_ref().is_some_and(LeaveState::is_announcing) {
            return;
        }
        // The exchange may have begun before the departure.
        let own_endpoint = self.cluster.own_endpoint();
        let predates_departure = exchange.own_generation != own_endpoint.generation()
            || exchange.own_max_version < own_endpoint.max_version();
        let is_sender_staying = self.cluster.member_state(sender.id) == Some(MemberState::Live);
        let is_departed_owner = |digest_entry: &DigestEntry| {
            digest_entry.id == self.cluster.local_id()
                || self.cluster.member_state(digest_entry.id) == Some(MemberState::Departed)
        };
        let lacks_no_departure = exchange.lists_all_recent_departures
            && size::has_all_digest_entries(ack, self.config.datagram)
            && ack.cookie.is_none()
            && !ack.digest_entries.iter().any(is_departed_owner);
        let holds_departures = ack.summary == self.cluster.summary() || lacks_no_departure;
        let is_confirmed = !predates_departure && is_sender_staying && holds_departures;
        let held_version = ack
            .digest_entries
            .iter()
            .find(|digest_entry| digest_entry.id == self.cluster.local_id())
            .map_or(exchange.own_max_version, |digest_entry| digest_entry.max);
        if let Some(leave) = self.leave_state.as_mut().filter(|_| is_sender_staying) {
            leave.is_confirmed |= is_confirmed;
            leave.most_current_peer = leave.most_current_peer.max(Some((held_version, sender.id)));
        }
    }

    /// Returns whether this node is leaving and `syn` lists every recently departed node. If the SYN omits a
    /// departed node, the ACK cannot show whether the peer knows of that node's departure.
    pub(crate) fn lists_recent_departures(&self, syn: &Syn) -> bool {
        let has_fingerprint = |change: &RecentChange| {
            change.is_new_owner()
                && syn.fingerprints.as_ref().is_some_and(|fingerprints| fingerprints.is_whole)
        };
        let is_listed = |change: &RecentChange| {
            change.id == self.cluster.local_id()
                || has_fingerprint(change)
                || syn.digest_entries.iter().any(|digest_entry| digest_entry.id == change.id)
        };
        self.leave_state.is_some() && self.recent_departures().all(is_listed)
    }

    pub(crate) fn recently_departed_addresses(&self) -> Vec<SocketAddr> {
        let peers = self.recent_departures().filter(|change| self.address_book.can_gossip_with(change.id));
        peers.filter_map(|change| self.routes.sendable_address(change.id)).take(LEAVE_FANOUT).collect()
    }

    fn recent_departures(&self) -> impl Iterator<Item = &RecentChange> {
        let propagation_rounds = recent_changes::propagation_rounds(self.cluster.endpoints().len());
        let changes = self.cluster.recent_changes().newest_first();
        changes
            .take_while(move |change| change.last_change_round + propagation_rounds > self.cluster.round())
            .filter(|change| self.cluster.member_state(change.id) == Some(MemberState::Departed))
    }
}
