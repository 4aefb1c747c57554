//! The queue of messages and events that the core has produced.
//!
//! The core does no I/O. Its handlers add their output to the [`Outbox`], and the driver polls it after each
//! call.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use crate::state::cluster::Cluster;
use crate::state::event::{Event, EventKind};
use crate::types::node_name::NodeId;
use crate::types::time::{Moment, WallClock};
use crate::wire::message::{Body, Message, Sender};
use crate::wire::transfer_section::TransferSection;
use crate::wire::transport::Transmit;

/// The output that waits for the driver to poll it, and the follow-up work to do at the end of the current
/// call into the core.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// The messages to send, in order.
    pub transmits: VecDeque<Transmit>,
    /// The events to deliver to the application, in order.
    pub events: VecDeque<Event>,
    /// The number of rejected messages, or parts of messages, for each reason.
    pub dropped_messages_by_reason: BTreeMap<&'static str, u64>,
    /// The reports to send to other nodes that a third node is alive.
    pub alive_reports: Vec<AliveReport>,
    /// The nodes to probe at the end of the current `Gossiper` call.
    pub probe_targets: Vec<NodeId>,
    /// The nodes with which contact has resumed, and whose updates this node may therefore have missed.
    pub reconnected_nodes: Vec<NodeId>,
    /// The nodes that are waiting for this node's latest writes, such as the outcome of a write request. They
    /// are due an extra exchange at the end of the current `Gossiper` call.
    pub nodes_awaiting_writes: BTreeSet<NodeId>,
}

/// A pending report to `recipient` that the node `subject` was alive at `alive_at`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AliveReport {
    pub recipient: NodeId,
    pub subject: NodeId,
    pub alive_at: Moment,
}

impl Outbox {
    /// Queues a datagram with `body` for `destination`, as part of the exchange `exchange_id`.
    pub(crate) fn send_datagram(
        &mut self,
        cluster: &Cluster,
        destination: SocketAddr,
        exchange_id: u32,
        body: Body,
    ) {
        let message = build_message(cluster, exchange_id, body);
        self.transmits.push_back(Transmit::Datagram { to: destination, message });
    }

    /// Queues an event about the node `id` for the application. Does nothing if that node is unknown.
    pub(crate) fn emit_event(
        &mut self,
        cluster: &Cluster,
        noticed_at: WallClock,
        id: NodeId,
        kind: EventKind,
    ) {
        if let Some(event) = build_event(cluster, noticed_at, id, kind) {
            self.events.push_back(event);
        }
    }

    /// Removes and returns the oldest queued event. Shrinks the queue once it is empty.
    pub(crate) fn pop_event(&mut self) -> Option<Event> {
        if self.events.is_empty() {
            self.events.shrink_to(Event::IDLE_QUEUE_CAPACITY);
        }
        self.events.pop_front()
    }

    /// Increments the number of messages, or parts of messages, that were dropped for `reason`.
    pub(crate) fn count_dropped_message(&mut self, reason: &'static str) {
        *self.dropped_messages_by_reason.entry(reason).or_default() += 1;
    }

    /// Sends `section` in a datagram.
    pub(crate) fn send_transfer_section(
        &mut self,
        cluster: &Cluster,
        to: SocketAddr,
        section: TransferSection,
    ) {
        self.send_datagram(cluster, to, 0, Body::Transfer(section));
    }
}

/// Wraps `body` in a message that has the local node as its sender.
pub(crate) fn build_message(cluster: &Cluster, exchange_id: u32, body: Body) -> Message {
    let own_endpoint = cluster.own_endpoint();
    let sender = Sender {
        id: cluster.local_id(),
        heartbeat: own_endpoint.heartbeat_state(),
        max: own_endpoint.max_version(),
    };
    Message { sender, exchange: exchange_id, body, is_compressed: false }
}

/// Creates an event about the node `id`, or returns `None` if that node is unknown.
pub(crate) fn build_event(
    cluster: &Cluster,
    noticed_at: WallClock,
    id: NodeId,
    kind: EventKind,
) -> Option<Event> {
    let endpoint = cluster.endpoint(id)?;
    let node = endpoint.name().clone();
    let generation = endpoint.generation();
    Some(Event { at: noticed_at, node, generation, kind })
}
