//! The table of all routes: who answers each, what it takes, and what it answers. The router and `/openapi.json` follow from it.

use std::sync::Arc;

use axum::Router;
use tidings_api::body::{
    AssignedNodeBody, InstanceBody, InstanceName, KeyEntryBody, KeyringBody, KnownOrForgottenMember,
    LeaveResponseBody, MemberBody, NodeStateBody, RemovedNodeBody, StatusBody, WriteReceiptBody,
};
use tidings_api::check::InstanceWithCheck;
use tidings_api::drain::DrainResultBody;
use tidings_api::event::EventBody;
use tidings_api::timeline::{NodeChangeBody, TimelineBody};
use tidings_api::topics::{DeliveryBody, PublishReceiptBody, QueryResultBody, TopicBody};
use tidings_api::trace::TraceBody;
use tidings_api::views::ClusterViewsBody;

use crate::http::exchanges::{self, ExchangeBody};
use crate::http::node::{KeyFilter, OkBody, get_status, leave_cluster, list_keys, livez, readyz};
use crate::http::problem::ProblemKind::{
    self, Alone, BadKey, BadService, Conflict, Crowded, Leaving, LockedOut, NoAnswer, NoRoom, NoSuchKey,
    NoSuchNode, NoSuchRoute, NoSuchService, NoneLive, QueryOver, Refused, StillLive, TooFast,
};
use crate::http::route::{Route, delete, documented_only, get, post, put};
use crate::http::state::AppState;
use crate::http::{
    diagnostics, drain, events, keyring, kv_read, kv_write, members, metrics, openapi, paths, prometheus_sd,
    services, timeline, topics, trace, ui,
};
use crate::services::ServiceDefinition;

/// Why a key can't be written, whoever owns it.
const WRITE_PROBLEMS: &[ProblemKind] = &[BadKey, Conflict, TooFast, NoRoom, Leaving];
/// Why the owner of a key does not write it.
const REMOTE_WRITE_PROBLEMS: &[ProblemKind] = &[NoSuchNode, Refused, NoAnswer];
/// Why an instance of this node can't be changed.
const REGISTRATION_PROBLEMS: &[ProblemKind] = &[BadService, NoSuchService, TooFast, NoRoom, Leaving];
/// Why keys between nodes can't be changed.
const KEYRING_PROBLEMS: &[ProblemKind] = &[Refused, NoSuchKey, LockedOut];
/// How many listings of keys are built at once. One keeps a worker thread busy, and the other has to stay free for gossip.
const MAX_CONCURRENT_KEY_LISTINGS: usize = 1;
/// How many requests of one route may hold a list of all nodes at once.
const MAX_CONCURRENT_NODE_LISTINGS: usize = 4;
/// What chooses among instances.
const INSTANCE_FILTER_PARAMS: &[&str] = &["live", "tag", "node", "zone", "wait"];

/// All routes but the files of the page.
pub(super) fn all_routes() -> Vec<Route> {
    [
        agent_routes(),
        member_routes(),
        kv_routes(),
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
        documented_only("/", "Serves the web page, unless the setting `ui` is off")
            .returns_text("text/html")
            .may_fail_with(&[NoSuchRoute]),
        get(paths::OPENAPI_PATH, openapi::get_document, "Describes all routes")
            .returns_json::<serde_json::Map<String, serde_json::Value>>(),
        get("/v1/status", get_status, "Returns the health of the node")
            .with_concurrency_limit(MAX_CONCURRENT_NODE_LISTINGS)
            .returns_json::<StatusBody>(),
        post("/v1/leave", leave_cluster, "Makes the node leave the cluster, and stops the agent")
            .returns_json::<LeaveResponseBody>(),
        get("/metrics", metrics::get_metrics, "Returns metrics for Prometheus")
            .with_concurrency_limit(MAX_CONCURRENT_NODE_LISTINGS)
            .returns_text("text/plain")
            .returns_text("application/openmetrics-text"),
        get("/livez", livez, "Returns 200 as long as the agent answers").returns_json::<OkBody>(),
        get("/readyz", readyz, "Returns 200 once the node has joined its cluster")
            .returns_json::<OkBody>()
            .may_fail_with(&[Alone, Leaving]),
    ]
}

