//! Handles `GET /v1/spread`, which finds out whether a push has reached all nodes.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::NodeName;
use tidings::internal::shared::{Spread, query_spread};
use tidings_api::bodies::shared_keys::SharedSpreadBody;

use crate::http::extractors::parse_query;
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::state::AppState;

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Every node reads the whole prefix for each request, which therefore keeps its turn for this long.
const MIN_DURATION: Duration = Duration::from_millis(100);

#[derive(Deserialize, JsonSchema)]
pub(crate) struct SpreadParams {
    /// Compares only the keys whose names begin with this text.
    #[serde(default)]
    prefix: String,
}

pub(crate) async fn get_spread(
    State(state): State<Arc<AppState>>,
    uri: Uri,
) -> Result<Json<SharedSpreadBody>, Problem> {
    let SpreadParams { prefix } = parse_query(&uri)?;
    let shared = state.node.shared()?;
    let (spread, ()) =
        tokio::join!(query_spread(&shared, &prefix, QUERY_TIMEOUT), tokio::time::sleep(MIN_DURATION));
    let Spread { same, different, silent, unknown, key_count } = spread?;
    if !state.catalog.life_cycle().await?.is_in_contact() {
        let detail = "this node is cut off from its cluster, so it cannot ask the other nodes";
        let fix = "ask another agent, or remove the machines that are gone for good";
        return Err(Problem::new(ProblemKind::SharedKeysUnknown, detail, fix));
    }
    let names = |nodes: Vec<NodeName>| nodes.iter().map(ToString::to_string).collect();
    Ok(Json(SharedSpreadBody {
        keys: key_count,
        same: names(same),
        different: names(different),
        silent: names(silent),
        unknown: names(unknown),
    }))
}
