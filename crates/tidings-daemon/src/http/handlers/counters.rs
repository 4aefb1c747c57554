//! Handles `/v1/counters/{key}`, which increments, reads and clears an expiring counter.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{AppendHeaders, IntoResponse as _, IntoResponseParts, Response};
use axum::{Extension, Json};
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::rate_limit::Count;
use tidings_api::bodies::counters::{ClearedCounterBody, CounterBody};
use tidings_api::timestamps::saturating_millis;

use crate::http::extractors::{decode_path_suffix, parse_query};
use crate::http::handlers::kv::write::optional_duration_serde;
use crate::http::middleware::hints::Hint;
use crate::http::problem_details::{Problem, ProblemKind, WARNING_HEADER};
use crate::http::request_body::read_body_within;
use crate::http::state::AppState;
use crate::http::state::shared_access::CUT_OFF_WARNING;

/// The query parameters of an increment, for example `?ttl=60s&limit=5`.
#[derive(Deserialize, JsonSchema)]
#[schemars(extend("required" = ["ttl"]))]
pub(crate) struct IncrementParams {
    /// Required. How long a new counter lasts, for example `60s`. Further increments do not extend that time.
    #[serde(default, deserialize_with = "optional_duration_serde::deserialize")]
    #[schemars(with = "String", !default)]
    ttl: Option<Duration>,
    /// The number to add, which is 1 by default. A negative number refunds, down to zero.
    amount: Option<i64>,
    /// If the new value exceeds this number, the status is 429, and `Retry-After` has the seconds until the counter
    /// expires. The increment still counts.
    limit: Option<u64>,
}

/// Handles `POST /v1/counters/{key}`.
pub(crate) async fn increment_counter(
    State(state): State<Arc<AppState>>,
    hint: Option<Extension<Hint>>,
    uri: Uri,
    body: Body,
) -> Result<Response, Problem> {
    let key = parse_key(&uri)?;
    // Ignoring `curl -d limit=5` would turn the limit off.
    if read_body_within(body, 0).await.is_none() {
        let fix = "put the parameters into the URL, as in ?ttl=60s&amount=2&limit=5";
        return Err(Problem::new(ProblemKind::BadRequest, "an increment cannot have a request body", fix));
    }
    let IncrementParams { ttl, amount, limit } = parse_query(&uri)?;
    let Some(ttl) = ttl else {
        let fix = "say how long a new counter lasts, as in ?ttl=60s";
        return Err(Problem::new(ProblemKind::BadRequest, "the query parameter `ttl` is missing", fix));
    };
    let counters = state.counters().await?;
    let count = match limit {
        Some(limit) => counters.increment_with_limit(&key, amount.unwrap_or(1), ttl, limit)?,
        None => counters.increment(&key, amount.unwrap_or(1), ttl)?,
    };
    if let Some(limit) = limit.filter(|limit| count.value > *limit) {
        return Err(Problem::over_limit(count, limit));
    }
    respond(&state, key, count, hint).await
}

/// Handles `GET /v1/counters/{key}`.
pub(crate) async fn get_counter(
    State(state): State<Arc<AppState>>,
    hint: Option<Extension<Hint>>,
    uri: Uri,
) -> Result<Response, Problem> {
    let key = parse_key(&uri)?;
    let count = state.counters().await?.get(&key)?;
    respond(&state, key, count, hint).await
}

/// Handles `DELETE /v1/counters/{key}`.
pub(crate) async fn clear_counter(
    State(state): State<Arc<AppState>>,
    hint: Option<Extension<Hint>>,
    uri: Uri,
) -> Result<Response, Problem> {
    let key = parse_key(&uri)?;
    let counters = state.counters().await?;
    let previous_value = counters.get(&key)?.value;
    counters.clear(&key)?;
    let cut_off = !state.catalog.life_cycle().await?.is_in_contact();
    let body =
        ClearedCounterBody { key, previous_value, cut_off, warning: hint.map(|Extension(Hint(hint))| hint) };
    let status = if cut_off { StatusCode::ACCEPTED } else { StatusCode::OK };
    Ok((status, flag(cut_off), Json(body)).into_response())
}

fn parse_key(uri: &Uri) -> Result<String, Problem> {
    let key = decode_path_suffix(uri.path(), "/v1/counters/")?;
    if key.is_empty() {
        let fix = "name the counter, for example login/192.0.2.7";
        return Err(Problem::new(ProblemKind::InvalidKey, "the counter's key is empty", fix));
    }
    Ok(key)
}

async fn respond(
    state: &AppState,
    key: String,
    count: Count,
    hint: Option<Extension<Hint>>,
) -> Result<Response, Problem> {
    let warning = hint.map(|Extension(Hint(hint))| hint);
    let cut_off = state.catalog.was_cut_off().await?;
    let expires_in_ms = saturating_millis(count.expires_in);
    Ok((flag(cut_off), Json(CounterBody { key, value: count.value, expires_in_ms, cut_off, warning }))
        .into_response())
}

fn flag(is_cut_off: bool) -> impl IntoResponseParts {
    AppendHeaders(is_cut_off.then_some((WARNING_HEADER, CUT_OFF_WARNING)))
}
