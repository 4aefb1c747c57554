//! The settings of a node, with a reason for each default.

pub(crate) mod rumors;

use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use crate::types::config::rumors::RumorSpread;
use crate::types::entry::Value;
use crate::types::request_policy::RequestPolicy;
use crate::types::state_size::StateSize;

const HOUR: Duration = Duration::from_secs(3_600);
const YEAR: Duration = Duration::from_secs(365 * 24 * 3_600);

/// How a node gossips. All nodes of a cluster need the same [`cluster`](Self::cluster) name, and should have the same
/// [`interval`](Self::interval). Other settings may differ.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// The cluster's name. Every message is bound to it, and messages of other clusters are refused.
    pub cluster: String,
    /// Whether this node's rounds push, pull, or do both. Nodes of one cluster may have different modes.
    pub mode: Mode,
    /// The time from the start of one round to the next. A shorter interval spreads updates faster and costs more. One
    /// second is what Cassandra and Serf use.
    pub interval: Duration,
    /// Live nodes that a node gossips with in each interval, evenly spread over it. One is enough to spread everything.
    /// Three halve the time and triple the cost.
    pub fanout: usize,
    /// How updates are sent at once, beside the rounds.
    pub mongering: RumorSpread,
    /// How long this node collects its own writes before it sends them as a rumor. Updates of other nodes wait for five
    /// milliseconds at most, or for as long as this where rumors go to random nodes.
    pub hold: Duration,
    /// Datagrams that rumors may take in a second. Requests for offered updates and their answers may take as many
    /// again. Updates beyond that wait. Those that wait for long are left to the rounds.
    pub rumor_datagrams: u32,
    /// Bytes that rumors may take in a second. Otherwise as [`rumor_datagrams`](Self::rumor_datagrams).
    pub rumor_bytes: u32,
    /// Datagrams that rumors of publications may take in a second, beside those of other updates. Requests and answers
    /// may take as many again.
    pub topic_datagrams: u32,
    /// Bytes that rumors of publications may take in a second. Otherwise as
    /// [`topic_datagrams`](Self::topic_datagrams).
    pub topic_rate: u32,
    /// Largest datagram in bytes, without the headers of UDP and IP. Datagrams of 1,200 bytes pass every network that
    /// IPv6 runs on, which is why QUIC chose them too.
    pub datagram: usize,
    /// Heartbeats of other nodes that each SYN and ACK relays. If two nodes hold the same and all nodes are believed to
    /// run, only the ACK relays them, in three bytes each. The heartbeat of one node comes round every N / (heads x
    /// fan-out) intervals. So in a large cluster, more of them find a silent node sooner where no probe does.
    pub heads: usize,
    /// The phi at which a node is marked as unreachable. At 8, a running node looks like this once in a hundred million
    /// times.
    pub threshold: f64,
    /// For how many intervals probes have to fail before a node is marked as unreachable. A shorter stall makes no node
    /// unreachable. A crash is found about one interval and this time after it happens, at any number of nodes.
    pub patience: u32,
    /// Longest value in bytes. A value that does not fit a datagram travels by stream.
    pub max_value: usize,
    /// Most keys that one owner may have, tombstones included.
    pub max_keys: usize,
    /// Most bytes of keys and values that one owner may have.
    pub max_bytes: usize,
    /// How old a tombstone of this node becomes before it is collected, together with all others that the node has
    /// then. A node that was away for longer gets this node's whole state again, so that no deleted key comes back. A
    /// shorter grace saves memory, and makes that happen more often.
    pub grace: Duration,
    /// How long an unreachable or departed node stays known. After that it is forgotten, here and everywhere. Its death
    /// certificate is kept for twice as long, so that no stale peer brings the node back. Less than sixty intervals
    /// counts as sixty. A shorter time saves memory where nodes come and go. What a node wrote is lost when the node is
    /// forgotten, unless it has a disk.
    pub forget_after: Duration,
    /// Most nodes that this node remembers. This limits what forged messages can make it store.
    pub max_nodes: usize,
    /// How long what this node publishes is kept at least, so that nodes that were away for less get it.
    pub retention: Duration,
    /// Most keys that all topics of this node may have. There is a key for each publication that is kept, and one for
    /// each topic. They do not count as [`max_keys`](Self::max_keys). More than half of that counts as half.
    pub topic_keys: usize,
    /// Most bytes that all topics of this node may have, beside [`max_bytes`](Self::max_bytes). More than half of that
    /// counts as half.
    pub topic_bytes: usize,
    /// Whether the driver keeps state on disk. If so, [`poll_persist`](crate::Gossiper::poll_persist) hands out new
    /// generations and writes, and they take effect once they are saved.
    pub durable: bool,
    /// Whether this node writes less while the cluster gets more updates than it can spread. Without that, copies of
    /// all nodes' state grow ever staler for as long as it lasts.
    pub flow_control: bool,
    /// Keys of this node that other nodes may ask it to change. The default is none: the user has to allow it.
    pub requests: RequestPolicy,
    /// When a round adds an exchange with a seed.
    pub seed_rule: SeedRule,
    /// Addresses that this node's socket can send to. This node knows nodes at other addresses through third nodes.
    pub reach: AddressFamily,
}

