//! Tests the lookup state of a node whose peers failed while it was slowly fetching the cluster's state.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tidings::Node;
use tidings::services::LookupState;
use tokio::time::sleep;

use super::{LossyNetwork, LossyNetworkTransport, ThrottledTransport, incompressible_value};

/// Two seeds with large states, and one that is down.
const SEEDS: [&str; 3] = ["10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1"];

/// A node that is fetching the state of the seeds, and has just lost the only two peers that it knows so far.
struct SlowJoin {
    hub: Arc<Mutex<LossyNetwork>>,
    newcomer: Node,
    _seeds: Vec<Node>,
}

impl SlowJoin {
    async fn start(rng_seed: u64) -> Self {
        let hub = Arc::new(Mutex::new(LossyNetwork { is_reliable: true, ..LossyNetwork::default() }));
        let builder = |name, number| Node::builder(name).seeds(SEEDS).rng_seed(10 * rng_seed + number);
        let mut nodes = Vec::new();
        for (name, number) in [("ann", 1), ("bob", 2), ("pod-1", 4), ("pod-2", 5)] {
            let transport = LossyNetworkTransport::new(&hub, number, true);
            nodes.push(builder(name, number.into()).transport(transport).start().await.unwrap());
        }
        let pods = nodes.split_off(2);
        // Both states fit into one message of a stream, so they arrive together at the end of the join.
        for (seed, value) in nodes.iter().zip(incompressible_value().chunks(24_000)) {
            seed.set("large", value).await.unwrap();
        }
        sleep(Duration::from_secs(30)).await;

        let transport =
            ThrottledTransport(LossyNetworkTransport::new(&hub, 6, true), Duration::from_millis(500));
        let newcomer = builder("new", 6).transport(transport).start().await.unwrap();
        sleep(Duration::from_secs(8)).await;
        let membership = newcomer.membership().await.unwrap();
        let known: Vec<_> = membership.nodes().keys().map(ToString::to_string).collect();
        assert_eq!(known, ["new", "pod-1", "pod-2"], "seed {rng_seed}");
        for pod in pods {
            pod.stop().await;
        }
        Self { hub, newcomer, _seeds: nodes }
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_kept_hearing_from_its_seeds_is_not_cut_off() {
    for rng_seed in 0..10 {
        let join = SlowJoin::start(rng_seed).await;
        join.newcomer.joined().await.unwrap();
        let state = join.newcomer.membership().await.unwrap().state();
        assert_eq!(state, LookupState::Normal, "seed {rng_seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_heard_from_nobody_waits_for_the_lost_peers() {
    for rng_seed in 0..4 {
        let join = SlowJoin::start(rng_seed).await;
        // The stream is already open, so only datagrams are lost.
        let address = join.newcomer.address();
        let inbound = join.hub.lock().unwrap().senders_by_address.remove(&address).unwrap();
        sleep(Duration::from_secs(12)).await;
        join.hub.lock().unwrap().senders_by_address.insert(address, inbound);
        join.newcomer.joined().await.unwrap();
        let state = join.newcomer.membership().await.unwrap().state();
        assert_eq!(state, LookupState::CutOff, "seed {rng_seed}");

        sleep(Duration::from_secs(20)).await;
        let state = join.newcomer.membership().await.unwrap().state();
        assert_eq!(state, LookupState::Normal, "seed {rng_seed}");
    }
}
