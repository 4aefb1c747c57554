//! Handles `POST /v1/services/{name}/{id}/drain`, which takes a local instance out of service and reports
//! which nodes have confirmed that.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::services::DrainReport;
use tidings_api::bodies::instance_drain::DrainResultBody;
use tidings_api::timeouts::MAX_BLOCKING_WAIT;
use tidings_api::timestamps::saturating_millis;

use crate::http::extractors::{PathParams, parse_query};
use crate::http::handlers::kv::write::optional_duration_serde;
use crate::http::handlers::services::{instance_not_found, parse_label, parse_service_name};
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::state::AppState;

/// The default time to wait for other nodes to confirm the drain.
const DEFAULT_CONFIRMATION_WAIT: Duration = Duration::from_secs(10);

/// The query parameters of a drain request, for example `?wait=10s`.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct DrainParams {
    /// How long to wait for other nodes to confirm the drain, for example `500ms` or `1m`. The default is
    /// `10s`, and the maximum is one hour.
    #[serde(default, deserialize_with = "optional_duration_serde::deserialize")]
    #[schemars(with = "Option<String>")]
    wait: Option<Duration>,
}

pub(crate) async fn drain_instance(
    State(state): State<Arc<AppState>>,
    PathParams((service, id)): PathParams<(String, String)>,
    uri: Uri,
) -> Result<Json<DrainResultBody>, Problem> {
    let bad_request = |detail| {
        Problem::new(
            ProblemKind::BadRequest,
            detail,
            "set `wait` to a duration of at most 1h, for example 10s",
        )
    };
    let DrainParams { wait } = parse_query(&uri)?;
    let wait = wait.unwrap_or(DEFAULT_CONFIRMATION_WAIT);
    if wait > MAX_BLOCKING_WAIT {
        return Err(bad_request("the wait time exceeds the maximum of one hour".to_owned()));
    }
    let service = parse_service_name(&service)?.label().clone();
    let id = parse_label(&id)?;
    let started_at = Instant::now();
    let Some(report) = state.registry.drain(&service, &id, wait).await? else {
        return Err(instance_not_found(&state, &service, &id).await);
    };
    let DrainReport { known_by, silent, .. } = report;
    Ok(Json(DrainResultBody {
        service: service.to_string(),
        id: id.to_string(),
        node: state.node.name().to_string(),
        known_by: known_by.len(),
        silent: silent.iter().map(ToString::to_string).collect(),
        older: Vec::new(),
        took_ms: saturating_millis(started_at.elapsed()),
    }))
}
