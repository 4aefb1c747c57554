//! Serves a second HTTP API, the Consul API, on its own port.
//!
//! This port uses the same tokens, limits and allowed hosts as the agent's own API. A client may also pass
//! its token in the ways that Consul supports, and address the agent by Consul's customary hostnames. Errors
//! are returned as plain text.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Query, Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use tidings::Node;
use tokio::sync::SemaphorePermit;

use crate::http::Listeners;
use crate::http::access_control::ConnectionKind;
use crate::http::access_control::credential::Need;
use crate::http::middleware::auth;
use crate::http::middleware::revocation::run_while_authorized;
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::server::{self, ConnectionTracker};
use crate::http::state::AppState;
use crate::services::{ServiceCatalog, ServiceRegistry};

/// Serves `routes` until `shutdown` completes, then finishes the responses in progress.
pub(crate) async fn serve(
    routes: Router,
    listeners: Listeners,
    connections: ConnectionTracker,
    state: Arc<AppState>,
    shutdown: impl Future<Output = ()> + Send + 'static,
) {
    let routes = routes.layer(middleware::from_fn_with_state(Arc::clone(&state), authorize_request));
    server::serve(
        listeners,
        connections,
        (routes.clone(), routes),
        move || state.access_control().tls_config(),
        shutdown,
    )
    .await;
}

impl AppState {
    /// Acquires a permit for a blocking query. Fails if none is free; event streams draw on the same permits.
    pub(crate) fn acquire_watcher_permit(&self) -> Result<SemaphorePermit<'_>, Problem> {
        self.watcher_permits.try_acquire().map_err(|_| Problem::too_many_watchers(self.max_watchers))
    }

    /// Returns the node, the registry of its own instances, and the catalog of all nodes' instances.
    pub(crate) fn node_registry_and_catalog(&self) -> (&Node, &Arc<ServiceRegistry>, &Arc<ServiceCatalog>) {
        (&self.node, &self.registry, &self.catalog)
    }

    /// Returns the availability zone for service instances that are registered without a zone.
    pub(crate) fn default_zone(&self) -> Option<String> {
        self.default_zone.clone()
    }
}

async fn authorize_request(State(state): State<Arc<AppState>>, mut request: Request, next: Next) -> Response {
    // Consul clients send the token in their own header, and older ones in the query. They may also send
    // basic authentication, which is meant for a proxy.
    let scheme = request.headers().get(header::AUTHORIZATION).and_then(|value| value.as_bytes().get(..7));
    if !scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"bearer "))
        && let Some(token) = consul_token_as_bearer(&request)
    {
        request.headers_mut().insert(header::AUTHORIZATION, token);
    }
    let connection_kind = request.extensions().get().copied().unwrap_or(ConnectionKind::PlaintextRemote);
    let lists_services = request.uri().path() == "/v1/catalog/services";
    let result = async {
        auth::check_host_and_origin_with_aliases(
            &request,
            connection_kind,
            &state.allowed_hosts,
            request.method().is_safe(),
            is_consul_hostname,
        )?;
        let is_remote_plain_http = connection_kind == ConnectionKind::PlaintextRemote;
        let plain_http_refusal = is_remote_plain_http.then_some(remote_plain_http_problem as fn() -> Problem);
        run_while_authorized(&state, connection_kind, plain_http_refusal, Need::KnownToken, request, next)
            .await
    };
    let mut response = result.await.unwrap_or_else(|problem| {
        let may_be_spring = lists_services && problem.kind() == ProblemKind::MissingToken;
        plain_text_error_response(if may_be_spring { anonymous_catalog_problem() } else { problem })
    });
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Consul would answer with an empty list, after which Traefik drops all its routes.
fn anonymous_catalog_problem() -> Problem {
    let fix = "send a token in the header `X-Consul-Token`; Spring's health indicator cannot, so set \
               spring.cloud.consul.health-indicator.include-services-query=false";
    Problem::new(ProblemKind::MissingToken, "this agent requires an API token", fix)
}

fn remote_plain_http_problem() -> Problem {
    let detail = "this agent accepts plain HTTP only from its own machine";
    Problem::new(ProblemKind::BadRequest, detail, "use an https:// URL")
}

/// Returns whether `host` is `consul` or ends in `.consul`. No website can register such a name in the public
/// DNS, and so use it for DNS rebinding.
fn is_consul_hostname(host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    host.rsplit('.').next().is_some_and(|last_label| last_label.eq_ignore_ascii_case("consul"))
}

impl Problem {
    /// Converts this API error to its HTTP status and a one-line message that includes the suggested fix.
    pub(crate) fn into_status_and_message(self) -> (u16, String) {
        let (status, body) = self.into_body();
        (status.as_u16(), format!("{}: {}", body.detail, body.fix))
    }
}

/// Converts an error of the agent's own API to a plain-text response. A missing or insufficient token becomes 403
/// "Permission denied", as Consul clients expect.
pub(crate) fn plain_text_error_response(problem: Problem) -> Response {
    let lacks_right = matches!(problem.kind(), ProblemKind::ReadOnlyToken | ProblemKind::MissingRight);
    let (status, message) = problem.into_status_and_message();
    match StatusCode::from_u16(status) {
        Ok(status) if status != StatusCode::UNAUTHORIZED && !lacks_right => (status, message).into_response(),
        _ => (StatusCode::FORBIDDEN, format!("Permission denied: {message}")).into_response(),
    }
}

fn consul_token_as_bearer(request: &Request) -> Option<HeaderValue> {
    let header_token =
        request.headers().get("x-consul-token").and_then(|token| token.to_str().ok()).map(str::to_owned);
    let query_token = || {
        let pairs = Query::<Vec<(String, String)>>::try_from_uri(request.uri()).ok()?.0;
        pairs.into_iter().find(|(name, _)| name == "token").map(|(_, token)| token)
    };
    let token = header_token.or_else(query_token).filter(|token| !token.is_empty())?;
    HeaderValue::from_str(&format!("Bearer {token}")).ok()
}
