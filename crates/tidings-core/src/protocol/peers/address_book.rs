//! Addresses that are worth a try, beside those of live nodes.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::state::cluster::Cluster;
use crate::types::config::AddressFamily;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;
use crate::types::version::Generation;

/// Seeds, neighbours, and addresses of an earlier life.
#[derive(Debug, Default)]
pub(crate) struct AddressBook {
    /// The seeds as they were set, and those of them that are not shunned.
    configured_seeds: Vec<SocketAddr>,
    usable_seeds: Vec<SocketAddr>,
    /// The seeds that ever answered, and when they last did.
    seed_answered_at: BTreeMap<SocketAddr, Moment>,
    /// Addresses at which this node met itself, and until when they are not tried again. Behind the address of a load
    /// balancer, there may be another node next time.
    blocked_until: BTreeMap<SocketAddr, Moment>,
    /// The seeds among these addresses that were not reported yet.
    unreported_self_seeds: BTreeSet<SocketAddr>,
    remembered_addresses: Vec<SocketAddr>,
    /// The only addresses with which this node may gossip, if that was set, and the node that was last met at each.
    neighbours: Option<BTreeMap<SocketAddr, Option<NodeId>>>,
    /// `here` are nodes that sent from a loopback address, and so are on this machine. `beyond` are nodes to which
    /// nothing can be sent from here.
    same_host_nodes: BTreeSet<NodeId>,
    unroutable_nodes: BTreeSet<NodeId>,
    /// Nodes that were heard from another address than their known one, or did not answer at their known one.
    address_doubts: BTreeMap<NodeId, AddressDoubt>,
}

/// Doubts about the known address of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct AddressDoubt {
    /// The other address from which the node was last heard, if there is one, and in which life that was.
    pub observed_address: Option<(SocketAddr, Generation)>,
    /// How often the node did not answer at its known address since it last did.
    pub missed_answers: u8,
}

impl AddressBook {
    /// How many addresses are remembered.
    const MAX_ADDRESSES: usize = 256;

    /// The addresses to try where no other node is known: the seeds, or the neighbours if these were set. Shunned
    /// addresses are left out.
    pub(crate) fn usable_seeds(&self) -> &[SocketAddr] {
        &self.usable_seeds
    }

    /// The addresses of an earlier life.
    pub(crate) fn remembered_addresses(&self) -> &[SocketAddr] {
        &self.remembered_addresses
    }

    /// Sets the seeds, in the place of all earlier ones. Returns whether they differ.
    pub(crate) fn set_seeds(&mut self, seeds: Vec<SocketAddr>, now: Moment) -> bool {
        let news = seeds != self.configured_seeds;
        self.configured_seeds = seeds;
        self.seed_answered_at.retain(|address, _| self.configured_seeds.contains(address));
        self.refresh_usable_seeds(now);
        news
    }

    /// Sets the neighbours, in the place of all earlier ones. Returns whether they differ.
    pub(crate) fn set_neighbours(&mut self, neighbours: &[SocketAddr], now: Moment) -> bool {
        let old = self.neighbours.take().unwrap_or_default();
        let met = |address: &SocketAddr| (*address, old.get(address).copied().flatten());
        let new: BTreeMap<_, _> = neighbours.iter().map(met).collect();
        let news = !new.keys().eq(old.keys());
        self.neighbours = Some(new);
        self.refresh_usable_seeds(now);
        news
    }

    /// A node answered at `address`.
    pub(crate) fn record_seed_answer(&mut self, address: SocketAddr, now: Moment) {
        if let Some(at) = self.seed_answered_at.get_mut(&address) {
            *at = now;
        } else if self.seed_answered_at.len() < self.configured_seeds.len()
            && self.configured_seeds.contains(&address)
        {
            self.seed_answered_at.insert(address, now);
        }
    }

    /// When the seed at `address` answered last. `None` if it never did.
    pub(crate) fn seed_answered_at(&self, address: SocketAddr) -> Option<Moment> {
        self.seed_answered_at.get(&address).copied()
    }

    /// Whether this node met itself at `address` lately.
    pub(crate) fn is_blocked(&self, address: SocketAddr) -> bool {
        self.blocked_until.contains_key(&address)
    }

    pub(crate) fn remember_addresses(&mut self, addresses: Vec<SocketAddr>) {
        for address in addresses {
            if self.remembered_addresses.len() < Self::MAX_ADDRESSES
                && !self.remembered_addresses.contains(&address)
            {
                self.remembered_addresses.push(address);
            }
        }
    }

    /// Drops the addresses of an earlier life, which have served.
    pub(crate) fn clear_remembered_addresses(&mut self) {
        self.remembered_addresses.clear();
    }

    pub(crate) fn block_address(&mut self, address: SocketAddr, until: Moment) {
        if self.blocked_until.len() >= Self::MAX_ADDRESSES && !self.blocked_until.contains_key(&address) {
            self.blocked_until.pop_first();
        }
        self.blocked_until.insert(address, until);
        if self.configured_seeds.contains(&address) {
            self.unreported_self_seeds.insert(address);
        }
        self.remembered_addresses.retain(|remembered| *remembered != address);
        self.usable_seeds.retain(|seed| *seed != address);
    }

    /// A seed at which this node met itself, if it was not reported yet.
    pub(crate) fn pop_unreported_self_seed(&mut self) -> Option<SocketAddr> {
        self.unreported_self_seeds.pop_first()
    }

