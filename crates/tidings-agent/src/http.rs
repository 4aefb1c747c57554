//! The HTTP interface: which route does what.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::extract::{Query, State};
use axum::http::{Method, Uri};
use axum::{Json, Router, middleware};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::{Member, MemberState, Node, NodeState, Silence};
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

use crate::body::{self, LeftBody, SeedBody, StateBody, StatusBody};
use crate::config::Served;
use crate::event;
use crate::http::access::Access;
use crate::http::events::News;
use crate::http::insight::LastViews;
use crate::http::problem::{Kind, Problem};
use crate::http::target::spelled_out;
use crate::http::trace::Pace;
use crate::loopback::{GossipSettings, LoopbackNotice};
use crate::services::{Catalog, Checks, Registry};

pub(crate) use access::{TokenFor, is_loopback};
pub(crate) use entrance::Entrance;
pub(crate) use listeners::{Listeners, Refused};
pub(crate) use room::{Place, Room};
pub(crate) use server::Connections;

pub(crate) mod access;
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
pub(crate) mod events;
pub(crate) mod exchanges;
mod guard;
mod insight;
pub(crate) mod joining;
mod keyring;
mod listeners;
mod members;
mod metrics;
mod missing;
mod openapi;
pub(crate) mod problem;
mod room;
mod route;
mod routes;
mod server;
mod services;
mod target;
mod timeline;
mod topics;
pub(crate) mod trace;
mod ui;
mod unanswered;
mod write;

/// What the handlers of all routes share: the node, and what else they answer from.
pub(crate) struct Desk {
    node: Node,
    news: Arc<News>,
    views: LastViews,
    /// The checks that other nodes told of lately.
    checks: Checks,
    registry: Arc<Registry>,
    catalog: Arc<Catalog>,
    /// The zone of instances that name none.
    zone: Option<String>,
    /// How news spreads, for what to expect of a write.
    pace: Pace,
    /// Where the API is served, and the host names that it accepts beside IP addresses.
    api: Served,
    hosts: Vec<String>,
    /// Whether there is a page for people.
    has_page: bool,
    /// The tokens and the certificate of the API. They change when the files are read again.
    access: watch::Sender<Arc<Access>>,
    /// A permit for each client that may read events or wait for a change, and how many permits there are in all.
    seats: Arc<Semaphore>,
    readers: usize,
    /// Whether the node was asked to leave. Requests that wait are told of it.
    leaving: watch::Sender<bool>,
    begun: Instant,
    /// The same as the wall clock shows it.
    begun_at: String,
    /// After how long a node says that it is ready, although no seed has answered. `None` stands for never.
    alone_after: Option<Duration>,
    /// Where the seeds come from: a flag, a variable, or a file. `None` if no setting gives them.
    seeds_from: Mutex<Option<String>>,
    /// `None` in the demo, whose nodes are not meant to be joined.
    gossip_settings: Option<GossipSettings>,
}

/// What a [`Desk`] needs beside the node and its events.
pub(crate) struct Service {
    pub(crate) api: Served,
    pub(crate) access: Access,
    pub(crate) hosts: Vec<String>,
    pub(crate) has_page: bool,
    pub(crate) readers: usize,
    pub(crate) alone_after: Option<Duration>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) zone: Option<String>,
    pub(crate) pace: Pace,
    pub(crate) seeds_from: Option<String>,
    pub(crate) gossip_settings: Option<GossipSettings>,
}

impl Desk {
    /// A desk for `node`. `news` has the events of the node.
    pub(crate) fn new(node: Node, news: Arc<News>, service: Service) -> Self {
        let Service {
            api,
            access,
            hosts,
            has_page,
            readers,
            alone_after,
            registry,
            catalog,
            zone,
            pace,
            seeds_from,
            gossip_settings,
        } = service;
        let (seats, leaving) = (Arc::new(Semaphore::new(readers)), watch::Sender::new(false));
        let begun = Instant::now();
        if let Some(from) = alone_after.and_then(|span| begun.checked_add(span)) {
            catalog.set_ready_alone(from);
        }
        Self {
            node,
            news,
            views: LastViews::default(),
            checks: Checks::default(),
            registry,
            catalog,
            zone,
            pace,
            api,
            access: watch::Sender::new(Arc::new(access)),
            hosts,
            has_page,
            seats,
            readers,
            leaving,
            begun,
            begun_at: event::now(),
            alone_after,
            seeds_from: Mutex::new(seeds_from),
            gossip_settings,
        }
    }

