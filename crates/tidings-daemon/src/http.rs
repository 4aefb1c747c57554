//! The agent's HTTP API.
//!
//! This module assembles the router and serves it. `routes` is the table of all routes, `state` holds what
//! the handlers share, and `server` accepts connections. `auth_middleware` authorises each request before it
//! reaches its handler.

use std::sync::Arc;

use axum::{Router, middleware};

use crate::http::fallback::{method_not_allowed, reject_plain_http, route_not_found};
use crate::http::state::AppState;

pub(crate) use connection_limit::{ConnectionLimiter, ConnectionPermit};
pub use listeners::{BindError, Listeners};
pub use server::ConnectionTracker;
pub(crate) use startup_gate::StartupGate;

pub mod access;
mod admission;
mod agent_handlers;
mod auth_middleware;
mod cluster_views_cache;
mod connection_limit;
#[cfg(feature = "consul")]
pub(crate) mod consul_server;
mod diagnostics;
mod drain;
pub mod event_log;
pub(crate) mod events;
mod exempt_paths;
mod extractors;
mod fallback;
pub mod gossip_exchanges;
pub mod gossip_timing;
pub(crate) mod join_progress;
mod keyring;
mod kv_read;
mod kv_write;
mod listeners;
mod members;
mod memory_budget;
mod metrics;
mod not_found;
mod openapi;
mod preconditions;
pub mod problem;
mod prometheus_sd;
pub(crate) mod propagation_trace;
mod route;
mod routes;
mod server;
mod services;
mod stall_timeouts;
mod startup_gate;
pub mod state;
mod timeline;
mod topics;
mod ui;
mod unanswered_exchanges;

/// Serves `routes` until `shutdown` completes, and then finishes the responses in progress. That includes
/// responses on connections that were accepted before this call and are tracked by `connections`.
pub async fn serve(
    routes: Router,
    listeners: Listeners,
    connections: ConnectionTracker,
    state: Arc<AppState>,
    shutdown: impl Future<Output = ()> + Send + 'static,
) {
    let routers = (routes, Router::new().fallback(reject_plain_http));
    server::serve(listeners, connections, routers, move || state.access().tls_config(), shutdown).await;
}

/// Builds the router of the agent's API, merged with `extra_routes`. The same access control applies to both.
pub fn router(extra_routes: Router<Arc<AppState>>, state: Arc<AppState>) -> Router {
    routes::router(state.is_ui_enabled)
        .merge(extra_routes)
        .fallback(route_not_found)
        .method_not_allowed_fallback(method_not_allowed)
        .layer(middleware::from_fn_with_state(Arc::clone(&state), auth_middleware::authorize_request))
        .with_state(state)
}
