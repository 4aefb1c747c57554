//! Configures and starts a node.

mod initial_state;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tidings_core::{
    Config, Gossiper, Identity, IncomingRequest, Key, Lifetime, MessageCodec, Mode, NodeName, RequestPolicy,
    RumorSpread, Value,
};
use tidings_services::{Label, NodeDescription, Registration};
use tokio::net::TcpListener;
use tokio::sync::{broadcast, mpsc, oneshot, watch};

use crate::clock::Clock;
use crate::disk::{Disk, RecoveredState};
use crate::doctor::{self, Diagnosis};
use crate::driver::local_address::LocalAddress;
use crate::driver::{Driver, DriverSetup};
use crate::encryption;
use crate::error::Error;
use crate::events;
use crate::fault_injection::FaultInjector;
use crate::memory_network::Network;
use crate::net;
use crate::node::Node;
use crate::queries;
use crate::request_handler::RequestHandler;
use crate::reservations::{self, Resource};
use crate::seeds::{self, ContactPoints, IsolationFlag, Seed};
use crate::socket::{self, DatagramSocket, Sockets, StreamConnector, StreamListener, Udp};
use crate::status::Encryption;
use crate::transport::{SingleUseTransport, Transport};

use self::initial_state::{InitialStateError, write_initial_state};

/// Configures a node and starts it. [`Node::builder`] makes a builder.
///
/// Only the name is needed. A node that should join other nodes also needs [`seeds`](Self::seeds) or
/// [`neighbours`](Self::neighbours), and one that should keep its keys over a restart needs a
/// [`data_dir`](Self::data_dir). [`start`](Self::start) checks the settings. If one is out of its range, the error
/// names the range.
#[derive(Debug, Clone)]
pub struct Builder {
    name: String,
    config: Config,
    listen: Option<SocketAddr>,
    advertise: Vec<SocketAddr>,
    seeds: Vec<String>,
    neighbours: Vec<String>,
    expects_others: bool,
    data_dir: Option<PathBuf>,
    renamed_from: Option<String>,
    rng_seed: Option<u64>,
    packet_loss: f64,
    request_handler: Option<RequestHandler>,
    description: NodeDescription,
    services: Vec<(Label, Label, Registration)>,
    /// The keys that the node begins with.
    initial_keys: Vec<(Vec<(Key, Value)>, Lifetime)>,
    /// Why the node can't start, if it was given something that is not valid.
    first_error: Option<InitialStateError>,
    /// The key file. Only a build with the feature `encryption` can have one.
    key_file: Option<PathBuf>,
    encryption: Encryption,
    network: Option<Network>,
    transport: Option<SingleUseTransport>,
}

/// How many commands may wait for the node. Further callers wait until there is room.
const COMMAND_QUEUE_CAPACITY: usize = 256;

impl Builder {
    pub(crate) fn new(name: String) -> Self {
        let config = Config::new("tidings");
        let mut about = NodeDescription::default();
        env!("CARGO_PKG_VERSION").clone_into(&mut about.release);
        about.level = queries::QUERY_FEATURE_LEVEL;
        Self {
            name,
            config,
            listen: None,
            advertise: Vec::new(),
            seeds: Vec::new(),
            neighbours: Vec::new(),
            expects_others: false,
            data_dir: None,
            renamed_from: None,
            rng_seed: None,
            packet_loss: 0.0,
            request_handler: None,
            description: about,
            services: Vec::new(),
            initial_keys: Vec::new(),
            first_error: None,
            key_file: None,
            encryption: Encryption::On,
            network: None,
            transport: None,
        }
    }

    /// Sets the cluster's name: 1 to 64 bytes, `tidings` by default. Nodes of different clusters ignore each other.
    #[must_use]
    pub fn cluster(mut self, name: impl Into<String>) -> Self {
        self.config.cluster = name.into();
        self
    }

