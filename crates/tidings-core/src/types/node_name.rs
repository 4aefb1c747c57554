//! Node names, which operators choose, and the 64-bit node ids that are derived from them.
//!
//! Users see names, while messages and internal tables use the shorter ids.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use sha2::{Digest as _, Sha256};

/// The name of a node. A node keeps its name across restarts and address changes.
///
/// A name consists of 1 to 64 characters from `A-Z a-z 0-9 . _ -`, so that it is safe to use in logs, paths
/// and tables.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeName(Arc<str>);

/// The error returned when a string is not a valid [`NodeName`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The name is empty.
    #[error("the node name is empty: use 1 to 64 characters from A-Z a-z 0-9 . _ -")]
    Empty,
    /// The name is longer than [`NodeName::MAX_LEN`].
    #[error("the node name is {0} bytes long: use 1 to 64 characters from A-Z a-z 0-9 . _ -")]
    TooLong(usize),
    /// The name contains this character, which is not allowed.
    #[error("the node name contains {0:?}: use 1 to 64 characters from A-Z a-z 0-9 . _ -")]
    Character(char),
}

impl NodeName {
    /// The maximum length of a name, in bytes.
    pub const MAX_LEN: usize = 64;

    /// Validates `name` and creates a node name from it.
    ///
    /// # Errors
    /// Returns an error if `name` is empty, is too long, or contains a character other than
    /// `A-Z a-z 0-9 . _ -`.
    pub fn new(name: &str) -> Result<Self, NameError> {
        if name.is_empty() {
            return Err(NameError::Empty);
        }
        if name.len() > Self::MAX_LEN {
            return Err(NameError::TooLong(name.len()));
        }
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        match name.chars().find(|&c| !is_allowed(c)) {
            Some(c) => Err(NameError::Character(c)),
            None => Ok(Self(name.into())),
        }
    }

    /// Returns the name as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the node id for this name: the first 64 bits of a SHA-256 hash of the name.
    #[must_use]
    pub fn id(&self) -> NodeId {
        NodeId(sha256_prefix_u64(&[b"tidings node ", self.0.as_bytes()]))
    }
}

/// Implements `Deref`, `AsRef` and `PartialEq` against `str` for a type that has an `as_str` method.
macro_rules! impl_str_traits {
    ($type:ty) => {
        impl std::ops::Deref for $type {
            type Target = str;

            fn deref(&self) -> &str {
                self.as_str()
            }
        }

        impl AsRef<str> for $type {
            fn as_ref(&self) -> &str {
                self.as_str()
            }
        }

        impl PartialEq<str> for $type {
            fn eq(&self, other: &str) -> bool {
                self.as_str() == other
            }
        }

        impl PartialEq<&str> for $type {
            fn eq(&self, other: &&str) -> bool {
                self.as_str() == *other
            }
        }

        impl PartialEq<$type> for str {
            fn eq(&self, other: &$type) -> bool {
                self == other.as_str()
            }
        }

        impl PartialEq<$type> for &str {
            fn eq(&self, other: &$type) -> bool {
                *self == other.as_str()
            }
        }
    };
}
pub(crate) use impl_str_traits;

impl_str_traits!(NodeName);

impl Borrow<str> for NodeName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl FromStr for NodeName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        Self::new(text)
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The 64-bit identifier of a node in messages. [`NodeName::id`] derives it from the node's name.
///
/// Two names have the same id with a probability of about 2^-64. A node rejects a second name for an id that
/// it already knows, and counts the message as `forged`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Removes all ids from `set` and returns them. The set is usually empty, and checking for that is cheaper
/// than consuming an empty tree.
#[inline]
pub(crate) fn drain_ids(set: &mut BTreeSet<NodeId>) -> Vec<NodeId> {
    if set.is_empty() { Vec::new() } else { std::mem::take(set).into_iter().collect() }
}

/// Returns the first 64 bits of the SHA-256 hash of the concatenated `parts`.
pub(crate) fn sha256_prefix_u64(parts: &[&[u8]]) -> u64 {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update(part);
    }
    let digest: [u8; 32] = hasher.finalize().into();
    u64::from_be_bytes(*digest.first_chunk().expect("32 bytes hold 8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_short_names_of_safe_ascii_characters() {
        assert_eq!(NodeName::new("api-1.eu_west").unwrap().as_str(), "api-1.eu_west");
        assert_eq!(NodeName::new(""), Err(NameError::Empty));
        assert_eq!(NodeName::new("a b"), Err(NameError::Character(' ')));
        assert_eq!(NodeName::new("a\u{1b}[31m"), Err(NameError::Character('\u{1b}')));
        assert_eq!(NodeName::new(&"x".repeat(65)), Err(NameError::TooLong(65)));
    }

    #[test]
    fn node_id_is_stable_across_releases() {
        assert_eq!(format!("{:?}", NodeName::new("api-1").unwrap().id()), "76cafdc3c4396d04");
    }
}
