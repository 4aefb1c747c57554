//! Handles `PUT` and `DELETE` of `/v1/kv/{owner}/{key}`.
//!
//! Only the node that owns a key can change it, so a write to another node's key is forwarded to that node.
//! `If-Match` and `If-None-Match` make a write a compare-and-set.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::{FromRequestParts, RawQuery, State};
use axum::http::header::{self, HeaderName};
use axum::http::request::Parts;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::requests::{ABSENT_REVISION, Request, RequestError, RequestOutcome};
use tidings::services::Registration;
use tidings::{Error, Generation, Key, Lifetime, NodeName, Value, Version, WriteError};
use tidings_api::bodies::WriteReceiptBody;
use tidings_api::etag::ETag;
use tidings_api::likely_mistakes::{describe_ignored_service_key, describe_month_unit};
use tidings_api::text_format::shell_quote;
use tidings_api::timeouts::MAX_BLOCKING_WAIT;
use tidings_services::limit::Ledger;

use crate::http::access_control::credential::Need;
use crate::http::extractors::etag_preconditions::Preconditions;
use crate::http::extractors::{KeyPath, parse_query};
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::request_body::read_body;
use crate::http::state::AppState;
use crate::http::state::shared_write_log::Writer;

/// The preconditions and options of a write, extracted from the request's headers and query.
pub(crate) struct WriteOptions {
    /// The conditions that the key's current revision must meet.
    preconditions: Preconditions,
    /// How long to wait for the key's owner to reply.
    owner_reply_timeout: Duration,
    /// The value's TTL, and whether the value is ephemeral (deleted when its owner restarts or leaves).
    lifetime: Lifetime,
}

/// The query parameters for writing a key, for example `?wait=10s&ttl=30s&ephemeral=true`.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct WriteParams {
    /// How long to wait for the owner's reply if the key belongs to another node, for example `500ms` or
    /// `1m`. The default is `10s`, and the maximum is one hour.
    #[serde(default, deserialize_with = "optional_duration_serde::deserialize")]
    #[schemars(with = "Option<String>")]
    wait: Option<Duration>,
    /// The time after which the key expires on all nodes, for example `30s`. By default the key never
    /// expires.
    #[serde(default, deserialize_with = "optional_duration_serde::deserialize")]
    #[schemars(with = "Option<String>")]
    ttl: Option<Duration>,
    /// Whether the key is deleted when its owner restarts or leaves.
    #[serde(default)]
    ephemeral: bool,
}

/// The maximum number of attempts at a conditional write while other clients write the same key.
const MAX_CAS_ATTEMPTS: usize = 5;

/// After writing a value larger than this, the handler waits for the event log to catch up. This backpressure
/// bounds memory use: a full event queue of values up to this size takes 16 MiB.
const LARGE_VALUE_BYTES: usize = 4 << 10;

/// The default time to wait for the reply of a key's owner.
const DEFAULT_OWNER_REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Handles `PUT /v1/kv/{owner}/{key}`: sets the key to the request body.
pub(crate) async fn put_key(
    State(state): State<Arc<AppState>>,
    writer: Writer,
    key_path: KeyPath,
    options: WriteOptions,
    RawQuery(query): RawQuery,
    body: Body,
) -> Result<WriteResponse, Problem> {
    check_owned_key(&writer, &key_path.key)?;
    let value = read_body(body).await?;
    let is_large = value.len() > LARGE_VALUE_BYTES;
    let ttl = query.as_deref().unwrap_or_default().split('&').find_map(|pair| pair.strip_prefix("ttl="));
    let warning = describe_ignored_service_key(&key_path.key, &value).or_else(|| describe_month_unit(ttl?));
    let (headers, Json(receipt)) = state.write_key(key_path, Some(Value::from(value)), options).await?;
    if let Some(warning) = &warning {
        tracing::warn!("{warning}");
    }
    if is_large {
        // Backpressure: the node queues events by count, so a fast writer could otherwise pile up thousands
        // of values.
        state.event_log.wait_for_pending_events().await;
    }
    Ok((headers, Json(WriteReceiptBody { warning, ..receipt })))
}