    /// Sets the address to gossip on, by UDP and TCP. Port 0 takes any free port.
    ///
    /// By default, the node uses port 8434 of the address from which this machine reaches the first seed on another
    /// machine. If it knows no such seed yet, [`start`](Self::start) waits until the names of the seeds are found. If
    /// no seed is on another machine, the node uses the address of this machine that a seed names, or else 127.0.0.1.
    /// If this machine loses that address while the node runs, the node listens on the one that then leads to the
    /// others. It stays with IPv4, or with IPv6.
    #[must_use]
    pub fn listen(mut self, address: impl Into<SocketAddr>) -> Self {
        self.listen = Some(address.into());
        self
    }

    /// Sets the address at which other nodes reach this one, if it differs from the address that the node listens on.
    /// Port 0 stands for the port that it listens on. A node that listens on `0.0.0.0` or `[::]` needs this setting.
    #[must_use]
    pub fn advertise(mut self, address: impl Into<SocketAddr>) -> Self {
        self.advertise = vec![address.into()];
        self
    }

    /// Sets several addresses to [advertise](Self::advertise): the node takes the first one of the IP version for which
    /// it listens. So a host or a network interface can have addresses of both.
    #[must_use]
    pub fn advertise_one_of(mut self, addresses: impl IntoIterator<Item = SocketAddr>) -> Self {
        self.advertise = addresses.into_iter().collect();
        self
    }

    /// Adds seeds: nodes to begin with. Any live one is enough. A seed is `host:port`, a host (with port 8434), or the
    /// name of SRV records such as `_tidings._udp.example.org`. Names are looked up again as long as the node runs. A
    /// node may be its own seed, so that all nodes can have the same list.
    #[must_use]
    pub fn seeds<S: Into<String>>(mut self, seeds: impl IntoIterator<Item = S>) -> Self {
        self.seeds.extend(seeds.into_iter().map(Into::into));
        self
    }

    /// Adds neighbours: the only nodes to gossip with, as `host:port`. They are for networks in which not every node
    /// can reach every other one. The node still gets the state of all nodes, as long as the links connect all of them.
    /// A node has neighbours or seeds, not both.
    #[must_use]
    pub fn neighbours<S: Into<String>>(mut self, neighbours: impl IntoIterator<Item = S>) -> Self {
        self.neighbours.extend(neighbours.into_iter().map(Into::into));
        self
    }

    /// Sets in which direction updates are exchanged in this node's rounds: both by default. Nodes of one cluster may
    /// have different modes.
    #[must_use]
    pub fn mode(mut self, mode: Mode) -> Self {
        self.config.mode = mode;
        self
    }

    /// Sets the time from the start of one round to the next: one second by default. All nodes of a cluster should have
    /// the same interval.
    #[must_use]
    pub fn interval(mut self, interval: Duration) -> Self {
        self.config.interval = interval;
        self
    }

    /// Sets how many live nodes to gossip with in each interval, evenly spread over it: one by default.
    #[must_use]
    pub fn fanout(mut self, fanout: usize) -> Self {
        self.config.fanout = fanout;
        self
    }

    /// Sets how updates spread at once, as rumors, beside the rounds. By default, nodes offer them along the ring of
    /// ids. Nodes of one cluster may have different settings.
    #[doc(alias = "mongering")]
    #[must_use]
    pub fn rumors(mut self, spread: RumorSpread) -> Self {
        self.config.mongering = spread;
        self
    }

    /// The same as [`rumors`](Self::rumors).
    #[doc(hidden)]
    #[must_use]
    pub fn mongering(self, mongering: RumorSpread) -> Self {
        self.rumors(mongering)
    }

    /// Sets how long this node's own updates wait for more updates before they are sent as rumors: 20 ms by default.
    #[must_use]
    pub fn hold(mut self, hold: Duration) -> Self {
        self.config.hold = hold;
        self
    }

    /// Sets how many datagrams and bytes rumors may take in a second: 512 datagrams and 512 KiB by default. Updates
    /// beyond that wait, or are left to the rounds. Messages on topics have a budget of their own:
    /// [`topic_budget`](Self::topic_budget).
    #[must_use]
    pub fn rumor_budget(mut self, datagrams: u32, bytes: u32) -> Self {
        self.config.rumor_datagrams = datagrams;
        self.config.rumor_bytes = bytes;
        self
    }

