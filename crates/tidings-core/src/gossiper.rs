//! The state machine: what the driver tells it, what it tells the driver, and the steps of a round.

mod addresses;
mod backlog;
mod call;
mod check;
mod departure;
mod detection;
mod exchange;
mod farewell;
mod join;
pub(crate) mod kernel;
mod learn;
mod name_check;
mod owner;
mod programs;
mod rejection;
pub(crate) mod removal;
mod round;
mod rumors;
pub(crate) mod simulation;
mod staleness;
mod status;
mod transfer;
mod writes;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::programs::Programs;
use crate::programs::description::Descriptions;
use crate::programs::query::Queries;
use crate::programs::request::Requests;
use crate::programs::topic::topics::Topics;
use crate::protocol::failure::detector::Detector;
use crate::protocol::peers::choice::RoundTargets;
use crate::protocol::peers::contacts::Contacts;
use crate::protocol::peers::displaced::Displaced;
use crate::protocol::peers::joining::Joining;
use crate::protocol::peers::name_check::NameCheck;
use crate::protocol::peers::paths::Paths;
use crate::protocol::peers::pending::Exchanges;
use crate::protocol::peers::proof::Proofs;
use crate::protocol::peers::round_trips::RoundTrips;
use crate::protocol::rumor::Rumors;
use crate::protocol::transfer::rejections::Rejections;
use crate::protocol::transfer::staleness::Staleness;
use crate::protocol::transfer::streams::Streams;
use crate::state::cluster::Cluster;
use crate::state::cluster::endpoint::{EndpointState, Record};
use crate::state::event::{Event, EventKind};
use crate::state::outbox::Outbox;
use crate::state::owner::flow::Flow;
use crate::state::owner::saving::Freed;
use crate::state::owner::tombstones::Collector;
use crate::state::owner::{Owner, Persist, PersistMark, Save, SaveWhat, Saved};
use crate::state::phi::HeartbeatHistory;
use crate::state::replica::Replica;
use crate::types::config::{Config, ConfigError};
use crate::types::limits::Limits;
use crate::types::name::{NodeId, NodeName};
use crate::types::policy::Policy;
use crate::types::rng::Rng;
use crate::types::time::{Moment, Time, WallClock};
use crate::types::version::{Heartbeat, Version};
use crate::wire::transport::Transmit;
use farewell::Farewell;

/// Who a node is when it starts.
#[derive(Debug, Clone)]
pub struct Identity {
    /// Its name.
    pub name: NodeName,
    /// Where others reach it.
    pub address: SocketAddr,
    /// The state that it saved in earlier incarnations, if there is any.
    pub saved: Option<Saved>,
}

/// One node's part in the protocol. See the crate's documentation for how to drive it.
#[derive(Debug)]
pub struct Gossiper {
    config: Config,
    rng: Rng,
    cluster: Cluster,
    owner: Owner,
    collector: Collector,
    detector: Detector,
    exchanges: Exchanges,
    round_trips: RoundTrips,
    paths: Paths,
    contacts: Contacts,
    rumors: Rumors,
    programs: Programs,
    flow: Flow,
    proofs: Proofs,
    streams: Streams,
    joining: Joining,
    rejections: Rejections,
    staleness: Staleness,
    displaced: Displaced,
    name_check: NameCheck,
    clock: Clock,
    budget: Budget,
    farewell: Option<Farewell>,
    backlog: backlog::Backlog,
    /// `wide` says whether other nodes may differ in more than recent digest entries can settle. Then the next SYN goes
    /// deeper. `sketched` counts such SYNs in a row, and begins anew after all ways were tried.
    wide: bool,
    sketched: u8,
    /// Whether this node ever knew all that it lacked of another node. From then on, all that it learns is news.
    is_settled: bool,
    /// `window_from` is the id at which the next window begins. `head_from` is the live node whose heartbeat is relayed
    /// next, and `beat_from` the node, of all nodes, whose short heartbeat is.
    window_from: NodeId,
    head_from: usize,
    beat_from: usize,
    round_targets: RoundTargets,
    outbox: Outbox,
}

