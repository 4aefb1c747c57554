//! The demo's cluster: real nodes that run in this process and gossip over loopback.
//!
//! This module starts, kills and restarts the nodes, collects their events, and measures their traffic. The
//! walkthrough in `demo.rs` and the web page's actions both drive the cluster through it.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::{join_all, try_join_all};
use serde_json::json;
use tidings::diagnostics::{Counters, Status};
use tidings::{Error, Event, Generation, Member, Node, NodeState, Notice};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::demo::web_actions::InjectedFaults;

/// The demo's nodes, which run in this process on loopback, with their events and traffic counters.
pub(super) struct DemoCluster {
    gossip_interval: Duration,
    rng_seed: u64,
    pub(super) loss_rate: f64,
    /// The faults injected from the web page after the walkthrough.
    pub(super) injected_faults: InjectedFaults,
    /// The number of writes that the web page has requested so far. The count selects the next value to
    /// write.
    pub(super) web_page_write_count: usize,
    node_names: Vec<String>,
    running_nodes: BTreeMap<String, Node>,
    seed_address: Option<SocketAddr>,
    /// The number of nodes that have been started, including those killed since. Restarts do not count.
    started_node_count: usize,
    /// The traffic that killed nodes had sent before they stopped.
    killed_nodes_traffic: TrafficTotals,
    phase_start: PhaseStart,
    /// The most recent traffic totals and the time they were computed. They are reused during a burst of
    /// events, because querying every node's counters for each event would be too slow.
    cached_traffic: (Instant, TrafficTotals),
    /// The index in `running_nodes` of the node at which [`Self::digest_if_all_agree`] last stopped, because
    /// the node's state hash differed or its status failed the caller's condition. The next call checks that
    /// node first.
    last_divergent_node_index: AtomicUsize,
    event_sender: mpsc::UnboundedSender<ObservedEvent>,
    event_receiver: mpsc::UnboundedReceiver<ObservedEvent>,
}

/// An event emitted by one of the demo's nodes.
pub(super) struct ObservedEvent {
    /// The name of the node that emitted the event.
    pub(super) emitting_node: String,
    /// The time at which the demo received the event.
    pub(super) observed_at: Instant,
    pub(super) event: Event,
}

/// The traffic sent by all nodes together.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct TrafficTotals {
    /// The number of datagrams sent.
    pub(super) sent_datagrams: u64,
    /// The number of bytes sent, in datagrams and streams.
    pub(super) sent_bytes: u64,
    /// The number of datagrams dropped by simulated packet loss.
    pub(super) lost_datagrams: u64,
}

/// The time and traffic that the current phase of the demo has taken so far.
#[derive(Debug, Clone, Copy)]
pub(super) struct PhaseMeasurement {
    /// The time since the phase began.
    pub(super) elapsed: Duration,
    /// The time since the phase began, in gossip rounds.
    pub(super) rounds: f64,
    /// The traffic sent since the phase began.
    pub(super) sent_traffic: TrafficTotals,
}

/// The time and the traffic totals at the start of a demo phase. The phase's measurements are relative to
/// these values.
#[derive(Debug, Clone, Copy)]
struct PhaseStart {
    started_at: Instant,
    traffic_at_start: TrafficTotals,
}

/// The minimum number of nodes that start concurrently. Large clusters start a sixteenth of their nodes at a
/// time.
const MIN_START_BATCH_SIZE: usize = 20;

/// The number of nodes whose status is queried concurrently.
const STATUS_QUERY_BATCH_SIZE: usize = 16;

/// The key that every node sets when it starts, with a made-up service address as its value.
pub(super) const SERVICE_ADDRESS_KEY: &str = "web/address";

/// The name of the demo's made-up service. Nothing listens at the addresses of its instances.
pub(super) const SERVICE_NAME: &str = "web";

/// The port of each instance of the demo's service, which is also the instance's ID.
pub(super) const SERVICE_PORT: u16 = 8080;

/// The maximum number of nodes that register an instance of the demo's service. The limit keeps a large demo
/// cheap to start, and the list of instances short enough to read.
const MAX_SERVICE_INSTANCES: usize = 5;

/// Derives a random seed from the system clock, for runs without `--seed-number`.
pub(super) fn rng_seed_from_clock() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::from(since_epoch.subsec_micros())
}

