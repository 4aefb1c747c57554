//! The routes about nodes: lists them, returns one, and makes all nodes forget one.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::Uri;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::RemoveError;
use tidings_api::body::{AnyMember, MemberBody, RemovedBody};
use tidings_api::time::{before, time_of};

use crate::http::problem::{Kind, Problem};
use crate::http::state::Desk;
use crate::http::target::{MemberTarget, SELF, spelled_out};

/// Which nodes to list.
#[derive(Deserialize, JsonSchema)]
pub(super) struct Whom {
    /// Whether to list those that were forgotten, too.
    #[serde(default)]
    all: bool,
}

/// `GET /v1/members`.
pub(super) async fn all(State(desk): State<Arc<Desk>>, uri: Uri) -> Result<Json<Vec<AnyMember>>, Problem> {
    let Query(whom) = Query::<Whom>::try_from_uri(&spelled_out(&uri)).map_err(|error| {
        Problem::new(Kind::BadRequest, error.body_text(), "ask with ?all=true, ?all=false or neither")
    })?;
    let known = desk.known_members().await?.into_iter().map(AnyMember::Known);
    let forgotten = if whom.all { desk.node.forgotten().await? } else { Vec::new() };
    let forgotten = forgotten.iter().map(|forgotten| AnyMember::Forgotten(forgotten.into()));
    Ok(Json(known.chain(forgotten).collect()))
}

/// `GET /v1/members/{name}`.
pub(super) async fn one(
    State(desk): State<Arc<Desk>>,
    MemberTarget(name): MemberTarget,
) -> Result<Json<MemberBody>, Problem> {
    let mut members = desk.known_members().await?.into_iter();
    match members.find(|member| member.name == name || (name == SELF && member.is_self)) {
        Some(member) => Ok(Json(member)),
        None => Err(desk.no_such_node(&name).await),
    }
}

/// `DELETE /v1/members/{name}`.
pub(super) async fn remove(
    State(desk): State<Arc<Desk>>,
    MemberTarget(name): MemberTarget,
) -> Result<Json<RemovedBody>, Problem> {
    let name = if name == SELF { desk.node.name().to_string() } else { name };
    let removed = match desk.node.remove(&name).await {
        Err(tidings::Error::Remove(RemoveError::Unknown { .. }) | tidings::Error::Name(_)) => {
            return Err(desk.no_such_node(&name).await);
        }
        removed => removed?,
    };
    Ok(Json(RemovedBody::new(name, &removed)))
}

impl Desk {
    /// The nodes that are not forgotten, with all that this agent knows of them.
    async fn known_members(&self) -> Result<Vec<MemberBody>, tidings::Error> {
        let known = self.node.members().await?;
        let silence = self.node.silent().await?;
        let about = self.node.about().await?;
        let contacts = self.node.contacts().await?;
        let timeline = self.news.timeline().await;
        let mut ring: Vec<_> = known.iter().map(|member| member.name.id()).collect();
        ring.sort_unstable();
        let body = |member: &tidings::Member| {
            let name = &member.name;
            let about = about.get(&member.name);
            let body = MemberBody::new(member, &silence);
            let contact = contacts.get(name);
            let is_suspected = body.is_suspected();
            let suspected_for = contact.and_then(|contact| contact.suspected_for);
            let own_api = self.api.address.filter(|_| member.is_self);
            MemberBody {
                release: about.map(|about| about.release.clone()),
                zone: about.and_then(|about| about.zone.clone()),
                api: about.and_then(|about| about.api).or(own_api).map(|api| api.to_string()),
                since: if member.is_self {
                    Some(self.begun_at.clone())
                } else {
                    timeline.node_since(name).map(time_of)
                },
                last_contact_ms: contact.map(|contact| tidings_api::time::millis(contact.quiet)),
                suspected_since: suspected_for.filter(|_| is_suspected).map(before),
                place: ring.binary_search(&name.id()).ok(),
                ..body
            }
        };
        Ok(known.iter().map(body).collect())
    }
}
