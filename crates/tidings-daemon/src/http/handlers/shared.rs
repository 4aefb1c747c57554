//! Handles the routes under `/v1/shared`.

mod hints;
pub(crate) mod import;
pub(crate) mod listing;
pub(crate) mod spread;

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{AppendHeaders, IntoResponse as _, Response};
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::internal::check_deleted_prefix;
use tidings::internal::shared::{SharedEffect, SharedScope, effects, peek};
use tidings::shared::{SharedRecord, SharedWrite};
use tidings_api::bodies::shared_keys::{SharedKeyBody, SharedPrefixDeletionBody, SharedWriteBody};
use tidings_api::timeouts::MAX_BLOCKING_WAIT;

use crate::http::extractors::{decode_path_suffix, parse_query};
use crate::http::handlers::kv::write::optional_duration_serde;
use crate::http::problem_details::{Problem, ProblemKind, WARNING_HEADER};
use crate::http::request_body::read_body_within;
use crate::http::state::AppState;
use crate::http::state::shared_access::{
    Confirmation, DEFAULT_CONFIRMATION_WAIT, SharedRead, UNCONFIRMED_WARNING,
};
use crate::http::state::shared_write_log::Writer;
use hints::{NEVER_WRITTEN, NOTHING_DELETED};

const DEFAULT_STAMP_WAIT: Duration = Duration::from_secs(10);
/// The time that a read with `after` always gets, because even an immediate answer comes from another task.
const MIN_STAMP_WAIT: Duration = Duration::from_millis(100);

