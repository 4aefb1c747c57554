//! Keys, values and entries: the contents of a node's key-value state.
//!
//! An [`Entry`] is a versioned value or a tombstone. This module also lists the keys that the protocol
//! reserves for itself, and defines the errors of a write.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use crate::types::node_name::impl_str_traits;
use crate::types::time::{Moment, saturating_millis};
use crate::types::version::{Revision, Version};

/// A key in a node's key-value state.
///
/// A key consists of 1 to 256 bytes of UTF-8 without control characters.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Arc<str>);

/// The error returned when a string is not a valid [`Key`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The key is empty.
    #[error("the key is empty: use a key of 1 to 256 bytes")]
    Empty,
    /// The key is longer than [`Key::MAX_LEN`].
    #[error("the key is {0} bytes long, but the limit is 256")]
    TooLong(usize),
    /// The key contains this control character.
    #[error("the key contains the control character {0:?}, which is not allowed")]
    Control(char),
}

impl Key {
    /// The maximum length of a key, in bytes.
    pub const MAX_LEN: usize = 256;
    /// The prefix of the keys that are reserved for the protocol. Applications cannot write these keys.
    pub const RESERVED_PREFIX: &'static str = "tidings/";

    /// Validates `key` and creates a key from it.
    ///
    /// # Errors
    /// Returns an error if `key` is empty, is too long, or contains a control character.
    pub fn new(key: &str) -> Result<Self, KeyError> {
        if key.is_empty() {
            return Err(KeyError::Empty);
        }
        if key.len() > Self::MAX_LEN {
            return Err(KeyError::TooLong(key.len()));
        }
        match key.chars().find(|c| c.is_control()) {
            Some(c) => Err(KeyError::Control(c)),
            None => Ok(Self(key.into())),
        }
    }

    /// The reserved key that a node writes to announce that it is leaving the cluster.
    pub(crate) const DEPARTED_KEY: &'static str = "tidings/departed";

    /// Returns [`DEPARTED_KEY`](Self::DEPARTED_KEY) as a `Key`.
    pub(crate) fn departed_key() -> Self {
        Self(Self::DEPARTED_KEY.into())
    }

    /// The reserved key under which a node saves the generations of its past incarnations. This key is never
    /// sent to other nodes.
    pub(crate) const PAST_GENERATIONS_KEY: &'static str = "tidings/lives";

    /// The reserved key under which a node publishes its description.
    pub(crate) const NODE_DESCRIPTION_KEY: &'static str = "tidings/about";

    /// The prefix of the keys that hold a node's requests to change other nodes' keys.
    pub(crate) const CHANGE_REQUEST_PREFIX: &'static str = "tidings/req/";
    /// The prefix of the keys that hold a node's responses to other nodes' requests.
    pub(crate) const CHANGE_RESPONSE_PREFIX: &'static str = "tidings/ack/";

    /// The prefix of the keys that hold the messages that a node has published.
    pub(crate) const PUBLICATION_PREFIX: &'static str = "tidings/msg/";
    /// The prefix of the keys that hold the sequence numbers that a node has assigned in each topic.
    pub(crate) const TOPIC_SEQUENCE_PREFIX: &'static str = "tidings/topic/";

    /// The reserved key under which a leaving node records its clean shutdown, which tells other nodes that
    /// the sequence numbers of its topics continue in its next incarnation. This is separate from the topic
    /// keys, because other nodes should keep the topic keys that an incarnation started with until that
    /// incarnation ends.
    pub(crate) const CLEAN_SHUTDOWN_KEY: &'static str = "tidings/ended";

    /// The prefix of the keys that hold the queries that a node sends to all nodes.
    pub(crate) const QUERY_PREFIX: &'static str = "tidings/query/";
    /// The prefix of the records of shared keys.
    pub(crate) const SHARED_RECORD_PREFIX: &'static str = "tidings/shared/";
    /// The prefix of the keys in which a node states its role for the shared keys.
    pub(crate) const SHARED_ROLE_PREFIX: &'static str = "tidings/map/";
    /// The key that marks a node as a holder of the shared keys.
    pub(crate) const SHARED_HOLDER_KEY: &'static str = "tidings/map/held";
    /// The key in which a node publishes its watermark.
    pub(crate) const SHARED_MARKER_KEY: &'static str = "tidings/map/written";

    /// Returns whether this key holds a published message.
    pub(crate) fn is_publication(&self) -> bool {
        self.0.starts_with(Self::PUBLICATION_PREFIX)
    }

