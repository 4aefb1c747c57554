//! `GET /v1/timeline`: what changed lately, and how many writes there were.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::Uri;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings_api::timeline::TimelineBody;

use crate::http::problem::{Problem, ProblemKind};
use crate::http::state::AppState;
use crate::timeline::RETENTION;

/// How far to look back.
#[derive(Deserialize, JsonSchema)]
pub(super) struct TimelineParams {
    /// As `10m`: an hour by default, and a day at most.
    since: Option<String>,
}

const QUERY_USAGE_HINT: &str = "ask with ?since=1h, up to 24h and with the unit, or without";

/// Answers the route.
pub(super) async fn get_timeline(
    State(desk): State<Arc<AppState>>,
    uri: Uri,
) -> Result<Json<TimelineBody>, Problem> {
    let refuse = |fact: String| Problem::new(ProblemKind::BadRequest, fact, QUERY_USAGE_HINT);
    let Query(TimelineParams { since }) =
        Query::try_from_uri(&uri).map_err(|error| refuse(error.body_text()))?;
    let since = since.as_deref().unwrap_or("1h").trim();
    let span = humantime::parse_duration(since)
        .ok()
        .filter(|span| (Duration::from_millis(1)..=RETENTION).contains(span));
    let span = span.ok_or_else(|| refuse(format!("since can't be {since:?}")))?;
    Ok(Json(desk.event_log.timeline().await.to_body(span)))
}