/// When things are due.
#[derive(Debug)]
struct Clock {
    /// The last time that the driver told this node, on both clocks.
    now: Moment,
    wall: WallClock,
    /// When the next exchange of the round begins, and its place in the round.
    next: Moment,
    slot: usize,
    /// How long after the first contact the first regular round begins. It is random, so that nodes that start together
    /// do not stay together.
    phase: Option<Duration>,
    /// When an exchange last left this node with all that the other node had.
    caught_up: Moment,
    met: NodesMet,
    /// How many repairs this node has made: pulls of state that a message showed to be missing.
    repaired: u64,
}

/// How many new nodes this one has met since the last round, and in the interval before it.
#[derive(Debug, Default)]
struct NodesMet {
    this_round: u32,
    last_round: u32,
}

impl Clock {
    /// The clock of a node that begins at `now`.
    fn new(now: Time, config: &Config, rng: &mut Rng) -> Self {
        Self {
            now: now.moment,
            wall: now.wall,
            next: now.moment,
            slot: 0,
            phase: Some(rng.part_of(config.interval)),
            caught_up: now.moment,
            met: NodesMet::default(),
            repaired: 0,
        }
    }
}

/// What a node may still do in this round, beside its own exchanges.
#[derive(Debug, Clone, Copy)]
struct Budget {
    /// How often it may repeat an exchange that brought news and has more to bring.
    repeats: u32,
    /// How often it may pull state that a message showed to be missing.
    repairs: u32,
    /// How many more datagrams it may send with news that does not fit the datagram of an exchange.
    parts: usize,
}

impl Budget {
    /// What it may do in each round.
    const OF_A_ROUND: Self = Self { repeats: 4, repairs: 4, parts: 8 };
}

impl Gossiper {
    /// A node that starts at `now`. It knows no other node: see [`handle_seeds`](Self::handle_seeds).
    ///
    /// # Errors
    /// The configuration cannot work. The error says why.
    pub fn new(config: Config, me: Identity, rng_seed: u64, now: Time) -> Result<Self, ConfigError> {
        config.check()?;
        let saved = me.saved.unwrap_or_default();
        let generation = Owner::first_generation(&saved, now.wall);
        let pulse = HeartbeatHistory::new(now.moment, config.interval);
        // No other node has anything of this life yet. So there is nothing for tombstones to delete.
        let shown = saved.held(now).filter(|(_, entry)| entry.value.is_some()).collect();
        let (topics, shown) = Topics::restored(&saved, shown, generation);
        let replica = Replica::restored(generation, saved.max, Version(0), shown);
        let requests = Requests::restored(&replica);
        let id = me.name.id();
        let heartbeat = Heartbeat(0);
        let authored = now.moment;
        let record = Record { replica, address: me.address, name: me.name };
        let own = EndpointState::new(record, heartbeat, authored, pulse);
        // Holders allow twice what owners allow themselves, for two reasons. A replica that was cut can hold old
        // entries beside the new ones that made their owner small again. And an owner at its limit can still write that
        // it leaves.
        let limits = Limits { keys: 2 * config.max_keys, bytes: 2 * config.max_bytes };
        let mut rng = Rng::new(rng_seed);
        Ok(Self {
            cluster: Cluster::new(id, own, limits, config.max_nodes),
            owner: Owner::new(config.durable, &saved),
            collector: Collector::default(),
            detector: Detector::new(now.moment, &config),
            exchanges: Exchanges::default(),
            round_trips: RoundTrips::default(),
            paths: Paths::default(),
            contacts: Contacts::default(),
            rumors: Rumors::new(&config),
            programs: Programs {
                requests,
                queries: Queries::default(),
                topics,
                descriptions: Descriptions::default(),
            },
            flow: Flow::new(&config),
            proofs: Proofs::new(&mut rng, config.max_nodes, config.interval),
            streams: Streams::new(&config),
            joining: Joining::default(),
            rejections: Rejections::default(),
            staleness: Staleness::default(),
            displaced: Displaced::default(),
            name_check: NameCheck::new(config.interval, &mut rng, now.moment),
            clock: Clock::new(now, &config, &mut rng),
            budget: Budget { parts: 0, ..Budget::OF_A_ROUND },
            farewell: None,
            backlog: backlog::Backlog::default(),
            wide: true,
            is_settled: false,
            sketched: 0,
            window_from: NodeId(rng.word()),
            head_from: 0,
            beat_from: 0,
            round_targets: RoundTargets::default(),
            outbox: Outbox::default(),
            config,
            rng,
        })
    }

