//! Chooses the address and the datagram size for each peer.
//!
//! A node is normally contacted at the address that it advertises. If it stops responding there, for example
//! behind NAT, the source address of its messages is tried too, and replaces the advertised address if it
//! works. [`RouteTable`] reads this state and [`AddressTracker`] updates it.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::Gossiper;
use crate::protocol::peers::address_book::{AddressBook, WrongAddressHints};
use crate::protocol::peers::overridden_addresses::OverriddenAddresses;
use crate::protocol::peers::path_mtu::PathMtus;
use crate::state::cluster::Cluster;
use crate::types::config::Config;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::{Moment, Time};
use crate::wire::message::Sender;

/// After a node has missed this many responses at its known address, the source address of its messages is
/// tried too.
const MISSES_BEFORE_TRYING_SOURCE_ADDRESS: u8 = 2;

impl Gossiper {
    /// Returns the handler that updates the addresses of peers.
    pub(super) fn address_tracker(&mut self) -> AddressTracker<'_> {
        AddressTracker {
            config: &self.config,
            cluster: &mut self.cluster,
            address_book: &mut self.address_book,
            overridden_addresses: &mut self.overridden_addresses,
        }
    }

    /// Returns a read-only view of the routes to other nodes.
    pub(super) fn routes(&self) -> RouteTable<'_> {
        RouteTable {
            now: self.schedule.now,
            config: &self.config,
            cluster: &self.cluster,
            address_book: &self.address_book,
            overridden_addresses: &self.overridden_addresses,
            path_mtus: &self.path_mtus,
        }
    }

    /// Sends a SYN to the advertised address of one peer that is currently reached at its observed source
    /// address instead. This tests whether the advertised address works again. A missing response does not
    /// count as a failed probe of any node.
    pub(super) fn retry_advertised_address(&mut self, now: Time) {
        if self.address_book.has_neighbours() {
            return; // Only the configured addresses may be contacted.
        }
        if let Some(address) = self.overridden_addresses.next_address_to_retry(&self.cluster) {
            self.send_syn(now, address, None, None, self.config.datagram.min(512));
        }
    }
}

/// A read-only view that gives the destination address and the maximum datagram size for each node.
pub(super) struct RouteTable<'a> {
    pub now: Moment,
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub address_book: &'a AddressBook,
    pub overridden_addresses: &'a OverriddenAddresses,
    pub path_mtus: &'a PathMtus,
}

