//! The addresses of nodes: where they answer, whatever others say.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::Gossiper;
use crate::protocol::peers::address_book::{AddressBook, AddressDoubt};
use crate::protocol::peers::displaced_addresses::DisplacedAddresses;
use crate::protocol::peers::path_mtu::PathMtus;
use crate::state::cluster::Cluster;
use crate::types::config::{AddressFamily, Config};
use crate::types::name::{NodeId, NodeName};
use crate::types::snapshot::MemberState;
use crate::types::time::{Moment, Time};
use crate::wire::message::Sender;

/// How often a node is missed at its address before another address is tried.
const MISSES_BEFORE_FALLBACK: u8 = 2;

impl Gossiper {
    /// Borrows what address tracking may change.
    pub(super) fn address_tracker(&mut self) -> AddressTracker<'_> {
        AddressTracker {
            config: &self.config,
            cluster: &mut self.cluster,
            contacts: &mut self.contacts,
            displaced_addresses: &mut self.displaced_addresses,
        }
    }

    /// Returns the routes to other nodes.
    pub(super) fn routes(&self) -> RouteTable<'_> {
        RouteTable {
            now: self.schedule.now,
            config: &self.config,
            cluster: &self.cluster,
            contacts: &self.contacts,
            displaced_addresses: &self.displaced_addresses,
            path_mtus: &self.path_mtus,
        }
    }

    /// Says that others reach the node `name` at `address` from now on: this node itself, or another one that told so.
    pub fn handle_address_changed(&mut self, now: Time, name: &NodeName, address: SocketAddr) {
        self.begin_call(now);
        self.cluster.set_address(name.id(), address);
        self.displaced_addresses.remove(name.id());
        if *name == *self.name() {
            self.start_round_if_alone(now);
        } else {
            self.address_tracker().update_routability(name.id());
        }
        self.end_call(now);
    }

    /// Says that this node's socket now sends to these addresses, and to no others.
    pub fn handle_reach(&mut self, now: Time, reach: AddressFamily) {
        self.begin_call(now);
        self.config.reach = reach;
        for id in self.cluster.endpoints().ids().to_vec() {
            self.address_tracker().update_routability(id);
        }
        self.end_call(now);
    }

    /// Tries an advertised address that another one has replaced. A missing answer counts against no node.
    pub(super) fn retry_advertised_address(&mut self, now: Time) {
        if self.contacts.has_neighbours() {
            return; // Only the configured addresses may be contacted.
        }
        if let Some(address) = self.displaced_addresses.next_address_to_retry(&self.cluster) {
            self.send_syn(now, address, None, None, self.config.datagram.min(512));
        }
    }
}

/// Answers where messages for a node go, and how long they may be.
pub(super) struct RouteTable<'a> {
    pub now: Moment,
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub contacts: &'a AddressBook,
    pub displaced_addresses: &'a DisplacedAddresses,
    pub path_mtus: &'a PathMtus,
}