#[derive(Deserialize, JsonSchema)]
pub(crate) struct SharedReadParams {
    /// A `stamp` of this key from any agent. The request waits until this agent has that write, or a later one.
    after: Option<u64>,
    /// How long to wait for `after` before failing. The default is `10s`, and the maximum is one hour.
    #[serde(default, deserialize_with = "optional_duration_serde::deserialize")]
    #[schemars(with = "Option<String>")]
    wait: Option<Duration>,
    /// Whether to return only the raw bytes of the value instead of JSON.
    #[serde(default)]
    raw: bool,
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct SharedWriteParams {
    /// How long to wait for another node to confirm the write. The default is `10s`, and the maximum is one hour.
    #[serde(default, deserialize_with = "optional_duration_serde::deserialize")]
    #[schemars(with = "Option<String>")]
    wait: Option<Duration>,
    /// A number to store with the value, like the flags of a key in Consul.
    #[serde(default)]
    flags: u64,
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct SharedPrefixDeletionParams {
    /// Deletes the keys whose names begin with this text, such as `app/`. It must not be empty, or end in a letter or a
    /// digit.
    #[serde(default)]
    prefix: String,
    /// How long to wait for another node to confirm the deletion. The default is `10s`, and the maximum is one hour.
    #[serde(default, deserialize_with = "optional_duration_serde::deserialize")]
    #[schemars(with = "Option<String>")]
    wait: Option<Duration>,
}

/// How a response reports a [`Confirmation`].
struct Outcome {
    status: StatusCode,
    confirmed: bool,
    warning: Option<String>,
}

pub(crate) async fn get_shared_key(
    State(state): State<Arc<AppState>>,
    uri: Uri,
) -> Result<Response, Problem> {
    let name = parse_name(&uri)?;
    let SharedReadParams { after, wait, raw } = parse_query(&uri)?;
    if wait.is_some() && after.is_none() {
        let fix = "add `after`, or wait for changes with /v1/shared?prefix=KEY&index=INDEX";
        return Err(Problem::new(ProblemKind::BadRequest, "`wait` has no effect without `after`", fix));
    }
    let wait = check_wait(wait, DEFAULT_STAMP_WAIT)?.max(MIN_STAMP_WAIT);
    if let Some(stamp) = after
        && !state.block_on_shared(wait, state.node.shared()?.wait_for_stamp(&name, stamp)).await?
    {
        let detail = format!("the write with the stamp {stamp} has not reached this node");
        return Err(Problem::new(ProblemKind::SharedKeysUnknown, detail, "try again, or ask another agent"));
    }
    let SharedRead { store, warning } = state.read_shared().await?;
    let response = match store.record(&name).filter(|record| !record.is_deleted()) {
        Some(record) if raw => {
            // These headers keep a browser from rendering the value as a page of the agent.
            let headers = [
                (header::CONTENT_TYPE, "application/octet-stream"),
                (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            ];
            (headers, record.value().to_vec()).into_response()
        }
        Some(record) => {
            Json(SharedKeyBody { warning: warning.map(str::to_owned), ..record.into() }).into_response()
        }
        None => {
            let caveat = warning.or(store.is_empty().then_some(NEVER_WRITTEN));
            let caveat = caveat.map(|caveat| format!(" ({caveat})")).unwrap_or_default();
            let detail = format!("there is no shared key {name}{caveat}");
            let hint = state.owned_namesake_hint(&name).await;
            let fix = hint.as_deref().unwrap_or("run `tidings shared list` to see the keys");
            Problem::new(ProblemKind::NoSuchKey, detail, fix).into_response()
        }
    };
    Ok((AppendHeaders(warning.map(|warning| (WARNING_HEADER, warning))), response).into_response())
}

pub(crate) async fn put_shared_key(
    State(state): State<Arc<AppState>>,
    client: Writer,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let SharedWriteParams { wait, flags } = parse_query(&uri)?;
    let wait = confirmation_wait(wait, &headers)?;
    let name = parse_name(&uri)?;
    let value = read_body_within(body, SharedRecord::MAX_VALUE_LEN).await.ok_or_else(|| {
        let detail = format!("the value is incomplete or larger than {} bytes", SharedRecord::MAX_VALUE_LEN);
        Problem::new(
            ProblemKind::TooLarge,
            detail,
            "store the data elsewhere and share its location, or split it",
        )
    })?;
    let hint = state.first_write_hint().await;
    let writes = state.set_shared(client, name.clone(), (value.into(), flags)).await?;
    Ok(respond_to_write(&state, name, &writes, wait, hint).await)
}

pub(crate) async fn delete_shared_key(
    State(state): State<Arc<AppState>>,
    client: Writer,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let wait = confirmation_wait(parse_query::<SharedWriteParams>(&uri)?.wait, &headers)?;
    let name = parse_name(&uri)?;
    let writes = state.delete_shared(client, SharedScope::Key(name.clone())).await?;
    let hint =
        state.remaining_folder_hint(&name).or_else(|| writes.is_empty().then(|| NOTHING_DELETED.to_owned()));
    Ok(respond_to_write(&state, name, &writes, wait, hint).await)
}

pub(crate) async fn delete_shared_prefix(
    State(state): State<Arc<AppState>>,
    client: Writer,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let SharedPrefixDeletionParams { prefix, wait } = parse_query(&uri)?;
    let wait = confirmation_wait(wait, &headers)?;
    if prefix.is_empty() || prefix.starts_with('/') {
        let detail = "the prefix is empty or begins with a slash, so nothing was deleted";
        let fix = "check for an unset variable, and name a folder such as app/";
        return Err(Problem::new(ProblemKind::BadRequest, detail, fix));
    }
    check_deleted_prefix(&prefix)?;
    let writes = state.delete_shared(client, SharedScope::Prefix(prefix.clone())).await?;
    let deleted = effects(&writes).filter(|(_, effect)| *effect == SharedEffect::Deleted).count();
    let hint =
        if deleted == 0 { state.listing_hint(&prefix, &peek(&state.node.shared()?)?).await } else { None };
    let Outcome { status, confirmed, warning } = state.confirm_shared(&writes, wait).await.into();
    Ok((status, Json(SharedPrefixDeletionBody { deleted, confirmed, warning, hint })).into_response())
}

/// Returns how long a write waits for its confirmation. Fails if the write is conditional.
fn confirmation_wait(wait: Option<Duration>, headers: &HeaderMap) -> Result<Duration, Problem> {
    if headers.contains_key(header::IF_MATCH) || headers.contains_key(header::IF_NONE_MATCH) {
        let fix = "remove the condition, or use a key that one node owns";
        return Err(Problem::new(ProblemKind::BadRequest, "shared keys have no conditional writes", fix));
    }
    check_wait(wait, DEFAULT_CONFIRMATION_WAIT)
}

async fn respond_to_write(
    state: &AppState,
    key: String,
    writes: &[SharedWrite],
    wait: Duration,
    hint: Option<String>,
) -> Response {
    let stamp = writes.first().and_then(SharedWrite::record).map(SharedRecord::stamp);
    let hint = state.owned_namesake_hint(&key).await.or(hint);
    let Outcome { status, confirmed, warning } = state.confirm_shared(writes, wait).await.into();
    (status, Json(SharedWriteBody { key, stamp, confirmed, warning, hint })).into_response()
}

impl From<Confirmation> for Outcome {
    fn from(confirmation: Confirmation) -> Self {
        let has_timed_out = confirmation == Confirmation::TimedOut;
        Self {
            status: if has_timed_out { StatusCode::ACCEPTED } else { StatusCode::OK },
            confirmed: confirmation == Confirmation::Confirmed,
            warning: has_timed_out.then(|| UNCONFIRMED_WARNING.to_owned()),
        }
    }
}

fn parse_name(uri: &Uri) -> Result<String, Problem> {
    let name = decode_path_suffix(uri.path(), "/v1/shared/")?;
    SharedRecord::validate(&name, b"").map_err(tidings::Error::from)?;
    Ok(name)
}

fn check_wait(wait: Option<Duration>, default: Duration) -> Result<Duration, Problem> {
    if wait > Some(MAX_BLOCKING_WAIT) {
        let detail = "the wait time exceeds the maximum of one hour";
        return Err(Problem::new(ProblemKind::BadRequest, detail, "use a wait time of 1h or less"));
    }
    Ok(wait.unwrap_or(default))
}
