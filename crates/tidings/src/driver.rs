//! The driver: the tokio task that owns the sans-I/O core (`Gossiper`) and does all I/O for it.
//!
//! The event loop waits for sockets, timers, the disk and commands from `Node` handles, passes each input to
//! the core, and then carries out the core's output. Most work is delegated to short-lived parts that borrow
//! only the fields they need: `Transmitter`, `StateSaver`, `KeyringManager` and `AddressUpdater`. A feature's part of
//! the driver is in that feature's folder.

mod alias_sockets;
mod command;
mod events;
pub(crate) mod local_address;
mod network_io;
pub(crate) mod own_description;
mod pending_replies;
mod persistence;
mod receive;
mod seed_retry_socket;
#[cfg(all(test, feature = "encryption"))]
mod tests;
mod transmitter;
mod unresponsive_node_waiters;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tidings_core::{
    Event, Gossiper, MessageCodec, Moment, NodeName, PortCheck, RequestOutcome, Revision, Transmit,
};
use tidings_services::NodeDescription;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use crate::diagnostics::gossip_exchange_log::ExchangeLog;
use crate::diagnostics::status_builder::{DriverStateView, DriverStats};
use crate::disk::{DamageReport, Disk, SavedPeers};
use crate::encryption::Encryptor;
use crate::encryption::installation::Installation;
use crate::error::Error;
use crate::membership::join_status::SeedWarningLogThrottle;
use crate::membership::live_nodes::LiveSnapshot;
use crate::net::is_local_ip;
use crate::requests::handler::{ChangeRequestHandler, DecidedChangeRequest};
use crate::runtime::clock::Clock;
use crate::runtime::{StopCause, StopCauseSender};
use crate::seeds::{ContactPoints, ResolvedSeeds};
use crate::shared::driver_io::SharedKeysIo;
use crate::testing::fault_injection::FaultInjector;
use crate::topics::Subscriptions;
use crate::transport::socket::{DatagramSocket, Sockets};

pub(crate) use self::command::{Command, ResumableRead};
use self::local_address::LocalAddressState;
use self::network_io::{NetworkIo, SocketId};
use self::pending_replies::PendingReplies;
use self::persistence::Persistence;
use self::seed_retry_socket::SeedRetrySocket;
use crate::membership::life_cycle_state::LifeCycle;
use crate::membership::missing_members::MissingMemberSync;
use crate::shared::unheard_seed::SeedCheck;

/// The sending half of the channel that returns the result of a write to its caller.
pub(crate) type WriteReplySender = oneshot::Sender<Result<Revision, Error>>;

/// The sending half of the channel that returns the outcome of a change request to its caller.
pub(crate) type ChangeRequestReplySender = oneshot::Sender<Result<RequestOutcome, Error>>;

