//! Tests the event log while its ingest task lags behind the node, as it does on a busy machine.

use tidings::testing::Network;
use tokio::time::{Instant, sleep};

use super::*;

const HOUR: Duration = Duration::from_secs(3_600);

/// Creates an event log for `node` that starts ingesting events only after `delay`.
async fn delayed_event_log(node: &Node, delay: Duration) -> Arc<EventLog> {
    let (event_log, ingest_task) = EventLog::new(node, None).await.unwrap();
    tokio::spawn(async move {
        sleep(delay).await;
        ingest_task.await;
    });
    event_log
}

/// Returns a node that has just written the key `color`, and an event log that ingests the write only after
/// `delay`.
async fn node_with_pending_write(delay: Duration) -> (Node, Arc<EventLog>) {
    let ann = Node::builder("ann").network(&Network::new()).start().await.unwrap();
    let event_log = delayed_event_log(&ann, delay).await;
    ann.set("color", "green").await.unwrap();
    (ann, event_log)
}

async fn count_writes(event_log: &EventLog) -> u32 {
    event_log.timeline().await.to_body(HOUR).counts.values.iter().map(|count| count.writes).sum()
}

#[tokio::test(start_paused = true)]
async fn freshly_written_key_has_a_receive_time() {
    let (ann, event_log) = node_with_pending_write(PENDING_EVENTS_TIMEOUT / 2).await;
    let mut entry = KeyEntryBody::new("ann", "color", &ann.get("ann", "color").await.unwrap().unwrap());
    event_log.add_receive_times([&mut entry]).await;
    assert!(entry.at.is_some());
}

#[tokio::test(start_paused = true)]
async fn lagging_log_accepts_a_newer_snapshot_event_id() {
    let (_ann, event_log) = node_with_pending_write(PENDING_EVENTS_TIMEOUT / 2).await;
    let seq = event_log.state_snapshot("").await.unwrap().seq;
    assert_eq!(event_log.parse_event_id(&event_log.event_id(seq)).await, Some(seq));
    assert_eq!(event_log.parse_event_id(&event_log.event_id(seq + 1)).await, None);
}

#[tokio::test(start_paused = true)]
async fn timeline_counts_a_pending_departure_event() {
    let network = Network::new();
    let builder = |name| Node::builder(name).network(&network).interval(PENDING_EVENTS_TIMEOUT / 20);
    let ann = builder("ann").start().await.unwrap();
    let bob = builder("bob").seeds(["ann"]).start().await.unwrap();
    ann.live_nodes().await.unwrap().wait_for(|nodes| nodes.len() == 2).await.unwrap();
    // A departure right after startup would count as part of the initial state.
    let settle_time = Duration::from_secs(10);
    let event_log = delayed_event_log(&ann, settle_time + PENDING_EVENTS_TIMEOUT / 2).await;
    sleep(settle_time).await;
    bob.leave().await.unwrap();
    assert!(event_log.timeline.node_history("bob").is_empty(), "the task is late");
    let timeline = event_log.timeline().await;
    assert_eq!(timeline.node_history("bob").last().unwrap().state, "departed");
    assert_eq!(timeline.change_counts().counts_by_cause("departed").values().sum::<u64>(), 1);
}

#[tokio::test(start_paused = true)]
async fn lagging_log_returns_stale_data_after_a_timeout() {
    let (_ann, event_log) = node_with_pending_write(PENDING_EVENTS_TIMEOUT * 3 / 2).await;
    let started_at = Instant::now();
    assert_eq!((count_writes(&event_log).await, started_at.elapsed()), (0, PENDING_EVENTS_TIMEOUT));
    assert_eq!(count_writes(&event_log).await, 1);
}

#[tokio::test(start_paused = true)]
async fn unrelated_writes_neither_delay_a_keep_alive_nor_cause_a_gap() {
    let ann = Node::builder("ann").network(&Network::new()).start().await.unwrap();
    let event_log = EventLog::spawn(&ann, None).await.unwrap();
    let mut cursor_seq = ann.event_position().await.unwrap();
    tokio::spawn(async move {
        ann.set_many((0..5_000).map(|index| (format!("stats/{index}"), "1"))).await.unwrap();
        for _ in 0..30 {
            sleep(KEEP_ALIVE_INTERVAL / 7).await;
            ann.set("stats/0", "2").await.unwrap();
        }
    });
    let started_at = Instant::now();
    let result = event_log.wait_for_event(&mut cursor_seq, &EventFilter::with_prefix("config/")).await;
    assert_eq!((result, started_at.elapsed()), (Some(RingReadResult::UpToDate), KEEP_ALIVE_INTERVAL));
    assert!(cursor_seq > 5_000, "{cursor_seq}");
}
