//! The nodes of the demo. This starts and kills them, and gathers their events and figures.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::{join_all, try_join_all};
use tidings::diagnostics::{Counters, Status};
use tidings::{Error, Event, Generation, Member, Node, NodeState, Notice};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::demo::actions::InjectedFaults;

/// Real nodes on loopback.
pub(super) struct DemoCluster {
    gossip_interval: Duration,
    rng_seed: u64,
    pub(super) loss_rate: f64,
    /// What was done to the nodes after the story, and how often the page wrote.
    pub(super) injected_faults: InjectedFaults,
    pub(super) page_write_count: usize,
    node_names: Vec<String>,
    running_nodes: BTreeMap<String, Node>,
    seed_address: Option<SocketAddr>,
    /// How many nodes were ever started.
    started_count: usize,
    /// What the nodes that were stopped had sent.
    stopped_nodes_traffic: TrafficTotals,
    phase_start: PhaseStart,
    /// The last sum of all that was sent, and when it was made. A burst of events uses it again, so that counting does
    /// not slow it down.
    cached_traffic: (Instant, TrafficTotals),
    /// The place of the last node that was found to differ from the others.
    last_divergent_index: AtomicUsize,
    event_sender: mpsc::UnboundedSender<ObservedEvent>,
    event_receiver: mpsc::UnboundedReceiver<ObservedEvent>,
}

/// An event that a node reported.
pub(super) struct ObservedEvent {
    /// The node that reported it.
    pub(super) observer: String,
    /// When the node reported it.
    pub(super) observed_at: Instant,
    /// The event.
    pub(super) event: Event,
}

/// What all nodes sent.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct TrafficTotals {
    /// Datagrams.
    pub(super) datagrams: u64,
    /// Bytes in datagrams and streams.
    pub(super) bytes: u64,
    /// How many of the datagrams were lost on purpose.
    pub(super) lost_datagrams: u64,
}

/// What an act of the demo took so far.
#[derive(Debug, Clone, Copy)]
pub(super) struct PhaseMeasurement {
    /// How long it took.
    pub(super) elapsed: Duration,
    /// The same time in rounds.
    pub(super) rounds: f64,
    /// What was sent meanwhile.
    pub(super) sent: TrafficTotals,
}

/// When an act began, and what had been sent until then.
#[derive(Debug, Clone, Copy)]
struct PhaseStart {
    started_at: Instant,
    traffic_at_start: TrafficTotals,
}

/// How many nodes start at a time, or one in sixteen if that is more.
const MIN_START_BATCH_SIZE: usize = 20;

/// How many nodes are asked at a time.
const STATUS_QUERY_BATCH_SIZE: usize = 16;

/// The key that each node has from the beginning.
pub(super) const SERVICE_ADDRESS_KEY: &str = "web/address";

/// A number for the random choices of the nodes, if the user gave none.
pub(super) fn rng_seed_from_clock() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::from(since.subsec_micros())
}

impl DemoCluster {
    /// A stage for so many `nodes`, none of which has started. The network loses the share `loss` of their datagrams.
    pub(super) fn new(nodes: usize, interval: Duration, seed_number: u64, loss: f64) -> Self {
        let width = nodes.to_string().len();
        let (tell, heard) = mpsc::unbounded_channel();
        let now = Instant::now();
        Self {
            gossip_interval: interval,
            rng_seed: seed_number,
            loss_rate: loss,
            injected_faults: InjectedFaults::default(),
            page_write_count: 0,
            node_names: (1..=nodes).map(|number| format!("node-{number:0width$}")).collect(),
            running_nodes: BTreeMap::new(),
            seed_address: None,
            started_count: 0,
            stopped_nodes_traffic: TrafficTotals::default(),
            phase_start: PhaseStart { started_at: now, traffic_at_start: TrafficTotals::default() },
            cached_traffic: (now, TrafficTotals::default()),
            last_divergent_index: AtomicUsize::new(0),
            event_sender: tell,
            event_receiver: heard,
        }
    }

    /// Starts the next nodes, each with a key of its own. The first one comes alone, and is the seed. Returns whether there
    /// are more to start. Some that start together tell the others the same with fewer datagrams than one after the other;
    /// if they are too many, they know nobody who could tell them of the rest.
    pub(super) async fn start_next_batch(&mut self) -> Result<bool, Error> {
        let wave =
            if self.seed_address.is_none() { 1 } else { MIN_START_BATCH_SIZE.max(self.node_count() / 16) };
        let next = self.node_names.iter().zip(0..).skip(self.started_count).take(wave);
        let begun =
            try_join_all(next.map(|(name, number)| self.start_node(name, number, self.rng_seed))).await?;
        self.started_count += begun.len();
        self.seed_address = self.seed_address.or(begun.first().map(Node::address));
        self.running_nodes.extend(begun.into_iter().map(|node| (node.name().to_string(), node)));
        Ok(self.started_count < self.node_names.len())
    }

