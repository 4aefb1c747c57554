//! The error responses of the HTTP API, in the format `application/problem+json` (RFC 9457).
//!
//! Handlers return a [`Problem`], and errors of the node convert into a `Problem`. In addition to the JSON
//! fields that the RFC defines, every response has a `fix` field that tells the user what to do.

use std::time::Duration;

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{AppendHeaders, IntoResponse, Response};
use clap::ValueEnum;
use rustix::io::Errno;
use tidings::membership::RemoveError;
use tidings::rate_limit::Count;
use tidings::requests::RequestError;
use tidings::shared::SharedError;
use tidings::topics::PublishError;
use tidings::{Error, WriteError};
use tidings_api::bodies::ProblemBody;
use tidings_api::text_format::format_duration;

use crate::services::catalog::NotReadyError;

pub(crate) const WARNING_HEADER: &str = "tidings-warning";

/// An error response of the HTTP API: the kind of error, what went wrong, and how to fix it.
#[derive(Debug)]
pub struct Problem {
    kind: ProblemKind,
    detail: String,
    suggested_fix: String,
    /// The delay for the `Retry-After` header, or `None` if it is not known when a retry could succeed.
    retry_after: Option<Duration>,
    /// Why what was not found may exist nevertheless.
    warning: Option<&'static str>,
}

/// The category of a [`Problem`]. It determines the HTTP status and the JSON field `type`, which clients
/// match on. The comment on each variant is its description in `/openapi.json`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ProblemKind {
    /// A parameter, a header or the body is invalid.
    BadRequest,
    /// The request used plain HTTP, but the agent serves HTTPS.
    HttpsRequired,
    /// The `Host` header has a name that is not listed in the setting `api_host`.
    HostNotAllowed,
    /// A web page on another site tried to change something.
    CrossOriginWrite,
    /// The request needs a bearer token.
    MissingToken,
    /// The token is not in the agent's token file.
    InvalidToken,
    /// The request changes something, but its token is one of those that can only read.
    ReadOnlyToken,
    /// The request changes something that its token may not write.
    MissingRight,
    /// The request changes the encryption keys of an agent without tokens, and shows none of the current keys.
    MissingKey,
    /// No route has this path.
    NoSuchRoute,
    /// The route does not support this HTTP method.
    MethodNotAllowed,
    /// The agent knows no node of this name.
    NoSuchNode,
    /// The key does not exist.
    NoSuchKey,
    /// The name of the key is invalid.
    InvalidKey,
    /// The name of the service, or the definition of the instance, is invalid.
    InvalidService,
    /// A live instance on another host has the default ID.
    InstanceIdTaken,
    /// The service or the instance is not registered.
    NoSuchService,
    /// Several services have this label, and none has it as its exact name.
    AmbiguousService,
    /// No instance of the service can serve requests.
    NoLiveInstance,
    /// The node that owns the key refused the change request.
    WriteRefused,
    /// The key's version does not match the condition of the write.
    RevisionConflict,
    /// The node that owns the key did not reply in time. It may still apply the change.
    OwnerTimeout,
    /// The reply arrived after the query had finished.
    QueryExpired,
    /// The node cannot be removed, because it is live or is the agent's own node.
    NodeStillLive,
    /// The change to the encryption keys would lock some nodes out of the cluster.
    WouldLockOutNodes,
    /// The agent could not read or apply its configuration.
    ReloadFailed,
    /// The agent has no data directory, or could not start with its current configuration.
    RestartRefused,
    /// The value, message or request body is too large.
    TooLarge,
    /// The request body did not arrive in time.
    RequestTimeout,
    /// The node has reached `max_keys` or `max_bytes`, or the shared keys are at their limit.
    InsufficientStorage,
    /// The node, or the key's owner, cannot save the write, because its disk is full or failing.
    DiskFailing,
    /// There are too many writes, messages, queries or change requests. Retry after the time in the
    /// `Retry-After` header.
    RateLimited,
    /// The counter exceeds the `limit` of the request. It expires after the time in the `Retry-After` header.
    OverLimit,
    /// The node is leaving the cluster.
    NodeLeaving,
    /// The node has not joined its cluster yet. Only `/readyz` returns this.
    NotJoined,
    /// The node does not have the cluster's shared keys yet, or lacks the write that `after` names.
    SharedKeysUnknown,
    /// The node has stopped.
    NodeStopped,
    /// The agent did not finish starting within five seconds, or has not joined its cluster yet.
    AgentStarting,
    /// The agent has too many streams or connections open, or too little memory for a large response.
    Overloaded,
    /// The action is not possible in the current state. Only `tidings demo` returns this kind.
    InvalidState,
}

