//! The world: one queue, one clock, one seed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::{Event, Gossiper, Interner, Moment, NodeId, NodeName, Rng, Shown};
use tidings_encryption::Keyring;

use crate::checker::{Broken, Checker};
use crate::counts::Counts;
use crate::hosts::Running;
use crate::network::Network;
use crate::node::{Answer, Place, SimNode};
use crate::observer::Observer;
use crate::queue::{Queue, What};
use crate::streams::Streams;
use crate::topics::Subscription;
use crate::trace::Trace;

/// A datagram on its way.
#[derive(Debug, Clone)]
pub struct Captured {
    /// The address that it comes from.
    pub from: SocketAddr,
    /// The node that it is for.
    pub to: Place,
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
    queue: Queue,
    pub(crate) nodes: Vec<SimNode>,
    pub(crate) hosts: Vec<Running>,
    /// The nodes at addresses that first belonged to other nodes.
    pub(crate) moved: BTreeMap<SocketAddr, Place>,
    pub(crate) counts: Counts,
    pub(crate) streams: Streams,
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
    pub(crate) keys: Option<Keyring>,
    pub(crate) accepts_plain: bool,
    /// All datagrams so far, if they are captured.
    pub(crate) captured: Option<Vec<Captured>>,
    /// The nodes to which something happened since the last look. `None` if nothing waits for that.
    touched: Option<BTreeSet<Place>>,
}

