//! Tests of counters that expire, on an in-memory network with a paused clock.

use std::path::Path;
use std::time::Duration;

use tidings::internal::counters::merge_saved;
use tidings::rate_limit::ExpiringCounters;
use tidings::testing::Network;
use tidings::{Builder, Error, ErrorKind, Lifetime, Node};
use tokio::time::sleep;

mod limits;
mod model;
mod pages;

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

async fn start_without_seed(network: &Network) -> (Node, ExpiringCounters) {
    let node = builder(network, 1).start().await.unwrap();
    node.found().await.unwrap();
    let counters = node.expiring_counters().await.unwrap();
    (node, counters)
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
    let (_peer, peer_counters) = start_without_seed(&network).await;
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
        merge_saved(&counters[index], &nodes[index], dir.path().to_owned()).await.unwrap();
        sleep(3 * SECOND).await;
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
    assert_eq!(
        counters[0].increment("client", 1, Duration::ZERO).unwrap_err().kind(),
        ErrorKind::InvalidInput
    );
    assert_eq!(counters[0].increment("", u32::MAX, MINUTE).unwrap().value, u64::from(u32::MAX));
    nodes[0].stop().await;
    assert!(matches!(counters[0].get("client"), Err(Error::Stopped)));
    assert!(matches!(nodes[0].expiring_counters().await, Err(Error::Stopped)));
}

#[tokio::test(start_paused = true)]
async fn no_amount_or_window_turns_a_limit_off() {
    let (_nodes, counters) = start_cluster(&Network::new(), 2).await;
    let most = i64::MAX.cast_unsigned();
    for (index, amount, value) in
        [(0, -1, 0), (0, 5 << 30, 5 << 30), (1, -1 << 30, 4 << 30), (1, i64::MAX, most), (0, i64::MAX, most)]
    {
        assert_eq!(counters[index].increment("client", amount, Duration::MAX).unwrap().value, value);
        sleep(2 * SECOND).await;
        assert_eq!(values(&counters, "client"), [value; 2]);
    }
    assert_eq!(counters[1].get("client").unwrap().expires_in.as_secs() / 86_400, 3_649);
    counters[1].clear("client").unwrap();
    sleep(2 * SECOND).await;
    assert_eq!(values(&counters, "client"), [0; 2]);
}

#[tokio::test(start_paused = true)]
async fn a_clear_starts_a_new_window_and_the_cleared_count_stays_away() {
    let (_nodes, counters) = start_cluster(&Network::new(), 2).await;
    counters[0].increment("ban", 1, 2 * SECOND).unwrap();
    counters[0].clear("ban").unwrap();
    assert_eq!(counters[0].increment("ban", 1, HOUR).unwrap().expires_in, HOUR);

    counters[0].increment("client", 5, MINUTE).unwrap();
    sleep(SECOND).await;
    counters[1].increment("client", 1, 2 * SECOND).unwrap();
    sleep(5 * SECOND).await;
    assert_eq!(values(&counters, "client"), [6; 2]);
    counters[1].clear("client").unwrap();
    counters[1].increment("client", 1, 2 * SECOND).unwrap();
    sleep(5 * SECOND).await;
    assert_eq!(values(&counters, "client"), [0; 2]);
    assert_eq!(values(&counters, "ban"), [1; 2]);
}

#[tokio::test(start_paused = true)]
async fn a_clear_holds_after_a_full_restart_without_the_node_that_made_it() {
    let network = Network::new();
    let dir = tempfile::tempdir().unwrap();
    let (node, counters) = start_with_disk(&network, dir.path()).await;
    counters.increment("client", 5, HOUR).unwrap();
    let (operator, operator_counters) = start(builder(&network, 1)).await;
    sleep(5 * SECOND).await;
    operator_counters.clear("client").unwrap();
    sleep(SECOND / 10).await;
    operator.stop().await;
    node.leave().await.unwrap();
    let (_node, counters) = start_with_disk(&network, dir.path()).await;
    assert_eq!(counters.get("client").unwrap().value, 0);
}

#[tokio::test(start_paused = true)]
async fn a_restored_node_counts_separately_before_it_hears_of_its_lost_counts() {
    let network = Network::new();
    let [dir, backup] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (_peer, peer_counters) = start_without_seed(&network).await;
    for (run, amount) in [(&dir, 3), (&dir, 2), (&backup, 4)] {
        let (node, counters) = start_with_disk(&network, run.path()).await;
        counters.increment("client", amount, HOUR).unwrap();
        sleep(15 * SECOND).await;
        assert_eq!(counters.get("client").unwrap().value, peer_counters.get("client").unwrap().value);
        node.stop_for_restart().await.unwrap();
        if amount == 3 {
            model::copy_dir(dir.path(), backup.path());
        }
    }
    assert_eq!(peer_counters.get("client").unwrap().value, 9);
}

#[tokio::test(start_paused = true)]
async fn the_remaining_nodes_share_a_takeover() {
    let network = Network::new();
    let (nodes, counters) = start_cluster(&network, 4).await;
    for client in 0..5_000 {
        counters[3].increment(&client.to_string(), 3, HOUR).unwrap();
    }
    nodes[3].leave().await.unwrap();
    sleep(15 * SECOND).await;
    nodes[0].remove("node-3").await.unwrap();
    let (newcomer, counters) = start(builder(&network, 4)).await;
    sleep(15 * SECOND).await;
    assert!((0..5_000).all(|client| counters.get(&client.to_string()).unwrap().value == 3));
    let snapshot = newcomer.snapshot_with_prefix("_counters/saved/").await.unwrap();
    let page_count: usize = snapshot.nodes.iter().map(|node| node.entries.len()).sum();
    assert!(page_count < 5_000 / 64 * 3 / 2, "{page_count} pages");
}

#[tokio::test(start_paused = true)]
async fn the_live_pages_of_0_1_5_count_and_are_taken_over() {
    let network = Network::new();
    let (node, counters) = start(builder(&network, 0)).await;
    let old = builder(&network, 1).start().await.unwrap();
    for (sequence, count) in [(1_u64, 4_u8), (2, 5)] {
        // The counter is `a`.
        let row = [0xca, 0x97, 0x81, 0x12, 0xca, 0x1b, 0xbd, 0xca, 2 * count, 0];
        let page = [&[1][..], &42_u64.to_be_bytes(), &sequence.to_be_bytes(), &row].concat();
        old.set_with_lifetime([("_counters/saved/0000", page)], Lifetime::ttl(HOUR)).await.unwrap();
        sleep(5 * SECOND).await;
        assert_eq!(counters.get("a").unwrap().value, u64::from(count));
    }
    assert_eq!(counters.increment("a", 1, MINUTE).unwrap().value, 6);
    old.leave().await.unwrap();
    sleep(2 * MINUTE).await;
    node.remove("node-1").await.unwrap();
    let (_newcomer, counters) = start(builder(&network, 2)).await;
    sleep(5 * SECOND).await;
    assert_eq!(counters.get("a").unwrap().value, 6);
}

#[tokio::test(start_paused = true)]
async fn a_refund_at_another_node_leaves_room_to_count() {
    let (_nodes, counters) = start_cluster(&Network::new(), 2).await;
    for (index, amount, value) in [(0, i64::MAX, i64::MAX), (1, -i64::MAX, 0), (0, 1, 1), (0, 1, 2)] {
        assert_eq!(counters[index].increment("client", amount, HOUR).unwrap().value, value.cast_unsigned());
        sleep(SECOND).await;
    }
    assert_eq!(values(&counters, "client"), [2; 2]);
}
