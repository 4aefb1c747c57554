//! The record of a run: what was actually true, and what the agents answered.
//!
//! The fault injector records the ground truth as [`ClusterCondition`]s that hold over spans of time. The
//! workload records every request with its result. Both write through a shared [`HistoryRecorder`]. After the
//! run, the checker compares the responses with the ground truth.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

/// A point in time, as the number of seconds since the start of the run.
pub(crate) type ElapsedSecs = f64;

/// A closed interval of time.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Span {
    pub(crate) start: ElapsedSecs,
    pub(crate) end: ElapsedSecs,
}

impl Span {
    /// Returns this span, extended `seconds` into the past.
    pub(crate) fn extend_into_past(self, seconds: f64) -> Self {
        Self { start: self.start - seconds, end: self.end }
    }
}

/// A node of the test cluster, identified by a number from which its name is derived. The first five nodes
/// are permanent ("hosts"). All later nodes are short-lived ("pods").
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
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
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ClusterCondition {
    /// The agent has been started, and the test has not yet signalled it to stop.
    Running(Node),
    /// The agent runs the previous release, so the checker ignores its answers.
    PreviousRelease(Node),
    /// The agent is suspended with SIGSTOP for so long that other nodes may rightly declare it unreachable.
    Paused(Node),
    /// The node is on the smaller side of a partition.
    Isolated(Node),
    /// The node's link has low bandwidth, drops large packets, or resets or refuses TCP connections.
    Degraded(Node),
    /// The router drops a share of all packets at random.
    PacketLoss,
    /// The node's limit on state size is too low to hold the megabytes of filler keys (ballast) that another
    /// node may own.
    LowLimits(Node),
    /// The node owns megabytes of extra keys (ballast), which exist only to create load.
    Ballast(Node),
    /// The `observer` node reports in its status that it rejects the updates of the `owner` node, because
    /// they exceed the observer's size limit.
    Rejecting { observer: Node, owner: Node },
    /// The node's journal was damaged and the node reported the damage, so its earlier writes may be lost.
    ReportedLoss(Node),
    /// The node is dead, and another node now runs at its address.
    Replaced(Node),
    /// The instance on this port is known to be registered and healthy.
    Healthy(Port),
    /// The instance on this port may be healthy. Unlike `Healthy`, this also holds while a request that
    /// changes the instance's health has an unknown outcome.
    MaybeHealthy(Port),
    /// The machine that runs the test was too busy to schedule the test's threads on time.
    Stall,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Instance {
    pub(crate) node: Node,
    pub(crate) service: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LookupInterface {
    Http,
    Dns,
    Consul,
}

/// The health of a service instance, as reported in the response to a lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListedHealth {
    Live,
    /// DNS returns the instance as a last resort, in an answer that marks the instance's health as uncertain.
    Fallback,
    NotLive,
}

/// One service lookup at an agent, with its result.
#[derive(Debug)]
pub(crate) struct Lookup {
    pub(crate) observer: Node,
    pub(crate) interface: LookupInterface,
    pub(crate) service: &'static str,
    pub(crate) time: Span,
    /// The health of each listed instance by port, or the error message if the lookup failed.
    pub(crate) answer: Result<BTreeMap<Port, ListedHealth>, String>,
}

/// Whether a request took effect, as far as its client can tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestOutcome {
    Acknowledged,
    Refused,
    Unknown,
}

/// The value of a test key: a sequence number, padded to `len` bytes. The node that owns the key never uses a
/// number twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Value {
    pub(crate) number: u32,
    pub(crate) len: usize,
}

/// A test key, which its owner stores under the name `data/INDEX`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) owner: Node,
    pub(crate) index: u8,
}

/// One request to set or delete a test key, with its outcome.
#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) time: Span,
    /// The value that was written, or `None` for a deletion.
    pub(crate) value: Option<Value>,
    pub(crate) outcome: RequestOutcome,
}

/// One read of the test keys of all hosts, as one agent returned them.
#[derive(Debug)]
pub(crate) struct Read {
    pub(crate) observer: Node,
    pub(crate) time: Span,
    pub(crate) values: BTreeMap<Key, Value>,
}