impl DemoCluster {
    /// Creates a cluster of `node_count` nodes without starting any. Each node will drop the fraction
    /// `loss_rate` of its datagrams.
    pub(super) fn new(node_count: usize, gossip_interval: Duration, rng_seed: u64, loss_rate: f64) -> Self {
        let digit_count = node_count.to_string().len();
        let (event_sender, event_receiver) = mpsc::unbounded_channel();
        let now = Instant::now();
        Self {
            gossip_interval,
            rng_seed,
            loss_rate,
            injected_faults: InjectedFaults::default(),
            web_page_write_count: 0,
            node_names: (1..=node_count).map(|number| format!("node-{number:0digit_count$}")).collect(),
            running_nodes: BTreeMap::new(),
            seed_address: None,
            started_node_count: 0,
            killed_nodes_traffic: TrafficTotals::default(),
            phase_start: PhaseStart { started_at: now, traffic_at_start: TrafficTotals::default() },
            cached_traffic: (now, TrafficTotals::default()),
            last_divergent_node_index: AtomicUsize::new(0),
            event_sender,
            event_receiver,
        }
    }

    /// Starts the next batch of nodes, and returns whether any nodes remain to be started.
    ///
    /// The first batch contains only the seed. Starting nodes together takes fewer datagrams than starting
    /// them one by one. Batches are limited in size, because otherwise the new nodes would know no peer that
    /// could tell them about the rest of the cluster.
    pub(super) async fn start_next_batch(&mut self) -> Result<bool, Error> {
        let batch_size =
            if self.seed_address.is_none() { 1 } else { MIN_START_BATCH_SIZE.max(self.node_count() / 16) };
        let batch = self.node_names.iter().zip(0..).skip(self.started_node_count).take(batch_size);
        let started_nodes =
            try_join_all(batch.map(|(name, node_index)| self.start_node(name, node_index, self.rng_seed)))
                .await?;
        self.started_node_count += started_nodes.len();
        self.seed_address = self.seed_address.or(started_nodes.first().map(Node::address));
        self.running_nodes.extend(started_nodes.into_iter().map(|node| (node.name().to_string(), node)));
        Ok(self.started_node_count < self.node_names.len())
    }

    /// Returns the number of nodes that have been started, including those killed since.
    pub(super) fn started_node_count(&self) -> usize {
        self.started_node_count
    }

    /// Returns the node called `name`, or `None` if it is not running.
    pub(super) fn node(&self, name: &str) -> Option<&Node> {
        self.running_nodes.get(name)
    }

    /// Returns the running nodes, including paused ones, with their names.
    pub(super) fn running_nodes(&self) -> impl Iterator<Item = (&String, &Node)> {
        self.running_nodes.iter()
    }

    /// Stops a node without announcing that it leaves, which simulates a crash.
    pub(super) async fn kill(&mut self, name: &str) {
        let Some(node) = self.running_nodes.remove(name) else { return };
        if let Ok(counters) = node.counters().await {
            self.killed_nodes_traffic = self.killed_nodes_traffic + TrafficTotals::from(&counters);
        }
        node.stop().await;
    }

    /// Starts a killed node again. Returns the node's previous generation, which the other nodes still
    /// remember, and its new generation.
    pub(super) async fn restart(&mut self, name: &str) -> Result<(Generation, Generation), Error> {
        let members = self.members_seen_by_seed().await;
        let old_generation =
            members.iter().find(|member| member.name.as_str() == name).map(|member| member.generation);
        let node_index = self.running_nodes.len() as u64;
        let node = self.start_node(name, node_index, self.rng_seed.wrapping_add(1)).await?;
        let new_generation = node.generation().await?;
        self.running_nodes.insert(name.to_owned(), node);
        Ok((old_generation.unwrap_or_default(), new_generation))
    }

    /// Sets a key on the node called `name`. Fails with [`Error::Stopped`] if that node is not running.
    pub(super) async fn set_key(&self, name: &str, key: &str, value: &str) -> Result<(), Error> {
        match self.running_nodes.get(name) {
            Some(node) => node.set(key, value).await.map(drop),
            None => Err(Error::Stopped),
        }
    }

    /// Starts forwarding the events of all running nodes to [`Self::next_event`].
    ///
    /// Call this after startup, because during discovery every node emits events about every other node,
    /// which is far more than the demo needs.
    pub(super) fn subscribe_to_events(&self) {
        for (name, node) in &self.running_nodes {
            let mut events = node.events();
            let event_sender = self.event_sender.clone();
            let observer = name.clone();
            tokio::spawn(async move {
                while let Some(notice) = events.next().await {
                    let Notice::Event(event) = notice else { continue };
                    let observed =
                        ObservedEvent { emitting_node: observer.clone(), observed_at: Instant::now(), event };
                    if event_sender.send(observed).is_err() {
                        return;
                    }
                }
            });
        }
    }

    /// Waits for the next event from any subscribed node.
    pub(super) async fn next_event(&mut self) -> Option<ObservedEvent> {
        self.event_receiver.recv().await
    }

    /// Starts measuring a new phase, and discards any unread events.
    pub(super) async fn start_phase_measurement(&mut self) {
        while self.event_receiver.try_recv().is_ok() {}
        self.phase_start =
            PhaseStart { traffic_at_start: self.total_traffic().await, started_at: Instant::now() };
    }

