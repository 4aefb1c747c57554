//! The task that owns the core. It waits for sockets, timers, the disk and the node's users. Then it tells the core
//! what happened, and does what the core says.

mod key_manager;
pub(crate) mod local_address;
mod persistence;
mod replies;
mod seed_socket;
mod silence_waiters;
mod transmitter;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tidings_core::{
    Event, EventKind, Gossiper, Key, Lifetime, MessageCodec, MessageSource, Moment, NameConflict, NodeName,
    PersistMark, QueryId, RemoveError, RemovedNode, Request, RequestId, RequestOutcome, Revision, StreamEnd,
    StreamId, Time, Topic, Transmit, UnresponsiveNodes, Value, Version,
};
use tidings_services::NodeDescription;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use crate::clock::Clock;
use crate::disk::{DamageReport, Disk};
use crate::encryption::{Encryptor, KeyReload, ReloadedKeys};
use crate::error::Error;
use crate::exchange_log::{Exchange, ExchangeLog};
use crate::fault_injection::FaultInjector;
use crate::key_file::KeyChange;
use crate::live_nodes::LiveSnapshot;
use crate::queries::{PendingQueries, QueryReplies};
use crate::request_handler::{RequestDecision, RequestHandler};
use crate::reservations::{Reservation, Resource};
use crate::seeds::attempts;
use crate::seeds::warnings::SeedWarningLog;
use crate::seeds::{self, ContactPoints, ResolvedSeeds, Seed, canonical_address, to_socket_family};
use crate::socket::{DatagramSocket, Sockets, StreamListener};
use crate::status_report::{DriverStats, DriverView};
use crate::streams::{ENCRYPTED_MARKER, StreamEvent, Streams};
use crate::topics::{StartPosition, SubscriptionParts, Subscriptions};
use crate::transport::ByteStream;

use self::key_manager::now_for_encryption;
use self::local_address::{LocalAddress, is_local_ip};
use self::persistence::PendingSave;
use self::seed_socket::SeedSocket;
use self::silence_waiters::SilenceWaiters;

/// The channel for the answer to a write.
type WriteReplySender = oneshot::Sender<Result<Revision, Error>>;

/// Where the answer to a write will come.
type WriteReplyReceiver = oneshot::Receiver<Result<Revision, Error>>;

/// The channel for the answer to a request.
type RequestReplySender = oneshot::Sender<Result<RequestOutcome, Error>>;

/// The addresses and the names of other nodes, as they are saved on disk.
type SavedPeers = (Vec<SocketAddr>, Vec<NodeName>);

