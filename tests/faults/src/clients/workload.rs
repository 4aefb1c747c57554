//! The clients that write and read keys and messages throughout a run, and record the responses in the
//! history.
//!
//! Each client runs on its own thread, in the network namespace of its agent.

use fastrand::Rng;
use serde::Deserialize;

use crate::clients::agent_api::{AgentClient, HTTP_ADDRESS};
use crate::clients::ballast::incompressible_text;
use crate::results::run_history::ClusterCondition::Rejecting;
use crate::results::run_history::{
    Delivery, HOSTS, Key, Node, Publication, Read, RequestOutcome, Value, Write,
};
use crate::test_run::{TestRun, sleep_secs};

const KEYS_PER_HOST: u8 = 100;
/// How often the status of each agent is read, in seconds.
pub(crate) const STATUS_POLL_SECS: f64 = 2.0;

/// Sets all test keys of `owner`, so that its state needs many datagrams.
pub(crate) fn write_initial_keys(run: &TestRun, owner: Node) {
    let client = AgentClient::new();
    for index in 0..KEYS_PER_HOST {
        write_key(run, &client, Key { owner, index }, Some(Value { number: index.into(), len: 100 }));
    }
}

/// Keeps setting and deleting random keys of `owner`. About one value in sixty is large, usually too large
/// for a datagram.
pub(crate) fn run_key_writer(run: &TestRun, owner: Node, mut rng: Rng) {
    let client = AgentClient::new();
    for sequence_number in u32::from(KEYS_PER_HOST).. {
        let key = Key { owner, index: rng.u8(..KEYS_PER_HOST) };
        let value_len = if rng.u32(..60) == 0 { rng.usize(1_000..30_000) } else { rng.usize(10..100) };
        let value = (rng.u32(..4) > 0).then_some(Value { number: sequence_number, len: value_len });
        write_key(run, &client, key, value);
        sleep_secs(rng.f64());
    }
}

fn write_key(run: &TestRun, client: &AgentClient, key: Key, value: Option<Value>) {
    let path = format!("/v1/kv/@self/data/{}", key.index);
    let (time, outcome) = run.recorder.run_timed(|| match value {
        Some(value) => client.send_request("PUT", HTTP_ADDRESS, &path, &format_value(value)),
        None => client.send_request("DELETE", HTTP_ADDRESS, &path, ""),
    });
    run.recorder.lock_history().writes.entry(key).or_default().push(Write { time, value, outcome });
}

/// Returns the test key with the name `key` on the node `owner_name`.
pub(crate) fn parse_key(owner_name: &str, key: &str) -> Option<Key> {
    Some(Key { owner: Node::from_host_name(owner_name)?, index: key.strip_prefix("data/")?.parse().ok()? })
}

/// Returns the value's number, followed by padding that depends only on the value.
fn format_value(Value { number, len }: Value) -> String {
    let prefix = format!("{number}-");
    let mut rng = Rng::with_seed(u64::from(number) << 32 | len as u64);
    let padding = incompressible_text(len.saturating_sub(prefix.len()), &mut rng);
    prefix + &padding
}

pub(crate) fn parse_value(text: &str) -> Value {
    let len = text.len();
    let number = text.split_once('-').and_then(|(number, _)| number.parse().ok());
    let intact_number = number.filter(|&number| format_value(Value { number, len }) == text);
    // A corrupted value gets a number that was never written, so the checker rejects it.
    Value { number: intact_number.unwrap_or(u32::MAX), len }
}

#[derive(Deserialize)]
struct OwnerKeysResponse {
    name: String,
    entries: Vec<KeyValueResponse>,
}

#[derive(Deserialize)]
struct KeyValueResponse {
    key: String,
    value: String,
}

/// Reads the keys of all hosts every two seconds.
pub(crate) fn run_key_reader(run: &TestRun, observer: Node) {
    let client = AgentClient::new();
    loop {
        if let (request_span, Ok(owners)) = run
            .recorder
            .run_timed(|| client.get_json::<Vec<OwnerKeysResponse>>(HTTP_ADDRESS, "/v1/kv?prefix=data/"))
        {
            let mut values = Vec::new();
            for OwnerKeysResponse { name, entries } in owners {
                let parse = |entry: &KeyValueResponse| {
                    Some((parse_key(&name, &entry.key)?, parse_value(&entry.value)))
                };
                values.extend(entries.iter().filter_map(parse));
            }
            values.sort_by_key(|&(key, _)| key);
            let read = Read { observer, time: request_span, is_from_events: false, key: None, values };
            run.recorder.lock_history().reads.push(read);
        }
        sleep_secs(2.0);
    }
}

