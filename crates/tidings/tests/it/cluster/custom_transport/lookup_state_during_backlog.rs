//! Tests the lookup state of a node whose peers lag behind an owner.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tidings::Node;
use tidings::services::{LookupState, Registration};
use tokio::time::sleep;

use super::{LossyNetwork, LossyNetworkTransport, ThrottledTransport, incompressible_value};

/// While a registration is ahead of a peer's replica, all replies of that peer carry a health notice.
#[tokio::test(start_paused = true)]
async fn node_whose_peers_reply_with_health_notices_is_not_cut_off() {
    let hub = Arc::new(Mutex::new(LossyNetwork { is_reliable: true, ..LossyNetwork::default() }));
    let mut nodes = Vec::new();
    for number in 1..=3 {
        let transport =
            ThrottledTransport(LossyNetworkTransport::new(&hub, number, true), Duration::from_millis(500));
        let builder = Node::builder(format!("node-{number}")).seeds(["10.0.0.1:1"]).rng_seed(number.into());
        nodes.push(builder.transport(transport).start().await.unwrap());
    }
    sleep(Duration::from_secs(30)).await;
    nodes[0].set("large", incompressible_value()).await.unwrap();
    nodes[0].register("web", "1", &Registration::new(80)).await.unwrap();
    sleep(Duration::from_secs(5)).await;

    // The owner is lost, so the other two keep their notices, and have nothing else to tell each other.
    nodes[0].stop().await;
    for _ in 0..200 {
        sleep(Duration::from_millis(100)).await;
        assert_eq!(nodes[1].membership().await.unwrap().state(), LookupState::Normal);
    }
    assert!(nodes[1].get("node-1", "large").await.unwrap().is_none(), "there was no backlog");
}
