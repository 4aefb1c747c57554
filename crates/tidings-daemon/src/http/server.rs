//! Serves HTTP connections until the agent ends, whatever clients do.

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

use crate::http::access::ConnectionKind;
use crate::http::admission;
use crate::http::connection_limit::{ConnectionLimiter, ConnectionPermit};
use crate::http::deadline::{SharedLimits, WriteTimeoutStream};
use crate::http::listeners::{AcceptedConnection, Listeners};
use crate::http::memory_budget::MemoryBudget;
use crate::http::paths::is_monitoring_path;
use crate::http::problem::{Problem, ProblemKind};
use crate::limits;

/// How long a connection may be idle between two requests, and how long the head of one may take. Load
/// balancers keep connections for up to ten minutes, and count on the server to keep them longer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(620);
/// How long the beginning of TLS may take.
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait after a connection could not be accepted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);
/// The first byte of a connection with TLS. No request begins with it.
const TLS_HANDSHAKE_BYTE: u8 = 0x16;
/// The base of the memory [`MemoryBudget`] that all connections share.
const MEMORY_BUDGET_BYTES: usize = 32 << 20;
/// The limit for each of hyper's two buffers per connection. It is also the maximum size of a request's head.
const MAX_HYPER_BUFFER_BYTES: usize = 64 << 10;
/// The kernel's send buffer. Left alone, it grows to megabytes for each client that does not read, and a slow client
/// would look stalled until it had drained a third of that.
const SOCKET_SEND_BUFFER_BYTES: usize = 256 << 10;
/// TCP keep-alive, which ends the blocking queries of a vanished host after two minutes.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 6;

/// What answers connections.
#[derive(Clone)]
struct HttpServer {
    http1_builder: http1::Builder,
    routes: TowerToHyperService<Router>,
    /// Answers those who speak plain HTTP where HTTPS is spoken.
    plain_http_rejection: TowerToHyperService<Router>,
    limits: SharedLimits,
}

/// The connections that are open.
pub struct ConnectionTracker {
    graceful_shutdown: GracefulShutdown,
    shutdown_sender: watch::Sender<()>,
    limits: SharedLimits,
}

impl Default for ConnectionTracker {
    fn default() -> Self {
        Self::new()
    }
}

impl ConnectionTracker {
    /// None yet.
    pub fn new() -> Self {
        let connections = ConnectionLimiter::new(limits::max_api_connections());
        let resources = SharedLimits {
            connection_limiter: connections,
            memory_budget: MemoryBudget::new(MEMORY_BUDGET_BYTES),
        };
        Self {
            graceful_shutdown: GracefulShutdown::new(),
            shutdown_sender: watch::Sender::new(()),
            limits: resources,
        }
    }

    /// None yet, for another port. Both ports share one connection limit and one memory budget.
    #[cfg(feature = "consul")]
    pub(crate) fn with_shared_limits(&self) -> Self {
        let resources = self.limits.clone();
        Self {
            graceful_shutdown: GracefulShutdown::new(),
            shutdown_sender: watch::Sender::new(()),
            limits: resources,
        }
    }
}

/// Serves `routes` until `stop`, then finishes the answers that are under way on all `connections`.
pub(super) async fn serve(
    listeners: Listeners,
    connections: ConnectionTracker,
    routes: (Router, Router),
    tls: impl Fn() -> Option<Arc<ServerConfig>>,
    stop: impl Future<Output = ()>,
) {
    tokio::select! {
        never = accept_loop(&listeners, &connections, routes, tls) => match never {},
        () = stop => {}
    }
    let ConnectionTracker { graceful_shutdown: open, shutdown_sender: going_on, .. } = connections;
    drop((listeners, going_on));
    open.shutdown().await;
}

