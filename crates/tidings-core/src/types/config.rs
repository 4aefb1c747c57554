//! The protocol settings of a node, with their defaults and allowed ranges.
//!
//! [`Config::new`] returns the defaults, and [`Config::check`] validates a modified configuration.

pub(crate) mod rumor_spread;

use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use crate::types::change_request_policy::RequestPolicy;
use crate::types::config::rumor_spread::RumorSpread;
use crate::types::key_value::Value;
use crate::types::state_size::StateSize;

const DEFAULT_PATIENCE: u32 = 2;

const HOUR: Duration = Duration::from_secs(3_600);
const YEAR: Duration = Duration::from_secs(365 * 24 * 3_600);

/// The settings of the gossip protocol for one node.
///
/// All nodes of a cluster need the same [`cluster`](Self::cluster) name, and should have the same
/// [`interval`](Self::interval). Other settings may differ between nodes.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// The name of the cluster. Every message is bound to this name, and a node rejects messages from other
    /// clusters.
    pub cluster: String,
    /// Whether the gossip rounds that this node starts push updates, pull them, or do both. Nodes of one
    /// cluster may use different modes.
    pub mode: Mode,
    /// The time from the start of one gossip round to the start of the next. A shorter interval spreads
    /// updates faster and causes more traffic. The default is one second, as in Cassandra and Serf.
    pub interval: Duration,
    /// The number of live nodes that this node gossips with in each gossip interval. The exchanges are spread
    /// evenly over the interval. The default of 1 is enough to spread every update; 3 halves the time that
    /// takes and triples the traffic.
    pub fanout: usize,
    /// The rumor mongering strategy: how this node forwards a new update immediately, without waiting for the
    /// next gossip round.
    pub mongering: RumorSpread,
    /// How long this node batches its own writes. A write that follows at least this long after the previous
    /// one is sent at once. Any other write waits up to this long, or for the next batch if the node is busy
    /// relaying other nodes' updates. With [`RumorSpread::Random`], every update waits.
    pub hold: Duration,
    /// The maximum number of rumor datagrams that this node sends per second. A rumor may only announce an
    /// update, which the receiver then requests. Those requests and their responses have a separate budget of
    /// the same size. Updates over the budget are delayed, and those delayed for long are left to the gossip
    /// rounds.
    pub rumor_datagrams: u32,
    /// The maximum number of bytes of rumors that this node sends per second. This budget works like
    /// [`rumor_datagrams`](Self::rumor_datagrams).
    pub rumor_bytes: u32,
    /// The maximum number of datagrams per second for rumors about topic publications, in addition to
    /// [`rumor_datagrams`](Self::rumor_datagrams). Requests for the publications that rumors announce, and
    /// the responses to them, have a separate budget of the same size.
    pub topic_datagrams: u32,
    /// The maximum number of bytes per second for rumors about topic publications. This budget works like
    /// [`topic_datagrams`](Self::topic_datagrams).
    pub topic_rate: u32,
    /// The maximum size of a datagram in bytes, excluding the UDP and IP headers. The default of 1,200 bytes
    /// fits every network that carries IPv6, which is also why QUIC chose that size.
    pub datagram: usize,
    /// The number of other nodes' heartbeats that each SYN and ACK relays.
    ///
    /// If two peers have the same state and consider all nodes live, only the ACK relays heartbeats, at three
    /// bytes each. In a cluster of N nodes, a given node's heartbeat is relayed once every N / (`heartbeats` x
    /// `fanout`) intervals. In a large cluster, a higher value therefore detects a silent node sooner in
    /// cases where no probe detects it.
    pub heartbeats: usize,
    /// The suspicion level (phi, as in the phi accrual failure detector) at which a node is marked as
    /// unreachable. At the default of 8, the estimated probability that a running node looks this suspicious
    /// is one in a hundred million.
    pub threshold: f64,
    /// The number of gossip intervals for which probes of a node must keep failing before that node is marked
    /// as unreachable. A shorter stall never makes a node unreachable. A crash is detected after about
    /// `patience` + 1 intervals, regardless of the size of the cluster.
    pub patience: u32,
    /// Whether this node detects a peer's dead process within milliseconds, from the closed sockets that the
    /// process leaves behind. This is off by default, because the driver must support streams and
    /// [port checks](crate::Gossiper::poll_port_check).
    pub crash_watch: bool,
    /// The maximum length of a value, in bytes. A value that does not fit in a datagram is sent over a
    /// stream.
    pub max_value: usize,
    /// The maximum number of keys that one node may own, including tombstones.
    pub max_keys: usize,
    /// The maximum total size of one node's keys and values, in bytes.
    pub max_bytes: usize,
    /// The grace period for this node's tombstones, like Cassandra's `gc_grace_seconds`.
    ///
    /// When the oldest tombstone reaches this age, the node garbage-collects all tombstones that it has at
    /// that time. A peer that was away for longer receives this node's whole state again, so that no deleted
    /// key reappears. A shorter grace period saves memory, but makes these full transfers more frequent.
    pub grace: Duration,
    /// How long an unreachable or departed node stays in the member list before the whole cluster forgets it.
    /// Values below sixty gossip intervals are treated as sixty intervals.
    ///
    /// A forgotten node's death certificate is kept for twice this time, so that no stale peer brings the
    /// node back. A shorter time saves memory in clusters where nodes come and go. A forgotten node's keys
    /// are lost, unless that node has saved them to disk.
    pub forget_after: Duration,
    /// The maximum number of nodes that this node keeps state for. This limits the memory that forged
    /// messages can consume.
    pub max_nodes: usize,
    /// How long this node keeps the messages that it publishes, unless it has to
    /// [drop them early](Self::topic_overflow). A node that was disconnected for a shorter time still receives
    /// them.
    pub retention: Duration,
    /// The maximum number of keys that this node's topics may use in total. Each retained publication uses
    /// one key, and so does each topic. These keys do not count towards [`max_keys`](Self::max_keys), but the
    /// limit is capped at half of `max_keys`.
    pub topic_keys: usize,
    /// The maximum number of bytes that this node's topics may use in total. These bytes do not count towards
    /// [`max_bytes`](Self::max_bytes), but the limit is capped at half of `max_bytes`.
    pub topic_bytes: usize,
    /// What happens to a new publication when retained ones have used up [`topic_keys`](Self::topic_keys) or
    /// [`topic_bytes`](Self::topic_bytes).
    pub topic_overflow: TopicOverflow,
    /// Whether the driver saves this node's state to disk. If so,
    /// [`poll_save`](crate::Gossiper::poll_save) returns each new generation and write for saving, and
    /// they take effect only once they are saved.
    pub durable: bool,
    /// Whether this node throttles its own writes while the cluster produces more updates than gossip can
    /// spread. Without flow control, all replicas fall further and further behind for as long as the overload
    /// lasts.
    pub flow_control: bool,
    /// Which of this node's keys other nodes may change by sending it a change request. By default, all
    /// change requests are refused.
    pub requests: RequestPolicy,
    /// The rule that decides when a gossip round includes an extra exchange with a seed.
    pub seed_rule: SeedRule,
    /// The address family that this node's socket can send to. This node learns about nodes in the other
    /// address family only indirectly, through its peers.
    pub reach: AddressFamily,
    /// Whether state that is sent over a stream is compressed, if the peer also allows that. The default is
    /// `true`. Encryption does not hide compressed lengths, which depend on the content.
    pub compression: bool,
    /// Whether [health keys](crate::Key::is_health_key) overtake their owner's other writes on the way to and
    /// from this node. The default is `true`. See [`Gossiper::lookup_value`](crate::Gossiper::lookup_value).
    pub health_notices: bool,
    /// The maximum number of datagrams per second in which a busy node of a small cluster pushes its own writes
    /// straight to all peers. The default is 2,500. With 0, such writes wait for [`hold`](Self::hold).
    pub push_datagrams: u32,
}

