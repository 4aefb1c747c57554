//! The world: one queue, one clock, one seed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::{Event, Gossiper, Interner, Moment, NodeId, NodeName, Rng, VersionedValue};
use tidings_encryption::Keyring;

use crate::checker::{Checker, Violation};
use crate::counts::TrafficCounts;
use crate::hosts::HostScheduler;
use crate::network::Network;
use crate::node::{NodeIndex, RequestAnswer, SimNode};
use crate::observer::Observer;
use crate::queue::{EventQueue, SimEvent};
use crate::streams::StreamTable;
use crate::topics::Subscription;
use crate::trace::Trace;

/// A datagram on its way.
#[derive(Debug, Clone)]
pub struct CapturedDatagram {
    /// The address that it comes from.
    pub from: SocketAddr,
    /// The node that it is for.
    pub to: NodeIndex,
    /// What it holds.
    pub bytes: Vec<u8>,
}

/// A cluster in virtual time.
#[derive(Debug)]
pub struct Simulation {
    /// The network. Its settings may be changed at any time.
    pub network: Network,
    pub(crate) rng: Rng,
    pub(crate) now: Moment,
    queue: EventQueue,
    pub(crate) nodes: Vec<SimNode>,
    pub(crate) hosts: Vec<HostScheduler>,
    /// The nodes at addresses that first belonged to other nodes.
    pub(crate) address_overrides: BTreeMap<SocketAddr, NodeIndex>,
    pub(crate) counts: TrafficCounts,
    pub(crate) streams: StreamTable,
    pub(crate) trace: Trace,
    /// The readers of topics.
    pub(crate) subscriptions: Vec<Subscription>,
    /// Compares every step with the promises, if that was asked for.
    pub(crate) checker: Option<Box<Checker>>,
    /// Measures the run, if a report was asked for.
    pub(crate) observer: Option<Box<Observer>>,
    /// Lets the cores share equal records of nodes, which saves memory.
    pub(crate) interner: Interner,
    /// The keys of nodes that start from now on.
    pub(crate) keyring: Option<Keyring>,
    pub(crate) accepts_plaintext: bool,
    /// All datagrams so far, if they are captured.
    pub(crate) captured: Option<Vec<CapturedDatagram>>,
    /// The nodes to which something happened since the last look. `None` if nothing waits for that.
    changed_nodes: Option<BTreeSet<NodeIndex>>,
}

