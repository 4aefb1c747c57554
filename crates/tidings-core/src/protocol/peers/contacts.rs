//! Addresses that are worth a try, beside those of live nodes.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::state::cluster::Cluster;
use crate::types::config::Reach;
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;
use crate::types::version::Generation;

/// Seeds, neighbours, and addresses of an earlier life.
#[derive(Debug, Default)]
pub(crate) struct Contacts {
    /// The seeds as they were set, and those of them that are not shunned.
    told: Vec<SocketAddr>,
    seeds: Vec<SocketAddr>,
    /// The seeds that ever answered, and when they last did.
    answered: BTreeMap<SocketAddr, Moment>,
    /// Addresses at which this node met itself, and until when they are not tried again. Behind the address of a load
    /// balancer, there may be another node next time.
    shunned: BTreeMap<SocketAddr, Moment>,
    /// The seeds among these addresses that were not reported yet.
    led_back: BTreeSet<SocketAddr>,
    remembered: Vec<SocketAddr>,
    /// The only addresses with which this node may gossip, if that was set, and the node that was last met at each.
    neighbours: Option<BTreeMap<SocketAddr, Option<NodeId>>>,
    /// `here` are nodes that sent from a loopback address, and so are on this machine. `beyond` are nodes to which
    /// nothing can be sent from here.
    here: BTreeSet<NodeId>,
    beyond: BTreeSet<NodeId>,
    /// Nodes that were heard from another address than their known one, or did not answer at their known one.
    astray: BTreeMap<NodeId, AddressDoubt>,
}

/// Doubts about the known address of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct AddressDoubt {
    /// The other address from which the node was last heard, if there is one, and in which life that was.
    pub seen_at: Option<(SocketAddr, Generation)>,
    /// How often the node did not answer at its known address since it last did.
    pub missed: u8,
}

impl Contacts {
    /// How many addresses are remembered.
    const MOST: usize = 256;

    /// The addresses to try where no other node is known: the seeds, or the neighbours if these were set. Shunned
    /// addresses are left out.
    pub(crate) fn seeds(&self) -> &[SocketAddr] {
        &self.seeds
    }

    /// The addresses of an earlier life.
    pub(crate) fn remembered(&self) -> &[SocketAddr] {
        &self.remembered
    }

    /// Sets the seeds, in the place of all earlier ones. Returns whether they differ.
    pub(crate) fn tell_seeds(&mut self, seeds: Vec<SocketAddr>, now: Moment) -> bool {
        let news = seeds != self.told;
        self.told = seeds;
        self.answered.retain(|address, _| self.told.contains(address));
        self.choose_seeds(now);
        news
    }

    /// Sets the neighbours, in the place of all earlier ones. Returns whether they differ.
    pub(crate) fn tell_neighbours(&mut self, neighbours: &[SocketAddr], now: Moment) -> bool {
        let old = self.neighbours.take().unwrap_or_default();
        let met = |address: &SocketAddr| (*address, old.get(address).copied().flatten());
        let new: BTreeMap<_, _> = neighbours.iter().map(met).collect();
        let news = !new.keys().eq(old.keys());
        self.neighbours = Some(new);
        self.choose_seeds(now);
        news
    }

    /// A node answered at `address`.
    pub(crate) fn hear_answer(&mut self, address: SocketAddr, now: Moment) {
        if let Some(at) = self.answered.get_mut(&address) {
            *at = now;
        } else if self.answered.len() < self.told.len() && self.told.contains(&address) {
            self.answered.insert(address, now);
        }
    }

    /// When the seed at `address` answered last. `None` if it never did.
    pub(crate) fn answered_at(&self, address: SocketAddr) -> Option<Moment> {
        self.answered.get(&address).copied()
    }

    /// Whether this node met itself at `address` lately.
    pub(crate) fn is_shunned(&self, address: SocketAddr) -> bool {
        self.shunned.contains_key(&address)
    }

    pub(crate) fn remember(&mut self, addresses: Vec<SocketAddr>) {
        for address in addresses {
            if self.remembered.len() < Self::MOST && !self.remembered.contains(&address) {
                self.remembered.push(address);
            }
        }
    }

    /// Drops the addresses of an earlier life, which have served.
    pub(crate) fn forget_remembered(&mut self) {
        self.remembered.clear();
    }

    pub(crate) fn shun(&mut self, address: SocketAddr, until: Moment) {
        if self.shunned.len() >= Self::MOST && !self.shunned.contains_key(&address) {
            self.shunned.pop_first();
        }
        self.shunned.insert(address, until);
        if self.told.contains(&address) {
            self.led_back.insert(address);
        }
        self.remembered.retain(|remembered| *remembered != address);
        self.seeds.retain(|seed| *seed != address);
    }

