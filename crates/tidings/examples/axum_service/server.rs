//! One instance of the service: an axum server that shares its rate limit, and drains before it stops.

use std::io;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use tidings::Node;
use tidings::rate_limit::RateLimit;
use tidings::services::Registration;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tower::BoxError;

pub(crate) const SERVICE: &str = "web";
const INSTANCE_ID: &str = "1";
/// How long a request may wait for the rate limit, which smooths out bursts.
const MAX_QUEUE_TIME: Duration = Duration::from_millis(100);
const SHARE_TIMEOUT: Duration = Duration::from_secs(30);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a drained instance keeps listening, for clients that chose it just before the drain.
const LINGER: Duration = Duration::from_millis(500);

/// Returns the routes of one instance. All instances together admit `per_second` requests a second.
pub(crate) async fn app(node: &Node, per_second: f64) -> Result<Router, BoxError> {
    let limit = node.rate_limit(SERVICE, per_second).await?.with_burst(Duration::from_secs(1));
    // Until the running instances hand over a share of the limit, this one would reject every request.
    let has_share = async {
        while limit.share() == 0.0 {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(SHARE_TIMEOUT, has_share).await.map_err(|_| "this node got no share of the rate limit")?;
    Ok(Router::new()
        .route("/", get(node_name))
        .layer(middleware::from_fn_with_state(limit, rate_limit))
        .with_state(node.clone()))
}

async fn node_name(State(node): State<Node>) -> String {
    sleep(Duration::from_millis(10)).await; // Stands in for real work.
    node.name().to_string()
}

async fn rate_limit(State(limit): State<RateLimit>, request: Request, next: Next) -> Response {
    match limit.acquire_timeout(1, MAX_QUEUE_TIME).await {
        Ok(()) => next.run(request).await,
        Err(delay) => {
            let seconds = delay.as_secs_f64().ceil().to_string();
            (StatusCode::TOO_MANY_REQUESTS, [(header::RETRY_AFTER, seconds)]).into_response()
        }
    }
}

pub(crate) struct Server {
    pub(crate) node: Node,
    stop: oneshot::Sender<()>,
    task: JoinHandle<io::Result<()>>,
}

impl Server {
    /// Serves [`app`] on a free port, and registers that port as an instance of the service.
    pub(crate) async fn start(node: Node, per_second: f64) -> Result<Self, BoxError> {
        let app = app(&node, per_second).await?;
        let listener = TcpListener::bind((node.address().ip(), 0)).await?;
        node.register(SERVICE, INSTANCE_ID, &Registration::new(listener.local_addr()?.port())).await?;

        let (stop, stopped) = oneshot::channel();
        let serve = axum::serve(listener, app).with_graceful_shutdown(async {
            let _ = stopped.await;
        });
        Ok(Self { node, stop, task: tokio::spawn(serve.into_future()) })
    }

    /// Stops the instance without failing a request. In production, call this on SIGTERM.
    pub(crate) async fn shutdown(self) -> Result<(), BoxError> {
        let report = self.node.drain(SERVICE, INSTANCE_ID, DRAIN_TIMEOUT).await?;
        for node in &report.silent {
            eprintln!("{node} has not confirmed the drain, and may still send requests");
        }
        sleep(LINGER).await;
        drop(self.stop);
        self.task.await??;
        // Leave last, because the rate limit rejects all requests once its node has stopped.
        Ok(self.node.leave().await?)
    }
}
