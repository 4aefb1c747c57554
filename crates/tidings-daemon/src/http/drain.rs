//! `POST /v1/services/{name}/{id}/drain`: takes an instance of this node out of service, and says who knows it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::{Query, State};
use axum::http::Uri;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::{DrainReport, NodeName};
use tidings_api::drain::DrainResultBody;
use tidings_api::time::saturating_millis;
use tidings_api::timeouts::MAX_WAIT;

use crate::http::extract::{PathParams, normalize_flags};
use crate::http::kv_write::humantime_text;
use crate::http::problem::{Problem, ProblemKind};
use crate::http::services::{instance_not_found, parse_label};
use crate::http::state::AppState;

/// How long nodes have to answer by default.
const DEFAULT_WAIT: Duration = Duration::from_secs(10);

/// `?wait=10s`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DrainParams {
    /// How long nodes have to answer, as `500ms` or `1m`: `10s` by default, and an hour at most.
    #[serde(default, deserialize_with = "humantime_text::deserialize")]
    #[schemars(with = "Option<String>")]
    wait: Option<Duration>,
}

pub(super) async fn drain_instance(
    State(desk): State<Arc<AppState>>,
    PathParams((name, id)): PathParams<(String, String)>,
    uri: Uri,
) -> Result<Json<DrainResultBody>, Problem> {
    let bad = |detail| Problem::new(ProblemKind::BadRequest, detail, "say it as ?wait=10s: an hour at most");
    let Query(DrainParams { wait }) =
        Query::<DrainParams>::try_from_uri(&normalize_flags(&uri)).map_err(|error| bad(error.body_text()))?;
    let wait = wait.unwrap_or(DEFAULT_WAIT);
    if wait > MAX_WAIT {
        return Err(bad("answers are waited for no longer than an hour".to_owned()));
    }
    let name = parse_label(&name)?;
    let id = parse_label(&id)?;
    let begun = Instant::now();
    let Some(drained) = desk.registry.drain(&name, &id, wait).await? else {
        return Err(instance_not_found(&desk, &name, &id).await);
    };
    let DrainReport { known_by, silent, older, .. } = drained;
    let names = |nodes: Vec<NodeName>| nodes.iter().map(ToString::to_string).collect();
    Ok(Json(DrainResultBody {
        service: name.to_string(),
        id: id.to_string(),
        node: desk.node.name().to_string(),
        known_by: known_by.len(),
        silent: names(silent),
        older: names(older),
        took_ms: saturating_millis(begun.elapsed()),
    }))
}
