//! The task that owns the core. It waits for sockets, timers, the disk and the node's users. Then it tells the core
//! what happened, and does what the core says.

pub(crate) mod home;
mod keys;
mod other_port;
mod replies;
mod saving;
mod sending;
mod silence;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tidings_core::{
    Conflict, Event, EventKind, Gossiper, Key, Lifetime, Moment, NodeName, Outcome, Peer, PersistMark,
    QueryId, RemoveError, Removed, Request, RequestId, Revision, Seal, Silence, StreamEnd, StreamId, Time,
    Topic, Transmit, Value, Version,
};
use tidings_services::About;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use crate::clock::Clock;
use crate::decider::{Decided, Decider};
use crate::disk::{Damage, Disk};
use crate::encryption::{Reload, ReloadedKeys, Sealer};
use crate::error::Error;
use crate::exchanges::{Exchange, Exchanges};
use crate::held::{Held, Thing};
use crate::key_file::KeyChange;
use crate::live::Picture;
use crate::queries::{Asked, Queries};
use crate::seeds::attempts;
use crate::seeds::silence::Said;
use crate::seeds::{self, Contacts, Found, Seed, as_sent, canonical};
use crate::socket::{Listener, Socket, Sockets};
use crate::streams::{ENCRYPTED, StreamNews, Streams};
use crate::topics::{Start, Subscribed, Subscriptions};
use crate::transport::ByteStream;
use crate::trouble::Troubled;
use crate::view::{Books, View};

use self::home::{Home, has_address};
use self::keys::sealing_time;
use self::other_port::OtherPort;
use self::saving::Awaited;
use self::silence::Waiters;

/// The channel for the answer to a write.
type Reply = oneshot::Sender<Result<Revision, Error>>;

/// Where the answer to a write will come.
type Written = oneshot::Receiver<Result<Revision, Error>>;

/// The channel for the answer to a request.
type Answer = oneshot::Sender<Result<Outcome, Error>>;

/// The addresses and the names of other nodes, as they are saved on disk.
type Others = (Vec<SocketAddr>, Vec<NodeName>);

