//! The write that a key shows, as text: `GENERATION:VERSION`. In HTTP it is the entity tag, in quotes.

use std::fmt;
use std::str::FromStr;

use http::header::{HeaderName, IF_MATCH, IF_NONE_MATCH};
use tidings::requests::ABSENT_REVISION;
use tidings::{Generation, Revision, Version};

/// A write of a key: its generation and its version. The version alone is not enough, since some lives of a node count
/// versions from the beginning again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ETag(pub Revision);

impl ETag {
    /// The entity tag of HTTP.
    pub fn to_header_value(self) -> String {
        format!("\"{self}\"")
    }

    /// The HTTP header, and its value, with which a request asks that the key shows this write. For [`ABSENT_REVISION`], it
    /// asks that there is no such key.
    pub fn precondition_header(self) -> (HeaderName, String) {
        if self.0 == ABSENT_REVISION {
            (IF_NONE_MATCH, "*".to_owned())
        } else {
            (IF_MATCH, self.to_header_value())
        }
    }

    /// Reads an entity tag of HTTP.
    pub fn from_header_value(text: &str) -> Option<Self> {
        text.strip_prefix('"')?.strip_suffix('"')?.parse().ok()
    }
}

impl fmt::Display for ETag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (generation, version) = self.0;
        write!(f, "{generation}:{version}")
    }
}

impl FromStr for ETag {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let numbers = text.split_once(':').and_then(|(generation, version)| {
            Some(Self((Generation(generation.parse().ok()?), Version(version.parse().ok()?))))
        });
        numbers.ok_or("give GENERATION:VERSION, as `tidings get KEY -o json` prints them")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_is_two_numbers() {
        let tag = ETag((Generation(1_795_493_770_603), Version(7)));
        assert_eq!(ETag::from_header_value(&tag.to_header_value()), Some(tag));
        assert_eq!(tag.to_string().parse(), Ok(tag));
        for text in ["", "7", "1:", ":1", "a:1", "*", "1:2"] {
            assert_eq!(ETag::from_header_value(text), None, "{text}");
        }
    }
}
