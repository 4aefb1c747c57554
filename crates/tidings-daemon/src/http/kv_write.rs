//! Writes over HTTP: to the agent's own node, or by asking the owner.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{FromRequestParts, Query, State};
use axum::http::header::{self, HeaderName};
use axum::http::request::Parts;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::{
    ABSENT_REVISION, Error, Generation, Key, Lifetime, Request, RequestError, RequestOutcome, Value, Version,
    WriteError,
};
use tidings_api::body::WriteReceiptBody;
use tidings_api::etag::ETag;
use tidings_api::timeouts::MAX_WAIT;

use crate::http::extract::{KeyPath, normalize_flags};
use crate::http::preconditions::Preconditions;
use crate::http::problem::{Problem, ProblemKind};
use crate::http::state::AppState;

/// The conditions and the options of a write.
pub(super) struct WriteOptions {
    /// Which write the key has to show before.
    preconditions: Preconditions,
    /// How long an owner has to answer.
    owner_timeout: Duration,
    /// How long the value stays.
    lifetime: Lifetime,
}

/// `?wait=10s&ttl=30s&ephemeral=true`, or some of it.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct WriteParams {
    /// How long another owner has to answer, as `500ms` or `1m`: `10s` by default, and an hour at most.
    #[serde(default, deserialize_with = "humantime_text::deserialize")]
    #[schemars(with = "Option<String>")]
    wait: Option<Duration>,
    /// After how long the key expires everywhere, as `30s`: never by default.
    #[serde(default, deserialize_with = "humantime_text::deserialize")]
    #[schemars(with = "Option<String>")]
    ttl: Option<Duration>,
    /// Whether the key ends when its owner restarts or leaves.
    #[serde(default)]
    ephemeral: bool,
}

/// How often a write is tried if others write the key at the same time.
const MAX_CAS_ATTEMPTS: usize = 5;

/// A full event queue of values up to this size takes 16 MiB.
const LARGE_VALUE_BYTES: usize = 4 << 10;

/// How long to wait for the answer of an owner by default.
const DEFAULT_WAIT: Duration = Duration::from_secs(10);

/// `PUT /v1/kv/{owner}/{key}`.
pub(super) async fn put_key(
    State(desk): State<Arc<AppState>>,
    target: KeyPath,
    terms: WriteOptions,
    body: Body,
) -> Result<WriteResponse, Problem> {
    let value = read_body(body).await?;
    let is_large = value.len() > LARGE_VALUE_BYTES;
    let written = desk.write_key(target, Some(Value::from(value)), terms).await?;
    if is_large {
        // Backpressure: the node queues events by count, so a fast writer could otherwise pile up thousands of values.
        desk.event_log.catch_up().await;
    }
    Ok(written)
}

/// All of `body`, unless it is too long for any value.
pub(super) async fn read_body(body: Body) -> Result<Bytes, Problem> {
    to_bytes(body, MAX_BODY_BYTES).await.map_err(|_| {
        Problem::new(
            ProblemKind::TooLarge,
            format!("the body did not arrive whole, or has more than {MAX_BODY_BYTES} bytes"),
            format!("send {} bytes at most", Value::MAX_LEN),
        )
    })
}

/// `DELETE /v1/kv/{owner}/{key}`.
pub(super) async fn delete_key(
    State(desk): State<Arc<AppState>>,
    target: KeyPath,
    terms: WriteOptions,
) -> Result<WriteResponse, Problem> {
    if terms.lifetime != Lifetime::default() {
        let fix = "leave ttl and ephemeral out: they are for values";
        return Err(Problem::new(
            ProblemKind::BadRequest,
            "a deleted key has no time to live".to_owned(),
            fix,
        ));
    }
    desk.write_key(target, None, terms).await
}

/// What was written, with the entity tag that it has now.
type WriteResponse = ([(HeaderName, String); 1], Json<WriteReceiptBody>);

