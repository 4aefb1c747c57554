//! Counts the bytes that service discovery allocates, to show that its cost does not grow with the catalog.
//!
//! These tests have their own executable, because counting replaces the global allocator.

use std::time::Duration;

use futures_util::FutureExt as _;
use tidings::Node;
use tidings::internal::DirectoryReader;
use tidings::services::{BalancingStrategy, ClientKind, Label, Registration};
use tidings::testing::Network;
use tokio::runtime::{self, Runtime};
use tokio::time::sleep;

/// A node with a catalog, and its idle peers. All run on the test's thread.
struct Cluster {
    runtime: Runtime,
    owner: Node,
    peers: Vec<Node>,
    reader: DirectoryReader,
}

fn registration(version: usize) -> Registration {
    Registration::new(8080).with_tag("version", version.to_string())
}

impl Cluster {
    fn with_services(count: usize) -> Self {
        let runtime =
            runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let (owner, peers, reader) = runtime.block_on(async {
            let network = Network::new();
            let owner = Node::builder("ann").network(&network).start().await.unwrap();
            let mut peers = Vec::new();
            for name in ["bob", "cid"] {
                peers.push(Node::builder(name).network(&network).seeds(["ann"]).start().await.unwrap());
            }
            let instances = (0..5 * count)
                .map(|number| (format!("service/web-{}/{number}", number / 5), registration(0).to_value()));
            owner.set_many(instances).await.unwrap();
            sleep(Duration::from_secs(20)).await;
            let reader = DirectoryReader::new(&owner).await.unwrap();
            (owner, peers, reader)
        });
        let cluster = Self { runtime, owner, peers, reader };
        cluster.runtime.block_on(cluster.look_up("web-0"));
        cluster
    }

    async fn look_up(&self, service: &str) {
        let directory = self.reader.directory().await.unwrap();
        let service = Label::new(service).unwrap();
        assert_eq!(directory.lookup(ClientKind::Caller, Some(&service), |_| true).unwrap().len(), 5);
    }

    fn allocated_bytes(&self, work: impl Future<Output = ()>) -> u64 {
        allocation_counter::measure(|| self.runtime.block_on(work)).bytes_total
    }
}

/// The margin allows for the deeper trees of the larger catalog.
fn assert_same_cost_at_ten_times_the_catalog(cost: impl Fn(Cluster) -> u64) {
    let [small, large] = [100, 1_000].map(|count| cost(Cluster::with_services(count)));
    assert!(small > 0 && large < small * 3 / 2, "{small} bytes, and {large} at ten times the catalog");
}

#[test]
fn first_lookup_of_a_service() {
    assert_same_cost_at_ten_times_the_catalog(|cluster| cluster.allocated_bytes(cluster.look_up("web-7")));
}

#[test]
fn change_while_every_service_is_followed() {
    assert_same_cost_at_ten_times_the_catalog(|cluster| {
        let mut followers = cluster.runtime.block_on(async {
            let mut followers = Vec::new();
            for service in cluster.reader.directory().await.unwrap().service_names() {
                followers.push(cluster.owner.live_service(service).await.unwrap());
            }
            // The first registration also creates the snapshot from which keys are read.
            cluster.owner.register("web-0", "0", &registration(1)).await.unwrap();
            sleep(Duration::from_secs(5)).await;
            followers
        });
        cluster.allocated_bytes(async {
            for version in 2..22 {
                cluster.owner.register("web-0", "0", &registration(version)).await.unwrap();
                let expected = version.to_string();
                followers[0].wait_for(|instances| instances[0].tags["version"] == expected).await.unwrap();
            }
        })
    });
}

#[test]
fn new_balancer_and_its_first_pick() {
    assert_same_cost_at_ten_times_the_catalog(|cluster| {
        cluster.allocated_bytes(async {
            let balancer = cluster.owner.balancer("web-7", BalancingStrategy::default()).await.unwrap();
            balancer.choose().await.unwrap();
        })
    });
}

#[test]
fn lookup_after_a_node_without_instances_has_left() {
    assert_same_cost_at_ten_times_the_catalog(|cluster| {
        cluster.runtime.block_on(async {
            cluster.peers[0].leave().await.unwrap();
            sleep(Duration::from_secs(5)).await;
        });
        cluster.allocated_bytes(cluster.look_up("web-0"))
    });
}

#[test]
fn a_write_costs_live_keys_the_same_at_ten_times_the_keys() {
    let costs = |service_count| {
        let Cluster { runtime, owner, .. } = &Cluster::with_services(service_count);
        let mut view = runtime.block_on(owner.live_keys("service/")).unwrap();
        runtime.block_on(view.next()).unwrap();
        [("load", false), ("service/web-0/0", true)].map(|(key, is_reported)| {
            runtime.block_on(owner.set(key, registration(1).to_value())).unwrap();
            allocation_counter::measure(|| assert_eq!(view.next().now_or_never().is_some(), is_reported))
                .bytes_total
        })
    };
    assert_eq!(costs(400), costs(40));
}
