//! The table of all HTTP routes, with each route's handler, parameters and responses.
//!
//! The router, the rules for query parameters and `/openapi.json` are generated from this table, so a new route
//! only needs an entry here. A route that changes something needs the full token, unless it declares a lesser need.

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::http::Method;
use axum::middleware::map_request;
use tidings_api::bodies::agent_control::{JoinBody, JoinRequestBody, ReloadBody, RestartBody};
use tidings_api::bodies::cluster_views::ClusterViewsBody;
use tidings_api::bodies::counters::{ClearedCounterBody, CounterBody};
use tidings_api::bodies::event::EventBody;
use tidings_api::bodies::health_check::InstanceWithHealthCheck;
use tidings_api::bodies::instance_drain::DrainResultBody;
use tidings_api::bodies::node_maintenance::NodeMaintenanceBody;
use tidings_api::bodies::shared_keys::{
    SharedImportBody, SharedImportResultBody, SharedKeyBody, SharedListBody, SharedPrefixDeletionBody,
    SharedSpreadBody, SharedWriteBody,
};
use tidings_api::bodies::timeline::{NodeChangeBody, TimelineBody};
use tidings_api::bodies::topics::{DeliveryBody, PublishReceiptBody, QueryResultBody, TopicBody};
use tidings_api::bodies::write_trace::TraceBody;
use tidings_api::bodies::{
    InstanceBody, InstanceName, KeyAssigneeBody, KeyEntryBody, KeyringBody, KnownOrForgottenMember,
    LeaveResponseBody, MemberBody, NodeStateBody, RemovedNodeBody, StatusBody, WriteReceiptBody,
};

use crate::config::token_tables::Area;
use crate::http::access_control::credential::Need;
use crate::http::access_control::exempt_paths;
use crate::http::event_log::filter::EventFilter;
use crate::http::handlers::agent::{KeyFilter, OkBody, get_status, leave_cluster, list_keys, livez, readyz};
use crate::http::handlers::gossip_exchanges::{self, ExchangeBody};
use crate::http::handlers::kv::{read, write};
use crate::http::handlers::{
    counters, event_stream, instance_drain, join, key_routing, keyring, member_diagnostics, members, metrics,
    node_maintenance, prometheus_discovery, propagation_trace, reload, restart, services, shared, timeline,
    topics, ui,
};
use crate::http::problem_details::ProblemKind::{
    self, AmbiguousService, InstanceIdTaken, InsufficientStorage, InvalidKey, InvalidService, MissingKey,
    NoLiveInstance, NoSuchKey, NoSuchNode, NoSuchRoute, NoSuchService, NodeLeaving, NodeStillLive, NotJoined,
    OverLimit, Overloaded, OwnerTimeout, QueryExpired, RateLimited, ReloadFailed, RestartRefused,
    RevisionConflict, SharedKeysUnknown, WouldLockOutNodes, WriteRefused,
};
use crate::http::request_body::limit_ignored_body;
use crate::http::routes::builder::{Route, Scope, delete, documentation_only_route, get, post, put};
use crate::http::routes::openapi;
use crate::http::state::AppState;
use crate::services::ServiceDefinition;

/// The kinds of error response that any key write can return, whichever node owns the key.
const KEY_WRITE_PROBLEM_KINDS: &[ProblemKind] =
    &[InvalidKey, RevisionConflict, RateLimited, InsufficientStorage, NodeLeaving];
/// The additional kinds of error response for a write to another node's key.
const REMOTE_KEY_WRITE_PROBLEM_KINDS: &[ProblemKind] = &[NoSuchNode, WriteRefused, OwnerTimeout];
/// The kinds of error response for a change to one of this node's service instances.
const REGISTRATION_PROBLEM_KINDS: &[ProblemKind] =
    &[InvalidService, NoSuchService, RateLimited, InsufficientStorage, NodeLeaving];