impl AppState {
    async fn write_key(
        &self,
        target: KeyPath,
        value: Option<Value>,
        WriteOptions { preconditions: conditions, owner_timeout: wait, lifetime }: WriteOptions,
    ) -> Result<WriteResponse, Problem> {
        let me = self.node.name();
        let owner = if target.is_owned_by(me) { me.to_string() } else { target.owner };
        let key = target.key;
        let asked = match Key::new(&key) {
            Ok(key) => {
                let request = Request { lifetime, ..Request::new(key, value) };
                self.write_with_preconditions(&conditions, wait, &owner, request).await
            }
            Err(error) => Err(WriteError::Key(error).into()),
        };
        match asked {
            Ok(RequestOutcome::Applied(stamp)) => {
                let (Generation(generation), Version(version)) = stamp;
                Ok((
                    [(header::ETAG, ETag(stamp).to_header_value())],
                    Json(WriteReceiptBody { owner, key, version, generation }),
                ))
            }
            Ok(RequestOutcome::NotAllowed) => Err(Problem::new(
                ProblemKind::Refused,
                format!("{owner} does not allow other nodes to change {key:?}"),
                format!(
                    "start the agent of {owner} with --allow-requests {key}, or write the key on its machine"
                ),
            )),
            Ok(RequestOutcome::Absent) | Err(Error::Write(WriteError::Absent { .. })) => {
                Err(self.key_not_found(&owner, &key).await)
            }
            Ok(RequestOutcome::Refused(why)) => Err(Problem::new(
                ProblemKind::Refused,
                format!("{owner} refused the write: {why}"),
                format!("see its health with `tidings status` on the machine of {owner}"),
            )),
            Ok(RequestOutcome::Conflict(current)) => {
                let fact = match current {
                    None => format!("{owner} has no {key:?}, and another version was expected"),
                    Some(stamp) if conditions.single_expected_revision() == Some(Some(ABSENT_REVISION)) => {
                        format!("{owner} has {key:?} already, at {}", ETag(stamp))
                    }
                    Some(stamp) => {
                        format!(
                            "{key:?} of {owner} is at {}, and not at the version that was expected",
                            ETag(stamp)
                        )
                    }
                };
                let fix = format!("see its present version with `tidings get {owner} {key} -o json`");
                Err(Problem::new(ProblemKind::Conflict, fact, fix))
            }
            Err(Error::Name(_) | Error::Request(RequestError::UnknownOwner { .. })) => {
                Err(self.node_not_found(&owner).await)
            }
            Err(error) => Err(error.into()),
        }
    }
}

impl AppState {
    /// Changes a key of `owner` if the conditions hold. If they allow several writes, this reads which one the key
    /// shows, and asks the owner to change exactly that one. If the key was written meanwhile, it tries again.
    async fn write_with_preconditions(
        &self,
        conditions: &Preconditions,
        wait: Duration,
        owner: &str,
        request: Request,
    ) -> Result<RequestOutcome, Error> {
        if let Some(expected) = conditions.single_expected_revision() {
            return self.node.request_within(wait, owner, Request { expected, ..request }).await;
        }
        let found = self.node.get(owner, request.key.as_str()).await?;
        let mut current = found.map_or(ABSENT_REVISION, |found| found.stamp());
        for _ in 0..MAX_CAS_ATTEMPTS {
            if !conditions.are_satisfied_by(current) {
                break;
            }
            let request = Request { expected: Some(current), ..request.clone() };
            let outcome = self.node.request_within(wait, owner, request).await?;
            let RequestOutcome::Conflict(now) = outcome else { return Ok(outcome) };
            current = now.unwrap_or(ABSENT_REVISION);
        }
        Ok(RequestOutcome::Conflict(Some(current).filter(|current| *current != ABSENT_REVISION)))
    }
}

impl<S: Sync> FromRequestParts<S> for WriteOptions {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let bad = |detail: String, fix: &str| Problem::new(ProblemKind::BadRequest, detail, fix);
        let Query(WriteParams { wait, ttl, ephemeral }) = Query::try_from_uri(&normalize_flags(&parts.uri))
            .map_err(|error| {
            let fix = "say it as ?wait=10s, ?ttl=30s (500ms, 1h) or ?ephemeral=true, with & between several";
            bad(error.body_text(), fix)
        })?;
        if wait.is_some_and(|wait| wait > MAX_WAIT) {
            return Err(bad(
                "an answer is waited for no longer than an hour".to_owned(),
                "ask with ?wait=1h or less",
            ));
        }
        let conditions = Preconditions::from_headers(&parts.headers)?;
        let lifetime = Lifetime { ttl, is_ephemeral: ephemeral };
        Ok(Self { preconditions: conditions, owner_timeout: wait.unwrap_or(DEFAULT_WAIT), lifetime })
    }
}

/// How much of a body is read. Above the limit for values, so that a value a little too large is refused with an answer
/// and not with a broken connection.
const MAX_BODY_BYTES: usize = 4 * Value::MAX_LEN;

/// A duration as `10s`.
pub(super) mod humantime_text {
    use std::time::Duration;

    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer};

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(text: D) -> Result<Option<Duration>, D::Error> {
        let text = String::deserialize(text)?;
        humantime::parse_duration(&text).map(Some).map_err(D::Error::custom)
    }
}
