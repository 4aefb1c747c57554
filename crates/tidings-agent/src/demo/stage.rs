//! The nodes of the demo. This starts and kills them, and gathers their events and figures.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::{join_all, try_join_all};
use tidings::{Counters, Error, Event, Generation, Member, Node, NodeState, Notice, Status};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::demo::acts::Troubles;

/// Real nodes on loopback.
pub(super) struct Stage {
    interval: Duration,
    seed_number: u64,
    pub(super) loss: f64,
    /// What was done to the nodes after the story, and how often the page wrote.
    pub(super) troubles: Troubles,
    pub(super) writes: usize,
    names: Vec<String>,
    nodes: BTreeMap<String, Node>,
    seed: Option<SocketAddr>,
    /// How many nodes were ever started.
    started: usize,
    /// What the nodes that were stopped had sent.
    retired: Total,
    mark: Mark,
    /// The last sum of all that was sent, and when it was made. A burst of events uses it again, so that counting does
    /// not slow it down.
    latest: (Instant, Total),
    /// The place of the last node that was found to differ from the others.
    doubtful: AtomicUsize,
    tell: mpsc::UnboundedSender<Heard>,
    heard: mpsc::UnboundedReceiver<Heard>,
}

/// An event that a node reported.
pub(super) struct Heard {
    /// The node that reported it.
    pub(super) by: String,
    /// When the node reported it.
    pub(super) at: Instant,
    /// The event.
    pub(super) event: Event,
}

/// What all nodes sent.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Total {
    /// Datagrams.
    pub(super) datagrams: u64,
    /// Bytes in datagrams and streams.
    pub(super) bytes: u64,
    /// How many of the datagrams were lost on purpose.
    pub(super) lost: u64,
}

/// What an act of the demo took so far.
#[derive(Debug, Clone, Copy)]
pub(super) struct Figures {
    /// How long it took.
    pub(super) elapsed: Duration,
    /// The same time in rounds.
    pub(super) rounds: f64,
    /// What was sent meanwhile.
    pub(super) sent: Total,
}

/// When an act began, and what had been sent until then.
#[derive(Debug, Clone, Copy)]
struct Mark {
    at: Instant,
    total: Total,
}

/// How many nodes start at a time, or one in sixteen if that is more.
const WAVE: usize = 20;

/// How many nodes are asked at a time.
const AT_ONCE: usize = 16;

/// The key that each node has from the beginning.
pub(super) const SERVICE: &str = "web/address";

/// A number for the random choices of the nodes, if the user gave none.
pub(super) fn any_seed_number() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::from(since.subsec_micros())
}

impl Stage {
    /// A stage for so many `nodes`, none of which has started. The network loses the share `loss` of their datagrams.
    pub(super) fn new(nodes: usize, interval: Duration, seed_number: u64, loss: f64) -> Self {
        let width = nodes.to_string().len();
        let (tell, heard) = mpsc::unbounded_channel();
        let now = Instant::now();
        Self {
            interval,
            seed_number,
            loss,
            troubles: Troubles::default(),
            writes: 0,
            names: (1..=nodes).map(|number| format!("node-{number:0width$}")).collect(),
            nodes: BTreeMap::new(),
            seed: None,
            started: 0,
            retired: Total::default(),
            mark: Mark { at: now, total: Total::default() },
            latest: (now, Total::default()),
            doubtful: AtomicUsize::new(0),
            tell,
            heard,
        }
    }

    /// Starts the next nodes, each with a key of its own. The first one comes alone, and is the seed. Returns whether there
    /// are more to start. Some that start together tell the others the same with fewer datagrams than one after the other;
    /// if they are too many, they know nobody who could tell them of the rest.
    pub(super) async fn start_some(&mut self) -> Result<bool, Error> {
        let wave = if self.seed.is_none() { 1 } else { WAVE.max(self.size() / 16) };
        let next = self.names.iter().zip(0..).skip(self.started).take(wave);
        let begun =
            try_join_all(next.map(|(name, number)| self.begin(name, number, self.seed_number))).await?;
        self.started += begun.len();
        self.seed = self.seed.or(begun.first().map(Node::address));
        self.nodes.extend(begun.into_iter().map(|node| (node.name().to_string(), node)));
        Ok(self.started < self.names.len())
    }