impl ProblemKind {
    /// Returns the `WWW-Authenticate` header for a missing or invalid token (RFC 6750, section 3), or `None`
    /// for other kinds.
    fn www_authenticate_challenge(self) -> Option<HeaderValue> {
        if self == Self::MissingToken {
            Some(HeaderValue::from_static("Bearer realm=\"tidings\""))
        } else if self == Self::InvalidToken {
            Some(HeaderValue::from_static("Bearer realm=\"tidings\", error=\"invalid_token\""))
        } else {
            None
        }
    }

    /// Returns all kinds of error response that an agent can return. This excludes
    /// [`InvalidState`](Self::InvalidState), which only `tidings demo` uses.
    pub(super) fn kinds_returned_by_agent() -> impl Iterator<Item = Self> {
        Self::value_variants().iter().copied().filter(|kind| *kind != Self::InvalidState)
    }

    /// Returns the HTTP status, the machine-readable name (the last part of `type`) and the human-readable
    /// title.
    pub(super) fn status_name_and_title(self) -> (StatusCode, &'static str, &'static str) {
        match self {
            Self::BadRequest => (StatusCode::BAD_REQUEST, "bad-request", "Bad request"),
            Self::HttpsRequired => (StatusCode::BAD_REQUEST, "https-required", "HTTPS required"),
            Self::HostNotAllowed => {
                (StatusCode::MISDIRECTED_REQUEST, "foreign-host", "Host name not allowed")
            }
            Self::CrossOriginWrite => (StatusCode::FORBIDDEN, "foreign-site", "Cross-origin write refused"),
            Self::MissingToken => (StatusCode::UNAUTHORIZED, "no-token", "API token required"),
            Self::InvalidToken => (StatusCode::UNAUTHORIZED, "wrong-token", "Invalid API token"),
            Self::ReadOnlyToken => (StatusCode::FORBIDDEN, "read-only-token", "Read-only API token"),
            Self::MissingRight => (StatusCode::FORBIDDEN, "missing-right", "The API token lacks a right"),
            Self::MissingKey => (StatusCode::FORBIDDEN, "no-current-key", "Current encryption key required"),
            Self::NoSuchRoute => (StatusCode::NOT_FOUND, "no-such-route", "No such route"),
            Self::MethodNotAllowed => {
                (StatusCode::METHOD_NOT_ALLOWED, "no-such-method", "Method not allowed")
            }
            Self::NoSuchNode => (StatusCode::NOT_FOUND, "no-such-node", "No such node"),
            Self::NoSuchKey => (StatusCode::NOT_FOUND, "no-such-key", "No such key"),
            Self::InvalidKey => (StatusCode::BAD_REQUEST, "bad-key", "Invalid key"),
            Self::InvalidService => (StatusCode::BAD_REQUEST, "bad-service", "Invalid service definition"),
            Self::NoSuchService => (StatusCode::NOT_FOUND, "no-such-service", "No such service"),
            Self::AmbiguousService => (StatusCode::CONFLICT, "ambiguous-service", "Ambiguous service name"),
            Self::NoLiveInstance => (StatusCode::SERVICE_UNAVAILABLE, "none-live", "No live instance"),
            Self::WriteRefused => (StatusCode::FORBIDDEN, "refused", "Write refused"),
            Self::InstanceIdTaken => (StatusCode::CONFLICT, "id-taken", "Instance ID in use"),
            Self::RevisionConflict => (StatusCode::PRECONDITION_FAILED, "conflict", "Version conflict"),
            Self::OwnerTimeout => (StatusCode::GATEWAY_TIMEOUT, "no-answer", "No reply from the node"),
            Self::QueryExpired => (StatusCode::GONE, "query-over", "Query expired"),
            Self::NodeStillLive => (StatusCode::CONFLICT, "still-live", "Node is still live"),
            Self::WouldLockOutNodes => {
                (StatusCode::CONFLICT, "locked-out", "Encryption key change would lock out nodes")
            }
            Self::ReloadFailed => (StatusCode::CONFLICT, "reload-failed", "Reload failed"),
            Self::RestartRefused => (StatusCode::CONFLICT, "restart-refused", "Restart refused"),
            Self::TooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "too-large", "Request too large"),
            Self::RequestTimeout => (StatusCode::REQUEST_TIMEOUT, "too-slow", "Request timed out"),
            Self::InsufficientStorage => {
                (StatusCode::INSUFFICIENT_STORAGE, "no-room", "Insufficient storage")
            }
            Self::DiskFailing => {
                (StatusCode::INSUFFICIENT_STORAGE, "disk-failing", "Disk is full or failing")
            }
            Self::RateLimited => (StatusCode::TOO_MANY_REQUESTS, "too-fast", "Too many writes"),
            Self::OverLimit => (StatusCode::TOO_MANY_REQUESTS, "over-limit", "Counter is over its limit"),
            Self::NodeLeaving => (StatusCode::SERVICE_UNAVAILABLE, "leaving", "Node is leaving"),
            Self::NotJoined => (StatusCode::SERVICE_UNAVAILABLE, "alone", "Node has not joined"),
            Self::SharedKeysUnknown => {
                (StatusCode::SERVICE_UNAVAILABLE, "shared-unknown", "Shared keys not known yet")
            }
            Self::NodeStopped => (StatusCode::SERVICE_UNAVAILABLE, "stopped", "Node has stopped"),
            Self::AgentStarting => (StatusCode::SERVICE_UNAVAILABLE, "starting", "Agent is starting"),
            Self::Overloaded => (StatusCode::SERVICE_UNAVAILABLE, "crowded", "Agent is overloaded"),
            Self::InvalidState => (StatusCode::CONFLICT, "not-now", "Not possible in the current state"),
        }
    }
}