/// The state of the task that runs one node: the protocol core, and the sockets, disk and channels around it.
pub(crate) struct Driver {
    pub(crate) core: Gossiper,
    codec: MessageCodec,
    /// The cipher state for datagrams and streams. `None` if the node has no encryption keys.
    pub(crate) encryptor: Option<Encryptor>,
    /// The metadata that this node publishes about itself, such as its API address and key fingerprints.
    pub(crate) own_description: NodeDescription,
    /// Whether this node's instances run in its own process, unlike those of an agent.
    serves_own_instances: bool,
    pub(crate) keyring_save_task: Option<JoinHandle<io::Result<()>>>,
    /// The record of the encryption keys in the data directory. Only blocking threads use it.
    pub(crate) installation: Option<Arc<Installation>>,
    /// For each known node, the fingerprints of the encryption keys that it last reported as saved in its key
    /// file.
    ///
    /// A node's published metadata disappears when the node leaves, but the node will restart with these
    /// keys. The driver therefore keeps its own copy.
    pub(crate) saved_key_fingerprints_by_node: BTreeMap<NodeName, Vec<String>>,
    pub(crate) clock: Clock,
    // Fields are dropped in declaration order. The sockets come before `commands`, so that the port is free
    // by the time callers see that the node has stopped.
    pub(crate) network: NetworkIo,
    local_address: LocalAddressState,
    pub(crate) shared_keys: SharedKeysIo,
    pub(crate) persistence: Persistence,
    pub(crate) missing_member_sync: MissingMemberSync,
    /// Whether this node has yet to check that it is still the last member of its cluster after its restart.
    pub(crate) may_be_last_member: bool,
    /// `None` once the shared keys no longer depend on silent seeds.
    pub(crate) seed_check: Option<SeedCheck>,
    /// The earliest time at which to correct the registrations that do not match the node's maintenance mode.
    /// `None` if they all match.
    pub(crate) maintenance_sync_at: Option<Instant>,
    pub(crate) replies: PendingReplies,
    pub(crate) change_request_handler: Option<ChangeRequestHandler>,
    pub(crate) change_request_decision_task: Option<JoinHandle<DecidedChangeRequest>>,
    pub(crate) contact_points: ContactPoints,
    seed_warning_log: SeedWarningLogThrottle,
    /// The names whose repeated claims by other processes have been logged, and still continue.
    pub(crate) logged_contested_names: Vec<NodeName>,
    events: broadcast::Sender<Arc<Event>>,
    /// The channel that shares a snapshot of the cluster with readers on any thread. `None` until the first
    /// reader subscribes.
    live_snapshot_sender: Option<watch::Sender<LiveSnapshot>>,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) stats: DriverStats,
    /// The injector of deliberate packet loss, delay and partitions. `None` on most nodes.
    pub(crate) fault_injector: Option<Box<FaultInjector>>,
    /// The log of recent gossip exchanges. `None` unless a user has asked for it recently.
    pub(crate) exchange_log: Option<Box<ExchangeLog>>,
    /// The channel that tells `Builder::start` whether the node has started. `None` once the result is sent.
    startup_result_sender: Option<oneshot::Sender<io::Result<()>>>,
    has_failed_to_start: bool,
    /// Tells the handles why the node stopped by itself. It is dropped after the sockets and the disk, and before
    /// `commands`.
    stop_cause: StopCauseSender,
    commands: mpsc::Receiver<Command>,
    /// A weak sender for the driver's own command channel. Each query that is delivered to a topic subscriber
    /// carries a copy, through which the subscriber sends its answer.
    command_sender: mpsc::WeakSender<Command>,
}

/// The size of the largest possible UDP datagram, in bytes.
const MAX_DATAGRAM_BYTES: usize = 65_535;
/// The longest interval between two checks whether the addresses and names of other nodes must be saved
/// again.
const PEER_SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// How much earlier than its deadline the periodic save of known peers may run, if the driver is awake
/// anyway. Sharing a wakeup matters because wakeups are most of an idle node's CPU cost.
const PEER_SAVE_TIMER_SLACK: Duration = Duration::from_secs(1);

/// Like `tokio::select!`, whose random order keeps busy inputs from starving the others. No seed determines that order,
/// so a simulated node takes its inputs in the order of the branches.
macro_rules! select_input {
    ($is_simulated:expr; $($branches:tt)*) => {
        if $is_simulated { tokio::select! { biased; $($branches)* } } else { tokio::select! { $($branches)* } }
    };
}

/// The arguments of [`Driver::new`].
pub(crate) struct DriverParams {
    pub(crate) core: Gossiper,
    pub(crate) codec: MessageCodec,
    pub(crate) sockets: Sockets,
    pub(crate) clock: Clock,
    pub(crate) commands: mpsc::Receiver<Command>,
    /// A weak sender for the `commands` channel.
    pub(crate) command_sender: mpsc::WeakSender<Command>,
    pub(crate) events: broadcast::Sender<Arc<Event>>,
    pub(crate) disk: Option<Disk>,
    pub(crate) contact_points: ContactPoints,
    /// The channel on which the driver reports that the node has started, or why it could not start.
    pub(crate) startup_result_sender: oneshot::Sender<io::Result<()>>,
    pub(crate) stop_cause: StopCauseSender,
}

