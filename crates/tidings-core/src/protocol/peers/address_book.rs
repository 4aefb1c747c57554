//! The addresses that a node keeps besides those in the cluster state: seeds, configured neighbours, and
//! peers remembered from before a restart.
//!
//! The [`AddressBook`] also decides which members this node can send to and may gossip with, and records
//! signs that a member's known address is wrong.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::state::cluster::Cluster;
use crate::types::config::AddressFamily;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;
use crate::types::version::Generation;

/// A node's seeds, neighbours and remembered peer addresses, and what it knows about the routability of other
/// nodes.
#[derive(Debug, Default)]
pub(crate) struct AddressBook {
    /// The seed addresses as they were configured.
    configured_seeds: Vec<SocketAddr>,
    /// The seeds, or the neighbours if those are configured, without addresses that recently led back to this
    /// node.
    usable_seeds: Vec<SocketAddr>,
    /// The time of the last response from each seed that has ever responded.
    seed_answered_at: BTreeMap<SocketAddr, Moment>,
    /// The addresses that turned out to lead back to this node, each with the time until which it is not
    /// contacted. Blocks expire because a load balancer's address may lead to a different node next time.
    self_addresses_blocked_until: BTreeMap<SocketAddr, Moment>,
    /// The seeds that turned out to lead back to this node, and have not been reported to the user yet.
    unreported_seeds_pointing_to_self: BTreeSet<SocketAddr>,
    /// The addresses of peers that were saved before this node restarted.
    remembered_addresses: Vec<SocketAddr>,
    /// The only addresses that this node may gossip with, each with the id of the node last seen there.
    /// `None` if gossip is not restricted.
    neighbours: Option<BTreeMap<SocketAddr, Option<NodeId>>>,
    /// The nodes that have sent from a loopback address, and therefore run on this machine.
    same_host_nodes: BTreeSet<NodeId>,
    /// The nodes whose addresses this node cannot send to, for example because of the address family.
    unroutable_nodes: BTreeSet<NodeId>,
    /// The nodes that have sent from an address other than their known one, or have not responded at their
    /// known one.
    wrong_address_hints: BTreeMap<NodeId, WrongAddressHints>,
}

/// The indications that the known address of a node may be wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct WrongAddressHints {
    /// The different source address from which the node last sent a message, and its generation at that time.
    /// `None` if there is no such address.
    pub observed_address: Option<(SocketAddr, Generation)>,
    /// The number of consecutive probes that the node has not answered at its known address.
    pub missed_answers: u8,
}

impl AddressBook {
    /// The maximum number of peer addresses remembered from before a restart. The same limit applies to
    /// addresses that are blocked because they led back to this node, and to nodes on the same host.
    const MAX_REMEMBERED_ADDRESSES: usize = 256;

    /// Returns the addresses through which to find the cluster: the seeds, or the neighbours if those are
    /// configured. Addresses that recently led back to this node are omitted.
    pub(crate) fn usable_seeds(&self) -> &[SocketAddr] {
        &self.usable_seeds
    }

    /// Returns the addresses of peers that were saved before this node restarted.
    pub(crate) fn remembered_addresses(&self) -> &[SocketAddr] {
        &self.remembered_addresses
    }

    /// Replaces the seeds. Returns whether the list has changed.
    pub(crate) fn set_seeds(&mut self, seeds: Vec<SocketAddr>, now: Moment) -> bool {
        let has_changed = seeds != self.configured_seeds;
        self.configured_seeds = seeds;
        self.seed_answered_at.retain(|address, _| self.configured_seeds.contains(address));
        self.refresh_usable_seeds(now);
        has_changed
    }

    /// Replaces the neighbours, which restricts gossip to these addresses. Returns whether the set has
    /// changed.
    pub(crate) fn set_neighbours(&mut self, neighbours: &[SocketAddr], now: Moment) -> bool {
        let old_neighbours = self.neighbours.take().unwrap_or_default();
        let with_known_id = |address: &SocketAddr| (*address, old_neighbours.get(address).copied().flatten());
        let new_neighbours: BTreeMap<_, _> = neighbours.iter().map(with_known_id).collect();
        let has_changed = !new_neighbours.keys().eq(old_neighbours.keys());
        self.neighbours = Some(new_neighbours);
        self.refresh_usable_seeds(now);
        has_changed
    }

