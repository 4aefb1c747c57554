//! The record of a run: what was true, and what the agents answered.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

/// Seconds since the start of the run.
pub(crate) type ElapsedSecs = f64;

/// A closed interval of time.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Span {
    pub(crate) start: ElapsedSecs,
    pub(crate) end: ElapsedSecs,
}

impl Span {
    /// Returns this span, extended `seconds` into the past.
    pub(crate) fn extend_back(self, seconds: f64) -> Self {
        Self { start: self.start - seconds, end: self.end }
    }
}

/// An agent's name. The first few are the permanent hosts, and all later ones are short-lived pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Node(pub(crate) usize);

/// The permanent nodes, which are also the seeds.
pub(crate) const HOSTS: [Node; 5] = [Node(0), Node(1), Node(2), Node(3), Node(4)];

impl Node {
    pub(crate) fn is_pod(self) -> bool {
        !HOSTS.contains(&self)
    }

    /// Returns the permanent node with this name.
    pub(crate) fn from_host_name(name: &str) -> Option<Self> {
        HOSTS.into_iter().find(|host| host.to_string() == name)
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", if self.is_pod() { "pod" } else { "host" }, self.0)
    }
}

/// Identifies a service instance. Every instance of a run has its own port, because DNS answers contain no other ID.
pub(crate) type Port = u16;

/// Something that is true during parts of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Condition {
    /// The agent has been started, and not yet told to stop.
    Running(Node),
    /// The agent runs the previous release, whose own answers are not judged.
    PreviousRelease(Node),
    /// The agent is stopped for longer than the failure detector has to tolerate.
    Paused(Node),
    /// The node is on the smaller side of a partition.
    Isolated(Node),
    /// The node's link is slow, or drops long packets.
    Degraded(Node),
    /// Packets are lost at random.
    PacketLoss,
    /// The node's limits are too low to hold another node's ballast.
    LowLimits(Node),
    /// The node owns megabytes of extra keys.
    Ballast(Node),
    /// The observer's status says that the owner exceeds its limits.
    Rejecting { observer: Node, owner: Node },
    /// The node's journal was damaged, and the node reported it.
    ReportedLoss(Node),
    /// Another node runs at the address of this dead one.
    Replaced(Node),
    /// The instance is certainly registered and healthy.
    Healthy(Port),
    /// The instance may be healthy. This differs from `Healthy` while a request has an unknown outcome.
    MaybeHealthy(Port),
    /// The machine was too busy to run the test on time.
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

/// How an answer lists an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListedHealth {
    Live,
    /// Offered to clients in an answer that is marked as doubtful.
    Fallback,
    NotLive,
}

#[derive(Debug)]
pub(crate) struct Lookup {
    pub(crate) observer: Node,
    pub(crate) interface: LookupInterface,
    pub(crate) service: &'static str,
    pub(crate) time: Span,
    /// The listed instances, or why there was no list.
    pub(crate) answer: Result<BTreeMap<Port, ListedHealth>, String>,
}

/// What a client knows about the effect of its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestOutcome {
    Acknowledged,
    Refused,
    Unknown,
}

/// A value, which is its owner's unique sequence number padded to a length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Value {
    pub(crate) number: u32,
    pub(crate) len: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) owner: Node,
    pub(crate) index: u8,
}

#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) time: Span,
    /// `None` for a deletion.
    pub(crate) value: Option<Value>,
    pub(crate) outcome: RequestOutcome,
}

/// All keys of all hosts, as one agent returned them.
#[derive(Debug)]
pub(crate) struct Read {
    pub(crate) observer: Node,
    pub(crate) time: Span,
    pub(crate) values: BTreeMap<Key, Value>,
}

#[derive(Debug)]
pub(crate) struct Publication {
    pub(crate) time: Span,
    pub(crate) outcome: RequestOutcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// The index of a message among its publisher's publications.
    Message(usize),
    /// How many messages were missed, if that is known.
    Gap(Option<usize>),
}

/// The resources that an agent uses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    pub(crate) time: ElapsedSecs,
    pub(crate) memory_kib: u64,
    pub(crate) descriptors: u64,
    pub(crate) disk_kib: u64,
}

