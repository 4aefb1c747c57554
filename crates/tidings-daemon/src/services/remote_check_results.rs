//! Collects the latest health check results of a service's instances from all nodes.
//!
//! Check results are not gossiped, so each agent knows only the results of its own instances. Agents request
//! results from each other by sending a query on the pub/sub topic `tidings/checks`, and cache the replies
//! briefly.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidings::services::{Instance, Label};
use tidings::topics::Delivery;
use tidings::{Error, MemberState, Node, Value};
use tidings_api::bodies::health_check::HealthCheckResultBody;
use tidings_api::text_format::redact_url_secrets;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::services::health_check::{MAX_OUTPUT_BYTES, STATE_ANSWERED, STATE_NO_CHECK, truncate_to_bytes};
use crate::services::registry::ServiceRegistry;

/// The pub/sub topic on which agents ask each other for health check results. A query holds the name of a
/// service. A reply is a JSON object that maps instance IDs to [`HealthCheckResultBody`] values.
const CHECK_RESULTS_TOPIC: &str = "tidings/checks";
/// How long to wait for other nodes to reply to a query for their health check results.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long other nodes' health check results are cached, so that many clients that poll at once cause only
/// one query.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// The maximum number of services whose replies are cached.
const MAX_CACHED_SERVICES: usize = 64;
/// The maximum length of a text field in another node's reply, other than the check's output.
const MAX_TEXT_FIELD_BYTES: usize = 1 << 10;

/// The `state` of a [`HealthCheckResultBody`] if the instance's node did not reply, or is not live.
const STATE_NO_REPLY: &str = "silent";
/// The `state` of a [`HealthCheckResultBody`] if the instance's node does not answer queries for health check
/// results, as is the case for a program that embeds the library.
const STATE_QUERY_UNSUPPORTED: &str = "older";

/// Answers other nodes' queries for this node's check results, until the node stops.
pub(crate) async fn serve_check_queries(node: Node, registry: Weak<ServiceRegistry>) {
    let Ok(mut subscription) = node.subscribe(CHECK_RESULTS_TOPIC).await else { return };
    drop(node);
    subscription.answer_queries();
    while let Some(delivery) = subscription.next().await {
        let Delivery::Query(query) = delivery else { continue };
        let Some(registry) = registry.upgrade() else { return };
        let mut checks = local_check_results(&registry, query.value.as_str().unwrap_or_default()).await;
        // A command can print any secret of its machine. The instance's gossiped reason has the exit status.
        for check in
            checks.values_mut().filter(|check| check.what.as_deref().and_then(split_command).is_some())
        {
            check.output = None;
        }
        // If this fails because the node has stopped, the subscription ends too.
        let _ = query.answer(encode_checks_within_size_limit(checks)).await;
    }
}

/// Returns the latest checks of this node's instances of `service`, by instance ID, with secrets redacted.
async fn local_check_results(
    registry: &ServiceRegistry,
    service: &str,
) -> BTreeMap<String, HealthCheckResultBody> {
    let checks = registry.latest_check_results(service).await.into_iter();
    checks.map(|(id, check)| (id, redact_secrets(check))).collect()
}

/// Encodes `checks` as JSON of at most [`Value::MAX_LEN`] bytes.
///
/// If the checks don't fit, their outputs are first shortened and then removed. If that is not enough, whole
/// checks are dropped.
fn encode_checks_within_size_limit(mut checks: BTreeMap<String, HealthCheckResultBody>) -> Vec<u8> {
    let encode = |checks: &BTreeMap<_, _>| serde_json::to_vec(checks).expect("text and numbers are JSON");
    for max_bytes in [MAX_OUTPUT_BYTES, MAX_OUTPUT_BYTES / 8, 0] {
        checks = checks.into_iter().map(|(id, check)| (id, truncate_output(check, max_bytes))).collect();
        let encoded = encode(&checks);
        if encoded.len() <= Value::MAX_LEN {
            return encoded;
        }
    }
    while encode(&checks).len() > Value::MAX_LEN {
        let middle_key = checks.keys().nth(checks.len() / 2).cloned();
        checks.split_off(&middle_key.unwrap_or_default());
    }
    encode(&checks)
}

/// A short-lived cache of other nodes' check results, by service.
#[derive(Debug, Default)]
pub(crate) struct RemoteCheckCache(Mutex<BTreeMap<Label, Arc<Mutex<CachedCheckQueryReplies>>>>);

/// The time and the replies of the last query for one service's health check results. `None` before the first
/// query.
type CachedCheckQueryReplies = Option<(Instant, Arc<CheckQueryReplies>)>;

