//! Tests which saved instances are in service after their program has restarted.

use std::path::Path;
use std::time::Duration;

use tidings::services::{Health, Registration};
use tidings::testing::Network;
use tidings::{Builder, Lifetime, Node};
use tokio::time::sleep;

const HOUR: Duration = Duration::from_secs(3_600);

fn program(network: &Network, dir: &Path) -> Builder {
    Node::builder("bob").network(network).seeds(["ann"]).data_dir(dir)
}

/// Returns the IDs of the instances that `node` sees as live, once gossip has settled.
async fn live_ids(node: &Node) -> Vec<String> {
    sleep(Duration::from_secs(5)).await;
    let instances = node.services().await.unwrap().current().await.unwrap();
    instances.iter().filter(|instance| instance.is_live).map(|instance| instance.id.to_string()).collect()
}

#[tokio::test(start_paused = true)]
async fn saved_instance_is_live_only_once_it_is_registered_again() {
    for has_crashed in [false, true] {
        let network = Network::new();
        let dir = tempfile::tempdir().unwrap();
        let ann = Node::builder("ann").network(&network).start().await.unwrap();
        let bob = program(&network, dir.path()).start().await.unwrap();
        for id in ["at-start", "later", "never"] {
            bob.register("web", id, &Registration::new(80)).await.unwrap();
        }
        let expiring = [("service/web/expiring", r#"{"port": 81, "owner": "me"}"#)];
        bob.set_with_lifetime(expiring, Lifetime::ttl(HOUR)).await.unwrap();
        bob.set("service/web/paused", r#"{"port": 82, "health": "maintenance"}"#).await.unwrap();
        assert_eq!(live_ids(&ann).await, ["at-start", "expiring", "later", "never"]);
        if has_crashed {
            bob.stop().await;
        } else {
            bob.leave().await.unwrap();
        }

        let bob = program(&network, dir.path()).register("web", "at-start", Registration::new(80));
        let bob = bob.start().await.unwrap();
        assert_eq!(live_ids(&ann).await, ["at-start"]);
        bob.register("web", "later", &Registration::new(80)).await.unwrap();
        assert_eq!(live_ids(&ann).await, ["at-start", "later"]);
        assert_eq!(bob.own_instance("web", "paused").await.unwrap().unwrap().health, Health::Maintenance);
        let record = bob.get("bob", "service/web/expiring").await.unwrap().unwrap();
        assert!(record.lifetime.ttl.is_some() && record.value.as_str().unwrap().contains(r#""owner":"me""#));
    }
}

#[tokio::test(start_paused = true)]
async fn stop_for_restart_keeps_the_instances_for_one_start() {
    let network = Network::new();
    let dir = tempfile::tempdir().unwrap();
    let ann = Node::builder("ann").network(&network).start().await.unwrap();
    let mut bob = program(&network, dir.path()).start().await.unwrap();
    for id in ["drained", "serving"] {
        bob.register("web", id, &Registration::new(80)).await.unwrap();
    }
    bob.drain("web", "drained", HOUR).await.unwrap();
    for (is_planned, expected) in [(true, &["drained", "serving"][..]), (false, &[]), (true, &[])] {
        if is_planned {
            bob.stop_for_restart().await.unwrap();
        } else {
            bob.stop().await;
        }
        bob = program(&network, dir.path()).start().await.unwrap();
        assert_eq!(live_ids(&ann).await, expected);
        assert_eq!(ann.state("bob").await.unwrap().unwrap().entries.len(), 2);
    }
}
