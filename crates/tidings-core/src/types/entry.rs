//! Keys, values, and what an owner's state holds under a key.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use crate::types::name::impl_str_traits;
use crate::types::time::{Moment, saturating_millis};
use crate::types::version::{Revision, Version};

/// The name of a value in its owner's state.
///
/// Invariant: 1 to 256 bytes of UTF-8 without control characters.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Arc<str>);

/// Why a text is not a key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// Nothing was given.
    #[error("the key is empty: give it 1 to 256 bytes")]
    Empty,
    /// The key is longer than [`Key::MAX_LEN`].
    #[error("the key has {0} bytes: the limit is 256")]
    TooLong(usize),
    /// A control character.
    #[error("the key has the control character {0:?}: leave it out")]
    Control(char),
}

impl Key {
    /// How long a key may be, in bytes.
    pub const MAX_LEN: usize = 256;
    /// Prefix of the keys that belong to the protocol. Applications can't write them.
    pub const RESERVED_PREFIX: &'static str = "tidings/";

    /// Makes a key of the text `key`.
    ///
    /// # Errors
    /// The text is no key. The error says what is wrong with it.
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

    /// The reserved key that an owner writes when it departs.
    pub(crate) const DEPARTED_KEY: &'static str = "tidings/departed";

    /// [`DEPARTED_KEY`](Self::DEPARTED_KEY) as a key.
    pub(crate) fn departed_key() -> Self {
        Self(Self::DEPARTED_KEY.into())
    }

    /// The reserved key under which a node saves which lives it had. No other node gets it.
    pub(crate) const PAST_GENERATIONS_KEY: &'static str = "tidings/lives";

    /// The reserved key under which a node says what it is.
    pub(crate) const DESCRIPTION_KEY: &'static str = "tidings/about";

    /// Prefix of the keys that hold a node's requests to others, and of the keys that hold its answers to others.
    pub(crate) const REQUEST_PREFIX: &'static str = "tidings/req/";
    pub(crate) const ACK_PREFIX: &'static str = "tidings/ack/";

    /// Prefix of the keys that hold what a node published, and of the keys that hold the numbers which it gave.
    pub(crate) const PUBLICATION_PREFIX: &'static str = "tidings/msg/";
    pub(crate) const TOPIC_PREFIX: &'static str = "tidings/topic/";

    /// The key by which a node that leaves says that its messages go on in its next life. It is none of those above: others
    /// should have what that life began with until the end.
    pub(crate) const TOPICS_ENDED_KEY: &'static str = "tidings/ended";

    /// Prefix of the keys that hold a node's questions to all nodes.
    pub(crate) const QUERY_PREFIX: &'static str = "tidings/query/";

    /// Whether the key holds something that a node published.
    pub(crate) fn is_publication(&self) -> bool {
        self.0.starts_with(Self::PUBLICATION_PREFIX)
    }

    /// Whether the key is of topics, or of questions to their subscribers.
    pub(crate) fn is_topic_or_query_key(&self) -> bool {
        self.is_publication()
            || self.0.starts_with(Self::TOPIC_PREFIX)
            || self.0.starts_with(Self::QUERY_PREFIX)
            || *self.0 == *Self::TOPICS_ENDED_KEY
    }

    /// A key of the protocol's own.
    pub(crate) fn new_reserved(key: &str) -> Self {
        debug_assert!(key.starts_with(Self::RESERVED_PREFIX) && key.len() <= Self::MAX_LEN);
        Self(key.into())
    }

    /// A value that sorts before every key. It is no valid key itself, and takes no memory.
    pub(crate) fn lower_bound() -> Self {
        Self(Arc::default())
    }

