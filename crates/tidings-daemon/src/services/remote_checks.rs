//! The last checks of a service's instances, on all nodes. Each node knows those of its own, and the agents ask each other by
//! queries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidings::services::{Instance, Label};
use tidings::topics::Delivery;
use tidings::{Error, MemberState, Node, Value};
use tidings_api::check::CheckResultBody;
use tidings_api::text::redact_url_credentials;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::services::check::{MAX_OUTPUT_BYTES, truncate_to_bytes};
use crate::services::registry::ServiceRegistry;

/// The topic of the queries. The question is the name of a service, and the answer a JSON object with a [`CheckResultBody`] for each
/// ID.
const CHECKS_TOPIC: &str = "tidings/checks";
/// How long nodes have to answer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Whoever asks within this time gets the same answer, so that many who look cost as much as one.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// Of how many services answers are kept.
const MAX_CACHED_SERVICES: usize = 64;
/// How many bytes a text of another node has at most, beside the output.
const MAX_TEXT_FIELD_BYTES: usize = 1 << 10;

/// The states of a [`CheckResultBody`].
pub(crate) const STATE_ANSWERED: &str = "answered";
pub(crate) const STATE_NO_CHECK: &str = "none";
const STATE_NO_REPLY: &str = "silent";
const STATE_OLDER_RELEASE: &str = "older";

/// Answers the questions of other nodes, until the node stops.
pub(crate) async fn serve_check_queries(node: Node, registry: Weak<ServiceRegistry>) {
    let Ok(mut questions) = node.subscribe(CHECKS_TOPIC).await else { return };
    drop(node);
    questions.answer_queries();
    while let Some(delivery) = questions.next().await {
        let Delivery::Query(query) = delivery else { continue };
        let Some(registry) = registry.upgrade() else { return };
        let checks = local_checks(&registry, query.value.as_str().unwrap_or_default()).await;
        // If the node has stopped, the next delivery says so.
        let _ = query.answer(encode_within_value_limit(checks)).await;
    }
}

/// The last checks of this node's instances of a service, as all may know them.
async fn local_checks(registry: &ServiceRegistry, service: &str) -> BTreeMap<String, CheckResultBody> {
    let checks = registry.latest_checks(service).await.into_iter();
    checks.map(|(id, check)| (id, redact_passwords(check))).collect()
}

/// The checks as JSON. If they don't fit into a value, their outputs are shortened, and then left out. What still has no room
/// is missing.
fn encode_within_value_limit(mut checks: BTreeMap<String, CheckResultBody>) -> Vec<u8> {
    let write = |checks: &BTreeMap<_, _>| serde_json::to_vec(checks).expect("text and numbers are JSON");
    for most in [MAX_OUTPUT_BYTES, MAX_OUTPUT_BYTES / 8, 0] {
        checks = checks.into_iter().map(|(id, check)| (id, truncate_output(check, most))).collect();
        let text = write(&checks);
        if text.len() <= Value::MAX_LEN {
            return text;
        }
    }
    while write(&checks).len() > Value::MAX_LEN {
        let half = checks.keys().nth(checks.len() / 2).cloned();
        checks.split_off(&half.unwrap_or_default());
    }
    write(&checks)
}

/// The answers of other nodes to the last questions.
#[derive(Debug, Default)]
pub(crate) struct RemoteChecks(Mutex<BTreeMap<Label, Arc<Mutex<CachedReplies>>>>);

/// The last answers about a service, and when they came.
type CachedReplies = Option<(Instant, Arc<CheckReplies>)>;

/// What other nodes answered.
#[derive(Debug, Default)]
struct CheckReplies {
    checks_by_node: BTreeMap<String, BTreeMap<String, CheckResultBody>>,
    unresponsive_nodes: BTreeSet<String>,
}

impl RemoteChecks {
    /// The last checks of these instances of `service`, in their order.
    pub(crate) async fn latest_checks(
        &self,
        node: &Node,
        registry: &ServiceRegistry,
        service: &Label,
        instances: &[&Instance],
    ) -> Result<Vec<CheckResultBody>, Error> {
        let me = node.name();
        let is_asked = |one: &&&Instance| one.node != *me && one.checked != Some(false);
        let asked = if instances.iter().any(|one| is_asked(&one)) {
            self.query_cached(node, service).await?
        } else {
            Arc::default()
        };
        let own = local_checks(registry, service.as_str()).await;
        let check = |one: &&Instance| {
            let name = one.node.as_str();
            let id = one.id.as_str();
            let of_node = if one.node == *me { Some(&own) } else { asked.checks_by_node.get(name) };
            match of_node {
                _ if one.checked == Some(false) => CheckResultBody::with_state(STATE_NO_CHECK),
                // A program at the node may have registered it without the agent.
                Some(checks) => {
                    checks.get(id).cloned().unwrap_or_else(|| CheckResultBody::with_state(STATE_NO_CHECK))
                }
                None if asked.unresponsive_nodes.contains(name) => {
                    CheckResultBody::with_state(STATE_NO_REPLY)
                }
                None => CheckResultBody::with_state(STATE_OLDER_RELEASE),
            }
        };
        Ok(instances.iter().map(check).collect())
    }

