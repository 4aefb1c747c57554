//! Reads what a path names: a node, or a key of an owner.

use axum::extract::{self, FromRequestParts};
use axum::http::Uri;
use axum::http::request::Parts;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use tidings::NodeName;

use crate::http::problem::{Problem, ProblemKind};

/// A key of an owner: all that follows the owner in the path is the key, with `/` raw or as %2F.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyPath {
    /// The owner's name as asked for, perhaps [`SELF_ALIAS`].
    pub(crate) owner: String,
    /// The key; not empty.
    pub(crate) key: String,
}

/// The name of a node, perhaps [`SELF_ALIAS`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberPath(pub(crate) String);

/// The name of a topic, as one segment of the path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TopicPath(pub(crate) String);

/// Stands for the node that answers.
pub(crate) const SELF_ALIAS: &str = "@self";

/// The parameters of a path. It is axum's `PathParams`, but for the problem that tells what is wrong.
#[derive(Debug)]
pub(crate) struct PathParams<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for PathParams<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let read = extract::Path::from_request_parts(parts, state).await;
        read.map(|extract::Path(names)| Self(names)).map_err(|_| invalid_utf8_problem())
    }
}

impl KeyPath {
    /// Reads the part of the path after `/v1/kv/`.
    fn parse(path: &str) -> Result<Self, Problem> {
        let (owner, key) = path.split_once('/').unwrap_or((path, ""));
        let owner = percent_decode(owner)?;
        let key = percent_decode(key)?;
        if key.is_empty() {
            let fix = "give a key of 1 to 256 bytes";
            return Err(Problem::new(ProblemKind::BadKey, "the key is empty", fix));
        }
        Ok(Self { owner, key })
    }

    /// Whether the key belongs to the node `me`.
    pub(crate) fn is_owned_by(&self, me: &NodeName) -> bool {
        self.owner == SELF_ALIAS || self.owner == me.as_str()
    }
}

impl<S: Sync> FromRequestParts<S> for KeyPath {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        Self::parse(parts.uri.path().strip_prefix("/v1/kv/").unwrap_or_default())
    }
}

impl<S: Sync> FromRequestParts<S> for MemberPath {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        percent_decode(parts.uri.path().strip_prefix("/v1/members/").unwrap_or_default()).map(Self)
    }
}

impl<S: Sync> FromRequestParts<S> for TopicPath {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let rest = parts.uri.path().strip_prefix("/v1/topics/").unwrap_or_default();
        percent_decode(rest.split('/').next().unwrap_or_default()).map(Self)
    }
}

/// The query of `uri`, with `=true` after each word that says yes by being there, as in `?live`.
pub(crate) fn normalize_flags(uri: &Uri) -> Uri {
    let yes = |part: &str| {
        let is_alone = ["all", "again", "checks", "ephemeral", "force", "live", "raw"].contains(&part);
        if is_alone { format!("{part}=true") } else { part.to_owned() }
    };
    let query: Vec<_> = uri.query().unwrap_or_default().split('&').map(yes).collect();
    format!("/?{}", query.join("&")).parse().unwrap_or_else(|_| uri.clone())
}

/// The part of a path after `prefix`, decoded.
pub(crate) fn decode_path_suffix(path: &str, prefix: &str) -> Result<String, Problem> {
    percent_decode(path.strip_prefix(prefix).unwrap_or_default())
}

fn percent_decode(text: &str) -> Result<String, Problem> {
    percent_decode_str(text).decode_utf8().map(String::from).map_err(|_| invalid_utf8_problem())
}

fn invalid_utf8_problem() -> Problem {
    Problem::new(ProblemKind::BadRequest, "the path is not UTF-8", "escape the bytes of UTF-8 text with %XX")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(path: &str) -> Result<(String, String), ProblemKind> {
        KeyPath::parse(path).map(|target| (target.owner, target.key)).map_err(|problem| problem.kind())
    }

    #[test]
    fn a_key_is_all_that_follows_the_owner() {
        let target = |owner: &str, key: &str| Ok((owner.to_owned(), key.to_owned()));
        assert_eq!(parse("api-1/a/b"), target("api-1", "a/b"));
        assert_eq!(parse("api-1/a%2Fb"), target("api-1", "a/b"));
        assert_eq!(parse("%40self//a%20b/"), target("@self", "/a b/"));
    }

    #[test]
    fn a_word_alone_says_yes() {
        let query = |text: &str| {
            let uri = normalize_flags(&format!("/v1/kv{text}").parse().expect("it is one"));
            uri.query().expect("there is one").to_owned()
        };
        assert_eq!(query("?live&prefix=live&prefix"), "live=true&prefix=live&prefix");
        assert_eq!(
            (query("?live=&owner=a%26live").as_str(), query("").as_str()),
            ("live=&owner=a%26live", "")
        );
    }

    #[test]
    fn what_names_no_key_is_refused() {
        assert_eq!(parse("api-1"), Err(ProblemKind::BadKey));
        assert_eq!(parse("api-1/"), Err(ProblemKind::BadKey));
        assert_eq!(parse("api-1/%ff"), Err(ProblemKind::BadRequest));
    }
}
