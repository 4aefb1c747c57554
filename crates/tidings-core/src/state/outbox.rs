//! What a call wants sent and told. The driver polls it afterwards.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use crate::state::cluster::Cluster;
use crate::state::event::{Event, EventKind};
use crate::types::name::NodeId;
use crate::types::time::{Moment, WallClock};
use crate::wire::message::{Body, Message, Sender};
use crate::wire::transport::Transmit;

/// What waits to be polled, and what is left to do at the end of the present call.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// What to send, in order.
    pub transmits: VecDeque<Transmit>,
    /// What users are to be told, in order.
    pub events: VecDeque<Event>,
    /// How many messages, or parts of them, were refused, by the reason.
    pub drop_counts: BTreeMap<&'static str, u64>,
    /// Reports to other nodes.
    pub alive_reports: Vec<AliveReport>,
    /// Nodes to ask whether they run.
    pub probe_targets: Vec<NodeId>,
    /// Nodes with which contact has resumed, so that their updates may have been missed.
    pub reconnected_nodes: Vec<NodeId>,
    /// Nodes that wait for what this one wrote.
    pub nodes_awaiting_writes: BTreeSet<NodeId>,
}

/// Tells the node `to` that the node `of` ran at `at`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AliveReport {
    pub recipient: NodeId,
    pub subject: NodeId,
    pub alive_at: Moment,
}

impl Outbox {
    /// Sends `body` to the address `to`, as part of an exchange.
    pub(crate) fn send_datagram(&mut self, cluster: &Cluster, to: SocketAddr, exchange: u32, body: Body) {
        let message = build_message(cluster, exchange, body);
        self.transmits.push_back(Transmit::Datagram { to, message });
    }

    /// Tells users what happened to `id`, if that is known.
    pub(crate) fn emit_event(&mut self, cluster: &Cluster, at: WallClock, id: NodeId, kind: EventKind) {
        if let Some(event) = build_event(cluster, at, id, kind) {
            self.events.push_back(event);
        }
    }

    /// The next event for the user.
    pub(crate) fn pop_event(&mut self) -> Option<Event> {
        if self.events.is_empty() {
            self.events.shrink_to(Event::IDLE_QUEUE_CAPACITY);
        }
        self.events.pop_front()
    }

    /// Counts something that was dropped, by the `reason`.
    pub(crate) fn count_drop(&mut self, reason: &'static str) {
        *self.drop_counts.entry(reason).or_default() += 1;
    }
}

/// `body` in a message from this node.
pub(crate) fn build_message(cluster: &Cluster, exchange: u32, body: Body) -> Message {
    let own = cluster.own_endpoint();
    let sender = Sender { id: cluster.local_id(), head: own.heartbeat_state(), max: own.max_version() };
    Message { sender, exchange, body }
}

/// What users are told of `id`. `None` if it is not known.
pub(crate) fn build_event(cluster: &Cluster, at: WallClock, id: NodeId, kind: EventKind) -> Option<Event> {
    let endpoint = cluster.endpoint(id)?;
    let node = endpoint.name().clone();
    let generation = endpoint.generation();
    Some(Event { at, node, generation, kind })
}
