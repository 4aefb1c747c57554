//! The record of a run: what was actually true, and what the agents answered.
//!
//! The fault injector records the ground truth as [`ClusterCondition`]s that hold over spans of time. The
//! workload records every request with its result. Both write through a shared [`HistoryRecorder`]. After the
//! run, the checker compares the responses with the ground truth.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Mutex, MutexGuard};
use std::time::{Instant, SystemTime};

use serde::{Deserialize, Serialize};

use crate::cluster::service_layout::{Instance, Service};
use crate::results::time_set::{DISTANT_FUTURE, ElapsedSecs, Span, TimeSet};

/// A node of the test cluster, identified by a number from which its name is derived. The first five nodes
/// are permanent ("hosts"). All later nodes are short-lived ("pods").
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Node(pub(crate) usize);

/// The permanent nodes, which are also the seeds.
pub(crate) const HOSTS: [Node; 5] = [Node(0), Node(1), Node(2), Node(3), Node(4)];

impl Node {
    pub(crate) fn is_pod(self) -> bool {
        !HOSTS.contains(&self)
    }

    /// Returns the host whose node name is `name`, or `None` if no host has that name.
    pub(crate) fn from_host_name(name: &str) -> Option<Self> {
        HOSTS.into_iter().find(|host| host.to_string() == name)
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", if self.is_pod() { "pod" } else { "host" }, self.0)
    }
}

/// The port of a service instance, which also serves as its ID. Every instance of a run has its own port,
/// because DNS answers contain no other ID.
pub(crate) type Port = u16;

/// A fact about the cluster, such as an active fault, that holds during some spans of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum ClusterCondition {
    /// The agent's process exists.
    Process(Node),
    /// The agent has been started, and the test has not yet signalled it to stop.
    Running(Node),
    /// The agent was told to leave the cluster, and has not been started again.
    Departed(Node),
    /// The agent was told to stop for a restart, and has not been started again.
    PlannedRestart(Node),
    /// The agent is configured without seeds.
    Seedless(Node),
    /// The agent is suspended with SIGSTOP.
    Paused(Node),
    /// The agent is under a CPU quota, so it is stopped most of the time, but never for half a second.
    Throttled(Node),
    /// The node may be on the smaller side of a partition. This includes the time taken to change the router.
    Isolated(Node),
    /// The node is certainly on the smaller side of a partition.
    CutOff(Node),
    /// The partition certainly blocks the packets from its smaller side.
    OutgoingBlocked,
    /// The partition certainly blocks the packets to its smaller side.
    IncomingBlocked,
    /// The node's resolver may be answering SERVFAIL.
    NamesBroken(Node),
    /// Tombstones, dead members and messages expire during the run.
    ShortRetention,
    /// The node's link drops large packets, or resets or refuses TCP connections.
    Degraded(Node),
    /// The node's link is limited in both directions.
    SlowLink { node: Node, kbit_per_sec: u32 },
    /// Only the packets from one node to another are limited.
    SlowPath { from: Node, to: Node, kbit_per_sec: u32 },
    /// The router drops a share of all packets at random.
    PacketLoss,
    /// The share of packets that `PacketLoss` drops.
    LossPercent(u32),
    /// The node's limit on state size is too low to hold the megabytes of filler keys (ballast) that another
    /// node may own.
    LowLimits(Node),
    /// The node owns megabytes of extra keys (ballast), which exist only to create load.
    Ballast(Node),
    /// The node is writing one key of its ballast. Under a CPU quota, all of them together take many seconds.
    BallastWrite(Node),
    /// The node is publishing a burst of large messages.
    MessageBurst(Node),
    /// The `observer` node reports in its status that it rejects the updates of the `owner` node, because
    /// they exceed the observer's size limit.
    Rejecting { observer: Node, owner: Node },
    /// The node's journal was damaged and the node reported the damage, so its earlier writes may be lost.
    ReportedLoss(Node),
    /// The node reported damage to its data directory, and the test has not yet registered its services again.
    LostRegistrations(Node),
    /// The node is dead, and another node now runs at its address.
    Replaced(Node),
    /// The agent has acknowledged the registration of the instance on this port.
    Registered(Port),
    /// The instance certainly has this outage.
    Out(Port, Outage),
    /// The instance may have this outage. Unlike `Out`, this also holds while the outage is being started or
    /// ended.
    MaybeOut(Port, Outage),
    /// The instance's TTL is certainly running.
    Renewed(Port),
    /// The instance's TTL may be running. Unlike `Renewed`, this counts heartbeats with an unknown outcome.
    MaybeRenewed(Port),
    /// The definition of the instance's check is being changed.
    Editing(Port),
    /// The machine that runs the test was too busy to schedule the test's threads on time.
    Stall,
    /// The run goes on only to see whether its open findings become stuck.
    Overtime,
}

