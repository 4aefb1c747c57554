//! Serves another API than the agent's own, at a port of its own. The same rights, limits and host names hold for it.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Query, Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use tidings::Node;
use tokio::sync::SemaphorePermit;

use crate::http::access::Way;
use crate::http::problem::Problem;
use crate::http::server::{self, Connections};
use crate::http::state::Desk;
use crate::http::{Listeners, guard};
use crate::services::{Catalog, Registry};

/// Serves `routes` until `stop`, then finishes the answers that are under way.
pub(crate) async fn serve(
    routes: Router,
    listeners: Listeners,
    connections: Connections,
    desk: Arc<Desk>,
    stop: impl Future<Output = ()> + Send + 'static,
) {
    let routes = routes.layer(middleware::from_fn_with_state(Arc::clone(&desk), check));
    server::serve(listeners, connections, (routes.clone(), routes), move || desk.access().tls(), stop).await;
}

impl Desk {
    /// The right to wait for a change. There are as many as readers of events.
    pub(crate) fn seat(&self) -> Result<SemaphorePermit<'_>, Problem> {
        self.seats.try_acquire().map_err(|_| Problem::too_many(self.readers))
    }

    /// What another API answers from: the node, its instances, and those of all nodes.
    pub(crate) fn sources(&self) -> (&Node, &Arc<Registry>, &Arc<Catalog>) {
        (&self.node, &self.registry, &self.catalog)
    }

    /// The zone of instances that name none.
    pub(crate) fn zone(&self) -> Option<String> {
        self.zone.clone()
    }
}

async fn check(State(desk): State<Arc<Desk>>, mut request: Request, next: Next) -> Response {
    // Clients of Consul have their own header for a token, and older ones put it into the query.
    if !request.headers().contains_key(header::AUTHORIZATION)
        && let Some(token) = token_of(&request)
    {
        request.headers_mut().insert(header::AUTHORIZATION, token);
    }
    let way = request.extensions().get().copied().unwrap_or(Way::Network);
    let method = request.method();
    let path = request.uri().path();
    if way == Way::Network && desk.access().tls().is_some() {
        let text = "this agent serves HTTPS, and plain HTTP only to its own machine: ask https://";
        return (StatusCode::BAD_REQUEST, text).into_response();
    }
    let admitted = guard::admit(&request, way, &desk.hosts, method.is_safe())
        .and_then(|()| desk.access().admit(way, method, path, request.headers()));
    let mut response = match admitted {
        Ok(()) => next.run(request).await,
        Err(problem) => refused(problem),
    };
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

impl Problem {
    /// Its status, and what it says in a line.
    pub(crate) fn told(self) -> (u16, String) {
        let (status, body) = self.into_body();
        (status.as_u16(), format!("{}: {}", body.detail, body.fix))
    }
}

/// A problem as text. Who has no token is told so in the way that clients of Consul know.
pub(crate) fn refused(problem: Problem) -> Response {
    let (status, text) = problem.told();
    match StatusCode::from_u16(status) {
        Ok(status) if status != StatusCode::UNAUTHORIZED => (status, text).into_response(),
        _ => (StatusCode::FORBIDDEN, format!("Permission denied: {text}")).into_response(),
    }
}

fn token_of(request: &Request) -> Option<HeaderValue> {
    let named =
        request.headers().get("x-consul-token").and_then(|token| token.to_str().ok()).map(str::to_owned);
    let in_query = || {
        let pairs = Query::<Vec<(String, String)>>::try_from_uri(request.uri()).ok()?.0;
        pairs.into_iter().find(|(name, _)| name == "token").map(|(_, token)| token)
    };
    let token = named.or_else(in_query).filter(|token| !token.is_empty())?;
    HeaderValue::from_str(&format!("Bearer {token}")).ok()
}
