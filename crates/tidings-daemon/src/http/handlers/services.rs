//! Handlers for `/v1/services`.
//!
//! The handlers list the service instances of all nodes, register and update this node's instances, and pick
//! an instance for load balancing. Lookups are answered from the local catalog; only `?checks=true` contacts
//! other nodes.

use std::hash::{DefaultHasher, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use schemars::JsonSchema;
use serde::{Serialize, Serializer as _};
use tidings::Error;
use tidings::internal::decode_text;
use tidings::services::{
    BalancingStrategy, ClientKind, Directory, Health, Instance, Label, LookupError, ServiceName,
    ZonePreference,
};
use tidings_api::bodies::health_check::InstanceWithHealthCheck;
use tidings_api::bodies::{InstanceBody, InstanceName};
use tidings_api::instance_address::InstanceDefinitionError;
use tidings_api::text_format::redact_url_credentials;
use tidings_api::timeouts::MAX_BLOCKING_WAIT;
use tidings_api::user_input::parse_tag;
use tidings_services::machine::REMOTE_LOOPBACK_REASON;
use tokio::time::{Instant, timeout_at};

use crate::http::extractors::etag_preconditions::matches_if_none_match;
use crate::http::extractors::{PathParams, SELF_ALIAS, parse_query};
use crate::http::handlers::not_found_errors::{ambiguous_service_problem, no_live_instance_problem};
use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::request_body::read_body_within;
use crate::http::state::AppState;
use crate::http::state::shared_write_log::ClientAddress;
use crate::services::{CheckSchedule, HealthCheck, InstanceFilter, LocalInstanceStatus, NotReadyError};

mod registration;

/// The path segment that, in place of an instance ID, asks the agent to pick an instance.
const PICK_PATH_SEGMENT: &str = "pick";
/// The maximum size of a request body on the service routes.
const MAX_BODY_BYTES: usize = 64 << 10;
/// How long after the agent's start a lookup waits for the node to join its cluster. Most nodes join at once.
const INITIAL_JOIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The query parameters of the service routes. Each route uses a subset.
#[derive(Default, JsonSchema)]
pub(crate) struct ServiceParams {
    /// Whether to return only the instances that can receive requests now.
    #[schemars(with = "Option<bool>")]
    pub(super) live: bool,
    /// Returns only the instances with this health: `passing`, `failing` or `maintenance`. `passing` implies `live`,
    /// because an unreachable node cannot report that its instances have failed.
    #[schemars(with = "Option<String>")]
    health: Option<Health>,
    /// Returns only the instances with this value in their field `id`.
    id: Option<String>,
    /// Returns only instances that have this tag, given as `KEY=VALUE`, or as `KEY` if the value is empty. May
    /// be repeated.
    #[schemars(rename = "tag", with = "Option<Vec<String>>")]
    tags: Vec<(String, String)>,
    /// Returns only the instances of the given node. Takes a node name or `@self`.
    node: Option<String>,
    /// Returns only instances in this zone; `any` allows all zones. By default, load balancing prefers the
    /// instances in the same zone as the agent, as long as those instances have spare capacity.
    #[schemars(with = "Option<String>")]
    zone: ZonePreference,
    /// How long to wait for the list to differ from the `ETag` in `If-None-Match`, for example `30s`. The
    /// maximum is one hour.
    #[schemars(with = "Option<String>")]
    wait: Duration,
    /// The load balancing strategy: `adaptive` (the default), `two-choices`, `least-load`, `round-robin` or
    /// `random`.
    #[schemars(with = "Option<String>")]
    by: BalancingStrategy,
    /// Considers only the instances of this service.
    #[schemars(with = "Option<String>")]
    pub(super) service: Option<ServiceName>,
    /// Whether to fetch the latest health check result of each instance from its node.
    #[schemars(with = "Option<bool>")]
    checks: bool,
    /// The maximum number of assigned nodes to return. The default is 3.
    #[schemars(rename = "n")]
    pub(super) max_nodes: Option<usize>,
    #[schemars(skip)]
    client: ClientAddress,
}

impl ServiceParams {
    pub(super) fn from_request(uri: &Uri, client: ClientAddress) -> Result<Self, Problem> {
        let bad_request = |detail: String, fix: &str| Problem::new(ProblemKind::BadRequest, detail, fix);
        let mut params = Self { client, ..Self::default() };
        for (name, value) in parse_query::<Vec<(String, String)>>(uri)? {
            let value = value.trim();
            // The command line shows these errors too, so the fixes do not use URL syntax.
            let invalid_value = |fix: &str| bad_request(format!("invalid value {value:?} for `{name}`"), fix);
            match name.as_str() {
                _ if value.is_empty() => {}
                "checks" => params.checks = value == "true",
                "live" => params.live = value == "true",
                "health" => {
                    params.health = Some(match value.to_ascii_lowercase().as_str() {
                        "passing" => Health::Passing,
                        "failing" | "critical" => Health::Failing,
                        "maintenance" => Health::Maintenance,
                        _ => return Err(invalid_value("use passing, failing or maintenance")),
                    });
                }
                "id" => params.id = Some(value.to_owned()),
                "tag" => params.tags.push(parse_tag(value).map_err(|fix| invalid_value(&fix))?),
                "node" => params.node = Some(value.to_owned()),
                "zone" => {
                    params.zone = value.parse().map_err(|_| invalid_value("use a zone name or `any`"))?;
                }
                "wait" => {
                    let fix = "use a duration of at most 1h, including the unit, for example 30s";
                    let wait =
                        humantime::parse_duration(value).ok().filter(|wait| *wait <= MAX_BLOCKING_WAIT);
                    params.wait = wait.ok_or_else(|| invalid_value(fix))?;
                }
                "by" => {
                    let fix = "use adaptive, two-choices, least-load, round-robin or random";
                    params.by = value.parse().map_err(|_| invalid_value(fix))?;
                }
                "service" => params.service = Some(parse_service_name(value)?),
                "n" => {
                    let count = value.parse().ok().filter(|count| *count > 0);
                    params.max_nodes = Some(count.ok_or_else(|| invalid_value("use a number of 1 or more"))?);
                }
                _ => return Err(bad_request(format!("unknown query parameter {name:?}"), "remove it")),
            }
        }
        params.live |= params.health == Some(Health::Passing);
        Ok(params)
    }

    /// Returns the instances in `directory` that match the parameters, which may be none. `local_name` is the
    /// node that `@self` stands for.
    ///
    /// # Errors
    /// Fails if `service` is ambiguous, or if this node cannot know the instances yet.
    pub(super) fn select_instances<'a>(
        &self,
        directory: &'a Directory,
        client_kind: ClientKind,
        service: Option<&ServiceName>,
        local_name: &str,
    ) -> Result<Vec<&'a Instance>, Problem> {
        let mut filter = self.instance_filter(local_name);
        filter.excludes_loopback &= client_kind != ClientKind::Reader;
        let lookup = directory.lookup_named(client_kind, service, |instance| {
            filter.matches_in(directory, instance)
                && self.health.is_none_or(|health| health == instance.health)
                && self.id.as_ref().is_none_or(|id| id.eq_ignore_ascii_case(instance.id.as_str()))
        });
        match (lookup, service) {
            (Ok(instances), _) => Ok(instances),
            (Err(LookupError::Unknown), _) if !self.is_local_query(local_name) => {
                Err(NotReadyError::from_directory(directory, service.map(ServiceName::label)).into())
            }
            (Err(LookupError::Ambiguous), Some(service)) => {
                Err(ambiguous_service_problem(service, directory))
            }
            (Err(_), _) => Ok(Vec::new()),
        }
    }

    /// Fails if a request for nodes has a filter that only instances can pass.
    pub(super) fn refuse_instance_filters(&self) -> Result<(), Problem> {
        if self.tags.is_empty() && self.health.is_none() && self.id.is_none() {
            return Ok(());
        }
        let detail = "`tag`, `health` and `id` select service instances, but the request names no service";
        Err(Problem::new(ProblemKind::BadRequest, detail, "add `service=NAME`, or remove that parameter"))
    }

    pub(super) fn filters_nodes(&self) -> bool {
        self.node.is_some() || matches!(self.zone, ZonePreference::Zone(_))
    }

    pub(super) fn matches_node(&self, state: &AppState, name: &str, zone: Option<&str>) -> bool {
        let is_elsewhere = matches!(&self.zone, ZonePreference::Zone(wanted) if zone != Some(wanted));
        !is_elsewhere && state.selects_node(self.node.as_deref(), name)
    }

    /// Returns whether only the instances of the local node are wanted, which that node always knows.
    fn is_local_query(&self, local_name: &str) -> bool {
        self.node.as_deref().is_some_and(|node| node == SELF_ALIAS || node == local_name)
    }

    /// Builds the filter for the tag, node and zone parameters, with `@self` resolved to `local_name`.
    pub(super) fn instance_filter(&self, local_name: &str) -> InstanceFilter {
        let node = self.node.as_deref().map(|node| if node == SELF_ALIAS { local_name } else { node });
        InstanceFilter {
            tags: self.tags.clone(),
            node: node.map(str::to_owned),
            zone_preference: self.zone.clone(),
            excludes_loopback: self.client.is_on_other_machine(),
        }
    }
}