impl Driver {
    pub(crate) fn new(setup: DriverParams) -> Self {
        let DriverParams {
            core,
            codec,
            sockets,
            clock,
            commands,
            command_sender,
            events,
            disk,
            contact_points,
            startup_result_sender: startup_reply,
            stop_cause,
        } = setup;
        let network = NetworkIo::new(sockets, codec.clone(), core.config().max_stream_message_len());
        let has_custom_transport = matches!(network.socket, DatagramSocket::Custom(..));
        let stats = DriverStats {
            seeds: contact_points.resolved.clone(),
            has_custom_transport,
            ..DriverStats::default()
        };
        let local_address = LocalAddressState::new(core.address());
        Self {
            core,
            codec,
            encryptor: None,
            own_description: NodeDescription::default(),
            serves_own_instances: false,
            keyring_save_task: None,
            installation: None,
            saved_key_fingerprints_by_node: BTreeMap::new(),
            clock,
            network,
            local_address,
            shared_keys: SharedKeysIo::default(),
            persistence: Persistence::new(disk),
            missing_member_sync: MissingMemberSync::Done,
            may_be_last_member: false,
            seed_check: None,
            maintenance_sync_at: Some(Instant::now()),
            replies: PendingReplies::default(),
            change_request_handler: None,
            change_request_decision_task: None,
            contact_points,
            seed_warning_log: SeedWarningLogThrottle::default(),
            logged_contested_names: Vec::new(),
            events,
            live_snapshot_sender: None,
            subscriptions: Subscriptions::default(),
            stats,
            fault_injector: None,
            exchange_log: None,
            startup_result_sender: Some(startup_reply),
            has_failed_to_start: false,
            stop_cause,
            commands,
            command_sender,
        }
    }

    /// Adds the damage that was found in the data directory at startup to the node's status.
    pub(crate) fn with_damage_report(mut self, damage_report: DamageReport) -> Self {
        self.stats.custom_warnings.insert("tidings/disk".to_owned(), damage_report.lost_write_warnings());
        self.stats.recovered_from_damage = !damage_report.recoverable_damage.is_empty();
        self.stats.was_state_missing = damage_report.is_state_missing();
        self.stats.quarantined_files = damage_report.quarantined_files;
        self
    }

    /// Sets the other nodes that were known before the restart. They count as seeds, and the status warns about
    /// missing ones. `expects_others` is true if the cluster is known to have other nodes.
    pub(crate) fn with_previous_peers(mut self, peers: SavedPeers, expects_others: bool) -> Self {
        self.stats.remembers_peers = !peers.addresses.is_empty() || !peers.members.is_empty();
        let names: BTreeSet<_> = peers.members.iter().chain(&peers.departed).cloned().collect();
        if !names.is_empty() {
            self.stats.has_loaded_members = true;
            self.missing_member_sync = MissingMemberSync::Publish;
        }
        self.stats.missing_previous_members = names.into_iter().collect();
        self.stats.previously_departed = peers.departed.iter().cloned().collect();
        self.stats.nodes_with_disk.clone_from(&self.stats.previously_departed);
        self.stats.expects_other_nodes = expects_others;
        self.stats.gone_seeds = peers.gone_seeds.iter().copied().collect();
        self.may_be_last_member = !peers.gone_seeds.is_empty() && !expects_others;
        if peers.has_empty_store {
            self.core.load_empty_shared_store(self.clock.now());
        }
        self.persistence.saved_peers = peers;
        self
    }

    pub(crate) fn with_life_cycle(mut self, life_cycle: LifeCycle) -> Self {
        self.stats.life_cycle = life_cycle;
        self
    }

    pub(crate) fn with_own_instances(mut self, serves_own_instances: bool) -> Self {
        self.serves_own_instances = serves_own_instances;
        self
    }

    /// Sets the node's address, together with how that address was chosen.
    pub(crate) fn with_local_address(mut self, local_address: LocalAddressState) -> Self {
        self.local_address = local_address;
        self
    }

    /// Sets the injector of faults, such as packet loss, into outgoing datagrams.
    pub(crate) fn with_fault_injector(mut self, fault_injector: Option<FaultInjector>) -> Self {
        self.fault_injector = fault_injector.map(Box::new);
        self
    }

    /// Sets the application's handler that grants or refuses change requests from other nodes.
    pub(crate) fn with_request_handler(mut self, request_handler: Option<ChangeRequestHandler>) -> Self {
        self.change_request_handler = request_handler;
        self
    }

    /// Sets whether the node warns when its runtime keeps it from running.
    pub(crate) fn with_stall_warning(mut self, is_enabled: bool) -> Self {
        self.stats.runtime_stalls.is_enabled = is_enabled;
        self
    }

    /// Spawns the driver as a tokio task.
    // An `async fn` is compiled by the crate that polls it. This function is not `async`, so the loop is
    // compiled once, with the optimisation of this crate.
    #[inline(never)]
    pub(crate) fn spawn(self) {
        tokio::spawn(self.run());
    }

