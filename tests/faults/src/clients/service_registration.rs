//! The clients that register service instances and keep them registered.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::json;

use crate::clients::agent_api::{AgentClient, CONSUL_ADDRESS, HTTP_ADDRESS};
use crate::clients::service_lookup::lookup_instances;
use crate::clients::workload::retry_until_acknowledged;
use crate::cluster::service_definitions::{TTL_EDIT_SECS, consul_definition, native_definition};
use crate::cluster::service_layout::{CheckKind, DefinitionSource, Instance, Service};
use crate::results::run_history::ClusterCondition::{MaybeRenewed, Registered, Renewed, Running};
use crate::results::run_history::{LookupInterface, Node, Port, RequestOutcome};
use crate::test_run::{HostedService, TestRun, sleep_secs};

/// How often a host looks for instances that its agent has removed, in seconds.
pub(crate) const RESTORE_INTERVAL_SECS: f64 = 1.0;

/// Makes the agent apply the current definition of an instance, by a registration or a reload.
pub(crate) fn register(run: &TestRun, hosted: &HostedService) -> RequestOutcome {
    let HostedService { port, instance, .. } = *hosted;
    let client = AgentClient::new();
    match instance.source {
        DefinitionSource::NativeApi => {
            let path = instance_path(instance.service, port);
            let send =
                || client.send_request("PUT", HTTP_ADDRESS, &path, &native_definition(hosted).to_string());
            // A registration also counts as a heartbeat.
            if instance.check == CheckKind::Ttl {
                record_heartbeat(run, port, instance, send)
            } else {
                send()
            }
        }
        DefinitionSource::ConsulApi => {
            let body = consul_definition(hosted).to_string();
            client.send_request("PUT", CONSUL_ADDRESS, "/v1/agent/service/register", &body)
        }
        DefinitionSource::NativeFile => client.send_request("POST", HTTP_ADDRESS, "/v1/reload", ""),
        DefinitionSource::ConsulFile => client.send_request("PUT", CONSUL_ADDRESS, "/v1/agent/reload", ""),
    }
}

pub(crate) fn register_until_acknowledged(run: &TestRun, hosted: &HostedService) {
    let description = format!("to register {}", hosted.instance.service);
    retry_until_acknowledged(run, hosted.instance.node, &description, || register(run, hosted));
}

/// Keeps registering the instances of `host` that have `remove_after` and are gone, as a supervisor would.
pub(crate) fn restore_removed_instances(run: &TestRun, host: Node) {
    let client = AgentClient::for_polling();
    loop {
        sleep_secs(RESTORE_INTERVAL_SECS);
        let Ok(listed) = lookup_instances(&client, LookupInterface::HttpCatalog, Service::Web) else {
            continue;
        };
        for hosted in run.services_on(host) {
            if hosted.instance.is_removable
                && !listed.contains_key(&hosted.port)
                && register(run, hosted) == RequestOutcome::Acknowledged
            {
                let text = format!("{} on {host} was gone, and is registered again", hosted.instance.service);
                run.recorder.log_event(Some(host), text);
            }
        }
    }
}

/// Keeps renewing the TTL check of an instance whenever its process responds.
pub(crate) fn send_ttl_heartbeats(run: &TestRun, hosted: &HostedService) {
    let HostedService { port, instance, .. } = *hosted;
    let path = instance_path(instance.service, port);
    let send = || AgentClient::new().send_request("PUT", HTTP_ADDRESS, &path, "");
    loop {
        let was_renewed = ensure_service_responds(port).is_ok()
            && record_heartbeat(run, port, instance, send) == RequestOutcome::Acknowledged;
        sleep_secs(if was_renewed { instance.ttl_secs() * 0.6 } else { 0.5 });
    }
}

fn ensure_service_responds(port: Port) -> Result<()> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    stream.read_exact(&mut [0]).context("no response")
}

/// Sends a heartbeat with `send`, and records for how long it keeps the instance's TTL running.
fn record_heartbeat(
    run: &TestRun,
    port: Port,
    instance: Instance,
    send: impl FnOnce() -> RequestOutcome,
) -> RequestOutcome {
    let (request_span, outcome) = run.recorder.run_timed(send);
    let ttl_secs = instance.ttl_secs();
    let mut history = run.recorder.lock_history();
    if outcome != RequestOutcome::Refused {
        history.add_span(MaybeRenewed(port), request_span.start, request_span.end + ttl_secs + TTL_EDIT_SECS);
    }
    if outcome == RequestOutcome::Acknowledged && request_span.secs() < ttl_secs {
        history.add_span(Renewed(port), request_span.end, request_span.start + ttl_secs);
    }
    outcome
}

/// Registers up to 100 short-lived instances as fast as possible, and stops at the first request that fails.
pub(crate) fn register_instance_burst(run: &TestRun, host: Node) {
    let instance = Instance::plain(host, Service::Batch, CheckKind::Ttl);
    let check = format!("ttl:{}s", instance.ttl_secs());
    for _ in 0..100 {
        let port = run.recorder.allocate_instance(instance);
        let body = json!({"address": format!(":{port}"), "check": check, "remove_after": "30s"}).to_string();
        let path = instance_path(instance.service, port);
        let send = || AgentClient::new().send_request("PUT", HTTP_ADDRESS, &path, &body);
        if record_heartbeat(run, port, instance, send) != RequestOutcome::Acknowledged {
            break;
        }
    }
}

/// Registers the only service instance of a short-lived node (pod). The instance has no health check, so it
/// is healthy as long as the pod runs.
pub(crate) fn register_pod_instance(run: &TestRun, pod: Node, service: Service) {
    let port = run.recorder.allocate_instance(Instance::plain(pod, service, CheckKind::None));
    let client = AgentClient::new();
    let body = json!({"address": format!(":{port}")}).to_string();
    // Stop retrying once this pod is dead, because the next pod on its machine serves the same address.
    while run.recorder.is_condition_active(Running(pod)) {
        match client.send_request("PUT", HTTP_ADDRESS, &instance_path(service, port), &body) {
            RequestOutcome::Acknowledged => return run.recorder.begin_condition(Registered(port)),
            RequestOutcome::Unknown => return,
            RequestOutcome::Refused => sleep_secs(0.02),
        }
    }
}

fn instance_path(service: Service, port: Port) -> String {
    format!("/v1/services/{service}/{port}")
}
