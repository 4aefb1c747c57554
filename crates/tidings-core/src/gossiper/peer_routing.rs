//! Connects the routes to peers, which `protocol::peers` keeps, to the state machine.

use super::Gossiper;
use crate::protocol::peers::address_tracker::AddressTracker;
use crate::protocol::peers::route_table::RouteTable;
use crate::types::time::Time;

impl Gossiper {
    /// Returns the handler that updates the addresses of peers.
    pub(super) fn address_tracker(&mut self) -> AddressTracker<'_> {
        AddressTracker {
            config: &self.config,
            cluster: &mut self.cluster,
            address_book: &mut self.paths.address_book,
            overridden_addresses: &mut self.paths.overridden_addresses,
        }
    }

    /// Returns a read-only view of the routes to other nodes.
    pub(super) fn routes(&self) -> RouteTable<'_> {
        self.paths.routes(self.rounds.now, &self.config, &self.cluster)
    }

    /// Sends a SYN to the advertised address of one peer that is currently reached at its observed source
    /// address instead. This tests whether the advertised address works again. A missing response does not
    /// count as a failed probe of any node.
    pub(super) fn retry_advertised_address(&mut self, now: Time) {
        if self.paths.address_book.has_neighbours() {
            return; // Only the configured addresses may be contacted.
        }
        if let Some(address) = self.paths.overridden_addresses.next_address_to_retry(&self.cluster) {
            self.send_syn(now, address, None, None, self.config.datagram.min(512));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use super::*;
    use crate::gossiper::Identity;
    use crate::protocol::peers::route_table::MISSES_BEFORE_TRYING_SOURCE_ADDRESS;
    use crate::types::config::{AddressFamily, Config};
    use crate::types::delta::{Delta, DeltaSpan, Introduction};
    use crate::types::node_name::{NodeId, NodeName};
    use crate::types::time::{Moment, WallClock};
    use crate::types::version::{Generation, Heartbeat, HeartbeatState, Version};
    use crate::wire::message::Sender;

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
            Sender { id: bob, heartbeat: heartbeat_state, max: Version(0) },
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
