//! Starts a node from a [`Builder`], or diagnoses why such a node cannot join its cluster.
//!
//! `start` opens the sockets and the data directory, creates the state machine, writes the initial state and
//! spawns the driver task. It returns when the driver reports that the node has started.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use tidings_core::{Config, Gossiper, Identity, MessageCodec, NodeName, Time};
use tidings_services::{Label, NodeDescription, Registration};
use tokio::sync::{broadcast, mpsc, oneshot, watch};

use super::Builder;
use super::initial_state::{write_initial_keys, write_initial_state};
use super::safety_checks::check_safety;
use super::starting_node::StartingNode;
use crate::diagnostics::doctor::{self, Diagnosis};
use crate::disk::{Disk, RecoveredState, SavedPeers};
use crate::driver::local_address::LocalAddressState;
use crate::driver::{Driver, DriverParams};
use crate::encryption;
use crate::encryption::key_file::KeySource;
use crate::encryption::mode::Encryption;
use crate::error::Error;
use crate::membership::life_cycle_state::LifeCycle;
use crate::net::socket_address_family;
use crate::node::Node;
use crate::readers::events;
use crate::runtime::NodeRuntime;
use crate::runtime::clock::Clock;
use crate::runtime::resource_reservations::{self, ExclusiveResource};
use crate::seeds::{self, ContactPoints, NoLivePeersFlag, Seed};
use crate::services::restart_marker;
use crate::testing::fault_injection::FaultInjector;
use crate::transport::SingleUseTransport;
use crate::transport::binding::{bind_sockets, choose_advertised_address};
use crate::transport::memory_network::{self, Network};
use crate::transport::socket::{self, DatagramSocket, Sockets};

/// The number of commands that can be queued for the driver. Further callers wait for space.
const COMMAND_QUEUE_CAPACITY: usize = 256;

/// # Starting
///
/// Start the node, or find out why it cannot join its cluster.
/// Programs may rely on the futures of the public methods being `Sync`.
type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send + Sync>>;

impl Builder {
    /// Starts the node, and returns a handle to it. The node runs on the current tokio runtime, unless it has a
    /// [dedicated thread](Self::dedicated_thread).
    ///
    /// The node first resolves its seeds' names, for up to about two seconds. It then asks the seeds whether
    /// another process uses its name, because names must be unique in a cluster. If no seed responds, it
    /// waits for one gossip interval, clamped to between one and two seconds. A node without seeds starts at
    /// once.
    ///
    /// When this method returns, the node accepts writes, whether or not it has reached another node. It
    /// keeps trying its seeds for as long as it runs.
    ///
    /// # Errors
    /// - [`Error::Name`], [`Error::Config`], [`Error::Seed`], [`Error::SeedsAndNeighbours`],
    ///   [`Error::Write`], [`Error::Service`] or [`Error::Registration`] if a setting is invalid.
    /// - [`Error::Advertise`], [`Error::LinkLocal`] or [`Error::OtherFamily`] if other nodes could not reach
    ///   the advertised address.
    /// - [`Error::Bind`] if the listen address cannot be bound.
    /// - [`Error::KeyRequired`] if other machines could reach the node, and it has no encryption key.
    /// - [`Error::DataDirRequired`] if the node has shared keys, and no place for them was chosen.
    /// - [`Error::OtherInstallation`] or [`Error::LoopbackStore`] if the data directory may belong to another cluster.
    /// - [`Error::DataDir`], [`Error::DataDirInUse`] or [`Error::DataDirOfAnother`] if the data directory
    ///   cannot be used.
    /// - [`Error::Keys`] or [`Error::InvalidKeys`] if the encryption keys cannot be used.
    /// - [`Error::Thread`] if the dedicated thread cannot be started.
    /// - [`Error::NameTaken`] if another process uses the node's name.
    ///
    /// # Panics
    /// Without a dedicated thread, panics outside a tokio runtime, or if the runtime's I/O or time driver is
    /// disabled. `#[tokio::main]` enables both, and so does [`tokio::runtime::Builder::enable_all`].
    ///
    /// # Cancel safety
    /// If the future is dropped, a node that had already been spawned stops in the background, as when its
    /// last handle is dropped. It may have written to its data directory and contacted its seeds by then.
    pub async fn start(self) -> Result<Node, Error> {
        self.start_boxed().await
    }

