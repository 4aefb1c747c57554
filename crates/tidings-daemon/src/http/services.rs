//! The routes about services: the instances of all nodes, those of this agent's node, and the choice of an instance or
//! an owner.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::{Body, to_bytes};
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use schemars::JsonSchema;
use tidings::{
    BalancingStrategy, ClientKind, Directory, Error, Instance, Label, LookupError, Ring, ZonePreference,
};
use tidings_api::body::{AssignedNodeBody, InstanceBody, InstanceName};
use tidings_api::check::InstanceWithCheck;
use tidings_api::instance::DefinitionError;
use tidings_api::text::redact_url_credentials;
use tidings_api::timeouts::MAX_WAIT;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use crate::http::extract::{PathParams, SELF_ALIAS, decode_path_suffix, normalize_flags};
use crate::http::not_found::no_live_instance_problem;
use crate::http::preconditions::matches_if_none_match;
use crate::http::problem::{Problem, ProblemKind};
use crate::http::state::AppState;
use crate::services::{
    CheckSchedule, HealthCheck, InstanceFilter, LocalInstanceStatus, NotReadyError, RegistrationSource,
    ServiceDefinition,
};

/// Stands in the place of an ID in a path, and asks for a choice among the instances.
const PICK_PATH_SEGMENT: &str = "pick";
/// How many bytes of a body are read.
const MAX_BODY_BYTES: usize = 64 << 10;
/// For how long after its start a node is waited for that has not joined its cluster. Most join at once.
const JOIN_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// How many owners of a key an answer has by default.
const DEFAULT_ASSIGNED_NODES: usize = 3;

/// What a query asks for.
#[derive(Default, JsonSchema)]
pub(super) struct ServiceParams {
    /// Only those that can be asked now.
    #[schemars(with = "Option<bool>")]
    live: bool,
    /// Only those with this tag, as `KEY=VALUE`. There may be several.
    #[schemars(rename = "tag", with = "Option<Vec<String>>")]
    tags: Vec<(String, String)>,
    /// Only those of this node.
    node: Option<String>,
    /// Only those in this zone, or `any`. Without it, a choice is among the instances in the zone of the agent's node, as
    /// long as these have room.
    #[schemars(with = "Option<String>")]
    zone: ZonePreference,
    /// How long to wait for another list than the one in `If-None-Match`, as `30s`: an hour at most.
    #[schemars(with = "Option<String>")]
    wait: Duration,
    /// How to choose: `adaptive` (the default), `two-choices`, `least-load`, `round-robin` or `random`.
    #[schemars(with = "Option<String>")]
    by: BalancingStrategy,
    /// Only instances of this service.
    #[schemars(with = "Option<String>")]
    service: Option<Label>,
    /// Whether to ask the nodes of the instances for their last checks.
    #[schemars(with = "Option<bool>")]
    checks: bool,
    /// How many owners to name: 3 by default.
    #[schemars(rename = "n")]
    most: Option<usize>,
}

impl ServiceParams {
    fn from_uri(uri: &Uri) -> Result<Self, Problem> {
        let bad = |detail: String, fix: &str| Problem::new(ProblemKind::BadRequest, detail, fix);
        let pairs = Query::<Vec<(String, String)>>::try_from_uri(&normalize_flags(uri))
            .map_err(|error| bad(error.body_text(), QUERY_USAGE_HINT))?;
        let mut asked = Self::default();
        for (name, value) in pairs.0 {
            let value = value.trim();
            let wrong = || bad(format!("{name} can't be {value:?}"), QUERY_USAGE_HINT);
            match name.as_str() {
                _ if value.is_empty() => {}
                "checks" => asked.checks = value.parse().map_err(|_| wrong())?,
                "live" => asked.live = value.parse().map_err(|_| wrong())?,
                "tag" => {
                    let (key, value) = value.split_once('=').ok_or_else(wrong)?;
                    asked.tags.push((key.trim().to_owned(), value.trim().to_owned()));
                }
                "node" => asked.node = Some(value.to_owned()),
                "zone" => asked.zone = value.parse().map_err(|_| wrong())?,
                "wait" => {
                    let wait = humantime::parse_duration(value).ok().filter(|wait| *wait <= MAX_WAIT);
                    let wrong = || {
                        bad(format!("wait can't be {value:?}"), "give up to 1h, with the unit, as ?wait=30s")
                    };
                    asked.wait = wait.ok_or_else(wrong)?;
                }
                "by" => asked.by = value.parse().map_err(|_| wrong())?,
                "service" => asked.service = Some(parse_label(value)?),
                "n" => asked.most = Some(value.parse().ok().filter(|most| *most > 0).ok_or_else(wrong)?),
                _ => return Err(bad(format!("nothing is known of {name:?}"), QUERY_USAGE_HINT)),
            }
        }
        Ok(asked)
    }