    /// Runs the node and then shuts it down. The node runs until it is stopped, has left, loses a name
    /// conflict, or its last handle is dropped.
    async fn run(mut self) {
        if let Err(message) = catch_panic(self.event_loop()).await {
            // The state may be inconsistent, so nothing more is sent or saved.
            tracing::error!("the node has stopped, because its task panicked: {message}");
            self.stop_cause.send_replace(Some(StopCause::Panic(message)));
            return;
        }
        self.flush_core_output().await;
        if self.core.has_left() && !self.core.is_departure_confirmed() && !self.core.is_stopping_for_restart()
        {
            tracing::warn!(
                "no other node confirmed that this node is leaving, so the cluster may report this node as \
                 unreachable instead of departed"
            );
        }
        self.network.streams.abort_connection_attempts().await;
        if self.core.has_left() {
            // A watch connection that closes without its last message looks like a crash.
            self.network.streams.flush(&mut self.network.stream_events).await;
        }
        self.shut_down().await;
    }

    async fn event_loop(&mut self) {
        let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
        let mut timer = pin!(sleep_until(Instant::now()));
        self.bind_aliases_if_due().await;
        loop {
            self.stats.runtime_stalls.on_wakeup();
            self.flush_core_output().await;
            if self.should_shut_down() {
                return;
            }
            self.stats.sample_drops_and_log_rejected_updates(&self.core);
            self.stats.full_state_log.log_changes(&self.core, &mut self.clock);
            let encryption_deadline = self.encryptor.as_ref().map_or(Moment::NEVER, Encryptor::poll_timeout);
            let protocol_deadline = self.clock.to_instant(self.core.poll_timeout().min(encryption_deadline));
            let wake_at = self
                .next_wakeup(protocol_deadline)
                .min(self.local_address.address_check_deadline())
                .min(self.persistence.peer_save_deadline);
            if wake_at != timer.deadline() {
                // The timer is replaced because one that is `reset` to a later time still wakes the runtime
                // at the earlier time.
                timer.set(sleep_until(wake_at));
            }
            self.stats.runtime_stalls.expect_wakeup(Some(wake_at));
            select_input! {
                self.clock.is_simulated();
                () = &mut timer => self.on_timer().await,
                readable = await_after_backoff(self.network.receive_paused_until, self.network.socket.readable()) => {
                    self.receive_datagram_batch(readable, SocketId::Main, &mut buffer).await;
                }
                readable = await_after_backoff(self.network.receive_paused_until, self.network.seed_socket.readable()) => {
                    self.receive_datagram_batch(readable, SocketId::SeedRetry, &mut buffer).await;
                }
                (alias, readable) = await_after_backoff(self.network.receive_paused_until, self.network.aliases.readable()) => {
                    self.receive_datagram_batch(readable, SocketId::Alias(alias), &mut buffer).await;
                }
                stream = await_after_backoff(self.network.accept_paused_until, self.network.aliases.accept()) => self.on_stream_accepted(stream),
                stream = await_after_backoff(self.network.accept_paused_until, self.network.listener.accept()) => self.on_stream_accepted(stream),
                Some((stream, event)) = self.network.stream_events.recv() => self.on_stream_event(stream, event),
                Some(result) = self.network.port_checks.join_next() => {
                    if let Ok(Some(check)) = result {
                        self.on_ports_closed(check);
                    }
                }
                result = join_task_if_running(&mut self.persistence.state_save_task) => {
                    self.state_saver().on_state_saved(result);
                    self.publish_disk_health();
                }
                () = self.persistence.pending_save.wait_until_overdue(), if self.persistence.state_save_task.is_some() => self.state_saver().on_save_overdue(),
                result = join_task_if_running(&mut self.persistence.file_restore_task) => self.on_files_restored(result),
                result = join_task_if_running(&mut self.persistence.peers_save_task) => {
                    self.state_saver().on_peers_saved(result);
                    self.state_saver().save_peers_if_awaited();
                }
                result = join_task_if_running(&mut self.shared_keys.save_task) => {
                    self.shared_keys.on_saved(&mut self.core, self.clock.now(), result);
                }
                result = join_task_if_running(&mut self.keyring_save_task) => self.keyring_manager().on_keys_saved(result),
                (request, decision) = join_task_if_running(&mut self.change_request_decision_task) => {
                    self.core.handle_decision(self.clock.now(), &request, decision);
                }
                addresses = next_seed_addresses(&mut self.contact_points.resolved) => {
                    let now = self.clock.now();
                    self.contact_points.apply_to_core(&mut self.core, now, addresses);
                    self.stats.has_seed_news = true;
                }
                command = self.commands.recv() => match command {
                    Some(Command::Stop) | None => return,
                    Some(Command::Pause(resume, paused_reply)) => {
                        // If the caller has gone, the sender of `resume` is dropped too, so the pause ends at
                        // once.
                        let _ = paused_reply.send(());
                        self.stats.runtime_stalls.expect_wakeup(None);
                        let _ = resume.await;
                    }
                    Some(Command::SendJoinProbe(probe)) => self.send_join_probe(probe).await,
                    Some(command) => self.handle_command(command),
                },
            }
        }
    }