/// What a handle asks the node to do.
pub(crate) enum Command {
    Set(Vec<(Key, Value)>, Lifetime, WriteReplySender),
    /// Sets or deletes keys at once, whatever the disk does.
    Announce(Vec<(Key, Option<Value>)>, WriteReplySender),
    /// Answers once all that shows now is saved, or as soon as the disk does not do that.
    WaitUntilSaved(oneshot::Sender<()>),
    /// Changes a key of this node as the request says.
    ChangeKey(Request, WriteReplySender),
    /// Asks another node for a change, and waits for the answer for this long at most.
    RequestChange(NodeName, Request, Duration, RequestReplySender),
    /// Forgets another node.
    RemoveNode(NodeName, oneshot::Sender<Result<RemovedNode, Error>>),
    Inspect(Box<dyn FnOnce(&DriverView<'_>) + Send>),
    /// Looks for silent nodes each time this span has passed, and answers once there is one.
    WaitForSilentNode(Duration, oneshot::Sender<UnresponsiveNodes>),
    /// Has others reach this node at this address from now on.
    Advertise(SocketAddr, oneshot::Sender<Result<(), Error>>),
    /// What the status says beside its own warnings, by subject.
    SetWarnings(String, Vec<String>),
    /// Keeps what this node knows at hand from now on.
    WatchSnapshot(oneshot::Sender<watch::Receiver<LiveSnapshot>>),
    /// Publishes a message. The answer is its number.
    Publish(Topic, Value, oneshot::Sender<Result<u64, Error>>),
    Subscribe(Topic, StartPosition, oneshot::Sender<Result<SubscriptionParts, Error>>),
    /// Asks the subscribers of a topic, and waits for their answers for this long.
    Query(Topic, Value, Duration, oneshot::Sender<Result<QueryReplies, Error>>),
    /// Asks all nodes how they see the others.
    QueryViews(Duration, oneshot::Sender<Result<QueryReplies, Error>>),
    /// Changes a key of this node, and asks all nodes how that came to them, for this long.
    Trace(Request, Duration, oneshot::Sender<Result<(QueryReplies, WriteReplyReceiver), Error>>),
    /// Answers a query as one of the subscribers. The answer says whether its node still waits.
    AnswerQuery(QueryId, u32, Value, oneshot::Sender<Result<bool, Error>>),
    /// Changes a setting while the node runs.
    Reconfigure(Box<dyn FnOnce(&mut Gossiper) + Send>),
    /// Begins to reload the key file. The answer is `None` if there is none.
    BeginKeyReload(oneshot::Sender<Option<KeyReload>>),
    /// Uses the keys that were reloaded. The answer says whether they changed.
    FinishKeyReload(ReloadedKeys, oneshot::Sender<bool>),
    /// Changes the keys of the cluster. The flag says to do it even if that locks nodes out.
    ChangeKeyring(KeyChange, bool, oneshot::Sender<Result<(), Error>>),
    /// Demands encryption of all nodes, or no longer does. The answer names those that this would lock out.
    RequireEncryption(bool, oneshot::Sender<Vec<NodeName>>),
    /// Replaces the seeds, or the neighbours if the node has those. The flag says to add to them.
    UpdateSeeds(Vec<Seed>, bool, oneshot::Sender<()>),
    /// The exchanges that the node began lately.
    ListExchanges(oneshot::Sender<Vec<Exchange>>),
    /// Sets what goes wrong with what the node sends.
    InjectFaults(Box<FaultInjector>, oneshot::Sender<()>),
    /// Stands still until the other end is dropped. The answer says that it does.
    Pause(oneshot::Receiver<()>, oneshot::Sender<()>),
    Leave,
    Stop,
}

impl std::fmt::Debug for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Set(..) => "Set",
            Self::Announce(..) => "Announce",
            Self::WaitUntilSaved(_) => "Saved",
            Self::ChangeKey(..) => "Change",
            Self::RequestChange(..) => "Request",
            Self::RemoveNode(..) => "Remove",
            Self::Inspect(_) => "Ask",
            Self::WaitForSilentNode(..) => "UntilSilent",
            Self::Advertise(..) => "Advertise",
            Self::SetWarnings(..) => "Warn",
            Self::WatchSnapshot(_) => "Show",
            Self::Publish(..) => "Publish",
            Self::Subscribe(..) => "Subscribe",
            Self::Query(..) => "Query",
            Self::QueryViews(..) => "Views",
            Self::Trace(..) => "Trace",
            Self::AnswerQuery(..) => "Answer",
            Self::Reconfigure(_) => "Tune",
            Self::BeginKeyReload(_) => "BeginReload",
            Self::FinishKeyReload(..) => "FinishReload",
            Self::ChangeKeyring(..) => "ChangeKeys",
            Self::RequireEncryption(..) => "Demand",
            Self::UpdateSeeds(..) => "Meet",
            Self::ListExchanges(_) => "Exchanges",
            Self::InjectFaults(..) => "Trouble",
            Self::Pause(..) => "Pause",
            Self::Leave => "Leave",
            Self::Stop => "Stop",
        })
    }
}