/// Handles `DELETE /v1/kv/{owner}/{key}`. Deleting the key of a local instance deregisters that instance.
pub(crate) async fn delete_key(
    State(state): State<Arc<AppState>>,
    writer: Writer,
    key_path: KeyPath,
    options: WriteOptions,
) -> Result<WriteResponse, Problem> {
    check_owned_key(&writer, &key_path.key)?;
    let instance = Registration::parse_key(&key_path.key).filter(|_| key_path.is_owned_by(state.node.name()));
    let response = state.write_key(key_path, None, options).await?;
    if let Some((service, id)) = instance {
        // The instance's next health check would otherwise write the key again.
        state.registry.deregister(&service, &id).await?;
    }
    Ok(response)
}

/// Fails if `key` holds the state of another feature, unless the `writer` has the full token.
pub(crate) fn check_owned_key(writer: &Writer, key: &str) -> Result<(), Problem> {
    let is_managed = [Registration::PREFIX, Key::COUNTERS_PREFIX, Ledger::PREFIX]
        .iter()
        .any(|prefix| key.starts_with(prefix));
    if is_managed { writer.credential.check(Need::FullToken) } else { Ok(()) }
}

/// The response to a successful write: the key's new `ETag` header, and a JSON body that describes the write.
type WriteResponse = ([(HeaderName, String); 1], Json<WriteReceiptBody>);

impl AppState {
    async fn write_key(
        &self,
        key_path: KeyPath,
        value: Option<Value>,
        WriteOptions { preconditions, owner_reply_timeout: owner_timeout, lifetime }: WriteOptions,
    ) -> Result<WriteResponse, Problem> {
        let local_name = self.node.name();
        let owner = if key_path.is_owned_by(local_name) { local_name.to_string() } else { key_path.owner };
        let key = key_path.key;
        let command = if value.is_some() { "set" } else { "delete" };
        let outcome = match Key::new(&key) {
            Ok(key) => {
                let request = Request { lifetime, ..Request::new(key, value) };
                self.write_with_preconditions(&preconditions, owner_timeout, &owner, request).await
            }
            Err(error) => Err(WriteError::Key(error).into()),
        };
        match outcome {
            Ok(RequestOutcome::Applied(revision)) => {
                let (Generation(generation), Version(version)) = revision;
                let hint = self.shared_namesake_hint(&key, command);
                Ok((
                    [(header::ETAG, ETag(revision).to_header_value())],
                    Json(WriteReceiptBody { owner, key, version, generation, warning: None, hint }),
                ))
            }
            Ok(RequestOutcome::NotAllowed) => Err(Problem::new(
                ProblemKind::WriteRefused,
                format!("node {owner} does not allow other nodes to change its key {key:?}"),
                format!(
                    "on {owner}, add {} to the setting `allow_requests`, and run `tidings reload` there; without \
                     a configuration file, start that agent with --allow-requests {}",
                    serde_json::Value::from(key.as_str()),
                    shell_quote(&key)
                ),
            )),
            Ok(RequestOutcome::Absent) | Err(Error::Write(WriteError::Absent { .. })) => {
                Err(self.key_not_found(&owner, &key, command).await)
            }
            Ok(RequestOutcome::Refused(reason)) => Err(Problem::new(
                ProblemKind::WriteRefused,
                format!("node {owner} refused the change request: {reason}"),
                format!("run `tidings status` on {owner} to check that node's health"),
            )),
            Ok(RequestOutcome::Conflict(current)) => {
                let detail = match current {
                    None => format!(
                        "the conditional write expected an existing version of the key {key:?}, \
                         but node {owner} has no such key"
                    ),
                    Some(revision)
                        if preconditions.single_expected_revision() == Some(Some(ABSENT_REVISION)) =>
                    {
                        format!(
                            "the key {key:?} already exists on node {owner}, at version {}",
                            ETag(revision)
                        )
                    }
                    Some(revision) => {
                        format!(
                            "the key {key:?} on node {owner} is at version {}, which is not the \
                             version that the conditional write expected",
                            ETag(revision)
                        )
                    }
                };
                let hint = self.shared_namesake_hint(&key, command).filter(|_| current.is_none());
                let fix = hint.unwrap_or_else(|| {
                    format!(
                        "read the current version with `tidings get {owner} {} -o json`, then try again",
                        shell_quote(&key)
                    )
                });
                Err(Problem::new(ProblemKind::RevisionConflict, detail, fix))
            }
            Err(Error::Name(_) | Error::Request(RequestError::UnknownOwner { .. })) => {
                Err(self.node_not_found(&owner).await)
            }
            Err(Error::NoAnswer { owner, wait }) => Err(self.explain_missing_answer(owner, wait).await),
            Err(error) => Err(error.into()),
        }
    }