    /// Returns whether this key belongs to a topic, or to a query to a topic's subscribers.
    pub(crate) fn is_topic_or_query_key(&self) -> bool {
        self.is_publication()
            || self.0.starts_with(Self::TOPIC_SEQUENCE_PREFIX)
            || self.0.starts_with(Self::QUERY_PREFIX)
            || *self.0 == *Self::CLEAN_SHUTDOWN_KEY
    }

    /// Creates a key with the reserved prefix. The key is checked only in debug builds.
    pub(crate) fn new_reserved(key: &str) -> Self {
        debug_assert!(key.starts_with(Self::RESERVED_PREFIX) && key.len() <= Self::MAX_LEN);
        Self(key.into())
    }

    /// Returns a placeholder that sorts before every valid key, for use in range queries. The placeholder is
    /// not a valid key, and does not allocate.
    pub(crate) fn lower_bound() -> Self {
        Self(Arc::default())
    }

    /// Returns the key as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether this key is reserved for the protocol, because it starts with
    /// [`RESERVED_PREFIX`](Self::RESERVED_PREFIX).
    #[must_use]
    pub fn is_reserved(&self) -> bool {
        self.0.starts_with(Self::RESERVED_PREFIX)
    }

    /// The prefix of the keys in which the library publishes its counters.
    #[doc(hidden)]
    pub const COUNTERS_PREFIX: &'static str = "_counters/";

    /// Returns whether a reader of `prefix` sees the key `name`. The counters' pages are not the program's keys, so
    /// only a prefix that names them selects them.
    #[doc(hidden)]
    #[must_use]
    pub fn is_selected(name: &str, prefix: &str) -> bool {
        name.starts_with(prefix)
            && (!name.starts_with(Self::COUNTERS_PREFIX)
                || prefix.starts_with(Self::COUNTERS_PREFIX.trim_end_matches('/')))
    }

    /// The prefix of all [health keys](Self::is_health_key).
    pub(crate) const HEALTH_PREFIX: &'static str = "service/";

    /// Returns whether this key overtakes its owner's other writes, for
    /// [lookups](crate::Gossiper::lookup_value). Such a key starts with `service/`, and has at most two slashes
    /// and 140 bytes. That covers the registrations of instances, but not their load reports.
    #[must_use]
    pub fn is_health_key(&self) -> bool {
        Self::names_health_key(&self.0)
    }

    pub(crate) fn names_health_key(key: &str) -> bool {
        key.starts_with(Self::HEALTH_PREFIX) && key.len() <= 140 && key.matches('/').count() <= 2
    }
}

impl Borrow<str> for Key {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl FromStr for Key {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        Self::new(text)
    }
}

impl_str_traits!(Key);

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.0, f)
    }
}

/// The value of a key: an immutable byte string. Cloning is cheap, because clones share the bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Value(Arc<[u8]>);

impl Value {
    /// The maximum length of a value, in bytes. [`Config`](crate::Config) can set a lower limit.
    pub const MAX_LEN: usize = 64 * 1024;

    /// Returns the value as a byte slice.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the value as a string slice, or `None` if it is not valid UTF-8.
    #[must_use]
    pub fn as_str(&self) -> Option<&str> {
        std::str::from_utf8(&self.0).ok()
    }

    /// Parses the value as a `T`. Returns `None` if the value is not valid UTF-8 or cannot be parsed.
    ///
    /// ```
    /// let value = tidings_core::Value::from("8080");
    /// assert_eq!(value.parse::<u16>(), Some(8080));
    /// assert_eq!(value.parse::<bool>(), None);
    /// ```
    #[must_use]
    pub fn parse<T: FromStr>(&self) -> Option<T> {
        self.as_str()?.parse().ok()
    }
}

impl<T: AsRef<[u8]>> From<T> for Value {
    fn from(bytes: T) -> Self {
        Self(bytes.as_ref().into())
    }
}

/// Converts without copying: the new value shares its bytes with the original.
impl From<&Self> for Value {
    fn from(value: &Self) -> Self {
        value.clone()
    }
}

