//! HTTP entity tags for conditional reads and writes of keys.
//!
//! A key's entity tag is its revision, written as `GENERATION:VERSION`. HTTP headers put it in quotes.

use std::fmt;
use std::str::FromStr;

use http::header::{HeaderName, IF_MATCH, IF_NONE_MATCH};
use tidings::requests::ABSENT_REVISION;
use tidings::{Generation, Revision, Version};

/// The revision of a key (generation and version), used as an HTTP entity tag.
///
/// The version alone would be ambiguous, because a new incarnation of a node may count versions from the
/// beginning again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ETag(pub Revision);

impl ETag {
    /// Formats the tag for an HTTP header, with the surrounding quotes.
    pub fn to_header_value(self) -> String {
        format!("\"{self}\"")
    }

    /// Returns the HTTP header that makes a request conditional on the key being at this revision.
    ///
    /// For [`ABSENT_REVISION`], the condition is that the key does not exist.
    pub fn precondition_header(self) -> (HeaderName, String) {
        if self.0 == ABSENT_REVISION {
            (IF_NONE_MATCH, "*".to_owned())
        } else {
            (IF_MATCH, self.to_header_value())
        }
    }

    /// Parses a quoted tag from an HTTP header. Returns `None` if it is malformed.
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
        let etag = text.split_once(':').and_then(|(generation, version)| {
            Some(Self((Generation(generation.parse().ok()?), Version(version.parse().ok()?))))
        });
        etag.ok_or("expected GENERATION:VERSION; `tidings get KEY -o json` prints both numbers")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etags_round_trip_and_malformed_headers_are_rejected() {
        let etag = ETag((Generation(1_795_493_770_603), Version(7)));
        assert_eq!(ETag::from_header_value(&etag.to_header_value()), Some(etag));
        assert_eq!(etag.to_string().parse(), Ok(etag));
        for text in ["", "7", "1:", ":1", "a:1", "*", "1:2"] {
            assert_eq!(ETag::from_header_value(text), None, "{text}");
        }
    }
}