/// What a handle asks the node to do.
pub(crate) enum Command {
    Set(Vec<(Key, Value)>, Lifetime, Reply),
    /// Sets or deletes keys at once, whatever the disk does.
    Announce(Vec<(Key, Option<Value>)>, Reply),
    /// Answers once all that shows now is saved, or as soon as the disk does not do that.
    Saved(oneshot::Sender<()>),
    /// Changes a key of this node as the request says.
    Change(Request, Reply),
    /// Asks another node for a change, and waits for the answer for this long at most.
    Request(NodeName, Request, Duration, Answer),
    /// Forgets another node.
    Remove(NodeName, oneshot::Sender<Result<Removed, Error>>),
    Ask(Box<dyn FnOnce(&View<'_>) + Send>),
    /// Looks for silent nodes each time this span has passed, and answers once there is one.
    UntilSilent(Duration, oneshot::Sender<Silence>),
    /// Has others reach this node at this address from now on.
    Advertise(SocketAddr, oneshot::Sender<Result<(), Error>>),
    /// What the status says beside its own warnings, by subject.
    Warn(String, Vec<String>),
    /// Keeps what this node knows at hand from now on.
    Show(oneshot::Sender<watch::Receiver<Picture>>),
    /// Publishes a message. The answer is its number.
    Publish(Topic, Value, oneshot::Sender<Result<u64, Error>>),
    Subscribe(Topic, Start, oneshot::Sender<Result<Subscribed, Error>>),
    /// Asks the subscribers of a topic, and waits for their answers for this long.
    Query(Topic, Value, Duration, oneshot::Sender<Result<Asked, Error>>),
    /// Asks all nodes how they see the others.
    Views(Duration, oneshot::Sender<Result<Asked, Error>>),
    /// Changes a key of this node, and asks all nodes how that came to them, for this long.
    Trace(Request, Duration, oneshot::Sender<Result<(Asked, Written), Error>>),
    /// Answers a query as one of the subscribers. The answer says whether its node still waits.
    Answer(QueryId, u32, Value, oneshot::Sender<Result<bool, Error>>),
    /// Changes a setting while the node runs.
    Tune(Box<dyn FnOnce(&mut Gossiper) + Send>),
    /// Begins to reload the key file. The answer is `None` if there is none.
    BeginReload(oneshot::Sender<Option<Reload>>),
    /// Uses the keys that were reloaded. The answer says whether they changed.
    FinishReload(ReloadedKeys, oneshot::Sender<bool>),
    /// Changes the keys of the cluster. The flag says to do it even if that locks nodes out.
    ChangeKeys(KeyChange, bool, oneshot::Sender<Result<(), Error>>),
    /// Demands encryption of all nodes, or no longer does. The answer names those that this would lock out.
    Demand(bool, oneshot::Sender<Vec<NodeName>>),
    /// Replaces the seeds, or the neighbours if the node has those. The flag says to add to them.
    Meet(Vec<Seed>, bool, oneshot::Sender<()>),
    /// The exchanges that the node began lately.
    Exchanges(oneshot::Sender<Vec<Exchange>>),
    /// Sets what goes wrong with what the node sends.
    Trouble(Box<Troubled>, oneshot::Sender<()>),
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
            Self::Saved(_) => "Saved",
            Self::Change(..) => "Change",
            Self::Request(..) => "Request",
            Self::Remove(..) => "Remove",
            Self::Ask(_) => "Ask",
            Self::UntilSilent(..) => "UntilSilent",
            Self::Advertise(..) => "Advertise",
            Self::Warn(..) => "Warn",
            Self::Show(_) => "Show",
            Self::Publish(..) => "Publish",
            Self::Subscribe(..) => "Subscribe",
            Self::Query(..) => "Query",
            Self::Views(..) => "Views",
            Self::Trace(..) => "Trace",
            Self::Answer(..) => "Answer",
            Self::Tune(_) => "Tune",
            Self::BeginReload(_) => "BeginReload",
            Self::FinishReload(..) => "FinishReload",
            Self::ChangeKeys(..) => "ChangeKeys",
            Self::Demand(..) => "Demand",
            Self::Meet(..) => "Meet",
            Self::Exchanges(_) => "Exchanges",
            Self::Trouble(..) => "Trouble",
            Self::Pause(..) => "Pause",
            Self::Leave => "Leave",
            Self::Stop => "Stop",
        })
    }
}

/// The driver of one node.
pub(crate) struct Driver {
    core: Gossiper,
    seal: Seal,
    /// What encrypts the datagrams, if the node has keys.
    encryption: Option<Sealer>,
    /// What this node says of itself.
    about: About,
    saving_keys: Option<JoinHandle<io::Result<()>>>,
    /// The fingerprints that each known node last reported as saved in its key file. A node's description ends when it
    /// leaves, but these are the keys that it comes back with.
    saved_fingerprints: BTreeMap<NodeName, Vec<String>>,
    clock: Clock,
    // Fields are dropped in order. This one comes before `commands`, so that the port is free once callers see that the
    // node has stopped.
    socket: Socket,
    other_port: OtherPort,
    home: Home,
    /// Until when nothing is read from the sockets, after an error.
    rests_until: Option<Instant>,
    listener: Listener,
    _port: Option<Held>,
    /// When streams are accepted again after an error.
    accepts_at: Option<Instant>,
    streams: Streams,
    stream_news: mpsc::Receiver<(StreamId, StreamNews)>,
    disk: Option<Arc<Disk>>,
    saving: Option<JoinHandle<(PersistMark, io::Result<()>)>>,
    disk_answers: Awaited,
    saving_peers: Option<JoinHandle<io::Result<Others>>>,
    saved_peers: Others,
    /// By when the node has to [look around](Self::look_around).
    look_around_by: Instant,
    writers: Vec<(Version, Reply)>,
    /// The callers that wait for the answers of owners. Each has the owner and the time to wait, for the error if no
    /// answer comes.
    requesters: BTreeMap<RequestId, (NodeName, Duration, Answer)>,
    decider: Option<Decider>,
    deciding: Option<JoinHandle<Decided>>,
    contacts: Contacts,
    said_of_seeds: Said,
    events: broadcast::Sender<Arc<Event>>,
    /// What this node knows, for readers on any thread. `None` until somebody reads it.
    picture: Option<watch::Sender<Picture>>,
    subscriptions: Subscriptions,
    queries: Queries,
    silence: Waiters,
    books: Books,
    /// What goes wrong on purpose, and the exchanges that somebody looks at. Most nodes have neither.
    trouble: Option<Box<Troubled>>,
    exchanges: Option<Box<Exchanges>>,
    /// `starter` is told once the node has begun, or why it cannot. `ended` says why the node stopped by itself.
    starter: Option<oneshot::Sender<io::Result<()>>>,
    has_failed_to_start: bool,
    ended: Arc<OnceLock<Conflict>>,
    commands: mpsc::Receiver<Command>,
    /// The other end of `commands`, for what users answer later.
    handle: mpsc::WeakSender<Command>,
}

