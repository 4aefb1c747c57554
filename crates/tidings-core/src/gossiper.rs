//! Defines [`Gossiper`], the state machine of one node, and the data that it owns.
//!
//! The submodules add its methods. `api` holds the public ones. The others spell out the order of the protocol's
//! steps, and delegate each step to a short-lived handler in `protocol`, which borrows only what it may change.

pub(crate) mod api;
mod backup_round;
mod call_prologue_epilogue;
mod congestion_notices;
mod connectivity_check;
mod crash_watch;
mod exchange;
mod failure_detection;
mod fetching;
pub(super) mod health_notices;
mod join;
mod leave;
mod merge;
pub(crate) mod node_removal;
mod outdated_replicas;
mod own_state;
mod peer_routing;
mod program_dispatch;
pub(crate) mod program_kernel;
mod round;
mod rumors;
mod state_transfer;

use std::net::SocketAddr;

use crate::programs::ProgramStates;
use crate::protocol::exchange::Exchanges;
use crate::protocol::exchange::rounds::Rounds;
use crate::protocol::failure::detector_state::DetectorState;
use crate::protocol::failure::socket_backlog::SocketBacklog;
use crate::protocol::failure::watch_connections::WatchConnections;
use crate::protocol::health::state::HealthState;
use crate::protocol::lifecycle::Lifecycle;
use crate::protocol::peers::Paths;
use crate::protocol::peers::address_validation::AddressValidator;
use crate::protocol::rumor::Rumors;
use crate::protocol::transfer::Transfers;
use crate::state::cluster::Cluster;
use crate::state::event::EventKind;
use crate::state::outbox::Outbox;
use crate::state::owner::SavedState;
use crate::state::owner::local_state::LocalState;
use crate::types::config::Config;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::rng::Rng;
use crate::types::time::Time;

/// The name, address and saved state with which a node starts.
#[derive(Debug, Clone)]
pub struct Identity {
    /// The node's name, which must be unique in the cluster.
    pub name: NodeName,
    /// The address at which other nodes reach this node.
    pub address: SocketAddr,
    /// The state that earlier incarnations of the node saved to disk. `None` on the first start, or without a
    /// disk.
    pub saved: Option<SavedState>,
}

/// The gossip protocol of one node, as a state machine that performs no I/O.
///
/// Your code, the *driver*, owns the clock, the sockets and the disk. It passes input to the `handle_`
/// methods, and after each call drains the output from the `poll_` methods. No method blocks. The [crate
/// documentation](crate) has a complete drive loop.
///
/// # Overview of the methods
///
/// Start with the first four groups. Look up the others when you need them.
///
/// | Group | Purpose | Start with |
/// |---|---|---|
/// | [Driving the state machine](#driving-the-state-machine) | Create a node, pass it input and drain its output. | [`new`](Self::new), [`handle_message`](Self::handle_message), [`poll_transmit`](Self::poll_transmit) |
/// | [Writing keys](#writing-keys) | Change this node's own keys. | [`set`](Self::set), [`delete`](Self::delete) |
/// | [Reading state](#reading-state) | Read the local copy of any node's keys. | [`value`](Self::value), [`snapshot`](Self::snapshot) |
/// | [Membership](#membership) | List nodes, join, leave and remove nodes. | [`members`](Self::members), [`leave`](Self::leave) |
/// | [Lookups](#lookups) | Read service registrations, which overtake other writes. | [`lookup_snapshot`](Self::lookup_snapshot) |
/// | [Topics](#topics) | Publish messages to all nodes, and read them in order. | [`publish`](Self::publish), [`topic_reader`](Self::topic_reader) |
/// | [Requests](#requests) | Ask another node to change one of its keys. | [`request`](Self::request) |
/// | [Queries](#queries) | Ask all nodes a question and collect the replies. | [`query`](Self::query) |
/// | [Shared keys](#shared-keys) | Read and write keys that belong to the cluster. | [`enable_shared_keys`](Self::enable_shared_keys), [`write_shared`](Self::write_shared) |
/// | [Node descriptions](#node-descriptions) | Share metadata about each node. | [`describe`](Self::describe) |
/// | [Persistence](#persistence) | Save state to disk, if [`Config::durable`] is set. | [`poll_save`](Self::poll_save) |
/// | [Streams and addresses](#streams-and-addresses) | Report stream activity and network changes. | [`handle_stream`](Self::handle_stream) |
/// | [Crash watch](#crash-watch) | Detect dead processes at once, if [`Config::crash_watch`] is set. | [`poll_port_check`](Self::poll_port_check) |
/// | [Diagnostics](#diagnostics) | Feed metrics and status pages. | [`lag`](Self::lag), [`drop_counts`](Self::drop_counts) |
///
/// # Example
///
/// ```
/// use tidings_core::{Config, Gossiper, Identity, Key, Moment, NodeName, Time, Value, WallClock};
///
/// let now = Time { moment: Moment::from_micros(0), wall: WallClock(1_800_000_000_000) };
/// let name = NodeName::new("ann").unwrap();
/// let identity = Identity { name: name.clone(), address: "127.0.0.1:7000".parse().unwrap(), saved: None };
/// let mut node = Gossiper::new(Config::new("example"), identity, 42, now).unwrap();
///
/// let version = node.set(now, [(Key::new("color").unwrap(), Value::from("green"))]).unwrap();
/// assert_eq!(node.own_version(), version);
/// assert!(node.value(&name, "color").is_some());
/// ```
#[derive(Debug)]
pub struct Gossiper {
    config: Config,
    rng: Rng,
    cluster: Cluster,
    local: LocalState,
    detector: DetectorState,
    paths: Paths,
    rumors: Rumors,
    health: HealthState,
    programs: ProgramStates,
    address_validator: AddressValidator,
    watches: WatchConnections,
    transfers: Transfers,
    lifecycle: Lifecycle,
    rounds: Rounds,
    socket_backlog: SocketBacklog,
    exchanges: Exchanges,
    outbox: Outbox,
}

impl Gossiper {
    /// Returns whether this node takes part in the protocol: it has started and has not left.
    fn is_active(&self) -> bool {
        self.has_started() && !self.has_left()
    }

    fn emit_event(&mut self, now: Time, id: NodeId, kind: EventKind) {
        self.outbox.emit_event(&self.cluster, now.wall, id, kind);
    }

    fn count_drop(&mut self, reason: &'static str) {
        self.outbox.count_dropped_message(reason);
    }
}