    /// Returns the notice that other machines cannot join, if the node gossips on loopback only.
    pub(crate) fn loopback_notice(&self) -> Option<LoopbackNotice> {
        self.gossip_settings.as_ref()?.notice(self.node.address())
    }

    /// Whether the node has joined its cluster, or has looked for it long enough without finding it.
    pub(crate) async fn is_ready(&self) -> Result<bool, tidings::Error> {
        let was_long = self.alone_after.is_some_and(|span| self.begun.elapsed() >= span);
        let status = self.node.status().await?;
        Ok(status.joined || was_long && !status.joining)
    }

    /// Returns once the node is ready, or has stopped.
    pub(crate) async fn ready(&self) {
        let mut pause = Duration::from_millis(50);
        while matches!(self.is_ready().await, Ok(false)) {
            sleep(pause).await;
            pause = (2 * pause).min(Duration::from_secs(2));
        }
    }

    /// Where the API is served.
    pub(crate) fn api(&self) -> &Served {
        &self.api
    }

    /// Where people find the web page, if it is served over the network.
    pub(crate) fn page(&self) -> Option<String> {
        let scheme = if self.access().tls().is_some() { "https" } else { "http" };
        self.api.address.filter(|_| self.has_page).map(|address| format!("{scheme}://{address}/"))
    }

    /// The tokens and the certificate of the API.
    pub(crate) fn access(&self) -> Arc<Access> {
        Arc::clone(&self.access.borrow())
    }

    /// Has all further requests need the tokens of `access`, and all further connections use its certificate.
    pub(crate) fn set_access(&self, access: Access) {
        self.access.send_replace(Arc::new(access));
    }

    /// Sets where the seeds come from, after they were read again.
    pub(crate) fn set_seeds_from(&self, from: Option<String>) {
        *self.seeds_from.lock().unwrap_or_else(PoisonError::into_inner) = from;
    }

    /// Whether the node was asked to leave.
    pub(crate) fn is_leaving(&self) -> bool {
        *self.leaving.borrow()
    }

    /// Returns why a request can wait no longer, once the node is asked to leave or stops.
    pub(crate) async fn ended(&self) -> Problem {
        let mut leaving = self.leaving.subscribe();
        tokio::select! {
            biased;
            _ = leaving.wait_for(|is_leaving| *is_leaving) => Problem::leaving(),
            () = self.node.stopped() => tidings::Error::Stopped.into(),
        }
    }

    /// Leaves the cluster. Returns once the node has left, also if another request came first.
    pub(crate) async fn leave(&self) -> Result<(), tidings::Error> {
        let again = self.leaving.send_replace(true);
        self.registry.retire().await;
        match self.node.leave().await {
            Err(tidings::Error::Stopped) if again => Ok(()),
            left => left,
        }
    }
}