/// The longest possible datagram in bytes.
const LONGEST: usize = 65_535;
/// How many datagrams are taken in a row before anything else gets its turn.
const BATCH: usize = 64;
/// For how long nothing is read from a socket that reported an error. Everything else goes on meanwhile.
const REST: Duration = Duration::from_millis(10);
/// How often at least the addresses and the names of other nodes are saved, if they changed.
const SAVE_PEERS: Duration = Duration::from_secs(5);
/// How much sooner that is done if the node wakes for something else. Waking is most of what an idle node costs.
const SOONER: Duration = Duration::from_secs(1);

/// Everything that a [`Driver`] is made of.
pub(crate) struct DriverSetup {
    pub(crate) core: Gossiper,
    pub(crate) seal: Seal,
    pub(crate) sockets: Sockets,
    pub(crate) clock: Clock,
    pub(crate) commands: mpsc::Receiver<Command>,
    /// The other end of `commands`.
    pub(crate) handle: mpsc::WeakSender<Command>,
    pub(crate) events: broadcast::Sender<Arc<Event>>,
    pub(crate) disk: Option<Disk>,
    pub(crate) contacts: Contacts,
    /// Is told once the node has begun, or why it cannot.
    pub(crate) starter: oneshot::Sender<io::Result<()>>,
    /// Is set if the node stops because another process has its name.
    pub(crate) ended: Arc<OnceLock<Conflict>>,
}

impl Driver {
    pub(crate) fn new(setup: DriverSetup) -> Self {
        let DriverSetup {
            core,
            seal,
            sockets,
            clock,
            commands,
            handle,
            events,
            disk,
            contacts,
            starter,
            ended,
        } = setup;
        let (socket, listener, connector) = sockets;
        let has_transport = matches!(socket, Socket::Own(..));
        let books = Books { seeds: contacts.found.clone(), has_transport, ..Books::default() };
        let home = Home::new(core.address());
        let (streams, stream_news) = Streams::new(seal.clone(), core.config().longest_message(), connector);
        Self {
            core,
            seal,
            encryption: None,
            about: About::default(),
            saving_keys: None,
            saved_fingerprints: BTreeMap::new(),
            clock,
            _port: port_of(&socket).map(Thing::hold),
            socket,
            other_port: OtherPort::default(),
            home,
            rests_until: None,
            listener,
            accepts_at: None,
            streams,
            stream_news,
            disk: disk.map(Arc::new),
            saving: None,
            disk_answers: Awaited::default(),
            saving_peers: None,
            saved_peers: Others::default(),
            look_around_by: Instant::now(),
            writers: Vec::new(),
            requesters: BTreeMap::new(),
            decider: None,
            deciding: None,
            contacts,
            said_of_seeds: Said::default(),
            events,
            picture: None,
            subscriptions: Subscriptions::default(),
            queries: Queries::default(),
            silence: Waiters::default(),
            books,
            trouble: None,
            exchanges: None,
            starter: Some(starter),
            has_failed_to_start: false,
            ended,
            commands,
            handle,
        }
    }

