//! Tests that an instance at a loopback address serves only its own machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use tidings::Node;
use tidings::services::{ClientKind, Registration};
use tidings::testing::Network;
use tokio::time::sleep;

async fn count_returned(node: &Node, client_kind: ClientKind) -> usize {
    let directory = node.services().await.unwrap().directory().await.unwrap();
    directory.lookup(client_kind, None, |_| true).map_or(0, |instances| instances.len())
}

#[tokio::test(start_paused = true)]
async fn other_machines_only_list_an_instance_on_loopback() {
    let loopback_ips: [IpAddr; 3] =
        [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into(), Ipv4Addr::LOCALHOST.to_ipv6_mapped().into()];
    for ip in loopback_ips {
        let network = Network::new();
        let mut registration = Registration::new(9000);
        registration.address = Some(ip);
        let ann = Node::builder("ann").network(&network).register("db", "1", registration);
        let ann = ann.start().await.unwrap();
        let bob = Node::builder("bob").network(&network).seeds(["ann"]).start().await.unwrap();
        // The instance is no fallback either, once its node is unreachable.
        for _ in 0..2 {
            sleep(Duration::from_secs(30)).await;
            for client_kind in [ClientKind::Caller, ClientKind::Balancer, ClientKind::Monitor] {
                assert_eq!(count_returned(&ann, client_kind).await, 1);
                assert_eq!(count_returned(&bob, client_kind).await, 0, "{ip}");
            }
            assert_eq!(count_returned(&bob, ClientKind::Reader).await, 1);
            network.cut(["ann"], ["bob"]);
        }
    }
}
