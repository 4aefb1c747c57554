//! Registers the nodes of a Cassandra cluster as instances of the service `cassandra`.
//!
//! Once a second, this module turns the observer's members into service registrations, metrics and status
//! warnings. The agent's own node owns the registrations, and gossips them like any other instance.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tidings::services::{Label, Registration};
use tidings::{Error, Lifetime, Node, WriteError};
use tidings_api::error::CliError;
use tidings_api::text_format::format_truncated_list;
use tidings_cassandra::{Member, Observer, SILENCE_TIMEOUT, Status, value};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::cassandra::observer_driver::ObserverDriver;
use crate::cassandra::{format_node_address, metrics};
use crate::config::cassandra::CassandraConfig;

/// The service name under which the Cassandra nodes are registered. Warnings about the Cassandra cluster
/// appear under the same name in `tidings status`.
const SERVICE_NAME: &str = "cassandra";
/// The native protocol (CQL) port to assume if a Cassandra node does not gossip one.
const DEFAULT_CQL_PORT: u16 = 9042;
/// How often the instances and metrics are updated.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait before trying again if the first contact with the cluster fails.
const CONNECT_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Service registrations, keyed by instance ID.
type InstancesById = BTreeMap<Label, Registration>;

/// The instances and the status warning that the agent should currently publish for the Cassandra cluster.
#[derive(Debug, Clone, Default)]
struct InstancesAndWarning {
    instances: InstancesById,
    warning: Option<String>,
}

/// Observes `cluster` and registers its nodes with `node`, until `node` stops.
pub(super) async fn run(node: Node, cluster: CassandraConfig) {
    // Polling and registering run concurrently, because flow control can delay writes for longer than polls
    // may pause.
    let (sender, receiver) = watch::channel(InstancesAndWarning::default());
    tokio::select! {
        () = poll_cassandra_cluster(&cluster, sender) => {}
        _ = publish_instances_and_warning(&node, receiver) => {}
        () = node.stopped() => {}
    }
}

/// Polls the Cassandra cluster forever, and sends a new [`InstancesAndWarning`] once per [`UPDATE_INTERVAL`].
async fn poll_cassandra_cluster(
    cluster: &CassandraConfig,
    snapshot_sender: watch::Sender<InstancesAndWarning>,
) {
    metrics::publish_gauges(vec![metrics::connected_gauge(false)]);
    let mut driver = loop {
        match ObserverDriver::connect(cluster).await {
            Ok(driver) => break driver,
            Err(CliError::Message { message, fix, .. }) => {
                let warning = format!("cannot observe the Cassandra cluster: {message}: {fix}");
                snapshot_sender.send_modify(|view| view.warning = Some(warning));
            }
            Err(CliError::BrokenPipe) => {}
        }
        sleep(CONNECT_RETRY_INTERVAL).await;
    };
    for error in driver.seed_lookup_errors() {
        tracing::warn!("skipping a Cassandra seed: {error}");
    }
    loop {
        let now = driver.now();
        // If this process was paused, the observer must notice the gap in time before it reports which nodes
        // are up.
        driver.observer.handle_timeout(now);
        metrics::publish_gauges(metrics::collect_gauges(&driver.observer, now));
        snapshot_sender.send_replace(InstancesAndWarning {
            instances: build_ring_registrations(&driver.observer, now),
            warning: connection_warning(&driver, cluster),
        });
        let next_update = Instant::now() + UPDATE_INTERVAL;
        while Instant::now() < next_update
            && timeout_at(next_update, driver.handle_next_event()).await.is_ok()
        {}
        // The view is computed from the members, so the events are not needed.
        while driver.observer.poll_event().is_some() {}
    }
}