/// The driver of one node.
pub(crate) struct Driver {
    core: Gossiper,
    codec: MessageCodec,
    /// What encrypts the datagrams, if the node has keys.
    encryption: Option<Encryptor>,
    /// What this node says of itself.
    description: NodeDescription,
    keyring_save_task: Option<JoinHandle<io::Result<()>>>,
    /// The fingerprints that each known node last reported as saved in its key file. A node's description ends when it
    /// leaves, but these are the keys that it comes back with.
    saved_fingerprints: BTreeMap<NodeName, Vec<String>>,
    clock: Clock,
    // Fields are dropped in order. This one comes before `commands`, so that the port is free once callers see that the
    // node has stopped.
    socket: DatagramSocket,
    seed_socket: SeedSocket,
    local_address: LocalAddress,
    /// Until when nothing is read from the sockets, after an error.
    receive_paused_until: Option<Instant>,
    listener: StreamListener,
    _port_reservation: Option<Reservation>,
    /// When streams are accepted again after an error.
    accept_paused_until: Option<Instant>,
    streams: Streams,
    stream_events: mpsc::Receiver<(StreamId, StreamEvent)>,
    disk: Option<Arc<Disk>>,
    state_save_task: Option<JoinHandle<(PersistMark, io::Result<()>)>>,
    pending_save: PendingSave,
    peers_save_task: Option<JoinHandle<io::Result<SavedPeers>>>,
    saved_peers: SavedPeers,
    /// By when the node has to [look around](Self::refresh_peers).
    peer_refresh_deadline: Instant,
    pending_writes: Vec<(Version, WriteReplySender)>,
    /// The callers that wait for the answers of owners. Each has the owner and the time to wait, for the error if no
    /// answer comes.
    pending_requests: BTreeMap<RequestId, (NodeName, Duration, RequestReplySender)>,
    request_handler: Option<RequestHandler>,
    decision_task: Option<JoinHandle<RequestDecision>>,
    contact_points: ContactPoints,
    seed_warning_log: SeedWarningLog,
    events: broadcast::Sender<Arc<Event>>,
    /// What this node knows, for readers on any thread. `None` until somebody reads it.
    live_snapshot: Option<watch::Sender<LiveSnapshot>>,
    subscriptions: Subscriptions,
    queries: PendingQueries,
    silence_waiters: SilenceWaiters,
    stats: DriverStats,
    /// What goes wrong on purpose, and the exchanges that somebody looks at. Most nodes have neither.
    fault_injector: Option<Box<FaultInjector>>,
    exchange_log: Option<Box<ExchangeLog>>,
    /// `starter` is told once the node has begun, or why it cannot. `ended` says why the node stopped by itself.
    startup_reply: Option<oneshot::Sender<io::Result<()>>>,
    has_failed_to_start: bool,
    name_conflict: Arc<OnceLock<NameConflict>>,
    commands: mpsc::Receiver<Command>,
    /// The other end of `commands`, for what users answer later.
    command_sender: mpsc::WeakSender<Command>,
}

/// The longest possible datagram in bytes.
const MAX_DATAGRAM_BYTES: usize = 65_535;
/// How many datagrams are taken in a row before anything else gets its turn.
const MAX_RECEIVE_BATCH: usize = 64;
/// For how long nothing is read from a socket that reported an error. Everything else goes on meanwhile.
const SOCKET_ERROR_BACKOFF: Duration = Duration::from_millis(10);
/// How often at least the addresses and the names of other nodes are saved, if they changed.
const PEER_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// How much sooner that is done if the node wakes for something else. Waking is most of what an idle node costs.
const PEER_REFRESH_SLACK: Duration = Duration::from_secs(1);

/// Everything that a [`Driver`] is made of.
pub(crate) struct DriverSetup {
    pub(crate) core: Gossiper,
    pub(crate) codec: MessageCodec,
    pub(crate) sockets: Sockets,
    pub(crate) clock: Clock,
    pub(crate) commands: mpsc::Receiver<Command>,
    /// The other end of `commands`.
    pub(crate) command_sender: mpsc::WeakSender<Command>,
    pub(crate) events: broadcast::Sender<Arc<Event>>,
    pub(crate) disk: Option<Disk>,
    pub(crate) contact_points: ContactPoints,
    /// Is told once the node has begun, or why it cannot.
    pub(crate) startup_reply: oneshot::Sender<io::Result<()>>,
    /// Is set if the node stops because another process has its name.
    pub(crate) name_conflict: Arc<OnceLock<NameConflict>>,
}

impl Driver {
    pub(crate) fn new(setup: DriverSetup) -> Self {
        let DriverSetup {
            core,
            codec: seal,
            sockets,
            clock,
            commands,
            command_sender: handle,
            events,
            disk,
            contact_points: contacts,
            startup_reply: starter,
            name_conflict: ended,
        } = setup;
        let (socket, listener, connector) = sockets;
        let has_transport = matches!(socket, DatagramSocket::Custom(..));
        let books = DriverStats {
            seeds: contacts.resolved.clone(),
            has_custom_transport: has_transport,
            ..DriverStats::default()
        };
        let home = LocalAddress::new(core.address());
        let (streams, stream_news) =
            Streams::new(seal.clone(), core.config().max_stream_message_len(), connector);
        Self {
            core,
            codec: seal,
            encryption: None,
            description: NodeDescription::default(),
            keyring_save_task: None,
            saved_fingerprints: BTreeMap::new(),
            clock,
            _port_reservation: port_resource(&socket).map(Resource::reserve),
            socket,
            seed_socket: SeedSocket::default(),
            local_address: home,
            receive_paused_until: None,
            listener,
            accept_paused_until: None,
            streams,
            stream_events: stream_news,
            disk: disk.map(Arc::new),
            state_save_task: None,
            pending_save: PendingSave::default(),
            peers_save_task: None,
            saved_peers: SavedPeers::default(),
            peer_refresh_deadline: Instant::now(),
            pending_writes: Vec::new(),
            pending_requests: BTreeMap::new(),
            request_handler: None,
            decision_task: None,
            contact_points: contacts,
            seed_warning_log: SeedWarningLog::default(),
            events,
            live_snapshot: None,
            subscriptions: Subscriptions::default(),
            queries: PendingQueries::default(),
            silence_waiters: SilenceWaiters::default(),
            stats: books,
            fault_injector: None,
            exchange_log: None,
            startup_reply: Some(starter),
            has_failed_to_start: false,
            name_conflict: ended,
            commands,
            command_sender: handle,
        }
    }

