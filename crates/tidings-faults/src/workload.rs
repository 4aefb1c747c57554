//! The clients that use an agent during the whole run, and record what it answers.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result};
use fastrand::Rng;
use serde::Deserialize;
use serde_json::json;

use crate::client::{AgentClient, CONSUL_ADDRESS, HTTP_ADDRESS};
use crate::history::Condition::{Healthy, MaybeHealthy, Rejecting, Running};
use crate::history::{
    Delivery, HOSTS, Key, Lookup, LookupInterface, Node, Port, Publication, Read, RequestOutcome, Value,
    Write,
};
use crate::plan::TestService;
use crate::run::{TestRun, sleep_secs};

/// The services that pods register. Often all instances of one of them are dead.
pub(crate) const POD_SERVICES: [&str; 2] = ["blue", "green"];
/// The service whose instances are registered in bursts, and never send a heartbeat.
const BURST_SERVICE_NAME: &str = "batch";
const KEYS_PER_HOST: u8 = 100;

/// Looks up random services through random interfaces. Returns when a pod's agent has stopped.
pub(crate) fn run_service_lookups(run: &TestRun, observer: Node, mut rng: Rng) {
    let client = AgentClient::new();
    let mut services = TestService::ALL.map(TestService::name).repeat(2);
    services.extend(POD_SERVICES.into_iter().chain([BURST_SERVICE_NAME]));
    let mut answers_in_a_row = 0;
    while !observer.is_pod() || run.recorder.is_active(Running(observer)) {
        let interface =
            [LookupInterface::Http, LookupInterface::Dns, LookupInterface::Consul][rng.usize(..3)];
        let service = services[rng.usize(..services.len())];
        let (time, answer) = run
            .recorder
            .run_timed(|| client.lookup_instances(interface, service).map_err(|e| format!("{e:#}")));
        answers_in_a_row = if answer.is_ok() { answers_in_a_row + 1 } else { 0 };
        if run.recorder.is_active(Running(observer)) {
            run.recorder.lock_history().lookups.push(Lookup { observer, interface, service, time, answer });
        }
        // An agent's first answers are the most likely to be wrong.
        sleep_secs(if answers_in_a_row < 10 { 0.02 } else { 0.2 });
    }
}

