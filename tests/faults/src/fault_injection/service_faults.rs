//! The faults and operator actions that concern a host's service instances.

use std::sync::atomic::Ordering;

use anyhow::Result;
use fastrand::Rng;

use crate::clients::agent_api::{AgentClient, CONSUL_ADDRESS, HTTP_ADDRESS};
use crate::clients::service_registration;
use crate::clients::workload::send_until_acknowledged;
use crate::cluster::network_namespaces::Machine;
use crate::cluster::service_definitions;
use crate::cluster::service_layout::{HostNames, Service};
use crate::results::run_history::ClusterCondition::{self, Editing, MaybeOut, NamesBroken, Out};
use crate::results::run_history::{Node, Outage, Port, RequestOutcome};
use crate::test_run::{HostedService, TestRun, sleep_secs};

const EDITS_PER_FAULT: u32 = 3;
/// The longest time for which a service stays stopped after its maintenance, in seconds. This is well below
/// `remove_after`, which starts again when maintenance ends.
const MAX_LATE_START_SECS: f64 = 3.0;

pub(super) fn kill_service(run: &TestRun, host: Node, service: Service, duration_secs: f64) -> Result<()> {
    Machine::from_host(host).enter_namespace()?;
    let mut process = run.service(host, service).lock_process();
    process.kill(run)?;
    sleep_secs(duration_secs);
    process.start(run)
}

/// Drains the host's `web` service and then restarts its process, which must put the instance back in
/// service.
pub(super) fn drain_web_service(
    run: &TestRun,
    host: Node,
    duration_secs: f64,
    crashes_first: bool,
) -> Result<()> {
    Machine::from_host(host).enter_namespace()?;
    let _maintenance_guard = run.lock_maintenance(host);
    let web = run.service(host, Service::Web);
    let mut process = web.lock_process();
    run.recorder.record_during(&[MaybeOut(web.port, Outage::Drain)], || {
        if crashes_first {
            process.kill(run)?;
        }
        let path = format!("/v1/services/web/{}/drain?wait=1s", web.port);
        if AgentClient::new().send_request("POST", HTTP_ADDRESS, &path, "") == RequestOutcome::Acknowledged {
            run.recorder.begin_condition(Out(web.port, Outage::Drain));
        }
        sleep_secs(duration_secs);
        process.kill(run)?;
        run.recorder.end_condition(Out(web.port, Outage::Drain));
        process.start(run)
    })
}

/// Puts one instance in maintenance, or the whole node if `service` is `None`.
pub(super) fn run_maintenance(
    run: &TestRun,
    host: Node,
    service: Option<Service>,
    stops_services: bool,
    duration_secs: f64,
    rng: &mut Rng,
) -> Result<()> {
    Machine::from_host(host).enter_namespace()?;
    let ends_at = run.recorder.now() + duration_secs;
    let _maintenance_guard = run.lock_maintenance(host);
    let is_affected =
        |hosted: &&HostedService| service.is_none_or(|service| hosted.instance.service == service);
    let affected: Vec<_> = run.services_on(host).filter(is_affected).collect();
    let mut stopped_processes: Vec<_> =
        affected.iter().filter(|_| stops_services).map(|hosted| hosted.lock_process()).collect();
    let late_start_secs = rng.f64() * MAX_LATE_START_SECS;
    let mut set_maintenance = |is_on| match service {
        Some(service) => set_instance_maintenance(run, run.service(host, service), is_on),
        None => set_node_maintenance(run, host, is_on, rng),
    };

    run.recorder.record_during(&outage_conditions(&affected, MaybeOut, Outage::Maintenance), || {
        set_maintenance(true);
        run.recorder.record_during(&outage_conditions(&affected, Out, Outage::Maintenance), || {
            for process in &mut stopped_processes {
                process.kill(run)?;
            }
            sleep_secs(ends_at - run.recorder.now());
            anyhow::Ok(())
        })?;
        set_maintenance(false);
        anyhow::Ok(())
    })?;
    if stops_services {
        sleep_secs(late_start_secs);
    }
    stopped_processes.iter_mut().try_for_each(|process| process.start(run))
}