    /// Returns the time from the start of the phase to `ended_at`, and the traffic sent in the phase. The
    /// traffic totals may come from a cache that is up to `max_traffic_age` old.
    pub(super) async fn measure_phase(
        &mut self,
        ended_at: Instant,
        max_traffic_age: Duration,
    ) -> PhaseMeasurement {
        let cached_at = self.cached_traffic.0;
        if cached_at < self.phase_start.started_at || cached_at.elapsed() >= max_traffic_age {
            self.cached_traffic = (Instant::now(), self.total_traffic().await);
        }
        let elapsed = ended_at.saturating_duration_since(self.phase_start.started_at);
        let TrafficTotals { sent_datagrams: datagrams, sent_bytes: bytes, lost_datagrams } =
            self.cached_traffic.1;
        let sent = TrafficTotals {
            sent_datagrams: datagrams.saturating_sub(self.phase_start.traffic_at_start.sent_datagrams),
            sent_bytes: bytes.saturating_sub(self.phase_start.traffic_at_start.sent_bytes),
            lost_datagrams: lost_datagrams.saturating_sub(self.phase_start.traffic_at_start.lost_datagrams),
        };
        PhaseMeasurement {
            elapsed,
            rounds: elapsed.div_duration_f64(self.gossip_interval),
            sent_traffic: sent,
        }
    }

    /// Returns the total traffic sent since the demo began, including that of killed nodes.
    pub(super) async fn total_traffic(&self) -> TrafficTotals {
        let counters_by_node = join_all(self.running_nodes.values().map(Node::counters)).await;
        counters_by_node
            .iter()
            .flatten()
            .fold(self.killed_nodes_traffic, |total, counters| total + TrafficTotals::from(counters))
    }

    /// Returns whether every running node has a replica of the node `name` that satisfies `condition`.
    pub(super) async fn all_replicas_satisfy(
        &self,
        name: &str,
        condition: impl Fn(&NodeState) -> bool,
    ) -> bool {
        let states = join_all(self.running_nodes.values().map(|node| node.state(name))).await;
        states.iter().all(|state| matches!(state, Ok(Some(state)) if condition(state)))
    }

    /// Returns whether every node sees all others as live and has received a key from each of them. The keys
    /// are checked on one node only, after equal state hashes have shown that all nodes hold the same state.
    pub(super) async fn is_fully_joined(&self) -> bool {
        if self.digest_if_all_agree(|status| status.live == self.node_count()).await.is_none() {
            return false;
        }
        let Some(seed) = self.running_nodes.values().next() else { return false };
        seed.snapshot().await.is_ok_and(|snapshot| snapshot.nodes.iter().all(|node| !node.entries.is_empty()))
    }

    /// Returns whether the cluster has converged: all nodes are running, each reports that gossip has nothing
    /// more to send, and all have the same state hash.
    pub(super) async fn is_converged(&self) -> bool {
        self.running_nodes.len() == self.node_count()
            && self.digest_if_all_agree(|status| status.converged).await.is_some()
    }

    /// Returns the digest (a hash of the replicated state) that all running nodes share. Returns `None` if
    /// the digests differ, or if any node's status fails `condition`.
    ///
    /// Computing a status costs more CPU in a larger cluster. The check therefore stops at the first node
    /// that fails, and the next call starts from that node.
    pub(super) async fn digest_if_all_agree(&self, condition: impl Fn(&Status) -> bool) -> Option<String> {
        let nodes: Vec<_> = self.running_nodes.values().collect();
        let first_digest = nodes.first()?.status().await.ok().filter(&condition)?.digest;
        let start_index = self.last_divergent_node_index.load(Relaxed).min(nodes.len());
        let (wrapped_nodes, leading_nodes) = nodes.split_at(start_index);
        let batches = leading_nodes
            .chunks(STATUS_QUERY_BATCH_SIZE)
            .chain(wrapped_nodes.chunks(STATUS_QUERY_BATCH_SIZE));
        for batch in batches {
            let statuses = join_all(batch.iter().map(|node| node.status())).await;
            let agrees = |status: &Result<Status, Error>| {
                status.as_ref().is_ok_and(|status| condition(status) && status.digest == first_digest)
            };
            if let Some(batch_index) = statuses.iter().position(|status| !agrees(status)) {
                let name = batch[batch_index].name().as_str();
                let node_index = self.running_nodes.keys().position(|other| other == name);
                self.last_divergent_node_index.store(node_index.unwrap_or_default(), Relaxed);
                return None;
            }
        }
        Some(first_digest)
    }

    /// Returns the status of the node called `name`, or `None` if it is not running.
    pub(super) async fn node_status(&self, name: &str) -> Option<Status> {
        self.running_nodes.get(name)?.status().await.ok()
    }

