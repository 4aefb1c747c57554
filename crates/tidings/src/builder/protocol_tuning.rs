//! The methods of [`Builder`] that tune the protocol.
//!
//! Each sets fields of the core's `Config`, whose ranges are checked when the node starts.

use std::time::Duration;

use tidings_core::{Mode, RumorSpread, TopicOverflow};

use super::Builder;

/// # Tuning
///
/// Adjust the protocol's timing, failure detection and limits. The defaults suit most clusters.
impl Builder {
    /// Sets the gossip interval: the time between the starts of two rounds. The default is one second. All
    /// nodes of a cluster should use the same interval.
    #[must_use]
    pub fn interval(mut self, interval: Duration) -> Self {
        self.config.interval = interval;
        self
    }

    /// Sets how many live nodes this node gossips with per gossip interval. The exchanges are spread evenly
    /// over the interval. The default is one.
    #[must_use]
    pub fn fanout(mut self, fanout: usize) -> Self {
        self.config.fanout = fanout;
        self
    }

    /// Sets whether this node's gossip rounds push updates, pull them, or do both, which is the default.
    /// Nodes of one cluster may use different modes.
    #[must_use]
    pub fn mode(mut self, mode: Mode) -> Self {
        self.config.mode = mode;
        self
    }

    /// Sets for how many gossip intervals probes must fail before a node is marked as unreachable. The
    /// default is 2.
    ///
    /// A shorter stall never makes a node unreachable. A crash is detected after about this time plus one
    /// interval, provided that at least two nodes remain. A node that has lost contact with all others takes
    /// about ten intervals to mark them as unreachable, because its own network may be at fault.
    #[must_use]
    pub fn patience(mut self, intervals: u32) -> Self {
        self.config.patience = intervals;
        self
    }

    /// Sets the phi accrual threshold at which this node declares another node unreachable. The default is 8,
    /// and the range is 1 to 100.
    ///
    /// Phi is the negative logarithm of the probability that the suspected node is still running. A higher
    /// threshold detects failures later, with fewer false positives.
    #[must_use]
    pub fn threshold(mut self, phi: f64) -> Self {
        self.config.threshold = phi;
        self
    }

    /// Sets how long an unreachable or departed node remains a member before the cluster forgets it.
    ///
    /// The default is one day, and the effective time is at least sixty gossip intervals. All nodes of a
    /// cluster should use the same value.
    #[must_use]
    pub fn forget_after(mut self, duration: Duration) -> Self {
        self.config.forget_after = duration;
        self
    }

