//! Why a request was not done, as application/problem+json (RFC 9457).

use std::time::Duration;

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use clap::ValueEnum;
use rustix::io::Errno;
use tidings::{Error, PublishError, RemoveError, RequestError, WriteError};
use tidings_api::body::ProblemBody;

use crate::services::catalog::NotReadyError;

/// Why a request was not done: the kind, the fact, and what to do.
#[derive(Debug)]
pub struct Problem {
    kind: ProblemKind,
    detail: String,
    suggested_fix: String,
    /// When to try again, where that is known.
    retry_after: Option<Duration>,
}

/// The kinds of problems. Programs tell them apart by `type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ProblemKind {
    BadRequest,
    ForeignHost,
    ForeignSite,
    NoToken,
    WrongToken,
    NoSuchRoute,
    NoSuchMethod,
    NoSuchNode,
    NoSuchKey,
    BadKey,
    BadService,
    NoSuchService,
    NoneLive,
    Refused,
    Conflict,
    NoAnswer,
    QueryOver,
    StillLive,
    LockedOut,
    TooLarge,
    TooSlow,
    NoRoom,
    TooFast,
    Leaving,
    Alone,
    Stopped,
    Starting,
    Crowded,
    /// Only the demo says this.
    NotNow,
}

impl ProblemKind {
    /// What a request without a proper token is asked for (RFC 6750, 3).
    fn www_authenticate_challenge(self) -> Option<HeaderValue> {
        let none = (self == Self::NoToken).then_some("Bearer realm=\"tidings\"");
        let wrong = (self == Self::WrongToken).then_some("Bearer realm=\"tidings\", error=\"invalid_token\"");
        none.or(wrong).map(HeaderValue::from_static)
    }

    /// All that an agent says.
    pub(super) fn agent_kinds() -> impl Iterator<Item = Self> {
        Self::value_variants().iter().copied().filter(|kind| *kind != Self::NotNow)
    }

    /// Its status, its name for programs, and its title for people.
    pub(super) fn status_name_and_title(self) -> (StatusCode, &'static str, &'static str) {
        match self {
            Self::BadRequest => (StatusCode::BAD_REQUEST, "bad-request", "Not understood"),
            Self::ForeignHost => (StatusCode::MISDIRECTED_REQUEST, "foreign-host", "Not this host"),
            Self::ForeignSite => (StatusCode::FORBIDDEN, "foreign-site", "Asked from another site"),
            Self::NoToken => (StatusCode::UNAUTHORIZED, "no-token", "No token"),
            Self::WrongToken => (StatusCode::UNAUTHORIZED, "wrong-token", "Not a token of this agent"),
            Self::NoSuchRoute => (StatusCode::NOT_FOUND, "no-such-route", "No such route"),
            Self::NoSuchMethod => (StatusCode::METHOD_NOT_ALLOWED, "no-such-method", "No such method here"),
            Self::NoSuchNode => (StatusCode::NOT_FOUND, "no-such-node", "No such node"),
            Self::NoSuchKey => (StatusCode::NOT_FOUND, "no-such-key", "No such key"),
            Self::BadKey => (StatusCode::BAD_REQUEST, "bad-key", "Not a key that can be written"),
            Self::BadService => {
                (StatusCode::BAD_REQUEST, "bad-service", "Not a service that can be registered")
            }
            Self::NoSuchService => (StatusCode::NOT_FOUND, "no-such-service", "No such service"),
            Self::NoneLive => (StatusCode::SERVICE_UNAVAILABLE, "none-live", "No live instance"),
            Self::Refused => (StatusCode::FORBIDDEN, "refused", "Refused by the owner"),
            Self::Conflict => (StatusCode::PRECONDITION_FAILED, "conflict", "Another version"),
            Self::NoAnswer => (StatusCode::GATEWAY_TIMEOUT, "no-answer", "No answer of the owner"),
            Self::QueryOver => (StatusCode::GONE, "query-over", "Too late"),
            Self::StillLive => (StatusCode::CONFLICT, "still-live", "Not gone"),
            Self::LockedOut => (StatusCode::CONFLICT, "locked-out", "Would lock nodes out"),
            Self::TooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "too-large", "Too large"),
            Self::TooSlow => (StatusCode::REQUEST_TIMEOUT, "too-slow", "Request timed out"),
            Self::NoRoom => (StatusCode::INSUFFICIENT_STORAGE, "no-room", "No room"),
            Self::TooFast => (StatusCode::TOO_MANY_REQUESTS, "too-fast", "Too many writes"),
            Self::Leaving => (StatusCode::SERVICE_UNAVAILABLE, "leaving", "Leaving"),
            Self::Alone => (StatusCode::SERVICE_UNAVAILABLE, "alone", "Alone"),
            Self::Stopped => (StatusCode::SERVICE_UNAVAILABLE, "stopped", "Stopped"),
            Self::Starting => (StatusCode::SERVICE_UNAVAILABLE, "starting", "Not started yet"),
            Self::Crowded => (StatusCode::SERVICE_UNAVAILABLE, "crowded", "Too many readers"),
            Self::NotNow => (StatusCode::CONFLICT, "not-now", "Not possible now"),
        }
    }
}

