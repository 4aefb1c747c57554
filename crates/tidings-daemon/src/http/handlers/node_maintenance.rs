//! Handles `/v1/maintenance`, which shows or changes the maintenance mode of this node.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::Uri;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::{Error, Node};
use tidings_api::bodies::node_maintenance::NodeMaintenanceBody;

use crate::http::extractors::parse_query;
use crate::http::handlers::services::read_maintenance_mode;
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::state::AppState;

/// The query parameters for changing the node's maintenance mode.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct MaintenanceParams {
    /// Why the node is in maintenance, in up to 1,024 bytes. By default, a node that is already in
    /// maintenance keeps its reason.
    reason: Option<String>,
}

pub(crate) async fn get_node_maintenance(
    State(state): State<Arc<AppState>>,
) -> Result<Json<NodeMaintenanceBody>, Problem> {
    Ok(Json(maintenance_body(&state.node).await?))
}

/// Handles `PUT /v1/maintenance`, whose body is `on` or `off`.
pub(crate) async fn set_node_maintenance(
    State(state): State<Arc<AppState>>,
    uri: Uri,
    body: Body,
) -> Result<Json<NodeMaintenanceBody>, Problem> {
    let is_on = read_maintenance_mode(body).await?;
    let MaintenanceParams { reason } = parse_query(&uri)?;
    let reason = match reason {
        _ if !is_on => None,
        Some(reason) if reason.len() > Node::MAX_MAINTENANCE_REASON_BYTES => {
            let detail = format!("the maintenance reason is too long ({} bytes)", reason.len());
            let fix = format!("shorten the reason to at most {} bytes", Node::MAX_MAINTENANCE_REASON_BYTES);
            return Err(Problem::new(ProblemKind::BadRequest, detail, fix));
        }
        Some(reason) => Some(reason.trim().to_owned()),
        None => Some(state.node.maintenance().await?.unwrap_or_default()),
    };
    state.node.set_maintenance(reason.as_deref()).await?;
    Ok(Json(maintenance_body(&state.node).await?))
}

pub(super) async fn maintenance_body(node: &Node) -> Result<NodeMaintenanceBody, Error> {
    let reason = node.maintenance().await?;
    Ok(NodeMaintenanceBody {
        node: node.name().to_string(),
        maintenance: reason.is_some(),
        reason: reason.filter(|reason| !reason.is_empty()),
    })
}
