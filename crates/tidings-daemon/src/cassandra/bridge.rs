//! Registers the nodes of a Cassandra cluster as instances of the service `cassandra`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tidings::{Error, Label, Lifetime, Node, Registration, WriteError};
use tidings_api::failure::Failure;
use tidings_api::text::some;
use tidings_cassandra::{Member, Observer, SILENCE, Status, value};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::cassandra::driver::Driver;
use crate::cassandra::{metrics, name_of};
use crate::config::cassandra::Cluster;

/// The name of the service. It is also the subject of the warnings in `tidings status`.
const SERVICE: &str = "cassandra";
/// The port for clients, if a node gossips none.
const NATIVE_PORT: u16 = 9042;
/// How often the instances and metrics are updated.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait before trying again if the first contact with the cluster fails.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Instances by their IDs.
type Instances = BTreeMap<Label, Registration>;

/// What the agent should currently say about the cluster.
#[derive(Debug, Clone, Default)]
struct ClusterView {
    instances: Instances,
    warning: Option<String>,
}

/// Observes `cluster` and registers its nodes with `node`, until `node` stops.
pub(super) async fn run(node: Node, cluster: Cluster) {
    // Polling and registering run concurrently, because flow control can delay writes for longer than polls may pause.
    let (sender, receiver) = watch::channel(ClusterView::default());
    tokio::select! {
        () = observe(&cluster, sender) => {}
        _ = publish(&node, receiver) => {}
        () = node.stopped() => {}
    }
}

/// Polls the cluster forever, and sends a new view at every update interval.
async fn observe(cluster: &Cluster, views: watch::Sender<ClusterView>) {
    metrics::publish(vec![metrics::connected(false)]);
    let mut driver = loop {
        match Driver::connect(cluster).await {
            Ok(driver) => break driver,
            Err(Failure::Told { fact, fix, .. }) => {
                let warning = format!("the Cassandra cluster can't be observed: {fact}: {fix}");
                views.send_modify(|view| view.warning = Some(warning));
            }
            Err(Failure::ReaderGone) => {}
        }
        sleep(RETRY_INTERVAL).await;
    };
    for error in driver.lookup_errors() {
        tracing::warn!("skipping a Cassandra seed: {error}");
    }
    loop {
        let now = driver.now();
        // After a pause of this process, the observer must notice the gap before it is asked who is up.
        driver.observer.handle_timeout(now);
        metrics::publish(metrics::collect(&driver.observer, now));
        views.send_replace(ClusterView {
            instances: instances(&driver.observer, now),
            warning: warning(&driver, cluster),
        });
        let next_update = Instant::now() + UPDATE_INTERVAL;
        while Instant::now() < next_update && timeout_at(next_update, driver.step()).await.is_ok() {}
        // The view is computed from the members, so the events are not needed.
        while driver.observer.poll_event().is_some() {}
    }
}

/// What `tidings status` should say about the connection to the cluster.
fn warning(driver: &Driver, cluster: &Cluster) -> Option<String> {
    let seeds = some(&cluster.seeds.iter().map(ToString::to_string).collect::<Vec<_>>(), 3);
    if !driver.observer.is_connected() {
        Some(format!(
            "no Cassandra node answers, so the instances of `{SERVICE}` are only the last known ones: check whether the \
             cluster is running, and the network in both directions between this agent and {seeds}"
        ))
    } else if driver.are_all_seeds_down() {
        Some(format!(
            "every Cassandra seed is down or does not resolve ({seeds}). Other nodes answer, but this agent would not find \
             them after a restart: add a running node to {}",
            cluster.setting("seed")
        ))
    } else {
        None
    }
}

/// Applies each view to `node`. Returns an error once `node` has stopped.
async fn publish(node: &Node, mut views: watch::Receiver<ClusterView>) -> Result<(), Error> {
    let mut registered = Instances::new();
    let mut reported = Vec::new();
    while views.changed().await.is_ok() {
        let view = views.borrow_and_update().clone();
        let error = register_changes(node, &view.instances, &mut registered).await;
        let pending_error = set_pending(node, registered.is_empty()).await.err();
        let pending_error =
            pending_error.map(|error| format!("the service `{SERVICE}` can't be updated: {error}"));
        let warnings: Vec<_> = view.warning.into_iter().chain(error.or(pending_error)).collect();
        if warnings == reported {
            continue;
        }
        for warning in &warnings {
            tracing::warn!("{warning}");
        }
        if warnings.is_empty() {
            tracing::info!("the Cassandra cluster is being observed normally again");
        }
        node.warn(SERVICE, warnings.clone()).await?;
        reported = warnings;
    }
    Ok(())
}

