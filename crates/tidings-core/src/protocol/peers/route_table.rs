//! Chooses the address and the datagram size for each peer.
//!
//! A node is normally contacted at the address that it advertises. If it stops responding there, for example
//! behind NAT, the source address of its messages is tried too, and replaces the advertised address if it
//! works. [`RouteTable`] reads this state, and `address_tracker.rs` updates it.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::SocketAddr;

use crate::protocol::peers::address_book::{AddressBook, WrongAddressHints};
use crate::protocol::peers::overridden_addresses::OverriddenAddresses;
use crate::protocol::peers::path_mtu::PathMtus;
use crate::state::cluster::Cluster;
use crate::types::config::Config;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// After a node has missed this many responses at its known address, the source address of its messages is
/// tried too.
pub(crate) const MISSES_BEFORE_TRYING_SOURCE_ADDRESS: u8 = 2;

/// A read-only view that gives the destination address and the maximum datagram size for each node.
pub(crate) struct RouteTable<'a> {
    pub now: Moment,
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub address_book: &'a AddressBook,
    pub overridden_addresses: &'a OverriddenAddresses,
    pub path_mtus: &'a PathMtus,
}

impl<'a> RouteTable<'a> {
    /// Returns the live nodes that this node may gossip with.
    pub(crate) fn gossip_partners(&self) -> Cow<'a, [NodeId]> {
        self.address_book.gossip_partners_in_state(self.cluster, MemberState::Live)
    }

    /// Returns the address at which to contact node `id` now, or `None` if the node is unknown or the address
    /// is unroutable. While the node does not respond at its known address, this alternates between that
    /// address and the source address of its messages.
    pub(crate) fn address_to_try(&self, id: NodeId) -> Option<SocketAddr> {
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
    pub(crate) fn sendable_address(&self, id: NodeId) -> Option<SocketAddr> {
        self.address_book.routable_address(self.cluster, self.config.reach, id)
    }

    /// Returns the address for opening a stream to node `id`. If the known address differs from the
    /// advertised one only in its port, this is the advertised address, because NAT chose that port for a UDP
    /// flow and would not let TCP through.
    pub(crate) fn stream_address(&self, id: NodeId) -> Option<SocketAddr> {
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
    pub(crate) fn has_moved(&self, id: NodeId) -> bool {
        let observed_address = self.address_book.wrong_address_hints(id).observed_address;
        observed_address
            .zip(self.cluster.endpoint(id))
            .is_some_and(|((_, generation), endpoint)| generation > endpoint.generation())
    }

    /// Returns the maximum size of a datagram to node `id`, in bytes. The size shrinks after missed
    /// responses, in case large datagrams are being dropped.
    pub(crate) fn max_datagram_bytes(&self, id: Option<NodeId>) -> usize {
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
    pub(crate) fn is_live_at(&self, id: NodeId, address: SocketAddr) -> bool {
        let endpoint = self.cluster.endpoint(id);
        endpoint.is_some_and(|endpoint| endpoint.address() == address)
            && self.cluster.member_state(id) == Some(MemberState::Live)
    }

    /// Counts the distinct addresses of live nodes, seeds and remembered peers, plus `extra_address`. The
    /// result is at most 64. When a peer refuses this node's generation as too high, the count shows whether
    /// there is a second peer that could confirm the refusal.
    pub(crate) fn count_known_addresses(&self, extra_address: SocketAddr) -> usize {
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
    pub(crate) fn dedup_without_self(&self, mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let own_address = self.cluster.own_endpoint().address();
        addresses.sort_unstable();
        addresses.dedup();
        addresses.retain(|address| *address != own_address);
        addresses
    }
}