    /// Tells the status what was damaged on disk.
    pub(crate) fn warn_of(mut self, damage: Damage) -> Self {
        self.books.given.insert("tidings/disk".to_owned(), damage.warnings());
        self.books.is_recovered = !damage.recoveries.is_empty();
        self.books.set_aside = damage.set_aside;
        self
    }

    /// Tells the status which nodes were there before the start, and whether there are others in any case.
    pub(crate) fn remember(mut self, members: Vec<NodeName>, expects_others: bool) -> Self {
        self.books.before = members;
        self.books.expects_others = expects_others;
        self
    }

    /// Lets `encryption` seal what is sent, and open what comes in. `about` is what this node says of itself.
    pub(crate) fn encrypt(mut self, encryption: Option<Sealer>, accepts_plain: bool, about: About) -> Self {
        self.encryption = encryption;
        self.about = about;
        self.key_manager().accept_plain(accepts_plain);
        self.key_manager().take_keys();
        self
    }

    /// Says how the node came to its address.
    pub(crate) fn live_at(mut self, home: Home) -> Self {
        self.home = home;
        self
    }

    /// Lets `trouble` choose datagrams to lose.
    pub(crate) fn trouble(mut self, trouble: Option<Troubled>) -> Self {
        self.trouble = trouble.map(Box::new);
        self
    }

    /// Lets `decider` answer the requests of other nodes.
    pub(crate) fn decide_by(mut self, decider: Option<Decider>) -> Self {
        self.decider = decider;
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
        self.live().await;
        self.drain().await;
        if self.core.has_left() && !self.core.is_departure_confirmed() {
            tracing::warn!("nobody confirmed the departure: other nodes may report this one as unreachable");
        }
        self.streams.end().await;
        self.finish().await;
    }

    async fn live(&mut self) {
        let mut buffer = vec![0; LONGEST];
        let mut timer = pin!(sleep_until(Instant::now()));
        loop {
            self.drain().await;
            if self.has_ended() {
                return;
            }
            self.books.note(&self.core);
            let sealed = self.encryption.as_ref().map_or(Moment::NEVER, Sealer::poll_timeout);
            let wake = self.wake_at(self.clock.instant(self.core.poll_timeout().min(sealed)));
            let wake = wake.min(self.home.look_by()).min(self.look_around_by);
            if wake != timer.deadline() {
                // A new timer: one that is `reset` to a later time still wakes the runtime at the earlier one.
                timer.set(sleep_until(wake));
            }
            tokio::select! {
                () = &mut timer => self.wake().await,
                readable = after(self.rests_until, self.socket.readable()) => {
                    self.receive(readable, false, &mut buffer).await;
                }
                readable = after(self.rests_until, self.other_port.readable()) => {
                    self.receive(readable, true, &mut buffer).await;
                }
                stream = after(self.accepts_at, self.listener.accept()) => self.accept(stream),
                Some((stream, news)) = self.stream_news.recv() => self.hear_stream(stream, news),
                command = self.commands.recv() => match command {
                    Some(Command::Stop) | None => return,
                    Some(Command::Pause(end, paused)) => {
                        // The caller may have gone, and then `end` is dropped.
                        let _ = paused.send(());
                        let _ = end.await;
                    }
                    Some(command) => self.obey(command),
                },
                saved = finished(&mut self.saving) => self.persistence().saved(saved),
                () = self.disk_answers.is_late(), if self.saving.is_some() => self.persistence().wait_for_disk(),
                saved = finished(&mut self.saving_peers) => self.persistence().peers_saved(saved),
                saved = finished(&mut self.saving_keys) => self.key_manager().keys_saved(saved),
                (question, decision) = finished(&mut self.deciding) => {
                    self.core.handle_decision(self.clock.now(), &question, decision);
                }
                addresses = changed(&mut self.contacts.found) => {
                    let now = self.clock.now();
                    self.contacts.tell(&mut self.core, now, addresses);
                }
            }
        }
    }