impl ProblemKind {
    /// Returns the comment on this variant, which says what causes such an error.
    pub(super) fn description(self) -> String {
        let help = self.to_possible_value().and_then(|value| value.get_help().map(ToString::to_string));
        format!("{}.", help.unwrap_or_default().trim_end_matches('.'))
    }

    /// Builds the JSON body for an error response of this kind. `detail` says what went wrong, and `fix` what
    /// to do about it.
    pub(super) fn to_body(self, detail: String, fix: String) -> ProblemBody {
        let (status, name, title) = self.status_name_and_title();
        ProblemBody {
            kind: format!("urn:tidings:problem:{name}"),
            title: title.to_owned(),
            status: status.as_u16(),
            detail,
            fix,
            is_uncertain: false,
        }
    }
}

impl Problem {
    /// Converts an error from publishing a message, and names the agent's settings in the fix.
    pub(super) fn from_publish_error(error: Error) -> Self {
        if !matches!(error, Error::Publish(PublishError::Full { .. })) {
            return error.into();
        }
        let fix = "retry later, raise `topic_keys` and `topic_bytes`, or, if `topic_overflow` is `refuse`, \
                   drop the oldest messages instead (--topic-overflow drop-oldest)";
        Self {
            retry_after: error.retry_after(),
            ..Self::new(ProblemKind::RateLimited, error.to_string(), fix)
        }
    }

    /// Creates an error response. `detail` says what went wrong, and `fix` tells the user what to do about
    /// it.
    pub fn new(kind: ProblemKind, detail: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { kind, detail: detail.into(), suggested_fix: fix.into(), retry_after: None, warning: None }
    }

    pub(super) fn with_warning(self, warning: Option<&'static str>) -> Self {
        Self { warning, ..self }
    }

