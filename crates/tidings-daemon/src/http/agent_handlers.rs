//! Handlers for the agent's status, the listing of keys, leaving the cluster, and the liveness and readiness
//! probes.

use std::sync::{Arc, PoisonError};

use axum::Json;
use axum::extract::{Query, State};
use axum::http::Uri;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::membership::UnresponsiveNodes;
use tidings::{Member, MemberState, NodeState};
use tidings_api::json_bodies::{self, LeaveResponseBody, NodeStateBody, SeedBody, StatusBody};

use crate::http::app_state::AppState;
use crate::http::extractors::{self, expand_bare_query_flags};
use crate::http::node_maintenance_handlers::maintenance_body;
use crate::http::not_found_errors::still_joining_problem;
use crate::http::one_way_link_detection;
use crate::http::problem_details::{Problem, ProblemKind};

pub(super) async fn get_status(State(state): State<Arc<AppState>>) -> Result<Json<StatusBody>, Problem> {
    let mut warnings = state.access_control().warnings(&state.api_address);
    warnings.extend(lost_log_lines_warning());
    warnings.extend(state.consul_definition_notes.lock().unwrap_or_else(PoisonError::into_inner).clone());
    warnings.extend(state.shared_label_notes().await);
    let mut status = state.node.status().await?;
    let members = state.node.members().await?;
    status.disk = state.registry.disk_health(status.disk);
    let seeds_source = state.seeds_setting_origin.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let seeds =
        state.node.seeds().await?.into_iter().map(|seed| SeedBody::new(seed, seeds_source.as_deref()));
    let one_way_nodes = one_way_link_detection::find_one_way_links(&state, &members).await?;
    let maintenance = maintenance_body(&state.node).await?;
    let mut body = StatusBody {
        maintenance: maintenance.maintenance,
        unanswered: one_way_nodes,
        loopback: state.loopback_notice(),
        ..StatusBody::new(status, &members, &state.api_address, seeds.collect(), warnings)
    };
    if body.maintenance {
        body.notes.insert(0, maintenance.describe());
    }
    Ok(Json(body))
}

/// Returns a warning if log lines were dropped because stderr was not being read.
fn lost_log_lines_warning() -> Option<String> {
    let dropped_lines = crate::log::dropped_line_count();
    (dropped_lines > 0).then(|| {
        format!(
            "{dropped_lines} log lines were dropped because the agent's stderr was not read fast \
             enough: check the program that collects the agent's log"
        )
    })
}

/// The query parameters for listing keys.
#[derive(Deserialize, JsonSchema)]
pub(super) struct KeyFilter {
    /// Lists only the keys that belong to the given node. Takes a node name or `@self`.
    owner: Option<String>,
    /// Lists only the keys that start with this prefix.
    #[serde(default)]
    prefix: String,
    /// Whether to list only the keys of owners that are live and responsive.
    #[serde(default)]
    live: bool,
}

pub(super) async fn list_keys(
    State(state): State<Arc<AppState>>,
    uri: Uri,
) -> Result<Json<Vec<NodeStateBody>>, Problem> {
    let Query(filter) =
        Query::<KeyFilter>::try_from_uri(&expand_bare_query_flags(&uri)).map_err(|error| {
            Problem::new(
                ProblemKind::BadRequest,
                error.body_text(),
                "remove or correct the rejected query parameter; this route accepts only \
                 `owner=NODE`, `prefix=TEXT` and `live=true`",
            )
        })?;
    let nodes = match filter.owner {
        None if !state.is_ready().await? => return Err(still_joining_problem()),
        None => state.node.snapshot_with_prefix(&filter.prefix).await?.nodes,
        Some(owner) => {
            let owner = if owner == extractors::SELF_ALIAS { state.node.name().to_string() } else { owner };
            match state.node.state_with_prefix(&owner, &filter.prefix).await? {
                Some(node_state) => vec![node_state],
                None => return Err(state.node_not_found(&owner).await),
            }
        }
    };
    let unresponsive =
        if filter.live { state.node.unresponsive_nodes().await? } else { UnresponsiveNodes::default() };
    let matches_filter = |node_state: &&NodeState| {
        let Member { name, standing: member_state, .. } = &node_state.member;
        !filter.live || *member_state == MemberState::Live && !unresponsive.nodes.contains(name)
    };
    let bodies = nodes.iter().filter(matches_filter).map(NodeStateBody::from);
    let mut bodies: Vec<_> = bodies.collect();
    state.event_log.add_receive_times(bodies.iter_mut().flat_map(|node_state| &mut node_state.entries)).await;
    Ok(Json(bodies))
}

pub(super) async fn leave_cluster(
    State(state): State<Arc<AppState>>,
) -> Result<Json<LeaveResponseBody>, Problem> {
    state.leave().await?;
    Ok(Json(LeaveResponseBody {
        name: state.node.name().to_string(),
        state: json_bodies::MemberStateBody::Departed,
    }))
}

/// The body of a successful response that has no other data, such as that of a health probe.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Well")]
pub(super) struct OkBody {
    pub(super) ok: bool,
}

/// Handles `GET /livez`, which always succeeds: an agent that responds is alive, whatever the state of its
/// peers.
pub(super) async fn livez() -> Json<OkBody> {
    Json(OkBody { ok: true })
}

pub(super) async fn readyz(State(state): State<Arc<AppState>>) -> Result<Json<OkBody>, Problem> {
    if state.is_leaving() {
        return Err(Problem::node_leaving());
    }
    if !state.is_ready().await? {
        return Err(Problem::not_joined());
    }
    Ok(Json(OkBody { ok: true }))
}
