//! The state machine: what the driver tells it, what it tells the driver, and the steps of a round.

mod addresses;
mod call_hooks;
mod diagnostic;
mod exchange;
mod failure_detection;
mod join;
pub(crate) mod kernel;
mod leave;
mod leave_state;
mod merge;
mod name_check;
mod own_state;
mod program_dispatch;
mod rejection;
pub(crate) mod removal;
mod round;
mod rumors;
pub(crate) mod simulation;
mod socket_backlog;
mod staleness;
mod status;
mod transfer;
mod writes;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::programs::ProgramStates;
use crate::programs::description::DescriptionChanges;
use crate::programs::query::QueriesState;
use crate::programs::request::RequestsState;
use crate::programs::topic::state::TopicsState;
use crate::protocol::failure::detector::DetectorState;
use crate::protocol::peers::address_book::AddressBook;
use crate::protocol::peers::address_validation::AddressValidator;
use crate::protocol::peers::displaced_addresses::DisplacedAddresses;
use crate::protocol::peers::joining::JoinProgress;
use crate::protocol::peers::name_check::NameCheck;
use crate::protocol::peers::path_mtu::PathMtus;
use crate::protocol::peers::pending_exchanges::PendingExchanges;
use crate::protocol::peers::rtt::RttEstimator;
use crate::protocol::peers::selection::RoundTargets;
use crate::protocol::rumor::Rumors;
use crate::protocol::transfer::rejections::RejectedOwners;
use crate::protocol::transfer::staleness::StaleOwners;
use crate::protocol::transfer::streams::Streams;
use crate::state::cluster::Cluster;
use crate::state::cluster::endpoint::{EndpointState, NodeRecord};
use crate::state::event::{Event, EventKind};
use crate::state::outbox::Outbox;
use crate::state::owner::flow_control::FlowControl;
use crate::state::owner::persist::SlowDiskOutcome;
use crate::state::owner::tombstones::TombstoneCollector;
use crate::state::owner::{Owner, PersistMark, PersistRequest, SavePayload, SaveRequest, SavedState};
use crate::state::phi::HeartbeatHistory;
use crate::state::replica::Replica;
use crate::types::config::{Config, ConfigError};
use crate::types::name::{NodeId, NodeName};
use crate::types::request_policy::RequestPolicy;
use crate::types::rng::Rng;
use crate::types::state_size::StateSize;
use crate::types::time::{Moment, Time, WallClock};
use crate::types::version::{Heartbeat, Version};
use crate::wire::transport::Transmit;
use leave_state::LeaveState;

/// Who a node is when it starts.
#[derive(Debug, Clone)]
pub struct Identity {
    /// Its name.
    pub name: NodeName,
    /// Where others reach it.
    pub address: SocketAddr,
    /// The state that it saved in earlier incarnations, if there is any.
    pub saved: Option<SavedState>,
}

/// One node's part in the protocol. See the crate's documentation for how to drive it.
#[derive(Debug)]
pub struct Gossiper {
    config: Config,
    rng: Rng,
    cluster: Cluster,
    owner: Owner,
    tombstone_collector: TombstoneCollector,
    detector: DetectorState,
    exchanges: PendingExchanges,
    round_trips: RttEstimator,
    path_mtus: PathMtus,
    contacts: AddressBook,
    rumors: Rumors,
    programs: ProgramStates,
    flow_control: FlowControl,
    address_validator: AddressValidator,
    streams: Streams,
    joining: JoinProgress,
    rejections: RejectedOwners,
    staleness: StaleOwners,
    displaced_addresses: DisplacedAddresses,
    name_check: NameCheck,
    schedule: Schedule,
    round_budget: RoundBudget,
    leave_state: Option<LeaveState>,
    socket_backlog: socket_backlog::SocketBacklog,
    /// `wide` says whether other nodes may differ in more than recent digest entries can settle. Then the next SYN goes
    /// deeper. `sketched` counts such SYNs in a row, and begins anew after all ways were tried.
    needs_deep_digest: bool,
    deep_digest_attempts: u8,
    /// Whether this node ever knew all that it lacked of another node. From then on, all that it learns is news.
    has_caught_up: bool,
    /// `window_start` is the id at which the next window begins. `heartbeat_cursor` is the live node whose heartbeat is relayed
    /// next, and `short_heartbeat_cursor` the node, of all nodes, whose short heartbeat is.
    window_start: NodeId,
    heartbeat_cursor: usize,
    short_heartbeat_cursor: usize,
    round_targets: RoundTargets,
    outbox: Outbox,
}

