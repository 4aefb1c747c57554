//! The driver: the tokio task that owns the sans-I/O core (`Gossiper`) and does all I/O for it.
//!
//! The event loop waits for sockets, timers, the disk and commands from `Node` handles, passes each input to
//! the core, and then carries out the core's output. Most work is delegated to short-lived parts that borrow
//! only the fields they need: `Transmitter`, `StateSaver`, `KeyringManager` and `AddressUpdater`.

mod contested_names;
pub(crate) mod join_probes;
mod join_waiters;
mod keyring_manager;
pub(crate) mod local_address;
mod lookup_changes;
mod maintenance;
mod pending_replies;
mod persistence;
mod seed_retry_socket;
mod transmitter;
mod unresponsive_node_waiters;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tidings_core::{
    Body, Event, EventKind, Gossiper, Key, Lifetime, MessageCodec, MessageSource, Mode, Moment,
    NetworkAction, NodeId, NodeName, PersistMark, PortCheck, QueryId, RemoveError, RemovedNode, Request,
    RequestId, RequestOutcome, Revision, StreamEnd, StreamId, Time, Topic, UnresponsiveNodes, Value, Version,
};
use tidings_services::NodeDescription;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep_until};

use crate::change_request_handler::{ChangeRequestHandler, DecidedChangeRequest};
use crate::clock::Clock;
use crate::cluster_queries::{PendingQueries, QueryReplyReceiver};
use crate::disk::{DamageReport, Disk};
use crate::encryption::{Encryptor, KeyFileReload, ReloadedKeys};
use crate::error::Error;
use crate::fault_injection::FaultInjector;
use crate::gossip_exchange_log::{Exchange, ExchangeLog};
use crate::key_file::KeyChange;
use crate::live_nodes::LiveSnapshot;
use crate::net::is_local_ip;
use crate::node_runtime::{StopCause, StopCauseSender};
use crate::peer_streams::{ENCRYPTED_PREFIX_BYTE, PeerStreams, StreamEvent};
use crate::port_check::are_ports_closed;
use crate::resource_reservations::{ExclusiveResource, ResourceReservation};
use crate::seeds::contact_attempts;
use crate::seeds::join_status::SeedWarningLogThrottle;
use crate::seeds::{self, ContactPoints, ResolvedSeeds, Seed, canonical_address, map_to_socket_family};
use crate::socket::{DatagramSocket, Sockets, StreamListener};
use crate::status_builder::{DriverStateView, DriverStats};
use crate::topics::{StartPosition, SubscriptionInboxAndWakeup, Subscriptions};
use crate::transport::ByteStream;

use self::join_probes::JoinProbe;
use self::keyring_manager::read_clock_and_renew_session_if_jumped;
use self::local_address::LocalAddressState;
use self::persistence::{PeerSaveWaiters, PendingSave};
use self::seed_retry_socket::SeedRetrySocket;
use self::unresponsive_node_waiters::UnresponsiveNodeWaiters;

/// The sending half of the channel that returns the result of a write to its caller.
type WriteReplySender = oneshot::Sender<Result<Revision, Error>>;

/// The receiving half of the channel that returns the result of a write to its caller.
type WriteReplyReceiver = oneshot::Receiver<Result<Revision, Error>>;

/// The sending half of the channel that returns the outcome of a change request to its caller.
type ChangeRequestReplySender = oneshot::Sender<Result<RequestOutcome, Error>>;

/// The addresses and the names of other nodes, as saved in the data directory for the next start.
type SavedPeers = (Vec<SocketAddr>, Vec<NodeName>);