    /// How many nodes were ever started.
    pub(super) fn started(&self) -> usize {
        self.started
    }

    /// A node that runs.
    pub(super) fn node(&self, name: &str) -> Option<&Node> {
        self.nodes.get(name)
    }

    /// The nodes that run, with their names.
    pub(super) fn nodes(&self) -> impl Iterator<Item = (&String, &Node)> {
        self.nodes.iter()
    }

    /// Stops a node, as a crash would.
    pub(super) async fn kill(&mut self, name: &str) {
        let Some(node) = self.nodes.remove(name) else { return };
        if let Ok(counters) = node.counters().await {
            self.retired = self.retired + Total::from(&counters);
        }
        node.stop().await;
    }

    /// Starts a killed node again. Returns the generation that the other nodes remember, and the new one.
    pub(super) async fn restart(&mut self, name: &str) -> Result<(Generation, Generation), Error> {
        let members = self.as_seen_by_the_seed().await;
        let old = members.iter().find(|member| member.name.as_str() == name).map(|member| member.generation);
        let number = self.nodes.len() as u64;
        let node = self.begin(name, number, self.seed_number.wrapping_add(1)).await?;
        let new = node.generation().await?;
        self.nodes.insert(name.to_owned(), node);
        Ok((old.unwrap_or_default(), new))
    }

    /// Sets a key of a node.
    pub(super) async fn set(&self, name: &str, key: &str, value: &str) -> Result<(), Error> {
        match self.nodes.get(name) {
            Some(node) => node.set(key, value).await.map(drop),
            None => Err(Error::Stopped),
        }
    }

    /// Lets all nodes report their events from now on. While they get to know each other, each has news of all others: that
    /// would be far more than anybody reads.
    pub(super) fn listen(&self) {
        for (name, node) in &self.nodes {
            let mut events = node.events();
            let tell = self.tell.clone();
            let by = name.clone();
            tokio::spawn(async move {
                while let Some(notice) = events.next().await {
                    let Notice::Event(event) = notice else { continue };
                    if tell.send(Heard { by: by.clone(), at: Instant::now(), event }).is_err() {
                        return;
                    }
                }
            });
        }
    }

    /// The next event that a node reports.
    pub(super) async fn hear(&mut self) -> Option<Heard> {
        self.heard.recv().await
    }

    /// Begins to measure anew. Events that were not read yet are dropped.
    pub(super) async fn mark(&mut self) {
        while self.heard.try_recv().is_ok() {}
        self.mark = Mark { total: self.total().await, at: Instant::now() };
    }

    /// What was measured from the mark to `at`. The sums may be as old as `age`.
    pub(super) async fn figures(&mut self, at: Instant, age: Duration) -> Figures {
        if self.latest.0 < self.mark.at || self.latest.0.elapsed() >= age {
            self.latest = (Instant::now(), self.total().await);
        }
        let elapsed = at.saturating_duration_since(self.mark.at);
        let Total { datagrams, bytes, lost } = self.latest.1;
        let sent = Total {
            datagrams: datagrams.saturating_sub(self.mark.total.datagrams),
            bytes: bytes.saturating_sub(self.mark.total.bytes),
            lost: lost.saturating_sub(self.mark.total.lost),
        };
        Figures { elapsed, rounds: elapsed.div_duration_f64(self.interval), sent }
    }

    /// What all nodes ever sent.
    pub(super) async fn total(&self) -> Total {
        let all = join_all(self.nodes.values().map(Node::counters)).await;
        all.iter().flatten().fold(self.retired, |total, counters| total + Total::from(counters))
    }

    /// Whether each running node knows `name`, and `holds` is true of what it knows.
    pub(super) async fn everywhere(&self, name: &str, holds: impl Fn(&NodeState) -> bool) -> bool {
        let states = join_all(self.nodes.values().map(|node| node.state(name))).await;
        states.iter().all(|state| matches!(state, Ok(Some(state)) if holds(state)))
    }

    /// Whether every node knows all others, and a key of each. If all hold the same, one of them speaks for all.
    pub(super) async fn acquainted(&self) -> bool {
        if self.digest(|status| status.live == self.size()).await.is_none() {
            return false;
        }
        let Some(seed) = self.nodes.values().next() else { return false };
        seed.snapshot().await.is_ok_and(|all| all.nodes.iter().all(|node| !node.entries.is_empty()))
    }