    /// The key as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the key belongs to the protocol.
    #[must_use]
    pub fn is_reserved(&self) -> bool {
        self.0.starts_with(Self::RESERVED_PREFIX)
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

/// The bytes under a key. Cloning shares them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Value(Arc<[u8]>);

impl Value {
    /// Longest value in bytes. [`Config`](crate::Config) can set a lower limit.
    pub const MAX_LEN: usize = 64 * 1024;

    /// The value's bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The value as text, if it is UTF-8.
    #[must_use]
    pub fn as_str(&self) -> Option<&str> {
        std::str::from_utf8(&self.0).ok()
    }

    /// The value as a `T`, if it is the text of one.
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

/// Shares the bytes.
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

/// What is known of a key: its value, or that it was deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The value; `None` is a tombstone.
    pub value: Option<Value>,
    /// The version of the write or the delete. A value that expired keeps the version of its write.
    pub version: Version,
    /// When the value expires, or [`Moment::NEVER`]. In memory this is on the monotonic clock of the node that holds
    /// the entry. In a delta and on disk it is on a clock that began when the entry was sent or saved.
    pub expires: Moment,
    /// Whether the value ends with the incarnation that wrote it: see [`Lifetime::is_ephemeral`].
    pub is_ephemeral: bool,
}

/// How long a value stays. By default it stays until it is written again or deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Lifetime {
    /// Time to live: the value expires everywhere after it. `None` if the value does not expire.
    pub ttl: Option<Duration>,
    /// Whether the value ends with the incarnation of its owner. Such a value is never on disk, so that it is gone
    /// after a restart. It is still shown while its owner is unreachable, but not after the owner has departed.
    pub is_ephemeral: bool,
}

/// Why a write is refused. Nothing was written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// The text of the key is not valid.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The key belongs to the protocol.
    #[error("the key {key} is reserved: keys that begin with `tidings/` belong to the protocol")]
    Reserved {
        /// The key.
        key: Key,
    },
    /// Nothing was given to write.
    #[error("there is nothing to write")]
    Empty,
    /// One write has the same key twice.
    #[error("the key {key} is given twice in one write")]
    Repeated {
        /// The key.
        key: Key,
    },
    /// The value is longer than configured.
    #[error("the value of {key} has {len} bytes: the limit is {most}")]
    ValueTooLong {
        /// The key.
        key: Key,
        /// The value's length.
        len: usize,
        /// The longest that is allowed.
        most: usize,
    },
    /// The owner would have too many keys.
    #[error("this node would have more than {most} keys, deleted ones included")]
    TooManyKeys {
        /// The most that is allowed.
        most: usize,
    },
    /// The owner would have too many bytes.
    #[error("this node's keys and values would take more than {most} bytes")]
    TooManyBytes {
        /// The most that is allowed.
        most: usize,
    },
    /// The time to live is out of its range.
    #[error("a time to live of {ttl:?} is none: it must be from 1 ms to ten years")]
    Lifetime {
        /// The time to live that was given.
        ttl: Duration,
    },
    /// The key to delete does not exist.
    #[error("there is no key {key} to delete")]
    Absent {
        /// The key.
        key: Key,
    },
    /// The key does not show the expected write.
    #[error("the key {key} shows {}, and not the write that was expected", format_revision(*current))]
    Conflict {
        /// The key.
        key: Key,
        /// The write that the key shows. `None` if it shows nothing.
        current: Option<Revision>,
    },
    /// The write would go beyond the bound on versions, which every node checks for all others.
    #[error(
        "this node has written more than 10,000 times a second since 2025: nobody would believe another version"
    )]
    TooManyWrites,
    /// The cluster gets more updates than it can spread. This node may write again after a while.
    #[error("the cluster takes in less than is written: this node may write again in {} ms", wait.as_millis())]
    Busy {
        /// How long that takes, most likely.
        wait: Duration,
    },
    /// The node is leaving.
    #[error("the node is leaving: it takes no more writes")]
    Leaving,
}

fn format_revision(current: Option<Revision>) -> String {
    current.map_or("nothing".to_owned(), |(generation, version)| format!("version {generation}:{version}"))
}