impl Simulation {
    /// An empty world. All chance comes from `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            network: Network::default(),
            rng: Rng::new(seed),
            now: Moment::default(),
            queue: Queue::default(),
            nodes: Vec::new(),
            hosts: Vec::new(),
            moved: BTreeMap::new(),
            counts: Counts::default(),
            streams: Streams::default(),
            trace: Trace::default(),
            subscriptions: Vec::new(),
            checker: None,
            observer: None,
            interner: Interner::default(),
            keys: None,
            accepts_plain: false,
            captured: None,
            touched: None,
        }
    }

    /// Checks at every step whether the promises of PROTOCOL.md are kept. Call this before the first node starts.
    pub fn check(&mut self) {
        self.checker = Some(Box::default());
    }

    /// The first broken promise, if promises are checked. The simulation does nothing more after that.
    #[must_use]
    pub fn broken(&self) -> Option<&Broken> {
        self.checker.as_ref()?.broken()
    }

    /// Gives `keys` to all nodes that start from now on. They encrypt their datagrams. Their streams are not encrypted
    /// here. `accepts_plain` says whether they also take datagrams that are not encrypted.
    pub fn encrypt(&mut self, keys: Option<Keyring>, accepts_plain: bool) {
        self.keys = keys;
        self.accepts_plain = accepts_plain;
    }

    /// Captures all datagrams from now on, also those that are lost.
    pub fn capture(&mut self) {
        self.captured.get_or_insert_default();
    }

    /// All datagrams that were captured.
    #[must_use]
    pub fn captured(&self) -> &[Captured] {
        self.captured.as_deref().unwrap_or_default()
    }

    /// Keeps a trace from now on.
    pub fn keep_trace(&mut self) {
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
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// All nodes that were ever started.
    #[must_use]
    pub fn places(&self) -> Vec<Place> {
        (0..self.nodes.len()).map(Place).collect()
    }

    // What can be asked of a simulation.

    /// The address of a node.
    #[must_use]
    pub fn address(&self, place: Place) -> SocketAddr {
        self.nodes.get(place.0).map_or_else(|| place.address(), |node| node.address)
    }

    /// The address from which a node sends to `other`. A node may have an address of each family.
    pub(crate) fn address_towards(&self, place: Place, other: SocketAddr) -> SocketAddr {
        let address = self.address(place);
        if address.is_ipv4() == other.is_ipv4() { address } else { place.address_beside(other) }
    }

    /// The node at `address`.
    pub(crate) fn at(&self, address: SocketAddr) -> Option<Place> {
        let moved = if self.moved.is_empty() { None } else { self.moved.get(&address).copied() };
        let place = moved.or_else(|| Place::usual_at(address))?;
        self.nodes.get(place.0).filter(|node| node.config.reach.covers(address)).map(|_| place)
    }

    /// Moves a node to `address`, in the place of the node that was there.
    pub(crate) fn move_to(&mut self, place: Place, address: SocketAddr) {
        self.nodes[place.0].address = address;
        self.moved.insert(address, place);
    }

    /// How many bytes of datagrams came in at a node's address, whether or not the node took them.
    #[must_use]
    pub fn received(&self, place: Place) -> u64 {
        self.nodes[place.0].received
    }

    /// The core of a node.
    ///
    /// # Panics
    /// If the node is down.
    #[must_use]
    pub fn core(&self, place: Place) -> &Gossiper {
        self.nodes[place.0].core.as_ref().expect("the node is up")
    }

    /// Whether a node runs.
    #[must_use]
    pub fn is_up(&self, place: Place) -> bool {
        self.nodes[place.0].core.is_some()
    }

    /// By what other nodes know a node.
    #[must_use]
    pub fn id(&self, place: Place) -> NodeId {
        self.nodes[place.0].id
    }

    /// A node's name.
    #[must_use]
    pub fn name(&self, place: Place) -> &NodeName {
        &self.nodes[place.0].name
    }

    /// What `viewer` shows under `key` of `owner`.
    #[must_use]
    pub fn value(&self, viewer: Place, owner: Place, key: &str) -> Option<Shown> {
        Some(self.core(viewer).value(self.name(owner), key)?.1)
    }

    /// What `viewer` knows of `subject`. `None` if it does not know it.
    #[must_use]
    pub fn member(&self, viewer: Place, subject: Place) -> Option<tidings_core::Member> {
        Some(self.core(viewer).state(self.name(subject), self.now)?.member)
    }

    /// The events of a node so far, each with its time.
    #[must_use]
    pub fn events(&self, place: Place) -> &[(Moment, Event)] {
        &self.nodes[place.0].events
    }

    /// The answers to a node's requests so far.
    pub fn answers(&self, place: Place) -> &[Answer] {
        &self.nodes[place.0].answers
    }

    /// Whether all running nodes hold the same state of the nodes that they take for live.
    #[must_use]
    pub fn is_equal(&self) -> bool {
        let mut digests = self.nodes.iter().filter_map(SimNode::digest);
        let first = digests.next();
        digests.all(|digest| Some(digest) == first)
    }

    // How time passes.

    /// Lets `span` pass.
    pub fn run(&mut self, span: Duration) {
        let end = self.now + span;
        while self.step(end) {}
        self.now = end;
    }

    /// Lets time pass until `done` is true, for `limit` at most. Returns how long it took. `None` if `done` never was
    /// true.
    pub fn until(&mut self, limit: Duration, done: impl Fn(&Self) -> bool) -> Option<Duration> {
        let start = self.now;
        let end = self.now + limit;
        while !done(self) {
            if !self.step(end) {
                self.now = end;
                return None;
            }
        }
        Some(self.now.since(start))
    }

    /// Lets time pass until `holds` is true of each of `places`, for `limit` at most. `holds` is asked of a node only
    /// after something happened to it. Returns how long it took for each node, in order of time. If time ran out, there
    /// are fewer times than places.
    pub fn until_each(
        &mut self,
        places: &[Place],
        limit: Duration,
        holds: impl Fn(&Gossiper) -> bool,
    ) -> Vec<Duration> {
        let start = self.now;
        let end = self.now + limit;
        let mut waiting: BTreeSet<Place> = places.iter().copied().collect();
        let mut times = Vec::new();
        self.touched = Some(waiting.clone());
        loop {
            for place in self.touched.replace(BTreeSet::new()).unwrap_or_default() {
                let core = self.nodes[place.0].core.as_ref();
                if waiting.contains(&place) && core.is_some_and(&holds) {
                    waiting.remove(&place);
                    times.push(self.now.since(start));
                }
            }
            if waiting.is_empty() || !self.step(end) {
                self.touched = None;
                return times;
            }
        }
    }

    /// Lets the next thing happen, if it is due by `end`. Returns whether anything did. Nothing happens once a promise
    /// is broken.
    fn step(&mut self, end: Moment) -> bool {
        if self.checker.as_ref().is_some_and(|checker| checker.broken().is_some()) {
            return false;
        }
        let Some((at, to, what)) = self.queue.pop(end) else { return false };
        self.now = at;
        if let What::Free { host } = what {
            self.free_processor(host);
            return true;
        }
        let Some(what) = self.line_up(to, what) else { return true };
        if let Some(later) = self.busy(to, &what) {
            self.put(later, to, what);
            return true;
        }
        self.touch(to);
        match what {
            What::Arrival { from, bytes } => self.arrive(to, from, bytes),
            What::Stream { end, what } => self.stream_happens(to, end, what),
            What::Saved { life } if self.nodes[to.0].life == life => self.saved(to),
            What::Wake { life } if self.nodes[to.0].life == life && self.nodes[to.0].wake == at => {
                self.nodes[to.0].wake = Moment::NEVER;
                self.wake(to);
            }
            What::Saved { .. } | What::Wake { .. } | What::Free { .. } => {}
        }
        true
    }

    /// Until when `what` has to wait, if the node is busy or paused.
    fn busy(&mut self, place: Place, what: &What) -> Option<Moment> {
        let node = &mut self.nodes[place.0];
        // Streams wait for a paused node.
        if node.paused.is_some() && matches!(what, What::Stream { .. }) {
            return Some(self.now + SimNode::PATIENCE);
        }
        if node.work.is_zero() || matches!(what, What::Saved { .. }) {
            return None;
        }
        if node.busy_until > self.now {
            if let What::Wake { life } = what
                && *life == node.life
                && node.wake == self.now
            {
                node.wake = node.busy_until;
            }
            return Some(node.busy_until);
        }
        if !matches!(what, What::Wake { .. }) {
            node.busy_until = self.now + node.work;
        }
        if let Some(checker) = &mut self.checker {
            checker.is_away(self.now, place);
        }
        None
    }

    pub(crate) fn put(&mut self, at: Moment, to: Place, what: What) {
        self.queue.put(at, to, what);
    }

    /// Notes that something happened to a node, if anything waits for that.
    pub(crate) fn touch(&mut self, place: Place) {
        if let Some(touched) = &mut self.touched {
            touched.insert(place);
        }
    }
}