    /// Whether exchanges of all nodes find nothing to send, and all nodes hold the same.
    pub(super) async fn converged(&self) -> bool {
        self.nodes.len() == self.size() && self.digest(|status| status.converged).await.is_some()
    }

    /// The digest, if all nodes have the same, and `holds` is true of each. A status takes the more of the processor the more
    /// nodes there are. So this ends at the first node that differs, and begins with that one the next time.
    pub(super) async fn digest(&self, holds: impl Fn(&Status) -> bool) -> Option<String> {
        let nodes: Vec<_> = self.nodes.values().collect();
        let first = nodes.first()?.status().await.ok().filter(&holds)?.digest;
        let begin = self.doubtful.load(Relaxed).min(nodes.len());
        let (later, sooner) = nodes.split_at(begin);
        let rounds = sooner.chunks(AT_ONCE).chain(later.chunks(AT_ONCE));
        for some in rounds {
            let statuses = join_all(some.iter().map(|node| node.status())).await;
            let holds = |status: &Result<Status, Error>| {
                status.as_ref().is_ok_and(|status| holds(status) && status.digest == first)
            };
            if let Some(place) = statuses.iter().position(|status| !holds(status)) {
                let name = some[place].name().as_str();
                let place = self.nodes.keys().position(|other| other == name);
                self.doubtful.store(place.unwrap_or_default(), Relaxed);
                return None;
            }
        }
        Some(first)
    }

    /// How a node is doing, if it runs.
    pub(super) async fn status(&self, name: &str) -> Option<Status> {
        self.nodes.get(name)?.status().await.ok()
    }

    /// The members, as the seed sees them.
    pub(super) async fn as_seen_by_the_seed(&self) -> Vec<Member> {
        match self.nodes.values().next() {
            Some(seed) => seed.members().await.unwrap_or_default(),
            None => Vec::new(),
        }
    }

    /// The nodes' names; the first one is the seed.
    pub(super) fn names(&self) -> &[String] {
        &self.names
    }

    /// The name of the last node.
    pub(super) fn last(&self) -> &str {
        self.names.last().map_or("", String::as_str)
    }

    /// How many nodes there are when none is killed.
    pub(super) fn size(&self) -> usize {
        self.names.len()
    }

    /// How long a round is.
    pub(super) fn interval(&self) -> Duration {
        self.interval
    }

    /// What the nodes' random choices come from.
    pub(super) fn seed_number(&self) -> u64 {
        self.seed_number
    }

    /// Which share of all datagrams is lost.
    pub(super) fn loss(&self) -> f64 {
        self.loss
    }

    /// The value of [`SERVICE`] on a node.
    pub(super) fn service_address(&self, name: &str) -> String {
        let number = self.names.iter().position(|other| other == name).map_or(0, |index| index + 1);
        format!("10.0.0.{number}:8080")
    }

    /// Starts a node with a key of its own. `number` and `seed_number` decide its random choices.
    async fn begin(&self, name: &str, number: u64, seed_number: u64) -> Result<Node, Error> {
        let node = Node::builder(name)
            .cluster("demo")
            .listen((Ipv4Addr::LOCALHOST, 0))
            .seeds(self.seed.map(|seed| seed.to_string()))
            .interval(self.interval)
            .loss(self.loss)
            .rng_seed(seed_number.wrapping_mul(1_000).wrapping_add(number))
            .start()
            .await?;
        node.set(SERVICE, self.service_address(name)).await?;
        Ok(node)
    }
}

impl std::ops::Add for Total {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        let Self { datagrams, bytes, lost } = other;
        Self { datagrams: self.datagrams + datagrams, bytes: self.bytes + bytes, lost: self.lost + lost }
    }
}

impl From<&Counters> for Total {
    fn from(counters: &Counters) -> Self {
        let sent = &counters.sent;
        let lost = counters.dropped.get("lost").copied().unwrap_or_default();
        Self { datagrams: sent.datagrams, bytes: sent.datagram_bytes + sent.stream_bytes, lost }
    }
}