fn member_routes() -> Vec<Route> {
    vec![
        get("/v1/members", members::list_members, "Lists the nodes")
            .with_concurrency_limit(MAX_CONCURRENT_NODE_LISTINGS)
            .query_params::<members::MemberFilter>()
            .returns_json::<Vec<KnownOrForgottenMember>>(),
        get("/v1/members/{name}", members::get_member, "Returns one node")
            .with_concurrency_limit(MAX_CONCURRENT_NODE_LISTINGS)
            .returns_json::<MemberBody>()
            .may_fail_with(&[NoSuchNode]),
        delete("/v1/members/{name}", members::remove_member, "Makes all nodes forget a node that is gone")
            .returns_json::<RemovedNodeBody>()
            .may_fail_with(&[NoSuchNode, StillLive]),
        get(
            "/v1/members/{name}/history",
            diagnostics::get_member_history,
            "Returns the changes of a node in the last day",
        )
        .returns_json::<Vec<NodeChangeBody>>()
        .may_fail_with(&[NoSuchNode]),
        get("/v1/views", diagnostics::get_views, "Asks all nodes how they see each other")
            .returns_json::<ClusterViewsBody>(),
        get(
            "/v1/timeline",
            timeline::get_timeline,
            "Returns the last changes of nodes and instances, and counts of writes",
        )
        .query_params::<timeline::TimelineParams>()
        .returns_json::<TimelineBody>(),
        get(
            "/v1/exchanges",
            exchanges::list_recent_exchanges,
            "Lists the exchanges that the node began lately",
        )
        .returns_json::<Vec<ExchangeBody>>(),
    ]
}

fn kv_routes() -> Vec<Route> {
    vec![
        post(
            "/v1/trace/{key}",
            trace::trace_write,
            "Sets a key of this node, and measures when each node has it",
        )
        .mounted_at(&["/v1/trace/", "/v1/trace/{*key}"])
        .query_params::<trace::TraceParams>()
        .with_preconditions()
        .accepts_bytes()
        .returns_json::<TraceBody>()
        .may_fail_with(WRITE_PROBLEMS),
        get("/v1/kv", list_keys, "Lists keys")
            .with_concurrency_limit(MAX_CONCURRENT_KEY_LISTINGS)
            .query_params::<KeyFilter>()
            .returns_json::<Vec<NodeStateBody>>()
            .may_fail_with(&[NoSuchNode]),
        get("/v1/kv/{owner}/{key}", kv_read::get_key, "Returns a key, now or once it changes")
            .mounted_at(&["/v1/kv/{*target}"])
            .query_params::<kv_read::ReadParams>()
            .with_preconditions()
            .with_etag()
            .returns_json::<KeyEntryBody>()
            .returns_bytes()
            .may_fail_with(&[BadKey, NoSuchNode, NoSuchKey, Crowded, Leaving]),
        put("/v1/kv/{owner}/{key}", kv_write::put_key, "Sets a key to the body of the request")
            .mounted_at(&["/v1/kv/{*target}"])
            .query_params::<kv_write::WriteParams>()
            .with_preconditions()
            .with_etag()
            .accepts_bytes()
            .returns_json::<WriteReceiptBody>()
            .may_fail_with(WRITE_PROBLEMS)
            .may_fail_with(REMOTE_WRITE_PROBLEMS),
        delete("/v1/kv/{owner}/{key}", kv_write::delete_key, "Deletes a key")
            .mounted_at(&["/v1/kv/{*target}"])
            .query_params::<kv_write::WriteParams>()
            .only_query_params(&["wait"])
            .with_preconditions()
            .with_etag()
            .returns_json::<WriteReceiptBody>()
            .may_fail_with(WRITE_PROBLEMS)
            .may_fail_with(REMOTE_WRITE_PROBLEMS)
            .may_fail_with(&[NoSuchKey]),
        get("/v1/events", events::stream_events, "Sends the present state, and then each change")
            .query_params::<events::EventFilter>()
            .returns_events::<EventBody>()
            .may_fail_with(&[Crowded]),
    ]
}

fn topic_routes() -> Vec<Route> {
    vec![
        get("/v1/topics", topics::list_topics, "Lists the topics on which nodes have published")
            .returns_json::<Vec<TopicBody>>(),
        get("/v1/topics/{topic}", topics::subscribe, "Sends each message on a topic")
            .query_params::<topics::SubscribeParams>()
            .returns_events::<DeliveryBody>()
            .may_fail_with(&[Crowded]),
        post("/v1/topics/{topic}", topics::publish, "Publishes the body of the request")
            .accepts_bytes()
            .returns_json::<PublishReceiptBody>()
            .may_fail_with(&[TooFast, NoRoom, Leaving]),
        post("/v1/topics/{topic}/query", topics::send_query, "Asks all subscribers the question in the body")
            .query_params::<topics::TopicQueryParams>()
            .accepts_bytes()
            .returns_json::<QueryResultBody>()
            .may_fail_with(&[TooFast, NoRoom, Leaving]),
        post("/v1/topics/{topic}/answers/{query}", topics::answer_query, "Answers a query")
            .accepts_bytes()
            .returns_json::<OkBody>()
            .may_fail_with(&[QueryOver]),
    ]
}