/// A reason why an instance must not be live, although its node is running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Outage {
    Exit,
    Hang,
    /// The instance's check names a host that cannot be resolved, so it has no results.
    NoCheckResult,
    Drain,
    /// The instance or its node is in maintenance.
    Maintenance,
}

/// A way to ask an agent about service instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum LookupInterface {
    /// `/v1/services`: the instances of all services, whatever their health.
    HttpCatalog,
    /// `/v1/services/NAME?live=true`.
    HttpLive,
    /// The SRV records of `_NAME._tcp.service.tidings`.
    Dns,
    /// `/v1/health/service/NAME`.
    ConsulHealth,
    /// `/v1/health/service/NAME?passing`.
    ConsulPassing,
    /// The SRV records of `NAME.service.consul`.
    ConsulDns,
    /// `/v1/agent/services`: the agent's own instances, without their health.
    ConsulAgent,
    /// A client's copy of the service keys, maintained from `/v1/events`. It has the health that each owner
    /// published, even if that owner is unreachable.
    Events,
}

impl LookupInterface {
    /// The interfaces that answer from the whole cluster's state, and only once the agent is ready.
    pub(crate) const CLUSTER_WIDE: [Self; 6] = [
        Self::HttpCatalog,
        Self::HttpLive,
        Self::Dns,
        Self::ConsulHealth,
        Self::ConsulPassing,
        Self::ConsulDns,
    ];

    /// Returns whether an answer also has the instances that clients should not use.
    pub(crate) fn lists_unusable_instances(self) -> bool {
        matches!(self, Self::HttpCatalog | Self::ConsulHealth | Self::ConsulAgent | Self::Events)
    }
}

/// The health of a service instance, as reported in the response to a lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ListedHealth {
    Live,
    /// The instance is marked as doubtful. DNS can only mark a whole answer.
    Doubtful,
    /// The instance is said to fail its check.
    Failing,
    /// The instance is not live for another reason, or the interface gives no reason.
    NotLive,
}

/// One service lookup at an agent, with its result.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Lookup {
    pub(crate) observer: Node,
    pub(crate) interface: LookupInterface,
    /// The service that was asked for, or `None` for all services.
    pub(crate) service: Option<Service>,
    pub(crate) time: Span,
    /// The health of each listed instance by port, or the error message if the lookup failed.
    pub(crate) answer: Result<BTreeMap<Port, ListedHealth>, String>,
}

/// One answer of `/v1/route` that lists every node to which the agent maps keys.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Route {
    pub(crate) observer: Node,
    pub(crate) time: Span,
    pub(crate) hosts: BTreeSet<Node>,
    /// Whether the answer warns that other nodes may map keys differently.
    pub(crate) has_warning: bool,
}

/// Whether a request took effect, as far as its client can tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RequestOutcome {
    Acknowledged,
    Refused,
    Unknown,
}

