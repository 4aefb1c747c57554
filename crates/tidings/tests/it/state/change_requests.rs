//! Tests of change requests, with which one node asks the owner of a key to change it.

use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tidings::requests::{Request, RequestOutcome};
use tidings::{Builder, Error, Key, Node, WriteError};
use tokio::runtime::Handle;

fn node_builder(name: &str) -> Builder {
    Node::builder(name)
        .cluster(crate::cluster_of_this_test())
        .listen((Ipv4Addr::LOCALHOST, 0))
        .interval(Duration::from_millis(20))
}

fn key(key: &str) -> Key {
    Key::new(key).unwrap()
}

/// Starts a node that owns keys and a node that requests changes to them, and waits until the requester knows
/// the owner.
async fn start_owner_and_requester(owner_builder: Builder) -> (Node, Node) {
    let owner = owner_builder.start().await.unwrap();
    let requester_node = node_builder("other").seeds([owner.address().to_string()]).start().await.unwrap();
    let mut events = requester_node.events();
    while requester_node.members().await.unwrap().len() < 2 {
        events.next().await;
    }
    (owner, requester_node)
}

#[tokio::test]
async fn the_handler_grants_or_refuses_each_change_request() {
    let (owner, requester_node) =
        start_owner_and_requester(node_builder("owner").decide_requests(|incoming| {
            let is_small = incoming.request.value.as_ref().is_none_or(|value| value.as_bytes().len() < 6);
            match incoming.requester.as_str() {
                "other" if is_small => Ok(()),
                requester => Err(format!("{requester} asks for too much")),
            }
        }))
        .await;
    let RequestOutcome::Applied(first_revision) =
        requester_node.request("owner", "color", Some("green".into()), None).await.unwrap()
    else {
        panic!("it is granted")
    };
    let record = owner.get("owner", "color").await.unwrap().unwrap();
    assert_eq!(((record.generation, record.version), record.value.as_str()), (first_revision, Some("green")));
    let outcome = requester_node.request("owner", "color", Some("vermilion".into()), None).await.unwrap();
    assert_eq!(outcome, RequestOutcome::Refused("other asks for too much".to_owned()));
    assert!(matches!(
        requester_node.request("owner", "color", None, Some(first_revision)).await,
        Ok(RequestOutcome::Applied(_))
    ));
    assert_eq!(
        requester_node.request("owner", "color", None, Some(first_revision)).await.unwrap(),
        RequestOutcome::Conflict(None)
    );
}

#[tokio::test]
async fn invalid_or_unanswered_requests_fail_with_a_reason() {
    let (owner, requester_node) = start_owner_and_requester(node_builder("owner")).await;
    let unknown_owner_error = requester_node.request("nobody", "color", None, None).await.unwrap_err();
    assert_eq!(
        unknown_owner_error.to_string(),
        "cannot send the change request: no other node is named nobody"
    );
    let reserved_key_result = requester_node.request("owner", "tidings/x", None, None).await;
    assert!(matches!(reserved_key_result, Err(Error::Write(WriteError::Reserved { .. }))));
    let oversize_result = requester_node.request("owner", "color", Some(vec![0; 65_536].into()), None).await;
    assert!(matches!(oversize_result, Err(Error::Write(WriteError::ValueTooLong { .. }))));
    assert!(matches!(
        requester_node.request("owner", "color", None, None).await,
        Ok(RequestOutcome::NotAllowed)
    ));
    owner.stop().await;
    let timeout = Duration::from_millis(100);
    let timeout_error =
        requester_node.request_change("owner", Request::new(key("color"), None), timeout).await.unwrap_err();
    let expected_message = "owner did not reply to the change request within 100 ms; the request was withdrawn, but the change \
         may still be applied";
    assert_eq!(timeout_error.to_string(), expected_message);
}

/// A request that a node addresses to itself is an ordinary write, which needs no permission.
#[tokio::test]
async fn local_key_changes_support_compare_and_set() {
    let node = node_builder("owner").start().await.unwrap();
    let RequestOutcome::Applied(first_revision) =
        node.request("owner", "color", Some("red".into()), None).await.unwrap()
    else {
        panic!("nobody else decides")
    };
    let conditional_request =
        |value| Request { expected: Some(first_revision), ..Request::new(key("color"), value) };
    node.change(conditional_request(Some("green".into()))).await.unwrap();
    let error = node.change(conditional_request(None)).await.unwrap_err();
    assert!(matches!(&error, Error::Write(WriteError::Conflict { current: Some(_), .. })), "{error}");
    assert!(matches!(
        node.request("owner", "color", None, Some(first_revision)).await.unwrap(),
        RequestOutcome::Conflict(Some(current)) if current.1 > first_revision.1
    ));
}

/// A handler that panics refuses the request, and the node keeps running.
#[tokio::test]
async fn node_survives_a_panicking_or_reentrant_request_handler() {
    let owner_cell = Arc::new(OnceLock::<Node>::new());
    let policy_owner_cell = Arc::clone(&owner_cell);
    let (owner, requester_node) =
        start_owner_and_requester(node_builder("owner").decide_requests(move |incoming| {
            let expected_members: u8 =
                incoming.request.value.as_ref().unwrap().as_str().unwrap().parse().unwrap();
            let members = Handle::current().block_on(policy_owner_cell.get().unwrap().members()).unwrap();
            if members.len() == usize::from(expected_members) {
                Ok(())
            } else {
                Err("count again".to_owned())
            }
        }))
        .await;
    owner_cell.set(owner.clone()).unwrap();
    for (value, expected) in [
        ("high", RequestOutcome::Refused("its change request callback panicked".to_owned())),
        ("3", RequestOutcome::Refused("count again".to_owned())),
    ] {
        assert_eq!(
            requester_node.request("owner", "level", Some(value.into()), None).await.unwrap(),
            expected
        );
    }
    let outcome = requester_node.request("owner", "level", Some("2".into()), None).await.unwrap();
    assert!(matches!(outcome, RequestOutcome::Applied(_)), "{outcome:?}");
    assert!(owner.status().await.is_ok());
}

#[tokio::test]
async fn allowlist_patience_and_seeds_are_reconfigurable_at_runtime() {
    let (owner, requester_node) = start_owner_and_requester(node_builder("owner")).await;
    assert!(matches!(
        requester_node.request("owner", "a", Some("1".into()), None).await,
        Ok(RequestOutcome::NotAllowed)
    ));
    owner.set_allowed_requests(["a*"]).await.unwrap();
    assert!(matches!(
        requester_node.request("owner", "a", Some("1".into()), None).await,
        Ok(RequestOutcome::Applied(_))
    ));
    owner.set_patience(7).await.unwrap();
    assert!(matches!(owner.set_patience(1_001).await, Err(Error::Config(_))));
    let third_node = node_builder("third").start().await.unwrap();
    assert!(matches!(third_node.set_seeds(["no where"]).await, Err(Error::Seed { .. })));
    third_node.set_seeds([owner.address().to_string()]).await.unwrap();
    let mut events = third_node.events();
    while third_node.members().await.unwrap().len() < 3 {
        events.next().await;
    }
}
