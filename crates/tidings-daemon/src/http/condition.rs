//! `If-Match` and `If-None-Match`: which write a key has to show (RFC 9110, 13.1).

use axum::http::header::{self, HeaderMap, HeaderName};
use tidings::{NOTHING, Revision};
use tidings_api::stamp::Tag;

use crate::http::problem::{Kind, Problem};

/// The conditions of a request: which write a key has to show.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Conditions {
    matches: Option<Tags>,
    matches_not: Option<Tags>,
}

/// What a header lists.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Tags {
    /// `*`: any write.
    Any,
    /// These writes. Tags that no agent made are left out, since they match no write.
    These(Vec<Revision>),
}

/// What a header lists. Empty if it is not there.
fn items<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Vec<&'a str>, Problem> {
    let bad = |_| {
        let fix = "send the ETag of a GET as it came, or * for any";
        Problem::new(Kind::BadRequest, format!("the header {name} is no text"), fix)
    };
    let lines = headers.get_all(name).iter().map(|line| line.to_str().map_err(bad));
    let lines = lines.collect::<Result<Vec<_>, _>>()?;
    Ok(lines.into_iter().flat_map(|line| line.split(',')).map(str::trim).collect())
}

/// Whether `If-None-Match` names the `tag` of what the client would get, or anything at all.
pub(super) fn is_known(headers: &HeaderMap, tag: &str) -> Result<bool, Problem> {
    // A proxy may have made it weak.
    let bare = |tag: &str| tag.trim_start_matches("W/").trim_matches('"').to_owned();
    let known = items(headers, &header::IF_NONE_MATCH)?;
    Ok(known.into_iter().any(|known| known == "*" || bare(known) == bare(tag)))
}

impl Tags {
    fn read(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Self>, Problem> {
        if !headers.contains_key(name) {
            return Ok(None);
        }
        let items = items(headers, name)?;
        if items.contains(&"*") {
            return Ok(Some(Self::Any));
        }
        // A proxy that compresses answers makes their tags weak. They still say what the client has, so that they count
        // in `If-None-Match`, and only there.
        let is_weak_enough = name == header::IF_NONE_MATCH;
        let tags =
            items.into_iter().map(|tag| tag.strip_prefix("W/").filter(|_| is_weak_enough).unwrap_or(tag));
        Ok(Some(Self::These(tags.filter_map(Tag::unquoted).map(|Tag(stamp)| stamp).collect())))
    }

    /// Whether they match `current`, the write that a key shows. It is [`NOTHING`] if there is no such key.
    fn fit(&self, current: Revision) -> bool {
        current != NOTHING
            && match self {
                Self::Any => true,
                Self::These(stamps) => stamps.contains(&current),
            }
    }
}

impl Conditions {
    pub(super) fn read(headers: &HeaderMap) -> Result<Self, Problem> {
        let matches = Tags::read(headers, &header::IF_MATCH)?;
        Ok(Self { matches, matches_not: Tags::read(headers, &header::IF_NONE_MATCH)? })
    }

    /// Whether they hold for a key that shows `current`.
    pub(super) fn hold(&self, current: Revision) -> bool {
        self.matches.as_ref().is_none_or(|tags| tags.fit(current))
            && !self.matches_not.as_ref().is_some_and(|tags| tags.fit(current))
    }

    /// The only write that the conditions allow, if there is only one. The owner of the key can check that itself, so
    /// nobody has to read the key first. `Some(None)` if there are no conditions, and `None` in all other cases.
    pub(super) fn only(&self) -> Option<Option<Revision>> {
        match (&self.matches, &self.matches_not) {
            (None, None) => Some(None),
            (Some(Tags::These(stamps)), None) if stamps.len() == 1 => Some(stamps.first().copied()),
            (None, Some(Tags::Any)) => Some(Some(NOTHING)),
            _ => None,
        }
    }

    /// Whether `If-None-Match` is not there.
    pub(super) fn name_nothing(&self) -> bool {
        self.matches_not.is_none()
    }

    /// Whether the client already has what the key shows.
    pub(super) fn is_known(&self, current: Revision) -> bool {
        self.matches_not.as_ref().is_some_and(|tags| tags.fit(current))
    }
}

#[cfg(test)]
mod tests {
    use tidings::{Generation, Version};

    use super::*;

    fn conditions(pairs: &[(HeaderName, &'static str)]) -> Conditions {
        let headers = pairs.iter().map(|(name, value)| (name.clone(), value.parse().expect("a header")));
        Conditions::read(&headers.collect()).expect("they are text")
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
            let found =
                [NOTHING, at(1), at(2)].map(|current| conditions(&[(name.clone(), value)]).hold(current));
            assert_eq!(found, holds, "{name}: {value}");
        }
        let both = conditions(&[(is.clone(), "*"), (is_not.clone(), "\"1:1\"")]);
        assert_eq!([NOTHING, at(1), at(2)].map(|current| both.hold(current)), [false, false, true]);
    }

    #[test]
    fn a_list_is_known_by_its_tag_or_as_any() {
        for (value, expected) in
            [("\"a\"", true), ("\"b\", W/\"a\"", true), ("a", true), ("*", true), ("\"b\"", false)]
        {
            let headers = [(header::IF_NONE_MATCH, value.parse().expect("a header"))].into_iter().collect();
            assert_eq!(is_known(&headers, "\"a\"").ok(), Some(expected), "{value}");
        }
        assert_eq!(is_known(&HeaderMap::new(), "\"a\"").ok(), Some(false));
    }

    #[test]
    fn one_write_is_left_to_the_owner() {
        let only = |name: HeaderName, value| conditions(&[(name, value)]).only();
        assert_eq!(only(header::IF_MATCH, "\"1:1\""), Some(Some((Generation(1), Version(1)))));
        assert_eq!(only(header::IF_NONE_MATCH, "*"), Some(Some(NOTHING)));
        assert_eq!(only(header::IF_MATCH, "*"), None);
        assert_eq!(Conditions::default().only(), Some(None));
    }
}