/// The replies to one query for health check results. Holds each node's results by instance ID, and the nodes
/// that gave no usable reply.
#[derive(Debug, Default)]
struct CheckQueryReplies {
    checks_by_node: BTreeMap<String, BTreeMap<String, HealthCheckResultBody>>,
    unresponsive_nodes: BTreeSet<String>,
}

impl RemoteCheckCache {
    /// Returns the latest check result of each of `instances`, in the same order. Queries the other nodes if
    /// necessary.
    pub(crate) async fn latest_check_results(
        &self,
        node: &Node,
        registry: &ServiceRegistry,
        service: &Label,
        instances: &[&Instance],
    ) -> Result<Vec<HealthCheckResultBody>, Error> {
        let local_name = node.name();
        let needs_query =
            instances.iter().any(|instance| instance.node != *local_name && instance.checked != Some(false));
        let replies =
            if needs_query { self.query_cluster_or_use_cache(node, service).await? } else { Arc::default() };
        let own_checks = local_check_results(registry, service.as_str()).await;
        let check_for = |instance: &&Instance| {
            let node_name = instance.node.as_str();
            let id = instance.id.as_str();
            let node_checks = if instance.node == *local_name {
                Some(&own_checks)
            } else {
                replies.checks_by_node.get(node_name)
            };
            match node_checks {
                _ if instance.checked == Some(false) => HealthCheckResultBody::with_state(STATE_NO_CHECK),
                // The ID can be missing, because a program may have written the instance's key without going
                // through the agent's registry.
                Some(checks) => checks
                    .get(id)
                    .cloned()
                    .unwrap_or_else(|| HealthCheckResultBody::with_state(STATE_NO_CHECK)),
                None if replies.unresponsive_nodes.contains(node_name) => {
                    HealthCheckResultBody::with_state(STATE_NO_REPLY)
                }
                None => HealthCheckResultBody::with_state(STATE_QUERY_UNSUPPORTED),
            }
        };
        Ok(instances.iter().map(check_for).collect())
    }

    async fn query_cluster_or_use_cache(
        &self,
        node: &Node,
        service: &Label,
    ) -> Result<Arc<CheckQueryReplies>, Error> {
        let cache_entry = {
            let mut cache = self.0.lock().await;
            if cache.len() >= MAX_CACHED_SERVICES && !cache.contains_key(service) {
                cache.clear();
            }
            Arc::clone(cache.entry(service.clone()).or_default())
        };
        // Hold this lock during the query, so that concurrent callers wait and share its replies.
        let mut cache_entry = cache_entry.lock().await;
        if let Some((fetched_at, replies)) = &*cache_entry
            && fetched_at.elapsed() < CACHE_TTL
        {
            return Ok(Arc::clone(replies));
        }
        let replies = Arc::new(query_cluster(node, service).await?);
        *cache_entry = Some((Instant::now(), Arc::clone(&replies)));
        Ok(replies)
    }
}

async fn query_cluster(node: &Node, service: &Label) -> Result<CheckQueryReplies, Error> {
    let outcome = node.query(CHECK_RESULTS_TOPIC, service.as_str(), QUERY_TIMEOUT).await?;
    let members = node.members().await?.into_iter();
    let non_live_nodes =
        members.filter(|member| member.standing != MemberState::Live).map(|member| member.name);
    let unresponsive = outcome.silent.into_iter().chain(outcome.missing.into_keys()).chain(non_live_nodes);
    let mut replies = CheckQueryReplies {
        unresponsive_nodes: unresponsive.map(|name| name.to_string()).collect(),
        ..CheckQueryReplies::default()
    };
    for answer in outcome.answers {
        let node_name = answer.node.to_string();
        match serde_json::from_slice::<BTreeMap<String, HealthCheckResultBody>>(answer.value.as_bytes()) {
            Ok(checks) => {
                let checks =
                    checks.into_iter().map(|(id, check)| (id, sanitize_remote_check(check))).collect();
                replies.checks_by_node.entry(node_name).or_insert(checks);
            }
            // Some other program may be answering on this topic.
            Err(_) => drop(replies.unresponsive_nodes.insert(node_name)),
        }
    }
    Ok(replies)
}

/// Truncates the output of `check` to at most `max_bytes`.
fn truncate_output(mut check: HealthCheckResultBody, max_bytes: usize) -> HealthCheckResultBody {
    check.output = check.output.map(|output| truncate_to_bytes(&output, max_bytes).to_owned());
    check
}