/// A command from a `Node` handle to the driver. Most variants end with the channel for their reply.
pub(crate) enum Command {
    /// Sets keys of this node. Replies once the write is visible, which means that it can be read and
    /// gossiped.
    Set(Vec<(Key, Value)>, Lifetime, WriteReplySender),
    /// Sets keys like `Set`, and deletes this node's other keys with the given prefix.
    ReplacePrefix(String, Vec<(Key, Value)>, WriteReplySender),
    /// Sets keys, or deletes those whose value is `None`, without waiting for the disk.
    Announce(Vec<(Key, Option<Value>)>, WriteReplySender),
    /// Replies once all writes that can already be read are also saved to disk. Replies earlier if the disk
    /// fails or is too slow.
    WaitUntilSaved(oneshot::Sender<()>),
    /// Sets or deletes a key of this node, provided that the request's expected revision, if any, matches.
    ChangeKey(Request, WriteReplySender),
    /// Asks the named node to change one of its keys, and waits up to the given timeout for the outcome.
    RequestChange(NodeName, Request, Duration, ChangeRequestReplySender),
    /// Turns node maintenance on with the given reason, or off.
    SetMaintenance(Option<Value>, oneshot::Sender<Result<(), Error>>),
    /// Removes another node that is no longer live from the cluster.
    RemoveNode(NodeName, oneshot::Sender<Result<RemovedNode, Error>>),
    /// Runs a closure with read-only access to the core and the driver's statistics.
    Inspect(Box<dyn FnOnce(&DriverStateView<'_>) + Send>),
    /// Checks at the given interval for live nodes that have stopped responding, and replies once there is at
    /// least one.
    WaitForSilentNode(Duration, oneshot::Sender<UnresponsiveNodes>),
    /// Changes the address that this node advertises to other nodes.
    Advertise(SocketAddr, oneshot::Sender<Result<(), Error>>),
    /// Replaces the application's own status warnings for the given subject.
    SetWarnings(String, Vec<String>),
    /// Subscribes to a snapshot of the cluster, which the driver keeps up to date from then on.
    WatchSnapshot(oneshot::Sender<watch::Receiver<LiveSnapshot>>),
    /// Publishes a message on a topic, and replies with the message's sequence number.
    Publish(Topic, Value, oneshot::Sender<Result<u64, Error>>),
    /// Subscribes to a topic, starting at the given position.
    Subscribe(Topic, StartPosition, oneshot::Sender<Result<SubscriptionInboxAndWakeup, Error>>),
    /// Sends a query to the subscribers of a topic, and collects their replies until the given timeout.
    Query(Topic, Value, Duration, oneshot::Sender<Result<QueryReplyReceiver, Error>>),
    /// Asks every node which state it sees for each other node, and collects the replies until the given
    /// timeout.
    QueryViews(Duration, oneshot::Sender<Result<QueryReplyReceiver, Error>>),
    /// Changes a key of this node, and asks all nodes how the write reached them. Collects the replies until
    /// the given timeout.
    Trace(Request, Duration, oneshot::Sender<Result<(QueryReplyReceiver, WriteReplyReceiver), Error>>),
    /// Answers a query on behalf of the local subscriber with the given index. The reply says whether the
    /// querying node was still waiting.
    AnswerQuery(QueryId, u32, Value, oneshot::Sender<Result<bool, Error>>),
    /// Runs a closure that changes a setting of the running core.
    Reconfigure(Box<dyn FnOnce(&mut Gossiper) + Send>),
    /// Asks these nodes up to which revision their lookups have this node's registrations.
    RequestHealthReceipts(Vec<NodeName>),
    /// Starts a reload of the key file. The reply is `None` if the node has no key file.
    BeginKeyReload(oneshot::Sender<Option<KeyFileReload>>),
    /// Applies the keys that a reload read from the key file. The reply says whether the keys changed.
    FinishKeyReload(ReloadedKeys, oneshot::Sender<bool>),
    /// Changes the encryption keys of the cluster. If the flag is true, the change is made even if some nodes
    /// could then no longer communicate.
    ChangeKeyring(KeyChange, bool, oneshot::Sender<Result<(), Error>>),
    /// Sets whether all nodes must use encryption. The reply lists the nodes that this would lock out; if
    /// there are any, nothing has changed.
    RequireEncryption(bool, oneshot::Sender<Vec<NodeName>>),
    /// Replaces the seeds, or the neighbours if the node was started with neighbours. If the flag is true,
    /// the existing ones are kept as well.
    UpdateSeeds(Vec<Seed>, bool, oneshot::Sender<()>),
    /// Replies whether the node gossips only with a fixed list of neighbours.
    HasFixedNeighbours(oneshot::Sender<bool>),
    /// Sends a name query to an address through which the node is about to join.
    SendJoinProbe(JoinProbe),
    /// Starts one gossip exchange with the given address.
    Join(SocketAddr),
    /// Replies once the node has joined its cluster.
    WaitUntilJoined(oneshot::Sender<()>),
    /// Saves the addresses of the known nodes. Replies once they are on disk, or the save has failed.
    SavePeers(oneshot::Sender<()>),
    /// Replies with the gossip exchanges that this node started recently.
    ListExchanges(oneshot::Sender<Vec<Exchange>>),
    /// Replaces the network faults, such as packet loss and delay, that are injected into outgoing traffic.
    InjectFaults(Box<FaultInjector>, oneshot::Sender<()>),
    /// Pauses the driver until the sender of the first channel is dropped. Replies once the driver is paused.
    Pause(oneshot::Receiver<()>, oneshot::Sender<()>),
    /// Announces the departure to the cluster, and then stops the node.
    Leave,
    /// Hands the last writes to a peer, and then stops the node without a departure.
    StopForRestart,
    /// Stops the node without announcing it.
    Stop,
}

impl std::fmt::Debug for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Set(..) => "Set",
            Self::ReplacePrefix(..) => "ReplacePrefix",
            Self::Announce(..) => "Announce",
            Self::WaitUntilSaved(_) => "WaitUntilSaved",
            Self::ChangeKey(..) => "ChangeKey",
            Self::RequestChange(..) => "RequestChange",
            Self::SetMaintenance(..) => "SetMaintenance",
            Self::RemoveNode(..) => "RemoveNode",
            Self::Inspect(_) => "Inspect",
            Self::WaitForSilentNode(..) => "WaitForSilentNode",
            Self::Advertise(..) => "Advertise",
            Self::SetWarnings(..) => "SetWarnings",
            Self::WatchSnapshot(_) => "WatchSnapshot",
            Self::Publish(..) => "Publish",
            Self::Subscribe(..) => "Subscribe",
            Self::Query(..) => "Query",
            Self::QueryViews(..) => "QueryViews",
            Self::Trace(..) => "Trace",
            Self::AnswerQuery(..) => "AnswerQuery",
            Self::Reconfigure(_) => "Reconfigure",
            Self::RequestHealthReceipts(_) => "RequestHealthReceipts",
            Self::BeginKeyReload(_) => "BeginKeyReload",
            Self::FinishKeyReload(..) => "FinishKeyReload",
            Self::ChangeKeyring(..) => "ChangeKeyring",
            Self::RequireEncryption(..) => "RequireEncryption",
            Self::UpdateSeeds(..) => "UpdateSeeds",
            Self::HasFixedNeighbours(_) => "HasFixedNeighbours",
            Self::SendJoinProbe(_) => "SendJoinProbe",
            Self::Join(_) => "Join",
            Self::WaitUntilJoined(_) => "WaitUntilJoined",
            Self::SavePeers(_) => "SavePeers",
            Self::ListExchanges(_) => "ListExchanges",
            Self::InjectFaults(..) => "InjectFaults",
            Self::Pause(..) => "Pause",
            Self::Leave => "Leave",
            Self::StopForRestart => "StopForRestart",
            Self::Stop => "Stop",
        })
    }
}