    /// Creates the error response for a request that cannot be served because the node is leaving the
    /// cluster.
    pub(crate) fn node_leaving() -> Self {
        Self::new(
            ProblemKind::NodeLeaving,
            "this node is leaving the cluster or restarting",
            "send the request to another agent",
        )
    }

    /// Creates the error response for a node that has not joined its cluster yet.
    pub(crate) fn not_joined() -> Self {
        let fix = "run `tidings status` to find out why";
        Self::new(ProblemKind::NotJoined, "this node has not joined its cluster yet", fix)
    }

    /// Creates the error response for a client that would exceed the limit on event streams and blocking
    /// queries.
    pub(crate) fn too_many_watchers(max_readers: usize) -> Self {
        let fix = "use another agent, or raise this agent's open file limit (ulimit -n)";
        let detail = format!(
            "this agent has reached its limit of {max_readers} event streams, topic subscriptions \
             and blocking queries"
        );
        Self { retry_after: Some(Duration::from_secs(9)), ..Self::new(ProblemKind::Overloaded, detail, fix) }
    }

    /// Creates the error response for an increment that has left a counter above `limit`.
    pub(crate) fn over_limit(count: Count, limit: u64) -> Self {
        // This is the last moment of the window, so a window of 60 s gets `Retry-After: 60`.
        let delay = count.expires_in.saturating_sub(Duration::from_nanos(1));
        let detail = format!("the counter is at {}, above the limit of {limit}", count.value);
        let rounded_delay = format_duration(delay + Duration::from_secs(1));
        let fix = format!("wait {rounded_delay} until the counter expires, or clear it");
        Self { retry_after: Some(delay), ..Self::new(ProblemKind::OverLimit, detail, fix) }
    }

    /// Returns the category of this error response, which determines its HTTP status.
    #[cfg(any(test, feature = "consul"))]
    pub(crate) fn kind(&self) -> ProblemKind {
        self.kind
    }