impl ProblemKind {
    /// What a problem of this kind says: the fact, and what to do.
    pub(super) fn to_body(self, detail: String, fix: String) -> ProblemBody {
        let (status, name, title) = self.status_name_and_title();
        ProblemBody {
            kind: format!("urn:tidings:problem:{name}"),
            title: title.to_owned(),
            status: status.as_u16(),
            detail,
            fix,
        }
    }
}

impl Problem {
    /// A problem of a `kind`: the fact, and what to do.
    pub fn new(kind: ProblemKind, detail: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { kind, detail: detail.into(), suggested_fix: fix.into(), retry_after: None }
    }

    /// The node leaves.
    pub(crate) fn node_leaving() -> Self {
        Self::new(ProblemKind::Leaving, "the node is leaving the cluster", "ask another agent")
    }

    /// No seed has answered yet.
    pub(crate) fn not_joined() -> Self {
        let fix = "see why with `tidings status`";
        Self::new(ProblemKind::Alone, "the node has not joined its cluster yet", fix)
    }

    /// There are as many readers of events as the agent accepts.
    pub(crate) fn too_many_readers(readers: usize) -> Self {
        let fix = "ask another agent, or allow this one more open files";
        let detail = format!("{readers} clients read events here, and more can't");
        Self { retry_after: Some(Duration::from_secs(9)), ..Self::new(ProblemKind::Crowded, detail, fix) }
    }

    /// Its kind.
    #[cfg(test)]
    pub(crate) fn kind(&self) -> ProblemKind {
        self.kind
    }

    pub(super) fn into_body(self) -> (StatusCode, ProblemBody) {
        (self.kind.status_name_and_title().0, self.kind.to_body(self.detail, self.suggested_fix))
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let retry_after = self.retry_after;
        let challenge = self.kind.www_authenticate_challenge();
        let (status, body) = self.into_body();
        let mut response = (status, Json(body)).into_response();
        let json = HeaderValue::from_static("application/problem+json");
        response.headers_mut().insert(header::CONTENT_TYPE, json);
        if let Some(challenge) = challenge {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        if let Some(wait) = retry_after {
            // The header has whole seconds. There is one more than needed, so that the client does not come too early.
            response.headers_mut().insert(header::RETRY_AFTER, wait.as_secs().saturating_add(1).into());
        }
        response
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let kind = if let Error::Write(refused) | Error::Request(RequestError::Write(refused)) = &error {
            classify_write_error(refused)
        } else if let Error::Request(RequestError::UnknownOwner { .. }) = &error {
            ProblemKind::NoSuchNode
        } else if let Error::Request(RequestError::TooMany) = &error {
            ProblemKind::TooFast
        } else if let Error::Remove(refused) = &error {
            classify_remove_error(refused)
        } else if let Error::Name(_) = &error {
            ProblemKind::NoSuchNode
        } else if let Error::Service(_) | Error::Registration(_) = &error {
            ProblemKind::BadService
        } else if let Error::Topic(_) | Error::Position = &error {
            ProblemKind::BadRequest
        } else if let Error::Publish(refused) = &error {
            if matches!(refused, PublishError::TooLong { .. }) {
                ProblemKind::TooLarge
            } else {
                ProblemKind::TooFast
            }
        } else if let Error::LockedOut { .. } = &error {
            ProblemKind::LockedOut
        } else if let Error::Keys { .. } | Error::NoKeys = &error {
            ProblemKind::BadRequest
        } else if let Error::UnknownKey { .. } = &error {
            ProblemKind::NoSuchKey
        } else if let Error::NoAnswer { .. } = &error {
            ProblemKind::NoAnswer
        } else if let Error::NoInstance(_) = &error {
            ProblemKind::NoneLive
        } else if let Error::Disk(_) = &error {
            // Also if it is not full: clients know the failure by this.
            ProblemKind::NoRoom
        } else {
            // The node has stopped. All other errors prevent a start, so a running node does not return them.
            ProblemKind::Stopped
        };
        if let Error::Remove(refused) = &error
            && let Some((detail, fix)) = explain_remove_error(refused)
        {
            return Self::new(kind, detail, fix);
        }
        let fix = suggested_command(&error).map(str::to_owned).or_else(|| error.suggested_fix());
        let fix = fix.unwrap_or_else(|| INVALID_KEY_HINT.to_owned());
        let retry_after = error.retry_after();
        Self { retry_after, ..Self::new(kind, error.to_string(), fix) }
    }
}

/// What to type about an error for which the library knows no command.
fn suggested_command(error: &Error) -> Option<&'static str> {
    if let Error::UnknownKey { .. } = error {
        Some("see which there are with `tidings keyring list`")
    } else if let Error::NoKeys = error {
        Some("start the agent with --key-file FILE")
    } else if let Error::Stopped = error {
        Some("start the agent again")
    } else if let Error::Disk(why) = error {
        Some(if is_disk_full_error(why) {
            "make room on the disk of the data directory, and write again"
        } else {
            "mend the disk of the data directory or its file system, and write again"
        })
    } else {
        None
    }
}

