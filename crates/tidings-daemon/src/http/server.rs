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

use crate::http::access::Way;
use crate::http::admission;
use crate::http::budget::Budget;
use crate::http::deadline::{Resources, TimedStream};
use crate::http::listeners::{Connection, Listeners};
use crate::http::paths::is_open;
use crate::http::problem::{Kind, Problem};
use crate::http::room::{Place, Room};
use crate::limits;

/// How long a connection may be idle between two requests, and how long the head of one may take. Load
/// balancers keep connections for up to ten minutes, and count on the server to keep them longer.
const IDLE: Duration = Duration::from_secs(620);
/// How long the beginning of TLS may take.
const BEGIN: Duration = Duration::from_secs(60);
/// How long to wait after a connection could not be accepted.
const REST: Duration = Duration::from_millis(200);
/// The first byte of a connection with TLS. No request begins with it.
const HANDSHAKE: u8 = 0x16;
/// The base of the memory [`Budget`] that all connections share.
const MEMORY_BUDGET: usize = 32 << 20;
/// The limit for each of hyper's two buffers per connection. It is also the maximum size of a request's head.
const MAX_BUFFER: usize = 64 << 10;
/// The kernel's send buffer. Left alone, it grows to megabytes for each client that does not read, and a slow client
/// would look stalled until it had drained a third of that.
const SEND_BUFFER: usize = 256 << 10;
/// TCP keep-alive, which ends the blocking queries of a vanished host after two minutes.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 6;

/// What answers connections.
#[derive(Clone)]
struct Server {
    http: http1::Builder,
    routes: TowerToHyperService<Router>,
    /// Answers those who speak plain HTTP where HTTPS is spoken.
    only_https: TowerToHyperService<Router>,
    resources: Resources,
}

/// The connections that are open.
pub struct Connections {
    open: GracefulShutdown,
    going_on: watch::Sender<()>,
    resources: Resources,
}

impl Default for Connections {
    fn default() -> Self {
        Self::new()
    }
}

impl Connections {
    /// None yet.
    pub fn new() -> Self {
        let connections = Room::new(limits::api_connections());
        let resources = Resources { connections, memory: Budget::new(MEMORY_BUDGET) };
        Self { open: GracefulShutdown::new(), going_on: watch::Sender::new(()), resources }
    }

    /// None yet, for another port. Both ports share one connection limit and one memory budget.
    #[cfg(feature = "consul")]
    pub(crate) fn beside(&self) -> Self {
        let resources = self.resources.clone();
        Self { open: GracefulShutdown::new(), going_on: watch::Sender::new(()), resources }
    }
}

/// Serves `routes` until `stop`, then finishes the answers that are under way on all `connections`.
pub(super) async fn serve(
    listeners: Listeners,
    connections: Connections,
    routes: (Router, Router),
    tls: impl Fn() -> Option<Arc<ServerConfig>>,
    stop: impl Future<Output = ()>,
) {
    tokio::select! {
        never = take(&listeners, &connections, routes, tls) => match never {},
        () = stop => {}
    }
    let Connections { open, going_on, .. } = connections;
    drop((listeners, going_on));
    open.shutdown().await;
}

/// Has `routes` answer all new connections. `tls` gives what one needs to speak TLS, or `None` if plain HTTP is spoken. Who
/// does that where TLS is asked for gets an answer of `only_https`.
pub(super) async fn take(
    listeners: &Listeners,
    Connections { open, going_on, resources }: &Connections,
    (routes, only_https): (Router, Router),
    tls: impl Fn() -> Option<Arc<ServerConfig>>,
) -> Infallible {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(IDLE).max_buf_size(MAX_BUFFER);
    // Hyper must queue the frames of a response. Copying them would release their charge too early.
    http.writev(true);
    let [routes, only_https] = [routes, only_https].map(TowerToHyperService::new);
    let server = Server { http, routes, only_https, resources: resources.clone() };
    let room = &resources.connections;
    let mut is_said = false;
    loop {
        match listeners.accept().await {
            Ok(connection) => {
                room.make_way().await;
                let server = server.clone();
                let tls = tls();
                let watcher = open.watcher();
                let ended = going_on.subscribe();
                let place = room.enter();
                tokio::spawn(async move {
                    let answers = server.answer(connection, tls, watcher, ended, &place);
                    tokio::select! {
                        answered = answers => if let Err(error) = answered {
                            tracing::debug!(%error, "a connection of the API broke off");
                        },
                        () = place.ended() => tracing::debug!("an idle connection gave way to another one"),
                    }
                });
                room.settle().await;
                is_said = false;
            }
            Err(error) if is_of_client(&error) => {}
            Err(error) => {
                if !std::mem::replace(&mut is_said, true) {
                    tracing::warn!(%error, "the API takes no connection: allow the process more open files, if that is it");
                }
                room.end_longest_idle();
                tokio::time::sleep(REST).await;
            }
        }
    }
}