    /// Notes which other nodes there are, for the next start, and whether the seeds answer, if that is due.
    fn look_around(&mut self) {
        let now = Instant::now();
        if now + SOONER < self.look_around_by {
            return;
        }
        self.look_around_by = now + SAVE_PEERS;
        self.persistence().save_peers();
        let [(_, live), ..] = self.core.counts();
        self.contacts.alone.set(live <= 1);
        let view = View { core: &self.core, now: self.clock.now(), books: &self.books, events: &self.events };
        let trouble = view.silence_of_seeds();
        self.said_of_seeds.note(trouble.as_deref());
    }

    /// Does what is due.
    async fn wake(&mut self) {
        let now = self.clock.now();
        if let Some(encryption) = &mut self.encryption {
            encryption.handle_timeout(now.moment);
            self.transmitter().send_sealed().await;
        }
        self.transmitter().send_late().await;
        self.core.handle_timeout(now);
        self.relocator().look_home().await;
        self.look_around();
        self.silence.tell(&self.core, now.moment);
    }

    /// Whether the node has left, could not start, or gives way to another process of its name. Also tells the caller
    /// of `start` once the node has begun.
    fn has_ended(&mut self) -> bool {
        if let Some(conflict) = self.core.conflict() {
            tracing::error!(here = %conflict.here, there = %conflict.there, "another process uses this node's name");
            // Nothing else sets it, so this succeeds.
            let _ = self.ended.set(conflict);
            return true;
        }
        if self.core.has_begun() {
            // The caller of `start` may have gone.
            self.starter.take().map(|starter| starter.send(Ok(())));
        }
        self.core.has_left() || self.has_failed_to_start
    }

    /// Does all that the core wants done.
    async fn drain(&mut self) {
        self.update_founder();
        self.decide();
        self.key_manager().hear_descriptions();
        self.tell_events();
        let now = self.clock.now();
        self.tell_addresses();
        self.subscriptions.tell(&mut self.core);
        self.subscriptions.ask(&mut self.core, now, &self.handle);
        self.queries.tell(&mut self.core, now);
        self.persistence().save();
        self.ask_from_another_port().await;
        while let Some(transmit) = self.core.poll_transmit() {
            match transmit {
                Transmit::Datagram { to, message } => self.transmitter().send(to, &message).await,
                Transmit::Open { stream, to } => self.transmitter().open_stream(stream, to),
                Transmit::Frame { stream, message } => {
                    self.books.sent.stream_bytes += self.streams.send(stream, &message) as u64;
                }
                Transmit::Close { stream } => self.streams.close(stream),
            }
        }
        self.answer_writers();
        self.answer_requesters();
    }

    fn tell_events(&mut self) {
        while let Some(event) = self.core.poll_event() {
            tracing::debug!(node = %event.node, generation = %event.generation, kind = ?event.kind, "event");
            if crate::services::concerns(&event.kind) {
                self.books.service_changes.send_replace(());
            }
            if matches!(event.kind, EventKind::Forgotten { .. }) {
                self.saved_fingerprints.remove(&event.node);
            }
            // Readers of both never find one ahead of the other: the event goes out while the picture can't be read.
            // There may be no reader.
            let event = Arc::new(event);
            if let Some(picture) = &self.picture {
                picture.send_if_modified(|picture| {
                    let is_news = picture.take(&self.core, &event);
                    let _ = self.events.send(event);
                    is_news
                });
            } else {
                let _ = self.events.send(event);
            }
            self.books.told += 1;
        }
    }