impl Simulation {
    /// An empty world. All chance comes from `seed`.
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
            counts: TrafficCounts::default(),
            streams: StreamTable::default(),
            trace: Trace::default(),
            subscriptions: Vec::new(),
            checker: None,
            observer: None,
            interner: Interner::default(),
            keyring: None,
            accepts_plaintext: false,
            captured: None,
            changed_nodes: None,
        }
    }

    /// Checks at every step whether the promises of PROTOCOL.md are kept. Call this before the first node starts.
    pub fn enable_checker(&mut self) {
        self.checker = Some(Box::default());
    }

    /// The first broken promise, if promises are checked. The simulation does nothing more after that.
    #[must_use]
    pub fn first_violation(&self) -> Option<&Violation> {
        self.checker.as_ref()?.first_violation()
    }

    /// Gives `keys` to all nodes that start from now on. They encrypt their datagrams. Their streams are not encrypted
    /// here. `accepts_plain` says whether they also take datagrams that are not encrypted.
    pub fn set_encryption(&mut self, keys: Option<Keyring>, accepts_plain: bool) {
        self.keyring = keys;
        self.accepts_plaintext = accepts_plain;
    }

    /// Captures all datagrams from now on, also those that are lost.
    pub fn enable_capture(&mut self) {
        self.captured.get_or_insert_default();
    }

    /// All datagrams that were captured.
    #[must_use]
    pub fn captured(&self) -> &[CapturedDatagram] {
        self.captured.as_deref().unwrap_or_default()
    }

    /// Keeps a trace from now on.
    pub fn enable_trace(&mut self) {
        self.trace.text.get_or_insert_default();
    }

    /// The trace, if it is kept: a line for each datagram sent, each event and each crash.
    #[must_use]
    pub fn trace(&self) -> &str {
        self.trace.text.as_deref().unwrap_or_default()
    }

    /// A hash of all that happened so far: each datagram with its checksum, each event, each crash. Two runs with the
    /// same hash were the same.
    #[must_use]
    pub fn trace_hash(&self) -> u64 {
        self.trace.hash()
    }

    /// The time since the start of the simulation.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.now.since(Moment::default())
    }

    /// The same time, in the type that cores take.
    #[must_use]
    pub fn moment(&self) -> Moment {
        self.now
    }

    /// What went over the network so far.
    #[must_use]
    pub fn counts(&self) -> TrafficCounts {
        self.counts
    }

    /// All nodes that were ever started.
    #[must_use]
    pub fn node_indices(&self) -> Vec<NodeIndex> {
        (0..self.nodes.len()).map(NodeIndex).collect()
    }

    // What can be asked of a simulation.

    /// The address of a node.
    #[must_use]
    pub fn address(&self, place: NodeIndex) -> SocketAddr {
        self.nodes.get(place.0).map_or_else(|| place.address(), |node| node.address)
    }

    /// The address from which a node sends to `other`. A node may have an address of each family.
    pub(crate) fn source_address_for(&self, place: NodeIndex, other: SocketAddr) -> SocketAddr {
        let address = self.address(place);
        if address.is_ipv4() == other.is_ipv4() { address } else { place.address_in_family_of(other) }
    }

    /// The node at `address`.
    pub(crate) fn node_at_address(&self, address: SocketAddr) -> Option<NodeIndex> {
        let moved = if self.address_overrides.is_empty() {
            None
        } else {
            self.address_overrides.get(&address).copied()
        };
        let place = moved.or_else(|| NodeIndex::from_default_address(address))?;
        self.nodes.get(place.0).filter(|node| node.config.reach.covers(address)).map(|_| place)
    }

    /// Moves a node to `address`, in the place of the node that was there.
    pub(crate) fn move_to_address(&mut self, place: NodeIndex, address: SocketAddr) {
        self.nodes[place.0].address = address;
        self.address_overrides.insert(address, place);
    }

    /// How many bytes of datagrams came in at a node's address, whether or not the node took them.
    #[must_use]
    pub fn received_bytes(&self, place: NodeIndex) -> u64 {
        self.nodes[place.0].received_bytes
    }

    /// The core of a node.
    ///
    /// # Panics
    /// If the node is down.
    #[must_use]
    pub fn core(&self, place: NodeIndex) -> &Gossiper {
        self.nodes[place.0].core.as_ref().expect("the node is up")
    }

    /// Whether a node runs.
    #[must_use]
    pub fn is_up(&self, place: NodeIndex) -> bool {
        self.nodes[place.0].core.is_some()
    }

    /// By what other nodes know a node.
    #[must_use]
    pub fn id(&self, place: NodeIndex) -> NodeId {
        self.nodes[place.0].id
    }

    /// A node's name.
    #[must_use]
    pub fn name(&self, place: NodeIndex) -> &NodeName {
        &self.nodes[place.0].name
    }

    /// What `viewer` shows under `key` of `owner`.
    #[must_use]
    pub fn value(&self, viewer: NodeIndex, owner: NodeIndex, key: &str) -> Option<VersionedValue> {
        Some(self.core(viewer).value(self.name(owner), key)?.1)
    }

    /// What `viewer` knows of `subject`. `None` if it does not know it.
    #[must_use]
    pub fn member(&self, viewer: NodeIndex, subject: NodeIndex) -> Option<tidings_core::Member> {
        Some(self.core(viewer).state(self.name(subject), self.now)?.member)
    }

    /// The events of a node so far, each with its time.
    #[must_use]
    pub fn events(&self, place: NodeIndex) -> &[(Moment, Event)] {
        &self.nodes[place.0].events
    }

    /// The answers to a node's requests so far.
    pub fn answers(&self, place: NodeIndex) -> &[RequestAnswer] {
        &self.nodes[place.0].request_answers
    }

    /// Whether all running nodes hold the same state of the nodes that they take for live.
    #[must_use]
    pub fn has_converged(&self) -> bool {
        let mut digests = self.nodes.iter().filter_map(SimNode::digest);
        let first = digests.next();
        digests.all(|digest| Some(digest) == first)
    }

    // How time passes.

    /// Lets `span` pass.
    pub fn run(&mut self, span: Duration) {
        let end = self.now + span;
        while self.process_next_event(end) {}
        self.now = end;
    }

    /// Lets time pass until `done` is true, for `limit` at most. Returns how long it took. `None` if `done` never was
    /// true.
    pub fn run_until(&mut self, limit: Duration, done: impl Fn(&Self) -> bool) -> Option<Duration> {
        let start = self.now;
        let end = self.now + limit;
        while !done(self) {
            if !self.process_next_event(end) {
                self.now = end;
                return None;
            }
        }
        Some(self.now.since(start))
    }

    /// Lets time pass until `holds` is true of each of `places`, for `limit` at most. `holds` is asked of a node only
    /// after something happened to it. Returns how long it took for each node, in order of time. If time ran out, there
    /// are fewer times than places.
    pub fn run_until_each(
        &mut self,
        places: &[NodeIndex],
        limit: Duration,
        holds: impl Fn(&Gossiper) -> bool,
    ) -> Vec<Duration> {
        let start = self.now;
        let end = self.now + limit;
        let mut waiting: BTreeSet<NodeIndex> = places.iter().copied().collect();
        let mut times = Vec::new();
        self.changed_nodes = Some(waiting.clone());
        loop {
            for place in self.changed_nodes.replace(BTreeSet::new()).unwrap_or_default() {
                let core = self.nodes[place.0].core.as_ref();
                if waiting.contains(&place) && core.is_some_and(&holds) {
                    waiting.remove(&place);
                    times.push(self.now.since(start));
                }
            }
            if waiting.is_empty() || !self.process_next_event(end) {
                self.changed_nodes = None;
                return times;
            }
        }
    }

    /// Lets the next thing happen, if it is due by `end`. Returns whether anything did. Nothing happens once a promise
    /// is broken.
    fn process_next_event(&mut self, end: Moment) -> bool {
        if self.checker.as_ref().is_some_and(|checker| checker.first_violation().is_some()) {
            return false;
        }
        let Some((at, to, what)) = self.queue.pop_due(end) else { return false };
        self.now = at;
        if let SimEvent::ProcessorFreed { host } = what {
            self.free_processor(host);
            return true;
        }
        let Some(what) = self.queue_for_processor(to, what) else { return true };
        if let Some(later) = self.defer_if_busy(to, &what) {
            self.schedule_event(later, to, what);
            return true;
        }
        self.mark_changed(to);
        match what {
            SimEvent::DatagramArrived { from, bytes } => self.receive_datagram(to, from, bytes),
            SimEvent::StreamEvent { endpoint: end, event: what } => self.on_stream_event(to, end, what),
            SimEvent::SaveCompleted { boot_count: life } if self.nodes[to.0].boot_count == life => {
                self.on_save_completed(to);
            }
            SimEvent::TimerFired { boot_count: life }
                if self.nodes[to.0].boot_count == life && self.nodes[to.0].next_timer_at == at =>
            {
                self.nodes[to.0].next_timer_at = Moment::NEVER;
                self.on_timer(to);
            }
            SimEvent::SaveCompleted { .. }
            | SimEvent::TimerFired { .. }
            | SimEvent::ProcessorFreed { .. } => {}
        }
        true
    }

    /// Until when `what` has to wait, if the node is busy or paused.
    fn defer_if_busy(&mut self, place: NodeIndex, what: &SimEvent) -> Option<Moment> {
        let node = &mut self.nodes[place.0];
        // Streams wait for a paused node.
        if node.pause.is_some() && matches!(what, SimEvent::StreamEvent { .. }) {
            return Some(self.now + SimNode::PAUSED_STREAM_RETRY_DELAY);
        }
        if node.processing_delay.is_zero() || matches!(what, SimEvent::SaveCompleted { .. }) {
            return None;
        }
        if node.busy_until > self.now {
            if let SimEvent::TimerFired { boot_count: life } = what
                && *life == node.boot_count
                && node.next_timer_at == self.now
            {
                node.next_timer_at = node.busy_until;
            }
            return Some(node.busy_until);
        }
        if !matches!(what, SimEvent::TimerFired { .. }) {
            node.busy_until = self.now + node.processing_delay;
        }
        if let Some(checker) = &mut self.checker {
            checker.on_stall(self.now, place);
        }
        None
    }

    pub(crate) fn schedule_event(&mut self, at: Moment, to: NodeIndex, what: SimEvent) {
        self.queue.push(at, to, what);
    }

    /// Notes that something happened to a node, if anything waits for that.
    pub(crate) fn mark_changed(&mut self, place: NodeIndex) {
        if let Some(touched) = &mut self.changed_nodes {
            touched.insert(place);
        }
    }
}
