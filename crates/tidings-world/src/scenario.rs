//! Scenarios: declarative descriptions of the faults and writes that a simulated cluster goes through. A
//! scenario is read from a TOML file or generated from a random seed, and the same scenario always produces
//! the same run.
//!
//! A run has three phases. In the fault phase (`chaos`), the steps inject faults. At its end, all faults are
//! lifted and crashed nodes restart. In the load phase (`load`), there are no faults and the steps only
//! write. In the convergence phase (the "calm" in messages), nothing is written and the liveness promises
//! must be met. The checker verifies every step of all three phases.
//!
//! ```toml
//! name = "a crash between halves"
//! nodes = 6
//! chaos = "40s"
//!
//! [[step]]
//! at = "1s"
//! do = "set"
//! node = 2
//! key = "color"
//! value = "green"
//!
//! [[step]]
//! at = "10s"
//! for = "20s"
//! do = "split"
//! sides = [[0, 1, 2], [3, 4, 5]]
//! ```

mod action_execution;
mod link_limit;
mod runner;
mod shared_write;
mod step;
mod validate;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_core::{Config, Mode, RequestPolicy, RumorSpread, SeedRule};

pub use crate::run_observer::{
    Convergence, CrashDetection, Disturbance, Measurements, RequestResult, Traffic, WriteSpread,
};
pub use link_limit::LinkLimit;
pub use runner::Outcome;
pub use shared_write::SharedWrite;
pub use step::{Action, LossDirection, Step, StreamFaultKind, WritePrecondition};

/// A simulation scenario: the cluster's settings, and the timed steps that inject faults and writes. Times
/// are measured from the start of the simulation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Scenario {
    /// A short description of what the scenario tests.
    pub name: String,
    /// The seed for all random choices in the run.
    #[serde(default = "defaults::random_seed")]
    pub seed: u64,
    /// The number of initial nodes, which start in quick succession.
    pub nodes: usize,
    /// The number of seed nodes. The nodes with the lowest indices are the seeds of every node.
    #[serde(default = "defaults::seed_count")]
    pub seeds: usize,
    /// Whether a node contacts a seed whenever it sees fewer live nodes than there are seeds. Without this
    /// rule, groups of nodes that do not know each other may never merge, so convergence is checked within
    /// each group.
    #[serde(default = "defaults::seed_rule", skip_serializing_if = "defaults::is_default_seed_rule")]
    pub seed_rule: bool,
    /// When the first node starts. Faults that begin earlier are already in place when the nodes first meet.
    #[serde(default, with = "serde_duration", skip_serializing_if = "is_default")]
    pub start: Duration,
    /// The nodes that run without compression, health notices and shared keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub legacy_nodes: Vec<usize>,
    /// The topology, which determines the peers that each node may gossip with.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shape: Topology,
    /// The kind of exchange that nodes use in gossip rounds: `push-pull`, `push` or `pull`.
    #[serde(default, with = "serde_mode", skip_serializing_if = "is_default")]
    pub mode: Mode,
    /// The rumor-mongering strategy: how nodes push new updates to peers between gossip rounds. The default
    /// is `ring`. Other values include `off` and `blind-counter-3`.
    #[serde(default, with = "serde_rumor_spread", skip_serializing_if = "is_default")]
    pub mongering: RumorSpread,
    /// The time between two gossip rounds of a node.
    #[serde(default = "defaults::interval", with = "serde_duration")]
    pub interval: Duration,
    /// The number of peers that a node gossips with in each round.
    #[serde(default = "defaults::fanout")]
    pub fanout: usize,
    /// The maximum size of a datagram, in bytes.
    #[serde(default = "defaults::max_datagram_bytes")]
    pub datagram: usize,
    /// The datagrams per second that a node may send as rumors about keys.
    #[serde(default = "defaults::rumor_datagrams")]
    pub rumor_datagrams: u32,
    /// The datagrams per second that a node may send as rumors about topics.
    #[serde(default = "defaults::topic_datagrams")]
    pub topic_datagrams: u32,
    /// The maximum total size of one node's keys and values, in bytes.
    #[serde(default = "defaults::max_bytes")]
    pub max_bytes: usize,
    /// The maximum number of nodes that each node may know. In a larger cluster, not all nodes can know each
    /// other.
    #[serde(default = "defaults::max_nodes")]
    pub max_nodes: usize,
    /// How long an owner keeps a tombstone before garbage-collecting it.
    #[serde(default = "defaults::grace", with = "serde_duration")]
    pub grace: Duration,
    /// How long a node must be unreachable or departed before it is forgotten.
    #[serde(default = "defaults::forget_after", with = "serde_duration")]
    pub forget_after: Duration,
    /// The minimum time for which nodes keep the messages that they publish to topics.
    #[serde(
        default = "defaults::retention",
        with = "serde_duration",
        skip_serializing_if = "defaults::is_default_retention"
    )]
    pub retention: Duration,
    /// Whether nodes save their state to a simulated disk.
    #[serde(default)]
    pub disk: bool,
    /// How much too fast each node's clocks run, in parts per million, by node index. Nodes beyond the end of
    /// the list have no drift.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drift: Vec<i32>,
    /// The minimum and maximum one-way latency of a datagram.
    #[serde(default = "defaults::latency", with = "serde_duration_range")]
    pub latency: (Duration, Duration),
    /// The mean of an additional, exponentially distributed network delay. It applies during the fault phase,
    /// whose length is `chaos`.
    #[serde(default, with = "serde_duration", skip_serializing_if = "is_default")]
    pub tail: Duration,
    /// The duration of the fault phase, the first part of a run, in which the steps may inject faults.
    #[serde(with = "serde_duration")]
    pub chaos: Duration,
    /// The duration of the load phase, a period after the fault phase in which nodes keep writing but no
    /// faults occur.
    #[serde(default, with = "serde_duration", skip_serializing_if = "is_default")]
    pub load: Duration,
    /// The faults and writes to execute, in chronological order.
    #[serde(default, rename = "step")]
    pub steps: Vec<Step>,
    /// The limits on particular links.
    #[serde(default, rename = "link", skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<LinkLimit>,
    /// The writes of shared keys. If there are any, all nodes but the legacy ones take part in the shared keys.
    #[serde(default, rename = "shared", skip_serializing_if = "Vec::is_empty")]
    pub shared_writes: Vec<SharedWrite>,
}