    /// Corrects the addresses of nodes in what readers see.
    fn tell_addresses(&mut self) {
        while let Some(name) = self.core.poll_moved() {
            if let Some(picture) = &self.picture {
                picture.send_if_modified(|picture| picture.move_node(&self.core, &name));
            }
        }
    }

    /// What this node knows, kept current from now on.
    fn show(&mut self, now: Time) -> watch::Receiver<Picture> {
        self.be_current(now);
        let new = || watch::Sender::new(Picture::of(&self.core, now));
        self.picture.get_or_insert_with(new).subscribe()
    }

    /// Asks seeds that led back to this node again from another port. Behind a load balancer, that may lead to another
    /// node.
    async fn ask_from_another_port(&mut self) {
        while let Some(seed) = self.core.poll_led_back() {
            // If all nodes have the same list of seeds, one of these is this node itself.
            if seed.port() == self.core.address().port() && has_address(seed.ip()) == Some(true) {
                continue;
            }
            match self.other_port.change(&self.socket, seed).await {
                Ok(true) => self.core.handle_other_port(self.clock.now(), seed),
                Ok(false) => {}
                Err(error) => tracing::debug!(%seed, %error, "no other port was free to ask the seed from"),
            }
        }
    }

    /// Takes a stream that another node opened, unless there are too many.
    fn accept(&mut self, accepted: io::Result<(ByteStream, SocketAddr)>) {
        match accepted {
            Ok((stream, from)) => {
                self.accepts_at = None;
                self.books.received.streams += 1;
                match self.core.handle_stream(self.clock.now()) {
                    Some(id) => self.streams.accept(id, stream, self.books.accepts_plain),
                    None => tracing::debug!(%from, "a stream was refused: there are enough"),
                }
            }
            Err(error) => {
                // The stream still waits to be accepted, so the next attempt would most likely fail as well. Everything
                // else goes on meanwhile.
                self.accepts_at = Some(Instant::now() + Duration::from_secs(1));
                self.books.unaccepted.note(self.core.address(), 0, &error);
                self.books.count_drop("socket");
            }
        }
    }

    fn hear_stream(&mut self, stream: StreamId, news: StreamNews) {
        let now = self.clock.now();
        match news {
            StreamNews::Message(message, len) => {
                self.books.received.stream_bytes += len as u64;
                let heard = self.core.handle_message(now, Peer::Stream { stream, len }, *message);
                if let Err(rejected) = heard {
                    tracing::debug!(stream = stream.0, %rejected, "a message was refused");
                }
            }
            StreamNews::Refused(reason) => self.books.count_drop(reason),
            StreamNews::Progress => self.core.handle_stream_progress(now, stream),
            StreamNews::Written => self.core.handle_stream_written(now, stream),
            StreamNews::Closed(end) => self.forget_stream(stream, end),
            StreamNews::Unsupported => {
                self.books.has_no_streams = true;
                self.forget_stream(stream, StreamEnd::Refused);
            }
        }
    }

    fn forget_stream(&mut self, stream: StreamId, end: StreamEnd) {
        self.streams.close(stream);
        self.core.handle_stream_closed(self.clock.now(), stream, end);
    }

    /// Takes the datagrams that came in, at the usual port or at the other one. An error of the socket is counted, and
    /// ends nothing.
    async fn receive(&mut self, readable: io::Result<()>, at_other_port: bool, buffer: &mut [u8]) {
        self.rests_until = None;
        let mut result = readable;
        for _ in 0..BATCH {
            if result.is_err() {
                break;
            }
            // The other port may have changed since the last datagram.
            let other = self.other_port.socket().filter(|_| at_other_port);
            match other.unwrap_or(&self.socket).try_recv_from(buffer) {
                Ok((len, from)) => {
                    let from = canonical(from);
                    self.take(buffer.get(..len).unwrap_or_default(), from);
                    self.transmitter().send_sealed().await;
                    self.drain().await;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) => result = Err(error),
            }
        }
        if let Err(error) = result {
            tracing::warn!(%error, "the socket reported an error");
            self.books.count_drop("socket");
            self.rests_until = Some(Instant::now() + REST);
        }
    }

