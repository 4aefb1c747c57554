//! Handlers for two diagnostic routes: the history of one node's state changes, and each node's view of the
//! cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use tidings::NodeName;
use tidings::diagnostics::{ClusterViews, NodeView};
use tidings_api::bodies;
use tidings_api::bodies::cluster_views::{ClusterViewsBody, NodeViewBody};
use tidings_api::bodies::timeline::NodeChangeBody;
use tidings_api::timestamps::{elapsed_since, timestamp_now};

use crate::http::extractors::{self, PathParams, parse_query};
use crate::http::handlers::timeline::TimelineParams;
use crate::http::problem_details::Problem;
use crate::http::state::AppState;
use crate::http::state::cluster_views_cache::CachedClusterViews;

/// How long to wait for each other node to report its own view of the cluster.
const CLUSTER_VIEWS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a response to `GET /v1/views` is reused. With this cache, many clients cause no more cluster
/// traffic than a single client.
const CLUSTER_VIEWS_CACHE_TTL: Duration = Duration::from_secs(1);

/// Handles `GET /v1/views`: asks all nodes for their view of the cluster, or returns a recent result from the
/// cache.
pub(crate) async fn get_cluster_views(
    State(state): State<Arc<AppState>>,
) -> Result<Json<ClusterViewsBody>, Problem> {
    // Concurrent requests wait on this lock and then share the result.
    let mut cache = state.cluster_views_cache.0.lock().await;
    let members = state.node.members().await?.into_iter();
    let member_states: Vec<_> =
        members.map(|member| (member.name, member.generation, member.standing)).collect();
    // Views from before a membership change would contradict what this agent has already reported.
    if let Some(cached) = &*cache
        && cached.collected_at.elapsed() < CLUSTER_VIEWS_CACHE_TTL
        && cached.member_states == member_states
    {
        return Ok(Json(ClusterViewsBody::clone(&cached.views)));
    }
    let views = Arc::new(collect_cluster_views(&state).await?);
    *cache =
        Some(CachedClusterViews { collected_at: Instant::now(), member_states, views: Arc::clone(&views) });
    Ok(Json(ClusterViewsBody::clone(&views)))
}

async fn collect_cluster_views(state: &AppState) -> Result<ClusterViewsBody, tidings::Error> {
    let ClusterViews { views, silent, .. } = state.node.query_views(CLUSTER_VIEWS_TIMEOUT).await?;
    let silent_view = |name: NodeName| NodeViewBody {
        name: name.to_string(),
        state: "silent".to_owned(),
        ..NodeViewBody::default()
    };
    let mut nodes: Vec<_> = views.iter().map(to_node_view_body).collect();
    nodes.extend(silent.into_iter().map(silent_view));
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(ClusterViewsBody { at: timestamp_now(), asker: state.node.name().to_string(), nodes })
}

fn to_node_view_body(view: &NodeView) -> NodeViewBody {
    NodeViewBody {
        name: view.node.to_string(),
        state: "answered".to_owned(),
        agrees: Some(view.agrees),
        behind: view.behind.iter().map(|(owner, lag)| (owner.to_string(), *lag)).collect(),
        not_live: view
            .not_live
            .iter()
            .map(|(node, member_state)| (node.to_string(), bodies::MemberStateBody::from(*member_state)))
            .collect::<BTreeMap<_, _>>(),
    }
}

/// Handles `GET /v1/members/{name}/history`: returns the recorded state changes of one node.
pub(crate) async fn get_member_history(
    State(state): State<Arc<AppState>>,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> Result<Json<Vec<NodeChangeBody>>, Problem> {
    let name = if name == extractors::SELF_ALIAS { state.node.name().to_string() } else { name };
    let period = parse_query::<TimelineParams>(&uri)?.period()?;
    let mut changes = state.event_log.timeline().await.node_history(&name);
    if changes.is_empty() && state.node.state(&name).await?.is_none() {
        return Err(state.node_not_found(&name).await);
    }
    changes.retain(|change| period.is_none() || elapsed_since(&change.at) <= period);
    Ok(Json(changes))
}
