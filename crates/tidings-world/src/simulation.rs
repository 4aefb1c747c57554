//! [`Simulation`], the discrete-event loop that owns the virtual clock, the event queue and the random number
//! generator.
//!
//! This module creates a simulation, advances its time and inspects its nodes. Sibling modules add the
//! methods that control nodes, hosts, streams and topics.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::internal::Interner;
use tidings_core::{Event, Gossiper, Moment, NodeId, NodeName, Rng, VersionedValue};
use tidings_encryption::Keyring;

use crate::checker::{Checker, Violation};
use crate::event_queue::{EventQueue, SimEvent};
use crate::host_cpu_scheduler::HostScheduler;
use crate::network::Network;
use crate::pubsub::Subscription;
use crate::run_observer::RunObserver;
use crate::sim_node::{NodeIndex, RequestAnswer, SimNode};
use crate::sim_streams::StreamTable;
use crate::simulation_trace::SimulationTrace;
use crate::traffic_counts::TrafficCounts;

/// A copy of a datagram, captured as it entered the simulated network.
#[derive(Debug, Clone)]
pub struct CapturedDatagram {
    /// The source address.
    pub from: SocketAddr,
    /// The destination node.
    pub to: NodeIndex,
    /// The datagram's bytes as sent, before any corruption.
    pub bytes: Vec<u8>,
}

/// A deterministic simulation of a cluster, which runs real protocol cores on a virtual network in virtual
/// time.
#[derive(Debug)]
pub struct Simulation {
    /// The simulated network, whose settings may be changed at any time.
    pub network: Network,
    pub(crate) rng: Rng,
    pub(crate) now: Moment,
    queue: EventQueue,
    pub(crate) nodes: Vec<SimNode>,
    pub(crate) hosts: Vec<HostScheduler>,
    /// The node that receives traffic for each reassigned address. Addresses normally derive from the node
    /// index, but are reassigned when, for example, two nodes have swapped addresses.
    pub(crate) address_overrides: BTreeMap<SocketAddr, NodeIndex>,
    pub(crate) traffic_counts: TrafficCounts,
    pub(crate) streams: StreamTable,
    pub(crate) trace: SimulationTrace,
    /// All topic subscribers, indexed by their id.
    pub(crate) subscriptions: Vec<Subscription>,
    /// The checker that verifies every step, or `None` if checking is disabled.
    pub(crate) checker: Option<Box<Checker>>,
    /// The observer that measures the run, or `None` if no report was requested.
    pub(crate) observer: Option<Box<RunObserver>>,
    /// The interner through which all cores share equal node records, to save memory.
    pub(crate) node_record_interner: Interner,
    /// The encryption keys for nodes that boot from now on, or `None` for no encryption.
    pub(crate) keyring: Option<Keyring>,
    pub(crate) accepts_plaintext: bool,
    pub(crate) has_shared_keys: bool,
    pub(crate) max_named_tombstones: Option<usize>,
    /// The nodes that boot without compression, health notices and shared keys. They do not have to exist yet.
    pub(crate) legacy_nodes: BTreeSet<NodeIndex>,
    /// All datagrams sent since capturing was enabled, or `None` if it is disabled.
    pub(crate) captured_datagrams: Option<Vec<CapturedDatagram>>,
    /// The nodes that have handled an input since [`Self::run_until_each`] last tested them, or `None`
    /// outside that method.
    nodes_to_recheck: Option<BTreeSet<NodeIndex>>,
}