/// The kinds of error response for a change to the encryption keys.
const KEYRING_PROBLEM_KINDS: &[ProblemKind] = &[WriteRefused, MissingKey, NoSuchKey, WouldLockOutNodes];
/// The maximum number of key listings that are built at once. A listing keeps one of the agent's two worker
/// threads busy, and the other thread has to stay free for gossip.
const MAX_CONCURRENT_KEY_LISTINGS: usize = 1;
/// The maximum number of concurrent requests to each route whose handler holds a list of all nodes in memory.
const MAX_CONCURRENT_NODE_LISTINGS: usize = 4;
/// The maximum number of joins that run at once, which bounds their DNS lookups and sockets.
const MAX_CONCURRENT_JOINS: usize = 2;
/// The maximum number of imports at a time, each of which may hold several times the size of the shared keys.
const MAX_CONCURRENT_IMPORTS: usize = 16;
/// The maximum number of queries about the shared keys at a time. A node can have only sixteen queries open.
const MAX_CONCURRENT_SPREAD_QUERIES: usize = 4;
/// The query parameters of a request that lists the instances of all services.
const INSTANCE_FILTER_PARAMS: &[&str] = &["live", "health", "service", "id", "tag", "node", "zone", "wait"];
/// The parameters with which other stores read many keys at once.
const REFUSED_READ_PARAMS: &[&str] = &["keys", "prefix", "recurse", "recursive"];

const SHARED: Need = Need::Right(Area::Shared);
const KEYS: Need = Need::Right(Area::Keys);
const COUNTERS: Need = Need::Right(Area::Counters);
const MESSAGES: Need = Need::Right(Area::Messages);
const SERVICES: Need = Need::Right(Area::Services);

/// Returns what a request needs whose handler is mounted at `mount_path`.
pub(crate) fn need_of(method: &Method, mount_path: Option<&str>) -> Need {
    static ROUTES: LazyLock<Vec<Route>> =
        LazyLock::new(|| all_routes().into_iter().filter(|route| route.need != Need::default()).collect());
    let is_match = |route: &&Route| {
        method.as_str().eq_ignore_ascii_case(route.method)
            && mount_path.is_some_and(|path| route.axum_mount_paths.contains(&path))
    };
    ROUTES.iter().find(is_match).map(|route| route.need).unwrap_or_default()
}

