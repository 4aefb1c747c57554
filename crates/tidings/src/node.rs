//! The handle to a running node.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tidings_core::{
    Event, ForgottenNode, Generation, Gossiper, Key, Lifetime, Member, NameConflict, NodeName, NodeState,
    PublisherSummary, RemovedNode, Request, RequestOutcome, RequestPolicy, Revision, Snapshot, Topic,
    UnresponsiveNodes, Value, Version, WriteError,
};
use tokio::sync::{OnceCell, broadcast, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};

use crate::builder::Builder;
use crate::driver::Command;
use crate::driver::local_address::SharedAddress;
use crate::error::Error;
use crate::events::Events;
use crate::exchange_log::Exchange;
use crate::fault_injection::{FaultInjector, NetworkFaults};
use crate::live_nodes::{LiveNodesWatcher, LiveSnapshot};
use crate::load_reports::LoadReports;
use crate::memory_network::Network;
use crate::queries::{self, Answers, ClusterViews, Trace};
use crate::rate_limit::LimitRegistry;
use crate::seeds;
use crate::status::{Contact, Counters, SeedContact, Status};
use crate::status_report::DriverView;
use crate::topics::{StartPosition, Subscription};
use crate::watch::Watch;

/// A handle to a running node. Its clones are handles to the same node.
///
/// A node owns its keys: [`set`](Self::set) changes only keys of this node. Methods that read, such as
/// [`get`](Self::get), return what this node knows of all nodes, without asking them.
///
/// The node runs until [`leave`](Self::leave) or [`stop`](Self::stop) ends it, or the last handle is dropped.
/// [`Services`](crate::Services) and [`Balancer`](crate::Balancer) contain a handle, too, unless they are
/// [detached](crate::Balancer::detached). No other reader does. Only `leave` announces the end to the other nodes. To
/// them, any other end looks like a crash. A node also stops by itself if another process has its name: see
/// [`name_conflict_error`](Self::name_conflict_error).
///
/// After `leave` and `stop`, nothing is written into the [data directory](Builder::data_dir). If the last handle is dropped
/// instead, a write that is under way still ends: [`ended`](Self::ended) waits for that.
#[derive(Clone)]
pub struct Node {
    name: NodeName,
    cluster: String,
    address: SharedAddress,
    commands: mpsc::Sender<Command>,
    /// The driver holds the sender, so that readers end when the driver does.
    events: broadcast::WeakSender<Arc<Event>>,
    name_conflict: Arc<OnceLock<NameConflict>>,
    load_reports: LoadReports,
    rate_limits: LimitRegistry,
    /// What the node knows, once somebody has read it. A panic leaves it as it was: programs may catch one.
    live_snapshot: Arc<AssertUnwindSafe<OnceCell<watch::Receiver<LiveSnapshot>>>>,
    network: Option<Network>,
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, cluster, address, .. } = self;
        let mut shown = f.debug_struct("Node");
        shown.field("name", name).field("cluster", cluster).field("address", &address.get());
        shown.finish_non_exhaustive()
    }
}

/// Keeps a node running, and does nothing else.
#[derive(Debug, Clone)]
pub(crate) struct KeepAlive {
    _commands: mpsc::Sender<Command>,
}

/// A handle that does not keep the node running.
#[derive(Debug, Clone)]
pub(crate) struct WeakNode {
    commands: mpsc::WeakSender<Command>,
    name: NodeName,
    cluster: String,
    address: SharedAddress,
    events: broadcast::WeakSender<Arc<Event>>,
    name_conflict: Arc<OnceLock<NameConflict>>,
    load_reports: LoadReports,
    rate_limits: LimitRegistry,
    /// What the node knows, once somebody has read it. A panic leaves it as it was: programs may catch one.
    live_snapshot: Arc<AssertUnwindSafe<OnceCell<watch::Receiver<LiveSnapshot>>>>,
    network: Option<Network>,
}

impl WeakNode {
    pub(crate) fn load_reports(&self) -> &LoadReports {
        &self.load_reports
    }

    pub(crate) fn upgrade(&self) -> Option<Node> {
        let Self {
            commands,
            name,
            cluster,
            address,
            events,
            name_conflict: ended,
            load_reports: loads,
            rate_limits: limits,
            live_snapshot: picture,
            network,
        } = self.clone();
        let commands = commands.upgrade()?;
        Some(Node {
            name,
            cluster,
            address,
            commands,
            events,
            name_conflict: ended,
            load_reports: loads,
            rate_limits: limits,
            live_snapshot: picture,
            network,
        })
    }
}

/// How long a write may wait while flow control holds it back.
pub(crate) const WRITE_RETRY_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a request waits for the owner's answer. That is several rounds, since rounds alone may have to carry both.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A node stands still until this is dropped: see [`Node::pause`].
#[derive(Debug)]
pub struct PauseGuard {
    _resume_on_drop: oneshot::Sender<()>,
}

/// A value that [`Node::get`] found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRecord {
    /// The owner's generation, as far as it is known here.
    pub generation: Generation,
    /// The version of the write.
    pub version: Version,
    /// The value.
    pub value: Value,
    /// How long the value stays from now on.
    pub lifetime: Lifetime,
}

