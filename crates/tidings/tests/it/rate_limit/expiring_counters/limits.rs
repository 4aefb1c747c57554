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
async fn windows_that_began_separately_admit_one_quota_each() {
    let (_nodes, counters) = start_cluster(&Network::new(), 8).await;
    // The hits end just before the third window.
    assert_eq!(admitted(&counters, 100, 30 * SECOND, 200 * MILLISECOND, 298).await, 200);
}

#[tokio::test(start_paused = true)]
async fn hit_far_from_the_limit_waits_for_a_saved_page() {
    let (nodes, counters) = start_cluster(&Network::new(), 3).await;
    counters[0].increment_with_limit("client", 1, MINUTE, 100).unwrap();
    sleep(1_900 * MILLISECOND).await;
    assert_eq!(values(&counters, "client"), [1, 0, 0]);
    sleep(SECOND).await;
    assert_eq!(values(&counters, "client"), [1, 1, 1]);
    let recent = nodes[0].snapshot_with_prefix("_counters/recent/").await.unwrap();
    assert!(recent.nodes.iter().all(|state| state.entries.is_empty()));
}

#[tokio::test(start_paused = true)]
async fn clear_cancels_hits_that_have_not_arrived() {
    let (_nodes, counters) = start_cluster(&Network::new(), 3).await;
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
    counters.increment_with_limit("client", 30, MINUTE, 100).unwrap();
    let second = builder(&network, 1).start().await.unwrap();
    sleep(500 * MILLISECOND).await;
    let pages = second.snapshot_with_prefix("_counters/").await.unwrap();
    assert!(pages.nodes.iter().any(|state| !state.entries.is_empty()));
}