/// The state of the task that runs one node: the protocol core, and the sockets, disk and channels around it.
pub(crate) struct Driver {
    core: Gossiper,
    codec: MessageCodec,
    /// The cipher state for datagrams and streams. `None` if the node has no encryption keys.
    encryptor: Option<Encryptor>,
    /// The metadata that this node publishes about itself, such as its API address and key fingerprints.
    own_description: NodeDescription,
    keyring_save_task: Option<JoinHandle<io::Result<()>>>,
    /// For each known node, the fingerprints of the encryption keys that it last reported as saved in its key
    /// file.
    ///
    /// A node's published metadata disappears when the node leaves, but the node will restart with these
    /// keys. The driver therefore keeps its own copy.
    saved_key_fingerprints_by_node: BTreeMap<NodeName, Vec<String>>,
    clock: Clock,
    // Fields are dropped in declaration order. The socket comes before `commands`, so that the port is free
    // by the time callers see that the node has stopped.
    socket: DatagramSocket,
    seed_socket: SeedRetrySocket,
    local_address: LocalAddressState,
    /// The time until which the driver reads no datagrams, as a backoff after a receive error. `None` if
    /// there was no error.
    receive_paused_until: Option<Instant>,
    listener: StreamListener,
    _port_reservation: Option<ResourceReservation>,
    /// The time until which the driver accepts no streams, as a backoff after an accept error. `None` if
    /// there was no error.
    accept_paused_until: Option<Instant>,
    streams: PeerStreams,
    stream_events: mpsc::Receiver<(StreamId, StreamEvent)>,
    /// The running tests of other nodes' ports. Each task returns its check if the ports are closed.
    port_checks: JoinSet<Option<PortCheck>>,
    disk: Option<Arc<Disk>>,
    state_save_task: Option<JoinHandle<(PersistMark, io::Result<()>)>>,
    pending_save: PendingSave,
    peers_save_task: Option<JoinHandle<io::Result<SavedPeers>>>,
    saved_peers: SavedPeers,
    peer_save_waiters: PeerSaveWaiters,
    /// The latest time at which the driver must next check whether the list of known peers needs saving.
    peer_save_deadline: Instant,
    /// The earliest time at which to correct the registrations that do not match the node's maintenance mode.
    /// `None` if they all match.
    maintenance_sync_at: Option<Instant>,
    /// The callers whose writes have been accepted but cannot be read yet, each with the version of its
    /// write.
    pending_writes: Vec<(Version, WriteReplySender)>,
    /// The callers that have asked another node to change one of its keys, and await its answer. That node's
    /// name and the timeout are kept for the error that is returned if no answer comes.
    pending_change_requests: BTreeMap<RequestId, (NodeName, Duration, ChangeRequestReplySender)>,
    change_request_handler: Option<ChangeRequestHandler>,
    change_request_decision_task: Option<JoinHandle<DecidedChangeRequest>>,
    contact_points: ContactPoints,
    seed_warning_log: SeedWarningLogThrottle,
    /// The callers of `Node::joined` that are still waiting.
    join_waiters: Vec<oneshot::Sender<()>>,
    /// The names whose repeated claims by other processes have been logged, and still continue.
    logged_contested_names: Vec<NodeName>,
    /// The name queries of `Node::join`. Finished ones are dropped when the next one is sent.
    join_probes: Vec<JoinProbe>,
    events: broadcast::Sender<Arc<Event>>,
    /// The channel that shares a snapshot of the cluster with readers on any thread. `None` until the first
    /// reader subscribes.
    live_snapshot_sender: Option<watch::Sender<LiveSnapshot>>,
    subscriptions: Subscriptions,
    pending_queries: PendingQueries,
    unresponsive_node_waiters: UnresponsiveNodeWaiters,
    stats: DriverStats,
    /// The injector of deliberate packet loss, delay and partitions. `None` on most nodes.
    fault_injector: Option<Box<FaultInjector>>,
    /// The log of recent gossip exchanges. `None` unless a user has asked for it recently.
    exchange_log: Option<Box<ExchangeLog>>,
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
/// The maximum number of datagrams to receive in a row before the event loop handles other work.
const MAX_RECEIVE_BATCH: usize = 64;
/// The shortest time limit for one batch of datagrams. The limit is one gossip interval if that is longer.
const MIN_RECEIVE_BATCH_TIME: Duration = Duration::from_secs(1);
/// The maximum number of datagrams to discard in a row, so that a flood cannot keep the node discarding.
const MAX_DISCARD_BATCH: usize = 4_096;
/// How long the driver stops reading datagrams after a socket error. All other work continues meanwhile.
const SOCKET_ERROR_BACKOFF: Duration = Duration::from_millis(10);
/// The longest interval between two checks whether the addresses and names of other nodes must be saved
/// again.
const PEER_SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// How much earlier than its deadline the periodic save of known peers may run, if the driver is awake
/// anyway. Sharing a wakeup matters because wakeups are most of an idle node's CPU cost.
const PEER_SAVE_TIMER_SLACK: Duration = Duration::from_secs(1);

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
        let (socket, listener, connector) = sockets;
        let has_custom_transport = matches!(socket, DatagramSocket::Custom(..));
        let stats = DriverStats {
            seeds: contact_points.resolved.clone(),
            has_custom_transport,
            ..DriverStats::default()
        };
        let local_address = LocalAddressState::new(core.address());
        let (streams, stream_events) =
            PeerStreams::new(codec.clone(), core.config().max_stream_message_len(), connector);
        Self {
            core,
            codec,
            encryptor: None,
            own_description: NodeDescription::default(),
            keyring_save_task: None,
            saved_key_fingerprints_by_node: BTreeMap::new(),
            clock,
            _port_reservation: bound_port_resource(&socket).map(ExclusiveResource::reserve),
            socket,
            seed_socket: SeedRetrySocket::default(),
            local_address,
            receive_paused_until: None,
            listener,
            accept_paused_until: None,
            streams,
            stream_events,
            port_checks: JoinSet::new(),
            disk: disk.map(Arc::new),
            state_save_task: None,
            pending_save: PendingSave::default(),
            peers_save_task: None,
            saved_peers: SavedPeers::default(),
            peer_save_waiters: PeerSaveWaiters::default(),
            peer_save_deadline: Instant::now(),
            maintenance_sync_at: Some(Instant::now()),
            pending_writes: Vec::new(),
            pending_change_requests: BTreeMap::new(),
            change_request_handler: None,
            change_request_decision_task: None,
            contact_points,
            seed_warning_log: SeedWarningLogThrottle::default(),
            join_waiters: Vec::new(),
            logged_contested_names: Vec::new(),
            join_probes: Vec::new(),
            events,
            live_snapshot_sender: None,
            subscriptions: Subscriptions::default(),
            pending_queries: PendingQueries::default(),
            unresponsive_node_waiters: UnresponsiveNodeWaiters::default(),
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
        self.stats.quarantined_files = damage_report.quarantined_files;
        self
    }