/// Handles `GET /v1/services`: lists the instances of all services.
pub(crate) async fn list_all_instances(
    State(state): State<Arc<AppState>>,
    client: ClientAddress,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, Problem> {
    list_instances(&state, &headers, ServiceParams::from_request(&uri, client)?, None).await
}

/// Handles `GET /v1/services/{name}`: lists the instances of one service.
pub(crate) async fn list_service_instances(
    State(state): State<Arc<AppState>>,
    PathParams(service): PathParams<String>,
    client: ClientAddress,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, Problem> {
    let service = parse_service_name(&service)?;
    list_instances(&state, &headers, ServiceParams::from_request(&uri, client)?, Some(&service)).await
}

/// Lists the instances of one service, or of all services. If the client sends the `ETag` of the list that it
/// already has, the request blocks until the list differs or `wait` has elapsed.
async fn list_instances(
    state: &AppState,
    headers: &HeaderMap,
    params: ServiceParams,
    service: Option<&ServiceName>,
) -> Result<Response, Problem> {
    let service = service.or(params.service.as_ref());
    if params.checks && (service.is_none() || !params.wait.is_zero()) {
        let detail = "health check results can be requested for only one service at a time, and not in a \
             blocking query";
        return Err(Problem::new(
            ProblemKind::BadRequest,
            detail,
            "request /v1/services/NAME?checks=true, without the `wait` parameter",
        ));
    }
    let deadline = Instant::now() + params.wait;
    let local_name = state.node.name().as_str();
    let label = service.map(ServiceName::label);
    let mut subscription = None;
    loop {
        let directory = if params.is_local_query(local_name) {
            state.catalog.directory_unless_stopping().await?
        } else {
            state.service_directory().await?
        };
        let client_kind = if params.live { ClientKind::Balancer } else { ClientKind::Reader };
        let instances = params.select_instances(&directory, client_kind, service, local_name)?;
        let etag = compute_etag(&directory, &instances);
        // Check results differ on every request, so the ETag does not apply to them.
        if params.checks || !matches_if_none_match(headers, &etag)? {
            let timeline = state.event_log.timeline().await;
            let checks = match label.filter(|_| params.checks) {
                Some(service) => {
                    state
                        .remote_check_cache
                        .latest_check_results(&state.node, &state.registry, service, &instances)
                        .await?
                }
                None => Vec::new(),
            };
            // The bodies are built after the last `await`, so concurrent requests do not hold a copy each.
            let mut checks = checks.into_iter();
            let is_client_remote = params.client.is_on_other_machine();
            let to_body = |instance: &Instance| {
                let since = timeline.instance_health_since(instance);
                let mut instance = InstanceBody { since, ..instance_body(&directory, instance) };
                if is_client_remote {
                    withdraw_if_on_loopback(&mut instance);
                }
                InstanceWithHealthCheck { instance, check: checks.next() }
            };
            let json = to_json_array(instances.into_iter().map(to_body));
            let response_headers =
                [(header::ETAG, etag), (header::CONTENT_TYPE, "application/json".to_owned())];
            return Ok((response_headers, json).into_response());
        }
        if Instant::now() >= deadline {
            return Ok((StatusCode::NOT_MODIFIED, [(header::ETAG, etag)]).into_response());
        }
        // A request may wait for an hour, and must not keep an outdated directory alive that long.
        drop(instances);
        drop(directory);
        if subscription.is_none() {
            let permit = state
                .watcher_permits
                .try_acquire()
                .map_err(|_| Problem::too_many_watchers(state.max_watchers))?;
            subscription = Some((permit, state.catalog.subscribe(label).await?));
            // The list may have changed before the subscription started, so it is read once more.
            continue;
        }
        if let Some((_, changes)) = &mut subscription {
            tokio::select! {
                biased;
                problem = state.wait_for_shutdown() => return Err(problem),
                // After a change, and when the time is up, the list is read again.
                _ = timeout_at(deadline, changes.changed()) => {}
            }
        }
    }
}

/// Builds the JSON body of `instance`. An instance without a zone of its own is reported in its node's zone,
/// because that is the zone that lookups use for it.
fn instance_body(directory: &Directory, instance: &Instance) -> InstanceBody {
    let zone = directory.instance_zone(instance).map(str::to_owned);
    InstanceBody { zone, ..InstanceBody::from(instance) }
}

/// Shows a client on another machine that it cannot use an instance at a loopback address.
fn withdraw_if_on_loopback(instance: &mut InstanceBody) {
    if instance.address.to_canonical().is_loopback() {
        instance.live = false;
        instance.doubtful = false;
        instance.reason.get_or_insert_with(|| REMOTE_LOOPBACK_REASON.to_owned());
    }
}

/// Serialises `items` one at a time, because a list of their bodies would be several times as large as the text.
fn to_json_array(items: impl Iterator<Item = impl Serialize>) -> Vec<u8> {
    let mut json = Vec::new();
    serde_json::Serializer::new(&mut json).collect_seq(items).expect("text and numbers are JSON");
    json
}

/// Computes the `ETag` of a list of instances. Agents that run the same release compute the same ETag for
/// equal lists. The `since` field (when an instance's health last changed) is not hashed, because agents see
/// a change at different times.
fn compute_etag(directory: &Directory, instances: &[&Instance]) -> String {
    let mut hasher = DefaultHasher::new();
    hasher.write(&to_json_array(instances.iter().map(|instance| instance_body(directory, instance))));
    // This terminator keeps the ETags equal to those of earlier releases.
    hasher.write_u8(0xff);
    format!("\"{:016x}\"", hasher.finish())
}

/// Handles `GET /v1/services/{name}/{id}`: returns an instance of this node. If the ID is `pick`, the load
/// balancer instead chooses the instance that should receive the next request, which may be on any node.
pub(crate) async fn get_or_pick_instance(
    State(state): State<Arc<AppState>>,
    PathParams((service, id)): PathParams<(String, String)>,
    client: ClientAddress,
    uri: Uri,
) -> Result<Json<InstanceBody>, Problem> {
    if id == PICK_PATH_SEGMENT {
        return pick_instance(
            &state,
            &parse_service_name(&service)?,
            &ServiceParams::from_request(&uri, client)?,
        )
        .await;
    }
    let service = parse_service_name(&service)?.label().clone();
    let id = parse_label(&id)?;
    let Some(status) = state.registry.find_instance(&service, &id).await else {
        return Err(instance_not_found(&state, &service, &id).await);
    };
    Ok(Json(state.local_instance_body(&status).await?))
}

async fn pick_instance(
    state: &AppState,
    service: &ServiceName,
    params: &ServiceParams,
) -> Result<Json<InstanceBody>, Problem> {
    let directory = state.service_directory().await?;
    let filter = params.instance_filter(state.node.name().as_str());
    let choice =
        state.catalog.cached_balancer(&directory, service, params.by, filter.clone()).await?.choose().await;
    if choice.is_err() {
        // The balancer reads the directory again, and a leave may have emptied it in the meantime.
        state.catalog.directory_unless_stopping().await?;
    }
    match choice {
        Ok(picked) => {
            let load = picked.load.map(|load| load.requests);
            Ok(Json(InstanceBody { load, ..instance_body(&directory, &picked) }))
        }
        Err(Error::NoInstance(LookupError::Unknown)) => {
            Err(NotReadyError::from_directory(&directory, Some(service.label())).into())
        }
        Err(Error::NoInstance(LookupError::Ambiguous)) => Err(ambiguous_service_problem(service, &directory)),
        Err(Error::NoInstance(LookupError::NoSuchService)) => Err(state.service_not_found(service).await),
        Err(Error::NoInstance(_)) => Err(no_live_instance_problem(service, &filter, &directory)),
        Err(error) => Err(error.into()),
    }
}

/// Handles `PUT /v1/services/{name}/{id}`: registers an instance on this node. An empty body is a heartbeat
/// for an instance that is already registered.
pub(crate) async fn register_instance(
    State(state): State<Arc<AppState>>,
    PathParams((service, id)): PathParams<(String, String)>,
    client: ClientAddress,
    body: Body,
) -> Result<Json<InstanceBody>, Problem> {
    let service = parse_label(&service)?;
    let id = parse_label(&id)?;
    if id.as_str() == PICK_PATH_SEGMENT {
        let detail =
            format!("the instance ID {PICK_PATH_SEGMENT:?} is reserved for the API's load balancing route");
        return Err(InstanceDefinitionError::new(detail, "choose another instance ID").into());
    }
    let text = read_text_body(body).await?;
    if text.trim().is_empty() {
        let Some(status) = state.registry.renew(&service, &id).await? else {
            let detail =
                format!("service {service} has no instance with ID {id} on node {}", state.node.name());
            let fix = "register the instance with a body such as {\"address\": \":8080\"}; an empty \
                 body is only a heartbeat for an existing instance";
            return Err(Problem::new(ProblemKind::NoSuchService, detail, fix));
        };
        let mut body = state.local_instance_body(&status).await?;
        if status
            .instance
            .check_schedule()
            .is_none_or(|schedule| !matches!(schedule.check, HealthCheck::Ttl(_)))
        {
            let fix = if status.instance.consul_instance().is_some() {
                "send heartbeats for its TTL checks to the Consul API"
            } else {
                "register it with a check such as ttl:15s"
            };
            body.warning = Some(format!("a heartbeat has no effect on instance {id} of {service}: {fix}"));
        }
        return Ok(Json(body));
    }
    let status = state.register_definition(client, (service, id), &text).await?;
    Ok(Json(state.local_instance_body(&status).await?))
}

/// Handles `DELETE /v1/services/{name}/{id}`: deregisters an instance of this node.
pub(crate) async fn deregister_instance(
    State(state): State<Arc<AppState>>,
    PathParams((service, id)): PathParams<(String, String)>,
) -> Result<Json<InstanceName>, Problem> {
    let service = parse_service_name(&service)?.label().clone();
    let id = parse_label(&id)?;
    let was_registered = state.registry.deregister(&service, &id).await?;
    if was_registered {
        Ok(state.instance_name_body(&service, &id))
    } else {
        Err(instance_not_found(&state, &service, &id).await)
    }
}

/// Handles `PUT /v1/services/{name}/{id}/maintenance`, whose body is `on` or `off`.
pub(crate) async fn set_maintenance(
    State(state): State<Arc<AppState>>,
    PathParams((service, id)): PathParams<(String, String)>,
    body: Body,
) -> Result<Json<InstanceBody>, Problem> {
    let service = parse_service_name(&service)?.label().clone();
    let id = parse_label(&id)?;
    let is_on = read_maintenance_mode(body).await?;
    let Some(status) = state.registry.set_maintenance(&service, &id, is_on).await? else {
        return Err(instance_not_found(&state, &service, &id).await);
    };
    Ok(Json(state.local_instance_body(&status).await?))
}

/// Handles `PUT /v1/services/{name}/{id}/load`, whose body is the instance's number of requests in progress.
pub(crate) async fn report_load(
    State(state): State<Arc<AppState>>,
    PathParams((service, id)): PathParams<(String, String)>,
    body: Body,
) -> Result<Json<InstanceName>, Problem> {
    let service = parse_service_name(&service)?.label().clone();
    let id = parse_label(&id)?;
    let text = read_text_body(body).await?;
    let active_requests = text.trim().parse().map_err(|_| {
        let detail = format!("invalid load {:?}", text.trim());
        InstanceDefinitionError::new(
            detail,
            "send the number of requests that the instance is handling, for example 12",
        )
    })?;
    if state.node.own_instance(service.as_str(), id.as_str()).await?.is_none() {
        return Err(instance_not_found(&state, &service, &id).await);
    }
    state.node.report_load(service.as_str(), id.as_str(), active_requests).await?;
    Ok(state.instance_name_body(&service, &id))
}

impl AppState {
    /// Returns the service directory, or an error response if the node is not ready for lookups. A node that
    /// has just started is first given some time to join its cluster.
    pub(super) async fn service_directory(&self) -> Result<Arc<Directory>, Problem> {
        self.wait_for_initial_join().await;
        Ok(self.catalog.directory_if_ready().await?)
    }

    /// Waits until the node is ready, but no longer than [`INITIAL_JOIN_TIMEOUT`] after the agent's start.
    pub(crate) async fn wait_for_initial_join(&self) {
        let deadline = Instant::from(self.started_at + INITIAL_JOIN_TIMEOUT);
        // Checking readiness builds the node's whole status, which is too costly to do for every lookup.
        if Instant::now() < deadline {
            // If the node is still not ready, the lookup that follows reports that.
            let _ = timeout_at(deadline, self.wait_until_ready()).await;
        }
    }

    fn instance_name_body(&self, service: &Label, id: &Label) -> Json<InstanceName> {
        let service = service.to_string();
        let id = id.to_string();
        let node = self.node.name().to_string();
        Json(InstanceName { service, id, node })
    }

    /// Builds the JSON body of a local instance. The body combines the instance's gossiped registration with
    /// the health check details that only this agent has.
    async fn local_instance_body(&self, status: &LocalInstanceStatus) -> Result<InstanceBody, Problem> {
        let local_instance = &status.instance;
        let Some(published) =
            self.node.own_instance(local_instance.service.as_str(), local_instance.id.as_str()).await?
        else {
            return Err(instance_not_found(self, &local_instance.service, &local_instance.id).await);
        };
        let mut body = InstanceBody::from(&published);
        // The instance may have been registered before the node was given a zone.
        body.zone = body.zone.or_else(|| self.default_zone.clone());
        body.since = self.event_log.timeline().await.instance_health_since(&published);
        body.load = published.load.map(|load| load.requests);
        if let Some(CheckSchedule { check, interval, timeout, deregister_after_failing_for: remove_after }) =
            local_instance.check_schedule()
        {
            let format_duration =
                |duration: &Duration| Some(humantime::format_duration(*duration).to_string());
            body.check = Some(redact_url_credentials(&check.to_string()));
            body.remove_after = remove_after.as_ref().and_then(format_duration);
            if !matches!(check, HealthCheck::Ttl(_)) {
                body.every = format_duration(interval);
                body.timeout = format_duration(timeout);
            }
        }
        body.error = status.check_error.as_deref().map(redact_url_credentials);
        let node_ip = self.node.address().ip();
        if published.address.ip().is_loopback() && !node_ip.is_loopback() {
            let ip = published.address.ip();
            let port = published.address.port();
            body.warning = Some(format!(
                "lookups on other machines do not return this instance, because {ip} is a loopback address: \
                 register it at {}, this node's IP address",
                std::net::SocketAddr::new(node_ip, port)
            ));
        }
        Ok(body)
    }
}

/// Reads a request body of `on` or `off`, and returns whether it is `on`.
pub(super) async fn read_maintenance_mode(body: Body) -> Result<bool, Problem> {
    match read_text_body(body).await?.trim().to_ascii_lowercase().as_str() {
        "on" | "true" => Ok(true),
        "off" | "false" => Ok(false),
        invalid => Err(InstanceDefinitionError::new(
            format!("invalid maintenance mode {invalid:?}"),
            "send `on` or `off` as the request body",
        )
        .into()),
    }
}

async fn read_text_body(body: Body) -> Result<String, Problem> {
    let bytes = read_body_within(body, MAX_BODY_BYTES).await.ok_or_else(|| {
        let detail = format!("the request body is incomplete or larger than {MAX_BODY_BYTES} bytes");
        Problem::new(ProblemKind::TooLarge, detail, "send a complete body that is within this limit")
    })?;
    decode_text(&bytes).map(String::from).map_err(|error| {
        InstanceDefinitionError::new(format!("invalid request body: {error}"), "encode the body as UTF-8")
            .into()
    })
}

pub(super) fn parse_label(text: &str) -> Result<Label, Problem> {
    Label::new(text).map_err(|error| InstanceDefinitionError::from(error).into())
}

/// Parses the name of an existing service, which a Consul client may have chosen.
pub(super) fn parse_service_name(text: &str) -> Result<ServiceName, Problem> {
    ServiceName::new(text).map_err(|error| InstanceDefinitionError::from(error).into())
}

impl From<InstanceDefinitionError> for Problem {
    fn from(error: InstanceDefinitionError) -> Self {
        Self::new(ProblemKind::InvalidService, error.message, error.suggested_fix)
    }
}

/// Builds the error response for an instance that this node has not registered. If another node has the
/// instance, the suggested fix names that node.
pub(super) async fn instance_not_found(state: &AppState, service: &Label, id: &Label) -> Problem {
    let detail = format!("service {service} has no instance with ID {id} on node {}", state.node.name());
    // An error is ignored, because the instances are only needed for the hint.
    let directory = state.catalog.current_directory().await.unwrap_or_default();
    let remote_instance = directory.instances_of(service).iter().find(|instance| instance.id == *id);
    let fix = match remote_instance {
        Some(Instance { node, .. }) => {
            format!("use the agent on node {node}, where this instance is registered")
        }
        None => format!("run `tidings services {service}` to list the instances and their IDs"),
    };
    Problem::new(ProblemKind::NoSuchService, detail, fix)
}