    /// Sets how long messages of this node are kept at least, so that nodes that were away for less get them: one minute by
    /// default.
    #[must_use]
    pub fn retention(mut self, retention: Duration) -> Self {
        self.config.retention = retention;
        self
    }

    /// Sets how many keys and bytes the messages of this node may take, beside its [`state_limits`](Self::state_limits): 4,096 keys and
    /// 2 MiB by default, and never more than half of those limits. Each message takes a key, and each topic another one.
    #[must_use]
    pub fn topic_limits(mut self, keys: usize, bytes: usize) -> Self {
        self.config.topic_keys = keys;
        self.config.topic_bytes = bytes;
        self
    }

    /// Sets how many datagrams and bytes rumors about messages may take in a second: 2,048 datagrams and 2 MiB by default.
    #[must_use]
    pub fn topic_budget(mut self, datagrams: u32, bytes: u32) -> Self {
        self.config.topic_datagrams = datagrams;
        self.config.topic_rate = bytes;
        self
    }

    /// Sets whether this node writes less while the cluster gets more updates than it can spread. By default it does:
    /// writes then wait, as described at [`Node::set`].
    #[must_use]
    pub fn flow_control(mut self, is_on: bool) -> Self {
        self.config.flow_control = is_on;
        self
    }

    /// Sets for how many intervals probes have to fail before a node is marked as unreachable: 2 by default. A shorter
    /// stall makes no node unreachable. A crash is found about one interval and this time after it happens, if at least
    /// two nodes are left. A node without any contact takes some ten intervals, since its own network may be the cause.
    #[must_use]
    pub fn patience(mut self, intervals: u32) -> Self {
        self.config.patience = intervals;
        self
    }

    /// Sets how sure this node has to be before it declares another one unreachable: the suspicion phi, which is the
    /// negative logarithm of the chance that the other one runs all the same. The default is 8, and the range 1 to 100. A
    /// higher threshold takes longer, and is wrong less often.
    #[must_use]
    pub fn threshold(mut self, phi: f64) -> Self {
        self.config.threshold = phi;
        self
    }

    /// Sets the largest datagram in bytes, without the headers of UDP and IP. The default of 1,200 passes every network
    /// that IPv6 runs on.
    #[must_use]
    pub fn datagram(mut self, bytes: usize) -> Self {
        self.config.datagram = bytes;
        self
    }

    /// Sets how much this node may own: the number of keys, tombstones included, and the bytes of keys and values. The
    /// default is 16,384 keys and 8 MiB. A write beyond that is refused. This node holds up to twice as much of each
    /// other node.
    #[must_use]
    pub fn state_limits(mut self, keys: usize, bytes: usize) -> Self {
        self.config.max_keys = keys;
        self.config.max_bytes = bytes;
        self
    }

