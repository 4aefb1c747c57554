//! `GET /v1/sd/prometheus`: the targets for Prometheus, in its format for discovery over HTTP.
//!
//! All that is registered is a target, also while it fails. Otherwise `up` could never be 0, and no alert
//! could tell of it. After an error Prometheus keeps the list that it has, which is right as long as nothing
//! better is known.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::Uri;
use schemars::JsonSchema;
use serde::Serialize;
use tidings::{ClientKind, Health, Instance, Label, LookupError, Member, MemberState};

use crate::http::extract::normalize_flags;
use crate::http::problem::{Problem, ProblemKind};
use crate::http::state::AppState;
use crate::services::NotReadyError;

/// A target and its labels.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Group")]
pub(super) struct TargetGroup {
    targets: [String; 1],
    labels: BTreeMap<String, String>,
}

/// What Prometheus asks for.
#[derive(Debug, Default, PartialEq, Eq)]
struct DiscoveryParams {
    /// The agents themselves, if there is none.
    service: Option<Label>,
    tags: Vec<(String, String)>,
    /// Whether to leave out what can't be used now.
    live_only: bool,
}

impl DiscoveryParams {
    fn from_uri(uri: &Uri) -> Result<Self, Problem> {
        let bad = |detail: String| {
            Problem::new(
                ProblemKind::BadRequest,
                detail,
                "ask with ?service=NAME, and with &tag=KEY=VALUE or &live=true",
            )
        };
        let Query(pairs) = Query::<Vec<(String, String)>>::try_from_uri(&normalize_flags(uri))
            .map_err(|error| bad(error.body_text()))?;
        let mut asked = Self::default();
        for (name, value) in pairs {
            let value = value.trim();
            let wrong = || bad(format!("{name} can't be {value:?}"));
            match name.as_str() {
                _ if value.is_empty() => {}
                "service" => asked.service = Some(Label::new(value).map_err(|_| wrong())?),
                "tag" => {
                    let (key, value) = value.split_once('=').unwrap_or((value, ""));
                    asked.tags.push((key.trim().to_owned(), value.trim().to_owned()));
                }
                "live" => asked.live_only = value.parse().map_err(|_| wrong())?,
                // Scrape configurations and proxies add parameters of their own.
                _ => {}
            }
        }
        Ok(asked)
    }
}

/// The instances of a service, or the agents that other machines can reach. Those that left are no targets.
pub(super) async fn list_targets(
    State(desk): State<Arc<AppState>>,
    uri: Uri,
) -> Result<Json<Vec<TargetGroup>>, Problem> {
    let asked = DiscoveryParams::from_uri(&uri)?;
    desk.wait_for_initial_join().await;
    // A node that has met nobody knows a part of the targets at most.
    desk.catalog.ensure_joined().await?;
    let Some(service) = &asked.service else {
        return Ok(Json(agent_target_groups(&desk, asked.live_only).await?));
    };
    let known = desk.catalog.ready_directory().await?;
    let to = if asked.live_only { ClientKind::Balancer } else { ClientKind::Monitor };
    match known.lookup(to, Some(service), |one| one.has_tags(&asked.tags)) {
        Ok(named) => Ok(Json(named.into_iter().map(instance_target_group).collect())),
        Err(LookupError::Unknown) => Err(NotReadyError::from_directory(&known, Some(service)).into()),
        Err(_) => Ok(Json(Vec::new())),
    }
}

fn instance_target_group(instance: &Instance) -> TargetGroup {
    let tag = |(key, value): (&String, &String)| {
        (format!("tag_{}", key.replace(|c: char| !c.is_ascii_alphanumeric(), "_")), value.clone())
    };
    let mut labels: BTreeMap<_, _> = instance.tags.iter().map(tag).collect();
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
    labels.extend(instance.zone.clone().map(|zone| ("zone".to_owned(), zone)));
    TargetGroup { targets: [instance.address.to_string()], labels: add_meta_label_prefix(labels) }
}

/// The agents of all nodes that have not left, or only of those that are live.
async fn agent_target_groups(desk: &AppState, live: bool) -> Result<Vec<TargetGroup>, tidings::Error> {
    let members = desk.node.members().await?;
    let about = desk.node.descriptions().await?;
    let members = members.iter().filter(|member| member.standing != MemberState::Departed);
    let group = |member: &Member| {
        let about = about.get(&member.name)?;
        let is_live = member.standing == MemberState::Live;
        let mut labels = BTreeMap::from([
            ("node".to_owned(), member.name.to_string()),
            ("live".to_owned(), is_live.to_string()),
        ]);
        labels.extend(about.zone.clone().map(|zone| ("zone".to_owned(), zone)));
        let group = TargetGroup { targets: [about.api?.to_string()], labels: add_meta_label_prefix(labels) };
        (is_live || !live).then_some(group)
    };
    Ok(members.filter_map(group).collect())
}

/// Gives labels the prefix of those that are for relabelling. Prometheus drops them after it.
fn add_meta_label_prefix(labels: BTreeMap<String, String>) -> BTreeMap<String, String> {
    labels.into_iter().map(|(name, value)| (format!("__meta_tidings_{name}"), value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from_uri(query: &str) -> Result<DiscoveryParams, ProblemKind> {
        let uri = format!("/v1/sd/prometheus{query}").parse().expect("it is one");
        DiscoveryParams::from_uri(&uri).map_err(|problem| problem.kind())
    }

    #[test]
    fn a_wrong_query_is_no_empty_list() {
        let web = || Some(Label::new("web").expect("a label"));
        assert_eq!(from_uri("?service="), Ok(DiscoveryParams::default()));
        assert_eq!(
            from_uri("?service=Web&live"),
            Ok(DiscoveryParams { service: web(), live_only: true, ..DiscoveryParams::default() })
        );
        let tags = vec![("a".to_owned(), "b=c".to_owned()), ("canary".to_owned(), String::new())];
        assert_eq!(
            from_uri("?tag=a=b=c&tag=canary"),
            Ok(DiscoveryParams { tags, ..DiscoveryParams::default() })
        );
        for wrong in ["?service=a_b", "?service=web&live=perhaps"] {
            assert_eq!(from_uri(wrong), Err(ProblemKind::BadRequest), "{wrong}");
        }
    }
}