    /// How many nodes were ever started.
    pub(super) fn started_count(&self) -> usize {
        self.started_count
    }

    /// A node that runs.
    pub(super) fn node(&self, name: &str) -> Option<&Node> {
        self.running_nodes.get(name)
    }

    /// The nodes that run, with their names.
    pub(super) fn running_nodes(&self) -> impl Iterator<Item = (&String, &Node)> {
        self.running_nodes.iter()
    }

    /// Stops a node, as a crash would.
    pub(super) async fn kill(&mut self, name: &str) {
        let Some(node) = self.running_nodes.remove(name) else { return };
        if let Ok(counters) = node.counters().await {
            self.stopped_nodes_traffic = self.stopped_nodes_traffic + TrafficTotals::from(&counters);
        }
        node.stop().await;
    }

    /// Starts a killed node again. Returns the generation that the other nodes remember, and the new one.
    pub(super) async fn restart(&mut self, name: &str) -> Result<(Generation, Generation), Error> {
        let members = self.members_seen_by_seed().await;
        let old = members.iter().find(|member| member.name.as_str() == name).map(|member| member.generation);
        let number = self.running_nodes.len() as u64;
        let node = self.start_node(name, number, self.rng_seed.wrapping_add(1)).await?;
        let new = node.generation().await?;
        self.running_nodes.insert(name.to_owned(), node);
        Ok((old.unwrap_or_default(), new))
    }

    /// Sets a key of a node.
    pub(super) async fn set_key(&self, name: &str, key: &str, value: &str) -> Result<(), Error> {
        match self.running_nodes.get(name) {
            Some(node) => node.set(key, value).await.map(drop),
            None => Err(Error::Stopped),
        }
    }

    /// Lets all nodes report their events from now on. While they get to know each other, each has news of all others: that
    /// would be far more than anybody reads.
    pub(super) fn subscribe_to_events(&self) {
        for (name, node) in &self.running_nodes {
            let mut events = node.events();
            let tell = self.event_sender.clone();
            let by = name.clone();
            tokio::spawn(async move {
                while let Some(notice) = events.next().await {
                    let Notice::Event(event) = notice else { continue };
                    if tell
                        .send(ObservedEvent { observer: by.clone(), observed_at: Instant::now(), event })
                        .is_err()
                    {
                        return;
                    }
                }
            });
        }
    }

    /// The next event that a node reports.
    pub(super) async fn next_event(&mut self) -> Option<ObservedEvent> {
        self.event_receiver.recv().await
    }

    /// Begins to measure anew. Events that were not read yet are dropped.
    pub(super) async fn start_measurement(&mut self) {
        while self.event_receiver.try_recv().is_ok() {}
        self.phase_start =
            PhaseStart { traffic_at_start: self.total_traffic().await, started_at: Instant::now() };
    }

    /// What was measured from the mark to `at`. The sums may be as old as `age`.
    pub(super) async fn measure_phase(&mut self, at: Instant, age: Duration) -> PhaseMeasurement {
        if self.cached_traffic.0 < self.phase_start.started_at || self.cached_traffic.0.elapsed() >= age {
            self.cached_traffic = (Instant::now(), self.total_traffic().await);
        }
        let elapsed = at.saturating_duration_since(self.phase_start.started_at);
        let TrafficTotals { datagrams, bytes, lost_datagrams: lost } = self.cached_traffic.1;
        let sent = TrafficTotals {
            datagrams: datagrams.saturating_sub(self.phase_start.traffic_at_start.datagrams),
            bytes: bytes.saturating_sub(self.phase_start.traffic_at_start.bytes),
            lost_datagrams: lost.saturating_sub(self.phase_start.traffic_at_start.lost_datagrams),
        };
        PhaseMeasurement { elapsed, rounds: elapsed.div_duration_f64(self.gossip_interval), sent }
    }

    /// What all nodes ever sent.
    pub(super) async fn total_traffic(&self) -> TrafficTotals {
        let all = join_all(self.running_nodes.values().map(Node::counters)).await;
        all.iter()
            .flatten()
            .fold(self.stopped_nodes_traffic, |total, counters| total + TrafficTotals::from(counters))
    }

    /// Whether each running node knows `name`, and `holds` is true of what it knows.
    pub(super) async fn holds_on_all_nodes(&self, name: &str, holds: impl Fn(&NodeState) -> bool) -> bool {
        let states = join_all(self.running_nodes.values().map(|node| node.state(name))).await;
        states.iter().all(|state| matches!(state, Ok(Some(state)) if holds(state)))
    }

