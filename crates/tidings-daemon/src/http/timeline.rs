//! `GET /v1/timeline`: what changed lately, and how many writes there were.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::Uri;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings_api::timeline::TimelineBody;

use crate::http::problem::{Kind, Problem};
use crate::http::state::Desk;
use crate::timeline::KEPT;

/// How far to look back.
#[derive(Deserialize, JsonSchema)]
pub(super) struct Asked {
    /// As `10m`: an hour by default, and a day at most.
    since: Option<String>,
}

const FIX: &str = "ask with ?since=1h, up to 24h and with the unit, or without";

/// Answers the route.
pub(super) async fn tell(State(desk): State<Arc<Desk>>, uri: Uri) -> Result<Json<TimelineBody>, Problem> {
    let refuse = |fact: String| Problem::new(Kind::BadRequest, fact, FIX);
    let Query(Asked { since }) = Query::try_from_uri(&uri).map_err(|error| refuse(error.body_text()))?;
    let since = since.as_deref().unwrap_or("1h").trim();
    let span =
        humantime::parse_duration(since).ok().filter(|span| (Duration::from_millis(1)..=KEPT).contains(span));
    let span = span.ok_or_else(|| refuse(format!("since can't be {since:?}")))?;
    Ok(Json(desk.news.timeline().await.tell(span)))
}