/// The gossip topology of a cluster, which determines the peers that each node may gossip with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Topology {
    /// Every node gossips with every other node.
    #[default]
    Full,
    /// The nodes form a ring, and each gossips with its two neighbours.
    Ring,
    /// The nodes form a line, and each gossips with its two neighbours. The nodes at the ends have only one.
    Line,
    /// The first node is the hub, and all other nodes gossip only with the hub.
    Star,
}

/// An error that makes a scenario invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScenarioError {
    /// The text is not a valid scenario in TOML, or the node configuration is invalid. Holds the parse or
    /// validation error.
    #[error("{0}")]
    Syntax(String),
    /// A setting of the scenario is outside its allowed range.
    #[error("`{what}` is {given}: {bound}")]
    Range {
        /// The name of the invalid setting.
        what: &'static str,
        /// The rejected value, as text.
        given: String,
        /// A description of the allowed values.
        bound: String,
    },
    /// A step has an invalid value.
    #[error("step {number} (at {at}): `{what}` is {given}: {bound}")]
    Step {
        /// The position of the step in the scenario, counted from one.
        number: usize,
        /// The name of the step's action, as returned by [`Action::name`].
        name: &'static str,
        /// The time at which the step is scheduled, as text.
        at: String,
        /// The name of the invalid field.
        what: &'static str,
        /// The rejected value, as text.
        given: String,
        /// A description of the allowed values.
        bound: String,
    },
}

impl Scenario {
    /// Creates a scenario without steps, with the settings that a file has by default.
    #[must_use]
    pub fn new(name: String, nodes: usize, chaos: Duration) -> Self {
        Self {
            name,
            seed: defaults::random_seed(),
            nodes,
            seeds: defaults::seed_count(),
            seed_rule: defaults::seed_rule(),
            start: Duration::ZERO,
            legacy_nodes: Vec::new(),
            shape: Topology::default(),
            mode: Mode::default(),
            mongering: RumorSpread::default(),
            interval: defaults::interval(),
            fanout: defaults::fanout(),
            datagram: defaults::max_datagram_bytes(),
            rumor_datagrams: defaults::rumor_datagrams(),
            topic_datagrams: defaults::topic_datagrams(),
            max_bytes: defaults::max_bytes(),
            max_nodes: defaults::max_nodes(),
            grace: defaults::grace(),
            forget_after: defaults::forget_after(),
            retention: defaults::retention(),
            disk: false,
            drift: Vec::new(),
            latency: defaults::latency(),
            tail: Duration::ZERO,
            chaos,
            load: Duration::ZERO,
            steps: Vec::new(),
            links: Vec::new(),
            shared_writes: Vec::new(),
        }
    }

    /// Parses and validates a scenario in TOML.
    ///
    /// # Errors
    /// If the text is not a scenario, or contains an invalid value.
    // Inlined so that callers compile the TOML code. It would otherwise be a third of this crate, which test
    // builds optimise.
    #[inline]
    pub fn parse(text: &str) -> Result<Self, ScenarioError> {
        let scenario: Self = toml::from_str(text)
            .map_err(|error| ScenarioError::Syntax(error.to_string().trim().to_owned()))?;
        scenario.validated()
    }

    /// Validates all values, and returns the scenario with its steps sorted by time.
    fn validated(mut self) -> Result<Self, ScenarioError> {
        self.validate()?;
        self.steps.sort_by_key(|step| step.at);
        Ok(self)
    }