/// What a node does with a new topic message when its space for retained messages is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum TopicOverflow {
    /// Refuse the new message, so that every accepted message is kept for the whole retention time.
    Refuse,
    /// Drop the oldest messages of the topic that holds the most, as soon as gossip has had time to spread
    /// them. A subscriber that has not read them by then gets a gap.
    #[default]
    DropOldest,
}

impl fmt::Display for TopicOverflow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Refuse => "refuse",
            Self::DropOldest => "drop-oldest",
        })
    }
}

/// The IP address family that a socket can send to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AddressFamily {
    /// Both IPv4 and IPv6 addresses.
    #[default]
    All,
    /// Only IPv4 addresses.
    V4,
    /// Only IPv6 addresses.
    V6,
}

impl AddressFamily {
    /// Returns whether a socket of this family can send a datagram to `address`.
    #[must_use]
    pub fn covers(self, address: SocketAddr) -> bool {
        match self {
            Self::All => true,
            Self::V4 => address.is_ipv4(),
            Self::V6 => address.is_ipv6(),
        }
    }
}

/// The direction in which updates flow in the gossip exchanges that a node starts. In every mode, a node
/// responds to exchanges that other nodes start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mode {
    /// Updates flow in both directions, in three messages. This is the fastest mode, and the only one in
    /// which an exchange leaves both nodes with the same state.
    #[default]
    PushPull,
    /// Updates flow to the peer, in one message. If that message shows the peer that it lacks other updates,
    /// the peer pulls them.
    Push,
    /// Updates flow from the peer, in two messages.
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
        let matches_text = |mode: &Self| mode.to_string().eq_ignore_ascii_case(text);
        [Self::PushPull, Self::Push, Self::Pull].into_iter().find(matches_text).ok_or(ParseModeError)
    }
}

