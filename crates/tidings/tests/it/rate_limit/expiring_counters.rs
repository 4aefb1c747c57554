//! Tests of counters that expire, on an in-memory network with a paused clock.

use std::path::Path;
use std::time::Duration;

use tidings::rate_limit::ExpiringCounters;
use tidings::testing::Network;
use tidings::{Builder, Error, ErrorKind, Node};
use tokio::time::sleep;

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

fn builder(network: &Network, index: usize) -> Builder {
    Node::builder(format!("node-{index}")).network(network).seeds(["node-0"])
}

async fn start(builder: Builder) -> (Node, ExpiringCounters) {
    let node = builder.start().await.unwrap();
    let counters = node.expiring_counters().await.unwrap();
    (node, counters)
}

async fn start_cluster(network: &Network, count: usize) -> (Vec<Node>, Vec<ExpiringCounters>) {
    let mut members = Vec::new();
    for index in 0..count {
        members.push(start(builder(network, index)).await);
    }
    sleep(5 * SECOND).await;
    members.into_iter().unzip()
}

async fn start_with_disk(network: &Network, dir: &Path) -> (Node, ExpiringCounters) {
    start(builder(network, 0).data_dir(dir)).await
}

fn values(counters: &[ExpiringCounters], key: &str) -> Vec<u64> {
    counters.iter().map(|counters| counters.get(key).unwrap().value).collect()
}

#[tokio::test(start_paused = true)]
async fn nodes_share_a_count_and_its_window() {
    let (_nodes, counters) = start_cluster(&Network::new(), 8).await;
    for (value, counters) in (1..).zip(&counters[..7]) {
        assert_eq!(counters.increment("client", 1, MINUTE).unwrap().value, value);
        sleep(20 * MILLISECOND).await;
    }
    sleep(30 * SECOND).await;
    let count = counters[7].increment("client", 2, MINUTE).unwrap();
    assert_eq!((count.value, count.expires_in.as_secs()), (9, 29));
    sleep(30 * SECOND).await;
    assert_eq!(values(&counters, "client"), [0; 8]);
    let count = counters[7].increment("client", 1, MINUTE).unwrap();
    assert_eq!((count.value, count.expires_in), (1, MINUTE));
}