/// The value of a test key: a sequence number, padded to `len` bytes. The node that owns the key never uses a
/// number twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Value {
    pub(crate) number: u32,
    pub(crate) len: usize,
}

/// A test key, which its owner stores under the name `data/INDEX`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) owner: Node,
    pub(crate) index: u8,
}

/// One request to set or delete a test key, with its outcome.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Write {
    pub(crate) time: Span,
    /// The value that was written, or `None` for a deletion.
    pub(crate) value: Option<Value>,
    pub(crate) outcome: RequestOutcome,
}

/// One read of test keys, as one agent returned them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Read {
    pub(crate) observer: Node,
    pub(crate) time: Span,
    /// Whether the values come from an event stream rather than from a request.
    pub(crate) is_from_events: bool,
    /// The key that was read, or `None` for all keys of all hosts.
    pub(crate) key: Option<Key>,
    /// The keys that exist, sorted.
    pub(crate) values: Vec<(Key, Value)>,
}

/// One request to publish a message to the test topic, with its outcome.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Publication {
    pub(crate) time: Span,
    pub(crate) outcome: RequestOutcome,
}

/// An event that a subscriber received from the test topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Delivery {
    /// A message, identified by its position in the sequence of messages that its publisher sent.
    Message(usize),
    /// A notice that the subscriber missed messages, with the count of missed messages if the agent knows it.
    Gap(Option<usize>),
}

/// One measurement of an agent's memory, file descriptors and disk use.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ResourceSample {
    pub(crate) time: ElapsedSecs,
    pub(crate) memory_kib: u64,
    pub(crate) open_fd_count: u64,
    pub(crate) disk_kib: u64,
}

/// One line of the run's timeline. An event whose `node` is `None` concerns all nodes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TimelineEvent {
    pub(crate) time: ElapsedSecs,
    pub(crate) node: Option<Node>,
    pub(crate) text: String,
}

/// The text of the only process failure that is not a timeout.
pub(crate) const UNEXPECTED_EXIT: &str = "exited unexpectedly";

/// Everything that a fault test recorded: the active faults, the clients' requests and the agents' responses.
/// The guarantees are checked against this record alone.
#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    pub(crate) condition_spans: BTreeMap<ClusterCondition, Vec<Span>>,
    pub(crate) instances: BTreeMap<Port, Instance>,
    pub(crate) events: Vec<TimelineEvent>,
    pub(crate) lookups: Vec<Lookup>,
    pub(crate) routes: Vec<Route>,
    /// The writes to each key, in order. They never overlap, because each key has only one writing client.
    pub(crate) writes: BTreeMap<Key, Vec<Write>>,
    pub(crate) reads: Vec<Read>,
    pub(crate) publications: BTreeMap<Node, Vec<Publication>>,
    /// The topic events received, each with its arrival time, keyed by subscriber and publisher.
    pub(crate) deliveries: BTreeMap<(Node, Node), Vec<(ElapsedSecs, Delivery)>>,
    /// The resource measurements of each agent process, keyed by node and process ID.
    pub(crate) resource_samples: BTreeMap<(Node, u32), Vec<ResourceSample>>,
    /// The cases in which an agent exited unexpectedly, ignored SIGTERM, or kept refusing a request.
    pub(crate) process_failures: Vec<TimelineEvent>,
    /// The wall-clock time at which the run began.
    pub(crate) started_at: Option<SystemTime>,
    /// The time after which answers are not judged, because the writes that explain them may be unrecorded.
    pub(crate) ended_at: ElapsedSecs,
}

impl History {
    /// Records that `condition` holds from `start` to `end`. A condition's spans must be added in the order
    /// of their starts.
    pub(crate) fn add_span(&mut self, condition: ClusterCondition, start: ElapsedSecs, end: ElapsedSecs) {
        let spans = self.condition_spans.entry(condition).or_default();
        match spans.last_mut() {
            Some(last_span) if last_span.end >= start => last_span.end = last_span.end.max(end),
            _ => spans.push(Span { start, end }),
        }
    }

