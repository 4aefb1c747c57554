//! The HTTP API: assembles the router, and serves it.

use std::sync::Arc;

use axum::{Router, middleware};

use crate::http::fallback::{no_such_method, no_such_route, only_https};
use crate::http::state::Desk;

pub(crate) use entrance::Entrance;
pub use listeners::{Listeners, Refused};
pub(crate) use room::{Place, Room};
pub use server::Connections;

pub mod access;
mod admission;
#[cfg(feature = "consul")]
pub(crate) mod beside;
mod budget;
mod condition;
mod deadline;
mod discovery;
mod drain;
mod entrance;
mod entry;
pub mod event_log;
pub(crate) mod events;
pub mod exchanges;
mod fallback;
mod guard;
mod insight;
pub(crate) mod joining;
mod keyring;
mod listeners;
mod members;
mod metrics;
mod missing;
mod node;
mod openapi;
pub mod pace;
mod paths;
pub mod problem;
mod room;
mod route;
mod routes;
mod server;
mod services;
pub mod state;
mod target;
mod timeline;
mod topics;
pub(crate) mod trace;
mod ui;
mod unanswered;
mod views_cache;
mod write;

/// Serves `routes` until `stop`, then finishes the answers that are under way, also on the `connections` that were open before.
pub async fn serve(
    routes: Router,
    listeners: Listeners,
    connections: Connections,
    desk: Arc<Desk>,
    stop: impl Future<Output = ()> + Send + 'static,
) {
    let routes = (routes, Router::new().fallback(only_https));
    server::serve(listeners, connections, routes, move || desk.access().tls(), stop).await;
}

/// The interface of an agent, and `more` routes. They need the same rights.
pub fn router(more: Router<Arc<Desk>>, desk: Arc<Desk>) -> Router {
    routes::router(desk.has_page)
        .merge(more)
        .fallback(no_such_route)
        .method_not_allowed_fallback(no_such_method)
        .layer(middleware::from_fn_with_state(Arc::clone(&desk), guard::check))
        .with_state(desk)
}