/// Addresses that a socket can send to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AddressFamily {
    /// All addresses.
    #[default]
    All,
    /// IPv4 addresses.
    V4,
    /// IPv6 addresses.
    V6,
}

impl AddressFamily {
    /// Whether a datagram can be sent to `address`.
    #[must_use]
    pub fn covers(self, address: SocketAddr) -> bool {
        match self {
            Self::All => true,
            Self::V4 => address.is_ipv4(),
            Self::V6 => address.is_ipv6(),
        }
    }
}

/// In which direction updates go in the exchanges that a node begins. In every mode, a node answers the requests of
/// others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mode {
    /// Both ways, in three messages. This is the fastest mode, and the only one in which an exchange leaves both nodes
    /// equal.
    #[default]
    PushPull,
    /// To the other node, in one message. If that shows the receiver that it lacks something else, the receiver pulls
    /// it.
    Push,
    /// From the other node, in two messages.
    Pull,
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::PushPull => "push-pull",
            Self::Push => "push",
            Self::Pull => "pull",
        })
    }
}

impl FromStr for Mode {
    type Err = ParseModeError;

    fn from_str(text: &str) -> Result<Self, ParseModeError> {
        let named = |mode: &Self| mode.to_string().eq_ignore_ascii_case(text);
        [Self::PushPull, Self::Push, Self::Pull].into_iter().find(named).ok_or(ParseModeError)
    }
}

/// A text that names no [`Mode`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("give push, pull or push-pull")]
pub struct ParseModeError;

/// When a round adds an exchange with a seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeedRule {
    /// If the live partner of the round is no seed, **or fewer nodes are live than there are seeds**. Without the
    /// second condition, seeds that find each other in pairs never look for the other pairs (CASSANDRA-150).
    NoSeedOrFewLive,
    /// If the live partner of the round is no seed. This rule exists to show the islands that it leaves.
    NoSeed,
}

/// Why a configuration is refused.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum ConfigError {
    /// The cluster's name is empty, long, or has control characters.
    #[error("the cluster name {0:?} is not 1 to 64 bytes of text without control characters")]
    Cluster(String),
    /// A setting is out of its range.
    #[error("{what} is {given}: it must be from {least} to {most}")]
    Range {
        /// The setting.
        what: &'static str,
        /// The value that was given.
        given: String,
        /// The lowest value that works.
        least: String,
        /// The highest value that works.
        most: String,
    },
}