    fn take(&mut self, bytes: &[u8], from: SocketAddr) {
        self.books.received.datagram(bytes.len());
        let now = sealing_time(&mut self.clock, &mut self.encryption);
        let taken = if let Some(encryption) = &mut self.encryption {
            let taken = encryption.take(now, from, bytes);
            let key = encryption.key_in_use(now);
            if let (Some(key), None) = (&key, &self.books.key_in_use) {
                tracing::warn!(key, %from, "another node uses a key that this one does not have");
            }
            self.books.key_in_use = key;
            taken
        } else if let [ENCRYPTED, 1..=3, ..] = bytes {
            self.books.hear_key(bytes);
            Err("encrypted")
        } else {
            let message = self.seal.decode(bytes).map_err(|error| error.reason());
            message.map(|message| Some((message, bytes.len())))
        };
        match taken {
            Ok(Some((message, len))) => {
                if let Some(exchanges) = &mut self.exchanges {
                    exchanges.hear(&message);
                }
                let peer = Peer::Datagram { from, len };
                let answered = attempts::answers(&message);
                if let Err(rejected) = self.core.handle_message(self.clock.now(), peer, message) {
                    self.books.refuse(rejected.reason(), from);
                    tracing::debug!(%from, %rejected, "a message was refused");
                } else if let Some(exchange) = answered {
                    self.books.attempts.hear(exchange);
                }
            }
            Ok(None) => {}
            Err(reason) => {
                tracing::debug!(%from, reason, "a datagram was refused");
                self.books.refuse(reason, from);
                self.books.count_drop(reason);
            }
        }
    }

    fn obey(&mut self, command: Command) {
        let now = self.clock.now();
        match command {
            Command::Set(pairs, lifetime, reply) => {
                let written = self.core.set_for(now, pairs, lifetime);
                self.await_write(written, reply);
            }
            Command::Announce(pairs, reply) => {
                let written = self.core.announce(now, pairs);
                self.await_write(written, reply);
            }
            Command::Saved(reply) => self.persistence().await_disk(reply),
            Command::Change(request, reply) => {
                let written = self.core.change(now, request);
                self.await_write(written, reply);
            }
            Command::Request(owner, request, wait, reply) => {
                match self.core.request(now, &owner, request, wait) {
                    Ok(id) => drop(self.requesters.insert(id, (owner, wait, reply))),
                    // The caller may have gone.
                    Err(refused) => drop(reply.send(Err(refused.into()))),
                }
            }
            // The caller may have gone.
            Command::Remove(name, reply) => drop(reply.send(self.remove(now, &name))),
            Command::Ask(question) => {
                self.be_current(now);
                question(&View { core: &self.core, now, books: &self.books, events: &self.events });
            }
            Command::UntilSilent(every, reply) => self.silence.add(now.moment, every, reply),
            // The caller may have gone.
            Command::Advertise(address, reply) => drop(reply.send(self.relocator().advertise(address))),
            Command::Warn(subject, warnings) => {
                self.books.given.insert(subject, warnings);
            }
            // In all these cases, the caller may have gone.
            Command::Show(reply) => drop(reply.send(self.show(now))),
            Command::Publish(topic, value, reply) => {
                drop(reply.send(self.core.publish(now, &topic, value).map_err(Error::from)));
            }
            Command::Subscribe(topic, start, reply) => {
                drop(reply.send(self.subscriptions.add(&self.core, now, topic, start)));
            }
            Command::Query(topic, value, wait, reply) => {
                drop(reply.send(self.queries.ask(&mut self.core, now, &topic, value, wait)));
            }
            Command::Views(wait, reply) => {
                drop(reply.send(self.queries.ask_views(&mut self.core, now, wait)));
            }
            Command::Trace(request, wait, reply) => {
                drop(reply.send(self.trace(now, request, wait)));
            }
            Command::Answer(query, nth, value, reply) => {
                drop(reply.send(self.core.answer(now, query, nth, value).map_err(Error::from)));
            }
            Command::Tune(change) => change(&mut self.core),
            // The caller may have gone.
            Command::BeginReload(reply) => drop(reply.send(self.key_manager().begin_reload())),
            Command::FinishReload(keys, reply) => drop(reply.send(self.key_manager().finish_reload(keys))),
            Command::ChangeKeys(change, is_forced, reply) => {
                drop(reply.send(self.key_manager().change_keys(&change, is_forced)));
            }
            Command::Demand(demands, reply) => {
                drop(reply.send(self.key_manager().demand_encryption(demands)));
            }
            // The caller may have gone.
            Command::Meet(seeds, is_more, reply) => {
                self.meet(seeds, is_more);
                let _ = reply.send(());
            }
            Command::Exchanges(reply) => drop(reply.send(self.ask_for_exchanges())),
            Command::Trouble(trouble, reply) => {
                self.trouble = Some(trouble);
                let _ = reply.send(());
            }
            Command::Leave => self.core.leave(now),
            Command::Pause(..) | Command::Stop => unreachable!("the loop takes these commands itself"),
        }
    }