/// Keeps reading a random key of a random host.
pub(crate) fn run_single_key_reader(run: &TestRun, observer: Node, mut rng: Rng) {
    let client = AgentClient::for_polling();
    loop {
        let key = Key { owner: HOSTS[rng.usize(..HOSTS.len())], index: rng.u8(..KEYS_PER_HOST) };
        let path = format!("/v1/kv/{}/data/{}?raw=true", key.owner, key.index);
        if let (time, Ok(text)) = run.recorder.run_timed(|| client.get_text(&path)) {
            let values = text.iter().map(|text| (key, parse_value(text))).collect();
            let read = Read { observer, time, is_from_events: false, key: Some(key), values };
            run.recorder.lock_history().reads.push(read);
        }
        run.poll_pace(observer).wait(0.5);
    }
}

/// Polls the status of the `observer` node, and records when that node rejects another node's updates for
/// exceeding `max_bytes`.
pub(crate) fn watch_for_rejected_updates(run: &TestRun, observer: Node) {
    let client = AgentClient::new();
    loop {
        let (request_span, status) = run.recorder.run_timed(|| client.status());
        let reasons = status.map(|status| status.reasons).unwrap_or_default();
        for owner in HOSTS {
            let is_rejected = reasons
                .iter()
                .any(|reason| reason.contains(&owner.to_string()) && reason.contains("max_bytes"));
            if is_rejected {
                run.recorder.lock_history().add_span(
                    Rejecting { observer, owner },
                    request_span.start,
                    request_span.end,
                );
            }
        }
        sleep_secs(STATUS_POLL_SECS);
    }
}

/// Keeps publishing consecutive numbers to the test topic, and records the outcome of each request.
pub(crate) fn run_publisher(run: &TestRun, publisher: Node, mut rng: Rng) {
    let client = AgentClient::new();
    for sequence_number in 0_usize.. {
        let (request_span, outcome) = run.recorder.run_timed(|| {
            client.send_request("POST", HTTP_ADDRESS, "/v1/topics/news", &sequence_number.to_string())
        });
        run.recorder
            .lock_history()
            .publications
            .entry(publisher)
            .or_default()
            .push(Publication { time: request_span, outcome });
        sleep_secs(rng.f64());
    }
}

#[derive(Deserialize)]
struct TopicEvent {
    node: String,
    value: Option<String>,
    missed: Option<usize>,
}

/// Subscribes to the test topic and records what arrives. Resumes the subscription whenever the connection
/// breaks.
pub(crate) fn run_subscriber(run: &TestRun, subscriber: Node) {
    let client = AgentClient::new();
    let mut last_event_id = String::new();
    loop {
        // The stream ends with an error whenever the agent is killed.
        let _ = client.read_events(HTTP_ADDRESS, "/v1/topics/news?since=1m", &mut last_event_id, |data| {
            let event: TopicEvent = serde_json::from_str(data).expect("events are JSON");
            let Some(publisher) = Node::from_host_name(&event.node) else {
                // An agent that has missed the whole life of a pod cannot know that the pod published nothing.
                assert!(event.value.is_none() && event.missed.is_none(), "only hosts publish: {data}");
                return;
            };
            let delivery = match event.value {
                Some(value) => Delivery::Message(value.parse().unwrap_or(usize::MAX)),
                None => Delivery::Gap(event.missed),
            };
            let now = run.recorder.now();
            run.recorder
                .lock_history()
                .deliveries
                .entry((subscriber, publisher))
                .or_default()
                .push((now, delivery));
        });
        sleep_secs(0.1);
    }
}

/// Repeats a request until the host's agent acknowledges it, waiting out any fault. Records a process failure
/// if that takes more than 200 seconds.
pub(crate) fn send_until_acknowledged(
    run: &TestRun,
    host: Node,
    method: &str,
    server_address: &str,
    path: &str,
    body: &str,
) {
    let client = AgentClient::new();
    retry_until_acknowledged(run, host, &format!("{method} {path}"), || {
        client.send_request(method, server_address, path, body)
    });
}

/// Like [`send_until_acknowledged`], for the request that `send` makes.
pub(crate) fn retry_until_acknowledged(
    run: &TestRun,
    host: Node,
    description: &str,
    mut send: impl FnMut() -> RequestOutcome,
) {
    // If the agent has failed, so has the run, and waiting the full timeout for each further request would
    // take hours.
    let has_failed =
        run.recorder.lock_history().process_failures.iter().any(|failure| failure.node == Some(host));
    let deadline = run.recorder.now() + if has_failed { 1.0 } else { 200.0 };
    while send() != RequestOutcome::Acknowledged {
        if run.recorder.now() > deadline {
            run.recorder.record_process_failure(
                host,
                &format!("did not accept the request {description} despite repeated attempts"),
            );
            return;
        }
        sleep_secs(0.05);
    }
}