    /// Tells the status what was damaged on disk.
    pub(crate) fn with_damage_report(mut self, damage: DamageReport) -> Self {
        self.stats.custom_warnings.insert("tidings/disk".to_owned(), damage.warnings());
        self.stats.recovered_from_damage = !damage.recoveries.is_empty();
        self.stats.quarantined_files = damage.quarantined_files;
        self
    }

    /// Tells the status which nodes were there before the start, and whether there are others in any case.
    pub(crate) fn with_previous_members(mut self, members: Vec<NodeName>, expects_others: bool) -> Self {
        self.stats.missing_previous_members = members;
        self.stats.expects_others = expects_others;
        self
    }

    /// Lets `encryption` seal what is sent, and open what comes in. `about` is what this node says of itself.
    pub(crate) fn with_encryption(
        mut self,
        encryption: Option<Encryptor>,
        accepts_plain: bool,
        about: NodeDescription,
    ) -> Self {
        self.encryption = encryption;
        self.description = about;
        self.key_manager().set_accept_plaintext(accepts_plain);
        self.key_manager().apply_current_keys();
        self
    }

    /// Says how the node came to its address.
    pub(crate) fn with_local_address(mut self, home: LocalAddress) -> Self {
        self.local_address = home;
        self
    }

    /// Lets `trouble` choose datagrams to lose.
    pub(crate) fn with_fault_injector(mut self, trouble: Option<FaultInjector>) -> Self {
        self.fault_injector = trouble.map(Box::new);
        self
    }

    /// Lets `decider` answer the requests of other nodes.
    pub(crate) fn with_request_handler(mut self, decider: Option<RequestHandler>) -> Self {
        self.request_handler = decider;
        self
    }

    /// Runs the node as a task.
    // An `async fn` is compiled by the crate that polls it. This function is not `async`, so the loop is compiled once,
    // with the optimisation of this crate.
    #[inline(never)]
    pub(crate) fn spawn(self) {
        tokio::spawn(self.run());
    }

    /// Runs until the node is stopped, has left, gives way to another process of its name, or has no handle any more.
    async fn run(mut self) {
        self.event_loop().await;
        self.flush_core_output().await;
        if self.core.has_left() && !self.core.is_departure_confirmed() {
            tracing::warn!("nobody confirmed the departure: other nodes may report this one as unreachable");
        }
        self.streams.abort_connects().await;
        self.shut_down().await;
    }

    async fn event_loop(&mut self) {
        let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
        let mut timer = pin!(sleep_until(Instant::now()));
        loop {
            self.flush_core_output().await;
            if self.has_ended() {
                return;
            }
            self.stats.update_from_core(&self.core);
            let sealed = self.encryption.as_ref().map_or(Moment::NEVER, Encryptor::poll_timeout);
            let wake = self.next_wakeup(self.clock.to_instant(self.core.poll_timeout().min(sealed)));
            let wake = wake.min(self.local_address.check_deadline()).min(self.peer_refresh_deadline);
            if wake != timer.deadline() {
                // A new timer: one that is `reset` to a later time still wakes the runtime at the earlier one.
                timer.set(sleep_until(wake));
            }
            tokio::select! {
                () = &mut timer => self.on_timer().await,
                readable = after_backoff(self.receive_paused_until, self.socket.readable()) => {
                    self.receive_batch(readable, false, &mut buffer).await;
                }
                readable = after_backoff(self.receive_paused_until, self.seed_socket.readable()) => {
                    self.receive_batch(readable, true, &mut buffer).await;
                }
                stream = after_backoff(self.accept_paused_until, self.listener.accept()) => self.on_stream_accepted(stream),
                Some((stream, news)) = self.stream_events.recv() => self.on_stream_event(stream, news),
                command = self.commands.recv() => match command {
                    Some(Command::Stop) | None => return,
                    Some(Command::Pause(end, paused)) => {
                        // The caller may have gone, and then `end` is dropped.
                        let _ = paused.send(());
                        let _ = end.await;
                    }
                    Some(command) => self.handle_command(command),
                },
                saved = join_or_pending(&mut self.state_save_task) => self.persistence().on_state_saved(saved),
                () = self.pending_save.wait_until_overdue(), if self.state_save_task.is_some() => self.persistence().on_save_overdue(),
                saved = join_or_pending(&mut self.peers_save_task) => self.persistence().on_peers_saved(saved),
                saved = join_or_pending(&mut self.keyring_save_task) => self.key_manager().on_keys_saved(saved),
                (question, decision) = join_or_pending(&mut self.decision_task) => {
                    self.core.handle_decision(self.clock.now(), &question, decision);
                }
                addresses = next_seed_addresses(&mut self.contact_points.resolved) => {
                    let now = self.clock.now();
                    self.contact_points.apply_to_core(&mut self.core, now, addresses);
                }
            }
        }
    }

