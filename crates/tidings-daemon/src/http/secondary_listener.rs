//! Serves another API than the agent's own, at a port of its own. The same rights, limits and host names hold for it.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Query, Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use tidings::Node;
use tokio::sync::SemaphorePermit;

use crate::http::access::ConnectionKind;
use crate::http::problem::Problem;
use crate::http::server::{self, ConnectionTracker};
use crate::http::state::AppState;
use crate::http::{Listeners, guard};
use crate::services::{ServiceCatalog, ServiceRegistry};

/// Serves `routes` until `stop`, then finishes the answers that are under way.
pub(crate) async fn serve(
    routes: Router,
    listeners: Listeners,
    connections: ConnectionTracker,
    desk: Arc<AppState>,
    stop: impl Future<Output = ()> + Send + 'static,
) {
    let routes = routes.layer(middleware::from_fn_with_state(Arc::clone(&desk), authorize_request));
    server::serve(listeners, connections, (routes.clone(), routes), move || desk.access().tls_config(), stop)
        .await;
}

impl AppState {
    /// The right to wait for a change. There are as many as readers of events.
    pub(crate) fn acquire_reader_permit(&self) -> Result<SemaphorePermit<'_>, Problem> {
        self.reader_permits.try_acquire().map_err(|_| Problem::too_many_readers(self.max_readers))
    }

    /// What another API answers from: the node, its instances, and those of all nodes.
    pub(crate) fn node_registry_and_catalog(&self) -> (&Node, &Arc<ServiceRegistry>, &Arc<ServiceCatalog>) {
        (&self.node, &self.registry, &self.catalog)
    }

    /// The zone of instances that name none.
    pub(crate) fn default_zone(&self) -> Option<String> {
        self.default_zone.clone()
    }
}

async fn authorize_request(State(desk): State<Arc<AppState>>, mut request: Request, next: Next) -> Response {
    // Clients of Consul have their own header for a token, and older ones put it into the query.
    if !request.headers().contains_key(header::AUTHORIZATION)
        && let Some(token) = consul_token_as_bearer(&request)
    {
        request.headers_mut().insert(header::AUTHORIZATION, token);
    }
    let way = request.extensions().get().copied().unwrap_or(ConnectionKind::PlainRemote);
    let method = request.method();
    let path = request.uri().path();
    if way == ConnectionKind::PlainRemote && desk.access().tls_config().is_some() {
        let text = "this agent serves HTTPS, and plain HTTP only to its own machine: ask https://";
        return (StatusCode::BAD_REQUEST, text).into_response();
    }
    let admitted = guard::check_host_and_origin(&request, way, &desk.allowed_hosts, method.is_safe())
        .and_then(|()| desk.access().authorize(way, method, path, request.headers()));
    let mut response = match admitted {
        Ok(()) => next.run(request).await,
        Err(problem) => plain_text_error_response(problem),
    };
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

impl Problem {
    /// Its status, and what it says in a line.
    pub(crate) fn into_status_and_message(self) -> (u16, String) {
        let (status, body) = self.into_body();
        (status.as_u16(), format!("{}: {}", body.detail, body.fix))
    }
}

/// A problem as text. Who has no token is told so in the way that clients of Consul know.
pub(crate) fn plain_text_error_response(problem: Problem) -> Response {
    let (status, text) = problem.into_status_and_message();
    match StatusCode::from_u16(status) {
        Ok(status) if status != StatusCode::UNAUTHORIZED => (status, text).into_response(),
        _ => (StatusCode::FORBIDDEN, format!("Permission denied: {text}")).into_response(),
    }
}

fn consul_token_as_bearer(request: &Request) -> Option<HeaderValue> {
    let named =
        request.headers().get("x-consul-token").and_then(|token| token.to_str().ok()).map(str::to_owned);
    let in_query = || {
        let pairs = Query::<Vec<(String, String)>>::try_from_uri(request.uri()).ok()?.0;
        pairs.into_iter().find(|(name, _)| name == "token").map(|(_, token)| token)
    };
    let token = named.or_else(in_query).filter(|token| !token.is_empty())?;
    HeaderValue::from_str(&format!("Bearer {token}")).ok()
}
