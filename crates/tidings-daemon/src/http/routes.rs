//! The table of all routes: who answers each, what it takes, and what it answers. The router and `/openapi.json` follow from it.

use std::sync::Arc;

use axum::Router;
use tidings_api::body::{
    AnyMember, EntryBody, HolderBody, InstanceBody, InstanceName, LeftBody, MemberBody, PlaceBody,
    RemovedBody, StateBody, StatusBody, WrittenBody,
};
use tidings_api::check::InstanceWithCheck;
use tidings_api::drain::DrainedBody;
use tidings_api::event::EventBody;
use tidings_api::timeline::{ChangeBody, TimelineBody};
use tidings_api::topics::{AnswersBody, DeliveryBody, PublishedBody, TopicBody};
use tidings_api::trace::TraceBody;
use tidings_api::views::ViewsBody;

use crate::http::exchanges::{self, ExchangeBody};
use crate::http::node::{Well, Which, leave, livez, readyz, states, status};
use crate::http::problem::Kind::{
    self, Alone, BadKey, BadService, Conflict, Crowded, Leaving, LockedOut, NoAnswer, NoRoom, NoSuchKey,
    NoSuchNode, NoSuchRoute, NoSuchService, NoneLive, QueryOver, Refused, StillLive, TooFast,
};
use crate::http::route::{Route, delete, get, post, put, told};
use crate::http::state::Desk;
use crate::http::{
    discovery, drain, entry, events, insight, keyring, members, metrics, openapi, paths, services, timeline,
    topics, trace, ui, write,
};
use crate::services::Wanted;

/// Why a key can't be written, whoever owns it.
const UNWRITTEN: &[Kind] = &[BadKey, Conflict, TooFast, NoRoom, Leaving];
/// Why the owner of a key does not write it.
const UNGRANTED: &[Kind] = &[NoSuchNode, Refused, NoAnswer];
/// Why an instance of this node can't be changed.
const UNREGISTERED: &[Kind] = &[BadService, NoSuchService, TooFast, NoRoom, Leaving];
/// Why keys between nodes can't be changed.
const UNCHANGED: &[Kind] = &[Refused, NoSuchKey, LockedOut];
/// How many listings of keys are built at once. One keeps a worker thread busy, and the other has to stay free for gossip.
const KEY_LISTINGS: usize = 1;
/// How many requests of one route may hold a list of all nodes at once.
const NODE_LISTINGS: usize = 4;
/// What chooses among instances.
const CHOICE: &[&str] = &["live", "tag", "node", "zone", "wait"];

