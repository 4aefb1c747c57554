//! Handles `GET /v1/sd/prometheus`, which lists scrape targets in the format of Prometheus's HTTP service
//! discovery.
//!
//! By default every registered instance is a target, even while it is failing. Otherwise the instance's `up`
//! metric could never be 0, and no alert could fire. After an error response, Prometheus keeps its previous
//! list of targets, which is the best information available.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use schemars::JsonSchema;
use serde::Serialize;
use tidings::NodeName;
use tidings::services::{ClientKind, Directory, Health, Instance, MemberStatus};

use crate::http::handlers::services::ServiceParams;
use crate::http::problem_details::Problem;
use crate::http::state::AppState;
use crate::http::state::shared_write_log::ClientAddress;

/// One Prometheus scrape target and its labels.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Group")]
pub(crate) struct TargetGroup {
    targets: [String; 1],
    labels: BTreeMap<String, String>,
}

/// Handles `GET /v1/sd/prometheus`: lists the instances of a service, or the agents that other machines can
/// reach. Nodes that have left are not targets.
pub(crate) async fn list_targets(
    State(state): State<Arc<AppState>>,
    client: ClientAddress,
    uri: Uri,
) -> Result<Json<Vec<TargetGroup>>, Problem> {
    let params = ServiceParams::from_request(&uri, client)?;
    state.wait_for_initial_join().await;
    // A node that has not joined may know only some of the targets.
    let directory = state.catalog.directory_if_joined().await?;
    let Some(service) = &params.service else {
        return Ok(Json(agent_target_groups(&state, &params).await?));
    };
    let client_kind = if params.live { ClientKind::Balancer } else { ClientKind::Monitor };
    let instances =
        params.select_instances(&directory, client_kind, Some(service), state.node.name().as_str())?;
    Ok(Json(instances.into_iter().map(|instance| instance_target_group(&directory, instance)).collect()))
}

fn instance_target_group(directory: &Directory, instance: &Instance) -> TargetGroup {
    let mut labels = tags_to_labels(&instance.tags);
    let health = match instance.health {
        Health::Passing => "passing",
        Health::Failing => "failing",
        Health::Maintenance => "maintenance",
    };
    labels.extend([
        ("service".to_owned(), instance.service.to_string()),
        ("id".to_owned(), instance.id.to_string()),
        ("node".to_owned(), instance.node.to_string()),
        ("health".to_owned(), health.to_owned()),
        ("live".to_owned(), instance.is_live.to_string()),
    ]);
    labels.extend(directory.instance_zone(instance).map(|zone| ("zone".to_owned(), zone.to_owned())));
    TargetGroup { targets: [instance.address.to_string()], labels: add_meta_label_prefix(labels) }
}

/// Converts tags to labels, whose names may contain only letters, digits and underscores.
///
/// If several tags map to one name, the last tag gets that name, and the others get a suffix `_conflictN`.
fn tags_to_labels(tags: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    let mut displaced = Vec::new();
    for (key, value) in tags {
        let name = format!("tag_{}", key.replace(|character: char| !character.is_ascii_alphanumeric(), "_"));
        if let Some(previous_value) = labels.insert(name.clone(), value.clone()) {
            displaced.push((name, previous_value));
        }
    }
    for (name, value) in displaced {
        let mut candidates = (1..=tags.len()).map(|number| format!("{name}_conflict{number}"));
        if let Some(free_name) = candidates.find(|candidate| !labels.contains_key(candidate)) {
            labels.insert(free_name, value);
        }
    }
    labels
}

/// Returns a target for the agent of each node that advertises an API address and has not left. With
/// `live`, only the nodes that are presumed to be running are included.
async fn agent_target_groups(state: &AppState, params: &ServiceParams) -> Result<Vec<TargetGroup>, Problem> {
    params.refuse_instance_filters()?;
    let membership = state.catalog.membership_if_ready().await?;
    let descriptions = state.node.descriptions().await?;
    let members = membership.nodes().iter().filter(|(_, status)| !status.has_left);
    let to_target_group = |(name, status): (&NodeName, &MemberStatus)| {
        let description = descriptions
            .get(name)
            .filter(|node| params.matches_node(state, name.as_str(), node.zone.as_deref()))?;
        let mut labels = BTreeMap::from([
            ("node".to_owned(), name.to_string()),
            ("live".to_owned(), status.is_responsive.to_string()),
        ]);
        labels.extend(description.zone.clone().map(|zone| ("zone".to_owned(), zone)));
        let group =
            TargetGroup { targets: [description.api?.to_string()], labels: add_meta_label_prefix(labels) };
        (!params.live || membership.is_presumed_running(name)).then_some(group)
    };
    Ok(members.filter_map(to_target_group).collect())
}

/// Prefixes each label with `__meta_tidings_`. Prometheus offers such labels for relabelling, and drops them
/// afterwards.
fn add_meta_label_prefix(labels: BTreeMap<String, String>) -> BTreeMap<String, String> {
    labels.into_iter().map(|(name, value)| (format!("__meta_tidings_{name}"), value)).collect()
}