/// One request to publish a message to the test topic, with its outcome.
#[derive(Debug)]
pub(crate) struct Publication {
    pub(crate) time: Span,
    pub(crate) outcome: RequestOutcome,
}

/// An event that a subscriber received from the test topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// A message, identified by its position in the sequence of messages that its publisher sent.
    Message(usize),
    /// A notice that the subscriber missed messages, with the count of missed messages if the agent knows it.
    Gap(Option<usize>),
}

/// One measurement of an agent's memory, file descriptors and disk use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResourceSample {
    pub(crate) time: ElapsedSecs,
    pub(crate) memory_kib: u64,
    pub(crate) open_fd_count: u64,
    pub(crate) disk_kib: u64,
}

/// One line of the run's timeline. An event whose `node` is `None` concerns all nodes.
#[derive(Debug)]
pub(crate) struct TimelineEvent {
    pub(crate) time: ElapsedSecs,
    pub(crate) node: Option<Node>,
    pub(crate) text: String,
}

/// Everything that a fault test recorded: the active faults, the clients' requests and the agents' responses.
/// The guarantees are checked against this record alone.
#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) condition_spans: BTreeMap<ClusterCondition, Vec<Span>>,
    pub(crate) instances: BTreeMap<Port, Instance>,
    pub(crate) events: Vec<TimelineEvent>,
    pub(crate) lookups: Vec<Lookup>,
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

    /// Returns whether `condition` held at some moment of `window`.
    pub(crate) fn was_true_during(&self, condition: ClusterCondition, window: Span) -> bool {
        self.spans_for(condition).iter().any(|span| span.start <= window.end && window.start <= span.end)
    }

    /// Returns whether `condition` held throughout `window`.
    pub(crate) fn was_true_throughout(&self, condition: ClusterCondition, window: Span) -> bool {
        self.spans_for(condition).iter().any(|span| span.start <= window.start && window.end <= span.end)
    }

    /// Returns whether `condition` held for some host at some moment of `window`.
    pub(crate) fn was_true_on_any_host(&self, condition: fn(Node) -> ClusterCondition, window: Span) -> bool {
        HOSTS.into_iter().any(|host| self.was_true_during(condition(host), window))
    }

    /// Writes the history to a text file, with one record per line so that it can be searched with `grep`.
    pub(crate) fn save(&self, path: &Path) -> io::Result<()> {
        fn write_records(
            writer: &mut BufWriter<File>,
            record_kind: &str,
            records: impl IntoIterator<Item: fmt::Debug>,
        ) -> io::Result<()> {
            for record in records {
                writeln!(writer, "{record_kind} {record:.3?}")?;
            }
            Ok(())
        }
        let mut writer = BufWriter::new(File::create(path)?);
        write_records(&mut writer, "condition", &self.condition_spans)?;
        write_records(&mut writer, "instance", &self.instances)?;
        write_records(&mut writer, "lookup", &self.lookups)?;
        write_records(&mut writer, "writes", &self.writes)?;
        write_records(&mut writer, "read", &self.reads)?;
        write_records(&mut writer, "publications", &self.publications)?;
        write_records(&mut writer, "deliveries", &self.deliveries)?;
        write_records(&mut writer, "samples", &self.resource_samples)?;
        writer.flush()
    }
}

/// The history of a run and its clock, shared by all threads of the run.
pub(crate) struct HistoryRecorder {
    started_at: Instant,
    history: Mutex<History>,
}

impl HistoryRecorder {
    pub(crate) fn new() -> Self {
        Self { started_at: Instant::now(), history: Mutex::default() }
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
        self.lock_history().add_span(condition, self.now(), ElapsedSecs::INFINITY);
    }

    pub(crate) fn end_condition(&self, condition: ClusterCondition) {
        if let Some(last_span) =
            self.lock_history().condition_spans.get_mut(&condition).and_then(|spans| spans.last_mut())
        {
            last_span.end = last_span.end.min(self.now());
        }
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

    /// Records a new instance of `service` on `node`, and returns the unique port allocated to it.
    pub(crate) fn allocate_instance(&self, node: Node, service: &'static str) -> Port {
        let instances = &mut self.lock_history().instances;
        let port = instances.last_key_value().map_or(10_000, |(port, _)| port + 1);
        instances.insert(port, Instance { node, service });
        port
    }
}