    /// Those that are asked for, at the node `me` that knows `known`. There may be none.
    ///
    /// # Errors
    /// The node can't know.
    fn select_instances<'a>(
        &self,
        known: &'a Directory,
        to: ClientKind,
        service: Option<&Label>,
        me: &str,
    ) -> Result<Vec<&'a Instance>, NotReadyError> {
        let choice = self.instance_filter(me);
        let fits = |one: &Instance| choice.matches(one) && known.matches_zone(one, &self.zone);
        match known.lookup(to, service, fits) {
            Ok(named) => Ok(named),
            Err(LookupError::Unknown) => Err(NotReadyError::from_directory(known, service)),
            Err(_) => Ok(Vec::new()),
        }
    }

    /// What is asked for, at the node `me`.
    fn instance_filter(&self, me: &str) -> InstanceFilter {
        let node = self.node.as_deref().map(|node| if node == SELF_ALIAS { me } else { node });
        InstanceFilter {
            tags: self.tags.clone(),
            node: node.map(str::to_owned),
            zone_scope: self.zone.clone(),
        }
    }
}

const QUERY_USAGE_HINT: &str = "ask with ?live=true, ?tag=KEY=VALUE, ?node=NAME, ?zone=NAME or ?wait=30s, with & between several; /pick takes ?by=, ?tag=, ?node= and ?zone=, \
                   and /v1/route ?n= and ?service=";

