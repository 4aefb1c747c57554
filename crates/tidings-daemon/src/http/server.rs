//! The HTTP/1 server: accepts connections, performs the TLS handshake, and runs hyper on each connection.
//!
//! The server applies the limits from the modules `connection_limit`, `stall_timeouts` and `request_limits`,
//! so that no client can exhaust the agent's resources. On shutdown, it lets the responses in progress
//! finish.

pub(super) mod connection_limit;
#[cfg(feature = "consul")]
pub(crate) mod consul;
pub(super) mod listeners;
pub(crate) mod metrics;
mod request_limits;
mod stall_timeouts;
pub(super) mod startup_gate;

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use hyper_util::service::TowerToHyperService;
use rustix::net::sockopt;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::http::access_control::ConnectionKind;
use crate::http::access_control::exempt_paths::is_monitoring_path;
use crate::http::memory_budget::MemoryBudget;
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::state::shared_write_log::ClientAddress;
use crate::limits;
use connection_limit::{ConnectionLimiter, ConnectionPermit};
use listeners::{AcceptedConnection, Listeners};
use stall_timeouts::{ClientResourceLimits, WriteTimeoutStream};

/// How long a connection may be idle between two requests, and how long a request's head may take to arrive.
/// Load balancers keep connections for up to ten minutes, and expect the server to keep them longer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(620);
/// The maximum duration of a TLS handshake.
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay before accepting again after `accept` has failed.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);
/// The first byte of a TLS handshake. No plain HTTP request starts with it.
const TLS_HANDSHAKE_BYTE: u8 = 0x16;
/// The base limit of the [`MemoryBudget`] that all connections share.
const MEMORY_BUDGET_BYTES: usize = 32 << 20;
/// The limit for each of hyper's two buffers per connection. It is also the maximum size of a request's head.
const MAX_HYPER_BUFFER_BYTES: usize = 64 << 10;
/// The size of the kernel's send buffer for each connection.
///
/// By default, the buffer grows to megabytes for each client that does not read. A socket only becomes
/// writable again once a third of its buffer is free, so with such a large buffer a slow client would look
/// stalled.
const SOCKET_SEND_BUFFER_BYTES: usize = 256 << 10;
/// The idle time before TCP keep-alive probes start. Together with [`KEEPALIVE_INTERVAL`] and
/// [`KEEPALIVE_PROBES`], this closes the connections of a vanished client after two minutes, which ends its
/// blocking queries.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 6;

/// The routers and settings needed to serve a connection. Each connection task has a clone.
#[derive(Clone)]
struct HttpServer {
    http1_builder: http1::Builder,
    routes: TowerToHyperService<Router>,
    /// The router for clients that send plain HTTP to an HTTPS port.
    plain_http_rejection_routes: TowerToHyperService<Router>,
    limits: ClientResourceLimits,
}

/// Tracks the open connections of one port for graceful shutdown, and holds the limits that they share.
pub struct ConnectionTracker {
    graceful_shutdown: GracefulShutdown,
    shutdown_sender: watch::Sender<()>,
    limits: ClientResourceLimits,
}

impl Default for ConnectionTracker {
    fn default() -> Self {
        Self::new()
    }
}

impl ConnectionTracker {
    /// Creates a tracker with no connections, and with its own connection limit and memory budget.
    pub fn new() -> Self {
        let connection_limiter = ConnectionLimiter::new(limits::max_api_connections());
        let limits = ClientResourceLimits {
            connection_limiter,
            memory_budget: MemoryBudget::new(MEMORY_BUDGET_BYTES),
        };
        Self { graceful_shutdown: GracefulShutdown::new(), shutdown_sender: watch::Sender::new(()), limits }
    }

    /// Creates a tracker for another port, which shares this tracker's connection limit and memory budget.
    pub(crate) fn with_shared_limits(&self) -> Self {
        let limits = self.limits.clone();
        Self { graceful_shutdown: GracefulShutdown::new(), shutdown_sender: watch::Sender::new(()), limits }
    }
}

/// Serves connections until `shutdown` completes, then finishes the responses in progress on all
/// `connections`. See [`accept_loop`] for `routers` and `tls_config`.
pub(super) async fn serve(
    listeners: Listeners,
    connections: ConnectionTracker,
    routers: (Router, Router),
    tls_config: impl Fn() -> Option<Arc<ServerConfig>>,
    shutdown: impl Future<Output = ()>,
) {
    tokio::select! {
        never = accept_loop(&listeners, &connections, routers, tls_config) => match never {},
        () = shutdown => {}
    }
    let ConnectionTracker { graceful_shutdown, shutdown_sender, .. } = connections;
    drop((listeners, shutdown_sender));
    graceful_shutdown.shutdown().await;
}