impl<'a> RouteTable<'a> {
    /// Returns the live nodes that this node may gossip with.
    pub(super) fn gossip_partners(&self) -> Cow<'a, [NodeId]> {
        self.address_book.gossip_partners_in_state(self.cluster, MemberState::Live)
    }

    /// Returns the address at which to contact node `id` now, or `None` if the node is unknown or the address
    /// is unroutable. While the node does not respond at its known address, this alternates between that
    /// address and the source address of its messages.
    pub(super) fn address_to_try(&self, id: NodeId) -> Option<SocketAddr> {
        let endpoint = self.cluster.endpoint(id)?;
        let WrongAddressHints { observed_address, missed_answers } =
            self.address_book.wrong_address_hints(id);
        // A hash picks the address, because strict alternation could lock onto one address for some numbers
        // of misses per round.
        let hash =
            (self.cluster.round() << 8 | u64::from(missed_answers)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let address = match observed_address {
            Some((observed, _))
                if missed_answers >= MISSES_BEFORE_TRYING_SOURCE_ADDRESS && hash >> 63 == 0 =>
            {
                observed
            }
            _ => endpoint.address(),
        };
        self.address_book.is_routable(self.cluster, self.config.reach, id, address).then_some(address)
    }

    /// Returns the known address of node `id`, or `None` if the node is unknown or the address is unroutable.
    pub(super) fn sendable_address(&self, id: NodeId) -> Option<SocketAddr> {
        self.address_book.routable_address(self.cluster, self.config.reach, id)
    }

    /// Returns the address for opening a stream to node `id`. If the known address differs from the
    /// advertised one only in its port, this is the advertised address, because NAT chose that port for a UDP
    /// flow and would not let TCP through.
    pub(super) fn stream_address(&self, id: NodeId) -> Option<SocketAddr> {
        let address = self.cluster.endpoint(id)?.address();
        Some(
            self.overridden_addresses
                .advertised_address(id)
                .filter(|advertised| advertised.ip() == address.ip())
                .unwrap_or(address),
        )
    }

    /// Returns whether a later incarnation of node `id` sends from another address than the known one. Its
    /// advertised address is unknown until its state has arrived.
    pub(super) fn has_moved(&self, id: NodeId) -> bool {
        let observed_address = self.address_book.wrong_address_hints(id).observed_address;
        observed_address
            .zip(self.cluster.endpoint(id))
            .is_some_and(|((_, generation), endpoint)| generation > endpoint.generation())
    }

    /// Returns the maximum size of a datagram to node `id`, in bytes. The size shrinks after missed
    /// responses, in case large datagrams are being dropped.
    pub(super) fn max_datagram_bytes(&self, id: Option<NodeId>) -> usize {
        const MAX_BYTES_AFTER_MISSES: [(u8, usize); 2] = [(6, 512), (3, 1_200)];
        let Some(id) = id else { return self.config.datagram };
        let missed_answers = self.address_book.wrong_address_hints(id).missed_answers;
        let limit_after_misses = MAX_BYTES_AFTER_MISSES
            .into_iter()
            .find(|(min_misses, _)| missed_answers >= *min_misses)
            .map_or(usize::MAX, |(_, max_bytes)| max_bytes);
        self.config.datagram.min(self.path_mtus.max_datagram_size(id, self.now)).min(limit_after_misses)
    }

    /// Returns whether node `id` is live and its known address is `address`.
    pub(super) fn is_live_at(&self, id: NodeId, address: SocketAddr) -> bool {
        let endpoint = self.cluster.endpoint(id);
        endpoint.is_some_and(|endpoint| endpoint.address() == address)
            && self.cluster.member_state(id) == Some(MemberState::Live)
    }

    /// Counts the distinct addresses of live nodes, seeds and remembered peers, plus `extra_address`. The
    /// result is at most 64. When a peer refuses this node's generation as too high, the count shows whether
    /// there is a second peer that could confirm the refusal.
    pub(super) fn count_known_addresses(&self, extra_address: SocketAddr) -> usize {
        let live_addresses =
            self.cluster.live_members().iter().filter_map(|&id| Some(self.cluster.endpoint(id)?.address()));
        let configured_addresses =
            self.address_book.usable_seeds().iter().chain(self.address_book.remembered_addresses()).copied();
        live_addresses
            .chain(configured_addresses)
            .chain([extra_address])
            .take(64)
            .collect::<BTreeSet<_>>()
            .len()
    }

    /// Returns `addresses` sorted, without duplicates and without this node's own address.
    pub(super) fn dedup_without_self(&self, mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let own_address = self.cluster.own_endpoint().address();
        addresses.sort_unstable();
        addresses.dedup();
        addresses.retain(|address| *address != own_address);
        addresses
    }
}

/// Updates the addresses of peers according to where they respond and where they do not.
pub(super) struct AddressTracker<'a> {
    config: &'a Config,
    cluster: &'a mut Cluster,
    address_book: &'a mut AddressBook,
    overridden_addresses: &'a mut OverriddenAddresses,
}

