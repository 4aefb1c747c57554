//! The last checks of a service's instances, on all nodes. Each node knows those of its own, and the agents ask each other by
//! queries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidings::{Delivery, Error, Instance, Label, MemberState, Node, Value};
use tidings_api::check::CheckBody;
use tidings_api::text::without_passwords;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::services::check::{OUTPUT, shortened};
use crate::services::registry::Registry;

/// The topic of the queries. The question is the name of a service, and the answer a JSON object with a [`CheckBody`] for each
/// ID.
const TOPIC: &str = "tidings/checks";
/// How long nodes have to answer.
const WAIT: Duration = Duration::from_secs(2);
/// Whoever asks within this time gets the same answer, so that many who look cost as much as one.
const SHARED: Duration = Duration::from_secs(1);
/// Of how many services answers are kept.
const SERVICES: usize = 64;
/// How many bytes a text of another node has at most, beside the output.
const TEXT: usize = 1 << 10;

/// The states of a [`CheckBody`].
pub(crate) const ANSWERED: &str = "answered";
pub(crate) const NONE: &str = "none";
const SILENT: &str = "silent";
const OLDER: &str = "older";

/// Answers the questions of other nodes, until the node stops.
pub(crate) async fn answer(node: Node, registry: Weak<Registry>) {
    let Ok(mut questions) = node.subscribe(TOPIC).await else { return };
    drop(node);
    questions.answer_queries();
    while let Some(delivery) = questions.next().await {
        let Delivery::Query(query) = delivery else { continue };
        let Some(registry) = registry.upgrade() else { return };
        let checks = own(&registry, query.value.as_str().unwrap_or_default()).await;
        // If the node has stopped, the next delivery says so.
        let _ = query.answer(written(checks)).await;
    }
}

/// The last checks of this node's instances of a service, as all may know them.
async fn own(registry: &Registry, service: &str) -> BTreeMap<String, CheckBody> {
    let checks = registry.checks(service).await.into_iter();
    checks.map(|(id, check)| (id, redacted(check))).collect()
}