    /// A seed at which this node met itself, if it was not reported yet.
    pub(crate) fn take_led_back(&mut self) -> Option<SocketAddr> {
        self.led_back.pop_first()
    }

    /// Tries `address` again, though this node met itself there.
    pub(crate) fn absolve(&mut self, address: SocketAddr, now: Moment) {
        self.shunned.remove(&address);
        self.choose_seeds(now);
    }

    /// In each round: tries addresses again that were shunned for long enough.
    pub(crate) fn forgive(&mut self, now: Moment) {
        if !self.shunned.is_empty() {
            self.choose_seeds(now);
        }
    }

    /// The seeds are all addresses that were set, the neighbours or the seeds, but for those that are still shunned.
    fn choose_seeds(&mut self, now: Moment) {
        self.shunned.retain(|_, until| *until > now);
        let free = |seed: &&SocketAddr| !self.shunned.contains_key(*seed);
        self.seeds = match &self.neighbours {
            None => self.told.iter().filter(free).copied().collect(),
            Some(neighbours) => neighbours.keys().filter(free).copied().collect(),
        };
    }

    /// `id` was met at `address`.
    pub(crate) fn meet(&mut self, address: SocketAddr, id: NodeId) {
        if let Some(met) = self.neighbours.as_mut().and_then(|neighbours| neighbours.get_mut(&address)) {
            *met = Some(id);
        }
    }

    /// Notes that `id` sent from this machine. Returns whether that is news.
    pub(crate) fn is_met_here(&mut self, id: NodeId) -> bool {
        self.here.len() < Self::MOST && self.here.insert(id)
    }

    /// Whether `id` sent from this machine.
    pub(crate) fn is_here(&self, id: NodeId) -> bool {
        self.here.contains(&id)
    }

    /// Notes whether nothing can be sent to `id` from here.
    pub(crate) fn set_beyond(&mut self, id: NodeId, is_beyond: bool) {
        if is_beyond {
            self.beyond.insert(id);
        } else if !self.beyond.is_empty() {
            self.beyond.remove(&id);
        }
    }

    /// `id` is not known any more.
    pub(crate) fn forget(&mut self, id: NodeId) {
        self.set_astray(id, AddressDoubt::default());
        self.set_beyond(id, false);
        self.here.remove(&id);
    }

    /// The doubts about the address of `id`.
    pub(crate) fn astray(&self, id: NodeId) -> AddressDoubt {
        self.astray.get(&id).copied().unwrap_or_default()
    }

    /// The nodes that did not answer at least this often in a row.
    pub(crate) fn missed(&self, least: u8) -> impl Iterator<Item = NodeId> {
        self.astray.iter().filter(move |(_, astray)| astray.missed >= least).map(|(id, _)| *id)
    }

    /// Sets the doubts about the address of `id`.
    pub(crate) fn set_astray(&mut self, id: NodeId, astray: AddressDoubt) {
        if astray != AddressDoubt::default() {
            self.astray.insert(id, astray);
        } else if !self.astray.is_empty() {
            self.astray.remove(&id);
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
    pub(crate) fn among<'a>(&self, cluster: &'a Cluster, standing: MemberState) -> Cow<'a, [NodeId]> {
        let roll = cluster.roll(standing);
        let Some(neighbours) = &self.neighbours else {
            let reached = |id: &NodeId| !self.beyond.contains(id);
            let all = self.beyond.is_empty();
            return if all { Cow::Borrowed(roll) } else { roll.iter().copied().filter(reached).collect() };
        };
        let met = neighbours.values().copied().flatten();
        let mut among: Vec<_> = met.filter(|&id| cluster.standing(id) == Some(standing)).collect();
        among.sort_unstable();
        among.dedup();
        Cow::Owned(among)
    }

    /// The known address of `id`, if anything can be sent there.
    pub(crate) fn address_of(&self, cluster: &Cluster, reach: Reach, id: NodeId) -> Option<SocketAddr> {
        let address = cluster.endpoint(id)?.address();
        self.reaches(cluster, reach, id, address).then_some(address)
    }

    /// Whether datagrams to this address can get to this node. They cannot if the socket does not `reach` such addresses.
    /// They cannot either if it is a loopback address, which every machine has, and the node is on another machine.
    pub(crate) fn reaches(&self, cluster: &Cluster, reach: Reach, id: NodeId, address: SocketAddr) -> bool {
        let is_of_each_machine = address.ip().is_loopback() && !cluster.own().address().ip().is_loopback();
        reach.covers(address) && (!is_of_each_machine || self.is_here(id))
    }

    /// Whether this node may gossip with `id`.
    pub(crate) fn allows(&self, id: NodeId) -> bool {
        self.neighbours.as_ref().is_none_or(|neighbours| neighbours.values().any(|met| *met == Some(id)))
    }
}
