//! The HTTP API: assembles the router, and serves it.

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
mod connection_limit;
mod deadline;
mod diagnostics;
mod drain;
pub mod event_log;
pub(crate) mod events;
pub mod exchanges;
mod extract;
mod fallback;
pub mod gossip_timing;
mod guard;
pub(crate) mod join_progress;
mod keyring;
mod kv_read;
mod kv_write;
mod listeners;
mod members;
mod memory_budget;
mod metrics;
mod node;
mod not_found;
mod openapi;
mod paths;
mod preconditions;
pub mod problem;
mod prometheus_sd;
mod route;
mod routes;
#[cfg(feature = "consul")]
pub(crate) mod secondary_listener;
mod server;
mod services;
mod startup_gate;
pub mod state;
mod timeline;
mod topics;
pub(crate) mod trace;
mod ui;
mod unanswered_exchanges;
mod views_cache;

/// Serves `routes` until `stop`, then finishes the answers that are under way, also on the `connections` that were open before.
pub async fn serve(
    routes: Router,
    listeners: Listeners,
    connections: ConnectionTracker,
    desk: Arc<AppState>,
    stop: impl Future<Output = ()> + Send + 'static,
) {
    let routes = (routes, Router::new().fallback(reject_plain_http));
    server::serve(listeners, connections, routes, move || desk.access().tls_config(), stop).await;
}

/// The interface of an agent, and `more` routes. They need the same rights.
pub fn router(more: Router<Arc<AppState>>, desk: Arc<AppState>) -> Router {
    routes::router(desk.is_ui_enabled)
        .merge(more)
        .fallback(route_not_found)
        .method_not_allowed_fallback(method_not_allowed)
        .layer(middleware::from_fn_with_state(Arc::clone(&desk), guard::authorize_request))
        .with_state(desk)
}
