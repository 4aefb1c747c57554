//! Axum extractors for the node names, keys and topics in request paths, and helpers for query strings.
//!
//! Unlike axum's own extractors, these reject a request with a [`Problem`].

pub(super) mod etag_preconditions;
pub(super) mod node_filter;

use axum::extract::{self, FromRequestParts};
use axum::http::Uri;
use axum::http::request::Parts;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use tidings::NodeName;

use crate::http::problem_details::{Problem, ProblemKind};

/// The owner and key in a path of the form `/v1/kv/{owner}/{key}`. Everything after the owner is the key,
/// which may contain `/` either literally or as `%2F`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyPath {
    /// The owner's name as given in the path, which may be [`SELF_ALIAS`].
    pub(crate) owner: String,
    /// The percent-decoded key, which is never empty.
    pub(crate) key: String,
}

/// The node name in a path under `/v1/members/`, which may be [`SELF_ALIAS`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberPath(pub(crate) String);

/// The topic name in a path under `/v1/topics/`. It is a single path segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TopicPath(pub(crate) String);

/// The name that stands for the agent's own node in a request.
pub(crate) const SELF_ALIAS: &str = "@self";

/// An extractor like axum's `Path`, except that it rejects a request with a [`Problem`] (the API's JSON error
/// response).
#[derive(Debug)]
pub(crate) struct PathParams<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for PathParams<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let extracted = extract::Path::from_request_parts(parts, state).await;
        extracted.map(|extract::Path(params)| Self(params)).map_err(|_| invalid_utf8_problem())
    }
}

impl KeyPath {
    /// Parses the part of the path after `/v1/kv/`.
    fn parse(path: &str) -> Result<Self, Problem> {
        let (owner, key) = path.split_once('/').unwrap_or((path, ""));
        let owner = percent_decode(owner)?;
        let key = percent_decode(key)?;
        if key.is_empty() {
            let fix = "use a key name of 1 to 256 bytes";
            return Err(Problem::new(ProblemKind::InvalidKey, "the key name is empty", fix));
        }
        Ok(Self { owner, key })
    }

    /// Returns whether the key belongs to the local node, whose name is `local_name`.
    pub(crate) fn is_owned_by(&self, local_name: &NodeName) -> bool {
        self.owner == SELF_ALIAS || self.owner == local_name.as_str()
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
        let suffix = parts.uri.path().strip_prefix("/v1/topics/").unwrap_or_default();
        percent_decode(suffix.split('/').next().unwrap_or_default()).map(Self)
    }
}

/// Parses the query parameters that `query_rules` has let through.
pub(crate) fn parse_query<T: DeserializeOwned>(uri: &Uri) -> Result<T, Problem> {
    let extract::Query(params) = extract::Query::try_from_uri(uri).map_err(|error| {
        let text = error.body_text();
        let reason = text.split_once(": ").map_or(text.as_str(), |(_, reason)| reason);
        let fix =
            "correct the value; a number must be whole and in range, and a duration needs a unit, as in 30s";
        Problem::new(ProblemKind::BadRequest, format!("invalid query parameter {reason}"), fix)
    })?;
    Ok(params)
}

/// Returns the percent-decoded part of `path` after `prefix`.
pub(crate) fn decode_path_suffix(path: &str, prefix: &str) -> Result<String, Problem> {
    percent_decode(path.strip_prefix(prefix).unwrap_or_default())
}

fn percent_decode(text: &str) -> Result<String, Problem> {
    percent_decode_str(text).decode_utf8().map(String::from).map_err(|_| invalid_utf8_problem())
}

fn invalid_utf8_problem() -> Problem {
    Problem::new(
        ProblemKind::BadRequest,
        "the URL path is not valid UTF-8",
        "encode the path as UTF-8 before percent-encoding it",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_key_path(path: &str) -> Result<(String, String), ProblemKind> {
        KeyPath::parse(path).map(|key_path| (key_path.owner, key_path.key)).map_err(|problem| problem.kind())
    }

    #[test]
    fn key_is_the_rest_of_the_path_after_the_owner() {
        let parsed = |owner: &str, key: &str| Ok((owner.to_owned(), key.to_owned()));
        assert_eq!(parse_key_path("api-1/a/b"), parsed("api-1", "a/b"));
        assert_eq!(parse_key_path("api-1/a%2Fb"), parsed("api-1", "a/b"));
        assert_eq!(parse_key_path("%40self//a%20b/"), parsed("@self", "/a b/"));
    }

    #[test]
    fn rejects_a_path_without_a_valid_key() {
        assert_eq!(parse_key_path("api-1"), Err(ProblemKind::InvalidKey));
        assert_eq!(parse_key_path("api-1/"), Err(ProblemKind::InvalidKey));
        assert_eq!(parse_key_path("api-1/%ff"), Err(ProblemKind::BadRequest));
    }
}