/// When things are due.
#[derive(Debug)]
struct Schedule {
    /// The last time that the driver told this node, on both clocks.
    now: Moment,
    wall: WallClock,
    /// When the next exchange of the round begins, and its place in the round.
    next_exchange_at: Moment,
    fanout_slot: usize,
    /// How long after the first contact the first regular round begins. It is random, so that nodes that start together
    /// do not stay together.
    first_round_delay: Option<Duration>,
    /// When an exchange last left this node with all that the other node had.
    last_caught_up_at: Moment,
    new_nodes: NewNodeCounts,
    /// How many repairs this node has made: pulls of state that a message showed to be missing.
    repair_count: u64,
}

/// How many new nodes this one has met since the last round, and in the interval before it.
#[derive(Debug, Default)]
struct NewNodeCounts {
    this_round: u32,
    last_round: u32,
}

impl Schedule {
    /// The clock of a node that begins at `now`.
    fn new(now: Time, config: &Config, rng: &mut Rng) -> Self {
        Self {
            now: now.moment,
            wall: now.wall,
            next_exchange_at: now.moment,
            fanout_slot: 0,
            first_round_delay: Some(rng.random_fraction_of(config.interval)),
            last_caught_up_at: now.moment,
            new_nodes: NewNodeCounts::default(),
            repair_count: 0,
        }
    }
}

/// What a node may still do in this round, beside its own exchanges.
#[derive(Debug, Clone, Copy)]
struct RoundBudget {
    /// How often it may repeat an exchange that brought news and has more to bring.
    repeat_exchanges: u32,
    /// How often it may pull state that a message showed to be missing.
    repair_pulls: u32,
    /// How many more datagrams it may send with news that does not fit the datagram of an exchange.
    extra_datagrams: usize,
}

impl RoundBudget {
    /// What it may do in each round.
    const FULL: Self = Self { repeat_exchanges: 4, repair_pulls: 4, extra_datagrams: 8 };
}

