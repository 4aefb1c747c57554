//! [`Node`], the public handle to a running node.
//!
//! A handle holds no protocol state. Its methods send a [`Command`] to the driver task, which owns the state
//! machine, and wait for the reply. This file has the handle and that plumbing. Each submodule has one group
//! of the methods that every program needs. A feature's methods are in that feature's folder.

// Rustdoc lists the groups of methods in this order. The blank lines keep rustfmt from sorting them.
mod lifecycle;

mod write_state;

mod read_state;

pub(crate) mod change_watchers;

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use tidings_core::{Event, NodeName, Rng, SharedError, Time};
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::diagnostics::status_builder::DriverStateView;
use crate::driver::local_address::SharedAdvertisedAddress;
use crate::driver::{Command, Driver, ResumableRead};
use crate::error::Error;
use crate::membership::live_nodes::LiveSnapshot;
use crate::rate_limit::{ExpiringCounters, RateLimitRegistry};
use crate::runtime::NodeRuntime;
use crate::runtime::clock::Clock;
use crate::services::instance_load_reports::LoadReports;
use crate::shared::link::SharedLink;
use crate::transport::memory_network::{self, Network};

/// A handle to a running node. Cloning it is cheap, and all clones refer to the same node.
///
/// Each node owns a set of keys that only it can change, and holds a replica of every other node's keys.
/// [`set`](Self::set) therefore writes only this node's keys, and reads such as [`get`](Self::get) are
/// answered from the local replicas, without a network round trip.
///
/// The methods are grouped by purpose. Most programs need only the first four groups.
///
/// | Group | Start with |
/// |---|---|
/// | [Lifecycle](#lifecycle) | [`builder`](Self::builder), [`leave`](Self::leave) |
/// | [Writing own keys](#writing-own-keys) | [`set`](Self::set), [`delete`](Self::delete) |
/// | [Reading state and members](#reading-state-and-members) | [`get`](Self::get), [`members`](Self::members) |
/// | [Watching for changes](#watching-for-changes) | [`live_nodes`](Self::live_nodes), [`watch`](Self::watch) |
/// | [Services](#services) | [`register`](Self::register), [`balancer`](Self::balancer) |
/// | [Maintenance](#maintenance) | [`set_maintenance`](Self::set_maintenance) |
/// | [Rate limits](#rate-limits) | [`rate_limit`](Self::rate_limit) |
/// | [Shared keys](#shared-keys) | [`shared`](Self::shared) |
/// | [Topics and queries](#topics-and-queries) | [`publish`](Self::publish), [`subscribe`](Self::subscribe) |
/// | [Requests to other owners](#requests-to-other-owners) | [`request_set`](Self::request_set) |
/// | [Joining](#joining) | [`join`](Self::join) |
/// | [Administration](#administration) | [`add_seeds`](Self::add_seeds), [`remove`](Self::remove) |
/// | [Diagnostics](#diagnostics) | [`status`](Self::status) |
/// | [Encryption keys](#encryption-keys) | [`reload_keys`](Self::reload_keys) |
/// | [Testing hooks](#testing-hooks) | [`inject_faults`](Self::inject_faults), [`pause`](Self::pause) |
///
/// # Examples
/// ```
/// use tidings::testing::Network;
/// use tidings::Node;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), tidings::Error> {
/// // An in-memory network. Without one, nodes gossip over UDP and TCP.
/// let network = Network::new();
/// let ann = Node::builder("ann").network(&network).start().await?;
/// let bob = Node::builder("bob").network(&network).seeds(["ann"]).start().await?;
///
/// bob.set("color", "green").await?;
///
/// // Wait until gossip has carried the write to the other node.
/// let mut watcher = ann.live_nodes().await?;
/// watcher.wait_for(|nodes| nodes.get("bob").is_some_and(|bob| bob.get("color").is_some())).await?;
/// let record = ann.get("bob", "color").await?.expect("the write has arrived");
/// assert_eq!(record.value, "green");
///
/// bob.leave().await?;
/// # Ok(())
/// # }
/// ```
///
/// # Threads and runtimes
/// The node and all its background work run on the runtime on which it was started, or on its
/// [own thread](crate::Builder::dedicated_thread). Handles and readers can be used from any thread, and their
/// futures can be polled by any executor, including one that is not tokio.
///
/// # Shutdown
/// The node runs until [`leave`](Self::leave) or [`stop`](Self::stop) is called, or the last handle is
/// dropped. [`Services`](crate::services::Services) and
/// [`Balancer`](crate::services::Balancer) count as handles unless they are
/// [detached](crate::services::Balancer::detached). So do a balancer's picked instances and
/// [`SharedKeys`](crate::shared::SharedKeys) with its watches, but other readers do not. Only `leave` announces the
/// shutdown, so to other nodes anything else looks like a crash. A node can also stop by itself, for example
/// if another process uses its name: see [`stop_error`](Self::stop_error).
///
/// Once `leave` or `stop` has returned, nothing more is written to the [data
/// directory](crate::Builder::data_dir). If the last handle is dropped instead, a disk write in progress
/// still completes, and [`ended`](Self::ended) waits for it.
///
/// # Errors
/// Once the node has stopped, methods that need it return [`Error::Stopped`]. Losing contact with other nodes
/// is not an error for reads and writes of keys: they work on local state, and [`status`](Self::status)
/// reports the problem.
///
/// # Cancel safety
/// Methods that only read, or that create a reader, are cancel safe. Each call starts afresh, so one that is always
/// cancelled early never finishes. A reader's `next` and `changed` instead continue where a cancelled call stopped.
///
/// Methods that change something queue a command for the node's background task, and dropping the future does
/// not recall a queued command. After a cancellation, for example by `tokio::select!` or a timeout, the
/// change has therefore been made completely or not at all, and the caller cannot tell which. Read the state,
/// or repeat the call. A write that is cancelled while flow control delays it is not made.
///
/// Methods with several steps, such as [`leave`](Self::leave) and [`drain`](Self::drain), can be interrupted
/// between two steps. Their documentation says what that leaves behind.
#[derive(Clone)]
pub struct Node {
    commands: mpsc::Sender<Command>,
    shared: Arc<SharedNode>,
}