/// Returns all routes except the web UI's assets.
pub(super) fn all_routes() -> Vec<Route> {
    [
        agent_routes(),
        member_routes(),
        kv_routes(),
        shared_routes(),
        counter_routes(),
        topic_routes(),
        service_routes(),
        instance_routes(),
        keyring_routes(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn agent_routes() -> Vec<Route> {
    vec![
        documentation_only_route("/", "Serves the web UI, unless the `ui` setting is off")
            .scope(Scope::Probe)
            .returns_text("text/html")
            .may_fail_with(&[NoSuchRoute]),
        get(exempt_paths::OPENAPI_PATH, openapi::get_document, "Returns this OpenAPI description of the API")
            .scope(Scope::Probe)
            .returns_json::<serde_json::Map<String, serde_json::Value>>(),
        get("/v1/status", get_status, "Returns this node's health and any warnings")
            .with_concurrency_limit(MAX_CONCURRENT_NODE_LISTINGS)
            .returns_json::<StatusBody>(),
        get(
            "/v1/maintenance",
            node_maintenance::get_node_maintenance,
            "Returns whether this node is in maintenance",
        )
        .refuses_params(&["id", "service"])
        .returns_json::<NodeMaintenanceBody>(),
        put(
            "/v1/maintenance",
            node_maintenance::set_node_maintenance,
            "Turns maintenance mode on or off for this node and all its instances; the body is `on` or `off`",
        )
        .query_params::<node_maintenance::MaintenanceParams>()
        .accepts_bytes()
        .strict()
        .returns_json::<NodeMaintenanceBody>()
        .may_fail_with(&[InvalidService, RateLimited, InsufficientStorage, NodeLeaving]),
        post(
            "/v1/join",
            join::join_cluster,
            "Makes this node join the cluster at the `addresses` in the JSON body. The status is 200 even if \
             none answers, so check `joined`",
        )
        .with_concurrency_limit(MAX_CONCURRENT_JOINS)
        .accepts_json::<JoinRequestBody>()
        .returns_json::<JoinBody>()
        .may_fail_with(&[NodeLeaving]),
        post("/v1/reload", reload::reload_config, "Reloads the agent's configuration")
            .returns_json::<ReloadBody>()
            .may_fail_with(&[ReloadFailed, NodeLeaving]),
        post("/v1/restart", restart::restart, "Restarts the agent, without leaving the cluster")
            .strict()
            .returns_json::<RestartBody>()
            .may_fail_with(&[RestartRefused, NodeLeaving]),
        post("/v1/leave", leave_cluster, "Makes this node leave the cluster gracefully, and stops the agent")
            .refuses_params(&["id", "service"])
            .returns_json::<LeaveResponseBody>(),
        get("/metrics", metrics::get_metrics, "Returns the agent's metrics in Prometheus format")
            .with_concurrency_limit(MAX_CONCURRENT_NODE_LISTINGS)
            .scope(Scope::Probe)
            .returns_text("text/plain")
            .returns_text("application/openmetrics-text"),
        get("/livez", livez, "Liveness probe: returns 200 as long as the agent is responsive")
            .scope(Scope::Probe)
            .returns_json::<OkBody>(),
        get("/readyz", readyz, "Readiness probe: returns 200 unless this agent is starting or stopping")
            .scope(Scope::Probe)
            .returns_json::<OkBody>()
            .may_fail_with(&[NotJoined, NodeLeaving]),
    ]
}

fn member_routes() -> Vec<Route> {
    vec![
        get("/v1/members", members::list_members, "Lists the nodes of the cluster with their states")
            .with_concurrency_limit(MAX_CONCURRENT_NODE_LISTINGS)
            .query_params::<members::MemberFilter>()
            .scope(Scope::Cluster).returns_json::<Vec<KnownOrForgottenMember>>(),
        get("/v1/members/{name}", members::get_member, "Returns the state and address of one node")
            .with_concurrency_limit(MAX_CONCURRENT_NODE_LISTINGS)
            .returns_json::<MemberBody>()
            .may_fail_with(&[NoSuchNode]),
        delete(
            "/v1/members/{name}",
            members::remove_member,
            "Removes a node that is no longer live from the member list of every node",
        )
        .refuses_params(&["live", "state", "tag", "zone"]).returns_json::<RemovedNodeBody>()
        .may_fail_with(&[NoSuchNode, NodeStillLive]),
        get(
            "/v1/members/{name}/history",
            member_diagnostics::get_member_history,
            "Returns a node's state changes during the last 24 hours",
        )
        .query_params::<timeline::TimelineParams>().restrict_query_params(&["since"]).scope(Scope::Cluster).returns_json::<Vec<NodeChangeBody>>()
        .may_fail_with(&[NoSuchNode]),
        get(
            "/v1/views",
            member_diagnostics::get_cluster_views,
            "Queries every node, at most once a second, for the state in which it sees each other node",
        )
        .scope(Scope::Cluster).returns_json::<ClusterViewsBody>(),
        get(
            "/v1/timeline",
            timeline::get_timeline,
            "Returns recent state changes of nodes and service instances, and write counts over time",
        )
        .query_params::<timeline::TimelineParams>()
        .scope(Scope::Cluster).returns_json::<TimelineBody>(),
        get(
            "/v1/exchanges",
            gossip_exchanges::list_recent_exchanges,
            "Lists the gossip exchanges that this node started in the last 30 seconds. They are recorded only \
             while a client requests this route at least every ten seconds",
        )
        .returns_json::<Vec<ExchangeBody>>(),
    ]
}

fn kv_routes() -> Vec<Route> {
    vec![
        post(
            "/v1/trace/{key}",
            propagation_trace::trace_write_propagation,
            "Sets a key on this node, and measures how long the update takes to reach each other node",
        )
        .mounted_at(&["/v1/trace/", "/v1/trace/{*key}"])
        .needs(KEYS)
        .query_params::<propagation_trace::TraceParams>()
        .with_preconditions()
        .accepts_bytes()
        .strict()
        .returns_json::<TraceBody>()
        .may_fail_with(KEY_WRITE_PROBLEM_KINDS),
        get("/v1/kv", list_keys, "Lists keys and their values, grouped by the node that they belong to")
            .with_concurrency_limit(MAX_CONCURRENT_KEY_LISTINGS)
            .query_params::<KeyFilter>()
            .scope(Scope::Cluster)
            .returns_json::<Vec<NodeStateBody>>()
            .may_fail_with(&[NoSuchNode]),
        get(
            "/v1/kv/{owner}/{key}",
            read::get_key,
            "Returns a key's value, optionally blocking until the key changes",
        )
        .mounted_at(&["/v1/kv/{*target}"])
        .query_params::<read::ReadParams>()
        .with_preconditions()
        .with_etag()
        .refuses_params(REFUSED_READ_PARAMS)
        .returns_json::<KeyEntryBody>()
        .returns_bytes()
        .may_fail_with(&[InvalidKey, NoSuchNode, NoSuchKey, Overloaded, NodeLeaving]),
        put("/v1/kv/{owner}/{key}", write::put_key, "Sets a key's value to the request body")
            .needs(KEYS)
            .mounted_at(&["/v1/kv/{*target}"])
            .query_params::<write::WriteParams>()
            .with_preconditions()
            .with_etag()
            .accepts_bytes()
            .strict()
            .returns_json::<WriteReceiptBody>()
            .may_fail_with(KEY_WRITE_PROBLEM_KINDS)
            .may_fail_with(REMOTE_KEY_WRITE_PROBLEM_KINDS),
        delete("/v1/kv/{owner}/{key}", write::delete_key, "Deletes a key")
            .needs(KEYS)
            .mounted_at(&["/v1/kv/{*target}"])
            .query_params::<write::WriteParams>()
            .restrict_query_params(&["wait"])
            .with_preconditions()
            .with_etag()
            .strict()
            .returns_json::<WriteReceiptBody>()
            .may_fail_with(KEY_WRITE_PROBLEM_KINDS)
            .may_fail_with(REMOTE_KEY_WRITE_PROBLEM_KINDS)
            .may_fail_with(&[NoSuchKey]),
        get(
            "/v1/events",
            event_stream::stream_events,
            "Streams the current nodes and keys, followed by every change, as server-sent events",
        )
        .query_params::<EventFilter>()
        .scope(Scope::Cluster)
        .returns_events::<EventBody>()
        .may_fail_with(&[Overloaded]),
    ]
}

fn shared_routes() -> Vec<Route> {
    const KEY_PATHS: &[&str] = &["/v1/shared/", "/v1/shared/{*key}"];
    let write = |route: Route| {
        route
            .mounted_at(KEY_PATHS)
            .query_params::<shared::SharedWriteParams>()
            .needs(SHARED)
            .strict()
            .returns_json::<SharedWriteBody>()
            .may_be_unconfirmed()
            .may_fail_with(&[InvalidKey, WriteRefused, InsufficientStorage, SharedKeysUnknown, NodeLeaving])
    };
    vec![
        get(
            "/v1/shared",
            shared::listing::list_shared_keys,
            "Lists shared keys, optionally blocking until one changes",
        )
        .query_params::<shared::listing::SharedListParams>()
        .scope(Scope::Cluster)
        .refuses_params(&["after"])
        .returns_json::<SharedListBody>()
        .may_fail_with(&[SharedKeysUnknown, Overloaded, NodeLeaving]),
        post(
            "/v1/shared",
            shared::import::import_shared_keys,
            "Sets several shared keys in one step, or none",
        )
        .query_params::<shared::import::SharedImportParams>()
        .needs(Need::RightOrPreview(Area::Shared))
        .strict()
        .with_concurrency_limit(MAX_CONCURRENT_IMPORTS)
        .accepts_json::<SharedImportBody>()
        .returns_json::<SharedImportResultBody>()
        .may_be_unconfirmed()
        .may_fail_with(&[WriteRefused, InsufficientStorage, SharedKeysUnknown, NodeLeaving]),
        delete(
            "/v1/shared",
            shared::delete_shared_prefix,
            "Deletes the shared keys under a prefix in one step",
        )
        .query_params::<shared::SharedPrefixDeletionParams>()
        .needs(SHARED)
        .strict()
        .returns_json::<SharedPrefixDeletionBody>()
        .may_be_unconfirmed()
        .may_fail_with(&[WriteRefused, InsufficientStorage, SharedKeysUnknown, NodeLeaving]),
        get(
            "/v1/spread",
            shared::spread::get_spread,
            "Asks every live node whether it has the same shared keys under a prefix as this one",
        )
        .with_concurrency_limit(MAX_CONCURRENT_SPREAD_QUERIES)
        .query_params::<shared::spread::SpreadParams>()
        .scope(Scope::Cluster)
        .strict()
        .returns_json::<SharedSpreadBody>()
        .may_fail_with(&[SharedKeysUnknown, RateLimited, InsufficientStorage, NodeLeaving]),
        get("/v1/shared/{key}", shared::get_shared_key, "Returns a shared key, with who wrote it and when")
            .mounted_at(KEY_PATHS)
            .query_params::<shared::SharedReadParams>()
            .refuses_params(&["index", "keys", "prefix", "recurse", "recursive"])
            .returns_json::<SharedKeyBody>()
            .returns_bytes()
            .may_fail_with(&[InvalidKey, NoSuchKey, SharedKeysUnknown, Overloaded, NodeLeaving]),
        write(put("/v1/shared/{key}", shared::put_shared_key, "Sets a shared key to the request body"))
            .accepts_bytes(),
        write(delete("/v1/shared/{key}", shared::delete_shared_key, "Deletes a shared key"))
            .restrict_query_params(&["wait"]),
    ]
}

fn counter_routes() -> Vec<Route> {
    let routes = [
        post(
            "/v1/counters/{key}",
            counters::increment_counter,
            "Adds to an expiring counter, and returns its new value",
        )
        .query_params::<counters::IncrementParams>()
        .needs(COUNTERS)
        .returns_json::<CounterBody>()
        .may_fail_with(&[OverLimit]),
        get(
            "/v1/counters/{key}",
            counters::get_counter,
            "Returns a counter, which is zero if it does not exist",
        )
        .refuses_params(&["keys", "prefix", "raw", "recurse", "recursive", "ttl", "wait"])
        .returns_json::<CounterBody>(),
        delete("/v1/counters/{key}", counters::clear_counter, "Sets a counter to zero on all nodes")
            .needs(COUNTERS)
            .returns_json::<ClearedCounterBody>()
            .may_be_unconfirmed(),
    ];
    let complete = |route: Route| {
        route
            .mounted_at(&["/v1/counters/", "/v1/counters/{*key}"])
            .strict()
            .may_fail_with(&[InvalidKey, NodeLeaving])
    };
    routes.map(complete).into()
}

fn topic_routes() -> Vec<Route> {
    vec![
        get("/v1/topics", topics::list_topics, "Lists the topics on which nodes have published messages")
            .query_params::<topics::TopicFilter>()
            .scope(Scope::Cluster)
            .returns_json::<Vec<TopicBody>>(),
        get(
            "/v1/topics/{topic}",
            topics::subscribe,
            "Subscribes to a topic, and streams its messages as server-sent events",
        )
        .query_params::<topics::SubscribeParams>()
        .scope(Scope::Cluster)
        .strict()
        .returns_events::<DeliveryBody>()
        .may_fail_with(&[Overloaded]),
        post("/v1/topics/{topic}", topics::publish, "Publishes the request body as a message on a topic")
            .needs(MESSAGES)
            .accepts_bytes()
            .refuses_params(&["service", "tag", "zone"])
            .returns_json::<PublishReceiptBody>()
            .may_fail_with(&[RateLimited, InsufficientStorage, NodeLeaving]),
        post(
            "/v1/topics/{topic}/query",
            topics::send_query,
            "Sends the request body as a query to a topic's subscribers, and collects their replies",
        )
        .query_params::<topics::TopicQueryParams>()
        .needs(MESSAGES)
        .accepts_bytes()
        .scope(Scope::Cluster)
        .strict()
        .returns_json::<QueryResultBody>()
        .may_fail_with(&[RateLimited, InsufficientStorage, NodeLeaving]),
        post(
            "/v1/topics/{topic}/answers/{query}",
            topics::answer_query,
            "Sends the request body as the reply to a query received on a topic",
        )
        .needs(MESSAGES)
        .accepts_bytes()
        .returns_json::<OkBody>()
        .may_fail_with(&[QueryExpired]),
    ]
}

fn service_routes() -> Vec<Route> {
    vec![
        get("/v1/services", services::list_all_instances, "Lists the instances of all services")
            .query_params::<services::ServiceParams>()
            .restrict_query_params(INSTANCE_FILTER_PARAMS)
            .with_preconditions()
            .with_etag()
            .scope(Scope::Cluster)
            .refuses_params(&["checks"])
            .strict()
            .returns_json::<Vec<InstanceBody>>()
            .may_fail_with(&[InvalidService, Overloaded, NodeLeaving]),
        get("/v1/services/{name}", services::list_service_instances, "Lists the instances of a service")
            .query_params::<services::ServiceParams>()
            .restrict_query_params(&["live", "health", "id", "tag", "node", "zone", "wait", "checks"])
            .with_preconditions()
            .with_etag()
            .scope(Scope::Cluster)
            .strict()
            .returns_json::<Vec<InstanceWithHealthCheck>>()
            .may_fail_with(&[
                InvalidService,
                AmbiguousService,
                Overloaded,
                NodeLeaving,
                RateLimited,
                InsufficientStorage,
            ]),
        get(
            "/v1/route/{key}",
            key_routing::list_key_assignees,
            "Lists the nodes that rendezvous hashing assigns to a key, such as a cache key, in \
             order of preference. An agent that is cut off keeps its last mapping, and adds a `warning`",
        )
        .mounted_at(&["/v1/route/{*key}"])
        .query_params::<services::ServiceParams>()
        .restrict_query_params(&["n", "service", "live", "tag", "node", "zone"])
        .scope(Scope::Cluster)
        .strict()
        .returns_json::<Vec<KeyAssigneeBody>>()
        .may_fail_with(&[InvalidService, AmbiguousService, NoSuchService, NodeLeaving]),
        get(
            "/v1/sd/prometheus",
            prometheus_discovery::list_targets,
            "Lists scrape targets for Prometheus HTTP service discovery",
        )
        .query_params::<services::ServiceParams>()
        .restrict_query_params(&["service", "live", "health", "id", "tag", "node", "zone"])
        .scope(Scope::Cluster)
        .returns_json::<Vec<prometheus_discovery::TargetGroup>>()
        .may_fail_with(&[AmbiguousService, NodeLeaving]),
        documentation_only_route(
            "/v1/services/{name}/pick",
            "Uses load balancing to pick the service instance that should receive the next request",
        )
        .query_params::<services::ServiceParams>()
        .restrict_query_params(&["by", "live", "tag", "node", "zone"])
        .scope(Scope::Cluster)
        .strict()
        .returns_json::<InstanceBody>()
        .may_fail_with(&[
            InvalidService,
            AmbiguousService,
            NoSuchService,
            NoLiveInstance,
            NodeLeaving,
        ]),
    ]
}

fn instance_routes() -> Vec<Route> {
    vec![
        get(
            "/v1/services/{name}/{id}",
            services::get_or_pick_instance,
            "Returns a service instance registered on this node, including its health check",
        )
        .returns_json::<InstanceBody>()
        .may_fail_with(&[InvalidService, NoSuchService]),
        put(
            "/v1/services/{name}/{id}",
            services::register_instance,
            "Registers a service instance on this node; with an empty body, sends a heartbeat for \
             the instance's TTL check",
        )
        .accepts_json::<ServiceDefinition>()
        .needs(SERVICES)
        .returns_json::<InstanceBody>()
        .may_fail_with(REGISTRATION_PROBLEM_KINDS)
        .may_fail_with(&[InstanceIdTaken]),
        delete(
            "/v1/services/{name}/{id}",
            services::deregister_instance,
            "Deregisters a service instance from this node",
        )
        .needs(SERVICES)
        .refuses_params(&["live", "state", "tag", "zone"])
        .returns_json::<InstanceName>()
        .may_fail_with(REGISTRATION_PROBLEM_KINDS),
        put(
            "/v1/services/{name}/{id}/maintenance",
            services::set_maintenance,
            "Turns maintenance mode on or off for a service instance; the body is `on` or `off`",
        )
        .needs(SERVICES)
        .accepts_bytes()
        .refuses_params(&["live", "state", "tag", "zone"])
        .returns_json::<InstanceBody>()
        .may_fail_with(REGISTRATION_PROBLEM_KINDS),
        post(
            "/v1/services/{name}/{id}/drain",
            instance_drain::drain_instance,
            "Drains a service instance (takes it out of service until its process has restarted), \
             and waits for the other nodes to confirm",
        )
        .query_params::<instance_drain::DrainParams>()
        .needs(SERVICES)
        .strict()
        .returns_json::<DrainResultBody>()
        .may_fail_with(REGISTRATION_PROBLEM_KINDS),
        put(
            "/v1/services/{name}/{id}/load",
            services::report_load,
            "Reports how many requests a service instance is handling, for use in load balancing",
        )
        .needs(SERVICES)
        .accepts_bytes()
        .returns_json::<InstanceName>()
        .may_fail_with(REGISTRATION_PROBLEM_KINDS),
    ]
}

fn keyring_routes() -> Vec<Route> {
    vec![
        get("/v1/keyring", keyring::list_keyrings, "Lists the encryption keys of each node")
            .query_params::<keyring::KeyringFilter>()
            .scope(Scope::Cluster)
            .returns_json::<Vec<KeyringBody>>(),
        put(
            "/v1/keyring",
            keyring::install_encryption_keys,
            "Installs new encryption keys on all nodes; the body is the contents of a key file",
        )
        .accepts_bytes()
        .scope(Scope::Cluster)
        .returns_json::<Vec<KeyringBody>>()
        .may_fail_with(KEYRING_PROBLEM_KINDS),
        put(
            "/v1/keyring/{key}",
            keyring::activate_encryption_key,
            "Makes all nodes encrypt gossip with the encryption key that has the given fingerprint",
        )
        .query_params::<keyring::ForceParams>()
        .scope(Scope::Cluster)
        .returns_json::<Vec<KeyringBody>>()
        .may_fail_with(KEYRING_PROBLEM_KINDS),
        delete(
            "/v1/keyring/{key}",
            keyring::remove_encryption_key,
            "Removes the encryption key that has the given fingerprint from all nodes",
        )
        .query_params::<keyring::ForceParams>()
        .scope(Scope::Cluster)
        .returns_json::<Vec<KeyringBody>>()
        .may_fail_with(KEYRING_PROBLEM_KINDS),
    ]
}

/// Builds the router from the route table, plus the web UI if it is enabled.
pub(crate) fn router(is_ui_enabled: bool) -> Router<Arc<AppState>> {
    let ui_router = if is_ui_enabled { ui::routes() } else { Router::new() };
    let ui_router = ui_router.layer(map_request(limit_ignored_body));
    all_routes().into_iter().fold(ui_router, Route::add_to_router)
}

/// Builds a router of the metrics and the probes alone.
pub(crate) fn monitoring_router() -> Router<Arc<AppState>> {
    let routes = all_routes().into_iter().filter(|route| exempt_paths::is_monitoring_path(route.path));
    routes.fold(Router::new(), Route::add_to_router)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn router_paths_match_the_route_table() {
        // A router exposes its paths only through `Debug`. The output includes axum's own fallback path.
        let router_debug = format!("{:?}", router(true));
        let paths =
            router_debug.split('"').filter(|part| part.starts_with('/') && !part.ends_with("fallback}"));
        let paths = paths.filter(|path| !path.starts_with("/ui/"));
        let routes = all_routes();
        let table_paths = routes.iter().flat_map(|route| route.axum_mount_paths.iter().copied()).chain(["/"]);
        assert_eq!(paths.collect::<BTreeSet<_>>(), table_paths.collect::<BTreeSet<_>>());
    }
}
