//! Handlers for `/v1/members`, which list the nodes, return one node, and remove a node from the member lists
//! of all nodes.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::membership::RemoveError;
use tidings_api::bodies::{KnownOrForgottenMember, MemberBody, MemberStateBody, RemovedNodeBody};
use tidings_api::timestamps::{format_timestamp, timestamp_ago};

use crate::http::extractors::node_filter::NodeFilter;
use crate::http::extractors::{MemberPath, SELF_ALIAS, parse_query};
use crate::http::handlers::not_found_errors::unknown_node_problem;
use crate::http::problem_details::Problem;
use crate::http::state::AppState;

/// The query parameters for listing nodes.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct MemberFilter {
    /// Whether to include nodes that have been forgotten (removed from the member list).
    #[serde(default)]
    all: bool,
    /// Whether to list only the nodes that are live and responsive.
    #[serde(default)]
    live: bool,
    /// Lists only the given node. Takes a node name or `@self`.
    node: Option<String>,
    #[serde(flatten)]
    nodes: NodeFilter,
}

/// Handles `GET /v1/members`: lists the known nodes. With `?all`, also lists the forgotten nodes, which have
/// been removed from the member list.
pub(crate) async fn list_members(
    State(state): State<Arc<AppState>>,
    uri: Uri,
) -> Result<Json<Vec<KnownOrForgottenMember>>, Problem> {
    let filter: MemberFilter = parse_query(&uri)?;
    filter.nodes.validate()?;
    let matches = |name: &str, member_state, answers, zone: Option<&str>| {
        state.selects_node(filter.node.as_deref(), name)
            && (answers || !filter.live)
            && filter.nodes.matches(member_state, answers, zone)
    };
    let mut members = state.build_member_bodies().await?;
    members.retain(|member| matches(&member.name, member.state, member.answers, member.zone.as_deref()));
    let known_members = members.into_iter().map(KnownOrForgottenMember::Known);
    let lists_forgotten = filter.all || filter.nodes.asks_for("forgotten");
    let mut forgotten = if lists_forgotten { state.node.forgotten_nodes().await? } else { Vec::new() };
    forgotten.retain(|node| matches(node.name.as_str(), MemberStateBody::Forgotten, false, None));
    let forgotten = forgotten.iter().map(|forgotten| KnownOrForgottenMember::Forgotten(forgotten.into()));
    Ok(Json(known_members.chain(forgotten).collect()))
}

/// Handles `GET /v1/members/{name}`: returns one node.
pub(crate) async fn get_member(
    State(state): State<Arc<AppState>>,
    MemberPath(name): MemberPath,
) -> Result<Json<MemberBody>, Problem> {
    let mut members = state.build_member_bodies().await?.into_iter();
    match members.find(|member| member.name == name || (name == SELF_ALIAS && member.is_self)) {
        Some(member) => Ok(Json(member)),
        None => Err(state.node_not_found(&name).await),
    }
}

/// Handles `DELETE /v1/members/{name}`: makes all nodes forget a node that is no longer live.
pub(crate) async fn remove_member(
    State(state): State<Arc<AppState>>,
    MemberPath(name): MemberPath,
) -> Result<Json<RemovedNodeBody>, Problem> {
    let name = if name == SELF_ALIAS { state.node.name().to_string() } else { name };
    Ok(Json(state.remove_node(&name).await?))
}

impl AppState {
    /// Makes all nodes forget the node `name`, unless it is live.
    pub(crate) async fn remove_node(&self, name: &str) -> Result<RemovedNodeBody, Problem> {
        match self.node.remove(name).await {
            Err(tidings::Error::Remove(RemoveError::Unknown { .. }) | tidings::Error::Name(_)) => {
                Err(unknown_node_problem(name, &self.node.members().await?))
            }
            removed => Ok(RemovedNodeBody::new(name.to_owned(), &removed?)),
        }
    }

    /// Builds the JSON response body for each node in the member list. Each body combines the node's member
    /// state, its gossiped description, its last contact and its history in the timeline.
    async fn build_member_bodies(&self) -> Result<Vec<MemberBody>, tidings::Error> {
        let members = self.node.members().await?;
        let unresponsive = self.node.unresponsive_nodes().await?;
        let descriptions = self.node.descriptions().await?;
        let last_contacts = self.node.contacts().await?;
        let timeline = self.event_log.timeline().await;
        let mut sorted_ids: Vec<_> = members.iter().map(|member| member.name.id()).collect();
        sorted_ids.sort_unstable();
        let to_body = |member: &tidings::Member| {
            let name = &member.name;
            let description = descriptions.get(&member.name);
            let body = MemberBody::new(member, &unresponsive);
            let last_contact = last_contacts.get(name);
            let is_suspected = body.is_suspected();
            let suspected_for = last_contact.and_then(|contact| contact.suspected_for);
            let own_api_address = self.api_address.tcp_address.filter(|_| member.is_self);
            MemberBody {
                release: description.map(|description| description.release.clone()),
                zone: description.and_then(|description| description.zone.clone()),
                api: description
                    .and_then(|description| description.api)
                    .or(own_api_address)
                    .map(|address| address.to_string()),
                since: if member.is_self {
                    Some(self.started_at_rfc3339.clone())
                } else {
                    timeline.node_state_since(name).map(format_timestamp)
                },
                last_contact_ms: last_contact
                    .map(|contact| tidings_api::timestamps::saturating_millis(contact.quiet)),
                suspected_since: suspected_for.filter(|_| is_suspected).map(timestamp_ago),
                place: sorted_ids.binary_search(&name.id()).ok(),
                ..body
            }
        };
        Ok(members.iter().map(to_body).collect())
    }
}