    // Inputs: what the driver tells this node.

    /// Does what is due by `now`. Call it at the time that [`poll_timeout`](Self::poll_timeout) gives. More calls are
    /// harmless.
    pub fn handle_timeout(&mut self, now: Time) {
        self.enter(now);
        self.depart_without_disk(now);
        self.kernel(now).expire_queries();
        if self.owner.is_announced {
            self.name_checker().search(now);
        }
        if self.is_present() {
            self.transfers().expire_streams(now);
            self.kernel(now).expire_requests();
            self.fail_exchanges(now);
            self.detection(now).judge_all();
            if now.moment >= self.clock.next {
                self.begin_slot(now);
            }
            // A round brings new retries.
            self.retry_suspects(now);
            self.rumor_handler().spread_rumors(now);
            self.kernel(now).go_on_with_queries();
            self.announce_departure(now);
        }
        self.settle(now);
    }

    /// Sets the addresses of the seeds, in the place of all earlier ones. This node's own address is left out. A node
    /// that knows no live node turns to new seeds at once.
    pub fn handle_seeds(&mut self, now: Time, seeds: Vec<SocketAddr>) {
        self.enter(now);
        let seeds = self.routes().others(seeds);
        if self.contacts.tell_seeds(seeds, now.moment) {
            self.hurry(now);
        }
        self.settle(now);
    }

    /// Sets the addresses of this node's neighbours, in the place of all earlier ones. From now on it gossips with them
    /// alone, whatever other nodes it knows. Seeds no longer count.
    pub fn handle_neighbours(&mut self, now: Time, neighbours: Vec<SocketAddr>) {
        self.enter(now);
        let neighbours = self.routes().others(neighbours);
        if self.contacts.tell_neighbours(&neighbours, now.moment) {
            self.hurry(now);
        }
        self.settle(now);
    }

    /// Begins a round at once if no live node is known, since there are new addresses to try.
    fn hurry(&mut self, now: Time) {
        if self.cluster.live().is_empty() {
            self.clock.next = now.moment;
            self.clock.slot = 0;
            self.clock.phase = Some(self.rng.part_of(self.config.interval));
        }
    }

    /// Sets which requests of other nodes are granted from now on.
    pub fn set_policy(&mut self, policy: Policy) {
        self.config.requests = policy;
    }

    /// Sets the patience: for how many intervals probes have to fail before a node is marked as unreachable.
    ///
    /// # Errors
    /// There are too many intervals. Nothing has changed.
    pub fn set_patience(&mut self, intervals: u32) -> Result<(), ConfigError> {
        let config = Config { patience: intervals, ..self.config.clone() };
        config.check()?;
        self.config = config;
        Ok(())
    }

    /// Adds addresses of other nodes from an earlier incarnation of this node. They are contacted like unreachable
    /// nodes, until the first live node is known.
    pub fn handle_remembered(&mut self, addresses: Vec<SocketAddr>) {
        let others = self.routes().others(addresses);
        self.contacts.remember(others);
    }

    /// Says that what is sent to `seed` leaves from another port from now on. The seed's address led back to this node,
    /// and may lead to another node now.
    pub fn handle_other_port(&mut self, now: Time, seed: SocketAddr) {
        self.enter(now);
        self.contacts.absolve(seed, now.moment);
        self.hurry(now);
        self.settle(now);
    }

    /// Says that this machine refused to send a datagram `to` this address. The missing answer counts against no node.
    pub fn handle_unsent(&mut self, now: Time, to: SocketAddr) {
        self.enter(now);
        self.exchanges.excuse(to);
        self.detector.company.fail_to_send(now.moment);
        self.settle(now);
    }

    /// Says that the [`Persist`] named `mark` is safe on disk.
    pub fn handle_persisted(&mut self, now: Time, mark: PersistMark) {
        self.enter(now);
        let (generation, steps) = self.owner.persisted(mark);
        for (version, step) in steps {
            self.commit(now, version, &step);
        }
        if let Some(generation) = generation {
            self.begin_life(now, generation);
        }
        self.depart_if_ready(now);
        self.settle(now);
    }