    /// Sets how old a tombstone of this node becomes before it is collected: one hour by default. A node that was away
    /// for longer gets this node's whole state again, so that no deleted key comes back.
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.config.grace = grace;
        self
    }

    /// Sets how long an unreachable or departed node stays known: one day by default, and always at least sixty
    /// intervals. After that, all nodes forget it. All nodes of a cluster should have the same setting.
    #[must_use]
    pub fn forget_after(mut self, span: Duration) -> Self {
        self.config.forget_after = span;
        self
    }

    /// Lets other nodes [request](Node::request) changes of the keys that match one of these patterns. `*` stands for
    /// any text, as in `config/*`. By default, this node grants no requests. This replaces earlier patterns, and a
    /// function that was given to [`decide_requests`](Self::decide_requests).
    #[must_use]
    pub fn allow_requests<S: Into<String>>(mut self, patterns: impl IntoIterator<Item = S>) -> Self {
        self.config.requests = RequestPolicy::Keys(patterns.into_iter().map(Into::into).collect());
        self.request_handler = None;
        self
    }

    /// Lets `decide` grant the requests of other nodes, or refuse them with a reason for the requester. It runs on a
    /// thread for blocking work, for one request at a time. If it panics, the request is refused. This replaces the
    /// patterns of [`allow_requests`](Self::allow_requests).
    #[must_use]
    pub fn decide_requests(
        mut self,
        decide: impl Fn(&IncomingRequest) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.config.requests = RequestPolicy::Decided;
        self.request_handler = Some(RequestHandler::new(decide));
        self
    }

    /// Sets the failure domain of this node: a rack, a site, or a zone of a cloud. The owners of a key are in different
    /// zones if there are enough: see [`Node::ring`]. Requests stay in the zone if it has room: see [`Node::balancer`].
    #[must_use]
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.description.zone = Some(zone.into());
        self
    }

    /// Sets this node's weight in the [ring](Node::ring): how many keys it owns, in proportion to the weights of the
    /// others. The default is 1. A node of weight 0 owns no keys.
    #[must_use]
    pub fn weight(mut self, weight: u16) -> Self {
        self.description.weight = Some(weight);
        self
    }

    /// Says that this node is never the only one of its cluster. While its seeds lead only to itself, it has not
    /// [joined](crate::Status::joined) yet. That happens with a host name of several machines, if the others are still
    /// starting. By default, such a node has joined, unless its data directory names other nodes.
    #[must_use]
    pub fn expect_others(mut self, expects: bool) -> Self {
        self.expects_others = expects;
        self
    }

    /// Publishes the address at which this process serves HTTP with metrics. Other nodes find it by [`Node::descriptions`]. If
    /// the IP address is unspecified, such as `0.0.0.0`, the one at which others reach this node takes its place.
    #[must_use]
    pub fn api_address(mut self, api: impl Into<SocketAddr>) -> Self {
        self.description.api = Some(api.into());
        self
    }

    /// Sets the directory that keeps what survives a restart: this node's generation and keys, and the names and
    /// addresses of other nodes. Each node needs its own. By default, nothing survives a restart.
    ///
    /// The node writes there until [`Node::leave`] or [`Node::stop`] returns. If its last handle is dropped instead, a
    /// write that is under way still ends: wait for [`Node::ended`] before you remove the directory.
    #[must_use]
    pub fn data_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.data_dir = Some(dir.into());
        self
    }

    /// Encrypts all that goes between nodes, with the keys in `file`. It has one key per line: 32 random bytes as
    /// base64. The first key encrypts, and all of them decrypt. All nodes of a cluster need the same keys. What is not
    /// encrypted is refused.
    #[cfg(feature = "encryption")]
    #[must_use]
    pub fn key_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.key_file = Some(file.into());
        self
    }

    /// Sets whether a node with keys encrypts: [`Encryption::On`] by default. Without keys, this changes nothing.
    #[must_use]
    pub fn encryption(mut self, encryption: Encryption) -> Self {
        self.encryption = encryption;
        self
    }

    /// Sets the name that this node had before, so that it takes over what its data directory has under that name. No
    /// node may run under the old name any more. The other nodes know the old name until they [remove](Node::remove) or
    /// forget it.
    #[must_use]
    pub fn renamed_from(mut self, name: impl Into<String>) -> Self {
        self.renamed_from = Some(name.into());
        self
    }

    /// Sets the seed of this node's random choices, for tests and demonstrations. By default it is random.
    #[must_use]
    pub fn rng_seed(mut self, seed: u64) -> Self {
        self.rng_seed = Some(seed);
        self
    }

    /// Starts the node in a [network in memory](Network), for tests. Seeds are then names of nodes in it, or addresses.
    #[must_use]
    pub fn network(mut self, network: &Network) -> Self {
        self.network = Some(network.clone());
        self.transport = None;
        self
    }

    /// Lets the node send and receive by this [`Transport`], in the place of UDP and TCP. It is for one node: each start needs
    /// another one. The node has its address, and [`listen`](Self::listen) changes nothing.
    #[must_use]
    pub fn transport(mut self, transport: impl Transport) -> Self {
        self.network = None;
        self.transport = Some(SingleUseTransport::new(transport));
        self
    }

    /// Makes the node lose this share of the datagrams that it sends, for tests and demonstrations. It goes from 0, the
    /// default, to 0.9. The lost datagrams are chosen at random, in a way that [`rng_seed`](Self::rng_seed) repeats.
    /// The status counts them as sent, since a sender does not see what the network loses, and as dropped for the
    /// reason `lost`. Streams lose nothing.
    #[must_use]
    pub fn packet_loss(mut self, share: f64) -> Self {
        self.packet_loss = share;
        self
    }

    /// Starts the node, and returns a handle to it. It runs on the tokio runtime from which this is called, which needs
    /// its drivers for I/O and time: `#[tokio::main]` has them, and [`tokio::runtime::Builder`] gets them by
    /// `enable_all`. After that, the node accepts writes, whether or not another node has answered. It looks for its
    /// seeds as long as it runs.
    ///
    /// The node first looks up the names of its seeds, for about two seconds at most. Then it asks the seeds whether
    /// another process has its own name, since no two processes of a cluster can have the same one. If no seed answers,
    /// it waits for one interval, but for at least one and at most two seconds. A node without seeds starts at once.
    ///
    /// # Errors
    /// - [`Error::Name`], [`Error::Config`], [`Error::Seed`], [`Error::SeedsAndNeighbours`], [`Error::Advertise`],
    ///   [`Error::Write`], [`Error::Service`] and [`Error::Registration`]: a setting cannot work.
    /// - [`Error::Bind`]: the address to listen on cannot be used.
    /// - [`Error::DataDir`], [`Error::DataDirInUse`] and [`Error::DataDirOfAnother`]: the data directory cannot be
    ///   used.
    /// - [`Error::NameTaken`]: another process has the name.
    ///
    /// # Panics
    /// There is no tokio runtime, or it lacks one of these drivers.
    pub async fn start(self) -> Result<Node, Error> {
        let name = NodeName::new(&self.name)?;
        self.first_error.clone().map_or(Ok(()), |refused| Err(Error::from(refused)))?;
        let are_neighbours = !self.neighbours.is_empty();
        let seeds = self.parse_contact_points()?;
        let has_seeds = !seeds.is_empty();
        let alone = IsolationFlag::default();
        let mut found_seeds = seeds::spawn_resolver(seeds, &alone);
        let (listen, sockets) = self.open_sockets(&mut found_seeds).await?;
        let bind = |source| Error::Bind { address: listen, source };
        let socket = &sockets.0;
        let reach = seeds::socket_address_family(listen);
        let address = advertised_address(&self.advertise, socket.local_addr().map_err(bind)?)?;
        let home = self.local_address_state(address);
        let shown = home.address.clone();
        let (disk, found) = self.open_disk(&name).await?;
        let mut config = Config { durable: self.data_dir.is_some(), reach, ..self.config };
        let keys = self.key_file.as_deref().filter(|_| self.encryption != Encryption::Off);
        let encryption = encryption::load_encryptor(keys, &mut config).await?;
        let RecoveredState { saved, peers, members, damage } = found;
        let rng_seed = match (self.rng_seed, &self.network) {
            (Some(seed), _) => seed,
            // A test is the same each time.
            (None, Some(_)) => name.id().0,
            (None, None) => getrandom::u64().map_err(|error| bind(error.into()))?,
        };
        let trouble = FaultInjector::from_loss_rate(self.packet_loss, rng_seed)?;
        let begins_at = if has_seeds { seeds::initial_addresses(&mut found_seeds).await } else { Vec::new() };
        let mut clock = Clock::for_network(self.network.as_ref());
        let seal = MessageCodec::new(&config.cluster);
        let cluster = config.cluster.clone();
        let identity = Identity { name: name.clone(), address, saved };
        let mut core = Gossiper::new(config, identity, rng_seed, clock.now())?;
        if !are_neighbours {
            core.handle_remembered_peers(peers);
        }
        let contacts =
            ContactPoints { are_neighbours, resolved: has_seeds.then_some(found_seeds), isolation: alone };
        contacts.apply_to_core(&mut core, clock.now(), begins_at);
        let about = write_initial_state(&mut core, clock.now(), &self.description, &self.services)?;
        for (keys, lifetime) in self.initial_keys {
            core.set_with_lifetime(clock.now(), keys, lifetime)?;
        }
        let (commands, inbox) = mpsc::channel(COMMAND_QUEUE_CAPACITY);
        let (sender, _) = broadcast::channel(events::EVENT_BUFFER_CAPACITY);
        let heard = sender.downgrade();
        let (starter, begun) = oneshot::channel();
        let ended = Arc::new(OnceLock::new());
        let driver = Driver::new(DriverSetup {
            core,
            codec: seal,
            sockets,
            clock,
            commands: inbox,
            command_sender: commands.downgrade(),
            events: sender,
            disk,
            contact_points: contacts,
            startup_reply: starter,
            name_conflict: Arc::clone(&ended),
        });
        let driver = driver.with_damage_report(damage).with_previous_members(members, self.expects_others);
        let driver = driver.with_fault_injector(trouble).with_local_address(home);
        let driver = driver.with_encryption(encryption, self.encryption == Encryption::Accept, about);
        driver.with_request_handler(self.request_handler).spawn();
        let node = Node::new(name, cluster, shown, commands, heard, ended, self.network);
        match begun.await {
            Ok(Ok(())) => Ok(node),
            Ok(Err(source)) => Err(Error::DataDir { path: self.data_dir.unwrap_or_default(), source }),
            Err(_) => Err(node.name_conflict_error().unwrap_or(Error::Stopped)),
        }
    }

    /// Finds out why this node can't join its cluster, or would not: looks at this machine, and asks the seeds. It
    /// starts and changes nothing, and ends within five seconds, whoever answers. The node may run already.
    ///
    /// # Errors
    /// A setting cannot work: [`Error::Name`], [`Error::Config`], [`Error::Seed`] and [`Error::SeedsAndNeighbours`]. Or
    /// this machine has no socket to ask from, or the node would have a [`Transport`] or a [`Network`], which can't be
    /// diagnosed: [`Error::Bind`]. Anything else that is wrong is in the [`Diagnosis`].
    pub async fn diagnose(self) -> Result<Diagnosis, Error> {
        let elsewhere = self.transport.as_ref().map(SingleUseTransport::address);
        let elsewhere =
            elsewhere.or_else(|| self.network.as_ref().map(|network| network.address(&self.name)));
        if let Some(address) = elsewhere {
            let source = io::Error::new(io::ErrorKind::Unsupported, "only UDP and TCP can be diagnosed");
            return Err(Error::Bind { address, source });
        }
        let seeds = self.parse_contact_points()?;
        doctor::diagnose(doctor::NodeSettings {
            name: NodeName::new(&self.name)?,
            former_name: self.renamed_from.as_deref().map(NodeName::new).transpose()?,
            config: self.config,
            listen: self.listen,
            advertise: self.advertise,
            seeds,
            data_dir: self.data_dir,
            key_file: self.key_file.filter(|_| self.encryption != Encryption::Off),
            accepts_plaintext: self.encryption == Encryption::Accept,
        })
        .await
    }

    /// The seeds or the neighbours.
    fn parse_contact_points(&self) -> Result<Vec<Seed>, Error> {
        if !self.neighbours.is_empty() && !self.seeds.is_empty() {
            return Err(Error::SeedsAndNeighbours);
        }
        let contacts = if self.neighbours.is_empty() { &self.seeds } else { &self.neighbours };
        seeds::parse_seeds(contacts, self.network.as_ref())
    }

    /// Opens the sockets, and returns the address to listen on, too.
    async fn open_sockets(
        &self,
        seeds: &mut watch::Receiver<seeds::ResolvedSeeds>,
    ) -> Result<(SocketAddr, Sockets), Error> {
        if let Some(transport) = &self.transport {
            let address = transport.address();
            let taken = transport.take().map_err(|source| Error::Bind { address, source })?;
            return Ok((address, socket::from_transport(taken)));
        }
        let listen = match (self.listen, &self.network) {
            (Some(listen), None) => listen,
            (Some(listen), Some(_)) if listen.port() > 0 => listen,
            (_, Some(network)) => network.address(&self.name),
            (None, None) => seeds::default_listen_address(seeds, true).await,
        };
        let bind = move |source| Error::Bind { address: listen, source };
        if let Some(network) = &self.network {
            let is_taken = network.has_node_at(&self.name, listen);
            return match network.bind(&self.name, listen) {
                Err(_) if is_taken => {
                    Err(Error::NameTaken { name: NodeName::new(&self.name)?, here: listen, there: listen })
                }
                opened => Ok((listen, socket::from_transport(Arc::new(opened.map_err(bind)?)))),
            };
        }
        let open = || async move { bind_sockets(listen).await.map_err(bind) };
        let sockets = reservations::retry_while_in_use(Resource::Port(listen.port()), open).await?;
        Ok((listen, sockets))
    }

    /// How this node comes to its `address`.
    fn local_address_state(&self, address: SocketAddr) -> LocalAddress {
        LocalAddress {
            is_auto_selected: self.listen.is_none(),
            advertise_candidates: self.advertise.clone(),
            api_follows_address: self.description.api.is_some_and(|api| api.ip().is_unspecified()),
            ..LocalAddress::new(address)
        }
    }

    /// Opens the data directory, if there is one, and reads what is in it.
    async fn open_disk(&self, name: &NodeName) -> Result<(Option<Disk>, RecoveredState), Error> {
        let former = self.renamed_from.as_deref().map(NodeName::new).transpose()?;
        let Some(dir) = self.data_dir.as_deref() else { return Ok(Default::default()) };
        let open = || std::future::ready(Disk::open(dir, name, former.as_ref()));
        let (disk, found) = reservations::retry_while_in_use(Resource::directory(dir), open).await?;
        found.damage.log();
        Ok((Some(disk), found))
    }
}

