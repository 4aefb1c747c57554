//! Tests node maintenance against writes that wait for the disk, and against the state's size limit.

use tidings::services::{Health, Registration};
use tidings::testing::Network;
use tidings::{Error, Node, WriteError};

#[tokio::test]
async fn maintenance_does_not_undo_writes_that_wait_for_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder("ann").network(&Network::new()).data_dir(dir.path()).start().await.unwrap();
    for id in ["1", "2"] {
        node.register("web", id, &Registration::new(80)).await.unwrap();
    }
    tokio::try_join!(
        node.set("service/web/1", r#"{"port":81}"#),
        node.delete("service/web/2"),
        node.set_maintenance(Some("")),
    )
    .unwrap();
    let instances = node.services().await.unwrap().current().await.unwrap();
    let states: Vec<_> =
        instances.iter().map(|instance| (instance.address.port(), instance.health)).collect();
    assert_eq!(states, [(81, Health::Maintenance)]);
    assert_eq!(node.own_registration("web", "1").await.unwrap(), Some(Registration::new(81)));
}

#[tokio::test(start_paused = true)]
async fn a_full_node_refuses_maintenance_and_changes_nothing() {
    let node =
        Node::builder("ann").network(&Network::new()).state_limits(1_000, 128 << 10).start().await.unwrap();
    let registration = Registration::new(80).with_tag("k".repeat(128), "v".repeat(128));
    let mut id = 0;
    while node.register("web", &id.to_string(), &registration).await.is_ok() {
        id += 1;
    }
    let error = node.set_maintenance(Some("")).await.unwrap_err();
    assert!(matches!(error, Error::Write(WriteError::TooManyBytes { .. })), "{error}");
    assert_eq!(node.maintenance().await.unwrap(), None);
    assert!(node.own_instance("web", "0").await.unwrap().unwrap().is_live);
}