impl Gossiper {
    /// A node that starts at `now`. It knows no other node: see [`handle_seeds`](Self::handle_seeds).
    ///
    /// # Errors
    /// The configuration cannot work. The error says why.
    pub fn new(config: Config, me: Identity, rng_seed: u64, now: Time) -> Result<Self, ConfigError> {
        config.check()?;
        let saved = me.saved.unwrap_or_default();
        let generation = Owner::initial_generation(&saved, now.wall);
        let pulse = HeartbeatHistory::new(now.moment, config.interval);
        // No other node has anything of this life yet. So there is nothing for tombstones to delete.
        let shown = saved.restored_entries(now).filter(|(_, entry)| entry.value.is_some()).collect();
        let (topics, shown) = TopicsState::from_saved(&saved, shown, generation);
        let replica = Replica::restored(generation, saved.max, Version(0), shown);
        let requests = RequestsState::from_replica(&replica);
        let id = me.name.id();
        let heartbeat = Heartbeat(0);
        let authored = now.moment;
        let record = NodeRecord { replica, address: me.address, name: me.name };
        let own = EndpointState::new(record, heartbeat, authored, pulse);
        // Holders allow twice what owners allow themselves, for two reasons. A replica that was cut can hold old
        // entries beside the new ones that made their owner small again. And an owner at its limit can still write that
        // it leaves.
        let limits = StateSize { keys: 2 * config.max_keys, bytes: 2 * config.max_bytes };
        let mut rng = Rng::new(rng_seed);
        Ok(Self {
            cluster: Cluster::new(id, own, limits, config.max_nodes),
            owner: Owner::new(config.durable, &saved),
            tombstone_collector: TombstoneCollector::default(),
            detector: DetectorState::new(now.moment, &config),
            exchanges: PendingExchanges::default(),
            round_trips: RttEstimator::default(),
            path_mtus: PathMtus::default(),
            contacts: AddressBook::default(),
            rumors: Rumors::new(&config),
            programs: ProgramStates {
                requests,
                queries: QueriesState::default(),
                topics,
                descriptions: DescriptionChanges::default(),
            },
            flow_control: FlowControl::new(&config),
            address_validator: AddressValidator::new(&mut rng, config.max_nodes, config.interval),
            streams: Streams::new(&config),
            joining: JoinProgress::default(),
            rejections: RejectedOwners::default(),
            staleness: StaleOwners::default(),
            displaced_addresses: DisplacedAddresses::default(),
            name_check: NameCheck::new(config.interval, &mut rng, now.moment),
            schedule: Schedule::new(now, &config, &mut rng),
            round_budget: RoundBudget { extra_datagrams: 0, ..RoundBudget::FULL },
            leave_state: None,
            socket_backlog: socket_backlog::SocketBacklog::default(),
            needs_deep_digest: true,
            has_caught_up: false,
            deep_digest_attempts: 0,
            window_start: NodeId(rng.next_u64()),
            heartbeat_cursor: 0,
            short_heartbeat_cursor: 0,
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
        self.begin_call(now);
        self.leave_if_save_timed_out(now);
        self.program_kernel(now).expire_queries();
        if self.owner.is_generation_durable {
            self.name_checker().check_name(now);
        }
        if self.is_active() {
            self.transfer_handler().expire_streams(now);
            self.program_kernel(now).expire_requests();
            self.fail_overdue_exchanges(now);
            self.detection(now).evaluate_due_nodes();
            if now.moment >= self.schedule.next_exchange_at {
                self.begin_fanout_slot(now);
            }
            // A round brings new retries.
            self.reprobe_suspects(now);
            self.rumor_handler().spread_rumors(now);
            self.program_kernel(now).advance_queries();
            self.announce_leave(now);
        }
        self.end_call(now);
    }

    /// Sets the addresses of the seeds, in the place of all earlier ones. This node's own address is left out. A node
    /// that knows no live node turns to new seeds at once.
    pub fn handle_seeds(&mut self, now: Time, seeds: Vec<SocketAddr>) {
        self.begin_call(now);
        let seeds = self.routes().dedup_without_self(seeds);
        if self.contacts.set_seeds(seeds, now.moment) {
            self.start_round_if_alone(now);
        }
        self.end_call(now);
    }

    /// Sets the addresses of this node's neighbours, in the place of all earlier ones. From now on it gossips with them
    /// alone, whatever other nodes it knows. Seeds no longer count.
    pub fn handle_neighbours(&mut self, now: Time, neighbours: Vec<SocketAddr>) {
        self.begin_call(now);
        let neighbours = self.routes().dedup_without_self(neighbours);
        if self.contacts.set_neighbours(&neighbours, now.moment) {
            self.start_round_if_alone(now);
        }
        self.end_call(now);
    }

    /// Begins a round at once if no live node is known, since there are new addresses to try.
    fn start_round_if_alone(&mut self, now: Time) {
        if self.cluster.live_members().is_empty() {
            self.schedule.next_exchange_at = now.moment;
            self.schedule.fanout_slot = 0;
            self.schedule.first_round_delay = Some(self.rng.random_fraction_of(self.config.interval));
        }
    }

    /// Sets which requests of other nodes are granted from now on.
    pub fn set_policy(&mut self, policy: RequestPolicy) {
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
    pub fn handle_remembered_peers(&mut self, addresses: Vec<SocketAddr>) {
        let others = self.routes().dedup_without_self(addresses);
        self.contacts.remember_addresses(others);
    }

    /// Says that what is sent to `seed` leaves from another port from now on. The seed's address led back to this node,
    /// and may lead to another node now.
    pub fn handle_seed_source_port_changed(&mut self, now: Time, seed: SocketAddr) {
        self.begin_call(now);
        self.contacts.unblock_address(seed, now.moment);
        self.start_round_if_alone(now);
        self.end_call(now);
    }

    /// Says that this machine refused to send a datagram `to` this address. The missing answer counts against no node.
    pub fn handle_send_failed(&mut self, now: Time, to: SocketAddr) {
        self.begin_call(now);
        self.exchanges.on_send_failure(to);
        self.detector.recent_contacts.record_send_failure(now.moment);
        self.end_call(now);
    }

    /// Says that the [`PersistRequest`] named `mark` is safe on disk.
    pub fn handle_persisted(&mut self, now: Time, mark: PersistMark) {
        self.begin_call(now);
        let (generation, steps) = self.owner.on_persisted(mark);
        for (version, step) in steps {
            self.commit_write(now, version, &step);
        }
        if let Some(generation) = generation {
            self.begin_incarnation(now, generation);
        }
        self.commit_leave_if_ready(now);
        self.end_call(now);
    }

    /// Says that the [`PersistRequest`] named `mark` is not saved after a quarter of a second or more. Call this again each
    /// time that so much has passed. What this node announces no longer waits for writes that have to be saved. So
    /// waiting writes may get later versions than the caller has: the answer has these, by the versions before.
    pub fn handle_persist_late(&mut self, now: Time, mark: PersistMark) -> BTreeMap<Version, Version> {
        self.begin_call(now);
        let SlowDiskOutcome { released_changes: shown, renumbered_versions: moved } =
            self.owner.persistence.on_save_overdue(
                self.cluster.own_endpoint().replica(),
                mark,
                self.schedule.wall,
                program_dispatch::remap_outcome_versions,
            );
        for (version, step) in shown {
            self.commit_write(now, version, &step);
        }
        self.end_call(now);
        moved
    }

    /// Says that the [`PersistRequest`] named `mark` could not be saved. All writes that have to last and wait for the disk are
    /// dropped. The rest is to be saved again after an interval.
    pub fn handle_persist_failed(&mut self, now: Time, mark: PersistMark) {
        self.begin_call(now);
        for (version, step) in self.owner.persistence.on_save_failed(mark, now.moment + self.config.interval)
        {
            self.commit_write(now, version, &step);
        }
        self.track_tombstones(now);
        self.notify_programs_of_lost_writes(now);
        self.commit_leave_if_ready(now);
        self.end_call(now);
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
    pub fn poll_persist(&mut self) -> Option<PersistRequest> {
        match self.poll_save(0)? {
            SaveRequest { mark, what: SavePayload::Whole(saved) } => Some(PersistRequest { mark, saved }),
            SaveRequest { what: SavePayload::Changes(_), .. } => unreachable!("no change takes no room"),
        }
    }

    /// The same for a disk that can add changes to the state that it has, if they take at most `room` bytes. It is to be
    /// called in the place of [`poll_persist`](Self::poll_persist), and answered in the same way. A driver that needs the
    /// whole state says that there is no room.
    #[must_use]
    pub fn poll_save(&mut self, room: usize) -> Option<SaveRequest> {
        let Schedule { now: moment, wall, .. } = self.schedule;
        self.owner.poll_save(&self.cluster, Time { moment, wall }, room)
    }

    /// The next event for the user.
    #[must_use]
    pub fn poll_event(&mut self) -> Option<Event> {
        self.outbox.pop_event()
    }

    /// A seed whose address led back to this node since the last call. If it is the address of a load balancer, it may
    /// lead to another node from [another port](Self::handle_seed_source_port_changed).
    #[must_use]
    pub fn poll_self_seed(&mut self) -> Option<SocketAddr> {
        self.contacts.pop_unreported_self_seed()
    }

    /// When to call [`handle_timeout`](Self::handle_timeout) next. [`Moment::NEVER`] while this node waits for its
    /// disk, or after it has left.
    #[must_use]
    pub fn poll_timeout(&self) -> Moment {
        let disk = self.owner.persistence.retry_at();
        if self.owner.is_generation_durable && !self.has_started() {
            return self.name_check.next_deadline(self.schedule.now).min(self.own_state().next_expiry());
        }
        if !self.is_active() {
            return disk.unwrap_or(Moment::NEVER).min(self.programs.queries.next_expiry());
        }
        let retry = self.detection_rules(self.schedule.now).next_retry_at();
        let end = self.next_leave_deadline();
        let streams = self.streams.next_deadline();
        let requests = self.programs.requests.next_expiry();
        let queries = self.programs.queries.next_deadline();
        let others = [
            self.exchanges.next_timeout(),
            retry,
            self.detector.broadcast_due_at(),
            disk,
            end,
            streams,
            requests,
        ];
        others
            .map(|due| due.unwrap_or(Moment::NEVER))
            .into_iter()
            .fold(self.schedule.next_exchange_at.min(self.rumors.next_deadline()), Moment::min)
            .min(self.own_state().next_expiry())
            .min(queries)
    }

    // Private steps.

    /// Whether this node takes part: it has begun, and has not left.
    fn is_active(&self) -> bool {
        self.has_started() && !self.has_left()
    }

    fn emit_event(&mut self, now: Time, id: NodeId, kind: EventKind) {
        self.outbox.emit_event(&self.cluster, now.wall, id, kind);
    }

    /// Takes note of the time.
    fn advance_clock(&mut self, now: Time) {
        self.schedule.now = self.schedule.now.max(now.moment);
        self.schedule.wall = now.wall;
    }

    fn count_drop(&mut self, reason: &'static str) {
        self.outbox.count_drop(reason);
    }
}
