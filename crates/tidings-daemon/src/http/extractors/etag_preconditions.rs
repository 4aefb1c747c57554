//! Parses and evaluates the conditional request headers `If-Match` and `If-None-Match` (RFC 9110, section
//! 13.1).
//!
//! The `ETag` of a key is its revision, so these headers provide compare-and-set for writes and change
//! detection for reads.

use axum::http::header::{self, HeaderMap, HeaderName};
use tidings::Revision;
use tidings::requests::ABSENT_REVISION;
use tidings_api::etag::ETag;

use crate::http::problem_details::{Problem, ProblemKind};

/// The `If-Match` and `If-None-Match` headers of a request, which constrain the current revision of a key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Preconditions {
    if_match: Option<ETagList>,
    if_none_match: Option<ETagList>,
}

/// The parsed value of an `If-Match` or `If-None-Match` header.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ETagList {
    /// The wildcard `*`, which matches any existing key.
    Any,
    /// The listed revisions. ETags that no agent issued are omitted, because they cannot match.
    Revisions(Vec<Revision>),
}

/// Returns the comma-separated items of all headers called `name`, or an empty list if there is no such
/// header.
fn split_header_values<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Vec<&'a str>, Problem> {
    let bad_request = |_| {
        let fix = "send the ETag exactly as a GET request returned it, or * to match any version";
        Problem::new(
            ProblemKind::BadRequest,
            format!("the {name} header contains characters that are not printable ASCII"),
            fix,
        )
    };
    let values = headers.get_all(name).iter().map(|value| value.to_str().map_err(bad_request));
    let values = values.collect::<Result<Vec<_>, _>>()?;
    Ok(values.into_iter().flat_map(|value| value.split(',')).map(str::trim).collect())
}

/// Returns whether `If-None-Match` contains `etag` or the wildcard `*`.
pub(crate) fn matches_if_none_match(headers: &HeaderMap, etag: &str) -> Result<bool, Problem> {
    // A proxy may have made the ETag weak.
    let strip_etag = |etag: &str| etag.trim_start_matches("W/").trim_matches('"').to_owned();
    let client_etags = split_header_values(headers, &header::IF_NONE_MATCH)?;
    Ok(client_etags
        .into_iter()
        .any(|client_etag| client_etag == "*" || strip_etag(client_etag) == strip_etag(etag)))
}

impl ETagList {
    fn from_header(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Self>, Problem> {
        if !headers.contains_key(name) {
            return Ok(None);
        }
        let items = split_header_values(headers, name)?;
        if items.contains(&"*") {
            return Ok(Some(Self::Any));
        }
        // A proxy that compresses responses makes their ETags weak. A weak ETag still identifies what the
        // client has, so it counts in `If-None-Match`, but not in `If-Match`.
        let allows_weak_etags = name == header::IF_NONE_MATCH;
        let etags = items
            .into_iter()
            .map(|etag| etag.strip_prefix("W/").filter(|_| allows_weak_etags).unwrap_or(etag));
        Ok(Some(Self::Revisions(
            etags.filter_map(ETag::from_header_value).map(|ETag(revision)| revision).collect(),
        )))
    }

    /// Returns whether the list matches a key's `current` revision. Nothing matches [`ABSENT_REVISION`],
    /// which stands for a key that does not exist.
    fn matches_revision(&self, current: Revision) -> bool {
        current != ABSENT_REVISION
            && match self {
                Self::Any => true,
                Self::Revisions(revisions) => revisions.contains(&current),
            }
    }
}

impl Preconditions {
    pub(crate) fn from_headers(headers: &HeaderMap) -> Result<Self, Problem> {
        let if_match = ETagList::from_header(headers, &header::IF_MATCH)?;
        Ok(Self { if_match, if_none_match: ETagList::from_header(headers, &header::IF_NONE_MATCH)? })
    }

    /// Returns whether both `If-Match` and `If-None-Match` hold for a key at the revision `current`.
    pub(crate) fn are_satisfied_by(&self, current: Revision) -> bool {
        self.if_match.as_ref().is_none_or(|etags| etags.matches_revision(current))
            && !self.if_none_match.as_ref().is_some_and(|etags| etags.matches_revision(current))
    }