    pub(super) fn into_body(self) -> (StatusCode, ProblemBody) {
        (self.kind.status_name_and_title().0, self.kind.to_body(self.detail, self.suggested_fix))
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let Self { retry_after, warning, .. } = self;
        let challenge = self.kind.www_authenticate_challenge();
        let (status, body) = self.into_body();
        let mut response =
            (status, AppendHeaders(warning.map(|text| (WARNING_HEADER, text))), Json(body)).into_response();
        let content_type = HeaderValue::from_static("application/problem+json");
        response.headers_mut().insert(header::CONTENT_TYPE, content_type);
        if let Some(challenge) = challenge {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        if let Some(delay) = retry_after {
            // The header holds whole seconds. One second is added so that the client does not retry too
            // early.
            response.headers_mut().insert(header::RETRY_AFTER, delay.as_secs().saturating_add(1).into());
        }
        response
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let kind = if let Error::Write(cause) | Error::Request(RequestError::Write(cause)) = &error {
            classify_write_error(cause)
        } else if let Error::Request(RequestError::UnknownOwner { .. }) = &error {
            ProblemKind::NoSuchNode
        } else if let Error::Request(RequestError::TooMany) = &error {
            ProblemKind::RateLimited
        } else if let Error::Remove(cause) = &error {
            classify_node_removal_error(cause)
        } else if let Error::Shared(cause) = &error {
            classify_shared_error(cause)
        } else if let Error::Name(_) = &error {
            ProblemKind::NoSuchNode
        } else if let Error::Service(_) | Error::Registration(_) = &error {
            ProblemKind::InvalidService
        } else if let Error::Topic(_) | Error::Position | Error::AmbiguousPrefix { .. } = &error {
            ProblemKind::BadRequest
        } else if let Error::Publish(cause) = &error {
            if matches!(cause, PublishError::TooLong { .. }) {
                ProblemKind::TooLarge
            } else {
                ProblemKind::RateLimited
            }
        } else if let Error::LockedOut { .. } = &error {
            ProblemKind::WouldLockOutNodes
        } else if let Error::Keys { .. } | Error::NoKeys = &error {
            ProblemKind::BadRequest
        } else if let Error::UnknownKey { .. } = &error {
            ProblemKind::NoSuchKey
        } else if let Error::NoAnswer { .. } = &error {
            ProblemKind::OwnerTimeout
        } else if let Error::NoInstance(_) = &error {
            ProblemKind::NoLiveInstance
        } else if let Error::Disk(_) | Error::OwnerDiskFailing { .. } = &error {
            ProblemKind::DiskFailing
        } else {
            // The node has stopped. All other errors prevent a start, so a running node does not return them.
            ProblemKind::NodeStopped
        };
        if let Error::Remove(cause) = &error
            && let Some((detail, fix)) = explain_node_removal_error(cause)
        {
            return Self::new(kind, detail, fix);
        }
        let fix = agent_specific_fix(&error).map(str::to_owned).or_else(|| error.suggested_fix());
        let fix = fix.unwrap_or_else(|| INVALID_KEY_HINT.to_owned());
        let retry_after = error.retry_after();
        Self { retry_after, ..Self::new(kind, error.to_string(), fix) }
    }
}

/// Returns a suggested fix that refers to the agent's settings and commands. This covers errors for which the
/// `tidings` library cannot suggest a fix.
fn agent_specific_fix(error: &Error) -> Option<&'static str> {
    if let Error::UnknownKey { .. } = error {
        Some("run `tidings keyring list` to see the installed encryption keys")
    } else if let Error::Shared(error) = error {
        tidings::internal::shared::suggest_fix_for_agent(error)
    } else if let Error::NoKeys = error {
        Some("enable encryption by starting the agent with --key-file FILE")
    } else if let Error::Topic(_) = error {
        Some("use a topic name of 1 to 128 bytes without control characters")
    } else if let Error::Name(_) = error {
        Some("run `tidings members` to list the node names")
    } else if let Error::Service(_) | Error::Registration(_) = error {
        Some("correct the service definition")
    } else if let Error::Write(WriteError::Empty) = error {
        Some("give at least one key")
    } else if let Error::Stopped = error {
        Some("restart the agent")
    } else if let Error::Disk(message) = error {
        Some(if is_disk_full_error(message) {
            "free some space on the disk that holds the data directory, then repeat the write"
        } else {
            "repair the disk or file system that holds the data directory, then repeat the write"
        })
    } else {
        None
    }
}

/// Returns whether the message of an I/O error reports a full disk, or an exceeded quota or file size limit.
/// Such a message ends with the OS error code.
fn is_disk_full_error(message: &str) -> bool {
    let error_codes = [Errno::NOSPC, Errno::DQUOT, Errno::FBIG].map(Errno::raw_os_error);
    error_codes.iter().any(|error_code| message.ends_with(&format!("(os error {error_code})")))
}

/// Returns the error message and the suggested fix for a node that cannot be removed from the cluster, or
/// `None` if the node is unknown.
fn explain_node_removal_error(cause: &RemoveError) -> Option<(String, String)> {
    match cause {
        RemoveError::Unknown { .. } => None,
        RemoveError::Myself { node } => Some((
            format!("cannot remove {node}, because it is this agent's own node"),
            "run `tidings leave` to take this node out of the cluster".to_owned(),
        )),
        RemoveError::Live { node } => {
            let fix = format!("run `tidings leave` on {node} to stop its agent first");
            Some((format!("cannot remove {node}, because it is live and would rejoin immediately"), fix))
        }
    }
}

fn classify_node_removal_error(cause: &RemoveError) -> ProblemKind {
    match cause {
        RemoveError::Unknown { .. } => ProblemKind::NoSuchNode,
        RemoveError::Myself { .. } | RemoveError::Live { .. } => ProblemKind::NodeStillLive,
    }
}