impl Deref for Value {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl PartialEq<str> for Value {
    fn eq(&self, other: &str) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl PartialEq<&str> for Value {
    fn eq(&self, other: &&str) -> bool {
        *self == **other
    }
}

impl PartialEq<[u8]> for Value {
    fn eq(&self, other: &[u8]) -> bool {
        self.as_bytes() == other
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&String::from_utf8_lossy(&self.0))
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.as_str() {
            Some(text) => fmt::Debug::fmt(text, f),
            None => fmt::Debug::fmt(&String::from_utf8_lossy(&self.0), f),
        }
    }
}

/// The state of one key: a versioned value, or a tombstone that records the key's deletion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The value, or `None` for a tombstone.
    pub value: Option<Value>,
    /// The version of the write or deletion. The tombstone of an expired value keeps the version of the
    /// original write.
    pub version: Version,
    /// When the value expires, or [`Moment::NEVER`]. In memory, this is a time on the local monotonic clock.
    /// In a delta and on disk, it is relative to the time at which the entry was sent or saved.
    pub expires: Moment,
    /// Whether the value lasts only as long as the incarnation that wrote it. See [`Lifetime::is_ephemeral`].
    pub is_ephemeral: bool,
}

/// How long a value lasts. By default, a value lasts until it is overwritten or deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Lifetime {
    /// The time to live, after which the value expires on every node. `None` if the value does not expire.
    pub ttl: Option<Duration>,
    /// Whether the value lasts only as long as its owner's current incarnation. An ephemeral value is never
    /// saved to disk, so it is gone after a restart. It stays visible while its owner is unreachable, but not
    /// after the owner has left.
    pub is_ephemeral: bool,
}

/// The error returned when a write is rejected. A rejected write changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    // An owner that refuses a change request gossips the text of the error. Keep the texts of `Reserved`,
    // `Repeated`, `ValueTooLong`, `TooManyKeys` and `TooManyBytes` as they are.
    /// The key is not valid.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The key starts with `tidings/`, which is reserved for the protocol.
    #[error("the key {key} is reserved: keys that begin with `tidings/` belong to the protocol")]
    Reserved {
        /// The reserved key.
        key: Key,
    },
    /// The write contains no keys.
    #[error("the write contains no keys")]
    Empty,
    /// The write contains the same key twice.
    #[error("the key {key} is given twice in one write")]
    Repeated {
        /// The duplicate key.
        key: Key,
    },
    /// A value is longer than the configured limit.
    #[error("the value of {key} has {len} bytes: the limit is {most}")]
    ValueTooLong {
        /// The key whose value is too long.
        key: Key,
        /// The length of the value, in bytes.
        len: usize,
        /// The maximum allowed length, in bytes.
        most: usize,
    },
    /// The write would exceed this node's limit on the number of keys.
    #[error("this node would have more than {most} keys, deleted ones included")]
    TooManyKeys {
        /// The maximum allowed number of keys, including tombstones.
        most: usize,
    },
    /// The write would exceed this node's limit on the total size of its keys and values.
    #[error("this node's keys and values would take more than {most} bytes")]
    TooManyBytes {
        /// The maximum allowed size, in bytes.
        most: usize,
    },
    /// The time to live is shorter than [`Lifetime::MIN_TTL`] or longer than [`Lifetime::MAX_TTL`].
    #[error("invalid time to live {ttl:?}: it must be between 1 ms and ten years")]
    Lifetime {
        /// The rejected time to live.
        ttl: Duration,
    },
    /// The key to delete does not exist.
    #[error("cannot delete the key {key}: it does not exist on this node")]
    Absent {
        /// The key that does not exist.
        key: Key,
    },
    /// A conditional write failed, because the key's current revision is not the expected one.
    #[error("the conditional write failed: the key {key} {}, which does not match the expected version", format_revision(*current))]
    Conflict {
        /// The key whose revision did not match.
        key: Key,
        /// The key's current revision, or `None` if the key has no value.
        current: Option<Revision>,
    },
    /// The write would raise this node's version above the highest version that other nodes accept as
    /// plausible.
    #[error(
        "cannot write: this node's version counter is too far ahead of its clock (more than 10,000 writes \
         per second since 2025), so other nodes would reject the update"
    )]
    TooManyWrites,
    /// This node writes faster than gossip can spread its updates, or than it can collect the tombstones that fill
    /// its state. Retry after `wait`.
    #[error("writes are throttled, because gossip cannot keep up with the cluster's updates or with this node's \
             deletions: this node can write again in {} ms", wait.as_millis())]
    Busy {
        /// The estimated time until this node may write again.
        wait: Duration,
    },
    /// The node is leaving the cluster, and accepts no more writes.
    #[error("the node is leaving the cluster and no longer accepts writes")]
    Leaving,
}

fn format_revision(current: Option<Revision>) -> String {
    current.map_or("has no value".to_owned(), |(generation, version)| {
        format!("is at version {generation}:{version}")
    })
}