    /// Sets the other nodes that were known before the restart. They count as seeds, and the status warns about
    /// missing ones. `expects_others` is true if the cluster is known to have other nodes.
    pub(crate) fn with_previous_peers(mut self, peers: SavedPeers, expects_others: bool) -> Self {
        let (addresses, names) = &peers;
        self.stats.remembers_peers = !addresses.is_empty() || !names.is_empty();
        self.stats.missing_previous_members.clone_from(names);
        self.stats.expects_other_nodes = expects_others;
        self.saved_peers = peers;
        self
    }

    /// Sets the encryptor for all traffic (`None` for no encryption), and the description that this node
    /// publishes about itself.
    pub(crate) fn with_encryption(
        mut self,
        encryption: Option<Encryptor>,
        accepts_plaintext: bool,
        description: NodeDescription,
    ) -> Self {
        self.encryptor = encryption;
        self.own_description = description;
        self.keyring_manager().set_accept_plaintext(accepts_plaintext);
        self.keyring_manager().apply_current_encryption_keys();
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
        self.streams.abort_connection_attempts().await;
        if self.core.has_left() {
            // A watch connection that closes without its last message looks like a crash.
            self.streams.flush(&mut self.stream_events).await;
        }
        self.shut_down().await;
    }

    async fn event_loop(&mut self) {
        let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
        let mut timer = pin!(sleep_until(Instant::now()));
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
                .min(self.peer_save_deadline);
            if wake_at != timer.deadline() {
                // The timer is replaced because one that is `reset` to a later time still wakes the runtime
                // at the earlier time.
                timer.set(sleep_until(wake_at));
            }
            self.stats.runtime_stalls.expect_wakeup(Some(wake_at));
            tokio::select! {
                () = &mut timer => self.on_timer().await,
                readable = await_after_backoff(self.receive_paused_until, self.socket.readable()) => {
                    self.receive_datagram_batch(readable, false, &mut buffer).await;
                }
                readable = await_after_backoff(self.receive_paused_until, self.seed_socket.readable()) => {
                    self.receive_datagram_batch(readable, true, &mut buffer).await;
                }
                stream = await_after_backoff(self.accept_paused_until, self.listener.accept()) => self.on_stream_accepted(stream),
                Some((stream, event)) = self.stream_events.recv() => self.on_stream_event(stream, event),
                Some(result) = self.port_checks.join_next() => {
                    if let Ok(Some(check)) = result {
                        self.on_ports_closed(check);
                    }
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
                result = join_task_if_running(&mut self.state_save_task) => {
                    self.state_saver().on_state_saved(result);
                    self.publish_disk_health();
                }
                () = self.pending_save.wait_until_overdue(), if self.state_save_task.is_some() => self.state_saver().on_save_overdue(),
                result = join_task_if_running(&mut self.peers_save_task) => {
                    self.state_saver().on_peers_saved(result);
                    self.state_saver().save_peers_if_awaited();
                }
                result = join_task_if_running(&mut self.keyring_save_task) => self.keyring_manager().on_keys_saved(result),
                (request, decision) = join_task_if_running(&mut self.change_request_decision_task) => {
                    self.core.handle_decision(self.clock.now(), &request, decision);
                }
                addresses = next_seed_addresses(&mut self.contact_points.resolved) => {
                    let now = self.clock.now();
                    self.contact_points.apply_to_core(&mut self.core, now, addresses);
                }
            }
        }
    }