/// The data that all handles of a node share.
#[derive(Debug)]
struct SharedNode {
    name: NodeName,
    cluster: String,
    address: SharedAdvertisedAddress,
    /// A weak sender of the event channel. Only the driver task holds a strong sender, so event readers end
    /// when the driver stops.
    events: broadcast::WeakSender<Arc<Event>>,
    runtime: NodeRuntime,
    /// `None` if the node only relays shared keys.
    shared_link: Option<AssertUnwindSafe<SharedLink>>,
    load_reports: LoadReports,
    rate_limits: RateLimitRegistry,
    expiring_counters: OnceLock<ExpiringCounters>,
    /// The snapshot of the cluster that the driver publishes for readers, initialised on first use.
    ///
    /// A panic leaves the cell unchanged, so it is unwind safe and programs may hold a `Node` across
    /// `catch_unwind`.
    live_snapshot: AssertUnwindSafe<OnceLock<watch::Receiver<LiveSnapshot>>>,
    /// The in-memory network that the node runs on, if any. Seed names are resolved in it.
    network: Option<Network>,
    rng: Mutex<Rng>,
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SharedNode { name, cluster, address, .. } = &*self.shared;
        let mut debug = f.debug_struct("Node");
        debug.field("name", name).field("cluster", cluster).field("address", &address.get());
        debug.finish_non_exhaustive()
    }
}

/// A guard that keeps a node running, like a [`Node`] without any methods.
#[derive(Debug, Clone)]
pub(crate) struct NodeKeepAliveGuard {
    _commands: mpsc::Sender<Command>,
}

/// A weak [`Node`] handle, which does not keep the node running.
#[derive(Debug, Clone)]
pub(crate) struct WeakNode {
    commands: mpsc::WeakSender<Command>,
    shared: Arc<SharedNode>,
}

impl WeakNode {
    pub(crate) fn load_reports(&self) -> &LoadReports {
        &self.shared.load_reports
    }

    pub(crate) fn runtime(&self) -> &NodeRuntime {
        &self.shared.runtime
    }

    /// Returns a full handle, or `None` if all handles have been dropped.
    pub(crate) fn upgrade(&self) -> Option<Node> {
        Some(Node { commands: self.commands.upgrade()?, shared: Arc::clone(&self.shared) })
    }
}

/// How long a write is retried while flow control rejects it.
pub(crate) const WRITE_RETRY_TIMEOUT: Duration = Duration::from_secs(3);

impl Node {
    pub(crate) fn new(
        name: NodeName,
        cluster: String,
        address: SharedAdvertisedAddress,
        commands: mpsc::Sender<Command>,
        (events, shared_link): (broadcast::WeakSender<Arc<Event>>, Option<SharedLink>),
        runtime: NodeRuntime,
        (network, rng_seed): (Option<Network>, u64),
    ) -> Self {
        // Nodes that were given the same seed must not all pick the same instances.
        let rng = Mutex::new(Rng::new(rng_seed.wrapping_add(name.id().0)));
        let shared = SharedNode {
            name,
            cluster,
            address,
            events,
            runtime,
            shared_link: shared_link.map(AssertUnwindSafe),
            load_reports: LoadReports::default(),
            rate_limits: RateLimitRegistry::default(),
            expiring_counters: OnceLock::new(),
            live_snapshot: AssertUnwindSafe(OnceLock::new()),
            network,
            rng,
        };
        Self { commands, shared: Arc::new(shared) }
    }

    /// Returns a new seed for a balancer or a rate limit, which follows from the node's own.
    pub(crate) fn next_rng_seed(&self) -> u64 {
        self.shared.rng.lock().unwrap_or_else(PoisonError::into_inner).next_u64()
    }