/// The checks as JSON. If they don't fit into a value, their outputs are shortened, and then left out. What still has no room
/// is missing.
fn written(mut checks: BTreeMap<String, CheckBody>) -> Vec<u8> {
    let write = |checks: &BTreeMap<_, _>| serde_json::to_vec(checks).expect("text and numbers are JSON");
    for most in [OUTPUT, OUTPUT / 8, 0] {
        checks = checks.into_iter().map(|(id, check)| (id, with_output_of(check, most))).collect();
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
pub(crate) struct Checks(Mutex<BTreeMap<Label, Arc<Mutex<Last>>>>);

/// The last answers about a service, and when they came.
type Last = Option<(Instant, Arc<Asked>)>;

/// What other nodes answered.
#[derive(Debug, Default)]
struct Asked {
    checks: BTreeMap<String, BTreeMap<String, CheckBody>>,
    silent: BTreeSet<String>,
}

impl Checks {
    /// The last checks of these instances of `service`, in their order.
    pub(crate) async fn of(
        &self,
        node: &Node,
        registry: &Registry,
        service: &Label,
        instances: &[&Instance],
    ) -> Result<Vec<CheckBody>, Error> {
        let me = node.name();
        let is_asked = |one: &&&Instance| one.node != *me && one.checked != Some(false);
        let asked = if instances.iter().any(|one| is_asked(&one)) {
            self.ask(node, service).await?
        } else {
            Arc::default()
        };
        let own = own(registry, service.as_str()).await;
        let check = |one: &&Instance| {
            let name = one.node.as_str();
            let id = one.id.as_str();
            let of_node = if one.node == *me { Some(&own) } else { asked.checks.get(name) };
            match of_node {
                _ if one.checked == Some(false) => CheckBody::of_state(NONE),
                // A program at the node may have registered it without the agent.
                Some(checks) => checks.get(id).cloned().unwrap_or_else(|| CheckBody::of_state(NONE)),
                None if asked.silent.contains(name) => CheckBody::of_state(SILENT),
                None => CheckBody::of_state(OLDER),
            }
        };
        Ok(instances.iter().map(check).collect())
    }

    async fn ask(&self, node: &Node, service: &Label) -> Result<Arc<Asked>, Error> {
        let last = {
            let mut all = self.0.lock().await;
            if all.len() >= SERVICES && !all.contains_key(service) {
                all.clear();
            }
            Arc::clone(all.entry(service.clone()).or_default())
        };
        // Others who ask meanwhile wait for this answer.
        let mut last = last.lock().await;
        if let Some((at, asked)) = &*last
            && at.elapsed() < SHARED
        {
            return Ok(Arc::clone(asked));
        }
        let asked = Arc::new(ask(node, service).await?);
        *last = Some((Instant::now(), Arc::clone(&asked)));
        Ok(asked)
    }
}

async fn ask(node: &Node, service: &Label) -> Result<Asked, Error> {
    let answers = node.query(TOPIC, service.as_str(), WAIT).await?;
    let members = node.members().await?.into_iter();
    let gone = members.filter(|member| member.standing != MemberState::Live).map(|member| member.name);
    let silent = answers.silent.into_iter().chain(answers.missing.into_keys()).chain(gone);
    let mut asked = Asked { silent: silent.map(|name| name.to_string()).collect(), ..Asked::default() };
    for answer in answers.answers {
        let name = answer.node.to_string();
        match serde_json::from_slice::<BTreeMap<String, CheckBody>>(answer.value.as_bytes()) {
            Ok(checks) => {
                let checks = checks.into_iter().map(|(id, check)| (id, bounded(check))).collect();
                asked.checks.entry(name).or_insert(checks);
            }
            // Another program may answer on the topic.
            Err(_) => drop(asked.silent.insert(name)),
        }
    }
    Ok(asked)
}

/// The same with an output of at most this many bytes.
fn with_output_of(mut check: CheckBody, most: usize) -> CheckBody {
    check.output = check.output.map(|output| shortened(&output, most).to_owned());
    check
}

/// The same for all who ask: without the passwords in URLs.
fn redacted(mut check: CheckBody) -> CheckBody {
    for text in [&mut check.what, &mut check.output] {
        *text = text.take().map(|text| without_passwords(&text));
    }
    check
}

/// What another node says, within the bounds of what this one would say.
fn bounded(check: CheckBody) -> CheckBody {
    let mut check = redacted(check);
    for text in [&mut check.at, &mut check.what] {
        *text = text.take().map(|text| shortened(&text, TEXT).to_owned());
    }
    let state = if check.state == NONE { NONE } else { ANSWERED };
    state.clone_into(&mut check.state);
    with_output_of(check, OUTPUT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_fits_into_a_value() {
        let check = |output: &str| CheckBody {
            output: Some(output.to_owned()),
            what: Some("http://:80/".to_owned()),
            ..CheckBody::of_state(ANSWERED)
        };
        let all =
            |number: usize| (0..number).map(|id| (id.to_string(), check(&"\u{1}".repeat(OUTPUT)))).collect();
        for (number, kept) in [(1, 1), (100, 100), (10_000, 625)] {
            let text = written(all(number));
            assert!(text.len() <= Value::MAX_LEN);
            let read: BTreeMap<String, CheckBody> = serde_json::from_slice(&text).expect("our own answer");
            assert_eq!(read.len(), kept, "of {number}");
        }
    }

    #[test]
    fn what_another_node_says_is_bounded() {
        let long = || Some("é".repeat(10_000));
        let check = CheckBody { at: long(), output: long(), what: long(), ..CheckBody::of_state("odd") };
        let short = bounded(check);
        let len = |text: &Option<String>| text.as_ref().map_or(0, String::len);
        assert_eq!((len(&short.at), len(&short.output), len(&short.what)), (TEXT, OUTPUT, TEXT));
        assert_eq!(short.state, ANSWERED);
        let secret = || Some("curl http://ann:word@db/".to_owned());
        let check = bounded(CheckBody { output: secret(), what: secret(), ..CheckBody::default() });
        assert_eq!([check.output, check.what], [(); 2].map(|()| Some("curl http://***@db/".to_owned())));
    }
}
