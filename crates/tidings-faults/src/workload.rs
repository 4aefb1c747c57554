//! The clients that use the agents throughout a run, and record the responses in the history.
//!
//! Each client runs on its own thread, in the network namespace of its agent. Together they look up and
//! register services, write and read keys, and publish and subscribe to a topic.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result};
use fastrand::Rng;
use serde::Deserialize;
use serde_json::json;

use crate::agent_client::{AgentClient, CONSUL_ADDRESS, HTTP_ADDRESS};
use crate::fault_plan::TestService;
use crate::run_history::ClusterCondition::{Healthy, MaybeHealthy, Rejecting, Running};
use crate::run_history::{
    Delivery, HOSTS, Key, Lookup, LookupInterface, Node, Port, Publication, Read, RequestOutcome, Value,
    Write,
};
use crate::test_run::{TestRun, sleep_secs};

/// The names of the services that short-lived nodes (pods) register. Because pods come and go, such a service
/// often has no live instance.
pub(crate) const POD_SERVICES: [&str; 2] = ["blue", "green"];
/// The name of the service whose instances are registered in bursts, and never renew their TTL.
const BURST_SERVICE_NAME: &str = "batch";
const KEYS_PER_HOST: u8 = 100;

/// Keeps looking up random services at the agent of `observer`, each time through DNS, the native HTTP API or
/// the Consul API. On a short-lived node (a pod), this returns once the agent has stopped. On a permanent
/// node, it never returns.
pub(crate) fn run_service_lookups(run: &TestRun, observer: Node, mut rng: Rng) {
    let client = AgentClient::new();
    let mut services = TestService::ALL.map(TestService::name).repeat(2);
    services.extend(POD_SERVICES.into_iter().chain([BURST_SERVICE_NAME]));
    let mut consecutive_successes = 0;
    while !observer.is_pod() || run.recorder.is_condition_active(Running(observer)) {
        let interface =
            [LookupInterface::Http, LookupInterface::Dns, LookupInterface::Consul][rng.usize(..3)];
        let service = services[rng.usize(..services.len())];
        let (request_span, answer) = run
            .recorder
            .run_timed(|| client.lookup_instances(interface, service).map_err(|error| format!("{error:#}")));
        consecutive_successes = if answer.is_ok() { consecutive_successes + 1 } else { 0 };
        if run.recorder.is_condition_active(Running(observer)) {
            run.recorder.lock_history().lookups.push(Lookup {
                observer,
                interface,
                service,
                time: request_span,
                answer,
            });
        }
        // An agent's first answers are the most likely to be wrong.
        sleep_secs(if consecutive_successes < 10 { 0.02 } else { 0.2 });
    }
}