/// Has `routes` answer all new connections. `tls` gives what one needs to speak TLS, or `None` if plain HTTP is spoken. Who
/// does that where TLS is asked for gets an answer of `only_https`.
pub(super) async fn accept_loop(
    listeners: &Listeners,
    ConnectionTracker { graceful_shutdown: open, shutdown_sender: going_on, limits: resources }: &ConnectionTracker,
    (routes, only_https): (Router, Router),
    tls: impl Fn() -> Option<Arc<ServerConfig>>,
) -> Infallible {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_buf_size(MAX_HYPER_BUFFER_BYTES);
    // Hyper must queue the frames of a response. Copying them would release their charge too early.
    http.writev(true);
    let [routes, only_https] = [routes, only_https].map(TowerToHyperService::new);
    let server = HttpServer {
        http1_builder: http,
        routes,
        plain_http_rejection: only_https,
        limits: resources.clone(),
    };
    let room = &resources.connection_limiter;
    let mut is_said = false;
    loop {
        match listeners.accept().await {
            Ok(connection) => {
                room.wait_for_capacity().await;
                let server = server.clone();
                let tls = tls();
                let watcher = open.watcher();
                let ended = going_on.subscribe();
                let place = room.acquire_permit();
                tokio::spawn(async move {
                    let answers = server.serve_connection(connection, tls, watcher, ended, &place);
                    tokio::select! {
                        answered = answers => if let Err(error) = answered {
                            tracing::debug!(%error, "a connection of the API broke off");
                        },
                        () = place.wait_for_eviction() => tracing::debug!("an idle connection gave way to another one"),
                    }
                });
                room.wait_for_evicted_to_close().await;
                is_said = false;
            }
            Err(error) if is_aborted_by_client(&error) => {}
            Err(error) => {
                if !std::mem::replace(&mut is_said, true) {
                    tracing::warn!(%error, "the API takes no connection: allow the process more open files, if that is it");
                }
                room.evict_longest_idle();
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

impl HttpServer {
    /// Answers the requests of a connection. One that has not begun to speak when the server `ended` is dropped.
    async fn serve_connection(
        self,
        connection: AcceptedConnection,
        tls: Option<Arc<ServerConfig>>,
        watcher: Watcher,
        mut ended: watch::Receiver<()>,
        place: &Arc<ConnectionPermit>,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let (stream, peer) = match connection {
            AcceptedConnection::Unix(stream) => {
                return self.serve_http(stream, ConnectionKind::UnixSocket, watcher, place).await;
            }
            AcceptedConnection::Tcp(stream, peer) => (stream, peer),
        };
        if let Err(error) = set_socket_options(&stream) {
            tracing::debug!(%error, "the socket options of an API connection could not be set");
        }
        let Some(tls) = tls else {
            return self.serve_http(stream, ConnectionKind::from_plaintext_peer(peer), watcher, place).await;
        };
        let begin = async {
            let mut first = [0];
            if stream.peek(&mut first).await? == 1 && first != [TLS_HANDSHAKE_BYTE] {
                return Ok(Err(stream));
            }
            TlsAcceptor::from(tls).accept(stream).await.map(Ok)
        };
        let begun: io::Result<_> = tokio::select! {
            begun = timeout(TLS_HANDSHAKE_TIMEOUT, begin) => begun?,
            _ = ended.changed() => return Ok(()),
        };
        match begun? {
            Ok(stream) => self.serve_http(stream, ConnectionKind::Tls, watcher, place).await,
            Err(stream) => {
                let server = Self { routes: self.plain_http_rejection.clone(), ..self };
                server.serve_http(stream, ConnectionKind::from_plaintext_peer(peer), watcher, place).await
            }
        }
    }

    /// Answers the requests that came by `way`.
    async fn serve_http<S>(
        self,
        stream: S,
        way: ConnectionKind,
        watcher: Watcher,
        place: &Arc<ConnectionPermit>,
    ) -> Result<(), Box<dyn Error + Send + Sync>>
    where
        S: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        let Self { http1_builder: http, routes, limits: resources, .. } = self;
        let stream = TokioIo::new(WriteTimeoutStream::new(stream, resources.clone()));
        let place = Arc::clone(place);
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(way);
            let busy = place.begin_request();
            let routes = routes.clone();
            let resources = resources.clone();
            async move {
                let response = if busy.uses_reserved_capacity && !is_monitoring_path(request.uri().path()) {
                    connection_limit_response()
                } else {
                    admission::respond_within_limits(&routes, request.map(Body::new), &resources).await
                };
                Ok::<_, Infallible>(
                    close_if_unavailable_or_timed_out(response).map(|body| busy.attach_to_body(body)),
                )
            }
        });
        Ok(watcher.watch(http.serve_connection(stream, service)).await?)
    }
}

fn set_socket_options(stream: &TcpStream) -> io::Result<()> {
    // Otherwise the end of an answer could wait for more data.
    stream.set_nodelay(true)?;
    sockopt::set_socket_send_buffer_size(stream, SOCKET_SEND_BUFFER_BYTES)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    Ok(())
}

fn connection_limit_response() -> Response {
    let fix = "ask another agent, or allow this one more open files";
    Problem::new(ProblemKind::Crowded, "all connections that the agent can have are in use", fix)
        .into_response()
}

/// Ends the connection with the response if that is a refusal for now or a timeout. Another client may need it.
fn close_if_unavailable_or_timed_out(mut response: Response) -> Response {
    if matches!(response.status(), StatusCode::SERVICE_UNAVAILABLE | StatusCode::REQUEST_TIMEOUT) {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Whether the client closed the connection before it was accepted.
fn is_aborted_by_client(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}
