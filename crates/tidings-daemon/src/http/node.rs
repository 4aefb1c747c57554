//! The routes about the agent's own node: its status, its keys, its departure, and the probes of supervisors.

use std::sync::{Arc, PoisonError};

use axum::Json;
use axum::extract::{Query, State};
use axum::http::Uri;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::{Member, MemberState, NodeState, UnresponsiveNodes};
use tidings_api::body::{self, LeaveResponseBody, NodeStateBody, SeedBody, StatusBody};

use crate::http::extract::{self, normalize_flags};
use crate::http::problem::{Problem, ProblemKind};
use crate::http::state::AppState;
use crate::http::unanswered_exchanges;

pub(super) async fn get_status(State(desk): State<Arc<AppState>>) -> Result<Json<StatusBody>, Problem> {
    let mut notes = desk.access().warnings(&desk.api_address);
    notes.extend(lost_log_lines_warning());
    let mut status = desk.node.status().await?;
    let members = desk.node.members().await?;
    status.disk = desk.registry.disk_health(status.disk);
    let from = desk.seeds_source.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let seeds = desk.node.seeds().await?.into_iter().map(|seed| SeedBody::new(seed, from.as_deref()));
    let unanswered = unanswered_exchanges::find_one_way_nodes(&desk, &members).await?;
    Ok(Json(StatusBody {
        unanswered,
        loopback: desk.loopback_notice(),
        ..StatusBody::new(status, &members, &desk.api_address, seeds.collect(), notes)
    }))
}

/// A note if lines of the log were lost.
fn lost_log_lines_warning() -> Option<String> {
    let lost = crate::log::dropped_line_count();
    (lost > 0).then(|| {
        format!(
            "{lost} lines of the log were lost, since nobody read them: look at what takes the agent's stderr"
        )
    })
}

/// Which keys to list.
#[derive(Deserialize, JsonSchema)]
pub(super) struct KeyFilter {
    /// Only those of this node.
    owner: Option<String>,
    /// Only those that begin with this text.
    #[serde(default)]
    prefix: String,
    /// Only of owners that run and answer.
    #[serde(default)]
    live: bool,
}

pub(super) async fn list_keys(
    State(desk): State<Arc<AppState>>,
    uri: Uri,
) -> Result<Json<Vec<NodeStateBody>>, Problem> {
    let Query(which) = Query::<KeyFilter>::try_from_uri(&normalize_flags(&uri)).map_err(|error| {
        Problem::new(
            ProblemKind::BadRequest,
            error.body_text(),
            "ask with ?owner=NODE, ?prefix=TEXT or ?live=true, with & between several, or without",
        )
    })?;
    let nodes = match which.owner {
        None => desk.node.snapshot_with_prefix(&which.prefix).await?.nodes,
        Some(owner) => {
            let owner = if owner == extract::SELF_ALIAS { desk.node.name().to_string() } else { owner };
            match desk.node.state_with_prefix(&owner, &which.prefix).await? {
                Some(state) => vec![state],
                None => return Err(desk.node_not_found(&owner).await),
            }
        }
    };
    let silence =
        if which.live { desk.node.unresponsive_nodes().await? } else { UnresponsiveNodes::default() };
    let is_wanted = |state: &&NodeState| {
        let Member { name, standing, .. } = &state.member;
        !which.live || *standing == MemberState::Live && !silence.nodes.contains(name)
    };
    let bodies = nodes.iter().filter(is_wanted).map(NodeStateBody::from);
    let mut bodies: Vec<_> = bodies.collect();
    desk.event_log.add_receive_times(bodies.iter_mut().flat_map(|state| &mut state.entries)).await;
    Ok(Json(bodies))
}

pub(super) async fn leave_cluster(
    State(desk): State<Arc<AppState>>,
) -> Result<Json<LeaveResponseBody>, Problem> {
    desk.leave().await?;
    Ok(Json(LeaveResponseBody { name: desk.node.name().to_string(), state: body::MemberStateBody::Departed }))
}

/// The answer to a probe.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Well")]
pub(super) struct OkBody {
    pub(super) ok: bool,
}

/// An agent that answers is alive. Its peers do not matter for that.
pub(super) async fn livez() -> Json<OkBody> {
    Json(OkBody { ok: true })
}

pub(super) async fn readyz(State(desk): State<Arc<AppState>>) -> Result<Json<OkBody>, Problem> {
    if desk.is_leaving() {
        return Err(Problem::node_leaving());
    }
    if !desk.is_ready().await? {
        return Err(Problem::not_joined());
    }
    Ok(Json(OkBody { ok: true }))
}
