//! The agent's HTTP API.
//!
//! This module assembles the router and serves it. `server` accepts connections, `routes` lists all routes,
//! `middleware` authorises each request before it reaches one of the `handlers`, and `state` holds what those
//! share.

use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn_with_state;
use futures_util::future::BoxFuture;

use handlers::fallback::{method_not_allowed, reject_plain_http, route_not_found};
use state::AppState;

pub use server::ConnectionTracker;
pub(crate) use server::connection_limit::{ConnectionLimiter, ConnectionPermit};
pub use server::listeners::{BindError, Listeners};
pub(crate) use server::startup_gate::StartupGate;

pub mod access_control;
pub mod event_log;
mod extractors;
pub mod handlers;
mod memory_budget;
mod middleware;
pub mod problem_details;
pub mod request_body;
mod routes;
pub(super) mod server;
pub mod state;

/// Serves `routes` until `shutdown` completes, and then finishes the responses in progress. That includes
/// responses on connections that were accepted before this call and are tracked by `connections`.
pub fn serve(
    routes: Router,
    listeners: Listeners,
    connections: ConnectionTracker,
    state: Arc<AppState>,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let routers = (routes, Router::new().fallback(reject_plain_http));
        server::serve(listeners, connections, routers, move || state.access_control().tls_config(), shutdown)
            .await;
    })
}

/// Builds the router of the agent's API, merged with `extra_routes`. The same access control applies to both.
pub fn router(extra_routes: Router<Arc<AppState>>, state: Arc<AppState>) -> Router {
    routes::table::router(state.is_ui_enabled)
        .layer(from_fn_with_state(Arc::clone(&state), middleware::hints::apply))
        .layer(from_fn_with_state(Arc::clone(&state), middleware::completeness::apply))
        .layer(from_fn_with_state(Arc::clone(&state), routes::query_rules::apply))
        .merge(extra_routes)
        .fallback(route_not_found)
        .method_not_allowed_fallback(method_not_allowed)
        .layer(from_fn_with_state(Arc::clone(&state), middleware::auth::authorize_request))
        .with_state(state)
}