fn classify_write_error(cause: &WriteError) -> ProblemKind {
    match cause {
        WriteError::Key(..) | WriteError::Reserved { .. } => ProblemKind::InvalidKey,
        WriteError::Empty | WriteError::Repeated { .. } | WriteError::Lifetime { .. } => {
            ProblemKind::BadRequest
        }
        WriteError::ValueTooLong { .. } => ProblemKind::TooLarge,
        WriteError::TooManyKeys { .. } | WriteError::TooManyBytes { .. } => ProblemKind::InsufficientStorage,
        WriteError::Absent { .. } => ProblemKind::NoSuchKey,
        WriteError::Conflict { .. } => ProblemKind::RevisionConflict,
        WriteError::TooManyWrites | WriteError::Busy { .. } => ProblemKind::RateLimited,
        WriteError::Leaving => ProblemKind::NodeLeaving,
    }
}

fn classify_shared_error(cause: &SharedError) -> ProblemKind {
    match cause {
        SharedError::Name => ProblemKind::InvalidKey,
        SharedError::ValueTooLong { .. } => ProblemKind::TooLarge,
        SharedError::Full { .. } | SharedError::NoNewNames { .. } => ProblemKind::InsufficientStorage,
        SharedError::Disk => ProblemKind::DiskFailing,
        SharedError::Leaving => ProblemKind::NodeLeaving,
        SharedError::Disabled
        | SharedError::NotJoined
        | SharedError::Founding
        | SharedError::Overgrown
        | SharedError::NotReady { .. }
        | _ => ProblemKind::SharedKeysUnknown,
    }
}

/// The suggested fix for an invalid key, which is the only remaining error without a fix of its own.
const INVALID_KEY_HINT: &str = "use a key name of 1 to 256 bytes without control characters";

impl From<NotReadyError> for Problem {
    fn from(not_ready: NotReadyError) -> Self {
        match not_ready {
            // This is `AgentStarting`, so that a client that waits for the agent to start also waits for the
            // join.
            NotReadyError::NotJoined => Self::new(
                ProblemKind::AgentStarting,
                "this node has not joined its cluster yet, so it cannot look up the services of other nodes",
                "run `tidings status` to find out why, or use another agent",
            ),
            NotReadyError::ServiceDiscoveryPending(service) => Self::new(
                ProblemKind::AgentStarting,
                format!("the instances of service {service} are still being discovered"),
                "try again shortly, or run `tidings status` on the agent that discovers this \
                 service's instances",
            ),
            NotReadyError::Leaving => Self::node_leaving(),
            NotReadyError::NodeFailed(error) => error.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn body_contains_the_detail_and_the_suggested_fix() {
        let (status, body) = Problem::node_leaving().into_body();
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
        expect![[r#"
            {
              "type": "urn:tidings:problem:leaving",
              "title": "Node is leaving",
              "status": 503,
              "detail": "this node is leaving the cluster or restarting",
              "fix": "send the request to another agent"
            }"#]]
        .assert_eq(&serde_json::to_string_pretty(&body).expect("plain data"));
    }

    #[test]
    fn rate_limited_write_gets_a_retry_after_header() {
        let wait = Duration::from_millis(2_500);
        let response = Problem::from(Error::Write(WriteError::Busy { wait })).into_response();
        assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
        assert_eq!(response.headers()[header::RETRY_AFTER], "3");
    }

    #[test]
    fn suggests_freeing_space_only_if_the_disk_is_full() {
        let status_and_hint = |error_code: i32| {
            let error = std::io::Error::from_raw_os_error(error_code).to_string();
            let (status, body) = Problem::from(Error::Disk(error)).into_body();
            (status.as_u16(), body.fix.contains("free some space"))
        };
        let [disk_full, read_only] = [Errno::NOSPC, Errno::ROFS].map(Errno::raw_os_error);
        assert_eq!([status_and_hint(disk_full), status_and_hint(read_only)], [(507, true), (507, false)]);
    }

    #[test]
    fn deleting_an_absent_key_returns_not_found() {
        let key = tidings::Key::new("a").expect("a key");
        let (status, body) = Problem::from(Error::Write(WriteError::Absent { key })).into_body();
        assert_eq!((status, body.kind.as_str()), (StatusCode::NOT_FOUND, "urn:tidings:problem:no-such-key"));
    }
}
