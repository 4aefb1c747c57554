//! The public methods that every driver needs: construction, the main inputs and outputs, and settings.
//!
//! Each input runs between `begin_call` and `end_call`, and delegates to the module that implements that part
//! of the protocol.

use std::net::SocketAddr;

use crate::gossiper::{Gossiper, Identity};
use crate::programs::ProgramStates;
use crate::programs::node_description::DescriptionChanges;
use crate::programs::query::QueriesState;
use crate::programs::topic::state::TopicsState;
use crate::programs::write_request::RequestsState;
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
use crate::state::cluster::endpoint_state::{EndpointState, NodeRecord};
use crate::state::event::Event;
use crate::state::outbox::Outbox;
use crate::state::owner::LocalOwner;
use crate::state::owner::local_state::LocalState;
use crate::state::phi_accrual::HeartbeatHistory;
use crate::state::replica::Replica;
use crate::types::change_request_policy::RequestPolicy;
use crate::types::config::{Config, ConfigError};
use crate::types::rng::Rng;
use crate::types::state_size::StateSize;
use crate::types::time::{Moment, Time};
use crate::types::version::{Heartbeat, Version};
use crate::wire::message::Message;
use crate::wire::transport::{DatagramMetadata, MessageSource, RejectedMessageError, Transmit};

/// # Driving the state machine
///
/// Create the node and give it its seeds. Then loop: pass in each received message and each timeout, drain
/// [`poll_transmit`](Self::poll_transmit) and [`poll_event`](Self::poll_event), and sleep until
/// [`poll_timeout`](Self::poll_timeout). A complete driver also handles [streams](#streams-and-addresses)
/// and, if the node has a disk, [persistence](#persistence).
impl Gossiper {
    /// Creates a node that starts at `now` and knows no other node. Call [`handle_seeds`](Self::handle_seeds)
    /// next to join a cluster.
    ///
    /// All of the node's random choices derive from `rng_seed`, so each process needs a different one.
    ///
    /// # Errors
    /// Returns a [`ConfigError`] if a setting in `config` is invalid.
    pub fn new(config: Config, identity: Identity, rng_seed: u64, now: Time) -> Result<Self, ConfigError> {
        config.check()?;
        let saved = identity.saved.unwrap_or_default();
        let generation = LocalOwner::initial_generation(&saved, now.wall);
        let heartbeat_history = HeartbeatHistory::new(now.moment, config.interval);
        // No other node holds any state of this incarnation yet, so tombstones would have nothing to delete.
        let saved_entries = saved.restored_entries(now).filter(|(_, entry)| entry.value.is_some()).collect();
        let (topics, initial_entries) = TopicsState::from_saved(&saved, saved_entries, generation);
        let mut replica = Replica::restored(generation, saved.max, Version(0), initial_entries);
        replica.seal_initial_state();
        let requests = RequestsState::from_replica(&replica);
        let id = identity.name.id();
        let heartbeat = Heartbeat(0);
        let heartbeat_authored_at = now.moment;
        let record = NodeRecord { replica, address: identity.address, name: identity.name };
        let own_endpoint = EndpointState::new(record, heartbeat, heartbeat_authored_at, heartbeat_history);
        // Replicas may be twice as large as an owner's own limit, for two reasons. After a truncated delta, a
        // replica can hold old entries beside the new ones that shrank the owner. And an owner at its limit
        // must still be able to write its departure.
        let replica_limits = StateSize { keys: 2 * config.max_keys, bytes: 2 * config.max_bytes };
        let mut rng = Rng::new(rng_seed);
        Ok(Self {
            cluster: Cluster::new(id, own_endpoint, replica_limits, config.max_nodes),
            local: LocalState::new(&config, &saved),
            detector: DetectorState::new(now.moment, &config),
            paths: Paths::default(),
            rumors: Rumors::new(&config),
            health: HealthState::default(),
            programs: ProgramStates {
                requests,
                queries: QueriesState::default(),
                topics,
                shared: None,
                descriptions: DescriptionChanges::default(),
            },
            address_validator: AddressValidator::new(&mut rng, config.max_nodes, config.interval),
            watches: WatchConnections::default(),
            transfers: Transfers::new(&config),
            lifecycle: Lifecycle::new(now.moment, &config, &mut rng),
            rounds: Rounds::new(now, &config, &mut rng),
            socket_backlog: SocketBacklog::default(),
            exchanges: Exchanges::new(&mut rng),
            outbox: Outbox::default(),
            config,
            rng,
        })
    }

    /// Replaces the list of seed addresses, ignoring this node's own address. If this node knows no live
    /// node, it contacts new seeds immediately.
    pub fn handle_seeds(&mut self, now: Time, seeds: Vec<SocketAddr>) {
        self.begin_call(now);
        let seeds = self.routes().dedup_without_self(seeds);
        if self.paths.address_book.set_seeds(seeds, now.moment) {
            self.rounds.start_round_if_alone(&self.cluster, &self.config, &mut self.rng, now);
        }
        self.end_call(now);
    }

    /// Starts one gossip exchange with `address`, without making that address a seed. If a node responds,
    /// its cluster and this node's cluster merge. Does nothing unless this node is running.
    pub fn handle_join(&mut self, now: Time, address: SocketAddr) {
        self.begin_call(now);
        if self.is_active() {
            self.begin_exchange(now, address, None);
        }
        self.end_call(now);
    }

