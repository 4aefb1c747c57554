//! Handles `GET /v1/timeline`, which returns recent changes of nodes, instances and shared keys, and counts of writes.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::internal::shared::{SharedHistory, history};
use tidings_api::bodies::timeline::{KeySummaryBody, SharedChangeBody, TimelineBody};
use tidings_api::timestamps::{format_timestamp, saturating_millis, unix_time_ms};

use crate::http::extractors::parse_query;
use crate::http::handlers::services::parse_service_name;
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::state::AppState;
use crate::timeline::RETENTION;

/// The query parameters of a timeline request.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct TimelineParams {
    /// How far to look back, for example `10m`. The maximum is one day. The timeline's default is one hour.
    since: Option<String>,
    /// Lists only the changes of the given node and its instances, and its shared writes. Takes a node name or `@self`.
    node: Option<String>,
    /// Lists only the changes of this service's instances.
    service: Option<String>,
}

impl TimelineParams {
    pub(super) fn period(&self) -> Result<Option<Duration>, Problem> {
        let Some(since) = self.since.as_deref().map(str::trim) else { return Ok(None) };
        match humantime::parse_duration(since) {
            Ok(period) if (Duration::from_millis(1)..=RETENTION).contains(&period) => Ok(Some(period)),
            _ => Err(Problem::new(
                ProblemKind::BadRequest,
                format!("invalid duration {since:?} for `since`"),
                "set `since` to a duration of at most 24h, for example 10m or 1h",
            )),
        }
    }
}

const DEFAULT_PERIOD: Duration = Duration::from_secs(3_600);

/// Handles `GET /v1/timeline`: returns the recent state changes of nodes and service instances, and the
/// numbers of key writes and of nodes over time.
pub(crate) async fn get_timeline(
    State(state): State<Arc<AppState>>,
    uri: Uri,
) -> Result<Json<TimelineBody>, Problem> {
    let params: TimelineParams = parse_query(&uri)?;
    let service = params.service.as_deref().map(|name| parse_service_name(name.trim())).transpose()?;
    let period = params.period()?.unwrap_or(DEFAULT_PERIOD);
    let mut body = state.event_log.timeline().await.to_body(period);
    if service.is_none() {
        add_shared_changes(&mut body, history(&state.node.shared()?).await?, period);
        let writer_of = |change: &SharedChangeBody| change.writer.clone().unwrap_or_default();
        body.shared_changes.retain(|change| state.selects_node(params.node.as_deref(), &writer_of(change)));
    }
    body.changes.retain(|change| {
        state.selects_node(params.node.as_deref(), &change.node)
            && service.as_ref().is_none_or(|name| {
                let mut names = change.service.iter().chain(&change.original_name);
                names.any(|other| other.eq_ignore_ascii_case(name.as_str()))
            })
    });
    Ok(Json(body))
}

fn add_shared_changes(body: &mut TimelineBody, history: SharedHistory, period: Duration) {
    let cutoff = unix_time_ms().saturating_sub(saturating_millis(period));
    body.shared_omitted_until = history.last_dropped_at.filter(|at| at.0 >= cutoff).map(format_timestamp);
    for change in history.changes.into_iter().filter(|change| change.at.0 >= cutoff) {
        body.shared_changes.push(SharedChangeBody {
            at: format_timestamp(change.at),
            writer: change.writer,
            set: KeySummaryBody::new(change.set),
            deleted: KeySummaryBody::new(change.deleted),
        });
    }
}