/// Removes a command's arguments, and the credentials and query strings of URLs, from the description and the output of
/// `check`.
fn redact_secrets(mut check: HealthCheckResultBody) -> HealthCheckResultBody {
    check.what = check.what.as_deref().map(redact_definition);
    for text in [&mut check.what, &mut check.output] {
        *text = text.take().map(|text| redact_url_secrets(&text));
    }
    check
}

/// Returns the kind and the command line of a check that runs a command.
fn split_command(definition: &str) -> Option<(&str, &str)> {
    definition.split_once(':').filter(|(kind, _)| matches!(*kind, "cmd" | "script"))
}

fn redact_definition(definition: &str) -> String {
    let Some((kind, command)) = split_command(definition) else {
        // Unlike a URL in an output, this one may have spaces or quotes in its query string.
        return definition
            .split_once('?')
            .map_or_else(|| definition.to_owned(), |(url, _)| format!("{url}?***"));
    };
    let program = command.split_whitespace().next().unwrap_or_default();
    // Any other first word may be a secret too, as in `PGPASSWORD=word psql`.
    if !program.chars().all(|c| c.is_alphanumeric() || "/._-+~".contains(c)) {
        return format!("{kind}:***");
    }
    format!("{kind}:{program}{}", if program == command { "" } else { " ***" })
}

/// Applies this node's own limits to a check received from another node: redacts secrets, truncates text
/// and replaces unknown states.
fn sanitize_remote_check(check: HealthCheckResultBody) -> HealthCheckResultBody {
    let mut check = redact_secrets(check);
    for text in [&mut check.at, &mut check.what] {
        *text = text.take().map(|text| truncate_to_bytes(&text, MAX_TEXT_FIELD_BYTES).to_owned());
    }
    let state = if check.state == STATE_NO_CHECK { STATE_NO_CHECK } else { STATE_ANSWERED };
    state.clone_into(&mut check.state);
    truncate_output(check, MAX_OUTPUT_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shrinks_a_reply_to_fit_the_value_size_limit() {
        let check_with_output = |output: &str| HealthCheckResultBody {
            output: Some(output.to_owned()),
            what: Some("http://:80/".to_owned()),
            ..HealthCheckResultBody::with_state(STATE_ANSWERED)
        };
        let build_checks = |count: usize| {
            (0..count)
                .map(|id| (id.to_string(), check_with_output(&"\u{1}".repeat(MAX_OUTPUT_BYTES))))
                .collect()
        };
        for (count, expected_count) in [(1, 1), (100, 100), (10_000, 625)] {
            let encoded = encode_checks_within_size_limit(build_checks(count));
            assert!(encoded.len() <= Value::MAX_LEN);
            let decoded: BTreeMap<String, HealthCheckResultBody> =
                serde_json::from_slice(&encoded).expect("our own answer");
            assert_eq!(decoded.len(), expected_count, "of {count}");
        }
    }

    #[test]
    fn definition_keeps_only_the_program_or_the_path() {
        for (definition, expected) in [
            ("cmd:/bin/true", "cmd:/bin/true"),
            ("cmd:mysqladmin -pWORD ping", "cmd:mysqladmin ***"),
            ("cmd:PGPASSWORD='a b' psql", "cmd:***"),
            ("cmd:grep<<<WORD", "cmd:***"),
            ("script:check -pWORD", "script:check ***"),
            ("http://:80/h?token=a b", "http://:80/h?***"),
            ("grpc://:80/shop.Cart", "grpc://:80/shop.Cart"),
        ] {
            assert_eq!(redact_definition(definition), expected);
            assert_eq!(redact_definition(expected), expected);
        }
    }

    #[test]
    fn truncates_and_redacts_checks_from_other_nodes() {
        let long_text = || Some("é".repeat(10_000));
        let check = HealthCheckResultBody {
            at: long_text(),
            output: long_text(),
            what: long_text(),
            ..HealthCheckResultBody::with_state("odd")
        };
        let sanitised = sanitize_remote_check(check);
        let len = |text: &Option<String>| text.as_ref().map_or(0, String::len);
        assert_eq!(
            (len(&sanitised.at), len(&sanitised.output), len(&sanitised.what)),
            (MAX_TEXT_FIELD_BYTES, MAX_OUTPUT_BYTES, MAX_TEXT_FIELD_BYTES)
        );
        assert_eq!(sanitised.state, STATE_ANSWERED);
        let text_with_password = || Some("curl http://ann:word@db/".to_owned());
        let check = sanitize_remote_check(HealthCheckResultBody {
            output: text_with_password(),
            what: text_with_password(),
            ..HealthCheckResultBody::default()
        });
        assert_eq!([check.output, check.what], [(); 2].map(|()| Some("curl http://***@db/".to_owned())));
    }
}
