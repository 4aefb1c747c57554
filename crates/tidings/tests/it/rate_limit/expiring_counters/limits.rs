//! Hits that name their limit.

use std::time::Duration;

use tidings::rate_limit::ExpiringCounters;
use tidings::testing::{Network, NetworkFaults};
use tokio::time::sleep;

use super::{MILLISECOND, MINUTE, SECOND, builder, start, start_cluster, values};

/// Hits the nodes in turn, `gap` apart, and returns the number of hits that are admitted.
async fn admitted(
    counters: &[ExpiringCounters],
    limit: u64,
    window: Duration,
    gap: Duration,
    hits: usize,
) -> u64 {
    let mut admitted = 0;
    for counters in counters.iter().cycle().take(hits) {
        let count = counters.increment_with_limit(&format!("{limit}/{gap:?}"), 1, window, limit).unwrap();
        admitted += u64::from(count.value <= limit);
        sleep(gap).await;
    }
    admitted
}

#[tokio::test(start_paused = true)]
async fn sixteen_nodes_admit_exactly_the_limit() {
    let (nodes, counters) = start_cluster(&Network::new(), 16).await;
    for node in &nodes {
        node.inject_faults(&NetworkFaults::default().delay(MILLISECOND)).await.unwrap();
    }
    for (limit, gap_millis, hits) in [(5, 5, 50), (100, 5, 300), (100, 70, 300), (10_000, 5, 10_500)] {
        let gap = gap_millis * MILLISECOND;
        assert_eq!(admitted(&counters, limit, 2 * MINUTE, gap, hits).await, limit, "{gap:?} apart");
    }
}

#[tokio::test(start_paused = true)]
async fn steady_hits_get_one_quota_in_each_window() {
    let (_nodes, counters) = start_cluster(&Network::new(), 8).await;
    // The hits end just before the third window.
    assert_eq!(admitted(&counters, 100, 30 * SECOND, 200 * MILLISECOND, 298).await, 200);
}

/// Opens a window with `amount`, and waits until that has been saved.
async fn open_window(counters: &ExpiringCounters, amount: i64) {
    counters.increment_with_limit("client", amount, MINUTE, 100).unwrap();
    sleep(2 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn window_ends_at_the_same_time_for_a_node_that_joins_near_its_end() {
    let network = Network::new();
    let (_nodes, counters) = start_cluster(&network, 2).await;
    counters[0].increment_with_limit("client", 1, MINUTE, 100).unwrap();
    sleep(1_700 * MILLISECOND).await;
    counters[1].increment_with_limit("client", 30, MINUTE, 100).unwrap();
    sleep(55 * SECOND).await;
    let (_node, newcomer) = start(builder(&network, 2)).await;
    let [first, late] = [&counters[0], &newcomer].map(|counters| counters.get("client").unwrap());
    assert!(late.value == 31 && late.expires_in.abs_diff(first.expires_in) < 100 * MILLISECOND, "{late:?}");
}

#[tokio::test(start_paused = true)]
async fn hit_far_from_the_limit_waits_for_a_saved_page() {
    let (_nodes, counters) = start_cluster(&Network::new(), 3).await;
    open_window(&counters[0], 1).await;
    counters[0].increment_with_limit("client", 1, MINUTE, 100).unwrap();
    sleep(1_900 * MILLISECOND).await;
    assert_eq!(values(&counters, "client"), [2, 1, 1]);
    sleep(200 * MILLISECOND).await;
    assert_eq!(values(&counters, "client"), [2; 3]);
}

#[tokio::test(start_paused = true)]
async fn another_node_can_refund_a_hit() {
    let (_nodes, counters) = start_cluster(&Network::new(), 3).await;
    open_window(&counters[0], 1).await;
    for (counters, amount) in counters.iter().zip([10, -10]) {
        counters.increment_with_limit("client", amount, MINUTE, 100).unwrap();
        sleep(500 * MILLISECOND).await;
    }
    sleep(5 * SECOND).await;
    assert_eq!(values(&counters, "client"), [1; 3]);
}

#[tokio::test(start_paused = true)]
async fn clear_cancels_hits_that_have_not_arrived() {
    let (_nodes, counters) = start_cluster(&Network::new(), 3).await;
    open_window(&counters[2], 3).await;
    counters[0].increment_with_limit("client", 3, MINUTE, 100).unwrap();
    sleep(100 * MILLISECOND).await;
    counters[1].clear("client").unwrap();
    sleep(5 * SECOND).await;
    assert_eq!(values(&counters, "client"), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn newcomer_gets_the_deferred_hits_at_once() {
    let network = Network::new();
    let (_first, counters) = start(builder(&network, 0)).await;
    open_window(&counters, 20).await;
    counters.increment_with_limit("client", 20, MINUTE, 100).unwrap();
    let (_second, newcomer) = start(builder(&network, 1)).await;
    sleep(500 * MILLISECOND).await;
    assert_eq!(newcomer.get("client").unwrap().value, 40);
}
