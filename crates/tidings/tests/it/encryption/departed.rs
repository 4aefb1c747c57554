//! Key changes while a node has left, as it does for every reboot.

use std::path::Path;
use std::time::Duration;

use tidings::{Error, Node, fingerprints};

use super::{ONE, OTHER, in_memory, key_file, three, until_status};

const WAIT: Duration = Duration::from_secs(60);

fn fingerprint(key: &str) -> String {
    fingerprints(key).unwrap().remove(0)
}

fn assert_locks_out_cyd(result: Result<(), Error>) {
    assert_eq!(result.unwrap_err().to_string(), "this would lock out cyd");
}

/// Has cyd, the last node, leave, and waits until ann knows.
async fn cyd_leaves(nodes: &mut Vec<Node>) {
    until_status(&nodes[0], |status| status.live == 3).await;
    nodes.remove(2).leave().await.unwrap();
    until_status(&nodes[0], |status| status.live == 2).await;
}

fn has_only_the_new_key(file: &Path) -> bool {
    let saved = std::fs::read_to_string(file).unwrap();
    saved.contains(OTHER) && !saved.contains(ONE)
}

#[tokio::test(start_paused = true)]
async fn a_new_key_is_not_used_until_a_node_that_left_has_it() {
    let dir = tempfile::tempdir().unwrap();
    let builder = in_memory();
    let mut nodes = three(dir.path(), &builder).await;
    cyd_leaves(&mut nodes).await;
    assert_locks_out_cyd(nodes[0].rotate_keys(OTHER, WAIT).await);

    let cyd = builder("cyd", &[nodes[0].address()]).key_file(dir.path().join("cyd"));
    nodes.push(cyd.start().await.unwrap());
    until_status(&nodes[0], |status| status.live == 3).await;
    while !nodes[0].descriptions().await.unwrap().contains_key(nodes[2].name()) {
        super::look_again().await;
    }
    nodes[0].rotate_keys(OTHER, WAIT).await.unwrap();
    assert!(has_only_the_new_key(&dir.path().join("cyd")));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_left_with_the_new_key_only_keeps_the_old_one_from_being_removed() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = three(dir.path(), in_memory()).await;
    while nodes[0].descriptions().await.unwrap().len() < 3 {
        super::look_again().await;
    }
    nodes[0].install_keys(OTHER).await.unwrap();
    nodes[0].wait_for_key_sync(WAIT).await.unwrap();
    cyd_leaves(&mut nodes).await;

    nodes[0].use_key(fingerprint(OTHER), false).await.unwrap();
    nodes[0].wait_for_key_sync(WAIT).await.unwrap();
    assert_locks_out_cyd(nodes[0].remove_key(fingerprint(ONE), false).await);
    nodes[0].remove("cyd").await.unwrap();
    nodes[0].remove_key(fingerprint(ONE), false).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_node_that_never_saw_the_keys_of_one_that_left_does_not_assume_them() {
    let dir = tempfile::tempdir().unwrap();
    let builder = in_memory();
    let mut nodes = three(dir.path(), &builder).await;
    cyd_leaves(&mut nodes).await;
    let dan = builder("dan", &[nodes[0].address()]).key_file(key_file(dir.path(), "dan", &[ONE]));
    let dan = dan.start().await.unwrap();
    while dan.members().await.unwrap().len() < 4 || dan.descriptions().await.unwrap().len() < 3 {
        super::look_again().await;
    }

    dan.use_key(fingerprint(ONE), false).await.expect("this changes nothing");
    assert_locks_out_cyd(dan.rotate_keys(OTHER, WAIT).await);
    dan.use_key(fingerprint(OTHER), true).await.expect("it is forced");
}