impl Config {
    /// The shortest interval. It limits how fast a heartbeat can grow, and so gives the bound on believable heartbeats.
    pub const MIN_INTERVAL: Duration = Duration::from_millis(10);
    /// How long an [`interval`](Self::interval) may be.
    pub const INTERVAL_RANGE: RangeInclusive<Duration> = Self::MIN_INTERVAL..=HOUR;
    /// How long updates may be [held](Self::hold).
    pub const HOLD_RANGE: RangeInclusive<Duration> = Duration::ZERO..=HOUR;
    /// How long the [`grace`](Self::grace) of tombstones may be.
    pub const GRACE_RANGE: RangeInclusive<Duration> = Self::MIN_INTERVAL..=YEAR;
    /// After how long a node may be [forgotten](Self::forget_after).
    pub const FORGET_AFTER_RANGE: RangeInclusive<Duration> = Self::MIN_INTERVAL..=YEAR.saturating_mul(10);
    /// How large the [`fanout`](Self::fanout) may be.
    pub const FANOUT_RANGE: RangeInclusive<usize> = 1..=32;
    /// How large a [`datagram`](Self::datagram) may be.
    pub const DATAGRAM_SIZE_RANGE: RangeInclusive<usize> = 512..=65_507;
    /// How much [`patience`](field@Self::patience) there may be.
    pub const PATIENCE_RANGE: RangeInclusive<u32> = 0..=1_000;
    /// How many [keys](Self::max_keys) an owner may be allowed.
    pub const MAX_KEYS_RANGE: RangeInclusive<usize> = 1..=1 << 24;
    /// How many [bytes](Self::max_bytes) an owner may be allowed.
    pub const MAX_BYTES_RANGE: RangeInclusive<usize> = 1..=1 << 32;
    /// How long publications may be [kept](Self::retention).
    pub const RETENTION_RANGE: RangeInclusive<Duration> = Duration::from_millis(100)..=HOUR;
    /// How many [datagrams](Self::rumor_datagrams) rumors may be allowed in a second.
    pub const RUMOR_DATAGRAMS_RANGE: RangeInclusive<u32> = 1..=100_000;
    /// How many [bytes](Self::rumor_bytes) rumors may be allowed in a second.
    pub const RUMOR_BYTES_RANGE: RangeInclusive<u32> = 1 << 10..=1 << 24;

    /// The recommended configuration for the cluster named `cluster`.
    #[must_use]
    pub fn new(cluster: impl Into<String>) -> Self {
        Self {
            cluster: cluster.into(),
            mode: Mode::default(),
            interval: Duration::from_secs(1),
            fanout: 1,
            mongering: RumorSpread::default(),
            hold: Duration::from_millis(20),
            rumor_datagrams: 512,
            rumor_bytes: 512 << 10,
            topic_datagrams: 2_048,
            topic_rate: 2 << 20,
            datagram: 1_200,
            heads: 8,
            threshold: 8.0,
            patience: 2,
            max_value: Value::MAX_LEN,
            max_keys: 16_384,
            max_bytes: 8 << 20,
            grace: Duration::from_secs(3_600),
            forget_after: Duration::from_secs(24 * 3_600),
            max_nodes: 65_536,
            retention: Duration::from_secs(60),
            topic_keys: 4_096,
            topic_bytes: 2 << 20,
            durable: false,
            flow_control: true,
            requests: RequestPolicy::Keys(Vec::new()),
            seed_rule: SeedRule::NoSeedOrFewLive,
            reach: AddressFamily::All,
        }
    }

    /// The most keys and bytes that all topics of this node may have.
    pub(crate) fn topic_limits(&self) -> StateSize {
        let keys = self.topic_keys.min(self.max_keys / 2);
        StateSize { keys, bytes: self.topic_bytes.min(self.max_bytes / 2) }
    }

    /// How long publications are kept if there is room. That is more than is promised, since a node that comes back needs
    /// some rounds to learn of them.
    pub(crate) fn retention_with_margin(&self) -> Duration {
        self.retention + self.retention / 4
    }

    /// The patience as a time.
    pub(crate) fn patience_duration(&self) -> Duration {
        self.interval * self.patience
    }

    /// How late a round has to be for the node to conclude that its process was paused.
    pub(crate) fn pause_threshold(&self) -> Duration {
        (self.interval / 2).max(Duration::from_millis(100))
    }

    /// How long an unanswered exchange is remembered, so that a late answer can still be used.
    pub(crate) fn exchange_lifetime(&self) -> Duration {
        10 * self.interval.max(Duration::from_millis(100))
    }

