//! Handles the routes under `/v1/shared`.

mod hints;
mod import_body;

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{AppendHeaders, IntoResponse as _, Response};
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::internal::shared::{SharedScope, import_packed, is_own_index, saved_map};
use tidings::shared::{SharedRecord, SharedWrite};
use tidings_api::bodies::shared_keys::{
    SharedImportResultBody, SharedKeyBody, SharedListBody, SharedWriteBody, UNWRITTEN_INDEX,
};
use tidings_api::timeouts::MAX_BLOCKING_WAIT;

use crate::http::extractors::{decode_path_suffix, parse_query};
use crate::http::handlers::kv::write::optional_duration_serde;
use crate::http::middleware::completeness::WARNING_HEADER;
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::request_body::read_body_within;
use crate::http::state::AppState;
use crate::http::state::shared_access::{
    Confirmation, DEFAULT_CONFIRMATION_WAIT, SharedRead, UNCONFIRMED_WARNING,
};
use hints::{NEVER_WRITTEN, NOTHING_DELETED, describe_unusable_map};
use import_body::read_import;

const DEFAULT_CHANGE_WAIT: Duration = Duration::from_secs(60);
const DEFAULT_STAMP_WAIT: Duration = Duration::from_secs(10);
/// The time that a read with `after` always gets, because even an immediate answer comes from another task.
const MIN_STAMP_WAIT: Duration = Duration::from_millis(100);

#[derive(Deserialize, JsonSchema)]
pub(crate) struct SharedListParams {
    /// Lists only the keys whose names begin with this text.
    #[serde(default)]
    prefix: String,
    /// The `index` of the previous response. The request then waits until one of the listed keys changes.
    #[serde(default)]
    index: u64,
    /// How long to wait for a change. The default is `60s`, and the maximum is one hour.
    #[serde(default, deserialize_with = "optional_duration_serde::deserialize")]
    #[schemars(with = "Option<String>")]
    wait: Option<Duration>,
}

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

pub(crate) async fn list_shared_keys(
    State(state): State<Arc<AppState>>,
    uri: Uri,
) -> Result<Response, Problem> {
    let SharedListParams { prefix, index, wait } = parse_query(&uri)?;
    let scope = SharedScope::Prefix(prefix.clone());
    state.wait_for_shared_change(&scope, index, check_wait(wait, DEFAULT_CHANGE_WAIT)?).await?;
    let SharedRead { listing, warning } = state.read_shared(&scope).await?;
    // A first request has the index 0.
    let may_have_seen_keys = index != 0;
    if listing.index == UNWRITTEN_INDEX && may_have_seen_keys && !is_own_index(&state.node.shared()?, index)?
    {
        let detail = "this agent has never seen the keys that were read with that index, so they may be lost";
        let fix = "keep those keys, and start a node that has them or import a backup; to start over, \
                   send the index 0";
        return Err(Problem::new(ProblemKind::SharedKeysUnknown, detail, fix));
    }
    let body = SharedListBody {
        index: listing.index,
        keys: listing.records.iter().map(SharedKeyBody::from).collect(),
        warning: warning.map(str::to_owned),
        never_written: listing.is_never_written,
        unusable_map: describe_unusable_map(saved_map(&state.node)?, &listing).map(str::to_owned),
        hint: state.listing_hint(&prefix, &listing).await,
    };
    Ok((AppendHeaders(warning.map(|warning| (WARNING_HEADER, warning))), Json(body)).into_response())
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
    let SharedRead { listing, warning } = state.read_shared(&SharedScope::Key(name.clone())).await?;
    let response = match listing.records.first() {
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
            let caveat = warning.or(listing.is_never_written.then_some(NEVER_WRITTEN));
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
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let options = WriteOptions::parse(&uri, &headers)?;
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
    let write = state.writable_shared()?.set_with_flags(&name, value, options.flags).await?;
    Ok(options.respond(&state, name, write, hint).await)
}

pub(crate) async fn delete_shared_key(
    State(state): State<Arc<AppState>>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let options = WriteOptions::parse(&uri, &headers)?;
    let name = parse_name(&uri)?;
    let write = state.delete_shared(&name).await?;
    let hint = write.record().is_none().then(|| NOTHING_DELETED.to_owned());
    Ok(options.respond(&state, name, write, hint).await)
}

pub(crate) async fn import_shared_keys(
    State(state): State<Arc<AppState>>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let options = WriteOptions::parse(&uri, &headers)?;
    let shared = state.writable_shared()?;
    let turn = state.import_turn.lock().await;
    let keys = read_import(body).await?;
    let hint = state.first_write_hint().await.filter(|_| !keys.is_empty());
    let writes = import_packed(&shared, keys).await?;
    drop(turn);
    let confirmation = state.confirm_shared(&writes, options.wait).await;
    let (status, warning) = status_and_warning(confirmation);
    let confirmed = confirmation == Confirmation::Confirmed;
    Ok((status, Json(SharedImportResultBody { imported: writes.len(), confirmed, warning, hint }))
        .into_response())
}

struct WriteOptions {
    flags: u64,
    wait: Duration,
}

impl WriteOptions {
    fn parse(uri: &Uri, headers: &HeaderMap) -> Result<Self, Problem> {
        if headers.contains_key(header::IF_MATCH) || headers.contains_key(header::IF_NONE_MATCH) {
            let fix = "remove the condition, or use a key that one node owns";
            return Err(Problem::new(ProblemKind::BadRequest, "shared keys have no conditional writes", fix));
        }
        let SharedWriteParams { wait, flags } = parse_query(uri)?;
        Ok(Self { flags, wait: check_wait(wait, DEFAULT_CONFIRMATION_WAIT)? })
    }

    async fn respond(
        self,
        state: &AppState,
        key: String,
        write: SharedWrite,
        hint: Option<String>,
    ) -> Response {
        let stamp = write.record().map(SharedRecord::stamp);
        let hint = state.owned_namesake_hint(&key).await.or(hint);
        let confirmation = state.confirm_shared(&[write], self.wait).await;
        let (status, warning) = status_and_warning(confirmation);
        let confirmed = confirmation == Confirmation::Confirmed;
        (status, Json(SharedWriteBody { key, stamp, confirmed, warning, hint })).into_response()
    }
}

fn status_and_warning(confirmation: Confirmation) -> (StatusCode, Option<String>) {
    if confirmation == Confirmation::TimedOut {
        return (StatusCode::ACCEPTED, Some(UNCONFIRMED_WARNING.to_owned()));
    }
    (StatusCode::OK, None)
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
