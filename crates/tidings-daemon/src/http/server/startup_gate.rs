//! Accepts HTTP requests while the node is still starting.
//!
//! Startup can be slow, because it may wait for name resolution, the network or another process. Meanwhile
//! the [`StartupGate`] answers health probes, and holds other requests until the real router is available.

use std::convert::Infallible;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::http::access_control::AccessControl;
use crate::http::handlers::agent::livez;
use crate::http::handlers::fallback::reject_plain_http;
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::server::listeners::Listeners;
use crate::http::server::{self, ConnectionTracker};

/// How long a request waits for the node to start; most nodes start at once. Health probes do not wait. Event
/// streams wait indefinitely, because browsers never reconnect after an error response.
const STARTUP_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
const HEALTH_PROBE_PATHS: [&str; 2] = ["/livez", "/readyz"];

/// Holds HTTP requests while the node starts, and forwards them to the agent's router once that router
/// exists.
pub(crate) struct StartupGate(watch::Sender<Option<Router>>);

impl StartupGate {
    /// Creates a closed gate, which has no router yet.
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(None))
    }

    /// Accepts connections until this future is dropped. Connections that were already accepted are still
    /// served after that.
    pub(crate) async fn serve(
        &self,
        listeners: &Listeners,
        connections: &ConnectionTracker,
        access: Option<&AccessControl>,
    ) -> Infallible {
        let routes = Router::new().fallback(forward_when_started).with_state(self.0.subscribe());
        let routers = (routes, Router::new().fallback(reject_plain_http));
        server::accept_loop(listeners, connections, routers, || access?.tls_config()).await
    }

    /// Opens the gate. From now on `routes` handles the requests that were waiting, and all later requests on
    /// the connections that the gate accepted.
    pub(crate) fn open(&self, routes: Router) {
        self.0.send_replace(Some(routes));
    }
}

async fn forward_when_started(
    State(mut routes): State<watch::Receiver<Option<Router>>>,
    request: Request,
) -> Response {
    let path = request.uri().path();
    let accept_header = request.headers().get(header::ACCEPT);
    let max_wait = if HEALTH_PROBE_PATHS.contains(&path) {
        Duration::ZERO
    } else if accept_header.is_some_and(|accept| accept.as_bytes().starts_with(b"text/event-stream")) {
        Duration::MAX
    } else {
        STARTUP_WAIT_TIMEOUT
    };
    let wait_result = timeout(max_wait, routes.wait_for(Option::is_some)).await;
    let started_routes = wait_result.ok().and_then(Result::ok).and_then(|routes| routes.clone());
    match started_routes {
        Some(routes) => TowerToHyperService::new(routes).call(request).await.into_response(),
        None if path == "/livez" => livez().await.into_response(),
        None => {
            let fix = "try again shortly, or check the agent's log to see what is delaying the start";
            Problem::new(ProblemKind::AgentStarting, "the agent is still starting", fix).into_response()
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::body::{Body, to_bytes};
    use axum::http::StatusCode;
    use axum::routing::get;

    use super::*;

    async fn send_get(routes: &watch::Sender<Option<Router>>, path: &str) -> (StatusCode, String) {
        let accept = if path == "/v1/events" { "text/event-stream" } else { "*/*" };
        let request = Request::get(path).header(header::ACCEPT, accept).body(Body::empty());
        let request = request.expect("a request");
        let response = forward_when_started(State(routes.subscribe()), request).await;
        let status = response.status();
        let body = to_bytes(response.into_body(), 9_999).await.expect("a body");
        (status, String::from_utf8_lossy(&body).into_owned())
    }

    #[tokio::test(start_paused = true)]
    async fn only_health_probes_are_answered_during_startup() {
        let routes = watch::Sender::new(None);
        let started_at = tokio::time::Instant::now();
        assert_eq!(send_get(&routes, "/livez").await, (StatusCode::OK, "{\"ok\":true}".to_owned()));
        let (status, body) = send_get(&routes, "/readyz").await;
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
        assert!(body.contains("urn:tidings:problem:starting"), "{body}");
        assert_eq!(started_at.elapsed(), Duration::ZERO);

        assert_eq!(send_get(&routes, "/v1/status").await.0, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(started_at.elapsed().as_secs(), STARTUP_WAIT_TIMEOUT.as_secs());

        let late_start = async {
            tokio::time::sleep(10 * STARTUP_WAIT_TIMEOUT).await;
            tokio::join!(send_get(&routes, "/v1/status"), async {
                tokio::time::sleep(STARTUP_WAIT_TIMEOUT / 2).await;
                let handler = get(async || "here");
                routes.send_replace(Some(Router::new().route("/{*path}", handler)));
            })
        };
        let (stream_response, (status_response, ())) =
            tokio::join!(send_get(&routes, "/v1/events"), late_start);
        let expected = (StatusCode::OK, "here".to_owned());
        assert_eq!((stream_response, status_response), (expected.clone(), expected));
        assert_eq!(send_get(&routes, "/livez").await.1, "here", "an open gate forwards all requests");
    }
}
