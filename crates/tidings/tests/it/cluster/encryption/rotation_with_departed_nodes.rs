//! Tests of changing the encryption keys while a node has left the cluster, which a node does whenever it
//! reboots.

use std::path::Path;
use std::time::Duration;

use tidings::config::fingerprints;
use tidings::{Error, Node};

use super::{
    FIRST_KEY, SECOND_KEY, in_memory_node_builder, start_three_nodes, wait_for_status, write_key_file,
};

const KEY_SYNC_TIMEOUT: Duration = Duration::from_secs(60);

fn fingerprint(key: &str) -> String {
    fingerprints(key).unwrap().remove(0)
}

fn assert_departed_node_lockout(result: Result<(), Error>) {
    assert_eq!(
        result.unwrap_err().to_string(),
        "this change would lock out nodes that lack the required encryption key: cyd"
    );
}

/// Makes the last node, cyd, leave the cluster, and waits until the first node has noticed.
async fn make_last_node_leave(nodes: &mut Vec<Node>) {
    wait_for_status(&nodes[0], |status| status.live == 3).await;
    nodes.remove(2).leave().await.unwrap();
    wait_for_status(&nodes[0], |status| status.live == 2).await;
}

fn has_only_the_new_key(file: &Path) -> bool {
    let saved_keys = std::fs::read_to_string(file).unwrap();
    saved_keys.contains(SECOND_KEY) && !saved_keys.contains(FIRST_KEY)
}

#[tokio::test(start_paused = true)]
async fn departed_node_without_the_new_key_blocks_rotation() {
    let dir = tempfile::tempdir().unwrap();
    let make_builder = in_memory_node_builder();
    let mut nodes = start_three_nodes(dir.path(), &make_builder).await;
    make_last_node_leave(&mut nodes).await;
    assert_departed_node_lockout(nodes[0].rotate_keys(SECOND_KEY, KEY_SYNC_TIMEOUT).await);

    let cyd = make_builder("cyd", &[nodes[0].address()]).key_file(dir.path().join("cyd"));
    nodes.push(cyd.start().await.unwrap());
    wait_for_status(&nodes[0], |status| status.live == 3).await;
    while !nodes[0].descriptions().await.unwrap().contains_key(nodes[2].name()) {
        super::sleep_between_polls().await;
    }
    nodes[0].rotate_keys(SECOND_KEY, KEY_SYNC_TIMEOUT).await.unwrap();
    assert!(has_only_the_new_key(&dir.path().join("cyd")));
}

#[tokio::test(start_paused = true)]
async fn departed_node_with_both_keys_blocks_only_key_removal() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = start_three_nodes(dir.path(), in_memory_node_builder()).await;
    while nodes[0].descriptions().await.unwrap().len() < 3 {
        super::sleep_between_polls().await;
    }
    nodes[0].install_keys(SECOND_KEY).await.unwrap();
    nodes[0].wait_for_key_sync(KEY_SYNC_TIMEOUT).await.unwrap();
    make_last_node_leave(&mut nodes).await;

    nodes[0].use_key(fingerprint(SECOND_KEY), false).await.unwrap();
    nodes[0].wait_for_key_sync(KEY_SYNC_TIMEOUT).await.unwrap();
    assert_departed_node_lockout(nodes[0].remove_key(fingerprint(FIRST_KEY), false).await);
    nodes[0].remove("cyd").await.unwrap();
    nodes[0].remove_key(fingerprint(FIRST_KEY), false).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn departed_node_with_unknown_keys_blocks_rotation() {
    let dir = tempfile::tempdir().unwrap();
    let make_builder = in_memory_node_builder();
    let mut nodes = start_three_nodes(dir.path(), &make_builder).await;
    make_last_node_leave(&mut nodes).await;
    let dan =
        make_builder("dan", &[nodes[0].address()]).key_file(write_key_file(dir.path(), "dan", &[FIRST_KEY]));
    let dan = dan.start().await.unwrap();
    while dan.members().await.unwrap().len() < 4 || dan.descriptions().await.unwrap().len() < 3 {
        super::sleep_between_polls().await;
    }

    dan.use_key(fingerprint(FIRST_KEY), false).await.expect("this changes nothing");
    assert_departed_node_lockout(dan.rotate_keys(SECOND_KEY, KEY_SYNC_TIMEOUT).await);
    dan.use_key(fingerprint(SECOND_KEY), true).await.expect("it is forced");
}