impl KeyRecord {
    /// The revision of the write. With [`Request::expecting`], a change takes place only if the key still shows this
    /// write.
    #[doc(alias = "stamp")]
    #[must_use]
    pub fn revision(&self) -> Revision {
        (self.generation, self.version)
    }

    /// The same as [`revision`](Self::revision).
    #[doc(hidden)]
    #[must_use]
    pub fn stamp(&self) -> Revision {
        self.revision()
    }
}

impl Node {
    /// Begins to configure a node with this name. The name has 1 to 64 characters out of `A-Z a-z 0-9 . _ -`, and is
    /// unique in its cluster. [`Builder::start`] starts the node.
    #[must_use]
    pub fn builder(name: impl Into<String>) -> Builder {
        Builder::new(name.into())
    }

    pub(crate) fn new(
        name: NodeName,
        cluster: String,
        address: SharedAddress,
        commands: mpsc::Sender<Command>,
        events: broadcast::WeakSender<Arc<Event>>,
        ended: Arc<OnceLock<NameConflict>>,
        network: Option<Network>,
    ) -> Self {
        let loads = LoadReports::default();
        let limits = LimitRegistry::default();
        let picture = Arc::new(AssertUnwindSafe(OnceCell::new()));
        Self {
            name,
            cluster,
            address,
            commands,
            events,
            name_conflict: ended,
            load_reports: loads,
            rate_limits: limits,
            live_snapshot: picture,
            network,
        }
    }

    pub(crate) fn downgrade(&self) -> WeakNode {
        let Self {
            name,
            cluster,
            address,
            commands,
            events,
            name_conflict: ended,
            load_reports: loads,
            rate_limits: limits,
            live_snapshot: picture,
            network,
        } = self.clone();
        let commands = commands.downgrade();
        WeakNode {
            commands,
            name,
            cluster,
            address,
            events,
            name_conflict: ended,
            load_reports: loads,
            rate_limits: limits,
            live_snapshot: picture,
            network,
        }
    }

    /// Keeps the node running until it is dropped.
    pub(crate) fn keep_alive(&self) -> KeepAlive {
        KeepAlive { _commands: self.commands.clone() }
    }

    /// The loads that were reported for this node's instances.
    pub(crate) fn load_reports(&self) -> &LoadReports {
        &self.load_reports
    }

    /// The limits that this node uses.
    pub(crate) fn rate_limits(&self) -> &LimitRegistry {
        &self.rate_limits
    }

    /// This node's name.
    #[must_use]
    pub fn name(&self) -> &NodeName {
        &self.name
    }