/// Keeps setting and deleting random keys of `owner`. About one value in thirty is large, usually too large
/// for a datagram.
pub(crate) fn run_key_writer(run: &TestRun, owner: Node, mut rng: Rng) {
    let client = AgentClient::new();
    for sequence_number in 0.. {
        let key = Key { owner, index: rng.u8(..KEYS_PER_HOST) };
        let value_len = if rng.u32(..30) == 0 { rng.usize(1_000..30_000) } else { rng.usize(10..100) };
        let value = (rng.u32(..4) > 0).then_some(Value { number: sequence_number, len: value_len });
        let path = format!("/v1/kv/@self/data/{}", key.index);
        let (request_span, outcome) = run.recorder.run_timed(|| match value {
            Some(_) => {
                client.send_request("PUT", HTTP_ADDRESS, &path, &format!("{sequence_number:x<value_len$}"))
            }
            None => client.send_request("DELETE", HTTP_ADDRESS, &path, ""),
        });
        run.recorder.lock_history().writes.entry(key).or_default().push(Write {
            time: request_span,
            value,
            outcome,
        });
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
pub(crate) fn run_key_reader(run: &TestRun, observer: Node) {
    let client = AgentClient::new();
    loop {
        if let (request_span, Ok(owners)) = run
            .recorder
            .run_timed(|| client.get_json::<Vec<OwnerKeysResponse>>(HTTP_ADDRESS, "/v1/kv?prefix=data/"))
        {
            let mut values = BTreeMap::new();
            for OwnerKeysResponse { name, entries } in owners {
                let Some(owner) = Node::from_host_name(&name) else { continue };
                for KeyValueResponse { key, value } in entries {
                    let index = key.trim_start_matches("data/").parse().expect("only this test writes keys");
                    // A corrupted value gets a number that was never written, so the checker rejects it.
                    let sequence_number = value.trim_end_matches('x').parse().unwrap_or(u32::MAX);
                    values.insert(Key { owner, index }, Value { number: sequence_number, len: value.len() });
                }
            }
            run.recorder.lock_history().reads.push(Read { observer, time: request_span, values });
        }
        sleep_secs(2.0);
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
        sleep_secs(2.0);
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
        let _ = client.read_events("/v1/topics/news?since=1m", &mut last_event_id, |data| {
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

/// Returns the TTL of the `job` service on `host`, in seconds.
///
/// Half of the hosts use a long TTL. If an agent loses a TTL renewal during a restart, its answers then stay
/// wrong long enough for the checker to notice.
pub(crate) fn job_service_ttl_secs(host: Node) -> u32 {
    if host.0.is_multiple_of(2) { 60 } else { 5 }
}

/// Keeps renewing the TTL check of the host's `job` service whenever the service's process responds.
pub(crate) fn send_ttl_heartbeats(run: &TestRun, host: Node) {
    let port = run.service_port(host, TestService::NativeTtl);
    let ttl_secs = job_service_ttl_secs(host);
    loop {
        let was_renewed = ensure_service_responds(port).is_ok()
            && register_instance_with_ttl(run, TestService::NativeTtl.name(), port, ttl_secs);
        sleep_secs(if was_renewed { f64::from(ttl_secs) * 0.6 } else { 0.5 });
    }
}

fn ensure_service_responds(port: Port) -> Result<()> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    stream.read_exact(&mut [0]).context("no response")
}

/// Registers an instance with a TTL check, which makes it healthy for the next `ttl_secs` seconds. Returns
/// whether the agent acknowledged the request.
fn register_instance_with_ttl(run: &TestRun, service: &str, port: Port, ttl_secs: u32) -> bool {
    let mut body = json!({"address": format!(":{port}"), "check": format!("ttl:{ttl_secs}s")});
    if service == BURST_SERVICE_NAME {
        body["remove_after"] = "30s".into();
    }
    let path = format!("/v1/services/{service}/{port}");
    let (request_span, outcome) = run
        .recorder
        .run_timed(|| AgentClient::new().send_request("PUT", HTTP_ADDRESS, &path, &body.to_string()));
    let mut history = run.recorder.lock_history();
    if outcome != RequestOutcome::Refused {
        history.add_span(MaybeHealthy(port), request_span.start, request_span.end + f64::from(ttl_secs));
    }
    if outcome == RequestOutcome::Acknowledged && request_span.end < request_span.start + f64::from(ttl_secs)
    {
        history.add_span(Healthy(port), request_span.end, request_span.start + f64::from(ttl_secs));
    }
    outcome == RequestOutcome::Acknowledged
}

/// Registers up to 100 short-lived instances as fast as possible, and stops at the first request that fails.
pub(crate) fn register_instance_burst(run: &TestRun, host: Node) {
    for _ in 0..100 {
        let port = run.recorder.allocate_instance(host, BURST_SERVICE_NAME);
        if !register_instance_with_ttl(run, BURST_SERVICE_NAME, port, 1) {
            break;
        }
    }
}

/// Registers the `web` or `pay` service with an HTTP health check. Does nothing for the `job` service,
/// because each renewal of its TTL registers it again.
pub(crate) fn register_service(run: &TestRun, host: Node, service: TestService, port: Port) {
    let url = format!("http://127.0.0.1:{port}/");
    match service {
        TestService::NativeHttp => {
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
        TestService::ConsulHttp => {
            let health_check = json!({"HTTP": url, "Interval": "2s", "Timeout": "2s"});
            let body = json!({"Name": "pay", "Port": port, "Check": health_check});
            send_until_acknowledged(
                run,
                host,
                "PUT",
                CONSUL_ADDRESS,
                "/v1/agent/service/register",
                &body.to_string(),
            );
        }
        TestService::NativeTtl => {}
    }
}

/// Registers the only service instance of a short-lived node (pod). The instance has no health check, so it
/// is healthy as long as the pod runs.
pub(crate) fn register_pod_instance(run: &TestRun, pod: Node, service: &'static str) {
    let port = run.recorder.allocate_instance(pod, service);
    run.recorder.begin_condition(MaybeHealthy(port));
    let client = AgentClient::new();
    let path = format!("/v1/services/{service}/{port}");
    let body = json!({"address": format!(":{port}")}).to_string();
    // Stop retrying once this pod is dead, because the next pod on its machine serves the same address.
    while run.recorder.is_condition_active(Running(pod))
        && client.send_request("PUT", HTTP_ADDRESS, &path, &body) == RequestOutcome::Refused
    {
        sleep_secs(0.02);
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
    // If the agent has failed, so has the run, and waiting the full timeout for each further request would
    // take hours.
    let has_failed =
        run.recorder.lock_history().process_failures.iter().any(|failure| failure.node == Some(host));
    let deadline = run.recorder.now() + if has_failed { 1.0 } else { 200.0 };
    while client.send_request(method, server_address, path, body) != RequestOutcome::Acknowledged {
        if run.recorder.now() > deadline {
            run.recorder.record_process_failure(
                host,
                &format!("did not accept the request {method} {path} despite repeated attempts"),
            );
            return;
        }
        sleep_secs(0.05);
    }
}