/// Sets an instance's maintenance mode through the API to which the instance belongs.
pub(super) fn set_instance_maintenance(run: &TestRun, hosted: &HostedService, is_on: bool) {
    let HostedService { port, instance, .. } = hosted;
    if instance.is_consul() {
        let path = format!("/v1/agent/service/maintenance/{port}?enable={is_on}");
        send_until_acknowledged(run, instance.node, "PUT", CONSUL_ADDRESS, &path, "");
    } else {
        let path = format!("/v1/services/{}/{port}/maintenance", instance.service);
        send_until_acknowledged(run, instance.node, "PUT", HTTP_ADDRESS, &path, on_or_off(is_on));
    }
}

/// Sets a node's maintenance mode through either API.
pub(super) fn set_node_maintenance(run: &TestRun, host: Node, is_on: bool, rng: &mut Rng) {
    if rng.bool() {
        let path = format!("/v1/agent/maintenance?enable={is_on}");
        send_until_acknowledged(run, host, "PUT", CONSUL_ADDRESS, &path, "");
    } else {
        send_until_acknowledged(run, host, "PUT", HTTP_ADDRESS, "/v1/maintenance", on_or_off(is_on));
    }
}

/// Changes an instance's check a few times within `duration_secs`, and applies each change by a reload or a
/// new registration.
pub(super) fn edit_check(run: &TestRun, host: Node, service: Service, duration_secs: f64) -> Result<()> {
    Machine::from_host(host).enter_namespace()?;
    let hosted = run.service(host, service);
    for _ in 0..EDITS_PER_FAULT {
        run.poll_pace(host).hurry(1.0);
        let outcome = run.recorder.record_during(&[Editing(hosted.port)], || {
            hosted.revision.fetch_add(1, Ordering::Relaxed);
            service_definitions::write_files(run, host)?;
            anyhow::Ok(service_registration::register(run, hosted))
        })?;
        run.recorder.log_event(Some(host), format!("edit of {service} on {host}: {outcome:?}"));
        sleep_secs(duration_secs / f64::from(EDITS_PER_FAULT));
    }
    Ok(())
}

/// Makes the host's resolver fail for `duration_secs`. `killed_service` dies in the first half of that time.
pub(super) fn break_names(
    run: &TestRun,
    host: Node,
    killed_service: Option<Service>,
    duration_secs: f64,
    rng: &mut Rng,
) -> Result<()> {
    let uses_resolver = |hosted: &&HostedService| hosted.instance.host_names == HostNames::CheckOnly;
    let affected: Vec<_> = run.services_on(host).filter(uses_resolver).collect();
    let mut possible = outage_conditions(&affected, MaybeOut, Outage::NoCheckResult);
    possible.push(NamesBroken(host));
    let secs_before_kill = rng.f64() * duration_secs / 2.0;
    run.recorder.record_during(&possible, || {
        run.are_names_broken(host).store(true, Ordering::SeqCst);
        let result =
            run.recorder.record_during(&outage_conditions(&affected, Out, Outage::NoCheckResult), || {
                let Some(service) = killed_service else {
                    sleep_secs(duration_secs);
                    return Ok(());
                };
                sleep_secs(secs_before_kill);
                run.recorder.log_event(Some(host), format!("{service} on {host} is killed"));
                kill_service(run, host, service, duration_secs - secs_before_kill)
            });
        run.are_names_broken(host).store(false, Ordering::SeqCst);
        result
    })
}

fn outage_conditions(
    services: &[&HostedService],
    condition: fn(Port, Outage) -> ClusterCondition,
    outage: Outage,
) -> Vec<ClusterCondition> {
    services.iter().map(|hosted| condition(hosted.port, outage)).collect()
}

fn on_or_off(is_on: bool) -> &'static str {
    if is_on { "on" } else { "off" }
}