    /// Notes which other nodes there are, for the next start, and whether the seeds answer, if that is due.
    fn refresh_peers(&mut self) {
        let now = Instant::now();
        if now + PEER_REFRESH_SLACK < self.peer_refresh_deadline {
            return;
        }
        self.peer_refresh_deadline = now + PEER_REFRESH_INTERVAL;
        self.persistence().save_peers();
        let [(_, live), ..] = self.core.member_counts();
        self.contact_points.isolation.set(live <= 1);
        let view =
            DriverView { core: &self.core, now: self.clock.now(), stats: &self.stats, events: &self.events };
        let trouble = view.silent_seeds_warning();
        self.seed_warning_log.update(trouble.as_deref());
    }

    /// Does what is due.
    async fn on_timer(&mut self) {
        let now = self.clock.now();
        if let Some(encryption) = &mut self.encryption {
            encryption.handle_timeout(now.moment);
            self.transmitter().flush_encrypted().await;
        }
        self.transmitter().send_delayed().await;
        self.core.handle_timeout(now);
        self.relocator().check_local_address().await;
        self.refresh_peers();
        self.silence_waiters.check_and_notify(&self.core, now.moment);
    }

    /// Whether the node has left, could not start, or gives way to another process of its name. Also tells the caller
    /// of `start` once the node has begun.
    fn has_ended(&mut self) -> bool {
        if let Some(conflict) = self.core.name_conflict() {
            tracing::error!(here = %conflict.here, there = %conflict.there, "another process uses this node's name");
            // Nothing else sets it, so this succeeds.
            let _ = self.name_conflict.set(conflict);
            return true;
        }
        if self.core.has_started() {
            // The caller of `start` may have gone.
            self.startup_reply.take().map(|starter| starter.send(Ok(())));
        }
        self.core.has_left() || self.has_failed_to_start
    }

    /// Does all that the core wants done.
    async fn flush_core_output(&mut self) {
        self.update_founder_flag();
        self.start_next_decision();
        self.key_manager().apply_peer_descriptions();
        self.emit_events();
        let now = self.clock.now();
        self.apply_address_changes();
        self.subscriptions.notify_subscribers(&mut self.core);
        self.subscriptions.dispatch_queries(&mut self.core, now, &self.command_sender);
        self.queries.dispatch_replies(&mut self.core, now);
        self.persistence().start_next_save();
        self.retry_looped_back_seeds().await;
        while let Some(transmit) = self.core.poll_transmit() {
            match transmit {
                Transmit::Datagram { to, message } => self.transmitter().send_message(to, &message).await,
                Transmit::Open { stream, to } => self.transmitter().open_stream(stream, to),
                Transmit::Frame { stream, message } => {
                    self.stats.sent.stream_bytes += self.streams.send(stream, &message) as u64;
                }
                Transmit::Close { stream } => self.streams.close(stream),
            }
        }
        self.complete_pending_writes();
        self.complete_pending_requests();
    }