/// Tells all nodes whether the instances are still unknown. A ring always has members, so having none means not knowing them.
pub(super) async fn set_pending(node: &Node, is_pending: bool) -> Result<(), Error> {
    let key = Registration::pending_key(&Label::new(SERVICE).expect("a label"));
    let was_pending = node.get(node.name().as_str(), key.as_str()).await?.is_some();
    if is_pending && !was_pending {
        node.set_for([(key, "")], Lifetime::ephemeral()).await?;
    } else if was_pending && !is_pending {
        node.delete(key).await?;
    }
    Ok(())
}

/// Brings `registered` up to date with `wanted`. Returns the first error; failed writes are retried with the next view.
async fn register_changes(node: &Node, wanted: &Instances, registered: &mut Instances) -> Option<String> {
    let service = Label::new(SERVICE).expect("a label");
    let mut first_error = None;
    for (id, instance) in wanted {
        if registered.get(id) == Some(instance) {
            continue;
        }
        let entry = (Registration::key(&service, id), instance.value());
        // The keys are ephemeral because a restarted agent does not know what happened in the meantime.
        match node.set_for([entry], Lifetime::ephemeral()).await {
            Ok(_) => {
                registered.insert(id.clone(), instance.clone());
            }
            Err(error) => {
                first_error
                    .get_or_insert_with(|| format!("the Cassandra node {id} can't be registered: {error}"));
            }
        }
    }
    let gone: Vec<_> = registered.keys().filter(|id| !wanted.contains_key(*id)).cloned().collect();
    for id in gone {
        match node.delete(Registration::key(&service, &id)).await {
            // If the key is absent, somebody else has deleted it.
            Ok(_) | Err(Error::Write(WriteError::Absent { .. })) => {
                registered.remove(&id);
            }
            Err(error) => {
                first_error
                    .get_or_insert_with(|| format!("the Cassandra node {id} can't be deregistered: {error}"));
            }
        }
    }
    first_error
}

/// An instance for each member of the ring.
fn instances(observer: &Observer, now: Duration) -> Instances {
    let mut instances = Instances::new();
    for (node, member) in observer.members().iter().filter(|(_, member)| member.is_in_ring()) {
        let instance = match member.is_up(now, SILENCE) {
            Some(is_up) => instance(node, member, is_up),
            // Only a node that was once seen running is worth a fallback.
            None if member.heard().is_none() => continue,
            None if observer.is_connected() => {
                instance(node, member, true).doubtful("waiting for its next heartbeat")
            }
            None => instance(node, member, true).doubtful("no Cassandra node answers the agent"),
        };
        instances.extend(id_of(node).map(|id| (id, instance)));
    }
    instances
}

/// The ID of a node, as `10-0-0-7`.
fn id_of(node: &SocketAddr) -> Option<Label> {
    Label::new(&name_of(node).replace(['[', ']'], "").replace(['.', ':'], "-")).ok()
}