    /// Handles a decoded `message` that arrived from `source`. Responses go to that source only.
    ///
    /// # Errors
    /// Returns a [`RejectedMessageError`] if the whole message was dropped, for example because it is
    /// unsolicited or its source exceeds the rate limit. The drop is counted in
    /// [`drop_counts`](Self::drop_counts). The error is not fatal, and the driver may ignore it.
    pub fn handle_message(
        &mut self,
        now: Time,
        source: MessageSource,
        message: Message,
    ) -> Result<(), RejectedMessageError> {
        self.begin_call(now);
        let result = match source {
            MessageSource::Datagram { from, len } => {
                let Message { sender, exchange: exchange_id, body, .. } = message;
                let result = self.receive_datagram_with_notice(
                    &DatagramMetadata { now, source_address: from, datagram_len: len, sender, exchange_id },
                    body,
                );
                self.name_checker().query_name_holder_before_refuting(now, from);
                result
            }
            MessageSource::Stream { stream, len } => self.receive_frame(now, stream, len, message),
        };
        if let Err(error) = result {
            self.count_drop(error.reason());
        }
        self.join_tracker().join_if_caught_up();
        self.end_call(now);
        result
    }

    /// Runs the timers that are due by `now`, such as gossip rounds, probes and expiry. Call it at the time
    /// that [`poll_timeout`](Self::poll_timeout) returns. Extra calls are harmless.
    pub fn handle_timeout(&mut self, now: Time) {
        self.begin_call(now);
        self.leave_if_save_timed_out(now);
        self.program_kernel(now).expire_queries();
        if self.local.owner.is_generation_durable {
            self.name_checker().advance_name_check(now);
        }
        if self.is_active() {
            self.expire_transfers(now);
            self.program_kernel(now).expire_requests();
            self.judge_peers(now);
            if now.moment >= self.rounds.next_exchange_at {
                self.start_scheduled_exchange(now);
            }
            self.rumor_handler().spread_rumors(now);
            self.advance_health_notices(now);
            self.program_kernel(now).advance_queries();
            self.announce_leave(now);
            if let Some(shared) = &mut self.programs.shared {
                shared.run_slice(now);
            }
        }
        self.end_call(now);
    }

    /// Returns the next datagram to send or stream operation to perform, or `None` if the queue is empty.
    #[must_use]
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.outbox.transmits.pop_front()
    }

    /// Returns the next membership or key change event, or `None` if the queue is empty.
    #[must_use]
    pub fn poll_event(&mut self) -> Option<Event> {
        self.outbox.pop_event()
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout) next. The result is [`Moment::NEVER`] if
    /// no timer is running, for example while the node waits for its first save, or after it has left.
    #[must_use]
    pub fn poll_timeout(&self) -> Moment {
        let save_retry_at = self.local.owner.persistence.retry_at();
        if self.local.owner.is_generation_durable && !self.has_started() {
            return self
                .lifecycle
                .name_check
                .next_deadline(self.rounds.now)
                .min(self.own_state().next_expiry());
        }
        if !self.is_active() {
            return save_retry_at.unwrap_or(Moment::NEVER).min(self.programs.queries.next_expiry());
        }
        let optional_deadlines = [
            self.next_judgement_at(),
            self.detector.probe_queue.next_due_at(),
            self.detector.broadcast_due_at(),
            save_retry_at,
            self.health.next_deadline(self.transfers.needs.has_health_polls(), self.rounds.now),
            self.lifecycle.next_leave_deadline(),
            self.transfers.next_deadline(),
            self.programs.requests.next_expiry(),
            self.shared_state()
                .filter(|_| !self.lifecycle.is_leaving())
                .and_then(|state| state.next_deadline()),
        ];
        optional_deadlines
            .into_iter()
            .flatten()
            .fold(Moment::NEVER, Moment::min)
            .min(self.rounds.next_exchange_at)
            .min(self.rumors.next_deadline())
            .min(self.own_state().next_expiry())
            .min(self.programs.queries.next_deadline())
    }

    /// Replaces the list of neighbour addresses. From now on this node gossips only with its neighbours, even
    /// if it knows other nodes, and ignores its seeds.
    pub fn handle_neighbours(&mut self, now: Time, neighbours: Vec<SocketAddr>) {
        self.begin_call(now);
        let neighbours = self.routes().dedup_without_self(neighbours);
        if self.paths.address_book.set_neighbours(&neighbours, now.moment) {
            self.rounds.start_round_if_alone(&self.cluster, &self.config, &mut self.rng, now);
        }
        self.end_call(now);
    }

    /// Returns the node's current configuration.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Sets the patience: the number of gossip intervals for which probes must fail before a node is marked
    /// as unreachable.
    ///
    /// # Errors
    /// Returns a [`ConfigError`] if `intervals` is too large. The setting is then unchanged.
    pub fn set_patience(&mut self, intervals: u32) -> Result<(), ConfigError> {
        let config = Config { patience: intervals, ..self.config.clone() };
        config.check()?;
        self.config = config;
        Ok(())
    }

    /// Sets the policy that decides which requests from other nodes this node grants.
    pub fn set_policy(&mut self, policy: RequestPolicy) {
        self.config.requests = policy;
    }
}