    /// Sets how long this node's tombstones are kept before they are garbage collected. The default is one
    /// hour.
    ///
    /// A node that was cut off for longer fetches this node's whole state again, so that deleted keys do not
    /// reappear.
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.config.grace = grace;
        self
    }

    /// Limits the state that this node may own: the number of keys, including tombstones, and the total bytes
    /// of keys and values.
    ///
    /// The default is 16,384 keys and 8 MiB. Writes beyond a limit are rejected. For each other node, this
    /// node accepts up to twice these limits.
    #[must_use]
    pub fn state_limits(mut self, max_keys: usize, max_bytes: usize) -> Self {
        self.config.max_keys = max_keys;
        self.config.max_bytes = max_bytes;
        self
    }

    /// Sets whether this node throttles its writes while the cluster produces more updates than it can
    /// spread. This is enabled by default, and makes writes wait as described at
    /// [`Node::set`](crate::Node::set).
    #[must_use]
    pub fn flow_control(mut self, is_enabled: bool) -> Self {
        self.config.flow_control = is_enabled;
        self
    }

    /// Sets the maximum datagram size in bytes, excluding UDP and IP headers. The default of 1,200 fits every
    /// network that can carry IPv6.
    #[must_use]
    pub fn datagram(mut self, max_bytes: usize) -> Self {
        self.config.datagram = max_bytes;
        self
    }

    /// Sets how updates are spread as rumors, which are sent at once instead of waiting for a gossip round.
    ///
    /// By default, the nodes form a ring ordered by node ID, and pass rumors along that ring. Nodes of one
    /// cluster may use different settings.
    #[must_use]
    pub fn rumors(mut self, spread: RumorSpread) -> Self {
        self.config.mongering = spread;
        self
    }

    /// Sets whether this node detects the death of another node's process within milliseconds. The default is
    /// `true`.
    ///
    /// The node keeps an idle TCP connection to two other nodes. When one closes, and that node's machine
    /// refuses both UDP and TCP on the gossip port, the cluster does not wait for the
    /// [`patience`](Self::patience). The setting has no effect with a custom transport or an in-memory network.
    #[must_use]
    pub fn crash_watch(mut self, is_enabled: bool) -> Self {
        self.config.crash_watch = is_enabled;
        self
    }

    /// Sets whether large transfers are compressed, if the peer allows that too. The default is `true`.
    ///
    /// Encryption does not hide compressed lengths. Turn compression off on all nodes if their values include
    /// both secrets and text that an eavesdropper can choose.
    #[must_use]
    pub fn compression(mut self, is_enabled: bool) -> Self {
        self.config.compression = is_enabled;
        self
    }

    /// Sets how long this node batches its own writes. The default is 20 ms.
    ///
    /// A write that follows at least this long after the previous one is sent at once, and so are others within
    /// the [`push_budget`](Self::push_budget). Any other write waits up to this long, or for the next batch if
    /// the node is busy relaying other nodes' updates.
    #[must_use]
    pub fn hold(mut self, hold: Duration) -> Self {
        self.config.hold = hold;
        self
    }

    /// Limits the datagrams per second in which this node, while it is busy, pushes each of its writes straight
    /// to all peers. The default is 2,500, and 0 turns these pushes off.
    ///
    /// Writes beyond the budget share a datagram. In a cluster of more than 65 nodes, a busy node always
    /// batches its writes for [`hold`](Self::hold).
    #[must_use]
    pub fn push_budget(mut self, datagrams_per_second: u32) -> Self {
        self.config.push_datagrams = datagrams_per_second;
        self
    }

    /// Limits the traffic that this node spends on rumors. The default is 512 datagrams and 512 KiB per
    /// second.
    ///
    /// Updates beyond the budget wait, or are left to the gossip rounds. Topic messages have a separate
    /// [`topic_budget`](Self::topic_budget).
    #[must_use]
    pub fn rumor_budget(mut self, datagrams_per_second: u32, bytes_per_second: u32) -> Self {
        self.config.rumor_datagrams = datagrams_per_second;
        self.config.rumor_bytes = bytes_per_second;
        self
    }

    /// Sets how long this node's topic messages are retained, unless they are
    /// [dropped early](Self::topic_overflow). A node that is cut off for less than this time still receives
    /// them. The default is one minute.
    #[must_use]
    pub fn retention(mut self, retention: Duration) -> Self {
        self.config.retention = retention;
        self
    }

    /// Limits the keys and bytes that this node's retained topic messages may use, in addition to its
    /// [`state_limits`](Self::state_limits).
    ///
    /// Messages are stored as keys of the node's state: one key per message, plus one per topic. The default
    /// is 8,192 keys and 2 MiB, and the limits are capped at half of the state limits.
    #[must_use]
    pub fn topic_limits(mut self, max_keys: usize, max_bytes: usize) -> Self {
        self.config.topic_keys = max_keys;
        self.config.topic_bytes = max_bytes;
        self
    }

    /// Sets what happens to a new topic message when this node has reached its
    /// [`topic_limits`](Self::topic_limits).
    ///
    /// By default, the node drops the oldest messages of the topic that holds the most, and a subscriber that
    /// has not read them gets a gap. Publishing is paced to the bytes per second of the
    /// [`topic_budget`](Self::topic_budget). [`TopicOverflow::Refuse`] keeps every message for the
    /// [`retention`](Self::retention) time instead, which by default allows 136 small messages a second.
    #[must_use]
    pub fn topic_overflow(mut self, overflow: TopicOverflow) -> Self {
        self.config.topic_overflow = overflow;
        self
    }

    /// Limits the traffic that this node spends on rumors that carry topic messages. The default is 2,048
    /// datagrams and 2 MiB per second.
    #[must_use]
    pub fn topic_budget(mut self, datagrams_per_second: u32, bytes_per_second: u32) -> Self {
        self.config.topic_datagrams = datagrams_per_second;
        self.config.topic_rate = bytes_per_second;
        self
    }
}