    /// Returns the seed's member list, which is empty if no node is running.
    pub(super) async fn members_seen_by_seed(&self) -> Vec<Member> {
        match self.running_nodes.values().next() {
            Some(seed) => seed.members().await.unwrap_or_default(),
            None => Vec::new(),
        }
    }

    /// Returns the names of all nodes, running or not. The first node is the seed.
    pub(super) fn node_names(&self) -> &[String] {
        &self.node_names
    }

    /// Returns the name of the last node, which the walkthrough kills and restarts.
    pub(super) fn last_node_name(&self) -> &str {
        self.node_names.last().map_or("", String::as_str)
    }

    /// Returns the configured cluster size, including nodes that are not running.
    pub(super) fn node_count(&self) -> usize {
        self.node_names.len()
    }

    /// Returns the time between two gossip rounds.
    pub(super) fn gossip_interval(&self) -> Duration {
        self.gossip_interval
    }

    /// Returns the random seed from which each node's own random seed is derived.
    pub(super) fn rng_seed(&self) -> u64 {
        self.rng_seed
    }

    /// Returns the fraction of datagrams that the nodes drop to simulate packet loss.
    pub(super) fn loss_rate(&self) -> f64 {
        self.loss_rate
    }

    /// Returns the made-up address that the node `name` stores under [`SERVICE_ADDRESS_KEY`].
    pub(super) fn fake_service_address(&self, name: &str) -> String {
        format!("{}:{SERVICE_PORT}", self.fake_host(name))
    }

    fn fake_host(&self, name: &str) -> String {
        let number = self.node_names.iter().position(|other| other == name).map_or(0, |index| index + 1);
        format!("10.0.{}.{}", number / 256, number % 256)
    }

    /// Returns whether the node `name` has an instance of the demo's service. The last node always has one,
    /// because the walkthrough shows how its crash changes a lookup.
    pub(super) fn has_service_instance(&self, name: &str) -> bool {
        name == self.last_node_name()
            || self.node_names.iter().take(MAX_SERVICE_INSTANCES - 1).any(|other| other == name)
    }

    /// Returns the JSON that registers an instance of the demo's service on the node `name`.
    pub(super) fn instance_registration(&self, name: &str) -> String {
        let mut registration =
            json!({ "address": self.fake_host(name), "port": SERVICE_PORT, "checked": false });
        if self.injected_faults.nodes_with_failing_instance.contains(name) {
            registration["health"] = json!("failing");
            registration["reason"] = json!("the demo injected a failure");
        }
        registration.to_string()
    }

    /// Publishes the current health of the demo service's instance on the node `name`.
    pub(super) async fn publish_instance_health(&self, name: &str) -> Result<(), Error> {
        self.set_key(name, &service_instance_key(), &self.instance_registration(name)).await
    }

    /// Starts a node, sets its [`SERVICE_ADDRESS_KEY`], and registers its instance if it has one. The node's
    /// random seed is derived from `rng_seed` and `node_index`.
    async fn start_node(&self, name: &str, node_index: u64, rng_seed: u64) -> Result<Node, Error> {
        let node = Node::builder(name)
            .shared_keys(true)
            .in_memory()
            .cluster("demo")
            .listen((Ipv4Addr::LOCALHOST, 0))
            .seeds(self.seed_address.map(|seed| seed.to_string()))
            .interval(self.gossip_interval)
            // The demo shows how gossip detects a lost machine, which cannot refuse connections.
            .crash_watch(false)
            .packet_loss(self.loss_rate)
            .rng_seed(rng_seed.wrapping_mul(1_000).wrapping_add(node_index))
            .start()
            .await?;
        node.set(SERVICE_ADDRESS_KEY, self.fake_service_address(name)).await?;
        // The seed, which starts before there is a seed address, registers its instance through its API.
        if self.seed_address.is_some() && self.has_service_instance(name) {
            node.set(service_instance_key().as_str(), self.instance_registration(name)).await?;
        }
        Ok(node)
    }
}

/// Returns the key under which a node registers its instance of the demo's service.
fn service_instance_key() -> String {
    format!("service/{SERVICE_NAME}/{SERVICE_PORT}")
}

impl std::ops::Add for TrafficTotals {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        let Self { sent_datagrams: datagrams, sent_bytes: bytes, lost_datagrams } = other;
        Self {
            sent_datagrams: self.sent_datagrams + datagrams,
            sent_bytes: self.sent_bytes + bytes,
            lost_datagrams: self.lost_datagrams + lost_datagrams,
        }
    }
}

impl From<&Counters> for TrafficTotals {
    fn from(counters: &Counters) -> Self {
        let sent = &counters.sent;
        let lost_datagrams = counters.dropped.get("lost").copied().unwrap_or_default();
        Self {
            sent_datagrams: sent.datagrams,
            sent_bytes: sent.datagram_bytes + sent.stream_bytes,
            lost_datagrams,
        }
    }
}
