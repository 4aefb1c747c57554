//! Tests of `Node::set_allowed_requests`, which sets the keys that other nodes may ask to change.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use tidings::requests::RequestOutcome;
use tidings::testing::Network;
use tidings::{Error, Node, WriteError};

/// `set_allowed_requests` must not return before the driver has applied the change, so it stays pending while
/// the node is paused.
#[tokio::test(start_paused = true)]
async fn set_allowed_requests_takes_effect_before_returning() {
    let network = Network::new();
    let owner = Node::builder("owner").network(&network).start().await.unwrap();
    let requester = Node::builder("other").network(&network).seeds(["owner"]).start().await.unwrap();
    requester.live_nodes().await.unwrap().wait_for(|nodes| nodes.len() == 2).await.unwrap();
    let request_change =
        async || requester.request("owner", "color", Some("green".into()), None).await.unwrap();
    assert_eq!(request_change().await, RequestOutcome::NotAllowed);
    let pause_guard = owner.pause().await.unwrap();
    let mut set_allowed = pin!(owner.set_allowed_requests(["*"]));
    let poll_result = set_allowed.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    assert!(matches!(poll_result, Poll::Pending), "the paused driver has not applied the change yet");
    drop(pause_guard);
    set_allowed.await.unwrap();
    assert!(matches!(request_change().await, RequestOutcome::Applied(_)));

    // A value that was read can be written again, both by reference and by value.
    let record = requester.get("owner", "color").await.unwrap().unwrap();
    requester.set("copy", &record.value).await.unwrap();
    requester.set("copy", record.value).await.unwrap();
    assert!(matches!(requester.request_set("owner", "size", [7]).await, Ok(RequestOutcome::Applied(_))));
    assert!(matches!(requester.request_delete("owner", "size").await, Ok(RequestOutcome::Applied(_))));
    assert_eq!(requester.request_delete("owner", "size").await.unwrap(), RequestOutcome::Absent);
    assert!(matches!(requester.request_delete("owner", "").await, Err(Error::Write(WriteError::Key(_)))));
}
