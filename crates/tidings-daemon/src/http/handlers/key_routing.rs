//! Handles `GET /v1/route/{key}`, which lists the nodes or instances that rendezvous hashing assigns to a
//! key.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use tidings::services::{Instance, LookupError, LookupState, Membership, ServiceName};
use tidings_api::bodies::KeyAssigneeBody;

use crate::http::extractors::decode_path_suffix;
use crate::http::handlers::not_found_errors::ambiguous_service_problem;
use crate::http::handlers::services::ServiceParams;
use crate::http::problem_details::Problem;
use crate::http::state::AppState;
use crate::http::state::shared_write_log::ClientAddress;
use crate::services::NotReadyError;

/// How many of the highest-ranked nodes or instances are returned by default.
const DEFAULT_ASSIGNEE_COUNT: usize = 3;

/// Lists the assignees of the key in order of preference.
pub(crate) async fn list_key_assignees(
    State(state): State<Arc<AppState>>,
    client: ClientAddress,
    uri: Uri,
) -> Result<Json<Vec<KeyAssigneeBody>>, Problem> {
    let key = decode_path_suffix(uri.path(), "/v1/route/")?;
    let params = ServiceParams::from_request(&uri, client)?;
    let count = params.max_nodes.unwrap_or(DEFAULT_ASSIGNEE_COUNT);
    Ok(Json(match &params.service {
        Some(service) => assign_to_instances(&state, &key, count, service, &params).await?,
        None => assign_to_nodes(&state, &key, count, &params).await?,
    }))
}

async fn assign_to_nodes(
    state: &AppState,
    key: &str,
    count: usize,
    params: &ServiceParams,
) -> Result<Vec<KeyAssigneeBody>, Problem> {
    params.refuse_instance_filters()?;
    state.wait_for_initial_join().await;
    let membership = state.catalog.membership_if_ready().await?;
    let to_body = |name: &tidings::NodeName| {
        let status = &membership.nodes()[name];
        KeyAssigneeBody {
            name: name.to_string(),
            id: None,
            address: status.address,
            doubtful: !status.is_responsive,
            warning: mapping_warning(&membership),
        }
    };
    let ring = membership.ring();
    if !params.filters_nodes() {
        return Ok(ring.owners(key, count).into_iter().map(to_body).collect());
    }
    let descriptions = state.node.descriptions().await?;
    let mut ranking = ring.owners(key, ring.members().len());
    ranking.retain(|name| {
        let zone = descriptions.get(*name).and_then(|description| description.zone.as_deref());
        params.matches_node(state, name.as_str(), zone)
    });
    Ok(ranking.into_iter().take(count).map(to_body).collect())
}

async fn assign_to_instances(
    state: &AppState,
    key: &str,
    count: usize,
    service: &ServiceName,
    params: &ServiceParams,
) -> Result<Vec<KeyAssigneeBody>, Problem> {
    let directory = state.service_directory().await?;
    let filter = params.instance_filter(state.node.name().as_str());
    let ring = match directory.ring_named(service, |instance| filter.matches_in(&directory, instance)) {
        Ok(ring) => ring,
        Err(LookupError::Unknown) => {
            return Err(NotReadyError::from_directory(&directory, Some(service.label())).into());
        }
        Err(LookupError::Ambiguous) => return Err(ambiguous_service_problem(service, &directory)),
        Err(LookupError::NoSuchService) => return Err(state.service_not_found(service).await),
        Err(_) => return Ok(Vec::new()),
    };
    let to_body = |instance: &Instance| KeyAssigneeBody {
        warning: mapping_warning(directory.membership()),
        ..KeyAssigneeBody::from(instance)
    };
    Ok(ring.owners(key, count).into_iter().map(to_body).collect())
}

/// Explains why other nodes may map keys differently from a node with this `membership`.
fn mapping_warning(membership: &Membership) -> Option<String> {
    let warning = match membership.state() {
        _ if !membership.has_joined() => {
            "this node has not joined its cluster, so other nodes may map the key differently"
        }
        LookupState::LastPeerLost => {
            "this node has lost contact with its only peer, which may still be running and map the key \
             differently"
        }
        LookupState::CutOff => {
            "this node is cut off from its cluster, so this is the last known mapping, and other nodes may \
             map the key differently"
        }
        LookupState::Starting | LookupState::Normal | LookupState::Stopping | _ => return None,
    };
    Some(warning.to_owned())
}