    /// Builds the error response for a change request that timed out. The request itself may have revealed
    /// that the owner's disk is failing.
    async fn explain_missing_answer(&self, owner: NodeName, wait: Duration) -> Problem {
        let descriptions = self.node.descriptions().await.unwrap_or_default();
        if !descriptions.get(&owner).is_some_and(|description| description.disk_failing) {
            return Error::NoAnswer { owner, wait }.into();
        }
        Problem::new(
            ProblemKind::DiskFailing,
            format!(
                "{owner} cannot answer the change request, because its disk is full or failing; the request \
                 was withdrawn, but the change may still be applied"
            ),
            format!(
                "free some space on the disk of {owner}, or repair it, then read the key before you retry"
            ),
        )
    }
}

impl AppState {
    /// Writes a key of the node `owner` if the preconditions hold.
    ///
    /// If the preconditions allow more than one revision, first reads the key's current revision. Then asks
    /// the owner for a compare-and-set against that revision, and retries if the key was written in between.
    async fn write_with_preconditions(
        &self,
        preconditions: &Preconditions,
        owner_timeout: Duration,
        owner: &str,
        request: Request,
    ) -> Result<RequestOutcome, Error> {
        if let Some(expected) = preconditions.single_expected_revision() {
            return self.node.request_change(owner, Request { expected, ..request }, owner_timeout).await;
        }
        let record = self.node.get(owner, request.key.as_str()).await?;
        let mut current_revision = record.map_or(ABSENT_REVISION, |record| record.revision());
        for _ in 0..MAX_CAS_ATTEMPTS {
            if !preconditions.are_satisfied_by(current_revision) {
                break;
            }
            let request = Request { expected: Some(current_revision), ..request.clone() };
            let outcome = self.node.request_change(owner, request, owner_timeout).await?;
            let RequestOutcome::Conflict(actual) = outcome else { return Ok(outcome) };
            current_revision = actual.unwrap_or(ABSENT_REVISION);
        }
        Ok(RequestOutcome::Conflict(Some(current_revision).filter(|current| *current != ABSENT_REVISION)))
    }
}

impl<S: Sync> FromRequestParts<S> for WriteOptions {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let bad_request = |detail: String, fix: &str| Problem::new(ProblemKind::BadRequest, detail, fix);
        let WriteParams { wait, ttl, ephemeral } = parse_query(&parts.uri)?;
        if wait.is_some_and(|wait| wait > MAX_BLOCKING_WAIT) {
            return Err(bad_request(
                "the wait time exceeds the maximum of one hour".to_owned(),
                "use a wait time of 1h or less",
            ));
        }
        let preconditions = Preconditions::from_headers(&parts.headers)?;
        let lifetime = Lifetime { ttl, is_ephemeral: ephemeral };
        Ok(Self { preconditions, owner_reply_timeout: wait.unwrap_or(DEFAULT_OWNER_REPLY_TIMEOUT), lifetime })
    }
}

/// Deserialises an optional duration from text such as `10s`.
pub(crate) mod optional_duration_serde {
    use std::time::Duration;

    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer};
    use tidings_api::user_input::parse_duration;

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Duration>, D::Error> {
        let text = String::deserialize(deserializer)?;
        parse_duration(&text).map(Some).map_err(D::Error::custom)
    }
}
