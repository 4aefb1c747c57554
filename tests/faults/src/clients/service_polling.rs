//! The clients that keep looking up services and routes, and record every answer in the history.

use std::thread;

use fastrand::Rng;
use serde::Deserialize;

use crate::clients::agent_api::{AgentClient, HTTP_ADDRESS};
use crate::clients::service_lookup::lookup_instances;
use crate::cluster::network_namespaces::Machine;
use crate::cluster::service_layout::Service;
use crate::results::run_history::ClusterCondition::Process;
use crate::results::run_history::{Lookup, LookupInterface, Node, Route};
use crate::test_run::{TestRun, sleep_secs};

/// The usual time between two requests to each interface of a host, in seconds.
const POLL_INTERVAL_SECS: [(LookupInterface, f64); 7] = [
    (LookupInterface::HttpCatalog, 0.25),
    (LookupInterface::HttpLive, 0.5),
    (LookupInterface::Dns, 0.5),
    (LookupInterface::ConsulPassing, 0.5),
    (LookupInterface::ConsulAgent, 1.0),
    (LookupInterface::ConsulHealth, 1.0),
    (LookupInterface::ConsulDns, 1.0),
];
const ROUTE_POLL_INTERVAL_SECS: f64 = 1.0;

/// Starts polling the agent in the calling thread's network namespace. Each interface has its own thread, so
/// that a request that waits does not hide what the others answer meanwhile.
pub(crate) fn start_host_pollers(run: &'static TestRun, host: Node) {
    for (interface, interval_secs) in POLL_INTERVAL_SECS {
        thread::spawn(move || {
            let client = AgentClient::for_polling();
            for service in Service::ON_HOSTS.into_iter().chain(Service::ALL).cycle() {
                record_lookup(run, &client, host, interface, service);
                run.poll_pace(host).wait(interval_secs);
            }
        });
    }
    thread::spawn(move || poll_routes(run, host));
}

/// Looks up random services through random interfaces of a short-lived node, until its agent has exited.
pub(crate) fn poll_pod(run: &TestRun, pod: Node, mut rng: Rng) {
    let client = AgentClient::for_polling();
    let mut consecutive_successes = 0;
    while run.recorder.is_condition_active(Process(pod)) {
        let interface = LookupInterface::CLUSTER_WIDE[rng.usize(..LookupInterface::CLUSTER_WIDE.len())];
        let service = Service::ALL[rng.usize(..Service::ALL.len())];
        let has_answered = record_lookup(run, &client, pod, interface, service);
        consecutive_successes = if has_answered { consecutive_successes + 1 } else { 0 };
        // An agent's first answers are the most likely to be wrong.
        sleep_secs(if consecutive_successes < 10 { 0.02 } else { 0.5 });
    }
}

/// Makes one lookup, and returns whether it succeeded.
fn record_lookup(
    run: &TestRun,
    client: &AgentClient,
    observer: Node,
    interface: LookupInterface,
    service: Service,
) -> bool {
    let (time, answer) = run
        .recorder
        .run_timed(|| lookup_instances(client, interface, service).map_err(|error| format!("{error:#}")));
    let has_answered = answer.is_ok();
    let lists_all_services = matches!(interface, LookupInterface::HttpCatalog | LookupInterface::ConsulAgent);
    let service = (!lists_all_services).then_some(service);
    if has_answered || run.recorder.is_condition_active(Process(observer)) {
        run.recorder.lock_history().lookups.push(Lookup { observer, interface, service, time, answer });
    }
    has_answered
}

#[derive(Deserialize)]
struct KeyAssignee {
    name: String,
    warning: Option<String>,
}

fn poll_routes(run: &TestRun, observer: Node) {
    let client = AgentClient::for_polling();
    // Dead pods can stay in the ring for a moment, so there may be more nodes than machines.
    let path = format!("/v1/route/key?n={}", 4 * Machine::COUNT);
    loop {
        if let (time, Ok(assignees)) =
            run.recorder.run_timed(|| client.get_json::<Vec<KeyAssignee>>(HTTP_ADDRESS, &path))
        {
            let hosts =
                assignees.iter().filter_map(|assignee| Node::from_host_name(&assignee.name)).collect();
            let has_warning = assignees.iter().all(|assignee| assignee.warning.is_some());
            run.recorder.lock_history().routes.push(Route { observer, time, hosts, has_warning });
        }
        run.poll_pace(observer).wait(ROUTE_POLL_INTERVAL_SECS);
    }
}