/// `GET /v1/services`.
pub(super) async fn list_all_instances(
    State(desk): State<Arc<AppState>>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, Problem> {
    list_instances(&desk, &headers, &uri, None).await
}

/// `GET /v1/services/{name}`.
pub(super) async fn list_service_instances(
    State(desk): State<Arc<AppState>>,
    PathParams(name): PathParams<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, Problem> {
    list_instances(&desk, &headers, &uri, Some(&parse_label(&name)?)).await
}

/// Lists instances. A client can send the entity tag of the list that it has. Then the answer comes once the list is
/// another one, or once the time in `wait` is up.
async fn list_instances(
    desk: &AppState,
    headers: &HeaderMap,
    uri: &Uri,
    name: Option<&Label>,
) -> Result<Response, Problem> {
    let asked = ServiceParams::from_uri(uri)?;
    if asked.checks && (name.is_none() || !asked.wait.is_zero()) {
        let fact = "the last checks are there for one service at a time, and can't be waited for";
        return Err(Problem::new(
            ProblemKind::BadRequest,
            fact,
            "ask for /v1/services/NAME?checks=true, without wait",
        ));
    }
    let until = Instant::now() + asked.wait;
    let me = desk.node.name().as_str();
    // A node always knows its own instances.
    let is_own = asked.node.as_deref().is_some_and(|node| node == SELF_ALIAS || node == me);
    let mut waiting = None;
    loop {
        let known =
            if is_own { desk.catalog.current_directory().await? } else { desk.service_directory().await? };
        let to = if asked.live { ClientKind::Balancer } else { ClientKind::Reader };
        let wanted = match asked.select_instances(&known, to, name, me) {
            Err(NotReadyError::NotJoined | NotReadyError::ServicePending(_)) if is_own => Vec::new(),
            wanted => wanted?,
        };
        let tag = compute_etag(&wanted);
        // Checks differ each time.
        if asked.checks || !matches_if_none_match(headers, &tag)? {
            let timeline = desk.event_log.timeline().await;
            let checks = match name.filter(|_| asked.checks) {
                Some(name) => {
                    desk.remote_checks.latest_checks(&desk.node, &desk.registry, name, &wanted).await?
                }
                None => Vec::new(),
            };
            // The bodies are built after the last `await`, so concurrent requests do not hold a copy each.
            let mut checks = checks.into_iter();
            let body = |instance: &Instance| InstanceWithCheck {
                instance: InstanceBody {
                    since: timeline.instance_health_since(instance),
                    ..InstanceBody::from(instance)
                },
                check: checks.next(),
            };
            let bodies: Vec<_> = wanted.into_iter().map(body).collect();
            let text = serde_json::to_string(&bodies).expect("text and numbers are JSON");
            let head = [(header::ETAG, tag), (header::CONTENT_TYPE, "application/json".to_owned())];
            return Ok((head, text).into_response());
        }
        if Instant::now() >= until {
            return Ok((StatusCode::NOT_MODIFIED, [(header::ETAG, tag)]).into_response());
        }
        // A request may wait for an hour, and must not keep an outdated directory alive that long.
        drop(wanted);
        drop(known);
        if waiting.is_none() {
            let seat =
                desk.reader_permits.try_acquire().map_err(|_| Problem::too_many_readers(desk.max_readers))?;
            waiting = Some((seat, desk.catalog.subscribe_to_changes()));
            // The list may have changed before that, so it is read once more.
            continue;
        }
        if let Some((_, changes)) = &mut waiting {
            tokio::select! {
                biased;
                why = desk.wait_for_shutdown() => return Err(why),
                // After a change, and when the time is up, the list is read again.
                _ = timeout_at(until, changes.changed()) => {}
            }
        }
    }
}

/// The entity tag of a list. Equal lists have the same tag, whichever agent of a release answers. It leaves out
/// `since`, because agents differ in when they saw a change.
fn compute_etag(instances: &[&Instance]) -> String {
    let bodies: Vec<_> = instances.iter().copied().map(InstanceBody::from).collect();
    let text = serde_json::to_string(&bodies).expect("text and numbers are JSON");
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    format!("\"{:016x}\"", hasher.finish())
}

/// `GET /v1/services/{name}/{id}`: an instance of this node. If the ID is `pick`, it is the instance that takes the
/// next request, on any node.
pub(super) async fn get_or_pick_instance(
    State(desk): State<Arc<AppState>>,
    PathParams((name, id)): PathParams<(String, String)>,
    uri: Uri,
) -> Result<Json<InstanceBody>, Problem> {
    if id == PICK_PATH_SEGMENT {
        return pick_instance(&desk, &parse_label(&name)?, &ServiceParams::from_uri(&uri)?).await;
    }
    let name = parse_label(&name)?;
    let id = parse_label(&id)?;
    let Some(known) = desk.registry.find_instance(&name, &id).await else {
        return Err(instance_not_found(&desk, &name, &id).await);
    };
    Ok(Json(desk.local_instance_body(&known).await?))
}

async fn pick_instance(
    desk: &AppState,
    name: &Label,
    asked: &ServiceParams,
) -> Result<Json<InstanceBody>, Problem> {
    let known = desk.service_directory().await?;
    let choice = asked.instance_filter(desk.node.name().as_str());
    match desk.catalog.cached_balancer(name, asked.by, choice.clone()).await?.choose().await {
        Ok(picked) => {
            let load = picked.load.map(|load| load.requests);
            Ok(Json(InstanceBody { load, ..InstanceBody::from(&*picked) }))
        }
        Err(Error::NoInstance(LookupError::Unknown)) => {
            Err(NotReadyError::from_directory(&known, Some(name)).into())
        }
        Err(Error::NoInstance(LookupError::NoSuchService)) => Err(desk.service_not_found(name).await),
        Err(Error::NoInstance(_)) => Err(no_live_instance_problem(name, &choice, &known)),
        Err(error) => Err(error.into()),
    }
}

/// `PUT /v1/services/{name}/{id}`. An empty body is a heartbeat of the instance that is registered.
pub(super) async fn register_instance(
    State(desk): State<Arc<AppState>>,
    PathParams((name, id)): PathParams<(String, String)>,
    body: Body,
) -> Result<Json<InstanceBody>, Problem> {
    let name = parse_label(&name)?;
    let id = parse_label(&id)?;
    if id.as_str() == PICK_PATH_SEGMENT {
        let fact = format!("{PICK_PATH_SEGMENT:?} can't be the ID of an instance: it stands for a choice");
        return Err(DefinitionError::new(fact, "give the instance another ID").into());
    }
    let text = read_text_body(body).await?;
    let own = if text.trim().is_empty() {
        let Some(known) = desk.registry.find_instance(&name, &id).await else {
            let detail = format!("{} has not registered {name} with the ID {id}", desk.node.name());
            let fix =
                "register it first, with a body as {\"address\": \":8080\"}: an empty one only renews it";
            return Err(Problem::new(ProblemKind::NoSuchService, detail, fix));
        };
        known.instance
    } else {
        let wanted = ServiceDefinition::from_json(text.trim_start_matches('\u{feff}'))?;
        // A host name in the address is looked up, which may take a while.
        let reading =
            spawn_blocking(|| wanted.into_instance(Some((name, id)), RegistrationSource::Api)).await;
        let cut_off =
            |error| Err(DefinitionError::new(format!("the instance was not read: {error}"), "ask again"));
        let mut own = reading.unwrap_or_else(cut_off)?;
        own.registration.zone = own.registration.zone.or_else(|| desk.default_zone.clone());
        // An answer also shows an address for an instance that uses that of its node. If a client sends it back, the
        // instance still uses that of its node, even after the node has moved.
        own.registration.address = own.registration.address.filter(|ip| *ip != desk.node.address().ip());
        own
    };
    let known = desk.registry.register(own).await?;
    Ok(Json(desk.local_instance_body(&known).await?))
}

/// `DELETE /v1/services/{name}/{id}`.
pub(super) async fn deregister_instance(
    State(desk): State<Arc<AppState>>,
    PathParams((name, id)): PathParams<(String, String)>,
) -> Result<Json<InstanceName>, Problem> {
    let name = parse_label(&name)?;
    let id = parse_label(&id)?;
    let was_there = desk.registry.deregister(&name, &id).await?;
    if was_there {
        Ok(desk.instance_name_body(&name, &id))
    } else {
        Err(instance_not_found(&desk, &name, &id).await)
    }
}

/// `PUT /v1/services/{name}/{id}/maintenance`, with `on` or `off`.
pub(super) async fn set_maintenance(
    State(desk): State<Arc<AppState>>,
    PathParams((name, id)): PathParams<(String, String)>,
    body: Body,
) -> Result<Json<InstanceBody>, Problem> {
    let name = parse_label(&name)?;
    let id = parse_label(&id)?;
    let is_on = match read_text_body(body).await?.trim().to_ascii_lowercase().as_str() {
        "on" | "true" => true,
        "off" | "false" => false,
        other => {
            return Err(
                DefinitionError::new(format!("maintenance can't be {other:?}"), "send on or off").into()
            );
        }
    };
    let Some(known) = desk.registry.set_maintenance(&name, &id, is_on).await? else {
        return Err(instance_not_found(&desk, &name, &id).await);
    };
    Ok(Json(desk.local_instance_body(&known).await?))
}

/// `PUT /v1/services/{name}/{id}/load`, with the number of requests under way.
pub(super) async fn report_load(
    State(desk): State<Arc<AppState>>,
    PathParams((name, id)): PathParams<(String, String)>,
    body: Body,
) -> Result<Json<InstanceName>, Problem> {
    let name = parse_label(&name)?;
    let id = parse_label(&id)?;
    let text = read_text_body(body).await?;
    let requests = text.trim().parse().map_err(|_| {
        let fact = format!("a load can't be {:?}", text.trim());
        DefinitionError::new(fact, "send how many requests are under way, as 12")
    })?;
    if desk.node.own_instance(name.as_str(), id.as_str()).await?.is_none() {
        return Err(instance_not_found(&desk, &name, &id).await);
    }
    desk.node.report_load(name.as_str(), id.as_str(), requests).await?;
    Ok(desk.instance_name_body(&name, &id))
}

/// `GET /v1/route/{key}`: the owners of a key, the first owner first.
pub(super) async fn list_assigned_nodes(
    State(desk): State<Arc<AppState>>,
    uri: Uri,
) -> Result<Json<Vec<AssignedNodeBody>>, Problem> {
    let key = decode_path_suffix(uri.path(), "/v1/route/")?;
    let asked = ServiceParams::from_uri(&uri)?;
    let most = asked.most.unwrap_or(DEFAULT_ASSIGNED_NODES);
    // Before it has joined, a node would name itself for each key.
    let known = desk.service_directory().await?;
    if let Some(service) = &asked.service {
        let wanted =
            asked.select_instances(&known, ClientKind::Caller, Some(service), desk.node.name().as_str())?;
        if !known.instances().iter().any(|one| one.service == *service) {
            return Err(desk.service_not_found(service).await);
        }
        let ring = Ring::from_instances(wanted);
        return Ok(Json(ring.owners(&key, most).into_iter().map(AssignedNodeBody::from).collect()));
    }
    let ring = desk.node.ring().await?;
    let members = desk.node.members().await?;
    let place = |name: &tidings::NodeName| {
        let member = members.iter().find(|member| member.name == *name)?;
        Some(AssignedNodeBody { name: name.to_string(), id: None, address: member.address })
    };
    Ok(Json(ring.owners(&key, most).into_iter().filter_map(place).collect()))
}

impl AppState {
    /// What the agent may say of services. A node that has just started is given some time to join its cluster.
    async fn service_directory(&self) -> Result<Arc<Directory>, Problem> {
        self.wait_for_initial_join().await;
        Ok(self.catalog.ready_directory().await?)
    }

    /// Waits until the node is ready, if it has just started.
    pub(super) async fn wait_for_initial_join(&self) {
        // What is not known then is told by the answer.
        let _ = timeout_at((self.started_at + JOIN_GRACE_PERIOD).into(), self.wait_until_ready()).await;
    }

    fn instance_name_body(&self, service: &Label, id: &Label) -> Json<InstanceName> {
        let service = service.to_string();
        let id = id.to_string();
        let node = self.node.name().to_string();
        Json(InstanceName { service, id, node })
    }

    /// An instance of this node: what all nodes know of it, and what only this one knows.
    async fn local_instance_body(&self, known: &LocalInstanceStatus) -> Result<InstanceBody, Problem> {
        let own = &known.instance;
        let Some(told) = self.node.own_instance(own.service.as_str(), own.id.as_str()).await? else {
            return Err(instance_not_found(self, &own.service, &own.id).await);
        };
        let mut body = InstanceBody::from(&told);
        body.since = self.event_log.timeline().await.instance_health_since(&told);
        body.load = told.load.map(|load| load.requests);
        if let Some(CheckSchedule { check, interval: every, timeout: limit, remove_after }) =
            &own.check_schedule
        {
            let span = |span: &Duration| Some(humantime::format_duration(*span).to_string());
            body.check = Some(redact_url_credentials(&check.to_string()));
            body.remove_after = remove_after.as_ref().and_then(span);
            if !matches!(check, HealthCheck::Ttl(_)) {
                body.every = span(every);
                body.timeout = span(limit);
            }
        }
        body.error = known.check_error.as_deref().map(redact_url_credentials);
        let node = self.node.address().ip();
        if told.address.ip().is_loopback() && !node.is_loopback() {
            let ip = told.address.ip();
            let port = told.address.port();
            body.warning = Some(format!(
                "other machines look for it at {ip}, and find themselves: give the address as :{port}, which stands for {node}"
            ));
        }
        Ok(body)
    }
}

async fn read_text_body(body: Body) -> Result<String, Problem> {
    let bytes = to_bytes(body, MAX_BODY_BYTES).await;
    let bytes = bytes.map_err(|_| {
        let detail = format!("the body did not arrive whole, or has more than {MAX_BODY_BYTES} bytes");
        Problem::new(ProblemKind::TooLarge, detail, "send what the instance is, and nothing else")
    })?;
    String::from_utf8(bytes.into())
        .map_err(|_| DefinitionError::new("the body is not UTF-8", "send it as UTF-8").into())
}

pub(super) fn parse_label(text: &str) -> Result<Label, Problem> {
    Label::new(text).map_err(|error| DefinitionError::from(error).into())
}

impl From<DefinitionError> for Problem {
    fn from(wrong: DefinitionError) -> Self {
        Self::new(ProblemKind::BadService, wrong.message, wrong.fix)
    }
}

/// Says which node has the instance, if another one has it.
pub(super) async fn instance_not_found(desk: &AppState, name: &Label, id: &Label) -> Problem {
    let detail = format!("{} has not registered {name} with the ID {id}", desk.node.name());
    // This is a hint, and no answer.
    let all = desk.catalog.known_instances().await.unwrap_or_default();
    let other = all.iter().find(|one| (&one.service, &one.id) == (name, id));
    let fix = match other {
        Some(Instance { node, .. }) => format!("{node} has: run this command on its machine"),
        None => format!("see what there is with `tidings services {name}`"),
    };
    Problem::new(ProblemKind::NoSuchService, detail, fix)
}
