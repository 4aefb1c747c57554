//! Scenarios: what happens to a cluster, as data. A file describes a scenario, or a seed draws it. The same scenario
//! always gives the same run.
//!
//! A scenario has three parts. In the **chaos**, things go wrong, as its steps say. At its end all faults end, and
//! crashed nodes start again. In the **load**, nothing goes wrong, and steps write. In the **calm**, nothing is
//! written, and all that is promised for such a time has to come true. A [checker](crate::checker) looks at every step
//! of all three.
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

mod actions;
mod file;
mod run;
mod step;
mod validate;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_core::{Config, Mode, RequestPolicy, RumorSpread};

pub use crate::observer::{
    Convergence, CrashDetection, Disturbance, Measurements, RequestResult, Traffic, WriteSpread,
};
pub use file::{ScenarioFile, Setup};
pub use run::{Outcome, run, run_with_trace};
pub use step::{Action, LossDirection, Step, StreamFaultKind, WritePrecondition};

/// What happens to a cluster. Times count from the start of the first node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Scenario {
    /// What the scenario shows.
    pub name: String,
    /// The seed of all chance in the run.
    #[serde(default = "defaults::one")]
    pub seed: u64,
    /// How many nodes start, one soon after the other.
    pub nodes: usize,
    /// How many of them are the seeds of all nodes. These are the first ones.
    #[serde(default = "defaults::few")]
    pub seeds: usize,
    /// Which nodes may gossip with which.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shape: Topology,
    /// How nodes gossip in their rounds: `push-pull`, `push` or `pull`.
    #[serde(default, with = "mode", skip_serializing_if = "is_default")]
    pub mode: Mode,
    /// How rumors spread: `ring` by default, or `off`, `blind-counter-3` and so on.
    #[serde(default, with = "mongering", skip_serializing_if = "is_default")]
    pub mongering: RumorSpread,
    /// The gossip interval.
    #[serde(default = "defaults::second", with = "span")]
    pub interval: Duration,
    /// With how many nodes a node gossips in each interval.
    #[serde(default = "defaults::few")]
    pub fanout: usize,
    /// How many bytes a datagram has at most.
    #[serde(default = "defaults::datagram")]
    pub datagram: usize,
    /// How many bytes of keys and values a node may have.
    #[serde(default = "defaults::max_bytes")]
    pub max_bytes: usize,
    /// How many nodes a node may know. In a larger cluster, not all nodes can know each other.
    #[serde(default = "defaults::max_nodes")]
    pub max_nodes: usize,
    /// How old a tombstone becomes before its owner collects it.
    #[serde(default = "defaults::grace", with = "span")]
    pub grace: Duration,
    /// After how long a node that is gone is forgotten.
    #[serde(default = "defaults::forget_after", with = "span")]
    pub forget_after: Duration,
    /// How long nodes keep what they publish at least.
    #[serde(
        default = "defaults::retention",
        with = "span",
        skip_serializing_if = "defaults::is_usual_retention"
    )]
    pub retention: Duration,
    /// Whether nodes have disks.
    #[serde(default)]
    pub disk: bool,
    /// How much too fast the clocks of the first nodes run, in millionths.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drift: Vec<i32>,
    /// The shortest and the longest time that a datagram travels.
    #[serde(default = "defaults::latency", with = "spans")]
    pub latency: (Duration, Duration),
    /// The mean of a further delay during the chaos, which is exponentially distributed.
    #[serde(default, with = "span", skip_serializing_if = "is_default")]
    pub tail: Duration,
    /// How long the chaos lasts.
    #[serde(with = "span")]
    pub chaos: Duration,
    /// How long the load lasts.
    #[serde(default, with = "span", skip_serializing_if = "is_default")]
    pub load: Duration,
    /// What happens, in order of time.
    #[serde(default, rename = "step")]
    pub steps: Vec<Step>,
}

/// Which nodes may gossip with which.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Topology {
    /// All nodes gossip with all others.
    #[default]
    Full,
    /// Each node gossips with the two beside it.
    Ring,
    /// Each node gossips with the two beside it. The nodes at the ends have only one.
    Line,
    /// All nodes gossip with the first one alone.
    Star,
}

/// Why a scenario cannot be run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScenarioError {
    /// The text is no scenario in TOML. The message says where.
    #[error("{0}")]
    Syntax(String),
    /// A value is out of its range.
    #[error("{what} is {given}: {bound}")]
    Range {
        /// Which value.
        what: &'static str,
        /// What was given.
        given: String,
        /// What is allowed.
        bound: String,
    },
    /// A step has a value that is not allowed.
    #[error("step {number}, {name} at {at}: {what} is {given}: {bound}")]
    Step {
        /// The number of the step, from one on.
        number: usize,
        /// The name of its action.
        name: &'static str,
        /// When it happens.
        at: String,
        /// Which value.
        what: &'static str,
        /// What was given.
        given: String,
        /// What is allowed.
        bound: String,
    },
}