/// All routes but the files of the page.
pub(super) fn all() -> Vec<Route> {
    [
        about_agent(),
        about_nodes(),
        about_keys(),
        about_messages(),
        about_services(),
        about_instances(),
        about_encryption(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn about_agent() -> Vec<Route> {
    vec![
        told("/", "Serves the web page, unless the setting `ui` is off").text("text/html").or(&[NoSuchRoute]),
        get(paths::DOCUMENT_PATH, openapi::answer, "Describes all routes")
            .json::<serde_json::Map<String, serde_json::Value>>(),
        get("/v1/status", status, "Returns the health of the node")
            .throttled(NODE_LISTINGS)
            .json::<StatusBody>(),
        post("/v1/leave", leave, "Makes the node leave the cluster, and stops the agent").json::<LeftBody>(),
        get("/metrics", metrics::page, "Returns metrics for Prometheus")
            .throttled(NODE_LISTINGS)
            .text("text/plain")
            .text("application/openmetrics-text"),
        get("/livez", livez, "Returns 200 as long as the agent answers").json::<Well>(),
        get("/readyz", readyz, "Returns 200 once the node has joined its cluster")
            .json::<Well>()
            .or(&[Alone, Leaving]),
    ]
}

fn about_nodes() -> Vec<Route> {
    vec![
        get("/v1/members", members::all, "Lists the nodes")
            .throttled(NODE_LISTINGS)
            .query::<members::Whom>()
            .json::<Vec<AnyMember>>(),
        get("/v1/members/{name}", members::one, "Returns one node")
            .throttled(NODE_LISTINGS)
            .json::<MemberBody>()
            .or(&[NoSuchNode]),
        delete("/v1/members/{name}", members::remove, "Makes all nodes forget a node that is gone")
            .json::<RemovedBody>()
            .or(&[NoSuchNode, StillLive]),
        get("/v1/members/{name}/history", insight::history, "Returns the changes of a node in the last day")
            .json::<Vec<ChangeBody>>()
            .or(&[NoSuchNode]),
        get("/v1/views", insight::views, "Asks all nodes how they see each other").json::<ViewsBody>(),
        get(
            "/v1/timeline",
            timeline::tell,
            "Returns the last changes of nodes and instances, and counts of writes",
        )
        .query::<timeline::Asked>()
        .json::<TimelineBody>(),
        get("/v1/exchanges", exchanges::last, "Lists the exchanges that the node began lately")
            .json::<Vec<ExchangeBody>>(),
    ]
}

fn about_keys() -> Vec<Route> {
    vec![
        post("/v1/trace/{key}", trace::trace, "Sets a key of this node, and measures when each node has it")
            .at(&["/v1/trace/", "/v1/trace/{*key}"])
            .query::<trace::Asked>()
            .conditional()
            .bytes()
            .json::<TraceBody>()
            .or(UNWRITTEN),
        get("/v1/kv", states, "Lists keys")
            .throttled(KEY_LISTINGS)
            .query::<Which>()
            .json::<Vec<StateBody>>()
            .or(&[NoSuchNode]),
        get("/v1/kv/{owner}/{key}", entry::tell, "Returns a key, now or once it changes")
            .at(&["/v1/kv/{*target}"])
            .query::<entry::Asked>()
            .conditional()
            .tagged()
            .json::<EntryBody>()
            .data()
            .or(&[BadKey, NoSuchNode, NoSuchKey, Crowded, Leaving]),
        put("/v1/kv/{owner}/{key}", write::set, "Sets a key to the body of the request")
            .at(&["/v1/kv/{*target}"])
            .query::<write::Asked>()
            .conditional()
            .tagged()
            .bytes()
            .json::<WrittenBody>()
            .or(UNWRITTEN)
            .or(UNGRANTED),
        delete("/v1/kv/{owner}/{key}", write::delete, "Deletes a key")
            .at(&["/v1/kv/{*target}"])
            .query::<write::Asked>()
            .only(&["wait"])
            .conditional()
            .tagged()
            .json::<WrittenBody>()
            .or(UNWRITTEN)
            .or(UNGRANTED)
            .or(&[NoSuchKey]),
        get("/v1/events", events::follow, "Sends the present state, and then each change")
            .query::<events::Which>()
            .events::<EventBody>()
            .or(&[Crowded]),
    ]
}

fn about_messages() -> Vec<Route> {
    vec![
        get("/v1/topics", topics::all, "Lists the topics on which nodes have published")
            .json::<Vec<TopicBody>>(),
        get("/v1/topics/{topic}", topics::subscribe, "Sends each message on a topic")
            .query::<topics::How>()
            .events::<DeliveryBody>()
            .or(&[Crowded]),
        post("/v1/topics/{topic}", topics::publish, "Publishes the body of the request")
            .bytes()
            .json::<PublishedBody>()
            .or(&[TooFast, NoRoom, Leaving]),
        post("/v1/topics/{topic}/query", topics::query, "Asks all subscribers the question in the body")
            .query::<topics::Patience>()
            .bytes()
            .json::<AnswersBody>()
            .or(&[TooFast, NoRoom, Leaving]),
        post("/v1/topics/{topic}/answers/{query}", topics::answer, "Answers a query")
            .bytes()
            .json::<Well>()
            .or(&[QueryOver]),
    ]
}

fn about_services() -> Vec<Route> {
    vec![
        get("/v1/services", services::all, "Lists the instances of all services")
            .query::<services::Asked>()
            .only(CHOICE)
            .conditional()
            .tagged()
            .json::<Vec<InstanceBody>>()
            .or(&[BadService, Crowded, Leaving]),
        get("/v1/services/{name}", services::of_name, "Lists the instances of a service")
            .query::<services::Asked>()
            .only(&["live", "tag", "node", "zone", "wait", "checks"])
            .conditional()
            .tagged()
            .json::<Vec<InstanceWithCheck>>()
            .or(&[BadService, Crowded, Leaving, TooFast, NoRoom]),
        get(
            "/v1/route/{key}",
            services::route,
            "Lists the nodes that a text is assigned to, in order of preference",
        )
        .at(&["/v1/route/{*key}"])
        .query::<services::Asked>()
        .only(&["n", "service", "live", "tag", "node", "zone"])
        .json::<Vec<PlaceBody>>()
        .or(&[BadService, NoSuchService]),
        get("/v1/sd/prometheus", discovery::prometheus, "Lists targets for Prometheus")
            .query::<services::Asked>()
            .only(&["service", "tag", "live"])
            .json::<Vec<discovery::Group>>(),
        told("/v1/services/{name}/pick", "Chooses the instance to ask next")
            .query::<services::Asked>()
            .only(&["by", "tag", "node", "zone"])
            .json::<InstanceBody>()
            .or(&[BadService, NoSuchService, NoneLive]),
    ]
}

fn about_instances() -> Vec<Route> {
    vec![
        get("/v1/services/{name}/{id}", services::one, "Returns an instance of this node, with its check")
            .json::<InstanceBody>()
            .or(&[BadService, NoSuchService]),
        put(
            "/v1/services/{name}/{id}",
            services::register,
            "Registers an instance at this node; an empty body is a heartbeat",
        )
        .takes::<Wanted>()
        .json::<InstanceBody>()
        .or(UNREGISTERED),
        delete("/v1/services/{name}/{id}", services::deregister, "Deregisters an instance")
            .json::<InstanceName>()
            .or(UNREGISTERED),
        put(
            "/v1/services/{name}/{id}/maintenance",
            services::maintain,
            "Switches the maintenance of an instance `on` or `off`",
        )
        .bytes()
        .json::<InstanceBody>()
        .or(UNREGISTERED),
        post(
            "/v1/services/{name}/{id}/drain",
            drain::drain,
            "Takes an instance out of service until it has ended and is back, and waits until all nodes know it",
        )
        .query::<drain::Asked>()
        .json::<DrainedBody>()
        .or(UNREGISTERED),
        put(
            "/v1/services/{name}/{id}/load",
            services::load,
            "Sets the number of open requests of an instance",
        )
        .bytes()
        .json::<InstanceName>()
        .or(UNREGISTERED),
    ]
}

fn about_encryption() -> Vec<Route> {
    vec![
        get("/v1/keyring", keyring::list, "Lists the encryption keys of each node").json::<Vec<HolderBody>>(),
        put(
            "/v1/keyring",
            keyring::install,
            "Installs the keys of a key file, given as the body, on all nodes",
        )
        .bytes()
        .json::<Vec<HolderBody>>()
        .or(UNCHANGED),
        put(
            "/v1/keyring/{key}",
            keyring::use_key,
            "Makes all nodes encrypt with the key of this fingerprint",
        )
        .query::<keyring::Force>()
        .json::<Vec<HolderBody>>()
        .or(UNCHANGED),
        delete("/v1/keyring/{key}", keyring::remove, "Removes the key of this fingerprint from all nodes")
            .query::<keyring::Force>()
            .json::<Vec<HolderBody>>()
            .or(UNCHANGED),
    ]
}

/// Has each route answered by its handler.
pub(super) fn router(has_page: bool) -> Router<Arc<Desk>> {
    let page = if has_page { ui::routes() } else { Router::new() };
    all().into_iter().fold(page, Route::serve)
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
        let all = all();
        let named = all.iter().flat_map(|route| route.served.iter().copied()).chain(["/"]);
        assert_eq!(paths.collect::<BTreeSet<_>>(), named.collect::<BTreeSet<_>>());
    }
}