    /// Saves the known peers for the next start, retries a refused description, and logs a warning if the seeds
    /// do not answer. Does nothing until this periodic work is due (see [`PEER_SAVE_INTERVAL`]).
    fn save_peers_and_check_seeds_if_due(&mut self) {
        let now = Instant::now();
        if now + PEER_SAVE_TIMER_SLACK < self.persistence.peer_save_deadline {
            return;
        }
        self.persistence.peer_save_deadline = now + PEER_SAVE_INTERVAL;
        self.restore_vanished_files();
        self.keyring_manager().restore_shared_key_file();
        self.republish_refused_description();
        self.state_saver().save_peers();
        let [(_, live_count), ..] = self.core.member_counts();
        self.contact_points.is_node_isolated.set(live_count <= 1);
        let view = DriverStateView { core: &self.core, now: self.clock.now(), stats: &self.stats };
        let warning = view.silent_seeds_warning();
        self.seed_warning_log.log_if_due(warning.as_deref());
    }

    /// Runs all timer-driven work: encryption and core timeouts, delayed datagrams, and the periodic checks.
    async fn on_timer(&mut self) {
        let now = self.clock.now();
        if let Some(encryption) = &mut self.encryptor {
            encryption.handle_timeout(now.moment);
            self.transmitter().flush_encrypted_datagrams().await;
        }
        self.transmitter().send_delayed_datagrams().await;
        self.core.handle_timeout(now);
        self.address_updater().check_local_address().await;
        self.bind_aliases_if_due().await;
        self.save_peers_and_check_seeds_if_due();
        self.log_contested_names();
        self.replies.unresponsive_node_waiters.notify_if_any_node_unresponsive(&self.core, now.moment);
        // During a large merge, the next timer is always due. The tasks that this one has woken must run in between.
        if self.core.poll_timeout() <= self.clock.now().moment {
            tokio::task::yield_now().await;
        }
    }

    /// Returns whether the node has left, failed to start, or lost a name conflict. As a side effect,
    /// notifies the caller of `Builder::start` once the node has started.
    fn should_shut_down(&mut self) -> bool {
        if let Some(conflict) = self.core.name_conflict() {
            tracing::error!(
                here = %conflict.here, there = %conflict.there,
                "another process is using this node's name"
            );
            self.stop_cause.send_replace(Some(StopCause::NameConflict(conflict)));
            return true;
        }
        if self.core.has_started()
            && let Some(startup_reply) = self.startup_result_sender.take()
        {
            // The caller of `start` may have gone.
            let _ = startup_reply.send(Ok(()));
        }
        self.core.has_left() || self.has_failed_to_start
    }

    /// Carries out all pending output of the core: emits events, starts saves, sends messages and replies to
    /// callers.
    async fn flush_core_output(&mut self) {
        self.check_for_last_member_if_due();
        self.review_life_cycle_if_due();
        self.update_cluster_founder_flag();
        self.decide_next_change_request();
        self.keyring_manager().apply_peer_descriptions();
        self.publish_missing_members_if_due();
        self.retry_seeds_that_reached_self().await;
        self.review_seeds_if_due();
        self.emit_events();
        self.sync_maintenance_if_due();
        self.shared_keys.merge_remains_if_ready(&mut self.core, &mut self.clock);
        // A subscriber must find the writes before its message in the snapshot.
        let has_shared_change = self.shared_keys.flush(&mut self.core, &self.clock);
        let now = self.clock.now();
        self.update_snapshot_addresses();
        self.subscriptions.notify_subscribers(&mut self.core, now, has_shared_change);
        self.subscriptions.dispatch_queries(&mut self.core, now, &self.command_sender);
        self.replies.queries.dispatch_replies(&mut self.core, now);
        self.state_saver().start_next_save();
        self.save_peers_after_join();
        while let Some(action) = self.core.poll_transmit() {
            match action {
                Transmit::Datagram { to, message } => {
                    self.transmitter().send_message(to, &message).await;
                }
                Transmit::Open { stream, to } => self.transmitter().open_stream(stream, to),
                Transmit::Frame { stream, message } => {
                    self.stats.sent.stream_bytes += self.network.streams.send(stream, &message) as u64;
                }
                Transmit::Close { stream } => self.network.streams.close(stream),
            }
        }
        self.stats.shared_warnings.sample(&self.core);
        self.network.start_port_checks(&mut self.core, self.fault_injector.as_deref());
        self.replies.complete_pending_writes(&self.core);
        self.complete_pending_change_requests();
        self.notify_join_waiters();
    }

