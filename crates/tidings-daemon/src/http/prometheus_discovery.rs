//! Handles `GET /v1/sd/prometheus`, which lists scrape targets in the format of Prometheus's HTTP service
//! discovery.
//!
//! By default every registered instance is a target, even while it is failing. Otherwise the instance's `up`
//! metric could never be 0, and no alert could fire. After an error response, Prometheus keeps its previous
//! list of targets, which is the best information available.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::Uri;
use schemars::JsonSchema;
use serde::Serialize;
use tidings::NodeName;
use tidings::services::{ClientKind, Directory, Health, Instance, LookupError, MemberStatus, ServiceName};

use crate::http::app_state::AppState;
use crate::http::extractors::expand_bare_query_flags;
use crate::http::not_found_errors::ambiguous_service_problem;
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::service_handlers::parse_service_name;
use crate::services::NotReadyError;

/// One Prometheus scrape target and its labels.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Group")]
pub(super) struct TargetGroup {
    targets: [String; 1],
    labels: BTreeMap<String, String>,
}

/// The query parameters of a Prometheus service discovery request.
#[derive(Debug, Default, PartialEq, Eq)]
struct PrometheusSdParams {
    /// The service whose instances to list, or `None` to list the agents themselves.
    service: Option<ServiceName>,
    tags: Vec<(String, String)>,
    /// Whether to omit targets that are not live.
    live_only: bool,
}

impl PrometheusSdParams {
    fn from_uri(uri: &Uri) -> Result<Self, Problem> {
        let bad_request = |detail: String, fix: &str| Problem::new(ProblemKind::BadRequest, detail, fix);
        let usage_hint = "use the query parameters `service=NAME`, `tag=KEY=VALUE` and `live=true`";
        let Query(pairs) = Query::<Vec<(String, String)>>::try_from_uri(&expand_bare_query_flags(uri))
            .map_err(|error| bad_request(error.body_text(), usage_hint))?;
        let mut params = Self::default();
        for (name, value) in pairs {
            let value = value.trim();
            let invalid_value = |fix: &str| bad_request(format!("invalid value {value:?} for `{name}`"), fix);
            match name.as_str() {
                _ if value.is_empty() => {}
                "service" => params.service = Some(parse_service_name(value)?),
                "tag" => {
                    let (key, value) = value.split_once('=').unwrap_or((value, ""));
                    params.tags.push((key.trim().to_owned(), value.trim().to_owned()));
                }
                "live" => params.live_only = value.parse().map_err(|_| invalid_value("use true or false"))?,
                // Scrape configurations and proxies add parameters of their own.
                _ => {}
            }
        }
        Ok(params)
    }
}

/// Handles `GET /v1/sd/prometheus`: lists the instances of a service, or the agents that other machines can
/// reach. Nodes that have left are not targets.
pub(super) async fn list_targets(
    State(state): State<Arc<AppState>>,
    uri: Uri,
) -> Result<Json<Vec<TargetGroup>>, Problem> {
    let params = PrometheusSdParams::from_uri(&uri)?;
    state.wait_for_initial_join().await;
    // A node that has not joined may know only some of the targets.
    let directory = state.catalog.directory_if_joined().await?;
    let Some(service) = &params.service else {
        return Ok(Json(agent_target_groups(&state, params.live_only).await?));
    };
    let client_kind = if params.live_only { ClientKind::Balancer } else { ClientKind::Monitor };
    match directory.lookup_named(client_kind, Some(service), |instance| instance.has_tags(&params.tags)) {
        Ok(instances) => {
            let groups = instances.into_iter().map(|instance| instance_target_group(&directory, instance));
            Ok(Json(groups.collect()))
        }
        Err(LookupError::Unknown) => {
            Err(NotReadyError::from_directory(&directory, Some(service.label())).into())
        }
        Err(LookupError::Ambiguous) => Err(ambiguous_service_problem(service, &directory)),
        Err(_) => Ok(Json(Vec::new())),
    }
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
/// `live_only`, only the nodes that are presumed to be running are included.
async fn agent_target_groups(state: &AppState, live_only: bool) -> Result<Vec<TargetGroup>, Problem> {
    let membership = state.catalog.membership_if_ready().await?;
    let descriptions = state.node.descriptions().await?;
    let members = membership.nodes().iter().filter(|(_, status)| !status.has_left);
    let to_target_group = |(name, status): (&NodeName, &MemberStatus)| {
        let description = descriptions.get(name)?;
        let mut labels = BTreeMap::from([
            ("node".to_owned(), name.to_string()),
            ("live".to_owned(), status.is_responsive.to_string()),
        ]);
        labels.extend(description.zone.clone().map(|zone| ("zone".to_owned(), zone)));
        let group =
            TargetGroup { targets: [description.api?.to_string()], labels: add_meta_label_prefix(labels) };
        (!live_only || membership.is_presumed_running(name)).then_some(group)
    };
    Ok(members.filter_map(to_target_group).collect())
}

/// Prefixes each label with `__meta_tidings_`. Prometheus offers such labels for relabelling, and drops them
/// afterwards.
fn add_meta_label_prefix(labels: BTreeMap<String, String>) -> BTreeMap<String, String> {
    labels.into_iter().map(|(name, value)| (format!("__meta_tidings_{name}"), value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_query(query: &str) -> Result<PrometheusSdParams, ProblemKind> {
        let uri = format!("/v1/sd/prometheus{query}").parse().expect("it is one");
        PrometheusSdParams::from_uri(&uri).map_err(|problem| problem.kind())
    }

    #[test]
    fn parses_valid_queries_and_rejects_invalid_ones() {
        let web_service = || Some(ServiceName::new("web").expect("a label"));
        assert_eq!(parse_query("?service="), Ok(PrometheusSdParams::default()));
        assert_eq!(
            parse_query("?service=Web&live"),
            Ok(PrometheusSdParams {
                service: web_service(),
                live_only: true,
                ..PrometheusSdParams::default()
            })
        );
        let tags = vec![("a".to_owned(), "b=c".to_owned()), ("canary".to_owned(), String::new())];
        assert_eq!(
            parse_query("?tag=a=b=c&tag=canary"),
            Ok(PrometheusSdParams { tags, ..PrometheusSdParams::default() })
        );
        assert_eq!(parse_query("?service=web&live=perhaps"), Err(ProblemKind::BadRequest));
    }
}
