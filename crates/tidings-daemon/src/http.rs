//! The agent's HTTP API.
//!
//! This module assembles the router and serves it. `route_table` lists all routes, `app_state` holds what the
//! handlers share, and `server` accepts connections. `auth_middleware` authorises each request before it
//! reaches its handler.

use std::sync::Arc;

use axum::{Router, middleware};
use futures_util::future::BoxFuture;

use crate::http::app_state::AppState;
use crate::http::fallback_handlers::{method_not_allowed, reject_plain_http, route_not_found};

pub(crate) use connection_limit::{ConnectionLimiter, ConnectionPermit};
pub use listeners::{BindError, Listeners};
pub use server::ConnectionTracker;
pub(crate) use startup_gate::StartupGate;

pub mod access_control;
mod agent_handlers;
pub mod app_state;
mod auth_exempt_paths;
mod auth_middleware;
pub(crate) mod cluster_join_logging;
mod cluster_views_cache;
mod completeness;
mod connection_limit;
#[cfg(feature = "consul")]
pub(crate) mod consul_server;
mod etag_preconditions;
pub mod event_log;
pub(crate) mod event_stream_handler;
mod extractors;
mod fallback_handlers;
pub mod gossip_exchanges;
mod instance_drain_handler;
mod join_handler;
mod key_routing_handler;
mod keyring_handlers;
mod kv_read;
mod kv_write;
mod listeners;
mod member_diagnostics_handlers;
mod member_handlers;
mod memory_budget;
mod metrics;
mod node_filter;
mod node_maintenance_handlers;
mod not_found_errors;
mod one_way_link_detection;
mod openapi;
pub mod problem_details;
mod prometheus_discovery;
pub mod propagation_settings;
pub(crate) mod propagation_trace;
mod publish_refusals;
mod query_rules;
mod reload_handler;
mod request_limits;
mod restart_handler;
mod revocation;
mod route_builder;
mod route_table;
mod server;
mod service_handlers;
pub(crate) mod shared_access;
mod shared_handlers;
mod shared_hints;
mod stall_timeouts;
mod startup_gate;
mod timeline_handler;
mod topic_handlers;
mod ui;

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
    route_table::router(state.is_ui_enabled)
        .layer(middleware::from_fn_with_state(Arc::clone(&state), completeness::apply))
        .layer(middleware::from_fn_with_state(Arc::clone(&state), query_rules::apply))
        .merge(extra_routes)
        .fallback(route_not_found)
        .method_not_allowed_fallback(method_not_allowed)
        .layer(middleware::from_fn_with_state(Arc::clone(&state), auth_middleware::authorize_request))
        .with_state(state)
}