    pub(crate) fn spans_for(&self, condition: ClusterCondition) -> &[Span] {
        self.condition_spans.get(&condition).map_or(&[], Vec::as_slice)
    }

    /// Returns the times at which `condition` held.
    pub(crate) fn times(&self, condition: ClusterCondition) -> TimeSet {
        self.spans_for(condition).iter().copied().collect()
    }

    /// Returns the times at which `condition` held for some host.
    pub(crate) fn times_on_any_host(&self, condition: fn(Node) -> ClusterCondition) -> TimeSet {
        HOSTS.into_iter().map(|host| self.times(condition(host))).collect()
    }
}

/// The history of a run and its clock, shared by all threads of the run.
pub(crate) struct HistoryRecorder {
    started_at: Instant,
    history: Mutex<History>,
}

impl HistoryRecorder {
    pub(crate) fn new() -> Self {
        let history = History { started_at: Some(SystemTime::now()), ..History::default() };
        Self { started_at: Instant::now(), history: Mutex::new(history) }
    }

    pub(crate) fn now(&self) -> ElapsedSecs {
        self.started_at.elapsed().as_secs_f64()
    }

    pub(crate) fn lock_history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("a panic ends the process")
    }

    /// Runs `operation`, and returns the span of time that it took along with its result.
    pub(crate) fn run_timed<T>(&self, operation: impl FnOnce() -> T) -> (Span, T) {
        let start = self.now();
        let result = operation();
        (Span { start, end: self.now() }, result)
    }

    /// Records that `condition` holds from now until [`end_condition`](Self::end_condition) is called.
    pub(crate) fn begin_condition(&self, condition: ClusterCondition) {
        self.begin_conditions(&[condition]);
    }

    pub(crate) fn end_condition(&self, condition: ClusterCondition) {
        self.end_conditions(&[condition]);
    }

    /// Begins all of `conditions` at the same instant.
    pub(crate) fn begin_conditions(&self, conditions: &[ClusterCondition]) {
        let mut history = self.lock_history();
        let now = self.now();
        for &condition in conditions {
            history.add_span(condition, now, DISTANT_FUTURE);
        }
    }

    /// Ends all of `conditions` at the same instant.
    pub(crate) fn end_conditions(&self, conditions: &[ClusterCondition]) {
        let mut history = self.lock_history();
        let now = self.now();
        for condition in conditions {
            if let Some(last_span) =
                history.condition_spans.get_mut(condition).and_then(|spans| spans.last_mut())
            {
                last_span.end = last_span.end.min(now);
            }
        }
    }

    /// Records that `conditions` hold while `action` runs.
    pub(crate) fn record_during<T>(&self, conditions: &[ClusterCondition], action: impl FnOnce() -> T) -> T {
        self.begin_conditions(conditions);
        let result = action();
        self.end_conditions(conditions);
        result
    }

    pub(crate) fn is_condition_active(&self, condition: ClusterCondition) -> bool {
        self.lock_history().spans_for(condition).last().is_some_and(|last_span| last_span.end > self.now())
    }

    pub(crate) fn log_event(&self, node: Option<Node>, text: impl Into<String>) {
        self.lock_history().events.push(TimelineEvent { time: self.now(), node, text: text.into() });
    }

    pub(crate) fn record_process_failure(&self, node: Node, text: &str) {
        let event = TimelineEvent { time: self.now(), node: Some(node), text: text.to_owned() };
        self.lock_history().process_failures.push(event);
    }

    /// Records a new instance, and returns the unique port allocated to it.
    pub(crate) fn allocate_instance(&self, instance: Instance) -> Port {
        let instances = &mut self.lock_history().instances;
        let port = instances.last_key_value().map_or(10_000, |(port, _)| port + 1);
        instances.insert(port, instance);
        port
    }
}