impl Lifetime {
    /// The minimum time to live: one millisecond.
    pub const MIN_TTL: Duration = Duration::from_millis(1);
    /// The maximum time to live: ten years. This also bounds the expiry times that a forged message can set.
    pub const MAX_TTL: Duration = Duration::from_secs(10 * 365 * 24 * 3_600);

    /// Returns the lifetime of a value that expires after `ttl`.
    #[must_use]
    pub fn ttl(ttl: Duration) -> Self {
        Self { ttl: Some(ttl), is_ephemeral: false }
    }

    /// Returns the lifetime of a value that lasts only as long as its owner's current incarnation.
    #[must_use]
    pub fn ephemeral() -> Self {
        Self { ttl: None, is_ephemeral: true }
    }

    /// Returns an error if the time to live is outside the allowed range.
    pub(crate) fn validate(self) -> Result<(), WriteError> {
        match self.ttl {
            Some(ttl) if !(Self::MIN_TTL..=Self::MAX_TTL).contains(&ttl) => Err(WriteError::Lifetime { ttl }),
            _ => Ok(()),
        }
    }
}

impl Entry {
    /// Creates an entry that neither expires nor is ephemeral. A `value` of `None` creates a tombstone.
    #[must_use]
    pub fn new(value: Option<Value>, version: Version) -> Self {
        Self { value, version, expires: Moment::NEVER, is_ephemeral: false }
    }

    /// Creates a tombstone for a pending deletion. The version is assigned when the deletion takes effect.
    pub(crate) fn new_tombstone() -> Self {
        Self::new(None, Version(0))
    }

    /// Creates the entry for a pending write at `now`, or for a deletion if `value` is `None`. The version is
    /// assigned when the write takes effect.
    pub(crate) fn new_unversioned(value: Option<Value>, lifetime: Lifetime, now: Moment) -> Self {
        let expires = match lifetime.ttl {
            Some(ttl) if value.is_some() => now + ttl,
            _ => Moment::NEVER,
        };
        let is_ephemeral = lifetime.is_ephemeral && value.is_some();
        Self { value, version: Version(0), expires, is_ephemeral }
    }

    /// Returns the tombstone, with the same version, that replaces this entry when its value expires or its
    /// owner's incarnation ends.
    #[must_use]
    pub(crate) fn to_tombstone(&self) -> Self {
        Self::new(None, self.version)
    }

    /// Returns a copy for sending or saving, with the expiry time made relative to `now`, in whole
    /// milliseconds. A value that has already expired becomes a tombstone.
    pub(crate) fn to_relative_time(&self, now: Moment) -> Self {
        if self.expires == Moment::NEVER {
            return self.clone();
        }
        if self.expires <= now {
            return self.to_tombstone();
        }
        let remaining_ms = saturating_millis(self.expires.since(now)).max(1);
        Self { expires: Moment::default() + Duration::from_millis(remaining_ms), ..self.clone() }
    }

    /// Returns a copy of an entry with a relative expiry time, with `age` subtracted from its time to live.
    /// This is needed when an entry that was prepared for sending or saving is used again later.
    pub(crate) fn with_ttl_reduced_by(&self, age: Duration) -> Self {
        self.to_relative_time(Moment::default() + age)
    }

    /// Converts the relative expiry time of an entry that was received at `now` to this node's monotonic
    /// clock.
    pub(crate) fn to_local_time(&self, now: Moment) -> Self {
        if self.expires == Moment::NEVER {
            return self.clone();
        }
        let remaining = self.expires.since(Moment::default());
        let remaining = if planted!(HalvesTtl) { remaining / 2 } else { remaining };
        Self { expires: now + remaining, ..self.clone() }
    }

    /// Returns the value's lifetime, with the time to live counted from `now`.
    pub(crate) fn remaining_lifetime(&self, now: Moment) -> Lifetime {
        let ttl = (self.expires != Moment::NEVER).then(|| self.expires.since(now));
        Lifetime { ttl, is_ephemeral: self.is_ephemeral }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_short_keys_without_control_characters() {
        assert_eq!(Key::new("service/élan").unwrap().as_str(), "service/élan");
        assert_eq!(Key::new(""), Err(KeyError::Empty));
        assert_eq!(Key::new("a\nb"), Err(KeyError::Control('\n')));
        assert_eq!(Key::new(&"k".repeat(257)), Err(KeyError::TooLong(257)));
        assert!(Key::departed_key().is_reserved());
        assert_eq!(Key::new(Key::departed_key().as_str()).unwrap(), Key::departed_key());
    }
}