/// Whether `why` says that the disk is full, or that a limit on space is reached. It ends with the number of the system's error.
fn is_disk_full_error(why: &str) -> bool {
    let numbers = [Errno::NOSPC, Errno::DQUOT, Errno::FBIG].map(Errno::raw_os_error);
    numbers.iter().any(|number| why.ends_with(&format!("(os error {number})")))
}

/// The fact and the command for a node that can't be removed. `None` if it is not known.
fn explain_remove_error(refused: &RemoveError) -> Option<(String, String)> {
    match refused {
        RemoveError::Unknown { .. } => None,
        RemoveError::Myself { node } => {
            Some((format!("{node} is the node that was asked"), "let it leave by `tidings leave`".to_owned()))
        }
        RemoveError::Live { node } => {
            let fix = format!("stop its agent first, by `tidings leave` on the machine of {node}");
            Some((format!("{node} is live, and would join again at once"), fix))
        }
    }
}

fn classify_remove_error(refused: &RemoveError) -> ProblemKind {
    match refused {
        RemoveError::Unknown { .. } => ProblemKind::NoSuchNode,
        RemoveError::Myself { .. } | RemoveError::Live { .. } => ProblemKind::StillLive,
    }
}

fn classify_write_error(refused: &WriteError) -> ProblemKind {
    match refused {
        WriteError::Key(..) | WriteError::Reserved { .. } => ProblemKind::BadKey,
        WriteError::Empty | WriteError::Repeated { .. } | WriteError::Lifetime { .. } => {
            ProblemKind::BadRequest
        }
        WriteError::ValueTooLong { .. } => ProblemKind::TooLarge,
        WriteError::TooManyKeys { .. } | WriteError::TooManyBytes { .. } => ProblemKind::NoRoom,
        WriteError::Absent { .. } => ProblemKind::NoSuchKey,
        WriteError::Conflict { .. } => ProblemKind::Conflict,
        WriteError::TooManyWrites | WriteError::Busy { .. } => ProblemKind::TooFast,
        WriteError::Leaving => ProblemKind::Leaving,
    }
}

/// What to do about a key that is not valid.
const INVALID_KEY_HINT: &str = "use a key of 1 to 256 bytes without control characters";

impl From<NotReadyError> for Problem {
    fn from(unknown: NotReadyError) -> Self {
        match unknown {
            // Whoever waits for an agent to start waits for this as well.
            NotReadyError::NotJoined => Self::new(
                ProblemKind::Starting,
                "the node has not joined its cluster yet, and can't know what the others have",
                "see why with `tidings status`, or ask another agent",
            ),
            NotReadyError::ServicePending(service) => Self::new(
                ProblemKind::Starting,
                format!("the instances of {service} are not known yet"),
                "see why with `tidings status` on the agent that observes the service",
            ),
            NotReadyError::NodeFailed(error) => error.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn a_problem_says_the_fact_and_the_fix() {
        let (status, body) = Problem::node_leaving().into_body();
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
        expect![[r#"
            {
              "type": "urn:tidings:problem:leaving",
              "title": "Leaving",
              "status": 503,
              "detail": "the node is leaving the cluster",
              "fix": "ask another agent"
            }"#]]
        .assert_eq(&serde_json::to_string_pretty(&body).expect("plain data"));
    }

    #[test]
    fn whoever_writes_too_much_is_told_when_to_try_again() {
        let wait = Duration::from_millis(2_500);
        let response = Problem::from(Error::Write(WriteError::Busy { wait })).into_response();
        assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
        assert_eq!(response.headers()[header::RETRY_AFTER], "3");
    }

    #[test]
    fn only_a_full_disk_is_told_as_one() {
        let of = |number: i32| {
            let error = std::io::Error::from_raw_os_error(number).to_string();
            let (status, body) = Problem::from(Error::Disk(error)).into_body();
            (status.as_u16(), body.fix.contains("make room"))
        };
        let [full, read_only] = [Errno::NOSPC, Errno::ROFS].map(Errno::raw_os_error);
        assert_eq!([of(full), of(read_only)], [(507, true), (507, false)]);
    }

    #[test]
    fn a_delete_of_nothing_is_not_found() {
        let key = tidings::Key::new("a").expect("a key");
        let (status, body) = Problem::from(Error::Write(WriteError::Absent { key })).into_body();
        assert_eq!((status, body.kind.as_str()), (StatusCode::NOT_FOUND, "urn:tidings:problem:no-such-key"));
    }
}