/// Returns a warning for `tidings status` if no Cassandra node responds, or if all seeds are down.
fn connection_warning(driver: &ObserverDriver, cluster: &CassandraConfig) -> Option<String> {
    let seeds = format_truncated_list(&cluster.seeds.iter().map(ToString::to_string).collect::<Vec<_>>(), 3);
    if !driver.observer.is_connected() {
        Some(format!(
            "no Cassandra node is replying, so the instances of the service `{SERVICE_NAME}` may \
             be out of date: check that Cassandra is running, and that connections work in both \
             directions between this agent and {seeds}"
        ))
    } else if driver.are_all_seeds_down() {
        Some(format!(
            "every Cassandra seed ({seeds}) is down or cannot be resolved. Other Cassandra nodes \
             still reply, but this agent would not find them after a restart: add a running node \
             to {}",
            cluster.setting_display_name("seed")
        ))
    } else {
        None
    }
}

/// Makes `node` publish the service instances and the warning in each received [`InstancesAndWarning`].
/// Returns an error once `node` has stopped.
async fn publish_instances_and_warning(
    node: &Node,
    mut snapshot_receiver: watch::Receiver<InstancesAndWarning>,
) -> Result<(), Error> {
    let mut registered = InstancesById::new();
    let mut reported_warnings = Vec::new();
    while snapshot_receiver.changed().await.is_ok() {
        let snapshot = snapshot_receiver.borrow_and_update().clone();
        let sync_error = sync_registrations(node, &snapshot.instances, &mut registered).await;
        let pending_error = set_service_discovery_pending(node, registered.is_empty()).await.err();
        let pending_error =
            pending_error.map(|error| format!("cannot update the service `{SERVICE_NAME}`: {error}"));
        let warnings: Vec<_> = snapshot.warning.into_iter().chain(sync_error.or(pending_error)).collect();
        if warnings == reported_warnings {
            continue;
        }
        for warning in &warnings {
            tracing::warn!("{warning}");
        }
        if warnings.is_empty() {
            tracing::info!("observation of the Cassandra cluster is back to normal");
        }
        node.set_warnings(SERVICE_NAME, warnings.clone()).await?;
        reported_warnings = warnings;
    }
    Ok(())
}

/// Sets or deletes the gossiped key that marks the `cassandra` service as pending. This marker tells all
/// nodes that the instances of the service are not known yet.
///
/// A Cassandra ring always has members, so an empty list of instances means "unknown" rather than "none".
pub(super) async fn set_service_discovery_pending(node: &Node, is_pending: bool) -> Result<(), Error> {
    let key = Registration::pending_key(&Label::new(SERVICE_NAME).expect("a label"));
    let was_pending = node.get(node.name().as_str(), key.as_str()).await?.is_some();
    if is_pending && !was_pending {
        node.set_with_lifetime([(key, "")], Lifetime::ephemeral()).await?;
    } else if was_pending && !is_pending {
        node.delete(key).await?;
    }
    Ok(())
}

/// Writes and deletes the gossiped registration keys of `node` until `registered` matches `desired`.
///
/// Returns the message of the first error, if any. Failed writes are retried on the next call.
async fn sync_registrations(
    node: &Node,
    desired: &InstancesById,
    registered: &mut InstancesById,
) -> Option<String> {
    let service = Label::new(SERVICE_NAME).expect("a label");
    let mut first_error = None;
    for (id, registration) in desired {
        if registered.get(id) == Some(registration) {
            continue;
        }
        let entry = (Registration::key(&service, id), registration.to_value());
        // The keys are ephemeral because a restarted agent does not know what happened in the meantime.
        match node.set_with_lifetime([entry], Lifetime::ephemeral()).await {
            Ok(_) => {
                registered.insert(id.clone(), registration.clone());
            }
            Err(error) => {
                first_error.get_or_insert_with(|| {
                    format!("cannot register the Cassandra node {id} as a service instance: {error}")
                });
            }
        }
    }
    let removed_ids: Vec<_> = registered.keys().filter(|id| !desired.contains_key(*id)).cloned().collect();
    for id in removed_ids {
        match node.delete(Registration::key(&service, &id)).await {
            // If the key is absent, somebody else has deleted it.
            Ok(_) | Err(Error::Write(WriteError::Absent { .. })) => {
                registered.remove(&id);
            }
            Err(error) => {
                first_error.get_or_insert_with(|| {
                    format!("cannot deregister the service instance for the Cassandra node {id}: {error}")
                });
            }
        }
    }
    first_error
}

