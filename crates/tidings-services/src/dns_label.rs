//! The validated names of services and IDs of instances.
//!
//! Both are restricted to DNS labels, so that they can appear in DNS names and in keys without escaping.

use std::fmt;
use std::ops::Deref;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The name of a service, or the ID of an instance. Like a DNS label, it has 1 to 63 characters from `a-z`,
/// `0-9` and `-`.
///
/// Parsing converts upper-case letters to lower case, and removes surrounding whitespace.
///
/// To compare a label with a string, put the string on the left: `"web" == instance.service`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Label(Arc<str>);

/// The reason why a string is not a valid [`Label`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LabelError {
    /// The string is empty.
    #[error("the service name or instance ID is empty: use 1 to 63 characters from a-z, 0-9 and -")]
    Empty,
    /// The string has this many characters, which is more than [`Label::MAX_LEN`].
    #[error("the service name or instance ID is {0} characters long, but the limit is 63")]
    TooLong(usize),
    /// The string contains this character, which labels do not allow.
    #[error("a service name or instance ID cannot contain {0:?}: use only a-z, 0-9 and -")]
    Character(char),
}

impl Label {
    /// The maximum number of characters in a label.
    pub const MAX_LEN: usize = 63;

    /// Parses a label, after trimming `text` and converting it to lower case.
    ///
    /// # Errors
    /// Returns a [`LabelError`] if `text` is empty, is too long, or contains a character other than letters,
    /// digits and `-`.
    pub fn new(text: &str) -> Result<Self, LabelError> {
        let text = text.trim().to_ascii_lowercase();
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        if let Some(invalid_char) = text.chars().find(|c| !is_allowed(*c)) {
            return Err(LabelError::Character(invalid_char));
        }
        match text.len() {
            0 => Err(LabelError::Empty),
            1..=Self::MAX_LEN => Ok(Self(text.into())),
            len => Err(LabelError::TooLong(len)),
        }
    }

    /// Converts any text to a label. Each run of characters other than ASCII letters and digits becomes one
    /// `-`, except at either end, and an empty result becomes `x`. Different texts can get the same label.
    #[must_use]
    pub fn from_lossy(text: &str) -> Self {
        let text = text.to_lowercase();
        let words = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
        let mut label = words.collect::<Vec<_>>().join("-");
        label.truncate(Self::MAX_LEN);
        Self(if label.is_empty() { "x".into() } else { label.into() })
    }

    /// Returns the label as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Label {
    type Err = LabelError;

    fn from_str(text: &str) -> Result<Self, LabelError> {
        Self::new(text)
    }
}

impl Deref for Label {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl AsRef<str> for Label {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

// There is deliberately no `PartialEq<str> for Label`, because it would break type inference in
// `label == text.parse()?`.
impl PartialEq<Label> for str {
    fn eq(&self, other: &Label) -> bool {
        *self == *other.0
    }
}

impl PartialEq<Label> for &str {
    fn eq(&self, other: &Label) -> bool {
        **self == *other.0
    }
}

impl Serialize for Label {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Label {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_dns_labels_and_normalises_case() {
        for text in ["web", "WEB", " Web\r\n"] {
            assert_eq!(Label::new(text).map(|label| label.to_string()), Ok("web".to_owned()));
        }
        assert_eq!(Label::new(&"a".repeat(63)).map(|label| label.as_str().len()), Ok(63));
        assert_eq!(Label::new(&"a".repeat(64)), Err(LabelError::TooLong(64)));
        let web = Label::new("web").expect("a label");
        assert!(
            "web" == web && *"web" == web && web.starts_with("we") && web == "web".parse().expect("a label")
        );
        assert_eq!(Label::new(" "), Err(LabelError::Empty));
        for (text, invalid_char) in [("a_b", '_'), ("a b", ' '), ("a.b", '.'), ("é", 'é'), ("a/b", '/')] {
            assert_eq!(Label::new(text), Err(LabelError::Character(invalid_char)));
        }
    }
}