    /// Saves the known peers for the next start, and logs a warning if the seeds do not answer. Does nothing
    /// until this periodic work is due (see [`PEER_SAVE_INTERVAL`]).
    fn save_peers_and_check_seeds_if_due(&mut self) {
        let now = Instant::now();
        if now + PEER_SAVE_TIMER_SLACK < self.peer_save_deadline {
            return;
        }
        self.peer_save_deadline = now + PEER_SAVE_INTERVAL;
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
        self.save_peers_and_check_seeds_if_due();
        self.log_contested_names();
        self.unresponsive_node_waiters.notify_if_any_node_unresponsive(&self.core, now.moment);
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
        self.update_cluster_founder_flag();
        self.decide_next_change_request();
        self.keyring_manager().apply_peer_descriptions();
        self.emit_events();
        self.sync_maintenance_if_due();
        let now = self.clock.now();
        self.update_snapshot_addresses();
        self.subscriptions.notify_subscribers(&mut self.core);
        self.subscriptions.dispatch_queries(&mut self.core, now, &self.command_sender);
        self.pending_queries.dispatch_replies(&mut self.core, now);
        self.state_saver().start_next_save();
        self.retry_seeds_that_reached_self().await;
        while let Some(action) = self.core.poll_network_action() {
            match action {
                NetworkAction::Datagram { to, envelope } => {
                    self.transmitter().send_message(to, &envelope).await;
                }
                NetworkAction::Open { stream, to } => self.transmitter().open_stream(stream, to),
                NetworkAction::Frame { stream, envelope } => {
                    self.stats.sent.stream_bytes += self.streams.send(stream, &envelope) as u64;
                }
                NetworkAction::Close { stream } => self.streams.close(stream),
            }
        }
        self.start_port_checks();
        self.complete_pending_writes();
        self.complete_pending_change_requests();
        self.notify_join_waiters();
    }

    /// Starts the tests of other nodes' ports that the core requests, except across an injected partition.
    fn start_port_checks(&mut self) {
        while let Some(check) = self.core.poll_port_check() {
            if !self.fault_injector.as_ref().is_some_and(|injector| injector.is_blocked(check.address)) {
                self.port_checks.spawn(async move { are_ports_closed(check.address).await.then_some(check) });
            }
        }
    }

    fn on_ports_closed(&mut self, check: PortCheck) {
        let now = self.clock.now();
        // The core wants a second node to confirm a crash, which none can if all peers crash together. That
        // this node is not cut off needs no confirmation.
        let members = self.core.members(now.moment);
        for member in members.iter().filter(|member| member.address == check.address) {
            self.stats.contact_history.record_closed_ports(member.name.id());
        }
        self.core.handle_ports_closed(now, check);
    }

    /// Records a datagram from `sender`, unless that is this node itself or a stranger such as `tidings
    /// doctor`. A node that is joining cannot tell strangers from the members whose state it still lacks.
    fn record_contact(&mut self, sender: NodeId, is_reply: bool, now: Moment) {
        let has_joined = self.core.has_joined();
        if sender == self.core.name().id() || (has_joined && self.core.member_state(sender).is_none()) {
            return;
        }
        let [(_, live_count), ..] = self.core.member_counts();
        let live_peer_count = live_count.saturating_sub(1);
        let interval = self.core.config().interval;
        let history = &mut self.stats.contact_history;
        // A node in push mode expects no replies, so any datagram has to do.
        if is_reply || self.core.config().mode == Mode::Push {
            history.record_reply(now);
        }
        if has_joined {
            history.record_contact(sender, live_peer_count, now, interval);
        } else {
            history.record_contact_while_joining(sender, live_peer_count, now, interval);
        }
    }

    /// Passes the core's events to their readers. Readers of the snapshot see all of them take effect at once,
    /// because they may belong to one atomic write, or to the state with which a node starts.
    fn emit_events(&mut self) {
        let events: Vec<Event> = std::iter::from_fn(|| self.core.poll_event()).collect();
        for event in &events {
            self.record_event(event);
        }
        if !events.is_empty() {
            self.publish_events(events);
        }
        self.emit_lookup_changes();
    }

    /// Updates the driver's own records with `event`.
    fn record_event(&mut self, event: &Event) {
        self.stats.contact_history.record_event(event, self.clock.now().moment);
        // A datagram that was still in flight may have cancelled the record of the closed ports.
        if matches!(event.kind, EventKind::Unreachable { .. })
            && self.core.crash_evidence(&event.node).is_some()
        {
            self.stats.contact_history.record_closed_ports(event.node.id());
        }
        tracing::debug!(node = %event.node, generation = %event.generation, kind = ?event.kind, "event");
        self.notify_lookup_readers(event);
        if self.needs_maintenance_sync(event) {
            self.maintenance_sync_at = Some(Instant::now());
        }
        if matches!(event.kind, EventKind::Live | EventKind::Departed | EventKind::Forgotten { .. }) {
            self.state_saver().save_peers_if_first_or_last();
        }
        if matches!(event.kind, EventKind::Forgotten { .. }) {
            self.saved_key_fingerprints_by_node.remove(&event.node);
        }
        self.stats.emitted_event_count += 1;
    }

    fn publish_events(&self, events: Vec<Event>) {
        let events: Vec<_> = events.into_iter().map(Arc::new).collect();
        let send_all = |events: Vec<Arc<Event>>| {
            self.stats.watch_queues.send(&events);
            for event in events {
                // Sending fails only if there is no reader.
                let _ = self.events.send(event);
            }
        };
        let Some(snapshot_sender) = &self.live_snapshot_sender else { return send_all(events) };
        // The snapshot is updated in a cheap copy, so that a large batch does not block its readers.
        let mut next_snapshot = snapshot_sender.borrow().clone();
        let mut has_changed = false;
        for event in &events {
            has_changed |= next_snapshot.apply_event(&self.core, event);
        }
        // The events are sent while the snapshot is locked, so that a reader of both never sees one ahead of
        // the other.
        snapshot_sender.send_if_modified(|snapshot| {
            std::mem::swap(snapshot, &mut next_snapshot);
            send_all(events);
            has_changed
        });
    }