    /// An `async fn` is compiled again in each crate that awaits it, whereas a boxed future is compiled here.
    #[inline(never)]
    fn start_boxed(self) -> BoxFuture<Result<Node, Error>> {
        if self.is_encryption_requested && self.key_source.is_none() {
            tracing::warn!(
                "this node's traffic is not encrypted, because encryption was enabled without keys"
            );
        }
        if self.has_dedicated_thread {
            Box::pin(self.start_on_dedicated_thread())
        } else {
            Box::pin(self.start_on_current_runtime(|_| Vec::new()))
        }
    }

    /// Starts the node on the current runtime, with the further instances that `restore` returns.
    pub(super) async fn start_on_current_runtime(
        mut self,
        restore: impl FnOnce(&StartingNode<'_>) -> Vec<(Label, Label, Registration)>,
    ) -> Result<Node, Error> {
        let name = NodeName::new(&self.name)?;
        self.initial_state_error.clone().map_or(Ok(()), Err)?;
        self.require_data_dir()?;
        let seeds = self.parse_seeds_or_neighbours()?;
        let has_seeds = !seeds.is_empty();
        let isolation = NoLivePeersFlag::default();
        let mut resolved_seeds = seeds::spawn_resolver(seeds, self.saved_seed_addresses.clone(), &isolation);
        let (listen, sockets) = self.open_sockets(&mut resolved_seeds).await?;
        let bind_error = |source| Error::Bind { address: listen, source };
        let bound_address = sockets.0.local_addr().map_err(bind_error)?;
        let address = choose_advertised_address(&self.advertise, bound_address)?;
        let is_loopback_only = self.is_loopback_only([bound_address, address]);
        self.require_key(is_loopback_only)?;
        let local_address = self.local_address_state(address);
        let shared_address = local_address.address.clone();
        let (disk, recovered) = self.open_data_dir(&name, address).await?;
        let mut config = self.core_config(listen, &sockets);
        let mut clock = memory_network::clock_for(self.network.as_ref());
        let encryption =
            encryption::load_encryptor(self.active_key_source().as_ref(), &mut config, clock.now().wall)
                .await?;
        let installation = self.enter_installation(encryption.as_ref(), is_loopback_only)?;
        let RecoveredState { saved_state, mut peers, damage } = recovered;
        let has_intact_state = saved_state.is_some() && damage.lost_write_warnings().is_empty();
        let life_cycle = self.begin_life_cycle(&mut peers, has_intact_state, address);
        let rng_seed = choose_rng_seed(self.rng_seed, self.network.is_some(), &name).map_err(bind_error)?;
        let fault_injector = FaultInjector::from_loss_rate(self.packet_loss, rng_seed)?;
        let seed_addresses =
            if has_seeds { seeds::wait_for_initial_addresses(&mut resolved_seeds).await } else { Vec::new() };
        let cluster = config.cluster.clone();
        let identity = Identity { name: name.clone(), address, saved: saved_state };
        let mut core = self.create_core(config, identity, rng_seed, clock.now(), &peers)?;
        let contact_points = ContactPoints {
            are_neighbours: !self.neighbours.is_empty(),
            resolved: has_seeds.then_some(resolved_seeds),
            is_node_isolated: isolation,
        };
        contact_points.apply_to_core(&mut core, clock.now(), seed_addresses);
        self.initial_instances.extend(restore(&StartingNode { core: &core, has_intact_state }));
        let description = self.write_initial_entries(&mut core, &mut clock)?;
        let (commands, command_receiver) = mpsc::channel(COMMAND_QUEUE_CAPACITY);
        let (event_sender, _) = broadcast::channel(events::EVENT_BUFFER_CAPACITY);
        let events = event_sender.downgrade();
        let (startup_reply, startup_result) = oneshot::channel();
        let (runtime, stop_cause) = NodeRuntime::current();
        let mut driver = Driver::new(DriverParams {
            core,
            codec: MessageCodec::new(&cluster),
            sockets,
            clock,
            commands: command_receiver,
            command_sender: commands.downgrade(),
            events: event_sender,
            disk,
            contact_points,
            startup_result_sender: startup_reply,
            stop_cause,
        })
        .with_encryption(encryption, self.encryption == Encryption::Accept, description);
        driver.stats.shared_warnings.is_for_agent = self.is_agent;
        let data_dir = self.data_dir.as_deref();
        // Pulls do not pass through relays, and the neighbours may have no other path between them.
        let takes_part = self.has_shared_keys || !self.neighbours.is_empty();
        let shared = takes_part.then(|| driver.enable_shared_keys(data_dir, self.are_seeds_hosts));
        driver
            .with_installation(installation)
            .with_damage_report(damage)
            .with_previous_peers(peers, self.expects_other_nodes)
            .with_life_cycle(life_cycle)
            .with_own_instances(self.serves_own_instances)
            .with_fault_injector(fault_injector)
            .with_local_address(local_address)
            .with_request_handler(self.request_handler)
            .with_stall_warning(self.warns_of_blocked_runtime)
            .spawn();
        let simulation = (self.network, rng_seed);
        let node = Node::new(name, cluster, shared_address, commands, (events, shared), runtime, simulation);
        finish_start(node, startup_result, self.data_dir).await
    }

    /// Diagnoses why a node with these settings cannot join its cluster, by checking this machine and probing
    /// the seeds.
    ///
    /// This starts no node and changes nothing. It finishes within five seconds even if no seed responds, and
    /// also works while the node is running.
    ///
    /// # Errors
    /// - [`Error::Name`], [`Error::Config`], [`Error::Seed`] or [`Error::SeedsAndNeighbours`] if a setting is
    ///   invalid.
    /// - [`Error::Bind`] if no socket can be opened to probe from, or if the builder has a
    ///   [`Transport`](crate::transport::Transport) or a [`Network`](crate::testing::Network), which cannot
    ///   be diagnosed.
    ///
    /// All other problems are reported in the [`Diagnosis`].
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub async fn diagnose(self) -> Result<Diagnosis, Error> {
        self.diagnose_boxed().await
    }

    #[inline(never)]
    fn diagnose_boxed(self) -> BoxFuture<Result<Diagnosis, Error>> {
        Box::pin(self.run_diagnosis())
    }

    async fn run_diagnosis(self) -> Result<Diagnosis, Error> {
        let custom_address = self.transport.as_ref().map(SingleUseTransport::address);
        let custom_address =
            custom_address.or_else(|| self.network.as_ref().map(|network| network.address(&self.name)));
        if let Some(address) = custom_address {
            let source = io::Error::new(
                io::ErrorKind::Unsupported,
                "diagnostics work only over UDP and TCP, not with a custom transport or an in-memory network",
            );
            return Err(Error::Bind { address, source });
        }
        let seeds = self.parse_seeds_or_neighbours()?;
        let settings = doctor::NodeSettings {
            key_source: self.active_key_source(),
            name: NodeName::new(&self.name)?,
            former_name: self.renamed_from.as_deref().map(NodeName::new).transpose()?,
            config: self.config.clone(),
            listen: self.listen,
            advertise: self.advertise.clone(),
            seeds,
            data_dir: self.data_dir.clone(),
            accepts_plaintext: self.encryption == Encryption::Accept,
        };
        let (diagnosis, safety) = tokio::join!(doctor::diagnose(settings), check_safety(&self));
        let mut diagnosis = diagnosis?;
        // The diagnosis has its own reports of unusable keys and files.
        diagnosis.faults.extend(safety.err().filter(|error| {
            matches!(
                error,
                Error::KeyRequired | Error::OtherInstallation { .. } | Error::LoopbackStore { .. }
            )
        }));
        Ok(diagnosis)
    }

    fn is_reachable_from_other_machines(&self, address: SocketAddr) -> bool {
        self.network.as_ref().map_or(!address.ip().to_canonical().is_loopback(), Network::has_several_nodes)
    }

    /// Takes in what the data directory says about the previous run, and drops the `peers` that are not to be remembered.
    fn begin_life_cycle(
        &self,
        peers: &mut SavedPeers,
        has_intact_state: bool,
        address: SocketAddr,
    ) -> LifeCycle {
        let is_reachable = self.is_reachable_from_other_machines(address);
        let has_run_before = has_intact_state && !peers.is_starting;
        if !self.remembers_peers {
            let SavedPeers { has_empty_store, is_starting, .. } = *peers;
            *peers = SavedPeers { has_empty_store, is_starting, ..SavedPeers::default() };
        }
        LifeCycle::new(has_run_before, is_reachable, peers.addresses.clone())
    }

    fn create_core(
        &self,
        config: Config,
        identity: Identity,
        rng_seed: u64,
        now: Time,
        peers: &SavedPeers,
    ) -> Result<Gossiper, Error> {
        let mut core = Gossiper::new(config, identity, rng_seed, now)?;
        if self.neighbours.is_empty() {
            core.handle_remembered_peers(peers.addresses.clone());
        }
        Ok(core)
    }

    /// Writes the node's description, instances and keys, and returns the description.
    fn write_initial_entries(
        &mut self,
        core: &mut Gossiper,
        clock: &mut Clock,
    ) -> Result<NodeDescription, Error> {
        let have_instances_ended = !restart_marker::take(core, clock.now()) && self.serves_own_instances;
        let description = write_initial_state(
            core,
            clock.now(),
            &self.node_description,
            &self.initial_instances,
            have_instances_ended,
        )?;
        for (keys, lifetime) in std::mem::take(&mut self.initial_key_batches) {
            write_initial_keys(core, clock.now(), keys, lifetime)?;
        }
        Ok(description)
    }

    /// Returns where the encryption keys come from, unless encryption is turned off.
    pub(super) fn active_key_source(&self) -> Option<KeySource> {
        let source = self.key_source.clone().filter(|_| self.encryption != Encryption::Off)?;
        Some(match (source, &self.installation_dir) {
            (KeySource::Memory(text), Some(dir)) => {
                KeySource::SharedDir { initial_keys: text, dir: dir.clone(), node: self.name.clone() }
            }
            (source, _) => source,
        })
    }

    fn core_config(&self, listen: SocketAddr, sockets: &Sockets) -> Config {
        let reach = socket_address_family(listen);
        let crash_watch = self.config.crash_watch && matches!(sockets.0, DatagramSocket::Udp(_));
        Config { durable: self.data_dir.is_some(), reach, crash_watch, ..self.config.clone() }
    }

    /// Parses the configured seeds or neighbours. It is an error to have both.
    pub(super) fn parse_seeds_or_neighbours(&self) -> Result<Vec<Seed>, Error> {
        if !self.neighbours.is_empty() && !self.seeds.is_empty() {
            return Err(Error::SeedsAndNeighbours);
        }
        let contact_points = if self.neighbours.is_empty() { &self.seeds } else { &self.neighbours };
        seeds::parse_seeds(contact_points, self.network.as_ref())
    }

    /// Opens the node's sockets or its custom transport, and returns them together with the listen address.
    async fn open_sockets(
        &self,
        seeds: &mut watch::Receiver<seeds::ResolvedSeeds>,
    ) -> Result<(SocketAddr, Sockets), Error> {
        if let Some(transport) = &self.transport {
            let address = transport.address();
            let transport = transport.take().map_err(|source| Error::Bind { address, source })?;
            return Ok((address, socket::from_transport(transport)));
        }
        let listen = match (self.listen, &self.network) {
            (Some(listen), None) => listen,
            (Some(listen), Some(_)) if listen.port() > 0 => listen,
            (_, Some(network)) => network.address(&self.name),
            (None, None) => seeds::default_listen_address(seeds, true).await,
        };
        let bind_error = move |source| Error::Bind { address: listen, source };
        if let Some(network) = &self.network {
            let is_name_taken = !network.wait_until_vacated(&self.name, listen).await;
            return match network.bind(&self.name, listen) {
                Err(_) if is_name_taken => {
                    Err(Error::NameTaken { name: NodeName::new(&self.name)?, here: listen, there: listen })
                }
                bind_result => {
                    Ok((listen, socket::from_transport(Arc::new(bind_result.map_err(bind_error)?))))
                }
            };
        }
        let try_bind = || async move { bind_sockets(listen).await.map_err(bind_error) };
        let sockets =
            resource_reservations::retry_while_in_use(ExclusiveResource::Port(listen.port()), try_bind)
                .await?;
        Ok((listen, sockets))
    }

    /// Returns the state with which the driver tracks changes to the advertised `address`.
    fn local_address_state(&self, address: SocketAddr) -> LocalAddressState {
        LocalAddressState {
            is_auto_selected: self.listen.is_none(),
            advertise_candidates: self.advertise.clone(),
            api_uses_node_ip: self.node_description.api.is_some_and(|api| api.ip().is_unspecified()),
            ..LocalAddressState::new(address)
        }
    }

    /// Opens the data directory, if one is configured, and recovers the state that is saved in it.
    async fn open_data_dir(
        &self,
        name: &NodeName,
        address: SocketAddr,
    ) -> Result<(Option<Disk>, RecoveredState), Error> {
        let former_name = self.renamed_from.as_deref().map(NodeName::new).transpose()?;
        let Some(dir) = self.data_dir.as_deref() else { return Ok(Default::default()) };
        let try_open = || std::future::ready(Disk::open(dir, name, former_name.as_ref()));
        let (disk, mut recovered) =
            resource_reservations::retry_while_in_use(ExclusiveResource::directory(dir), try_open).await?;
        recovered.damage.log();
        let may_have_cluster = !self.seeds.is_empty() || self.is_reachable_from_other_machines(address);
        if recovered.saved_state.is_none() && may_have_cluster {
            disk.mark_as_starting().map_err(|source| Error::DataDir { path: dir.to_owned(), source })?;
            recovered.peers.is_starting = true;
        }
        Ok((Some(disk), recovered))
    }
}

/// Returns `node` once its driver reports that it has started.
async fn finish_start(
    node: Node,
    startup_result: oneshot::Receiver<io::Result<()>>,
    data_dir: Option<PathBuf>,
) -> Result<Node, Error> {
    node.rate_limits().set_data_dir(data_dir.clone());
    match startup_result.await {
        Ok(Ok(())) => Ok(node),
        Ok(Err(source)) => Err(Error::DataDir { path: data_dir.unwrap_or_default(), source }),
        Err(_) => Err(node.stop_error().unwrap_or(Error::Stopped)),
    }
}

/// Returns the `configured` seed for the node's random number generator, or else chooses one.
fn choose_rng_seed(configured: Option<u64>, is_in_memory: bool, name: &NodeName) -> io::Result<u64> {
    match configured {
        Some(rng_seed) => Ok(rng_seed),
        // A seed derived from the name makes tests on an in-memory network reproducible.
        None if is_in_memory => Ok(name.id().0),
        None => Ok(getrandom::u64()?),
    }
}

/// Sets what the seeds' names resolved to in the previous run, for use while DNS is silent.
#[must_use]
pub fn saved_seed_addresses(builder: Builder, saved_seed_addresses: seeds::SavedAnswers) -> Builder {
    Builder { saved_seed_addresses, ..builder }
}

/// Starts the node on the current runtime, with the further instances that `restore` returns. All of the node's
/// instances are other processes, which may have outlived its previous run.
pub async fn start_with_instances(
    mut builder: Builder,
    restore: impl FnOnce(&StartingNode<'_>) -> Vec<(Label, Label, Registration)>,
) -> Result<Node, Error> {
    builder.serves_own_instances = false;
    builder.start_on_current_runtime(restore).await
}
