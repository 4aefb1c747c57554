//! The routes about nodes: lists them, returns one, and makes all nodes forget one.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::Uri;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::RemoveError;
use tidings_api::body::{KnownOrForgottenMember, MemberBody, RemovedNodeBody};
use tidings_api::time::{format_timestamp, timestamp_ago};

use crate::http::extract::{MemberPath, SELF_ALIAS, normalize_flags};
use crate::http::problem::{Problem, ProblemKind};
use crate::http::state::AppState;

/// Which nodes to list.
#[derive(Deserialize, JsonSchema)]
pub(super) struct MemberFilter {
    /// Whether to list those that were forgotten, too.
    #[serde(default)]
    all: bool,
}

/// `GET /v1/members`.
pub(super) async fn list_members(
    State(desk): State<Arc<AppState>>,
    uri: Uri,
) -> Result<Json<Vec<KnownOrForgottenMember>>, Problem> {
    let Query(whom) = Query::<MemberFilter>::try_from_uri(&normalize_flags(&uri)).map_err(|error| {
        Problem::new(ProblemKind::BadRequest, error.body_text(), "ask with ?all=true, ?all=false or neither")
    })?;
    let known = desk.member_bodies().await?.into_iter().map(KnownOrForgottenMember::Known);
    let forgotten = if whom.all { desk.node.forgotten_nodes().await? } else { Vec::new() };
    let forgotten = forgotten.iter().map(|forgotten| KnownOrForgottenMember::Forgotten(forgotten.into()));
    Ok(Json(known.chain(forgotten).collect()))
}

/// `GET /v1/members/{name}`.
pub(super) async fn get_member(
    State(desk): State<Arc<AppState>>,
    MemberPath(name): MemberPath,
) -> Result<Json<MemberBody>, Problem> {
    let mut members = desk.member_bodies().await?.into_iter();
    match members.find(|member| member.name == name || (name == SELF_ALIAS && member.is_self)) {
        Some(member) => Ok(Json(member)),
        None => Err(desk.node_not_found(&name).await),
    }
}

/// `DELETE /v1/members/{name}`.
pub(super) async fn remove_member(
    State(desk): State<Arc<AppState>>,
    MemberPath(name): MemberPath,
) -> Result<Json<RemovedNodeBody>, Problem> {
    let name = if name == SELF_ALIAS { desk.node.name().to_string() } else { name };
    let removed = match desk.node.remove(&name).await {
        Err(tidings::Error::Remove(RemoveError::Unknown { .. }) | tidings::Error::Name(_)) => {
            return Err(desk.node_not_found(&name).await);
        }
        removed => removed?,
    };
    Ok(Json(RemovedNodeBody::new(name, &removed)))
}

impl AppState {
    /// The nodes that are not forgotten, with all that this agent knows of them.
    async fn member_bodies(&self) -> Result<Vec<MemberBody>, tidings::Error> {
        let known = self.node.members().await?;
        let silence = self.node.unresponsive_nodes().await?;
        let about = self.node.descriptions().await?;
        let contacts = self.node.contacts().await?;
        let timeline = self.event_log.timeline().await;
        let mut ring: Vec<_> = known.iter().map(|member| member.name.id()).collect();
        ring.sort_unstable();
        let body = |member: &tidings::Member| {
            let name = &member.name;
            let about = about.get(&member.name);
            let body = MemberBody::new(member, &silence);
            let contact = contacts.get(name);
            let is_suspected = body.is_suspected();
            let suspected_for = contact.and_then(|contact| contact.suspected_for);
            let own_api = self.api_address.address.filter(|_| member.is_self);
            MemberBody {
                release: about.map(|about| about.release.clone()),
                zone: about.and_then(|about| about.zone.clone()),
                api: about.and_then(|about| about.api).or(own_api).map(|api| api.to_string()),
                since: if member.is_self {
                    Some(self.started_at_rfc3339.clone())
                } else {
                    timeline.node_state_since(name).map(format_timestamp)
                },
                last_contact_ms: contact.map(|contact| tidings_api::time::saturating_millis(contact.quiet)),
                suspected_since: suspected_for.filter(|_| is_suspected).map(timestamp_ago),
                place: ring.binary_search(&name.id()).ok(),
                ..body
            }
        };
        Ok(known.iter().map(body).collect())
    }
}