    /// How long a node that is gone stays known. Sixty intervals at least make sure that it is declared unreachable
    /// before it is forgotten.
    pub(crate) fn effective_forget_after(&self) -> Duration {
        self.forget_after.max(60 * self.interval)
    }

    /// Refuses a configuration that cannot work.
    ///
    /// # Errors
    /// The error names the setting, and what would work.
    pub fn check(&self) -> Result<(), ConfigError> {
        let cluster = &self.cluster;
        if cluster.is_empty() || cluster.len() > 64 || cluster.chars().any(char::is_control) {
            return Err(ConfigError::Cluster(cluster.clone()));
        }
        check_in_range("the interval", &self.interval, &Self::INTERVAL_RANGE)?;
        check_in_range("the time that news is held", &self.hold, &Self::HOLD_RANGE)?;
        check_in_range("the grace of tombstones", &self.grace, &Self::GRACE_RANGE)?;
        check_in_range(
            "the time after which a node is forgotten",
            &self.forget_after,
            &Self::FORGET_AFTER_RANGE,
        )?;
        if !self.mongering.is_valid() {
            let least = "one partner, one to stop".to_owned();
            let most = "32 of them, a hundred to stop".to_owned();
            return Err(ConfigError::Range {
                what: "the mongering",
                given: self.mongering.to_string(),
                least,
                most,
            });
        }
        check_in_range("the fan-out", &self.fanout, &Self::FANOUT_RANGE)?;
        check_in_range("the datagram size", &self.datagram, &Self::DATAGRAM_SIZE_RANGE)?;
        check_in_range("the number of heads", &self.heads, &(1..=16))?;
        check_in_range("the longest value", &self.max_value, &(1..=Value::MAX_LEN))?;
        check_in_range("the number of keys", &self.max_keys, &Self::MAX_KEYS_RANGE)?;
        check_in_range("the bytes of an owner", &self.max_bytes, &Self::MAX_BYTES_RANGE)?;
        check_in_range("the retention of what is published", &self.retention, &Self::RETENTION_RANGE)?;
        check_in_range("the number of nodes", &self.max_nodes, &(2..=1 << 24))?;
        check_in_range("the patience", &self.patience, &Self::PATIENCE_RANGE)?;
        check_in_range(
            "the datagrams of rumors in a second",
            &self.rumor_datagrams,
            &Self::RUMOR_DATAGRAMS_RANGE,
        )?;
        check_in_range("the bytes of rumors in a second", &self.rumor_bytes, &Self::RUMOR_BYTES_RANGE)?;
        check_in_range(
            "the datagrams of topics in a second",
            &self.topic_datagrams,
            &Self::RUMOR_DATAGRAMS_RANGE,
        )?;
        check_in_range("the bytes of topics in a second", &self.topic_rate, &Self::RUMOR_BYTES_RANGE)?;
        check_in_range("the threshold", &self.threshold, &(1.0..=100.0))
    }
}

/// Refuses a setting outside its range.
fn check_in_range<T: fmt::Debug + PartialOrd>(
    what: &'static str,
    given: &T,
    range: &RangeInclusive<T>,
) -> Result<(), ConfigError> {
    if range.contains(given) {
        return Ok(());
    }
    let text = |number: &T| format!("{number:?}");
    Err(ConfigError::Range { what, given: text(given), least: text(range.start()), most: text(range.end()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recommended_configuration_is_accepted() {
        assert_eq!(Config::new("test").check(), Ok(()));
    }

    #[test]
    fn a_refusal_names_the_range() {
        let config = Config { interval: Duration::from_millis(1), ..Config::new("test") };
        assert_eq!(
            config.check().unwrap_err().to_string(),
            "the interval is 1ms: it must be from 10ms to 3600s"
        );
        let config = Config { fanout: 0, ..Config::new("test") };
        assert_eq!(config.check().unwrap_err().to_string(), "the fan-out is 0: it must be from 1 to 32");
        assert!(Config::new("a\nb").check().is_err());
    }
}