    fn emit_events(&mut self) {
        while let Some(event) = self.core.poll_event() {
            tracing::debug!(node = %event.node, generation = %event.generation, kind = ?event.kind, "event");
            if crate::services::affects_services(&event.kind) {
                self.stats.service_changes.send_replace(());
            }
            if matches!(event.kind, EventKind::Forgotten { .. }) {
                self.saved_fingerprints.remove(&event.node);
            }
            // Readers of both never find one ahead of the other: the event goes out while the picture can't be read.
            // There may be no reader.
            let event = Arc::new(event);
            if let Some(picture) = &self.live_snapshot {
                picture.send_if_modified(|picture| {
                    let is_news = picture.apply_event(&self.core, &event);
                    let _ = self.events.send(event);
                    is_news
                });
            } else {
                let _ = self.events.send(event);
            }
            self.stats.emitted_event_count += 1;
        }
    }

    /// Corrects the addresses of nodes in what readers see.
    fn apply_address_changes(&mut self) {
        while let Some(name) = self.core.poll_address_change() {
            if let Some(picture) = &self.live_snapshot {
                picture.send_if_modified(|picture| picture.update_address(&self.core, &name));
            }
        }
    }

    /// What this node knows, kept current from now on.
    fn watch_snapshot(&mut self, now: Time) -> watch::Receiver<LiveSnapshot> {
        self.expire_and_emit_events(now);
        let new = || watch::Sender::new(LiveSnapshot::from_core(&self.core, now));
        self.live_snapshot.get_or_insert_with(new).subscribe()
    }

    /// Asks seeds that led back to this node again from another port. Behind a load balancer, that may lead to another
    /// node.
    async fn retry_looped_back_seeds(&mut self) {
        while let Some(seed) = self.core.poll_self_seed() {
            // If all nodes have the same list of seeds, one of these is this node itself.
            if seed.port() == self.core.address().port() && is_local_ip(seed.ip()) == Some(true) {
                continue;
            }
            match self.seed_socket.rebind(&self.socket, seed).await {
                Ok(true) => self.core.handle_seed_source_port_changed(self.clock.now(), seed),
                Ok(false) => {}
                Err(error) => tracing::debug!(%seed, %error, "no other port was free to ask the seed from"),
            }
        }
    }

    /// Takes a stream that another node opened, unless there are too many.
    fn on_stream_accepted(&mut self, accepted: io::Result<(ByteStream, SocketAddr)>) {
        match accepted {
            Ok((stream, from)) => {
                self.accept_paused_until = None;
                self.stats.received.streams += 1;
                match self.core.handle_stream(self.clock.now()) {
                    Some(id) => self.streams.accept(id, stream, self.stats.accepts_plaintext),
                    None => tracing::debug!(%from, "a stream was refused: there are enough"),
                }
            }
            Err(error) => {
                // The stream still waits to be accepted, so the next attempt would most likely fail as well. Everything
                // else goes on meanwhile.
                self.accept_paused_until = Some(Instant::now() + Duration::from_secs(1));
                self.stats.accept_errors.record(self.core.address(), 0, &error);
                self.stats.count_drop("socket");
            }
        }
    }

    fn on_stream_event(&mut self, stream: StreamId, news: StreamEvent) {
        let now = self.clock.now();
        match news {
            StreamEvent::Message(message, len) => {
                self.stats.received.stream_bytes += len as u64;
                let heard = self.core.handle_message(now, MessageSource::Stream { stream, len }, *message);
                if let Err(rejected) = heard {
                    tracing::debug!(stream = stream.0, %rejected, "a message was refused");
                }
            }
            StreamEvent::InvalidData(reason) => self.stats.count_drop(reason),
            StreamEvent::Progress => self.core.handle_stream_progress(now, stream),
            StreamEvent::Written => self.core.handle_stream_written(now, stream),
            StreamEvent::Closed(end) => self.on_stream_closed(stream, end),
            StreamEvent::Unsupported => {
                self.stats.transport_lacks_streams = true;
                self.on_stream_closed(stream, StreamEnd::Refused);
            }
        }
    }

    fn on_stream_closed(&mut self, stream: StreamId, end: StreamEnd) {
        self.streams.close(stream);
        self.core.handle_stream_closed(self.clock.now(), stream, end);
    }

    /// Takes the datagrams that came in, at the usual port or at the other one. An error of the socket is counted, and
    /// ends nothing.
    async fn receive_batch(&mut self, readable: io::Result<()>, at_other_port: bool, buffer: &mut [u8]) {
        self.receive_paused_until = None;
        let mut result = readable;
        for _ in 0..MAX_RECEIVE_BATCH {
            if result.is_err() {
                break;
            }
            // The other port may have changed since the last datagram.
            let other = self.seed_socket.socket().filter(|_| at_other_port);
            match other.unwrap_or(&self.socket).try_recv_from(buffer) {
                Ok((len, from)) => {
                    let from = canonical_address(from);
                    self.receive_datagram(buffer.get(..len).unwrap_or_default(), from);
                    self.transmitter().flush_encrypted().await;
                    self.flush_core_output().await;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) => result = Err(error),
            }
        }
        if let Err(error) = result {
            tracing::warn!(%error, "the socket reported an error");
            self.stats.count_drop("socket");
            self.receive_paused_until = Some(Instant::now() + SOCKET_ERROR_BACKOFF);
        }
    }