impl Scenario {
    /// Reads a scenario from TOML. [`ScenarioFile::parse`] also accepts the keys of [`Setup`].
    ///
    /// # Errors
    /// The text is no scenario, or has a value that is not allowed.
    #[inline] // So callers compile TOML. It would be a third of this crate, which tests optimise.
    pub fn parse(text: &str) -> Result<Self, ScenarioError> {
        let scenario: Self = toml::from_str(text)
            .map_err(|error| ScenarioError::Syntax(error.to_string().trim().to_owned()))?;
        scenario.validated()
    }

    /// Checks all values, and sorts the steps by time.
    fn validated(mut self) -> Result<Self, ScenarioError> {
        self.validate()?;
        self.steps.sort_by_key(|step| step.at);
        Ok(self)
    }

    /// The scenario in TOML.
    ///
    /// # Panics
    /// Never: every scenario can be written.
    #[must_use]
    #[inline] // As `parse`.
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("a scenario is text, numbers and lists")
    }

    /// The configuration of each node.
    pub(crate) fn node_config(&self) -> Config {
        Config {
            mode: self.mode,
            mongering: self.mongering,
            interval: self.interval,
            fanout: self.fanout,
            datagram: self.datagram,
            max_bytes: self.max_bytes,
            max_nodes: self.max_nodes,
            grace: self.grace,
            forget_after: self.forget_after,
            retention: self.retention,
            durable: self.disk,
            requests: RequestPolicy::Keys(vec!["k*".to_owned()]),
            // So few that nodes use them up.
            rumor_datagrams: 32,
            topic_datagrams: 32,
            ..Config::new("lab")
        }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// What a scenario has where its text says nothing.
pub mod defaults {
    use std::time::Duration;

    pub(super) fn one() -> u64 {
        1
    }
    pub(super) fn few() -> usize {
        1
    }
    pub(super) fn second() -> Duration {
        Duration::from_secs(1)
    }
    pub(super) fn datagram() -> usize {
        1_200
    }
    /// What the nodes of a scenario write comes near this bound. A bound that no node comes near is never broken.
    #[must_use]
    pub fn max_bytes() -> usize {
        256 << 10
    }
    /// How many nodes each one may know.
    #[must_use]
    pub fn max_nodes() -> usize {
        20_000
    }
    /// How long tombstones are kept.
    #[must_use]
    pub fn grace() -> Duration {
        Duration::from_secs(3_600)
    }
    /// After how long an unreachable node is forgotten.
    #[must_use]
    pub fn forget_after() -> Duration {
        Duration::from_secs(24 * 3_600)
    }
    /// How long messages on topics are kept.
    #[must_use]
    pub fn retention() -> Duration {
        Duration::from_secs(60)
    }
    pub(super) fn is_usual_retention(retention: &Duration) -> bool {
        *retention == self::retention()
    }
    pub(super) fn latency() -> (Duration, Duration) {
        (Duration::from_millis(1), Duration::from_millis(10))
    }
}

/// Durations as `500ms`, `1s`, `2m`.
pub(crate) mod span {
    use std::time::Duration;

    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(span: &Duration, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(&humantime::format_duration(*span))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Duration, D::Error> {
        parse(&String::deserialize(input)?).map_err(D::Error::custom)
    }

    pub(super) fn parse(text: &str) -> Result<Duration, String> {
        humantime::parse_duration(text)
            .map_err(|_| format!("`{text}` is no duration: write it as 500ms, 1s or 2m"))
    }
}

mod spans {
    use std::time::Duration;

    use serde::de::Error as _;
    use serde::ser::SerializeTuple as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(spans: &(Duration, Duration), out: S) -> Result<S::Ok, S::Error> {
        let mut tuple = out.serialize_tuple(2)?;
        tuple.serialize_element(&humantime::format_duration(spans.0).to_string())?;
        tuple.serialize_element(&humantime::format_duration(spans.1).to_string())?;
        tuple.end()
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<(Duration, Duration), D::Error> {
        let (least, most) = <(String, String)>::deserialize(input)?;
        let parse = |text: &str| super::span::parse(text).map_err(D::Error::custom);
        Ok((parse(&least)?, parse(&most)?))
    }
}

mod mode {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};
    use tidings_core::Mode;

    pub(super) fn serialize<S: Serializer>(mode: &Mode, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(mode)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Mode, D::Error> {
        let text = String::deserialize(input)?;
        text.parse().map_err(|_| D::Error::custom(format!("`{text}` is no mode: push-pull, push or pull")))
    }
}

mod mongering {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};
    use tidings_core::RumorSpread;

    pub(super) fn serialize<S: Serializer>(mongering: &RumorSpread, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(mongering)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<RumorSpread, D::Error> {
        String::deserialize(input)?.parse().map_err(D::Error::custom)
    }
}

// Earlier names, which programs may still use.
#[doc(hidden)]
pub use {
    LossDirection as Way, StreamFaultKind as Streams, Topology as Shape, WritePrecondition as Expected,
};
