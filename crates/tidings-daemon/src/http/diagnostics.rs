//! Answers to "why" and "who sees what": the history of a node, and the views of all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::State;
use tidings::{ClusterViews, MemberState, NodeName, NodeView};
use tidings_api::body;
use tidings_api::time::timestamp_now;
use tidings_api::timeline::NodeChangeBody;
use tidings_api::views::{ClusterViewsBody, NodeViewBody};

use crate::http::extract::{self, PathParams};
use crate::http::problem::Problem;
use crate::http::state::AppState;
use crate::http::views_cache::CachedViews;

/// How long nodes have to answer.
const VIEWS_TIMEOUT: Duration = Duration::from_secs(2);
/// Whoever asks within this time gets the same answer, so that many who look cost as much as one.
const VIEWS_CACHE_TTL: Duration = Duration::from_secs(1);

/// `GET /v1/views`.
pub(super) async fn get_views(State(desk): State<Arc<AppState>>) -> Result<Json<ClusterViewsBody>, Problem> {
    // Others who ask meanwhile wait for this answer.
    let mut last = desk.views_cache.0.lock().await;
    let known = desk.node.members().await?.into_iter();
    let known: Vec<_> = known.map(|one| (one.name, one.generation, one.standing)).collect();
    // Views from before a change would contradict what this agent has already told of it.
    if let Some(last) = &*last
        && last.collected_at.elapsed() < VIEWS_CACHE_TTL
        && last.member_states == known
    {
        return Ok(Json(ClusterViewsBody::clone(&last.views)));
    }
    let views = Arc::new(collect_views(&desk).await?);
    *last =
        Some(CachedViews { collected_at: Instant::now(), member_states: known, views: Arc::clone(&views) });
    Ok(Json(ClusterViewsBody::clone(&views)))
}

async fn collect_views(desk: &AppState) -> Result<ClusterViewsBody, tidings::Error> {
    let ClusterViews { views, silent, older, .. } = desk.node.query_views(VIEWS_TIMEOUT).await?;
    let unasked = |state: &str| {
        let state = state.to_owned();
        move |name: NodeName| NodeViewBody {
            name: name.to_string(),
            state: state.clone(),
            ..NodeViewBody::default()
        }
    };
    let mut nodes: Vec<_> = views.iter().map(to_node_view).collect();
    nodes.extend(silent.into_iter().map(unasked("silent")));
    nodes.extend(older.into_iter().map(unasked("older")));
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(ClusterViewsBody { at: timestamp_now(), asker: desk.node.name().to_string(), nodes })
}

fn to_node_view(view: &NodeView) -> NodeViewBody {
    let state = |state: MemberState| body::MemberStateBody::from(state);
    NodeViewBody {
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
pub(super) async fn get_member_history(
    State(desk): State<Arc<AppState>>,
    PathParams(name): PathParams<String>,
) -> Result<Json<Vec<NodeChangeBody>>, Problem> {
    let name = if name == extract::SELF_ALIAS { desk.node.name().to_string() } else { name };
    let changes = desk.event_log.timeline().await.node_history(&name);
    if changes.is_empty() && desk.node.state(&name).await?.is_none() {
        return Err(desk.node_not_found(&name).await);
    }
    Ok(Json(changes))
}