/// The error returned when a string is not the name of a [`Mode`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid gossip mode: use `push`, `pull` or `push-pull`")]
pub struct ParseModeError;

/// The rule that decides when a gossip round includes an extra exchange with a seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeedRule {
    /// Contact a seed if the live peer chosen for this gossip round is not a seed, **or if there are fewer
    /// live nodes than seeds**. Without the second condition, seeds that find each other in pairs never look
    /// for the other pairs (CASSANDRA-150).
    NoSeedOrFewLive,
    /// Contact a seed only if the live peer chosen for this gossip round is not a seed. This rule can leave
    /// the cluster split, and exists only to demonstrate that.
    NoSeed,
}

/// The error returned when a [`Config`] is invalid.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum ConfigError {
    /// The cluster name is empty, is longer than 64 bytes, or contains control characters.
    #[error("invalid cluster name {0:?}: use 1 to 64 bytes of text without control characters")]
    Cluster(String),
    /// A setting is outside its allowed range.
    #[error("{what} is {given}, but must be between {least} and {most}")]
    Range {
        /// A description of the setting, for example "the gossip interval".
        what: &'static str,
        /// The rejected value, as text.
        given: String,
        /// The minimum allowed value, as text.
        least: String,
        /// The maximum allowed value, as text.
        most: String,
    },
}

impl Config {
    /// The shortest allowed gossip interval. This limits how fast a heartbeat can grow, so it also determines
    /// the highest heartbeat that a node accepts as plausible.
    pub const MIN_INTERVAL: Duration = Duration::from_millis(10);
    /// The allowed range of [`interval`](Self::interval).
    pub const INTERVAL_RANGE: RangeInclusive<Duration> = Self::MIN_INTERVAL..=HOUR;
    /// The allowed range of [`hold`](Self::hold), the batching delay of rumors.
    pub const HOLD_RANGE: RangeInclusive<Duration> = Duration::ZERO..=HOUR;
    /// The allowed range of [`grace`](Self::grace), the grace period of tombstones.
    pub const GRACE_RANGE: RangeInclusive<Duration> = Self::MIN_INTERVAL..=YEAR;
    /// The allowed range of [`forget_after`](Self::forget_after).
    pub const FORGET_AFTER_RANGE: RangeInclusive<Duration> = Self::MIN_INTERVAL..=YEAR.saturating_mul(10);
    /// The allowed range of [`fanout`](Self::fanout).
    pub const FANOUT_RANGE: RangeInclusive<usize> = 1..=32;
    /// The allowed range of the [`datagram`](Self::datagram) size, in bytes.
    pub const DATAGRAM_SIZE_RANGE: RangeInclusive<usize> = 512..=65_507;
    /// The allowed range of [`patience`](field@Self::patience), in gossip intervals.
    pub const PATIENCE_RANGE: RangeInclusive<u32> = 0..=1_000;
    /// The allowed range of [`max_keys`](Self::max_keys).
    pub const MAX_KEYS_RANGE: RangeInclusive<usize> = 1..=1 << 24;
    /// The allowed range of [`max_bytes`](Self::max_bytes): up to 4 GiB, or 256 MiB on 32-bit targets, where
    /// the limits that are derived from it must also fit in a `usize`.
    pub const MAX_BYTES_RANGE: RangeInclusive<usize> = 1..=1 << if usize::BITS < 64 { 28 } else { 32 };
    /// The allowed range of the [`retention`](Self::retention) of published messages.
    pub const RETENTION_RANGE: RangeInclusive<Duration> = Duration::from_millis(100)..=HOUR;
    /// The allowed range of [`rumor_datagrams`](Self::rumor_datagrams) and
    /// [`topic_datagrams`](Self::topic_datagrams), in datagrams per second.
    pub const RUMOR_DATAGRAMS_RANGE: RangeInclusive<u32> = 1..=100_000;
    /// The allowed range of [`rumor_bytes`](Self::rumor_bytes) and [`topic_rate`](Self::topic_rate), in bytes
    /// per second.
    pub const RUMOR_BYTES_RANGE: RangeInclusive<u32> = 1 << 10..=1 << 24;

