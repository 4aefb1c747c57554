//! Handles `GET /v1/timeline`, which returns recent changes of nodes and instances, and counts of writes.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::Uri;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings_api::timeline::TimelineBody;

use crate::http::app_state::AppState;
use crate::http::problem_details::{Problem, ProblemKind};
use crate::timeline::RETENTION;

/// The query parameters of a timeline request.
#[derive(Deserialize, JsonSchema)]
pub(super) struct TimelineParams {
    /// How far to look back, for example `10m`. The default is one hour, and the maximum is one day.
    since: Option<String>,
}

const QUERY_USAGE_HINT: &str = "set `since` to a duration of at most 24h, for example 10m or 1h";

/// Handles `GET /v1/timeline`: returns the recent state changes of nodes and service instances, and the
/// numbers of key writes and of nodes over time.
pub(super) async fn get_timeline(
    State(state): State<Arc<AppState>>,
    uri: Uri,
) -> Result<Json<TimelineBody>, Problem> {
    let bad_request = |detail: String| Problem::new(ProblemKind::BadRequest, detail, QUERY_USAGE_HINT);
    let Query(TimelineParams { since }) =
        Query::try_from_uri(&uri).map_err(|error| bad_request(error.body_text()))?;
    let since = since.as_deref().unwrap_or("1h").trim();
    let period = humantime::parse_duration(since)
        .ok()
        .filter(|period| (Duration::from_millis(1)..=RETENTION).contains(period));
    let period = period.ok_or_else(|| bad_request(format!("invalid duration {since:?} for `since`")))?;
    Ok(Json(state.event_log.timeline().await.to_body(period)))
}