impl AddressTracker<'_> {
    /// Records `from` as the source address of `sender`, to try if the node stops responding at its known
    /// address. A sender from an earlier incarnation is ignored, because it is an old process that will soon
    /// stop.
    pub(super) fn record_source_address(&mut self, sender: Sender, from: SocketAddr) {
        let Sender { id, head: heartbeat_state, .. } = sender;
        let generation = heartbeat_state.generation;
        if self.cluster.endpoint(id).is_none_or(|endpoint| endpoint.generation() > generation) {
            return;
        }
        if from.ip().is_loopback() && self.address_book.record_same_host(id) {
            self.update_routability(id);
        }
        let Some(endpoint) = self.cluster.endpoint(id) else { return };
        let observed_address = if from == endpoint.address() {
            self.address_book.record_neighbour_id(from, id);
            None
        } else {
            Some((from, generation))
        };
        self.address_book.set_wrong_address_hints(
            id,
            WrongAddressHints { observed_address, ..self.address_book.wrong_address_hints(id) },
        );
    }

    /// Counts a missed response of node `id`, if `address` is its known address.
    pub(super) fn on_address_failed(&mut self, id: NodeId, address: SocketAddr) {
        if self.cluster.endpoint(id).is_some_and(|endpoint| endpoint.address() == address) {
            let WrongAddressHints { observed_address, missed_answers } =
                self.address_book.wrong_address_hints(id);
            self.address_book.set_wrong_address_hints(
                id,
                WrongAddressHints { observed_address, missed_answers: missed_answers.saturating_add(1) },
            );
        }
    }

    /// Records that node `id` responded at `address`. If the node has been missing responses at its known
    /// address, `address` becomes the known address. The advertised address takes precedence whenever the
    /// node responds there.
    pub(super) fn on_address_answered(&mut self, id: NodeId, address: SocketAddr) {
        let Some(endpoint) = self.cluster.endpoint(id) else { return };
        let WrongAddressHints { observed_address, missed_answers } =
            self.address_book.wrong_address_hints(id);
        let is_current_address = endpoint.address() == address;
        let is_advertised = self.overridden_addresses.advertised_address(id) == Some(address);
        if is_advertised {
            self.overridden_addresses.remove(id);
        } else if !is_current_address && missed_answers >= MISSES_BEFORE_TRYING_SOURCE_ADDRESS {
            self.overridden_addresses.insert(id, endpoint.address(), self.cluster.round());
        }
        if is_advertised || !is_current_address && missed_answers >= MISSES_BEFORE_TRYING_SOURCE_ADDRESS {
            self.cluster.set_address(id, address);
            self.update_routability(id);
        }
        if is_current_address || is_advertised || missed_answers >= MISSES_BEFORE_TRYING_SOURCE_ADDRESS {
            self.address_book
                .set_wrong_address_hints(id, WrongAddressHints { observed_address, missed_answers: 0 });
        }
    }

    /// Re-evaluates whether this node's socket can send to node `id`, after an address has changed.
    pub(super) fn update_routability(&mut self, id: NodeId) {
        let is_unroutable = self.cluster.endpoint(id).is_some()
            && self.address_book.routable_address(self.cluster, self.config.reach, id).is_none();
        self.address_book.set_unroutable(id, is_unroutable);
    }

    /// Discards the address observations from earlier incarnations of node `id`, which has restarted.
    pub(super) fn reset_addresses_on_restart(&mut self, id: NodeId) {
        let Some(generation) = self.cluster.endpoint(id).map(|endpoint| endpoint.generation()) else {
            return;
        };
        self.overridden_addresses.remove(id);
        let observed_address = self
            .address_book
            .wrong_address_hints(id)
            .observed_address
            .filter(|(_, observed_generation)| *observed_generation >= generation);
        self.address_book
            .set_wrong_address_hints(id, WrongAddressHints { observed_address, missed_answers: 0 });
        self.update_routability(id);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::gossiper::Identity;
    use crate::types::config::AddressFamily;
    use crate::types::delta::{Delta, DeltaSpan, Introduction};
    use crate::types::node_name::NodeName;
    use crate::types::time::{Moment, WallClock};
    use crate::types::version::{Generation, Heartbeat, HeartbeatState, Version};

    const NOW: Time = Time { moment: Moment::from_micros(0), wall: WallClock(1_800_000_000_000) };

    fn test_address(last_octet: u8) -> SocketAddr {
        ([10, 0, 0, last_octet], 1).into()
    }

    /// Makes node bob known to node ann, with the given `generation` and an IP address that ends in
    /// `last_octet`.
    fn introduce_bob(ann: &mut Gossiper, generation: u64, last_octet: u8) -> NodeId {
        let name = NodeName::new("bob").unwrap();
        let owner = name.id();
        let age = Duration::ZERO;
        let introduction = Introduction {
            name,
            address: test_address(last_octet),
            heartbeat: Heartbeat(1),
            age,
            is_unreachable: false,
        };
        let generation = Generation(generation);
        let no_version = Version(0);
        let span = DeltaSpan::Reset;
        let introduction = Some(introduction);
        let entries = Vec::new();
        let delta = Delta {
            owner,
            generation,
            introduction,
            span,
            through: no_version,
            gc: no_version,
            max: no_version,
            entries,
        };
        ann.apply_deltas(NOW, owner, crate::ArrivalPath::Round, &[delta]);
        owner
    }

    /// Returns the lowest and the highest address at which ann tries bob over eight rounds. They differ only
    /// if she falls back to a second address.
    fn min_max_tried_addresses(ann: &mut Gossiper, bob: NodeId) -> [SocketAddr; 2] {
        let addresses = [(); 8].map(|()| {
            ann.cluster.begin_round();
            ann.routes().address_to_try(bob).unwrap()
        });
        [*addresses.iter().min().unwrap(), *addresses.iter().max().unwrap()]
    }

    fn receive_from_bob(ann: &mut Gossiper, bob: NodeId, generation: u64, last_octet: u8) {
        let heartbeat_state = HeartbeatState { generation: Generation(generation), heartbeat: Heartbeat(2) };
        ann.address_tracker().record_source_address(
            Sender { id: bob, head: heartbeat_state, max: Version(0) },
            test_address(last_octet),
        );
    }

    /// Records enough missed responses at `address` for ann to try bob's observed address too.
    fn miss_until_fallback(ann: &mut Gossiper, bob: NodeId, address: SocketAddr) {
        for _ in 0..MISSES_BEFORE_TRYING_SOURCE_ADDRESS {
            ann.address_tracker().on_address_failed(bob, address);
        }
    }

    fn start_node_ann() -> Gossiper {
        let identity =
            Identity { name: NodeName::new("ann").unwrap(), address: test_address(1), saved: None };
        Gossiper::new(Config::new("test"), identity, 7, NOW).unwrap()
    }

    #[test]
    fn uses_and_gossips_the_new_address_of_a_moved_node() {
        let mut ann = start_node_ann();
        let bob = introduce_bob(&mut ann, 1, 2);
        for (name, last_octet) in [("bob", 3), ("ann", 4), ("stranger", 5)] {
            ann.handle_address_changed(NOW, &NodeName::new(name).unwrap(), test_address(last_octet));
        }
        assert_eq!(
            (min_max_tried_addresses(&mut ann, bob), ann.address()),
            ([test_address(3); 2], test_address(4))
        );
        let introductions = [bob, ann.cluster.local_id()]
            .map(|id| ann.cluster.endpoint(id).unwrap().introduction(NOW.moment));
        assert_eq!(
            introductions.map(|introduction| introduction.address),
            [test_address(3), test_address(4)]
        );
        let moved_nodes: Vec<_> =
            std::iter::from_fn(|| ann.poll_address_change()).map(|name| name.to_string()).collect();
        assert!(moved_nodes.len() == 2 && moved_nodes.contains(&"bob".to_owned()), "{moved_nodes:?}");
    }

    /// The node tries a peer's observed source address within twelve rounds, however many attempts per round
    /// fail at the peer's known address.
    #[test]
    fn repeated_failures_do_not_prevent_trying_the_observed_address() {
        for misses_per_round in 1..=4 {
            let mut ann = start_node_ann();
            let bob = introduce_bob(&mut ann, 1, 2);
            miss_until_fallback(&mut ann, bob, test_address(2));
            receive_from_bob(&mut ann, bob, 1, 3);
            for window in 0..10 {
                let is_found = (0..12).any(|_| {
                    ann.cluster.begin_round();
                    (0..misses_per_round).any(|_| {
                        let address = ann.routes().address_to_try(bob).unwrap();
                        ann.address_tracker().on_address_failed(bob, address);
                        address == test_address(3)
                    })
                });
                assert!(is_found, "{misses_per_round} misses a round, from round {}", 12 * window);
            }
        }
    }

    #[test]
    fn skips_peers_with_an_unsupported_address_family() {
        let mut ann = start_node_ann();
        let bob = introduce_bob(&mut ann, 1, 2);
        for (family, expected_address) in
            [(AddressFamily::V6, None), (AddressFamily::V4, Some(test_address(2)))]
        {
            ann.handle_reach(NOW, family);
            assert_eq!(ann.routes().address_to_try(bob), expected_address);
        }
    }

    /// Rule A3 (address fallback): source addresses observed in a peer's earlier incarnation are not tried. A
    /// message from the new incarnation may arrive, and reveal its address, before this node has learned of
    /// that incarnation.
    #[test]
    fn ignores_addresses_observed_in_an_earlier_incarnation() {
        let mut ann = start_node_ann();
        let bob = introduce_bob(&mut ann, 1, 2);
        receive_from_bob(&mut ann, bob, 1, 3);
        miss_until_fallback(&mut ann, bob, test_address(2));
        assert_eq!(min_max_tried_addresses(&mut ann, bob), [test_address(2), test_address(3)]);

        introduce_bob(&mut ann, 2, 4);
        receive_from_bob(&mut ann, bob, 1, 3);
        miss_until_fallback(&mut ann, bob, test_address(4));
        assert_eq!(min_max_tried_addresses(&mut ann, bob), [test_address(4); 2]);

        receive_from_bob(&mut ann, bob, 3, 5);
        introduce_bob(&mut ann, 3, 6);
        assert_eq!(min_max_tried_addresses(&mut ann, bob), [test_address(6); 2]);
        miss_until_fallback(&mut ann, bob, test_address(6));
        assert!(min_max_tried_addresses(&mut ann, bob).contains(&test_address(5)));
    }
}