    fn receive_datagram(&mut self, bytes: &[u8], from: SocketAddr) {
        self.stats.received.record_datagram(bytes.len());
        let now = now_for_encryption(&mut self.clock, &mut self.encryption);
        let taken = if let Some(encryption) = &mut self.encryption {
            let taken = encryption.decrypt_datagram(now, from, bytes);
            let key = encryption.unknown_peer_key(now);
            if let (Some(key), None) = (&key, &self.stats.unknown_peer_key) {
                tracing::warn!(key, %from, "another node uses a key that this one does not have");
            }
            self.stats.unknown_peer_key = key;
            taken
        } else if let [ENCRYPTED_MARKER, 1..=3, ..] = bytes {
            self.stats.record_key_hint(bytes);
            Err("encrypted")
        } else {
            let message = self.codec.decode(bytes).map_err(|error| error.reason());
            message.map(|message| Some((message, bytes.len())))
        };
        match taken {
            Ok(Some((message, len))) => {
                if let Some(exchanges) = &mut self.exchange_log {
                    exchanges.on_message_received(&message);
                }
                let peer = MessageSource::Datagram { from, len };
                let answered = attempts::answered_exchange_id(&message);
                if let Err(rejected) = self.core.handle_message(self.clock.now(), peer, message) {
                    self.stats.record_rejected_sender(rejected.reason(), from);
                    tracing::debug!(%from, %rejected, "a message was refused");
                } else if let Some(exchange) = answered {
                    self.stats.seed_attempts.on_exchange_answered(exchange);
                }
            }
            Ok(None) => {}
            Err(reason) => {
                tracing::debug!(%from, reason, "a datagram was refused");
                self.stats.record_rejected_sender(reason, from);
                self.stats.count_drop(reason);
            }
        }
    }

    fn handle_command(&mut self, command: Command) {
        let now = self.clock.now();
        match command {
            Command::Set(pairs, lifetime, reply) => {
                let written = self.core.set_with_lifetime(now, pairs, lifetime);
                self.reply_when_visible(written, reply);
            }
            Command::Announce(pairs, reply) => {
                let written = self.core.announce(now, pairs);
                self.reply_when_visible(written, reply);
            }
            Command::WaitUntilSaved(reply) => self.persistence().reply_when_saved(reply),
            Command::ChangeKey(request, reply) => {
                let written = self.core.compare_and_write(now, request);
                self.reply_when_visible(written, reply);
            }
            Command::RequestChange(owner, request, wait, reply) => {
                match self.core.request(now, &owner, request, wait) {
                    Ok(id) => drop(self.pending_requests.insert(id, (owner, wait, reply))),
                    // The caller may have gone.
                    Err(refused) => drop(reply.send(Err(refused.into()))),
                }
            }
            // The caller may have gone.
            Command::RemoveNode(name, reply) => drop(reply.send(self.remove_node(now, &name))),
            Command::Inspect(question) => {
                self.expire_and_emit_events(now);
                question(&DriverView { core: &self.core, now, stats: &self.stats, events: &self.events });
            }
            Command::WaitForSilentNode(every, reply) => self.silence_waiters.add(now.moment, every, reply),
            // The caller may have gone.
            Command::Advertise(address, reply) => drop(reply.send(self.relocator().advertise(address))),
            Command::SetWarnings(subject, warnings) => {
                self.stats.custom_warnings.insert(subject, warnings);
            }
            // In all these cases, the caller may have gone.
            Command::WatchSnapshot(reply) => drop(reply.send(self.watch_snapshot(now))),
            Command::Publish(topic, value, reply) => {
                drop(reply.send(self.core.publish(now, &topic, value).map_err(Error::from)));
            }
            Command::Subscribe(topic, start, reply) => {
                drop(reply.send(self.subscriptions.add(&self.core, now, topic, start)));
            }
            Command::Query(topic, value, wait, reply) => {
                drop(reply.send(self.queries.start_query(&mut self.core, now, &topic, value, wait)));
            }
            Command::QueryViews(wait, reply) => {
                drop(reply.send(self.queries.start_views_query(&mut self.core, now, wait)));
            }
            Command::Trace(request, wait, reply) => {
                drop(reply.send(self.start_trace(now, request, wait)));
            }
            Command::AnswerQuery(query, nth, value, reply) => {
                drop(reply.send(self.core.answer_query(now, query, nth, value).map_err(Error::from)));
            }
            Command::Reconfigure(change) => change(&mut self.core),
            // The caller may have gone.
            Command::BeginKeyReload(reply) => drop(reply.send(self.key_manager().begin_reload())),
            Command::FinishKeyReload(keys, reply) => drop(reply.send(self.key_manager().finish_reload(keys))),
            Command::ChangeKeyring(change, is_forced, reply) => {
                drop(reply.send(self.key_manager().change_keys(&change, is_forced)));
            }
            Command::RequireEncryption(demands, reply) => {
                drop(reply.send(self.key_manager().require_encryption(demands)));
            }
            // The caller may have gone.
            Command::UpdateSeeds(seeds, is_more, reply) => {
                self.update_seeds(seeds, is_more);
                let _ = reply.send(());
            }
            Command::ListExchanges(reply) => drop(reply.send(self.recent_exchanges())),
            Command::InjectFaults(trouble, reply) => {
                self.fault_injector = Some(trouble);
                let _ = reply.send(());
            }
            Command::Leave => self.core.leave(now),
            Command::Pause(..) | Command::Stop => unreachable!("the loop takes these commands itself"),
        }
    }