    /// Serialises the scenario to TOML.
    ///
    /// # Panics
    /// Never, because every scenario can be represented in TOML.
    #[must_use]
    #[inline] // For the same reason as `parse`.
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("a scenario is text, numbers and lists")
    }

    /// Returns whether a step turns the crash watch on for the node with the number `node`.
    fn has_crash_watch_at(&self, node: usize) -> bool {
        let mut actions = self.steps.iter().map(|step| &step.action);
        actions.any(|action| matches!(action, Action::CrashWatch { except } if !except.contains(&node)))
    }

    /// Returns the protocol configuration that every node of the scenario uses.
    pub(crate) fn node_config(&self) -> Config {
        Config {
            seed_rule: if self.seed_rule { SeedRule::NoSeedOrFewLive } else { SeedRule::NoSeed },
            mode: self.mode,
            mongering: self.mongering,
            interval: self.interval,
            fanout: self.fanout,
            datagram: self.datagram,
            rumor_datagrams: self.rumor_datagrams,
            topic_datagrams: self.topic_datagrams,
            max_bytes: self.max_bytes,
            max_nodes: self.max_nodes,
            grace: self.grace,
            forget_after: self.forget_after,
            retention: self.retention,
            durable: self.disk,
            requests: RequestPolicy::Keys(vec!["k*".to_owned()]),
            ..defaults::agent_config()
        }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The default values for the settings that a scenario file omits.
pub mod defaults {
    use std::time::Duration;

    use tidings_core::Config;

    pub(super) fn agent_config() -> Config {
        Config::new("lab")
    }
    pub(super) fn random_seed() -> u64 {
        1
    }
    pub(super) fn seed_count() -> usize {
        1
    }
    pub(super) fn seed_rule() -> bool {
        true
    }
    pub(super) fn is_default_seed_rule(seed_rule: &bool) -> bool {
        *seed_rule == self::seed_rule()
    }
    pub(super) fn rumor_datagrams() -> u32 {
        agent_config().rumor_datagrams
    }
    pub(super) fn topic_datagrams() -> u32 {
        agent_config().topic_datagrams
    }
    pub(super) fn fanout() -> usize {
        1
    }
    pub(super) fn interval() -> Duration {
        Duration::from_secs(1)
    }
    pub(super) fn max_datagram_bytes() -> usize {
        1_200
    }
    pub(super) fn max_bytes() -> usize {
        agent_config().max_bytes
    }
    pub(super) fn max_nodes() -> usize {
        agent_config().max_nodes
    }
    /// Returns the default time for which tombstones are kept.
    #[must_use]
    pub fn grace() -> Duration {
        Duration::from_secs(3_600)
    }
    /// Returns the default time after which an unreachable or departed node is forgotten.
    #[must_use]
    pub fn forget_after() -> Duration {
        Duration::from_secs(24 * 3_600)
    }
    /// Returns the default time for which messages on topics are kept.
    #[must_use]
    pub fn retention() -> Duration {
        Duration::from_secs(60)
    }
    pub(super) fn is_default_retention(retention: &Duration) -> bool {
        *retention == self::retention()
    }
    pub(super) fn latency() -> (Duration, Duration) {
        (Duration::from_millis(1), Duration::from_millis(10))
    }
}

/// Serde support for durations written as text, such as `500ms`, `1s` or `2m`.
pub(crate) mod serde_duration {
    use std::time::Duration;

    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&humantime::format_duration(*duration))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        parse(&String::deserialize(deserializer)?).map_err(D::Error::custom)
    }

    pub(super) fn parse(text: &str) -> Result<Duration, String> {
        humantime::parse_duration(text).map_err(|_| {
            format!("invalid duration `{text}`: expected a number with a unit, such as 500ms, 1s or 2m")
        })
    }
}

/// Serde support for a minimum and a maximum duration, written as `["1ms", "10ms"]`.
mod serde_duration_range {
    use std::time::Duration;

    use serde::de::Error as _;
    use serde::ser::SerializeTuple as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(
        range: &(Duration, Duration),
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let mut tuple = serializer.serialize_tuple(2)?;
        tuple.serialize_element(&humantime::format_duration(range.0).to_string())?;
        tuple.serialize_element(&humantime::format_duration(range.1).to_string())?;
        tuple.end()
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<(Duration, Duration), D::Error> {
        let (min, max) = <(String, String)>::deserialize(deserializer)?;
        let parse = |text: &str| super::serde_duration::parse(text).map_err(D::Error::custom);
        Ok((parse(&min)?, parse(&max)?))
    }
}

/// Serde support for a gossip mode written as text, such as `push-pull`.
mod serde_mode {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};
    use tidings_core::Mode;

    pub(super) fn serialize<S: Serializer>(mode: &Mode, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(mode)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Mode, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse()
            .map_err(|_| D::Error::custom(format!("invalid mode `{text}`: expected push-pull, push or pull")))
    }
}

/// Serde support for a rumor-mongering strategy written as text, such as `blind-counter-3`.
mod serde_rumor_spread {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};
    use tidings_core::RumorSpread;

    pub(super) fn serialize<S: Serializer>(spread: &RumorSpread, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(spread)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<RumorSpread, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}
