//! Answers to "why" and "who sees what": the history of a node, and the views of all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::State;
use tidings::{MemberState, NodeName, View, Views};
use tidings_api::body;
use tidings_api::time::now;
use tidings_api::timeline::ChangeBody;
use tidings_api::views::{NodeView, ViewsBody};

use crate::http::problem::Problem;
use crate::http::state::Desk;
use crate::http::target::{self, Path};
use crate::http::views_cache::Gathered;

/// How long nodes have to answer.
const WAIT: Duration = Duration::from_secs(2);
/// Whoever asks within this time gets the same answer, so that many who look cost as much as one.
const SHARED: Duration = Duration::from_secs(1);

/// `GET /v1/views`.
pub(super) async fn views(State(desk): State<Arc<Desk>>) -> Result<Json<ViewsBody>, Problem> {
    // Others who ask meanwhile wait for this answer.
    let mut last = desk.views.0.lock().await;
    let known = desk.node.members().await?.into_iter();
    let known: Vec<_> = known.map(|one| (one.name, one.generation, one.standing)).collect();
    // Views from before a change would contradict what this agent has already told of it.
    if let Some(last) = &*last
        && last.at.elapsed() < SHARED
        && last.known == known
    {
        return Ok(Json(ViewsBody::clone(&last.views)));
    }
    let views = Arc::new(gather(&desk).await?);
    *last = Some(Gathered { at: Instant::now(), known, views: Arc::clone(&views) });
    Ok(Json(ViewsBody::clone(&views)))
}

async fn gather(desk: &Desk) -> Result<ViewsBody, tidings::Error> {
    let Views { views, silent, older, .. } = desk.node.views(WAIT).await?;
    let unasked = |state: &str| {
        let state = state.to_owned();
        move |name: NodeName| NodeView { name: name.to_string(), state: state.clone(), ..NodeView::default() }
    };
    let mut nodes: Vec<_> = views.iter().map(seen).collect();
    nodes.extend(silent.into_iter().map(unasked("silent")));
    nodes.extend(older.into_iter().map(unasked("older")));
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(ViewsBody { at: now(), asker: desk.node.name().to_string(), nodes })
}

fn seen(view: &View) -> NodeView {
    let state = |state: MemberState| body::State::from(state);
    NodeView {
        name: view.node.to_string(),
        state: "answered".to_owned(),
        agrees: Some(view.agrees),
        behind: view.behind.iter().map(|(owner, by)| (owner.to_string(), *by)).collect(),
        not_live: view
            .not_live
            .iter()
            .map(|(node, of)| (node.to_string(), state(*of)))
            .collect::<BTreeMap<_, _>>(),
    }
}

/// `GET /v1/members/{name}/history`.
pub(super) async fn history(
    State(desk): State<Arc<Desk>>,
    Path(name): Path<String>,
) -> Result<Json<Vec<ChangeBody>>, Problem> {
    let name = if name == target::SELF { desk.node.name().to_string() } else { name };
    let changes = desk.news.timeline().await.of_node(&name);
    if changes.is_empty() && desk.node.state(&name).await?.is_none() {
        return Err(desk.no_such_node(&name).await);
    }
    Ok(Json(changes))
}