    /// Tries `address` again, though this node met itself there.
    pub(crate) fn unblock_address(&mut self, address: SocketAddr, now: Moment) {
        self.blocked_until.remove(&address);
        self.refresh_usable_seeds(now);
    }

    /// In each round: tries addresses again that were shunned for long enough.
    pub(crate) fn expire_blocks(&mut self, now: Moment) {
        if !self.blocked_until.is_empty() {
            self.refresh_usable_seeds(now);
        }
    }

    /// The seeds are all addresses that were set, the neighbours or the seeds, but for those that are still shunned.
    fn refresh_usable_seeds(&mut self, now: Moment) {
        self.blocked_until.retain(|_, until| *until > now);
        let free = |seed: &&SocketAddr| !self.blocked_until.contains_key(*seed);
        self.usable_seeds = match &self.neighbours {
            None => self.configured_seeds.iter().filter(free).copied().collect(),
            Some(neighbours) => neighbours.keys().filter(free).copied().collect(),
        };
    }

    /// `id` was met at `address`.
    pub(crate) fn record_neighbour_id(&mut self, address: SocketAddr, id: NodeId) {
        if let Some(met) = self.neighbours.as_mut().and_then(|neighbours| neighbours.get_mut(&address)) {
            *met = Some(id);
        }
    }

    /// Notes that `id` sent from this machine. Returns whether that is news.
    pub(crate) fn record_same_host(&mut self, id: NodeId) -> bool {
        self.same_host_nodes.len() < Self::MAX_ADDRESSES && self.same_host_nodes.insert(id)
    }

    /// Whether `id` sent from this machine.
    pub(crate) fn is_on_same_host(&self, id: NodeId) -> bool {
        self.same_host_nodes.contains(&id)
    }

    /// Notes whether nothing can be sent to `id` from here.
    pub(crate) fn set_unroutable(&mut self, id: NodeId, is_beyond: bool) {
        if is_beyond {
            self.unroutable_nodes.insert(id);
        } else if !self.unroutable_nodes.is_empty() {
            self.unroutable_nodes.remove(&id);
        }
    }

    /// `id` is not known any more.
    pub(crate) fn forget_node(&mut self, id: NodeId) {
        self.set_address_doubt(id, AddressDoubt::default());
        self.set_unroutable(id, false);
        self.same_host_nodes.remove(&id);
    }

    /// The doubts about the address of `id`.
    pub(crate) fn address_doubt(&self, id: NodeId) -> AddressDoubt {
        self.address_doubts.get(&id).copied().unwrap_or_default()
    }

    /// The nodes that did not answer at least this often in a row.
    pub(crate) fn nodes_with_missed_answers(&self, least: u8) -> impl Iterator<Item = NodeId> {
        self.address_doubts
            .iter()
            .filter(move |(_, astray)| astray.missed_answers >= least)
            .map(|(id, _)| *id)
    }

    /// Sets the doubts about the address of `id`.
    pub(crate) fn set_address_doubt(&mut self, id: NodeId, astray: AddressDoubt) {
        if astray != AddressDoubt::default() {
            self.address_doubts.insert(id, astray);
        } else if !self.address_doubts.is_empty() {
            self.address_doubts.remove(&id);
        }
    }

    /// Whether this node may gossip with its neighbours alone.
    pub(crate) fn has_neighbours(&self) -> bool {
        self.neighbours.is_some()
    }

    /// How many neighbours there are. `None` if none were set.
    pub(crate) fn neighbour_count(&self) -> Option<usize> {
        self.neighbours.as_ref().map(BTreeMap::len)
    }

    /// The nodes with this standing that this one may gossip with.
    pub(crate) fn partners_in<'a>(&self, cluster: &'a Cluster, standing: MemberState) -> Cow<'a, [NodeId]> {
        let roll = cluster.members_in(standing);
        let Some(neighbours) = &self.neighbours else {
            let reached = |id: &NodeId| !self.unroutable_nodes.contains(id);
            let all = self.unroutable_nodes.is_empty();
            return if all { Cow::Borrowed(roll) } else { roll.iter().copied().filter(reached).collect() };
        };
        let met = neighbours.values().copied().flatten();
        let mut among: Vec<_> = met.filter(|&id| cluster.member_state(id) == Some(standing)).collect();
        among.sort_unstable();
        among.dedup();
        Cow::Owned(among)
    }

    /// The known address of `id`, if anything can be sent there.
    pub(crate) fn routable_address(
        &self,
        cluster: &Cluster,
        reach: AddressFamily,
        id: NodeId,
    ) -> Option<SocketAddr> {
        let address = cluster.endpoint(id)?.address();
        self.is_routable(cluster, reach, id, address).then_some(address)
    }

    /// Whether datagrams to this address can get to this node. They cannot if the socket does not `reach` such addresses.
    /// They cannot either if it is a loopback address, which every machine has, and the node is on another machine.
    pub(crate) fn is_routable(
        &self,
        cluster: &Cluster,
        reach: AddressFamily,
        id: NodeId,
        address: SocketAddr,
    ) -> bool {
        let is_of_each_machine =
            address.ip().is_loopback() && !cluster.own_endpoint().address().ip().is_loopback();
        reach.covers(address) && (!is_of_each_machine || self.is_on_same_host(id))
    }

    /// Whether this node may gossip with `id`.
    pub(crate) fn can_gossip_with(&self, id: NodeId) -> bool {
        self.neighbours.as_ref().is_none_or(|neighbours| neighbours.values().any(|met| *met == Some(id)))
    }
}
