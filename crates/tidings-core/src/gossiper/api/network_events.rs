//! The public methods through which the driver reports stream activity, send failures and address changes.
//!
//! The protocol behind them is in `state_transfer.rs` and `peer_routing.rs`.

use std::net::SocketAddr;

use crate::gossiper::Gossiper;
use crate::types::config::AddressFamily;
use crate::types::node_name::NodeName;
use crate::types::time::Time;
use crate::wire::transport::{StreamEnd, StreamId};

/// # Streams and addresses
///
/// State that is too large for a datagram travels over a stream such as TCP. The node requests stream
/// operations through [`Transmit`](crate::Transmit), and the driver reports their progress here.
/// The other methods report changes of the network.
impl Gossiper {
    /// Reports that another node has opened a stream to this one, and returns the id to use for it. Returns
    /// `None` if the driver must close the stream, because too many are open or this node is not running.
    pub fn handle_stream(&mut self, now: Time) -> Option<StreamId> {
        self.begin_call(now);
        let accepted = if self.is_active() { self.transfers.streams.accept(now.moment) } else { None };
        if accepted.is_none() {
            self.count_drop("stream_refused");
        }
        self.end_call(now);
        accepted
    }

    /// Reports that all frames queued for `stream` have been written, so that the node can produce the next
    /// one.
    pub fn handle_stream_written(&mut self, now: Time, stream: StreamId) {
        self.begin_call(now);
        self.transfers.streams.record_progress(stream, now.moment);
        self.fetch_server().serve_next_frame(now, stream);
        self.end_call(now);
    }

    /// Reports that `len` more bytes have arrived on a `stream` that this node opened. Call it after each read,
    /// before passing on any message that the bytes complete.
    ///
    /// The node compares the speed of its peers by these reports. Without them it counts only complete
    /// frames, and a stream has stalled if one frame takes more than ten seconds.
    pub fn handle_stream_bytes(&mut self, now: Time, stream: StreamId, len: usize) {
        self.begin_call(now);
        if let Some(outbound) = self.transfers.streams.outbound.get_mut(&stream) {
            outbound.on_bytes(len, now.moment);
            self.transfers.scheduler.on_bytes(outbound.fetch.id, len, now.moment);
        }
        self.with_store_link(|shared, link| shared.on_stream_bytes(link, stream, len));
        self.end_call(now);
    }

    /// Reports that `stream` was closed by the peer or has failed, with `end` as the reason.
    pub fn handle_stream_closed(&mut self, now: Time, stream: StreamId, end: StreamEnd) {
        self.begin_call(now);
        self.transfers.streams.inbound.remove(&stream);
        if let Some(outbound) = self.transfers.streams.outbound.remove(&stream) {
            self.fetch_planner().on_stream_failed(now, &outbound, outbound.failure_cause(end, now.moment));
        }
        self.on_watch_closed(now, stream);
        self.with_store_link(|shared, link| shared.on_stream_closed(link, stream, end));
        self.end_call(now);
    }

    /// Reports that the operating system refused to send a datagram. The datagram counts as lost, and the refusal
    /// is a sign that this node is isolated.
    pub fn handle_send_failed(&mut self, now: Time) {
        self.begin_call(now);
        self.detector.recent_contacts.record_send_failure(now.moment);
        self.end_call(now);
    }

    /// Reports that the node `name` is now reached at `address`. The node is either this one, or a peer that
    /// has told the driver about its move.
    pub fn handle_address_changed(&mut self, now: Time, name: &NodeName, address: SocketAddr) {
        self.begin_call(now);
        self.cluster.set_address(name.id(), address);
        self.paths.overridden_addresses.remove(name.id());
        if *name == *self.name() {
            self.rounds.start_round_if_alone(&self.cluster, &self.config, &mut self.rng, now);
        } else {
            self.address_tracker().update_routability(name.id());
        }
        self.end_call(now);
    }

    /// Reports that this node's socket can now send only to addresses of the given `family`.
    pub fn handle_reach(&mut self, now: Time, family: AddressFamily) {
        self.begin_call(now);
        self.config.reach = family;
        for id in self.cluster.endpoints().ids().to_vec() {
            self.address_tracker().update_routability(id);
        }
        self.end_call(now);
    }

    /// Returns the next node whose address has changed, or `None` if there is none. Address changes produce
    /// no [`Event`](crate::Event).
    pub fn poll_address_change(&mut self) -> Option<NodeName> {
        loop {
            let id = self.cluster.unreported_address_changes.pop_first()?;
            if let Some(endpoint) = self.cluster.endpoint(id) {
                return Some(endpoint.name().clone());
            }
        }
    }

    /// Returns the next seed address that turned out to lead back to this node. If it belongs to a load
    /// balancer, sending from [another source port](Self::handle_seed_source_port_changed) may reach a
    /// different node.
    #[must_use]
    pub fn poll_self_seed(&mut self) -> Option<SocketAddr> {
        self.paths.address_book.pop_unreported_seed_pointing_to_self()
    }

    /// Reports that the driver now sends to `seed` from a different source port. Call it after
    /// [`poll_self_seed`](Self::poll_self_seed) returned the seed: a load balancer may route the new port to
    /// another node, so the seed is tried again.
    pub fn handle_seed_source_port_changed(&mut self, now: Time, seed: SocketAddr) {
        self.begin_call(now);
        self.paths.address_book.unblock_self_address(seed, now.moment);
        self.rounds.start_round_if_alone(&self.cluster, &self.config, &mut self.rng, now);
        self.end_call(now);
    }
}