#[tokio::test(start_paused = true)]
async fn a_newcomer_gets_the_counts_of_a_departed_node_with_their_remaining_time() {
    let network = Network::new();
    let (nodes, counters) = start_cluster(&network, 2).await;
    for client in 0..3_000 {
        counters[1].increment(&client.to_string(), 3, MINUTE).unwrap();
    }
    nodes[1].leave().await.unwrap();
    sleep(20 * SECOND).await;
    let newcomer = builder(&network, 2).start().await.unwrap();
    sleep(5 * SECOND).await;
    let counters = newcomer.expiring_counters().await.unwrap();
    for client in 0..3_000 {
        let count = counters.get(&client.to_string()).unwrap();
        assert!(count.value == 3 && count.expires_in <= 35 * SECOND, "{count:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn two_nodes_may_clear_a_counter_at_once() {
    let (_nodes, counters) = start_cluster(&Network::new(), 3).await;
    counters[0].increment("client", 5, MINUTE).unwrap();
    sleep(SECOND).await;
    counters[1].clear("client").unwrap();
    counters[2].clear("client").unwrap();
    sleep(SECOND).await;
    assert_eq!(values(&counters, "client"), [0; 3]);
    counters[0].increment("client", 1, MINUTE).unwrap();
    sleep(SECOND).await;
    assert_eq!(values(&counters, "client"), [1; 3]);
    sleep(MINUTE).await;
    assert_eq!(values(&counters, "client"), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn healing_a_partition_adds_the_counts() {
    let network = Network::new();
    let (_nodes, counters) = start_cluster(&network, 2).await;
    network.cut(["node-0"], ["node-1"]);
    for counters in &counters {
        counters.increment("client", 5, HOUR).unwrap();
        // These overwrite the recent page.
        for other in 0..50 {
            sleep(SECOND / 2).await;
            counters.increment(&other.to_string(), 1, HOUR).unwrap();
        }
    }
    assert_eq!(values(&counters, "client"), [5, 5]);
    network.heal();
    sleep(MINUTE).await;
    assert_eq!(values(&counters, "client"), [10, 10]);
}

#[tokio::test(start_paused = true)]
async fn restarts_keep_the_counts_and_count_nothing_twice() {
    let network = Network::new();
    let dir = tempfile::tempdir().unwrap();
    let (_peer, peer_counters) = start(builder(&network, 1)).await;
    for round in 0..6 {
        let (node, counters) = start_with_disk(&network, dir.path()).await;
        sleep(10 * SECOND).await;
        assert_eq!(counters.increment("client", 1, HOUR).unwrap().value, round + 1);
        match round % 3 {
            0 => node.leave().await.unwrap(),
            1 => node.stop_for_restart().await.unwrap(),
            _ => {
                sleep(2 * SECOND).await;
                node.stop().await;
            }
        }
        assert_eq!(peer_counters.get("client").unwrap().value, round + 1);
    }
    let (_node, counters) =
        start(builder(&network, 2).data_dir(dir.path()).renamed_from("node-0").seeds(["node-1"])).await;
    sleep(10 * SECOND).await;
    counters.increment("client", 1, HOUR).unwrap();
    sleep(SECOND).await;
    assert_eq!(values(&[counters, peer_counters], "client"), [7, 7]);
}

#[tokio::test(start_paused = true)]
async fn counts_from_another_directory_reach_all_nodes_once() {
    let network = Network::new();
    let dir = tempfile::tempdir().unwrap();
    let (node, counters) = start_with_disk(&network, dir.path()).await;
    counters.increment("long", 4, HOUR).unwrap();
    counters.increment("short", 4, MINUTE).unwrap();
    node.leave().await.unwrap();
    sleep(2 * MINUTE).await;
    let (nodes, counters) = start_cluster(&network, 3).await;
    for index in [0, 0, 1] {
        counters[index].merge_saved(&nodes[index], dir.path().to_owned()).await.unwrap();
        sleep(SECOND).await;
    }
    for counters in &counters {
        let count = counters.get("long").unwrap();
        assert_eq!((count.value, count.expires_in.as_secs() / 60), (4, 57));
    }
    assert_eq!(values(&counters, "short"), [0; 3]);
    let snapshot = nodes[2].snapshot_with_prefix("_counters/").await.unwrap();
    assert_eq!(snapshot.nodes.iter().map(|node| node.entries.len()).sum::<usize>(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_clients_warns_and_leaves_room_for_other_writes() {
    let (nodes, counters) = start_cluster(&Network::new(), 2).await;
    counters[0].increment("abuser", 9, MINUTE).unwrap();
    for step in 0..60 {
        for client in 0..1_000 {
            counters[0].increment(&format!("{step}/{client}"), 1, MINUTE).unwrap();
        }
        nodes[0].set("step", step.to_string()).await.unwrap();
        nodes[0].publish("steps", step.to_string()).await.unwrap();
        sleep(SECOND / 5).await;
    }
    sleep(10 * SECOND).await;
    assert_eq!(values(&counters, "abuser"), [9, 9]);
    assert_eq!(nodes[1].get("node-0", "step").await.unwrap().unwrap().value, "59");
    let status = nodes[0].status().await.unwrap();
    assert!(
        status.own_state.keys < 1_040 + 70 && status.own_state.bytes < 1_000_000,
        "{:?}",
        status.own_state
    );
    assert!(
        matches!(&status.warnings[..], [warning] if warning.contains("smallest counts")),
        "{:?}",
        status.warnings
    );
    sleep(MINUTE + 30 * SECOND).await;
    assert_eq!(nodes[0].status().await.unwrap().warnings, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn two_thousand_hits_a_second_cost_each_node_at_most_120_kb() {
    for count in [4, 8] {
        let (nodes, counters) = start_cluster(&Network::new(), count).await;
        let sent_bytes = async || {
            let sent = nodes[0].status().await.unwrap().sent;
            sent.datagram_bytes + sent.stream_bytes
        };
        let bytes_before = sent_bytes().await;
        for hit in 0..20_000 {
            counters[hit % count].increment(&(hit * 7_919 % 5_003).to_string(), 1, MINUTE).unwrap();
            if hit % 2 == 0 {
                sleep(MILLISECOND).await;
            }
        }
        let rate = (sent_bytes().await - bytes_before) / 10;
        println!("{rate} bytes a second among {count} nodes");
        assert!(rate <= 120_000, "{rate} bytes a second among {count} nodes");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_bad_time_to_live_or_a_stopped_node_is_an_error() {
    let (nodes, counters) = start_cluster(&Network::new(), 2).await;
    nodes[1].set("_counters/saved/0000", "not a page").await.unwrap();
    sleep(SECOND).await;
    for ttl in [Duration::ZERO, Duration::MAX] {
        assert_eq!(counters[0].increment("client", 1, ttl).unwrap_err().kind(), ErrorKind::InvalidInput);
    }
    assert_eq!(counters[0].increment("", u32::MAX, MINUTE).unwrap().value, u64::from(u32::MAX));
    nodes[0].stop().await;
    assert!(matches!(counters[0].get("client"), Err(Error::Stopped)));
    assert!(matches!(nodes[0].expiring_counters().await, Err(Error::Stopped)));
}
