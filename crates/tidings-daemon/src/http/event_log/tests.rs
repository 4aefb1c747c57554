//! Answers while the task that takes in changes is late, as it is on a busy machine.

use tidings::Network;
use tokio::time::{Instant, sleep};

use super::*;

const HOUR: Duration = Duration::from_secs(3_600);

/// The news of `node`. No change is taken in before `delay` has passed.
async fn late(node: &Node, delay: Duration) -> Arc<EventLog> {
    let (news, fill) = EventLog::new(node, None).await.unwrap();
    tokio::spawn(async move {
        sleep(delay).await;
        fill.await;
    });
    news
}

/// A node that has just written the key `color`, and its news, which lack that write.
async fn after_a_write(delay: Duration) -> (Node, Arc<EventLog>) {
    let ann = Node::builder("ann").network(&Network::new()).start().await.unwrap();
    let news = late(&ann, delay).await;
    ann.set("color", "green").await.unwrap();
    (ann, news)
}

async fn writes(news: &EventLog) -> u32 {
    news.timeline().await.to_body(HOUR).counts.values.iter().map(|count| count.writes).sum()
}

#[tokio::test(start_paused = true)]
async fn a_key_that_was_just_written_has_its_time() {
    let (ann, news) = after_a_write(CATCH_UP_TIMEOUT / 2).await;
    let mut entry = KeyEntryBody::new("ann", "color", &ann.get("ann", "color").await.unwrap().unwrap());
    news.add_receive_times([&mut entry]).await;
    assert!(entry.at.is_some());
}

#[tokio::test(start_paused = true)]
async fn the_id_that_a_reader_just_got_is_no_gap() {
    let (_ann, news) = after_a_write(CATCH_UP_TIMEOUT / 2).await;
    let seq = news.state_snapshot().await.unwrap().seq;
    assert_eq!(news.parse_event_id(&news.event_id(seq)).await, Some(seq));
    assert_eq!(news.parse_event_id(&news.event_id(seq + 1)).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_departure_that_the_node_shows_is_in_the_history_and_is_counted() {
    let network = Network::new();
    let builder = |name| Node::builder(name).network(&network).interval(CATCH_UP_TIMEOUT / 20);
    let ann = builder("ann").start().await.unwrap();
    let bob = builder("bob").seeds(["ann"]).start().await.unwrap();
    ann.live_nodes().await.unwrap().wait_for(|nodes| nodes.len() == 2).await.unwrap();
    // A departure right after the start would count as the state that there was.
    let calm = Duration::from_secs(10);
    let news = late(&ann, calm + CATCH_UP_TIMEOUT / 2).await;
    sleep(calm).await;
    bob.leave().await.unwrap();
    assert!(news.timeline.node_history("bob").is_empty(), "the task is late");
    let timeline = news.timeline().await;
    assert_eq!(timeline.node_history("bob").last().unwrap().state, "departed");
    assert_eq!(timeline.change_counts().counts_by_cause("departed").values().sum::<u64>(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_overloaded_agent_answers_with_what_it_has() {
    let (_ann, news) = after_a_write(CATCH_UP_TIMEOUT * 3 / 2).await;
    let begun = Instant::now();
    assert_eq!((writes(&news).await, begun.elapsed()), (0, CATCH_UP_TIMEOUT));
    assert_eq!(writes(&news).await, 1);
}