    /// Forgets a node that is gone.
    fn remove(&mut self, now: Time, name: &NodeName) -> Result<Removed, Error> {
        let removed = self.core.remove(now, name);
        if matches!(removed, Err(RemoveError::Unknown { .. })) && self.books.before.contains(name) {
            // No node has known it since this node started. So it only leaves the list of missing nodes.
            self.books.before.retain(|missing| missing != name);
            let nothing = Duration::ZERO;
            return Ok(Removed { was: None, quiet: nothing, keys: 0, remembered_for: nothing });
        }
        Ok(removed?)
    }

    /// Lets values expire, and tells all events so far. So an answer shows no expired value, and no later event tells what
    /// the answer shows.
    fn be_current(&mut self, now: Time) {
        self.core.handle_timeout(now);
        self.tell_events();
    }

    /// Replaces the seeds or the neighbours, or adds to them.
    fn meet(&mut self, mut seeds: Vec<Seed>, is_more: bool) {
        if let Some(found) = self.contacts.found.as_ref().filter(|_| is_more) {
            seeds.extend(found.borrow().given());
        }
        let found = (!seeds.is_empty()).then(|| seeds::find(seeds, &self.contacts.alone));
        self.books.seeds.clone_from(&found);
        let addresses = found.as_ref().map_or_else(Vec::new, |found| found.borrow().addresses());
        self.contacts.found = found;
        let now = self.clock.now();
        self.contacts.tell(&mut self.core, now, addresses);
    }
}

/// The port of this machine that a socket holds.
fn port_of(socket: &Socket) -> Option<Thing> {
    let is_real = matches!(socket, Socket::Udp(_));
    socket.local_addr().ok().filter(|_| is_real).map(|address| Thing::Port(address.port()))
}

/// The result of a task on another thread. Waits for ever if there is no task, or if the runtime has ended it.
async fn finished<T>(task: &mut Option<JoinHandle<T>>) -> T {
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
async fn changed(found: &mut Option<watch::Receiver<Found>>) -> Vec<SocketAddr> {
    let Some(found) = found else { return std::future::pending().await };
    if found.changed().await.is_err() {
        return std::future::pending().await;
    }
    found.borrow_and_update().addresses()
}

/// Waits for `ready`, and for the end of a `rest` before that.
async fn after<T>(rest: Option<Instant>, ready: impl Future<Output = T>) -> T {
    if let Some(end) = rest {
        sleep_until(end).await;
    }
    ready.await
}