    /// Reduces `If-Match` and `If-None-Match` to the one revision that the key must have, if possible. The
    /// key's owner can check a single revision itself, so the key need not be read first.
    ///
    /// Returns `Some(Some(revision))` if the conditions allow exactly one revision, `Some(None)` if there are
    /// no conditions, and `None` in all other cases.
    pub(crate) fn single_expected_revision(&self) -> Option<Option<Revision>> {
        match (&self.if_match, &self.if_none_match) {
            (None, None) => Some(None),
            (Some(ETagList::Revisions(revisions)), None) if revisions.len() == 1 => {
                Some(revisions.first().copied())
            }
            (None, Some(ETagList::Any)) => Some(Some(ABSENT_REVISION)),
            _ => None,
        }
    }

    /// Returns whether the request has no `If-None-Match` header.
    pub(crate) fn lacks_if_none_match(&self) -> bool {
        self.if_none_match.is_none()
    }

    /// Returns the latest revision that `If-None-Match` lists.
    pub(crate) fn latest_known_revision(&self) -> Option<Revision> {
        match self.if_none_match.as_ref()? {
            ETagList::Any => None,
            ETagList::Revisions(revisions) => revisions.iter().copied().max(),
        }
    }

    /// Returns whether `If-None-Match` shows that the client already has the revision `current`.
    pub(crate) fn is_not_modified(&self, current: Revision) -> bool {
        self.if_none_match.as_ref().is_some_and(|etags| etags.matches_revision(current))
    }
}

#[cfg(test)]
mod tests {
    use tidings::{Generation, Version};

    use super::*;

    fn parse_preconditions(pairs: &[(HeaderName, &'static str)]) -> Preconditions {
        let headers = pairs.iter().map(|(name, value)| (name.clone(), value.parse().expect("a header")));
        Preconditions::from_headers(&headers.collect()).expect("they are text")
    }

    #[test]
    fn evaluates_preconditions_as_rfc_9110_specifies() {
        let revision = |version| (Generation(1), Version(version));
        let if_match = header::IF_MATCH;
        let if_none_match = header::IF_NONE_MATCH;
        for (name, value, expected) in [
            (&if_match, "*", [false, true, true]),
            (&if_match, "\"1:1\"", [false, true, false]),
            (&if_match, "\"1:1\" , \"1:2\"", [false, true, true]),
            (&if_match, "W/\"1:1\"", [false, false, false]),
            (&if_match, "\"of another server\"", [false, false, false]),
            (&if_none_match, "*", [true, false, false]),
            (&if_none_match, "\"1:1\"", [true, false, true]),
            (&if_none_match, "W/\"1:1\"", [true, false, true]),
        ] {
            let actual = [ABSENT_REVISION, revision(1), revision(2)]
                .map(|current| parse_preconditions(&[(name.clone(), value)]).are_satisfied_by(current));
            assert_eq!(actual, expected, "{name}: {value}");
        }
        let both = parse_preconditions(&[(if_match.clone(), "*"), (if_none_match.clone(), "\"1:1\"")]);
        assert_eq!(
            [ABSENT_REVISION, revision(1), revision(2)].map(|current| both.are_satisfied_by(current)),
            [false, false, true]
        );
    }

    #[test]
    fn if_none_match_matches_a_listed_etag_or_a_wildcard() {
        for (value, expected) in
            [("\"a\"", true), ("\"b\", W/\"a\"", true), ("a", true), ("*", true), ("\"b\"", false)]
        {
            let headers = [(header::IF_NONE_MATCH, value.parse().expect("a header"))].into_iter().collect();
            assert_eq!(matches_if_none_match(&headers, "\"a\"").ok(), Some(expected), "{value}");
        }
        assert_eq!(matches_if_none_match(&HeaderMap::new(), "\"a\"").ok(), Some(false));
    }

    #[test]
    fn reduces_simple_preconditions_to_a_single_expected_revision() {
        let expected_revision =
            |name: HeaderName, value| parse_preconditions(&[(name, value)]).single_expected_revision();
        assert_eq!(expected_revision(header::IF_MATCH, "\"1:1\""), Some(Some((Generation(1), Version(1)))));
        assert_eq!(expected_revision(header::IF_NONE_MATCH, "*"), Some(Some(ABSENT_REVISION)));
        assert_eq!(expected_revision(header::IF_MATCH, "*"), None);
        assert_eq!(Preconditions::default().single_expected_revision(), Some(None));
    }
}