    pub(crate) fn resumable_read<T: Send + 'static>(&self) -> ResumableRead<T> {
        ResumableRead::new(self.commands.downgrade())
    }

    /// Returns a handle that does not keep the node running.
    pub(crate) fn downgrade(&self) -> WeakNode {
        WeakNode { commands: self.commands.downgrade(), shared: Arc::clone(&self.shared) }
    }

    pub(crate) fn runtime(&self) -> &NodeRuntime {
        &self.shared.runtime
    }

    pub(crate) fn commands(&self) -> &mpsc::Sender<Command> {
        &self.commands
    }

    pub(crate) fn network(&self) -> Option<&Network> {
        self.shared.network.as_ref()
    }

    pub(crate) fn shared_link(&self) -> Result<&SharedLink, Error> {
        Ok(self.shared.shared_link.as_deref().ok_or(SharedError::Disabled)?)
    }

    /// Returns a guard that keeps the node running until the guard is dropped.
    pub(crate) fn keep_alive(&self) -> NodeKeepAliveGuard {
        NodeKeepAliveGuard { _commands: self.commands.clone() }
    }

    /// Returns the loads that were reported for this node's service instances.
    pub(crate) fn load_reports(&self) -> &LoadReports {
        &self.shared.load_reports
    }

    /// Returns the registry of the rate limits that this node uses.
    pub(crate) fn rate_limits(&self) -> &RateLimitRegistry {
        &self.shared.rate_limits
    }

    /// Returns the cell that holds the expiring counters once the program has asked for them.
    pub(crate) fn started_counters(&self) -> &OnceLock<ExpiringCounters> {
        &self.shared.expiring_counters
    }

    /// Returns a clock that runs like the driver's, but has another starting point.
    pub(crate) fn new_clock(&self) -> Clock {
        memory_network::clock_for(self.shared.network.as_ref())
    }

    /// Returns the channel on which the driver publishes a snapshot of all known nodes and their keys. The
    /// first call makes the driver start publishing.
    async fn live_snapshot(&self) -> Result<&watch::Receiver<LiveSnapshot>, Error> {
        if let Some(receiver) = self.shared.live_snapshot.get() {
            return Ok(receiver);
        }
        // Concurrent callers each ask the driver, so that none depends on another's future being polled.
        let receiver = self.call_driver(Command::WatchSnapshot).await?;
        Ok(self.shared.live_snapshot.get_or_init(|| receiver))
    }

    /// Sends a write command to the driver, and retries it for up to `timeout` while the error has a [retry
    /// delay](Error::retry_after).
    pub(crate) async fn retry_write_while_throttled<T>(
        &self,
        timeout: Duration,
        build_command: impl Fn(oneshot::Sender<Result<T, Error>>) -> Command,
    ) -> Result<T, Error> {
        let deadline = Instant::now() + timeout;
        loop {
            match self.call_driver(&build_command).await? {
                Err(error) => match error.retry_after() {
                    Some(delay) if Instant::now() + delay <= deadline => self.runtime().sleep(delay).await?,
                    _ => return Err(error),
                },
                success => return success,
            }
        }
    }

    /// Runs `work` in the driver task, and returns its result. It runs even if the caller is cancelled meanwhile.
    pub(crate) async fn run_in_driver<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Driver, Time) -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.call_driver(|reply| Command::run(work, reply)).await
    }

    /// Runs `write` in the driver task, and [retries](Self::retry_write_while_throttled) it for up to
    /// [`WRITE_RETRY_TIMEOUT`].
    pub(crate) async fn write_in_driver<T: Send + 'static>(
        &self,
        write: impl FnOnce(&mut Driver, Time) -> Result<T, Error> + Clone + Send + Sync + 'static,
    ) -> Result<T, Error> {
        self.retry_write_while_throttled(WRITE_RETRY_TIMEOUT, move |reply| Command::run(write.clone(), reply))
            .await
    }

    /// Queues a command for the driver, without waiting for the driver to handle it.
    pub(crate) async fn send_command(&self, command: Command) -> Result<(), Error> {
        self.commands.send(command).await.map_err(|_| Error::Stopped)
    }

    /// Sends a command to the driver, and waits for the reply. `build_command` receives the reply channel and
    /// returns the command.
    pub(crate) async fn call_driver<T>(
        &self,
        build_command: impl FnOnce(oneshot::Sender<T>) -> Command,
    ) -> Result<T, Error> {
        let (reply, response) = oneshot::channel();
        self.send_command(build_command(reply)).await?;
        response.await.map_err(|_| Error::Stopped)
    }

    /// Runs `read` on the node's state in the driver task, and returns its result.
    pub(crate) async fn inspect_state<T: Send + 'static>(
        &self,
        read: impl FnOnce(&DriverStateView<'_>) -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.call_driver(|reply| Command::inspect(read, reply)).await
    }
}