    /// Records a response from `address`, if that address is a seed.
    pub(crate) fn record_seed_answer(&mut self, address: SocketAddr, now: Moment) {
        if let Some(answered_at) = self.seed_answered_at.get_mut(&address) {
            *answered_at = now;
        } else if self.seed_answered_at.len() < self.configured_seeds.len()
            && self.configured_seeds.contains(&address)
        {
            self.seed_answered_at.insert(address, now);
        }
    }

    /// Returns the time of the last response from the seed at `address`, or `None` if it has never responded.
    pub(crate) fn seed_answered_at(&self, address: SocketAddr) -> Option<Moment> {
        self.seed_answered_at.get(&address).copied()
    }

    /// Returns whether `address` is blocked because it recently led back to this node.
    pub(crate) fn is_blocked_self_address(&self, address: SocketAddr) -> bool {
        self.self_addresses_blocked_until.contains_key(&address)
    }

    pub(crate) fn remember_addresses(&mut self, addresses: Vec<SocketAddr>) {
        for address in addresses {
            if self.remembered_addresses.len() < Self::MAX_REMEMBERED_ADDRESSES
                && !self.remembered_addresses.contains(&address)
            {
                self.remembered_addresses.push(address);
            }
        }
    }

    /// Drops the peer addresses that were saved before the restart, once they are no longer needed to find
    /// the cluster.
    pub(crate) fn clear_remembered_addresses(&mut self) {
        self.remembered_addresses.clear();
    }

    pub(crate) fn block_self_address(&mut self, address: SocketAddr, blocked_until: Moment) {
        if self.self_addresses_blocked_until.len() >= Self::MAX_REMEMBERED_ADDRESSES
            && !self.self_addresses_blocked_until.contains_key(&address)
        {
            self.self_addresses_blocked_until.pop_first();
        }
        self.self_addresses_blocked_until.insert(address, blocked_until);
        if self.configured_seeds.contains(&address) {
            self.unreported_seeds_pointing_to_self.insert(address);
        }
        self.remembered_addresses.retain(|remembered| *remembered != address);
        self.usable_seeds.retain(|seed| *seed != address);
    }

    /// Removes and returns a seed that leads back to this node and has not been reported to the user yet.
    pub(crate) fn pop_unreported_seed_pointing_to_self(&mut self) -> Option<SocketAddr> {
        self.unreported_seeds_pointing_to_self.pop_first()
    }

    /// Allows contacting `address` again, although it previously led back to this node.
    pub(crate) fn unblock_self_address(&mut self, address: SocketAddr, now: Moment) {
        self.self_addresses_blocked_until.remove(&address);
        self.refresh_usable_seeds(now);
    }

    /// Allows contacting addresses that led back to this node again, once their block has expired. Called
    /// once per round.
    pub(crate) fn expire_self_address_blocks(&mut self, now: Moment) {
        if !self.self_addresses_blocked_until.is_empty() {
            self.refresh_usable_seeds(now);
        }
    }

    /// Drops the expired blocks on addresses that led back to this node, and recomputes `usable_seeds` from
    /// the neighbours or the configured seeds.
    fn refresh_usable_seeds(&mut self, now: Moment) {
        self.self_addresses_blocked_until.retain(|_, blocked_until| *blocked_until > now);
        let is_unblocked = |seed: &&SocketAddr| !self.self_addresses_blocked_until.contains_key(*seed);
        self.usable_seeds = match &self.neighbours {
            None => self.configured_seeds.iter().filter(is_unblocked).copied().collect(),
            Some(neighbours) => neighbours.keys().filter(is_unblocked).copied().collect(),
        };
    }

    /// Records that the node `id` was seen at `address`, if that address is a neighbour.
    pub(crate) fn record_neighbour_id(&mut self, address: SocketAddr, id: NodeId) {
        if let Some(neighbour_id) =
            self.neighbours.as_mut().and_then(|neighbours| neighbours.get_mut(&address))
        {
            *neighbour_id = Some(id);
        }
    }

    /// Records that the node `id` runs on this machine. Returns whether the node was newly added.
    pub(crate) fn record_same_host(&mut self, id: NodeId) -> bool {
        self.same_host_nodes.len() < Self::MAX_REMEMBERED_ADDRESSES && self.same_host_nodes.insert(id)
    }

    /// Returns whether the node `id` is known to run on this machine, because it has sent from a loopback
    /// address.
    pub(crate) fn is_on_same_host(&self, id: NodeId) -> bool {
        self.same_host_nodes.contains(&id)
    }

