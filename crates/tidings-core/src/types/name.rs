//! A node's name, which the operator chooses, and the id that follows from it.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use sha2::{Digest as _, Sha256};

/// A node's name. It survives restarts and changes of address.
///
/// Invariant: 1 to 64 characters out of `A-Z a-z 0-9 . _ -`, so that it is safe in logs, paths and tables.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeName(Arc<str>);

/// Why a text is not a name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// Nothing was given.
    #[error("the name is empty: use 1 to 64 of A-Z a-z 0-9 . _ -")]
    Empty,
    /// The name is longer than [`NodeName::MAX_LEN`].
    #[error("the name has {0} bytes: use 1 to 64 of A-Z a-z 0-9 . _ -")]
    TooLong(usize),
    /// A character that no name may have.
    #[error("the name has the character {0:?}: use 1 to 64 of A-Z a-z 0-9 . _ -")]
    Character(char),
}

impl NodeName {
    /// How long a name may be, in bytes.
    pub const MAX_LEN: usize = 64;

    /// Makes a node's name of the text `name`.
    ///
    /// # Errors
    /// The text is no name. The error says what is wrong with it.
    pub fn new(name: &str) -> Result<Self, NameError> {
        if name.is_empty() {
            return Err(NameError::Empty);
        }
        if name.len() > Self::MAX_LEN {
            return Err(NameError::TooLong(name.len()));
        }
        let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        match name.chars().find(|&c| !allowed(c)) {
            Some(c) => Err(NameError::Character(c)),
            None => Ok(Self(name.into())),
        }
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The id that belongs to this name: the first 64 bits of its SHA-256.
    #[must_use]
    pub fn id(&self) -> NodeId {
        NodeId(sha256_prefix_u64(&[b"tidings node ", self.0.as_bytes()]))
    }
}

/// Lets a type that holds text be used and compared as text.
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

/// A node's short name on the wire; [`NodeName::id`] derives it.
///
/// Two names share an id once in about 2^64 pairs; a node refuses a second name for an id that it knows, as `forged`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Takes all ids out of `set`. Mostly there are none, and taking even an empty tree apart costs more than a look.
#[inline]
pub(crate) fn drain_ids(set: &mut BTreeSet<NodeId>) -> Vec<NodeId> {
    if set.is_empty() { Vec::new() } else { std::mem::take(set).into_iter().collect() }
}

/// The first 64 bits of the SHA-256 over `parts`, one after the other.
pub(crate) fn sha256_prefix_u64(parts: &[&[u8]]) -> u64 {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update(part);
    }
    let digest: [u8; 32] = hash.finalize().into();
    u64::from_be_bytes(*digest.first_chunk().expect("32 bytes hold 8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_plain() {
        assert_eq!(NodeName::new("api-1.eu_west").unwrap().as_str(), "api-1.eu_west");
        assert_eq!(NodeName::new(""), Err(NameError::Empty));
        assert_eq!(NodeName::new("a b"), Err(NameError::Character(' ')));
        assert_eq!(NodeName::new("a\u{1b}[31m"), Err(NameError::Character('\u{1b}')));
        assert_eq!(NodeName::new(&"x".repeat(65)), Err(NameError::TooLong(65)));
    }

    #[test]
    fn an_id_never_changes_between_releases() {
        assert_eq!(format!("{:?}", NodeName::new("api-1").unwrap().id()), "76cafdc3c4396d04");
    }
}
