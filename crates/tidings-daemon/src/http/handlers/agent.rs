//! Handlers for the agent's status, the listing of keys, leaving the cluster, and the liveness and readiness
//! probes.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::internal::life_cycle;
use tidings::internal::shared::default_cluster_warning;
use tidings::{Member, MemberState};
use tidings_api::bodies::shared_keys::SharedStatusBody;
use tidings_api::bodies::{self, LeaveResponseBody, NodeStateBody, SeedBody, StatusBody};
use tokio::time::timeout;

use crate::http::extractors::node_filter::NodeFilter;
use crate::http::extractors::parse_query;
use crate::http::handlers::node_maintenance::maintenance_body;
use crate::http::handlers::not_found_errors::still_joining_problem;
use crate::http::problem_details::Problem;
use crate::http::state::machines::without_extra_workers;
use crate::http::state::{AppState, one_way_link_detection};

/// How long the response to a leave waits for the last save of the services, because the disk may hang.
const FINAL_SAVE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn get_status(State(state): State<Arc<AppState>>) -> Result<Json<StatusBody>, Problem> {
    let mut warnings = Vec::from_iter(state.access_control().expiry_warning());
    warnings.extend(lost_log_lines_warning());
    warnings.extend(state.consul_definition_notes.lock().unwrap_or_else(PoisonError::into_inner).clone());
    warnings.extend(state.shared_label_notes().await);
    warnings.extend(state.publish_refusals.note());
    let mut status = state.node.status().await?;
    let members = state.node.members().await?;
    let hosts = without_extra_workers(&members, &state.node.descriptions().await?);
    status.disk = state.registry.disk_health(status.disk);
    let seeds_source = state.seeds_setting_origin.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let seeds =
        state.node.seeds().await?.into_iter().map(|seed| SeedBody::new(seed, seeds_source.as_deref()));
    let one_way_nodes = one_way_link_detection::find_one_way_links(&state, &members).await?;
    let maintenance = maintenance_body(&state.node).await?;
    let shared = state.node.shared()?.status().await?;
    let shared_body = SharedStatusBody::new(&shared, state.accepts_shared_writes);
    let life_cycle = life_cycle(&state.node).await?;
    let uptime = state.started_at.elapsed();
    let mut body = StatusBody {
        maintenance: maintenance.maintenance,
        unanswered: one_way_nodes,
        missing: life_cycle.missing,
        loopback: state.loopback_notice(),
        cut_off: life_cycle.state.is_cut_off(),
        stopping: state.is_leaving(),
        awaits_counts: !state.has_counts(),
        ..StatusBody::new(status, &hosts, &state.api_address, seeds.collect(), warnings, uptime, shared_body)
    };
    body.converged &= !body.stopping;
    if shared.is_holder && !body.encrypted {
        body.notes.extend(default_cluster_warning(&body.cluster).map(str::to_owned));
    }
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
pub(crate) struct KeyFilter {
    /// Lists only the keys that belong to the given node. Takes a node name or `@self`.
    owner: Option<String>,
    /// Lists only the keys that start with this prefix.
    #[serde(default)]
    prefix: String,
    /// Whether to list only the keys of owners that are live and responsive.
    #[serde(default)]
    live: bool,
    /// Lists only the keys with exactly this name.
    key: Option<String>,
    /// Whether to list what the agent has, even if it has not joined its cluster.
    #[serde(default)]
    partial: bool,
    #[serde(flatten)]
    nodes: NodeFilter,
}

pub(crate) async fn list_keys(
    State(state): State<Arc<AppState>>,
    uri: Uri,
) -> Result<Json<Vec<NodeStateBody>>, Problem> {
    let filter: KeyFilter = parse_query(&uri)?;
    filter.nodes.validate()?;
    let prefix = filter.key.as_ref().filter(|key| key.starts_with(&filter.prefix)).unwrap_or(&filter.prefix);
    let nodes = match &filter.owner {
        None if !filter.partial && !state.catalog.life_cycle().await?.has_joined => {
            return Err(still_joining_problem());
        }
        None => state.node.snapshot_with_prefix(prefix).await?.nodes,
        Some(owner) => {
            let owner = state.resolve_node(owner);
            match state.node.state_with_prefix(owner, prefix).await? {
                Some(node_state) => vec![node_state],
                None => return Err(state.node_not_found(owner).await),
            }
        }
    };
    let unresponsive = state.node.unresponsive_nodes().await?;
    let descriptions =
        if filter.nodes.zone.is_some() { state.node.descriptions().await? } else { BTreeMap::new() };
    let mut bodies = Vec::new();
    for mut node in nodes {
        let Member { name, standing, .. } = &node.member;
        let answers = *standing == MemberState::Live && !unresponsive.nodes.contains(name);
        let zone = descriptions.get(name).and_then(|description| description.zone.as_deref());
        if (answers || !filter.live) && filter.nodes.matches((*standing).into(), answers, zone) {
            node.entries.retain(|key, _| filter.key.as_ref().is_none_or(|wanted| wanted == key.as_str()));
            bodies.push(NodeStateBody::new(&node, answers));
        }
    }
    state.event_log.add_receive_times(bodies.iter_mut().flat_map(|node_state| &mut node_state.entries)).await;
    Ok(Json(bodies))
}

pub(crate) async fn leave_cluster(
    State(state): State<Arc<AppState>>,
) -> Result<Json<LeaveResponseBody>, Problem> {
    let cut_off = life_cycle(&state.node).await.is_ok_and(|status| status.state.is_cut_off());
    state.leave().await?;
    // The caller may copy or empty the data directory as soon as it has the response.
    let _ = timeout(FINAL_SAVE_TIMEOUT, state.registry.stop()).await;
    Ok(Json(LeaveResponseBody {
        name: state.node.name().to_string(),
        state: bodies::MemberStateBody::Departed,
        cut_off,
    }))
}

/// The body of a successful response that has no other data, such as that of a health probe.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Well")]
pub(crate) struct OkBody {
    pub(super) ok: bool,
}

/// Handles `GET /livez`, which always succeeds: an agent that responds is alive, whatever the state of its
/// peers.
pub(crate) async fn livez() -> Json<OkBody> {
    Json(OkBody { ok: true })
}

pub(crate) async fn readyz(State(state): State<Arc<AppState>>) -> Result<Json<OkBody>, Problem> {
    if state.is_leaving() {
        return Err(Problem::node_leaving());
    }
    if !state.is_ready().await? {
        return Err(Problem::not_joined());
    }
    Ok(Json(OkBody { ok: true }))
}