    /// The name of this node's cluster.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// The address at which other nodes reach this one. It changes if the machine gets another one, and the node was not
    /// told [where to listen](Builder::listen).
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address.get()
    }

    /// Has other nodes reach this one at `address` from now on, as [`Builder::advertise`] does from the start. All nodes
    /// learn of it.
    ///
    /// # Errors
    /// No other node could reach this one there ([`Error::Advertise`], [`Error::LinkLocal`], [`Error::OtherFamily`]), or
    /// the node has stopped. Nothing has changed.
    pub async fn advertise(&self, address: impl Into<SocketAddr>) -> Result<(), Error> {
        let address = address.into();
        self.call_driver(|reply| Command::Advertise(address, reply)).await?
    }

    /// Sets a key of this node to a value, and returns the version of the write. It returns once the write shows here.
    /// With a data directory, the write is then safe on disk. The other nodes get it by gossip.
    ///
    /// While the cluster gets more updates than it can spread, a write waits for up to three seconds: see
    /// [`Builder::flow_control`].
    ///
    /// # Errors
    /// - [`Error::Write`]: the write breaks a limit, or would have to wait for longer ([`WriteError::Busy`]). Nothing
    ///   was written.
    /// - [`Error::Disk`]: the write could not be saved, and does not show.
    /// - [`Error::Stopped`]: the node has stopped. It may have done the write before.
    pub async fn set(&self, key: impl AsRef<str>, value: impl Into<Value>) -> Result<Version, Error> {
        self.set_many([(key, value)]).await
    }

    /// Sets several keys of this node in one version: every reader, on any node, sees all of these writes or none.
    /// Otherwise it does the same as [`set`](Self::set).
    ///
    /// # Errors
    /// As for [`set`](Self::set).
    pub async fn set_many<K: AsRef<str>, V: Into<Value>>(
        &self,
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Version, Error> {
        self.set_with_lifetime(pairs, Lifetime::default()).await
    }

    /// Sets several keys of this node in one version, for a [`Lifetime`]. The values expire after their time to live,
    /// or when the node restarts or leaves if they are ephemeral. Otherwise it does the same as
    /// [`set_many`](Self::set_many).
    ///
    /// ```
    /// use std::time::Duration;
    /// use tidings::{Lifetime, Node};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// let node = Node::builder("api-1").listen(([127, 0, 0, 1], 0)).start().await?;
    /// node.set_for([("lease", "7")], Lifetime::ttl(Duration::from_secs(30))).await?;
    /// node.set_for([("session", "a"), ("role", "b")], Lifetime::ephemeral()).await?;
    /// let lease = node.get("api-1", "lease").await?.expect("it has been set just now");
    /// assert!(lease.lifetime.ttl <= Some(Duration::from_secs(30)));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`set`](Self::set). It is also an error if the time to live is shorter than a millisecond or longer than
    /// ten years.
    pub async fn set_with_lifetime<K: AsRef<str>, V: Into<Value>>(
        &self,
        pairs: impl IntoIterator<Item = (K, V)>,
        lifetime: Lifetime,
    ) -> Result<Version, Error> {
        let pair = |(key, value): (K, V)| Ok((Key::new(key.as_ref())?, value.into()));
        let pairs = pairs.into_iter().map(pair).collect::<Result<Vec<_>, WriteError>>()?;
        self.retry_while_busy(WRITE_RETRY_TIMEOUT, |reply| Command::Set(pairs.clone(), lifetime, reply))
            .await
            .map(|(_, version)| version)
    }

    /// Deletes a key of this node, and returns the version of the delete. It waits as [`set`](Self::set) does.
    ///
    /// # Errors
    /// There is no such key ([`WriteError::Absent`]). Otherwise as for [`set`](Self::set).
    pub async fn delete(&self, key: impl AsRef<str>) -> Result<Version, Error> {
        let key = Key::new(key.as_ref()).map_err(WriteError::Key)?;
        self.change(Request::new(key, None)).await.map(|(_, version)| version)
    }

    /// Sets or deletes a key of this node as `request` says, if the key shows the expected write. Returns the revision
    /// of the change, which the next change can expect. It waits as [`set`](Self::set) does.
    ///
    /// # Errors
    /// The key shows another write ([`WriteError::Conflict`]), or there is no key to delete ([`WriteError::Absent`]).
    /// Otherwise as for [`set`](Self::set).
    pub async fn change(&self, request: Request) -> Result<Revision, Error> {
        self.retry_while_busy(WRITE_RETRY_TIMEOUT, |reply| Command::ChangeKey(request.clone(), reply)).await
    }

    /// Asks the node `owner` to set one of its keys to `value`, or to delete the key if `value` is `None`. If a write
    /// is `expected`, the owner does so only if the key shows that write. Returns the owner's answer, which may be that
    /// it refuses.
    ///
    /// Only an owner changes its keys. It grants a request if its [policy](Builder::allow_requests) allows that, and at
    /// most once. The request and its answer travel by gossip, so they also reach nodes that cannot reach each other.
    /// If no answer comes within ten seconds, the request is withdrawn. [`request_change`](Self::request_change) waits
    /// for another time.
    ///
    /// ```
    /// use tidings::{Node, Outcome};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// # let any = ([127, 0, 0, 1], 0);
    /// let owner = Node::builder("api-1").listen(any).allow_requests(["config/*"]).start().await?;
    /// let other = Node::builder("api-2").listen(any).seeds([owner.address().to_string()]).start().await?;
    /// # while other.members().await?.len() < 2 { tokio::task::yield_now().await; }
    /// match other.request("api-1", "config/color", Some("green".into()), None).await? {
    ///     Outcome::Applied((generation, version)) => println!("it is version {generation}:{version}"),
    ///     Outcome::Conflict(current) => println!("it shows {current:?}"),
    ///     refused => println!("not granted: {refused:?}"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`Error::Name`], [`Error::Request`] and [`Error::Write`]: the owner is not known here, too many requests are
    ///   under way, or the request breaks a limit. Nothing was asked.
    /// - [`Error::Disk`]: the request could not be saved. Nothing was asked.
    /// - [`Error::NoAnswer`] and [`Error::Stopped`]: no answer came in time, or before this node left. The owner may
    ///   have made the change, or may still make it.
    pub async fn request(
        &self,
        owner: &str,
        key: impl AsRef<str>,
        value: Option<Value>,
        expected: Option<Revision>,
    ) -> Result<RequestOutcome, Error> {
        let key = Key::new(key.as_ref()).map_err(WriteError::Key)?;
        let request = Request { expected, ..Request::new(key, value) };
        self.request_change(owner, request, REQUEST_TIMEOUT).await
    }

    /// Asks the node `owner` to set one of its keys to `value`, whatever the key shows now. Otherwise it does the same as
    /// [`request`](Self::request).
    ///
    /// # Errors
    /// As for [`request`](Self::request).
    pub async fn request_set(
        &self,
        owner: &str,
        key: impl AsRef<str>,
        value: impl Into<Value>,
    ) -> Result<RequestOutcome, Error> {
        self.request_change(owner, Request::set(key, value)?, REQUEST_TIMEOUT).await
    }

    /// Asks the node `owner` to delete one of its keys, whatever that shows now. Otherwise it does the same as
    /// [`request`](Self::request).
    ///
    /// # Errors
    /// As for [`request`](Self::request).
    pub async fn request_delete(&self, owner: &str, key: impl AsRef<str>) -> Result<RequestOutcome, Error> {
        self.request_change(owner, Request::delete(key)?, REQUEST_TIMEOUT).await
    }

    /// Asks the node `owner` to make the change that `request` says, and withdraws that if no answer comes within `wait`. A
    /// [`Request`] can give the value a lifetime. If `owner` is this node itself, it makes the [`change`](Self::change) at
    /// once. Otherwise this does the same as [`request`](Self::request).
    ///
    /// # Errors
    /// As for [`request`](Self::request).
    #[doc(alias = "request_within")]
    pub async fn request_change(
        &self,
        owner: &str,
        request: Request,
        wait: Duration,
    ) -> Result<RequestOutcome, Error> {
        let owner = NodeName::new(owner)?;
        if owner == self.name {
            return match self.change(request).await {
                Ok(stamp) => Ok(RequestOutcome::Applied(stamp)),
                Err(Error::Write(WriteError::Conflict { current, .. })) => {
                    Ok(RequestOutcome::Conflict(current))
                }
                Err(error) => Err(error),
            };
        }
        let command = |reply| Command::RequestChange(owner.clone(), request.clone(), wait, reply);
        self.retry_while_busy(WRITE_RETRY_TIMEOUT.min(wait), command).await
    }

    /// The same as [`request_change`](Self::request_change).
    ///
    /// # Errors
    /// As there.
    #[doc(hidden)]
    pub async fn request_within(
        &self,
        wait: Duration,
        owner: &str,
        request: Request,
    ) -> Result<RequestOutcome, Error> {
        self.request_change(owner, request, wait).await
    }

    /// The value that the node `owner` has under `key`, as far as this node knows. `None` if it knows of no such value.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn get(&self, owner: &str, key: &str) -> Result<Option<KeyRecord>, Error> {
        let picture = self.live_snapshot().await?;
        let found = picture.borrow().get(owner, key);
        // Without a node to keep it, it may be out of date.
        if picture.has_changed().is_err() { Err(Error::Stopped) } else { Ok(found) }
    }

    /// The live nodes with their addresses and keys, always current. Reading them costs next to nothing, on any thread, and a
    /// program can wait for them to change.
    ///
    /// ```
    /// use tidings::Node;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// let node = Node::builder("api-1").listen(([127, 0, 0, 1], 0)).start().await?;
    /// node.set("service/web", "10.0.0.7:8080").await?;
    /// let live = node.live().await?;
    /// let nodes = live.nodes();
    /// let addresses: Vec<_> = nodes.iter().filter_map(|node| node.get("service/web")).collect();
    /// assert_eq!(*addresses[0], "10.0.0.7:8080");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn live_nodes(&self) -> Result<LiveNodesWatcher, Error> {
        Ok(LiveNodesWatcher::new(self.live_snapshot().await?.clone()))
    }

    /// What the node knows. The first caller has the node keep it.
    async fn live_snapshot(&self) -> Result<&watch::Receiver<LiveSnapshot>, Error> {
        self.live_snapshot.get_or_try_init(|| self.call_driver(Command::WatchSnapshot)).await
    }

    /// All nodes that this node knows, itself included, sorted by name. Unreachable and departed nodes are among them
    /// until they are forgotten.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn members(&self) -> Result<Vec<Member>, Error> {
        self.inspect(|view| view.core.members(view.now.moment)).await
    }

    /// The live nodes that do not answer. They are listed here before they are marked as unreachable. The answer also
    /// says whether this node has no contact with any other node.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn unresponsive_nodes(&self) -> Result<UnresponsiveNodes, Error> {
        self.inspect(|view| view.core.unresponsive_nodes(view.now.moment)).await
    }

    /// Waits until a live node does not answer, and returns what [`silent`](Self::silent) says then.
    ///
    /// The node checks each time that `every` has passed. It does so when it next wakes for its own work, up to two
    /// seconds later, so waiting needs no timer. A node that is silent only between two checks is missed.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn wait_for_silent(&self, every: Duration) -> Result<UnresponsiveNodes, Error> {
        self.call_driver(|reply| Command::WaitForSilentNode(every, reply)).await
    }

    /// The last contact with each other node.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn contacts(&self) -> Result<BTreeMap<NodeName, Contact>, Error> {
        self.inspect(|view| view.contacts()).await
    }

    /// The seeds of this node, or its [neighbours](Builder::neighbours), and whether they answer.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn seeds(&self) -> Result<Vec<SeedContact>, Error> {
        self.inspect(|view| view.seed_contacts()).await
    }

    /// The forgotten nodes whose death certificates this node still has, sorted by name. A node is forgotten after a
    /// long absence, or when it is [removed](Self::remove).
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn forgotten_nodes(&self) -> Result<Vec<ForgottenNode>, Error> {
        self.inspect(|view| view.core.forgotten_nodes(view.now.moment)).await
    }

    /// Forgets a node that no longer runs: here at once, and soon on all nodes. Its keys are no longer shared. If the
    /// node still runs, it joins again.
    ///
    /// # Errors
    /// The node `name` is live, is this node, or is not known ([`Error::Remove`]). Or this node has stopped.
    pub async fn remove(&self, name: &str) -> Result<RemovedNode, Error> {
        let name = NodeName::new(name)?;
        self.call_driver(|reply| Command::RemoveNode(name, reply)).await?
    }

    /// The node that had contact with `name` when it came back after it was unreachable. It is `name` if that answered
    /// itself. `None` if it did not come back recently.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn recovery_reporter(&self, name: &str) -> Result<Option<NodeName>, Error> {
        let Ok(name) = NodeName::new(name) else { return Ok(None) };
        self.inspect(move |view| view.core.recovery_reporter(&name)).await
    }

    /// A node with its keys. `None` if this node does not know it.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn state(&self, name: &str) -> Result<Option<NodeState>, Error> {
        self.state_with_prefix(name, "").await
    }

    /// A node with those of its keys that begin with `prefix`. `None` if this node does not know it.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn state_with_prefix(&self, name: &str, prefix: &str) -> Result<Option<NodeState>, Error> {
        let Ok(name) = NodeName::new(name) else { return Ok(None) };
        let prefix = prefix.to_owned();
        self.inspect(move |view| view.core.state_with_prefix(&name, &prefix, view.now.moment)).await
    }

    /// All nodes with their keys.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        self.snapshot_with_prefix("").await
    }

    /// All nodes with those of their keys that begin with `prefix`.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn snapshot_with_prefix(&self, prefix: &str) -> Result<Snapshot, Error> {
        let prefix = prefix.to_owned();
        self.inspect(move |view| view.core.snapshot_with_prefix(&prefix, view.now.moment)).await
    }

    /// This node's generation: the number of its incarnation, which grows with each start.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn generation(&self) -> Result<Generation, Error> {
        self.inspect(|view| view.core.generation()).await
    }

    /// The status of this node, with a warning for each thing that is wrong.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn status(&self) -> Result<Status, Error> {
        self.inspect(|view| view.status()).await
    }

    /// Adds `warnings` to the [status](Self::status). They replace those that were given before for the same `subject`.
    /// So one status has all that is wrong: with the node, and with the program around it.
    ///
    /// ```
    /// use tidings::Node;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// let node = Node::builder("api-1").listen(([127, 0, 0, 1], 0)).start().await?;
    /// node.warn("cache", vec!["the cache is cold: expect slow answers".to_owned()]).await?;
    /// assert_eq!(node.status().await?.warnings.len(), 1);
    /// node.warn("cache", Vec::new()).await?;
    /// assert!(node.status().await?.warnings.is_empty());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn set_warnings(&self, subject: impl Into<String>, warnings: Vec<String>) -> Result<(), Error> {
        let subject = subject.into();
        self.send_command(Command::SetWarnings(subject, warnings)).await
    }

    /// The exchanges that this node began lately, the oldest first. They are noted only while somebody asks for them: from
    /// the first call on, and until ten seconds after the last one.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn exchanges(&self) -> Result<Vec<Exchange>, Error> {
        self.call_driver(Command::ListExchanges).await
    }

    /// Sets what goes wrong with all that this node sends from now on, for tests and demonstrations. It takes the place of
    /// [`Builder::packet_loss`] and of what was set before.
    ///
    /// # Errors
    /// A figure is out of its range ([`Error::Config`]), or the node has stopped.
    pub async fn inject_faults(&self, trouble: &NetworkFaults) -> Result<(), Error> {
        let trouble = Box::new(FaultInjector::new(trouble, self.address().port().into())?);
        self.call_driver(|reply| Command::InjectFaults(trouble, reply)).await
    }

    /// Has this node stand still until the answer is dropped, for tests and demonstrations. It does what a process does
    /// that the system has stopped: nothing. So all calls of other methods wait, too.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn pause(&self) -> Result<PauseGuard, Error> {
        let (end, ended) = oneshot::channel();
        self.call_driver(|reply| Command::Pause(ended, reply)).await?;
        Ok(PauseGuard { _resume_on_drop: end })
    }

    /// What this node sent and dropped until now, without the rest of its [status](Self::status), which takes more of the
    /// processor the more nodes there are.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn counters(&self) -> Result<Counters, Error> {
        self.inspect(|view| Counters {
            sent: view.stats.sent,
            dropped: view.stats.total_drop_counts(view.core),
        })
        .await
    }

    /// A reader of all events from now on. If it falls more than 4,096 events behind, it loses the oldest ones, and
    /// gets a [`Notice::Gap`](crate::Notice::Gap).
    #[must_use]
    pub fn events(&self) -> Events {
        // A node that has stopped has no more events, so this reader ends at once.
        let over = || broadcast::channel(1).1;
        Events(self.events.upgrade().map_or_else(over, |events| events.subscribe()))
    }

    /// A reader of the present state, and then of each change. No change is lost or repeated between the two.
    ///
    /// The state comes as events. For each known node, they say that it joined, whether it is live, and what it has
    /// under the keys that begin with `prefix`. The changes are those of all nodes, and of these keys. If the reader
    /// falls more than 4,096 events behind, it gets a [`Notice::Gap`](crate::Notice::Gap), and then the whole state
    /// again.
    ///
    /// ```
    /// use tidings::{EventKind, Node, Notice};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// let node = Node::builder("api-1").listen(([127, 0, 0, 1], 0)).start().await?;
    /// node.set("service/api", "10.0.0.7:8080").await?;
    /// let mut services = node.watch("service/").await?;
    /// while let Some(notice) = services.next().await {
    ///     match notice {
    ///         Notice::Event(event) => {
    ///             if let EventKind::Set { key, value, .. } = event.kind {
    ///                 assert_eq!((key.as_str(), value.as_str()), ("service/api", Some("10.0.0.7:8080")));
    ///                 break;
    ///             }
    ///         }
    ///         Notice::Gap { missed } => println!("{missed} changes were missed: the state follows anew"),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn watch(&self, prefix: impl Into<String>) -> Result<Watch, Error> {
        Watch::new(self.commands.downgrade(), prefix.into()).await
    }

    /// How many events this node has had since it started. A reader whose [`Watch::position`] has reached this number has
    /// got every change that earlier answers of the node showed.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn event_position(&self) -> Result<u64, Error> {
        self.inspect(|view| view.stats.emitted_event_count).await
    }

    /// Publishes a message on a topic, and returns its number. Every subscriber of the cluster gets it, in the order in
    /// which this node publishes. Numbers rise by one from message to message on the same topic, and by more when this
    /// node restarts. The message shows at once. With a data directory, it is saved with the next write.
    ///
    /// Messages are kept for a minute by default, for nodes that were away: see [`Builder::retention`]. While there is no
    /// room for more, this waits for up to three seconds.
    ///
    /// ```
    /// use tidings::{Delivery, Node};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// let node = Node::builder("api-1").listen(([127, 0, 0, 1], 0)).start().await?;
    /// let mut releases = node.subscribe("releases").await?;
    /// node.publish("releases", "api 7").await?;
    /// while let Some(delivery) = releases.next().await {
    ///     match delivery {
    ///         Delivery::Message(message) => {
    ///             assert_eq!((message.node.as_str(), message.value.as_str()), ("api-1", Some("api 7")));
    ///             break;
    ///         }
    ///         Delivery::Gap(gap) => println!("{:?} messages of {} are missing", gap.missed, gap.node),
    ///         _ => {}
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`Error::Topic`]: the topic is not 1 to 128 bytes of text.
    /// - [`Error::Publish`]: the message is too long, or there would still be no room.
    /// - [`Error::Write`]: this node may not write now, as for [`set`](Self::set).
    /// - [`Error::Stopped`]: the node has stopped. It may have published the message before.
    pub async fn publish(&self, topic: impl AsRef<str>, message: impl Into<Value>) -> Result<u64, Error> {
        let topic = Topic::new(topic.as_ref())?;
        let value = message.into();
        self.retry_while_busy(WRITE_RETRY_TIMEOUT, |reply| {
            Command::Publish(topic.clone(), value.clone(), reply)
        })
        .await
    }

    /// What nodes have published, by topic and then by node, as far as this node knows.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn topics(&self) -> Result<Vec<PublisherSummary>, Error> {
        self.inspect(|view| view.core.publisher_summaries()).await
    }

    /// A reader of the messages that any node publishes on a topic from now on. It gets each once, in the order of its
    /// publisher, and a [`Gap`](crate::Gap) for those that are missing.
    ///
    /// # Errors
    /// The topic is not valid ([`Error::Topic`]), or the node has stopped.
    pub async fn subscribe(&self, topic: impl AsRef<str>) -> Result<Subscription, Error> {
        self.subscribe_since(topic, Duration::ZERO).await
    }

    /// Does the same as [`subscribe`](Self::subscribe), and first gets those messages of the last `span` that are still
    /// kept.
    ///
    /// # Errors
    /// As for [`subscribe`](Self::subscribe).
    pub async fn subscribe_since(
        &self,
        topic: impl AsRef<str>,
        span: Duration,
    ) -> Result<Subscription, Error> {
        let topic = Topic::new(topic.as_ref())?;
        Subscription::new(self.commands.downgrade(), topic, StartPosition::Since(span)).await
    }

    /// Continues at the [position](Subscription::position) of another subscription to the same topic, which may have
    /// been at another node.
    ///
    /// # Errors
    /// These bytes are not a position ([`Error::Position`]). Otherwise as for [`subscribe`](Self::subscribe).
    pub async fn resume_subscription(
        &self,
        topic: impl AsRef<str>,
        position: impl Into<Vec<u8>>,
    ) -> Result<Subscription, Error> {
        let topic = Topic::new(topic.as_ref())?;
        Subscription::new(self.commands.downgrade(), topic, StartPosition::Position(position.into())).await
    }

    /// Asks all subscribers of a topic, on all nodes, and gathers the answers of those that
    /// [answer queries](Subscription::answer_queries). It returns once all of them have answered, and after `wait` at the
    /// latest. The answers come straight to this node, and no other one gets them.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tidings::{Delivery, Node};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// let node = Node::builder("api-1").listen(([127, 0, 0, 1], 0)).start().await?;
    /// let mut versions = node.subscribe("version").await?;
    /// versions.answer_queries();
    /// tokio::spawn(async move {
    ///     while let Some(delivery) = versions.next().await {
    ///         if let Delivery::Query(query) = delivery {
    ///             query.answer("1.7.2").await?;
    ///         }
    ///     }
    ///     Ok::<_, tidings::Error>(())
    /// });
    /// let all = node.query("version", "which one do you run?", Duration::from_secs(3)).await?;
    /// assert_eq!(all.answers[0].value.as_str(), Some("1.7.2"));
    /// assert!(all.missing.is_empty() && all.silent.is_empty());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`publish`](Self::publish).
    pub async fn query(
        &self,
        topic: impl AsRef<str>,
        question: impl Into<Value>,
        wait: Duration,
    ) -> Result<Answers, Error> {
        let topic = Topic::new(topic.as_ref())?;
        let value = question.into();
        let command = |reply| Command::Query(topic.clone(), value.clone(), wait, reply);
        let asked = self.retry_while_busy(WRITE_RETRY_TIMEOUT, command).await?;
        let (answers, heard) = asked.collect_answers().await;
        let (silent, older) =
            self.inspect(move |view| queries::classify_non_responders(view.core, view.now, &heard)).await?;
        Ok(Answers { silent, older, ..answers })
    }

    /// Asks all nodes how they see the others: which updates each one lacks, and which nodes it does not consider live.
    /// It returns once all have answered, and after `wait` at the latest.
    ///
    /// # Errors
    /// This node may not write now, or has stopped.
    pub async fn query_views(&self, wait: Duration) -> Result<ClusterViews, Error> {
        let asked =
            self.retry_while_busy(WRITE_RETRY_TIMEOUT, |reply| Command::QueryViews(wait, reply)).await?;
        let views = asked.collect_views().await;
        let heard = views.iter().map(|view| view.node.clone()).collect();
        let (silent, older) =
            self.inspect(move |view| queries::classify_non_responders(view.core, view.now, &heard)).await?;
        Ok(ClusterViews { views, silent, older })
    }

    /// Changes a key of this node, and asks all nodes when and how the change came to them. It returns once all have
    /// answered, which takes a second more than the write itself, and after `wait` at the latest.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tidings::{Node, Request, Way};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// let node = Node::builder("api-1").listen(([127, 0, 0, 1], 0)).start().await?;
    /// let trace = node.trace(Request::set("color", "green")?, Duration::from_secs(5)).await?;
    /// assert_eq!(trace.arrivals[0].way, Way::Own);
    /// for arrival in trace.arrivals {
    ///     println!("{} had it after {:?}, by {:?}", arrival.node, arrival.after, arrival.way);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`set`](Self::set), or [`Error::Publish`]: too many queries are under way.
    pub async fn trace(&self, request: Request, wait: Duration) -> Result<Trace, Error> {
        let command = |reply| Command::Trace(request.clone(), wait, reply);
        let (asked, written) = self.retry_while_busy(WRITE_RETRY_TIMEOUT, command).await?;
        let revision = written.await.map_err(|_| Error::Stopped)??;
        let (arrivals, not_understood) = asked.collect_arrivals().await;
        let heard =
            arrivals.iter().map(|arrival| arrival.node.clone()).chain(not_understood.clone()).collect();
        let (silent, mut older) =
            self.inspect(move |view| queries::classify_non_responders(view.core, view.now, &heard)).await?;
        older.extend(not_understood);
        older.sort_unstable();
        Ok(Trace { revision, arrivals, silent, older })
    }

    /// Answers the query with this [id](crate::Query::id), as [`Query::answer`](crate::Query::answer) does.
    ///
    /// # Errors
    /// As there.
    pub async fn answer_query(&self, id: &str, answer: impl Into<Value>) -> Result<bool, Error> {
        queries::send_answer(&self.commands, id, answer.into()).await
    }

    /// Replaces the seeds of this node, or its neighbours if it was started with [neighbours](Builder::neighbours).
    ///
    /// # Errors
    /// One of them is not valid ([`Error::Seed`]), and nothing has changed. Or the node has stopped.
    pub async fn set_seeds<S: AsRef<str>>(&self, seeds: impl IntoIterator<Item = S>) -> Result<(), Error> {
        let seeds = seeds::parse_seeds(seeds, self.network.as_ref())?;
        self.call_driver(|reply| Command::UpdateSeeds(seeds, false, reply)).await
    }

    /// Adds seeds to those of this node, or neighbours if it was started with [neighbours](Builder::neighbours). The node
    /// turns to them at once.
    ///
    /// # Errors
    /// As for [`set_seeds`](Self::set_seeds).
    pub async fn add_seeds<S: AsRef<str>>(&self, seeds: impl IntoIterator<Item = S>) -> Result<(), Error> {
        let seeds = seeds::parse_seeds(seeds, self.network.as_ref())?;
        self.call_driver(|reply| Command::UpdateSeeds(seeds, true, reply)).await
    }

    /// Replaces the patterns of keys that other nodes may ask this node to change: see [`Builder::allow_requests`]. They
    /// hold for each request that comes after this has returned. A function that was given to
    /// [`Builder::decide_requests`] is no longer asked.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn set_allowed_requests<S: Into<String>>(
        &self,
        patterns: impl IntoIterator<Item = S>,
    ) -> Result<(), Error> {
        let patterns = patterns.into_iter().map(Into::into).collect();
        self.reconfigure(move |core| core.set_policy(RequestPolicy::Keys(patterns))).await
    }

    /// Sets for how many intervals probes have to fail before a node is marked as unreachable: see
    /// [`Builder::patience`].
    ///
    /// # Errors
    /// There are more than 1,000 intervals ([`Error::Config`]), and nothing has changed. Or the node has stopped.
    pub async fn set_patience(&self, intervals: u32) -> Result<(), Error> {
        self.reconfigure(move |core| core.set_patience(intervals)).await?.map_err(Error::from)
    }

    /// Leaves the cluster, and stops this node. Returns once a node that stays has confirmed the departure, and this
    /// node has stopped. Requests of this node that have no answer yet are withdrawn.
    ///
    /// If it has live instances of services, the node first takes them [out of service](Self::drain), and waits until all
    /// live nodes know it, for a second at most. After a restart with the same data directory, they are back.
    ///
    /// If no node confirms the departure, this node stops after two intervals, but after at least two and at most five
    /// seconds, and logs a warning. Before that, it may wait for up to 2.5 seconds until its last writes are on disk.
    ///
    /// # Errors
    /// The node had stopped before.
    pub async fn leave(&self) -> Result<(), Error> {
        // Whatever keeps the others from learning it keeps no node from leaving.
        let _ = self.drain_all().await;
        self.send_command(Command::Leave).await?;
        self.stopped().await;
        Ok(())
    }

    /// Stops the node without announcing it to the other nodes, as a crash would. Returns once its socket is closed.
    pub async fn stop(&self) {
        // If the command cannot be sent, the node has stopped already.
        let _ = self.send_command(Command::Stop).await;
        self.stopped().await;
    }

    /// Why the node stopped by itself: another process has its name ([`Error::NameTaken`]). `None` if the node still
    /// runs, or was stopped.
    #[must_use]
    pub fn name_conflict_error(&self) -> Option<Error> {
        let NameConflict { here, there, .. } = *self.name_conflict.get()?;
        Some(Error::NameTaken { name: self.name.clone(), here, there })
    }

    /// Waits until the node has stopped, for whatever reason. [`name_conflict_error`](Self::name_conflict_error) says whether it stopped by
    /// itself. This keeps the node running, since it needs a handle: see [`ended`](Self::ended).
    pub async fn stopped(&self) {
        self.commands.closed().await;
    }

    /// Waits until the node has stopped, for whatever reason, and writes nothing any more. This does not keep the node
    /// running, so it can be awaited after the last handle was dropped:
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?.keep();
    /// let node = tidings::Node::builder("api-1").listen(([127, 0, 0, 1], 0)).data_dir(&dir).start().await?;
    /// let ended = node.ended();
    /// drop(node);
    /// ended.await;
    /// std::fs::remove_dir_all(dir)?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn ended(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        // The driver drops the other end after the disk.
        let mut events = self.events();
        async move { while events.next().await.is_some() {} }
    }

    /// Sends a write, and repeats it for up to `patience` while flow control holds it back.
    pub(crate) async fn retry_while_busy<T>(
        &self,
        patience: Duration,
        command: impl Fn(oneshot::Sender<Result<T, Error>>) -> Command,
    ) -> Result<T, Error> {
        let until = Instant::now() + patience;
        loop {
            match self.call_driver(&command).await? {
                Err(refused) => match refused.retry_after().filter(|wait| Instant::now() + *wait <= until) {
                    Some(wait) => sleep(wait).await,
                    None => return Err(refused),
                },
                written => return written,
            }
        }
    }

    /// Changes a setting. It holds once this returns, also for what is on its way to this node by then.
    async fn reconfigure<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Gossiper) -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.call_driver(|reply| {
            Command::Reconfigure(Box::new(move |core| {
                // The caller may have gone.
                let _ = reply.send(change(core));
            }))
        })
        .await
    }

    async fn send_command(&self, command: Command) -> Result<(), Error> {
        self.commands.send(command).await.map_err(|_| Error::Stopped)
    }

    pub(crate) async fn call_driver<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> Command,
    ) -> Result<T, Error> {
        let (reply, answer) = oneshot::channel();
        self.send_command(command(reply)).await?;
        answer.await.map_err(|_| Error::Stopped)
    }

    pub(crate) async fn inspect<T: Send + 'static>(
        &self,
        question: impl FnOnce(&DriverView<'_>) -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.call_driver(|reply| {
            Command::Inspect(Box::new(move |view| {
                // The caller may have gone.
                let _ = reply.send(question(view));
            }))
        })
        .await
    }
}