    /// Returns the default configuration for the cluster named `cluster`.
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
            heartbeats: 8,
            threshold: 8.0,
            patience: DEFAULT_PATIENCE,
            crash_watch: false,
            max_value: Value::MAX_LEN,
            max_keys: 16_384,
            max_bytes: 8 << 20,
            grace: Duration::from_secs(3_600),
            forget_after: Duration::from_secs(24 * 3_600),
            max_nodes: 65_536,
            retention: Duration::from_secs(60),
            topic_keys: 8_192,
            topic_bytes: 2 << 20,
            topic_overflow: TopicOverflow::default(),
            durable: false,
            flow_control: true,
            requests: RequestPolicy::Keys(Vec::new()),
            seed_rule: SeedRule::NoSeedOrFewLive,
            reach: AddressFamily::All,
            compression: true,
            health_notices: true,
            push_datagrams: 2_500,
        }
    }

    /// Returns the maximum number of keys and bytes that this node's topics may use in total.
    pub(crate) fn topic_limits(&self) -> StateSize {
        let keys = self.topic_keys.min(self.max_keys / 2);
        StateSize { keys, bytes: self.topic_bytes.min(self.max_bytes / 2) }
    }

    /// Returns how long publications are kept if the topic limits allow. This is a quarter longer than the
    /// configured retention, because a node that reconnects needs a few rounds to learn about them.
    pub(crate) fn retention_with_margin(&self) -> Duration {
        self.retention + self.retention / 4
    }

    /// Returns the `patience` setting (for how many gossip intervals probes must fail before a node is marked
    /// as unreachable) as a duration.
    pub(crate) fn patience_duration(&self) -> Duration {
        self.interval * self.patience
    }

    /// Returns the silence that does not count against a node. Phi and the timeouts for silence tolerate a pause of
    /// the default patience by themselves, so this is the rest.
    pub(crate) fn excused_silence(&self) -> Duration {
        self.interval * self.patience.saturating_sub(DEFAULT_PATIENCE)
    }

    /// Returns how overdue a gossip round must be for the node to conclude that its process was paused.
    pub(crate) fn pause_detection_threshold(&self) -> Duration {
        (self.interval / 2).max(Duration::from_millis(100))
    }

    /// Returns the length above which a pause counts as sleep, after which the node doubts all its peers.
    pub(crate) fn sleep_threshold(&self) -> Duration {
        (5 * self.interval).max(Duration::from_secs(1))
    }

    /// Returns how long an unanswered exchange is remembered, so that a late response can still be used.
    pub(crate) fn exchange_lifetime(&self) -> Duration {
        10 * self.interval.max(Duration::from_millis(100))
    }

    /// Returns `forget_after`, raised to at least sixty gossip intervals so that a node is always marked as
    /// unreachable before it is forgotten.
    #[must_use]
    pub fn effective_forget_after(&self) -> Duration {
        self.forget_after.max(60 * self.interval)
    }

    /// Checks that every setting is valid.
    ///
    /// # Errors
    /// Returns an error that names the first invalid setting and its allowed values.
    pub fn check(&self) -> Result<(), ConfigError> {
        let cluster = &self.cluster;
        if cluster.is_empty() || cluster.len() > 64 || cluster.chars().any(char::is_control) {
            return Err(ConfigError::Cluster(cluster.clone()));
        }
        check_in_range("the gossip interval", &self.interval, &Self::INTERVAL_RANGE)?;
        check_in_range("the delay for batching writes (`hold`)", &self.hold, &Self::HOLD_RANGE)?;
        check_in_range(
            "the time for which deleted keys are remembered (`grace`)",
            &self.grace,
            &Self::GRACE_RANGE,
        )?;
        check_in_range(
            "the time after which an unreachable or departed node is forgotten (`forget_after`)",
            &self.forget_after,
            &Self::FORGET_AFTER_RANGE,
        )?;
        if !self.mongering.is_valid() {
            let minimum_text = "1 (for both the number of target nodes and the stop parameter K)".to_owned();
            let maximum_text = "32 target nodes, with K at most 100".to_owned();
            return Err(ConfigError::Range {
                what: "the rumor strategy",
                given: self.mongering.to_string(),
                least: minimum_text,
                most: maximum_text,
            });
        }
        check_in_range("the gossip fanout", &self.fanout, &Self::FANOUT_RANGE)?;
        check_in_range("the datagram size", &self.datagram, &Self::DATAGRAM_SIZE_RANGE)?;
        check_in_range(
            "the number of heartbeats relayed per message (`heartbeats`)",
            &self.heartbeats,
            &(1..=16),
        )?;
        check_in_range("the maximum size of a value in bytes", &self.max_value, &(1..=Value::MAX_LEN))?;
        check_in_range("the maximum number of keys per node", &self.max_keys, &Self::MAX_KEYS_RANGE)?;
        check_in_range(
            "the maximum size of a node's keys and values in bytes",
            &self.max_bytes,
            &Self::MAX_BYTES_RANGE,
        )?;
        check_in_range("the retention time of topic messages", &self.retention, &Self::RETENTION_RANGE)?;
        check_in_range("the maximum number of nodes", &self.max_nodes, &(2..=1 << 24))?;
        check_in_range(
            "the number of intervals of failed probes before a node is marked unreachable (`patience`)",
            &self.patience,
            &Self::PATIENCE_RANGE,
        )?;
        check_in_range(
            "the limit on rumor datagrams per second",
            &self.rumor_datagrams,
            &Self::RUMOR_DATAGRAMS_RANGE,
        )?;
        check_in_range("the limit on rumor bytes per second", &self.rumor_bytes, &Self::RUMOR_BYTES_RANGE)?;
        check_in_range(
            "the limit on topic datagrams per second",
            &self.topic_datagrams,
            &Self::RUMOR_DATAGRAMS_RANGE,
        )?;
        check_in_range("the limit on topic bytes per second", &self.topic_rate, &Self::RUMOR_BYTES_RANGE)?;
        check_in_range("the failure detector's phi threshold", &self.threshold, &(1.0..=100.0))
    }
}

/// Returns a [`ConfigError::Range`] that names `setting` if `value` is outside `range`.
fn check_in_range<T: fmt::Debug + PartialOrd>(
    setting: &'static str,
    value: &T,
    range: &RangeInclusive<T>,
) -> Result<(), ConfigError> {
    if range.contains(value) {
        return Ok(());
    }
    let format_value = |value: &T| format!("{value:?}");
    Err(ConfigError::Range {
        what: setting,
        given: format_value(value),
        least: format_value(range.start()),
        most: format_value(range.end()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_config_is_valid() {
        assert_eq!(Config::new("test").check(), Ok(()));
    }

    #[test]
    fn rejects_invalid_settings_and_reports_the_allowed_range() {
        let config = Config { interval: Duration::from_millis(1), ..Config::new("test") };
        assert_eq!(
            config.check().unwrap_err().to_string(),
            "the gossip interval is 1ms, but must be between 10ms and 3600s"
        );
        let config = Config { fanout: 0, ..Config::new("test") };
        assert_eq!(
            config.check().unwrap_err().to_string(),
            "the gossip fanout is 0, but must be between 1 and 32"
        );
        assert!(Config::new("a\nb").check().is_err());
    }
}