/// Serves `routes` until `stop`, then finishes the answers that are under way, also on the `connections` that were open before.
pub(crate) async fn serve(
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
pub(crate) fn router(more: Router<Arc<Desk>>, desk: Arc<Desk>) -> Router {
    routes::router(desk.has_page)
        .merge(more)
        .fallback(no_such_route)
        .method_not_allowed_fallback(no_such_method)
        .layer(middleware::from_fn_with_state(Arc::clone(&desk), guard::check))
        .with_state(desk)
}

async fn status(State(desk): State<Arc<Desk>>) -> Result<Json<StatusBody>, Problem> {
    let mut notes = desk.access().notes(&desk.api);
    notes.extend(unread_log());
    let (mut status, members) = (desk.node.status().await?, desk.node.members().await?);
    status.disk = desk.registry.disk_health(status.disk);
    let from = desk.seeds_from.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let seeds = desk.node.seeds().await?.into_iter().map(|seed| SeedBody::new(seed, from.as_deref()));
    let unanswered = unanswered::by(&desk, &members).await?;
    Ok(Json(StatusBody {
        unanswered,
        loopback: desk.loopback_notice(),
        ..StatusBody::new(status, &members, &desk.api, seeds.collect(), notes)
    }))
}

/// A note if lines of the log were lost.
fn unread_log() -> Option<String> {
    let lost = crate::log::lost();
    (lost > 0).then(|| {
        format!(
            "{lost} lines of the log were lost, since nobody read them: look at what takes the agent's stderr"
        )
    })
}

/// Which keys to list.
#[derive(Deserialize, JsonSchema)]
struct Which {
    /// Only those of this node.
    owner: Option<String>,
    /// Only those that begin with this text.
    #[serde(default)]
    prefix: String,
    /// Only of owners that run and answer.
    #[serde(default)]
    live: bool,
}

async fn states(State(desk): State<Arc<Desk>>, uri: Uri) -> Result<Json<Vec<StateBody>>, Problem> {
    let Query(which) = Query::<Which>::try_from_uri(&spelled_out(&uri)).map_err(|error| {
        Problem::new(
            Kind::BadRequest,
            error.body_text(),
            "ask with ?owner=NODE, ?prefix=TEXT or ?live=true, with & between several, or without",
        )
    })?;
    let nodes = match which.owner {
        None => desk.node.snapshot_under(&which.prefix).await?.nodes,
        Some(owner) => {
            let owner = if owner == target::SELF { desk.node.name().to_string() } else { owner };
            match desk.node.state_under(&owner, &which.prefix).await? {
                Some(state) => vec![state],
                None => return Err(desk.no_such_node(&owner).await),
            }
        }
    };
    let silence = if which.live { desk.node.silent().await? } else { Silence::default() };
    let is_wanted = |state: &&NodeState| {
        let Member { name, standing, .. } = &state.member;
        !which.live || *standing == MemberState::Live && !silence.nodes.contains(name)
    };
    let bodies = nodes.iter().filter(is_wanted).map(StateBody::from);
    let mut bodies: Vec<_> = bodies.collect();
    desk.news.date(bodies.iter_mut().flat_map(|state| &mut state.entries)).await;
    Ok(Json(bodies))
}

async fn leave(State(desk): State<Arc<Desk>>) -> Result<Json<LeftBody>, Problem> {
    desk.leave().await?;
    Ok(Json(LeftBody { name: desk.node.name().to_string(), state: body::State::Departed }))
}

/// The answer to a probe.
#[derive(Serialize, JsonSchema)]
struct Well {
    ok: bool,
}

/// An agent that answers is alive. Its peers do not matter for that.
async fn livez() -> Json<Well> {
    Json(Well { ok: true })
}

async fn readyz(State(desk): State<Arc<Desk>>) -> Result<Json<Well>, Problem> {
    if desk.is_leaving() {
        return Err(Problem::leaving());
    }
    if !desk.is_ready().await? {
        return Err(Problem::alone());
    }
    Ok(Json(Well { ok: true }))
}

async fn only_https() -> Problem {
    let fix = "ask https://; for the commands of `tidings`, name the certificate of the authority by --api-ca or TIDINGS_API_CA";
    Problem::new(Kind::BadRequest, "this agent serves HTTPS, and got a request in plain HTTP", fix)
}

async fn no_such_route(uri: Uri) -> Problem {
    let fix = if uri.path().starts_with("/v1/topics/") {
        "write a / in the name of a topic as %2F"
    } else {
        "ask for /v1/status, /v1/members, /v1/timeline, /v1/views, /v1/trace/KEY, /v1/exchanges, /v1/kv, /v1/events, /v1/topics, /v1/topics/TOPIC, /v1/services, /v1/route/KEY, /v1/keyring, /v1/sd/prometheus, /openapi.json, /metrics, /livez or /readyz"
    };
    Problem::new(Kind::NoSuchRoute, format!("there is no {}", uri.path()), fix)
}

async fn no_such_method(method: Method, uri: Uri) -> Problem {
    let fix = "use one of the methods in the header Allow";
    Problem::new(Kind::NoSuchMethod, format!("{} can't be asked for with {method}", uri.path()), fix)
}

/// How long a client may ask the agent to wait at most.
pub(crate) const LONGEST_WAIT: Duration = Duration::from_secs(3_600);