impl<'a> RouteTable<'a> {
    /// The live nodes that this node may gossip with.
    pub(super) fn gossip_partners(&self) -> Cow<'a, [NodeId]> {
        self.contacts.partners_in(self.cluster, MemberState::Live)
    }

    /// The address at which to try `id`. If it does not answer at its known address, that one and the one that it was
    /// heard from take turns. `None` if `id` is not known, or nothing can be sent there.
    pub(super) fn address_to_try(&self, id: NodeId) -> Option<SocketAddr> {
        let endpoint = self.cluster.endpoint(id)?;
        let AddressDoubt { observed_address: seen_at, missed_answers: missed } =
            self.contacts.address_doubt(id);
        let elsewhere = seen_at.map(|(address, _)| address).filter(|_| missed >= MISSES_BEFORE_FALLBACK);
        // Whatever a round adds to the misses, both have their turn soon. So this is as good as random.
        let draw = (self.cluster.round() << 8 | u64::from(missed)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let address = elsewhere.filter(|_| draw >> 63 == 0).unwrap_or(endpoint.address());
        self.contacts.is_routable(self.cluster, self.config.reach, id, address).then_some(address)
    }

    /// The address of `id`, if anything can be sent there.
    pub(super) fn sendable_address(&self, id: NodeId) -> Option<SocketAddr> {
        self.contacts.routable_address(self.cluster, self.config.reach, id)
    }

    /// The address to which streams to `id` go. If only the port differs from the advertised one, NAT chose that port
    /// for a UDP flow, and TCP does not get through there.
    pub(super) fn stream_address(&self, id: NodeId) -> Option<SocketAddr> {
        let address = self.cluster.endpoint(id)?.address();
        Some(
            self.displaced_addresses
                .advertised_address(id)
                .filter(|advertised| advertised.ip() == address.ip())
                .unwrap_or(address),
        )
    }

    /// How many bytes a datagram to `id` may have. There are fewer after some that did not arrive.
    pub(super) fn max_datagram_bytes(&self, id: Option<NodeId>) -> usize {
        const MAX_BYTES_AFTER_MISSES: [(u8, usize); 2] = [(6, 512), (3, 1_200)];
        let Some(id) = id else { return self.config.datagram };
        let missed = self.contacts.address_doubt(id).missed_answers;
        let fewer = MAX_BYTES_AFTER_MISSES
            .into_iter()
            .find(|(misses, _)| missed >= *misses)
            .map_or(usize::MAX, |(_, room)| room);
        self.config.datagram.min(self.path_mtus.max_datagram_size(id, self.now)).min(fewer)
    }

    /// Whether `id` is live here, and known to be at `address`.
    pub(super) fn is_live_at(&self, id: NodeId, address: SocketAddr) -> bool {
        let known = self.cluster.endpoint(id);
        known.is_some_and(|known| known.address() == address)
            && self.cluster.member_state(id) == Some(MemberState::Live)
    }

    /// How many addresses this node could ask for a second opinion, including `asked`.
    pub(super) fn count_known_addresses(&self, asked: SocketAddr) -> usize {
        let live =
            self.cluster.live_members().iter().filter_map(|&id| Some(self.cluster.endpoint(id)?.address()));
        let told = self.contacts.usable_seeds().iter().chain(self.contacts.remembered_addresses()).copied();
        live.chain(told).chain([asked]).take(64).collect::<BTreeSet<_>>().len()
    }

    /// `addresses` in order, each once, and without this node's own.
    pub(super) fn dedup_without_self(&self, mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let own = self.cluster.own_endpoint().address();
        addresses.sort_unstable();
        addresses.dedup();
        addresses.retain(|address| *address != own);
        addresses
    }
}

/// Updates the address of a node from where it answers and where it does not.
pub(super) struct AddressTracker<'a> {
    config: &'a Config,
    cluster: &'a mut Cluster,
    contacts: &'a mut AddressBook,
    displaced_addresses: &'a mut DisplacedAddresses,
}