/// A node as clients should see it.
fn instance(node: &SocketAddr, member: &Member, is_up: bool) -> Registration {
    let clients = member.value(value::NATIVE_ADDRESS).and_then(|address| address.parse::<SocketAddr>().ok());
    let clients = clients.filter(|address| !address.ip().is_unspecified() && address.port() != 0);
    let clients = clients.unwrap_or((node.ip(), NATIVE_PORT).into());
    let status = member.status();
    let fault = if status == Status::Shutdown {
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
    let mut instance =
        Registration::new(clients.port()).at(clients.ip()).tagged("status", status.to_string());
    for (key, number) in [("datacenter", value::DC), ("rack", value::RACK)] {
        if let Some(text) = member.value(number) {
            instance = instance.tagged(key, short(&text, 128));
        }
    }
    instance.zone = member.value(value::RACK).map(|rack| short(&rack, 63));
    instance.checked = Some(true);
    fault.into_iter().fold(instance, Registration::failing)
}

/// The beginning of a text, in `most` bytes at most, and without characters that a tag can't have.
fn short(text: &str, most: usize) -> String {
    let mut short: String = text.chars().filter(|c| !c.is_control()).collect();
    while short.len() > most {
        short.pop();
    }
    short
}

#[cfg(test)]
mod tests {
    use tidings::{Asker, Health, Unnamed};
    use tidings_cassandra::{Body, DISCONNECT_AFTER, State};

    use super::*;
    use crate::cassandra::mock::{self, MockNode};

    async fn local_node() -> Node {
        Node::builder("api-1").listen(([127, 0, 0, 1], 0)).start().await.expect("a free port")
    }

    #[tokio::test]
    async fn a_node_is_an_instance_of_a_service() {
        let seed = MockNode::default().start();
        let here = local_node().await;
        let bridge = tokio::spawn(run(here.clone(), seed.cluster()));
        let mut services = here.services().await.expect("it runs");
        let mut all = services.current().await.expect("it runs");
        while all.is_empty() {
            all = services.changed().await.expect("it runs");
        }
        let one = &all[0];
        assert!(one.is_live && one.service.as_str() == "cassandra", "{one:?}");
        assert_eq!(one.id.as_str(), format!("127-0-0-1-{}", seed.address.port()));
        assert_eq!(one.address.to_string(), "10.0.0.7:9142");
        let tags: Vec<_> = one.tags.iter().map(|(key, value)| format!("{key}={value}")).collect();
        assert_eq!(tags, ["datacenter=south", "rack=r1", "status=normal"]);
        let up = metrics::current().into_iter().find(|gauge| gauge.name == "tidings_cassandra_up");
        assert_eq!(up.expect("a metric").samples[0].1, 1.0);
        here.stop().await;
        bridge.await.expect("it ends with the node");
        for body in seed.received() {
            assert!(matches!(body, Body::Syn { .. } | Body::EchoRequest), "{body:?}");
        }
    }

    #[tokio::test]
    async fn the_service_is_pending_until_its_instances_are_registered() {
        let here = local_node().await;
        let service = Label::new(SERVICE).expect("a label");
        let mut services = here.services().await.expect("it runs");
        let instance = Instances::from([(Label::new("a").expect("a label"), Registration::new(NATIVE_PORT))]);
        for (instances, expected) in [(Instances::new(), Err(Unnamed::Unknown)), (instance, Ok(1))] {
            let (sender, views) = watch::channel(ClusterView::default());
            sender.send_replace(ClusterView { instances, warning: None });
            drop(sender);
            publish(&here, views).await.expect("it runs");
            let known = services.directory().await.expect("it runs");
            assert_eq!(known.named(Asker::Caller, Some(&service), |_| true).map(|all| all.len()), expected);
            let marker =
                here.get("api-1", Registration::pending_key(&service).as_str()).await.expect("it runs");
            assert_eq!(marker.is_some(), expected.is_err());
        }
    }

    #[tokio::test]
    async fn the_last_live_instances_become_fallbacks_when_no_node_answers() {
        let address = |last| SocketAddr::from(([10, 0, 0, last], 7000));
        let stopped = State { heartbeat: i32::MAX, ..mock::normal_state("b") };
        let mut observer = mock::observer(vec![
            (address(1), mock::normal_state("a")),
            (address(2), stopped),
            (address(3), mock::normal_state("c")),
        ]);
        observer.handle_timeout(DISCONNECT_AFTER);
        let here = local_node().await;
        let error = register_changes(&here, &instances(&observer, 10 * SILENCE), &mut Instances::new()).await;
        assert_eq!(error, None);

        let directory = here.services().await.expect("it runs").directory().await.expect("it runs");
        let summary: Vec<_> = directory
            .instances()
            .iter()
            .map(|one| (one.id.as_str(), one.health, one.is_live, one.is_doubtful))
            .collect();
        // The third node was never seen running.
        assert_eq!(
            summary,
            [("10-0-0-1", Health::Passing, false, true), ("10-0-0-2", Health::Failing, false, false)]
        );
        let returned = directory.named(Asker::Caller, None, |_| true).expect("a fallback");
        assert_eq!(returned, [&directory.instances()[0]]);
    }

    #[test]
    fn each_address_is_an_id() {
        for (address, id) in
            [("10.0.0.7:7000", "10-0-0-7"), ("[fd00::7]:7001", "fd00--7-7001"), ("[::1]:7000", "--1")]
        {
            assert_eq!(id_of(&address.parse().expect("an address")).as_ref().map(Label::as_str), Some(id));
        }
    }
}