    /// Forgets a node that is gone.
    fn remove_node(&mut self, now: Time, name: &NodeName) -> Result<RemovedNode, Error> {
        let removed = self.core.remove(now, name);
        if matches!(removed, Err(RemoveError::Unknown { .. }))
            && self.stats.missing_previous_members.contains(name)
        {
            // No node has known it since this node started. So it only leaves the list of missing nodes.
            self.stats.missing_previous_members.retain(|missing| missing != name);
            let nothing = Duration::ZERO;
            return Ok(RemovedNode { was: None, quiet: nothing, keys: 0, remembered_for: nothing });
        }
        Ok(removed?)
    }

    /// Lets values expire, and tells all events so far. So an answer shows no expired value, and no later event tells what
    /// the answer shows.
    fn expire_and_emit_events(&mut self, now: Time) {
        self.core.handle_timeout(now);
        self.emit_events();
    }

    /// Replaces the seeds or the neighbours, or adds to them.
    fn update_seeds(&mut self, mut seeds: Vec<Seed>, is_more: bool) {
        if let Some(found) = self.contact_points.resolved.as_ref().filter(|_| is_more) {
            seeds.extend(found.borrow().configured_seeds());
        }
        let found = (!seeds.is_empty()).then(|| seeds::spawn_resolver(seeds, &self.contact_points.isolation));
        self.stats.seeds.clone_from(&found);
        let addresses = found.as_ref().map_or_else(Vec::new, |found| found.borrow().addresses());
        self.contact_points.resolved = found;
        let now = self.clock.now();
        self.contact_points.apply_to_core(&mut self.core, now, addresses);
    }
}

/// The port of this machine that a socket holds.
fn port_resource(socket: &DatagramSocket) -> Option<Resource> {
    let is_real = matches!(socket, DatagramSocket::Udp(_));
    socket.local_addr().ok().filter(|_| is_real).map(|address| Resource::Port(address.port()))
}

/// The result of a task on another thread. Waits for ever if there is no task, or if the runtime has ended it.
async fn join_or_pending<T>(task: &mut Option<JoinHandle<T>>) -> T {
    let Some(running) = task else { return std::future::pending().await };
    let result = running.await;
    *task = None;
    match result {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => std::future::pending().await,
    }
}

/// The addresses of the seeds or the neighbours, once they have changed. Waits for ever if there are none.
async fn next_seed_addresses(found: &mut Option<watch::Receiver<ResolvedSeeds>>) -> Vec<SocketAddr> {
    let Some(found) = found else { return std::future::pending().await };
    if found.changed().await.is_err() {
        return std::future::pending().await;
    }
    found.borrow_and_update().addresses()
}

/// Waits for `ready`, and for the end of a `rest` before that.
async fn after_backoff<T>(rest: Option<Instant>, ready: impl Future<Output = T>) -> T {
    if let Some(end) = rest {
        sleep_until(end).await;
    }
    ready.await
}