    /// Whether every node knows all others, and a key of each. If all hold the same, one of them speaks for all.
    pub(super) async fn is_fully_joined(&self) -> bool {
        if self.common_digest(|status| status.live == self.node_count()).await.is_none() {
            return false;
        }
        let Some(seed) = self.running_nodes.values().next() else { return false };
        seed.snapshot().await.is_ok_and(|all| all.nodes.iter().all(|node| !node.entries.is_empty()))
    }

    /// Whether exchanges of all nodes find nothing to send, and all nodes hold the same.
    pub(super) async fn is_converged(&self) -> bool {
        self.running_nodes.len() == self.node_count()
            && self.common_digest(|status| status.converged).await.is_some()
    }

    /// The digest, if all nodes have the same, and `holds` is true of each. A status takes the more of the processor the more
    /// nodes there are. So this ends at the first node that differs, and begins with that one the next time.
    pub(super) async fn common_digest(&self, holds: impl Fn(&Status) -> bool) -> Option<String> {
        let nodes: Vec<_> = self.running_nodes.values().collect();
        let first = nodes.first()?.status().await.ok().filter(&holds)?.digest;
        let begin = self.last_divergent_index.load(Relaxed).min(nodes.len());
        let (later, sooner) = nodes.split_at(begin);
        let rounds = sooner.chunks(STATUS_QUERY_BATCH_SIZE).chain(later.chunks(STATUS_QUERY_BATCH_SIZE));
        for some in rounds {
            let statuses = join_all(some.iter().map(|node| node.status())).await;
            let holds = |status: &Result<Status, Error>| {
                status.as_ref().is_ok_and(|status| holds(status) && status.digest == first)
            };
            if let Some(place) = statuses.iter().position(|status| !holds(status)) {
                let name = some[place].name().as_str();
                let place = self.running_nodes.keys().position(|other| other == name);
                self.last_divergent_index.store(place.unwrap_or_default(), Relaxed);
                return None;
            }
        }
        Some(first)
    }

    /// How a node is doing, if it runs.
    pub(super) async fn node_status(&self, name: &str) -> Option<Status> {
        self.running_nodes.get(name)?.status().await.ok()
    }

    /// The members, as the seed sees them.
    pub(super) async fn members_seen_by_seed(&self) -> Vec<Member> {
        match self.running_nodes.values().next() {
            Some(seed) => seed.members().await.unwrap_or_default(),
            None => Vec::new(),
        }
    }

    /// The nodes' names; the first one is the seed.
    pub(super) fn node_names(&self) -> &[String] {
        &self.node_names
    }

    /// The name of the last node.
    pub(super) fn last_node_name(&self) -> &str {
        self.node_names.last().map_or("", String::as_str)
    }

    /// How many nodes there are when none is killed.
    pub(super) fn node_count(&self) -> usize {
        self.node_names.len()
    }

    /// How long a round is.
    pub(super) fn gossip_interval(&self) -> Duration {
        self.gossip_interval
    }

    /// What the nodes' random choices come from.
    pub(super) fn rng_seed(&self) -> u64 {
        self.rng_seed
    }

    /// Which share of all datagrams is lost.
    pub(super) fn loss_rate(&self) -> f64 {
        self.loss_rate
    }

    /// The value of [`SERVICE_ADDRESS_KEY`] on a node.
    pub(super) fn service_address(&self, name: &str) -> String {
        let number = self.node_names.iter().position(|other| other == name).map_or(0, |index| index + 1);
        format!("10.0.0.{number}:8080")
    }

    /// Starts a node with a key of its own. `number` and `seed_number` decide its random choices.
    async fn start_node(&self, name: &str, number: u64, seed_number: u64) -> Result<Node, Error> {
        let node = Node::builder(name)
            .cluster("demo")
            .listen((Ipv4Addr::LOCALHOST, 0))
            .seeds(self.seed_address.map(|seed| seed.to_string()))
            .interval(self.gossip_interval)
            .packet_loss(self.loss_rate)
            .rng_seed(seed_number.wrapping_mul(1_000).wrapping_add(number))
            .start()
            .await?;
        node.set(SERVICE_ADDRESS_KEY, self.service_address(name)).await?;
        Ok(node)
    }
}

impl std::ops::Add for TrafficTotals {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        let Self { datagrams, bytes, lost_datagrams: lost } = other;
        Self {
            datagrams: self.datagrams + datagrams,
            bytes: self.bytes + bytes,
            lost_datagrams: self.lost_datagrams + lost,
        }
    }
}

impl From<&Counters> for TrafficTotals {
    fn from(counters: &Counters) -> Self {
        let sent = &counters.sent;
        let lost = counters.dropped.get("lost").copied().unwrap_or_default();
        Self {
            datagrams: sent.datagrams,
            bytes: sent.datagram_bytes + sent.stream_bytes,
            lost_datagrams: lost,
        }
    }
}