/// Accepts connections forever, and serves each with `routes` in its own task.
///
/// `tls_config` returns the current TLS configuration, or `None` for plain HTTP. If a client sends plain HTTP
/// while TLS is configured, the `plain_http_rejection` router answers it with an error.
pub(super) async fn accept_loop(
    listeners: &Listeners,
    ConnectionTracker { graceful_shutdown, shutdown_sender, limits }: &ConnectionTracker,
    (routes, plain_http_rejection): (Router, Router),
    tls_config: impl Fn() -> Option<Arc<ServerConfig>>,
) -> Infallible {
    let mut http1_builder = http1::Builder::new();
    http1_builder
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(MAX_HYPER_BUFFER_BYTES);
    // Hyper must queue the frames of a response. Copying them would release their charge too early.
    http1_builder.writev(true);
    let [routes, plain_http_rejection] = [routes, plain_http_rejection].map(TowerToHyperService::new);
    let server = HttpServer {
        http1_builder,
        routes,
        plain_http_rejection_routes: plain_http_rejection,
        limits: limits.clone(),
    };
    let limiter = &limits.connection_limiter;
    let mut has_warned = false;
    loop {
        match listeners.accept().await {
            Ok(connection) => {
                limiter.wait_for_capacity().await;
                let server = server.clone();
                let tls_config = tls_config();
                let shutdown_watcher = graceful_shutdown.watcher();
                let shutdown_receiver = shutdown_sender.subscribe();
                let permit = limiter.acquire_permit();
                tokio::spawn(async move {
                    let serve_future = server.serve_connection(
                        connection,
                        tls_config,
                        shutdown_watcher,
                        shutdown_receiver,
                        &permit,
                    );
                    tokio::select! {
                        result = serve_future => if let Err(error) = result {
                            tracing::debug!(%error, "an API connection ended with an error");
                        },
                        () = permit.wait_for_eviction() => {
                            tracing::debug!("closed an idle API connection to make room for a new one");
                        }
                    }
                });
                limiter.wait_for_evicted_to_close().await;
                has_warned = false;
            }
            Err(error) if is_aborted_by_client(&error) => {}
            Err(error) => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(
                        %error,
                        "cannot accept API connections: if the agent has too many open files, raise its \
                         limit (ulimit -n)"
                    );
                }
                limiter.evict_longest_idle();
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

impl HttpServer {
    /// Serves one connection, starting with the TLS handshake if TLS is configured. A connection that has not
    /// completed the handshake when the server shuts down is dropped.
    async fn serve_connection(
        self,
        connection: AcceptedConnection,
        tls_config: Option<Arc<ServerConfig>>,
        watcher: Watcher,
        mut shutdown_receiver: watch::Receiver<()>,
        permit: &Arc<ConnectionPermit>,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let (stream, peer) = match connection {
            AcceptedConnection::Unix(stream) => {
                return self
                    .serve_http(stream, (ConnectionKind::UnixSocket, ClientAddress(None)), watcher, permit)
                    .await;
            }
            AcceptedConnection::Tcp(stream, peer) => (stream, peer),
        };
        if let Err(error) = set_socket_options(&stream) {
            tracing::debug!(%error, "cannot set the socket options of an API connection");
        }
        let client = ClientAddress(Some(peer));
        let plaintext_origin = (ConnectionKind::from_plaintext_peer(peer), client);
        let Some(tls_config) = tls_config else {
            return self.serve_http(stream, plaintext_origin, watcher, permit).await;
        };
        let handshake = async {
            let mut first_byte = [0];
            if stream.peek(&mut first_byte).await? == 1 && first_byte != [TLS_HANDSHAKE_BYTE] {
                return Ok(Err(stream));
            }
            TlsAcceptor::from(tls_config).accept(stream).await.map(Ok)
        };
        let handshake_result: io::Result<_> = tokio::select! {
            handshake_result = timeout(TLS_HANDSHAKE_TIMEOUT, handshake) => handshake_result?,
            _ = shutdown_receiver.changed() => return Ok(()),
        };
        match handshake_result? {
            Ok(stream) => self.serve_http(stream, (ConnectionKind::Tls, client), watcher, permit).await,
            Err(stream) => {
                let server = Self { routes: self.plain_http_rejection_routes.clone(), ..self };
                server.serve_http(stream, plaintext_origin, watcher, permit).await
            }
        }
    }

    /// Serves HTTP/1 requests on `stream`, and attaches `connection_kind` and `client` to each request.
    async fn serve_http<S>(
        self,
        stream: S,
        (connection_kind, client): (ConnectionKind, ClientAddress),
        watcher: Watcher,
        permit: &Arc<ConnectionPermit>,
    ) -> Result<(), Box<dyn Error + Send + Sync>>
    where
        S: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        let Self { http1_builder, routes, limits, .. } = self;
        let stream = TokioIo::new(WriteTimeoutStream::new(stream, limits.clone()));
        let permit = Arc::clone(permit);
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(connection_kind);
            request.extensions_mut().insert(client);
            let request_guard = permit.begin_request();
            let routes = routes.clone();
            let limits = limits.clone();
            async move {
                let response =
                    if request_guard.uses_monitoring_capacity && !is_monitoring_path(request.uri().path()) {
                        connection_limit_response()
                    } else {
                        request_limits::respond_within_limits(&routes, request.map(Body::new), &limits).await
                    };
                Ok::<_, Infallible>(close_if_refused(response).map(|body| request_guard.attach_to_body(body)))
            }
        });
        Ok(watcher.watch(http1_builder.serve_connection(stream, service)).await?)
    }
}

fn set_socket_options(stream: &TcpStream) -> io::Result<()> {
    // Without this, Nagle's algorithm could delay the end of a response.
    stream.set_nodelay(true)?;
    sockopt::set_socket_send_buffer_size(stream, SOCKET_SEND_BUFFER_BYTES)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    Ok(())
}

fn connection_limit_response() -> Response {
    let fix = "use another agent, or raise this agent's open file limit (ulimit -n)";
    Problem::new(ProblemKind::Overloaded, "this agent has reached its limit of API connections", fix)
        .into_response()
}

/// Adds `Connection: close` to a 503 or 408 response, because another client may need the connection's slot, and
/// to a 413 response, because the rest of the request may never be read.
fn close_if_refused(mut response: Response) -> Response {
    if matches!(
        response.status(),
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::REQUEST_TIMEOUT | StatusCode::PAYLOAD_TOO_LARGE
    ) {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Returns whether an `accept` error means that the client closed the connection before it was accepted.
fn is_aborted_by_client(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}