/// Builds a service registration for each member of the Cassandra ring. Skips a member if it was never seen
/// running and the observer cannot tell whether it is up.
fn build_ring_registrations(observer: &Observer, now: Duration) -> InstancesById {
    let mut instances = InstancesById::new();
    for (node, member) in observer.members().iter().filter(|(_, member)| member.is_in_ring()) {
        let instance = match member.is_up(now, SILENCE_TIMEOUT) {
            Some(is_up) => build_registration(node, member, is_up),
            // A node is only useful as a fallback if it was once seen running.
            None if member.last_contact_at().is_none() => continue,
            None if observer.is_connected() => {
                build_registration(node, member, true).doubtful("waiting for its next heartbeat")
            }
            None => build_registration(node, member, true).doubtful("no Cassandra node answers the agent"),
        };
        instances.extend(instance_id(node).map(|id| (id, instance)));
    }
    instances
}

/// Derives an instance ID from the address of a Cassandra node, for example `10-0-0-7`.
fn instance_id(node: &SocketAddr) -> Option<Label> {
    Label::new(&format_node_address(node).replace(['[', ']'], "").replace(['.', ':'], "-")).ok()
}

/// Builds the service registration of a Cassandra node, with its client address, tags and health.
fn build_registration(node: &SocketAddr, member: &Member, is_up: bool) -> Registration {
    let client_address =
        member.value(value::NATIVE_ADDRESS).and_then(|address| address.parse::<SocketAddr>().ok());
    let client_address =
        client_address.filter(|address| !address.ip().is_unspecified() && address.port() != 0);
    let client_address = client_address.unwrap_or((node.ip(), DEFAULT_CQL_PORT).into());
    let status = member.status();
    let failure_reason = if status == Status::Shutdown {
        Some("it was stopped or drained".to_owned())
    } else if !status.is_running() {
        Some(format!("it is {status}"))
    } else if !is_up {
        Some("no node hears it".to_owned())
    } else if status == Status::Joining {
        Some("it has not joined yet".to_owned())
    } else if member.value(value::RPC_READY).as_deref() != Some("true") {
        Some("it does not serve clients".to_owned())
    } else {
        None
    };
    let mut instance = Registration::new(client_address.port())
        .with_address(client_address.ip())
        .with_tag("status", status.to_string());
    for (key, value_id) in [("datacenter", value::DC), ("rack", value::RACK)] {
        if let Some(text) = member.value(value_id) {
            instance = instance.with_tag(key, sanitise_tag_value(&text, 128));
        }
    }
    instance.zone = member.value(value::RACK).map(|rack| sanitise_tag_value(&rack, 63));
    instance.checked = Some(true);
    match failure_reason {
        Some(reason) => instance.failing(reason),
        None => instance,
    }
}

/// Removes control characters from `text`, because tags can't contain them. Then truncates the result to
/// `max_bytes`.
fn sanitise_tag_value(text: &str, max_bytes: usize) -> String {
    let mut sanitised: String = text.chars().filter(|c| !c.is_control()).collect();
    while sanitised.len() > max_bytes {
        sanitised.pop();
    }
    sanitised
}

#[cfg(test)]
mod tests {
    use tidings::services::{ClientKind, Health, LookupError};
    use tidings_cassandra::{Body, DISCONNECT_AFTER, State};

    use super::*;
    use crate::cassandra::mock_node::{self, MockNodeConfig};

    async fn start_local_node() -> Node {
        Node::builder("api-1").listen(([127, 0, 0, 1], 0)).start().await.expect("a free port")
    }

