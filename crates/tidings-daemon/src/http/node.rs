//! The routes about the agent's own node: its status, its keys, its departure, and the probes of supervisors.

use std::sync::{Arc, PoisonError};

use axum::Json;
use axum::extract::{Query, State};
use axum::http::Uri;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::{Member, MemberState, NodeState, Silence};
use tidings_api::body::{self, LeftBody, SeedBody, StateBody, StatusBody};

use crate::http::problem::{Kind, Problem};
use crate::http::state::Desk;
use crate::http::target::{self, spelled_out};
use crate::http::unanswered;

pub(super) async fn status(State(desk): State<Arc<Desk>>) -> Result<Json<StatusBody>, Problem> {
    let mut notes = desk.access().notes(&desk.api);
    notes.extend(unread_log());
    let mut status = desk.node.status().await?;
    let members = desk.node.members().await?;
    status.disk = desk.registry.disk_health(status.disk);
    let from = desk.seeds_from.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let seeds = desk.node.seeds().await?.into_iter().map(|seed| SeedBody::new(seed, from.as_deref()));
    let unanswered = unanswered::by(&desk, &members).await?;
    Ok(Json(StatusBody {
        unanswered,
        loopback: desk.loopback_notice(),
        ..StatusBody::new(status, &members, &desk.api, seeds.collect(), notes)
    }))
}

/// A note if lines of the log were lost.
fn unread_log() -> Option<String> {
    let lost = crate::log::lost();
    (lost > 0).then(|| {
        format!(
            "{lost} lines of the log were lost, since nobody read them: look at what takes the agent's stderr"
        )
    })
}

/// Which keys to list.
#[derive(Deserialize, JsonSchema)]
pub(super) struct Which {
    /// Only those of this node.
    owner: Option<String>,
    /// Only those that begin with this text.
    #[serde(default)]
    prefix: String,
    /// Only of owners that run and answer.
    #[serde(default)]
    live: bool,
}

pub(super) async fn states(State(desk): State<Arc<Desk>>, uri: Uri) -> Result<Json<Vec<StateBody>>, Problem> {
    let Query(which) = Query::<Which>::try_from_uri(&spelled_out(&uri)).map_err(|error| {
        Problem::new(
            Kind::BadRequest,
            error.body_text(),
            "ask with ?owner=NODE, ?prefix=TEXT or ?live=true, with & between several, or without",
        )
    })?;
    let nodes = match which.owner {
        None => desk.node.snapshot_under(&which.prefix).await?.nodes,
        Some(owner) => {
            let owner = if owner == target::SELF { desk.node.name().to_string() } else { owner };
            match desk.node.state_under(&owner, &which.prefix).await? {
                Some(state) => vec![state],
                None => return Err(desk.no_such_node(&owner).await),
            }
        }
    };
    let silence = if which.live { desk.node.silent().await? } else { Silence::default() };
    let is_wanted = |state: &&NodeState| {
        let Member { name, standing, .. } = &state.member;
        !which.live || *standing == MemberState::Live && !silence.nodes.contains(name)
    };
    let bodies = nodes.iter().filter(is_wanted).map(StateBody::from);
    let mut bodies: Vec<_> = bodies.collect();
    desk.news.date(bodies.iter_mut().flat_map(|state| &mut state.entries)).await;
    Ok(Json(bodies))
}

pub(super) async fn leave(State(desk): State<Arc<Desk>>) -> Result<Json<LeftBody>, Problem> {
    desk.leave().await?;
    Ok(Json(LeftBody { name: desk.node.name().to_string(), state: body::State::Departed }))
}

/// The answer to a probe.
#[derive(Serialize, JsonSchema)]
pub(super) struct Well {
    pub(super) ok: bool,
}

/// An agent that answers is alive. Its peers do not matter for that.
pub(super) async fn livez() -> Json<Well> {
    Json(Well { ok: true })
}

pub(super) async fn readyz(State(desk): State<Arc<Desk>>) -> Result<Json<Well>, Problem> {
    if desk.is_leaving() {
        return Err(Problem::leaving());
    }
    if !desk.is_ready().await? {
        return Err(Problem::alone());
    }
    Ok(Json(Well { ok: true }))
}