impl AddressTracker<'_> {
    /// `sender` sent a message from `from`. That address is worth a try if the node does not answer at its known one. A
    /// sender in an earlier life is another process, which will soon be gone.
    pub(super) fn record_source_address(&mut self, sender: Sender, from: SocketAddr) {
        let Sender { id, head, .. } = sender;
        let known = self.cluster.endpoint(id).filter(|known| known.generation() <= head.generation);
        if known.is_none() {
            return;
        }
        if from.ip().is_loopback() && self.contacts.record_same_host(id) {
            self.update_routability(id);
        }
        let Some(endpoint) = self.cluster.endpoint(id) else { return };
        let seen_at = Some((from, head.generation)).filter(|(from, _)| *from != endpoint.address());
        if seen_at.is_none() {
            self.contacts.record_neighbour_id(from, id);
        }
        self.contacts.set_address_doubt(
            id,
            AddressDoubt { observed_address: seen_at, ..self.contacts.address_doubt(id) },
        );
    }

    /// `id` did not answer at `address`.
    pub(super) fn on_address_failed(&mut self, id: NodeId, address: SocketAddr) {
        if self.cluster.endpoint(id).is_some_and(|endpoint| endpoint.address() == address) {
            let AddressDoubt { observed_address: seen_at, missed_answers: missed } =
                self.contacts.address_doubt(id);
            self.contacts.set_address_doubt(
                id,
                AddressDoubt { observed_address: seen_at, missed_answers: missed.saturating_add(1) },
            );
        }
    }

    /// `id` answered at `address`. If it lately did not answer at its known address, that was wrong, and this is its
    /// address now. The address that it advertises takes precedence whenever it answers there.
    pub(super) fn on_address_answered(&mut self, id: NodeId, address: SocketAddr) {
        let Some(endpoint) = self.cluster.endpoint(id) else { return };
        let AddressDoubt { observed_address: seen_at, missed_answers: missed } =
            self.contacts.address_doubt(id);
        let is_home = endpoint.address() == address;
        let is_advertised = self.displaced_addresses.advertised_address(id) == Some(address);
        if is_advertised {
            self.displaced_addresses.remove(id);
        } else if !is_home && missed >= MISSES_BEFORE_FALLBACK {
            self.displaced_addresses.insert(id, endpoint.address(), self.cluster.round());
        }
        if is_advertised || !is_home && missed >= MISSES_BEFORE_FALLBACK {
            self.cluster.set_address(id, address);
            self.update_routability(id);
        }
        if is_home || is_advertised || missed >= MISSES_BEFORE_FALLBACK {
            self.contacts
                .set_address_doubt(id, AddressDoubt { observed_address: seen_at, missed_answers: 0 });
        }
    }

    /// Checks whether anything can be sent to `id`, since its address may have changed.
    pub(super) fn update_routability(&mut self, id: NodeId) {
        let is_beyond = self.cluster.endpoint(id).is_some()
            && self.contacts.routable_address(self.cluster, self.config.reach, id).is_none();
        self.contacts.set_unroutable(id, is_beyond);
    }

    /// `id` is in a new life. What this node knows of its addresses from earlier lives is dropped.
    pub(super) fn reset_addresses_on_restart(&mut self, id: NodeId) {
        let Some(life) = self.cluster.endpoint(id).map(|endpoint| endpoint.generation()) else { return };
        self.displaced_addresses.remove(id);
        let seen_at =
            self.contacts.address_doubt(id).observed_address.filter(|(_, seen_in)| *seen_in >= life);
        self.contacts.set_address_doubt(id, AddressDoubt { observed_address: seen_at, missed_answers: 0 });
        self.update_routability(id);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::gossiper::Identity;
    use crate::types::config::Config;
    use crate::types::delta::{Delta, DeltaSpan, Introduction};
    use crate::types::time::{Moment, WallClock};
    use crate::types::version::{Generation, Heartbeat, HeartbeatState, Version};

    const NOW: Time = Time { moment: Moment::from_micros(0), wall: WallClock(1_800_000_000_000) };

    fn place(last: u8) -> SocketAddr {
        ([10, 0, 0, last], 1).into()
    }

    /// Tells ann that bob is in life `life`, at the address that ends in `last`.
    fn introduce(ann: &mut Gossiper, life: u64, last: u8) -> NodeId {
        let name = NodeName::new("bob").unwrap();
        let owner = name.id();
        let age = Duration::ZERO;
        let introduction =
            Introduction { name, address: place(last), heartbeat: Heartbeat(1), age, is_unreachable: false };
        let generation = Generation(life);
        let nothing = Version(0);
        let span = DeltaSpan::Reset;
        let introduction = Some(introduction);
        let entries = Vec::new();
        let delta = Delta {
            owner,
            generation,
            introduction,
            span,
            through: nothing,
            gc: nothing,
            max: nothing,
            entries,
        };
        ann.apply_deltas(NOW, owner, crate::ArrivalPath::Round, &[delta]);
        owner
    }

    /// The first and the last of the addresses at which ann tries bob, in order. If he does not answer, there are two.
    fn tried(ann: &mut Gossiper, bob: NodeId) -> [SocketAddr; 2] {
        let all = [(); 8].map(|()| {
            ann.cluster.begin_round();
            ann.routes().address_to_try(bob).unwrap()
        });
        [*all.iter().min().unwrap(), *all.iter().max().unwrap()]
    }

    fn hear(ann: &mut Gossiper, bob: NodeId, life: u64, last: u8) {
        let head = HeartbeatState { generation: Generation(life), heartbeat: Heartbeat(2) };
        ann.address_tracker().record_source_address(Sender { id: bob, head, max: Version(0) }, place(last));
    }

    fn ann() -> Gossiper {
        let me = Identity { name: NodeName::new("ann").unwrap(), address: place(1), saved: None };
        Gossiper::new(Config::new("test"), me, 7, NOW).unwrap()
    }

    #[test]
    fn a_node_that_moved_is_tried_there_and_introduced_so() {
        let mut ann = ann();
        let bob = introduce(&mut ann, 1, 2);
        for (name, last) in [("bob", 3), ("ann", 4), ("stranger", 5)] {
            ann.handle_address_changed(NOW, &NodeName::new(name).unwrap(), place(last));
        }
        assert_eq!((tried(&mut ann, bob), ann.address()), ([place(3); 2], place(4)));
        let told = [bob, ann.cluster.local_id()]
            .map(|id| ann.cluster.endpoint(id).unwrap().introduction(NOW.moment));
        assert_eq!(told.map(|who| who.address), [place(3), place(4)]);
        let moved: Vec<_> =
            std::iter::from_fn(|| ann.poll_address_change()).map(|name| name.to_string()).collect();
        assert!(moved.len() == 2 && moved.contains(&"bob".to_owned()), "{moved:?}");
    }

    /// However many attempts a round makes at the known address, the other one has its turn within twelve rounds.
    #[test]
    fn both_addresses_have_their_turn_however_often_a_node_is_missed() {
        for misses in 1..=4 {
            let mut ann = ann();
            let bob = introduce(&mut ann, 1, 2);
            (0..MISSES_BEFORE_FALLBACK).for_each(|_| ann.address_tracker().on_address_failed(bob, place(2)));
            hear(&mut ann, bob, 1, 3);
            for start in 0..10 {
                let is_found = (0..12).any(|_| {
                    ann.cluster.begin_round();
                    (0..misses).any(|_| {
                        let tried = ann.routes().address_to_try(bob).unwrap();
                        ann.address_tracker().on_address_failed(bob, tried);
                        tried == place(3)
                    })
                });
                assert!(is_found, "{misses} misses a round, from round {}", 12 * start);
            }
        }
    }

    #[test]
    fn a_node_is_tried_again_once_the_socket_reaches_it() {
        let mut ann = ann();
        let bob = introduce(&mut ann, 1, 2);
        for (reach, tried) in [(AddressFamily::V6, None), (AddressFamily::V4, Some(place(2)))] {
            ann.handle_reach(NOW, reach);
            assert_eq!(ann.routes().address_to_try(bob), tried);
        }
    }

    /// A3: addresses from a life that is over do not count. The address of the present life may be heard before that
    /// life is known.
    #[test]
    fn a_node_in_a_new_life_is_looked_for_where_that_one_is() {
        let mut ann = ann();
        let bob = introduce(&mut ann, 1, 2);
        hear(&mut ann, bob, 1, 3);
        (0..MISSES_BEFORE_FALLBACK).for_each(|_| ann.address_tracker().on_address_failed(bob, place(2)));
        assert_eq!(tried(&mut ann, bob), [place(2), place(3)]);

        introduce(&mut ann, 2, 4);
        hear(&mut ann, bob, 1, 3);
        (0..MISSES_BEFORE_FALLBACK).for_each(|_| ann.address_tracker().on_address_failed(bob, place(4)));
        assert_eq!(tried(&mut ann, bob), [place(4); 2]);

        hear(&mut ann, bob, 3, 5);
        introduce(&mut ann, 3, 6);
        assert_eq!(tried(&mut ann, bob), [place(6); 2]);
        (0..MISSES_BEFORE_FALLBACK).for_each(|_| ann.address_tracker().on_address_failed(bob, place(6)));
        assert!(tried(&mut ann, bob).contains(&place(5)));
    }
}