impl Server {
    /// Answers the requests of a connection. One that has not begun to speak when the server `ended` is dropped.
    async fn answer(
        self,
        connection: Connection,
        tls: Option<Arc<ServerConfig>>,
        watcher: Watcher,
        mut ended: watch::Receiver<()>,
        place: &Arc<Place>,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let (stream, peer) = match connection {
            Connection::Socket(stream) => return self.speak(stream, Way::Socket, watcher, place).await,
            Connection::Network(stream, peer) => (stream, peer),
        };
        if let Err(error) = set_socket_options(&stream) {
            tracing::debug!(%error, "the socket options of an API connection could not be set");
        }
        let Some(tls) = tls else { return self.speak(stream, Way::plain(peer), watcher, place).await };
        let begin = async {
            let mut first = [0];
            if stream.peek(&mut first).await? == 1 && first != [HANDSHAKE] {
                return Ok(Err(stream));
            }
            TlsAcceptor::from(tls).accept(stream).await.map(Ok)
        };
        let begun: io::Result<_> = tokio::select! {
            begun = timeout(BEGIN, begin) => begun?,
            _ = ended.changed() => return Ok(()),
        };
        match begun? {
            Ok(stream) => self.speak(stream, Way::Tls, watcher, place).await,
            Err(stream) => {
                let server = Self { routes: self.only_https.clone(), ..self };
                server.speak(stream, Way::plain(peer), watcher, place).await
            }
        }
    }

    /// Answers the requests that came by `way`.
    async fn speak<S>(
        self,
        stream: S,
        way: Way,
        watcher: Watcher,
        place: &Arc<Place>,
    ) -> Result<(), Box<dyn Error + Send + Sync>>
    where
        S: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        let Self { http, routes, resources, .. } = self;
        let stream = TokioIo::new(TimedStream::new(stream, resources.clone()));
        let place = Arc::clone(place);
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(way);
            let busy = place.answer();
            let routes = routes.clone();
            let resources = resources.clone();
            async move {
                let response = if busy.is_spare && !is_open(request.uri().path()) {
                    crowded()
                } else {
                    admission::respond(&routes, request.map(Body::new), &resources).await
                };
                Ok::<_, Infallible>(without_waiting(response).map(|body| busy.until_sent(body)))
            }
        });
        Ok(watcher.watch(http.serve_connection(stream, service)).await?)
    }
}

fn set_socket_options(stream: &TcpStream) -> io::Result<()> {
    // Otherwise the end of an answer could wait for more data.
    stream.set_nodelay(true)?;
    sockopt::set_socket_send_buffer_size(stream, SEND_BUFFER)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    Ok(())
}

fn crowded() -> Response {
    let fix = "ask another agent, or allow this one more open files";
    Problem::new(Kind::Crowded, "all connections that the agent can have are in use", fix).into_response()
}

/// Ends the connection with the response if that is a refusal for now or a timeout. Another client may need it.
fn without_waiting(mut response: Response) -> Response {
    if matches!(response.status(), StatusCode::SERVICE_UNAVAILABLE | StatusCode::REQUEST_TIMEOUT) {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Whether the client closed the connection before it was accepted.
fn is_of_client(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}