impl Simulation {
    /// Creates a simulation without nodes. All its randomness is derived from `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            network: Network::default(),
            rng: Rng::new(seed),
            now: Moment::default(),
            queue: EventQueue::default(),
            nodes: Vec::new(),
            hosts: Vec::new(),
            address_overrides: BTreeMap::new(),
            traffic_counts: TrafficCounts::default(),
            streams: StreamTable::default(),
            trace: SimulationTrace::default(),
            subscriptions: Vec::new(),
            checker: None,
            observer: None,
            node_record_interner: Interner::default(),
            keyring: None,
            accepts_plaintext: false,
            has_shared_keys: false,
            max_named_tombstones: None,
            legacy_nodes: BTreeSet::new(),
            captured_datagrams: None,
            nodes_to_recheck: None,
        }
    }

    /// Enables the invariant checker, which verifies the safety and liveness properties in PROTOCOL.md after
    /// every step. Call this before the first node starts.
    pub fn enable_checker(&mut self) {
        self.checker = Some(Box::default());
    }

    /// Returns the first invariant violation, or `None` if there is none or the checker is disabled. The
    /// simulation processes no more events after a violation.
    #[must_use]
    pub fn first_violation(&self) -> Option<&Violation> {
        self.checker.as_ref()?.first_violation()
    }

    /// Sets the encryption keys for all nodes that start from now on. Only datagrams are encrypted in the
    /// simulation, not streams. `accepts_plaintext` selects whether the nodes also accept unencrypted
    /// datagrams.
    pub fn set_encryption(&mut self, keyring: Option<Keyring>, accepts_plaintext: bool) {
        self.keyring = keyring;
        self.accepts_plaintext = accepts_plaintext;
    }

    /// Turns off compression, health notices and shared keys on `nodes`, as a scenario's `legacy-nodes` does. Call
    /// this before these nodes start.
    pub fn set_legacy_nodes(&mut self, nodes: impl IntoIterator<Item = NodeIndex>) {
        self.legacy_nodes = nodes.into_iter().collect();
    }

    /// Starts capturing all datagrams, including those that the network loses.
    pub fn enable_capture(&mut self) {
        self.captured_datagrams.get_or_insert_default();
    }

    /// Returns the datagrams captured since [`enable_capture`](Self::enable_capture) was called.
    #[must_use]
    pub fn captured(&self) -> &[CapturedDatagram] {
        self.captured_datagrams.as_deref().unwrap_or_default()
    }

    /// Starts recording a text [trace](Self::trace) of the run.
    pub fn enable_trace(&mut self) {
        self.trace.text_log.get_or_insert_default();
    }

    /// Returns the text trace, which has a line for each datagram sent, each event and each crash. It is
    /// empty unless [`enable_trace`](Self::enable_trace) was called.
    #[must_use]
    pub fn trace(&self) -> &str {
        self.trace.text_log.as_deref().unwrap_or_default()
    }

    /// Returns a hash of the run so far, which covers each datagram, stream frame, save, event and crash.
    /// Equal hashes indicate identical runs.
    #[must_use]
    pub fn trace_hash(&self) -> u64 {
        self.trace.hash()
    }

    /// Returns the simulated time that has passed since the start of the simulation.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.now.since(Moment::default())
    }

    /// Returns the current simulated time as a [`Moment`], the time type that the core uses.
    #[must_use]
    pub fn moment(&self) -> Moment {
        self.now
    }

    /// Returns the counters of all network traffic so far.
    #[must_use]
    pub fn counts(&self) -> TrafficCounts {
        self.traffic_counts
    }

    /// Returns the indices of all nodes that were ever started, including those that are down.
    #[must_use]
    pub fn node_indices(&self) -> Vec<NodeIndex> {
        (0..self.nodes.len()).map(NodeIndex).collect()
    }

    // Inspecting nodes.

    /// Returns a node's current address, or its default address if the node does not exist yet.
    #[must_use]
    pub fn address(&self, node_index: NodeIndex) -> SocketAddr {
        self.nodes.get(node_index.0).map_or_else(|| node_index.address(), |node| node.address)
    }

    /// Returns the source address that a node uses to send to `destination`. A node may have one address in
    /// each address family.
    pub(crate) fn source_address_for(&self, node_index: NodeIndex, destination: SocketAddr) -> SocketAddr {
        let address = self.address(node_index);
        if address.is_ipv4() == destination.is_ipv4() {
            address
        } else {
            node_index.address_in_family_of(destination)
        }
    }

    /// Returns the node that receives traffic for `address`, or `None` if there is none.
    pub(crate) fn node_at_address(&self, address: SocketAddr) -> Option<NodeIndex> {
        let overriding_node = if self.address_overrides.is_empty() {
            None
        } else {
            self.address_overrides.get(&address).copied()
        };
        let node_index = overriding_node.or_else(|| NodeIndex::from_default_address(address))?;
        self.nodes.get(node_index.0).filter(|node| node.config.reach.covers(address)).map(|_| node_index)
    }

    /// Moves a node to `address`, replacing any node that was there.
    pub(crate) fn move_to_address(&mut self, node_index: NodeIndex, address: SocketAddr) {
        self.nodes[node_index.0].address = address;
        self.address_overrides.insert(address, node_index);
    }

    /// Returns the total bytes of the datagrams that have arrived for a node, whether or not the node handled
    /// them.
    #[must_use]
    pub fn received_bytes(&self, node_index: NodeIndex) -> u64 {
        self.nodes[node_index.0].received_bytes
    }

    /// Returns the protocol core of a running node.
    ///
    /// # Panics
    /// If the node is down.
    #[must_use]
    pub fn core(&self, node_index: NodeIndex) -> &Gossiper {
        self.nodes[node_index.0].core.as_ref().expect("the node is up")
    }

    /// Returns whether a node's process exists. A paused node counts as up.
    #[must_use]
    pub fn is_up(&self, node_index: NodeIndex) -> bool {
        self.nodes[node_index.0].core.is_some()
    }

    /// Returns the [`NodeId`] by which peers identify a node.
    #[must_use]
    pub fn id(&self, node_index: NodeIndex) -> NodeId {
        self.nodes[node_index.0].id
    }

    /// Returns a node's name.
    #[must_use]
    pub fn name(&self, node_index: NodeIndex) -> &NodeName {
        &self.nodes[node_index.0].name
    }

    /// Returns the value that `viewer` holds for `key` of `owner`, or `None` if it holds none.
    #[must_use]
    pub fn value(&self, viewer: NodeIndex, owner: NodeIndex, key: &str) -> Option<VersionedValue> {
        Some(self.core(viewer).value(self.name(owner), key)?.1)
    }

    /// Returns `viewer`'s membership record of `subject`, or `None` if `viewer` does not know `subject`.
    #[must_use]
    pub fn member(&self, viewer: NodeIndex, subject: NodeIndex) -> Option<tidings_core::Member> {
        Some(self.core(viewer).state(self.name(subject), self.now)?.member)
    }

    /// Returns all events that a node has emitted so far, each with its time.
    #[must_use]
    pub fn events(&self, node_index: NodeIndex) -> &[(Moment, Event)] {
        &self.nodes[node_index.0].emitted_events
    }

    /// Returns the outcomes of a node's change requests so far.
    pub fn answers(&self, node_index: NodeIndex) -> &[RequestAnswer] {
        &self.nodes[node_index.0].change_request_outcomes
    }

    /// Returns whether all running nodes hold the same cluster state. For each node, the comparison covers
    /// only the state of the members that it considers live.
    #[must_use]
    pub fn has_converged(&self) -> bool {
        let mut digests = self.nodes.iter().filter_map(SimNode::state_hash);
        let first_digest = digests.next();
        digests.all(|digest| Some(digest) == first_digest)
    }

    // Advancing time.

    /// Runs the simulation for `duration` of simulated time.
    pub fn run(&mut self, duration: Duration) {
        let deadline = self.now + duration;
        while self.process_next_event(deadline) {}
        self.now = deadline;
    }

    /// Runs the simulation until `condition` is true, for at most `timeout`. Returns the time that passed, or
    /// `None` if the condition did not become true.
    pub fn run_until(&mut self, timeout: Duration, condition: impl Fn(&Self) -> bool) -> Option<Duration> {
        let start = self.now;
        let deadline = self.now + timeout;
        while !condition(self) {
            if !self.process_next_event(deadline) {
                self.now = deadline;
                return None;
            }
        }
        Some(self.now.since(start))
    }

    /// Runs the simulation until `condition` has been true for each of the given nodes, for at most
    /// `timeout`.
    ///
    /// Returns the time that each node needed, in ascending order. After a timeout, the result has fewer
    /// entries than there are nodes. The condition is tested once at the start, and then only after a node
    /// has handled an input.
    pub fn run_until_each(
        &mut self,
        node_indices: &[NodeIndex],
        timeout: Duration,
        condition: impl Fn(&Gossiper) -> bool,
    ) -> Vec<Duration> {
        let start = self.now;
        let deadline = self.now + timeout;
        let mut pending_nodes: BTreeSet<NodeIndex> = node_indices.iter().copied().collect();
        let mut elapsed_times = Vec::new();
        self.nodes_to_recheck = Some(pending_nodes.clone());
        loop {
            for node_index in self.nodes_to_recheck.replace(BTreeSet::new()).unwrap_or_default() {
                let core = self.nodes[node_index.0].core.as_ref();
                if pending_nodes.contains(&node_index) && core.is_some_and(&condition) {
                    pending_nodes.remove(&node_index);
                    elapsed_times.push(self.now.since(start));
                }
            }
            if pending_nodes.is_empty() || !self.process_next_event(deadline) {
                self.nodes_to_recheck = None;
                return elapsed_times;
            }
        }
    }

    /// Processes the next event if it is due by `deadline`, and returns whether there was one. No events are
    /// processed after a violation.
    fn process_next_event(&mut self, deadline: Moment) -> bool {
        if self.checker.as_ref().is_some_and(|checker| checker.first_violation().is_some()) {
            return false;
        }
        let Some((due_at, node_index, event)) = self.queue.pop_due(deadline) else { return false };
        self.now = due_at;
        if let SimEvent::ProcessorFreed { host } = event {
            self.release_processor(host);
            return true;
        }
        if let SimEvent::SegmentDue(endpoint) = event {
            self.transmit(endpoint);
            return true;
        }
        if let SimEvent::PortCheckAttempted(check) = event {
            self.on_port_check_attempted(node_index, check);
            return true;
        }
        let Some(event) = self.queue_for_processor(node_index, event) else { return true };
        if let Some(retry_at) = self.defer_event_if_node_busy(node_index, &event) {
            self.schedule_event(retry_at, node_index, event);
            return true;
        }
        self.mark_node_for_recheck(node_index);
        match event {
            SimEvent::DatagramArrived { from, bytes } => self.receive_datagram(node_index, from, bytes),
            SimEvent::StreamEvent { endpoint, event } => self.on_stream_event(node_index, endpoint, event),
            SimEvent::PortsFoundClosed(check) => self.on_ports_found_closed(node_index, check),
            SimEvent::SaveCompleted { boot_count } if self.nodes[node_index.0].boot_count == boot_count => {
                self.on_save_completed(node_index);
            }
            SimEvent::SharedSaveCompleted { boot_count } => {
                self.on_shared_save_completed(node_index, boot_count);
            }
            SimEvent::TimerFired { boot_count }
                if self.nodes[node_index.0].boot_count == boot_count
                    && self.nodes[node_index.0].next_timer_at == due_at =>
            {
                self.nodes[node_index.0].next_timer_at = Moment::NEVER;
                self.on_timer(node_index);
            }
            SimEvent::SaveCompleted { .. }
            | SimEvent::TimerFired { .. }
            | SimEvent::SegmentDue(_)
            | SimEvent::PortCheckAttempted(_)
            | SimEvent::ProcessorFreed { .. } => {}
        }
        true
    }

    /// Returns the time to which `event` must be deferred because its node is busy or paused, or `None` if it
    /// can be handled now. Handling a message marks a slow node as busy.
    fn defer_event_if_node_busy(&mut self, node_index: NodeIndex, event: &SimEvent) -> Option<Moment> {
        let node = &mut self.nodes[node_index.0];
        // The kernel keeps stream events, socket errors and the results of disk writes, so they are never dropped
        // during a pause.
        if node.pause.is_some()
            && matches!(
                event,
                SimEvent::StreamEvent { .. } | SimEvent::PortsFoundClosed(_) | SimEvent::SaveCompleted { .. }
            )
        {
            return Some(self.now + SimNode::PAUSED_STREAM_RETRY_DELAY);
        }
        if node.processing_delay.is_zero()
            || matches!(event, SimEvent::SaveCompleted { .. } | SimEvent::SharedSaveCompleted { .. })
        {
            return None;
        }
        if node.busy_until > self.now {
            if let SimEvent::TimerFired { boot_count } = event
                && *boot_count == node.boot_count
                && node.next_timer_at == self.now
            {
                node.next_timer_at = node.busy_until;
            }
            return Some(node.busy_until);
        }
        if !matches!(event, SimEvent::TimerFired { .. }) {
            node.busy_until = self.now + node.processing_delay;
        }
        if let Some(checker) = &mut self.checker {
            checker.on_node_slowed(self.now, node_index);
        }
        None
    }

    pub(crate) fn schedule_event(&mut self, due_at: Moment, node_index: NodeIndex, event: SimEvent) {
        self.queue.push(due_at, node_index, event);
    }

    /// Records that a node has handled an input, so that a running [`Self::run_until_each`] tests the node
    /// again.
    pub(crate) fn mark_node_for_recheck(&mut self, node_index: NodeIndex) {
        if let Some(changed_nodes) = &mut self.nodes_to_recheck {
            changed_nodes.insert(node_index);
        }
    }
}