/// The address at which others reach a node whose socket is at `local`: the first one to `advertise` to which that can
/// answer, or its own if there are none.
pub(crate) fn advertised_address(advertise: &[SocketAddr], local: SocketAddr) -> Result<SocketAddr, Error> {
    let given = advertise.iter().copied().map(seeds::canonical_address);
    let is_link_local = |to: &SocketAddr| matches!(to.ip(), IpAddr::V6(ip) if ip.is_unicast_link_local());
    let mut address = match given
        .clone()
        .find(|to| seeds::socket_address_family(local).covers(*to) && !is_link_local(to))
    {
        Some(address) => address,
        None => match given.clone().next() {
            Some(address) if is_link_local(&address) => return Err(Error::LinkLocal { address }),
            Some(address) => return Err(Error::OtherFamily { address, listen: local }),
            None => seeds::canonical_address(local),
        },
    };
    if address.port() == 0 {
        address.set_port(local.port());
    }
    let unreachable = address.ip().is_unspecified() || address.ip().is_multicast() || address.port() == 0;
    if unreachable { Err(Error::Advertise { address }) } else { Ok(address) }
}

/// Opens a socket for datagrams and one for streams on the same port. If any port will do, this tries several until
/// both sockets get the same one.
pub(crate) async fn bind_sockets(listen: SocketAddr) -> io::Result<Sockets> {
    const MAX_BIND_ATTEMPTS: usize = 32;
    let mut tries = 0;
    loop {
        let socket = Udp::bind(listen).await?;
        match net::bind_tcp(socket.local_addr()?).and_then(TcpListener::from_std) {
            Ok(listener) => {
                return Ok((
                    DatagramSocket::Udp(socket),
                    StreamListener::Tcp(listener),
                    StreamConnector::Tcp,
                ));
            }
            Err(error) if listen.port() != 0 || tries == MAX_BIND_ATTEMPTS => return Err(error),
            Err(_) => tries += 1,
        }
    }
}