impl Lifetime {
    /// The shortest time to live.
    pub const MIN_TTL: Duration = Duration::from_millis(1);
    /// The longest time to live: ten years. It limits the numbers that forged messages can have.
    pub const MAX_TTL: Duration = Duration::from_secs(10 * 365 * 24 * 3_600);

    /// A value that stays until `ttl` has passed.
    #[must_use]
    pub fn ttl(ttl: Duration) -> Self {
        Self { ttl: Some(ttl), is_ephemeral: false }
    }

    /// A value that ends with its owner's incarnation.
    #[must_use]
    pub fn ephemeral() -> Self {
        Self { ttl: None, is_ephemeral: true }
    }

    /// Refuses a time to live that is out of its range.
    pub(crate) fn validate(self) -> Result<(), WriteError> {
        let wrong = self.ttl.filter(|ttl| !(Self::MIN_TTL..=Self::MAX_TTL).contains(ttl));
        wrong.map_or(Ok(()), |ttl| Err(WriteError::Lifetime { ttl }))
    }
}

impl Entry {
    /// An entry that stays until it is written again or deleted.
    #[must_use]
    pub fn new(value: Option<Value>, version: Version) -> Self {
        Self { value, version, expires: Moment::NEVER, is_ephemeral: false }
    }

    /// A delete. It gets its version when it takes effect.
    pub(crate) fn new_tombstone() -> Self {
        Self::new(None, Version(0))
    }

    /// A write at `now`: a value, or a delete. It gets its version when it takes effect.
    pub(crate) fn new_unversioned(value: Option<Value>, lifetime: Lifetime, now: Moment) -> Self {
        let expires = lifetime.ttl.filter(|_| value.is_some()).map_or(Moment::NEVER, |ttl| now + ttl);
        let is_ephemeral = lifetime.is_ephemeral && value.is_some();
        Self { value, version: Version(0), expires, is_ephemeral }
    }

    /// The tombstone that replaces a value that expired, or that ended with its owner's life.
    #[must_use]
    pub(crate) fn to_tombstone(&self) -> Self {
        Self::new(None, self.version)
    }

    /// The entry as it is sent or saved at `now`. Its deadline is on a clock that begins then, in whole milliseconds. A
    /// value that has expired becomes a tombstone.
    pub(crate) fn to_relative_time(&self, now: Moment) -> Self {
        if self.expires == Moment::NEVER {
            return self.clone();
        }
        if self.expires <= now {
            return self.to_tombstone();
        }
        let left = saturating_millis(self.expires.since(now)).max(1);
        Self { expires: Moment::default() + Duration::from_millis(left), ..self.clone() }
    }

    /// An entry that was sent or saved, if it is sent again after `age`.
    pub(crate) fn with_ttl_reduced_by(&self, age: Duration) -> Self {
        self.to_relative_time(Moment::default() + age)
    }

    /// The entry as this node holds it, if it came in at `now`.
    pub(crate) fn to_local_time(&self, now: Moment) -> Self {
        if self.expires == Moment::NEVER {
            return self.clone();
        }
        let left = self.expires.since(Moment::default());
        let left = if planted!(HalvesTtl) { left / 2 } else { left };
        Self { expires: now + left, ..self.clone() }
    }

    /// How long the value stays from `now` on.
    pub(crate) fn remaining_lifetime(&self, now: Moment) -> Lifetime {
        let ttl = (self.expires != Moment::NEVER).then(|| self.expires.since(now));
        Lifetime { ttl, is_ephemeral: self.is_ephemeral }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_bounded_text() {
        assert_eq!(Key::new("service/élan").unwrap().as_str(), "service/élan");
        assert_eq!(Key::new(""), Err(KeyError::Empty));
        assert_eq!(Key::new("a\nb"), Err(KeyError::Control('\n')));
        assert_eq!(Key::new(&"k".repeat(257)), Err(KeyError::TooLong(257)));
        assert!(Key::departed_key().is_reserved());
        assert_eq!(Key::new(Key::departed_key().as_str()).unwrap(), Key::departed_key());
    }
}
