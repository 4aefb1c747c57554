//! What may be asked of a node, once its user has said so.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use tidings::{Error, Network, Node, RequestOutcome, WriteError};

/// While the node stands still, nobody may hear that it takes the new terms.
#[tokio::test(start_paused = true)]
async fn requests_are_allowed_once_the_owner_says_so() {
    let network = Network::new();
    let owner = Node::builder("owner").network(&network).start().await.unwrap();
    let other = Node::builder("other").network(&network).seeds(["owner"]).start().await.unwrap();
    other.live_nodes().await.unwrap().wait_for(|nodes| nodes.len() == 2).await.unwrap();
    let ask = async || other.request("owner", "color", Some("green".into()), None).await.unwrap();
    assert_eq!(ask().await, RequestOutcome::NotAllowed);
    let stands_still = owner.pause().await.unwrap();
    let mut allowed = pin!(owner.set_allowed_requests(["*"]));
    let polled = allowed.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    assert!(matches!(polled, Poll::Pending), "it has not heard of that yet");
    drop(stands_still);
    allowed.await.unwrap();
    assert!(matches!(ask().await, RequestOutcome::Applied(_)));

    // What was read can be written, and what another node has, too.
    let found = other.get("owner", "color").await.unwrap().unwrap();
    other.set("copy", &found.value).await.unwrap();
    other.set("copy", found.value).await.unwrap();
    assert!(matches!(other.request_set("owner", "size", [7]).await, Ok(RequestOutcome::Applied(_))));
    assert!(matches!(other.request_delete("owner", "size").await, Ok(RequestOutcome::Applied(_))));
    assert_eq!(other.request_delete("owner", "size").await.unwrap(), RequestOutcome::Absent);
    assert!(matches!(other.request_delete("owner", "").await, Err(Error::Write(WriteError::Key(_)))));
}
