//! `If-Match` and `If-None-Match`: which write a key has to show (RFC 9110, 13.1).

use axum::http::header::{self, HeaderMap, HeaderName};
use tidings::{ABSENT_REVISION, Revision};
use tidings_api::etag::ETag;

use crate::http::problem::{Problem, ProblemKind};

/// The conditions of a request: which write a key has to show.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Preconditions {
    if_match: Option<ETagList>,
    if_none_match: Option<ETagList>,
}

/// What a header lists.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ETagList {
    /// `*`: any write.
    Any,
    /// These writes. Tags that no agent made are left out, since they match no write.
    Revisions(Vec<Revision>),
}

/// What a header lists. Empty if it is not there.
fn split_header_values<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Vec<&'a str>, Problem> {
    let bad = |_| {
        let fix = "send the ETag of a GET as it came, or * for any";
        Problem::new(ProblemKind::BadRequest, format!("the header {name} is no text"), fix)
    };
    let lines = headers.get_all(name).iter().map(|line| line.to_str().map_err(bad));
    let lines = lines.collect::<Result<Vec<_>, _>>()?;
    Ok(lines.into_iter().flat_map(|line| line.split(',')).map(str::trim).collect())
}

/// Whether `If-None-Match` names the `tag` of what the client would get, or anything at all.
pub(super) fn matches_if_none_match(headers: &HeaderMap, tag: &str) -> Result<bool, Problem> {
    // A proxy may have made it weak.
    let bare = |tag: &str| tag.trim_start_matches("W/").trim_matches('"').to_owned();
    let known = split_header_values(headers, &header::IF_NONE_MATCH)?;
    Ok(known.into_iter().any(|known| known == "*" || bare(known) == bare(tag)))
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
        // A proxy that compresses answers makes their tags weak. They still say what the client has, so that they count
        // in `If-None-Match`, and only there.
        let is_weak_enough = name == header::IF_NONE_MATCH;
        let tags =
            items.into_iter().map(|tag| tag.strip_prefix("W/").filter(|_| is_weak_enough).unwrap_or(tag));
        Ok(Some(Self::Revisions(tags.filter_map(ETag::from_header_value).map(|ETag(stamp)| stamp).collect())))
    }

    /// Whether they match `current`, the write that a key shows. It is [`ABSENT_REVISION`] if there is no such key.
    fn matches_revision(&self, current: Revision) -> bool {
        current != ABSENT_REVISION
            && match self {
                Self::Any => true,
                Self::Revisions(stamps) => stamps.contains(&current),
            }
    }
}

impl Preconditions {
    pub(super) fn from_headers(headers: &HeaderMap) -> Result<Self, Problem> {
        let matches = ETagList::from_header(headers, &header::IF_MATCH)?;
        Ok(Self { if_match: matches, if_none_match: ETagList::from_header(headers, &header::IF_NONE_MATCH)? })
    }

    /// Whether they hold for a key that shows `current`.
    pub(super) fn are_satisfied_by(&self, current: Revision) -> bool {
        self.if_match.as_ref().is_none_or(|tags| tags.matches_revision(current))
            && !self.if_none_match.as_ref().is_some_and(|tags| tags.matches_revision(current))
    }

    /// The only write that the conditions allow, if there is only one. The owner of the key can check that itself, so
    /// nobody has to read the key first. `Some(None)` if there are no conditions, and `None` in all other cases.
    pub(super) fn single_expected_revision(&self) -> Option<Option<Revision>> {
        match (&self.if_match, &self.if_none_match) {
            (None, None) => Some(None),
            (Some(ETagList::Revisions(stamps)), None) if stamps.len() == 1 => Some(stamps.first().copied()),
            (None, Some(ETagList::Any)) => Some(Some(ABSENT_REVISION)),
            _ => None,
        }
    }

    /// Whether `If-None-Match` is not there.
    pub(super) fn lacks_if_none_match(&self) -> bool {
        self.if_none_match.is_none()
    }

    /// Whether the client already has what the key shows.
    pub(super) fn is_not_modified(&self, current: Revision) -> bool {
        self.if_none_match.as_ref().is_some_and(|tags| tags.matches_revision(current))
    }
}

#[cfg(test)]
mod tests {
    use tidings::{Generation, Version};

    use super::*;

    fn conditions(pairs: &[(HeaderName, &'static str)]) -> Preconditions {
        let headers = pairs.iter().map(|(name, value)| (name.clone(), value.parse().expect("a header")));
        Preconditions::from_headers(&headers.collect()).expect("they are text")
    }

    #[test]
    fn conditions_hold_as_the_standard_says() {
        let at = |version| (Generation(1), Version(version));
        let is = header::IF_MATCH;
        let is_not = header::IF_NONE_MATCH;
        for (name, value, holds) in [
            (&is, "*", [false, true, true]),
            (&is, "\"1:1\"", [false, true, false]),
            (&is, "\"1:1\" , \"1:2\"", [false, true, true]),
            (&is, "W/\"1:1\"", [false, false, false]),
            (&is, "\"of another server\"", [false, false, false]),
            (&is_not, "*", [true, false, false]),
            (&is_not, "\"1:1\"", [true, false, true]),
            (&is_not, "W/\"1:1\"", [true, false, true]),
        ] {
            let found = [ABSENT_REVISION, at(1), at(2)]
                .map(|current| conditions(&[(name.clone(), value)]).are_satisfied_by(current));
            assert_eq!(found, holds, "{name}: {value}");
        }
        let both = conditions(&[(is.clone(), "*"), (is_not.clone(), "\"1:1\"")]);
        assert_eq!(
            [ABSENT_REVISION, at(1), at(2)].map(|current| both.are_satisfied_by(current)),
            [false, false, true]
        );
    }

    #[test]
    fn a_list_is_known_by_its_tag_or_as_any() {
        for (value, expected) in
            [("\"a\"", true), ("\"b\", W/\"a\"", true), ("a", true), ("*", true), ("\"b\"", false)]
        {
            let headers = [(header::IF_NONE_MATCH, value.parse().expect("a header"))].into_iter().collect();
            assert_eq!(matches_if_none_match(&headers, "\"a\"").ok(), Some(expected), "{value}");
        }
        assert_eq!(matches_if_none_match(&HeaderMap::new(), "\"a\"").ok(), Some(false));
    }

    #[test]
    fn one_write_is_left_to_the_owner() {
        let only = |name: HeaderName, value| conditions(&[(name, value)]).single_expected_revision();
        assert_eq!(only(header::IF_MATCH, "\"1:1\""), Some(Some((Generation(1), Version(1)))));
        assert_eq!(only(header::IF_NONE_MATCH, "*"), Some(Some(ABSENT_REVISION)));
        assert_eq!(only(header::IF_MATCH, "*"), None);
        assert_eq!(Preconditions::default().single_expected_revision(), Some(None));
    }
}
