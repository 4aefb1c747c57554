//! Warns of a request that is valid, but probably does not do what its client meant.
//!
//! The hint is a header of the response, which the command line prints. An event stream also begins with it, as a comment.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, Uri, header};
use axum::middleware::Next;
use axum::response::Response;
use futures_util::{StreamExt as _, stream};
use percent_encoding::percent_decode_str;
use tidings::internal::shared::peek;
use tidings_api::likely_mistakes::{HINT_PREFIX, describe_month_unit, describe_wildcard_prefix};
use tidings_api::text_format::{escape_for_terminal, shell_quote};
use url::form_urlencoded;

use crate::http::problem_details::WARNING_HEADER;
use crate::http::state::AppState;

/// The length above which a hint is left out, because proxies refuse very long headers.
const MAX_HINT_BYTES: usize = 1_024;

/// A request's hint, for the handlers whose responses have a field for it.
#[derive(Debug, Clone)]
pub(crate) struct Hint(pub(crate) String);

type Query = BTreeMap<String, String>;

/// The middleware that adds the hint to a request and to its response.
pub(crate) async fn apply(State(state): State<Arc<AppState>>, mut request: Request, next: Next) -> Response {
    let hint = find_hint(&state, request.method(), request.uri()).await;
    let Some(hint) = hint.map(|hint| escape_for_terminal(&hint)).filter(|hint| hint.len() <= MAX_HINT_BYTES)
    else {
        return next.run(request).await;
    };
    request.extensions_mut().insert(Hint(hint.clone()));
    let mut response = next.run(request).await;
    if let Ok(value) = HeaderValue::try_from(format!("{HINT_PREFIX}{hint}")) {
        response.headers_mut().append(WARNING_HEADER, value);
    }
    if response
        .headers()
        .get(header::CONTENT_TYPE)
        .is_none_or(|kind| !kind.as_bytes().starts_with(b"text/event-stream"))
    {
        return response;
    }
    let comment = stream::iter([Ok(Bytes::from(format!(": {HINT_PREFIX}{hint}\n\n")))]);
    response.map(|body| Body::from_stream(comment.chain(body.into_data_stream())))
}

async fn find_hint(state: &AppState, method: &Method, uri: &Uri) -> Option<String> {
    let query: Query =
        form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()).into_owned().collect();
    if let Some(hint) = ["ttl", "since"].iter().find_map(|name| describe_month_unit(query.get(*name)?)) {
        return Some(hint);
    }
    let path = uri.path().strip_prefix("/v1/")?;
    let (collection, name) = path.split_once('/').unwrap_or((path, ""));
    let decode = |name| percent_decode_str(name).decode_utf8_lossy();
    match (collection, name) {
        ("kv", "") => owned_keys_hint(state, &query, "list").await,
        ("events", "") => owned_keys_hint(state, &query, "watch").await,
        ("topics", "") => topic_hint(state, query.get("prefix").or(query.get("topic"))?).await,
        ("topics", topic) => topic_hint(state, &decode(topic.strip_suffix("/query").unwrap_or(topic))).await,
        // An increment creates its counter, whose name may well come from a stranger.
        ("counters", key) if method != Method::POST => counter_hint(state, &decode(key)).await,
        _ => None,
    }
}

/// Explains why a listing or a stream of owned keys is empty. `command` is the subcommand of `tidings shared` to suggest.
async fn owned_keys_hint(state: &AppState, query: &Query, command: &str) -> Option<String> {
    let prefix = query.get("key").or(query.get("prefix")).filter(|prefix| !prefix.is_empty())?;
    let stem = prefix.trim_end_matches('*');
    let wildcard_hint = describe_wildcard_prefix(prefix);
    let is_exact = query.contains_key("key");
    let shared_hint = if is_exact {
        state.shared_namesake_hint(prefix, if command == "list" { "get" } else { command })
    } else {
        let store = state.node.shared().ok().and_then(|shared| peek(&shared).ok());
        store.filter(|store| store.key_count(stem) > 0).map(|_| {
            let stem = shell_quote(stem);
            format!("there are separate shared keys with this prefix: to use those, write `tidings shared {command} {stem}`")
        })
    };
    let owner = query.get("node").or(query.get("owner")).map(|owner| state.resolve_node(owner));
    if wildcard_hint.is_none() && shared_hint.is_none()
        || has_owned_keys(state, prefix, is_exact, owner).await?
    {
        return None;
    }
    match (wildcard_hint, shared_hint) {
        (None, shared_hint) => shared_hint,
        (Some(hint), Some(shared_hint)) if !has_owned_keys(state, stem, false, None).await? => {
            Some(format!("{hint}; {shared_hint}"))
        }
        (Some(hint), _) => Some(hint.to_owned()),
    }
}

/// Returns whether `owner`, or else any node, has a key under `prefix`, or exactly that key. Returns `None` if the node
/// has stopped.
async fn has_owned_keys(state: &AppState, prefix: &str, is_exact: bool, owner: Option<&str>) -> Option<bool> {
    let mut nodes = state.node.snapshot_with_prefix(prefix).await.ok()?.nodes;
    nodes.retain(|node| owner.is_none_or(|owner| owner == node.member.name.as_str()));
    Some(
        nodes
            .iter()
            .any(|node| if is_exact { node.entries.contains_key(prefix) } else { !node.entries.is_empty() }),
    )
}

async fn topic_hint(state: &AppState, topic: &str) -> Option<String> {
    let is_unused = topic.contains('*')
        && !state.node.topics().await.ok()?.iter().any(|summary| summary.topic.as_str().starts_with(topic));
    is_unused.then(|| {
        "a topic is not a pattern, so `*` matches no other topic: name each topic in full".to_owned()
    })
}

async fn counter_hint(state: &AppState, key: &str) -> Option<String> {
    let is_unused = key.contains('*') && state.counters().await.ok()?.get(key).ok()?.value == 0;
    is_unused.then(|| {
        "a counter's name is not a pattern, so `*` matches no other counter: name each counter in full"
            .to_owned()
    })
}