    async fn query_cached(&self, node: &Node, service: &Label) -> Result<Arc<CheckReplies>, Error> {
        let last = {
            let mut all = self.0.lock().await;
            if all.len() >= MAX_CACHED_SERVICES && !all.contains_key(service) {
                all.clear();
            }
            Arc::clone(all.entry(service.clone()).or_default())
        };
        // Others who ask meanwhile wait for this answer.
        let mut last = last.lock().await;
        if let Some((at, asked)) = &*last
            && at.elapsed() < CACHE_TTL
        {
            return Ok(Arc::clone(asked));
        }
        let asked = Arc::new(query_cluster(node, service).await?);
        *last = Some((Instant::now(), Arc::clone(&asked)));
        Ok(asked)
    }
}

async fn query_cluster(node: &Node, service: &Label) -> Result<CheckReplies, Error> {
    let answers = node.query(CHECKS_TOPIC, service.as_str(), QUERY_TIMEOUT).await?;
    let members = node.members().await?.into_iter();
    let gone = members.filter(|member| member.standing != MemberState::Live).map(|member| member.name);
    let silent = answers.silent.into_iter().chain(answers.missing.into_keys()).chain(gone);
    let mut asked = CheckReplies {
        unresponsive_nodes: silent.map(|name| name.to_string()).collect(),
        ..CheckReplies::default()
    };
    for answer in answers.answers {
        let name = answer.node.to_string();
        match serde_json::from_slice::<BTreeMap<String, CheckResultBody>>(answer.value.as_bytes()) {
            Ok(checks) => {
                let checks =
                    checks.into_iter().map(|(id, check)| (id, sanitize_remote_check(check))).collect();
                asked.checks_by_node.entry(name).or_insert(checks);
            }
            // Another program may answer on the topic.
            Err(_) => drop(asked.unresponsive_nodes.insert(name)),
        }
    }
    Ok(asked)
}

/// The same with an output of at most this many bytes.
fn truncate_output(mut check: CheckResultBody, most: usize) -> CheckResultBody {
    check.output = check.output.map(|output| truncate_to_bytes(&output, most).to_owned());
    check
}

/// The same for all who ask: without the passwords in URLs.
fn redact_passwords(mut check: CheckResultBody) -> CheckResultBody {
    for text in [&mut check.what, &mut check.output] {
        *text = text.take().map(|text| redact_url_credentials(&text));
    }
    check
}

/// What another node says, within the bounds of what this one would say.
fn sanitize_remote_check(check: CheckResultBody) -> CheckResultBody {
    let mut check = redact_passwords(check);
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
    fn an_answer_fits_into_a_value() {
        let check = |output: &str| CheckResultBody {
            output: Some(output.to_owned()),
            what: Some("http://:80/".to_owned()),
            ..CheckResultBody::with_state(STATE_ANSWERED)
        };
        let all = |number: usize| {
            (0..number).map(|id| (id.to_string(), check(&"\u{1}".repeat(MAX_OUTPUT_BYTES)))).collect()
        };
        for (number, kept) in [(1, 1), (100, 100), (10_000, 625)] {
            let text = encode_within_value_limit(all(number));
            assert!(text.len() <= Value::MAX_LEN);
            let read: BTreeMap<String, CheckResultBody> =
                serde_json::from_slice(&text).expect("our own answer");
            assert_eq!(read.len(), kept, "of {number}");
        }
    }

    #[test]
    fn what_another_node_says_is_bounded() {
        let long = || Some("é".repeat(10_000));
        let check = CheckResultBody {
            at: long(),
            output: long(),
            what: long(),
            ..CheckResultBody::with_state("odd")
        };
        let short = sanitize_remote_check(check);
        let len = |text: &Option<String>| text.as_ref().map_or(0, String::len);
        assert_eq!(
            (len(&short.at), len(&short.output), len(&short.what)),
            (MAX_TEXT_FIELD_BYTES, MAX_OUTPUT_BYTES, MAX_TEXT_FIELD_BYTES)
        );
        assert_eq!(short.state, STATE_ANSWERED);
        let secret = || Some("curl http://ann:word@db/".to_owned());
        let check = sanitize_remote_check(CheckResultBody {
            output: secret(),
            what: secret(),
            ..CheckResultBody::default()
        });
        assert_eq!([check.output, check.what], [(); 2].map(|()| Some("curl http://***@db/".to_owned())));
    }
}