/// A line of the timeline. An event without a node concerns all nodes.
#[derive(Debug)]
pub(crate) struct TimelineEvent {
    pub(crate) time: ElapsedSecs,
    pub(crate) node: Option<Node>,
    pub(crate) text: String,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) condition_spans: BTreeMap<Condition, Vec<Span>>,
    pub(crate) instances: BTreeMap<Port, Instance>,
    pub(crate) events: Vec<TimelineEvent>,
    pub(crate) lookups: Vec<Lookup>,
    /// Each key has one client, which writes sequentially.
    pub(crate) writes: BTreeMap<Key, Vec<Write>>,
    pub(crate) reads: Vec<Read>,
    pub(crate) publications: BTreeMap<Node, Vec<Publication>>,
    /// What arrived and when, by subscriber and publisher.
    pub(crate) deliveries: BTreeMap<(Node, Node), Vec<(ElapsedSecs, Delivery)>>,
    /// By node and process ID.
    pub(crate) resource_samples: BTreeMap<(Node, u32), Vec<Sample>>,
    /// Agents that exited without being told to, or that did not exit or start when told.
    pub(crate) process_failures: Vec<TimelineEvent>,
    pub(crate) ended_at: ElapsedSecs,
}

impl History {
    /// Records that `condition` holds from `start` to `end`. A condition's spans must be added in the order of their starts.
    pub(crate) fn add_span(&mut self, condition: Condition, start: ElapsedSecs, end: ElapsedSecs) {
        let spans = self.condition_spans.entry(condition).or_default();
        match spans.last_mut() {
            Some(last) if last.end >= start => last.end = last.end.max(end),
            _ => spans.push(Span { start, end }),
        }
    }

    pub(crate) fn spans_for(&self, condition: Condition) -> &[Span] {
        self.condition_spans.get(&condition).map_or(&[], Vec::as_slice)
    }

    /// Returns whether `condition` held at some moment of `window`.
    pub(crate) fn was_true_during(&self, condition: Condition, window: Span) -> bool {
        self.spans_for(condition).iter().any(|span| span.start <= window.end && window.start <= span.end)
    }

    /// Returns whether `condition` held throughout `window`.
    pub(crate) fn was_true_throughout(&self, condition: Condition, window: Span) -> bool {
        self.spans_for(condition).iter().any(|span| span.start <= window.start && window.end <= span.end)
    }

    /// Returns whether `condition` held for some host at some moment of `window`.
    pub(crate) fn was_true_on_any_host(&self, condition: fn(Node) -> Condition, window: Span) -> bool {
        HOSTS.into_iter().any(|host| self.was_true_during(condition(host), window))
    }

    /// Writes the history as text, with one record on each line for the sake of `grep`.
    pub(crate) fn save(&self, path: &Path) -> io::Result<()> {
        fn write_records(
            out: &mut BufWriter<File>,
            kind: &str,
            records: impl IntoIterator<Item: fmt::Debug>,
        ) -> io::Result<()> {
            records.into_iter().try_for_each(|record| writeln!(out, "{kind} {record:.3?}"))
        }
        let mut out = BufWriter::new(File::create(path)?);
        write_records(&mut out, "condition", &self.condition_spans)?;
        write_records(&mut out, "instance", &self.instances)?;
        write_records(&mut out, "lookup", &self.lookups)?;
        write_records(&mut out, "writes", &self.writes)?;
        write_records(&mut out, "read", &self.reads)?;
        write_records(&mut out, "publications", &self.publications)?;
        write_records(&mut out, "deliveries", &self.deliveries)?;
        write_records(&mut out, "samples", &self.resource_samples)?;
        out.flush()
    }
}

/// The history and the clock, shared by all threads of a run.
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

    /// Runs `operation`, and returns when it ran along with its result.
    pub(crate) fn run_timed<T>(&self, operation: impl FnOnce() -> T) -> (Span, T) {
        let start = self.now();
        let result = operation();
        (Span { start, end: self.now() }, result)
    }

    /// Records that `condition` holds until it is ended.
    pub(crate) fn begin_condition(&self, condition: Condition) {
        self.lock_history().add_span(condition, self.now(), ElapsedSecs::INFINITY);
    }

    pub(crate) fn end_condition(&self, condition: Condition) {
        if let Some(last) =
            self.lock_history().condition_spans.get_mut(&condition).and_then(|spans| spans.last_mut())
        {
            last.end = last.end.min(self.now());
        }
    }

    pub(crate) fn is_active(&self, condition: Condition) -> bool {
        self.lock_history().spans_for(condition).last().is_some_and(|last| last.end > self.now())
    }

    pub(crate) fn log_event(&self, node: Option<Node>, text: impl Into<String>) {
        self.lock_history().events.push(TimelineEvent { time: self.now(), node, text: text.into() });
    }

    pub(crate) fn record_process_failure(&self, node: Node, text: &str) {
        let event = TimelineEvent { time: self.now(), node: Some(node), text: text.to_owned() };
        self.lock_history().process_failures.push(event);
    }

    /// Allocates the port of a new instance.
    pub(crate) fn allocate_instance(&self, node: Node, service: &'static str) -> Port {
        let instances = &mut self.lock_history().instances;
        let port = instances.last_key_value().map_or(10_000, |(port, _)| port + 1);
        instances.insert(port, Instance { node, service });
        port
    }
}
