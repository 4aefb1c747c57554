//! What a node tracks in order to contact its peers: their addresses and whether those are validated,
//! round-trip times, path MTUs, and the choice of gossip partners.

pub(crate) mod address_book;
pub(crate) mod address_tracker;
pub(crate) mod address_validation;
pub(crate) mod congestion;
pub(crate) mod overridden_addresses;
pub(crate) mod partner_chooser;
pub(crate) mod partner_selection;
pub(crate) mod path_mtu;
pub(crate) mod route_table;
pub(crate) mod rtt;

use crate::protocol::peers::address_book::AddressBook;
use crate::protocol::peers::overridden_addresses::OverriddenAddresses;
use crate::protocol::peers::path_mtu::PathMtus;
use crate::protocol::peers::route_table::RouteTable;
use crate::protocol::peers::rtt::RttEstimator;
use crate::state::cluster::Cluster;
use crate::state::outbox::Outbox;
use crate::state::phi_accrual::MIN_PROBE_SPACING;
use crate::types::config::Config;
use crate::types::delta::Delta;
use crate::types::node_name::NodeId;
use crate::types::time::{Moment, Time};
use crate::wire::message::Sender;

/// What this node has learned about the network path to each peer: its address, its MTU and its latency.
#[derive(Debug, Default)]
pub(crate) struct Paths {
    pub address_book: AddressBook,
    pub overridden_addresses: OverriddenAddresses,
    pub path_mtus: PathMtus,
    pub rtt_estimator: RttEstimator,
}

impl Paths {
    /// Returns a read-only view of the routes to the nodes of `cluster`.
    pub(crate) fn routes<'a>(
        &'a self,
        now: Moment,
        config: &'a Config,
        cluster: &'a Cluster,
    ) -> RouteTable<'a> {
        let Self { address_book, overridden_addresses, path_mtus, .. } = self;
        RouteTable { now, config, cluster, address_book, overridden_addresses, path_mtus }
    }

    pub(crate) fn forget_node(&mut self, id: NodeId) {
        self.rtt_estimator.forget_node(id);
        self.address_book.forget_node(id);
        self.path_mtus.forget_node(id);
    }

    pub(crate) fn missed_answers(&self, id: NodeId) -> u8 {
        self.address_book.wrong_address_hints(id).missed_answers
    }

    pub(crate) fn sends_from_advertised_address(&self, id: NodeId) -> bool {
        self.address_book.wrong_address_hints(id).observed_address.is_none()
            && self.overridden_addresses.advertised_address(id).is_none()
    }

    /// Records for path MTU discovery that `deltas` are being sent to `peer`. If the peer lacks the same
    /// updates at the next exchange, the datagram was lost. Of several datagrams, pass the first: only that one
    /// starts at the same version each time. Schedules an exchange in `outbox` if that has to rule out an outage.
    pub(crate) fn record_deltas_sent(
        &mut self,
        now: Time,
        peer: Sender,
        deltas: &[Delta],
        outbox: &mut Outbox,
    ) {
        let min_spacing = self.rtt_estimator.smoothed_rtt().unwrap_or_default() * 2;
        if self.path_mtus.on_deltas_sent(peer, deltas, now.moment, min_spacing.max(MIN_PROBE_SPACING / 5)) {
            outbox.nodes_awaiting_writes.insert(peer.id);
        }
    }
}