    /// Copies the new addresses of nodes whose address changed into the cluster snapshot that the driver
    /// shares with readers.
    fn update_snapshot_addresses(&mut self) {
        while let Some(name) = self.core.poll_address_change() {
            if let Some(snapshot_sender) = &self.live_snapshot_sender {
                snapshot_sender.send_if_modified(|snapshot| snapshot.update_address(&self.core, &name));
            }
        }
    }

    /// Returns a receiver of the live snapshot of the cluster. The first call creates the snapshot.
    fn subscribe_to_live_snapshot(&mut self, now: Time) -> watch::Receiver<LiveSnapshot> {
        self.expire_values_and_emit_events(now);
        let create_sender = || watch::Sender::new(LiveSnapshot::from_core(&self.core, now));
        self.live_snapshot_sender.get_or_insert_with(create_sender).subscribe()
    }

    /// Contacts a seed again from a new UDP source port, if a datagram sent to that seed came back to this
    /// node. Such a seed may be a load balancer, which may route traffic from the new port to another node.
    async fn retry_seeds_that_reached_self(&mut self) {
        while let Some(seed) = self.core.poll_self_seed() {
            // When all nodes share one seed list, one seed really is this node, and another port would not
            // help.
            if seed.port() == self.core.address().port() && is_local_ip(seed.ip()) == Some(true) {
                continue;
            }
            match self.seed_socket.rebind(&self.socket, seed).await {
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

    /// Handles the result of accepting a stream from another node. Drops the stream if too many are open.
    fn on_stream_accepted(&mut self, accepted: io::Result<(ByteStream, SocketAddr)>) {
        match accepted {
            Ok((stream, from)) => {
                self.accept_paused_until = None;
                self.stats.received.streams += 1;
                match self.core.handle_stream(self.clock.now()) {
                    Some(stream_id) => self.streams.accept(stream_id, stream, self.stats.accepts_plaintext),
                    None => {
                        tracing::debug!(
                            %from,
                            "refused an incoming TCP stream, because the limit on concurrent streams has \
                             been reached"
                        );
                    }
                }
            }
            Err(error) => {
                // The stream is still in the accept queue, so an immediate retry would most likely fail as
                // well. All other work continues during the backoff.
                self.accept_paused_until = Some(Instant::now() + Duration::from_secs(1));
                self.stats.accept_errors.record(self.core.address(), 0, &error);
                self.stats.record_dropped_message("socket");
            }
        }
    }

    fn on_stream_event(&mut self, stream: StreamId, event: StreamEvent) {
        let now = self.clock.now();
        match event {
            StreamEvent::Message(envelope, len) => {
                self.stats.received.stream_bytes += len as u64;
                let result = self.core.handle_envelope(now, MessageSource::Stream { stream, len }, *envelope);
                if let Err(rejected) = result {
                    tracing::debug!(
                        stream = stream.0, %rejected,
                        "rejected a gossip message received over a stream"
                    );
                }
            }
            StreamEvent::InvalidData(reason) => self.stats.record_dropped_message(reason),
            StreamEvent::BytesRead(len) => self.core.handle_stream_bytes(now, stream, len),
            StreamEvent::MessageWritten => self.core.handle_stream_written(now, stream),
            StreamEvent::Closed(stream_end) => self.on_stream_closed(stream, stream_end),
            StreamEvent::Unsupported => {
                self.stats.transport_lacks_streams = true;
                self.on_stream_closed(stream, StreamEnd::Refused);
            }
        }
    }

    fn on_stream_closed(&mut self, stream: StreamId, stream_end: StreamEnd) {
        self.streams.close(stream);
        self.core.handle_stream_closed(self.clock.now(), stream, stream_end);
    }

    /// Receives up to [`MAX_RECEIVE_BATCH`] datagrams from the gossip socket or from the [`SeedRetrySocket`].
    /// A socket error is counted and starts a short backoff, but does not stop the node.
    async fn receive_datagram_batch(
        &mut self,
        readable: io::Result<()>,
        is_seed_socket: bool,
        buffer: &mut [u8],
    ) {
        self.receive_paused_until = None;
        let deadline = Instant::now() + self.core.config().interval.max(MIN_RECEIVE_BATCH_TIME);
        let mut result = readable;
        for _ in 0..MAX_RECEIVE_BATCH {
            if result.is_err() {
                break;
            }
            if !is_seed_socket && Instant::now() > deadline {
                return self.discard_waiting_datagrams(buffer);
            }
            // The socket is looked up each time, because handling the previous datagram may have rebound it.
            let seed_socket = if is_seed_socket { self.seed_socket.socket() } else { None };
            match seed_socket.unwrap_or(&self.socket).try_recv_from(buffer) {
                Ok((len, from)) => {
                    let from = canonical_address(from);
                    self.receive_datagram(buffer.get(..len).unwrap_or_default(), from);
                    self.transmitter().flush_encrypted_datagrams().await;
                    self.flush_core_output().await;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) => result = Err(error),
            }
        }
        if let Err(error) = result {
            tracing::warn!(%error, "the gossip socket reported an error");
            self.stats.record_dropped_message("socket");
            self.receive_paused_until = Some(Instant::now() + SOCKET_ERROR_BACKOFF);
        }
    }

    /// Empties the gossip socket, because this node is too slow for its backlog (rule D9 in PROTOCOL.md). It
    /// would otherwise spend all its time on requests whose senders have given up, and never catch up.
    fn discard_waiting_datagrams(&mut self, buffer: &mut [u8]) {
        for _ in 0..MAX_DISCARD_BATCH {
            if self.socket.try_recv_from(buffer).is_err() {
                return;
            }
            self.stats.record_dropped_message("stale");
        }
    }

    /// Decrypts and decodes one datagram, and passes its message to the core. Counts the datagram if it is
    /// rejected.
    fn receive_datagram(&mut self, bytes: &[u8], from: SocketAddr) {
        self.stats.received.record_datagram(bytes.len());
        if bytes.is_empty() {
            // Another node is testing whether this port is still open.
            return;
        }
        self.deliver_join_key_hint(bytes, from);
        let now = read_clock_and_renew_session_if_jumped(&mut self.clock, &mut self.encryptor);
        let decoded = if let Some(encryption) = &mut self.encryptor {
            let decoded = encryption.decrypt_datagram(now, from, bytes);
            let key = encryption.unknown_peer_key_fingerprint(now);
            if let (Some(key), None) = (&key, &self.stats.unknown_peer_key_fingerprint) {
                tracing::warn!(
                    key, %from,
                    "another node uses an encryption key that this node does not have"
                );
            }
            self.stats.unknown_peer_key_fingerprint = key;
            decoded
        } else if let [ENCRYPTED_PREFIX_BYTE, 1..=3, ..] = bytes {
            self.stats.record_peer_key_fingerprint(bytes);
            Err("encrypted")
        } else {
            let envelope = self.codec.decode_envelope(bytes, 0).map_err(|error| error.reason());
            envelope.map(|envelope| Some((envelope, bytes.len())))
        };
        match decoded {
            Ok(Some((envelope, len))) => {
                let message = &envelope.message;
                if self.deliver_join_reply(message) {
                    return;
                }
                if let Some(exchange_log) = &mut self.exchange_log {
                    exchange_log.on_message_received(message);
                }
                let source = MessageSource::Datagram { from, len };
                let answered_exchange = contact_attempts::answered_exchange_id(message);
                let sender = message.sender.id;
                // Direct pushes and health notices travel on an ACK2, but may be unsolicited.
                let is_direct_push = matches!(message.body, Body::Ack2(_)) && message.exchange == 0;
                let is_reply = matches!(message.body, Body::Ack(_) | Body::Ack2(_) | Body::Report(_))
                    && envelope.health_notice.is_none()
                    && !is_direct_push;
                let now = self.clock.now();
                if let Err(rejected) = self.core.handle_envelope(now, source, envelope) {
                    self.stats.record_rejected_sender(rejected.reason(), from);
                    tracing::debug!(%from, %rejected, "rejected a gossip message");
                    return;
                }
                self.record_contact(sender, is_reply, now.moment);
                if let Some(exchange) = answered_exchange {
                    self.stats.seed_attempts.on_exchange_answered(exchange);
                }
            }
            Ok(None) => {}
            Err(reason) => {
                tracing::debug!(%from, reason, "rejected a datagram that could not be decrypted or decoded");
                self.stats.record_rejected_sender(reason, from);
                self.stats.record_dropped_message(reason);
            }
        }
    }

    /// Executes a command from a `Node` handle.
    #[expect(clippy::too_many_lines, reason = "this is a flat table with one arm for each command")]
    fn handle_command(&mut self, command: Command) {
        let now = self.clock.now();
        match self.mask_registrations(command) {
            Command::Set(key_values, lifetime, reply) => {
                let result = self.core.set_with_lifetime(now, key_values, lifetime);
                self.reply_when_write_visible(result, reply);
            }
            Command::ReplacePrefix(prefix, key_values, reply) => {
                let result = self.core.replace_prefix(now, &prefix, key_values);
                self.reply_when_write_visible(result, reply);
            }
            Command::Announce(key_values, reply) => {
                let result = self.core.announce(now, key_values);
                self.reply_when_write_visible(result, reply);
            }
            Command::WaitUntilSaved(reply) => self.state_saver().reply_when_saved(reply),
            Command::ChangeKey(request, reply) => {
                let result = self.core.compare_and_write(now, request);
                self.reply_when_write_visible(result, reply);
            }
            Command::RequestChange(owner, request, timeout, reply) => {
                self.request_change(now, owner, request, timeout, reply);
            }
            Command::SetMaintenance(reason, reply) => respond(reply, self.set_maintenance(now, reason)),
            Command::RemoveNode(name, reply) => respond(reply, self.remove_node(now, &name)),
            Command::Inspect(inspect) => inspect(&self.up_to_date_view(now)),
            Command::WaitForSilentNode(check_interval, reply) => {
                self.unresponsive_node_waiters.add(now.moment, check_interval, reply);
            }
            Command::Advertise(address, reply) => respond(reply, self.address_updater().advertise(address)),
            Command::SetWarnings(subject, warnings) => {
                self.stats.custom_warnings.insert(subject, warnings);
            }
            Command::WatchSnapshot(reply) => respond(reply, self.subscribe_to_live_snapshot(now)),
            Command::Publish(topic, value, reply) => {
                respond(reply, self.core.publish(now, &topic, value).map_err(Error::from));
            }
            Command::Subscribe(topic, start_position, reply) => {
                respond(reply, self.subscriptions.add(&self.core, now, topic, start_position));
            }
            Command::Query(topic, value, timeout, reply) => {
                respond(reply, self.pending_queries.start_query(&mut self.core, now, &topic, value, timeout));
            }
            Command::QueryViews(timeout, reply) => {
                let result = self.pending_queries.start_membership_views_query(&mut self.core, now, timeout);
                respond(reply, result);
            }
            Command::Trace(request, timeout, reply) => {
                respond(reply, self.start_write_trace(now, request, timeout));
            }
            Command::AnswerQuery(query, subscriber_index, value, reply) => {
                let result = self.core.answer_query(now, query, subscriber_index, value);
                respond(reply, result.map_err(Error::from));
            }
            Command::Reconfigure(reconfigure) => reconfigure(&mut self.core),
            Command::RequestHealthReceipts(peers) => self.core.request_health_receipts(now, &peers),
            Command::BeginKeyReload(reply) => respond(reply, self.keyring_manager().begin_key_file_reload()),
            Command::FinishKeyReload(keys, reply) => {
                respond(reply, self.keyring_manager().finish_key_file_reload(keys));
            }
            Command::ChangeKeyring(change, is_forced, reply) => {
                respond(reply, self.keyring_manager().change_keys(&change, is_forced));
            }
            Command::RequireEncryption(is_required, reply) => {
                respond(reply, self.keyring_manager().require_encryption(is_required));
            }
            Command::UpdateSeeds(seeds, keep_existing, reply) => {
                self.update_seeds(seeds, keep_existing);
                respond(reply, ());
            }
            Command::HasFixedNeighbours(reply) => respond(reply, self.contact_points.are_neighbours),
            Command::Join(address) => self.core.handle_join(now, address),
            Command::WaitUntilJoined(reply) => self.add_join_waiter(reply),
            Command::SavePeers(reply) => self.state_saver().reply_when_peers_saved(reply),
            Command::ListExchanges(reply) => respond(reply, self.recent_exchanges()),
            Command::InjectFaults(fault_injector, reply) => {
                self.fault_injector = Some(fault_injector);
                respond(reply, ());
            }
            Command::Leave => self.core.leave(now),
            Command::StopForRestart => self.core.stop_for_restart(now),
            Command::Pause(..) | Command::SendJoinProbe(_) | Command::Stop => {
                unreachable!("see `event_loop`")
            }
        }
    }

    /// Asks the node `owner` to change one of its keys, and keeps the `reply` channel until the outcome is
    /// known.
    fn request_change(
        &mut self,
        now: Time,
        owner: NodeName,
        request: Request,
        timeout: Duration,
        reply: ChangeRequestReplySender,
    ) {
        if (DriverStateView { core: &self.core, now, stats: &self.stats }).has_failing_disk(&owner) {
            return respond(reply, Err(Error::OwnerDiskFailing { owner }));
        }
        match self.core.request(now, &owner, request, timeout) {
            Ok(request_id) => {
                self.pending_change_requests.insert(request_id, (owner, timeout, reply));
            }
            Err(error) => respond(reply, Err(error.into())),
        }
    }

    /// Removes a node that is no longer live from the cluster. The node may also be a member from before this
    /// node's restart that has not been seen since.
    fn remove_node(&mut self, now: Time, name: &NodeName) -> Result<RemovedNode, Error> {
        let result = self.core.remove(now, name);
        if matches!(result, Err(RemoveError::Unknown { .. }))
            && self.stats.missing_previous_members.contains(name)
        {
            // No node has known this member since the restart, so the list of missing members is its only
            // trace.
            self.stats.missing_previous_members.retain(|missing| missing != name);
            self.stats.remembers_peers &= !self.stats.missing_previous_members.is_empty();
            return Ok(RemovedNode {
                was: None,
                quiet: Duration::ZERO,
                keys: 0,
                remembered_for: Duration::ZERO,
            });
        }
        Ok(result?)
    }

    /// Runs the protocol core's timers, which expire the values whose TTL has passed, and then sends all
    /// pending events to their readers.
    ///
    /// Call this before a read. The read then returns no expired value, and no later event repeats a change
    /// that the read already showed.
    fn expire_values_and_emit_events(&mut self, now: Time) {
        self.core.handle_timeout(now);
        self.emit_events();
    }

    /// Returns the state for a read, after [expiring values](Self::expire_values_and_emit_events).
    fn up_to_date_view(&mut self, now: Time) -> DriverStateView<'_> {
        self.stats.runtime_stalls.on_wakeup();
        self.expire_values_and_emit_events(now);
        DriverStateView { core: &self.core, now, stats: &self.stats }
    }

    /// Replaces the seeds (or the neighbours) with `seeds`. With `keep_existing`, the current ones are kept
    /// as well.
    fn update_seeds(&mut self, mut seeds: Vec<Seed>, keep_existing: bool) {
        if keep_existing && let Some(current_seeds) = &self.contact_points.resolved {
            seeds.extend(current_seeds.borrow().configured_seeds());
        }
        let resolved_seeds = if seeds.is_empty() {
            None
        } else {
            Some(seeds::spawn_resolver(seeds, &self.contact_points.is_node_isolated))
        };
        self.stats.seeds.clone_from(&resolved_seeds);
        let addresses =
            resolved_seeds.as_ref().map_or_else(Vec::new, |receiver| receiver.borrow().addresses());
        self.contact_points.resolved = resolved_seeds;
        let now = self.clock.now();
        self.contact_points.apply_to_core(&mut self.core, now, addresses);
    }
}

/// Returns the UDP port that `socket` occupies on this machine, or `None` for a custom transport.
fn bound_port_resource(socket: &DatagramSocket) -> Option<ExclusiveResource> {
    let is_udp = matches!(socket, DatagramSocket::Udp(_));
    let address = socket.local_addr().ok()?;
    is_udp.then(|| ExclusiveResource::Port(address.port()))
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
fn respond<T>(reply: oneshot::Sender<T>, value: T) {
    let _ = reply.send(value);
}