    #[tokio::test]
    async fn registers_a_cassandra_node_as_a_service_instance() {
        let seed = MockNodeConfig::default().start();
        let node = start_local_node().await;
        let bridge = tokio::spawn(run(node.clone(), seed.observer_config()));
        let mut services = node.services().await.expect("it runs");
        let mut instances = services.current().await.expect("it runs");
        while instances.is_empty() {
            instances = services.changed().await.expect("it runs");
        }
        let instance = &instances[0];
        assert!(instance.is_live && instance.service.as_str() == "cassandra", "{instance:?}");
        assert_eq!(instance.id.as_str(), format!("127-0-0-1-{}", seed.address.port()));
        assert_eq!(instance.address.to_string(), "10.0.0.7:9142");
        let tags: Vec<_> = instance.tags.iter().map(|(key, value)| format!("{key}={value}")).collect();
        assert_eq!(tags, ["datacenter=south", "rack=r1", "status=normal"]);
        let up_gauge =
            metrics::current_gauges().into_iter().find(|gauge| gauge.name == "tidings_cassandra_up");
        assert_eq!(up_gauge.expect("a metric").samples[0].1, 1.0);
        node.stop().await;
        bridge.await.expect("it ends with the node");
        for body in seed.received_messages() {
            assert!(matches!(body, Body::Syn { .. } | Body::EchoRequest), "{body:?}");
        }
    }

    #[tokio::test]
    async fn service_stays_pending_until_instances_are_registered() {
        let node = start_local_node().await;
        let service = Label::new(SERVICE_NAME).expect("a label");
        let mut services = node.services().await.expect("it runs");
        let one_instance =
            InstancesById::from([(Label::new("a").expect("a label"), Registration::new(DEFAULT_CQL_PORT))]);
        for (instances, expected) in
            [(InstancesById::new(), Err(LookupError::Unknown)), (one_instance, Ok(1))]
        {
            let (sender, view_receiver) = watch::channel(InstancesAndWarning::default());
            sender.send_replace(InstancesAndWarning { instances, warning: None });
            drop(sender);
            publish_instances_and_warning(&node, view_receiver).await.expect("it runs");
            let directory = services.directory().await.expect("it runs");
            assert_eq!(
                directory
                    .lookup(ClientKind::Caller, Some(&service), |_| true)
                    .map(|instances| instances.len()),
                expected
            );
            let pending_marker =
                node.get("api-1", Registration::pending_key(&service).as_str()).await.expect("it runs");
            assert_eq!(pending_marker.is_some(), expected.is_err());
        }
    }

    #[tokio::test]
    async fn live_instances_become_fallbacks_when_cassandra_is_unreachable() {
        let address = |last_octet| SocketAddr::from(([10, 0, 0, last_octet], 7000));
        let stopped = State { heartbeat: i32::MAX, ..mock_node::running_node_state("b") };
        let mut observer = mock_node::observer_with_states(vec![
            (address(1), mock_node::running_node_state("a")),
            (address(2), stopped),
            (address(3), mock_node::running_node_state("c")),
        ]);
        observer.handle_timeout(DISCONNECT_AFTER);
        let node = start_local_node().await;
        let error = sync_registrations(
            &node,
            &build_ring_registrations(&observer, 10 * SILENCE_TIMEOUT),
            &mut InstancesById::new(),
        )
        .await;
        assert_eq!(error, None);

        let directory = node.services().await.expect("it runs").directory().await.expect("it runs");
        let summary: Vec<_> = directory
            .instances()
            .iter()
            .map(|instance| (instance.id.as_str(), instance.health, instance.is_live, instance.is_doubtful))
            .collect();
        // The third node was never seen running.
        assert_eq!(
            summary,
            [("10-0-0-1", Health::Passing, false, true), ("10-0-0-2", Health::Failing, false, false)]
        );
        let resolved = directory.lookup(ClientKind::Caller, None, |_| true).expect("a fallback");
        assert_eq!(resolved, [&directory.instances()[0]]);
    }

    #[test]
    fn derives_instance_ids_from_ipv4_and_ipv6_addresses() {
        for (address, id) in
            [("10.0.0.7:7000", "10-0-0-7"), ("[fd00::7]:7001", "fd00--7-7001"), ("[::1]:7000", "--1")]
        {
            assert_eq!(
                instance_id(&address.parse().expect("an address")).as_ref().map(Label::as_str),
                Some(id)
            );
        }
    }
}
