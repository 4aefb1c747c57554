//! Keeps the listings of an agent that lacks part of the cluster's state from passing for complete.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::HeaderValue;
use axum::middleware::Next;
use axum::response::Response;
use tidings_api::text_format::format_truncated_list;
use url::form_urlencoded;

use crate::http::problem_details::{Problem, WARNING_HEADER};
use crate::http::state::AppState;

const MAX_LISTED_MEMBERS: usize = 5;

/// The middleware that refuses a listing of one node whose state is unknown, and marks a listing of all nodes.
pub(crate) async fn apply(
    State(state): State<Arc<AppState>>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    if !request.method().is_safe() || !is_listing(request.uri().path()) {
        return Ok(next.run(request).await);
    }
    // This comes first, because the response may have been built before a gap closed.
    let life_cycle = state.catalog.life_cycle().await?;
    if life_cycle.is_complete() {
        return Ok(next.run(request).await);
    }
    let mut query = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
    let node = query
        .find(|(name, _)| name == "node" || name == "owner")
        .map(|(_, node)| state.resolve_node(&node).to_owned());
    if let Some(node) = node {
        if node != state.node.name().as_str() {
            state.wait_for_initial_join().await;
            state.require_joined().await?;
            state.require_not_missing(&node).await?;
        }
        return Ok(next.run(request).await);
    }
    let warning = if life_cycle.has_joined {
        format!(
            "incomplete: missing members: {}",
            format_truncated_list(&life_cycle.missing, MAX_LISTED_MEMBERS)
        )
    } else {
        "incomplete: this node has not joined its cluster".to_owned()
    };
    let mut response = next.run(request).await;
    if let Ok(warning) = HeaderValue::try_from(warning) {
        response.headers_mut().append(WARNING_HEADER, warning);
    }
    Ok(response)
}

fn is_listing(path: &str) -> bool {
    let segments: Vec<_> = path.split('/').skip(2).take(4).collect();
    matches!(
        segments[..],
        ["kv" | "members" | "topics" | "services"] | ["services" | "sd", _] | ["services", _, "pick"]
    )
}