    /// Records whether this node is unable to send to the address of the node `id`.
    pub(crate) fn set_unroutable(&mut self, id: NodeId, is_unroutable: bool) {
        if is_unroutable {
            self.unroutable_nodes.insert(id);
        } else if !self.unroutable_nodes.is_empty() {
            self.unroutable_nodes.remove(&id);
        }
    }

    /// Removes all address information about the forgotten node `id`.
    pub(crate) fn forget_node(&mut self, id: NodeId) {
        self.set_wrong_address_hints(id, WrongAddressHints::default());
        self.set_unroutable(id, false);
        self.same_host_nodes.remove(&id);
    }

    /// Returns the indications that the known address of the node `id` is wrong, or the default value if
    /// there are none.
    pub(crate) fn wrong_address_hints(&self, id: NodeId) -> WrongAddressHints {
        self.wrong_address_hints.get(&id).copied().unwrap_or_default()
    }

    /// Returns the nodes that have left at least `min_missed` consecutive probes unanswered.
    pub(crate) fn nodes_with_missed_answers(&self, min_missed: u8) -> impl Iterator<Item = NodeId> {
        self.wrong_address_hints
            .iter()
            .filter(move |(_, doubt)| doubt.missed_answers >= min_missed)
            .map(|(id, _)| *id)
    }

    /// Replaces the recorded signs that the known address of the node `id` is wrong. The default value clears
    /// them.
    pub(crate) fn set_wrong_address_hints(&mut self, id: NodeId, doubt: WrongAddressHints) {
        if doubt != WrongAddressHints::default() {
            self.wrong_address_hints.insert(id, doubt);
        } else if !self.wrong_address_hints.is_empty() {
            self.wrong_address_hints.remove(&id);
        }
    }

    /// Returns whether gossip is restricted to configured neighbours.
    pub(crate) fn has_neighbours(&self) -> bool {
        self.neighbours.is_some()
    }

    /// Returns the number of configured neighbours, or `None` if gossip is not restricted.
    pub(crate) fn neighbour_count(&self) -> Option<usize> {
        self.neighbours.as_ref().map(BTreeMap::len)
    }

    /// Returns the nodes in `member_state` that this node may gossip with: its neighbours if those are
    /// configured, and otherwise all routable nodes.
    pub(crate) fn gossip_partners_in_state<'a>(
        &self,
        cluster: &'a Cluster,
        member_state: MemberState,
    ) -> Cow<'a, [NodeId]> {
        let members = cluster.members_in(member_state);
        let Some(neighbours) = &self.neighbours else {
            let is_routable = |id: &NodeId| !self.unroutable_nodes.contains(id);
            let are_all_routable = self.unroutable_nodes.is_empty();
            return if are_all_routable {
                Cow::Borrowed(members)
            } else {
                members.iter().copied().filter(is_routable).collect()
            };
        };
        let neighbour_ids = neighbours.values().copied().flatten();
        let mut partners: Vec<_> =
            neighbour_ids.filter(|&id| cluster.member_state(id) == Some(member_state)).collect();
        partners.sort_unstable();
        partners.dedup();
        Cow::Owned(partners)
    }

    /// Returns the known address of the node `id`, or `None` if the node is unknown or this node cannot send
    /// there.
    pub(crate) fn routable_address(
        &self,
        cluster: &Cluster,
        socket_family: AddressFamily,
        id: NodeId,
    ) -> Option<SocketAddr> {
        let address = cluster.endpoint(id)?.address();
        self.is_routable(cluster, socket_family, id, address).then_some(address)
    }

    /// Returns whether datagrams sent to `address` can reach the node `id`. They cannot if the local socket
    /// does not support the address family, or if the address is a loopback address and the node runs on
    /// another machine.
    pub(crate) fn is_routable(
        &self,
        cluster: &Cluster,
        socket_family: AddressFamily,
        id: NodeId,
        address: SocketAddr,
    ) -> bool {
        let requires_same_host =
            address.ip().is_loopback() && !cluster.own_endpoint().address().ip().is_loopback();
        socket_family.covers(address) && (!requires_same_host || self.is_on_same_host(id))
    }

    /// Returns whether this node may gossip with the node `id`, which is always true unless neighbours are
    /// configured.
    pub(crate) fn can_gossip_with(&self, id: NodeId) -> bool {
        self.neighbours
            .as_ref()
            .is_none_or(|neighbours| neighbours.values().any(|neighbour_id| *neighbour_id == Some(id)))
    }
}
