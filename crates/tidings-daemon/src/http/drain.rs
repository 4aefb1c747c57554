//! `POST /v1/services/{name}/{id}/drain`: takes an instance of this node out of service, and says who knows it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::{Query, State};
use axum::http::Uri;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::{Drained, NodeName};
use tidings_api::drain::DrainedBody;
use tidings_api::time::millis;
use tidings_api::timing::LONGEST_WAIT;

use crate::http::problem::{Kind, Problem};
use crate::http::services::{label, no_such_instance};
use crate::http::state::Desk;
use crate::http::target::{Path, spelled_out};
use crate::http::write::humantime_text;

/// How long nodes have to answer by default.
const WAIT: Duration = Duration::from_secs(10);

/// `?wait=10s`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Asked {
    /// How long nodes have to answer, as `500ms` or `1m`: `10s` by default, and an hour at most.
    #[serde(default, deserialize_with = "humantime_text::deserialize")]
    #[schemars(with = "Option<String>")]
    wait: Option<Duration>,
}

pub(super) async fn drain(
    State(desk): State<Arc<Desk>>,
    Path((name, id)): Path<(String, String)>,
    uri: Uri,
) -> Result<Json<DrainedBody>, Problem> {
    let bad = |detail| Problem::new(Kind::BadRequest, detail, "say it as ?wait=10s: an hour at most");
    let Query(Asked { wait }) =
        Query::<Asked>::try_from_uri(&spelled_out(&uri)).map_err(|error| bad(error.body_text()))?;
    let wait = wait.unwrap_or(WAIT);
    if wait > LONGEST_WAIT {
        return Err(bad("answers are waited for no longer than an hour".to_owned()));
    }
    let name = label(&name)?;
    let id = label(&id)?;
    let begun = Instant::now();
    let Some(drained) = desk.registry.drain(&name, &id, wait).await? else {
        return Err(no_such_instance(&desk, &name, &id).await);
    };
    let Drained { known_by, silent, older, .. } = drained;
    let names = |nodes: Vec<NodeName>| nodes.iter().map(ToString::to_string).collect();
    Ok(Json(DrainedBody {
        service: name.to_string(),
        id: id.to_string(),
        node: desk.node.name().to_string(),
        known_by: known_by.len(),
        silent: names(silent),
        older: names(older),
        took_ms: millis(begun.elapsed()),
    }))
}