fn service_routes() -> Vec<Route> {
    vec![
        get("/v1/services", services::list_all_instances, "Lists the instances of all services")
            .query_params::<services::ServiceParams>()
            .only_query_params(INSTANCE_FILTER_PARAMS)
            .with_preconditions()
            .with_etag()
            .returns_json::<Vec<InstanceBody>>()
            .may_fail_with(&[BadService, Crowded, Leaving]),
        get("/v1/services/{name}", services::list_service_instances, "Lists the instances of a service")
            .query_params::<services::ServiceParams>()
            .only_query_params(&["live", "tag", "node", "zone", "wait", "checks"])
            .with_preconditions()
            .with_etag()
            .returns_json::<Vec<InstanceWithCheck>>()
            .may_fail_with(&[BadService, Crowded, Leaving, TooFast, NoRoom]),
        get(
            "/v1/route/{key}",
            services::list_assigned_nodes,
            "Lists the nodes that a text is assigned to, in order of preference",
        )
        .mounted_at(&["/v1/route/{*key}"])
        .query_params::<services::ServiceParams>()
        .only_query_params(&["n", "service", "live", "tag", "node", "zone"])
        .returns_json::<Vec<AssignedNodeBody>>()
        .may_fail_with(&[BadService, NoSuchService]),
        get("/v1/sd/prometheus", prometheus_sd::list_targets, "Lists targets for Prometheus")
            .query_params::<services::ServiceParams>()
            .only_query_params(&["service", "tag", "live"])
            .returns_json::<Vec<prometheus_sd::TargetGroup>>(),
        documented_only("/v1/services/{name}/pick", "Chooses the instance to ask next")
            .query_params::<services::ServiceParams>()
            .only_query_params(&["by", "tag", "node", "zone"])
            .returns_json::<InstanceBody>()
            .may_fail_with(&[BadService, NoSuchService, NoneLive]),
    ]
}

fn instance_routes() -> Vec<Route> {
    vec![
        get("/v1/services/{name}/{id}", services::get_or_pick_instance, "Returns an instance of this node, with its check")
            .returns_json::<InstanceBody>()
            .may_fail_with(&[BadService, NoSuchService]),
        put(
            "/v1/services/{name}/{id}",
            services::register_instance,
            "Registers an instance at this node; an empty body is a heartbeat",
        )
        .accepts_json::<ServiceDefinition>()
        .returns_json::<InstanceBody>()
        .may_fail_with(REGISTRATION_PROBLEMS),
        delete("/v1/services/{name}/{id}", services::deregister_instance, "Deregisters an instance")
            .returns_json::<InstanceName>()
            .may_fail_with(REGISTRATION_PROBLEMS),
        put(
            "/v1/services/{name}/{id}/maintenance",
            services::set_maintenance,
            "Switches the maintenance of an instance `on` or `off`",
        )
        .accepts_bytes()
        .returns_json::<InstanceBody>()
        .may_fail_with(REGISTRATION_PROBLEMS),
        post(
            "/v1/services/{name}/{id}/drain",
            drain::drain_instance,
            "Takes an instance out of service until it has ended and is back, and waits until all nodes know it",
        )
        .query_params::<drain::DrainParams>()
        .returns_json::<DrainResultBody>()
        .may_fail_with(REGISTRATION_PROBLEMS),
        put(
            "/v1/services/{name}/{id}/load",
            services::report_load,
            "Sets the number of open requests of an instance",
        )
        .accepts_bytes()
        .returns_json::<InstanceName>()
        .may_fail_with(REGISTRATION_PROBLEMS),
    ]
}

fn keyring_routes() -> Vec<Route> {
    vec![
        get("/v1/keyring", keyring::list_keyrings, "Lists the encryption keys of each node")
            .returns_json::<Vec<KeyringBody>>(),
        put(
            "/v1/keyring",
            keyring::install_keys,
            "Installs the keys of a key file, given as the body, on all nodes",
        )
        .accepts_bytes()
        .returns_json::<Vec<KeyringBody>>()
        .may_fail_with(KEYRING_PROBLEMS),
        put(
            "/v1/keyring/{key}",
            keyring::use_key,
            "Makes all nodes encrypt with the key of this fingerprint",
        )
        .query_params::<keyring::ForceParams>()
        .returns_json::<Vec<KeyringBody>>()
        .may_fail_with(KEYRING_PROBLEMS),
        delete(
            "/v1/keyring/{key}",
            keyring::remove_key,
            "Removes the key of this fingerprint from all nodes",
        )
        .query_params::<keyring::ForceParams>()
        .returns_json::<Vec<KeyringBody>>()
        .may_fail_with(KEYRING_PROBLEMS),
    ]
}

/// Has each route answered by its handler.
pub(super) fn router(has_page: bool) -> Router<Arc<AppState>> {
    let page = if has_page { ui::routes() } else { Router::new() };
    all_routes().into_iter().fold(page, Route::add_to_router)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_path_of_the_router_is_in_the_table() {
        // A router tells its paths in no other way. It has one of its own, for all that it does not know.
        let text = format!("{:?}", router(true));
        let paths = text.split('"').filter(|part| part.starts_with('/') && !part.ends_with("fallback}"));
        let paths = paths.filter(|path| !path.starts_with("/ui/"));
        let all = all_routes();
        let named = all.iter().flat_map(|route| route.router_paths.iter().copied()).chain(["/"]);
        assert_eq!(paths.collect::<BTreeSet<_>>(), named.collect::<BTreeSet<_>>());
    }
}