/// Sets and deletes the host's keys. A few values are too long for a datagram.
pub(crate) fn write_keys(run: &TestRun, owner: Node, mut rng: Rng) {
    let client = AgentClient::new();
    for number in 0.. {
        let key = Key { owner, index: rng.u8(..KEYS_PER_HOST) };
        let len = if rng.u32(..30) == 0 { rng.usize(1_000..30_000) } else { rng.usize(10..100) };
        let value = (rng.u32(..4) > 0).then_some(Value { number, len });
        let path = format!("/v1/kv/@self/data/{}", key.index);
        let (time, outcome) = run.recorder.run_timed(|| match value {
            Some(_) => client.send_request("PUT", HTTP_ADDRESS, &path, &format!("{number:x<len$}")),
            None => client.send_request("DELETE", HTTP_ADDRESS, &path, ""),
        });
        run.recorder.lock_history().writes.entry(key).or_default().push(Write { time, value, outcome });
        sleep_secs(rng.f64());
    }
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
pub(crate) fn read_keys(run: &TestRun, observer: Node) {
    let client = AgentClient::new();
    loop {
        if let (time, Ok(owners)) = run
            .recorder
            .run_timed(|| client.get_json::<Vec<OwnerKeysResponse>>(HTTP_ADDRESS, "/v1/kv?prefix=data/"))
        {
            let mut values = BTreeMap::new();
            for OwnerKeysResponse { name, entries } in owners {
                let Some(owner) = Node::from_host_name(&name) else { continue };
                for KeyValueResponse { key, value } in entries {
                    let index = key.trim_start_matches("data/").parse().expect("only this test writes keys");
                    // A corrupted value gets a number that was never written, so the checker rejects it.
                    let number = value.trim_end_matches('x').parse().unwrap_or(u32::MAX);
                    values.insert(Key { owner, index }, Value { number, len: value.len() });
                }
            }
            run.recorder.lock_history().reads.push(Read { observer, time, values });
        }
        sleep_secs(2.0);
    }
}

/// Records when the observer's status says that it rejects an owner's updates.
pub(crate) fn watch_status(run: &TestRun, observer: Node) {
    let client = AgentClient::new();
    loop {
        let (time, status) = run.recorder.run_timed(|| client.status());
        let reasons = status.map(|status| status.reasons).unwrap_or_default();
        for owner in HOSTS {
            if reasons
                .iter()
                .any(|reason| reason.contains(&owner.to_string()) && reason.contains("max_bytes"))
            {
                run.recorder.lock_history().add_span(Rejecting { observer, owner }, time.start, time.end);
            }
        }
        sleep_secs(2.0);
    }
}

/// Publishes consecutive numbers.
pub(crate) fn publish_messages(run: &TestRun, publisher: Node, mut rng: Rng) {
    let client = AgentClient::new();
    for number in 0_usize.. {
        let (time, outcome) = run
            .recorder
            .run_timed(|| client.send_request("POST", HTTP_ADDRESS, "/v1/topics/news", &number.to_string()));
        run.recorder
            .lock_history()
            .publications
            .entry(publisher)
            .or_default()
            .push(Publication { time, outcome });
        sleep_secs(rng.f64());
    }
}

#[derive(Deserialize)]
struct TopicEvent {
    node: String,
    value: Option<String>,
    missed: Option<usize>,
}

/// Subscribes to the topic, and resumes the subscription whenever the connection breaks.
pub(crate) fn run_subscriber(run: &TestRun, subscriber: Node) {
    let client = AgentClient::new();
    let mut last_id = String::new();
    loop {
        // The stream ends with an error whenever the agent is killed.
        let _ = client.read_events("/v1/topics/news?since=1m", &mut last_id, |data| {
            let event: TopicEvent = serde_json::from_str(data).expect("events are JSON");
            let publisher = Node::from_host_name(&event.node).expect("only hosts publish");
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

/// Returns the TTL of a host's job, in seconds.
///
/// With the long one, an agent that forgets a heartbeat when it restarts is wrong for long enough to be caught.
pub(crate) fn job_ttl_secs(host: Node) -> u32 {
    if host.0.is_multiple_of(2) { 60 } else { 5 }
}

/// Sends heartbeats for the job as long as its process answers.
pub(crate) fn send_heartbeats(run: &TestRun, host: Node) {
    let port = run.service_port(host, TestService::Job);
    let ttl = job_ttl_secs(host);
    loop {
        let renewed =
            probe_service(port).is_ok() && register_with_ttl(run, TestService::Job.name(), port, ttl);
        sleep_secs(if renewed { f64::from(ttl) * 0.6 } else { 0.5 });
    }
}

fn probe_service(port: Port) -> Result<()> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    stream.read_exact(&mut [0]).context("no response")
}

/// Registers an instance that is healthy for the next `ttl` seconds. Returns whether the agent acknowledged that.
fn register_with_ttl(run: &TestRun, service: &str, port: Port, ttl: u32) -> bool {
    let mut body = json!({"address": format!(":{port}"), "check": format!("ttl:{ttl}s")});
    if service == BURST_SERVICE_NAME {
        body["remove_after"] = "30s".into();
    }
    let path = format!("/v1/services/{service}/{port}");
    let (time, outcome) = run
        .recorder
        .run_timed(|| AgentClient::new().send_request("PUT", HTTP_ADDRESS, &path, &body.to_string()));
    let mut history = run.recorder.lock_history();
    if outcome != RequestOutcome::Refused {
        history.add_span(MaybeHealthy(port), time.start, time.end + f64::from(ttl));
    }
    if outcome == RequestOutcome::Acknowledged && time.end < time.start + f64::from(ttl) {
        history.add_span(Healthy(port), time.end, time.start + f64::from(ttl));
    }
    outcome == RequestOutcome::Acknowledged
}

/// Registers short-lived instances as fast as possible, until a request fails.
pub(crate) fn register_burst(run: &TestRun, host: Node) {
    for _ in 0..100 {
        if !register_with_ttl(
            run,
            BURST_SERVICE_NAME,
            run.recorder.allocate_instance(host, BURST_SERVICE_NAME),
            1,
        ) {
            break;
        }
    }
}

/// Registers `web` or `pay` with an HTTP check. The job registers itself with every heartbeat.
pub(crate) fn register_service(run: &TestRun, host: Node, service: TestService, port: Port) {
    let url = format!("http://127.0.0.1:{port}/");
    match service {
        TestService::Web => {
            let body = json!({"address": format!(":{port}"), "check": url, "every": "2s", "timeout": "1s"});
            send_until_acknowledged(
                run,
                host,
                "PUT",
                HTTP_ADDRESS,
                &format!("/v1/services/web/{port}"),
                &body.to_string(),
            );
        }
        TestService::Pay => {
            let check = json!({"HTTP": url, "Interval": "2s", "Timeout": "2s"});
            let body = json!({"Name": "pay", "Port": port, "Check": check});
            send_until_acknowledged(
                run,
                host,
                "PUT",
                CONSUL_ADDRESS,
                "/v1/agent/service/register",
                &body.to_string(),
            );
        }
        TestService::Job => {}
    }
}

/// Registers a pod's only instance, which has no check and so is healthy as long as the pod runs.
pub(crate) fn register_pod(run: &TestRun, pod: Node, service: &'static str) {
    let port = run.recorder.allocate_instance(pod, service);
    run.recorder.begin_condition(MaybeHealthy(port));
    let client = AgentClient::new();
    let path = format!("/v1/services/{service}/{port}");
    let body = json!({"address": format!(":{port}")}).to_string();
    // Wait for the right agent: once this pod is dead, the next one on its machine serves the same address.
    while run.recorder.is_active(Running(pod))
        && client.send_request("PUT", HTTP_ADDRESS, &path, &body) == RequestOutcome::Refused
    {
        sleep_secs(0.02);
    }
}

/// Repeats a request until it succeeds, waiting out any fault of the host's agent.
pub(crate) fn send_until_acknowledged(
    run: &TestRun,
    host: Node,
    method: &str,
    server: &str,
    path: &str,
    body: &str,
) {
    let client = AgentClient::new();
    // The run has failed already if the agent has, and waiting in full for each further request would take hours.
    let has_failed =
        run.recorder.lock_history().process_failures.iter().any(|failure| failure.node == Some(host));
    let deadline = run.recorder.now() + if has_failed { 1.0 } else { 200.0 };
    while client.send_request(method, server, path, body) != RequestOutcome::Acknowledged {
        if run.recorder.now() > deadline {
            return run.recorder.record_process_failure(host, &format!("kept refusing {method} {path}"));
        }
        sleep_secs(0.05);
    }
}
