//! Answers requests while the node starts. That may take long, since a start waits for names, networks and other
//! processes.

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

use crate::http::access::AccessControl;
use crate::http::fallback::reject_plain_http;
use crate::http::listeners::Listeners;
use crate::http::node::livez;
use crate::http::problem::{Problem, ProblemKind};
use crate::http::server::{self, ConnectionTracker};

/// How long a request waits for the node, since most start at once. Probes do not wait. Readers of events wait until it has
/// started: browsers never ask again after an error.
const STARTUP_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
const HEALTH_PROBE_PATHS: [&str; 2] = ["/livez", "/readyz"];

/// Where requests wait until there is a desk.
pub(crate) struct StartupGate(watch::Sender<Option<Router>>);

impl StartupGate {
    /// An entrance without a desk behind it.
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(None))
    }

    /// Serves all connections until this future is dropped. What they ask for later is answered, too.
    pub(crate) async fn serve(
        &self,
        listeners: &Listeners,
        connections: &ConnectionTracker,
        access: &AccessControl,
    ) -> Infallible {
        let routes = Router::new().fallback(forward_when_started).with_state(self.0.subscribe());
        let routes = (routes, Router::new().fallback(reject_plain_http));
        server::accept_loop(listeners, connections, routes, || access.tls_config()).await
    }

    /// Has `routes` answer the requests that wait, and all later ones of their connections.
    pub(crate) fn open(&self, routes: Router) {
        self.0.send_replace(Some(routes));
    }
}

async fn forward_when_started(
    State(mut routes): State<watch::Receiver<Option<Router>>>,
    request: Request,
) -> Response {
    let path = request.uri().path();
    let accepts = request.headers().get(header::ACCEPT);
    let patience = if HEALTH_PROBE_PATHS.contains(&path) {
        Duration::ZERO
    } else if accepts.is_some_and(|accepts| accepts.as_bytes().starts_with(b"text/event-stream")) {
        Duration::MAX
    } else {
        STARTUP_WAIT_TIMEOUT
    };
    let opened = timeout(patience, routes.wait_for(Option::is_some)).await;
    let desk = opened.ok().and_then(Result::ok).and_then(|routes| routes.clone());
    match desk {
        Some(routes) => TowerToHyperService::new(routes).call(request).await.into_response(),
        None if path == "/livez" => livez().await.into_response(),
        None => {
            let fix = "wait for it, or read in the agent's log what it waits for";
            Problem::new(ProblemKind::Starting, "the agent has not started yet", fix).into_response()
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::body::{Body, to_bytes};
    use axum::http::StatusCode;
    use axum::routing::get;

    use super::*;

    async fn ask(routes: &watch::Sender<Option<Router>>, path: &str) -> (StatusCode, String) {
        let accepts = if path == "/v1/events" { "text/event-stream" } else { "*/*" };
        let request = Request::get(path).header(header::ACCEPT, accepts).body(Body::empty());
        let request = request.expect("a request");
        let response = forward_when_started(State(routes.subscribe()), request).await;
        let status = response.status();
        let body = to_bytes(response.into_body(), 9_999).await.expect("a body");
        (status, String::from_utf8_lossy(&body).into_owned())
    }

    #[tokio::test(start_paused = true)]
    async fn requests_wait_for_the_node_for_a_while_and_probes_do_not() {
        let routes = watch::Sender::new(None);
        let begun = tokio::time::Instant::now();
        assert_eq!(ask(&routes, "/livez").await, (StatusCode::OK, "{\"ok\":true}".to_owned()));
        let (status, body) = ask(&routes, "/readyz").await;
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
        assert!(body.contains("urn:tidings:problem:starting"), "{body}");
        assert_eq!(begun.elapsed(), Duration::ZERO);

        assert_eq!(ask(&routes, "/v1/status").await.0, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(begun.elapsed().as_secs(), STARTUP_WAIT_TIMEOUT.as_secs());

        let start = async {
            tokio::time::sleep(10 * STARTUP_WAIT_TIMEOUT).await;
            tokio::join!(ask(&routes, "/v1/status"), async {
                tokio::time::sleep(STARTUP_WAIT_TIMEOUT / 2).await;
                let here = get(async || "here");
                routes.send_replace(Some(Router::new().route("/{*path}", here)));
            })
        };
        let (reader, (answer, ())) = tokio::join!(ask(&routes, "/v1/events"), start);
        let here = (StatusCode::OK, "here".to_owned());
        assert_eq!((reader, answer), (here.clone(), here));
        assert_eq!(ask(&routes, "/livez").await.1, "here", "the desk answers all");
    }
}