    /// Says that the [`Persist`] named `mark` is not saved after a quarter of a second or more. Call this again each
    /// time that so much has passed. What this node announces no longer waits for writes that have to be saved. So
    /// waiting writes may get later versions than the caller has: the answer has these, by the versions before.
    pub fn handle_persist_late(&mut self, now: Time, mark: PersistMark) -> BTreeMap<Version, Version> {
        self.enter(now);
        let Freed { shown, moved } =
            self.owner.saving.be_late(self.cluster.own().replica(), mark, self.clock.wall, programs::correct);
        for (version, step) in shown {
            self.commit(now, version, &step);
        }
        self.settle(now);
        moved
    }

    /// Says that the [`Persist`] named `mark` could not be saved. All writes that have to last and wait for the disk are
    /// dropped. The rest is to be saved again after an interval.
    pub fn handle_persist_failed(&mut self, now: Time, mark: PersistMark) {
        self.enter(now);
        for (version, step) in self.owner.saving.fail(mark, now.moment + self.config.interval) {
            self.commit(now, version, &step);
        }
        self.look_for_tombstones(now);
        self.lose_writes_of_programs(now);
        self.depart_if_ready(now);
        self.settle(now);
    }

    // Outputs: what this node tells the driver.

    /// The next thing to send.
    #[must_use]
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.outbox.transmits.pop_front()
    }

    /// The next state to save on disk. There is no other one until the driver has [answered](Self::handle_persisted)
    /// for this one.
    #[must_use]
    pub fn poll_persist(&mut self) -> Option<Persist> {
        match self.poll_save(0)? {
            Save { mark, what: SaveWhat::Whole(saved) } => Some(Persist { mark, saved }),
            Save { what: SaveWhat::Changes(_), .. } => unreachable!("no change takes no room"),
        }
    }

    /// The same for a disk that can add changes to the state that it has, if they take at most `room` bytes. It is to be
    /// called in the place of [`poll_persist`](Self::poll_persist), and answered in the same way. A driver that needs the
    /// whole state says that there is no room.
    #[must_use]
    pub fn poll_save(&mut self, room: usize) -> Option<Save> {
        let Clock { now: moment, wall, .. } = self.clock;
        self.owner.poll_save(&self.cluster, Time { moment, wall }, room)
    }

    /// The next event for the user.
    #[must_use]
    pub fn poll_event(&mut self) -> Option<Event> {
        self.outbox.next_event()
    }

    /// A seed whose address led back to this node since the last call. If it is the address of a load balancer, it may
    /// lead to another node from [another port](Self::handle_other_port).
    #[must_use]
    pub fn poll_led_back(&mut self) -> Option<SocketAddr> {
        self.contacts.take_led_back()
    }

    /// When to call [`handle_timeout`](Self::handle_timeout) next. [`Moment::NEVER`] while this node waits for its
    /// disk, or after it has left.
    #[must_use]
    pub fn poll_timeout(&self) -> Moment {
        let disk = self.owner.saving.retry_at();
        if self.owner.is_announced && !self.has_begun() {
            return self.name_check.timeout(self.clock.now).min(self.own_state().next_expiry());
        }
        if !self.is_present() {
            return disk.unwrap_or(Moment::NEVER).min(self.programs.queries.next_end());
        }
        let retry = self.rules(self.clock.now).next_retry();
        let end = self.farewell_due();
        let streams = self.streams.next_deadline();
        let requests = self.programs.requests.next_end();
        let queries = self.programs.queries.due();
        let others =
            [self.exchanges.next_failure(), retry, self.detector.alarm_due(), disk, end, streams, requests];
        others
            .map(|due| due.unwrap_or(Moment::NEVER))
            .into_iter()
            .fold(self.clock.next.min(self.rumors.next_due()), Moment::min)
            .min(self.own_state().next_expiry())
            .min(queries)
    }

    // Private steps.

    /// Whether this node takes part: it has begun, and has not left.
    fn is_present(&self) -> bool {
        self.has_begun() && !self.has_left()
    }

    fn say(&mut self, now: Time, id: NodeId, kind: EventKind) {
        self.outbox.say(&self.cluster, now.wall, id, kind);
    }

    /// Takes note of the time.
    fn see_time(&mut self, now: Time) {
        self.clock.now = self.clock.now.max(now.moment);
        self.clock.wall = now.wall;
    }

    fn drop_for(&mut self, reason: &'static str) {
        self.outbox.drop_for(reason);
    }
}