    fn on_ports_closed(&mut self, check: PortCheck) {
        let now = self.clock.now();
        // The core wants a second node to confirm a crash, which none can if all peers crash together. That
        // this node is not cut off needs no confirmation.
        let members = self.core.members(now.moment);
        for member in members.iter().filter(|member| member.address == check.address) {
            self.stats.life_cycle.contact_history.record_closed_ports(member.name.id());
        }
        self.core.handle_ports_closed(now, check);
    }

    /// Contacts a seed again from a new UDP source port, if a datagram sent to that seed came back to this
    /// node. Such a seed may be a load balancer, which may route traffic from the new port to another node.
    async fn retry_seeds_that_reached_self(&mut self) {
        while let Some(seed) = self.core.poll_self_seed() {
            self.stats.has_seed_news = true;
            // When all nodes share one seed list, one seed really is this node, and another port would not
            // help.
            if seed.port() == self.core.address().port() && is_local_ip(seed.ip()) == Some(true) {
                continue;
            }
            match self.network.seed_socket.rebind(&self.network.socket, seed).await {
                Ok(true) => self.core.handle_seed_source_port_changed(self.clock.now(), seed),
                Ok(false) => {}
                Err(error) => {
                    tracing::debug!(
                        %seed, %error,
                        "cannot open another UDP port from which to retry contacting the seed node"
                    );
                }
            }
        }
    }

    /// Publishes this node's description again if the core has refused its latest change.
    fn republish_refused_description(&mut self) {
        let description = self.own_description.to_value();
        if self.core.accepted_description().as_ref() != Some(&description) {
            // The first refusal has been logged.
            let _ = self.core.describe(self.clock.now(), description);
        }
    }
}

/// Awaits `future`, and returns the message of its panic if it has one.
async fn catch_panic(future: impl Future<Output = ()>) -> Result<(), String> {
    let mut future = pin!(future);
    std::future::poll_fn(|context| match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context))) {
        Ok(poll) => poll.map(Ok),
        Err(panic) => {
            let message = panic.downcast_ref::<String>().map(String::as_str);
            let message = message.or_else(|| panic.downcast_ref::<&str>().copied());
            Poll::Ready(Err(message.unwrap_or("no message").to_owned()))
        }
    })
    .await
}

/// Waits for `task` to finish, clears it and returns its result. Never completes if there is no task or the
/// runtime cancelled it. A panic of the task is propagated.
async fn join_task_if_running<T>(task: &mut Option<JoinHandle<T>>) -> T {
    let Some(join_handle) = task else { return std::future::pending().await };
    let result = join_handle.await;
    *task = None;
    match result {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => std::future::pending().await,
    }
}

/// Waits until the resolved addresses of the seeds (or the neighbours) change, and returns them. Never
/// completes if the node has no seeds.
async fn next_seed_addresses(resolved_seeds: &mut Option<watch::Receiver<ResolvedSeeds>>) -> Vec<SocketAddr> {
    let Some(resolved_seeds) = resolved_seeds else { return std::future::pending().await };
    if resolved_seeds.changed().await.is_err() {
        return std::future::pending().await;
    }
    resolved_seeds.borrow_and_update().addresses()
}

/// Sleeps until `paused_until`, if it is set, and then awaits `future`.
async fn await_after_backoff<T>(paused_until: Option<Instant>, future: impl Future<Output = T>) -> T {
    if let Some(deadline) = paused_until {
        sleep_until(deadline).await;
    }
    future.await
}

/// Sends the reply to a command. A failure is ignored, because it only means that the caller has gone.
pub(crate) fn respond<T>(reply: oneshot::Sender<T>, value: T) {
    let _ = reply.send(value);
}
