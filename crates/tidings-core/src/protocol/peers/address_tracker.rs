//! Learns at which address each peer responds.

use std::net::SocketAddr;

use crate::protocol::peers::address_book::{AddressBook, WrongAddressHints};
use crate::protocol::peers::overridden_addresses::OverriddenAddresses;
use crate::protocol::peers::route_table::MISSES_BEFORE_TRYING_SOURCE_ADDRESS;
use crate::state::cluster::Cluster;
use crate::types::config::Config;
use crate::types::node_name::NodeId;
use crate::wire::message::Sender;

/// Updates the addresses of peers according to where they respond and where they do not.
pub(crate) struct AddressTracker<'a> {
    pub config: &'a Config,
    pub cluster: &'a mut Cluster,
    pub address_book: &'a mut AddressBook,
    pub overridden_addresses: &'a mut OverriddenAddresses,
}

impl AddressTracker<'_> {
    /// Records `from` as the source address of `sender`, to try if the node stops responding at its known
    /// address. A sender from an earlier incarnation is ignored, because it is an old process that will soon
    /// stop.
    pub(crate) fn record_source_address(&mut self, sender: Sender, from: SocketAddr) {
        let Sender { id, heartbeat: heartbeat_state, .. } = sender;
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
    pub(crate) fn on_address_failed(&mut self, id: NodeId, address: SocketAddr) {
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
    pub(crate) fn on_address_answered(&mut self, id: NodeId, address: SocketAddr) {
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
    pub(crate) fn update_routability(&mut self, id: NodeId) {
        let is_unroutable = self.cluster.endpoint(id).is_some()
            && self.address_book.routable_address(self.cluster, self.config.reach, id).is_none();
        self.address_book.set_unroutable(id, is_unroutable);
    }

    /// Discards the address observations from earlier incarnations of node `id`, which has restarted.
    pub(crate) fn reset_addresses_on_restart(&mut self, id: NodeId) {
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
